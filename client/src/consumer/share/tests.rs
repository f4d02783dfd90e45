//! Tests of the pure parts. `tests/e2e/queues/` runs the consumer against brokers.

use std::time::{Duration, Instant};

use loggos_protocol::batch::{BatchBuilder, BatchOptions, RecordView};
use loggos_protocol::ids::Timestamp;
use loggos_protocol::kafka::messages::share_fetch_response::{AcquiredRecords, PartitionData};
use uuid::Uuid;

use super::acquired::Portion;
use super::locks::{AckType, LockId, Locks, PartitionKey};

const PARTITION: PartitionKey = (Uuid::nil(), 0);
const LOCK: Duration = Duration::from_secs(30);

fn batch(base: i64, count: usize) -> Vec<u8> {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    let record = RecordView { timestamp: Timestamp::new(1), key: None, value: Some(b"job"), headers: &[] };
    (0..count).for_each(|_| builder.push(&record));
    let mut bytes = builder.build().to_bytes().to_vec();
    bytes[..8].copy_from_slice(&base.to_be_bytes());
    bytes
}

fn portion(records: Vec<u8>, acquired: &[(i64, i64, i16)]) -> (Vec<(i64, u16)>, Portion) {
    let range = |&(first, last, count): &(i64, i64, i16)| {
        AcquiredRecords::default().with_first_offset(first).with_last_offset(last).with_delivery_count(count)
    };
    let data = PartitionData::default().with_records(Some(records.into()));
    let portion = Portion::of(&data.with_acquired_records(acquired.iter().map(range).collect()));
    (portion.records.iter().map(|(record, count)| (record.offset.raw(), *count)).collect(), portion)
}

#[test]
fn only_acquired_records_are_delivered_and_compacted_offsets_are_gaps() {
    let (records, portion) = portion([batch(10, 4), batch(20, 2)].concat(), &[(8, 10, 2), (13, 20, 1)]);
    assert_eq!(records, [(10, 2), (13, 1), (20, 1)]);
    assert_eq!(portion.gaps, [8..=9, 14..=19]);
    assert!(portion.unread.is_empty() && portion.error.is_none());
}

#[test]
fn a_corrupt_or_missing_batch_is_never_reported_as_a_gap() {
    let mut corrupt = batch(2, 2);
    *corrupt.last_mut().unwrap() ^= 1;
    for (rest, is_error) in [(corrupt, true), (Vec::new(), false)] {
        let (records, portion) = portion([batch(0, 2), rest].concat(), &[(0, 3, 1)]);
        assert_eq!((records, portion.error.is_some()), (vec![(0, 1), (1, 1)], is_error));
        assert_eq!((portion.gaps.len(), portion.unread.len(), &portion.unread[0]), (0, 1, &(2..=3)));
    }
}

fn holding(count: i64, acquired: Instant) -> (Locks, Vec<LockId>) {
    let ids = Vec::from_iter((0..count).map(|offset| LockId { partition: PARTITION, offset, acquired }));
    let mut locks = Locks::default();
    assert!(ids.iter().all(|id| locks.acquire(*id, LOCK)));
    (locks, ids)
}

#[test]
fn closing_releases_what_the_program_has_not_finished() {
    let now = Instant::now();
    let (mut locks, ids) = holding(5, now);
    for index in [1, 0, 3] {
        assert!(locks.acknowledge(ids[index], AckType::Accept, now).is_some());
    }
    locks.release_all(now);
    let expected = [
        (0, 1, AckType::Accept),
        (2, 2, AckType::Release),
        (3, 3, AckType::Accept),
        (4, 4, AckType::Release),
    ];
    assert_eq!(locks.pending[&PARTITION].batches(), expected);
}

#[test]
fn a_lock_is_renewed_until_max_hold_and_then_lost() {
    let start = Instant::now();
    let max_hold = Duration::from_secs(100);
    let (mut locks, ids) = holding(2, start);
    assert!(locks.renewals(start + LOCK / 4, LOCK, max_hold).is_empty());
    let mut last_held = start;
    while let Some(now) = locks.renew_at() {
        for (partition, renewals) in locks.renewals(now, LOCK, max_hold) {
            assert_eq!(renewals.batches(), [(0, 1, AckType::Renew)]);
            locks.renewed(partition, &renewals, now + LOCK);
        }
        last_held = if locks.holds(ids[0], now) { now } else { last_held };
    }
    assert_eq!((last_held - start).as_secs(), 110);
}

#[test]
fn a_lost_lock_acknowledges_nothing_even_if_its_record_was_acquired_again() {
    let start = Instant::now();
    let (mut locks, ids) = holding(1, start);
    let again = LockId { acquired: start + LOCK, ..ids[0] };
    assert!(locks.acknowledge(ids[0], AckType::Accept, again.acquired).is_none());
    assert!(locks.acquire(again, LOCK));
    assert!(locks.acknowledge(ids[0], AckType::Release, again.acquired).is_none());
    assert!(locks.acknowledge(again, AckType::Accept, again.acquired).is_some());
    assert!(!locks.acquire(again, LOCK), "the unsent acknowledgement serves for it");
}
