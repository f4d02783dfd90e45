//! The task that applies the cluster metadata to one log directory: it creates and deletes replicas, and
//! makes each a leader or a follower.

use std::sync::Arc;
use std::time::Duration;

use crate::log_dirs::OnlineDirectory;
use crate::metadata::Metadata;
use crate::partition::ReplicaManager;
use crate::tasks;

/// The pause before retrying, after the creation or deletion of replicas has failed.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Applies the latest metadata to the partitions of `dir`, whenever the metadata or the broker epoch changes.
pub(super) async fn follow(metadata: Metadata, table: Arc<ReplicaManager>, dir: Arc<OnlineDirectory>) {
    let mut views = metadata.changes();
    let mut epochs = table.epochs();
    loop {
        let view = Arc::clone(&views.borrow_and_update());
        let table_for_task = Arc::clone(&table);
        let own = Arc::clone(&dir);
        let done = tasks::spawn_blocking(move || table_for_task.apply_in(&own, &view)).await;
        match done {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                if error.takes_offline() {
                    tracing::error!(%error, "can't create or delete partitions: the log directory is offline; check the disk");
                } else {
                    tracing::warn!(%error, "can't create or delete partitions; retrying");
                }
                // Retry unless the log directory has failed, which only a restart repairs. A failed directory
                // still gets later metadata, so that its replicas learn of leader changes.
                if dir.failure().is_none() {
                    tokio::time::sleep(RETRY_PAUSE).await;
                    continue;
                }
            }
            Err(_) => return,
        }

        tokio::select! {
            changed = views.changed() => if changed.is_err() { return },
            _ = epochs.changed() => {}
        }
    }
}
