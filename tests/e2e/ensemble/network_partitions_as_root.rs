//! Three coordinators in network namespaces, with symmetric and one-way partitions between them. Needs root.

use loggos_harness::{Ensemble, eventually};

use crate::support::network::Network;
use crate::support::tree_client::{Writer, check, connect};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_isolated_leader_is_replaced_and_follows_when_it_is_back() {
    let Some(network) = Network::make(3) else { return };
    let ensemble = Ensemble::form_in(&network.hosts, &network.namespaces);
    let writer = Writer::start(connect(&ensemble.addresses()).await, "/cut-off");
    writer.wait_for(50).await;
    // First both directions are blocked, then only its incoming traffic, then only its outgoing traffic.
    for (speaks, hears) in [(false, false), (true, false), (false, true)] {
        let leader = ensemble.wait_for_leader();
        for other in (0..3).filter(|other| *other != leader) {
            if !hears {
                network.cut(other, leader);
            }
            if !speaks {
                network.cut(leader, other);
            }
        }
        eventually("another one leads", || {
            (0..3).any(|at| at != leader && ensemble.nodes[at].mode() == "leader")
        });
        writer.wait_for(50).await;
        network.heal();
        eventually("it follows", || ensemble.nodes[leader].mode() == "follower");
        writer.wait_for(50).await;
    }
    let (_client, written) = writer.end().await;
    eprintln!("{} writes, the longest pause {:?}", written.acknowledged.len(), written.gap);
    ensemble.wait_for_agreement();
    check(&ensemble, "/cut-off", &written).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_receives_nothing_disrupts_no_leader() {
    let Some(network) = Network::make(3) else { return };
    let ensemble = Ensemble::form_in(&network.hosts, &network.namespaces);
    let leader = ensemble.wait_for_leader();
    let deaf = (leader + 1) % 3;
    let writer = Writer::start(connect(&ensemble.nodes[leader].client).await, "/deaf");
    writer.wait_for(50).await;
    (0..3).filter(|other| *other != deaf).for_each(|other| network.cut(other, deaf));
    eventually("it knows no leader", || ensemble.nodes[deaf].mode() == "looking");
    writer.wait_for(200).await;
    assert_eq!(ensemble.nodes[leader].mode(), "leader", "it is heard, and asks in vain");
    network.heal();
    eventually("it follows", || ensemble.nodes[deaf].mode() == "follower");
    assert_eq!(ensemble.nodes[leader].mode(), "leader", "coming back changes nothing");
    writer.wait_for(50).await;
    let (_client, written) = writer.end().await;
    ensemble.wait_for_agreement();
    check(&ensemble, "/deaf", &written).await;
}
