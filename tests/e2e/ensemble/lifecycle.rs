//! Three coordinator processes form an ensemble. Whatever happens to one of them, no acknowledged write is
//! lost and no live session expires.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use loggos_harness::{
    DEADLINE, Ensemble, Node, eventually, free_port, http_get, loggos, loggos_ok, python, root,
};
use rustix::process::Signal;
use tempfile::TempDir;
use zookeeper_client::{Acls, CreateMode};

use crate::support::tree_client::{Writer, check, connect};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_acknowledged_write_is_lost_when_leaders_are_killed_and_come_back() {
    let mut ensemble = Ensemble::form(&[]);
    let owner = connect(&ensemble.addresses()).await;
    let ephemeral = CreateMode::Ephemeral.with_acls(Acls::anyone_all());
    owner.create("/mine", b"", &ephemeral).await.expect("a new node");
    let writer = Writer::start(connect(&ensemble.addresses()).await, "/kills");
    writer.wait_for(100).await;
    for _ in 0..3 {
        let leader = ensemble.wait_for_leader();
        ensemble.nodes[leader].kill();
        writer.wait_for(100).await;
        ensemble.nodes[leader].start();
        writer.wait_for(50).await;
    }
    let (_client, written) = writer.end().await;
    eprintln!("{} writes, the longest pause {:?}", written.acknowledged.len(), written.gap);
    ensemble.wait_for_agreement();
    check(&ensemble, "/kills", &written).await;
    assert!(owner.check_stat("/mine").await.expect("the session lives").is_some(), "the session was in time");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paused_leader_is_replaced_and_follows_when_it_resumes() {
    let ensemble = Ensemble::form(&[]);
    let writer = Writer::start(connect(&ensemble.addresses()).await, "/pauses");
    writer.wait_for(100).await;
    for _ in 0..3 {
        let leader = ensemble.wait_for_leader();
        ensemble.nodes[leader].signal(Signal::STOP);
        writer.wait_for(50).await;
        ensemble.nodes[leader].signal(Signal::CONT);
        writer.wait_for(50).await;
    }
    let (_client, written) = writer.end().await;
    eprintln!("{} writes, the longest pause {:?}", written.acknowledged.len(), written.gap);
    ensemble.wait_for_agreement();
    check(&ensemble, "/pauses", &written).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolling_restart_expires_no_session_and_a_restart_of_all_loses_nothing() {
    let mut ensemble = Ensemble::form(&[]);
    let owner = connect(&ensemble.addresses()).await;
    let ephemeral = CreateMode::Ephemeral.with_acls(Acls::anyone_all());
    owner.create("/mine", b"", &ephemeral).await.expect("a new node");
    let writer = Writer::start(connect(&ensemble.addresses()).await, "/rolling");
    writer.wait_for(50).await;
    for at in 0..3 {
        ensemble.nodes[at].stop();
        writer.wait_for(50).await;
        ensemble.nodes[at].start();
        let ensemble = &ensemble;
        eventually("it follows again", || {
            ["leader", "follower"].contains(&ensemble.nodes[at].mode().as_str())
        });
    }
    let (client, written) = writer.end().await;
    eprintln!("{} writes, the longest pause {:?}", written.acknowledged.len(), written.gap);
    check(&ensemble, "/rolling", &written).await;
    assert!(client.check_stat("/mine").await.expect("the session lives").is_some());
    for node in &mut ensemble.nodes {
        node.kill();
    }
    for node in &mut ensemble.nodes {
        node.start();
    }
    ensemble.wait_for_leader();
    check(&ensemble, "/rolling", &written).await;
    assert!(owner.check_stat("/mine").await.expect("the session lives").is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_whose_disk_is_lost_comes_back_as_a_new_one() {
    let mut ensemble = Ensemble::form(&[]);
    let writer = Writer::start(connect(&ensemble.addresses()).await, "/disk");
    writer.wait_for(50).await;
    let lost = (ensemble.wait_for_leader() + 1) % 3;
    ensemble.nodes[lost].kill();
    ensemble.nodes[lost].lose_disk();
    writer.wait_for(50).await;
    ensemble.nodes[lost].start();
    let text = |ensemble: &Ensemble| {
        let leader = ensemble.leader().map(|at| ensemble.nodes[at].client.clone());
        let peer = ensemble.nodes[lost].peer.clone();
        async move {
            let client = connect(&leader?).await;
            let (data, _) = client.get_data("/zookeeper/config").await.ok()?;
            let text = String::from_utf8(data).expect("text");
            text.lines().find(|line| line.contains(&peer)).map(str::to_owned)
        }
    };
    let deadline = Instant::now() + DEADLINE;
    loop {
        let line = text(&ensemble).await.unwrap_or_default();
        if line.starts_with("server.4=") && line.contains(":participant;") {
            break;
        }
        assert!(Instant::now() < deadline, "it is no voter under a new number within {DEADLINE:?}: {line}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    writer.wait_for(50).await;
    ensemble.wait_for_membership();
    // The new voter counts: with it, one of the old ones may go.
    let other =
        (0..3).find(|at| *at != lost && ensemble.nodes[*at].mode() != "leader").expect("another follower");
    ensemble.nodes[other].kill();
    writer.wait_for(50).await;
    let (_client, written) = writer.end().await;
    ensemble.wait_for_agreement();
    check(&ensemble, "/disk", &written).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standalone_server_grows_to_three() {
    let dir = TempDir::with_prefix("loggos-ensemble-").expect("a temporary directory");
    let peer = || format!("127.0.0.1:{}", free_port());
    let first = Node::new(dir.path().join("server0"), &[], peer());
    let mut ensemble = Ensemble { nodes: vec![first], dir };
    ensemble.nodes[0].start();
    let single = &ensemble.nodes[0];
    eventually("it serves alone", || single.mode() == "standalone");
    let writer = Writer::start(connect(&ensemble.addresses()).await, "/growth");
    writer.wait_for(50).await;
    let join = ["--join".to_owned(), ensemble.nodes[0].peer.clone()];
    for at in 1..3 {
        let mut node = Node::new(ensemble.dir.path().join(format!("server{at}")), &join, peer());
        node.start();
        ensemble.nodes.push(node);
    }
    eventually("all three vote", || {
        let modes: Vec<String> = ensemble.nodes.iter().map(Node::mode).collect();
        modes.iter().filter(|mode| *mode == "follower").count() == 2
            && modes.iter().any(|mode| mode == "leader")
    });
    ensemble.wait_for_membership();
    writer.wait_for(50).await;
    let (_client, written) = writer.end().await;
    ensemble.wait_for_agreement();
    check(&ensemble, "/growth", &written).await;
    let leader = ensemble.wait_for_leader();
    ensemble.nodes[leader].kill();
    ensemble.wait_for_leader();
    check(&ensemble, "/growth", &written).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operators_see_the_ensemble_and_change_it() {
    let mut ensemble = Ensemble::form(&[]);
    let leader = ensemble.wait_for_leader();
    let http = ensemble.nodes[leader].http.clone();
    let status = loggos_ok(&["coordinator", "status", "--http", &http]);
    assert!(status.contains("leader") && status.contains(&ensemble.nodes[leader].client), "{status}");
    let other = (leader + 1) % 3;
    let number = (other + 1).to_string();
    // Any server passes the request on to the leader.
    loggos_ok(&["coordinator", "transfer", &number, "--http", &ensemble.nodes[other].http]);
    eventually("the other one leads", || ensemble.nodes[other].mode() == "leader");
    ensemble.join(&[]);
    let peer = ensemble.nodes[3].peer.clone();
    eventually("it stands by", || ensemble.nodes[3].mode() == "observer");
    ensemble.wait_for_membership();
    let line = |http: &str| {
        let members = loggos_ok(&["coordinator", "members", "--http", http]);
        members.lines().find(|line| line.contains(&peer)).map(str::to_owned)
    };
    assert!(line(&http).expect("a member").starts_with("4       learner"));
    let rejected = loggos(&["coordinator", "add", "4", "--http", &http]);
    assert_eq!(rejected.status.code(), Some(1), "four voters survive no more than three do");
    loggos_ok(&["coordinator", "remove", "4", "--http", &http]);
    eventually("it is gone", || line(&http).is_none());
    let (status, body) = http_get(http.parse().expect("an address"), "/commands/voting_view");
    assert!(status == 200 && body.contains(&ensemble.nodes[other].client), "{body}");
    let (status, body) = http_get(http.parse().expect("an address"), "/commands/monitor");
    assert!(status == 200 && body.contains("\"server_state\":\"follower\""), "{body}");
}

mod with_peers {
    use super::*;

    #[test]
    fn kazoo_finds_its_recipes_in_an_ensemble_whose_leader_changes() {
        let Some(interpreter) = python() else { return };
        let ensemble = Ensemble::form(&[]);
        let script = root().join("tests/interop/python/kazoo_recipes.py");
        let mut kazoo = Command::new(interpreter)
            .arg(script)
            .arg(ensemble.addresses())
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .expect("python runs");
        let mut next = 0;
        while kazoo.try_wait().expect("our own child").is_none() {
            std::thread::sleep(Duration::from_secs(1));
            next = next % 3 + 1;
            let http = &ensemble.nodes[0].http;
            // A server that already leads, or that lags, rejects the transfer; the next round tries again.
            let _ = loggos(&["coordinator", "transfer", &next.to_string(), "--http", http]);
        }
        let output = kazoo.wait_with_output().expect("it has ended");
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(printed.trim_end().ends_with("ok"), "kazoo said: {printed}");
    }
}

#[test]
fn an_empty_directory_waits_for_the_others() {
    let dir = TempDir::with_prefix("loggos-ensemble-").expect("a temporary directory");
    let peers: Vec<String> = (0..3).map(|_| format!("127.0.0.1:{}", free_port())).collect();
    let arguments = ["--servers".to_owned(), peers.join(",")];
    let path = |at: usize| -> PathBuf { Path::new(dir.path()).join(format!("server{at}")) };
    let mut nodes: Vec<Node> =
        peers.iter().enumerate().map(|(at, peer)| Node::new(path(at), &arguments, peer.clone())).collect();
    nodes[0].start();
    nodes[2].start();
    std::thread::sleep(Duration::from_millis(1500));
    assert_eq!(nodes[0].mode(), "", "two of three form no cell: the third may have one already");
    nodes[1].start();
    eventually("the ensemble is formed", || nodes.iter().any(|node| node.mode() == "leader"));
}
