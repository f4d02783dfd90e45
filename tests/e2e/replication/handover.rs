//! Planned handovers keep the records that the leader has acknowledged alone.

use std::time::Instant;

use loggos_harness::cluster::Cluster;
use loggos_harness::wire::{Client, name};
use loggos_harness::{DEADLINE, STEADY, Server, eventually};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use loggos_protocol::kafka::messages::elect_leaders_request::TopicPartitions;
use loggos_protocol::kafka::messages::{AlterPartitionReassignmentsRequest, BrokerId, ElectLeadersRequest};

use crate::support::requests::{code, create_on, end, write, written};

const TOPIC: &str = "handed";

/// A cluster whose topic is on these brokers, with one committed record.
fn start(replicas: &[i32]) -> Cluster {
    let cluster = Cluster::combined(&[STEADY, ["--set", "loggos.balance.mode=off"]].concat());
    eventually("all brokers are known", || {
        let request = loggos_protocol::kafka::messages::MetadataRequest::default();
        Client::connect(first(&cluster)).call(9, &request).brokers.len() == 3
    });
    create_on(first(&cluster), TOPIC, replicas, "1");
    written(&mut Client::connect(&cluster.brokers[0]), TOPIC, -1);
    eventually("all are in sync", || cluster.in_sync(TOPIC) == Some(replicas.len()));
    cluster
}

fn first(cluster: &Cluster) -> &Server {
    cluster.first.as_ref().expect("the coordinator's own")
}

fn reassign(cluster: &Cluster, replicas: &[i32]) {
    let replicas = replicas.iter().copied().map(BrokerId).collect();
    let partition = ReassignablePartition::default().with_replicas(Some(replicas));
    let topic = ReassignableTopic::default().with_name(name(TOPIC)).with_partitions(vec![partition]);
    let request = AlterPartitionReassignmentsRequest::default().with_topics(vec![topic]);
    let response = Client::connect(first(cluster)).call(0, &request);
    assert_eq!(response.responses[0].partitions[0].error_code, 0, "{response:?}");
}

fn elect_preferred(cluster: &Cluster, timeout_ms: i32) -> ErrorCode {
    let requested = TopicPartitions::default().with_topic(name(TOPIC)).with_partitions(vec![0]);
    let request = ElectLeadersRequest::default()
        .with_topic_partitions(Some(vec![requested]))
        .with_timeout_ms(timeout_ms);
    let response = Client::connect(first(cluster)).call(2, &request);
    ErrorCode::new(response.replica_election_results[0].partition_result[0].error_code)
}

#[test]
fn a_preferred_election_waits_until_the_successor_has_what_the_leader_acknowledged_alone() {
    let cluster = start(&[11, 12]);
    reassign(&cluster, &[12, 11]);
    cluster.brokers[1].pause();
    written(&mut Client::connect(&cluster.brokers[0]), TOPIC, 1);

    assert_eq!(elect_preferred(&cluster, 300), ErrorCode::REQUEST_TIMED_OUT);
    assert_eq!(cluster.rows(TOPIC)[0][1], "11");

    cluster.brokers[1].resume();
    eventually("the successor leads", || cluster.rows(TOPIC)[0][1] == "12");
    eventually("it has both records", || end(&cluster.brokers[1], TOPIC) == 2);

    reassign(&cluster, &[11, 12]);
    assert_eq!(elect_preferred(&cluster, 30_000), ErrorCode::NONE);
    assert_eq!(cluster.rows(TOPIC)[0][1], "11", "the response follows the election");
}

#[test]
fn a_sole_replica_moves_with_every_record_that_it_has_acknowledged() {
    let cluster = start(&[11]);
    let mut producer = Client::connect(&cluster.brokers[0]);
    reassign(&cluster, &[12]);

    let deadline = Instant::now() + DEADLINE;
    let mut acknowledged = 1;
    while code(&producer.call(9, &write(TOPIC, 1))) == ErrorCode::NONE {
        acknowledged += 1;
        assert!(Instant::now() < deadline, "the leader never hands over");
    }

    eventually("it has moved", || cluster.rows(TOPIC)[0][3] == "12");
    eventually("every acknowledged record is there", || end(&cluster.brokers[1], TOPIC) >= acknowledged);
}
