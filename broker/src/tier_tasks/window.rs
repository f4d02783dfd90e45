//! Congestion control for uploads: the *window* is the number of large log objects (*parts*) that may be in
//! flight to the object store. The window starts at 1, and grows by 1 with each timely PUT. The window
//! shrinks by 1 with each PUT that other PUTs have delayed, and halves with each PUT that is slow or fails.

use std::sync::Arc;
use std::time::Duration;

use loggos_tier::part::PART_BYTES;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::memory::PARTS_MIN;

/// A PUT that takes longer than this is too close to its timeout, and halves the number of uploads allowed in
/// flight.
const SLOW_PUT: Duration = Duration::from_secs(10);
/// A PUT is *delayed* if it takes this many times as long as the fastest PUT. The network is then saturated,
/// and more uploads in flight would only take bandwidth from the backup snapshots, for which a deletion or a
/// shutdown waits just briefly.
const DELAY_FACTOR: u32 = 3;
/// A PUT that is quicker than this leaves enough bandwidth for backup snapshots, and so never reduces the
/// uploads allowed in flight.
const QUICK_PUT: Duration = Duration::from_millis(500);
/// After this many consecutive PUTs that took far longer than the fastest PUT, the network itself may have
/// become slower. The fastest time is then measured anew, with one upload in flight.
const DELAYED_PUTS_MAX: u32 = 200;

/// How the PUT of one log object has ended. `began_alone` is whether no other large upload was in flight at
/// its start.
#[derive(Clone, Copy, Debug)]
pub(super) enum PartPutResult {
    Done { bytes: usize, took: Duration, began_alone: bool },
    Failed,
}

/// The rules that adjust the *window*, the number of large uploads allowed in flight. Pure.
#[derive(Debug)]
struct UploadWindowPolicy {
    parts: usize,
    parts_max: usize,
    in_flight: usize,
    /// The shortest time that a PUT has taken, scaled to `PART_BYTES`. `None` until an upload has begun with
    /// no other upload in flight.
    fastest: Option<Duration>,
    delayed_puts: u32,
    is_store_behind: bool,
}

impl UploadWindowPolicy {
    const fn new(parts_max: usize) -> Self {
        Self { parts: 1, parts_max, in_flight: 0, fastest: None, delayed_puts: 0, is_store_behind: false }
    }

    /// Counts one more upload as in flight, and returns whether it is the only one; `None` if the limit is
    /// reached.
    const fn try_enter(&mut self) -> Option<bool> {
        if self.in_flight >= self.parts {
            return None;
        }

        self.in_flight += 1;
        Some(self.in_flight == 1)
    }

    /// Adjusts the number of uploads allowed in flight after a PUT has finished. That PUT must still be
    /// counted in `in_flight`.
    fn note(&mut self, put: PartPutResult) {
        match put {
            PartPutResult::Done { bytes, took, began_alone } if took < SLOW_PUT => {
                if bytes >= PART_BYTES / 2 {
                    self.note_large(took.mul_f64(PART_BYTES as f64 / bytes as f64), began_alone);
                } else {
                    // A small object says nothing about the network's capacity. It does show that no backlog
                    // is left, since a backlog would have filled the object.
                    self.is_store_behind = false;
                }
            }
            PartPutResult::Done { .. } | PartPutResult::Failed => {
                self.is_store_behind = true;
                self.parts = self.parts.div_ceil(2);
            }
        }
    }

    /// Adjusts the number of uploads allowed in flight after the PUT of a large object. `took` is scaled to
    /// an object of `PART_BYTES`. `began_alone` is whether no other upload was in flight at its start.
    fn note_large(&mut self, took: Duration, began_alone: bool) {
        let Some(fastest) = self.fastest.or(began_alone.then_some(took)) else { return };
        self.fastest = Some(fastest.min(took));

        let is_delayed = took > DELAY_FACTOR * fastest;
        if is_delayed && took > QUICK_PUT {
            self.is_store_behind = true;
            self.shrink();
            return;
        }

        self.delayed_puts = 0;
        // Raise the limit only while more than half of it is in use. Otherwise a fast PUT doesn't show that
        // the network can carry more.
        if self.parts < self.parts_max && self.parts < 2 * self.in_flight {
            self.parts += 1;
        } else {
            self.is_store_behind = is_delayed;
        }
    }

    const fn shrink(&mut self) {
        self.delayed_puts += 1;
        if self.delayed_puts == DELAYED_PUTS_MAX {
            self.delayed_puts = 0;
            self.fastest = None;
            self.parts = 1;
        } else if self.parts > PARTS_MIN {
            self.parts -= 1;
        }
    }
}

/// Limits the number of large uploads that are in flight to the object store.
pub(super) struct UploadWindow {
    policy: Mutex<UploadWindowPolicy>,
    /// Serves the waiting uploads in order of arrival, so that no partition starves. The lock's holder gets
    /// the next free slot.
    queue: tokio::sync::Mutex<()>,
    changed: Notify,
}

/// The permission for one large upload to be in flight, released when dropped.
pub(super) struct UploadSlot {
    window: Arc<UploadWindow>,
    /// Whether no other large upload was in flight when this slot was taken.
    pub began_alone: bool,
}

impl UploadWindow {
    pub fn new(parts_max: usize) -> Arc<Self> {
        let policy = Mutex::new(UploadWindowPolicy::new(parts_max));
        Arc::new(Self { policy, queue: tokio::sync::Mutex::new(()), changed: Notify::new() })
    }

    /// Waits until one more large upload may be in flight.
    pub async fn enter(self: &Arc<Self>) -> UploadSlot {
        let _first_in_queue = self.queue.lock().await;
        loop {
            let entered = self.policy.lock().try_enter();
            match entered {
                Some(began_alone) => return UploadSlot { window: Arc::clone(self), began_alone },
                None => self.changed.notified().await,
            }
        }
    }

    /// Adjusts the limit on uploads in flight after a PUT has ended. Call this before dropping the PUT's
    /// `UploadSlot`.
    pub fn note(&self, put: PartPutResult) {
        self.policy.lock().note(put);
        self.changed.notify_one();
    }

    /// The number of large uploads that are currently allowed in flight.
    pub fn parts(&self) -> usize {
        self.policy.lock().parts
    }

    /// Whether an upload backlog is caused by the store or the network, rather than by this broker's limits.
    pub fn is_store_behind(&self) -> bool {
        self.policy.lock().is_store_behind
    }

    /// Makes `is_store_behind` report the object store as the cause of the upload backlog, until later PUTs
    /// show that the store keeps up.
    pub fn blame_store(&self) {
        self.policy.lock().is_store_behind = true;
    }
}

impl Drop for UploadSlot {
    fn drop(&mut self) {
        self.window.policy.lock().in_flight -= 1;
        self.window.changed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::super::WORK_DEADLINE;
    use super::*;

    const FAST: PartPutResult =
        PartPutResult::Done { bytes: PART_BYTES, took: Duration::from_millis(100), began_alone: true };

    /// Starts as many uploads as the policy allows, and finishes each with the result that `put` gives for
    /// that number of concurrent uploads. Returns that number.
    fn round(policy: &mut UploadWindowPolicy, put: impl Fn(usize) -> PartPutResult) -> usize {
        while policy.try_enter().is_some() {}

        let parts = policy.in_flight;
        for _ in 0..parts {
            policy.note(put(parts));
            policy.in_flight -= 1;
        }
        parts
    }

    /// Models a network on which a single full-size upload takes `alone`, and that carries up to
    /// `connections` uploads at that speed.
    fn link(alone: Duration, connections: usize) -> impl Fn(usize) -> PartPutResult {
        move |parts| {
            let took = alone.mul_f64((parts as f64 / connections as f64).max(1.0));
            PartPutResult::Done { bytes: PART_BYTES, took, began_alone: parts == 1 }
        }
    }

    #[test]
    fn the_window_grows_to_the_machines_limit_and_shrinks_when_the_store_throttles() {
        let mut policy = UploadWindowPolicy::new(32);
        let sizes: Vec<usize> = (0..20).map(|_| round(&mut policy, |_| FAST)).collect();
        assert!(sizes.is_sorted(), "{sizes:?}");
        assert_eq!((sizes[0], sizes[19]), (1, 32));
        assert!(!policy.is_store_behind);

        policy.note(PartPutResult::Failed);
        assert_eq!(policy.parts, 16);
        assert!(policy.is_store_behind);

        round(&mut policy, |_| PartPutResult::Failed);
        assert_eq!(round(&mut policy, |_| FAST), 1);
        for _ in 0..20 {
            round(&mut policy, |_| FAST);
        }
        assert!(!policy.is_store_behind);
    }

    #[test]
    fn a_saturated_link_keeps_the_window_small_for_good_and_is_blamed() {
        let mut policy = UploadWindowPolicy::new(32);
        let mut blamed = 0;
        for _ in 0..1000 {
            let parts = round(&mut policy, link(Duration::from_millis(280), 1));
            assert!(parts <= PARTS_MIN + 1, "{parts} parts");
            blamed += usize::from(policy.is_store_behind);
        }
        assert!(blamed > 900, "{blamed}");
    }

    #[test]
    fn slow_connections_fill_the_window_also_after_the_link_has_become_slower() {
        let mut policy = UploadWindowPolicy::new(32);
        for alone in [Duration::from_millis(100), Duration::from_secs(4)] {
            let sizes = Vec::from_iter((0..100).map(|_| round(&mut policy, link(alone, 1000))));
            assert_eq!(sizes[99], 32, "{sizes:?}");
            assert!(!policy.is_store_behind, "the window is this broker's limit");
        }
    }

    #[test]
    fn small_parts_and_a_trickle_of_large_ones_open_no_wide_window() {
        let mut policy = UploadWindowPolicy::new(32);
        for _ in 0..100 {
            round(&mut policy, |_| PartPutResult::Done {
                bytes: 1000,
                took: Duration::ZERO,
                began_alone: true,
            });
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
            let mut policy = UploadWindowPolicy::new(random.random_range(4..=32));

            for _ in 0..100 {
                let parts = round(&mut policy, link(alone, 1));
                assert!(alone * (parts as u32) < WORK_DEADLINE, "seed {seed}: {parts} parts");
            }
            assert!(policy.is_store_behind, "seed {seed}");
        }
    }

    #[test]
    fn slots_are_given_in_the_order_of_arrival() {
        let window = UploadWindow::new(4);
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
