//! A Kafka cluster's metadata, whether it comes from KRaft or from ZooKeeper. Pure.

use std::collections::{BTreeMap, BTreeSet};

use loggos_config::Configs;
use loggos_protocol::acl::AclEntry;
use loggos_protocol::ids::{BrokerId, LeaderEpoch, PartitionId, TopicId, TopicName};
pub use loggos_protocol::kafka::OFFSETS_TOPIC;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Metadata {
    /// Orders copies by age: KRaft's epoch and end offset, or 0 and ZooKeeper's zxid.
    pub position: (i32, i64),
    /// KRaft's controllers, any of which may have the newest copy.
    pub controllers: BTreeSet<BrokerId>,
    pub topics: BTreeMap<TopicName, Topic>,
    pub topic_configs: BTreeMap<String, Configs>,
    /// By broker id, or `<default>`.
    pub broker_configs: BTreeMap<String, Configs>,
    /// SCRAM credentials, quotas and subscriptions to clients' metrics, by their path in the registry.
    pub client_configs: BTreeMap<String, Configs>,
    /// By their path in the registry.
    pub acls: BTreeMap<String, BTreeSet<AclEntry>>,
    pub next_producer_id: i64,
    /// What Loggos has no counterpart for, in words.
    pub left_behind: BTreeSet<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topic {
    pub id: [u8; 16],
    pub partitions: BTreeMap<PartitionId, Partition>,
}

impl Topic {
    pub const fn id(&self) -> TopicId {
        TopicId::from_bytes(self.id)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Partition {
    pub replicas: Vec<BrokerId>,
    pub adding: Vec<BrokerId>,
    pub removing: Vec<BrokerId>,
    pub leader_epoch: LeaderEpoch,
    pub isr: Vec<BrokerId>,
    /// The eligible leader replicas (KIP-966).
    pub elr: Vec<BrokerId>,
    /// The last leader, once the ISR is empty.
    pub last_known_elr: Vec<BrokerId>,
}

impl Partition {
    /// The replicas with the most complete logs, among those that `exist`.
    ///
    /// Eligible replicas lack what the last leader has acknowledged with `acks=1`, so they come after it.
    pub fn complete_replicas(&self, exists: impl Fn(&BrokerId) -> bool) -> Vec<BrokerId> {
        let is_eligible =
            |broker: &BrokerId| self.isr.is_empty() && (self.elr.is_empty() || self.elr.contains(broker));
        let last_leader: Vec<BrokerId> = self.last_known_elr.iter().copied().filter(is_eligible).collect();
        let existing = |set: &Vec<BrokerId>| set.iter().copied().filter(&exists).collect::<Vec<_>>();
        [&self.isr, &last_leader, &self.elr]
            .into_iter()
            .map(existing)
            .find(|set| !set.is_empty())
            .unwrap_or_default()
    }
}
