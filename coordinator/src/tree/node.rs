//! One node: its data, counters, children and owner.

use std::sync::Arc;

use bytes::Bytes;
use loggos_protocol::ids::{SessionId, Zxid};
use loggos_protocol::zookeeper::Stat;

use super::acl::SharedAcl;

/// Data of at least this length is shared with replies, not copied.
const COPIED: usize = 1024;

/// The kind of a node, which decides when the node is deleted automatically.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NodeLifetime {
    None,
    /// Deleted when its session ends.
    Ephemeral(SessionId),
    /// Deleted after its last child is deleted.
    Container,
    /// Deleted after this many milliseconds without children or changes.
    Ttl(i64),
    /// An ephemeral node that outlives its expired session, and is deleted when the session's lock-delay (a
    /// grace period that the session has chosen) ends.
    Lingering {
        session: SessionId,
        /// The time from which the node may be deleted, on the tree's clock, which follows the timestamps of
        /// the log entries.
        until_ms: i64,
    },
}

impl NodeLifetime {
    /// Whether the node is or was owned by a session, and so can have no children.
    pub const fn is_ephemeral(self) -> bool {
        matches!(self, Self::Ephemeral(_) | Self::Lingering { .. })
    }
}

#[derive(Clone, Debug)]
pub(super) struct Node {
    /// The node's data. As in ZooKeeper, null data differs from empty data.
    pub data: Option<Arc<[u8]>>,
    pub acl: SharedAcl,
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
    pub owner: NodeLifetime,
    pub children: i32,
}

impl Node {
    /// The node's stat, as clients see it. The cversion counts creations and deletions of children, and is
    /// computed from `creates` and the current number of children.
    pub fn stat(&self) -> Stat {
        let num_children = self.children;
        Stat {
            czxid: self.czxid,
            mzxid: self.mzxid,
            ctime_ms: self.ctime_ms,
            mtime_ms: self.mtime_ms,
            version: self.version,
            cversion: self.creates.wrapping_mul(2).wrapping_sub(num_children),
            aversion: self.aversion,
            ephemeral_owner: match self.owner {
                NodeLifetime::Ephemeral(session) | NodeLifetime::Lingering { session, .. } => session,
                _ => SessionId::new(0),
            },
            data_length: self.data.as_ref().map_or(0, |data| i32::try_from(data.len()).unwrap_or(i32::MAX)),
            num_children,
            pzxid: self.pzxid,
        }
    }

    /// The node's data for a reply. Large data is shared, not copied.
    pub fn bytes(&self) -> Option<Bytes> {
        self.data.as_ref().map(|data| match data.len() {
            0..COPIED => Bytes::copy_from_slice(data),
            _ => Bytes::from_owner(Arc::clone(data)),
        })
    }

    /// Replaces the data. Data of the same length is overwritten in place, unless a snapshot or a reply
    /// shares it.
    pub fn set_data(&mut self, new: Option<&[u8]>) {
        match (self.data.as_mut().and_then(Arc::get_mut), new) {
            (Some(old), Some(new)) if old.len() == new.len() => old.copy_from_slice(new),
            _ => self.data = new.map(Arc::from),
        }
    }

    pub fn data_len(&self) -> usize {
        self.data.as_ref().map_or(0, |data| data.len())
    }
}
