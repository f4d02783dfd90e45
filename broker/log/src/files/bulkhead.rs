//! Keeps a hung disk from blocking the threads that also serve a broker's other log directories (decision
//! 0078). If a broker has only one log directory, the isolation is off, and work runs on the calling thread.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// Once this many threads are writing to a log directory, further writers wait asynchronously instead of
/// occupying a thread. This bounds the threads that a hung disk can block.
const WRITERS_MAX: usize = 16;
/// Once this many calls wait for a log directory's disk, consumers' reads from that directory are rejected.
/// The value is a quarter of tokio's blocking pool.
const BLOCKED_MAX: usize = 128;

/// Counts the threads that wait for one log directory's disk, so that callers can keep a hung disk from
/// taking more threads.
#[derive(Default)]
pub struct DiskBulkhead {
    is_enabled: AtomicBool,
    is_hung: AtomicBool,
    writers: AtomicUsize,
    blocked: AtomicUsize,
}

impl DiskBulkhead {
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

    /// Whether the disk hangs, so that requests and shared tasks must not touch the directory's logs.
    #[inline]
    pub fn is_hung(&self) -> bool {
        self.is_hung.load(Ordering::Relaxed)
    }

    /// Whether so many threads are writing that further writers should wait without occupying a thread.
    #[inline]
    pub fn is_crowded(&self) -> bool {
        self.writers.load(Ordering::Relaxed) >= WRITERS_MAX
    }

    /// Whether so many calls wait for the disk that consumers' reads are rejected. Otherwise each connection
    /// could block a thread on the disk before the disk is detected as hung.
    #[inline]
    pub fn is_saturated(&self) -> bool {
        self.blocked.load(Ordering::Relaxed) >= BLOCKED_MAX
    }

    #[inline]
    pub(crate) fn count_writer(&self) -> CallCountGuard<'_> {
        CallCountGuard::new(&self.writers)
    }

    pub(super) fn count_blocked(&self) -> Option<CallCountGuard<'_>> {
        self.is_enabled().then(|| CallCountGuard::new(&self.blocked))
    }
}

/// Counts a call as in progress until the call returns or panics.
pub(crate) struct CallCountGuard<'a>(&'a AtomicUsize);

impl<'a> CallCountGuard<'a> {
    fn new(calls: &'a AtomicUsize) -> Self {
        calls.fetch_add(1, Ordering::Relaxed);
        Self(calls)
    }
}

impl Drop for CallCountGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_of_several_directories_is_saturated_and_only_until_a_call_returns() {
        let isolation = DiskBulkhead::default();
        assert!(isolation.count_blocked().is_none());

        isolation.enable();
        let mut calls = Vec::from_iter((0..BLOCKED_MAX).map(|_| isolation.count_blocked()));
        assert!(isolation.is_saturated());
        drop(calls.pop());
        assert!(!isolation.is_saturated());
    }
}
