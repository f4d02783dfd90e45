//! The partitions in which a pause would cost a group's consumers their positions (decision 0085).
//!
//! A consumer forgets its position with its partition. Without a valid commit it starts again by its
//! `auto.offset.reset`, which no broker knows, and which by default skips all that has arrived meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use loggos_boxed::boxed;
use loggos_client::ClientError;
use loggos_client::admin::GroupPause;
use loggos_protocol::acl::Operation;
use loggos_protocol::facts::NextRecord;
use loggos_protocol::ids::{GroupId, Offset, Timestamp, TopicName, TopicPartition};
use loggos_protocol::printable::shell_word;

use crate::inspector::Inspector;
use crate::model::group::{Beginning, Group};
use crate::model::humanize::some_of;
use crate::pause::offsets_of;
use crate::reset::Offsets;

const AT_RISK: &str = "a consumer whose auto.offset.reset is latest skips the records that arrive there";

/// A group's partitions without a commit that lies in their log.
#[derive(Debug)]
pub struct Uncommitted {
    group: GroupId,
    /// Those without records, with their starts. Every policy would start there, so it is committed.
    pub empty: Offsets,
    /// Those in which the consumer's own policy decides.
    undecided: BTreeSet<TopicPartition>,
    /// Those in which it would decide, but for the reset that is being planned.
    named: BTreeSet<TopicPartition>,
    /// The undecided ones that are empty, and lack a commit only because the user may not commit there.
    forbidden: BTreeSet<TopicPartition>,
    /// The assigned partitions that the user may not see.
    hidden: BTreeSet<TopicPartition>,
    /// Whether the coordinator knows of a partition without a commit that the user may not see.
    has_hidden_uncommitted: bool,
    /// Whether the group has no commit at all. A pause gives it none, which could stay for ever.
    has_no_commit: bool,
    /// The topics in which the group has no commit at all. Their consumers may never commit, by design.
    topics_without_commit: BTreeSet<TopicName>,
    /// The empty partitions of those topics that get no commit, because the user accepts a loss.
    left_out: BTreeSet<TopicPartition>,
    /// The time from which a consumer that began at the end may have records to process, if that is known.
    unread_since: Option<Timestamp>,
}

/// Where a consumer starts that gets a partition back.
#[derive(Debug, PartialEq, Eq)]
enum Restart {
    AtCommit,
    InEmptyLog(Offset),
    ByPolicy,
}

impl Restart {
    /// `log` is unknown while the partition has no leader.
    fn of(committed: Option<Offset>, log: Option<&Range<Offset>>) -> Self {
        match (committed, log) {
            (Some(_), None) => Self::AtCommit,
            (Some(offset), Some(log)) if log.start <= offset && offset <= log.end => Self::AtCommit,
            (_, Some(log)) if log.is_empty() && committed < Some(log.start) => Self::InEmptyLog(log.start),
            _ => Self::ByPolicy,
        }
    }
}

/// The time from which a consumer that began at the end may have records to process. In doubt it is an
/// earlier time, which replays records instead of skipping them.
fn unread_since(group: &Group) -> Option<Timestamp> {
    // Members apply their policy when they get their partitions. A new coordinator doesn't know when that
    // was. But a member has processed what it got until about its last commit, or its oldest waiting record.
    let rebalanced_at = group.facts.as_ref().and_then(|facts| facts.rebalanced_at);
    let last_commit = group.partitions.iter().filter_map(|row| row.committed_at).max();
    let mut since = rebalanced_at.or(last_commit)?;

    for row in &group.partitions {
        let NextRecord::Found { timestamp, .. } = row.next else { continue };

        // A member may have kept its partition over the rebalance, and a record may bear an older time.
        let is_received = matches!(row.beginning, Beginning::Fetched(_));
        let shows_backlog = rebalanced_at.is_none() && row.committed.is_some() && row.member.is_some();
        if is_received || shows_backlog {
            since = since.min(timestamp.max(Timestamp::new(0)));
        }
    }
    Some(since)
}

impl Uncommitted {
    fn new(group: &GroupId) -> Self {
        Self {
            group: group.clone(),
            empty: Offsets::new(),
            undecided: BTreeSet::new(),
            named: BTreeSet::new(),
            forbidden: BTreeSet::new(),
            hidden: BTreeSet::new(),
            has_hidden_uncommitted: false,
            has_no_commit: false,
            topics_without_commit: BTreeSet::new(),
            left_out: BTreeSet::new(),
            unread_since: None,
        }
    }

    /// Commits nothing in the topics without any commit, where a first offset could stay for ever. In the
    /// other topics the consumers do commit, so a start costs nothing and still prevents a loss.
    pub fn allow_data_loss(&mut self) {
        let starts = self.empty.extract_if(.., |id, _| self.topics_without_commit.contains(&id.topic));
        self.left_out.extend(starts.map(|(id, _)| id));
    }

    /// What a pause commits and leaves out, and how to remove a commit that no consumer will move.
    pub fn notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        if !self.empty.is_empty() {
            let partitions = some_of(&Vec::from_iter(self.empty.keys()));
            notes.push(format!(
                "The pause commits the start of each empty partition without a valid commit, so that no consumer \
                 skips what arrives there: {partitions}."
            ));
        }

        for topic in &self.topics_without_commit {
            let is_in_topic = |id: &TopicPartition| id.topic == *topic;
            if self.empty.keys().chain(&self.named).any(is_in_topic) {
                notes.push(format!(
                    "The group had no commit in topic {topic}. A service that never commits returns to the new \
                     offsets at every start. To remove them, stop the service and run `{}`.",
                    self.deletion_command(topic)
                ));
            } else if self.left_out.iter().chain(&self.undecided).any(is_in_topic) {
                notes.push(format!(
                    "The pause commits nothing in topic {topic}, where the group has no commit."
                ));
            }
        }
        notes
    }

    fn deletion_command(&self, topic: &TopicName) -> String {
        format!("loggos group delete {} --topic {topic}", shell_word(self.group.as_str()))
    }

    /// Leaves out the partitions for which a reset has offsets.
    pub fn exclude(&mut self, named: &Offsets) {
        self.named.extend(self.undecided.extract_if(.., |id| named.contains_key(id)));
        self.named.extend(self.left_out.extract_if(.., |id| named.contains_key(id)));
    }

    /// Why a pause could skip records, and what prevents that, if it could. [`Self::remedies`] continue the
    /// sentence.
    pub fn risk(&self) -> Option<String> {
        let group = &self.group;
        let partitions = some_of(&Vec::from_iter(&self.undecided));

        // A reset that names all partitions gives the group the commits that its user has asked for.
        let is_reset_whole = self.undecided.is_empty() && !self.named.is_empty();
        if self.has_no_commit && !is_reset_whole {
            return Some(format!(
                "group '{group}' has no commit at all, and {AT_RISK} during a pause. If its consumers never \
                 commit, set no offsets: they would return to those at every start. Otherwise wait for the first \
                 commit, or set the offsets as the consumers' auto.offset.reset would"
            ));
        }
        if self.has_hidden_uncommitted {
            return Some(format!(
                "group '{group}' lacks a commit in a topic that you may not describe, and {AT_RISK} during a \
                 pause. Pause it as a user who may read the group and its topics"
            ));
        }
        if self.undecided.is_empty() {
            return None;
        }

        let remedy = if self.undecided.is_subset(&self.forbidden) {
            "You may not commit there. Pause it as a user who may read the group and its topics"
        } else {
            "Set those offsets as the consumers' auto.offset.reset would"
        };
        Some(format!(
            "group '{group}' has no valid commit in {partitions}, and {AT_RISK} during a pause. {remedy}"
        ))
    }

    /// One command for each policy. It pauses too, so it also covers the partitions of a refused reset.
    pub fn remedies(&self) -> Vec<String> {
        if self.undecided.is_empty() {
            return Vec::new();
        }

        let mut by_topic: BTreeMap<&TopicName, Vec<String>> = BTreeMap::new();
        for id in self.undecided.union(&self.named) {
            by_topic.entry(&id.topic).or_default().push(id.partition.to_string());
        }

        let mut command = format!("loggos group reset-offsets {}", shell_word(self.group.as_str()));
        for (topic, partitions) in by_topic {
            command += &format!(" --topic {topic}:{}", partitions.join(","));
        }

        // The present end would skip what a consumer has received since it began, and has not processed yet.
        let since = match self.unread_since {
            Some(time) => format!("@{time}"),
            None => "WHEN_THE_CONSUMERS_STARTED".to_owned(),
        };
        vec![
            format!("for latest: {command} --to-time {since} --pause --execute"),
            format!("for earliest: {command} --to-earliest --pause --execute"),
        ]
    }

    /// What a pause may lose, if it is made all the same.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        let at_risk = Vec::from_iter(self.undecided.union(&self.left_out));
        if !at_risk.is_empty() {
            let partitions = some_of(&at_risk);
            warnings.push(format!("There is no valid commit in {partitions}: {AT_RISK} during the pause."));
        }
        if !self.hidden.is_empty() {
            let partitions = some_of(&Vec::from_iter(&self.hidden));
            warnings.push(format!(
                "You may not describe {partitions}. Without a valid commit, {AT_RISK} during the pause."
            ));
        }
        warnings
    }
}

impl Inspector {
    /// Looks at the topics that a group's members read; without members, at those in which it has committed.
    #[boxed]
    pub async fn uncommitted(
        &self,
        group: &GroupId,
        status: &GroupPause,
    ) -> Result<Uncommitted, ClientError> {
        let described = self.admin.describe_group(group).await?;
        let mut found = Uncommitted::new(group);
        // The brokers keep a share group's positions.
        if described.is_share() {
            return Ok(found);
        }

        let committed = offsets_of(&self.admin, group, false).await?;
        let assigned = Vec::from_iter(described.members.iter().flat_map(|member| &member.partitions));
        let mut topics = BTreeSet::from_iter(status.topics.iter().chain(assigned.iter().map(|id| &id.topic)));
        if topics.is_empty() {
            topics.extend(committed.keys().map(|id| &id.topic));
        }

        let committed_topics = BTreeSet::from_iter(committed.keys().map(|id| &id.topic));
        found
            .topics_without_commit
            .extend(topics.difference(&committed_topics).map(|topic| (*topic).clone()));

        let hidden = assigned.iter().filter(|id| !self.metadata.topics.contains_key(&id.topic));
        found.hidden.extend(hidden.map(|id| (*id).clone()));
        found.has_hidden_uncommitted = status.has_hidden_uncommitted;
        // The status also covers hidden topics, but the first commit may have come since.
        found.has_no_commit = committed.is_empty() && status.has_no_commit;

        // The logs are looked at after the commits, so that a fast group isn't ahead of their ends.
        let ids =
            Vec::from_iter(topics.into_iter().flat_map(|topic| self.partitions(topic).unwrap_or_default()));
        let logs = BTreeMap::from_iter(self.ranges(&ids).await);
        for id in ids {
            match Restart::of(committed.get(&id).copied(), logs.get(&id)) {
                Restart::AtCommit => {}
                Restart::InEmptyLog(start) if !committed.is_empty() => {
                    found.empty.insert(id, start);
                }
                Restart::InEmptyLog(_) | Restart::ByPolicy => {
                    found.undecided.insert(id);
                }
            }
        }

        let to_commit = BTreeSet::from_iter(found.empty.keys().map(|id| id.topic.clone()));
        for topic in to_commit {
            let is_forbidden = self.lacks_group_permission(group, described.broker, Operation::Read).await
                || self.lacks_topic_permission(&topic, Operation::Read).await;
            if is_forbidden {
                found
                    .forbidden
                    .extend(found.empty.extract_if(.., |id, _| id.topic == topic).map(|(id, _)| id));
            }
        }
        found.undecided.extend(found.forbidden.iter().cloned());

        if !found.undecided.is_empty() {
            found.unread_since = self.group(group).await.ok().as_ref().and_then(unread_since);
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use loggos_client::group_admin::{GroupDescription, GroupMember};
    use loggos_protocol::facts::GroupFacts;
    use loggos_protocol::ids::{BrokerId, PartitionId};

    use super::*;

    /// A member of two partitions, with a commit in the first. `waiting` has the times of their next records.
    fn running(rebalanced_at: Option<i64>, committed_at: Option<i64>, waiting: [Option<i64>; 2]) -> Group {
        let ids = [0, 1].map(|number| TopicPartition::new("t", PartitionId::new(number)));
        let member = GroupMember {
            id: "m".to_owned(),
            instance: None,
            client_id: "c".to_owned(),
            host: "/10.0.0.7".to_owned(),
            partitions: ids.to_vec(),
        };
        let described = GroupDescription {
            id: "g".into(),
            kind: "classic".to_owned(),
            state: "Stable".to_owned(),
            assignor: String::new(),
            broker: BrokerId::new(1),
            members: vec![member],
        };

        let mut group = Group::new(described, [(ids[0].clone(), Offset::ZERO)].into());
        group.facts =
            Some(GroupFacts { rebalanced_at: rebalanced_at.map(Timestamp::new), ..GroupFacts::default() });
        group.partitions[0].committed_at = committed_at.map(Timestamp::new);
        group.partitions[1].beginning = Beginning::Fetched(Offset::ZERO);
        for (row, time) in group.partitions.iter_mut().zip(waiting) {
            if let Some(time) = time {
                row.next = NextRecord::Found { offset: Offset::ZERO, timestamp: Timestamp::new(time) };
            }
        }
        group
    }

    #[test]
    fn the_time_for_the_policy_latest_passes_no_record_that_may_wait() {
        for (rebalanced_at, committed_at, waiting, expected) in [
            (Some(50), Some(70), [Some(10), Some(60)], Some(50)),
            (Some(50), Some(70), [None, Some(20)], Some(20)),
            (Some(50), Some(70), [None, Some(-1)], Some(0)),
            (None, Some(70), [None, None], Some(70)),
            (None, Some(70), [Some(10), None], Some(10)),
            (None, None, [None, None], None),
        ] {
            let since = unread_since(&running(rebalanced_at, committed_at, waiting));
            assert_eq!(since, expected.map(Timestamp::new), "{rebalanced_at:?} {waiting:?}");
        }
    }

    /// The group commits in `orders`, and never has in `notices`. Each has an empty partition.
    fn with_two_empty_partitions() -> Uncommitted {
        let mut found = Uncommitted::new(&"a group".into());
        found.topics_without_commit.insert("notices".into());
        for topic in ["notices", "orders"] {
            found.empty.insert(TopicPartition::new(topic, PartitionId::new(1)), Offset::ZERO);
        }
        found
    }

    #[test]
    fn a_first_commit_in_a_topic_comes_with_the_command_that_removes_it() {
        let [committed, removal] = &with_two_empty_partitions().notes()[..] else { panic!("two notes") };
        assert!(committed.contains("notices-1") && committed.contains("orders-1"), "{committed}");
        assert!(removal.contains("`loggos group delete 'a group' --topic notices`"), "{removal}");
    }

    #[test]
    fn accepting_a_loss_commits_nothing_only_in_a_topic_without_any_commit() {
        let mut found = with_two_empty_partitions();
        found.allow_data_loss();
        assert_eq!(Vec::from_iter(found.empty.keys().map(ToString::to_string)), ["orders-1"]);
        assert!(found.notes()[1].contains("commits nothing in topic notices"));
        assert!(found.warnings()[0].contains("no valid commit in notices-1"));

        found.exclude(&[(TopicPartition::new("notices", PartitionId::new(1)), Offset::ZERO)].into());
        assert!(found.notes()[1].contains("group delete"));
        assert!(found.warnings().is_empty());
    }

    #[test]
    fn a_group_without_any_commit_is_at_risk_unless_a_reset_names_all_its_partitions() {
        let mut found = Uncommitted::new(&"g".into());
        found.has_no_commit = true;
        assert!(found.risk().is_some() && found.remedies().is_empty());

        let ids = [0, 1].map(|number| TopicPartition::new("t", PartitionId::new(number)));
        found.undecided.extend(ids.clone());
        for id in ids {
            assert!(found.risk().is_some_and(|risk| risk.contains("no commit at all")));
            found.exclude(&[(id, Offset::ZERO)].into());
        }
        assert_eq!(found.risk(), None);
    }

    #[test]
    fn only_an_empty_log_has_a_start_that_suits_every_policy() {
        let empty = Restart::InEmptyLog(Offset::new(5));
        for (committed, log, expected) in [
            (Some(5), Some(5..9), &Restart::AtCommit),
            (Some(9), Some(5..9), &Restart::AtCommit),
            (Some(9), None, &Restart::AtCommit),
            (None, Some(5..5), &empty),
            (Some(4), Some(5..5), &empty),
            (None, Some(5..9), &Restart::ByPolicy),
            (None, None, &Restart::ByPolicy),
            (Some(4), Some(5..9), &Restart::ByPolicy),
            (Some(6), Some(5..5), &Restart::ByPolicy),
        ] {
            let log = log.map(|log: Range<i64>| Offset::new(log.start)..Offset::new(log.end));
            assert_eq!(
                &Restart::of(committed.map(Offset::new), log.as_ref()),
                expected,
                "{committed:?} {log:?}"
            );
        }
    }
}
