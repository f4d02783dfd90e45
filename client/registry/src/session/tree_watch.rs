//! A watch on a subtree, replaced by polling on servers without persistent watches.

use std::time::Duration;

use super::zk;

/// How often a server that can't watch subtrees is looked at again.
const POLL: Duration = Duration::from_secs(1);

/// Changes below a node.
pub struct TreeWatch {
    pub(super) watcher: Option<zk::PersistentWatcher>,
    /// Whether the connection has gone since the last change that was told.
    pub(super) lost: bool,
}

impl TreeWatch {
    /// Whether the server is too old to report changes.
    pub const fn is_polling(&self) -> bool {
        self.watcher.is_none()
    }

    /// The path that changed next. `None` when the watch has ended, with its session or with its connection: what
    /// changed while there was none is told by nobody, and `zookeeper_client` doesn't set persistent watches again.
    /// Watch anew, and then read everything.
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
