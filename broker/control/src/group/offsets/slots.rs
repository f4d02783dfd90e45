//! All that a group's cache knows of one partition's offset, in one slot, so that each step of a commit needs
//! one lookup. Pure.

use std::collections::{BTreeMap, BTreeSet};

use loggos_protocol::facts::{Commit, Pace};
use loggos_protocol::ids::{PartitionId, TopicName};
use loggos_protocol::registry::group::{OffsetRecord, PendingOffset};

use crate::group::TopicNamePartition;

/// A group's offset records, by topic partition.
pub type OffsetsByPartition = BTreeMap<TopicNamePartition, OffsetRecord>;

/// A partition has a slot while it has a stored offset or a queued change.
#[derive(Debug, Default)]
pub(super) struct OffsetSlot {
    /// The record that is durable in the registry.
    pub stored: Option<OffsetRecord>,
    /// When the stored offset last changed, and how fast it advances, from its second commit on. A record's
    /// own timestamp can't tell, because a repeated commit of the same offset renews the timestamp.
    pub progress: Option<(Commit, Pace)>,
    /// The latest change that is queued but not yet written to the registry.
    pub accepted: Option<AcceptedOffset>,
}

#[derive(Debug)]
pub(super) struct AcceptedOffset {
    /// `None` for a deletion.
    pub value: Option<OffsetRecord>,
    /// The change's position in the queue of commits.
    pub position: u64,
}

/// A group's slots, by topic partition.
#[derive(Debug, Default)]
pub(super) struct OffsetSlots {
    topics: BTreeMap<TopicName, TopicSlots>,
    stored_count: usize,
}

#[derive(Debug, Default)]
struct TopicSlots {
    /// Whether the registry has the parent of the znodes with this topic's offsets.
    has_node: bool,
    /// Boxed, because a node of the map has room for eleven slots, and many groups use few.
    slots: BTreeMap<PartitionId, Box<OffsetSlot>>,
}

impl OffsetSlot {
    /// The offsets of open transactions, stored or queued.
    pub fn pending(&self) -> impl Iterator<Item = &PendingOffset> {
        let accepted = self.accepted.iter().flat_map(|accepted| &accepted.value);
        self.stored.iter().chain(accepted).flat_map(OffsetRecord::pending)
    }

    fn store(&mut self, new: OffsetRecord) {
        if let Some(old) = &self.stored {
            let first = (Commit::new(old.offset, old.timestamp), Pace::default());
            let (commit, pace) = self.progress.get_or_insert(first);
            let before = *commit;
            commit.update(new.offset, new.timestamp);
            pace.update(before, *commit);
        }
        self.stored = Some(new);
    }
}

impl OffsetSlots {
    /// The slots of a group whose registry nodes have these `offsets` below these `topics`.
    pub fn new(offsets: OffsetsByPartition, topics: BTreeSet<TopicName>) -> Self {
        let with_node = |topic| (topic, TopicSlots { has_node: true, slots: BTreeMap::new() });
        let topics = topics.into_iter().map(with_node).collect();

        let mut slots = Self { topics, stored_count: offsets.len() };
        for (partition, record) in offsets {
            slots.get_or_insert(&partition).stored = Some(record);
        }
        slots
    }

    pub const fn stored_count(&self) -> usize {
        self.stored_count
    }

    /// All slots, in the order of their partitions.
    pub fn iter(&self) -> impl Iterator<Item = (TopicNamePartition, &OffsetSlot)> {
        self.topics.iter().flat_map(|(name, topic)| {
            topic.slots.iter().map(|(partition, slot)| ((name.clone(), *partition), slot.as_ref()))
        })
    }

    #[inline]
    fn get(&self, (topic, partition): &TopicNamePartition) -> Option<&OffsetSlot> {
        Some(self.topics.get(topic)?.slots.get(partition)?)
    }

    pub fn get_or_insert(&mut self, (topic, partition): &TopicNamePartition) -> &mut OffsetSlot {
        self.topics.entry(topic.clone()).or_default().slots.entry(*partition).or_default()
    }

    #[inline]
    pub fn stored(&self, partition: &TopicNamePartition) -> Option<&OffsetRecord> {
        self.get(partition)?.stored.as_ref()
    }

    /// The record that a partition will have once all queued changes are written.
    #[inline]
    pub fn latest(&self, partition: &TopicNamePartition) -> Option<&OffsetRecord> {
        let slot = self.get(partition)?;
        slot.accepted.as_ref().map_or(&slot.stored, |accepted| &accepted.value).as_ref()
    }

    pub fn has_topic_node(&self, topic: &TopicName) -> bool {
        self.topics.get(topic).is_some_and(|topic| topic.has_node)
    }

    pub fn has_stored_in(&self, topic: &TopicName) -> bool {
        self.topics.get(topic).is_some_and(|topic| topic.slots.values().any(|slot| slot.stored.is_some()))
    }

    /// Notes that the change at `position` in the queue is durable: a commit, or with `None` a deletion.
    pub fn written(
        &mut self,
        (name, partition): &TopicNamePartition,
        position: u64,
        value: Option<OffsetRecord>,
    ) {
        let topic = self.topics.entry(name.clone()).or_default();
        let slot = topic.slots.entry(*partition).or_default();
        // A change at another position is from a later commit, which is still to be written.
        slot.accepted.take_if(|accepted| accepted.position == position);

        let was_stored = slot.stored.is_some();
        if let Some(record) = value {
            slot.store(record);
            topic.has_node = true;
            self.stored_count += usize::from(!was_stored);
            return;
        }

        slot.stored = None;
        slot.progress = None;
        self.stored_count -= usize::from(was_stored);
        if slot.accepted.is_none() {
            topic.slots.remove(partition);
            self.remove_if_unused(name);
        }
    }

    pub fn topic_node_deleted(&mut self, name: &TopicName) {
        if let Some(topic) = self.topics.get_mut(name) {
            topic.has_node = false;
            self.remove_if_unused(name);
        }
    }

    fn remove_if_unused(&mut self, name: &TopicName) {
        if self.topics.get(name).is_some_and(|topic| !topic.has_node && topic.slots.is_empty()) {
            self.topics.remove(name);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use loggos_protocol::ids::{LeaderEpoch, Offset, Timestamp, TopicId};
    use proptest::prelude::*;

    use super::*;

    fn record(offset: i64) -> OffsetRecord {
        OffsetRecord::new(
            TopicId::NONE,
            (Offset::new(offset), LeaderEpoch::NONE),
            String::new(),
            Timestamp::NONE,
        )
    }

    fn any_change() -> impl Strategy<Value = (TopicNamePartition, Option<OffsetRecord>)> {
        (prop::sample::select(vec!["a", "b"]), 0..3, prop::option::of(0..3i64)).prop_map(
            |(topic, partition, offset)| ((topic.into(), PartitionId::new(partition)), offset.map(record)),
        )
    }

    fn apply(offsets: &mut OffsetsByPartition, partition: &TopicNamePartition, value: &Option<OffsetRecord>) {
        match value {
            Some(record) => offsets.insert(partition.clone(), record.clone()),
            None => offsets.remove(partition),
        };
    }

    proptest! {
        /// A step queues a change, or with `None` writes the oldest change.
        #[test]
        fn slots_follow_the_queue_and_the_registry_and_leave_nothing_behind(
            steps in prop::collection::vec(prop::option::of(any_change()), 0..40),
        ) {
            let mut slots = OffsetSlots::default();
            let (mut stored, mut latest) = (OffsetsByPartition::new(), OffsetsByPartition::new());
            let mut queue = VecDeque::new();

            for (position, step) in (0..).zip(steps.into_iter().chain(vec![None; 40])) {
                if let Some((partition, value)) = step {
                    apply(&mut latest, &partition, &value);
                    slots.get_or_insert(&partition).accepted = Some(AcceptedOffset { value: value.clone(), position });
                    queue.push_back((partition, position, value));
                } else if let Some((partition, position, value)) = queue.pop_front() {
                    apply(&mut stored, &partition, &value);
                    slots.written(&partition, position, value);
                    if !slots.has_stored_in(&partition.0) {
                        slots.topic_node_deleted(&partition.0);
                    }
                }

                let found = |of: for<'a> fn(&'a OffsetSlots, &TopicNamePartition) -> Option<&'a OffsetRecord>| {
                    let records = slots.iter().filter_map(|(key, _)| Some((key.clone(), of(&slots, &key)?.clone())));
                    records.collect::<OffsetsByPartition>()
                };
                prop_assert_eq!((&found(OffsetSlots::stored), &found(OffsetSlots::latest)), (&stored, &latest));
                prop_assert_eq!(slots.stored_count(), stored.len());
            }

            prop_assert_eq!(slots.iter().count(), stored.len());
            prop_assert!(slots.topics.values().all(|topic| topic.has_node && !topic.slots.is_empty()));
        }
    }
}
