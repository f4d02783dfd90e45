//! Advances a partition's log start offset, by retention or DeleteRecords.

use loggos_protocol::ids::{LeaderEpoch, Offset, Timestamp};
use loggos_protocol::kafka::ErrorCode;
use loggos_registry::clock;

use super::{Partition, code_of};

/// The time that retention goes by. With an unconfirmed clock it is 1970, so that only sizes count.
pub fn expiry_time() -> Timestamp {
    clock::confirmed().unwrap_or(Timestamp::new(0))
}

impl Partition {
    /// Checks the offset of a DeleteRecords request, in which -1 is the high watermark.
    pub fn deletion_point(&self, offset: Offset) -> Result<Offset, ErrorCode> {
        self.check_leader(LeaderEpoch::NONE)?;
        let policy = self.config().cleanup_policy;
        if policy.compact && !policy.delete {
            return Err(ErrorCode::POLICY_VIOLATION);
        }
        let high_watermark = self.high_watermark();
        let offset = if offset == Offset::new(-1) { high_watermark } else { offset };
        if offset > high_watermark || offset < Offset::ZERO {
            return Err(ErrorCode::OFFSET_OUT_OF_RANGE);
        }
        Ok(offset)
    }

    /// Deletes the local records before that offset, and returns the local start. Waits for the disk.
    pub fn delete_records(&self, offset: Offset) -> Result<Offset, ErrorCode> {
        let offset = self.deletion_point(offset)?;
        let start = self.log.delete_records_before(offset).map_err(|error| code_of(&error))?;
        self.progress.waiters.moved();
        Ok(start)
    }

    /// Applies `producer.id.expiration.ms`.
    pub fn expire_producers(&self) {
        self.log.expire_producers(expiry_time());
    }

    /// Applies retention. Waits for the disk.
    pub fn expire(&self) {
        let now = expiry_time();
        // A follower takes its log start from the leader, and a tiered leader moves it in the head first.
        let expired = if !self.leads() || self.is_tiered() || (self.has_head() && self.head().is_none()) {
            self.log.remove_deleted_active().map(|()| 0)
        } else {
            self.expired_segments(now, &|_| ()).and_then(|start| {
                let Some(start) = start else { return Ok(0) };
                let before = self.log.size();
                self.log.delete_records_before(start).map(|_| before.saturating_sub(self.log.size()))
            })
        };
        match expired {
            Ok(0) => {}
            Ok(bytes) => {
                tracing::info!(topic = %self.topic, partition = %self.id, bytes, "retention deleted old segments");
                self.progress.waiters.moved();
            }
            Err(error) => {
                tracing::error!(topic = %self.topic, partition = %self.id, %error, "retention failed; retrying at the next check")
            }
        }
    }

    /// The least log start offset of the in-sync replicas.
    ///
    /// # Errors
    ///
    /// `NOT_LEADER_OR_FOLLOWER`, since only the leader knows it.
    pub fn low_watermark(&self) -> Result<Offset, ErrorCode> {
        self.check_leader(LeaderEpoch::NONE)?;
        let own = self.log.log_start();
        Ok(self.progress.replication.lock().low_watermark(own))
    }
}
