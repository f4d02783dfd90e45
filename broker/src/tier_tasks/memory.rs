//! The memory budget for the log objects (parts) that are being uploaded to remote storage.

use std::sync::Arc;

use loggos_storage::sizing::largest_window_bytes;
use loggos_tier::LARGE_PART_BYTES;
use loggos_tier::part::PART_BYTES;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The number of full-size uploads (`PART_BYTES` each) that even the smallest machine may have in flight.
pub(super) const PARTS_MIN: usize = 4;

/// How many full-size uploads (`PART_BYTES` each) this machine's cores and memory allow in flight.
pub(super) fn affordable_parts() -> usize {
    (largest_window_bytes() / PART_BYTES).max(PARTS_MIN)
}

/// The memory budget for uploads, as a semaphore with one permit per byte.
pub(super) struct UploadMemory(Arc<Semaphore>);

/// The memory reserved for one object that is being uploaded, released when dropped.
pub(super) struct PartReservation(Arc<Mutex<Option<OwnedSemaphorePermit>>>);

impl UploadMemory {
    /// A budget with room for `parts` uploads of `PART_BYTES` each.
    pub fn new(parts: usize) -> Self {
        Self(Arc::new(Semaphore::new(parts * PART_BYTES)))
    }

    /// Waits for and reserves the memory for a partition's next upload. `bytes` is how much the partition has
    /// yet to upload; a large amount reserves `PART_BYTES`.
    pub async fn reserve(&self, bytes: u64) -> PartReservation {
        let permits = if bytes >= LARGE_PART_BYTES as u64 { PART_BYTES as u32 } else { bytes as u32 };
        let permit = Arc::clone(&self.0).acquire_many_owned(permits).await;
        let permit = permit.expect("the budget is never closed");
        PartReservation(Arc::new(Mutex::new(Some(permit))))
    }
}

impl PartReservation {
    /// Returns a function that gives this memory back to the budget early. It is called if a read hangs on
    /// the disk, and so never drops this reservation.
    pub fn revoker(&self) -> impl FnOnce() + use<> {
        let permit = Arc::clone(&self.0);
        move || *permit.lock() = None
    }
}

impl Drop for PartReservation {
    fn drop(&mut self) {
        // Release the permit explicitly, because a function from `revoker` may still share the `Arc`.
        *self.0.lock() = None;
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn large_parts_fill_the_budget_until_one_is_dropped() {
        let memory = UploadMemory::new(PARTS_MIN);
        let reserve = || memory.reserve(LARGE_PART_BYTES as u64).now_or_never();
        let mut held: Vec<_> = std::iter::from_fn(reserve).collect();
        assert_eq!(held.len(), PARTS_MIN);

        let _unused_revoker = held[0].revoker();
        held.remove(0);
        assert!(reserve().is_some());
    }

    #[test]
    fn a_revoked_reservation_frees_the_budget_once() {
        let memory = UploadMemory::new(1);
        let hung = memory.reserve(LARGE_PART_BYTES as u64).now_or_never().expect("an unused budget");
        hung.revoker()();
        assert_eq!(memory.0.available_permits(), PART_BYTES);

        drop(hung);
        assert_eq!(memory.0.available_permits(), PART_BYTES);
    }
}
