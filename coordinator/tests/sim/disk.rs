//! A server's disk: the promise block, the ledger's records, snapshots.
//!
//! Writes are made durable in groups, one at a time: the promise first, then the records in order, as the
//! real ledger does. A crash in between leaves any intermediate state. Corruption of durable records is
//! always detected: the server then starts uncertain, and stays so until its engine clears that.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{BufMut, Bytes};
use loggos_coordinator::paxos::ballot::{Ballot, Slot};
use loggos_coordinator::paxos::event::{LedgerRecord, PaxosWrite, SnapshotMeta};
use rand::RngExt;
use rand::rngs::SmallRng;

/// Snapshots kept.
const SNAPSHOTS_KEPT: usize = 3;

/// A durable record, and the hint that was durable before it: what is lost lies above that.
#[derive(Clone, Debug)]
struct Kept {
    record: LedgerRecord,
    hint: Slot,
}

/// The votes among these records.
fn votes(records: &[Kept]) -> impl Iterator<Item = (Slot, Ballot)> {
    records.iter().filter_map(|kept| match kept.record {
        LedgerRecord::Accepted { ballot, slot, .. } => Some((slot, ballot)),
        LedgerRecord::Learned { .. } => None,
    })
}

/// A snapshot: the engine's part and the state machine's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blob {
    /// The engine's part.
    pub head: Bytes,
    /// The state.
    pub state: Bytes,
}

impl Blob {
    /// Encodes it with a checksum, for a peer.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_u32(u32::try_from(self.head.len()).expect("a small head"));
        out.put_slice(&self.head);
        out.put_slice(&self.state);
        let crc = crc32fast::hash(&out);
        out.put_u32(crc);
        out
    }

    /// Decodes it; `None` if it is corrupt.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (bytes, crc) = bytes.split_last_chunk::<4>()?;
        if crc32fast::hash(bytes).to_be_bytes() != *crc {
            return None;
        }
        let (len, rest) = bytes.split_first_chunk::<4>()?;
        let (head, state) = rest.split_at_checked(u32::from_be_bytes(*len) as usize)?;
        Some(Self { head: Bytes::copy_from_slice(head), state: Bytes::copy_from_slice(state) })
    }
}

/// The effect of a crash on the group that was being written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Torn {
    /// There was none.
    Idle,
    /// Nothing of it is there.
    Lost,
    /// A part of it.
    Part,
    /// All of it is durable, but unacknowledged.
    Whole,
}

/// Corruption found while the server runs.
#[derive(Clone, Debug)]
struct Corruption {
    /// Records of slots above this one may be missing.
    above: Slot,
    /// The number of records when it was found.
    stood: usize,
    /// The votes that memory alone holds.
    lost: BTreeSet<(Slot, Ballot)>,
}

/// The disk of one server id.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    /// The promise block.
    pub promise: Ballot,
    records: Vec<Kept>,
    /// The highest hint.
    pub chosen_upto: Slot,
    /// Corruption that is not repaired yet.
    pub uncertain_above: Option<Slot>,
    /// Corruption found while the server runs. A start finds it again until it is repaired.
    corruption: Option<Corruption>,
    /// Votes that were durable once and are unreadable now.
    pub lost: BTreeSet<(Slot, Ballot)>,
    /// The highest durable vote of each slot, and the slots whose chosen value is kept.
    votes: BTreeMap<Slot, Ballot>,
    learned: BTreeSet<Slot>,
    /// Records up to here were released.
    pub released: Slot,
    snapshots: BTreeMap<Slot, Blob>,
    waiting: Vec<PaxosWrite>,
    group: Option<Vec<PaxosWrite>>,
    /// The snapshot being received, and its bytes so far.
    receiving: Option<(Slot, Vec<u8>)>,
}

impl Disk {
    /// Takes a write.
    pub fn push(&mut self, write: PaxosWrite) {
        self.waiting.push(write);
    }

    /// Starts the next group; false if one is in progress or nothing waits.
    pub fn begin_group(&mut self) -> bool {
        if self.group.is_some() || self.waiting.is_empty() {
            return false;
        }
        self.group = Some(std::mem::take(&mut self.waiting));
        true
    }

    /// The group is durable: these are its writes, in order.
    pub fn finish_group(&mut self) -> Vec<PaxosWrite> {
        let group = self.group.take().expect("a group was under way");
        self.keep_promise(&group);
        for write in &group {
            self.keep(write, write.records.len());
        }
        group
    }

    /// A power cut: the group in flight is durable wholly, partly, or not at all. Returns the writes,
    /// truncated to their durable part.
    pub fn crash(&mut self, rng: &mut SmallRng) -> (Torn, Vec<PaxosWrite>) {
        self.waiting.clear();
        self.receiving = None;
        let end = self.end_group(rng);
        // Last, because the group in flight may predate the corruption, and must not clear its marker.
        self.lose_memory();
        end
    }

    fn end_group(&mut self, rng: &mut SmallRng) -> (Torn, Vec<PaxosWrite>) {
        let Some(mut group) = self.group.take() else { return (Torn::Idle, vec![]) };
        let records: usize = group.iter().map(|write| write.records.len()).sum();
        let outcome = rng.random_range(0..4);
        if outcome == 0 {
            return (Torn::Lost, vec![]);
        }
        self.keep_promise(&group);
        // The promise block is written before any record.
        let mut left = match outcome {
            1 => 0,
            2 => rng.random_range(0..=records),
            _ => records,
        };
        let torn = if left == records && outcome == 3 { Torn::Whole } else { Torn::Part };
        let mut whole = true;
        for write in &mut group {
            let count = left.min(write.records.len());
            left -= count;
            whole &= count == write.records.len() && torn == Torn::Whole;
            if !whole {
                // Hints and markers come after the records.
                write.chosen_upto = Slot::ZERO;
                write.uncertain = true;
            }
            write.records.truncate(count);
            self.keep(write, count);
        }
        (torn, group)
    }

    fn keep_promise(&mut self, group: &[PaxosWrite]) {
        let promise = group.iter().filter_map(|write| write.promise).max();
        self.promise = self.promise.max(promise.unwrap_or(Ballot::NONE));
    }

    fn keep(&mut self, write: &PaxosWrite, count: usize) {
        let hint = self.chosen_upto;
        for record in &write.records[..count] {
            self.index(record);
            self.records.push(Kept { record: record.clone(), hint });
        }
        self.chosen_upto = self.chosen_upto.max(write.chosen_upto);
        if !write.uncertain {
            self.uncertain_above = None;
        }
    }

    fn index(&mut self, record: &LedgerRecord) {
        match record {
            LedgerRecord::Accepted { ballot, slot, .. } => {
                self.lost.remove(&(*slot, *ballot));
                if let Some(corruption) = &mut self.corruption {
                    corruption.lost.remove(&(*slot, *ballot));
                }
                let known = self.votes.entry(*slot).or_default();
                *known = (*known).max(*ballot);
            }
            LedgerRecord::Learned { slot, .. } => {
                self.learned.insert(*slot);
            }
        }
    }

    fn index_anew(&mut self) {
        self.votes.clear();
        self.learned.clear();
        for kept in std::mem::take(&mut self.records) {
            self.index(&kept.record);
            self.records.push(kept);
        }
    }

    /// Whether a vote at `ballot` in `slot` is stored, or something that supersedes it.
    pub fn covers(&self, slot: Slot, ballot: Ballot) -> bool {
        self.votes.get(&slot).is_some_and(|kept| *kept >= ballot)
            || self.learned.contains(&slot)
            || self.released >= slot
            || self.snapshots.last_key_value().is_some_and(|(covered, _)| *covered >= slot)
    }

    /// Corrupts some records of a running server, which detects it. False if there are none.
    pub fn corrupt_live(&mut self, rng: &mut SmallRng) -> bool {
        let Some((above, lost)) = self.take_some(rng) else { return false };
        // The records still count as kept while the process holds them in memory.
        self.corruption = Some(Corruption { above, stood: self.records.len(), lost: votes(&lost).collect() });
        true
    }

    /// Whether corruption found while the server runs isn't repaired.
    pub fn is_corrupt(&self) -> bool {
        self.corruption.is_some()
    }

    /// Drops the records from before the corruption was found, and the snapshots that depend on them.
    pub fn repaired(&mut self, upto: Slot) {
        if let Some(Corruption { stood, .. }) = self.corruption.take() {
            self.records.drain(..stood);
            self.snapshots = self.snapshots.split_off(&upto);
            self.index_anew();
        }
    }

    /// The process has ended: what only its memory held is gone.
    fn lose_memory(&mut self) {
        if let Some(Corruption { above, lost, .. }) = self.corruption.take() {
            self.lost.extend(lost);
            self.uncertain_above = Some(self.uncertain_above.map_or(above, |known| known.min(above)));
            self.index_anew();
        }
    }

    /// Corrupts some records. False if there are none.
    pub fn corrupt(&mut self, rng: &mut SmallRng) -> bool {
        let Some((above, lost)) = self.take_some(rng) else { return false };
        self.uncertain_above = Some(self.uncertain_above.map_or(above, |known| known.min(above)));
        self.index_anew();
        self.lost.extend(votes(&lost));
        true
    }

    /// Removes some records, and returns the slot above which votes may be missing.
    fn take_some(&mut self, rng: &mut SmallRng) -> Option<(Slot, Vec<Kept>)> {
        if self.records.is_empty() {
            return None;
        }
        let recent = self.records.len().saturating_sub(40);
        let first = rng.random_range(recent..self.records.len());
        let end = if rng.random_bool(0.5) {
            self.records.len()
        } else {
            rng.random_range(first + 1..=self.records.len())
        };
        let lost: Vec<Kept> = self.records.drain(first..end).collect();
        let lowest = lost.iter().map(|kept| kept.record.slot()).min().expect("something was drained");
        // Either the headers can be read, or only what was known before.
        let above = if rng.random_bool(0.5) { lowest.minus(1) } else { lost[0].hint };
        let above = above.min(lowest.minus(1));
        Some((above, lost))
    }

    /// The records, in the order in which they were written.
    pub fn records(&self) -> impl Iterator<Item = &LedgerRecord> {
        self.records.iter().map(|kept| &kept.record)
    }

    /// Records up to `upto` are no longer needed.
    pub fn release(&mut self, upto: Slot) {
        self.released = self.released.max(upto);
        if self.snapshots.is_empty() {
            // A witness records what it releases.
            self.chosen_upto = self.chosen_upto.max(upto);
        }
        let stood = self.corruption.as_ref().map_or(0, |corruption| corruption.stood);
        let gone = self.records[..stood].iter().filter(|kept| kept.record.slot() <= upto).count();
        self.records.retain(|kept| kept.record.slot() > upto);
        if let Some(corruption) = &mut self.corruption {
            corruption.stood -= gone;
        } else {
            self.index_anew();
        }
    }

    /// The prefix that it knows to be chosen, whatever happens to the process.
    pub fn known_upto(&self) -> Slot {
        self.snapshots.last_key_value().map_or(Slot::ZERO, |(slot, _)| *slot).max(self.chosen_upto)
    }

    /// The newest snapshot.
    pub fn snapshot(&self) -> Option<(SnapshotMeta, &Blob)> {
        let (slot, blob) = self.snapshots.last_key_value()?;
        Some((SnapshotMeta { slot: *slot, bytes: blob.encode().len() as u64 }, blob))
    }

    /// The snapshot of this slot.
    pub fn snapshot_at(&self, slot: Slot) -> Option<&Blob> {
        self.snapshots.get(&slot)
    }

    /// A snapshot is durable under its name.
    pub fn write_snapshot(&mut self, slot: Slot, blob: Blob) {
        self.snapshots.insert(slot, blob);
        while self.snapshots.len() > SNAPSHOTS_KEPT {
            self.snapshots.pop_first();
        }
    }

    /// Stores received bytes. Returns the whole snapshot once it is complete, and otherwise the next offset.
    pub fn receive(&mut self, slot: Slot, offset: u64, total: u64, bytes: &[u8]) -> Result<Vec<u8>, u64> {
        if self.receiving.as_ref().is_none_or(|(known, _)| *known != slot) || offset == 0 {
            self.receiving = Some((slot, Vec::new()));
        }
        let (_, held) = self.receiving.as_mut().expect("it was just set");
        if held.len() as u64 == offset {
            held.extend_from_slice(bytes);
        }
        if (held.len() as u64) < total {
            Err(held.len() as u64)
        } else {
            Ok(self.receiving.take().expect("held").1)
        }
    }

    /// Whether a snapshot is on its way in.
    pub fn is_receiving(&self) -> bool {
        self.receiving.is_some()
    }
}

#[cfg(test)]
mod tests {
    use loggos_coordinator::paxos::ballot::ServerId;
    use loggos_coordinator::paxos::event::LedgerWriteId;
    use loggos_coordinator::paxos::value::SlotValue;
    use rand::SeedableRng;

    use super::*;

    /// A vote in this slot, of a server that knows of no corruption.
    fn vote(slot: u64) -> PaxosWrite {
        let record = LedgerRecord::Accepted {
            ballot: Ballot::of(1, ServerId::FIRST),
            slot: Slot::new(slot),
            value: SlotValue::Noop,
        };
        PaxosWrite {
            ticket: LedgerWriteId(slot),
            promise: None,
            records: vec![record],
            chosen_upto: Slot::ZERO,
            uncertain: false,
        }
    }

    #[test]
    fn corruption_found_while_a_write_is_in_flight_is_found_again_after_the_crash() {
        for seed in 0..100 {
            let mut rng = SmallRng::seed_from_u64(seed);
            let mut disk = Disk::default();
            disk.push(vote(1));
            assert!(disk.begin_group());
            disk.finish_group();
            disk.push(vote(2));
            assert!(disk.begin_group());
            assert!(disk.corrupt_live(&mut rng), "the first vote");
            disk.crash(&mut rng);
            assert_eq!(disk.uncertain_above, Some(Slot::ZERO), "seed {seed}");
        }
    }
}
