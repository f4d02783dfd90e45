//! Carries session keep-alives (*touches*) to the leader, and returns the leader's confirmation that it has
//! *registered* them.
//!
//! The leader's confirmation of session keep-alives (touches) guarantees the sessions a full timeout. So the
//! leader confirms only if no other leader can have been timing the sessions when the touches arrived. A
//! valid lease proves that, and so does a majority's acknowledgement of a later round of heartbeats, which
//! works at any latency. A server passes the confirmation on only after applying all entries that the leader
//! had queued when the touches arrived, because one of those entries may expire a session.
//!
//! Each server numbers its batches of touches (session keep-alives), and a batch repeats every touch that the
//! leader hasn't confirmed yet (see the driver's `touch_batches`). So a newer batch may replace a pending
//! batch, and the confirmation of a batch covers all earlier batches, even those that the leader never
//! received.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{PaxosEngine, Phase, Step};
use crate::paxos::ballot::{Ballot, ServerId, Slot};
use crate::paxos::event::PaxosAction;
use crate::paxos::lease::LeaderLease;
use crate::paxos::proposer::Proposer;

/// This server's batches of session keep-alives (touches), until the leader has confirmed (registered) them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct LocalTouches {
    /// The newest batch of session keep-alives that no leader has confirmed yet: its number, and the encoded
    /// session ids.
    pending: Option<(u64, Bytes)>,
    /// A leader's confirmation of a batch of session keep-alives, which isn't passed on to the clients yet:
    /// the leader's ballot, the batch's number, and the slot that this server must apply first.
    registered: Option<(Ballot, u64, Slot)>,
    /// The number of the last batch of session keep-alives whose confirmation was reported in
    /// `PaxosAction::TouchesRegistered`.
    reported: u64,
}

impl LocalTouches {
    /// The number and payload of this server's batch of session keep-alives that the leader at `ballot`
    /// hasn't confirmed yet, if any.
    pub fn unregistered_by(&self, ballot: Ballot) -> Option<&(u64, Bytes)> {
        let is_registered =
            |batch| self.registered.is_some_and(|(by, upto, _)| by == ballot && upto >= batch);
        self.pending.as_ref().filter(|(batch, _)| !is_registered(*batch))
    }
}

/// A point in a leader's progress: a count of the clients' log entries at this ballot, and the number of a
/// heartbeat round. A batch of session keep-alives is confirmed once the leader has passed the point at which
/// the batch arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct LeaderProgressPoint {
    entries: u64,
    round: u64,
}

/// A leader's record of one server's batches of session keep-alives (touches): the numbers of the newest
/// batch received, the next to confirm, and the last confirmed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct ServerTouchBatches {
    newest: u64,
    /// The number of the next batch of keep-alives to confirm, and the leader's queued entries and heartbeat
    /// round when the batch arrived. The batch is confirmed once those entries have slots, and the lease or a
    /// later round shows that this server still leads.
    next: Option<(u64, LeaderProgressPoint)>,
    registered: u64,
}

/// A leader's record of the batches of session keep-alives (touches) from all servers, including itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct TouchRegistry(BTreeMap<ServerId, ServerTouchBatches>);

impl TouchRegistry {
    /// Forgets the batches of session keep-alives from a restarted server, which numbers its batches from 1
    /// again.
    pub fn reset(&mut self, server: ServerId) {
        self.0.remove(&server);
    }

    /// Records that the batch of session keep-alives with number `batch` has arrived from `server`, when the
    /// leader's progress was `now`. Returns false for a duplicate.
    fn receive(&mut self, server: ServerId, batch: u64, now: LeaderProgressPoint) -> bool {
        let batches = self.0.entry(server).or_default();
        let is_new = batch > batches.newest;
        if is_new {
            batches.newest = batch;
            // If an earlier batch still waits for its confirmation, leave it in `next`. Replacing it with
            // each newer batch would keep postponing the confirmation.
            batches.next.get_or_insert((batch, now));
        }
        is_new
    }

    /// Whether a batch of session keep-alives from `server` has arrived, and isn't confirmed yet.
    fn waits(&self, server: ServerId) -> bool {
        self.0.get(&server).is_some_and(|batches| batches.next.is_some())
    }

    /// Confirms the waiting batch of session keep-alives from `server` if that is safe now, and returns the
    /// number of the last confirmed batch. All entries queued before the batch arrived must have slots, and a
    /// majority must have acknowledged a later heartbeat round. `done` holds the count of entries with slots
    /// and the last acknowledged round; `now` holds the entries queued and the round begun.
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

/// The leader's current progress, as noted when a batch of session keep-alives arrives: the number of entries
/// queued so far, and the latest round of heartbeats sent.
fn begun(proposer: &Proposer, leader_lease: &LeaderLease) -> LeaderProgressPoint {
    LeaderProgressPoint { entries: proposer.enqueued(), round: leader_lease.round() }
}

impl PaxosEngine {
    /// Sends a batch of session keep-alives (touches) to the leader at once, and again with every heartbeat
    /// acknowledgement until the leader confirms the batch. The batch travels in an acknowledgement, which
    /// also grants the lease, and so needs a durable promise (invariant I15).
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

    /// On a new leader, handles the batch of session keep-alives that this server had sent as a follower, and
    /// that no leader has confirmed.
    pub(super) fn touch_again(&mut self, step: &mut Step<'_>) {
        if let Some((batch, payload)) = self.touches.pending.take() {
            self.touch(step, batch, payload);
        }
    }

    /// On the leader, handles the batch of session keep-alives (touches) with number `batch` from the server
    /// `from`, so that the sessions in `payload` are extended. Returns false for a duplicate.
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

    /// Confirms the waiting batch of session keep-alives (touches) from `server` if that is safe now, and
    /// returns the number of that server's last confirmed batch.
    pub(super) fn registered_touches(&mut self, step: &Step<'_>, server: ServerId) -> u64 {
        let Phase::Leader(leading) = &mut self.state else { return 0 };

        // Confirm no keep-alives until this leader's first own entry (`LeaderStart`) is applied. Before that,
        // a session expiry that a former leader proposed may still take effect.
        let done = if leading.started && leading.keep_alives.waits(server) {
            let has_lease = step.at() < leading.lease_until(&self.configs, &self.learner, &self.options);
            let open = self.configs.open(self.learner.chosen_upto());
            // A valid lease already proves that no other server leads, so the keep-alives needn't wait for a
            // majority to acknowledge a heartbeat round. `u64::MAX` makes every round count as acknowledged.
            let round = if has_lease { u64::MAX } else { leading.leader_lease.confirmed_round(open) };
            Some(LeaderProgressPoint { entries: leading.proposer.assigned(), round })
        } else {
            None
        };

        let now = begun(&leading.proposer, &leading.leader_lease);
        leading.keep_alives.register(server, done, now)
    }

    /// On the leader, confirms the keep-alives (touches) of the sessions that are connected to the leader
    /// itself, under the same conditions as a follower's keep-alives.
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

    /// Handles the leader's confirmation of a batch of touches (session keep-alives). `registration` is the
    /// leader's ballot, the batch's number, and the leader's last proposed slot, which this server must apply
    /// before it passes the confirmation on.
    pub(super) fn touches_registered(&mut self, step: &mut Step<'_>, registration: (Ballot, u64, Slot)) {
        let (ballot, batch, _) = registration;
        // If an earlier confirmation from this leader still waits for its slot to be applied here, keep that
        // one. Under load, each later confirmation would name a higher slot, and none would ever complete.
        let waits = self.touches.registered.is_some_and(|(by, _, _)| by == ballot);
        if batch > self.touches.reported && !waits {
            self.touches.registered = Some(registration);
        }
        self.touches_applied(step);
    }

    /// Reports that the leader has confirmed a batch of session keep-alives, once this server has applied all
    /// slots that the leader had proposed by then. One of those slots may expire a session in the batch.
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
