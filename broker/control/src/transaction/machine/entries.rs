//! The transactional ids in memory, with their deadlines. When an id handles an event, its writes, markers
//! and replies are collected first, and are discarded if the handling panics.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use loggos_protocol::ids::TransactionalId;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::registry::transaction::TransactionRecord;

use super::entry::{TransactionEffects, TransactionEntry};
use super::event::{TransactionAction, TransactionRequest, TransactionTicket, TransactionTime};
use crate::deadlines::Deadlines;
use crate::quarantine::{CaughtPanic, Quarantine, QuarantineSubject};

/// All transactional ids in this coordinator's memory, with their deadlines.
#[derive(Default)]
pub(super) struct TransactionEntries {
    by_id: BTreeMap<TransactionalId, Box<TransactionEntry>>,
    timers: Deadlines<TransactionalId>,
    /// The transactional ids that have had an event or reached a deadline, and that the next call of
    /// `advance` must process.
    due: BTreeSet<TransactionalId>,
    /// The transactional ids whose entry was reset after a panic, while a registry read or write was in
    /// flight. Such an entry does nothing until that old result has arrived and is discarded, so that it
    /// can't mistake the result for that of a new request.
    abandoned: BTreeSet<TransactionalId>,
    /// The registry reads and writes, markers and replies that entries have requested since the last call of
    /// `advance`.
    outbox: TransactionEffects,
    quarantine: Arc<Quarantine>,
}

impl TransactionEntries {
    pub(super) fn new(quarantine: Arc<Quarantine>) -> Self {
        Self { quarantine, ..Self::default() }
    }

    pub(super) fn on_request(
        &mut self,
        now: Instant,
        ticket: TransactionTicket,
        request: TransactionRequest,
    ) {
        let id = request.id.clone();
        if self.quarantine.contains(&QuarantineSubject::Transaction(id.clone()), now) {
            self.outbox
                .actions
                .push(TransactionAction::Reply(ticket, Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)));
            return;
        }

        self.on_event(&id, now, |entry, out| entry.enqueue(now, ticket, request, out));
    }

    /// Calls `handle` on a transactional id's entry, with the result of the entry's registry read or write.
    /// Skips the call if a panic has reset the entry since it asked for that access.
    pub(super) fn on_result(
        &mut self,
        id: &TransactionalId,
        now: Instant,
        handle: impl FnOnce(&mut TransactionEntry, &mut TransactionEffects),
    ) {
        if !self.abandoned.contains(id) {
            self.step(id, now, handle);
        }

        // The id's result has arrived, so its entry may start a new registry access. That holds even if
        // `handle` has just panicked, which adds the id to `abandoned`.
        self.abandoned.remove(id);
        self.due.insert(id.clone());
    }

    /// Calls `handle` on a transactional id's entry, for an event other than the result of a registry access.
    /// The next `advance` then processes the entry.
    pub(super) fn on_event(
        &mut self,
        id: &TransactionalId,
        now: Instant,
        handle: impl FnOnce(&mut TransactionEntry, &mut TransactionEffects),
    ) {
        self.step(id, now, handle);
        self.due.insert(id.clone());
    }

    /// Processes the transactional ids that had an event or whose deadline has passed. Returns all reads,
    /// writes, markers and replies that were requested since the last call.
    pub(super) fn advance(&mut self, now: TransactionTime) -> TransactionEffects {
        self.due.extend(self.timers.take_due(now.instant));
        while let Some(id) = self.due.pop_first() {
            if self.abandoned.contains(&id) {
                continue;
            }

            let entry = self.step(&id, now.instant, |entry, out| entry.advance(now, out));
            if entry.is_expired(now.instant) {
                self.by_id.remove(&id);
                self.timers.set(&id, None);
            } else {
                let deadline = entry.next_deadline();
                self.timers.set(&id, deadline);
            }
        }

        std::mem::take(&mut self.outbox)
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.timers.first()
    }

    pub(super) fn records(&self) -> impl Iterator<Item = &TransactionRecord> {
        self.by_id.values().filter_map(|entry| entry.record())
    }

    fn step(
        &mut self,
        id: &TransactionalId,
        now: Instant,
        work: impl FnOnce(&mut TransactionEntry, &mut TransactionEffects),
    ) -> &TransactionEntry {
        let entry: &mut TransactionEntry =
            self.by_id.entry(id.clone()).or_insert_with(|| Box::new(TransactionEntry::new(id.clone(), now)));
        let had_access_in_flight = entry.has_access_in_flight();
        let mut effects = TransactionEffects::default();
        let outcome = self.quarantine.catch(|| {
            work(entry, &mut effects);
            self.quarantine.fail_point("transaction-step");
        });
        if outcome.is_ok() {
            self.outbox.append(effects);
            return entry;
        }

        // `work` has panicked, so discard the writes and markers that it requested, and turn its responses
        // into errors. Writes and markers requested before may still take effect. That is harmless, since the
        // design already lets two coordinators work on one id at once.
        for action in effects.actions {
            if let TransactionAction::Reply(ticket, _) = action {
                self.outbox.actions.push(TransactionAction::Reply(ticket, Err(CaughtPanic.into())));
            }
        }
        if had_access_in_flight {
            self.abandoned.insert(id.clone());
        }

        let subject = QuarantineSubject::Transaction(id.clone());
        self.quarantine.record_panic(&subject, now);
        let reload_at = self.quarantine.until(&subject, now).unwrap_or(now);
        entry.reset(reload_at, &mut self.outbox);
        entry
    }
}
