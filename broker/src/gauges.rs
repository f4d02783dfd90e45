//! The gauges that are sampled, because they need a visit of every partition or change with time.

use std::sync::Arc;
use std::time::{Duration, Instant};

use loggos_control::quarantine::Quarantine;
use loggos_storage::disk::direct_write_fallbacks;

use crate::partition::Table;
use crate::{cleaner, tasks};

loggos_metrics::declare! {
    PARTITIONS: Gauge(Count) = "loggos_broker_partitions", "Partitions of which this broker keeps a replica";
    PARTITIONS_LED: Gauge(Count) = "loggos_broker_partitions_led", "Partitions that this broker leads";
    LOG_BYTES: Gauge(Bytes) = "loggos_broker_log_bytes", "Bytes of all logs that this broker keeps";
    REPLICA_LAG_RECORDS: Gauge(Count) = "loggos_replica_lag_records",
        "Records that the slowest follower lacks, summed over the partitions led here";
    JOURNAL_USED_RATIO: Gauge(Number) = "loggos_journal_used_ratio",
        "The share of the commit journal that awaits a checkpoint; at 1, appends wait";
    BACKGROUND_PAUSES_TOTAL: Counter(Count) = "loggos_background_pauses_total",
        "Steps of background work that paused because producers kept the journal busy";
    DIRECT_WRITE_FALLBACKS_TOTAL: Counter(Count) = "loggos_direct_write_fallbacks_total",
        "Direct writes that had to go through the page cache";
}

const INTERVAL: Duration = Duration::from_secs(5);
/// The interval per partition while no log and no role changes, and its limit.
const IDLE_INTERVAL: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(60));

pub(crate) async fn run(table: Arc<Table>, quarantine: Arc<Quarantine>) {
    let mut seen = None;
    let mut due = Instant::now();
    loop {
        let state = (table.dir().disk_status().journal_end, *table.applied().borrow());
        if seen.replace(state) != Some(state) || Instant::now() >= due {
            let table = Arc::clone(&table);
            // It visits every partition and segment.
            due = Instant::now()
                + tasks::spawn_in_background(move || set_gauges(&table)).await.unwrap_or_default();
        }
        quarantine.set_metrics(Instant::now());
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Sets the gauges, and returns how long they may stand on an idle broker.
fn set_gauges(table: &Table) -> Duration {
    let partitions = table.all();
    let bytes: u64 = partitions.iter().map(|partition| partition.log().size()).sum();
    let leading = partitions.iter().filter(|partition| partition.leads()).count();
    PARTITIONS.set(partitions.len() as f64);
    PARTITIONS_LED.set(leading as f64);
    LOG_BYTES.set(bytes as f64);
    cleaner::set_gauges(&partitions);

    let lag: i64 = partitions.iter().map(|partition| partition.leader.replica_lag()).sum();
    REPLICA_LAG_RECORDS.set(lag as f64);
    JOURNAL_USED_RATIO.set(table.dir().journal_used());
    BACKGROUND_PAUSES_TOTAL.set(loggos_scheduler::pauses());
    DIRECT_WRITE_FALLBACKS_TOTAL.set(direct_write_fallbacks());

    let (each, limit) = IDLE_INTERVAL;
    if lag > 0 { Duration::ZERO } else { each.mul_f64(partitions.len() as f64).min(limit) }
}
