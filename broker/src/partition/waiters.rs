//! Requests parked on a partition, as in Kafka's purgatory: produces until an offset is flushed or
//! replicated, and fetches until there are new records. A fetch is notified of the partitions that advanced,
//! and reads no others.

use std::collections::{HashSet, VecDeque};
use std::sync::{Arc, Weak};

use loggos_protocol::ids::Offset;
use loggos_protocol::kafka::ErrorCode;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

/// The outcome of a parked produce.
pub type Acknowledgement = Result<(), ErrorCode>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Goal {
    /// The leader's own flush (`acks=1`).
    Flushed,
    /// The flush of every in-sync replica (`acks=all`).
    Committed,
    /// The leader's own flush, and the commit or the end of the followers' silence (`acks=1`).
    Released,
}

impl Goal {
    const ALL: [Self; 3] = [Self::Flushed, Self::Committed, Self::Released];
}

struct Producer {
    end: Offset,
    sender: oneshot::Sender<Acknowledgement>,
}

/// A waiting fetch. It stays registered until it is dropped, so a fetch session registers only once.
#[derive(Debug, Default)]
pub struct FetchWatch {
    moved: Mutex<Moved>,
    notify: Notify,
}

/// The partitions that advanced, each once and oldest first.
#[derive(Debug, Default)]
struct Moved {
    order: Vec<u32>,
    known: HashSet<u32>,
}

impl FetchWatch {
    /// The tokens of the partitions that advanced since the last call.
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

/// The requests that wait for one partition.
#[derive(Default)]
pub(super) struct Waiters {
    /// A queue for each [`Goal`], sorted by end.
    producers: Mutex<[VecDeque<Producer>; Goal::ALL.len()]>,
    fetches: Mutex<Vec<Registered>>,
}

/// A fetch that waits for a partition.
struct Registered {
    watch: Weak<FetchWatch>,
    token: u32,
    /// Followers see what is appended, consumers what is committed.
    follows: bool,
}

impl Waiters {
    /// Waits for `end`. The caller checks again afterwards, since it may have been reached meanwhile.
    pub fn wait(&self, goal: Goal, end: Offset) -> oneshot::Receiver<Acknowledgement> {
        let (sender, response) = oneshot::channel();
        let producers = &mut self.producers.lock()[goal as usize];
        if producers.len() == producers.capacity() {
            // A coordinator retries a marker until it is replicated, and abandons the earlier attempts.
            producers.retain(|producer| !producer.sender.is_closed());
            producers.reserve(producers.len());
        }
        producers.insert(producers.partition_point(|other| other.end <= end), Producer { end, sender });
        response
    }

    /// Registers a fetch under `token`; of a follower, if it `follows`.
    pub fn watch(&self, watch: &Arc<FetchWatch>, token: u32, follows: bool) {
        let mut fetches = self.fetches.lock();
        if fetches.len() == fetches.capacity() {
            // Pruning on every call would be quadratic in the number of consumers.
            fetches.retain(|known| known.watch.strong_count() > 0);
            let live = fetches.len();
            fetches.reserve(live);
        }
        fetches.push(Registered { watch: Arc::downgrade(watch), token, follows });
    }

    pub fn unwatch(&self, watch: &Arc<FetchWatch>, token: u32) {
        let watch = Arc::downgrade(watch);
        self.fetches.lock().retain(|known| !(known.watch.ptr_eq(&watch) && known.token == token));
    }

    /// Completes the produces before the offset that `end_of` gives for their goal, with the result of
    /// `verdict`.
    pub fn reached(&self, end_of: impl Fn(Goal) -> Offset, verdict: impl Fn(Goal) -> Acknowledgement) {
        let mut producers = self.producers.lock();
        for goal in Goal::ALL {
            let reached = end_of(goal);
            let queue = &mut producers[goal as usize];
            while let Some(producer) = queue.pop_front_if(|producer| producer.end <= reached) {
                // The receiver may be gone.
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

    fn notify_fetches(&self, is_selected: impl Fn(&Registered) -> bool) {
        // Fetches that have ended are dropped on the way.
        self.fetches.lock().retain(|known| {
            if !is_selected(known) {
                return true;
            }
            let Some(watch) = known.watch.upgrade() else { return false };
            watch.advanced(known.token);
            true
        });
    }

    /// Fails the produces that wait for all replicas.
    pub fn fail_committed(&self, code: ErrorCode) {
        for producer in self.producers.lock()[Goal::Committed as usize].drain(..) {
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
