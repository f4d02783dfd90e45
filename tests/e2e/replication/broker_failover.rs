//! One of three brokers is killed, paused, stopped, or gets a new disk. No acknowledged record is lost,
//! duplicated or reordered.

use loggos_harness::cluster::{Cluster, brokers, segments};
use loggos_harness::zookeeper::ZooKeeper;
use loggos_harness::{eventually, http_get};

use crate::support::produce_load::{Plan, ProduceLoad, check};

const PARTITIONS: i32 = 6;
/// Acknowledgements between two events.
const RECORDS_BETWEEN: usize = 300;

#[test]
fn a_paused_leader_is_replaced_and_acknowledges_nothing_when_it_resumes() {
    let cluster = Cluster::combined(&[]);
    cluster.create("paused", PARTITIONS);
    let plan = Plan::on(&cluster, "paused", PARTITIONS);
    let load = ProduceLoad::start_light(plan.clone());
    for victim in [0, 1] {
        load.wait_for(RECORDS_BETWEEN);
        let id = (victim + 11).to_string();
        cluster.brokers[victim].pause();
        eventually("others lead", || {
            let leaders = cluster.leaders("paused");
            !leaders.is_empty() && !leaders.contains(&id) && !leaders.contains("none")
        });
        load.wait_for(RECORDS_BETWEEN);
        cluster.brokers[victim].resume();
        eventually("who was paused is in sync again", || cluster.in_sync("paused") == Some(3));
    }
    load.wait_for(RECORDS_BETWEEN);
    check(&plan, &load.end());
}

#[test]
fn a_stopping_broker_hands_over_first_and_leads_again_after_its_restart() {
    let mut cluster = Cluster::combined(&["--set", "leader.imbalance.check.interval.seconds=1"]);
    cluster.create("stopped", PARTITIONS);
    assert_eq!(cluster.leaders("stopped").len(), 3, "leaders are spread");
    let plan = Plan::on(&cluster, "stopped", PARTITIONS);
    let load = ProduceLoad::start_light(plan.clone());
    load.wait_for(RECORDS_BETWEEN);
    assert_eq!(cluster.brokers[0].stop(), Some(0));
    let leaders = cluster.leaders("stopped");
    assert!(!leaders.contains("11") && !leaders.contains("none"), "handed over before it ended: {leaders:?}");
    load.wait_for(RECORDS_BETWEEN);
    cluster.brokers[0].restart();
    eventually("its partitions are led by it again", || cluster.leaders("stopped").contains("11"));
    load.wait_for(RECORDS_BETWEEN);
    check(&plan, &load.end());
}

#[test]
fn a_broker_whose_disk_was_replaced_refills_itself() {
    let mut cluster = Cluster::combined(&[]);
    cluster.create("refilled", PARTITIONS);
    let plan = Plan::on(&cluster, "refilled", PARTITIONS);
    let load = ProduceLoad::start_light(plan.clone());
    for _ in 0..2 {
        load.wait_for(RECORDS_BETWEEN);
        cluster.brokers[0].kill();
        std::fs::remove_dir_all(cluster.brokers[0].data_dir()).expect("its disk goes");
        load.wait_for(RECORDS_BETWEEN);
        cluster.brokers[0].restart();
        eventually("it has everything again", || cluster.in_sync("refilled") == Some(3));
    }
    // Now it holds what the others lose.
    cluster.brokers[1].kill();
    load.wait_for(RECORDS_BETWEEN);
    check(&plan, &load.end());
}

mod with_peers {
    use super::*;

    #[test]
    fn on_a_real_zookeeper_leaders_are_replaced_as_well() {
        let Some(zookeeper) = ZooKeeper::start() else { return };
        let ensemble = format!("{}/three", zookeeper.address());
        let mut cluster = Cluster { first: None, brokers: brokers(&ensemble, 3, &[]) };
        cluster.create("elsewhere", PARTITIONS);
        let plan = Plan::on(&cluster, "elsewhere", PARTITIONS);
        let load = ProduceLoad::start_light(plan.clone());
        load.wait_for(RECORDS_BETWEEN);
        cluster.brokers[1].kill();
        load.wait_for(RECORDS_BETWEEN);
        cluster.brokers[1].restart();
        eventually("in sync again", || cluster.in_sync("elsewhere") == Some(3));
        cluster.brokers[2].pause();
        load.wait_for(RECORDS_BETWEEN);
        cluster.brokers[2].resume();
        eventually("in sync again", || cluster.in_sync("elsewhere") == Some(3));
        load.wait_for(RECORDS_BETWEEN);
        check(&plan, &load.end());
    }
}

#[test]
fn a_corrupt_batch_is_found_and_repaired_from_a_peer() {
    let mut cluster = Cluster::combined(&[
        "--set",
        "loggos.scrub.bytes.per.second=100000000",
        "--set",
        "loggos.scrub.interval.ms=1000",
    ]);
    cluster.create("rotten", 1);
    let plan = Plan::on(&cluster, "rotten", 1);
    let load = ProduceLoad::start(plan.clone());
    load.wait_for(3 * RECORDS_BETWEEN);
    let acknowledged = load.end();
    eventually("everybody has everything", || {
        let [a, b] = [0, 1].map(|at| segments(&cluster.brokers[at], "rotten"));
        a.first().map(|(_, bytes)| bytes) == b.first().map(|(_, bytes)| bytes)
    });
    assert_eq!(cluster.brokers[0].stop(), Some(0));
    let (path, mut bytes) = segments(&cluster.brokers[0], "rotten").swap_remove(0);
    let middle = bytes.len() / 2;
    bytes[middle] ^= 0x40;
    std::fs::write(&path, &bytes).expect("rot");
    cluster.brokers[0].restart();
    eventually("the corruption is repaired", || {
        let metrics = http_get(cluster.brokers[0].addresses().http, "/metrics").1;
        metrics.lines().any(|line| line.starts_with("loggos_broker_mended_total ") && !line.ends_with(" 0"))
    });
    eventually("it is in sync again", || cluster.in_sync("rotten") == Some(3));
    eventually("it has byte by byte what its peer has", || {
        let [repaired, whole] = [0, 1].map(|at| segments(&cluster.brokers[at], "rotten").swap_remove(0).1);
        repaired == whole
    });
    check(&plan, &acknowledged);
}
