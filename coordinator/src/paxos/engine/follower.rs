//! The follower: votes on proposals (phase 2b), follows the commit index, and acknowledges heartbeats.
//!
//! A *witness* votes, but keeps no log: it holds each vote until every voter with a tree knows the chosen
//! value. An acceptor is *uncertain* after corruption may have destroyed some of its votes.

use std::time::Duration;

use bytes::Bytes;

use super::{PaxosEngine, Step, StepResult};
use crate::paxos::acceptor::{AcceptDecision, PrepareDecision};
use crate::paxos::ballot::{Ballot, ServerId, Slot};
use crate::paxos::event::{LeaderView, LedgerRecord, PaxosAction, SafetyViolation};
use crate::paxos::message::{Heartbeat, HeartbeatAck, PaxosMessage};
use crate::paxos::outbox::HeldOutput;
use crate::paxos::planted_bugs::PlantedBug;
use crate::paxos::value::SlotValue;

/// How many slots beyond its commit index a server votes in. A server that lags further catches up first. Not
/// voting is always safe, and keeps the server's memory bounded.
const AHEAD_LIMIT: u64 = 16_384;
/// The most votes that a witness (a voter without a tree) keeps. It can delete a vote only once every voter
/// with a tree has the value, so its votes pile up while such a voter is down.
const WITNESS_VOTES_LIMIT: usize = 1 << 20;
/// The most bytes of values in the votes that a witness (a voter without a tree) keeps while a voter with a
/// tree is down. Beyond this limit or `WITNESS_VOTES_LIMIT` the witness stops voting, so the ensemble waits
/// until that voter is back or replaced.
const WITNESS_BYTES_LIMIT: usize = 256 << 20;

impl PaxosEngine {
    /// Handles phase 2a: votes, or rejects.
    pub(super) fn on_accept(
        &mut self,
        step: &mut Step<'_>,
        ballot: Ballot,
        slot: Slot,
        value: SlotValue,
        chosen_upto: Slot,
    ) -> StepResult {
        self.see(ballot);
        let is_current = ballot >= self.acceptor.promised();
        if is_current {
            self.follow(step, ballot);
            self.grant.extend(ballot, step.at(), &self.options);
        }

        if self.has_capacity_for(slot) {
            let has_voted = self.vote(ballot, slot, &value)?;
            if !has_voted {
                self.reject(step, ballot.owner(), ballot);
            }
        }

        if is_current {
            self.on_commit_index(step, ballot, chosen_upto)?;
        }
        Ok(())
    }

    /// Whether a vote for `slot` would leave memory bounded.
    fn has_capacity_for(&self, slot: Slot) -> bool {
        if self.is_witness() {
            // A witness (a voter without a log) isn't told the leader's real commit index, so it can't limit
            // its votes by their distance from that index. It limits their number and size instead.
            let (votes, bytes) = self.acceptor.kept();
            let known = self.acceptor.accepted(slot).is_some();
            known || (votes < WITNESS_VOTES_LIMIT && bytes < WITNESS_BYTES_LIMIT)
        } else {
            slot.since(self.learner.chosen_upto()) <= AHEAD_LIMIT
        }
    }

    /// Votes for a proposal, whether from this server or another. Returns false if a promise forbids the
    /// vote.
    ///
    /// # Errors
    /// One ballot carried two values: the process must stop.
    pub(super) fn vote(
        &mut self,
        ballot: Ballot,
        slot: Slot,
        value: &SlotValue,
    ) -> Result<bool, SafetyViolation> {
        let outcome = if slot <= self.learner.chosen_upto() || self.learner.value(slot).is_some() {
            self.vote_for_chosen(ballot, slot, value)
        } else {
            self.acceptor.accept(ballot, slot, value)?
        };

        match outcome {
            AcceptDecision::Rejected => return Ok(false),
            AcceptDecision::Duplicate => {}
            AcceptDecision::Accepted { new_promise } => {
                let planted = self.mutations.has(PlantedBug::AcceptBelowPromise);
                assert!(ballot == self.acceptor.promised() || planted, "I2: a vote is cast at the promise");
                if new_promise && !self.mutations.has(PlantedBug::PromiseInRecordOnly) {
                    // Store the promise in its own file too, although the vote's record has the ballot. The
                    // promise must survive corruption of that record.
                    self.outbox.promise(ballot);
                }
                self.outbox.record(LedgerRecord::Accepted { ballot, slot, value: value.clone() });
            }
        }

        // The leader counts a vote as durable, so the vote waits for all writes so far. A duplicate waits
        // too, because its first record may still be on the way to the disk.
        let held = HeldOutput::Vote { ballot, slot };
        if self.mutations.has(PlantedBug::VoteNotDurable) {
            self.outbox.release_early(held);
        } else {
            self.outbox.hold(held);
        }
        Ok(true)
    }

    /// Votes in a slot whose value is known to be chosen. The vote is not written to disk. Only the promise
    /// is, if `ballot` raises the promise.
    ///
    /// Not storing the vote is safe, because the value is durable on the majority that chose it, where every
    /// later phase 1 finds it.
    fn vote_for_chosen(&mut self, ballot: Ballot, slot: Slot, value: &SlotValue) -> AcceptDecision {
        if ballot < self.acceptor.promised() {
            return AcceptDecision::Rejected;
        }

        // Reject a proposal for another value than the chosen one, without treating it as a safety violation.
        // The value was chosen at a later ballot, which this server never promised: it learned the value from
        // a peer's log. Paxos binds only ballots above the choosing ballot to that value, so the proposer is
        // merely outdated.
        if self.learner.value(slot).is_some_and(|known| known != value) {
            return AcceptDecision::Rejected;
        }

        if self.acceptor.prepare(ballot) == PrepareDecision::Promised {
            self.outbox.promise(ballot);
        }
        AcceptDecision::Duplicate
    }

    fn reject(&mut self, step: &mut Step<'_>, to: ServerId, ballot: Ballot) {
        let promised = self.acceptor.promised();
        let chosen_upto = self.learner.chosen_upto();
        let reject = PaxosMessage::Reject { ballot, promised, lease_left: Duration::ZERO, chosen_upto };
        self.addressing.send(step.actions, to, reject);
    }

    /// Follows the leader at `ballot`.
    fn follow(&mut self, step: &mut Step<'_>, ballot: Ballot) {
        assert!(ballot >= self.acceptor.promised(), "I2: no leader below the promise is followed");
        if self.own_ballot().is_some() {
            self.step_down(step);
        }

        self.failures = 0;
        self.deferred = false;
        self.set_view(step, LeaderView { leader: ballot.owner(), ballot, leading: false });
        self.await_leader(step);
    }

    /// Handles the commit index of the leader at `ballot`.
    fn on_commit_index(&mut self, step: &mut Step<'_>, ballot: Ballot, chosen_upto: Slot) -> StepResult {
        if self.is_witness() {
            // For a witness (a voter without a log), `chosen_upto` is not the leader's commit index, but the
            // lowest index that any voter with a tree has stored. The witness may delete its votes up to
            // there.
            self.release_upto(step, chosen_upto);
            return Ok(());
        }

        let (announced_by, announced_upto) = self.announced;
        if ballot > announced_by || chosen_upto > announced_upto {
            self.announced = (ballot, chosen_upto);
        }
        self.confirm(step)?;
        if self.learner.chosen_upto() < self.announced.1 {
            self.fetch_chosen(step, ballot.owner(), self.announced.1);
        }
        Ok(())
    }

    /// Marks the slots up to the leader's commit index as chosen, using this server's own votes at that
    /// leader's ballot, and applies them. A vote at an older ballot may be for another value, so that slot
    /// must be fetched.
    pub(super) fn confirm(&mut self, step: &mut Step<'_>) -> StepResult {
        let (ballot, upto) = self.announced;
        let mut slot = self.learner.chosen_upto().next();
        while slot <= upto {
            if self.learner.value(slot).is_none() {
                let Some(value) = self.acceptor.confirmed_by(slot, ballot).cloned() else { break };
                self.learner.learn(slot, value, ballot)?;
            }
            slot = slot.next();
        }
        self.deliver(step)
    }

    /// On a witness (a voter without a log), drops the votes up to `upto`. That is safe, because every voter
    /// with a tree has stored those slots as chosen.
    fn release_upto(&mut self, step: &mut Step<'_>, upto: Slot) {
        debug_assert!(self.is_witness(), "I8: only a server without state skips slots");
        if upto > self.learner.chosen_upto() {
            self.learner.skip_to(upto);
            self.configs.prune_below(upto);
            let before = self.acceptor.kept();
            self.acceptor.chosen(upto, &self.configs);
            // Delete from disk only if votes were dropped. Usually there are none, because the leader sends a
            // witness no proposals while all voters with a tree respond.
            if self.acceptor.kept() != before {
                step.act(PaxosAction::Release { upto });
            }
        }
    }

    /// Follows the heartbeat's leader, grants its lease, and acknowledges.
    pub(super) fn on_heartbeat(
        &mut self,
        step: &mut Step<'_>,
        from: ServerId,
        heartbeat: Heartbeat,
        addressed: bool,
    ) -> StepResult {
        let ballot = heartbeat.ballot;
        if ballot.owner() != from {
            return Ok(());
        }

        self.see(ballot);
        if ballot < self.acceptor.promised() {
            self.reject(step, from, ballot);
            return Ok(());
        }

        self.follow(step, ballot);
        let new_promise = self.acceptor.prepare(ballot) == PrepareDecision::Promised;
        if new_promise {
            // Store the promise, because the lease granted below must survive a restart. The grant itself
            // isn't stored: a restarted server assumes a lease for the promised ballot (invariant I15).
            self.outbox.promise(ballot);
        }

        assert_eq!(ballot, self.acceptor.promised(), "I15: a lease is granted at the promised ballot");
        if heartbeat.released {
            self.grant.release(ballot);
        } else {
            self.grant.extend(ballot, step.at(), &self.options);
        }

        self.touches_registered(step, (ballot, heartbeat.touches, heartbeat.last_proposed));
        self.on_verdict(heartbeat.verdict)?;
        self.on_commit_index(step, ballot, heartbeat.chosen_upto)?;
        // If corruption may have destroyed votes here, the leader's `last_proposed` bounds the slots that are
        // affected. Use it only if the heartbeat is addressed to this run of the process, and so was sent
        // after the loss. An older heartbeat may report too low a slot.
        if addressed {
            self.end_uncertainty(ballot, heartbeat.last_proposed);
        }

        // An acknowledgement lets the leader rely on the lease, so none may be sent before the promise is
        // durable (invariant I15). Only the heartbeat that caused the promise is acknowledged after the
        // write. Later heartbeats get no response until then, or their responses would pile up behind a
        // stalled disk.
        if !new_promise && !self.outbox.is_promise_durable() {
            return Ok(());
        }

        let is_repeated =
            self.acknowledged == (ballot, heartbeat.round) && self.touches.unregistered_by(ballot).is_none();
        self.acknowledged = (ballot, heartbeat.round);
        if !is_repeated || new_promise {
            let ack = self.heartbeat_ack(step);
            if new_promise {
                self.hold_promise(HeldOutput::Send(self.addressing.envelope(from, ack)));
            } else {
                self.addressing.send(step.actions, from, ack);
            }
        }
        Ok(())
    }

    /// If corruption may have destroyed votes of this server, tells its acceptor that the leader at `ballot`,
    /// which may be this server, has proposed up to `last_proposed`. Lost votes beyond that slot don't
    /// matter.
    pub(super) fn end_uncertainty(&mut self, ballot: Ballot, last_proposed: Slot) {
        if self.acceptor.is_uncertain() {
            self.acceptor.on_leader_progress(ballot, last_proposed);
            self.acceptor.chosen(self.learner.chosen_upto(), &self.configs);
        }
    }

    pub(super) fn heartbeat_ack(&self, step: &Step<'_>) -> PaxosMessage {
        let (ballot, round) = self.acknowledged;
        let (touches, payload) = self.touches.unregistered_by(ballot).cloned().unwrap_or((0, Bytes::new()));
        let applied_upto = self.outbox.durable_upto(self.learner.chosen_upto());
        PaxosMessage::HeartbeatAck(HeartbeatAck {
            ballot,
            round,
            applied_upto,
            known_upto: self.outbox.known_upto(),
            touches,
            payload,
            clock: step.at(),
            digest: self.digests.newest(),
        })
    }
}
