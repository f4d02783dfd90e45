//! Keeps a hung disk from blocking the threads that also serve a broker's other log directories
//! (docs/decisions/0078). A broker's only directory is not isolated, and runs everything in place.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use crate::Log;

/// With so many threads in its writes, a directory is crowded. This bounds the threads that a hang takes.
const WRITERS_MAX: usize = 16;

#[derive(Default)]
pub struct Isolation {
    is_enabled: AtomicBool,
    is_hung: AtomicBool,
    writers: AtomicUsize,
}

impl Isolation {
    pub fn enable(&self) {
        self.is_enabled.store(true, Ordering::Relaxed);
    }

    #[inline]
    pub fn is_enabled(&self) -> bool {
        self.is_enabled.load(Ordering::Relaxed)
    }

    pub fn set_hung(&self, is_hung: bool) {
        self.is_hung.store(is_hung && self.is_enabled(), Ordering::Relaxed);
    }

    /// Whether requests and shared tasks must keep out of the directory's logs.
    #[inline]
    pub fn is_hung(&self) -> bool {
        self.is_hung.load(Ordering::Relaxed)
    }

    /// Whether further writers should wait without a thread.
    #[inline]
    pub fn is_crowded(&self) -> bool {
        self.writers.load(Ordering::Relaxed) >= WRITERS_MAX
    }
}

/// Counts a writer until it returns or panics.
struct Writing<'a>(&'a Isolation);

impl Drop for Writing<'_> {
    fn drop(&mut self) {
        self.0.writers.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Log {
    /// That of its log directory.
    #[inline]
    pub fn isolation(&self) -> &Isolation {
        &self.core.files.isolation
    }

    /// Runs a write to this log. In an isolated directory, the calling thread's other tasks go on elsewhere.
    #[inline]
    pub fn write_isolated<T>(&self, write: impl FnOnce() -> T) -> T {
        let isolation = self.isolation();
        if !isolation.is_enabled() {
            return write();
        }

        isolation.writers.fetch_add(1, Ordering::Relaxed);
        let _writing = Writing(isolation);
        self.core.files.blocking(write)
    }

    /// Takes a lock that a write to this log may hold for as long as the disk hangs.
    #[inline]
    pub fn lock_isolated<G>(&self, try_lock: impl FnOnce() -> Option<G>, lock: impl FnOnce() -> G) -> G {
        if !self.isolation().is_enabled() {
            return lock();
        }
        try_lock().unwrap_or_else(|| self.core.files.blocking(lock))
    }
}
