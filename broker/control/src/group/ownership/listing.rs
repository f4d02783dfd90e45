//! Serves ListGroups and DescribeGroups. For an empty group that was dropped from memory, the response is
//! built from the small summary that was kept. So admin tools don't cause every group to be loaded.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use loggos_boxed::boxed;
use loggos_protocol::ids::GroupId;
use loggos_protocol::kafka::ErrorCode;

use super::group_coordinator::{GroupCoordinator, code_of};
use crate::group::classic::state::ClassicPhase;
use crate::group::machine::GroupStateMachine;
use crate::group::member_run;
use crate::group::record::Kind;

/// How many groups without members are included in the periodic measurement of consumer lag. The most
/// recently used are chosen.
const SAMPLED_EMPTY_MAX: usize = 1000;
/// Measuring the lag of an offset takes about 1.5 kB, which the limit of offsets doesn't count. So the empty
/// groups get one sampled offset for each so many bytes of the broker's memory.
const MEMORY_PER_SAMPLED_OFFSET: u64 = 16 << 10;
/// The most empty streams groups that are included in the periodic measurement of consumer lag although they
/// aren't in memory. Each measurement must load such a group from the registry.
const SAMPLED_STREAMS_MAX: usize = 32;
/// How often the periodic measurement of consumer lag lists all groups in the registry, once more than
/// [`SAMPLED_EMPTY_MAX`] empty groups have been dropped from memory. Only this listing finds the member-run
/// groups, which have no coordinator.
const LIST_INTERVAL: Duration = Duration::from_secs(300);

pub struct GroupSnapshot {
    /// Whether the group is stored in the registry, or has state in memory because a member has joined or is
    /// joining.
    pub exists: bool,
    pub machine: GroupStateMachine,
}

/// A group in a ListGroups response.
pub struct GroupListing {
    pub kind: Kind,
    pub state: &'static str,
    pub protocol_type: String,
}

impl GroupCoordinator {
    /// A copy of a group's current state, for DescribeGroups and similar requests.
    ///
    /// # Errors
    /// As [`GroupCoordinator::request`].
    #[boxed]
    pub async fn describe(&self, id: &GroupId) -> Result<GroupSnapshot, ErrorCode> {
        self.check_coordinator(id).await?;

        // Describe an empty group from the summary that was kept when it was dropped from memory. A streams
        // group must be loaded instead, because the summary lacks its topology.
        if let Some(head) =
            self.with_summary(id, |summary| summary.head()).filter(|head| head.kind != Kind::Streams)
        {
            let machine = GroupStateMachine::restore(&self.config(id), head, Vec::new(), Instant::now());
            return Ok(GroupSnapshot { exists: true, machine });
        }

        let group = match self.lock_group(id).await {
            Ok(group) => group,
            // This error code means that the group has no coordinator: like Kafka's old ZooKeeper consumers,
            // its members run it through the registry. Describe the group from its znodes.
            Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL) => {
                let stored = self.store.see_group(id).await.map_err(|error| code_of(&error))?;
                return Ok(GroupSnapshot {
                    exists: true,
                    machine: member_run::as_classic(&self.config(id), &stored, Instant::now()),
                });
            }
            Err(code) => return Err(code),
        };
        Ok(GroupSnapshot {
            exists: group.nodes.exist() || !group.machine.is_untouched(),
            machine: group.machine.clone(),
        })
    }

    /// A group's entry for ListGroups; `None` if the group doesn't exist or has moved to another broker.
    #[boxed]
    pub async fn listing(&self, id: &GroupId) -> Option<GroupListing> {
        if let Some(head) = self.with_summary(id, |summary| summary.head()) {
            return Some(GroupListing {
                kind: head.kind,
                state: ClassicPhase::Empty.name(),
                protocol_type: head.protocol_type,
            });
        }

        let machine = self.describe(id).await.ok().filter(|found| found.exists)?.machine;
        let protocol_type = machine.protocol_type().unwrap_or_default().to_owned();
        Some(GroupListing { kind: machine.kind(), state: machine.phase(), protocol_type })
    }

    /// The groups that this broker coordinates.
    #[boxed]
    pub async fn ids(&self) -> Result<Vec<GroupId>, ErrorCode> {
        self.liveness.ensure().await?;
        let mut all = BTreeSet::from_iter(self.slots.lock().keys().cloned());
        all.extend(self.inventory.lock().ids().cloned());
        all.extend(self.store.group_ids().await.map_err(|error| code_of(&error))?);
        Ok(all.into_iter().filter(|id| self.coordinates(id)).collect())
    }

    /// The groups of this broker whose consumer lag is measured periodically: all except the least recently
    /// used empty groups.
    #[boxed]
    pub async fn sampled_ids(&self) -> Result<Vec<GroupId>, ErrorCode> {
        let listed_at = self.listed.lock().0;
        if self.inventory.lock().ids().len() <= SAMPLED_EMPTY_MAX || listed_at.elapsed() >= LIST_INTERVAL {
            let ids = self.ids().await?.into_iter();
            let others = ids.filter(|id| self.inventory.lock().get(id).is_none()).collect();
            *self.listed.lock() = (Instant::now(), others);
        }

        let mut room = self.memory.lock().broker.map_or(u64::MAX, |bytes| bytes / MEMORY_PER_SAMPLED_OFFSET);
        let mut ids = BTreeSet::from_iter(self.listed.lock().1.iter().cloned());
        let slots = self.slots.lock();
        ids.extend(slots.keys().cloned());
        let inventory = self.inventory.lock();
        ids.retain(|id| inventory.get(id).is_none());

        let offsets_of = |id: &GroupId| match inventory.get(id) {
            Some(summary) => (summary.kind != Kind::Share).then_some(summary.usage.count),
            None => slots.get(id)?.try_lock().ok()?.as_ref().map(|group| group.committed.len()),
        };
        let mut recent = Vec::new();
        for id in inventory.most_recently_used().take(SAMPLED_EMPTY_MAX) {
            if let Some(rest) = room.checked_sub(offsets_of(id).unwrap_or(0) as u64) {
                room = rest;
                recent.push(id.clone());
            } else {
                ids.remove(id);
            }
        }

        let (streams, others): (Vec<GroupId>, Vec<GroupId>) = recent
            .into_iter()
            .partition(|id| inventory.get(id).is_some_and(|summary| summary.kind == Kind::Streams));
        ids.extend(streams.into_iter().take(SAMPLED_STREAMS_MAX).chain(others));
        Ok(ids.into_iter().filter(|id| self.coordinates(id)).collect())
    }
}
