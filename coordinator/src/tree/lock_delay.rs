//! Lock-delay (Burrows 2006 §2.4): when a session expires, its ephemeral nodes stay for a while, so that the
//! old holder's requests have arrived or been lost before the next holder takes the lock.
//!
//! A session opts in through `setting`. Waiters, including stock recipes, just see the node stay. A delete or
//! a clean close removes it at once.

use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::ids::SessionId;

use super::Tree;
use super::node::NodeLifetime;

impl Tree {
    /// A live session's lock-delay and the paths of its ephemeral nodes; `None` if the session has no
    /// lock-delay.
    pub(crate) fn lock_delay(&self, session: SessionId) -> Option<(Duration, Vec<Arc<str>>)> {
        let session = self.sessions.get(&session).filter(|session| session.linger_ms > 0)?;
        Some((Duration::from_millis(session.linger_ms.into()), session.ephemerals.iter().cloned().collect()))
    }

    /// The lingering nodes, each with its session and the rest of its delay as of the last applied entry.
    pub(crate) fn lingering(&self) -> impl Iterator<Item = (SessionId, Arc<str>, Duration)> {
        self.lingering.iter().filter_map(|(until_ms, path)| {
            let left = until_ms.saturating_sub(self.time_ms).max(0).unsigned_abs();
            Some((self.stat(path)?.ephemeral_owner, Arc::clone(path), Duration::from_millis(left)))
        })
    }

    /// The tree time from which `Remove` may delete a lingering node of the expired session `holder`.
    pub(crate) fn lingers_until(&self, path: &str, holder: SessionId) -> Option<i64> {
        match self.find(path)?.owner {
            NodeLifetime::Lingering { session, until_ms } if session == holder => Some(until_ms),
            _ => None,
        }
    }

    /// Starts the lock-delay of an ephemeral node whose session has expired.
    pub(super) fn let_linger(&mut self, path: &str, session: SessionId, linger_ms: u32) {
        let until_ms = self.time_ms.saturating_add(linger_ms.into());
        if let Some(node) = Self::node_mut(&mut self.nodes, path) {
            node.owner = NodeLifetime::Lingering { session, until_ms };
            self.lingering.insert((until_ms, path.into()));
        }
    }
}
