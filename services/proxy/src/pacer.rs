//! Holds a throttled address's batches back until the broker takes them.
//!
//! A broker also delays a throttled batch by itself. But such a batch has been sent, so it is written even
//! after its request has timed out or was abandoned. A batch that waits here can still be given up.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout_at};

/// The bytes that an address that is not throttled may have in flight to one broker. Small batches so share a
/// flush, and little is on its way when a throttle begins.
const IN_FLIGHT_BYTES: usize = 1 << 20;
/// A batch of up to this size overtakes the queue of an address that is not throttled. All callers behind a
/// load balancer have one address, and a bulk load into a slow topic must not hold up their other writes.
const SMALL_BATCH_BYTES: usize = 16 << 10;
/// The bytes of such batches in flight. They count apart, so that they never starve a large batch.
const OVERTAKING_BYTES: usize = 256 << 10;

/// What a broker's responses have said about one address. Pure.
#[derive(Default)]
struct Window {
    in_flight_bytes: usize,
    /// The bytes in flight that have skipped the queue.
    overtaking_bytes: usize,
    /// When the throttle time of the last response ends, if that response had any.
    throttled_until: Option<Instant>,
    /// The last acknowledgement, or the end of a later throttle time.
    progressed_at: Option<Instant>,
}

#[derive(Debug, PartialEq, Eq)]
enum Admission {
    Send,
    WaitForResponse,
    WaitUntil(Instant),
}

impl Window {
    /// Admits a batch ahead of the queue, if that is allowed. No records are reordered, because a request has
    /// one batch at a time for each partition.
    fn try_overtake(&mut self, bytes: usize) -> bool {
        let fits = bytes <= SMALL_BATCH_BYTES && self.overtaking_bytes + bytes <= OVERTAKING_BYTES;
        if !fits || self.throttled_until.is_some() {
            return false;
        }

        self.overtaking_bytes += bytes;
        true
    }

    fn admit(&mut self, bytes: usize, now: Instant) -> Admission {
        let is_full = if self.throttled_until.is_some() {
            self.in_flight_bytes + self.overtaking_bytes > 0
        } else {
            self.in_flight_bytes > 0 && self.in_flight_bytes + bytes > IN_FLIGHT_BYTES
        };
        if is_full {
            return Admission::WaitForResponse;
        }
        if let Some(end) = self.throttled_until.filter(|end| *end > now) {
            return Admission::WaitUntil(end);
        }

        self.in_flight_bytes += bytes;
        Admission::Send
    }

    fn note_response(&mut self, throttle_time: Duration, is_acknowledged: bool, now: Instant) {
        // Responses of several connections can arrive in any order, so none shortens a throttle time.
        let end = self.throttled_until.unwrap_or(now).max(now + throttle_time);
        self.throttled_until = (end > now).then_some(end);

        if is_acknowledged || end > now {
            self.progressed_at = Some(end);
        }
    }
}

/// The queue of one address's batches for one broker.
#[derive(Default)]
pub struct Pacer {
    window: Mutex<Window>,
    /// Held by the batch that is next. The lock is fair, so the queue keeps its order.
    head: tokio::sync::Mutex<()>,
    /// Wakes the batch that is next when a [`Turn`] has ended.
    turn_ended: Notify,
}

impl Pacer {
    /// Waits until a batch may be sent. `None` once the broker has neither acknowledged nor throttled any
    /// batch for `patience`.
    pub async fn turn(self: Arc<Self>, bytes: usize, patience: Duration) -> Option<Turn> {
        let overtakes = self.window.lock().try_overtake(bytes);
        if overtakes {
            return Some(Turn { pacer: self, bytes, overtakes });
        }

        let mut deadline = Instant::now() + patience;
        let mut admitted = pin!(self.admitted(bytes));
        while timeout_at(deadline, admitted.as_mut()).await.is_err() {
            let extended = self.window.lock().progressed_at? + patience;
            if extended <= deadline {
                return None;
            }
            deadline = extended;
        }
        Some(Turn { pacer: Arc::clone(&self), bytes, overtakes })
    }

    async fn admitted(&self, bytes: usize) {
        let _head = self.head.lock().await;
        loop {
            let admission = self.window.lock().admit(bytes, Instant::now());
            match admission {
                Admission::Send => return,
                Admission::WaitForResponse => self.turn_ended.notified().await,
                Admission::WaitUntil(end) => sleep_until(end).await,
            }
        }
    }

    pub fn is_throttled(&self) -> bool {
        self.window.lock().throttled_until.is_some_and(|end| end > Instant::now())
    }
}

/// A batch that counts as in flight until this is dropped.
pub struct Turn {
    pacer: Arc<Pacer>,
    bytes: usize,
    overtakes: bool,
}

impl Turn {
    pub fn end_with_response(self, throttle_time: Duration, is_acknowledged: bool) {
        let advances_queue = is_acknowledged && !self.overtakes;
        self.pacer.window.lock().note_response(throttle_time, advances_queue, Instant::now());
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        if self.overtakes {
            self.pacer.window.lock().overtaking_bytes -= self.bytes;
        } else {
            self.pacer.window.lock().in_flight_bytes -= self.bytes;
        }
        self.pacer.turn_ended.notify_one();
    }
}

/// A future that goes on in a task if its caller drops it. The response to an abandoned request still has
/// the throttle time that the address's other batches must wait for.
pub struct Uncancellable<T: Send + 'static>(Option<BoxFuture<'static, T>>);

impl<T: Send + 'static> Uncancellable<T> {
    pub fn new(future: impl Future<Output = T> + Send + 'static) -> Self {
        Self(Some(future.boxed()))
    }
}

impl<T: Send + 'static> Future for Uncancellable<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        // A future that panics is out of `self`, and so is not polled again by a task.
        let mut future = self.0.take().expect("a future is not polled after its end");
        let polled = future.poll_unpin(context);
        if polled.is_pending() {
            self.0 = Some(future);
        }
        polled
    }
}

impl<T: Send + 'static> Drop for Uncancellable<T> {
    fn drop(&mut self) {
        if let Some(future) = self.0.take()
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(future);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATIENCE: Duration = Duration::from_millis(60);
    const THROTTLE: Duration = Duration::from_millis(50);

    async fn turn(pacer: &Arc<Pacer>, bytes: usize) -> Option<Turn> {
        Arc::clone(pacer).turn(bytes, PATIENCE).await
    }

    #[test]
    fn batches_overlap_only_while_the_address_is_not_throttled() {
        let now = Instant::now();
        let mut window = Window::default();
        assert_eq!([10, 10].map(|bytes| window.admit(bytes, now)), [Admission::Send, Admission::Send]);
        assert_eq!(window.admit(IN_FLIGHT_BYTES, now), Admission::WaitForResponse);

        window.note_response(THROTTLE, true, now);
        window.note_response(Duration::ZERO, true, now);
        window.in_flight_bytes = 0;
        let end = now + THROTTLE;
        assert_eq!(window.admit(10, now), Admission::WaitUntil(end));
        assert_eq!(
            [10, 10].map(|bytes| window.admit(bytes, end)),
            [Admission::Send, Admission::WaitForResponse]
        );

        window.note_response(Duration::ZERO, true, end);
        assert_eq!(window.admit(10, end), Admission::Send);
    }

    #[test]
    fn small_batches_overtake_large_ones_without_starving_them_until_a_throttle() {
        let now = Instant::now();
        let mut window = Window::default();
        let overtaking = (0..100).filter(|_| window.try_overtake(SMALL_BATCH_BYTES)).count();
        assert_eq!(overtaking, OVERTAKING_BYTES / SMALL_BATCH_BYTES);
        assert_eq!(window.admit(IN_FLIGHT_BYTES, now), Admission::Send);

        window.overtaking_bytes = 0;
        assert!(window.try_overtake(10));

        window.note_response(THROTTLE, true, now);
        window.in_flight_bytes = 0;
        assert!(!window.try_overtake(10));
        assert_eq!(window.admit(10, now + THROTTLE), Admission::WaitForResponse);
    }

    #[tokio::test]
    async fn throttled_batches_wait_in_order_for_longer_than_their_timeout() {
        let pacer = Arc::<Pacer>::default();
        turn(&pacer, 1).await.unwrap().end_with_response(THROTTLE, true);
        let send = async || {
            let turn = turn(&pacer, 2 * IN_FLIGHT_BYTES).await.unwrap();
            assert!(!pacer.is_throttled());
            let sent_at = Instant::now();
            turn.end_with_response(THROTTLE, true);
            sent_at
        };
        assert!(futures::future::join_all([send(), send(), send(), send()]).await.is_sorted());
    }

    #[tokio::test]
    async fn batches_give_up_behind_a_broker_that_acknowledges_nothing() {
        let pacer = Arc::default();
        turn(&pacer, IN_FLIGHT_BYTES).await.unwrap().end_with_response(Duration::ZERO, true);
        let unanswered = turn(&pacer, IN_FLIGHT_BYTES).await.unwrap();
        assert!(turn(&pacer, SMALL_BATCH_BYTES + 1).await.is_none());

        drop(unanswered);
        assert!(turn(&pacer, IN_FLIGHT_BYTES).await.is_some());
    }

    #[tokio::test]
    async fn the_throttle_time_of_an_abandoned_request_counts() {
        let pacer = Arc::default();
        let abandoned = turn(&pacer, IN_FLIGHT_BYTES).await.unwrap();
        drop(Uncancellable::new(async move { abandoned.end_with_response(THROTTLE, true) }));
        assert_eq!(pacer.window.lock().in_flight_bytes, IN_FLIGHT_BYTES);

        let _next = Arc::clone(&pacer).turn(IN_FLIGHT_BYTES, Duration::from_secs(60)).await.unwrap();
        assert!(pacer.window.lock().throttled_until.is_some());
    }
}
