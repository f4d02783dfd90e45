//! A queue whose members are away: retention and its hold, changes of its topic, restarts and expiry.

use loggos_broker::group::record::HeadRecord;
use loggos_harness::brokers::batch_of;
use loggos_harness::share::{ACCEPT, Member, REJECT, ack, progress, reset};
use loggos_harness::{STEADY, Server, eventually};
use loggos_protocol::ids::Timestamp;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::registry::record::Record;

use super::fixture::{Queue, attempt, values};

const EXPIRED: &str = "loggos_share_records_expired_total";

#[test]
fn a_clean_restart_costs_no_attempt_and_resumes_letters_without_a_member() {
    let mut server = Server::start(&STEADY);
    let queue = Queue::on(&server.bootstrap(), "jobs", 1, &[], &[]);
    let target = queue.add_dead_letter_topic(1, true);
    queue.cli(&format!("topic alter {target} --config errors.deadletterqueue.group.enable=false"));
    queue.produce(0..2);
    let mut member = queue.join();
    member.acquire(2);
    member.acknowledge(&[ack(0..=0, REJECT)]);
    assert_eq!(server.stop(), Some(0));
    server.restart();
    queue.cli(&format!("topic alter {target} --config errors.deadletterqueue.group.enable=true"));
    eventually("the letter is written", || values(&queue.brokers.read(&target, 0)) == ["0"]);
    assert_eq!(member.acquire(1), [(1, 1)]);
}

#[test]
fn retention_waits_up_to_each_bound_and_then_the_loss_is_counted_until_the_group_is_deleted() {
    let settings = ["loggos.share.retention.hold.disk.percent=100", "loggos.facts.interval.ms=500"];
    let queue = Queue::alone("held", &settings, &[("loggos.share.retention.hold.topics", "held")]);
    assert_eq!(reset(&queue.brokers, "held", "held", 0, 0), ErrorCode::NONE);
    queue.cli("topic alter held --config retention.ms=1");
    queue.brokers.create("free", 1, -1, &[("retention.ms", "1")]);
    let hold = |ms, bytes| {
        queue.brokers.configure_group(
            "held",
            &[("loggos.share.retention.hold.ms", ms), ("loggos.share.retention.hold.bytes", bytes)],
        )
    };
    let await_retention = || {
        for _ in 0..3 {
            let offset = queue.brokers.produce("free", 0, &batch_of(["x"]));
            eventually("retention has run", || queue.brokers.list_offset("free", 0, -2) > offset);
        }
    };
    queue.produce(0..5);
    await_retention();
    let mut member = queue.join();
    assert_eq!(member.acquire(5), attempt(0..5, 1));
    member.acknowledge(&[ack(0..=4, ACCEPT)]);
    member.close();
    eventually("finished records are not held", || queue.brokers.list_offset("held", 0, -2) == 5);

    for (ms, bytes, expired) in [("1", "1000000", 5.0), ("3600000", "0", 10.0)] {
        hold(ms, bytes);
        queue.produce(0..5);
        eventually("the bound wins", || queue.metric(EXPIRED) == expired);
    }
    queue.server.as_ref().expect("its server").logs(&["no longer waits", "held"]);
    queue.wait_for_finding("lost 10 records");
    queue.cli("group delete held");
    eventually("its metrics are gone", || queue.metric("loggos_share_records") == 0.0);
}

#[test]
fn a_filling_disk_lifts_a_hold() {
    let queue = Queue::alone(
        "full",
        &["loggos.share.retention.hold.disk.percent=0"],
        &[("loggos.share.retention.hold.topics", "full")],
    );
    assert_eq!(reset(&queue.brokers, "full", "full", 0, 0), ErrorCode::NONE);
    queue.produce(0..5);
    queue.cli("topic alter full --config retention.ms=1");
    eventually("the loss is counted", || queue.metric(EXPIRED) == 5.0);
    queue.server.as_ref().expect("its server").logs(&["no longer waits", "disk.percent"]);
}

#[test]
fn a_group_without_members_follows_a_topic_that_grows_or_is_created_again() {
    let queue = Queue::new("followed", &[("share.auto.offset.reset", "latest")]);
    queue.join().close();
    queue.cli("topic alter followed --partitions 2");
    queue.brokers.produce("followed", 1, &batch_of(["a", "b"]));
    eventually("the new partition is lag", || progress(&queue.brokers, "followed", "followed", 1).lag == 2);
    queue.recreate_topic();
    queue.produce(0..3);
    assert_eq!(queue.join().acquire(3), attempt(0..3, 1));
}

#[test]
fn members_that_only_send_heartbeats_get_a_finding() {
    let queue = Queue::alone("hung", &["loggos.group.stall.ms=200"], &[]);
    let mut member = queue.join();
    member.poll(1);
    queue.produce(0..5);
    queue.wait_for_finding("not_fetching");
    member.close();
    queue.wait_for_finding("no_members");
}

#[test]
fn an_abandoned_group_expires_unless_it_has_configs_or_a_backlog_and_skips_nothing_when_it_returns() {
    let mut server = Server::start(
        &[
            &STEADY[..],
            &["--set", "offsets.retention.check.interval.ms=200", "--set", "loggos.group.offsets.max=4"],
        ]
        .concat(),
    );
    let queue = Queue::on(&server.bootstrap(), "configured", 1, &[], &[]);
    queue.produce(0..5);
    queue.brokers.delete_records("configured", 0, 1);
    let coordinator = server.addresses().coordinator.expect("a combined server").to_string();
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let session = runtime
        .block_on(loggos_registry::Session::connect(&coordinator, loggos_harness::DEADLINE))
        .expect("a session");
    // Only an expiry prunes these, and that may come before the restart.
    for older in ["a", "b", "c", "d"] {
        runtime
            .block_on(session.create_path(&format!("/cluster/expired_share_groups/{older}")))
            .expect("a write");
    }
    for (group, start) in [("configured", 5), ("backlog", 2), ("finished", 5), ("oldest", 1)] {
        assert_eq!(reset(&queue.brokers, group, "configured", 0, start), ErrorCode::NONE);
        // As if it had been empty since 1970.
        let path = format!("/consumers/{group}");
        let node = runtime.block_on(session.get_latest(&path)).expect("a response").expect("the group");
        let mut head = HeadRecord::from_bytes(&node.data).expect("its record");
        head.empty_since = Some(Timestamp::new(1));
        runtime.block_on(session.set(&path, &head.to_bytes(), None)).expect("a write");
    }
    assert_eq!(server.stop(), Some(0));
    server.restart();
    server.logs(&["removed a share group", "finished"]);
    server.logs(&["forgetting the start offsets", "group=a"]);

    let starts = ["configured", "backlog", "finished", "oldest"]
        .map(|group| progress(&queue.brokers, group, "configured", 0).start);
    assert_eq!(starts, [5, 2, -1, 1]);

    queue.produce(5..8);
    let mut member = Member::join(&queue.brokers, "finished", "configured");
    assert_eq!(member.acquire(3), attempt(5..8, 1));
    member.close();
    queue.cli("group delete finished");
    assert_eq!(Member::join(&queue.brokers, "finished", "configured").poll(3).acquired, [], "it is new now");
}
