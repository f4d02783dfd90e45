//! A paused broker closes no connection, so the others make Kafka's clients look for the new leaders.

use std::time::Duration;

use loggos_harness::cluster::Cluster;
use loggos_harness::wire::{Client, name, text};
use loggos_harness::{DEADLINE, Server, eventually};
use loggos_protocol::kafka::messages::*;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::producer::{BaseProducer, BaseRecord, DefaultProducerContext, Producer, ThreadedProducer};
use rdkafka::{Offset, TopicPartitionList};

use crate::support::librdkafka;
use crate::support::requests::{create_on, end, write, written};

/// The topics that the surviving broker and the paused one lead.
const TOPICS: [&str; 2] = ["stays", "moves"];
/// FindCoordinator's key types.
const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;

fn client(server: &Server, software: &str) -> Client {
    let mut client = Client::connect(server);
    let request = ApiVersionsRequest::default()
        .with_client_software_name(text(software))
        .with_client_software_version(text("1"));
    assert_eq!(client.call(3, &request).error_code, 0);
    client
}

fn ports_of_11(client: &mut Client) -> Vec<i32> {
    let topic = metadata_request::MetadataRequestTopic::default().with_name(Some(name("stays")));
    let response = client.call(9, &MetadataRequest::default().with_topics(Some(vec![topic])));
    response.brokers.iter().filter(|broker| broker.node_id.0 == 11).map(|broker| broker.port).collect()
}

/// A group id or a transactional id whose coordinator is `broker`.
fn key_coordinated_by(server: &Server, key_type: i8, broker: i32) -> String {
    let mut client = Client::connect(server);
    let found = (0..1_000).map(|number| format!("job-{number}")).find(|key| {
        let request = FindCoordinatorRequest::default().with_key(text(key)).with_key_type(key_type);
        client.call(3, &request).node_id.0 == broker
    });
    found.expect("the broker is a coordinator")
}

#[test]
fn librdkafka_sends_offsets_to_the_new_group_coordinator_without_its_own_timeouts() {
    let cluster = Cluster::combined(&[]);
    let (sleeper, survivor) = (&cluster.brokers[0], &cluster.brokers[1]);
    create_on(survivor, "stays", &[12], "1");
    let mut observer = client(survivor, "librdkafka");
    eventually("the sleeper is live", || !ports_of_11(&mut observer).is_empty());

    let settings = format!(
        "transactional.id={} transaction.timeout.ms=600000 socket.timeout.ms=300000 \
         api.version.request.timeout.ms=300000 socket.connection.setup.timeout.ms=300000",
        key_coordinated_by(survivor, TRANSACTION, 12)
    );
    let producer: ThreadedProducer<DefaultProducerContext> =
        librdkafka::client(&survivor.bootstrap(), &settings);
    producer.init_transactions(DEADLINE).expect("a producer id");
    let consumer = librdkafka::consumer(&survivor.bootstrap(), &key_coordinated_by(survivor, GROUP, 11), "");
    let group = consumer.group_metadata().expect("a group");
    drop(consumer);

    let mut offsets = TopicPartitionList::new();
    offsets.add_partition_offset("stays", 0, Offset::Offset(1)).expect("an offset");
    let transact = || {
        producer.begin_transaction().expect("begun");
        producer.send(BaseRecord::<(), _>::to("stays").payload("v")).expect("queued");
        producer.flush(DEADLINE).expect("acknowledged");
        producer.send_offsets_to_transaction(&offsets, &group, DEADLINE).expect("the offsets are sent");
        producer.commit_transaction(DEADLINE).expect("committed");
    };
    transact();

    sleeper.pause();
    eventually("the paused broker is silent", || ports_of_11(&mut observer).contains(&0));
    transact();
    sleeper.resume();
}

#[test]
fn librdkafka_moves_to_the_new_leader_without_its_own_timeouts() {
    let cluster = Cluster::combined(&["--set", "auto.leader.rebalance.enable=false"]);
    let (sleeper, survivor) = (&cluster.brokers[0], &cluster.brokers[1]);
    create_on(survivor, "stays", &[12], "1");
    create_on(survivor, "moves", &[11, 12], "1");
    eventually("both are in sync", || cluster.in_sync("moves") == Some(2));
    // No timeout or periodic refresh of the client's own may end the wait.
    let mut config = librdkafka::config(&cluster.bootstrap(), "socket.timeout.ms=300000");
    let producer: BaseProducer = config.create().expect("a producer");
    let consumer: BaseConsumer = config.set("group.id", "unused").create().expect("a consumer");
    let mut assignment = TopicPartitionList::new();
    for topic in TOPICS {
        assignment.add_partition_offset(topic, 0, Offset::Beginning).expect("an offset");
    }
    consumer.assign(&assignment).expect("assigned");
    let send = |topic| producer.send(BaseRecord::<(), _>::to(topic).payload("v")).expect("queued");
    let (mut sent, mut consumed) = (0, 0);
    let mut settle = |total| {
        eventually("all is acknowledged and consumed", || {
            producer.poll(Duration::ZERO);
            consumed += std::iter::from_fn(|| consumer.poll(Duration::ZERO)).flatten().count();
            producer.in_flight_count() == 0 && consumed >= total
        });
    };
    TOPICS.into_iter().for_each(send);
    settle(2);

    let [mut stale, mut refreshed, mut java, mut other] =
        ["librdkafka", "librdkafka", "apache-kafka-java", "kafka-python"]
            .map(|software| client(survivor, software));
    let port = i32::from(sleeper.addresses().kafka.port());
    sleeper.pause();
    send("moves");
    eventually("the paused broker is silent", || ports_of_11(&mut refreshed).contains(&0));
    assert_eq!(ports_of_11(&mut refreshed), [0, port], "no client is left with a false address");
    eventually("the record in flight reaches the new leader", || {
        send("stays");
        sent += 1;
        end(survivor, "moves") >= 2
    });
    settle(3 + sent);
    assert_eq!(end(survivor, "stays"), 1 + sent as i64, "the close neither loses nor repeats a record");

    assert!(stale.try_call(9, &write("stays", -1)).is_err(), "its connection is closed");
    assert_eq!(end(survivor, "stays"), 1 + sent as i64, "without an append");
    written(&mut client(survivor, "librdkafka"), "stays", -1);
    written(&mut java, "stays", -1);
    written(&mut other, "stays", -1);
    ports_of_11(&mut refreshed);
    written(&mut refreshed, "stays", -1);
    sleeper.resume();
    eventually("it is listed once again", || ports_of_11(&mut refreshed) == [port]);
}
