//! The part of Produce after the appends: waits for the flushes that `acks` requires, and builds the
//! response.

use std::sync::Arc;

use loggos_protocol::ids::Offset;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::produce::FAILED_AFTER_APPEND;
use loggos_protocol::kafka::produce_in_place::{
    Acknowledged, Failed, PartitionResult, Target, encode_produce,
};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::transaction::explain;
use crate::api::{PendingResponse, RequestContext, ResponseAction, leader_hints, throttling};
use crate::partition::append_policy::BatchRejection;
use crate::partition::{DelayedProduce, Partition, RETRY_BATCH};

/// A batch that was not rejected immediately, and awaits its acknowledgement.
pub(super) enum AcceptedBatch {
    Plain(DelayedProduce),
    /// A transactional batch, which may wait for the transaction coordinator's verification before it is
    /// appended.
    Transactional(oneshot::Receiver<Result<DelayedProduce, ErrorCode>>),
}

/// The result so far of the append to one partition of a Produce request.
pub(super) struct ProducePartitionStatus {
    pub target: Target,
    pub result: Result<AcceptedBatch, BatchRejection>,
    /// The local replica, from which a `NOT_LEADER_OR_FOLLOWER` error gets the current leader (KIP-951).
    pub partition: Option<Arc<Partition>>,
}

/// Responds once every batch has succeeded or failed. A batch is reported as written only if its
/// `DelayedProduce` has completed without an error, which happens only after the flushes that `acks`
/// requires. A batch that is reported as failed may still be in the log.
pub(super) fn respond(
    context: RequestContext,
    mut appended: Vec<ProducePartitionStatus>,
    deadline: Instant,
) -> PendingResponse {
    Box::pin(async move {
        for ProducePartitionStatus { result, .. } in &mut appended {
            // A transactional batch is appended only once the transaction coordinator has verified it.
            // `deadline` isn't applied to that wait, because the verification has its own timeout.
            if let Ok(AcceptedBatch::Transactional(admission)) = result {
                let admitted = admission.await.unwrap_or(Err(RETRY_BATCH));
                *result = admitted
                    .map(AcceptedBatch::Plain)
                    .map_err(|code| BatchRejection { message: explain(code), ..code.into() });
            }

            if let Ok(AcceptedBatch::Plain(ticket)) = result
                && let Err(code) = context
                    .connection
                    .until(deadline, ticket.outcome())
                    .await
                    .unwrap_or(Err(ErrorCode::REQUEST_TIMED_OUT))
            {
                let may_last =
                    matches!(code, ErrorCode::NOT_LEADER_OR_FOLLOWER | ErrorCode::KAFKA_STORAGE_ERROR);
                *result = Err(BatchRejection {
                    message: may_last.then(|| FAILED_AFTER_APPEND.into()),
                    ..code.into()
                });
            }
        }

        encode(&context, appended)
    })
}

/// Encodes the response. The caller has awaited every batch, so a batch without an error is acknowledged.
fn encode(context: &RequestContext, appended: Vec<ProducePartitionStatus>) -> ResponseAction {
    let mut results = Vec::<PartitionResult>::with_capacity(appended.len());
    let mut leaders = Vec::new();
    for ProducePartitionStatus { target, result, partition } in appended {
        let result = match result {
            Ok(AcceptedBatch::Plain(DelayedProduce { appended, append_time, log_start, response: None })) => {
                Ok(Acknowledged {
                    base_offset: appended.base_offset,
                    append_time,
                    log_start: log_start.max(Offset::ZERO),
                })
            }
            Ok(_) => unreachable!("each batch was awaited"),
            Err(BatchRejection { code, message, records, .. }) => {
                let leader = match partition {
                    Some(partition) if code == ErrorCode::NOT_LEADER_OR_FOLLOWER => {
                        leader_hints::successor(&partition, context.me)
                    }
                    _ => None,
                };
                leaders.extend(leader.map(|(id, _)| id));
                Err(Box::new(Failed { code, message, records, leader }))
            }
        };
        results.push((target, result));
    }

    let endpoints = if leaders.is_empty() {
        Vec::new()
    } else {
        leader_hints::endpoints(context, leaders.into_iter(), leader_hints::node_endpoint)
    };
    let throttle_time_ms = throttling::time_ms(&context.throttle, &context.header);
    ResponseAction::Frame(encode_produce(&context.header, &results, throttle_time_ms, &endpoints))
}
