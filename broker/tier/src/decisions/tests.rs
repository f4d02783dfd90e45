//! A model of transactions over several partitions and a group, with a snapshot at a random moment.

use std::convert::Infallible;

use loggos_log::AbortedTransaction;
use loggos_protocol::batch::{BatchBuilder, BatchOptions, BatchProducer, RecordView};
use loggos_protocol::ids::{GroupId, PartitionId, ProducerEpoch, TopicId, TopicName};
use loggos_protocol::registry::group::{PendingOffset, TransactionKey};
use loggos_protocol::registry::transaction::{self, Participants, Producer};
use loggos_seeds::assert_bugs_are_caught;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

const PARTITIONS: usize = 3;
const IDS: usize = 4;
const NOW: Timestamp = Timestamp::new(1_700_000_000_000);
const SEEDS: u64 = 1500;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    NoTruncation,
    NoSearchBeforeTheTail,
    PendingOffsetsAreDropped,
}

/// A restore has exactly what was committed at the snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Invariant {
    ExactRecords,
    ExactOffsets,
}

/// A transactional id's index and a transaction's number.
type Transaction = (usize, i32);

#[derive(Clone, Default)]
struct Log {
    /// Each batch, with the transaction of its record.
    batches: Vec<(Batch, Option<Transaction>)>,
    producers: ProducerStateManager,
    tiered_end: usize,
    /// What the tier's parts list.
    aborted: Vec<AbortedTransaction>,
}

impl Log {
    fn append(&mut self, mut batch: Batch, of: Option<Transaction>) {
        batch.header.base_offset = Offset::new(self.batches.len() as i64);
        self.producers.appended(&batch, NOW);
        self.batches.push((batch, of));
    }
}

#[derive(Clone, Default)]
struct Cluster {
    logs: [Log; PARTITIONS],
    records: [Option<TransactionRecord>; IDS],
    /// The participants that have yet to get each id's marker.
    unmarked: [Vec<Participant>; IDS],
    /// Each id commits the offsets of an input partition of its own: its transaction's number.
    offsets: [Option<OffsetRecord>; IDS],
    committed: BTreeSet<Transaction>,
    committed_offsets: [Option<Offset>; IDS],
    last_producer: i64,
}

fn name(id: usize) -> TransactionalId {
    TransactionalId::new(id.to_string())
}

fn partition(at: usize) -> Participant {
    Participant::Partition(TopicName::new("out"), PartitionId::new(at as i32))
}

fn data(producer: Option<Producer>) -> Batch {
    let producer =
        producer.map(|one| BatchProducer { id: one.id, epoch: one.epoch, base_sequence: Sequence::new(0) });
    let options = BatchOptions { producer, transactional: producer.is_some(), ..BatchOptions::default() };
    let mut builder = BatchBuilder::new(options);
    builder.push(&RecordView { timestamp: NOW, key: None, value: None, headers: &[] });
    builder.build()
}

impl Cluster {
    fn step(&mut self, random: &mut StdRng, is_before_snapshot: bool) {
        let id = random.random_range(0..IDS);
        let at = random.random_range(0..PARTITIONS);
        let log = &mut self.logs[at];
        match random.random_range(0..10) {
            0 => log.append(data(None), None),
            1 | 2 => {
                let stable = log.producers.last_stable_offset(Offset::new(log.batches.len() as i64));
                let end = stable.raw() as usize - usize::from(stable.raw() > 0 && random.random_ratio(1, 4));
                log.tiered_end = log.tiered_end.max(end);
                log.aborted = log.producers.aborted(Offset::ZERO..Offset::new(log.tiered_end as i64));
            }
            _ => self.advance(id, at, random, is_before_snapshot),
        }
    }

    /// Even ids speak protocol version 2, and those that began before the snapshot soon exhaust their epochs.
    fn advance(&mut self, id: usize, at: usize, random: &mut StdRng, is_before_snapshot: bool) {
        let is_v2 = id.is_multiple_of(2);
        let group = Participant::Group(GroupId::new("group"));
        self.last_producer += 1;
        let Some(record) = &mut self.records[id] else {
            let epoch = if is_v2 && is_before_snapshot { i16::MAX - 3 } else { 0 };
            let record = TransactionRecord::new(Producer::new(self.last_producer, epoch), 60_000, NOW);
            self.records[id] = random.random_ratio(1, 3).then_some(record);
            return;
        };
        let key = TransactionKey { producer: record.producer.id, number: record.number };
        match (record.state, random.random_range(0..5)) {
            (TransactionState::Empty | TransactionState::Complete(_), _) => {
                record.state = TransactionState::Ongoing;
                record.previous = None;
                record.number += 1;
                record.participants.insert(partition(at));
            }
            (TransactionState::Ongoing, 0..3) => {
                record.participants.insert(partition(at));
                self.logs[at].append(data(Some(record.producer)), Some((id, record.number)));
            }
            (TransactionState::Ongoing, 3) => {
                record.participants.insert(group);
                let position = (Offset::new(record.number.into()), LeaderEpoch::NONE);
                let offset = OffsetRecord::new(TopicId::NONE, position, String::new(), NOW);
                let pending = PendingOffset { transactional_id: name(id), key, offset };
                self.offsets[id] = Some(OffsetRecord::with_pending(self.offsets[id].take(), pending));
            }
            (TransactionState::Ongoing, _) => {
                let outcome = Outcome::of(random.random_ratio(3, 4));
                let mut producer = record.producer;
                if is_v2 {
                    producer.epoch = ProducerEpoch::new(producer.epoch.raw() + 1);
                    let is_exhausted = producer.epoch.raw() == i16::MAX;
                    let next = if is_exhausted { Producer::new(self.last_producer, 0) } else { producer };
                    record.previous = Some(std::mem::replace(&mut record.producer, next));
                }
                record.state =
                    TransactionState::Prepare(transaction::Marker { producer, number: key.number, outcome });
                self.unmarked[id] = record.participants.iter().collect();
                if outcome == Outcome::Commit {
                    self.committed.insert((id, key.number));
                    if record.participants.contains(&group) {
                        self.committed_offsets[id] = Some(Offset::new(key.number.into()));
                    }
                }
            }
            (TransactionState::Prepare(decision), _) if self.unmarked[id].is_empty() => {
                record.state = TransactionState::Complete(decision.outcome);
                record.participants = Participants::default();
            }
            (TransactionState::Prepare(transaction::Marker { producer, number, outcome }), _) => {
                let chosen = random.random_range(0..self.unmarked[id].len());
                if let Participant::Partition(_, at) = self.unmarked[id].swap_remove(chosen) {
                    let marker = Marker {
                        producer_id: producer.id,
                        producer_epoch: producer.epoch,
                        committed: outcome == Outcome::Commit,
                        coordinator_epoch: number,
                    };
                    self.logs[at.raw() as usize].append(marker.to_batch(NOW), None);
                } else {
                    let key = TransactionKey { producer: producer.id, number };
                    self.offsets[id] =
                        self.offsets[id].take().and_then(|one| one.end_transaction(key, outcome));
                }
            }
        }
    }
}

/// Restores a random snapshot, and returns the invariant that this breaks.
fn run_model(seed: u64, bug: Option<Bug>) -> Option<Invariant> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut cluster = Cluster::default();
    (0..random.random_range(0..250)).for_each(|_| cluster.step(&mut random, true));
    let snapshot = cluster.clone();
    let records = snapshot.records.iter().enumerate().filter_map(|(id, one)| Some((name(id), one.clone()?)));
    let decisions = Decisions::new(NOW, records.collect());
    let has_records = snapshot.logs.iter().enumerate().all(|(at, old)| {
        (0..random.random_range(0..50)).for_each(|_| cluster.step(&mut random, false));
        let (history, tail) = cluster.logs[at].batches.split_at(old.tiered_end);
        let tail: Vec<_> = tail.iter().map(|(batch, _)| batch.clone()).collect();
        let known_len = if bug == Some(Bug::NoTruncation) {
            tail.len()
        } else {
            decisions.known_len(&tail, Offset::ZERO)
        };
        let search = |producer, _| {
            let mut markers = history.iter().filter_map(|(batch, _)| Marker::of(batch));
            let last = markers.rfind(|marker| marker.producer_id == producer);
            Ok::<_, Infallible>(last.filter(|_| bug != Some(Bug::NoSearchBeforeTheTail)))
        };
        let Ok(mut finished) = decisions.finish(
            &partition(at),
            ReadTail { batches: tail, known_len },
            LeaderEpoch::new(9),
            NOW,
            search,
        );
        let end = Offset::new((history.len() + finished.batches.len()) as i64);
        assert!(finished.batches.last().is_none_or(|last| last.header.next_offset() == end), "seed {seed}");
        assert_eq!(finished.producers.last_stable_offset(end), end, "seed {seed}");
        let aborted = finished.producers.aborted(Offset::ZERO..end);
        let kept = &cluster.logs[at].batches[..history.len() + known_len];
        kept.len() >= old.batches.len()
            && kept.iter().enumerate().all(|(offset, (batch, of))| {
                let list = if offset < history.len() { &old.aborted } else { &aborted };
                let is_aborted = list.iter().any(|one| {
                    one.producer_id == batch.header.producer_id
                        && (one.first_offset..one.last_offset).contains(&batch.header.base_offset)
                });
                of.is_none_or(|of| is_aborted != snapshot.committed.contains(&of))
            })
    });
    let none = Decisions::new(NOW, BTreeMap::new());
    let decisions = if bug == Some(Bug::PendingOffsetsAreDropped) { &none } else { &decisions };
    let offsets = snapshot.offsets.map(|record| record.and_then(|record| decisions.offset(record)));
    assert!(offsets.iter().flatten().all(|record| record.pending().is_empty()), "seed {seed}");
    let has_offsets = offsets.map(|record| record.map(|record| record.offset)) == snapshot.committed_offsets;
    if has_records {
        (!has_offsets).then_some(Invariant::ExactOffsets)
    } else {
        Some(Invariant::ExactRecords)
    }
}

#[test]
fn a_restore_has_exactly_the_transactions_and_offsets_that_the_snapshot_has_committed() {
    for seed in 0..SEEDS {
        assert_eq!(run_model(seed, None), None, "seed {seed}");
    }
}

#[test]
fn the_model_catches_planted_bugs() {
    let bugs = [
        (Bug::NoTruncation, Invariant::ExactRecords, 0),
        (Bug::NoSearchBeforeTheTail, Invariant::ExactRecords, 9),
        (Bug::PendingOffsetsAreDropped, Invariant::ExactOffsets, 0),
    ];
    assert_bugs_are_caught(
        &bugs,
        |_| 0..SEEDS,
        |bug, invariant, seed| run_model(seed, Some(bug)) == Some(invariant),
    );
}

#[test]
fn the_commits_of_an_expired_transactional_id_stay() {
    let commit = |producer, age_ms| {
        let producer_id = ProducerId::new(producer);
        let producer_epoch = ProducerEpoch::new(0);
        let marker = Marker { producer_id, producer_epoch, committed: true, coordinator_epoch: 1 };
        marker.to_batch(Timestamp::new(NOW.raw() - age_ms))
    };
    let decisions = Decisions::new(NOW, BTreeMap::new());
    let tail = [commit(1, 3_600_000), commit(2, 0), data(None)];
    assert_eq!([0, 1].map(|previous_end| decisions.known_len(&tail, Offset::new(previous_end))), [1, 3]);
}

#[test]
fn an_id_that_begins_during_the_round_is_truncated_whatever_its_leaders_clock_shows() {
    let Producer { id: producer_id, epoch: producer_epoch } = Producer::new(7, 0);
    let marker = Marker { producer_id, producer_epoch, committed: true, coordinator_epoch: 1 };
    let tail = [data(None), marker.to_batch(Timestamp::new(NOW.raw() - 3_600_000))];
    let record = TransactionRecord::new(Producer::new(7, 0), 60_000, NOW);
    let before = Nodes::new();
    let after = Nodes::from([(path::transaction(&name(0)), record.to_bytes())]);
    let mut snapshot = Snapshot { later_producers: later_producers(&before, &after), ..Snapshot::default() };
    snapshot.header.time = NOW;
    assert_eq!(Decisions::of(&snapshot, &before).expect("no nodes").known_len(&tail, Offset::ZERO), 1);
}
