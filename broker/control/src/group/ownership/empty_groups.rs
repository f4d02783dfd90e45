//! An index of the groups without members. Such a group is dropped from memory (unloaded) after a while, and
//! only a small summary of it stays here. The index also orders the groups by expiry and by last use. Pure.

use std::collections::{BTreeMap, BTreeSet};

use loggos_config::offset_usage::OffsetUsage;
use loggos_protocol::ids::{Generation, GroupId, Offset, PartitionId, Timestamp, TopicName};

use crate::deadlines::Deadlines;
use crate::group::record::{HeadRecord, Kind};
use crate::group::usage_by_user::{GroupCreator, UsageByUser};

/// The committed offsets of one topic, each with its commit time.
pub(super) type TopicCommits = Box<[(PartitionId, Offset, Timestamp)]>;

/// The summary that stays in memory when an empty group's full state is dropped: enough to list the group and
/// to show its lag.
#[derive(Debug)]
pub(super) struct UnloadedGroup {
    pub kind: Kind,
    pub creator: GroupCreator,
    pub generation: Generation,
    pub protocol_type: Box<str>,
    pub empty_since: Timestamp,
    /// The version of the group's registry node when the group was unloaded.
    pub version: i32,
    /// Counters that identify the ZooKeeper session, and the connection, in which this broker took the group
    /// over.
    pub session: u64,
    pub connection: u64,
    /// What the group's committed offsets, or its share partitions, count towards the broker's limit.
    pub usage: OffsetUsage,
    pub topics: Box<[(TopicName, TopicCommits)]>,
}

impl UnloadedGroup {
    pub fn head(&self) -> HeadRecord {
        let mut head = HeadRecord::new(self.kind, self.generation);
        head.protocol_type = self.protocol_type.to_string();
        head
    }

    /// The time from which `offsets.retention.minutes` counts for the group's oldest offset; `None` for a
    /// share group. A group without offsets gets the earliest possible time, so that it expires at once.
    fn retained_since(&self) -> Option<Timestamp> {
        if self.kind == Kind::Share {
            return None;
        }

        let oldest = self.topics.iter().flat_map(|(_, commits)| commits).map(|(.., at)| *at).min();
        Some(oldest.map_or(Timestamp::new(i64::MIN), |oldest| oldest.max(self.empty_since)))
    }
}

/// This broker's groups without members, indexed by last use and by expiry.
#[derive(Debug, Default)]
pub(super) struct EmptyGroupIndex {
    /// All empty groups, whether fully in memory or only summarized, ordered by when they last had a member
    /// or a commit.
    by_last_use: Deadlines<GroupId, Timestamp>,
    /// Whether this broker has read every group that it coordinates since the set of brokers last changed.
    pub is_complete: bool,
    /// What the broker has admitted since it began to read its groups.
    pub offsets_admitted_early: OffsetUsage,
    pub shares_admitted_early: OffsetUsage,
    unloaded: BTreeMap<GroupId, Box<UnloadedGroup>>,
    by_retention: BTreeSet<(Timestamp, GroupId)>,
    /// For each topic, how many of the groups in `unloaded` have offsets or share partitions in it.
    topics: BTreeMap<TopicName, usize>,
    /// The committed offsets and the share partitions in the groups of `unloaded`, by the user who created
    /// each group.
    pub offsets: UsageByUser,
    pub share_partitions: UsageByUser,
    /// The ids of the share groups among the groups in `unloaded`.
    pub share_groups: BTreeSet<GroupId>,
}

impl EmptyGroupIndex {
    fn holdings_of(&mut self, kind: Kind) -> &mut UsageByUser {
        if kind == Kind::Share { &mut self.share_partitions } else { &mut self.offsets }
    }

    /// Notes that the broker must read its groups again. An attempt that repeats an unfinished one gets no
    /// new reserve for early admissions.
    pub fn begin_count(&mut self) {
        if self.is_complete {
            self.offsets_admitted_early = OffsetUsage::default();
            self.shares_admitted_early = OffsetUsage::default();
        }
        self.is_complete = false;
    }

    pub fn get(&self, id: &GroupId) -> Option<&UnloadedGroup> {
        self.unloaded.get(id).map(AsRef::as_ref)
    }

    /// The ids of the empty groups of which only a summary is in memory.
    pub fn ids(&self) -> impl ExactSizeIterator<Item = &GroupId> {
        self.unloaded.keys()
    }

    /// All empty groups, the most recently used first.
    pub fn most_recently_used(&self) -> impl Iterator<Item = &GroupId> {
        self.by_last_use.iter().rev().map(|(_, id)| id)
    }

    /// Sets when an empty group was last used. `None` removes the group from the order of last use.
    pub fn set_last_use(&mut self, id: &GroupId, last_use: Option<Timestamp>) {
        self.by_last_use.set(id, last_use);
    }

    pub fn insert(&mut self, id: &GroupId, mut summary: UnloadedGroup) {
        for (topic, _) in &mut summary.topics {
            let entry = self.topics.entry(topic.clone());
            // Replace the summary's copy of the topic name with the map's key, so that all summaries share
            // one allocation.
            topic.clone_from(entry.key());
            *entry.or_default() += 1;
        }

        self.holdings_of(summary.kind).add(&summary.creator, summary.usage);
        if summary.kind == Kind::Share {
            self.share_groups.insert(id.clone());
        }
        if let Some(since) = summary.retained_since() {
            self.by_retention.insert((since, id.clone()));
        }

        let replaced = self.unloaded.insert(id.clone(), Box::new(summary));
        assert!(replaced.is_none(), "a loaded group has no summary");
    }

    /// Removes and returns an empty group's summary, because the group's full state is being loaded into
    /// memory again.
    pub fn take(&mut self, id: &GroupId) -> Option<UnloadedGroup> {
        let summary = self.unloaded.remove(id)?;
        for (topic, _) in &summary.topics {
            let count = self.topics.get_mut(topic).expect("counted at insertion");
            *count -= 1;
            if *count == 0 {
                self.topics.remove(topic);
            }
        }

        self.holdings_of(summary.kind).subtract(&summary.creator, summary.usage);
        self.share_groups.remove(id);
        if let Some(since) = summary.retained_since() {
            self.by_retention.remove(&(since, id.clone()));
        }
        Some(*summary)
    }

    /// Forgets a group that was deleted or has moved to another broker.
    pub fn remove(&mut self, id: &GroupId) {
        self.take(id);
        self.set_last_use(id, None);
    }

    /// The summarized (unloaded) groups that are due for expiry: they have an offset unused since the time
    /// `oldest`, or no offsets at all.
    pub fn expired(&self, oldest: Timestamp) -> Vec<GroupId> {
        self.by_retention.iter().take_while(|(since, _)| *since <= oldest).map(|(_, id)| id.clone()).collect()
    }

    /// The summarized (unloaded) groups that have offsets or share partitions in any of these topics.
    pub fn readers(&self, topics: &BTreeSet<TopicName>) -> Vec<GroupId> {
        if !topics.iter().any(|topic| self.topics.contains_key(topic)) {
            return Vec::new();
        }
        let reads = |summary: &UnloadedGroup| summary.topics.iter().any(|(topic, _)| topics.contains(topic));
        self.unloaded.iter().filter(|(_, summary)| reads(summary)).map(|(id, _)| id.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(inventory: &mut EmptyGroupIndex, id: &str, kind: Kind, topic: &str, times: &[i64]) {
        let commits = times.iter().map(|at| (PartitionId::new(0), Offset::new(0), Timestamp::new(*at)));
        let summary = UnloadedGroup {
            kind,
            creator: GroupCreator::default(),
            generation: Generation::new(0),
            protocol_type: Box::default(),
            empty_since: Timestamp::new(10),
            version: 0,
            session: 0,
            connection: 0,
            usage: OffsetUsage { count: times.len(), bytes: 0 },
            topics: [(topic.into(), commits.collect())].into(),
        };
        inventory.insert(&id.into(), summary);
        let last_use = Timestamp::new(times.iter().copied().fold(10, i64::max));
        inventory.set_last_use(&id.into(), Some(last_use));
    }

    fn inventory() -> EmptyGroupIndex {
        let mut inventory = EmptyGroupIndex::default();
        add(&mut inventory, "a", Kind::Classic, "t", &[5, 40]);
        add(&mut inventory, "b", Kind::Consumer, "u", &[20]);
        add(&mut inventory, "queue", Kind::Share, "u", &[]);
        inventory
    }

    #[test]
    fn retention_counts_from_the_oldest_commit_but_not_before_the_last_member() {
        let expired = [9, 10, 20, i64::MAX].map(|oldest| inventory().expired(Timestamp::new(oldest)).len());
        assert_eq!(expired, [0, 1, 2, 2]);
    }

    #[test]
    fn a_removed_group_leaves_nothing() {
        let mut inventory = inventory();
        inventory.remove(&"b".into());
        assert_eq!(
            (inventory.offsets.total().count, inventory.readers(&["u".into()].into())),
            (2, vec!["queue".into()])
        );
        ["a", "queue"].into_iter().for_each(|id| inventory.remove(&id.into()));
        assert_eq!(format!("{inventory:?}"), format!("{:?}", EmptyGroupIndex::default()));
    }
}
