//! The binary formats of Paxos: peers' frames, the ledger's records, memberships, and the engine's part of a
//! snapshot. All are versioned and big-endian. Malformed bytes give an error, never a panic.
//!
//! | file | job |
//! |---|---|
//! | `message` | envelopes and messages, with their checksum |
//!
//! docs/internals/formats.md describes the layouts.

mod message;

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut, TryGetError};
use loggos_protocol::coding::BufExt;
use loggos_protocol::ids::Timestamp;

use super::ballot::{Ballot, ServerId, Slot};
use super::event::LedgerRecord;
use super::membership::{
    ConfigHistory, EnsembleConfig, EnsembleMember, EnsembleRole, MEMBERS_LIMIT, VoteProvenance, ZONE_LIMIT,
};
use super::value::{EntryBatch, SlotValue};

pub use message::{decode_envelope, encode_envelope};

/// The version of all these formats.
const VERSION: u8 = 2;
/// The longest valid `host:port`.
pub(crate) const ADDRESS_LIMIT: usize = 300;
/// Separates a member's zone from its `VoteProvenance` in the encoding. Released versions reject an extra
/// field in a member, but pass the zone on unchanged. So the `VoteProvenance` (the member's `standing`) is
/// appended to the zone, after a control character, which no zone name contains.
const STANDING_SEPARATOR: char = '\t';
/// The most memberships that a decoded history may hold. A real history has far fewer: at most one per
/// `PaxosOptions::alpha` slots of the retained log, since a membership change takes that many slots.
const HISTORY_LIMIT: usize = 1024;

/// Why bytes can't be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    #[error("the bytes end too early")]
    Short,
    #[error("there are bytes after the end")]
    Long,
    #[error("the checksum is wrong")]
    Checksum,
    #[error("version {0} is not known here")]
    Version(u8),
    #[error("{0} is out of range")]
    Range(&'static str),
}

impl From<TryGetError> for CodecError {
    fn from(_: TryGetError) -> Self {
        Self::Short
    }
}

/// Reads the fields that these formats share.
pub(crate) trait PaxosFields: BufExt {
    /// A boolean, stored as the byte 0 or 1.
    fn flag(&mut self) -> Result<bool, CodecError> {
        match self.try_get_u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(CodecError::Range("a flag")),
        }
    }

    fn slot(&mut self) -> Result<Slot, CodecError> {
        Ok(Slot::new(self.try_get_u64()?))
    }

    fn ballot(&mut self) -> Result<Ballot, CodecError> {
        Ok(Ballot::from_raw(self.try_get_u64()?))
    }

    fn server(&mut self) -> Result<ServerId, CodecError> {
        Ok(ServerId::new(self.try_get_u16()?))
    }

    /// A string of at most `ADDRESS_LIMIT` bytes.
    fn text(&mut self) -> Result<String, CodecError> {
        let text = self.long_text()?;
        if text.len() > ADDRESS_LIMIT {
            return Err(CodecError::Range("a text's length"));
        }
        Ok(text)
    }

    /// A string from a client, whose length only the frame limits.
    fn long_text(&mut self) -> Result<String, CodecError> {
        String::from_utf8(self.try_get_prefixed()?.into()).map_err(|_| CodecError::Range("a text"))
    }

    /// A count-prefixed list.
    fn list<T>(
        &mut self,
        limit: usize,
        mut item: impl FnMut(&mut Self) -> Result<T, CodecError>,
    ) -> Result<Vec<T>, CodecError> {
        let count = self.try_get_u32()? as usize;
        // Each item takes at least a byte, so reject a count above the remaining bytes. A corrupt count then
        // can't cause a large allocation.
        if count > self.remaining().min(limit) {
            return Err(CodecError::Range("a count"));
        }
        (0..count).map(|_| item(self)).collect()
    }

    /// Returns `value` if all bytes were consumed, and otherwise an error.
    fn end<T>(self, value: T) -> Result<T, CodecError> {
        if self.has_remaining() { Err(CodecError::Long) } else { Ok(value) }
    }

    /// Reads the version byte, and rejects an unknown version.
    fn version(&mut self) -> Result<(), CodecError> {
        match self.try_get_u8()? {
            VERSION => Ok(()),
            other => Err(CodecError::Version(other)),
        }
    }
}

impl PaxosFields for Bytes {}

/// Appends a length and the bytes.
pub(crate) fn put_bytes(out: &mut BytesMut, bytes: &[u8]) {
    out.put_u32(u32::try_from(bytes.len()).expect("nothing of ours is 4 GiB long"));
    out.put_slice(bytes);
}

/// Appends a count and the items.
pub(crate) fn put_list<T>(
    out: &mut BytesMut,
    items: impl ExactSizeIterator<Item = T>,
    mut put: impl FnMut(&mut BytesMut, T),
) {
    out.put_u32(u32::try_from(items.len()).expect("no list of ours has 4 billion items"));
    for item in items {
        put(out, item);
    }
}

pub fn put_value(out: &mut BytesMut, value: &SlotValue) {
    match value {
        SlotValue::Noop => out.put_u8(0),
        SlotValue::LeaderStart { ballot, time } => {
            out.put_u8(1);
            out.put_u64(ballot.raw());
            out.put_i64(time.raw());
        }
        SlotValue::Config { config, time } => {
            out.put_u8(2);
            put_config(out, config);
            out.put_i64(time.raw());
        }
        SlotValue::Batch(batch) => {
            out.put_u8(3);
            out.put_i64(batch.time.raw());
            put_list(out, batch.entries.iter(), |out, entry| put_bytes(out, entry));
        }
    }
}

fn take_value(reader: &mut Bytes) -> Result<SlotValue, CodecError> {
    Ok(match reader.try_get_u8()? {
        0 => SlotValue::Noop,
        1 => SlotValue::LeaderStart { ballot: reader.ballot()?, time: take_time(reader)? },
        2 => SlotValue::Config { config: Arc::new(take_config(reader)?), time: take_time(reader)? },
        3 => {
            let time = take_time(reader)?;
            SlotValue::Batch(Arc::new(EntryBatch { time, entries: take_entries(reader)? }))
        }
        _ => return Err(CodecError::Range("the kind of a value")),
    })
}

/// Decodes entries into copies. The log keeps the entries for long, and a slice would pin the socket's whole
/// read buffer.
fn take_entries(reader: &mut Bytes) -> Result<Vec<Bytes>, CodecError> {
    reader.list(usize::MAX, |reader| Ok(Bytes::copy_from_slice(&reader.try_get_prefixed()?)))
}

fn take_time(reader: &mut Bytes) -> Result<Timestamp, CodecError> {
    Ok(Timestamp::new(reader.try_get_i64()?))
}

pub(crate) fn put_config(out: &mut BytesMut, config: &EnsembleConfig) {
    out.put_u16(config.next_id.raw());
    put_list(out, config.members.iter(), put_member);
}

pub(crate) fn take_config(reader: &mut Bytes) -> Result<EnsembleConfig, CodecError> {
    let next_id = reader.server()?;
    let members = reader.list(MEMBERS_LIMIT, take_member)?;
    if !members.windows(2).all(|pair| pair[0].id < pair[1].id) {
        return Err(CodecError::Range("the order of members"));
    }
    Ok(EnsembleConfig { members, next_id })
}

pub(crate) fn put_role(out: &mut BytesMut, role: EnsembleRole) {
    out.put_u8(match role {
        EnsembleRole::Voter => 0,
        EnsembleRole::Learner => 1,
        EnsembleRole::Witness => 2,
        EnsembleRole::Aspirant => 3,
    });
}

pub(crate) fn take_role(reader: &mut Bytes) -> Result<EnsembleRole, CodecError> {
    match reader.try_get_u8()? {
        0 => Ok(EnsembleRole::Voter),
        1 => Ok(EnsembleRole::Learner),
        2 => Ok(EnsembleRole::Witness),
        3 => Ok(EnsembleRole::Aspirant),
        _ => Err(CodecError::Range("a role")),
    }
}

pub(crate) fn put_member(out: &mut BytesMut, member: &EnsembleMember) {
    out.put_u16(member.id.raw());
    put_role(out, member.role);
    put_bytes(out, member.peer.as_bytes());
    out.put_u16(member.bulk_port);
    put_bytes(out, member.client.as_bytes());
    let zone = match member.standing {
        VoteProvenance::Ordinary => member.zone.clone(),
        // `Promoted` is encoded as replacing server 0, which doesn't exist. Older versions would drop a new
        // word for it when they re-encode the member, but they know and keep `replaces`.
        VoteProvenance::Promoted => format!("{}{STANDING_SEPARATOR}replaces 0", member.zone),
        VoteProvenance::Replaces(id) => format!("{}{STANDING_SEPARATOR}replaces {}", member.zone, id.raw()),
        VoteProvenance::Dismissed => format!("{}{STANDING_SEPARATOR}dismissed", member.zone),
    };
    put_bytes(out, zone.as_bytes());
    out.put_u64(member.token);
}

pub(crate) fn take_member(reader: &mut Bytes) -> Result<EnsembleMember, CodecError> {
    let id = reader.server()?;
    let role = take_role(reader)?;
    let peer = reader.text()?;
    let bulk_port = reader.try_get_u16()?;
    let client = reader.text()?;
    let (zone, standing) = split_standing(&reader.text()?);
    let token = reader.try_get_u64()?;

    if zone.len() > ZONE_LIMIT {
        return Err(CodecError::Range("a zone's length"));
    }
    Ok(EnsembleMember { id, role, peer, bulk_port, client, zone, token, standing })
}

fn split_standing(text: &str) -> (String, VoteProvenance) {
    let (zone, standing) = text.split_once(STANDING_SEPARATOR).unwrap_or((text, ""));
    let standing = match standing.strip_prefix("replaces ").map(str::parse) {
        Some(Ok(0)) => VoteProvenance::Promoted,
        Some(Ok(id)) => VoteProvenance::Replaces(ServerId::new(id)),
        _ if standing == "dismissed" => VoteProvenance::Dismissed,
        _ => VoteProvenance::Ordinary,
    };
    (zone.to_owned(), standing)
}

pub fn encode_record(record: &LedgerRecord) -> Bytes {
    let mut out = BytesMut::with_capacity(32 + record.value().weight());
    out.put_u8(VERSION);
    out.put_u8(if matches!(record, LedgerRecord::Accepted { .. }) { 1 } else { 2 });
    out.put_u64(record.slot().raw());
    if let LedgerRecord::Accepted { ballot, .. } = record {
        out.put_u64(ballot.raw());
    }
    put_value(&mut out, record.value());
    out.freeze()
}

pub fn decode_record(mut reader: Bytes) -> Result<LedgerRecord, CodecError> {
    reader.version()?;
    let kind = reader.try_get_u8()?;
    let slot = reader.slot()?;
    let record = match kind {
        1 => LedgerRecord::Accepted { slot, ballot: reader.ballot()?, value: take_value(&mut reader)? },
        2 => LedgerRecord::Learned { slot, value: take_value(&mut reader)? },
        _ => return Err(CodecError::Range("the kind of a record")),
    };
    reader.end(record)
}

/// Encodes a membership with its format version, as the identity file stores it.
pub fn encode_config(config: &EnsembleConfig) -> Bytes {
    let mut out = BytesMut::new();
    out.put_u8(VERSION);
    put_config(&mut out, config);
    out.freeze()
}

pub fn decode_config(mut reader: Bytes) -> Result<EnsembleConfig, CodecError> {
    reader.version()?;
    let config = take_config(&mut reader)?;
    reader.end(config)
}

/// The memberships as bytes: the engine's part of a snapshot.
pub fn encode_history(history: &ConfigHistory) -> Bytes {
    let mut out = BytesMut::new();
    out.put_u8(VERSION);
    put_list(&mut out, history.entries().iter(), |out, (slot, config)| {
        out.put_u64(slot.raw());
        put_config(out, config);
    });
    out.freeze()
}

/// Decodes the memberships of a snapshot. The bytes don't hold `alpha`, the number of slots after which a
/// chosen membership takes effect, so the caller passes it.
pub fn decode_history(mut reader: Bytes, alpha: u64) -> Result<ConfigHistory, CodecError> {
    reader.version()?;
    let entries =
        reader.list(HISTORY_LIMIT, |reader| Ok((reader.slot()?, Arc::new(take_config(reader)?))))?;
    let history = ConfigHistory::from_entries(entries, alpha).ok_or(CodecError::Range("a history"))?;
    reader.end(history)
}

#[cfg(test)]
pub(super) mod strategies {
    //! Arbitrary values for the round-trip tests.

    use super::*;
    use proptest::prelude::*;

    pub fn bytes() -> impl Strategy<Value = Bytes> {
        prop::collection::vec(any::<u8>(), 0..40).prop_map(Bytes::from)
    }

    pub fn slot() -> impl Strategy<Value = Slot> {
        any::<u64>().prop_map(Slot::new)
    }

    pub fn ballot() -> impl Strategy<Value = Ballot> {
        any::<u64>().prop_map(Ballot::from_raw)
    }

    fn member() -> impl Strategy<Value = EnsembleMember> {
        let roles =
            [EnsembleRole::Voter, EnsembleRole::Learner, EnsembleRole::Witness, EnsembleRole::Aspirant];
        let text = || "[a-z.]{0,9}";
        (0..roles.len(), "[a-z]{0,9}:[0-9]{1,5}", any::<u16>(), text(), text(), any::<u64>()).prop_map(
            move |(role, peer, bulk_port, client, zone, token)| EnsembleMember {
                id: ServerId::NONE,
                role: roles[role],
                peer,
                bulk_port,
                client,
                zone,
                token,
                standing: [
                    VoteProvenance::Ordinary,
                    VoteProvenance::Promoted,
                    VoteProvenance::Replaces(ServerId::new(bulk_port.max(1))),
                    VoteProvenance::Dismissed,
                ][(token % 4) as usize],
            },
        )
    }

    pub fn config() -> impl Strategy<Value = EnsembleConfig> {
        prop::collection::vec(member(), 0..5).prop_map(|mut members| {
            for (at, member) in members.iter_mut().enumerate() {
                member.id = ServerId::new(at as u16 + 1);
            }
            EnsembleConfig { next_id: ServerId::new(members.len() as u16 + 1), members }
        })
    }

    pub fn value() -> impl Strategy<Value = SlotValue> {
        let time = || any::<i64>().prop_map(Timestamp::new);
        prop_oneof![
            Just(SlotValue::Noop),
            (ballot(), time()).prop_map(|(ballot, time)| SlotValue::LeaderStart { ballot, time }),
            (config(), time())
                .prop_map(|(config, time)| SlotValue::Config { config: Arc::new(config), time }),
            (time(), prop::collection::vec(bytes(), 0..5))
                .prop_map(|(time, entries)| SlotValue::batch(time, entries)),
        ]
    }

    pub fn record() -> impl Strategy<Value = LedgerRecord> {
        prop_oneof![
            (ballot(), slot(), value()).prop_map(|(ballot, slot, value)| LedgerRecord::Accepted {
                ballot,
                slot,
                value
            }),
            (slot(), value()).prop_map(|(slot, value)| LedgerRecord::Learned { slot, value }),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn records_and_memberships_read_back(
            record in strategies::record(),
            configs in prop::collection::vec(strategies::config(), 1..4),
        ) {
            prop_assert_eq!(decode_record(encode_record(&record)), Ok(record));
            let read = decode_config(encode_config(&configs[0]));
            prop_assert_eq!(read.as_ref(), Ok(&configs[0]));
            let entries = configs.into_iter().enumerate().map(|(at, c)| (Slot::new(at as u64 * 7), Arc::new(c)));
            let history = ConfigHistory::from_entries(entries.collect(), 64).expect("in order");
            prop_assert_eq!(decode_history(encode_history(&history), 64), Ok(history));
        }

        #[test]
        fn any_bytes_are_read_without_harm(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let mut bytes = bytes;
            if let Some(first) = bytes.first_mut() {
                *first = VERSION;
            }
            let bytes = Bytes::from(bytes);
            let _ = decode_record(bytes.clone());
            let _ = decode_config(bytes.clone());
            let _ = decode_history(bytes, 64);
        }

        #[test]
        fn a_truncated_record_is_rejected(record in strategies::record(), missing in 1..20usize) {
            let whole = encode_record(&record);
            let kept = whole.len().saturating_sub(missing);
            prop_assert!(decode_record(whole.slice(..kept)).is_err());
        }
    }
}
