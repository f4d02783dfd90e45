//! ZooKeeper's tree as a state machine. Commands are applied in the order of the log, and every check happens
//! when a command is applied, never earlier (decision 0001). Pure: no clock, connection or disk.
//!
//! | file | job |
//! |---|---|
//! | `command` | log entries and their encoding |
//! | `apply` | applies one entry, and returns its outcome and watch events |
//! | `acl`, `path`, `node` | access control, valid paths, one node |
//! | `import` | builds a tree from another system's nodes and sessions |
//! | `lock_delay` | ephemeral nodes that outlive their session for a while |
//! | `quota` | how much a subtree may hold |
//! | `recovery` | offline changes after the loss of a majority |
//! | `rewind` | sets back a time that a wrong clock has put ahead |
//! | `sessions` | each session's current connection and next sequence number |
//! | `snapshot` | the whole tree as bytes, and the digest that compares two trees |
//! | `setting` | per-session settings |
//!
//! A clone of the tree shares its structure, so a snapshot can be written while further commands are applied.

mod acl;
mod apply;
mod command;
mod import;
mod lock_delay;
mod node;
mod path;
mod quota;
mod recovery;
mod rewind;
mod sessions;
mod setting;
mod snapshot;
#[cfg(test)]
mod tests;

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use imbl::{OrdMap, OrdSet};
use loggos_protocol::ids::{SessionId, Zxid};
use loggos_protocol::registry::path::CLUSTER_ID;
use loggos_protocol::registry::record::{ClusterIdRecord, Record as _};
use loggos_protocol::zookeeper::{Acl, ErrorCode, Id, Stat, WatchEvent, perms};
use thiserror::Error;

pub use acl::digest_id;
pub(crate) use acl::login_schemes_mark;
pub use apply::CONFIG;
pub use command::{CreateKind, TreeCommand, TreeEntry, TreeWrite};
pub use import::{ImportedNode, ImportedNodeKind, ImportedSession, TreeImportError};
pub use quota::with_quotas;
pub use sessions::{ConnectionFence, SessionStamp};
pub use setting::SessionSetting;

use acl::SharedAcl;
use node::{Node, NodeLifetime};
use sessions::ReplicatedSession;

/// The upper byte of the session ids that Loggos issues. The value keeps the ids positive, and differs from
/// the upper bytes with which ZooKeeper marks containers and TTL nodes in `ephemeralOwner`.
const SESSION_TAG: i64 = 0x4c;
/// The most entries in the cache by which nodes with equal ACLs share one copy.
const SHARED_ACLS: usize = 1024;
/// A node's children are listed by scanning the sorted map of all paths. After stepping over this many deeper
/// descendants, the scan jumps past the current child's subtree with a new range lookup.
const STEPS: usize = 8;
/// The character after the slash in ASCII. A child's path followed by this character sorts right after all
/// the child's descendants.
const AFTER_SLASH: char = '0';
/// A container that never had children is kept for this many milliseconds.
const UNUSED_CONTAINER_MS: i64 = 300_000;

/// Why an entry or a snapshot can't be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum TreeError {
    /// The bytes are truncated or invalid.
    #[error("malformed bytes of the registry")]
    Malformed,
    /// The checksum is wrong.
    #[error("a snapshot of the registry is corrupt")]
    Corrupt,
}

/// The result of a successful tree command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommandResult {
    /// A session was created, or moved to another connection.
    Session(SessionId),
    Created {
        /// The new node's path, including the number that is appended to a sequential node's name.
        path: String,
        stat: Stat,
    },
    Changed(Stat),
    /// A node was deleted or checked, or a session ended.
    Done,
    /// The result of each part of a multi. All have succeeded, or all have an error code.
    Parts(Vec<MultiOpResult>),
}

/// The result of one part of a multi.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MultiOpResult {
    Created {
        /// The new node's path, including the number that is appended to a sequential node's name.
        path: String,
        stat: Stat,
    },
    Changed(Stat),
    Deleted,
    /// A version check has passed.
    Checked,
    /// The multi failed. The code is OK for the parts before the failed part, the real error for that part,
    /// and RUNTIME_INCONSISTENCY for the parts after it.
    Failed(ErrorCode),
}

/// A change of a node, for its watchers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeEvent {
    pub event: WatchEvent,
    /// The node's ACL at the time of the change. Only clients that may read the node are notified.
    acl: SharedAcl,
}

impl NodeEvent {
    /// Whether a client with these identities may be notified.
    pub fn readable_by(&self, ids: &[Id]) -> bool {
        acl::allows(&self.acl, perms::READ, ids)
    }
}

/// The effects of applying an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppliedEntry {
    /// The entry's zxid. If the entry consumes no zxid, as a duplicate or a no-op doesn't, this is the tree's
    /// last zxid.
    pub zxid: Zxid,
    pub outcome: Result<CommandResult, ErrorCode>,
    /// The watch events, in order.
    pub events: Vec<NodeEvent>,
    /// The sessions that the entry has ended.
    pub ended: Vec<SessionId>,
    /// Whether the entry is a duplicate, or comes from an outdated connection or leader, so that nothing has
    /// changed and no reply is due.
    pub skipped: bool,
    /// If the write was allowed although it exceeds a quota (a soft limit, or a hard limit that isn't
    /// enforced): the path that has this quota, for logging.
    pub over_quota: Option<String>,
}

impl AppliedEntry {
    /// The session that the entry has created, or moved to another connection.
    pub fn session(&self) -> Option<SessionId> {
        match &self.outcome {
            Ok(CommandResult::Session(session)) => Some(*session),
            _ => None,
        }
    }
}

/// The tree and its sessions.
#[derive(Clone, Debug)]
pub struct Tree {
    nodes: OrdMap<Arc<str>, Arc<Node>>,
    /// A cache of ACLs, by which nodes with equal ACLs share one copy. Most nodes have one of a few ACLs.
    acls: OrdSet<SharedAcl>,
    sessions: OrdMap<SessionId, ReplicatedSession>,
    /// The sessions by password, by which a duplicate `CreateSession` is recognised.
    passwords: OrdMap<[u8; 16], SessionId>,
    /// The Paxos ballot of the latest leader, from the `LeaderStart` entry with which its term began. An
    /// `Expire` command takes effect only if it names this ballot.
    epoch: u64,
    /// Containers and nodes with a time to live.
    expirable: OrdSet<Arc<str>>,
    /// The ephemeral nodes that outlive their expired session because of a lock-delay, as (time at which the
    /// delay ends, path).
    lingering: OrdSet<(i64, Arc<str>)>,
    zxid: Zxid,
    time_ms: i64,
    data_bytes: usize,
    /// Set while an entry is being applied, if its write exceeds a quota but is allowed: the path that has
    /// this quota.
    over_quota: Option<String>,
}

impl Default for Tree {
    fn default() -> Self {
        let mut nodes: OrdMap<Arc<str>, Arc<Node>> = OrdMap::new();
        let anyone = SharedAcl::new(Acl::open());
        let readers: Vec<Acl> =
            Acl::open().into_iter().map(|acl| Acl { perms: perms::READ, ..acl }).collect();
        let readers = SharedAcl::new(readers);
        let made = |acl: &SharedAcl, children: i32| Node {
            data: Some(Arc::from([])),
            acl: Arc::clone(acl),
            czxid: Zxid::new(0),
            mzxid: Zxid::new(0),
            pzxid: Zxid::new(0),
            ctime_ms: 0,
            mtime_ms: 0,
            version: 0,
            aversion: 0,
            // As in ZooKeeper, the built-in children don't count as created. So the root's cversion begins at
            // -1, and its first sequential child gets the number 0.
            creates: 0,
            owner: NodeLifetime::None,
            children,
        };

        let mut insert = |path: &str, node: Node| nodes.insert(path.into(), Arc::new(node));
        insert("/", made(&anyone, 1));
        insert("/zookeeper", made(&anyone, 2));
        insert("/zookeeper/quota", made(&anyone, 0));
        // The config node's aversion is -1, as in ZooKeeper.
        let config = Node { aversion: -1, ..made(&readers, 0) };
        insert("/zookeeper/config", config);

        let data_bytes =
            nodes.keys().filter(|path| path::split(path).is_some()).map(|path: &Arc<str>| path.len()).sum();
        Self { nodes, data_bytes, ..Self::empty() }
    }
}

impl Tree {
    /// A tree without even a root.
    fn empty() -> Self {
        Self {
            nodes: OrdMap::new(),
            acls: OrdSet::new(),
            sessions: OrdMap::new(),
            passwords: OrdMap::new(),
            epoch: 0,
            expirable: OrdSet::new(),
            lingering: OrdSet::new(),
            zxid: Zxid::new(0),
            time_ms: 0,
            data_bytes: 0,
            over_quota: None,
        }
    }

    /// The last zxid.
    pub const fn zxid(&self) -> Zxid {
        self.zxid
    }

    /// The Paxos ballot of the latest leader. An `Expire` command must name this ballot to take effect, so
    /// that a deposed leader can't expire sessions.
    pub const fn epoch(&self) -> u64 {
        self.epoch
    }

    pub fn node_count(&self) -> usize {
        self.nodes.len()
    }

    /// Bytes of all paths and data.
    pub const fn data_bytes(&self) -> usize {
        self.data_bytes
    }

    /// About how much memory the nodes take.
    pub fn memory_bytes(&self) -> u64 {
        /// The bytes for a node's stat, and for the node's entries in the tree's indexes.
        const NODE_OVERHEAD: usize = 256;
        (self.data_bytes + NODE_OVERHEAD * self.nodes.len()) as u64
    }

    pub fn ephemeral_count(&self) -> usize {
        self.sessions.values().map(|session| session.ephemerals.len()).sum()
    }

    pub fn session_count(&self) -> usize {
        self.sessions.len()
    }

    pub fn sessions(&self) -> Vec<(SessionId, u32)> {
        self.sessions.iter().map(|(id, session)| (*id, session.timeout_ms)).collect()
    }

    /// The password with which the client resumes the session.
    pub fn session_password(&self, session: SessionId) -> Option<[u8; 16]> {
        self.sessions.get(&session).map(|session| session.password)
    }

    /// The session's negotiated timeout.
    pub fn session_timeout_ms(&self, session: SessionId) -> Option<u32> {
        self.sessions.get(&session).map(|session| session.timeout_ms)
    }

    pub fn get_data(&self, path: &str, ids: &[Id]) -> Result<(Option<Bytes>, Stat), ErrorCode> {
        let node = self.readable(path, ids)?;
        Ok((node.bytes(), node.stat()))
    }

    pub fn exists(&self, path: &str, ids: &[Id]) -> Result<Stat, ErrorCode> {
        self.readable(path, ids).map(Node::stat)
    }

    /// Checks that a client with these identities may set the node's data.
    pub fn may_write(&self, path: &str, ids: &[Id]) -> Result<(), ErrorCode> {
        let node = self.find(path).ok_or(ErrorCode::NO_NODE)?;
        if acl::allows(&node.acl, perms::WRITE, ids) { Ok(()) } else { Err(ErrorCode::NO_AUTH) }
    }

    pub fn config_node(&self) -> (Option<Bytes>, Stat) {
        self.find(CONFIG).map_or_else(Default::default, |node| (node.bytes(), node.stat()))
    }

    /// A node's stat, without an ACL check.
    pub fn stat(&self, path: &str) -> Option<Stat> {
        self.find(path).map(|node| node.stat())
    }

    /// A node's data, without an ACL check.
    pub fn data(&self, path: &str) -> Option<Bytes> {
        self.find(path)?.bytes()
    }

    /// The Kafka cluster id that the brokers have stored in this tree. `None` if there is none, or the
    /// brokers use a chroot.
    pub fn cluster_id(&self) -> Option<String> {
        ClusterIdRecord::from_bytes(&self.data(CLUSTER_ID)?).ok().map(|record| record.id)
    }

    /// A node's children, sorted, and its stat.
    pub fn children(&self, path: &str, ids: &[Id]) -> Result<(Vec<String>, Stat), ErrorCode> {
        let node = self.readable(path, ids)?;
        Ok((self.names_below(path, node), node.stat()))
    }

    /// The names of a node's children. Nodes hold no list of children, so the names are found by scanning the
    /// sorted map of paths and skipping deeper descendants.
    fn names_below(&self, path: &str, node: &Node) -> Vec<String> {
        let count = usize::try_from(node.children).unwrap_or(0);
        let mut names = Vec::with_capacity(count);
        let prefix = path::join(if path.is_empty() { "/" } else { path }, "");

        // Start after the prefix, not at it: for the root, the prefix `/` is the root's own path, and the
        // root must not be listed as its own child.
        let mut from = Bound::Excluded(prefix.clone());
        while names.len() < count {
            let mut steps = 0;
            let mut beyond = None;
            let start = from.as_ref().map(String::as_str);
            for (key, _) in self.nodes.range::<_, str>((start, Bound::Unbounded)) {
                let Some(rest) = key.strip_prefix(prefix.as_str()) else { return names };
                match rest.split_once('/') {
                    None => names.push(rest.to_owned()),
                    Some((name, _)) if steps >= STEPS => {
                        // Jump past this child's subtree. All its descendants begin with the child's path and
                        // a slash, so the path followed by the next character after the slash sorts right
                        // after them.
                        beyond = Some(format!("{prefix}{name}{AFTER_SLASH}"));
                        break;
                    }
                    Some(_) => steps += 1,
                }
                if names.len() == count {
                    return names;
                }
            }

            match beyond {
                Some(next) => from = Bound::Included(next),
                None => return names,
            }
        }
        names
    }

    /// A node's ACL and stat. Digests are shown only to clients with the admin permission.
    pub fn get_acl(&self, path: &str, ids: &[Id]) -> Result<(Vec<Acl>, Stat), ErrorCode> {
        let node = self.find(path).ok_or(ErrorCode::NO_NODE)?;
        let may_admin = acl::allows(&node.acl, perms::ADMIN, ids);
        if !may_admin && !acl::allows(&node.acl, perms::READ, ids) {
            return Err(ErrorCode::NO_AUTH);
        }
        Ok((acl::shown(&node.acl, may_admin), node.stat()))
    }

    /// A session's ephemeral nodes whose paths begin with `prefix`.
    pub fn ephemerals(&self, session: SessionId, prefix: &str) -> Vec<String> {
        let Some(session) = self.sessions.get(&session) else { return Vec::new() };
        session
            .ephemerals
            .iter()
            .filter(|path| path.starts_with(prefix))
            .map(|path| path.to_string())
            .collect()
    }

    /// How many nodes are below `path`.
    pub fn descendants(&self, path: &str, ids: &[Id]) -> Result<usize, ErrorCode> {
        self.readable(path, ids)?;
        Ok(self.below(path).count())
    }

    /// All descendants of the node at `path`, without that node itself.
    fn below(&self, path: &str) -> impl Iterator<Item = (&Arc<str>, &Arc<Node>)> {
        let prefix = path::join(path, "");
        let from: Arc<str> = prefix.as_str().into();
        self.nodes
            .range(from..)
            .take_while(move |(other, _)| other.starts_with(prefix.as_str()))
            .filter(move |(other, _)| &***other != path)
    }

    /// The paths of at most `limit` nodes that are due for automatic deletion at `now_ms`: containers without
    /// children, and expired TTL nodes.
    pub fn removable(&self, now_ms: i64, limit: usize) -> Vec<String> {
        let unused = |path: &&Arc<str>| self.is_unused(path, now_ms) && !self.is_data(path, now_ms);
        self.expirable.iter().filter(unused).take(limit).map(|path| path.to_string()).collect()
    }

    /// Whether a container that never had children must be kept, because it holds data or was written
    /// recently. Only the leader checks this, before it proposes a `Remove`. Applying a `Remove` doesn't
    /// check it, because entries logged by earlier versions must replay with the same outcome.
    fn is_data(&self, path: &str, now_ms: i64) -> bool {
        self.nodes.get(path).is_some_and(|node| {
            node.owner == NodeLifetime::Container
                && node.creates == 0
                && (node.data_len() > 0 || now_ms.saturating_sub(node.mtime_ms) <= UNUSED_CONTAINER_MS)
        })
    }

    fn is_unused(&self, path: &str, now_ms: i64) -> bool {
        let Some(node) = self.nodes.get(path).filter(|node| node.children == 0) else { return false };
        match node.owner {
            NodeLifetime::Container => {
                node.creates > 0 || now_ms.saturating_sub(node.ctime_ms) > UNUSED_CONTAINER_MS
            }
            NodeLifetime::Ttl(ttl_ms) => now_ms.saturating_sub(node.mtime_ms) > ttl_ms,
            NodeLifetime::Lingering { until_ms, .. } => now_ms >= until_ms,
            NodeLifetime::None | NodeLifetime::Ephemeral(_) => false,
        }
    }

    fn readable(&self, path: &str, ids: &[Id]) -> Result<&Node, ErrorCode> {
        let node = self.find(path).ok_or(ErrorCode::NO_NODE)?;
        if acl::allows(&node.acl, perms::READ, ids) { Ok(node) } else { Err(ErrorCode::NO_AUTH) }
    }

    /// A mutable node, copied first if a clone of the tree shares it.
    fn node_mut<'a>(nodes: &'a mut OrdMap<Arc<str>, Arc<Node>>, path: &str) -> Option<&'a mut Node> {
        nodes.get_mut(path).map(Arc::make_mut)
    }

    /// Interns an ACL.
    fn shared(&mut self, acl: Vec<Acl>) -> SharedAcl {
        if let Some(known) = self.acls.get(&acl) {
            return Arc::clone(known);
        }

        // Empty the cache when it is full, which bounds its size even if every ACL is different. Frequently
        // used ACLs are soon cached again.
        if self.acls.len() >= SHARED_ACLS {
            self.acls.clear();
        }
        let acl = SharedAcl::new(acl);
        self.acls.insert(Arc::clone(&acl));
        acl
    }

    /// Looks up a node. The empty path also names the root, as in ZooKeeper.
    fn find(&self, path: &str) -> Option<&Node> {
        self.nodes.get(if path.is_empty() { "/" } else { path }).map(Arc::as_ref)
    }
}
