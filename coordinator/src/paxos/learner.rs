//! The Paxos learner. It holds the *chosen prefix*, which is the log of chosen values up to the first gap, as
//! far as that log is kept for other servers to catch up from. It also holds the values chosen beyond the
//! gap.
//!
//! Chosen values never change. A second value for a chosen slot proves a safety violation, and stops the
//! process. The chosen prefix is also the applied one: the engine emits `Apply` for each slot as the prefix
//! grows.

use std::collections::{BTreeMap, VecDeque};

use super::ballot::{Ballot, Slot};
use super::event::{PaxosOptions, SafetyViolation, SnapshotMeta};
use super::value::SlotValue;

/// Snapshot thresholds are staggered in this many steps, so that the servers don't all take snapshots at
/// once.
const SNAPSHOT_SPREAD: u64 = 16;

/// The Multi-Paxos learner: the values that one server knows to be chosen.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Learner {
    /// Slots up to this one are no longer in the log, only in the snapshot.
    floor: Slot,
    /// The chosen values of the slots above `floor`, up to and including `chosen_upto`.
    log: VecDeque<SlotValue>,
    chosen_upto: Slot,
    /// Values known to be chosen beyond the first gap. The proposer's window bounds them.
    beyond: BTreeMap<Slot, SlotValue>,
    snapshot: Option<SnapshotMeta>,
    entries_since: u64,
    bytes_since: u64,
    /// A snapshot was requested and is not stored yet.
    snapshot_in_progress: bool,
}

impl Learner {
    /// A learner that starts from a snapshot, or from the beginning.
    pub fn new(snapshot: Option<SnapshotMeta>) -> Self {
        let floor = snapshot.map_or(Slot::ZERO, |meta| meta.slot);
        Self {
            floor,
            log: VecDeque::new(),
            chosen_upto: floor,
            beyond: BTreeMap::new(),
            snapshot,
            entries_since: 0,
            bytes_since: 0,
            snapshot_in_progress: false,
        }
    }

    /// The commit index: the values of all slots up to here are known to be chosen, and are applied.
    pub fn chosen_upto(&self) -> Slot {
        self.chosen_upto
    }

    /// The last slot that is no longer in the log, only in the snapshot.
    pub fn floor(&self) -> Slot {
        self.floor
    }

    /// The newest stored snapshot.
    pub fn snapshot(&self) -> Option<SnapshotMeta> {
        self.snapshot
    }

    /// The chosen value of `slot`, if it is in the log or known beyond the gap.
    pub fn value(&self, slot: Slot) -> Option<&SlotValue> {
        if slot <= self.floor {
            None
        } else if slot <= self.chosen_upto {
            self.log.get(slot.since(self.floor) as usize - 1)
        } else {
            self.beyond.get(&slot)
        }
    }

    /// The values of the log from slot `from` on, which must be above `floor`, the last slot that has left
    /// the log: as many as fit into `bytes_limit`, but at least one.
    pub fn values_from(&self, from: Slot, bytes_limit: usize) -> Vec<SlotValue> {
        let mut bytes = 0;
        let mut values = Vec::new();
        for value in self.log.iter().skip(from.since(self.floor.next()) as usize) {
            bytes += value.weight();
            if bytes > bytes_limit && !values.is_empty() {
                break;
            }
            values.push(value.clone());
        }
        values
    }

    /// Records that `value` is chosen in `slot`.
    ///
    /// # Errors
    /// [`SafetyViolation::ChosenChanged`] if another value is known to be chosen there.
    pub fn learn(&mut self, slot: Slot, value: SlotValue, ballot: Ballot) -> Result<(), SafetyViolation> {
        if slot <= self.floor {
            return Ok(());
        }

        match self.value(slot) {
            Some(known) if *known == value => Ok(()),
            Some(_) => Err(SafetyViolation::ChosenChanged { ballot, slot }),
            None => {
                assert!(slot > self.chosen_upto, "I8: every slot of the prefix has its value");
                self.beyond.insert(slot, value);
                Ok(())
            }
        }
    }

    /// Advances the commit index by one slot if that slot's chosen value is known, and returns the slot and
    /// the value to be applied.
    pub fn advance(&mut self) -> Option<(Slot, SlotValue)> {
        let slot = self.chosen_upto.next();
        let value = self.beyond.remove(&slot)?;
        if slot <= self.chosen_upto {
            // Slot numbers saturate, so the highest has no successor.
            return None;
        }

        self.log.push_back(value.clone());
        self.chosen_upto = slot;
        assert_eq!(self.log.len() as u64, slot.since(self.floor), "I8: the log has no gaps");

        self.entries_since += value.entry_count();
        self.bytes_since += value.weight() as u64;
        Some((slot, value))
    }

    /// Whether a snapshot is due. If so, marks the snapshot as in progress. `share` (0 to 15) offsets the
    /// thresholds, so that the servers take snapshots at different times.
    pub fn wants_snapshot(&mut self, options: &PaxosOptions, share: u64) -> bool {
        let part = |whole: u64| whole / 2 + whole / 2 * share / SNAPSHOT_SPREAD;
        // Both thresholds grow with a large tree, so that snapshots cost a bounded share of all writing.
        let scale = self.snapshot.map_or(1, |last| last.bytes.div_ceil(options.snapshot_bytes.max(1)).max(1));
        let due = self.entries_since / scale >= part(options.snapshot_entries)
            || self.bytes_since / scale >= part(options.snapshot_bytes);
        if !due {
            return false;
        }

        self.begin_snapshot()
    }

    /// Begins a snapshot; false if one is in progress.
    pub fn begin_snapshot(&mut self) -> bool {
        if self.snapshot_in_progress {
            return false;
        }

        self.snapshot_in_progress = true;
        self.entries_since = 0;
        self.bytes_since = 0;
        true
    }

    /// The snapshot in progress has failed. The log is kept, and the next snapshot is requested when it is
    /// due.
    pub fn snapshot_failed(&mut self) {
        self.snapshot_in_progress = false;
    }

    /// Drops the log entries that a newly stored snapshot covers, except for the last `keep_slots` slots or
    /// `keep_bytes` bytes, which lagging servers may still fetch. Returns the last dropped slot, if any was
    /// dropped.
    pub fn snapshot_stored(&mut self, meta: SnapshotMeta, options: &PaxosOptions) -> Option<Slot> {
        self.snapshot_in_progress = false;
        if self.snapshot.is_some_and(|known| known.slot >= meta.slot) || meta.slot > self.chosen_upto {
            return None;
        }
        self.snapshot = Some(meta);

        let mut tail_slots = 0;
        let mut tail_bytes = 0;
        let covered = self.log.iter().take(meta.slot.since(self.floor) as usize).rev();
        for value in covered.take(options.keep_slots as usize) {
            tail_bytes += value.weight();
            if tail_bytes > options.keep_bytes {
                break;
            }
            tail_slots += 1;
        }

        let floor = meta.slot.minus(tail_slots);
        if floor <= self.floor {
            return None;
        }

        assert!(floor <= self.chosen_upto, "I17: only applied slots are released");
        self.log.drain(..floor.since(self.floor) as usize);
        self.floor = floor;
        Some(floor)
    }

    /// On a witness, which keeps no log, advances the commit index to `upto` without the values. Every voter
    /// with a tree has the values up to there.
    pub fn skip_to(&mut self, upto: Slot) {
        if upto > self.chosen_upto {
            self.floor = upto;
            self.chosen_upto = upto;
            self.log.clear();
            self.beyond = self.beyond.split_off(&upto.next());
        }
    }

    /// The values known to be chosen in slots above the commit index, which wait for a gap to be filled.
    pub fn beyond(&self) -> impl Iterator<Item = (Slot, &SlotValue)> {
        self.beyond.iter().map(|(slot, value)| (*slot, value))
    }

    /// Restarts the learner from a peer's snapshot, which has replaced the state.
    pub fn restored(&mut self, meta: SnapshotMeta) {
        assert!(meta.slot > self.chosen_upto, "a snapshot is installed only to get ahead");
        *self = Self { beyond: self.beyond.split_off(&meta.slot.next()), ..Self::new(Some(meta)) };
    }

    pub(super) fn check_invariants(&self) {
        debug_assert_eq!(
            self.floor.plus(self.log.len() as u64),
            self.chosen_upto,
            "I8: the log is the prefix"
        );
        debug_assert!(self.beyond.range(..self.chosen_upto.next()).next().is_none(), "a slot has one value");
        debug_assert!(
            self.snapshot.is_none_or(|meta| meta.slot <= self.chosen_upto),
            "I17: a snapshot covers applied slots only"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use loggos_protocol::ids::Timestamp;

    fn value(n: u64) -> SlotValue {
        SlotValue::batch(Timestamp::new(0), vec![Bytes::from(n.to_be_bytes().to_vec())])
    }

    fn filled(upto: u64) -> Learner {
        let mut learner = Learner::new(None);
        for n in 1..=upto {
            learner.learn(Slot::new(n), value(n), Ballot::NONE).unwrap();
            assert_eq!(learner.advance(), Some((Slot::new(n), value(n))));
        }
        learner
    }

    #[test]
    fn values_beyond_a_gap_wait_for_it_to_be_filled() {
        let mut learner = filled(2);
        learner.learn(Slot::new(4), value(4), Ballot::NONE).unwrap();
        assert_eq!(learner.advance(), None);
        learner.learn(Slot::new(3), value(3), Ballot::NONE).unwrap();
        assert_eq!(learner.advance(), Some((Slot::new(3), value(3))));
        assert_eq!(learner.advance(), Some((Slot::new(4), value(4))));
        assert_eq!(learner.chosen_upto(), Slot::new(4));
    }

    #[test]
    fn a_chosen_value_never_changes() {
        let mut learner = filled(2);
        assert!(learner.learn(Slot::new(2), value(2), Ballot::NONE).is_ok());
        assert!(learner.learn(Slot::new(2), value(9), Ballot::NONE).is_err());
    }

    #[test]
    fn the_log_is_truncated_below_a_stored_snapshot_and_not_further() {
        let mut learner = filled(10);
        let options = PaxosOptions { keep_slots: 3, ..PaxosOptions::default() };
        let floor = learner.snapshot_stored(SnapshotMeta { slot: Slot::new(8), bytes: 1 }, &options);
        assert_eq!(floor, Some(Slot::new(5)));
        assert_eq!(learner.value(Slot::new(5)), None);
        assert_eq!(learner.value(Slot::new(6)), Some(&value(6)));
        assert_eq!(learner.values_from(Slot::new(9), usize::MAX), vec![value(9), value(10)]);
        assert_eq!(learner.values_from(Slot::new(6), 1).len(), 1);
    }

    #[test]
    fn the_tail_below_a_snapshot_is_bounded_in_bytes() {
        let options = PaxosOptions { keep_bytes: 2 * value(1).weight() + 1, ..PaxosOptions::default() };
        let floor = filled(10).snapshot_stored(SnapshotMeta { slot: Slot::new(8), bytes: 1 }, &options);
        assert_eq!(floor, Some(Slot::new(6)));
    }

    #[test]
    fn snapshots_become_rarer_as_they_grow() {
        let options = PaxosOptions { snapshot_entries: 20, ..PaxosOptions::default() };
        let slots_until_due = |bytes| {
            let mut learner = Learner::new(Some(SnapshotMeta { slot: Slot::ZERO, bytes }));
            (1..100).find(|&n| {
                learner.learn(Slot::new(n), value(n), Ballot::NONE).unwrap();
                learner.advance();
                learner.wants_snapshot(&options, 0)
            })
        };
        assert_eq!(
            [0, 1, 4].map(|times| slots_until_due(times * options.snapshot_bytes)),
            [10, 10, 40].map(Some)
        );
    }

    #[test]
    fn a_snapshot_from_elsewhere_replaces_the_prefix() {
        let mut learner = filled(2);
        learner.learn(Slot::new(9), value(9), Ballot::NONE).unwrap();
        learner.restored(SnapshotMeta { slot: Slot::new(8), bytes: 1 });
        assert_eq!(learner.advance(), Some((Slot::new(9), value(9))));
        assert_eq!(learner.floor(), Slot::new(8));
    }
}
