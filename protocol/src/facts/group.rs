//! A consumer group's recent past: its commits, their pace, and its rebalances.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::client::ClientName;
use super::series::Points;
use crate::end_history::EndHistory;
use crate::ids::{Offset, PartitionId, Timestamp, TopicName};

/// The recent past of a consumer group.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupFacts {
    /// The group's committed offsets.
    pub commits: BTreeMap<TopicName, BTreeMap<PartitionId, Commit>>,
    /// The last dropped commit of each partition that stands still to protect a reset.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub dropped_commits: BTreeMap<TopicName, BTreeMap<PartitionId, Offset>>,
    /// `loggos.group.stall.ms`.
    pub stall_ms: i64,
    /// Rebalances since this broker became its coordinator.
    pub rebalances: u64,
    /// When the last one ended.
    pub rebalanced_at: Option<Timestamp>,
    /// When the first one ended since the group was last empty or paused; `None` from versions up to 0.9.0.
    pub consuming_since: Option<Timestamp>,
    /// The topics in which it has commits, and to which none of its members subscribes.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub unsubscribed: BTreeSet<TopicName>,
    /// Since when it has no members.
    pub empty_since: Option<Timestamp>,
    /// The members that left last, oldest first.
    pub departures: Vec<Departure>,
    /// The member that a rebalance waits for.
    pub awaited: Option<Awaited>,
    /// The group's lag in records at the last samples.
    pub trend: Points,
    /// The ends that the samples have seen in its partitions.
    pub ends: BTreeMap<TopicName, BTreeMap<PartitionId, EndHistory>>,
    /// Whether it [is a bookmark](crate::internal::is_bookmark); `None` from versions before 0.9.0.
    pub is_bookmark: Option<bool>,
}

/// A committed offset, and its progress.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Commit {
    /// The offset.
    pub offset: Offset,
    /// When it was first committed.
    pub since: Timestamp,
    /// How long the offset before it had stood; 0 if that is unknown.
    pub interval_ms: i64,
}

impl Commit {
    /// The first commit that is known of a partition.
    pub const fn new(offset: Offset, since: Timestamp) -> Self {
        Self { offset, since, interval_ms: 0 }
    }

    /// Notes a later commit. Repeating the same offset is no progress.
    pub fn update(&mut self, offset: Offset, at: Timestamp) {
        if offset != self.offset {
            *self = Self { offset, since: at, interval_ms: at.raw().saturating_sub(self.since.raw()) };
        }
    }
}

/// How a group has been committing in a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Pace {
    /// By how much the last commit moved the offset; 0 if that is unknown.
    pub step: i64,
    /// The longest recent pause between two commits.
    pub pause_ms: i64,
    #[serde(skip)]
    pause_ended: Timestamp,
}

impl Pace {
    /// A longer pause was idleness or downtime: it exceeds the default `max.poll.interval.ms`.
    const PAUSE_MAX_MS: i64 = 330_000;
    /// How long a pause is remembered.
    const MEMORY_MS: i64 = 900_000;

    /// Notes that `after` has followed `before`.
    pub fn update(&mut self, before: Commit, after: Commit) {
        if after.offset == before.offset {
            return;
        }

        self.step = after.offset.raw().saturating_sub(before.offset.raw());
        let is_forgotten = after.since.raw().saturating_sub(self.pause_ended.raw()) > Self::MEMORY_MS;
        if after.interval_ms <= Self::PAUSE_MAX_MS && (after.interval_ms >= self.pause_ms || is_forgotten) {
            self.pause_ms = after.interval_ms;
            self.pause_ended = after.since;
        }
    }
}

/// A member that left its group or was removed.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Departure {
    /// When the member left.
    pub at: Timestamp,
    /// The member's id.
    pub member: String,
    /// The member's client.
    pub client: ClientName,
    /// The coordinator's reason, or the client's own (KIP-800); may be empty.
    pub reason: String,
}

/// A member that holds up a rebalance.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Awaited {
    /// The member's id.
    pub member: String,
    /// The member's client.
    pub client: ClientName,
    /// What it has yet to do, such as `rejoin`.
    pub task: String,
    /// Since when the group waits.
    pub since: Timestamp,
    /// When the member is removed at the latest.
    pub until: Timestamp,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pace_remembers_long_pauses_for_a_while_and_idleness_not_at_all() {
        let mut pace = Pace::default();
        let mut commit = Commit::default();
        for (offset, second, step, pause) in
            [(5, 40, 5, 40), (6, 41, 1, 40), (6, 99, 1, 40), (9, 2000, 3, 40), (4, 2001, -5, 1)]
        {
            let before = commit;
            commit.update(Offset::new(offset), Timestamp::new(second * 1000));
            pace.update(before, commit);
            assert_eq!((pace.step, pace.pause_ms), (step, pause * 1000), "at {second}");
        }
    }
}
