//! The stub's one group (KIP-848). Members get the test's target assignments in the order of joining. A
//! partition moves only after its last owner has reported releasing it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use loggos_protocol::kafka::messages::consumer_group_heartbeat_response::{Assignment, TopicPartitions};
use loggos_protocol::kafka::messages::find_coordinator_response::Coordinator;
use loggos_protocol::kafka::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use loggos_protocol::kafka::messages::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartitions, OffsetFetchResponseTopics,
};
use loggos_protocol::kafka::messages::{
    self, ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse, DescribeGroupsRequest, DescribeGroupsResponse, FindCoordinatorRequest,
    FindCoordinatorResponse, OffsetCommitRequest, OffsetCommitResponse, OffsetFetchRequest,
    OffsetFetchResponse,
};
use loggos_protocol::kafka::{ErrorCode, StrBytes};

use super::topic_id;

/// The heartbeat interval.
const HEARTBEAT_MS: i32 = 10;

/// An event in the group's history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The member with this index joined.
    Joined(usize),
    /// A member was assigned a partition.
    Assigned(usize, i32),
    /// A member released a partition.
    Released(usize, i32),
    /// A member committed an offset of a partition.
    Committed(usize, i32, i64),
    /// A member left, with this epoch.
    Left(usize, i32),
}

#[derive(Debug)]
struct Joined {
    id: String,
    instance: Option<String>,
    epoch: i32,
    /// The partitions that it holds or was assigned.
    held: BTreeSet<i32>,
    /// It has left; a static member may return.
    away: bool,
}

/// The group.
#[derive(Debug, Default)]
pub struct Group {
    /// Each member's target partitions, in the order of joining.
    pub shares: Vec<BTreeSet<i32>>,
    /// Error codes for the next heartbeats.
    pub heartbeat_errors: VecDeque<ErrorCode>,
    /// The same for commits.
    pub commit_errors: VecDeque<ErrorCode>,
    /// Partitions whose commits fail with UNKNOWN_TOPIC_OR_PARTITION.
    pub gone: BTreeSet<i32>,
    /// Each member's last subscription: names and pattern.
    pub subscriptions: BTreeMap<String, (Option<Vec<String>>, Option<String>)>,
    pub offsets: BTreeMap<i32, i64>,
    pub events: Vec<Event>,
    epoch: i32,
    members: Vec<Joined>,
}

impl Group {
    /// The share of each member from now on.
    pub fn assign(&mut self, shares: &[&[i32]]) {
        self.shares = shares.iter().map(|share| share.iter().copied().collect()).collect();
        self.epoch += 1;
    }

    fn index_of(&self, id: &str) -> Option<usize> {
        self.members.iter().position(|member| member.id == id && !member.away)
    }

    pub fn heartbeat(&mut self, request: &ConsumerGroupHeartbeatRequest) -> ConsumerGroupHeartbeatResponse {
        let response = ConsumerGroupHeartbeatResponse::default().with_heartbeat_interval_ms(HEARTBEAT_MS);
        if let Some(code) = self.heartbeat_errors.pop_front() {
            return response.with_error_code(code.raw());
        }
        let names = request.subscribed_topic_names.as_ref();
        let names = names.map(|names| names.iter().map(|name| name.as_str().to_owned()).collect());
        let pattern = request.subscribed_topic_regex.as_ref().map(ToString::to_string);
        self.subscriptions.insert(request.member_id.to_string(), (names, pattern));
        match self.beat(request) {
            Err(code) => response.with_error_code(code.raw()),
            Ok((epoch, given)) => {
                let partitions = TopicPartitions::default()
                    .with_topic_id(topic_id())
                    .with_partitions(given.into_iter().collect());
                let assignment = Assignment::default().with_topic_partitions(vec![partitions]);
                response
                    .with_member_id(Some(request.member_id.clone()))
                    .with_member_epoch(epoch)
                    .with_assignment((epoch >= 0).then_some(assignment))
            }
        }
    }

    fn beat(&mut self, request: &ConsumerGroupHeartbeatRequest) -> Result<(i32, BTreeSet<i32>), ErrorCode> {
        let (id, member_epoch) = (request.member_id.as_str(), request.member_epoch);
        let at = if member_epoch == 0 {
            self.join(id, request.instance_id.as_ref().map(|name| name.as_str()))?
        } else {
            self.index_of(id).ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?
        };
        if member_epoch < 0 {
            self.events.push(Event::Left(at, member_epoch));
            let member = &mut self.members[at];
            member.away = true;
            if member_epoch == -1 {
                (member.instance, member.held) = (None, BTreeSet::new());
            }
            return Ok((member_epoch, BTreeSet::new()));
        }
        if member_epoch > 0 && member_epoch != self.members[at].epoch {
            return Err(ErrorCode::FENCED_MEMBER_EPOCH);
        }
        let said = request.topic_partitions.iter().flatten();
        let owned: BTreeSet<i32> = said.flat_map(|topic| topic.partitions.iter().copied()).collect();
        let share = self.shares.get(at).cloned().unwrap_or_default();
        // An assigned partition that is not acknowledged yet has not been released.
        let released: Vec<i32> = self.members[at]
            .held
            .iter()
            .copied()
            .filter(|one| !owned.contains(one) && !share.contains(one))
            .collect();
        for partition in released {
            self.members[at].held.remove(&partition);
            self.events.push(Event::Released(at, partition));
        }
        let others: BTreeSet<i32> = (self.members.iter().enumerate())
            .filter(|(other, _)| *other != at)
            .flat_map(|(_, member)| member.held.iter().copied())
            .collect();
        let given: BTreeSet<i32> = share.difference(&others).copied().collect();
        for partition in &given {
            if self.members[at].held.insert(*partition) {
                self.events.push(Event::Assigned(at, *partition));
            }
        }
        let member = &mut self.members[at];
        if member.held.is_subset(&share) {
            member.epoch = self.epoch.max(1);
        } else if member_epoch == 0 {
            member.epoch = 1;
        }
        Ok((member.epoch, given))
    }

    fn join(&mut self, id: &str, instance: Option<&str>) -> Result<usize, ErrorCode> {
        if let Some(at) = self.index_of(id) {
            // It was fenced, and rejoins under its id.
            self.members[at].held.clear();
            self.events.push(Event::Joined(at));
            return Ok(at);
        }
        let known = self
            .members
            .iter()
            .position(|member| instance.is_some() && member.instance.as_deref() == instance);
        if let Some(at) = known {
            let member = &mut self.members[at];
            if !member.away {
                return Err(ErrorCode::UNRELEASED_INSTANCE_ID);
            }
            (member.id, member.away) = (id.to_owned(), false);
            self.events.push(Event::Joined(at));
            return Ok(at);
        }
        let instance = instance.map(str::to_owned);
        let joined = Joined { id: id.to_owned(), instance, epoch: 0, held: BTreeSet::new(), away: false };
        self.members.push(joined);
        let at = self.members.len() - 1;
        self.events.push(Event::Joined(at));
        Ok(at)
    }

    pub fn commit(&mut self, request: &OffsetCommitRequest) -> OffsetCommitResponse {
        let at = self.index_of(request.member_id.as_str());
        let error = self.commit_errors.pop_front().or(match at {
            None => Some(ErrorCode::UNKNOWN_MEMBER_ID),
            Some(at) if self.members[at].epoch != request.generation_id_or_member_epoch => {
                Some(ErrorCode::STALE_MEMBER_EPOCH)
            }
            Some(_) => None,
        });
        let mut topics = Vec::new();
        for topic in &request.topics {
            let mut results = Vec::new();
            for partition in &topic.partitions {
                let (number, offset) = (partition.partition_index, partition.committed_offset);
                let unknown = self.gone.contains(&number).then_some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
                let code = error.or(unknown).unwrap_or(ErrorCode::NONE);
                if let (ErrorCode::NONE, Some(at)) = (code, at) {
                    self.offsets.insert(number, offset);
                    self.events.push(Event::Committed(at, number, offset));
                }
                let result = OffsetCommitResponsePartition::default().with_partition_index(number);
                results.push(result.with_error_code(code.raw()));
            }
            let result = OffsetCommitResponseTopic::default().with_name(topic.name.clone());
            topics.push(result.with_partitions(results));
        }
        OffsetCommitResponse::default().with_topics(topics)
    }

    pub fn fetch(&self, request: &OffsetFetchRequest) -> OffsetFetchResponse {
        let group = &request.groups[0];
        let result = OffsetFetchResponseGroup::default().with_group_id(group.group_id.clone());
        if group.member_id.as_ref().is_some_and(|id| self.index_of(id.as_str()).is_none()) {
            let result = result.with_error_code(ErrorCode::UNKNOWN_MEMBER_ID.raw());
            return OffsetFetchResponse::default().with_groups(vec![result]);
        }
        let topics = group.topics.iter().flatten().map(|topic| {
            let partition = |number: &i32| {
                OffsetFetchResponsePartitions::default()
                    .with_partition_index(*number)
                    .with_committed_offset(self.offsets.get(number).copied().unwrap_or(-1))
            };
            OffsetFetchResponseTopics::default()
                .with_name(topic.name.clone())
                .with_partitions(topic.partition_indexes.iter().map(partition).collect())
        });
        OffsetFetchResponse::default().with_groups(vec![result.with_topics(topics.collect())])
    }
}

/// The request is known, and the protocol that it belongs to is switched off.
pub fn described(request: &ConsumerGroupDescribeRequest) -> ConsumerGroupDescribeResponse {
    let rejected = |id: &messages::GroupId| {
        messages::consumer_group_describe_response::DescribedGroup::default()
            .with_group_id(id.clone())
            .with_error_code(ErrorCode::UNSUPPORTED_VERSION.raw())
    };
    ConsumerGroupDescribeResponse::default().with_groups(request.group_ids.iter().map(rejected).collect())
}

/// Every group is an empty classic one.
pub fn described_as_classic(request: &DescribeGroupsRequest) -> DescribeGroupsResponse {
    let empty = |id: &messages::GroupId| {
        messages::describe_groups_response::DescribedGroup::default()
            .with_group_id(id.clone())
            .with_group_state(StrBytes::from_static_str("Empty"))
    };
    DescribeGroupsResponse::default().with_groups(request.groups.iter().map(empty).collect())
}

/// This broker coordinates every group.
pub fn coordinator(request: &FindCoordinatorRequest, port: i32) -> FindCoordinatorResponse {
    let found = |key: &StrBytes| {
        Coordinator::default()
            .with_key(key.clone())
            .with_node_id(messages::BrokerId(1))
            .with_host(StrBytes::from_static_str("127.0.0.1"))
            .with_port(port)
    };
    FindCoordinatorResponse::default().with_coordinators(request.coordinator_keys.iter().map(found).collect())
}
