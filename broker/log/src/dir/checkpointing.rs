//! Writes a checkpoint: syncs the logs that have changed since the last checkpoint, writes the checkpoint
//! file, and lets the journal (the write-ahead log that the directory's logs share) overwrite its entries
//! before the checkpoint's position.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use loggos_storage::journal::Lsn;
use loggos_sync::Instant;

use super::LogDirState;
use crate::checkpoint::Checkpoint;
use crate::files::file_system_sync::FileSystemSync;
use crate::files::replay_fence;
use crate::flush::FlushTarget;
use crate::flush::journal_entry::ReplicaIncarnation;
use crate::segment::Segment;
use crate::{CapturedLogState, Log, LogError, replica_dir};

/// A checkpoint is due when this share of the journal is in use.
pub(super) const JOURNAL_USED_MAX: f64 = 0.5;
/// A checkpoint is due when this many bytes were synced directly in their segments, bypassing the journal.
/// The limit bounds the bytes that recovery has to scan and index again after a crash.
const BYPASSED_BYTES_MAX: usize = 1 << 30;
/// If a checkpoint has to sync at least this many logs, it syncs the whole file system once, because a sync
/// for each log would take too long (write-path.md).
const MANY_LOGS: usize = 2000;

/// A log that has changed since the last checkpoint.
pub(super) struct ChangedLog {
    log: Arc<Log>,
    now: CapturedLogState,
    /// Whether the log is new, so that its directory has yet to be synced.
    is_new: bool,
}

impl LogDirState {
    pub(super) fn checkpoint(&self) -> Result<(), LogError> {
        // Checkpoints are serialized, so that an older checkpoint can't replace a newer one for which the
        // journal was already released.
        let _checkpointing = self.checkpointing.lock();

        // If the disk is full, this deletes the reserve file to free space, and tries again. After an error,
        // the next checkpoint retries the logs that weren't recorded, unless the disk has failed.
        let written = self.commit.reserve.spend_on(|| self.try_checkpoint());
        self.progress.note_checkpoint(&written);
        match &written {
            Ok(()) => self.keep_reserve(),
            Err(error) => self.commit.note(error),
        }
        written
    }

    fn try_checkpoint(&self) -> Result<(), LogError> {
        let logs: Vec<_> = self.logs.read().values().cloned().collect();
        for log in &logs {
            self.write_postponed(log)?;
            if log.failure().is_none() && log.producers.lock().needs_rebuild() {
                // Rebuild the producer state from the log's batches, because its files were lost. The error
                // can be ignored: the rebuild logs it, and marks the log as failed.
                let _ = log.writer.lock().rebuild_producers(log, (self.clock)());
            }
            log.producers.maintain_aborted_index();
        }

        // Read the journal's end (`lsn`) before capturing the logs' states. Every batch that was journalled
        // before `lsn` is then already in its segment when the checkpoint syncs the segments.
        let (lsn, logs) = {
            let _structure = self.structure.lock();
            (self.commit.journal().durable_end(), self.capture())
        };
        self.write_checkpoint(lsn, logs)
    }

    /// The logs that have changed since the last checkpoint, each with its current state.
    pub(super) fn capture(&self) -> Vec<ChangedLog> {
        let recorded = self.recorded.lock();
        let changed = |log: &Arc<Log>| {
            let now = log.writer.lock().record(log);
            let replica = log.id().replica();
            let known = recorded.get(&replica).map(CapturedLogState::version);
            debug_assert!(known.is_none_or(|(changes, _)| changes <= now.changes), "no version is reused");
            let is_new = known.is_none() && !self.untouched.contains(&replica);
            (known != Some(now.version())).then(|| ChangedLog { log: Arc::clone(log), now, is_new })
        };
        self.logs.read().values().filter_map(changed).collect()
    }

    /// Whether this many logs are better synced by one sync of the file system than one by one.
    pub(super) fn are_many(&self, logs: usize) -> bool {
        logs >= MANY_LOGS.min(self.files.limit())
    }

    /// Syncs the changed logs, writes a checkpoint, and releases the journal before `lsn`.
    ///
    /// The release lets the journal overwrite acknowledged records. That is safe because a batch is appended
    /// to its segment before it is journalled, and `changed` was captured after `lsn`: these syncs and those
    /// of earlier checkpoints cover every batch before `lsn`. Nothing is released after an error, or once the
    /// directory has failed.
    pub(super) fn write_checkpoint(&self, lsn: Lsn, changed: Vec<ChangedLog>) -> Result<(), LogError> {
        debug_assert!(changed.is_sorted_by_key(|one| one.log.id().replica()), "the merge below skips no log");
        debug_assert!(changed.iter().all(|one| one.now.record.since >= lsn), "logs are captured after `lsn`");
        let is_checkpoint_outdated = self.is_checkpoint_outdated.swap(false, Ordering::AcqRel);
        if changed.is_empty() && !is_checkpoint_outdated && self.commit.is_checkpointed(lsn) {
            return Ok(());
        }

        let written = self.sync_and_record(lsn, changed);
        if is_checkpoint_outdated && written.is_err() {
            self.is_checkpoint_outdated.store(true, Ordering::Release);
        }
        written
    }

    fn sync_and_record(&self, lsn: Lsn, changed: Vec<ChangedLog>) -> Result<(), LogError> {
        let began = Instant::now();
        self.sync_all(&changed)?;
        if let Some(error) = self.commit.failure() {
            // The log directory has failed, so some log may not have been synced. Stop before journal space
            // is released, because the next start needs the journal's entries to restore that log.
            return Err(error);
        }
        let elapsed_ms = began.elapsed().as_millis() as u64;
        tracing::debug!(logs = changed.len(), elapsed_ms, "synced for a checkpoint");

        let failed = |error| LogError::io("write a checkpoint in", &self.path, error);
        if changed.iter().any(|one| one.is_new) {
            self.disk.sync_dir(&self.path).map_err(failed)?;
        }

        {
            let recorded = self.recorded.lock();
            let records: Vec<_> = {
                // Pick each replica's checkpoint entry: its state in `changed`, or else its state at the last
                // checkpoint. Both lists are sorted, so one pass merges them. Logs that were created or
                // deleted since `changed` was captured are skipped.
                let mut rest = changed.iter().peekable();
                // Read the replicas whose recovery is deferred before reading `logs`. A replica that is being
                // recovered enters `logs` before it leaves `deferred`, so this order can't miss it.
                let mut replicas = self.deferred.replicas.read().clone();
                replicas.extend(self.logs.read().keys());
                let record = |replica: &ReplicaIncarnation| {
                    while rest.next_if(|one| one.log.id().replica() < *replica).is_some() {}
                    let now = rest.next_if(|one| one.log.id().replica() == *replica).map(|one| &one.now);
                    now.or_else(|| recorded.get(replica)).map(|known| &known.record)
                };
                replicas.iter().filter_map(record).collect()
            };
            Checkpoint::write(self.disk.as_ref(), &self.path, lsn, records).map_err(failed)?;
        }

        self.commit.journal().release_before(lsn);
        for ChangedLog { log, now, .. } in changed {
            log.checkpointed(&now);
            log.producers.release_files();
            log.compaction.checkpointed(&now);
            // Record the state only after the write has succeeded: after a failed write, the next checkpoint
            // must still treat these logs as changed.
            let mut recorded = self.recorded.lock();
            if self.has_log(&log) {
                recorded.insert(log.id().replica(), now);
            }
        }

        // Write the replay fence, a file which says that no recovery may apply journal entries before `lsn`.
        // It must follow the checkpoint, because recovery rejects a checkpoint that is older than the fence.
        // The logs are told only once the fence is durable: they may then sync appends directly in their
        // segments, where a replay of older entries would discard them.
        let journal = &self.journal_location;
        let fenced = journal.reserve.spend_on(|| replay_fence::write(self.disk.as_ref(), &journal.path, lsn));
        fenced.map_err(|error| LogError::io("write the replay fence in", &journal.path, error))?;
        self.commit.checkpointed(lsn);
        Ok(())
    }

    fn sync_all(&self, changed: &[ChangedLog]) -> Result<(), LogError> {
        let is_due = |ChangedLog { log, is_new, .. }: &&ChangedLog| {
            *is_new
                || !log.segments.dirty().is_empty()
                || log.segments.has_lost()
                || log.producers.unwritten_snapshot().is_some()
        };
        let mut due: Vec<_> = changed.iter().filter(is_due).collect();

        if let Some(file_system) = &self.files.file_system {
            if self.are_many(due.len()) {
                due = sync_together(file_system, due);
            }
            // First finish the syncs of segment files that were closed with unsynced data. Such a sync may
            // reveal that a full disk has dropped writes, and `sync_each` must know of all dropped bytes to
            // write them again.
            for segment in due.iter().flat_map(|one| one.log.segments.dirty()) {
                segment.sync_while_closed();
            }
            if file_system.has_failed() {
                // The sync of the whole file system has failed, so sync log by log. Do that in chunks that
                // fit the limit on open files, because a file whose dropped writes are repeated stays open
                // until it is synced.
                return due.chunks(self.files.limit().div_ceil(2)).try_for_each(|logs| self.sync_each(logs));
            }
        }

        self.sync_each(&due)
    }

    /// Syncs each log's files individually.
    fn sync_each(&self, due: &[&ChangedLog]) -> Result<(), LogError> {
        // Repeat any writes that a full disk has dropped, and write out the dirty pages of all logs before
        // the first fsync. That fsync then commits the lengths and names of all files, so the later ones are
        // short. Writing and syncing a thousand logs one by one delayed all journals on the disk ten times as
        // long (write-path.md).
        self.refill(due.iter().map(|one| &one.log))?;
        self.for_each_overlapped(due, 1, |one| {
            self.write_out_in_steps(&one.log)?;
            let bytes = for_each_dirty(&one.log, Segment::write_out)?.into_iter().sum();
            self.commit.throughput.counts.written_back.add(bytes);
            Ok(())
        })?;

        self.for_each_overlapped(due, 0, |one| {
            // Write out again, because appends have continued meanwhile.
            self.write_out_in_steps(&one.log)?;
            self.sync_log(&one.log, one.is_new)
        })
    }

    fn write_out_in_steps(&self, log: &Log) -> Result<(), LogError> {
        // First write out the batches that wait for a direct sync of their segment, bypassing the journal.
        // The steps below would write those batches too, but without counting them against the device's limit
        // on I/O in flight.
        log.write_out_held_ahead();

        let on_step = |bytes| {
            self.commit.throughput.counts.written_back.add(bytes);
            self.progress.step();
        };
        for_each_dirty(log, |segment| segment.write_out_in_steps(&on_step))?;
        Ok(())
    }

    /// Whether any log has segment writes that the kernel dropped at writeback because the disk was full.
    pub(super) fn has_lost(&self) -> bool {
        self.logs.read().values().any(|log| log.segments.has_lost())
    }

    /// Whether a checkpoint is due: the journal is half full, an append waits for journal space, or many
    /// bytes were synced directly in their segments, which recovery would have to scan.
    pub(super) fn needs_checkpoint(&self) -> bool {
        self.journal_used() > JOURNAL_USED_MAX
            || self.commit.journal().waits_for_space()
            || self.commit.bypassed_bytes() > BYPASSED_BYTES_MAX
    }

    pub(super) fn journal_used(&self) -> f64 {
        self.commit.journal().used()
    }

    fn sync_log(&self, log: &Log, is_new: bool) -> Result<(), LogError> {
        if is_new
            && let Err(error) =
                replica_dir::sync_identity(self.disk.as_ref(), &log.core.dir, log.id(), || self.has_log(log))
            && !needs_no_sync(log, &error)
        {
            return Err(LogError::io("sync replica.json in", &log.core.dir, error));
        }

        let is_named = for_each_dirty(log, Segment::sync)?.contains(&true);
        if let Err(error) = log.producers.write_snapshot()
            && !needs_no_sync(log, &error)
        {
            return Err(LogError::io("write producer state in", &log.core.dir, error));
        }

        if is_new
            && !is_named
            && let Err(error) = self.disk.sync_dir(&log.core.dir)
            && !needs_no_sync(log, &error)
        {
            return Err(LogError::io("sync", &log.core.dir, error));
        }
        Ok(())
    }
}

/// Syncs logs with one sync of their file system. Returns the logs that this didn't cover, whose own syncs
/// will report any error.
fn sync_together<'a>(file_system: &FileSystemSync, due: Vec<&'a ChangedLog>) -> Vec<&'a ChangedLog> {
    let begin = |log: &Log| {
        let segments = log.segments.dirty();
        if segments.is_empty() && !file_system.covers(&log.core.dir) {
            return None;
        }

        let begun =
            segments.into_iter().map(|segment| Some((segment.begin_shared_sync(file_system)?, segment)));
        let begun: Vec<_> = begun.collect::<Option<_>>()?;
        log.producers.write_snapshot_unsynced().ok()?;
        Some(begun)
    };

    let begun: Vec<_> = due.iter().map(|one| begin(&one.log)).collect();
    if !file_system.complete(file_system.next()) {
        return due;
    }

    let mut rest = Vec::new();
    for (one, begun) in due.into_iter().zip(begun) {
        if begun.is_some_and(|begun| begun.iter().all(|(before, segment)| segment.end_shared_sync(*before))) {
            one.log.producers.snapshot_synced();
        } else {
            rest.push(one);
        }
    }
    rest
}

/// Whether a checkpoint may ignore `error` from syncing `log`. That is safe in two cases. The whole log
/// directory has failed, so its journal keeps the log's records for the next start. Or the log is being
/// deleted, and has no files any more. A log that is only closed, or has failed in a healthy directory, must
/// not count as synced.
fn needs_no_sync(log: &Log, error: &io::Error) -> bool {
    let is_offline = log.failure().is_some() && log.commit.failure().is_some();
    let is_deleted = error.kind() == io::ErrorKind::NotFound && log.core.is_closed();
    is_offline || is_deleted
}

/// Calls `part`, a write or a sync, on each segment of `log` that has unsynced data, and returns the results.
fn for_each_dirty<T>(log: &Log, part: impl Fn(&Segment) -> io::Result<T>) -> Result<Vec<T>, LogError> {
    let mut done = Vec::new();
    for segment in log.segments.dirty() {
        match part(&segment) {
            Err(error) if needs_no_sync(log, &error) => break,
            Err(error) => return Err(LogError::io("sync", segment.path(), error)),
            Ok(what) => done.push(what),
        }
    }
    Ok(done)
}
