//! Topics that are deleted while a broker is down, or recreated at once: their data is removed everywhere,
//! and a new topic of the same name starts empty.

use std::path::Path;

use loggos_harness::cluster::Cluster;
use loggos_harness::{Server, binary, eventually, loggos, loggos_ok};
use zookeeper_client::Client;

use crate::support::produce_load::{Plan, ProduceLoad, check, read_numbers};
use crate::support::tree_client::OPEN;

const PARTITIONS: i32 = 3;
const RECORDS: usize = 300;

/// The directories of a topic's replicas on a server's disk.
fn dirs(data_dir: &Path, topic: &str) -> usize {
    let entries = std::fs::read_dir(data_dir.join("broker")).expect("a data directory").flatten();
    let of_topic = |name: &str| name.strip_prefix(topic).is_some_and(|rest| rest.starts_with('-'));
    entries.filter(|entry| of_topic(&entry.file_name().to_string_lossy())).count()
}

fn delete(topic: &str, bootstrap: &str) {
    loggos_ok(&["topic", "delete", topic, "--bootstrap", bootstrap]);
}

fn written(plan: &Plan) -> std::collections::BTreeMap<i32, Vec<u64>> {
    let load = ProduceLoad::start(plan.clone());
    load.wait_for(RECORDS);
    load.end()
}

#[test]
fn a_restarted_broker_removes_topics_that_were_deleted_meanwhile() {
    let mut cluster = Cluster::combined(&[]);
    cluster.create("gone", PARTITIONS);
    cluster.create("again", PARTITIONS);
    written(&Plan::on(&cluster, "gone", PARTITIONS));
    written(&Plan::on(&cluster, "again", PARTITIONS));
    cluster.brokers[0].kill();
    let first = cluster.first.as_ref().expect("it stays").bootstrap();
    delete("gone", &first);
    delete("again", &first);
    eventually("two brokers have nothing of it", || {
        let others = [cluster.first.as_ref().expect("it stays"), &cluster.brokers[1]];
        others.iter().all(|server| dirs(server.data_dir(), "gone") == 0)
    });
    // One of the same name, on the same brokers in the end.
    loggos_ok(&[
        "topic",
        "create",
        "again",
        "--partitions",
        "3",
        "--replication-factor",
        "2",
        "--bootstrap",
        &first,
    ]);
    assert!(dirs(cluster.brokers[0].data_dir(), "gone") > 0, "it was away");
    cluster.brokers[0].restart();
    eventually("who was away has nothing of it either", || dirs(cluster.brokers[0].data_dir(), "gone") == 0);
    loggos_ok(&[
        "topic",
        "reassign",
        "again",
        "--replication-factor",
        "3",
        "--bootstrap",
        &cluster.bootstrap(),
    ]);
    let plan = Plan::on(&cluster, "again", PARTITIONS);
    for partition in 0..PARTITIONS {
        assert!(read_numbers(&plan.bootstrap, "again", partition).is_empty(), "it begins empty");
    }
    let acknowledged = written(&plan);
    eventually("all replicas are in sync", || cluster.in_sync("again") == Some(3));
    // Lose the other two, regardless of which one leads.
    for broker in [0, 1] {
        cluster.brokers[broker].kill();
        cluster.brokers[broker].restart();
        eventually("all replicas are in sync", || cluster.in_sync("again") == Some(3));
        loggos_ok(&["broker", "drain", &(broker + 11).to_string(), "--bootstrap", &cluster.bootstrap()]);
        check(&plan, &acknowledged);
    }
}

#[test]
fn a_topic_that_is_recreated_at_once_keeps_its_new_records() {
    let mut server = Server::start(&[]);
    let bootstrap = server.bootstrap();
    let create = || {
        // The marker of the last deletion may outlast the topic for a moment.
        eventually("it is made", || {
            loggos(&["topic", "create", "anew", "--partitions", "3", "--bootstrap", &bootstrap])
                .status
                .success()
        });
    };
    let plan = Plan {
        bootstrap: bootstrap.clone(),
        topic: "anew".to_owned(),
        partitions: PARTITIONS,
        idempotent: true,
        record_bytes: 100,
    };
    for _ in 0..10 {
        create();
        delete("anew", &bootstrap);
    }
    create();
    let acknowledged = written(&plan);
    assert_eq!(dirs(server.data_dir(), "anew"), PARTITIONS as usize);
    server.kill();
    server.restart();
    check(&plan, &acknowledged);
    assert_eq!(server.stop(), Some(0));
    server.restart();
    check(&plan, &acknowledged);
    delete("anew", &bootstrap);
    eventually("nothing is left", || dirs(server.data_dir(), "anew") == 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_creation_does_not_block_the_name() {
    // A topic of thousands of partitions is created in steps, with the topic's own node last.
    let server = Server::start(&[]);
    let registry = server.addresses().coordinator.expect("a combined server").to_string();
    let client = Client::connect(&registry).await.expect("a session");
    for node in ["", "/partitions", "/partitions/0"] {
        client.create(&format!("/brokers/topics/half{node}"), b"", &OPEN).await.expect("a new node");
    }
    let bootstrap = server.bootstrap();
    loggos_ok(&["topic", "create", "half", "--partitions", "3", "--bootstrap", &bootstrap]);
    let plan = Plan {
        bootstrap,
        topic: "half".to_owned(),
        partitions: PARTITIONS,
        idempotent: true,
        record_bytes: 100,
    };
    let acknowledged = written(&plan);
    check(&plan, &acknowledged);
}

#[test]
fn an_interrupted_deletion_is_completed() {
    // The broker is killed while it deletes, again and again: in the end the topic is whole or gone.
    let mut server = Server::start(&[]);
    for round in 0..5 {
        let bootstrap = server.bootstrap();
        let topic = format!("short{round}");
        eventually("it is made", || {
            let made = loggos(&["topic", "create", &topic, "--partitions", "40", "--bootstrap", &bootstrap]);
            // On a busy machine, a broker that has just started may lose its session after the topic was
            // created.
            made.status.success() || String::from_utf8_lossy(&made.stderr).contains("already exists")
        });
        eventually("its logs exist", || dirs(server.data_dir(), &topic) == 40);
        let mut deleting = std::process::Command::new(binary())
            .args(["topic", "delete", &topic, "--bootstrap", &bootstrap])
            .stdout(std::process::Stdio::null())
            .stderr(std::process::Stdio::null())
            .spawn()
            .expect("the binary starts");
        // Each round kills the server later in the deletion.
        eventually("the deletion is under way", || {
            let has_failed = deleting.try_wait().expect("our own child").is_some_and(|exit| !exit.success());
            has_failed || dirs(server.data_dir(), &topic) <= 40 - round * round
        });
        server.kill();
        let _ = deleting.kill();
        let _ = deleting.wait();
        server.restart();
        let listed = || loggos_ok(&["topic", "list", "--bootstrap", &server.bootstrap()]);
        eventually("it is whole or gone", || {
            let is_there =
                listed().lines().any(|line| line.split_whitespace().next() == Some(topic.as_str()));
            dirs(server.data_dir(), &topic) == if is_there { 40 } else { 0 }
        });
        // It may have been marked for deletion, and disappear just now.
        let _ = loggos(&["topic", "delete", &topic, "--bootstrap", &server.bootstrap()]);
        eventually("it is gone", || dirs(server.data_dir(), &topic) == 0);
    }
}
