//! The acceptors of the consensus model: real engines, their disks, and the history of their messages.

use std::sync::Arc;

use loggos_coordinator::paxos::ballot::{EnsembleId, Incarnation, ServerId, Slot};
use loggos_coordinator::paxos::engine::Engine;
use loggos_coordinator::paxos::event::{Action, Actions, Event, Identity, Recovered};
use loggos_coordinator::paxos::message::Message;

use crate::ensemble::{Ensemble, NOW};
use crate::state::{Acceptor, State};

impl Ensemble {
    /// Starts an incarnation from the disk.
    pub fn start(&self, server: u16, acceptor: &mut Acceptor) -> Vec<Action> {
        acceptor.incarnation += 1;
        acceptor.writes.clear();
        let disk = &acceptor.disk;
        let recovered = Recovered {
            promised: disk.promised,
            records: disk.records.clone(),
            chosen_upto: disk.chosen_upto,
            snapshot: None,
            configs: self.founding(),
            entry: Arc::clone(self.founding().latest().1),
            uncertain_above: disk.uncertain_above,
        };
        let identity = Identity {
            ensemble: EnsembleId::new(1),
            server: ServerId::new(server),
            incarnation: Incarnation::new(acceptor.incarnation),
        };
        let mut engine = Engine::new(identity, recovered, self.options(), self.mutations, 0);
        let mut actions = Actions::new();
        engine.step(NOW, Event::Start, &mut actions);
        acceptor.engine = Some(engine);
        actions.take()
    }

    /// Feeds an event to an acceptor.
    pub fn feed(&self, state: &mut State, server: u16, event: Event, delivered: bool) {
        let mut actions = Actions::new();
        let promised = state.acceptor(server).change(|acceptor| {
            let engine = acceptor.engine.as_mut()?;
            engine.step(NOW, event, &mut actions);
            Some(engine.status().promised)
        });
        let Some(promised) = promised else { return };
        state.judge_memory(ServerId::new(server), promised);
        let actions = actions.take();
        for action in &actions {
            if let Action::Persist(write) = action {
                state.judge_votes(promised, write);
            }
        }
        self.perform(state, server, actions, delivered);
    }

    /// Performs an engine's actions. With `delivered`, its responses reach their proposers.
    pub fn perform(&self, state: &mut State, server: u16, actions: Vec<Action>, delivered: bool) {
        let id = ServerId::new(server);
        let mut durable = Vec::new();
        for action in actions {
            match action {
                Action::Persist(write) => {
                    if self.slow_disks {
                        state.acceptor(server).change(|acceptor| acceptor.writes.push_back(write));
                    } else {
                        durable.push(write.ticket);
                        state.acceptor(server).change(|acceptor| acceptor.disk.take(write));
                    }
                }
                Action::Send(envelope) => {
                    let left = match &envelope.message {
                        Message::Promise(promise) => {
                            state.judge_promise(id, promise);
                            promise.ballot
                        }
                        Message::Accepted { ballot, slots } => {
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
                Action::Apply { slot, value } => {
                    state.applied.insert((id, slot), value);
                }
                Action::Stop(_) => state.stopped = true,
                _ => {}
            }
        }
        for ticket in durable {
            self.feed(state, server, Event::Persisted(ticket), delivered);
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
