//! The budgets that bound the bytes which the proxy holds.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The bytes of one address's bodies in flight, and likewise of all responses and of all unread fetches.
pub const IN_FLIGHT_BYTES: usize = 64 << 20;
/// The bytes of all bodies in flight. One address always leaves room for the largest body of another.
pub const BODIES_BYTES: usize = IN_FLIGHT_BYTES + (16 << 20);

/// Each budget has a reserve of one part in so many, on top of its limit.
const RESERVE_PART: usize = 4;

/// A budget of bytes.
#[derive(Clone)]
pub struct Memory {
    /// What is left of the limit and the reserve.
    free: Arc<Semaphore>,
    limit: usize,
}

impl Default for Memory {
    fn default() -> Self {
        Self::new(IN_FLIGHT_BYTES)
    }
}

impl Memory {
    pub fn new(limit: usize) -> Self {
        Self { free: Arc::new(Semaphore::new(limit + limit / RESERVE_PART)), limit }
    }

    pub fn used(&self) -> usize {
        self.limit + self.limit / RESERVE_PART - self.free.available_permits()
    }

    /// It never waits: requests that each held a part and waited for more would block each other.
    pub fn take(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let permit = self.take_with_reserve(bytes)?;
        (self.used() <= self.limit).then_some(permit)
    }

    /// As [`take`](Self::take), for a caller that holds little, and that others must not crowd out.
    pub fn take_with_reserve(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.free).try_acquire_many_owned(u32::try_from(bytes).ok()?).ok()
    }
}
