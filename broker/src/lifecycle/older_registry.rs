//! Undoes a broker's removals and truncations since the incarnation that an older registry remembers. That
//! registry may be an old copy, or the right registry after a run on an old copy; no broker can tell which.

use std::collections::BTreeSet;

use loggos_protocol::ids::{PartitionId, TopicId};

use super::incarnations::Incarnations;
use crate::log::{LogError, Stray, StrayKind};
use crate::log_dirs::{OnlineDirectory, ReplicaKey};

/// Adopts the replicas that were moved to `stray/` since the incarnation `remembered`, and restores the
/// records that were truncated later. Returns the partitions that still have a stray, whose logs may lack
/// acknowledged records. Waits for the disk.
///
/// Nothing is lost: a replica that the registry doesn't assign goes to `stray/` again, and records that a
/// leader lacks are truncated again.
pub(super) fn bring_back(
    dir: &OnlineDirectory,
    incarnations: &Incarnations,
    remembered: &str,
) -> Result<BTreeSet<ReplicaKey>, LogError> {
    // Recover all logs, since withdrawing the replicas needs every log's latest leader epoch.
    dir.recover(&dir.deferred())?;

    let since = incarnations.since(remembered);
    let is_due = |stray: &Stray| {
        let name = &stray.origin.incarnation;
        // A truncation during `remembered` itself was routine: a broker restarts before truncating for a
        // rolled-back registry.
        let is_routine = stray.kind == StrayKind::Truncation && name == remembered;
        !name.is_empty() && since.contains(name) && !is_routine
    };
    let mut due = dir.list_strays();
    due.retain(is_due);

    // Of a partition's several strays, the earliest is the replica that `remembered` had.
    due.sort_by_key(|stray| since.iter().position(|name| *name == stray.origin.incarnation));
    dir.adopt(&due, |_| true);

    // One truncation may continue another, so retry the others after each restored truncation.
    due.retain(|stray| stray.kind == StrayKind::Truncation);
    let mut count = usize::MAX;
    while due.len() < count {
        count = due.len();
        due.retain(|truncation| !put_back(dir, truncation));
    }

    let left = dir.strays().into_iter().filter(|stray| is_due(stray) && stray.bytes > 0);
    Ok(left.filter_map(|stray| key_of(&stray)).collect())
}

fn put_back(dir: &OnlineDirectory, truncation: &Stray) -> bool {
    dir.put_back(truncation).unwrap_or_else(|error| {
        tracing::error!(%error, dir = %truncation.path.display(), "can't put truncated records back");
        false
    })
}

fn key_of(stray: &Stray) -> Option<(TopicId, PartitionId)> {
    stray.id.as_ref().map(|id| (id.topic_id, id.partition))
}
