//! Serves ListGroups and DescribeGroups. An unloaded group is answered from its summary, so that admin tools
//! don't cause every group to be loaded.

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

/// How many of the most recently used empty groups have their lag sampled.
const SAMPLED_EMPTY_MAX: usize = 1000;
/// How many of the sampled empty groups may be unloaded streams groups. Each sample must read such a group
/// from the registry.
const SAMPLED_STREAMS_MAX: usize = 32;
/// With more than [`SAMPLED_EMPTY_MAX`] unloaded groups, the lag sampler lists the registry's groups only at
/// this interval. The listing is needed to find member-run groups.
const LIST_INTERVAL: Duration = Duration::from_secs(300);

pub struct GroupSnapshot {
    /// Whether the group has ever been used.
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
    /// A snapshot of a group.
    ///
    /// # Errors
    /// As [`GroupCoordinator::request`].
    #[boxed]
    pub async fn describe(&self, id: &GroupId) -> Result<GroupSnapshot, ErrorCode> {
        self.check_coordinator(id).await?;

        // A summary lacks the topology of a streams group.
        if let Some(head) =
            self.with_summary(id, |summary| summary.head()).filter(|head| head.kind != Kind::Streams)
        {
            let machine = GroupStateMachine::restore(&self.config(id), head, Vec::new(), Instant::now());
            return Ok(GroupSnapshot { exists: true, machine });
        }

        let group = match self.lock_group(id).await {
            Ok(group) => group,
            // This error code means that the group is member-run, and no broker claims such a group.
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

    /// The groups whose lag is sampled: all groups except the least recently used empty groups.
    #[boxed]
    pub async fn sampled_ids(&self) -> Result<Vec<GroupId>, ErrorCode> {
        let listed_at = self.listed.lock().0;
        if self.inventory.lock().ids().len() <= SAMPLED_EMPTY_MAX || listed_at.elapsed() >= LIST_INTERVAL {
            let ids = self.ids().await?.into_iter();
            let others = ids.filter(|id| self.inventory.lock().get(id).is_none()).collect();
            *self.listed.lock() = (Instant::now(), others);
        }

        let mut ids = BTreeSet::from_iter(self.listed.lock().1.iter().cloned());
        ids.extend(self.slots.lock().keys().cloned());
        let inventory = self.inventory.lock();
        ids.retain(|id| inventory.get(id).is_none());

        let recent = inventory.most_recently_used().take(SAMPLED_EMPTY_MAX).cloned();
        let (streams, others): (Vec<GroupId>, Vec<GroupId>) =
            recent.partition(|id| inventory.get(id).is_some_and(|summary| summary.kind == Kind::Streams));
        ids.extend(streams.into_iter().take(SAMPLED_STREAMS_MAX).chain(others));
        Ok(ids.into_iter().filter(|id| self.coordinates(id)).collect())
    }
}
