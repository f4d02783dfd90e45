//! Requests to the group coordinator: heartbeats, commits and committed offsets.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use loggos_protocol::ids::{GroupId, Offset, PartitionId, TopicId, TopicName, TopicPartition};
use loggos_protocol::kafka::messages::consumer_group_heartbeat_request::TopicPartitions;
use loggos_protocol::kafka::messages::consumer_group_heartbeat_response::Assignment;
use loggos_protocol::kafka::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use loggos_protocol::kafka::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopics,
};
use loggos_protocol::kafka::messages::{
    self, ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, OffsetCommitRequest,
    OffsetFetchRequest,
};
use loggos_protocol::kafka::{ErrorCode, StrBytes};

use crate::cluster::Cluster;
use crate::consumer::prefetch::{Offsets, Positions};
use crate::coordinator_link::{CoordinatorLink, Key};
use crate::error::ClientError;
use crate::metadata::Metadata;
use crate::wire::{by_topic, check, check_with, indexes_by_topic, partition_of, wire_text};

/// The version of OffsetCommit and OffsetFetch that knows member epochs and still names topics.
const OFFSETS_VERSION: i16 = 9;

/// Heartbeats don't block. A member that waits longer for a stalled broker expires before it reaches the next
/// one.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(5);

/// The member epoch of a request to join.
pub const JOIN_EPOCH: i32 = 0;
/// The member epoch of a request to leave.
const LEAVE_EPOCH: i32 = -1;
/// The member epoch with which a static member leaves and keeps its partitions.
const STATIC_LEAVE_EPOCH: i32 = -2;

/// One member's link to its group coordinator.
#[derive(Debug)]
pub struct GroupCoordinator {
    pub cluster: Cluster,
    pub group: GroupId,
    pub member: String,
    pub epoch: i32,
    /// The name of a static member.
    pub instance: Option<String>,
    link: CoordinatorLink,
}

impl GroupCoordinator {
    pub fn new(cluster: Cluster, group: GroupId, instance: Option<String>) -> Self {
        let member = uuid::Uuid::new_v4().to_string();
        let link = CoordinatorLink::new(Key::Group(group.clone()));
        Self { cluster, group, member, epoch: JOIN_EPOCH, instance, link }
    }

    /// Makes the next request look up the coordinator again.
    pub fn invalidate(&mut self) {
        self.link.invalidate();
    }

    /// Sends a heartbeat, filling in the member's identity.
    pub async fn heartbeat(
        &mut self,
        mut request: ConsumerGroupHeartbeatRequest,
    ) -> Result<ConsumerGroupHeartbeatResponse, ClientError> {
        request.group_id = messages::GroupId(wire_text(self.group.as_str()));
        request.member_id = wire_text(&self.member);
        request.instance_id = self.instance.as_deref().map(wire_text);
        let timeout = self.cluster.config().request_timeout.min(HEARTBEAT_TIMEOUT);
        let response = self.link.send(&self.cluster, &request, i16::MAX, timeout).await?;
        let error = (response.error_code, response.error_message.clone());
        check_with(error, format_args!("taking part in group '{}'", self.group))?;
        Ok(response)
    }

    pub async fn leave(&mut self) -> Result<(), ClientError> {
        let request = ConsumerGroupHeartbeatRequest::default()
            .with_member_epoch(if self.instance.is_some() { STATIC_LEAVE_EPOCH } else { LEAVE_EPOCH })
            .with_rebalance_timeout_ms(-1)
            .with_topic_partitions(None);
        self.heartbeat(request).await.map(drop)
    }

    /// Commits offsets, and returns the partitions that were skipped because their topics are deleted. Any
    /// other partition error fails the call.
    pub async fn commit(&mut self, offsets: &Positions) -> Result<BTreeSet<TopicPartition>, ClientError> {
        let mut deleted = BTreeSet::new();
        if offsets.is_empty() {
            return Ok(deleted);
        }
        let entries = offsets.iter().map(|(partition, (offset, leader_epoch))| {
            let entry = OffsetCommitRequestPartition::default()
                .with_partition_index(partition.partition.raw())
                .with_committed_offset(offset.raw())
                .with_committed_leader_epoch(leader_epoch.raw())
                .with_committed_metadata(Some(StrBytes::default()));
            (partition, entry)
        });
        let topics = by_topic(entries, |name, partitions| {
            OffsetCommitRequestTopic::default().with_name(name).with_partitions(partitions)
        });
        let request = OffsetCommitRequest::default()
            .with_group_id(messages::GroupId(wire_text(self.group.as_str())))
            .with_generation_id_or_member_epoch(self.epoch)
            .with_member_id(wire_text(&self.member))
            .with_group_instance_id(self.instance.as_deref().map(wire_text))
            .with_topics(topics);
        let timeout = self.cluster.config().request_timeout;
        let response = self.link.send(&self.cluster, &request, OFFSETS_VERSION, timeout).await?;
        let group = &self.group;
        for topic in &response.topics {
            for partition in &topic.partitions {
                if ErrorCode::new(partition.error_code) == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION {
                    deleted.insert(partition_of(&topic.name, partition.partition_index));
                } else {
                    check(partition.error_code, format_args!("committing offsets of group '{group}'"))?;
                }
            }
        }
        Ok(deleted)
    }

    /// The offsets that the group has committed for some partitions.
    pub async fn committed(&mut self, partitions: &BTreeSet<TopicPartition>) -> Result<Offsets, ClientError> {
        if partitions.is_empty() {
            return Ok(Offsets::new());
        }
        let topics = indexes_by_topic(partitions, |name, indexes| {
            OffsetFetchRequestTopics::default().with_name(name).with_partition_indexes(indexes)
        });
        // Before joining, fetch as a non-member.
        let member = (self.epoch > JOIN_EPOCH).then(|| wire_text(&self.member));
        let group = OffsetFetchRequestGroup::default()
            .with_group_id(messages::GroupId(wire_text(self.group.as_str())))
            .with_member_epoch(if member.is_some() { self.epoch } else { -1 })
            .with_member_id(member)
            .with_topics(Some(topics));
        let request = OffsetFetchRequest::default().with_groups(vec![group]).with_require_stable(true);
        let timeout = self.cluster.config().request_timeout;
        let response = self.link.send(&self.cluster, &request, OFFSETS_VERSION, timeout).await?;
        let check = |code| check(code, format_args!("fetching the offsets of group '{}'", self.group));
        let mut offsets = Offsets::new();
        for group in response.groups {
            check(group.error_code)?;
            for topic in group.topics {
                for partition in topic.partitions {
                    check(partition.error_code)?;
                    if partition.committed_offset >= 0 {
                        let id = partition_of(&topic.name, partition.partition_index);
                        offsets.insert(id, Offset::new(partition.committed_offset));
                    }
                }
            }
        }
        Ok(offsets)
    }
}

/// Partitions as a heartbeat carries them; those without a known topic id are left out.
pub fn encode_partitions(cluster: &Cluster, partitions: &BTreeSet<TopicPartition>) -> Vec<TopicPartitions> {
    let known = cluster.known();
    let mut topics: BTreeMap<&TopicName, Vec<i32>> = BTreeMap::new();
    for partition in partitions {
        topics.entry(&partition.topic).or_default().push(partition.partition.raw());
    }
    let topic = |(name, partitions): (&TopicName, Vec<i32>)| {
        let id = known.topics.get(name)?.id;
        Some(TopicPartitions::default().with_topic_id(id.raw()).with_partitions(partitions))
    };
    topics.into_iter().filter_map(topic).collect()
}

/// Resolves an assignment's topic ids to names. Fails with `UNKNOWN_TOPIC_ID` until the metadata has them
/// all.
pub async fn decode_assignment(
    cluster: &Cluster,
    assignment: &Assignment,
) -> Result<BTreeSet<TopicPartition>, ClientError> {
    let mut metadata = cluster.known();
    let find = |metadata: &Metadata, id: TopicId| -> Option<TopicName> {
        metadata.topics.iter().find(|(_, topic)| topic.id == id).map(|(name, _)| name.clone())
    };
    let ids: Vec<TopicId> =
        assignment.topic_partitions.iter().map(|topic| TopicId::new(topic.topic_id)).collect();
    if ids.iter().any(|id| find(&metadata, *id).is_none()) {
        metadata = cluster.refresh_all().await?;
    }
    let mut named = BTreeSet::new();
    for topic in &assignment.topic_partitions {
        let Some(name) = find(&metadata, TopicId::new(topic.topic_id)) else {
            return Err(ClientError::refused("an assigned topic", ErrorCode::UNKNOWN_TOPIC_ID));
        };
        let partitions = topic.partitions.iter();
        named.extend(
            partitions.map(|partition| TopicPartition::new(name.clone(), PartitionId::new(*partition))),
        );
    }
    Ok(named)
}

/// Whether the group has removed the member.
pub fn is_fenced(error: &ClientError) -> bool {
    matches!(error.code(), Some(ErrorCode::FENCED_MEMBER_EPOCH | ErrorCode::UNKNOWN_MEMBER_ID))
}

/// Whether a retry may succeed, perhaps with another broker or epoch.
pub fn is_transient(error: &ClientError) -> bool {
    error.retriable()
        || matches!(
            error.code(),
            Some(
                ErrorCode::NOT_COORDINATOR
                    | ErrorCode::COORDINATOR_NOT_AVAILABLE
                    | ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
                    | ErrorCode::STALE_MEMBER_EPOCH
                    | ErrorCode::UNKNOWN_TOPIC_ID
            )
        )
}
