//! A partition's purgatory, as in Kafka: produces wait until an offset is flushed or replicated, and fetches
//! wait for new records. A fetch is told which partitions advanced, and reads only those partitions.

use std::collections::{HashSet, VecDeque};
use std::sync::{Arc, Weak};

use loggos_protocol::ids::Offset;
use loggos_protocol::kafka::ErrorCode;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

/// The result of a delayed produce.
pub type ProduceAck = Result<(), ErrorCode>;

/// What a delayed produce waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AckCondition {
    /// The leader's own flush (`acks=1`).
    Flushed,
    /// The flush of every in-sync replica (`acks=all`).
    Committed,
    /// An `acks=1` produce while no in-sync follower makes progress. The produce waits for the leader's own
    /// flush, and then until its records are committed or a follower makes progress again.
    Released,
}

impl AckCondition {
    const ALL: [Self; 3] = [Self::Flushed, Self::Committed, Self::Released];
}

/// A delayed produce, with the end offset of its records.
struct WaitingProduce {
    end: Offset,
    sender: oneshot::Sender<ProduceAck>,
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

/// The delayed produces and fetches of one partition.
#[derive(Default)]
pub(super) struct Purgatory {
    /// A queue of delayed produces for each [`AckCondition`], sorted by end offset.
    producers: Mutex<[VecDeque<WaitingProduce>; AckCondition::ALL.len()]>,
    fetches: Mutex<Vec<DelayedFetch>>,
}

/// A delayed fetch's registration with one partition.
struct DelayedFetch {
    watch: Weak<FetchWatch>,
    token: u32,
    /// Whether the fetch is a follower's. Followers are woken by appends, and consumers only by commits.
    follows: bool,
}

impl Purgatory {
    /// Registers a produce that waits until the records before `end` reach `goal`. The caller must check the
    /// goal again afterwards, since the goal may have been reached meanwhile.
    pub fn wait(&self, goal: AckCondition, end: Offset) -> oneshot::Receiver<ProduceAck> {
        let (sender, response) = oneshot::channel();
        let producers = &mut self.producers.lock()[goal as usize];
        if producers.len() == producers.capacity() {
            // Drop abandoned waiters: a transaction coordinator retries a marker until the marker is
            // replicated, and abandons its earlier attempts.
            producers.retain(|producer| !producer.sender.is_closed());
            producers.reserve(producers.len());
        }
        producers.insert(producers.partition_point(|other| other.end <= end), WaitingProduce { end, sender });
        response
    }

    /// Registers a waiting fetch. `token` is the number by which `watch` is told that this partition has
    /// advanced. `follows` is true for a follower's fetch.
    pub fn watch(&self, watch: &Arc<FetchWatch>, token: u32, follows: bool) {
        let mut fetches = self.fetches.lock();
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
        self.fetches.lock().retain(|known| !(known.watch.ptr_eq(&watch) && known.token == token));
    }

    /// Completes the waiting produces whose condition is met. For each `AckCondition`, `end_of` gives the
    /// offset up to which the condition holds, and `verdict` the result that those produces get.
    pub fn reached(
        &self,
        end_of: impl Fn(AckCondition) -> Offset,
        verdict: impl Fn(AckCondition) -> ProduceAck,
    ) {
        let mut producers = self.producers.lock();
        for goal in AckCondition::ALL {
            let reached = end_of(goal);
            let queue = &mut producers[goal as usize];
            while let Some(producer) = queue.pop_front_if(|producer| producer.end <= reached) {
                // The produce may have timed out, and dropped its receiver.
                let _ = producer.sender.send(verdict(goal));
            }
        }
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
        self.fetches.lock().retain(|known| {
            if !is_selected(known) {
                return true;
            }
            let Some(watch) = known.watch.upgrade() else { return false };
            watch.advanced(known.token);
            true
        });
    }

    /// Fails the produces that wait for all in-sync replicas.
    pub fn fail_committed(&self, code: ErrorCode) {
        for producer in self.producers.lock()[AckCondition::Committed as usize].drain(..) {
            let _ = producer.sender.send(Err(code));
        }
    }

    /// Fails all produces, and wakes all fetches.
    pub fn fail(&self, code: ErrorCode) {
        for producer in self.producers.lock().iter_mut().flat_map(|queue| queue.drain(..)) {
            let _ = producer.sender.send(Err(code));
        }
        self.moved();
    }
}
