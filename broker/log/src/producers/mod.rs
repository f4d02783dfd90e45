//! A log's producer state: each producer's sequence numbers, epoch and transactions (KIP-98). Pure.
//!
//! | file | job |
//! |---|---|
//! | `mod` | [`ProducerStateManager`]: all producers of a log, the last stable offset, truncation |
//! | `state` | one producer, and the checks of its batches and markers |
//! | `aborted` | the index of aborted transactions |
//! | `evicted` | the producer state of batches that are only in tiered storage |
//! | `snapshot` | how the state is encoded on disk |
//!
//! The whole state follows from the log's batches, so leaders, followers and recovery all build it through
//! [`ProducerStateManager::appended`].

mod aborted;
mod evicted;
mod snapshot;
mod state;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use loggos_protocol::batch::{Batch, BatchHeader, Marker};
use loggos_protocol::ids::{Offset, ProducerId, Sequence, Timestamp};

use crate::SequenceError;
pub use aborted::AbortedTransaction;
pub(super) use aborted::{AbortedIndex, ProducerFileId};
pub(super) use snapshot::{InlineProducer, decode_aborted, encode_aborted};
pub(super) use state::NO_SEQUENCE;
pub use state::precedes;
pub use state::{
    BatchMetadata, LastMarker, MarkerCheck, MarkerSource, OpenTransaction, ProducerState, SequenceCheck,
};

/// The most transaction markers above the high watermark for which the producer's earlier state is kept, so
/// that a truncation can undo the marker. Beyond the limit, the oldest marker counts as replicated. That is
/// safe, because it lets the last stable offset pass only transactions whose outcome is decided.
const UNREPLICATED_MAX: usize = 16_384;

/// A marker that the high watermark has not passed, so that a truncation may still remove it.
#[derive(Clone, Debug, PartialEq, Eq)]
struct UnreplicatedMarker {
    offset: Offset,
    producer_id: ProducerId,
    /// The producer's state before the marker.
    before: Option<ProducerState>,
}

impl UnreplicatedMarker {
    fn first_offset(&self) -> Option<Offset> {
        self.before.as_ref()?.first_offset()
    }
}

/// The state of all producers of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProducerStateManager {
    /// The states are boxed, because ascending ids leave half the slots in the B-tree's nodes empty.
    states: BTreeMap<ProducerId, Box<ProducerState>>,
    unreplicated: VecDeque<UnreplicatedMarker>,
    /// Every transaction marker from this offset on is in `unreplicated`, and so can be undone by a
    /// truncation. A truncation below this offset requires a rebuild of the state.
    undoable_from: Offset,
    /// The first offsets of the transactions that are open or whose marker is unreplicated.
    unstable: BTreeSet<Offset>,
    aborted: AbortedIndex,
    needs_rebuild: bool,
    /// Whether nothing has changed since the last snapshot.
    is_saved: bool,
}

impl ProducerStateManager {
    /// All states, by producer id.
    pub fn states(&self) -> impl Iterator<Item = (&ProducerId, &ProducerState)> {
        self.states.iter().map(|(id, state)| (id, &**state))
    }

    /// How many producers have a state.
    #[inline]
    pub fn count(&self) -> usize {
        self.states.len()
    }

    /// One producer's state.
    #[inline]
    pub fn state(&self, id: ProducerId) -> Option<&ProducerState> {
        self.states.get(&id).map(Box::as_ref)
    }

    /// Whether the log has the record with this `sequence` from the producer and producer epoch of `header`.
    #[inline]
    pub fn has(&self, header: &BatchHeader, sequence: Sequence) -> bool {
        let state = self.state(header.producer_id);
        state.is_some_and(|state| precedes(sequence, state.expected(header.producer_epoch)))
    }

    /// Replaces all states by the states that another log, such as an imported Kafka log, had at offset
    /// `end`.
    pub(super) fn adopt(&mut self, states: BTreeMap<ProducerId, ProducerState>, end: Offset) {
        self.unstable = states.values().filter_map(ProducerState::first_offset).collect();
        self.unreplicated.clear();
        self.states = states.into_iter().map(|(id, state)| (id, Box::new(state))).collect();
        self.undoable_from = end;
        self.is_saved = false;
    }

    /// Adds an aborted transaction from another log's index. Its marker must come after all known markers.
    pub(super) fn adopt_aborted(&mut self, aborted: AbortedTransaction) {
        self.aborted.recent.push(aborted);
    }

    /// Checks a client's batch. An unknown producer, new or expired, may begin with any sequence, as in
    /// Kafka.
    ///
    /// # Errors
    /// `OutOfOrder`, `Fenced` and `TransactionOpen`.
    pub fn check(&self, header: &BatchHeader) -> Result<SequenceCheck, SequenceError> {
        self.state(header.producer_id).map_or(Ok(SequenceCheck::Append), |state| state.check(header))
    }

    /// Whether appending the batch would open a transaction, which the transaction coordinator has to allow.
    #[inline]
    pub fn needs_verification(&self, header: &BatchHeader) -> bool {
        header.is_transactional()
            && match self.check(header) {
                Ok(SequenceCheck::Append) => {
                    self.state(header.producer_id).is_none_or(|state| state.transaction.is_none())
                }
                // A batch that meets the producer's previous transaction still open is verified too, instead
                // of being rejected. EndTxn returns before the markers are written, so the previous
                // transaction may only look open here. The transaction coordinator's verification waits for
                // those markers.
                Err(SequenceError::TransactionOpen { .. }) => true,
                _ => false,
            }
    }

    /// Checks whether a transaction marker is to be appended, or is a duplicate.
    ///
    /// # Errors
    /// `Fenced` and `CoordinatorFenced`: the marker belongs to a transaction that has already ended here.
    pub fn check_marker(&self, marker: &Marker, source: MarkerSource) -> Result<MarkerCheck, SequenceError> {
        self.state(marker.producer_id)
            .map_or(Ok(MarkerCheck::Append), |state| state.check_marker(marker, source))
    }

    /// Updates the state for an appended batch, whose offsets must be set. The payload is needed only for a
    /// control batch.
    pub fn appended(&mut self, batch: &Batch, now: Timestamp) {
        let header = &batch.header;
        if !header.has_producer() {
            return;
        }

        self.is_saved = false;
        if let Some(marker) = Marker::of(batch) {
            self.end_transaction(&marker, header.base_offset, now);
        } else if !header.is_control() {
            let state = self.states.entry(header.producer_id).or_default();
            state.appended(header, now);
            if let Some(first_offset) = state.first_offset() {
                self.unstable.insert(first_offset);
            }
        }
    }

    fn end_transaction(&mut self, marker: &Marker, offset: Offset, now: Timestamp) {
        let producer_id = marker.producer_id;
        let undo = UnreplicatedMarker { offset, producer_id, before: self.state(producer_id).cloned() };
        if !marker.committed
            && let Some(first_offset) = undo.first_offset()
        {
            self.aborted.recent.push(AbortedTransaction { producer_id, first_offset, last_offset: offset });
        }

        let unknown = || Box::new(ProducerState { next_sequence: NO_SEQUENCE, ..ProducerState::default() });
        self.states.entry(producer_id).or_insert_with(unknown).end_transaction(marker, offset, now);

        self.unreplicated.push_back(undo);
        if self.unreplicated.len() > UNREPLICATED_MAX {
            self.replicated(self.unreplicated[0].offset.next());
        }
    }

    /// Records that the markers before `high_watermark` are on all in-sync replicas.
    pub fn replicated(&mut self, high_watermark: Offset) {
        while let Some(marker) = self.unreplicated.front()
            && marker.offset < high_watermark
        {
            if let Some(first) = marker.first_offset() {
                self.unstable.remove(&first);
            }
            self.undoable_from = marker.offset.next();
            self.unreplicated.pop_front();
        }
    }

    /// The last stable offset: every transaction before it has a replicated marker. At most `high_watermark`.
    pub fn last_stable_offset(&mut self, high_watermark: Offset) -> Offset {
        self.replicated(high_watermark);
        self.unstable.first().map_or(high_watermark, |first| high_watermark.min(*first))
    }

    /// The aborted transactions in memory that overlap `range`. Entries that were moved to files are not
    /// included.
    pub fn aborted(&self, range: Range<Offset>) -> Vec<AbortedTransaction> {
        self.aborted.recent_in(&range).collect()
    }

    /// Undoes the batches from `end` on: a transaction that loses its marker is open again. After undoing a
    /// replicated marker, the state [needs a rebuild](Self::needs_rebuild).
    pub fn truncate(&mut self, end: Offset) {
        self.is_saved = false;
        self.needs_rebuild |= end < self.undoable_from;

        let kept = self.unreplicated.partition_point(|marker| marker.offset < end);
        for marker in self.unreplicated.drain(kept..).rev() {
            match marker.before {
                Some(before) => self.states.insert(marker.producer_id, Box::new(before)),
                None => self.states.remove(&marker.producer_id),
            };
        }

        self.states.retain(|_, state| state.truncate(end));
        self.unstable.retain(|first| *first < end);
        self.aborted.truncate(end);

        let batches = || self.states.values().flat_map(|state| &state.batches);
        debug_assert!(batches().all(|batch| batch.last_offset < end), "a truncated batch is no duplicate");
        debug_assert!(
            self.open().all(|first| self.unstable.contains(&first)),
            "a reopened transaction holds back the last stable offset"
        );
    }

    /// Removes the producers that were last active before `before` and have no open transaction. Returns
    /// whether any producer was removed.
    pub fn expire(&mut self, before: Timestamp) -> bool {
        self.remove_where(|state| state.last_active() < before) > 0
    }

    /// Removes the producers that meet `condition` and have no open transaction. Returns how many were
    /// removed.
    pub(super) fn remove_where(&mut self, mut condition: impl FnMut(&ProducerState) -> bool) -> usize {
        let count = self.states.len();
        self.states.retain(|_, state| state.transaction.is_some() || !condition(state));
        self.unreplicated.shrink_to_fit();
        self.is_saved &= self.states.len() == count;
        debug_assert!(
            self.open().all(|first| self.unstable.contains(&first)),
            "open transactions are unstable"
        );
        count - self.states.len()
    }

    /// Whether the state is incomplete, and has to be replaced by one built from all batches of the log.
    pub const fn needs_rebuild(&self) -> bool {
        self.needs_rebuild
    }

    /// Marks the state as needing a rebuild, because one of its files is lost.
    pub(super) const fn invalidate(&mut self) {
        self.needs_rebuild = true;
        self.is_saved = false;
    }

    pub(super) const fn aborted_index(&self) -> &AbortedIndex {
        &self.aborted
    }

    /// Drops the aborted transactions whose markers lie before `offset`.
    pub(super) fn remove_aborted_before(&mut self, offset: Offset) {
        let has_changed = self.aborted.remove_before(offset);
        if has_changed {
            self.is_saved = false;
        }
    }

    /// Enough aborted transactions with replicated markers to fill one index file, if that many are in
    /// memory.
    pub(super) fn aborted_to_spill(&self) -> Option<&[AbortedTransaction]> {
        self.aborted.to_spill(self.undoable_from)
    }

    /// Records that the index file `file` now holds the aborted transactions `entries`, and drops them from
    /// memory. Does nothing if the index has changed since `aborted_to_spill` returned the entries.
    pub(super) fn spilled(&mut self, entries: &[AbortedTransaction], file: ProducerFileId) {
        if self.aborted_to_spill() == Some(entries) {
            debug_assert!(
                entries.iter().all(|entry| entry.last_offset < self.undoable_from),
                "a file has only replicated markers"
            );
            self.aborted.spilled(file);
            self.is_saved = false;
        }
    }

    /// The first offsets of the open transactions.
    fn open(&self) -> impl Iterator<Item = Offset> {
        self.states.values().filter_map(|state| state.first_offset())
    }
}
