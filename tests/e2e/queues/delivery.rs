//! The states of a record, the acquire modes, locks and their renewal.

use std::time::Duration;

use loggos_harness::brokers::batch_of;
use loggos_harness::eventually;
use loggos_harness::share::{ACCEPT, Ack, Membership, REJECT, RELEASE, RENEW, ack, reset};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::ShareFetchRequest;
use rand::RngExt;

use super::fixture::{Queue, attempt, values};

use crate::support::random::seeded;

const SHORT_LOCK: (&str, &str) = ("share.record.lock.duration.ms", "1000");
const FEW_LOCKS: (&str, &str) = ("share.partition.max.record.locks", "100");

#[test]
pub fn only_released_records_return() {
    let queue = Queue::new("states", &[]);
    queue.produce(0..6);
    let mut member = queue.join();
    assert_eq!(values(&member.fetch(6).records()), ["0", "1", "2", "3", "4", "5"]);
    member.acknowledge(&[ack(0..=1, ACCEPT), ack(2..=3, RELEASE), ack(4..=5, REJECT)]);
    assert!(queue.is_at(2, 2));
    assert_eq!(member.acquire(2), attempt(2..4, 2));
    member.acknowledge(&[Ack { first: 2, last: 3, types: vec![ACCEPT, REJECT] }]);
    queue.wait_until_finished(6);
    member.close();
}

#[test]
pub fn one_mode_rounds_up_to_a_batch_and_the_other_is_strict() {
    let queue = Queue::new("modes", &[]);
    [0..10, 10..20, 20..30, 30..40].into_iter().for_each(|batch| queue.produce(batch));
    let (mut rounding, mut strict, mut old) = (queue.join(), queue.join(), queue.join());
    (rounding.limits.strict, old.session.version) = (false, 1);
    assert_eq!(rounding.fetch(12).deliveries(), attempt(0..20, 1));
    assert_eq!(strict.fetch(3).deliveries(), attempt(20..23, 1));
    assert_eq!(strict.fetch(7).deliveries(), attempt(23..30, 1));
    assert_eq!(old.fetch(1).deliveries(), attempt(30..40, 1));
    old.acknowledge(&[ack(30..=39, ACCEPT)]);
}

#[test]
pub fn a_fetch_acquires_no_more_than_it_sends() {
    let queue = Queue::new("max-bytes", &[]);
    [0..5, 5..10].into_iter().for_each(|batch| queue.produce(batch));
    let mut member = queue.join();
    member.limits.max_bytes = 1;
    for batch in [0..5, 5..10] {
        let fetched = member.fetch(100);
        assert_eq!((fetched.deliveries(), fetched.records().len()), (attempt(batch, 1), 5));
    }
}

#[test]
fn a_group_starts_at_the_end_that_its_first_fetch_finds() {
    let queue = Queue::new("latest", &[("share.auto.offset.reset", "latest")]);
    queue.produce(0..3);
    let mut member = queue.join();
    queue.produce(3..5);
    eventually("the start is resolved", || member.poll(10).acquired.is_empty() && queue.progress().0 == 5);
    queue.produce(5..7);
    assert_eq!(member.acquire(2), attempt(5..7, 1));
}

#[test]
pub fn a_group_starts_by_duration() {
    use loggos_protocol::batch::{BatchBuilder, BatchOptions, RecordView};
    let queue = Queue::new("duration", &[("share.auto.offset.reset", "by_duration:PT1H")]);
    let mut old = BatchBuilder::new(BatchOptions::default());
    let two_hours_ago = loggos_harness::brokers::now().raw() - 7_200_000;
    old.push(&RecordView {
        timestamp: loggos_protocol::ids::Timestamp::new(two_hours_ago),
        ..RecordView::default()
    });
    queue.brokers.produce(&queue.name, 0, &old.build().to_bytes());
    queue.produce(1..3);
    assert_eq!(queue.join().fetch(10).deliveries(), attempt(1..3, 1));
}

#[test]
pub fn an_expired_lock_passes_the_record_on_and_finished_stays_finished() {
    let queue = Queue::new("expiry", &[SHORT_LOCK]);
    let (mut slow, mut other) = (queue.join(), queue.join());
    queue.produce(0..2);
    assert_eq!(slow.acquire(2), attempt(0..2, 1));
    queue.brokers.configure_group(&queue.name, &[("share.record.lock.duration.ms", "60000")]);
    assert_eq!(other.acquire(2), attempt(0..2, 2));
    assert_eq!(slow.try_acknowledge(&[ack(0..=1, RELEASE)]), ErrorCode::INVALID_RECORD_STATE);
    other.acknowledge(&[ack(1..=1, ACCEPT)]);
    assert_eq!(slow.try_acknowledge(&[ack(1..=1, RELEASE)]), ErrorCode::INVALID_RECORD_STATE);
    other.acknowledge(&[ack(0..=0, ACCEPT)]);
    queue.wait_until_finished(2);
}

#[test]
pub fn a_renewed_lock_outlasts_its_neighbour() {
    let queue = Queue::new("renewal", &[("share.record.lock.duration.ms", "3000")]);
    let (mut holder, mut other) = (queue.join(), queue.join());
    queue.produce(0..2);
    assert_eq!(holder.acquire(2), attempt(0..2, 1));
    let mut passed_on = Vec::new();
    eventually("the other lock expires", || {
        holder.acknowledge(&[ack(0..=0, RENEW)]);
        passed_on = other.poll(10).deliveries();
        !passed_on.is_empty()
    });
    assert_eq!(passed_on, [(1, 2)]);
    // Without renewals, its lock has a timer again.
    other.acknowledge(&[ack(1..=1, ACCEPT)]);
    assert_eq!(other.acquire(1), [(0, 2)]);
}

#[test]
pub fn a_fetch_that_renews_acquires_nothing() {
    let queue = Queue::new("renewing-fetch", &[]);
    queue.produce(0..2);
    let mut member = queue.join();
    member.acquire(1);
    let renewal = member.fetch_request(0, &[ack(0..=0, RENEW)]).with_is_renew_ack(true);
    let fetched = member.send_fetch(&renewal.with_max_wait_ms(0).with_min_bytes(0).with_max_bytes(0));
    assert_eq!((fetched.error, fetched.acknowledge_error), (ErrorCode::NONE, ErrorCode::NONE));
    assert_eq!(fetched.acquired, []);
    let with_limits = member.fetch_request(5, &[ack(0..=0, RENEW)]).with_is_renew_ack(true);
    assert_eq!(member.send_fetch(&with_limits).error, ErrorCode::INVALID_REQUEST);
}

#[test]
pub fn renewal_can_be_disabled() {
    let queue = Queue::new("no-renewal", &[("share.renew.acknowledge.enable", "false")]);
    queue.produce(0..1);
    let mut member = queue.join();
    member.acquire(1);
    assert_eq!(member.try_acknowledge(&[ack(0..=0, RENEW)]), ErrorCode::INVALID_RECORD_STATE);
    member.acknowledge(&[ack(0..=0, ACCEPT)]);
}

#[test]
fn a_waiting_fetch_gets_new_and_released_records() {
    let queue = Queue::new("waiting", &[]);
    let (mut holder, mut waiter) = (queue.join(), queue.join());
    queue.produce(0..1);
    holder.acquire(1);
    // Longer than the client's timeout.
    waiter.limits.max_wait_ms = 600_000;
    let mut wait_for = |event: &mut dyn FnMut()| {
        let request: ShareFetchRequest = waiter.fetch_request(10, &[]);
        waiter.session.client.send(2, &request).expect("the fetch is sent");
        std::thread::sleep(Duration::from_millis(100));
        event();
        waiter.session.receive_fetch().expect("a response").expect("no error")[0].deliveries()
    };
    assert_eq!(wait_for(&mut || queue.produce(1..2)), [(1, 1)]);
    assert_eq!(wait_for(&mut || holder.acknowledge(&[ack(0..=0, RELEASE)])), [(0, 2)]);
}

#[test]
pub fn a_full_window_returns_released_records_without_false_gaps() {
    let queue = Queue::new("full-window", &[FEW_LOCKS]);
    (0..15).for_each(|batch| queue.produce(batch * 10..batch * 10 + 10));
    let mut member = queue.join();
    assert_eq!(member.acquire(100), attempt(0..100, 1));
    assert_eq!(member.poll(10).acquired, []);
    member.acknowledge(&[ack(15..=34, RELEASE)]);
    member.limits.max_bytes = 1;
    for offsets in [15..20, 20..30, 30..35] {
        let fetched = member.fetch(offsets.clone().count() as i32);
        assert_eq!(fetched.deliveries(), attempt(offsets.clone(), 2));
        assert_eq!(fetched.records().len(), offsets.count());
    }
}

#[test]
pub fn lag_is_a_number_just_after_a_reset() {
    let queue = Queue::new("reset-lag", &[]);
    queue.produce(0..10);
    let mut member = queue.join();
    member.acquire(10);
    member.acknowledge(&[ack(0..=9, ACCEPT)]);
    assert_eq!(reset(&queue.brokers, &queue.name, &queue.name, 0, 4), ErrorCode::NON_EMPTY_GROUP);
    member.close();
    assert_eq!(reset(&queue.brokers, &queue.name, &queue.name, 0, 4), ErrorCode::NONE);
    assert_eq!(queue.progress(), (4, 6));
    assert_eq!(queue.join().acquire(6), attempt(4..10, 1));
}

#[test]
fn a_reset_fences_a_member_that_still_has_its_session() {
    let queue = Queue::new("reset-fence", &[]);
    queue.produce(0..10);
    let mut stale = queue.join();
    stale.acquire(10);
    stale.acknowledge(&[ack(0..=4, ACCEPT)]);
    stale.membership.leave();
    assert_eq!(reset(&queue.brokers, &queue.name, &queue.name, 0, 2), ErrorCode::NONE);
    assert_ne!(stale.try_acknowledge(&[ack(5..=9, ACCEPT)]), ErrorCode::NONE);
    assert_eq!(queue.progress(), (2, 8));
    assert_eq!(queue.join().acquire(8), attempt(2..10, 1));
}

#[test]
fn one_open_record_does_not_stall_its_partition() {
    let queue = Queue::new("one-open", &[FEW_LOCKS]);
    queue.produce(0..1000);
    let (mut holder, mut other) = (queue.join(), queue.join());
    holder.acquire(1);
    let mut delivered = Vec::new();
    while delivered.len() < 999 {
        let fetched = other.fetch(500);
        assert!(fetched.offsets().len() < 100, "the holder has one of the locks");
        other.acknowledge(&fetched.all(ACCEPT));
        delivered.extend(fetched.deliveries());
    }
    assert_eq!((delivered, queue.progress()), (attempt(1..1000, 1), (0, 1)));
}

#[test]
fn rounding_to_a_batch_stops_at_twice_the_lock_limit() {
    let queue = Queue::new("rounding", &[FEW_LOCKS]);
    queue.produce(0..1000);
    let mut member = queue.join();
    member.limits.strict = false;
    assert_eq!(member.fetch(10).deliveries(), attempt(0..200, 1));
    assert_eq!(member.poll(10).acquired, []);
}

#[test]
fn the_first_heartbeat_has_the_assignment_and_each_partition_has_two_members() {
    let queue = Queue::with_topic("two-members", 6, &[], &[]);
    let mut members = [(); 3].map(|()| Membership::new(&queue.brokers, &queue.name, &queue.name));
    for member in &mut members {
        assert_eq!(member.settled_heartbeat(), ErrorCode::NONE);
        assert_ne!(member.assigned, [0; 0]);
    }
    for member in &mut members {
        member.settled_heartbeat();
        assert_eq!(member.assigned.len(), 4);
    }
    for partition in 0..6 {
        assert_eq!(members.iter().filter(|member| member.assigned.contains(&partition)).count(), 2);
    }
}

#[test]
fn a_partition_that_is_added_later_starts_at_its_first_record() {
    let queue = Queue::new("grown", &[("share.auto.offset.reset", "latest")]);
    let mut member = queue.join();
    queue.cli("topic alter grown --partitions 2");
    queue.brokers.produce(&queue.name, 1, &batch_of(["first"]));
    eventually("it is assigned", || {
        member.membership.heartbeat().is_none() && member.membership.assigned == [0, 1]
    });
    member.partition = 1;
    assert_eq!(values(&member.fetch(10).records()), ["first"]);
}

#[test]
fn one_record_of_a_large_batch_is_sent_alone() {
    use loggos_protocol::batch::{BatchBuilder, BatchOptions, Compression, RecordView};
    let queue = Queue::new("large-batch", &[]);
    let mut member = queue.join();
    for (first, compression) in [(0, Compression::None), (300, Compression::Zstd)] {
        let mut builder = BatchBuilder::new(BatchOptions { compression, ..BatchOptions::default() });
        let mut random = seeded(first);
        let written: Vec<Vec<u8>> = (0..300).map(|_| (0..1000).map(|_| random.random()).collect()).collect();
        for value in &written {
            let timestamp = loggos_harness::brokers::now();
            builder.push(&RecordView { timestamp, value: Some(value), ..RecordView::default() });
        }
        queue.brokers.produce(&queue.name, 0, &builder.build().to_bytes());
        for (offset, value) in (first..).zip(&written[..3]) {
            let fetched = member.fetch(1);
            let record = fetched.records().remove(0);
            assert_eq!((record.offset.raw(), record.value.as_deref()), (offset, Some(&value[..])));
            assert!(fetched.batches.len() < 2000, "{} bytes", fetched.batches.len());
        }
        member.acquire(297);
    }
}
