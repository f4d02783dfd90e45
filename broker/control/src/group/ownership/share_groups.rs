//! Selects this broker's share groups, from memory.

use std::collections::BTreeSet;

use loggos_boxed::boxed;
use loggos_protocol::ids::{GroupId, Timestamp};
use loggos_protocol::kafka::ErrorCode;

use super::group_coordinator::{Group, GroupCoordinator};
use crate::group::machine::GroupStateMachine;
use crate::group::record::Kind;

impl GroupCoordinator {
    /// The ids of all share groups that this broker coordinates. May include other groups too: those that are
    /// locked right now or not loaded yet, so that their type is unknown.
    #[boxed]
    pub async fn share_group_ids(&self) -> Result<Vec<GroupId>, ErrorCode> {
        self.liveness.ensure().await?;
        match self.indexed_share_groups() {
            Some(ids) => Ok(ids),
            None => self.ids().await,
        }
    }

    /// The ids of this broker's share groups, from memory; `None` until the groups that have moved to this
    /// broker are loaded. Groups that are locked right now are included, whatever their type.
    fn indexed_share_groups(&self) -> Option<Vec<GroupId>> {
        let is_other = |group: &Group| group.machine.kind() != Kind::Share;
        // Keep `slots` locked while `inventory` is read too. A group moves between the two when it is loaded
        // or dropped from memory, and could otherwise be missed in both.
        let slots = self.slots.lock();
        let loaded = slots
            .iter()
            .filter(|(_, slot)| !slot.try_lock().is_ok_and(|group| group.as_ref().is_some_and(is_other)));
        let mut ids = BTreeSet::from_iter(loaded.map(|(id, _)| id.clone()));

        let inventory = self.inventory.lock();
        ids.extend(inventory.share_groups.iter().cloned());
        inventory.is_complete.then(|| Vec::from_iter(ids))
    }

    /// The share groups in memory whose assignment depends on the partitions' backlogs. In such a group, an
    /// idle member may be given an extra partition that has records waiting.
    pub fn lending_share_groups(&self) -> Vec<GroupId> {
        if self.loaded_shares.lock().total().count == 0 {
            return Vec::new();
        }
        self.select_loaded(
            &|group| matches!(&group.machine, GroupStateMachine::Share(state) if state.can_lend()),
        )
    }

    pub fn share_groups_empty_since(&self, oldest: Timestamp) -> Vec<GroupId> {
        let is_old = |kind, since| kind == Kind::Share && since <= oldest;
        let mut ids = self
            .select_loaded(&|Group { head, .. }| head.empty_since.is_some_and(|at| is_old(head.kind, at)));

        let inventory = self.inventory.lock();
        let is_due = |id: &&GroupId| inventory.get(id).is_some_and(|one| is_old(one.kind, one.empty_since));
        ids.extend(inventory.share_groups.iter().filter(is_due).cloned());
        ids
    }

    /// The loaded groups for which `is_selected` holds. Groups that are locked right now are skipped.
    fn select_loaded(&self, is_selected: &dyn Fn(&Group) -> bool) -> Vec<GroupId> {
        let slots = self.slots.lock();
        let selected = slots
            .iter()
            .filter(|(_, slot)| slot.try_lock().is_ok_and(|group| group.as_ref().is_some_and(is_selected)));
        selected.map(|(id, _)| id.clone()).collect()
    }
}
