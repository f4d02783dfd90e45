//! Detects a peer with a diverged history, by keeping a fingerprint of the tree after each slot that is still
//! in the log. Pure.
//!
//! A fingerprint covers the zxid, the leader's ballot, and the leader's time in milliseconds. Two histories
//! differ in these values from the slot at which they diverge. Every snapshot holds the values, so a restart
//! loses nothing. Equal histories that lead to different trees are detected by comparing digests of the whole
//! tree instead (`paxos::digests`).

use std::collections::VecDeque;

use crate::paxos::ballot::Slot;
use crate::peer::notice::HistoryPosition;
use crate::tree::Tree;

/// A checksum (fingerprint) of the tree's zxid, leader ballot and time after each slot that is still in the
/// log. A peer with another fingerprint for the same slot has applied a different history.
pub(super) struct HistoryFingerprints {
    first_slot: u64,
    values: VecDeque<u32>,
}

impl HistoryFingerprints {
    /// Starts the list of fingerprints with that of `tree`, which was restored from the snapshot of `slot`.
    pub fn new(slot: Slot, tree: &Tree) -> Self {
        Self { first_slot: slot.raw(), values: [fingerprint(tree)].into() }
    }

    /// Records the fingerprint of `tree` right after `slot` was applied. Slots must be recorded without gaps.
    pub fn push(&mut self, slot: Slot, tree: &Tree) {
        assert_eq!(slot.raw(), self.newest().slot + 1, "I8: slots are applied without gaps");
        self.values.push_back(fingerprint(tree));
    }

    /// Drops the fingerprints of slots that have left the log. A peer that is so far behind gets a snapshot,
    /// which replaces whatever history the peer had.
    pub fn release_below(&mut self, floor: Slot) {
        while self.first_slot < floor.raw() && self.values.len() > 1 {
            self.values.pop_front();
            self.first_slot += 1;
        }
    }

    pub fn newest(&self) -> HistoryPosition {
        let last = self.values.len() - 1;
        HistoryPosition { slot: self.first_slot + last as u64, fingerprint: self.values[last] }
    }

    /// Whether a peer has applied a different history: this server still has a fingerprint (a checksum of the
    /// tree's zxid, ballot and time) for the slot in the peer's `position`, and it differs from the peer's.
    pub fn contradicts(&self, position: HistoryPosition) -> bool {
        let index = position.slot.checked_sub(self.first_slot).and_then(|index| usize::try_from(index).ok());
        index.and_then(|index| self.values.get(index)).is_some_and(|own| *own != position.fingerprint)
    }
}

fn fingerprint(tree: &Tree) -> u32 {
    let fields = [tree.zxid().raw().to_be_bytes(), tree.epoch().to_be_bytes(), tree.time_ms().to_be_bytes()];
    crc32fast::hash(fields.as_flattened())
}
