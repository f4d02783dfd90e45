//! The bounded queue of in-flight requests between a connection's reader and its writer. Both run in one
//! task, which polls the reader first, so the writer sees a new request in the same poll and needs no waker.
//! That saves work: Tokio would queue a task that wakes itself again, and wake a second worker thread for it.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::task::{Poll, Waker};
use std::time::Instant;

use parking_lot::Mutex;

/// A request begins only while fewer than this many are in flight, because each response may be large.
pub(super) const REQUESTS_MAX: usize = 64;
/// The higher limit of requests in flight that applies to Produce. librdkafka sends a request for each
/// partition, and all of those requests should share a flush.
pub(super) const PRODUCE_REQUESTS_MAX: usize = 1024;

/// The requests in flight on one connection, in order, bounded by count and by size.
pub(super) struct InFlightRequests<T>(Mutex<Occupancy<T>>);

struct Occupancy<T> {
    queue: VecDeque<(T, InFlightSlot)>,
    /// The number of requests in flight; `kib` is their total size.
    requests: usize,
    kib: usize,
    /// Wakes the connection's reader, if the reader is waiting for room for another request.
    reader: Option<Waker>,
    is_closed: bool,
    /// When the latest request ended, or else when the connection began.
    released_at: Instant,
}

/// Counts one request and its size against the connection's limits on requests in flight, until it is passed
/// to [`InFlightRequests::release`].
#[must_use]
pub(super) struct InFlightSlot {
    kib: usize,
}

impl<T> InFlightRequests<T> {
    pub(super) fn new() -> Self {
        Self(Mutex::new(Occupancy {
            queue: VecDeque::new(),
            requests: 0,
            kib: 0,
            reader: None,
            is_closed: false,
            released_at: Instant::now(),
        }))
    }

    /// Waits until a request of size `bytes` may begin. Fewer than `requests_max` requests must be in flight,
    /// and their total size must be at most `bytes_max` or `bytes`, whichever is larger. The latter lets a
    /// large request be received while the previous large request is written to disk. A request below 1 KiB
    /// is limited only by the count.
    pub(super) fn reserve(
        &self,
        bytes: usize,
        bytes_max: impl Fn() -> usize,
        requests_max: usize,
    ) -> impl Future<Output = InFlightSlot> {
        let kib = bytes >> 10;
        poll_fn(move |task| {
            let mut state = self.0.lock();
            let fits = kib == 0 || state.kib <= kib.max(bytes_max() >> 10);
            if state.requests >= requests_max || !fits {
                state.reader = Some(task.waker().clone());
                return Poll::Pending;
            }

            state.requests += 1;
            state.kib += kib;
            Poll::Ready(InFlightSlot { kib })
        })
    }

    #[inline]
    pub(super) fn push(&self, request: T, slot: InFlightSlot) {
        self.0.lock().queue.push_back((request, slot));
    }

    /// Takes the oldest queued request. Returns `None` once the queue is closed and empty.
    #[inline(always)]
    pub(super) fn poll_next(&self) -> Poll<Option<(T, InFlightSlot)>> {
        let mut state = self.0.lock();
        if !state.queue.is_empty() || state.is_closed {
            return Poll::Ready(state.queue.pop_front());
        }

        // An idle connection shouldn't keep the capacity that a burst of requests needed.
        if state.queue.capacity() > REQUESTS_MAX {
            state.queue.shrink_to(REQUESTS_MAX);
        }
        Poll::Pending
    }

    #[inline]
    pub(super) fn release(&self, slot: InFlightSlot, now: Instant) {
        let mut state = self.0.lock();
        state.requests -= 1;
        state.kib -= slot.kib;
        state.released_at = now;

        if let Some(reader) = state.reader.take() {
            reader.wake();
        }
    }

    /// Since when no request has been in flight; `None` while one is.
    pub(super) fn idle_since(&self) -> Option<Instant> {
        let state = self.0.lock();
        (state.requests == 0).then_some(state.released_at)
    }

    pub(super) fn close(&self) {
        self.0.lock().is_closed = true;
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn requests_are_bounded_by_bytes_and_by_count() {
        let window = InFlightRequests::<()>::new();
        let reserve = |kib: usize| window.reserve(kib << 10, || 8 << 10, REQUESTS_MAX).now_or_never();
        let fetch = reserve(0).expect("empty");
        let large = reserve(20).expect("beside a small one");
        assert!(reserve(1).is_none());
        window.release(large, Instant::now());
        let first = reserve(5).expect("fits");
        let second = reserve(20).expect("one beyond the bound");
        assert!(reserve(4).is_none() && reserve(20).is_none());
        [first, second, fetch].into_iter().for_each(|slot| window.release(slot, Instant::now()));
        assert!(window.idle_since().is_some());
        assert_eq!(std::iter::from_fn(|| reserve(0)).count(), REQUESTS_MAX);
    }

    #[test]
    fn produce_requests_fill_the_window_further_and_others_wait_for_them() {
        let window = InFlightRequests::<()>::new();
        let reserve = |requests_max| window.reserve(100, || 8 << 10, requests_max).now_or_never();
        let mut produces: Vec<_> = std::iter::from_fn(|| reserve(PRODUCE_REQUESTS_MAX)).collect();
        assert_eq!(produces.len(), PRODUCE_REQUESTS_MAX);

        while produces.len() >= REQUESTS_MAX {
            assert!(reserve(REQUESTS_MAX).is_none());
            window.release(produces.pop().expect("in flight"), Instant::now());
        }
        assert!(reserve(REQUESTS_MAX).is_some());
    }
}
