//! All that a group's cache knows of one partition's offset, in one slot, so that each step of a commit needs
//! one lookup. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use loggos_config::offset_usage::{GroupFootprint, OffsetUsage, metadata_bytes};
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
    accepted: Option<AcceptedOffset>,
}

#[derive(Debug)]
struct AcceptedOffset {
    /// `None` for a deletion.
    value: Option<OffsetRecord>,
    /// The change's position in the queue of commits.
    position: u64,
}

/// A group's slots, by topic partition.
#[derive(Debug)]
pub(super) struct OffsetSlots {
    topics: BTreeMap<TopicName, TopicSlots>,
    stored_count: usize,
    footprint: GroupFootprint,
    /// What the offsets will take once all queued changes are written. Counting only the stored offsets would
    /// let a whole queue of commits pass the broker's limit.
    usage: OffsetUsage,
}

#[derive(Debug, Default)]
struct TopicSlots {
    /// Whether the registry has the parent of the znodes with this topic's offsets.
    has_node: bool,
    /// How many of the slots count towards the group's usage.
    counted: usize,
    /// Boxed, because a node of the map has room for eleven slots, and many groups use few.
    slots: BTreeMap<PartitionId, Box<OffsetSlot>>,
}

impl OffsetSlot {
    /// The offsets of open transactions, stored or queued.
    pub fn pending(&self) -> impl Iterator<Item = &PendingOffset> {
        let accepted = self.accepted.iter().flat_map(|accepted| &accepted.value);
        self.stored.iter().chain(accepted).flat_map(OffsetRecord::pending)
    }

    /// The record that the partition will have once all queued changes are written.
    #[inline]
    fn latest(&self) -> Option<&OffsetRecord> {
        self.accepted.as_ref().map_or(&self.stored, |accepted| &accepted.value).as_ref()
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
    pub fn new(footprint: GroupFootprint, offsets: OffsetsByPartition, topics: BTreeSet<TopicName>) -> Self {
        let with_node = |topic| (topic, TopicSlots { has_node: true, ..TopicSlots::default() });
        let topics = topics.into_iter().map(with_node).collect();

        let mut slots =
            Self { topics, stored_count: offsets.len(), footprint, usage: OffsetUsage::default() };
        for (partition, record) in offsets {
            let metadata = metadata_bytes(&record);
            slots.get_or_insert(&partition).stored = Some(record);
            slots.count(&partition.0, metadata);
        }
        slots
    }

    pub const fn stored_count(&self) -> usize {
        self.stored_count
    }

    pub const fn usage(&self) -> OffsetUsage {
        self.usage
    }

    /// What a commit of `offsets` adds to the usage with its new partitions. The others are left out even if
    /// their metadata grows, because an existing offset must always be able to advance.
    pub fn growth(&self, offsets: &[(TopicNamePartition, OffsetRecord)]) -> OffsetUsage {
        let mut growth = OffsetUsage::default();
        let mut previous_topic = None;
        for ((name, _), record) in offsets.iter().filter(|(partition, _)| self.latest(partition).is_none()) {
            if self.usage.count + growth.count == 0 {
                growth += self.footprint.group();
            }
            if previous_topic != Some(name) && self.topics.get(name).is_none_or(|topic| topic.counted == 0) {
                growth += self.footprint.topic(name.as_str());
            }
            growth += self.footprint.offset(name.as_str(), metadata_bytes(record));
            previous_topic = Some(name);
        }
        growth
    }

    /// Notes a commit, or with `None` a deletion, that is being queued, and returns its position in the
    /// queue. That is the position of the partition's previous change if that is still `waiting`, and
    /// otherwise the queue's end.
    pub fn accept(
        &mut self,
        partition: &TopicNamePartition,
        value: Option<&OffsetRecord>,
        waiting: Range<u64>,
    ) -> u64 {
        let slot = self.get_or_insert(partition);
        let (before, after) = (slot.latest().map(metadata_bytes), value.map(metadata_bytes));
        let previous = slot.accepted.as_ref().map(|previous| previous.position);
        let position = previous.filter(|previous| waiting.contains(previous)).unwrap_or(waiting.end);
        slot.accepted = Some(AcceptedOffset { value: value.cloned(), position });

        if before != after {
            if let Some(metadata) = before {
                self.uncount(&partition.0, metadata);
            }
            if let Some(metadata) = after {
                self.count(&partition.0, metadata);
            }
        }
        position
    }

    /// Adds an offset with so many bytes of `metadata` to the usage, with the parents that it is the first
    /// to need.
    fn count(&mut self, name: &TopicName, metadata: usize) {
        let topic = self.topics.get_mut(name).expect("the offset has a slot");
        if self.usage.count == 0 {
            self.usage += self.footprint.group();
        }
        if topic.counted == 0 {
            self.usage += self.footprint.topic(name.as_str());
        }

        topic.counted += 1;
        self.usage += self.footprint.offset(name.as_str(), metadata);
    }

    /// Undoes [`Self::count`].
    fn uncount(&mut self, name: &TopicName, metadata: usize) {
        let topic = self.topics.get_mut(name).expect("the offset has a slot");
        topic.counted -= 1;
        self.usage -= self.footprint.offset(name.as_str(), metadata);

        if topic.counted == 0 {
            self.usage -= self.footprint.topic(name.as_str());
        }
        if self.usage.count == 0 {
            self.usage -= self.footprint.group();
        }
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

    fn get_or_insert(&mut self, (topic, partition): &TopicNamePartition) -> &mut OffsetSlot {
        self.topics.entry(topic.clone()).or_default().slots.entry(*partition).or_default()
    }

    #[inline]
    pub fn stored(&self, partition: &TopicNamePartition) -> Option<&OffsetRecord> {
        self.get(partition)?.stored.as_ref()
    }

    /// The record that a partition will have once all queued changes are written.
    #[inline]
    pub fn latest(&self, partition: &TopicNamePartition) -> Option<&OffsetRecord> {
        self.get(partition)?.latest()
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

    use loggos_config::offset_usage::OffsetTally;
    use loggos_protocol::ids::{GroupId, LeaderEpoch, Offset, Timestamp, TopicId};
    use proptest::prelude::*;

    use super::*;

    fn record(offset: i64) -> OffsetRecord {
        OffsetRecord::new(
            TopicId::NONE,
            (Offset::new(offset), LeaderEpoch::NONE),
            "m".repeat(offset as usize),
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
            let group = GroupId::new("g");
            let mut slots = OffsetSlots::new(GroupFootprint::new(&group), OffsetsByPartition::new(), BTreeSet::new());
            let (mut stored, mut latest) = (OffsetsByPartition::new(), OffsetsByPartition::new());
            let mut queue = VecDeque::new();

            for (position, step) in (0..).zip(steps.into_iter().chain(vec![None; 40])) {
                if let Some((partition, value)) = step {
                    let commit = Vec::from_iter(value.clone().map(|record| (partition.clone(), record)));
                    let (before, growth) = (slots.usage(), slots.growth(&commit));
                    slots.accept(&partition, value.as_ref(), position..position);
                    if latest.contains_key(&partition) {
                        prop_assert_eq!(growth, OffsetUsage::default());
                    } else {
                        prop_assert_eq!(slots.usage(), before + growth);
                    }

                    apply(&mut latest, &partition, &value);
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

                let mut tally = OffsetTally::default();
                latest.iter().for_each(|((topic, _), record)| tally.add(&group, topic, record));
                let reloaded = OffsetSlots::new(GroupFootprint::new(&group), latest.clone(), BTreeSet::new());
                prop_assert_eq!([slots.usage(), reloaded.usage()], [tally.usage(); 2]);
            }

            prop_assert_eq!(slots.iter().count(), stored.len());
            prop_assert!(slots.topics.values().all(|topic| topic.has_node && !topic.slots.is_empty()));
        }
    }
}
