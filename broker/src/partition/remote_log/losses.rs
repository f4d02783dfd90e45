//! Tracks the parts that the object store has lost. The leader uploads its log again from the first lost
//! offset that is still local.
//!
//! A *part* is an object in the store with a range of the log, and the *head* says which offsets the parts
//! should have. A lost part's records may survive only in the local logs, so local retention stops at
//! `repair_start` until the new upload, a *rewrite*, is committed. The result of a check that began before a
//! rewrite is dropped, because the check would report the replaced parts as lost again.

use std::ops::Range;

use loggos_protocol::ids::{Offset, Timestamp};
use loggos_tier::loss::{self, Loss};
use loggos_tier::{History, TierError};

use super::RemoteLog;

/// The objects (parts) of a partition's remote log that the object store is known to have lost.
#[derive(Default)]
pub(super) struct LostParts {
    found: Vec<Loss>,
    /// The time of the object store listing that lacked expected objects, and so triggered the last check for
    /// lost objects.
    listing: Option<Timestamp>,
    /// Whether the partition must be checked for lost objects again, as after an upload has found the root of
    /// the remote log's index missing.
    pub is_suspected: bool,
    /// Counts the uploads that replaced lost objects, and the new leader epochs. A check for lost objects
    /// discards its result if this number has changed meanwhile.
    rewrites: u64,
}

impl LostParts {
    /// In a new leader epoch, requests a new check if any objects are known to be lost. Until that check, the
    /// known losses still block local retention, although another leader may have repaired them.
    pub(super) fn begin_epoch(&mut self) {
        self.listing = None;
        self.is_suspected = !self.found.is_empty();
        self.rewrites += 1;
    }

    pub(super) fn rewritten_from(&mut self, start: Offset) {
        self.found.retain_mut(|loss| {
            loss.offsets.end = loss.offsets.end.min(start);
            !loss.offsets.is_empty()
        });
        self.rewrites += 1;
    }
}

impl RemoteLog {
    /// Whether this leader must check whether the object store has lost any of the partition's objects.
    /// `listing` is the time of the store's last listing, if that listing lacked expected objects.
    pub fn suspects_losses(&self, listing: Option<Timestamp>) -> bool {
        let has_parts = self.led_head().is_some_and(|(_, head)| head.root.is_some());
        let known = &self.state.lock().losses;
        let is_news = known.listing != listing && (listing.is_some() || !known.found.is_empty());
        has_parts && (is_news || known.is_suspected)
    }

    /// On the leader, finds and remembers the objects of the remote log that the store lacks. `listing` is
    /// the time of the store listing that triggered this check. Waits for the store.
    ///
    /// # Errors
    /// The store's errors.
    pub fn check_parts(&self, history: &History, listing: Option<Timestamp>) -> Result<(), TierError> {
        let rewrites = self.state.lock().losses.rewrites;
        let Some((_, head)) = self.led_head() else { return Ok(()) };
        let found = loss::unaccepted(&head, loss::find(history, &head, false)?);

        let known = &mut self.state.lock().losses;
        if known.rewrites == rewrites {
            *known = LostParts { found, listing, is_suspected: false, rewrites };
        }
        Ok(())
    }

    /// The offsets from the log start on that the store is known to lack.
    pub fn losses(&self) -> Vec<Loss> {
        let mut found = self.state.lock().losses.found.clone();
        found.retain(|loss| {
            self.led_head().is_some_and(|(_, head)| head.root.is_some() && loss.offsets.end > head.start)
        });
        found
    }

    /// Whether the leader must upload before it repairs its corrupt log. The repair would delete the local
    /// log up to the last corrupt range, which remote storage has intact. But that would also delete earlier
    /// records that the store has lost, and of which this log may have the only copy.
    pub(in crate::partition) fn must_upload_before_repair(&self) -> bool {
        let Some(start) = self.repair_start() else { return false };

        let holes = self.log.integrity().holes();
        holes.iter().all(|hole| self.can_supply(hole))
            && holes.last().is_some_and(|last| start < last.start)
            && !self.replica.config().remote_log_copy_disable
    }

    /// Whether the remote copy of `offsets` can replace the local copy.
    pub(in crate::partition) fn can_supply(&self, offsets: &Range<Offset>) -> bool {
        let is_apart = |loss: &Loss| loss.offsets.end <= offsets.start || offsets.end <= loss.offsets.start;

        self.head().is_some_and(|head| head.root.is_some() && offsets.end <= head.end)
            && self.losses().iter().all(is_apart)
            && !self.log.compaction().is_compacted()
    }

    /// The offset from which the log must be uploaded again to replace the objects that the store has lost;
    /// `None` if the local log can't replace any.
    pub(super) fn repair_start(&self) -> Option<Offset> {
        let local_start = self.log.log_start();
        let loss = self.losses().into_iter().find(|loss| loss.offsets.end > local_start)?;
        let start = loss.offsets.start.max(local_start);
        if self.replica.config().cleanup_policy.compact || self.log.compaction().has_cleaned_from(start) {
            // A compacted log must be uploaded again from its start, which must still be local. Earlier
            // remote objects may have records whose tombstones the local cleaner has removed.
            self.head().map(|head| head.start).filter(|start| *start >= local_start)
        } else {
            Some(start)
        }
    }
}
