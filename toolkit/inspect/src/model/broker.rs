//! The models of brokers.

use std::collections::BTreeMap;

use loggos_client::metadata::Metadata;
use loggos_planner::BrokerState;
use loggos_protocol::facts::{BrokerFacts, Rates};
use loggos_protocol::ids::{BrokerId, Timestamp, TopicPartition};
use loggos_protocol::kafka::disk_health::DiskHealth;
use loggos_protocol::kafka::strays::StraySummary;
use serde::Serialize;

use super::forecast::{Forecast, Growth};
use super::host_name::on_host;
use super::humanize::elapsed_ms;
use super::log_dir::{Disk, LogDir};

#[derive(Clone, Debug, Default, Serialize)]
pub struct BrokerSummary {
    pub broker: BrokerId,
    /// `None` if it isn't in the cluster now.
    pub address: Option<String>,
    /// The host that it advertises, or last did.
    pub host: Option<String>,
    pub rack: Option<String>,
    pub controller: bool,
    pub responds: bool,
    /// The id of another cluster that responds at its address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub other_cluster: Option<String>,
    /// `None` in a cluster without a balancer.
    pub state: Option<BrokerState>,
    pub leads: usize,
    pub keeps: usize,
    pub out_of_sync: usize,
    /// The size of its replicas.
    pub bytes: Option<i64>,
    /// The fullest of its disks, with the time at which the first of them is full.
    pub disk: Option<Disk>,
    pub log_dirs: Vec<LogDir>,
    /// The topics that grow most until the disk is full; empty unless it will be.
    pub filling_topics: Vec<Growth>,
    pub log_dir_offline: bool,
    pub disk_health: DiskHealth,
    /// The records that it reports as set aside, by cause.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub strays: Vec<StraySummary>,
    pub rates: Option<Rates>,
    pub process: Option<BrokerFacts>,
}

impl BrokerSummary {
    /// `1003 on cedar`.
    pub fn name(&self) -> String {
        on_host(self.broker, self.host.as_deref())
    }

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

/// The change per second by least squares, if the points span `span_min_ms`.
pub fn slope(points: &[(Timestamp, f64)], span_min_ms: i64) -> Option<f64> {
    let [(start, base), .., (end, _)] = *points else { return None };
    let seconds = |at: Timestamp| elapsed_ms(start, at) as f64 / 1000.0;
    let middle = points.iter().map(|(at, _)| seconds(*at)).sum::<f64>() / points.len() as f64;
    let covariance: f64 = points.iter().map(|(at, value)| (seconds(*at) - middle) * (value - base)).sum();
    let variance: f64 = points.iter().map(|(at, _)| (seconds(*at) - middle).powi(2)).sum();

    (elapsed_ms(start, end) >= span_min_ms && variance > 0.0).then(|| covariance / variance)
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
