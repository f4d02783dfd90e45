//! Administration of share groups: their members, start offsets and configs, and the redrive of records.

use std::collections::{BTreeMap, BTreeSet};
use std::slice::from_ref;

use bytes::Bytes;
use loggos_boxed::boxed;
use loggos_protocol::ids::{GroupId, Offset, TopicName, TopicPartition};
use loggos_protocol::kafka::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use loggos_protocol::kafka::messages::delete_share_group_offsets_request::DeleteShareGroupOffsetsRequestTopic;
use loggos_protocol::kafka::messages::describe_configs_request::DescribeConfigsResource;
use loggos_protocol::kafka::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use loggos_protocol::kafka::messages::share_acknowledge_request::{
    AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch,
};
use loggos_protocol::kafka::messages::{
    AlterShareGroupOffsetsRequest, DeleteShareGroupOffsetsRequest, DescribeConfigsRequest,
    DescribeShareGroupOffsetsRequest, ShareAcknowledgeRequest,
};
use loggos_protocol::kafka::{ErrorCode, GROUP_RESOURCE, redrive};

use super::{Admin, BrokerAdmin, ConfigChange, ConfigValue, Results, only};
use crate::coordinator_link::Key;
use crate::error::ClientError;
use crate::wire::{by_topic, check_with, partition_of, wire_name, wire_text};

/// Kafka's source of the configs that are set on a group.
const SOURCE_GROUP: i8 = 8;

/// Where a share group stands in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ShareOffset {
    /// The first unfinished offset; `None` until the first fetch has resolved it.
    pub start: Option<Offset>,
    /// The unfinished records, if the broker knows them.
    pub lag: Option<i64>,
}

/// Where a share group stands in its partitions.
pub type ShareOffsets = BTreeMap<TopicPartition, ShareOffset>;

impl Admin {
    /// A share group's start offsets and lag; none if the group doesn't exist.
    #[boxed]
    pub async fn share_group_offsets(&self, group: &GroupId) -> Result<ShareOffsets, ClientError> {
        let describe = |at| async move { only(BrokerAdmin::share_group_offsets(at, from_ref(group)).await?) };
        match self.on_coordinator(Key::Group(group.clone()), describe).await {
            Err(error) if error.code() == Some(ErrorCode::GROUP_ID_NOT_FOUND) => Ok(ShareOffsets::new()),
            result => result,
        }
    }

    /// Sets start offsets of a share group that has no members or whose pause is complete, and creates the
    /// group if need be. All records from there on are delivered anew.
    ///
    /// # Errors
    /// `Refused` with `NON_EMPTY_GROUP`.
    #[boxed]
    pub async fn set_share_group_offsets(
        &self,
        group: &GroupId,
        offsets: &BTreeMap<TopicPartition, Offset>,
    ) -> Result<(), ClientError> {
        let entries = offsets.iter().map(|(id, offset)| {
            let entry = AlterShareGroupOffsetsRequestPartition::default().with_start_offset(offset.raw());
            (id, entry.with_partition_index(id.partition.raw()))
        });
        let topics = by_topic(entries, |name, partitions| {
            AlterShareGroupOffsetsRequestTopic::default().with_topic_name(name).with_partitions(partitions)
        });
        let request =
            AlterShareGroupOffsetsRequest::default().with_group_id(wire_text(group.as_str()).into());
        let request = &request.with_topics(topics);

        let what = &format!("setting the offsets of group '{group}'");
        self.on_coordinator(Key::Group(group.clone()), |broker| async move {
            let response = broker.call(request).await?;
            check_with(response.error_code, response.error_message, what)?;
            let mut results = response.responses.into_iter().flat_map(|topic| topic.partitions);
            results.try_for_each(|one| check_with(one.error_code, one.error_message, what))
        })
        .await
    }

    /// Makes a share group without members forget a topic.
    ///
    /// # Errors
    /// `Refused` with `NON_EMPTY_GROUP`, `GROUP_ID_NOT_FOUND`.
    #[boxed]
    pub async fn delete_share_group_offsets(
        &self,
        group: &GroupId,
        topic: &TopicName,
    ) -> Result<(), ClientError> {
        let request = &DeleteShareGroupOffsetsRequest::default()
            .with_group_id(wire_text(group.as_str()).into())
            .with_topics(vec![
                DeleteShareGroupOffsetsRequestTopic::default().with_topic_name(wire_name(topic)),
            ]);

        let what = &format!("deleting the offsets of group '{group}' in '{topic}'");
        self.on_coordinator(Key::Group(group.clone()), |broker| async move {
            let response = broker.call(request).await?;
            check_with(response.error_code, response.error_message, what)?;
            response
                .responses
                .into_iter()
                .try_for_each(|one| check_with(one.error_code, one.error_message, what))
        })
        .await
    }

    /// All configs of a group of any type, which need not exist yet.
    #[boxed]
    pub async fn describe_group_configs(&self, group: &GroupId) -> Result<Vec<ConfigValue>, ClientError> {
        let resource = DescribeConfigsResource::default()
            .with_resource_type(GROUP_RESOURCE)
            .with_resource_name(wire_text(group.as_str()))
            .with_configuration_keys(None);
        let request = DescribeConfigsRequest::default().with_resources(vec![resource]);

        let what = format!("describing the configuration of group '{group}'");
        let response = self.call(&what, &request, error_of!(results)).await?;
        let configs = response.results.iter().flat_map(|result| &result.configs);
        Ok(configs
            .map(|one| ConfigValue { is_own: one.config_source == SOURCE_GROUP, ..one.into() })
            .collect())
    }

    /// Changes some configs of a group, and leaves the others alone.
    ///
    /// # Errors
    /// `Refused` with `INVALID_CONFIG`.
    #[boxed]
    pub async fn alter_group_configs(
        &self,
        group: &GroupId,
        changes: &[ConfigChange],
    ) -> Result<(), ClientError> {
        self.alter_resource(GROUP_RESOURCE, wire_text(group.as_str()), changes, false).await.map(drop)
    }

    /// Has a share group deliver finished records again, with a delivery count of 0. The group may have
    /// members, and other groups notice nothing.
    ///
    /// # Errors
    /// `Refused` if too many records of the partition wait, or if the broker is not Loggos.
    #[boxed]
    pub async fn redrive(
        &self,
        group: &GroupId,
        partition: &TopicPartition,
        offsets: &BTreeSet<Offset>,
    ) -> Result<(), ClientError> {
        let retry = self.cluster.retry("redriving records").when(ClientError::stale_metadata);
        retry
            .refreshing(from_ref(&partition.topic))
            .run(|| self.redrive_once(group, partition, offsets))
            .await
    }

    async fn redrive_once(
        &self,
        group: &GroupId,
        partition: &TopicPartition,
        offsets: &BTreeSet<Offset>,
    ) -> Result<(), ClientError> {
        // The type is a release, which changes nothing at a broker that ignores the tag.
        let batch = AcknowledgementBatch::default().with_acknowledge_types(vec![2]);
        let batches =
            offsets.iter().map(|at| batch.clone().with_first_offset(at.raw()).with_last_offset(at.raw()));
        let entry = AcknowledgePartition::default()
            .with_partition_index(partition.partition.raw())
            .with_acknowledgement_batches(batches.collect());
        let topic_id = self.cluster.topic(&partition.topic).await?.id.raw();
        // A redrive needs no member and no session. The id is only a well-formed placeholder.
        let request = ShareAcknowledgeRequest::default()
            .with_group_id(Some(wire_text(group.as_str()).into()))
            .with_member_id(Some(wire_text("AAAAAAAAAAAAAAAAAAAAAQ")))
            .with_topics(vec![
                AcknowledgeTopic::default().with_topic_id(topic_id).with_partitions(vec![entry]),
            ])
            .with_unknown_tagged_field(redrive::TAG, Bytes::new());

        let response = self.broker(self.cluster.leader(partition).await?).call(&request).await?;
        let what = format!("returning records of {partition} to group '{group}'");
        // Only the echoed tag shows that the broker knows redrives. A denial comes before that, without it.
        let is_known = response.unknown_tagged_fields.contains_key(&redrive::TAG);
        if !is_known && response.error_code != ErrorCode::GROUP_AUTHORIZATION_FAILED.raw() {
            return Err(ClientError::refused(what, ErrorCode::UNSUPPORTED_VERSION));
        }
        check_with(response.error_code, response.error_message, &what)?;

        let result = response.responses.into_iter().flat_map(|topic| topic.partitions).next();
        let missing = (ErrorCode::UNKNOWN_SERVER_ERROR.raw(), None);
        let (code, message) = result.map_or(missing, |one| (one.error_code, one.error_message));
        check_with(code, message, what)
    }
}

impl BrokerAdmin<'_> {
    /// The start offsets and the lag of several share groups.
    #[boxed]
    pub async fn share_group_offsets(
        self,
        ids: &[GroupId],
    ) -> Result<Results<GroupId, ShareOffsets>, ClientError> {
        let all_of = |id: &GroupId| {
            DescribeShareGroupOffsetsRequestGroup::default()
                .with_group_id(wire_text(id.as_str()).into())
                .with_topics(None)
        };
        let request =
            DescribeShareGroupOffsetsRequest::default().with_groups(ids.iter().map(all_of).collect());

        let results = self.call(&request).await?.groups.into_iter().map(|group| {
            let id = GroupId::new(group.group_id.as_str());
            let what = format!("fetching the offsets of group '{id}'");
            let mut offsets = ShareOffsets::new();
            for topic in group.topics {
                for one in topic.partitions {
                    // An error about the lag, as without a leader, leaves it unknown.
                    let start = (one.start_offset >= 0).then(|| Offset::new(one.start_offset));
                    let lag = (one.lag >= 0 && one.error_code == 0).then_some(one.lag);
                    offsets.insert(
                        partition_of(&topic.topic_name, one.partition_index),
                        ShareOffset { start, lag },
                    );
                }
            }
            (id, check_with(group.error_code, group.error_message, what).map(|()| offsets))
        });
        Ok(results.collect())
    }
}
