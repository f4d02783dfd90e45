//! A group's machine with its stored records, and the requests of its members.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use loggos_control::group::assignor::AssignableTopics;
use loggos_control::group::config::{
    AllowedMigrations, ClassicLimits, ConsumerLimits, GroupConfig, StreamsLimits,
};
use loggos_control::group::event::{CallingMember, GroupAction, GroupEvent, GroupReply, GroupRequestId};
use loggos_control::group::machine::GroupStateMachine;
use loggos_control::group::record::{HeadRecord, MemberRecord};
use loggos_control::group::streams::{self, StreamsGroupState, StreamsHeartbeat, StreamsReply};
use loggos_protocol::ids::{Generation, MemberId, PartitionId, Timestamp, TopicId, TopicName};
use loggos_protocol::kafka::messages::streams_group_heartbeat_request::{
    Subtopology, TaskIds, TopicInfo, Topology,
};
use loggos_protocol::kafka::messages::streams_group_heartbeat_response;
use loggos_protocol::kafka::messages::{self, StreamsGroupHeartbeatRequest};
use loggos_protocol::kafka::{ErrorCode, StrBytes};
use loggos_protocol::registry::record::Record;

pub const SESSION: Duration = Duration::from_secs(45);

/// Subtopology ids with partitions.
pub type Tasks = BTreeSet<(String, i32)>;

pub struct Group {
    pub machine: GroupStateMachine,
    pub config: GroupConfig,
    pub now: Instant,
    head: Vec<u8>,
    topology: Option<Bytes>,
    pub records: BTreeMap<MemberId, Vec<u8>>,
    /// Whether writes fail to reach the registry.
    pub loses_writes: bool,
}

impl Group {
    pub fn new(topics: &[(&str, i32)]) -> Self {
        let interval = Duration::from_secs(5);
        let config = GroupConfig {
            classic: ClassicLimits {
                session_min: SESSION,
                session_max: SESSION,
                members: 9,
                initial_delay: Duration::ZERO,
            },
            consumer: ConsumerLimits { session: SESSION, interval, members: 9 },
            streams: StreamsLimits { session: SESSION, interval, members: 9, ..StreamsLimits::default() },
            migration: AllowedMigrations { upgrade: true, downgrade: true },
            assignment_interval: Duration::ZERO,
            share: ConsumerLimits { session: SESSION, interval, members: 9 },
            topics: Arc::default(),
            is_paused: false,
        };
        let (machine, now, records) = (GroupStateMachine::new(&config), Instant::now(), BTreeMap::new());
        let mut group =
            Self { machine, config, now, head: Vec::new(), topology: None, records, loses_writes: false };
        group.set_topics(topics);
        group
    }

    pub fn set_topics(&mut self, topics: &[(&str, i32)]) {
        let each = topics
            .iter()
            .zip(1..)
            .map(|((name, count), id)| (TopicName::new(*name), TopicId::from_bytes([id; 16]), *count));
        self.config.topics = Arc::new(AssignableTopics::new(each));
        self.step(GroupEvent::Topics(Arc::clone(&self.config.topics)));
    }

    pub fn step(&mut self, event: GroupEvent) -> Option<GroupReply> {
        let (mut actions, mut reply) = (Vec::new(), None);
        self.machine.step(self.now, &self.config, event, &mut actions);
        for action in actions {
            match action {
                GroupAction::Persist(change) if !self.loses_writes => {
                    assert!(reply.is_none(), "a response precedes its write");
                    self.head = change.head.to_bytes();
                    if let GroupStateMachine::Streams(state) = &mut self.machine {
                        self.topology = state.take_new_topology().or(self.topology.take());
                    }
                    for (id, record) in change.members {
                        match record {
                            Some(record) => self.records.insert(id, record.to_bytes()),
                            None => self.records.remove(&id),
                        };
                    }
                }
                GroupAction::Reply(_, sent) => reply = Some(sent),
                _ => {}
            }
        }
        reply
    }

    pub fn advance(&mut self, time: Duration) {
        self.now += time;
        if self.machine.next_deadline().is_some_and(|deadline| deadline <= self.now) {
            self.step(GroupEvent::Tick);
        }
    }

    pub fn heartbeat(&mut self, request: StreamsGroupHeartbeatRequest) -> Result<StreamsReply, ErrorCode> {
        let beat = StreamsHeartbeat::new(request, Default::default(), Timestamp::new(1))
            .map_err(|(code, _)| code)?;
        match self.step(GroupEvent::StreamsHeartbeat(Box::new(beat), GroupRequestId(1))) {
            Some(GroupReply::StreamsHeartbeat(reply)) => reply.map_err(|(code, _)| code),
            other => panic!("{other:?}"),
        }
    }

    /// Replaces the coordinator with one that knows only the stored records.
    pub fn fail_over(&mut self) {
        let Some(stored) = self.topology.clone() else {
            self.machine = GroupStateMachine::new(&self.config);
            return;
        };
        let topology = streams::Topology::from_stored(stored).expect("a topology");
        let head = HeadRecord::from_bytes(&self.head).expect("a head");
        let members = self.records.values().map(|bytes| MemberRecord::from_bytes(bytes).expect("a member"));
        let state = StreamsGroupState::restore(&self.config, &head, topology, members.collect(), self.now);
        self.machine = GroupStateMachine::Streams(state);
    }

    /// Whether a member's commit is accepted.
    pub fn commits(&mut self, member: &str, epoch: i32, topic: &str, partition: i32) -> bool {
        let caller = CallingMember {
            member: MemberId::new(member),
            instance: None,
            generation: Generation::new(epoch),
        };
        match self.machine.may_commit(self.now, &caller) {
            ErrorCode::STALE_MEMBER_EPOCH => {
                self.machine.has_held(&caller, &(TopicName::new(topic), PartitionId::new(partition)))
            }
            code => code.is_none(),
        }
    }
}

pub fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

pub fn internal(name: &str, partitions: i32) -> TopicInfo {
    TopicInfo::default().with_name(text(name).into()).with_partitions(partitions)
}

/// A subtopology from words: `source`, `<repartition source`, `>repartition sink` and `+changelog`.
pub fn subtopology(id: &str, topics: &str) -> Subtopology {
    let mut made = Subtopology::default().with_subtopology_id(text(id));
    for word in topics.split_whitespace() {
        match word.split_at(1) {
            ("<", name) => made.repartition_source_topics.push(internal(name, 0)),
            (">", name) => made.repartition_sink_topics.push(text(name).into()),
            ("+", name) => made.state_changelog_topics.push(internal(name, 0)),
            _ => made.source_topics.push(text(word).into()),
        }
    }
    made
}

/// A heartbeat that reports nothing.
pub fn beat(member: &str, epoch: i32) -> StreamsGroupHeartbeatRequest {
    StreamsGroupHeartbeatRequest::default()
        .with_group_id(messages::GroupId(text("g")))
        .with_member_id(text(member))
        .with_member_epoch(epoch)
}

pub fn report(member: &str, epoch: i32, active: &Tasks, standby: &Tasks) -> StreamsGroupHeartbeatRequest {
    let lists = |tasks: &Tasks| {
        let each = tasks.iter().map(|(id, partition)| {
            TaskIds::default().with_subtopology_id(text(id)).with_partitions(vec![*partition])
        });
        Some(each.collect::<Vec<_>>())
    };
    beat(member, epoch)
        .with_active_tasks(lists(active))
        .with_standby_tasks(lists(standby))
        .with_warmup_tasks(Some(Vec::new()))
}

pub fn join(member: &str, subtopologies: &[Subtopology]) -> StreamsGroupHeartbeatRequest {
    report(member, 0, &Tasks::new(), &Tasks::new())
        .with_rebalance_timeout_ms(60_000)
        .with_topology(Some(Topology::default().with_subtopologies(subtopologies.to_vec())))
}

pub fn tasks(lists: &[streams_group_heartbeat_response::TaskIds]) -> Tasks {
    let each = lists.iter().flat_map(|list| {
        list.partitions.iter().map(|partition| (list.subtopology_id.to_string(), *partition))
    });
    each.collect()
}
