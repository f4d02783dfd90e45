//! The controller's balancer: brokers come and go under load, and no command moves a replica.

use std::collections::BTreeSet;
use std::process::{Command, Stdio};

use loggos_harness::cluster::{Cluster, brokers};
use loggos_harness::wire::{Client, name};
use loggos_harness::zookeeper::ZooKeeper;
use loggos_harness::{Coordinator, DEADLINE, STEADY, Server, binary, eventually, loggos_ok};
use loggos_protocol::kafka::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use loggos_protocol::kafka::messages::{AlterPartitionReassignmentsRequest, BrokerId};
use loggos_protocol::registry::path;
use loggos_registry::Registry;
use serde_json::Value;

use crate::support::doctor::{Doctor, Kind};
use crate::support::produce_load::{Plan, ProduceLoad, check};

const PARTITIONS: i32 = 8;
const RECORDS_BETWEEN: usize = 200;
const NO_DELAY: [&str; 2] = ["--set", "loggos.balance.delay.ms=0"];
const SHORT_TIMEOUT: [&str; 2] = ["--set", "loggos.balance.broker.timeout.ms=3000"];

fn tool(server: &Server, line: &str) -> String {
    loggos_ok(&format!("{line} --bootstrap {}", server.bootstrap()).split(' ').collect::<Vec<_>>())
}

fn status(server: &Server) -> Value {
    serde_json::from_str(&tool(server, "balance status --json")).expect("JSON")
}

fn join(coordinator: &str, id: &str, settings: &[&str]) -> Server {
    Server::start(&[&["--coordinator", coordinator, "--broker-id", id], settings].concat())
}

fn replica_lists(cluster: &Cluster, topic: &str) -> Vec<Vec<String>> {
    let list = |row: &Vec<String>| row[3].split(',').map(str::to_owned).collect();
    cluster.rows(topic).iter().map(list).collect()
}

/// How many replicas of `topic` a broker has, once each partition has three and all are in sync.
fn settled_replicas(cluster: &Cluster, topic: &str, broker: &str) -> Option<usize> {
    let lists = replica_lists(cluster, topic);
    let is_settled = lists.iter().all(|list| list.len() == 3) && cluster.in_sync(topic) == Some(3);
    is_settled.then(|| lists.iter().flatten().filter(|replica| *replica == broker).count())
}

/// Brokers 11 to 13 get a fourth, and then lose the first, which is the controller.
fn gain_and_lose_a_broker(coordinator: &str) {
    let settings = [NO_DELAY, SHORT_TIMEOUT].concat();
    let mut cluster = Cluster { first: None, brokers: brokers(coordinator, 3, &settings) };
    cluster.create("spread", PARTITIONS);
    Client::connect(&cluster.brokers[0]).create("by-hand", &[11, 12, 13], &[]);
    let plan = Plan::on(&cluster, "spread", PARTITIONS);
    let load = ProduceLoad::start_light(plan.clone());
    load.wait_for(RECORDS_BETWEEN);

    cluster.brokers.push(join(coordinator, "14", &settings));
    eventually("the new broker has its share, and leads", || {
        let has_share = settled_replicas(&cluster, "spread", "14").is_some_and(|count| count >= 5);
        has_share && cluster.leaders("spread").contains("14")
    });
    assert_eq!(replica_lists(&cluster, "by-hand"), [["11", "12", "13"]]);
    load.wait_for(RECORDS_BETWEEN);

    cluster.brokers.remove(0).kill();
    for topic in ["spread", "by-hand"] {
        eventually("the lost replicas are rebuilt", || settled_replicas(&cluster, topic, "11") == Some(0));
    }
    load.wait_for(RECORDS_BETWEEN);
    check(&plan, &load.end());
}

#[test]
fn a_new_broker_gets_its_share_and_a_lost_one_is_replaced() {
    let coordinator = Coordinator::start();
    gain_and_lose_a_broker(&coordinator.address());
}

mod with_peers {
    use super::*;

    #[test]
    fn brokers_on_a_real_zookeeper_are_balanced_too() {
        let Some(zookeeper) = ZooKeeper::start() else { return };
        gain_and_lose_a_broker(&format!("{}/balanced", zookeeper.address()));
    }
}

#[test]
fn a_cluster_that_was_not_founded_with_a_balancer_moves_nothing_until_it_is_told() {
    let mut first = Server::start(&[&["--broker-id", "1"], &NO_DELAY[..], &STEADY].concat());
    let coordinator = first.addresses().coordinator.expect("a combined server").to_string();
    assert_eq!(status(&first)["mode"], "balance");
    tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
        let registry = Registry::connect(&coordinator, DEADLINE).await.expect("a session");
        registry.session().delete(path::BALANCED_BY_DEFAULT).await.expect("the node is deleted");
    });
    assert_eq!(first.stop(), Some(0));
    first.restart();
    tool(&first, "topic create old --partitions 6 --replication-factor 1");

    let others = brokers(&coordinator, 2, &[NO_DELAY, STEADY].concat());
    let cluster = Cluster { first: Some(first), brokers: others };
    let first = cluster.first.as_ref().expect("it was put there");
    eventually("all brokers are known", || status(first)["brokers"]["12"].is_object());
    let before = status(first);
    assert_eq!((&before["mode"], &before["is_off_by_default"]), (&"off".into(), &true.into()), "{before}");
    assert_eq!((&before["due_count"], &before["moving_count"]), (&0.into(), &0.into()), "{before}");
    assert_eq!(replica_lists(&cluster, "old"), [["1"]; 6]);

    tool(first, "balance --execute");
    let holders: BTreeSet<String> = replica_lists(&cluster, "old").into_iter().flatten().collect();
    assert_eq!(holders.len(), 3, "{holders:?}");

    let off = Doctor::of(first).remarks(Kind::BalancerOff);
    off.run("balance mode");
    off.goes();
}

#[test]
fn a_throttle_outlives_its_tool_and_ends_with_its_move() {
    let cluster = Cluster::combined(&[&["--set", "loggos.balance.mode=off"], &STEADY[..]].concat());
    let first = cluster.first.as_ref().expect("a combined server");
    Client::connect(first).create("slow", &[11], &[]);
    let plan = Plan::on(&cluster, "slow", 1);
    let load = ProduceLoad::start(plan.clone());
    load.wait_for(4 * RECORDS_BETWEEN);

    let mut throttled = Command::new(binary())
        .args(["topic", "reassign", "slow", "--brokers", "12", "--throttle", "1"])
        .args(["--bootstrap", &first.bootstrap()])
        .stdout(Stdio::null())
        .spawn()
        .expect("the binary starts");
    eventually("it moves", || replica_lists(&cluster, "slow") == [["12", "11"]]);
    throttled.kill().expect("our own child");
    throttled.wait().expect("it ends");
    load.wait_for(4 * RECORDS_BETWEEN);
    assert_eq!(replica_lists(&cluster, "slow"), [["12", "11"]], "one byte a second takes longer");

    // Kafka's tools know nothing of the throttle. The move after the cancelled one must not inherit it.
    for replicas in [None, Some(vec![BrokerId(12)])] {
        let partition = ReassignablePartition::default().with_replicas(replicas);
        let topic = ReassignableTopic::default().with_name(name("slow")).with_partitions(vec![partition]);
        let request = AlterPartitionReassignmentsRequest::default().with_topics(vec![topic]);
        let response = Client::connect(first).call(0, &request);
        assert_eq!(response.responses[0].partitions[0].error_code, 0);
    }
    eventually("it has moved", || replica_lists(&cluster, "slow") == [["12"]]);
    check(&plan, &load.end());
}
