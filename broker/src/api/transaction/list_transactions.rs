//! ListTransactions: the ids that this broker coordinates, filtered by state, producer id, duration and
//! pattern (KIP-664, KIP-994, KIP-1152).

use std::collections::BTreeSet;

use loggos_protocol::acl::Operation::Describe;
use loggos_protocol::acl::Resource;
use loggos_protocol::ids::TransactionalId;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::list_transactions_response::TransactionState;
use loggos_protocol::kafka::messages::{self, ListTransactionsRequest, ListTransactionsResponse};
use loggos_protocol::registry::transaction::TransactionRecord;
use loggos_registry::clock;

use crate::api::guard::{AuthorizationResult, RequestAuthorizer};
use crate::api::{BrokerContext, RequestContext, names};
use crate::group::consumer::state::whole_name_regex;

/// The transaction states that Kafka knows. Loggos never uses `Dead` or `PrepareEpochFence`.
const STATES: [&str; 8] = [
    "Empty",
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "CompleteCommit",
    "CompleteAbort",
    "Dead",
    "PrepareEpochFence",
];

pub(crate) fn guard(
    _: &ListTransactionsRequest,
    _: &mut RequestAuthorizer<'_>,
) -> AuthorizationResult<ListTransactionsResponse> {
    AuthorizationResult::amend(|response: &mut ListTransactionsResponse, access| {
        response
            .transaction_states
            .retain(|state| access.allows(Describe, Resource::transactional_id(&state.transactional_id)));
    })
}

pub(crate) async fn handle(
    context: &RequestContext,
    request: ListTransactionsRequest,
) -> ListTransactionsResponse {
    let unknown =
        request.state_filters.iter().filter(|state| !STATES.contains(&state.as_str())).cloned().collect();
    let response = ListTransactionsResponse::default().with_unknown_state_filters(unknown);
    match list(context, &request).await {
        Ok(states) => response.with_transaction_states(states),
        // `COORDINATOR_LOAD_IN_PROGRESS` is the only error after which Java's admin client retries.
        Err(code) if code.retriable() => {
            response.with_error_code(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS.raw())
        }
        Err(code) => response.with_error_code(code.raw()),
    }
}

async fn list(
    context: &BrokerContext,
    request: &ListTransactionsRequest,
) -> Result<Vec<TransactionState>, ErrorCode> {
    let pattern = request.transactional_id_pattern.as_deref().filter(|pattern| !pattern.is_empty());
    let pattern =
        pattern.map(whole_name_regex).transpose().map_err(|_| ErrorCode::INVALID_REGULAR_EXPRESSION)?;
    let states: BTreeSet<&str> = request.state_filters.iter().map(|state| state.as_str()).collect();
    let producers: BTreeSet<i64> = request.producer_id_filters.iter().map(|id| id.0).collect();
    let started_before = (request.duration_filter >= 0).then(|| clock::now().raw() - request.duration_filter);

    let mut listed = Vec::new();
    let mut visit = |id: &TransactionalId, record: &TransactionRecord| {
        if (states.is_empty() || states.contains(record.state.name()))
            && (producers.is_empty() || producers.contains(&record.producer.id.raw()))
            && started_before
                .is_none_or(|before| record.state.is_unfinished() && record.started.raw() <= before)
            && pattern.as_ref().is_none_or(|pattern| pattern.is_match(id.as_str()))
        {
            let state = TransactionState::default()
                .with_transactional_id(messages::TransactionalId(names::text(id.as_str())))
                .with_producer_id(messages::ProducerId(record.producer.id.raw()))
                .with_transaction_state(names::text(record.state.name()));
            listed.push(state);
        }
    };
    context.transactions.list(&mut visit).await?;
    Ok(listed)
}
