//! A share group whose members join, leave, die and lose responses, on a topic that grows, with brokers that
//! are lost before, during or after a write.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use loggos_control::group::assignor::TopicIdPartitionSet;
use loggos_control::group::config::ConsumerLimits;
use loggos_control::group::event::{GroupAction, GroupEvent, JOINING, LEAVING};
use loggos_control::group::machine::GroupStateMachine;
use loggos_control::group::record::{GroupRecordChange, HeadRecord, MemberRecord};
use loggos_control::group::share_membership::state::{ShareGroupState, ShareHeartbeat};
use loggos_protocol::ids::{MemberId, Timestamp, TopicName};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::registry::record::Record;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::world::{SESSION, config};

const TICK: Duration = Duration::from_millis(500);
const LIMITS: ConsumerLimits = ConsumerLimits { session: SESSION, interval: TICK, members: 64 };

#[derive(Clone, Default)]
struct Client {
    is_alive: bool,
    epoch: i32,
    assigned: TopicIdPartitionSet,
}

struct World {
    rng: SmallRng,
    now: Instant,
    partitions: i32,
    state: ShareGroupState,
    head: HeadRecord,
    stored: BTreeMap<MemberId, Vec<u8>>,
    clients: Vec<Client>,
    /// The probability of each fault.
    faults: f64,
}

impl World {
    /// Returns false if the broker is lost, and another has restored the group.
    fn persist(&mut self, change: Option<GroupRecordChange>) -> bool {
        let is_lost = self.rng.random_bool(self.faults);
        if let Some(GroupRecordChange { head, members }) = change {
            // The members are written first, and the group's own node last.
            let all = members.len() + 1;
            let written = if is_lost { self.rng.random_range(0..=all) } else { all };
            for (id, record) in members.into_iter().take(written) {
                match record {
                    Some(record) => self.stored.insert(id, record.to_bytes()),
                    None => self.stored.remove(&id),
                };
            }
            if written == all {
                assert!(head.generation >= self.head.generation, "epochs only grow");
                self.head = head;
            }
        }
        if is_lost {
            let members =
                self.stored.values().map(|bytes| MemberRecord::from_bytes(bytes).expect("a member"));
            let restored = GroupStateMachine::restore(
                &config(self.partitions),
                self.head.clone(),
                members.collect(),
                self.now,
            );
            let GroupStateMachine::Share(state) = restored else { panic!("it is still a share group") };
            self.state = state;
        }
        !is_lost
    }

    fn heartbeat(&mut self, index: usize, epoch: i32) {
        let beat = ShareHeartbeat {
            member: MemberId::new(format!("m{index}")),
            epoch,
            rack: None,
            names: (epoch == JOINING).then(|| [TopicName::new("t")].into()),
            client_id: "sim".to_owned(),
            client_host: "/127.0.0.1".to_owned(),
            at: Timestamp::NONE,
        };
        self.state.set_topics(&config(self.partitions).topics);
        let reply = self.state.heartbeat(self.now, &LIMITS, beat);
        let change = self.state.take_change();
        if !self.persist(change) || self.rng.random_bool(self.faults) {
            return;
        }
        let client = &mut self.clients[index];
        match reply {
            Ok(reply) if epoch != LEAVING => {
                assert!(reply.epoch >= epoch.max(1), "a member's epoch only grows");
                assert!(epoch != JOINING || reply.assignment.as_ref().is_some_and(|first| !first.is_empty()));
                client.epoch = reply.epoch;
                client.assigned = reply.assignment.unwrap_or(client.assigned.clone());
                assert_eq!(
                    client.assigned, self.state.members[&reply.member].assigned,
                    "it misses no assignment"
                );
            }
            Ok(_) => {}
            Err((code, message)) => {
                assert_eq!(
                    code,
                    ErrorCode::UNKNOWN_MEMBER_ID,
                    "only an expired member is rejected: {message}"
                );
                client.epoch = JOINING;
            }
        }
    }

    fn round(&mut self) {
        self.now += TICK;
        let mut actions = Vec::new();
        self.state.step(self.now, GroupEvent::Tick, &mut actions);
        if let Some(GroupAction::Persist(change)) = actions.pop() {
            self.persist(Some(change));
        }
        for index in 0..self.clients.len() {
            if self.clients[index].is_alive {
                self.heartbeat(index, self.clients[index].epoch);
            }
        }
    }
}

pub fn run(seed: u64) {
    let mut rng = SmallRng::seed_from_u64(seed);
    let (clients, partitions) = (vec![Client::default(); rng.random_range(1..10)], rng.random_range(1..4));
    let (state, now, stored) = (ShareGroupState::default(), Instant::now(), BTreeMap::new());
    let mut world = World { rng, now, partitions, head: state.head(), state, stored, clients, faults: 0.05 };
    for _ in 0..40 {
        let index = world.rng.random_range(0..world.clients.len());
        match world.rng.random_range(0..12) {
            0 => world.partitions += 1,
            1 => world.clients[index].is_alive = false,
            2 => {
                world.heartbeat(index, LEAVING);
                world.clients[index] = Client::default();
            }
            3..7 => world.clients[index].is_alive = true,
            _ => {}
        }
        world.round();
    }
    world.faults = 0.0;
    (0..SESSION.as_millis() / TICK.as_millis() + 3).for_each(|_| world.round());
    let alive: Vec<&Client> = world.clients.iter().filter(|client| client.is_alive).collect();
    assert_eq!((world.state.members.len(), world.stored.len()), (alive.len(), alive.len()));
    assert!(alive.iter().all(|client| client.epoch == world.state.epoch && !client.assigned.is_empty()));
    let sharers = alive.len().div_ceil(world.partitions as usize).max(2).min(alive.len());
    for partition in 0..world.partitions {
        let has_it = |client: &&&Client| client.assigned.iter().any(|(_, id)| id.raw() == partition);
        assert_eq!(alive.iter().filter(has_it).count(), sharers, "partition {partition}");
    }
}
