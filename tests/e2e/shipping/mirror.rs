//! `loggos mirror`: the same records at the same offsets in another cluster, after kills too; groups that
//! move with their offsets; no loops; Apache Kafka on either side (`make interop`).

use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use loggos_harness::brokers::Brokers;
use loggos_harness::kafka::Kafka;
use loggos_harness::{DEADLINE, Process, Server, binary, eventually, free_port, http_get, loggos, loggos_ok};
use loggos_seeds::sized;
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseRecord, Producer};

use crate::support::librdkafka;
use crate::support::scratch::consume_as_json;

/// A running mirror, ended with its test.
struct Mirror {
    child: Process,
    arguments: Vec<String>,
}

impl Mirror {
    fn start(arguments: &[&str]) -> Self {
        let arguments: Vec<String> = arguments.iter().map(|&argument| argument.to_owned()).collect();
        Self { child: spawn(&arguments), arguments }
    }

    fn kill_and_restart(&mut self) {
        self.child.kill();
        self.child = spawn(&self.arguments);
    }
}

fn spawn(arguments: &[String]) -> Process {
    let mut command = Command::new(binary());
    command.arg("mirror").args(arguments).stdin(Stdio::null());
    Process::start_watched(&mut command)
}

fn produce(bootstrap: &str, topic: &str, partitions: i32, numbers: std::ops::Range<u32>) {
    let producer = librdkafka::producer(bootstrap, "acks=all");
    for number in numbers {
        let (key, text) =
            (format!("key {}", number % 97), format!("{number} {}", "x".repeat(number as usize % 300)));
        let headers = OwnedHeaders::new().insert(Header { key: "number", value: Some(&number.to_string()) });
        let record = BaseRecord::to(topic)
            .key(&key)
            .payload(&text)
            .headers(headers)
            .timestamp(1_700_000_000_000 + i64::from(number))
            .partition(i32::try_from(number).expect("small") % partitions);
        producer.send(record).map_err(|(error, _)| error).expect("queued");
    }
    producer.flush(DEADLINE).expect("acknowledged");
}

/// All records as JSON with their partitions and offsets, in a fixed order.
fn dump(bootstrap: &str, topic: &str) -> Vec<String> {
    let output = loggos(&consume_as_json(bootstrap, topic));
    if !output.status.success() {
        eprintln!("{topic} can't be read now: {}", String::from_utf8_lossy(&output.stderr));
        return Vec::new();
    }
    // A copy may have another name.
    let text = String::from_utf8_lossy(&output.stdout).replace(&format!(",\"topic\":\"{topic}\""), "");
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    lines.sort();
    lines
}

fn same(here: &str, topic: &str, there: &str, target: &str) {
    let expected = dump(here, topic);
    assert!(!expected.is_empty());
    let deadline = Instant::now() + 3 * DEADLINE;
    let mut found = dump(there, target);
    while found.len() < expected.len() && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(100));
        found = dump(there, target);
    }
    let differs = expected.iter().zip(&found).find(|(expected, found)| expected != found);
    assert_eq!(differs, None);
    assert_eq!(expected.len(), found.len());
}

/// Waits until the copy of a topic's first partition has `offset`.
fn wait_for_copy(bootstrap: &str, topic: &str, offset: u32) {
    let brokers = Brokers::new(bootstrap);
    eventually("copying is under way", || brokers.list_offset(topic, 0, -1) > i64::from(offset));
}

fn committed(bootstrap: &str, group: &str, topic: &str, partition: i32) -> Option<i64> {
    librdkafka::committed(bootstrap, group, topic, partition).ok()?.to_raw().filter(|offset| *offset >= 0)
}

#[test]
fn a_mirror_that_is_killed_leaves_no_gap_and_no_record_twice() {
    let (here, there) = (Server::start(&[]), Server::start(&[]));
    let (from, to) = (here.bootstrap(), there.bootstrap());
    loggos_ok(&["topic", "create", "orders", "--partitions", "3", "--bootstrap", &from]);
    produce(&from, "orders", 3, 0..2_000);
    let mut mirror = Mirror::start(&["--from", &from, "--to", &to, "--topics", "ord.*"]);
    for round in 0..sized(2_u32, 5) {
        produce(&from, "orders", 3, 2_000 + round * 8_000..10_000 + round * 8_000);
        wait_for_copy(&to, "orders", (2_000 + round * 9_500) / 3);
        mirror.kill_and_restart();
    }
    same(&from, "orders", &to, "orders");
}

/// Creates the topic `late` with records at the offsets 700 to 999.
fn create_late_topic(from: &str) {
    loggos_ok(&["topic", "create", "late", "--partitions", "1", "--bootstrap", from]);
    produce(from, "late", 1, 0..1_000);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async {
        let cluster = loggos_client::Cluster::new(loggos_client::ClusterConfig::new(from));
        let topic_partition =
            loggos_protocol::ids::TopicPartition::new("late", loggos_protocol::ids::PartitionId::new(0));
        let admin = loggos_client::Admin::new(cluster);
        admin
            .delete_records(&topic_partition, loggos_protocol::ids::Offset::new(700))
            .await
            .expect("deleted");
    });
}

fn mirror_a_compacted_topic_with_a_gap(to: &str, fillers: usize) {
    let here = Server::start(&[]);
    let from = here.bootstrap();
    create_late_topic(&from);
    loggos_ok(&["topic", "alter", "late", "--config", "cleanup.policy=compact", "--bootstrap", &from]);
    loggos_ok(&["mirror", "--once", "--from", &from, "--to", to, "--topics", "late"]);
    let mut copied = dump(to, "late");
    assert_eq!(copied.len(), 300 + fillers);
    copied.retain(|record| {
        let record: serde_json::Value = serde_json::from_str(record).expect("JSON");
        record["key"] != "loggos.mirror.gap" || !record["value"].is_null()
    });
    assert_eq!(copied, dump(&from, "late"));
}

#[test]
fn gaps_of_a_compacted_topic_stay_gaps() {
    mirror_a_compacted_topic_with_a_gap(&Server::start(&[]).bootstrap(), 0);
}

#[test]
#[ignore = "needs Apache Kafka: make interop"]
fn apache_kafka_takes_the_gaps_of_a_compacted_topic() {
    let Some(kafka) = Kafka::start() else { return };
    mirror_a_compacted_topic_with_a_gap(&kafka.address.to_string(), 700);
}

#[test]
fn a_source_that_begins_late_is_mirrored_at_its_offsets() {
    let (here, there) = (Server::start(&[]), Server::start(&[]));
    let (from, to) = (here.bootstrap(), there.bootstrap());
    create_late_topic(&from);
    loggos_ok(&["mirror", "--once", "--from", &from, "--to", &to, "--topics", "late"]);
    same(&from, "late", &to, "late");
    assert!(dump(&to, "late")[0].contains("\"offset\":700"), "{}", dump(&to, "late")[0]);
}

#[test]
fn groups_move_with_their_offsets_and_nothing_goes_in_circles() {
    let (here, there) = (Server::start(&[]), Server::start(&[]));
    let (a, b) = (here.bootstrap(), there.bootstrap());
    loggos_ok(&["topic", "create", "orders", "--partitions", "2", "--bootstrap", &a]);
    loggos_ok(&["topic", "create", "bills", "--partitions", "1", "--bootstrap", &b]);
    produce(&a, "orders", 2, 0..400);
    produce(&b, "bills", 1, 0..50);
    librdkafka::commit(&a, "readers", "orders", 1, 120);
    let forth = ["--once", "--from", &a, "--to", &b, "--groups", "read.*", "--prefix", "a."];
    let back = ["--once", "--from", &b, "--to", &a, "--prefix", "b."];
    for _ in 0..2 {
        loggos_ok(&[&["mirror"][..], &forth].concat());
        loggos_ok(&[&["mirror"][..], &back].concat());
    }
    same(&a, "orders", &b, "a.orders");
    same(&b, "bills", &a, "b.bills");
    assert_eq!(committed(&b, "readers", "a.orders", 1), Some(120));
    let topics = |bootstrap: &str| loggos_ok(&["topic", "list", "--bootstrap", bootstrap]);
    assert!(!topics(&a).contains("b.a.") && !topics(&b).contains("a.b."), "{} {}", topics(&a), topics(&b));
    // The group goes on in the target cluster, and the mirror doesn't rewind it.
    librdkafka::commit(&b, "readers", "a.orders", 1, 150);
    loggos_ok(&[&["mirror"][..], &forth].concat());
    assert_eq!(committed(&b, "readers", "a.orders", 1), Some(150));
}

#[test]
fn a_target_with_another_writer_is_rejected() {
    let (here, there) = (Server::start(&[]), Server::start(&[]));
    let (from, to) = (here.bootstrap(), there.bootstrap());
    for bootstrap in [&from, &to] {
        loggos_ok(&["topic", "create", "t", "--partitions", "1", "--bootstrap", bootstrap]);
    }
    produce(&from, "t", 1, 0..100);
    produce(&to, "t", 1, 50..60);
    let output = loggos(&["mirror", "--once", "--from", &from, "--to", &to, "--topics", "t"]);
    assert_eq!(output.status.code(), Some(1));
    let printed = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(printed.contains("another record at 9"), "{printed}");
}

#[test]
#[ignore = "needs Apache Kafka: make interop"]
fn apache_kafka_is_mirrored_to_loggos_and_back() {
    let Some(kafka) = Kafka::start() else { return };
    let theirs = kafka.address.to_string();
    let here = Server::start(&[]);
    let ours = here.bootstrap();
    // The records are years old.
    let kept = "--config=retention.ms=-1";
    loggos_ok(&["topic", "create", "orders", "--partitions", "3", kept, "--bootstrap", &theirs]);
    loggos_ok(&["topic", "create", "bills", "--partitions", "2", kept, "--bootstrap", &ours]);
    produce(&theirs, "orders", 3, 0..60_000);
    produce(&ours, "bills", 2, 0..60_000);
    librdkafka::commit(&theirs, "readers", "orders", 2, 1_234);
    let forth = ["--from", &theirs, "--to", &ours, "--groups", "readers"];
    let mut mirror = Mirror::start(&forth);
    wait_for_copy(&ours, "orders", 0);
    mirror.kill_and_restart();
    same(&theirs, "orders", &ours, "orders");
    eventually("the group's offset is carried", || committed(&ours, "readers", "orders", 2) == Some(1_234));
    let mut back = Mirror::start(&["--from", &ours, "--to", &theirs]);
    wait_for_copy(&theirs, "bills", 0);
    back.kill_and_restart();
    same(&ours, "bills", &theirs, "bills");
    same(&theirs, "orders", &ours, "orders");
}

/// How many partitions a mirror copies now, as its status says.
fn share_of(address: std::net::SocketAddr) -> usize {
    let (_, body) = http_get(address, "/status");
    let status: serde_json::Value = serde_json::from_str(&body).unwrap_or_default();
    status["source"].as_object().map_or(0, serde_json::Map::len)
}

#[test]
fn mirrors_in_a_group_share_the_partitions_and_take_over_from_one_that_is_killed() {
    let (here, there) =
        (Server::start(&[]), Server::start(&["--set", "group.consumer.session.timeout.ms=6000"]));
    let (from, to) = (here.bootstrap(), there.bootstrap());
    loggos_ok(&["topic", "create", "orders", "--partitions", "6", "--bootstrap", &from]);
    let unit: u32 = sized(200, 1_000);
    produce(&from, "orders", 6, 0..3 * unit);
    let ports: Vec<std::net::SocketAddr> = (0..3).map(|_| ([127, 0, 0, 1], free_port()).into()).collect();
    let member = |at: usize| {
        let http = ports[at].to_string();
        let mirror =
            Mirror::start(&["--from", &from, "--to", &to, "--group", "crew", "--http-listen", &http]);
        eventually("a mirror is up", || TcpStream::connect(ports[at]).is_ok());
        mirror
    };
    let first = member(0);
    eventually("one has all", || share_of(ports[0]) == 6);
    produce(&from, "orders", 6, 3 * unit..20 * unit);
    let mut second = member(1);
    eventually("two share", || share_of(ports[0]) == 3 && share_of(ports[1]) == 3);
    produce(&from, "orders", 6, 20 * unit..40 * unit);
    // A killed mirror doesn't leave the group; its session expires.
    second.child.kill();
    produce(&from, "orders", 6, 40 * unit..50 * unit);
    eventually("one has all again", || share_of(ports[0]) == 6);
    // A stopped mirror leaves the group, and the records that follow have no gap either.
    let third = member(2);
    eventually("two share again", || share_of(ports[0]) == 3 && share_of(ports[2]) == 3);
    let pid = rustix::process::Pid::from_child(&first.child);
    rustix::process::kill_process(pid, rustix::process::Signal::TERM).expect("a signal to our own child");
    produce(&from, "orders", 6, 50 * unit..60 * unit);
    eventually("the other has all", || share_of(ports[2]) == 6);
    same(&from, "orders", &to, "orders");
    drop(third);
}

#[test]
fn a_mirror_that_slept_through_its_successor_writes_nothing_twice() {
    let (here, there) = (Server::start(&[]), Server::start(&[]));
    let (from, to) = (here.bootstrap(), there.bootstrap());
    loggos_ok(&["topic", "create", "orders", "--partitions", "2", "--bootstrap", &from]);
    produce(&from, "orders", 2, 0..30_000);
    for round in 0..sized(1_u32, 4) {
        let sleeper = Mirror::start(&["--from", &from, "--to", &to]);
        produce(&from, "orders", 2, 30_000 + round * 20_000..40_000 + round * 20_000);
        wait_for_copy(&to, "orders", (30_000 + round * 22_000) / 2);
        let pid = rustix::process::Pid::from_child(&sleeper.child);
        let signal = |signal| rustix::process::kill_process(pid, signal).expect("a signal to our own child");
        signal(rustix::process::Signal::STOP);
        loggos_ok(&["mirror", "--once", "--from", &from, "--to", &to]);
        signal(rustix::process::Signal::CONT);
        produce(&from, "orders", 2, 40_000 + round * 20_000..50_000 + round * 20_000);
        same(&from, "orders", &to, "orders");
    }
}
