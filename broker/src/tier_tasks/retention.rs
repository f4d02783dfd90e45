//! Retention for tiered partitions. Every second, deletes the local segments that local retention allows, and
//! loads missing producer state from remote storage. Also applies retention and DeleteRecords to the remote
//! logs, by advancing their start offsets in the registry.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use loggos_protocol::ids::{Offset, Timestamp};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::tiering::Undo;
use loggos_tier::retention::newest_before;
use loggos_tier::{Head, History};
use parking_lot::Mutex;

use super::{RemoteLogManager, TaskError, blocking, reconciliation, report};
use crate::disk_health::{UNKNOWN_DISK, usage};
use crate::log_dirs::OnlineDirectory;
use crate::partition::Partition;
use crate::partition::remote_log::{DiskSpace, TieringError};
use crate::partition::retention::expiry_time;
use crate::tasks;

const EVICTION_INTERVAL: Duration = Duration::from_secs(1);
/// The most partitions whose retention is checked concurrently.
const CHECKS_MAX: usize = 8;

pub(super) async fn run(tier: Arc<RemoteLogManager>) {
    let dirs = tier.table.dirs().open.iter();
    futures::future::join_all(dirs.map(|dir| run_in(Arc::clone(&tier), Arc::clone(dir)))).await;
}

async fn run_in(tier: Arc<RemoteLogManager>, dir: Arc<OnlineDirectory>) {
    let evict_all = async {
        loop {
            let partitions = tier.next_round_in(&dir, EVICTION_INTERVAL).await;
            // If tiering was disabled for a topic, drop its remote log now, instead of at the next
            // `log.retention.check.interval.ms`.
            let disabled = partitions.iter().filter(|partition| !partition.config().remote_storage_enable);
            let disabled = disabled.filter(|partition| partition.remote.is_tiered());
            tier.expire(disabled.cloned().collect(), locally).await;

            let measured = Arc::clone(&dir);
            let is_owner = tier.generation().is_some();
            let (used, total_bytes) =
                tasks::spawn_blocking(move || usage(&measured)).await.unwrap_or(UNKNOWN_DISK);
            let is_short = used * 100.0 >= tier.table.configs().loggos_tier_eviction_disk_percent.into();
            if is_short {
                // On a nearly full disk, followers delete local segments too, but only up to the remote log's
                // end as they know it. So read that end from the registry again.
                let followed = partitions.iter().filter(|partition| !partition.leads()).cloned().collect();
                let _ = tokio::time::timeout(EVICTION_INTERVAL, reconciliation::read(&tier, followed)).await;
            }

            let listing = *tier.incomplete_listing.lock();
            let evict = move || {
                for partition in partitions {
                    let remote = &partition.remote;
                    // Delete no local segment if this cluster doesn't own the store, or the store may have
                    // lost objects. The local copy may then be the only copy.
                    let may_evict = is_owner && !remote.suspects_losses(listing);
                    if let Err(error) = remote.trim(DiskSpace { total_bytes, is_short }, may_evict) {
                        report(&partition, "evict segments", &TieringError::from(error).into());
                    }
                }
            };
            let _ = tasks::spawn_blocking(evict).await;
        }
    };

    let expire_all = async |rule: Rule| {
        loop {
            let partitions =
                tier.next_round_in(&dir, tier.table.configs().log_retention_check_interval).await;
            crate::share_delivery::retention_holds::refresh(&tier.registry, &tier.table, &partitions).await;
            tier.expire(partitions, rule).await;
            tier.table.log_starts.notify_one();
        }
    };

    let inherit_all = async {
        loop {
            let partitions = tier.next_round_in(&dir, EVICTION_INTERVAL).await.into_iter();
            let lacking: Vec<_> =
                partitions.filter(|partition| partition.remote.may_inherit_producers()).collect();
            let inherit = |partition| tier.inherit_producers(partition);
            futures::stream::iter(lacking).for_each_concurrent(CHECKS_MAX, inherit).await;
        }
    };

    // Run separate loops, so that the work that needs only the local log (`evict_all` and `locally`) never
    // waits for the object store.
    tokio::join!(evict_all, expire_all(locally), expire_all(by_parts), inherit_all);
}

/// The result of applying retention to a tiered partition, before it is written to the registry.
struct Expiry {
    /// The registry's description of the remote log, with its start advanced past the expired records.
    head: Head,
    /// The size and the latest timestamp of the expired records, for the log message.
    bytes: u64,
    newest: Option<Timestamp>,
}

type Rule = fn(&Partition, Head, &History) -> Result<Option<Expiry>, TieringError>;

fn locally(partition: &Partition, head: Head, _: &History) -> Result<Option<Expiry>, TieringError> {
    let Some(expired) = partition.retention.expire_locally(head, expiry_time())? else { return Ok(None) };

    // Find the latest timestamp of the expired records, for the log message. This function reads nothing from
    // the store, so remote records count only if all of them expire, when `head.newest` is their latest
    // timestamp.
    let log = partition.log();
    let takes_all_parts = head.root.is_some() && expired.root.is_none();
    let newest = log.retention().newest_before(expired.start).max(takes_all_parts.then_some(head.newest));

    let bytes_from = |offset: Offset| log.bytes_from(offset.max(log.log_start())).unwrap_or(0);
    let local_bytes = log.size().saturating_sub(bytes_from(expired.start));
    let evicted_bytes = head.bytes.saturating_sub(log.size().saturating_sub(bytes_from(head.end)));
    Ok(Some(Expiry { head: expired, bytes: local_bytes + evicted_bytes, newest }))
}

fn by_parts(partition: &Partition, head: Head, history: &History) -> Result<Option<Expiry>, TieringError> {
    let Some(expired) = partition.retention.expire_parts(head, history, expiry_time())? else {
        return Ok(None);
    };

    // The timestamp is only logged, so an error must not delay the deletion.
    let newest = newest_before(history, &head, expired.start).unwrap_or_default();
    Ok(Some(Expiry { head: expired, bytes: head.bytes.saturating_sub(expired.bytes), newest }))
}

impl RemoteLogManager {
    async fn next_round_in(&self, dir: &OnlineDirectory, pause: Duration) -> Vec<Arc<Partition>> {
        let mut partitions = self.next_round(pause).await;
        partitions.retain(|partition| dir.owns(partition.log()));
        partitions
    }

    async fn expire(&self, partitions: Vec<Arc<Partition>>, rule: Rule) {
        let checks =
            futures::stream::iter(partitions).for_each_concurrent(CHECKS_MAX, |partition| async move {
                if let Err(error) = self.expire_one(&partition, rule).await {
                    report(&partition, "apply retention", &error);
                }
            });
        checks.await;
    }

    async fn inherit_producers(&self, partition: Arc<Partition>) {
        let replica = Arc::clone(&partition);
        let history = Arc::clone(&self.history);
        match blocking(move || replica.remote.inherit_producers(&history)).await {
            Ok(()) => _ = partition.remote.set_obstacle(None),
            Err(error) => report(&partition, "read the state of producers", &error),
        }
    }

    async fn expire_one(&self, partition: &Arc<Partition>, rule: Rule) -> Result<(), TaskError> {
        let Some((epoch, head)) = partition.remote.led_head() else { return Ok(()) };
        let leader = Arc::clone(partition);
        let history = Arc::clone(&self.history);
        let Some(expiry) = blocking(move || rule(&leader, head, &history)).await? else { return Ok(()) };

        // Only advance the remote log's start in the registry here. Local segments before that start are
        // deleted later, and garbage collection deletes the remote objects.
        let first = Mutex::new(head.start);
        let change = |current: Head| {
            *first.lock() = current.start;
            current.expired_like(&head, expiry.head)
        };
        self.change_head(partition, epoch, change).await?;

        let offsets = first.into_inner()..expiry.head.start;
        if partition.config().remote_storage_enable {
            partition.retention.log_deletion(offsets, expiry.bytes, expiry.newest, expiry_time());
        } else {
            tracing::info!(topic = %partition.topic(), partition = %partition.id(), first = %offsets.start, end = %head.end, "the end of tiering has deleted the records in the tier");
        }
        Ok(())
    }

    /// Advances a tiered partition's log start for DeleteRecords, in the registry. The same write records
    /// `undo`, the backup snapshot from which the deleted records can be restored.
    ///
    /// # Errors
    /// A retriable code.
    pub async fn delete_records(
        &self,
        partition: &Partition,
        offset: Offset,
        undo: Undo,
    ) -> Result<(), ErrorCode> {
        let (epoch, head) = partition.remote.led_head().ok_or(ErrorCode::NOT_LEADER_OR_FOLLOWER)?;
        if offset <= head.start {
            return Ok(());
        }

        let change =
            |current: Head| Some(Head { deleted_after: undo.snapshot, ..current.deleting_before(offset) });
        let changed = self.change_head(partition, epoch, change).await;
        changed.map_err(|_| ErrorCode::NOT_LEADER_OR_FOLLOWER)
    }
}
