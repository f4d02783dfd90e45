//! The whole tree as bytes and back, and a digest that compares two trees.
//!
//! ```text
//! magic u32 | version u8 | zxid i64 | time i64 | epoch u64 | sessions | nodes | crc32 of all before u32
//! ```

use std::sync::Arc;

use bytes::{Buf, BufMut};
use imbl::OrdSet;
use loggos_protocol::coding::BufExt;
use loggos_protocol::ids::{SessionId, Zxid};
use sha1::{Digest as _, Sha1};

use super::acl::SharedAcl;
use super::command::{TreeFields, put_acl, put_count, put_data, put_text};
use super::node::{Node, NodeLifetime};
use super::sessions::ReplicatedSession;
use super::{Tree, TreeError, path};

const MAGIC: u32 = 0x4c47_5452;
const VERSION: u8 = 4;
/// The last version of the snapshot format whose sessions lack the field `ReplicatedSession::beside`. Such
/// snapshots are still read.
const WITHOUT_BESIDE: u8 = 3;
/// The least capacity of the buffer for a snapshot of `SMALL_BYTES` or more. glibc returns a freed buffer of
/// this capacity to the system, but may keep a smaller one resident.
const MAPPED_BYTES: usize = 32 << 20;
/// A snapshot below this size gets a buffer of just its estimated size, instead of `MAPPED_BYTES`. The
/// allocator may keep such a buffer resident after it is freed, but so little memory is harmless.
const SMALL_BYTES: usize = 2 << 20;

impl Tree {
    pub fn snapshot(&self) -> Vec<u8> {
        let bytes = self.data_bytes + self.nodes.len() * 128;
        let mut out = Vec::with_capacity(if bytes < SMALL_BYTES { bytes } else { bytes.max(MAPPED_BYTES) });
        out.put_u32(MAGIC);
        out.put_u8(VERSION);
        out.put_i64(self.zxid.raw());
        out.put_i64(self.time_ms);
        out.put_u64(self.epoch);

        put_count(&mut out, self.sessions.len());
        for (id, session) in &self.sessions {
            put_session(&mut out, *id, session);
        }

        put_count(&mut out, self.nodes.len());
        for (path, node) in &self.nodes {
            put_node(&mut out, path, node);
        }

        let crc = crc32fast::hash(&out);
        out.put_u32(crc);
        out
    }

    pub fn restore(bytes: &[u8]) -> Result<Self, TreeError> {
        let (bytes, crc) = bytes.split_last_chunk::<4>().ok_or(TreeError::Malformed)?;
        if crc32fast::hash(bytes).to_be_bytes() != *crc {
            return Err(TreeError::Corrupt);
        }

        let mut reader = bytes;
        let magic = reader.try_get_u32()?;
        let version = reader.try_get_u8()?;
        if magic != MAGIC || !(WITHOUT_BESIDE..=VERSION).contains(&version) {
            return Err(TreeError::Malformed);
        }
        let zxid = Zxid::new(reader.try_get_i64()?);
        let time_ms = reader.try_get_i64()?;
        let epoch = reader.try_get_u64()?;

        let sessions = reader.list(|reader| {
            let id = reader.session()?;
            let timeout_ms = reader.try_get_u32()?;
            let password = reader.try_get_array()?;
            let fence = reader.fence()?;
            let next_number = reader.try_get_u64()?;
            let linger_ms = reader.try_get_u32()?;
            let beside = if version == WITHOUT_BESIDE { 0 } else { reader.try_get_u16()? };
            let ephemerals = OrdSet::new();
            Ok((
                id,
                ReplicatedSession { timeout_ms, password, fence, next_number, linger_ms, beside, ephemerals },
            ))
        })?;
        let passwords = sessions.iter().map(|(id, session)| (session.password, *id)).collect();
        let sessions = sessions.into_iter().collect();
        let mut tree = Self { sessions, passwords, epoch, zxid, time_ms, ..Self::empty() };

        // Insert each node as soon as it is decoded, because a temporary list of a million nodes would
        // fragment the heap.
        reader.list(|reader| {
            let (path, node) = take_node(reader)?;
            tree.restore_node(path, node)
        })?;
        if !reader.is_empty() {
            return Err(TreeError::Malformed);
        }
        Ok(tree)
    }

    /// Inserts a node from a snapshot or an import. Parents must be inserted before their children.
    pub(super) fn restore_node(&mut self, path: String, node: Node) -> Result<(), TreeError> {
        let key: Arc<str> = path.as_str().into();
        if let Some((parent, _)) = path::split(&path) {
            let parent = Self::node_mut(&mut self.nodes, parent).ok_or(TreeError::Malformed)?;
            parent.children = parent.children.saturating_add(1);
            self.data_bytes += path.len();
        }
        self.data_bytes += node.data_len();

        match node.owner {
            NodeLifetime::Ephemeral(session) => {
                let session = self.sessions.get_mut(&session).ok_or(TreeError::Malformed)?;
                session.ephemerals.insert(key.clone());
            }
            NodeLifetime::Container | NodeLifetime::Ttl(_) => {
                self.expirable.insert(key.clone());
            }
            NodeLifetime::Lingering { until_ms, .. } => {
                self.lingering.insert((until_ms, key.clone()));
            }
            NodeLifetime::None => {}
        }

        let node = Node { acl: self.shared(node.acl.to_vec()), ..node };
        self.nodes.insert(key, Arc::new(node));
        Ok(())
    }

    /// A hash of all nodes and sessions, for comparing the trees of two servers. The tree's last zxid and its
    /// clock are not included.
    pub fn digest(&self) -> u64 {
        let mut bytes = Vec::new();
        let nodes = self.nodes.iter().fold(0u64, |sum, (path, node)| {
            bytes.clear();
            put_node(&mut bytes, path, node);
            sum.wrapping_add(hash(&bytes))
        });
        self.sessions.iter().fold(nodes, |sum, (id, session)| {
            bytes.clear();
            put_session(&mut bytes, *id, session);
            sum.wrapping_add(hash(&bytes))
        })
    }
}

/// A 64-bit hash: the first eight bytes of a SHA-1. Joining two CRC-32s would be cheaper, but with the same
/// polynomial they would detect no more differences than one.
fn hash(bytes: &[u8]) -> u64 {
    let [a, b, c, d, e, f, g, h, ..] = <[u8; 20]>::from(Sha1::digest(bytes));
    u64::from_be_bytes([a, b, c, d, e, f, g, h])
}

fn put_session(out: &mut Vec<u8>, id: SessionId, session: &ReplicatedSession) {
    out.put_i64(id.raw());
    out.put_u32(session.timeout_ms);
    out.put_slice(&session.password);
    out.put_u64(session.fence.0);
    out.put_u64(session.next_number);
    out.put_u32(session.linger_ms);
    out.put_u16(session.beside);
}

fn put_node(out: &mut Vec<u8>, path: &str, node: &Node) {
    put_text(out, path);
    put_data(out, node.data.as_deref());
    put_acl(out, &node.acl);
    for zxid in [node.czxid, node.mzxid, node.pzxid] {
        out.put_i64(zxid.raw());
    }
    out.put_i64(node.ctime_ms);
    out.put_i64(node.mtime_ms);
    for count in [node.version, node.aversion, node.creates] {
        out.put_i32(count);
    }

    let (kind, value) = match node.owner {
        NodeLifetime::None => (0, 0),
        NodeLifetime::Ephemeral(session) => (1, session.raw()),
        NodeLifetime::Container => (2, 0),
        NodeLifetime::Ttl(ttl_ms) => (3, ttl_ms),
        NodeLifetime::Lingering { session, .. } => (4, session.raw()),
    };
    out.put_u8(kind);
    out.put_i64(value);
    if let NodeLifetime::Lingering { until_ms, .. } = node.owner {
        out.put_i64(until_ms);
    }
}

fn take_node(reader: &mut &[u8]) -> Result<(String, Node), TreeError> {
    let path = reader.text()?;
    let data = reader.data()?;
    let acl = reader.acl()?;
    let mut zxid = || reader.try_get_i64().map(Zxid::new);
    let czxid = zxid()?;
    let mzxid = zxid()?;
    let pzxid = zxid()?;
    let ctime_ms = reader.try_get_i64()?;
    let mtime_ms = reader.try_get_i64()?;
    let version = reader.try_get_i32()?;
    let aversion = reader.try_get_i32()?;
    let creates = reader.try_get_i32()?;

    let kind = reader.try_get_u8()?;
    let value = reader.try_get_i64()?;
    let owner = match kind {
        0 => NodeLifetime::None,
        1 => NodeLifetime::Ephemeral(SessionId::new(value)),
        2 => NodeLifetime::Container,
        3 => NodeLifetime::Ttl(value),
        4 => NodeLifetime::Lingering { session: SessionId::new(value), until_ms: reader.try_get_i64()? },
        _ => return Err(TreeError::Malformed),
    };

    let acl = SharedAcl::new(acl);
    let data = data.map(|data| Arc::from(&data[..]));
    let children = 0;
    let node = Node {
        data,
        acl,
        czxid,
        mzxid,
        pzxid,
        ctime_ms,
        mtime_ms,
        version,
        aversion,
        creates,
        owner,
        children,
    };
    Ok((path, node))
}
