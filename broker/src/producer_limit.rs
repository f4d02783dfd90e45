//! Keeps the producer state of this broker's replicas within `loggos.producer.states.max`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use loggos_registry::clock;

use crate::config::BrokerConfig;
use crate::config::keys::broker::loggos_producer_states_max;
use crate::log::{ProducerEvictionStats, ReplicaProgress, limit_producers};
use crate::partition::{Partition, ReplicaManager};
use crate::tasks;

loggos_metrics::declare! {
    STATES: Gauge(Count) = "loggos_producer_states",
        "Producer states on this broker, one for each idempotent producer and partition";
    EVICTED_TOTAL: Counter(Count) = "loggos_producer_states_evicted_total",
        "Producer states that were evicted at loggos.producer.states.max";
}

/// The broker recounts its producer states, and evicts some if needed, whenever their number has grown by
/// `loggos.producer.states.max` divided by this.
const STEPS: usize = 8;
/// The producer states are also recounted at this interval, because expiry, recovery and config changes
/// affect them without appends.
const INTERVAL: Duration = Duration::from_secs(60);
const WARNING_INTERVAL: Duration = Duration::from_secs(600);
/// The default limit on producer states is at most the process's memory limit divided by this. A state takes
/// about 256 bytes. Recently active producers may take the count up to five times the limit. All states
/// together may take an eighth of the memory.
const MEMORY_PER_STATE: u64 = 256 * 5 * 8;

pub(crate) async fn run(table: Arc<ReplicaManager>) {
    let growths: Vec<_> = table.dirs().open.iter().map(|dir| dir.producer_growth()).collect();
    let mut warned_at = None::<Instant>;
    loop {
        let limit = limit_under(&table.configs());
        let table = Arc::clone(&table);
        let census = tasks::spawn_blocking(move || evict(&table, limit)).await.unwrap_or_default();
        STATES.set(census.remaining as f64);
        EVICTED_TOTAL.increment(census.evicted as u64);

        if census.has_evicted_recent && warned_at.is_none_or(|at| at.elapsed() > WARNING_INTERVAL) {
            warned_at = Some(Instant::now());
            tracing::warn!(
                limit,
                "evicted producers that wrote in the last two minutes, whose retries would be appended twice; \
                 reuse producers, or raise loggos.producer.states.max"
            );
        }

        let step = limit.div_ceil(STEPS * growths.len());
        let grown = futures::future::select_all(growths.iter().map(|growth| Box::pin(growth.wait(step))));
        let _ = tokio::time::timeout(INTERVAL, grown).await;
    }
}

/// The limit on this broker's producer states. A configured `loggos.producer.states.max` applies as it is,
/// while the built-in default is lowered to fit the process's memory limit. Each broker computes that for
/// itself, because the value of a large broker would exhaust the memory of a small broker.
fn limit_under(configs: &BrokerConfig) -> usize {
    let limit = configs.loggos_producer_states_max;
    if configs.sources().is_built_in(loggos_producer_states_max, limit) {
        loggos_budget::fitted(limit, MEMORY_PER_STATE)
    } else {
        limit
    }
}

fn evict(table: &ReplicaManager, limit: usize) -> ProducerEvictionStats {
    let progress = |one: &Partition| ReplicaProgress {
        high_watermark: one.high_watermark(),
        is_in_sync: one.replica.is_in_sync(),
    };
    let logs: Vec<_> = table.responsive().iter().map(|one| (Arc::clone(one.log()), progress(one))).collect();
    limit_producers(&logs, limit, clock::now())
}
