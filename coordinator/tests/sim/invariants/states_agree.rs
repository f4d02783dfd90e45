//! I17: states at equal slots are equal, and no slot leaves a ledger before a stored snapshot covers it.
//!
//! Source: Schneider, "Implementing Fault-Tolerant Services Using the State Machine Approach" (1990).

use std::collections::BTreeMap;

use loggos_coordinator::paxos::ballot::{ServerId, Slot};
use loggos_coordinator::paxos::event::PaxosAction;

use super::{Invariant, ensure};
use crate::facts::{Facts, Observation};
use crate::replica::Replica;

use super::DIGESTS_EVERY as EVERY;
use crate::violation::Violation;

/// Digests by slot, with who had it first.
#[derive(Default)]
pub struct Rule {
    digests: BTreeMap<Slot, (u64, ServerId)>,
}

impl Rule {
    fn compare(&mut self, server: ServerId, slot: Slot, replica: &Replica) -> Result<(), Violation> {
        let digest = replica.digest();
        let (known, first) = *self.digests.entry(slot).or_insert((digest, server));
        ensure(known == digest, || Violation::StatesDiffer { first, server, slot })
    }
}

impl Invariant for Rule {
    fn name(&self) -> &'static str {
        "I17 states and snapshots agree"
    }

    fn check(&mut self, facts: &Facts, seen: &Observation<'_>) -> Result<(), Violation> {
        match seen {
            Observation::Applied { server, slot, replica, .. } if slot.raw().is_multiple_of(EVERY) => {
                self.compare(*server, *slot, replica)
            }
            // The snapshot's author may not have compared at this slot; servers that apply it later will.
            Observation::Restored { server, slot, replica } => self.compare(*server, *slot, replica),
            Observation::Stepped { server, actions, disk, .. } => {
                actions.iter().try_for_each(|action| match action {
                    PaxosAction::Release { upto } => {
                        let covered = disk.snapshot().map_or(Slot::ZERO, |(meta, _)| meta.slot);
                        // A witness holds no state, and releases what every full voter holds.
                        let role = facts.configs.at(*upto).role(*server);
                        let witness = role.is_some_and(|role| !role.holds_state());
                        ensure(*upto <= covered || (witness && *upto <= facts.prefix), || {
                            Violation::ReleasedUncovered { server: *server, upto: *upto, covered }
                        })
                    }
                    _ => Ok(()),
                })
            }
            _ => Ok(()),
        }
    }
}
