//! Recovery after a restart: a server's votes and chosen values, from its ledger.
//!
//! The *commit hint* is a slot up to which the server knew all chosen values. Up to there, a slot's last
//! record has the chosen value: a server records a value that it learns unless it has voted for it, and casts
//! no new vote in a slot that it knows to be chosen. A repair that rewrites both records keeps that order.
//! A hint that is too low only makes the server learn those slots again.

use std::collections::BTreeMap;

use crate::paxos::acceptor::Acceptor;
use crate::paxos::ballot::{Ballot, ServerId, Slot};
use crate::paxos::event::{Record, Recovered};
use crate::paxos::learner::Learner;
use crate::paxos::mutation::{Mutation, Mutations};
use crate::paxos::value::Value;

/// Rebuilds acceptor and learner from the records, the commit hint and the snapshot.
pub(super) fn recover(server: ServerId, recovered: &Recovered, mutations: Mutations) -> (Acceptor, Learner) {
    // A vote that raises the promise also writes the promise separately, so `promised` covers every vote that
    // was sent. Only the planted bug omits that write, and must take the promise from the votes.
    let voted = recovered.records.iter().filter_map(|record| match record {
        Record::Accepted { ballot, .. } => Some(*ballot),
        Record::Learned { .. } => None,
    });
    let in_records = if mutations.has(Mutation::PromiseInRecordOnly) { voted.max() } else { None };
    let mut acceptor = Acceptor::new(recovered.promised.max(in_records.unwrap_or_default()), mutations);
    let mut learner = Learner::new(recovered.snapshot);

    // Where records may be missing, a vote that is left may have been superseded: the hint proves nothing
    // there.
    let hint =
        recovered.uncertain_above.map_or(recovered.chosen_upto, |above| recovered.chosen_upto.min(above));
    let mut chosen: BTreeMap<Slot, Value> = BTreeMap::new();
    for record in &recovered.records {
        match record {
            Record::Accepted { ballot, slot, value } => {
                acceptor.recover(*ballot, *slot, value.clone());
                if *slot <= hint {
                    // The last vote before the prefix passed a slot was for the value chosen there, or else
                    // the chosen one was recorded as learned.
                    chosen.insert(*slot, value.clone());
                }
            }
            Record::Learned { slot, value } => {
                chosen.insert(*slot, value.clone());
            }
        }
    }

    if let Some(above) = recovered.uncertain_above {
        acceptor.recover_uncertain(above);
    }
    // A witness has no snapshot, and may have deleted its votes up to the hint. With its floor there, it
    // rejects a prepare for those slots instead of reporting no vote.
    if recovered.configs.latest().1.role(server).is_some_and(|role| !role.holds_state()) {
        learner.skip_to(hint);
    }

    for (slot, value) in chosen {
        // One value per slot: they come from a map.
        let learned = learner.learn(slot, value, Ballot::NONE);
        learned.expect("a slot is named once");
    }
    acceptor.chosen(learner.chosen_upto(), &recovered.configs);
    (acceptor, learner)
}
