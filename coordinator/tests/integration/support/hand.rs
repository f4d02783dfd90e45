//! Paxos engines driven by hand: a few servers, a queue as the network, maps as disks, and a clock that jumps
//! from event to event. It injects no faults by itself: a test blocks links, stops servers and stalls disks.
//! Random faults are the simulation's job.

#![allow(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use loggos_coordinator::paxos::ballot::{Ballot, EnsembleId, Incarnation, ServerId, Slot};
use loggos_coordinator::paxos::codec::decode_history;
use loggos_coordinator::paxos::engine::PaxosEngine;
use loggos_coordinator::paxos::event::{
    LeaderView, LedgerRecord, PaxosAction, PaxosActions, PaxosEvent, PaxosOptions, PaxosStatus, PaxosWrite,
    ReadId, RecoveredPaxosState, ServerIdentity, SnapshotMeta,
};
use loggos_coordinator::paxos::membership::{ConfigHistory, EnsembleConfig, EnsembleMember, EnsembleRole};
use loggos_coordinator::paxos::message::{Envelope, PaxosMessage};
use loggos_coordinator::paxos::monotonic_time::{ClockReadings, MonotonicTime};
use loggos_coordinator::paxos::planted_bugs::PlantedBugs;
use loggos_coordinator::paxos::value::SlotValue;
use loggos_protocol::ids::Timestamp;

/// A message takes this long, unless a test says otherwise.
const DELAY: Duration = Duration::from_millis(1);
/// A write takes this long.
const WRITE: Duration = Duration::from_micros(200);
/// More events than any test needs: one that doesn't come to rest fails here.
const EVENTS_LIMIT: usize = 2_000_000;

/// The values applied up to a slot, and the engine's snapshot head.
pub type Snapshot = (Slot, Vec<(Slot, SlotValue)>, Bytes);

/// The state that survives a crash.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    pub promised: Ballot,
    pub records: Vec<LedgerRecord>,
    pub chosen_upto: Slot,
    pub snapshot: Option<Snapshot>,
    pub uncertain_above: Option<Slot>,
}

impl Disk {
    fn take(&mut self, write: PaxosWrite) {
        self.promised = self.promised.max(write.promise.unwrap_or_default());
        self.records.extend(write.records);
        self.chosen_upto = self.chosen_upto.max(write.chosen_upto);
        if !write.uncertain {
            self.uncertain_above = None;
        }
    }
}

/// One server.
pub struct Node {
    pub engine: Option<PaxosEngine>,
    pub disk: Disk,
    pub incarnation: u64,
    /// Applied in this incarnation, after the snapshot that it started from.
    pub applied: Vec<(Slot, SlotValue)>,
    pub view: LeaderView,
    pub reads: BTreeMap<ReadId, bool>,
    /// The engine's other actions.
    pub other_actions: Vec<PaxosAction>,
    /// With whom it is connected.
    pub peers: BTreeSet<ServerId>,
    /// Its writes don't finish.
    pub stalled: bool,
    writes: Vec<PaxosWrite>,
    receiving: Vec<u8>,
    founding: ConfigHistory,
    /// The offset of its clock from the true time.
    pub clock_ahead: Duration,
}

/// A scheduled event.
enum Due {
    Deliver(Envelope),
    Written(ServerId, u64),
    Feed(ServerId, u64, PaxosEvent),
}

/// The servers and all between them.
pub struct Ensemble {
    pub options: PaxosOptions,
    pub mutations: PlantedBugs,
    pub at: MonotonicTime,
    pub nodes: BTreeMap<ServerId, Node>,
    queue: BTreeMap<(MonotonicTime, u64), Due>,
    sequence: u64,
    /// How long a message takes.
    pub delay: Duration,
    /// How much longer it takes on the bulk channel, so that heartbeats overtake it.
    pub bulk_delay: Duration,
    /// How long a write takes.
    pub write_time: Duration,
    /// Whether a server may find that the rules are broken: it ends then.
    pub may_stop: bool,
    /// Messages pass only between servers of which one names the other as its peer.
    pub peers_only: bool,
    /// Directed links that lose everything.
    pub blocked: BTreeSet<(ServerId, ServerId)>,
    /// Kinds of messages that are lost.
    pub lost: BTreeSet<&'static str>,
    /// Every message delivered, in order.
    pub trace: Vec<(MonotonicTime, Envelope)>,
}

pub fn id(n: u16) -> ServerId {
    ServerId::new(n)
}

pub fn member(n: u16, role: EnsembleRole) -> EnsembleMember {
    EnsembleMember {
        id: id(n),
        role,
        peer: format!("host{n}:2888"),
        bulk_port: 3888,
        client: format!("host{n}:2181"),
        zone: String::new(),
        token: 0,
        standing: Default::default(),
    }
}

pub fn entry(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

impl Ensemble {
    /// Servers 1 to `voters`, started.
    pub fn of(voters: u16) -> Self {
        Self::with(
            (1..=voters).map(|n| member(n, EnsembleRole::Voter)).collect(),
            PaxosOptions::default(),
            PlantedBugs::NONE,
        )
    }

    /// These members, started.
    pub fn with(members: Vec<EnsembleMember>, options: PaxosOptions, mutations: PlantedBugs) -> Self {
        let mut ensemble = Self {
            options,
            mutations,
            at: MonotonicTime::from_millis(1000),
            nodes: BTreeMap::new(),
            queue: BTreeMap::new(),
            sequence: 0,
            delay: DELAY,
            bulk_delay: Duration::ZERO,
            write_time: WRITE,
            may_stop: false,
            peers_only: false,
            blocked: BTreeSet::new(),
            lost: BTreeSet::new(),
            trace: Vec::new(),
        };
        let founding =
            ConfigHistory::founding(EnsembleConfig::founding(members.clone()), ensemble.options.alpha);
        for member in members {
            ensemble.add(member.id, founding.clone());
            ensemble.start(member.id);
        }
        ensemble
    }

    /// A server with an empty disk that knows this membership; not started.
    pub fn add(&mut self, server: ServerId, founding: ConfigHistory) {
        let node = Node {
            engine: None,
            disk: Disk::default(),
            incarnation: 0,
            applied: Vec::new(),
            view: LeaderView::default(),
            reads: BTreeMap::new(),
            other_actions: Vec::new(),
            peers: BTreeSet::new(),
            stalled: false,
            writes: Vec::new(),
            receiving: Vec::new(),
            founding,
            clock_ahead: Duration::ZERO,
        };
        self.nodes.insert(server, node);
    }

    pub fn start(&mut self, server: ServerId) {
        let (options, mutations) = (self.options.clone(), self.mutations);
        let node = self.nodes.get_mut(&server).unwrap();
        node.incarnation += 1;
        let snapshot = node.disk.snapshot.clone();
        let configs = match &snapshot {
            Some((_, _, bytes)) => decode_history(bytes.clone(), options.alpha).unwrap(),
            None => node.founding.clone(),
        };
        let recovered = RecoveredPaxosState {
            promised: node.disk.promised,
            records: node.disk.records.clone(),
            chosen_upto: node.disk.chosen_upto,
            snapshot: snapshot
                .as_ref()
                .map(|(slot, state, _)| SnapshotMeta { slot: *slot, bytes: size(state) }),
            configs,
            entry: Arc::clone(node.founding.latest().1),
            uncertain_above: node.disk.uncertain_above,
        };
        let identity = ServerIdentity {
            ensemble: EnsembleId::new(7),
            server,
            incarnation: Incarnation::new(node.incarnation),
        };
        node.applied = snapshot.map(|(_, state, _)| state).unwrap_or_default();
        node.view = LeaderView::default();
        node.writes.clear();
        node.receiving.clear();
        let seed = u64::from(server.raw()) * 1000 + node.incarnation;
        node.engine = Some(PaxosEngine::new(identity, recovered, options, mutations, seed));
        self.feed(server, PaxosEvent::Start);
    }

    /// Pulls the plug: what was not durable is gone.
    pub fn crash(&mut self, server: ServerId) {
        let node = self.nodes.get_mut(&server).unwrap();
        node.engine = None;
        node.writes.clear();
        node.stalled = false;
    }

    pub fn isolate(&mut self, server: ServerId) {
        let others: Vec<_> = self.nodes.keys().copied().filter(|other| *other != server).collect();
        for other in others {
            self.blocked.insert((server, other));
            self.blocked.insert((other, server));
        }
    }

    pub fn heal(&mut self) {
        self.blocked.clear();
        self.lost.clear();
    }

    pub fn feed(&mut self, server: ServerId, event: PaxosEvent) {
        let node = self.nodes.get_mut(&server).unwrap();
        let Some(engine) = &mut node.engine else { return };
        let at = self.at.after(node.clock_ahead);
        let now = ClockReadings { at, wall: Timestamp::new((at.as_micros() / 1000) as i64) };
        let mut actions = PaxosActions::new();
        engine.step(now, event, &mut actions);
        for action in actions.take() {
            self.perform(server, action);
        }
    }

    fn later(&mut self, after: Duration, due: Due) {
        self.sequence += 1;
        self.queue.insert((self.at.after(after), self.sequence), due);
    }

    fn are_linked(&self, one: ServerId, other: ServerId) -> bool {
        let calls = |from, to| self.nodes.get(&from).is_some_and(|node| node.peers.contains(&to));
        calls(one, other) || calls(other, one)
    }

    fn perform(&mut self, server: ServerId, action: PaxosAction) {
        if let PaxosAction::Send(envelope) = &action
            && self.peers_only
            && !self.are_linked(server, envelope.to)
        {
            return;
        }

        let node = self.nodes.get_mut(&server).unwrap();
        let incarnation = node.incarnation;
        match action {
            PaxosAction::Persist(write) => {
                node.writes.push(write);
                self.later(self.write_time, Due::Written(server, incarnation));
            }
            PaxosAction::Send(envelope) if envelope.message.is_bulk() => {
                self.later(self.delay + self.bulk_delay, Due::Deliver(envelope));
            }
            PaxosAction::Send(envelope) => self.later(self.delay, Due::Deliver(envelope)),
            PaxosAction::Peers(config) => {
                node.peers = config.members.iter().map(|member| member.id).collect();
                node.other_actions.push(PaxosAction::Peers(config));
            }
            PaxosAction::Apply { slot, value } => node.applied.push((slot, value)),
            PaxosAction::Leader(view) => node.view = view,
            PaxosAction::ReadReady(read) => assert!(node.reads.insert(read, true).is_none(), "two responses"),
            PaxosAction::ReadRejected(read) => {
                assert!(node.reads.insert(read, false).is_none(), "two responses")
            }
            PaxosAction::TakeSnapshot { slot, head } => {
                assert_eq!(node.applied.last().unwrap().0, slot);
                let bytes = size(&node.applied);
                node.disk.snapshot = Some((slot, node.applied.clone(), head));
                self.later(WRITE, Due::Feed(server, incarnation, PaxosEvent::SnapshotStored { slot, bytes }));
            }
            PaxosAction::Release { upto } => node.disk.records.retain(|record| record.slot() > upto),
            PaxosAction::SendSnapshotChunk { mut envelope } => {
                if let PaxosMessage::SnapChunk { offset, bytes, .. } = &mut envelope.message {
                    // Chunks of one byte say only how much there is; the state travels by reference below.
                    *bytes = Bytes::from(vec![0; (*offset < 3) as usize]);
                }
                self.later(self.delay, Due::Deliver(envelope));
            }
            PaxosAction::StoreSnapshotChunk { slot, offset, .. } => {
                let event = if offset < 2 {
                    PaxosEvent::SnapshotChunkStored { slot, offset: offset + 1 }
                } else {
                    let whole = self.nodes.values().find_map(|other| match &other.disk.snapshot {
                        Some(snapshot) if snapshot.0 == slot => Some(snapshot.clone()),
                        _ => None,
                    });
                    let (slot, state, head) = whole.unwrap();
                    let bytes = size(&state);
                    self.nodes.get_mut(&server).unwrap().disk.snapshot = Some((slot, state, head.clone()));
                    PaxosEvent::SnapshotReceived { slot, bytes, head }
                };
                self.later(WRITE, Due::Feed(server, incarnation, event));
            }
            PaxosAction::Restore { slot } => {
                let (stored, state, _) = node.disk.snapshot.clone().unwrap();
                assert_eq!(stored, slot);
                node.applied = state;
                node.other_actions.push(PaxosAction::Restore { slot });
            }
            PaxosAction::Stop(violation) if self.may_stop => {
                node.engine = None;
                node.other_actions.push(PaxosAction::Stop(violation));
            }
            PaxosAction::Stop(violation) => panic!("server {server} stopped: {violation}"),
            other => node.other_actions.push(other),
        }
    }

    /// Runs for `span`.
    pub fn run(&mut self, span: Duration) {
        let end = self.at.after(span);
        for _ in 0..EVENTS_LIMIT {
            let deadline = |node: &Node| {
                let own = node.engine.as_ref().map_or(MonotonicTime::NEVER, PaxosEngine::next_deadline);
                if own == MonotonicTime::NEVER {
                    own
                } else {
                    MonotonicTime::from_micros(
                        own.as_micros().saturating_sub(node.clock_ahead.as_micros() as u64),
                    )
                }
            };
            let tick = self.nodes.iter().map(|(server, node)| (deadline(node), *server)).min();
            let due = self.queue.keys().next().map(|(at, _)| *at).unwrap_or(MonotonicTime::NEVER);
            let (tick_at, server) = tick.unwrap();
            let next = tick_at.min(due);
            if next > end {
                self.at = end;
                return;
            }
            self.at = self.at.max(next);
            if due <= tick_at {
                let (_, due) = self.queue.pop_first().unwrap();
                self.happen(due);
            } else {
                self.feed(server, PaxosEvent::Tick);
            }
        }
        panic!("it does not come to rest");
    }

    fn happen(&mut self, due: Due) {
        match due {
            Due::Deliver(envelope) => {
                let lost = self.blocked.contains(&(envelope.from, envelope.to))
                    || self.lost.contains(envelope.message.name());
                if !lost && self.nodes.get(&envelope.to).is_some_and(|node| node.engine.is_some()) {
                    self.trace.push((self.at, envelope.clone()));
                    self.feed(envelope.to, PaxosEvent::Received(envelope));
                }
            }
            Due::Written(server, incarnation) => {
                let node = self.nodes.get_mut(&server).unwrap();
                if node.incarnation == incarnation
                    && node.engine.is_some()
                    && !node.stalled
                    && !node.writes.is_empty()
                {
                    let write = node.writes.remove(0);
                    let ticket = write.ticket;
                    node.disk.take(write);
                    self.feed(server, PaxosEvent::Persisted(ticket));
                }
            }
            Due::Feed(server, incarnation, event) => {
                if self.nodes[&server].incarnation == incarnation {
                    self.feed(server, event);
                }
            }
        }
    }

    /// Lets a stalled disk go on.
    pub fn unstall(&mut self, server: ServerId) {
        let node = self.nodes.get_mut(&server).unwrap();
        node.stalled = false;
        let (waiting, incarnation) = (node.writes.len(), node.incarnation);
        for _ in 0..waiting {
            self.later(WRITE, Due::Written(server, incarnation));
        }
    }

    /// Runs until `done`, at most for ten virtual seconds.
    pub fn until(&mut self, what: &str, done: impl Fn(&Self) -> bool) {
        for _ in 0..10_000 {
            if done(self) {
                return;
            }
            self.run(Duration::from_millis(1));
        }
        panic!("never: {what}");
    }

    /// The leader that may serve reads, if there is one.
    pub fn leader(&self) -> Option<ServerId> {
        let leads = |(_, node): &(&ServerId, &Node)| node.engine.is_some() && node.view.leading;
        self.nodes.iter().filter(leads).max_by_key(|(_, node)| node.view.ballot).map(|(server, _)| *server)
    }

    pub fn elect(&mut self) -> ServerId {
        self.until("a leader", |ensemble| ensemble.leader().is_some());
        self.leader().unwrap()
    }

    /// Makes `server` the leader.
    pub fn elect_this(&mut self, server: ServerId) {
        let leader = self.elect();
        if leader != server {
            self.run(Duration::from_millis(200));
            self.feed(leader, PaxosEvent::Transfer(Some(server)));
            self.until("the expected leader", |ensemble| ensemble.leader() == Some(server));
        }
    }

    pub fn propose(&mut self, server: ServerId, text: &str) {
        self.feed(server, PaxosEvent::Propose(vec![entry(text)]));
    }

    pub fn status(&self, server: ServerId) -> PaxosStatus {
        self.nodes[&server].engine.as_ref().unwrap().status()
    }

    /// The entries that `server` has applied, in order.
    pub fn entries(&self, server: ServerId) -> Vec<String> {
        let batches = self.nodes[&server].applied.iter().filter_map(|(_, value)| match value {
            SlotValue::Batch(batch) => Some(batch.entries.iter()),
            _ => None,
        });
        batches.flatten().map(|entry| String::from_utf8(entry.to_vec()).unwrap()).collect()
    }

    /// I8: what was applied anywhere is a prefix of what was applied elsewhere, without gaps.
    pub fn check(&self) {
        for one in self.nodes.values() {
            for (n, (slot, _)) in one.applied.iter().enumerate() {
                assert_eq!(slot.raw(), n as u64 + 1, "a gap");
            }
            for other in self.nodes.values() {
                let both = one.applied.len().min(other.applied.len());
                assert_eq!(one.applied[..both], other.applied[..both]);
            }
        }
    }
}

fn size(state: &[(Slot, SlotValue)]) -> u64 {
    state.len() as u64
}
