//! The transaction coordinator as a state machine: events in, actions out. Pure.
//!
//! | file | job |
//! |---|---|
//! | `event` | requests, events and actions |
//! | `transition` | the protocol's rules, on one record |
//! | `entry` | one id's cached record and waiting requests |
//! | `ongoing` | a transaction's deadline; the defence against late EndTxn requests |
//! | `rounds` | batches of reads and writes |
//! | `markers` | queues of markers |
//!
//! Any number of coordinators may serve one id at the same time without harm, so none needs a lease or a
//! loading phase.

mod entry;
mod event;
mod markers;
mod ongoing;
mod rounds;
mod transition;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use loggos_protocol::ids::TransactionalId;
use loggos_protocol::registry::transaction::TransactionRecord;

use crate::deadlines::Deadlines;
use entry::{Entry, Outbox};
pub use event::{
    Action, Delivery, Destination, Event, Granted, Init, Now, Operation, Protocol, ReadResult, Reply, Report,
    Request, Ticket, WriteResult,
};
pub use markers::Route;
pub use transition::verify;

#[derive(Default)]
pub struct Coordinator {
    entries: Entries,
    outbox: Outbox,
}

impl Coordinator {
    /// Takes an event. Its effects come out of the next [`Coordinator::poll`], so that events in a row share
    /// their writes.
    pub fn handle(&mut self, now: Now, event: Event) {
        let Self { entries, outbox } = self;
        let at = now.instant;
        match event {
            Event::Request(ticket, request) => {
                entries.touch(&request.id, at).enqueue(at, ticket, request, outbox)
            }
            Event::Found(id) => entries.touch(&id, at).invalidate(),
            Event::Allocated(id, producer) => entries.touch(&id, at).on_allocated(at, producer, outbox),
            Event::Read(results) => {
                outbox.rounds.on_read();
                for (id, result) in results {
                    entries.touch(&id, at).on_read(now, result, outbox);
                }
            }
            Event::Written(ids, result) => {
                outbox.rounds.on_written();
                for id in ids {
                    entries.touch(&id, at).on_written(now, result, outbox);
                }
            }
            Event::Delivered(destination, acknowledged) => {
                for done in outbox.markers.on_delivered(destination, &acknowledged) {
                    entries.touch(&done.id, at).on_delivered(done.marker, &done.participant);
                }
            }
        }
    }

    /// Acts on the events since the last call and on the deadlines that have passed.
    pub fn poll(&mut self, now: Now, route: Route<'_>, actions: &mut Vec<Action>) {
        self.entries.advance(now, &mut self.outbox);
        actions.append(&mut self.outbox.actions);
        self.outbox.rounds.poll(actions);
        self.outbox.markers.poll(now.instant, route, actions);
    }

    /// When to poll even if no event comes.
    pub fn next_deadline(&self) -> Option<Instant> {
        let first = self.entries.timers.first();
        first.into_iter().chain(self.outbox.markers.next_deadline()).min()
    }

    pub fn records(&self) -> impl Iterator<Item = &TransactionRecord> {
        self.entries.by_id.values().filter_map(|entry| entry.record())
    }
}

/// The ids in use, and when each needs attention.
#[derive(Default)]
struct Entries {
    by_id: BTreeMap<TransactionalId, Box<Entry>>,
    timers: Deadlines<TransactionalId>,
    due: BTreeSet<TransactionalId>,
}

impl Entries {
    /// The entry of an id, which the next `advance` will visit.
    fn touch(&mut self, id: &TransactionalId, now: Instant) -> &mut Entry {
        self.due.insert(id.clone());
        self.by_id.entry(id.clone()).or_insert_with(|| Box::new(Entry::new(id.clone(), now)))
    }

    fn advance(&mut self, now: Now, outbox: &mut Outbox) {
        self.due.extend(self.timers.take_due(now.instant));
        while let Some(id) = self.due.pop_first() {
            let Some(entry) = self.by_id.get_mut(&id) else { continue };
            entry.advance(now, outbox);
            if entry.is_expired(now.instant) {
                self.by_id.remove(&id);
                self.timers.set(&id, None);
            } else {
                self.timers.set(&id, entry.next_deadline());
            }
        }
    }
}
