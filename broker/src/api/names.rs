//! Conversions between the string and id types of the Kafka message structs and Loggos's own types.

use loggos_protocol::ids::{BrokerId, Generation, MemberId, TopicId, TopicName};
use loggos_protocol::kafka::{StrBytes, messages};

use crate::group::assignor::TopicIdPartition;
use crate::group::event::CallingMember;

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

pub(super) fn caller(member: &str, instance: &Option<StrBytes>, generation: i32) -> CallingMember {
    let member = MemberId::new(member);
    let generation = Generation::new(generation);
    CallingMember { member, instance: instance.as_deref().map(str::to_owned), generation }
}

/// Groups sorted partitions by topic, as responses list them.
pub(super) fn by_topic<'a>(
    partitions: impl IntoIterator<Item = &'a TopicIdPartition>,
) -> Vec<(TopicId, Vec<i32>)> {
    entries_by_topic(partitions.into_iter().map(|(topic, partition)| (*topic, partition.raw())))
}

/// Groups consecutive entries that have the same topic, keeping their order.
pub(super) fn entries_by_topic<T>(entries: impl IntoIterator<Item = (TopicId, T)>) -> Vec<(TopicId, Vec<T>)> {
    let mut topics: Vec<(TopicId, Vec<T>)> = Vec::new();
    for (topic, entry) in entries {
        match topics.last_mut() {
            Some((last, entries)) if *last == topic => entries.push(entry),
            _ => topics.push((topic, vec![entry])),
        }
    }
    topics
}

/// Copies a string out of a request. The original shares the request's buffer, and would keep all of it in
/// memory.
pub fn detached(text: &StrBytes) -> StrBytes {
    StrBytes::from_string(text.as_str().to_owned())
}
