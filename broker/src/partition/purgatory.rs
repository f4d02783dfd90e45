//! A partition's purgatory, as in Kafka: produces wait until an offset is flushed or replicated, and fetches
//! wait for new records. A fetch is told which partitions advanced, and reads only those partitions.

use std::collections::{HashSet, VecDeque};
use std::sync::{Arc, Weak};

use loggos_protocol::ids::Offset;
use loggos_protocol::kafka::ErrorCode;
use parking_lot::Mutex;
use smallvec::SmallVec;
use tokio::sync::Notify;

use super::ack_ticket::{AckWaiter, ProduceAck};
use super::replication::CommitProgress;

/// What a delayed produce waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AckCondition {
    /// The leader's own flush (`acks=1`).
    Flushed,
    /// The flush of every in-sync replica (`acks=all`).
    Committed,
    /// An `acks=1` produce while no in-sync follower makes progress. The produce waits for the leader's own
    /// flush, and then until its records are committed or a follower makes progress again. With
    /// `loggos.expose=appended`, every `acks=1` produce has this condition, which then needs no flush.
    Released,
}

impl AckCondition {
    pub(super) const ALL: [Self; 3] = [Self::Flushed, Self::Committed, Self::Released];

    /// The offset below which the records meet this condition.
    #[inline]
    pub(super) const fn end_in(self, progress: &CommitProgress) -> Offset {
        match self {
            Self::Flushed => progress.flushed_end,
            Self::Committed => progress.high_watermark,
            Self::Released => progress.released_end,
        }
    }
}

/// Waiters that have their verdicts. Dropping them wakes their requests, so the holder of a lock drops them
/// after that lock.
pub(super) type DecidedWaiters = SmallVec<AckWaiter, 4>;

/// The delayed produces of one partition: a queue for each [`AckCondition`], sorted by the end offsets of
/// their records.
#[derive(Default)]
pub(super) struct DelayedProduces([VecDeque<(Offset, AckWaiter)>; AckCondition::ALL.len()]);

impl DelayedProduces {
    /// Adds a produce that waits until the records before `end` reach `goal`.
    #[inline(always)]
    pub fn add(&mut self, goal: AckCondition, end: Offset, waiter: AckWaiter) {
        let queue = &mut self.0[goal as usize];
        if queue.len() == queue.capacity() {
            Self::make_room(queue);
        }

        if queue.back().is_none_or(|(last, _)| *last <= end) {
            queue.push_back((end, waiter));
        } else {
            queue.insert(queue.partition_point(|(other, _)| *other <= end), (end, waiter));
        }
    }

    /// Drops abandoned waiters: a transaction coordinator retries a marker until the marker is replicated,
    /// and abandons its earlier attempts.
    #[cold]
    fn make_room(queue: &mut VecDeque<(Offset, AckWaiter)>) {
        queue.retain(|(_, waiter)| !waiter.is_abandoned());
        queue.reserve(queue.len());
    }

    /// Whether a produce waits for `goal`, and its records end at or before `reached`.
    #[inline]
    pub fn has_due(&self, goal: AckCondition, reached: Offset) -> bool {
        self.0[goal as usize].front().is_some_and(|(end, _)| *end <= reached)
    }

    /// Gives `verdict` to the produces that [are due](Self::has_due), and moves them to `decided`.
    #[inline]
    pub fn complete(
        &mut self,
        goal: AckCondition,
        reached: Offset,
        verdict: ProduceAck,
        decided: &mut DecidedWaiters,
    ) {
        while let Some((_, mut waiter)) = self.0[goal as usize].pop_front_if(|(end, _)| *end <= reached) {
            waiter.decide(verdict);
            decided.push(waiter);
        }
    }

    /// Fails the produces that wait for any of `goals`.
    pub fn fail(&mut self, goals: &[AckCondition], code: ErrorCode) -> DecidedWaiters {
        let mut decided = DecidedWaiters::new();
        for goal in goals {
            self.complete(*goal, Offset::new(i64::MAX), Err(code), &mut decided);
        }
        decided
    }
}

/// Tells a waiting fetch which partitions advanced. The watch stays registered until dropped, so a fetch
/// session registers only once.
#[derive(Debug, Default)]
pub struct FetchWatch {
    moved: Mutex<AdvancedPartitions>,
    notify: Notify,
}

/// The partitions that advanced, without duplicates and oldest first. Each is identified by its token, the
/// number under which the fetch registered for that partition.
#[derive(Debug, Default)]
struct AdvancedPartitions {
    order: Vec<u32>,
    known: HashSet<u32>,
}

impl FetchWatch {
    /// Takes the partitions that advanced since the last call, as the tokens (numbers) under which the fetch
    /// registered for them.
    pub fn take_moved(&self) -> Vec<u32> {
        std::mem::take(&mut *self.moved.lock()).order
    }

    /// Waits until a partition has advanced.
    pub async fn moved(&self) {
        if self.moved.lock().order.is_empty() {
            // An advance after the check isn't missed, because `notify_one` stores a permit.
            self.notify.notified().await;
        }
    }

    pub(crate) fn advanced(&self, token: u32) {
        let mut moved = self.moved.lock();
        if moved.known.insert(token) {
            moved.order.push(token);
        }
        drop(moved);
        self.notify.notify_one();
    }
}

/// The delayed fetches of one partition.
#[derive(Default)]
pub(super) struct DelayedFetches(Mutex<Vec<DelayedFetch>>);

/// A delayed fetch's registration with one partition.
struct DelayedFetch {
    watch: Weak<FetchWatch>,
    token: u32,
    /// Whether the fetch is a follower's. Followers are woken by appends, and consumers only by commits.
    follows: bool,
}

impl DelayedFetches {
    /// Registers a waiting fetch. `token` is the number by which `watch` is told that this partition has
    /// advanced. `follows` is true for a follower's fetch.
    pub fn watch(&self, watch: &Arc<FetchWatch>, token: u32, follows: bool) {
        let mut fetches = self.0.lock();
        if fetches.len() == fetches.capacity() {
            // Remove the fetches that have ended only when the vector is full. Doing so on every call would
            // be quadratic in the number of consumers.
            fetches.retain(|known| known.watch.strong_count() > 0);
            let live = fetches.len();
            fetches.reserve(live);
        }
        fetches.push(DelayedFetch { watch: Arc::downgrade(watch), token, follows });
    }

    pub fn unwatch(&self, watch: &Arc<FetchWatch>, token: u32) {
        let watch = Arc::downgrade(watch);
        self.0.lock().retain(|known| !(known.watch.ptr_eq(&watch) && known.token == token));
    }

    /// Notifies all fetches that the high watermark or the log start has advanced.
    pub fn moved(&self) {
        self.notify_fetches(|_| true);
    }

    /// Notifies the followers of an append.
    pub fn appended(&self) {
        self.notify_fetches(|known| known.follows);
    }

    fn notify_fetches(&self, is_selected: impl Fn(&DelayedFetch) -> bool) {
        // This pass also removes the fetches that have ended.
        self.0.lock().retain(|known| {
            if !is_selected(known) {
                return true;
            }
            let Some(watch) = known.watch.upgrade() else { return false };
            watch.advanced(known.token);
            true
        });
    }
}
