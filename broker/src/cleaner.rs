//! The log cleaner: compacts a log directory's replicas, the most urgent first, on one low-priority thread.
//! The cleaner also rewrites segments to erase records below the log start offset.

use std::collections::HashMap;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use loggos_protocol::ids::{Offset, PartitionId, TopicId};
use loggos_registry::clock;
use tokio::sync::oneshot;

use crate::log::{CleanerResources, LogError};
use crate::log_dirs::OnlineDirectory;
use crate::partition::{Partition, ReplicaManager};
use crate::tasks;

/// The name of the log cleaner's thread. A panic on this thread while it compacts a partition only pauses the
/// compaction of that partition.
pub const CLEANER_THREAD: &str = "log-cleaner";

loggos_metrics::declare! {
    COMPACTION_READ_BYTES_TOTAL: Counter(Bytes) = "loggos_compaction_read_bytes_total",
        "Bytes that the cleaner has read";
    COMPACTION_DIRTY_BYTES: Gauge(Bytes) = "loggos_compaction_dirty_bytes",
        "Bytes of compacted topics that are not compacted yet";
    COMPACTION_FAILED_PARTITIONS: Gauge(Count) = "loggos_compaction_failed_partitions",
        "Replicas whose last compaction failed";
    COMPACTION_OLDEST_DIRTY_SECONDS: Gauge(Seconds) = "loggos_compaction_oldest_dirty_seconds",
        "Age of the oldest record that is not compacted yet";
}

/// The longest that one run of the cleaner waits for the log directory's next checkpoint, which a partition
/// may need before its segments can be rewritten.
const CHECKPOINT_DEADLINE: Duration = Duration::from_secs(10);
const CHECKPOINT_POLL: Duration = Duration::from_millis(20);
/// The shortest pause between rounds, whatever `log.cleaner.backoff.ms` says.
const BACKOFF_MIN: Duration = Duration::from_millis(50);

/// The first segments that still contain records below the log start offset, by partition and base offset.
/// Each has the time when the cleaner first saw it in that state.
#[derive(Default)]
struct PartlyDeleted(HashMap<(TopicId, PartitionId, Offset), Instant>);

impl PartlyDeleted {
    /// The partitions whose first segment has contained records below the log start offset for at least
    /// `delay`, and should be rewritten without them. The delay avoids rewriting a segment that retention is
    /// about to delete.
    fn due(&mut self, partitions: &[Arc<Partition>], delay: Duration) -> Vec<Arc<Partition>> {
        let before = std::mem::take(&mut self.0);
        let mut due = Vec::new();
        for partition in partitions {
            let Some(base) = partition.remote.partly_deleted_segment() else { continue };
            let key = (partition.topic_id(), partition.id(), base);
            let since = before.get(&key).copied().unwrap_or_else(Instant::now);
            self.0.insert(key, since);
            if since.elapsed() >= delay {
                due.push(Arc::clone(partition));
            }
        }
        due
    }
}

/// Runs a round of compaction for `dir` every `log.cleaner.backoff.ms`.
pub async fn run(table: Arc<ReplicaManager>, dir: Arc<OnlineDirectory>) {
    let mut has_backlog = false;
    let mut partly_deleted = PartlyDeleted::default();
    loop {
        if !std::mem::take(&mut has_backlog) {
            tokio::time::sleep(table.configs().log_cleaner_backoff.max(BACKOFF_MIN)).await;
        }

        table.yield_to_failover().await;
        if dir.isolation().is_hung() {
            continue;
        }

        let mut partitions = table.all_in(&dir);
        // Skip replicas that are moving to another log directory, because the move would have to copy each
        // rewritten segment again.
        partitions.retain(|partition| !table.is_moving(partition.key()));
        let erased = partly_deleted.due(&partitions, table.configs().loggos_checkpoint_interval / 2);
        partitions.retain(|partition| partition.config().cleanup_policy.compact);
        if partitions.is_empty() && erased.is_empty() {
            continue;
        }

        let paused = pause_reason(&table);
        let table = Arc::clone(&table);
        let (done, outcome) = oneshot::channel();
        // The thread isn't joined at shutdown: closing the logs ends it.
        let spawned =
            thread::Builder::new().name(CLEANER_THREAD.to_owned()).spawn(tasks::blocking_child(move || {
                loggos_scheduler::lower_priority();
                erase(&table, erased);
                let _ = done.send(round(&table, &partitions, paused));
            }));
        match spawned {
            Ok(_) => has_backlog = outcome.await.unwrap_or(false),
            Err(error) => tracing::error!(%error, "can't start the log cleaner's thread; retrying"),
        }
    }
}

fn pause_reason(table: &ReplicaManager) -> Option<&'static str> {
    let configs = table.configs();
    if !configs.log_cleaner_enable {
        return Some("disabled by log.cleaner.enable");
    }
    if table.view().topic_defaults.lacks_majority && configs.sources().is_compaction_imposed() {
        return Some("waiting for a majority of the brokers, since this one's log.cleanup.policy differs");
    }
    None
}

/// Compacts the partitions that are due. Returns whether any partition needs another pass immediately.
fn round(table: &ReplicaManager, partitions: &[Arc<Partition>], paused: Option<&'static str>) -> bool {
    let mut due: Vec<(f64, &Arc<Partition>)> = partitions
        .iter()
        .filter_map(|partition| Some((partition.cleaner.prepare(paused)?, partition)))
        .collect();
    due.sort_by(|a, b| b.0.total_cmp(&a.0));

    let deadline = Instant::now() + CHECKPOINT_DEADLINE;
    let mut has_backlog = false;
    for (_, partition) in due {
        while partition.log().compaction().awaits_checkpoint() && Instant::now() < deadline {
            thread::sleep(CHECKPOINT_POLL);
        }
        has_backlog |= partition.cleaner.clean(CleanerResources {
            offset_map_bytes: table.configs().log_cleaner_dedupe_buffer_size / table.dirs().open.len(),
            hash_secret: rand::random(),
            throttle: &mut throttle(table, partition),
        });
    }
    has_backlog
}

/// Rewrites each partition's first segment without the records below the log start offset, so that deleted
/// records no longer exist on disk.
fn erase(table: &ReplicaManager, mut partitions: Vec<Arc<Partition>>) {
    let deadline = Instant::now() + CHECKPOINT_DEADLINE;
    loop {
        partitions.retain(|partition| match partition.log().cleaner().erase_deleted(&mut throttle(table, partition)) {
            Ok(is_done) => !is_done,
            // Give up on this partition without a warning if its log is closed, or has lost offsets to
            // corruption. The repair task reports lost offsets.
            Err(LogError::Closed | LogError::Missing { .. }) => false,
            Err(error) => {
                tracing::warn!(topic = %partition.topic(), partition = %partition.id(), %error, "can't erase deleted records; retrying");
                false
            }
        });

        if partitions.is_empty() || Instant::now() >= deadline {
            return;
        }
        thread::sleep(BACKOFF_MIN);
    }
}

/// The cleaner's read throttle: counts each read, and sleeps as the I/O scheduler and
/// `log.cleaner.io.max.bytes.per.second` require.
fn throttle(table: &ReplicaManager, partition: &Partition) -> impl FnMut(usize) {
    let device = partition.log().device();
    let mut last_read = Instant::now();
    move |bytes| {
        COMPACTION_READ_BYTES_TOTAL.increment(bytes as u64);
        let limit = table.configs().log_cleaner_io_max_bytes_per_second / table.dirs().open.len() as f64;
        loggos_scheduler::sleep_after(device, last_read.elapsed(), bytes, Some(limit));
        loggos_scheduler::read_in_background(device);
        last_read = Instant::now();
    }
}

pub fn set_gauges(partitions: &[Arc<Partition>]) {
    let statuses: Vec<_> = partitions.iter().filter_map(|partition| partition.cleaner.status()).collect();
    let dirty_bytes: u64 = statuses.iter().map(|status| status.dirty_bytes).sum();
    let failed = statuses.iter().filter(|status| status.failure.is_some()).count();
    let oldest = statuses.iter().filter_map(|status| status.dirty_since).min();
    let age_ms = oldest.map_or(0, |oldest| clock::now().raw().saturating_sub(oldest.raw()));

    COMPACTION_DIRTY_BYTES.set(dirty_bytes as f64);
    COMPACTION_FAILED_PARTITIONS.set(failed as f64);
    COMPACTION_OLDEST_DIRTY_SECONDS.set(age_ms as f64 / 1000.0);
}
