//! Until when a member is certain to own its partitions. Delivery compares it with the clock, so a process
//! that was stopped delivers nothing before its member has heard from the group.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

#[derive(Debug)]
pub struct Lease {
    origin: Instant,
    /// Nanoseconds from `origin` to the expiry.
    length: AtomicU64,
}

impl Lease {
    pub fn expired() -> Self {
        Self { origin: Instant::now(), length: AtomicU64::new(0) }
    }

    pub fn holds(&self, now: Instant) -> bool {
        now < self.origin + Duration::from_nanos(self.length.load(Ordering::Acquire))
    }

    /// Sets the expiry, and returns whether the previous one had passed.
    pub fn renew(&self, until: Instant) -> bool {
        let length =
            u64::try_from(until.saturating_duration_since(self.origin).as_nanos()).unwrap_or(u64::MAX);
        let previous = Duration::from_nanos(self.length.swap(length, Ordering::AcqRel));
        self.origin.elapsed() >= previous
    }
}
