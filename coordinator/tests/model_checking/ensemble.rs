//! The consensus model: real engines as acceptors, real promises and tallies in the proposers, and a network
//! that delivers in any order, not at all, or twice.
//!
//! A response reaches its proposer at once or never. That loses no behaviour that matters: a proposer acts on
//! its responses only when it proposes or announces, which may be at any later time.
//!
//! The engines' clock is fixed and leases have no length, so that only messages, disks and crashes move them.
//! Sent messages, issued proposals and applied values are recorded beside the state, for the properties.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use loggos_coordinator::paxos::ballot::{Ballot, EnsembleId, Incarnation, ServerId, Slot};
use loggos_coordinator::paxos::event::{PaxosEvent, PaxosOptions};
use loggos_coordinator::paxos::membership::{ConfigHistory, EnsembleConfig, EnsembleMember, EnsembleRole};
use loggos_coordinator::paxos::message::{Envelope, Heartbeat, PaxosMessage};
use loggos_coordinator::paxos::monotonic_time::{ClockReadings, MonotonicTime};
use loggos_coordinator::paxos::planted_bugs::{PlantedBug, PlantedBugs};
use loggos_coordinator::paxos::value::SlotValue;
use loggos_coordinator::paxos::value_choice::{Promises, ValueConstraint};
use loggos_protocol::ids::Timestamp;
use stateright::{Model, Property};

use crate::properties;
use crate::script::Scene;
use crate::state::{Acceptor, Disk, Proposer, Shared, State};

/// The engines' clock is fixed.
pub const NOW: ClockReadings = ClockReadings { at: MonotonicTime::from_millis(1), wall: Timestamp::new(1) };
/// Proposers are numbered from here, apart from the acceptors.
pub const PROPOSERS: u16 = 100;

/// The model's parameters.
#[derive(Clone, Debug)]
pub struct Ensemble {
    pub acceptors: u16,
    /// The rounds of the proposers, one each.
    pub rounds: Vec<u64>,
    /// The number of proposers that begin with the promises of all acceptors.
    pub led: usize,
    /// Slots that anything is proposed in.
    pub slots: u64,
    pub alpha: u64,
    /// How far beyond its chosen prefix a proposer goes. Beyond alpha it may not know the voters.
    pub window: u64,
    /// A membership that the first proposer proposes in the first slot.
    pub next_config: Option<Vec<u16>>,
    /// Writes take time, so that a crash can lose them; otherwise they are durable at once.
    pub slow_disks: bool,
    pub crashes: u32,
    /// A crash may corrupt the records above a slot.
    pub corruption: bool,
    /// A crash may take the whole disk.
    pub disk_loss: bool,
    pub duplicates: u32,
    /// The proposer that announces what is chosen, if any.
    pub announces: Option<usize>,
    pub mutations: PlantedBugs,
    /// Done before the search begins.
    pub script: Vec<Scene>,
}

impl Ensemble {
    /// Two proposers, nothing special.
    pub fn new(acceptors: u16) -> Self {
        Self {
            acceptors,
            rounds: vec![1, 2],
            led: 0,
            slots: 1,
            alpha: 64,
            window: 64,
            next_config: None,
            slow_disks: false,
            crashes: 0,
            corruption: false,
            disk_loss: false,
            duplicates: 0,
            announces: None,
            mutations: PlantedBugs::NONE,
            script: Vec::new(),
        }
    }

    pub fn options(&self) -> PaxosOptions {
        PaxosOptions {
            lease: Duration::ZERO,
            election_min: Duration::from_secs(1000),
            election_max: Duration::from_secs(1000),
            announce_after: Duration::ZERO,
            round_trip_max: Duration::ZERO,
            alpha: self.alpha,
            ..PaxosOptions::default()
        }
    }

    pub fn founding(&self) -> ConfigHistory {
        ConfigHistory::founding(
            config(&(1..=3.max(self.acceptors)).collect::<Vec<_>>()[..self.voters()]),
            self.alpha,
        )
    }

    fn voters(&self) -> usize {
        // With a change ahead the last acceptor is the newcomer.
        usize::from(self.acceptors) - usize::from(self.next_config.is_some())
    }
}

/// A member without addresses.
pub fn member(id: u16, role: EnsembleRole) -> EnsembleMember {
    EnsembleMember {
        id: ServerId::new(id),
        role,
        peer: String::new(),
        bulk_port: 0,
        client: String::new(),
        zone: String::new(),
        token: 0,
        standing: Default::default(),
    }
}

/// A membership of these voters.
fn config(voters: &[u16]) -> EnsembleConfig {
    EnsembleConfig::founding(voters.iter().map(|id| member(*id, EnsembleRole::Voter)).collect())
}

/// A transition of the model.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    /// A proposer sends its prepares.
    Prepare(usize),
    /// A proposer proposes in a slot.
    Propose(usize, u64),
    /// A proposer announces its chosen prefix.
    Announce(usize),
    /// A message arrives. With `again`, a duplicate stays in flight.
    Deliver { message: u64, again: bool, delivered: bool },
    /// The oldest write of an acceptor is durable; what was held back for it may be lost.
    Persist { acceptor: u16, delivered: bool },
    /// An acceptor restarts; writes not yet durable are lost, and with corruption the records above a slot.
    Crash { acceptor: u16, corrupt_above: Option<u64> },
    /// An acceptor's disk is gone.
    LoseDisk(u16),
    /// It votes again under its old identity.
    Rejoin(u16),
}

impl Ensemble {
    fn send(state: &mut State, proposer: usize, to: u16, message: PaxosMessage) {
        let envelope = Envelope {
            ensemble: EnsembleId::new(1),
            from: state.proposers[proposer].id(),
            from_incarnation: Incarnation::new(1),
            to: ServerId::new(to),
            to_incarnation: Incarnation::UNKNOWN,
            config_slot: Slot::ZERO,
            message,
        };
        let envelope = Shared::new(envelope);
        state.network.insert(envelope.digest, envelope);
    }

    /// The value that the proposer may propose in `slot` now.
    fn proposal(&self, state: &State, number: usize, slot: Slot) -> Option<SlotValue> {
        let proposer = &state.proposers[number];
        let in_order = proposer.issued.keys().next_back().map_or(Slot::FIRST, |last| last.next()) == slot;
        if !in_order || slot.since(proposer.chosen_upto()) > self.window {
            return None;
        }
        let voters = proposer.configs.at(slot).voters();
        // Phase 1 comes first: a proposer needs the promises of a majority of the first open slot's voters.
        if !proposer.promises.is_majority_of(&proposer.configs.at(Slot::FIRST).voters()) {
            return None;
        }
        match proposer.promises.find(slot, &voters) {
            ValueConstraint::Unknown => None,
            ValueConstraint::Bound(value) => Some(value),
            ValueConstraint::Free if slot <= proposer.promises.highest_reported() => Some(SlotValue::Noop),
            ValueConstraint::Free => match &self.next_config {
                Some(voters) if slot == Slot::FIRST && number == 0 => {
                    Some(SlotValue::Config { config: Arc::new(config(voters)), time: Timestamp::new(0) })
                }
                _ => Some(own_value(number)),
            },
        }
    }

    /// A response has reached its proposer.
    pub fn promise_or_vote(&self, state: &mut State, envelope: &Envelope) {
        let Some(proposer) = state.proposers.iter_mut().find(|proposer| proposer.id() == envelope.to) else {
            return;
        };
        match &envelope.message {
            PaxosMessage::Promise(promise) => {
                proposer.change(|proposer| proposer.promises.add(envelope.from, promise.clone()));
            }
            // Without announcements and changes nothing depends on what a proposer knows to be chosen.
            PaxosMessage::Accepted { ballot, slots }
                if *ballot == proposer.ballot && (self.announces.is_some() || self.slots > 1) =>
            {
                proposer.change(|proposer| proposer.count(envelope.from, slots));
            }
            _ => {}
        }
    }
}

fn own_value(number: usize) -> SlotValue {
    SlotValue::batch(Timestamp::new(0), vec![Bytes::from(vec![number as u8])])
}

/// Whether an entry is a proposer's own.
pub fn is_own_entry(entry: &Bytes, proposers: usize) -> bool {
    entry.len() == 1 && usize::from(entry[0]) < proposers
}

impl Model for Ensemble {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let mut state = State {
            acceptors: BTreeMap::new(),
            proposers: Vec::new(),
            network: BTreeMap::new(),
            chosen: BTreeSet::new(),
            breaches: BTreeSet::new(),
            crashes: 0,
            duplicates: 0,
            votes: BTreeSet::new(),
            promised: BTreeMap::new(),
            applied: BTreeMap::new(),
            stopped: false,
        };
        for server in 1..=self.acceptors {
            let mut acceptor = Acceptor {
                engine: None,
                disk: Disk::default(),
                writes: VecDeque::new(),
                incarnation: 0,
                chosen_before_loss: None,
            };
            self.start(server, &mut acceptor);
            state.acceptors.insert(server, Shared::new(acceptor));
        }
        for (number, round) in self.rounds.iter().enumerate() {
            let ballot = Ballot::of(*round, ServerId::new(PROPOSERS + number as u16));
            state.proposers.push(Shared::new(Proposer {
                ballot,
                prepared: false,
                promises: Promises::new(ballot, Slot::FIRST, self.mutations),
                issued: BTreeMap::new(),
                tallies: BTreeMap::new(),
                chosen: BTreeMap::new(),
                configs: self.founding(),
                announced: Slot::ZERO,
            }));
        }
        for number in 0..self.led {
            state = self.next_state(&state, Step::Prepare(number)).expect("it prepares");
            state = self.deliver_all(state);
        }
        vec![self.play(state, &self.script)]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        for (number, proposer) in state.proposers.iter().enumerate() {
            if !proposer.prepared {
                steps.push(Step::Prepare(number));
            }
            let next = proposer.issued.keys().next_back().map_or(1, |last| last.raw() + 1);
            if next <= self.slots && self.proposal(state, number, Slot::new(next)).is_some() {
                steps.push(Step::Propose(number, next));
            }
            if self.announces == Some(number) && proposer.chosen_upto() > proposer.announced {
                steps.push(Step::Announce(number));
            }
        }
        for (message, envelope) in &state.network {
            let message = *message;
            let prepare = matches!(envelope.message, PaxosMessage::Prepare { .. });
            for delivered in [true, false] {
                // Votes count whether or not their proposer receives them, and slow disks respond later.
                if delivered || (prepare && !self.slow_disks) {
                    steps.push(Step::Deliver { message, again: false, delivered });
                    if state.duplicates < self.duplicates {
                        steps.push(Step::Deliver { message, again: true, delivered });
                    }
                }
            }
        }
        for (server, acceptor) in &state.acceptors {
            if !acceptor.writes.is_empty() {
                steps.push(Step::Persist { acceptor: *server, delivered: true });
                if acceptor.writes[0].promise.is_some() {
                    steps.push(Step::Persist { acceptor: *server, delivered: false });
                }
            }
            if acceptor.engine.is_some() && state.crashes < self.crashes {
                if !acceptor.writes.is_empty() {
                    steps.push(Step::Crash { acceptor: *server, corrupt_above: None });
                }
                if self.corruption && !acceptor.disk.records.is_empty() {
                    steps.push(Step::Crash { acceptor: *server, corrupt_above: Some(0) });
                }
                if self.disk_loss {
                    steps.push(Step::LoseDisk(*server));
                }
            }
            if acceptor.engine.is_none() && self.mutations.has(PlantedBug::RejoinAfterOneInstance) {
                steps.push(Step::Rejoin(*server));
            }
        }
    }

    fn next_state(&self, last: &State, step: Step) -> Option<State> {
        let mut state = last.clone();
        match step {
            Step::Prepare(number) => {
                let proposer = &mut state.proposers[number];
                proposer.change(|proposer| proposer.prepared = true);
                let message = PaxosMessage::Prepare {
                    ballot: proposer.ballot,
                    from_slot: Slot::FIRST,
                    released: Ballot::NONE,
                };
                for to in 1..=self.acceptors {
                    Self::send(&mut state, number, to, message.clone());
                }
            }
            Step::Propose(number, raw) => {
                let slot = Slot::new(raw);
                let value = self.proposal(&state, number, slot)?;
                state.judge_proposal(number, slot, &value);
                let proposer = &mut state.proposers[number];
                proposer.change(|proposer| proposer.issued.insert(slot, value.clone()));
                let (ballot, chosen_upto) = (proposer.ballot, Slot::ZERO);
                let voters = proposer.configs.at(slot).voters();
                for to in voters {
                    let message = PaxosMessage::Accept { ballot, slot, value: value.clone(), chosen_upto };
                    Self::send(&mut state, number, to.raw(), message);
                }
            }
            Step::Announce(number) => {
                let proposer = &mut state.proposers[number];
                let chosen_upto = proposer.chosen_upto();
                proposer.change(|proposer| proposer.announced = chosen_upto);
                let heartbeat = Heartbeat {
                    ballot: proposer.ballot,
                    chosen_upto,
                    round: 1,
                    last_proposed: Slot::ZERO,
                    touches: 0,
                    released: false,
                    clock: NOW.at,
                    verdict: Default::default(),
                };
                for to in 1..=self.acceptors {
                    Self::send(&mut state, number, to, PaxosMessage::Heartbeat(heartbeat.clone()));
                }
            }
            Step::Deliver { message, again, delivered } => {
                let envelope = Envelope::clone(state.network.get(&message)?);
                if again {
                    state.duplicates += 1;
                } else {
                    state.network.remove(&message);
                }
                let server = envelope.to.raw();
                self.feed(&mut state, server, PaxosEvent::Received(envelope), delivered);
            }
            Step::Persist { acceptor: server, delivered } => {
                let ticket = state.acceptor(server).change(|acceptor| {
                    let write = acceptor.writes.pop_front()?;
                    let ticket = write.ticket;
                    acceptor.disk.take(write);
                    Some(ticket)
                })?;
                self.feed(&mut state, server, PaxosEvent::Persisted(ticket), delivered);
            }
            Step::Crash { acceptor, corrupt_above } => {
                state.crashes += 1;
                self.crash(&mut state, acceptor, corrupt_above);
            }
            Step::LoseDisk(server) => {
                state.crashes += 1;
                let chosen = state.chosen.iter().map(|(slot, _)| *slot).collect();
                state.acceptor(server).change(|acceptor| {
                    acceptor.engine = None;
                    acceptor.disk = Disk::default();
                    acceptor.writes.clear();
                    acceptor.chosen_before_loss = Some(chosen);
                });
                // Its promise is lost with its disk, so it is no longer checked.
                state.promised.remove(&ServerId::new(server));
            }
            Step::Rejoin(server) => {
                // The published shortcut: one instance, started and completed after the rebuild began.
                let before = state.acceptors[&server].chosen_before_loss.as_ref()?;
                if state.chosen.iter().all(|(slot, _)| before.contains(slot)) {
                    return None;
                }
                let actions = state.acceptor(server).change(|acceptor| self.start(server, acceptor));
                self.perform(&mut state, server, actions, true);
            }
        }
        (state != *last).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        properties::all()
    }
}
