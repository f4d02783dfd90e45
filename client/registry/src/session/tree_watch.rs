//! A watch on a subtree, replaced by polling on servers without persistent watches.

use std::time::Duration;

use super::zk;

/// The polling interval for a server without persistent watches.
const POLL: Duration = Duration::from_secs(1);

/// A watch on a subtree.
pub struct TreeWatch {
    pub(super) watcher: Option<zk::PersistentWatcher>,
    /// Whether the connection was lost since the last event.
    pub(super) lost: bool,
}

impl TreeWatch {
    /// Whether the server is too old to report changes.
    pub const fn is_polling(&self) -> bool {
        self.watcher.is_none()
    }

    /// The next changed path. `None` once the watch has ended with its session or connection: changes in
    /// between are not reported, and `zookeeper_client` doesn't restore persistent watches. Watch again, and
    /// then reread everything.
    pub async fn changed(&mut self) -> Option<String> {
        let Some(watcher) = &mut self.watcher else {
            tokio::time::sleep(POLL).await;
            return None;
        };
        loop {
            let event = watcher.changed().await;
            if event.event_type != zk::EventType::Session {
                return Some(event.path);
            }
            match event.session_state {
                state if state.is_terminated() => return None,
                zk::SessionState::Disconnected => self.lost = true,
                _ if self.lost => return None,
                _ => {}
            }
        }
    }
}
