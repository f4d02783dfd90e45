//! TxnOffsetCommit: offsets that count as committed if and when their transaction commits.

use loggos_protocol::acl::Operation::Read;
use loggos_protocol::ids::{GroupId, LeaderEpoch, Offset, PartitionId, TransactionalId};
use loggos_protocol::kafka::commit_in_place::CommitOffset;
use loggos_protocol::kafka::messages::txn_offset_commit_response::TxnOffsetCommitResponseTopic;
use loggos_protocol::kafka::messages::{TxnOffsetCommitRequest, TxnOffsetCommitResponse};
use loggos_protocol::kafka::{ErrorCode, commit_topic_id};
use loggos_registry::clock;

use super::add_offsets_to_txn::deny_offsets;
use crate::api::group::offset_commit::{ValidatedOffset, checked};
use crate::api::guard::{AuthorizationResult, RequestAuthorizer, take_denied};
use crate::api::results::WithPartitions;
use crate::api::{BrokerContext, RequestContext, names};
use crate::transaction::{EnlistMode, Producer, TransactionalCommit};

/// The first version whose clients retry after `COORDINATOR_LOAD_IN_PROGRESS`.
const LOADING: i16 = 2;
/// The first version that knows `TRANSACTION_ABORTABLE`.
const ABORTABLE: i16 = 4;
/// The first version that needs no AddOffsetsToTxn (KIP-890).
const ADDS_GROUP: i16 = 5;

pub(crate) fn guard(
    request: &mut TxnOffsetCommitRequest,
    check: &mut RequestAuthorizer<'_>,
) -> AuthorizationResult<TxnOffsetCommitResponse> {
    let whole = deny_offsets(check, &request.transactional_id, &request.group_id);
    let denied = take_denied(&mut request.topics, |topic| {
        let denial = whole.clone().or_else(|| check.deny_topic(Read, &topic.name))?;
        let indexes = topic.partitions.iter().map(|requested| &requested.partition_index);
        Some(TxnOffsetCommitResponseTopic::denied(&topic.name, indexes, &denial))
    });
    // If no topic is left, respond without running the handler. That includes a denied group or transactional
    // id, for which every topic was removed above.
    if request.topics.is_empty() {
        return AuthorizationResult::Deny(TxnOffsetCommitResponse::default().with_topics(denied));
    }
    AuthorizationResult::append(denied, |response| &mut response.topics)
}

pub(crate) async fn handle(
    context: &RequestContext,
    request: TxnOffsetCommitRequest,
) -> TxnOffsetCommitResponse {
    let version = context.version();
    let offsets = check_offsets(context, &request);
    let commit = TransactionalCommit {
        id: TransactionalId::new(request.transactional_id.as_str()),
        producer: Producer::new(request.producer_id.0, request.producer_epoch),
        mode: if version >= ADDS_GROUP { EnlistMode::Add } else { EnlistMode::Verify },
        group: GroupId::new(request.group_id.as_str()),
        caller: names::caller(
            &request.member_id,
            &request.group_instance_id,
            request.generation_id_or_member_epoch,
        ),
        offsets: offsets.iter().flatten().cloned().collect(),
        client: context.committing_client(),
    };

    let code = context.transactions.commit_offsets(commit).await.err().unwrap_or_default();
    let code = match context.log_transaction_error(&request.transactional_id, code) {
        ErrorCode::PRODUCER_FENCED => ErrorCode::INVALID_PRODUCER_EPOCH,
        ErrorCode::TRANSACTION_ABORTABLE if version < ABORTABLE => ErrorCode::INVALID_TXN_STATE,
        ErrorCode::COORDINATOR_LOAD_IN_PROGRESS if version < LOADING => ErrorCode::COORDINATOR_NOT_AVAILABLE,
        code => code,
    };

    let mut codes = offsets.into_iter().map(|offset| offset.err().unwrap_or(code));
    let topics = request.topics.iter().map(|topic| {
        let partitions = topic.partitions.iter().zip(&mut codes).map(|(partition, code)| {
            context.log_error(
                code,
                format_args!("a transactional commit of group {:?}", request.group_id.as_str()),
            );
            TxnOffsetCommitResponseTopic::partition(partition.partition_index, code)
        });
        TxnOffsetCommitResponseTopic::new(&topic.name, partitions)
    });
    TxnOffsetCommitResponse::default().with_topics(topics.collect())
}

/// Validates each offset as OffsetCommit does. The results are in the order of the request.
fn check_offsets(
    context: &BrokerContext,
    request: &TxnOffsetCommitRequest,
) -> Vec<Result<ValidatedOffset, ErrorCode>> {
    let view = context.metadata.view();
    let metadata_max = context.table.configs().offset_metadata_max_bytes;
    let offsets = request.topics.iter().flat_map(|topic| {
        let found = view.topics.get(&names::topic(&topic.name)).map(AsRef::as_ref);
        topic.partitions.iter().map(move |requested| {
            let plain = CommitOffset {
                partition: PartitionId::new(requested.partition_index),
                offset: Offset::new(requested.committed_offset),
                leader_epoch: LeaderEpoch::new(requested.committed_leader_epoch),
                metadata: requested.committed_metadata.as_deref().unwrap_or_default().to_owned(),
            };
            checked(
                found,
                commit_topic_id::of(&topic.unknown_tagged_fields),
                &plain,
                metadata_max,
                clock::now(),
            )
        })
    });
    offsets.collect()
}
