//! Local retention for tiered partitions: deletes (*evicts*) local segments that remote storage has.

use loggos_protocol::ids::{Offset, Timestamp};
use loggos_registry::clock;
use loggos_tier::Head;

use super::RemoteLog;
use crate::log::{LocalRetention, LogError};

/// The size of a log's disk, and whether the disk is short of space, as inputs to local retention.
#[derive(Clone, Copy, Debug)]
pub struct DiskSpace {
    pub total_bytes: u64,
    pub is_short: bool,
}

impl RemoteLog {
    /// Deletes the local records that are before the remote log's start offset, and applies local retention
    /// if `may_evict`. Waits for the disk.
    ///
    /// # Errors
    /// The log's errors.
    pub fn trim(&self, disk: DiskSpace, may_evict: bool) -> Result<(), LogError> {
        self.follow_head_start()?;
        if !may_evict {
            return Ok(());
        }

        let rolled = self.roll_for_eviction(disk.total_bytes, clock::now());
        let evicted = self.evict(disk.is_short, clock::now());
        rolled.and(evicted)
    }

    /// Applies local retention. If the disk `is_short` of space, evicts every segment that remote storage
    /// has. Otherwise a follower only rolls its log. Waits for the disk.
    ///
    /// Eviction (deleting a local segment) stops at the remote log's end offset as recorded in the registry,
    /// so remote storage has every evicted record. Eviction also stops at the first local offset that the
    /// store is known to have lost, since an upload restores that offset from this log.
    ///
    /// # Errors
    /// The log's errors.
    pub fn evict(&self, is_short: bool, now: Timestamp) -> Result<(), LogError> {
        let config = self.replica.config();
        if !config.remote_storage_enable || config.cleanup_policy.compact {
            return Ok(());
        }

        let mut retention = LocalRetention::of(&config);
        if is_short {
            retention.bytes = Some(0);
        }

        let upto =
            if is_short && !self.replica.leads() { self.followed_tiered_end() } else { self.evictable_end() };
        let upto = self.before_losses(upto);
        self.move_local_start(|| self.log.retention().evict(upto, retention, now))
    }

    /// Rolls the active segment before it grows large relative to `disk_bytes`, since local retention deletes
    /// only closed segments.
    fn roll_for_eviction(&self, disk_bytes: u64, now: Timestamp) -> Result<(), LogError> {
        let config = self.replica.config();
        if !config.remote_storage_enable || config.cleanup_policy.compact {
            return Ok(());
        }

        // `evict` rolls the active segment if it is too large for the given size limit, and deletes segments
        // before the given offset. With offset 0, the call only rolls.
        self.log.retention().evict(
            Offset::ZERO,
            LocalRetention { ms: None, bytes: Some(disk_bytes / 2) },
            now,
        )
    }

    /// The offset below which this follower may delete local segments, because remote storage has the same
    /// records. 0 if the follower's log diverges from the remote log, since deleting records would hide the
    /// divergence.
    fn followed_tiered_end(&self) -> Offset {
        let agrees = |head: &Head| self.log.log_end() < head.end || self.continues(head);
        self.head()
            .filter(|head| head.root.is_some() && agrees(head))
            .map_or(Offset::ZERO, |head| head.end.min(self.replica.high_watermark()))
    }

    /// Runs `change`, and wakes the followers' fetches if the local log start has moved, since fetch sessions
    /// skip an idle partition.
    fn move_local_start<T>(&self, change: impl FnOnce() -> T) -> T {
        let before = self.log.log_start();
        let outcome = change();
        if self.log.log_start() != before {
            self.replica.progress.fetches.moved();
        }
        outcome
    }

    /// Deletes the local log up to the end of the last corrupt range that remote storage has intact. The
    /// other replicas may have deleted those offsets locally, and so can't supply them for a repair. Returns
    /// whether anything was deleted.
    pub(in crate::partition) fn evict_holes(&self) -> Result<bool, LogError> {
        let upto = self.before_losses(self.evictable_end());
        let hole = self.log.integrity().holes().into_iter().rfind(|hole| hole.start < upto);
        let Some(hole) = hole else { return Ok(false) };
        if self.log.compaction().is_compacted() || !self.log.repairer().confirm_holes()? {
            return Ok(false);
        }

        self.move_local_start(|| self.log.retention().delete_records_before(hole.end.min(upto)))?;
        Ok(true)
    }

    /// Lowers `upto` to the first local record that the store has lost, since this log may have the last
    /// copy.
    fn before_losses(&self, upto: Offset) -> Offset {
        self.repair_start().map_or(upto, |start| start.min(upto))
    }

    /// The offset below which remote storage has this leader's records; 0 for a follower.
    fn evictable_end(&self) -> Offset {
        let Some((_, head)) = self.led_head() else { return Offset::ZERO };
        let is_emptied = self.state.lock().emptied == Some(head);
        if is_emptied { Offset::ZERO } else { head.end.min(self.replica.high_watermark()) }
    }

    /// On the leader, deletes the local records that are before the remote log's start offset, which
    /// retention or DeleteRecords has advanced. Waits for the disk.
    fn follow_head_start(&self) -> Result<(), LogError> {
        let start =
            self.led_head().map_or(Offset::ZERO, |(_, head)| head.start.min(self.replica.high_watermark()));
        if start > self.log.log_start() {
            self.move_local_start(|| self.log.retention().delete_records_before(start))?;
        }
        Ok(())
    }

    /// The base offset of the first local segment, if that segment still holds records from before the
    /// partition's log start, which must be erased from the disk. Records that only left the local log, and
    /// are still in remote storage, need no erasure.
    pub fn partly_deleted_segment(&self) -> Option<Offset> {
        let is_deleted = |base: &Offset| {
            !self.is_tiered() || self.head().is_some_and(|head| head.root.is_none() || head.start > *base)
        };
        self.log.segments().partly_deleted_segment().filter(is_deleted)
    }

    /// Returns a copy of `head` (the registry's record of the remote log) that lists no objects, for
    /// disabling tiered storage. From now on no local segment is deleted in reliance on `head`, since writing
    /// the copy to the registry may succeed even if no response comes.
    pub(in crate::partition) fn empty(&self, head: Head) -> Head {
        self.state.lock().emptied = Some(head);
        head.emptied(self.log.log_start().max(head.start))
    }
}
