//! Appends producers' batches on the leader, and acknowledges them. `transactions` adds transactional batches
//! and markers, and `deletion_fence` refuses appends before a topic's deletion.

mod deletion_fence;
mod transactions;

use std::sync::Arc;

use loggos_protocol::batch::{Batch, BatchHeader};
use loggos_protocol::ids::{LeaderEpoch, Offset, Timestamp};
use loggos_protocol::kafka::ErrorCode;
use loggos_registry::clock;
use loggos_registry::lease::{Lease, Moment};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, timeout_at};

use super::ack_ticket::{AckTicket, AckWaiter, ProduceAck};
use super::append_policy::AppendPolicy;
use super::errors::{AppendError, code_of};
use super::leader::Leader;
use super::producer_order::{PartitionOrder, skips_sequences};
use super::purgatory::AckCondition;
use super::remote_log::RemoteLog;
use super::replica::LocalReplica;
use super::replication::{AcksOnePolicy, ReplicationState};
use super::transaction_verification::ParkedBatches;
use crate::log::{Log, LogAppendInfo, LogError};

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

/// What the batches of one request have in common, so that the clocks are read once for all of them.
#[derive(Clone, Copy, Debug)]
pub struct AppendParams {
    pub acks: Acks,
    pub now: Timestamp,
    /// The time at which the lease is checked before the append. An acknowledgement that needs the lease
    /// checks it again.
    pub moment: Moment,
}

impl AppendParams {
    pub fn new(acks: Acks, now: Timestamp) -> Self {
        Self { acks, now, moment: clock::moment() }
    }
}

/// What the response reports of a batch that the leader has appended.
#[derive(Clone, Copy, Debug)]
pub struct AppendedBatch {
    pub offsets: LogAppendInfo,
    /// The log append time, on topics that use it.
    pub append_time: Timestamp,
    pub log_start: Offset,
}

/// A batch that was appended on its own, and whose acknowledgement waits until enough replicas have flushed
/// the batch.
#[derive(Debug)]
pub struct DelayedProduce {
    pub appended: LogAppendInfo,
    pub ticket: AckTicket,
}

impl DelayedProduce {
    /// Waits for the acknowledgement.
    ///
    /// # Errors
    ///
    /// Kafka's error code; `REQUEST_TIMED_OUT` at `deadline`.
    pub async fn acknowledged(&mut self, deadline: Instant) -> ProduceAck {
        let _ = timeout_at(deadline, &mut self.ticket).await;
        self.ticket.verdict(0).unwrap_or(Err(ErrorCode::REQUEST_TIMED_OUT))
    }
}

/// What an append needs to know of a leader that may take it. The replica's `turn` lock keeps the epoch and
/// the replicas unchanged.
struct WritableLeader {
    epoch: LeaderEpoch,
    policy: AppendPolicy,
    has_followers: bool,
    has_enough_in_sync: bool,
}

pub struct Appender {
    log: Arc<Log>,
    replica: Arc<LocalReplica>,
    remote: Arc<RemoteLog>,
    leader: Arc<Leader>,
    parked: Mutex<ParkedBatches<transactions::UnverifiedBatch>>,
    /// A deadline that is set when the topic is about to be deleted. Until the deadline, producers' batches
    /// are refused, and only transaction markers are appended.
    deletion_fence: Lease,
}

impl Appender {
    pub(super) fn new(replica: Arc<LocalReplica>, remote: Arc<RemoteLog>, leader: Arc<Leader>) -> Self {
        let log = Arc::clone(&replica.log);
        let parked = Mutex::new(ParkedBatches::new());
        Self { log, replica, remote, leader, parked, deletion_fence: Lease::default() }
    }

    fn parked(&self) -> MutexGuard<'_, ParkedBatches<transactions::UnverifiedBatch>> {
        self.log.lock_isolated(|| self.parked.try_lock(), || self.parked.lock())
    }

    /// Appends a batch for a writer that has no other batch in flight, such as the broker itself. The result
    /// completes when enough replicas have flushed the batch.
    pub fn append(&self, batch: Batch, acks: Acks, now: Timestamp) -> Result<DelayedProduce, ErrorCode> {
        let ticket = AckTicket::new(1);
        let params = AppendParams::new(acks, now);
        match self.append_in_epoch(None, batch, &params, LeaderEpoch::NONE, ticket.waiter(0)) {
            Ok(appended) => Ok(DelayedProduce { appended: appended.offsets, ticket }),
            Err(error) => Err(error.code()),
        }
    }

    /// Appends a batch from a client's connection, unless the batch would overtake an earlier batch that the
    /// client will retry. `waiter` gets its verdict when enough replicas have flushed the batch.
    ///
    /// `order` tracks the batches that were refused on that connection. The caller must record each error
    /// from here with [`PartitionOrder::refused`], and also each batch that the caller refuses itself.
    #[inline]
    pub fn append_in_order(
        &self,
        order: PartitionOrder<'_>,
        batch: Batch,
        params: &AppendParams,
        waiter: AckWaiter,
    ) -> Result<AppendedBatch, AppendError> {
        self.append_in_epoch(Some(order), batch, params, LeaderEpoch::NONE, waiter)
    }

    #[inline(always)]
    fn check_order(
        &self,
        order: PartitionOrder<'_>,
        batch: &BatchHeader,
        epoch: LeaderEpoch,
        is_replicated: bool,
    ) -> Result<(), ErrorCode> {
        if batch.has_producer()
            && order.may_refuse_gaps(epoch, is_replicated)
            && skips_sequences(&self.log.producers(), batch)
        {
            return order.check_gap(batch, epoch, is_replicated);
        }
        Ok(())
    }

    #[inline]
    fn check_leader(&self, epoch: LeaderEpoch, is_leased: bool) -> Result<WritableLeader, ErrorCode> {
        let state = self.replica.progress.state.lock();
        Ok(WritableLeader {
            epoch: self.leader.check_append(&state.replication, epoch, is_leased)?,
            policy: state.append_policy,
            has_followers: state.replication.role().replicas.len() > 1,
            has_enough_in_sync: state.replication.progress().enough,
        })
    }

    /// Appends a batch, provided that the leader epoch is `epoch`. `NONE` matches any epoch.
    fn append_in_epoch(
        &self,
        order: Option<PartitionOrder<'_>>,
        mut batch: Batch,
        &AppendParams { acks, now, moment }: &AppendParams,
        epoch: LeaderEpoch,
        mut waiter: AckWaiter,
    ) -> Result<AppendedBatch, AppendError> {
        let header = batch.header;
        let progress = &self.replica.progress;
        self.replica.check_responsive().map_err(AppendError::Other)?;

        // Hold the replica's `turn` lock, which blocks truncations and leader changes, until this produce is
        // in the purgatory. A later loss of the leadership then finds the produce there, and fails it.
        let turn = self.replica.shared_turn();
        let is_leased = progress.has_lease(moment);
        let WritableLeader { epoch, policy, has_followers, has_enough_in_sync } =
            self.check_leader(epoch, is_leased).map_err(AppendError::Other)?;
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
        let may_acknowledge_alone = is_leased && !progress.fencing.is_stopping();
        let acks = if acks == Acks::Leader && !may_acknowledge_alone { Acks::All } else { acks };
        if acks == Acks::All && !has_enough_in_sync {
            return Err(AppendError::Other(ErrorCode::NOT_ENOUGH_REPLICAS));
        }

        if let Some(order) = order {
            // A mirror's destination topic accepts only batches that come with their offsets, as the mirror's
            // do. Any other batch is refused as `Fenced`, whose message tells the producer why.
            let is_fenced = policy.is_copy && !header.has_given_offset();
            let refusal = if is_fenced { AppendError::Fenced } else { AppendError::Other };
            // The `turn` lock excludes truncations, so no sequence gap can open between this check and the
            // append.
            self.check_order(order, &header, epoch, has_followers).map_err(refusal)?;
        }

        // A mirrored batch keeps the log append time of its source.
        let restamps = policy.uses_append_time && !header.has_given_offset();
        if restamps {
            batch.restamp_append_time(now);
        }

        let offsets = self.log.write_isolated(|| self.log.append_as_leader(batch, epoch, now));
        let offsets = offsets.map_err(|error| match error {
            LogError::OffsetNotGiven => AppendError::Fenced(code_of(&error)),
            _ => AppendError::Other(code_of(&error)),
        })?;
        if let Some(order) = order {
            order.appended(&header);
        }

        let exposes_appended = policy.exposes_appended && self.log.may_expose_appended();
        let note_append = |replication: &mut ReplicationState| {
            debug_assert!(
                replication.leads() && replication.role().leader_epoch == epoch,
                "the leadership changed during an append"
            );
            replication.expose_appended(exposes_appended);
            replication.appended(offsets.end, moment);
        };
        if acks == Acks::None {
            progress.change(note_append);
            waiter.decide(Ok(()));
            drop(waiter);
        } else {
            progress.change_and_wait(offsets.end, waiter, |replication| {
                note_append(replication);
                self.ack_condition(replication, acks, offsets.end, exposes_appended)
            });
        }

        if has_followers {
            progress.fetches.appended();
            if acks == Acks::Leader {
                self.log.note_acks_one(epoch);
            }
        }
        if acks != Acks::None {
            self.replica.flush_for_waiter();
        }
        drop(turn);

        let append_time = if restamps { now } else { Timestamp::NONE };
        Ok(AppendedBatch { offsets, append_time, log_start: self.remote.log_start() })
    }

    /// Chooses what the acknowledgement of the records before `end` waits for.
    ///
    /// A leadership handover waits until the `acks=1` records that were acknowledged are replicated, so
    /// during a handover new records wait for their commit, as with `acks=all`. The handover looks for
    /// unreplicated records under the lock of `replication`, and so misses none.
    #[inline]
    fn ack_condition(
        &self,
        replication: &mut ReplicationState,
        acks: Acks,
        end: Offset,
        exposes_appended: bool,
    ) -> AckCondition {
        if acks == Acks::All || self.replica.progress.fencing.is_stopping() {
            return AckCondition::Committed;
        }

        match replication.leader_ack(end) {
            // With `loggos.expose=appended`, the records count as flushed, and so are released at once.
            AcksOnePolicy::Alone if exposes_appended => AckCondition::Released,
            AcksOnePolicy::Alone => AckCondition::Flushed,
            AcksOnePolicy::Delayed => AckCondition::Released,
            AcksOnePolicy::Committed => AckCondition::Committed,
        }
    }
}
