//! Local retention of a tiered log. Its start is the *local start*: the partition knows of earlier offsets.

use loggos_protocol::ids::{Offset, Timestamp};

use crate::policy::{LocalRetention, SegmentFacts};
use crate::{Log, LogError};

impl Log {
    /// Deletes the segments before `tiered_end` that `retention` doesn't keep, and rolls the active one so
    /// that it can follow. Waits for the disk.
    ///
    /// # Errors
    /// `Full`, and errors that take the directory offline.
    pub fn evict(
        &self,
        tiered_end: Offset,
        retention: LocalRetention,
        now: Timestamp,
    ) -> Result<(), LogError> {
        let start = self.log_start();
        if self.facts().last().is_some_and(|active| retention.must_roll(active, start, now)) {
            self.close_active(Offset::new(i64::MAX))?;
            self.drop_before(start)?;
        }
        let upto = tiered_end.min(self.flushed_end());
        match retention.evictable_before(&self.facts(), upto, now) {
            Some(offset) if offset > start => self.delete_records_before(offset).map(drop),
            _ => Ok(()),
        }
    }

    /// The bytes from the batch with `offset` to the log end. May wait for the disk.
    ///
    /// # Errors
    /// As [`Log::read`].
    pub fn bytes_from(&self, offset: Offset) -> Result<u64, LogError> {
        let Some(slice) = self.read(offset, self.log_end(), (1, true))? else { return Ok(0) };
        let segments = self.segments.read();
        let at = segments.partition_point(|segment| segment.base <= offset).saturating_sub(1);
        let bytes: u64 = segments[at..].iter().map(|segment| segment.len()).sum();
        Ok(bytes.saturating_sub(slice.position()))
    }

    /// The offset before which all segments are closed.
    pub fn active_base(&self) -> Offset {
        self.segments.read().last().map_or_else(|| self.log_end(), |active| active.base)
    }

    pub(super) fn facts(&self) -> Vec<SegmentFacts> {
        self.segments.read().iter().map(|segment| segment.facts()).collect()
    }
}
