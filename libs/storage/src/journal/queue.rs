//! The appends that wait, and the groups in flight. Groups finish in any order, and are acknowledged in the
//! order in which they began.
//!
//! The queue is *starved* once a group has found no room. Ordinary appends then wait until old entries are
//! released. A *change* is an append with a `Claim`. Its caller holds locks that the release may need, so it
//! must never wait: it is tried with the room that it claims, or refused before any of it is written.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use loggos_sync::{Condvar, Instant, Mutex, MutexGuard, unlocked};

use super::pacing::Pacing;
use super::throttle::Ring;
use super::{Append, Completion, JournalError, Lsn, Observer};

/// A queue that a burst has grown shrinks to so many appends.
const APPENDS_KEPT: usize = 1024;
/// The most buffers of written runs that wait to be reused.
const SPARE_RUNS_MAX: usize = 8;

/// The room that a [change](super::Journal::change) may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claim {
    /// What any append may take.
    Ordinary,
    /// Also the reserve at the end of the current file, and that of the disk.
    Reserve,
    /// The reserves, and as many files beyond the ring's size as it and the appends before it need. It is for
    /// the caller that would otherwise have to release.
    Unbounded,
}

/// Where a [change](super::Journal::change) joins the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// After all earlier appends. It is refused if those have to wait for room.
    Last,
    /// Before the appends that are not being written yet. Its replay must not depend on them.
    First,
}

/// The state shared by the handle and the writers.
#[derive(Default)]
pub(super) struct Shared {
    pub queue: Mutex<Queue>,
    /// Wakes a thread when a group may begin, and all of them at the close.
    pub work: Condvar,
    /// Wakes the threads that wait for space.
    pub space: Condvar,
    pub pending_bytes_max: usize,
    /// The size of a ring; `u64::MAX` for a chain.
    pub capacity_bytes: Arc<AtomicU64>,
    pub over_capacity: AtomicBool,
    pub observer: OnceLock<Observer>,
}

#[derive(Default)]
pub(super) struct Queue {
    pub appends: VecDeque<Append>,
    /// Empty runs for the next cumulative appends.
    pub spare_runs: Vec<Append>,
    /// Whether all waiting appends have deferred their wake-up.
    pub is_wakeup_deferred: bool,
    /// The bytes of all appends that are not acknowledged.
    pub bytes: usize,
    /// The groups that have begun and are not acknowledged, oldest first.
    in_flight: VecDeque<InFlight>,
    /// The ticket of the oldest group in flight.
    first_ticket: u64,
    /// The group that holds back later ones: until it has its position, and if it must be written alone,
    /// until it is acknowledged.
    pub barrier: Option<u64>,
    is_acknowledging: bool,
    pub pacing: Pacing,
    pub last_begun: Option<Instant>,
    /// No group begins before this, because the ring is filling.
    pub throttled_until: Option<Instant>,
    /// Whether a thread waits for the next interval, and needs no wake-up.
    pub has_timer: bool,
    /// Everything before it may be overwritten.
    pub released: Lsn,
    /// As [`Ring::release_in`].
    pub release_in: Duration,
    pub durable_end: Lsn,
    /// Whether appends have found no room, and none has been written since.
    pub is_starved: bool,
    /// The threads that wait for a release, or for space on the disk.
    pub space_waiters: usize,
    pub closed: bool,
    pub failed: Option<JournalError>,
    pub capacity_waiters: Vec<Box<dyn FnOnce() + Send>>,
}

#[derive(Default)]
struct InFlight {
    /// `None` until its write has returned.
    finished: Option<(Vec<Append>, Result<Lsn, JournalError>)>,
    /// The failure of an earlier group, after which a replay doesn't reach this one.
    earlier_failure: Option<JournalError>,
}

/// Appends that share a write.
pub(super) struct Group {
    pub ticket: u64,
    /// How many earlier groups were unacknowledged when it began.
    pub in_flight: usize,
    pub appends: Vec<Append>,
    /// The claim of a change that is tried alone, because the appends around it have no room.
    pub claim: Option<Claim>,
    /// Whether a change that claims [`Claim::Unbounded`] is in it or after it.
    pub exceeds_ring: bool,
    /// Whether the next append of the queue did not fit.
    pub is_full: bool,
}

impl Queue {
    pub(super) fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// Why the journal takes no more appends, if so.
    #[inline]
    pub(super) fn end(&self) -> Option<JournalError> {
        match &self.failed {
            Some(error) => Some(error.clone()),
            None if self.closed => Some(JournalError::Closed),
            None => None,
        }
    }

    /// Whether no waiting append has woken a thread, so that the next append must.
    #[inline]
    pub(super) fn awaits_wakeup(&self) -> bool {
        self.appends.is_empty() || self.is_wakeup_deferred
    }

    /// Whether a group can begin, if `depth` may be in flight.
    #[inline]
    pub(super) fn can_begin(&self, depth: usize) -> bool {
        !self.appends.is_empty() && self.barrier.is_none() && self.in_flight.len() < depth
    }

    /// Whether a group can begin, and no thread would notice that by itself.
    #[inline]
    pub(super) fn needs_thread(&self) -> bool {
        self.can_begin(self.pacing.depth()) && (!self.has_timer || self.in_flight.is_empty())
    }

    /// Begins a group with the appends that fit into `capacity` bytes, and at least one.
    pub(super) fn begin(&mut self, capacity: usize) -> Group {
        assert!(self.barrier.is_none(), "groups get their positions one at a time");
        assert!(!self.appends.is_empty(), "a group has an append");

        let is_unbounded = |append: &Append| append.claim == Some(Claim::Unbounded);
        let exceeds_ring = self.is_starved && self.appends.iter().any(is_unbounded);
        let claim = if self.is_starved { self.appends[0].claim } else { None };

        let mut appends = Vec::with_capacity(self.appends.len().min(APPENDS_KEPT));
        let mut bytes = 0;
        while let Some(append) =
            self.appends.pop_front_if(|append| bytes == 0 || bytes + append.bytes() <= capacity)
        {
            bytes += append.bytes();
            appends.push(append);
            if claim.is_some() {
                break;
            }
        }

        self.is_wakeup_deferred = false;
        if self.appends.is_empty() {
            self.appends.shrink_to(APPENDS_KEPT);
        }

        assert!(bytes <= self.bytes, "an append is pending until it is acknowledged");
        let is_full = self.appends.front().is_some_and(|next| bytes + next.bytes() > capacity);
        let in_flight = self.in_flight.len();
        let ticket = self.first_ticket + in_flight as u64;
        self.in_flight.push_back(InFlight::default());
        self.barrier = Some(ticket);
        Group { ticket, in_flight, appends, claim, exceeds_ring, is_full }
    }

    /// Notes that `group` has its position. Unless it must be written alone, the next one can begin.
    pub(super) fn placed(&mut self, group: &Group, is_alone: bool) {
        assert_eq!(self.barrier, Some(group.ticket), "a group lifts only its own barrier");
        if !is_alone {
            self.barrier = None;
        }
        if group.claim.is_none() || self.appends.is_empty() {
            self.is_starved = false;
        }
    }

    /// Takes back a group that has found no room, and refuses the changes that would have to wait. Returns
    /// whether the next attempt has to wait for room; no change is queued then.
    pub(super) fn starve(&mut self, mut group: Group) -> bool {
        // The first failure only makes the next attempt use the claims.
        let was_starved = std::mem::replace(&mut self.is_starved, true);
        let had_claim = group.claim.is_some();
        let has_exceeded_ring = group.exceeds_ring;

        // A group with a claim is a single change, which has now failed with all the room that it may take.
        if had_claim {
            self.refuse(group.appends.remove(0));
        }
        self.put_back(group);

        let is_change_next = self.appends.front().is_some_and(|next| next.claim.is_some());
        let can_exceed_ring =
            !has_exceeded_ring && self.appends.iter().any(|append| append.claim == Some(Claim::Unbounded));
        let must_wait = was_starved && !had_claim && !is_change_next && !can_exceed_ring;
        if must_wait {
            self.refuse_changes();
        }
        self.is_starved = !self.appends.is_empty();
        must_wait
    }

    /// Refuses all changes that have no position yet.
    pub(super) fn refuse_changes(&mut self) {
        for append in std::mem::take(&mut self.appends) {
            if append.claim.is_some() {
                self.refuse(append);
            } else {
                self.appends.push_back(append);
            }
        }
    }

    /// The callback of a change only wakes its caller, so it can run under the queue's lock.
    fn refuse(&mut self, change: Append) {
        self.bytes -= change.bytes();
        change.complete(&Err(JournalError::NoRoom));
    }

    /// Undoes the last [`Queue::begin`].
    fn put_back(&mut self, group: Group) {
        assert_eq!(self.barrier.take(), Some(group.ticket), "no later group has begun");
        self.in_flight.pop_back();

        // Changes that have gone first meanwhile stay ahead of the group.
        let ahead = self.appends.iter().take_while(|append| append.order == Order::First).count();
        for append in group.appends.into_iter().rev() {
            self.appends.insert(ahead, append);
        }
    }

    fn finish(&mut self, group: Group, result: Result<Lsn, JournalError>) {
        assert!(group.ticket >= self.first_ticket, "a group is acknowledged after its write");
        let index = (group.ticket - self.first_ticket) as usize;
        assert!(self.in_flight[index].finished.is_none(), "a group finishes once");

        if let Err(error) = &result {
            // The file's state after a failed write is unknown, so the journal never writes again.
            self.failed.get_or_insert_with(|| error.clone());
            for later in self.in_flight.range_mut(index + 1..) {
                later.earlier_failure = Some(error.clone());
            }

            // The waiting appends fail too, as one more group, so that their callbacks keep their order.
            let finished = Some((self.appends.drain(..).collect(), result.clone()));
            self.in_flight.push_back(InFlight { finished, earlier_failure: None });
        }

        self.in_flight[index].finished = Some((group.appends, result));
    }

    /// Takes the oldest group, if it has finished.
    fn take_finished(&mut self) -> Option<(Vec<Append>, Result<Lsn, JournalError>)> {
        let oldest = self.in_flight.pop_front_if(|oldest| oldest.finished.is_some())?;
        let (appends, result) = oldest.finished?;
        let result = oldest.earlier_failure.map_or(result, Err);

        if self.barrier == Some(self.first_ticket) {
            self.barrier = None;
        }
        self.first_ticket += 1;
        self.bytes -= appends.iter().map(Append::bytes).sum::<usize>();

        if let Ok(end) = result {
            debug_assert!(end.group > self.durable_end.group, "groups are acknowledged in order");
            debug_assert!(end.position > self.durable_end.position, "the durable end only advances");
            self.durable_end = end;
        }

        assert!(self.bytes == 0 || self.in_flight() + self.appends.len() > 0, "no pending byte leaks");
        Some((appends, result))
    }
}

impl Shared {
    pub(super) fn ring(&self, queue: &Queue) -> Ring {
        let bytes = queue.durable_end.position.saturating_sub(queue.released.position);
        let capacity_bytes = self.capacity_bytes.load(Ordering::Relaxed);
        let used = bytes as f64 / capacity_bytes as f64;
        Ring { capacity_bytes, used, release_in: queue.release_in }
    }

    /// Notes a group's result, and runs the callbacks that are due unless another thread is doing that.
    ///
    /// A replay ends at the first torn group, so a group's own write does not make it safe. It is
    /// acknowledged only once it is the oldest in flight, and fails if an earlier one has failed. One thread
    /// at a time runs callbacks, which keeps their order although the lock is released meanwhile.
    pub(super) fn finish(
        &self,
        queue: &mut MutexGuard<'_, Queue>,
        group: Group,
        result: Result<Lsn, JournalError>,
    ) {
        queue.finish(group, result);
        if queue.is_acknowledging {
            return;
        }
        queue.is_acknowledging = true;

        while let Some((mut appends, result)) = queue.take_finished() {
            let over_capacity = queue.bytes > self.pending_bytes_max && queue.failed.is_none();
            self.over_capacity.store(over_capacity, Ordering::Relaxed);
            let waiters =
                if over_capacity { Vec::new() } else { std::mem::take(&mut queue.capacity_waiters) };

            let mut emptied = unlocked(queue, || {
                // Among neighbouring cumulative appends, the newest is reported first.
                for runs in appends.split_mut(|append| matches!(append.done, Completion::Callback(_))) {
                    runs.reverse();
                }
                let emptied: Vec<_> = appends.into_iter().filter_map(|one| one.complete(&result)).collect();
                for wake in waiters {
                    wake();
                }
                emptied
            });

            emptied.truncate(SPARE_RUNS_MAX - queue.spare_runs.len());
            queue.spare_runs.append(&mut emptied);
        }
        queue.is_acknowledging = false;
    }
}
