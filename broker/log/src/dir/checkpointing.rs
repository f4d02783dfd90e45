//! Writing a checkpoint: sync what has changed since the last one, write the file, and release the journal
//! before it.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Instant;

use loggos_storage::journal::Lsn;

use super::{Inner, JOURNAL};
use crate::checkpoint::Checkpoint;
use crate::segment::Segment;
use crate::{Log, LogError, Recorded, replay_fence};

/// A checkpoint is due when so many bytes have bypassed the journal: a start has to index them again.
const BYPASSED_BYTES_MAX: usize = 1 << 30;

impl Inner {
    pub(super) fn checkpoint(&self) -> Result<(), LogError> {
        // Serialized, so that an older checkpoint can't replace one for which the journal was released.
        let _checkpointing = self.checkpointing.lock();
        let logs: Vec<_> = self.logs.read().values().cloned().collect();
        logs.iter().for_each(|log| log.maintain_aborted_index((self.clock)()));
        // The order matters: everything before `lsn` is in the segments when they are synced.
        let (lsn, logs) = {
            let _structure = self.structure.lock();
            (self.commit.journal().durable_end(), self.capture())
        };
        // Logs that aren't recorded yet are retried, unless the disk has failed.
        self.write_checkpoint(lsn, logs).inspect_err(|error| self.commit.note(error))
    }

    /// The current state of every log.
    pub(super) fn capture(&self) -> Vec<(Arc<Log>, Recorded)> {
        self.logs.read().values().map(|log| (Arc::clone(log), log.record())).collect()
    }

    /// Syncs what has changed since the last checkpoint, writes one, and releases the journal before `lsn`.
    pub(super) fn write_checkpoint(&self, lsn: Lsn, logs: Vec<(Arc<Log>, Recorded)>) -> Result<(), LogError> {
        let changed: Vec<(Arc<Log>, Recorded, bool)> = {
            let recorded = self.recorded.lock();
            let due = |(log, now): (Arc<Log>, Recorded)| {
                let known = recorded.get(&log.id().replica()).map(Recorded::version);
                let is_new = known.is_none() && !self.untouched.contains(&log.id().replica());
                (known != Some(now.version())).then_some((log, now, is_new))
            };
            logs.into_iter().filter_map(due).collect()
        };
        if changed.is_empty() && self.commit.is_checkpointed(lsn) {
            return Ok(());
        }
        let began = Instant::now();
        self.sync_all(&changed)?;
        if let Some(error) = self.commit.failure() {
            // A failed log was not synced: the next start needs the journal for it.
            return Err(error);
        }
        let elapsed_ms = began.elapsed().as_millis() as u64;
        tracing::debug!(logs = changed.len(), elapsed_ms, "synced for a checkpoint");
        let failed = |error| LogError::io("write a checkpoint in", &self.path, error);
        if changed.iter().any(|(_, _, is_new)| *is_new) {
            self.disk.sync_dir(&self.path).map_err(failed)?;
        }
        let checkpoint = {
            let (recorded, logs) = (self.recorded.lock(), self.logs.read());
            let mut records: BTreeMap<_, _> =
                recorded.iter().map(|(replica, known)| (*replica, known)).collect();
            records.extend(changed.iter().map(|(log, now, _)| (log.id().replica(), now)));
            // Skip logs that were deleted meanwhile.
            records.retain(|replica, _| logs.contains_key(replica));
            Checkpoint::new(lsn, records.values().map(|known| known.record.clone()).collect())
        };
        checkpoint.write(self.disk.as_ref(), &self.path).map_err(failed)?;
        self.commit.journal().release_before(lsn);
        for (log, now, _) in changed {
            log.checkpointed(&now);
            log.release_producer_files();
            log.compaction.checkpointed(&now);
            // Only now: after a failed write, the next checkpoint must treat these logs as changed.
            let mut recorded = self.recorded.lock();
            if self.logs.read().contains_key(&log.id().replica()) {
                recorded.insert(log.id().replica(), now);
            }
        }
        replay_fence::write(self.disk.as_ref(), &self.path.join(JOURNAL), lsn).map_err(failed)?;
        self.commit.checkpointed(lsn);
        Ok(())
    }

    /// Syncs logs, some of them new. One at a time, because parallel syncs would starve the disk's other
    /// users.
    fn sync_all(&self, changed: &[(Arc<Log>, Recorded, bool)]) -> Result<(), LogError> {
        // Everything is written back before the first sync, which then commits the lengths and names of all
        // files, so that the later ones are short. Written and synced one by one, a thousand logs delayed all
        // journals on the disk ten times as long (docs/decisions/0006).
        self.refill(changed.iter().map(|(log, ..)| log))?;
        for (log, ..) in changed {
            for_each_dirty(log, Segment::write_out)?;
        }
        changed.iter().try_for_each(|(log, _, is_new)| self.sync_log(log, *is_new))
    }

    /// Whether all logs are durable in their segments.
    pub(super) fn is_synced(&self) -> bool {
        self.logs.read().values().all(|log| log.dirty_segments().is_empty())
    }

    /// Whether the journal is half full, an append waits for space in it, or much has bypassed it.
    pub(super) fn needs_checkpoint(&self) -> bool {
        self.journal_used() > 0.5
            || self.commit.journal().waits_for_space()
            || self.commit.bypassed_bytes() > BYPASSED_BYTES_MAX
    }

    pub(super) fn journal_used(&self) -> f64 {
        let journal = self.commit.journal();
        let used = journal.durable_end().position().saturating_sub(journal.released().position());
        used as f64 / self.options.journal_bytes as f64
    }

    fn sync_log(&self, log: &Log, is_new: bool) -> Result<(), LogError> {
        let is_named = for_each_dirty(log, Segment::sync)?.contains(&true);
        if let Err(error) = log.write_producer_snapshot()
            && !needs_no_sync(log, &error)
        {
            return Err(LogError::io("write producer state in", &log.dir, error));
        }
        if is_new
            && !is_named
            && let Err(error) = self.disk.sync_dir(&log.dir)
            && !needs_no_sync(log, &error)
        {
            return Err(LogError::io("sync", &log.dir, error));
        }
        Ok(())
    }
}

/// Whether a log needs no sync despite `error`: it has failed, or is being deleted and has no files any more.
/// One that is only closed must not seem to be synced.
fn needs_no_sync(log: &Log, error: &io::Error) -> bool {
    log.failure().is_some() || (error.kind() == io::ErrorKind::NotFound && log.core.check().is_err())
}

/// Applies `part` to each dirty segment.
fn for_each_dirty<T>(log: &Log, part: impl Fn(&Segment) -> io::Result<T>) -> Result<Vec<T>, LogError> {
    let mut done = Vec::new();
    for segment in log.dirty_segments() {
        match part(&segment) {
            Err(error) if needs_no_sync(log, &error) => break,
            Err(error) => return Err(LogError::io("sync", segment.path(), error)),
            Ok(what) => done.push(what),
        }
    }
    Ok(done)
}
