//! A start with thousands of logs serves before it has recovered them all.

use std::fs;
use std::path::PathBuf;

use loggos_harness::brokers::{Brokers, batch_of};
use loggos_harness::wire::{Client, name};
use loggos_harness::{STEADY, Server, eventually, http_get, loggos_ok};
use loggos_protocol::kafka::messages::MetadataRequest;
use loggos_protocol::kafka::messages::metadata_request::MetadataRequestTopic;

use crate::support::doctor::failed_checks;

const PARTITIONS: i32 = 2000;

fn is_in_sync(server: &Server) -> bool {
    http_get(server.addresses().http, "/readyz/in-sync").0 == 200
}

/// The leader and the offline replicas of a topic's first partition, in this server's Metadata response.
fn leader_and_offline(server: &Server, topic: &str) -> (i32, Vec<i32>) {
    let topics = vec![MetadataRequestTopic::default().with_name(Some(name(topic)))];
    let response = Client::connect(server).call(12, &MetadataRequest::default().with_topics(Some(topics)));
    let partition = &response.topics[0].partitions[0];
    (partition.leader_id.0, partition.offline_replicas.iter().map(|broker| broker.0).collect())
}

/// A stopped broker's replica whose directory is replaced by a file.
struct BrokenLog {
    path: PathBuf,
    moved_to: PathBuf,
}

impl BrokenLog {
    fn new(server: &Server, replica: &str) -> Self {
        let path = server.data_dir().join("broker").join(replica);
        let moved_to = server.data_dir().join(format!("{replica}.moved"));
        fs::rename(&path, &moved_to).expect("a replica's directory");
        fs::write(&path, "not a directory").expect("a file");
        Self { path, moved_to }
    }

    fn restore(self) {
        // A rename can't replace a file by a directory.
        fs::remove_file(&self.path).expect("a file");
        fs::rename(&self.moved_to, &self.path).expect("the directory returns");
    }
}

#[test]
fn a_log_that_stays_deferred_is_offline_unless_it_must_stay_a_candidate() {
    let (mut first, mut second) = Server::pair(&STEADY);
    let brokers = Brokers::new(&first.bootstrap());
    for (topic, replicas) in [("single", &[1][..]), ("copied", &[1, 2])] {
        Client::connect(&first).create(topic, replicas, &[("min.insync.replicas", "2")]);
        brokers.produce(topic, 0, &batch_of(["before"]));
    }
    // Broker 1 gets all of the wide topic, and stays in the ISR of `copied`, where broker 2 is eligible.
    second.stop();
    brokers.create("wide", PARTITIONS, 1, &[]);
    first.stop();
    let single = BrokenLog::new(&first, "single-0");
    let copied = BrokenLog::new(&first, "copied-0");

    // Nobody leads `copied`, and this log may be its only complete one.
    let log = first.spawn();
    eventually("the start is refused", || first.has_ended().is_some());
    assert!(log.join().expect("its log").contains("copied-0"));
    copied.restore();

    first.restart();
    second.restart();
    for server in [&first, &second] {
        eventually("nobody leads", || leader_and_offline(server, "single") == (-1, vec![1]));
    }
    let (_, failed) = failed_checks(&second, "name");
    assert!(failed.iter().any(|check| check == "no_leader"), "{failed:?}");

    single.restore();
    for topic in ["single", "copied"] {
        eventually("the replica is online", || leader_and_offline(&second, topic).1.is_empty());
        assert_eq!(brokers.produce(topic, 0, &batch_of(["after"])), 1);
    }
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
    let broken = BrokenLog::new(&server, "wide-7");

    server.restart();
    server.logs(&["can't recover some logs", "wide-7"]);
    assert_eq!(brokers.produce("wide", PARTITIONS - 1, &batch_of(["after"])), 1);
    assert!(!is_in_sync(&server));
    // Its record in the checkpoint outlasts both kinds of stop.
    server.kill();
    server.restart();
    server.stop();
    broken.restore();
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
    for topic in ["kept", "deleted", "broken"] {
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
    let broken = BrokenLog::new(&second, "broken-0");

    second.restart();
    eventually("the other replica leads", || leader_and_offline(&first, "broken") == (1, vec![2]));
    broken.restore();
    second.logs(&["the remaining logs are recovered"]);
    second.logs(&["set aside", "deleted-0"]);
    eventually("it has caught up", || is_in_sync(&second));
    assert_eq!(fs::read(&segment).expect("a segment"), stored);
}
