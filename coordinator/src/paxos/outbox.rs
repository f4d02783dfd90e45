//! The engine's pending disk writes, and the messages that must wait until those writes are durable.
//!
//! All that the engine writes while it handles one event (a step) is issued as one [`PaxosWrite`], with a
//! sequence number, its *ticket*. Promises, votes and prepares wait for the newest write so far, and are sent
//! in order once that write is durable.

use std::collections::VecDeque;

use super::ballot::{Ballot, Slot};
use super::event::{LedgerRecord, LedgerWriteId, PaxosWrite};
use super::message::Envelope;
use super::monotonic_time::MonotonicTime;

/// An output of the engine that is held back until a disk write is durable.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum HeldOutput {
    /// A message to send: a promise, a prepare or a heartbeat acknowledgement.
    Send(Envelope),
    /// A vote, for the owner of the ballot, who may be this server.
    Vote { ballot: Ballot, slot: Slot },
    /// This server's own promise to its own candidacy.
    OwnPromise(Ballot),
}

/// The engine's disk writes in flight, and the outputs that wait for them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct DurabilityOutbox {
    issued: LedgerWriteId,
    persisted: LedgerWriteId,
    promise: Option<Ballot>,
    /// The sequence number of the write that holds the latest promise, until that write is durable.
    promise_ticket: Option<LedgerWriteId>,
    records: Vec<LedgerRecord>,
    held: VecDeque<(LedgerWriteId, HeldOutput)>,
    /// Each disk write in flight: its sequence number, when it was issued, and the commit index that it
    /// stores.
    in_flight: VecDeque<(LedgerWriteId, MonotonicTime, Slot)>,
    /// The highest commit index that a durable write has stored.
    known_upto: Slot,
}

impl DurabilityOutbox {
    /// Adds a promise to the disk write that is issued at the end of the current engine step.
    pub fn promise(&mut self, ballot: Ballot) {
        self.promise = self.promise.max(Some(ballot));
        self.promise_ticket = Some(self.last_ticket());
    }

    /// Whether the latest promise would survive a crash.
    pub fn is_promise_durable(&self) -> bool {
        self.promise_ticket.is_none()
    }

    /// Adds a vote or a learned value to the disk write that is issued at the end of the current engine step.
    pub fn record(&mut self, record: LedgerRecord) {
        self.records.push(record);
    }

    /// Holds back an output until all disk writes so far are durable, including the write that the current
    /// engine step has yet to issue.
    pub fn hold(&mut self, held: HeldOutput) {
        self.held.push_back((self.last_ticket(), held));
    }

    /// The sequence number of the latest disk write, counting the write that the current engine step has yet
    /// to issue. Once that write is durable, all writes so far are.
    pub fn last_ticket(&self) -> LedgerWriteId {
        if self.is_dirty() { LedgerWriteId(self.issued.0 + 1) } else { self.issued }
    }

    pub fn is_durable(&self, ticket: LedgerWriteId) -> bool {
        ticket <= self.persisted
    }

    /// Releases an output without waiting for the disk. Only for deliberate bugs.
    pub fn release_early(&mut self, held: HeldOutput) {
        self.held.push_front((LedgerWriteId(0), held));
    }

    /// Returns the promise and the records that were added since the last call, as one disk write for the
    /// caller to perform; `None` if nothing was added.
    pub fn flush(&mut self, chosen_upto: Slot, uncertain: bool, now: MonotonicTime) -> Option<PaxosWrite> {
        if !self.is_dirty() {
            return None;
        }

        assert!(chosen_upto >= self.known_upto, "I8: the stored prefix never shrinks");
        self.issued = LedgerWriteId(self.issued.0 + 1);
        self.in_flight.push_back((self.issued, now, chosen_upto));
        Some(PaxosWrite {
            ticket: self.issued,
            promise: self.promise.take(),
            records: std::mem::take(&mut self.records),
            chosen_upto,
            uncertain,
        })
    }

    /// Records that all disk writes up to the sequence number `ticket` are durable.
    pub fn persisted(&mut self, ticket: LedgerWriteId) {
        self.persisted = self.persisted.max(ticket.min(self.issued));
        self.promise_ticket = self.promise_ticket.filter(|ticket| !self.is_durable(*ticket));
        while let Some((_, _, chosen_upto)) =
            self.in_flight.pop_front_if(|(waiting, _, _)| *waiting <= self.persisted)
        {
            self.known_upto = self.known_upto.max(chosen_upto);
        }
    }

    /// The next output whose write is durable.
    pub fn ready(&mut self) -> Option<HeldOutput> {
        let (ticket, _) = self.held.front()?;
        if !self.is_durable(*ticket) {
            return None;
        }
        self.held.pop_front().map(|(_, held)| held)
    }

    /// Whether nothing is being written.
    pub fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Whether nothing is being written, and nothing waits to be.
    pub fn is_clean(&self) -> bool {
        self.is_idle() && !self.is_dirty()
    }

    /// Whether the current engine step has added a promise or records that `flush` hasn't issued as a disk
    /// write yet.
    pub fn is_dirty(&self) -> bool {
        self.promise.is_some() || !self.records.is_empty()
    }

    /// The slot, at most the commit index `chosen_upto`, up to which the chosen values are durable on this
    /// server. After a crash, the server may not know that those values are chosen.
    pub fn durable_upto(&self, chosen_upto: Slot) -> Slot {
        if self.is_clean() { chosen_upto } else { self.known_upto }
    }

    /// The commit index that this process has durably stored, and so would still know after a crash. It is 0
    /// until the first write after a start is durable.
    pub fn known_upto(&self) -> Slot {
        self.known_upto
    }

    /// The slot of the oldest vote that is not durable yet.
    pub fn oldest_vote(&self) -> Option<Slot> {
        self.held
            .iter()
            .find_map(|(_, held)| if let HeldOutput::Vote { slot, .. } = held { Some(*slot) } else { None })
    }

    /// Whether a vote in `slot` is not durable yet.
    pub fn holds_vote(&self, slot: Slot) -> bool {
        self.held
            .iter()
            .any(|(_, held)| matches!(held, HeldOutput::Vote { slot: voted, .. } if *voted == slot))
    }

    /// When the oldest write in flight was issued.
    pub fn oldest(&self) -> Option<MonotonicTime> {
        self.in_flight.front().map(|(_, since, _)| *since)
    }

    pub(super) fn check_invariants(&self, chosen_upto: Slot) {
        debug_assert!(self.persisted <= self.issued, "I9: only issued writes are durable");
        debug_assert_eq!(self.in_flight.len() as u64, self.issued.0 - self.persisted.0, "no write is lost");
        debug_assert!(self.known_upto <= chosen_upto, "only chosen slots are stored as chosen");
        if let Some(((oldest, _), (newest, _))) = self.held.front().zip(self.held.back()) {
            debug_assert!(*oldest > self.persisted, "an output is released once its write is durable");
            debug_assert!(*newest <= self.issued, "an output waits for a write that was issued");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::ballot::ServerId;

    #[test]
    fn nothing_leaves_before_the_writes_before_it_are_durable() {
        let mut outbox = DurabilityOutbox::default();
        let ballot = Ballot::of(1, ServerId::FIRST);
        outbox.promise(ballot);
        outbox.hold(HeldOutput::OwnPromise(ballot));
        assert_eq!(outbox.ready(), None);
        let write = outbox.flush(Slot::ZERO, false, MonotonicTime::ZERO).unwrap();
        assert_eq!((write.ticket, write.promise), (LedgerWriteId(1), Some(ballot)));
        outbox.hold(HeldOutput::Vote { ballot, slot: Slot::FIRST });
        assert_eq!(outbox.ready(), None, "a second response waits for the same write");
        outbox.persisted(LedgerWriteId(1));
        assert_eq!(outbox.ready(), Some(HeldOutput::OwnPromise(ballot)));
        assert_eq!(outbox.ready(), Some(HeldOutput::Vote { ballot, slot: Slot::FIRST }));
        assert!(outbox.is_idle() && outbox.flush(Slot::ZERO, false, MonotonicTime::ZERO).is_none());
    }
}
