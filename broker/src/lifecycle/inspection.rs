//! The first step of a broker's start: reads each log directory's real path, `broker.json`, `age.json` and
//! journal state, and the registry's record of the broker's earlier runs. Changes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use loggos_protocol::ids::{BrokerEpoch, BrokerId};
use loggos_protocol::registry::path;
use loggos_protocol::registry::record::{LifeRecord, Record};
use loggos_registry::{Registry, RegistryError};
use loggos_storage::disk::FsDisk;

use super::age::DirectoryAge;
use super::decision::{
    BrokerHistory, DefaultDirectory, DirectoryKind, DirectoryLocation, DirectoryMetadata, InspectedDirectory,
    InspectedRegistry, LogDirFault, StartInspection, check_nesting, decide,
};
use super::file_id::ObservedFile;
use super::hung_disks::{self, within};
use super::identity::IdentityFiles;
use super::mounts::MountPoints;
use crate::error::{BrokerError, DirectoryError};
use crate::log::{LogDir, LogError};
use crate::log_dirs::{OfflineDirectory, name_of};
use crate::options::BrokerOptions;
use crate::tasks;

/// ZooKeeper nodes that Apache Kafka creates, and Loggos doesn't.
const KAFKAS_NODES: [&str; 3] = ["/feature", "/log_dir_event_notification", "/migration"];

/// How long a hung log directory may delay the embedded coordinator's start.
const COORDINATOR_DELAY_MAX: Duration = Duration::from_secs(1);

/// Inspects the disks. A directory of `--log-dirs` that hangs, or has `failed` earlier in this start, is
/// reported as unusable.
pub(crate) async fn disks(
    options: &BrokerOptions,
    hang_timeout: Duration,
    failed: &[OfflineDirectory],
) -> Result<StartInspection, BrokerError> {
    let own = options.clone();
    let (mut survey, mounts) =
        tasks::blocking(BrokerError::Interrupted, move || Ok(data_directory(&own))).await?;

    if !survey.are_listed {
        let own = options.clone();
        let only = move || directory(&own, own.data_dir.clone(), None);
        survey.dirs.push(tasks::blocking(BrokerError::Interrupted, only).await?);
        return Ok(survey);
    }

    let surveying = options.log_dirs.iter().map(|path| {
        let path = PathBuf::from(name_of(path));
        let own = options.clone();
        let mounts = mounts.clone();
        async move {
            let faulty = |fault| InspectedDirectory {
                path: path.clone(),
                real_path: path.clone(),
                contents: DirectoryKind::Unusable(fault),
            };
            if let Some(earlier) = failed.iter().find(|dir| dir.path == path) {
                return Ok(faulty(LogDirFault { cause: earlier.cause.clone(), may_pass: false }));
            }

            let own_path = path.clone();
            let surveyed =
                within(&path, hang_timeout, move || directory(&own, own_path, Some(&mounts))).await;
            surveyed.flatten().or_else(|error| error.into_fault().map(faulty))
        }
    });
    survey.dirs = join_all(surveying).await.into_iter().collect::<Result<_, _>>()?;
    Ok(survey)
}

/// Reads what a start needs from the options and the data directory. The result's `dirs` stays empty, for the
/// caller to fill with the log directories. Blocks on disk I/O.
fn data_directory(options: &BrokerOptions) -> (StartInspection, MountPoints) {
    let mounts = options.data_dir.parent().map(MountPoints::read).unwrap_or_default();
    let default_dir = DefaultDirectory {
        path: options.data_dir.clone(),
        name: name_of(&options.data_dir),
        has_identity: IdentityFiles::new(&options.data_dir).file().exists(),
        last_listed: mounts.names(),
    };

    let survey = StartInspection {
        broker_id: options.broker_id,
        cluster_id: options.cluster_id.clone(),
        runs_coordinator: options.local_coordinator.is_some(),
        are_listed: !options.log_dirs.is_empty(),
        default_dir,
        journal_dir: options.journal_dir.as_deref().map(real_path),
        coordinator: coordinator_directory(options),
        dirs: Vec::new(),
        registry: None,
    };
    (survey, mounts)
}

fn coordinator_directory(options: &BrokerOptions) -> Option<ObservedFile> {
    let path = options.data_dir.with_file_name("coordinator");
    Some(ObservedFile::at(&path, &fs::metadata(&path).ok()?))
}

/// Reads one log directory's metadata files. `mounts`, the mount points at the last start, is given only for
/// a directory of `--log-dirs`, and detects a disk that is not mounted. Blocks on disk I/O.
pub(super) fn directory(
    options: &BrokerOptions,
    path: PathBuf,
    mounts: Option<&MountPoints>,
) -> Result<InspectedDirectory, BrokerError> {
    let contents = contents(options, &path, mounts)?;
    Ok(InspectedDirectory { real_path: real_path(&path), path, contents })
}

fn contents(
    options: &BrokerOptions,
    path: &Path,
    mounts: Option<&MountPoints>,
) -> Result<DirectoryKind, BrokerError> {
    let files = IdentityFiles::new(path);
    let is_blank = LogDir::is_blank(&FsDisk, path);
    if let Some(mounts) = mounts {
        if is_blank && mounts.is_unmounted(path) {
            return Err(DirectoryError::Unmounted(path.to_owned()).into());
        }
        if !files.file().exists() && path.join("meta.properties").exists() {
            return Ok(DirectoryKind::Kafkas);
        }
        if ["broker/broker.json", "coordinator"].iter().any(|name| path.join(name).exists()) {
            return Ok(DirectoryKind::DataDirectory);
        }
    }

    // A path that isn't a directory passes here, because opening it later gives the clearer error.
    let exists = path.is_dir();
    let found = if exists { files.load()? } else { Default::default() };
    let odd_journal = match LogDir::odd_journal(&FsDisk, path, options.journal_dir.as_deref()) {
        Err(LogError::JournalMissing { path, .. }) => return Ok(DirectoryKind::WithoutJournal(path)),
        Err(_) if !exists => None,
        odd => odd?,
    };

    let may_have_replicas = has_replicas(path);
    Ok(DirectoryKind::Logs(Box::new(DirectoryMetadata {
        found,
        is_blank,
        may_have_replicas,
        age: DirectoryAge::read(path),
        odd_journal,
    })))
}

fn has_replicas(dir: &Path) -> bool {
    match fs::read_dir(dir) {
        Ok(entries) => entries.flatten().any(|entry| entry.path().join("replica.json").exists()),
        Err(error) => error.kind() != io::ErrorKind::NotFound,
    }
}

/// Resolves the symbolic links in the existing prefix of `path`.
fn real_path(path: &Path) -> PathBuf {
    let path = PathBuf::from(name_of(path));
    let resolve =
        |existing: &Path| Some(fs::canonicalize(existing).ok()?.join(path.strip_prefix(existing).ok()?));
    path.ancestors().find_map(resolve).map_or_else(|| path.clone(), |real| real.components().collect())
}

/// Resolves a path on a separate thread, since a hung mount may block that thread until the process ends.
fn begin_real_path(path: &Path) -> mpsc::Receiver<PathBuf> {
    let (sender, receiver) = mpsc::channel();
    let path = path.to_owned();
    std::thread::spawn(move || drop(sender.send(real_path(&path))));
    receiver
}

/// Checks the paths of the log and journal directories as a start does, without reading their contents.
/// Returns the log directories that hang. Those are no error, since a start would leave them offline.
///
/// # Errors
/// A log directory contains another log directory or the journal directory; or the journal directory hangs,
/// or all log directories hang.
pub fn check_directory_paths(
    options: &BrokerOptions,
    disk_timeout: Duration,
) -> Result<Vec<PathBuf>, BrokerError> {
    let paths =
        if options.log_dirs.is_empty() { std::slice::from_ref(&options.data_dir) } else { &options.log_dirs };

    // All paths are resolved at once, so that several hung mounts cost one timeout.
    let deadline = Instant::now() + hung_disks::hang_timeout(disk_timeout);
    let resolving: Vec<_> = paths.iter().map(|path| (path, begin_real_path(path))).collect();
    let resolving_journal = options.journal_dir.as_ref().map(|path| (path, begin_real_path(path)));
    let finish = |path: &Path, receiver: mpsc::Receiver<PathBuf>| {
        let resolved = receiver.recv_timeout(deadline.saturating_duration_since(Instant::now()));
        resolved.map_err(|_| DirectoryError::Unresponsive(name_of(path).into()))
    };

    let mut locations = Vec::new();
    let mut hung = Vec::new();
    for (path, receiver) in resolving {
        let name = PathBuf::from(name_of(path));
        let real_path = match finish(path, receiver) {
            Ok(real_path) => real_path,
            Err(error) if hung.len() + 1 == paths.len() => return Err(error.into()),
            Err(_) => {
                hung.push(name.clone());
                name.clone()
            }
        };
        locations.push(DirectoryLocation { path: name, real_path });
    }

    let journal_dir = resolving_journal.map(|(path, receiver)| finish(path, receiver)).transpose()?;
    check_nesting(&locations, journal_dir.as_deref())?;
    Ok(hung)
}

/// Fails if the embedded coordinator's data directory belongs to another cluster than the log directories.
/// Runs before the coordinator starts, since the coordinator would otherwise vote in that other cluster.
/// `read_cluster_id` reads the whole directory, and so is called only if the directory was replaced since the
/// last start.
///
/// # Errors
/// `OtherCluster`. All else is left to the broker's start.
pub async fn check_coordinator_directory(
    options: &BrokerOptions,
    read_cluster_id: impl FnOnce() -> Option<String> + Send + 'static,
) -> Result<(), BrokerError> {
    let Ok(mut survey) = disks(options, COORDINATOR_DELAY_MAX, &[]).await else { return Ok(()) };
    if !survey.has_replaced_coordinator() {
        return Ok(());
    }

    let Ok(cluster_id @ Some(_)) = tasks::spawn_blocking(read_cluster_id).await else { return Ok(()) };
    survey.registry = Some(InspectedRegistry { cluster_id, is_lone: false, brokers: BTreeMap::new() });
    match decide(&survey) {
        Err(foreign @ BrokerError::OtherCluster { .. }) => Err(foreign),
        _ => Ok(()),
    }
}

/// Reads the cluster id from the registry, and the record of earlier runs for each broker id that appears in
/// the log directories' identity files.
pub(crate) async fn registry(
    options: &BrokerOptions,
    registry: &Registry,
    survey: &StartInspection,
) -> Result<InspectedRegistry, BrokerError> {
    let session = registry.session();
    // Sync first, because stale reads from a lagging coordination server would look as if the registry had
    // been rolled back.
    session.sync().await?;
    reject_kafkas_tree(registry).await?;

    let cluster_id = registry.cluster_id().await?;
    let is_own = options.local_coordinator.as_ref().is_some_and(|local| local.address == options.coordinator);
    let is_lone = is_own && session.children(path::BROKER_LIVES).await?.len() <= 1;

    let mut brokers = BTreeMap::new();
    for id in survey.named_brokers() {
        let mut nodes = session.get_many(&[path::lives(id), path::stop(id)]).await?.into_iter();
        let life = nodes.next().flatten();
        let registrations = life.as_ref().map_or(0, |node| node.version);
        // Each registration writes the broker's `lives` node, and the broker epoch is the id (zxid) of that
        // transaction.
        let last_registration = BrokerEpoch::new(life.as_ref().map_or(0, |node| node.modified.raw()));
        let life = life.filter(|node| !node.data.is_empty());
        let life =
            life.map(|node| LifeRecord::from_bytes(&node.data)).transpose().map_err(RegistryError::from)?;
        let topic_defaults = life.as_ref().map(|record| record.topic_defaults().clone()).unwrap_or_default();
        let incarnation = life.map(|record| record.life).unwrap_or_default();

        let stop = nodes.next().flatten();
        let has_stopped = stop.is_some_and(|node| node.data[..] == *incarnation.as_bytes());
        let mut awaited = BTreeSet::new();
        if survey.has_directory_without(&incarnation) {
            awaited = awaited_incarnations(registry, id).await?;
        }
        brokers.insert(
            id,
            BrokerHistory {
                incarnation,
                registrations,
                last_registration,
                has_stopped,
                awaited,
                topic_defaults,
            },
        );
    }
    Ok(InspectedRegistry { cluster_id, is_lone, brokers })
}

async fn awaited_incarnations(registry: &Registry, id: BrokerId) -> Result<BTreeSet<String>, RegistryError> {
    let mut awaited = BTreeSet::new();
    for name in registry.topic_names().await? {
        let partitions =
            registry.topic(&name).await?.into_iter().flat_map(|topic| topic.partitions.into_values());
        awaited.extend(partitions.filter_map(|partition| partition.state?.state.awaited.remove(&id)));
    }
    Ok(awaited)
}

/// Refuses a ZooKeeper tree that Apache Kafka has used and no Loggos broker has. A Loggos broker that
/// registered there would become the Kafka cluster's controller, and stop that cluster's producers.
pub(crate) async fn reject_kafkas_tree(registry: &Registry) -> Result<(), BrokerError> {
    let session = registry.session();
    if session.get_many(&KAFKAS_NODES.map(str::to_owned)).await?.iter().all(Option::is_none) {
        return Ok(());
    }

    let ids = session.children(path::BROKER_LIVES).await?;
    let paths: Vec<_> = ids.iter().map(|id| format!("{}/{id}", path::BROKER_LIVES)).collect();
    // A Loggos broker's node under `BROKER_LIVES` is created before its first attempt to register, and each
    // registration raises the node's version. So only a version above 0 shows that a Loggos broker has run
    // here.
    let has_registered = session.get_many(&paths).await?.iter().flatten().any(|lives| lives.version > 0);
    if has_registered { Ok(()) } else { Err(BrokerError::KafkasTree) }
}
