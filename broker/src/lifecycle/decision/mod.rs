//! The second step of a broker's start, after the disks and the registry have been read. [`decide`] either
//! refuses the start, or plans which log directories open, and for which earlier incarnations (registered
//! runs of the broker) each still has all the data. From that plan, [`ReplicaInventory::verdict`] derives
//! whether each replica has all its acknowledged records. docs/internals/starts.md has both decision tables.
//! No I/O.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use loggos_protocol::ids::{BrokerEpoch, BrokerId};

use super::age::{DirectoryAge, StopState};
use super::completeness::{DirectoryContents, ReplicaInventory, most_common};
use super::file_id::{FileFingerprint, FileProvenance, ObservedFile};
use super::identity::{DirectoryIdentity, IdentityFiles, StoredIdentities};
use super::incarnations::{self, Incarnations};
use crate::config::Configs;
pub(crate) use crate::error::LogDirFault;
use crate::error::{AgeDifference, BrokerError, DirectoryError, IdentityError};
use crate::log::{LogError, MismatchedJournal};
use crate::log_dirs::OfflineDirectory;

/// What a start has read from its options, its disks and the registry, before changing anything.
#[derive(Clone, Debug)]
pub(crate) struct StartInspection {
    /// `--broker-id`.
    pub broker_id: Option<BrokerId>,
    /// `--cluster-id`.
    pub cluster_id: Option<String>,
    pub runs_coordinator: bool,
    /// Whether `dirs` come from `--log-dirs`, rather than being the default directory.
    pub are_listed: bool,
    pub default_dir: DefaultDirectory,
    /// `--journal-dir`, with symbolic links resolved.
    pub journal_dir: Option<PathBuf>,
    /// The inode and creation time of the embedded coordinator's data directory, `coordinator`, if that
    /// exists beside the default log directory.
    pub coordinator: Option<ObservedFile>,
    pub dirs: Vec<InspectedDirectory>,
    /// What was read from the registry; `None` until the coordinator responds. `decide` also runs without it,
    /// so that a start that the disks alone rule out is refused without waiting for the coordinator.
    pub registry: Option<InspectedRegistry>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct DefaultDirectory {
    pub path: PathBuf,
    /// The default directory's absolute path.
    pub name: String,
    pub has_identity: bool,
    /// The directories of the last start with `--log-dirs`.
    pub last_listed: Vec<String>,
}

/// A log directory's path, and what the start has found there.
#[derive(Clone, Debug)]
pub(crate) struct InspectedDirectory {
    pub path: PathBuf,
    /// The path with symbolic links resolved.
    pub real_path: PathBuf,
    pub contents: DirectoryKind,
}

/// What a start has found at a log directory's path.
#[derive(Clone, Debug)]
pub(crate) enum DirectoryKind {
    /// A Loggos log directory, or an empty or missing directory.
    Logs(Box<DirectoryMetadata>),
    /// A log directory whose journal (write-ahead log) is missing. The path is where the journal should be.
    WithoutJournal(PathBuf),
    Kafkas,
    DataDirectory,
    Unusable(LogDirFault),
}

/// What a start reads from a log directory without opening its logs: the identity files (`broker.json`), the
/// last recorded start and stop (`age.json`), and whether the journal matches the directory.
#[derive(Clone, Debug)]
pub(crate) struct DirectoryMetadata {
    pub found: StoredIdentities,
    /// Whether the directory has neither a journal nor a checkpoint.
    pub is_blank: bool,
    pub may_have_replicas: bool,
    pub age: Option<DirectoryAge>,
    pub odd_journal: Option<MismatchedJournal>,
}

/// What the start has read from the registry.
#[derive(Clone, Debug)]
pub(crate) struct InspectedRegistry {
    pub cluster_id: Option<String>,
    /// Whether the registry runs in this process, and has never had another broker.
    pub is_lone: bool,
    pub brokers: BTreeMap<BrokerId, BrokerHistory>,
}

/// What the registry has recorded of a broker's earlier runs.
#[derive(Clone, Debug, Default)]
pub(crate) struct BrokerHistory {
    /// The random name of the broker's last incarnation (registered run).
    pub incarnation: String,
    /// How often the broker has registered.
    pub registrations: i32,
    /// The id (zxid) of the last transaction that changed the registry's record of the broker's runs. This is
    /// the broker epoch of the last registration, unless a later start has changed the record to fence ISR
    /// changes and has then failed to register.
    pub last_registration: BrokerEpoch,
    /// Whether the broker's last registered run has recorded a clean stop.
    pub has_stopped: bool,
    /// The broker's incarnations (registered runs) whose data some partition waits for before it elects a
    /// leader. Read only if a log directory lacks the data of the last incarnation, and otherwise empty.
    pub awaited: BTreeSet<String>,
    /// The defaults for topic configs that the broker was started with in its last registered run.
    pub topic_defaults: Configs,
}

/// The plan of a start: which log directories open, and under which broker id.
#[derive(Debug, Default)]
pub(crate) struct StartPlan {
    pub open: Vec<PlannedDirectory>,
    pub offline: Vec<(PathBuf, LogDirFault)>,
    /// `None` if the registry has to assign an id.
    pub broker_id: Option<BrokerId>,
    /// The cluster id to use if this start has to create the cluster.
    pub cluster_id: Option<String>,
    /// What the registry has recorded of the broker. The plan is valid only while that record is unchanged.
    pub remembered: BrokerHistory,
    pub is_lone: bool,
    pub coordinator: Option<FileFingerprint>,
    /// Set after a clean stop of the cluster's only server: the broker epoch whose partition leaderships the
    /// broker keeps without elections, provided that recovery finds no replica that has lost records.
    pub continued_epoch: Option<BrokerEpoch>,
}

#[derive(Clone, Debug)]
pub(crate) struct PlannedDirectory {
    pub path: PathBuf,
    /// The directory's identity files. Their lists of incarnations (registered runs of the broker) are cut
    /// down to those for which the directory is trusted to have all records.
    pub found: StoredIdentities,
    pub is_blank: bool,
    /// Set if the registry is older than this directory, as after a restore from a backup: the name of the
    /// broker's last incarnation (registered run) that the registry knows.
    pub registry_behind_at: Option<String>,
}

impl StartInspection {
    fn parts(&self) -> impl Iterator<Item = (&InspectedDirectory, &DirectoryMetadata)> {
        self.dirs.iter().filter_map(|dir| match &dir.contents {
            DirectoryKind::Logs(parts) => Some((dir, &**parts)),
            _ => None,
        })
    }

    pub fn named_brokers(&self) -> BTreeSet<BrokerId> {
        let identities =
            self.parts().flat_map(|(_, parts)| parts.found.known.iter().chain(&parts.found.next));
        identities.map(|identity| identity.broker_id).collect()
    }

    pub fn has_replaced_coordinator(&self) -> bool {
        let mut last = self.parts().filter_map(|(_, parts)| parts.age.as_ref()?.coordinator);
        self.coordinator.is_some_and(|now| last.any(|last| now.provenance(last) != FileProvenance::Original))
    }

    pub fn has_directory_without(&self, incarnation: &str) -> bool {
        let mut identities = self.parts().filter_map(|(_, parts)| parts.found.known.as_ref());
        identities.any(|known| !known.incarnations.contains(incarnation))
    }
}

impl StartPlan {
    pub fn is_registry_behind(&self) -> bool {
        self.open.iter().any(|dir| dir.registry_behind_at.is_some())
    }

    /// Whether a log directory holds the data of the broker's last incarnation (registered run). If so, this
    /// start is a restart, and not a new server that takes over the broker id.
    pub fn is_restart(&self) -> bool {
        let mut identities = self.open.iter().flat_map(|dir| dir.found.known.iter().chain(&dir.found.next));
        identities.any(|identity| identity.incarnations.contains(&self.remembered.incarnation))
    }

    pub fn offline_directories(&self) -> Vec<OfflineDirectory> {
        let offline = |(path, fault): &(PathBuf, LogDirFault)| OfflineDirectory {
            path: path.clone(),
            cause: fault.cause.clone(),
        };
        self.offline.iter().map(offline).collect()
    }

    /// The error for a start in which no log directory opens.
    pub fn none_left(&self) -> BrokerError {
        let causes = self.offline.iter().map(|(_, fault)| fault.cause.clone()).collect();
        let may_pass = self.offline.iter().any(|(_, fault)| fault.may_pass);
        DirectoryError::NoneLeft { causes, may_pass }.into()
    }
}

/// Plans a start.
///
/// # Errors
/// The reason to refuse the start, which names the mismatched directory or registry, and the remedy.
pub(crate) fn decide(survey: &StartInspection) -> Result<StartPlan, BrokerError> {
    check_paths(survey)?;

    let mut plan =
        StartPlan { coordinator: survey.coordinator.map(|found| found.id), ..StartPlan::default() };
    let mut usable = choose_directories(survey, &mut plan)?;
    if usable.is_empty() {
        return Err(plan.none_left());
    }
    let Some(registry) = &survey.registry else { return Ok(plan) };

    for (_, parts) in &mut usable {
        accept_unrecorded_registration(&mut parts.found, registry);
    }
    plan.cluster_id = check_cluster(survey, registry, &usable, plan.offline.is_empty())?;
    plan.broker_id = check_broker_id(survey.broker_id, &usable)?;

    let remembered = plan.broker_id.and_then(|id| registry.brokers.get(&id)).cloned().unwrap_or_default();
    let comparison = AgeComparison {
        remembered: &remembered,
        is_lone: registry.is_lone,
        coordinator: survey.coordinator,
        usable: &usable,
        offline: plan.offline.len(),
    };
    for (path, parts) in &usable {
        let difference = comparison.difference(parts);
        if let Some(difference) = &difference
            && registry.is_lone
            && comparison.age_of(parts).is_some()
        {
            return Err(BrokerError::Ages { dir: path.clone(), difference: difference.clone() });
        }

        let registry_behind_at = match difference {
            Some(AgeDifference::OlderRegistry) => Some(remembered.incarnation.clone()),
            _ => comparison.missed_registry_change(parts),
        };
        let found = comparison.trusted(parts, difference.as_ref());
        plan.open.push(PlannedDirectory {
            path: path.clone(),
            found,
            is_blank: parts.is_blank,
            registry_behind_at,
        });
    }

    check_clones(&plan.open)?;
    plan.continued_epoch = comparison.continued_epoch();
    plan.remembered = remembered;
    plan.is_lone = registry.is_lone;
    Ok(plan)
}

fn check_paths(survey: &StartInspection) -> Result<(), BrokerError> {
    let locations: Vec<_> = survey
        .dirs
        .iter()
        .map(|dir| DirectoryLocation { path: dir.path.clone(), real_path: dir.real_path.clone() })
        .collect();
    check_nesting(&locations, survey.journal_dir.as_deref())?;

    for InspectedDirectory { path, contents, .. } in &survey.dirs {
        match contents {
            // Refuse an Apache Kafka log directory, or a whole Loggos data directory that was given as a log
            // directory. Recovery would find no segments there, and take the directory for empty.
            DirectoryKind::Kafkas => return Err(BrokerError::KafkasLogDir(path.clone())),
            DirectoryKind::DataDirectory => return Err(BrokerError::DataDirAsLogDir(path.clone())),
            DirectoryKind::WithoutJournal(journal) => {
                return Err(LogError::JournalMissing { log_dir: path.clone(), path: journal.clone() }.into());
            }
            DirectoryKind::Logs(_) | DirectoryKind::Unusable(_) => {}
        }
    }

    let DefaultDirectory { path, name, has_identity, last_listed } = &survey.default_dir;
    let is_new = |dir: &InspectedDirectory| matches!(&dir.contents, DirectoryKind::Logs(parts) if parts.found.known.is_none());
    if survey.are_listed && *has_identity && survey.dirs.iter().all(is_new) {
        return Err(DirectoryError::DefaultUnlisted(path.clone()).into());
    }
    // If `--log-dirs` was forgotten, all replicas would be copied into the default directory, which is often
    // on the system disk.
    if !survey.are_listed && !has_identity && !last_listed.is_empty() && !last_listed.contains(name) {
        return Err(DirectoryError::Forgotten { last: last_listed.clone(), default: name.clone() }.into());
    }
    Ok(())
}

/// A log directory's path: as configured, and with symbolic links resolved.
pub(super) struct DirectoryLocation {
    pub path: PathBuf,
    pub real_path: PathBuf,
}

/// Refuses a log directory that contains the journal directory or another log directory, because a log
/// directory renames and removes its subdirectories.
pub(super) fn check_nesting(
    log_dirs: &[DirectoryLocation],
    journal_dir: Option<&Path>,
) -> Result<(), DirectoryError> {
    if let Some(journal_dir) = journal_dir
        && let Some(dir) = log_dirs
            .iter()
            .find(|dir| journal_dir.starts_with(&dir.real_path) && journal_dir != dir.real_path)
    {
        return Err(DirectoryError::JournalInside {
            journal_dir: journal_dir.to_owned(),
            log_dir: dir.path.clone(),
        });
    }

    check_apart(log_dirs.iter().map(|dir| &dir.path))?;
    check_apart(log_dirs.iter().map(|dir| &dir.real_path))
}

fn check_apart<'a>(paths: impl Iterator<Item = &'a PathBuf>) -> Result<(), DirectoryError> {
    let mut paths: Vec<_> = paths.collect();
    paths.sort();
    match paths.windows(2).find(|pair| pair[1].starts_with(pair[0])) {
        Some(pair) => Err(DirectoryError::Overlap { outer: pair[0].clone(), inner: pair[1].clone() }),
        None => Ok(()),
    }
}

/// A log directory that can be opened, with its metadata.
type UsableDirectory = (PathBuf, DirectoryMetadata);

/// Returns the directories that open, and adds the others to the plan as offline.
///
/// The broker's identity is the cluster and broker id that most directories name, preferably among the
/// directories that match `--broker-id`. Directories with another identity stay offline, so a wrongly mounted
/// disk keeps its logs.
fn choose_directories(
    survey: &StartInspection,
    plan: &mut StartPlan,
) -> Result<Vec<UsableDirectory>, BrokerError> {
    let owner_of = |parts: &DirectoryMetadata| {
        parts.found.known.as_ref().map(|known| (known.cluster_id.clone(), known.broker_id))
    };
    let mut owners: Vec<_> = survey.parts().filter_map(|(_, parts)| owner_of(parts)).collect();
    if owners.iter().any(|(_, id)| Some(*id) == survey.broker_id) {
        owners.retain(|(_, id)| Some(*id) == survey.broker_id);
    }
    let ours = most_common(owners.iter());
    if ours.is_none() && !owners.is_empty() {
        return Err(DirectoryError::MixedOwners.into());
    }

    let mut usable = Vec::new();
    for InspectedDirectory { path, contents, .. } in &survey.dirs {
        match contents {
            DirectoryKind::Logs(parts) => match owner_of(parts).filter(|owner| Some(owner) != ours) {
                None => usable.push((path.clone(), DirectoryMetadata::clone(parts))),
                Some((cluster, broker)) => {
                    let cause = DirectoryError::Foreign { path: path.clone(), cluster, broker }.to_string();
                    plan.offline.push((path.clone(), LogDirFault { cause, may_pass: false }));
                }
            },
            DirectoryKind::Unusable(fault) => plan.offline.push((path.clone(), fault.clone())),
            DirectoryKind::WithoutJournal(_) | DirectoryKind::Kafkas | DirectoryKind::DataDirectory => {}
        }
    }
    Ok(usable)
}

/// Treats the pending identity (`broker.json.next`) as the directory's identity if there is no other, and the
/// registry has its incarnation name. The broker's first registration has then succeeded, but the process
/// ended before renaming the file.
fn accept_unrecorded_registration(found: &mut StoredIdentities, registry: &InspectedRegistry) {
    if let (None, Some(next)) = (&found.known, &found.next)
        && !next.incarnations.last().is_empty()
        && registry
            .brokers
            .get(&next.broker_id)
            .is_some_and(|known| known.incarnation == next.incarnations.last())
    {
        found.known = found.next.clone();
    }
}

/// Refuses the start if a log directory belongs to another cluster than the registry's, or to a cluster while
/// the registry has none. Returns the value of `--cluster-id` if this start may create the cluster with that
/// id.
fn check_cluster(
    survey: &StartInspection,
    registry: &InspectedRegistry,
    usable: &[UsableDirectory],
    are_all_usable: bool,
) -> Result<Option<String>, BrokerError> {
    // Honor `--cluster-id` only if no log directory can have replicas. A registry that has lost its data must
    // get a new cluster id, or brokers would mistake it for the registry that had their topics.
    let may_choose =
        survey.runs_coordinator && are_all_usable && usable.iter().all(|(_, parts)| !parts.may_have_replicas);
    let chosen = if may_choose { survey.cluster_id.clone() } else { None };

    for (path, parts) in usable {
        let Some(known) = &parts.found.known else { continue };
        let path = path.clone();
        let theirs = known.cluster_id.clone();
        match registry.cluster_id.as_ref().or(chosen.as_ref()) {
            Some(id) if *id == theirs => {}
            Some(id) => return Err(BrokerError::OtherCluster { path, theirs, ours: id.clone() }),
            None => return Err(BrokerError::NoCluster { path, theirs }),
        }
    }
    Ok(chosen)
}

/// Returns the `requested` broker id or the directories' id, and fails if they differ.
fn check_broker_id(
    requested: Option<BrokerId>,
    usable: &[UsableDirectory],
) -> Result<Option<BrokerId>, BrokerError> {
    let mut id = requested;
    for (path, parts) in usable {
        let Some(known) = &parts.found.known else { continue };
        if let Some(requested) = id.filter(|id| *id != known.broker_id) {
            let source = IdentityError::OtherId { stored: known.broker_id, requested };
            return Err(BrokerError::Identity { path: IdentityFiles::new(path).file(), source });
        }
        id = Some(known.broker_id);
    }
    Ok(id)
}

/// Refuses two copies of one directory, since either copy could be mistaken for the directory that was in
/// sync.
fn check_clones(open: &[PlannedDirectory]) -> Result<(), DirectoryError> {
    let holding = |dir: &PlannedDirectory| {
        DirectoryContents::of(
            dir.found.known.as_ref().map_or_else(Incarnations::none, |known| known.incarnations.clone()),
        )
    };
    let inventory =
        ReplicaInventory { holdings: open.iter().map(holding).collect(), ..ReplicaInventory::default() };

    let twins = open.iter().enumerate().find_map(|(later, dir)| {
        let id = dir.found.directory_id()?;
        Some([
            open[..later].iter().position(|other| other.found.directory_id().as_ref() == Some(&id))?,
            later,
        ])
    });
    match twins.or_else(|| inventory.clones()) {
        Some(pair) => Err(DirectoryError::Clones(pair.map(|dir| open[dir].path.display().to_string()))),
        None => Ok(()),
    }
}

/// Detects whether a log directory is from another point in time than the registry, its own journal or the
/// other log directories, as after one of them was restored from a backup.
struct AgeComparison<'a> {
    remembered: &'a BrokerHistory,
    is_lone: bool,
    coordinator: Option<ObservedFile>,
    usable: &'a [UsableDirectory],
    offline: usize,
}

impl AgeComparison<'_> {
    /// The identity (broker id, cluster id and list of runs) with which the directory was last registered.
    /// `None` for a directory without a journal and a checkpoint: its identity file may have survived, but
    /// its data is gone.
    fn identity_of<'p>(&self, parts: &'p DirectoryMetadata) -> Option<&'p DirectoryIdentity> {
        if parts.is_blank {
            return None;
        }

        // Use the pending identity `next` if only that has the registry's last incarnation. The process may
        // have ended after registering, but before renaming `broker.json.next` to `broker.json`.
        let known = parts.found.known.as_ref()?;
        let last = &self.remembered.incarnation;
        let next = parts.found.next.as_ref().filter(|next| next.incarnations.contains(last));
        Some(if known.incarnations.contains(last) { known } else { next.unwrap_or(known) })
    }

    /// The contents of the directory's `age.json`. `None` if the file is missing, or was written in an
    /// earlier run of the broker than the last run that the directory's identity file names.
    fn age_of<'p>(&self, parts: &'p DirectoryMetadata) -> Option<&'p DirectoryAge> {
        let identity = self.identity_of(parts)?;
        parts.age.as_ref().filter(|age| age.incarnation == identity.incarnations.last())
    }

    fn difference(&self, parts: &DirectoryMetadata) -> Option<AgeDifference> {
        let identity = self.identity_of(parts)?;
        let names = &identity.incarnations;
        let BrokerHistory { incarnation: last, has_stopped, .. } = self.remembered;
        let age = self.age_of(parts);

        if !names.contains(last) {
            // A directory keeps only the names of the broker's latest incarnations (runs). If that list is
            // full, and the directory has counted more registrations than the registry, then the registry is
            // so old that its last incarnation has dropped off the list.
            if names.is_full() && age.is_some_and(|age| age.registrations > self.remembered.registrations) {
                return Some(AgeDifference::OlderRegistry);
            }
            let is_outdated = parts.may_have_replicas && self.stands_in_for_another(names);
            return is_outdated.then_some(AgeDifference::OlderDirectory);
        }
        if names.last() != last {
            return Some(AgeDifference::OlderRegistry);
        }

        match (age.map(|age| age.stop), has_stopped) {
            (Some(StopState::Recorded), false) => return Some(AgeDifference::OlderRegistry),
            (Some(StopState::None), true) => return Some(AgeDifference::CopiedWhileRunning),
            _ => {}
        }
        if let Some(MismatchedJournal { path, is_younger }) = &parts.odd_journal {
            return Some(AgeDifference::Journal { path: path.clone(), is_younger: *is_younger });
        }

        // `age.json` records only starts and stops, so it is equal in all copies that were made during one
        // run of the broker. After a run without a clean stop, the log directories and the coordinator's data
        // therefore count as being from the same moment only if all are copies, or none is.
        let identities = self.usable.iter().filter_map(|(_, other)| self.identity_of(other));
        let mut provenances: Vec<FileProvenance> =
            identities.filter(|one| one.incarnations.contains(last)).map(|one| one.provenance).collect();
        provenances.extend(age.and_then(|age| self.provenance_of_coordinator(age)));

        let are_mixed =
            provenances.contains(&FileProvenance::Original) && provenances.contains(&FileProvenance::Copy);
        (names.is_begun() && are_mixed).then_some(AgeDifference::CopiedApart)
    }

    fn provenance_of_coordinator(&self, age: &DirectoryAge) -> Option<FileProvenance> {
        Some(self.coordinator?.provenance(age.coordinator?))
    }

    /// The broker epoch whose partition leaderships this start may keep without elections. Requires that this
    /// is the cluster's only server, and that all log directories and the registry are as its clean stop left
    /// them.
    fn continued_epoch(&self) -> Option<BrokerEpoch> {
        let BrokerHistory { incarnation: last, has_stopped, .. } = self.remembered;
        let are_all_here = self.offline == 0 && self.usable.len() == incarnations::directories_of(last);
        if !(self.is_lone && *has_stopped && are_all_here) {
            return None;
        }

        let mut epochs = self.usable.iter().map(|(_, parts)| self.continued_epoch_of(parts));
        let first = epochs.next()??;
        epochs.all(|other| other == Some(first)).then_some(first)
    }

    fn continued_epoch_of(&self, parts: &DirectoryMetadata) -> Option<BrokerEpoch> {
        let identity = self.identity_of(parts)?;
        let age = self.age_of(parts)?;
        let is_closed = !identity.incarnations.is_begun() && self.difference(parts).is_none();
        // A copy of the log directory or of the coordinator's data needs new leader epochs, since the
        // original may have been started meanwhile, and have written other records in the old epochs.
        let is_original =
            !identity.may_be_copy() && self.provenance_of_coordinator(age)? == FileProvenance::Original;
        if !(is_closed && is_original) {
            return None;
        }

        age.clean_stop?.continued_epoch(self.remembered.last_registration)
    }

    /// Whether an outdated log directory has been put in the place of a current directory. `names` are the
    /// incarnations (runs of the broker) whose data the directory has, and lack the last incarnation.
    ///
    /// False if all directories of the last incarnation are present or offline, since this directory was then
    /// just unused in that run. Also false if partitions wait for this directory's data.
    fn stands_in_for_another(&self, names: &Incarnations) -> bool {
        let last = &self.remembered.incarnation;
        let identities = self.usable.iter().filter_map(|(_, other)| self.identity_of(other));
        let present = identities.filter(|other| other.incarnations.contains(last)).count();

        let is_one_missing = present + self.offline < incarnations::directories_of(last);
        let is_awaited = self.remembered.awaited.iter().any(|name| names.contains(incarnations::plain(name)));
        !last.is_empty() && is_one_missing && !is_awaited
    }

    /// Detects a log directory that was absent when an earlier start found the registry rolled back, so that
    /// the directory has yet to restore the replicas that it has removed. Returns the incarnation (run of the
    /// broker) that this directory knows and whose replicas partitions still wait for.
    fn missed_registry_change(&self, parts: &DirectoryMetadata) -> Option<String> {
        let names = &self.identity_of(parts)?.incarnations;
        if names.contains(&self.remembered.incarnation) {
            return None;
        }

        let is_awaited =
            |name: &&String| self.remembered.awaited.contains(&incarnations::without_replica(name));
        names.names().iter().find(is_awaited).cloned()
    }

    /// The directory's identity files, with their lists of incarnations (runs of the broker) cut down to
    /// those for which the directory is trusted to have all records. `difference` is how the directory's age
    /// differs from the registry's, if at all.
    fn trusted(&self, parts: &DirectoryMetadata, difference: Option<&AgeDifference>) -> StoredIdentities {
        let is_outdated = difference == Some(&AgeDifference::CopiedWhileRunning);
        let trusted = |identity: &DirectoryIdentity| {
            let mut identity = identity.clone();
            if difference == Some(&AgeDifference::OlderRegistry) {
                identity.incarnations.recall(&self.remembered.incarnation);
            }
            // A copy may lack the writes since its last clean shutdown, so drop the later incarnations (runs)
            // from its list. A copy of the cluster's only server stays trusted: `decide` has found that it
            // matches the registry, or the operator has accepted it by removing `age.json`.
            if is_outdated || (identity.may_be_copy() && !self.is_lone) {
                identity.incarnations = identity.incarnations.in_copy();
            }
            identity
        };

        let mut found = parts.found.clone();
        found.known = found.known.as_ref().map(trusted);
        found.next = found.next.as_ref().map(trusted);
        if parts.is_blank
            && let Some(known) = &mut found.known
        {
            known.incarnations = Incarnations::none();
            found.next = None;
        }
        found
    }
}
