//! Detects a peer with a diverged history, by keeping a fingerprint of the tree after each slot that is still
//! in the log. Pure.
//!
//! A fingerprint covers the zxid, the leader's ballot, and the leader's time in milliseconds. Two histories
//! differ in these values from the slot at which they diverge. Every snapshot holds the values, so a restart
//! loses nothing. Equal histories that lead to different trees are detected by the digests instead.

use std::collections::VecDeque;

use crate::paxos::ballot::Slot;
use crate::peer::notice::HistoryPosition;
use crate::tree::Tree;

/// The tree's fingerprint after each slot that is still in the log.
pub(super) struct HistoryFingerprints {
    first_slot: u64,
    values: VecDeque<u32>,
}

impl HistoryFingerprints {
    /// Begins with the tree of a snapshot.
    pub fn new(slot: Slot, tree: &Tree) -> Self {
        Self { first_slot: slot.raw(), values: [fingerprint(tree)].into() }
    }

    /// Records the tree after the next slot.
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

    /// Whether this server's fingerprint for the slot of `position` is known, and differs.
    pub fn contradicts(&self, position: HistoryPosition) -> bool {
        let index = position.slot.checked_sub(self.first_slot).and_then(|index| usize::try_from(index).ok());
        index.and_then(|index| self.values.get(index)).is_some_and(|own| *own != position.fingerprint)
    }
}

fn fingerprint(tree: &Tree) -> u32 {
    let fields = [tree.zxid().raw().to_be_bytes(), tree.epoch().to_be_bytes(), tree.time_ms().to_be_bytes()];
    crc32fast::hash(fields.as_flattened())
}
