//! Repairs a log by filling its holes, the ranges of offsets whose batches are corrupt or missing (decision
//! 0028). A corrupt segment is rewritten from its intact batches and the batches that another replica
//! supplies. The new file then replaces the old one, as after compaction.
//!
//! | file | job |
//! |---|---|
//! | `scrub` | scans for corruption in the background |
//! | `hole_scan` | finds the holes of a corrupt segment |
//! | `reread` | checks whether a hole has become readable again |

pub(super) mod hole_scan;
mod reread;
pub(super) mod scrub;

use std::ops::Range;
use std::sync::Arc;

use bytes::BytesMut;
use loggos_protocol::batch::{Batch, BatchHeader, HEADER_LEN, LENGTH_PREFIX, MAGIC, Marker};
use loggos_protocol::ids::{LeaderEpoch, Offset, Timestamp};

use crate::compaction::CleanedSegmentWriter;
use crate::recovery::truncated_copies;
use crate::segment::{Hole, Segment, SegmentScanner};
use crate::{Log, LogDir, LogError};
use reread::RereadResult;

/// A repair checks whether a corrupt byte range is a single batch of which only the header is damaged, and
/// then rebuilds that header. Larger ranges than this aren't checked.
const RESTAMPED_BYTES_MAX: u64 = 128 << 20;
/// The position of the magic byte in a batch's header.
const MAGIC_POSITION: usize = 16;

/// A source of batches to replace corrupt or missing ones. Returns batches from the start of the given offset
/// range on, as [`LogRepairer::matching_prefix`] or [`LogRepairer::placeholders`] produce them, or no batches
/// if none are available.
pub type BatchSupplier<'a> = dyn FnMut(Range<Offset>) -> Vec<Batch> + 'a;

/// Finds the corruption in one log, and repairs it.
pub struct LogRepairer<'a> {
    log: &'a Log,
}

impl Log {
    pub const fn repairer(&self) -> LogRepairer<'_> {
        LogRepairer { log: self }
    }
}

impl LogRepairer<'_> {
    /// Repairs the log's holes (offsets without an intact batch): reads them again from the disk if their
    /// back-off is over, and fills them with batches from `supply` as far as it has any. Returns whether a
    /// segment was rewritten. Appends and reads continue meanwhile. Waits for the disk.
    ///
    /// # Errors
    /// Disk errors, and `Closed` after a truncation. The log stays usable.
    pub fn repair(
        &self,
        dir: &LogDir,
        now: Timestamp,
        supply: &mut BatchSupplier<'_>,
    ) -> Result<bool, LogError> {
        self.log.core.check()?;

        let mut has_rewritten = false;
        for segment in self.log.integrity.segments_with_holes() {
            let reread = self.reread_if_due(&segment, now)?;
            match reread {
                // Bytes that seemed corrupt were readable this time. Don't rewrite the segment: it is queued
                // for a new scan, which finds out what is still damaged.
                Some(RereadResult::Intact) => continue,
                // The segment's last read error may be transient, and no new read is due yet. A rewrite would
                // be aborted as long as the disk may still return the bytes, so try one only when a read is
                // due.
                None if self.awaits_disk(&segment) => continue,
                _ => {}
            }

            // Rewrite the segment only if that fills one of its holes (ranges without an intact batch): the
            // hole is before the log start, its batch needs only a new header, or `supply` has batches for
            // it. The header check reads the damaged bytes, so it runs only when their back-off has allowed a
            // `reread`.
            for hole in segment.holes() {
                let missing = self.missing(&hole);
                if missing.is_empty()
                    || (reread.is_some() && self.restamped(&segment, &hole).is_some())
                    || !supply(missing).is_empty()
                {
                    let rewritten = self.rewrite(dir, &segment, now, supply);
                    has_rewritten |= rewritten.inspect_err(|error| self.log.integrity.report(error))?;
                    break;
                }
            }
        }

        self.refresh_integrity(now)?;
        Ok(has_rewritten)
    }

    fn missing(&self, hole: &Hole) -> Range<Offset> {
        hole.offsets.start.max(self.log.log_start()).min(hole.offsets.end)..hole.offsets.end
    }

    /// The longest prefix of `batches`, which come from another replica, that is certainly what this log had
    /// at the lost offsets `missing`.
    pub fn matching_prefix(&self, missing: Range<Offset>, mut batches: Vec<Batch>) -> Vec<Batch> {
        // Accept no batches for offsets that this log has compacted, and stop at the first batch that the
        // other replica has compacted. Mixing the two could lose a tombstone, or bring back a record that a
        // tombstone has deleted.
        if self.log.compaction.is_compacted() {
            if self.log.compaction.has_cleaned_from(missing.start)
                || self.log.compaction.has_removed_from(missing.start)
            {
                return Vec::new();
            }
            batches.truncate(batches.iter().take_while(|batch| !batch.header.is_sparse()).count());
        }

        if let Some(first) = batches.first_mut()
            && first.header.base_offset < missing.start
            && (first.header.record_count == 0 || missing.start == self.log.log_start())
            && let Some(rest) = first.starting_at(missing.start)
        {
            *first = rest;
        }

        let epochs = self.log.epochs();
        let mut expected = missing.start;
        let fits = |Batch { header, .. }: &Batch| {
            let is_next = header.base_offset == expected;
            expected = header.next_offset();
            is_next && header.next_offset() <= missing.end && epochs.identifies(header, missing.end)
        };
        batches.into_iter().take_while(fits).collect()
    }

    /// Stand-in batches for the first of the lost offsets `missing`: a batch without records, or a recreated
    /// abort marker. A repair that uses them gives up the lost records for good.
    pub fn placeholders(&self, missing: Range<Offset>, now: Timestamp) -> Vec<Batch> {
        let epochs = self.log.epochs();
        let epoch = epochs.of(missing.start).unwrap_or(LeaderEpoch::NONE);

        // If an abort marker was among the lost offsets, recreate it. Without its marker, an aborted
        // transaction would hide its producer's next transaction, or become part of it.
        let Ok(aborted) = self.log.producers.aborted_transactions(missing.clone()) else { return Vec::new() };
        let abort = aborted.iter().find(|aborted| missing.contains(&aborted.last_offset));
        if let Some(abort) = abort
            && abort.last_offset == missing.start
        {
            let producer_id = abort.producer_id;
            let producer_epoch =
                self.log.producers().state(producer_id).map(|state| state.epoch).unwrap_or_default();
            let marker = Marker { producer_id, producer_epoch, committed: false, coordinator_epoch: 0 };
            let mut batch = marker.to_batch(now);
            batch.header.base_offset = missing.start;
            batch.header.leader_epoch = epoch;
            return vec![batch];
        }

        let next_epoch = epochs.pairs().iter().map(|(_, start)| *start).find(|start| *start > missing.start);
        let end =
            next_epoch.into_iter().chain(abort.map(|abort| abort.last_offset)).fold(missing.end, Ord::min);
        assert!(end <= missing.end, "a placeholder hides no intact record");
        let last_offset_delta = i32::try_from(end.raw() - missing.start.raw()).unwrap_or(i32::MAX) - 1;
        vec![Batch::placeholder(missing.start, last_offset_delta, epoch)]
    }

    /// Recovers the batch in `hole`, a corrupt part of `segment`, if the hole is one batch and only header
    /// fields outside the checksum are damaged. Those fields (base offset, length, leader epoch and magic)
    /// all follow from the hole's offsets and size.
    fn restamped(&self, segment: &Segment, hole: &Hole) -> Option<Batch> {
        let len = hole.bytes.end - hole.bytes.start;
        if !(HEADER_LEN as u64..=RESTAMPED_BYTES_MAX).contains(&len) {
            return None;
        }

        let mut scanner = SegmentScanner::without_retries(segment, hole.bytes.end);
        let payload_at = hole.bytes.start + HEADER_LEN as u64;
        let mut head = BytesMut::from(scanner.bytes(hole.bytes.start, HEADER_LEN).ok()??);
        head[size_of::<i64>()..LENGTH_PREFIX]
            .copy_from_slice(&(len as i32 - LENGTH_PREFIX as i32).to_be_bytes());
        head[MAGIC_POSITION] = MAGIC as u8;
        let header = BatchHeader { base_offset: hole.offsets.start, ..BatchHeader::decode(&head).ok()? };
        let header = BatchHeader { leader_epoch: self.log.epoch_of(header.last_offset())?, ..header };
        if header.next_offset() != hole.offsets.end {
            return None;
        }

        let batch = Batch { header, payload: scanner.bytes(payload_at, len as usize - HEADER_LEN).ok()?? };
        debug_assert_eq!(batch.len() as u64, len, "a restamped batch fills its hole");
        batch.check_crc().is_ok().then_some(batch)
    }

    /// Replaces `segment` by a copy whose holes (offsets without an intact batch) are filled as far as
    /// possible, with batches from `supply`. Returns whether the segment was replaced.
    ///
    /// Every intact batch is copied. If a hole stays in the copy, or is filled by batches without records,
    /// the hole is first read again, and its corrupt bytes are copied to `aside/`. If the reread doesn't
    /// confirm the hole, the segment is not replaced.
    fn rewrite(
        &self,
        dir: &LogDir,
        segment: &Arc<Segment>,
        now: Timestamp,
        supply: &mut BatchSupplier<'_>,
    ) -> Result<bool, LogError> {
        let log = self.log;
        // Cancel any running compaction before taking `rewriting`. A compaction holds that lock, and releases
        // it early once it is cancelled.
        log.compaction.cancel_cleaning(&mut log.writer.lock())?;
        let _rewriting = log.compaction.rewriting.lock();
        if log.segments.base_after(segment).is_none() {
            log.close_active(Offset::new(i64::MAX))?;
        }
        // Write a checkpoint that records the segment as closed before replacing it. Otherwise a journal
        // replay could write batches into the new file at their positions in the old file.
        dir.checkpoint()?;
        let mut end = log.segments.base_after(segment).ok_or(LogError::Closed)?;
        let truncated_at = log.compaction.allow_swap_before(end)?;

        let config = log.config();
        let failed = |error| LogError::io("repair", segment.path(), error);
        let mut output = CleanedSegmentWriter::create(log, segment.base).map_err(failed)?;
        let mut scanner = SegmentScanner::new(segment, segment.len());
        let mut position = 0;
        let mut expected = segment.base;
        let mut holes = segment.holes().into_iter().peekable();

        while expected < end || holes.peek().is_some() {
            let Some(hole) = holes.next_if(|hole| hole.bytes.start == position) else {
                let batch = scanner.following(position, expected, failed)?;
                output.keep(&batch).map_err(failed)?;
                position += batch.len() as u64;
                expected = batch.header.next_offset();
                continue;
            };

            let mut missing = self.missing(&hole);
            let mut has_records = true;
            if let Some(batch) = self.restamped(segment, &hole) {
                output.keep(&batch).map_err(failed)?;
                missing.start = missing.end;
            }

            while !missing.is_empty() {
                if missing.end == end && missing.start > segment.base && output.len() >= config.segment_bytes
                {
                    // A new segment is about to take over the `missing` offsets, which makes this segment's
                    // bytes for them unreachable. So read those bytes once more, to confirm that they are
                    // lost.
                    if !self.confirm_hole(segment, &hole)? {
                        return Ok(false);
                    }

                    // The rewritten segment is full, but offsets are still missing, because whole later
                    // segments were lost too. End this segment here, and create an empty one for the rest,
                    // which a later repair fills.
                    self.insert_segment(missing.clone(), truncated_at)?;
                    end = missing.start;
                    missing.end = missing.start;
                    break;
                }

                let batches = supply(missing.clone());
                if batches.is_empty() {
                    output.leave_hole(missing.clone());
                    break;
                }
                has_records &= batches.iter().all(|batch| batch.header.record_count > 0);
                output.fill(&mut missing, &batches).map_err(failed)?;
            }

            if !has_records || !missing.is_empty() {
                if !self.confirm_hole(segment, &hole)? {
                    return Ok(false);
                }
                let kept = truncated_copies::keep_hole((log.id(), &log.core.dir), segment, &hole, now)?;
                kept.into_iter().for_each(|path| log.commit.keeping.announce_truncation(path));
            }
            position = hole.bytes.end;
            expected = hole.offsets.end;
        }

        output.finish(segment.facts().changed.max(segment.facts().begun)).map_err(failed)?;
        let swap = output.swap_for(segment, end);
        log.compaction.commit_swap(&output.path, swap, truncated_at)?;
        log.writer.lock().changes += 1;
        log.commit.want_checkpoint();
        Ok(true)
    }

    /// Inserts an empty segment for the lost offsets `missing`, which don't fit into the segment before them.
    /// Fails if the log was truncated since its truncation counter was `truncated_at`.
    fn insert_segment(&self, missing: Range<Offset>, truncated_at: u64) -> Result<(), LogError> {
        let _files = self.log.segments.lock_files()?;
        self.log.compaction.check_not_truncated(truncated_at)?;
        if missing.start <= self.log.log_start() {
            return Err(LogError::Closed);
        }

        self.log.segments.insert_hole(missing.clone(), |previous| {
            let mut integrity = self.log.integrity.lock();
            integrity.with_holes.insert(missing.start);
            // The previous segment now ends where the new one begins, so its recorded range of lost offsets
            // is too long. Queue it for a new scan, in case the repair fails to replace it.
            integrity.reported.insert(previous);
        })
    }
}
