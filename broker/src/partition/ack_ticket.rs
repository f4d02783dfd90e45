//! One wait for all batches of a request. Each batch has its own verdict, and the last verdict wakes the
//! request.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicUsize, Ordering};
use std::task::{Context, Poll};

use futures::task::AtomicWaker;
use loggos_protocol::kafka::ErrorCode;
use smallvec::SmallVec;

/// The result of a delayed produce.
pub type ProduceAck = Result<(), ErrorCode>;

/// The value of a slot without a verdict, which is no error code.
const UNDECIDED: i32 = i32::MIN;
/// A larger ticket is not kept for reuse: its allocation is nothing beside its batches.
const REUSED_SLOTS_MAX: usize = 64;

/// A request's side of the wait. As a future, it is ready while each of its [`AckWaiter`]s has a verdict.
#[derive(Debug)]
pub struct AckTicket(Arc<BatchResults>);

/// One batch's side of the wait, which a partition's purgatory holds. The verdict takes effect when the
/// waiter is dropped, and is an error unless [`AckWaiter::decide`] has set another.
#[derive(Debug)]
pub struct AckWaiter {
    results: Arc<BatchResults>,
    slot: usize,
    verdict: ProduceAck,
}

#[derive(Debug)]
struct BatchResults {
    /// Each batch's error code, or `UNDECIDED`.
    slots: SmallVec<AtomicI32, 4>,
    waiters: AtomicUsize,
    request: AtomicWaker,
    is_abandoned: AtomicBool,
}

impl AckTicket {
    pub fn new(batches: usize) -> Self {
        Self(Arc::new(BatchResults {
            slots: (0..batches).map(|_| AtomicI32::new(UNDECIDED)).collect(),
            waiters: AtomicUsize::new(0),
            request: AtomicWaker::new(),
            is_abandoned: AtomicBool::new(false),
        }))
    }

    /// As [`Self::new`], in this ticket's memory unless a waiter still has that.
    #[inline]
    pub fn renewed(mut self, batches: usize) -> Self {
        let Some(results) = Arc::get_mut(&mut self.0) else { return Self::new(batches) };
        results.slots.clear();
        for _ in 0..batches {
            results.slots.push(AtomicI32::new(UNDECIDED));
        }
        self
    }

    /// Whether this ticket is worth keeping for [`Self::renewed`]. A ticket with waiters must be dropped
    /// instead, which tells them that they are abandoned.
    #[inline]
    pub fn is_reusable(&self) -> bool {
        !self.has_waiters() && self.0.slots.capacity() <= REUSED_SLOTS_MAX
    }

    /// The waiter for the batch with the index `slot`. Each batch has at most one.
    #[inline]
    pub fn waiter(&self, slot: usize) -> AckWaiter {
        debug_assert_eq!(self.verdict(slot), None, "a batch has one verdict");
        self.0.waiters.fetch_add(1, Ordering::Relaxed);
        AckWaiter { results: Arc::clone(&self.0), slot, verdict: Err(ErrorCode::NOT_LEADER_OR_FOLLOWER) }
    }

    /// The verdict of the batch with the index `slot`; `None` while the batch waits.
    #[inline]
    pub fn verdict(&self, slot: usize) -> Option<ProduceAck> {
        let code = i16::try_from(self.0.slots[slot].load(Ordering::Acquire)).ok()?;
        Some(ErrorCode::new(code).ok())
    }

    #[inline]
    fn has_waiters(&self) -> bool {
        self.0.waiters.load(Ordering::Acquire) > 0
    }
}

impl Future for AckTicket {
    type Output = ();

    #[inline]
    fn poll(self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<()> {
        if self.has_waiters() {
            self.0.request.register(task.waker());
        }
        // Check after the registration, because the last verdict may have come just before.
        if self.has_waiters() { Poll::Pending } else { Poll::Ready(()) }
    }
}

impl Drop for AckTicket {
    fn drop(&mut self) {
        self.0.is_abandoned.store(true, Ordering::Relaxed);
        if self.has_waiters() {
            // A waiter may stay in its purgatory for long, and must not keep the request's task in memory.
            self.0.request.take();
        }
    }
}

impl AckWaiter {
    /// Sets the verdict that the request gets when this waiter is dropped.
    #[inline]
    pub fn decide(&mut self, verdict: ProduceAck) {
        self.verdict = verdict;
    }

    /// Whether the request has stopped waiting.
    pub fn is_abandoned(&self) -> bool {
        self.results.is_abandoned.load(Ordering::Relaxed)
    }
}

impl Drop for AckWaiter {
    #[inline]
    fn drop(&mut self) {
        let code = self.verdict.err().unwrap_or(ErrorCode::NONE);
        self.results.slots[self.slot].store(code.raw().into(), Ordering::Release);

        let is_last = self.results.waiters.fetch_sub(1, Ordering::AcqRel) == 1;
        if is_last {
            self.results.request.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Wake, Waker};

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_renewed_ticket_has_no_verdict_of_an_earlier_request() {
        let ticket = AckTicket::new(2);
        ticket.waiter(0).decide(Ok(()));
        let mut late = ticket.waiter(1);
        assert!(!ticket.is_reusable());

        let ticket = ticket.renewed(2);
        assert!(late.is_abandoned());
        late.decide(Ok(()));
        drop(late);
        assert_eq!([ticket.verdict(0), ticket.verdict(1)], [None; 2]);

        ticket.waiter(0).decide(Ok(()));
        assert!(ticket.is_reusable());
        let ticket = ticket.renewed(9);
        assert!((0..9).all(|slot| ticket.verdict(slot).is_none()));
        assert!(!ticket.waiter(8).is_abandoned());
    }

    #[derive(Default)]
    struct WakeCount(AtomicUsize);

    impl Wake for WakeCount {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn any_verdict() -> impl Strategy<Value = Option<ProduceAck>> {
        let failure = Err(ErrorCode::UNKNOWN_SERVER_ERROR);
        prop::sample::select(vec![None, Some(Ok(())), Some(failure)])
    }

    proptest! {
        /// `None` stands for a waiter that is lost without a verdict.
        #[test]
        fn each_batch_keeps_its_verdict_and_only_the_last_wakes_the_request(
            results in prop::collection::vec(any_verdict(), 1..9),
            first: prop::sample::Index,
        ) {
            let mut ticket = AckTicket::new(results.len());
            let mut waiters = Vec::from_iter((0..results.len()).map(|slot| (slot, ticket.waiter(slot))));
            waiters.rotate_left(first.index(results.len()));

            let wakes = Arc::new(WakeCount::default());
            let waker = Waker::from(Arc::clone(&wakes));
            for (slot, mut waiter) in waiters {
                prop_assert!(Pin::new(&mut ticket).poll(&mut Context::from_waker(&waker)).is_pending());
                prop_assert_eq!((ticket.verdict(slot), wakes.0.load(Ordering::Relaxed)), (None, 0));

                if let Some(verdict) = results[slot] {
                    waiter.decide(verdict);
                }
                drop(waiter);
                let expected = results[slot].unwrap_or(Err(ErrorCode::NOT_LEADER_OR_FOLLOWER));
                prop_assert_eq!(ticket.verdict(slot), Some(expected));
            }

            prop_assert_eq!(wakes.0.load(Ordering::Relaxed), 1);
            prop_assert!(Pin::new(&mut ticket).poll(&mut Context::from_waker(&waker)).is_ready());
        }
    }
}
