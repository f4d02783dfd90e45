//! Sequences, markers and snapshots of one producer.

use super::*;
use loggos_protocol::batch::{BatchBuilder, BatchOptions};
use loggos_protocol::ids::{ProducerEpoch, ProducerId};
use proptest::prelude::*;

fn header(epoch: i16, sequence: i32, count: i32, base: i64) -> BatchHeader {
    let batch = BatchBuilder::new(BatchOptions::default()).build().header;
    BatchHeader {
        base_offset: Offset::new(base),
        last_offset_delta: count - 1,
        record_count: count,
        producer_id: ProducerId::new(1),
        producer_epoch: ProducerEpoch::new(epoch),
        base_sequence: Sequence::new(sequence),
        ..batch
    }
}

fn bare(header: BatchHeader) -> Batch {
    Batch { header, payload: bytes::Bytes::new() }
}

#[test]
fn a_duplicate_batch_gets_its_original_offset() {
    let mut producers = ProducerStateManager::default();
    let now = Timestamp::new(0);
    for n in 0..7 {
        let batch = header(0, n * 10, 10, i64::from(n) * 10);
        assert_eq!(producers.check(&batch), Ok(SequenceCheck::Append));
        producers.appended(&bare(batch), now);
    }
    let Ok(SequenceCheck::Duplicate(known)) = producers.check(&header(0, 40, 10, 0)) else { panic!("known") };
    assert_eq!(known.base_offset, Offset::new(40));
    // The two oldest batches are forgotten, because no producer has more than five batches in flight.
    assert!(matches!(producers.check(&header(0, 0, 10, 0)), Err(SequenceError::OutOfOrder { .. })));
    assert!(matches!(producers.check(&header(0, 80, 10, 0)), Err(SequenceError::OutOfOrder { .. })));
    assert_eq!(producers.check(&header(1, 0, 10, 0)), Ok(SequenceCheck::Append));
    producers.appended(&bare(header(1, 0, 1, 70)), now);
    assert!(matches!(producers.check(&header(0, 70, 10, 0)), Err(SequenceError::Fenced { .. })));
}

#[test]
fn a_producer_whose_batches_in_flight_are_all_truncated_resumes_at_the_first() {
    let mut producers = ProducerStateManager::default();
    for n in 0..7 {
        producers.appended(&bare(header(0, n * 10, 10, i64::from(n) * 10)), Timestamp::new(0));
    }
    producers.truncate(Offset::new(20));
    assert!(matches!(producers.check(&header(0, 30, 10, 0)), Err(SequenceError::OutOfOrder { .. })));
    assert_eq!(producers.check(&header(0, 20, 10, 0)), Ok(SequenceCheck::Append));
}

#[test]
fn sequences_wrap() {
    let mut producers = ProducerStateManager::default();
    let last = header(0, i32::MAX - 1, 3, 0);
    producers.appended(&bare(last), Timestamp::new(0));
    assert_eq!(producers.check(&header(0, 1, 1, 3)), Ok(SequenceCheck::Append));
}

proptest! {
    #[test]
    fn whatever_arrives_each_sequence_is_appended_once_and_in_order(
        arrivals in proptest::collection::vec((0..12i32, 1..4i32), 0..200),
    ) {
        let (mut producers, mut next, mut end) = (ProducerStateManager::default(), 0, 0i64);
        producers.appended(&bare(header(0, 0, 1, 0)), Timestamp::new(0));
        (next, end) = (next + 1, end + 1);
        for (sequence, count) in arrivals {
            let batch = header(0, sequence, count, end);
            match producers.check(&batch) {
                Ok(SequenceCheck::Append) => {
                    prop_assert_eq!(sequence, next);
                    producers.appended(&bare(batch), Timestamp::new(0));
                    (next, end) = (next + count, end + i64::from(count));
                }
                Ok(SequenceCheck::Duplicate(known)) => prop_assert!(known.last_offset.raw() < end),
                Err(_) => prop_assert!(sequence != next),
            }
        }
    }
}

const NOW: Timestamp = Timestamp::new(0);

fn transactional(epoch: i16, sequence: i32, base: i64) -> Batch {
    let plain = header(epoch, sequence, 1, base);
    bare(BatchHeader { attributes: plain.attributes.transactional(), ..plain })
}

fn marker(epoch: i16, coordinator_epoch: i32) -> Marker {
    Marker {
        producer_id: ProducerId::new(1),
        producer_epoch: ProducerEpoch::new(epoch),
        committed: false,
        coordinator_epoch,
    }
}

/// The state after one transactional record of epoch 0, followed by `marker`.
fn ended_by(marker: Marker) -> ProducerStateManager {
    let mut producers = ProducerStateManager::default();
    let mut batch = marker.to_batch(NOW);
    batch.header.base_offset = Offset::new(1);
    producers.appended(&transactional(0, 0, 0), NOW);
    producers.appended(&batch, NOW);
    producers
}

#[test]
fn coordinator_epochs_wrap() {
    let producers = ended_by(marker(0, i32::MAX - 1));
    let check = |number| producers.check_marker(&marker(0, number), MarkerSource::CoordinatorV1);
    assert_eq!(check(0), Ok(MarkerCheck::Append));
    assert!(matches!(check(i32::MAX - 3), Err(SequenceError::CoordinatorFenced { .. })));
}

#[test]
fn a_transaction_that_loses_its_marker_is_open_again_and_never_expires() {
    let mut producers = ended_by(marker(1, 2));
    producers.truncate(Offset::new(1));
    assert!(!producers.expire(Timestamp::new(i64::MAX)) && !producers.needs_rebuild());
    assert_eq!(producers.last_stable_offset(Offset::new(1)), Offset::ZERO);
    assert_eq!(producers.check_marker(&marker(1, 2), MarkerSource::CoordinatorV2), Ok(MarkerCheck::Append));
}

#[test]
fn an_emptied_batch_opens_no_transaction() {
    let mut producers = ProducerStateManager::default();
    let mut batch = transactional(0, 0, 0);
    batch.header.record_count = 0;
    producers.appended(&batch, NOW);
    assert_eq!(producers.last_stable_offset(Offset::new(1)), Offset::new(1));
}

#[test]
fn a_snapshot_is_read_whole_or_not_at_all() {
    let mut producers = ended_by(marker(1, 2));
    producers.appended(&transactional(1, 0, 2), NOW);
    let snapshot = producers.take_snapshot().unwrap();
    assert_eq!(producers.take_snapshot(), None);
    assert_eq!(ProducerStateManager::from_snapshot(&snapshot), Some(producers));
    assert!((0..snapshot.len()).all(|len| ProducerStateManager::from_snapshot(&snapshot[..len]).is_none()));
}

#[test]
fn a_marker_alone_says_nothing_about_the_next_sequence() {
    let mut producers = ProducerStateManager::default();
    producers.appended(&marker(0, 1).to_batch(NOW), NOW);
    assert_eq!(producers.check(&transactional(0, 10, 1).header), Ok(SequenceCheck::Append));
    producers.appended(&transactional(0, 10, 1), NOW);
    assert!(matches!(
        producers.check(&transactional(0, 20, 2).header),
        Err(SequenceError::OutOfOrder { .. })
    ));
}
