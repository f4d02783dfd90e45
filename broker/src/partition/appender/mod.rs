//! Appends producers' batches on the leader, and acknowledges them. `transactions` adds transactional batches
//! and markers, and `deletion_fence` refuses appends before a topic's deletion.

mod deletion_fence;
mod transactions;

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;

use loggos_protocol::batch::{Batch, BatchHeader};
use loggos_protocol::ids::{LeaderEpoch, Offset, Timestamp};
use loggos_protocol::kafka::ErrorCode;
use loggos_registry::clock;
use loggos_registry::lease::Lease;
use parking_lot::{Mutex, MutexGuard, RwLock};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::append_policy::AppendPolicy;
use super::errors::{AppendError, code_of};
use super::leader::Leader;
use super::producer_order::{PartitionOrder, skips_sequences};
use super::purgatory::{AckCondition, ProduceAck};
use super::remote_log::RemoteLog;
use super::replica::LocalReplica;
use super::replication::AcksOnePolicy;
use super::transaction_verification::ParkedBatches;
use crate::log::{Log, LogAppendInfo, LogError, TopicConfig};

pub use transactions::{RETRY_BATCH, TransactionVerifier, TransactionalBatch};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acks {
    /// `acks=0`: the producer gets no response.
    None,
    /// `acks=1`: the response waits for the leader's flush.
    Leader,
    /// `acks=all`: the response waits until all in-sync replicas have flushed.
    All,
}

impl Acks {
    pub const fn from_wire(acks: i16) -> Option<Self> {
        match acks {
            0 => Some(Self::None),
            1 => Some(Self::Leader),
            -1 => Some(Self::All),
            _ => None,
        }
    }
}

/// An appended batch whose acknowledgement waits until enough replicas have flushed the batch.
#[derive(Debug)]
pub struct DelayedProduce {
    pub appended: LogAppendInfo,
    /// The log append time, on topics that use it.
    pub append_time: Timestamp,
    /// The partition's log start offset, for the Produce response.
    pub log_start: Offset,
    /// The pending acknowledgement; `None` if there is nothing to wait for.
    pub response: Option<oneshot::Receiver<ProduceAck>>,
}

impl DelayedProduce {
    /// Waits for the acknowledgement.
    ///
    /// # Errors
    ///
    /// Kafka's error code; `REQUEST_TIMED_OUT` at `deadline`.
    pub async fn acknowledged(&mut self, deadline: Instant) -> ProduceAck {
        timeout_at(deadline, self.outcome()).await.unwrap_or(Err(ErrorCode::REQUEST_TIMED_OUT))
    }

    /// Waits for the acknowledgement without a deadline, for a caller with a timer of its own.
    pub(crate) fn outcome(&mut self) -> impl Future<Output = ProduceAck> + Unpin + use<> {
        let mut response = self.response.take();
        poll_fn(move |task| match &mut response {
            Some(response) => Pin::new(response)
                .poll(task)
                .map(|sent| sent.unwrap_or(Err(ErrorCode::NOT_LEADER_OR_FOLLOWER))),
            None => Poll::Ready(Ok(())),
        })
    }
}

pub struct Appender {
    log: Arc<Log>,
    replica: Arc<LocalReplica>,
    remote: Arc<RemoteLog>,
    leader: Arc<Leader>,
    policy: RwLock<AppendPolicy>,
    parked: Mutex<ParkedBatches<transactions::UnverifiedBatch>>,
    /// A deadline that is set when the topic is about to be deleted. Until the deadline, producers' batches
    /// are refused, and only transaction markers are appended.
    deletion_fence: Lease,
}

impl Appender {
    pub(super) fn new(replica: Arc<LocalReplica>, remote: Arc<RemoteLog>, leader: Arc<Leader>) -> Self {
        let log = Arc::clone(&replica.log);
        let policy = RwLock::new(AppendPolicy::new(log.id().topic.as_str(), &replica.config()));
        let parked = Mutex::new(ParkedBatches::new());
        Self { log, replica, remote, leader, policy, parked, deletion_fence: Lease::default() }
    }

    pub(super) fn configure(&self, config: &TopicConfig) {
        *self.policy.write() = AppendPolicy::new(self.log.id().topic.as_str(), config);
    }

    fn parked(&self) -> MutexGuard<'_, ParkedBatches<transactions::UnverifiedBatch>> {
        self.log.lock_isolated(|| self.parked.try_lock(), || self.parked.lock())
    }

    pub(crate) fn policy(&self) -> AppendPolicy {
        *self.policy.read()
    }

    /// Appends a batch for a writer that has no other batch in flight, such as the broker itself. The result
    /// completes when enough replicas have flushed the batch.
    pub fn append(&self, batch: Batch, acks: Acks, now: Timestamp) -> Result<DelayedProduce, ErrorCode> {
        self.append_in_epoch(None, batch, acks, LeaderEpoch::NONE, now).map_err(AppendError::code)
    }

    /// Appends a batch from a client's connection, unless the batch would overtake an earlier batch that the
    /// client will retry. `order` tracks the batches that were refused on that connection. The caller must
    /// record each error from here with [`PartitionOrder::refused`], and also each batch that the caller
    /// refuses itself.
    pub fn append_in_order(
        &self,
        order: PartitionOrder<'_>,
        batch: Batch,
        acks: Acks,
        now: Timestamp,
    ) -> Result<DelayedProduce, AppendError> {
        self.append_in_epoch(Some(order), batch, acks, LeaderEpoch::NONE, now)
    }

    fn check_order(
        &self,
        order: PartitionOrder<'_>,
        batch: &BatchHeader,
        epoch: LeaderEpoch,
    ) -> Result<(), ErrorCode> {
        if !batch.has_producer() || !skips_sequences(&self.log.producers(), batch) {
            return Ok(());
        }

        let is_replicated = self.replica.replication().role().replicas.len() > 1;
        order.check_gap(batch, epoch, is_replicated)
    }

    /// Appends a batch, provided that the leader epoch is `epoch`. `NONE` matches any epoch.
    fn append_in_epoch(
        &self,
        order: Option<PartitionOrder<'_>>,
        mut batch: Batch,
        acks: Acks,
        epoch: LeaderEpoch,
        now: Timestamp,
    ) -> Result<DelayedProduce, AppendError> {
        let header = batch.header;
        let config = self.replica.config();
        let moment = clock::moment();

        // A mirrored batch keeps the log append time of its source.
        let restamps = config.uses_append_time() && !header.has_given_offset();
        let append_time = if restamps { now } else { Timestamp::NONE };
        if restamps {
            batch.restamp_append_time(now);
        }

        self.replica.check_responsive().map_err(AppendError::Other)?;

        // Hold the replica's `turn` lock, which blocks truncations and leader changes, until this produce is
        // in the purgatory. A later loss of the leadership then finds the produce there, and fails it.
        let turn = self.replica.shared_turn();
        let epoch = self.leader.check_writable(epoch).map_err(AppendError::Other)?;
        if self.deletion_fence.holds(moment) {
            return Err(AppendError::TopicDeletion);
        }

        // Refuse a batch that may be the retry of a batch that only remote storage still has. Until the
        // producer state is loaded from there, the duplicate would go undetected. The producer retries after
        // this error.
        if self.remote.may_repeat_evicted(&header) {
            return Err(AppendError::Other(ErrorCode::NOT_LEADER_OR_FOLLOWER));
        }

        // Treat `acks=1` as `acks=all` in two cases. If the broker's lease has expired, another broker may
        // lead already, so only replication proves that the record will survive. If the broker is shutting
        // down, the broker must not hold the only copy of an acknowledged record.
        let is_stopping = || self.replica.progress.fencing.is_stopping();
        let is_leased = self.replica.progress.has_lease(moment);
        let acks = if acks == Acks::Leader && (!is_leased || is_stopping()) { Acks::All } else { acks };
        if acks == Acks::All && !self.replica.has_enough_in_sync() {
            return Err(AppendError::Other(ErrorCode::NOT_ENOUGH_REPLICAS));
        }

        // A mirror's destination topic accepts only batches that come with their offsets, as the mirror's do.
        // Any other batch is refused as `Fenced`, whose message tells the producer why.
        let is_fenced = config.offsets_given() && !header.has_given_offset();
        if let Some(order) = order {
            // The `turn` lock excludes truncations, so no sequence gap can open between this check and the
            // append.
            let refusal = if is_fenced { AppendError::Fenced } else { AppendError::Other };
            self.check_order(order, &header, epoch).map_err(refusal)?;
        }

        let appended = self.log.write_isolated(|| self.log.append_as_leader(batch, epoch, now));
        let appended = appended.map_err(|error| match error {
            LogError::OffsetNotGiven => AppendError::Fenced(code_of(&error)),
            _ => AppendError::Other(code_of(&error)),
        })?;
        if let Some(order) = order {
            order.appended(&header);
        }

        let exposes_appended = self.log.exposes_appended(&config);
        let mut has_followers = false;
        let response = self.replica.progress.change(|replication| {
            debug_assert!(
                replication.leads() && replication.role().leader_epoch == epoch,
                "the leadership changed during an append"
            );
            replication.expose_appended(exposes_appended);
            replication.appended(appended.end, moment);
            has_followers = replication.role().replicas.len() > 1;

            // Choose what the acknowledgement waits for. A leadership handover waits until the `acks=1`
            // records that were acknowledged are replicated, so during a handover new records wait for their
            // commit, as with `acks=all`. The handover looks for unreplicated records under the lock that is
            // held here, and so misses none.
            let goal = match acks {
                Acks::None => None,
                Acks::All => Some(AckCondition::Committed),
                Acks::Leader if is_stopping() => Some(AckCondition::Committed),
                Acks::Leader => match replication.leader_ack(appended.end) {
                    // With `loggos.expose=appended`, `acks=1` is acknowledged at once, without a flush.
                    AcksOnePolicy::Alone if exposes_appended => None,
                    AcksOnePolicy::Alone => Some(AckCondition::Flushed),
                    AcksOnePolicy::Delayed => Some(AckCondition::Released),
                    AcksOnePolicy::Committed => Some(AckCondition::Committed),
                },
            };
            self.replica.progress.add_waiter(replication, goal?, appended.end)
        });

        self.replica.progress.waiters.appended();
        if acks == Acks::Leader && has_followers {
            self.log.note_acks_one(epoch);
        }

        if response.is_some() {
            self.replica.flush_for_waiter();
        }
        drop(turn);

        Ok(DelayedProduce { appended, append_time, log_start: self.remote.log_start(), response })
    }
}
