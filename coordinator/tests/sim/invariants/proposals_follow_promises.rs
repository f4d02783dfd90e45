//! I4: what is proposed follows from the promises of a majority.
//!
//! Source: P2c, "if a proposal with value v and number n is issued, then there is a set S consisting of a
//! majority of acceptors such that either (a) no acceptor in S has accepted any proposal numbered less than
//! n, or (b) v is the value of the highest-numbered proposal among all proposals numbered less than n
//! accepted by the acceptors in S". Votes count as they were cast, whether or not corruption has made them
//! unreadable since; a lost one is ignored once so many have promised more that it can't help to choose
//! anything any more.

use std::collections::{BTreeMap, BTreeSet};

use loggos_coordinator::paxos::ballot::{Ballot, ServerId, Slot};
use loggos_coordinator::paxos::event::{LedgerRecord, PaxosAction};
use loggos_coordinator::paxos::message::PaxosMessage;
use loggos_coordinator::paxos::quorum::majority;
use loggos_coordinator::paxos::value::SlotValue;

use super::{Invariant, ensure};
use crate::facts::{Facts, Observation};
use crate::violation::Violation;

/// Proposals looked at before.
#[derive(Default)]
pub struct Rule {
    issued: BTreeSet<(Slot, Ballot)>,
}

impl Rule {
    fn issue(
        &mut self,
        facts: &Facts,
        slot: Slot,
        ballot: Ballot,
        value: &SlotValue,
    ) -> Result<(), Violation> {
        if !self.issued.insert((slot, ballot)) || facts.chosen.get(&slot).is_some_and(|d| d.value == *value) {
            return Ok(());
        }
        let Some(config) = facts.config(slot) else {
            return Err(Violation::UnknownMembership { ballot, slot });
        };
        let voters = config.voters();
        let promised: BTreeSet<ServerId> = facts
            .promises
            .get(&ballot)
            .into_iter()
            .flatten()
            .copied()
            .filter(|s| voters.contains(s))
            .collect();
        let highest: BTreeMap<ServerId, Ballot> = promised
            .iter()
            .filter_map(|server| Some((*server, facts.highest_vote(*server, slot, ballot, &voters)?)))
            .collect();
        let needed = majority(voters.len());
        let free = promised.len() - highest.len() >= needed;
        let bound = highest.values().any(|top| {
            let carries = facts.proposals.get(&(slot, *top)) == Some(value);
            let set =
                promised.iter().filter(|server| highest.get(server).is_none_or(|own| own <= top)).count();
            carries && set >= needed
        });
        ensure(free || bound, || Violation::UnjustifiedProposal {
            ballot,
            value: Box::new(value.clone()),
            slot,
            voters,
            promised,
            highest,
        })
    }
}

impl Invariant for Rule {
    fn name(&self) -> &'static str {
        "I4 proposals follow from promises"
    }

    fn check(&mut self, facts: &Facts, seen: &Observation<'_>) -> Result<(), Violation> {
        let Observation::Stepped { server, actions, .. } = seen else { return Ok(()) };
        for action in *actions {
            match action {
                PaxosAction::Send(envelope) => {
                    if let PaxosMessage::Accept { ballot, slot, value, .. } = &envelope.message {
                        self.issue(facts, *slot, *ballot, value)?;
                    }
                }
                PaxosAction::Persist(write) => {
                    for record in &write.records {
                        if let LedgerRecord::Accepted { ballot, slot, value } = record
                            && ballot.owner() == *server
                        {
                            self.issue(facts, *slot, *ballot, value)?;
                        }
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }
}
