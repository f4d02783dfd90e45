//! A node's metadata: its stat, its ACL, and its watch events.

use crate::ids::{SessionId, Zxid};

/// A node's counters and times, 68 bytes on the wire.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stat {
    /// The zxid of its creation.
    pub czxid: Zxid,
    /// The zxid of the last change of its data.
    pub mzxid: Zxid,
    /// When it was created, in milliseconds since 1970.
    pub ctime_ms: i64,
    /// When its data changed last, in milliseconds since 1970.
    pub mtime_ms: i64,
    /// Changes of its data.
    pub version: i32,
    /// Creations and deletions of its children.
    pub cversion: i32,
    /// Changes of its ACL.
    pub aversion: i32,
    /// The session that it ends with; 0 if it is not ephemeral.
    pub ephemeral_owner: SessionId,
    /// Bytes of its data.
    pub data_length: i32,
    /// How many children it has.
    pub num_children: i32,
    /// The zxid of the last change of its children.
    pub pzxid: Zxid,
}

/// Bits of an ACL's permissions.
pub mod perms {
    /// Read the data, list the children.
    pub const READ: i32 = 1;
    /// Write the data.
    pub const WRITE: i32 = 2;
    /// Make children.
    pub const CREATE: i32 = 4;
    /// Remove children.
    pub const DELETE: i32 = 8;
    /// Change the ACL.
    pub const ADMIN: i32 = 16;
    /// All of them.
    pub const ALL: i32 = 31;
}

/// An identity under an authentication scheme.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Id {
    /// `world`, `ip`, `digest`, `auth`, `super`.
    pub scheme: String,
    /// The name under that scheme.
    pub id: String,
}

/// The permissions of one identity on a node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Acl {
    /// Bits of [`perms`].
    pub perms: i32,
    /// The identity that has these permissions.
    pub id: Id,
}

impl Acl {
    /// Anyone may do anything.
    pub fn open() -> Vec<Self> {
        vec![Self { perms: perms::ALL, id: Id { scheme: "world".to_owned(), id: "anyone".to_owned() } }]
    }
}

/// The type of a watch event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(i32)]
pub enum EventType {
    /// The node was created.
    NodeCreated = 1,
    /// The node was deleted.
    NodeDeleted = 2,
    /// The node's data changed.
    NodeDataChanged = 3,
    /// A child of the node was created or deleted.
    NodeChildrenChanged = 4,
}

/// One notification.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchEvent {
    /// The event's type.
    pub event: EventType,
    /// The path of the node that has changed.
    pub path: String,
}
