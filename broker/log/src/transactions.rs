//! Transactions in a log: appending markers, the last stable offset, and reads with their aborted
//! transactions.

use std::ops::Deref;

use loggos_protocol::batch::Marker;
use loggos_protocol::ids::{LeaderEpoch, Offset, Timestamp};

use crate::producers::{AbortedTransaction, MarkerSource, MarkerVerdict, Producers};
use crate::{Appended, Log, LogError, LogSlice};

impl Log {
    /// Appends a marker as the leader of `epoch`. For a duplicate, [`Appended::end`] is the offset after the
    /// original.
    ///
    /// # Errors
    /// As [`Log::append_as_leader`].
    pub fn append_marker(
        &self,
        marker: &Marker,
        source: MarkerSource,
        epoch: LeaderEpoch,
        now: Timestamp,
    ) -> Result<Appended, LogError> {
        let config = self.config();
        let mut writer = self.writer.lock();
        self.core.check()?;

        let producers = self.producers.lock();
        let state = producers.state(marker.producer_id);
        // Where producers give the offsets, a needless marker would take the offset of their next record.
        let is_needless = config.offsets_given() && state.is_none_or(|state| state.transaction.is_none());
        if producers.check_marker(marker, source)? == MarkerVerdict::Duplicate || is_needless {
            let base_offset =
                state.and_then(|state| state.last_marker).map_or(Offset::new(-1), |last| last.offset);
            return Ok(Appended { base_offset, end: base_offset.next(), duplicate: true });
        }
        drop(producers);

        writer.append_at_end(self, marker.to_batch(now), epoch, &config, now)
    }

    /// The producer state. Appends and reads wait while it is held.
    #[inline]
    pub fn producers(&self) -> impl Deref<Target = Producers> + '_ {
        self.producers.lock()
    }

    /// As [`Log::read_records`], with the aborted transactions that overlap the slice. `upto` is the last
    /// stable offset.
    ///
    /// # Errors
    /// As [`Log::read`] and `ProducerStore::aborted_transactions`.
    pub fn read_committed(
        &self,
        from: Offset,
        upto: Offset,
        limit: (usize, bool),
    ) -> Result<(Option<LogSlice>, Vec<AbortedTransaction>), LogError> {
        loop {
            let (start, is_empty) = {
                let producers = self.producers.lock();
                (producers.aborted_index().start, producers.aborted_index().is_empty())
            };
            let slice = self.read_records(from, upto, limit)?;
            // Every transaction before `upto` had its marker before this call, so no later entry concerns the
            // slice.
            if is_empty {
                return Ok((slice, Vec::new()));
            }
            let Some(read) = &slice else { return Ok((None, Vec::new())) };

            let end = read.end_offset(self.core.index_interval()).map_or(upto, |end| end.min(upto));
            let aborted = self.producers.aborted_transactions(from..end);

            // If the index's start has moved, the read is repeated: the slice may be of a segment that was
            // removed meanwhile, along with its index entries.
            if self.producers.lock().aborted_index().start == start {
                let mut aborted = aborted?;
                // kafkajs relies on this order, and shows aborted records without it.
                aborted.sort_unstable_by_key(|entry| entry.first_offset);
                return Ok((slice, aborted));
            }
        }
    }

    /// Drops index entries, once the aborted records before `offset` are durably removed from the log.
    #[cfg(test)]
    pub(super) fn remove_aborted_before(&self, offset: Offset) {
        let mut writer = self.writer.lock();
        self.producers.lock().remove_aborted_before(offset);
        writer.changes += 1;
    }

    /// Completes the producer state by the tier's `copy` from before `end`, if that reaches to where the
    /// state began. A crash before the next checkpoint undoes it. Returns false for bytes that are no copy.
    pub fn inherit_producers(&self, copy: Option<&[u8]>, end: Offset) -> bool {
        let Some(other) = copy.map_or(Some(Producers::default()), Producers::from_snapshot) else {
            return false;
        };

        let mut writer = self.writer.lock();
        let has_changed = self.producers.inherit(&other, end);
        if has_changed {
            writer.changes += 1;
        }
        true
    }
}
