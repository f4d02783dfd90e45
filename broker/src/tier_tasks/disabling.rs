//! Keeps `remote.log.delete.on.disable` set on a topic until its leaders have emptied their heads, the
//! registry nodes that point to the tiered records. With tiering off, a new leader looks for a head only if
//! that config is set. A forgotten head would bring the deleted records back when tiering is enabled again.

use std::time::Duration;

use loggos_protocol::kafka::ErrorCode;
use loggos_tier::heads;
use tokio::time::{Instant, sleep};

use super::RemoteLogManager;
use crate::config::Configs;
use crate::config::keys::topic::{remote_log_delete_on_disable, remote_storage_enable};
use crate::controller::AdminError;
use crate::metadata::TopicView;

/// How long to wait for the leaders to drop their remote logs after tiering is disabled, which takes about a
/// second.
const TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) fn is_under_way(configs: &Configs) -> bool {
    remote_log_delete_on_disable.is_enabled(configs) && !remote_storage_enable.is_enabled(configs)
}

/// Refuses a topic's new `configs` if they lack `remote.log.delete.on.disable=true` although that config
/// `must_stay`, because the tiered records are still being deleted.
pub(crate) fn check(configs: Configs, must_stay: bool) -> Result<Configs, AdminError> {
    if must_stay && !remote_log_delete_on_disable.is_enabled(&configs) {
        let message = "The tiered records are still being deleted; keep remote.log.delete.on.disable=true until \
                       every partition has a leader.";
        return Err(AdminError::new(ErrorCode::INVALID_CONFIG, message));
    }
    Ok(configs)
}

impl RemoteLogManager {
    /// Whether a topic may have tiered records. Waits up to `TIMEOUT` for a deletion of such records that is
    /// under way.
    pub(crate) async fn has_history(&self, topic: &TopicView) -> bool {
        if !is_under_way(&topic.configs) {
            return remote_storage_enable.is_enabled(&topic.configs);
        }

        let partitions: Vec<_> = topic.partitions.keys().map(|partition| (topic.id, *partition)).collect();
        let deadline = Instant::now() + TIMEOUT;
        while Instant::now() < deadline {
            let read = heads::read(&self.registry, &partitions).await;
            if read.is_ok_and(|all| all.iter().all(|stored| stored.head.root.is_none())) {
                return false;
            }
            sleep(POLL_INTERVAL).await;
        }
        true
    }
}
