//! Replicas that are cleaned differently still agree on each key.

use std::os::unix::fs::FileExt;

use loggos_harness::cluster::{Cluster, segments};
use loggos_harness::eventually;
use loggos_harness::wire::Client;

use super::topic::*;
use crate::support::directories;

#[test]
fn an_absent_replica_misses_no_tombstone_and_a_corrupt_one_is_repaired() {
    let mut cluster = Cluster::combined(&EAGER);
    Client::connect(&cluster.brokers[0]).create(TOPIC, &[11, 12], &COMPACT);
    write(&cluster.brokers[0], "a=1 deleted=1");
    cluster.brokers[1].stop();
    let leader = &cluster.brokers[0];
    for (words, left) in
        [("a=2", "1:deleted=1 2:a=2"), ("deleted= a=3", "3:deleted= 4:a=3"), ("a=4", "3:deleted= 5:a=4")]
    {
        write(leader, words);
        wait_for_records(leader, left);
    }
    wait_until("describe shows it", || cli(leader, "topic describe table").contains("keeping tombstones"));

    // The follower's end lies inside the leader's placeholder for the offsets 0 to 2.
    cluster.brokers[1].restart();
    wait_for_records(&cluster.brokers[0], "5:a=4");
    wait_until(
        "both replicas have removed the tombstone",
        || matches!(&statuses(&cluster.brokers[0], TOPIC)[..], [one, other] if one["bytes"] == other["bytes"]),
    );

    cluster.brokers[1].stop();
    let (path, bytes) = segments(&cluster.brokers[1], TOPIC).remove(0);
    let file = std::fs::OpenOptions::new().write(true).open(path).expect("a segment");
    file.write_all_at(b"?", bytes.len() as u64 - 2).expect("writable");
    cluster.brokers[1].restart();
    write(&cluster.brokers[0], "b=1");
    cluster.brokers[1].logs(&["truncated a corrupt log"]);
    eventually("it is in sync again", || cluster.in_sync(TOPIC) == Some(2));
    cluster.brokers[0].stop();
    wait_for_records(&cluster.brokers[1], "5:a=4 6:b=1");
}

#[test]
fn a_restored_replica_revives_no_deleted_key() {
    let mut cluster = Cluster::combined(&EAGER);
    Client::connect(&cluster.brokers[0]).create(TOPIC, &[11, 12], &COMPACT);
    write(&cluster.brokers[0], "kept=1 deleted=1");
    let dir = cluster.brokers[1].data_dir().join("broker");
    let backup = dir.with_extension("backup");
    cluster.brokers[1].stop();
    directories::copy(&dir, &backup);
    cluster.brokers[1].restart();
    write(&cluster.brokers[0], "deleted= last=1");
    wait_for_records(&cluster.brokers[0], "0:kept=1 3:last=1");

    cluster.brokers[1].stop();
    std::fs::remove_dir_all(&dir).and_then(|()| std::fs::rename(&backup, &dir)).expect("restored");
    cluster.brokers[1].restart();
    eventually("it is in sync again", || cluster.in_sync(TOPIC) == Some(2));
    cluster.brokers[0].stop();
    wait_for_records(&cluster.brokers[1], "0:kept=1 3:last=1");
}

#[test]
fn a_replica_that_is_truncated_into_its_cleaned_part_gets_the_old_value_back() {
    let mut cluster = Cluster::combined(&EAGER);
    let unclean = [("unclean.leader.election.enable", "true"), ("min.insync.replicas", "1")];
    Client::connect(&cluster.brokers[0]).create(TOPIC, &[11, 12], &[&COMPACT[..], &unclean].concat());
    write(&cluster.brokers[0], "k=old");
    write(&cluster.brokers[0], "other=1");
    cluster.brokers[1].stop();
    write(&cluster.brokers[0], "k=new");
    wait_for_records(&cluster.brokers[0], "1:other=1 2:k=new");
    cluster.brokers[0].stop();
    cluster.brokers[1].restart();
    write(&cluster.brokers[1], "after=1");
    cluster.brokers[0].restart();
    eventually("both are in sync", || cluster.in_sync(TOPIC) == Some(2));
    cluster.brokers[1].stop();
    wait_for_records(&cluster.brokers[0], "0:k=old 1:other=1 2:after=1");
}
