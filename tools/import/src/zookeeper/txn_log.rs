//! Decodes a transaction log. Pure.
//!
//! ```text
//! header | entries: Adler-32 of the body i64, length i32, body, 'B' | zeros
//! body: session i64 | cxid i32 | zxid i64 | time i64 | type i32 | fields | [digest version i32 | digest i64]
//! ```

use bytes::Bytes;
use loggos_coordinator::tree::ImportedNodeKind;
use loggos_protocol::ids::{SessionId, Zxid};
use loggos_protocol::zookeeper::code::op;
use loggos_protocol::zookeeper::jute::Reader;

use super::database::{Change, DIGEST_VERSION, Transaction};
use super::format::{FormatError, check_header};

pub(super) const MAGIC: [u8; 4] = *b"ZKLG";
pub(super) const END_OF_ENTRY: u8 = b'B';
/// The type of a failed request.
pub(super) const ERROR: i32 = -1;
const HEADER_LEN: usize = 16;
/// The checksum and the length.
const PREFIX_LEN: usize = 12;
const DIGEST_LEN: usize = 12;

/// The transactions of one file, in order.
pub(super) struct Log {
    bytes: Bytes,
    position: usize,
    /// The position of an incomplete last entry, once it is reached. It was never acknowledged.
    pub torn_at: Option<usize>,
}

/// What may be an entry.
struct Entry<'a> {
    checksum: u64,
    body: &'a [u8],
    end: u8,
}

impl<'a> Entry<'a> {
    fn at(bytes: &'a [u8]) -> Option<Self> {
        let (checksum, rest) = bytes.split_first_chunk::<8>()?;
        let (len, rest) = rest.split_first_chunk::<4>()?;
        let (body, rest) = rest.split_at_checked(u32::from_be_bytes(*len) as usize)?;
        if body.is_empty() {
            return None;
        }
        Some(Self { checksum: u64::from_be_bytes(*checksum), body, end: *rest.first()? })
    }

    fn has_checksum(&self) -> bool {
        u32::try_from(self.checksum).is_ok_and(|checksum| checksum == adler2::adler32_slice(self.body))
    }

    fn is_intact(&self) -> bool {
        self.end == END_OF_ENTRY && self.has_checksum()
    }
}

impl Log {
    pub fn open(bytes: Bytes) -> Result<Self, FormatError> {
        // A server that is killed as it creates the file leaves no complete header.
        if bytes.len() >= HEADER_LEN && written_len(&bytes) > 0 {
            check_header(&mut Reader::new(bytes.clone()), MAGIC)?;
        }
        Ok(Self { position: HEADER_LEN.min(bytes.len()), bytes, torn_at: None })
    }

    /// The next transaction; `None` at the end.
    pub fn read(&mut self) -> Result<Option<Transaction>, FormatError> {
        let rest = &self.bytes[self.position..];
        let entry = Entry::at(rest);
        if let Some(entry) = entry.as_ref().filter(|entry| entry.is_intact()) {
            self.position += PREFIX_LEN + entry.body.len() + 1;
            return decode(self.bytes.slice_ref(entry.body)).map(Some);
        }

        // An interrupted write lacks its end, and nothing follows it.
        let written = written_len(rest);
        let was_complete =
            entry.is_some_and(|entry| entry.end == END_OF_ENTRY || (entry.end != 0 && entry.has_checksum()));
        if was_complete
            || (1..written).any(|at| Entry::at(&rest[at..]).is_some_and(|entry| entry.is_intact()))
        {
            return Err(FormatError::Corrupt { position: self.position });
        }

        self.torn_at = (written > 0).then_some(self.position);
        Ok(None)
    }
}

/// The length without the zeros with which a log is preallocated.
fn written_len(mut bytes: &[u8]) -> usize {
    while let Some(rest) = bytes.strip_suffix(&[0; 4096]) {
        bytes = rest;
    }
    bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
}

pub(super) fn decode(body: Bytes) -> Result<Transaction, FormatError> {
    let mut reader = Reader::new(body);
    let session = SessionId::new(reader.long()?);
    let _cxid = reader.int()?;
    let zxid = Zxid::new(reader.long()?);
    let time_ms = reader.long()?;
    let kind = reader.int()?;

    let mut changes = Vec::new();
    if kind == op::MULTI {
        let parts = reader.vector(8, |reader| Ok((reader.int()?, reader.buffer()?.unwrap_or_default())))?;
        if parts.iter().all(|(kind, _)| *kind != ERROR) {
            for (kind, fields) in parts {
                changes.extend(decode_change(kind, session, &mut Reader::new(fields))?);
            }
        }
    } else {
        changes.extend(decode_change(kind, session, &mut reader)?);
    }

    let has_digest = reader.remaining() == DIGEST_LEN && reader.int()? == DIGEST_VERSION;
    let digest = if has_digest { Some(reader.long()?) } else { None };
    Ok(Transaction { session, zxid, time_ms, changes, digest })
}

fn decode_change(kind: i32, session: SessionId, reader: &mut Reader) -> Result<Option<Change>, FormatError> {
    Ok(Some(match kind {
        op::CREATE | op::CREATE2 | op::CREATE_CONTAINER | op::CREATE_TTL => {
            let path = reader.present_string()?;
            let data = reader.buffer()?;
            let acl = reader.acl()?;
            let is_ephemeral = matches!(kind, op::CREATE | op::CREATE2) && reader.bool()?;
            // ZooKeeper 3.3 didn't log the parent's counter.
            let parent_creates = if reader.remaining() == 0 { -1 } else { reader.int()? };
            let lifetime = match kind {
                op::CREATE_CONTAINER => ImportedNodeKind::Container,
                op::CREATE_TTL => ImportedNodeKind::Ttl(reader.long()?),
                _ if is_ephemeral => ImportedNodeKind::Ephemeral(session),
                _ => ImportedNodeKind::Persistent,
            };
            Change::Create { path, data, acl, lifetime, parent_creates }
        }
        op::DELETE | op::DELETE_CONTAINER => Change::Delete { path: reader.present_string()? },
        op::SET_DATA | op::RECONFIG => {
            Change::SetData { path: reader.present_string()?, data: reader.buffer()?, version: reader.int()? }
        }
        op::SET_ACL => {
            Change::SetAcl { path: reader.present_string()?, acl: reader.acl()?, version: reader.int()? }
        }
        op::CREATE_SESSION => Change::CreateSession { timeout_ms: reader.int()? },
        op::CLOSE_SESSION => {
            // The paths are optional, and so is the digest after them.
            let mut after = reader.clone();
            match after.strings() {
                Ok(paths) if [0, DIGEST_LEN].contains(&after.remaining()) => {
                    *reader = after;
                    Change::CloseSession { paths }
                }
                _ => Change::CloseSession { paths: Vec::new() },
            }
        }
        ERROR => {
            let _error_code = reader.int()?;
            return Ok(None);
        }
        op::CHECK => return Ok(None),
        other => return Err(FormatError::TransactionType(other)),
    }))
}
