//! The state of a replica as leader or follower: the log, the config, the high watermark and the requests
//! that wait for the high watermark.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use loggos_protocol::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Offset};
use loggos_protocol::kafka::ErrorCode;
use loggos_registry::clock;
use loggos_registry::lease::Moment;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard, RwLock, RwLockReadGuard};

use super::ack_ticket::{AckTicket, AckWaiter, ProduceAck};
use super::append_policy::AppendPolicy;
use super::fencing::LeaderFencing;
use super::purgatory::{AckCondition, DecidedWaiters, DelayedFetches, DelayedProduces};
use super::replication::{self, CommitPolicy, ReplicaRole, ReplicationState};
use crate::log::{Log, LogError, LogId, LogListener, TopicConfig};

/// The minimum interval between logged errors about a failed truncation.
const LOG_EVERY_MS: i64 = 10_000;

/// A replica's log, config and replication state, which leader and follower both use.
pub struct LocalReplica {
    pub(super) log: Arc<Log>,
    /// Keeps role changes apart from work on the log. A leader's appends and reads hold this lock shared.
    /// Role changes, truncations and a follower's appends hold it exclusively.
    pub(super) turn: RwLock<()>,
    pub(super) progress: Arc<SharedReplicaState>,
    pub(super) config: RwLock<Arc<TopicConfig>>,
}

/// A replica's replication state and waiting requests, shared with the log's thread, which reports flushes.
pub(super) struct SharedReplicaState {
    pub state: Mutex<ReplicaState>,
    pub fencing: Arc<LeaderFencing>,
    /// This broker's epoch when the replica's role was last set from the cluster metadata. The lease vouches
    /// for the role only if this is the current broker epoch.
    role_epoch: AtomicI64,
    /// Whether the topic allows unclean elections. A new leader may then lack committed records, so this
    /// leader acknowledges even those only while its lease rules out another leader.
    pub needs_lease: AtomicBool,
    /// A copy of the replication state's high watermark, for lock-free reads.
    high_watermark: AtomicI64,
    pub fetches: DelayedFetches,
}

/// What an append reads and changes, under one lock. A produce enters the purgatory in the same step in which
/// the progress is compared with its goal, so no flush or fetch can pass the produce unnoticed.
pub(super) struct ReplicaState {
    pub replication: ReplicationState,
    pub append_policy: AppendPolicy,
    produces: DelayedProduces,
}

impl SharedReplicaState {
    pub fn confirm_role(&self, epoch: BrokerEpoch) {
        self.role_epoch.fetch_max(epoch.raw(), Ordering::AcqRel);
    }

    #[inline]
    pub fn has_lease(&self, now: Moment) -> bool {
        self.fencing.covers(BrokerEpoch::new(self.role_epoch.load(Ordering::Acquire)), now)
    }

    /// Runs `change` on the replication state, and wakes the produces and fetches that can now complete.
    #[inline]
    pub fn change<T>(&self, change: impl FnOnce(&mut ReplicationState) -> T) -> T {
        let mut state = self.state.lock();
        let result = change(&mut state.replication);
        self.publish(state);
        result
    }

    /// Like [`Self::change`], and then makes `waiter` wait until the records before `end` reach the condition
    /// that `change` returns, which may be so already. Call [`LocalReplica::flush_for_waiter`] afterwards.
    #[inline]
    pub fn change_and_wait(
        &self,
        end: Offset,
        waiter: AckWaiter,
        change: impl FnOnce(&mut ReplicationState) -> AckCondition,
    ) {
        let mut state = self.state.lock();
        let goal = change(&mut state.replication);
        state.produces.add(goal, end, waiter);
        self.publish(state);
    }

    /// Publishes the high watermark after a change of `state`, and completes the requests that waited for it.
    fn publish(&self, mut state: MutexGuard<'_, ReplicaState>) {
        let ReplicaState { replication, produces, .. } = &mut *state;
        // Acknowledge the delayed `acks=1` produces that no longer have to wait, unless the broker is
        // stopping. A stopping broker waits until its acknowledged records are replicated, and so must not
        // add unreplicated ones.
        if !self.fencing.is_stopping() {
            replication.release_delayed();
        }

        let reached = replication.progress();
        let before = Offset::new(self.high_watermark.load(Ordering::Relaxed));
        assert!(before <= reached.high_watermark, "the high watermark fell without a truncation");
        self.high_watermark.store(reached.high_watermark.raw(), Ordering::Release);

        let is_due = |goal: AckCondition| produces.has_due(goal, goal.end_in(&reached));
        if is_due(AckCondition::Flushed) || is_due(AckCondition::Committed) || is_due(AckCondition::Released)
        {
            self.acknowledge(state, reached);
        } else {
            drop(state);
        }

        if before < reached.high_watermark {
            self.fetches.moved();
        }
    }

    /// Completes the produces whose records have reached their goals.
    fn acknowledge(&self, mut state: MutexGuard<'_, ReplicaState>, reached: replication::CommitProgress) {
        let mut decided = DecidedWaiters::new();
        for goal in AckCondition::ALL {
            let end = goal.end_in(&reached);
            if state.produces.has_due(goal, end) {
                state.produces.complete(goal, end, self.verdict(goal, reached), &mut decided);
            }
        }

        drop(state);
        drop(decided);
    }

    /// The response to a produce whose records have reached `goal`.
    fn verdict(&self, goal: AckCondition, reached: replication::CommitProgress) -> ProduceAck {
        // An acknowledgement needs the lease, which rules out another leader, unless the records are
        // committed and elections are clean: every possible successor then has the records.
        let needs_lease = goal != AckCondition::Committed || self.needs_lease.load(Ordering::Relaxed);
        if needs_lease && (reached.is_resigning || !self.has_lease(clock::moment())) {
            // Another broker may lead already, so the producer has to refresh its metadata.
            Err(ErrorCode::NOT_LEADER_OR_FOLLOWER)
        } else if goal == AckCondition::Committed && !reached.enough {
            Err(ErrorCode::NOT_ENOUGH_REPLICAS_AFTER_APPEND)
        } else {
            Ok(())
        }
    }

    /// Fails the produces that wait for all in-sync replicas.
    pub fn fail_committed(&self, code: ErrorCode) {
        let decided = self.state.lock().produces.fail(&[AckCondition::Committed], code);
        drop(decided);
    }

    /// Fails all produces, and wakes all fetches.
    pub fn fail_waiters(&self, code: ErrorCode) {
        let decided = self.state.lock().produces.fail(&AckCondition::ALL, code);
        drop(decided);
        self.fetches.moved();
    }
}

impl LogListener for SharedReplicaState {
    fn flushed(&self, end: Offset) {
        self.change(|replication| replication.flushed(end));
    }

    fn failed(&self, _error: &LogError) {
        self.fail_waiters(ErrorCode::KAFKA_STORAGE_ERROR);
    }
}

impl LocalReplica {
    pub(super) fn new(
        me: BrokerId,
        log: Arc<Log>,
        config: Arc<TopicConfig>,
        fencing: Arc<LeaderFencing>,
    ) -> Self {
        let mut replication = ReplicationState::new(me, log.flushed_end(), log.log_end());
        replication.restore_acknowledged_alone(log.acks_one_end());

        let append_policy = AppendPolicy::new(log.id().topic.as_str(), &config);
        let progress = Arc::new(SharedReplicaState {
            state: Mutex::new(ReplicaState { replication, append_policy, produces: Default::default() }),
            fencing,
            role_epoch: AtomicI64::new(0),
            needs_lease: AtomicBool::new(false),
            high_watermark: AtomicI64::new(0),
            fetches: DelayedFetches::default(),
        });
        log.listen(Arc::clone(&progress) as Arc<dyn LogListener>);
        Self { log, turn: RwLock::new(()), progress, config: RwLock::new(config) }
    }

    pub(super) fn configure(&self, config: Arc<TopicConfig>) {
        let policy = CommitPolicy {
            exposes_appended: self.log.exposes_appended(&config),
            min_in_sync: config.min_insync_replicas,
        };
        self.progress.needs_lease.store(config.unclean_leader_election_enable, Ordering::Relaxed);
        self.progress.state.lock().append_policy = AppendPolicy::new(self.log.id().topic.as_str(), &config);
        *self.config.write() = config;
        self.progress.change(|replication| replication.set_policy(policy));
    }

    /// Takes the `turn` lock in shared mode, which blocks role changes and truncations. A wait for the lock
    /// is treated like a wait for the disk, so that a hung disk doesn't block the calling network thread's
    /// other work.
    #[inline]
    pub(super) fn shared_turn(&self) -> RwLockReadGuard<'_, ()> {
        self.log.lock_isolated(|| self.turn.try_read(), || self.turn.read())
    }

    /// Rejects a request if the replica's disk hangs. The request would otherwise block its connection's
    /// requests for other disks.
    #[inline]
    pub(crate) fn check_responsive(&self) -> Result<(), ErrorCode> {
        if self.log.isolation().is_hung() { Err(ErrorCode::KAFKA_STORAGE_ERROR) } else { Ok(()) }
    }

    /// Locks the replication state. A change that can advance the high watermark must use
    /// [`SharedReplicaState::change`] instead.
    #[inline]
    pub(super) fn replication(&self) -> MappedMutexGuard<'_, ReplicationState> {
        MutexGuard::map(self.progress.state.lock(), |state| &mut state.replication)
    }

    /// What the topic requires of a produced batch, and whether this replica is an in-sync follower, which
    /// may just have been elected.
    #[inline]
    pub(crate) fn append_policy(&self) -> (AppendPolicy, bool) {
        let ReplicaState { replication, append_policy, .. } = &*self.progress.state.lock();
        (*append_policy, !replication.leads() && replication.is_in_sync())
    }

    pub fn config(&self) -> Arc<TopicConfig> {
        Arc::clone(&self.config.read())
    }

    pub fn role(&self) -> ReplicaRole {
        self.replication().role().clone()
    }

    pub fn leader(&self) -> (BrokerId, LeaderEpoch) {
        let replication = self.replication();
        (replication.role().leader, replication.role().leader_epoch)
    }

    pub fn leads(&self) -> bool {
        self.replication().leads()
    }

    pub fn is_in_sync(&self) -> bool {
        self.replication().is_in_sync()
    }

    /// Whether this replica has led since the process started, so that a client may still take it for the
    /// leader.
    pub(crate) fn has_led(&self) -> bool {
        self.replication().has_led()
    }

    pub(super) fn has_enough_in_sync(&self) -> bool {
        self.replication().progress().enough
    }

    pub(super) fn has_lease(&self) -> bool {
        self.progress.has_lease(clock::moment())
    }

    /// Checks a client's current leader epoch (KIP-320), in any role.
    pub(crate) fn check_current_epoch(&self, current_epoch: LeaderEpoch) -> Result<(), ErrorCode> {
        check_epoch(self.leader().1, current_epoch)
    }

    /// The high watermark. Consumers see only the offsets below it.
    pub fn high_watermark(&self) -> Offset {
        Offset::new(self.progress.high_watermark.load(Ordering::Acquire)).max(self.log.log_start())
    }

    /// Whether the high watermark may be reported to consumers. Just after an election it may be stale
    /// (KIP-207).
    pub fn knows_high_watermark(&self) -> bool {
        self.replication().knows_high_watermark()
    }

    /// The last stable offset. `read_committed` consumers see only the offsets below it.
    pub fn last_stable_offset(&self) -> Offset {
        self.log.producer_store().last_stable_offset(self.high_watermark())
    }

    /// Starts a flush for the waiting produces, even if the topic's config would postpone it. If the log has
    /// failed, so that no flush will come, fails those produces.
    #[inline(always)]
    pub(super) fn flush_for_waiter(&self) {
        self.log.flush_for_waiter();
        if self.log.has_failed() {
            self.progress.fail_waiters(ErrorCode::KAFKA_STORAGE_ERROR);
        }
    }

    /// Completes when the current log end is flushed, or never will be; `None` if it is flushed already. A
    /// flush that the topic's config would postpone starts now.
    pub fn flushed(&self) -> Option<AckTicket> {
        let ticket = AckTicket::new(1);
        self.progress.change_and_wait(self.log.log_end(), ticket.waiter(0), |_| AckCondition::Flushed);
        if ticket.verdict(0) == Some(Ok(())) {
            return None;
        }

        self.flush_for_waiter();
        Some(ticket)
    }

    /// Whether any record from `offset` on may have been acknowledged to a producer.
    fn has_acknowledged_from(&self, offset: Offset) -> bool {
        let first = offset.max(self.log.log_start());
        let (acknowledged_alone, unclean_epoch) = {
            let replication = self.replication();
            (replication.acknowledged_alone(), replication.role().unclean_epoch)
        };
        if first < self.high_watermark().max(acknowledged_alone) {
            return true;
        }

        // Also count records from before the last unclean election, which can lose committed records. The
        // high watermark above may not cover them, since a follower's lags, and a restart forgets it.
        self.log.epoch_of(first) < unclean_epoch
    }

    /// Stores in the log's final checkpoint how far records were acknowledged without replication (`acks=1`),
    /// so that after the restart a truncation of later records isn't reported as a loss of acknowledged
    /// records. The offset is final, because a stopping broker acknowledges only committed records.
    pub(crate) fn note_clean_stop(&self) {
        assert!(self.progress.fencing.is_stopping(), "the leader may yet acknowledge records alone");

        let acknowledged_alone = self.replication().acknowledged_alone();
        self.log.note_acks_one_end(acknowledged_alone);
    }

    /// Copies the records from `offset` on to the `aside/` directory before a truncation, so that an operator
    /// can recover them. `loggos doctor` reports the copy if the records may have been acknowledged.
    ///
    /// Unacknowledged records need no copy if this replica has learned a high watermark since the process
    /// started: a clean election truncates only uncommitted records, which lie at or above that high
    /// watermark.
    pub(super) fn put_aside(&self, offset: Offset) -> Result<(), LogError> {
        let LogId { topic, partition, .. } = self.log.id();
        let end = self.log.log_end();
        if offset >= end {
            return Ok(());
        }

        let is_acknowledged = self.has_acknowledged_from(offset);
        let has_learned_high_watermark = self.high_watermark() > self.log.log_start();
        if has_learned_high_watermark && !is_acknowledged {
            return Ok(());
        }

        match self.log.move_aside_for(self.leader().1, offset, is_acknowledged, clock::now()) {
            Ok(directory) => {
                let directory = directory.display();
                tracing::warn!(%topic, %partition, first = %offset, next = %end, is_acknowledged, %directory, "truncated records that the leader lacks; a copy is put aside in this directory");
                Ok(())
            }
            Err(error) => {
                static LOGGED_AT: AtomicI64 = AtomicI64::new(i64::MIN);
                let now = clock::reading().monotonic;
                if now.saturating_sub(LOGGED_AT.load(Ordering::Relaxed)) >= LOG_EVERY_MS {
                    LOGGED_AT.store(now, Ordering::Relaxed);
                    tracing::error!(%topic, %partition, %error, "can't save divergent records before truncation; retrying, the replica stays out of sync");
                }
                Err(error)
            }
        }
    }

    /// Updates the flushed end and the high watermark after the log was truncated or restarted. The caller
    /// holds the `turn` lock exclusively.
    pub(super) fn after_truncation(&self) {
        debug_assert!(self.turn.is_locked_exclusive(), "a truncation can race with appends and role changes");

        let end = self.log.log_end();
        // Fail all waiters: a replica fetcher may be waiting for the flush of the truncated records, which
        // will never come.
        self.progress.fail_waiters(ErrorCode::NOT_LEADER_OR_FOLLOWER);

        let mut replication = self.replication();
        replication.truncated(end);
        // Report the flushed end now. A log that restarts at a later offset counts as flushed up to that
        // offset, and no flush may follow that would report it.
        replication.flushed(self.log.flushed_end());
        self.progress.high_watermark.store(replication.high_watermark().raw(), Ordering::Release);
    }
}

/// Compares a client's current leader epoch with this replica's leader epoch.
pub(super) fn check_epoch(ours: LeaderEpoch, current_epoch: LeaderEpoch) -> Result<(), ErrorCode> {
    match current_epoch {
        LeaderEpoch::NONE => Ok(()),
        _ if current_epoch < ours => Err(ErrorCode::FENCED_LEADER_EPOCH),
        _ if current_epoch > ours => Err(ErrorCode::UNKNOWN_LEADER_EPOCH),
        _ => Ok(()),
    }
}
