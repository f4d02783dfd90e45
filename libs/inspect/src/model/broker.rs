//! The models of brokers, and the forecast of a full disk.

use std::collections::BTreeMap;

use loggos_client::metadata::Metadata;
use loggos_protocol::facts::{BrokerFacts, Rates};
use loggos_protocol::ids::{BrokerId, PartitionId, Timestamp, TopicPartition};
use loggos_protocol::kafka::disk_health::{DiskHealth, DiskState};
use loggos_protocol::kafka::messages::describe_log_dirs_response::DescribeLogDirsResult;
use serde::Serialize;

use super::humanize::elapsed_ms;

/// A shorter history predicts nothing.
const FORECAST_HISTORY_MIN_MS: i64 = 1_800_000;
/// A forecast reaches a year ahead.
const FORECAST_MAX_MS: f64 = 365.0 * 86_400_000.0;

#[derive(Clone, Debug, Default, Serialize)]
pub struct BrokerSummary {
    pub broker: BrokerId,
    /// `None` if it isn't in the cluster now.
    pub address: Option<String>,
    pub rack: Option<String>,
    pub controller: bool,
    pub responds: bool,
    pub leads: usize,
    pub keeps: usize,
    pub out_of_sync: usize,
    /// The size of its replicas.
    pub bytes: Option<i64>,
    pub disk: Option<Disk>,
    pub log_dir_offline: bool,
    pub disk_health: DiskHealth,
    pub rates: Option<Rates>,
    pub process: Option<BrokerFacts>,
}

#[derive(Clone, Debug, Serialize)]
pub struct Broker {
    #[serde(flatten)]
    pub summary: BrokerSummary,
    pub replicas: Vec<Replica>,
    /// Those that differ from the defaults.
    pub configs: BTreeMap<String, Option<String>>,
}

#[derive(Clone, Debug, Serialize)]
pub struct Replica {
    #[serde(flatten)]
    pub id: TopicPartition,
    pub leads: bool,
    pub in_sync: bool,
}

/// The file system of a log directory.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Disk {
    pub total: i64,
    pub free: i64,
    /// When it is full if it goes on filling as it has.
    pub full_at: Option<Timestamp>,
}

impl Disk {
    pub fn percent(&self) -> i64 {
        (100.0 - 100.0 * self.free as f64 / self.total as f64) as i64
    }

    /// Sets `full_at` from the history of used bytes.
    pub fn forecast(&mut self, used: &[(Timestamp, f64)], now: Timestamp) {
        let left_ms = slope(used, FORECAST_HISTORY_MIN_MS).map(|growth| 1000.0 * self.free as f64 / growth);
        let left_ms = left_ms.filter(|left| (0.0..FORECAST_MAX_MS).contains(left));
        self.full_at = left_ms.map(|left| Timestamp::new(now.raw().saturating_add(left.round() as i64)));
    }
}

/// The change per second by least squares, if the points span `span_min_ms`.
pub fn slope(points: &[(Timestamp, f64)], span_min_ms: i64) -> Option<f64> {
    let [(start, base), .., (end, _)] = *points else { return None };
    let seconds = |at: Timestamp| elapsed_ms(start, at) as f64 / 1000.0;
    let middle = points.iter().map(|(at, _)| seconds(*at)).sum::<f64>() / points.len() as f64;
    let covariance: f64 = points.iter().map(|(at, value)| (seconds(*at) - middle) * (value - base)).sum();
    let variance: f64 = points.iter().map(|(at, _)| (seconds(*at) - middle).powi(2)).sum();
    (elapsed_ms(start, end) >= span_min_ms && variance > 0.0).then(|| covariance / variance)
}

/// A broker's DescribeLogDirs response.
pub struct LogDirs {
    /// The fullest of its disks.
    pub disk: Option<Disk>,
    pub is_offline: bool,
    /// That of the first disk that isn't healthy.
    pub health: DiskHealth,
    pub replicas: Vec<(TopicPartition, i64)>,
}

impl LogDirs {
    /// Combines a broker's directories.
    pub fn new(dirs: &[DescribeLogDirsResult]) -> Self {
        let disks =
            dirs.iter().map(|dir| Disk { total: dir.total_bytes, free: dir.usable_bytes, full_at: None });
        let replicas = dirs.iter().flat_map(|dir| &dir.topics).flat_map(|topic| {
            let id = |index| TopicPartition::new(topic.name.as_str(), PartitionId::new(index));
            topic.partitions.iter().map(move |one| (id(one.partition_index), one.partition_size))
        });
        Self {
            disk: disks.filter(|disk| disk.total > 0).max_by_key(Disk::percent),
            is_offline: dirs.iter().any(|dir| dir.error_code != 0),
            health: dirs
                .iter()
                .map(DiskHealth::of)
                .find(|health| health.state != DiskState::Healthy)
                .unwrap_or_default(),
            replicas: replicas.collect(),
        }
    }
}

/// What metadata says of the live brokers, and then of the absent ones that have replicas.
pub fn summaries(metadata: &Metadata) -> Vec<BrokerSummary> {
    let new = |broker: BrokerId| {
        let node = metadata.brokers.get(&broker);
        BrokerSummary {
            broker,
            address: node.map(|node| node.address()),
            rack: node.and_then(|node| node.rack.clone()),
            controller: metadata.controller == Some(broker),
            ..BrokerSummary::default()
        }
    };
    let mut brokers: BTreeMap<BrokerId, BrokerSummary> =
        metadata.brokers.keys().map(|id| (*id, new(*id))).collect();
    for partition in metadata.topics.values().flat_map(|topic| topic.partitions.values()) {
        for id in &partition.replicas {
            let broker = brokers.entry(*id).or_insert_with(|| new(*id));
            broker.keeps += 1;
            broker.out_of_sync += usize::from(!partition.isr.contains(id));
            broker.leads += usize::from(partition.leader == Some(*id));
        }
    }
    let mut brokers: Vec<_> = brokers.into_values().collect();
    brokers.sort_by_key(|broker| broker.address.is_none());
    brokers
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_disk_that_has_been_filling_gets_a_date() {
        const HOUR: i64 = 3_600_000;
        let hours_left = |step: i64, used: [f64; 3]| {
            let mut disk = Disk { total: 1000, free: 500, full_at: None };
            let times = [0, step, 2 * step].map(Timestamp::new);
            disk.forecast(&Vec::from_iter(times.into_iter().zip(used)), Timestamp::new(0));
            disk.full_at.map(|at| at.raw() / HOUR)
        };
        assert_eq!(hours_left(HOUR, [480.0, 490.0, 500.0]), Some(50));
        assert_eq!(hours_left(HOUR, [500.0; 3]), None);
        assert_eq!(hours_left(HOUR, [520.0, 510.0, 500.0]), None);
        assert_eq!(hours_left(1000, [480.0, 490.0, 500.0]), None);
    }
}
