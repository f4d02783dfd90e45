//! Opens a log directory: finds its journal and its checkpoint, replays the journal into the logs, and makes
//! the result durable before any client is served.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use loggos_protocol::ids::Timestamp;
use loggos_storage::disk::Disk;
use loggos_storage::journal::{Journal, JournalError, JournalOptions, Lsn, Space};
use loggos_storage::reserve::Reserve;
use loggos_storage::sizing::WINDOW_BYTES_MIN;
use loggos_sync::{Condvar, Mutex, RwLock};

use super::journal_age::{JournalAgeRelation, MismatchedJournal};
use super::journal_location::{JOURNAL, JournalLocation, LOCK_FILE, NEW_JOURNAL};
use super::{LogDir, LogDirState, deferred, full_disk_start, probing, remover, strays, writeback};
use crate::checkpoint::{self, Checkpoint};
use crate::files::open_files::OpenFiles;
use crate::files::replay_fence;
use crate::flush::group_commit::GroupCommitter;
use crate::flush::journal_reservation::CheckpointLock;
use crate::recovery::{CheckpointStatus, LogDirRecovery, RecoveredLogs};
use crate::segment::is_corruption;
use crate::{LogDirOptions, LogError};

/// A new journal is split into at least this many files, so that a small journal has small files.
const RING_FILES: u64 = 8;
const FILE_BYTES_MIN: u64 = 1 << 20;
const FILE_BYTES_MAX: u64 = 16 << 20;
/// The journal's largest write, and so the size of its buffer.
const GROUP_BYTES_MAX: usize = 2 << 20;
/// Sizes the queue of entries that wait for the journal's writer, as a multiple of the bytes that must be in
/// flight to keep a slow disk busy (`WINDOW_BYTES_MIN`).
const QUEUED_WINDOWS: usize = 4;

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

    /// Like [`LogDir::open`], with the journal in a subdirectory of `journal_dir`. A journal that is
    /// elsewhere is first moved there, or into the log directory if `journal_dir` is `None`.
    ///
    /// # Errors
    /// Those of `open`, and `JournalMissing` if the journal isn't on the volume where the log directory last
    /// had it. Nothing has been changed in that case.
    pub fn open_with_journal(
        disk: Arc<dyn Disk>,
        path: &Path,
        journal_dir: Option<&Path>,
        options: LogDirOptions,
        clock: fn() -> Timestamp,
    ) -> Result<Self, LogError> {
        // If opening finds the disk full, `spend_on` deletes the reserve file to free space, and tries again.
        // That is safe, because the failed attempt leaves the same state as a crash at that step.
        let reserve = Reserve::new(Arc::clone(&disk), path);
        let dir = reserve
            .spend_on(|| Self::try_open(Arc::clone(&disk), path, journal_dir, &reserve, options, clock))
            .map_err(|error| full_disk_start::with_remedy(error, disk.as_ref(), path, options))?;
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
            CheckpointStatus::Intact(checkpoint) => Some(checkpoint.lsn),
            CheckpointStatus::Nothing => Some(Lsn::default()),
            CheckpointStatus::Corrupt => None,
        };
        let fence = fence.unwrap_or_default();

        let files = OpenFiles::new(Arc::clone(&disk), path, options.open_files, options.write_buffer_bytes);
        let is_checkpoint_intact = matches!(checkpoint, CheckpointStatus::Intact(_));
        let mut recovery =
            LogDirRecovery::begin(Arc::clone(&files), path, checkpoint, fence, clock(), options)?;
        match journal_location.relation {
            JournalAgeRelation::Needless if is_checkpoint_intact => recovery.begin_new_journal(),
            // A journal on another volume is trusted only if the checkpoint gives the position (`from`) to
            // replay it from. Otherwise the log directory may be an old snapshot that lacks the effects of
            // earlier entries, and `lose_entries` marks its logs as possibly incomplete.
            JournalAgeRelation::Same if from.is_some() || !journal_location.is_separate() => {}
            _ => recovery.lose_entries()?,
        }
        journal_location.advance_age(disk.as_ref(), path, false)?;

        let journal = replay_journal(&disk, &journal_location, options, from, &mut recovery)?;
        // `fence` is the journal position that the last checkpoint recorded beside the journal. That position
        // was durable, so a journal that ends before it has lost entries.
        let is_short = journal.durable_end() < fence;
        let is_found =
            journal_location.is_separate() && journal_location.relation == JournalAgeRelation::Same;
        if is_short || (is_found && may_be_stale(&journal, from, fence)) {
            recovery.lose_entries()?;
        }

        let is_journal_shared = !journal_location.has_own_volume;
        let commit = Arc::new(GroupCommitter::new(
            path,
            journal,
            is_journal_shared,
            reserve.clone(),
            fence,
            &options,
        )?);
        if commit.journal().durable_end() > Lsn::default() {
            // The last process may have ended before it erased deleted records from the journal.
            commit.erasure.request();
        }

        let RecoveredLogs {
            logs,
            deferred,
            untouched,
            unowned,
            changed,
            needs_checkpoint,
            unrecorded,
            tails,
        } = recovery.finish(&commit)?;
        let incarnations = logs.keys().chain(deferred.keys()).map(|replica| replica.incarnation);
        let inner = Arc::new(LogDirState {
            remover: remover::DirectoryRemover::new(Arc::clone(&disk)),
            structure: CheckpointLock::new(incarnations.max().unwrap_or(0)),
            disk,
            files,
            path: path.to_owned(),
            journal_location,
            options,
            commit,
            logs: RwLock::new(logs),
            deferred: deferred::DeferredLogs::new(&deferred),
            recorded: Mutex::new(deferred::recorded(deferred)),
            untouched,
            checkpointing: CheckpointLock::new(()),
            is_checkpoint_outdated: AtomicBool::new(false),
            strays: strays::KnownStrays::default(),
            journal_lacked_space_at: Mutex::new(None),
            probing: probing::DiskProbes::default(),
            progress: writeback::WritebackProgress::default(),
            stop: Mutex::new(false),
            wake: Condvar::new(),
            clock,
            _lock: lock,
        });

        inner.restore_journal_size();

        let unowned = unowned.into_iter().map(|dir| (dir, clock())).collect();
        inner.find_replica_strays(unowned).into_iter().for_each(|stray| inner.strays.insert(stray));

        // Avoid a checkpoint at startup if possible. `tails` are the batches that were found in segments
        // after each log's last journal entry, and is `Some` if recovery has repaired and truncated nothing.
        // Copying those batches into the journal then makes the logs durable too.
        let is_durable = match tails {
            Some(tails) if changed => inner.resume(&tails)?,
            _ => !changed,
        };
        if !is_durable {
            // Write a checkpoint, so that all that recovery has replayed or found in the segments is durable
            // before any client is served.
            match inner.checkpoint() {
                // On a full disk, start without the checkpoint, unless recovery has results that only a
                // checkpoint can store, or the kernel has dropped segment writes. Dropped bytes can't be read
                // until a checkpoint has written them again.
                Err(error @ LogError::Full { .. }) if !needs_checkpoint && !inner.has_lost() => {
                    inner.postpone_checkpoint(&unrecorded)?;
                    tracing::warn!(%error, "disk full at start: no checkpoint written; serving reads and retrying");
                }
                done => done?,
            }
        }

        let maintenance = if options.inline { None } else { Some(LogDirState::start_maintenance(&inner)?) };
        Ok(Self { inner, maintenance: Mutex::new(maintenance) })
    }

    /// Whether the log directory at `path` has neither a journal nor a checkpoint, because the directory is
    /// new or was emptied by hand.
    pub fn is_blank(disk: &dyn Disk, path: &Path) -> bool {
        [JOURNAL, NEW_JOURNAL, checkpoint::FILE]
            .iter()
            .all(|name| disk.exists(&path.join(name)).is_ok_and(|exists| !exists))
    }

    /// Returns the journal of the log directory at `path` if the journal is on another volume and is older or
    /// newer than the directory, because only one of them was restored from a backup. A newer journal is not
    /// reported for a directory that was closed cleanly. Changes nothing on disk.
    ///
    /// # Errors
    /// `JournalMissing`, and disk errors.
    pub fn odd_journal(
        disk: &dyn Disk,
        path: &Path,
        journal_dir: Option<&Path>,
    ) -> Result<Option<MismatchedJournal>, LogError> {
        JournalLocation::survey(disk, path, journal_dir)
    }
}

/// Reads the checkpoint file. `fence` is the journal position of the last checkpoint, as recorded beside the
/// journal. A checkpoint from before that position is outdated, and is treated as corrupt.
fn read_checkpoint(disk: &dyn Disk, path: &Path, fence: Option<Lsn>) -> Result<CheckpointStatus, LogError> {
    Ok(match Checkpoint::read(disk, path) {
        Ok(Some(checkpoint)) if Some(checkpoint.lsn) >= fence => CheckpointStatus::Intact(checkpoint),
        Ok(None) if fence.is_none() => CheckpointStatus::Nothing,
        Ok(_) => {
            tracing::error!(path = %path.display(), "the checkpoint is missing or outdated; scanning all logs");
            CheckpointStatus::Corrupt
        }
        Err(error) if error.get_ref().is_some_and(|inner| inner.is::<checkpoint::NewerVersion>()) => {
            return Err(LogError::NewerFormat { path: path.join(checkpoint::FILE) });
        }
        Err(error) if is_corruption(&error) => {
            tracing::error!(path = %path.display(), "the checkpoint is corrupt; scanning all logs");
            CheckpointStatus::Corrupt
        }
        Err(error) => return Err(LogError::io("read the checkpoint of", path, error)),
    })
}

/// Whether the journal may have been restored from a backup that is older than the checkpoint, whose journal
/// position is `from`. The replay normally notices that, because the write that ends at `from` is missing. It
/// can't check this if `from` is at the end of a journal file, since that file may have been reused. Then
/// only `fence`, the checkpoint position that is stored beside the journal, shows that the journal is
/// current.
fn may_be_stale(journal: &Journal, from: Option<Lsn>, fence: Lsn) -> bool {
    let end = journal.durable_end();
    from == Some(end) && fence < end && end.position().is_multiple_of(journal.file_bytes())
}

fn replay_journal(
    disk: &Arc<dyn Disk>,
    location: &JournalLocation,
    options: LogDirOptions,
    from: Option<Lsn>,
    recovery: &mut LogDirRecovery,
) -> Result<Journal, LogError> {
    let dir = &location.path;
    let replay = |recovery: &mut LogDirRecovery| {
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

pub(super) fn journal_options(options: LogDirOptions) -> JournalOptions {
    // Simulations (`inline`) get tiny journal files: they write only small entries, and each simulated crash
    // copies every file.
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
