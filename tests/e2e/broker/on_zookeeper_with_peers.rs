//! The same broker on Debian's ZooKeeper: it works the same on any ensemble.

use loggos_harness::zookeeper::ZooKeeper;
use loggos_harness::{STEADY, Server, loggos, loggos_ok};

use crate::support::produce_load::{Plan, ProduceLoad, check};

#[test]
fn a_broker_runs_on_a_real_zookeeper_as_on_our_own_coordinator() {
    let Some(zookeeper) = ZooKeeper::start() else { return };
    let ensemble = format!("{}/kafka/one", zookeeper.address);
    let mut server = Server::start(&[["--coordinator", &ensemble], STEADY].concat());
    assert_eq!(server.addresses().coordinator, None, "there is none of our own");
    let bootstrap = server.bootstrap();
    loggos_ok(&[
        "topic",
        "create",
        "storm",
        "--partitions",
        "4",
        "--config",
        "retention.ms=100000000",
        "--bootstrap",
        &bootstrap,
    ]);
    let plan = Plan {
        bootstrap: bootstrap.clone(),
        topic: "storm".to_owned(),
        partitions: 4,
        idempotent: true,
        record_bytes: 120,
    };
    let load = ProduceLoad::start(plan.clone());
    for _ in 0..3 {
        load.wait_for(300);
        server.kill();
        server.restart();
    }
    load.wait_for(300);
    let acknowledged = load.end();
    check(&plan, &acknowledged);
    let described = || loggos_ok(&["topic", "describe", "storm", "--bootstrap", &bootstrap]);
    assert!(described().contains("retention.ms=100000000"), "{}", described());
    let epoch = |text: String| -> i32 {
        let row = text.lines().find(|line| line.starts_with('0')).expect("partition 0").to_owned();
        row.split_whitespace().nth(2).and_then(|epoch| epoch.parse().ok()).expect("an epoch")
    };
    assert!(epoch(described()) >= 3, "each incarnation leads in an epoch of its own: {}", described());
    loggos_ok(&["topic", "alter", "storm", "--config", "retention.ms=200000000", "--bootstrap", &bootstrap]);
    assert_eq!(server.stop(), Some(0));
    server.restart();
    assert!(described().contains("retention.ms=200000000"), "{}", described());
    check(&plan, &acknowledged);
    loggos_ok(&["topic", "delete", "storm", "--bootstrap", &bootstrap]);
    assert!(!loggos_ok(&["topic", "list", "--bootstrap", &bootstrap]).contains("storm"));
}

#[test]
fn two_clusters_share_an_ensemble_and_a_foreign_data_directory_is_rejected() {
    let Some(zookeeper) = ZooKeeper::start() else { return };
    let one = format!("{}/one", zookeeper.address);
    let two = format!("{}/two", zookeeper.address);
    let mut first = Server::start(&[["--coordinator", &one], STEADY].concat());
    let second = Server::start(&[["--coordinator", &two], STEADY].concat());
    loggos_ok(&["topic", "create", "mine", "--bootstrap", &first.bootstrap()]);
    assert!(!loggos_ok(&["topic", "list", "--bootstrap", &second.bootstrap()]).contains("mine"));
    assert_eq!(first.stop(), Some(0));
    let dir = first.data_dir().display().to_string();
    let free = ["--listen", "127.0.0.1:0", "--http-listen", "127.0.0.1:0"];
    let output = loggos(&[&["serve", "--data-dir", &dir, "--coordinator", &two], &free[..]].concat());
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    let output = String::from_utf8(output.stderr).expect("text");
    assert!(output.contains("belongs to cluster"), "another cluster's data is not served: {output}");
}
