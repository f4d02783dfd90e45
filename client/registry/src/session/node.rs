//! A node of the tree, and the operations of a `multi`. Pure.

use loggos_protocol::ids::Zxid;

/// A node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Znode {
    /// The node's data.
    pub data: Vec<u8>,
    /// The version of the node's data, for a compare-and-set.
    pub version: i32,
    /// The transaction that created the node.
    pub created: Zxid,
    /// The transaction that last changed the node's data.
    pub modified: Zxid,
    /// The session that owns an ephemeral node; otherwise 0.
    pub owner: i64,
}

/// One operation of an atomic `multi`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    /// The node must have this version.
    Check {
        /// The node's path.
        path: String,
        /// The version.
        version: i32,
    },
    /// Create a node.
    Create {
        /// The node's path.
        path: String,
        /// The node's data.
        data: Vec<u8>,
        /// Whether the node is deleted when the session ends.
        ephemeral: bool,
    },
    /// Replace a node's data.
    Set {
        /// The node's path.
        path: String,
        /// The new data.
        data: Vec<u8>,
        /// The version that the node must have; `None` for any.
        version: Option<i32>,
    },
    /// Delete a node.
    Delete {
        /// The node's path.
        path: String,
        /// The version that the node must have; `None` for any.
        version: Option<i32>,
    },
}

impl Op {
    /// Creates a persistent node.
    pub fn create(path: impl Into<String>, data: Vec<u8>) -> Self {
        Self::Create { path: path.into(), data, ephemeral: false }
    }
}

/// The result of one operation: its node's creation zxid and version, if it has a node.
pub type Done = Option<(Zxid, i32)>;
