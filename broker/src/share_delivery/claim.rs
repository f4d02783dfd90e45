//! A *claim* is one share group's delivery state of one partition (Kafka's share partition), while this
//! broker leads the partition. Every change goes through [`SharePartitionClaim::change`], which queues the
//! write, sets the timer and wakes the fetches. A panic ends the claim, and the next fetch or sweep loads a
//! new claim from the registry.
//!
//! The state is stored in one node of the registry. A claim numbers its writes of that node from 1, and such
//! a number is a *sequence*. An acknowledgement is confirmed only once its sequence is durable, so a claim
//! may end at any time: unwritten changes at worst cause records to be delivered again.
//!
//! Two leaders can't both confirm. Each write requires the node's last version, and the first write, which
//! *claims* the node, also requires the partition's leadership (see `store`). After a new leader's first
//! write or a reset of the offsets, this claim's next write therefore fails, which ends the claim.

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
/// The sequence of the write that claims the node.
const FIRST_WRITE: u64 = 1;
/// The retriable error with which a claim ends if a new claim is worth trying.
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

/// The state of a claim's attempts to write records to the group's dead-letter topic.
#[derive(Default)]
pub(super) struct DeadLetterAttempts {
    pub error: Option<String>,
    pub is_running: bool,
    pub failed_at: Option<Instant>,
}

/// The write queue, timers and accounting that all claims of a broker share.
pub(super) struct ClaimContext {
    /// The queue of claims with a pending write. A claim is queued at most once.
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

/// A share session's use of a claim. An idle claim is removed some time after its last attachment is dropped.
pub(super) struct ClaimAttachment {
    pub claim: Arc<SharePartitionClaim>,
    /// The write that must be durable before the session acquires records. That write proves that the group's
    /// offsets were not reset while the group had no members, or was paused.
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
    /// The share partition's state and its node's path; `None` while loading, and after the claim has ended.
    loaded: Option<(SharePartition, String)>,
    /// Whether the claim is in [`ClaimContext::writes`].
    is_queued: bool,
    /// Whether the timer is already set, so that the next change need not set it.
    is_scheduled: bool,
    reported_at: Option<Instant>,
    /// The bytes that this claim contributes to [`ClaimContext::memory`].
    memory: usize,
    sessions: usize,
    /// The highest write sequence that a session waits for.
    awaited: u64,
    watches: Vec<Weak<FetchWatch>>,
    /// Delays a leadership handover while the state awaits acknowledgements that a change of leader would
    /// lose.
    handover_hold: Option<HandoverHold>,
}

/// One share group's delivery state of one partition, while this broker leads the partition.
pub struct SharePartitionClaim {
    pub(super) group: GroupId,
    pub partition: Arc<Partition>,
    /// The leader epoch in which the claim began.
    first_epoch: LeaderEpoch,
    pub(super) account: Arc<ShareGroupAccount>,
    /// The [`Uptime`] at which a member last fetched or acknowledged.
    used_at: AtomicI64,
    /// The version of the settings from which the claim's policy was built.
    pub(super) configured_at: AtomicU64,
    pub(super) letters: Mutex<DeadLetterAttempts>,
    /// The producer id for the claim's dead letters, and that producer's next sequence; `None` while a batch
    /// is pending.
    pub(super) producer: Mutex<Option<(ProducerId, Sequence)>>,
    /// Held by the only fetch that may read keys ahead at a time.
    pub(super) key_reader: tokio::sync::Mutex<()>,
    inner: Mutex<Inner>,
    /// The last durable sequence, which is 0 until the node is claimed; or the error with which the claim has
    /// ended.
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

    /// Runs `work` under the claim's lock. A panic ends the claim before the lock is released, so a
    /// half-changed state is never written or delivered from.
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

    /// Runs a background task's `work` for this claim, without the claim's lock. A panic ends the claim.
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

    /// Runs `change` on the state. `change` must not wait for the disk.
    ///
    /// # Errors
    /// The error with which the claim has ended, or `INVALID_RECORD_STATE` while the claim loads.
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

        // Wake the waiting fetches if the first acquirable offset falls: a record was released, a key became
        // free, or a full window has room again.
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

        // Only unfinished records take memory. The timer expires their locks, and reports the tally.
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

    /// Runs the timer's `work`, whose own changes don't set the timer, and then sets the timer for the next
    /// due task.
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
        // The timer is needed to expire a lock or a back-off, to retry dead letters, to report the tally, and
        // to remove a claim without sessions.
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

    /// Expires locks and back-offs, and finishes the records that retention has deleted.
    pub(super) fn advance(self: &Arc<Self>) {
        let log_start = self.log_start();
        let _ = self.change(|state| {
            state.advance(now());
            if let Some(start) = log_start.filter(|start| state.start() < *start) {
                state.retain_from(start);
            }
        });
    }

    /// Applies acknowledgements, and returns the sequence that must be durable before they are confirmed.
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

    /// Reopens finished offsets for another delivery, and waits until the change is durable.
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
            // Extend the holds first, because retention may be using a start offset from before the redrive.
            self.partition.retention.extend_holds(first.start);
        }
        let sequence = self.change(|state| state.redrive(ranges, now()))??;
        Ok(self.wait_until_durable(sequence, arrived).await?)
    }

    /// Waits until the write `sequence` is durable. Fails if the claim ends, or `WRITE_TIMEOUT` after the
    /// request `arrived`.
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

    /// The number of share sessions that use this claim.
    pub(super) fn sessions(&self) -> usize {
        self.inner.lock().sessions
    }

    /// Attaches a share session to this claim, and registers the session's `watch` for wake-ups.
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
        // An empty change queues the write that `recheck` has made due.
        let _ = self.change(|_| ());
        // Nothing becomes durable in a claim that has ended.
        ClaimAttachment { claim: self, sequence: rechecked.unwrap_or(u64::MAX) }
    }

    /// Installs the state that was loaded from the node at `path`.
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
        // An empty change queues the first write.
        let _ = self.change(|_| ());
    }

    /// The next write, and the path of its node. Lost records are reported before the write, so that no crash
    /// hides a loss.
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

    /// Records that the registry has stored the write `sequence`, which confirms that write's
    /// acknowledgements.
    pub fn written(self: &Arc<Self>, sequence: u64) {
        let confirmed = self.change(|state| {
            state.written(sequence);
            // Publish under the lock, so as not to overwrite the error of a claim that has just ended.
            let _ = self.durable.send_replace(Ok(sequence));
        });
        if confirmed.is_ok() {
            let mut inner = self.inner.lock();
            if sequence <= inner.awaited {
                inner.wake();
            }
        }
    }

    /// Ends the claim: drops the state, and fails the waiting acknowledgements with `code`.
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

    /// Counts the locks that are still held when this broker stops leading, since the next leader can't
    /// report them.
    pub(super) fn count_locks_left_behind(self: &Arc<Self>) {
        // A claim without a state has no locks.
        let _ = self.change(SharePartition::count_locks_left_behind);
    }

    /// Adds the state's tally since the last call to the group's counts.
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

    /// Whether this broker has led ever since the claim began. The leader epoch may have risen meanwhile, as
    /// in a reassignment.
    pub(super) fn is_current(&self) -> bool {
        self.partition.leader.epoch_if_led_since(self.first_epoch).is_some()
    }

    /// The leader epoch in which the claim acts: the current epoch if the claim is current, and otherwise an
    /// outdated epoch.
    pub fn epoch(&self) -> LeaderEpoch {
        self.partition.leader.epoch_if_led_since(self.first_epoch).unwrap_or(self.first_epoch)
    }

    /// The partition's log start offset. Only a serving leader knows the offset, since another replica's log
    /// may start after records that remote storage has.
    pub(super) fn log_start(&self) -> Option<Offset> {
        let epoch = self.partition.leader.check_committed(self.epoch()).ok()?;
        let log_start = self.partition.log_start();
        // The leadership may have ended during the read.
        self.partition.leader.check_committed(epoch).ok()?;
        Some(log_start)
    }

    /// Whether nothing is locked, archiving or unwritten.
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
    /// Wakes the sessions' fetches. A woken fetch checks all its partitions, so the watch's token doesn't
    /// matter.
    fn wake(&mut self) {
        self.watches.retain(|watch| {
            let Some(watch) = watch.upgrade() else { return false };
            watch.advanced(0);
            true
        });
    }
}
