//! Basic Paxos: how a single value is chosen. Small, complete, and to be read first.
//!
//! Source: Lamport, "Paxos Made Simple" (2001), section 2; the names of the rules are the paper's.
//!
//! | rule | says | here |
//! |---|---|---|
//! | P1 | an acceptor must accept the first proposal that it receives | [`SingleDecreeAcceptor::accept`] without a promise |
//! | P1a | it accepts proposal n iff it has not responded to a prepare numbered above n | [`SingleDecreeAcceptor::accept`] |
//! | P2 | if v is chosen, every higher-numbered proposal that is chosen has v | follows from P2a |
//! | P2a | ... that is accepted by any acceptor has v | follows from P2b |
//! | P2b | ... that is issued by any proposer has v | follows from P2c |
//! | P2c | n with v is issued only if some majority S has accepted nothing below n, or v is the highest-numbered that S has accepted below n | [`SingleDecreeProposer::proposal`] |
//!
//! P2 is the goal; each rule below it is stronger and easier to keep, until P2c is something that a
//! proposer can do: learn what a majority has accepted, and have it promise to accept nothing older from now
//! on.
//!
//! The engine runs one such instance per slot, all of a leader's slots sharing their phase 1: its `acceptor`
//! and `value_choice` are this file's [`SingleDecreeAcceptor`] and [`SingleDecreeProposer::proposal`], slot
//! by slot, which the tests below show.

use std::collections::{BTreeMap, BTreeSet};

use super::ballot::{Ballot, ServerId};
use super::quorum::{VoteTally, majority};

/// A numbered value.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Proposal<V> {
    /// The proposal number; no two proposers ever use the same number.
    pub ballot: Ballot,
    pub value: V,
}

/// The single-decree acceptor. Its state must be durable: an acceptor that loses the state has broken its
/// promise.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SingleDecreeAcceptor<V> {
    promised: Ballot,
    accepted: Option<Proposal<V>>,
}

impl<V: Clone> SingleDecreeAcceptor<V> {
    pub fn new() -> Self {
        Self { promised: Ballot::NONE, accepted: None }
    }

    /// Phase 1: promises never to accept a proposal numbered below `ballot`, and returns the proposal
    /// accepted before. `None` if it has promised a higher ballot.
    pub fn prepare(&mut self, ballot: Ballot) -> Option<Option<Proposal<V>>> {
        if ballot < self.promised {
            return None;
        }

        self.promised = ballot;
        Some(self.accepted.clone())
    }

    /// Phase 2: accepts the proposal unless a higher ballot was promised (rule P1a of "Paxos Made Simple").
    /// Returns whether the proposal is accepted.
    pub fn accept(&mut self, proposal: &Proposal<V>) -> bool {
        if proposal.ballot < self.promised {
            return false;
        }

        self.promised = proposal.ballot;
        self.accepted = Some(proposal.clone());
        true
    }
}

impl<V: Clone> Default for SingleDecreeAcceptor<V> {
    fn default() -> Self {
        Self::new()
    }
}

/// The single-decree proposer: one attempt to get a value chosen.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SingleDecreeProposer<V> {
    ballot: Ballot,
    preferred: V,
    promises: BTreeMap<ServerId, Option<Proposal<V>>>,
}

impl<V: Clone> SingleDecreeProposer<V> {
    pub fn new(ballot: Ballot, preferred: V) -> Self {
        Self { ballot, preferred, promises: BTreeMap::new() }
    }

    /// Records an acceptor's response to the prepare request.
    pub fn promised(&mut self, acceptor: ServerId, accepted: Option<Proposal<V>>) {
        self.promises.insert(acceptor, accepted);
    }

    /// The proposal to issue; `None` until a majority of `acceptors` has promised. By rule P2c of "Paxos Made
    /// Simple", its value is that of the highest-numbered proposal that those acceptors have accepted, or the
    /// proposer's own value if they have accepted none.
    pub fn proposal(&self, acceptors: &BTreeSet<ServerId>) -> Option<Proposal<V>> {
        let responses: Vec<_> = acceptors.iter().filter_map(|acceptor| self.promises.get(acceptor)).collect();
        if responses.len() < majority(acceptors.len()) {
            return None;
        }

        let highest = responses.into_iter().flatten().max_by_key(|proposal| proposal.ballot);
        let value = highest.map_or(&self.preferred, |proposal| &proposal.value);
        Some(Proposal { ballot: self.ballot, value: value.clone() })
    }
}

/// The single-decree learner. A value is chosen when a majority has accepted the same proposal.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SingleDecreeLearner<V> {
    votes: BTreeMap<Ballot, (V, VoteTally)>,
}

impl<V: Clone> SingleDecreeLearner<V> {
    pub fn new() -> Self {
        Self { votes: BTreeMap::new() }
    }

    /// Counts an acceptor's vote. Returns the value if it is now chosen.
    pub fn accepted(
        &mut self,
        acceptor: ServerId,
        proposal: &Proposal<V>,
        acceptors: &BTreeSet<ServerId>,
    ) -> Option<V> {
        let fresh = || (proposal.value.clone(), VoteTally::new());
        let (value, tally) = self.votes.entry(proposal.ballot).or_insert_with(fresh);
        tally.add(acceptor);
        tally.is_majority_of(acceptors).then(|| value.clone())
    }
}

impl<V: Clone> Default for SingleDecreeLearner<V> {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::super::acceptor::{AcceptDecision, Acceptor as ManySlots, PrepareDecision};
    use super::super::ballot::Slot;
    use super::super::message::{Promise, SlotReport};
    use super::super::value::SlotValue;
    use super::super::value_choice::{Promises, ValueConstraint};
    use super::*;
    use crate::paxos::planted_bugs::PlantedBugs;
    use proptest::prelude::*;
    use std::collections::btree_map::Entry;

    fn ballot(round: u64, owner: u16) -> Ballot {
        Ballot::of(round, ServerId::new(owner))
    }

    fn proposal(round: u64, owner: u16, value: char) -> Proposal<char> {
        Proposal { ballot: ballot(round, owner), value }
    }

    /// Three acceptors, and a learner that sees every vote.
    struct Three {
        acceptors: BTreeMap<ServerId, SingleDecreeAcceptor<char>>,
        learner: SingleDecreeLearner<char>,
        chosen: BTreeSet<char>,
    }

    impl Three {
        fn new() -> Self {
            let acceptors = (1..=3).map(|n| (ServerId::new(n), SingleDecreeAcceptor::new())).collect();
            Self { acceptors, learner: SingleDecreeLearner::new(), chosen: BTreeSet::new() }
        }

        fn names(&self) -> BTreeSet<ServerId> {
            self.acceptors.keys().copied().collect()
        }

        fn prepare(&mut self, proposer: &mut SingleDecreeProposer<char>, at: &[u16]) {
            for n in at {
                let acceptor = self.acceptors.get_mut(&ServerId::new(*n)).unwrap();
                if let Some(accepted) = acceptor.prepare(proposer.ballot) {
                    proposer.promised(ServerId::new(*n), accepted);
                }
            }
        }

        /// Returns the number of acceptors that accepted.
        fn accept(&mut self, proposal: &Proposal<char>, at: &[u16]) -> usize {
            at.iter().filter(|n| self.vote(proposal, **n, |acceptor, p| acceptor.accept(p))).count()
        }

        fn vote(
            &mut self,
            proposal: &Proposal<char>,
            n: u16,
            rule: impl Fn(&mut SingleDecreeAcceptor<char>, &Proposal<char>) -> bool,
        ) -> bool {
            let names = self.names();
            let id = ServerId::new(n);
            let accepted = rule(self.acceptors.get_mut(&id).unwrap(), proposal);
            if accepted {
                self.chosen.extend(self.learner.accepted(id, proposal, &names));
            }
            accepted
        }
    }

    #[test]
    fn a_lone_proposer_gets_its_value_chosen() {
        let mut ensemble = Three::new();
        let mut proposer = SingleDecreeProposer::new(ballot(1, 1), 'v');
        ensemble.prepare(&mut proposer, &[1, 3]);
        let proposal = proposer.proposal(&ensemble.names()).unwrap();
        ensemble.accept(&proposal, &[1, 3]);
        assert_eq!(ensemble.chosen, BTreeSet::from(['v']));
    }

    /// Rule P1 says that an acceptor accepts the first proposal that it receives. If acceptors waited for a
    /// second proposal or a prepare, a single proposal would never be chosen.
    #[test]
    fn without_p1_the_only_proposal_would_never_be_chosen() {
        let only = proposal(1, 1, 'v');
        let waits_for_another = |acceptor: &mut SingleDecreeAcceptor<char>, p: &Proposal<char>| {
            acceptor.accepted.is_some() && acceptor.accept(p)
        };
        let mut ensemble = Three::new();
        assert!((1..=3).all(|n| !ensemble.vote(&only, n, waits_for_another)));
        let mut ensemble = Three::new();
        assert_eq!(ensemble.accept(&only, &[1, 2]), 2);
        assert_eq!(ensemble.chosen, BTreeSet::from(['v']));
    }

    /// Rule P1a says that an acceptor rejects proposals below its promise. Without the rule, an old proposal
    /// is chosen as well as a new one.
    #[test]
    fn without_p1a_two_values_are_chosen() {
        let history = |rule: fn(&mut SingleDecreeAcceptor<char>, &Proposal<char>) -> bool| {
            let mut ensemble = Three::new();
            let mut slow = SingleDecreeProposer::new(ballot(1, 1), 'v');
            ensemble.prepare(&mut slow, &[2, 3]);
            let mut quick = SingleDecreeProposer::new(ballot(2, 2), 'w');
            ensemble.prepare(&mut quick, &[1, 2]);
            let old = slow.proposal(&ensemble.names()).unwrap();
            let new = quick.proposal(&ensemble.names()).unwrap();
            for n in [2, 3] {
                ensemble.vote(&old, n, rule);
            }
            for n in [1, 2] {
                ensemble.vote(&new, n, rule);
            }
            ensemble.chosen
        };
        let ignores_promise = |acceptor: &mut SingleDecreeAcceptor<char>, p: &Proposal<char>| {
            acceptor.accepted = Some(p.clone());
            true
        };
        assert_eq!(history(ignores_promise), BTreeSet::from(['v', 'w']));
        assert_eq!(history(|acceptor, p| acceptor.accept(p)), BTreeSet::from(['w']));
    }

    /// Rule P2c, first half: a later proposer must adopt a value that its majority of acceptors has accepted,
    /// or it overwrites a chosen value.
    #[test]
    fn without_p2c_a_later_proposer_overwrites_what_was_chosen() {
        let history = |keeps_p2c: bool| {
            let mut ensemble = Three::new();
            ensemble.accept(&proposal(1, 1, 'v'), &[1, 2]);
            let mut later = SingleDecreeProposer::new(ballot(2, 2), 'w');
            ensemble.prepare(&mut later, &[2, 3]);
            let mut issued = later.proposal(&ensemble.names()).unwrap();
            if !keeps_p2c {
                issued.value = later.preferred;
            }
            ensemble.accept(&issued, &[2, 3]);
            ensemble.chosen
        };
        assert_eq!(history(false), BTreeSet::from(['v', 'w']));
        assert_eq!(history(true), BTreeSet::from(['v']));
    }

    /// Rule P2c, second half: of several accepted proposals, a proposer must adopt the *highest-numbered*. A
    /// lower one may never have been chosen.
    #[test]
    fn the_highest_numbered_proposal_binds() {
        let mut ensemble = Three::new();
        ensemble.accept(&proposal(1, 1, 'v'), &[1]);
        ensemble.accept(&proposal(2, 2, 'w'), &[2, 3]);
        let mut later = SingleDecreeProposer::new(ballot(3, 1), 'x');
        ensemble.prepare(&mut later, &[1, 2]);
        let issued = later.proposal(&ensemble.names()).unwrap();
        assert_eq!(issued, proposal(3, 1, 'w'));
        ensemble.accept(&proposal(3, 1, 'v'), &[1, 2]);
        assert_eq!(ensemble.chosen, BTreeSet::from(['v', 'w']), "what the lower one would have done");
    }

    /// A proposer needs promises from a majority before it picks a value (rule P2c): fewer acceptors may all
    /// have missed the chosen value.
    #[test]
    fn a_minority_of_promises_allows_no_proposal() {
        let mut ensemble = Three::new();
        ensemble.accept(&proposal(1, 1, 'v'), &[1, 2]);
        let mut later = SingleDecreeProposer::new(ballot(2, 2), 'w');
        ensemble.prepare(&mut later, &[3]);
        assert_eq!(later.proposal(&ensemble.names()), None);
        assert_eq!(later.proposal(&[ServerId::new(3)].into()), Some(proposal(2, 2, 'w')));
    }

    /// An acceptor's state must be durable.
    #[test]
    fn an_acceptor_that_loses_its_state_lets_two_values_be_chosen() {
        let mut ensemble = Three::new();
        ensemble.accept(&proposal(1, 1, 'v'), &[1, 2]);
        ensemble.acceptors.insert(ServerId::new(2), SingleDecreeAcceptor::new());
        let mut later = SingleDecreeProposer::new(ballot(2, 2), 'w');
        ensemble.prepare(&mut later, &[2, 3]);
        let issued = later.proposal(&ensemble.names()).unwrap();
        ensemble.accept(&issued, &[2, 3]);
        assert_eq!(ensemble.chosen, BTreeSet::from(['v', 'w']));
    }

    /// Safety is not liveness: two proposers can preempt each other forever, which is why the paper elects a
    /// distinguished proposer (section 2.4).
    #[test]
    fn two_proposers_may_keep_each_other_from_ever_succeeding() {
        let mut ensemble = Three::new();
        for round in 1..100 {
            let mut one = SingleDecreeProposer::new(ballot(round, 1), 'v');
            ensemble.prepare(&mut one, &[1, 2, 3]);
            let mut two = SingleDecreeProposer::new(ballot(round, 2), 'w');
            ensemble.prepare(&mut two, &[1, 2, 3]);
            let issued = one.proposal(&ensemble.names()).unwrap();
            assert_eq!(ensemble.accept(&issued, &[1, 2, 3]), 0);
        }
        assert!(ensemble.chosen.is_empty());
    }

    fn many(value: char) -> SlotValue {
        SlotValue::batch(Default::default(), vec![bytes::Bytes::from(value.to_string())])
    }

    #[derive(Clone, Debug)]
    enum Step {
        Prepare { round: u64, owner: u16, acceptor: u16 },
        Propose { round: u64, owner: u16, acceptor: u16 },
    }

    fn step() -> impl Strategy<Value = Step> {
        (any::<bool>(), 1u64..5, 1u16..4, 1u16..4).prop_map(|(prepare, round, owner, acceptor)| {
            if prepare {
                Step::Prepare { round, owner, acceptor }
            } else {
                Step::Propose { round, owner, acceptor }
            }
        })
    }

    proptest! {
        /// At most one value is chosen, however messages are lost, duplicated or delayed. In each slot the
        /// engine's acceptor and value choice agree with this file.
        #[test]
        fn at_most_one_value_is_chosen(steps in proptest::collection::vec(step(), 1..120)) {
            let mut ensemble = Three::new();
            let mut attempts: BTreeMap<Ballot, (SingleDecreeProposer<char>, Promises)> = BTreeMap::new();
            let mut issued: BTreeMap<Ballot, Proposal<char>> = BTreeMap::new();
            let mut slots: BTreeMap<u16, ManySlots> =
                (1..=3).map(|n| (n, ManySlots::new(Ballot::NONE, PlantedBugs::NONE))).collect();
            for step in steps {
                match step {
                    Step::Prepare { round, owner, acceptor } => {
                        let at = ballot(round, owner);
                        let preferred = char::from(b'a' + owner as u8);
                        let (proposer, promises) = attempts.entry(at).or_insert_with(|| {
                            (SingleDecreeProposer::new(at, preferred), Promises::new(at, Slot::FIRST, PlantedBugs::NONE))
                        });
                        if issued.contains_key(&at) {
                            continue;
                        }
                        let before = proposer.promises.len();
                        ensemble.prepare(proposer, &[acceptor]);
                        let slot = slots.get_mut(&acceptor).unwrap();
                        let promised = slot.prepare(at) != PrepareDecision::Rejected;
                        prop_assert!(promised || proposer.promises.len() == before);
                        if promised {
                            let promise = Promise {
                                ballot: at,
                                from_slot: Slot::FIRST,
                                chosen_upto: Slot::ZERO,
                                items: slot.reports(Slot::FIRST).collect(),
                                certain_below: Slot::MAX,
                                response_id: 1,
                                part: 0,
                                parts: 1,
                            };
                            let first = promises.add(ServerId::new(acceptor), promise.clone());
                            if let Some((_, SlotReport::Accepted { ballot, value })) = promise.items.first()
                                && first
                            {
                                let known = proposer.promises[&ServerId::new(acceptor)].clone().unwrap();
                                prop_assert_eq!((*ballot, value), (known.ballot, &many(known.value)));
                            }
                        }
                    }
                    Step::Propose { round, owner, acceptor } => {
                        let at = ballot(round, owner);
                        let Some((proposer, promises)) = attempts.get(&at) else { continue };
                        let names = ensemble.names();
                        if let Entry::Vacant(vacant) = issued.entry(at) {
                            let proposal = proposer.proposal(&names);
                            let found = promises.find(Slot::FIRST, &names);
                            let expected = match &proposal {
                                None => ValueConstraint::Unknown,
                                Some(p) if proposer.promises.values().all(Option::is_none) => {
                                    prop_assert_eq!(p.value, proposer.preferred);
                                    ValueConstraint::Free
                                }
                                Some(p) => ValueConstraint::Bound(many(p.value)),
                            };
                            prop_assert_eq!(found, expected);
                            let Some(proposal) = proposal else { continue };
                            vacant.insert(proposal);
                        }
                        let proposal = issued[&at].clone();
                        let accepted = ensemble.accept(&proposal, &[acceptor]) == 1;
                        let slot = slots.get_mut(&acceptor).unwrap();
                        let outcome = slot.accept(at, Slot::FIRST, &many(proposal.value)).unwrap();
                        prop_assert_eq!(accepted, outcome != AcceptDecision::Rejected);
                    }
                }
                prop_assert!(ensemble.chosen.len() <= 1);
            }
        }
    }
}
