//! The replicas of new partitions.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

proptest! {
    #[test]
    fn new_replicas_differ_leaders_are_spread_and_racks_are_used(
        racks in "[-abc]{1,8}",
        others in proptest::collection::vec(0..20usize, 8),
        count in 1..40i32,
        added in 0..10i32,
        factor in 1..4usize,
    ) {
        let mut cluster = cluster(&racks);
        let all: Vec<BrokerId> = cluster.brokers.keys().copied().collect();
        let others = others.into_iter().map(|leaders| Load { leaders, ..Load::default() });
        let mut loads: BTreeMap<BrokerId, Load> = all.iter().copied().zip(others).collect();
        let Some(mut assignment) = crate::place(&cluster.brokers, &mut loads, &[], count, factor) else {
            prop_assert!(all.len() < factor);
            return Ok(());
        };

        // Some of its partitions may come later.
        let had: Vec<BrokerId> = assignment.values().map(|replicas| replicas[0]).collect();
        assignment.extend(crate::place(&cluster.brokers, &mut loads, &had, added, factor).unwrap());
        prop_assert!(assignment.keys().map(|id| id.raw()).eq(0..count + added));
        for replicas in assignment.values() {
            prop_assert_eq!(replicas.iter().collect::<BTreeSet<_>>().len(), factor);
            prop_assert_eq!(cluster.rack_count(replicas), factor.min(cluster.rack_count(&all)));
        }

        cluster.add_topic(assignment.into_values(), 0);
        prop_assert!(spread(&cluster.counts(|load| load.leaders)) <= 1);
    }

    #[test]
    fn many_small_topics_share_the_brokers_and_need_almost_no_move(
        (racks, of_each) in (1..4usize, 1..4usize),
        topics in proptest::collection::vec(1..4i32, 1..30),
        factor in 1..4usize,
    ) {
        let mut cluster = cluster(&"abc"[..racks].repeat(of_each));
        prop_assume!(cluster.brokers.len() >= factor);
        for count in topics {
            cluster.create_topic(count, factor, MIB);
        }

        prop_assert!(spread(&cluster.counts(|load| load.leaders)) <= 1);
        prop_assert!(spread(&cluster.counts(|load| load.replicas)) <= factor);
        prop_assert!(copies(&cluster.settle(Scope::Balance)) <= cluster.brokers.len() / 2);
    }
}

#[test]
fn full_and_resting_brokers_get_new_replicas_only_where_needed() {
    let mut cluster = cluster("-----");
    cluster.broker(1).state = BrokerState::Retiring;
    cluster.broker(2).state = BrokerState::Maintenance;
    cluster.broker(3).disk = disk(90);
    cluster.broker(4).disk = None;
    let placed = |factor| crate::place(&cluster.brokers, &mut BTreeMap::new(), &[], 6, factor);
    let used = |factor| placed(factor).unwrap().into_values().flatten().collect::<BTreeSet<_>>();

    assert!(used(2).into_iter().eq(ids(&[4, 5])));
    assert!(used(3).into_iter().eq(ids(&[3, 4, 5])));
    assert!(placed(4).unwrap().values().all(|replicas| replicas[3] == id(2)));
    assert_eq!(placed(5), None);
    assert_eq!(placed(0), None);
}
