//! ZooKeeper's nodes and sessions, and how a transaction changes them. Pure.
//!
//! A transaction holds results, not requests. Replaying all of them since a snapshot began therefore gives
//! the right state, whichever of them the snapshot holds already.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use loggos_coordinator::tree::{
    CONFIG, ImportedNode, ImportedNodeKind, ImportedSession, Tree, TreeImportError,
};
use loggos_protocol::ids::{SessionId, Zxid};
use loggos_protocol::zookeeper::Acl;

/// The version of ZooKeeper's `DigestCalculator` that [`Database::has_digest`] follows.
pub(super) const DIGEST_VERSION: i32 = 2;
/// The stored owner of a container.
const CONTAINER: i64 = i64::MIN;
/// The stored owner of a TTL node, without the milliseconds in the bits of `TTL_MASK`.
const TTL: i64 = -1 << 56;
const TTL_MASK: i64 = (1 << 40) - 1;

/// One entry of the log. A failed request has no changes.
#[derive(Clone, Debug)]
pub(super) struct Transaction {
    pub session: SessionId,
    pub zxid: Zxid,
    pub time_ms: i64,
    pub changes: Vec<Change>,
    /// The tree's digest after it.
    pub digest: Option<i64>,
}

#[derive(Clone, Debug)]
pub(super) enum Change {
    /// `parent_creates` is the parent's counter afterwards, or -1 if it is unknown.
    Create {
        path: String,
        data: Option<Bytes>,
        acl: Vec<Acl>,
        lifetime: ImportedNodeKind,
        parent_creates: i32,
    },
    Delete {
        path: String,
    },
    SetData {
        path: String,
        data: Option<Bytes>,
        version: i32,
    },
    SetAcl {
        path: String,
        acl: Vec<Acl>,
        version: i32,
    },
    CreateSession {
        timeout_ms: i32,
    },
    /// `paths` are the session's ephemeral nodes, if they were logged.
    CloseSession {
        paths: Vec<String>,
    },
}

/// The state of a ZooKeeper server.
#[derive(Clone, Debug, Default)]
pub struct Database {
    pub(super) nodes: BTreeMap<String, ImportedNode>,
    /// The timeouts in milliseconds.
    pub(super) sessions: BTreeMap<SessionId, i32>,
    /// The last transaction.
    pub(super) zxid: Zxid,
    ephemerals: BTreeSet<(SessionId, String)>,
    /// The ACLs of logged changes, which nodes share.
    acls: BTreeSet<Arc<Vec<Acl>>>,
}

impl Database {
    /// A node with its stat.
    pub fn node(&self, path: &str) -> Option<&ImportedNode> {
        self.nodes.get(path)
    }

    /// A node's data; `None` if there is no such node. Null data is empty.
    pub fn data(&self, path: &str) -> Option<&[u8]> {
        self.node(path).map(|node| node.data.as_deref().unwrap_or_default())
    }

    /// The names of a node's children, sorted; none if there is no such node.
    pub fn children(&self, path: &str) -> Vec<&str> {
        let prefix = format!("{}/", path.trim_end_matches('/'));
        let below = self.nodes.range(prefix.clone()..).map_while(|(path, _)| path.strip_prefix(&prefix));
        below.filter(|name| !name.is_empty() && !name.contains('/')).collect()
    }

    /// The paths of all nodes, sorted.
    pub fn paths(&self) -> impl Iterator<Item = &str> {
        self.nodes.keys().map(String::as_str)
    }

    /// The state of a new server.
    pub(super) fn initial() -> Self {
        let paths = ["/", "/zookeeper", "/zookeeper/quota"];
        let nodes = paths.map(|path| (path.to_owned(), ImportedNode::persistent(b"", Zxid::new(0))));
        Self { nodes: nodes.into(), ..Self::default() }
    }

    pub(super) fn apply(&mut self, Transaction { session, zxid, time_ms, changes, .. }: Transaction) {
        self.zxid = zxid;
        for change in changes {
            match change {
                Change::Create { path, data, acl, lifetime, parent_creates } => {
                    let is_new = !self.nodes.contains_key(&path);
                    // A snapshot lacks a parent that was deleted later.
                    let Some(parent) = self.parent(&path) else { continue };
                    let counted = parent.creates.wrapping_add(is_new.into());
                    let creates = if parent_creates == -1 { counted } else { parent_creates };
                    if creates > parent.creates {
                        parent.creates = creates;
                        parent.pzxid = zxid;
                    }

                    let node = ImportedNode {
                        data: data.map(|data| Arc::from(&data[..])),
                        acl: self.share(acl),
                        ctime_ms: time_ms,
                        mtime_ms: time_ms,
                        lifetime,
                        ..ImportedNode::persistent(b"", zxid)
                    };
                    self.insert(path, node);
                }
                Change::Delete { path } => self.delete(&path),
                Change::SetData { path, data, version } => {
                    let Some(node) = self.nodes.get_mut(&path) else { continue };
                    node.data = data.map(|data| Arc::from(&data[..]));
                    node.version = version;
                    node.mzxid = zxid;
                    node.mtime_ms = time_ms;
                }
                Change::SetAcl { path, acl, version } => {
                    let acl = self.share(acl);
                    let Some(node) = self.nodes.get_mut(&path) else { continue };
                    node.acl = acl;
                    node.aversion = version;
                }
                Change::CreateSession { timeout_ms } => {
                    self.sessions.insert(session, timeout_ms);
                }
                Change::CloseSession { mut paths } => {
                    self.sessions.remove(&session);
                    let own = self.ephemerals.range((session, String::new())..);
                    paths
                        .extend(own.take_while(|(owner, _)| *owner == session).map(|(_, path)| path.clone()));
                    for path in &paths {
                        self.delete(path);
                    }
                }
            }
        }
    }

    /// Adds or replaces a node, and leaves its parent as it is.
    pub(super) fn insert(&mut self, path: String, node: ImportedNode) {
        self.remove(&path);
        if let ImportedNodeKind::Ephemeral(session) = node.lifetime {
            self.ephemerals.insert((session, path.clone()));
        }
        self.nodes.insert(path, node);
    }

    fn remove(&mut self, path: &str) {
        if let Some(ImportedNodeKind::Ephemeral(session)) = self.nodes.remove(path).map(|node| node.lifetime)
        {
            self.ephemerals.remove(&(session, path.to_owned()));
        }
    }

    fn delete(&mut self, path: &str) {
        let zxid = self.zxid;
        if let Some(parent) = self.parent(path) {
            parent.pzxid = parent.pzxid.max(zxid);
        }
        self.remove(path);
    }

    fn parent(&mut self, path: &str) -> Option<&mut ImportedNode> {
        let (parent, _) = path.rsplit_once('/')?;
        self.nodes.get_mut(if parent.is_empty() { "/" } else { parent })
    }

    fn share(&mut self, acl: Vec<Acl>) -> Arc<Vec<Acl>> {
        let shared = self.acls.get(&acl).cloned().unwrap_or_else(|| Arc::new(acl));
        self.acls.insert(Arc::clone(&shared));
        shared
    }

    /// Deletes the ephemeral nodes without a session, as ZooKeeper's start does, and returns their paths.
    pub(super) fn delete_orphans(&mut self) -> Vec<String> {
        let orphans = self.ephemerals.iter().filter(|(session, _)| !self.sessions.contains_key(session));
        let paths: Vec<String> = orphans.map(|(_, path)| path.clone()).collect();
        for path in &paths {
            self.delete(path);
        }
        paths
    }

    /// The highest zxid in a stat. That of `/zookeeper/config` belongs to no transaction.
    pub(super) fn newest_change(&self) -> Zxid {
        let nodes = self.nodes.iter().filter(|(path, _)| *path != CONFIG);
        nodes.map(|(_, node)| node.czxid.max(node.mzxid).max(node.pzxid)).max().unwrap_or_default()
    }

    /// Whether ZooKeeper would compute this digest. It encodes paths in the JVM's default charset.
    pub(super) fn has_digest(&self, digest: i64) -> bool {
        let ascii = |path: &str| path.replace(|character: char| !character.is_ascii(), "?");
        self.digest(str::to_owned) == digest || self.digest(ascii) == digest
    }

    pub(super) fn digest(&self, encode: impl Fn(&str) -> String) -> i64 {
        let nodes = self.nodes.iter().filter(|(path, _)| !path.starts_with("/zookeeper/"));
        nodes.fold(0, |sum: i64, (path, node)| {
            let mut crc = crc32fast::Hasher::new();
            crc.update(encode(if path == "/" { "" } else { path.as_str() }).as_bytes());
            crc.update(node.data.as_deref().unwrap_or_default());
            for field in [node.czxid.raw(), node.mzxid.raw(), node.pzxid.raw(), node.ctime_ms, node.mtime_ms]
            {
                crc.update(&field.to_be_bytes());
            }
            for field in [node.version, node.creates, node.aversion] {
                crc.update(&field.to_be_bytes());
            }
            crc.update(&owner_of(node.lifetime).to_be_bytes());
            sum.wrapping_add(crc.finalize().into())
        })
    }

    /// The coordinator's tree, one epoch later. `epoch` is the last that the server has followed.
    ///
    /// Clients may have seen that epoch's first zxid, although no transaction has it. The imports of an
    /// ensemble's servers keep the order in which ZooKeeper's election would prefer them.
    pub(super) fn into_tree(self, epoch: u32) -> Result<Tree, TreeImportError> {
        let zxid = self.zxid.raw().max(i64::from(epoch) << 32).saturating_add(1 << 32);
        let sessions = self.sessions.into_iter().map(|(id, timeout_ms)| ImportedSession {
            id,
            timeout_ms: timeout_ms.try_into().unwrap_or(0),
            password: password_of(id),
        });
        Tree::import(Zxid::new(zxid), sessions, self.nodes)
    }
}

/// Decodes the stored `ephemeralOwner`.
pub(super) const fn lifetime_of(owner: i64) -> ImportedNodeKind {
    match owner {
        0 => ImportedNodeKind::Persistent,
        CONTAINER => ImportedNodeKind::Container,
        // ZooKeeper 3.5.3 marked TTL nodes as it does containers.
        _ if matches!(owner & !TTL_MASK, TTL | CONTAINER) => ImportedNodeKind::Ttl(owner & TTL_MASK),
        _ => ImportedNodeKind::Ephemeral(SessionId::new(owner)),
    }
}

pub(super) const fn owner_of(lifetime: ImportedNodeKind) -> i64 {
    match lifetime {
        ImportedNodeKind::Persistent => 0,
        ImportedNodeKind::Ephemeral(session) => session.raw(),
        ImportedNodeKind::Container => CONTAINER,
        ImportedNodeKind::Ttl(ttl_ms) => TTL | ttl_ms,
    }
}

/// ZooKeeper stores no passwords: it draws them from `java.util.Random`, seeded with the id and a constant.
fn password_of(session: SessionId) -> [u8; 16] {
    const MULTIPLIER: u64 = 0x5_deec_e66d;
    let mut state = session.raw().cast_unsigned() ^ 0xb341_5c00 ^ MULTIPLIER;
    let mut password = [0; 16];
    for chunk in password.chunks_mut(4) {
        state = state.wrapping_mul(MULTIPLIER).wrapping_add(11);
        chunk.copy_from_slice(&((state >> 16) as u32).to_le_bytes());
    }
    password
}
