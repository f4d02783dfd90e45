//! Scenes that are played before a search begins, or instead of one.

use std::collections::BTreeMap;

use loggos_coordinator::paxos::message::Envelope;
use stateright::{Expectation, Model};

use crate::ensemble::{Ensemble, PROPOSERS, Step};
use crate::state::State;

/// A part of a script.
#[derive(Clone, Debug)]
pub enum Scene {
    Step(Step),
    /// A proposer's messages of this kind reach an acceptor.
    Deliver(usize, u16, &'static str),
    /// All messages in flight to an acceptor are lost.
    LoseTo(u16),
    /// All messages in flight are lost.
    LoseMessages,
}

impl Ensemble {
    /// Delivers all messages in flight, and completes all writes.
    pub fn deliver_all(&self, mut state: State) -> State {
        while let Some(message) = state.network.keys().next().copied() {
            let step = Step::Deliver { message, again: false, delivered: true };
            state = self.next_state(&state, step).expect("a message is gone");
        }
        let servers: Vec<u16> = state.acceptors.keys().copied().collect();
        for server in servers {
            while !state.acceptors[&server].writes.is_empty() {
                let step = Step::Persist { acceptor: server, delivered: true };
                state = self.next_state(&state, step).expect("a write is gone");
            }
        }
        state
    }

    /// Plays a script.
    pub fn play(&self, mut state: State, script: &[Scene]) -> State {
        for scene in script {
            state = match scene {
                Scene::Step(step) => {
                    let next = self.next_state(&state, step.clone());
                    next.unwrap_or_else(|| panic!("can't happen: {step:?}"))
                }
                Scene::Deliver(proposer, to, kind) => self.deliver(&state, *proposer, *to, kind),
                Scene::LoseTo(to) => {
                    let mut state = state;
                    state.network.retain(|_, envelope| envelope.to.raw() != *to);
                    state
                }
                Scene::LoseMessages => State { network: BTreeMap::new(), ..state },
            };
        }
        state
    }

    /// The properties that don't hold in this state.
    pub fn broken(&self, state: &State) -> Vec<&'static str> {
        let always = self.properties().into_iter().filter(|p| p.expectation == Expectation::Always);
        always.filter(|property| !(property.condition)(self, state)).map(|property| property.name).collect()
    }

    /// Delivers the messages of a proposer to an acceptor, of one kind.
    fn deliver(&self, state: &State, proposer: usize, to: u16, kind: &str) -> State {
        let from = PROPOSERS + proposer as u16;
        let fits = |envelope: &Envelope| {
            (envelope.from.raw(), envelope.to.raw(), envelope.message.name()) == (from, to, kind)
        };
        let waiting: Vec<u64> = state
            .network
            .iter()
            .filter(|(_, envelope)| fits(envelope))
            .map(|(message, _)| *message)
            .collect();
        assert!(!waiting.is_empty(), "no {kind} from {from} to {to}");
        let mut state = state.clone();
        for message in waiting {
            let step = Step::Deliver { message, again: false, delivered: true };
            state = self.next_state(&state, step).expect("a message is gone");
        }
        state
    }
}
