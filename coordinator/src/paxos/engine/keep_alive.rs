//! Carries session keep-alives (*touches*) to the leader, and returns the leader's confirmation that it has
//! *registered* them.
//!
//! The confirmation guarantees the sessions a full timeout. So the leader confirms only if no other leader
//! can have been timing the sessions when the touches arrived. A valid lease proves that, and so does a
//! majority's acknowledgement of a later round of heartbeats, which works at any latency. A server passes the
//! confirmation on only after applying all entries that the leader had queued when the touches arrived,
//! because one of those entries may expire a session.
//!
//! Each server numbers its batches of touches, and a batch repeats every touch that isn't registered yet (see
//! the driver's `touch_batches`). So a newer batch may replace a pending batch, and the confirmation of a
//! batch covers all earlier batches, even those that the leader never received.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{PaxosEngine, Phase, Step};
use crate::paxos::ballot::{Ballot, ServerId, Slot};
use crate::paxos::event::PaxosAction;
use crate::paxos::lease::LeaderLease;
use crate::paxos::proposer::Proposer;

/// This server's batches of session touches, until the leader has registered them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct LocalTouches {
    /// The newest batch that hasn't been registered by a leader yet.
    pending: Option<(u64, Bytes)>,
    /// A batch that a leader has registered, with the leader's ballot and the slot that must be applied here
    /// before the registration is reported.
    registered: Option<(Ballot, u64, Slot)>,
    /// The last batch whose registration was reported to the driver.
    reported: u64,
}

impl LocalTouches {
    /// The batch that the leader at `ballot` hasn't registered yet.
    pub fn unregistered_by(&self, ballot: Ballot) -> Option<&(u64, Bytes)> {
        let is_registered =
            |batch| self.registered.is_some_and(|(by, upto, _)| by == ballot && upto >= batch);
        self.pending.as_ref().filter(|(batch, _)| !is_registered(*batch))
    }
}

/// A point in a leader's progress: a number of entries, and a heartbeat round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct LeaderProgressPoint {
    entries: u64,
    round: u64,
}

/// A leader's record of one server's batches of touches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct ServerTouchBatches {
    newest: u64,
    /// The next batch to register, and the leader's progress when the batch arrived. The batch is registered
    /// once the leader has passed that point.
    next: Option<(u64, LeaderProgressPoint)>,
    registered: u64,
}

/// A leader's record of the batches of touches from all servers, including itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct TouchRegistry(BTreeMap<ServerId, ServerTouchBatches>);

impl TouchRegistry {
    /// Forgets the batches of a restarted server, which numbers its batches from 1 again.
    pub fn reset(&mut self, server: ServerId) {
        self.0.remove(&server);
    }

    /// Records a batch. False for a duplicate.
    fn receive(&mut self, server: ServerId, batch: u64, now: LeaderProgressPoint) -> bool {
        let batches = self.0.entry(server).or_default();
        let is_new = batch > batches.newest;
        if is_new {
            batches.newest = batch;
            // A later batch doesn't replace a waiting batch, whose registration it would delay.
            batches.next.get_or_insert((batch, now));
        }
        is_new
    }

    /// Whether a batch of `server` isn't registered yet.
    fn waits(&self, server: ServerId) -> bool {
        self.0.get(&server).is_some_and(|batches| batches.next.is_some())
    }

    /// Registers the waiting batch of `server` if the leader has passed the batch's arrival, and returns the
    /// last registered batch. `done` holds the entries that have slots, and the last confirmed round.
    fn register(
        &mut self,
        server: ServerId,
        done: Option<LeaderProgressPoint>,
        now: LeaderProgressPoint,
    ) -> u64 {
        let Some(batches) = self.0.get_mut(&server) else { return 0 };
        let is_past = |arrival: LeaderProgressPoint| {
            done.is_some_and(|done| arrival.entries <= done.entries && arrival.round < done.round)
        };
        if let Some((batch, _)) = batches.next.take_if(|(_, arrival)| is_past(*arrival)) {
            batches.registered = batch;
            batches.next = (batches.newest > batch).then_some((batches.newest, now));
        }
        batches.registered
    }
}

/// The leader's current point: the entries queued so far, and the latest heartbeat round begun.
fn begun(proposer: &Proposer, leader_lease: &LeaderLease) -> LeaderProgressPoint {
    LeaderProgressPoint { entries: proposer.enqueued(), round: leader_lease.round() }
}

impl PaxosEngine {
    /// Sends a batch of touches to the leader at once, and again with every heartbeat acknowledgement until
    /// the batch is registered. The batch travels in an acknowledgement, which also grants the lease, and so
    /// needs a durable promise (I15).
    pub(super) fn touch(&mut self, step: &mut Step<'_>, batch: u64, payload: Bytes) {
        self.touches.pending = Some((batch, payload.clone()));
        if self.is_leader() {
            self.touched(step, self.identity.server, batch, payload);
            self.register_own_touches(step);
        } else if !self.view.leader.is_none()
            && self.acknowledged.0 == self.view.ballot
            && self.outbox.is_promise_durable()
        {
            let ack = self.heartbeat_ack(step);
            self.addressing.send(step.actions, self.view.leader, ack);
        }
    }

    /// A new leader registers its own pending batch.
    pub(super) fn touch_again(&mut self, step: &mut Step<'_>) {
        if let Some((batch, payload)) = self.touches.pending.take() {
            self.touch(step, batch, payload);
        }
    }

    /// Handles a batch of touches from `from` on the leader. False for a duplicate.
    pub(super) fn touched(
        &mut self,
        step: &mut Step<'_>,
        from: ServerId,
        batch: u64,
        payload: Bytes,
    ) -> bool {
        let Phase::Leader(leading) = &mut self.state else { return false };
        let is_new =
            leading.keep_alives.receive(from, batch, begun(&leading.proposer, &leading.leader_lease));
        if is_new {
            step.act(PaxosAction::Touched { from, payload });
        }
        is_new
    }

    /// The last batch of `server` that this leader has registered.
    pub(super) fn registered_touches(&mut self, step: &Step<'_>, server: ServerId) -> u64 {
        let Phase::Leader(leading) = &mut self.state else { return 0 };

        // Until this leader's `LeaderStart` is applied, a former leader's expiries may still be chosen.
        let done = if leading.started && leading.keep_alives.waits(server) {
            let has_lease = step.at() < leading.lease_until(&self.configs, &self.learner, &self.options);
            let open = self.configs.open(self.learner.chosen_upto());
            // Under a lease no round is needed, so every round counts as confirmed.
            let round = if has_lease { u64::MAX } else { leading.leader_lease.confirmed_round(open) };
            Some(LeaderProgressPoint { entries: leading.proposer.assigned(), round })
        } else {
            None
        };

        let now = begun(&leading.proposer, &leading.leader_lease);
        leading.keep_alives.register(server, done, now)
    }

    /// The leader's own clients wait for registration like all others.
    pub(super) fn register_own_touches(&mut self, step: &mut Step<'_>) {
        if self.touches.pending.is_none() {
            return;
        }

        let batch = self.registered_touches(step, self.identity.server);
        if let Phase::Leader(leading) = &self.state {
            let ballot = leading.proposer.ballot();
            let last_proposed = leading.proposer.last_proposed();
            self.touches_registered(step, (ballot, batch, last_proposed));
        }
    }

    /// Handles a leader's registration of touches: the leader's ballot, the batch, and the last slot that the
    /// leader had proposed by then.
    pub(super) fn touches_registered(&mut self, step: &mut Step<'_>, registration: (Ballot, u64, Slot)) {
        let (ballot, batch, _) = registration;
        // A registration that waits for its slot is not replaced. Under load, each later registration would
        // name a higher slot, and none would ever complete.
        let waits = self.touches.registered.is_some_and(|(by, _, _)| by == ballot);
        if batch > self.touches.reported && !waits {
            self.touches.registered = Some(registration);
        }
        self.touches_applied(step);
    }

    /// Reports a registered batch once its slot is applied.
    pub(super) fn touches_applied(&mut self, step: &mut Step<'_>) {
        let chosen_upto = self.learner.chosen_upto();
        if let Some((_, batch, _)) = self.touches.registered.take_if(|(_, _, slot)| *slot <= chosen_upto) {
            self.touches.reported = batch;
            self.touches.pending.take_if(|(pending, _)| *pending <= batch);
            step.act(PaxosAction::TouchesRegistered { batch });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(entries: u64) -> LeaderProgressPoint {
        LeaderProgressPoint { entries, round: 7 }
    }

    const fn leased(entries: u64) -> Option<LeaderProgressPoint> {
        Some(LeaderProgressPoint { entries, round: u64::MAX })
    }

    #[test]
    fn without_a_lease_a_batch_waits_for_a_round_begun_after_it() {
        let server = ServerId::new(2);
        let mut keep_alives = TouchRegistry::default();
        keep_alives.receive(server, 1, at(0));
        assert_eq!(keep_alives.register(server, Some(at(0)), at(0)), 0);
        assert_eq!(
            keep_alives.register(server, Some(LeaderProgressPoint { entries: 0, round: 8 }), at(0)),
            1
        );
    }

    #[test]
    fn a_batch_is_registered_after_all_entries_queued_before_it() {
        let server = ServerId::new(2);
        let mut keep_alives = TouchRegistry::default();
        assert!(keep_alives.receive(server, 1, at(10)));
        assert!(!keep_alives.receive(server, 1, at(10)), "a duplicate");
        assert_eq!(keep_alives.register(server, None, at(10)), 0);
        assert_eq!(keep_alives.register(server, leased(9), at(10)), 0);
        assert_eq!(keep_alives.register(server, leased(10), at(10)), 1);
    }

    #[test]
    fn an_empty_queue_does_not_register_a_batch_early() {
        let server = ServerId::new(2);
        let mut keep_alives = TouchRegistry::default();
        keep_alives.receive(server, 1, at(0));
        assert_eq!(keep_alives.register(server, None, at(0)), 0);
        assert_eq!(keep_alives.register(server, leased(0), at(0)), 1);
    }

    #[test]
    fn further_batches_do_not_delay_the_one_that_waits() {
        let server = ServerId::new(2);
        let mut keep_alives = TouchRegistry::default();
        for batch in 1..=20 {
            keep_alives.receive(server, batch, at(10 * batch));
        }
        assert_eq!(keep_alives.register(server, leased(10), at(200)), 1);
        assert_eq!(keep_alives.register(server, leased(199), at(210)), 1, "the newest came after 200");
        assert_eq!(keep_alives.register(server, leased(200), at(210)), 20);
    }
}
