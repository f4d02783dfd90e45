//! The assignor of share groups. Gives each partition to max(2, ⌈members / partitions⌉) members, evenly, and
//! moves as few partitions as possible. The minimum of two keeps a partition consumed while a dead member's
//! session has yet to expire. Pure.

use std::collections::{BTreeMap, BTreeSet};

use loggos_protocol::ids::{PartitionId, TopicId};

use crate::group::assignor::{AssignableTopics, Subscriber, TopicIdPartition, TopicIdPartitionSet};

/// The name of Kafka's only share assignor, which tools show.
pub const ASSIGNOR: &str = "simple";
const SHARERS_MIN: usize = 2;

/// For each partition with a backlog, the number of records that have been waiting to be delivered to a
/// member.
pub type Backlogs = BTreeMap<TopicIdPartition, i64>;

/// Computes the assignments, in the order of `members`. Topics with the same subscribers are balanced
/// together.
pub(super) fn assign(members: &[Subscriber], topics: &AssignableTopics) -> Vec<TopicIdPartitionSet> {
    let mut subscribers: BTreeMap<TopicId, Vec<usize>> = BTreeMap::new();
    for (index, member) in members.iter().enumerate() {
        for topic in &member.topics {
            subscribers.entry(*topic).or_default().push(index);
        }
    }

    let mut pools: BTreeMap<Vec<usize>, TopicIdPartitionSet> = BTreeMap::new();
    for (topic, indexes) in subscribers {
        let partitions = (0..topics.partitions(topic)).map(|partition| (topic, PartitionId::new(partition)));
        pools.entry(indexes).or_default().extend(partitions);
    }

    let mut assignments = vec![TopicIdPartitionSet::new(); members.len()];
    for (indexes, partitions) in pools.iter().filter(|(_, partitions)| !partitions.is_empty()) {
        let mut held: Vec<TopicIdPartitionSet> =
            indexes.iter().map(|index| &members[*index].previous & partitions).collect();
        let sharers = held.len().div_ceil(partitions.len()).max(SHARERS_MIN).min(held.len());
        share(&mut held, partitions, sharers);
        balance(&mut held, sharers * partitions.len());
        for (index, held) in indexes.iter().zip(held) {
            assignments[*index].extend(held);
        }
    }
    assignments
}

/// Lends an extra partition with a backlog to each member whose own partitions (in `assignments`) have no
/// backlog. `borrowed` has each member's extra partition, and is updated. A member keeps its extra partition
/// while that has a backlog, or else gets the partition with the most waiting records per member.
pub(super) fn lend(
    members: &[Subscriber],
    assignments: &[TopicIdPartitionSet],
    backlogs: &Backlogs,
    borrowed: &mut [Option<TopicIdPartition>],
) {
    let mut sharers: BTreeMap<TopicIdPartition, i64> = BTreeMap::new();
    for partition in assignments.iter().flatten().filter(|partition| backlogs.contains_key(partition)) {
        *sharers.entry(*partition).or_default() += 1;
    }
    sharers.retain(|partition, count| backlogs[partition] > *count);

    for ((member, own), borrowed) in members.iter().zip(assignments).zip(borrowed) {
        if own.iter().any(|partition| sharers.contains_key(partition)) {
            *borrowed = None;
            continue;
        }

        let candidates = sharers
            .iter_mut()
            .filter(|(one, count)| member.topics.contains(&one.0) && backlogs[one] > **count);
        let best = candidates.max_by_key(|(one, count)| (Some(**one) == *borrowed, backlogs[one] / **count));
        if let Some((partition, count)) = best {
            *count += 1;
            *borrowed = Some(*partition);
        } else {
            *borrowed = None;
        }
    }
}

/// Assigns each partition to exactly `sharers` members; `held` has each member's partitions. A partition with
/// too many members is taken from the most loaded, and one with too few is given to the least loaded.
fn share(held: &mut [TopicIdPartitionSet], partitions: &TopicIdPartitionSet, sharers: usize) {
    let mut counts: BTreeMap<TopicIdPartition, usize> =
        partitions.iter().map(|partition| (*partition, 0)).collect();
    for partition in held.iter().flatten() {
        *counts.entry(*partition).or_default() += 1;
    }

    let mut by_load: BTreeSet<(usize, usize)> = held.iter().map(TopicIdPartitionSet::len).zip(0..).collect();
    for (partition, count) in counts {
        for _ in 0..count.abs_diff(sharers) {
            let has_it = |entry: &&(usize, usize)| held[entry.1].contains(&partition);
            let chosen = if count > sharers {
                by_load.iter().rfind(has_it)
            } else {
                by_load.iter().find(|entry| !has_it(entry))
            };
            let (load, index) = *chosen.expect("a partition has no more sharers than there are members");

            if count > sharers {
                held[index].remove(&partition);
            } else {
                held[index].insert(partition);
            }
            by_load.remove(&(load, index));
            by_load.insert((held[index].len(), index));
        }
    }
}

/// Moves partitions from the most to the least loaded member, until their loads differ by at most one. `held`
/// has each member's partitions, and `total` is the sum of their sizes.
fn balance(held: &mut [TopicIdPartitionSet], total: usize) {
    let low = total / held.len();
    let high = total.div_ceil(held.len());
    loop {
        let loads = || held.iter().map(TopicIdPartitionSet::len).zip(0_usize..);
        let Some((least, to)) = loads().min() else { return };
        let Some((most, from)) = loads().max() else { return };
        if most <= least + 1 {
            return;
        }

        let count = (most - high).min(low - least).max(1);
        // `from` has more partitions than `to`, so it has at least one that `to` lacks. That partition can
        // move, so the loop makes progress.
        let moved: Vec<TopicIdPartition> = held[from].difference(&held[to]).take(count).copied().collect();
        for partition in moved {
            held[from].remove(&partition);
            held[to].insert(partition);
        }
    }
}

#[cfg(test)]
mod tests {
    use loggos_protocol::ids::{MemberId, TopicName};
    use proptest::prelude::*;

    use super::*;

    fn id(topic: usize) -> TopicId {
        TopicId::from_bytes([topic as u8 + 1; 16])
    }

    fn topics(sizes: &[i32]) -> AssignableTopics {
        AssignableTopics::new(
            sizes.iter().enumerate().map(|(n, size)| (TopicName::new(format!("t{n}")), id(n), *size)),
        )
    }

    fn member(topics: impl IntoIterator<Item = usize>, previous: Option<&TopicIdPartitionSet>) -> Subscriber {
        let topics = topics.into_iter().map(id).collect();
        let previous = previous.cloned().unwrap_or_default();
        Subscriber { id: MemberId::new("m"), instance: None, topics, previous }
    }

    fn sharers(assignments: &[TopicIdPartitionSet]) -> BTreeMap<TopicIdPartition, usize> {
        let mut counts = BTreeMap::new();
        assignments.iter().flatten().for_each(|partition| *counts.entry(*partition).or_default() += 1);
        counts
    }

    proptest! {
        #[test]
        fn partitions_are_shared_evenly_and_stay_where_they_are(
            sizes in prop::collection::vec(1..12, 1..4),
            counts in prop::collection::vec(1..40_usize, 1..6),
        ) {
            let (topics, partitions) = (topics(&sizes), sizes.iter().sum::<i32>() as usize);
            let members = |count: usize, before: &[TopicIdPartitionSet]| -> Vec<Subscriber> {
                (0..count).map(|n| member(0..sizes.len(), before.get(n))).collect()
            };
            let mut before = Vec::new();
            for count in counts {
                let after = assign(&members(count, &before), &topics);
                let expected = count.div_ceil(partitions).max(2).min(count);
                prop_assert_eq!(sharers(&after).into_values().collect::<Vec<_>>(), vec![expected; partitions]);
                let loads: BTreeSet<usize> = after.iter().map(TopicIdPartitionSet::len).collect();
                prop_assert!(loads.iter().all(|load| *load > 0 && load - loads.first().unwrap() <= 1));
                prop_assert_eq!(&assign(&members(count, &after), &topics), &after);
                before = after;
            }
        }

        #[test]
        fn each_member_gets_only_its_own_topics_and_each_partition_a_member(
            subscriptions in prop::collection::vec(prop::collection::btree_set(0..3_usize, 1..4), 1..12),
        ) {
            let topics = topics(&[1, 3, 8]);
            let members: Vec<_> = subscriptions.iter().map(|own| member(own.iter().copied(), None)).collect();
            let assignments = assign(&members, &topics);
            for (member, held) in members.iter().zip(&assignments) {
                prop_assert!(!held.is_empty() && held.iter().all(|(topic, _)| member.topics.contains(topic)));
            }
            let subscribed: BTreeSet<TopicId> = members.iter().flat_map(|member| member.topics.clone()).collect();
            let partitions: i32 = subscribed.iter().map(|topic| topics.partitions(*topic)).sum();
            prop_assert_eq!(sharers(&assignments).len(), partitions as usize);
        }
    }

    #[test]
    fn a_backlog_gets_as_many_idle_members_as_it_has_records_and_returns_them() {
        let members = vec![member([0], None); 12];
        let assignments = assign(&members, &topics(&[6]));
        let mut borrowed = [None; 12];
        for (records, expected) in [(300, 10), (5, 3), (2, 0)] {
            lend(&members, &assignments, &[((id(0), PartitionId::new(4)), records)].into(), &mut borrowed);
            assert_eq!(borrowed.iter().flatten().count(), expected);
        }
    }

    #[test]
    fn a_new_member_takes_only_its_share() {
        let topics = topics(&[12]);
        let before = assign(&vec![member([0], None); 3], &topics);
        let members: Vec<_> = (0..4).map(|n| member([0], before.get(n))).collect();
        let after = assign(&members, &topics);
        assert!(before.iter().zip(&after).all(|(before, after)| after.is_subset(before)));
    }
}
