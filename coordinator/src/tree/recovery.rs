//! Changes that are made to a stopped server's tree when an ensemble is recovered after losing its majority,
//! so that the tree may lack the latest entries. These changes don't go through the replicated log.

use std::sync::Arc;

use loggos_protocol::ids::Zxid;

use super::Tree;

/// How far the zxid jumps when an ensemble is recovered from a surviving server. That is more zxids than the
/// server can have missed.
const ZXID_GAP: i64 = 1 << 32;

impl Tree {
    /// Skips the zxids that lost entries may have had, and ends all sessions. Broker epochs, fencing tokens
    /// and session ids are zxids, so the jump keeps any of them from being issued twice.
    pub(crate) fn skip_lost_entries(&mut self) {
        self.zxid = Zxid::new(self.zxid.raw() + ZXID_GAP);
        for (session, _) in self.sessions() {
            self.end_session(session, false, &mut Vec::new()).expect("the session was just listed");
        }
    }

    /// The time of the latest entry, in milliseconds since 1970.
    pub(crate) const fn time_ms(&self) -> i64 {
        self.time_ms
    }

    /// The paths of all nodes, sorted.
    pub(crate) fn paths(&self) -> impl Iterator<Item = &str> {
        self.nodes.keys().map(|path| &**path)
    }

    /// Replaces a node's data, and raises its version by `writes`.
    pub(crate) fn overwrite(&mut self, path: &str, data: &[u8], writes: i32) {
        let Some(node) = Self::node_mut(&mut self.nodes, path) else { return };
        self.data_bytes = self.data_bytes + data.len() - node.data_len();
        node.data = Some(Arc::from(data));
        node.version = node.version.saturating_add(writes);
        node.mzxid = self.zxid;
    }
}
