//! Another broker finishes the transactions of a lost coordinator.

use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::{ApiVersionsRequest, FindCoordinatorRequest};
use loggos_protocol::registry::record::{BrokerRecord, Record};
use loggos_protocol::registry::transaction::Producer;
use loggos_registry::Registry;

use super::raw::{COMMIT, OK, RawProducer, TOPIC, aborted_below, edit_record, init_request, offset};
use crate::support::broker_cluster::brokers;
use crate::support::coordinator::Coordinator;
use crate::support::process::{DEADLINE, Server, eventually};
use crate::support::wire::{Client, text};
use crate::support::zookeeper::ZooKeeper;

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

#[test]
fn transactions_survive_their_coordinator_on_zookeeper() {
    let Some(zookeeper) = ZooKeeper::start() else { return };
    let mut brokers = brokers(&zookeeper.address(), 2, &SESSION);
    let victim = brokers.remove(1);
    lose_the_coordinator(&brokers[0], victim);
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
fn a_pending_offset_of_a_forgotten_transaction_is_discarded() {
    let server = super::raw::server(&[]);
    assert_eq!(RawProducer::start(&server, "a").commit_offset(5, "g", 7), OK);
    edit_record(&server, "a", |record| record.replace("ongoing", "empty"));
    assert_eq!(offset(&server, "g", true), Ok(-1));
}

#[test]
fn transactions_are_off_until_every_broker_supports_them() {
    let coordinator = Coordinator::start();
    let address = coordinator.address();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let registry = runtime.block_on(Registry::connect(&address, DEADLINE)).unwrap();
    let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let old_broker =
        BrokerRecord::plaintext("127.0.0.1", socket.local_addr().unwrap().port(), None, 0).to_bytes();
    for (path, data) in [("/brokers", &[][..]), ("/brokers/ids", &[]), ("/brokers/ids/5", &old_broker)] {
        runtime.block_on(registry.session().create_if_absent(path, data)).unwrap();
    }
    let server = brokers(&address, 1, &SESSION).remove(0);
    let status = || {
        let mut client = Client::connect(&server);
        let request = ApiVersionsRequest::default()
            .with_client_software_name(text("t"))
            .with_client_software_version(text("1"));
        let features = client.call(3, &request).finalized_features;
        let level = features
            .iter()
            .find(|one| one.name.as_str() == "transaction.version")
            .map(|one| one.max_version_level);
        let found =
            client.call(3, &FindCoordinatorRequest::default().with_key(text("a")).with_key_type(TRANSACTION));
        (level, ErrorCode::new(found.error_code))
    };
    assert_eq!(status(), (None, ErrorCode::COORDINATOR_NOT_AVAILABLE));
    runtime.block_on(registry.session().delete("/brokers/ids/5")).unwrap();
    eventually("the feature is finalized", || status() == (Some(2), OK));
}
