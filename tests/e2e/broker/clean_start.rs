//! A lone server keeps its leader epochs over a clean stop. It begins new ones if its offsets are uncertain.

use std::fs;

use loggos_harness::brokers::{Brokers, batch_of};
use loggos_harness::wire::{Client, name};
use loggos_harness::{STEADY, Server};
use loggos_protocol::kafka::messages::MetadataRequest;
use loggos_protocol::kafka::messages::metadata_request::MetadataRequestTopic;

use crate::support::directories::copy;

/// A lone server with a record in `t`.
fn lone_server() -> Server {
    let server = Server::start(&[&["--broker-id", "1"], &STEADY[..]].concat());
    Brokers::new(&server.bootstrap()).create("t", 1, 1, &[]);
    produce(&server);
    server
}

fn produce(server: &Server) -> i64 {
    Brokers::new(&server.bootstrap()).produce("t", 0, &batch_of(["record"]))
}

fn leader_epoch(server: &Server) -> i32 {
    let topics = vec![MetadataRequestTopic::default().with_name(Some(name("t")))];
    let response = Client::connect(server).call(12, &MetadataRequest::default().with_topics(Some(topics)));
    response.topics[0].partitions[0].leader_epoch
}

/// Starts the server, and returns the offset and the leader epoch of its next record.
fn restart_and_produce(server: &mut Server) -> (i64, i32) {
    server.restart();
    let offset = produce(server);
    (offset, leader_epoch(server))
}

#[test]
fn clean_stops_keep_the_leader_epoch_and_a_kill_ends_it() {
    let mut server = lone_server();
    for offset in [1, 2] {
        server.stop();
        assert_eq!(restart_and_produce(&mut server), (offset, 0));
    }

    server.kill();
    assert_eq!(restart_and_produce(&mut server), (3, 1));
    server.stop();
    assert_eq!(restart_and_produce(&mut server), (4, 1));
}

#[test]
fn a_restored_server_assigns_its_lost_offsets_in_a_new_epoch() {
    let mut server = lone_server();
    let backup = server.data_dir().with_file_name("backup");
    server.stop();
    copy(server.data_dir(), &backup);
    assert_eq!(restart_and_produce(&mut server), (1, 0));

    server.stop();
    copy(&backup, server.data_dir());
    assert_eq!(restart_and_produce(&mut server), (1, 1));
}

#[test]
fn a_rolled_back_log_directory_that_is_accepted_ends_the_epoch() {
    let mut server = lone_server();
    let logs = server.data_dir().join("broker");
    let backup = server.data_dir().with_file_name("backup");
    server.stop();
    copy(&logs, &backup);
    assert_eq!(restart_and_produce(&mut server), (1, 0));

    server.stop();
    copy(&backup, &logs);
    fs::remove_file(logs.join("age.json")).expect("the remedy for the refusal");
    server.restart();
    assert!(leader_epoch(&server) > 0);
}

#[test]
fn a_wiped_log_directory_ends_the_epoch() {
    let mut server = lone_server();
    server.stop();
    fs::remove_dir_all(server.data_dir().join("broker")).expect("a log directory");

    server.restart();
    assert!(leader_epoch(&server) > 0);
}

#[test]
fn a_suspect_directory_or_a_corrupt_log_ends_the_epoch() {
    for file in ["checkpoint", "t-0/00000000000000000000.log"] {
        let mut server = lone_server();
        server.stop();
        fs::remove_file(server.data_dir().join("broker").join(file)).expect(file);

        server.restart();
        assert!(leader_epoch(&server) > 0, "{file}");
    }
}

#[test]
fn a_deferred_log_that_has_lost_its_segment_reuses_no_offset() {
    let mut server = lone_server();
    Brokers::new(&server.bootstrap()).create("wide", 2000, 1, &[]);
    server.stop();
    fs::remove_file(server.data_dir().join("broker/t-0/00000000000000000000.log")).expect("a segment");

    assert_eq!(restart_and_produce(&mut server), (1, 0));
}

/// A release that knows no `age.json` leaves it as it is.
#[test]
fn the_record_of_an_earlier_stop_keeps_no_epoch() {
    let mut server = lone_server();
    let age = server.data_dir().join("broker/age.json");
    server.stop();
    let earlier = fs::read(&age).expect("an age");
    assert_eq!(restart_and_produce(&mut server), (1, 0));

    server.kill();
    fs::write(&age, earlier).expect("an age");
    assert_eq!(restart_and_produce(&mut server), (2, 1));
}

#[test]
fn a_server_that_has_had_another_broker_keeps_no_epoch() {
    let (mut first, mut second) = Server::pair(&STEADY);
    Client::connect(&first).create("t", &[1], &[]);
    produce(&first);
    second.stop();

    first.stop();
    assert_eq!(restart_and_produce(&mut first), (1, 1));
}
