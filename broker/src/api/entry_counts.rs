//! Counts a request's *entries*: the partitions that it names, or else its topics, groups or other items.

use loggos_protocol::kafka::messages;

/// A request that can count its entries (the partitions that it names, or else its topics, groups or other
/// items), so that a request with too many can be refused.
pub(super) trait CountableRequest {
    fn entries(&self) -> usize;
}

/// An array of a request, which may be null.
trait List {
    type Item;

    fn items(&self) -> &[Self::Item];
}

impl<T> List for Vec<T> {
    type Item = T;

    fn items(&self) -> &[T] {
        self
    }
}

impl<T> List for Option<Vec<T>> {
    type Item = T;

    fn items(&self) -> &[T] {
        self.as_deref().unwrap_or_default()
    }
}

/// Implements [`CountableRequest`] from the field paths of a request's arrays. An item with nested arrays
/// counts as the number of its innermost items, but at least as 1.
macro_rules! counted {
    (@count $owner:ident . $list:ident) => {
        $owner.$list.items().len()
    };
    (@count $owner:ident . $list:ident $(. $inner:ident)+) => {
        $owner.$list.items().iter().map(|item| counted!(@count item $(. $inner)+).max(1)).sum::<usize>()
    };
    ($($request:ident: [$($($list:ident).+),*];)+) => {
        $(impl CountableRequest for messages::$request {
            fn entries(&self) -> usize {
                let counts: &[usize] = &[$(counted!(@count self $(. $list)+)),*];
                counts.iter().sum()
            }
        })+
    };
}

counted! {
    ProduceRequest: [topic_data.partition_data];
    FetchRequest: [topics.partitions, forgotten_topics_data.partitions];
    ListOffsetsRequest: [topics.partitions];
    MetadataRequest: [topics];
    OffsetCommitRequest: [topics.partitions];
    OffsetFetchRequest: [topics.partition_indexes, groups.topics.partition_indexes];
    FindCoordinatorRequest: [coordinator_keys];
    JoinGroupRequest: [protocols];
    HeartbeatRequest: [];
    LeaveGroupRequest: [members];
    SyncGroupRequest: [assignments];
    DescribeGroupsRequest: [groups];
    ListGroupsRequest: [states_filter, types_filter];
    ApiVersionsRequest: [];
    CreateTopicsRequest: [topics.assignments];
    DeleteTopicsRequest: [topics, topic_names];
    DeleteRecordsRequest: [topics.partitions];
    InitProducerIdRequest: [];
    OffsetForLeaderEpochRequest: [topics.partitions];
    AddPartitionsToTxnRequest: [transactions.topics.partitions, v3_and_below_topics.partitions];
    AddOffsetsToTxnRequest: [];
    EndTxnRequest: [];
    WriteTxnMarkersRequest: [markers.topics.partition_indexes];
    TxnOffsetCommitRequest: [topics.partitions];
    DescribeAclsRequest: [];
    CreateAclsRequest: [creations];
    DeleteAclsRequest: [filters];
    DescribeConfigsRequest: [resources];
    AlterConfigsRequest: [resources];
    AlterReplicaLogDirsRequest: [dirs.topics.partitions];
    DescribeLogDirsRequest: [topics.partitions];
    CreatePartitionsRequest: [topics.assignments];
    DeleteGroupsRequest: [groups_names];
    ElectLeadersRequest: [topic_partitions.partitions];
    IncrementalAlterConfigsRequest: [resources];
    AlterPartitionReassignmentsRequest: [topics.partitions];
    ListPartitionReassignmentsRequest: [topics.partition_indexes];
    OffsetDeleteRequest: [topics.partitions];
    DescribeClientQuotasRequest: [components];
    AlterClientQuotasRequest: [entries];
    DescribeUserScramCredentialsRequest: [users];
    AlterUserScramCredentialsRequest: [deletions, upsertions];
    DescribeQuorumRequest: [topics.partitions];
    UpdateFeaturesRequest: [feature_updates];
    DescribeClusterRequest: [];
    DescribeProducersRequest: [topics.partition_indexes];
    UnregisterBrokerRequest: [];
    DescribeTransactionsRequest: [transactional_ids];
    ListTransactionsRequest: [state_filters, producer_id_filters];
    ConsumerGroupHeartbeatRequest: [subscribed_topic_names, topic_partitions.partitions];
    ConsumerGroupDescribeRequest: [group_ids];
    GetTelemetrySubscriptionsRequest: [];
    PushTelemetryRequest: [];
    ListConfigResourcesRequest: [resource_types];
    DescribeTopicPartitionsRequest: [topics];
    ShareFetchRequest: [topics.partitions, forgotten_topics_data.partitions];
    ShareAcknowledgeRequest: [topics.partitions];
    ShareGroupHeartbeatRequest: [subscribed_topic_names];
    ShareGroupDescribeRequest: [group_ids];
    StreamsGroupHeartbeatRequest: [active_tasks.partitions, standby_tasks.partitions, warmup_tasks.partitions];
    StreamsGroupDescribeRequest: [group_ids];
    DescribeShareGroupOffsetsRequest: [groups.topics.partitions];
    AlterShareGroupOffsetsRequest: [topics.partitions];
    DeleteShareGroupOffsetsRequest: [topics];
}
