//! Tests the ordering of one producer's batches against a log's real producer state.

use loggos_protocol::batch::{Batch, BatchBuilder, BatchOptions, RecordView};
use loggos_protocol::ids::{PartitionId, ProducerEpoch, ProducerId, Timestamp, TopicId};
use loggos_protocol::kafka::produce_in_place::Topic;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::*;

const DISK_FULL: ErrorCode = ErrorCode::KAFKA_STORAGE_ERROR;
const NOT_LEADER: ErrorCode = ErrorCode::NOT_LEADER_OR_FOLLOWER;
const OUT_OF_ORDER: ErrorCode = ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER;
const TARGET: Target = Target { topic: Topic::Id(TopicId::NONE), partition: PartitionId::new(0) };

/// A replicated partition, and a producer's connection to its leader.
#[derive(Default)]
struct Leader {
    connection: ProducerOrder,
    producers: ProducerStateManager,
    leader_epoch: i32,
    producer_epoch: i16,
}

impl Leader {
    fn batch(&self, sequence: i32) -> Batch {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.push(&RecordView::default());
        let mut batch = builder.build();
        let epoch = ProducerEpoch::new(self.producer_epoch);
        batch.restamp_producer(ProducerId::new(7), epoch, Sequence::new(sequence));
        batch
    }

    fn refuse(&self, sequence: i32, code: ErrorCode) {
        let epoch = LeaderEpoch::new(self.leader_epoch);
        self.connection.of(&TARGET).refused(&self.batch(sequence).header, code, epoch);
    }

    fn send(&mut self, sequence: i32) -> Result<(), ErrorCode> {
        let batch = self.batch(sequence);
        if skips_sequences(&self.producers, &batch.header) {
            let epoch = LeaderEpoch::new(self.leader_epoch);
            let checked = self.connection.of(&TARGET).check_gap(&batch.header, epoch, true);
            checked.inspect_err(|code| self.refuse(sequence, *code))?;
        }

        self.producers.check(&batch.header).map_err(|_| OUT_OF_ORDER)?;
        self.producers.appended(&batch, Timestamp::new(0));
        self.connection.of(&TARGET).appended(&batch.header);
        Ok(())
    }
}

#[test]
fn batches_wait_for_a_refused_one_and_leave_no_entry() {
    for [first, second, third] in [[0, 1, 2], [i32::MAX - 1, i32::MAX, 0]] {
        let mut leader = Leader::default();
        leader.refuse(first, DISK_FULL);
        assert_eq!(leader.send(second), Err(DISK_FULL));
        assert_eq!(leader.send(first), Ok(()));
        assert_eq!(leader.send(third), Err(DISK_FULL), "the second is still to come");
        assert_eq!([leader.send(second), leader.send(third)], [Ok(()); 2]);
        assert!(leader.connection.refused.lock().is_empty());
    }
}

#[test]
fn a_producer_that_gives_up_a_batch_is_sent_to_a_new_epoch() {
    let mut leader = Leader::default();
    leader.refuse(0, DISK_FULL);
    assert_eq!([leader.send(1), leader.send(2)], [Err(DISK_FULL); 2]);
    assert_eq!([leader.send(1), leader.send(2)], [Err(OUT_OF_ORDER); 2]);

    leader.producer_epoch += 1;
    assert_eq!([leader.send(0), leader.send(1)], [Ok(()); 2]);
}

#[test]
fn an_expired_producer_goes_on_although_another_leader_took_its_refused_batch() {
    let mut leader = Leader::default();
    leader.refuse(3, NOT_LEADER);
    leader.leader_epoch += 2;
    assert_eq!([leader.send(50), leader.send(51)], [Err(NOT_LEADER); 2]);
    assert_eq!([leader.send(50), leader.send(51)], [Ok(()); 2]);
}

#[test]
fn a_batch_that_no_client_retries_is_not_awaited() {
    let mut leader = Leader::default();
    leader.refuse(0, ErrorCode::INVALID_RECORD);
    assert_eq!(leader.send(1), Ok(()));
}

#[test]
fn a_full_table_forgets_nothing() {
    let mut leader = Leader::default();
    while !leader.connection.is_full(|| 0) {
        leader.producer_epoch += 1;
        leader.refuse(0, DISK_FULL);
    }
    assert_eq!(leader.send(1), Err(DISK_FULL));
    leader.producer_epoch = 1;
    assert_eq!(leader.send(1), Err(DISK_FULL));
}

#[test]
fn a_producer_that_retries_from_its_oldest_batch_is_neither_reordered_nor_stalled() {
    for seed in 0..300 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut leader = Leader::default();
        let mut oldest = 0;
        for _ in 0..20 {
            if rng.random_bool(0.2) {
                leader.connection = ProducerOrder::default();
            }
            let in_flight = oldest..oldest + rng.random_range(1..=5);
            for sequence in in_flight {
                match rng.random_range(0..10) {
                    0 => leader.producers = ProducerStateManager::default(),
                    1 => leader.leader_epoch += 1,
                    2 => {
                        // Another leader refuses the batch.
                        leader.leader_epoch += 2;
                        continue;
                    }
                    3 => {
                        leader.refuse(sequence, DISK_FULL);
                        continue;
                    }
                    _ => {}
                }
                match leader.send(sequence) {
                    Ok(()) => {
                        assert_eq!(sequence, oldest, "seed {seed}");
                        oldest += 1;
                    }
                    Err(code) => assert!(code.retriable(), "seed {seed}: {code}"),
                }
            }
        }
        assert_eq!(leader.send(oldest).or_else(|_| leader.send(oldest)), Ok(()), "seed {seed}");
    }
}
