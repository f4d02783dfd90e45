//! The partitions that were reset under a pause, and the commits that would undo that (decision 0085). Pure.
//!
//! Applications keep positions from before a pause, and commit them during it and after it. An error would
//! end many of them, so such a commit is acknowledged and dropped. That is safe because the stored offset
//! stays: each record before it was committed by the partition's owner, or was named by the reset.

use std::collections::BTreeMap;

use loggos_protocol::ids::{MemberId, Offset};

use crate::group::TopicNamePartition;

/// Kept in memory only. A coordinator that takes a paused group over assumes a reset of every partition.
#[derive(Debug, Default)]
pub(crate) struct Resets(BTreeMap<TopicNamePartition, PartitionReset>);

/// Whether the partition's next owner has taken up the new offset.
#[derive(Debug, PartialEq, Eq)]
enum Uptake {
    /// It has not fetched it yet. This is the last commit of a member that has its assignment again.
    Awaited(Option<(MemberId, Offset)>),
    Fetched,
    /// It reads on without having fetched it, from a position of its own.
    Ignored,
}

#[derive(Debug)]
struct PartitionReset {
    uptake: Uptake,
    /// The offset that the reset has replaced.
    former: Option<Offset>,
    /// The offset of the last commit that was dropped.
    dropped: Option<Offset>,
}

/// A member's plain commit in one partition, which has a committed offset.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MemberCommit<'a> {
    pub member: &'a MemberId,
    /// Whether the member still has the empty assignment of a pause.
    pub is_withheld: bool,
    pub offset: Offset,
    pub stored: Offset,
}

impl PartitionReset {
    fn is_outdated(&self, offset: Offset) -> bool {
        self.former == Some(offset) || self.dropped == Some(offset)
    }

    fn is_undone_by(&mut self, commit: MemberCommit<'_>) -> bool {
        if commit.is_withheld {
            return true;
        }

        if let Uptake::Awaited(last) = &mut self.uptake {
            // An application that seeks to its own positions never fetches the offset. It shows by moving.
            let has_moved = last
                .as_ref()
                .is_some_and(|(member, offset)| member == commit.member && *offset != commit.offset);
            if !has_moved {
                *last = Some((commit.member.clone(), commit.offset));
                return true;
            }
            self.uptake = Uptake::Ignored;
        }

        // After a skip, an application repeats its old position until it gets a record. After a rewind, the
        // same commit may be the end of the replay, and must be stored.
        commit.offset < commit.stored && self.is_outdated(commit.offset)
    }
}

impl Resets {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Notes a reset, and the offset that it replaces if that is known.
    pub(crate) fn note_reset(&mut self, partition: TopicNamePartition, former: Option<Offset>) {
        // A member may still repeat its position from before an earlier reset.
        let dropped = self.0.get(&partition).and_then(|earlier| earlier.dropped.or(earlier.former));
        self.0.insert(partition, PartitionReset { uptake: Uptake::Awaited(None), former, dropped });
    }

    /// Notes that a partition's owner has fetched its offset.
    pub(crate) fn note_fetch(&mut self, partition: &TopicNamePartition) {
        if let Some(reset) = self.0.get_mut(partition) {
            reset.uptake = Uptake::Fetched;
        }
    }

    /// Whether a commit is to be dropped, because it would undo a reset.
    pub(crate) fn drops(&mut self, partition: &TopicNamePartition, commit: MemberCommit<'_>) -> bool {
        let Some(reset) = self.0.get_mut(partition) else { return false };
        if commit.offset == commit.stored {
            return false;
        }

        if reset.is_undone_by(commit) {
            reset.dropped = Some(commit.offset);
            return true;
        }

        // The group has moved on, so a later commit of an old position is the application's own rewind.
        reset.former = None;
        reset.dropped = None;
        false
    }

    /// Whether `offset` is known as a position from before the partition's reset.
    pub(crate) fn is_outdated(&self, partition: &TopicNamePartition, offset: Offset) -> bool {
        self.0.get(partition).is_some_and(|reset| reset.is_outdated(offset))
    }

    /// Forgets a reset that guards against nothing any more. No member may have a pause's empty assignment.
    pub(crate) fn forget_if_settled(&mut self, partition: &TopicNamePartition) {
        let is_settled = |reset: &PartitionReset| {
            reset.uptake == Uptake::Fetched && reset.former.is_none() && reset.dropped.is_none()
        };
        if self.0.get(partition).is_some_and(is_settled) {
            self.0.remove(partition);
        }
    }

    /// The partitions whose new offsets no owner has fetched.
    pub(crate) fn unfetched(&self) -> impl Iterator<Item = &TopicNamePartition> {
        self.0.iter().filter(|(_, reset)| reset.uptake != Uptake::Fetched).map(|(partition, _)| partition)
    }
}

#[cfg(test)]
mod tests {
    use loggos_protocol::ids::{PartitionId, TopicName};

    use super::*;

    /// One partition, with its stored offset.
    struct Partition {
        resets: Resets,
        stored: i64,
    }

    fn id() -> TopicNamePartition {
        (TopicName::new("t"), PartitionId::new(0))
    }

    impl Partition {
        fn reset_from_10_to(offset: i64) -> Self {
            let mut partition = Self { resets: Resets::default(), stored: 10 };
            partition.reset_to(offset);
            partition
        }

        fn reset_to(&mut self, offset: i64) {
            self.resets.note_reset(id(), Some(Offset::new(self.stored)));
            self.stored = offset;
        }

        /// Returns the stored offset afterwards.
        fn commit(&mut self, member: &str, is_withheld: bool, offset: i64) -> i64 {
            let member = &MemberId::from(member);
            let stored = Offset::new(self.stored);
            let commit = MemberCommit { member, is_withheld, offset: Offset::new(offset), stored };
            if !self.resets.drops(&id(), commit) {
                self.stored = offset;
            }
            self.stored
        }
    }

    #[test]
    fn a_rewind_holds_until_it_is_fetched_and_then_its_replay_is_committed() {
        let mut partition = Partition::reset_from_10_to(0);
        for (member, is_withheld, offset) in
            [("a", true, 10), ("a", true, 11), ("a", false, 10), ("b", false, 7), ("a", false, 10)]
        {
            assert_eq!(partition.commit(member, is_withheld, offset), 0);
        }

        partition.resets.note_fetch(&id());
        assert_eq!(partition.commit("a", false, 10), 10);
        assert_eq!(partition.commit("b", true, 7), 10);
    }

    #[test]
    fn skips_hold_until_the_application_has_read_on() {
        let mut partition = Partition::reset_from_10_to(11);
        partition.resets.note_fetch(&id());
        assert_eq!(partition.commit("a", false, 10), 11);

        partition.reset_to(12);
        partition.resets.note_fetch(&id());
        partition.resets.forget_if_settled(&id());
        assert_eq!(partition.commit("a", false, 10), 12);

        assert_eq!(partition.commit("a", false, 13), 13);
        partition.resets.forget_if_settled(&id());
        assert!(partition.resets.is_empty());
        assert_eq!(partition.commit("a", false, 10), 10);
    }

    #[test]
    fn an_application_that_never_fetches_is_heard_once_it_moves() {
        let mut partition = Partition::reset_from_10_to(0);
        assert_eq!(partition.commit("a", false, 11), 0);
        assert_eq!(partition.commit("a", false, 12), 12);
        assert_eq!(partition.commit("a", false, 13), 13);
        assert_eq!(partition.resets.unfetched().count(), 1);
    }

    #[test]
    fn without_a_reset_no_commit_is_dropped() {
        let mut partition = Partition { resets: Resets::default(), stored: 10 };
        assert_eq!(partition.commit("a", true, 7), 7);
        assert_eq!(partition.commit("a", true, 12), 12);
    }
}
