//! Truncation: a follower removes its log's end, or starts at a new offset. The change is in the journal
//! before a file is touched, so that no record comes back (rule 1 of docs/decisions/0006).

use std::sync::atomic::Ordering;

use loggos_protocol::ids::Offset;

use crate::entry::{self, Change};
use crate::epochs::Epochs;
use crate::producers::Producers;
use crate::reader::scan_error;
use crate::{Log, LogError, Writer};

impl Log {
    /// Removes everything from `offset` on, including all of a batch that contains it. Waits for the disk.
    ///
    /// # Errors
    /// `Full`, and errors that take the directory offline.
    pub fn truncate_to(&self, offset: Offset) -> Result<(), LogError> {
        let mut writer = self.writer.lock();
        self.core.check()?;
        if offset >= self.log_end() {
            // An epoch that began here and has no record yet is one that the leader's log lacks.
            writer.epochs.truncate(self.log_end());
            writer.changes += 1;
            return Ok(());
        }
        if self.has_lost() {
            // The truncation point is read from the segments, which a checkpoint has to restore first.
            self.commit.want_checkpoint();
            return Err(LogError::Full { path: self.dir.clone() });
        }
        // Flush held appends first: the truncation must not overtake them in the journal.
        self.journal_held(&mut writer.unflushed);
        self.cancel_cleaning(&mut writer)?;
        let point = self.truncation_point(offset.max(self.log_start()))?;
        self.truncate_at(&mut writer, point)
    }

    fn truncate_at(&self, writer: &mut Writer, point: (Offset, Offset, u64)) -> Result<(), LogError> {
        let (end, segment, position) = point;
        assert!(
            segment <= end && end <= self.log_end(),
            "{}: a truncation at {end} extends the log",
            self.id()
        );
        let kept = self.segments.read().iter().find(|kept| kept.base == segment && position > 0).cloned();
        if let Some(kept) = kept {
            // Before the journal has the truncation, because a copy may find the disk full.
            kept.unshare().map_err(|error| LogError::io("copy", kept.path(), error))?;
        }
        let lsn =
            self.commit.change(entry::change(&self.core.id, &Change::Truncate { end, segment, position }))?;
        writer.unflushed.reset(lsn, end);
        self.compaction.truncated(end, self.log_start());
        self.core.start.fetch_min(end.raw(), Ordering::AcqRel);
        self.truncate_files(end, segment, position)?;
        writer.epochs.truncate(end);
        self.producer_files.lock().truncate(end);
        self.producers.lock().truncate(end);
        writer.changes += 1;
        if self.producers.lock().needs_rebuild() {
            let last_write = self.segments.read().last().map(|active| active.facts().changed);
            self.rebuild_producers(writer, last_write.unwrap_or_default())?;
        }
        Ok(())
    }

    /// The log end, the last segment and its length after a truncation before the batch that contains
    /// `offset`. A hole that reaches `offset` is removed entirely, too.
    pub(super) fn truncation_point(&self, offset: Offset) -> Result<(Offset, Offset, u64), LogError> {
        let (interval, start) = (self.config().index_interval_bytes, self.log_start());
        let last = self.segments.read().iter().rfind(|segment| segment.base <= offset).cloned();
        let Some(last) = last else { return Ok((offset, offset, 0)) };
        let hole =
            last.holes().into_iter().find(|hole| (hole.offsets.start..=hole.offsets.end).contains(&offset));
        let (end, position) = if offset <= start.max(last.base) {
            (offset, 0)
        } else if let Some(hole) = hole {
            (hole.offsets.start, hole.bytes.start)
        } else {
            let found = last.find(offset, last.len(), interval).map_err(|error| scan_error(&last, error));
            let missing = || LogError::Corrupt { path: last.path().to_owned(), position: last.len() };
            let found = found.and_then(|found| found.ok_or_else(missing));
            let located = found.inspect_err(|error| self.report(error))?;
            (located.header.base_offset, located.position)
        };
        // Offsets before the log start were assigned once, and are not assigned again.
        Ok(if end <= start { (start, last.base, 0) } else { (end, last.base, position) })
    }

    /// Truncates the segment files.
    fn truncate_files(&self, end: Offset, segment: Offset, position: u64) -> Result<(), LogError> {
        let interval = self.config().index_interval_bytes;
        let mut segments = self.segments.write();
        while let Some(gone) = segments.pop_if(|other| other.base > segment) {
            gone.remove().map_err(|error| LogError::io("remove", gone.path(), error))?;
        }
        if let Some(active) = segments.last() {
            active.neighbours_changed();
            active
                .truncate_and_reindex(position, interval)
                .map_err(|error| LogError::io("truncate", active.path(), error))?;
        }
        self.tail.lock().clear();
        self.core.end.store(end.raw(), Ordering::Release);
        self.core.flushed.fetch_min(end.raw(), Ordering::AcqRel);
        Ok(())
    }

    /// Empties the log and starts it at `offset`, for a follower whose leader starts elsewhere. Waits for the
    /// disk.
    ///
    /// # Errors
    /// An error that takes the directory offline.
    pub fn restart_at(&self, offset: Offset) -> Result<(), LogError> {
        self.truncate_to(self.log_start())?;
        let mut writer = self.writer.lock();
        if offset < self.log_start() {
            self.cancel_cleaning(&mut writer)?;
            let first = self.segments.read().first().map_or(offset, |first| first.base.min(offset));
            self.truncate_at(&mut writer, (offset, first, 0))?;
        }
        let lsn = self.commit.change(entry::change(&self.core.id, &Change::LogStart(offset)))?;
        writer.unflushed.reset(lsn, offset);
        self.core.start.store(offset.raw(), Ordering::Release);
        self.core.end.store(offset.raw(), Ordering::Release);
        self.core.flushed.store(offset.raw(), Ordering::Release);
        writer.epochs = Epochs::default();
        self.tail.lock().clear();
        self.producer_files.lock().truncate(offset);
        self.replace_producers(Producers::default(), offset);
        writer.changes += 1;
        Ok(())
    }
}
