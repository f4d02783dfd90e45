//! Before a leadership handover or a shutdown, a partition *drains* for its key-ordered share groups: the
//! partition delivers no more records, and waits for members to acknowledge the records that they hold. The
//! next leader would otherwise block those records' keys until the locks expire.
//!
//! A handover drains once its successor has caught up, and waits while a claim has a handover hold on the
//! partition's leader. A shutdown waits in [`SharePartitionManager::drain`].

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::SharePartitionManager;
use super::claim::SharePartitionClaim;
use crate::partition::replication::ACKNOWLEDGEMENT_WAIT_MS;

const CHECK_INTERVAL: Duration = Duration::from_millis(10);

impl SharePartitionManager {
    /// Drains all partitions for a shutdown. Returns when no acknowledgement is awaited, or after a timeout.
    pub(crate) async fn drain(&self) {
        self.drains_all.store(true, Ordering::SeqCst);
        let deadline = Instant::now() + Duration::from_millis(ACKNOWLEDGEMENT_WAIT_MS.unsigned_abs());

        let mut awaited = Vec::from_iter(self.claims.lock().values().cloned());
        awaited.iter().for_each(|claim| self.wake_if_draining(claim));
        loop {
            awaited.retain(|claim| claim.awaits_acknowledgements());
            if awaited.is_empty() || Instant::now() >= deadline {
                return;
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Whether a claim must deliver no more records. A fetch checks again after acquiring, so that either the
    /// drain sees the fetch's locks, or the fetch sees the drain.
    pub(super) fn is_draining(&self, claim: &SharePartitionClaim) -> bool {
        claim.is_ordered()
            && (self.drains_all.load(Ordering::SeqCst) || claim.partition.leader.has_ready_successor())
    }

    /// Wakes a draining claim's fetches, because clients send no acknowledgement while their fetch waits.
    pub(super) fn wake_if_draining(&self, claim: &SharePartitionClaim) {
        if self.is_draining(claim) {
            claim.wake_fetches();
        }
    }
}
