//! EndTxn: commits or aborts. The answer comes when the decision is durable, and the markers follow.

use std::sync::Arc;

use loggos_protocol::kafka::messages::{self, EndTxnRequest, EndTxnResponse};

use super::Context;
use super::transactional::ProducerCall;
use crate::transaction::machine::{Operation, Protocol};
use crate::transaction::{Outcome, Producer};

/// The first version that knows `PRODUCER_FENCED`.
const FENCED: i16 = 2;
/// The first version that bumps the epoch (KIP-890).
const BUMPS: i16 = 5;

pub(super) async fn handle(
    context: Arc<Context>,
    call: ProducerCall,
    request: EndTxnRequest,
) -> EndTxnResponse {
    let protocol = if call.version >= BUMPS { Protocol::V2 } else { Protocol::V1 };
    let producer = Producer::new(request.producer_id.0, request.producer_epoch);
    let end = Operation::End(producer, Outcome::of(request.committed), protocol);
    let answer = EndTxnResponse::default();
    match call.run(&context, &request.transactional_id, end, FENCED).await {
        Ok(next) if protocol == Protocol::V2 => {
            answer.with_producer_id(messages::ProducerId(next.id.raw())).with_producer_epoch(next.epoch.raw())
        }
        Ok(_) => answer,
        Err(code) => answer.with_error_code(code.raw()),
    }
}
