//! Before a handover or a stop, a partition *drains* for its groups with order by key: it lends no more
//! records, and waits for the acknowledgements of those that members hold. The next leader would otherwise
//! stop their keys until the locks have expired.
//!
//! A handover drains once its successor has caught up, and waits for the hold that such a claim has on its
//! partition's leader. A stop waits in [`Shares::drain`].

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Shares;
use super::claim::Claim;
use crate::partition::replication::ACKNOWLEDGEMENT_WAIT_MS;

const CHECK_INTERVAL: Duration = Duration::from_millis(10);

impl Shares {
    /// Drains all partitions for a stop. Returns when no acknowledgement is awaited, or the time is up.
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

    /// Whether a claim must lend nothing. A fetch checks this again after it has acquired, so that either the
    /// drain sees its locks, or it sees the drain.
    pub(super) fn is_draining(&self, claim: &Claim) -> bool {
        claim.is_ordered()
            && (self.drains_all.load(Ordering::SeqCst) || claim.partition.leader.has_ready_successor())
    }

    /// Clients send no acknowledgement while their fetch waits, so the fetches must notice a drain.
    pub(super) fn wake_if_draining(&self, claim: &Claim) {
        if self.is_draining(claim) {
            claim.wake_fetches();
        }
    }
}
