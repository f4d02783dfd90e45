//! The bytes that requests hold. As in Kafka (KIP-72), a request of any size is admitted while some of the
//! budget is left, so a large one neither starves nor holds up the queue.

use std::collections::VecDeque;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

loggos_metrics::declare! {
    USED_BYTES: Gauge(Bytes) = "loggos_request_budget_used_bytes",
        "The part of queued.max.request.bytes that requests hold";
    WAITS_TOTAL: Counter(Count) = "loggos_request_budget_waits_total",
        "Requests that had to wait for queued.max.request.bytes";
}

/// The default on a small machine. A larger one has a window.
const DEFAULT_BYTES: usize = 32 << 20;
/// A lane may always use one part in so many of the limit.
const GUARANTEED_PART: usize = 8;
/// Permits may move into a lane until it holds so many times the limit.
const MOVED_LIMITS_MAX: usize = 2;
/// Four batches of Java's default `batch.size`.
const SHORT_PRODUCE_BYTES: usize = 64 << 10;
const SHORT_COORDINATOR_BYTES: usize = 4 << 10;

/// A queue for the budget. Each waits for something else, so none may stop the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// Produce requests, which wait for the broker's disk.
    Produce,
    /// Kafka's other requests.
    Broker,
    /// ZooKeeper's requests, which wait for a quorum.
    Coordinator,
    /// The reader moves short requests here, because long ones can take seconds to arrive or to be checked.
    ShortProduce,
    /// The reader moves ZooKeeper's short requests here, because a session's pings wait behind its request.
    ShortCoordinator,
    /// The reader moves the requests of a slow link here, so that they wait only for each other.
    SlowProduce,
    /// The records that are converted for older consumers. They take at most half of the budget.
    Conversion,
    /// What a request takes once it is decoded, if it names far more partitions than the cluster has.
    Entries,
    /// Produce requests that wait for a slow codec. New ones are admitted up to half of the budget.
    SlowCodec,
    /// Batches that have grown in their topic's codec, and wait for their transaction's coordinator.
    Expansion,
}

impl Lane {
    const ALL: [Self; 10] = [
        Self::Produce,
        Self::Broker,
        Self::Coordinator,
        Self::ShortProduce,
        Self::ShortCoordinator,
        Self::SlowProduce,
        Self::Conversion,
        Self::Entries,
        Self::SlowCodec,
        Self::Expansion,
    ];

    pub(crate) const fn for_length(self, len: usize) -> Self {
        match self {
            Self::Produce | Self::SlowCodec if len <= SHORT_PRODUCE_BYTES => Self::ShortProduce,
            Self::Coordinator if len <= SHORT_COORDINATOR_BYTES => Self::ShortCoordinator,
            _ => self,
        }
    }

    const fn takes_only_half(self) -> bool {
        matches!(self, Self::Conversion | Self::SlowCodec)
    }

    /// A write to the tree is copied into its command, its vote and the messages to the other servers.
    const fn cost(self, bytes: usize) -> usize {
        if matches!(self, Self::Coordinator | Self::ShortCoordinator) {
            bytes.saturating_mul(4)
        } else {
            bytes
        }
    }
}

pub struct Budget {
    state: Mutex<Accounts>,
    is_full: AtomicBool,
    used_bytes: loggos_metrics::Gauge,
}

#[derive(Default)]
struct Accounts {
    limit: usize,
    used: [usize; Lane::ALL.len()],
    /// What has arrived of the requests that gave their permits back. It stays below the limit, so they can't
    /// deadlock each other.
    parked: usize,
    /// The part of [`Lane::ShortProduce`] that was charged.
    charged_short: usize,
    /// The requests that wait in each lane, with their bytes. A connection has at most one.
    waiting: [VecDeque<(usize, oneshot::Sender<Permit>)>; Lane::ALL.len()],
}

impl Accounts {
    fn total(&self) -> usize {
        self.parked + self.used.iter().sum::<usize>()
    }

    fn admits(&self, lane: Lane) -> bool {
        if lane.takes_only_half() && self.held(lane) > self.limit / 2 {
            return false;
        }
        self.total() < self.limit || self.held(lane) <= self.limit / GUARANTEED_PART
    }

    /// A long request may leave short batches [charged](Budget::charge), so those count against its lane too.
    fn held(&self, lane: Lane) -> usize {
        self.used[lane as usize] + if lane == Lane::Produce { self.charged_short } else { 0 }
    }

    /// The lane that holds the least, of those with a request to admit.
    fn next_lane(&self) -> Option<Lane> {
        let is_ready = |lane: &Lane| !self.waiting[*lane as usize].is_empty() && self.admits(*lane);
        Lane::ALL.into_iter().filter(is_ready).min_by_key(|lane| self.used[*lane as usize])
    }
}

/// Bytes of the budget, until it is dropped.
#[must_use]
pub struct Permit {
    budget: &'static Budget,
    /// `None` if it is parked.
    lane: Option<Lane>,
    bytes: usize,
    is_charged_short: bool,
}

impl Budget {
    pub(crate) fn new(limit: usize) -> Self {
        let state = Mutex::new(Accounts { limit, ..Accounts::default() });
        Self { state, is_full: AtomicBool::new(false), used_bytes: USED_BYTES.handle() }
    }

    /// The one budget of this process, which outlives a restart of either server.
    pub fn of_process() -> &'static Self {
        static BUDGET: LazyLock<Budget> = LazyLock::new(|| {
            let bytes = DEFAULT_BYTES.max(loggos_storage::sizing::largest_window_bytes());
            Budget::new(crate::fitted(bytes, 8))
        });
        &BUDGET
    }

    pub fn limit(&self) -> usize {
        self.state.lock().limit
    }

    pub fn set_limit(&'static self, bytes: usize) {
        let mut state = self.state.lock();
        state.limit = bytes;
        self.settle(state);
    }

    /// Counts bytes that are in memory already.
    pub fn charge(&'static self, lane: Lane, bytes: usize) -> Permit {
        let mut state = self.state.lock();
        let lane = lane.for_length(bytes);
        let mut permit = self.grant(&mut state, lane, bytes);
        if lane == Lane::ShortProduce {
            permit.is_charged_short = true;
            state.charged_short += permit.bytes;
        }
        permit
    }

    /// A permit if the lane has room now.
    pub fn try_acquire(&'static self, lane: Lane, bytes: usize) -> Option<Permit> {
        let mut state = self.state.lock();
        if !state.admits(lane) {
            return None;
        }
        Some(self.grant(&mut state, lane, bytes))
    }

    /// Waits for the earlier requests of the lane, and for room. It is safe to cancel.
    pub async fn acquire(&'static self, lane: Lane, bytes: usize) -> Permit {
        let granted = {
            let mut state = self.state.lock();
            // A lane with room has no queue, because every change serves the queues.
            if state.admits(lane) {
                return self.grant(&mut state, lane, bytes);
            }

            let (sender, granted) = oneshot::channel();
            let queue = &mut state.waiting[lane as usize];
            if queue.len() == queue.capacity() {
                queue.retain(|(_, sender)| !sender.is_closed());
            }
            queue.push_back((bytes, sender));
            granted
        };

        WAITS_TOTAL.increment(1);
        granted.await.expect("a waiting request leaves its queue with a permit")
    }

    /// A permit for the received part of a stalled request, unless such parts fill half of the budget.
    pub(crate) fn park(&'static self, bytes: usize) -> Option<Permit> {
        let mut state = self.state.lock();
        if state.parked + bytes > state.limit / 2 {
            return None;
        }

        state.parked += bytes;
        Some(Permit { budget: self, lane: None, bytes, is_charged_short: false })
    }

    #[inline]
    pub(crate) fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }

    pub fn has_waiters(&self) -> bool {
        self.state.lock().waiting.iter().flatten().any(|(_, sender)| !sender.is_closed())
    }

    fn grant(&'static self, state: &mut Accounts, lane: Lane, bytes: usize) -> Permit {
        let bytes = lane.cost(bytes);
        state.used[lane as usize] += bytes;
        self.publish(state);
        Permit { budget: self, lane: Some(lane), bytes, is_charged_short: false }
    }

    /// Admits the waiting requests for which there is room.
    fn settle(&'static self, mut state: MutexGuard<'_, Accounts>) {
        let mut admitted = Vec::new();
        while let Some(lane) = state.next_lane()
            && let Some((bytes, sender)) = state.waiting[lane as usize].pop_front()
        {
            if !sender.is_closed() {
                admitted.push((self.grant(&mut state, lane, bytes), sender));
            }
        }
        self.publish(&state);

        // A permit that nobody takes is dropped, which needs the lock.
        drop(state);
        for (permit, sender) in admitted {
            drop(sender.send(permit));
        }
    }

    fn publish(&self, state: &Accounts) {
        self.is_full.store(state.total() >= state.limit, Ordering::Relaxed);
        self.used_bytes.set(state.total() as f64);
    }
}

impl Permit {
    /// Counts the bytes against `lane` from now on, so that their former lane admits other requests. Returns
    /// false if `lane` is too full, because moves would otherwise let any number of requests in.
    pub fn move_to(&mut self, lane: Lane) -> bool {
        if self.lane == Some(lane) {
            return true;
        }

        let budget = self.budget;
        let mut state = budget.state.lock();
        if state.used[lane as usize] >= state.limit.saturating_mul(MOVED_LIMITS_MAX) {
            return false;
        }
        let moved = budget.grant(&mut state, lane, self.bytes);

        // The former permit is dropped, which needs the lock.
        drop(state);
        *self = moved;
        true
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut state = self.budget.state.lock();
        match self.lane {
            Some(lane) => state.used[lane as usize] -= self.bytes,
            None => state.parked -= self.bytes,
        }
        if self.is_charged_short {
            state.charged_short -= self.bytes;
        }
        self.budget.settle(state);
    }
}

impl std::fmt::Debug for Permit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Permit").field(&self.lane).field(&self.bytes).finish()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn charged_short_batches_stop_produce_requests_of_any_length() {
        let budget: &Budget = Box::leak(Box::new(Budget::new(800)));
        let admitted = || [Lane::Produce, Lane::ShortProduce].map(|lane| budget.state.lock().admits(lane));
        let _full = budget.charge(Lane::Broker, 800);
        let batch = budget.charge(Lane::Produce, 101);
        assert_eq!(admitted(), [false; 2]);
        drop(batch);
        assert_eq!(admitted(), [true; 2]);
    }

    #[test]
    fn requests_that_move_to_another_lane_are_bounded_and_stop_only_that_lane() {
        let budget: &Budget = Box::leak(Box::new(Budget::new(800)));
        let moved = Vec::from_iter(std::iter::from_fn(|| {
            let mut permit = budget.try_acquire(Lane::Produce, 200).expect("its lane is empty");
            permit.move_to(Lane::SlowCodec).then_some(permit)
        }));
        assert_eq!(moved.len(), 8);
        assert!(budget.try_acquire(Lane::SlowCodec, 1).is_none());

        drop(moved);
        assert_eq!(budget.state.lock().total(), 0);
    }

    proptest! {
        #[test]
        fn lanes_are_bounded_in_order_and_never_stop_each_other(
            steps in prop::collection::vec((0..6, 0..Lane::ALL.len(), 1..300_usize), 0..200),
        ) {
            let budget: &Budget = Box::leak(Box::new(Budget::new(800)));
            let (mut held, mut waiting) = (Vec::<Permit>::new(), Vec::new());
            for (step, lane, number) in steps {
                let lane = Lane::ALL[lane];
                match step {
                    0 | 1 if !held.is_empty() => drop(held.swap_remove(number % held.len())),
                    2 if !waiting.is_empty() => drop(waiting.remove(number % waiting.len())),
                    3 => held.extend(budget.park(number)),
                    _ => waiting.push((lane, budget.acquire(lane, number / lane.cost(1)).boxed())),
                }
                let mut blocked = Vec::new();
                waiting.retain_mut(|(lane, acquiring)| {
                    let Some(permit) = acquiring.now_or_never() else {
                        blocked.push(*lane);
                        return true;
                    };
                    assert!(!blocked.contains(lane), "it overtook an earlier request");
                    held.push(permit);
                    false
                });
                let of = |lane| held.iter().filter(|one| one.lane == lane).map(|one| one.bytes).sum::<usize>();
                let used: usize = Lane::ALL.map(Some).map(of).iter().sum();
                prop_assert_eq!(budget.state.lock().total(), used + of(None));
                prop_assert!(of(None) <= 400 && used <= 800 + (Lane::ALL.len() - 1) * 100 + Lane::ALL.len() * 300);
                let has_half = |lane: Lane| lane.takes_only_half() && of(Some(lane)) > 400;
                let is_full = |lane| used + of(None) >= 800 || has_half(lane);
                prop_assert!(blocked.iter().all(|lane| of(Some(*lane)) > 100 && is_full(*lane)));
                prop_assert!(of(Some(Lane::Conversion)).max(of(Some(Lane::SlowCodec))) <= 400 + 300);
            }
        }
    }
}
