//! The model of a follower that forms a majority with its leader. Every server is a whole engine, and server
//! 1 leads. A write, a read and another server's candidacy begin at any time, and messages arrive in any
//! order or never.
//!
//! It needs no crashes, because a value counts as chosen only while a majority's disks hold it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use loggos_coordinator::paxos::ballot::{Ballot, EnsembleId, Incarnation, ServerId, Slot};
use loggos_coordinator::paxos::engine::PaxosEngine;
use loggos_coordinator::paxos::event::{
    LedgerRecord, PaxosAction, PaxosActions, PaxosEvent, PaxosWrite, ReadId, RecoveredPaxosState,
    ServerIdentity,
};
use loggos_coordinator::paxos::membership::{ConfigHistory, EnsembleConfig, EnsembleRole, has_live_majority};
use loggos_coordinator::paxos::message::{Envelope, PaxosMessage};
use loggos_coordinator::paxos::monotonic_time::{ClockReadings, MonotonicTime};
use loggos_coordinator::paxos::planted_bugs::PlantedBugs;
use loggos_coordinator::paxos::value::SlotValue;
use stateright::{Model, Property};

use crate::ensemble::{Ensemble, NOW, member};
use crate::properties::I8;
use crate::state::{Disk, Shared};

pub const I16: &str = "I16: a read sees all that was applied anywhere before it began";

pub const AHEAD: &str = "a follower applies the write before its leader";
pub const WRITTEN: &str = "the writer applies its write";
pub const SERVED: &str = "the read is served";
pub const DEPOSED: &str = "two servers believe that they lead";

const LEADER: u16 = 1;
/// The fixed time after the start. Every election timeout has passed, but only the leader gets a tick.
const LATER: ClockReadings = ClockReadings { at: MonotonicTime::from_millis(2_000_000), wall: NOW.wall };

/// The model's parameters.
#[derive(Clone, Debug)]
pub struct Pairs {
    /// The roles of the servers from 1 on.
    pub roles: Vec<EnsembleRole>,
    /// The server whose client writes once.
    pub writer: Option<u16>,
    /// The server whose client reads once.
    pub reader: Option<u16>,
    /// A server that may begin phase 1, unknown to the leader.
    pub challenger: Option<u16>,
    /// The links that lose everything, each with its lower id first.
    pub cut: Vec<(u16, u16)>,
    /// Writes take time; otherwise they are durable at once.
    pub slow_disks: bool,
    pub mutations: PlantedBugs,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Server {
    engine: PaxosEngine,
    disk: Disk,
    writes: VecDeque<PaxosWrite>,
    /// The values of the slots from 1 on.
    applied: Vec<SlotValue>,
}

impl Server {
    fn has_written(&self) -> bool {
        self.applied.iter().any(|value| matches!(value, SlotValue::Batch(_)))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Read {
    Unsent,
    /// It must see this many slots.
    Waiting(usize),
    Fresh,
    Stale,
    Rejected,
}

#[derive(Clone, Debug, PartialEq, Hash)]
pub struct State {
    servers: BTreeMap<u16, Shared<Server>>,
    /// The messages in flight, by their hash.
    network: BTreeMap<u64, Shared<Envelope>>,
    is_write_sent: bool,
    read: Read,
    stopped: bool,
}

impl State {
    fn server(&mut self, server: u16) -> &mut Shared<Server> {
        self.servers.get_mut(&server).expect("a known server")
    }

    fn send(&mut self, envelope: Envelope) {
        let envelope = Shared::new(envelope);
        self.network.insert(envelope.digest, envelope);
    }
}

/// A transition of the model.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    Write(u16),
    Read(u16),
    Deliver(u64),
    /// The oldest write of a server is durable.
    Persist(u16),
}

impl Pairs {
    /// Three voters with instant disks, and a write and a read at follower 2.
    pub fn new() -> Self {
        Self {
            roles: vec![EnsembleRole::Voter; 3],
            writer: Some(2),
            reader: Some(2),
            challenger: None,
            cut: Vec::new(),
            slow_disks: false,
            mutations: PlantedBugs::NONE,
        }
    }

    fn config(&self) -> EnsembleConfig {
        EnsembleConfig::founding((1..).zip(&self.roles).map(|(id, role)| member(id, *role)).collect())
    }

    fn new_server(&self, server: ServerId) -> Server {
        let options = Ensemble::new(3).options();
        let recovered = RecoveredPaxosState {
            promised: Ballot::NONE,
            records: Vec::new(),
            chosen_upto: Slot::ZERO,
            snapshot: None,
            configs: ConfigHistory::founding(self.config(), options.alpha),
            entry: Arc::new(self.config()),
            uncertain_above: None,
        };
        let identity =
            ServerIdentity { ensemble: EnsembleId::new(1), server, incarnation: Incarnation::new(1) };
        let engine = PaxosEngine::new(identity, recovered, options, self.mutations, 0);
        Server { engine, disk: Disk::default(), writes: VecDeque::new(), applied: Vec::new() }
    }

    /// Feeds an event to a server, and performs its actions.
    fn feed(&self, state: &mut State, server: u16, event: PaxosEvent) {
        let now = if event == PaxosEvent::Start { NOW } else { LATER };
        let mut actions = PaxosActions::new();
        state.server(server).change(|one| one.engine.step(now, event, &mut actions));

        for action in actions.take() {
            match action {
                PaxosAction::Persist(write) => state.server(server).change(|one| one.writes.push_back(write)),
                PaxosAction::Send(envelope) => state.send(envelope),
                PaxosAction::Apply { value, .. } => {
                    state.server(server).change(|one| one.applied.push(value))
                }
                PaxosAction::ReadReady(_) => {
                    let seen = state.servers[&server].applied.len();
                    let is_fresh = matches!(state.read, Read::Waiting(needed) if needed <= seen);
                    state.read = if is_fresh { Read::Fresh } else { Read::Stale };
                }
                PaxosAction::ReadRejected(_) => state.read = Read::Rejected,
                PaxosAction::Stop(_) => state.stopped = true,
                _ => {}
            }
        }

        if !self.slow_disks {
            self.persist(state, server);
        }
    }

    /// Completes a server's oldest write, if it has one.
    fn persist(&self, state: &mut State, server: u16) {
        let Some(write) = state.servers[&server].writes.front().cloned() else { return };
        let ticket = write.ticket;
        state.server(server).change(|one| {
            one.writes.pop_front();
            one.disk.take(write);
        });
        self.feed(state, server, PaxosEvent::Persisted(ticket));
    }

    fn deliver(&self, state: &mut State, envelope: &Envelope) {
        self.feed(state, envelope.to.raw(), PaxosEvent::Received(envelope.clone()));
    }

    fn deliver_all(&self, state: &mut State) {
        while let Some((_, envelope)) = state.network.pop_first() {
            self.deliver(state, &envelope);
        }
    }

    /// Whether a message is lost during the search. A catch-up would only repeat what its source has applied.
    fn is_lost(&self, envelope: &Envelope) -> bool {
        let (from, to) = (envelope.from.raw(), envelope.to.raw());
        let is_cut = self.cut.contains(&(from.min(to), from.max(to)));
        let is_challenge = matches!(envelope.message, PaxosMessage::TransferNow { .. });
        envelope.message.is_bulk() || (is_cut && !is_challenge)
    }

    /// Whether a majority's disks hold votes of one ballot for `value` in `slot`.
    fn is_chosen(&self, state: &State, slot: Slot, value: &SlotValue) -> bool {
        let mut voters: BTreeMap<Ballot, BTreeSet<ServerId>> = BTreeMap::new();
        for (server, one) in &state.servers {
            for record in one.disk.records.iter().filter(|record| record.slot() == slot) {
                if let LedgerRecord::Accepted { ballot, value: voted, .. } = record
                    && voted == value
                {
                    voters.entry(*ballot).or_default().insert(ServerId::new(*server));
                }
            }
        }

        let config = self.config();
        voters.values().any(|voters| has_live_majority(&config, voters))
    }
}

impl Model for Pairs {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let ids: Vec<ServerId> = self.config().members.iter().map(|member| member.id).collect();
        let mut state = State {
            servers: ids.iter().map(|id| (id.raw(), Shared::new(self.new_server(*id)))).collect(),
            network: BTreeMap::new(),
            is_write_sent: false,
            read: Read::Unsent,
            stopped: false,
        };

        let instant = Self { slow_disks: false, ..self.clone() };
        for id in ids {
            instant.feed(&mut state, id.raw(), PaxosEvent::Start);
        }
        instant.deliver_all(&mut state);
        instant.feed(&mut state, LEADER, PaxosEvent::Tick);
        instant.deliver_all(&mut state);

        let leader = state.servers[&LEADER].engine.status();
        assert!(leader.leader.leading, "server 1 leads");
        if let Some(challenger) = self.challenger {
            // The leader never sent this. It stands for the challenger's election timeout.
            state.send(Envelope {
                ensemble: leader.identity.ensemble,
                from: leader.identity.server,
                from_incarnation: leader.identity.incarnation,
                to: ServerId::new(challenger),
                to_incarnation: Incarnation::UNKNOWN,
                config_slot: Slot::ZERO,
                message: PaxosMessage::TransferNow { ballot: leader.promised },
            });
        }
        vec![state]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        if !state.is_write_sent {
            steps.extend(self.writer.map(Step::Write));
        }
        if state.read == Read::Unsent {
            steps.extend(self.reader.map(Step::Read));
        }

        steps.extend(state.network.keys().copied().map(Step::Deliver));
        let writing = state.servers.iter().filter(|(_, one)| !one.writes.is_empty());
        steps.extend(writing.map(|(server, _)| Step::Persist(*server)));
    }

    fn next_state(&self, last: &State, step: Step) -> Option<State> {
        let mut state = last.clone();
        match step {
            Step::Write(writer) => {
                state.is_write_sent = true;
                self.feed(&mut state, writer, PaxosEvent::Propose(vec!["entry".into()]));
            }
            Step::Read(reader) => {
                let needed = state.servers.values().map(|one| one.applied.len()).max()?;
                state.read = Read::Waiting(needed);
                self.feed(&mut state, reader, PaxosEvent::Read(ReadId(1)));
            }
            Step::Deliver(message) => {
                let envelope = state.network.remove(&message)?;
                self.deliver(&mut state, &envelope);
            }
            Step::Persist(server) => self.persist(&mut state, server),
        }

        state.network.retain(|_, envelope| !self.is_lost(envelope));
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(I8, |model: &Self, state: &State| {
                let mut applied = state.servers.values().flat_map(|one| (1..).zip(&one.applied));
                applied.all(|(slot, value)| model.is_chosen(state, Slot::new(slot), value))
            }),
            Property::always(I16, |_, state: &State| state.read != Read::Stale),
            Property::always("no server detects a safety violation", |_, state: &State| !state.stopped),
            Property::sometimes(AHEAD, |_, state: &State| {
                !state.servers[&LEADER].has_written() && state.servers.values().any(|one| one.has_written())
            }),
            Property::sometimes(WRITTEN, |model: &Self, state: &State| {
                model.writer.is_some_and(|writer| state.servers[&writer].has_written())
            }),
            Property::sometimes(SERVED, |_, state: &State| state.read == Read::Fresh),
            Property::sometimes(DEPOSED, |_, state: &State| {
                state.servers.values().filter(|one| one.engine.leads_since().is_some()).count() == 2
            }),
        ]
    }
}
