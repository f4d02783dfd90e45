//! Recovers a server's votes and chosen values from its ledger after a restart.
//!
//! The *commit hint* is a slot up to which the server knew all chosen values. Up to the hint, a slot's last
//! record has the chosen value: a server records each value that it learns unless it has voted for that
//! value, and casts no new vote in a slot that it knows to be chosen. A repair that rewrites both records
//! keeps that order. A hint that is too low only makes the server learn some slots again.

use std::collections::BTreeMap;

use crate::paxos::acceptor::Acceptor;
use crate::paxos::ballot::{Ballot, ServerId, Slot};
use crate::paxos::event::{LedgerRecord, RecoveredPaxosState};
use crate::paxos::learner::Learner;
use crate::paxos::planted_bugs::{PlantedBug, PlantedBugs};
use crate::paxos::value::SlotValue;

/// Rebuilds acceptor and learner from the stored votes and learned values, the stored commit index, and the
/// snapshot.
pub(super) fn recover(
    server: ServerId,
    recovered: &RecoveredPaxosState,
    mutations: PlantedBugs,
) -> (Acceptor, Learner) {
    // A vote that raises the promise also writes the promise separately, so `promised` covers every vote that
    // was sent. Only `PromiseInRecordOnly`, a deliberate bug for testing the simulator, omits that write, and
    // must take the promise from the votes.
    let voted = recovered.records.iter().filter_map(|record| match record {
        LedgerRecord::Accepted { ballot, .. } => Some(*ballot),
        LedgerRecord::Learned { .. } => None,
    });
    let in_records = if mutations.has(PlantedBug::PromiseInRecordOnly) { voted.max() } else { None };
    let mut acceptor = Acceptor::new(recovered.promised.max(in_records.unwrap_or_default()), mutations);
    let mut learner = Learner::new(recovered.snapshot);

    // `hint` is the stored commit index, up to which votes count as chosen. Lower it below the slots whose
    // records may be lost to corruption: a surviving vote there may have been superseded by a lost record.
    let hint =
        recovered.uncertain_above.map_or(recovered.chosen_upto, |above| recovered.chosen_upto.min(above));
    let mut chosen: BTreeMap<Slot, SlotValue> = BTreeMap::new();
    for record in &recovered.records {
        match record {
            LedgerRecord::Accepted { ballot, slot, value } => {
                acceptor.recover(*ballot, *slot, value.clone());
                if *slot <= hint {
                    // Up to the stored commit index (`hint`), a slot's last vote is for the chosen value,
                    // unless a later `Learned` record replaces it.
                    chosen.insert(*slot, value.clone());
                }
            }
            LedgerRecord::Learned { slot, value } => {
                chosen.insert(*slot, value.clone());
            }
        }
    }

    if let Some(above) = recovered.uncertain_above {
        acceptor.recover_uncertain(above);
    }
    // A witness (a voter without a tree) has no snapshot, and may have deleted its votes up to the stored
    // commit index `hint`. Starting its log after that slot makes the witness reject a prepare for those
    // slots, instead of reporting no vote.
    if recovered.configs.latest().1.role(server).is_some_and(|role| !role.holds_state()) {
        learner.skip_to(hint);
    }

    for (slot, value) in chosen {
        // Learning can't fail, since the map has only one value per slot.
        let learned = learner.learn(slot, value, Ballot::NONE);
        learned.expect("a slot is named once");
    }
    acceptor.chosen(learner.chosen_upto(), &recovered.configs);
    (acceptor, learner)
}
