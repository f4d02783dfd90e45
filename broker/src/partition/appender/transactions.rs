//! Appends transactional batches and transaction markers on the leader. A transaction's first batch is
//! verified with the transaction coordinator first (see `transaction_verification`). Batches and markers are
//! both appended under the `parked` lock, which guards the batches that wait for verification. So no marker
//! can end a transaction between a batch's check and its append.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use loggos_budget::{Budget, Lane, Permit, SMALL_BYTES};
use loggos_protocol::batch::{Batch, Marker};
use loggos_protocol::ids::{LeaderEpoch, ProducerId, Sequence, Timestamp};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::produce_in_place::Target;
use loggos_registry::clock;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::{
    AckCondition, AckTicket, AckWaiter, Acks, AppendError, AppendParams, AppendedBatch, Appender,
    DelayedProduce, code_of,
};
use crate::log::{MarkerSource, ProducerState};
use crate::partition::ProducerOrder;
use crate::partition::transaction_verification::VerificationGuard;

/// How long a batch waits for verification by the transaction coordinator.
const VERIFICATION_TIMEOUT: Duration = Duration::from_secs(5);
/// A batch counts as expanded if its topic's codec has made it over so many times as large as it was sent.
const EXPANDED_RATIO: usize = 2;
/// The error code for a batch that can't be verified now. Every client retries this code, and Kafka also
/// returns it when the transaction coordinator is unavailable.
pub const RETRY_BATCH: ErrorCode = ErrorCode::NOT_ENOUGH_REPLICAS;

/// Verifies with the transaction coordinator that the partition is part of the producer's open transaction.
pub type TransactionVerifier = Box<dyn Fn() -> BoxFuture<'static, Result<(), ErrorCode>> + Send + Sync>;

pub struct TransactionalBatch {
    pub batch: Batch,
    /// The batch's size in the request, before any conversion to the topic's codec.
    pub sent_bytes: usize,
    pub acks: Acks,
    /// Whether the producer's sequence numbers restart at 0 in each transaction, as in transaction version 2
    /// (KIP-890).
    pub restarts_sequence: bool,
    /// Called if the batch is the first of its transaction in this partition.
    pub verify: TransactionVerifier,
    /// Tracks the refused batches of the connection that sent this batch.
    pub order: Arc<ProducerOrder>,
    /// The topic partition, as the client's request identifies it.
    pub target: Target,
}

/// A transactional batch that waits for its verification, or behind an earlier batch of its producer.
pub(super) struct UnverifiedBatch {
    request: TransactionalBatch,
    waiter: AckWaiter,
    deadline: Instant,
    reply: oneshot::Sender<Result<AppendedBatch, ErrorCode>>,
    _memory: Option<Permit>,
}

impl TransactionalBatch {
    /// Counts the batch in the memory budget while it waits, since its request's reservation ends sooner. An
    /// ordinary batch was admitted with that request. An expanded batch was not, and so needs room.
    fn reserve_memory(&self) -> Result<Option<Permit>, ErrorCode> {
        let budget = Budget::of_process();
        let bytes = self.batch.len();
        if bytes > self.sent_bytes.saturating_mul(EXPANDED_RATIO) {
            return budget.try_acquire(Lane::Expansion, bytes).map(Some).ok_or(RETRY_BATCH);
        }
        Ok((bytes > SMALL_BYTES).then(|| budget.charge(Lane::Produce, bytes)))
    }
}

/// The result of trying to append a transactional batch.
enum AppendAttempt {
    Done(Result<AppendedBatch, ErrorCode>),
    Verify(VerificationGuard, AckWaiter),
}

impl Appender {
    /// Appends a transactional batch, at once if its transaction is already open in this partition. A
    /// producer's batches are appended in the order of the calls. Yields the result of
    /// [`Appender::append_in_order`], or the error of the verification.
    pub fn append_transactional(
        self: &Arc<Self>,
        request: TransactionalBatch,
        waiter: AckWaiter,
    ) -> oneshot::Receiver<Result<AppendedBatch, ErrorCode>> {
        let producer = request.batch.header.producer_id;
        let (reply, result) = oneshot::channel();

        let mut parked = self.parked();
        let is_blocked = parked.is_blocked(producer);
        let waiter = if is_blocked {
            waiter
        } else {
            match self.attempt(&request, None, waiter) {
                AppendAttempt::Verify(_, waiter) => waiter,
                AppendAttempt::Done(appended) => {
                    let _ = reply.send(appended.map_err(|code| self.reject(&request, code)));
                    return result;
                }
            }
        };

        let _memory = match request.reserve_memory() {
            Ok(memory) => memory,
            Err(code) => {
                let _ = reply.send(Err(self.reject(&request, code)));
                return result;
            }
        };
        let deadline = Instant::now() + VERIFICATION_TIMEOUT;
        let unverified = UnverifiedBatch { request, waiter, deadline, reply, _memory };

        if !is_blocked {
            parked.block(producer);
            tokio::spawn(Arc::clone(self).admit_in_order(unverified));
        } else if let Some(excess) = parked.push(producer, unverified) {
            let _ = excess.reply.send(Err(self.reject(&excess.request, RETRY_BATCH)));
        }
        result
    }

    /// Verifies and appends `first`, and then, in order, the same producer's batches that queued up behind
    /// `first`. After a rejection, the following batches of the same producer epoch get the same error.
    async fn admit_in_order(self: Arc<Self>, first: UnverifiedBatch) {
        let mut next = Some(first);
        let mut rejected = None;
        while let Some(UnverifiedBatch { request, waiter, deadline, reply, _memory }) = next {
            let header = &request.batch.header;
            let result = match rejected {
                Some((epoch, code)) if epoch == header.producer_epoch => Err(code),
                _ => timeout_at(deadline, self.admit(&request, waiter)).await.unwrap_or(Err(RETRY_BATCH)),
            };
            rejected = match &result {
                Ok(_) => None,
                Err(code) => {
                    self.reject(&request, *code);
                    Some((header.producer_epoch, *code))
                }
            };

            // Take the producer's next queued batch before responding. If there is none, that unblocks the
            // producer's queue, so a retry of a rejected batch is not queued behind that batch and rejected
            // with it.
            next = self.parked().next(header.producer_id);
            let _ = reply.send(result);
        }
    }

    async fn admit(
        &self,
        request: &TransactionalBatch,
        mut waiter: AckWaiter,
    ) -> Result<AppendedBatch, ErrorCode> {
        let mut verified = None;
        loop {
            let attempt = {
                let _parked = self.parked();
                self.attempt(request, verified, waiter)
            };
            match attempt {
                AppendAttempt::Done(result) => return result,
                AppendAttempt::Verify(guard, unused) => {
                    waiter = unused;
                    (request.verify)().await?;
                    verified = Some(guard);
                }
            }
        }
    }

    /// Appends the batch, or returns `Verify` if the transaction coordinator must verify the batch first.
    /// `verified` is the proof of an earlier verification, which counts only while still valid. The caller
    /// holds the `parked` lock, so that no marker is appended meanwhile.
    fn attempt(
        &self,
        request: &TransactionalBatch,
        verified: Option<VerificationGuard>,
        waiter: AckWaiter,
    ) -> AppendAttempt {
        let header = &request.batch.header;
        let now = clock::moment();
        let epoch = match self.leader.check_writable(LeaderEpoch::NONE) {
            Ok(epoch) => epoch,
            Err(code) => return AppendAttempt::Done(Err(code)),
        };

        let producers = self.log.producers();
        let state = producers.state(header.producer_id);
        if producers.needs_verification(header)
            && !verified.is_some_and(|guard| guard.holds(epoch, state, now))
        {
            return AppendAttempt::Verify(VerificationGuard::new(epoch, self.log.log_end(), now), waiter);
        }

        // The log accepts any first sequence from an unknown producer, but a producer in transaction version
        // 2 must begin at 0.
        let skips = request.restarts_sequence
            && !state.is_some_and(ProducerState::has_sequence)
            && header.base_sequence != Sequence::new(0);
        drop(producers);

        let order = request.order.of(&request.target);
        AppendAttempt::Done(if skips {
            let is_replicated = self.replica.replication().role().replicas.len() > 1;
            self.check_order(order, header, epoch, is_replicated)
                .and(Err(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER))
        } else {
            let params = AppendParams { acks: request.acks, now: clock::now(), moment: now };
            self.append_in_epoch(Some(order), request.batch.clone(), &params, epoch, waiter)
                .map_err(AppendError::code)
        })
    }

    /// Records a batch's rejection, so that the producer's later batches don't overtake the retry.
    fn reject(&self, request: &TransactionalBatch, code: ErrorCode) -> ErrorCode {
        let (_, leader_epoch) = self.replica.leader();
        request.order.of(&request.target).refused(&request.batch.header, code, leader_epoch);
        code
    }

    /// Appends a transaction marker, unless the log has the marker already. The result completes when the
    /// high watermark has passed the marker.
    pub fn append_marker(
        &self,
        marker: &Marker,
        source: MarkerSource,
        now: Timestamp,
    ) -> Result<DelayedProduce, ErrorCode> {
        self.replica.check_responsive()?;
        let _parked = self.parked();
        self.write_marker(marker, source, now)
    }

    /// Ends a hanging transaction, which no coordinator will end, provided that the producer's state still
    /// equals `state`.
    ///
    /// # Errors
    /// `INVALID_TXN_STATE` if the producer's state has changed, and as [`Appender::append_marker`].
    pub fn end_orphan(
        &self,
        producer_id: ProducerId,
        state: &ProducerState,
        committed: bool,
    ) -> Result<(), ErrorCode> {
        self.replica.check_responsive()?;
        let _parked = self.parked();
        if self.log.producers().state(producer_id) != Some(state) {
            return Err(ErrorCode::INVALID_TXN_STATE);
        }

        let coordinator_epoch = state.last_marker.map_or(0, |last| last.coordinator_epoch);
        let marker = Marker { producer_id, producer_epoch: state.epoch, committed, coordinator_epoch };
        self.write_marker(&marker, MarkerSource::Administrator, clock::now()).map(drop)
    }

    fn write_marker(
        &self,
        marker: &Marker,
        source: MarkerSource,
        now: Timestamp,
    ) -> Result<DelayedProduce, ErrorCode> {
        let turn = self.replica.shared_turn();
        let epoch = self.leader.check_writable(LeaderEpoch::NONE)?;
        if !self.replica.has_enough_in_sync() {
            return Err(ErrorCode::NOT_ENOUGH_REPLICAS);
        }

        self.log.producer_store().replicated(self.replica.high_watermark());
        let appended = self.log.write_isolated(|| self.log.append_marker(marker, source, epoch, now));
        let appended = appended.map_err(|error| code_of(&error))?;

        // The `turn` lock is still held, so a later truncation or loss of the leadership finds the waiter.
        let ticket = AckTicket::new(1);
        self.replica.progress.change_and_wait(appended.end, ticket.waiter(0), |replication| {
            replication.appended(appended.end, clock::moment());
            AckCondition::Committed
        });
        self.replica.progress.fetches.appended();
        self.replica.flush_for_waiter();
        drop(turn);

        Ok(DelayedProduce { appended, ticket })
    }
}
