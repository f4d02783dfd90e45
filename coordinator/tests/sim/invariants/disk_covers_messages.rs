//! I9: no promise or vote is sent before it is durable. After a crash at any instant the disk covers all that
//! were sent, or is marked uncertain.
//!
//! Source: "Paxos Made Simple" 2.5, "an acceptor records its intended response in stable storage before
//! actually sending the response". A server that has lost its disk never starts again under its id, so a
//! start with less than was sent is a violation.

use std::collections::BTreeMap;

use loggos_coordinator::paxos::ballot::{Ballot, ServerId, Slot};
use loggos_coordinator::paxos::event::{LedgerRecord, PaxosAction, RecoveredPaxosState};
use loggos_coordinator::paxos::message::PaxosMessage;

use super::{Invariant, ensure};
use crate::disk::Disk;
use crate::facts::{Facts, Observation};
use crate::violation::Violation;

/// The promises and votes that a server has sent.
#[derive(Default)]
struct Sent {
    promise: Ballot,
    votes: BTreeMap<Slot, Ballot>,
}

/// The promises and votes that each server has sent.
#[derive(Default)]
pub struct Rule {
    sent: BTreeMap<ServerId, Sent>,
}

impl Rule {
    fn on_send(
        &mut self,
        facts: &Facts,
        server: ServerId,
        message: &PaxosMessage,
        disk: &Disk,
    ) -> Result<(), Violation> {
        let sent = self.sent.entry(server).or_default();
        match message {
            PaxosMessage::Prepare { ballot, .. } => promised(server, *ballot, disk, sent),
            PaxosMessage::Promise(promise) => promised(server, promise.ballot, disk, sent),
            PaxosMessage::Accepted { ballot, slots } => {
                promised(server, *ballot, disk, sent)?;
                for range in slots {
                    let mut slot = range.first;
                    while slot <= range.last {
                        if disk.covers(slot, *ballot) {
                            let known = sent.votes.entry(slot).or_default();
                            *known = (*known).max(*ballot);
                        } else {
                            // Any vote may be sent for a slot that is already chosen, because it can't be for
                            // another value.
                            ensure(facts.chosen.contains_key(&slot), || Violation::VoteNotDurable {
                                server,
                                ballot: *ballot,
                                slot,
                            })?;
                        }
                        slot = slot.next();
                    }
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn starts(
        &mut self,
        server: ServerId,
        recovered: &RecoveredPaxosState,
        released: Slot,
    ) -> Result<(), Violation> {
        let Some(sent) = self.sent.get_mut(&server) else { return Ok(()) };
        ensure(recovered.promised >= sent.promise, || Violation::PromiseLost {
            server,
            promised: sent.promise,
            recovered: recovered.promised,
        })?;
        let mut covered = recovered.snapshot.map_or(Slot::ZERO, |meta| meta.slot).max(released);
        if recovered.configs.latest().1.role(server).is_some_and(|role| !role.holds_state()) {
            // A witness reports nothing about the prefix that every full voter knew, even if it still has
            // those votes.
            covered = covered.max(recovered.chosen_upto);
        }
        sent.votes = sent.votes.split_off(&covered.next());
        let mut kept: BTreeMap<Slot, Ballot> = BTreeMap::new();
        for record in &recovered.records {
            let (slot, ballot) = match record {
                LedgerRecord::Accepted { slot, ballot, .. } => (*slot, *ballot),
                LedgerRecord::Learned { slot, .. } => (*slot, Ballot::from_raw(u64::MAX)),
            };
            let known = kept.entry(slot).or_default();
            *known = (*known).max(ballot);
        }
        for (slot, ballot) in &sent.votes {
            let remembered = kept.get(slot).is_some_and(|own| own >= ballot);
            let uncertain = recovered.uncertain_above.is_some_and(|above| *slot > above);
            ensure(remembered || uncertain, || Violation::VoteLost { server, ballot: *ballot, slot: *slot })?;
        }
        Ok(())
    }
}

fn promised(server: ServerId, ballot: Ballot, disk: &Disk, sent: &mut Sent) -> Result<(), Violation> {
    sent.promise = sent.promise.max(ballot);
    ensure(disk.promise >= ballot, || Violation::PromiseNotDurable { server, ballot, durable: disk.promise })
}

impl Invariant for Rule {
    fn name(&self) -> &'static str {
        "I9 the disk covers what was sent"
    }

    fn check(&mut self, facts: &Facts, seen: &Observation<'_>) -> Result<(), Violation> {
        match seen {
            Observation::Stepped { server, actions, disk, .. } => {
                actions.iter().try_for_each(|action| match action {
                    PaxosAction::Send(envelope) => self.on_send(facts, *server, &envelope.message, disk),
                    _ => Ok(()),
                })
            }
            Observation::Started { server, recovered, released, .. } => {
                self.starts(*server, recovered, *released)
            }
            _ => Ok(()),
        }
    }
}
