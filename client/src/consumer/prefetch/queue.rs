//! The queue between the fetcher and one reader. It counts bytes, so that the fetcher can bound it, and
//! polls, so that the member notices a reader that hangs.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::Waker;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

#[derive(Debug)]
pub struct Queue<T> {
    state: Mutex<Buffer<T>>,
    limit: usize,
    /// Wakes the fetcher at half the limit.
    drained: Arc<Notify>,
    was_polled: AtomicBool,
    records: AtomicU64,
}

#[derive(Debug)]
struct Buffer<T> {
    items: VecDeque<T>,
    bytes: usize,
    is_closed: bool,
    /// Present while the reader has nothing to do.
    waker: Option<Waker>,
    /// When the reader was last found alive.
    alive_at: Instant,
}

impl<T> Queue<T> {
    pub fn new(limit: usize, drained: Arc<Notify>) -> Arc<Self> {
        let state = Buffer {
            items: VecDeque::new(),
            bytes: 0,
            is_closed: false,
            waker: None,
            alive_at: Instant::now(),
        };
        let was_polled = AtomicBool::new(true);
        let records = AtomicU64::new(0);
        Arc::new(Self { state: Mutex::new(state), limit: limit.max(1), drained, was_polled, records })
    }

    /// The bytes that were pushed and not yet released.
    pub fn bytes(&self) -> usize {
        self.state.lock().bytes
    }

    pub fn is_full(&self) -> bool {
        let state = self.state.lock();
        state.is_closed || state.bytes >= self.limit
    }

    pub fn is_closed(&self) -> bool {
        self.state.lock().is_closed
    }

    pub fn push(&self, item: T, bytes: usize) {
        self.update(|state| {
            if !state.is_closed {
                state.bytes += bytes;
                state.items.push_back(item);
            }
        });
    }

    pub fn pop(&self) -> Option<T> {
        self.state.lock().items.pop_front()
    }

    /// Stops counting the bytes of a popped item.
    pub fn release(&self, bytes: usize) {
        let mut state = self.state.lock();
        let was_high = state.bytes > self.limit / 2;
        state.bytes = state.bytes.saturating_sub(bytes);
        if was_high && state.bytes <= self.limit / 2 {
            self.drained.notify_one();
        }
    }

    /// Ends the queue, and drops its items.
    pub fn close(&self) {
        self.update(|state| {
            state.is_closed = true;
            state.bytes = 0;
            state.items = VecDeque::new();
        });
    }

    /// Registers the reader's waker. Returns `false` instead if the queue is closed, or if the reader
    /// `may_take` something, given whether items are queued.
    pub fn park(&self, waker: &Waker, may_take: impl FnOnce(bool) -> bool) -> bool {
        let mut state = self.state.lock();
        let must_wait = !state.is_closed && !may_take(!state.items.is_empty());
        state.waker = must_wait.then(|| waker.clone());
        must_wait
    }

    pub fn wake(&self) {
        self.update(|_| {});
    }

    pub fn note_poll(&self) {
        self.was_polled.store(true, Ordering::Relaxed);
    }

    /// For how long the reader has neither polled nor waited. It is as exact as the calls are frequent,
    /// which spares the reader the bookkeeping.
    pub fn unattended_for(&self) -> Duration {
        let mut state = self.state.lock();
        if self.was_polled.swap(false, Ordering::Relaxed) || state.waker.is_some() {
            state.alive_at = Instant::now();
        }
        let unattended = state.alive_at.elapsed();
        drop(state);

        // A cancelled poll leaves its waker behind. A reader that still waits registers it again.
        self.wake();
        unattended
    }

    /// Only the reader calls it, so it needs no atomic addition.
    pub fn count_records(&self, count: usize) {
        self.records.store(self.records() + count as u64, Ordering::Relaxed);
    }

    pub fn records(&self) -> u64 {
        self.records.load(Ordering::Relaxed)
    }

    /// Changes the state, and wakes the reader outside the lock.
    fn update(&self, change: impl FnOnce(&mut Buffer<T>)) {
        let mut state = self.state.lock();
        change(&mut state);
        let waker = state.waker.take();
        drop(state);

        if let Some(waker) = waker {
            waker.wake();
        }
    }
}
