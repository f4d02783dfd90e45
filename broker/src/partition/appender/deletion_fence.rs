//! Refuses produces to a partition of a tiered topic that is about to be deleted. The backup snapshot that is
//! written to the object store before the deletion then has every acknowledged record. This refusal (the
//! *fence*) is kept in memory, and expires if no deletion follows. Transaction markers and replication
//! continue.

use std::time::Duration;

use loggos_protocol::ids::{LeaderEpoch, Offset};
use loggos_registry::clock;

use super::Appender;

/// How long `fence_for_deletion` waits for the appends in progress to release the replica's lock.
const TURN_TIMEOUT: Duration = Duration::from_millis(100);

impl Appender {
    /// Refuses producers' batches for the duration `lease`. A follower records the refusal too, because the
    /// follower may be elected meanwhile.
    ///
    /// Returns the log end if this replica leads and has committed its whole log. No record beyond that end
    /// was acknowledged, with any `acks`, and this replica acknowledges none during the lease.
    pub fn fence_for_deletion(&self, lease: Duration) -> Option<Offset> {
        self.deletion_fence.extend(clock::moment().plus(lease));
        self.leader.check_latest(LeaderEpoch::NONE).ok()?;

        // Each append holds the replica's `turn` lock while it checks `deletion_fence` and writes. So once
        // the lock is taken exclusively here, earlier appends have finished and later appends are refused: no
        // producer's batch can follow the log end that is read here.
        let turn = self.replica.turn.try_write_for(TURN_TIMEOUT)?;
        let end = self.log.log_end();
        drop(turn);

        if self.replica.knows_high_watermark() && self.replica.high_watermark() >= end {
            return Some(end);
        }

        // Start a flush, since with `acks=0` no waiting producer triggers the flush of the last records.
        self.log.flush_for_waiter();
        None
    }
}
