//! AddOffsetsToTxn: makes a consumer group a participant of a transaction.

use loggos_protocol::acl::Operation::{Read, Write};
use loggos_protocol::acl::Resource;
use loggos_protocol::ids::GroupId;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};

use crate::api::RequestContext;
use crate::api::guard::{AuthorizationResult, Denial, RequestAuthorizer};
use crate::api::results::WithError;
use crate::transaction::machine::TransactionOperation;
use crate::transaction::{Participant, Producer, is_valid_name};

/// The first request version whose clients know the error `PRODUCER_FENCED`.
const FENCED: i16 = 2;

pub(crate) fn guard(
    request: &AddOffsetsToTxnRequest,
    check: &mut RequestAuthorizer<'_>,
) -> AuthorizationResult<AddOffsetsToTxnResponse> {
    AuthorizationResult::of(deny_offsets(check, &request.transactional_id, &request.group_id))
}

pub(crate) async fn handle(
    context: &RequestContext,
    request: AddOffsetsToTxnRequest,
) -> AddOffsetsToTxnResponse {
    if !is_valid_name(&request.group_id) {
        return AddOffsetsToTxnResponse::failed(ErrorCode::INVALID_GROUP_ID);
    }

    let producer = Producer::new(request.producer_id.0, request.producer_epoch);
    let add = TransactionOperation::Add(
        producer,
        vec![Participant::Group(GroupId::new(request.group_id.as_str()))],
    );
    let added = context.call_transaction_coordinator(&request.transactional_id, add, FENCED).await;
    AddOffsetsToTxnResponse::from_result(added)
}

pub(super) fn deny_offsets(check: &mut RequestAuthorizer<'_>, id: &str, group: &str) -> Option<Denial> {
    check.deny(Write, Resource::transactional_id(id)).or_else(|| check.deny(Read, Resource::group(group)))
}
