//! A group under test. Requests are numbered from 1, and each action is written as one line.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use loggos_control::group::assignor::AssignableTopics;
use loggos_control::group::config::{AllowedMigrations, ClassicLimits, ConsumerLimits, GroupConfig};
use loggos_control::group::event::{
    CallingMember, ConsumerHeartbeat, GroupAction, GroupEvent, GroupReply, GroupRequestId, JoinGroupParams,
    MemberInfo, MemberProtocol, SyncGroupParams,
};
use loggos_control::group::machine::GroupStateMachine;
use loggos_protocol::ids::{Generation, MemberId, PartitionId, Timestamp, TopicId, TopicName};

pub const NOTHING: [&str; 0] = [];
pub const SESSION: Duration = Duration::from_secs(45);
pub const REBALANCE: Duration = Duration::from_secs(20);

pub struct Group {
    pub machine: GroupStateMachine,
    pub now: Instant,
    pub config: GroupConfig,
    requests: u64,
}

impl Group {
    /// An empty group beside the topic `t` of two partitions.
    pub fn new() -> Self {
        let config = GroupConfig {
            classic: ClassicLimits {
                session_min: SESSION,
                session_max: SESSION,
                members: 3,
                initial_delay: Duration::ZERO,
            },
            consumer: ConsumerLimits { session: SESSION, interval: Duration::from_secs(5), members: 3 },
            assignment_interval: Duration::ZERO,
            streams: Default::default(),
            share: Default::default(),
            migration: AllowedMigrations { upgrade: true, downgrade: true },
            topics: topics(2),
            is_paused: false,
        };
        Self { machine: GroupStateMachine::new(&config), now: Instant::now(), config, requests: 0 }
    }

    /// A stable classic group of member `a` in generation 1.
    pub fn classic(first: JoinGroupParams) -> Self {
        let mut group = Self::new();
        group.request(GroupEvent::Join, first);
        group.request(GroupEvent::Sync, sync("a", 1, &[("a", "all")]));
        Self { requests: 0, ..group }
    }

    /// A stable consumer group of one member in epoch 2.
    pub fn consumer(first: ConsumerHeartbeat) -> Self {
        let mut group = Self::new();
        group.admit(first);
        Self { requests: 0, ..group }
    }

    /// Lets a member of the consumer protocol join, and waits for its response.
    pub fn admit(&mut self, heartbeat: ConsumerHeartbeat) -> Vec<String> {
        assert_eq!(
            self.request(GroupEvent::ConsumerHeartbeat, heartbeat).iter().find(|line| line.starts_with('#')),
            None
        );
        self.after(Duration::from_millis(20))
    }

    pub fn request<T>(&mut self, event: fn(T, GroupRequestId) -> GroupEvent, request: T) -> Vec<String> {
        self.requests += 1;
        self.step(event(request, GroupRequestId(self.requests)))
    }

    pub fn after(&mut self, time: Duration) -> Vec<String> {
        self.now += time;
        self.step(GroupEvent::Tick)
    }

    pub fn step(&mut self, event: GroupEvent) -> Vec<String> {
        let mut actions = Vec::new();
        self.machine.step(self.now, &self.config, event, &mut actions);
        actions.iter().map(line).collect()
    }
}

fn line(action: &GroupAction) -> String {
    match action {
        GroupAction::Persist(change) => {
            let members = change
                .members
                .iter()
                .map(|(id, record)| format!(" {}{id}", if record.is_some() { '+' } else { '-' }));
            let phase = if change.head.rebalancing { " rebalancing" } else { "" };
            format!(
                "persist {:?} {}{phase}{}",
                change.head.kind,
                change.head.generation,
                members.collect::<String>()
            )
        }
        GroupAction::Reply(GroupRequestId(request), reply) => format!("#{request} {}", describe_reply(reply)),
    }
}

fn describe_reply(reply: &GroupReply) -> String {
    match reply {
        GroupReply::Joined(joined) => {
            let task = if joined.skip_assignment { "keeps" } else { "assigns" };
            let (kind, count) = (&joined.protocol_type, joined.members.len());
            format!(
                "{} joined {kind} {}, leader '{}', {task} {count}",
                joined.member, joined.generation, joined.leader
            )
        }
        GroupReply::Synced(_, _, assignment) => format!("synced {}", String::from_utf8_lossy(assignment)),
        GroupReply::Left(members) => {
            members.iter().map(|(_, code)| code.to_string()).collect::<Vec<_>>().join(" ")
        }
        GroupReply::ConsumerHeartbeat(Ok(reply)) => {
            let assigned = reply
                .assignment
                .as_ref()
                .map(|assigned| assigned.iter().map(|(_, id)| id.raw()).collect::<Vec<_>>());
            format!(
                "{} epoch {}{}",
                reply.member,
                reply.epoch,
                assigned.map(|assigned| format!(" {assigned:?}")).unwrap_or_default()
            )
        }
        GroupReply::NotJoined(code, _)
        | GroupReply::NotSynced(code)
        | GroupReply::Heartbeat(code)
        | GroupReply::ConsumerHeartbeat(Err((code, _))) => code.to_string(),
        other => format!("{other:?}"),
    }
}

fn topic_id() -> TopicId {
    TopicId::from_bytes([1; 16])
}

pub fn topics(partitions: i32) -> Arc<AssignableTopics> {
    Arc::new(AssignableTopics::new([(TopicName::new("t"), topic_id(), partitions)].into_iter()))
}

/// A subscription to one topic, with one byte of user data.
pub fn subscription(topic: u8, user_data: u8) -> Vec<MemberProtocol> {
    vec![MemberProtocol {
        name: "range".to_owned(),
        metadata: vec![0, 0, 0, 0, 0, 1, 0, 1, topic, 0, 0, 0, 1, user_data].into(),
    }]
}

/// The first JoinGroup of a member that is given this id.
pub fn join(id: &str) -> JoinGroupParams {
    let info = MemberInfo {
        instance: None,
        since: Timestamp::new(0),
        client_id: String::new(),
        client_host: String::new(),
        session_timeout: SESSION,
        rebalance_timeout: REBALANCE,
        protocols: subscription(b't', 0),
    };
    JoinGroupParams {
        member: None,
        new_member_id: MemberId::new(id),
        info,
        protocol_type: "consumer".to_owned(),
        require_known_member_id: false,
        supports_skipping_assignment: true,
    }
}

pub fn rejoin(id: &str) -> JoinGroupParams {
    JoinGroupParams { member: Some(MemberId::new(id)), ..join(id) }
}

/// The same under the instance id `i`.
pub fn static_join(id: &str) -> JoinGroupParams {
    let mut join = join(id);
    join.info.instance = Some("i".to_owned());
    join
}

pub fn caller(id: &str, generation: i32) -> CallingMember {
    CallingMember { member: MemberId::new(id), instance: None, generation: Generation::new(generation) }
}

pub fn sync(id: &str, generation: i32, assigned: &[(&str, &'static str)]) -> SyncGroupParams {
    let assignments = assigned.iter().map(|(id, bytes)| (MemberId::new(*id), Bytes::from(*bytes))).collect();
    SyncGroupParams { caller: caller(id, generation), protocol: (None, None), assignments }
}

/// A heartbeat of a member that subscribes to `t` and owns these partitions.
pub fn heartbeat(id: &str, epoch: i32, owned: &[i32]) -> ConsumerHeartbeat {
    ConsumerHeartbeat {
        authorized: None,
        member: MemberId::new(id),
        epoch,
        instance: None,
        rack: None,
        rebalance_timeout: (epoch == 0).then_some(REBALANCE),
        names: Some([TopicName::new("t")].into()),
        regex: None,
        assignor: None,
        owned: Some(owned.iter().map(|id| (topic_id(), PartitionId::new(*id))).collect()),
        client_id: String::new(),
        client_host: String::new(),
        at: Timestamp::new(0),
    }
}

/// The same under the instance id `i`.
pub fn static_heartbeat(id: &str, epoch: i32, owned: &[i32]) -> ConsumerHeartbeat {
    ConsumerHeartbeat { instance: Some("i".to_owned()), ..heartbeat(id, epoch, owned) }
}
