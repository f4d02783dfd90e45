//! An operator can pause a group, which takes the partitions from its running members, and then reset its
//! offsets. This module keeps the members' commits from undoing such a reset (decision 0085). Pure.
//!
//! Applications keep their positions from before a pause, and commit them during and after the pause. An
//! error would crash many applications, so such a commit is acknowledged and dropped. Dropping is safe
//! because the stored offset stays: each record before that offset was committed by the partition's owner, or
//! was skipped by the reset.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use loggos_protocol::ids::Offset;

use crate::group::TopicNamePartition;

/// How many consumer positions from before an offset reset are remembered per partition, to recognize commits
/// that would undo the reset. Each member of a group may keep committing a different position.
const OLD_POSITIONS_MAX: usize = 8;
/// The longest that an owner's commits are dropped while it doesn't fetch a reset offset. Some applications
/// have rebalance timeouts of days, and the lag of those that seek would be false for as long.
const FETCH_TIMEOUT_MAX: Duration = Duration::from_secs(300);

/// The partitions whose offsets an operator has reset while the group was paused (its members had no
/// partitions). Kept in memory only, so a group coordinator that takes a paused group over assumes that every
/// partition was reset.
#[derive(Debug, Default)]
pub(crate) struct PausedOffsetResets(BTreeMap<TopicNamePartition, PartitionReset>);

/// After an operator has reset a partition's offset: whether the member that owns the partition has read the
/// new offset with OffsetFetch.
#[derive(Debug, PartialEq, Eq)]
enum ResetFetchState {
    /// No member that owns the partition has read the new offset with OffsetFetch yet.
    Awaited {
        /// When a commit by the partition's owner was first acknowledged without being stored. From then the
        /// owner has its rebalance timeout to fetch the new offset; afterwards its commits are stored anyway.
        ///
        /// The timeout doesn't start at the assignment, because a member that is slow to poll owns the
        /// partition long before it commits or fetches. A later owner doesn't restart the timeout, or a job
        /// that rejoins for each run would never have a commit stored.
        first_dropped_at: Option<Instant>,
    },
    Fetched,
    /// The partition's owner has kept committing for its rebalance timeout without reading the new offset
    /// with OffsetFetch. The application evidently keeps its positions outside Kafka, so its commits are
    /// stored again.
    Ignored,
}

#[derive(Debug)]
struct PartitionReset {
    uptake: ResetFetchState,
    /// The partition's committed offset just before the operator's reset, if known.
    former: Option<Offset>,
    /// Positions that members may have kept from before the reset: the offsets of commits that were
    /// acknowledged but not stored, and the offsets that earlier resets replaced. The newest is last.
    old_positions: VecDeque<OldPosition>,
    /// The offset of the last commit that was acknowledged but not stored, although it was above the stored
    /// offset. Cleared when the partition's owner sends OffsetFetch.
    dropped_advance: Option<Offset>,
    /// The partition's stored offset at the time when a commit was last dropped (acknowledged but not
    /// stored). If the stored offset differs later, something else has moved it, and the old positions are
    /// forgotten.
    protected: Option<Offset>,
}

/// A consumer position that a member may have kept from before an offset reset, with the number of its
/// commits that were acknowledged but not stored.
#[derive(Clone, Copy, Debug)]
struct OldPosition {
    offset: Offset,
    dropped_commits: u8,
}

/// How the member that sends a commit relates to the partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CommitSender {
    /// The member still has the empty assignment that it got when an operator paused the group.
    Withheld,
    Owner,
    /// The member has got a normal assignment since the group was resumed, but doesn't own this partition.
    OtherMember,
}

/// A member's non-transactional commit for one partition that already has a committed offset.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MemberCommit {
    /// Whether the committing member owns the partition. `Owner` and `OtherMember` are treated differently
    /// only until the owner has [fetched the reset offset](PausedOffsetResets::awaits_fetch).
    pub sender: CommitSender,
    pub offset: Offset,
    pub stored: Offset,
    pub at: Instant,
    /// The member's `max.poll.interval.ms`, or what its client has in that place.
    pub rebalance_timeout: Duration,
}

impl PartitionReset {
    fn is_outdated(&self, offset: Offset) -> bool {
        self.former == Some(offset) || self.old_positions.iter().any(|old| old.offset == offset)
    }

    /// Whether more than one commit of `offset` was dropped (acknowledged but not stored). An application
    /// that periodically commits all its remembered positions causes such repeats.
    fn is_repeated(&self, offset: Offset) -> bool {
        self.old_positions.iter().any(|old| old.offset == offset && old.dropped_commits > 1)
    }

    /// Remembers `offset` as a position that a member may have kept from before the reset, and adds
    /// `dropped_commits` to the count of its commits that weren't stored. Evicts the oldest position if the
    /// list is full.
    fn remember(&mut self, offset: Offset, dropped_commits: u8) {
        let index = self.old_positions.iter().position(|old| old.offset == offset);
        let known = index.and_then(|index| self.old_positions.remove(index));
        let dropped_commits = known.map_or(0, |old| old.dropped_commits).saturating_add(dropped_commits);

        if self.old_positions.len() == OLD_POSITIONS_MAX {
            self.old_positions.pop_front();
        }
        self.old_positions.push_back(OldPosition { offset, dropped_commits });
    }

    fn note_dropped(&mut self, commit: MemberCommit) {
        self.remember(commit.offset, 1);
        self.protected = Some(commit.stored);

        if commit.offset > commit.stored {
            self.dropped_advance = Some(commit.offset);
        }
        if commit.sender == CommitSender::Owner
            && let ResetFetchState::Awaited { first_dropped_at } = &mut self.uptake
        {
            first_dropped_at.get_or_insert(commit.at);
        }
    }

    /// Forgets the members' positions from before the reset, so that commits of them are stored again. Called
    /// once the stored offset has moved on from the reset: a later commit of such a position is the
    /// application's own choice.
    fn forget_old_positions(&mut self) {
        self.former = None;
        self.old_positions.clear();
        self.dropped_advance = None;
        self.protected = None;
    }

    fn awaits_fetch(&self) -> bool {
        matches!(self.uptake, ResetFetchState::Awaited { .. })
    }

    /// Whether `commit` shows that the partition's owner ignores the reset: the owner still hasn't fetched
    /// the new offset, a rebalance timeout after its first commit was dropped. A member must poll within that
    /// time, and a poll fetches the offset unless the application has sought to a position of its own.
    fn is_ignored_by(&self, commit: MemberCommit) -> bool {
        let ResetFetchState::Awaited { first_dropped_at: Some(first_dropped_at) } = self.uptake else {
            return false;
        };

        let timeout = commit.rebalance_timeout.min(FETCH_TIMEOUT_MAX);
        commit.sender == CommitSender::Owner && commit.at >= first_dropped_at + timeout
    }

    fn is_undone_by(&self, commit: MemberCommit) -> bool {
        if commit.offset == commit.stored {
            return false;
        }
        if commit.sender == CommitSender::Withheld {
            return true;
        }
        if self.awaits_fetch() && !self.is_ignored_by(commit) {
            return true;
        }

        let is_advance = commit.offset > commit.stored;
        match self.uptake {
            // The owner has fetched the reset offset, and this commit is higher. After a reset backwards,
            // that may be real progress even if it equals a position from before the reset, since the replay
            // ends there. So drop only a position that the application has been committing repeatedly:
            // storing it would skip the replay at the next restart. If that position is the replay's true
            // end, dropping it only leaves lag until the next record.
            ResetFetchState::Fetched if is_advance => self.is_repeated(commit.offset),
            // This commit is below the stored offset. Drop it if it is a position from before the reset:
            // after a reset forwards, an application keeps committing its old position until it receives a
            // record.
            ResetFetchState::Fetched => self.is_outdated(commit.offset),
            // The owner never fetched the reset offset, so it keeps its own positions and has continued
            // reading. Its commits are current, so store them. Drop only a commit back to the very offset
            // that the reset replaced.
            ResetFetchState::Awaited { .. } | ResetFetchState::Ignored => {
                !is_advance && self.former == Some(commit.offset)
            }
        }
    }
}

impl PausedOffsetResets {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Records a partition's reset. `former` is the offset that the reset replaces, if known.
    pub(crate) fn note_reset(&mut self, partition: TopicNamePartition, former: Option<Offset>) {
        let uptake = ResetFetchState::Awaited { first_dropped_at: None };
        let mut reset = PartitionReset {
            uptake,
            former,
            old_positions: VecDeque::new(),
            dropped_advance: None,
            protected: None,
        };

        // If the partition was reset before, keep the positions from before that earlier reset too: a member
        // may still commit them.
        if let Some(earlier) = self.0.remove(&partition) {
            reset.old_positions = earlier.old_positions;
            if let Some(offset) = earlier.former {
                reset.remember(offset, 0);
            }
        }
        self.0.insert(partition, reset);
    }

    /// Notes that the member that owns a partition has read the partition's offset with OffsetFetch, and so
    /// knows of any reset.
    pub(crate) fn note_fetch(&mut self, partition: &TopicNamePartition) {
        if let Some(reset) = self.0.get_mut(partition) {
            reset.uptake = ResetFetchState::Fetched;
            reset.dropped_advance = None;
        }
    }

    /// Whether the partition's offset was reset, and its owner has yet to read the new offset with
    /// OffsetFetch. Until then, commits for the partition are acknowledged but not stored.
    pub(crate) fn awaits_fetch(&self, partition: &TopicNamePartition) -> bool {
        self.0.get(partition).is_some_and(PartitionReset::awaits_fetch)
    }

    /// Decides whether a member's commit must be acknowledged without being stored, because it would undo an
    /// operator's offset reset. Remembers the offset of such a commit.
    pub(crate) fn drops(&mut self, partition: &TopicNamePartition, commit: MemberCommit) -> bool {
        let Some(reset) = self.0.get_mut(partition) else { return false };

        // If the stored offset has moved since the last dropped commit, the positions from before the reset
        // no longer matter. Transactions, commits without a member and resets of a stopped group all move it
        // without calling this function.
        if reset.protected.is_some_and(|protected| protected != commit.stored) {
            reset.forget_old_positions();
        }

        if reset.is_undone_by(commit) {
            reset.note_dropped(commit);
            return true;
        }

        if reset.is_ignored_by(commit) {
            reset.uptake = ResetFetchState::Ignored;
        }

        if commit.offset != commit.stored {
            reset.forget_old_positions();
        }
        false
    }

    /// Whether `offset` is known as a position from before the partition's reset.
    pub(crate) fn is_outdated(&self, partition: &TopicNamePartition, offset: Offset) -> bool {
        self.0.get(partition).is_some_and(|reset| reset.is_outdated(offset))
    }

    /// Stops tracking a partition's offset reset once no commit can undo it: the owner has fetched the new
    /// offset, and no old position is remembered. Call only when no member still has the empty assignment
    /// from the group's pause.
    pub(crate) fn forget_if_settled(&mut self, partition: &TopicNamePartition) {
        let is_settled = |reset: &PartitionReset| {
            reset.uptake == ResetFetchState::Fetched
                && reset.former.is_none()
                && reset.old_positions.is_empty()
        };
        if self.0.get(partition).is_some_and(is_settled) {
            self.0.remove(partition);
        }
    }

    /// Stops tracking the offset resets that had no effect, because the partition's owner never fetched the
    /// new offset and has committed over it. Called when the group is next paused. Until then they stay
    /// [unfetched](Self::unfetched), so that the command that reset the offsets can warn of them.
    pub(crate) fn forget_overridden(&mut self) {
        self.0.retain(|_, reset| reset.uptake != ResetFetchState::Ignored || reset.former.is_some());
    }

    /// The partitions whose committed offset is stuck at a reset, because higher commits are acknowledged but
    /// not stored. Each comes with the last such commit's offset. `stored_offset` returns a partition's
    /// committed offset.
    pub(crate) fn dropped_advances(
        &self,
        stored_offset: impl Fn(&TopicNamePartition) -> Option<Offset>,
    ) -> impl Iterator<Item = (&TopicNamePartition, Offset)> {
        self.0.iter().filter_map(move |(partition, reset)| {
            let offset = reset.dropped_advance?;
            (stored_offset(partition) == reset.protected).then_some((partition, offset))
        })
    }

    /// The partitions whose offsets were reset, and whose owners have not read the new offset with
    /// OffsetFetch.
    pub(crate) fn unfetched(&self) -> impl Iterator<Item = &TopicNamePartition> {
        self.0
            .iter()
            .filter(|(_, reset)| reset.uptake != ResetFetchState::Fetched)
            .map(|(partition, _)| partition)
    }
}

#[cfg(test)]
mod tests {
    use loggos_protocol::ids::{PartitionId, TopicName};
    use proptest::prelude::*;

    use super::CommitSender::{OtherMember, Owner, Withheld};
    use super::*;

    /// A test fixture: one partition's resets and stored offset.
    struct Partition {
        resets: PausedOffsetResets,
        stored: i64,
        now: Instant,
        rebalance_timeout: Duration,
    }

    fn id() -> TopicNamePartition {
        (TopicName::new("t"), PartitionId::new(0))
    }

    impl Partition {
        fn at_10() -> Self {
            let rebalance_timeout = Duration::from_secs(15);
            Self { resets: PausedOffsetResets::default(), stored: 10, now: Instant::now(), rebalance_timeout }
        }

        fn reset_from_10_to(offset: i64) -> Self {
            let mut partition = Self::at_10();
            partition.reset_to(offset);
            partition
        }

        fn reset_to(&mut self, offset: i64) {
            self.resets.note_reset(id(), Some(Offset::new(self.stored)));
            self.stored = offset;
        }

        fn dropped_advance(&self) -> Option<i64> {
            let stored = Offset::new(self.stored);
            self.resets.dropped_advances(move |_| Some(stored)).next().map(|(_, offset)| offset.raw())
        }

        fn wait(&mut self, seconds: u64) {
            self.now += Duration::from_secs(seconds);
        }

        /// Sends a commit, and returns the stored offset afterwards.
        fn commit(&mut self, sender: CommitSender, offset: i64) -> i64 {
            let stored = Offset::new(self.stored);
            let commit = MemberCommit {
                sender,
                offset: Offset::new(offset),
                stored,
                at: self.now,
                rebalance_timeout: self.rebalance_timeout,
            };
            if !self.resets.drops(&id(), commit) {
                self.stored = offset;
            }
            self.stored
        }
    }

    #[test]
    fn a_rewind_holds_until_it_is_fetched_and_then_its_replay_is_committed() {
        let mut partition = Partition::reset_from_10_to(0);
        for (sender, offset) in
            [(Withheld, 10), (Withheld, 11), (OtherMember, 12), (OtherMember, 13), (Owner, 7), (Owner, 8)]
        {
            assert_eq!(partition.commit(sender, offset), 0);
        }

        partition.resets.note_fetch(&id());
        assert_eq!(partition.commit(Owner, 10), 10);
        assert_eq!(partition.commit(Withheld, 7), 10);
    }

    #[test]
    fn a_slow_loader_s_late_commit_is_dropped_and_its_replay_is_stored() {
        let mut partition = Partition::reset_from_10_to(0);
        assert_eq!(partition.commit(Withheld, 11), 0);
        partition.wait(300);
        assert_eq!(partition.commit(Owner, 12), 0);
        assert_eq!(partition.dropped_advance(), Some(12));

        partition.resets.note_fetch(&id());
        assert_eq!(partition.dropped_advance(), None);
        assert_eq!(partition.commit(Owner, 12), 12);
    }

    #[test]
    fn repeated_positions_are_dropped_after_the_fetch_until_the_partition_gets_another() {
        let mut partition = Partition::reset_from_10_to(0);
        for offset in [10, 8, 10, 8] {
            assert_eq!(partition.commit(Withheld, offset), 0);
        }

        partition.resets.note_fetch(&id());
        partition.resets.forget_if_settled(&id());
        partition.wait(3600);
        for offset in [8, 0, 10] {
            assert_eq!(partition.commit(Owner, offset), 0);
        }
        assert_eq!(partition.dropped_advance(), Some(10));

        assert_eq!(partition.commit(Owner, 3), 3);
        assert_eq!(partition.dropped_advance(), None);
        assert_eq!(partition.commit(Owner, 10), 10);
    }

    #[test]
    fn a_repeated_position_is_stored_once_a_tool_has_set_another_offset() {
        let mut partition = Partition::reset_from_10_to(0);
        assert_eq!(partition.commit(Withheld, 10), 0);
        assert_eq!(partition.commit(Withheld, 10), 0);
        partition.resets.note_fetch(&id());
        assert_eq!(partition.commit(Owner, 10), 0);

        // Simulate a tool that sets the offset to 5 while the group has no members. That changes the stored
        // offset without telling `resets`.
        partition.stored = 5;
        assert_eq!(partition.dropped_advance(), None);
        assert_eq!(partition.commit(Owner, 10), 10);
    }

    #[test]
    fn skips_hold_until_the_application_has_read_on() {
        let mut partition = Partition::reset_from_10_to(11);
        partition.resets.note_fetch(&id());
        assert_eq!(partition.commit(Owner, 10), 11);
        assert_eq!(partition.dropped_advance(), None);

        partition.reset_to(12);
        partition.resets.note_fetch(&id());
        partition.resets.forget_if_settled(&id());
        assert_eq!(partition.commit(Owner, 10), 12);

        assert_eq!(partition.commit(Owner, 13), 13);
        partition.resets.forget_if_settled(&id());
        assert!(partition.resets.is_empty());
        assert_eq!(partition.commit(Owner, 10), 10);
    }

    #[test]
    fn an_owner_that_never_fetches_has_its_commit_stored_after_the_timeout() {
        let mut partition = Partition::reset_from_10_to(0);
        assert_eq!(partition.commit(Owner, 11), 0);
        partition.wait(14);
        assert_eq!(partition.commit(Owner, 11), 0);

        partition.wait(1);
        assert_eq!(partition.commit(OtherMember, 12), 0);
        assert_eq!(partition.commit(Owner, 11), 11);
        assert_eq!(partition.commit(OtherMember, 12), 12);
        assert_eq!(partition.resets.unfetched().count(), 1);

        // The group is paused again, and this time no offset is reset. So a commit during that pause is
        // stored.
        partition.resets.forget_overridden();
        assert_eq!(partition.commit(Withheld, 13), 13);
    }

    #[test]
    fn the_timeout_is_the_member_s_rebalance_timeout_up_to_five_minutes() {
        for (rebalance_timeout, timeout) in [(5, 5), (60, 60), (300, 300), (86_400, 300)] {
            let mut partition = Partition::reset_from_10_to(0);
            partition.rebalance_timeout = Duration::from_secs(rebalance_timeout);
            assert_eq!(partition.commit(Owner, 11), 0);

            partition.wait(timeout - 1);
            assert_eq!(partition.commit(Owner, 12), 0);
            partition.wait(1);
            assert_eq!(partition.commit(Owner, 13), 13);
        }
    }

    #[test]
    fn a_position_that_an_owner_has_reached_after_a_skip_is_stored_after_the_timeout() {
        let mut partition = Partition::reset_from_10_to(20);
        assert_eq!(partition.commit(Owner, 12), 20);

        partition.wait(15);
        assert_eq!(partition.commit(Owner, 12), 12);
    }

    #[test]
    fn each_reset_begins_the_timeout_anew() {
        let mut partition = Partition::reset_from_10_to(0);
        assert_eq!(partition.commit(Owner, 11), 0);
        partition.wait(60);

        partition.reset_to(1);
        assert_eq!(partition.commit(Owner, 11), 1);
    }

    #[test]
    fn the_old_position_of_a_skip_is_dropped_also_after_the_timeout() {
        let mut partition = Partition::reset_from_10_to(11);
        assert_eq!(partition.commit(Owner, 10), 11);
        partition.wait(60);
        assert_eq!(partition.commit(Owner, 10), 11);
        assert_eq!(partition.commit(Owner, 11), 11);
        assert!(!partition.resets.awaits_fetch(&id()));
        assert_eq!(partition.commit(Owner, 10), 11);
    }

    #[test]
    fn without_a_reset_no_commit_is_dropped() {
        let mut partition = Partition::at_10();
        assert_eq!(partition.commit(Withheld, 7), 7);
        assert_eq!(partition.commit(Withheld, 12), 12);
    }

    proptest! {
        #[test]
        fn only_an_owner_after_the_timeout_moves_an_unfetched_offset(
            commits in prop::collection::vec((prop::sample::select(vec![Withheld, Owner, OtherMember]), 1..20_i64, 0..4_u64), 0..30),
        ) {
            let mut partition = Partition::reset_from_10_to(0);

            let mut seconds = 0;
            let mut first_of_owner = None;
            for (sender, offset, pause) in commits {
                partition.wait(pause);
                seconds += pause;

                let stored = partition.commit(sender, offset);
                if sender == Owner && seconds >= *first_of_owner.get_or_insert(seconds) + 15 {
                    prop_assert_eq!(stored, offset);
                    break;
                }
                prop_assert_eq!(stored, 0);
            }
        }
    }
}
