//! Collects the broker's statistics that the console and the tools show beyond Kafka's protocol, such as
//! traffic, clients and lag history (decision 0025). The protocol calls them *facts*.
//!
//! | file | job |
//! |---|---|
//! | `shares` | the open records of share partitions |
//! | `strays` | the records in `stray/` and `aside/`, and why they are kept |
//! | `query` | serves a client's query with what that client may see |
//! | `clients` | connections, their software and their fetch positions |
//! | `refused` | the clients that were refused for their versions |
//! | `meter` | traffic totals and rates |
//! | `next_record` | the record that a consumer gets next |
//! | `history` | samples on disk |
//!
//! Consumer lag needs the end offsets of other brokers, so the binary measures the lag as a Kafka client and
//! passes it to [`StatsCollector::sample`].

pub(crate) mod clients;
mod history;
mod meter;
mod next_record;
pub(crate) mod query;
mod refused;
mod shares;
pub(crate) mod strays;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use loggos_boxed::boxed;
use loggos_protocol::end_history::EndHistory;
use loggos_protocol::facts::{ClientFacts, Points, Rates, Series};
use loggos_protocol::ids::{BrokerId, GroupId, Offset, PartitionId, Timestamp, TopicName, TopicPartition};
use loggos_registry::{Registry, clock};
use loggos_storage::space::DiskSpace;
use parking_lot::Mutex;

use self::clients::ConnectedClients;
use self::history::HistorySample;
use self::meter::TrafficMeter;
use self::next_record::NextRecords;
use self::refused::RefusedClients;
use crate::authentication::Authentication;
use crate::client_metrics::ClientMetrics;
use crate::group::ownership::group_coordinator::GroupCoordinator;
use crate::metadata::Metadata;
use crate::partition::ReplicaManager;
use crate::partition::remote_log::cold::ColdReads;
use crate::share_delivery::SharePartitionManager;

pub use self::meter::{TopicTotals, Totals};

/// How many samples of each group's lag are kept in memory.
const TREND_POINTS: usize = 20;
/// Each sample in the history files covers at most this many topics, those with the most traffic, and this
/// many groups, those with the most lag.
const HISTORY_ITEMS_MAX: usize = 1000;

/// One measurement of a consumer group's lag.
#[derive(Clone, Debug)]
pub struct Lag {
    pub group: GroupId,
    /// The lag in records, summed over the group's partitions.
    pub records: f64,
    /// The lag in seconds: the maximum over the group's partitions, if it is known for all of them.
    pub seconds: Option<f64>,
    pub partitions: Vec<PartitionSample>,
}

/// A group's position in a partition, and the partition's end offset.
#[derive(Clone, Debug)]
pub struct PartitionSample {
    pub id: TopicPartition,
    /// The offset of the group's next record.
    pub position: Offset,
    pub end: Offset,
}

/// A group's recent lag, and the recent end offsets of its partitions.
#[derive(Clone, Default)]
struct LagHistory {
    trend: Points,
    ends: BTreeMap<TopicName, BTreeMap<PartitionId, EndHistory>>,
}

impl LagHistory {
    /// Adds a sample, and forgets the partitions that are not in the sample.
    fn add(&mut self, at: Timestamp, lag: &Lag) {
        if self.trend.len() == TREND_POINTS {
            self.trend.remove(0);
        }
        self.trend.push((at, lag.records));

        let mut before = std::mem::take(&mut self.ends);
        for PartitionSample { id, position, end } in &lag.partitions {
            let known = before.get_mut(&id.topic).and_then(|topic| topic.remove(&id.partition));
            let mut ends = known.unwrap_or_default();
            ends.add(at, *end, *position);
            self.ends.entry(id.topic.clone()).or_default().insert(id.partition, ends);
        }
    }
}

/// Collects this broker's statistics, samples them periodically, and answers queries for them.
pub struct StatsCollector {
    pub(crate) clients: ConnectedClients,
    pub(crate) refused: RefusedClients,
    /// The metrics that clients push.
    pub pushed: ClientMetrics,
    registry: Registry,
    /// The value of `--coordinator`, if this process runs no coordination server.
    external_coordinator: Option<String>,
    metadata: Metadata,
    table: Arc<ReplicaManager>,
    cold: Arc<ColdReads>,
    groups: Arc<GroupCoordinator>,
    pub shares: Arc<SharePartitionManager>,
    pub(crate) authentication: Arc<Authentication>,
    started: Timestamp,
    meter: Mutex<TrafficMeter>,
    next_records: NextRecords,
    lag_histories: Mutex<BTreeMap<GroupId, LagHistory>>,
    leaderless: Mutex<BTreeMap<TopicPartition, Timestamp>>,
    history_dir: OnceLock<PathBuf>,
    history: Mutex<history::HistoryWriter>,
}

impl StatsCollector {
    pub(crate) fn new(
        registry: Registry,
        table: Arc<ReplicaManager>,
        cold: Arc<ColdReads>,
        groups: Arc<GroupCoordinator>,
        shares: Arc<SharePartitionManager>,
        authentication: Arc<Authentication>,
    ) -> Self {
        Self {
            clients: ConnectedClients::default(),
            refused: RefusedClients::default(),
            pushed: ClientMetrics::new(registry.clone()),
            registry,
            external_coordinator: None,
            metadata: groups.metadata.clone(),
            table,
            cold,
            groups,
            shares,
            authentication,
            started: clock::now(),
            meter: Mutex::new(TrafficMeter::new()),
            next_records: NextRecords::default(),
            lag_histories: Mutex::default(),
            leaderless: Mutex::default(),
            history_dir: OnceLock::new(),
            history: Mutex::default(),
        }
    }

    #[must_use]
    pub(crate) fn with_external_coordinator(self, external_coordinator: Option<String>) -> Self {
        Self { external_coordinator, ..self }
    }

    /// Starts writing the samples to history files in `dir`.
    pub fn keep_history(&self, dir: PathBuf) {
        self.history_dir.get_or_init(|| dir);
    }

    pub fn interval(&self) -> Duration {
        self.table.configs().loggos_facts_interval
    }

    /// Whether the broker reaches a quorum of the coordination servers. A disconnected broker still counts as
    /// reaching it while its session can't have expired yet (its lease), so that a short leader election
    /// among those servers doesn't show as a lost quorum.
    pub fn has_quorum(&self) -> bool {
        self.table.lease().holds(clock::moment()) || self.registry.session().is_connected()
    }

    /// The groups whose lag is sampled.
    #[boxed]
    pub async fn sampled_groups(&self) -> Vec<GroupId> {
        self.groups.sampled_ids().await.unwrap_or_default()
    }

    /// The `host:port` at which this broker reaches `broker`.
    pub fn replication_address(&self, broker: BrokerId) -> Option<String> {
        Some(self.metadata.view().brokers.get(&broker)?.replication.clone())
    }

    /// The traffic since this broker started.
    pub fn totals(&self) -> Totals {
        let mut meter = self.meter.lock();
        meter.drain(&self.table);
        meter.totals.clone()
    }

    pub fn clients(&self) -> Vec<ClientFacts> {
        let mut clients = self.clients.facts();
        let mut pushed = self.pushed.by_name();
        for client in &mut clients {
            client.metrics = pushed.remove(&client.name).unwrap_or_default();
        }
        clients
    }

    /// Takes a sample of traffic, lag and disk use. All brokers use the same times `at`, so that their
    /// samples can be added. Blocks on the disk.
    pub fn sample(&self, at: Timestamp, lags: Vec<Lag>) {
        self.note_leaderless(at);
        self.next_records.age();

        let mut sample = self.sample_traffic();
        sample.extend(self.sample_lags(at, lags));
        let disks = self.table.dirs().open.iter().filter_map(|dir| dir.space());
        if let Some(used) = used_bytes(disks) {
            sample.insert(Series::DiskUsed, used as f64);
        }

        if let Some(dir) = self.history_dir.get()
            && let Err(error) = self.history.lock().append(dir, at, sample)
        {
            tracing::debug!(%error, "can't write the history; the console's charts will have a gap");
        }
    }

    fn sample_traffic(&self) -> HistorySample {
        let mut meter = self.meter.lock();
        meter.end_interval(&self.table);
        let mut topics: Vec<(Option<TopicName>, Rates)> =
            meter.rates.iter().map(|(name, rates)| (Some(name.clone()), rates.values().sum())).collect();
        let all = topics.iter().map(|(_, rates)| rates).sum();

        topics.sort_by(|(_, a), (_, b)| (b.bytes_in + b.bytes_out).total_cmp(&(a.bytes_in + a.bytes_out)));
        topics.truncate(HISTORY_ITEMS_MAX);
        topics.push((None, all));
        let values = |(topic, rates): (Option<TopicName>, Rates)| {
            [(Series::BytesIn(topic.clone()), rates.bytes_in), (Series::BytesOut(topic), rates.bytes_out)]
        };
        topics.into_iter().flat_map(values).collect()
    }

    fn sample_lags(&self, at: Timestamp, mut lags: Vec<Lag>) -> HistorySample {
        let mut histories = self.lag_histories.lock();
        let mut before = std::mem::take(&mut *histories);
        for lag in &lags {
            let mut history = before.remove(&lag.group).unwrap_or_default();
            history.add(at, lag);
            histories.insert(lag.group.clone(), history);
        }

        lags.sort_by(|a, b| b.records.total_cmp(&a.records));
        let values = |lag: Lag| {
            let seconds = lag.seconds.map(|seconds| (Series::LagSeconds(lag.group.clone()), seconds));
            seconds.into_iter().chain([(Series::LagRecords(lag.group), lag.records)])
        };
        lags.into_iter().take(HISTORY_ITEMS_MAX).flat_map(values).collect()
    }

    fn note_leaderless(&self, at: Timestamp) {
        let view = self.metadata.view();
        let mut leaderless = self.leaderless.lock();
        let before = std::mem::take(&mut *leaderless);
        for topic in view.topics.values() {
            for (id, _) in topic.partitions.iter().filter(|(_, one)| !view.brokers.contains_key(&one.leader))
            {
                let partition = TopicPartition::new(topic.name.clone(), *id);
                let since = before.get(&partition).copied().unwrap_or(at);
                leaderless.insert(partition, since);
            }
        }
    }
}

/// The bytes in use on the given disks. A file system that several log directories share counts once.
fn used_bytes(disks: impl Iterator<Item = DiskSpace>) -> Option<u64> {
    let used = disks.map(|disk| (disk.device, disk.total.saturating_sub(disk.available)));
    BTreeMap::from_iter(used).into_values().reduce(u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shared_file_system_counts_once() {
        let disk = |device| DiskSpace { total: 100, used: 30, available: 70, device };
        assert_eq!(used_bytes([1, 2, 1].into_iter().map(disk)), Some(60));
    }
}
