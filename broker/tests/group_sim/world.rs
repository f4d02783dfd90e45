//! The group, its registry, brokers that are lost, and the clients around them, in virtual time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use loggos_broker::group::assignor::{Held, TopicIdPartition, Topics};
use loggos_broker::group::event::{Action, Caller, ConsumerHeartbeat, Event, Reply, Sync, Waiting};
use loggos_broker::group::machine::Machine;
use loggos_broker::group::record::{Change, HeadRecord, MemberRecord};
use loggos_broker::group::setting::{ConsumerLimits, Limits, Migration, Setting};
use loggos_protocol::ids::{Generation, MemberId, PartitionId, TopicId, TopicName};
use loggos_protocol::kafka::consumer_protocol::{self, Partitions};
use loggos_protocol::kafka::error_code::ErrorCode;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::client::{Belief, Client, assign};

const STEPS: usize = 300;
pub const SESSION: Duration = Duration::from_secs(6);
pub const REBALANCE: Duration = Duration::from_secs(10);
/// Longest silence between two of a live client's calls.
const TICK: Duration = Duration::from_millis(500);

/// Which clients there are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocols {
    /// Classic ones alone, on a topic that stays as it is, in a group that waits for more before it begins.
    Classic,
    /// Of both kinds, changing from one to the other, on a topic that grows.
    Mixed,
}

pub struct World {
    protocols: Protocols,
    seed: u64,
    rng: SmallRng,
    now: Instant,
    setting: Setting,
    partitions: i32,
    machine: Machine,
    clients: Vec<Client>,
    next: u64,
    head: Option<HeadRecord>,
    kept: BTreeMap<MemberId, MemberRecord>,
    epoch: i32,
    replies_lost: f64,
    broker_fails: f64,
    /// Records that there are of each partition: offsets from 0.
    ends: BTreeMap<TopicIdPartition, i64>,
    committed: BTreeMap<TopicIdPartition, i64>,
    /// Commits that lie in a socket: their clients have given them up, and gone on.
    late: Vec<(Caller, BTreeMap<TopicIdPartition, i64>)>,
    delivered: BTreeSet<(TopicIdPartition, i64)>,
    /// The reader of a partition in a generation: never two, save a static member and its heir.
    readers: BTreeMap<(TopicIdPartition, i32), (MemberId, Option<String>)>,
    /// The assignee of each partition in each generation of the classic protocol, whether or not it heard of
    /// it: never two, save a static member and its heir.
    given: BTreeMap<(i32, TopicIdPartition), MemberId>,
    /// Ids that a static name has borne: its heir holds what they held.
    borne: BTreeMap<MemberId, String>,
}

fn topic() -> TopicId {
    TopicId::from_bytes([1; 16])
}

fn topics(partitions: i32) -> Arc<Topics> {
    Arc::new(Topics::new([(TopicName::new("t"), topic(), partitions)].into_iter()))
}

/// Partitions of the one topic.
pub fn spots(partitions: &Partitions) -> Held {
    partitions.values().flatten().map(|partition| (topic(), *partition)).collect()
}

/// The broker's configs and topics.
pub fn setting(partitions: i32) -> Setting {
    Setting {
        classic: Limits {
            session_min: Duration::from_secs(1),
            session_max: Duration::from_secs(60),
            members: 64,
            initial_delay: Duration::ZERO,
        },
        consumer: ConsumerLimits { session: SESSION, interval: TICK, members: 64 },
        migration: Migration { upgrade: true, downgrade: true },
        topics: topics(partitions),
    }
}

impl World {
    fn new(seed: u64, protocols: Protocols) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        let (classics, partitions, initial_delay) = match protocols {
            Protocols::Classic => (1.0, 12, Duration::from_secs(1)),
            Protocols::Mixed => ([0.0, 0.3, 1.0][rng.random_range(0..3)], 5, Duration::ZERO),
        };
        let clients = (0..rng.random_range(1..8))
            .map(|n| Client {
                classic: rng.random_bool(classics),
                instance: rng.random_bool(0.2).then(|| format!("static-{n}")),
                id: None,
                belief: Belief::Outside,
                owned: Held::new(),
                positions: BTreeMap::new(),
                tells: true,
                by_pattern: rng.random_bool(0.3),
                alive: rng.random_bool(0.8),
            })
            .collect();
        let setting = Setting {
            classic: Limits { initial_delay, ..setting(partitions).classic },
            ..setting(partitions)
        };
        Self {
            protocols,
            seed,
            now: Instant::now(),
            machine: Machine::new(&setting),
            setting,
            partitions,
            clients,
            next: 0,
            head: None,
            kept: BTreeMap::new(),
            epoch: 0,
            replies_lost: if rng.random_bool(0.5) { 0.05 } else { 0.0 },
            broker_fails: if rng.random_bool(0.5) { 0.02 } else { 0.0 },
            ends: BTreeMap::new(),
            committed: BTreeMap::new(),
            late: Vec::new(),
            delivered: BTreeSet::new(),
            readers: BTreeMap::new(),
            given: BTreeMap::new(),
            borne: BTreeMap::new(),
            rng,
        }
    }

    fn waiting(&mut self) -> Waiting {
        self.next += 1;
        Waiting(self.next)
    }

    fn step(&mut self, event: Event, by: Option<usize>) {
        let mut actions = Vec::new();
        self.machine.step(self.now, &self.setting, event, &mut actions);
        for action in actions {
            match action {
                Action::Persist(change) => {
                    if self.rng.random_bool(self.broker_fails) {
                        // Nothing that comes after the write has happened; the write itself may have.
                        if self.rng.random_bool(0.5) {
                            self.keep(change);
                        }
                        return self.hand_over();
                    }
                    self.keep(change);
                }
                Action::Reply(waiting, reply) => self.deliver(waiting, reply, by),
            }
        }
        self.check();
    }

    fn keep(&mut self, change: Change) {
        assert!(change.head.generation.raw() >= self.epoch, "seed {}: epochs only grow", self.seed);
        self.epoch = change.head.generation.raw();
        for (id, record) in change.members {
            match record {
                Some(record) => self.kept.insert(id, record),
                None => self.kept.remove(&id),
            };
        }
        if let Machine::Classic(state) = &self.machine
            && !change.head.rebalancing
        {
            let now: Vec<MemberRecord> = state.records().collect();
            let kept: Vec<MemberRecord> = self.kept.values().cloned().collect();
            assert_eq!(kept, now, "seed {}: the registry has every member as it is", self.seed);
        }
        self.head = Some(change.head);
    }

    /// The broker is lost, and whoever waits with it; the next one goes on from the registry.
    fn hand_over(&mut self) {
        self.machine = match &self.head {
            Some(head) => {
                let members = self.kept.values().cloned().collect();
                Machine::restore(&self.setting, head.clone(), members, self.now)
            }
            None => Machine::new(&self.setting),
        };
        for client in &mut self.clients {
            if matches!(client.belief, Belief::Joining(_) | Belief::Syncing(..)) {
                client.belief = Belief::Outside;
            }
            client.tells = true;
        }
        self.check();
    }

    /// No member holds a partition that the group doesn't know of: as the group assigns none twice, no two
    /// members read the same.
    fn check(&self) {
        let Machine::Consumer(state) = &self.machine else { return };
        let mut held = Held::new();
        for member in state.members() {
            for spot in member.holds() {
                assert!(held.insert(*spot), "seed {}: {spot:?} is held twice", self.seed);
            }
        }
        for client in &self.clients {
            let (Some(id), Belief::Member(epoch)) = (&client.id, &client.belief) else { continue };
            let Some(member) = state.members().find(|member| member.id == *id) else { continue };
            if member.epoch != *epoch && member.previous_epoch != *epoch {
                continue;
            }
            let holds: Held = member.holds().copied().collect();
            assert!(
                client.owned.is_subset(&holds),
                "seed {}: {id} reads {:?} and holds {holds:?}",
                self.seed,
                client.owned
            );
        }
    }

    fn deliver(&mut self, waiting: Waiting, reply: Reply, by: Option<usize>) {
        if let Reply::Synced(_, _, assignment) = &reply {
            self.note_given(waiting, assignment);
        }
        if self.rng.random_bool(self.replies_lost) {
            if let Some(by) = by {
                self.clients[by].tells = true;
            }
            return;
        }
        let owner = self.clients.iter().position(|client| match client.belief {
            Belief::Joining(mine) | Belief::Syncing(mine, _) => mine == waiting,
            _ => false,
        });
        match (owner, by, reply) {
            (Some(index), _, Reply::ConsumerHeartbeat(Ok(reply)))
            | (None, Some(index), Reply::ConsumerHeartbeat(Ok(reply))) => {
                self.clients[index].reply(reply);
            }
            (Some(index), _, Reply::ConsumerHeartbeat(Err((code, _))))
            | (None, Some(index), Reply::ConsumerHeartbeat(Err((code, _)))) => {
                self.clients[index].fenced(code)
            }
            (Some(index), _, reply) => self.clients[index].answered(reply),
            (None, Some(index), Reply::Heartbeat(code)) if code != ErrorCode::NONE => {
                self.clients[index].refused(code);
            }
            _ => {}
        }
    }

    /// Remembers an assignment that left the group, whether or not it arrives.
    fn note_given(&mut self, waiting: Waiting, assignment: &Bytes) {
        let holder = self.clients.iter().find_map(|client| match client.belief {
            Belief::Syncing(mine, generation) if mine == waiting => {
                Some((client.id.clone().expect("it has joined"), client.instance.clone(), generation))
            }
            _ => None,
        });
        let Some((id, instance, generation)) = holder else { return };
        if let Some(instance) = &instance {
            self.borne.insert(id.clone(), instance.clone());
        }
        for spot in spots(&consumer_protocol::assignment(assignment).unwrap_or_default()) {
            let before = self.given.entry((generation.raw(), spot)).or_insert_with(|| id.clone());
            let same_name = instance.is_some() && self.borne.get(before) == instance.as_ref();
            assert!(
                *before == id || same_name,
                "seed {}: {spot:?} was given to {before} and to {id} in generation {generation}",
                self.seed
            );
        }
    }

    fn act(&mut self, index: usize) {
        let waiting = self.waiting();
        let fresh = MemberId::new(format!("m{}", self.next));
        let client = &mut self.clients[index];
        if !client.alive {
            return;
        }
        let event = match (client.classic, client.belief.clone()) {
            (false, Belief::Member(epoch)) => Event::ConsumerHeartbeat(client.beat(epoch), waiting),
            (_, Belief::Joining(_) | Belief::Syncing(..)) => {
                // A client that lost its reply asks again after its own time-out.
                if self.rng.random_bool(0.05) {
                    self.clients[index].belief = Belief::Outside;
                }
                return;
            }
            (false, _) => {
                client.id.get_or_insert(fresh);
                client.lose_all();
                client.belief = Belief::Joining(waiting);
                Event::ConsumerHeartbeat(client.beat(0), waiting)
            }
            (true, Belief::Outside | Belief::Member(_)) => {
                client.lose_all();
                client.belief = Belief::Joining(waiting);
                Event::Join(client.join(fresh), waiting)
            }
            (true, Belief::Joined(generation, leads, members)) => {
                client.belief = Belief::Syncing(waiting, generation);
                let assignments = if leads { assign(&members, self.partitions) } else { Vec::new() };
                let caller = client.caller(generation);
                Event::Sync(Sync { caller, protocol: (None, Some("range".to_owned())), assignments }, waiting)
            }
            (true, Belief::Holding(generation)) => Event::Heartbeat(client.caller(generation), waiting),
        };
        self.step(event, Some(index));
    }

    /// A client reads on where it is, or where the group has committed, and perhaps commits.
    fn read(&mut self, index: usize) {
        let client = &mut self.clients[index];
        let epoch = match client.belief {
            Belief::Member(epoch @ 1..) => epoch,
            Belief::Holding(generation) => generation.raw(),
            _ => return,
        };
        let Some(id) = client.id.clone().filter(|_| client.alive) else { return };
        let owned = client.owned.clone();
        client.positions.retain(|spot, _| owned.contains(spot));
        for spot in owned {
            let end = self.ends.get(&spot).copied().unwrap_or(0);
            let from = self.committed.get(&spot).copied().unwrap_or(0);
            let position = client.positions.entry(spot).or_insert(from);
            let until = end.min(*position + self.rng.random_range(0..4));
            for offset in *position..until {
                self.delivered.insert((spot, offset));
                let reader = (id.clone(), client.instance.clone());
                let before = self.readers.entry((spot, epoch)).or_insert_with(|| reader.clone());
                let heir = before.1.is_some() && before.1 == reader.1;
                assert!(
                    *before == reader || heir,
                    "seed {}: {spot:?} was read by {before:?} and by {reader:?} in generation {epoch}",
                    self.seed
                );
            }
            *position = until;
        }
        if self.rng.random_bool(0.5) {
            let caller = client.caller(Generation::new(epoch));
            let positions = client.positions.clone();
            if self.rng.random_bool(self.replies_lost) {
                self.late.push((caller, positions));
            } else {
                self.commit(&caller, positions, true);
            }
        }
    }

    /// A commit reaches the broker, which believes only a client that still waits when it takes the group back. Nobody
    /// here wants to read again: it never goes back.
    fn commit(&mut self, caller: &Caller, mut positions: BTreeMap<TopicIdPartition, i64>, waits: bool) {
        match self.machine.may_commit(self.now, caller) {
            ErrorCode::NONE => {}
            ErrorCode::STALE_MEMBER_EPOCH => positions.retain(|(topic, partition), _| {
                let name = self.setting.topics.name(*topic).expect("the one topic").clone();
                self.machine.has_held(caller, &(name, *partition))
            }),
            _ => return,
        }
        let stands = |spot| self.committed.get(spot).copied().unwrap_or(0);
        let goes_back = positions.iter().any(|(spot, position)| stands(spot) > *position);
        if goes_back && !waits {
            return;
        }
        assert!(!goes_back, "seed {}: {positions:?} takes {:?} back", self.seed, self.committed);
        self.committed.extend(positions);
    }

    fn produce(&mut self) {
        let spot = (topic(), PartitionId::new(self.rng.random_range(0..self.partitions)));
        *self.ends.entry(spot).or_default() += 1;
    }

    fn disturb(&mut self) {
        let index = self.rng.random_range(0..self.clients.len());
        let waiting = self.waiting();
        let client = &mut self.clients[index];
        match self.rng.random_range(0..30) {
            0 => client.alive = false,
            1 | 2 if !client.alive => {
                client.alive = true;
                client.id = None;
                client.lose_all();
                client.belief = Belief::Outside;
            }
            3 => {
                let Some(id) = client.id.take() else { return };
                client.belief = Belief::Outside;
                client.lose_all();
                if client.classic {
                    let leaver = client.leaver(&id);
                    return self.step(Event::Leave(vec![leaver], waiting), None);
                }
                let epoch = if client.instance.is_some() { -2 } else { -1 };
                let beat = ConsumerHeartbeat { member: id, ..client.beat_of(MemberId::from(""), epoch) };
                self.step(Event::ConsumerHeartbeat(beat, waiting), None);
            }
            // An upgrade, or back, one client at a time: it leaves and comes again with the other protocol.
            4 if self.protocols == Protocols::Mixed => {
                client.classic = !client.classic;
                client.id = None;
                client.lose_all();
                client.belief = Belief::Outside;
            }
            5 if self.protocols == Protocols::Mixed && self.partitions < 12 => {
                self.partitions += 1;
                self.setting.topics = topics(self.partitions);
                self.step(Event::Topics(Arc::clone(&self.setting.topics)), None);
            }
            6..=8 if !self.late.is_empty() => {
                let at = self.rng.random_range(0..self.late.len());
                let (caller, positions) = self.late.swap_remove(at);
                self.commit(&caller, positions, false);
            }
            _ => {}
        }
    }

    fn pass(&mut self, by: Duration) {
        self.now += by;
        if self.rng.random_bool(self.broker_fails / 4.0) {
            self.hand_over();
        }
        if self.machine.next_deadline().is_some_and(|deadline| deadline <= self.now) {
            self.step(Event::Tick, None);
        }
    }
}

/// One run, with a good end.
pub fn run(seed: u64, protocols: Protocols) {
    let mut world = World::new(seed, protocols);
    for _ in 0..STEPS {
        let index = world.rng.random_range(0..world.clients.len());
        world.produce();
        world.act(index);
        world.read(index);
        world.disturb();
        let pause = Duration::from_millis(world.rng.random_range(0..TICK.as_millis() as u64));
        world.pass(pause);
    }
    heal(&mut world);
}

/// Nothing fails any more: within a few time-outs everybody holds a part, and the parts are the whole.
fn heal(world: &mut World) {
    (world.replies_lost, world.broker_fails) = (0.0, 0.0);
    for client in &mut world.clients {
        client.alive = true;
        client.tells = true;
        if matches!(client.belief, Belief::Joining(_) | Belief::Syncing(..)) {
            client.belief = Belief::Outside;
        }
    }
    let end = world.now + 8 * (REBALANCE + SESSION);
    while world.now < end {
        for index in 0..world.clients.len() {
            world.act(index);
            world.read(index);
        }
        world.pass(TICK);
    }
    let seed = world.seed;
    assert_eq!(world.machine.phase(), "Stable", "seed {seed}: the group settles");
    let mut held = Held::new();
    for client in &world.clients {
        assert!(
            matches!(client.belief, Belief::Member(1..) | Belief::Holding(_)),
            "seed {seed}: a live client is left out: {:?}",
            client.belief
        );
        for spot in &client.owned {
            assert!(held.insert(*spot), "seed {seed}: {spot:?} is read twice");
        }
    }
    for spot in &held {
        let end = world.ends.get(spot).copied().unwrap_or(0);
        let lost: Vec<i64> = (0..end).filter(|offset| !world.delivered.contains(&(*spot, *offset))).collect();
        assert!(lost.is_empty(), "seed {seed}: of {spot:?} nobody read {lost:?}");
    }
    // Classic members see to a topic's growth themselves: a classic group shares what its leader knew.
    let knows_all = matches!(world.machine, Machine::Consumer(_)) || world.protocols == Protocols::Classic;
    if knows_all {
        assert_eq!(
            held.len(),
            world.partitions as usize,
            "seed {seed}: every partition has a reader in {:?}",
            world.machine
        );
    }
    let restored = Machine::restore(
        &world.setting,
        world.head.clone().expect("kept"),
        world.kept.values().cloned().collect(),
        world.now,
    );
    assert_eq!(restored.holders(), world.machine.holders(), "seed {seed}: the registry has it as it is");
}
