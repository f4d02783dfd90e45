//! The console of a cluster: moves and elections, and every page while a broker is down.

use std::time::Instant;

use loggos_harness::wire::{Client, name};
use loggos_harness::{STEADY, Server, combined, eventually, free_port, loggos};
use loggos_protocol::kafka::messages::AlterPartitionReassignmentsRequest;
use loggos_protocol::kafka::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use serde_json::{Value, json};

use super::fixture::{Api, QUICK, column, standalone, start};
use super::traffic::fill;
use crate::support::doctor::Kind;

const PAGES: [&str; 11] = [
    "now",
    "topics",
    "topics/lone",
    "topics/lone/records",
    "topics/lone/configs",
    "topics/safe/records/0/1",
    "groups",
    "brokers",
    "cell",
    "cell/tree",
    "clients",
];

fn visit_all(api: &Api, situation: &str) {
    for page in PAGES {
        let began = Instant::now();
        api.wait_text(&format!("/ui/{page}"), |html| html.ends_with("</html>"));
        eprintln!("{situation}: {page} took {:?}", began.elapsed());
    }
}

#[test]
fn every_page_says_what_is_missing_when_one_of_three_servers_is_lost() {
    let dir = tempfile::tempdir().unwrap();
    let mut servers = combined::cluster(&dir, &[QUICK, ["--session-timeout-ms", "4000"]].concat());
    let api = Api::of(&servers[0]);
    let brokers =
        api.wait("brokers", |model| column(&model["brokers"], "responds") == json!([true, true, true]));
    let is_victim = |broker: &&Value| broker["address"] == servers[2].bootstrap();
    let victim = brokers["brokers"].as_array().unwrap().iter().find(is_victim).unwrap()["broker"].clone();
    api.topic("safe", 3, 5);
    api.post("topics", json!({ "name": "lone", "partitions": 3, "replication_factor": 1, "configs": "min.insync.replicas=1" }));
    api.commit("readers", "safe", 2);
    api.wait("topics/lone", |topic| topic["missing"] == json!([]));
    api.post("groups/readers/offsets", json!({ "topic": "lone", "to": "earliest" }));
    let own = api.get("cell")["status"]["server"].clone();
    eventually("the first server leads", || {
        api.request("/api/cell/transfer", Some(json!({ "servers": own })));
        api.get("cell")["status"]["leader"] == own
    });

    servers[2].pause();
    let began = Instant::now();
    assert_ne!(api.get("now")["missing"], json!([]));
    eprintln!("paused: now took {:?}", began.elapsed());
    servers[2].kill();
    visit_all(&api, "just killed");
    let cause = format!("broker {victim} held its only replica and is down");
    api.finding("now", Kind::NoLeader, &cause);
    api.finding("now", Kind::UnderReplicated, "safe-0, safe-1, safe-2");
    api.finding("groups/readers", Kind::NoLeader, &cause);
    visit_all(&api, "deregistered");
    api.wait("topics/lone", |topic| {
        column(&topic["partitions"], "next").to_string().matches("null").count() == 1
    });
    api.wait_text("/metrics/kafka", |text| {
        text.contains(r#"lag_sum{consumergroup="readers",topic="safe"} 3"#)
    });
    assert_eq!(api.request("/api/topics/lone/records?format=csv", None).0, 503);

    api.wait_text("/metrics", |text| {
        text.contains("loggos_brokers_expected 3\n") && text.contains("loggos_brokers_live 2\n")
    });

    servers[2].restart();
    api.wait("groups/readers", |group| group["lag"] == 3);
    api.wait("clients", |page| page["clients"].as_array().unwrap().last().unwrap()["user"] == "Server");

    servers[1..].iter_mut().for_each(|server| server.kill());
    a_lost_quorum_comes_first(&servers[0]);
}

fn a_lost_quorum_comes_first(survivor: &Server) {
    let api = Api::of(survivor);
    let now = api.wait("now", |now| now["findings"][0]["reason"] == "no_quorum");
    assert!(now["findings"][0]["sentence"].to_string().contains("Writes have stopped"), "{now}");
    assert!(
        now["groups"].is_null() && now["rates"].is_null() && api.get("groups")["total"].is_null(),
        "{now}"
    );
    let doctor = loggos(&["doctor", "--json", "--bootstrap", &api.bootstrap]);
    let checks: Value = serde_json::from_slice(&doctor.stdout).expect("JSON");
    assert_eq!((doctor.status.code(), &checks[0]["name"]), (Some(2), &json!("no_quorum")));
    let metrics = api.wait_text("/metrics", |text| text.contains("loggos_broker_quorum 0"));
    assert!(!metrics.contains("state=\"no_leader\"") && !metrics.contains("NaN"), "{metrics}");
    assert!(!api.text("/metrics/kafka").contains("under_replicated"));
}

#[test]
fn replicas_and_leaders_are_moved_and_an_unclean_election_is_confirmed() {
    let (first, mut second) = Server::pair(&STEADY);
    let api = Api::of(&first);
    let wait_for =
        |field: &str, value: Value| api.wait("topics/t", |topic| topic["partitions"][0][field] == value);
    let coordinator = first.addresses().coordinator.unwrap().to_string();
    let mut third =
        Server::start(&[&["--broker-id", "3", "--coordinator", &coordinator], &STEADY[..]].concat());
    Client::connect(&first).create("t", &[1], &[]);
    fill(&api.producer(&[]), "t", 0..3);
    api.post("brokers/1/drain", json!({ "replicas": true }));
    wait_for("replicas", json!([2]));
    api.post("topics/t/reassign", json!({ "brokers": "2,3", "replication_factor": 2 }));
    wait_for("isr", json!([2, 3]));
    api.post("brokers/2/drain", json!({}));
    wait_for("leader", json!(3));

    third.stop();
    wait_for("isr", json!([2]));
    second.stop();
    third.restart();
    assert_eq!(
        api.finding("now", Kind::NoLeader, "only in-sync replica")["fixes"][0]["fix"],
        "elect_unclean"
    );
    api.expect_status(409, "topics/t/elect-unclean", json!({}));
    api.post("topics/t/elect-unclean", json!({ "confirm": "t" }));
    wait_for("leader", json!(3));
}

#[test]
fn a_move_shows_what_is_left_to_copy() {
    let (first, second) = Server::pair(&["--session-timeout-ms", "60000"]);
    let api = Api::of(&first);
    api.wait("brokers", |model| column(&model["brokers"], "responds") == json!([true, true]));
    let mut client = Client::connect(&first);
    client.create("t", &[1], &[]);
    fill(&api.producer(&[]), "t", 0..3);
    second.pause();
    let partition = ReassignablePartition::default().with_replicas(Some(vec![1.into(), 2.into()]));
    let topic = ReassignableTopic::default().with_name(name("t")).with_partitions(vec![partition]);
    client.call(0, &AlterPartitionReassignmentsRequest::default().with_topics(vec![topic]));
    api.wait("brokers", |model| model["moves"]["missing_bytes"].as_i64() > Some(0));
    api.wait_text("/ui/brokers", |html| html.contains("Moving 1 partition"));
    second.resume();
    api.wait("brokers", |model| model["moves"].is_null());
}

#[test]
fn it_works_where_the_advertised_address_is_a_mapped_port() {
    let outside = format!("127.0.0.1:{}", free_port());
    let (_server, api) = start(&["--advertise", &outside]);
    api.post("topics", json!({ "name": "t" }));
    api.post("topics/t/records", json!({ "value": "hello" }));
    assert_eq!(api.text("/api/topics/t/records/0/0/value"), "hello");
    assert_eq!(api.get("brokers")["brokers"][0]["address"], outside);
}

#[test]
fn the_standalone_console_has_the_brokers_facts() {
    let (server, _) = start(&["--console", "off"]);
    let (_console, api) = standalone(server.bootstrap());
    api.topic("t", 1, 3);
    api.commit("g", "t", 1);
    api.finding("now", Kind::NoMembers, "2 records waiting");
    api.wait("groups/g", |group| group["history"]["lag"] != json!([]));

    // A standby's group gets a stall time of its own.
    let line = format!("group configure g loggos.group.stall.ms=3600000 --bootstrap {}", server.bootstrap());
    loggos_harness::loggos_ok(&Vec::from_iter(line.split(' ')));
    api.wait("groups/g", |group| group["findings"] == json!([]));
}
