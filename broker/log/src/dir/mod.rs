//! A log directory: the replicas that a broker keeps on one disk, one journal for all of them, and the
//! checkpoints that release the journal (rule 5 of write-path.md).
//!
//! ```text
//! <dir>/lock          held by the process
//! <dir>/journal/      storage::journal's files and the replay fence, or a file that says where they are
//! <dir>/checkpoint    up to where the journal isn't needed, and every log as it was
//! <dir>/reserve       space for deletions, checkpoints and a start on a full disk
//! <dir>/future/       copies of the logs that move here
//! <dir>/stray/        replicas that are kept, but not served
//! <dir>/aside/        truncated records
//! <dir>/cache/        copies of the tier's parts; removed at a start
//! <dir>/<topic>-<partition>/replica.json, <base offset>.log, <base offset>.index
//! ```
//!
//! The replay fence is a file that each checkpoint leaves beside the journal, named after the checkpoint's
//! position. The segments reflect all earlier entries, so no replay applies those entries, even without a
//! checkpoint. If the journal may have lost entries, `lose_entries` marks all logs as suspect, which means
//! that they may lack acknowledged records.

mod adoption;
mod checkpointing;
mod deferred;
mod full_disk_start;
mod future;
mod journal_age;
mod journal_location;
mod journal_size;
mod maintenance;
mod opening;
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
#[cfg(test)]
mod tests;
mod writeback;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use loggos_protocol::ids::Timestamp;
use loggos_storage::disk::Disk;
use loggos_sync::thread::JoinHandle;
use loggos_sync::{Condvar, Instant, Mutex, RwLock};

use crate::files::open_files::{OpenFiles, RunBlocking};
use crate::flush::group_commit::{AppendBackpressure, GroupCommitter};
use crate::flush::journal_entry::ReplicaIncarnation;
use crate::flush::journal_reservation::CheckpointLock;
use crate::{CapturedLogState, Log, LogDirOptions, LogError};
pub use future::{CompleteCopy, FutureLog};
pub use journal_age::MismatchedJournal;
use journal_location::JournalLocation;
pub use probing::DiskStatus;
pub use stray_comparison::{LeaderRead, StrayComparison};
pub use suspicion::ScrubPosition;

pub struct LogDir {
    inner: Arc<LogDirState>,
    maintenance: Mutex<Option<JoinHandle<()>>>,
}

/// The state of an open log directory, which its maintenance thread and future logs share.
struct LogDirState {
    disk: Arc<dyn Disk>,
    files: Arc<OpenFiles>,
    path: PathBuf,
    journal_location: JournalLocation,
    options: LogDirOptions,
    commit: Arc<GroupCommitter>,
    logs: RwLock<BTreeMap<ReplicaIncarnation, Arc<Log>>>,
    /// Held while replicas are created or deleted, and while a checkpoint reads the logs' states. The value
    /// is the highest incarnation given out so far: each new log gets a higher number, which tells it from
    /// earlier logs of its partition.
    structure: CheckpointLock<u64>,
    /// Each log's state at the last checkpoint.
    recorded: Mutex<BTreeMap<ReplicaIncarnation, CapturedLogState>>,
    deferred: deferred::DeferredLogs,
    /// The logs whose directories startup recovery left as the last checkpoint had synced them. The first
    /// checkpoint after startup needn't sync those directories again.
    untouched: BTreeSet<ReplicaIncarnation>,
    /// Held while a checkpoint is written.
    checkpointing: CheckpointLock<()>,
    /// Whether the checkpoint must be rewritten even if no log has changed: it lists logs that were removed
    /// without a journal entry, or has an outdated format version.
    is_checkpoint_outdated: AtomicBool,
    strays: strays::KnownStrays,
    remover: Arc<remover::DirectoryRemover>,
    /// When the journal last found no space for a new file.
    journal_lacked_space_at: Mutex<Option<Instant>>,
    probing: probing::DiskProbes,
    progress: writeback::WritebackProgress,
    stop: Mutex<bool>,
    wake: Condvar,
    clock: fn() -> Timestamp,
    _lock: Box<dyn fmt::Debug + Send + Sync>,
}

impl LogDir {
    pub(crate) fn files(&self) -> &Arc<OpenFiles> {
        &self.inner.files
    }

    pub fn open_files_limit(&self) -> usize {
        self.inner.files.limit()
    }

    /// Changes the limit on open segment files. Waits for the disk if a file that isn't synced has to be
    /// closed.
    pub fn limit_open_files(&self, limit: usize) {
        self.inner.files.set_limit(limit);
    }

    /// Sets `run`, the wrapper through which appends and reads run work that waits for the disk, so that the
    /// caller can keep its other tasks going. Such work is syncing a file before closing it, rolling a
    /// segment, or waiting for a direct write in flight.
    pub fn run_blocking_with(&self, run: RunBlocking) {
        self.inner.files.run_blocking_with(run);
    }

    #[inline]
    pub fn isolation(&self) -> &crate::DiskBulkhead {
        &self.inner.files.isolation
    }

    pub fn path(&self) -> &Path {
        &self.inner.path
    }

    /// The share of the journal, from 0 to 1, that is taken by entries which no checkpoint covers yet.
    pub fn journal_used(&self) -> f64 {
        self.inner.journal_used()
    }

    /// The counter of the producer states that appends add to this directory's logs.
    pub fn producer_growth(&self) -> Arc<crate::ProducerGrowth> {
        Arc::clone(&self.inner.commit.producer_growth)
    }

    /// A handle through which producers' connections learn that they must pause, because this directory's
    /// journal is behind.
    pub fn backpressure(&self) -> AppendBackpressure {
        AppendBackpressure(Arc::clone(&self.inner.commit))
    }

    /// The error that has taken the log directory offline, if any.
    pub fn failure(&self) -> Option<LogError> {
        self.inner.commit.failure()
    }

    /// Syncs the logs that have changed, writes a checkpoint, and lets the journal reuse the space of the
    /// entries that the checkpoint covers. Waits for the disk.
    ///
    /// # Errors
    /// An error that takes the directory offline.
    pub fn checkpoint(&self) -> Result<(), LogError> {
        self.inner.checkpoint()
    }

    /// Erases deleted records from the journal, as the maintenance thread does once per checkpoint interval.
    /// For simulations, whose log directories have no background threads (`LogDirOptions::inline`).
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

    /// For simulations, which have no sync threads (`LogDirOptions::inline`): advances the next queued sync
    /// of a segment, by which large appends bypass the journal. A sync takes two calls, so that a test can
    /// act in between. Returns false if no sync is queued.
    pub fn step_sync(&self) -> bool {
        self.inner.commit.syncs().step()
    }

    /// For simulations, which have no journal thread (`LogDirOptions::inline`): writes the entries that the
    /// journal has queued. After the first call, the journal writes new entries only when this is called
    /// again.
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
        // Also signal activity, because an idle maintenance thread waits on `activity` instead of `wake`.
        self.inner.commit.activity.note();
        if let Some(thread) = self.maintenance.lock().take() {
            let _ = thread.join();
        }

        // Wait for a running `LogDir::recover`, which would otherwise add a log after the loop below has
        // closed all logs.
        let _recovering = self.inner.deferred.recovering.lock();
        for log in self.logs() {
            log.flush();
            log.core.close();
        }

        self.inner.commit.close();
        let LogDirState { disk, path, journal_location, .. } = &*self.inner;
        let closed = self.inner.checkpoint().and_then(|()| self.failure().map_or(Ok(()), Err));
        match closed.and_then(|()| journal_location.advance_age(disk.as_ref(), path, true)) {
            Ok(()) => self.inner.shrink_closed_journal(),
            Err(error) => {
                tracing::error!(%error, "the last checkpoint failed; the next start replays the journal");
            }
        }
    }
}

impl Drop for LogDir {
    fn drop(&mut self) {
        self.close();
    }
}
