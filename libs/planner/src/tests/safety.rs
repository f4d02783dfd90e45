//! What the balancer refuses to do among brokers that differ.

use super::*;

#[test]
fn evening_out_moves_a_sole_copy_only_on_request() {
    let mut cluster = cluster("---").with(&[&[1][..]; 6], MIB);
    cluster.partition(0).replicas = ids(&[2]).into();

    let plan = next_moves(&cluster, Scope::Balance);
    assert_eq!((plan.moves.len(), causes(&plan)), (0, vec![(Reason::EvenReplicas, Cause::WouldExpose)]));
    assert_eq!(copies(&whole_plan(&cluster, Scope::Balance).0.moves), 2);
}

#[test]
fn a_full_disk_gives_a_sole_copy_only_to_a_broker_that_its_topic_needs_already() {
    let mut cluster = cluster("---").with(&[&[1], &[1]], 100 * GIB);
    cluster.broker(1).disk = disk(85);
    assert_eq!(causes(&next_moves(&cluster, Scope::Repair)), [(Reason::FullDisk, Cause::WouldExpose)]);

    let mut cluster = super::cluster("---").with(&[&[1], &[3]], 100 * GIB);
    cluster.broker(1).disk = disk(85);
    assert_eq!(targets(&next_moves(&cluster, Scope::Repair).moves), [[3]]);
}

#[test]
fn writes_keep_surviving_the_rack_that_they_survived() {
    let mut cluster = cluster("aabb").with(&[&[1, 2, 3][..]; 8], MIB);
    cluster.topics[0].min_in_sync = 2;

    cluster.settle(Scope::Balance);
    assert_eq!(cluster.counts(|load| load.replicas), [8, 8, 4, 4]);
}

#[test]
fn a_default_topic_has_a_replica_on_each_of_two_brokers_until_one_leaves() {
    let mut cluster = cluster("--").with(&[&[1]], MIB);
    cluster.topics[0].grows_to = Some(3);
    assert_eq!(targets(&cluster.settle(Scope::Requested)), [[1, 2]]);
    assert_eq!(check_retirement(&cluster, id(2)), Ok(()));
    assert_eq!(targets(&drain_replicas(&cluster, &[id(2)]).unwrap()), [[1]]);

    let mut without_survivor = cluster.clone();
    without_survivor.stop(1, Presence::Absent);
    assert!(drain_replicas(&without_survivor, &[id(2)]).is_err());

    cluster.broker(2).state = BrokerState::Retiring;
    assert_eq!(targets(&cluster.settle(Scope::Requested)), [[1]]);
    cluster.broker(2).state = BrokerState::Drained;
    assert_eq!(cluster.settle(Scope::Balance), []);
}

#[test]
fn a_topic_does_not_grow_to_a_replica_that_its_writes_would_need() {
    for (racks, expected) in [("--", 1), ("---", 3)] {
        let mut cluster = cluster(racks).with(&[&[1]], MIB);
        cluster.topics[0].grows_to = Some(3);
        cluster.topics[0].min_in_sync = 2;

        cluster.settle(Scope::Balance);
        assert_eq!(cluster.partition(0).replicas.len(), expected);
    }
}

#[test]
fn an_unfit_or_sick_broker_gets_nothing_and_stops_no_other_move() {
    let mut cluster = cluster("-----").with(&[&[1, 2][..]; 6], MIB).with(&[&[1, 2][..]; 6], MIB);
    cluster.topics[0].unfit = ids(&[3]).into();
    cluster.broker(5).disk = None;
    cluster.broker(5).is_sick = true;

    cluster.settle(Scope::Balance);
    assert!(is_even(&cluster.counts(|load| load.replicas)[..4]));
    assert!(cluster.topics[0].partitions.iter().all(|partition| !partition.replicas.contains(&id(3))));
}

#[test]
fn a_repair_stops_at_80_percent_while_enough_copies_are_left() {
    let mut cluster = cluster("----").with(&[&[1, 2, 3]], 60 * GIB);
    cluster.topics[0].min_in_sync = 2;
    cluster.broker(4).disk = disk(72);
    assert_eq!(unabsorbed_brokers(&cluster), []);

    cluster.partition(0).reserved_bytes = 40 * GIB;
    assert_eq!(unabsorbed_brokers(&cluster), ids(&[1, 2, 3]));

    cluster.stop(1, Presence::Lost);
    assert_eq!(causes(&next_moves(&cluster, Scope::Repair)), [(Reason::LostReplica, Cause::RepairLimit)]);
    assert_eq!(copies(&whole_plan(&cluster, Scope::Repair).0.moves), 1);

    cluster.partition(0).isr = ids(&[2]).into();
    assert_eq!(targets(&next_moves(&cluster, Scope::Repair).moves), [[4, 2, 3]]);
}

#[test]
fn a_stalled_replica_is_replaced_although_its_broker_is_registered() {
    let mut cluster = cluster("-----").with(&[&[1, 2, 3], &[1, 2, 3]], MIB);
    cluster.partition(0).isr = ids(&[1, 2]).into();
    cluster.partition(0).stalled = ids(&[3]).into();
    let moves = next_moves(&cluster, Scope::Repair).moves;
    assert_eq!(targets(&moves), [[1, 2, 4]]);

    cluster.begin_all(&moves);
    cluster.partition(0).stalled.push(id(4));
    assert_eq!(targets(&next_moves(&cluster, Scope::Repair).moves), [[1, 2, 5]]);
}
