//! Transactions in a log: appending markers, the last stable offset, and reads with their aborted
//! transactions.

use std::collections::BTreeSet;
use std::ops::{Deref, Range};

use loggos_protocol::batch::Marker;
use loggos_protocol::ids::{LeaderEpoch, Offset, ProducerId, Timestamp};

use crate::producers::{AbortedTransaction, MarkerSource, MarkerVerdict, ProducerState, Producers};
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
        self.append_at_end(&mut writer, marker.to_batch(now), epoch, &config, now)
    }

    /// The producer state. Appends and reads wait while it is held.
    #[inline]
    pub fn producers(&self) -> impl Deref<Target = Producers> + '_ {
        self.producers.lock()
    }

    pub fn producer_states(&self) -> Vec<(ProducerId, ProducerState)> {
        self.producers().states().map(|(id, state)| (*id, state.clone())).collect()
    }

    /// See [`Producers::replicated`].
    #[inline]
    pub fn replicated(&self, high_watermark: Offset) {
        self.producers.lock().replicated(high_watermark);
    }

    /// See [`Producers::last_stable_offset`]; never before the log start.
    #[inline]
    pub fn last_stable_offset(&self, high_watermark: Offset) -> Offset {
        self.producers.lock().last_stable_offset(high_watermark).max(self.log_start())
    }

    /// The aborted transactions that overlap `range`, in the order of their markers.
    ///
    /// # Errors
    /// `Io` if a file of the index can't be read.
    pub fn aborted_transactions(&self, range: Range<Offset>) -> Result<Vec<AbortedTransaction>, LogError> {
        let producers = self.producers.lock();
        let index = producers.aborted_index();
        let (start, files): (_, Vec<_>) = (index.start, index.files_in(&range).collect());
        let recent = producers.aborted(range.clone());
        drop(producers);
        let mut found = Vec::new();
        for file in files {
            let entries = self.read_aborted_file(file)?.into_iter();
            found.extend(entries.filter(|entry| entry.last_offset >= start && entry.overlaps(&range)));
        }
        found.extend(recent);
        Ok(found)
    }

    /// As [`Log::read_records`], with the aborted transactions that overlap the slice. `upto` is the last
    /// stable offset.
    ///
    /// # Errors
    /// As [`Log::read`] and [`Log::aborted_transactions`].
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
            let Some(read) = slice.as_ref().filter(|_| !is_empty) else { return Ok((slice, Vec::new())) };
            let end = read.end_offset(self.config().index_interval_bytes).map_or(upto, |end| end.min(upto));
            let aborted = self.aborted_transactions(from..end);
            // Otherwise the slice may be of a segment that was removed meanwhile, along with its index
            // entries.
            if self.producers.lock().aborted_index().start == start {
                let mut aborted = aborted?;
                // kafkajs relies on this order, and shows aborted records without it.
                aborted.sort_unstable_by_key(|entry| entry.first_offset);
                return Ok((slice, aborted));
            }
        }
    }

    /// The last offsets of each producer's last batch and last marker, from which a new replica learns its
    /// state.
    pub fn last_batches(&self) -> BTreeSet<Offset> {
        let offsets = |state: &ProducerState| {
            [
                state.batches.back().map(|batch| batch.last_offset),
                state.last_marker.map(|marker| marker.offset),
            ]
        };
        self.producers().states().flat_map(|(_, state)| offsets(state)).flatten().collect()
    }

    /// Drops index entries, once the aborted records before `offset` are durably removed from the log.
    #[cfg(test)]
    pub(super) fn remove_aborted_before(&self, offset: Offset) {
        let mut writer = self.writer.lock();
        self.producers.lock().remove_aborted_before(offset);
        writer.changes += 1;
    }

    /// The abort markers before this offset have no index entry, even after a crash. An entry without its
    /// marker would make consumers drop the producer's later transactions.
    pub fn abort_markers_removable_before(&self) -> Offset {
        self.producer_files.lock().durable_aborted_start
    }
}
