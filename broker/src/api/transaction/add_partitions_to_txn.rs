//! AddPartitionsToTxn: adds partitions to a transaction. Producers send versions 0 to 3. Brokers send the
//! later ones, for many transactions at once and possibly only to verify (KIP-890). Results keep the
//! request's order.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::join_all;
use loggos_protocol::acl::Operation::{ClusterAction, Write};
use loggos_protocol::acl::Resource;
use loggos_protocol::ids::{PartitionId, TopicName, TransactionalId};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::add_partitions_to_txn_request::{
    AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction,
};
use loggos_protocol::kafka::messages::add_partitions_to_txn_response::{
    AddPartitionsToTxnResult, AddPartitionsToTxnTopicResult,
};
use loggos_protocol::kafka::messages::{AddPartitionsToTxnRequest, AddPartitionsToTxnResponse};

use crate::api::guard::{AuthorizationResult, RequestAuthorizer};
use crate::api::results::WithPartitions;
use crate::api::{BrokerContext, RequestContext};
use crate::offsets_topic;
use crate::transaction::machine::{TransactionOperation, TransactionRequest};
use crate::transaction::{Participant, Producer, is_valid_name};

/// The first request version whose clients know the error `PRODUCER_FENCED`.
const FENCED: i16 = 2;
/// The first version that brokers send.
const BROKERS: i16 = 4;
/// How long a transaction in a broker's batched request may wait for the markers of its producer's previous
/// transaction. The wait delays the request's other transactions, so after this time the transaction gets an
/// error, and the sending broker retries.
const BROKER_WAIT: Duration = Duration::from_millis(10);

/// Partitions are added all or none, so one denied topic fails the whole request.
pub(crate) fn guard(
    request: &AddPartitionsToTxnRequest,
    check: &mut RequestAuthorizer<'_>,
) -> AuthorizationResult<AddPartitionsToTxnResponse> {
    let response = AddPartitionsToTxnResponse::default();
    if check.version >= BROKERS {
        return check.whole(ClusterAction, Resource::CLUSTER, |denial| response.with_error_code(denial.code));
    }

    let whole = check.deny(Write, Resource::transactional_id(&request.v3_and_below_transactional_id));
    let topics = &request.v3_and_below_topics;
    let denials: Vec<_> =
        topics.iter().map(|topic| whole.clone().or_else(|| check.deny_topic(Write, &topic.name))).collect();
    if whole.is_none() && denials.iter().all(Option::is_none) {
        return AuthorizationResult::Pass;
    }

    let results = topics.iter().zip(denials).map(|(topic, denial)| {
        let error = denial.unwrap_or_else(|| ErrorCode::OPERATION_NOT_ATTEMPTED.into());
        AddPartitionsToTxnTopicResult::denied(&topic.name, &topic.partitions, &error)
    });
    AuthorizationResult::Deny(response.with_results_by_topic_v3_and_below(results.collect()))
}

pub(crate) async fn handle(
    context: &RequestContext,
    request: AddPartitionsToTxnRequest,
) -> AddPartitionsToTxnResponse {
    if context.version() >= BROKERS {
        let results =
            join_all(request.transactions.iter().map(|requested| for_broker(context, requested))).await;
        return AddPartitionsToTxnResponse::default().with_results_by_transaction(results);
    }

    context.connection.has_added_partitions.store(true, Ordering::Relaxed);

    let topics = &request.v3_and_below_topics;
    let added =
        participants(topics, |topic, id| Participant::Partition(TopicName::new(topic), PartitionId::new(id)));
    let codes = if topics.iter().any(|topic| topic.name.as_str() == offsets_topic::TOPIC) {
        // No producer may write to `__consumer_offsets`. A producer adds a group with AddOffsetsToTxn
        // instead.
        vec![ErrorCode::TOPIC_AUTHORIZATION_FAILED; added.len()]
    } else if let Some(codes) = check_exist(context, &added) {
        codes
    } else {
        let producer = Producer::new(request.v3_and_below_producer_id.0, request.v3_and_below_producer_epoch);
        let count = added.len();
        let id = &request.v3_and_below_transactional_id;
        let result = context
            .call_transaction_coordinator(id, TransactionOperation::Add(producer, added), FENCED)
            .await;
        vec![result.err().unwrap_or_default(); count]
    };
    AddPartitionsToTxnResponse::default().with_results_by_topic_v3_and_below(results(topics, codes))
}

async fn for_broker(
    context: &BrokerContext,
    requested: &AddPartitionsToTxnTransaction,
) -> AddPartitionsToTxnResult {
    let id = TransactionalId::new(requested.transactional_id.as_str());
    let producer = Producer::new(requested.producer_id.0, requested.producer_epoch);
    let run = |operation| {
        let request =
            TransactionRequest { id: id.clone(), operation, connection: None, max_wait: BROKER_WAIT };
        async move { context.transactions.request(request).await.err().unwrap_or_default() }
    };

    let named = participants(&requested.topics, Participant::from_wire);
    let count = named.len();
    let codes = match check_exist(context, &named) {
        Some(codes) => codes,
        None if requested.verify_only => {
            join_all(named.into_iter().map(|one| run(TransactionOperation::Verify(producer, one)))).await
        }
        None => vec![run(TransactionOperation::Add(producer, named)).await; count],
    };

    AddPartitionsToTxnResult::default()
        .with_transactional_id(requested.transactional_id.clone())
        .with_topic_results(results(&requested.topics, codes))
}

fn participants(topics: &[AddPartitionsToTxnTopic], parse: fn(&str, i32) -> Participant) -> Vec<Participant> {
    topics.iter().flat_map(|topic| topic.partitions.iter().map(move |id| parse(&topic.name, *id))).collect()
}

/// Returns `None` if all `participants` (the partitions and groups to add to a transaction) exist. Otherwise
/// returns an error code for each: `UNKNOWN_TOPIC_OR_PARTITION` for the missing ones, and
/// `OPERATION_NOT_ATTEMPTED` for the others.
fn check_exist(context: &BrokerContext, participants: &[Participant]) -> Option<Vec<ErrorCode>> {
    let view = context.metadata.view();
    let exists = |participant: &Participant| match participant {
        Participant::Partition(topic, id) => {
            view.topics.get(topic).is_some_and(|topic| topic.partitions.contains_key(id))
        }
        Participant::Group(group) => is_valid_name(group.as_str()),
    };
    let code = |one| {
        if exists(one) { ErrorCode::OPERATION_NOT_ATTEMPTED } else { ErrorCode::UNKNOWN_TOPIC_OR_PARTITION }
    };
    (!participants.iter().all(exists)).then(|| participants.iter().map(code).collect())
}

/// Builds the results by topic. `codes` has a code for each partition of `topics`, in the same order.
fn results(topics: &[AddPartitionsToTxnTopic], codes: Vec<ErrorCode>) -> Vec<AddPartitionsToTxnTopicResult> {
    let mut codes = codes.into_iter();
    let results = topics.iter().map(|topic| {
        let partitions = topic.partitions.iter().zip(&mut codes);
        let partitions = partitions.map(|(id, code)| AddPartitionsToTxnTopicResult::partition(*id, code));
        AddPartitionsToTxnTopicResult::new(&topic.name, partitions)
    });
    results.collect()
}
