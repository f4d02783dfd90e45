//! Java and librdkafka replay a history in MinIO whose local segments are gone.

#![cfg(feature = "cloud")]

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::time::Instant;

use loggos_harness::{DEADLINE, Java, Minio, eventually};
use rdkafka::Message;
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer, ThreadedProducer};
use serde_json::Value;

use super::cold_reads::{librdkafka, next_message};
use super::fixture::{EVICTING, Tiered, VALUE_BYTES, local_bytes, metric, value};
use crate::support::librdkafka;

const PARTITIONS: i32 = 4;
const TOPIC: &str = "history";
/// The producer waits while so many bytes are not evicted, so that the disk holds the history only once.
const LOCAL_BYTES_MAX: u64 = 512 << 20;

type Replay<'a> = &'a dyn Fn(&str);

/// `LOGGOS_REPLAY_GB` sets the size.
#[test]
#[ignore = "writes 10 GB; make interop runs it"]
fn interop_java_and_librdkafka_replay_gigabytes_from_minio() {
    let (Some(minio), Some(java)) = (Minio::start(), Java::fetched("java")) else { return };
    let gigabytes: f64 =
        std::env::var("LOGGOS_REPLAY_GB").map_or(10.0, |text| text.parse().expect("a number"));
    let count = (gigabytes * 1e9) as i64 / VALUE_BYTES as i64 / i64::from(PARTITIONS);
    let mut tiered = Tiered::start(1, Some(&minio.url("replay")), &[]);
    tiered.cli(&format!("topic create {TOPIC} --partitions {PARTITIONS} {EVICTING}"));
    produce(&tiered, count);
    eventually("the segments are gone", || local_bytes(&tiered.servers[0], TOPIC) == 0);

    let clients: [(&str, Replay<'_>); 2] = [
        ("librdkafka", &|bootstrap| replay_with_librdkafka(bootstrap, count)),
        ("Java", &|bootstrap| replay_with_java(&java, bootstrap, count)),
    ];
    for (client, replay) in clients {
        // A start empties the cache.
        tiered.servers[0].kill();
        tiered.servers[0].restart();
        tiered.leader(TOPIC);
        let began = Instant::now();
        replay(&tiered.bootstrap());
        let downloaded = metric(&tiered.servers[0], "loggos_tier_downloaded_bytes_total") / 1e9;
        eprintln!(
            "{client} replayed {gigabytes} GB in {:.1?}; the broker downloaded {downloaded:.3} GB",
            began.elapsed()
        );
        assert!((gigabytes..gigabytes * 1.2).contains(&downloaded));
    }
}

fn produce(tiered: &Tiered, count: i64) {
    let producer: ThreadedProducer<DefaultProducerContext> =
        librdkafka::client(&tiered.bootstrap(), "enable.idempotence=true linger.ms=20");
    for offset in 0..count {
        let payload = value(offset);
        for partition in 0..PARTITIONS {
            let record = || BaseRecord::<(), _>::to(TOPIC).partition(partition).payload(&payload);
            eventually("the record is queued", || producer.send(record()).is_ok());
        }
        if offset % 10_000 == 0 {
            eventually("eviction keeps up", || local_bytes(&tiered.servers[0], TOPIC) < LOCAL_BYTES_MAX);
        }
    }
    producer.flush(DEADLINE).expect("all is acknowledged");
}

fn replay_with_librdkafka(bootstrap: &str, count: i64) {
    let consumer = librdkafka(bootstrap, TOPIC, 0..PARTITIONS, &[("fetch.queue.backoff.ms", "10")]);
    let mut next = [0; PARTITIONS as usize];
    while next != [count; PARTITIONS as usize] {
        let message = next_message(&consumer);
        let next = &mut next[message.partition() as usize];
        assert!(message.offset() == *next && message.payload() == Some(value(*next).as_bytes()), "at {next}");
        *next += 1;
    }
}

/// Kafka's verifiable consumer checks the CRCs, and prints the offsets of each poll.
fn replay_with_java(java: &Java, bootstrap: &str, count: i64) {
    let total = (count * i64::from(PARTITIONS)).to_string();
    let mut command = std::process::Command::new("timeout");
    command.arg("1800").args(java.clone().lean().heap("256m").log_level("error").words());
    command.args([
        "org.apache.kafka.tools.VerifiableConsumer",
        "--bootstrap-server",
        bootstrap,
        "--topic",
        TOPIC,
    ]);
    command.args([
        "--group-id",
        "replay",
        "--reset-policy",
        "earliest",
        "--enable-autocommit",
        "--max-messages",
        &total,
    ]);
    let mut consumer = command.stdout(Stdio::piped()).spawn().expect("Java starts");
    let lines = BufReader::new(consumer.stdout.take().expect("piped")).lines().map_while(Result::ok);
    let events: Vec<Value> = lines.flat_map(|line| serde_json::from_str(&line)).collect();
    assert!(consumer.wait().expect("Java ends").success());
    let mut next = [0; PARTITIONS as usize];
    let polls = events.iter().filter(|event| event["name"] == "records_consumed");
    for polled in polls.flat_map(|event| event["partitions"].as_array().expect("partitions")) {
        let [partition, first, last, records] = ["partition", "minOffset", "maxOffset", "count"]
            .map(|key| polled[key].as_i64().expect("a number"));
        assert_eq!((first, last + 1), (next[partition as usize], first + records));
        next[partition as usize] += records;
    }
    assert_eq!(next, [count; PARTITIONS as usize]);
}
