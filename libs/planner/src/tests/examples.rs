//! What the balancer's rounds move in small clusters, one rule at a time.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

#[test]
fn three_brokers_become_four_with_little_copying() {
    for seed in 0..20 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut cluster = cluster("---");
        for _ in 0..random.random_range(1..8) {
            let bytes = MIB << random.random_range(0..13);
            cluster.create_topic(random.random_range(3..20), random.random_range(2..=3), bytes);
        }
        cluster.brokers.insert(id(4), Broker { disk: disk(0), ..Broker::default() });
        let (forecast, load_after) = whole_plan(&cluster, Scope::Balance);

        let moves = cluster.settle(Scope::Balance);
        assert!(is_even(&cluster.counts(|load| load.replicas)), "seed {seed}");
        assert!(is_even(&cluster.counts(|load| load.leaders)), "seed {seed}");
        assert_eq!(load_after[&id(4)].replicas, loads(&cluster)[&id(4)].replicas, "seed {seed}");

        // Every byte that the new broker ends with must be copied to it, so no plan for this result moves
        // less.
        for (moves, least) in [(moves, loads(&cluster)[&id(4)]), (forecast.moves, load_after[&id(4)])] {
            let moved: u64 = moves.iter().map(|planned| planned.bytes).sum();
            assert!(moved * 10 <= least.bytes * 12, "seed {seed}: {moved} for {least:?}");
        }
    }
}

#[test]
fn a_lost_replica_is_restored_only_after_the_timeout_and_in_scope() {
    let mut cluster = cluster("abcc").with(&[&[1, 3], &[2, 4]], MIB);
    cluster.stop(1, Presence::Absent);
    let waiting = next_moves(&cluster, Scope::Balance);
    assert_eq!(
        (waiting.moves.len(), causes(&waiting)),
        (0, vec![(Reason::EvenReplicas, Cause::BrokersAway)])
    );

    cluster.stop(1, Presence::Lost);
    assert_eq!(next_moves(&cluster, Scope::Requested), Plan::default());
    assert_eq!(targets(&next_moves(&cluster, Scope::Repair).moves), [[2, 3]]);

    cluster.stop(4, Presence::Absent);
    assert_eq!(causes(&next_moves(&cluster, Scope::Repair)), [(Reason::LostReplica, Cause::HalfAbsent)]);

    cluster.broker(4).state = BrokerState::Retiring;
    assert_eq!(targets(&next_moves(&cluster, Scope::Requested).moves), [[2, 3]]);
}

#[test]
fn a_partition_without_a_leader_a_size_or_a_reported_target_stays() {
    let mut cluster = cluster("----").with(&[&[1], &[1, 2], &[1, 2, 3]], MIB);
    cluster.stop(1, Presence::Lost);
    cluster.partition(1).bytes = None;
    cluster.broker(4).disk = None;

    let plan = next_moves(&cluster, Scope::Repair);
    assert_eq!(plan.moves, []);
    assert_eq!(
        causes(&plan),
        [(Reason::LostReplica, Cause::NoLeader), (Reason::LostReplica, Cause::NoReport)]
    );
}

#[test]
fn on_one_nearly_full_disk_topics_grow_and_nothing_else_moves() {
    let mut cluster = cluster("----").with(&[&[1], &[1], &[1]], 50 * MIB);
    cluster.topics[0].grows_to = Some(3);
    for broker in cluster.brokers.values_mut() {
        broker.disk = disk(97);
    }

    let moves = cluster.settle(Scope::Repair);
    assert!(moves.iter().all(|planned| planned.reason == Reason::Growth));
    assert!(cluster.partitions().all(|partition| partition.replicas.len() == 3));
    assert_eq!(next_moves(&cluster, Scope::Repair), Plan::default());
}

#[test]
fn a_full_disk_gives_up_just_enough_and_pinned_partitions_last() {
    let mut cluster = cluster("--").with(&[&[1][..]; 20], 40 * GIB).with(&[&[1]], 0).requested();
    cluster.broker(1).disk = disk(86);
    cluster.partition(19).is_pinned = true;

    // The bytes in flight count as gone, so the rounds meanwhile add nothing.
    let first = next_moves(&cluster, Scope::Repair).moves;
    cluster.begin_all(&first);
    assert_eq!(next_moves(&cluster, Scope::Repair).moves, []);

    rounds::complete(&mut cluster, Vec::new());
    assert_eq!(first.len() + cluster.settle(Scope::Repair).len(), 2);
    assert_eq!(cluster.partition(19).replicas[..], [id(1)]);
}

#[test]
fn a_full_disk_costs_a_rack_only_on_request_and_then_for_good() {
    let mut cluster = cluster("abb").with(&[&[1, 2], &[1, 3]], 100 * GIB);
    cluster.broker(1).disk = disk(85);
    let automatic = next_moves(&cluster, Scope::Repair);
    assert_eq!(
        (automatic.moves.len(), causes(&automatic)),
        (0, vec![(Reason::FullDisk, Cause::WouldExpose)])
    );

    cluster.is_requested = true;
    assert_eq!(copies(&cluster.settle(Scope::Balance)), 1);
    assert_eq!(causes(&next_moves(&cluster, Scope::Balance)), [(Reason::Racks, Cause::NoSpace)]);
}

#[test]
fn a_new_rack_takes_its_replica_from_the_broker_with_more_bytes() {
    for (heavy, light) in [(1, 2), (2, 1)] {
        let cluster = cluster("aab").with(&[&[1, 2], &[heavy]], 20 * GIB).with(&[&[light]], MIB);

        let moves = next_moves(&cluster, Scope::Balance).moves;
        let spread = moves.iter().find(|planned| planned.reason == Reason::Racks).unwrap();
        assert!(spread.to.contains(&id(light)) && spread.to.contains(&id(3)), "{spread:?}");
    }
}

#[test]
fn a_move_to_a_gone_broker_is_cancelled_or_keeps_its_purpose() {
    let mut cluster = cluster("-----").with(&[&[1, 2]], MIB);
    let partition = loggos_protocol::ids::TopicPartition::new(TopicName::new("t0"), PartitionId::new(0));
    let evening =
        Move { partition, from: Vec::new(), to: ids(&[3, 2]), reason: Reason::EvenReplicas, bytes: 0 };
    cluster.begin(&evening);
    cluster.stop(3, Presence::Absent);
    let redirect = |cluster: &Cluster| {
        let moves = next_moves(cluster, Scope::Repair).moves;
        moves.first().map(|planned| (planned.to.clone(), planned.reason))
    };
    assert_eq!(redirect(&cluster), None, "the broker keeps what it has copied");
    cluster.stop(3, Presence::Lost);
    assert_eq!(redirect(&cluster), Some((ids(&[1, 2]), Reason::TargetGone)));

    cluster.partition(0).reason = None;
    assert_eq!(redirect(&cluster), Some((ids(&[4, 2]), Reason::LostReplica)));

    cluster.partition(0).reason = Some(Reason::Retirement);
    cluster.broker(1).state = BrokerState::Retiring;
    assert_eq!(redirect(&cluster), Some((ids(&[4, 2]), Reason::Retirement)));
}

#[test]
fn moves_that_wait_for_an_absent_broker_use_up_no_limit() {
    let mut cluster = cluster("----").with(&[&[1, 2, 3][..]; 20], MIB);
    cluster.broker(1).state = BrokerState::Retiring;
    cluster.stop(2, Presence::Absent);
    let first = next_moves(&cluster, Scope::Repair).moves;
    cluster.begin_all(&first);
    assert_eq!((first.len(), next_moves(&cluster, Scope::Repair).moves.len()), (8, 0));

    for planned in &first {
        cluster.moved_by(planned).isr.push(id(4));
    }
    assert_eq!(next_moves(&cluster, Scope::Repair).moves.len(), 8);
}

#[test]
fn bytes_are_evened_out_only_when_far_apart() {
    let lopsided = |bytes| cluster("--").with(&[&[1][..]; 8], bytes).with(&[&[2][..]; 8], MIB).requested();
    assert_eq!(lopsided(GIB).settle(Scope::Balance), []);

    let mut cluster = lopsided(20 * GIB);
    assert!(cluster.settle(Scope::Balance).iter().all(|planned| planned.reason == Reason::EvenBytes));
    assert_eq!(cluster.counts(|load| load.replicas), [8, 8]);
    assert_eq!(cluster.counts(|load| (load.bytes / GIB) as usize), [100, 60]);
}

#[test]
fn leaders_are_handed_along_a_chain() {
    let mut cluster = cluster("---").with(&[&[1, 2], &[1, 2], &[2, 3]], MIB).with(&[&[3]], MIB);
    cluster.add_topic([ids(&[1]), ids(&[2, 3])], MIB);
    cluster.settle(Scope::Balance);
    assert_eq!(cluster.counts(|load| load.leaders), [2, 2, 2]);
}

#[test]
fn small_logs_are_evened_out_onto_a_full_disk_only_if_all_disks_are_full() {
    let mut cluster = cluster("--").with(&[&[1], &[1], &[1], &[1]], MIB).requested();
    cluster.broker(2).disk = disk(90);
    assert_eq!(copies(&next_moves(&cluster, Scope::Balance).moves), 0);

    cluster.broker(1).disk = disk(90);
    assert!(copies(&next_moves(&cluster, Scope::Balance).moves) > 0);
}

#[test]
fn a_retirement_replaces_the_lost_replica_that_would_keep_it_from_completing() {
    let mut cluster = cluster("------").with(&[&[3, 1, 4]], MIB);
    cluster.stop(3, Presence::Lost);
    cluster.broker(4).state = BrokerState::Retiring;

    let moves = next_moves(&cluster, Scope::Requested).moves;
    assert_eq!(moves.len(), 1);
    assert!(!moves[0].to.contains(&id(3)) && !moves[0].to.contains(&id(4)), "{moves:?}");
}

#[test]
fn evening_out_keeps_within_a_quota_but_a_repair_does_not() {
    let lists: [&[i32]; 4] = [&[1, 2]; 4];
    let mut cluster = cluster("---").with(&lists, GIB);
    cluster.broker(3).quota_bytes = Some(2 * GIB);
    cluster.settle(Scope::Balance);
    assert_eq!(cluster.counts(|load| load.replicas)[2], 1);
    assert_eq!(causes(&next_moves(&cluster, Scope::Balance)), [(Reason::EvenReplicas, Cause::NoSpace)]);

    cluster.stop(1, Presence::Lost);
    cluster.settle(Scope::Balance);
    assert_eq!(cluster.counts(|load| load.replicas), [0, 4, 4]);
}

#[test]
fn a_move_is_undone_only_to_relieve_a_disk_or_on_request() {
    let lists: [&[i32]; 2] = [&[1]; 2];
    let mut cluster = cluster("--").with(&lists, 100 * GIB).requested();
    for number in 0..2 {
        cluster.partition(number).left.push(id(2));
    }

    let plan = next_moves(&cluster, Scope::Balance);
    assert_eq!(plan.moves, []);
    assert_eq!(causes(&plan)[0], (Reason::EvenReplicas, Cause::WouldUndo));
    assert_eq!(targets(&whole_plan(&cluster, Scope::Balance).0.moves), [[2]]);

    cluster.broker(1).disk = disk(85);
    assert_eq!(targets(&next_moves(&cluster, Scope::Balance).moves), [[2]]);
}

#[test]
fn evening_out_copies_only_what_fits_on_each_of_several_disks() {
    let lists: [&[i32]; 4] = [&[1, 2]; 4];
    for (least, receives) in [(GIB / 2, false), (10 * GIB, true)] {
        let mut cluster = cluster("---").with(&lists, GIB);
        cluster.broker(3).room_per_disk = Some(crate::RoomPerDisk { least, most: 10 * GIB });
        cluster.settle(Scope::Balance);
        assert_eq!(cluster.counts(|load| load.replicas)[2] > 0, receives);
    }
}
