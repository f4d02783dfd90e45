//! Truncation: a follower removes its log's last records, or empties the log and restarts it at a new offset.
//! The change is in the journal before any file is touched, so that no removed record comes back (rule 1 of
//! write-path.md).

use loggos_protocol::ids::Offset;
use loggos_storage::journal::Claim;

use crate::epochs::LeaderEpochCache;
use crate::flush::journal_entry::{self, LogChange};
use crate::flush::journal_reservation::JournalReservation;
use crate::segment_list::TruncationPoint;
use crate::{Log, LogError, LogWriter};

impl LogWriter {
    /// Removes the records from `point` on.
    ///
    /// The truncation is durable in the journal, after the log's earlier entries, before a record is
    /// removed. So a replay after a crash repeats it, and no removed record comes back. If the journal
    /// refuses the entry, the log keeps all its records.
    fn truncate_at(
        &mut self,
        log: &Log,
        room: &JournalReservation<'_>,
        point: TruncationPoint,
    ) -> Result<(), LogError> {
        let TruncationPoint { end, segment, position } = point;
        assert!(
            segment <= end && end <= log.log_end(),
            "{}: a truncation at {end} extends the log",
            log.id()
        );
        assert!(position == 0 || end > log.log_start(), "a log without records keeps no bytes");

        // The segment that is cut may be a hard link to a file that Kafka still has, after an import. Such a
        // file is replaced by a private copy, so that Kafka's file isn't truncated.
        let kept = log.segments.read().iter().find(|kept| kept.base == segment && position > 0).cloned();
        if let Some(kept) = kept {
            // Copy before the truncation is journalled, because the copy may fail on a full disk.
            kept.unshare().map_err(|error| LogError::io("copy", kept.path(), error))?;
        }

        let entry = journal_entry::change(&log.core.id, &LogChange::Truncate { end, segment, position });
        let lsn = room.write(vec![entry], log.core.order_after_entries())?;

        self.unflushed.reset(log, lsn, end);
        log.compaction.truncated(end, log.log_start());
        log.core.lower_start(end);
        log.segments.truncate(point)?;
        self.epochs.truncate(end);
        log.producers.truncate(end);
        self.changes += 1;

        if log.producers.lock().needs_rebuild() {
            let last_write = log.segments.read().last().map(|active| active.facts().changed);
            self.rebuild_producers(log, last_write.unwrap_or_default())?;
        }
        Ok(())
    }
}

impl Log {
    /// Removes all records from `offset` on, including the whole batch that contains `offset`. Waits for the
    /// disk.
    ///
    /// # Errors
    /// `Full`, and errors that take the directory offline.
    pub fn truncate_to(&self, offset: Offset) -> Result<(), LogError> {
        self.commit.with_room(Claim::Reserve, |room| self.try_truncate_to(room, offset))
    }

    fn try_truncate_to(&self, room: &JournalReservation<'_>, offset: Offset) -> Result<(), LogError> {
        let mut writer = self.writer.lock();
        self.core.check()?;

        if offset >= self.log_end() {
            // No record is removed. But drop an epoch that begins at the log end and has no record yet,
            // because the leader's log lacks that epoch.
            writer.epochs.truncate(self.log_end());
            writer.changes += 1;
            return Ok(());
        }
        writer.check_recorded(self)?;
        if self.segments.has_lost() {
            // A full disk has dropped bytes of a segment, and finding the truncation point needs to read the
            // segments. Request a checkpoint, which restores those bytes from the journal, and let the caller
            // retry.
            self.commit.want_checkpoint();
            return Err(LogError::Full { path: self.core.dir.clone() });
        }

        // First hand the appended batches that still wait for a flush to the journal, so that their entries
        // come before the truncation's entry.
        writer.unflushed.journal_held(self);
        self.compaction.cancel_cleaning(&mut writer)?;

        let point = self.segments.truncation_point(offset.max(self.log_start()));
        let point = point.inspect_err(|error| self.integrity.report(error))?;
        writer.truncate_at(self, room, point)
    }

    /// Empties the log and restarts it at `offset`, for a follower whose leader has a different log start
    /// offset. Waits for the disk.
    ///
    /// # Errors
    /// `Full`, and errors that take the directory offline.
    pub fn restart_at(&self, offset: Offset) -> Result<(), LogError> {
        self.commit.with_room(Claim::Reserve, |room| self.try_restart_at(room, offset))
    }

    /// One attempt of `restart_at`. Each change that is journalled here leaves a valid empty log, so the
    /// whole call can be repeated if a full journal refuses any of them.
    fn try_restart_at(&self, room: &JournalReservation<'_>, offset: Offset) -> Result<(), LogError> {
        self.try_truncate_to(room, self.log_start())?;

        let mut writer = self.writer.lock();
        writer.check_recorded(self)?;
        // Even an empty log can have batches that wait for a flush, if the log start has moved past them.
        // Hand them to the journal now, so that their entries don't come after the entry for the new start
        // offset.
        writer.unflushed.journal_held(self);
        if offset < self.log_start() {
            self.compaction.cancel_cleaning(&mut writer)?;
            let first = self.segments.read().first().map_or(offset, |first| first.base.min(offset));
            writer.truncate_at(self, room, TruncationPoint { end: offset, segment: first, position: 0 })?;
        }

        let entry = journal_entry::change(&self.core.id, &LogChange::LogStart(offset));
        let lsn = room.write(vec![entry], self.core.order_after_entries())?;

        debug_assert!(self.log_start() <= offset, "replay never lowers the log start without a truncation");
        writer.unflushed.reset(self, lsn, offset);
        self.core.reset(offset..offset);
        writer.epochs = LeaderEpochCache::default();
        self.segments.tail.lock().clear();
        self.producers.restart_at(offset);
        writer.changes += 1;
        Ok(())
    }
}
