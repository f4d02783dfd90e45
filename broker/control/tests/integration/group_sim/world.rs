//! The group, its registry, brokers that are lost, and the clients around them, in virtual time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use loggos_control::group::assignor::{AssignableTopics, TopicIdPartition, TopicIdPartitionSet};
use loggos_control::group::config::{AllowedMigrations, ClassicLimits, ConsumerLimits, GroupConfig};
use loggos_control::group::event::{
    CallingMember, ConsumerHeartbeat, GroupAction, GroupEvent, GroupReply, GroupRequestId, SyncGroupParams,
};
use loggos_control::group::machine::GroupStateMachine;
use loggos_control::group::record::{GroupRecordChange, HeadRecord, MemberRecord};
use loggos_protocol::ids::{Generation, MemberId, PartitionId, TopicId, TopicName};
use loggos_protocol::kafka::consumer_protocol::{self, Partitions};
use loggos_protocol::kafka::error_code::ErrorCode;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::client::{Client, ClientState, assign};

const STEPS: usize = 300;
pub const SESSION: Duration = Duration::from_secs(6);
pub const REBALANCE: Duration = Duration::from_secs(10);
/// The longest interval between a live client's requests.
const TICK: Duration = Duration::from_millis(500);

/// Which clients there are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocols {
    /// Only classic ones, on a fixed topic, with an initial rebalance delay.
    Classic,
    /// Of both kinds, changing from one to the other, on a topic that grows.
    Mixed,
}

pub struct World {
    protocols: Protocols,
    seed: u64,
    rng: SmallRng,
    now: Instant,
    config: GroupConfig,
    partitions: i32,
    machine: GroupStateMachine,
    clients: Vec<Client>,
    next: u64,
    head: Option<HeadRecord>,
    stored: BTreeMap<MemberId, MemberRecord>,
    epoch: i32,
    replies_lost: f64,
    broker_fails: f64,
    /// The log end offset of each partition.
    ends: BTreeMap<TopicIdPartition, i64>,
    committed: BTreeMap<TopicIdPartition, i64>,
    /// Commits that sit in a socket, abandoned by their clients.
    late: Vec<(CallingMember, BTreeMap<TopicIdPartition, i64>)>,
    /// How the members identified themselves when the offsets were reset.
    before_resets: Vec<CallingMember>,
    delivered: BTreeSet<(TopicIdPartition, i64)>,
    /// The reader of a partition in a generation: never two, except a static member and its successor.
    readers: BTreeMap<(TopicIdPartition, i32), (MemberId, Option<String>)>,
    /// The assignee of each partition in each classic generation, even if the response was lost: never two,
    /// except a static member and its successor.
    given: BTreeMap<(i32, TopicIdPartition), MemberId>,
    /// The instance id of each static member id.
    instance_ids: BTreeMap<MemberId, String>,
}

fn topic() -> TopicId {
    TopicId::from_bytes([1; 16])
}

fn topics(partitions: i32) -> Arc<AssignableTopics> {
    Arc::new(AssignableTopics::new([(TopicName::new("t"), topic(), partitions)].into_iter()))
}

/// Partitions of the one topic.
pub fn partition_set(partitions: &Partitions) -> TopicIdPartitionSet {
    partitions.values().flatten().map(|partition| (topic(), *partition)).collect()
}

/// The broker's configs and topics.
pub fn config(partitions: i32) -> GroupConfig {
    GroupConfig {
        classic: ClassicLimits {
            session_min: Duration::from_secs(1),
            session_max: Duration::from_secs(60),
            members: 64,
            initial_delay: Duration::ZERO,
        },
        consumer: ConsumerLimits { session: SESSION, interval: TICK, members: 64 },
        assignment_interval: Duration::from_secs(1),
        streams: Default::default(),
        share: Default::default(),
        migration: AllowedMigrations { upgrade: true, downgrade: true },
        topics: topics(partitions),
        is_paused: false,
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
                state: ClientState::Outside,
                owned: TopicIdPartitionSet::new(),
                positions: BTreeMap::new(),
                sends_full_request: true,
                by_pattern: rng.random_bool(0.3),
                alive: rng.random_bool(0.8),
            })
            .collect();
        let config = GroupConfig {
            classic: ClassicLimits { initial_delay, ..config(partitions).classic },
            ..config(partitions)
        };
        Self {
            protocols,
            seed,
            now: Instant::now(),
            machine: GroupStateMachine::new(&config),
            config,
            partitions,
            clients,
            next: 0,
            head: None,
            stored: BTreeMap::new(),
            epoch: 0,
            replies_lost: if rng.random_bool(0.5) { 0.05 } else { 0.0 },
            broker_fails: if rng.random_bool(0.5) { 0.02 } else { 0.0 },
            ends: BTreeMap::new(),
            committed: BTreeMap::new(),
            late: Vec::new(),
            before_resets: Vec::new(),
            delivered: BTreeSet::new(),
            readers: BTreeMap::new(),
            given: BTreeMap::new(),
            instance_ids: BTreeMap::new(),
            rng,
        }
    }

    fn next_request(&mut self) -> GroupRequestId {
        self.next += 1;
        GroupRequestId(self.next)
    }

    fn step(&mut self, event: GroupEvent, by: Option<usize>) {
        let mut actions = Vec::new();
        self.machine.step(self.now, &self.config, event, &mut actions);
        for action in actions {
            match action {
                GroupAction::Persist(change) => {
                    if self.rng.random_bool(self.broker_fails) {
                        // Nothing that comes after the write has happened; the write itself may have.
                        if self.rng.random_bool(0.5) {
                            self.persist(change);
                        }
                        return self.fail_over();
                    }
                    self.persist(change);
                }
                GroupAction::Reply(request, reply) => self.deliver(request, reply, by),
            }
        }
        self.check();
    }

    fn persist(&mut self, change: GroupRecordChange) {
        assert!(change.head.generation.raw() >= self.epoch, "seed {}: epochs only grow", self.seed);
        self.epoch = change.head.generation.raw();
        for (id, record) in change.members {
            match record {
                Some(record) => self.stored.insert(id, record),
                None => self.stored.remove(&id),
            };
        }
        if let GroupStateMachine::Classic(state) = &self.machine
            && !change.head.rebalancing
        {
            let now: Vec<MemberRecord> = state.records().collect();
            let stored: Vec<MemberRecord> = self.stored.values().cloned().collect();
            assert_eq!(stored, now, "seed {}: the registry has every member as it is", self.seed);
        }
        self.head = Some(change.head);
    }

    /// The broker is lost with all its waiting requests; the next one continues from the registry.
    fn fail_over(&mut self) {
        self.machine = match &self.head {
            Some(head) => {
                let members = self.stored.values().cloned().collect();
                GroupStateMachine::restore(&self.config, head.clone(), members, self.now)
            }
            None => GroupStateMachine::new(&self.config),
        };
        for client in &mut self.clients {
            if matches!(client.state, ClientState::Joining(_) | ClientState::Syncing(..)) {
                client.state = ClientState::Outside;
            }
            client.sends_full_request = true;
        }
        self.check();
    }

    /// No member holds a partition that the group doesn't know of: as the group assigns none twice, no two
    /// members read the same.
    fn check(&self) {
        let GroupStateMachine::Consumer(state) = &self.machine else { return };
        let mut held = TopicIdPartitionSet::new();
        for member in state.members() {
            for topic_partition in member.holds() {
                assert!(
                    held.insert(*topic_partition),
                    "seed {}: {topic_partition:?} is held twice",
                    self.seed
                );
            }
        }
        for client in &self.clients {
            let (Some(id), ClientState::Member(epoch)) = (&client.id, &client.state) else { continue };
            let Some(member) = state.members().find(|member| member.id == *id) else { continue };
            if member.epoch != *epoch && member.previous_epoch != *epoch {
                continue;
            }
            let holds: TopicIdPartitionSet = member.holds().copied().collect();
            assert!(
                client.owned.is_subset(&holds),
                "seed {}: {id} reads {:?} and holds {holds:?}",
                self.seed,
                client.owned
            );
        }
    }

    fn deliver(&mut self, request: GroupRequestId, reply: GroupReply, by: Option<usize>) {
        if let GroupReply::Synced(_, _, assignment) = &reply {
            self.note_given(request, assignment);
        }
        if self.rng.random_bool(self.replies_lost) {
            if let Some(by) = by {
                self.clients[by].sends_full_request = true;
            }
            return;
        }
        let owner = self.clients.iter().position(|client| match client.state {
            ClientState::Joining(mine) | ClientState::Syncing(mine, _) => mine == request,
            _ => false,
        });
        match (owner, by, reply) {
            (Some(index), _, GroupReply::ConsumerHeartbeat(Ok(reply)))
            | (None, Some(index), GroupReply::ConsumerHeartbeat(Ok(reply))) => {
                self.clients[index].reply(reply);
            }
            (Some(index), _, GroupReply::ConsumerHeartbeat(Err((code, _))))
            | (None, Some(index), GroupReply::ConsumerHeartbeat(Err((code, _)))) => {
                self.clients[index].fenced(code)
            }
            (Some(index), _, reply) => self.clients[index].on_response(reply),
            (None, Some(index), GroupReply::Heartbeat(code)) if code != ErrorCode::NONE => {
                self.clients[index].on_error(code);
            }
            _ => {}
        }
    }

    /// Remembers an assignment that left the group, whether or not it arrives.
    fn note_given(&mut self, request: GroupRequestId, assignment: &Bytes) {
        let holder = self.clients.iter().find_map(|client| match client.state {
            ClientState::Syncing(mine, generation) if mine == request => {
                Some((client.id.clone().expect("it has joined"), client.instance.clone(), generation))
            }
            _ => None,
        });
        let Some((id, instance, generation)) = holder else { return };
        if let Some(instance) = &instance {
            self.instance_ids.insert(id.clone(), instance.clone());
        }
        for topic_partition in partition_set(&consumer_protocol::assignment(assignment).unwrap_or_default()) {
            let before = self.given.entry((generation.raw(), topic_partition)).or_insert_with(|| id.clone());
            let same_name = instance.is_some() && self.instance_ids.get(before) == instance.as_ref();
            assert!(
                *before == id || same_name,
                "seed {}: {topic_partition:?} was given to {before} and to {id} in generation {generation}",
                self.seed
            );
        }
    }

    fn act(&mut self, index: usize) {
        let request = self.next_request();
        let new_member_id = MemberId::new(format!("m{}", self.next));
        let client = &mut self.clients[index];
        if !client.alive {
            return;
        }
        let event = match (client.classic, client.state.clone()) {
            (false, ClientState::Member(epoch)) => GroupEvent::ConsumerHeartbeat(client.beat(epoch), request),
            (_, ClientState::Joining(_) | ClientState::Syncing(..)) => {
                // A client that lost its response retries after its own timeout.
                if self.rng.random_bool(0.05) {
                    self.clients[index].state = ClientState::Outside;
                }
                return;
            }
            (false, _) => {
                client.id.get_or_insert(new_member_id);
                client.lose_all();
                client.state = ClientState::Joining(request);
                GroupEvent::ConsumerHeartbeat(client.beat(0), request)
            }
            (true, ClientState::Outside | ClientState::Member(_)) => {
                client.lose_all();
                client.state = ClientState::Joining(request);
                GroupEvent::Join(client.join(new_member_id), request)
            }
            (true, ClientState::Joined(generation, leads, members)) => {
                client.state = ClientState::Syncing(request, generation);
                let assignments = if leads { assign(&members, self.partitions) } else { Vec::new() };
                let caller = client.caller(generation);
                GroupEvent::Sync(
                    SyncGroupParams { caller, protocol: (None, Some("range".to_owned())), assignments },
                    request,
                )
            }
            (true, ClientState::Holding(generation)) => {
                GroupEvent::Heartbeat(client.caller(generation), request)
            }
        };
        self.step(event, Some(index));
    }

    /// A client reads from its position or the committed offset, and may commit.
    fn read(&mut self, index: usize) {
        let client = &mut self.clients[index];
        let epoch = match client.state {
            ClientState::Member(epoch @ 1..) => epoch,
            ClientState::Holding(generation) => generation.raw(),
            _ => return,
        };
        let Some(id) = client.id.clone().filter(|_| client.alive) else { return };
        let owned = client.owned.clone();
        client.positions.retain(|topic_partition, _| owned.contains(topic_partition));
        for topic_partition in owned {
            let end = self.ends.get(&topic_partition).copied().unwrap_or(0);
            let from = self.committed.get(&topic_partition).copied().unwrap_or(0);
            let position = client.positions.entry(topic_partition).or_insert(from);
            let until = end.min(*position + self.rng.random_range(0..4));
            for offset in *position..until {
                self.delivered.insert((topic_partition, offset));
                let reader = (id.clone(), client.instance.clone());
                let before = self.readers.entry((topic_partition, epoch)).or_insert_with(|| reader.clone());
                let is_successor = before.1.is_some() && before.1 == reader.1;
                assert!(
                    *before == reader || is_successor,
                    "seed {}: {topic_partition:?} was read by {before:?} and by {reader:?} in generation {epoch}",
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

    /// A commit reaches the broker, which rewinds only for a client that still waits. No client here wants to
    /// replay, so offsets never go back.
    fn commit(
        &mut self,
        caller: &CallingMember,
        mut positions: BTreeMap<TopicIdPartition, i64>,
        waits: bool,
    ) {
        if self.machine.is_withheld(&caller.member) {
            return;
        }
        match self.machine.may_commit(self.now, caller) {
            ErrorCode::NONE => {}
            ErrorCode::STALE_MEMBER_EPOCH => positions.retain(|(topic, partition), _| {
                let name = self.config.topics.name(*topic).expect("the one topic").clone();
                self.machine.has_held(caller, &(name, *partition))
            }),
            _ => return,
        }
        let committed = |topic_partition| self.committed.get(topic_partition).copied().unwrap_or(0);
        let goes_back =
            positions.iter().any(|(topic_partition, position)| committed(topic_partition) > *position);
        if goes_back && !waits {
            return;
        }
        assert!(!goes_back, "seed {}: {positions:?} takes {:?} back", self.seed, self.committed);
        self.committed.extend(positions);
    }

    fn produce(&mut self) {
        let topic_partition = (topic(), PartitionId::new(self.rng.random_range(0..self.partitions)));
        *self.ends.entry(topic_partition).or_default() += 1;
    }

    fn disturb(&mut self) {
        let index = self.rng.random_range(0..self.clients.len());
        let request = self.next_request();
        let client = &mut self.clients[index];
        match self.rng.random_range(0..30) {
            0 => client.alive = false,
            1 | 2 if !client.alive => {
                client.alive = true;
                client.id = None;
                client.lose_all();
                client.state = ClientState::Outside;
            }
            3 => {
                let Some(id) = client.id.take() else { return };
                client.state = ClientState::Outside;
                client.lose_all();
                if client.classic {
                    let identity = client.identity(&id);
                    return self.step(GroupEvent::Leave(vec![identity], request), None);
                }
                let epoch = if client.instance.is_some() { -2 } else { -1 };
                let beat = ConsumerHeartbeat { member: id, ..client.beat_of(MemberId::from(""), epoch) };
                self.step(GroupEvent::ConsumerHeartbeat(beat, request), None);
            }
            // An upgrade, or back, one client at a time: it leaves and comes again with the other protocol.
            4 if self.protocols == Protocols::Mixed => {
                client.classic = !client.classic;
                client.id = None;
                client.lose_all();
                client.state = ClientState::Outside;
            }
            5 if self.protocols == Protocols::Mixed && self.partitions < 12 => {
                self.partitions += 1;
                self.config.topics = topics(self.partitions);
                self.step(GroupEvent::Topics(Arc::clone(&self.config.topics)), None);
            }
            6..=8 if !self.late.is_empty() => {
                let at = self.rng.random_range(0..self.late.len());
                let (caller, positions) = self.late.swap_remove(at);
                self.commit(&caller, positions, false);
            }
            _ => {}
        }
    }

    /// Pauses and resumes the group, and skips all records while it is paused. A position from before that
    /// takes the offsets back, which `commit` notices.
    fn operate(&mut self) {
        if self.rng.random_bool(0.03) {
            self.config.is_paused = !self.config.is_paused;
        }

        if self.config.is_paused && self.machine.has_released() && self.rng.random_bool(0.2) {
            for (topic_partition, end) in &self.ends {
                self.delivered.extend((0..*end).map(|offset| (*topic_partition, offset)));
                self.committed.insert(*topic_partition, *end);
            }
            for client in self.clients.iter().filter(|client| client.id.is_some()) {
                match client.state {
                    ClientState::Member(epoch @ 1..) => {
                        self.before_resets.push(client.caller(Generation::new(epoch)))
                    }
                    ClientState::Holding(generation) => self.before_resets.push(client.caller(generation)),
                    _ => {}
                }
            }
        }

        // Some applications commit positions of partitions that they no longer have.
        for caller in Vec::from_iter(self.before_resets.iter().rev().take(16).cloned()) {
            self.commit(&caller, self.committed.keys().map(|key| (*key, 0)).collect(), true);
        }
    }

    fn pass(&mut self, by: Duration) {
        self.now += by;
        if self.rng.random_bool(self.broker_fails / 4.0) {
            self.fail_over();
        }
        if self.machine.next_deadline().is_some_and(|deadline| deadline <= self.now) {
            self.step(GroupEvent::Tick, None);
        }
    }
}

/// One run, which ends without faults.
pub fn run(seed: u64, protocols: Protocols) {
    run_beside(seed, protocols, |_| ());
}

/// As [`run`], with pauses and resets.
pub fn run_with_pauses(seed: u64, protocols: Protocols) {
    run_beside(seed, protocols, World::operate);
}

fn run_beside(seed: u64, protocols: Protocols, operator: fn(&mut World)) {
    let mut world = World::new(seed, protocols);
    for _ in 0..STEPS {
        let index = world.rng.random_range(0..world.clients.len());
        world.produce();
        world.act(index);
        world.read(index);
        world.disturb();
        operator(&mut world);
        let pause = Duration::from_millis(world.rng.random_range(0..TICK.as_millis() as u64));
        world.pass(pause);
    }
    heal(&mut world);
}

/// The faults end: within a few timeouts, every partition has exactly one owner.
fn heal(world: &mut World) {
    (world.replies_lost, world.broker_fails) = (0.0, 0.0);
    world.config.is_paused = false;
    for client in &mut world.clients {
        client.alive = true;
        client.sends_full_request = true;
        if matches!(client.state, ClientState::Joining(_) | ClientState::Syncing(..)) {
            client.state = ClientState::Outside;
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
    assert_eq!(world.machine.phase(), "Stable", "seed {seed}: the group becomes stable");
    let mut held = TopicIdPartitionSet::new();
    for client in &world.clients {
        assert!(
            matches!(client.state, ClientState::Member(1..) | ClientState::Holding(_)),
            "seed {seed}: a live client is left out: {:?}",
            client.state
        );
        for topic_partition in &client.owned {
            assert!(held.insert(*topic_partition), "seed {seed}: {topic_partition:?} is read twice");
        }
    }
    for topic_partition in &held {
        let end = world.ends.get(topic_partition).copied().unwrap_or(0);
        let lost: Vec<i64> =
            (0..end).filter(|offset| !world.delivered.contains(&(*topic_partition, *offset))).collect();
        assert!(lost.is_empty(), "seed {seed}: of {topic_partition:?} no member read {lost:?}");
    }
    // Classic members watch a topic's growth themselves: a classic group shares the partitions that its
    // leader knew.
    let knows_all =
        matches!(world.machine, GroupStateMachine::Consumer(_)) || world.protocols == Protocols::Classic;
    if knows_all {
        assert_eq!(
            held.len(),
            world.partitions as usize,
            "seed {seed}: every partition has a reader in {:?}",
            world.machine
        );
    }
    let restored = GroupStateMachine::restore(
        &world.config,
        world.head.clone().expect("persisted"),
        world.stored.values().cloned().collect(),
        world.now,
    );
    assert_eq!(restored.owners(), world.machine.owners(), "seed {seed}: the registry has it as it is");
}
