//! The plans of `topic reassign`, `broker drain` and `broker retire`.

use proptest::prelude::*;

use super::*;

/// Brokers without reports, as a client sees them.
fn unreported(racks: &str) -> Cluster {
    let mut cluster = cluster(racks);
    for broker in cluster.brokers.values_mut() {
        broker.disk = None;
    }
    cluster
}

/// A round-robin topic on the first `brokers`, which ignores racks.
fn add_round_robin(cluster: &mut Cluster, partitions: i32, factor: usize, brokers: i32) {
    let replicas = |number: i32| (0..factor as i32).map(|at| id((number + at) % brokers + 1)).collect();
    cluster.add_topic((0..partitions).map(replicas), 0);
}

fn reassign(cluster: &mut Cluster, brokers: &[i32], factor: Option<usize>) -> Vec<Move> {
    let moves = spread_topic(cluster, &TopicName::new("t0"), &ids(brokers), factor).unwrap();
    cluster.begin_all(&moves);
    rounds::complete(cluster, Vec::new());
    moves
}

proptest! {
    #[test]
    fn a_reassigned_topic_is_even_and_then_stays(
        partitions in 1..20i32,
        factor in 1..4usize,
        before in 3..6i32,
        after in 3..8usize,
    ) {
        let mut cluster = unreported("-------");
        add_round_robin(&mut cluster, partitions, factor, before);
        let held = cluster.counts(|load| load.replicas);
        let brokers = &[1, 2, 3, 4, 5, 6, 7][..after];

        let moves = reassign(&mut cluster, brokers, None);
        let replicas = cluster.counts(|load| load.replicas);
        prop_assert!(spread(&replicas[..after]) <= 1);
        prop_assert!(replicas[after..].iter().all(|count| *count == 0));
        prop_assert!(spread(&cluster.counts(|load| load.leaders)[..after]) <= 1);

        let gained: usize = replicas.iter().zip(held).map(|(now, held)| now.saturating_sub(held)).sum();
        prop_assert!(copies(&moves) <= gained + 1, "{} copies for {gained}", copies(&moves));
        prop_assert_eq!(reassign(&mut cluster, brokers, None), []);
    }

    #[test]
    fn a_reassigned_topic_spans_as_many_racks_as_possible(
        racks in "[-abc]{8}",
        partitions in 1..30i32,
        (before, after) in (3..9i32, 3..9usize),
        factor in 1..4usize,
        new_factor in proptest::option::of(1..4usize),
    ) {
        let mut cluster = unreported(&racks);
        add_round_robin(&mut cluster, partitions, factor, before);
        let brokers = &[1, 2, 3, 4, 5, 6, 7, 8][..after];

        reassign(&mut cluster, brokers, new_factor);
        let factor = new_factor.unwrap_or(factor);
        for partition in cluster.partitions() {
            prop_assert_eq!(partition.replicas.iter().collect::<BTreeSet<_>>().len(), factor);
            let possible = factor.min(cluster.rack_count(&ids(brokers)));
            prop_assert_eq!(cluster.rack_count(&partition.replicas), possible);
        }
        prop_assert_eq!(reassign(&mut cluster, brokers, None), []);
    }
}

#[test]
fn a_reassignment_moves_only_what_shares_a_rack() {
    let mut cluster = unreported("aabb").with(&[&[1, 2], &[3, 4], &[1, 3], &[4, 2]], 0);
    assert_eq!(copies(&reassign(&mut cluster, &[], None)), 2);
    assert_eq!(cluster.counts(|load| load.replicas), [2; 4]);

    let lists: &[&[i32]] = &[&[1, 3], &[1, 4], &[1, 5], &[1, 6], &[2, 3], &[2, 4], &[2, 5], &[2, 6]];
    let mut small_rack = unreported("aabbbb").with(lists, 0);
    assert_eq!(copies(&reassign(&mut small_rack, &[], None)), 0);
}

#[test]
fn a_reassignment_counts_other_topics_and_needs_enough_brokers() {
    let mut cluster = unreported("---").with(&[&[1]], 0).with(&[&[2]], 0);
    let refused = spread_topic(&cluster, &TopicName::new("t0"), &[], Some(4)).unwrap_err();
    assert_eq!(refused.cause, Cause::TooFewBrokers);
    assert_eq!(targets(&reassign(&mut cluster, &[], Some(2))), [[1, 3]]);
}

#[test]
fn a_reassignment_keeps_a_stopped_broker_that_it_names() {
    let mut cluster = unreported("----").with(&[&[1, 2, 3]], 0);
    cluster.stop(3, Presence::Absent);
    let planned = |brokers: &[i32], factor| {
        spread_topic(&cluster, &TopicName::new("t0"), &ids(brokers), factor).unwrap()
    };

    assert_eq!(targets(&planned(&[1, 2, 3, 4], Some(4))), [[1, 2, 3, 4]]);
    assert_eq!(targets(&planned(&[1, 3], Some(2))), [[1, 3]]);
    assert_eq!(targets(&planned(&[], None)), [[1, 2, 4]]);
}

#[test]
fn a_drained_replica_goes_to_a_rack_without_one() {
    let mut cluster = unreported("aabbb").with(&[&[1, 3], &[3, 1], &[4, 2], &[4, 3]], 0);
    assert_eq!(targets(&drain_replicas(&cluster, &[id(1)]).unwrap()), [[2, 3], [3, 2]]);

    cluster.stop(2, Presence::Absent);
    let moves = drain_replicas(&cluster, &[id(1)]).unwrap();
    assert_eq!(targets(&moves), [[5, 3], [3, 5]], "one rack is better than one copy");
    assert!(drain_replicas(&cluster, &ids(&[1, 4, 5])).is_err());

    cluster.begin_all(&moves);
    assert_eq!(drain_replicas(&cluster, &[id(1)]), Ok(Vec::new()), "a repeated drain adds no replica");
}

#[test]
fn drained_leaders_go_evenly_to_replicas_in_sync() {
    let mut cluster = unreported("---").with(&[&[1, 2, 3][..]; 4], 0);
    cluster.partition(2).isr = ids(&[1, 3]).into();
    cluster.partition(3).isr = ids(&[1]).into();
    assert_eq!(targets(&drain_leaders(&cluster, id(1))), [[2, 3, 1], [3, 2, 1], [3, 2, 1]]);
}

#[test]
fn a_retirement_that_cannot_finish_is_refused() {
    let cause = |cluster: &Cluster| check_retirement(cluster, id(1)).map_err(|obstacle| obstacle.cause);
    let mut cluster = cluster("----").with(&[&[1, 2, 3]], 100 * GIB);
    assert_eq!(cause(&cluster), Ok(()));

    cluster.broker(4).disk = disk(90);
    assert_eq!(cause(&cluster), Err(Cause::NoSpace));

    cluster.broker(4).disk = disk(0);
    cluster.broker(2).state = BrokerState::Retiring;
    assert_eq!(
        check_retirement(&cluster, id(1)).unwrap_err().to_string(),
        "Can't empty a retiring broker (broker 1; partition t0-0): no live broker is left for another \
         replica. Start another broker, or lower the replication factor with `loggos topic reassign`."
    );

    let mut only_copy = super::cluster("--").with(&[&[1]], MIB);
    only_copy.stop(1, Presence::Absent);
    assert_eq!(cause(&only_copy), Err(Cause::NoLeader));
}
