//! Erases deleted records from the disk, by rewriting a first segment that begins before the log start
//! offset.

use std::ops::Range;
use std::sync::atomic::Ordering;

use loggos_protocol::batch::BatchHeader;
use loggos_protocol::ids::Offset;

use crate::compaction::CleanedSegmentWriter;
use crate::segment::{Segment, SegmentScanner};
use crate::segment_list::scan_error;
use crate::{LogCleaner, LogError};

/// The throttle is called once per this many bytes.
const THROTTLED_BYTES: u64 = 256 << 10;

impl LogCleaner<'_> {
    /// Rewrites the first segment without the records before the log start offset. `throttle` gets the size
    /// of each read. Returns false if the call has to be repeated, for example after the checkpoint that it
    /// requests. Waits for the disk.
    ///
    /// # Errors
    /// Disk errors, and `Closed` after a truncation. The log stays usable.
    pub fn erase_deleted(&self, throttle: &mut dyn FnMut(usize)) -> Result<bool, LogError> {
        let log = self.log;
        log.core.check()?;
        let Some(_rewriting) = log.compaction.rewriting.try_lock() else { return Ok(false) };
        let start = log.log_start();
        let interval = log.core.index_interval();
        let Some(segment) = log.segments.read().first().cloned() else { return Ok(true) };
        if let Some(hole) = segment.holes().pop() {
            return Err(LogError::Missing { first: hole.offsets.start, next: hole.offsets.end });
        }

        let first = segment.find_records(segment.base, interval).map_err(|error| scan_error(&segment, error));
        let first = first.inspect_err(|error| log.integrity.report(error))?;
        if first.is_none_or(|first| first.header.base_offset >= start) {
            segment.erased_before.store(start.raw(), Ordering::Relaxed);
            return Ok(true);
        }

        if log.segments.base_after(&segment).is_none() {
            log.close_active(Offset::new(i64::MAX))?;
        }
        let end = log.segments.base_after(&segment).ok_or(LogError::Closed)?;
        if end <= start {
            log.segments.drop_before(start)?;
            return Ok(true);
        }

        let truncated_at = match log.compaction.allow_swap_before(end) {
            // The segment can't be replaced until a checkpoint has recorded it as closed, so request one.
            // Mark the log as changed, because a checkpoint records only changed logs.
            Err(LogError::Closed) => {
                log.writer.lock().changes += 1;
                log.commit.want_checkpoint();
                return Ok(false);
            }
            allowed => allowed?,
        };

        let output = self
            .copy_from(&segment, start..end, throttle)
            .inspect_err(|error| log.integrity.report(error))?;
        output.segment.erased_before.store(start.raw(), Ordering::Relaxed);
        let swap = output.swap_for(&segment, end);
        log.compaction.commit_swap(&output.path, swap, truncated_at)?;
        log.writer.lock().changes += 1;
        Ok(true)
    }

    /// Writes a copy of `segment` that has only the records at the offsets `kept`. Batches without records
    /// stand in for the earlier offsets.
    fn copy_from(
        &self,
        segment: &Segment,
        kept: Range<Offset>,
        throttle: &mut dyn FnMut(usize),
    ) -> Result<CleanedSegmentWriter, LogError> {
        let failed = |error| LogError::io("erase deleted records from", segment.path(), error);
        let mut output = CleanedSegmentWriter::create(self.log, segment.base).map_err(failed)?;

        let mut scanner = SegmentScanner::new(segment, segment.len());
        let mut position = 0;
        let mut next = segment.base;
        while next < kept.end {
            self.log.core.check()?;
            let batch = scanner.following(position, next, failed)?;
            let header = batch.header;
            if header.next_offset() <= kept.start {
                output.remove(&header);
            } else if header.base_offset < kept.start
                && let Some(rest) = batch.starting_at(kept.start)
            {
                let last_offset_delta = header.last_offset_delta - rest.header.last_offset_delta - 1;
                output.remove(&BatchHeader { last_offset_delta, ..header });
                output.keep(&rest).map_err(failed)?;
            } else {
                // Keep the batch whole. Usually it lies after the log start. It may also span the log start
                // but be undecodable, so that it can't be split; dropping it would lose its later records.
                output.keep(&batch).map_err(failed)?;
            }

            if (position + batch.len() as u64) / THROTTLED_BYTES > position / THROTTLED_BYTES {
                throttle(batch.len().max(THROTTLED_BYTES as usize));
            }
            position += batch.len() as u64;
            next = header.next_offset();
        }

        output.finish(segment.facts().changed).map_err(failed)?;
        Ok(output)
    }
}
