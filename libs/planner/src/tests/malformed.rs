//! No stored list and no reported size trips an assertion.

use loggos_seeds::Seeds;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::*;

/// Up to four ids, with repeats, and with some that no broker has.
fn any_list(random: &mut StdRng) -> Replicas {
    (0..random.random_range(0..5)).map(|_| id(random.random_range(-1..7))).collect()
}

fn any_size(random: &mut StdRng) -> u64 {
    *[0, MIB, 100 * GIB, DISK_BYTES, DISK_BYTES, u64::MAX].choose(random).unwrap()
}

fn any_partition(random: &mut StdRng, number: i32) -> Partition {
    let replicas = any_list(random);
    let mut sometimes = |chance| if random.random_bool(chance) { any_list(random) } else { Replicas::new() };
    Partition {
        id: PartitionId::new(number),
        adding: sometimes(0.3),
        removing: sometimes(0.3),
        stalled: sometimes(0.2),
        left: sometimes(0.2),
        isr: if random.random() { replicas.clone() } else { any_list(random) },
        leader: replicas.first().copied().filter(|_| random.random_bool(0.9)),
        bytes: random.random_bool(0.9).then(|| any_size(random)),
        reserved_bytes: if random.random_bool(0.1) { any_size(random) } else { 0 },
        is_pinned: random.random_bool(0.1),
        reason: random.random_bool(0.3).then_some(Reason::EvenReplicas),
        replicas,
    }
}

fn any_cluster(random: &mut StdRng) -> Cluster {
    let mut cluster = cluster(["------", "aabbcc", "aab-"].choose(random).unwrap());
    for broker in cluster.brokers.values_mut() {
        if random.random_bool(0.1) {
            broker.presence = *[Presence::Absent, Presence::Lost].choose(random).unwrap();
        }
        if random.random_bool(0.1) {
            let states = [BrokerState::Maintenance, BrokerState::Drained, BrokerState::Retiring];
            broker.state = *states.choose(random).unwrap();
        }
        if random.random_bool(0.2) {
            broker.disk = Some(Disk { total_bytes: any_size(random), available_bytes: any_size(random) });
        }
        broker.quota_bytes = random.random_bool(0.1).then(|| any_size(random));
    }

    let partitions = (0..random.random_range(0..8)).map(|number| any_partition(random, number)).collect();
    cluster.topics.push(Topic {
        grows_to: random.random::<bool>().then_some(REPLICAS),
        min_in_sync: *[0, 1, 2, usize::MAX].choose(random).unwrap(),
        ..Topic::new(TopicName::new("t"), partitions)
    });
    cluster
}

#[test]
fn malformed_partitions_are_left_alone_and_stop_no_plan() {
    let seeds = Seeds::first(2000);
    seeds.run(seeds.all(), |seed| {
        let mut cluster = any_cluster(&mut StdRng::seed_from_u64(seed));
        unabsorbed_brokers(&cluster);
        whole_plan(&cluster, Scope::Balance);

        for planned in next_moves(&cluster, Scope::Balance).moves {
            assert!(cluster.moved_by(&planned).is_well_formed(), "{planned:?}");
        }
    });
}
