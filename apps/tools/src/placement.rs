//! Which brokers are to keep a partition: in as many racks as can be, each broker with its fair part, and with as
//! little to copy as that allows. Pure. Called by `reassign` and `broker`.
//!
//! The broker's own `controller::placement` places what is new, and so need not ask where replicas are already.

use std::collections::{BTreeMap, BTreeSet};

use loggos_client::admin::Reassignment;
use loggos_client::metadata::{Node, TopicMetadata};
use loggos_protocol::ids::{BrokerId, PartitionId, TopicName, TopicPartition};

/// Where partitions are: the preferred leader first.
pub type Placed = BTreeMap<PartitionId, Vec<BrokerId>>;

/// The brokers that may take replicas, each with the first one of its rack, which stands for the rack. One that names
/// no rack is a rack of its own.
pub type Racks = BTreeMap<BrokerId, BrokerId>;

/// How many replicas each broker keeps.
type Kept = BTreeMap<BrokerId, usize>;

/// The racks of `nodes`.
pub fn racks<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> Racks {
    let mut firsts: BTreeMap<&str, BrokerId> = BTreeMap::new();
    let mut first = |node: &'a Node| match &node.rack {
        Some(rack) => *firsts.entry(rack).or_insert(node.id),
        None => node.id,
    };
    nodes.into_iter().map(|node| (node.id, first(node))).collect()
}

/// Shows `topics` as they are when all that is `moving` has moved. Until then metadata tells the old replicas
/// and the new ones together, and a plan based on that would keep both.
pub fn complete_moves<'a>(
    topics: impl IntoIterator<Item = (&'a TopicName, &'a mut TopicMetadata)>,
    moving: &BTreeMap<TopicPartition, Reassignment>,
) {
    for (name, topic) in topics {
        for (id, partition) in &mut topic.partitions {
            let place = TopicPartition { topic: name.clone(), partition: *id };
            let Some(reassignment) = moving.get(&place) else { continue };
            partition.replicas.retain(|replica| !reassignment.removing.contains(replica));
            // A move ends when all that are left are in sync.
            partition.isr.clone_from(&partition.replicas);
        }
    }
}

/// Spreads partitions over the brokers in `racks`, moving as little as possible; `None` when there are fewer than copies.
pub fn plan(now: &Placed, racks: &Racks, factor: Option<usize>) -> Option<Placed> {
    let copies = |replicas: &Vec<BrokerId>| factor.unwrap_or(replicas.len());
    let most = now.values().map(copies).max().unwrap_or(0);
    if racks.len() < most || most == 0 {
        return None;
    }
    let nothing: Kept = racks.keys().map(|broker| (*broker, 0)).collect();
    // Each broker's share if nothing were placed yet: racks of different sizes make it uneven.
    let mut fair = nothing.clone();
    for replicas in now.values() {
        fill(&mut Vec::new(), copies(replicas), &mut fair, racks);
    }
    let mut kept = nothing;
    let mut placed: Placed = now
        .iter()
        .map(|(id, replicas)| (*id, stay(replicas, copies(replicas), &mut kept, &fair, racks)))
        .collect();
    for (replicas, before) in placed.values_mut().zip(now.values()) {
        fill(replicas, copies(before), &mut kept, racks);
    }
    while level(&mut placed, &mut kept, racks) {}
    let mut leads: Kept = BTreeMap::new();
    for replicas in placed.values_mut() {
        // The one that leads least; of those the first, which has led before.
        let best = (0..replicas.len()).min_by_key(|at| leads.get(&replicas[*at]).copied().unwrap_or(0))?;
        replicas[..=best].rotate_right(1);
        *leads.entry(replicas[0]).or_default() += 1;
    }
    Some(placed)
}

/// The broker for one more replica beside `others`: in a rack that has none if there is one, and of those the one that
/// keeps least.
pub fn choose(others: &[BrokerId], kept: &Kept, racks: &Racks) -> Option<BrokerId> {
    let is_taken = |broker: &BrokerId| others.iter().any(|other| racks.get(other) == racks.get(broker));
    let free = kept.iter().filter(|(broker, _)| !others.contains(broker));
    free.min_by_key(|(broker, count)| (is_taken(broker), **count)).map(|(broker, _)| *broker)
}

/// Adds replicas until there are `copies`.
fn fill(replicas: &mut Vec<BrokerId>, copies: usize, kept: &mut Kept, racks: &Racks) {
    while replicas.len() < copies
        && let Some(broker) = choose(replicas, kept, racks)
    {
        *kept.entry(broker).or_default() += 1;
        replicas.push(broker);
    }
}

/// Those of `replicas` that may stay.
fn stay(replicas: &[BrokerId], copies: usize, kept: &mut Kept, fair: &Kept, racks: &Racks) -> Vec<BrokerId> {
    let all: BTreeSet<_> = racks.values().collect();
    let doubles = copies.saturating_sub(all.len());
    let mut staying = Vec::new();
    for broker in replicas {
        let (Some(count), Some(fair)) = (kept.get_mut(broker), fair.get(broker)) else { continue };
        staying.push(*broker);
        // One more than is fair, as it is chance who gets the odd ones: `level` sees to the rest.
        if staying.len() <= copies && *count <= *fair && doubled(&staying, racks) <= doubles {
            *count += 1;
        } else {
            staying.pop();
        }
    }
    staying
}

/// How many of `replicas` stand in a rack with one before them.
fn doubled(replicas: &[BrokerId], racks: &Racks) -> usize {
    let shares = |at: usize| replicas[..at].iter().any(|other| racks.get(other) == racks.get(&replicas[at]));
    (0..replicas.len()).filter(|at| shares(*at)).count()
}

/// Moves single copies to brokers that keep at least two less, where no rack is lost by it; whether there were any.
/// The last partitions may have found only brokers that were full already. Each step brings two counts nearer to one
/// another, so that there is an end to it.
fn level(placed: &mut Placed, kept: &mut Kept, racks: &Racks) -> bool {
    let mut has_moved = false;
    // From the end, where those stand that have come anew.
    for replicas in placed.values_mut().rev() {
        for at in (0..replicas.len()).rev() {
            let from = replicas[at];
            let count = kept.get(&from).copied().unwrap_or(0);
            let doubles = doubled(replicas, racks);
            let may_take = |to: BrokerId| {
                let mut moved = replicas.clone();
                moved[at] = to;
                !replicas.contains(&to) && doubled(&moved, racks) <= doubles
            };
            let less = kept.iter().filter(|(to, less)| **less + 2 <= count && may_take(**to));
            let Some(to) = less.min_by_key(|(_, less)| **less).map(|(to, _)| *to) else { continue };
            replicas[at] = to;
            *kept.entry(from).or_default() -= 1;
            *kept.entry(to).or_default() += 1;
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

    fn placed(replicas: &[&[i32]]) -> Placed {
        (0..).map(PartitionId::new).zip(replicas.iter().map(|raw| ids(raw))).collect()
    }

    /// One after the other over so many brokers, as without racks.
    fn around(partitions: i32, factor: usize, brokers: i32) -> Placed {
        let replicas =
            |id: i32| (0..factor as i32).map(|at| BrokerId::new((id + at) % brokers + 1)).collect();
        (0..partitions).map(|id| (PartitionId::new(id), replicas(id))).collect()
    }

    fn kept(placed: &Placed) -> Kept {
        let mut kept = Kept::new();
        placed.values().flatten().for_each(|broker| *kept.entry(*broker).or_default() += 1);
        kept
    }

    /// How many copies `after` has where `before` had none.
    fn copied(before: &Placed, after: &Placed) -> usize {
        after.iter().flat_map(|(id, to)| to.iter().filter(|broker| !before[id].contains(broker))).count()
    }

    fn plan_is_fair(partitions: i32, factor: usize, before: i32, after: i32) -> Result<(), TestCaseError> {
        let now = around(partitions, factor, before);
        let brokers = in_racks(&vec![None; after as usize]);
        let wanted = plan(&now, &brokers, None).expect("enough brokers");
        for replicas in wanted.values() {
            let distinct: BTreeSet<_> = replicas.iter().collect();
            prop_assert_eq!((distinct.len(), replicas.len()), (factor, factor));
            prop_assert!(replicas.iter().all(|broker| broker.raw() <= after));
        }
        let fair = (factor * partitions as usize).div_ceil(after as usize);
        let kept = kept(&wanted);
        prop_assert!(kept.values().all(|count| *count <= fair), "{kept:?} of {fair}");
        let again = plan(&wanted, &brokers, None).expect("enough brokers");
        prop_assert_eq!(copied(&wanted, &again), 0, "a plan that is done is done again");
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
        fn replicas_stand_in_as_many_racks_as_can_be(
            names in proptest::collection::vec(proptest::sample::select(vec![None, Some("a"), Some("b"), Some("c")]), 3..9),
            partitions in 1..30i32,
            before in 3..9i32,
            factor in 1..4usize,
            wanted in proptest::option::of(1..4usize),
        ) {
            let brokers = in_racks(&names);
            let all: BTreeSet<_> = brokers.values().collect();
            let planned = plan(&around(partitions, factor, before), &brokers, wanted).expect("enough brokers");
            let factor = wanted.unwrap_or(factor);
            for replicas in planned.values() {
                let distinct: BTreeSet<_> = replicas.iter().collect();
                let used: BTreeSet<_> = replicas.iter().map(|broker| brokers[broker]).collect();
                prop_assert_eq!((distinct.len(), replicas.len()), (factor, factor));
                prop_assert_eq!(used.len(), factor.min(all.len()));
            }
            // Where racks differ much in size a second look may find a copy or two to level.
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
        let now = placed(&[&[1, 2], &[3, 4], &[1, 3], &[4, 2]]);
        let wanted = plan(&now, &brokers, None).expect("enough brokers");
        assert_eq!(copied(&now, &wanted), 2);
        assert!(wanted.values().all(|replicas| doubled(replicas, &brokers) == 0), "{wanted:?}");
        assert!(kept(&wanted).values().all(|count| *count == 2), "{wanted:?}");
    }

    #[test]
    fn a_small_rack_keeps_more_and_is_left_alone() {
        let brokers = in_racks(&[Some("a"), Some("a"), Some("b"), Some("b"), Some("b"), Some("b")]);
        let now = placed(&[&[1, 3], &[1, 4], &[1, 5], &[1, 6], &[2, 3], &[2, 4], &[2, 5], &[2, 6]]);
        let wanted = plan(&now, &brokers, None).expect("enough brokers");
        assert_eq!(copied(&now, &wanted), 0);
    }

    #[test]
    fn a_move_that_is_asked_for_again_changes_nothing() {
        let name = TopicName::new("t");
        // From brokers 1 and 4 to 2 and 3.
        let mut moving = topic(&[&[2, 3, 1, 4], &[3, 2]]);
        let reassignment =
            Reassignment { replicas: ids(&[2, 3, 1, 4]), adding: ids(&[2, 3]), removing: ids(&[1, 4]) };
        let place = TopicPartition { topic: name.clone(), partition: PartitionId::new(0) };
        complete_moves([(&name, &mut moving)], &BTreeMap::from([(place, reassignment)]));
        let now: Placed = moving.partitions.into_iter().map(|(id, known)| (id, known.replicas)).collect();
        assert_eq!(now, placed(&[&[2, 3], &[3, 2]]));
        let targets = racks(&[node(2, None), node(3, None)]);
        assert_eq!(plan(&now, &targets, None), Some(now));
    }

    #[test]
    fn too_few_brokers_are_refused() {
        let now = placed(&[&[1, 2]]);
        let one = in_racks(&[None]);
        assert_eq!(plan(&now, &one, None), None);
        assert_eq!(plan(&now, &one, Some(1)), Some(placed(&[&[1]])));
    }
}
