//! Requests parked on a partition: producers until an offset is flushed or replicated, and fetches until there is
//! more to see. A fetch that watches a thousand partitions is told which of them moved, and looks at no other.
//!
//! Called by `partition` and by the fetch handler.

use std::collections::{HashSet, VecDeque};
use std::sync::{Arc, Weak};

use loggos_protocol::ids::Offset;
use loggos_protocol::kafka::ErrorCode;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

/// The final answer to a producer.
pub type Answer = Result<(), ErrorCode>;

/// The condition that a producer waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Goal {
    /// The leader's own flush (`acks=1`).
    Flushed,
    /// Every replica in sync (`acks=all`).
    Committed,
}

struct Producer {
    end: Offset,
    tell: oneshot::Sender<Answer>,
}

/// A fetch that waits. It stays registered for as long as it lives, a fetch session over many requests.
#[derive(Debug, Default)]
pub struct FetchWatch {
    moved: Mutex<Moved>,
    notify: Notify,
}

/// Partitions that moved, each once, the longest waiting first.
#[derive(Debug, Default)]
struct Moved {
    order: Vec<u32>,
    known: HashSet<u32>,
}

impl FetchWatch {
    /// The partitions that moved since the last call, by the numbers that they were registered under.
    pub fn take_moved(&self) -> Vec<u32> {
        std::mem::take(&mut *self.moved.lock()).order
    }

    /// Waits until one has moved.
    pub async fn moved(&self) {
        if self.moved.lock().order.is_empty() {
            self.notify.notified().await;
        }
    }

    fn tell(&self, token: u32) {
        let mut moved = self.moved.lock();
        if moved.known.insert(token) {
            moved.order.push(token);
        }
        drop(moved);
        self.notify.notify_one();
    }
}

/// Everybody who waits for one partition.
#[derive(Default)]
pub(super) struct Waiters {
    /// A queue for each [`Goal`], sorted by end.
    producers: Mutex<[VecDeque<Producer>; 2]>,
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
    /// Waits for `end`; the caller looks again afterwards, for it may have passed meanwhile.
    pub fn wait(&self, goal: Goal, end: Offset) -> oneshot::Receiver<Answer> {
        let (tell, answer) = oneshot::channel();
        let producers = &mut self.producers.lock()[goal as usize];
        if producers.len() == producers.capacity() {
            // A coordinator asks again and again for a marker that is not replicated yet.
            producers.retain(|producer| !producer.tell.is_closed());
            producers.reserve(producers.len());
        }
        producers.insert(producers.partition_point(|other| other.end <= end), Producer { end, tell });
        answer
    }

    /// Registers a fetch under `token`; of a follower, if it `follows`.
    pub fn watch(&self, watch: &Arc<FetchWatch>, token: u32, follows: bool) {
        let mut fetches = self.fetches.lock();
        if fetches.len() == fetches.capacity() {
            // Only now and then, or thousands of consumers would each pay for all others.
            fetches.retain(|known| known.watch.strong_count() > 0);
            let live = fetches.len();
            fetches.reserve(live);
        }
        fetches.push(Registered { watch: Arc::downgrade(watch), token, follows });
    }

    /// Takes a fetch out.
    pub fn unwatch(&self, watch: &Arc<FetchWatch>, token: u32) {
        let watch = Arc::downgrade(watch);
        self.fetches.lock().retain(|known| !(known.watch.ptr_eq(&watch) && known.token == token));
    }

    /// Answers the producers whose goal is reached with what `verdict` says of such a goal.
    pub fn reached(&self, flushed: Offset, committed: Offset, verdict: impl Fn(Goal) -> Answer) {
        let mut producers = self.producers.lock();
        for (goal, reached) in [(Goal::Flushed, flushed), (Goal::Committed, committed)] {
            let queue = &mut producers[goal as usize];
            for producer in queue.drain(..queue.partition_point(|producer| producer.end <= reached)) {
                // The receiver may be gone.
                let _ = producer.tell.send(verdict(goal));
            }
        }
    }

    /// There is more to see, or the log begins later: tells the fetches.
    pub fn moved(&self) {
        self.tell(|_| true);
    }

    /// There is more to copy: tells the followers.
    pub fn appended(&self) {
        self.tell(|known| known.follows);
    }

    fn tell(&self, whom: impl Fn(&Registered) -> bool) {
        // Fetches that have ended are dropped on the way.
        self.fetches.lock().retain(|known| {
            !whom(known) || known.watch.upgrade().inspect(|watch| watch.tell(known.token)).is_some()
        });
    }

    /// Tells those who wait for all replicas that there are too few.
    pub fn fail_committed(&self, code: ErrorCode) {
        for producer in self.producers.lock()[Goal::Committed as usize].drain(..) {
            let _ = producer.tell.send(Err(code));
        }
    }

    /// Nothing will be reached any more.
    pub fn fail(&self, code: ErrorCode) {
        for producer in self.producers.lock().iter_mut().flat_map(|queue| queue.drain(..)) {
            let _ = producer.tell.send(Err(code));
        }
        self.moved();
    }
}
