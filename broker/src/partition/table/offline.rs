//! Tracks the replicas whose logs could not be created or recovered, and lists them in the registry.

use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::ids::{PartitionId, TopicId};
use loggos_registry::Registry;

use super::ReplicaManager;
use crate::metadata::{Metadata, OfflineReplicas};

/// The pause after writing the list of offline replicas, so that the write can reach this broker's metadata
/// view. The pause also limits the load, since every broker reads each new list.
const WRITE_PAUSE: Duration = Duration::from_millis(200);

impl ReplicaManager {
    /// Records an attempt to open these replicas. Each counts as offline until this broker serves it, or it
    /// is no longer assigned here.
    pub(super) fn update_offline(&self, attempted: &[(TopicId, PartitionId)]) {
        self.offline.send_if_modified(|offline| {
            let view = self.view();
            let is_offline = |&(topic, partition): &(TopicId, PartitionId)| {
                self.get_by_id(topic, partition).is_none() && self.is_assigned(&view, topic, partition)
            };

            let before = std::mem::take(offline);
            *offline = before.iter().chain(attempted).copied().filter(is_offline).collect();
            before != *offline
        });
    }

    /// Keeps this broker's list of offline replicas in the registry current, until the broker stops.
    pub(crate) async fn report_offline(self: Arc<Self>, registry: Registry, metadata: Metadata) {
        // `applied` signals each new view, and each new broker epoch.
        let mut applied = self.applied();
        let mut offline = self.offline.subscribe();
        loop {
            let view = metadata.view();
            let epoch = self.epoch();
            let list = OfflineReplicas::new(epoch, &offline.borrow_and_update());
            // Write the list only while this broker is registered with its own epoch. Otherwise the broker
            // id, and so the list, may belong to another process.
            let is_registered = view.brokers.get(&self.me).is_some_and(|me| me.epoch == epoch);

            if is_registered && view.offline.get(&self.me).map(Arc::as_ref) != list.as_ref() {
                if let Err(error) = OfflineReplicas::write(&registry, self.me, list.as_ref()).await {
                    tracing::debug!(%error, "can't report the offline replicas; retrying");
                }
                tokio::time::sleep(WRITE_PAUSE).await;
                continue;
            }

            tokio::select! {
                _ = applied.changed() => {}
                _ = offline.changed() => {}
            }
        }
    }
}
