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

/// The parts of a partition that the object store is known to have lost.
#[derive(Default)]
pub(super) struct LostParts {
    found: Vec<Loss>,
    /// The time of the store listing that triggered the last check for lost parts.
    listing: Option<Timestamp>,
    /// Whether a new check is needed, as after an upload has found the manifest's root lost.
    pub is_suspected: bool,
    /// The number of rewrites. Each rewrite invalidates a running check.
    rewrites: u64,
}

impl LostParts {
    /// Requests a new check in a new leader epoch. Until then the known losses still block eviction, although
    /// another leader may have repaired them.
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
    /// Whether this leader must check for lost parts. `listing` is the time of the store's last listing, if
    /// that listing lacked expected objects.
    pub fn suspects_losses(&self, listing: Option<Timestamp>) -> bool {
        let has_parts = self.led_head().is_some_and(|(_, head)| head.root.is_some());
        let known = &self.state.lock().losses;
        let is_news = known.listing != listing && (listing.is_some() || !known.found.is_empty());
        has_parts && (is_news || known.is_suspected)
    }

    /// Looks for parts of this leader's head that the store lacks. Waits for the store.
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

    /// Whether remote storage has all corrupt offsets, but evicting them would also delete the only copy of
    /// records that the store has lost.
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

    /// The offset from which an upload must start to replace the lost parts.
    pub(super) fn repair_start(&self) -> Option<Offset> {
        let local_start = self.log.log_start();
        let loss = self.losses().into_iter().find(|loss| loss.offsets.end > local_start)?;
        let start = loss.offsets.start.max(local_start);
        if self.replica.config().cleanup_policy.compact || self.log.compaction().has_cleaned_from(start) {
            // Earlier parts may have records whose tombstones the cleaner has removed.
            self.head().map(|head| head.start).filter(|start| *start >= local_start)
        } else {
            Some(start)
        }
    }
}
