//! Turns the partitions' traffic counters into totals by topic and rates by partition.

use std::collections::BTreeMap;
use std::time::Instant;

use loggos_protocol::facts::Rates;
use loggos_protocol::ids::{PartitionId, TopicName};

use crate::partition::ReplicaManager;
use crate::partition::traffic::TrafficDelta;

/// A topic's traffic on this broker since the broker started, and its current size.
#[derive(Clone, Copy, Debug, Default)]
pub struct TopicTotals {
    pub traffic: TrafficDelta,
    /// The current size of the topic's replicas on this broker.
    pub log_bytes: u64,
}

/// This broker's traffic since it started, by topic and in total.
#[derive(Clone, Debug, Default)]
pub struct Totals {
    /// The topics that have a replica here.
    pub topics: BTreeMap<TopicName, TopicTotals>,
    /// All traffic, including that of deleted topics.
    pub traffic: TrafficDelta,
}

/// Collects the partitions' traffic counters into totals and rates.
#[derive(Debug)]
pub(super) struct TrafficMeter {
    pub totals: Totals,
    /// The rates of the last complete interval.
    pub rates: BTreeMap<TopicName, BTreeMap<PartitionId, Rates>>,
    /// Whether the first interval is complete, so that `rates` is valid.
    pub has_rates: bool,
    interval: BTreeMap<(TopicName, PartitionId), TrafficDelta>,
    began: Instant,
    /// The metadata version at which the topics in `totals` were last updated.
    version: u64,
}

impl TrafficMeter {
    pub(super) fn new() -> Self {
        Self {
            totals: Totals::default(),
            rates: BTreeMap::new(),
            has_rates: false,
            interval: BTreeMap::new(),
            began: Instant::now(),
            version: 0,
        }
    }

    /// Moves each partition's traffic counters into the totals, and recomputes the list of topics and their
    /// sizes on disk.
    pub(super) fn drain(&mut self, table: &ReplicaManager) {
        self.drain_traffic(table);
        self.version = *table.applied().borrow();

        let before = std::mem::take(&mut self.totals.topics);
        for partition in table.all() {
            let name = partition.topic();
            let carried = || TopicTotals { log_bytes: 0, ..before.get(name).copied().unwrap_or_default() };
            self.totals.topics.entry(name.clone()).or_insert_with(carried).log_bytes +=
                partition.log().size();
        }
    }

    fn drain_traffic(&mut self, table: &ReplicaManager) {
        for partition in table.all() {
            let name = partition.topic();
            let traffic = partition.traffic.drain();
            if traffic != TrafficDelta::default() {
                self.totals.topics.entry(name.clone()).or_default().traffic += traffic;
                self.totals.traffic += traffic;
                *self.interval.entry((name.clone(), partition.id())).or_default() += traffic;
            }
        }
    }

    /// Computes the rates, and begins the next interval.
    pub(super) fn end_interval(&mut self, table: &ReplicaManager) {
        let has_same_topics = self.version == *table.applied().borrow();
        // Summing the sizes of all logs is costly, so do it only if the metadata has changed, and not during
        // a failover.
        if has_same_topics || table.is_failing_over(&table.view()) {
            self.drain_traffic(table)
        } else {
            self.drain(table)
        }

        let seconds = std::mem::replace(&mut self.began, Instant::now()).elapsed().as_secs_f64().max(0.001);
        self.rates.clear();
        self.has_rates = true;
        for ((topic, partition), traffic) in std::mem::take(&mut self.interval) {
            let rates = Rates {
                records_in: traffic.records_in as f64 / seconds,
                bytes_in: traffic.bytes_in as f64 / seconds,
                bytes_out: traffic.bytes_out as f64 / seconds,
            };
            self.rates.entry(topic).or_default().insert(partition, rates);
        }
    }
}
