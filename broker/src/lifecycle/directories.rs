//! Opens and closes the log directories. Of several, one that is missing, hung, failed or another broker's is
//! left offline, and delays neither the start nor the shutdown for long.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures::future::join_all;
use loggos_protocol::ids::BrokerId;
use loggos_registry::clock;
use loggos_storage::disk::{Disk, FsDisk, is_full};
use loggos_storage::probe::check_recovered;
use tokio::time::timeout;

use super::custody::most_common;
use super::identity::{Identity, IdentityFiles};
use super::mounts::Mounts;
use crate::error::{BrokerError, DirectoryError};
use crate::log::{LogDir, LogDirOptions, LogError};
use crate::log_dirs::{LogDirs, OfflineDirectory, PartitionKey, name_of};
use crate::options::BrokerOptions;
use crate::tasks;

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The longest pause between two recoveries of a directory that takes writes, and still can't be opened.
const RECOVERY_PAUSE_MAX: Duration = Duration::from_secs(30);
/// A start or a shutdown goes on without a disk whose write takes so many times `loggos.disk.timeout.ms`.
const TIMEOUTS_MAX: u32 = 5;

/// A cluster id and a broker id.
type Owner = (String, BrokerId);

/// What a look at a directory finds, before anything in it is recovered.
struct Inspected {
    real_path: PathBuf,
    owner: Option<Owner>,
}

struct Recovered {
    logs: Arc<LogDir>,
    is_shared: bool,
    unfinished_moves: Vec<PartitionKey>,
}

pub(crate) struct Opened {
    pub dirs: LogDirs,
    /// For each open directory, the replicas that the last process was moving to it.
    pub unfinished_moves: Vec<Vec<PartitionKey>>,
}

/// Recovers all directories at once, but for those that have `failed` earlier in this start. Fails if none
/// can be used, or if the options are wrong.
pub(crate) async fn open(
    options: &BrokerOptions,
    log_options: LogDirOptions,
    disk_timeout: Duration,
    failed: &[OfflineDirectory],
) -> Result<Opened, BrokerError> {
    let began = Instant::now();
    check_journal_dir(options)?;
    let (recovered, offline) = if options.log_dirs.is_empty() {
        check_list_not_forgotten(&options.data_dir)?;
        let path = options.data_dir.clone();
        let journal_dir = options.journal_dir.clone();
        let only = tasks::spawn_blocking(move || recover(&path, journal_dir.as_deref(), log_options));
        (vec![only.await.map_err(|_| BrokerError::Interrupted)??], Vec::new())
    } else {
        recover_listed(options, log_options, disk_timeout * TIMEOUTS_MAX, failed).await?
    };

    let is_shared = options.log_dirs.len() > 1 || recovered.iter().any(|one| one.is_shared);
    let (open, unfinished_moves) = recovered.into_iter().map(|one| (one.logs, one.unfinished_moves)).unzip();
    let dirs = LogDirs::new(open, offline, is_shared);
    tracing::info!(
        logs = dirs.open.iter().map(|dir| dir.logs().len()).sum::<usize>(),
        deferred = dirs.deferred_count(),
        elapsed_ms = began.elapsed().as_millis() as u64,
        "logs recovered"
    );
    Ok(Opened { dirs, unfinished_moves })
}

/// A log directory renames and removes its subdirectories, so none of them may hold another's journal.
fn check_journal_dir(options: &BrokerOptions) -> Result<(), DirectoryError> {
    let Some(journal_dir) = &options.journal_dir else { return Ok(()) };
    let journal_dir = PathBuf::from(name_of(journal_dir));
    let mut log_dirs = options.log_dirs.iter().map(|path| PathBuf::from(name_of(path)));
    match log_dirs.find(|dir| journal_dir.starts_with(dir) && journal_dir != *dir) {
        Some(log_dir) => Err(DirectoryError::JournalInside { journal_dir, log_dir }),
        None => Ok(()),
    }
}

/// Refuses to refill a whole broker in the `default` directory, which is often on the system's disk.
fn check_list_not_forgotten(default: &Path) -> Result<(), DirectoryError> {
    if IdentityFiles::new(default).file().exists() {
        return Ok(());
    }

    let last = default.parent().map(Mounts::read).unwrap_or_default().names();
    let default = name_of(default);
    if last.is_empty() || last.contains(&default) {
        return Ok(());
    }
    Err(DirectoryError::Forgotten { last, default })
}

async fn recover_listed(
    options: &BrokerOptions,
    mut log_options: LogDirOptions,
    hang_timeout: Duration,
    failed: &[OfflineDirectory],
) -> Result<(Vec<Recovered>, Vec<OfflineDirectory>), BrokerError> {
    let paths: Vec<PathBuf> = options.log_dirs.iter().map(|path| name_of(path).into()).collect();
    check_apart(paths.iter())?;
    let mounts = Mounts::read(options.state_dir());
    let inspected = inspect_all(options, &paths, &mounts, hang_timeout).await?;

    log_options.open_files /= paths.len();
    let (tried, inspected): (Vec<&PathBuf>, Vec<_>) =
        paths.iter().zip(inspected).filter(|(path, _)| failed.iter().all(|dir| dir.path != **path)).unzip();
    let mut recovering = Vec::new();
    for (&path, inspected) in tried.iter().zip(inspected) {
        recovering.push(async move {
            inspected?;
            let own_path = path.clone();
            let journal_dir = options.journal_dir.clone();
            unless_hung(path, hang_timeout, move || recover(&own_path, journal_dir.as_deref(), log_options))
                .await?
        });
    }
    let outcomes = join_all(recovering).await;

    let mut recovered = Vec::new();
    let mut offline = failed.to_vec();
    let mut may_pass = false;
    for (path, outcome) in tried.into_iter().zip(outcomes) {
        may_pass |= outcome.as_ref().is_err_and(BrokerError::is_passing_disk_fault);
        let cause = match outcome {
            Ok(one) => {
                recovered.push(one);
                continue;
            }
            Err(BrokerError::Directory(error)) => error.to_string(),
            Err(BrokerError::Log(error)) if !refuses_start(&error) => error.to_string(),
            Err(BrokerError::Identity { path, source }) => {
                format!("can't use {}: {source}", path.display())
            }
            Err(error) => return Err(error),
        };
        offline.push(OfflineDirectory { path: path.clone(), cause });
    }
    for OfflineDirectory { path, cause } in &offline {
        tracing::error!(path = %path.display(), cause = cause.as_str(), "a log directory is offline, with its replicas; repair or replace its disk, or take it off --log-dirs");
    }

    if recovered.is_empty() {
        let causes = offline.into_iter().map(|dir| dir.cause).collect();
        return Err(DirectoryError::NoneLeft { causes, may_pass }.into());
    }
    if let Err(error) =
        mounts.update(options.state_dir(), &paths, recovered.iter().map(|one| one.logs.path()))
    {
        tracing::warn!(%error, "can't record the log directories' mount points; an unmounted disk would count as replaced");
    }
    Ok((recovered, offline))
}

/// Whether an error shows a mistake of the operator, and no fault of one disk.
fn refuses_start(error: &LogError) -> bool {
    match error {
        // Another process holds the directory's lock.
        LogError::Io { source, .. } => source.kind() == io::ErrorKind::WouldBlock,
        LogError::Full { .. } | LogError::Journal(_) | LogError::Corrupt { .. } => false,
        _ => true,
    }
}

/// For each path, why it can't be opened, if so.
async fn inspect_all(
    options: &BrokerOptions,
    paths: &[PathBuf],
    mounts: &Mounts,
    hang_timeout: Duration,
) -> Result<Vec<Result<(), BrokerError>>, BrokerError> {
    let inspecting = paths.iter().map(|path| {
        let own_path = path.clone();
        let mounts = mounts.clone();
        within(path, hang_timeout, move || inspect(&own_path, &mounts))
    });
    let mut inspected = Vec::new();
    for outcome in join_all(inspecting).await {
        match outcome.flatten() {
            Err(error @ (BrokerError::KafkasLogDir(_) | BrokerError::DataDirAsLogDir(_))) => {
                return Err(error);
            }
            outcome => inspected.push(outcome),
        }
    }
    check_apart(inspected.iter().flatten().map(|one| &one.real_path))?;

    let mut owners: Vec<_> = inspected.iter().flatten().filter_map(|one| one.owner.clone()).collect();
    if owners.is_empty()
        && inspected.iter().all(Result::is_ok)
        && IdentityFiles::new(&options.data_dir).file().exists()
    {
        return Err(DirectoryError::DefaultUnlisted(options.data_dir.clone()).into());
    }

    // The owner is the one that most directories name, preferably among those with `--broker-id`. The
    // directories of any other owner stay offline, so a wrongly mounted disk keeps its logs.
    if owners.iter().any(|(_, id)| Some(*id) == options.broker_id) {
        owners.retain(|(_, id)| Some(*id) == options.broker_id);
    }
    let ours = most_common(owners.iter());
    if ours.is_none() && !owners.is_empty() {
        return Err(DirectoryError::MixedOwners.into());
    }

    let check_owner = |(path, inspected): (&PathBuf, Result<Inspected, BrokerError>)| match inspected?
        .owner
        .filter(|owner| Some(owner) != ours)
    {
        Some((cluster, broker)) => {
            Err(DirectoryError::Foreign { path: path.clone(), cluster, broker }.into())
        }
        None => Ok(()),
    };
    Ok(paths.iter().zip(inspected).map(check_owner).collect())
}

fn check_apart<'a>(paths: impl Iterator<Item = &'a PathBuf>) -> Result<(), DirectoryError> {
    let mut paths: Vec<_> = paths.collect();
    paths.sort();
    match paths.windows(2).find(|pair| pair[1].starts_with(pair[0])) {
        Some(pair) => Err(DirectoryError::Overlap { outer: pair[0].clone(), inner: pair[1].clone() }),
        None => Ok(()),
    }
}

/// Creates the directory if it is new, and checks that it takes writes. Waits for the disk.
fn inspect(path: &Path, mounts: &Mounts) -> Result<Inspected, BrokerError> {
    if LogDir::is_blank(&FsDisk, path) && mounts.is_unmounted(path) {
        return Err(DirectoryError::Unmounted(path.to_owned()).into());
    }

    // Recovery would take Kafka's segments for leftovers, and would not find those of a data directory.
    if !IdentityFiles::new(path).file().exists() && path.join("meta.properties").exists() {
        return Err(BrokerError::KafkasLogDir(path.to_owned()));
    }
    if ["broker/broker.json", "coordinator"].iter().any(|name| path.join(name).exists()) {
        return Err(BrokerError::DataDirAsLogDir(path.to_owned()));
    }

    let unusable = |source| DirectoryError::Unusable { path: path.to_owned(), source };
    FsDisk.create_dir_durably(path).and_then(|()| probe(path)).map_err(unusable)?;
    let real_path = fs::canonicalize(path).map_err(unusable)?;

    let known = IdentityFiles::new(path).load(false)?.known;
    Ok(Inspected { real_path, owner: known.map(|known| (known.cluster_id, known.broker_id)) })
}

/// Writes a byte durably. A full disk passes, because it serves reads and deletions.
fn probe(dir: &Path) -> io::Result<()> {
    let path = dir.join("start-probe");
    let written = File::create(&path).and_then(|mut file| {
        // An overlapping probe may have removed it.
        let _ = fs::remove_file(&path);
        file.write_all(&[1])?;
        file.sync_data()
    });
    match written {
        Err(error) if is_full(&error) => Ok(()),
        written => written,
    }
}

fn recover(
    path: &Path,
    journal_dir: Option<&Path>,
    options: LogDirOptions,
) -> Result<Recovered, BrokerError> {
    // A directory without its logs must not pass for the one that was in sync. Opening it ends its blank
    // state, so the incarnations go first.
    let files = IdentityFiles::new(path);
    if LogDir::is_blank(&FsDisk, path) {
        files.clear_incarnations()?;
    }

    let logs = Arc::new(LogDir::open_with_journal(Arc::new(FsDisk), path, journal_dir, options, clock::now)?);
    let is_shared = files.load(false)?.directory_id().is_some();
    let unfinished_moves = if is_shared { logs.discard_futures()? } else { Vec::new() };
    Ok(Recovered { logs, is_shared, unfinished_moves })
}

/// Runs short work on the disk of `path`, and abandons it after `hang_timeout`.
async fn within<T: Send + 'static>(
    path: &Path,
    hang_timeout: Duration,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, BrokerError> {
    let done = timeout(hang_timeout, tasks::spawn_blocking(work)).await;
    done.map_err(|_| DirectoryError::Hung(path.to_owned()))?.map_err(|_| BrokerError::Interrupted)
}

/// Runs work that may take any time, and abandons it once a probe of its disk outlasts `hang_timeout`.
async fn unless_hung<T: Send + 'static>(
    path: &Path,
    hang_timeout: Duration,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, BrokerError> {
    let mut working = tasks::spawn_blocking(work);
    loop {
        if let Ok(done) = timeout(PROBE_INTERVAL, &mut working).await {
            return done.map_err(|_| BrokerError::Interrupted);
        }
        let probed = path.to_owned();
        within(path, hang_timeout, move || drop(probe(&probed))).await?;
    }
}

/// Flushes everything and marks a clean shutdown: later copies of each directory are complete. Each of
/// `stops` ends the threads that still use its directory.
pub(crate) async fn close(
    dirs: &LogDirs,
    identities: Vec<Identity>,
    stops: Vec<impl FnOnce() + Send + 'static>,
    disk_timeout: Duration,
) {
    let closing = dirs.open.iter().zip(identities).zip(stops).map(|((dir, identity), stop)| async move {
        let own = Arc::clone(dir);
        let close = move || {
            stop();
            own.close();
            if own.failure().is_none()
                && let Err(error) = IdentityFiles::new(own.path()).complete(&identity)
            {
                tracing::warn!(%error, "can't record the clean shutdown; copies of this data directory will count as incomplete");
            }
        };

        let is_closed = if dirs.are_several() {
            unless_hung(dir.path(), disk_timeout * TIMEOUTS_MAX, close).await.is_ok()
        } else {
            tasks::spawn_blocking(close).await.is_ok()
        };
        if !is_closed {
            tracing::error!(path = dir.name, "closing the logs failed; the next start recovers them from the journal");
        }
    });
    join_all(closing).await;
}

/// Finds out which failed or offline directory a restart would bring back.
pub(crate) struct RepairWatch {
    mounts: Mounts,
    owner: Owner,
    journal_dir: Option<PathBuf>,
    log_options: LogDirOptions,
}

impl RepairWatch {
    pub fn new(options: &BrokerOptions, mut log_options: LogDirOptions, owner: Owner) -> Arc<Self> {
        log_options.open_files /= options.log_dirs.len();
        let mounts = Mounts::read(options.state_dir());
        Arc::new(Self { mounts, owner, journal_dir: options.journal_dir.clone(), log_options })
    }

    /// Sets `repaired` to the first such directory.
    pub async fn run(self: Arc<Self>, dirs: &LogDirs, repaired: &OnceLock<PathBuf>) {
        let mut watches = Vec::new();
        for dir in &dirs.open {
            watches.push(self.watch(dir.path(), Some(&***dir), repaired));
        }
        for dir in &dirs.offline {
            watches.push(self.watch(&dir.path, None, repaired));
        }
        join_all(watches).await;
    }

    async fn watch(self: &Arc<Self>, path: &Path, open: Option<&LogDir>, repaired: &OnceLock<PathBuf>) {
        let mut pause = PROBE_INTERVAL;
        loop {
            tokio::time::sleep(pause).await;
            if repaired.get().is_some() {
                return;
            }
            let failure = open.and_then(LogDir::failure);
            if open.is_some() && failure.is_none() {
                continue;
            }

            let own = Arc::clone(self);
            let own_path = path.to_owned();
            let probing = tasks::spawn_blocking(move || own.takes_writes(&own_path, failure.as_ref()));
            if !probing.await.unwrap_or(false) {
                continue;
            }

            if open.is_none() {
                let own = Arc::clone(self);
                let own_path = path.to_owned();
                if !tasks::spawn_blocking(move || own.recovers(&own_path)).await.unwrap_or(false) {
                    pause = (pause * 2).min(RECOVERY_PAUSE_MAX);
                    continue;
                }
            }
            repaired.get_or_init(|| path.to_owned());
        }
    }

    /// Whether the disk is mounted, works, and is no other broker's. Waits for the disk.
    fn takes_writes(&self, path: &Path, failure: Option<&LogError>) -> bool {
        let Ok(inspected) = inspect(path, &self.mounts) else { return false };
        inspected.owner.is_none_or(|theirs| theirs == self.owner)
            && check_recovered(&FsDisk, path, failure.and_then(LogError::failed_path)).is_ok()
    }

    /// Opens and closes an offline directory, because a restart that can't open it would only disturb the
    /// others. That leaves what a start leaves which ends before its registration. Waits for the disk.
    fn recovers(&self, path: &Path) -> bool {
        IdentityFiles::new(path).check_writable().is_ok()
            && recover(path, self.journal_dir.as_deref(), self.log_options).is_ok()
    }
}
