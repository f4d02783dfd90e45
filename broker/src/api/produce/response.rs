//! The part of Produce after the appends: waits for the flushes that `acks` requires, and builds the
//! response.

use std::future::poll_fn;

use loggos_protocol::ids::{BrokerId, LeaderEpoch, Offset};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::produce::FAILED_AFTER_APPEND;
use loggos_protocol::kafka::produce_in_place::{
    Acknowledged, Failed, PartitionResult, Target, Topic, encode_produce,
};
use smallvec::SmallVec;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::transaction::explain;
use crate::api::{PendingResponse, RequestContext, ResponseAction, leader_hints, throttling};
use crate::partition::append_policy::BatchRejection;
use crate::partition::{AckTicket, AckWaiter, AppendedBatch, RETRY_BATCH};

/// Yields the append of a transactional batch, which may first wait for the transaction coordinator's
/// verification.
pub(super) type TransactionalAppend = oneshot::Receiver<Result<AppendedBatch, ErrorCode>>;

/// The response to a Produce request while its batches are appended and flushed.
pub(super) struct ProduceResponse {
    /// A success here is provisional until `ticket` has confirmed it.
    results: SmallVec<PartitionResult, 1>,
    ticket: AckTicket,
    /// The transactional batches, each with its index in `results`.
    transactional: Vec<(usize, TransactionalAppend)>,
}

impl ProduceResponse {
    #[inline]
    pub(super) fn new(context: &RequestContext, batches: usize) -> Self {
        Self {
            results: SmallVec::with_capacity(batches),
            ticket: context.connection.take_ticket(batches),
            transactional: Vec::new(),
        }
    }

    /// The waiter for the batch that is added next.
    #[inline]
    pub(super) fn next_waiter(&self) -> AckWaiter {
        self.ticket.waiter(self.results.len())
    }

    #[inline]
    pub(super) fn add_appended(&mut self, target: Target, appended: AppendedBatch) {
        self.results.push((target, Ok(acknowledgement(appended))));
    }

    /// The batch counts as failed until `append` has yielded. `acks=0` never gets here, since it is refused
    /// in a transaction.
    pub(super) fn add_transactional(&mut self, target: Target, append: TransactionalAppend) {
        self.transactional.push((self.results.len(), append));
        self.add_rejected(target, RETRY_BATCH.into());
    }

    pub(super) fn add_rejected(&mut self, target: Target, rejection: BatchRejection) {
        self.results.push((target, Err(failure(rejection))));
    }

    /// The code of the first batch that was rejected.
    pub(super) fn first_error(&self) -> Option<ErrorCode> {
        self.results.iter().find_map(|(_, result)| Some(result.as_ref().err()?.code))
    }

    /// Responds once every batch has succeeded or failed. A batch that is reported as failed may still be in
    /// the log.
    pub(super) fn into_pending(mut self, context: RequestContext, deadline: Instant) -> PendingResponse {
        Box::pin(async move {
            // `deadline` isn't applied to a transactional batch's verification, which has its own timeout.
            for (index, append) in &mut self.transactional {
                self.results[*index].1 = match append.await.unwrap_or(Err(RETRY_BATCH)) {
                    Ok(appended) => Ok(acknowledgement(appended)),
                    Err(code) => Err(failure(BatchRejection { message: explain(code), ..code.into() })),
                };
            }

            poll_fn(|task| context.connection.poll_ticket(&mut self.ticket, deadline, task)).await;
            let response = self.encode(&context);
            context.connection.return_ticket(self.ticket);
            response
        })
    }

    /// Encodes the response. A batch is reported as written only if its waiter has succeeded, which happens
    /// only after the flushes that `acks` requires.
    fn encode(&mut self, context: &RequestContext) -> ResponseAction {
        let mut leaders = Vec::new();
        for (index, (target, result)) in self.results.iter_mut().enumerate() {
            if result.is_ok()
                && let Err(code) = self.ticket.verdict(index).unwrap_or(Err(ErrorCode::REQUEST_TIMED_OUT))
            {
                *result = Err(failure_after_append(code));
            }

            if let Err(failed) = result
                && failed.code == ErrorCode::NOT_LEADER_OR_FOLLOWER
            {
                failed.leader = current_leader(context, target);
                leaders.extend(failed.leader.map(|(id, _)| id));
            }
        }

        let endpoints = if leaders.is_empty() {
            Vec::new()
        } else {
            leader_hints::endpoints(context, leaders.into_iter(), leader_hints::node_endpoint)
        };
        let throttle_time_ms = throttling::time_ms(&context.throttle, &context.header);
        ResponseAction::Frame(encode_produce(&context.header, &self.results, throttle_time_ms, &endpoints))
    }
}

#[inline]
fn acknowledgement(AppendedBatch { offsets, append_time, log_start }: AppendedBatch) -> Acknowledged {
    Acknowledged { base_offset: offsets.base_offset, append_time, log_start: log_start.max(Offset::ZERO) }
}

fn failure(BatchRejection { code, message, records, .. }: BatchRejection) -> Box<Failed> {
    Box::new(Failed { code, message, records, leader: None })
}

#[cold]
fn failure_after_append(code: ErrorCode) -> Box<Failed> {
    let may_last = matches!(code, ErrorCode::NOT_LEADER_OR_FOLLOWER | ErrorCode::KAFKA_STORAGE_ERROR);
    failure(BatchRejection { message: may_last.then(|| FAILED_AFTER_APPEND.into()), ..code.into() })
}

/// The other broker that leads `target`, as the local replica knows it (KIP-951).
#[cold]
fn current_leader(context: &RequestContext, target: &Target) -> Option<(BrokerId, LeaderEpoch)> {
    let partition = match &target.topic {
        Topic::Name(name) => context.table.get(name, target.partition),
        Topic::Id(id) => context.table.get_by_id(*id, target.partition),
    };
    leader_hints::successor(partition?.as_ref(), context.me)
}
