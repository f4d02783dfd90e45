//! Third-party clients. Each program reads the committed records of `in` up to `last`, and copies them to
//! `out` in three transactions, with an offset for the group `copy`:
//!
//! 1. one that it commits, with the offset after `last`;
//! 2. one that it aborts, with offset 1;
//! 3. one with offset 2 whose commit must fail, because a second producer has taken the transactional id.

use std::path::Path;
use std::process::Command;

use loggos_harness::wire::{Client, text};
use loggos_harness::{eventually, fetched, peer_path, root};
use loggos_protocol::kafka::messages::{GroupId, OffsetFetchRequest};

use super::producer::*;

fn copies_exactly_once(installed: &str, program: &Path, arguments: &[&str]) {
    let Some(_) = fetched(installed) else { return };
    let server = server_with_topic();
    mixed_history(&server);
    let mut client = Client::connect(&server);
    client.create("out", &[1], &[]);
    let output = Command::new(program)
        .args(arguments)
        .arg(server.bootstrap())
        .current_dir(root().join("tests/interop"))
        .env("NODE_PATH", peer_path("node/node_modules"))
        .output()
        .expect("the client starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(consume(&server, "out"), COMMITTED.repeat(3));
    assert_eq!(read_committed(&server, "out"), COMMITTED);
    let request = OffsetFetchRequest::default()
        .with_group_id(GroupId(text("copy")))
        .with_topics(None)
        .with_require_stable(true);
    eventually("only the first offset is committed", || {
        client
            .call(7, &request)
            .topics
            .first()
            .is_some_and(|topic| topic.partitions[0].committed_offset == 11)
    });
}

fn python(client: &str) {
    copies_exactly_once("python", &peer_path("python/bin/python"), &["python/transactions.py", client]);
}

fn go(client: &str) {
    copies_exactly_once("go/transactions", &peer_path("go/transactions"), &[client]);
}

#[test]
fn confluent_kafka_copies_exactly_once() {
    python("confluent");
}

#[test]
fn aiokafka_copies_exactly_once() {
    python("aiokafka");
}

#[test]
fn kafkajs_copies_exactly_once() {
    copies_exactly_once("node/node_modules", Path::new("node"), &["node/transactions.js"]);
}

#[test]
fn sarama_copies_exactly_once() {
    go("sarama");
}

#[test]
fn franz_go_copies_exactly_once() {
    go("franz");
}
