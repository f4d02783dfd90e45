//! The bounded queue between a connection's reader and its writer. Both are in one task, which polls the
//! reader first, so the writer needs no waker: a task that wakes itself is queued again, and wakes a second
//! thread.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::task::{Poll, Waker};

use parking_lot::Mutex;

/// A request begins only while fewer than so many are in flight, because its response may be large.
pub(super) const REQUESTS_MAX: usize = 64;
/// A Produce request begins while fewer than so many requests are in flight. librdkafka sends one for each
/// partition, and all of them should share a flush.
pub(super) const PRODUCE_REQUESTS_MAX: usize = 1024;

pub(super) struct Window<T>(Mutex<Occupancy<T>>);

struct Occupancy<T> {
    queue: VecDeque<(T, Slot)>,
    /// The slots that are taken, and their KiB.
    requests: usize,
    kib: usize,
    /// The reader, if it waits for a slot.
    reader: Option<Waker>,
    is_closed: bool,
}

/// A request's share of the window, until [`Window::release`].
#[must_use]
pub(super) struct Slot {
    kib: usize,
}

impl<T> Window<T> {
    pub(super) fn new() -> Self {
        Self(Mutex::new(Occupancy {
            queue: VecDeque::new(),
            requests: 0,
            kib: 0,
            reader: None,
            is_closed: false,
        }))
    }

    /// Waits until fewer than `requests_max` requests are in flight, and no more bytes than `bytes_max` or
    /// the request's own `bytes`, so that a large one is received while the last is written. A request below
    /// a KiB needs only a free slot.
    pub(super) fn reserve(
        &self,
        bytes: usize,
        bytes_max: usize,
        requests_max: usize,
    ) -> impl Future<Output = Slot> {
        let kib = bytes >> 10;
        poll_fn(move |task| {
            let mut state = self.0.lock();
            let fits = kib == 0 || state.kib <= kib.max(bytes_max >> 10);
            if state.requests >= requests_max || !fits {
                state.reader = Some(task.waker().clone());
                return Poll::Pending;
            }

            state.requests += 1;
            state.kib += kib;
            Poll::Ready(Slot { kib })
        })
    }

    pub(super) fn push(&self, request: T, slot: Slot) {
        self.0.lock().queue.push_back((request, slot));
    }

    /// The oldest request; `None` once the window is closed and has no more.
    pub(super) fn next(&self) -> impl Future<Output = Option<(T, Slot)>> + Unpin {
        poll_fn(|_| {
            let mut state = self.0.lock();
            match state.queue.pop_front() {
                None if !state.is_closed => {
                    // An idle connection doesn't keep the memory of a burst.
                    state.queue.shrink_to(REQUESTS_MAX);
                    Poll::Pending
                }
                next => Poll::Ready(next),
            }
        })
    }

    pub(super) fn release(&self, slot: Slot) {
        let mut state = self.0.lock();
        state.requests -= 1;
        state.kib -= slot.kib;

        if let Some(reader) = state.reader.take() {
            reader.wake();
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.0.lock().requests == 0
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
        let window = Window::<()>::new();
        let reserve = |kib: usize| window.reserve(kib << 10, 8 << 10, REQUESTS_MAX).now_or_never();
        let fetch = reserve(0).expect("empty");
        let large = reserve(20).expect("beside a small one");
        assert!(reserve(1).is_none());
        window.release(large);
        let first = reserve(5).expect("fits");
        let second = reserve(20).expect("one beyond the bound");
        assert!(reserve(4).is_none() && reserve(20).is_none());
        [first, second, fetch].into_iter().for_each(|slot| window.release(slot));
        assert!(window.is_idle());
        assert_eq!(std::iter::from_fn(|| reserve(0)).count(), REQUESTS_MAX);
    }

    #[test]
    fn produce_requests_fill_the_window_further_and_others_wait_for_them() {
        let window = Window::<()>::new();
        let reserve = |requests_max| window.reserve(100, 8 << 10, requests_max).now_or_never();
        let mut produces: Vec<_> = std::iter::from_fn(|| reserve(PRODUCE_REQUESTS_MAX)).collect();
        assert_eq!(produces.len(), PRODUCE_REQUESTS_MAX);

        while produces.len() >= REQUESTS_MAX {
            assert!(reserve(REQUESTS_MAX).is_none());
            window.release(produces.pop().expect("in flight"));
        }
        assert!(reserve(REQUESTS_MAX).is_some());
    }
}
