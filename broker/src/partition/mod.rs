//! This broker's replica of a topic partition: its log, its role, and the requests that wait for it.
//!
//! | File | Job |
//! |---|---|
//! | `mod` | [`Partition`]: appends and roles |
//! | `append_policy`, `errors` | What the topic requires of a batch (pure); why an append is refused |
//! | `read` | Reads for consumers and followers |
//! | `retention`, `holds` | Retention and DeleteRecords; how far retention waits for share groups |
//! | `compaction` | How far the log may be cleaned; failures of the cleaner |
//! | `replication` | The high watermark, the ISR and the ELR (pure) |
//! | `fencing` | Whether a leader may act, with or without a lease (pure) |
//! | `divergence` | Log divergence between a follower and its leader (pure) |
//! | `waiters` | Parked produces and fetches |
//! | `rejections` | Rejected batches whose retry is expected (pure) |
//! | `transactions`, `admission` | Transactional batches and markers; their verification (pure) |
//! | `table`, `changes` | All partitions of this broker; which of them a new view changes |
//! | `creation` | Opens or creates the logs of new replicas |
//! | `follower`, `follower_session` | The replica fetchers and their fetch sessions |
//! | `follower_window`, `pipelining` | Pipelined fetches, on the follower and on the leader (pure) |
//! | `follower_log` | A follower's appends and truncations |
//! | `repair` | Repair of a corrupt replica |
//! | `remote_log` | A tiered partition: its head, uploads and eviction |
//! | `isr` | Writes ISR changes to the registry |
//!
//! Calls go down to the log and never up; results return through futures.

pub mod admission;
#[cfg(test)]
mod admission_tests;
pub(crate) mod append_policy;
pub mod changes;
mod compaction;
mod creation;
pub mod divergence;
mod errors;
pub mod fencing;
pub mod follower;
mod follower_log;
pub mod follower_session;
mod follower_window;
pub mod holds;
pub mod isr;
pub mod pipelining;
mod read;
mod rejections;
pub mod remote_log;
mod repair;
pub mod replication;
pub mod retention;
pub mod table;
pub mod traffic;
mod transactions;
pub mod waiters;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicI64, Ordering};

use loggos_protocol::batch::Batch;
use loggos_protocol::ids::{
    BrokerEpoch, BrokerId, LeaderEpoch, Offset, PartitionId, Timestamp, TopicId, TopicName,
};
use loggos_protocol::kafka::ErrorCode;
use loggos_registry::clock;
use parking_lot::{Mutex, RwLock};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use crate::config::TopicConfig;
use crate::log::{Appended, Log, LogError, LogListener, SequenceError};
use admission::Parked;
use append_policy::AppendPolicy;
use errors::AppendError;
use fencing::Fencing;
use rejections::Rejections;
use replication::{IsrChange, Policy, Replication, Role};
use waiters::{Acknowledgement, FetchWatch, Goal, Waiters};

pub use errors::code_of;
pub use read::{FetchOrigin, Read, ReadRequest};
pub(crate) use rejections::RETRY_WAIT_MS;
pub use repair::{FetchFrom, RepairResponse};
pub use table::Table;
pub use transactions::{RETRY_BATCH, TransactionalBatch, Verify};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acks {
    /// No response.
    None,
    /// The leader's flush.
    Leader,
    /// The flush of all in-sync replicas.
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

/// An accepted append, which is acknowledged when enough replicas have flushed it.
#[derive(Debug)]
pub struct Ticket {
    pub appended: Appended,
    /// The log append time, on topics that use it.
    pub append_time: Timestamp,
    /// The first offset that can be read.
    pub log_start: Offset,
    /// The pending acknowledgement; `None` if there is nothing to wait for.
    pub response: Option<oneshot::Receiver<Acknowledgement>>,
}

impl Ticket {
    /// Waits for the acknowledgement.
    ///
    /// # Errors
    ///
    /// Kafka's error code; `REQUEST_TIMED_OUT` at `deadline`.
    pub async fn acknowledged(&mut self, deadline: Instant) -> Acknowledgement {
        timeout_at(deadline, self.outcome()).await.unwrap_or(Err(ErrorCode::REQUEST_TIMED_OUT))
    }

    /// The same for a caller with a timer of its own.
    pub(crate) async fn outcome(&mut self) -> Acknowledgement {
        let Some(response) = self.response.take() else { return Ok(()) };
        response.await.unwrap_or(Err(ErrorCode::NOT_LEADER_OR_FOLLOWER))
    }
}

/// This broker's replica of a topic partition.
pub struct Partition {
    topic: TopicName,
    topic_id: TopicId,
    id: PartitionId,
    log: Arc<Log>,
    /// Appends and truncations check the role under this lock, and a change of role waits for them.
    turn: RwLock<()>,
    progress: Arc<Progress>,
    config: RwLock<Arc<TopicConfig>>,
    append_policy: RwLock<AppendPolicy>,
    rejections: Mutex<Rejections>,
    parked: Mutex<Parked<transactions::Pending>>,
    is_closed: AtomicBool,
    /// The last leader epoch in which this replica has fetched.
    fetched_in: AtomicI32,
    /// The leader epoch since which no other replica can have led.
    led_since: AtomicI32,
    /// The log start with which this leader has checked the share groups' states, or -1.
    pub(crate) swept_start: AtomicI64,
    holds: Mutex<holds::Holds>,
    cleaner: Mutex<compaction::CleanerState>,
    tiering: remote_log::Tiering,
    pub(crate) traffic: traffic::TrafficCounters,
}

/// The state that the log's thread advances.
struct Progress {
    replication: Mutex<Replication>,
    fencing: Arc<Fencing>,
    /// Whether the topic allows unclean elections, after which only the lease stops the old leader.
    needs_lease: AtomicBool,
    /// A copy for lock-free reads.
    high_watermark: AtomicI64,
    flushed: AtomicI64,
    waiters: Waiters,
}

impl Progress {
    /// Runs `change` and wakes the producers and fetches that it satisfies.
    fn change<T>(&self, change: impl FnOnce(&mut Replication) -> T) -> T {
        let (given, reached, moved) = {
            let mut replication = self.replication.lock();
            let given = change(&mut replication);
            let reached = replication.progress();
            let before = self.high_watermark.swap(reached.high_watermark.raw(), Ordering::AcqRel);
            assert!(before <= reached.high_watermark.raw(), "the high watermark fell without a truncation");
            (given, reached, before != reached.high_watermark.raw())
        };
        let flushed = Offset::new(self.flushed.load(Ordering::Acquire));
        self.waiters.reached(flushed, reached.high_watermark, |goal| self.verdict(goal, reached));
        if moved {
            self.waiters.moved();
        }
        given
    }

    /// The response to a producer whose goal is reached.
    fn verdict(&self, goal: Goal, reached: replication::Progress) -> Acknowledgement {
        // Every possible successor has a committed record, so that needs no lease.
        let needs_lease = goal == Goal::Flushed || self.needs_lease.load(Ordering::Relaxed);
        if needs_lease && (reached.is_resigning || !self.fencing.lease().holds(clock::moment())) {
            // Another broker may lead already, so the producer has to refresh its metadata.
            Err(ErrorCode::NOT_LEADER_OR_FOLLOWER)
        } else if goal == Goal::Committed && !reached.enough {
            Err(ErrorCode::NOT_ENOUGH_REPLICAS_AFTER_APPEND)
        } else {
            Ok(())
        }
    }

    /// Whether a goal is reached and may be acknowledged.
    fn is_reached(&self, goal: Goal, end: Offset) -> bool {
        let reached = self.replication.lock().progress();
        let reached_end = match goal {
            Goal::Flushed => Offset::new(self.flushed.load(Ordering::Acquire)),
            Goal::Committed => reached.high_watermark,
        };
        reached_end >= end && self.verdict(goal, reached).is_ok()
    }
}

impl LogListener for Progress {
    fn flushed(&self, end: Offset) {
        self.flushed.fetch_max(end.raw(), Ordering::AcqRel);
        self.change(|replication| replication.flushed(end));
    }

    fn failed(&self, _error: &LogError) {
        self.waiters.fail(ErrorCode::KAFKA_STORAGE_ERROR);
    }
}

impl Partition {
    pub fn new(me: BrokerId, log: Arc<Log>, config: Arc<TopicConfig>, fencing: Arc<Fencing>) -> Arc<Self> {
        let replication = Replication::new(me, log.flushed_end(), log.log_end());
        let progress = Arc::new(Progress {
            replication: Mutex::new(replication),
            fencing,
            needs_lease: AtomicBool::new(false),
            high_watermark: AtomicI64::new(0),
            flushed: AtomicI64::new(log.flushed_end().raw()),
            waiters: Waiters::default(),
        });
        log.listen(Arc::clone(&progress) as Arc<dyn LogListener>);
        let id = log.id();
        let partition = Self {
            topic: id.topic.clone(),
            topic_id: id.topic_id,
            id: id.partition,
            turn: RwLock::new(()),
            progress,
            config: RwLock::new(Arc::clone(&config)),
            append_policy: RwLock::new(AppendPolicy::new(id.topic.as_str(), &config)),
            rejections: Mutex::default(),
            parked: Mutex::new(Parked::new()),
            traffic: traffic::TrafficCounters::default(),
            is_closed: AtomicBool::new(false),
            fetched_in: AtomicI32::new(i32::MIN),
            led_since: AtomicI32::new(i32::MAX),
            swept_start: AtomicI64::new(-1),
            holds: Mutex::default(),
            cleaner: Mutex::default(),
            tiering: remote_log::Tiering::default(),
            log,
        };
        partition.set_config(config);
        Arc::new(partition)
    }

    pub const fn topic(&self) -> &TopicName {
        &self.topic
    }

    pub const fn topic_id(&self) -> TopicId {
        self.topic_id
    }

    pub const fn id(&self) -> PartitionId {
        self.id
    }

    pub const fn log(&self) -> &Arc<Log> {
        &self.log
    }

    pub fn config(&self) -> Arc<TopicConfig> {
        Arc::clone(&self.config.read())
    }

    pub(crate) fn append_policy(&self) -> AppendPolicy {
        *self.append_policy.read()
    }

    pub fn set_config(&self, config: Arc<TopicConfig>) {
        self.log.set_config(Arc::clone(&config));
        self.tiering.configure(&config);
        let policy =
            Policy { exposes_appended: config.exposes_appended(), min_in_sync: config.min_insync_replicas };
        self.progress.needs_lease.store(config.unclean_leader_election_enable, Ordering::Relaxed);
        *self.append_policy.write() = AppendPolicy::new(self.topic.as_str(), &config);
        *self.config.write() = config;
        self.progress.change(|replication| replication.set_policy(policy));
    }

    pub fn set_role(&self, role: Role) {
        self.change_role(|_| Some(role));
    }

    /// Takes the role that `decide` derives from the current one, with no other change in between.
    fn change_role(&self, decide: impl FnOnce(&Replication) -> Option<Role>) {
        let turn = self.turn.write();
        let (led, before, role) = {
            let replication = self.progress.replication.lock();
            let Some(role) = decide(&replication) else { return };
            (replication.leads(), replication.role().leader_epoch, role)
        };
        let epoch = role.leader_epoch;
        if epoch >= before && !(led && epoch.raw() - 1 <= before.raw()) {
            self.led_since.store(epoch.raw(), Ordering::Release);
            self.swept_start.store(-1, Ordering::Release);
        }
        if !self.progress.change(|replication| replication.set_role(role, clock::moment())) {
            return;
        }
        let leads = self.leads();
        if leads && epoch > before {
            self.log.begin_epoch(epoch);
            self.tiering.begin_epoch(epoch, self.log.log_end());
        } else if !leads && (led || before == LeaderEpoch::NONE) {
            self.log.end_epoch();
        }
        drop(turn);
        if led && !leads {
            self.progress.waiters.fail(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        } else if !self.has_enough_in_sync() {
            // Too few replicas are left for waiting `acks=all` producers: their records may or may not stay.
            self.progress.waiters.fail_committed(ErrorCode::NOT_ENOUGH_REPLICAS_AFTER_APPEND);
        }
    }

    fn has_enough_in_sync(&self) -> bool {
        self.progress.replication.lock().progress().enough
    }

    pub fn leads(&self) -> bool {
        self.progress.replication.lock().leads()
    }

    /// The current leader epoch, if this replica has led in every epoch from `first` on.
    pub(crate) fn epoch_if_led_since(&self, first: LeaderEpoch) -> Option<LeaderEpoch> {
        let replication = self.progress.replication.lock();
        let is_continuous = replication.leads() && self.led_since.load(Ordering::Acquire) <= first.raw();
        is_continuous.then(|| replication.role().leader_epoch)
    }

    pub fn leader(&self) -> (BrokerId, LeaderEpoch) {
        let replication = self.progress.replication.lock();
        (replication.role().leader, replication.role().leader_epoch)
    }

    /// Whether consumers may learn the log end, which is not so just after an election (KIP-207).
    pub fn knows_high_watermark(&self) -> bool {
        self.progress.replication.lock().knows_high_watermark()
    }

    /// Checks a client's current leader epoch (KIP-320).
    ///
    /// # Errors
    ///
    /// `NOT_LEADER_OR_FOLLOWER`, also if the lease has expired; `FENCED_LEADER_EPOCH` if the client's epoch
    /// is older, and `UNKNOWN_LEADER_EPOCH` if it is newer.
    pub fn check_leader(&self, current_epoch: LeaderEpoch) -> Result<LeaderEpoch, ErrorCode> {
        self.check_role(current_epoch, self.has_lease())
    }

    /// As [`Partition::check_leader`], for a request about the log's end. Without a lease it is served while
    /// the followers fetch, or once clients have had the time to find a successor.
    ///
    /// # Errors
    /// As [`Partition::check_leader`].
    pub fn check_latest(&self, current_epoch: LeaderEpoch) -> Result<LeaderEpoch, ErrorCode> {
        self.check_role(
            current_epoch,
            self.is_confirmed() || self.progress.fencing.has_redirected(clock::moment()),
        )
    }

    /// As [`Partition::check_leader`], for a request about committed records, which even a deposed leader has
    /// right.
    ///
    /// # Errors
    /// As [`Partition::check_leader`].
    pub fn check_committed(&self, current_epoch: LeaderEpoch) -> Result<LeaderEpoch, ErrorCode> {
        self.check_role(current_epoch, true)
    }

    /// As [`Partition::check_leader`], for an append that is acknowledged only when it is committed.
    fn check_writable(&self, current_epoch: LeaderEpoch) -> Result<LeaderEpoch, ErrorCode> {
        let needs_lease = self.progress.needs_lease.load(Ordering::Relaxed);
        let is_confirmed = if needs_lease { self.has_lease() } else { self.is_confirmed() };
        // Produce has no leader epoch, so its clients don't expect the errors about one.
        let epoch =
            self.check_role(current_epoch, is_confirmed).or(Err(ErrorCode::NOT_LEADER_OR_FOLLOWER))?;
        match self.awaits_comparison() {
            false => Ok(epoch),
            true if self.has_enough_in_sync() => Err(ErrorCode::NOT_LEADER_OR_FOLLOWER),
            true => Err(ErrorCode::NOT_ENOUGH_REPLICAS),
        }
    }

    fn check_role(&self, current_epoch: LeaderEpoch, may_act: bool) -> Result<LeaderEpoch, ErrorCode> {
        let (leads, epoch) = {
            let replication = self.progress.replication.lock();
            (replication.leads(), replication.role().leader_epoch)
        };
        if !leads || !may_act || !self.tiering.is_settled(epoch) {
            return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
        check_epoch(epoch, current_epoch)?;
        Ok(epoch)
    }

    fn has_lease(&self) -> bool {
        self.progress.fencing.lease().holds(clock::moment())
    }

    /// Whether the coordinator or all followers in sync confirm this broker as the leader.
    fn is_confirmed(&self) -> bool {
        let fencing = &self.progress.fencing;
        self.has_lease()
            || fencing.is_followed_by(self.progress.replication.lock().in_sync_followers(), clock::moment())
    }

    /// Appends a producer's batch. The ticket completes when enough replicas have flushed it.
    pub fn append(&self, batch: Batch, acks: Acks, now: Timestamp) -> Result<Ticket, ErrorCode> {
        self.append_in_epoch(batch, acks, LeaderEpoch::NONE, now).map_err(AppendError::code)
    }

    /// The same, provided that the leader epoch is `epoch`; `NONE` stands for any.
    pub(crate) fn append_in_epoch(
        &self,
        mut batch: Batch,
        acks: Acks,
        epoch: LeaderEpoch,
        now: Timestamp,
    ) -> Result<Ticket, AppendError> {
        let (header, config, moment) = (batch.header, self.config(), clock::moment());
        // A copy keeps the append times of its source.
        let restamps = config.uses_append_time() && !header.has_given_offset();
        let append_time = if restamps { now } else { Timestamp::NONE };
        if restamps {
            batch.restamp_append_time(now);
        }
        let mut rejections = self.rejections.lock();
        let predecessor = rejections.predecessor(&header, moment);
        let turn = self.turn.read();
        let has_gap = || self.is_replicated() && self.log.producers().has_gap_before(&header);
        let writable = self.check_writable(epoch).and_then(|epoch| {
            let is_deferred =
                self.may_repeat_evicted(&header) || rejections.defers(epoch, &header, moment, has_gap);
            if is_deferred { Err(ErrorCode::NOT_LEADER_OR_FOLLOWER) } else { Ok(epoch) }
        });
        let mut reject = |code| {
            rejections.rejected(&header, code, moment);
            AppendError::Other(code)
        };
        let epoch = writable.map_err(&mut reject)?;
        // Without a lease, only the followers can prove that a record will outlast this leader.
        let is_leased = self.progress.fencing.lease().holds(moment);
        let acks = if acks == Acks::Leader && !is_leased { Acks::All } else { acks };
        if acks == Acks::All && !self.has_enough_in_sync() {
            return Err(reject(ErrorCode::NOT_ENOUGH_REPLICAS));
        }
        let written = self.log.append_after(predecessor.map(|rejected| rejected.first), batch, epoch, now);
        let appended = written.map_err(|error| match (&error, predecessor) {
            (LogError::Sequence(SequenceError::Overtaking { .. }), Some(rejected)) => {
                let is_fenced = config.offsets_given() && !header.has_given_offset();
                if is_fenced { AppendError::Fenced(rejected.code) } else { AppendError::Other(rejected.code) }
            }
            (LogError::OffsetNotGiven, _) => AppendError::Fenced(reject(code_of(&error)).code()),
            _ => reject(code_of(&error)),
        })?;
        rejections.appended(&header);
        self.progress.change(|replication| {
            replication.appended(appended.end, clock::moment());
            if acks == Acks::Leader {
                replication.acknowledges_alone(appended.end);
            }
        });
        drop(turn);
        self.progress.waiters.appended();
        let response = self.wait(acks, appended.end, config.exposes_appended());
        Ok(Ticket { appended, append_time, log_start: self.log_start(), response })
    }

    fn wait(
        &self,
        acks: Acks,
        end: Offset,
        exposes_appended: bool,
    ) -> Option<oneshot::Receiver<Acknowledgement>> {
        let goal = match acks {
            Acks::None => return None,
            Acks::Leader if exposes_appended => return None,
            Acks::Leader => Goal::Flushed,
            Acks::All => Goal::Committed,
        };
        if self.progress.is_reached(goal, end) {
            return None;
        }
        let response = self.progress.waiters.wait(goal, end);
        // The goal may have been reached between the check and the registration.
        self.progress.change(|_| ());
        if self.log.failure().is_some() {
            self.progress.waiters.fail(ErrorCode::KAFKA_STORAGE_ERROR);
        } else if !self.leads() && goal == Goal::Committed {
            self.progress.waiters.fail(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
        Some(response)
    }

    /// The ISR change that is due, if any; or an earlier one whose outcome in the registry is unknown.
    pub fn isr_change(
        &self,
        lag_ms: i64,
        broker_epoch_of: impl Fn(BrokerId) -> Option<BrokerEpoch>,
    ) -> Option<IsrChange> {
        // A proposal never advances the high watermark, so no waiter needs waking.
        let mut replication = self.progress.replication.lock();
        if !replication.leads() {
            return None;
        }
        let requested = replication.pending_change().cloned();
        requested.or_else(|| replication.isr_change(clock::moment(), lag_ms, broker_epoch_of))
    }

    /// Whether this broker leads, and a live replica is outside the ISR or has yet to report its offset.
    fn awaits_follower(&self, is_alive: impl Fn(&BrokerId) -> bool) -> bool {
        let replication = self.progress.replication.lock();
        let Role { replicas, isr, .. } = replication.role();
        let is_missing = |replica| !isr.contains(replica) && is_alive(replica);
        replication.leads() && (replicas.iter().any(is_missing) || !replication.knows_high_watermark())
    }

    /// Whether this broker leads, and knows that `follower` has flushed everything.
    pub(crate) fn is_replicated_to(&self, follower: BrokerId) -> bool {
        self.progress.replication.lock().is_replicated_to(follower)
    }

    /// Whether this follower is throttled: it is out of sync, and the topic's config lists it.
    pub fn is_throttled_here(&self, me: BrokerId) -> bool {
        let names = self.config.read().follower_replication_throttled_replicas.contains(self.id, me);
        names && !self.progress.replication.lock().role().isr.contains(&me)
    }

    /// Whether this leader throttles its responses to `follower`.
    pub fn is_throttled_for(&self, me: BrokerId, follower: BrokerId) -> bool {
        let names = self.config.read().leader_replication_throttled_replicas.contains(self.id, me);
        names && !self.progress.replication.lock().role().isr.contains(&follower)
    }

    pub fn is_replicated(&self) -> bool {
        self.progress.replication.lock().role().replicas.len() > 1
    }

    pub fn role(&self) -> Role {
        self.progress.replication.lock().role().clone()
    }

    pub fn is_in_sync(&self) -> bool {
        self.progress.replication.lock().is_in_sync()
    }

    /// Notifies `watch` with `token` when the high watermark advances, or the log end if it `follows`.
    pub fn watch(&self, watch: &Arc<FetchWatch>, token: u32, follows: bool) {
        self.progress.waiters.watch(watch, token, follows);
    }

    /// Stops those notifications.
    pub fn unwatch(&self, watch: &Arc<FetchWatch>, token: u32) {
        self.progress.waiters.unwatch(watch, token);
    }

    /// Closes a replica that has left this broker, and wakes its waiting producers and fetches.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
        self.set_role(Role { leader: BrokerId::NONE, version: i32::MAX, ..self.role() });
        self.progress.waiters.fail(ErrorCode::NOT_LEADER_OR_FOLLOWER);
    }

    /// Whether the replica has left this broker. The table may have a new one under the same name.
    pub fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }
}

/// Compares a client's current leader epoch with ours.
fn check_epoch(ours: LeaderEpoch, current_epoch: LeaderEpoch) -> Result<(), ErrorCode> {
    match current_epoch {
        LeaderEpoch::NONE => Ok(()),
        _ if current_epoch < ours => Err(ErrorCode::FENCED_LEADER_EPOCH),
        _ if current_epoch > ours => Err(ErrorCode::UNKNOWN_LEADER_EPOCH),
        _ => Ok(()),
    }
}
