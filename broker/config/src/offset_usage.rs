//! Estimates the memory that a group's committed offsets take on a server, from the registry nodes that hold
//! them. `bench scale offsets` measures what a server really takes.

use std::ops::{Add, AddAssign, SubAssign};

use loggos_protocol::ids::{GroupId, TopicName};
use loggos_protocol::registry::group::OffsetRecord;
use loggos_protocol::registry::path;

/// What an offset counts in a group of many partitions, with usual names and without metadata.
pub const USUAL_OFFSET_BYTES: usize = 500;

/// An offset's node and its value, without names and metadata.
const OFFSET_BYTES: usize = 400;
/// A node above the offsets, without names.
const PARENT_BYTES: usize = 256;
/// A group's own node, and the parents of its offsets, its members and its partitions' owners.
const PARENTS_PER_GROUP: usize = 4;
/// A topic's parent among the group's offsets, and its parent among the owners.
const PARENTS_PER_TOPIC: usize = 2;
/// Each node holds its whole path. Unlike the rest of a node, a name is as large in a snapshot and in the
/// Paxos log as in the tree, so it counts several times.
const NAME_WEIGHT: usize = 2;
/// Metadata counts as a name does, and once more for the broker's cache.
const METADATA_WEIGHT: usize = 3;

/// A number of committed offsets or share partitions, with the memory that they take. Also a limit on both.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OffsetUsage {
    /// The number of offsets or share partitions.
    pub count: usize,
    /// Their estimated memory. In a limit, `usize::MAX` stands for any.
    pub bytes: usize,
}

impl OffsetUsage {
    /// A limit of `count` offsets of any size.
    pub const fn count_limit(count: usize) -> Self {
        Self { count, bytes: usize::MAX }
    }

    /// Whether neither the count nor the bytes exceed `limit`.
    pub const fn fits(self, limit: Self) -> bool {
        self.count <= limit.count && self.bytes <= limit.bytes
    }

    /// So many `percent` of this limit.
    #[must_use]
    pub fn percent(self, percent: usize) -> Self {
        Self { count: scaled(self.count, percent, 100), bytes: scaled(self.bytes, percent, 100) }
    }

    /// How many offsets fit into `limit`, if they have the average size of these. So the count's part of the
    /// result tells how near the limit is, whether the count or the bytes reach it first.
    pub fn capacity(self, limit: Self) -> usize {
        let by_memory = if self.count == 0 {
            limit.bytes / USUAL_OFFSET_BYTES
        } else {
            scaled(limit.bytes, self.count, self.bytes.max(1))
        };
        limit.count.min(by_memory)
    }

    const fn of_bytes(bytes: usize) -> Self {
        Self { count: 0, bytes }
    }
}

fn scaled(value: usize, numerator: usize, denominator: usize) -> usize {
    usize::try_from(value as u128 * numerator as u128 / denominator as u128).unwrap_or(usize::MAX)
}

impl Add for OffsetUsage {
    type Output = Self;

    /// Saturates, so that a sum of limits may allow any bytes.
    fn add(self, other: Self) -> Self {
        Self { count: self.count.saturating_add(other.count), bytes: self.bytes.saturating_add(other.bytes) }
    }
}

impl AddAssign for OffsetUsage {
    fn add_assign(&mut self, other: Self) {
        *self = *self + other;
    }
}

impl SubAssign for OffsetUsage {
    fn sub_assign(&mut self, other: Self) {
        self.count -= other.count;
        self.bytes -= other.bytes;
    }
}

/// The memory that each part of one group takes, which depends on the length of the group's id.
#[derive(Clone, Copy, Debug, Default)]
pub struct GroupFootprint {
    /// The length of the id in a path, where most punctuation and all other scripts are percent-encoded.
    name_length: usize,
}

impl GroupFootprint {
    /// The footprint of the group `id`.
    pub fn new(id: &GroupId) -> Self {
        Self { name_length: path::group(id).len() - path::GROUPS.len() }
    }

    /// What the group itself takes, once it has an offset.
    pub const fn group(self) -> OffsetUsage {
        OffsetUsage::of_bytes(PARENTS_PER_GROUP * (PARENT_BYTES + self.name_bytes("")))
    }

    /// What a topic takes, once the group has an offset in it.
    pub const fn topic(self, topic: &str) -> OffsetUsage {
        OffsetUsage::of_bytes(PARENTS_PER_TOPIC * (PARENT_BYTES + self.name_bytes(topic)))
    }

    /// What an offset in `topic` takes, whose record has these [`metadata_bytes`].
    pub const fn offset(self, topic: &str, metadata_bytes: usize) -> OffsetUsage {
        OffsetUsage { count: 1, bytes: OFFSET_BYTES + self.name_bytes(topic) + metadata_bytes }
    }

    /// What a share group takes with so many `partitions` in so many `topics`. Their paths name no topic.
    pub const fn share_group(self, topics: usize, partitions: usize) -> OffsetUsage {
        if partitions == 0 {
            return OffsetUsage::of_bytes(0);
        }

        let parents = self.group().bytes + topics * self.topic("").bytes;
        OffsetUsage { count: partitions, bytes: parents + partitions * self.offset("", 0).bytes }
    }

    const fn name_bytes(self, topic: &str) -> usize {
        NAME_WEIGHT * (self.name_length + topic.len())
    }
}

/// The memory that the metadata of an offset takes, with that of its pending offsets.
#[inline]
pub fn metadata_bytes(record: &OffsetRecord) -> usize {
    // Every commit comes here for each partition, and most have no metadata.
    if record.metadata.is_empty() && record.pending().is_empty() {
        return 0;
    }

    let pending: usize = record.pending().iter().map(|one| length_in_json(&one.offset.metadata)).sum();
    METADATA_WEIGHT * (length_in_json(&record.metadata) + pending)
}

/// At most so many bytes does `text` take in a JSON string.
fn length_in_json(text: &str) -> usize {
    let length = |byte| match byte {
        0..0x20 => r"\u0000".len(),
        b'"' | b'\\' => 2,
        _ => 1,
    };
    text.bytes().map(length).sum()
}

/// Sums the usage of offsets that arrive group by group, and within a group topic by topic.
#[derive(Debug, Default)]
pub struct OffsetTally {
    usage: OffsetUsage,
    last: Option<(GroupId, TopicName)>,
}

impl OffsetTally {
    /// Counts an offset of `group`.
    pub fn add(&mut self, group: &GroupId, topic: &TopicName, record: &OffsetRecord) {
        let footprint = GroupFootprint::new(group);
        let last = self.last.replace((group.clone(), topic.clone()));
        let last_topic = last.filter(|(last_group, _)| last_group == group).map(|(_, topic)| topic);

        if last_topic.is_none() {
            self.usage += footprint.group();
        }
        if last_topic.as_ref() != Some(topic) {
            self.usage += footprint.topic(topic.as_str());
        }
        self.usage += footprint.offset(topic.as_str(), metadata_bytes(record));
    }

    /// The usage of all offsets so far.
    pub const fn usage(&self) -> OffsetUsage {
        self.usage
    }
}

#[cfg(test)]
mod tests {
    use loggos_protocol::ids::{LeaderEpoch, Offset, PartitionId, Timestamp, TopicId};
    use loggos_protocol::registry::record::Record;
    use proptest::prelude::*;

    use super::*;

    fn record(metadata: &str) -> OffsetRecord {
        let position = (Offset::new(123_456), LeaderEpoch::NONE);
        OffsetRecord::new(TopicId::from_bytes([7; 16]), position, metadata.to_owned(), Timestamp::NONE)
    }

    fn usage(group: &str, topic: &str, partitions: usize, metadata: &str) -> OffsetUsage {
        let mut tally = OffsetTally::default();
        for _ in 0..partitions {
            tally.add(&group.into(), &topic.into(), &record(metadata));
        }
        tally.usage()
    }

    #[test]
    fn a_million_offsets_in_usual_groups_fit_the_limit_of_two_gibibytes() {
        let usual = usage("console-consumer-000001", "orders-of-the-shop", 100, "");
        assert!(usual.capacity(OffsetUsage { count: usize::MAX, bytes: 480 << 20 }) >= 1_000_000);
    }

    #[test]
    fn the_capacity_follows_the_limit_that_is_reached_first() {
        let limit = OffsetUsage { count: 100, bytes: 10_000 };
        let capacity = |count, bytes| OffsetUsage { count, bytes }.capacity(limit);
        assert_eq!(
            [capacity(0, 0), capacity(2, 5_000), capacity(2, 20), capacity(4, 20_000)],
            [20, 4, 100, 2]
        );

        assert_eq!(OffsetUsage { count: 1, bytes: 1 << 20 }.capacity(OffsetUsage::count_limit(7)), 7);
    }

    proptest! {
        #[test]
        fn an_offset_counts_more_than_its_path_and_its_value(
            group in ".{0,300}",
            topic in "[a-z]{1,249}",
            metadata in "[\\x00-\\x7fé]{0,300}",
        ) {
            let path = path::offset(&group.as_str().into(), &topic.as_str().into(), PartitionId::new(0));
            let stored = path.len() + record(&metadata).to_bytes().len();

            let [one, two] = [1, 2].map(|partitions| usage(&group, &topic, partitions, &metadata));
            prop_assert!(two.bytes - one.bytes >= 2 * stored);
        }
    }
}
