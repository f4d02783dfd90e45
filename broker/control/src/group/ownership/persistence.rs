//! Writes a group's changes to the registry.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use loggos_protocol::ids::MemberId;
use loggos_protocol::registry::record::Record;
use loggos_registry::{GroupChange, RegistryError, clock};

use super::group_coordinator::{Group, GroupCoordinator, IN_USE};
use crate::group::TopicNamePartition;
use crate::group::machine::GroupStateMachine;
use crate::group::offsets::committed::OffsetCache;
use crate::group::offsets::standalone_consumers::StandaloneConsumers;
use crate::group::record::{GroupRecordChange, Kind, PauseStage};

/// How long a group stays in memory after its last member has left, if it had been loaded for longer than
/// [`IN_USE`]. The reasons why members left are kept only in memory, and diagnostic tools can then still show
/// them after the application restarts.
const RESTART_GRACE: Duration = Duration::from_secs(600);

/// A guard for a registry write in flight. If the write fails or its request is cancelled, dropping the guard
/// forces a reload of the group from the registry.
struct UnconfirmedWriteGuard<'a>(Option<&'a OffsetCache>);

impl UnconfirmedWriteGuard<'_> {
    fn confirm(mut self) {
        self.0 = None;
    }
}

impl Drop for UnconfirmedWriteGuard<'_> {
    fn drop(&mut self) {
        if let Some(committed) = self.0 {
            committed.invalidate();
        }
    }
}

impl GroupCoordinator {
    /// Writes a change of a group to the registry: the group's own record (`head`), the changed members, and
    /// the znodes that name each partition's owner.
    pub(crate) async fn persist(
        &self,
        group: &mut Group,
        mut change: GroupRecordChange,
    ) -> Result<(), RegistryError> {
        let is_empty = group.machine.is_empty();
        change.head.empty_since = is_empty.then(|| group.head.empty_since.unwrap_or_else(clock::now));
        change.head.pause_end = group.head.pause_end;
        change.head.offsets_purged = group.head.offsets_purged;
        change.head.creator = group.head.creator.clone();
        // A rebalancing group has no assignments yet. The partitions' owners are written later, with the
        // assignments.
        let owners = if change.head.rebalancing { BTreeMap::new() } else { new_owners(group, &change) };
        let members =
            change.members.into_iter().map(|(id, record)| (id, record.map(|record| record.to_bytes())));
        let change_of_nodes =
            GroupChange { head: change.head.to_bytes(), members: members.collect(), owners };

        if let GroupStateMachine::Streams(state) = &mut group.machine {
            if let Some(topology) = state.take_new_topology() {
                group.nodes.stage_topology(Some(topology.to_vec()));
            }
        } else if group.head.kind == Kind::Streams {
            group.nodes.stage_topology(None);
        }

        let committed = Arc::clone(&group.committed);
        let unconfirmed = UnconfirmedWriteGuard(Some(&committed));
        // This write raises the version of the group's znode, on which offset writes are conditional. The
        // task that writes offsets takes this lock when its version check fails. So it waits for the new
        // version, and doesn't mistake the failure for a takeover by another broker.
        let _changing = committed.changing.lock().await;
        self.store.keep_group(&mut group.nodes, &change_of_nodes).await?;
        unconfirmed.confirm();

        if group.head.pause == PauseStage::Running && change.head.pause != PauseStage::Running {
            group.resets.forget_overridden();
        }

        if change.head.generation != group.head.generation {
            group.activity.rebalanced(clock::now());
        }
        if is_empty || change.head.pause != PauseStage::Running {
            group.activity.stop_consuming();
        }
        if !is_empty {
            group.outsiders = StandaloneConsumers::default();
        }
        let may_restart = is_empty && group.head.empty_since.is_none() && group.loaded_at.elapsed() > IN_USE;
        let grace = if may_restart { RESTART_GRACE } else { Duration::ZERO };
        group.head = change.head;
        group.is_empty_since_assumed = false;
        group.in_use_until = group.in_use_until.max(Instant::now() + grace);
        Ok(())
    }
}

/// The partitions' owners to write to the registry with `change`; `None` for a partition without an owner. In
/// a KIP-848 group only the changed members are examined, since there may be thousands of members, each
/// persisted separately.
fn new_owners(group: &Group, change: &GroupRecordChange) -> BTreeMap<TopicNamePartition, Option<MemberId>> {
    let mut owners: BTreeMap<TopicNamePartition, Option<MemberId>> = BTreeMap::new();
    let stays_consumer = change.head.kind == Kind::Consumer && group.head.kind == Kind::Consumer;
    match group.nodes.held_by(change.members.keys()) {
        Some(before) if stays_consumer => {
            owners.extend(before.map(|partition| (partition.clone(), None)));
            let now = group.machine.owners_among(change.members.keys());
            owners.extend(now.into_iter().map(|(partition, id)| (partition, Some(id))));
        }
        // Compare all partitions: start with no owner for each partition that has a stored owner, then fill
        // in the current owners.
        _ => {
            owners.extend(group.nodes.owned().map(|partition| (partition.clone(), None)));
            owners.extend(group.machine.owners().into_iter().map(|(partition, id)| (partition, Some(id))));
        }
    }
    owners
}
