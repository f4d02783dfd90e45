//! Loads the idempotent producers' state for batches that only remote storage has. A replica lacks that state
//! if it began copying at the leader's local log start. The state is read from the newest remote object, in
//! the background, so that no election waits for the object store.

use loggos_protocol::batch::BatchHeader;
use loggos_tier::{Head, History, TierError};

use super::RemoteLog;
use crate::planted::Bug;

impl RemoteLog {
    /// Whether the producer state of earlier batches is still missing, and [`RemoteLog::inherit_producers`]
    /// can load it from remote storage.
    pub fn may_inherit_producers(&self) -> bool {
        self.head_with_lacking_producers().is_some()
    }

    /// Loads the producer state of the batches that this replica never had, from the copy in remote storage.
    /// Waits for the store.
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
                // If the stored producer state is lost, continue without it. An error would block all
                // uploads, since each upload begins with this call.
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

    /// Whether `batch` may be a producer's retry of a batch that only remote storage has, and whose producer
    /// state this leader has yet to load. A batch with a later timestamp than every remote record is no such
    /// retry.
    #[inline]
    pub(in crate::partition) fn may_repeat_evicted(&self, batch: &BatchHeader) -> bool {
        batch.has_producer()
            && self
                .head_with_lacking_producers()
                .is_some_and(|head| self.is_own(&head) && batch.max_timestamp <= head.newest)
    }

    /// The registry's record of the remote log (the head), if the local producer state covers only the
    /// batches from some offset on, and the remote log reaches that offset and so can supply the rest.
    #[inline]
    fn head_with_lacking_producers(&self) -> Option<Head> {
        let from = self.log.producer_store().producers_from()?;
        self.head().filter(|head| head.end >= from)
    }

    /// Whether this topic wrote the newest remote object. A topic that was forked from another topic begins
    /// with that topic's objects, whose producer state doesn't apply: a producer's sequence numbers start at
    /// 0 in the new topic.
    fn is_own(&self, head: &Head) -> bool {
        head.root.is_some_and(|root| root.part.topic_id == self.log.id().topic_id)
    }
}
