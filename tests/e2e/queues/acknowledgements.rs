//! Malformed and foreign acknowledgements get Kafka's error codes, and change nothing.

use loggos_harness::share::{ACCEPT, Ack, Acks, RELEASE, RENEW, ack};
use loggos_protocol::kafka::ErrorCode;

use super::fixture::{Queue, attempt};

#[test]
pub fn malformed_acknowledgements_change_nothing() {
    let queue = Queue::new("malformed", &[]);
    queue.produce(0..10);
    let mut member = queue.join();
    member.acquire(10);
    let with = |first, last, types: &[i8]| Ack { first, last, types: types.to_vec() };
    let malformed = [
        with(5, 4, &[ACCEPT]),
        with(0, 3, &[ACCEPT]),
        with(4, 5, &[]),
        with(4, 6, &[ACCEPT, ACCEPT]),
        with(4, 4, &[5]),
        with(4, 4, &[-1]),
        with(4, 10, &[ACCEPT]),
        with(50, 60, &[ACCEPT]),
        with(4, i64::MAX, &[ACCEPT]),
        with(i64::MIN, i64::MAX, &[ACCEPT, ACCEPT]),
    ];
    for bad in malformed {
        let acks = [ack(1..=2, ACCEPT), bad];
        assert_eq!(member.try_acknowledge(&acks), ErrorCode::INVALID_REQUEST, "{acks:?}");
        let fetched = member.send_fetch(&member.fetch_request(10, &acks).with_max_wait_ms(0));
        assert_eq!(
            (fetched.acknowledge_error, fetched.acquired),
            (ErrorCode::INVALID_REQUEST, vec![]),
            "{acks:?}"
        );
    }
    let unannounced = member.acknowledge_request(&[ack(0..=0, RENEW)]).with_is_renew_ack(false);
    assert_eq!(member.send_acknowledge(&unannounced), ErrorCode::INVALID_REQUEST);
    member.session.version = 1;
    assert_eq!(member.try_acknowledge(&[ack(0..=0, RENEW)]), ErrorCode::INVALID_REQUEST);
    member.acknowledge(&[ack(0..=9, RELEASE)]);
    assert_eq!(member.acquire(10), attempt(0..10, 2));
}

#[test]
pub fn foreign_acknowledgements_change_nothing() {
    let queue = Queue::new("foreign", &[]);
    queue.produce(0..9);
    let (mut first, mut second) = (queue.join(), queue.join());
    assert_eq!((first.acquire(5), second.acquire(4)), (attempt(0..5, 1), attempt(5..9, 1)));
    second.acknowledge(&[ack(7..=7, ACCEPT), ack(8..=8, RELEASE)]);
    // Held by another, finished, and available.
    for offset in [5, 7, 8] {
        let acks = [ack(0..=4, ACCEPT), ack(offset..=offset, ACCEPT)];
        assert_eq!(first.try_acknowledge(&acks), ErrorCode::INVALID_RECORD_STATE, "{offset}");
    }
    assert_eq!(first.try_acknowledge(&[ack(5..=5, RENEW)]), ErrorCode::INVALID_RECORD_STATE);
    assert_eq!(queue.progress(), (0, 8));
    first.acknowledge(&[ack(0..=4, ACCEPT)]);
    // A range below the start is ignored.
    second.acknowledge(&[ack(0..=1, RELEASE), ack(5..=6, ACCEPT)]);
    assert!(queue.is_at(8, 1));
    assert_eq!(first.acquire(1), [(8, 2)]);
}

#[test]
pub fn each_partition_of_a_request_is_acknowledged_by_itself() {
    let queue = Queue::with_topic("by-partition", 2, &[], &[]);
    queue.produce(0..2);
    let mut member = queue.join();
    member.acquire(2);
    let acks = Acks::from([0, 1, 7].map(|partition| (partition, vec![ack(0..=1, ACCEPT)])));
    let codes = member.session.acknowledge(&member.session.acknowledge_request(&acks));
    let codes = codes.expect("a response").expect("no error of the request");
    assert_eq!((codes[&0], codes[&7]), (ErrorCode::NONE, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION));
    assert_ne!(codes[&1], ErrorCode::NONE);
    queue.wait_until_finished(2);
}
