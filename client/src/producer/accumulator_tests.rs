//! The accumulator against a broker that loses responses and producer state, and rejects batches.

use std::collections::BTreeMap;
use std::time::Duration;

use loggos_protocol::batch::{Compression, RecordView, records};
use loggos_protocol::ids::{Offset, PartitionId, ProducerEpoch, ProducerId, Timestamp, TopicPartition};
use loggos_protocol::kafka::ErrorCode;
use proptest::prelude::*;

use super::accumulator::{Accumulator, Failure, OutgoingBatch, Rejected, Settings};
use crate::error::ClientError;

const MILLI: Duration = Duration::from_millis(1);

fn settings(idempotent: bool) -> Settings {
    Settings {
        compression: Compression::None,
        level: None,
        linger: 5 * MILLI,
        batch_bytes: 100,
        record_limit: 1_000,
        buffer_bytes: 100_000,
        in_flight: if idempotent { 5 } else { 1 },
        idempotent,
        transactional: false,
        delivery_timeout: Duration::from_secs(3_600),
        backoff: MILLI,
        backoff_max: 4 * MILLI,
    }
}

fn at(partition: i32) -> TopicPartition {
    TopicPartition::new("t", PartitionId::new(partition))
}

fn push(
    accumulator: &mut Accumulator<u64>,
    now: Duration,
    partition: i32,
    value: u64,
) -> Result<(), Rejected<u64>> {
    let bytes = value.to_be_bytes();
    let record = RecordView { timestamp: Timestamp::new(1), value: Some(&bytes), ..RecordView::default() };
    accumulator.push(now, (&at(partition), None), &record, value).map(|_| ())
}

/// A leader's log, and what it remembers of the one producer: epoch, next sequence, and the last five
/// batches.
#[derive(Default)]
struct BrokerLog {
    values: Vec<u64>,
    epoch: i16,
    next: Option<i32>,
    recent: Vec<(i16, i32, i64)>,
}

impl BrokerLog {
    fn append(&mut self, outgoing: &OutgoingBatch) -> Result<Offset, ErrorCode> {
        let batch = outgoing.sealed().expect("the test seals");
        batch.check_crc().expect("a good checksum");
        let header = &batch.header;
        if header.has_producer() {
            let (epoch, sequence) = (header.producer_epoch.raw(), header.base_sequence.raw());
            if let Some(known) = self.recent.iter().find(|known| (known.0, known.1) == (epoch, sequence)) {
                return Ok(Offset::new(known.2));
            }
            if epoch < self.epoch {
                return Err(ErrorCode::INVALID_PRODUCER_EPOCH);
            }
            let expected = if epoch > self.epoch { Some(0) } else { self.next };
            if expected.is_some_and(|expected| expected != sequence) {
                return Err(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER);
            }
            self.epoch = epoch;
            self.next = Some(sequence + header.record_count);
            self.recent.push((epoch, sequence, self.values.len() as i64));
            if self.recent.len() > 5 {
                self.recent.remove(0);
            }
        }
        let base = Offset::new(self.values.len() as i64);
        for record in records(batch).expect("readable") {
            let value = record.expect("readable").value.expect("a value");
            self.values.push(u64::from_be_bytes(value[..].try_into().expect("eight bytes")));
        }
        Ok(base)
    }

    /// Loses the producer's state, so that only a new epoch helps.
    fn lose_state(&mut self) {
        self.recent.clear();
        self.next = Some(i32::MAX);
    }
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Push(i32),
    Drain,
    Respond,
    LoseResponse,
    LoseRequest,
    NotLeader,
    Moved,
    TooLarge,
    LoseProducerState(i32),
    Pass(u64),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        10 => (0..3).prop_map(Step::Push),
        6 => Just(Step::Drain),
        6 => Just(Step::Respond),
        1 => Just(Step::LoseResponse),
        1 => Just(Step::LoseRequest),
        1 => Just(Step::NotLeader),
        1 => Just(Step::Moved),
        1 => Just(Step::TooLarge),
        1 => (0..3).prop_map(Step::LoseProducerState),
        3 => (1u64..8).prop_map(Step::Pass),
    ]
}

struct World {
    accumulator: Accumulator<u64>,
    now: Duration,
    cursor: Option<TopicPartition>,
    logs: BTreeMap<TopicPartition, BrokerLog>,
    wire: Vec<OutgoingBatch>,
    pushed: BTreeMap<TopicPartition, Vec<u64>>,
    acknowledged: BTreeMap<u64, Offset>,
    failed: BTreeMap<u64, ClientError>,
}

impl World {
    fn new(idempotent: bool) -> Self {
        let mut accumulator = Accumulator::new(settings(idempotent));
        accumulator.set_identity(ProducerId::new(7), ProducerEpoch::new(0));
        Self {
            accumulator,
            now: Duration::ZERO,
            cursor: None,
            logs: (0..3).map(|partition| (at(partition), BrokerLog::default())).collect(),
            wire: Vec::new(),
            pushed: BTreeMap::new(),
            acknowledged: BTreeMap::new(),
            failed: BTreeMap::new(),
        }
    }

    fn drain(&mut self) {
        let drained = self.accumulator.drain(self.now, &|_| true, 10_000, &mut self.cursor);
        self.wire.extend(drained.outgoing_batches.into_iter().map(OutgoingBatch::seal));
        self.note_failed(drained.failed);
    }

    fn note_failed(&mut self, failed: Vec<(u64, ClientError)>) {
        for (value, error) in failed {
            assert!(self.failed.insert(value, error).is_none(), "resolved once");
        }
    }

    /// The broker serves the oldest request; `lost` is whether its response is lost.
    fn respond(&mut self, lost: bool) {
        if self.wire.is_empty() {
            return;
        }
        let outgoing = self.wire.remove(0);
        let outcome = self.logs.get_mut(&outgoing.partition).expect("three logs").append(&outgoing);
        match outcome {
            _ if lost => self.fail(outgoing, Failure::Retry(disconnected())),
            Ok(base) => {
                let written = self.accumulator.acknowledged(&outgoing.partition, outgoing.batch, base);
                for (value, offset) in written {
                    assert!(self.acknowledged.insert(value, offset).is_none(), "resolved once");
                }
            }
            Err(code) => self.fail(outgoing, Failure::Sequence(ClientError::refused("writing", code))),
        }
    }

    fn fail(&mut self, outgoing: OutgoingBatch, failure: Failure) {
        let failed = self.accumulator.failed(self.now, outgoing, failure);
        self.note_failed(failed);
    }

    fn reject(&mut self, failure: Failure) {
        if !self.wire.is_empty() {
            let outgoing = self.wire.remove(0);
            self.fail(outgoing, failure);
        }
    }

    fn step(&mut self, step: Step, value: u64) {
        match step {
            Step::Push(partition) => {
                push(&mut self.accumulator, self.now, partition, value).expect("buffer space");
                self.pushed.entry(at(partition)).or_default().push(value);
            }
            Step::Drain => self.drain(),
            Step::Respond => self.respond(false),
            Step::LoseResponse => self.respond(true),
            Step::LoseRequest => self.reject(Failure::Retry(disconnected())),
            Step::NotLeader => self.reject(Failure::Retry(not_leader())),
            Step::Moved => self.reject(Failure::Moved(not_leader())),
            Step::TooLarge => {
                self.reject(Failure::TooLarge(ClientError::refused("writing", ErrorCode::MESSAGE_TOO_LARGE)));
            }
            Step::LoseProducerState(partition) => {
                self.logs.get_mut(&at(partition)).expect("three logs").lose_state();
            }
            Step::Pass(millis) => self.now += MILLI * u32::try_from(millis).expect("small"),
        }
    }

    fn finish(&mut self) {
        let to = self.accumulator.flush();
        for _ in 0..10_000 {
            if self.accumulator.is_resolved_to(to) {
                return;
            }
            self.drain();
            self.respond(false);
            self.now += MILLI;
        }
        panic!("never done");
    }
}

fn disconnected() -> ClientError {
    ClientError::Disconnected { address: "b".to_owned(), reason: "reset".to_owned() }
}

fn not_leader() -> ClientError {
    ClientError::refused("writing", ErrorCode::NOT_LEADER_OR_FOLLOWER)
}

#[test]
fn a_moved_batch_goes_to_its_new_leader_at_once() {
    let mut world = World::new(true);
    let sent_again = |world: &mut World, failure| {
        world.reject(failure);
        world.drain();
        !world.wire.is_empty()
    };
    world.step(Step::Push(0), 0);
    world.step(Step::Pass(5), 0);
    world.drain();
    assert!(sent_again(&mut world, Failure::Moved(not_leader())));
    assert!(!sent_again(&mut world, Failure::Retry(not_leader())), "the new leader may not know yet");
}

#[test]
fn the_next_leader_detects_a_stalled_leaders_batch_as_a_duplicate() {
    let mut world = World::new(true);
    world.step(Step::Push(0), 0);
    world.step(Step::Pass(5), 0);
    world.drain();
    world.respond(false);
    let send = |world: &mut World, value| {
        world.step(Step::Push(0), value);
        world.step(Step::Pass(5), 0);
        world.drain();
    };
    // Written and replicated; the leader then stalls, and its successor serves the next requests.
    send(&mut world, 1);
    let silent = world.wire.remove(0);
    world.logs.get_mut(&at(0)).expect("three logs").append(&silent).expect("written");
    for value in 2..20 {
        send(&mut world, value);
        world.respond(false);
    }
    assert_eq!(world.acknowledged.len(), 5, "no more than a broker remembers");
    world.fail(silent, Failure::Retry(disconnected()));
    world.finish();
    assert!(world.failed.is_empty(), "{:?}", world.failed);
    assert_eq!(world.logs[&at(0)].values, (0..20).collect::<Vec<_>>());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn idempotent_records_are_written_in_order_once_and_each_is_resolved(
        steps in proptest::collection::vec(step(), 0..300),
    ) {
        let mut world = World::new(true);
        for (value, &step) in steps.iter().enumerate() {
            world.step(step, value as u64);
        }
        world.finish();
        for (partition, pushed) in &world.pushed {
            let log = &world.logs[partition].values;
            prop_assert!(log.is_sorted_by(|a, b| a < b), "in order and none twice: {log:?}");
            for value in pushed {
                let written = log.binary_search(value).ok();
                match (world.acknowledged.get(value), world.failed.get(value)) {
                    (Some(offset), None) => prop_assert_eq!(Some(offset.raw() as usize), written, "acknowledged"),
                    (None, Some(ClientError::OutcomeUnknown { .. })) => {}
                    (None, Some(error)) => {
                        prop_assert_eq!(error.code(), Some(ErrorCode::MESSAGE_TOO_LARGE));
                    }
                    other => prop_assert!(false, "{value} is resolved as {other:?}"),
                }
            }
        }
        prop_assert_eq!(world.accumulator.used(), 0, "all buffer space is freed");
    }

    #[test]
    fn plain_records_are_written_in_order_at_least_once(
        steps in proptest::collection::vec(step(), 0..300),
    ) {
        let mut world = World::new(false);
        for (value, &step) in steps.iter().enumerate() {
            let fatal = matches!(step, Step::TooLarge | Step::LoseProducerState(_));
            world.step(if fatal { Step::Drain } else { step }, value as u64);
        }
        world.finish();
        for (partition, pushed) in &world.pushed {
            let mut seen = Vec::new();
            for value in &world.logs[partition].values {
                if !seen.contains(value) {
                    seen.push(*value);
                }
            }
            prop_assert_eq!(&seen, pushed, "first writings are in order and complete");
            prop_assert!(pushed.iter().all(|value| world.acknowledged.contains_key(value)));
        }
        prop_assert_eq!(world.accumulator.used(), 0);
    }
}

#[test]
fn batches_go_when_full_or_when_they_lingered_or_when_flushed() {
    let mut world = World::new(true);
    push(&mut world.accumulator, MILLI, 0, 1).expect("buffer space");
    world.now = 2 * MILLI;
    world.drain();
    assert!(world.wire.is_empty(), "it lingers");
    assert_eq!(world.accumulator.next_wake(world.now), Some(6 * MILLI));
    world.now = 6 * MILLI;
    world.drain();
    assert_eq!(world.wire.len(), 1);
    for value in 2..6 {
        push(&mut world.accumulator, world.now, 1, value).expect("buffer space");
    }
    world.drain();
    assert_eq!(world.wire.len(), 2, "a full batch doesn't linger");
    push(&mut world.accumulator, world.now, 2, 9).expect("buffer space");
    let to = world.accumulator.flush();
    world.finish();
    assert!(world.accumulator.is_resolved_to(to));
}

#[test]
fn a_full_buffer_pushes_back_and_an_old_record_expires() {
    let mut accumulator = Accumulator::new(Settings { buffer_bytes: 250, ..settings(false) });
    let mut taken = 0;
    while push(&mut accumulator, Duration::ZERO, 0, taken).is_ok() {
        taken += 1;
        assert!(taken < 100, "the buffer is bounded");
    }
    assert!(accumulator.used() <= 250 && taken > 1);
    let expired = accumulator.expire(Duration::from_secs(3_600));
    assert_eq!(expired.len() as u64, taken);
    assert!(matches!(expired[0].1, ClientError::Undelivered { .. }));
    assert_eq!(accumulator.used(), 0);
    let huge = vec![0; 2_000];
    let record = RecordView { value: Some(&huge), ..RecordView::default() };
    let rejected = accumulator.push(Duration::ZERO, (&at(0), None), &record, 1);
    assert!(matches!(rejected, Err(Rejected::TooLarge(1, ClientError::RecordTooLarge { limit: 1_000, .. }))));
}

#[test]
fn a_batch_says_at_which_offset_it_goes_and_holds_no_gap() {
    let mut accumulator = Accumulator::new(settings(false));
    for offset in [7, 8, 10, 11] {
        let record = RecordView { value: Some(b"x"), ..RecordView::default() };
        let target =
            (&at(0), Some(super::batch_queue::GivenOffset { offset: Offset::new(offset), skipped: 0 }));
        accumulator.push(Duration::ZERO, target, &record, offset.unsigned_abs()).expect("buffer space");
    }
    accumulator.flush();
    let mut bases = Vec::new();
    for _ in 0..2 {
        let drained = accumulator.drain(Duration::ZERO, &|_| true, 1_000, &mut None);
        let outgoing = drained.outgoing_batches.into_iter().next().expect("a batch").seal();
        let header = &outgoing.sealed().expect("sealed").header;
        bases.push((header.base_offset.raw(), header.record_count));
        // A retry keeps it.
        accumulator.failed(Duration::ZERO, outgoing, Failure::Retry(disconnected()));
        let drained = accumulator.drain(100 * MILLI, &|_| true, 1_000, &mut None);
        let again = drained.outgoing_batches.into_iter().next().expect("the batch again").seal();
        assert_eq!(again.sealed().expect("sealed").header.base_offset, Offset::new(bases[bases.len() - 1].0));
        accumulator.acknowledged(&at(0), again.batch, Offset::new(bases[bases.len() - 1].0));
    }
    assert_eq!(bases, [(7, 2), (10, 2)]);
}

#[test]
fn a_transaction_fails_as_a_whole_and_keeps_its_epoch() {
    let mut accumulator =
        Accumulator::new(Settings { transactional: true, linger: Duration::ZERO, ..settings(true) });
    let drain = |accumulator: &mut Accumulator<u64>| {
        accumulator.drain(MILLI, &|_| true, usize::MAX, &mut None).outgoing_batches
    };
    accumulator.restart(ProducerId::new(7), ProducerEpoch::new(3));
    (0..2).for_each(|partition| {
        assert!(push(&mut accumulator, Duration::ZERO, partition, partition as u64).is_ok())
    });
    let [first, second] = drain(&mut accumulator).try_into().expect("a batch for each partition");
    assert!(push(&mut accumulator, Duration::ZERO, 2, 2).is_ok());
    let error = ClientError::refused("writing", ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER);
    assert_eq!(
        accumulator.failed(MILLI, first, Failure::Sequence(error.clone())),
        [(0, error.clone()), (2, error.clone())]
    );
    assert_eq!(accumulator.failed(MILLI, second, Failure::Retry(ClientError::Closed)), [(1, error)]);
    assert!(
        matches!(push(&mut accumulator, MILLI, 0, 3), Err(Rejected::Failed(_)))
            && drain(&mut accumulator).is_empty()
    );

    accumulator.restart(ProducerId::new(7), ProducerEpoch::new(4));
    assert!(push(&mut accumulator, Duration::ZERO, 0, 4).is_ok());
    let outgoing = drain(&mut accumulator).remove(0).seal();
    let header = &outgoing.sealed().expect("sealed").header;
    assert_eq!(
        (header.is_transactional(), header.producer_epoch.raw(), header.base_sequence.raw()),
        (true, 4, 0)
    );
}
