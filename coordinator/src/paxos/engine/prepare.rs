//! The acceptor's side of elections: pre-votes and prepares.
//!
//! In phase 1b, an acceptor promises never to accept a proposal below the ballot again, and reports all that
//! it accepted before. One promise covers every slot from the requested slot on. The promise is sent in
//! parts, once it is durable.

use std::time::Duration;

use super::{PaxosEngine, Step};
use crate::paxos::acceptor::PrepareDecision;
use crate::paxos::ballot::{Ballot, ServerId, Slot};
use crate::paxos::message::{PaxosMessage, Promise, SlotReport};
use crate::paxos::outbox::HeldOutput;
use crate::paxos::planted_bugs::PlantedBug;

/// About how many bytes of values go into one message of a promise (phase 1b). A larger promise is split into
/// several messages, its parts.
const PART_BYTES: usize = 512 * 1024;
/// A promise above this size may take much of an election timeout on a slow link, so an empty first message
/// tells the candidate to wait for the rest.
const LONG_PROMISE_BYTES: usize = 64 * 1024;
/// The most slots that one message (part) of a promise reports on.
const PART_ITEMS: usize = 4096;

impl PaxosEngine {
    /// Handles a pre-vote request. It changes no promise, so a server that returns from a partition can't
    /// disturb a leader.
    pub(super) fn on_canvass(
        &mut self,
        step: &mut Step<'_>,
        from: ServerId,
        ballot: Ballot,
        candidate_at: Slot,
    ) {
        let promised = self.acceptor.promised();
        let chosen_upto = self.learner.chosen_upto();
        let could_promise = self.grant.left(ballot, step.at()) == Duration::ZERO && ballot > promised;
        let is_caught_up = !self.has_released(candidate_at.next())
            && (self.is_witness() || chosen_upto.since(candidate_at) <= self.options.alpha);
        let response = if could_promise && is_caught_up && self.is_eligible_candidate(from) {
            self.defer(step);
            PaxosMessage::CanvassOk { ballot }
        } else {
            PaxosMessage::CanvassNo { ballot, promised, chosen_upto }
        };
        self.addressing.send(step.actions, from, response);

        if candidate_at > chosen_upto && !self.is_eligible_candidate(from) && !self.is_leader() {
            // This server doesn't know the candidate as a voter, and the candidate's log is ahead. So the
            // candidate may have been promoted in a slot that this server has missed. Fetch from the
            // candidate, which may be the only live server that has the slot.
            self.fetch_chosen(step, from, candidate_at);
        }
    }

    /// Whether this server has deleted its vote in `slot`. A witness (a voter without a log) deletes its
    /// votes in the slots that every voter with a tree has stored as chosen. A candidate that prepares such a
    /// slot was removed without knowing it, or has lost its disk. That candidate would mistake the missing
    /// vote for a free slot.
    fn has_released(&self, slot: Slot) -> bool {
        slot <= self.learner.floor()
    }

    /// Whether `candidate` may lead, as far as this server knows. A removed candidate learns of its removal
    /// by catching up to the commit index that this server sends with its rejection.
    ///
    /// A witness (a voter without a tree) applies no log, so its memberships may be outdated, and it accepts
    /// any candidate. That is safe, because only a pre-vote depends on the result.
    fn is_eligible_candidate(&self, candidate: ServerId) -> bool {
        self.is_witness()
            || self.configs.open(self.learner.chosen_upto()).any(|config| config.may_lead(candidate))
    }

    /// Handles phase 1a: promises, or rejects with the reason.
    pub(super) fn on_prepare(
        &mut self,
        step: &mut Step<'_>,
        from: ServerId,
        ballot: Ballot,
        from_slot: Slot,
        released: Ballot,
    ) {
        if ballot.owner() != from {
            return;
        }

        self.see(ballot);
        // `released` is the ballot of a leader that is handing over to this candidate, so end the lease
        // granted to that leader. That is safe, because the leader gave up its lease before it sent the
        // candidate `TransferNow`.
        if !released.is_none() {
            self.grant.release(released);
        }

        let lease_left = self.grant.left(ballot, step.at());
        let promised = self.acceptor.promised();
        let chosen_upto = self.learner.chosen_upto();

        // A promise carries every chosen value that the candidate lacks. To bound the promise's size, a
        // candidate that lacks more than `alpha` slots must fetch them first. A witness has no chosen values
        // to send.
        let is_candidate_behind = self.has_released(from_slot)
            || (!self.is_witness() && chosen_upto.since(from_slot) > self.options.alpha);
        let is_blocked_by_lease = ballot > promised && lease_left > Duration::ZERO;
        if is_candidate_behind || is_blocked_by_lease {
            let reject = PaxosMessage::Reject { ballot, promised, lease_left, chosen_upto };
            self.addressing.send(step.actions, from, reject);
            return;
        }

        match self.acceptor.prepare(ballot) {
            PrepareDecision::Rejected => {
                let reject =
                    PaxosMessage::Reject { ballot, promised, lease_left: Duration::ZERO, chosen_upto };
                self.addressing.send(step.actions, from, reject);
                return;
            }
            PrepareDecision::Promised => {
                self.outbox.promise(ballot);
                self.yield_to(step, ballot);
            }
            PrepareDecision::Duplicate => {}
        }

        assert_eq!(ballot, self.acceptor.promised(), "I1: only the current promise is reported");
        assert!(from_slot > self.learner.floor(), "I13: a released vote is never reported as none");
        for part in self.promise_parts(ballot, from_slot) {
            self.await_parts(step.at(), &part);
            let envelope = self.addressing.envelope(from, PaxosMessage::Promise(part));
            self.hold_promise(HeldOutput::Send(envelope));
        }
    }

    /// Holds back a message until this server's latest promise is durable.
    pub(super) fn hold_promise(&mut self, held: HeldOutput) {
        if self.mutations.has(PlantedBug::PromiseNotDurable) {
            self.outbox.release_early(held);
        } else {
            self.outbox.hold(held);
        }
    }

    /// Ends this server's leadership or candidacy after it has promised a higher ballot to another server,
    /// and restarts the election timer.
    fn yield_to(&mut self, step: &mut Step<'_>, ballot: Ballot) {
        if self.own_ballot().is_some_and(|mine| mine < ballot) {
            self.step_down(step);
        } else if self.view.ballot < ballot {
            self.clear_leader(step);
        }
        self.await_leader(step);
    }

    /// This server's promise (phase 1b) for `ballot`, with its votes and chosen values in the slots from
    /// `from` on, split into messages of bounded size.
    pub(super) fn promise_parts(&mut self, ballot: Ballot, from: Slot) -> Vec<Promise> {
        assert!(ballot <= self.acceptor.promised(), "I9: a promise is made before it is reported");
        self.promises_sent += 1;

        let chosen_upto = self.learner.chosen_upto();
        let mut items: Vec<(Slot, SlotReport)> = Vec::new();
        let mut slot = from.max(self.learner.floor().next());
        while slot <= chosen_upto {
            let value = self.learner.value(slot).expect("the log holds the prefix above its floor");
            items.push((slot, SlotReport::Chosen { value: value.clone() }));
            slot = slot.next();
        }

        let open = from.max(chosen_upto.next());
        let beyond = self.learner.beyond().filter(|(slot, _)| *slot >= open);
        items.extend(beyond.map(|(slot, value)| (slot, SlotReport::Chosen { value: value.clone() })));
        items.extend(self.acceptor.reports(open).filter(|(slot, _)| self.learner.value(*slot).is_none()));
        items.sort_by_key(|(slot, _)| *slot);
        debug_assert!(items.is_sorted_by(|a, b| a.0 < b.0), "a promise reports each slot once");

        let parts = into_parts(items);
        let count = parts.len() as u32;
        let part = |(number, items)| Promise {
            ballot,
            from_slot: from,
            chosen_upto,
            items,
            certain_below: self.acceptor.certain_below(),
            response_id: self.promises_sent,
            part: number as u32,
            parts: count,
        };
        parts.into_iter().enumerate().map(part).collect()
    }
}

/// Splits the per-slot reports of a promise into groups that each fit into one message. Returns one empty
/// group if there are no reports.
fn into_parts(items: Vec<(Slot, SlotReport)>) -> Vec<Vec<(Slot, SlotReport)>> {
    let mut parts = vec![Vec::new()];
    let mut bytes = 0;
    for item in items {
        let weight = item.1.weight();
        let last = parts.last_mut().expect("there is always a part");
        if !last.is_empty() && (bytes + weight > PART_BYTES || last.len() == PART_ITEMS) {
            bytes = 0;
            parts.push(Vec::new());
        }
        bytes += weight;
        parts.last_mut().expect("there is always a part").push(item);
    }

    if parts.len() > 1 || bytes > LONG_PROMISE_BYTES {
        // Begin a large promise with an empty message, which arrives at once and tells the candidate to wait
        // for the large messages that follow.
        parts.insert(0, Vec::new());
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::value::SlotValue;

    #[test]
    fn a_long_promise_is_split_into_parts_that_keep_everything() {
        let big = |n: u64| {
            let value = SlotValue::batch(Default::default(), vec![bytes::Bytes::from(vec![0; 200_000])]);
            (Slot::new(n), SlotReport::Chosen { value })
        };
        let parts = into_parts((1..=7).map(big).collect());
        assert_eq!(parts.iter().map(Vec::len).collect::<Vec<_>>(), vec![0, 2, 2, 2, 1]);
        assert_eq!(into_parts(Vec::new()), vec![Vec::new()]);
    }
}
