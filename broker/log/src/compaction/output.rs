//! Writes one compacted or repaired segment under a temporary name. Each run of removed batches becomes one
//! placeholder, a batch without records, so that offsets stay contiguous.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use loggos_protocol::batch::{Batch, BatchHeader};
use loggos_protocol::ids::{Offset, Timestamp};
use loggos_storage::disk::{DiskFile, OpenMode};

use crate::Log;
use crate::files::removal::{self, DeletionReason};
use crate::policy::SegmentSummary;
use crate::segment::swap::CLEANED_SUFFIX;
use crate::segment::{BatchPosition, Hole, Segment, file_name};
use crate::segment_list::SegmentSwap;

/// How many bytes are written out at once. The limit bounds how long the journal's writes to the same disk
/// are delayed.
const WRITE_BYTES: usize = 256 << 10;

/// Writes a replacement segment to a temporary `.cleaned` file. Dropping the writer removes that file.
pub(crate) struct CleanedSegmentWriter {
    pub path: PathBuf,
    /// The segment as it will be once the temporary file has replaced the old segments. Its files must not be
    /// used before that.
    pub segment: Arc<Segment>,
    file: Arc<dyn DiskFile>,
    index_interval: u64,
    written: u64,
    buffer: Vec<u8>,
    /// The offsets and leader epoch of the consecutive batches that were removed since the last kept batch.
    /// One batch without records will stand in for them.
    removed: Option<BatchHeader>,
}

impl CleanedSegmentWriter {
    pub(crate) fn create(log: &Log, base: Offset) -> io::Result<Self> {
        let path = log.core.dir.join(file_name(base, CLEANED_SUFFIX));
        let index_interval = log.core.index_interval();
        let file =
            log.core.disk().open(&path, OpenMode { create: true, truncate: true, ..OpenMode::default() })?;
        let segment = Arc::new(Segment::bare(&log.core.files, &log.core.dir, base, 0));
        segment.allow_gaps_before(log.log_start());
        Ok(Self { path, segment, file, index_interval, written: 0, buffer: Vec::new(), removed: None })
    }

    pub(crate) fn len(&self) -> u64 {
        self.written + self.buffer.len() as u64
    }

    /// Describes the replacement of the single segment `old`, whose offsets reach up to `end`, by the segment
    /// that this writer has written.
    pub(crate) fn swap_for(&self, old: &Arc<Segment>, end: Offset) -> SegmentSwap {
        SegmentSwap { old: vec![Arc::clone(old)], new: Arc::clone(&self.segment), offsets: old.base..end }
    }

    /// For a repair: writes `batches`, which replace the first of the lost offsets `missing`, and advances
    /// `missing` past them.
    pub(crate) fn fill(&mut self, missing: &mut Range<Offset>, batches: &[Batch]) -> io::Result<()> {
        for batch in batches {
            assert_eq!(batch.header.base_offset, missing.start, "a repair leaves no gap");
            self.keep(batch)?;
            missing.start = batch.header.next_offset();
        }
        assert!(missing.start <= missing.end, "a repair overwrites no intact offset");
        Ok(())
    }

    /// Records that the new segment lacks the batches at `offsets`, because a repair could not get them.
    pub(crate) fn leave_hole(&self, offsets: Range<Offset>) {
        assert!(self.removed.is_none(), "a repair removes no batch");
        self.segment.holes.lock().push(Hole { offsets, bytes: self.len()..self.len() });
    }

    pub(super) fn facts(&self) -> SegmentSummary {
        SegmentSummary { len: self.len(), ..self.segment.facts() }
    }

    pub(crate) fn keep(&mut self, batch: &Batch) -> io::Result<()> {
        self.end_run();
        self.push(batch);
        if self.buffer.len() >= WRITE_BYTES { self.write() } else { Ok(()) }
    }

    /// Leaves a batch out of the new segment. Consecutive removed batches are merged, and written as one
    /// batch without records. Callers pass every batch in order, to this method or to `keep`, so that
    /// stand-in never covers a batch that stays.
    pub(crate) fn remove(&mut self, header: &BatchHeader) {
        // Merge this batch with the removed batches before it only if they have the same leader epoch. One
        // empty batch will stand in for them all, and followers learn the epochs from the batches.
        if let Some(run) = &mut self.removed
            && run.leader_epoch == header.leader_epoch
            && let Ok(count) = i32::try_from(header.next_offset().raw() - run.base_offset.raw())
        {
            run.last_offset_delta = count - 1;
        } else {
            self.end_run();
            self.removed = Some(*header);
        }
    }

    fn end_run(&mut self) {
        if let Some(run) = self.removed.take() {
            self.push(&Batch::placeholder(run.base_offset, run.last_offset_delta, run.leader_epoch));
        }
    }

    fn push(&mut self, batch: &Batch) {
        assert_eq!(self.segment.len(), 0, "nothing is added to a finished segment");
        let located = BatchPosition { position: self.len(), header: batch.header };
        let time = batch.greatest_time().unwrap_or(Timestamp::NONE);
        self.segment.index.lock().note(self.segment.base, &located, time, self.index_interval);
        self.segment.note_if_empty(&located);

        self.buffer.extend_from_slice(&batch.header.encode());
        self.buffer.extend_from_slice(&batch.payload);
    }

    fn write(&mut self) -> io::Result<()> {
        self.file.write_all_at(&[IoSlice::new(&self.buffer)], self.written)?;
        self.written = self.len();
        self.buffer.clear();
        self.file.write_out(self.written)
    }

    /// Makes the file durable. Records without timestamps count as appended at `changed`.
    pub(crate) fn finish(&mut self, changed: Timestamp) -> io::Result<()> {
        self.end_run();
        self.write()?;
        assert!(self.buffer.is_empty() && self.removed.is_none(), "the sync covers every batch");
        self.file.sync_data()?;
        self.segment.set_written(self.written, changed);
        Ok(())
    }
}

impl Drop for CleanedSegmentWriter {
    fn drop(&mut self) {
        // Remove the temporary file, unless it has replaced its segment and so no longer exists. A file that
        // can't be removed now is removed at the next start.
        let _ = removal::remove_records(self.segment.disk(), &self.path, DeletionReason::UnfinishedCopy);
    }
}
