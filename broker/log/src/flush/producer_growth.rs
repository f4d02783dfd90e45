//! Wakes the task that enforces the limit on the number of producer states, once appends in a log directory
//! have added a given number of new producers.

use std::future::poll_fn;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;

use futures::task::AtomicWaker;

/// Counts new producer states, and wakes the task that waits to enforce the limit.
#[derive(Default)]
pub struct ProducerGrowth {
    added: AtomicUsize,
    awaited: AtomicUsize,
    waker: AtomicWaker,
}

impl ProducerGrowth {
    /// Waits until `count` states have been added since the last wait ended.
    pub async fn wait(&self, count: usize) {
        self.awaited.store(count, Ordering::SeqCst);
        poll_fn(|task| {
            self.waker.register(task.waker());
            if self.added.load(Ordering::SeqCst) < count { Poll::Pending } else { Poll::Ready(()) }
        })
        .await;
        self.added.store(0, Ordering::SeqCst);
    }

    pub(crate) fn add(&self) {
        if self.added.fetch_add(1, Ordering::SeqCst) + 1 >= self.awaited.load(Ordering::SeqCst) {
            self.waker.wake();
        }
    }
}
