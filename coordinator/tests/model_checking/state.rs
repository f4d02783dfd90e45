//! A state of the consensus model: the servers, the messages in flight, and the history that the properties
//! need.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use loggos_coordinator::paxos::ballot::{Ballot, ServerId, Slot, SlotRange};
use loggos_coordinator::paxos::engine::PaxosEngine;
use loggos_coordinator::paxos::event::{LedgerRecord, PaxosWrite};
use loggos_coordinator::paxos::membership::ConfigHistory;
use loggos_coordinator::paxos::message::Envelope;
use loggos_coordinator::paxos::quorum::VoteTally;
use loggos_coordinator::paxos::value::SlotValue;
use loggos_coordinator::paxos::value_choice::Promises;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Disk {
    pub promised: Ballot,
    pub records: Vec<LedgerRecord>,
    pub chosen_upto: Slot,
    pub uncertain_above: Option<Slot>,
}

impl Disk {
    pub fn take(&mut self, write: PaxosWrite) {
        self.promised = self.promised.max(write.promise.unwrap_or_default());
        self.records.extend(write.records);
        self.chosen_upto = self.chosen_upto.max(write.chosen_upto);
        if !write.uncertain {
            self.uncertain_above = None;
        }
    }

    /// Whether a restart from here would recall a vote, or know that it may have lost it.
    pub fn covers(&self, ballot: Ballot, slot: Slot) -> bool {
        let recalls = |record: &LedgerRecord| match record {
            LedgerRecord::Accepted { ballot: voted, slot: at, .. } => *at == slot && *voted >= ballot,
            LedgerRecord::Learned { slot: at, .. } => *at == slot,
        };
        self.uncertain_above.is_some_and(|above| slot > above) || self.records.iter().any(recalls)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Acceptor {
    /// `None` while it has no disk.
    pub engine: Option<PaxosEngine>,
    pub disk: Disk,
    pub writes: VecDeque<PaxosWrite>,
    pub incarnation: u64,
    /// Once it has lost its disk: the slots that were chosen before.
    pub chosen_before_loss: Option<BTreeSet<Slot>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Proposer {
    pub ballot: Ballot,
    pub prepared: bool,
    pub promises: Promises,
    pub issued: BTreeMap<Slot, SlotValue>,
    pub tallies: BTreeMap<Slot, VoteTally>,
    pub chosen: BTreeMap<Slot, SlotValue>,
    pub configs: ConfigHistory,
    pub announced: Slot,
}

impl Proposer {
    pub fn id(&self) -> ServerId {
        self.ballot.owner()
    }

    pub fn count(&mut self, from: ServerId, slots: &[SlotRange]) {
        for range in slots {
            for raw in range.first.raw()..=range.last.raw() {
                let slot = Slot::new(raw);
                let Some(value) = self.issued.get(&slot).cloned() else { continue };
                let tally = self.tallies.entry(slot).or_default();
                tally.add(from);
                if tally.is_majority_of(&self.configs.at(slot).voters()) {
                    self.chosen.insert(slot, value);
                }
            }
        }
        let upto = self.chosen_upto();
        for (slot, value) in self.chosen.range(..=upto) {
            if let Some(config) = value.config()
                && *slot > self.configs.latest().0
            {
                self.configs.push(*slot, config.clone());
            }
        }
    }

    pub fn chosen_upto(&self) -> Slot {
        let mut upto = Slot::ZERO;
        while self.chosen.contains_key(&upto.next()) {
            upto = upto.next();
        }
        upto
    }
}

/// Something shared between states, hashed once.
#[derive(Clone, Debug)]
pub struct Shared<T> {
    value: Arc<T>,
    pub digest: u64,
}

impl<T: Hash + Clone> Shared<T> {
    pub fn new(value: T) -> Self {
        Self { digest: digest(&value), value: Arc::new(value) }
    }

    pub fn change<R>(&mut self, how: impl FnOnce(&mut T) -> R) -> R {
        let outcome = how(Arc::make_mut(&mut self.value));
        self.digest = digest(&*self.value);
        outcome
    }
}

impl<T> std::ops::Deref for Shared<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T> PartialEq for Shared<T> {
    fn eq(&self, other: &Self) -> bool {
        self.digest == other.digest
    }
}

impl<T> Hash for Shared<T> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.digest.hash(state);
    }
}

fn digest(value: &impl Hash) -> u64 {
    // With the same keys in every process, so that a state's actions are always listed in the same order.
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// A state of the whole ensemble, with its history.
#[derive(Clone, Debug, PartialEq, Hash)]
pub struct State {
    pub acceptors: BTreeMap<u16, Shared<Acceptor>>,
    pub proposers: Vec<Shared<Proposer>>,
    /// The messages in flight, by their hash.
    pub network: BTreeMap<u64, Shared<Envelope>>,
    pub crashes: u32,
    pub duplicates: u32,
    /// Votes that left a server.
    pub votes: BTreeSet<(ServerId, Ballot, Slot)>,
    /// Chosen by the paper's definition: a majority has accepted one proposal.
    pub chosen: BTreeSet<(Slot, Ballot)>,
    /// The highest promise that left each server.
    pub promised: BTreeMap<ServerId, Ballot>,
    pub applied: BTreeMap<(ServerId, Slot), SlotValue>,
    /// The violated rules about transitions (see `moments`).
    pub breaches: BTreeSet<&'static str>,
    pub stopped: bool,
}

impl State {
    /// The value of a proposal that was voted for.
    pub fn issued(&self, slot: Slot, ballot: Ballot) -> &SlotValue {
        let proposer = self.proposers.iter().find(|proposer| proposer.ballot == ballot);
        &proposer.expect("it issued what was voted for").issued[&slot]
    }

    /// The chosen values.
    pub fn chosen(&self) -> impl Iterator<Item = (Slot, Ballot, &SlotValue)> {
        self.chosen.iter().map(|(slot, ballot)| (*slot, *ballot, self.issued(*slot, *ballot)))
    }

    /// A vote has left its server.
    pub fn count(&mut self, server: ServerId, ballot: Ballot, slot: Slot) {
        self.votes.insert((server, ballot, slot));
        let mut tally = VoteTally::new();
        for (voter, voted, at) in &self.votes {
            if (*voted, *at) == (ballot, slot) {
                tally.add(*voter);
            }
        }
        let Some(proposer) = self.proposers.iter().find(|proposer| proposer.ballot == ballot) else { return };
        // Its own history knows the membership: it could not have proposed the slot otherwise (I11).
        if tally.is_majority_of(&proposer.configs.at(slot).voters()) {
            self.chosen.insert((slot, ballot));
        }
    }

    pub fn acceptor(&mut self, server: u16) -> &mut Shared<Acceptor> {
        self.acceptors.get_mut(&server).expect("a known acceptor")
    }
}
