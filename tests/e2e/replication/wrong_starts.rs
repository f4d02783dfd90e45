//! A server whose registry, log directory or journal is another one than before: it says so, and serves all
//! records once the right one is back.

use std::fs;

use loggos_harness::brokers::{Brokers, batch_of};
use loggos_harness::wire::Client;
use loggos_harness::{Server, eventually, http_get};
use tempfile::TempDir;

use crate::support::directories::copy;
use crate::support::doctor::{Doctor, Kind};

/// The exit code and the log of a start that fails.
fn refusal(server: &mut Server) -> (Option<i32>, String) {
    let log = server.spawn();
    let mut status = None;
    eventually("it exits", || {
        status = server.has_ended();
        status.is_some()
    });
    (status.and_then(|status| status.code()), log.join().expect("its log"))
}

fn records(server: &Server) -> usize {
    Brokers::new(&server.bootstrap()).read("t", 0).len()
}

fn produce(server: &Server) {
    Brokers::new(&server.bootstrap()).produce("t", 0, &batch_of(["record"]));
}

#[test]
fn a_running_broker_joins_no_other_cluster_and_says_why() {
    let (mut first, second) = Server::pair(&[]);
    Client::connect(&first).create("t", &[2], &[]);
    produce(&first);

    let right = first.data_dir().to_owned();
    first.stop();
    first.move_to(&right.with_file_name("other"));
    first.restart();
    eventually("it says why", || http_get(second.addresses().http, "/readyz").1.contains("another cluster"));
    let foreign = Doctor::of(&second).finds(Kind::ForeignRegistry);
    let request = loggos_protocol::kafka::messages::MetadataRequest::default();
    assert_eq!(Client::connect(&first).call(12, &request).brokers.len(), 1);

    first.stop();
    first.move_to(&right);
    first.restart();
    assert_eq!(records(&first), 1);
    foreign.goes();
}

#[test]
fn a_directory_that_has_a_cluster_founds_none() {
    let mut server = Server::start(&[]);
    server.stop();
    fs::remove_dir_all(server.data_dir().join("coordinator")).expect("lost");

    // The second start would find the cluster that the first had founded.
    for _ in 0..2 {
        let (code, log) = refusal(&mut server);
        assert!(code == Some(1) && log.contains("registry is empty"), "{code:?}: {log}");
    }
}

/// A lone server with a record, and these options below a new directory.
fn with_paths(options: &[(&str, &str)]) -> (Server, TempDir) {
    let root = TempDir::with_prefix("loggos-parts-").expect("a temporary directory");
    let arguments = arguments(&root, options);
    let server = Server::start(&Vec::from_iter(arguments.iter().map(String::as_str)));
    Brokers::new(&server.bootstrap()).create("t", 1, 1, &[]);
    produce(&server);
    (server, root)
}

fn arguments(root: &TempDir, options: &[(&str, &str)]) -> Vec<String> {
    let below = |paths: &str| {
        Vec::from_iter(paths.split(',').map(|path| root.path().join(path).display().to_string()))
    };
    options.iter().flat_map(|(option, paths)| [(*option).to_owned(), below(paths).join(",")]).collect()
}

#[test]
fn a_log_directory_that_is_not_mounted_yet_is_worth_another_start() {
    let (mut server, root) = with_paths(&[("--log-dirs", "volume/logs")]);
    server.stop();
    fs::rename(root.path().join("volume"), root.path().join("detached")).expect("detached");
    let (code, log) = refusal(&mut server);
    assert!(code == Some(1) && log.contains("is not mounted"), "{code:?}: {log}");
}

#[test]
fn a_journal_dir_inside_any_log_directory_is_refused_before_a_journal_moves() {
    let (mut server, root) = with_paths(&[("--log-dirs", "slow")]);
    server.stop();
    server.set_arguments(arguments(&root, &[("--log-dirs", "slow,fast"), ("--journal-dir", "fast/journal")]));
    let (code, log) = refusal(&mut server);
    assert!(code == Some(2) && log.contains("must be outside"), "{code:?}: {log}");
    assert!(root.path().join("slow/journal").is_dir());
}

#[test]
fn a_running_broker_sets_aside_what_an_old_registry_lacks_and_takes_it_back() {
    let (mut first, second) = Server::pair(&[]);
    let right = first.data_dir().to_owned();
    let backup = right.with_file_name("backup");
    first.stop();
    copy(&right, &backup);
    first.restart();
    Client::connect(&first).create("t", &[2], &[]);
    produce(&first);

    first.stop();
    first.move_to(&backup);
    first.restart();
    second.logs(&["the registry has gone back"]);
    second.logs(&["set aside", "t-0"]);
    let set_aside = Doctor::of(&first).finds(Kind::StrayRegistryBehind);

    first.stop();
    first.move_to(&right);
    first.restart();
    assert_eq!(records(&first), 1);
    set_aside.goes();
    assert_eq!(fs::read_dir(second.data_dir().join("broker/stray")).expect("a directory").count(), 0);
}

#[test]
fn a_lone_server_refuses_an_older_registry_until_it_is_told_to_go_on() {
    let (mut server, root) = with_paths(&[]);
    let coordinator = server.data_dir().join("coordinator");
    let [old, right] = ["old", "right"].map(|name| root.path().join(name));
    server.stop();
    copy(&coordinator, &old);
    server.restart();
    produce(&server);
    server.stop();
    copy(&coordinator, &right);

    copy(&old, &coordinator);
    let (code, log) = refusal(&mut server);
    assert!(
        code == Some(2) && log.contains("differ in age") && log.contains("is older than"),
        "{code:?}: {log}"
    );

    let age = server.data_dir().join("broker/age.json");
    assert!(log.contains(&format!("remove {}", age.display())), "{log}");
    fs::remove_file(age).expect("the remedy");
    server.restart();
    assert_eq!(records(&server), 2);
}

#[test]
fn a_restored_data_directory_never_replays_the_later_journal() {
    let (mut server, root) = with_paths(&[("--journal-dir", "journal")]);
    let backup = root.path().join("backup");
    server.stop();
    copy(server.data_dir(), &backup);
    server.restart();
    Brokers::new(&server.bootstrap()).delete_records("t", 0, 1);
    server.kill();

    copy(&backup, server.data_dir());
    server.restart();
    assert_eq!(records(&server), 1);
    assert_eq!(fs::read_dir(root.path().join("journal")).expect("a directory").count(), 2);
}

#[test]
fn a_replica_that_is_moved_by_hand_is_adopted() {
    let (mut server, root) = with_paths(&[("--log-dirs", "a,b")]);
    for keeps_both in [true, false] {
        server.stop();
        let [from, to] = if root.path().join("a/t-0").exists() { ["a", "b"] } else { ["b", "a"] };
        fs::rename(root.path().join(from).join("t-0"), root.path().join(to).join("t-0")).expect("moved");

        let listed = if keeps_both { "a,b" } else { to };
        server.set_arguments(arguments(&root, &[("--log-dirs", listed)]));
        server.restart();
        assert_eq!(records(&server), 1);
    }
}

#[test]
fn another_clusters_coordinator_directory_is_refused_before_it_runs() {
    let [mut server, mut other] = [(); 2].map(|()| Server::start(&[]));
    server.stop();
    other.stop();
    copy(&other.data_dir().join("coordinator"), &server.data_dir().join("coordinator"));

    let (code, log) = refusal(&mut server);
    assert!(code == Some(2) && log.contains("belongs to cluster"), "{code:?}: {log}");
    assert!(!log.contains("loggos_coordinator::driver"), "{log}");
}
