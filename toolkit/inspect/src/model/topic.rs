//! The models of topics.

use std::collections::{BTreeMap, BTreeSet};

use loggos_client::metadata::TopicMetadata;
use loggos_protocol::facts::Rates;
use loggos_protocol::ids::{
    BrokerId, GroupId, LeaderEpoch, Offset, PartitionId, Timestamp, TopicName, TopicPartition,
};
use loggos_protocol::kafka::compaction::CompactionStatus;
use loggos_protocol::tiering::PartitionTier;
use serde::Serialize;

use super::config::Config;
use super::group::GroupSummary;
use super::kind::Kind;
use super::tier::TierBytes;
use super::{health, humanize};

/// The configs that [`retention`] reads.
pub const RETENTION_KEYS: [&str; 3] = ["cleanup.policy", "retention.ms", "retention.bytes"];
/// A topic is skewed if a partition is this many times as large as the others on average.
const SKEW_FACTOR: i64 = 4;
/// Smaller partitions are uneven by chance.
const SKEW_BYTES_MIN: i64 = 10_000_000;

#[derive(Clone, Debug, Serialize)]
pub struct TopicSummary {
    pub topic: TopicName,
    pub partitions: usize,
    pub replicas: usize,
    pub internal: bool,
    /// The size of one copy, in both tiers.
    pub bytes: Option<i64>,
    /// An estimate: the offsets, which include transaction markers and records that compaction has removed.
    pub records: Option<i64>,
    pub rates: Option<Rates>,
    pub retention: Option<String>,
    /// The lag of `lagging_group`, which lags most.
    pub lag: Option<i64>,
    pub lagging_group: Option<GroupId>,
    /// `no_leader`, `under_replicated`, `skewed`.
    pub marks: Vec<&'static str>,
}

#[derive(Clone, Debug, Serialize)]
pub struct Topic {
    pub topic: TopicName,
    pub id: String,
    pub partitions: Vec<Partition>,
    /// The configs that differ from the defaults.
    pub configs: BTreeMap<String, Option<String>>,
    /// The names of the configs that are set on the topic itself.
    pub overrides: BTreeSet<String>,
    pub bytes: Option<i64>,
    /// An estimate, as in [`TopicSummary`].
    pub records: Option<i64>,
    pub rates: Option<Rates>,
    pub retention: Option<String>,
    pub oldest_record: Option<Timestamp>,
    /// The latest timestamp among the partitions' last records.
    pub last_write: Option<Timestamp>,
    pub marks: Vec<&'static str>,
    /// The groups that read the topic, with their lag in it.
    pub groups: Vec<GroupSummary>,
    pub compaction: Vec<Compaction>,
    /// `None` unless it is tiered.
    pub tier: Option<TierBytes>,
}

/// How far one replica of a compacted [`Topic`] is cleaned.
#[derive(Clone, Debug, Serialize)]
pub struct Compaction {
    pub partition: PartitionId,
    pub broker: BrokerId,
    #[serde(flatten)]
    pub status: CompactionStatus,
}

#[derive(Clone, Debug, Serialize)]
pub struct Partition {
    pub partition: PartitionId,
    pub leader: Option<BrokerId>,
    pub epoch: LeaderEpoch,
    pub replicas: Vec<BrokerId>,
    pub isr: Vec<BrokerId>,
    pub first: Option<Offset>,
    pub next: Option<Offset>,
    pub bytes: Option<i64>,
    pub rates: Option<Rates>,
    pub tier: Option<PartitionTier>,
}

impl Partition {
    /// An estimate, as in [`TopicSummary`].
    pub fn records(&self) -> Option<i64> {
        records(self.first, self.next)
    }
}

/// The offsets from a partition's first to its next.
pub fn records(first: Option<Offset>, next: Option<Offset>) -> Option<i64> {
    Some(next?.raw().saturating_sub(first?.raw()).max(0))
}

/// The sizes and the traffic of all partitions.
pub struct Usage {
    /// The size of the largest replica, or of a tiered partition's records in both tiers.
    pub bytes: BTreeMap<TopicPartition, i64>,
    pub tiered: BTreeMap<TopicName, BTreeMap<PartitionId, PartitionTier>>,
    /// The traffic on each broker that had any.
    pub rates: BTreeMap<TopicPartition, Vec<Rates>>,
    /// The brokers whose traffic is known.
    pub metered: BTreeSet<BrokerId>,
}

impl Usage {
    pub fn rates_of(&self, id: &TopicPartition, leader: Option<BrokerId>) -> Option<Rates> {
        self.metered.contains(&leader?).then(|| self.rates.get(id).into_iter().flatten().sum())
    }
}

impl TopicSummary {
    /// A summary without record count, retention and lag.
    pub fn new(name: &TopicName, topic: &TopicMetadata, usage: &Usage) -> Self {
        let ids = topic.partitions.keys().map(|id| TopicPartition::new(name.clone(), *id));
        let sizes: Option<Vec<i64>> = ids.clone().map(|id| usage.bytes.get(&id).copied()).collect();
        let rates: Option<Vec<Rates>> =
            ids.zip(topic.partitions.values()).map(|(id, one)| usage.rates_of(&id, one.leader)).collect();
        let marks = [
            (Kind::NoLeader.name(), topic.partitions.values().any(|partition| partition.leader.is_none())),
            ("under_replicated", topic.partitions.values().any(health::is_under_replicated)),
            ("skewed", sizes.as_deref().is_some_and(is_skewed)),
        ];

        Self {
            topic: name.clone(),
            partitions: topic.partitions.len(),
            replicas: topic.partitions.values().map(|partition| partition.replicas.len()).min().unwrap_or(0),
            internal: topic.internal,
            bytes: sizes.map(|sizes| sizes.iter().sum()),
            rates: rates.map(|rates| rates.iter().sum()),
            records: None,
            retention: None,
            lag: None,
            lagging_group: None,
            marks: marks.into_iter().filter_map(|(mark, applies)| applies.then_some(mark)).collect(),
        }
    }
}

fn is_skewed(sizes: &[i64]) -> bool {
    let largest = sizes.iter().copied().max().unwrap_or(0);
    let average_of_others = (sizes.iter().sum::<i64>() - largest).checked_div(sizes.len() as i64 - 1);
    largest >= SKEW_BYTES_MIN && average_of_others.is_some_and(|average| largest / SKEW_FACTOR > average)
}

/// Whether a topic's `cleanup.policy` includes compaction.
pub fn is_compacted(configs: &[Config]) -> bool {
    let policy = configs.iter().find(|config| config.name == "cleanup.policy");
    policy.and_then(|policy| policy.value.as_ref()).is_some_and(|policy| policy.contains("compact"))
}

/// How long a topic keeps records, in words.
pub fn retention(configs: &[Config]) -> String {
    let [policy, millis, bytes] = RETENTION_KEYS.map(|key| configs.iter().find(|config| config.name == key));
    let policy = policy.and_then(|policy| policy.value.as_deref()).unwrap_or("delete");

    let mut limits = Vec::new();
    if is_compacted(configs) {
        limits.push("compacted".to_owned());
    }
    if policy.contains("delete") {
        limits.extend(millis.and_then(Config::number).map(|millis| humanize::duration(millis as i64)));
        limits.extend(
            bytes.and_then(Config::number).map(|bytes| humanize::bytes(bytes as f64) + " per partition"),
        );
    }
    if limits.is_empty() { "forever".to_owned() } else { limits.join(", ") }
}
