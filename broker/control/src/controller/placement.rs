//! Assigns replicas to brokers. Pure.
//!
//! A partition's leader is a broker that leads the fewest of its topic, and among those the fewest overall,
//! which is round robin across topics in a balanced cluster. The followers are Kafka's, at a shift that moves
//! with each partition that a broker leads, so that a lost broker's load spreads over all others. Racks are
//! interleaved, and no rack gets a second replica while another has none.

use std::collections::{BTreeMap, BTreeSet};

use loggos_protocol::ids::{BrokerId, PartitionId};

use crate::metadata::View;

/// Each broker's number of preferred leaderships.
pub type Leads = BTreeMap<BrokerId, usize>;

/// The preferred leaderships in a view plus those assigned since, so that topics created in a row are spread
/// too.
#[derive(Debug, Default)]
pub struct LeaderCounts {
    version: u64,
    leads: Leads,
}

impl LeaderCounts {
    /// The current counts, given the newest view.
    pub fn at(&mut self, view: &View) -> &mut Leads {
        if self.version != view.version {
            self.version = view.version;
            self.leads = view.replica_counts.iter().map(|(id, counts)| (*id, counts.preferred)).collect();
        }
        &mut self.leads
    }
}

/// Assigns `count` more partitions to a topic whose preferred leaders are `had`, and adds them to `leads`;
/// `None` if there are fewer brokers than `factor`.
pub fn assign(
    brokers: &BTreeMap<BrokerId, Option<String>>,
    leads: &mut Leads,
    had: &[BrokerId],
    count: i32,
    factor: usize,
) -> Option<BTreeMap<PartitionId, Vec<BrokerId>>> {
    if factor == 0 || brokers.len() < factor {
        return None;
    }
    let order = interleaved(brokers);
    let of_topic = |broker: &BrokerId| had.iter().filter(|leader| *leader == broker).count();
    let mut led: Vec<(usize, usize)> =
        order.iter().map(|broker| (of_topic(broker), leads.get(broker).copied().unwrap_or(0))).collect();
    let first = i32::try_from(had.len()).ok()?;
    let mut assignment = BTreeMap::new();
    for number in first..first.checked_add(count)? {
        let start = (0..order.len()).min_by_key(|at| led[*at])?;
        let (of_topic, of_all) = led[start];
        assignment.insert(PartitionId::new(number), replicas(brokers, &order, start, of_all, factor));
        led[start] = (of_topic + 1, of_all + 1);
        leads.insert(order[start], of_all + 1);
    }
    Some(assignment)
}

/// Adds brokers to a partition's `replicas` until there are `factor`: from new racks first, and of those the
/// ones with the lowest `counts`, which it raises.
pub fn widen(
    brokers: &BTreeMap<BrokerId, Option<String>>,
    counts: &mut BTreeMap<BrokerId, usize>,
    replicas: &[BrokerId],
    factor: usize,
) -> Vec<BrokerId> {
    let mut chosen = replicas.to_vec();
    while chosen.len() < factor {
        let is_used =
            |rack: &Option<String>| rack.is_some() && chosen.iter().any(|id| brokers.get(id) == Some(rack));
        let others = brokers.iter().filter(|(id, _)| !chosen.contains(id));
        let Some((&next, _)) = others.min_by_key(|(id, rack)| (is_used(rack), counts.get(id).copied()))
        else {
            break;
        };
        *counts.entry(next).or_default() += 1;
        chosen.push(next);
    }
    chosen
}

/// An invalid manual assignment, with Kafka's message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum AssignmentError {
    #[error("The manual partition assignment includes an empty replica list.")]
    Empty,
    #[error("The manual partition assignment includes broker {0}, but no such broker is registered.")]
    UnknownBroker(BrokerId),
    #[error("The manual partition assignment includes the broker {0} more than once.")]
    DuplicateBroker(BrokerId),
    #[error(
        "The manual partition assignment includes a partition with {found} replica(s), but this is not \
         consistent with previous partitions, which have {factor} replica(s)."
    )]
    Inconsistent { found: usize, factor: usize },
    #[error("Found multiple manual partition assignments for partition {0}")]
    DuplicatePartition(PartitionId),
    #[error("partitions should be a consecutive 0-based integer sequence")]
    NotConsecutive,
    #[error(
        "Attempted to add {added} additional partition(s), but only {given} assignment(s) were specified."
    )]
    Count { added: i32, given: usize },
}

/// Validates replica lists of `factor` replicas each, or as many as the first has.
pub(super) fn check(
    lists: &[Vec<BrokerId>],
    factor: Option<usize>,
    is_registered: impl Fn(&BrokerId) -> bool,
) -> Result<(), AssignmentError> {
    let Some(factor) = factor.or(lists.first().map(Vec::len)) else { return Ok(()) };
    for list in lists {
        if list.is_empty() {
            return Err(AssignmentError::Empty);
        }
        let mut sorted = list.clone();
        sorted.sort_unstable();
        if let Some(unknown) = sorted.iter().find(|broker| !is_registered(broker)) {
            return Err(AssignmentError::UnknownBroker(*unknown));
        }
        if let Some(twice) = sorted.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(AssignmentError::DuplicateBroker(twice[0]));
        }
        if list.len() != factor {
            return Err(AssignmentError::Inconsistent { found: list.len(), factor });
        }
    }
    Ok(())
}

/// A new topic's partitions as a request assigns them, if they are numbered from 0 on, each once.
pub(super) fn numbered(
    assigned: &[(PartitionId, Vec<BrokerId>)],
    is_registered: impl Fn(&BrokerId) -> bool,
) -> Result<BTreeMap<PartitionId, Vec<BrokerId>>, AssignmentError> {
    let lists: Vec<Vec<BrokerId>> = assigned.iter().map(|(_, list)| list.clone()).collect();
    check(&lists, None, is_registered)?;
    let mut assignment = BTreeMap::new();
    for (partition, list) in assigned {
        if assignment.insert(*partition, list.clone()).is_some() {
            return Err(AssignmentError::DuplicatePartition(*partition));
        }
    }
    if assignment.keys().zip(0..).any(|(partition, number)| partition.raw() != number) {
        return Err(AssignmentError::NotConsecutive);
    }
    Ok(assignment)
}

fn replicas(
    brokers: &BTreeMap<BrokerId, Option<String>>,
    order: &[BrokerId],
    start: usize,
    shift: usize,
    factor: usize,
) -> Vec<BrokerId> {
    let leader = order[start % order.len()];
    let mut chosen = vec![leader];
    let mut racks = BTreeSet::from([brokers.get(&leader).cloned().flatten()]);
    let others = order.len() - 1;
    let candidates: Vec<BrokerId> =
        (0..others).map(|step| order[(start + 1 + (shift + step) % others.max(1)) % order.len()]).collect();
    // First from racks that have no replica, then from any.
    for wants_new_rack in [true, false] {
        for candidate in &candidates {
            let rack = brokers.get(candidate).cloned().flatten();
            let is_new = rack.is_none() || !racks.contains(&rack);
            if chosen.len() < factor && !chosen.contains(candidate) && (is_new || !wants_new_rack) {
                chosen.push(*candidate);
                racks.insert(rack);
            }
        }
    }
    chosen
}

/// Brokers of different racks side by side.
fn interleaved(brokers: &BTreeMap<BrokerId, Option<String>>) -> Vec<BrokerId> {
    let mut racks: BTreeMap<&Option<String>, Vec<BrokerId>> = BTreeMap::new();
    for (id, rack) in brokers {
        racks.entry(rack).or_default().push(*id);
    }
    let longest = racks.values().map(Vec::len).max().unwrap_or(0);
    (0..longest).flat_map(|at| racks.values().filter_map(move |ids| ids.get(at).copied())).collect()
}

#[cfg(test)]
mod tests {
    use loggos_protocol::ids::{TopicId, TopicName};
    use proptest::prelude::*;

    use super::*;
    use crate::metadata::{PartitionView, TopicView};

    /// By how much the busiest of `brokers` has more than the idlest.
    fn spread(
        brokers: &BTreeMap<BrokerId, Option<String>>,
        work: impl IntoIterator<Item = BrokerId>,
    ) -> usize {
        let mut counts: Leads = brokers.keys().map(|id| (*id, 0)).collect();
        work.into_iter().for_each(|id| *counts.entry(id).or_default() += 1);
        let (most, least) = (counts.values().max(), counts.values().min());
        most.copied().unwrap_or(0) - least.copied().unwrap_or(0)
    }

    proptest! {
        #[test]
        fn replicas_differ_leaders_are_spread_and_racks_are_used(
            racks in proptest::collection::vec(proptest::option::of(0..3u8), 1..9),
            others in proptest::collection::vec(0..20usize, 9),
            count in 1..40i32,
            added in 0..10i32,
            factor in 1..4usize,
        ) {
            let brokers: BTreeMap<BrokerId, Option<String>> = racks
                .iter()
                .enumerate()
                .map(|(id, rack)| (BrokerId::new(id as i32), rack.map(|rack| rack.to_string())))
                .collect();
            let mut leads: Leads = brokers.keys().copied().zip(others).collect();
            let Some(mut assignment) = assign(&brokers, &mut leads, &[], count, factor) else {
                prop_assert!(brokers.len() < factor);
                return Ok(());
            };
            // Some of its partitions may come later.
            let had: Vec<BrokerId> = assignment.values().map(|replicas| replicas[0]).collect();
            assignment.extend(assign(&brokers, &mut leads, &had, added, factor).expect("as before"));
            prop_assert!(assignment.keys().map(|id| id.raw()).eq(0..count + added));
            for replicas in assignment.values() {
                let distinct: BTreeSet<_> = replicas.iter().collect();
                prop_assert_eq!(distinct.len(), factor);
                let known: BTreeSet<_> = replicas.iter().filter_map(|id| brokers[id].clone()).collect();
                let all: BTreeSet<_> = brokers.values().flatten().cloned().collect();
                let nameless = replicas.iter().filter(|id| brokers[id].is_none()).count();
                prop_assert!(known.len() + nameless >= factor.min(all.len()));
            }
            prop_assert!(spread(&brokers, assignment.values().map(|replicas| replicas[0])) <= 1);
        }

        #[test]
        fn many_small_topics_share_the_brokers(
            (racks, of_each) in (1..4i32, 1..4i32),
            topics in proptest::collection::vec(1..4i32, 1..60),
            factor in 1..4usize,
        ) {
            let brokers: BTreeMap<BrokerId, Option<String>> =
                (0..racks * of_each).map(|id| (BrokerId::new(id), Some((id % racks).to_string()))).collect();
            prop_assume!(brokers.len() >= factor);
            let mut leads = Leads::new();
            let assignment: Vec<Vec<BrokerId>> = topics
                .into_iter()
                .flat_map(|count| assign(&brokers, &mut leads, &[], count, factor).expect("enough brokers"))
                .map(|(_, replicas)| replicas)
                .collect();
            prop_assert!(spread(&brokers, assignment.iter().map(|replicas| replicas[0])) <= 1);
            prop_assert!(spread(&brokers, assignment.into_iter().flatten()) <= factor);
        }
    }

    #[test]
    fn assigned_partitions_begin_at_0_follow_one_another_and_are_alike() {
        let assigned = |given: &[(i32, &[i32])]| {
            let brokers = |list: &[i32]| list.iter().copied().map(BrokerId::new).collect();
            let given: Vec<_> =
                given.iter().map(|(number, list)| (PartitionId::new(*number), brokers(list))).collect();
            numbered(&given, |broker| broker.raw() < 4).map(|assignment| assignment.len())
        };
        assert_eq!(assigned(&[(1, &[2, 1]), (0, &[1, 2])]), Ok(2));
        for (given, part) in [
            (&[(1, &[1][..]), (2, &[2])][..], "0-based"),
            (&[(0, &[1]), (0, &[2])], "multiple manual partition assignments for partition 0"),
            (&[(0, &[1]), (1, &[1, 2])], "2 replica(s), but this is not consistent"),
            (&[(0, &[1, 1])], "the broker 1 more than once"),
            (&[(0, &[7])], "broker 7, but no such broker"),
            (&[(0, &[])], "empty replica list"),
        ] {
            let rejected = assigned(given).expect_err("invalid").to_string();
            assert!(rejected.contains(part), "{rejected}");
        }
    }

    #[test]
    fn added_replicas_go_to_new_racks_and_idle_brokers() {
        let brokers = (1..)
            .map(BrokerId::new)
            .zip(["a", "a", "b", "b", "c"].map(|rack| Some(rack.to_owned())))
            .collect();
        let mut counts = BTreeMap::new();
        let mut widened = || widen(&brokers, &mut counts, &[BrokerId::new(1)], 3);
        assert_eq!([widened(), widened()], [[1, 3, 5], [1, 4, 5]].map(|ids| ids.map(BrokerId::new)));
    }

    #[test]
    fn topics_count_before_a_view_shows_them_and_once_when_it_does() {
        let brokers = (1..=3).map(|id| (BrokerId::new(id), None)).collect();
        let mut view = View { version: 1, ..View::default() };
        let mut leader_counts = LeaderCounts::default();
        let mut make = |view: &View| {
            assign(&brokers, leader_counts.at(view), &[], 1, 2).expect("enough brokers")[&PartitionId::new(0)]
                .clone()
        };
        let made: Vec<Vec<BrokerId>> = (0..30).map(|_| make(&view)).collect();
        assert_eq!(spread(&brokers, made.iter().map(|replicas| replicas[0])), 0);
        assert_eq!(spread(&brokers, made.into_iter().flatten()), 0);
        let partition = PartitionView { replicas: vec![BrokerId::new(1)], ..PartitionView::default() };
        let topic = TopicView {
            name: TopicName::new("seen"),
            id: TopicId::NONE,
            configs: BTreeMap::new(),
            partitions: vec![(PartitionId::new(0), partition)].into(),
            version: 1,
        };
        view.set_topic(&topic.name.clone(), Some(topic));
        view.version = 2;
        assert_eq!([make(&view)[0], make(&view)[0], make(&view)[0]].map(|id| id.raw()), [2, 3, 1]);
    }
}
