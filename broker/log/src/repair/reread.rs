//! Reads holes (parts of a segment without an intact batch) again from the local disk, because a read error
//! may be transient (decision 0028). Holes are reread with a back-off, and once more right before their bytes
//! are discarded.
//!
//! A reread covers only the hole. If the reread finds an intact batch, it reports the segment, and the next
//! full scan updates the holes and the index.

use std::io;

use loggos_protocol::ids::Timestamp;

use super::LogRepairer;
use crate::LogError;
use crate::segment::{Hole, Segment, SegmentScanner};

/// The result of reading a corrupt part of a segment (a hole) again. For a segment with several holes, the
/// greatest of their results counts, in the order of the variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RereadResult {
    /// The disk returns the bytes, but they contain no intact batch.
    Corrupt,
    /// The disk fails to read some of the bytes.
    Unreadable,
    /// A batch that seemed corrupt is intact after all, so the segment is queued for a new scan.
    Intact,
}

impl LogRepairer<'_> {
    /// Reads the log's corrupt byte ranges (holes) again, in case a read error was transient, as
    /// [`LogRepairer::repair`] also does. Skips segments whose back-off isn't over. Waits for the disk.
    ///
    /// # Errors
    /// Any error of the disk.
    pub fn reread_holes(&self, now: Timestamp) -> Result<(), LogError> {
        for segment in self.log.integrity.segments_with_holes() {
            self.reread_if_due(&segment, now)?;
        }
        Ok(())
    }

    /// Reads all of the log's corrupt byte ranges (holes) again, and returns whether their bytes may be
    /// discarded now. That is safe if none has an intact batch, or a read error that may still be transient.
    /// Waits for the disk.
    ///
    /// # Errors
    /// Any error of the disk.
    pub fn confirm_holes(&self) -> Result<bool, LogError> {
        let segments = self.log.integrity.segments_with_holes();
        // Return false without reading if a segment's last read error may still be transient. Callers ask
        // repeatedly, and the answer is known to be no until that changes.
        if segments.iter().any(|segment| self.awaits_disk(segment)) {
            return Ok(false);
        }

        for segment in &segments {
            for hole in segment.holes() {
                if !self.confirm_hole(segment, &hole)? {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Reads one corrupt byte range again, and returns whether its bytes may be discarded now, by the rule of
    /// [`LogRepairer::confirm_holes`].
    pub(super) fn confirm_hole(&self, segment: &Segment, hole: &Hole) -> Result<bool, LogError> {
        Ok(match self.reread(segment, hole)? {
            RereadResult::Corrupt => true,
            RereadResult::Unreadable => {
                !self.log.integrity.with_schedule(segment, |schedule| schedule.is_recent())
            }
            RereadResult::Intact => false,
        })
    }

    /// Whether the last attempt to read a segment's corrupt byte ranges again met a read error that may still
    /// be transient.
    pub(super) fn awaits_disk(&self, segment: &Segment) -> bool {
        self.log.integrity.with_schedule(segment, |schedule| schedule.awaits_disk())
    }

    /// Reads a segment's corrupt byte ranges (holes) again, in case a read error was transient. Returns
    /// `None`, without reading, during the back-off after the last attempt.
    pub(super) fn reread_if_due(
        &self,
        segment: &Segment,
        now: Timestamp,
    ) -> Result<Option<RereadResult>, LogError> {
        let integrity = &self.log.integrity;
        if !integrity.with_schedule(segment, |schedule| schedule.begin_if_due(now)) {
            return Ok(None);
        }

        let mut found = RereadResult::Corrupt;
        for hole in segment.holes() {
            found = found.max(self.reread(segment, &hole)?);
        }
        integrity.with_schedule(segment, |schedule| schedule.end(found == RereadResult::Unreadable));
        Ok(Some(found))
    }

    fn reread(&self, segment: &Segment, hole: &Hole) -> Result<RereadResult, LogError> {
        if hole.bytes.is_empty() {
            return Ok(RereadResult::Corrupt);
        }

        let found =
            self.scan_hole(segment, hole).map_err(|error| LogError::io("read", segment.path(), error));
        let found = found.inspect_err(|error| self.log.integrity.report(error))?;
        if found == RereadResult::Intact {
            self.log.integrity.lock().reported.insert(segment.base);
            self.log.integrity.request_repair();
        }
        Ok(found)
    }

    /// Searches `hole`, a byte range that was found corrupt, for an intact batch. Accepts the same offsets
    /// and epochs as a scan of the whole segment, so that this search finds a batch exactly if that scan
    /// would.
    fn scan_hole(&self, segment: &Segment, hole: &Hole) -> io::Result<RereadResult> {
        let epochs = self.log.epochs();
        let end = self.log.segments.base_after(segment).unwrap_or_else(|| self.log.log_end());
        let mut scanner = SegmentScanner::without_retries(segment, segment.len());

        let mut position = hole.bytes.start;
        let mut expected = hole.offsets.start;
        while expected < end
            && let Some((at, batch)) = scanner.next_intact(position, expected..end)?
            && at < hole.bytes.end
        {
            if epochs.admits(&batch.header) {
                return Ok(RereadResult::Intact);
            }
            position = at + batch.len() as u64;
            expected = batch.header.next_offset();
        }
        Ok(if scanner.has_failed_read() { RereadResult::Unreadable } else { RereadResult::Corrupt })
    }
}
