//! Limits the number of committed offsets and of share partitions. Every coordination server holds the
//! registry in memory, so each broker may store only a bounded share. A limit rejects new entries, and never
//! removes existing entries (decision 0057).

use loggos_config::offsets_limit::{BrokerLimits, CoordinatorMemory};
use loggos_protocol::ids::GroupId;
use loggos_protocol::internal::COPIED_PREFIX;
use loggos_protocol::kafka::ErrorCode;

use super::group_coordinator::{Group, GroupCoordinator};
use crate::group::offsets::committed::OffsetsByPartition;
use crate::group::usage_by_user::{GroupCreator, UsageByUser};

loggos_metrics::declare! {
    pub(super) GROUP_COMMITS_REFUSED_TOTAL: Counter(Count) = "loggos_group_commits_refused_total",
        "Offset commits that were rejected at loggos.group.offsets.max";
}

/// The mirror stores its progress as group offsets but works without them, so these offsets may fill only
/// this percentage of the limit.
const MIRROR_RECORDS_PERCENT: usize = 80;

/// The group that wants to add offsets or share partitions beyond the limit.
#[derive(Clone, Copy, Debug)]
enum Applicant<'a> {
    /// A group that has offsets already, and that a rejection would leave with only some of its positions.
    GroupWithOffsets,
    GroupOf(&'a GroupCreator),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RoomError {
    Full,
    /// This broker is still loading groups that it has taken over, so the user with the most entries is not
    /// known yet.
    NotYetCounted,
}

impl RoomError {
    const fn code(self, when_full: ErrorCode) -> ErrorCode {
        match self {
            Self::Full => when_full,
            Self::NotYetCounted => ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
        }
    }
}

/// Decides whether `added` offsets or share partitions may exceed the limit. A reserve of a tenth is open to
/// all groups except new groups of the user with the most entries. So a user who creates groups in a loop
/// blocks nobody else.
fn admit_beyond_limit(
    held: &UsageByUser,
    are_all_counted: bool,
    applicant: Applicant<'_>,
    added: usize,
    limit: usize,
) -> Result<(), RoomError> {
    if held.total() + added > limit.saturating_add(limit / 10) {
        return Err(RoomError::Full);
    }

    match applicant {
        Applicant::GroupWithOffsets => Ok(()),
        Applicant::GroupOf(_) if !are_all_counted => Err(RoomError::NotYetCounted),
        Applicant::GroupOf(creator) if held.largest(creator) == creator => Err(RoomError::Full),
        Applicant::GroupOf(_) => Ok(()),
    }
}

impl GroupCoordinator {
    pub(super) fn limits(&self) -> BrokerLimits {
        let brokers = self.metadata.view().group_coordinators().count();
        let memory = *self.coordinator_memory.lock();
        BrokerLimits::new(&(self.configs)(), brokers, memory)
    }

    /// Lets the default limit of offsets follow the memory of the smallest coordination server.
    pub fn set_coordinator_memory(&self, memory: CoordinatorMemory) {
        *self.coordinator_memory.lock() = memory;
        self.set_gauges();
    }

    /// The number of committed offsets in this broker's groups, and this broker's share of the limit.
    pub fn offset_usage(&self) -> (usize, usize) {
        let limit = self.limits().offsets;

        let inventory = self.inventory.lock();
        (inventory.offsets.total() + self.loaded_offsets.lock().total(), limit)
    }

    /// Checks that a share group of `creator` may get `added` more partitions.
    ///
    /// # Errors
    /// `GROUP_MAX_SIZE_REACHED`, which is fatal for the member; `COORDINATOR_LOAD_IN_PROGRESS`.
    pub(crate) fn check_room_for_shares(
        &self,
        creator: &GroupCreator,
        added: usize,
    ) -> Result<(), ErrorCode> {
        let limit = self.limits().share_partitions;
        if self.share_partition_count() + added <= limit {
            return Ok(());
        }

        let inventory = self.inventory.lock();
        let held = inventory.share_partitions.plus(&self.loaded_shares.lock());
        admit_beyond_limit(&held, inventory.is_complete, Applicant::GroupOf(creator), added, limit)
            .map_err(|error| error.code(ErrorCode::GROUP_MAX_SIZE_REACHED))
    }

    /// Checks that a locked group may get offsets in those partitions of `changed` that have none yet.
    ///
    /// # Errors
    /// `INVALID_COMMIT_OFFSET_SIZE`; `COORDINATOR_LOAD_IN_PROGRESS`.
    pub(super) fn check_room_for_offsets(
        &self,
        id: &GroupId,
        group: &Group,
        changed: &OffsetsByPartition,
    ) -> Result<(), ErrorCode> {
        let full = ErrorCode::INVALID_COMMIT_OFFSET_SIZE;
        let added = changed.keys().filter(|partition| !group.committed.contains(partition)).count();
        if added == 0 {
            return Ok(());
        }

        let (count, limit) = self.offset_usage();
        if id.as_str().starts_with(COPIED_PREFIX) {
            // The mirror logs its own warning, and no consumer's position is at stake, so don't count the
            // rejection in the metric that raises an alert.
            let fits = count + added <= limit.saturating_mul(MIRROR_RECORDS_PERCENT) / 100;
            return if fits { Ok(()) } else { Err(full) };
        }
        if count + added <= limit {
            return Ok(());
        }

        let applicant = if group.committed.len() > 0 {
            Applicant::GroupWithOffsets
        } else {
            Applicant::GroupOf(&group.head.creator)
        };
        let inventory = self.inventory.lock();
        let held = inventory.offsets.plus(&self.loaded_offsets.lock());
        let admitted = admit_beyond_limit(&held, inventory.is_complete, applicant, added, limit);

        if admitted == Err(RoomError::Full) {
            GROUP_COMMITS_REFUSED_TOTAL.increment(1);
        }
        admitted.map_err(|error| error.code(full))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FULL: Result<(), RoomError> = Err(RoomError::Full);

    fn user(name: &str) -> GroupCreator {
        GroupCreator::from(Some(name.to_owned()))
    }

    fn holdings(counts: &[(&str, usize)]) -> UsageByUser {
        let mut holdings = UsageByUser::default();
        for (name, count) in counts {
            holdings.add(&user(name), *count);
        }
        holdings
    }

    #[test]
    fn all_but_the_largest_holder_get_a_tenth_more() {
        let held = holdings(&[("most", 60), ("less", 40)]);
        let admit =
            |name, added| admit_beyond_limit(&held, true, Applicant::GroupOf(&user(name)), added, 100);
        assert_eq!([admit("most", 1), admit("less", 10), admit("new", 10)], [FULL, Ok(()), Ok(())]);
        assert_eq!([admit("less", 11), admit("new", 11)], [FULL, FULL]);

        let nobody = GroupCreator::default();
        assert_eq!(
            admit_beyond_limit(&UsageByUser::default(), true, Applicant::GroupOf(&nobody), 101, 100),
            FULL
        );
    }

    #[test]
    fn a_group_with_offsets_gets_the_tenth_whoever_holds_most() {
        let held = holdings(&[("most", 100)]);
        let admit = |added| admit_beyond_limit(&held, false, Applicant::GroupWithOffsets, added, 100);
        assert_eq!([admit(10), admit(11)], [Ok(()), FULL]);
    }

    #[test]
    fn a_group_that_may_get_the_tenth_retries_during_a_takeover() {
        let held = holdings(&[("most", 100)]);
        let admit = |added| admit_beyond_limit(&held, false, Applicant::GroupOf(&user("new")), added, 100);
        assert_eq!([admit(10), admit(11)], [Err(RoomError::NotYetCounted), FULL]);
    }
}
