//! Rules about transitions. A vote below a promise, say, can't be seen in the resulting state. So these rules
//! are checked when the transition happens, and the state keeps the names of the violated ones for
//! `properties`.

use loggos_coordinator::paxos::ballot::{Ballot, ServerId, Slot};
use loggos_coordinator::paxos::event::{LedgerRecord, PaxosWrite};
use loggos_coordinator::paxos::message::Promise;
use loggos_coordinator::paxos::quorum::majority;
use loggos_coordinator::paxos::value::SlotValue;

use crate::properties::{I1, I2, I4, I13};
use crate::state::State;

impl State {
    fn note(&mut self, rule: &'static str, holds: bool) {
        if !holds {
            self.breaches.insert(rule);
        }
    }

    /// I1: a server keeps every promise that it has sent.
    pub fn judge_memory(&mut self, server: ServerId, promised: Ballot) {
        let left = self.promised.get(&server).copied().unwrap_or_default();
        self.note(I1, promised >= left);
    }

    /// I2 (P1a): a vote raises the promise to its own ballot, so that only a forbidden one is below it
    /// afterwards.
    pub fn judge_votes(&mut self, promised: Ballot, write: &PaxosWrite) {
        let forbidden = |record: &LedgerRecord| matches!(record, LedgerRecord::Accepted { ballot, .. } if *ballot < promised);
        self.note(I2, !write.records.iter().any(forbidden));
    }

    /// I4 (P2c): in some majority that has promised, no server has accepted anything in the slot, or the
    /// value is that of their highest vote. Votes count as they were cast, even if a disk has lost them
    /// since.
    pub fn judge_proposal(&mut self, number: usize, slot: Slot, value: &SlotValue) {
        let proposer = &self.proposers[number];
        let voters = proposer.configs.at(slot).voters();
        let highest_vote = |server: &ServerId| {
            let own = self.votes.iter().filter(|(voter, _, at)| (voter, *at) == (server, slot));
            own.map(|(_, ballot, _)| *ballot).filter(|ballot| *ballot < proposer.ballot).max()
        };
        let promised = voters.iter().filter(|voter| proposer.promises.has(**voter));
        let highest: Vec<Option<Ballot>> = promised.map(highest_vote).collect();
        let follows = highest.iter().any(|top| {
            let set = highest.iter().filter(|own| *own <= top).count();
            set >= majority(voters.len()) && top.is_none_or(|ballot| self.issued(slot, ballot) == value)
        });
        self.note(I4, follows);
    }

    /// I13: a promise reports every vote that its server ever cast, or is marked uncertain for that slot.
    pub fn judge_promise(&mut self, server: ServerId, promise: &Promise) {
        let is_reported = |slot: Slot| promise.items.iter().any(|(reported, _)| *reported == slot);
        let cast = self.votes.iter().filter(|(voter, _, _)| *voter == server).map(|(_, _, slot)| *slot);
        let denied = cast.into_iter().any(|slot| slot < promise.certain_below && !is_reported(slot));
        self.note(I13, !denied);
    }
}
