//! Builds a tree from another system's nodes and sessions, with their stats.

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::OrdSet;
use loggos_protocol::ids::{SessionId, Zxid};
use loggos_protocol::zookeeper::Acl;

use super::node::{Node, NodeLifetime};
use super::sessions::{ConnectionFence, ReplicatedSession};
use super::{CONFIG, Tree, path};

/// Imported zxids must be below this limit. A session id is a one-byte tag followed by a 56-bit zxid, and
/// half of that range stays free for new entries.
const ZXID_LIMIT: i64 = 1 << 55;

/// The kind of an imported node, which decides when the node is deleted automatically.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImportedNodeKind {
    Persistent,
    Ephemeral(SessionId),
    Container,
    /// A TTL node, with its time to live in milliseconds.
    Ttl(i64),
}

/// A node with the stored fields of its stat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportedNode {
    pub data: Option<Arc<[u8]>>,
    pub acl: Arc<Vec<Acl>>,
    pub czxid: Zxid,
    pub mzxid: Zxid,
    pub pzxid: Zxid,
    pub ctime_ms: i64,
    pub mtime_ms: i64,
    pub version: i32,
    pub aversion: i32,
    /// How many children were ever created under this node, which is also the number that the next sequential
    /// child gets.
    pub creates: i32,
    pub lifetime: ImportedNodeKind,
}

impl ImportedNode {
    /// A persistent node with an open ACL, created at `zxid`.
    pub fn persistent(data: &[u8], zxid: Zxid) -> Self {
        Self {
            data: Some(data.into()),
            acl: Arc::new(Acl::open()),
            czxid: zxid,
            mzxid: zxid,
            pzxid: zxid,
            ctime_ms: 0,
            mtime_ms: 0,
            version: 0,
            aversion: 0,
            creates: 0,
            lifetime: ImportedNodeKind::Persistent,
        }
    }
}

/// A session that its client may resume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ImportedSession {
    pub id: SessionId,
    pub timeout_ms: u32,
    pub password: [u8; 16],
}

/// Why imported nodes and sessions don't form a valid tree.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TreeImportError {
    #[error("the zxid {0:#x} is out of range")]
    Zxid(i64),
    #[error("{0:?} is not a valid path")]
    InvalidPath(String),
    #[error("the node {0:?} has no parent that can have children")]
    NoParent(String),
    #[error("the ephemeral node {0:?} has no session")]
    NoSession(String),
}

impl Tree {
    /// A tree whose last zxid is `zxid`. Built-in nodes are added if they are missing, and
    /// `/zookeeper/config` is always the built-in one.
    pub fn import(
        zxid: Zxid,
        sessions: impl IntoIterator<Item = ImportedSession>,
        mut nodes: BTreeMap<String, ImportedNode>,
    ) -> Result<Self, TreeImportError> {
        if !(0..ZXID_LIMIT).contains(&zxid.raw()) {
            return Err(TreeImportError::Zxid(zxid.raw()));
        }

        let mut tree = Self { zxid, ..Self::empty() };
        for ImportedSession { id, timeout_ms, password } in sessions {
            // A fence identifies the connection that a session is attached to. An imported session has no
            // connection yet, and the client's reconnect replaces this placeholder.
            let fence = ConnectionFence(1);
            let ephemerals = OrdSet::new();
            let session = ReplicatedSession {
                timeout_ms,
                password,
                fence,
                next_number: 1,
                linger_ms: 0,
                beside: 0,
                ephemerals,
            };
            tree.sessions.insert(id, session);
            tree.passwords.insert(password, id);
        }

        for (path, node) in &Self::default().nodes {
            let given = match nodes.remove(&**path) {
                Some(given) if &**path != CONFIG => Some(Node::from(given)),
                _ => None,
            };
            let node =
                Node { owner: NodeLifetime::None, children: 0, ..given.unwrap_or_else(|| Node::clone(node)) };
            tree.import_node(path, node)?;
        }
        for (path, node) in nodes {
            tree.import_node(&path, node.into())?;
        }

        tree.recount_quotas();
        Ok(tree)
    }

    fn import_node(&mut self, path: &str, node: Node) -> Result<(), TreeImportError> {
        if !path::is_valid(path) {
            return Err(TreeImportError::InvalidPath(path.to_owned()));
        }
        if let Some((parent, _)) = path::split(path)
            && self.find(parent).is_none_or(|parent| parent.owner.is_ephemeral())
        {
            return Err(TreeImportError::NoParent(path.to_owned()));
        }

        // `restore_node` fails for a missing parent or a missing session. The parent was checked above, so a
        // failure here means an ephemeral node without its session.
        self.restore_node(path.to_owned(), node).map_err(|_| TreeImportError::NoSession(path.to_owned()))
    }
}

impl From<ImportedNode> for Node {
    fn from(node: ImportedNode) -> Self {
        Self {
            data: node.data,
            acl: node.acl,
            czxid: node.czxid,
            mzxid: node.mzxid,
            pzxid: node.pzxid,
            ctime_ms: node.ctime_ms,
            mtime_ms: node.mtime_ms,
            version: node.version,
            aversion: node.aversion,
            creates: node.creates,
            owner: match node.lifetime {
                ImportedNodeKind::Persistent => NodeLifetime::None,
                ImportedNodeKind::Ephemeral(session) => NodeLifetime::Ephemeral(session),
                ImportedNodeKind::Container => NodeLifetime::Container,
                ImportedNodeKind::Ttl(ttl_ms) => NodeLifetime::Ttl(ttl_ms),
            },
            children: 0,
        }
    }
}
