//! One producer's state in one partition (KIP-98). A duplicate batch gets its original offset, and a batch
//! that skips a sequence number is rejected. A marker ends only the transaction that it was decided for.
//! Pure.

use std::collections::VecDeque;

use loggos_protocol::batch::{BatchHeader, Marker};
use loggos_protocol::ids::{Offset, ProducerEpoch, Sequence, Timestamp};
use serde::{Deserialize, Serialize};

use crate::SequenceError;

/// Batches remembered per producer: as many as a producer may have in flight.
pub(super) const BATCHES_KEPT: usize = 5;

/// The next sequence of a producer for which the log has only markers. The sequence is unknown, because the
/// producer's batches may have been deleted.
pub(crate) const NO_SEQUENCE: Sequence = Sequence::new(-1);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchMetadata {
    pub first: Sequence,
    pub last: Sequence,
    pub base_offset: Offset,
    pub last_offset: Offset,
    /// The maximum timestamp of the batch's records.
    pub timestamp: Timestamp,
}

/// A transaction with records and without a marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenTransaction {
    pub first_offset: Offset,
    /// When this replica appended the transaction's first record.
    pub since: Timestamp,
}

/// A producer's latest marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LastMarker {
    pub offset: Offset,
    /// The marker's coordinator epoch. Unlike Kafka's, Loggos's transaction coordinator raises this number
    /// with each decision to commit or abort.
    pub coordinator_epoch: i32,
    /// Whether the marker ended a transaction whose producer epoch is lower than the marker's.
    pub ended_earlier_epoch: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProducerState {
    /// The producer epoch of the latest batch or marker.
    pub epoch: ProducerEpoch,
    /// The sequence that comes next in this epoch.
    pub next_sequence: Sequence,
    /// The latest batches of this epoch, oldest first.
    pub batches: VecDeque<BatchMetadata>,
    /// When the latest batch or marker was appended.
    pub seen: Timestamp,
    pub transaction: Option<OpenTransaction>,
    pub last_marker: Option<LastMarker>,
}

/// The sender of a transaction marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MarkerSource {
    /// A tool that ends a hanging transaction. Its marker reuses the producer epoch and coordinator epoch
    /// that DescribeProducers shows, so an unchanged coordinator epoch doesn't mean a duplicate.
    Administrator,
    /// A transaction coordinator, with transaction version 1. Each commit or abort has a new coordinator
    /// epoch.
    CoordinatorV1,
    /// A transaction coordinator, with transaction version 2 (KIP-890). Each commit or abort has a new
    /// coordinator epoch and a new producer epoch.
    CoordinatorV2,
}

/// The result of checking a transaction marker against its producer's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MarkerCheck {
    Append,
    /// The log has the marker already.
    Duplicate,
}

/// The result of checking a batch's sequence numbers against its producer's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SequenceCheck {
    /// The batch has the next sequence number, and is to be appended.
    Append,
    /// The log has the batch already.
    Duplicate(BatchMetadata),
}

/// Whether `later` comes after `first`; sequences wrap around to 0.
#[inline]
pub fn precedes(first: Sequence, later: Sequence) -> bool {
    let ahead = later.raw().wrapping_sub(first.raw()) & i32::MAX;
    ahead != 0 && ahead < i32::MAX / 2
}

impl ProducerState {
    /// The time from which `producer.id.expiration.ms` counts: the later of this broker's clock at the
    /// producer's last append, and the last batch's timestamp. The timestamp counts because this broker's
    /// clock may have been behind.
    pub(super) fn last_active(&self) -> Timestamp {
        self.batches.back().map_or(self.seen, |batch| batch.timestamp.max(self.seen))
    }

    pub fn first_offset(&self) -> Option<Offset> {
        self.transaction.map(|open| open.first_offset)
    }

    /// Whether the producer's next sequence is known.
    pub fn has_sequence(&self) -> bool {
        self.next_sequence != NO_SEQUENCE
    }

    /// The sequence that comes next in `epoch`, or 0 if that is unknown.
    pub(super) fn expected(&self, epoch: ProducerEpoch) -> Sequence {
        if epoch == self.epoch && self.has_sequence() { self.next_sequence } else { Sequence::new(0) }
    }

    pub(super) fn check(&self, header: &BatchHeader) -> Result<SequenceCheck, SequenceError> {
        let producer = header.producer_id;
        let epoch = header.producer_epoch;
        let found = header.base_sequence;
        if epoch < self.epoch {
            return Err(SequenceError::Fenced { producer, current: self.epoch, found: epoch });
        }

        let known =
            self.batches.iter().find(|batch| batch.first == found && batch.last == header.last_sequence());
        // A batch of a transaction that has ended is never treated as a duplicate. No client retries such a
        // batch, and after the cluster's metadata is restored from a backup, a new producer may have been
        // given the same id and epoch.
        let has_ended =
            |known: &BatchMetadata| self.last_marker.is_some_and(|marker| marker.offset > known.last_offset);
        if let Some(known) = known
            && epoch == self.epoch
            && !has_ended(known)
        {
            return Ok(SequenceCheck::Duplicate(*known));
        }

        let expected = self.expected(epoch);
        if found != expected && self.has_sequence() {
            return Err(SequenceError::OutOfOrder { producer, expected, found });
        }
        if self.transaction.is_some() && (epoch != self.epoch || !header.is_transactional()) {
            return Err(SequenceError::TransactionOpen { producer });
        }
        Ok(SequenceCheck::Append)
    }

    pub(super) fn check_marker(
        &self,
        marker: &Marker,
        source: MarkerSource,
    ) -> Result<MarkerCheck, SequenceError> {
        let producer = marker.producer_id;
        let epoch = marker.producer_epoch;
        let found = marker.coordinator_epoch;
        // In transaction version 2, a marker carries the bumped producer epoch, which the producer's next
        // transaction uses. So if a transaction is already open in the marker's epoch, the marker is a stale
        // one for the previous transaction, and is rejected.
        let is_bumped_already = source == MarkerSource::CoordinatorV2 && epoch == self.epoch;
        if epoch < self.epoch || (is_bumped_already && self.transaction.is_some()) {
            return Err(SequenceError::Fenced { producer, current: self.epoch, found: epoch });
        }

        // Accept a marker with a higher producer epoch without comparing coordinator epochs. The producer
        // epoch proves that the marker is newer, even if an admin tool has written an earlier marker with an
        // arbitrary coordinator epoch.
        if epoch > self.epoch {
            return Ok(MarkerCheck::Append);
        }

        let Some(last) = self.last_marker else { return Ok(MarkerCheck::Append) };
        let current = last.coordinator_epoch;
        // Coordinator epochs wrap around as sequences do.
        if precedes(Sequence::new(found), Sequence::new(current)) {
            return Err(SequenceError::CoordinatorFenced { current, found });
        }

        let is_duplicate = match source {
            MarkerSource::Administrator => self.transaction.is_none(),
            MarkerSource::CoordinatorV1 | MarkerSource::CoordinatorV2 => found == current,
        };
        Ok(if is_duplicate { MarkerCheck::Duplicate } else { MarkerCheck::Append })
    }

    pub(super) fn appended(&mut self, header: &BatchHeader, now: Timestamp) {
        debug_assert!(!header.is_control(), "a marker has no sequence");
        self.seen_in(header.producer_epoch, now);

        // Allocate exactly: many producers write only once, and no producer needs more than `BATCHES_KEPT`
        // entries.
        match self.batches.len() {
            BATCHES_KEPT => _ = self.batches.pop_front(),
            0 => self.batches.reserve_exact(1),
            kept => self.batches.reserve_exact(BATCHES_KEPT.saturating_sub(kept)),
        }
        self.batches.push_back(BatchMetadata {
            first: header.base_sequence,
            last: header.last_sequence(),
            base_offset: header.base_offset,
            last_offset: header.last_offset(),
            timestamp: header.max_timestamp,
        });
        debug_assert!(self.batches.len() <= BATCHES_KEPT, "a producer's state is bounded");

        self.next_sequence = header.last_sequence().plus(1);
        // An empty batch opens no transaction: the cleaner has emptied it, so its transaction ended long ago.
        if header.is_transactional() && header.record_count > 0 {
            self.transaction.get_or_insert(OpenTransaction { first_offset: header.base_offset, since: now });
        }
    }

    pub(super) fn end_transaction(&mut self, marker: &Marker, offset: Offset, now: Timestamp) {
        let ended_earlier_epoch = self.transaction.is_some() && self.epoch < marker.producer_epoch;
        self.transaction = None;
        self.seen_in(marker.producer_epoch, now);
        self.last_marker =
            Some(LastMarker { offset, coordinator_epoch: marker.coordinator_epoch, ended_earlier_epoch });
    }

    fn seen_in(&mut self, epoch: ProducerEpoch, now: Timestamp) {
        if epoch != self.epoch {
            self.epoch = epoch;
            self.batches = VecDeque::new();
            if self.has_sequence() {
                self.next_sequence = Sequence::new(0);
            }
        }
        self.seen = now;
    }

    /// Undoes the data batches from offset `end` on. Returns whether the state is still worth keeping.
    pub(super) fn truncate(&mut self, end: Offset) -> bool {
        // If all of a producer's `BATCHES_KEPT` remembered batches are truncated, the producer may have older
        // batches in the log, so keep its state. The producer sends the truncated batches again, and
        // `next_sequence` keeps a later batch from overtaking the first.
        let has_full_window = self.batches.len() == BATCHES_KEPT;
        if let Some(first_removed) = self.batches.iter().position(|batch| batch.last_offset >= end) {
            self.next_sequence = self.batches[first_removed].first;
            self.batches.truncate(first_removed);
        }
        self.transaction.take_if(|open| open.first_offset >= end);

        has_full_window
            || !self.batches.is_empty()
            || self.transaction.is_some()
            || self.last_marker.is_some()
    }
}
