//! Locks and condition variables. A simulation may switch threads before each acquisition.

use std::mem::DropGuard;
use std::panic::Location;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::{MutexGuard, RwLockReadGuard, RwLockWriteGuard};

use super::scheduled::{self, Address};
use super::time::Instant;

#[derive(Debug, Default)]
pub struct Mutex<T>(parking_lot::Mutex<T>);

impl<T> Mutex<T> {
    pub const fn new(value: T) -> Self {
        Self(parking_lot::Mutex::new(value))
    }

    #[track_caller]
    pub fn lock(&self) -> MutexGuard<'_, T> {
        scheduled::wait_until(&mut || !self.0.is_locked(), Location::caller());
        self.0.lock()
    }

    #[track_caller]
    pub fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
        scheduled::wait_until(&mut || true, Location::caller());
        self.0.try_lock()
    }

    pub fn is_locked(&self) -> bool {
        self.0.is_locked()
    }

    pub fn get_mut(&mut self) -> &mut T {
        self.0.get_mut()
    }

    pub fn into_inner(self) -> T {
        self.0.into_inner()
    }
}

/// Runs `work` without the lock.
#[track_caller]
pub fn unlocked<T, R>(guard: &mut MutexGuard<'_, T>, work: impl FnOnce() -> R) -> R {
    let mutex = MutexGuard::mutex(guard);
    let caller = Location::caller();

    MutexGuard::unlocked(guard, || {
        let _relock = DropGuard::new((), |()| scheduled::wait_until(&mut || !mutex.is_locked(), caller));
        work()
    })
}

#[derive(Debug, Default)]
pub struct RwLock<T> {
    real: parking_lot::RwLock<T>,
    /// A waiting writer holds back new readers, so a thread that reads twice can deadlock.
    waiting_writers: AtomicUsize,
}

impl<T> RwLock<T> {
    pub const fn new(value: T) -> Self {
        Self { real: parking_lot::RwLock::new(value), waiting_writers: AtomicUsize::new(0) }
    }

    #[track_caller]
    pub fn read(&self) -> RwLockReadGuard<'_, T> {
        let mut is_ready =
            || !self.real.is_locked_exclusive() && self.waiting_writers.load(Ordering::Relaxed) == 0;
        scheduled::wait_until(&mut is_ready, Location::caller());
        self.real.read()
    }

    #[track_caller]
    pub fn write(&self) -> RwLockWriteGuard<'_, T> {
        if let Some(thread) = scheduled::current() {
            // Readers may still come first.
            thread.wait_until(&mut || true, Location::caller());

            self.waiting_writers.fetch_add(1, Ordering::Relaxed);
            thread.wait_until(&mut || !self.real.is_locked(), Location::caller());
            self.waiting_writers.fetch_sub(1, Ordering::Relaxed);
        }
        self.real.write()
    }
}

#[derive(Debug, Default)]
pub struct Condvar(parking_lot::Condvar);

pub struct WaitTimeoutResult(bool);

impl WaitTimeoutResult {
    pub const fn timed_out(&self) -> bool {
        self.0
    }
}

impl Condvar {
    pub const fn new() -> Self {
        Self(parking_lot::Condvar::new())
    }

    pub fn notify_one(&self) {
        if let Some(thread) = scheduled::current() {
            thread.notify(Address::of(self), 1);
        }
        self.0.notify_one();
    }

    pub fn notify_all(&self) {
        if let Some(thread) = scheduled::current() {
            thread.notify(Address::of(self), usize::MAX);
        }
        self.0.notify_all();
    }

    #[track_caller]
    pub fn wait<T>(&self, guard: &mut MutexGuard<'_, T>) {
        let Some(thread) = scheduled::current() else { return self.0.wait(guard) };
        let caller = Location::caller();
        unlocked(guard, || thread.park(Some(Address::of(self)), None, caller));
    }

    #[track_caller]
    pub fn wait_for<T>(&self, guard: &mut MutexGuard<'_, T>, timeout: Duration) -> WaitTimeoutResult {
        let caller = Location::caller();
        WaitTimeoutResult(match scheduled::current() {
            Some(thread) => unlocked(guard, || thread.park(Some(Address::of(self)), Some(timeout), caller)),
            None => self.0.wait_for(guard, timeout).timed_out(),
        })
    }

    #[track_caller]
    pub fn wait_until<T>(&self, guard: &mut MutexGuard<'_, T>, deadline: Instant) -> WaitTimeoutResult {
        self.wait_for(guard, deadline.duration_since(Instant::now()))
    }

    #[track_caller]
    pub fn wait_while<T>(&self, guard: &mut MutexGuard<'_, T>, mut condition: impl FnMut(&mut T) -> bool) {
        while condition(guard) {
            self.wait(guard);
        }
    }

    #[track_caller]
    pub fn wait_while_for<T>(
        &self,
        guard: &mut MutexGuard<'_, T>,
        mut condition: impl FnMut(&mut T) -> bool,
        timeout: Duration,
    ) {
        let began = Instant::now();
        while condition(guard) {
            if self.wait_for(guard, timeout.saturating_sub(began.elapsed())).timed_out() {
                return;
            }
        }
    }
}
