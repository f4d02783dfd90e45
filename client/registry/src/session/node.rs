//! A node of the tree, and the operations of an atomic change (pure).

use loggos_protocol::ids::Zxid;

/// A node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Znode {
    /// Its data.
    pub data: Vec<u8>,
    /// Changes of its data: what a compare-and-set names.
    pub version: i32,
    /// The transaction that created it.
    pub created: Zxid,
    /// The transaction that last changed its data.
    pub modified: Zxid,
    /// The session that it goes with; 0 if none.
    pub owner: i64,
}

/// One part of a change that happens as a whole or not at all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    /// The node must have this version.
    Check {
        /// Which.
        path: String,
        /// The version.
        version: i32,
    },
    /// Make a node.
    Create {
        /// Which.
        path: String,
        /// Its data.
        data: Vec<u8>,
        /// Whether it goes with the session.
        ephemeral: bool,
    },
    /// Replace a node's data.
    Set {
        /// Which.
        path: String,
        /// The new data.
        data: Vec<u8>,
        /// The version that it must have.
        version: Option<i32>,
    },
    /// Remove a node.
    Delete {
        /// Which.
        path: String,
        /// The version that it must have.
        version: Option<i32>,
    },
}

impl Op {
    /// A node that stays.
    pub fn create(path: impl Into<String>, data: Vec<u8>) -> Self {
        Self::Create { path: path.into(), data, ephemeral: false }
    }
}

/// The result of one operation: its node's creation zxid and version, if it has a node.
pub type Done = Option<(Zxid, i32)>;
