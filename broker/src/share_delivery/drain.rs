//! Before a leadership handover or a shutdown, a partition *drains* for its key-ordered share groups: the
//! partition delivers no more records, and waits for members to acknowledge the records that they hold. The
//! next leader would otherwise block those records' keys until the locks expire.
//!
//! In a handover, draining begins once the next leader has caught up, and each share partition with
//! unacknowledged records delays the handover through a `HandoverHold`. A shutdown waits in
//! [`SharePartitionManager::drain`].

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::SharePartitionManager;
use super::claim::SharePartitionClaim;
use crate::partition::replication::ACKNOWLEDGEMENT_WAIT_MS;

const CHECK_INTERVAL: Duration = Duration::from_millis(10);

impl SharePartitionManager {
    /// For a shutdown: stops delivering to key-ordered share groups, and waits until their members have
    /// acknowledged the records that they hold, or until a timeout.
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

    /// Whether a key-ordered share partition must deliver no more records, because a shutdown or a leadership
    /// handover waits for the outstanding acknowledgements. A fetch checks this again after acquiring, so
    /// that either the waiting side sees the fetch's record locks, or the fetch sees this flag and gives its
    /// records back.
    pub(super) fn is_draining(&self, claim: &SharePartitionClaim) -> bool {
        claim.is_ordered()
            && (self.drains_all.load(Ordering::SeqCst) || claim.partition.leader.has_ready_successor())
    }

    /// If a shutdown or a leadership handover waits for this share partition's acknowledgements, wakes its
    /// waiting fetches so that they return. Clients send no acknowledgement while their fetch is outstanding.
    pub(super) fn wake_if_draining(&self, claim: &SharePartitionClaim) {
        if self.is_draining(claim) {
            claim.wake_fetches();
        }
    }
}
