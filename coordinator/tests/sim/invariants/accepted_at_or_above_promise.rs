//! I2: a vote is cast only at a ballot at or above the promise, and is stored only after that promise.
//!
//! Source: P1a, "an acceptor can accept a proposal numbered n iff it has not responded to a prepare request
//! having a number greater than n". The second half matters because a promise stored only in a vote's record
//! is lost with that record.

use std::collections::{BTreeMap, BTreeSet};

use loggos_coordinator::paxos::ballot::{Ballot, ServerId, Slot};
use loggos_coordinator::paxos::event::{LedgerRecord, PaxosAction};

use super::{Invariant, ensure};
use crate::facts::{Facts, Observation};
use crate::violation::Violation;

/// The highest durable promise of each identity.
#[derive(Default)]
pub struct Rule {
    durable: BTreeMap<ServerId, Ballot>,
    /// The votes that were durable once. One that a repair rewrites is not cast again.
    kept: BTreeSet<(ServerId, Slot, Ballot)>,
}

impl Invariant for Rule {
    fn name(&self) -> &'static str {
        "I2 nothing is accepted below the promise"
    }

    fn check(&mut self, _: &Facts, seen: &Observation<'_>) -> Result<(), Violation> {
        match seen {
            Observation::Stepped { server, before, actions, .. } => {
                for action in *actions {
                    let PaxosAction::Persist(write) = action else { continue };
                    for record in &write.records {
                        let LedgerRecord::Accepted { ballot, slot, .. } = record else { continue };
                        let again = self.kept.contains(&(*server, *slot, *ballot));
                        ensure(again || *ballot >= before.promised, || {
                            let promised = before.promised;
                            Violation::AcceptedBelowPromise {
                                server: *server,
                                ballot: *ballot,
                                slot: *slot,
                                promised,
                            }
                        })?;
                    }
                }
                Ok(())
            }
            Observation::Durable { server, write } => {
                let promise = self.durable.entry(*server).or_default();
                *promise = (*promise).max(write.promise.unwrap_or_default());
                let votes = write.records.iter().filter_map(|record| match record {
                    LedgerRecord::Accepted { ballot, slot, .. } => Some((*ballot, *slot)),
                    LedgerRecord::Learned { .. } => None,
                });
                for (ballot, slot) in votes {
                    self.kept.insert((*server, slot, ballot));
                    ensure(ballot <= *promise, || Violation::VoteAbovePromise {
                        server: *server,
                        ballot,
                        slot,
                        promised: *promise,
                    })?;
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }
}
