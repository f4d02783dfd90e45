//! The Kafka API: the table of served API keys, and for each key a module with its guard, which authorizes
//! the request, and its handler.
//!
//! A request runs in two phases. The first phase runs immediately, in the order of the connection's requests:
//! it decodes and authorizes, and for Produce it appends. The second phase is a future that waits for the
//! disk, the registry or more records while later requests begin. That future starts when all earlier
//! requests have their responses, or sooner if `request_order` allows.
//!
//! The handlers are in folders by subject. The files beside the folders have what several subjects share.
//!
//! | directory | requests |
//! |---|---|
//! | `produce`, `fetch`, `offset_lookup` | writing and reading records, and looking up their offsets |
//! | `group`, `share` | consumer and streams groups with their offsets; share groups |
//! | `transaction` | producer ids, transactions and their markers |
//! | `cluster` | metadata, coordinators, API versions and features |
//! | `admin`, `security` | topics, configs, replicas and log directories; ACLs, quotas and credentials |
//! | `old_versions` | the request versions that Kafka 4 has dropped |

mod addresses;
mod admin;
mod call;
mod cluster;
mod connection;
mod context;
mod departed_brokers;
mod entry_counts;
mod entry_limit;
mod error_log;
pub mod fetch;
mod group;
mod guard;
mod leader_change;
mod leader_hints;
mod memory_lease;
mod names;
mod offset_lookup;
mod old_versions;
mod operations;
mod produce;
mod replicas;
mod request_order;
mod results;
mod security;
mod share;
mod table;
mod throttling;
mod transaction;

use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::ids::TopicName;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::api::{APIS, Api};

use crate::controller::AdminError;

pub use addresses::LocalEndpoint;
pub use admin::broker_loggers::LogLevels;
use call::{AdmissionError, AttemptOutcome, RequestAttempt};
pub use call::{HandlerResult, PendingResponse, ResponseAction, begin};
pub use connection::ApiConnection;
use context::RequestContext;
pub use context::{BrokerContext, RequestSource};
pub use departed_brokers::DepartedBrokers;
pub use fetch::pipeline::FarFollowers;
pub use fetch::session_cache::ConsumerSessions;
pub use fetch::stale_clients::must_reconnect;
pub(crate) use memory_lease::MemoryLease;
pub use names::detached;
pub use old_versions::begin_older;
pub use old_versions::converted_response::ConvertedResponse;
pub use produce::schema_validation::{RecordCheck, SchemaValidator, SchemaViolation};
pub(crate) use produce::validation_pool::ValidationPool;
use table::ServedRequest;
pub use throttling::throttle_time;

// The modules that the table below names.
use admin::{
    alter_configs, alter_partition_reassignments, alter_replica_log_dirs, audit, create_partitions,
    create_topics, delete_records, delete_topics, describe_configs, describe_log_dirs, elect_leaders,
    incremental_alter_configs, list_config_resources, list_partition_reassignments, telemetry,
};
use cluster::{
    api_versions, describe_cluster, describe_quorum, describe_topic_partitions, find_coordinator, metadata,
    unregister_broker, update_features,
};
use group::{
    consumer_group_describe, consumer_group_heartbeat, delete_groups, describe_groups, heartbeat, join_group,
    leave_group, list_groups, offset_commit, offset_delete, offset_fetch, streams_group_describe,
    streams_group_heartbeat, sync_group,
};
use offset_lookup::{list_offsets, offset_for_leader_epoch};
use security::{acls, alter_user_scram_credentials, client_quotas, describe_user_scram_credentials};
use share::{
    alter_share_group_offsets, delete_share_group_offsets, describe_share_group_offsets, share_acknowledge,
    share_fetch, share_group_describe, share_group_heartbeat,
};
use transaction::{
    add_offsets_to_txn, add_partitions_to_txn, describe_producers, describe_transactions, end_txn,
    init_producer_id, list_transactions, txn_offset_commit, write_txn_markers,
};

table::api_keys! {
    login: SaslHandshakeRequest, SaslAuthenticateRequest;

    ProduceRequest: produce(in_place, begin begin);
    FetchRequest: fetch(guard, begin begin);
    ListOffsetsRequest: list_offsets(guard, async handle) throttled;
    MetadataRequest: metadata(guard, async handle) throttled;
    OffsetCommitRequest: offset_commit(in_place, begin begin);
    OffsetFetchRequest: offset_fetch(guard, async handle) throttled;
    FindCoordinatorRequest: find_coordinator(guard, sync handle) throttled;
    JoinGroupRequest: join_group([Read group(group_id)], async handle) throttled;
    HeartbeatRequest: heartbeat([Read group(group_id)], async handle) throttled;
    LeaveGroupRequest: leave_group([Read group(group_id)], async handle) throttled;
    SyncGroupRequest: sync_group([Read group(group_id)], async handle) throttled;
    DescribeGroupsRequest: describe_groups(guard, async handle) throttled;
    ListGroupsRequest: list_groups(guard, async handle) throttled;
    ApiVersionsRequest: api_versions([], sync handle);
    CreateTopicsRequest: create_topics(guard, async handle) throttled audited;
    DeleteTopicsRequest: delete_topics(guard, async handle) throttled audited;
    DeleteRecordsRequest: delete_records(guard, async handle) throttled audited;
    InitProducerIdRequest: init_producer_id(guard, async handle) throttled;
    OffsetForLeaderEpochRequest: offset_for_leader_epoch(guard, async handle) throttled;
    AddPartitionsToTxnRequest: add_partitions_to_txn(guard, async handle) throttled;
    AddOffsetsToTxnRequest: add_offsets_to_txn(guard, async handle) throttled;
    EndTxnRequest: end_txn([Write transactional_id(transactional_id)], async handle) throttled;
    WriteTxnMarkersRequest: write_txn_markers(guard, async handle) audited;
    TxnOffsetCommitRequest: txn_offset_commit(guard, async handle) throttled;
    DescribeAclsRequest: acls([Describe CLUSTER], async describe) throttled;
    CreateAclsRequest: acls(guard_create, async create) throttled audited;
    DeleteAclsRequest: acls(guard_delete, async delete) throttled audited;
    DescribeConfigsRequest: describe_configs(guard, async handle) throttled;
    AlterConfigsRequest: alter_configs(guard, async handle) throttled audited;
    AlterReplicaLogDirsRequest: alter_replica_log_dirs(guard, async handle) throttled audited;
    DescribeLogDirsRequest: describe_log_dirs([Describe CLUSTER], sync handle) throttled;
    CreatePartitionsRequest: create_partitions(guard, async handle) throttled audited;
    DeleteGroupsRequest: delete_groups(guard, async handle) throttled audited;
    ElectLeadersRequest: elect_leaders(guard, async handle) throttled audited;
    IncrementalAlterConfigsRequest: incremental_alter_configs(guard, async handle) throttled audited;
    AlterPartitionReassignmentsRequest:
        alter_partition_reassignments([Alter CLUSTER], async handle) throttled audited;
    ListPartitionReassignmentsRequest:
        list_partition_reassignments([Describe CLUSTER], async handle) throttled;
    OffsetDeleteRequest: offset_delete(guard, async handle) throttled audited;
    DescribeClientQuotasRequest: client_quotas([DescribeConfigs CLUSTER], async describe) throttled;
    AlterClientQuotasRequest: client_quotas(guard_alter, async alter) throttled audited;
    DescribeUserScramCredentialsRequest:
        describe_user_scram_credentials([Describe CLUSTER], async handle) throttled;
    AlterUserScramCredentialsRequest: alter_user_scram_credentials(guard, async handle) throttled audited;
    DescribeQuorumRequest: describe_quorum([Describe CLUSTER], async handle);
    UpdateFeaturesRequest: update_features([Alter CLUSTER], sync handle) throttled audited;
    DescribeClusterRequest: describe_cluster(guard, async handle) throttled;
    DescribeProducersRequest: describe_producers(guard, sync handle) throttled;
    UnregisterBrokerRequest: unregister_broker([Alter CLUSTER], async handle) throttled;
    DescribeTransactionsRequest: describe_transactions(guard, async handle) throttled;
    ListTransactionsRequest: list_transactions(guard, async handle) throttled;
    ConsumerGroupHeartbeatRequest: consumer_group_heartbeat(guard, async handle) throttled;
    ConsumerGroupDescribeRequest: consumer_group_describe(guard, async handle) throttled;
    GetTelemetrySubscriptionsRequest: telemetry([], async subscriptions) throttled;
    PushTelemetryRequest: telemetry([], async push) throttled;
    ListConfigResourcesRequest: list_config_resources([DescribeConfigs CLUSTER], async handle) throttled;
    DescribeTopicPartitionsRequest: describe_topic_partitions(guard, sync handle) throttled;
    ShareFetchRequest: share_fetch(guard, begin begin) throttled;
    ShareAcknowledgeRequest: share_acknowledge(guard, begin begin) throttled audited;
    ShareGroupHeartbeatRequest: share_group_heartbeat(guard, async handle) throttled;
    ShareGroupDescribeRequest: share_group_describe(guard, async handle) throttled;
    StreamsGroupHeartbeatRequest: streams_group_heartbeat(guard, async handle) throttled;
    StreamsGroupDescribeRequest: streams_group_describe(guard, async handle) throttled;
    DescribeShareGroupOffsetsRequest: describe_share_group_offsets(guard, async handle) throttled;
    AlterShareGroupOffsetsRequest: alter_share_group_offsets(guard, async handle) throttled audited;
    DeleteShareGroupOffsetsRequest: delete_share_group_offsets(guard, async handle) throttled audited;
}

/// The served keys in ascending order, each with its versions.
pub fn served() -> impl Iterator<Item = &'static Api> {
    APIS.iter().filter(|api| is_served(api.key))
}

/// The isolation level of consumers that read only committed records.
const READ_COMMITTED: i8 = 1;

const ADMIN_TIMEOUT_MAX: Duration = Duration::from_secs(60);

fn admin_timeout(timeout_ms: i32) -> Duration {
    Duration::from_millis(u64::try_from(timeout_ms).unwrap_or(0)).min(ADMIN_TIMEOUT_MAX)
}

/// Returns a callback with which the transaction coordinator writes markers to this broker's own partitions.
/// The callback runs the WriteTxnMarkers handler directly, without a network connection.
pub(crate) fn local_markers(context: Arc<BrokerContext>) -> crate::transaction::LocalMarkers {
    Arc::new(move |request| {
        let context = Arc::clone(&context);
        Box::pin(async move { transaction::write_txn_markers::handle(&context, request).await })
    })
}

fn no_topic(name: &TopicName) -> AdminError {
    AdminError::new(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, format!("There is no topic '{name}'."))
}

fn invalid_request(message: impl ToString) -> AdminError {
    AdminError::new(ErrorCode::INVALID_REQUEST, message.to_string())
}
