//! DescribeTransactions: the state of transactional ids, with the partitions that await a marker (KIP-664).

use futures::StreamExt;
use loggos_protocol::acl::Operation::Describe;
use loggos_protocol::acl::Resource;
use loggos_protocol::ids::TransactionalId;
use loggos_protocol::kafka::messages::describe_transactions_response::{TopicData, TransactionState};
use loggos_protocol::kafka::messages::{self, DescribeTransactionsRequest, DescribeTransactionsResponse};

use crate::api::guard::{AuthorizationResult, RequestAuthorizer, take_denied};
use crate::api::{BrokerContext, RequestContext, names};

/// How many transactional ids are looked up concurrently.
const CONCURRENCY: usize = 256;

pub(crate) fn guard(
    request: &mut DescribeTransactionsRequest,
    check: &mut RequestAuthorizer<'_>,
) -> AuthorizationResult<DescribeTransactionsResponse> {
    let denied = take_denied(&mut request.transactional_ids, |id| {
        let code = check.deny(Describe, Resource::transactional_id(id))?.code;
        Some(TransactionState::default().with_transactional_id(id.clone()).with_error_code(code))
    });
    AuthorizationResult::amend(move |response: &mut DescribeTransactionsResponse, access| {
        for state in &mut response.transaction_states {
            state.topics.retain(|topic| access.allows(Describe, Resource::topic(&topic.topic)));
        }
        response.transaction_states.extend(denied);
    })
}

pub(crate) async fn handle(
    context: &RequestContext,
    request: DescribeTransactionsRequest,
) -> DescribeTransactionsResponse {
    let states = futures::stream::iter(request.transactional_ids).map(|id| describe(context, id));
    DescribeTransactionsResponse::default()
        .with_transaction_states(states.buffered(CONCURRENCY).collect().await)
}

async fn describe(context: &BrokerContext, id: messages::TransactionalId) -> TransactionState {
    let found = context.transactions.describe(TransactionalId::new(id.as_str())).await;
    let state = TransactionState::default().with_transactional_id(id);
    let record = match found {
        Ok(record) => record,
        Err(code) => return state.with_error_code(code.raw()),
    };
    let topics = record.participants.partitions().iter().map(|(topic, partitions)| {
        TopicData::default()
            .with_topic(names::wire_topic(topic))
            .with_partitions(partitions.iter().map(|id| id.raw()).collect())
    });
    state
        .with_transaction_state(names::text(record.state.name()))
        .with_transaction_timeout_ms(record.timeout_ms)
        .with_transaction_start_time_ms(record.started.raw())
        .with_producer_id(messages::ProducerId(record.producer.id.raw()))
        .with_producer_epoch(record.producer.epoch.raw())
        .with_topics(topics.collect())
}
