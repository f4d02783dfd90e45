//! Lock-delay (Burrows 2006 §2.4): when a session expires, its ephemeral nodes stay for a while, so that the
//! old holder's requests have arrived or been lost before the next holder takes the lock.
//!
//! A session opts in by writing the delay to the virtual node `/zookeeper/loggos/linger`. Clients that wait
//! for the lock, including unmodified ZooKeeper recipes, just see the node stay. Deleting the node, or
//! closing the session cleanly, removes the node at once.

use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::ids::SessionId;

use super::Tree;
use super::node::NodeLifetime;

impl Tree {
    /// A live session's lock-delay (how long its ephemeral nodes stay after it expires), and the paths of its
    /// ephemeral nodes; `None` if the session has no lock-delay.
    pub(crate) fn lock_delay(&self, session: SessionId) -> Option<(Duration, Vec<Arc<str>>)> {
        let session = self.sessions.get(&session).filter(|session| session.linger_ms > 0)?;
        Some((Duration::from_millis(session.linger_ms.into()), session.ephemerals.iter().cloned().collect()))
    }

    /// The ephemeral nodes that outlive their expired session because of a lock-delay. Each item is the
    /// expired session, the node's path, and the remaining delay as of the last applied entry.
    pub(crate) fn lingering(&self) -> impl Iterator<Item = (SessionId, Arc<str>, Duration)> {
        self.lingering.iter().filter_map(|(until_ms, path)| {
            let left = until_ms.saturating_sub(self.time_ms).max(0).unsigned_abs();
            Some((self.stat(path)?.ephemeral_owner, Arc::clone(path), Duration::from_millis(left)))
        })
    }

    /// If the node at `path` is an ephemeral node that outlives its expired session `holder`: the time at
    /// which its lock-delay ends, and a `Remove` command may delete it. The time is on the tree's clock,
    /// which follows the timestamps of the log entries.
    pub(crate) fn lingers_until(&self, path: &str, holder: SessionId) -> Option<i64> {
        match self.find(path)?.owner {
            NodeLifetime::Lingering { session, until_ms } if session == holder => Some(until_ms),
            _ => None,
        }
    }

    /// Starts the lock-delay of an ephemeral node whose session has expired: the node stays for `linger_ms`
    /// more, instead of being deleted now.
    pub(super) fn let_linger(&mut self, path: &str, session: SessionId, linger_ms: u32) {
        let until_ms = self.time_ms.saturating_add(linger_ms.into());
        if let Some(node) = Self::node_mut(&mut self.nodes, path) {
            node.owner = NodeLifetime::Lingering { session, until_ms };
            self.lingering.insert((until_ms, path.into()));
        }
    }
}
