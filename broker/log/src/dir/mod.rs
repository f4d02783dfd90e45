//! A log directory: every replica that this broker keeps, one journal for all of them, and the checkpoints
//! that release the journal (rule 5 of write-path.md).
//!
//! ```text
//! <dir>/lock          held by the process
//! <dir>/journal/      storage::journal's files and the replay fence, or a file that says where they are
//! <dir>/checkpoint    up to where the journal isn't needed, and every log as it was
//! <dir>/reserve       space for deletions, checkpoints and a start on a full disk
//! <dir>/future/       copies of the logs that move here
//! <dir>/stray/        replicas that are set aside
//! <dir>/aside/        truncated records
//! <dir>/cache/        copies of the tier's parts; removed at a start
//! <dir>/<topic>-<partition>/replica.json, <base offset>.log, <base offset>.index
//! ```
//!
//! The replay fence is a file that each checkpoint leaves beside the journal, named after its position. The
//! segments have the effect of all earlier entries, so no replay applies those, even without a checkpoint. If
//! the journal may have lost entries, `lose_entries` marks all logs as suspect: they may lack acknowledged
//! records.

mod adoption;
mod checkpointing;
mod deferred;
mod future;
mod journal_age;
mod journal_location;
mod maintenance;
mod probing;
mod remover;
mod replicas;
mod resumption;
mod rewrite;
mod stray_comparison;
#[cfg(test)]
mod stray_tests;
mod strays;
mod suspicion;
mod without_space;
mod writeback;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use loggos_protocol::ids::Timestamp;
use loggos_storage::disk::Disk;
use loggos_storage::journal::{Journal, JournalError, JournalOptions, Lsn, Space};
use loggos_storage::reserve::Reserve;
use loggos_storage::sizing::WINDOW_BYTES_MIN;
use loggos_sync::thread::JoinHandle;
use loggos_sync::{Condvar, Mutex, RwLock};

use crate::checkpoint::{self, Checkpoint};
use crate::commit::{Backpressure, Commit, JournalMode};
use crate::entry::Replica;
use crate::open_files::{OpenFiles, RunBlocking};
use crate::recovery::{Found, Recovered, Recovery};
use crate::room::CheckpointLock;
use crate::segment::is_corruption;
use crate::{Log, LogError, Recorded, replay_fence};
pub use future::FutureLog;
pub use journal_age::OddJournal;
use journal_age::Relation;
use journal_location::{JOURNAL, JournalLocation, LOCK_FILE, NEW_JOURNAL};
pub use probing::DiskStatus;
pub use stray_comparison::{Comparison, LeaderRead};
pub use suspicion::ScrubPosition;

/// A new journal is written in so many files at least, so that a small ring has small ones.
const RING_FILES: u64 = 8;
const FILE_BYTES_MIN: u64 = 1 << 20;
const FILE_BYTES_MAX: u64 = 16 << 20;
/// The journal's largest write, and so the size of its buffer.
const GROUP_BYTES_MAX: usize = 2 << 20;
/// The journal's queue holds so many windows of a slow disk.
const QUEUED_WINDOWS: usize = 4;

#[derive(Clone, Copy, Debug)]
pub struct LogDirOptions {
    pub journal: JournalMode,
    /// `loggos.journal.bytes`: the journal's size.
    pub journal_bytes: u64,
    /// For tests and benchmarks: the backlog from which a log bypasses the journal, instead of the default.
    pub bypass_bytes: Option<usize>,
    /// With `bypass_bytes` the disk isn't measured. It then counts as fast, unless this is set.
    pub is_bandwidth_scarce: bool,
    /// The interval between checkpoints, if anything has changed.
    pub checkpoint_interval: Duration,
    /// The most segment files that are open at once, except for those in use.
    pub open_files: usize,
    /// This directory's part of the largest window. The queues of the journal and the syncs shrink with it.
    pub window_bytes_max: usize,
    /// With so many logs, those without journal entries are left to [`LogDir::recover`].
    pub defer_from: usize,
    /// Everything in the caller's thread: for simulations.
    pub inline: bool,
}

impl Default for LogDirOptions {
    fn default() -> Self {
        Self {
            journal: JournalMode::Journal,
            journal_bytes: 256 << 20,
            bypass_bytes: None,
            is_bandwidth_scarce: false,
            checkpoint_interval: Duration::from_secs(60),
            open_files: 1024,
            window_bytes_max: usize::MAX,
            defer_from: usize::MAX,
            inline: false,
        }
    }
}

pub struct LogDir {
    inner: Arc<Inner>,
    maintenance: Mutex<Option<JoinHandle<()>>>,
}

struct Inner {
    disk: Arc<dyn Disk>,
    files: Arc<OpenFiles>,
    path: PathBuf,
    journal_location: JournalLocation,
    options: LogDirOptions,
    commit: Arc<Commit>,
    logs: RwLock<BTreeMap<Replica, Arc<Log>>>,
    /// Held while replicas are created or deleted, and while a checkpoint captures them. It has the newest
    /// incarnation of any replica.
    structure: CheckpointLock<u64>,
    /// Each log's state at the last checkpoint.
    recorded: Mutex<BTreeMap<Replica, Recorded>>,
    deferred: deferred::Deferred,
    /// The logs whose directories recovery has left as the last checkpoint synced them.
    untouched: BTreeSet<Replica>,
    /// Held while a checkpoint is written.
    checkpointing: CheckpointLock<()>,
    /// Whether the last checkpoint has logs that were taken out without a journal entry, or an outdated
    /// version.
    is_checkpoint_outdated: AtomicBool,
    strays: strays::Strays,
    remover: Arc<remover::Remover>,
    probing: probing::Probing,
    progress: writeback::Progress,
    stop: Mutex<bool>,
    wake: Condvar,
    clock: fn() -> Timestamp,
    _lock: Box<dyn fmt::Debug + Send + Sync>,
}

impl LogDir {
    /// Opens or creates the directory, and recovers its logs. `clock` gives timestamps.
    ///
    /// # Errors
    /// `Io`, with `WouldBlock` inside if another process holds the directory.
    pub fn open(
        disk: Arc<dyn Disk>,
        path: &Path,
        options: LogDirOptions,
        clock: fn() -> Timestamp,
    ) -> Result<Self, LogError> {
        Self::open_with_journal(disk, path, None, options, clock)
    }

    /// As [`LogDir::open`], with the journal in a subdirectory of `journal_dir`. A journal that is elsewhere
    /// is moved there first, or into the log directory for `None`.
    ///
    /// # Errors
    /// Also `JournalMissing`, before anything is changed.
    pub fn open_with_journal(
        disk: Arc<dyn Disk>,
        path: &Path,
        journal_dir: Option<&Path>,
        options: LogDirOptions,
        clock: fn() -> Timestamp,
    ) -> Result<Self, LogError> {
        // An attempt that finds the disk full leaves no more than a crash at that step would.
        let reserve = Reserve::new(Arc::clone(&disk), path);
        let dir = reserve
            .spend_on(|| Self::try_open(Arc::clone(&disk), path, journal_dir, &reserve, options, clock))
            .map_err(|error| without_space::with_remedy(error, disk.as_ref(), path, options))?;
        dir.inner.keep_reserve();
        Ok(dir)
    }

    fn try_open(
        disk: Arc<dyn Disk>,
        path: &Path,
        journal_dir: Option<&Path>,
        reserve: &Reserve,
        options: LogDirOptions,
        clock: fn() -> Timestamp,
    ) -> Result<Self, LogError> {
        let failed = |what| move |error| LogError::io(what, path, error);
        disk.create_dir_durably(path).map_err(failed("make"))?;
        let lock = disk.lock(&path.join(LOCK_FILE)).map_err(failed("lock"))?;
        let journal_location = JournalLocation::open(&disk, path, journal_dir)?;

        let fence = match replay_fence::read(disk.as_ref(), &journal_location.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            fence => fence.map_err(failed("list the journal of"))?,
        };
        let checkpoint = read_checkpoint(disk.as_ref(), path, fence)?;
        let from = match &checkpoint {
            Found::Intact(checkpoint) => Some(checkpoint.lsn),
            Found::Nothing => Some(Lsn::default()),
            Found::Corrupt => None,
        };
        let fence = fence.unwrap_or_default();

        let files = OpenFiles::new(Arc::clone(&disk), path, options.open_files);
        let is_checkpoint_intact = matches!(checkpoint, Found::Intact(_));
        let mut recovery = Recovery::begin(Arc::clone(&files), path, checkpoint, fence, clock(), options)?;
        match journal_location.relation {
            Relation::Needless if is_checkpoint_intact => recovery.begin_new_journal(),
            // Without its checkpoint, the log directory may be an old snapshot that lacks earlier entries.
            Relation::Same if from.is_some() || !journal_location.is_separate() => {}
            _ => recovery.lose_entries()?,
        }
        journal_location.advance_age(disk.as_ref(), path, false)?;

        let journal = replay_journal(&disk, &journal_location, options, from, &mut recovery)?;
        // The fence names a position that was durable, so a journal that ends before it has lost entries.
        let is_short = journal.durable_end() < fence;
        let is_found = journal_location.is_separate() && journal_location.relation == Relation::Same;
        if is_short || (is_found && may_be_stale(&journal, from, fence)) {
            recovery.lose_entries()?;
        }

        let is_journal_shared = !journal_location.has_own_volume;
        let commit =
            Arc::new(Commit::new(path, journal, is_journal_shared, reserve.clone(), fence, &options)?);
        if commit.journal().durable_end() > Lsn::default() {
            // The last process may have ended before an erasure.
            commit.erasure.request();
        }

        let Recovered { logs, deferred, untouched, unowned, changed, needs_checkpoint, unrecorded, tails } =
            recovery.finish(&commit)?;
        let incarnations = logs.keys().chain(deferred.keys()).map(|replica| replica.incarnation);
        let inner = Arc::new(Inner {
            remover: remover::Remover::new(Arc::clone(&disk)),
            structure: CheckpointLock::new(incarnations.max().unwrap_or(0)),
            disk,
            files,
            path: path.to_owned(),
            journal_location,
            options,
            commit,
            logs: RwLock::new(logs),
            deferred: deferred::Deferred::new(&deferred),
            recorded: Mutex::new(deferred::recorded(deferred)),
            untouched,
            checkpointing: CheckpointLock::new(()),
            is_checkpoint_outdated: AtomicBool::new(false),
            strays: strays::Strays::default(),
            probing: probing::Probing::default(),
            progress: writeback::Progress::default(),
            stop: Mutex::new(false),
            wake: Condvar::new(),
            clock,
            _lock: lock,
        });

        let unowned = unowned.into_iter().map(|dir| (dir, clock())).collect();
        inner.find_replica_strays(unowned).into_iter().for_each(|stray| inner.strays.insert(stray));

        // Tails are the batches that segments had after their last journal entry. If recovery has repaired
        // and truncated nothing, journalling them can take the place of a checkpoint.
        let is_durable = match tails {
            Some(tails) if changed => inner.resume(&tails)?,
            _ => !changed,
        };
        if !is_durable {
            // Replayed and kept data is made durable before any client is served.
            match inner.checkpoint() {
                // What a full disk has dropped can't be read before a checkpoint has rewritten it.
                Err(error @ LogError::Full { .. }) if !needs_checkpoint && !inner.has_lost() => {
                    inner.postpone_checkpoint(&unrecorded)?;
                    tracing::warn!(%error, "disk full at start: no checkpoint written; serving reads and retrying");
                }
                done => done?,
            }
        }

        let maintenance = if options.inline { None } else { Some(Inner::start_maintenance(&inner)?) };
        Ok(Self { inner, maintenance: Mutex::new(maintenance) })
    }

    /// Whether a log directory at `path` has neither a journal nor a checkpoint: it is new, or was emptied by
    /// hand.
    pub fn is_blank(disk: &dyn Disk, path: &Path) -> bool {
        [JOURNAL, NEW_JOURNAL, checkpoint::FILE]
            .iter()
            .all(|name| disk.exists(&path.join(name)).is_ok_and(|exists| !exists))
    }

    /// The journal of the log directory at `path`, if it is on another volume and from another moment. A
    /// directory that was closed cleanly needs no later one. Changes nothing.
    ///
    /// # Errors
    /// `JournalMissing`, and the disk's.
    pub fn odd_journal(
        disk: &dyn Disk,
        path: &Path,
        journal_dir: Option<&Path>,
    ) -> Result<Option<OddJournal>, LogError> {
        JournalLocation::survey(disk, path, journal_dir)
    }

    pub(crate) fn files(&self) -> &Arc<OpenFiles> {
        &self.inner.files
    }

    pub fn open_files_limit(&self) -> usize {
        self.inner.files.limit()
    }

    /// Changes the limit of open segment files. Waits for the disk if it closes a file that isn't synced.
    pub fn limit_open_files(&self, limit: usize) {
        self.inner.files.set_limit(limit);
    }

    /// Sets how appends and reads wait for the disk where they have to: to sync a file that they close, to
    /// roll a segment, or for a direct write in flight.
    pub fn run_blocking_with(&self, run: RunBlocking) {
        self.inner.files.run_blocking_with(run);
    }

    #[inline]
    pub fn isolation(&self) -> &crate::Isolation {
        &self.inner.files.isolation
    }

    pub fn path(&self) -> &Path {
        &self.inner.path
    }

    /// The share of the journal that awaits a checkpoint, from 0 to 1.
    pub fn journal_used(&self) -> f64 {
        self.inner.journal_used()
    }

    /// Counts the producer states that appends add to its logs.
    pub fn producer_growth(&self) -> Arc<crate::ProducerGrowth> {
        Arc::clone(&self.inner.commit.producer_growth)
    }

    /// The journal's backpressure, for the connections of producers.
    pub fn backpressure(&self) -> Backpressure {
        Backpressure(Arc::clone(&self.inner.commit))
    }

    /// Why nothing can be written any more, if so.
    pub fn failure(&self) -> Option<LogError> {
        self.inner.commit.failure()
    }

    /// Syncs what has changed, and releases the journal before it. Waits for the disk.
    ///
    /// # Errors
    /// An error that takes the directory offline.
    pub fn checkpoint(&self) -> Result<(), LogError> {
        self.inner.checkpoint()
    }

    /// For an inline directory: erases deleted records from the journal, as the maintenance thread does once
    /// per checkpoint interval.
    ///
    /// # Errors
    /// As [`LogDir::checkpoint`].
    pub fn erase_journal(&self) -> Result<(), LogError> {
        let commit = &self.inner.commit;
        commit.erasure.begin(commit.journal());
        commit.journal().write_queued(true);
        if commit.erasure.finish(commit.journal()) {
            self.checkpoint()?;
            commit.erasure.finish(commit.journal());
        }
        Ok(())
    }

    /// For an inline directory, which has no threads for it: does half of the next sync that bypasses the
    /// journal. False when there is none.
    pub fn step_sync(&self) -> bool {
        self.inner.commit.syncs().step()
    }

    /// For an inline directory: writes what the journal has queued, and from now on queues until the next
    /// call.
    pub fn step_journal(&self) {
        self.inner.commit.journal().defer_writes();
        self.inner.commit.journal().write_queued(true);
    }

    /// Flushes everything and writes a checkpoint, so that the next start has nothing to replay.
    pub fn close(&self) {
        let was_closed = std::mem::replace(&mut *self.inner.stop.lock(), true);
        if was_closed {
            return;
        }

        self.inner.wake.notify_all();
        // An idle maintenance thread waits for activity instead of `wake`.
        self.inner.commit.activity.note();
        if let Some(thread) = self.maintenance.lock().take() {
            let _ = thread.join();
        }

        // Waits for a deferred recovery, which would otherwise add a log that is not closed here.
        let _recovering = self.inner.deferred.recovering.lock();
        for log in self.logs() {
            log.flush();
            log.core.close();
        }

        self.inner.commit.close();
        let Inner { disk, path, journal_location, .. } = &*self.inner;
        let closed = self.inner.checkpoint().and_then(|()| self.failure().map_or(Ok(()), Err));
        if let Err(error) = closed.and_then(|()| journal_location.advance_age(disk.as_ref(), path, true)) {
            tracing::error!(%error, "the last checkpoint failed; the next start replays the journal");
        }
    }
}

/// A checkpoint from before the replay `fence` counts as corrupt.
fn read_checkpoint(disk: &dyn Disk, path: &Path, fence: Option<Lsn>) -> Result<Found, LogError> {
    Ok(match Checkpoint::read(disk, path) {
        Ok(Some(checkpoint)) if Some(checkpoint.lsn) >= fence => Found::Intact(checkpoint),
        Ok(None) if fence.is_none() => Found::Nothing,
        Ok(_) => {
            tracing::error!(path = %path.display(), "the checkpoint is missing or outdated; scanning all logs");
            Found::Corrupt
        }
        Err(error) if error.get_ref().is_some_and(|inner| inner.is::<checkpoint::NewerVersion>()) => {
            return Err(LogError::NewerFormat { path: path.join(checkpoint::FILE) });
        }
        Err(error) if is_corruption(&error) => {
            tracing::error!(path = %path.display(), "the checkpoint is corrupt; scanning all logs");
            Found::Corrupt
        }
        Err(error) => return Err(LogError::io("read the checkpoint of", path, error)),
    })
}

/// Whether the journal may be a snapshot from before the checkpoint at `from`, unnoticed by the replay. That
/// looks for the checkpoint's last group, except at the end of a file, which may have been reused.
fn may_be_stale(journal: &Journal, from: Option<Lsn>, fence: Lsn) -> bool {
    let end = journal.durable_end();
    from == Some(end) && fence < end && end.position().is_multiple_of(journal.file_bytes())
}

fn replay_journal(
    disk: &Arc<dyn Disk>,
    location: &JournalLocation,
    options: LogDirOptions,
    from: Option<Lsn>,
    recovery: &mut Recovery,
) -> Result<Journal, LogError> {
    let dir = &location.path;
    let replay = |recovery: &mut Recovery| {
        Journal::replay(Arc::clone(disk), dir, journal_options(options), from, &mut |replayed| {
            recovery.replay(replayed)
        })
    };

    let resume = match replay(recovery) {
        Err(error @ JournalError::Id { .. }) => {
            tracing::error!(%error, "the journal is unreadable; setting it aside and recovering from the segments");
            recovery.lose_entries()?;
            location.set_aside(disk.as_ref()).map_err(|error| LogError::io("set aside", dir, error))?;
            replay(recovery)?
        }
        replayed => replayed?,
    };
    recovery.check_replay(dir)?;

    Ok(resume(Some(location.reserve.clone()))?)
}

fn journal_options(options: LogDirOptions) -> JournalOptions {
    // A simulation writes only small entries, and copies every file at a crash.
    let file_bytes_min = if options.inline { 4096 } else { FILE_BYTES_MIN };
    let file_bytes = (options.journal_bytes / RING_FILES).clamp(file_bytes_min, FILE_BYTES_MAX) / 4096 * 4096;
    JournalOptions {
        space: Space::Ring { bytes: options.journal_bytes },
        file_bytes,
        group_bytes_max: GROUP_BYTES_MAX,
        pending_bytes_max: QUEUED_WINDOWS * options.window_bytes_max.min(WINDOW_BYTES_MIN),
        inline: options.inline,
        ..JournalOptions::default()
    }
}

impl Drop for LogDir {
    fn drop(&mut self) {
        self.close();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Evidence, LogId, TopicConfig, replica_dir};
    use loggos_disk_sim::{Faults, SimDisk};
    use loggos_protocol::batch::{Batch, BatchBuilder, BatchOptions, RecordView};
    use loggos_protocol::ids::{LeaderEpoch, Offset, PartitionId, TopicId, TopicName};
    use loggos_storage::disk::FsDisk;
    use loggos_storage::journal::{Claim, Order, Replayed};

    fn records(count: usize) -> Batch {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        let record =
            RecordView { key: None, value: Some(b"value"), headers: &[], timestamp: Timestamp::new(1) };
        (0..count).for_each(|_| builder.push(&record));
        builder.build()
    }

    fn open(disk: &SimDisk) -> LogDir {
        let options = LogDirOptions { inline: true, ..LogDirOptions::default() };
        LogDir::open(Arc::new(disk.clone()), Path::new("/data"), options, || Timestamp::new(1))
            .expect("opens")
    }

    /// A directory on a new disk, with one log.
    fn with_a_log() -> (SimDisk, LogDir, Arc<Log>) {
        let disk = SimDisk::new(0, Faults::default());
        let dir = open(&disk);
        let requested = [(TopicId::from_bytes([1; 16]), TopicName::new("t"), PartitionId::new(0))];
        let log = dir.create(&requested, &TopicConfig::default()).expect("created").remove(0);
        (disk, dir, log)
    }

    fn create(dir: &LogDir, id: u8, name: &str) -> Result<Arc<Log>, LogError> {
        let requested = [(TopicId::from_bytes([id; 16]), TopicName::new(name), PartitionId::new(0))];
        dir.create(&requested, &TopicConfig::default()).map(|mut made| made.remove(0))
    }

    #[test]
    fn foreign_files_at_a_replicas_path_are_moved_aside() {
        let root = tempfile::tempdir().expect("a directory");
        let open = || {
            let options = LogDirOptions { inline: true, ..LogDirOptions::default() };
            LogDir::open(Arc::new(FsDisk), root.path(), options, || Timestamp::new(1)).expect("opens")
        };
        let put = |name: &str| {
            let path = root.path().join(name);
            std::fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
            std::fs::write(path, "mine").expect("a file");
        };
        ["lost+found/#12", "a-0/notes.txt", "b-0", "c-0/00000000000000000000.log"]
            .iter()
            .for_each(|name| put(name));
        let dir = open();
        for (id, name) in [(1, "a"), (2, "b"), (3, "c")] {
            create(&dir, id, name)
                .expect("created")
                .append_as_leader(records(id.into()), LeaderEpoch::new(0), Timestamp::new(1))
                .expect("appended");
        }
        let mine =
            |name: &str| std::fs::read_to_string(root.path().join(name)).is_ok_and(|text| text == "mine");
        assert!(mine("lost+found/#12") && mine("a-0.aside/notes.txt") && mine("b-0.aside"));
        // A copy of a replica is no replica, even when all directories are scanned.
        dir.close();
        drop(dir);
        std::fs::create_dir(root.path().join("a-0.copy")).expect("a directory");
        for file in std::fs::read_dir(root.path().join("a-0")).expect("a directory").flatten() {
            let to = root.path().join("a-0.copy").join(file.file_name());
            std::fs::copy(file.path(), to).expect("a copy");
        }
        std::fs::write(root.path().join("checkpoint"), "rotten").expect("written");
        let dir = open();
        let mut ends: Vec<_> =
            dir.logs().iter().map(|log| (log.id().to_string(), log.log_end().raw())).collect();
        ends.sort();
        assert_eq!(ends, [("a-0".to_owned(), 1), ("b-0".to_owned(), 2), ("c-0".to_owned(), 3)]);
        assert!(dir.logs().iter().all(|log| !log.core.dir.ends_with("a-0.copy")));
    }

    #[test]
    fn logs_outlive_the_removal_of_checkpoint_and_journal() {
        let (disk, dir, log) = with_a_log();
        log.append_as_leader(records(3), LeaderEpoch::new(0), Timestamp::new(1)).expect("appended");
        drop((dir, log));
        disk.remove_dir_all(Path::new("/data/journal")).expect("removed");
        disk.rename(Path::new("/data/checkpoint"), Path::new("/data/gone")).expect("renamed");
        assert_eq!(open(&disk).logs().remove(0).log_end(), Offset::new(3));
    }

    #[test]
    fn a_replica_in_use_is_never_taken_for_what_an_older_topic_left() {
        let (disk, dir, log) = with_a_log();
        log.append_as_leader(records(3), LeaderEpoch::new(0), Timestamp::new(1)).expect("appended");
        // As on a file system that finds `t-0` under `T-0`, too.
        let other = LogId { topic: TopicName::new("T"), ..log.id().clone() };
        replica_dir::create(&disk, Path::new("/data"), &other).expect("created");
        let error = create(&dir, 2, "T").expect_err("it isn't free").to_string();
        assert!(error.contains("/data/T-0"), "{error}");
        drop((dir, log));
        assert_eq!(open(&disk).logs().remove(0).log_end(), Offset::new(3));
    }

    #[test]
    fn similar_names_have_separate_directories() {
        let (_disk, dir, _) = with_a_log();
        let names = ["a.b", "a_b", "A_B", "a-b", "a-b-0", "a"];
        for (id, name) in (10..).zip(names) {
            create(&dir, id, name)
                .expect("created")
                .append_as_leader(records(id.into()), LeaderEpoch::new(0), Timestamp::new(1))
                .expect("appended");
        }
        for log in dir.logs().into_iter().filter(|log| log.id().topic.as_str() != "t") {
            assert_eq!(log.log_end().raw(), i64::from(log.id().topic_id.to_bytes()[0]));
        }
    }

    #[test]
    fn replay_does_not_look_for_records_truncated_while_a_checkpoint_begins() {
        let (disk, dir, log) = with_a_log();
        let lsn = dir.inner.commit.journal().durable_end();
        let append = |count, epoch| {
            log.append_as_leader(records(count), LeaderEpoch::new(epoch), Timestamp::new(1))
                .expect("appended")
        };
        append(10, 0);
        log.truncate_to(Offset::ZERO).expect("truncated");
        append(4, 1);
        dir.inner.write_checkpoint(lsn, dir.inner.capture()).expect("a checkpoint");
        append(2, 1);
        let disk = disk.after_crash(1, Faults::default());
        let log = open(&disk).logs().remove(0);
        assert!(log.failure().is_none(), "{:?}", log.failure());
        assert_eq!(log.log_end(), Offset::new(6));
    }

    #[test]
    fn a_log_deleted_while_a_checkpoint_begins_stays_deleted() {
        let (disk, dir, log) = with_a_log();
        log.append_as_leader(records(10), LeaderEpoch::new(0), Timestamp::new(1)).expect("appended");
        let lsn = dir.inner.commit.journal().durable_end();
        let seen = dir.inner.capture();
        dir.delete(&[log], Evidence::TopicDeleted).expect("deleted");
        dir.inner.write_checkpoint(lsn, seen).expect("a checkpoint");
        // The next one releases the journal past the deletion.
        dir.checkpoint().expect("another");
        let disk = disk.after_crash(1, Faults::default());
        assert!(open(&disk).logs().is_empty());
    }

    #[test]
    fn many_logs_are_deleted_with_one_journal_write_and_set_aside_with_none() {
        for is_stray in [false, true] {
            let (disk, dir, _) = with_a_log();
            let wide = |id| (TopicId::from_bytes([2; 16]), TopicName::new("wide"), PartitionId::new(id));
            let wide: Vec<_> = (0..100).map(wide).collect();
            let logs = dir.create(&wide, &TopicConfig::default()).expect("created");
            dir.checkpoint().expect("a checkpoint");
            let from = dir.inner.commit.journal().durable_end();
            assert!(if is_stray {
                dir.set_aside(&logs)
            } else {
                dir.delete(&logs, Evidence::TopicDeleted).is_ok()
            });
            let path = Path::new("/data");
            let mut groups = Vec::new();
            let copy: Arc<dyn Disk> = Arc::new(disk.after_crash(1, Faults::default()));
            let mut count = |replayed| match replayed {
                Replayed::Group { entries, .. } => groups.push(entries.len()),
                Replayed::Corruption { .. } => panic!("the journal is corrupt"),
            };
            Journal::open(
                copy,
                &path.join(JOURNAL),
                journal_options(dir.inner.options),
                Some(from),
                &mut count,
            )
            .expect("replayed");
            assert_eq!(groups, if is_stray { vec![] } else { vec![100] });
            let disk = disk.after_crash(2, Faults::default());
            assert_eq!(open(&disk).logs().len(), 1);
            assert!(disk.list(path).expect("listed").iter().all(|entry| !entry.name.starts_with("wide")));
        }
    }

    #[test]
    fn a_journal_entry_of_a_newer_version_is_not_taken_for_corruption() {
        let (disk, dir, _) = with_a_log();
        let entry = loggos_storage::journal::Entry { head: vec![200; 50], body: Default::default() };
        dir.inner.commit.journal().change(vec![entry], Claim::Ordinary, Order::Last).expect("journalled");
        let disk = disk.after_crash(1, Faults::default());
        for _ in 0..2 {
            let opened = LogDir::open(Arc::new(disk.clone()), dir.path(), dir.inner.options, dir.inner.clock);
            assert!(matches!(opened, Err(LogError::NewerFormat { .. })));
            assert!(!disk.exists(Path::new("/data/suspect")).expect("a directory"));
        }
    }

    #[test]
    #[cfg(debug_assertions)]
    #[should_panic(expected = "room is taken before the locks")]
    fn a_change_under_a_lock_of_the_checkpoint_is_a_bug_even_if_there_is_room() {
        let (_disk, dir, log) = with_a_log();
        let _structure = dir.inner.structure.lock();
        let _ = log.truncate_to(Offset::ZERO);
    }

    #[test]
    fn a_failed_sync_stops_a_checkpoint_even_if_its_log_has_failed_before() {
        let is_written = |step: u64, has_failed: bool| {
            let (disk, dir, log) = with_a_log();
            log.append_as_leader(records(3), LeaderEpoch::new(0), Timestamp::new(1)).expect("appended");
            if has_failed {
                log.core.fail(&LogError::io("read", &log.core.dir, std::io::Error::other("unreadable")));
            }

            disk.set_faults(Faults { fail_sync_at: Some(disk.steps() + step), ..Faults::default() });
            dir.checkpoint().is_ok()
        };

        for step in 1..=12 {
            assert_eq!(is_written(step, true), is_written(step, false), "step {step}");
        }
    }
}
