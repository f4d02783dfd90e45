//! When an append wakes a thread of the journal.
//!
//! Normally the first append of the queue does, and a thread that leaves appends there wakes the next. But
//! the first of a request's many batches would then be written alone, and the request would wait for two
//! flushes. So an appender may defer its own wake-up to its last append. That delays no other appender,
//! because the next append of any thread counts as the queue's first again.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use loggos_sync::MutexGuard;

use super::queue::{Queue, Shared};

/// A queue with more bytes is worth a write of its own. Appending so many takes well under a millisecond.
const DEFERRED_BYTES_MAX: usize = 256 << 10;

thread_local! {
    /// Whether this thread is within [`with_one_wakeup`].
    static IS_DEFERRING: Cell<bool> = const { Cell::new(false) };
    /// The journal to which this thread owes a wake-up.
    static UNWOKEN: Cell<Option<Arc<Shared>>> = const { Cell::new(None) };
}

/// Whether an append's wake-up may wait for the end of [`with_one_wakeup`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Urgency {
    /// The appender may go on to wait for this append.
    Immediate,
    Deferrable,
}

/// Runs `appends`, whose cumulative appends wake the journal only at the end, and so share a write. The
/// thread must call [`wake_deferred`] before it waits for one of those appends, and should before slow work.
#[inline]
pub fn with_one_wakeup<T>(appends: impl FnOnce() -> T) -> T {
    let _deferral = Deferral::begin();
    appends()
}

/// Wakes the journal to which this thread owes a wake-up, if there is one.
pub fn wake_deferred() {
    if let Some(shared) = UNWOKEN.take() {
        shared.work.notify_one();
    }
}

/// Wakes the journal when it is dropped, and so after a panic too.
struct Deferral {
    was_deferring: bool,
}

impl Deferral {
    fn begin() -> Self {
        Self { was_deferring: IS_DEFERRING.replace(true) }
    }
}

impl Drop for Deferral {
    fn drop(&mut self) {
        IS_DEFERRING.set(self.was_deferring);
        wake_deferred();
    }
}

/// Unlocks the `queue` after an append. `is_first` is what [`Queue::awaits_wakeup`] said before that append.
#[inline]
pub(super) fn after_append(
    shared: &Arc<Shared>,
    mut queue: MutexGuard<'_, Queue>,
    is_first: bool,
    urgency: Urgency,
) {
    shared.over_capacity.store(queue.bytes > shared.pending_bytes_max, Ordering::Relaxed);
    if !is_first || !queue.needs_thread() {
        return;
    }

    let is_deferred =
        urgency == Urgency::Deferrable && queue.bytes <= DEFERRED_BYTES_MAX && IS_DEFERRING.get();
    queue.is_wakeup_deferred = is_deferred;
    drop(queue);

    if is_deferred {
        defer(shared);
    } else {
        shared.work.notify_one();
    }
}

fn defer(shared: &Arc<Shared>) {
    let unwoken = match UNWOKEN.take() {
        Some(same) if Arc::ptr_eq(&same, shared) => same,
        Some(other) => {
            other.work.notify_one();
            Arc::clone(shared)
        }
        None => Arc::clone(shared),
    };
    UNWOKEN.set(Some(unwoken));
}
