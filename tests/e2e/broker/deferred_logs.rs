//! A start with thousands of logs serves before it has recovered them all.

use std::fs;

use loggos_harness::brokers::{Brokers, batch_of};
use loggos_harness::wire::Client;
use loggos_harness::{STEADY, Server, eventually, http_get, loggos_ok};

const PARTITIONS: i32 = 2000;

fn is_in_sync(server: &Server) -> bool {
    http_get(server.addresses().http, "/readyz/in-sync").0 == 200
}

#[test]
fn a_log_that_cannot_be_recovered_holds_back_no_other_and_is_served_once_it_can() {
    let mut server = Server::start(&STEADY);
    let brokers = Brokers::new(&server.bootstrap());
    brokers.create("wide", PARTITIONS, 1, &[]);
    for partition in [0, 7, PARTITIONS - 1] {
        brokers.produce("wide", partition, &batch_of(["before"]));
    }
    server.stop();
    let (log, away) = (server.data_dir().join("broker/wide-7"), server.data_dir().join("away"));
    fs::rename(&log, &away).expect("a replica's directory");
    fs::write(&log, "not a directory").expect("a file");

    server.restart();
    server.logs(&["can't recover some logs", "wide-7"]);
    assert_eq!(brokers.produce("wide", PARTITIONS - 1, &batch_of(["after"])), 1);
    assert!(!is_in_sync(&server));
    // Its record in the checkpoint outlasts both kinds of stop.
    server.kill();
    server.restart();
    server.stop();
    fs::remove_file(&log).and_then(|()| fs::rename(&away, &log)).expect("the directory returns");
    server.restart();
    eventually("all logs are recovered", || is_in_sync(&server));
    assert_eq!([0, 7, PARTITIONS - 1].map(|partition| brokers.read("wide", partition).len()), [1, 1, 2]);
}

#[test]
fn a_new_topic_waits_for_the_path_of_a_log_that_cannot_be_recovered() {
    let mut server = Server::start(&STEADY);
    let brokers = Brokers::new(&server.bootstrap());
    brokers.create("wide", PARTITIONS, 1, &[]);
    brokers.create("again", 1, 1, &[]);
    brokers.produce("again", 0, &batch_of(["old"]));
    server.stop();
    let log = server.data_dir().join("broker/again-0");
    fs::remove_dir_all(&log).and_then(|()| fs::write(&log, "not a directory")).expect("a file");

    server.restart();
    server.logs(&["can't recover some logs", "again-0"]);
    loggos_ok(&["topic", "delete", "again", "--bootstrap", &server.bootstrap()]);
    std::thread::scope(|scope| {
        scope.spawn(|| brokers.create("again", 1, 1, &[]));
        server.logs(&["an earlier topic of this name", "again-0"]);
        eventually("the probe names the cause", || {
            http_get(server.addresses().http, "/readyz/in-sync").1.contains("1 of the logs")
        });
        fs::remove_file(&log).expect("a file");
    });
    assert_eq!(brokers.produce("again", 0, &batch_of(["new"])), 0);
    server.stop();
    server.restart();
    eventually("all logs are recovered", || is_in_sync(&server));
    assert_eq!(brokers.read("again", 0).len(), 1);
}

#[test]
fn a_deferred_follower_that_lost_a_segment_is_repaired_and_a_deleted_topic_is_set_aside() {
    let (first, mut second) = Server::pair(&STEADY);
    let brokers = Brokers::new(&first.bootstrap());
    for topic in ["kept", "deleted"] {
        Client::connect(&first).create(topic, &[1, 2], &[("min.insync.replicas", "1")]);
        brokers.produce(topic, 0, &batch_of(["record"]));
    }
    brokers.create("wide", PARTITIONS, 2, &[]);
    brokers.produce("wide", PARTITIONS - 1, &batch_of(["record"]));
    second.stop();
    let segment = second.data_dir().join("broker/kept-0/00000000000000000000.log");
    let stored = fs::read(&segment).expect("a segment");
    fs::remove_file(&segment).expect("a segment");
    loggos_ok(&["topic", "delete", "deleted", "--bootstrap", &first.bootstrap()]);

    second.restart();
    second.logs(&["the remaining logs are recovered"]);
    second.logs(&["set aside", "deleted-0"]);
    eventually("it has caught up", || is_in_sync(&second));
    assert_eq!(fs::read(&segment).expect("a segment"), stored);
}
