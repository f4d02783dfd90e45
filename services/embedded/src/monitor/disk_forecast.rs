//! Predicts when this broker's disk will be full, for an alert. Prometheus can't, because it knows no
//! retention.

use std::time::Duration;

use loggos_broker::stats::StatsCollector;
use loggos_client::Cluster;
use loggos_inspect::model::broker::BrokerSummary;
use loggos_inspect::model::humanize::elapsed_ms;
use loggos_inspect::{Inspector, SeenCommits};
use loggos_protocol::ids::{BrokerId, Timestamp};
use loggos_runtime::exposition::Exposition;
use parking_lot::Mutex;
use tokio::time::sleep;

loggos_metrics::declare! {
    DISK_FULL_SECONDS: Gauge(Seconds) = "loggos_disk_full_seconds",
        "When the disk will be full at the present traffic and retention; absent if not within a year";
    DISK_GROWTH_BYTES: Gauge(Bytes) = "loggos_disk_growth_bytes",
        "What a topic adds to the disk until that is full; only for the three that add most";
}

/// The history from which rates are taken has a point every five minutes.
const INTERVAL: Duration = Duration::from_secs(300);
/// How long a forecast waits for a slow broker.
const BROKER_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Default)]
pub struct DiskForecast {
    metrics: Mutex<String>,
}

impl DiskForecast {
    /// The metrics as of the last forecast.
    pub fn metrics(&self) -> String {
        self.metrics.lock().clone()
    }

    /// Runs until it is dropped. `connect` makes a client with a broker's rights.
    pub async fn run(&self, broker: BrokerId, facts: &StatsCollector, connect: impl Fn() -> Cluster) {
        let mut last_log_bytes: Option<u64> = None;
        loop {
            sleep(INTERVAL).await;

            // An idle broker queries nobody, unless it has a forecast to withdraw.
            let log_bytes: u64 = facts.totals().topics.values().map(|topic| topic.log_bytes).sum();
            let is_idle = last_log_bytes.is_none_or(|last| last == log_bytes);
            last_log_bytes = Some(log_bytes);
            if is_idle && self.metrics.lock().is_empty() {
                continue;
            }

            let Ok(inspector) = Inspector::begin(&connect(), BROKER_TIMEOUT, SeenCommits::default()).await
            else {
                continue;
            };
            if let Some(summary) = inspector.brokers().await.iter().find(|summary| summary.broker == broker) {
                *self.metrics.lock() = render(summary, inspector.now);
            }
        }
    }
}

fn render(broker: &BrokerSummary, now: Timestamp) -> String {
    let Some(full_at) = broker.disk.and_then(|disk| disk.full_at) else { return String::new() };

    let mut out = Exposition::default();
    out.add(&DISK_FULL_SECONDS, &[], elapsed_ms(now, full_at) / 1000);
    for growth in &broker.filling_topics {
        out.add(&DISK_GROWTH_BYTES, &[("topic", growth.topic.as_str())], growth.bytes);
    }
    out.finish()
}
