//! Transactions in a log: appending markers, the last stable offset, and reads with their aborted
//! transactions.

use std::ops::Deref;

use loggos_protocol::batch::Marker;
use loggos_protocol::ids::{LeaderEpoch, Offset, Timestamp};

use crate::producers::{AbortedTransaction, MarkerCheck, MarkerSource, ProducerStateManager};
use crate::{Log, LogAppendInfo, LogError, LogSlice};

impl Log {
    /// Appends a transaction marker as the leader of `epoch`. For a duplicate marker, [`LogAppendInfo::end`]
    /// is the offset after the original marker.
    ///
    /// # Errors
    /// As [`Log::append_as_leader`].
    pub fn append_marker(
        &self,
        marker: &Marker,
        source: MarkerSource,
        epoch: LeaderEpoch,
        now: Timestamp,
    ) -> Result<LogAppendInfo, LogError> {
        let config = self.config();
        let mut writer = self.writer.lock();
        self.core.check()?;

        let producers = self.producers.lock();
        let state = producers.state(marker.producer_id);
        // In a topic with `loggos.append.offsets=given`, the producer (a mirror) chooses each record's
        // offset. Skip a marker there if it ends no open transaction, because it would take the offset that
        // the producer's next record needs.
        let is_needless = config.offsets_given() && state.is_none_or(|state| state.transaction.is_none());
        if producers.check_marker(marker, source)? == MarkerCheck::Duplicate || is_needless {
            let base_offset =
                state.and_then(|state| state.last_marker).map_or(Offset::new(-1), |last| last.offset);
            return Ok(LogAppendInfo { base_offset, end: base_offset.next(), duplicate: true });
        }
        drop(producers);

        writer.append_at_end(self, marker.to_batch(now), epoch, &config, now)
    }

    /// Locks the producer state. Appends and reads wait while the returned guard is held.
    #[inline]
    pub fn producers(&self) -> impl Deref<Target = ProducerStateManager> + '_ {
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
            // Every transaction that begins below `upto` had its marker before this call. So if the index of
            // aborted transactions was empty before the read, no entry that is added later concerns the
            // slice.
            if is_empty {
                return Ok((slice, Vec::new()));
            }
            let Some(read) = &slice else { return Ok((None, Vec::new())) };

            let end = read.end_offset(self.core.index_interval()).map_or(upto, |end| end.min(upto));
            let aborted = self.producers.aborted_transactions(from..end);

            // Return only if the start offset of the index of aborted transactions is unchanged, and
            // otherwise repeat the read. The slice may come from a segment that was removed meanwhile, along
            // with the index entries for its aborted records.
            if self.producers.lock().aborted_index().start == start {
                let mut aborted = aborted?;
                // Sort by first offset. kafkajs relies on that order, and otherwise delivers aborted records.
                aborted.sort_unstable_by_key(|entry| entry.first_offset);
                return Ok((slice, aborted));
            }
        }
    }

    /// Drops the entries before `offset` from the index of aborted transactions. Call this only once the
    /// aborted records before `offset` are durably removed from the log.
    #[cfg(test)]
    pub(super) fn remove_aborted_before(&self, offset: Offset) {
        let mut writer = self.writer.lock();
        self.producers.lock().remove_aborted_before(offset);
        writer.changes += 1;
    }

    /// Completes a producer state that was built without the log's earliest batches. `copy` is tiered
    /// storage's encoded producer state of the batches before `end`. Does nothing unless `end` reaches the
    /// offset from which this log's state was built. A crash before the next checkpoint undoes the change.
    /// Returns false if `copy` can't be decoded.
    pub fn inherit_producers(&self, copy: Option<&[u8]>, end: Offset) -> bool {
        let Some(other) =
            copy.map_or(Some(ProducerStateManager::default()), ProducerStateManager::from_snapshot)
        else {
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
