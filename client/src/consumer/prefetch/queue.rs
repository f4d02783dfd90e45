//! A queue with one reader, which may be a thread or a task. It counts bytes, so that its writer can bound
//! it.

use std::collections::VecDeque;
use std::task::{Context, Poll, Waker};

use parking_lot::{Condvar, Mutex};

#[derive(Debug)]
pub struct Queue<T> {
    state: Mutex<State<T>>,
    filled: Condvar,
}

#[derive(Debug)]
struct State<T> {
    items: VecDeque<T>,
    bytes: usize,
    closed: bool,
    waker: Option<Waker>,
}

impl<T> Queue<T> {
    pub const fn new() -> Self {
        let state = State { items: VecDeque::new(), bytes: 0, closed: false, waker: None };
        Self { state: Mutex::new(state), filled: Condvar::new() }
    }

    /// The bytes that were pushed and not yet released.
    pub fn bytes(&self) -> usize {
        self.state.lock().bytes
    }

    pub fn push(&self, item: T, bytes: usize) {
        self.update(|state| {
            state.bytes += bytes;
            state.items.push_back(item);
        });
    }

    /// Puts back items that were popped and not released.
    pub fn push_front(&self, items: Vec<T>) {
        self.update(|state| items.into_iter().rev().for_each(|item| state.items.push_front(item)));
    }

    /// Ends the queue. Its items can still be read.
    pub fn close(&self) {
        self.update(|state| state.closed = true);
    }

    /// Drops and releases the items for which `stale` returns a size.
    pub fn purge(&self, stale: impl Fn(&T) -> Option<usize>) {
        let State { items, bytes, .. } = &mut *self.state.lock();
        items.retain(|item| stale(item).inspect(|size| *bytes -= size).is_none());
    }

    /// Stops counting the bytes of a popped item, and returns how many are left.
    pub fn release(&self, bytes: usize) -> usize {
        let mut state = self.state.lock();
        state.bytes -= bytes;
        state.bytes
    }

    pub fn try_pop(&self) -> Option<T> {
        self.state.lock().items.pop_front()
    }

    /// Blocks until there is an item; `None` once the queue is closed and empty.
    pub fn pop_blocking(&self) -> Option<T> {
        let mut state = self.state.lock();
        self.filled.wait_while(&mut state, |state| state.items.is_empty() && !state.closed);
        state.items.pop_front()
    }

    /// The same for a task.
    pub fn poll_pop(&self, context: &Context<'_>) -> Poll<Option<T>> {
        let mut state = self.state.lock();
        if state.items.is_empty() && !state.closed {
            state.waker = Some(context.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(state.items.pop_front())
    }

    /// Changes the state, and wakes the reader outside the lock.
    fn update(&self, change: impl FnOnce(&mut State<T>)) {
        let mut state = self.state.lock();
        change(&mut state);
        let waker = state.waker.take();
        drop(state);
        self.filled.notify_all();
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}
