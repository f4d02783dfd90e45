//! The properties of the consensus model: those that hold in every state, and those that some state must
//! reach.

use loggos_coordinator::paxos::ballot::{ServerId, Slot};
use loggos_coordinator::paxos::event::LedgerRecord;
use loggos_coordinator::paxos::value::SlotValue;
use stateright::Property;

use crate::ensemble::{Ensemble, is_own_entry};
use crate::state::State;

pub const I1: &str = "I1: a promise that has left is never taken back";
pub const I2: &str = "I2: nothing is accepted below a promise";
pub const I3: &str = "I3: a ballot carries one value per slot";
pub const I4: &str = "I4: a proposal follows from a majority's promises";
pub const I5: &str = "I5: one value per slot is chosen";
pub const I6: &str = "I6: above a chosen ballot nothing else is issued";
pub const I7: &str = "I7: only what was proposed is chosen";
pub const I8: &str = "I8: what is applied is chosen";
pub const I9: &str = "I9: a disk covers every message that was sent";
pub const I10: &str = "I10: what is announced is applied where it was accepted at that ballot";
pub const I11: &str = "I11: a slot is proposed under the membership that governs it";
pub const I12: &str = "I12: a server id has one disk";
pub const I13: &str = "I13: a lost vote is never reported as none";

pub const CHOSEN: &str = "a value is chosen";
pub const HOLE_FILLED: &str = "a hole is filled";
pub const MEMBERSHIP: &str = "a membership takes effect";
pub const SURVIVES: &str = "a value survives its proposer";

/// All of them.
pub fn all() -> Vec<Property<Ensemble>> {
    vec![
        Property::always(I1, |_, state: &State| !state.breaches.contains(I1)),
        Property::always(I2, |_, state: &State| !state.breaches.contains(I2)),
        Property::always(I3, |_, state: &State| one_value_per_proposal(state)),
        Property::always(I4, |_, state: &State| !state.breaches.contains(I4)),
        Property::always(I5, |_, state: &State| {
            state.chosen().all(|one| state.chosen().all(|other| one.0 != other.0 || one.2 == other.2))
        }),
        Property::always(I6, |_, state: &State| {
            state.chosen().all(|(slot, ballot, value)| {
                let higher = state.proposers.iter().filter(|proposer| proposer.ballot > ballot);
                higher.filter_map(|proposer| proposer.issued.get(&slot)).all(|issued| issued == value)
            })
        }),
        Property::always(I7, |model, state: &State| {
            state.chosen().all(|(_, _, value)| match value {
                SlotValue::Batch(batch) => {
                    batch.entries.iter().all(|entry| is_own_entry(entry, model.rounds.len()))
                }
                _ => true,
            })
        }),
        Property::always(I8, |_, state: &State| {
            let chosen = |slot: Slot, applied: &SlotValue| {
                state.chosen().any(|(known, _, value)| known == slot && value == applied)
            };
            state.applied.iter().all(|((_, slot), value)| chosen(*slot, value))
        }),
        Property::always(I9, |_, state: &State| disks_cover_messages(state)),
        Property::always(I10, |_, state: &State| {
            state.applied.keys().all(|(server, slot)| {
                let announcers = state.proposers.iter().filter(|proposer| proposer.announced >= *slot);
                announcers.into_iter().any(|one| state.votes.contains(&(*server, one.ballot, *slot)))
            })
        }),
        Property::always(I11, memberships_govern),
        Property::always(I12, |_, state: &State| {
            state.acceptors.values().all(|one| one.engine.is_none() || one.chosen_before_loss.is_none())
        }),
        Property::always(I13, |_, state: &State| !state.breaches.contains(I13)),
        Property::always("no server detects a safety violation", |_, state: &State| !state.stopped),
        Property::sometimes(CHOSEN, |_, state: &State| {
            state.chosen().any(|(_, _, value)| matches!(value, SlotValue::Batch(_)))
        }),
        Property::sometimes(HOLE_FILLED, |_, state: &State| {
            let noop =
                state.chosen().any(|(slot, _, value)| slot == Slot::FIRST && *value == SlotValue::Noop);
            noop && state.chosen().any(|(slot, _, _)| slot > Slot::FIRST)
        }),
        Property::sometimes(MEMBERSHIP, |model, state: &State| {
            state.chosen().any(|(slot, ballot, _)| {
                let proposer = state.proposers.iter().find(|proposer| proposer.ballot == ballot);
                proposer.is_some_and(|proposer| proposer.configs.at(slot) != model.founding().at(slot))
            })
        }),
        Property::sometimes(SURVIVES, |_, state: &State| {
            state.chosen().any(|(slot, ballot, value)| {
                let earlier = state.proposers.iter().filter(|proposer| proposer.ballot < ballot);
                matches!(value, SlotValue::Batch(_))
                    && earlier.filter_map(|proposer| proposer.issued.get(&slot)).any(|issued| issued == value)
            })
        }),
    ]
}

fn one_value_per_proposal(state: &State) -> bool {
    state.acceptors.values().flat_map(|acceptor| &acceptor.disk.records).all(|record| match record {
        LedgerRecord::Accepted { ballot, slot, value } => state.issued(*slot, *ballot) == value,
        LedgerRecord::Learned { .. } => true,
    })
}

/// A server that has lost its disk is exempt: it sends nothing.
fn disks_cover_messages(state: &State) -> bool {
    let promises = state.acceptors.iter().all(|(server, acceptor)| {
        let left = state.promised.get(&ServerId::new(*server)).copied().unwrap_or_default();
        acceptor.engine.is_none() || acceptor.disk.promised >= left
    });
    promises
        && state.votes.iter().all(|(server, ballot, slot)| {
            let acceptor = &state.acceptors[&server.raw()];
            acceptor.engine.is_none() || acceptor.disk.covers(*ballot, *slot)
        })
}

/// A membership that is chosen governs from alpha slots later on, for every proposer, and nothing before.
fn memberships_govern(model: &Ensemble, state: &State) -> bool {
    let change = state.chosen().find_map(|(slot, _, value)| Some((slot.plus(model.alpha), value.config()?)));
    let Some((first, config)) = change else { return true };
    state.proposers.iter().all(|proposer| {
        proposer.issued.keys().all(|slot| (proposer.configs.at(*slot) == config) == (*slot >= first))
    })
}
