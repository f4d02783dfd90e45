//! The offsets and queues that an undelete returns.

use loggos_harness::eventually;
use loggos_harness::share::{ACCEPT, RELEASE, ack};

use super::fixture::Tiered;
use crate::queues::fixture::{Queue, attempt};
use crate::support::hints::run;

#[test]
fn an_undelete_returns_the_positions_of_the_groups_that_still_exist() {
    let tiered = Tiered::three(&["--set", "offsets.retention.check.interval.ms=100"]);
    let at = &tiered.bootstrap();
    eventually("all brokers are live", || tiered.cli("broker list").lines().count() > 3);
    let queue = Queue::on(at, "jobs", 1, &[], &[]);
    queue.produce(0..10);
    let mut member = queue.join();
    member.acquire(4);
    member.acknowledge(&[ack(0..=0, ACCEPT), ack(1..=1, RELEASE), ack(2..=3, ACCEPT)]);
    for group in ["billing", "retired"] {
        tiered.cli(&format!("group reset-offsets {group} -t jobs --to-offset 6 --execute"));
    }

    // A group that is left without offsets outlasts the checks that remove such groups.
    tiered.cli("topic delete jobs");
    tiered.cli("group delete retired");
    let (_, said) = run(at, "topic undelete jobs --as copy", 0);
    assert!(said.contains("no group has offsets in copy"), "{said}");

    let (printed, said) = run(at, "topic undelete jobs", 0);
    assert!(
        printed.contains("the offsets of 2 groups") && said.contains("1 deleted group"),
        "{printed}{said}"
    );
    assert!(!tiered.cli("group list").contains("retired"));
    assert_eq!(tiered.cli("consume jobs --group billing --stop-at-end"), "6\n7\n8\n9\n");

    drop(member);
    eventually("the queue is where it was", || queue.progress() == (1, 7));
    assert_eq!(queue.join().acquire(2), [attempt([1], 2), attempt([4], 1)].concat());
}
