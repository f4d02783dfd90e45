//! Repairs disk corruption that is found while the server runs, from the state in memory.
//!
//! The votes and chosen values above the commit index are written again, and a new snapshot covers the slots
//! up to that index. Once these writes are durable, everything written before the corruption was found may be
//! deleted. If the server crashes earlier, the next start finds the corruption, and the acceptor assumes that
//! it may have lost votes.

use std::collections::VecDeque;

use super::{PaxosEngine, Step};
use crate::paxos::ballot::Slot;
use crate::paxos::event::{LedgerRecord, LedgerWriteId, PaxosAction};

/// About how many bytes of values are written at once.
const PIECE_BYTES: usize = 1 << 20;

/// A repair in progress.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct LedgerRepair {
    /// The commit index when the repair began. A new snapshot must cover the slots up to here.
    covered: Slot,
    /// Slots whose votes and values are still to be written again.
    slots: VecDeque<Slot>,
    /// Whether a snapshot of `covered` is stored, or none is needed.
    has_snapshot: bool,
    /// The write that holds the repair's latest records. Later writes are not awaited, because a busy server
    /// always has some in flight.
    awaited: LedgerWriteId,
}

impl PaxosEngine {
    /// Starts to write this server's votes and chosen values again from memory, and to take a snapshot.
    /// Corruption was found on disk, so everything written so far is suspect.
    pub(super) fn start_repair(&mut self, step: &mut Step<'_>) {
        let covered = self.learner.chosen_upto();
        let beyond = self.learner.beyond().map(|(slot, _)| slot);
        let mut slots: Vec<Slot> =
            self.acceptor.reports(Slot::FIRST).map(|(slot, _)| slot).chain(beyond).collect();
        slots.sort_unstable();
        slots.dedup();

        let has_snapshot = self.is_witness() || covered == Slot::ZERO;
        self.repair = Some(LedgerRepair {
            covered,
            slots: slots.into(),
            has_snapshot,
            awaited: self.outbox.last_ticket(),
        });
        self.request_repair_snapshot(step);
    }

    fn request_repair_snapshot(&mut self, step: &mut Step<'_>) {
        let needs_snapshot = self.repair.as_ref().is_some_and(|repair| !repair.has_snapshot);
        if !needs_snapshot {
            return;
        }

        if self.learner.begin_snapshot() {
            self.take_snapshot(step);
        }
    }

    /// Continues the repair of a corrupt ledger after a snapshot has ended. `stored` is the snapshot's slot,
    /// or `None` if the snapshot has failed.
    pub(super) fn repair_snapshot_done(&mut self, step: &mut Step<'_>, stored: Option<Slot>) {
        let Some(repair) = &mut self.repair else { return };
        repair.has_snapshot |= stored.is_some_and(|slot| slot >= repair.covered);
        // A snapshot that was already in progress may cover too little, so request another. After a failure,
        // the repair waits for the next ordinary snapshot instead.
        if stored.is_some() {
            self.request_repair_snapshot(step);
        }
    }

    /// Continues the repair of a corrupt ledger: once the previous write is durable, writes the next
    /// `PIECE_BYTES` of votes and values again. Emits `Repaired` when all of them and the snapshot are
    /// durable.
    pub(super) fn advance_repair(&mut self, step: &mut Step<'_>) {
        if !self.repair.as_ref().is_some_and(|repair| self.outbox.is_durable(repair.awaited)) {
            return;
        }

        let mut bytes = 0;
        let mut has_written = false;
        while bytes < PIECE_BYTES
            && let Some(slot) = self.repair.as_mut().and_then(|repair| repair.slots.pop_front())
        {
            let accepted = self.acceptor.accepted(slot);
            let vote =
                accepted.map(|(ballot, value)| LedgerRecord::Accepted { ballot, slot, value: value.clone() });
            // The learned value is written after the vote, which may be for another value, because recovery
            // trusts the last record of a chosen slot.
            let chosen =
                self.learner.value(slot).map(|value| LedgerRecord::Learned { slot, value: value.clone() });
            for record in vote.into_iter().chain(chosen) {
                bytes += record.value().weight();
                self.outbox.record(record);
                has_written = true;
            }
        }

        if has_written && let Some(repair) = &mut self.repair {
            repair.awaited = self.outbox.last_ticket();
            return;
        }

        let done = |repair: &mut LedgerRepair| repair.slots.is_empty() && repair.has_snapshot;
        if let Some(LedgerRepair { covered, .. }) = self.repair.take_if(done) {
            step.act(PaxosAction::Repaired { upto: covered });
        }
    }
}
