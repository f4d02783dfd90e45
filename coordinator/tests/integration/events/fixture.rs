//! One engine, server 1 of three voters, in the states that the tests start from; and short forms of its
//! actions.

use std::sync::Arc;
use std::time::Duration;

pub use bytes::Bytes;
pub use loggos_coordinator::paxos::ballot::{Ballot, EnsembleId, Incarnation, ServerId, Slot, SlotRange};
use loggos_coordinator::paxos::codec::encode_history;
pub use loggos_coordinator::paxos::digests::StateDigest;
use loggos_coordinator::paxos::engine::PaxosEngine;
pub use loggos_coordinator::paxos::event::*;
pub use loggos_coordinator::paxos::membership::{
    ConfigHistory, EnsembleConfig, EnsembleMember, EnsembleRole, MembershipChange,
};
pub use loggos_coordinator::paxos::message::*;
use loggos_coordinator::paxos::monotonic_time::{ClockReadings, MonotonicTime};
use loggos_coordinator::paxos::planted_bugs::PlantedBugs;
pub use loggos_coordinator::paxos::value::SlotValue;
use loggos_protocol::ids::Timestamp;

/// The wall clock is fixed.
pub const WALL: Timestamp = Timestamp::new(5000);
/// The first ballot of the server under test.
pub const OURS: Ballot = Ballot::of(1, id(1));
/// The ballot at which server 2 leads.
pub const THEIRS: Ballot = Ballot::of(1, id(2));
/// The slot of the snapshot that server 2 offers.
pub const OFFERED: Slot = slot(9);
const ENSEMBLE: EnsembleId = EnsembleId::new(7);
const INCARNATION: Incarnation = Incarnation::new(1);

/// An engine and its monotonic clock.
pub struct Server {
    pub engine: PaxosEngine,
    pub now: MonotonicTime,
}

impl Server {
    /// Before `PaxosEvent::Start`.
    pub fn with(disk: RecoveredPaxosState) -> Self {
        let identity = ServerIdentity { ensemble: ENSEMBLE, server: id(1), incarnation: INCARNATION };
        // A fixed election timeout keeps the tests independent of the seed.
        let election_min = PaxosOptions::default().election_max;
        // The third applied entry makes a snapshot due at the earliest, the sixth at the latest.
        let options =
            PaxosOptions { snapshot_entries: 6, keep_slots: 0, election_min, ..PaxosOptions::default() };
        Self {
            engine: PaxosEngine::new(identity, disk, options, PlantedBugs::NONE, 1),
            now: MonotonicTime::from_millis(1000),
        }
    }

    /// Started, and aware of its peers' incarnations.
    pub fn leaderless() -> Self {
        let mut server = Self::with(empty_disk(3));
        server.step(PaxosEvent::Start);
        for peer in [2, 3] {
            server.receive(peer, PaxosMessage::FetchChosen { from: slot(1) });
        }
        server
    }

    /// Follows server 2; ticket 1 is durable.
    pub fn follower() -> Self {
        let mut server = Self::leaderless();
        server.receive(2, PaxosMessage::Heartbeat(server.heartbeat(THEIRS, 1, 0, 0)));
        server.persisted(1);
        server
    }

    /// Has won the pre-vote; its promise, ticket 1, isn't durable yet.
    pub fn candidate() -> Self {
        let mut server = Self::leaderless();
        server.tick();
        server.receive(2, PaxosMessage::CanvassOk { ballot: OURS });
        server
    }

    /// Leads, with slot 1 chosen and announced and ticket 2 durable. No heartbeat is acknowledged, so it has
    /// no lease.
    pub fn new_leader() -> Self {
        let mut server = Self::candidate();
        server.persisted(1);
        server.receive(2, promise(OURS, vec![]));
        server.persisted(2);
        server.receive(2, accepted(OURS, 1));
        server.tick();
        server
    }

    /// The same with a lease from server 2.
    pub fn leader() -> Self {
        let mut server = Self::new_leader();
        server.receive(2, PaxosMessage::HeartbeatAck(server.ack(OURS, 1, 1)));
        server
    }

    /// A follower that has requested a snapshot of slot 1.
    pub fn snapshotting() -> Self {
        let mut server = Self::follower();
        assert!(server.receive(2, chosen(1, large_batch())).contains(&take_snapshot(1)));
        server.persisted(2);
        server
    }

    /// A follower that is storing the first chunk of the offered snapshot.
    pub fn downloading() -> Self {
        let mut server = Self::follower();
        server.receive(2, PaxosMessage::SnapOffer { slot: OFFERED, bytes: 8 });
        server
            .receive(2, PaxosMessage::SnapChunk { slot: OFFERED, offset: 0, total: 8, bytes: "half".into() });
        server
    }

    pub fn step(&mut self, event: PaxosEvent) -> Vec<PaxosAction> {
        let mut actions = PaxosActions::new();
        self.engine.step(ClockReadings { at: self.now, wall: WALL }, event, &mut actions);
        actions.take()
    }

    pub fn receive(&mut self, from: u16, message: PaxosMessage) -> Vec<PaxosAction> {
        self.step(PaxosEvent::Received(envelope(from, 1, message)))
    }

    pub fn persisted(&mut self, ticket: u64) -> Vec<PaxosAction> {
        self.step(PaxosEvent::Persisted(LedgerWriteId(ticket)))
    }

    /// Moves the clock to the next deadline, and ticks.
    pub fn tick(&mut self) -> Vec<PaxosAction> {
        self.now = self.now.max(self.engine.next_deadline());
        self.step(PaxosEvent::Tick)
    }

    pub fn advance(&mut self, millis: u64) {
        self.now = self.now.after(Duration::from_millis(millis));
    }

    pub fn heartbeat(&self, ballot: Ballot, round: u64, chosen: u64, proposed: u64) -> Heartbeat {
        Heartbeat {
            ballot,
            chosen_upto: slot(chosen),
            round,
            last_proposed: slot(proposed),
            touches: 0,
            released: false,
            clock: self.now,
            verdict: StateDigest::default(),
        }
    }

    pub fn ack(&self, ballot: Ballot, round: u64, applied: u64) -> HeartbeatAck {
        HeartbeatAck {
            ballot,
            round,
            applied_upto: slot(applied),
            known_upto: Slot::ZERO,
            touches: 0,
            payload: Bytes::new(),
            clock: self.now,
            digest: StateDigest::default(),
        }
    }
}

pub const fn id(raw: u16) -> ServerId {
    ServerId::new(raw)
}

pub const fn slot(raw: u64) -> Slot {
    Slot::new(raw)
}

pub fn member(raw: u16, role: EnsembleRole) -> EnsembleMember {
    let (peer, client, zone) = Default::default();
    EnsembleMember {
        id: id(raw),
        role,
        peer,
        bulk_port: 0,
        client,
        zone,
        token: 0,
        standing: Default::default(),
    }
}

pub fn config(voters: u16) -> EnsembleConfig {
    EnsembleConfig::founding((1..=voters).map(|raw| member(raw, EnsembleRole::Voter)).collect())
}

pub fn empty_disk(voters: u16) -> RecoveredPaxosState {
    RecoveredPaxosState {
        promised: Ballot::NONE,
        records: vec![],
        chosen_upto: Slot::ZERO,
        snapshot: None,
        configs: ConfigHistory::founding(config(voters), PaxosOptions::default().alpha),
        entry: Arc::new(config(voters)),
        uncertain_above: None,
    }
}

pub fn snapshot_head() -> Bytes {
    encode_history(&empty_disk(3).configs)
}

pub fn batch(entry: &'static str) -> SlotValue {
    SlotValue::batch(WALL, vec![entry.into()])
}

/// Enough entries to make a snapshot due.
pub fn large_batch() -> SlotValue {
    SlotValue::batch(WALL, vec!["x".into(); 6])
}

pub fn envelope(from: u16, to: u16, message: PaxosMessage) -> Envelope {
    Envelope {
        ensemble: ENSEMBLE,
        from: id(from),
        from_incarnation: INCARNATION,
        to: id(to),
        to_incarnation: INCARNATION,
        config_slot: Slot::ZERO,
        message,
    }
}

pub fn prepare(ballot: Ballot) -> PaxosMessage {
    PaxosMessage::Prepare { ballot, from_slot: slot(1), released: Ballot::NONE }
}

pub fn promise(ballot: Ballot, items: Vec<(Slot, SlotReport)>) -> PaxosMessage {
    PaxosMessage::Promise(Promise {
        ballot,
        from_slot: slot(1),
        chosen_upto: Slot::ZERO,
        items,
        certain_below: Slot::MAX,
        response_id: 1,
        part: 0,
        parts: 1,
    })
}

pub fn accept(ballot: Ballot, at: u64, value: SlotValue, chosen: u64) -> PaxosMessage {
    PaxosMessage::Accept { ballot, slot: slot(at), value, chosen_upto: slot(chosen) }
}

pub fn accepted(ballot: Ballot, at: u64) -> PaxosMessage {
    PaxosMessage::Accepted { ballot, slots: SlotRange::collect([slot(at)]) }
}

pub fn chosen(at: u64, value: SlotValue) -> PaxosMessage {
    PaxosMessage::Chosen { first: slot(at), values: vec![value], chosen_upto: slot(at) }
}

pub fn vote(ballot: Ballot, at: u64, value: SlotValue) -> LedgerRecord {
    LedgerRecord::Accepted { ballot, slot: slot(at), value }
}

pub fn send(to: u16, message: PaxosMessage) -> PaxosAction {
    PaxosAction::Send(envelope(1, to, message))
}

pub fn broadcast(message: PaxosMessage) -> Vec<PaxosAction> {
    vec![send(2, message.clone()), send(3, message)]
}

pub fn persist(ticket: u64, promise: Option<Ballot>, records: Vec<LedgerRecord>, chosen: u64) -> PaxosAction {
    PaxosAction::Persist(PaxosWrite {
        ticket: LedgerWriteId(ticket),
        promise,
        records,
        chosen_upto: slot(chosen),
        uncertain: false,
    })
}

pub fn apply(at: u64, value: SlotValue) -> PaxosAction {
    PaxosAction::Apply { slot: slot(at), value }
}

/// The owner of `ballot` leads; `Ballot::NONE` means no leader.
pub fn leader_is(ballot: Ballot) -> PaxosAction {
    PaxosAction::Leader(LeaderView { leader: ballot.owner(), ballot, leading: false })
}

pub fn take_snapshot(at: u64) -> PaxosAction {
    PaxosAction::TakeSnapshot { slot: slot(at), head: snapshot_head() }
}

/// The actions with which [`Server::follower`] gives up on its leader.
pub fn election() -> Vec<PaxosAction> {
    let canvass = PaxosMessage::Canvass { ballot: Ballot::of(2, id(1)), chosen_upto: Slot::ZERO };
    [vec![leader_is(Ballot::NONE)], broadcast(canvass)].concat()
}

/// The actions with which [`Server::leader`] proposes its next value.
pub fn proposal(value: SlotValue) -> Vec<PaxosAction> {
    [broadcast(accept(OURS, 2, value.clone(), 1)), vec![persist(3, None, vec![vote(OURS, 2, value)], 1)]]
        .concat()
}
