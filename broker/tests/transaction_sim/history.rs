//! What has happened in a run, and the rules that it must obey.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use loggos_protocol::ids::TransactionalId;
use loggos_protocol::registry::group::TransactionKey;
use loggos_protocol::registry::transaction::{
    Marker, Outcome, Participant, Producer, TransactionRecord, TransactionState,
};

use crate::job::Sender;
use crate::world::World;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Invariant {
    /// A transaction is decided once, and its producer gets that outcome.
    OneOutcome,
    /// Consumers see each input below the committed offset once, and no other.
    ExactlyOnce,
    /// Consumers see a record only after its producer requested the commit and that was decided.
    VisibleOnlyAfterCommit,
    MarkerHasDurableDecision,
    NoWriteAfterItsMarker,
    /// A late offset commit does not join a later transaction.
    NoOffsetOfAnotherTransaction,
    /// A new coordinator accepts the first EndTxn, which some clients do not retry.
    CommitAfterTakeover,
    /// A participant is in the durable record when it accepts a write.
    EnlistedBeforeWrite,
    FencedEpochStaysFenced,
    /// No two processes get the same epoch, and none gets the last.
    OneProducerPerEpoch,
    IdleProducerIsNotFenced,
    /// In particular, a write may overtake the last transaction's marker.
    NoAbortWithoutFaults,
    LastStableOffsetNeverGoesBack,
    OffsetsNeverGoBack,
    /// After the faults, no transaction stays open and no offset pending.
    EverythingBecomesStable,
    /// The producer state after a truncation is that of a scan of the log.
    StateEqualsFullScan,
}

/// The copy of one input record.
#[derive(Clone, Copy, Debug)]
pub struct Record {
    pub attempt: usize,
    pub input: i64,
}

/// A transaction as its producer sees it.
#[derive(Clone, Debug)]
pub struct Attempt {
    pub id: TransactionalId,
    pub next_offset: i64,
    /// The coordinator's transaction that its records went into.
    pub transaction: Option<TransactionKey>,
    pub requested: Option<Outcome>,
}

#[derive(Default)]
pub struct History {
    /// The first violation of each invariant.
    pub violations: BTreeMap<Invariant, String>,
    pub seen: BTreeSet<&'static str>,
    pub attempts: Vec<Attempt>,
    decisions: BTreeMap<TransactionKey, Outcome>,
    fenced: BTreeSet<Producer>,
    owners: BTreeMap<Producer, u64>,
    acknowledged: BTreeMap<TransactionalId, i64>,
    copied: BTreeMap<TransactionalId, Vec<i64>>,
}

const fn key_of(marker: Marker) -> TransactionKey {
    TransactionKey { producer: marker.producer.id, number: marker.number }
}

impl History {
    fn check(&mut self, holds: bool, invariant: Invariant, detail: &dyn Debug) {
        if !holds {
            self.violations.entry(invariant).or_insert_with(|| format!("{detail:?}"));
        }
    }

    /// The registry has replaced a record.
    pub fn written(&mut self, before: Option<&TransactionRecord>, after: &TransactionRecord) {
        if let Some(before) = before.filter(|before| before.producer != after.producer) {
            self.fenced.insert(before.producer);
            self.seen.extend((before.producer.id != after.producer.id).then_some("new producer id"));
        }
        self.check(!self.fenced.contains(&after.producer), Invariant::FencedEpochStaysFenced, after);
        if let TransactionState::Prepare(marker) = after.state {
            let is_first = self.decisions.insert(key_of(marker), marker.outcome).is_none();
            self.check(is_first, Invariant::OneOutcome, after);
        }
    }

    pub fn is_decided(&self, marker: Marker) -> bool {
        self.decisions.get(&key_of(marker)) == Some(&marker.outcome)
    }

    fn decision(&self, attempt: &Attempt) -> Option<Outcome> {
        self.decisions.get(&attempt.transaction?).copied()
    }

    pub fn granted(&mut self, producer: Producer, instance: u64) {
        let holder = *self.owners.entry(producer).or_insert(instance);
        self.check(
            holder == instance && producer.epoch.raw() < i16::MAX,
            Invariant::OneProducerPerEpoch,
            &producer,
        );
    }

    /// A producer's EndTxn has succeeded.
    pub fn acknowledged(&mut self, attempt: usize, outcome: Outcome) {
        let attempt = self.attempts[attempt].clone();
        self.check(self.decision(&attempt) == Some(outcome), Invariant::OneOutcome, &attempt);
        if outcome == Outcome::Commit {
            let highest = self.acknowledged.entry(attempt.id).or_default();
            *highest = attempt.next_offset.max(*highest);
        }
    }

    pub fn acknowledged_offset(&self, id: &TransactionalId) -> i64 {
        self.acknowledged.get(id).copied().unwrap_or(0)
    }

    /// A read_committed consumer has received a record.
    pub fn consumed(&mut self, record: Record) {
        let attempt = self.attempts[record.attempt].clone();
        self.check(
            [attempt.requested, self.decision(&attempt)] == [Some(Outcome::Commit); 2],
            Invariant::VisibleOnlyAfterCommit,
            &attempt,
        );
        self.copied.entry(attempt.id).or_default().push(record.input);
    }

    /// Compares a job's output with its stable offset.
    pub fn check_copy(&mut self, id: &TransactionalId, offset: i64) {
        let mut copied = self.copied.get(id).cloned().unwrap_or_default();
        copied.sort_unstable();
        let holds = copied.iter().copied().eq(0..offset) && offset >= self.acknowledged_offset(id);
        self.check(holds, Invariant::ExactlyOnce, &(id, offset, copied));
    }
}

impl World {
    pub fn check(&self, holds: bool, invariant: Invariant, detail: &dyn Debug) {
        self.history.borrow_mut().check(holds, invariant, detail);
    }

    /// Checks a write that a participant has accepted, given the number of its last marker. Returns the
    /// write's transaction.
    pub fn check_write(
        &self,
        sender: &Sender,
        participant: &Participant,
        last_marker: Option<i32>,
    ) -> TransactionKey {
        let record = &self.registry.borrow()[&sender.id].record;
        self.check(
            record.participants.contains(participant),
            Invariant::EnlistedBeforeWrite,
            &(sender, record),
        );
        self.check(last_marker < Some(record.number), Invariant::NoWriteAfterItsMarker, &(sender, record));
        TransactionKey { producer: sender.producer.id, number: record.number }
    }
}
