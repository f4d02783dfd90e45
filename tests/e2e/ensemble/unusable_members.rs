//! A member that can't go on under its id joins anew, and a lone server never rivals its former ensemble.

use std::fs;

use loggos_harness::{ANY_PORT, Ensemble, Node, eventually, free_address, loggos};

use crate::support::directories::copy;
use crate::support::scratch::Scratch;
use crate::support::tree_client::{Writer, check, connect};

fn await_vote_as(node: &Node, server: u64) {
    eventually("it votes under a new id", || {
        let status = node.status();
        let members = status["members"].as_array().cloned().unwrap_or_default();
        let has_only_voters = members.len() == 3 && members.iter().all(|member| member["role"] == "voter");
        let is_listed = members.iter().any(|member| member["server"] == server);
        status["server"] == server && is_listed && has_only_voters && status["reconfiguring"] == false
    });
    assert!(node.dir.join("coordinator/aside/1/votes").exists());
}

/// The first server has `lost` writes of its own, and the other two have `kept` others.
async fn diverge(lost: usize, kept: usize) {
    let mut ensemble = Ensemble::form(&[]);
    ensemble.wait_for_agreement();
    let backup = ensemble.dir.path().join("backup");
    ensemble.nodes[2].kill();
    ensemble.nodes[1].kill();
    copy(&ensemble.nodes[1].dir, &backup);
    ensemble.nodes[1].start();
    let writer = Writer::start(connect(&ensemble.nodes[0].client).await, "/lost");
    writer.wait_for(lost).await;
    writer.end().await;

    ensemble.nodes[..2].iter_mut().for_each(Node::kill);
    copy(&backup, &ensemble.nodes[1].dir);
    ensemble.nodes[1..].iter_mut().for_each(Node::start);
    let writer = Writer::start(connect(&ensemble.nodes[1].client).await, "/kept");
    writer.wait_for(kept).await;
    let (_client, written) = writer.end().await;

    ensemble.nodes[0].start();
    await_vote_as(&ensemble.nodes[0], 4);
    ensemble.wait_for_agreement();
    check(&ensemble, "/kept", &written).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shorter_diverged_history_is_noticed_when_its_server_attaches() {
    diverge(10, 100).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_longer_diverged_history_is_noticed_when_its_server_attaches() {
    diverge(100, 10).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_copy_and_a_member_without_its_promise_join_anew_once_there_is_a_majority() {
    let mut ensemble = Ensemble::form(&[]);
    let writer = Writer::start(connect(&ensemble.nodes[0].client).await, "/written");
    writer.wait_for(10).await;
    let (_client, written) = writer.end().await;
    ensemble.wait_for_agreement();

    let backup = ensemble.dir.path().join("backup");
    ensemble.nodes[2].kill();
    copy(&ensemble.nodes[2].dir, &backup);
    ensemble.nodes[2].start();
    eventually("it is back", || ensemble.nodes[2].status()["in_sync"] == true);
    ensemble.nodes[2].kill();
    copy(&backup, &ensemble.nodes[2].dir);
    ensemble.nodes[2].start();
    await_vote_as(&ensemble.nodes[2], 4);
    ensemble.wait_for_membership();

    ensemble.nodes[1..].iter_mut().for_each(Node::kill);
    fs::remove_file(ensemble.nodes[1].dir.join("coordinator/promise")).expect("a file");
    ensemble.nodes[1].start();
    eventually("it runs", || ensemble.nodes[1].four_letter("ruok") == "imok");
    eventually("there is no quorum", || ensemble.nodes[0].mode() == "looking");
    assert!(!ensemble.nodes[1].dir.join("coordinator/aside").exists(), "a recovery may need its files");
    ensemble.nodes[2].start();
    await_vote_as(&ensemble.nodes[1], 5);
    ensemble.wait_for_agreement();
    check(&ensemble, "/written", &written).await;
}

#[test]
fn a_copy_from_before_the_growth_leads_nothing_although_nobody_calls_it() {
    let dir = tempfile::tempdir().expect("a directory");
    let start = |name: &str, peer: String, flags: &[String]| {
        let mut node = Node::new(dir.path().join(name), flags, peer);
        node.start();
        eventually("it serves", || node.status()["in_sync"] == true);
        node
    };
    let join = |node: &Node| ["--join".to_owned(), node.peer.clone()];

    let backup = dir.path().join("backup");
    let mut first = start("first", free_address().to_string(), &[]);
    first.stop();
    copy(&first.dir, &backup);
    first.start();

    let others = ["b", "c", "d"].map(|name| start(name, free_address().to_string(), &join(&first)));
    eventually("the spare takes its vote", || {
        loggos(&["coordinator", "replace", "1", "4", "--http", &others[0].http]).status.success()
    });
    first.kill();

    // At another address, so that no link that is left can call it.
    let restored = start("backup", free_address().to_string(), &join(&others[0]));
    assert_eq!(restored.status()["server"], 5);
}

#[test]
fn a_wiped_server_founds_no_second_ensemble_unless_its_callers_lack_its_secret() {
    let scratch = Scratch::new();
    let peer = free_address();
    let common = format!("coordinator --coordinator-listen {ANY_PORT} --http-listen {ANY_PORT} --secure");
    let start = |flags: &str| scratch.start(&format!("{common} --peer-listen {peer} {flags}"));
    scratch.ok("secret new cluster.secret");
    let first = start("--data-dir first --secret cluster.secret");
    let caller = scratch.start(&format!(
        "{common} --peer-listen {ANY_PORT} --data-dir caller --secret cluster.secret --join {peer}"
    ));
    eventually("it has joined", || caller.log().contains("the leader changed"));
    drop(first);

    let named = format!("--peer-advertise {peer}");
    start(&format!("--data-dir named --secret cluster.secret {named}")).ends(2, &["founds no second one"]);
    start("--data-dir wiped --secret cluster.secret").ends(1, &["refuses clients"]);
    start("--data-dir wiped --secret cluster.secret").ends(2, &["refuses clients"]);

    let unrelated = start(&format!("--data-dir unrelated {named}"));
    eventually("a server with another secret serves", || unrelated.log().contains("the coordinator serves"));
}
