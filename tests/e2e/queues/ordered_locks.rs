//! The locks of a group with order by key: how many a fetch takes, how a planned change of leader waits for
//! them, and how their expiry is reported.

use loggos_harness::share::{ACCEPT, Member};
use loggos_harness::{STEADY, Server, combined, eventually};
use rustix::process::Signal;
use tempfile::TempDir;

use super::failover::{bootstrap, leader};
use super::fixture::{EAGER, Queue};
use super::key_order::{FETCH_MAX, ORDER, produce_keys};
use crate::support::doctor::Kind;
use crate::support::metadata_check::in_sync_at;

const LOCK: &str = "share.record.lock.duration.ms";
const EXPIRED: &str = "loggos_share_ordered_locks_expired_total";
const FORMER_LEADER: &str = "held locks through a change of leader";

#[test]
fn a_fetch_takes_one_record_unless_the_group_allows_more() {
    let queue = Queue::new("ordered-one", &[ORDER]);
    produce_keys(&queue, "abcdefghijklmnopqrstuvwxyz");
    let mut member = queue.join();
    member.limits.strict = false;
    assert_eq!(member.fetch(500).offsets().len(), 1);

    queue.brokers.configure_group(&queue.name, &[(FETCH_MAX, "12")]);
    assert_eq!(member.fetch(500).offsets().len(), 12);
}

#[test]
fn an_expired_lock_is_reported_until_the_lock_is_longer() {
    let queue = Queue::alone("late", &[], &[ORDER, (LOCK, "1000")]);
    let server = queue.server.as_ref().expect("its own server");
    produce_keys(&queue, "a");
    let mut member = queue.join();
    member.fetch(1);

    queue.wait_until_found(Kind::LocksExpired, true);
    server.logs(&["WARN", "late", "lock_ms=1000", LOCK]);
    eventually("the lock is counted", || queue.metric(EXPIRED) == 1.0);

    // The only worker crashes, so no session keeps the partition's state in memory.
    member.fetch(1);
    drop(member);
    eventually("the second lock is counted", || queue.metric(EXPIRED) == 2.0);
    assert_eq!(server.log().matches("locks expired in a share group").count(), 1);

    queue.brokers.configure_group(&queue.name, &[(LOCK, "60000")]);
    queue.wait_until_found(Kind::LocksExpired, false);
}

#[test]
fn a_former_leaders_lock_gives_only_a_warning() {
    let mut server = Server::start(&[&STEADY[..], &EAGER].concat());
    let queue = Queue::on(&server.bootstrap(), "inherited", 1, &[], &[ORDER, (LOCK, "5000")]);
    produce_keys(&queue, "a");
    let mut member = queue.join();
    member.fetch(1);
    server.kill();
    server.restart();

    let fetched = member.fetch(1);
    member.acknowledge(&fetched.all(ACCEPT));
    server.logs(&["WARN", "inherited", FORMER_LEADER]);
    assert!(!queue.cli("group describe inherited").contains(Kind::LocksExpired.name()));
}

/// Holds a job when `begin_change` is called, and accepts it only once the leader lends nothing more.
fn finish_job_during(queue: &Queue, begin_change: impl FnOnce()) -> Member {
    produce_keys(queue, "aa");
    let mut member = queue.join();
    let held = member.fetch(1);
    begin_change();

    eventually("the leader takes records, and lends none", || {
        produce_keys(queue, "-");
        let fetched = member.poll(10);
        if !fetched.acquired.is_empty() {
            member.acknowledge(&fetched.all(ACCEPT));
        }
        fetched.acquired.is_empty()
    });
    member.acknowledge(&held.all(ACCEPT));
    member
}

#[test]
fn the_only_server_waits_for_acknowledgements_before_it_stops() {
    let mut server = Server::start(&STEADY);
    let queue = Queue::on(&server.bootstrap(), "draining", 1, &[], &[ORDER]);
    let mut member = finish_job_during(&queue, || server.signal(Signal::TERM));
    eventually("the server has stopped", || server.has_ended().is_some());

    server.restart();
    assert_eq!(member.fetch(1).deliveries(), [(1, 1)]);
    assert!(!server.log().contains(FORMER_LEADER));
}

#[test]
fn a_handover_and_a_leaders_stop_wait_for_acknowledgements_but_not_for_ever() {
    let dir = TempDir::with_prefix("loggos-queues-").expect("a temporary directory");
    let servers = combined::cluster(&dir, &STEADY);
    let in_sync_queue = |name| {
        let queue = Queue::on(&bootstrap(&servers), name, 1, &[], &[ORDER]);
        let old = leader(&servers, &queue);
        eventually("all replicas are in sync", || in_sync_at(&servers[old], name) == Some(3));
        (queue, old)
    };
    let maintain = |queue: &Queue, flags: &str| {
        let described = queue.cli(&format!("topic describe {} --json", queue.name));
        let described: serde_json::Value = serde_json::from_str(&described).expect("JSON");
        format!("broker maintenance {} {flags}", described["partitions"][0]["leader"])
    };

    let (queue, old) = in_sync_queue("handed-over");
    let (begin, end) = (maintain(&queue, ""), maintain(&queue, "--end"));
    let line = format!("{begin} --bootstrap {}", queue.bootstrap);
    let command = || loggos_harness::loggos_ok(&Vec::from_iter(line.split_whitespace()));
    let mut member = std::thread::scope(|scope| finish_job_during(&queue, || drop(scope.spawn(command))));
    eventually("another broker leads", || leader(&servers, &queue) != old);
    assert_eq!(member.fetch(1).deliveries(), [(1, 1)]);
    queue.cli(&end);

    // The member never acknowledges offset 1.
    let old = leader(&servers, &queue);
    let (begin, end) = (maintain(&queue, ""), maintain(&queue, "--end"));
    queue.cli(&begin);
    eventually("another broker leads again", || leader(&servers, &queue) != old);
    queue.cli(&end);

    let (queue, old) = in_sync_queue("stopped");
    let mut member = finish_job_during(&queue, || servers[old].signal(Signal::TERM));
    assert_eq!(member.fetch(1).deliveries(), [(1, 1)]);
}
