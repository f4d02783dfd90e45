//! The leader's side of a replica: which requests the leader may serve, and the state of its followers.
//!
//! The broker's *lease* is the time for which its session in the coordinator is certain to last. Without a
//! lease, another broker may lead already. An append that waits for its commit is safe even then, because
//! every cleanly elected successor has the committed records.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, AtomicUsize, Ordering};

use loggos_protocol::ids::{BrokerEpoch, BrokerId, LeaderEpoch, Offset};
use loggos_protocol::kafka::ErrorCode;
use loggos_registry::clock;

use super::failure_detector::{FailingFollowers, FollowerProgress};
use super::fencing::UnleasedPhase;
use super::remote_log::RemoteLog;
use super::replica::{LocalReplica, check_epoch};
use super::replication::{FollowerPosition, IsrChange, ReplicaRole, ReplicationState};

pub struct Leader {
    replica: Arc<LocalReplica>,
    remote: Arc<RemoteLog>,
    /// The first leader epoch of this replica's unbroken leadership: no other replica has led since.
    led_since: AtomicI32,
    /// The number of live [`HandoverHold`] guards. While there is any, a leadership handover is delayed.
    handover_holds: AtomicUsize,
}

/// While this guard exists, the leader delays handing the partition over to another replica, though only for
/// a limited time. Share groups use the delay to wait for their consumers' acknowledgements.
pub(crate) struct HandoverHold(Arc<Leader>);

impl Drop for HandoverHold {
    fn drop(&mut self) {
        self.0.handover_holds.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Leader {
    pub(super) fn new(replica: Arc<LocalReplica>, remote: Arc<RemoteLog>) -> Self {
        Self { replica, remote, led_since: AtomicI32::new(i32::MAX), handover_holds: AtomicUsize::new(0) }
    }

    /// Returns a guard that delays handing the leadership over to another replica. A handover whose
    /// [successor is ready](Self::has_ready_successor) already may proceed anyway.
    pub(crate) fn hold_handover(self: &Arc<Self>) -> HandoverHold {
        self.handover_holds.fetch_add(1, Ordering::SeqCst);
        HandoverHold(Arc::clone(self))
    }

    /// Whether a leadership handover is announced, and the chosen successor has caught up.
    pub(crate) fn has_ready_successor(&self) -> bool {
        self.replica.replication().ready_successor().is_some()
    }

    /// Records that this replica's unbroken leadership begins at `epoch` at the earliest, since another
    /// replica may have led before.
    pub(super) fn interrupted_before(&self, epoch: LeaderEpoch) {
        self.led_since.store(epoch.raw(), Ordering::Release);
    }

    /// The current leader epoch, if this replica has led in every epoch from `first` on.
    pub(crate) fn epoch_if_led_since(&self, first: LeaderEpoch) -> Option<LeaderEpoch> {
        let replication = self.replica.replication();
        let is_continuous = replication.leads() && self.led_since.load(Ordering::Acquire) <= first.raw();
        is_continuous.then(|| replication.role().leader_epoch)
    }

    /// Checks that this replica leads, that the broker's lease rules out another leader, and that the
    /// client's `current_epoch` matches (KIP-320). Returns the leader epoch.
    ///
    /// # Errors
    ///
    /// `NOT_LEADER_OR_FOLLOWER`, also if the lease has expired; `FENCED_LEADER_EPOCH` if the client's epoch
    /// is older, and `UNKNOWN_LEADER_EPOCH` if it is newer.
    pub fn check_leased(&self, current_epoch: LeaderEpoch) -> Result<LeaderEpoch, ErrorCode> {
        self.check_role(current_epoch, self.replica.has_lease())
    }

    /// Checks the leadership and the client's epoch like [`Leader::check_leased`], for a request about the
    /// latest offset. If the broker's lease has expired, the request is served only while every possible
    /// successor still follows this leader, and so has no newer records.
    ///
    /// # Errors
    /// As [`Leader::check_leased`].
    pub fn check_latest(&self, current_epoch: LeaderEpoch) -> Result<LeaderEpoch, ErrorCode> {
        self.check_role(current_epoch, self.is_confirmed())
    }

    /// As [`Leader::check_latest`], for a request that a consumer needs in order to read. A leader that can't
    /// prove its leadership, by its lease or its followers' fetches, alternates between periods of refusing
    /// and serving, so that consumers either find a new leader or can read from the last surviving broker.
    ///
    /// # Errors
    /// As [`Leader::check_leased`].
    pub fn check_in_turns(&self, current_epoch: LeaderEpoch) -> Result<LeaderEpoch, ErrorCode> {
        let fencing = &self.replica.progress.fencing;
        let may_act = self.is_confirmed() || fencing.turn(clock::moment()) == UnleasedPhase::Serving;
        self.check_role(current_epoch, may_act)
    }

    /// Checks the leadership and the client's epoch like [`Leader::check_leased`], for a request about
    /// committed records. No lease is needed, because even a deposed leader's committed records are correct.
    ///
    /// # Errors
    /// As [`Leader::check_leased`].
    pub fn check_committed(&self, current_epoch: LeaderEpoch) -> Result<LeaderEpoch, ErrorCode> {
        self.check_role(current_epoch, true)
    }

    /// Checks the leadership like [`Leader::check_leased`], for an append that is acknowledged only when it
    /// is committed. With clean elections, recent fetches from every electable replica can substitute for the
    /// broker's lease.
    pub(crate) fn check_writable(&self, current_epoch: LeaderEpoch) -> Result<LeaderEpoch, ErrorCode> {
        self.replica.check_responsive().or(Err(ErrorCode::NOT_LEADER_OR_FOLLOWER))?;
        let is_leased = self.replica.has_lease();
        self.check_append(&self.replica.replication(), current_epoch, is_leased)
    }

    /// Like [`Leader::check_writable`], for a caller that has checked the disk and the lease, and has locked
    /// the `replication` state.
    #[inline]
    pub(super) fn check_append(
        &self,
        replication: &ReplicationState,
        current_epoch: LeaderEpoch,
        is_leased: bool,
    ) -> Result<LeaderEpoch, ErrorCode> {
        // With unclean elections allowed, the next leader may lack committed records. Such a topic accepts
        // appends only while the broker's lease rules out another leader.
        let needs_lease = self.replica.progress.needs_lease.load(Ordering::Relaxed);
        let is_confirmed = is_leased || (!needs_lease && self.is_followed(replication));
        // Produce requests carry no leader epoch, so producers don't expect leader epoch errors.
        let epoch = self.check_role_in(replication, current_epoch, is_confirmed);
        let epoch = epoch.or(Err(ErrorCode::NOT_LEADER_OR_FOLLOWER))?;

        if !replication.awaits_comparison() {
            Ok(epoch)
        } else if replication.progress().enough {
            Err(ErrorCode::NOT_LEADER_OR_FOLLOWER)
        } else {
            Err(ErrorCode::NOT_ENOUGH_REPLICAS)
        }
    }

    fn check_role(&self, current_epoch: LeaderEpoch, may_act: bool) -> Result<LeaderEpoch, ErrorCode> {
        self.replica.check_responsive()?;
        self.check_role_in(&self.replica.replication(), current_epoch, may_act)
    }

    #[inline]
    fn check_role_in(
        &self,
        replication: &ReplicationState,
        current_epoch: LeaderEpoch,
        may_act: bool,
    ) -> Result<LeaderEpoch, ErrorCode> {
        let epoch = replication.role().leader_epoch;
        // A tiered partition's new leader serves only once its log is known to continue the remote log.
        if !replication.leads() || !may_act || !self.remote.is_settled(epoch) {
            return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
        check_epoch(epoch, current_epoch)?;
        Ok(epoch)
    }

    /// Whether this broker is confirmed as the leader: by its lease, or by recent fetches from every replica
    /// that could be elected instead.
    pub(crate) fn is_confirmed(&self) -> bool {
        self.replica.has_lease() || self.is_followed(&self.replica.replication())
    }

    /// Whether every replica that could be elected instead has recently fetched from this leader.
    fn is_followed(&self, replication: &ReplicationState) -> bool {
        let progress = &self.replica.progress;
        let ReplicaRole { leader, replicas, .. } = replication.role();
        if progress.needs_lease.load(Ordering::Relaxed) {
            // This topic allows unclean elections, which can choose any replica, so every other replica must
            // still be fetching from this leader.
            let others = replicas.iter().copied().filter(|replica| replica != leader);
            progress.fencing.is_followed_by(others, clock::moment())
        } else {
            progress.fencing.is_followed_by(replication.candidates(), clock::moment())
        }
    }

    /// Whether this broker leads, and the partition has other replicas.
    pub(super) fn has_followers(&self) -> bool {
        let replication = self.replica.replication();
        replication.leads() && replication.role().replicas.len() > 1
    }

    /// Adds `step_ms` to the time for which each follower has lacked records without flushing any, and passes
    /// each follower's progress to `note`. `lag_ms` is `replica.lag.time.max.ms`.
    pub(super) fn survey(&self, step_ms: i64, lag_ms: i64, note: impl FnMut(BrokerId, FollowerProgress)) {
        // A follower doesn't count as stalled while this leader refuses fetches, for example while waiting
        // for remote storage.
        if self.check_committed(LeaderEpoch::NONE).is_err() {
            return;
        }

        self.replica.replication().survey(step_ms, lag_ms, note);
    }

    /// Records which followers are silent (make no progress). The change may release delayed `acks=1`
    /// produces.
    pub(super) fn set_silent(&self, silent: &BTreeSet<BrokerId>) {
        self.replica.progress.change(|replication| replication.set_silent(silent));
    }

    /// Whether this leader must still compare its log, which it recovered at startup, with its followers'
    /// logs. The log may come from a restored disk snapshot and lack committed records, so an append could
    /// reuse the offsets of records that a follower still has.
    pub(crate) fn awaits_comparison(&self) -> bool {
        self.replica.replication().awaits_comparison()
    }

    /// Whether the follower `by`, whose last record has `last_epoch`, has records beyond the log that this
    /// leader was elected with, and must keep them because they may be committed. If so, the call may also
    /// propose that follower as the new leader.
    pub(super) fn yields_to(&self, by: FollowerPosition, last_epoch: LeaderEpoch) -> bool {
        let end = self.replica.replication().inherited_end();
        let inherited = (self.remote.epoch_before(end).unwrap_or(LeaderEpoch::NONE), end);
        if (last_epoch, by.end) <= inherited {
            return false;
        }

        self.replica.replication().yields_to(by)
    }

    /// The ISR change that is due, or an earlier change whose outcome in the registry is unknown. If
    /// `is_urgent`, a leadership handover is not delayed by [`HandoverHold`] guards.
    pub fn isr_change(
        &self,
        lag_ms: i64,
        verdicts: &FailingFollowers,
        is_urgent: bool,
        broker_epoch_of: impl Fn(BrokerId) -> Option<BrokerEpoch>,
    ) -> Option<IsrChange> {
        // Lock the state directly, without `progress.change`, which wakes waiting requests: proposing an ISR
        // change never advances the high watermark.
        let mut replication = self.replica.replication();
        if !replication.leads() {
            return None;
        }

        let is_held = self.handover_holds.load(Ordering::SeqCst) > 0;
        replication.set_awaits_acknowledgements(is_held && !is_urgent);

        let requested = replication.pending_change().cloned();
        requested.or_else(|| replication.isr_change(clock::moment(), lag_ms, verdicts, broker_epoch_of))
    }

    /// Whether this broker leads and waits for a follower: a live replica is outside the ISR, has yet to
    /// report its offset, or is to become the leader.
    pub(super) fn awaits_follower(&self, is_alive: impl Fn(&BrokerId) -> bool) -> bool {
        let replication = self.replica.replication();
        let ReplicaRole { replicas, isr, successor, .. } = replication.role();
        let is_missing = |replica| !isr.contains(replica) && is_alive(replica);
        replication.leads()
            && (replicas.iter().any(is_missing) || successor.is_some() || !replication.knows_high_watermark())
    }

    /// Whether this broker leads, and `follower` is in sync and has every record that was acknowledged with
    /// any `acks`.
    pub(crate) fn is_caught_up(&self, follower: BrokerId) -> bool {
        let replication = self.replica.replication();
        replication.leads() && replication.is_caught_up(follower)
    }

    /// Whether this broker leads, and each of its in-sync followers lacks an acknowledged record.
    pub(crate) fn is_ahead_of_all_successors(&self) -> bool {
        let replication = self.replica.replication();
        replication.leads()
            && replication.in_sync_followers().next().is_some()
            && !replication.in_sync_followers().any(|follower| replication.is_caught_up(follower))
    }

    /// Whether only this leader holds some acknowledged record, and all in-sync followers have stopped making
    /// progress. A controlled shutdown would wait for the followers in vain, and the next leader would lack
    /// the record.
    pub(crate) fn would_lose_records_at_stop(&self) -> bool {
        let are_followers_silent = self.replica.replication().has_only_silent_followers();
        are_followers_silent && self.is_ahead_of_all_successors()
    }

    /// Whether this broker leads, and knows that `follower` has flushed everything.
    pub(crate) fn is_replicated_to(&self, follower: BrokerId) -> bool {
        self.replica.replication().is_replicated_to(follower)
    }

    /// Whether this leader throttles its responses to `follower`.
    pub fn is_throttled_for(&self, me: BrokerId, follower: BrokerId) -> bool {
        let id = self.replica.log.id().partition;
        let is_listed = self.replica.config.read().leader_replication_throttled_replicas.contains(id, me);
        is_listed && !self.replica.replication().role().isr.contains(&follower)
    }

    /// How many records the slowest follower has yet to flush.
    pub fn replica_lag(&self) -> i64 {
        self.replica.replication().replica_lag()
    }

    /// The followers that can serve a consumer at `offset`, those with the longest logs first.
    pub fn replicas_with(&self, offset: Offset) -> Vec<BrokerId> {
        // Without a lease, name no follower. The coordinator may have lost its quorum, and then no follower
        // has a lease either, and each would redirect the consumer back to the leader.
        if !self.replica.has_lease() {
            return Vec::new();
        }

        // Keep only the followers that have fetched recently, because a follower that is cut off stays in the
        // ISR until its session ends.
        let mut replicas = self.replica.replication().replicas_with(offset);
        let now = clock::moment();
        replicas
            .retain(|follower| self.replica.progress.fencing.is_followed_by([*follower].into_iter(), now));
        replicas
    }

    /// The lowest log start offset among the in-sync replicas.
    ///
    /// # Errors
    ///
    /// `NOT_LEADER_OR_FOLLOWER`, since only the leader knows the followers' log start offsets.
    pub fn low_watermark(&self) -> Result<Offset, ErrorCode> {
        self.check_leased(LeaderEpoch::NONE)?;
        let own = self.replica.log.log_start();
        Ok(self.replica.replication().low_watermark(own))
    }
}
