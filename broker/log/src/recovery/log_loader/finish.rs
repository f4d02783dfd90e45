//! The last steps of a log's recovery, after the journal's replay: keep or truncate the bytes after the
//! flushed end, recreate lost files, find the offsets whose batches are corrupt or missing (holes), and
//! rebuild the producer state if necessary.

use std::io;
use std::sync::Arc;

use loggos_protocol::ids::Timestamp;

use super::{CONFIG, LogLoader, UNLIMITED};
use crate::files::open_files::OpenFiles;
use crate::files::removal::DeletionReason;
use crate::flush::group_commit::GroupCommitter;
use crate::integrity::log_holes;
use crate::recovery::truncated_copies;
use crate::segment::{Hole, SegmentScanner, is_corruption};
use crate::{Log, LogError, producer_store};

impl LogLoader {
    /// Ends the log's recovery: keeps the intact batches after the flushed end, truncates the rest, and finds
    /// the offsets whose batches are corrupt or missing (holes). Returns whether a file or the producer state
    /// has changed.
    ///
    /// The truncation loses no flushed record, because the checkpoint and the replay have moved the log end
    /// past all flushed records. Only a suspect log (one whose journal entries may be lost) may have flushed
    /// records further on, and its remaining bytes are first saved in the log directory's `aside/`.
    pub(crate) fn finish(&mut self, files: &Arc<OpenFiles>, now: Timestamp) -> Result<bool, LogError> {
        assert!(self.pending.is_empty(), "the journal is replayed before the tail is scanned");
        assert!(self.failure.is_none(), "a log whose replay failed is not served");
        let failed = self.failed("recover");
        let start = self.start;

        // Remove the segments that lie wholly before the log start. A crash can bring deleted segments back,
        // because their removal isn't synced.
        let removed = self.segments.windows(2).take_while(|pair| pair[1].base <= start).count();
        for segment in self.segments.drain(..removed) {
            segment.remove(DeletionReason::BeforeLogStart).map_err(&failed)?;
        }

        if self.is_newer_than_checkpoint() {
            self.suspect();
        }
        self.scan(None, now)?;
        if self.is_suspect() {
            self.keep_corrupt_tail(now)?;
        }

        let mut has_changed =
            self.segments.last().is_some_and(|last| (last.base, last.len()) > self.location);
        let (base, len) = self.location;
        if let Some(active) = self.remove_after(base, DeletionReason::NeverFlushed).map_err(&failed)?
            && active.len() > len
        {
            active.truncate(len).map_err(&failed)?;
        }

        has_changed |= self.roll_if_emptied(files).map_err(&failed)?;
        for segment in &self.segments {
            segment.allow_gaps_before(start);
        }
        has_changed |= self.replace_lost_files(files)?;
        for segment in &self.segments {
            segment.date_if_recreated(now);
        }
        self.compare_with_checkpoint().map_err(&failed)?;

        let interval = CONFIG.index_interval_bytes;
        if let Some(active) = self.segments.last() {
            match active.reopen_index(interval) {
                Err(error) if is_corruption(&error) => {
                    self.integrity.reported.insert(active.base);
                }
                reopened => reopened.map_err(&failed)?,
            }
        }
        self.survey(interval).map_err(&failed)?;

        if self.producers.needs_rebuild() {
            let mut corrupt = Vec::new();
            self.producers = producer_store::rebuild(&self.segments, start, now, &mut corrupt)?;
            self.producers_from = start;
            self.integrity.is_producer_state_partial = !corrupt.is_empty();
            self.integrity.reported.extend(corrupt);
            self.survey(interval).map_err(&failed)?;
            has_changed = true;
        }

        if start < self.end && self.end < self.compaction.cleaned_before {
            // The log was truncated into its compacted part. That requires emptying the log, because
            // compaction may have removed records in favour of the truncated ones, but the crash came first.
            // Mark all records as uncertain, so that they are fetched from the leader again.
            self.integrity.suspect_from(start);
        }
        assert!(start <= self.end, "{}: the log start is after the recovered end", self.id);
        Ok(has_changed)
    }

    /// Whether the files lack records that the checkpoint lists, but have later records. No crash leaves that
    /// state. The directory may be from a later moment than the checkpoint, so its last records must not be
    /// discarded as a torn write.
    fn is_newer_than_checkpoint(&self) -> bool {
        let has_later_records =
            self.segments.last().is_some_and(|last| last.base > self.end && last.len() > 0);
        has_later_records && self.missing.iter().any(|missing| missing.upto > self.start)
    }

    /// If the log has no records left but its last segment begins before the log start, replaces all segments
    /// by one empty segment, and returns true. That state arises if a crash loses the empty segment that
    /// retention rolled before it deleted the last records: the journal's replay then recreates only a part
    /// of the old segment.
    fn roll_if_emptied(&mut self, files: &Arc<OpenFiles>) -> io::Result<bool> {
        if self.start < self.end || self.segments.last().is_none_or(|last| last.base >= self.start) {
            return Ok(false);
        }

        // Create an empty segment, whose file name stores the log end offset. On a full disk the log can do
        // without that file, because the offset is also in the checkpoint or the journal.
        let made = self.create_segment(files, self.start)?;
        let empty = if made.lacks_file() { Vec::new() } else { vec![Arc::new(made)] };

        self.location = (self.start, 0);
        for segment in std::mem::replace(&mut self.segments, empty) {
            self.integrity.with_holes.remove(&segment.base);
            segment.remove(DeletionReason::BeforeLogStart)?;
        }
        Ok(true)
    }

    /// Handles corrupt batches at the end of a log whose journal entries may be lost, where those batches may
    /// have been acknowledged. The log end moves past them as far as their headers are plausible, so that
    /// their offsets aren't reused. The bytes after that are saved in the log directory's `aside/`.
    fn keep_corrupt_tail(&mut self, now: Timestamp) -> Result<(), LogError> {
        assert!(self.is_suspect(), "the torn tail of a sound log is truncated");
        if let Some(segment) = self.segment(self.location.0).cloned() {
            let mut scanner = SegmentScanner::new(&segment, segment.len());
            while let Some(header) = scanner.header_at(self.location.1).map_err(self.failed("scan"))?
                && header.base_offset == self.end
                && (0..header.batch_length).contains(&header.last_offset_delta)
                && self.location.1 + header.total_len() as u64 <= segment.len()
            {
                self.skip_to(header.next_offset());
                self.location.1 += header.total_len() as u64;
            }
        }

        for segment in self.segments.iter().filter(|segment| segment.base >= self.location.0) {
            let (first, position) =
                if segment.base == self.location.0 { (self.end, self.location.1) } else { (segment.base, 0) };
            let rest = Hole { offsets: first..first, bytes: position..segment.len() };
            truncated_copies::keep_hole((&self.id, &self.dir), segment, &rest, now)?;
        }
        Ok(())
    }

    /// Recreates the first segment if it is lost, and extends a lost or short active segment to the length
    /// that the checkpoint and the journal give it. The missing records are marked for repair. Returns
    /// whether any file changed.
    fn replace_lost_files(&mut self, files: &Arc<OpenFiles>) -> Result<bool, LogError> {
        let start = self.start;
        let (active, len) = self.location;
        let lost = self.missing.iter().filter(|missing| missing.upto > start);
        self.integrity.reported.extend(lost.map(|missing| missing.segment.max(start)));

        let before = (self.segments.len(), self.segments.last().map(|last| last.len()));
        match self.segment(active).map(|segment| segment.len()) {
            Some(file_len) if file_len >= len => {}
            None if start == self.end => {}
            // Extend the file with zeros to its recorded length, by writing its last byte, so that later
            // batches keep the positions that the journal gives them.
            _ if len > 0 => self.restore(files, (active, len - 1), &[0])?,
            _ => self.restore(files, (active, 0), &[])?,
        }

        if start < self.end && self.segments.first().is_some_and(|first| first.base > start) {
            self.restore(files, (start, 0), &[])?;
            self.integrity.reported.insert(start);
        }

        let has_changed = before != (self.segments.len(), self.segments.last().map(|last| last.len()));
        if has_changed {
            self.integrity.reported.insert(active);
        }
        Ok(has_changed)
    }

    /// Marks a closed segment as corrupt if it is shorter than in the checkpoint, or if the checkpoint's next
    /// segment is missing. Compaction causes both too, so a segment is accepted if its batches end at the
    /// base offset of the segment that now follows.
    fn compare_with_checkpoint(&mut self) -> io::Result<()> {
        for pair in self.segments.windows(2) {
            let segment = &pair[0];
            let end = pair[1].base;
            let mut listed = self.closed.range(segment.base..end);
            let Some((base, recorded_len)) = listed.next() else { continue };
            let file_len = segment.len();
            let interval = CONFIG.index_interval_bytes;
            let recorded_len = recorded_len.unwrap_or(file_len);

            if *base == segment.base && listed.next().is_none() && recorded_len <= file_len {
                if recorded_len == file_len {
                    continue;
                }

                // The file is longer than the checkpoint says, so try ignoring the extra bytes. They appear
                // if the segment was imported as a hard link to Kafka's file, and Kafka has appended to it
                // since.
                segment.end_at(recorded_len);
                if segment.ends_at(end, interval).unwrap_or(false) {
                    continue;
                }

                segment.end_at(file_len);
                // Rebuild the index for the whole file, since `ends_at` above may have indexed only the
                // recorded length. If the rebuild fails, the `ends_at` below reports the error.
                let _ = segment.rebuild(interval, true);
            }

            match segment.ends_at(end, interval) {
                Ok(true) => {}
                Err(error) if !is_corruption(&error) => return Err(error),
                _ => {
                    self.integrity.reported.insert(segment.base);
                }
            }
        }
        Ok(())
    }

    /// Scans the segments that were reported as corrupt, or were damaged before. Records their holes (the
    /// offsets without an intact batch), and rebuilds their indexes with entries every `interval` bytes.
    fn survey(&mut self, interval: u64) -> io::Result<()> {
        let reported = std::mem::take(&mut self.integrity.reported);
        for (at, segment) in self.segments.iter().enumerate() {
            let next = self.segments.get(at + 1).map(|next| next.base);
            let had_holes = self.integrity.with_holes.remove(&segment.base);
            if !had_holes && reported.range(segment.base..next.unwrap_or(UNLIMITED)).next().is_none() {
                continue;
            }

            let holes = SegmentScanner::new(segment, segment.len())
                .find_holes(next.unwrap_or(self.end), |header| self.epochs.admits(header))?;
            if holes != segment.holes() {
                log_holes(&self.id, segment, &holes);
            }
            if !holes.is_empty() {
                self.integrity.with_holes.insert(segment.base);
            }
            *segment.holes.lock() = holes;

            let before = segment.facts();
            segment.rebuild(interval, next.is_some())?;
            segment.keep_time_of_holes(&before);
        }
        Ok(())
    }

    pub(crate) fn into_log(self, files: &Arc<OpenFiles>, commit: &Arc<GroupCommitter>) -> Arc<Log> {
        debug_assert!(self.segments.is_sorted_by(|a, b| a.base < b.base), "recovery orders the segments");
        assert!(!self.producers.needs_rebuild(), "recovery completes the producer state");
        assert!(self.integrity.reported.is_empty(), "recovery surveys every reported segment");
        assert!(!self.has_diverged || self.is_suspect(), "a log that skipped journal entries is suspect");

        let log =
            Log::assemble(self.id, self.dir, Arc::clone(files), Arc::clone(commit), Arc::clone(&CONFIG));
        *log.integrity.lock() = self.integrity;
        log.integrity.request_repair();
        log.segments.restore(self.segments);
        log.producers.restore(self.producers, self.producers_from, self.producer_snapshot);
        log.compaction.restore(self.compaction);
        log.core.reset(self.start..self.end);
        log.core.set_lacks_directory(self.lacks_directory);
        log.core.acks_one.set(self.acks_one_epoch, self.acks_one_end);
        {
            let mut writer = log.writer.lock();
            writer.epochs = self.epochs;
            writer.changes += 1;
        }
        log
    }
}
