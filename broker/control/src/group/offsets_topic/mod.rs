//! `__consumer_offsets`: a copy of the groups and their offsets in Kafka's format, for lag monitors. The
//! originals are in the registry (the cluster's metadata in ZooKeeper). The topic is created when a client
//! first reads it. Until then, Metadata responses show a placeholder for it (decision 0038).
//!
//! | file | job |
//! |---|---|
//! | `layout` | Kafka's keys and values (pure) |
//! | `changes` | follows the registry, and yields the records that the topic lacks |

mod changes;
mod layout;

use std::sync::{Arc, LazyLock};

use loggos_protocol::ids::{PartitionId, TopicId, TopicName};

use super::ownership::routing::coordinator_of;
use crate::metadata::{ClusterView, PartitionView, TopicView};

pub use changes::{OffsetsTopicContents, OffsetsTopicFeed};

pub const TOPIC: &str = loggos_protocol::kafka::OFFSETS_TOPIC;
pub static NAME: LazyLock<TopicName> = LazyLock::new(|| TopicName::new(TOPIC));
/// The topic id of `__consumer_offsets`. It is a constant, because Metadata responses list the topic with its
/// id before the topic is created.
pub const ID: TopicId = loggos_protocol::internal::OFFSETS_TOPIC_ID;
/// The only partition of `__consumer_offsets`, which has the records of all groups.
pub const PARTITION: PartitionId = PartitionId::new(0);

const CONFIGS: [(&str, &str); 7] = [
    ("cleanup.policy", "compact"),
    ("delete.retention.ms", "86400000"),
    ("flush.messages", "1"),
    ("loggos.append.offsets", "assigned"),
    ("min.compaction.lag.ms", "0"),
    // This topic is only a copy of the offsets in the registry, so it may stay writable with a single in-sync
    // replica.
    ("min.insync.replicas", "1"),
    ("segment.bytes", "16777216"),
];

/// The made-up `__consumer_offsets` that Metadata responses show until the real topic is created; `None` once
/// it exists. The partition has a leader, but no leader epoch.
pub fn placeholder(view: &ClusterView) -> Option<Arc<TopicView>> {
    if view.topics.contains_key(&*NAME) {
        return None;
    }

    let leader = coordinator_of(view.brokers.keys().copied(), TOPIC)?;
    let partition = PartitionView { replicas: vec![leader], leader, isr: vec![leader], ..Default::default() };
    Some(Arc::new(TopicView {
        name: NAME.clone(),
        id: ID,
        configs: CONFIGS.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect(),
        partitions: vec![(PARTITION, partition)].into(),
        placement: Default::default(),
        version: 0,
    }))
}

/// The topic with this name, as Metadata responses list it. That includes a placeholder for
/// `__consumer_offsets` while that topic doesn't exist.
pub fn listed(view: &ClusterView, name: &TopicName) -> Option<Arc<TopicView>> {
    match view.topics.get(name) {
        Some(topic) => Some(Arc::clone(topic)),
        None if name.as_str() == TOPIC => placeholder(view),
        None => None,
    }
}

/// The topic with this id, as Metadata responses list it. That includes a placeholder for
/// `__consumer_offsets` while that topic doesn't exist.
pub fn listed_by_id(view: &ClusterView, id: TopicId) -> Option<Arc<TopicView>> {
    match view.topic_by_id(id) {
        Some(topic) => Some(Arc::clone(topic)),
        None if id == ID => placeholder(view),
        None => None,
    }
}
