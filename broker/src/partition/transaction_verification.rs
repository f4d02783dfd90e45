//! Transaction verification (KIP-890), for the batch that opens a transaction in a partition. Pure.
//!
//! A batch that arrived after its transaction's marker would open a hanging transaction, so the leader
//! verifies the batch with the transaction coordinator. A [`VerificationGuard`] shows whether the
//! coordinator's response is still valid on arrival. Meanwhile the producer's batches are parked in order,
//! and other producers continue.

use std::collections::{BTreeMap, VecDeque};

use loggos_protocol::ids::{LeaderEpoch, Offset, ProducerId};
use loggos_registry::lease::Moment;

use crate::log::ProducerState;

/// How long the transaction coordinator's verification of a batch is valid, counted from the request. The log
/// remembers a producer's last marker far longer, so a marker within this time is always noticed.
pub const GUARD_VALIDITY_MS: i64 = 2_000;
/// The most batches of one producer that may wait for a transaction verification. Their bytes count against
/// the memory budget for requests.
const PARKED_MAX: usize = 64;

/// The state of a partition just before a verification request, to detect that the response is outdated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VerificationGuard {
    leader_epoch: LeaderEpoch,
    log_end: Offset,
    since: Moment,
}

impl VerificationGuard {
    /// A guard for a verification request that is sent `now`.
    pub const fn new(leader_epoch: LeaderEpoch, log_end: Offset, now: Moment) -> Self {
        Self { leader_epoch, log_end, since: now }
    }

    /// Whether the verification is still valid: the request is recent, the leader epoch is the same, and the
    /// producer has had no marker since. A marker that ended an earlier producer epoch is harmless, because a
    /// batch of that epoch is fenced, and a batch of a later epoch was waiting for the marker.
    pub fn holds(&self, leader_epoch: LeaderEpoch, producer: Option<&ProducerState>, now: Moment) -> bool {
        leader_epoch == self.leader_epoch
            && now.since(self.since) < GUARD_VALIDITY_MS
            && producer
                .and_then(|state| state.last_marker)
                .is_none_or(|marker| marker.offset < self.log_end || marker.ended_earlier_epoch)
    }
}

/// The batches that wait for a verification, per producer.
pub(super) struct ParkedBatches<T>(BTreeMap<ProducerId, VecDeque<T>>);

impl<T> ParkedBatches<T> {
    pub const fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// Makes the producer's later batches queue up behind the batch that is being verified, until
    /// [`ParkedBatches::next`] finds the queue empty.
    pub fn block(&mut self, producer: ProducerId) {
        self.0.entry(producer).or_default();
    }

    pub fn is_blocked(&self, producer: ProducerId) -> bool {
        self.0.contains_key(&producer)
    }

    /// Queues a batch behind the producer's batch that is being verified. Gives the batch back if the queue
    /// is full.
    pub fn push(&mut self, producer: ProducerId, batch: T) -> Option<T> {
        let queue = self.0.entry(producer).or_default();
        if queue.len() == PARKED_MAX {
            return Some(batch);
        }
        queue.push_back(batch);
        None
    }

    /// Removes the producer's oldest queued batch. If there is none, the producer's new batches no longer
    /// have to queue.
    pub fn next(&mut self, producer: ProducerId) -> Option<T> {
        let next = self.0.get_mut(&producer)?.pop_front();
        if next.is_none() {
            self.0.remove(&producer);
        }
        next
    }
}
