//! The partitions that existed when a group subscribed. All records of any other partition were written
//! since, so `Latest` must not skip them. Pure.
//!
//! A member knows only what existed when it subscribed itself. So the group keeps the lowest count for later
//! members, in the metadata of the offset of each topic's first partition.

use std::collections::{BTreeMap, BTreeSet};

use loggos_protocol::ids::{PartitionId, TopicId, TopicName, TopicPartition};

const FIRST: PartitionId = PartitionId::new(0);
const METADATA_PREFIX: &str = "partitions=";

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
        if self.topics.contains_key(topic) {
            return false;
        }

        self.topics.insert(topic.clone(), (id, partitions));
        true
    }

    pub fn retain(&mut self, is_subscribed: impl Fn(&TopicName) -> bool) {
        self.topics.retain(|topic, _| is_subscribed(topic));
    }

    pub fn is_added(&self, partition: &TopicPartition, topic: TopicId) -> bool {
        let index = usize::try_from(partition.partition.raw()).unwrap_or(0);
        self.count(&partition.topic, topic).is_some_and(|count| index >= count)
    }

    /// The partitions whose offsets have the group's counts for the topics of `partitions`.
    pub fn keepers<'a>(partitions: impl Iterator<Item = &'a TopicPartition>) -> BTreeSet<TopicPartition> {
        partitions.map(|at| TopicPartition::new(at.topic.clone(), FIRST)).collect()
    }

    /// Takes over an earlier member's count from the metadata of a committed offset.
    pub fn inherit(&mut self, topic: &TopicName, metadata: &str) {
        if let Some(Ok(earlier)) = metadata.strip_prefix(METADATA_PREFIX).map(str::parse::<usize>)
            && let Some((_, count)) = self.topics.get_mut(topic)
        {
            *count = earlier.min(*count);
        }
    }

    /// The metadata to commit with a partition's offset.
    pub fn metadata(&self, partition: &TopicPartition, topic: TopicId) -> Option<String> {
        if partition.partition != FIRST {
            return None;
        }

        let count = self.count(&partition.topic, topic)?;
        Some(format!("{METADATA_PREFIX}{count}"))
    }

    fn count(&self, name: &TopicName, topic: TopicId) -> Option<usize> {
        match self.topics.get(name) {
            Some((id, count)) => Some(if *id == topic { *count } else { 0 }),
            None => self.is_complete.then_some(0),
        }
    }
}
