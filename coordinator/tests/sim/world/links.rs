//! Messages between servers, and between servers and clients.

use loggos_coordinator::paxos::ballot::{ServerId, Slot};
use loggos_coordinator::paxos::event::{ChangeError, MembershipChangeId, PaxosEvent};
use loggos_coordinator::paxos::membership::{
    EnsembleConfig, EnsembleMember, EnsembleRole, has_live_majority,
};
use loggos_coordinator::paxos::message::{Envelope, PaxosMessage};
use rand::RngExt;

use super::{CLIENT_DELAY, HOST_TICK, SimEvent, Step, World};
use crate::coverage::Seen;
use crate::facts::Observation;
use crate::host::{ToClient, ToServer};
use crate::invariants::Broken;
use crate::replica::{ClientId, ConnectionFence};

impl World {
    pub(super) fn send(&mut self, envelope: Envelope) {
        let Some(megabits) = self.network.conditions.megabits else {
            return self.transmit(envelope, 0);
        };

        let now = self.now();
        for (envelope, wait) in self.network.queues.send(envelope, now, megabits) {
            self.transmit(envelope, wait);
        }
    }

    /// Puts a message on the wire after `wait` microseconds.
    fn transmit(&mut self, envelope: Envelope, wait: u64) {
        let now = self.now();
        let link = (envelope.from, envelope.to);
        if matches!(envelope.message, PaxosMessage::Accept { .. }) {
            self.network.propose(link, now, &mut self.rng, &mut self.judge.coverage);
        }
        let delays = self.network.delays(link, now, &mut self.rng, &mut self.judge.coverage);
        if delays.is_empty() {
            self.network.queues.reconnect(envelope.from, envelope.to);
        }

        self.order += 1;
        let number = self.order;
        for delay in delays {
            self.after(wait + delay, SimEvent::Deliver(Box::new(envelope.clone()), number));
        }
    }

    pub(super) fn deliver(&mut self, envelope: Envelope, number: u64) -> Step {
        let (from, to) = (envelope.from, envelope.to);
        let Some(server) = self.servers.get_mut(&to).filter(|server| server.process.is_some()) else {
            // The sender sometimes gets a connection error.
            if self.network.passes(to, from, self.judge.facts.now) && self.rng.random_bool(0.2) {
                return self.run_server_if_awake(from, PaxosEvent::Unreachable(to));
            }
            return Ok(());
        };
        let last = server.received.insert(from, number).unwrap_or(0);
        if last > number {
            self.judge.coverage.count(Seen::Overtaking);
        }
        self.run_server(to, PaxosEvent::Received(envelope))
    }

    /// Feeds an event unless the process is paused.
    pub fn run_server_if_awake(&mut self, id: ServerId, event: PaxosEvent) -> Step {
        let awake =
            self.servers.get(&id).is_some_and(|server| server.process.is_some() && server.paused.is_none());
        if awake { self.run_server(id, event) } else { Ok(()) }
    }

    /// The members that serve clients.
    pub(super) fn serving(&self) -> Vec<ServerId> {
        let config = self.judge.facts.configs.latest().1;
        let holds = |member: &&EnsembleMember| {
            member.role != EnsembleRole::Witness && self.servers.contains_key(&member.id)
        };
        config.members.iter().filter(holds).map(|member| member.id).collect()
    }

    pub(super) fn act(&mut self, client: ClientId) {
        let (now, serving) = (self.now(), self.serving());
        let mail = self.workload.act(client, now, &serving, &mut self.rng, &mut self.judge.coverage);
        for (server, message) in mail {
            self.after(CLIENT_DELAY, SimEvent::ToServer(server, message));
        }
        let pace = self.rng.random_range(2_000..60_000);
        self.after(pace, SimEvent::Act(client));
    }

    pub(super) fn server_receives(&mut self, id: ServerId, message: ToServer) -> Step {
        let Some(process) = self.servers.get_mut(&id).and_then(|server| server.process.as_mut()) else {
            if let ToServer::Open { client, fence, .. } = message {
                self.after(CLIENT_DELAY, SimEvent::ToClient(client, fence, ToClient::Closed));
            }
            return Ok(());
        };
        process.host.receive(message, &process.replica);
        self.run_host(id)
    }

    pub(super) fn client_receives(
        &mut self,
        client: ClientId,
        fence: ConnectionFence,
        message: ToClient,
    ) -> Step {
        let now = self.now();
        let received = self.workload.receive(client, fence, message, now, &mut self.judge.coverage);
        let received =
            received.map_err(|violation| Broken::new("replies come in the order of requests", &violation))?;
        match received {
            Some(zxid) => self.judge.see(&Observation::Seen { client, zxid }),
            None => Ok(()),
        }
    }

    /// A leader's driver reports the members' silences at every fourth tick.
    pub(super) fn report_silences(&mut self, id: ServerId) -> Step {
        let Some(process) = &self.servers[&id].process else { return Ok(()) };
        if !process.status.leader.leading || !(self.now() / HOST_TICK).is_multiple_of(4) {
            return Ok(());
        }

        let ballot = process.status.leader.ballot;
        let silences = process.engine.silences();
        for &member in silences.keys() {
            if member != id && self.network.passes(id, member, self.now()) {
                self.run_server_if_awake(
                    member,
                    PaxosEvent::Silences { ballot, silences: silences.clone() },
                )?;
            }
        }
        Ok(())
    }

    /// A change to `config`, chosen in `slot`, was reported as done. The disks of its majority must say so.
    pub(super) fn check_change_is_durable(&self, slot: Slot, config: &EnsembleConfig) -> Step {
        let governs_from = self.judge.facts.configs.governs_from(slot);
        let knows = |id: &ServerId| {
            config.role(*id) == Some(EnsembleRole::Witness)
                || self.servers.get(id).is_some_and(|server| server.disk.known_upto() >= governs_from)
        };
        let knowing = config.voters().into_iter().filter(knows).collect();
        if slot == Slot::ZERO || has_live_majority(config, &knowing) {
            return Ok(());
        }
        Err(Broken {
            rule: "a finished change is durable",
            detail: format!("only {knowing:?} know {config:?}"),
        })
    }

    /// The outcome of a membership change.
    pub(super) fn reconfigured(&mut self, id: MembershipChangeId, outcome: Result<(), ChangeError>) {
        self.judge.say(|| format!("request {id:?}: {outcome:?}"));
        if self.operator.on_outcome(id, &outcome) {
            self.judge.coverage.count(Seen::ChangeRejected);
        }
    }
}
