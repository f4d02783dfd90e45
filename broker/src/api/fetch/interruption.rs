//! Ends the wait of a consumer's Fetch when another kind of request arrives behind it. Responses keep their
//! order, so that request would otherwise wait for as long as the Fetch does.

use std::future::poll_fn;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use futures::task::AtomicWaker;
use loggos_protocol::kafka::ApiKey;
use parking_lot::Mutex;
use tokio::time::Instant;

/// The least time between two early ends of a Fetch's wait. A client fetches again immediately, so without
/// this limit a client that keeps sending other requests would spin.
const INTERVAL_MIN: Duration = Duration::from_millis(50);

/// A Fetch's position among a connection's requests: the number of non-Fetch requests received before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FetchArrivalOrder(u64);

/// Tracks a connection's non-Fetch requests, so that they can end the wait of an earlier Fetch.
#[derive(Default)]
pub(crate) struct FetchInterrupter {
    other_requests: AtomicU64,
    /// Wakes the Fetch that is waiting for records. A single waker is enough, because a connection handles
    /// its fetches one after the other.
    waiting_fetch: AtomicWaker,
    last: Mutex<LastInterruption>,
}

/// The last time that another request ended the wait of a Fetch.
#[derive(Clone, Copy, Default)]
struct LastInterruption {
    /// The number of non-Fetch requests that had arrived by then. A Fetch that arrived before the last of
    /// those requests no longer waits for records.
    before: FetchArrivalOrder,
    next_allowed_at: Option<Instant>,
}

impl FetchInterrupter {
    #[inline]
    pub(crate) fn note_request(&self, key: ApiKey) {
        if key != ApiKey::Fetch {
            self.other_requests.fetch_add(1, Ordering::Release);
            self.waiting_fetch.wake();
        }
    }

    /// The position of a Fetch that arrives now: the number of non-Fetch requests that the connection has
    /// received so far.
    pub(crate) fn position(&self) -> FetchArrivalOrder {
        FetchArrivalOrder(self.other_requests.load(Ordering::Acquire))
    }

    /// Completes when the Fetch at `position` should stop waiting, because another kind of request is queued
    /// behind it.
    pub(super) async fn overtaken(&self, position: FetchArrivalOrder) {
        let last = *self.last.lock();
        if position < last.before {
            return;
        }

        poll_fn(|task| {
            self.waiting_fetch.register(task.waker());
            if position < self.position() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;

        if let Some(allowed_at) = last.next_allowed_at
            && allowed_at > Instant::now()
        {
            // Boxed, so that the timer doesn't enlarge the future of every Fetch.
            Box::pin(tokio::time::sleep_until(allowed_at)).await;
        }
        let next_allowed_at = Some(Instant::now() + INTERVAL_MIN);
        *self.last.lock() = LastInterruption { before: self.position(), next_allowed_at };
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn another_kind_of_request_ends_only_the_fetches_before_it() {
        let overtaking = FetchInterrupter::default();
        let earlier = overtaking.position();
        overtaking.note_request(ApiKey::Fetch);
        assert!(overtaking.overtaken(earlier).now_or_never().is_none());

        overtaking.note_request(ApiKey::ListOffsets);
        let later = overtaking.position();
        for _ in 0..2 {
            assert!(overtaking.overtaken(earlier).now_or_never().is_some());
        }

        overtaking.last.lock().next_allowed_at = None;
        assert!(overtaking.overtaken(later).now_or_never().is_none());
    }

    /// This time check can't be flaky: it asserts a lower bound, and load only makes the test slower.
    #[tokio::test]
    async fn waits_end_no_more_often_than_the_interval_allows() {
        let overtaking = FetchInterrupter::default();
        let began = Instant::now();
        for _ in 0..3 {
            let position = overtaking.position();
            overtaking.note_request(ApiKey::Metadata);
            overtaking.overtaken(position).await;
        }
        assert!(began.elapsed() >= 2 * INTERVAL_MIN);
    }
}
