//! Another broker finishes the transactions of a lost coordinator.

use loggos_harness::cluster::brokers;
use loggos_harness::wire::{Client, name, text};
use loggos_harness::zookeeper::ZooKeeper;
use loggos_harness::{Server, eventually};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::metadata_request::MetadataRequestTopic;
use loggos_protocol::kafka::messages::{ApiVersionsRequest, FindCoordinatorRequest, MetadataRequest};
use loggos_protocol::registry::transaction::Producer;

use super::raw::{COMMIT, OK, RawProducer, TOPIC, aborted_below, edit_record, init_request, offset};

const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;
const SESSION: [&str; 2] = ["--session-timeout-ms", "4000"];

/// A key that begins with `prefix` and that this server coordinates.
fn key_at(server: &Server, key_type: i8, prefix: &str) -> String {
    let mut client = Client::connect(server);
    let is_here = |key: &String| {
        let found =
            client.call(3, &FindCoordinatorRequest::default().with_key(text(key)).with_key_type(key_type));
        found.port == i32::from(server.addresses().kafka.port())
    };
    (0..1000).map(|n| format!("{prefix}{n}")).find(is_here).expect("keys are spread over the brokers")
}

/// `survivor` is broker 11 and leads the partition. `victim` coordinates the ids and the group.
fn lose_the_coordinator(survivor: &Server, mut victim: Server) {
    Client::connect(survivor).create(TOPIC, &[11], &[]);
    let group = key_at(&victim, GROUP, "g");
    let [mut open, mut done, mut abandoned] = ["open", "done", "abandoned"]
        .map(|prefix| RawProducer::start(&victim, &key_at(&victim, TRANSACTION, prefix)));
    open.produce(survivor);
    let elsewhere = Client::connect(survivor).call(5, &init_request(&open.id, 1000, Producer::NONE));
    assert_eq!(elsewhere.error_code, ErrorCode::NOT_COORDINATOR.raw());
    assert_eq!(open.commit_offset(5, &group, 7), OK);
    done.produce(survivor);
    abandoned.timeout_ms = 4000;
    assert_eq!(abandoned.init(Producer::NONE), OK);
    abandoned.produce(survivor);
    let mut retry = RawProducer::resume(survivor, &done.id, done.producer);
    assert_eq!(done.end(5, COMMIT), OK);
    victim.kill();

    assert_eq!((retry.end(5, COMMIT), retry.producer), (OK, done.producer));
    eventually("the offset is pending", || {
        offset(survivor, &group, true) == Err(ErrorCode::UNSTABLE_OFFSET_COMMIT)
    });
    open.client = Client::connect(survivor);
    assert_eq!((open.end(5, COMMIT), offset(survivor, &group, true)), (OK, Ok(7)));
    assert_eq!(aborted_below(survivor, 6), [2], "nobody has asked about the abandoned transaction");
}

fn pair() -> (Server, Server) {
    let first = Server::start(&[&SESSION[..], &["--broker-id", "11"]].concat());
    let coordinator = first.addresses().coordinator.expect("a combined server").to_string();
    let second =
        Server::start(&[&SESSION[..], &["--broker-id", "12", "--coordinator", &coordinator]].concat());
    (first, second)
}

#[test]
fn transactions_survive_their_coordinator() {
    let (survivor, victim) = pair();
    lose_the_coordinator(&survivor, victim);
}

mod with_peers {
    use super::*;

    #[test]
    fn transactions_survive_their_coordinator_on_zookeeper() {
        let Some(zookeeper) = ZooKeeper::start() else { return };
        let mut brokers = brokers(&zookeeper.address(), 2, &SESSION);
        let victim = brokers.remove(1);
        lose_the_coordinator(&brokers[0], victim);
    }
}

#[test]
fn a_new_coordinator_accepts_the_first_commit_on_an_old_connection() {
    let (survivor, mut victim) = pair();
    let mut old = Client::connect(&survivor);
    old.create(TOPIC, &[11], &[]);
    let mut raw = RawProducer::start(&victim, &key_at(&victim, TRANSACTION, "t"));
    assert_eq!([raw.add(3), raw.end(3, COMMIT), raw.add(3)], [OK; 3]);
    victim.stop();
    let mut observer = RawProducer::resume(&survivor, &raw.id, raw.producer);
    observer.wait_for_state("Ongoing");
    assert_eq!(old.call(1, &raw.end_request(COMMIT)).error_code, 0);
    observer.wait_for_state("CompleteCommit");
}

#[test]
fn a_stopped_broker_stays_in_the_metadata_of_librdkafka_producers_only() {
    let (survivor, mut victim) = pair();
    Client::connect(&survivor).create(TOPIC, &[11, 12], &[]);
    victim.stop();
    let listed = |software: &str, topic: Option<&str>| {
        let mut client = Client::connect(&survivor);
        let versions = ApiVersionsRequest::default()
            .with_client_software_name(text(software))
            .with_client_software_version(text("2"));
        client.call(3, &versions);
        let topics = topic.map(|topic| vec![MetadataRequestTopic::default().with_name(Some(name(topic)))]);
        client.call(9, &MetadataRequest::default().with_topics(topics)).brokers.len()
    };
    eventually("the broker has left", || listed("apache-kafka-java", Some(TOPIC)) == 1);
    assert_eq!(
        [
            listed("librdkafka", Some(TOPIC)),
            listed("confluent-kafka-python", Some(TOPIC)),
            listed("librdkafka", None)
        ],
        [2, 2, 1]
    );
}

#[test]
fn a_restored_server_repeats_no_producer_id() {
    let (mut server, backup) = (super::raw::server(&[]), tempfile::tempdir().unwrap());
    server.stop();
    let copied = std::process::Command::new("cp")
        .arg("-a")
        .arg(server.data_dir().join("."))
        .arg(backup.path())
        .status();
    assert!(copied.unwrap().success());
    server.restart();
    let removed_id = RawProducer::start(&server, "a").producer.id;
    server.stop();
    server.move_to(backup.path());
    server.restart();
    assert!(RawProducer::start(&server, "b").producer.id > removed_id);
}

#[test]
fn an_epoch_that_a_restored_registry_repeats_gets_an_error_for_its_first_batch() {
    let server = super::raw::server(&[]);
    let mut raw = RawProducer::start(&server, "a");
    raw.produce(&server);
    assert_eq!(raw.end(3, COMMIT), OK);
    raw.wait_for_state("CompleteCommit");
    assert_eq!(raw.try_produce(&server), ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER, "it is no duplicate");
}

#[test]
fn a_decision_waits_for_an_offline_partition_through_a_restart() {
    let (mut coordinator, mut leader) = pair();
    Client::connect(&coordinator).create(TOPIC, &[12], &[]);
    let mut raw = RawProducer::start(&coordinator, &key_at(&coordinator, TRANSACTION, "t"));
    raw.produce(&leader);
    leader.stop();
    assert_eq!([raw.commit_offset(5, "g", 7), raw.end(4, COMMIT), raw.end(4, COMMIT)], [OK; 3]);
    assert_eq!(offset(&coordinator, "g", true), Ok(7));
    assert_eq!(raw.add_each(3, &[0], false), [ErrorCode::CONCURRENT_TRANSACTIONS]);
    assert_eq!(
        raw.client.call(5, &init_request(&raw.id, 1000, Producer::NONE)).error_code,
        ErrorCode::CONCURRENT_TRANSACTIONS.raw()
    );
    raw.wait_for_state("PrepareCommit");
    coordinator.kill();
    coordinator.restart();
    leader.restart();
    assert!(aborted_below(&leader, 2).is_empty());
}

#[test]
fn a_pending_offset_of_an_unknown_transaction_is_discarded() {
    let server = super::raw::server(&[]);
    assert_eq!(RawProducer::start(&server, "a").commit_offset(5, "g", 7), OK);
    edit_record(&server, "a", |record| record.replace("ongoing", "empty"));
    assert_eq!(offset(&server, "g", true), Ok(-1));
}
