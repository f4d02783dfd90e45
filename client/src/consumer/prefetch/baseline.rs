//! The partitions that existed when a member subscribed. All records of any other partition were written
//! since, so `Latest` must not skip them. Pure.

use std::collections::BTreeMap;

use loggos_protocol::ids::{TopicId, TopicName, TopicPartition};

#[derive(Debug, Default)]
pub struct Baseline {
    /// Each topic's id and partition count, which is 0 if it didn't exist.
    topics: BTreeMap<TopicName, (TopicId, usize)>,
    /// Whether no other topic existed.
    pub is_complete: bool,
}

impl Baseline {
    /// Only the first sight of a topic counts. Returns whether this is it.
    pub fn observe(&mut self, topic: &TopicName, id: TopicId, partitions: usize) -> bool {
        !self.topics.contains_key(topic) && self.topics.insert(topic.clone(), (id, partitions)).is_none()
    }

    pub fn retain(&mut self, is_subscribed: impl Fn(&TopicName) -> bool) {
        self.topics.retain(|topic, _| is_subscribed(topic));
    }

    pub fn is_added(&self, partition: &TopicPartition, topic: TopicId) -> bool {
        let index = usize::try_from(partition.partition.raw()).unwrap_or(0);
        self.topics
            .get(&partition.topic)
            .map_or(self.is_complete, |(id, count)| *id != topic || index >= *count)
    }
}
