//! Two full servers and a witness: whichever is lost, writes go on and no acknowledged write is lost. A
//! witness serves no clients, keeps only what a full server lacks, and no server changes its role by a
//! mistaken flag.

use loggos_harness::{Ensemble, Node, eventually, free_port, loggos, loggos_ok};
use tempfile::TempDir;

use crate::support::tree_client::{Writer, check, connect};

fn peer() -> String {
    format!("127.0.0.1:{}", free_port())
}

fn arguments(words: &[&str]) -> Vec<String> {
    words.iter().map(|&word| word.to_owned()).collect()
}

/// Servers 1 and 2 hold the tree, the third is a witness.
fn two_and_a_witness() -> Ensemble {
    let dir = TempDir::with_prefix("loggos-witness-").expect("a temporary directory");
    let peers = [peer(), peer(), peer()];
    let servers = peers.join(",");
    let node = |at: usize| {
        let mut extra = arguments(&["--servers", &servers]);
        extra.extend((at == 2).then(|| "--witness".to_owned()));
        Node::new(dir.path().join(format!("server{at}")), &extra, peers[at].clone())
    };
    let nodes = vec![node(0), node(1), node(2)];
    let mut cell = Ensemble { nodes, dir };
    cell.nodes.iter_mut().for_each(Node::start);
    cell.wait_for_leader();
    cell
}

fn roles(node: &Node) -> Vec<String> {
    let status = node.status();
    let members = status["members"].as_array().into_iter().flatten();
    members.map(|member| format!("{} {}", member["server"], member["role"].as_str().unwrap_or("?"))).collect()
}

fn votes_kept(node: &Node) -> u64 {
    node.status()["votes_kept"].as_u64().unwrap_or(u64::MAX)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn either_full_server_may_go_while_a_witness_is_there() {
    let mut cell = two_and_a_witness();
    let writer = Writer::start(connect(&cell.addresses()).await, "/small");
    writer.wait_for(100).await;
    eventually("while both hold everything the witness keeps nothing", || votes_kept(&cell.nodes[2]) < 50);
    // First the leader, then the next leader: each is lost while the other is healthy.
    for _ in 0..2 {
        let lost = cell.wait_for_leader();
        cell.nodes[lost].kill();
        writer.wait_for(100).await;
        let kept = votes_kept(&cell.nodes[2]);
        assert!((50..u64::MAX).contains(&kept), "the witness stands in: it keeps {kept} votes");
        cell.nodes[lost].start();
        eventually("the witness has let go what both hold", || votes_kept(&cell.nodes[2]) < 50);
        cell.wait_for_agreement();
    }
    cell.nodes[2].kill();
    writer.wait_for(100).await;
    cell.nodes[2].start();
    eventually("it is a witness again", || cell.nodes[2].status()["mode"] == "witness");
    // What the other full server missed now exists only on the witness and on the server that is killed.
    let follower = 1 - cell.wait_for_leader();
    cell.nodes[follower].kill();
    writer.wait_for(100).await;
    let (_client, written) = writer.end().await;
    cell.nodes[1 - follower].kill();
    cell.nodes[follower].start();
    cell.wait_for_leader();
    check(&cell, "/small", &written).await;
    cell.nodes[1 - follower].start();
    cell.wait_for_agreement();
    check(&cell, "/small", &written).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_witness_shows_what_it_is_and_takes_no_clients() {
    let cell = two_and_a_witness();
    let witness = &cell.nodes[2];
    let client = connect(&cell.addresses()).await;
    let (config, _) = client.get_data("/zookeeper/config").await.expect("the config node");
    let config = String::from_utf8(config).expect("text");
    let line = config.lines().find(|line| line.starts_with("server.3=")).expect("a line for the witness");
    assert!(
        line.starts_with(&format!("server.3={}:", witness.peer)) && line.ends_with(":participant"),
        "{config}"
    );
    assert!(config.contains(&format!(":participant;{}", cell.nodes[0].client)), "{config}");
    eventually("it follows", || witness.status()["mode"] == "witness");
    assert_eq!(roles(witness), ["1 voter", "2 voter", "3 witness"]);
    let address = witness.client.parse().expect("an address");
    let refused = std::net::TcpStream::connect_timeout(&address, std::time::Duration::from_secs(5));
    assert!(refused.is_err(), "nobody listens for clients");
    let status = loggos_ok(&["coordinator", "status", "--http", &witness.http]);
    assert!(status.contains("witness"), "{status}");
    let members = loggos_ok(&["coordinator", "members", "--http", &witness.http]);
    assert!(members.lines().any(|line| line.starts_with("3       witness")), "{members}");
    // Leadership is never transferred to a witness.
    let refused = loggos(&["coordinator", "transfer", "3", "--http", &witness.http]);
    assert_eq!(refused.status.code(), Some(1), "it says so");
    assert!(cell.wait_for_leader() < 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_grows_to_two_and_a_witness_which_may_lose_its_disk() {
    let dir = TempDir::with_prefix("loggos-witness-").expect("a temporary directory");
    let first = Node::new(dir.path().join("server0"), &[], peer());
    let mut cell = Ensemble { nodes: vec![first], dir };
    cell.nodes[0].start();
    eventually("it serves alone", || cell.nodes[0].mode() == "standalone");
    let writer = Writer::start(connect(&cell.nodes[0].client).await, "/growth");
    let join = cell.nodes[0].peer.clone();
    for (at, extra) in [(1, arguments(&["--join", &join])), (2, arguments(&["--join", &join, "--witness"]))] {
        let mut node = Node::new(cell.dir.path().join(format!("server{at}")), &extra, peer());
        node.start();
        cell.nodes.push(node);
    }
    let settled = |cell: &Ensemble, wanted: &[&str]| {
        eventually("the members are as they should be", || roles(&cell.nodes[0]) == wanted);
    };
    eventually("three vote", || {
        let roles = roles(&cell.nodes[0]);
        roles.len() == 3 && roles.iter().filter(|role| role.ends_with("voter")).count() == 2
    });
    writer.wait_for(50).await;
    let old = roles(&cell.nodes[0]).into_iter().find(|role| role.ends_with("witness")).expect("a witness");
    cell.nodes[2].kill();
    cell.nodes[2].lose_disk();
    cell.nodes[2].start();
    let full: Vec<String> = roles(&cell.nodes[0]).into_iter().filter(|role| *role != old).collect();
    settled(&cell, &[&full[0], &full[1], "4 witness"]);
    // The new one counts: with it, the other full server may go.
    eventually("it has heard so", || roles(&cell.nodes[2]).contains(&"4 witness".to_owned()));
    cell.nodes[0].kill();
    let follower = connect(&cell.nodes[1].client).await;
    let second = Writer::start(follower, "/after");
    second.wait_for(50).await;
    let (_client, written) = second.end().await;
    cell.nodes[0].start();
    let (_client, before) = writer.end().await;
    cell.wait_for_agreement();
    check(&cell, "/after", &written).await;
    check(&cell, "/growth", &before).await;
}

#[test]
fn a_witness_is_not_made_by_a_slip() {
    let dir = TempDir::with_prefix("loggos-witness-").expect("a temporary directory");
    let path = |name: &str| dir.path().join(name).display().to_string();
    let port0 = [
        "--http-listen",
        "127.0.0.1:0",
        "--peer-listen",
        "127.0.0.1:0",
        "--coordinator-listen",
        "127.0.0.1:0",
    ];
    let refusal = |words: &[&str], data: &str| {
        let output = loggos(&[words, &["--data-dir", data], &port0].concat());
        assert_eq!(output.status.code(), Some(2), "{words:?}");
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    let said = refusal(&["coordinator", "--witness"], &path("alone"));
    assert!(said.contains("--witness") && said.contains("--servers"), "{said}");
    let said = refusal(&["serve", "--witness"], &path("serve"));
    assert!(said.contains("--witness"), "a broker needs a server that takes clients: {said}");
    // A full server's directory stays one.
    let mut full = Node::new(dir.path().join("full"), &[], peer());
    full.start();
    eventually("it serves alone", || full.mode() == "standalone");
    full.kill();
    let said = refusal(&["coordinator", "--witness"], &path("full"));
    assert!(said.contains("belongs to a full server"), "{said}");
}
