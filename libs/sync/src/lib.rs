//! The locks, threads, channels and clock of the journal and the logs (decision 0072).
//!
//! Without debug assertions, these are the types of `parking_lot` and `std` themselves. With them, each is a
//! wrapper that first asks whether a simulation schedules the calling thread.
//!
//! [`WakeGate`] is for the servers' async tasks, and the same in both builds.

#[cfg(debug_assertions)]
mod seam;
mod wake_gate;

pub use parking_lot::{MutexGuard, RwLockReadGuard};
#[cfg(debug_assertions)]
pub use seam::{
    locks::{Condvar, Mutex, RwLock, unlocked},
    mpsc, scheduled, thread,
    time::Instant,
};
pub use wake_gate::{WakeGate, when_woken};
#[cfg(not(debug_assertions))]
pub use {
    parking_lot::{Condvar, Mutex, RwLock},
    std::{sync::mpsc, thread, time::Instant},
};

/// Runs `work` without the lock.
#[cfg(not(debug_assertions))]
#[inline]
pub fn unlocked<T, R>(guard: &mut MutexGuard<'_, T>, work: impl FnOnce() -> R) -> R {
    MutexGuard::unlocked(guard, work)
}
