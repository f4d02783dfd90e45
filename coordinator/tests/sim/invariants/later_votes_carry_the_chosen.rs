//! I6: once a value is chosen at a ballot, every vote at a higher one carries the same value.
//!
//! Source: P2a, "if a proposal with value v is chosen, then every higher-numbered proposal accepted by any
//! acceptor has value v".

use loggos_coordinator::paxos::event::LedgerRecord;

use super::{Invariant, ensure};
use crate::facts::{Facts, Observation};
use crate::violation::Violation;

/// The facts hold votes and choices.
#[derive(Default)]
pub struct Rule;

impl Invariant for Rule {
    fn name(&self) -> &'static str {
        "I6 later votes carry the chosen value"
    }

    fn check(&mut self, facts: &Facts, seen: &Observation<'_>) -> Result<(), Violation> {
        match seen {
            Observation::Durable { server, write } => {
                for record in &write.records {
                    let LedgerRecord::Accepted { ballot, slot, value } = record else { continue };
                    let Some(decided) = facts.chosen.get(slot) else { continue };
                    ensure(*ballot <= decided.ballot || *value == decided.value, || {
                        Violation::VoteAgainstChosen {
                            server: *server,
                            ballot: *ballot,
                            slot: *slot,
                            value: value.clone(),
                            chosen: decided.clone(),
                        }
                    })?;
                }
                Ok(())
            }
            Observation::Chosen { slot, ballot, value } => {
                for (later, votes) in facts.votes.get(slot).into_iter().flatten() {
                    ensure(later <= ballot || votes.value == **value, || Violation::ChosenAgainstVotes {
                        slot: *slot,
                        ballot: *ballot,
                        voters: votes.by.clone(),
                        later: *later,
                    })?;
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }
}
