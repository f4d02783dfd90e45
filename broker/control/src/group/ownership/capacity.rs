//! Limits the number of committed offsets and of share partitions. They are stored in the registry (the
//! cluster's metadata in ZooKeeper), which every ZooKeeper server holds in memory. So each broker's groups
//! may store only that broker's part of a cluster-wide limit. A limit rejects new entries, and never removes
//! existing entries (decision 0057).

use loggos_config::offsets_limit::{BrokerLimits, CoordinatorMemory};
use loggos_protocol::ids::GroupId;
use loggos_protocol::internal::COPIED_PREFIX;
use loggos_protocol::kafka::ErrorCode;

use super::group_coordinator::{Group, GroupCoordinator};
use crate::group::offsets::committed::OffsetList;
use crate::group::usage_by_user::{GroupCreator, UsageByUser};

loggos_metrics::declare! {
    pub(super) GROUP_COMMITS_REFUSED_TOTAL: Counter(Count) = "loggos_group_commits_refused_total",
        "Offset commits that were rejected at loggos.group.offsets.max";
}

/// A mirror of another cluster records the offsets that it has copied in internal groups, but also works
/// without them. So those groups get new offsets only while the broker is below this percentage of its limit
/// of committed offsets.
const MIRROR_RECORDS_PERCENT: usize = 80;

/// The group that asks to add offsets or share partitions although the broker has reached its limit.
#[derive(Clone, Copy, Debug)]
enum Applicant<'a> {
    /// A group that already has some committed offsets. Rejecting its other partitions would leave it with
    /// only some of its positions.
    GroupWithOffsets,
    GroupOf(&'a GroupCreator),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RoomError {
    Full,
    /// This broker is still loading groups that it has taken over, so it doesn't know yet which user's groups
    /// have the most offsets or share partitions.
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

/// Decides whether a group may add `added` offsets or share partitions although that exceeds `limit`. A
/// reserve of 10% above the limit is open to all groups, except new groups of the user who has the most
/// entries in `held`. So a user who creates groups in a loop blocks nobody else.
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

    /// Records the memory size of the smallest ZooKeeper-protocol server. Those servers keep all committed
    /// offsets in memory, so the default limit of offsets is derived from that size.
    pub fn set_coordinator_memory(&self, memory: CoordinatorMemory) {
        *self.coordinator_memory.lock() = memory;
        self.set_gauges();
    }

    /// The number of committed offsets in this broker's groups, and this broker's part of the cluster-wide
    /// limit `loggos.group.offsets.max`.
    pub fn offset_usage(&self) -> (usize, usize) {
        let limit = self.limits().offsets;

        let inventory = self.inventory.lock();
        (inventory.offsets.total() + self.loaded_offsets.lock().total(), limit)
    }

    /// Checks that `added` more share partitions fit into this broker's limit. `creator` is the user who
    /// created the share group.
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

    /// Checks that a commit of `changed` fits into this broker's limit of committed offsets. Only partitions
    /// for which the group has no offset yet count.
    ///
    /// # Errors
    /// `INVALID_COMMIT_OFFSET_SIZE`; `COORDINATOR_LOAD_IN_PROGRESS`.
    pub(super) fn check_room_for_offsets(
        &self,
        id: &GroupId,
        group: &Group,
        changed: &OffsetList,
    ) -> Result<(), ErrorCode> {
        let full = ErrorCode::INVALID_COMMIT_OFFSET_SIZE;
        let added = changed.iter().filter(|(partition, _)| !group.committed.contains(partition)).count();
        if added == 0 {
            return Ok(());
        }

        let (count, limit) = self.offset_usage();
        if id.as_str().starts_with(COPIED_PREFIX) {
            // This internal group records the progress of a mirror of another cluster, and gets a lower
            // limit. A rejection isn't counted in the metric that raises an alert: the mirror logs its own
            // warning, and no consumer's position is at stake.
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
