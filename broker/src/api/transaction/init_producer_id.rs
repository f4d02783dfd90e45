//! InitProducerId: an idempotent producer's id, or a transactional one's next epoch (KIP-98, KIP-360).

use std::sync::atomic::Ordering;

use futures::FutureExt;
use loggos_protocol::acl::Operation::{IdempotentWrite, Write};
use loggos_protocol::acl::Resource;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::{self, InitProducerIdRequest, InitProducerIdResponse};
use loggos_registry::clock;

use crate::api::RequestContext;
use crate::api::guard::{AuthorizationResult, Denial, RequestAuthorizer};
use crate::partition::fencing::BrokerLeaseState;
use crate::transaction::Producer;
use crate::transaction::machine::{InitProducerParams, TransactionOperation};

/// The first request version whose clients know the error `PRODUCER_FENCED`.
const FENCED: i16 = 4;

pub(crate) fn guard(
    request: &InitProducerIdRequest,
    check: &mut RequestAuthorizer<'_>,
) -> AuthorizationResult<InitProducerIdResponse> {
    let denied = |denial: Denial| {
        InitProducerIdResponse::default().with_error_code(denial.code).with_producer_epoch(-1)
    };
    match &request.transactional_id {
        Some(id) => check.whole(Write, Resource::transactional_id(id), denied),
        // As in Kafka, whoever may write to some topic needs no IdempotentWrite (KIP-679).
        None if check.access.is_granted_any_topic(Write) => AuthorizationResult::Pass,
        None => check.whole(IdempotentWrite, Resource::CLUSTER, denied),
    }
}

pub(crate) async fn handle(
    context: &RequestContext,
    request: InitProducerIdRequest,
) -> InitProducerIdResponse {
    let result = init(context, &request).await;
    let producer = result.unwrap_or(Producer::NONE);
    InitProducerIdResponse::default()
        .with_error_code(result.err().unwrap_or_default().raw())
        .with_producer_id(messages::ProducerId(producer.id.raw()))
        .with_producer_epoch(producer.epoch.raw())
}

async fn init(context: &RequestContext, request: &InitProducerIdRequest) -> Result<Producer, ErrorCode> {
    let expected = match (request.producer_id.0, request.producer_epoch) {
        (-1, -1) => None,
        (-1, _) | (_, -1) => return Err(ErrorCode::INVALID_REQUEST),
        (id, epoch) => Some(Producer::new(id, epoch)),
    };
    let Some(id) = &request.transactional_id else { return idempotent(context).await };

    let timeout_ms = request.transaction_timeout_ms;
    let allowed = 1..=context.table.configs().transaction_max_timeout.as_millis() as i64;
    if !id.is_empty() && !allowed.contains(&i64::from(timeout_ms)) {
        return Err(context.log_transaction_error(id, ErrorCode::INVALID_TRANSACTION_TIMEOUT));
    }

    let init = InitProducerParams { timeout_ms, expected, may_create: context.transactions.has_capacity() };
    context.call_transaction_coordinator(id, TransactionOperation::Init(init), FENCED).await
}

/// Allocates a new producer id, with epoch 0, for a producer without a transactional id. A producer that
/// already has an id and wants to reset its sequence numbers also gets a new id instead of a higher epoch, so
/// its old id needs no fencing.
async fn idempotent(context: &RequestContext) -> Result<Producer, ErrorCode> {
    let allocation = context.admin.next_producer_id();
    let allocated =
        if matches!(context.table.fencing().standing(clock::moment()), BrokerLeaseState::CutOff(_)) {
            // This broker is cut off from the cluster, so it hands out only producer ids that it has already
            // reserved. Waiting for the registry to reserve more would block the client's Metadata requests
            // on this connection.
            let Some(allocated) = allocation.now_or_never() else {
                context.connection.is_sent_away.store(true, Ordering::Relaxed);
                return Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
            };
            allocated
        } else {
            allocation.await
        };

    let id = allocated.map_err(|error| {
        tracing::warn!(%error, "can't allocate a producer id; the producer will retry");
        ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
    })?;
    Ok(Producer::new(id.raw(), 0))
}
