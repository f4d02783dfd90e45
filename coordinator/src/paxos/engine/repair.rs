//! Damage that is found on the disk while the server runs: what the disk holds no more, memory still does.
//!
//! Every vote that is open here, and every value known to be chosen that isn't in the prefix yet, is written
//! once more; a new snapshot stands for the prefix. When all that is durable, whatever was written before the
//! damage was found may go, and the damage with it. A crash before that finds the damage at the next start:
//! the server is then uncertain, as ever.

use std::collections::VecDeque;

use super::{Engine, Step};
use crate::paxos::ballot::Slot;
use crate::paxos::event::{Action, Record};

/// About how many bytes of values are written at once.
const PIECE_BYTES: usize = 1 << 20;

/// A repair under way.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Repair {
    /// The prefix that a snapshot must stand for.
    covered: Slot,
    /// Slots whose votes and values are still to be written again.
    slots: VecDeque<Slot>,
    /// Such a snapshot is stored, or none is needed.
    snapshot: bool,
}

impl Engine {
    /// The shell has found damage, and calls everything up to now doubtful.
    pub(super) fn start_repair(&mut self, step: &mut Step<'_>) {
        let covered = self.learner.chosen_upto();
        let beyond = self.learner.beyond().map(|(slot, _)| slot);
        let mut slots: Vec<Slot> =
            self.acceptor.reports(Slot::FIRST).map(|(slot, _)| slot).chain(beyond).collect();
        slots.sort_unstable();
        slots.dedup();
        let snapshot = self.is_witness() || covered == Slot::ZERO;
        self.repair = Some(Repair { covered, slots: slots.into(), snapshot });
        self.request_repair_snapshot(step);
    }

    fn request_repair_snapshot(&mut self, step: &mut Step<'_>) {
        if self.repair.as_ref().is_some_and(|repair| !repair.snapshot) && self.learner.begin_snapshot() {
            self.take_snapshot(step);
        }
    }

    /// A snapshot is stored, or couldn't be.
    pub(super) fn repair_snapshot_done(&mut self, step: &mut Step<'_>, stored: Option<Slot>) {
        let Some(repair) = &mut self.repair else { return };
        repair.snapshot |= stored.is_some_and(|slot| slot >= repair.covered);
        if stored.is_some() {
            self.request_repair_snapshot(step);
        }
    }

    /// Writes the next piece when the one before is durable, and tells when all are.
    pub(super) fn advance_repair(&mut self, step: &mut Step<'_>) {
        if self.repair.is_none() || !self.outbox.is_clean() {
            return;
        }
        let mut bytes = 0;
        while bytes < PIECE_BYTES
            && let Some(slot) = self.repair.as_mut().and_then(|repair| repair.slots.pop_front())
        {
            let accepted = self.acceptor.accepted(slot);
            let vote =
                accepted.map(|(ballot, value)| Record::Accepted { ballot, slot, value: value.clone() });
            // Behind the vote, which may be for another value: a start believes the last record of a slot
            // that was chosen by then.
            let chosen = self.learner.value(slot).map(|value| Record::Learned { slot, value: value.clone() });
            for record in vote.into_iter().chain(chosen) {
                bytes += record.value().weight();
                self.outbox.record(record);
            }
        }
        let done = |repair: &mut Repair| repair.slots.is_empty() && repair.snapshot && bytes == 0;
        if let Some(Repair { covered, .. }) = self.repair.take_if(done) {
            step.act(Action::Repaired { upto: covered });
        }
    }
}
