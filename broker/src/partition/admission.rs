//! Admission of the batch that opens a transaction in a partition (KIP-890). Pure.
//!
//! A batch that arrived after its transaction's marker would open a transaction that nobody ends. So the leader asks the
//! transaction coordinator first. A [`Guard`] tells whether the answer still holds when it arrives. Meanwhile the
//! producer's batches are parked in order, and other producers go on.

use std::collections::{BTreeMap, VecDeque};

use loggos_protocol::ids::{LeaderEpoch, Offset, ProducerId};
use loggos_registry::lease::Moment;

use crate::log::ProducerState;

/// How long the coordinator's answer counts, from the question on. It is far shorter than a marker is remembered.
pub const GUARD_LIFE_MS: i64 = 2_000;
/// The most parked batches of one producer. Their bytes count against their connection's limit.
const PARKED_MAX: usize = 64;

/// The state of a partition just before the coordinator is asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Guard {
    leader_epoch: LeaderEpoch,
    log_end: Offset,
    since: Moment,
}

impl Guard {
    /// A guard for a question that is asked `now`.
    pub const fn new(leader_epoch: LeaderEpoch, log_end: Offset, now: Moment) -> Self {
        Self { leader_epoch, log_end, since: now }
    }

    /// Whether the answer counts: it is recent, the leader is the same, and the producer has had no marker since. One that
    /// ended an earlier epoch does no harm: a batch of that epoch is fenced, and a later one was waiting for it.
    pub fn holds(&self, leader_epoch: LeaderEpoch, producer: Option<&ProducerState>, now: Moment) -> bool {
        leader_epoch == self.leader_epoch
            && now.since(self.since) < GUARD_LIFE_MS
            && producer
                .and_then(|state| state.last_marker)
                .is_none_or(|marker| marker.offset < self.log_end || marker.ended_earlier_epoch)
    }
}

/// The batches that wait behind a verification, per producer.
pub(super) struct Parked<T>(BTreeMap<ProducerId, VecDeque<T>>);

impl<T> Parked<T> {
    pub const fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// Makes the producer's later batches wait, until [`Parked::next`] finds none.
    pub fn block(&mut self, producer: ProducerId) {
        self.0.entry(producer).or_default();
    }

    pub fn is_blocked(&self, producer: ProducerId) -> bool {
        self.0.contains_key(&producer)
    }

    /// Parks a batch of a blocked producer, or returns it if there is no room.
    pub fn push(&mut self, producer: ProducerId, batch: T) -> Option<T> {
        let queue = self.0.entry(producer).or_default();
        if queue.len() == PARKED_MAX {
            return Some(batch);
        }
        queue.push_back(batch);
        None
    }

    /// Takes the producer's oldest batch, or unblocks it.
    pub fn next(&mut self, producer: ProducerId) -> Option<T> {
        let next = self.0.get_mut(&producer)?.pop_front();
        if next.is_none() {
            self.0.remove(&producer);
        }
        next
    }
}
