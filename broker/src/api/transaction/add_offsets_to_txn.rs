//! AddOffsetsToTxn: makes a consumer group a participant of a transaction.

use std::sync::atomic::Ordering;
use std::time::Instant;

use loggos_protocol::acl::Operation::{Read, Write};
use loggos_protocol::acl::Resource;
use loggos_protocol::ids::{BrokerId, GroupId, ProducerId};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};

use crate::api::RequestContext;
use crate::api::departed_brokers::is_librdkafka;
use crate::api::guard::{AuthorizationResult, Denial, RequestAuthorizer};
use crate::api::results::WithError;
use crate::group::ownership::routing::coordinator_of;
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
    if added.is_ok() {
        close_if_group_coordinator_is_silent(context, &request);
    }
    AddOffsetsToTxnResponse::from_result(added)
}

/// Has the connection closed after the response, if librdkafka may have cached a silent broker (see
/// `departed_brokers`) as the group's coordinator.
///
/// librdkafka next waits for the cached coordinator, and looks up the new one only when any of its
/// connections goes up or down. Without the close, that takes a timeout of 10 to 60 s.
fn close_if_group_coordinator_is_silent(context: &RequestContext, request: &AddOffsetsToTxnRequest) {
    let connection = &context.connection;
    // The close also makes the producer refresh its metadata. A producer without topics would get only the
    // live brokers, drop the silent one, and fail its transaction.
    if !connection.has_added_partitions.load(Ordering::Relaxed)
        || !is_librdkafka(&connection.client.software().0)
    {
        return;
    }

    let view = context.metadata.view();
    let group = request.group_id.as_str();
    let was_coordinator =
        |silent: BrokerId| coordinator_of(view.group_coordinators().chain([silent]), group) == Some(silent);
    let producer = ProducerId::new(request.producer_id.0);
    if context.departed.take_silent_coordinator(producer, was_coordinator, Instant::now()) {
        connection.closes_after_add_offsets.store(true, Ordering::Relaxed);
    }
}

pub(super) fn deny_offsets(check: &mut RequestAuthorizer<'_>, id: &str, group: &str) -> Option<Denial> {
    check.deny(Write, Resource::transactional_id(id)).or_else(|| check.deny(Read, Resource::group(group)))
}
