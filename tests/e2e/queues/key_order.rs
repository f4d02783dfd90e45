//! Share groups that keep each key's order.

use std::collections::HashMap;

use loggos_harness::brokers::keyed_batch_of;
use loggos_harness::share::{ACCEPT, Member, REJECT, RELEASE, ack};
use loggos_harness::{combined, eventually, http_get, until};
use loggos_protocol::batch::{Compression, split};
use tempfile::TempDir;

use super::failover::{bootstrap, leader};
use super::fixture::{Queue, attempt};
use crate::compaction::topic::COMPACT;
use crate::support::doctor::Kind;
use crate::support::metadata_check::in_sync_at;
use crate::tiering::fixture::{Tiered, value};

pub const ORDER: (&str, &str) = ("loggos.share.delivery.order", "key");
pub const FETCH_MAX: &str = "loggos.share.order.max.fetch.records";
/// Lets one fetch show all the records that are free to run.
const WIDE: (&str, &str) = (FETCH_MAX, "10");

/// Produces one batch. Each letter is a record's key, and `-` stands for a null key.
pub fn produce_keys(queue: &Queue, keys: &str) {
    let records = keys.chars().map(|key| ((key != '-').then(|| key.to_string()), "job"));
    queue.brokers.produce(&queue.name, 0, &keyed_batch_of(Compression::None, records));
}

/// Produces `count` records in one batch. Their keys take turns, and their values are their offsets.
fn produce_in_turn(queue: &Queue, compression: Compression, keys: i64, count: i64) {
    let first = queue.brokers.list_offset(&queue.name, 0, -1);
    let records = (first..first + count).map(|offset| (Some((offset % keys).to_string()), value(offset)));
    queue.brokers.produce(&queue.name, 0, &keyed_batch_of(compression, records));
}

/// Accepts what `produce_in_turn` has written. A response must have each key's next record and no other.
fn drain_in_order(queue: &Queue, member: &mut Member, keys: i64, end: i64) {
    let mut next_of_key = HashMap::new();
    let mut left = end;
    while left > 0 {
        let fetched = member.fetch(500);
        let offsets = fetched.offsets();
        for offset in &offsets {
            let key = offset % keys;
            assert_eq!(*offset, *next_of_key.get(&key).unwrap_or(&key), "{offsets:?}");
        }
        next_of_key.extend(offsets.iter().map(|offset| (offset % keys, offset + keys)));

        let values = Vec::from_iter(offsets.iter().copied().map(value));
        assert!(super::fixture::values(&fetched.records()) == values, "{offsets:?}");
        member.acknowledge(&fetched.all(ACCEPT));
        left -= offsets.len() as i64;
    }
    queue.wait_until_finished(end);
}

#[test]
fn a_key_goes_on_after_an_accept_or_a_dead_letter_and_a_retry_keeps_its_place() {
    let queue = Queue::new("ordered", &[ORDER, WIDE]);
    queue.add_dead_letter_topic(1, true);
    produce_keys(&queue, "aab--ba");
    let mut member = queue.join();

    let fetched = member.fetch(10);
    assert_eq!(fetched.offsets(), [0, 2, 3, 4]);
    let sent = split(fetched.batches).map(|batch| batch.expect("a batch").header.record_count);
    assert_eq!(sent.sum::<i32>(), 4, "the response has only what was acquired");
    assert_eq!(member.poll(10).acquired, []);

    member.acknowledge(&[ack(0..=0, RELEASE), ack(2..=4, ACCEPT)]);
    assert_eq!(member.acquire(2), [(0, 2), (5, 1)]);
    member.acknowledge(&[ack(0..=0, REJECT), ack(5..=5, ACCEPT)]);
    assert_eq!(member.fetch(10).deliveries(), [(1, 1)]);

    // The redriven record comes after its key's current job, and before the one that waits.
    queue.cli("group redrive ordered");
    assert_eq!(member.poll(10).acquired, []);
    for (finished, next) in [(1, 0), (0, 6)] {
        member.acknowledge(&[ack(finished..=finished, ACCEPT)]);
        assert_eq!(member.fetch(10).deliveries(), [(next, 1)]);
    }
}

#[test]
fn a_clean_close_frees_a_key_at_once_and_a_lost_connection_does_not() {
    let queue = Queue::new("ordered-sessions", &[ORDER, WIDE]);
    produce_keys(&queue, "abab");
    let (mut closing, mut crashing) = (queue.join(), queue.join());
    assert_eq!((closing.acquire(1), crashing.acquire(1)), (vec![(0, 1)], vec![(1, 1)]));

    drop(crashing);
    closing.close();
    let mut member = queue.join();
    for (offset, count) in [(0, 2), (2, 1)] {
        assert_eq!(member.fetch(10).deliveries(), [(offset, count)]);
        member.acknowledge(&[ack(offset..=offset, ACCEPT)]);
    }
    assert_eq!(member.poll(10).acquired, []);
}

#[test]
fn a_new_leader_delivers_nothing_of_a_key_whose_job_may_still_run() {
    let dir = TempDir::with_prefix("loggos-queues-").expect("a temporary directory");
    let mut servers = combined::cluster(&dir, &["--session-timeout-ms", "4000"]);
    let configs = [ORDER, WIDE, ("share.record.lock.duration.ms", "60000")];
    let queue = Queue::on(&bootstrap(&servers), "ordered", 1, &[], &configs);
    let old = leader(&servers, &queue);
    eventually("all replicas are in sync", || in_sync_at(&servers[old], &queue.name) == Some(3));
    produce_keys(&queue, "ababb");

    let mut holder = queue.join();
    assert_eq!(holder.acquire(2), attempt(0..2, 1));
    holder.acknowledge(&[ack(1..=1, ACCEPT)]);
    servers[old].kill();
    assert_ne!(leader(&servers, &queue), old);

    let mut member = queue.join();
    for offset in 3..5 {
        assert_eq!(member.fetch(10).deliveries(), [(offset, 1)]);
        member.acknowledge(&[ack(offset..=offset, ACCEPT)]);
    }
    assert_eq!((member.poll(10).acquired, queue.progress()), (vec![], (0, 2)));
}

#[test]
fn the_order_applies_to_a_running_group_and_ends_with_its_config() {
    let queue = Queue::new("ordered-later", &[WIDE]);
    produce_keys(&queue, "aaaa");
    let mut member = queue.join();
    member.acquire(1);

    queue.cli("group configure ordered-later --order key");
    queue.brokers.configure_group(&queue.name, &[ORDER]);
    assert_eq!(member.poll(10).acquired, []);
    member.acknowledge(&[ack(0..=0, ACCEPT)]);
    assert_eq!(member.fetch(10).offsets(), [1]);

    queue.cli("group configure ordered-later --order none");
    assert_eq!(member.acquire(2), attempt(2..4, 1));
}

#[test]
fn members_with_the_default_limits_divide_the_keys() {
    let queue = Queue::new("ordered-shares", &[ORDER, (FETCH_MAX, "500")]);
    let mut members = [(); 4].map(|()| queue.join());
    for member in &mut members {
        member.limits.strict = false;
        assert_eq!(member.poll(500).acquired, []);
    }

    produce_in_turn(&queue, Compression::None, 40, 400);
    for member in &mut members {
        assert_eq!(member.fetch(500).offsets().len(), 10);
    }
}

#[test]
fn compressed_batches_arrive_in_order_and_whole() {
    let queue = Queue::new("ordered-codecs", &[ORDER, WIDE]);
    for compression in [Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd] {
        produce_in_turn(&queue, compression, 70, 300);
    }
    drain_in_order(&queue, &mut queue.join(), 70, 1200);
}

#[test]
fn keys_are_read_from_the_tier() {
    let tiered = Tiered::lone(&[]);
    tiered.create("cold", "");
    let queue = Queue::on(&tiered.bootstrap(), "cold", 1, &[], &[ORDER, WIDE]);
    for _ in 0..4 {
        produce_in_turn(&queue, Compression::None, 30, 100);
    }
    tiered.wait_until_evicted("cold");
    drain_in_order(&queue, &mut queue.join(), 30, 400);
}

#[test]
fn a_waiting_record_that_compaction_removes_is_finished() {
    let queue = Queue::with_topic("ordered-compacted", 1, &COMPACT, &[ORDER]);
    let mut member = queue.join();
    member.poll(10);
    produce_keys(&queue, "a");
    assert_eq!(member.fetch(10).offsets(), [0]);
    produce_keys(&queue, "aa");
    assert_eq!(member.poll(10).acquired, []);
    eventually("the old values are removed", || queue.brokers.read(&queue.name, 0).len() == 1);

    member.acknowledge(&[ack(0..=0, ACCEPT)]);
    let records = until("the last record is delivered", || {
        let fetched = member.fetch(10);
        member.acknowledge(&fetched.all(ACCEPT));
        Some(fetched.records()).filter(|records| !records.is_empty())
    });
    assert_eq!(Vec::from_iter(records.iter().map(|record| record.offset.raw())), [2]);
    queue.wait_until_finished(3);
}

#[test]
fn removed_records_of_a_surviving_batch_are_never_acquired() {
    let queue = Queue::new("ordered-gaps", &[ORDER, WIDE]);
    produce_keys(&queue, "a");
    let mut member = queue.join();
    assert_eq!(member.fetch(10).offsets(), [0]);
    produce_keys(&queue, "abaca");
    assert_eq!(member.fetch(10).offsets(), [2, 4]);

    queue.cli("topic alter ordered-gaps --config cleanup.policy=compact --config max.compaction.lag.ms=1");
    eventually("the old values are removed", || queue.brokers.read(&queue.name, 0).len() == 3);
    member.acknowledge(&[ack(0..=0, ACCEPT), ack(2..=2, ACCEPT), ack(4..=4, ACCEPT)]);
    assert_eq!(member.fetch(10).deliveries(), [(5, 1)]);
}

#[test]
fn members_whose_partition_has_only_blocked_records_borrow_one_with_free_keys() {
    let queue = Queue::with_topic("ordered-lending", 2, &[], &[ORDER]);
    produce_keys(&queue, &"a".repeat(50));
    let many_keys = keyed_batch_of(Compression::None, (0..50).map(|key| (Some(key.to_string()), "job")));
    queue.brokers.produce(&queue.name, 1, &many_keys);

    let mut members = [(); 4].map(|()| queue.join());
    members[1].partition = 1;
    for member in &mut members[..2] {
        assert_eq!(member.fetch(1).offsets(), [0]);
    }
    eventually("all members have the second partition", || {
        members.iter_mut().for_each(|member| member.membership.join());
        members.iter().all(|member| member.membership.assigned.contains(&1))
    });
}

#[test]
fn a_description_names_the_order_and_a_copy_names_the_configs_that_it_lacks() {
    let queue = Queue::new("ordered-old", &[ORDER]);
    queue.cli("group reset-offsets ordered-old --share -t ordered-old --to-earliest --execute");
    assert!(queue.cli("group describe ordered-old").contains("\norder key\n"));

    let copy = "group reset-offsets ordered-new --to-group ordered-old --share";
    let copied = queue.cli(copy);
    queue.cli(&format!("{copy} --execute"));
    assert!(!queue.cli("group describe ordered-new").contains("\norder "));
    let (_, remedy) = copied.split_once("run `loggos ").unwrap_or_else(|| panic!("{copied}"));
    let (remedy, _) = remedy.split_once('`').expect("the command's end");

    queue.cli(remedy);
    eventually("the copy has order", || queue.cli("group describe ordered-new").contains("\norder key\n"));
    assert!(!queue.cli(copy).contains("not copied"));
}

#[test]
fn a_stuck_key_is_shown_with_what_waits_behind_it_and_stops_the_reading_ahead() {
    let queue = Queue::alone("stuck-key", &["loggos.group.stall.ms=200"], &[ORDER]);
    produce_keys(&queue, &"a".repeat(30_000));
    let mut member = queue.join();
    assert_eq!(member.fetch(10).offsets(), [0]);
    assert_eq!(member.poll(10).acquired, []);

    queue.wait_until_found(Kind::KeyBlocks, true);
    let described = queue.cli("group describe stuck-key");
    let cells = |start: &str| {
        let row = described.lines().find(|line| line.starts_with(start)).expect("a row");
        Vec::from_iter(row.split_whitespace())
    };
    assert_eq!(cells("topic ")[4..8], ["lag", "acquired", "waiting", "blocked"], "{described}");
    assert_eq!(cells("stuck-key ")[4..7], ["30000", "1", "0"], "{described}");
    let blocked: u32 = cells("stuck-key ")[7].parse().expect("a number");
    assert!((10_000..=11_000).contains(&blocked), "{described}");

    let http = queue.server.as_ref().expect("its own server").addresses().http;
    assert!(http_get(http, "/ui/groups/stuck-key").1.contains("Blocked"));
    eventually("the gauge is sampled", || queue.metric("loggos_share_blocked_records") == f64::from(blocked));

    member.acknowledge(&[ack(0..=0, REJECT)]);
    queue.wait_until_found(Kind::KeyBlocks, false);
}

#[test]
fn a_group_over_its_memory_still_passes_a_slow_key_and_takes_a_redrive() {
    let queue = Queue::alone("crowded", &["loggos.share.state.max.bytes=1048576"], &[ORDER, WIDE]);
    queue.add_dead_letter_topic(1, true);
    queue.brokers.create("backlog", 1, -1, &[]);
    let backlog = keyed_batch_of(Compression::None, (0..12_000).map(|_| (Some("hot"), "job")));
    queue.brokers.produce("backlog", 0, &backlog);
    let mut hog = Member::join(&queue.brokers, &queue.name, "backlog");
    assert_eq!(hog.fetch(10).offsets(), [0]);
    eventually("the group takes too much memory", || {
        hog.poll(10);
        queue.cli("group describe crowded").contains("loggos.share.state.max.bytes")
    });

    produce_keys(&queue, "aaaabcd");
    let mut member = queue.join();
    assert_eq!(member.fetch(10).offsets(), [0, 4, 5, 6]);
    member.acknowledge(&[ack(4..=6, REJECT)]);
    eventually("the letters are written", || queue.brokers.read("dlq.crowded", 0).len() == 3);
    queue.cli("group redrive crowded");
    assert_eq!(member.acquire(3), attempt(4..7, 1));
}

#[test]
fn the_first_jobs_of_a_backlog_of_large_records_come_before_all_its_keys_are_read() {
    let queue = Queue::new("ordered-large", &[ORDER, (FETCH_MAX, "500")]);
    for key in 0..30 {
        let batch = keyed_batch_of(Compression::None, [(Some(key.to_string()), vec![0; 600_000])]);
        queue.brokers.produce(&queue.name, 0, &batch);
    }

    let mut member = queue.join();
    let first = member.fetch(500).offsets().len();
    assert!(first < 30, "{first}");
    assert_eq!(member.acquire(30 - first), attempt(first as i64..30, 1));
}
