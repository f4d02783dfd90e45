//! Updates the gauges that must be sampled periodically, because they need a visit of every partition or
//! change with time.

use std::sync::Arc;
use std::time::{Duration, Instant};

use loggos_control::quarantine::Quarantine;
use loggos_storage::disk::direct_write_fallbacks;

use crate::log::Stray;
use crate::log_dirs::OnlineDirectory;
use crate::partition::ReplicaManager;
use crate::{cleaner, tasks};

loggos_metrics::declare! {
    PARTITIONS: Gauge(Count) = "loggos_broker_partitions", "Partitions of which this broker keeps a replica";
    PARTITIONS_LED: Gauge(Count) = "loggos_broker_partitions_led", "Partitions that this broker leads";
    LOG_BYTES: Gauge(Bytes) = "loggos_broker_log_bytes", "Bytes of all logs that this broker keeps";
    STRAY_BYTES: Gauge(Bytes) = "loggos_broker_stray_bytes",
        "Bytes of records that this broker has set aside, and can't delete without an operator";
    DIR_PARTITIONS: Gauge(Count) = "loggos_log_dir_partitions", "Replicas in this log directory";
    DIR_LOG_BYTES: Gauge(Bytes) = "loggos_log_dir_log_bytes", "Bytes of the logs in this log directory";
    DIR_TOTAL_BYTES: Gauge(Bytes) = "loggos_log_dir_capacity_bytes", "The size of this log directory's disk";
    DIR_AVAILABLE_BYTES: Gauge(Bytes) = "loggos_log_dir_available_bytes",
        "Free bytes on this log directory's disk";
    REPLICA_LAG_RECORDS: Gauge(Count) = "loggos_replica_lag_records",
        "Records that the slowest follower lacks, summed over the partitions led here";
    JOURNAL_USED_RATIO: Gauge(Number) = "loggos_journal_used_ratio",
        "The share of the commit journal that awaits a checkpoint; at 1, appends wait";
    BACKGROUND_PAUSES_TOTAL: Counter(Count) = "loggos_background_pauses_total",
        "Steps of background or bulk work that paused to let the journal's writes pass";
    DIRECT_WRITE_FALLBACKS_TOTAL: Counter(Count) = "loggos_direct_write_fallbacks_total",
        "Direct writes that had to go through the page cache";
}

const SPACE_INTERVAL: Duration = Duration::from_secs(1);
const INTERVAL: Duration = Duration::from_secs(5);
/// How often the gauges are refreshed while nothing is appended and the metadata doesn't change. The interval
/// is the first duration times the number of partitions, and at most the second duration.
const IDLE_INTERVAL: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(60));

pub(crate) async fn run(table: Arc<ReplicaManager>, quarantine: Arc<Quarantine>) {
    let mut seen = None;
    let mut due = Instant::now();
    loop {
        table.yield_to_failover().await;
        let ends: Vec<_> = table.dirs().open.iter().map(|dir| dir.disk_status().journal_end).collect();
        let state = (ends, *table.applied().borrow());
        if seen.replace(state.clone()) != Some(state) || Instant::now() >= due {
            let table = Arc::clone(&table);
            // Run on a background thread, because this visits every partition and segment.
            due = Instant::now()
                + tasks::spawn_in_background(move || set_gauges(&table)).await.unwrap_or_default();
        }
        // Update this gauge in every iteration. It counts logs that were set aside on disk and aren't served,
        // which appear and disappear without an append or a metadata change.
        STRAY_BYTES.set(stray_bytes(&table) as f64);
        quarantine.set_metrics(Instant::now());
        tokio::time::sleep(INTERVAL).await;
    }
}

fn stray_bytes(table: &ReplicaManager) -> u64 {
    let strays = table.dirs().open.iter().flat_map(|dir| dir.strays());
    strays.filter(Stray::needs_attention).map(|stray| stray.bytes).sum()
}

/// Measures the free space of one of several log directories periodically, so that nothing else has to wait
/// for that disk.
pub(crate) async fn measure_space(dir: Arc<OnlineDirectory>) {
    loop {
        tokio::time::sleep(SPACE_INTERVAL).await;
        let dir = Arc::clone(&dir);
        let _ = tasks::spawn_blocking(move || dir.measure_space()).await;
    }
}

/// Sets the gauges. Returns how long they stay valid if the broker is idle.
fn set_gauges(table: &ReplicaManager) -> Duration {
    let partitions = table.all();
    let leading = partitions.iter().filter(|partition| partition.leads()).count();
    PARTITIONS.set(partitions.len() as f64);
    PARTITIONS_LED.set(leading as f64);
    cleaner::set_gauges(&table.responsive());

    let mut bytes = 0;
    for dir in &table.dirs().open {
        let label = || [("dir", dir.name.clone())];
        let logs = || partitions.iter().map(|partition| partition.log()).filter(|log| dir.owns(log));
        DIR_PARTITIONS.with(label()).set(logs().count() as f64);
        let dir_bytes: u64 = logs().map(|log| log.size()).sum();
        DIR_LOG_BYTES.with(label()).set(dir_bytes as f64);
        bytes += dir_bytes;
        if let Some(space) = dir.space() {
            DIR_TOTAL_BYTES.with(label()).set(space.total as f64);
            DIR_AVAILABLE_BYTES.with(label()).set(space.available as f64);
        }
    }
    LOG_BYTES.set(bytes as f64);

    let lag: i64 = partitions.iter().map(|partition| partition.leader.replica_lag()).sum();
    REPLICA_LAG_RECORDS.set(lag as f64);
    JOURNAL_USED_RATIO.set(table.dirs().open.iter().map(|dir| dir.journal_used()).fold(0.0, f64::max));
    BACKGROUND_PAUSES_TOTAL.set(loggos_scheduler::pauses());
    DIRECT_WRITE_FALLBACKS_TOTAL.set(direct_write_fallbacks());

    let (each, limit) = IDLE_INTERVAL;
    if lag > 0 { Duration::ZERO } else { each.mul_f64(partitions.len() as f64).min(limit) }
}
