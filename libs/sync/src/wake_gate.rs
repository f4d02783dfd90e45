//! Lets a task that waits for several things poll only those that have woken it. Each poll of a timer or a
//! channel registers its waker again, which for a busy task costs more than the task's own work.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

/// The waker of one source, which notes the wake-up and passes it on to the task.
struct WakeFlag {
    is_woken: AtomicBool,
    task: Waker,
}

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

/// Stands before one source of events, such as a timer or a channel, and skips its polls from a `Pending`
/// until the next wake-up. So the source must keep its waker between polls.
#[derive(Default)]
pub struct WakeGate {
    armed: Option<(Arc<WakeFlag>, Waker)>,
}

impl WakeGate {
    /// Waits until `poll_source` is ready. It is safe to cancel.
    pub fn wait<T>(
        &mut self,
        mut poll_source: impl FnMut(&mut Context<'_>) -> Poll<T>,
    ) -> impl Future<Output = T> {
        poll_fn(move |task| self.poll(task, &mut poll_source))
    }

    #[inline]
    fn poll<T>(
        &mut self,
        task: &Context<'_>,
        poll_source: impl FnOnce(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        let (flag, waker) = match &self.armed {
            Some(armed) if armed.0.task.will_wake(task.waker()) => armed,
            _ => self.arm(task.waker()),
        };

        // Clear the flag before the poll, so that a wake-up during the poll causes another.
        let is_woken = flag.is_woken.load(Ordering::Acquire) && flag.is_woken.swap(false, Ordering::AcqRel);
        if !is_woken {
            return Poll::Pending;
        }

        let polled = poll_source(&mut Context::from_waker(waker));
        if polled.is_ready() {
            // A ready source has not registered the waker, and may have more.
            flag.is_woken.store(true, Ordering::Relaxed);
        }
        polled
    }

    #[cold]
    fn arm(&mut self, task: &Waker) -> &(Arc<WakeFlag>, Waker) {
        let flag = Arc::new(WakeFlag { is_woken: AtomicBool::new(true), task: task.clone() });
        self.armed.insert((Arc::clone(&flag), Waker::from(flag)))
    }
}

/// Awaits `future`, and polls it only when its own waker has fired.
pub fn when_woken<F: Future>(mut future: Pin<&mut F>) -> impl Future<Output = F::Output> {
    let mut gate = WakeGate::default();
    poll_fn(move |task| gate.poll(task, |task| future.as_mut().poll(task)))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use super::*;

    #[derive(Default)]
    struct Task(AtomicUsize);

    impl Wake for Task {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Polls the gate for `task`, and returns the waker that its source has got if that was polled.
    fn source_waker(gate: &mut WakeGate, task: &Waker, answer: Poll<()>) -> Option<Waker> {
        let mut given = None;
        let _ = gate.poll(&Context::from_waker(task), |source| {
            given = Some(source.waker().clone());
            answer
        });
        given
    }

    #[test]
    fn a_source_is_polled_at_first_after_its_wake_up_after_a_result_and_for_a_new_task() {
        let task = Arc::new(Task::default());
        let waker = Waker::from(Arc::clone(&task));
        let mut gate = WakeGate::default();

        let source = source_waker(&mut gate, &waker, Poll::Pending).expect("the first poll");
        assert!(source_waker(&mut gate, &waker, Poll::Pending).is_none());

        source.wake();
        assert_eq!(task.0.load(Ordering::Relaxed), 1);
        assert!(source_waker(&mut gate, &waker, Poll::Ready(())).is_some());
        assert!(source_waker(&mut gate, &waker, Poll::Pending).is_some());
        assert!(source_waker(&mut gate, &waker, Poll::Pending).is_none());

        let other_task = Waker::from(Arc::new(Task::default()));
        assert!(source_waker(&mut gate, &other_task, Poll::Pending).is_some());
    }
}
