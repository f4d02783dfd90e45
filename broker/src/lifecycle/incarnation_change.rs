//! Moves the log directories from the broker's earlier incarnations to a new incarnation. `completeness`
//! decides which replicas still have all their records.
//!
//! An *incarnation* is one registered run of a broker, with a random name. The registry has the latest name,
//! and a directory with that name is trusted to hold all records that its logs acknowledged in that run.
//! Hence the order of a start: `remove_duplicates`, so that no outdated copy of a partition gains that trust;
//! `prepare`, which writes the name to the directories, so that no crash leaves the name only in the
//! registry; the registration; and `commit`, which makes the prepared files final.

use std::collections::BTreeSet;
use std::sync::Arc;

use loggos_protocol::ids::BrokerId;
use loggos_registry::Registry;

use super::completeness::{DirectoryContents, LogCondition, ReplicaInventory};
use super::decision::StartPlan;
use super::identity::{DirectoryIdentity, IdentityFiles, StoredIdentities};
use super::incarnations::{self, Incarnations};
use super::{duplicates, older_registry};
use crate::error::{BrokerError, DirectoryError};
use crate::log_dirs::{LogDirs, OnlineDirectory, ReplicaKey};
use crate::tasks;

/// The state with which a starting broker begins a new incarnation (registered run). `identities` has the new
/// contents of each open log directory's `broker.json`.
pub(super) struct IncarnationChange {
    pub identities: Vec<DirectoryIdentity>,
    /// Whether none of the log directories holds data of an earlier run under this broker id. That includes a
    /// copy of a directory that was made before the broker's first clean shutdown.
    pub is_newcomer: bool,
    is_registry_behind: bool,
    /// After a rollback of the registry: the partitions with records in `stray/` that couldn't be restored.
    /// Those records may have been acknowledged, so these partitions' logs count as corrupt.
    incomplete: BTreeSet<ReplicaKey>,
}

impl IncarnationChange {
    /// Computes the new contents of each log directory's `broker.json`, and writes nothing. `is_new` means
    /// that the registry has just assigned the broker id.
    pub fn plan(dirs: &LogDirs, plan: &StartPlan, id: BrokerId, cluster_id: &str, is_new: bool) -> Self {
        let random = || uuid::Uuid::new_v4().simple().to_string();
        let found: Vec<_> = plan.open.iter().map(|dir| dir.found.clone()).collect();
        let has_logs = dirs.open.iter().any(|dir| !dir.is_empty());
        let (all, is_newcomer) = next_incarnations(&found, id, has_logs, is_new, &random());

        let mut identities = Vec::new();
        for (found, incarnations) in found.iter().zip(all) {
            let mut identity = DirectoryIdentity::new(id, cluster_id.to_owned(), incarnations);
            identity.directory_id = found.directory_id().or_else(|| dirs.is_shared.then(random));
            identities.push(identity);
        }

        Self {
            identities,
            is_newcomer,
            is_registry_behind: plan.is_registry_behind(),
            incomplete: BTreeSet::new(),
        }
    }

    pub fn incarnation(&self) -> &str {
        self.identities[0].incarnations.last()
    }

    /// Lists the logs that are now in each log directory, with their condition. The result decides whether
    /// each replica still has all the records that it acknowledged.
    pub fn inventory(&self, dirs: &LogDirs) -> ReplicaInventory {
        let mut holdings = Vec::new();
        for (dir, identity) in dirs.open.iter().zip(&self.identities) {
            let mut holding = DirectoryContents::recovered(identity.incarnations.clone(), dir);
            for log in
                self.incomplete.iter().filter_map(|(topic_id, partition)| dir.log(*topic_id, *partition))
            {
                let key = (log.id().topic_id, log.id().partition);
                holding.mark_unsound(&log.id().topic, key, LogCondition::Corrupt);
            }
            holdings.push(holding);
        }

        let has_offline = !dirs.offline.is_empty();
        ReplicaInventory {
            holdings,
            is_shared: dirs.is_shared,
            has_offline,
            is_registry_behind: self.is_registry_behind,
        }
    }

    /// Handles a registry that is older than a log directory, as after a restore from a backup. Restores the
    /// replicas and truncated records that the broker has moved to `stray/` since the last run that the
    /// registry knows.
    pub async fn bring_back(&mut self, dirs: &LogDirs, plan: &StartPlan) -> Result<(), BrokerError> {
        for (dir, planned) in dirs.open.iter().zip(&plan.open) {
            let Some(remembered) = planned.registry_behind_at.clone() else { continue };
            let own = Arc::clone(dir);
            let incarnations = self.identities[dir.index].incarnations.clone();
            let work = move || Ok(older_registry::bring_back(&own, &incarnations, &remembered)?);

            let incomplete = tasks::blocking(BrokerError::Interrupted, work).await;
            self.incomplete.extend(incomplete.map_err(|error| unprepared(dirs, dir, error))?);
        }
        Ok(())
    }

    /// Removes all but one copy of each partition that is in several log directories.
    pub async fn remove_duplicates(&self, dirs: &LogDirs, registry: &Registry) -> Result<(), BrokerError> {
        if !dirs.are_several() {
            return Ok(());
        }

        let keys = Vec::from_iter(self.inventory(dirs).duplicates().into_keys());
        if keys.is_empty() {
            return Ok(());
        }
        for dir in &dirs.open {
            let dir = Arc::clone(dir);
            let keys = keys.clone();
            tasks::blocking(BrokerError::Interrupted, move || Ok(dir.recover(&keys)?)).await?;
        }

        // Build the inventory of logs anew, since recovering the duplicates may have shown that some are
        // corrupt.
        duplicates::remove(dirs, self.inventory(dirs), registry, self.identities[0].broker_id).await
    }

    /// Writes each log directory's new identity to `broker.json.next`, ahead of the broker's registration.
    /// Blocks on disk I/O.
    pub fn prepare(&self, dirs: &LogDirs, plan: &StartPlan) -> Result<(), BrokerError> {
        for (dir, planned) in dirs.open.iter().zip(&plan.open) {
            let prepare = || -> Result<(), BrokerError> {
                if dirs.is_shared && !planned.found.is_marked_shared() {
                    dir.mark_shared()?;
                }
                IdentityFiles::new(dir.path()).prepare(&self.identities[dir.index])
            };

            prepare().map_err(|error| unprepared(dirs, dir, error))?;
        }
        Ok(())
    }
}

/// Wraps `error` so that the start begins again without `dir`, if there are other directories.
fn unprepared(dirs: &LogDirs, dir: &OnlineDirectory, error: BrokerError) -> BrokerError {
    if !dirs.are_several() {
        return error;
    }
    DirectoryError::Unprepared { path: dir.path().to_owned(), source: Box::new(error) }.into()
}

/// Renames each log directory's `broker.json.next` to `broker.json`, after the broker has registered. Fails
/// only if all renames fail. Blocks on disk I/O.
///
/// One success is enough, because the next start reuses a pending incarnation name only if every directory
/// still has that name in `broker.json.next`. A directory whose rename has failed still counts as current,
/// since a start reads that file too.
pub(super) fn commit(files: &[IdentityFiles]) -> Result<(), BrokerError> {
    let mut errors = Vec::from_iter(files.iter().filter_map(|files| files.commit().err()));
    if errors.len() == files.len() {
        return Err(errors.remove(0));
    }

    for error in errors {
        tracing::warn!(%error, "can't commit a log directory's identity; retrying at the shutdown");
    }
    Ok(())
}

/// Returns each directory's new list of incarnations (registered runs of broker `id`), which ends with the
/// run that is starting. The flag is true if no directory has been registered under `id` before.
fn next_incarnations(
    found: &[StoredIdentities],
    id: BrokerId,
    has_logs: bool,
    is_new: bool,
    random: &str,
) -> (Vec<Incarnations>, bool) {
    let of = |identity: &Option<DirectoryIdentity>| {
        let own = identity.as_ref().filter(|identity| identity.broker_id == id);
        own.map_or_else(Incarnations::none, |identity| identity.incarnations.clone())
    };
    // Versions without incarnation names wrote `broker.json` before registering. So if there is no log, such
    // a file doesn't prove that the broker has ever registered, and is ignored.
    let known = |found: &StoredIdentities| match of(&found.known) {
        known if !has_logs && known.is_unnamed() => Incarnations::none(),
        known => known,
    };
    let is_newcomer = found.iter().all(|found| known(found).is_empty());

    // If an earlier start has left an incarnation name in `broker.json.next`, reuse that name, since its
    // registration may have succeeded. That requires exactly the same set of directories.
    let mut all: Vec<_> = found.iter().map(|found| of(&found.next)).collect();
    let prepared = all[0].last();
    if incarnations::directories_of(prepared) == all.len()
        && all.iter().all(|next| next.is_begun() && next.last() == prepared)
    {
        return (all, is_newcomer);
    }

    let name = incarnations::name(random, found.len());
    for (next, found) in all.iter_mut().zip(found) {
        if !next.is_begun() {
            *next = if is_newcomer && is_new { Incarnations::of_new_id() } else { known(found) };
        }
        next.begin(name.clone());
    }
    (all, is_newcomer)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(id: i32, names: &[&str]) -> Option<DirectoryIdentity> {
        let mut incarnations = Incarnations::none();
        names.iter().for_each(|name| incarnations.begin((*name).to_owned()));
        Some(DirectoryIdentity::new(BrokerId::new(id), "cluster".to_owned(), incarnations))
    }

    #[test]
    fn a_prepared_incarnation_continues_only_on_the_same_directories() {
        let after = |prepared: &[bool]| {
            let found = |is_prepared: &bool| {
                let next = if *is_prepared { identity(1, &["a+2", "b+2"]) } else { None };
                StoredIdentities { known: identity(1, &["a+2"]), next, rejection: None }
            };
            let found: Vec<_> = prepared.iter().map(found).collect();
            let (all, _) = next_incarnations(&found, BrokerId::new(1), true, false, "c");
            Vec::from_iter(all.iter().map(|one| one.names().join(" ")))
        };
        assert_eq!(after(&[true, true]), ["a+2 b+2", "a+2 b+2"]);
        assert_eq!(after(&[true, false]), ["a+2 b+2 c+2", "a+2 c+2"]);
        assert_eq!(after(&[true]), ["a+2 b+2 c"]);
    }

    #[test]
    fn a_directory_holds_the_incarnations_that_it_was_registered_with() {
        let of = |known, next, has_logs| {
            let found = StoredIdentities { known, next, rejection: None };
            let (incarnations, is_newcomer) =
                next_incarnations(&[found], BrokerId::new(1), has_logs, false, "new");
            (incarnations[0].names().join(","), is_newcomer)
        };
        let expected = |text: &str, is_newcomer| (text.to_owned(), is_newcomer);
        assert_eq!(of(None, None, false), expected("new", true));
        assert_eq!(of(None, identity(1, &["a"]), false), expected("a", true), "prepared, and back");
        assert_eq!(of(identity(1, &["a"]), identity(1, &["a", "b"]), true), expected("a,b", false));
        assert_eq!(of(identity(1, &["a"]), None, false), expected("a,new", false));
        assert_eq!(of(identity(1, &["a"]), identity(2, &["b"]), false), expected("a,new", false));
        assert_eq!(of(identity(1, &[""]), None, true), expected(",new", false));
        assert_eq!(
            of(identity(1, &[""]), None, false),
            expected("new", true),
            "it was written and then rejected"
        );
    }
}
