//! The models of brokers and their disks.

use std::collections::BTreeMap;

use loggos_client::metadata::Metadata;
use loggos_planner::BrokerState;
use loggos_protocol::facts::{BrokerFacts, Rates};
use loggos_protocol::ids::{BrokerId, PartitionId, Timestamp, TopicPartition};
use loggos_protocol::kafka::disk_health::{DiskHealth, DiskState};
use loggos_protocol::kafka::messages::describe_log_dirs_response::DescribeLogDirsResult;
use serde::Serialize;

use super::forecast::{Forecast, Growth};
use super::humanize::elapsed_ms;

#[derive(Clone, Debug, Default, Serialize)]
pub struct BrokerSummary {
    pub broker: BrokerId,
    /// `None` if it isn't in the cluster now.
    pub address: Option<String>,
    pub rack: Option<String>,
    pub controller: bool,
    pub responds: bool,
    /// `None` in a cluster without a balancer.
    pub state: Option<BrokerState>,
    pub leads: usize,
    pub keeps: usize,
    pub out_of_sync: usize,
    /// The size of its replicas.
    pub bytes: Option<i64>,
    pub disk: Option<Disk>,
    /// The topics that grow most until the disk is full; empty unless it will be.
    pub filling_topics: Vec<Growth>,
    pub log_dir_offline: bool,
    pub disk_health: DiskHealth,
    pub rates: Option<Rates>,
    pub process: Option<BrokerFacts>,
}

impl BrokerSummary {
    pub fn set_forecast(&mut self, forecast: Forecast, now: Timestamp) {
        let Some(disk) = &mut self.disk else { return };
        let left_ms = (forecast.seconds_left * 1000.0).round() as i64;
        disk.full_at = Some(Timestamp::new(now.raw().saturating_add(left_ms)));
        self.filling_topics = forecast.causes;
    }
}

#[derive(Clone, Debug, Serialize)]
pub struct Broker {
    #[serde(flatten)]
    pub summary: BrokerSummary,
    pub replicas: Vec<Replica>,
    /// The configs that differ from the defaults.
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
    /// When it is full at the present traffic and retention.
    pub full_at: Option<Timestamp>,
}

impl Disk {
    pub fn percent(&self) -> i64 {
        (100.0 - 100.0 * self.free as f64 / self.total as f64) as i64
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
    /// The health of the first disk that isn't healthy.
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
