//! Limits the committed offsets and the share partitions. They are stored in the registry (the
//! cluster's metadata in ZooKeeper), which every ZooKeeper server holds in memory. So each broker's groups
//! may store only that broker's part of a cluster-wide limit. A limit rejects new entries, and never removes
//! existing entries (decision 0057).

use loggos_config::offset_usage::OffsetUsage;
use loggos_config::offsets_limit::{AvailableMemory, BrokerLimits};
use loggos_protocol::ids::GroupId;
use loggos_protocol::internal::COPIED_PREFIX;
use loggos_protocol::kafka::ErrorCode;

use super::admission::{Applicant, Room, RoomError};
use super::group_coordinator::{Group, GroupCoordinator};
use crate::group::offsets::committed::OffsetList;
use crate::group::usage_by_user::{GroupCreator, GroupUsage};

loggos_metrics::declare! {
    pub(super) GROUP_COMMITS_REFUSED_TOTAL: Counter(Count) = "loggos_group_commits_refused_total",
        "Offset commits that were rejected at loggos.group.offsets.max";
}

const fn code_of(error: RoomError, when_full: ErrorCode) -> ErrorCode {
    match error {
        RoomError::Full => when_full,
        RoomError::NotYetCounted => ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
    }
}

impl GroupCoordinator {
    /// This broker's parts of the cluster-wide limit `loggos.group.offsets.max`.
    pub fn limits(&self) -> BrokerLimits {
        let brokers = self.metadata.view().group_coordinators().count();
        let memory = *self.memory.lock();
        BrokerLimits::new(&(self.configs)(), brokers, memory)
    }

    /// Records the memory from which the default limit of offsets is derived.
    pub fn set_memory(&self, memory: AvailableMemory) {
        *self.memory.lock() = memory;
        self.set_gauges();
    }

    /// The committed offsets in this broker's groups.
    pub fn offset_usage(&self) -> OffsetUsage {
        let inventory = self.inventory.lock();
        inventory.offsets.total() + self.loaded_offsets.lock().total()
    }

    /// The share partitions in this broker's groups. They have a limit separate from that of committed
    /// offsets, so that share groups can't keep consumer groups from committing.
    pub(super) fn share_partition_usage(&self) -> OffsetUsage {
        let inventory = self.inventory.lock();
        inventory.share_partitions.total() + self.loaded_shares.lock().total()
    }

    /// Checks that the `added` share partitions fit into this broker's limit. `creator` is the user who
    /// created the share group.
    ///
    /// # Errors
    /// `GROUP_MAX_SIZE_REACHED`, which is fatal for the member; `COORDINATOR_LOAD_IN_PROGRESS`.
    pub(crate) fn check_room_for_shares(
        &self,
        creator: &GroupCreator,
        added: OffsetUsage,
    ) -> Result<(), ErrorCode> {
        let limits = self.limits();
        let inventory = &mut *self.inventory.lock();
        let loaded = self.loaded_shares.lock();

        let is_counting = !inventory.is_complete || limits.is_provisional;
        let room = Room {
            limit: limits.share_partitions,
            loaded: &loaded,
            unloaded: &inventory.share_partitions,
            admitted_early: is_counting.then_some(&mut inventory.shares_admitted_early),
        };
        room.admit(Applicant::GroupOf(creator), added)
            .map_err(|error| code_of(error, ErrorCode::GROUP_MAX_SIZE_REACHED))
    }

    /// Checks that a commit of `changed` fits into this broker's limit of committed offsets. Only partitions
    /// for which the group has no offset yet count, and without any the result is `None`.
    ///
    /// The result holds their room against concurrent commits. Drop it just before the commit is queued,
    /// since the group's cache counts them from then on.
    ///
    /// # Errors
    /// `INVALID_COMMIT_OFFSET_SIZE`; `COORDINATOR_LOAD_IN_PROGRESS`.
    pub(super) fn reserve_offsets(
        &self,
        id: &GroupId,
        group: &Group,
        changed: &OffsetList,
    ) -> Result<Option<GroupUsage>, ErrorCode> {
        let added = group.committed.growth(changed);
        if added.count == 0 {
            return Ok(None);
        }

        let is_of_mirror = id.as_str().starts_with(COPIED_PREFIX);
        let applicant = if is_of_mirror {
            Applicant::MirrorRecords
        } else if group.committed.usage().count > 0 {
            Applicant::GroupWithOffsets
        } else {
            Applicant::GroupOf(&group.head.creator)
        };

        let limits = self.limits();
        // `inventory` stays locked until the room is reserved, so no two commits get the same room.
        let inventory = &mut *self.inventory.lock();
        let is_counting = !inventory.is_complete || limits.is_provisional;
        let admitted = Room {
            limit: limits.offsets,
            loaded: &self.loaded_offsets.lock(),
            unloaded: &inventory.offsets,
            admitted_early: is_counting.then_some(&mut inventory.offsets_admitted_early),
        }
        .admit(applicant, added);

        // A mirror's rejection raises no alert: the mirror logs its own warning, and no consumer's position
        // is at stake.
        if admitted == Err(RoomError::Full) && !is_of_mirror {
            GROUP_COMMITS_REFUSED_TOTAL.increment(1);
        }
        admitted.map_err(|error| code_of(error, ErrorCode::INVALID_COMMIT_OFFSET_SIZE))?;

        let mut reserved = GroupUsage::new(&self.loaded_offsets, group.head.creator.clone());
        reserved.set(added);
        Ok(Some(reserved))
    }
}
