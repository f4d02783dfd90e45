//! The groups without members: a summary of each that is unloaded, and the order in which they expire and are
//! evicted. Pure.

use std::collections::{BTreeMap, BTreeSet};

use loggos_protocol::ids::{Generation, GroupId, Offset, PartitionId, Timestamp, TopicName};

use crate::deadlines::Deadlines;
use crate::group::record::{HeadRecord, Kind};

/// The committed offsets of one topic, with their times.
pub(super) type TopicCommits = Box<[(PartitionId, Offset, Timestamp)]>;

/// Enough of an unloaded group to list it and to show its lag.
#[derive(Debug)]
pub(super) struct Summary {
    pub kind: Kind,
    pub generation: Generation,
    pub protocol_type: Box<str>,
    pub empty_since: Timestamp,
    /// The version of the group's node, which our claim gave it.
    pub version: i32,
    /// The registry session and connection of that claim.
    pub session: u64,
    pub connection: u64,
    /// Its offsets or share partitions.
    pub offsets: usize,
    pub topics: Box<[(TopicName, TopicCommits)]>,
}

impl Summary {
    pub fn head(&self) -> HeadRecord {
        let mut head = HeadRecord::new(self.kind, self.generation);
        head.protocol_type = self.protocol_type.to_string();
        head
    }

    /// When the retention of its oldest offset began. A group without offsets expires at once.
    fn retained_since(&self) -> Option<Timestamp> {
        if self.kind == Kind::Share {
            return None;
        }

        let oldest = self.topics.iter().flat_map(|(_, commits)| commits).map(|(.., at)| *at).min();
        Some(oldest.map_or(Timestamp::new(i64::MIN), |oldest| oldest.max(self.empty_since)))
    }
}

/// An empty group's position in the order of eviction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Usage {
    /// When it last had a member or a commit.
    pub last_used: Timestamp,
    /// The offsets that its eviction frees; none if it must stay.
    pub evictable: usize,
}

#[derive(Debug, Default)]
pub(super) struct Inventory {
    /// All empty groups, also the loaded ones.
    pub by_usage: Deadlines<GroupId, Usage>,
    /// Whether it has all groups that the live brokers leave to this one.
    pub is_complete: bool,
    unloaded: BTreeMap<GroupId, Box<Summary>>,
    by_retention: BTreeSet<(Timestamp, GroupId)>,
    /// The number of summaries with each topic.
    topics: BTreeMap<TopicName, usize>,
    offsets: usize,
    pub share_partitions: usize,
    /// The unloaded share groups.
    pub share_groups: BTreeSet<GroupId>,
}

impl Inventory {
    fn count_of(&mut self, kind: Kind) -> &mut usize {
        if kind == Kind::Share { &mut self.share_partitions } else { &mut self.offsets }
    }

    pub fn get(&self, id: &GroupId) -> Option<&Summary> {
        self.unloaded.get(id).map(AsRef::as_ref)
    }

    /// The unloaded groups.
    pub fn ids(&self) -> impl ExactSizeIterator<Item = &GroupId> {
        self.unloaded.keys()
    }

    /// The number of committed offsets of the unloaded groups.
    pub const fn offsets(&self) -> usize {
        self.offsets
    }

    pub fn insert(&mut self, id: &GroupId, mut summary: Summary) {
        for (topic, _) in &mut summary.topics {
            let entry = self.topics.entry(topic.clone());
            // All summaries share one copy of the name.
            topic.clone_from(entry.key());
            *entry.or_default() += 1;
        }

        *self.count_of(summary.kind) += summary.offsets;
        if summary.kind == Kind::Share {
            self.share_groups.insert(id.clone());
        }
        if let Some(since) = summary.retained_since() {
            self.by_retention.insert((since, id.clone()));
        }

        let replaced = self.unloaded.insert(id.clone(), Box::new(summary));
        assert!(replaced.is_none(), "a loaded group has no summary");
    }

    /// Removes the summary of a group that is loaded again.
    pub fn take(&mut self, id: &GroupId) -> Option<Summary> {
        let summary = self.unloaded.remove(id)?;
        for (topic, _) in &summary.topics {
            let count = self.topics.get_mut(topic).expect("counted at insertion");
            *count -= 1;
            if *count == 0 {
                self.topics.remove(topic);
            }
        }

        *self.count_of(summary.kind) -= summary.offsets;
        self.share_groups.remove(id);
        if let Some(since) = summary.retained_since() {
            self.by_retention.remove(&(since, id.clone()));
        }
        Some(*summary)
    }

    /// Forgets a group that was deleted or has moved.
    pub fn remove(&mut self, id: &GroupId) {
        self.take(id);
        self.by_usage.set(id, None);
    }

    /// The unloaded groups with an offset that has been unused since `oldest`, or with none at all.
    pub fn expired(&self, oldest: Timestamp) -> Vec<GroupId> {
        self.by_retention.iter().take_while(|(since, _)| *since <= oldest).map(|(_, id)| id.clone()).collect()
    }

    /// The unloaded groups with offsets in any of these topics.
    pub fn readers(&self, topics: &BTreeSet<TopicName>) -> Vec<GroupId> {
        if !topics.iter().any(|topic| self.topics.contains_key(topic)) {
            return Vec::new();
        }
        let reads = |summary: &Summary| summary.topics.iter().any(|(topic, _)| topics.contains(topic));
        self.unloaded.iter().filter(|(_, summary)| reads(summary)).map(|(id, _)| id.clone()).collect()
    }

    /// The group to evict next; `None` if all but the `skipped` together have fewer offsets than `needed`.
    pub fn victim(&self, needed: usize, skipped: &BTreeSet<GroupId>) -> Option<(Usage, GroupId)> {
        let candidates =
            self.by_usage.iter().filter(|(usage, id)| usage.evictable > 0 && !skipped.contains(id));
        let mut candidates = candidates.peekable();
        let first = *candidates.peek()?;

        let mut freed = 0;
        for (usage, _) in candidates {
            freed += usage.evictable;
            if freed >= needed {
                return Some(first.clone());
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(inventory: &mut Inventory, id: &str, kind: Kind, topic: &str, times: &[i64]) {
        let commits = times.iter().map(|at| (PartitionId::new(0), Offset::new(0), Timestamp::new(*at)));
        let summary = Summary {
            kind,
            generation: Generation::new(0),
            protocol_type: Box::default(),
            empty_since: Timestamp::new(10),
            version: 0,
            session: 0,
            connection: 0,
            offsets: times.len(),
            topics: [(topic.into(), commits.collect())].into(),
        };
        inventory.insert(&id.into(), summary);
        let last_used = Timestamp::new(times.iter().copied().fold(10, i64::max));
        inventory.by_usage.set(&id.into(), Some(Usage { last_used, evictable: times.len() }));
    }

    fn inventory() -> Inventory {
        let mut inventory = Inventory::default();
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
    fn the_longest_unused_group_is_evicted_unless_that_is_in_vain() {
        let victim =
            |needed, skipped: &str| inventory().victim(needed, &[skipped.into()].into()).map(|(_, id)| id);
        assert_eq!([victim(3, ""), victim(4, "")], [Some("b".into()), None]);
        assert_eq!([victim(2, "b"), victim(3, "b")], [Some("a".into()), None]);
    }

    #[test]
    fn a_removed_group_leaves_nothing() {
        let mut inventory = inventory();
        inventory.remove(&"b".into());
        assert_eq!((inventory.offsets(), inventory.readers(&["u".into()].into())), (2, vec!["queue".into()]));
        ["a", "queue"].into_iter().for_each(|id| inventory.remove(&id.into()));
        assert_eq!(format!("{inventory:?}"), format!("{:?}", Inventory::default()));
    }
}
