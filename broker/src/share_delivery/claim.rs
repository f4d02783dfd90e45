//! A *claim* is one share group's delivery state of one partition (Kafka's share partition), while this
//! broker leads the partition. Every change goes through [`SharePartitionClaim::change`], which queues the
//! write to the registry, sets the timer and wakes the fetches. A panic ends the claim, and a new claim is
//! loaded from the registry when it is next needed.
//!
//! The state is stored in one node of the registry. A claim numbers its writes of that node from 1, and such
//! a number is a *sequence*. An acknowledgement is confirmed only once its sequence is durable, so a claim
//! may end at any time: unwritten changes at worst cause records to be delivered again.
//!
//! Two leaders can't both confirm acknowledgements. Each write requires the node's last version, and the
//! first write, which *claims* the node, also requires the partition's leadership (see `store`). After a new
//! leader's first write or a reset of the offsets, this claim's next write therefore fails, which ends the
//! claim.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use loggos_control::quarantine::{CaughtPanic, Quarantine, QuarantineSubject};
use loggos_control::timers::Timers;
use loggos_protocol::ids::{GroupId, LeaderEpoch, Offset, ProducerId, Sequence, TopicPartition};
use loggos_protocol::kafka::ErrorCode;
use loggos_share::{
    AcknowledgeError, Acknowledgements, MemberId, Now, OFFSET_MAX, SharePartition, Tally, Uptime, Write,
};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout_at};

use super::account::{ShareGroupAccount, ShareStateMemory};
use super::close_counts::UnloadedCloseCounts;
use super::{ClaimKey, REPORT_INTERVAL, TICK, now};

use crate::partition::purgatory::FetchWatch;
use crate::partition::{HandoverHold, Partition};

/// How long an acknowledgement waits for the registry; less than the request timeout of clients.
const WRITE_TIMEOUT: Duration = Duration::from_secs(15);
/// The sequence number of a leader's first write to the share partition's registry node. That write fences
/// the earlier leaders.
const FIRST_WRITE: u64 = 1;
/// The retriable error for waiting requests when a share partition's in-memory state is dropped, and loading
/// it again from the registry may succeed.
pub(super) const LOST: ErrorCode = ErrorCode::NOT_LEADER_OR_FOLLOWER;

/// The error code and message for a share request, or for one of its partitions.
#[derive(Clone, Debug)]
pub struct ShareRequestError {
    pub code: ErrorCode,
    pub message: Option<String>,
}

impl ShareRequestError {
    pub fn new(code: ErrorCode, message: impl ToString) -> Self {
        Self { code, message: Some(message.to_string()) }
    }
}

impl From<ErrorCode> for ShareRequestError {
    fn from(code: ErrorCode) -> Self {
        Self { code, message: None }
    }
}

impl From<AcknowledgeError> for ShareRequestError {
    fn from(error: AcknowledgeError) -> Self {
        let code = match error {
            AcknowledgeError::NotHeld(_) | AcknowledgeError::RenewalDisabled => {
                ErrorCode::INVALID_RECORD_STATE
            }
            AcknowledgeError::TooManyWaiting => ErrorCode::THROTTLING_QUOTA_EXCEEDED,
            _ => ErrorCode::INVALID_REQUEST,
        };
        Self::new(code, error)
    }
}

/// The status of the attempts to write one share partition's failed records to the group's dead-letter topic.
#[derive(Default)]
pub(super) struct DeadLetterAttempts {
    pub error: Option<String>,
    pub is_running: bool,
    pub failed_at: Option<Instant>,
}

/// The write queue, timers and accounting that are common to all share partitions (claims) that this broker
/// leads.
pub(super) struct ClaimContext {
    /// The share partitions with changes to write to the registry. Each is queued at most once, which bounds
    /// the queue.
    pub writes: mpsc::UnboundedSender<Arc<SharePartitionClaim>>,
    pub timers: Timers<ClaimKey>,
    pub memory: ShareStateMemory,
    pub close_counts: UnloadedCloseCounts,
    pub quarantine: Arc<Quarantine>,
}

pub(super) fn subject(group: &GroupId, partition: &Partition) -> QuarantineSubject {
    QuarantineSubject::SharePartition(
        group.clone(),
        TopicPartition::new(partition.topic().clone(), partition.id()),
    )
}

/// A share session's reference to a share partition (`claim`), which keeps the partition's state loaded. An
/// idle state is unloaded some time after its last attachment is dropped.
pub(super) struct ClaimAttachment {
    pub claim: Arc<SharePartitionClaim>,
    /// The sequence number of the registry write that must succeed before the session acquires records. The
    /// write is conditional on the node's version, and so proves that the group's offsets were not reset
    /// while the group had no members, or was paused.
    pub sequence: u64,
}

impl Drop for ClaimAttachment {
    fn drop(&mut self) {
        self.claim.inner.lock().sessions -= 1;
        self.claim.schedule(REPORT_INTERVAL);
    }
}

#[derive(Default)]
struct Inner {
    /// The share partition's state, and the path of the registry node that stores it. `None` while the state
    /// is loading, and after it has been dropped.
    loaded: Option<(SharePartition, String)>,
    /// Whether this share partition is in [`ClaimContext::writes`], the queue for writes to the registry.
    is_queued: bool,
    /// Whether the timer is already set, so that the next change need not set it.
    is_scheduled: bool,
    reported_at: Option<Instant>,
    /// The size of this share partition's state in bytes, as last added to the broker's total in
    /// [`ClaimContext::memory`].
    memory: usize,
    sessions: usize,
    /// The sequence number of the last registry write that a session must wait for before it acquires
    /// records. The completion of a write up to this number wakes the fetches.
    awaited: u64,
    watches: Vec<Weak<FetchWatch>>,
    /// While set, delays a handover of the partition's leadership. Set while members of a key-ordered group
    /// hold records, or their acknowledgements aren't stored yet. A new leader would block those records'
    /// keys until the locks expire.
    handover_hold: Option<HandoverHold>,
}

/// One share group's delivery state of one partition, while this broker leads the partition.
pub struct SharePartitionClaim {
    pub(super) group: GroupId,
    pub partition: Arc<Partition>,
    /// The partition's leader epoch when this broker began to load the share partition.
    first_epoch: LeaderEpoch,
    pub(super) account: Arc<ShareGroupAccount>,
    /// The [`Uptime`] at which a member last fetched or acknowledged.
    used_at: AtomicI64,
    /// The version of the cluster metadata, combined with a bit for exceeding the memory budget, for which
    /// the group's configs were last applied to this share partition.
    pub(super) configured_at: AtomicU64,
    pub(super) letters: Mutex<DeadLetterAttempts>,
    /// The producer id with which this share partition writes to the dead-letter topic, and that producer's
    /// next sequence number. `None` while a batch is in flight, or if a new producer id is needed.
    pub(super) producer: Mutex<Option<(ProducerId, Sequence)>>,
    /// In a key-ordered group, a fetch holds this lock while it reads the keys of undelivered records from
    /// the log, so that concurrent fetches don't repeat that work.
    pub(super) key_reader: tokio::sync::Mutex<()>,
    inner: Mutex<Inner>,
    /// The sequence number of the last write of the state that the registry has confirmed, or 0 before the
    /// first. Becomes an error once the in-memory state is dropped.
    durable: watch::Sender<Result<u64, ErrorCode>>,
    queues: Arc<ClaimContext>,
}

impl SharePartitionClaim {
    pub(super) fn new(
        account: Arc<ShareGroupAccount>,
        partition: Arc<Partition>,
        first_epoch: LeaderEpoch,
        queues: Arc<ClaimContext>,
    ) -> Arc<Self> {
        Arc::new(Self {
            group: account.group.clone(),
            partition,
            first_epoch,
            account,
            used_at: AtomicI64::new(now().monotonic.0),
            configured_at: AtomicU64::new(0),
            letters: Mutex::default(),
            producer: Mutex::default(),
            key_reader: tokio::sync::Mutex::default(),
            inner: Mutex::default(),
            durable: watch::Sender::new(Ok(0)),
            queues,
        })
    }

    /// Runs `work` under the share partition's lock. If `work` panics, the in-memory state is dropped before
    /// the lock is released, so that a half-changed state is never written to the registry or used for
    /// delivery.
    fn step<T>(&self, work: impl FnOnce(&mut Inner) -> T) -> Result<T, ErrorCode> {
        let inner = &mut *self.inner.lock();
        match self.queues.quarantine.catch(|| work(inner)) {
            Ok(result) => Ok(result),
            Err(CaughtPanic) => {
                self.end_after_panic(inner);
                Err(LOST)
            }
        }
    }

    /// Runs a background task's `work` without this share partition's lock, and catches a panic. After a
    /// panic the in-memory state is dropped, to be loaded again from the registry.
    pub(super) fn contain(&self, work: impl FnOnce()) {
        if self.queues.quarantine.catch(work).is_err() {
            self.end_after_panic(&mut self.inner.lock());
        }
    }

    fn end_after_panic(&self, inner: &mut Inner) {
        self.queues
            .quarantine
            .record_panic(&subject(&self.group, &self.partition), Instant::now().into_std());
        self.drop_state(inner, LOST);
    }

    /// Runs `change` on the share partition's state, under its lock, so `change` must not block on disk I/O.
    /// Then queues a registry write, sets the timer and wakes waiting fetches, as far as needed.
    ///
    /// # Errors
    /// The reason why the state was dropped, or `INVALID_RECORD_STATE` while the state is loading.
    pub(super) fn change<T>(
        self: &Arc<Self>,
        change: impl FnOnce(&mut SharePartition) -> T,
    ) -> Result<T, ErrorCode> {
        self.step(|inner| self.change_locked(inner, change))?
    }

    fn change_locked<T>(
        self: &Arc<Self>,
        inner: &mut Inner,
        change: impl FnOnce(&mut SharePartition) -> T,
    ) -> Result<T, ErrorCode> {
        let Some((state, _)) = &mut inner.loaded else {
            return Err(self.durable().err().unwrap_or(ErrorCode::INVALID_RECORD_STATE));
        };

        // Wake the waiting fetches if the change lowers the first offset that can be acquired: a record was
        // released, a key is no longer locked, or the number of records in flight has fallen below its limit.
        let first_wanted = |state: &SharePartition| state.first_wanted().unwrap_or(OFFSET_MAX);
        let wanted_before = first_wanted(state);
        let result = change(state);
        let has_more_to_acquire = first_wanted(state) < wanted_before;

        if state.can_write() && !inner.is_queued {
            inner.is_queued = true;
            // The receiver is gone only at shutdown.
            let _ = self.queues.writes.send(Arc::clone(self));
        }

        if !state.awaits_acknowledgements() {
            inner.handover_hold = None;
        } else if inner.handover_hold.is_none() {
            inner.handover_hold = Some(self.partition.leader.hold_handover());
        }

        // Set the timer if there are records in flight, whose locks must expire, or counts of record outcomes
        // (`tally`) to report. Only records in flight take memory, so `memory > 0` tests for them.
        let memory = state.memory();
        let needs_timer = memory > 0 || state.tally != Tally::default();
        if needs_timer && !inner.is_scheduled {
            inner.is_scheduled = true;
            self.schedule(TICK);
        }
        if memory != inner.memory {
            let before = std::mem::replace(&mut inner.memory, memory);
            self.queues.memory.resize(&self.account, before, memory);
        }

        if has_more_to_acquire {
            inner.wake();
        }
        Ok(result)
    }

    pub(super) fn touch(&self, now: Now) {
        self.used_at.store(now.monotonic.0, Ordering::Relaxed);
    }

    pub(super) fn used_at(&self) -> Uptime {
        Uptime(self.used_at.load(Ordering::Relaxed))
    }

    fn key(&self) -> ClaimKey {
        (self.group.clone(), (self.partition.topic_id(), self.partition.id()))
    }

    pub(super) fn schedule(&self, delay: Duration) {
        self.queues.timers.schedule(&self.key(), delay);
    }

    /// Runs `work` when this share partition's timer fires, and then sets the timer for whatever is due next.
    /// Meanwhile `is_scheduled` is true, so that the changes that `work` makes don't set the timer
    /// themselves.
    pub(super) fn on_timer(self: &Arc<Self>, work: impl FnOnce()) {
        self.inner.lock().is_scheduled = true;
        work();
        if self.inner.lock().reported_at.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL) {
            self.report();
        }

        let inner = &mut *self.inner.lock();
        inner.is_scheduled = false;
        let state = inner.loaded.as_ref().map(|(state, _)| state);
        let is_unreported = state.is_some_and(|state| state.tally != Tally::default());
        // Set the timer for the earliest of: the expiry of a record lock or of a retry back-off, a retry of
        // writing dead letters, the report of record counts, and the unloading of a share partition without
        // sessions.
        let delays = [
            state
                .and_then(|state| state.next_expiry_ms(now()))
                .map(|ms| Duration::from_millis(ms.unsigned_abs())),
            state.is_some_and(|state| state.status().archiving > 0).then_some(REPORT_INTERVAL),
            (is_unreported || inner.sessions == 0).then_some(REPORT_INTERVAL),
        ];
        if let Some(delay) = delays.into_iter().flatten().min() {
            self.schedule(delay.max(TICK));
        }
    }

    /// Expires the record locks and retry back-offs that are due, and moves the share partition's start
    /// offset past the records that retention has deleted.
    pub(super) fn advance(self: &Arc<Self>) {
        let log_start = self.log_start();
        let _ = self.change(|state| {
            state.advance(now());
            if let Some(start) = log_start.filter(|start| state.start() < *start) {
                state.retain_from(start);
            }
        });
    }

    /// Applies a member's acknowledgements in memory. Returns the sequence number of the registry write that
    /// must be durable before the client is told that they succeeded.
    pub fn acknowledge(
        self: &Arc<Self>,
        member: &MemberId,
        acknowledgements: &Acknowledgements,
    ) -> Result<u64, ShareRequestError> {
        let now = now();
        self.touch(now);
        let applied = self.change(|state| {
            state.advance(now);
            let sequence = state.acknowledge(member, acknowledgements, now);
            self.queues.quarantine.fail_point("share-acknowledge");
            sequence
        });
        Ok(applied??)
    }

    /// Makes the already finished records in `ranges` available for another delivery, and waits until the
    /// registry has stored that change. The timeout counts from `arrived`, when the request came in.
    pub async fn redrive(
        self: &Arc<Self>,
        ranges: &Acknowledgements,
        arrived: Instant,
    ) -> Result<(), ShareRequestError> {
        self.wait_until_durable(FIRST_WRITE, arrived).await?;
        let log_start = self.log_start().ok_or(LOST)?;
        if let Some(first) = ranges.ranges().next().filter(|first| first.start < log_start) {
            let message = format!("offset {} is deleted; the log starts at {log_start}", first.start);
            return Err(ShareRequestError::new(ErrorCode::OFFSET_OUT_OF_RANGE, message));
        }

        if let Some(first) = ranges.ranges().next() {
            // First tell retention to keep the records from this offset on. For a group that holds back
            // retention, it may still be using the group's earlier, higher start offset, and would delete the
            // reopened records.
            self.partition.retention.extend_holds(first.start);
        }
        let sequence = self.change(|state| state.redrive(ranges, now()))??;
        Ok(self.wait_until_durable(sequence, arrived).await?)
    }

    /// Waits until the registry has stored this share partition's write number `sequence`. Fails if the
    /// in-memory state is dropped first, or `WRITE_TIMEOUT` after the request `arrived`.
    pub async fn wait_until_durable(&self, sequence: u64, arrived: Instant) -> Result<(), ErrorCode> {
        let mut durable = self.durable.subscribe();
        let is_decided = |durable: &Result<u64, ErrorCode>| !matches!(durable, Ok(last) if *last < sequence);
        match timeout_at(arrived + WRITE_TIMEOUT, durable.wait_for(is_decided)).await {
            Ok(Ok(durable)) => durable.map(drop),
            _ => Err(ErrorCode::REQUEST_TIMED_OUT),
        }
    }

    pub fn durable(&self) -> Result<u64, ErrorCode> {
        *self.durable.borrow()
    }

    /// The number of share sessions that fetch from this share partition.
    pub(super) fn sessions(&self) -> usize {
        self.inner.lock().sessions
    }

    /// Registers a share session as a user of this share partition. `watch` wakes the session's waiting fetch
    /// when records become available.
    pub(super) fn attach(self: Arc<Self>, watch: &Arc<FetchWatch>) -> ClaimAttachment {
        let mut inner = self.inner.lock();
        inner.sessions += 1;
        let watch = Arc::downgrade(watch);
        inner.watches.retain(|known| known.strong_count() > 0 && !known.ptr_eq(&watch));
        inner.watches.push(watch);
        drop(inner);

        let rechecked = self.step(|inner| {
            let sequence = inner.loaded.as_mut().map_or(FIRST_WRITE, |(state, _)| state.recheck());
            inner.awaited = inner.awaited.max(sequence);
            sequence
        });
        // `recheck` has requested a registry write, to detect a reset of the group's offsets. `change` queues
        // any requested write, so call it with an empty closure.
        let _ = self.change(|_| ());
        // `rechecked` is an error if the state was dropped after a panic. `u64::MAX` is then a write that
        // never completes, so the session acquires nothing from this state.
        ClaimAttachment { claim: self, sequence: rechecked.unwrap_or(u64::MAX) }
    }

    /// Puts the share partition into service with `state`, which was loaded from the registry node at `path`.
    pub(super) fn activate(self: &Arc<Self>, mut state: SharePartition, path: String) {
        if let Some(counts) = self.queues.close_counts.take(&self.key()) {
            state.restore_close_counts(counts);
        }

        let mut inner = self.inner.lock();
        if self.has_ended() {
            return;
        }

        inner.awaited = state.durable() + 1;
        inner.loaded = Some((state, path));
        drop(inner);
        // Queue the first registry write, which fences earlier leaders. `change` queues any write that is
        // due, so call it with an empty closure.
        let _ = self.change(|_| ());
    }

    /// Takes the share partition's next write to the registry, with the path of its node. First logs and
    /// counts any records that were given up unprocessed, so that a crash after the write can't leave that
    /// loss unreported.
    pub fn take_write(&self) -> Option<(Write, String)> {
        let taken = self.step(|inner| {
            inner.is_queued = false;
            let (state, path) = inner.loaded.as_mut()?;
            if state.tally.lost() > 0 {
                self.account.record(&self.partition, &std::mem::take(&mut state.tally));
            }
            Some((state.take_write()?, path.clone()))
        });
        taken.ok().flatten()
    }

    /// Records that the registry has stored this share partition's write number `sequence`. The
    /// acknowledgements in that write can now be confirmed to the clients.
    pub fn written(self: &Arc<Self>, sequence: u64) {
        let confirmed = self.change(|state| {
            state.written(sequence);
            // Notify the waiters inside `change`, which holds the lock and runs only while the state is
            // loaded. Otherwise this could overwrite the error that a concurrent `end` has just published.
            let _ = self.durable.send_replace(Ok(sequence));
        });
        if confirmed.is_ok() {
            let mut inner = self.inner.lock();
            if sequence <= inner.awaited {
                inner.wake();
            }
        }
    }

    /// Takes this share partition out of service: drops its in-memory state, and fails the waiting
    /// acknowledgements with `code`.
    pub fn end(self: &Arc<Self>, code: ErrorCode) {
        if !self.is_current() {
            self.count_locks_left_behind();
        }
        self.report();
        if let Ok(Some(counts)) = self.change(|state| state.close_counts()) {
            self.queues.close_counts.keep(self.key(), counts);
        }
        self.drop_state(&mut self.inner.lock(), code);
    }

    fn drop_state(&self, inner: &mut Inner, code: ErrorCode) {
        let _ = self.durable.send_replace(Err(code));
        inner.loaded = None;
        inner.handover_hold = None;
        inner.wake();
        self.queues.memory.resize(&self.account, std::mem::take(&mut inner.memory), 0);
        self.schedule(TICK);
    }

    /// For a key-ordered group, counts the locks on redelivered records that members still hold when this
    /// broker stops leading. Those can break the key order, and the next leader can't report them, since it
    /// takes them for retry back-offs.
    pub(super) fn count_locks_left_behind(self: &Arc<Self>) {
        // `change` fails only if the state isn't loaded, and then there are no locks to count.
        let _ = self.change(SharePartition::count_locks_left_behind);
    }

    /// Adds the record outcomes (accepted, released and so on) that this share partition has counted since
    /// the last call to the group's totals.
    pub(super) fn report(self: &Arc<Self>) {
        if let Ok(tally) = self.change(|state| std::mem::take(&mut state.tally))
            && tally != Tally::default()
        {
            self.inner.lock().reported_at = Some(Instant::now());
            self.account.record(&self.partition, &tally);
        }
    }

    /// Whether the state is loaded, and delivers each key's records in order.
    pub(super) fn is_ordered(&self) -> bool {
        self.inner.lock().loaded.as_ref().is_some_and(|(state, _)| state.policy().is_ordered)
    }

    pub(super) fn awaits_acknowledgements(&self) -> bool {
        self.inner.lock().handover_hold.is_some()
    }

    pub(super) fn wake_fetches(&self) {
        self.inner.lock().wake();
    }

    pub(super) fn has_ended(&self) -> bool {
        self.durable().is_err()
    }

    /// Whether this broker has led the partition without interruption since it began to load this share
    /// partition. The leader epoch may have risen meanwhile, as in a reassignment.
    pub(super) fn is_current(&self) -> bool {
        self.partition.leader.epoch_if_led_since(self.first_epoch).is_some()
    }

    /// The leader epoch to use for this share partition's reads and writes. That is the current epoch if this
    /// broker has led ever since loading the state. Otherwise it is the outdated epoch from that time, so
    /// that epoch checks fail.
    pub fn epoch(&self) -> LeaderEpoch {
        self.partition.leader.epoch_if_led_since(self.first_epoch).unwrap_or(self.first_epoch)
    }

    /// The partition's log start offset, or `None` unless this broker is serving as the leader. Only the
    /// leader knows the true offset: another replica's local log may start later than the records in remote
    /// storage.
    pub(super) fn log_start(&self) -> Option<Offset> {
        let epoch = self.partition.leader.check_committed(self.epoch()).ok()?;
        let log_start = self.partition.log_start();
        // Check the leadership again, since it may have ended while the log start offset was read.
        self.partition.leader.check_committed(epoch).ok()?;
        Some(log_start)
    }

    /// Whether the share partition has no locked record, no record waiting for its dead letter to be written,
    /// and no change that the registry lacks. False while the state is loading.
    pub(super) fn is_idle(&self) -> bool {
        self.inner.lock().loaded.as_ref().map_or_else(|| self.has_ended(), |(state, _)| state.is_idle())
    }
}

impl Drop for SharePartitionClaim {
    fn drop(&mut self) {
        self.queues.memory.resize(&self.account, self.inner.get_mut().memory, 0);
    }
}

impl Inner {
    /// Wakes the waiting fetches of all attached share sessions. The argument of `advanced` would identify
    /// the partition, but is always 0, since a woken share fetch checks all its partitions.
    fn wake(&mut self) {
        self.watches.retain(|watch| {
            let Some(watch) = watch.upgrade() else { return false };
            watch.advanced(0);
            true
        });
    }
}
