//! The states of a record, the acquire modes, locks and their renewal.

use loggos_harness::share::{ACCEPT, REJECT, RELEASE, ack};

use super::fixture::{Queue, attempt};

#[test]
fn only_released_records_return() {
    let queue = Queue::new("states", &[]);
    queue.produce(0..6);
    let mut member = queue.join();
    assert_eq!(member.acquire(6), attempt(0..6, 1));
    member.acknowledge(&[ack(0..=1, ACCEPT), ack(2..=3, RELEASE), ack(4..=5, REJECT)]);
    assert_eq!(queue.progress(), (2, 2));
    assert_eq!(member.acquire(2), attempt(2..4, 2));
    member.acknowledge(&[ack(2..=3, ACCEPT)]);
    queue.wait_until_finished(6);
    member.close();
}
