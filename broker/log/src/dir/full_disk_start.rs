//! Startup on a disk that has no free block left (write-path.md).
//!
//! The checkpoint that normally ends recovery is postponed. Each log that needs that checkpoint is synced
//! within the blocks that it already has, and takes no appends or truncations until the checkpoint. So every
//! later start recovers the same records, from the last checkpoint, the journal and the segments. Reads,
//! deletions and moves to another directory still work.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use loggos_storage::disk::{Disk, OpenMode, is_full};
use loggos_storage::reserve::{HEADROOM_BYTES, SpaceError};

use super::{LogDir, LogDirState, journal_size};
use crate::checkpoint::{self, Checkpoint};
use crate::flush::journal_entry::ReplicaIncarnation;
use crate::{Log, LogDirOptions, LogError, replica_dir};

impl LogDirState {
    /// Lets the `unrecorded` logs be served, although the checkpoint that should end their recovery has found
    /// the disk full. They take no appends until a checkpoint succeeds.
    ///
    /// The logs may count as flushed. Batches that recovery had no space to write to a segment are still in
    /// the journal. Batches that are only at the end of a segment are synced here, and every later start
    /// scans for them. Nothing is journalled after those batches, so no replay discards them.
    ///
    /// # Errors
    /// `Full` if the file system needs space even for an overwrite, and disk errors.
    pub(super) fn postpone_checkpoint(&self, unrecorded: &[Arc<Log>]) -> Result<(), LogError> {
        for log in unrecorded {
            let synced = self.commit.reserve.spend_on(|| self.sync_in_place(log));
            synced.map_err(|error| LogError::io("sync", &log.core.dir, error))?;

            let mut writer = log.writer.lock();
            writer.awaits_checkpoint = true;
            // Mark the log as changed, so that the next checkpoint includes it. Only a checkpoint that
            // includes the log clears `awaits_checkpoint`, and so allows appends again.
            writer.changes += 1;
        }

        // Sync the log directory. That makes the directories of new logs durable, and also the rename of the
        // last checkpoint file, which a killed process may have left unsynced.
        self.disk.sync_dir(&self.path).map_err(|error| LogError::io("sync", &self.path, error))?;
        self.commit.want_checkpoint();
        Ok(())
    }

    fn sync_in_place(&self, log: &Log) -> io::Result<()> {
        if log.core.lacks_directory() {
            return Ok(());
        }

        replica_dir::sync_identity(self.disk.as_ref(), &log.core.dir, log.id(), || true)?;
        for segment in log.segments.dirty().iter().filter(|segment| !segment.lacks_file()) {
            segment.sync_written()?;
        }
        self.disk.sync_dir(&log.core.dir)
    }

    /// Catches up on what the recovery of `log` had to skip on a full disk: creates the log's directory if it
    /// is missing, and writes the replayed batches to their segments. Called before a checkpoint.
    pub(super) fn write_postponed(&self, log: &Log) -> Result<(), LogError> {
        if !log.core.lacks_directory() && !log.segments.read().iter().any(|segment| segment.has_postponed()) {
            return Ok(());
        }

        // `structure` keeps the log from being deleted, and `lock_files` keeps retention from removing
        // segments, while the directory and the files are created below.
        let _structure = self.structure.lock();
        if !self.has_log(log) {
            return Ok(());
        }
        let _files = log.segments.lock_files()?;

        if log.core.lacks_directory() {
            self.create_directory(log).map_err(|error| LogError::io("make", &log.core.dir, error))?;
            log.core.set_lacks_directory(false);
        }

        let segments = log.segments.read().clone();
        for segment in segments {
            segment.write_postponed().map_err(|error| LogError::io("restore", segment.path(), error))?;
        }
        Ok(())
    }

    fn create_directory(&self, log: &Log) -> io::Result<()> {
        let disk = self.disk.as_ref();
        let in_use = |other: &ReplicaIncarnation| *other != log.id().replica() && self.is_in_use(other);
        let moved_to = replica_dir::clear(disk, &log.core.dir, (self.clock)(), in_use)?;
        self.note_cleared(&log.core.dir, moved_to);
        replica_dir::create(disk, &self.path, log.id()).map(drop)
    }
}

impl LogDir {
    /// Permanently marks this log directory as one of several that the broker has. Older versions of Loggos,
    /// which would mistake it for all of the broker's data, then refuse to open it. On a full disk, the mark
    /// takes effect only with the next checkpoint. Waits for the disk.
    pub fn mark_shared(&self) -> Result<(), LogError> {
        let LogDirState { disk, path, commit, checkpointing, is_checkpoint_outdated, .. } = &*self.inner;
        let failed = |error| LogError::io("write a checkpoint in", path, error);
        let _checkpointing = checkpointing.lock();
        commit.reserve.spend_on(|| Checkpoint::mark_shared(disk.as_ref(), path)).map_err(failed)?;

        match commit.reserve.spend_on(|| Checkpoint::rewrite(disk.as_ref(), path)) {
            Err(error) if is_full(&error) => {
                commit.note(&commit.full_error());
                is_checkpoint_outdated.store(true, Ordering::Release);
                commit.want_checkpoint();
                Ok(())
            }
            rewritten => rewritten.map_err(failed),
        }
    }
}

/// If startup has failed for lack of space, makes `error` say how much space the operator should free. The
/// figure is an upper bound: the journal's batches, a new checkpoint, and the free space that the broker
/// requires before it accepts appends again.
pub(super) fn with_remedy(error: LogError, disk: &dyn Disk, dir: &Path, options: LogDirOptions) -> LogError {
    if !error.lacks_space() {
        return error;
    }

    let mode = OpenMode { read_only: true, ..OpenMode::default() };
    let checkpoint_bytes =
        disk.open(&dir.join(checkpoint::FILE), mode).and_then(|file| file.len()).unwrap_or(0);
    let journal_bytes = options.journal_bytes.max(journal_size::bytes_on_disk(disk, dir));
    let mib = (journal_bytes + 2 * checkpoint_bytes + HEADROOM_BYTES).div_ceil(1 << 20);

    let path = match &error {
        LogError::Full { path } => path.as_path(),
        other => other.failed_path().unwrap_or(dir),
    };
    let remedy =
        format!("no space left; free {mib} MiB on its file system, beyond the blocks that are kept for root");
    let source = Arc::new(io::Error::new(io::ErrorKind::StorageFull, remedy));
    LogError::Io { what: "write", path: path.to_owned(), source }
}
