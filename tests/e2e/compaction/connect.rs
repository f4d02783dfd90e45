//! Distributed Kafka Connect with an exactly-once source: a file's lines arrive once and in order although
//! its task becomes a zombie, is killed, and loses a server.

use std::io::Write;
use std::ops::Range;
use std::process::Command;

use loggos_harness::free_port;
use rustix::process::Signal;
use serde_json::json;

use super::jvm::{Cluster, Program, eventually_slow, java};
use super::topic::cli;

const SETTINGS: &str = "group.id=connect exactly.once.source.support=enabled \
    config.storage.topic=configs offset.storage.topic=offsets status.storage.topic=statuses \
    offset.storage.partitions=1 status.storage.partitions=1 \
    key.converter=org.apache.kafka.connect.storage.StringConverter \
    value.converter=org.apache.kafka.connect.storage.StringConverter \
    plugin.discovery=service_load scheduled.rebalance.max.delay.ms=0";

fn start_worker(cluster: &Cluster, port: u16) -> Program {
    let properties =
        cluster.properties(&port.to_string(), &format!("{SETTINGS} listeners=http://127.0.0.1:{port}"));
    let worker = Program::start(
        java("streams").args(["org.apache.kafka.connect.cli.ConnectDistributed", &properties]),
    );
    worker.wait_for("Finished starting connectors and tasks");
    worker
}

fn create_connector(cluster: &Cluster, port: u16) {
    let config = json!({
        "connector.class": "FileStreamSource", "file": cluster.dir.path().join("lines"), "topic": "lines",
        "exactly.once.support": "required", "transaction.boundary": "interval",
        "transaction.boundary.interval.ms": "5000",
    });
    let mut curl = Command::new("curl");
    curl.args(["-sf", "--noproxy", "*", "-X", "PUT", "--json", &config.to_string()]);
    curl.arg(format!("http://127.0.0.1:{port}/connectors/file/config"));
    eventually_slow("the connector is created", || curl.output().expect("curl starts").status.success());
}

fn append(cluster: &Cluster, numbers: Range<usize>) {
    let file = std::fs::File::options().create(true).append(true).open(cluster.dir.path().join("lines"));
    let lines: String = numbers.map(|number| format!("{number}\n")).collect();
    file.and_then(|mut file| file.write_all(lines.as_bytes())).expect("writable");
}

fn read(cluster: &Cluster, isolation: &str) -> Vec<usize> {
    let (bootstrap, level) = (cluster.servers[0].bootstrap(), format!("isolation.level={isolation}"));
    let output = Command::new("kcat").args(["-Ceq", "-b", &bootstrap, "-t", "lines", "-X", &level]).output();
    let output = output.expect("kcat starts").stdout;
    String::from_utf8_lossy(&output).lines().map(|line| line.parse().expect("a number")).collect()
}

/// Appends lines until the worker is paused with some of them in an open transaction.
fn pause_in_a_transaction(cluster: &Cluster, worker: &Program, lines: &mut usize) {
    eventually_slow("a transaction is open", || {
        worker.signal(Signal::CONT);
        append(cluster, *lines..*lines + 100);
        *lines += 100;
        eventually_slow("the lines are sent", || read(cluster, "read_uncommitted").contains(&(*lines - 1)));
        worker.signal(Signal::STOP);
        read(cluster, "read_committed").len() < *lines
    });
}

fn expect_committed(cluster: &Cluster, lines: usize) {
    eventually_slow("the lines are committed", || read(cluster, "read_committed").contains(&(lines - 1)));
    assert_eq!(read(cluster, "read_committed"), Vec::from_iter(0..lines));
}

#[test]
#[ignore = "needs Kafka Connect: make interop"]
fn apache_kafka_connect_delivers_a_source_exactly_once() {
    let (mut cluster, port, mut lines) = (Cluster::start(), free_port(), 1000);
    cli(&cluster.servers[0], "topic create lines --partitions 1 --replication-factor 3");
    append(&cluster, 0..lines);
    let zombie = start_worker(&cluster, port);
    create_connector(&cluster, port);
    expect_committed(&cluster, lines);

    pause_in_a_transaction(&cluster, &zombie, &mut lines);
    let second = start_worker(&cluster, free_port());
    expect_committed(&cluster, lines);
    zombie.signal(Signal::CONT);
    eventually_slow("the zombie is fenced", || {
        ["ProducerFencedException", "InvalidProducerEpochException"]
            .iter()
            .any(|name| zombie.output().contains(name))
    });
    drop(zombie);

    for topic in ["configs", "offsets", "statuses"] {
        cluster.wait_until_compacted(topic);
    }
    pause_in_a_transaction(&cluster, &second, &mut lines);
    drop(second);
    cluster.servers[1].kill();
    let _third = start_worker(&cluster, free_port());
    append(&cluster, lines..lines + 100);
    expect_committed(&cluster, lines + 100);
    assert!(read(&cluster, "read_uncommitted").len() > lines + 100, "no transaction was aborted");
}
