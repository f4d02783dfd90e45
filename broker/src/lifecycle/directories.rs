//! The third step of a start, for the disks: opens the log directories in the start's plan. Also closes them
//! at shutdown. If there are several directories, a failed or hung directory is left offline.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use loggos_registry::{Registry, clock};
use loggos_storage::disk::{Disk, FsDisk};

use super::age::{self, DirectoryAge, StopState};
use super::clean_stop::{CleanStop, is_flushed};
use super::decision::{PlannedDirectory, StartPlan};
use super::hung_disks::{probe, unless_hung, within};
use super::identity::{DirectoryIdentity, IdentityFiles};
use super::mounts::MountPoints;
use crate::error::{BrokerError, DirectoryError};
use crate::log::{LogDir, LogDirOptions};
use crate::log_dirs::{LogDirs, ReplicaKey};
use crate::options::BrokerOptions;
use crate::partition::ReplicaManager;
use crate::tasks;

/// How long a shutdown waits for the disks, and then for the registry, to record the stop.
const RECORD_STOP_TIMEOUT: Duration = Duration::from_millis(500);

/// The log directories after their recovery.
pub(crate) struct OpenedDirectories {
    pub dirs: LogDirs,
    /// For each open directory, the replicas that the previous process was moving into that directory.
    pub unfinished_moves: Vec<Vec<ReplicaKey>>,
}

/// Recovers the directories of `plan` concurrently. A directory that fails is moved to the plan's offline
/// list.
///
/// # Errors
/// No directory can be used, or another process uses a directory.
pub(crate) async fn open(
    options: &BrokerOptions,
    plan: &mut StartPlan,
    mut log_options: LogDirOptions,
    hang_timeout: Duration,
) -> Result<OpenedDirectories, BrokerError> {
    let began = Instant::now();
    let are_listed = !options.log_dirs.is_empty();
    let hang_timeout = are_listed.then_some(hang_timeout);
    log_options.open_files /= options.log_dirs.len().max(1);

    let recovering = plan.open.iter().map(|dir| {
        let planned = dir.clone();
        let journal_dir = options.journal_dir.clone();
        on_disk(&dir.path, hang_timeout, move || {
            if are_listed {
                check_writable(&planned.path)?;
            }
            recover(&planned, journal_dir.as_deref(), log_options)
        })
    });
    let outcomes = join_all(recovering).await;
    let recovered = keep_working(plan, outcomes, are_listed)?;

    let settling = recovered.iter().map(|logs| {
        let all = recovered.clone();
        let own = Arc::clone(logs);
        on_disk(logs.path(), hang_timeout, move || Ok((Arc::clone(&own), settle(&own, &all)?)))
    });
    let outcomes = join_all(settling).await;
    let (open, unfinished_moves): (Vec<_>, _) = keep_working(plan, outcomes, are_listed)?.into_iter().unzip();

    for (path, fault) in &plan.offline {
        tracing::error!(path = %path.display(), cause = fault.cause.as_str(), "a log directory is offline, with its replicas; repair or replace its disk, or take it off --log-dirs");
    }
    if are_listed {
        record_mounts(options.state_dir(), plan);
    }

    let is_shared =
        options.log_dirs.len() > 1 || plan.open.iter().any(|dir| dir.found.directory_id().is_some());
    let dirs = LogDirs::new(open, plan.offline_directories(), is_shared);
    tracing::info!(
        logs = dirs.open.iter().map(|dir| dir.logs().len()).sum::<usize>(),
        deferred = dirs.deferred_count(),
        elapsed_ms = began.elapsed().as_millis() as u64,
        "logs recovered"
    );
    Ok(OpenedDirectories { dirs, unfinished_moves })
}

/// Runs blocking work on a directory's disk. With a `hang_timeout`, abandons the work if the disk hangs.
async fn on_disk<T: Send + 'static>(
    path: &Path,
    hang_timeout: Option<Duration>,
    work: impl FnOnce() -> Result<T, BrokerError> + Send + 'static,
) -> Result<T, BrokerError> {
    match hang_timeout {
        Some(hang_timeout) => unless_hung(path, hang_timeout, work).await?,
        None => tasks::blocking(BrokerError::Interrupted, work).await,
    }
}

/// Takes the `outcomes` of one startup step, one for each directory in `plan.open`, and returns the
/// successful results. If the directories come from `--log-dirs` (`are_listed`), a directory that has failed
/// moves to `plan.offline`. Otherwise its error fails the start.
fn keep_working<T>(
    plan: &mut StartPlan,
    outcomes: Vec<Result<T, BrokerError>>,
    are_listed: bool,
) -> Result<Vec<T>, BrokerError> {
    let mut results = Vec::new();
    for (dir, outcome) in std::mem::take(&mut plan.open).into_iter().zip(outcomes) {
        match outcome {
            Ok(result) => {
                results.push(result);
                plan.open.push(dir);
            }
            Err(error) if are_listed => plan.offline.push((dir.path, error.into_fault()?)),
            Err(error) => return Err(error),
        }
    }
    if results.is_empty() { Err(plan.none_left()) } else { Ok(results) }
}

/// Creates the directory if needed, and checks that it is writable. Waits for the disk.
pub(super) fn check_writable(path: &Path) -> Result<(), DirectoryError> {
    let probed = FsDisk.create_dir_durably(path).and_then(|()| probe(path));
    probed.map_err(|source| DirectoryError::Unusable { path: path.to_owned(), source })
}

pub(super) fn recover(
    dir: &PlannedDirectory,
    journal_dir: Option<&Path>,
    options: LogDirOptions,
) -> Result<Arc<LogDir>, BrokerError> {
    // A blank directory (no journal and no checkpoint) has lost its logs, so its identity file must stop
    // claiming the data of earlier runs. `known` has those runs removed. Write it before opening the
    // directory, because opening creates a journal, after which the loss would no longer show.
    if dir.is_blank
        && let Some(known) = &dir.found.known
    {
        IdentityFiles::new(&dir.path).replace(known)?;
    }

    let logs = LogDir::open_with_journal(Arc::new(FsDisk), &dir.path, journal_dir, options, clock::now)?;
    Ok(Arc::new(logs))
}

/// Discards the future replicas in `own`: the partial copies of moves between log directories that the
/// previous process didn't finish. Returns their partitions. Then loads, as ordinary logs, the replica
/// directories that an operator has copied into `own`. Blocks on disk I/O.
fn settle(own: &Arc<LogDir>, all: &[Arc<LogDir>]) -> Result<Vec<ReplicaKey>, BrokerError> {
    let has_intact_source = |topic_id, partition| {
        all.iter().filter(|other| !Arc::ptr_eq(other, own)).any(|other| {
            // A log whose recovery is deferred counts as intact, since only intact logs are deferred.
            let log = other.log(topic_id, partition);
            other.is_deferred(topic_id, partition) || log.is_some_and(|log| !log.integrity().is_corrupt())
        })
    };
    let unfinished_moves = own.discard_futures(has_intact_source)?;

    let mut placed = own.strays();
    placed.retain(|stray| stray.is_in_place());
    own.adopt(&placed, |_| false);
    Ok(unfinished_moves)
}

fn record_mounts(state_dir: &Path, plan: &StartPlan) {
    let open = || plan.open.iter().map(|dir| dir.path.as_path());
    let listed: Vec<PathBuf> =
        open().chain(plan.offline.iter().map(|(path, _)| &**path)).map(Into::into).collect();
    if let Err(error) = MountPoints::read(state_dir).update(state_dir, &listed, open()) {
        tracing::warn!(%error, "can't record the log directories' mount points; an unmounted disk would count as replaced");
    }
}

/// What a running broker has written to the identity file (`broker.json`) and to `age.json` in each open log
/// directory. Kept to update those files at shutdown.
pub(crate) struct RegisteredDirectories {
    /// The identity of each open directory.
    pub identities: Vec<DirectoryIdentity>,
    pub age: DirectoryAge,
    /// Whether, at its start, this was the cluster's only broker and ran the registry in its own process. If
    /// so, no other server can have rolled the registry back.
    pub is_lone: bool,
}

impl RegisteredDirectories {
    /// Records, in each log directory's `age.json` and in the registry, that this run of the broker has
    /// stopped serving. A later start can then detect that a directory or the registry was restored from a
    /// copy made before the stop. The record is only an extra safeguard, and is abandoned at the first error.
    pub async fn record_stop(&mut self, dirs: &LogDirs, registry: &Registry) {
        if dirs.open.iter().any(|dir| dir.failure().is_some() || dir.isolation().is_hung()) {
            return;
        }

        self.age.stop = StopState::Announced;
        let announcing = dirs.open.iter().map(|dir| {
            let age = self.age.clone();
            let path = dir.path().to_owned();
            within(dir.path(), RECORD_STOP_TIMEOUT, move || age.write(&path))
        });
        if !join_all(announcing).await.into_iter().all(|written| matches!(written, Ok(Ok(())))) {
            return;
        }

        let recording = age::record_stop(registry, self.identities[0].broker_id, &self.age.incarnation);
        if matches!(tokio::time::timeout(RECORD_STOP_TIMEOUT, recording).await, Ok(Ok(()))) {
            self.age.stop = StopState::Recorded;
        }
    }

    /// Called when the broker has seen the registry roll back. Makes `age.json` say at shutdown that the
    /// registry has recorded this stop, although it hasn't. The next start then finds the record missing, and
    /// so knows that the registry is older than the log directories.
    pub const fn outlive_registry(&mut self) {
        if !self.is_lone {
            self.age.stop = StopState::Recorded;
        }
    }
}

/// Flushes and closes all log directories, and records the clean shutdown in each, so that a copy made
/// afterwards is trusted to have all records. `stops` has a function for each open directory, in order, which
/// ends the threads that still use that directory.
pub(crate) async fn close(
    table: &ReplicaManager,
    RegisteredDirectories { identities, age, is_lone }: RegisteredDirectories,
    clean_stop: CleanStop,
    stops: Vec<impl FnOnce() + Send + 'static>,
    hang_timeout: Duration,
) {
    // The controlled shutdown normally calls `begin_shutdown`, but skips it if this is the cluster's only
    // broker.
    table.begin_shutdown();

    let dirs = table.dirs();
    let age = &age;
    let closing = dirs.open.iter().zip(identities).zip(stops).map(|((dir, identity), stop)| async move {
        let own = Arc::clone(dir);
        let age = age.clone();
        let partitions = table.all_in(dir);
        let close = move || {
            stop();
            if age.stop == StopState::Recorded {
                // Ignore a failed write of `age.json`: the next start is then merely less able to detect an
                // outdated copy of the directory or the registry.
                let _ = age.write(own.path());
            }

            for partition in partitions {
                partition.replica.note_clean_stop();
            }
            own.close();
            if own.failure().is_none()
                && let Err(error) = IdentityFiles::new(own.path()).complete(&identity)
            {
                tracing::warn!(%error, "can't record the clean shutdown; copies of this data directory will count as incomplete");
            }

            if is_lone && age.stop == StopState::Recorded && is_flushed(&own) {
                // An error is harmless: without this record, the next start merely has to elect leaders.
                let _ = DirectoryAge { clean_stop: Some(clean_stop), ..age }.write(own.path());
            }
            Ok(())
        };

        if on_disk(dir.path(), dirs.are_several().then_some(hang_timeout), close).await.is_err() {
            tracing::error!(path = dir.name, "closing the logs failed; the next start recovers them from the journal");
        }
    });
    join_all(closing).await;
}
