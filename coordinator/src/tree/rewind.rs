//! Sets the tree's clock, which follows the timestamps of the log entries, back after a wrong system clock
//! has put it ahead. The ends of lock-delays (for which expired sessions' ephemeral nodes stay) move back by
//! as much. Nodes keep their timestamps, as in ZooKeeper, so no TTL ends early if the earlier time turns out
//! to be wrong.

use super::Tree;
use super::node::NodeLifetime;

impl Tree {
    pub(super) fn rewind(&mut self, time_ms: i64) {
        let by_ms = self.time_ms.saturating_sub(time_ms);
        self.time_ms = time_ms;

        for (_, path) in std::mem::take(&mut self.lingering) {
            let node = Self::node_mut(&mut self.nodes, &path).expect("an indexed node exists");
            if let NodeLifetime::Lingering { until_ms, .. } = &mut node.owner {
                *until_ms = until_ms.saturating_sub(by_ms);
                self.lingering.insert((*until_ms, path));
            }
        }
    }
}
