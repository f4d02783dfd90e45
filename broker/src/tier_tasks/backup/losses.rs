//! When a listing of the store lacks expected objects, each leader checks which of its partition's objects
//! (*parts*) are lost. The uploader then restores the lost records that the local log still has.
//!
//! The *listing* is the controller's scan of the object store, and is identified by its time. A leader
//! deletes no local segment until its check for that listing has succeeded. So a failed check is repeated,
//! and the local copies stay meanwhile.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use loggos_protocol::ids::Timestamp;

use super::BackupTasks;
use crate::partition::Partition;
use crate::tier_tasks::blocking;

const INTERVAL: Duration = Duration::from_secs(1);
/// The most partitions that are checked for lost objects concurrently.
const CHECKS_MAX: usize = 8;

impl BackupTasks {
    pub(super) async fn check_for_losses(&self) {
        loop {
            let mut partitions = self.tier.next_round(INTERVAL).await;
            let listing = *self.tier.incomplete_listing.lock();
            let is_owner = self.tier.generation().is_some();
            partitions.retain(|partition| is_owner && partition.remote.suspects_losses(listing));
            futures::stream::iter(partitions)
                .for_each_concurrent(CHECKS_MAX, |partition| self.check_parts(partition, listing))
                .await;
        }
    }

    async fn check_parts(&self, partition: Arc<Partition>, listing: Option<Timestamp>) {
        let leader = Arc::clone(&partition);
        let history = self.tier.history.retrying();
        let topic = partition.topic();
        let id = partition.id();
        if let Err(error) = blocking(move || leader.remote.check_parts(&history, listing)).await {
            tracing::debug!(%topic, partition = %id, %error, "can't check the parts in the tier; retrying");
        } else if let Some(first) = partition.remote.losses().first() {
            tracing::error!(%topic, partition = %id, %first, "the tier has lost records; those on the disk are uploaded again");
        }
    }
}
