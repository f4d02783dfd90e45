//! Requests to the group coordinator: heartbeats, commits and committed offsets.
//!
//! The *baseline* is each topic's partition count when the group subscribed. With the reset policy `Latest`,
//! a partition beyond it starts at its beginning, because all its records are newer than the subscription.
//! Members pass it on in the metadata of the committed offset of each topic's first partition, its *keeper*.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use loggos_protocol::acl::{Operation, Resource};
use loggos_protocol::ids::{GroupId, LeaderEpoch, Offset, PartitionId, TopicId, TopicName, TopicPartition};
use loggos_protocol::kafka::messages::consumer_group_heartbeat_request::TopicPartitions;
use loggos_protocol::kafka::messages::describe_configs_request::DescribeConfigsResource;
use loggos_protocol::kafka::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use loggos_protocol::kafka::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopics,
};
use loggos_protocol::kafka::messages::{
    self, ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, DescribeConfigsRequest,
    DescribeGroupsRequest, OffsetCommitRequest, OffsetFetchRequest,
};
use loggos_protocol::kafka::{ErrorCode, GROUP_RESOURCE, KafkaRequest, StrBytes, commit_topic_id};
use tokio::time::{Instant, timeout_at};

use crate::admin::AuthorizedOperations;
use crate::cluster::Cluster;
use crate::consumer::prefetch::{Assignment, Baseline, Position, Positions};
use crate::coordinator_link::{CoordinatorLink, Key};
use crate::deadline::deadline_after;
use crate::error::ClientError;
use crate::metadata::Metadata;
use crate::wire::{by_topic, check, check_with, indexes_by_topic, partition_of, wire_text};

/// The version of OffsetCommit and OffsetFetch that knows member epochs and still names topics.
const OFFSETS_VERSION: i16 = 9;

/// Heartbeats don't block. A member that waits longer for a stalled broker expires before it reaches the next
/// one.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(5);

/// Kafka's default, and its lowest value for a group unless the brokers are configured otherwise.
const DEFAULT_SESSION_TIMEOUT: Duration = Duration::from_secs(45);
const SESSION_TIMEOUT_KEY: &str = "consumer.session.timeout.ms";
const SESSION_TIMEOUT_AGE_MAX: Duration = Duration::from_secs(60);
/// For how long commits trust a topic's id.
const TOPIC_ID_AGE_MAX: Duration = Duration::from_secs(1);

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
    /// When the member's lease ends, if it has one. No request is waited for beyond that.
    pub lease: Option<Instant>,
    /// Empty unless the reset policy is `Latest`.
    pub baseline: Baseline,
    link: CoordinatorLink,
    /// The group's session timeout, and when it was read.
    session_timeout: Option<(Duration, Instant)>,
    /// When the ids of recently committed topics were looked up.
    verified: BTreeMap<TopicName, Instant>,
}

impl GroupCoordinator {
    pub fn new(cluster: Cluster, group: GroupId, instance: Option<String>) -> Self {
        let member = uuid::Uuid::new_v4().to_string();
        let link = CoordinatorLink::new(Key::Group(group.clone()));
        Self {
            cluster,
            group,
            member,
            epoch: JOIN_EPOCH,
            instance,
            lease: None,
            baseline: Baseline::default(),
            link,
            session_timeout: None,
            verified: BTreeMap::new(),
        }
    }

    /// Makes the next request look up the coordinator again.
    pub fn invalidate(&mut self) {
        self.link.invalidate();
    }

    async fn send<T: KafkaRequest>(
        &mut self,
        request: &T,
        max_version: i16,
        timeout: Duration,
    ) -> Result<T::Response, ClientError> {
        let response = within(self.lease, self.link.send(&self.cluster, request, max_version, timeout)).await;
        if response.is_err() {
            self.invalidate();
        }
        response
    }

    /// Fresh metadata of these topics, or of all.
    pub async fn metadata(&self, topics: Option<&[TopicName]>) -> Result<Arc<Metadata>, ClientError> {
        match topics {
            Some(topics) => within(self.lease, self.cluster.refresh_now(topics)).await,
            None => within(self.lease, self.cluster.refresh_all()).await,
        }
    }

    pub fn session_timeout(&self) -> Duration {
        self.session_timeout.map_or(DEFAULT_SESSION_TIMEOUT, |(timeout, _)| timeout)
    }

    /// Whether to read the session timeout again, since an operator may lower it. A request that was denied
    /// is not repeated.
    pub fn is_session_timeout_stale(&self) -> bool {
        self.session_timeout.is_some_and(|(_, at)| at.elapsed() >= SESSION_TIMEOUT_AGE_MAX)
    }

    /// Reads the group's config, because no heartbeat tells the session timeout.
    pub async fn learn_session_timeout(&mut self) -> Result<(), ClientError> {
        if self.session_timeout.is_none() && self.may_not_describe_configs().await? {
            tracing::info!(group = %self.group, "assuming the default session timeout, for lack of DescribeConfigs");
            return Ok(());
        }

        let resource = DescribeConfigsResource::default()
            .with_resource_type(GROUP_RESOURCE)
            .with_resource_name(wire_text(self.group.as_str()))
            .with_configuration_keys(Some(vec![wire_text(SESSION_TIMEOUT_KEY)]));
        let request = DescribeConfigsRequest::default().with_resources(vec![resource]);

        let results = match self.send(&request, i16::MAX, HEARTBEAT_TIMEOUT).await {
            Err(ClientError::Unsupported { .. }) => Vec::new(),
            response => response?.results,
        };
        match results.first().map(|result| check(result.error_code, "describing the group's config")) {
            Some(Err(error)) if error.retriable() => return Err(error),
            Some(Err(error)) => {
                tracing::info!(%error, group = %self.group, "assuming the default session timeout")
            }
            _ => {}
        }

        let config = results
            .iter()
            .flat_map(|result| &result.configs)
            .find(|config| config.name.as_str() == SESSION_TIMEOUT_KEY);
        let millis = config.and_then(|config| config.value.as_ref()?.parse().ok());
        self.session_timeout = millis.map(|millis| (Duration::from_millis(millis), Instant::now()));
        Ok(())
    }

    /// Whether reading the group's config would leave a denial in the cluster's audit log. A member needs
    /// only Read on its group. A client without a login doesn't spend a round trip on that.
    async fn may_not_describe_configs(&mut self) -> Result<bool, ClientError> {
        if !self.cluster.may_log_in() {
            return Ok(false);
        }

        let request = DescribeGroupsRequest::default()
            .with_groups(vec![messages::GroupId(wire_text(self.group.as_str()))])
            .with_include_authorized_operations(true);
        let groups = match self.send(&request, i16::MAX, HEARTBEAT_TIMEOUT).await {
            Err(ClientError::Unsupported { .. }) => Vec::new(),
            response => response?.groups,
        };
        let mut operations = groups.iter().map(|group| AuthorizedOperations(group.authorized_operations));
        Ok(operations.any(|operations| operations.lacks(Operation::DescribeConfigs)))
    }

    /// The partitions whose topics have been created again. A broker that ignores the id in a commit would
    /// give the new topic an offset of the old one.
    async fn recreated(&mut self, positions: &Positions) -> Result<BTreeSet<TopicPartition>, ClientError> {
        let now = Instant::now();
        self.verified.retain(|_, at| now - *at < TOPIC_ID_AGE_MAX);
        let mut topics: Vec<_> = positions.keys().map(|partition| partition.topic.clone()).collect();
        topics.dedup();
        topics.retain(|topic| !self.verified.contains_key(topic));

        let metadata =
            if topics.is_empty() { self.cluster.known() } else { self.metadata(Some(&topics)).await? };
        let id_of = |topic: &TopicName| {
            metadata.topics.get(topic).map(|known| known.id).filter(|id| *id != TopicId::NONE)
        };
        self.verified
            .extend(topics.into_iter().filter(|topic| id_of(topic).is_some()).map(|topic| (topic, now)));

        let replaced =
            positions.iter().filter(|(at, position)| id_of(&at.topic).is_some_and(|id| id != position.topic));
        Ok(replaced.map(|(partition, _)| partition.clone()).collect())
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
        let response = self.send(&request, i16::MAX, timeout).await?;
        let code = response.error_code;
        let message = response.error_message.clone();
        check_with(code, message, format_args!("taking part in group '{}'", self.group))?;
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
        let mut deleted = self.recreated(offsets).await?;
        if deleted.len() == offsets.len() {
            return Ok(deleted);
        }

        let entries = offsets.iter().filter(|(at, _)| !deleted.contains(at)).map(|(partition, position)| {
            let metadata = self.baseline.metadata(partition, position.topic);
            let entry = OffsetCommitRequestPartition::default()
                .with_partition_index(partition.partition.raw())
                .with_committed_offset(position.offset.raw())
                .with_committed_leader_epoch(position.epoch.raw())
                .with_committed_metadata(Some(metadata.map(StrBytes::from_string).unwrap_or_default()));
            (partition, entry)
        });
        let topics = by_topic(entries, |name, partitions| {
            OffsetCommitRequestTopic::default()
                .with_unknown_tagged_fields(topic_fields(offsets, &name))
                .with_name(name)
                .with_partitions(partitions)
        });
        // The coordinator checks the member's id and epoch, so a fenced member can't overwrite the offsets of
        // its successor.
        let request = OffsetCommitRequest::default()
            .with_group_id(messages::GroupId(wire_text(self.group.as_str())))
            .with_generation_id_or_member_epoch(self.epoch)
            .with_member_id(wire_text(&self.member))
            .with_group_instance_id(self.instance.as_deref().map(wire_text))
            .with_topics(topics);

        let timeout = self.cluster.config().request_timeout;
        let response = self.send(&request, OFFSETS_VERSION, timeout).await?;

        let group = &self.group;
        for topic in &response.topics {
            for partition in &topic.partitions {
                let code = ErrorCode::new(partition.error_code);
                if matches!(code, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::UNKNOWN_TOPIC_ID) {
                    deleted.insert(partition_of(&topic.name, partition.partition_index));
                } else {
                    check(partition.error_code, format_args!("committing offsets of group '{group}'"))
                        .map_err(|error| error.needing(Operation::Read, Resource::group(group.as_str())))
                        .map_err(|error| error.needing(Operation::Read, Resource::topic(topic.name.as_str())))
                        .inspect_err(|_| self.link.invalidate())?;
                }
            }
        }
        Ok(deleted)
    }

    /// The positions that the group has committed for some partitions, without topic ids.
    pub async fn committed(
        &mut self,
        partitions: &BTreeSet<TopicPartition>,
    ) -> Result<Positions, ClientError> {
        // Only stable offsets count: a previous owner's open transaction may still commit later ones.
        let offsets = self.fetch_offsets(partitions, true).await?;
        Ok(offsets.into_iter().map(|(partition, (position, _))| (partition, position)).collect())
    }

    /// Learns the group's baseline for the topics of `partitions`. Returns those of them whose committed
    /// offsets should have it, and don't.
    pub async fn inherit_baseline(
        &mut self,
        partitions: &Assignment,
    ) -> Result<BTreeSet<TopicPartition>, ClientError> {
        let keepers = Baseline::keepers(partitions.keys());
        let mut outdated = BTreeSet::new();
        // Another member's transactions may keep these offsets unstable.
        for (partition, (_, metadata)) in self.fetch_offsets(&keepers, false).await? {
            self.baseline.inherit(&partition.topic, &metadata);
            let own = partitions.get(&partition).and_then(|topic| self.baseline.metadata(&partition, *topic));
            if own.is_some_and(|own| own != metadata.as_str()) {
                outdated.insert(partition);
            }
        }
        Ok(outdated)
    }

    async fn fetch_offsets(
        &mut self,
        partitions: &BTreeSet<TopicPartition>,
        require_stable: bool,
    ) -> Result<BTreeMap<TopicPartition, (Position, StrBytes)>, ClientError> {
        if partitions.is_empty() {
            return Ok(BTreeMap::new());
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
        let request =
            OffsetFetchRequest::default().with_groups(vec![group]).with_require_stable(require_stable);

        let timeout = self.cluster.config().request_timeout;
        let response = self.send(&request, OFFSETS_VERSION, timeout).await?;

        let mut check = |code| {
            check(code, format_args!("fetching the offsets of group '{}'", self.group))
                .inspect_err(|_| self.link.invalidate())
        };
        let mut offsets = BTreeMap::new();
        for group in response.groups {
            check(group.error_code)
                .map_err(|error| error.needing(Operation::Read, Resource::group(group.group_id.as_str())))?;
            for topic in group.topics {
                for partition in topic.partitions {
                    check(partition.error_code).map_err(|error| {
                        error.needing(Operation::Read, Resource::topic(topic.name.as_str()))
                    })?;
                    if partition.committed_offset >= 0 {
                        let id = partition_of(&topic.name, partition.partition_index);
                        let epoch = LeaderEpoch::new(partition.committed_leader_epoch);
                        let offset = Offset::new(partition.committed_offset);
                        let position = Position { topic: TopicId::NONE, epoch, offset };
                        offsets.insert(id, (position, partition.metadata.unwrap_or_default()));
                    }
                }
            }
        }
        Ok(offsets)
    }
}

async fn within<T>(
    lease: Option<Instant>,
    request: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, ClientError> {
    let began = Instant::now();
    let deadline = lease.unwrap_or_else(|| deadline_after(Duration::MAX));
    timeout_at(deadline, request).await.unwrap_or_else(|_| {
        Err(ClientError::Timeout { what: "a request of a group member".to_owned(), after: began.elapsed() })
    })
}

/// Partitions as a heartbeat carries them.
pub fn encode_partitions(partitions: &Assignment) -> Vec<TopicPartitions> {
    let mut topics: BTreeMap<TopicId, Vec<i32>> = BTreeMap::new();
    for (partition, topic) in partitions {
        topics.entry(*topic).or_default().push(partition.partition.raw());
    }
    let topic = |(id, indexes): (TopicId, _)| {
        TopicPartitions::default().with_topic_id(id.raw()).with_partitions(indexes)
    };
    topics.into_iter().map(topic).collect()
}

/// Resolves an assignment's topic ids to names. Fails with `UNKNOWN_TOPIC_ID` until the metadata has them
/// all.
pub async fn decode_assignment(
    broker: &GroupCoordinator,
    assignment: &messages::consumer_group_heartbeat_response::Assignment,
) -> Result<Assignment, ClientError> {
    let mut metadata = broker.cluster.known();
    let find = |metadata: &Metadata, id: TopicId| -> Option<TopicName> {
        metadata.topics.iter().find(|(_, topic)| topic.id == id).map(|(name, _)| name.clone())
    };
    let ids: Vec<TopicId> =
        assignment.topic_partitions.iter().map(|topic| TopicId::new(topic.topic_id)).collect();
    if ids.iter().any(|id| find(&metadata, *id).is_none()) {
        metadata = broker.metadata(None).await?;
    }

    let mut named = Assignment::new();
    for topic in &assignment.topic_partitions {
        let Some(name) = find(&metadata, TopicId::new(topic.topic_id)) else {
            return Err(ClientError::refused("an assigned topic", ErrorCode::UNKNOWN_TOPIC_ID));
        };
        let partitions = topic.partitions.iter();
        named.extend(partitions.map(|partition| {
            (TopicPartition::new(name.clone(), PartitionId::new(*partition)), TopicId::new(topic.topic_id))
        }));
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

/// The tagged fields with a topic's id. A member releases a deleted topic before it starts the next of that
/// name, so all its positions have the same id.
pub(super) fn topic_fields(positions: &Positions, topic: &messages::TopicName) -> BTreeMap<i32, Bytes> {
    let first = positions.range(partition_of(topic, 0)..).next();
    let first = first.filter(|(partition, _)| partition.topic.as_str() == topic.as_str());
    commit_topic_id::fields(first.map_or(TopicId::NONE, |(_, position)| position.topic))
}
