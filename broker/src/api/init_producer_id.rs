//! InitProducerId: an id for an idempotent producer, or the next epoch of a transactional one (KIP-98, KIP-360).

use std::sync::Arc;

use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::{self, InitProducerIdRequest, InitProducerIdResponse};

use super::Context;
use super::transactional::ProducerCall;
use crate::transaction::Producer;
use crate::transaction::machine::{Init, Operation};

/// The first version that knows `PRODUCER_FENCED`.
const FENCED: i16 = 4;

pub(super) async fn handle(
    context: Arc<Context>,
    call: ProducerCall,
    request: InitProducerIdRequest,
) -> InitProducerIdResponse {
    let result = init(&context, &call, &request).await;
    let producer = result.unwrap_or(Producer::NONE);
    InitProducerIdResponse::default()
        .with_error_code(result.err().unwrap_or_default().raw())
        .with_producer_id(messages::ProducerId(producer.id.raw()))
        .with_producer_epoch(producer.epoch.raw())
}

async fn init(
    context: &Context,
    call: &ProducerCall,
    request: &InitProducerIdRequest,
) -> Result<Producer, ErrorCode> {
    let expected = match (request.producer_id.0, request.producer_epoch) {
        (-1, -1) => None,
        (-1, _) | (_, -1) => return Err(ErrorCode::INVALID_REQUEST),
        (id, epoch) => Some(Producer::new(id, epoch)),
    };
    let Some(id) = &request.transactional_id else { return idempotent(context).await };
    let timeout_ms = request.transaction_timeout_ms;
    let allowed = 1..=context.table.configs().number("transaction.max.timeout.ms");
    if !id.is_empty() && !allowed.contains(&i64::from(timeout_ms)) {
        return Err(call.refuse(id, ErrorCode::INVALID_TRANSACTION_TIMEOUT));
    }
    let init = Init { timeout_ms, expected, may_create: context.transactions.has_room() };
    call.run(context, id, Operation::Init(init), FENCED).await
}

/// A producer that numbers its batches anew gets a new id: its old one needs no fencing.
async fn idempotent(context: &Context) -> Result<Producer, ErrorCode> {
    let id = context.admin.next_producer_id().await.map_err(|error| {
        tracing::warn!(%error, "can't allocate a producer id; the producer is told to retry");
        ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
    })?;
    Ok(Producer::new(id.raw(), 0))
}
