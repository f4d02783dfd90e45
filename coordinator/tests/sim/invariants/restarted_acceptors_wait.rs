//! I15: for a whole lease after a restart, a server promises nothing to a candidate other than the one that
//! it had promised: its earlier incarnation may have granted a lease.
//!
//! Source: leases aren't stored, so a restarted server must assume that it has just granted one. A candidate
//! that the leader has requested, giving up its lease, need not wait.

use std::collections::{BTreeMap, BTreeSet};

use loggos_coordinator::paxos::ballot::{Ballot, Incarnation, ServerId};
use loggos_coordinator::paxos::event::{PaxosAction, PaxosEvent};
use loggos_coordinator::paxos::message::{Envelope, PaxosMessage};
use loggos_coordinator::paxos::monotonic_time::MonotonicTime;

use super::{Invariant, ensure};
use crate::facts::{Facts, Observation};
use crate::violation::Violation;

/// One incarnation of a server.
struct History {
    /// The promise at the start; none once a lease granted by the earlier incarnation can't be in use any
    /// more.
    promised: Ballot,
    since: MonotonicTime,
    /// Leaders: leases bar other candidates alone.
    excused: BTreeSet<Ballot>,
    /// The last known incarnation of the promised leader.
    heard: Option<Incarnation>,
}

impl History {
    fn hear(&mut self, envelope: &Envelope) {
        let over = match &envelope.message {
            // The lease can't be regained at that ballot.
            PaxosMessage::Prepare { released, .. } => *released == self.promised,
            // A leader at a higher ballot has the promises of a majority, which has waited.
            PaxosMessage::Accept { ballot, .. } => {
                self.excused.insert(*ballot);
                *ballot > self.promised
            }
            PaxosMessage::Heartbeat(beat) => {
                self.excused.insert(beat.ballot);
                beat.ballot > self.promised || (beat.ballot == self.promised && beat.released)
            }
            _ => false,
        };
        // A lease dies with the process that held it.
        let restarted = envelope.from == self.promised.owner()
            && self
                .heard
                .replace(envelope.from_incarnation)
                .is_some_and(|history| history < envelope.from_incarnation);
        if over || restarted {
            self.promised = Ballot::NONE;
        }
    }
}

/// The ballot at which the sender of this leads.
const fn leads_at(message: &PaxosMessage) -> Option<Ballot> {
    match message {
        PaxosMessage::Accept { ballot, .. } => Some(*ballot),
        PaxosMessage::Heartbeat(beat) => Some(beat.ballot),
        _ => None,
    }
}

/// Every server's current incarnation.
#[derive(Default)]
pub struct Rule {
    histories: BTreeMap<ServerId, History>,
}

impl Invariant for Rule {
    fn name(&self) -> &'static str {
        "I15 a restarted server waits"
    }

    fn check(&mut self, facts: &Facts, seen: &Observation<'_>) -> Result<(), Violation> {
        match seen {
            Observation::Started { server, recovered, at, .. } => {
                let promised = recovered.promised;
                let history = History { promised, since: *at, excused: BTreeSet::new(), heard: None };
                self.histories.insert(*server, history);
                Ok(())
            }
            Observation::Stepped { server, event, actions, at, .. } => {
                let Some(history) = self.histories.get_mut(server) else { return Ok(()) };
                if let PaxosEvent::Received(envelope) = event {
                    history.hear(envelope);
                }
                for action in *actions {
                    let PaxosAction::Send(envelope) = action else { continue };
                    // It leads itself by now: a majority has waited for that lease, too.
                    if leads_at(&envelope.message).is_some_and(|ballot| ballot > history.promised) {
                        history.promised = Ballot::NONE;
                    }
                    let PaxosMessage::Promise(promise) = &envelope.message else { continue };
                    let foreign =
                        !history.promised.is_none() && promise.ballot.owner() != history.promised.owner();
                    let excused =
                        history.excused.contains(&promise.ballot) || at.since(history.since) >= facts.lease;
                    ensure(!foreign || excused, || {
                        let uptime = at.since(history.since);
                        Violation::PromisedTooEarly {
                            server: *server,
                            uptime,
                            ballot: promise.ballot,
                            promised: history.promised,
                        }
                    })?;
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }
}
