//! How many large parts may be on their way to the store. The *window* begins with one, grows by one with
//! each PUT that the store takes in time, and halves with each that is slow or fails.

use std::sync::Arc;
use std::time::Duration;

use loggos_tier::LARGE_PART_BYTES;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// A part that takes longer shows a saturated link, on which parallel ones only delay each other.
const SLOW_PUT: Duration = Duration::from_secs(10);
/// A store that keeps up takes a full part sooner: AWS plans 45 MB/s for one upload, which is 190 ms.
const HEALTHY_PUT: Duration = Duration::from_millis(250);

/// How the PUT of a part has ended.
#[derive(Clone, Copy, Debug)]
pub(super) enum Put {
    Done { bytes: usize, took: Duration },
    Failed,
}

/// The window's rules. Pure.
#[derive(Debug)]
struct Policy {
    parts: usize,
    parts_max: usize,
    in_flight: usize,
    is_store_behind: bool,
}

impl Policy {
    const fn new(parts_max: usize) -> Self {
        Self { parts: 1, parts_max, in_flight: 0, is_store_behind: false }
    }

    const fn try_enter(&mut self) -> bool {
        if self.in_flight >= self.parts {
            return false;
        }

        self.in_flight += 1;
        true
    }

    /// Notes a PUT that still counts as in flight.
    fn note(&mut self, put: Put) {
        match put {
            Put::Done { bytes, took } if took < SLOW_PUT => {
                self.is_store_behind = took > HEALTHY_PUT;

                // Neither a small part nor a mostly unused window shows that the link takes more.
                if bytes >= LARGE_PART_BYTES && self.parts < 2 * self.in_flight {
                    self.parts = (self.parts + 1).min(self.parts_max);
                }
            }
            Put::Done { .. } | Put::Failed => {
                self.is_store_behind = true;
                self.parts = self.parts.div_ceil(2);
            }
        }
    }
}

pub(super) struct Window {
    policy: Mutex<Policy>,
    /// Orders the waiting parts, so that no partition starves. Its holder gets the next slot.
    queue: tokio::sync::Mutex<()>,
    changed: Notify,
}

/// One part's place in the window, until it is dropped.
pub(super) struct Slot(Arc<Window>);

impl Window {
    pub fn new(parts_max: usize) -> Arc<Self> {
        let policy = Mutex::new(Policy::new(parts_max));
        Arc::new(Self { policy, queue: tokio::sync::Mutex::new(()), changed: Notify::new() })
    }

    /// Waits for room.
    pub async fn enter(self: &Arc<Self>) -> Slot {
        let _first_in_queue = self.queue.lock().await;
        while !self.policy.lock().try_enter() {
            self.changed.notified().await;
        }
        Slot(Arc::clone(self))
    }

    /// Notes the end of a PUT, before its slot is dropped.
    pub fn note(&self, put: Put) {
        self.policy.lock().note(put);
        self.changed.notify_one();
    }

    /// The window's present size.
    pub fn parts(&self) -> usize {
        self.policy.lock().parts
    }

    /// Whether a backlog is the fault of the store or the link, and not of this broker's limits.
    pub fn is_store_behind(&self) -> bool {
        self.policy.lock().is_store_behind
    }

    /// Counts the store as behind until the next PUT ends.
    pub fn blame_store(&self) {
        self.policy.lock().is_store_behind = true;
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.0.policy.lock().in_flight -= 1;
        self.0.changed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use loggos_tier::part::PART_BYTES;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::super::WORK_DEADLINE;
    use super::*;

    const FAST: Put = Put::Done { bytes: PART_BYTES, took: Duration::from_millis(100) };

    /// Fills the window, and ends its parts as `put` says for their number. Returns that number.
    fn round(policy: &mut Policy, put: impl Fn(usize) -> Put) -> usize {
        while policy.try_enter() {}

        let parts = policy.in_flight;
        for _ in 0..parts {
            policy.note(put(parts));
            policy.in_flight -= 1;
        }
        parts
    }

    #[test]
    fn the_window_grows_to_the_machines_limit_and_shrinks_when_the_store_throttles() {
        let mut policy = Policy::new(32);
        let sizes: Vec<usize> = (0..20).map(|_| round(&mut policy, |_| FAST)).collect();
        assert!(sizes.is_sorted(), "{sizes:?}");
        assert_eq!((sizes[0], sizes[19]), (1, 32));
        assert!(!policy.is_store_behind);

        policy.note(Put::Failed);
        assert_eq!(policy.parts, 16);
        assert!(policy.is_store_behind);

        round(&mut policy, |_| Put::Failed);
        assert_eq!(round(&mut policy, |_| FAST), 1);
        assert!(!policy.is_store_behind);
    }

    #[test]
    fn small_parts_and_a_trickle_of_large_ones_open_no_wide_window() {
        let mut policy = Policy::new(32);
        for _ in 0..100 {
            round(&mut policy, |_| Put::Done { bytes: 1000, took: Duration::ZERO });
        }
        assert_eq!(policy.parts, 1);

        policy.in_flight = 1;
        for _ in 0..100 {
            policy.note(FAST);
        }
        assert_eq!(policy.parts, 2);
    }

    #[test]
    fn no_part_times_out_on_a_link_that_carries_one_in_time() {
        for seed in 0..200 {
            let mut random = StdRng::seed_from_u64(seed);
            let alone = WORK_DEADLINE / random.random_range(2..400);
            let mut policy = Policy::new(random.random_range(4..=32));

            for _ in 0..100 {
                // The parts share the link.
                let shared = |parts| Put::Done { bytes: PART_BYTES, took: alone * parts as u32 };
                let parts = round(&mut policy, shared);
                assert!(alone * (parts as u32) < WORK_DEADLINE, "seed {seed}: {parts} parts");
                assert!(policy.is_store_behind, "seed {seed}");
            }
        }
    }

    #[test]
    fn slots_are_given_in_the_order_of_arrival() {
        let window = Window::new(4);
        let held = window.enter().now_or_never().expect("an empty window");
        let mut first = Box::pin(window.enter());
        let mut second = Box::pin(window.enter());
        assert!(first.as_mut().now_or_never().is_none());
        assert!(second.as_mut().now_or_never().is_none());

        drop(held);
        assert!(second.as_mut().now_or_never().is_none());
        let _held = first.now_or_never().expect("the free slot");
        assert!(second.as_mut().now_or_never().is_none());

        window.note(FAST);
        assert!(second.now_or_never().is_some());
    }
}
