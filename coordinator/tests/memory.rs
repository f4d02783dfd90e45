//! The memory per node, measured in a process of its own so that nothing else is counted.

use loggos_coordinator::tree::{
    ConnectionFence, CreateKind, SessionStamp, Tree, TreeCommand, TreeEntry, TreeWrite,
};
use loggos_protocol::zookeeper::Acl;

const NODES: u64 = 200_000;
/// The goal for a node with 100 bytes of data: the data, the node, its path and its entry in a half-full map,
/// each with the allocator's overhead.
const MOST: u64 = 400;

/// Resident bytes of this process.
fn resident() -> u64 {
    let text = std::fs::read_to_string("/proc/self/status").expect("a Linux");
    let line = text.lines().find(|line| line.starts_with("VmRSS:")).expect("a line");
    let kib: u64 = line.split_whitespace().nth(1).and_then(|number| number.parse().ok()).expect("a number");
    kib * 1024
}

#[test]
fn a_node_of_100_bytes_costs_less_than_400() {
    let mut tree = Tree::default();
    let open = TreeCommand::CreateSession { timeout_ms: 1000, password: [1; 16], fence: ConnectionFence(1) };
    let session = tree.apply(&TreeEntry { time_ms: 1, command: open }).session().expect("a session");
    let mut number = 0;
    let mut create = |tree: &mut Tree, path: String, bytes: usize| {
        number += 1;
        let write = TreeWrite::Create {
            path,
            data: Some(vec![b'x'; bytes].into()),
            acl: Acl::open(),
            kind: CreateKind::Persistent,
        };
        let stamp = SessionStamp { fence: ConnectionFence(1), number };
        let command = TreeCommand::Write { session, stamp, ids: vec![], write };
        tree.apply(&TreeEntry { time_ms: 1, command }).outcome.expect("made");
    };
    for parent in 0..NODES / 1000 {
        create(&mut tree, format!("/parent-{parent:05}"), 0);
    }
    let before = resident();
    for node in 0..NODES {
        create(&mut tree, format!("/parent-{:05}/node-{node:07}", node / 1000), 100);
    }
    let each = (resident() - before) / NODES;
    println!("{each} bytes for each of {NODES} nodes with 100 bytes of data");
    assert!(each < MOST, "{each} bytes");
}
