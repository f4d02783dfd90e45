//! Local retention of a tiered log. Its start is the *local start*: the partition knows of earlier offsets.

use std::sync::atomic::Ordering;

use loggos_protocol::ids::{Offset, Timestamp};

use crate::policy::{LocalRetention, SegmentFacts};
use crate::{Log, LogError, Producers};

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
            // The tier may have records whose tombstones are gone here, from when the topic was compacted.
            Some(offset) if offset > start && !self.has_removed_from(offset) => {
                self.delete_records_before(offset).map(drop)
            }
            _ => Ok(()),
        }
    }

    /// The offset at which the producer state began, if it lacks earlier batches: this replica never had
    /// them, or has rebuilt the state without them.
    #[inline]
    pub fn producers_from(&self) -> Option<Offset> {
        Some(Offset::new(self.producers_from.load(Ordering::Acquire))).filter(|from| *from > Offset::ZERO)
    }

    pub(super) fn replace_producers(&self, producers: Producers, from: Offset) {
        self.producers_from.store(from.raw(), Ordering::Release);
        *self.producers.lock() = producers;
    }

    /// What the batches before `end` have left of the producer state, for the tier; `None` if nothing.
    pub fn copy_producers_before(&self, end: Offset) -> Option<Vec<u8>> {
        self.producers.lock().copy_before(end)
    }

    /// Completes the producer state by such a copy from before `end`, if that reaches to where it began. A
    /// crash before the next checkpoint undoes it. Returns false for bytes that are no copy.
    pub fn inherit_producers(&self, copy: Option<&[u8]>, end: Offset) -> bool {
        let Some(other) = copy.map_or(Some(Producers::default()), Producers::from_snapshot) else {
            return false;
        };
        let mut writer = self.writer.lock();
        if let Some(from) = self.producers_from().filter(|from| *from <= end) {
            self.producers.lock().inherit(&other, from);
            self.producers_from.store(0, Ordering::Release);
            writer.changes += 1;
        }
        true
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
