//! The budgets that bound the bytes which the proxy holds.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The bytes of the requests in flight, and likewise of the responses and of the unread fetches.
pub const IN_FLIGHT_BYTES: usize = 64 << 20;

/// A budget of bytes.
#[derive(Clone)]
pub struct Memory(Arc<Semaphore>);

impl Default for Memory {
    fn default() -> Self {
        Self::new(IN_FLIGHT_BYTES)
    }
}

impl Memory {
    pub fn new(bytes: usize) -> Self {
        Self(Arc::new(Semaphore::new(bytes)))
    }

    /// It never waits: requests that each held a part and waited for more would block each other.
    pub fn take(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.0).try_acquire_many_owned(u32::try_from(bytes).ok()?).ok()
    }
}
