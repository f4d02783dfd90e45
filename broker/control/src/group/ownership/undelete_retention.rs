//! Keeps a group that has lost all its offsets with a topic, for as long as that topic may be undeleted. An
//! undelete returns offsets only to groups that exist, and an empty group without offsets is otherwise
//! removed within minutes.

use std::collections::BTreeMap;

use loggos_protocol::registry::path;
use loggos_registry::{RegistryError, clock};

use super::group_coordinator::{Group, GroupCoordinator};
use crate::group::classic::state::ClassicPhase;
use crate::group::record::GroupRecordChange;

const HOUR_MS: i64 = 3_600_000;

impl GroupCoordinator {
    /// Notes that the group is about to lose all its offsets, because their topics were deleted.
    pub(super) async fn note_purge(&self, group: &mut Group) -> Result<(), RegistryError> {
        // A cluster without a tier can't undelete, and removes such a group as soon as Kafka does.
        if self.store.session().children(path::TIER).await?.is_empty() {
            return Ok(());
        }
        group.head.offsets_purged = Some(clock::now());

        // During a rebalance, the group's record in memory is newer than the stored members. The write that
        // ends the rebalance stores the time too.
        let is_settled = group.machine.is_empty() || group.machine.phase() == ClassicPhase::Stable.name();
        if !is_settled {
            return Ok(());
        }
        let change = GroupRecordChange { head: group.machine.head(), members: BTreeMap::new() };
        Box::pin(self.persist(group, change)).await
    }

    /// Whether an undelete may still return offsets to the group.
    pub(super) fn awaits_undelete(&self, group: &Group) -> bool {
        // A snapshot outlasts its hours until some later snapshots are taken.
        let hours = i64::from((self.configs)().loggos_tier_snapshots_hours) + 1;
        let Some(purged) = group.head.offsets_purged else { return false };
        clock::now().raw().saturating_sub(purged.raw()) < hours * HOUR_MS
    }
}
