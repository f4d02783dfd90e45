//! Kafka's tree and log directory, and ZooKeeper's `dataDir`, are refused before anything is written there.

use std::fs;

use loggos_harness::zookeeper::ZooKeeper;
use loggos_harness::{
    Coordinator, Java, Process, Server, child_log, eventually, free_address, loggos, loggos_ok,
};
use zookeeper_client::Client;

use crate::support::scratch::Scratch;
use crate::support::tree_client::{OPEN, connect, runtime};

const PORTS: &str = "--http-listen 127.0.0.1:0 --coordinator-listen 127.0.0.1:0 --peer-listen 127.0.0.1:0";

#[test]
fn directories_of_kafka_and_zookeeper_are_refused_and_stay_unchanged() {
    for (file, command) in [
        ("meta.properties", "loggos import kafka old"),
        ("orders-0/00000000000000000000.log", "loggos migrate"),
        ("version-2/snapshot.1f", "loggos import zookeeper old"),
    ] {
        let dir = Scratch::new();
        let path = dir.path("old").join(file);
        fs::create_dir_all(path.parent().expect("a directory")).expect("writable");
        fs::write(path, "").expect("writable");
        dir.write("server.properties", "listeners=PLAINTEXT://127.0.0.1:0\nlog.dirs=new,old");
        dir.write("zoo.cfg", "dataDir=new\ndataLogDir=old");
        for line in [
            "serve --listen 127.0.0.1:0 --data-dir old",
            "serve --config server.properties",
            "coordinator --data-dir old",
            "coordinator --config zoo.cfg",
            "config check --data-dir old",
        ] {
            dir.run(&format!("{line} {PORTS}"), 2, &[command]);
        }
        assert!(
            fs::read_dir(dir.path("old")).expect("a directory").count() == 1 && !dir.path("new").exists()
        );
    }
}

#[test]
fn a_directory_that_holds_our_data_too_keeps_starting() {
    let mut server = Server::start(&[]);
    assert_eq!(server.stop(), Some(0));
    fs::write(server.data_dir().join("meta.properties"), "").expect("writable");
    server.restart();
    server.logs(&["WARN", "loggos import kafka"]);
}

async fn make_kafkas_nodes(client: &Client, root: &str) {
    for path in ["/feature", "/log_dir_event_notification", "/brokers/ids", "/brokers/topics"] {
        client.mkdir(&format!("{root}{path}"), &OPEN).await.expect("a node");
    }
}

#[test]
fn kafkas_tree_is_refused_and_a_tree_of_ours_that_kafka_has_joined_is_not() {
    let (ensemble, dir, runtime) = (Coordinator::start(), Scratch::new(), runtime());
    let address = ensemble.address();
    let client = runtime.block_on(connect(&address));
    runtime.block_on(make_kafkas_nodes(&client, "/kafka"));
    let nodes = || runtime.block_on(client.count_descendants_number("/kafka")).expect("a count");
    let before = nodes();
    let line = format!("serve --listen 127.0.0.1:0 {PORTS} --coordinator {address}/kafka");
    dir.run(&line, 2, &["Apache Kafka", "loggos import kafka DIR", "loggos migrate"]);
    assert_eq!(nodes(), before);

    let ours = ["--coordinator", &format!("{address}/ours")];
    let mut first = Server::start(&ours);
    runtime.block_on(make_kafkas_nodes(&client, "/ours"));
    assert_eq!(first.stop(), Some(0));
    first.restart();
    let second = Server::start(&ours);
    loggos_ok(&["topic", "create", "t", "--replication-factor", "2", "--bootstrap", &second.bootstrap()]);
}

#[test]
#[ignore = "needs Kafka 3.9: make interop"]
fn apache_kafka_3_9_keeps_its_tree_and_its_directory_while_it_runs_and_after() {
    let Some(zookeeper) = ZooKeeper::start() else { return };
    let (dir, address, tree) =
        (Scratch::new(), free_address().to_string(), format!("{}/kafka", zookeeper.address));
    let logs = dir.path("logs");
    let settings = format!(
        "broker.id=1\nlisteners=PLAINTEXT://{address}\nzookeeper.connect={tree}\nlog.dirs={}\nlog.cleaner.enable=false",
        logs.display()
    );
    dir.write("server.properties", settings);
    let mut java = Java::of("kafka-on-zookeeper").heap("400m").lean().log_level("warn").command();
    java.arg("kafka.Kafka").arg(dir.path("server.properties")).stdout(child_log()).stderr(child_log());
    let mut kafka = Process::start(&mut java);
    eventually("Kafka serves", || loggos(&["topic", "list", "--bootstrap", &address]).status.success());
    let is_refused = || {
        let serve = format!("serve --listen 127.0.0.1:0 {PORTS}");
        dir.run(&format!("{serve} --broker-id 1 --coordinator {tree}"), 2, &["loggos import kafka DIR"]);
        dir.run(
            &format!("{serve} --config server.properties"),
            2,
            &["line 4: log.dirs", "loggos import kafka"],
        );
    };
    is_refused();
    dir.produce(&format!("t --bootstrap {address}"), "x\n");
    kafka.kill();
    is_refused();
    let runtime = runtime();
    let client = runtime.block_on(connect(&tree));
    assert!(runtime.block_on(client.check_stat("/brokers/lives")).expect("a response").is_none());
    assert!(!logs.join("lock").exists());
}
