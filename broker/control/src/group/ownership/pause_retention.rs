//! Keeps a paused group's offsets from expiring. Their retention counts from the end of the last pause, since
//! consumers that are stopped for a pause must find their offsets afterwards.
//!
//! Resuming a group deletes the pause's config, and records no time. So each check for expired offsets stores
//! the pause's end, as far as it is known, in the group's record.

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
    // If the stored end is in the future but no longer configured, the group was resumed early, before `now`.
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

    /// Stores the end of the group's pause if that has changed, so that the next coordinator knows it too.
    pub(super) async fn store_pause_end(&self, id: &GroupId, group: &mut Group) -> Result<(), RegistryError> {
        let end = self.pause_end(id, group);
        // During a rebalance, the state machine's record is newer than the stored members, so it must not be
        // written.
        let is_settled = group.machine.is_empty() || group.machine.phase() == ClassicPhase::Stable.name();
        if end == group.head.pause_end || !is_settled || !group.nodes.exist() {
            return Ok(());
        }

        // If the write fails, the group is reloaded, which restores the stored end of the pause.
        group.head.pause_end = end;
        let change = GroupRecordChange { head: group.machine.head(), members: BTreeMap::new() };
        Box::pin(self.persist(group, change)).await
    }

    fn pause_end(&self, id: &GroupId, group: &Group) -> Option<Timestamp> {
        let configured = match PauseObstacle::of(&group.head) {
            Some(_) => None,
            // Pass time zero, so that a configured end in the past is returned too.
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
