//! The second phase of Produce: waits for the flushes that `acks` requires, and builds the response.

use std::sync::Arc;

use loggos_protocol::ids::{BrokerId, LeaderEpoch, Offset};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::ProduceResponse;
use loggos_protocol::kafka::messages::produce_response::{
    LeaderIdAndEpoch, NodeEndpoint, PartitionProduceResponse, TopicProduceResponse,
};
use loggos_protocol::kafka::produce::FAILED_AFTER_APPEND;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::produce_transaction::explain;
use super::{RequestContext, leader_hints, names};
use crate::partition::append_policy::Rejection;
use crate::partition::{Partition, RETRY_BATCH, Ticket};

/// The first version with `record_errors` (KIP-467).
const RECORD_ERRORS: i16 = 8;
/// The first version with leader hints (KIP-951).
const LEADER_HINTS: i16 = 10;

/// A batch that was not rejected at once.
pub(super) enum Accepted {
    Plain(Ticket),
    /// It may be waiting for the transaction coordinator.
    Transactional(oneshot::Receiver<Result<Ticket, ErrorCode>>),
}

pub(super) struct Appended {
    pub result: Result<Accepted, Rejection>,
    /// For the leader hint.
    pub partition: Option<Arc<Partition>>,
}

/// A partition's response until its batch is acknowledged.
pub(super) fn without_offsets(index: i32) -> PartitionProduceResponse {
    PartitionProduceResponse::default()
        .with_index(index)
        .with_base_offset(-1)
        .with_log_append_time_ms(-1)
        .with_log_start_offset(-1)
}

/// Completes the partitions of `topics`, whose batches `appended` has in the same order.
pub(super) async fn respond(
    context: &RequestContext,
    mut topics: Vec<TopicProduceResponse>,
    appended: &mut [Appended],
    deadline: Instant,
) -> ProduceResponse {
    let mut appended = appended.iter_mut();
    for topic in &mut topics {
        for (response, appended) in topic.partition_responses.iter_mut().zip(&mut appended) {
            complete(context, response, appended, deadline).await;
        }
    }
    let endpoints = if context.version() >= LEADER_HINTS { endpoints(context, &topics) } else { Vec::new() };
    ProduceResponse::default().with_responses(topics).with_node_endpoints(endpoints)
}

/// The endpoints of the leaders that a response hints at.
fn endpoints(context: &RequestContext, topics: &[TopicProduceResponse]) -> Vec<NodeEndpoint> {
    let partitions = topics.iter().flat_map(|topic| &topic.partition_responses);
    let successors = partitions.map(|partition| BrokerId::new(partition.current_leader.leader_id.0));
    leader_hints::endpoints(context, successors.filter(|id| *id != BrokerId::NONE), |endpoint| {
        NodeEndpoint::default()
            .with_node_id(endpoint.id)
            .with_host(endpoint.host)
            .with_port(endpoint.port)
            .with_rack(endpoint.rack)
    })
}

/// Awaits the flush or replication that a ticket needs. It borrows, because the future is copied with all
/// that it owns.
async fn complete(
    context: &RequestContext,
    response: &mut PartitionProduceResponse,
    appended: &mut Appended,
    deadline: Instant,
) {
    let mut message = None;
    let mut admitted;
    let ticket = match &mut appended.result {
        Ok(Accepted::Plain(ticket)) => Ok(ticket),
        // Admission has its own deadline.
        Ok(Accepted::Transactional(admission)) => {
            admitted = admission.await.unwrap_or(Err(RETRY_BATCH));
            admitted.as_mut().map_err(|code| *code).inspect_err(|code| message = explain(*code))
        }
        Err(rejection) => {
            if context.version() >= RECORD_ERRORS {
                response.record_errors = std::mem::take(&mut rejection.records);
            }
            message = rejection.message.take();
            Err(rejection.code)
        }
    };
    let code = match ticket {
        Err(code) => code,
        Ok(ticket) => {
            let waited = context.connection.until(deadline, ticket.outcome()).await;
            let waited = waited.unwrap_or(Err(ErrorCode::REQUEST_TIMED_OUT));
            if waited.is_ok() {
                response.base_offset = ticket.appended.base_offset.raw();
                response.log_append_time_ms = ticket.append_time.raw();
                response.log_start_offset = ticket.log_start.max(Offset::ZERO).raw();
            } else if matches!(
                waited,
                Err(ErrorCode::NOT_LEADER_OR_FOLLOWER | ErrorCode::KAFKA_STORAGE_ERROR)
            ) {
                message = Some(FAILED_AFTER_APPEND.into());
            }
            waited.err().unwrap_or(ErrorCode::NONE)
        }
    };
    response.error_code = code.raw();
    response.error_message = names::optional(message);
    if context.version() >= LEADER_HINTS && code == ErrorCode::NOT_LEADER_OR_FOLLOWER {
        let successor =
            appended.partition.as_ref().and_then(|partition| leader_hints::successor(partition, context.me));
        let hint = |(leader, epoch): (BrokerId, LeaderEpoch)| {
            LeaderIdAndEpoch::default().with_leader_id(names::broker(leader)).with_leader_epoch(epoch.raw())
        };
        response.current_leader = successor.map(hint).unwrap_or_default();
    }
}
