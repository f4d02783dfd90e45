//! A coordinator whose disk is full reuses its files. Once its tree outgrows the reserve it can't vote, steps
//! down, loses nothing, and resumes by itself when there is space. On a loop device, as root.

use loggos_harness::{DEADLINE, Ensemble, Node, Server, eventually, free_port, is_root, loggos_ok};
use tempfile::TempDir;
use zookeeper_client::{Acls, CreateMode, CreateOptions};

use crate::support::disk_image::Image;
use crate::support::tree_client::{Writer, check, connect};

/// Enough for a few journal files.
const IMAGE_MIB: u64 = 160;
/// A value near the limit of a frame, and more of them than fit into the files that are there already.
static VALUE: [u8; 500_000] = [b'x'; 500_000];
const VALUES: usize = 400;
const PERSISTENT: CreateOptions<'static> = CreateMode::Persistent.with_acls(Acls::anyone_all());

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_whose_disk_is_full_steps_down_and_resumes_when_there_is_space() {
    if !is_root() {
        return;
    }
    let Some(image) = Image::new(IMAGE_MIB) else { return };
    let dir = TempDir::with_prefix("loggos-ensemble-").expect("a temporary directory");
    let peers: Vec<String> = (0..3).map(|_| format!("127.0.0.1:{}", free_port())).collect();
    let arguments = ["--servers".to_owned(), peers.join(",")];
    let dirs = [image.path().join("server"), dir.path().join("server1"), dir.path().join("server2")];
    let nodes = dirs.into_iter().zip(peers).map(|(directory, peer)| Node::new(directory, &arguments, peer));
    let mut ensemble = Ensemble { nodes: nodes.collect(), dir };
    ensemble.nodes.iter_mut().for_each(Node::start);
    if ensemble.wait_for_leader() != 0 {
        loggos_ok(&["coordinator", "transfer", "1", "--http", &ensemble.nodes[0].http]);
    }
    eventually("it leads", || ensemble.nodes[0].mode() == "leader");
    let others = format!("{},{}", ensemble.nodes[1].client, ensemble.nodes[2].client);
    let writer = Writer::start(connect(&others).await, "/full");
    writer.wait_for(50).await;
    image.fill();
    let client = connect(&others).await;
    let mut left = VALUES;
    while left > 0 && ensemble.nodes[0].mode() == "leader" {
        let created = client.create(&format!("/large-{left}"), &VALUE, &PERSISTENT).await;
        created.expect("a follower keeps its clients over a fail-over");
        left -= 1;
    }
    assert!(left > 0, "who can't write can't lead");
    writer.wait_for(50).await;
    image.free();
    writer.wait_for(50).await;
    let (_client, written) = writer.end().await;
    eprintln!("{} writes, the longest pause {:?}", written.acknowledged.len(), written.gap);
    // A debug build takes many seconds to hash them.
    for large in left + 1..=VALUES {
        client.delete(&format!("/large-{large}"), None).await.expect("deleted");
    }
    ensemble.wait_for_agreement();
    check(&ensemble, "/full", &written).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_takes_more_votes_than_its_reserve_holds() {
    let Some(image) = Image::new(IMAGE_MIB) else { return };
    let mut server = Server::start_in(&image.path().join("data"), &[]);
    let address = server.addresses().coordinator.expect("a coordinator").to_string();
    let client = connect(&address).await;
    client.create("/value", &[], &PERSISTENT).await.expect("created");

    image.fill();
    let writes = 600;
    for _ in 0..writes {
        let written =
            tokio::time::timeout(DEADLINE, client.set_data("/value", &VALUE[..100_000], None)).await;
        written.expect("the ledger doesn't wait for space").expect("written");
    }

    server.kill();
    image.fill();
    server.restart();
    let (_, stat) = connect(&address).await.get_data("/value").await.expect("it is there");
    assert_eq!(stat.version, writes);
}
