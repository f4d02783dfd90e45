//! A timer for a deadline that moves with every request, and is seldom reached.
//!
//! Setting a Tokio timer takes a lock that all threads share, and polling it registers its waker again. So a
//! timer that will fire in time is left alone, and is set to the current deadline only once it has fired.

use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use futures::FutureExt;
use tokio::task::unconstrained;
use tokio::time::{Instant, Sleep, sleep_until};

#[derive(Default)]
pub(crate) struct LazyTimer {
    /// The timer, and the task that it will wake.
    armed: Option<(Pin<Box<Sleep>>, Waker)>,
}

impl LazyTimer {
    /// Whether `deadline` has passed. If not, the task is woken at that time or earlier.
    #[inline]
    pub(crate) fn poll_until(&mut self, deadline: Instant, task: &mut Context<'_>) -> Poll<()> {
        if let Some((timer, waker)) = &self.armed
            && timer.deadline() <= deadline
            && !timer.is_elapsed()
            && waker.will_wake(task.waker())
        {
            return Poll::Pending;
        }
        self.arm(deadline, task)
    }

    fn arm(&mut self, deadline: Instant, task: &mut Context<'_>) -> Poll<()> {
        let mut timer = Box::pin(sleep_until(deadline));
        // A task that has used up its budget would leave the timer unset, and wouldn't poll it again.
        let elapsed = unconstrained(&mut timer).poll_unpin(task);
        self.armed = Some((timer, task.waker().clone()));
        elapsed
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::time::Duration;

    use super::*;

    const SOON: Duration = Duration::from_millis(10);
    const NEVER: Duration = Duration::from_secs(3600);
    const PATIENCE: Duration = Duration::from_secs(60);

    #[tokio::test]
    async fn the_latest_deadline_counts_whether_it_is_earlier_or_later() {
        for (first, second) in [(SOON, 3 * SOON), (NEVER, SOON), (SOON, SOON)] {
            let mut timer = LazyTimer::default();
            let began = Instant::now();
            let _ = poll_fn(|task| Poll::Ready(timer.poll_until(began + first, task))).await;

            let waiting = poll_fn(|task| timer.poll_until(began + second, task));
            tokio::time::timeout(PATIENCE, waiting).await.expect("the timer fires");
            assert!(began.elapsed() >= second);
        }
    }

    #[tokio::test]
    async fn a_task_without_budget_is_woken_too() {
        let mut timer = LazyTimer::default();
        let deadline = Instant::now() + SOON;
        let mut is_first = true;

        let waiting = poll_fn(|task| {
            if std::mem::take(&mut is_first) {
                while tokio::task::coop::poll_proceed(task).map(|step| step.made_progress()).is_ready() {}
            }
            timer.poll_until(deadline, task)
        });
        tokio::time::timeout(PATIENCE, waiting).await.expect("the timer fires");
    }
}
