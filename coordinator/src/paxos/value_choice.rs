//! The choice of the values that a new leader must propose: rule P2c of the paper, slot by slot.
//!
//! *For any v and n, if a proposal with value v and number n is issued, then there is a set S consisting of a
//! majority of acceptors such that either (a) no acceptor in S has accepted any proposal numbered less than
//! n, or (b) v is the value of the highest-numbered proposal among all proposals numbered less than n
//! accepted by the acceptors in S.* The promises of phase 1 are the set S of this rule; they cover all slots
//! from `from` on, for as long as the leader leads, so that voters of a later membership can be added to
//! them. `basic` shows the rule for one slot.

use std::collections::{BTreeMap, BTreeSet};

use super::ballot::{Ballot, ServerId, Slot};
use super::message::{Promise, SlotReport};
use super::planted_bugs::{PlantedBug, PlantedBugs};
use super::quorum::majority;
use super::value::SlotValue;

/// The most messages (parts) into which one promise may be split.
const PARTS_LIMIT: u32 = 4096;

/// The constraint that the promises of phase 1 put on a slot's value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ValueConstraint {
    /// Too few acceptors have promised, not counting those that may have lost their vote in the slot to
    /// corruption. The proposer must wait.
    Unknown,
    /// This value may have been chosen: it must be proposed.
    Bound(SlotValue),
    /// Nothing can have been chosen: any value may be proposed.
    Free,
}

/// An acceptor's whole promise, assembled from all the messages (parts) into which it was split.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct CompletePromise {
    /// The first slot that the promise covers.
    from: Slot,
    reports: BTreeMap<Slot, SlotReport>,
    certain_below: Slot,
}

/// The messages (parts) that have arrived so far of a promise that was split because of its size.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct PartialPromise {
    response_id: u64,
    from: Slot,
    expected: u32,
    received: BTreeMap<u32, Promise>,
}

/// The promises that one ballot has gathered.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Promises {
    ballot: Ballot,
    from: Slot,
    complete: BTreeMap<ServerId, CompletePromise>,
    partial: BTreeMap<ServerId, PartialPromise>,
    mutations: PlantedBugs,
}

impl Promises {
    /// An empty set of promises for `ballot` and the slots from `from` on.
    pub fn new(ballot: Ballot, from: Slot, mutations: PlantedBugs) -> Self {
        Self { ballot, from, complete: BTreeMap::new(), partial: BTreeMap::new(), mutations }
    }

    pub fn ballot(&self) -> Ballot {
        self.ballot
    }

    /// The first slot of the prepare.
    pub fn from(&self) -> Slot {
        self.from
    }

    /// Whether the complete promise of `server` has arrived.
    pub fn has(&self, server: ServerId) -> bool {
        self.complete.contains_key(&server)
    }

    /// Adds one message (part) of a promise (phase 1b). Returns true if that completes the server's first
    /// promise, or a repeated promise with a higher `certain_below`, which rules out lost votes in more
    /// slots.
    pub fn add(&mut self, server: ServerId, promise: Promise) -> bool {
        // Accept a promise that begins at a later slot than the first prepare did. After a membership change,
        // the leader sends the new voters a prepare from its then current slot.
        let fits = promise.ballot == self.ballot && promise.from_slot >= self.from;
        let sane = promise.parts >= 1 && promise.parts <= PARTS_LIMIT && promise.part < promise.parts;
        let known = self.complete.get(&server).map(|complete| complete.certain_below);
        if !fits || !sane || known >= Some(promise.certain_below) {
            return false;
        }

        let fresh = PartialPromise {
            response_id: promise.response_id,
            from: promise.from_slot,
            expected: promise.parts,
            received: BTreeMap::new(),
        };
        let parts = self.partial.entry(server).or_insert_with(|| fresh.clone());
        if (parts.response_id, parts.from, parts.expected)
            != (promise.response_id, promise.from_slot, promise.parts)
        {
            // This message belongs to another response than the parts collected so far: the acceptor has
            // answered a resent prepare, and may have split that response differently. Start over with the
            // new response.
            *parts = fresh;
        }
        parts.received.insert(promise.part, promise);
        if (parts.received.len() as u32) < parts.expected {
            return false;
        }

        let parts = self.partial.remove(&server).expect("it was just inserted");
        debug_assert!(
            parts.received.keys().copied().eq(0..parts.expected),
            "I4: a promise has all its parts"
        );
        let mut complete =
            CompletePromise { from: parts.from, reports: BTreeMap::new(), certain_below: Slot::MAX };
        for promise in parts.received.into_values() {
            assert_eq!(promise.ballot, self.ballot, "I4: a promise counts for its own ballot only");
            assert_eq!(promise.response_id, parts.response_id, "I4: two responses are never mixed");
            complete.certain_below = complete.certain_below.min(promise.certain_below);
            complete.reports.extend(promise.items);
        }
        self.complete.insert(server, complete);
        true
    }

    /// Whether `server` has promised, but may have lost its vote in `slot`.
    pub fn is_uncertain(&self, server: ServerId, slot: Slot) -> bool {
        self.complete.get(&server).is_some_and(|complete| slot >= complete.certain_below)
    }

    pub fn is_majority_of(&self, voters: &BTreeSet<ServerId>) -> bool {
        !voters.is_empty() && voters.iter().filter(|v| self.has(**v)).count() >= majority(voters.len())
    }

    /// The highest slot that any promise reports on.
    pub fn highest_reported(&self) -> Slot {
        self.complete
            .values()
            .filter_map(|complete| complete.reports.keys().next_back())
            .max()
            .copied()
            .unwrap_or(Slot::ZERO)
    }

    /// Which value the leader must propose in `slot`, given the promises of that slot's `voters`: the
    /// reported value with the highest ballot, or any value if none is reported (rule P2c of "Paxos Made
    /// Simple").
    pub fn find<'a>(
        &self,
        slot: Slot,
        voters: impl IntoIterator<Item = &'a ServerId> + Clone,
    ) -> ValueConstraint {
        let mut certain = 0;
        let mut best: Option<(Ballot, &SlotValue)> = None;
        for voter in voters.clone() {
            let Some(complete) = self.complete.get(voter).filter(|complete| complete.from <= slot) else {
                continue;
            };
            if slot < complete.certain_below {
                certain += 1;
            }
            match complete.reports.get(&slot) {
                Some(SlotReport::Chosen { value }) => return ValueConstraint::Bound(value.clone()),
                Some(SlotReport::Accepted { ballot, value }) if self.is_better(*ballot, best) => {
                    best = Some((*ballot, value));
                }
                _ => {}
            }
        }

        // A voter that may have lost its vote in the slot can't show that nothing was chosen there.
        if certain < majority(voters.into_iter().count())
            && !self.mutations.has(PlantedBug::NoPhaseOneAtNewVoters)
        {
            return ValueConstraint::Unknown;
        }
        best.map_or(ValueConstraint::Free, |(_, value)| ValueConstraint::Bound(value.clone()))
    }

    fn is_better(&self, ballot: Ballot, best: Option<(Ballot, &SlotValue)>) -> bool {
        match best {
            Some((known, _)) if self.mutations.has(PlantedBug::RecoveryPicksLowest) => ballot < known,
            Some((known, _)) => ballot > known,
            None => true,
        }
    }

    /// Drops the reports below `slot`.
    ///
    /// Those slots are chosen, and the proposer never proposes in them again.
    pub fn prune_below(&mut self, slot: Slot) {
        for complete in self.complete.values_mut() {
            complete.reports = complete.reports.split_off(&slot);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use loggos_protocol::ids::Timestamp;

    fn server(n: u16) -> ServerId {
        ServerId::new(n)
    }

    fn value(n: u8) -> SlotValue {
        SlotValue::batch(Timestamp::new(0), vec![bytes::Bytes::from(vec![n])])
    }

    fn promise(items: Vec<(u64, u64, u8)>, certain_below: Slot) -> Promise {
        Promise {
            ballot: Ballot::of(9, server(1)),
            from_slot: Slot::FIRST,
            chosen_upto: Slot::ZERO,
            items: items
                .into_iter()
                .map(|(slot, round, v)| {
                    let report =
                        SlotReport::Accepted { ballot: Ballot::of(round, server(2)), value: value(v) };
                    (Slot::new(slot), report)
                })
                .collect(),
            certain_below,
            response_id: 1,
            part: 0,
            parts: 1,
        }
    }

    fn gather(list: Vec<(u16, Promise)>) -> Promises {
        let mut promises = Promises::new(Ballot::of(9, server(1)), Slot::FIRST, PlantedBugs::NONE);
        for (from, promise) in list {
            promises.add(server(from), promise);
        }
        promises
    }

    #[test]
    fn the_highest_ballot_among_a_majority_binds() {
        let voters = [1, 2, 3].map(server);
        let one = gather(vec![(1, promise(vec![(1, 3, 30)], Slot::MAX))]);
        assert_eq!(one.find(Slot::FIRST, &voters), ValueConstraint::Unknown);
        let two = gather(vec![
            (1, promise(vec![(1, 3, 30)], Slot::MAX)),
            (2, promise(vec![(1, 4, 40)], Slot::MAX)),
        ]);
        assert_eq!(two.find(Slot::FIRST, &voters), ValueConstraint::Bound(value(40)));
        assert_eq!(two.find(Slot::new(2), &voters), ValueConstraint::Free);
        assert_eq!(two.highest_reported(), Slot::FIRST);
    }

    #[test]
    fn an_uncertain_acceptor_is_never_counted_as_having_accepted_nothing() {
        let voters = [1, 2, 3].map(server);
        let promises =
            gather(vec![(1, promise(vec![], Slot::MAX)), (2, promise(vec![(6, 2, 20)], Slot::new(5)))]);
        assert_eq!(promises.find(Slot::new(4), &voters), ValueConstraint::Free);
        assert_eq!(promises.find(Slot::new(5), &voters), ValueConstraint::Unknown);
        assert_eq!(promises.find(Slot::new(6), &voters), ValueConstraint::Unknown);
    }

    #[test]
    fn a_promise_counts_only_when_all_its_parts_are_here() {
        let mut promises = gather(vec![]);
        let mut first = promise(vec![(1, 3, 30)], Slot::MAX);
        first.parts = 2;
        let mut second = promise(vec![(2, 3, 31)], Slot::MAX);
        second.parts = 2;
        second.part = 1;
        assert!(!promises.add(server(1), first));
        assert!(!promises.has(server(1)));
        assert!(promises.add(server(1), second));
        assert!(promises.has(server(1)));
    }
}
