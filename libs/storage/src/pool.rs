//! Mapped memory that waits for its next user, and returns to the kernel if none comes.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use loggos_sync::Mutex;
use memmap2::MmapMut;

const KEPT_FOR: Duration = Duration::from_secs(5);

/// Request buffers and the journal's groups.
pub(crate) static BUFFERS: Pool = Pool::new();
/// The huge pages of direct writes.
pub(crate) static STAGING: Pool = Pool::new();
/// The parts that are uploaded to tiered storage.
pub(crate) static UPLOADS: Pool = Pool::new();

/// Frees the memory that has not been used for some seconds, so that a server shrinks after a burst.
pub fn release_unused() {
    for pool in [&BUFFERS, &STAGING, &UPLOADS] {
        pool.release_unused(Instant::now());
    }
}

pub(crate) struct Pool(Mutex<Unused>);

struct Unused {
    /// Each with the time of its return. The most recently used one is the last.
    mappings: VecDeque<(MmapMut, Instant)>,
    bytes: usize,
}

impl Pool {
    const fn new() -> Self {
        Self(Mutex::new(Unused { mappings: VecDeque::new(), bytes: 0 }))
    }

    /// The most recently used mapping of exactly `len` bytes, which the processor's cache may still have.
    pub(crate) fn take(&self, len: usize) -> Option<MmapMut> {
        let mut unused = self.0.lock();
        let index = unused.mappings.iter().rposition(|(memory, _)| memory.len() == len)?;
        let (memory, _) = unused.mappings.remove(index)?;
        unused.bytes -= len;
        Some(memory)
    }

    /// Keeps `memory`, and frees the oldest mappings beyond `bytes_max`.
    pub(crate) fn put(&self, memory: MmapMut, bytes_max: usize) {
        if memory.len() > bytes_max {
            return;
        }

        let mut unused = self.0.lock();
        unused.bytes += memory.len();
        unused.mappings.push_back((memory, Instant::now()));
        let is_over_bound = unused.bytes > bytes_max;
        drop(unused);

        if is_over_bound {
            self.free_oldest_while(|bytes, _| bytes > bytes_max);
        }
    }

    fn release_unused(&self, now: Instant) {
        self.free_oldest_while(|_, returned| now.duration_since(returned) > KEPT_FOR);
    }

    /// `is_surplus` gets the pool's bytes, and the time at which its oldest mapping returned.
    fn free_oldest_while(&self, is_surplus: impl Fn(usize, Instant) -> bool) {
        loop {
            let mut unused = self.0.lock();
            let bytes = unused.bytes;
            let oldest = unused.mappings.pop_front_if(|(_, returned)| is_surplus(bytes, *returned));
            let Some((memory, _)) = oldest else { return };
            unused.bytes -= memory.len();

            // Unmapping takes a while, so it happens without the lock.
            drop(unused);
            drop(memory);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pool_is_bounded_by_size_and_by_age() {
        let pool = Pool::new();
        for pages in [1, 2, 3, 9] {
            pool.put(MmapMut::map_anon(pages << 12).expect("memory"), 5 << 12);
        }
        assert!(pool.take(9 << 12).is_none(), "it is larger than the pool");
        assert!(pool.take(1 << 12).is_none(), "the oldest has made room");
        assert!(pool.take(2 << 12).is_some());

        pool.release_unused(Instant::now() + 2 * KEPT_FOR);
        assert!(pool.take(3 << 12).is_none());
        assert_eq!(pool.0.lock().bytes, 0);
    }
}
