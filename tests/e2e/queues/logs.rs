//! Queues on transactional, compacted and tiered topics, and under retention.

use std::time::Duration;

use loggos_harness::brokers::keyed_batch_of;
use loggos_harness::share::{ACCEPT, GAP, Member, REJECT, RELEASE, ack};
use loggos_harness::{DEADLINE, eventually};
use loggos_protocol::batch::Compression;
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer, ThreadedProducer};

use super::fixture::{Queue, attempt, values};
use crate::compaction::topic::COMPACT;
use crate::support::librdkafka;
use crate::tiering::fixture::{Tiered, value};

struct Transactions(ThreadedProducer<DefaultProducerContext>, String);

impl Transactions {
    fn new(queue: &Queue, id: &str) -> Self {
        let producer: ThreadedProducer<_> =
            librdkafka::client(&queue.bootstrap, &format!("transactional.id={id}"));
        producer.init_transactions(DEADLINE).expect("a producer id");
        producer.client().fetch_metadata(Some(&queue.name), DEADLINE).expect("metadata");
        Self(producer, queue.name.clone())
    }

    /// Opens a transaction with one record.
    fn begin(&self, value: &str) {
        self.0.begin_transaction().expect("a transaction");
        self.0.send(BaseRecord::<(), _>::to(&self.1).payload(value)).expect("a free queue");
        self.0.flush(DEADLINE).expect("the record is written");
    }

    fn end(&self, commits: bool) {
        let ended =
            if commits { self.0.commit_transaction(DEADLINE) } else { self.0.abort_transaction(DEADLINE) };
        ended.expect("the transaction ends");
    }
}

/// Accepts records and reports gaps as a client does, until all is finished below `end`. Returns the values.
fn drain(queue: &Queue, member: &mut Member, end: i64) -> Vec<String> {
    let mut all = Vec::new();
    eventually("all records are finished", || {
        let fetched = member.poll(500);
        let records = fetched.records();
        let kind =
            |offset| if records.iter().any(|record| record.offset.raw() == offset) { ACCEPT } else { GAP };
        let acks: Vec<_> =
            fetched.offsets().into_iter().map(|offset| ack(offset..=offset, kind(offset))).collect();
        if !acks.is_empty() {
            member.acknowledge(&acks);
        }
        all.extend(values(&records));
        queue.is_at(end, 0)
    });
    all
}

fn produce_keyed(queue: &Queue, keys: &[&str], value: &str) {
    let batch = keyed_batch_of(Compression::None, keys.iter().map(|key| (Some(key), value)));
    queue.brokers.produce(&queue.name, 0, &batch);
}

#[test]
pub fn read_committed_delivers_nothing_open_or_aborted() {
    let queue = Queue::new("committed", &[("share.isolation.level", "read_committed")]);
    let [one, two] = ["committed-1", "committed-2"].map(|id| Transactions::new(&queue, id));
    let mut member = queue.join();
    queue.produce(0..1);
    one.begin("aborted");
    two.begin("kept");
    queue.produce(3..4);
    two.end(true);
    assert_eq!(member.fetch(10).offsets(), [0]);
    member.acknowledge(&[ack(0..=0, ACCEPT)]);
    assert_eq!(member.poll(10).acquired, []);
    one.end(false);
    one.begin("kept too");
    one.end(true);
    queue.produce(8..9);
    assert_eq!(drain(&queue, &mut member, 9), ["kept", "3", "kept too", "8"]);
}

#[test]
fn read_uncommitted_delivers_aborted_records_and_the_leader_finishes_markers() {
    let queue = Queue::new("markers", &[]);
    let (producer, mut member) = (Transactions::new(&queue, "markers"), queue.join());
    for commits in [false, true] {
        producer.begin("value");
        producer.end(commits);
    }
    assert_eq!(member.acquire(2), [(0, 1), (2, 1)]);
    member.acknowledge(&[ack(0..=0, ACCEPT), ack(2..=2, ACCEPT)]);
    eventually("the last marker is no lag", || {
        member.poll(10).acquired.is_empty() && queue.progress() == (4, 0)
    });
}

#[test]
fn a_redrive_republishes_no_aborted_or_open_record_that_is_about_to_expire() {
    let queue = Queue::with_topic("undone", 1, &[("retention.ms", "60000")], &[]);
    let target = queue.add_dead_letter_topic(1, true);
    let (producer, mut member) = (Transactions::new(&queue, "undone"), queue.join());
    for commits in [false, true] {
        producer.begin(&commits.to_string());
        producer.end(commits);
    }
    producer.begin("open");
    member.acquire(3);
    member.acknowledge(&[0, 2, 4].map(|offset| ack(offset..=offset, REJECT)));
    queue.wait_until_finished(5);
    assert_eq!(
        queue.cli("group redrive undone --republish"),
        format!("returned 2 records and republished 1 record of {target}\n")
    );
    assert_eq!(member.acquire(3), attempt([0, 4, 5], 1));
}

#[test]
fn the_start_passes_a_released_batch_that_compaction_has_removed() {
    let queue = Queue::with_topic("compacted", 1, &COMPACT, &[]);
    produce_keyed(&queue, &["a", "b"], "old");
    produce_keyed(&queue, &["c", "d", "e"], "old");
    let mut member = queue.join();
    assert_eq!(member.acquire(5), attempt(0..5, 1));
    member.acknowledge(&[ack(0..=4, RELEASE)]);
    produce_keyed(&queue, &["a", "b", "d"], "new");
    eventually("the old values are removed", || {
        std::thread::sleep(Duration::from_millis(100));
        queue.brokers.read(&queue.name, 0).len() == 5
    });
    let fetched = member.fetch(1);
    assert_eq!(fetched.deliveries(), [(2, 2)], "the leader finishes a batch without records");
    member.acknowledge(&fetched.all(ACCEPT));
    assert_eq!(drain(&queue, &mut member, 8), ["old", "new", "new", "new"]);
}

#[test]
pub fn a_holder_may_acknowledge_what_retention_has_removed() {
    let queue = Queue::new("held-past-retention", &[]);
    [0..5, 5..10, 10..15].into_iter().for_each(|batch| queue.produce(batch));
    let (mut holder, mut other) = (queue.join(), queue.join());
    holder.acquire(5);
    holder.acknowledge(&[ack(4..=4, RELEASE)]);
    queue.brokers.delete_records(&queue.name, 0, 10);
    assert_eq!(other.acquire(5), attempt(10..15, 1));
    holder.acknowledge(&[ack(0..=1, ACCEPT), ack(2..=3, RELEASE)]);
    other.acknowledge(&[ack(10..=14, ACCEPT)]);
    assert_eq!(drain(&queue, &mut other, 15), [""; 0]);
}

#[test]
fn records_lost_to_retention_are_counted_and_logged_and_are_no_lag() {
    let queue = Queue::new("expired", &[]);
    queue.produce(0..10);
    let mut member = queue.join();
    member.acquire(4);
    member.acknowledge(&[ack(0..=0, RELEASE), ack(1..=3, ACCEPT)]);
    queue.brokers.delete_records(&queue.name, 0, 7);
    assert_eq!(queue.progress().1, 3);
    assert_eq!(member.fetch(10).deliveries(), attempt(7..10, 1));
    eventually("they are counted", || queue.metric("loggos_share_records_expired_total") == 4.0);
    queue.server.as_ref().expect("the shared server").logs(&["expired", "retention"]);
}

#[test]
fn a_queue_delivers_and_copies_records_that_only_the_tier_has() {
    let tiered = Tiered::lone(&[]);
    tiered.create("cold", "");
    let end = tiered.produce("cold", 350);
    tiered.wait_until_evicted("cold");
    let queue = Queue::on(&tiered.bootstrap(), "cold", 1, &[], &[]);
    let (target, mut member) = (queue.add_dead_letter_topic(1, true), queue.join());
    assert_eq!(member.acquire(150), attempt(0..150, 1));
    eventually("the leader counts evicted records as lag", || {
        let group: serde_json::Value =
            serde_json::from_str(&queue.cli("group describe cold --json")).expect("JSON");
        group["partitions"][0]["share"]["lag"] == end
    });
    member.acknowledge(&[ack(0..=0, REJECT), ack(1..=149, RELEASE)]);
    assert!(drain(&queue, &mut member, end) == Vec::from_iter((1..end).map(value)));
    assert_eq!(values(&queue.brokers.read(&target, 0)), [value(0)]);
}

#[test]
fn the_retention_of_a_tiered_topic_stops_at_a_held_record() {
    let tiered = Tiered::lone(&[]);
    tiered.create("kept", "");
    let end = tiered.produce("kept", 350);
    tiered.wait_until_evicted("kept");
    let queue =
        Queue::on(&tiered.bootstrap(), "kept", 1, &[], &[("loggos.share.retention.hold.topics", "kept")]);
    assert!(loggos_harness::share::reset(&queue.brokers, "kept", "kept", 0, 120).is_none());
    tiered.alter("kept", "retention.ms=1 local.retention.ms=1");
    eventually("the finished records expire", || queue.brokers.list_offset("kept", 0, -2) == 120);
    assert!(drain(&queue, &mut queue.join(), end) == Vec::from_iter((120..end).map(value)));
    eventually("the others follow", || queue.brokers.list_offset("kept", 0, -2) == end);
}

#[test]
fn an_open_transaction_gets_a_finding() {
    let queue = Queue::alone(
        "behind",
        &["loggos.group.stall.ms=200"],
        &[("share.isolation.level", "read_committed")],
    );
    let (producer, mut member) = (Transactions::new(&queue, "shop"), queue.join());
    producer.begin("open");
    queue.produce(1..5);
    assert_eq!(member.poll(1).acquired, []);
    queue.wait_for_finding("Transaction shop has been open");
}

#[test]
fn a_session_still_acknowledges_after_tiering_is_enabled() {
    let tiered = Tiered::lone(&[]);
    let queue = Queue::on(&tiered.bootstrap(), "turned", 1, &[], &[]);
    let mut member = queue.join();
    queue.produce(0..1);
    member.acquire(1);
    member.acknowledge(&[ack(0..=0, ACCEPT)]);
    // The leader serves nothing until it has settled with the tier, and then goes on in the same epoch.
    tiered.alter("turned", "remote.storage.enable=true local.retention.ms=1");
    tiered.wait_until_evicted("turned");
    queue.produce(1..2);
    assert_eq!(drain(&queue, &mut member, 2), ["1"]);
}

#[test]
fn consume_reaches_the_end_through_gaps_markers_and_aborted_records() {
    let sparse = Queue::with_topic("cli-gaps", 1, &COMPACT, &[]);
    produce_keyed(&sparse, &["a", "b", "c"], "old");
    produce_keyed(&sparse, &["b"], "new");
    eventually("the old value is removed", || sparse.brokers.read(&sparse.name, 0).len() == 3);
    assert_eq!(sparse.cli("consume cli-gaps --share cli-gaps -e -K ="), "a=old\nc=old\nb=new\n");

    let queue = Queue::new("cli-markers", &[("share.isolation.level", "read_committed")]);
    let producer = Transactions::new(&queue, "cli-markers");
    for commits in [true, false] {
        producer.begin(&commits.to_string());
        producer.end(commits);
    }
    assert_eq!(queue.cli("consume cli-markers --share cli-markers -e"), "true\n");
}
