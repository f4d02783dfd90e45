//! Conversions between the names and ids of the message structs and ours.

use loggos_protocol::ids::{BrokerId, TopicId, TopicName};
use loggos_protocol::kafka::{StrBytes, messages};

use crate::group::assignor::TopicIdPartition;

pub(super) fn topic(name: &messages::TopicName) -> TopicName {
    TopicName::new(name.0.as_str())
}

pub(super) fn wire_topic(name: &TopicName) -> messages::TopicName {
    messages::TopicName(text(name.as_str()))
}

pub(super) fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

pub(super) fn optional(text: Option<String>) -> Option<StrBytes> {
    text.map(StrBytes::from_string)
}

pub(super) fn broker(id: BrokerId) -> messages::BrokerId {
    messages::BrokerId(id.raw())
}

pub(super) fn brokers(ids: &[BrokerId]) -> Vec<messages::BrokerId> {
    ids.iter().copied().map(broker).collect()
}

/// Sorted partitions as the topics of a response.
pub(super) fn by_topic<'a>(
    partitions: impl IntoIterator<Item = &'a TopicIdPartition>,
) -> Vec<(TopicId, Vec<i32>)> {
    let mut topics: Vec<(TopicId, Vec<i32>)> = Vec::new();
    for (topic, partition) in partitions {
        match topics.last_mut() {
            Some((last, partitions)) if *last == *topic => partitions.push(partition.raw()),
            _ => topics.push((*topic, vec![partition.raw()])),
        }
    }
    topics
}
