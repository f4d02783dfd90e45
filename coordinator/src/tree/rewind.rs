//! Sets the tree's time back after a wrong clock has put it ahead, together with the times that nodes expire
//! by. All other nodes keep theirs, as in ZooKeeper.

use super::Tree;
use super::node::Owner;

impl Tree {
    pub(super) fn rewind(&mut self, time_ms: i64) {
        let by_ms = std::mem::replace(&mut self.time_ms, time_ms).saturating_sub(time_ms);
        for path in &self.expirable {
            let node = Self::node_mut(&mut self.nodes, path).expect("an indexed node exists");
            (node.ctime_ms, node.mtime_ms) = (node.ctime_ms.min(time_ms), node.mtime_ms.min(time_ms));
        }
        for (_, path) in std::mem::take(&mut self.lingering) {
            let node = Self::node_mut(&mut self.nodes, &path).expect("an indexed node exists");
            if let Owner::Lingering { until_ms, .. } = &mut node.owner {
                *until_ms = until_ms.saturating_sub(by_ms);
                self.lingering.insert((*until_ms, path));
            }
        }
    }
}
