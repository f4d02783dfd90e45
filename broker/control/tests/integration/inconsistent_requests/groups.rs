//! Groups of each kind under inconsistent requests, changes of topics, timeouts and reloads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use loggos_control::group::config::GroupConfig;
use loggos_control::group::event::{
    ConsumerHeartbeat, GroupAction, GroupEvent, GroupReply, GroupRequestId, JOINING,
};
use loggos_control::group::machine::GroupStateMachine;
use loggos_control::group::record::{GroupRecordChange, HeadRecord, Kind, MemberRecord};
use loggos_control::group::share_membership::state::ShareGroupState;
use loggos_control::group::streams::{StreamsGroupState, Topology};
use loggos_protocol::ids::{MemberId, PartitionId, TopicName};

use super::group_requests::{Clients, INSTANCES, TOPICS};
use super::{Dice, for_each_seed};
use crate::streams_groups::group::Group;

const SEEDS: u64 = 100;
const STEPS: usize = 100;

struct World {
    clients: Clients,
    machine: GroupStateMachine,
    config: GroupConfig,
    now: Instant,
    requests_sent: u64,
    /// The requests that have no response yet.
    waiting: BTreeSet<GroupRequestId>,
    stored_head: HeadRecord,
    stored_members: BTreeMap<MemberId, MemberRecord>,
    stored_topology: Option<Bytes>,
}

impl World {
    fn new(mut dice: Dice, kind: Kind) -> Self {
        let mut config = Group::new(&TOPICS.map(|name| (name, 3))).config;
        let delays = [Duration::ZERO, Duration::ZERO, Duration::from_secs(1)];
        config.classic.initial_delay = dice.pick(&delays);
        config.streams.initial_delay = dice.pick(&delays);
        config.assignment_interval = dice.pick(&delays);
        config.streams.standbys = dice.below(3);
        config.migration.downgrade = !dice.one_in(4);

        let machine = match kind {
            Kind::Share => GroupStateMachine::Share(ShareGroupState::default()),
            _ => GroupStateMachine::new(&config),
        };
        Self {
            clients: Clients::new(dice),
            stored_head: machine.head(),
            stored_members: BTreeMap::new(),
            stored_topology: None,
            machine,
            config,
            now: Instant::now(),
            requests_sent: 0,
            waiting: BTreeSet::new(),
        }
    }

    fn step(&mut self, event: GroupEvent) {
        let mut actions = Vec::new();
        self.machine.step(self.now, &self.config, event, &mut actions);
        for action in actions {
            match action {
                GroupAction::Persist(change) => self.persist(change),
                GroupAction::Reply(request, reply) => {
                    assert!(self.waiting.remove(&request), "a request gets two responses");
                    self.clients.learn(&reply);
                }
            }
        }
    }

    fn persist(&mut self, change: GroupRecordChange) {
        self.stored_head = change.head;
        for (id, record) in change.members {
            match record {
                Some(record) => self.stored_members.insert(id, record),
                None => self.stored_members.remove(&id),
            };
        }
        if let GroupStateMachine::Streams(state) = &mut self.machine
            && let Some(topology) = state.take_new_topology()
        {
            self.stored_topology = Some(topology);
        }

        let mut instances = BTreeSet::new();
        for instance in self.stored_members.values().filter_map(|member| member.instance.as_ref()) {
            assert!(instances.insert(instance), "two members have the instance id {instance}");
        }
    }

    fn reload(&mut self) {
        let head = self.stored_head.clone();
        let members = self.stored_members.values().cloned().collect();
        self.machine = if head.kind == Kind::Streams {
            let stored = self.stored_topology.clone().expect("a stored topology");
            let topology = Topology::from_stored(stored).expect("a valid topology");
            GroupStateMachine::Streams(StreamsGroupState::restore(
                &self.config,
                &head,
                topology,
                members,
                self.now,
            ))
        } else {
            GroupStateMachine::restore(&self.config, head, members, self.now)
        };
        self.waiting.clear();
    }

    fn wait(&mut self, time: Duration) {
        self.now += time;
        if self.machine.next_deadline().is_some_and(|deadline| deadline <= self.now) {
            self.step(GroupEvent::Tick);
        }
    }

    fn send(&mut self, event: impl FnOnce(&mut Clients, GroupRequestId) -> GroupEvent) {
        self.requests_sent += 1;
        let request = GroupRequestId(self.requests_sent);
        self.waiting.insert(request);

        let event = event(&mut self.clients, request);
        self.step(event);
    }

    fn send_any(&mut self, protocol: Kind) {
        match protocol {
            Kind::Classic => self.send(Clients::classic),
            Kind::Consumer => {
                self.send(|clients, request| GroupEvent::ConsumerHeartbeat(clients.consumer(), request))
            }
            Kind::Streams => {
                if let Some(beat) = self.clients.streams() {
                    self.send(|_, request| GroupEvent::StreamsHeartbeat(Box::new(beat), request));
                }
            }
            Kind::Share => self.send_share_heartbeat(),
        }
    }

    fn send_share_heartbeat(&mut self) {
        let GroupStateMachine::Share(state) = &mut self.machine else {
            panic!("a share group has changed its kind")
        };
        state.set_topics(&self.config.topics);
        if self.clients.dice.one_in(4) {
            state.set_backlogs(self.clients.partitions().into_iter().zip([1, 1 << 40, 500]).collect());
        }

        let reply = state.heartbeat(self.now, &self.config.share, self.clients.share());
        self.clients.learn(&GroupReply::ConsumerHeartbeat(reply));
        if let Some(change) = state.take_change() {
            self.persist(change);
        }
    }

    /// Makes the calls of commits, describes and the expiry of offsets.
    fn inspect(&mut self) {
        let caller = self.clients.caller();
        let _ = self.machine.may_commit(self.now, &caller);
        let _ = self.machine.may_fetch(&caller.member, caller.generation);
        self.machine.has_held(&caller, &(TopicName::new(TOPICS[0]), PartitionId::new(0)));
        self.machine.phase();
        self.machine.owners();
        self.machine.subscribed_topics();
        if let GroupStateMachine::Streams(state) = &self.machine {
            state.describe();
        }
    }

    fn assert_silence_empties_the_group(&mut self) {
        for _ in 0..10 {
            self.wait(Duration::from_millis(i32::MAX as u64));
        }

        assert_eq!(self.machine.next_deadline(), None);
        assert!(self.machine.is_empty(), "a member never expires");
        assert!(self.stored_members.is_empty(), "an expired member stays in the registry");
        assert!(self.waiting.is_empty(), "a request gets no response");
    }

    fn assert_a_new_consumer_gets_all_partitions(&mut self) {
        let beat = ConsumerHeartbeat {
            member: MemberId::new("correct"),
            epoch: JOINING,
            instance: Some(INSTANCES[0].to_owned()),
            names: Some(TOPICS.map(TopicName::new).into()),
            regex: None,
            ..self.clients.consumer()
        };
        self.send(|_, request| GroupEvent::ConsumerHeartbeat(beat, request));
        self.wait(Duration::from_secs(1));

        let topics = &self.config.topics;
        let partitions: i32 = topics.names().map(|(_, id)| topics.partitions(id)).sum();
        assert_eq!(self.machine.owners().len(), partitions as usize, "a departed member keeps partitions");
    }
}

/// Sends requests of these protocols, each as often as it is listed.
fn run(protocols: &[Kind]) {
    for_each_seed(SEEDS, |dice| {
        let mut world = World::new(dice, protocols[0]);
        // A reload would repair the indexes that a request has damaged, so half of the seeds have none.
        let has_reloads = world.clients.dice.one_in(2);
        for _ in 0..STEPS {
            match world.clients.dice.below(30) {
                0 if has_reloads => world.reload(),
                1 => {
                    world.config.topics = Arc::new(world.clients.topics());
                    world.step(GroupEvent::Topics(Arc::clone(&world.config.topics)));
                }
                2..4 => world.inspect(),
                4..10 => {
                    let ms = world.clients.dice.pick(&[30, 30, 1000, 6000, 40_000]);
                    world.wait(Duration::from_millis(ms));
                }
                _ => {
                    let protocol = world.clients.dice.pick(protocols);
                    world.send_any(protocol);
                }
            }
        }

        world.assert_silence_empties_the_group();
        if matches!(world.machine.kind(), Kind::Classic | Kind::Consumer) {
            world.assert_a_new_consumer_gets_all_partitions();
        }
    });
}

#[test]
fn a_classic_group_survives() {
    run(&[Kind::Classic]);
}

#[test]
fn a_consumer_group_survives() {
    run(&[Kind::Consumer]);
}

#[test]
fn a_streams_group_survives() {
    run(&[Kind::Streams]);
}

#[test]
fn a_share_group_survives() {
    run(&[Kind::Share, Kind::Share, Kind::Share, Kind::Classic, Kind::Consumer]);
}

#[test]
fn a_group_in_migration_survives() {
    run(&[Kind::Classic, Kind::Classic, Kind::Consumer]);
}

#[test]
fn a_group_with_clients_of_all_protocols_survives() {
    run(&[Kind::Classic, Kind::Classic, Kind::Consumer, Kind::Streams]);
}
