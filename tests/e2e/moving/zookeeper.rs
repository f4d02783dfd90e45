//! `loggos import zookeeper` on the files of a real ZooKeeper, and ensembles that begin with an imported
//! tree.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use loggos_harness::zookeeper::{self, PEER};
use loggos_harness::{
    ANY_PORT, DEADLINE, Ensemble, Java, Node, Process, child_log, coordinator_command, eventually,
    four_letter, free_address, loggos,
};
use loggos_import::seed;
use tempfile::TempDir;
use zookeeper_client::{Acl, Acls, Client, CreateMode, Error, EventType, Stat};

use crate::support::scratch::Scratch;
use crate::support::tree_client::{OPEN, connect, runtime};

type Nodes = BTreeMap<String, (Vec<u8>, Stat, Vec<Acl>)>;

/// All nodes but the membership.
async fn read_all(client: &Client) -> Nodes {
    let (mut nodes, mut pending) = (Nodes::new(), vec!["/".to_owned()]);
    while let Some(path) = pending.pop() {
        let (data, stat) = client.get_data(&path).await.expect("its data");
        let (acl, _) = client.get_acl(&path).await.expect("its ACL");
        let children = client.list_children(&path).await.expect("its children");
        let children = children.iter().map(|name| format!("{}/{name}", path.trim_end_matches('/')));
        pending.extend(children.filter(|path| path != "/zookeeper/config"));
        nodes.insert(path, (data, stat, acl));
    }
    nodes
}

/// Writes every kind of transaction. The requests of a round are pipelined, so that they overlap snapshots.
async fn write(client: &Client, address: &str) {
    let mode = |mode: CreateMode| mode.with_acls(Acls::anyone_all());
    client.create("/app", b"", &OPEN).await.expect("a parent");
    client
        .create("/app/größe", b"1", &CreateMode::Persistent.with_acls(Acls::creator_all()))
        .await
        .expect("a node");
    client.create("/lock", b"", &mode(CreateMode::Ephemeral)).await.expect("a lock");
    client.create("/ttl", b"", &OPEN.with_ttl(Duration::from_secs(86_400))).await.expect("a TTL node");
    client.create("/container", b"", &mode(CreateMode::Container)).await.expect("a container");
    client.create("/container/child", b"", &OPEN).await.expect("its child");
    for (name, data) in
        [("", ""), ("/zookeeper_limits", "count=9999,bytes=-1"), ("/zookeeper_stats", "count=0,bytes=0")]
    {
        client.create(&format!("/zookeeper/quota/app{name}"), data.as_bytes(), &OPEN).await.expect("a quota");
    }
    for round in 0..12 {
        let visitor = connect(address).await;
        visitor.create("/app/visitor-", b"", &mode(CreateMode::EphemeralSequential)).await.expect("a node");
        drop(visitor);
        let paths: Vec<String> = (0..20).map(|number| format!("/app/{round}-{number}")).collect();
        let creates: Vec<_> = paths.iter().map(|path| client.create(path, path.as_bytes(), &OPEN)).collect();
        let sets: Vec<_> = paths.iter().map(|path| client.set_data(path, b"changed", None)).collect();
        let deletes: Vec<_> = paths[..10].iter().map(|path| client.delete(path, None)).collect();
        futures::future::try_join_all(creates).await.expect("creates");
        futures::future::try_join_all(sets).await.expect("sets");
        futures::future::try_join_all(deletes).await.expect("deletes");
        client.set_acl(&paths[10], &Acls::creator_all(), None).await.expect("an ACL");
        for deleted in [&paths[11], &paths[0]] {
            let mut multi = client.new_multi_writer();
            multi.add_create("/app/item-", b"", &mode(CreateMode::PersistentSequential)).expect("a path");
            multi.add_delete(deleted, None).expect("a path");
            assert_eq!(multi.commit().await.is_ok(), *deleted == paths[11]);
        }
    }
    let deadline = Instant::now() + DEADLINE;
    while client.list_children("/app").await.expect("children").iter().any(|name| name.starts_with("visitor"))
    {
        assert!(Instant::now() < deadline, "the visitors' sessions don't end");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let entries = std::fs::read_dir(dir.join("version-2")).expect("a directory").flatten();
    entries.map(|entry| (entry.path(), std::fs::read(entry.path()).expect("a file"))).collect()
}

fn import(source: &Path, target: &Path, extra: &[&str]) -> (bool, String) {
    let [source, target] = [source, target].map(|path| path.to_str().expect("a path"));
    let output = loggos(&[&["import", "zookeeper", source, "--data-dir", target], extra].concat());
    (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
}

fn wait_until_it_serves(address: SocketAddr) {
    let deadline = Instant::now() + Duration::from_secs(120);
    while !four_letter(address, "srvr").contains("Mode: ") {
        assert!(Instant::now() < deadline, "nothing serves at {address}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Moves a connected client from ZooKeeper, which `stop` ends, to a coordinator at the same address.
fn move_in(compression: &str, stop: impl FnOnce(&mut Process)) {
    let Some(java) = Java::fetched(PEER) else { return };
    let dir = TempDir::with_prefix("loggos-import-").expect("a temporary directory");
    let [source, logs, target] = ["data", "logs", "target"].map(|name| dir.path().join(name));
    let java = java.heap("200m").lean().option("-Dzookeeper.extendedTypesEnabled=true");
    let settings = format!(
        "tickTime=2000\nmaxSessionTimeout=60000\nforceSync=no\nsnapCount=100\npreAllocSize=64\ndataLogDir={}\n\
         snapshot.compression.method={compression}\n",
        logs.display()
    );
    let (address, runtime) = (free_address(), runtime());
    let mut command = zookeeper::command(&java, dir.path(), address.port(), &settings).expect("zoo.cfg");
    let mut original = Process::start(command.stdout(std::process::Stdio::null()).stderr(child_log()));
    wait_until_it_serves(address);
    let connector = Client::connector().with_session_timeout(Duration::from_secs(60));
    let client = runtime.block_on(connector.connect(&address.to_string())).expect("a session");
    let (before, (_, _, watcher)) = runtime.block_on(async {
        client.auth("digest", b"alice:secret").await.expect("an identity");
        write(&client, &address.to_string()).await;
        (read_all(&client).await, client.get_and_watch_data("/app").await.expect("a watch"))
    });

    let with_logs = ["--data-log-dir", logs.to_str().expect("a path")];
    let refuses = |extra: &[&str], why: &str| {
        let (is_imported, message) = import(&source, &target, extra);
        assert!(!is_imported && message.contains(why) && !target.exists(), "{message}");
    };
    refuses(&with_logs, "still running");
    stop(&mut original);
    let originals = [files(&source), files(&logs)];
    assert!(originals[0].len() > 2, "several snapshots were taken");
    refuses(&[], "dataLogDir");
    let (is_imported, message) = import(&source, &target, &with_logs);
    assert!(is_imported && !message.contains("digest"), "{message}");
    assert!(import(&source, &target, &with_logs).1.contains("is not empty"));
    assert!(originals == [files(&source), files(&logs)], "the originals have changed");

    let mut command = coordinator_command(&[], &target, &address.to_string(), ANY_PORT, ANY_PORT);
    let _coordinator = Process::start_watched(command.args(["--unused-check-ms", "100"]));
    wait_until_it_serves(address);
    runtime.block_on(async {
        let deadline = Instant::now() + DEADLINE;
        while let Err(error) = client.sync("/").await {
            assert!(error == Error::ConnectionLoss && Instant::now() < deadline, "{error}");
        }
        assert_eq!(read_all(&client).await, before);
        let sequential = CreateMode::PersistentSequential.with_acls(Acls::anyone_all());
        let (stat, number) = client.create("/app/item-", b"", &sequential).await.expect("a node");
        assert_eq!(number.into_i64(), 1 + 12 * 22);
        assert!(before.values().all(|(_, old, _)| old.mzxid.max(old.pzxid) < stat.czxid));
        let other = connect(&address.to_string()).await;
        assert_eq!(other.get_data("/app/größe").await.err(), Some(Error::NoAuth));
        other.set_data("/app", b"moved", None).await.expect("a write");
        let event = tokio::time::timeout(DEADLINE, watcher.changed()).await.expect("the watch fires");
        assert_eq!(event.event_type, EventType::NodeDataChanged);
        other.delete("/container/child", None).await.expect("a delete");
        drop(client);
        for path in ["/lock", "/container"] {
            while other.check_stat(path).await.expect("a response").is_some() {
                assert!(Instant::now() < deadline + DEADLINE, "{path} stays");
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    });
}

mod with_peers {
    use super::*;

    #[test]
    fn a_client_carries_on_after_zookeeper_is_killed() {
        move_in("", Process::kill);
    }
}

#[test]
#[ignore = "starts two more JVMs; make interop runs it"]
fn interop_compressed_snapshots_of_a_stopped_zookeeper() {
    for compression in ["gz", "snappy"] {
        move_in(compression, |process| assert!(process.stop().code().is_some()));
    }
}

#[test]
fn a_process_that_writes_a_log_stops_the_import_or_a_warning_says_that_none_can_be_seen() {
    let scratch = Scratch::new();
    let source = scratch.path("zookeeper");
    std::fs::create_dir(&source).expect("a directory");
    let _writer = std::fs::File::create(source.join("log.1")).expect("a log");

    let (_, message) = import(&source, &scratch.path("data"), &[]);
    let expected = if loggos_platform::IS_LINUX {
        "ZooKeeper is still running: process"
    } else {
        "warning: can't tell whether ZooKeeper is still running"
    };
    assert!(message.contains(expected), "{message}");
}

/// Three listed servers that are not started yet. Only the last has an imported tree, of several chunks.
fn seeded_ensemble(extra: [&[&str]; 3]) -> Ensemble {
    let dir = TempDir::with_prefix("loggos-seed-").expect("a temporary directory");
    let peers = [(); 3].map(|()| free_address().to_string());
    let list = peers.join(",");
    let node = |at: usize| {
        let flags: Vec<String> =
            ["--servers", &list].iter().chain(extra[at]).map(|&flag| flag.to_owned()).collect();
        Node::new(dir.path().join(format!("server{at}")), &flags, peers[at].clone())
    };
    let nodes: Vec<Node> = (0..3).map(node).collect();
    seed::write_nodes(&nodes[2].dir, [("/imported/node".to_owned(), vec![7; 600_000])], &[]).expect("a seed");
    Ensemble { nodes, dir }
}

/// Checks that every running server has the imported tree, and takes writes.
fn check_tree(ensemble: &Ensemble) {
    ensemble.wait_for_leader();
    for (_, node) in ensemble.running() {
        runtime().block_on(async {
            let client = connect(&node.client).await;
            assert!(client.get_data("/imported/node").await.expect("the node").0 == vec![7; 600_000]);
            client.set_data("/imported", b"written", None).await.expect("a write");
        });
    }
}

#[test]
fn two_empty_servers_wait_for_the_imported_tree_and_then_do_without_its_server() {
    let mut ensemble = seeded_ensemble([&[], &[], &[]]);
    ensemble.nodes.iter_mut().for_each(Node::start);
    eventually("the last server is a member", || !ensemble.nodes[2].mode().is_empty());
    ensemble.nodes[2].kill();
    check_tree(&ensemble);
    ensemble.nodes[0].kill();
    ensemble.nodes[0].start();
    ensemble.nodes[2].lose_disk();
    ensemble.nodes[2].start();
    check_tree(&ensemble);

    let late = ensemble.dir.path().join("late");
    seed::write_nodes(&late, [("/other".to_owned(), Vec::new())], &[]).expect("a seed");
    let peers: Vec<&str> = ensemble.nodes.iter().map(|node| node.peer.as_str()).collect();
    let (list, first, last) = (peers.join(","), peers[0].to_owned(), peers[2].to_owned());
    ensemble.nodes[2].kill();
    for flags in [["--servers", &list], ["--join", &first]] {
        let output =
            coordinator_command(&[], &late, ANY_PORT, &last, ANY_PORT).args(flags).output().expect("it runs");
        assert!(
            !output.status.success() && String::from_utf8_lossy(&output.stderr).contains("imported tree")
        );
    }
}

#[test]
fn a_witness_forms_an_ensemble_with_the_imported_tree() {
    let mut ensemble = seeded_ensemble([&["--witness"], &[], &[]]);
    ensemble.nodes.iter_mut().for_each(Node::start);
    check_tree(&ensemble);
    ensemble.nodes[2].kill();
    check_tree(&ensemble);
}

#[test]
fn a_secured_ensemble_begins_with_the_imported_tree() {
    let scratch = Scratch::new();
    let peers = [(); 3].map(|()| free_address().to_string());
    seed::write_nodes(&scratch.path("1"), [("/imported".to_owned(), b"its data".to_vec())], &[])
        .expect("a seed");
    let servers = [0, 1, 2].map(|at| {
        scratch.start(&format!(
            "coordinator --secure --data-dir {at} --servers {} --peer-listen {} --coordinator-listen {ANY_PORT} \
             --http-listen {ANY_PORT} --bulk-listen {ANY_PORT}",
            peers.join(","),
            peers[at]
        ))
    });
    for (at, server) in servers.iter().enumerate() {
        eventually("it serves", || server.log().contains("clients need TLS and a login"));
        scratch.run(&format!("registry get /imported --data-dir {at}"), 0, &["its data"]);
    }
}
