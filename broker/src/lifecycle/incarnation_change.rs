//! Moves the log directories from the broker's earlier incarnations to a new incarnation, as `custody`
//! decides.
//!
//! An *incarnation* is one registered run of a broker, with a random name. The registry has the latest name,
//! and a directory with that name is trusted to hold all records that its logs acknowledged in that run.
//! Hence the order of a start: `remove_duplicates`, so that no outdated copy gains that trust; `prepare`, so
//! that no crash leaves the name only in the registry; the registration; and `commit`.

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

/// A start's change to a new incarnation, with the identity that each open directory is about to get.
pub(super) struct IncarnationChange {
    pub identities: Vec<DirectoryIdentity>,
    /// Whether no directory was ever registered, other than as the original of a copy.
    pub is_newcomer: bool,
    is_registry_behind: bool,
    /// The partitions that still have strays, whose records may have been acknowledged under this registry.
    incomplete: BTreeSet<ReplicaKey>,
}

impl IncarnationChange {
    /// Plans the new identities. `is_new` means that the registry has just assigned the broker id.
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

    /// The directories' current contents, from which the replicas' completeness follows.
    pub fn custody(&self, dirs: &LogDirs) -> ReplicaInventory {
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

    /// If the registry is older than a directory, restores the strays that the directory has created since
    /// the registry's last incarnation.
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

    /// Leaves one copy of each partition.
    pub async fn remove_duplicates(&self, dirs: &LogDirs, registry: &Registry) -> Result<(), BrokerError> {
        if !dirs.are_several() {
            return Ok(());
        }

        let keys = Vec::from_iter(self.custody(dirs).duplicates().into_keys());
        if keys.is_empty() {
            return Ok(());
        }
        for dir in &dirs.open {
            let dir = Arc::clone(dir);
            let keys = keys.clone();
            tasks::blocking(BrokerError::Interrupted, move || Ok(dir.recover(&keys)?)).await?;
        }

        // Rebuild the custody, since recovering the duplicates may have changed their completeness.
        duplicates::remove(dirs, self.custody(dirs), registry, self.identities[0].broker_id).await
    }

    /// Writes the identities that are about to be registered. Waits for the disks.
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

/// Commits the identities that are registered. Waits for the disks.
///
/// One successful directory is enough to keep the next start from continuing this incarnation. The other
/// directories know the name from their prepared files.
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

/// The incarnations of broker `id` that each directory holds, including the new incarnation; and whether no
/// directory was registered before.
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
    // Before incarnations had names, the file was written before the registration. So without a log, such a
    // file proves nothing.
    let known = |found: &StoredIdentities| match of(&found.known) {
        known if !has_logs && known.is_unnamed() => Incarnations::none(),
        known => known,
    };
    let is_newcomer = found.iter().all(|found| known(found).is_empty());

    // Reuse a prepared incarnation, since its registration may have succeeded, but only with the same set of
    // directories.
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
