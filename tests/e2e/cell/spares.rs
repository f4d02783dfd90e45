//! Servers that stand by: one in the lost server's zone takes its place, by itself, after `--replace-after-ms`.

use tempfile::TempDir;

use crate::support::cell::{Cell, Node, Writer, check, connect};
use crate::support::process::{eventually, free_port};

fn node(dir: &TempDir, name: &str, zone: &str, peer: &str, where_to: [&str; 2]) -> Node {
    let extra = [where_to[0], where_to[1], "--zone", zone, "--grow-to", "3", "--replace-after-ms", "3000"];
    let extra = extra.map(str::to_owned);
    Node::new(dir.path().join(name), &extra, peer.to_owned())
}

fn role(node: &Node, server: u64) -> String {
    let status = node.status();
    let mut members = status["members"].as_array().into_iter().flatten();
    let member = members.find(|member| member["server"] == server);
    member.map_or_else(|| "gone".to_owned(), |member| member["role"].as_str().unwrap_or("?").to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_spare_of_the_same_zone_takes_a_dead_servers_place() {
    let dir = TempDir::with_prefix("loggos-spares-").expect("a temporary directory");
    let peers: Vec<String> = (0..5).map(|_| format!("127.0.0.1:{}", free_port())).collect();
    let servers = peers[..3].join(",");
    let mut nodes = Vec::new();
    for (at, zone) in ["east", "north", "west"].into_iter().enumerate() {
        nodes.push(node(&dir, zone, zone, &peers[at], ["--servers", &servers]));
    }
    let mut cell = Cell { nodes, dir };
    cell.nodes.iter_mut().for_each(Node::start);
    let leader = cell.wait_for_leader();
    // The first spare stands where nobody will be missed, the second one beside the server that is lost.
    let lost = (leader + 1) % 3;
    let zones = ["east", "north", "west"];
    for (number, zone) in [(4, zones[leader]), (5, zones[lost])] {
        let name = format!("spare{number}");
        let mut spare = node(&cell.dir, &name, zone, &peers[number - 1], ["--join", &peers[leader]]);
        spare.start();
        cell.nodes.push(spare);
        let stands_by = || role(&cell.nodes[leader], number as u64) == "learner";
        eventually("it stands by", stands_by);
    }
    let writer = Writer::start(connect(&cell.nodes[leader].client).await, "/spares");
    writer.wait_for(50).await;
    cell.nodes[lost].kill();
    eventually("the spare of its zone votes", || role(&cell.nodes[leader], 5) == "voter");
    assert_eq!(role(&cell.nodes[leader], 4), "learner", "the other one stands by");
    assert_eq!(role(&cell.nodes[leader], lost as u64 + 1), "gone");
    writer.wait_for(50).await;
    // It counts: of the old ones only the leader is left.
    let other = 3 - leader - lost;
    cell.nodes[other].kill();
    writer.wait_for(50).await;
    let (_client, written) = writer.end().await;
    // The other spare stands in another zone: better than none.
    eventually("the other spare votes too", || role(&cell.nodes[leader], 4) == "voter");
    cell.wait_for_agreement();
    check(&cell, "/spares", &written).await;
}
