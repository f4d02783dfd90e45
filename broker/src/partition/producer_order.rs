//! Keeps an idempotent producer's later batches from overtaking a batch that the producer is about to retry.
//! Pure.
//!
//! A producer has up to five batches in flight. If the first is refused with a retriable error, the log's own
//! sequence check of the second does harm either way. A log without the producer's state appends the second
//! batch, and librdkafka then reports both as delivered. A log with the state responds
//! OUT_OF_ORDER_SEQUENCE_NUMBER, on which librdkafka renumbers its unacknowledged batches, and so duplicates
//! the batches that were appended.
//!
//! **The rule: after a refusal, a batch that skips sequences reaches the log only if it is the producer's
//! oldest.** Any other batch gets a retriable error. After that error every client starts again from its
//! oldest unacknowledged batch, and a connection keeps its requests in order. So the next batch to arrive
//! shows whether a batch was missing, however late that is:
//!
//! | Refused on this connection, in this leader epoch | The batch that skips sequences |
//! |---|---|
//! | An earlier batch | Gets that batch's error |
//! | An earlier batch, and this one has had its error since | Is out of order: the producer has given up |
//! | This batch, and no earlier one | Is the oldest, and goes to the log |
//! | Nothing, but an earlier leader may have refused one | Is refused, so that its retry is the oldest |
//!
//! The last row is needed because a producer can send its next batch to the new leader before handling the
//! previous leader's error. A new connection needs no state from the old connection, since a producer begins
//! each connection with its oldest batch.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use loggos_protocol::batch::BatchHeader;
use loggos_protocol::ids::{LeaderEpoch, Sequence};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::produce_in_place::Target;
use parking_lot::Mutex;

use super::replication::FIRST_EPOCH;
use crate::log::{ProducerStateManager, precedes};
use crate::planted::Bug;

/// A connection is closed if its `ProducerOrder` has more entries than this limit plus one per replica on the
/// broker. An entry is one producer's refused batches in one partition.
const ENTRIES_MAX: usize = 10_000;

/// The refused batches of one connection, by topic partition, producer id and producer epoch.
#[derive(Debug, Default)]
pub struct ProducerOrder {
    refused: Mutex<BTreeMap<u64, RefusedBatches>>,
}

/// A producer's refused batches in one topic partition, identified by their base sequences.
#[derive(Clone, Copy, Debug)]
struct RefusedBatches {
    /// The leader epoch of the refusals. The entry is void in a later epoch, since another leader may have
    /// appended these batches.
    leader_epoch: LeaderEpoch,
    oldest: Sequence,
    newest: Sequence,
    /// The error code for the producer's batches that follow `oldest`, until `oldest` is retried.
    code: ErrorCode,
    /// The base sequence of the newest batch that was refused only because it follows `oldest`. Reset when
    /// the producer sends `oldest` again.
    held_back: Option<Sequence>,
}

impl ProducerOrder {
    /// Selects this connection's refused batches for the topic partition `target`, which need not exist yet.
    pub const fn of<'a>(&'a self, target: &'a Target) -> PartitionOrder<'a> {
        PartitionOrder { refused: &self.refused, target }
    }

    /// Whether the connection tracks too many refusals, and must close before its next request. Forgetting a
    /// refusal instead could let a later batch overtake the refused batch, which would be lost, while a close
    /// makes the producers start again in order.
    ///
    /// The limit grows with the broker's `replicas`, because one producer may need an entry for each replica,
    /// and would need them again on its next connection.
    #[inline]
    pub fn is_full(&self, replicas: impl FnOnce() -> usize) -> bool {
        let entries = self.refused.lock().len();
        entries > ENTRIES_MAX && entries > ENTRIES_MAX + replicas()
    }
}

/// The part of a [`ProducerOrder`] that concerns one topic partition.
#[derive(Clone, Copy)]
pub struct PartitionOrder<'a> {
    refused: &'a Mutex<BTreeMap<u64, RefusedBatches>>,
    target: &'a Target,
}

impl PartitionOrder<'_> {
    /// Whether [`Self::check_gap`] can fail at all, which saves looking up the producer's state.
    #[inline]
    pub(super) fn may_refuse_gaps(self, leader_epoch: LeaderEpoch, is_replicated: bool) -> bool {
        had_other_leader(leader_epoch, is_replicated) || !self.refused.lock().is_empty()
    }

    /// Decides whether a batch that [skips sequences](skips_sequences) may be passed to the log. Fails if the
    /// batch may be overtaking an earlier batch that was refused, and that the producer will retry.
    pub(super) fn check_gap(
        self,
        batch: &BatchHeader,
        leader_epoch: LeaderEpoch,
        is_replicated: bool,
    ) -> Result<(), ErrorCode> {
        let sequence = batch.base_sequence;
        let mut entries = self.refused.lock();
        let refused = match entries.get_mut(&self.key(batch)) {
            Some(refused) if refused.leader_epoch == leader_epoch => refused,
            None if !had_other_leader(leader_epoch, is_replicated) => return Ok(()),
            _ => return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER),
        };

        if !precedes(refused.oldest, sequence) || Bug::IgnoresRefusedBatches.is_planted() {
            return Ok(());
        }
        if refused.held_back.is_some_and(|held_back| !precedes(held_back, sequence)) {
            // This batch was refused before, and is resent without the oldest refused batch ahead of it. So
            // the producer has given that oldest batch up. This error makes the producer bump its epoch.
            return Err(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER);
        }
        refused.held_back = Some(sequence);
        Err(refused.code)
    }

    /// Records that a batch was refused, for any reason. Idempotent. `leader_epoch` is `NONE` if this broker
    /// has no replica.
    pub fn refused(self, batch: &BatchHeader, code: ErrorCode, leader_epoch: LeaderEpoch) {
        if !batch.has_producer() || !code.retriable() {
            return;
        }

        let sequence = batch.base_sequence;
        let alone = RefusedBatches {
            leader_epoch: leader_epoch.max(FIRST_EPOCH),
            oldest: sequence,
            newest: sequence,
            code: code_for_successors(code),
            held_back: None,
        };

        let mut entries = self.refused.lock();
        let refused = entries.entry(self.key(batch)).or_insert(alone);
        if refused.leader_epoch != alone.leader_epoch {
            *refused = alone;
        } else if !precedes(refused.oldest, sequence) {
            *refused = RefusedBatches { newest: refused.newest, ..alone };
        } else if precedes(refused.newest, sequence) {
            refused.newest = sequence;
        }
    }

    /// Records that `batch` was appended, so that later batches no longer wait for a retry of this batch or
    /// of an earlier batch.
    #[inline]
    pub(super) fn appended(self, batch: &BatchHeader) {
        if !batch.has_producer() {
            return;
        }

        let mut entries = self.refused.lock();
        if entries.is_empty() {
            return;
        }
        let key = self.key(batch);
        let Some(refused) = entries.get_mut(&key) else { return };

        let next = batch.last_sequence().plus(1);
        if precedes(refused.newest, next) {
            entries.remove(&key);
        } else if precedes(refused.oldest, next) {
            refused.oldest = next;
            refused.held_back = None;
        }
    }

    /// The map key for this partition and the batch's producer id and epoch. The key is a hash to bound the
    /// memory, because a request can name a nonexistent topic with a name of up to 32 KiB.
    fn key(self, batch: &BatchHeader) -> u64 {
        let mut hasher = DefaultHasher::new();
        (self.target, batch.producer_id.raw(), batch.producer_epoch.raw()).hash(&mut hasher);
        hasher.finish()
    }
}

#[inline]
fn had_other_leader(leader_epoch: LeaderEpoch, is_replicated: bool) -> bool {
    is_replicated && leader_epoch > FIRST_EPOCH
}

/// Whether the batch leaves a gap after the last sequence that the log knows of its producer.
pub(super) fn skips_sequences(producers: &ProducerStateManager, batch: &BatchHeader) -> bool {
    match producers.state(batch.producer_id) {
        // A batch of an old producer epoch doesn't count as a gap, since the log rejects that batch anyway.
        Some(state) if batch.producer_epoch < state.epoch => false,
        Some(state) if batch.producer_epoch == state.epoch && state.has_sequence() => {
            precedes(state.next_sequence, batch.base_sequence)
        }
        _ => batch.base_sequence.raw() > 0,
    }
}

/// The error code for the batches that follow a batch that was refused with `code`. They get `code` itself,
/// which tells the application the cause, only if every client retries that code.
const fn code_for_successors(code: ErrorCode) -> ErrorCode {
    match code {
        ErrorCode::NOT_ENOUGH_REPLICAS | ErrorCode::KAFKA_STORAGE_ERROR => code,
        _ => ErrorCode::NOT_LEADER_OR_FOLLOWER,
    }
}

#[cfg(test)]
#[path = "producer_order_tests.rs"]
mod tests;
