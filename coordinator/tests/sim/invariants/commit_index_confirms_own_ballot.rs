//! I10: a follower takes a slot for chosen because of a leader's commit index or shared vote only if it
//! accepted that slot at that leader's ballot.
//!
//! Source: the classic error of Multi-Paxos, where a value of an older ballot is announced as chosen by the
//! number of its slot alone. A restarted server trusts its own hint instead: below it the last vote, or what
//! was learned since, is what was chosen.

use std::collections::{BTreeMap, BTreeSet};

use loggos_coordinator::paxos::ballot::{Ballot, ServerId, Slot};
use loggos_coordinator::paxos::event::{LedgerRecord, PaxosAction, PaxosEvent};
use loggos_coordinator::paxos::message::{PaxosMessage, SlotReport};

use super::{Invariant, ensure};
use crate::facts::{Facts, Observation};
use crate::violation::Violation;

/// The history of one incarnation of a server.
#[derive(Default)]
struct History {
    votes: BTreeMap<Slot, BTreeSet<Ballot>>,
    /// The slots whose chosen value it has received, or has in its ledger.
    learned: BTreeSet<Slot>,
    /// Each leader's commit index, or its last shared vote if that is higher.
    announced: BTreeMap<Ballot, Slot>,
    /// How far the prefix was known to go before the start.
    hint: Slot,
}

/// Every server's current incarnation.
#[derive(Default)]
pub struct Rule {
    histories: BTreeMap<ServerId, History>,
}

impl History {
    fn keep(&mut self, record: &LedgerRecord) {
        match record {
            LedgerRecord::Accepted { slot, ballot, .. } => {
                self.votes.entry(*slot).or_default().insert(*ballot);
            }
            LedgerRecord::Learned { slot, .. } => {
                self.learned.insert(*slot);
            }
        }
    }

    fn hear(&mut self, message: &PaxosMessage) {
        match message {
            PaxosMessage::Heartbeat(beat) => self.announce(beat.ballot, beat.chosen_upto),
            PaxosMessage::Accept { ballot, chosen_upto, .. } => self.announce(*ballot, *chosen_upto),
            PaxosMessage::Accepted { ballot, slots } => {
                slots.iter().for_each(|range| self.announce(*ballot, range.last));
            }
            PaxosMessage::Chosen { first, values, .. } => {
                self.learned.extend((0..values.len() as u64).map(|n| first.plus(n)));
            }
            PaxosMessage::Promise(promise) => {
                let known =
                    promise.items.iter().filter(|(_, report)| matches!(report, SlotReport::Chosen { .. }));
                self.learned.extend(known.map(|(slot, _)| *slot));
            }
            _ => {}
        }
    }

    fn announce(&mut self, ballot: Ballot, upto: Slot) {
        let known = self.announced.entry(ballot).or_default();
        *known = (*known).max(upto);
    }

    /// Whether it may treat `slot` as chosen. It counts the votes of its own ballots itself.
    fn may_apply(&self, server: ServerId, slot: Slot) -> bool {
        let votes = self.votes.get(&slot);
        let confirmed = votes.into_iter().flatten().any(|ballot| {
            ballot.owner() == server || self.announced.get(ballot).is_some_and(|upto| *upto >= slot)
        });
        confirmed || slot <= self.hint || self.learned.contains(&slot)
    }
}

impl Invariant for Rule {
    fn name(&self) -> &'static str {
        "I10 the commit index confirms its own ballot only"
    }

    fn check(&mut self, _: &Facts, seen: &Observation<'_>) -> Result<(), Violation> {
        match seen {
            Observation::Started { server, recovered, .. } => {
                let mut history = History::default();
                recovered.records.iter().for_each(|record| history.keep(record));
                history.hint = recovered.chosen_upto;
                self.histories.insert(*server, history);
                Ok(())
            }
            Observation::Stepped { server, event, actions, .. } => {
                let history = self.histories.entry(*server).or_default();
                if let PaxosEvent::Received(envelope) = event {
                    history.hear(&envelope.message);
                }
                let records = actions.iter().filter_map(|action| match action {
                    PaxosAction::Persist(write) => Some(&write.records),
                    _ => None,
                });
                records.flatten().for_each(|record| history.keep(record));
                for action in *actions {
                    let PaxosAction::Apply { slot, .. } = action else { continue };
                    ensure(history.may_apply(*server, *slot), || {
                        let votes = history.votes.get(slot);
                        Violation::UnconfirmedSlot { server: *server, slot: *slot, votes: votes.cloned() }
                    })?;
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }
}
