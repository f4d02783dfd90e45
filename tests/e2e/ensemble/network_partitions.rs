//! Three coordinators in network namespaces, with symmetric and one-way partitions between them. Needs root.

use loggos_harness::{Ensemble, eventually};

use crate::support::network::Network;
use crate::support::tree_client::{Writer, check, connect};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_is_cut_off_gives_way_and_follows_when_it_is_back() {
    let Some(network) = Network::make(1, 3) else { return };
    let cell = Ensemble::form_in(&network.hosts, &network.namespaces);
    let writer = Writer::start(connect(&cell.addresses()).await, "/cut-off");
    writer.wait_for(50).await;
    // First both directions are blocked, then only its incoming traffic, then only its outgoing traffic.
    for (speaks, hears) in [(false, false), (true, false), (false, true)] {
        let leader = cell.wait_for_leader();
        for other in (0..3).filter(|other| *other != leader) {
            if !hears {
                network.cut(other, leader);
            }
            if !speaks {
                network.cut(leader, other);
            }
        }
        eventually("another one leads", || {
            (0..3).any(|at| at != leader && cell.nodes[at].mode() == "leader")
        });
        writer.wait_for(50).await;
        network.mend();
        eventually("it follows", || cell.nodes[leader].mode() == "follower");
        writer.wait_for(50).await;
    }
    let (_client, written) = writer.end().await;
    eprintln!("{} writes, the longest pause {:?}", written.acknowledged.len(), written.gap);
    cell.wait_for_agreement();
    check(&cell, "/cut-off", &written).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_hears_nobody_disturbs_nobody() {
    let Some(network) = Network::make(2, 3) else { return };
    let cell = Ensemble::form_in(&network.hosts, &network.namespaces);
    let leader = cell.wait_for_leader();
    let deaf = (leader + 1) % 3;
    let writer = Writer::start(connect(&cell.nodes[leader].client).await, "/deaf");
    writer.wait_for(50).await;
    (0..3).filter(|other| *other != deaf).for_each(|other| network.cut(other, deaf));
    eventually("it knows no leader", || cell.nodes[deaf].mode() == "looking");
    writer.wait_for(200).await;
    assert_eq!(cell.nodes[leader].mode(), "leader", "it is heard, and asks in vain");
    network.mend();
    eventually("it follows", || cell.nodes[deaf].mode() == "follower");
    assert_eq!(cell.nodes[leader].mode(), "leader", "coming back changes nothing");
    writer.wait_for(50).await;
    let (_client, written) = writer.end().await;
    cell.wait_for_agreement();
    check(&cell, "/deaf", &written).await;
}
