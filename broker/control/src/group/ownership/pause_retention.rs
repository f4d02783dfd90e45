//! Keeps a group's offsets from expiring while an operator has paused the group. Their retention counts from
//! the end of the last pause, since consumers that are stopped for a pause must find their offsets
//! afterwards.
//!
//! Resuming a group deletes its config `loggos.group.paused.until`, and records no time. So each periodic
//! check for expired offsets stores the pause's end, as far as it is known, in the group's record.

use std::collections::{BTreeMap, BTreeSet};

use loggos_protocol::ids::{GroupId, Timestamp};
use loggos_registry::{RegistryError, clock};

use super::group_coordinator::{Group, GroupCoordinator};
use crate::group::classic::state::ClassicPhase;
use crate::group::pause::PauseObstacle;
use crate::group::record::GroupRecordChange;

/// When a group's last pause has ended, or is to end. `stored` is this function's previous result, and
/// `configured` the value of `loggos.group.paused.until`.
fn pause_end(stored: Option<Timestamp>, configured: Option<Timestamp>, now: Timestamp) -> Option<Timestamp> {
    // Cap the stored end at `now`. If it lies in the future and the config no longer has it, an operator has
    // resumed the group early. If the pause is still configured, `configured` wins below.
    let stored = stored.map(|end| end.min(now));
    stored.max(configured)
}

impl GroupCoordinator {
    /// Whether the group has been paused at some time after `oldest`.
    pub(crate) fn was_paused_after(&self, id: &GroupId, group: &Group, oldest: Timestamp) -> bool {
        self.pause_end(id, group).is_some_and(|end| end > oldest)
    }

    /// The paused groups that this broker coordinates.
    pub(super) fn paused_ids(&self) -> BTreeSet<GroupId> {
        let view = self.metadata.view();
        let paused = view.group_configs.keys().filter(|id| view.group_paused_until(id, clock::now).is_some());
        paused.filter(|id| self.coordinates(id)).cloned().collect()
    }

    /// Writes the end time of the group's last pause to the registry, if it has changed. Offset retention
    /// counts from that time, so the next coordinator must know it too.
    pub(super) async fn store_pause_end(&self, id: &GroupId, group: &mut Group) -> Result<(), RegistryError> {
        let end = self.pause_end(id, group);
        // This write stores the group's own record without its members. During a rebalance, that record in
        // memory is newer than the stored members, so skip the write.
        let is_settled = group.machine.is_empty() || group.machine.phase() == ClassicPhase::Stable.name();
        if end == group.head.pause_end || !is_settled || !group.nodes.exist() {
            return Ok(());
        }

        // Setting the field before the write is safe: if the write fails, the group is reloaded from the
        // registry, which restores the old value.
        group.head.pause_end = end;
        let change = GroupRecordChange { head: group.machine.head(), members: BTreeMap::new() };
        Box::pin(self.persist(group, change)).await
    }

    fn pause_end(&self, id: &GroupId, group: &Group) -> Option<Timestamp> {
        let configured = match PauseObstacle::of(&group.head) {
            Some(_) => None,
            // `group_paused_until` returns the configured end of the pause only if that is after the given
            // time. Pass time zero to get an end in the past too.
            None => self.metadata.view().group_paused_until(id, || Timestamp::new(0)),
        };
        pause_end(group.head.pause_end, configured, clock::now())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_ends_at_its_time_or_when_its_config_is_seen_to_be_gone() {
        for (stored, configured, expected) in [
            (None, None, None),
            (None, Some(i64::MAX), Some(i64::MAX)),
            (Some(i64::MAX), Some(70), Some(70)),
            (Some(i64::MAX), None, Some(50)),
            (Some(i64::MAX), Some(1), Some(50)),
            (None, Some(40), Some(40)),
            (Some(40), None, Some(40)),
        ] {
            let end =
                pause_end(stored.map(Timestamp::new), configured.map(Timestamp::new), Timestamp::new(50));
            assert_eq!(end, expected.map(Timestamp::new), "{stored:?} {configured:?}");
        }
    }
}
