//! The transaction coordinator as a state machine: events in, actions out. Pure.
//!
//! | file | job |
//! |---|---|
//! | `event` | requests, events and actions |
//! | `transition` | the protocol's rules, on one record |
//! | `entry` | one id's cached record and waiting requests |
//! | `entries` | all ids in memory: their deadlines, and what a panic does to an id |
//! | `ongoing` | a transaction's deadline; the defence against late EndTxn requests |
//! | `rounds` | batches of reads and writes |
//! | `markers` | queues of markers |
//!
//! Any number of coordinators may serve one id at the same time without harm, so no coordinator needs a lease
//! or a loading phase.

mod entries;
mod entry;
mod event;
mod markers;
mod ongoing;
mod rounds;
mod transition;

use std::sync::Arc;
use std::time::Instant;

use loggos_protocol::registry::transaction::TransactionRecord;

use crate::quarantine::Quarantine;
use entries::TransactionEntries;
pub use event::{
    InitProducerParams, MarkerDelivery, MarkerDestination, ReadResult, TransactionAction, TransactionEvent,
    TransactionNotice, TransactionOperation, TransactionReply, TransactionRequest, TransactionResponse,
    TransactionTicket, TransactionTime, TransactionVersion, WriteResult,
};
use markers::MarkerQueues;
pub use markers::MarkerRouter;
use rounds::TransactionRounds;
pub use transition::verify;

/// The transaction coordinator's pure state machine, for all transactional ids in memory.
#[derive(Default)]
pub struct TransactionStateMachine {
    entries: TransactionEntries,
    rounds: TransactionRounds,
    markers: MarkerQueues,
}

impl TransactionStateMachine {
    pub fn new(quarantine: Arc<Quarantine>) -> Self {
        Self { entries: TransactionEntries::new(quarantine), ..Self::default() }
    }

    /// Handles an event. The resulting actions are returned only by the next
    /// [`TransactionStateMachine::poll`], so that several events can share one registry write.
    pub fn handle(&mut self, now: TransactionTime, event: TransactionEvent) {
        let Self { entries, rounds, markers } = self;
        let at = now.instant;
        match event {
            TransactionEvent::Request(ticket, request) => entries.on_request(at, ticket, request),
            TransactionEvent::Found(id) => entries.on_event(&id, at, |entry, _| entry.invalidate()),
            TransactionEvent::Allocated(id, producer) => {
                entries.on_result(&id, at, |entry, out| entry.on_allocated(at, producer, out))
            }
            TransactionEvent::Read(results) => {
                rounds.on_read();
                for (id, result) in results {
                    entries.on_result(&id, at, |entry, out| entry.on_read(now, result, out));
                }
            }
            TransactionEvent::Written(ids, result) => {
                rounds.on_written();
                for id in ids {
                    entries.on_result(&id, at, |entry, out| entry.on_written(now, result, out));
                }
            }
            TransactionEvent::Delivered(destination, acknowledged) => {
                for done in markers.on_delivered(destination, &acknowledged) {
                    entries.on_event(&done.id, at, |entry, _| {
                        entry.on_delivered(done.marker, &done.participant)
                    });
                }
            }
        }
    }

    /// Acts on the events since the last call and on the deadlines that have passed.
    pub fn poll(
        &mut self,
        now: TransactionTime,
        route: MarkerRouter<'_>,
        actions: &mut Vec<TransactionAction>,
    ) {
        let outbox = self.entries.advance(now);
        actions.extend(outbox.actions);
        for id in outbox.reads {
            self.rounds.read(id);
        }
        for write in outbox.writes {
            self.rounds.write(write);
        }
        for delivery in outbox.markers {
            self.markers.push(delivery);
        }

        self.rounds.poll(actions);
        self.markers.poll(now.instant, route, actions);
    }

    /// When to poll even if no event comes.
    pub fn next_deadline(&self) -> Option<Instant> {
        let first = self.entries.next_deadline();
        first.into_iter().chain(self.markers.next_deadline()).min()
    }

    pub fn records(&self) -> impl Iterator<Item = &TransactionRecord> {
        self.entries.records()
    }
}
