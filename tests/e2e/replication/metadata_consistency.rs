//! Brokers are lost in turn, and the metadata of the others stays consistent.

use std::net::SocketAddr;
use std::time::Instant;

use loggos_harness::cluster::Cluster;
use loggos_harness::wire::Client;
use loggos_harness::{Server, eventually};
use loggos_protocol::kafka::messages::DescribeClusterRequest;

use crate::support::metadata_check::{MetadataCheck, log_dirs_agree, metadata};
use crate::support::produce_load::{Plan, ProduceLoad, check as check_load};

/// Whether this broker's metadata names `id`, as a leader or as a broker.
fn names(server: &Server, topic: &str, id: i32) -> bool {
    let mut client = Client::connect(server);
    let output = metadata(&mut client, topic).expect("a live broker responds");
    let cluster = client.call(1, &DescribeClusterRequest::default().with_endpoint_type(1));
    let leads = output.topics[0].partitions.iter().any(|partition| partition.leader_id.0 == id);
    leads || cluster.brokers.iter().any(|broker| broker.broker_id.0 == id)
}

#[test]
fn a_lost_broker_leaves_the_metadata_which_stays_consistent() {
    let mut cluster = Cluster::combined(&["--set", "leader.imbalance.check.interval.seconds=1"]);
    cluster.create("named", 6);
    let first = cluster.first.as_ref().expect("it stays").addresses().kafka;
    let all: Vec<SocketAddr> =
        std::iter::once(first).chain(cluster.brokers.iter().map(|server| server.addresses().kafka)).collect();
    let truth = MetadataCheck::watch(&all, "named");
    let load = ProduceLoad::start_light(Plan::on(&cluster, "named", 6));
    for (victim, loss) in ["killed", "paused", "stopped", "killed"].iter().enumerate() {
        let (victim, other) = (victim % 2, (victim + 1) % 2);
        let id = victim as i32 + 11;
        eventually("it leads something", || cluster.leaders("named").contains(&id.to_string()));
        load.wait_for(100);
        match *loss {
            "killed" => cluster.brokers[victim].kill(),
            "paused" => cluster.brokers[victim].pause(),
            _ => assert_eq!(cluster.brokers[victim].stop(), Some(0)),
        }
        let lost = Instant::now();
        eventually("nobody names it", || {
            let others = [cluster.first.as_ref().expect("it stays"), &cluster.brokers[other]];
            others.into_iter().all(|server| !names(server, "named", id))
        });
        eprintln!("{loss}: named for {} ms more", lost.elapsed().as_millis());
        load.wait_for(100);
        if *loss == "paused" {
            cluster.brokers[victim].resume();
        } else {
            cluster.brokers[victim].restart();
        }
        eventually("it is in sync again", || cluster.in_sync("named") == Some(3));
    }
    check_load(&Plan::on(&cluster, "named", 6), &load.end());
    let responses = truth.end();
    assert!(responses > 20, "{responses} responses: too few to say anything");
    let Cluster { first, brokers } = cluster;
    let servers: Vec<Server> = first.into_iter().chain(brokers).collect();
    log_dirs_agree(&servers, "named", 6);
}
