//! Lists and describes groups. An unloaded group is served from its summary, so that tools load none.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use loggos_boxed::boxed;
use loggos_protocol::ids::GroupId;
use loggos_protocol::kafka::ErrorCode;

use super::table::{Groups, code_of};
use crate::group::classic::state::Phase;
use crate::group::machine::Machine;
use crate::group::member_run;
use crate::group::record::Kind;

/// How many of the most recently used empty groups have their lag sampled.
const SAMPLED_EMPTY_MAX: usize = 1000;
/// How many of those may be unloaded streams groups, which each sample reads from the registry.
const SAMPLED_STREAMS_MAX: usize = 32;
/// With more unloaded groups, the registry is listed for member-run groups only this often.
const LIST_INTERVAL: Duration = Duration::from_secs(300);

pub struct GroupSnapshot {
    /// Whether it has ever been used.
    pub exists: bool,
    pub machine: Machine,
}

/// A group in a ListGroups response.
pub struct GroupListing {
    pub kind: Kind,
    pub state: &'static str,
    pub protocol_type: String,
}

impl Groups {
    /// A snapshot of a group.
    ///
    /// # Errors
    /// As [`Groups::request`].
    #[boxed]
    pub async fn describe(&self, id: &GroupId) -> Result<GroupSnapshot, ErrorCode> {
        self.check_coordinator(id).await?;

        // A summary lacks the topology of a streams group.
        if let Some(head) =
            self.with_summary(id, |summary| summary.head()).filter(|head| head.kind != Kind::Streams)
        {
            let machine = Machine::restore(&self.config(id), head, Vec::new(), Instant::now());
            return Ok(GroupSnapshot { exists: true, machine });
        }

        let group = match self.lock_group(id).await {
            Ok(group) => group,
            // This code stands for a member-run group, which no broker claims.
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

    /// `None` if the group doesn't exist or has moved.
    #[boxed]
    pub async fn listing(&self, id: &GroupId) -> Option<GroupListing> {
        if let Some(head) = self.with_summary(id, |summary| summary.head()) {
            return Some(GroupListing {
                kind: head.kind,
                state: Phase::Empty.name(),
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

    /// The groups whose lag is sampled: all but the empty ones that have been unused longest.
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
