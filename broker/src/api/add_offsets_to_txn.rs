//! AddOffsetsToTxn: makes a consumer group a participant of a transaction.

use std::sync::Arc;

use loggos_protocol::ids::GroupId;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};

use super::Context;
use super::transactional::ProducerCall;
use crate::transaction::machine::Operation;
use crate::transaction::{Participant, Producer, is_valid_name};

/// The first version that knows `PRODUCER_FENCED`.
const FENCED: i16 = 2;

pub(super) async fn handle(
    context: Arc<Context>,
    call: ProducerCall,
    request: AddOffsetsToTxnRequest,
) -> AddOffsetsToTxnResponse {
    let code = if is_valid_name(&request.group_id) {
        let producer = Producer::new(request.producer_id.0, request.producer_epoch);
        let add = Operation::Add(producer, vec![Participant::Group(GroupId::new(request.group_id.as_str()))]);
        call.run(&context, &request.transactional_id, add, FENCED).await.err().unwrap_or_default()
    } else {
        ErrorCode::INVALID_GROUP_ID
    };
    AddOffsetsToTxnResponse::default().with_error_code(code.raw())
}
