//! The state machine of a group whose partitions the broker assigns (KIP-848). Members report their
//! subscription and owned partitions, and reconcile independently, without a group-wide barrier. Errors are
//! those of Kafka's coordinator in each state. Pure.
//!
//! During a migration the group also has classic members: see `conversion`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use loggos_protocol::ids::{MemberId, TopicId};
use loggos_protocol::kafka::error_code::ErrorCode;
use loggos_protocol::kafka::group_names::GroupState;
use regex::RegexBuilder;

use super::member::{ConsumerMember, ConsumerMemberState};
use super::new_members::NewMembers;
use crate::group::assignor::{AssignableTopics, Assignor, Subscriber, TopicIdPartition, TopicIdPartitionSet};
use crate::group::config::ConsumerLimits;
use crate::group::event::{CallingMember, INITIAL_EPOCH, next_epoch};
use crate::group::member_table::MemberTable;
use crate::group::record::PauseStage;
use crate::group::static_members::{check_instance, release_instance};

/// The most memory that a compiled subscription regex may take, in bytes.
const REGEX_BYTES: usize = 1 << 20;

/// The state machine of one consumer group (KIP-848), whose partitions the broker assigns. Holds the group's
/// members, epochs and target assignment, and each partition's current owner.
#[derive(Clone, Debug)]
pub struct ConsumerGroupState {
    pub limits: ConsumerLimits,
    pub epoch: i32,
    pub members: MemberTable<ConsumerMember>,
    /// Each static member's current member id, by its `group.instance.id`.
    pub(crate) static_members: BTreeMap<String, MemberId>,
    /// The group epoch for which `target` was computed. It catches up with the group epoch lazily, at a
    /// member's next request (KIP-1263).
    pub assignment_epoch: i32,
    pub(crate) assignment_interval: Duration,
    /// When the target assignment was last computed. The next computation waits for
    /// `consumer.assignment.interval.ms` from then; with `None` it doesn't wait.
    assigned_at: Option<Instant>,
    pub target: BTreeMap<MemberId, TopicIdPartitionSet>,
    /// Each partition's current owner. A member stays the owner until it confirms the revocation.
    pub(crate) owners: BTreeMap<TopicIdPartition, MemberId>,
    pub topics: Arc<AssignableTopics>,
    /// The members' subscription regexes, each with the topics that it currently matches.
    pub patterns: BTreeMap<String, BTreeSet<TopicId>>,
    pub(crate) new_members: NewMembers,
    pub(crate) pause: PauseStage,
}

impl ConsumerGroupState {
    pub fn new(limits: ConsumerLimits, epoch: i32, topics: Arc<AssignableTopics>) -> Self {
        Self {
            limits,
            epoch: epoch.max(INITIAL_EPOCH),
            members: MemberTable::default(),
            static_members: BTreeMap::new(),
            assignment_epoch: epoch.max(INITIAL_EPOCH),
            assignment_interval: Duration::ZERO,
            assigned_at: None,
            target: BTreeMap::new(),
            owners: BTreeMap::new(),
            topics,
            patterns: BTreeMap::new(),
            new_members: NewMembers::default(),
            pause: PauseStage::Running,
        }
    }

    /// Inserts a member with its target assignment.
    pub(crate) fn insert_member(&mut self, member: ConsumerMember, target: TopicIdPartitionSet) {
        if let Some(instance) = &member.profile.info.instance {
            self.static_members.insert(instance.clone(), member.id.clone());
        }
        self.owners.extend(member.holds().map(|topic_partition| (*topic_partition, member.id.clone())));
        if let Some(pattern) = &member.profile.regex
            && let Ok(found) = matching(pattern, &self.topics)
        {
            self.patterns.insert(pattern.clone(), found);
        }

        self.target.insert(member.id.clone(), target);
        self.members.insert(member.id.clone(), member);
    }

    pub fn members(&self) -> impl Iterator<Item = &ConsumerMember> {
        self.members.values()
    }

    /// The state's name as Kafka's tools show it.
    pub fn phase(&self) -> &'static str {
        let is_reconciled = |member: &ConsumerMember| {
            member.epoch == self.epoch && member.progress == ConsumerMemberState::Stable
        };
        match (self.members.is_empty(), self.members.values().all(is_reconciled)) {
            (true, _) => GroupState::Empty.name(),
            _ if self.assignment_epoch != self.epoch => GroupState::Assigning.name(),
            (false, true) => GroupState::Stable.name(),
            (false, false) => GroupState::Reconciling.name(),
        }
    }

    /// The assignor that most members prefer.
    pub fn assignor(&self) -> Assignor {
        let mut votes: BTreeMap<Assignor, usize> = BTreeMap::new();
        for member in self.members.values() {
            if let Some(preferred) = member.profile.assignor {
                *votes.entry(preferred).or_default() += 1;
            }
        }

        let most = votes.iter().max_by_key(|(assignor, count)| (**count, std::cmp::Reverse(**assignor)));
        most.map(|(assignor, _)| *assignor).unwrap_or_default()
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        self.members.next_deadline().into_iter().chain(self.new_members.due()).min()
    }

    /// Removes a member and releases its partitions.
    pub(crate) fn remove_member(&mut self, id: &MemberId) -> bool {
        let Some(member) = self.members.remove(id) else { return false };
        release_instance(&mut self.static_members, id, member.profile.info.instance.as_deref());

        for topic_partition in member.holds() {
            if self.owners.get(topic_partition) == Some(id) {
                self.owners.remove(topic_partition);
            }
        }
        self.target.remove(id);
        true
    }

    /// Bumps the group epoch, which calls for a new target assignment.
    pub(crate) fn bump_epoch(&mut self) {
        self.epoch = next_epoch(self.epoch);
        self.members.is_head_dirty = true;
        if self.assigned_at.is_some() && !self.is_target_complete() {
            // The old target assignment no longer gives every subscribed partition to a subscriber. So allow
            // a new assignment at once, without waiting for `consumer.assignment.interval.ms`.
            self.assigned_at = None;
        }
    }

    /// Whether the target assignment still gives every subscribed partition to a member that subscribes to
    /// it. If so, a new assignment could only improve the balance, and may wait.
    fn is_target_complete(&self) -> bool {
        let mut subscribed = BTreeSet::new();
        let mut assigned = 0;
        for member in self.members.values() {
            let topics = self.topics_of(member);
            for (topic, _) in self.target.get(&member.id).into_iter().flatten() {
                if !topics.contains(topic) {
                    return false;
                }
                assigned += 1;
            }
            subscribed.extend(topics);
        }

        assigned > 0 && assigned == subscribed.iter().map(|topic| self.topics.partitions(*topic)).sum::<i32>()
    }

    pub(crate) fn assign_if_due(&mut self, now: Instant) {
        let is_due = self.assigned_at.is_none_or(|at| now.duration_since(at) >= self.assignment_interval);
        if self.assignment_epoch != self.epoch && is_due {
            self.set_target(self.compute_target());
            self.assigned_at = Some(now);
        }
    }

    fn set_target(&mut self, target: BTreeMap<MemberId, TopicIdPartitionSet>) {
        self.assignment_epoch = self.epoch;
        for (id, assignment) in &target {
            if self.target.get(id) != Some(assignment) {
                self.members.dirty.insert(id.clone());
            }
        }
        self.target = target;
    }

    fn compute_target(&self) -> BTreeMap<MemberId, TopicIdPartitionSet> {
        if self.pause == PauseStage::Withholding {
            return self.members.keys().map(|id| (id.clone(), TopicIdPartitionSet::new())).collect();
        }

        let subscribers: Vec<Subscriber> = self
            .members
            .values()
            .map(|member| Subscriber {
                id: member.id.clone(),
                instance: member.profile.info.instance.clone(),
                topics: self.topics_of(member),
                previous: self.target.get(&member.id).cloned().unwrap_or_default(),
            })
            .collect();
        self.assignor().assign(&subscribers, &self.topics)
    }

    /// The existing topics that a member subscribes to.
    pub fn topics_of(&self, member: &ConsumerMember) -> BTreeSet<TopicId> {
        let mut found: BTreeSet<TopicId> =
            member.profile.names.iter().filter_map(|name| self.topics.id(name)).collect();
        if let Some(pattern) = &member.profile.regex {
            let matched = self.patterns.get(pattern).into_iter().flatten();
            found.extend(
                matched.filter(|topic| member.authorized.as_ref().is_none_or(|known| known.contains(topic))),
            );
        }
        found
    }

    /// Handles topics that were created, deleted or given more partitions, by updating the target assignment.
    pub(crate) fn set_topics(&mut self, topics: Arc<AssignableTopics>) {
        let changed = topics.changed_since(&self.topics);
        if changed.is_empty() {
            return;
        }

        self.topics = topics;
        let used: BTreeSet<&String> =
            self.members.values().filter_map(|member| member.profile.regex.as_ref()).collect();
        let patterns: Vec<String> = used.into_iter().cloned().collect();
        self.patterns = patterns
            .into_iter()
            .filter_map(|pattern| matching(&pattern, &self.topics).ok().map(|found| (pattern, found)))
            .collect();

        let mut profiles = self.members.values().map(|member| &member.profile);
        if profiles.any(|profile| profile.regex.is_some() || !profile.names.is_disjoint(&changed)) {
            self.refresh_target();
        }
    }

    /// Recomputes the target assignment now. If the result differs, adopts it and bumps the group epoch.
    pub(crate) fn refresh_target(&mut self) {
        let target = self.compute_target();
        if target != self.target {
            self.bump_epoch();
            self.set_target(target);
        }
    }

    /// Moves a member towards its target assignment.
    pub fn reconcile(&mut self, now: Instant, id: &MemberId, owned: Option<&TopicIdPartitionSet>) {
        self.assign_if_due(now);

        let empty = TopicIdPartitionSet::new();
        let target = self.target.get(id).unwrap_or(&empty);
        let Some(member) = self.members.get_mut(id) else { return };
        let owned_before: Vec<TopicIdPartition> = member.holds().copied().collect();
        if !member.reconcile(now, self.assignment_epoch, target, owned, &self.owners) {
            return;
        }

        for topic_partition in owned_before {
            self.owners.remove(&topic_partition);
        }
        for topic_partition in member.holds() {
            let before = self.owners.insert(*topic_partition, id.clone());
            assert!(
                before.is_none_or(|before| before == *id),
                "{topic_partition:?} was taken from its owner"
            );
        }
        self.members.dirty.insert(id.clone());
    }

    /// Removes the members whose session or revocation has timed out.
    pub(crate) fn tick(&mut self, now: Instant) {
        let expired = self.members.expired(now);
        for id in &expired {
            self.remove_member(id);
        }
        if !expired.is_empty() {
            self.bump_epoch();
        }
    }

    /// Validates the member epoch of an offset commit. A negative epoch means a standalone consumer, which
    /// may commit while the group is empty.
    pub fn may_commit(&mut self, now: Instant, caller: &CallingMember) -> ErrorCode {
        if caller.generation.raw() < 0 && self.members.is_empty() {
            return ErrorCode::NONE;
        }

        let Some(member) = self.members.get_mut(&caller.member) else { return ErrorCode::UNKNOWN_MEMBER_ID };
        if check_instance(&self.static_members, &caller.member, caller.instance.as_deref()).is_err() {
            return ErrorCode::FENCED_INSTANCE_ID;
        }

        if caller.generation.raw() == member.epoch {
            member.touch(now);
            return ErrorCode::NONE;
        }
        if member.classic.is_some() { ErrorCode::ILLEGAL_GENERATION } else { ErrorCode::STALE_MEMBER_EPOCH }
    }

    /// Validates the member of an OffsetFetch.
    pub fn may_fetch(&self, member: &MemberId, epoch: i32) -> ErrorCode {
        match self.members.get(member) {
            None => ErrorCode::UNKNOWN_MEMBER_ID,
            Some(member) if member.epoch != epoch => ErrorCode::STALE_MEMBER_EPOCH,
            Some(_) => ErrorCode::NONE,
        }
    }
}

#[derive(Debug, thiserror::Error)]
#[error("'{pattern}' is not a regular expression: {source}")]
pub struct InvalidPattern {
    pattern: String,
    source: regex::Error,
}

/// The topics whose whole name matches the subscription regex `pattern`.
pub(crate) fn matching(
    pattern: &str,
    topics: &AssignableTopics,
) -> Result<BTreeSet<TopicId>, InvalidPattern> {
    let regex = whole_name_regex(pattern)?;
    Ok(topics.names().filter(|(name, _)| regex.is_match(name.as_str())).map(|(_, id)| id).collect())
}

/// Compiles a client's RE2 pattern, which must match a name as a whole.
pub fn whole_name_regex(pattern: &str) -> Result<regex::Regex, InvalidPattern> {
    RegexBuilder::new(&format!("^(?:{})$", unquoted(pattern)))
        .size_limit(REGEX_BYTES)
        .build()
        .map_err(|source| InvalidPattern { pattern: pattern.to_owned(), source })
}

/// Rewrites each `\Q...\E` section of a regex as escaped literal text. RE2 supports such quoting and Java's
/// `Pattern.quote` writes it, but the `regex` crate lacks it.
fn unquoted(mut pattern: &str) -> String {
    let mut plain = String::new();
    while let Some((before, escaped)) = pattern.split_once('\\') {
        plain.push_str(before);
        let mut rest = escaped.chars();
        pattern = match rest.next() {
            Some('Q') => {
                let (quoted, after) = rest.as_str().split_once(r"\E").unwrap_or((rest.as_str(), ""));
                plain.push_str(&regex::escape(quoted));
                after
            }
            other => {
                plain.push('\\');
                plain.extend(other);
                rest.as_str()
            }
        };
    }
    plain + pattern
}

#[cfg(test)]
mod tests {
    use super::unquoted;

    #[test]
    fn quoted_parts_of_a_pattern_are_literal() {
        assert_eq!(unquoted(r"\Qa.b\E.*\Q+"), r"a\.b.*\+");
        for plain in [r"a\\Q.", r"\d+\.é", "ends\\"] {
            assert_eq!(unquoted(plain), plain);
        }
    }
}
