//! Corruption on one broker is never served, never reaches another replica, and is repaired.

use std::path::Path;

use loggos_harness::cluster::{Cluster, segments};
use loggos_harness::wire::{Client, batch, name};
use loggos_harness::{DEADLINE, STEADY, Server, eventually, http_get, loggos};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::FetchRequest;
use loggos_protocol::kafka::messages::fetch_request::{FetchPartition, FetchTopic};
use rdkafka::Offset;
use rdkafka::message::Message;

use crate::support::doctor::{Doctor, Kind};
use crate::support::librdkafka;
use crate::support::produce_load::{Plan, ProduceLoad};
use crate::support::scratch::{Scratch, records};

/// One led by each broker.
const PARTITIONS: i32 = 3;
const RECORDS: usize = 3_000;
/// The broker with the corrupt log.
const CORRUPT_BROKER: &str = "11";

/// Flips a bit at `byte` of a batch in the middle of a segment that broker 11 leads, and reads the whole
/// log. `segment` picks the segment, given their number.
fn read_past_corruption(topic: &str, segment: impl Fn(usize) -> usize, byte: usize) {
    let mut cluster = Cluster::combined(&[
        "--set",
        "loggos.scrub.bytes.per.second=0",
        "--set",
        "leader.imbalance.check.interval.seconds=1",
        // So that the corrupt batch is not in the active segment.
        "--set",
        "log.segment.bytes=1048576",
    ]);
    cluster.create(topic, PARTITIONS);
    let load = ProduceLoad::start(Plan { record_bytes: 2_000, ..Plan::on(&cluster, topic, PARTITIONS) });
    load.wait_for(RECORDS);
    let acknowledged = load.end();
    let preferred = |row: &&Vec<String>| row[3].starts_with(CORRUPT_BROKER);
    let led = cluster.rows(topic).iter().find(preferred).expect("leaders are spread")[0].clone();
    let dir = format!("{topic}-{led}");
    eventually("everybody has everything", || {
        let [a, b] = [0, 1].map(|at| contents(&cluster.brokers[at], &dir));
        a.len() > 1 << 20 && a == b
    });
    assert_eq!(cluster.brokers[0].stop(), Some(0));
    let mut files = segments(&cluster.brokers[0], &dir);
    let (path, mut bytes) = files.swap_remove(segment(files.len()));
    let batches: Vec<usize> =
        loggos_protocol::batch::scan(&bytes).map(|view| view.expect("it is whole").position).collect();
    bytes[batches[batches.len() / 2] + byte] ^= 0x40;
    std::fs::write(&path, &bytes).expect("rot");
    cluster.brokers[0].restart();
    eventually("it leads again", || {
        cluster.rows(topic).iter().any(|row| row[0] == led && row[1] == CORRUPT_BROKER)
    });

    let partition = led.parse().expect("a number");
    let read = read_unchecked(&cluster.bootstrap(), topic, partition, acknowledged[&partition].len());
    assert!(read == acknowledged[&partition], "what was written, and nothing else");
    eventually("the corruption is repaired", || {
        let metrics = http_get(cluster.brokers[0].addresses().http, "/metrics").1;
        metrics.lines().any(|line| line.starts_with("loggos_broker_mended_total ") && !line.ends_with(" 0"))
    });
    eventually("it is in sync again", || cluster.in_sync(topic) == Some(3));
    eventually("it has byte by byte what its peer has", || {
        contents(&cluster.brokers[0], &dir) == contents(&cluster.brokers[1], &dir)
    });
}

fn contents(server: &Server, dir: &str) -> Vec<u8> {
    segments(server, dir).into_iter().flat_map(|(_, bytes)| bytes).collect()
}

/// The first `count` numbers of a partition, read without `check.crcs`.
fn read_unchecked(bootstrap: &str, topic: &str, partition: i32, count: usize) -> Vec<u64> {
    let consumer = librdkafka::consumer(bootstrap, "trusting", "enable.auto.commit=false check.crcs=false");
    librdkafka::assign(&consumer, topic, [partition], Offset::Beginning);
    let mut numbers = Vec::new();
    let deadline = std::time::Instant::now() + DEADLINE;
    while numbers.len() < count {
        assert!(std::time::Instant::now() < deadline, "{} of {count} are read", numbers.len());
        // The corruption shows as an error, and the consumer retries by itself.
        let Some(Ok(message)) = consumer.poll(std::time::Duration::from_millis(100)) else { continue };
        let text = String::from_utf8_lossy(message.payload().expect("a payload")).into_owned();
        numbers.push(text.trim_end().parse().unwrap_or_else(|_| panic!("a wrong record: {text}")));
    }
    numbers
}

#[test]
fn a_consumer_of_a_corrupt_record_gets_a_peer_s_copy() {
    // After the batch's header and the first record's: in its number or the padding.
    read_past_corruption("rotten-record", |_| 0, 61 + 20);
}

#[test]
fn a_corrupt_length_hides_no_record_from_consumers() {
    read_past_corruption("rotten-length", |_| 0, 8);
}

#[test]
fn a_flipped_base_offset_moves_no_record() {
    read_past_corruption("rotten-offset", |_| 0, 7);
}

#[test]
fn a_corrupt_header_in_the_active_segment_is_repaired() {
    read_past_corruption("rotten-end", |segments| segments - 1, 16);
}

/// Five batches of one record fill a segment.
const SMALL: (&str, &str) = ("segment.bytes", "400");
const BATCHES: usize = 18;

fn fill(leader: &Server, topic: &str, replicas: &[i32], min_in_sync: &str) {
    let mut client = Client::connect(leader);
    client.create(topic, replicas, &[SMALL, ("min.insync.replicas", min_in_sync)]);
    for _ in 0..BATCHES {
        eventually("a batch is written", || client.produce(topic, batch().to_bytes()).is_none());
    }
}

/// The bytes that [`fill`] has produced, once the last of them have left the server's write buffer.
fn filled_contents(server: &Server, topic: &str) -> Vec<u8> {
    eventually("the segments have every batch", || contents(server, topic).len() == BATCHES * batch().len());
    contents(server, topic)
}

fn flip(path: &Path, position: usize) {
    let mut bytes = std::fs::read(path).expect("a file");
    bytes[position] ^= 1;
    std::fs::write(path, bytes).expect("written");
}

/// Flips a bit in the record at `offset`.
fn flip_record(server: &Server, topic: &str, offset: usize) {
    flip(&segments(server, topic)[offset / 5].0, (offset % 5 + 1) * batch().len() - 3);
}

fn fetch_error(server: &Server, topic: &str, offset: usize) -> ErrorCode {
    let requested = FetchPartition::default().with_fetch_offset(offset as i64).with_partition_max_bytes(1000);
    let topic = FetchTopic::default().with_topic(name(topic)).with_partitions(vec![requested]);
    let request = FetchRequest::default().with_max_bytes(1000).with_topics(vec![topic]);
    let data = Client::connect(server).call(11, &request).responses.remove(0).partitions.remove(0);
    assert!(
        data.error_code != 0 || data.records.is_some_and(|records| !records.is_empty()),
        "nothing at {offset}"
    );
    ErrorCode::new(data.error_code)
}

#[test]
fn a_broker_that_comes_back_short_waits_for_a_healthy_one_that_is_down() {
    let mut cluster = Cluster::combined(&STEADY);
    let topics = ["tail", "emptied", "gone", "first"];
    topics.iter().for_each(|topic| fill(&cluster.brokers[0], topic, &[11, 12], "2"));
    // A start writes a checkpoint, after which the journal cannot restore the batch.
    cluster.brokers[0].kill();
    cluster.brokers[0].restart();
    eventually("both are in sync", || topics.iter().all(|topic| cluster.in_sync(topic) == Some(2)));
    let healthy = topics.map(|topic| filled_contents(&cluster.brokers[1], topic));
    cluster.brokers.iter_mut().for_each(Server::kill);
    let (corrupt, dir) = (&cluster.brokers[0], cluster.brokers[0].data_dir().join("broker"));
    flip(&dir.join("checkpoint"), 30);
    flip_record(corrupt, "tail", 2);
    std::fs::remove_file(&segments(corrupt, "tail")[3].0).expect("removed");
    std::fs::write(&segments(corrupt, "emptied")[1].0, "").expect("emptied");
    std::fs::remove_dir_all(dir.join("gone-0")).expect("removed");
    std::fs::remove_file(&segments(corrupt, "first")[0].0).expect("removed");
    // The second start finds a checkpoint and a journal without a fault.
    cluster.brokers[0].restart();
    cluster.brokers[0].kill();
    cluster.brokers[0].restart();
    assert!(topics.iter().all(|topic| !cluster.leaders(topic).contains("11")));
    cluster.brokers[1].restart();
    for (topic, healthy) in topics.into_iter().zip(healthy) {
        eventually("it is repaired", || {
            cluster.in_sync(topic) == Some(2) && contents(&cluster.brokers[0], topic) == healthy
        });
        assert_eq!(records(&cluster.bootstrap(), topic, BATCHES).len(), BATCHES);
    }
}

#[test]
fn two_replicas_that_are_corrupt_at_different_offsets_repair_each_other() {
    let cluster = Cluster::combined(&[&STEADY[..], &["--set", "loggos.scrub.interval.ms=2000"]].concat());
    fill(&cluster.brokers[0], "both", &[11, 12], "2");
    let healthy = filled_contents(&cluster.brokers[0], "both");
    assert!(filled_contents(&cluster.brokers[1], "both") == healthy);
    // Bytes that the running brokers have written themselves: only the scrubber reads them again.
    flip_record(&cluster.brokers[0], "both", 1);
    flip_record(&cluster.brokers[1], "both", 16);
    eventually("both are repaired", || {
        // A repair renames the files that are read here.
        let is_repaired = |broker: &Server| broker.log().contains("repaired a corrupt log");
        cluster.brokers.iter().all(is_repaired) && cluster.in_sync("both") == Some(2)
    });
    assert!(cluster.brokers.iter().all(|broker| filled_contents(broker, "both") == healthy));
}

#[test]
fn a_lone_server_serves_what_is_intact_and_names_the_rest() {
    let mut server = Server::start(&STEADY);
    fill(&server, "lone", &[1001], "1");
    server.stop();
    flip(&segments(&server, "lone")[0].0, batch().len() + 25);
    flip_record(&server, "lone", 17);
    std::fs::remove_file(&segments(&server, "lone")[2].0).expect("removed");
    std::fs::write(server.data_dir().join("broker/broker.json"), "").expect("emptied");
    server.restart();
    for offset in (0..BATCHES).rev() {
        let is_missing = matches!(offset, 1 | 10..15 | 17);
        let expected = if is_missing { ErrorCode::CORRUPT_MESSAGE } else { ErrorCode::NONE };
        assert_eq!(fetch_error(&server, "lone", offset), expected, "offset {offset}");
    }
    server.logs(&["are missing", "first=10", "next=15"]);
    let doctor = loggos(&["doctor", "--bootstrap", &server.bootstrap()]);
    let output = String::from_utf8_lossy(&doctor.stdout);
    assert!(doctor.status.code() == Some(2) && output.contains("offsets 10 to 14 of lone-0"), "{output}");

    let (tools, target, source) = (Scratch::new(), Server::start(&STEADY), server.bootstrap());
    let readers = [
        format!("consume lone --from beginning --stop-at-end --bootstrap {source}"),
        format!("consume lone --from beginning --group readers --bootstrap {source}"),
        format!("mirror --once --from {source} --to {}", target.bootstrap()),
        format!("load lone --to files --bootstrap {source}"),
    ];
    for reader in readers.map(|line| tools.start(&line)) {
        reader.ends(1, &["lone-0 at offset 1", "CORRUPT_MESSAGE"]);
    }

    assert!(Client::connect(&server).produce("lone", batch().to_bytes()).is_none());
    let corrupt = Doctor::of(&server).finds(Kind::Corruption);
    corrupt.run("--config");
    server.logs(&["repaired a corrupt log"]);
    corrupt.goes();
    corrupt.run("--delete-config");
    let offsets: Vec<_> =
        records(&server.bootstrap(), "lone", 12).iter().map(|record| record["offset"].as_i64()).collect();
    assert_eq!(offsets, [0, 2, 3, 4, 5, 6, 7, 8, 9, 15, 16, 18].map(Some));
}
