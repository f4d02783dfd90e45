//! The last step of a share fetch for a key-ordered group: the member gets its records only once the registry
//! has stored their locks (decision 0090).

use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::kafka::ErrorCode;
use tokio::time::{Instant, timeout_at};

use super::acquire::ShareDelivery;
use super::claim::SharePartitionClaim;
use super::{SharePartitionManager, ShareSession, now};
use crate::planted::Bug;

/// Storing a fetch's record locks in the registry may take at most the lock duration divided by this number.
/// The limit is tight, because the locks already run during the write, while the member counts on having the
/// whole duration. When a lock expires, the key's next record may be delivered.
const LOCK_PARTS: u32 = 10;
const TIMEOUT_MIN: Duration = Duration::from_millis(500);

/// The registry write that stores the record locks of a [`ShareDelivery`], the records that one fetch has
/// acquired in one partition.
pub struct LockWrite {
    pub claim: Arc<SharePartitionClaim>,
    pub sequence: u64,
    began: Instant,
    timeout: Duration,
}

impl ShareDelivery {
    /// Restarts the timeouts of the acquired records' locks, and requests a registry write that stores the
    /// locks. That write must be durable before the fetch responds. A group without key order needs no write.
    ///
    /// # Errors
    /// If the member has lost a lock already. The caller must then call `take_back`, which releases the other
    /// records.
    pub fn store_locks(&self, session: &ShareSession) -> Result<Option<LockWrite>, ErrorCode> {
        let Some(claim) = &self.claim else { return Ok(None) };
        if Bug::SendsUnstoredLocks.is_planted() {
            return Ok(None);
        }

        let (sequence, lock_ms) = claim.change(|state| {
            (state.store_locks(&session.member, &self.acquired, now()), state.policy().lock_ms)
        })?;
        let sequence = sequence.or(Err(ErrorCode::INVALID_RECORD_STATE))?;

        let timeout = (Duration::from_millis(lock_ms.unsigned_abs()) / LOCK_PARTS).max(TIMEOUT_MIN);
        let write =
            |sequence| LockWrite { claim: Arc::clone(claim), sequence, began: Instant::now(), timeout };
        Ok(sequence.map(write))
    }

    /// Undoes the acquisition of records that won't be sent to the member after all: empties this result, and
    /// makes its records available again.
    pub fn take_back(&mut self, session: &ShareSession) {
        let Self { claim, acquired, .. } = std::mem::take(self);
        if let Some(claim) = claim {
            // This fails only if the share partition's in-memory state was dropped, and then its record locks
            // are gone too.
            let _ = claim.change(|state| state.take_back(&session.member, &acquired));
        }
    }
}

impl LockWrite {
    /// Waits until the registry has stored the record locks. Fails with `REQUEST_TIMED_OUT`, or with the
    /// reason why the share partition's state was dropped.
    async fn wait(&self) -> Result<(), ErrorCode> {
        let waiting = self.claim.wait_until_durable(self.sequence, self.began);
        let outcome = timeout_at(self.began + self.timeout, waiting).await;
        match outcome {
            // Check the elapsed time even after a success. If the process was suspended, the write can be
            // found complete long after the timeout, when the record locks may be about to expire.
            Ok(result) if self.began.elapsed() <= self.timeout => result,
            _ => Err(ErrorCode::REQUEST_TIMED_OUT),
        }
    }
}

impl SharePartitionManager {
    /// For a key-ordered group, waits until the registry has stored the locks of the records that one fetch
    /// has acquired. `deliveries` has those records by partition. A delivery whose locks weren't stored in
    /// time is emptied, and its records are released. No error is returned: if the cause persists, the
    /// member's next fetch gets it.
    pub async fn wait_for_locks(
        &self,
        session: &ShareSession,
        deliveries: impl Iterator<Item = &mut ShareDelivery>,
    ) {
        // Begin all writes before the first wait, so that they share one registry request.
        let writes = Vec::from_iter(deliveries.map(|delivery| (delivery.store_locks(session), delivery)));

        let mut durable = Vec::new();
        for (write, delivery) in writes {
            match write {
                Ok(None) => {}
                Ok(Some(write)) if self.is_durable_in_time(&write).await => durable.push(delivery),
                Ok(Some(_)) | Err(_) => delivery.take_back(session),
            }
        }

        // If the session was closed during the wait, don't send the records. Closing has released them, and
        // another member may have them by now.
        if !durable.is_empty() && session.has_ended() {
            durable.into_iter().for_each(|delivery| delivery.take_back(session));
        }
    }

    async fn is_durable_in_time(&self, write: &LockWrite) -> bool {
        let outcome = write.wait().await;
        if outcome == Err(ErrorCode::REQUEST_TIMED_OUT) && self.lines.lock().take(std::time::Instant::now()) {
            let LockWrite { claim, timeout, .. } = write;
            tracing::warn!(group = %claim.group, topic = %claim.partition.topic(), partition = %claim.partition.id(), ?timeout, "the coordinator hasn't stored the locks of a fetch in time; its records are not delivered yet");
        }
        outcome.is_ok()
    }
}
