//! The memory of the parts in flight. Large buffers are reused, because the allocator would keep a freed one
//! for each of its arenas.

use std::sync::Arc;

use bytes::Bytes;
use loggos_tier::part::PART_BYTES;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::partition::remote_log::TRAILER_BYTES;

/// The memory of all parts that are being uploaded. Further uploads wait.
const BUDGET_BYTES: usize = 4 * PART_BYTES;
/// A part of this size counts as a full one.
pub(super) const LARGE_BYTES: u64 = 1 << 20;

#[derive(Clone)]
pub(super) struct Memory {
    budget: Arc<Semaphore>,
    spare: Arc<Mutex<Vec<Vec<u8>>>>,
}

/// The memory of one part, until it is dropped.
pub(super) struct Reservation {
    pub buffer: Vec<u8>,
    spare: Option<Arc<Mutex<Vec<Vec<u8>>>>>,
    permit: Arc<Mutex<Option<OwnedSemaphorePermit>>>,
}

impl Memory {
    pub fn new() -> Self {
        Self { budget: Arc::new(Semaphore::new(BUDGET_BYTES)), spare: Arc::default() }
    }

    /// Waits for the memory of a part out of so many `bytes`.
    pub async fn reserve(&self, bytes: u64) -> Reservation {
        let spare = (bytes >= LARGE_BYTES).then(|| Arc::clone(&self.spare));
        let permits = if spare.is_some() { PART_BYTES as u32 } else { bytes as u32 };
        let permit = Arc::clone(&self.budget).acquire_many_owned(permits).await;

        let full = || Vec::with_capacity(PART_BYTES + TRAILER_BYTES);
        let buffer = spare.as_ref().map(|spare| spare.lock().pop().unwrap_or_else(full)).unwrap_or_default();
        let permit = permit.expect("the budget is never closed");
        Reservation { buffer, spare, permit: Arc::new(Mutex::new(Some(permit))) }
    }
}

impl Reservation {
    /// A function that returns this memory to the budget while a hung read still has the buffer.
    pub fn revoker(&self) -> impl FnOnce() + use<> {
        let permit = Arc::clone(&self.permit);
        move || *permit.lock() = None
    }

    /// Takes the buffer back from a part, unless the store still holds it.
    pub fn release(mut self, content: Bytes) {
        self.buffer = content.try_into_mut().map(Vec::from).unwrap_or_default();
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let is_full_size = (PART_BYTES..BUDGET_BYTES).contains(&self.buffer.capacity());
        // A revoked buffer has been replaced. Any other is spare before its permit is free.
        let permit = self.permit.lock().take();
        if is_full_size
            && permit.is_some()
            && let Some(spare) = &self.spare
        {
            spare.lock().push(std::mem::take(&mut self.buffer));
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn four_large_parts_fill_the_budget_and_the_next_reuses_a_buffer() {
        let memory = Memory::new();
        let reserve = || memory.reserve(LARGE_BYTES).now_or_never();
        let mut held: Vec<_> = std::iter::from_fn(reserve).collect();
        assert_eq!(held.len(), 4);
        let mut last = held.pop().expect("four");
        last.buffer.push(7);
        let content = Bytes::from(std::mem::take(&mut last.buffer));
        drop(content.clone());
        last.release(content);
        assert_eq!(reserve().expect("a released buffer").buffer, [7]);
    }

    #[test]
    fn a_revoked_reservation_frees_the_budget_and_leaves_no_spare_buffer() {
        let memory = Memory::new();
        let hung = memory.reserve(LARGE_BYTES).now_or_never().expect("an unused budget");
        hung.revoker()();
        assert_eq!(memory.budget.available_permits(), BUDGET_BYTES);

        drop(hung);
        assert_eq!(memory.budget.available_permits(), BUDGET_BYTES);
        assert!(memory.spare.lock().is_empty());
    }
}
