//! Two traits for shapes that many responses share: an error code with a message, and a topic with its
//! partitions' results. The generated message structs share no trait, so the macro lists here implement the
//! traits.

use loggos_protocol::kafka::messages::{self, TopicName};
use loggos_protocol::kafka::{ErrorCode, StrBytes};

use crate::controller::AdminError;
use crate::share_delivery::ShareRequestError;

/// The error fields of a response or of one of its items. The default is a success.
#[derive(Clone, Default)]
pub(super) struct ApiError {
    pub code: i16,
    pub message: Option<StrBytes>,
}

impl From<ErrorCode> for ApiError {
    fn from(code: ErrorCode) -> Self {
        Self { code: code.raw(), message: None }
    }
}

impl<M: Into<String>> From<(ErrorCode, M)> for ApiError {
    fn from(error: (ErrorCode, M)) -> Self {
        Self { code: error.0.raw(), message: Some(StrBytes::from_string(error.1.into())) }
    }
}

impl From<AdminError> for ApiError {
    fn from(error: AdminError) -> Self {
        (error.code, error.message).into()
    }
}

impl From<ShareRequestError> for ApiError {
    fn from(failure: ShareRequestError) -> Self {
        Self { code: failure.code.raw(), message: failure.message.map(StrBytes::from_string) }
    }
}

/// A response or an item with an error code, and possibly a message.
pub(super) trait WithError: Default {
    fn with_error(self, error: impl Into<ApiError>) -> Self;

    fn failed(error: impl Into<ApiError>) -> Self {
        Self::default().with_error(error)
    }

    fn from_result<T>(result: Result<T, impl Into<ApiError>>) -> Self {
        Self::failed(result.err().map_or_else(ApiError::default, Into::into))
    }
}

macro_rules! with_error {
    (code: $($bare:ident),+; code and message: $($($path:ident)::+),+;) => {
        $(impl WithError for messages::$bare {
            fn with_error(self, error: impl Into<ApiError>) -> Self {
                self.with_error_code(error.into().code)
            }
        })+
        $(impl WithError for messages::$($path)::+ {
            fn with_error(self, error: impl Into<ApiError>) -> Self {
                let ApiError { code, message } = error.into();
                self.with_error_code(code).with_error_message(message)
            }
        })+
    };
}

with_error! {
    code:
        AddOffsetsToTxnResponse, DescribeLogDirsResponse, EndTxnResponse, HeartbeatResponse,
        JoinGroupResponse, LeaveGroupResponse, ListConfigResourcesResponse, SyncGroupResponse;
    code and message:
        AlterPartitionReassignmentsResponse, AlterShareGroupOffsetsResponse, ConsumerGroupHeartbeatResponse,
        DeleteShareGroupOffsetsResponse, DescribeAclsResponse, DescribeClientQuotasResponse,
        DescribeClusterResponse, DescribeQuorumResponse, DescribeUserScramCredentialsResponse,
        FindCoordinatorResponse, ListPartitionReassignmentsResponse, ShareAcknowledgeResponse,
        ShareFetchResponse, ShareGroupHeartbeatResponse, StreamsGroupHeartbeatResponse,
        UnregisterBrokerResponse, UpdateFeaturesResponse,
        alter_client_quotas_response::EntryData,
        alter_configs_response::AlterConfigsResourceResponse,
        alter_partition_reassignments_response::ReassignablePartitionResponse,
        alter_share_group_offsets_response::AlterShareGroupOffsetsResponsePartition,
        alter_user_scram_credentials_response::AlterUserScramCredentialsResult,
        consumer_group_describe_response::DescribedGroup,
        create_acls_response::AclCreationResult,
        create_partitions_response::CreatePartitionsTopicResult,
        create_topics_response::CreatableTopicResult,
        delete_acls_response::DeleteAclsFilterResult,
        delete_share_group_offsets_response::DeleteShareGroupOffsetsResponseTopic,
        delete_topics_response::DeletableTopicResult,
        describe_configs_response::DescribeConfigsResult,
        describe_share_group_offsets_response::DescribeShareGroupOffsetsResponseGroup,
        describe_share_group_offsets_response::DescribeShareGroupOffsetsResponsePartition,
        describe_user_scram_credentials_response::DescribeUserScramCredentialsResult,
        elect_leaders_response::PartitionResult,
        find_coordinator_response::Coordinator,
        incremental_alter_configs_response::AlterConfigsResourceResponse,
        share_acknowledge_response::PartitionData,
        share_group_describe_response::DescribedGroup,
        streams_group_describe_response::DescribedGroup;
}

/// A response's topic, with a result for each partition.
pub(super) trait WithPartitions: Sized {
    type Partition;

    fn new(name: &TopicName, partitions: impl IntoIterator<Item = Self::Partition>) -> Self;

    fn partition(index: i32, code: ErrorCode) -> Self::Partition;

    /// The topic's name and the error code of its first failed partition; `None` if no partition has failed.
    fn first_error(&self) -> Option<(&str, i16)>;

    fn denied<'a>(name: &TopicName, indexes: impl IntoIterator<Item = &'a i32>, denial: &ApiError) -> Self {
        Self::new(name, indexes.into_iter().map(|index| Self::partition(*index, ErrorCode::new(denial.code))))
    }
}

/// Implements `WithPartitions`. Each row names a topic struct and a partition struct, with their fields. If a
/// row names a third field of the partition struct, that field is an offset and is initialized to -1.
macro_rules! with_partitions {
    ($($module:ident::$topic:ident { $name:ident, $partitions:ident }
        of $partition:ident { $index:ident, $code:ident $(, $offset:ident)? })+) => {
        $(impl WithPartitions for messages::$module::$topic {
            type Partition = messages::$module::$partition;

            fn new(name: &TopicName, partitions: impl IntoIterator<Item = Self::Partition>) -> Self {
                let mut topic = Self::default();
                topic.$name = name.clone();
                topic.$partitions = Vec::from_iter(partitions);
                topic
            }

            fn partition(index: i32, code: ErrorCode) -> Self::Partition {
                let mut partition = Self::Partition::default();
                partition.$index = index;
                partition.$code = code.raw();
                $(partition.$offset = -1;)?
                partition
            }

            fn first_error(&self) -> Option<(&str, i16)> {
                let failed = self.$partitions.iter().find(|partition| partition.$code != 0)?;
                Some((self.$name.as_str(), failed.$code))
            }
        })+
    };
}

with_partitions! {
    add_partitions_to_txn_response::AddPartitionsToTxnTopicResult { name, results_by_partition }
        of AddPartitionsToTxnPartitionResult { partition_index, partition_error_code }
    alter_partition_reassignments_response::ReassignableTopicResponse { name, partitions }
        of ReassignablePartitionResponse { partition_index, error_code }
    alter_replica_log_dirs_response::AlterReplicaLogDirTopicResult { topic_name, partitions }
        of AlterReplicaLogDirPartitionResult { partition_index, error_code }
    alter_share_group_offsets_response::AlterShareGroupOffsetsResponseTopic { topic_name, partitions }
        of AlterShareGroupOffsetsResponsePartition { partition_index, error_code }
    delete_records_response::DeleteRecordsTopicResult { name, partitions }
        of DeleteRecordsPartitionResult { partition_index, error_code, low_watermark }
    describe_producers_response::TopicResponse { name, partitions }
        of PartitionResponse { partition_index, error_code }
    describe_share_group_offsets_response::DescribeShareGroupOffsetsResponseTopic { topic_name, partitions }
        of DescribeShareGroupOffsetsResponsePartition { partition_index, error_code, start_offset }
    elect_leaders_response::ReplicaElectionResult { topic, partition_result }
        of PartitionResult { partition_id, error_code }
    list_offsets_response::ListOffsetsTopicResponse { name, partitions }
        of ListOffsetsPartitionResponse { partition_index, error_code }
    offset_delete_response::OffsetDeleteResponseTopic { name, partitions }
        of OffsetDeleteResponsePartition { partition_index, error_code }
    offset_fetch_response::OffsetFetchResponseTopic { name, partitions }
        of OffsetFetchResponsePartition { partition_index, error_code, committed_offset }
    offset_fetch_response::OffsetFetchResponseTopics { name, partitions }
        of OffsetFetchResponsePartitions { partition_index, error_code, committed_offset }
    offset_for_leader_epoch_response::OffsetForLeaderTopicResult { topic, partitions }
        of EpochEndOffset { partition, error_code }
    txn_offset_commit_response::TxnOffsetCommitResponseTopic { name, partitions }
        of TxnOffsetCommitResponsePartition { partition_index, error_code }
    write_txn_markers_response::WritableTxnMarkerTopicResult { name, partitions }
        of WritableTxnMarkerPartitionResult { partition_index, error_code }
}
