//! Corruption that a reader meets before any scrubber: the leader's own bytes are wrong, and are never served.

use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::message::Message;
use rdkafka::{Offset, TopicPartitionList};

use crate::support::broker_cluster::{Cluster, segments};
use crate::support::process::{DEADLINE, Server, eventually, http_get};
use crate::support::produce_load::{Plan, ProduceLoad};

/// One led by each broker.
const PARTITIONS: i32 = 3;
const RECORDS: usize = 3_000;
/// The broker with the corrupt log.
const ROTTEN: &str = "11";

/// Flips a bit at `place` of a batch in the middle of a segment of what broker 11 leads, and reads all of it. Which of its
/// segments, `segment` says when it knows how many there are.
fn read_past_rot(topic: &str, segment: impl Fn(usize) -> usize, place: usize) {
    let mut cluster = Cluster::combined(&[
        "--set",
        "loggos.scrub.bytes.per.second=0",
        "--set",
        "leader.imbalance.check.interval.seconds=1",
        // So that what is damaged is behind the segment that grows.
        "--set",
        "log.segment.bytes=1048576",
    ]);
    cluster.create(topic, PARTITIONS);
    let storm = ProduceLoad::start(Plan { record_bytes: 2_000, ..cluster.plan(topic, PARTITIONS) });
    storm.wait_for(RECORDS);
    let acknowledged = storm.end();
    let preferred = |row: &&Vec<String>| row[3].starts_with(ROTTEN);
    let led = cluster.rows(topic).iter().find(preferred).expect("leaders are spread")[0].clone();
    let folder = format!("{topic}-{led}");
    eventually("everybody has everything", || {
        let [a, b] = [0, 1].map(|at| contents(&cluster.brokers[at], &folder));
        a.len() > 1 && a == b
    });
    assert_eq!(cluster.brokers[0].stop(), Some(0));
    let mut files = segments(&cluster.brokers[0], &folder);
    let (path, mut bytes) = files.swap_remove(segment(files.len()));
    let batches: Vec<usize> =
        loggos_protocol::batch::scan(&bytes).map(|view| view.expect("it is whole").position).collect();
    bytes[batches[batches.len() / 2] + place] ^= 0x40;
    std::fs::write(&path, &bytes).expect("rot");
    cluster.brokers[0].restart();
    eventually("it leads again", || cluster.rows(topic).iter().any(|row| row[0] == led && row[1] == ROTTEN));

    let partition = led.parse().expect("a number");
    let read = read_unchecked(&cluster.bootstrap(), topic, partition, acknowledged[&partition].len());
    assert!(read == acknowledged[&partition], "what was written, and nothing else");
    eventually("the damage is mended", || {
        let metrics = http_get(cluster.brokers[0].addresses().http, "/metrics").1;
        metrics.lines().any(|line| line.starts_with("loggos_broker_mended ") && !line.ends_with(" 0"))
    });
    eventually("it is in sync again", || cluster.in_sync(topic) == Some(3));
    eventually("it has byte by byte what its peer has", || {
        contents(&cluster.brokers[0], &folder) == contents(&cluster.brokers[1], &folder)
    });
}

fn contents(server: &Server, folder: &str) -> Vec<Vec<u8>> {
    segments(server, folder).into_iter().map(|(_, bytes)| bytes).collect()
}

/// The first `count` numbers of a partition, by a consumer that believes whatever it is given.
fn read_unchecked(bootstrap: &str, topic: &str, partition: i32, count: usize) -> Vec<u64> {
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", bootstrap)
        .set("group.id", "trusting")
        .set("enable.auto.commit", "false")
        .set("check.crcs", "false")
        .create()
        .expect("a consumer");
    let mut assignment = TopicPartitionList::new();
    assignment.add_partition_offset(topic, partition, Offset::Beginning).expect("an offset");
    consumer.assign(&assignment).expect("an assignment");
    let mut numbers = Vec::new();
    let deadline = std::time::Instant::now() + DEADLINE;
    while numbers.len() < count {
        assert!(std::time::Instant::now() < deadline, "{} of {count} are read", numbers.len());
        // An error is what it is told of the damage; it asks again by itself.
        let Some(Ok(message)) = consumer.poll(std::time::Duration::from_millis(100)) else { continue };
        let text = String::from_utf8_lossy(message.payload().expect("a payload")).into_owned();
        numbers.push(text.trim_end().parse().unwrap_or_else(|_| panic!("a wrong record: {text}")));
    }
    numbers
}

#[test]
fn who_reads_a_damaged_record_from_its_leader_is_given_what_a_peer_has() {
    // Behind the batch's header and the first record's: in its number or the blanks behind it.
    read_past_rot("rotten-record", |_| 0, 61 + 20);
}

#[test]
fn a_damaged_length_hides_nothing_from_who_reads() {
    read_past_rot("rotten-length", |_| 0, 8);
}

#[test]
fn a_batch_whose_header_makes_no_sense_is_cut_and_copied_anew() {
    read_past_rot("rotten-header", |_| 0, 16);
}

#[test]
fn a_log_that_can_t_go_on_where_it_ended_is_copied_anew() {
    read_past_rot("rotten-end", |segments| segments - 1, 16);
}
