//! Assigns replicas to brokers: across as many racks as possible, evenly, and with as little copying as that
//! allows. Pure.
//!
//! The broker's `controller::placement` assigns only new partitions, so it need not consider existing
//! replicas.

use std::collections::{BTreeMap, BTreeSet};

use loggos_client::admin::Reassignment;
use loggos_client::metadata::{Node, TopicMetadata};
use loggos_protocol::ids::{BrokerId, PartitionId, TopicName, TopicPartition};

/// The replicas of each partition, with the preferred leader first.
pub type Assignment = BTreeMap<PartitionId, Vec<BrokerId>>;

/// The eligible brokers, each with the first broker of its rack, which identifies the rack. A broker without
/// a rack is a rack of its own.
pub type Racks = BTreeMap<BrokerId, BrokerId>;

type ReplicaCounts = BTreeMap<BrokerId, usize>;

pub fn racks<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> Racks {
    let mut firsts: BTreeMap<&str, BrokerId> = BTreeMap::new();
    let mut first = |node: &'a Node| match &node.rack {
        Some(rack) => *firsts.entry(rack).or_insert(node.id),
        None => node.id,
    };
    nodes.into_iter().map(|node| (node.id, first(node))).collect()
}

/// Changes `topics` to their state after the reassignments in progress. Until then metadata lists the old and
/// the new replicas together, and a plan based on that would keep both.
pub fn complete_moves<'a>(
    topics: impl IntoIterator<Item = (&'a TopicName, &'a mut TopicMetadata)>,
    moving: &BTreeMap<TopicPartition, Reassignment>,
) {
    for (name, topic) in topics {
        for (id, partition) in &mut topic.partitions {
            let topic_partition = TopicPartition { topic: name.clone(), partition: *id };
            let Some(reassignment) = moving.get(&topic_partition) else { continue };
            partition.replicas.retain(|replica| !reassignment.removing.contains(replica));
            // A reassignment completes when all remaining replicas are in sync.
            partition.isr.clone_from(&partition.replicas);
        }
    }
}

/// Spreads partitions over the brokers in `racks`, moving as little as possible; `None` if there are fewer
/// brokers than replicas.
pub fn plan(now: &Assignment, racks: &Racks, factor: Option<usize>) -> Option<Assignment> {
    let copies = |replicas: &Vec<BrokerId>| factor.unwrap_or(replicas.len());
    let most = now.values().map(copies).max().unwrap_or(0);
    if racks.len() < most || most == 0 {
        return None;
    }
    let nothing: ReplicaCounts = racks.keys().map(|broker| (*broker, 0)).collect();
    // Each broker's share in an assignment from scratch; racks of different sizes make it uneven.
    let mut fair = nothing.clone();
    for replicas in now.values() {
        fill(&mut Vec::new(), copies(replicas), &mut fair, racks);
    }
    let mut counts = nothing;
    let mut assigned: Assignment = now
        .iter()
        .map(|(id, replicas)| (*id, stay(replicas, copies(replicas), &mut counts, &fair, racks)))
        .collect();
    for (replicas, before) in assigned.values_mut().zip(now.values()) {
        fill(replicas, copies(before), &mut counts, racks);
    }
    while level(&mut assigned, &mut counts, racks) {}
    let mut leads: ReplicaCounts = BTreeMap::new();
    for replicas in assigned.values_mut() {
        // The replica with the fewest leaderships; a tie goes to the previous leader.
        let best = (0..replicas.len()).min_by_key(|at| leads.get(&replicas[*at]).copied().unwrap_or(0))?;
        replicas[..=best].rotate_right(1);
        *leads.entry(replicas[0]).or_default() += 1;
    }
    Some(assigned)
}

/// The least loaded broker for one more replica beside `others`, preferring racks that have none.
pub fn choose(others: &[BrokerId], counts: &ReplicaCounts, racks: &Racks) -> Option<BrokerId> {
    let is_taken = |broker: &BrokerId| others.iter().any(|other| racks.get(other) == racks.get(broker));
    let free = counts.iter().filter(|(broker, _)| !others.contains(broker));
    free.min_by_key(|(broker, count)| (is_taken(broker), **count)).map(|(broker, _)| *broker)
}

/// Adds replicas until there are `copies`.
fn fill(replicas: &mut Vec<BrokerId>, copies: usize, counts: &mut ReplicaCounts, racks: &Racks) {
    while replicas.len() < copies
        && let Some(broker) = choose(replicas, counts, racks)
    {
        *counts.entry(broker).or_default() += 1;
        replicas.push(broker);
    }
}

/// The replicas that can stay on their brokers.
fn stay(
    replicas: &[BrokerId],
    copies: usize,
    counts: &mut ReplicaCounts,
    fair: &ReplicaCounts,
    racks: &Racks,
) -> Vec<BrokerId> {
    let all: BTreeSet<_> = racks.values().collect();
    let doubles = copies.saturating_sub(all.len());
    let mut staying = Vec::new();
    for broker in replicas {
        let (Some(count), Some(fair)) = (counts.get_mut(broker), fair.get(broker)) else { continue };
        staying.push(*broker);
        // Allows one more than the fair share, since the remainder falls arbitrarily; `level` evens it out.
        if staying.len() <= copies && *count <= *fair && doubled(&staying, racks) <= doubles {
            *count += 1;
        } else {
            staying.pop();
        }
    }
    staying
}

/// How many of `replicas` share a rack with an earlier one.
fn doubled(replicas: &[BrokerId], racks: &Racks) -> usize {
    let shares = |at: usize| replicas[..at].iter().any(|other| racks.get(other) == racks.get(&replicas[at]));
    (0..replicas.len()).filter(|at| shares(*at)).count()
}

/// Moves single replicas to brokers that have at least two fewer, unless that loses a rack, and returns
/// whether any moved. The last partitions may have found only full brokers. Each step brings two counts
/// closer, so it terminates.
fn level(assigned: &mut Assignment, counts: &mut ReplicaCounts, racks: &Racks) -> bool {
    let mut has_moved = false;
    // From the end, where the newly added replicas are.
    for replicas in assigned.values_mut().rev() {
        for at in (0..replicas.len()).rev() {
            let from = replicas[at];
            let count = counts.get(&from).copied().unwrap_or(0);
            let doubles = doubled(replicas, racks);
            let may_take = |to: BrokerId| {
                let mut moved = replicas.clone();
                moved[at] = to;
                !replicas.contains(&to) && doubled(&moved, racks) <= doubles
            };
            let less = counts.iter().filter(|(to, less)| **less + 2 <= count && may_take(**to));
            let Some(to) = less.min_by_key(|(_, less)| **less).map(|(to, _)| *to) else { continue };
            replicas[at] = to;
            *counts.entry(from).or_default() -= 1;
            *counts.entry(to).or_default() += 1;
            has_moved = true;
        }
    }
    has_moved
}

#[cfg(test)]
pub(super) mod tests {
    use loggos_client::metadata::PartitionMetadata;
    use loggos_protocol::ids::{LeaderEpoch, TopicId};
    use loggos_protocol::kafka::ErrorCode;
    use proptest::prelude::*;

    use super::*;

    pub fn ids(raw: &[i32]) -> Vec<BrokerId> {
        raw.iter().copied().map(BrokerId::new).collect()
    }

    pub fn node(id: i32, rack: Option<&str>) -> Node {
        Node { id: BrokerId::new(id), host: String::new(), port: 1, rack: rack.map(str::to_owned) }
    }

    /// A topic with all replicas in sync.
    pub fn topic(replicas: &[&[i32]]) -> TopicMetadata {
        let partition = |raw: &[i32]| PartitionMetadata {
            leader: raw.first().copied().map(BrokerId::new),
            leader_epoch: LeaderEpoch::new(1),
            replicas: ids(raw),
            isr: ids(raw),
            error: ErrorCode::NONE,
        };
        let partitions = (0..).map(PartitionId::new).zip(replicas.iter().map(|raw| partition(raw))).collect();
        TopicMetadata { id: TopicId::NONE, internal: false, partitions, error: ErrorCode::NONE }
    }

    /// Brokers from 1 on, in these racks.
    fn in_racks(names: &[Option<&str>]) -> Racks {
        let nodes: Vec<Node> = (1..).zip(names).map(|(id, rack)| node(id, *rack)).collect();
        racks(&nodes)
    }

    fn assigned(replicas: &[&[i32]]) -> Assignment {
        (0..).map(PartitionId::new).zip(replicas.iter().map(|raw| ids(raw))).collect()
    }

    /// A round-robin assignment that ignores racks.
    fn round_robin(partitions: i32, factor: usize, brokers: i32) -> Assignment {
        let replicas =
            |id: i32| (0..factor as i32).map(|at| BrokerId::new((id + at) % brokers + 1)).collect();
        (0..partitions).map(|id| (PartitionId::new(id), replicas(id))).collect()
    }

    fn counts(assigned: &Assignment) -> ReplicaCounts {
        let mut counts = ReplicaCounts::new();
        assigned.values().flatten().for_each(|broker| *counts.entry(*broker).or_default() += 1);
        counts
    }

    /// How many replicas of `after` are on brokers where `before` had none.
    fn copied(before: &Assignment, after: &Assignment) -> usize {
        after.iter().flat_map(|(id, to)| to.iter().filter(|broker| !before[id].contains(broker))).count()
    }

    fn plan_is_fair(partitions: i32, factor: usize, before: i32, after: i32) -> Result<(), TestCaseError> {
        let now = round_robin(partitions, factor, before);
        let brokers = in_racks(&vec![None; after as usize]);
        let target = plan(&now, &brokers, None).expect("enough brokers");
        for replicas in target.values() {
            let distinct: BTreeSet<_> = replicas.iter().collect();
            prop_assert_eq!((distinct.len(), replicas.len()), (factor, factor));
            prop_assert!(replicas.iter().all(|broker| broker.raw() <= after));
        }
        let fair = (factor * partitions as usize).div_ceil(after as usize);
        let counts = counts(&target);
        prop_assert!(counts.values().all(|count| *count <= fair), "{counts:?} of {fair}");
        let again = plan(&target, &brokers, None).expect("enough brokers");
        prop_assert_eq!(copied(&target, &again), 0, "a plan that is done is done again");
        Ok(())
    }

    proptest! {
        #[test]
        fn a_plan_is_fair_and_moves_no_more_than_it_must(
            partitions in 1..20i32,
            factor in 1..4usize,
            before in 3..6i32,
            after in 3..8i32,
        ) {
            plan_is_fair(partitions, factor, before, after)?;
        }

        #[test]
        fn replicas_span_as_many_racks_as_possible(
            names in proptest::collection::vec(proptest::sample::select(vec![None, Some("a"), Some("b"), Some("c")]), 3..9),
            partitions in 1..30i32,
            before in 3..9i32,
            factor in 1..4usize,
            new_factor in proptest::option::of(1..4usize),
        ) {
            let brokers = in_racks(&names);
            let all: BTreeSet<_> = brokers.values().collect();
            let planned = plan(&round_robin(partitions, factor, before), &brokers, new_factor).expect("enough brokers");
            let factor = new_factor.unwrap_or(factor);
            for replicas in planned.values() {
                let distinct: BTreeSet<_> = replicas.iter().collect();
                let used: BTreeSet<_> = replicas.iter().map(|broker| brokers[broker]).collect();
                prop_assert_eq!((distinct.len(), replicas.len()), (factor, factor));
                prop_assert_eq!(used.len(), factor.min(all.len()));
            }
            // If racks differ much in size, a second plan may find a replica or two to level.
            let again = plan(&planned, &brokers, None).expect("enough brokers");
            prop_assert!(copied(&planned, &again) <= brokers.len(), "a plan that is done is done again");
        }
    }

    #[test]
    fn a_new_broker_gets_its_part_though_the_others_could_keep_all() {
        plan_is_fair(8, 3, 3, 4).expect("fair");
    }

    #[test]
    fn only_what_shares_a_rack_moves() {
        let brokers = in_racks(&[Some("a"), Some("a"), Some("b"), Some("b")]);
        let now = assigned(&[&[1, 2], &[3, 4], &[1, 3], &[4, 2]]);
        let target = plan(&now, &brokers, None).expect("enough brokers");
        assert_eq!(copied(&now, &target), 2);
        assert!(target.values().all(|replicas| doubled(replicas, &brokers) == 0), "{target:?}");
        assert!(counts(&target).values().all(|count| *count == 2), "{target:?}");
    }

    #[test]
    fn a_small_rack_keeps_more_and_is_left_alone() {
        let brokers = in_racks(&[Some("a"), Some("a"), Some("b"), Some("b"), Some("b"), Some("b")]);
        let now = assigned(&[&[1, 3], &[1, 4], &[1, 5], &[1, 6], &[2, 3], &[2, 4], &[2, 5], &[2, 6]]);
        let target = plan(&now, &brokers, None).expect("enough brokers");
        assert_eq!(copied(&now, &target), 0);
    }

    #[test]
    fn a_repeated_reassignment_changes_nothing() {
        let name = TopicName::new("t");
        // From brokers 1 and 4 to 2 and 3.
        let mut moving = topic(&[&[2, 3, 1, 4], &[3, 2]]);
        let reassignment =
            Reassignment { replicas: ids(&[2, 3, 1, 4]), adding: ids(&[2, 3]), removing: ids(&[1, 4]) };
        let topic_partition = TopicPartition { topic: name.clone(), partition: PartitionId::new(0) };
        complete_moves([(&name, &mut moving)], &BTreeMap::from([(topic_partition, reassignment)]));
        let now: Assignment = moving.partitions.into_iter().map(|(id, known)| (id, known.replicas)).collect();
        assert_eq!(now, assigned(&[&[2, 3], &[3, 2]]));
        let targets = racks(&[node(2, None), node(3, None)]);
        assert_eq!(plan(&now, &targets, None), Some(now));
    }

    #[test]
    fn too_few_brokers_are_rejected() {
        let now = assigned(&[&[1, 2]]);
        let one = in_racks(&[None]);
        assert_eq!(plan(&now, &one, None), None);
        assert_eq!(plan(&now, &one, Some(1)), Some(assigned(&[&[1]])));
    }
}
