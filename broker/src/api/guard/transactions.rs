//! Guards of the requests about producer ids and transactions.

use loggos_protocol::acl::Operation::{Alter, ClusterAction, Describe, IdempotentWrite, Read, Write};
use loggos_protocol::acl::Resource;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::*;

use super::check::{Check, Denial, Verdict, take_denied};

/// The first version of AddPartitionsToTxn that only brokers send.
const BROKERS_ONLY: i16 = 4;

pub(super) fn init_producer_id(
    request: &InitProducerIdRequest,
    check: &mut Check<'_>,
) -> Verdict<InitProducerIdResponse> {
    let refusal = |denial: Denial| {
        InitProducerIdResponse::default().with_error_code(denial.code).with_producer_epoch(-1)
    };
    match &request.transactional_id {
        Some(id) => check.whole(Write, Resource::transactional_id(id), refusal),
        None if check.access.is_granted_any_topic(Write) => Verdict::Pass,
        None => check.whole(IdempotentWrite, Resource::CLUSTER, refusal),
    }
}

/// Partitions are added all or none.
pub(super) fn add_partitions(
    request: &AddPartitionsToTxnRequest,
    check: &mut Check<'_>,
) -> Verdict<AddPartitionsToTxnResponse> {
    use add_partitions_to_txn_response::{AddPartitionsToTxnPartitionResult, AddPartitionsToTxnTopicResult};
    let response = AddPartitionsToTxnResponse::default();
    if check.version >= BROKERS_ONLY {
        return check.whole(ClusterAction, Resource::CLUSTER, |denial| response.with_error_code(denial.code));
    }
    let whole = check.deny(Write, Resource::transactional_id(&request.v3_and_below_transactional_id));
    let topics = &request.v3_and_below_topics;
    let denials: Vec<_> =
        topics.iter().map(|topic| whole.clone().or_else(|| check.deny_topic(Write, &topic.name))).collect();
    if whole.is_none() && denials.iter().all(Option::is_none) {
        return Verdict::Pass;
    }
    let results = topics.iter().zip(denials).map(|(topic, denial)| {
        let code = denial.map_or(ErrorCode::OPERATION_NOT_ATTEMPTED.raw(), |denial| denial.code);
        let failed = AddPartitionsToTxnPartitionResult::default().with_partition_error_code(code);
        let partitions = topic.partitions.iter().map(|index| failed.clone().with_partition_index(*index));
        AddPartitionsToTxnTopicResult::default()
            .with_name(topic.name.clone())
            .with_results_by_partition(partitions.collect())
    });
    Verdict::Refuse(response.with_results_by_topic_v3_and_below(results.collect()))
}

fn deny_offsets(check: &mut Check<'_>, id: &str, group: &str) -> Option<Denial> {
    check.deny(Write, Resource::transactional_id(id)).or_else(|| check.deny(Read, Resource::group(group)))
}

pub(super) fn add_offsets(
    request: &AddOffsetsToTxnRequest,
    check: &mut Check<'_>,
) -> Verdict<AddOffsetsToTxnResponse> {
    match deny_offsets(check, &request.transactional_id, &request.group_id) {
        Some(denial) => Verdict::Refuse(AddOffsetsToTxnResponse::default().with_error_code(denial.code)),
        None => Verdict::Pass,
    }
}

pub(super) fn commit_offsets(
    request: &mut TxnOffsetCommitRequest,
    check: &mut Check<'_>,
) -> Verdict<TxnOffsetCommitResponse> {
    use txn_offset_commit_response::{TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic};
    let whole = deny_offsets(check, &request.transactional_id, &request.group_id);
    let denied = take_denied(&mut request.topics, |topic| {
        let code = whole.clone().or_else(|| check.deny_topic(Read, &topic.name))?.code;
        let failed = TxnOffsetCommitResponsePartition::default().with_error_code(code);
        let partitions =
            topic.partitions.iter().map(|asked| failed.clone().with_partition_index(asked.partition_index));
        Some(
            TxnOffsetCommitResponseTopic::default()
                .with_name(topic.name.clone())
                .with_partitions(partitions.collect()),
        )
    });
    if request.topics.is_empty() {
        return Verdict::Refuse(TxnOffsetCommitResponse::default().with_topics(denied));
    }
    Verdict::append(denied, |response| &mut response.topics)
}

pub(super) fn end(request: &EndTxnRequest, check: &mut Check<'_>) -> Verdict<EndTxnResponse> {
    check.whole(Write, Resource::transactional_id(&request.transactional_id), |denial| {
        EndTxnResponse::default().with_error_code(denial.code)
    })
}

pub(super) fn write_markers(
    request: &WriteTxnMarkersRequest,
    check: &mut Check<'_>,
) -> Verdict<WriteTxnMarkersResponse> {
    use write_txn_markers_response::{
        WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
    };
    let operation =
        if check.access.is_granted(ClusterAction, Resource::CLUSTER) { ClusterAction } else { Alter };
    check.whole(operation, Resource::CLUSTER, |denial| {
        let failed = WritableTxnMarkerPartitionResult::default().with_error_code(denial.code);
        let markers = request.markers.iter().map(|marker| {
            let topics = marker.topics.iter().map(|topic| {
                let partitions =
                    topic.partition_indexes.iter().map(|index| failed.clone().with_partition_index(*index));
                WritableTxnMarkerTopicResult::default()
                    .with_name(topic.name.clone())
                    .with_partitions(partitions.collect())
            });
            WritableTxnMarkerResult::default()
                .with_producer_id(marker.producer_id)
                .with_topics(topics.collect())
        });
        WriteTxnMarkersResponse::default().with_markers(markers.collect())
    })
}

pub(super) fn describe(
    request: &mut DescribeTransactionsRequest,
    check: &mut Check<'_>,
) -> Verdict<DescribeTransactionsResponse> {
    let denied = take_denied(&mut request.transactional_ids, |id| {
        let code = check.deny(Describe, Resource::transactional_id(id))?.code;
        Some(
            describe_transactions_response::TransactionState::default()
                .with_transactional_id(id.clone())
                .with_error_code(code),
        )
    });
    Verdict::amend(move |response: &mut DescribeTransactionsResponse, access| {
        for state in &mut response.transaction_states {
            state.topics.retain(|topic| access.allows(Describe, Resource::topic(&topic.topic)));
        }
        response.transaction_states.extend(denied);
    })
}

pub(super) fn list(_: &ListTransactionsRequest, _: &mut Check<'_>) -> Verdict<ListTransactionsResponse> {
    Verdict::amend(|response: &mut ListTransactionsResponse, access| {
        response
            .transaction_states
            .retain(|state| access.allows(Describe, Resource::transactional_id(&state.transactional_id)));
    })
}
