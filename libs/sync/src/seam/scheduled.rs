//! What a simulation implements to schedule threads.

use std::cell::RefCell;
use std::mem::DropGuard;
use std::panic::Location;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The line at which a thread waits.
pub type Caller = &'static Location<'static>;

/// Identifies a condition variable or a scope while it is borrowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Address(usize);

impl Address {
    pub(super) fn of<T>(value: &T) -> Self {
        Self(std::ptr::from_ref(value).addr())
    }
}

/// One thread of a simulation.
pub trait ScheduledThread: Send + Sync {
    fn now(&self) -> Instant;

    /// Lets other threads run until `is_ready`. None runs between its last call and the return.
    fn wait_until(&self, is_ready: &mut dyn FnMut() -> bool, caller: Caller);

    /// Lets other threads run until `condvar` is notified. Returns whether the timeout came first.
    fn park(&self, condvar: Option<Address>, timeout: Option<Duration>, caller: Caller) -> bool;

    /// Wakes up to `count` of the threads that are parked on `condvar`.
    fn notify(&self, condvar: Address, count: usize);

    /// Announces a thread that is about to start.
    fn add_thread(&self, name: &str, scope: Option<Address>) -> Arc<dyn ScheduledThread>;

    /// Waits for the thread's first turn.
    fn begin(&self);

    /// Gives up the thread's last turn, also in a panic.
    fn end(&self);

    fn has_ended(&self) -> bool;

    /// Whether all threads of `scope` have ended.
    fn has_scope_ended(&self, scope: Address) -> bool;
}

thread_local! {
    static CURRENT: RefCell<Option<Arc<dyn ScheduledThread>>> = const { RefCell::new(None) };
}

/// `None` outside a simulation.
pub(super) fn current() -> Option<Arc<dyn ScheduledThread>> {
    CURRENT.try_with(|current| current.borrow().clone()).ok().flatten()
}

/// Returns at once outside a simulation.
pub(super) fn wait_until(is_ready: &mut dyn FnMut() -> bool, caller: Caller) {
    if let Some(thread) = current() {
        thread.wait_until(is_ready, caller);
    }
}

/// Runs `work` as `thread`. The threads that it starts join the same simulation.
pub fn run_as<T>(thread: Option<Arc<dyn ScheduledThread>>, work: impl FnOnce() -> T) -> T {
    let Some(thread) = thread else { return work() };
    thread.begin();
    CURRENT.set(Some(Arc::clone(&thread)));

    // Calls the scheduler also in a panic, before unwinding reaches a real wait.
    let _end = DropGuard::new((), |()| {
        CURRENT.set(None);
        thread.end();
    });
    work()
}
