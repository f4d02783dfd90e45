//! The transactional ids in memory, and when each needs attention. Each step of an id has all its effects,
//! or none if it panics.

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
    /// The ids that the next `advance` visits.
    due: BTreeSet<TransactionalId>,
    /// The ids whose entry panicked while it had a registry access in flight. The replacement entry doesn't
    /// advance until that access's result has arrived, so that it can't mistake the result for its own.
    abandoned: BTreeSet<TransactionalId>,
    /// The effects of the steps that have succeeded.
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

    /// Lets a transactional id's entry handle the result of its registry access.
    pub(super) fn on_result(
        &mut self,
        id: &TransactionalId,
        now: Instant,
        handle: impl FnOnce(&mut TransactionEntry, &mut TransactionEffects),
    ) {
        if !self.abandoned.contains(id) {
            self.step(id, now, handle);
        }

        // Nothing is in flight any more, even if this very step has panicked.
        self.abandoned.remove(id);
        self.due.insert(id.clone());
    }

    /// Lets a transactional id's entry handle an event other than the result of a registry access.
    pub(super) fn on_event(
        &mut self,
        id: &TransactionalId,
        now: Instant,
        handle: impl FnOnce(&mut TransactionEntry, &mut TransactionEffects),
    ) {
        self.step(id, now, handle);
        self.due.insert(id.clone());
    }

    /// Advances the entries that had an event or whose deadline has passed. Returns all effects since the
    /// last call.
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

        // The step has panicked, so discard its writes and markers, and turn its responses into errors. The
        // writes and markers of earlier steps may still take effect, which is as harmless as the effects of a
        // second coordinator.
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
