//! The requests for a share group's coordinator.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use loggos_protocol::ids::TopicId;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::*;

use crate::brokers::{Brokers, now};
use crate::wait::until;
use crate::wire::{Client, name, text};

/// A member's side of the heartbeats, with a subscription to one topic.
pub struct Membership {
    /// The cluster.
    pub brokers: Brokers,
    /// The group's id.
    pub group: String,
    /// The topic's name.
    pub topic: String,
    /// The member's id.
    pub id: String,
    /// The member epoch; 0 joins.
    pub epoch: i32,
    /// The assigned partitions.
    pub assigned: Vec<i32>,
    /// When the coordinator wants the next heartbeat.
    pub due: Instant,
    coordinator: Option<Client>,
}

impl Membership {
    /// One with a new id, which has not joined yet.
    pub fn new(brokers: &Brokers, group: &str, topic: &str) -> Self {
        static MEMBERS: AtomicU64 = AtomicU64::new(1);
        // Clients use a UUID in the text form of a topic id.
        let id = (now().raw() as u128) << 64 | u128::from(MEMBERS.fetch_add(1, Ordering::Relaxed));
        Self {
            brokers: brokers.clone(),
            group: group.to_owned(),
            topic: topic.to_owned(),
            id: TopicId::from_bytes(id.to_be_bytes()).to_string(),
            epoch: 0,
            assigned: Vec::new(),
            due: Instant::now(),
            coordinator: None,
        }
    }

    /// Sends one heartbeat. A member that the coordinator has dropped joins with the next one.
    pub fn heartbeat(&mut self) -> ErrorCode {
        let request = ShareGroupHeartbeatRequest::default()
            .with_group_id(text(&self.group).into())
            .with_member_id(text(&self.id))
            .with_member_epoch(self.epoch)
            .with_subscribed_topic_names((self.epoch == 0).then(|| vec![name(&self.topic)]));
        let mut coordinator = self.coordinator.take().or_else(|| self.brokers.try_coordinator(&self.group));
        let Some(Ok(response)) = coordinator.as_mut().map(|client| client.try_call(1, &request)) else {
            return ErrorCode::COORDINATOR_NOT_AVAILABLE;
        };
        let code = ErrorCode::new(response.error_code);
        if code.is_none() {
            (self.coordinator, self.epoch) = (coordinator, response.member_epoch);
            self.due = Instant::now() + Duration::from_millis(response.heartbeat_interval_ms.max(0) as u64);
            if let Some(assignment) = response.assignment {
                self.assigned =
                    assignment.topic_partitions.into_iter().flat_map(|topic| topic.partitions).collect();
                self.assigned.sort_unstable();
            }
        } else if [ErrorCode::UNKNOWN_MEMBER_ID, ErrorCode::FENCED_MEMBER_EPOCH].contains(&code) {
            self.epoch = 0;
        }
        code
    }

    /// Sends heartbeats until one gets no retriable error, and returns its code.
    pub fn settled_heartbeat(&mut self) -> ErrorCode {
        until("the coordinator responds", || Some(self.heartbeat()).filter(|code| !code.retriable()))
    }

    /// Sends heartbeats until it has an assignment.
    pub fn join(&mut self) {
        until("the member gets partitions", || {
            assert_eq!(self.settled_heartbeat(), ErrorCode::NONE);
            self.assigned.first().copied()
        });
    }

    /// Leaves the group.
    pub fn leave(&mut self) {
        self.epoch = -1;
        self.settled_heartbeat();
        (self.epoch, self.assigned) = (0, Vec::new());
    }
}

/// How far a group has come in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The first unfinished offset.
    pub start: i64,
    /// The number of unfinished records.
    pub lag: i64,
}

/// DescribeShareGroupOffsets for one partition.
pub fn progress(brokers: &Brokers, group: &str, topic: &str, partition: i32) -> Progress {
    use describe_share_group_offsets_request::{
        DescribeShareGroupOffsetsRequestGroup, DescribeShareGroupOffsetsRequestTopic,
    };
    let topic = DescribeShareGroupOffsetsRequestTopic::default()
        .with_topic_name(name(topic))
        .with_partitions(vec![partition]);
    let requested = DescribeShareGroupOffsetsRequestGroup::default()
        .with_group_id(text(group).into())
        .with_topics(Some(vec![topic]));
    let request = DescribeShareGroupOffsetsRequest::default().with_groups(vec![requested]);
    until("the group's offsets are described", || {
        let response = brokers.try_coordinator(group)?.try_call(1, &request).ok()?;
        let found = response.groups.first()?.topics.first()?.partitions.first()?;
        (found.error_code == 0).then_some(Progress { start: found.start_offset, lag: found.lag })
    })
}

/// AlterShareGroupOffsets for one partition.
pub fn reset(brokers: &Brokers, group: &str, topic: &str, partition: i32, start: i64) -> ErrorCode {
    use alter_share_group_offsets_request::{
        AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
    };
    let partition = AlterShareGroupOffsetsRequestPartition::default()
        .with_partition_index(partition)
        .with_start_offset(start);
    let topic = AlterShareGroupOffsetsRequestTopic::default()
        .with_topic_name(name(topic))
        .with_partitions(vec![partition]);
    let request =
        AlterShareGroupOffsetsRequest::default().with_group_id(text(group).into()).with_topics(vec![topic]);
    until("the group's offsets are altered", || {
        let response = brokers.try_coordinator(group)?.try_call(0, &request).ok()?;
        let code = ErrorCode::new(match response.error_code {
            0 => response.responses[0].partitions[0].error_code,
            code => code,
        });
        (!code.retriable()).then_some(code)
    })
}
