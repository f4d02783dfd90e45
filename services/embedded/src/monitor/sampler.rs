//! Measures the lag of the groups that one broker coordinates, and triggers the broker's history samples.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use loggos_broker::stats::{Lag, PartitionSample, StatsCollector};
use loggos_client::Cluster;
use loggos_inspect::model::group::{Group, PartitionLag};
use loggos_inspect::{Inspector, Scope, SeenCommits};
use loggos_protocol::ids::{BrokerId, Timestamp};
use loggos_registry::clock;
use loggos_runtime::exposition::Exposition;
use parking_lot::Mutex;
use tokio::time::sleep;

use super::disk_forecast::DiskForecast;
use super::families;

/// How long a sample waits for a slow broker.
const BROKER_TIMEOUT: Duration = Duration::from_secs(3);
/// With more partitions than this, the share groups without lag are measured only in every fourth sample.
const DRAINED_PARTITIONS_MAX: usize = 5000;
const DRAINED_STRIDE: usize = 4;

pub struct Sampler {
    broker: BrokerId,
    facts: Arc<StatsCollector>,
    seen: SeenCommits,
    /// The groups' metrics as of the last sample.
    group_metrics: Mutex<String>,
    disk_forecast: DiskForecast,
}

impl Sampler {
    pub fn new(broker: BrokerId, facts: Arc<StatsCollector>) -> Self {
        Self {
            broker,
            facts,
            seen: SeenCommits::default(),
            group_metrics: Mutex::default(),
            disk_forecast: DiskForecast::default(),
        }
    }

    /// The metrics of the broker's topics, clients, groups and disk.
    pub fn metrics(&self) -> String {
        let mut out = Exposition::default();
        families::add_traffic(&mut out, &self.facts.totals());
        families::add_share_totals(&mut out, &self.facts.shares);
        families::add_clients(&mut out, &self.facts.clients());
        families::add_pushed(&mut out, &self.facts.pushed.by_client_id());
        out.finish() + &self.disk_forecast.metrics() + &self.group_metrics.lock()
    }

    /// Runs until it is dropped. `connect` makes a client with a broker's rights.
    pub async fn run(&self, connect: impl Fn() -> Cluster) {
        tokio::join!(self.sample(&connect), self.disk_forecast.run(self.broker, &self.facts, &connect));
    }

    /// Samples at each multiple of the interval, as all brokers do.
    async fn sample(&self, connect: impl Fn() -> Cluster) {
        let mut cluster = None;
        let mut drained = Vec::<Group>::new();
        for round in (0..DRAINED_STRIDE).cycle() {
            let now = clock::now().raw();
            let interval = self.facts.interval().as_millis() as i64;
            // A rate over a very short time would be noise.
            let at = ((now + interval / 4) / interval + 1) * interval;
            sleep(Duration::from_millis((at - now).unsigned_abs())).await;

            // A drained group keeps its last measurement until it is due, or no longer sampled here.
            let mut ids = BTreeSet::from_iter(self.facts.sampled_groups().await);
            let is_due = |id: &str| id.bytes().map(usize::from).sum::<usize>() % DRAINED_STRIDE == round;
            drained.retain(|Group { summary, .. }| {
                if is_due(summary.group.as_str()) {
                    return false;
                }
                ids.remove(&summary.group)
            });

            let mut groups = drained;
            let ids = Vec::from_iter(ids);
            if !ids.is_empty() {
                let client = cluster.take().unwrap_or_else(&connect);
                if let Ok(inspector) = Inspector::begin(&client, BROKER_TIMEOUT, Arc::clone(&self.seen)).await
                {
                    groups.extend(inspector.groups(Scope::Coordinator(self.broker, &ids)).await);
                    // After a failure the next sample reconnects, because the brokers' credentials may have
                    // changed.
                    if inspector.missing().is_empty() {
                        cluster = Some(client);
                    }
                }
            }
            let lags = self.publish(&mut groups);

            groups.retain(|group| group.is_share() && group.summary.lag == Some(0));
            let partitions: usize = groups.iter().map(|group| group.partitions.len()).sum();
            drained = if partitions > DRAINED_PARTITIONS_MAX { groups } else { Vec::new() };

            let facts = Arc::clone(&self.facts);
            let _ = tokio::task::spawn_blocking(move || facts.sample(Timestamp::new(at), lags)).await;
        }
    }

    fn publish(&self, groups: &mut [Group]) -> Vec<Lag> {
        let mut out = Exposition::default();
        families::add_groups(&mut out, groups);
        families::add_shares(&mut out, groups, clock::now());
        *self.group_metrics.lock() = out.finish();

        groups.iter().filter(|group| !group.is_bookmark()).filter_map(lag_of).collect()
    }
}

fn lag_of(Group { summary, partitions, .. }: &Group) -> Option<Lag> {
    let sample = |row: &PartitionLag| {
        let end = row.end?;
        // A partition whose lag is unknown has its end noted too, for the records after the first commit.
        let position = row.next_offset().unwrap_or(end);
        Some(PartitionSample { id: row.id.clone(), position, end })
    };

    Some(Lag {
        group: summary.group.clone(),
        records: summary.lag? as f64,
        seconds: summary.lag_seconds.map(|seconds| seconds as f64),
        partitions: partitions.iter().filter_map(sample).collect(),
    })
}
