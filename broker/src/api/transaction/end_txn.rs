//! EndTxn: commits or aborts. It responds once the decision is durable, before the markers are written.

use loggos_protocol::kafka::messages::{self, EndTxnRequest, EndTxnResponse};

use crate::api::RequestContext;
use crate::transaction::machine::{TransactionOperation, TransactionVersion};
use crate::transaction::{Outcome, Producer};

/// The first request version whose clients know the error `PRODUCER_FENCED`.
const FENCED: i16 = 2;
/// The first version that bumps the epoch (KIP-890).
const BUMPS_EPOCH: i16 = 5;

pub(crate) async fn handle(context: &RequestContext, request: EndTxnRequest) -> EndTxnResponse {
    let protocol =
        if context.version() >= BUMPS_EPOCH { TransactionVersion::V2 } else { TransactionVersion::V1 };
    let producer = Producer::new(request.producer_id.0, request.producer_epoch);
    let end = TransactionOperation::End(producer, Outcome::of(request.committed), protocol);
    let response = EndTxnResponse::default();
    match context.call_transaction_coordinator(&request.transactional_id, end, FENCED).await {
        Ok(next) if protocol == TransactionVersion::V2 => response
            .with_producer_id(messages::ProducerId(next.id.raw()))
            .with_producer_epoch(next.epoch.raw()),
        Ok(_) => response,
        Err(code) => response.with_error_code(code.raw()),
    }
}
