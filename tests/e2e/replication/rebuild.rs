//! `loggos registry rebuild`: servers that have lost their registry serve their records again.

use std::fs;

use loggos_harness::brokers::{Brokers, batch_of};
use loggos_harness::{STEADY, Server, combined, eventually, http_get, loggos, loggos_ok, until};
use tempfile::TempDir;

/// The exit code and all output of the command on a server's data directory.
fn rebuild(server: &Server, arguments: &[&str]) -> (Option<i32>, String) {
    let data_dir = server.data_dir().display().to_string();
    let output = loggos(&[&["registry", "rebuild", "--data-dir", data_dir.as_str()], arguments].concat());
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

#[track_caller]
fn assert_rebuild(server: &Server, arguments: &[&str], code: i32, words: &str) {
    let (found, text) = rebuild(server, arguments);
    assert!(found == Some(code) && text.contains(words), "{found:?}: {text}");
}

fn lose_registry(server: &Server) {
    fs::remove_dir_all(server.data_dir().join("coordinator")).expect("lost");
}

#[test]
fn a_lone_server_serves_its_records_again() {
    let root = TempDir::with_prefix("loggos-rebuild-").expect("a temporary directory");
    let [first, second, journal] = ["a", "b", "j"].map(|name| root.path().join(name).display().to_string());
    let log_dirs = format!("{first},{second}");
    let mut server = Server::start(&["--broker-id", "1", "--log-dirs", &log_dirs, "--journal-dir", &journal]);
    let brokers = Brokers::new(&server.bootstrap());
    let id = brokers.create("t", 2, 1, &[]).id;
    brokers.produce("t", 1, &batch_of(["one", "two"]));

    let execute = ["--log-dirs", log_dirs.as_str(), "--brokers", "1", "--execute"];
    assert_rebuild(&server, &execute, 2, "in use");
    server.stop();
    assert_rebuild(&server, &execute, 1, "still has a registry");

    // An operator learns of the loss from a start that is refused.
    lose_registry(&server);
    server.spawn();
    assert!(!until("the start is refused", || server.has_ended()).success());

    assert_rebuild(
        &server,
        &["--log-dirs", &first, "--brokers", "1", "--execute"],
        1,
        "more log directories",
    );
    assert_rebuild(&server, &["--log-dirs", &log_dirs], 0, "nothing was changed");
    assert!(!server.data_dir().join("coordinator/imported-tree").exists());
    for _ in 0..2 {
        assert_rebuild(&server, &execute, 0, "Gone: ");
    }

    server.restart();
    assert_eq!(brokers.produce("t", 1, &batch_of(["three"])), 2);
    assert_eq!(brokers.read("t", 1).len(), 3);
    assert_eq!(brokers.topic("t").map(|topic| (topic.id, topic.leaders.len())), Some((id, 2)));
    let described = loggos_ok(&["topic", "describe", "t", "--bootstrap", &server.bootstrap()]);
    assert!(described.contains("retention.ms=-1"), "{described}");
}

#[test]
fn of_three_servers_the_one_with_a_shorter_replica_catches_up() {
    let root = TempDir::with_prefix("loggos-rebuild-").expect("a temporary directory");
    let mut servers = combined::cluster(&root, &STEADY);
    let brokers = Brokers::new(&Vec::from_iter(servers.iter().map(Server::bootstrap)).join(","));
    brokers.create("t", 1, 3, &[]);
    brokers.produce("t", 0, &batch_of(["all have this"]));
    servers[0].stop();
    let last = brokers.produce("t", 0, &batch_of(["two have this"]));
    servers[1..].iter_mut().for_each(Server::kill);

    let files = [0, 1, 2].map(|at| root.path().join(format!("{at}.summary")).display().to_string());
    for (server, file) in servers.iter().zip(&files) {
        lose_registry(server);
        assert_rebuild(server, &["--summarize", file], 0, "Wrote");
    }
    assert_rebuild(&servers[0], &["--execute"], 1, "--brokers");
    assert_rebuild(&servers[0], &["--brokers", "3", "--execute"], 1, "only 1 of the 3 brokers");
    let execute = [files[0].as_str(), files[1].as_str(), files[2].as_str(), "--brokers", "3", "--execute"];
    for server in &servers {
        assert_rebuild(server, &execute, 0, "catch up: t-0");
    }

    let logs = Vec::from_iter(servers.iter_mut().map(Server::spawn));
    for (server, log) in servers.iter_mut().zip(logs) {
        server.wait_up(log);
    }
    assert_eq!(brokers.produce("t", 0, &batch_of(["new"])), last + 1);
    assert_eq!(brokers.read("t", 0).len() as i64, last + 2);
    let http = servers[0].addresses().http;
    eventually("the shorter replica is in sync", || http_get(http, "/readyz/in-sync").0 == 200);
}

#[test]
fn a_secured_server_stays_closed_although_its_data_directory_is_lost() {
    let root = TempDir::with_prefix("loggos-rebuild-").expect("a temporary directory");
    let [logs, secret, input] =
        ["logs", "secret", "input"].map(|name| root.path().join(name).display().to_string());
    let mut server = Server::secured(&["--broker-id", "1", "--log-dirs", &logs]);
    let data_dir = server.data_dir().display().to_string();
    fs::write(&input, "private\n").expect("written");
    loggos_ok(&["produce", "t", &input, "--data-dir", &data_dir]);
    server.stop();
    fs::copy(server.secret_file(), &secret).expect("copied");
    fs::remove_dir_all(&data_dir).expect("lost");

    assert_rebuild(&server, &["--log-dirs", &logs], 2, "create it first");
    fs::create_dir(&data_dir).expect("the refused command has not created it");
    assert_rebuild(&server, &["--log-dirs", &logs, "--execute"], 1, "whether the cluster was secured");
    assert_rebuild(
        &server,
        &["--log-dirs", &logs, "--secret", &secret, "--brokers", "1", "--execute"],
        0,
        "stays secured",
    );

    // Not even --secure is given.
    server.restart_with(&["--log-dirs", &logs]);
    let consume = ["consume", "t", "--from", "beginning", "--stop-at-end"];
    assert_eq!(loggos_ok(&[&consume[..], &["--data-dir", &data_dir]].concat()), "private\n");
    let anonymous = loggos(&[&consume[..], &["--bootstrap", &server.bootstrap()]].concat());
    assert!(!anonymous.status.success() && anonymous.stdout.is_empty());
    assert!(loggos_ok(&["acl", "list", "--data-dir", &data_dir]).contains("loggos-rebuild"));
}

mod with_peers {
    use loggos_harness::zookeeper::ZooKeeper;

    use super::*;

    #[test]
    fn a_broker_gets_its_registry_back_on_an_empty_zookeeper() {
        let Some(zookeeper) = ZooKeeper::start() else { return };
        let [old, new] = ["old", "new"].map(|chroot| format!("{}/{chroot}", zookeeper.address));
        let mut server = Server::start(&["--broker-id", "1", "--coordinator", &old]);
        let brokers = Brokers::new(&server.bootstrap());
        brokers.create("t", 1, 1, &[]);
        brokers.produce("t", 0, &batch_of(["record"]));
        server.stop();

        assert_rebuild(&server, &["--execute"], 2, "name its --coordinator");
        assert_rebuild(
            &server,
            &["--coordinator", &old, "--brokers", "1", "--execute"],
            1,
            "in use by a cluster",
        );
        for _ in 0..2 {
            assert_rebuild(&server, &["--coordinator", &new, "--brokers", "1", "--execute"], 0, "is rebuilt");
        }

        server.restart_with(&["--coordinator", &new]);
        assert_eq!(brokers.read("t", 0).len(), 1);
    }
}
