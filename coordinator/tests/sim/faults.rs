//! Fault injection, and the operator who changes the membership meanwhile.
//!
//! Any number of servers may be down at once, since their disks survive that. A disk is lost or corrupted
//! only while every membership that matters keeps a majority of intact ones, since no algorithm survives
//! more.

use std::collections::{BTreeMap, BTreeSet};

use loggos_coordinator::paxos::ballot::{ServerId, Slot};
use loggos_coordinator::paxos::event::{ChangeError, MembershipChangeId, PaxosEvent};
use loggos_coordinator::paxos::membership::{EnsembleMember, EnsembleRole, MembershipChange};
use loggos_coordinator::paxos::planted_bugs::PlantedBug;
use loggos_coordinator::paxos::quorum::majority;
use rand::RngExt;

use crate::clocks::True;
use crate::coverage::Seen;
use crate::disk::Disk;
use crate::plan::{Fault, SECOND};
use crate::world::{SimEvent, Step, World};

/// The least time between two losses or corruptions of a disk, in which leaders see which servers are up.
const BETWEEN_LOSSES: True = 4 * SECOND;

/// The simulated operator, who adds servers and changes the voters.
pub struct Operator {
    spares_left: u16,
    tokens: u64,
    /// The machines that wait to join, by token, with their addresses.
    joining: BTreeMap<u64, String>,
    requests: u64,
    /// The changes of voters that have no outcome yet.
    open: BTreeSet<MembershipChangeId>,
    last_loss: True,
}

impl Operator {
    /// An operator with this many spare machines.
    pub fn new(spares_left: u16) -> Self {
        Self {
            spares_left,
            tokens: 0,
            joining: BTreeMap::new(),
            requests: 0,
            open: BTreeSet::new(),
            last_loss: 0,
        }
    }

    fn next_request(&mut self) -> MembershipChangeId {
        self.requests += 1;
        MembershipChangeId(self.requests)
    }

    /// Records a request's outcome. Returns whether the leader rejected the change itself.
    pub fn on_outcome(&mut self, id: MembershipChangeId, outcome: &Result<(), ChangeError>) -> bool {
        self.open.remove(&id);
        matches!(outcome, Err(ChangeError::Invalid(_) | ChangeError::NoQuorum | ChangeError::InProgress))
    }

    /// Whether `id` is an operator's change without an outcome.
    pub fn awaits(&self, id: MembershipChangeId) -> bool {
        self.open.contains(&id)
    }

    /// Whether a machine still waits to join.
    pub fn has_joining(&self) -> bool {
        !self.joining.is_empty()
    }
}

impl World {
    /// Something fails, and the next failure is on its way.
    pub fn fault(&mut self) -> Step {
        if !self.failing {
            return Ok(());
        }
        let gap = self.plan.gap;
        let next = self.rng.random_range(0..2 * gap);
        self.after(next, SimEvent::Fault);
        let total: u32 = self.plan.faults.iter().map(|(_, weight)| weight).sum();
        if total == 0 {
            return Ok(());
        }
        let mut pick = self.rng.random_range(0..total);
        let drawn = self.plan.faults.iter().find(|(_, weight)| {
            let hit = pick < *weight;
            pick = pick.saturating_sub(*weight);
            hit
        });
        let Some((fault, _)) = drawn else { return Ok(()) };
        self.inflict(*fault)
    }

    fn inflict(&mut self, fault: Fault) -> Step {
        let Some(victim) = self.draw_server() else { return Ok(()) };
        self.judge.say(|| format!("FAULT {fault:?} {victim}"));
        let now = self.now();
        match fault {
            Fault::PartitionOneWay | Fault::PartitionPartly | Fault::PartitionFully => {
                self.partition(fault, victim)
            }
            Fault::DropProposals => self.network.proposals_to_drop = self.rng.random_range(1..8),
            Fault::Crash => return self.crash(victim),
            Fault::CrashAll => {
                let all: Vec<ServerId> = self.servers.keys().copied().collect();
                return all.into_iter().try_for_each(|id| self.crash(id));
            }
            Fault::Pause => self.pause(victim),
            Fault::ClockJump => {
                let micros = self.rng.random_range(0..2 * SECOND);
                if let Some(server) = self.servers.get_mut(&victim) {
                    server.clock.jump(now, micros);
                    self.judge.coverage.count(Seen::ClockJump);
                }
                self.judge.facts.leases.remove(&victim);
                return self.run_server_if_awake(victim, PaxosEvent::Tick);
            }
            Fault::WallJump => {
                let offset = self.rng.random_range(-100_000..100_000);
                if let Some(server) = self.servers.get_mut(&victim) {
                    server.clock.set_wall(offset);
                    self.judge.coverage.count(Seen::WallJump);
                }
            }
            Fault::SlowDisk => {
                let until = now + self.rng.random_range(0..4 * SECOND);
                if let Some(server) = self.servers.get_mut(&victim) {
                    server.slow_until = until;
                    self.judge.coverage.count(Seen::SlowDisk);
                }
            }
            Fault::FailedWrite => {
                if let Some(server) = self.servers.get_mut(&victim) {
                    server.fail_next_write = true;
                }
            }
            Fault::FullDisk => {
                let until = now + self.rng.random_range(SECOND / 5..5 * SECOND);
                let left = self.rng.random_range(0..100);
                if let Some(server) = self.servers.get_mut(&victim) {
                    (server.full_until, server.groups_left) = (until, left);
                }
            }
            Fault::BitRot => return self.corrupt(victim),
            Fault::LiveCorruption => return self.corrupt_live(victim),
            Fault::DiskLoss => return self.lose_disk(victim),
            Fault::Transfer => {
                let to = if self.rng.random_bool(0.5) { self.draw_server() } else { None };
                let leader = self.leader().unwrap_or(victim);
                return self.run_server_if_awake(leader, PaxosEvent::Transfer(to));
            }
            Fault::Reconfigure => return self.reconfigure(),
            Fault::Burst => {
                let bytes = self.rng.random_range(5_000..300_000);
                return self.burst(victim, 5, bytes);
            }
            Fault::Spare => {
                if self.operator.spares_left > 0 {
                    self.operator.spares_left -= 1;
                    let peer = format!("spare{}:2888", self.operator.spares_left);
                    self.add_machine(peer);
                }
            }
        }
        Ok(())
    }

    fn draw_server(&mut self) -> Option<ServerId> {
        let there: Vec<ServerId> =
            self.servers.values().filter(|server| !server.gone).map(|server| server.id).collect();
        if there.is_empty() { None } else { Some(there[self.rng.random_range(0..there.len())]) }
    }

    /// The server that considers itself the leader at the highest ballot.
    pub fn leader(&self) -> Option<ServerId> {
        let leads = |server: &&crate::server::Server| {
            server.process.as_ref().is_some_and(|process| process.status.leader.leading)
        };
        self.servers
            .values()
            .filter(leads)
            .max_by_key(|server| server.process.as_ref().map(|process| process.status.leader.ballot))
            .map(|server| server.id)
    }

    fn partition(&mut self, fault: Fault, victim: ServerId) {
        let until = self.now() + self.rng.random_range(50_000..3 * SECOND);
        let others: Vec<ServerId> = self.servers.keys().copied().filter(|id| *id != victim).collect();
        if others.is_empty() {
            return;
        }
        match fault {
            Fault::PartitionOneWay => {
                let other = others[self.rng.random_range(0..others.len())];
                self.network.partition(victim, other, until);
                self.judge.coverage.count(Seen::OneWayPartition);
            }
            Fault::PartitionPartly => {
                let both = self.rng.random_bool(0.5);
                for other in others {
                    if self.rng.random_bool(0.5) {
                        self.network.partition(victim, other, until);
                        if both {
                            self.network.partition(other, victim, until);
                        }
                    }
                }
                self.judge.coverage.count(Seen::PartialPartition);
            }
            _ => {
                let (here, there): (Vec<_>, Vec<_>) =
                    self.servers.keys().copied().partition(|id| *id == victim || self.rng.random_bool(0.4));
                for one in &here {
                    for two in &there {
                        self.network.partition(*one, *two, until);
                        self.network.partition(*two, *one, until);
                    }
                }
                self.judge.coverage.count(Seen::FullPartition);
            }
        }
    }

    /// A process is killed and comes back after a while.
    pub fn crash(&mut self, id: ServerId) -> Step {
        if self.servers.get(&id).is_none_or(|server| server.process.is_none()) {
            return Ok(());
        }
        self.kill(id)?;
        let later = if self.rng.random_bool(0.5) { SECOND / 5 } else { 4 * SECOND };
        let later = self.rng.random_range(1_000..later);
        self.after(later, SimEvent::Restart(id));
        Ok(())
    }

    fn pause(&mut self, id: ServerId) {
        let span = if self.rng.random_bool(0.7) { SECOND } else { 5 * SECOND };
        let span = self.rng.random_range(10_000..span);
        let Some(server) = self.servers.get_mut(&id) else { return };
        if server.process.is_some() && server.paused.is_none() {
            server.paused = Some(Default::default());
            server.paused_at = self.judge.facts.now;
            self.judge.coverage.count(Seen::Pause);
            self.after(span, SimEvent::Resume(id));
        }
    }

    /// Whether `id` may lose durable state: every membership that matters keeps a majority of intact voters.
    fn may_lose(&self, id: ServerId) -> bool {
        let weak = |id: &ServerId| {
            let sound = |server: &crate::server::Server| {
                !server.gone && server.disk.uncertain_above.is_none() && !server.disk.is_corrupt()
            };
            !self.servers.get(id).is_some_and(sound)
        };
        // Former voters may be the only ones to know slots that not every healthy voter has learned.
        let latest = self.judge.facts.configs.latest().1.voters();
        let known = latest.iter().filter(|voter| **voter != id && !weak(voter));
        let known = known.map(|voter| self.servers[voter].disk.known_upto()).min().unwrap_or(Slot::ZERO);
        let long_ago = self.operator.last_loss + BETWEEN_LOSSES <= self.now();
        long_ago
            && self.operator.open.is_empty()
            && self.judge.facts.live_configs(known).iter().all(|config| {
                let voters = config.voters();
                let sound = voters.iter().filter(|voter| **voter != id && !weak(voter)).count();
                sound >= majority(voters.len())
            })
    }

    fn corrupt(&mut self, id: ServerId) -> Step {
        if !self.may_lose(id) {
            return Ok(());
        }
        self.kill(id)?;
        let Some(server) = self.servers.get_mut(&id) else { return Ok(()) };
        if server.disk.corrupt(&mut self.rng) {
            self.judge.coverage.count(Seen::BitRot);
            let lost = server.disk.lost.iter().map(|(slot, ballot)| (id, *slot, *ballot));
            self.judge.facts.lost.extend(lost);
            self.operator.last_loss = self.judge.facts.now;
        }
        let later = self.rng.random_range(1_000..SECOND);
        self.after(later, SimEvent::Restart(id));
        Ok(())
    }

    /// A running server finds that a part of what it wrote can't be read any more.
    fn corrupt_live(&mut self, id: ServerId) -> Step {
        if !self.may_lose(id) {
            return Ok(());
        }
        let Some(server) = self.servers.get_mut(&id) else { return Ok(()) };
        let runs = server.process.is_some() && server.paused.is_none() && !server.disk.is_corrupt();
        if !runs || !server.disk.corrupt_live(&mut self.rng) {
            return Ok(());
        }
        self.judge.coverage.count(Seen::LiveCorruption);
        self.operator.last_loss = self.judge.facts.now;
        self.run_server(id, PaxosEvent::CorruptionFound)
    }

    /// The disk is lost: its id never starts again, and the machine joins under a new one.
    fn lose_disk(&mut self, id: ServerId) -> Step {
        if !self.may_lose(id) {
            return Ok(());
        }
        self.kill(id)?;
        let Some(server) = self.servers.get_mut(&id) else { return Ok(()) };
        if self.plan.mutations.has(PlantedBug::RejoinAfterOneInstance) {
            // The deliberate bug from "Paxos Made Live": after a while it votes again as if nothing had
            // happened.
            server.disk = Disk::default();
            self.after(SECOND, SimEvent::Restart(id));
            return Ok(());
        }
        server.gone = true;
        let peer = server.peer.clone();
        self.judge.coverage.count(Seen::DiskLoss);
        self.operator.last_loss = self.judge.facts.now;
        self.add_machine(peer);
        Ok(())
    }

    /// A machine with an empty disk begins to join.
    fn add_machine(&mut self, peer: String) {
        self.operator.tokens += 1;
        let token = self.operator.tokens;
        self.operator.joining.insert(token, peer);
        let soon = self.rng.random_range(1_000..SECOND / 2);
        self.after(soon, SimEvent::RequestJoin(token));
    }

    /// It sends a join request to some server, and starts once the membership names it.
    pub fn request_join(&mut self, token: u64) -> Step {
        let Some(peer) = self.operator.joining.get(&token).cloned() else { return Ok(()) };
        let config = self.judge.facts.configs.latest().1.clone();
        if let Some(member) = config.members.iter().find(|member| member.token == token) {
            self.operator.joining.remove(&token);
            self.judge.coverage.count(Seen::Joined);
            self.add_server(member.id, peer);
            return Ok(());
        }
        self.after(SECOND / 3, SimEvent::RequestJoin(token));
        let member = EnsembleMember {
            standing: Default::default(),
            id: ServerId::NONE,
            role: EnsembleRole::Learner,
            client: peer.replace("2888", "2181"),
            zone: String::new(),
            peer,
            bulk_port: 2889,
            token,
        };
        let target = if self.rng.random_bool(0.7) { self.leader() } else { self.draw_server() };
        let Some(target) = target else { return Ok(()) };
        let id = self.operator.next_request();
        self.run_server_if_awake(
            target,
            PaxosEvent::Reconfigure { id, change: MembershipChange::Join { member } },
        )
    }

    /// The operator changes the voters, or removes a learner.
    fn reconfigure(&mut self) -> Step {
        let config = self.judge.facts.configs.latest().1.clone();
        let alive = |id: &ServerId| self.servers.get(id).is_some_and(|server| !server.gone);
        let mut full: Vec<ServerId> = config
            .members
            .iter()
            .filter(|m| m.role != EnsembleRole::Witness && alive(&m.id))
            .map(|m| m.id)
            .collect();
        let learners: Vec<ServerId> =
            config.members.iter().filter(|m| m.role == EnsembleRole::Learner).map(|m| m.id).collect();
        let witnesses = config.members.iter().filter(|m| m.role == EnsembleRole::Witness).map(|m| m.id);
        let change = if !learners.is_empty() && self.rng.random_bool(0.15) {
            MembershipChange::Remove([learners[self.rng.random_range(0..learners.len())]].into())
        } else {
            let sizes = [1, 3, 3, 5];
            let size = sizes[self.rng.random_range(0..sizes.len())];
            let mut chosen: BTreeSet<ServerId> = witnesses.collect();
            while chosen.len() < size && !full.is_empty() {
                chosen.insert(full.swap_remove(self.rng.random_range(0..full.len())));
            }
            let voters = config.voters();
            MembershipChange::Amend { add: &chosen - &voters, remove: &voters - &chosen }
        };
        // While the voters change, the new ones may need a server that would lose its disk.
        if self.operator.last_loss + BETWEEN_LOSSES > self.now() {
            return Ok(());
        }
        let Some(leader) = self.leader() else { return Ok(()) };
        let id = self.operator.next_request();
        self.operator.open.insert(id);
        self.run_server_if_awake(leader, PaxosEvent::Reconfigure { id, change })
    }

    /// Ends all faults of links, clocks and disks, and restarts or resumes all servers. Removed servers keep
    /// running too: the others may need their logs.
    ///
    /// # Errors
    /// A rule that is violated meanwhile.
    pub fn heal(&mut self) -> Step {
        self.judge.say(|| "HEAL".into());
        self.failing = false;
        self.workload.misbehaving = false;
        self.network.heal();
        let now = self.now();
        let all: Vec<ServerId> = self.servers.keys().copied().collect();
        for id in all {
            if let Some(server) = self.servers.get_mut(&id) {
                server.clock.set_drift(now, 0);
                (server.slow_until, server.fail_next_write, server.full_until) = (0, false, 0);
            }
            self.after(1, SimEvent::Resume(id));
            self.after(1_000, SimEvent::Restart(id));
        }
        Ok(())
    }
}
