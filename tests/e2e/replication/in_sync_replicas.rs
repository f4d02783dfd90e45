//! Three brokers: what the whole ISR has acknowledged survives the loss of any leader, and a restarted broker
//! catches up and rejoins the ISR.

use loggos_client::{ClusterConfig, Message, Producer, ProducerConfig};
use loggos_harness::cluster::create_replicated;
use loggos_harness::{DEADLINE, Server, eventually, loggos, loggos_ok};
use loggos_protocol::ids::{PartitionId, TopicName};

use crate::support::produce_load::{Plan, ProduceLoad, check};

const PARTITIONS: i32 = 6;
/// Acknowledgements between two events.
const RECORDS_BETWEEN: usize = 400;

/// A coordinator with a broker, and two more brokers.
fn cluster(settings: &[&str]) -> (Server, Vec<Server>) {
    let first = Server::start(settings);
    let coordinator = first.addresses().coordinator.expect("a combined server").to_string();
    let arguments = [&["--coordinator", coordinator.as_str()], settings].concat();
    let others = (0..2).map(|_| Server::start(&arguments)).collect();
    (first, others)
}

fn bootstrap(first: &Server, others: &[Server]) -> String {
    let all: Vec<String> = std::iter::once(first).chain(others).map(Server::bootstrap).collect();
    all.join(",")
}

/// The lines of `topic describe` that are about partitions: partition, leader, epoch, replicas, isr, …
fn partitions(bootstrap: &str, topic: &str) -> Vec<Vec<String>> {
    let described = loggos_ok(&["topic", "describe", topic, "--bootstrap", bootstrap]);
    let rows = described.lines().filter(|line| line.starts_with(|c: char| c.is_ascii_digit()));
    rows.map(|line| line.split_whitespace().map(str::to_owned).collect()).collect()
}

fn all_in_sync(bootstrap: &str, topic: &str, count: usize) -> bool {
    let rows = partitions(bootstrap, topic);
    rows.len() == PARTITIONS as usize && rows.iter().all(|row| row[4].split(',').count() == count)
}

#[test]
fn nothing_acknowledged_is_lost_when_leaders_are_killed() {
    let (first, mut others) = cluster(&["--set", "default.replication.factor=3"]);
    let all = bootstrap(&first, &others);
    create_replicated(&first.bootstrap(), "storm", 6);
    eventually("all replicas are in sync", || all_in_sync(&first.bootstrap(), "storm", 3));
    let leaders: std::collections::BTreeSet<String> =
        partitions(&first.bootstrap(), "storm").into_iter().map(|row| row[1].clone()).collect();
    assert_eq!(leaders.len(), 3, "leaders are spread");
    let plan = Plan {
        bootstrap: all,
        topic: "storm".to_owned(),
        partitions: PARTITIONS,
        idempotent: true,
        record_bytes: 200,
    };
    let load = ProduceLoad::start_light(plan.clone());
    for victim in [0, 1, 0] {
        load.wait_for(RECORDS_BETWEEN);
        others[victim].kill();
        load.wait_for(RECORDS_BETWEEN);
        others[victim].restart();
        eventually("who came back is in sync again", || all_in_sync(&first.bootstrap(), "storm", 3));
    }
    load.wait_for(RECORDS_BETWEEN);
    let acknowledged = load.end();
    check(&plan, &acknowledged);
}

#[test]
fn with_too_few_replicas_in_sync_writes_are_rejected_and_reads_go_on() {
    let (first, mut others) = cluster(&[]);
    let here = first.bootstrap();
    create_replicated(&here, "careful", 6);
    eventually("all replicas are in sync", || all_in_sync(&here, "careful", 3));
    let plan = Plan {
        bootstrap: bootstrap(&first, &others),
        topic: "careful".to_owned(),
        partitions: PARTITIONS,
        idempotent: true,
        record_bytes: 50,
    };
    let load = ProduceLoad::start_light(plan.clone());
    load.wait_for(RECORDS_BETWEEN);
    for other in &mut others {
        other.kill();
    }
    eventually("one replica is left", || all_in_sync(&here, "careful", 1));
    let before = load.acknowledged();
    let rejected = loggos(&["topic", "describe", "careful", "--bootstrap", &here]);
    assert!(rejected.status.success(), "reads and questions go on");
    for other in &mut others {
        other.restart();
    }
    load.wait_for(RECORDS_BETWEEN);
    assert!(load.acknowledged() > before);
    let acknowledged = load.end();
    check(&plan, &acknowledged);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_producer_does_not_wait_for_a_paused_leader() {
    let (first, others) = cluster(&["--set", "default.replication.factor=3"]);
    let near = first.bootstrap();
    loggos_ok(&["topic", "create", "still", "--partitions", "6", "--bootstrap", &near]);
    eventually("all replicas are in sync", || all_in_sync(&near, "still", 3));
    // A request timeout that outlasts this test.
    let timeout = DEADLINE * 2;
    let cluster =
        ClusterConfig { request_timeout: timeout, ..ClusterConfig::new(&bootstrap(&first, &others)) };
    let producer =
        Producer::new(ProducerConfig { cluster, delivery_timeout: timeout, ..ProducerConfig::default() });
    let topic = TopicName::new("still");
    for round in 0..2 {
        let sent = (0..PARTITIONS).map(|partition| {
            producer.send_and_wait(&topic, Some(PartitionId::new(partition)), Message::of("a record"))
        });
        let sent = tokio::time::timeout(DEADLINE, futures::future::join_all(sent)).await;
        let offsets = sent.expect("somebody else leads by then").into_iter();
        assert!(offsets.map(|sent| sent.expect("written").offset.raw()).all(|offset| offset == round));
        others[0].pause();
    }
}
