//! What each request needs to be authorized for, as in Kafka 4's `KafkaApis`.
//!
//! A guard runs before its handler. It refuses the request, or takes the denied items out of it and adds their errors
//! to the response afterwards. A handler so never sees a denied name, and can't reveal whether it exists.
//!
//! | file | guards |
//! |---|---|
//! | `check` | what guards work with |
//! | `records` | reading and writing partitions |
//! | `topics` | describing, creating and deleting topics |
//! | `groups` | consumer groups and their offsets |
//! | `transactions` | producer ids and transactions |
//! | `configs` | configs |
//! | `cluster` | the rest of administration |
//! | `changes` | none: what the audit log says of each administrative request |

mod changes;
mod check;
mod cluster;
mod configs;
mod groups;
mod records;
mod topics;
mod transactions;

use loggos_protocol::kafka::KafkaRequest;
use loggos_protocol::kafka::messages::*;

use changes::Change;
pub(super) use check::{Amendment, Check, Verdict};

/// A request with a guard. Only such a request can be dispatched.
pub(super) trait Guarded: KafkaRequest {
    /// Whether the audit log records it.
    const IS_CHANGE: bool = false;

    /// Authorizes it. Has no other effect, because it runs again after a denial.
    fn guard(&mut self, check: &mut Check<'_>) -> Verdict<Self::Response>;

    /// Sets `throttle_time_ms`, if the response has the field.
    fn set_throttle(_response: &mut Self::Response, _ms: i32) {}

    /// What it changes.
    fn actions(&self) -> Vec<String> {
        Vec::new()
    }

    /// What failed of that.
    fn errors(_response: &Self::Response) -> Vec<String> {
        Vec::new()
    }
}

macro_rules! throttled {
    () => {
        fn set_throttle(response: &mut Self::Response, ms: i32) {
            response.throttle_time_ms = ms;
        }
    };
}

macro_rules! audited {
    () => {
        const IS_CHANGE: bool = true;

        fn actions(&self) -> Vec<String> {
            Change::describe(self)
        }

        fn errors(response: &Self::Response) -> Vec<String> {
            <Self as Change>::failures(response)
        }
    };
}

macro_rules! guards {
    ($($request:ty => $guard:path $(, $option:ident)*;)+) => {$(
        impl Guarded for $request {
            fn guard(&mut self, check: &mut Check<'_>) -> Verdict<Self::Response> {
                $guard(self, check)
            }

            $($option!();)*
        }
    )+};
}

guards! {
    ApiVersionsRequest => needs_nothing;
    GetTelemetrySubscriptionsRequest => needs_nothing, throttled;
    PushTelemetryRequest => needs_nothing, throttled;

    ProduceRequest => records::produce, throttled;
    FetchRequest => records::fetch;
    ListOffsetsRequest => records::list_offsets, throttled;
    OffsetForLeaderEpochRequest => records::offset_for_leader_epoch, throttled;
    DeleteRecordsRequest => records::delete, throttled, audited;
    DescribeProducersRequest => records::describe_producers, throttled;

    MetadataRequest => topics::metadata, throttled;
    DescribeTopicPartitionsRequest => topics::describe_partitions, throttled;
    CreateTopicsRequest => topics::create, throttled, audited;
    DeleteTopicsRequest => topics::delete, throttled, audited;
    CreatePartitionsRequest => topics::create_partitions, throttled, audited;

    FindCoordinatorRequest => groups::find_coordinator, throttled;
    JoinGroupRequest => groups::join, throttled;
    SyncGroupRequest => groups::sync, throttled;
    HeartbeatRequest => groups::heartbeat, throttled;
    LeaveGroupRequest => groups::leave, throttled;
    ConsumerGroupHeartbeatRequest => groups::consumer_heartbeat, throttled;
    DescribeGroupsRequest => groups::describe, throttled;
    ConsumerGroupDescribeRequest => groups::consumer_describe, throttled;
    ListGroupsRequest => groups::list, throttled;
    DeleteGroupsRequest => groups::delete, throttled, audited;
    OffsetCommitRequest => groups::commit_offsets, throttled;
    OffsetFetchRequest => groups::fetch_offsets, throttled;
    OffsetDeleteRequest => groups::delete_offsets, throttled, audited;

    InitProducerIdRequest => transactions::init_producer_id, throttled;
    AddPartitionsToTxnRequest => transactions::add_partitions, throttled;
    AddOffsetsToTxnRequest => transactions::add_offsets, throttled;
    TxnOffsetCommitRequest => transactions::commit_offsets, throttled;
    EndTxnRequest => transactions::end, throttled;
    WriteTxnMarkersRequest => transactions::write_markers, audited;
    DescribeTransactionsRequest => transactions::describe, throttled;
    ListTransactionsRequest => transactions::list, throttled;

    DescribeConfigsRequest => configs::describe, throttled;
    AlterConfigsRequest => configs::alter, throttled, audited;
    IncrementalAlterConfigsRequest => configs::alter_incrementally, throttled, audited;
    ListConfigResourcesRequest => configs::list_resources, throttled;

    DescribeClusterRequest => cluster::describe, throttled;
    DescribeQuorumRequest => cluster::describe_quorum;
    DescribeLogDirsRequest => cluster::describe_log_dirs, throttled;
    AlterReplicaLogDirsRequest => cluster::alter_log_dirs, throttled, audited;
    ElectLeadersRequest => cluster::elect_leaders, throttled, audited;
    ListPartitionReassignmentsRequest => cluster::list_reassignments, throttled;
    AlterPartitionReassignmentsRequest => cluster::alter_reassignments, throttled, audited;
    DescribeAclsRequest => cluster::describe_acls, throttled;
    CreateAclsRequest => cluster::create_acls, throttled, audited;
    DeleteAclsRequest => cluster::delete_acls, throttled, audited;
    DescribeClientQuotasRequest => cluster::describe_quotas, throttled;
    AlterClientQuotasRequest => cluster::alter_quotas, throttled, audited;
    DescribeUserScramCredentialsRequest => cluster::describe_users, throttled;
    AlterUserScramCredentialsRequest => cluster::alter_users, throttled, audited;
}

fn needs_nothing<T: KafkaRequest>(_: &T, _: &mut Check<'_>) -> Verdict<T::Response> {
    Verdict::Pass
}
