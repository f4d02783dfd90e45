//! One answer to Metadata as plain values, and how a newer answer goes over an older one (pure). Called by `cluster`.

use std::collections::BTreeMap;

use loggos_protocol::ids::{BrokerId, LeaderEpoch, PartitionId, TopicId, TopicName};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::MetadataResponse;
use loggos_protocol::kafka::messages::metadata_response::{MetadataResponsePartition, MetadataResponseTopic};

/// A broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// Its number.
    pub id: BrokerId,
    /// The host that clients are to use.
    pub host: String,
    /// The port.
    pub port: i32,
    /// Where it stands, if it says so.
    pub rack: Option<String>,
}

impl Node {
    /// `host:port`, with brackets around an IPv6 address.
    pub fn address(&self) -> String {
        if self.host.contains(':') {
            format!("[{}]:{}", self.host, self.port)
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }
}

/// A partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionMetadata {
    /// Its leader, if it has one.
    pub leader: Option<BrokerId>,
    /// Counts the leaders.
    pub leader_epoch: LeaderEpoch,
    /// Its replicas, the preferred leader first.
    pub replicas: Vec<BrokerId>,
    /// Those in sync.
    pub isr: Vec<BrokerId>,
    /// The broker's error code for it.
    pub error: ErrorCode,
}

/// A topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicMetadata {
    /// Its identity; `NONE` from brokers that don't tell.
    pub id: TopicId,
    /// Whether it is the cluster's own.
    pub internal: bool,
    /// Its partitions.
    pub partitions: BTreeMap<PartitionId, PartitionMetadata>,
    /// The broker's error code for it.
    pub error: ErrorCode,
}

/// The cluster, as of the newest answer about each topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Metadata {
    /// The cluster's name.
    pub cluster_id: Option<String>,
    /// The controller.
    pub controller: Option<BrokerId>,
    /// The live brokers.
    pub brokers: BTreeMap<BrokerId, Node>,
    /// The topics that were asked for.
    pub topics: BTreeMap<TopicName, TopicMetadata>,
}

/// A broker's word for who leads a partition instead of it (KIP-951), as the wire has it; -1 is nobody.
pub(crate) struct LeaderHint<'a> {
    /// The topic.
    pub topic: &'a str,
    /// The partition.
    pub partition: i32,
    /// The broker that leads.
    pub leader: i32,
    /// Since which leader epoch.
    pub epoch: i32,
}

impl Metadata {
    /// This picture after `response` to a question about `asked`, or about all topics.
    pub(crate) fn updated(&self, response: &MetadataResponse, asked: Option<&[TopicName]>) -> Self {
        let mut topics = if asked.is_some() { self.topics.clone() } else { BTreeMap::new() };
        for topic in &response.topics {
            let Some(name) = &topic.name else { continue };
            let name = TopicName::from(name.as_str());
            let updated = topic_of(topic, self.topics.get(&name));
            topics.insert(name, updated);
        }
        let node =
            |broker: &loggos_protocol::kafka::messages::metadata_response::MetadataResponseBroker| Node {
                id: BrokerId::new(broker.node_id.0),
                host: broker.host.to_string(),
                port: broker.port,
                rack: broker.rack.as_ref().map(ToString::to_string),
            };
        Self {
            cluster_id: response.cluster_id.as_ref().map(ToString::to_string),
            controller: known_broker(response.controller_id.0),
            brokers: response.brokers.iter().map(node).map(|node| (node.id, node)).collect(),
            topics,
        }
    }

    /// Takes a broker's word for who leads instead of it, if that is news and the leader is known. Whether it was taken.
    pub(crate) fn take_hint(&mut self, hint: &LeaderHint<'_>) -> bool {
        let (leader, epoch) = (BrokerId::new(hint.leader), LeaderEpoch::new(hint.epoch));
        let topic = self.topics.get_mut(&TopicName::from(hint.topic));
        let known = topic.and_then(|topic| topic.partitions.get_mut(&PartitionId::new(hint.partition)));
        let Some(known) =
            known.filter(|known| epoch > known.leader_epoch && self.brokers.contains_key(&leader))
        else {
            return false;
        };
        (known.leader, known.leader_epoch) = (Some(leader), epoch);
        true
    }

    /// A partition's leader according to the cached metadata.
    pub fn leader(&self, topic: &TopicName, partition: PartitionId) -> Option<BrokerId> {
        self.topics.get(topic)?.partitions.get(&partition)?.leader
    }
}

fn known_broker(raw: i32) -> Option<BrokerId> {
    (raw >= 0).then(|| BrokerId::new(raw))
}

fn topic_of(topic: &MetadataResponseTopic, before: Option<&TopicMetadata>) -> TopicMetadata {
    let id = TopicId::new(topic.topic_id);
    // A broker that lags behind may tell of an older leader; epochs of another topic by that name say nothing.
    let before = before.filter(|before| before.id == id);
    let partitions = topic.partitions.iter().map(|partition| {
        let number = PartitionId::new(partition.partition_index);
        let told = partition_of(partition);
        let newer = before
            .and_then(|before| before.partitions.get(&number))
            .filter(|known| known.leader_epoch > told.leader_epoch && told.leader_epoch != LeaderEpoch::NONE);
        (number, newer.cloned().unwrap_or(told))
    });
    TopicMetadata {
        id,
        internal: topic.is_internal,
        partitions: partitions.collect(),
        error: ErrorCode::new(topic.error_code),
    }
}

fn partition_of(partition: &MetadataResponsePartition) -> PartitionMetadata {
    let brokers = |ids: &[loggos_protocol::kafka::messages::BrokerId]| -> Vec<BrokerId> {
        ids.iter().map(|id| BrokerId::new(id.0)).collect()
    };
    PartitionMetadata {
        leader: known_broker(partition.leader_id.0),
        leader_epoch: LeaderEpoch::new(partition.leader_epoch),
        replicas: brokers(&partition.replica_nodes),
        isr: brokers(&partition.isr_nodes),
        error: ErrorCode::new(partition.error_code),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hint_counts_if_it_is_news_of_a_known_broker() {
        let node = |id| {
            let id = BrokerId::new(id);
            (id, Node { id, host: "h".to_owned(), port: 1, rack: None })
        };
        let partition = PartitionMetadata {
            leader: Some(BrokerId::new(1)),
            leader_epoch: LeaderEpoch::new(4),
            replicas: Vec::new(),
            isr: Vec::new(),
            error: ErrorCode::NONE,
        };
        let (name, number) = (TopicName::from("t"), PartitionId::new(0));
        let topic = TopicMetadata {
            id: TopicId::NONE,
            internal: false,
            partitions: BTreeMap::from([(number, partition)]),
            error: ErrorCode::NONE,
        };
        let mut metadata = Metadata {
            brokers: [node(1), node(2)].into(),
            topics: [(name.clone(), topic)].into(),
            ..Metadata::default()
        };
        let mut hint =
            |topic, leader, epoch| metadata.take_hint(&LeaderHint { topic, partition: 0, leader, epoch });
        assert!(!hint("t", 2, 4), "as old as what is known");
        assert!(!hint("t", 3, 5), "nobody knows where it is");
        assert!(!hint("u", 2, 5));
        assert!(hint("t", 2, 5));
        assert_eq!(metadata.leader(&name, number), Some(BrokerId::new(2)));
    }
}
