//! Handles a registry that is older than the log directories: undoes the replica removals and log truncations
//! that the broker has made since the last run that the registry knows.
//!
//! The registry may be an old backup. It may also be the right registry, which is back after the broker has
//! run against an old backup and removed data because of that. No broker can tell which.

use std::collections::BTreeSet;

use loggos_protocol::ids::{PartitionId, TopicId};

use super::incarnations::Incarnations;
use crate::log::{LogError, Stray, StrayKind};
use crate::log_dirs::{OnlineDirectory, ReplicaKey};

/// Undoes what the broker has removed since `remembered`, its last incarnation (run) that the registry knows.
/// Removed replicas and truncated records are kept in `stray/`, and are restored from there. Returns the
/// partitions for which some records couldn't be restored, so that their logs may lack acknowledged records.
/// Blocks on disk I/O.
///
/// Nothing is lost: a replica that the registry doesn't assign goes to `stray/` again, and records that a
/// leader lacks are truncated again.
pub(super) fn bring_back(
    dir: &OnlineDirectory,
    incarnations: &Incarnations,
    remembered: &str,
) -> Result<BTreeSet<ReplicaKey>, LogError> {
    // Recover all deferred logs now. The start will raise each partition's leader epoch in the old registry
    // above the latest epoch in its log, which only recovery reveals.
    dir.recover(&dir.deferred())?;

    let since = incarnations.since(remembered);
    let is_due = |stray: &Stray| {
        let name = &stray.origin.incarnation;
        // Don't undo a truncation from the run `remembered` itself, which was an ordinary follower
        // truncation. A broker that sees the registry roll back restarts first, so truncations that a
        // rollback has caused belong to later runs.
        let is_routine = stray.kind == StrayKind::Truncation && name == remembered;
        !name.is_empty() && since.contains(name) && !is_routine
    };
    let mut due = dir.list_strays();
    due.retain(is_due);

    // If a partition was moved to `stray/` several times, restore the earliest copy. That is the replica that
    // the broker had in `remembered`, the last run that the registry knows.
    due.sort_by_key(|stray| since.iter().position(|name| *name == stray.origin.incarnation));
    dir.adopt(&due, |_| true);

    // Append the truncated records to their logs again. One truncated range may fit only after another has
    // been restored, so repeat until a pass restores nothing.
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
