//! A deleted value leaves every file of the data directory.

use std::path::Path;

use loggos_harness::Server;
use loggos_harness::wire::{Client, name};
use loggos_protocol::kafka::messages::DeleteRecordsRequest;
use loggos_protocol::kafka::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};

use super::topic::*;

fn is_stored(path: &Path, value: &str) -> bool {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().any(|entry| is_stored(&entry.path(), value)),
        Err(_) => std::fs::read(path).is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains(value)),
    }
}

#[test]
fn compaction_delete_records_and_a_topic_s_deletion_erase_values() {
    let small = ["--set", "loggos.checkpoint.interval.ms=1000", "--set", "loggos.journal.bytes=8388608"];
    let server = Server::start(&[EAGER, small].concat());
    let dir = server.data_dir().join("broker");
    let wait_until_erased = |value| wait_until(value, || !is_stored(&dir, value));
    create(&server, &[]);
    write(&server, "a=deleted-on-request b=compacted-away");
    assert!(is_stored(&dir.join("journal"), "deleted-on-request"));

    let partition = DeleteRecordsPartition::default().with_offset(1);
    let topic = DeleteRecordsTopic::default().with_name(name(TOPIC)).with_partitions(vec![partition]);
    Client::connect(&server)
        .call(2, &DeleteRecordsRequest::default().with_timeout_ms(30_000).with_topics(vec![topic]));
    wait_until_erased("deleted-on-request");
    assert_eq!(read(&server), "1:b=compacted-away");

    write(&server, "c=replaced-soon");
    write(&server, "b= c=deleted-with-its-topic");
    alter(&server, TOPIC, &COMPACT);
    wait_until_erased("compacted-away");
    wait_until_erased("replaced-soon");
    write(&server, "d=in-the-journal-still");
    cli(&server, "topic delete table");
    wait_until_erased("deleted-with-its-topic");
    wait_until_erased("in-the-journal-still");
}
