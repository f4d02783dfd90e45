//! The acceptors of the consensus model: real engines, their disks, and the history of their messages.

use std::sync::Arc;

use loggos_coordinator::paxos::ballot::{EnsembleId, Incarnation, ServerId, Slot};
use loggos_coordinator::paxos::engine::PaxosEngine;
use loggos_coordinator::paxos::event::{
    PaxosAction, PaxosActions, PaxosEvent, RecoveredPaxosState, ServerIdentity,
};
use loggos_coordinator::paxos::message::PaxosMessage;

use crate::ensemble::{Ensemble, NOW};
use crate::state::{Acceptor, State};

impl Ensemble {
    /// Starts an incarnation from the disk.
    pub fn start(&self, server: u16, acceptor: &mut Acceptor) -> Vec<PaxosAction> {
        acceptor.incarnation += 1;
        acceptor.writes.clear();
        let disk = &acceptor.disk;
        let recovered = RecoveredPaxosState {
            promised: disk.promised,
            records: disk.records.clone(),
            chosen_upto: disk.chosen_upto,
            snapshot: None,
            configs: self.founding(),
            entry: Arc::clone(self.founding().latest().1),
            uncertain_above: disk.uncertain_above,
        };
        let identity = ServerIdentity {
            ensemble: EnsembleId::new(1),
            server: ServerId::new(server),
            incarnation: Incarnation::new(acceptor.incarnation),
        };
        let mut engine = PaxosEngine::new(identity, recovered, self.options(), self.mutations, 0);
        let mut actions = PaxosActions::new();
        engine.step(NOW, PaxosEvent::Start, &mut actions);
        acceptor.engine = Some(engine);
        actions.take()
    }

    /// Feeds an event to an acceptor.
    pub fn feed(&self, state: &mut State, server: u16, event: PaxosEvent, delivered: bool) {
        let mut actions = PaxosActions::new();
        let promised = state.acceptor(server).change(|acceptor| {
            let engine = acceptor.engine.as_mut()?;
            engine.step(NOW, event, &mut actions);
            Some(engine.status().promised)
        });
        let Some(promised) = promised else { return };
        state.judge_memory(ServerId::new(server), promised);
        let actions = actions.take();
        for action in &actions {
            if let PaxosAction::Persist(write) = action {
                state.judge_votes(promised, write);
            }
        }
        self.perform(state, server, actions, delivered);
    }

    /// Performs an engine's actions. With `delivered`, its responses reach their proposers.
    pub fn perform(&self, state: &mut State, server: u16, actions: Vec<PaxosAction>, delivered: bool) {
        let id = ServerId::new(server);
        let mut durable = Vec::new();
        for action in actions {
            match action {
                PaxosAction::Persist(write) => {
                    if self.slow_disks {
                        state.acceptor(server).change(|acceptor| acceptor.writes.push_back(write));
                    } else {
                        durable.push(write.ticket);
                        state.acceptor(server).change(|acceptor| acceptor.disk.take(write));
                    }
                }
                PaxosAction::Send(envelope) => {
                    let left = match &envelope.message {
                        PaxosMessage::Promise(promise) => {
                            state.judge_promise(id, promise);
                            promise.ballot
                        }
                        PaxosMessage::Accepted { ballot, slots } => {
                            for range in slots {
                                for slot in range.first.raw()..=range.last.raw() {
                                    state.count(id, *ballot, Slot::new(slot));
                                }
                            }
                            *ballot
                        }
                        // The proposers of this model need no other message.
                        _ => continue,
                    };
                    let promised = state.promised.entry(id).or_default();
                    *promised = left.max(*promised);
                    if delivered {
                        self.promise_or_vote(state, &envelope);
                    }
                }
                PaxosAction::Apply { slot, value } => {
                    state.applied.insert((id, slot), value);
                }
                PaxosAction::Stop(_) => state.stopped = true,
                _ => {}
            }
        }
        for ticket in durable {
            self.feed(state, server, PaxosEvent::Persisted(ticket), delivered);
        }
    }

    /// An acceptor restarts; votes above a slot may be lost with their records.
    pub fn crash(&self, state: &mut State, server: u16, corrupt_above: Option<u64>) {
        let actions = state.acceptor(server).change(|acceptor| {
            if let Some(above) = corrupt_above.map(Slot::new) {
                acceptor.disk.records.retain(|record| record.slot() <= above);
                acceptor.disk.uncertain_above = Some(above);
            }
            self.start(server, acceptor)
        });
        self.perform(state, server, actions, true);
        if let Some(engine) = &state.acceptors[&server].engine {
            let promised = engine.status().promised;
            state.judge_memory(ServerId::new(server), promised);
        }
    }
}
