//! Decodes a snapshot file. Pure.
//!
//! ```text
//! header | sessions | ACLs by key | nodes, until the path "/" | seal | [digest | seal] | [last zxid | seal]
//! ```
//!
//! A seal is the Adler-32 of all bytes before it, and the string `/`.

use std::collections::BTreeMap;
use std::sync::Arc;

use adler2::Adler32;
use bytes::Bytes;
use loggos_coordinator::tree::ImportedNode;
use loggos_protocol::ids::{SessionId, Zxid};
use loggos_protocol::zookeeper::jute::Reader;
use loggos_protocol::zookeeper::{Acl, JuteError};

use super::database::{DIGEST_VERSION, Database, lifetime_of};
use super::format::{FormatError, check_header};

pub(super) const MAGIC: [u8; 4] = *b"ZKSN";
/// The key of `world:anyone` with all permissions.
const OPEN_ACL: i64 = -1;
/// The bytes of the last zxid and its seal.
const LAST_ZXID_LEN: usize = 8 + 8 + 5;

/// A snapshot is written while transactions are applied, so it may hold parts of later ones.
#[derive(Debug)]
pub(super) struct Snapshot {
    pub database: Database,
    /// The last transaction that was applied when the file was complete. ZooKeeper records it since 3.6.
    pub end: Option<Zxid>,
    /// The last digest of the tree that the server computed, with its zxid.
    pub digest: Option<(Zxid, i64)>,
}

pub(super) fn decode(bytes: &Bytes) -> Result<Snapshot, FormatError> {
    let mut reader = Reader::new(bytes.clone());
    check_header(&mut reader, MAGIC)?;

    let mut checksum = Adler32::new();
    let mut summed = 0;
    let mut check_seal = |reader: &mut Reader| {
        let position = bytes.len() - reader.remaining();
        checksum.write_slice(&bytes[summed..position]);
        summed = position;
        match reader.long()? == i64::from(checksum.checksum()) && reader.string()? == "/" {
            true => Ok(()),
            false => Err(FormatError::Corrupt { position }),
        }
    };

    let mut snapshot = Snapshot { database: decode_database(&mut reader)?, end: None, digest: None };
    check_seal(&mut reader)?;

    if ![0, LAST_ZXID_LEN].contains(&reader.remaining()) {
        let zxid = Zxid::new(reader.long()?);
        snapshot.end = Some(zxid);
        snapshot.digest = match reader.int()? {
            // The first version is text.
            ..DIGEST_VERSION => {
                reader.string()?;
                None
            }
            DIGEST_VERSION => Some((zxid, reader.long()?)),
            _ => {
                reader.long()?;
                None
            }
        };
        check_seal(&mut reader)?;
    }

    if reader.remaining() > 0 {
        snapshot.end = snapshot.end.max(Some(Zxid::new(reader.long()?)));
        check_seal(&mut reader)?;
    }

    match reader.remaining() {
        0 => Ok(snapshot),
        rest => Err(FormatError::Corrupt { position: bytes.len() - rest }),
    }
}

fn decode_database(reader: &mut Reader) -> Result<Database, JuteError> {
    let mut database = Database::default();
    database
        .sessions
        .extend(reader.vector(12, |reader| Ok((SessionId::new(reader.long()?), reader.int()?)))?);

    let mut acls = BTreeMap::from([(OPEN_ACL, Arc::new(Acl::open()))]);
    acls.extend(reader.vector(12, |reader| Ok((reader.long()?, Arc::new(reader.acl()?))))?);
    // The ACLs are written before the nodes, so a new one may be missing. The log then sets it.
    let locked: Arc<Vec<Acl>> =
        Arc::new(Acl::open().into_iter().map(|acl| Acl { perms: 0, ..acl }).collect());

    loop {
        let path = reader.present_string()?;
        if path == "/" {
            return Ok(database);
        }
        let node = ImportedNode {
            data: reader.buffer()?.map(|data| Arc::from(&data[..])),
            acl: Arc::clone(acls.get(&reader.long()?).unwrap_or(&locked)),
            czxid: Zxid::new(reader.long()?),
            mzxid: Zxid::new(reader.long()?),
            ctime_ms: reader.long()?,
            mtime_ms: reader.long()?,
            version: reader.int()?,
            creates: reader.int()?,
            aversion: reader.int()?,
            lifetime: lifetime_of(reader.long()?),
            pzxid: Zxid::new(reader.long()?),
        };
        database.insert(if path.is_empty() { "/".to_owned() } else { path }, node);
    }
}
