//! Loads the producer state of evicted batches, which a replica lacks if its log began at the leader's local
//! start. The state comes from the newest part, in the background, so that no election waits for the object
//! store.

use loggos_protocol::batch::BatchHeader;
use loggos_tier::{Head, History, TierError};

use super::RemoteLog;
use crate::planted::Bug;

impl RemoteLog {
    /// Whether [`RemoteLog::inherit_producers`] has work.
    pub fn may_inherit_producers(&self) -> bool {
        self.head_with_lacking_producers().is_some()
    }

    /// Completes the producer state from the tier. Waits for the store.
    ///
    /// # Errors
    /// The store's errors.
    pub fn inherit_producers(&self, history: &History) -> Result<(), TierError> {
        let Some(head) = self.head_with_lacking_producers() else { return Ok(()) };
        let has_copy = self.is_own(&head) && !Bug::ForgetsEvictedProducers.is_planted();
        let location = if has_copy { history.root(&head)?.producers } else { None };
        let copy = match location {
            Some(location) => match history.bytes(&location) {
                Ok(copy) => Some(copy),
                // Waiting for a lost copy would block all uploads, since each begins with this call.
                Err(error) if history.is_lost(&location, &error)? => None,
                Err(error) => return Err(error),
            },
            None => None,
        };

        let is_valid = self.log.inherit_producers(copy.as_deref(), head.end);
        if !is_valid && let Some(location) = location {
            return Err(TierError::Corrupt(location.part.to_string()));
        }
        Ok(())
    }

    /// Whether a batch is old enough to be the retry of an evicted batch whose producer state this leader has
    /// yet to load.
    pub(in crate::partition) fn may_repeat_evicted(&self, batch: &BatchHeader) -> bool {
        batch.has_producer()
            && self
                .head_with_lacking_producers()
                .is_some_and(|head| self.is_own(&head) && batch.max_timestamp <= head.newest)
    }

    /// The head, if the local producer state lacks earlier batches, and the remote log reaches the offset
    /// where that state begins.
    fn head_with_lacking_producers(&self) -> Option<Head> {
        let from = self.log.producer_store().producers_from()?;
        self.head().filter(|head| head.end >= from)
    }

    /// Whether this topic, rather than a fork's source, wrote the newest part. The source's producer state
    /// doesn't apply, since a producer numbers its batches to a fork from 0 again.
    fn is_own(&self, head: &Head) -> bool {
        head.root.is_some_and(|root| root.part.topic_id == self.log.id().topic_id)
    }
}
