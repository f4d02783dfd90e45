//! The acceptor: a server's promise and votes.
//!
//! The acceptor follows rule P1a of "Paxos Made Simple": *accept a proposal numbered n iff no response was
//! given to a prepare numbered above n* (`basic` shows the rule for one slot). The acceptor decides in
//! memory; the engine writes the decision to disk, and sends no response before the write is durable. The
//! acceptor holds only its votes for slots above the commit index; the chosen values up to that index are
//! kept by the learner.

use std::collections::BTreeMap;

use super::ballot::{Ballot, Slot};
use super::event::SafetyViolation;
use super::membership::ConfigHistory;
use super::message::SlotReport;
use super::planted_bugs::{PlantedBug, PlantedBugs};
use super::value::SlotValue;

/// An acceptor's decision on a prepare request (phase 1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PrepareDecision {
    /// A new promise, which must be durable before the response.
    Promised,
    /// The acceptor had already promised this ballot, and responds again.
    Duplicate,
    /// The acceptor has promised a higher ballot.
    Rejected,
}

/// An acceptor's decision on a proposal (phase 2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AcceptDecision {
    /// The proposal is accepted. Before the response, the new promise, if any, and then the vote's record
    /// must be made durable.
    Accepted {
        /// The proposal's ballot was above the promise and is now promised.
        new_promise: bool,
    },
    /// The acceptor had already accepted the same proposal, and responds again.
    Duplicate,
    /// The acceptor has promised a higher ballot.
    Rejected,
}

/// The state of an acceptor whose ledger was found corrupt at startup: which votes may be lost, and when the
/// loss stops mattering.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct VoteLoss {
    /// Votes for slots above this one may be missing.
    above: Slot,
    /// The promised ballot at the time of the crash.
    promised: Ballot,
    /// The lost votes no longer matter once this server knows the chosen values of all slots up to this one;
    /// `None` until a leader has reported its last proposed slot.
    ends_at: Option<Slot>,
}

/// The Multi-Paxos acceptor of one server: its promise, and its votes for the slots above the commit index.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Acceptor {
    promised: Ballot,
    accepted: BTreeMap<Slot, (Ballot, SlotValue)>,
    /// The size of the values in `accepted`, in bytes.
    weight: usize,
    uncertain: Option<VoteLoss>,
    mutations: PlantedBugs,
}

impl Acceptor {
    pub fn new(promised: Ballot, mutations: PlantedBugs) -> Self {
        Self { promised, accepted: BTreeMap::new(), weight: 0, uncertain: None, mutations }
    }

    /// The highest ballot promised.
    pub fn promised(&self) -> Ballot {
        self.promised
    }

    /// Restores a vote from the ledger. Later records of a slot replace earlier ones.
    pub fn recover(&mut self, ballot: Ballot, slot: Slot, value: SlotValue) {
        if self.accepted.get(&slot).is_none_or(|(earlier, _)| *earlier <= ballot) {
            self.insert(slot, ballot, value);
        }
    }

    fn insert(&mut self, slot: Slot, ballot: Ballot, value: SlotValue) {
        self.weight += value.weight();
        if let Some((_, former)) = self.accepted.insert(slot, (ballot, value)) {
            self.weight -= former.weight();
        }
    }

    /// The number of votes held, and the total bytes of their values.
    pub fn kept(&self) -> (usize, usize) {
        (self.accepted.len(), self.weight)
    }

    /// Notes that votes for slots above `above` may have been lost.
    pub fn recover_uncertain(&mut self, above: Slot) {
        self.uncertain = Some(VoteLoss { above, promised: self.promised, ends_at: None });
    }

    /// Handles a prepare request (Paxos phase 1) for all slots at once: promises `ballot`, unless a higher
    /// ballot was promised.
    pub fn prepare(&mut self, ballot: Ballot) -> PrepareDecision {
        match ballot.cmp(&self.promised) {
            std::cmp::Ordering::Less => PrepareDecision::Rejected,
            std::cmp::Ordering::Equal => PrepareDecision::Duplicate,
            std::cmp::Ordering::Greater => {
                self.promised = ballot;
                PrepareDecision::Promised
            }
        }
    }

    /// Handles a proposal (Paxos phase 2) for a slot that isn't known to be chosen: votes for `value`, unless
    /// a higher ballot was promised.
    ///
    /// # Errors
    /// [`SafetyViolation::TwoValues`] if this ballot carried another value for this slot before: the process
    /// must stop.
    pub fn accept(
        &mut self,
        ballot: Ballot,
        slot: Slot,
        value: &SlotValue,
    ) -> Result<AcceptDecision, SafetyViolation> {
        if ballot < self.promised && !self.mutations.has(PlantedBug::AcceptBelowPromise) {
            return Ok(AcceptDecision::Rejected);
        }

        if let Some((earlier, known)) = self.accepted.get(&slot)
            && *earlier == ballot
        {
            return if known == value {
                Ok(AcceptDecision::Duplicate)
            } else {
                Err(SafetyViolation::TwoValues { ballot, slot })
            };
        }

        let new_promise = ballot > self.promised;
        self.promised = self.promised.max(ballot);
        self.insert(slot, ballot, value.clone());
        assert!(ballot <= self.promised, "I2: a vote implies its promise");
        Ok(AcceptDecision::Accepted { new_promise })
    }

    pub fn accepted(&self, slot: Slot) -> Option<(Ballot, &SlotValue)> {
        self.accepted.get(&slot).map(|(ballot, value)| (*ballot, value))
    }

    /// The value chosen in `slot`, given that the leader at `ballot` has announced the slot as chosen. Only a
    /// vote at that same ballot is sure to hold the chosen value, so any other vote gives `None`.
    pub fn confirmed_by(&self, slot: Slot, ballot: Ballot) -> Option<&SlotValue> {
        let (accepted_at, value) = self.accepted(slot)?;
        let confirmed = accepted_at == ballot || self.mutations.has(PlantedBug::CommitIndexIgnoresBallot);
        confirmed.then_some(value)
    }

    /// The acceptor's votes in the slots from `from` on, for a promise.
    pub fn reports(&self, from: Slot) -> impl Iterator<Item = (Slot, SlotReport)> + '_ {
        self.accepted.range(from..).map(|(slot, (ballot, value))| {
            (*slot, SlotReport::Accepted { ballot: *ballot, value: value.clone() })
        })
    }

    /// The first slot whose vote may have been lost. Below this slot, a missing vote proves that the acceptor
    /// accepted nothing.
    pub fn certain_below(&self) -> Slot {
        match &self.uncertain {
            Some(uncertain) if !self.mutations.has(PlantedBug::CorruptionCountsAsEmpty) => {
                uncertain.above.next()
            }
            _ => Slot::MAX,
        }
    }

    /// Whether votes may have been lost to disk corruption.
    pub fn is_uncertain(&self) -> bool {
        self.uncertain.is_some()
    }

    /// Tells an acceptor that may have lost votes to corruption that the leader at `ballot` has proposed the
    /// slots up to `last_proposed`. The leader must have reported that to this process, so after the loss. 0
    /// means that the leader hasn't proposed its own first value (`LeaderStart`) yet, and is ignored.
    ///
    /// Lost votes can't matter beyond `last_proposed`: no vote at the same ballot lies beyond it, and a
    /// higher ballot's phase 1 succeeded without relying on this acceptor. This holds only for the membership
    /// that the leader has prepared; the next membership may have voted in later slots.
    pub fn on_leader_progress(&mut self, ballot: Ballot, last_proposed: Slot) {
        if let Some(uncertain) = &mut self.uncertain
            && uncertain.ends_at.is_none()
            && last_proposed > Slot::ZERO
            && ballot >= uncertain.promised
        {
            uncertain.ends_at = Some(last_proposed);
        }
    }

    /// Drops the votes for the slots up to the commit index `chosen_upto`. Also ends the suspicion of lost
    /// votes, if those can no longer matter. `configs` is the membership history up to that slot.
    ///
    /// Dropping the votes of chosen slots hides nothing from a candidate: a promise reports their slots as
    /// chosen, from the learner's log, and a prepare that begins below that log is rejected.
    pub fn chosen(&mut self, chosen_upto: Slot, configs: &ConfigHistory) {
        while let Some(entry) = self.accepted.first_entry()
            && *entry.key() <= chosen_upto
        {
            let (_, value) = entry.remove();
            self.weight -= value.weight();
        }
        assert_eq!(self.weight == 0, self.accepted.is_empty(), "the weight follows the votes");

        // All slots up to `end`, the last in which a lost vote could matter, are chosen now, so the acceptor
        // can vouch for its votes again. But if the voters change after `end`, it must wait until a leader
        // reports a later last slot.
        if let Some(uncertain) = &mut self.uncertain
            && let Some(end) = uncertain.ends_at.take_if(|end| *end <= chosen_upto)
            && configs.is_stable(end)
        {
            self.uncertain = None;
        }
    }

    pub(super) fn check_invariants(&self, chosen_upto: Slot) {
        debug_assert!(self.accepted.keys().next().is_none_or(|first| *first > chosen_upto), "votes are open");
        if let Some(uncertain) = &self.uncertain {
            debug_assert!(uncertain.promised <= self.promised, "I1: corruption lowers no promise");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::ballot::ServerId;
    use super::super::membership::EnsembleConfig;
    use super::*;
    use proptest::prelude::*;

    fn ballot(round: u64, owner: u16) -> Ballot {
        Ballot::of(round, ServerId::new(owner))
    }

    fn value(n: u8) -> SlotValue {
        SlotValue::batch(loggos_protocol::ids::Timestamp::new(0), vec![bytes::Bytes::from(vec![n])])
    }

    #[test]
    fn an_acceptor_without_a_promise_accepts_any_ballot() {
        let mut acceptor = Acceptor::new(Ballot::NONE, PlantedBugs::NONE);
        let outcome = acceptor.accept(ballot(1, 1), Slot::FIRST, &value(1)).unwrap();
        assert_eq!(outcome, AcceptDecision::Accepted { new_promise: true });
        assert_eq!(acceptor.promised(), ballot(1, 1));
    }

    #[test]
    fn one_ballot_carries_one_value_per_slot() {
        let mut acceptor = Acceptor::new(Ballot::NONE, PlantedBugs::NONE);
        acceptor.accept(ballot(1, 1), Slot::FIRST, &value(1)).unwrap();
        assert_eq!(acceptor.accept(ballot(1, 1), Slot::FIRST, &value(1)), Ok(AcceptDecision::Duplicate));
        assert!(acceptor.accept(ballot(1, 1), Slot::FIRST, &value(2)).is_err());
    }

    #[test]
    fn a_commit_index_confirms_only_votes_of_its_own_ballot() {
        let mut acceptor = Acceptor::new(Ballot::NONE, PlantedBugs::NONE);
        acceptor.accept(ballot(1, 1), Slot::FIRST, &value(1)).unwrap();
        assert!(acceptor.confirmed_by(Slot::FIRST, ballot(2, 2)).is_none());
        assert!(acceptor.confirmed_by(Slot::FIRST, ballot(1, 1)).is_some());
    }

    #[test]
    fn uncertainty_ends_once_the_prefix_passes_what_a_live_leader_had_proposed() {
        let mut acceptor = Acceptor::new(ballot(3, 1), PlantedBugs::NONE);
        acceptor.recover_uncertain(Slot::new(10));
        assert_eq!(acceptor.certain_below(), Slot::new(11));
        acceptor.on_leader_progress(ballot(2, 2), Slot::new(20));
        acceptor.on_leader_progress(ballot(4, 2), Slot::ZERO);
        let mut configs = ConfigHistory::founding(EnsembleConfig::founding(Vec::new()), 8);
        acceptor.chosen(Slot::new(30), &configs);
        assert!(
            acceptor.is_uncertain(),
            "neither an older ballot nor a leader that has proposed nothing ends it"
        );
        acceptor.on_leader_progress(ballot(4, 2), Slot::new(40));
        acceptor.on_leader_progress(ballot(4, 2), Slot::new(99));
        acceptor.chosen(Slot::new(39), &configs);
        assert!(acceptor.is_uncertain());
        configs.push(Slot::new(33), Arc::new(EnsembleConfig::founding(Vec::new())));
        acceptor.chosen(Slot::new(40), &configs);
        assert!(acceptor.is_uncertain(), "others vote from 41 on, and the leader has not prepared them");
        acceptor.on_leader_progress(ballot(4, 2), Slot::new(41));
        acceptor.chosen(Slot::new(41), &configs);
        assert_eq!(acceptor.certain_below(), Slot::MAX);
    }

    proptest! {
        #[test]
        fn promises_never_decrease_and_nothing_below_them_is_accepted(
            steps in proptest::collection::vec((any::<bool>(), 1u64..6, 1u16..4, 1u64..4), 1..60)
        ) {
            let mut acceptor = Acceptor::new(Ballot::NONE, PlantedBugs::NONE);
            for (prepare, round, owner, slot) in steps {
                let before = acceptor.promised();
                let b = ballot(round, owner);
                if prepare {
                    let outcome = acceptor.prepare(b);
                    prop_assert_eq!(outcome == PrepareDecision::Rejected, b < before);
                } else {
                    // Derive the value from the ballot, since a real proposer never proposes two values for a
                    // slot at one ballot.
                    let outcome = acceptor.accept(b, Slot::new(slot), &value(round as u8)).unwrap();
                    prop_assert_eq!(outcome == AcceptDecision::Rejected, b < before);
                }
                prop_assert!(acceptor.promised() >= before);
                for s in 1..4 {
                    if let Some((at, _)) = acceptor.accepted(Slot::new(s)) {
                        prop_assert!(at <= acceptor.promised());
                    }
                }
            }
        }
    }
}
