//! Lock-delay (Burrows 2006 §2.4): when a session expires, its ephemeral nodes stay for a while, so that the
//! old holder's requests have arrived or been lost before the next holder takes the lock.
//!
//! A session opts in through `setting`. Waiters, including stock recipes, just see the node stay. A delete or
//! a clean close removes it at once.

use loggos_protocol::ids::SessionId;

use super::Tree;
use super::node::Owner;

impl Tree {
    /// At most `limit` nodes whose lock-delay has ended at `now_ms`.
    pub fn lingered(&self, now_ms: i64, limit: usize) -> Vec<String> {
        let over = self.lingering.iter().take_while(|(until_ms, _)| *until_ms <= now_ms);
        over.take(limit).map(|(_, path)| path.to_string()).collect()
    }

    /// Starts the lock-delay of an ephemeral node whose session has expired.
    pub(super) fn let_linger(&mut self, path: &str, session: SessionId, linger_ms: u32) {
        let until_ms = self.time_ms.saturating_add(linger_ms.into());
        if let Some(node) = Self::node_mut(&mut self.nodes, path) {
            node.owner = Owner::Lingering { session, until_ms };
            self.lingering.insert((until_ms, path.into()));
        }
    }
}
