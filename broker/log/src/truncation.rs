//! Truncation: a follower cuts its log's end, or starts anew. The cut is in the journal before a file is touched, so that
//! nothing comes back (rule 1 of docs/decisions/0006). Called by `partition`.

use std::sync::atomic::Ordering;

use loggos_protocol::ids::Offset;

use crate::entry::{self, Change};
use crate::epochs::Epochs;
use crate::producers::Producers;
use crate::reader::walked;
use crate::{Log, LogError, Writer};

impl Log {
    /// Cuts everything from `offset` on, in the middle of no batch: a batch that holds `offset` goes whole. Waits for
    /// the disk.
    ///
    /// # Errors
    /// `Full`, and errors that take the directory offline.
    pub fn truncate_to(&self, offset: Offset) -> Result<(), LogError> {
        let mut writer = self.writer.lock();
        self.core.check()?;
        if offset >= self.log_end() {
            // An epoch that began here and has no record yet is one that the other log hasn't.
            writer.epochs.truncate(self.log_end());
            writer.changes += 1;
            return Ok(());
        }
        if self.has_lost() {
            // The place of the cut is read from the segments, which a checkpoint has to restore first.
            self.commit.want_checkpoint();
            return Err(LogError::Full { path: self.dir.clone() });
        }
        // Flush held appends first: the truncation must not overtake them in the journal.
        self.journal_held(&mut writer.unflushed);
        self.cancel_cleaning(&mut writer)?;
        let place = self.place_of_cut(offset.max(self.log_start()))?;
        self.cut_at(&mut writer, place)
    }

    fn cut_at(&self, writer: &mut Writer, place: (Offset, Offset, u64)) -> Result<(), LogError> {
        let (end, segment, position) = place;
        assert!(
            segment <= end && end <= self.log_end(),
            "{}: a truncation at {end} extends the log",
            self.id()
        );
        let lsn =
            self.commit.change(entry::change(&self.core.id, &Change::Truncate { end, segment, position }))?;
        writer.unflushed.reset(lsn, end);
        self.compaction.truncated(end, self.log_start());
        self.core.start.fetch_min(end.raw(), Ordering::AcqRel);
        self.cut(end, segment, position)?;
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

    /// Where a cut before the batch that holds `offset` falls: the log's end after it, the last segment, its length.
    /// A hole that reaches `offset` goes whole, too.
    pub(super) fn place_of_cut(&self, offset: Offset) -> Result<(Offset, Offset, u64), LogError> {
        let (every, start) = (self.config().index_interval_bytes, self.log_start());
        let last = self.segments.read().iter().rfind(|segment| segment.base <= offset).cloned();
        let Some(last) = last else { return Ok((offset, offset, 0)) };
        let hole =
            last.holes().into_iter().find(|hole| (hole.offsets.start..=hole.offsets.end).contains(&offset));
        let (end, position) = if offset <= start.max(last.base) {
            (offset, 0)
        } else if let Some(hole) = hole {
            (hole.offsets.start, hole.bytes.start)
        } else {
            let found = last.find(offset, last.len(), every).map_err(|error| walked(&last, error));
            let missing = || LogError::Corrupt { path: last.path().to_owned(), position: last.len() };
            let found = found.and_then(|found| found.ok_or_else(missing));
            let placed = found.inspect_err(|error| self.report(error))?;
            (placed.header.base_offset, placed.position)
        };
        // Offsets before the log start were given out once: they are not given out again.
        Ok(if end <= start { (start, last.base, 0) } else { (end, last.base, position) })
    }

    /// Takes the bytes behind a cut out of the files.
    fn cut(&self, end: Offset, segment: Offset, position: u64) -> Result<(), LogError> {
        let every = self.config().index_interval_bytes;
        let mut segments = self.segments.write();
        while let Some(gone) = segments.pop_if(|other| other.base > segment) {
            gone.remove().map_err(|error| LogError::io("remove", gone.path(), error))?;
        }
        if let Some(active) = segments.last() {
            active.neighbours_changed();
            active.cut(position, every).map_err(|error| LogError::io("truncate", active.path(), error))?;
        }
        self.tail.lock().clear();
        self.core.end.store(end.raw(), Ordering::Release);
        self.core.flushed.fetch_min(end.raw(), Ordering::AcqRel);
        Ok(())
    }

    /// Empties the log and lets it begin at `offset`, as a follower does whose leader starts elsewhere. Waits for
    /// the disk.
    ///
    /// # Errors
    /// An error that takes the directory offline.
    pub fn restart_at(&self, offset: Offset) -> Result<(), LogError> {
        self.truncate_to(self.log_start())?;
        let mut writer = self.writer.lock();
        if offset < self.log_start() {
            self.cancel_cleaning(&mut writer)?;
            let first = self.segments.read().first().map_or(offset, |first| first.base.min(offset));
            self.cut_at(&mut writer, (offset, first, 0))?;
        }
        let lsn = self.commit.change(entry::change(&self.core.id, &Change::LogStart(offset)))?;
        writer.unflushed.reset(lsn, offset);
        self.core.start.store(offset.raw(), Ordering::Release);
        self.core.end.store(offset.raw(), Ordering::Release);
        self.core.flushed.store(offset.raw(), Ordering::Release);
        writer.epochs = Epochs::default();
        self.tail.lock().clear();
        self.producer_files.lock().truncate(offset);
        *self.producers.lock() = Producers::default();
        writer.changes += 1;
        Ok(())
    }
}
