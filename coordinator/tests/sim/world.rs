//! The world: one thread, one seed, virtual time. Servers, disks, links, clients and faults are events in one
//! queue; the same seed gives the same run.

mod disks;
mod links;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use loggos_coordinator::paxos::ballot::{Incarnation, ServerId, Slot};
use loggos_coordinator::paxos::codec;
use loggos_coordinator::paxos::digests::StateDigest;
use loggos_coordinator::paxos::event::{PaxosAction, PaxosActions, PaxosEvent, PaxosStatus};
use loggos_coordinator::paxos::membership::{EnsembleConfig, EnsembleMember, EnsembleRole};
use loggos_coordinator::paxos::message::Envelope;
use loggos_coordinator::paxos::monotonic_time::MonotonicTime;
use loggos_coordinator::tree::TreeCommand;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::clocks::{Clock, True};
use crate::coverage::Seen;
use crate::disk::{Blob, Torn};
use crate::facts::{Facts, Lease, Observation};
use crate::faults::Operator;
use crate::host::{Output, ToClient, ToServer};
use crate::invariants::{Broken, DIGESTS_EVERY};
use crate::judge::Judge;
use crate::network::Network;
use crate::plan::Plan;
use crate::replica::{ClientId, ConnectionFence, Effect};
use crate::server::Server;
use crate::workload::Workload;

/// The interval of a host's timer.
const HOST_TICK: True = 50_000;
/// The delay between a client and a server.
const CLIENT_DELAY: True = 200;

/// A scheduled event.
#[derive(Debug)]
pub enum SimEvent {
    /// A message arrives, with its serial number among all messages sent.
    Deliver(Box<Envelope>, u64),
    /// An engine's deadline.
    Wake(ServerId, Incarnation),
    /// A group of writes is durable.
    DiskDone(ServerId, Incarnation),
    /// A snapshot taken here is durable.
    SnapshotDone(ServerId, Incarnation, Slot, Blob),
    /// A received piece of a snapshot is stored.
    ChunkDone(ServerId, Incarnation, Chunk),
    /// A host's timer.
    Tick(ServerId, Incarnation),
    /// A process begins.
    Restart(ServerId),
    /// A paused process goes on.
    Resume(ServerId),
    /// A client does something.
    Act(ClientId),
    /// A client's message arrives.
    ToServer(ServerId, ToServer),
    /// A server's message to a client arrives.
    ToClient(ClientId, ConnectionFence, ToClient),
    /// Something fails.
    Fault,
    /// A machine sends a join request.
    RequestJoin(u64),
}

/// A piece of a snapshot.
#[derive(Clone, Debug)]
pub struct Chunk {
    slot: Slot,
    offset: u64,
    total: u64,
    bytes: bytes::Bytes,
}

/// The whole simulation.
pub struct World {
    /// The parameters of this run.
    pub plan: Plan,
    /// The seeded randomness.
    pub rng: SmallRng,
    /// Facts and rules.
    pub judge: Judge,
    /// All servers that ever existed.
    pub servers: BTreeMap<ServerId, Server>,
    /// The links.
    pub network: Network,
    /// The clients.
    pub workload: Workload,
    /// The source of membership changes.
    pub operator: Operator,
    /// Whether faults still happen.
    pub failing: bool,
    founding: EnsembleConfig,
    queue: BTreeMap<(True, u64), SimEvent>,
    order: u64,
}

/// The result of a step.
pub type Step = Result<(), Broken>;

impl World {
    /// A world as the plan says, before its first moment.
    pub fn new(plan: Plan, seed: u64, trace: bool) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed ^ 0x5eed);
        let count = plan.founders + u16::from(plan.witness);
        let member = |n: u16| EnsembleMember {
            id: ServerId::new(n),
            role: if n > plan.founders { EnsembleRole::Witness } else { EnsembleRole::Voter },
            peer: format!("host{n}:2888"),
            bulk_port: 2889,
            client: format!("host{n}:2181"),
            zone: String::new(),
            token: 0,
            standing: Default::default(),
        };
        let founding = EnsembleConfig::founding((1..=count).map(member).collect());
        let mut facts = Facts::new(founding.clone(), plan.options.alpha, plan.options.lease);
        facts.clocks_bounded = !plan.wild_clocks;
        let workload = Workload::new(plan.clients, plan.readers, &mut rng);
        let network = Network::new(plan.conditions.clone());
        let mut world = Self {
            operator: Operator::new(plan.spares),
            plan,
            rng,
            judge: Judge::new(facts, trace),
            servers: BTreeMap::new(),
            network,
            workload,
            failing: true,
            founding: founding.clone(),
            queue: BTreeMap::new(),
            order: 0,
        };
        for member in founding.members {
            world.add_server(member.id, member.peer);
        }
        for client in world.workload.ids() {
            world.after(1_000, SimEvent::Act(client));
        }
        world.after(FIRST_FAULT_AT, SimEvent::Fault);
        world
    }

    /// A new identity, about to start.
    pub fn add_server(&mut self, id: ServerId, peer: String) {
        let drift = self.plan.drift_ppm;
        let drift = self.rng.random_range(-drift..=drift);
        self.judge.coverage.count(if self.plan.wild_clocks {
            Seen::ClockBeyondBound
        } else {
            Seen::ClockDrift
        });
        let mut clock =
            Clock::new(self.rng.random_range(1..1_000_000_000), 0, self.rng.random_range(-5_000..5_000));
        clock.set_drift(self.now(), drift);
        self.servers.insert(id, Server::new(id, peer, clock));
        let soon = self.rng.random_range(0..50_000);
        self.after(soon, SimEvent::Restart(id));
    }

    /// True time.
    pub fn now(&self) -> True {
        self.judge.facts.now
    }

    /// Schedules an event so many microseconds from now.
    pub fn after(&mut self, micros: True, what: SimEvent) {
        self.order += 1;
        self.queue.insert((self.now() + micros, self.order), what);
    }

    /// Lets everything happen until `end`.
    ///
    /// # Errors
    /// The first rule that is broken.
    pub fn run_until(&mut self, end: True) -> Step {
        while let Some(next) = self.queue.first_entry().filter(|next| next.key().0 <= end) {
            let ((at, _), what) = next.remove_entry();
            self.judge.facts.now = self.judge.facts.now.max(at);
            self.dispatch(what)?;
        }
        self.judge.facts.now = end;
        Ok(())
    }

    fn dispatch(&mut self, what: SimEvent) -> Step {
        let concerned = match &what {
            SimEvent::Deliver(envelope, _) => Some(envelope.to),
            SimEvent::Wake(id, _)
            | SimEvent::DiskDone(id, _)
            | SimEvent::SnapshotDone(id, ..)
            | SimEvent::ChunkDone(id, ..)
            | SimEvent::Tick(id, _)
            | SimEvent::ToServer(id, _) => Some(*id),
            _ => None,
        };
        if let Some(server) = concerned.and_then(|id| self.servers.get_mut(&id))
            && let Some(waiting) = &mut server.paused
        {
            waiting.push_back(what);
            return Ok(());
        }
        match what {
            SimEvent::Deliver(envelope, number) => self.deliver(*envelope, number),
            SimEvent::Wake(id, process) => self.wake(id, process),
            SimEvent::DiskDone(id, process) => self.disk_done(id, process),
            SimEvent::SnapshotDone(id, process, slot, blob) => self.snapshot_done(id, process, slot, blob),
            SimEvent::ChunkDone(id, process, chunk) => self.chunk_done(id, process, &chunk),
            SimEvent::Tick(id, process) => self.tick(id, process),
            SimEvent::Restart(id) => self.start(id),
            SimEvent::Resume(id) => self.resume(id),
            SimEvent::Act(client) => {
                self.act(client);
                Ok(())
            }
            SimEvent::ToServer(id, message) => self.server_receives(id, message),
            SimEvent::ToClient(client, fence, message) => self.client_receives(client, fence, message),
            SimEvent::Fault => self.fault(),
            SimEvent::RequestJoin(token) => self.request_join(token),
        }
    }

    /// Starts a process from its disk.
    pub fn start(&mut self, id: ServerId) -> Step {
        let Some(server) =
            self.servers.get_mut(&id).filter(|server| server.process.is_none() && !server.gone)
        else {
            return Ok(());
        };
        let (recovered, replica) = server.recover(&self.founding, self.plan.options.alpha);
        if !recovered.records.is_empty() {
            self.judge.coverage.count(Seen::Recovered);
        }
        let at = server.clock.read(self.judge.facts.now);
        let incarnation = Incarnation::new(server.incarnations + 1);
        let released = server.disk.released;
        let seen = Observation::Started { server: id, recovered: &recovered, released, at };
        self.judge.see(&seen)?;
        let seed = self.rng.random();
        server.begin(recovered, replica, &self.plan, seed);
        self.after(HOST_TICK, SimEvent::Tick(id, incarnation));
        self.run_server(id, PaxosEvent::Start)
    }

    /// A process ends: what was being written may be durable or not, what was not is lost.
    pub fn kill(&mut self, id: ServerId) -> Step {
        let Some(server) = self.servers.get_mut(&id) else { return Ok(()) };
        server.paused = None;
        let Some(process) = server.process.take() else { return Ok(()) };
        self.judge.say(|| format!("{id} is killed"));
        self.judge.facts.leases.remove(&id);
        if server.disk.is_receiving() {
            self.judge.coverage.count(Seen::SnapshotInterrupted);
        }
        let (torn, writes) = server.disk.crash(&mut self.rng);
        self.judge.facts.lost.extend(server.disk.lost.iter().map(|(slot, ballot)| (id, *slot, *ballot)));
        let coverage = &mut self.judge.coverage;
        coverage.count(if torn == Torn::Idle { Seen::CrashIdle } else { Seen::CrashWhileWriting });
        match torn {
            Torn::Idle => {}
            Torn::Lost => coverage.count(Seen::WriteLostWhole),
            Torn::Part => coverage.count(Seen::TornGroup),
            Torn::Whole => coverage.count(Seen::WriteKeptUnacknowledged),
        }
        for write in &writes {
            self.judge.durable(id, write)?;
        }
        self.judge.see(&Observation::Ended { server: id })?;
        for (client, fence) in process.host.clients() {
            self.after(CLIENT_DELAY, SimEvent::ToClient(client, fence, ToClient::Closed));
        }
        Ok(())
    }

    fn resume(&mut self, id: ServerId) -> Step {
        let Some(waiting) = self.servers.get_mut(&id).and_then(|server| server.paused.take()) else {
            return Ok(());
        };
        self.judge.say(|| format!("{id} goes on"));
        let span = self.now() - self.servers[&id].paused_at;
        self.run_server(id, PaxosEvent::Stalled(Duration::from_micros(span)))?;
        for what in waiting {
            self.dispatch(what)?;
        }
        Ok(())
    }

    /// Feeds an event, and what follows from it on this server.
    pub fn run_server(&mut self, id: ServerId, event: PaxosEvent) -> Step {
        let mut events = VecDeque::from([event]);
        while let Some(event) = events.pop_front() {
            self.step(id, &event)?;
            self.drain_host(id, &mut events)?;
        }
        self.schedule_wake(id);
        Ok(())
    }

    fn step(&mut self, id: ServerId, event: &PaxosEvent) -> Step {
        let now = self.now();
        let Some(server) = self.servers.get_mut(&id) else { return Ok(()) };
        let Some(process) = server.process.as_mut() else { return Ok(()) };
        let at = server.clock.now(now);
        let mut actions = PaxosActions::new();
        process.engine.step(at, event.clone(), &mut actions);
        let actions = actions.take();
        let after = process.engine.status();
        let before = std::mem::replace(&mut process.status, after);
        self.judge.facts.leases.remove(&id);
        if let Some(lease) = lease_of(&process.status, &server.clock) {
            self.judge.facts.leases.insert(id, lease);
        }
        self.judge.see(&Observation::Stepped {
            server: id,
            before: &before,
            event,
            actions: &actions,
            after: &process.status,
            at: at.at,
            disk: &server.disk,
        })?;
        for action in actions {
            self.perform(id, action, at.at)?;
        }
        Ok(())
    }

    fn perform(&mut self, id: ServerId, action: PaxosAction, at: MonotonicTime) -> Step {
        let now = self.now();
        let Some(server) = self.servers.get_mut(&id) else { return Ok(()) };
        let Some(process) = server.process.as_mut() else { return Ok(()) };
        let incarnation = process.incarnation;
        match action {
            PaxosAction::Persist(write) => {
                server.disk.push(write);
                self.begin_group(id);
            }
            PaxosAction::Send(envelope) => self.send(envelope),
            PaxosAction::Apply { slot, value } => {
                let host = &mut process.host;
                let effects = process
                    .replica
                    .apply(slot, &value, |effect, replica| host.applied(slot, effect, replica, at));
                if self.judge.facts.applied(slot, &effects) {
                    self.judge.count_effects(&effects);
                }
                let replica = &process.replica;
                if slot.raw().is_multiple_of(DIGESTS_EVERY) {
                    let value = replica.digest();
                    process.host.say(PaxosEvent::Digest(StateDigest { slot, value }));
                }
                let seen =
                    Observation::Applied { server: id, slot, value: &value, effects: &effects, replica };
                self.judge.see(&seen)?;
            }
            PaxosAction::Leader(view) => process.host.leader(view, &process.replica, at),
            PaxosAction::ReadReady(read) => process.host.read_ready(read, &process.replica),
            PaxosAction::ReadRejected(read) => process.host.read_rejected(read),
            PaxosAction::Touched { payload, .. } => process.host.touched(&payload, at),
            PaxosAction::TouchesRegistered { batch } => {
                process.host.touches_registered(batch, &process.replica)
            }
            PaxosAction::Reconfigured { id: request, outcome } => {
                let (slot, config) = process.engine.configs().latest();
                let config = config.clone();
                if outcome.is_ok() && self.operator.awaits(request) {
                    self.check_change_is_durable(slot, &config)?;
                }
                self.reconfigured(request, outcome);
            }
            PaxosAction::TakeSnapshot { slot, head } => {
                let blob = Blob { head, state: process.replica.snapshot() };
                let time = self.rng.random_range(1_000..200_000);
                self.after(time, SimEvent::SnapshotDone(id, incarnation, slot, blob));
            }
            PaxosAction::Release { upto } => {
                if !server.is_full(now) {
                    server.disk.release(upto);
                }
            }
            PaxosAction::SendSnapshotChunk { envelope } => self.send_chunk(id, envelope),
            PaxosAction::StoreSnapshotChunk { slot, offset, total, bytes } => {
                let time = self.rng.random_range(50..2_000);
                let chunk = Chunk { slot, offset, total, bytes };
                self.after(time, SimEvent::ChunkDone(id, incarnation, chunk));
            }
            PaxosAction::Restore { slot } => {
                let blob = server.disk.snapshot_at(slot).expect("it was stored before it is installed");
                let configs = codec::decode_history(blob.head.clone(), self.plan.options.alpha)
                    .expect("it was encoded by an engine");
                process.replica = crate::replica::Replica::restore(configs, &blob.state);
                process.host.restored();
                self.judge.coverage.count(Seen::SnapshotTransferred);
                self.judge.see(&Observation::Restored { server: id, slot, replica: &process.replica })?;
            }
            PaxosAction::Peers(_) => {}
            // Without space, a start finds the corruption again.
            PaxosAction::Repaired { .. } if server.is_full(now) => {}
            PaxosAction::Repaired { upto } => {
                server.disk.repaired(upto);
                self.judge.coverage.count(Seen::Repaired);
            }
            PaxosAction::StatesDiffer { slot } => {
                return Err(Broken {
                    rule: "the leader saw states differ",
                    detail: format!("server {id}: after slot {slot}"),
                });
            }
            PaxosAction::Stop(violation) => {
                return Err(Broken {
                    rule: "the engine saw safety broken",
                    detail: format!("server {id}: {violation}"),
                });
            }
        }
        Ok(())
    }

    fn drain_host(&mut self, id: ServerId, events: &mut VecDeque<PaxosEvent>) -> Step {
        let Some(process) = self.servers.get_mut(&id).and_then(|server| server.process.as_mut()) else {
            return Ok(());
        };
        let applied = process.status.chosen_upto;
        for output in process.host.take() {
            match output {
                Output::Engine(event) => events.push_back(event),
                Output::Propose(entries) => {
                    self.judge.facts.submitted.extend(entries.iter().cloned());
                    events.push_back(PaxosEvent::Propose(entries));
                }
                Output::Client(client, fence, message) => {
                    self.after(CLIENT_DELAY, SimEvent::ToClient(client, fence, message));
                }
                Output::ReadRequested(read) => {
                    self.judge.see(&Observation::ReadRequested { server: id, read })?
                }
                Output::ReadServed(read) => {
                    self.judge.see(&Observation::ReadServed { server: id, read, applied })?
                }
                Output::Acknowledged(slot) => self.judge.see(&Observation::Acknowledged { slot })?,
                Output::Replied(fence, zxid) => self.judge.see(&Observation::Replied { fence, zxid })?,
                Output::Watching(fence, path, zxid) => {
                    self.judge.see(&Observation::Watching { fence, path: &path, zxid })?;
                }
                Output::WatchFired(fence, path, zxid) => {
                    self.judge.see(&Observation::WatchFired { fence, path: &path, zxid })?;
                }
                Output::Safe(session, from, timeout_ms) => {
                    self.judge.facts.promise_time(session, from, timeout_ms)
                }
            }
        }
        Ok(())
    }

    fn schedule_wake(&mut self, id: ServerId) {
        let Some(server) = self.servers.get_mut(&id) else { return };
        let Some(process) = server.process.as_mut() else { return };
        let Some(at) = server.clock.when(process.engine.next_deadline()) else { return };
        let at = at.max(self.judge.facts.now + 1);
        if at < process.wake_at || process.wake_at <= self.judge.facts.now {
            process.wake_at = at;
            let incarnation = process.incarnation;
            self.after(at - self.judge.facts.now, SimEvent::Wake(id, incarnation));
        }
    }

    fn wake(&mut self, id: ServerId, incarnation: Incarnation) -> Step {
        let now = self.now();
        let Some(server) = self.servers.get_mut(&id).filter(|server| server.runs_as(incarnation)) else {
            return Ok(());
        };
        let due = server.clock.read(now);
        let process = server.process.as_mut().expect("it runs");
        process.wake_at = 0;
        if process.engine.next_deadline() <= due {
            return self.run_server(id, PaxosEvent::Tick);
        }
        self.schedule_wake(id);
        Ok(())
    }

    fn tick(&mut self, id: ServerId, incarnation: Incarnation) -> Step {
        let now = self.now();
        let Some(server) = self.servers.get_mut(&id).filter(|server| server.runs_as(incarnation)) else {
            return Ok(());
        };
        let at = server.clock.read(now);
        let process = server.process.as_mut().expect("it runs");
        let lag = process.engine.lag_behind_followers(at);
        process.host.tick(at, lag, &process.status, &process.replica);
        self.after(HOST_TICK, SimEvent::Tick(id, incarnation));
        self.report_silences(id)?;
        self.run_host(id)
    }

    /// Performs a host's outputs.
    fn run_host(&mut self, id: ServerId) -> Step {
        let mut events = VecDeque::new();
        self.drain_host(id, &mut events)?;
        while let Some(event) = events.pop_front() {
            self.step(id, &event)?;
            self.drain_host(id, &mut events)?;
        }
        self.schedule_wake(id);
        Ok(())
    }
}

/// Time for the first leader, in microseconds.
const FIRST_FAULT_AT: True = 1_000_000;

/// The lease that a leader may use. It has none before its `LeaderStart` is applied.
fn lease_of(status: &PaxosStatus, clock: &Clock) -> Option<Lease> {
    let until = status.lease_until.filter(|_| status.leader.leading)?;
    let ends = clock.when(until).unwrap_or(True::MAX);
    Some(Lease { ballot: status.leader.ballot, ends })
}

impl Judge {
    /// Counts what entries came to, once per slot.
    fn count_effects(&mut self, effects: &[Effect]) {
        for effect in effects {
            match &effect.command {
                Some(TreeCommand::Expire { .. }) if effect.applied.outcome.is_ok() => {
                    self.coverage.count(Seen::SessionExpired);
                }
                _ if effect.applied.skipped => self.coverage.count(Seen::DuplicateEntry),
                _ => {}
            }
        }
    }
}
