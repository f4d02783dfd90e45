//! Reads holes again from the local disk, because a read error may be transient (decision 0028). Holes are
//! reread with a back-off, and once more right before their bytes are discarded.
//!
//! A reread covers only the hole. If the reread finds an intact batch, it reports the segment, and the next
//! full scan updates the holes and the index.

use std::io;

use loggos_protocol::ids::Timestamp;

use super::LogRepairer;
use crate::LogError;
use crate::segment::{Hole, Segment, SegmentScanner};

/// The result of rereading a hole. For a segment with several holes, the variant that comes last in this
/// order counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RereadResult {
    /// The disk returns the bytes, but they contain no intact batch.
    Corrupt,
    /// The disk fails to read some of the bytes.
    Unreadable,
    /// A batch in the hole is intact after all, so the segment is reported for a new scan.
    Intact,
}

impl LogRepairer<'_> {
    /// Rereads the holes whose back-off is over, as [`LogRepairer::repair`] also does. Waits for the disk.
    ///
    /// # Errors
    /// Any error of the disk.
    pub fn reread_holes(&self, now: Timestamp) -> Result<(), LogError> {
        for segment in self.log.integrity.segments_with_holes() {
            self.reread_if_due(&segment, now)?;
        }
        Ok(())
    }

    /// Rereads all holes, and returns whether their bytes may be discarded now. That is safe if no hole has
    /// an intact batch, or a read error that may still be transient. Waits for the disk.
    ///
    /// # Errors
    /// Any error of the disk.
    pub fn confirm_holes(&self) -> Result<bool, LogError> {
        let segments = self.log.integrity.segments_with_holes();
        // Callers ask repeatedly, so nothing is read while the answer is known to be no.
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

    /// As [`LogRepairer::confirm_holes`], for one hole.
    pub(super) fn confirm_hole(&self, segment: &Segment, hole: &Hole) -> Result<bool, LogError> {
        Ok(match self.reread(segment, hole)? {
            RereadResult::Corrupt => true,
            RereadResult::Unreadable => {
                !self.log.integrity.with_schedule(segment, |schedule| schedule.is_recent())
            }
            RereadResult::Intact => false,
        })
    }

    /// Whether the last reread of a segment's holes met a read error that may still be transient.
    pub(super) fn awaits_disk(&self, segment: &Segment) -> bool {
        self.log.integrity.with_schedule(segment, |schedule| schedule.awaits_disk())
    }

    /// Rereads a segment's holes. Returns `None` without reading during the back-off after the last reread.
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

    /// Searches a hole for an intact batch. The bounds are those of a full scan, so that this search finds a
    /// batch exactly if a full scan would.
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
