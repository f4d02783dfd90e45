//! Queues of transaction markers, one per destination broker. One WriteTxnMarkers request per destination is
//! in flight, and the next carries all that accumulated meanwhile. A marker that was not acknowledged is
//! retried indefinitely, after a backoff and a new lookup of its destination.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use loggos_protocol::registry::transaction::Participant;

use super::event::{MarkerDelivery, MarkerDestination, TransactionAction};

/// The most markers in a request.
const REQUEST_MARKERS: usize = 4096;
/// The backoff before undelivered transaction markers are retried, with a new lookup of their destinations.
const RETRY_BACKOFF: Duration = Duration::from_millis(20);

/// Finds the broker that must get the transaction marker for a partition or group; `None` while the partition
/// has no live leader, or the group no coordinator.
pub type MarkerRouter<'a> = &'a dyn Fn(&Participant) -> Option<MarkerDestination>;

#[derive(Default)]
struct Queue {
    waiting: VecDeque<MarkerDelivery>,
    in_flight: Vec<MarkerDelivery>,
}

#[derive(Default)]
pub(super) struct MarkerQueues {
    unrouted: Vec<MarkerDelivery>,
    queues: BTreeMap<MarkerDestination, Queue>,
    failed: Vec<MarkerDelivery>,
    retry_at: Option<Instant>,
}

impl MarkerQueues {
    pub(super) fn push(&mut self, delivery: MarkerDelivery) {
        self.unrouted.push(delivery);
    }

    /// Handles the result of a WriteTxnMarkers request, and returns the markers that were delivered.
    pub(super) fn on_delivered(
        &mut self,
        destination: MarkerDestination,
        acknowledged: &[bool],
    ) -> Vec<MarkerDelivery> {
        // Remove the destination's queue altogether. `poll` sends a request for every queue that has none in
        // flight, so it must never find an empty queue.
        let Queue { waiting, mut in_flight } = self.queues.remove(&destination).unwrap_or_default();
        assert!(!in_flight.is_empty(), "a result without markers in flight to {destination:?}");

        let mut flags = acknowledged.iter();
        self.failed.extend(in_flight.extract_if(.., |_| flags.next() != Some(&true)));
        // Look up the destinations again for the markers that were queued behind this request, since leaders
        // may have moved meanwhile.
        self.unrouted.extend(waiting);
        in_flight
    }

    /// Looks up the destination of each new or retried marker, and sends a request to each destination that
    /// has none in flight.
    pub(super) fn poll(
        &mut self,
        now: Instant,
        route: MarkerRouter<'_>,
        actions: &mut Vec<TransactionAction>,
    ) {
        if self.retry_at.take_if(|at| *at <= now).is_some() {
            self.unrouted.append(&mut self.failed);
        }

        for delivery in self.unrouted.drain(..) {
            match route(&delivery.participant) {
                Some(destination) => self.queues.entry(destination).or_default().waiting.push_back(delivery),
                None => self.failed.push(delivery),
            }
        }

        for (destination, queue) in self.queues.iter_mut().filter(|(_, queue)| queue.in_flight.is_empty()) {
            queue.in_flight = queue.waiting.drain(..queue.waiting.len().min(REQUEST_MARKERS)).collect();
            actions.push(TransactionAction::SendMarkers(*destination, queue.in_flight.clone()));
        }

        if !self.failed.is_empty() {
            self.retry_at.get_or_insert(now + RETRY_BACKOFF);
        }
    }

    pub(super) const fn next_deadline(&self) -> Option<Instant> {
        self.retry_at
    }
}
