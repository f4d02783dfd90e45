//! One node: its data, counters, children and owner.

use std::sync::Arc;

use bytes::Bytes;
use loggos_protocol::ids::{SessionId, Zxid};
use loggos_protocol::zookeeper::Stat;

use super::acl::SharedAcl;

/// Data of at least this length is shared with replies, not copied.
const COPIED: usize = 1024;

/// What deletes a node automatically.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Owner {
    None,
    /// The end of its session.
    Ephemeral(SessionId),
    /// The deletion of its last child.
    Container,
    /// This many milliseconds without children or changes.
    Ttl(i64),
    /// The end of the lock-delay of its expired session.
    Lingering {
        session: SessionId,
        /// The tree's time from which it may be deleted.
        until_ms: i64,
    },
}

impl Owner {
    /// Whether it is or was owned by a session, and so can have no children.
    pub const fn is_ephemeral(self) -> bool {
        matches!(self, Self::Ephemeral(_) | Self::Lingering { .. })
    }
}

#[derive(Clone, Debug)]
pub(super) struct Node {
    /// Null differs from empty.
    pub data: Option<Arc<[u8]>>,
    pub acl: SharedAcl,
    pub czxid: Zxid,
    pub mzxid: Zxid,
    pub pzxid: Zxid,
    pub ctime_ms: i64,
    pub mtime_ms: i64,
    pub version: i32,
    pub aversion: i32,
    /// Children ever created: the next sequential child's number.
    pub creates: i32,
    pub owner: Owner,
    pub children: i32,
}

impl Node {
    /// The node's stat, as clients see it. The visible cversion counts creations and deletions.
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
                Owner::Ephemeral(session) | Owner::Lingering { session, .. } => session,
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

    pub fn data_len(&self) -> usize {
        self.data.as_ref().map_or(0, |data| data.len())
    }
}
