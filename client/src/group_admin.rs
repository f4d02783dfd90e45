//! Administration of consumer groups: listing, describing and deleting them, and their committed offsets.

use std::collections::BTreeMap;
use std::slice::from_ref;

use loggos_boxed::boxed;
use loggos_protocol::acl::{Operation, Resource};
use loggos_protocol::ids::{BrokerId, GroupId, Offset, Timestamp, TopicPartition};
use loggos_protocol::kafka::consumer_protocol;
use loggos_protocol::kafka::group_names::{GroupKind, GroupState};
use loggos_protocol::kafka::group_pause::{self, Reset};
use loggos_protocol::kafka::messages::consumer_group_describe_response::DescribedGroup as DescribedConsumerGroup;
use loggos_protocol::kafka::messages::describe_groups_response::DescribedGroup;
use loggos_protocol::kafka::messages::leave_group_request::MemberIdentity;
use loggos_protocol::kafka::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use loggos_protocol::kafka::messages::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use loggos_protocol::kafka::messages::offset_fetch_request::OffsetFetchRequestGroup;
use loggos_protocol::kafka::messages::{
    self, ConsumerGroupDescribeRequest, DeleteGroupsRequest, DescribeGroupsRequest, LeaveGroupRequest,
    ListGroupsRequest, OffsetCommitRequest, OffsetDeleteRequest, OffsetFetchRequest,
    ShareGroupDescribeRequest,
};
use loggos_protocol::kafka::{ApiKey, ErrorCode, StrBytes};

use crate::admin::{Admin, BrokerAdmin, Results, only};
use crate::coordinator_link::Key;
use crate::error::ClientError;
use crate::wire::{by_topic, check, partition_of, wire_text};

/// The first version of OffsetFetch with a list of groups.
const BATCHED_VERSION: i16 = 8;

/// A committed offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OffsetAndMetadata {
    /// The next offset to consume.
    pub offset: Offset,
    /// What the committer stored with it.
    pub metadata: String,
}

/// A group's committed offsets.
pub type CommittedOffsets = BTreeMap<TopicPartition, OffsetAndMetadata>;

/// A group in a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupListing {
    /// The group id.
    pub id: GroupId,
    /// `classic`, `consumer`, `share` or `streams`; empty if the broker doesn't report it.
    pub kind: String,
    /// Kafka's name for its state, such as `Stable`.
    pub state: String,
}

/// A group's member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupMember {
    /// The member id.
    pub id: String,
    /// The `group.instance.id` of a static member.
    pub instance: Option<String>,
    /// The member's client id.
    pub client_id: String,
    /// The host that the member connects from.
    pub host: String,
    /// The partitions assigned to the member.
    pub partitions: Vec<TopicPartition>,
}

/// A group with its state and members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupDescription {
    /// The group id.
    pub id: GroupId,
    /// `classic`, `consumer`, `share` or `streams`.
    pub kind: String,
    /// Kafka's name for its state, such as `Stable`.
    pub state: String,
    /// The assignor in use; empty without members.
    pub assignor: String,
    /// The group coordinator.
    pub broker: BrokerId,
    /// The group's members.
    pub members: Vec<GroupMember>,
}

impl GroupDescription {
    /// Whether it is a share group (KIP-932).
    #[doc(hidden)]
    pub fn is_share(&self) -> bool {
        GroupKind::from_name(&self.kind) == Some(GroupKind::Share)
    }
}

impl Admin {
    /// The groups of all brokers.
    #[boxed]
    pub async fn list_groups(&self) -> Result<Vec<GroupListing>, ClientError> {
        let mut found = BTreeMap::new();
        for listed in self.each_broker(BrokerAdmin::list_groups).await?.into_values() {
            found.extend(listed?.into_iter().map(|(listing, _)| (listing.id.clone(), listing)));
        }
        Ok(found.into_values().collect())
    }

    /// Describes a group of any type.
    ///
    /// # Errors
    /// `Refused` with `GROUP_ID_NOT_FOUND`.
    #[boxed]
    pub async fn describe_group(&self, group: &GroupId) -> Result<GroupDescription, ClientError> {
        let key = Key::Group(group.clone());
        let ids = from_ref(group);

        if self.cluster().any().await?.version_of(ApiKey::ConsumerGroupDescribe).is_some() {
            let describe = |at| async move { only(BrokerAdmin::describe_consumer_groups(at, ids).await?) };
            match self.on_coordinator(key.clone(), describe).await {
                Err(error) if is_other_kind(&error) => {}
                result => return result,
            }
        }

        let describe = |at| async move { only(BrokerAdmin::describe_share_groups(at, ids).await?) };
        match self.on_coordinator(key.clone(), describe).await {
            Err(error) if is_other_kind(&error) => {}
            result => return result,
        }

        let describe = |at| async move {
            match only(BrokerAdmin::describe_classic_groups(at, ids).await?) {
                Err(error) if is_other_kind(&error) => {
                    at.describe_streams_groups(ids).await?.remove(group).unwrap_or(Err(error))
                }
                result => result,
            }
        };
        self.on_coordinator(key, describe).await
    }

    /// A group's committed offsets.
    ///
    /// # Errors
    /// `UNSUPPORTED_VERSION` from brokers older than Kafka 3.0.
    #[boxed]
    pub async fn group_offsets(
        &self,
        group: &GroupId,
    ) -> Result<BTreeMap<TopicPartition, Offset>, ClientError> {
        let what = format!("fetching the offsets of group '{group}'");
        if self.cluster().any().await?.version_of(ApiKey::OffsetFetch) < Some(BATCHED_VERSION) {
            return Err(ClientError::refused(what, ErrorCode::UNSUPPORTED_VERSION));
        }

        let offsets =
            self.on_coordinator(Key::Group(group.clone()), |broker| broker.group_offsets(group)).await?;
        Ok(offsets.into_iter().map(|(partition, committed)| (partition, committed.offset)).collect())
    }

    /// Commits offsets for a group without members.
    ///
    /// # Errors
    /// `Refused` with `UNKNOWN_MEMBER_ID` while the group has members, or is paused.
    #[boxed]
    pub async fn set_group_offsets(
        &self,
        group: &GroupId,
        offsets: &BTreeMap<TopicPartition, Offset>,
    ) -> Result<(), ClientError> {
        let offsets = without_metadata(offsets);
        self.on_coordinator(Key::Group(group.clone()), |broker| broker.commit_offsets(group, &offsets)).await
    }

    /// Resets the offsets of a group that is paused or has no members. The broker logs the former ones.
    ///
    /// `pause` is [`GroupPause::until`](crate::admin::GroupPause::until) of the status under which the
    /// offsets were chosen.
    ///
    /// # Errors
    /// `Refused` with `REBALANCE_IN_PROGRESS` unless that pause is still in force, and complete. Without
    /// `pause`, as [`set_group_offsets`](Self::set_group_offsets).
    #[boxed]
    pub async fn reset_group_offsets(
        &self,
        group: &GroupId,
        offsets: &BTreeMap<TopicPartition, Offset>,
        pause: Option<Timestamp>,
    ) -> Result<(), ClientError> {
        let request = commit_request(group, &without_metadata(offsets))
            .with_unknown_tagged_field(group_pause::TAG, Reset { pause }.to_bytes());
        self.on_coordinator(Key::Group(group.clone()), |broker| send_commit(broker, group, &request)).await
    }

    /// Deletes some of a group's committed offsets.
    ///
    /// # Errors
    /// `Refused` with `GROUP_SUBSCRIBED_TO_TOPIC`, `GROUP_ID_NOT_FOUND`, `NON_EMPTY_GROUP`.
    #[doc(hidden)]
    #[boxed]
    pub async fn delete_group_offsets(
        &self,
        group: &GroupId,
        partitions: &[TopicPartition],
    ) -> Result<(), ClientError> {
        let entries = partitions
            .iter()
            .map(|id| (id, OffsetDeleteRequestPartition::default().with_partition_index(id.partition.raw())));
        let topics = by_topic(entries, |name, partitions| {
            OffsetDeleteRequestTopic::default().with_name(name).with_partitions(partitions)
        });
        let request = &OffsetDeleteRequest::default().with_group_id(wire_id(group)).with_topics(topics);

        let what = &format!("deleting offsets of group '{group}'");
        self.on_coordinator(Key::Group(group.clone()), |broker| async move {
            let response = broker.call(request).await?;
            check(response.error_code, what)
                .map_err(|error| error.needing(Operation::Delete, Resource::group(group.as_str())))?;

            for topic in &response.topics {
                let result = topic.partitions.iter().try_for_each(|one| check(one.error_code, what));
                result
                    .map_err(|error| error.needing(Operation::Read, Resource::topic(topic.name.as_str())))?;
            }
            Ok(())
        })
        .await
    }

    /// Deletes a group without members, and its offsets.
    ///
    /// # Errors
    /// `Refused` with `GROUP_ID_NOT_FOUND`, `NON_EMPTY_GROUP`.
    #[boxed]
    pub async fn delete_group(&self, group: &GroupId) -> Result<(), ClientError> {
        let request = &DeleteGroupsRequest::default().with_groups_names(vec![wire_id(group)]);
        self.on_coordinator(Key::Group(group.clone()), |broker| async move {
            let result = broker.call(request).await?.results.pop();
            let code = result.map_or(ErrorCode::UNKNOWN_SERVER_ERROR.raw(), |result| result.error_code);
            check(code, format_args!("deleting group '{group}'"))
                .map_err(|error| error.needing(Operation::Delete, Resource::group(group.as_str())))
        })
        .await
    }
}

impl BrokerAdmin<'_> {
    /// The groups that this broker coordinates, each with its protocol type, such as `consumer` or `connect`.
    #[boxed]
    pub async fn list_groups(self) -> Result<Vec<(GroupListing, String)>, ClientError> {
        let response = self.call(&ListGroupsRequest::default()).await?;
        check(response.error_code, "listing groups")?;

        let groups = response.groups.iter().map(|group| {
            let id = GroupId::new(group.group_id.as_str());
            let kind = group.group_type.to_string();
            let state = group.group_state.to_string();
            (GroupListing { id, kind, state }, group.protocol_type.to_string())
        });
        Ok(groups.collect())
    }

    /// Describes groups of the classic protocol. For the others see [`is_other_kind`].
    #[boxed]
    pub async fn describe_classic_groups(
        self,
        ids: &[GroupId],
    ) -> Result<Results<GroupId, GroupDescription>, ClientError> {
        let request = DescribeGroupsRequest::default().with_groups(ids.iter().map(wire_id).collect());
        let results = self.call(&request).await?.groups.into_iter().map(|mut group| {
            if group.error_code == 0 && group.group_state.as_str() == GroupState::Dead.name() {
                group.error_code = ErrorCode::GROUP_ID_NOT_FOUND.raw();
            }
            // Connect and others assign things that are not partitions.
            if group.protocol_type.as_str() != "consumer" {
                group.members.iter_mut().for_each(|member| member.member_assignment.clear());
            }

            let id = GroupId::new(group.group_id.as_str());
            let result = check(group.error_code, format_args!("describing group '{id}'"));
            (id.clone(), result.map(|()| of_classic(&id, self.id(), group)))
        });
        Ok(results.collect())
    }

    /// Describes groups of the consumer protocol (KIP-848). For the others see [`is_other_kind`].
    #[boxed]
    pub async fn describe_consumer_groups(
        self,
        ids: &[GroupId],
    ) -> Result<Results<GroupId, GroupDescription>, ClientError> {
        let request =
            ConsumerGroupDescribeRequest::default().with_group_ids(ids.iter().map(wire_id).collect());
        let results = self.call(&request).await?.groups.into_iter().map(|group| {
            let id = GroupId::new(group.group_id.as_str());
            let result = check(group.error_code, format_args!("describing group '{id}'"));
            (id.clone(), result.map(|()| of_consumer(&id, self.id(), group)))
        });
        Ok(results.collect())
    }

    /// Describes share groups. For the others see [`is_other_kind`]; a broker without share groups has none.
    #[boxed]
    pub async fn describe_share_groups(
        self,
        ids: &[GroupId],
    ) -> Result<Results<GroupId, GroupDescription>, ClientError> {
        let what = |id: &GroupId| format!("describing group '{id}'");
        if self.connection().await?.version_of(ApiKey::ShareGroupDescribe).is_none() {
            let absent = |id| Err(ClientError::refused(what(id), ErrorCode::GROUP_ID_NOT_FOUND));
            return Ok(ids.iter().map(|id| (id.clone(), absent(id))).collect());
        }

        let request = ShareGroupDescribeRequest::default().with_group_ids(ids.iter().map(wire_id).collect());
        let results = self.call(&request).await?.groups.into_iter().map(|group| {
            let members = group.members.iter().map(|member| GroupMember {
                id: member.member_id.to_string(),
                instance: None,
                client_id: member.client_id.to_string(),
                host: member.client_host.to_string(),
                partitions: (member.assignment.topic_partitions.iter())
                    .flat_map(|topic| {
                        topic.partitions.iter().map(|index| partition_of(&topic.topic_name, *index))
                    })
                    .collect(),
            });

            let id = GroupId::new(group.group_id.as_str());
            let described = GroupDescription {
                id: id.clone(),
                kind: GroupKind::Share.name().to_owned(),
                state: group.group_state.to_string(),
                assignor: group.assignor_name.to_string(),
                broker: self.id(),
                members: members.collect(),
            };
            let result = check(group.error_code, what(&id));
            (id, result.map(|()| described))
        });
        Ok(results.collect())
    }

    /// The committed offsets of several groups. Needs Kafka 3.0 or later.
    #[boxed]
    pub async fn fetch_offsets(
        self,
        ids: &[GroupId],
    ) -> Result<Results<GroupId, CommittedOffsets>, ClientError> {
        let all_of = |id| OffsetFetchRequestGroup::default().with_group_id(wire_id(id)).with_topics(None);
        let request = OffsetFetchRequest::default().with_groups(ids.iter().map(all_of).collect());
        let results = self.call(&request).await?.groups.into_iter().map(|group| {
            let offsets = group.topics.iter().flat_map(|topic| {
                let partitions = topic.partitions.iter();
                partitions.filter_map(|one| {
                    committed(&topic.name, one.partition_index, one.committed_offset, &one.metadata)
                })
            });
            let id = GroupId::new(group.group_id.as_str());
            let result = check(group.error_code, format_args!("fetching the offsets of group '{id}'"));
            (id, result.map(|()| offsets.collect()))
        });
        Ok(results.collect())
    }

    /// The committed offsets of one group, also from older brokers.
    #[boxed]
    pub async fn group_offsets(self, id: &GroupId) -> Result<CommittedOffsets, ClientError> {
        if self.connection().await?.version_of(ApiKey::OffsetFetch) >= Some(BATCHED_VERSION) {
            return only(self.fetch_offsets(from_ref(id)).await?);
        }

        let response =
            self.call(&OffsetFetchRequest::default().with_group_id(wire_id(id)).with_topics(None)).await?;
        check(response.error_code, format_args!("fetching the offsets of group '{id}'"))?;

        let offsets = response.topics.iter().flat_map(|topic| {
            let partitions = topic.partitions.iter();
            partitions.filter_map(|one| {
                committed(&topic.name, one.partition_index, one.committed_offset, &one.metadata)
            })
        });
        Ok(offsets.collect())
    }

    /// Commits offsets for a group without members. Fails with the first partition's error.
    #[boxed]
    pub async fn commit_offsets(self, id: &GroupId, offsets: &CommittedOffsets) -> Result<(), ClientError> {
        send_commit(self, id, &commit_request(id, offsets)).await
    }

    /// Removes a member from a group. A static member also needs its `instance` id.
    #[boxed]
    pub async fn remove_member(
        self,
        id: &GroupId,
        member: &str,
        instance: Option<&str>,
        reason: &str,
    ) -> Result<(), ClientError> {
        let identity = MemberIdentity::default()
            .with_member_id(wire_text(member))
            .with_group_instance_id(instance.map(wire_text))
            .with_reason(Some(wire_text(reason)));
        let request = LeaveGroupRequest::default().with_group_id(wire_id(id)).with_members(vec![identity]);

        let response = self.call(&request).await?;
        let mut codes = response.members.iter().map(|member| member.error_code).chain([response.error_code]);
        codes
            .try_for_each(|code| check(code, "removing the member"))
            .map_err(|error| error.needing(Operation::Read, Resource::group(id.as_str())))
    }
}

/// Whether describing a group failed because it is absent or uses the other protocol. A broker may know
/// ConsumerGroupDescribe and still have that protocol disabled.
pub const fn is_other_kind(error: &ClientError) -> bool {
    matches!(error.code(), Some(ErrorCode::GROUP_ID_NOT_FOUND | ErrorCode::UNSUPPORTED_VERSION))
}

fn wire_id(group: &GroupId) -> messages::GroupId {
    wire_text(group.as_str()).into()
}

fn committed(
    topic: &messages::TopicName,
    index: i32,
    offset: i64,
    metadata: &Option<StrBytes>,
) -> Option<(TopicPartition, OffsetAndMetadata)> {
    let metadata = metadata.as_deref().unwrap_or_default().to_owned();
    if offset < 0 {
        return None;
    }
    Some((partition_of(topic, index), OffsetAndMetadata { offset: Offset::new(offset), metadata }))
}

/// A group in `broker`'s response to ConsumerGroupDescribe.
pub fn of_consumer(group: &GroupId, broker: BrokerId, described: DescribedConsumerGroup) -> GroupDescription {
    let members = described.members.into_iter().map(|member| {
        let assigned =
            member.assignment.topic_partitions.iter().flat_map(|topic| {
                topic.partitions.iter().map(|index| partition_of(&topic.topic_name, *index))
            });
        GroupMember {
            partitions: assigned.collect(),
            id: member.member_id.to_string(),
            instance: member.instance_id.as_ref().map(ToString::to_string),
            client_id: member.client_id.to_string(),
            host: member.client_host.to_string(),
        }
    });

    GroupDescription {
        id: group.clone(),
        kind: GroupKind::Consumer.name().to_owned(),
        state: described.group_state.to_string(),
        assignor: described.assignor_name.to_string(),
        broker,
        members: members.collect(),
    }
}

fn without_metadata(offsets: &BTreeMap<TopicPartition, Offset>) -> CommittedOffsets {
    let plain = |offset| OffsetAndMetadata { offset, metadata: String::new() };
    offsets.iter().map(|(partition, offset)| (partition.clone(), plain(*offset))).collect()
}

fn commit_request(id: &GroupId, offsets: &CommittedOffsets) -> OffsetCommitRequest {
    let entries = offsets.iter().map(|(partition, committed)| {
        let entry = OffsetCommitRequestPartition::default()
            .with_partition_index(partition.partition.raw())
            .with_committed_offset(committed.offset.raw())
            .with_committed_metadata(Some(wire_text(&committed.metadata)));
        (partition, entry)
    });
    let topics = by_topic(entries, |name, partitions| {
        OffsetCommitRequestTopic::default().with_name(name).with_partitions(partitions)
    });

    // Generation -1 stands for a commit from outside, which the coordinator rejects while the group has
    // members.
    OffsetCommitRequest::default()
        .with_group_id(wire_id(id))
        .with_generation_id_or_member_epoch(-1)
        .with_topics(topics)
}

/// Fails with the first partition's error.
async fn send_commit(
    broker: BrokerAdmin<'_>,
    id: &GroupId,
    request: &OffsetCommitRequest,
) -> Result<(), ClientError> {
    let response = broker.call(request).await?;
    for topic in &response.topics {
        for partition in &topic.partitions {
            check(partition.error_code, format_args!("setting the offsets of group '{id}'"))
                .map_err(|error| error.needing(Operation::Read, Resource::group(id.as_str())))
                .map_err(|error| error.needing(Operation::Read, Resource::topic(topic.name.as_str())))?;
        }
    }
    Ok(())
}

/// A group in `broker`'s response to DescribeGroups.
pub fn of_classic(group: &GroupId, broker: BrokerId, described: DescribedGroup) -> GroupDescription {
    let members = described.members.into_iter().map(|member| {
        let assigned = consumer_protocol::assignment(&member.member_assignment).unwrap_or_default();
        let each = assigned.into_iter().flat_map(|(topic, partitions)| {
            partitions.into_iter().map(move |partition| TopicPartition::new(topic.clone(), partition))
        });
        GroupMember {
            partitions: each.collect(),
            id: member.member_id.to_string(),
            instance: member.group_instance_id.as_ref().map(ToString::to_string),
            client_id: member.client_id.to_string(),
            host: member.client_host.to_string(),
        }
    });

    GroupDescription {
        id: group.clone(),
        kind: GroupKind::Classic.name().to_owned(),
        state: described.group_state.to_string(),
        assignor: described.protocol_data.to_string(),
        broker,
        members: members.collect(),
    }
}
