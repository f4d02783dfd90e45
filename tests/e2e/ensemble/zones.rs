//! The votes are spread over zones, and `health --can-stop` tells what waiting can't mend.

use loggos_harness::{Ensemble, Node, Server, eventually, free_port, loggos, loggos_ok};
use tempfile::TempDir;

/// The zones of the voters, as `node` sees them.
fn voting_zones(node: &Node) -> Vec<String> {
    let status = node.status();
    let voters =
        status["members"].as_array().into_iter().flatten().filter(|member| member["role"] == "voter");
    voters.map(|voter| voter["zone"].as_str().unwrap_or("?").to_owned()).collect()
}

#[test]
fn a_vote_moves_to_a_third_zone_when_that_gets_a_server() {
    let dir = TempDir::with_prefix("loggos-zones-").expect("a temporary directory");
    let mut ensemble = Ensemble { nodes: Vec::new(), dir };
    let mut start = |zone: &str, expected: &[&str]| {
        let mut flags = ["--zone", zone, "--grow-to", "3"].map(str::to_owned).to_vec();
        if let Some(first) = ensemble.nodes.first() {
            flags.extend(["--join".to_owned(), first.peer.clone()]);
        }

        let dir = ensemble.dir.path().join(format!("server{}", ensemble.nodes.len()));
        let mut node = Node::new(dir, &flags, format!("127.0.0.1:{}", free_port()));
        node.start();
        eventually("it knows the expected voters", || voting_zones(&node) == expected);
        ensemble.nodes.push(node);
    };

    start("east", &["east"]);
    start("east", &["east"]);
    start("north", &["east", "east", "north"]);
    start("west", &["east", "north", "west"]);
    eventually("the former voter is a spare", || ensemble.nodes[1].mode() == "observer");
}

#[test]
fn a_lone_server_can_stop_only_if_the_outage_is_accepted() {
    let server = Server::start(&[]);
    loggos_ok(&["topic", "create", "scratch", "--bootstrap", &server.bootstrap()]);
    let http = server.addresses().http.to_string();
    let can_stop = |flags: &[&str]| {
        loggos(&[&["health", "--can-stop", "--http", &http, "--timeout-ms", "20000"], flags].concat())
    };

    eventually("the flag accepts the quorum and the topic", || {
        let output = can_stop(&["--accept-outage"]);
        let accepted = String::from_utf8_lossy(&output.stdout);
        output.status.success() && accepted.contains("its quorum") && accepted.contains("scratch-0")
    });

    let refusal = can_stop(&[]);
    assert_eq!(refusal.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&refusal.stderr).contains("--accept-outage"));
}
