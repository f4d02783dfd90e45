//! Advances a partition's log start offset, by retention or DeleteRecords.

use loggos_protocol::ids::{LeaderEpoch, Offset, Timestamp};
use loggos_protocol::kafka::ErrorCode;

use super::{Partition, code_of};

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

    /// Applies retention. Waits for the disk.
    pub fn expire(&self, now: Timestamp) {
        if self.is_tiered() || (self.has_head() && self.head().is_none()) {
            // The leader moves the log start in the head first.
            return self.log.expire_producers(now);
        }
        match self.log.expire(self.high_watermark(), now) {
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
