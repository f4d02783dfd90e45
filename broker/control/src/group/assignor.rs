//! The server-side assignors (KIP-848). `uniform` spreads all partitions evenly and moves as few partitions
//! as possible; `range` gives each member the same consecutive range of each topic. Pure.

use std::collections::{BTreeMap, BTreeSet};

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use loggos_protocol::ids::{MemberId, PartitionId, TopicId, TopicName};

/// A partition, named by topic id.
pub type TopicIdPartition = (TopicId, PartitionId);

/// The partitions that a member owns or is assigned.
pub type TopicIdPartitionSet = BTreeSet<TopicIdPartition>;

/// The most passes that the `uniform` assignor makes over all partitions when the members' subscriptions
/// differ. Each pass moves partitions from overloaded members to less loaded subscribers.
const BALANCE_ROUNDS: usize = 64;

/// The cluster's topics as the assignors see them: names, ids and partition counts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AssignableTopics {
    by_name: OrdMap<TopicName, (TopicId, i32)>,
    names: OrdMap<TopicId, TopicName>,
}

impl AssignableTopics {
    pub fn new(topics: impl Iterator<Item = (TopicName, TopicId, i32)>) -> Self {
        let mut found = Self::default();
        for (name, id, partitions) in topics {
            found.names.insert(id, name.clone());
            found.by_name.insert(name, (id, partitions));
        }
        found
    }

    /// Sets a topic's id and partition count, or removes it.
    pub(super) fn set(&mut self, name: &TopicName, topic: Option<(TopicId, i32)>) {
        if let Some((id, _)) = self.by_name.remove(name) {
            self.names.remove(&id);
        }
        if let Some((id, partitions)) = topic {
            self.names.insert(id, name.clone());
            self.by_name.insert(name.clone(), (id, partitions));
        }
    }

    /// The topics that were created, deleted or given partitions since `earlier`.
    pub(super) fn changed_since(&self, earlier: &Self) -> BTreeSet<TopicName> {
        let changed = earlier.by_name.diff(&self.by_name).map(|difference| match difference {
            DiffItem::Add(name, _) | DiffItem::Remove(name, _) | DiffItem::Update { new: (name, _), .. } => {
                name
            }
        });
        changed.cloned().collect()
    }

    /// The topics that were created, deleted or recreated since `earlier`.
    pub(super) fn created_or_deleted_since(&self, earlier: &Self) -> BTreeSet<TopicName> {
        let mut changed = self.changed_since(earlier);
        changed.retain(|name| earlier.id(name) != self.id(name));
        changed
    }

    pub fn id(&self, name: &TopicName) -> Option<TopicId> {
        self.by_name.get(name).map(|(id, _)| *id)
    }

    pub fn name(&self, id: TopicId) -> Option<&TopicName> {
        self.names.get(&id)
    }

    pub fn partitions(&self, id: TopicId) -> i32 {
        self.name(id).and_then(|name| self.by_name.get(name)).map_or(0, |(_, count)| *count)
    }

    pub fn names(&self) -> impl Iterator<Item = (&TopicName, TopicId)> {
        self.by_name.iter().map(|(name, (id, _))| (name, *id))
    }
}

/// The server-side assignors, which are the same as Kafka's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Assignor {
    /// Spreads all partitions evenly, and keeps them with their previous owners where possible.
    #[default]
    Uniform,
    /// Gives each member a consecutive range of each topic's partitions.
    Range,
}

impl Assignor {
    pub fn from_name(name: &str) -> Option<Self> {
        match name {
            "uniform" => Some(Self::Uniform),
            "range" => Some(Self::Range),
            _ => None,
        }
    }

    pub const fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
        }
    }

    pub fn assign(
        self,
        members: &[Subscriber],
        topics: &AssignableTopics,
    ) -> BTreeMap<MemberId, TopicIdPartitionSet> {
        match self {
            Self::Uniform => uniform(members, topics),
            Self::Range => range(members, topics),
        }
    }
}

/// A member, as an assignor sees it.
#[derive(Clone, Debug)]
pub struct Subscriber {
    pub id: MemberId,
    /// A static member's `group.instance.id`. The `range` assignor sorts members by this id, so that a
    /// restarted member gets the same partitions despite its new member id.
    pub instance: Option<String>,
    pub topics: BTreeSet<TopicId>,
    /// The member's previous target assignment.
    pub previous: TopicIdPartitionSet,
}

fn all_of(topic: TopicId, topics: &AssignableTopics) -> impl Iterator<Item = TopicIdPartition> {
    (0..topics.partitions(topic)).map(move |partition| (topic, PartitionId::new(partition)))
}

fn range(members: &[Subscriber], topics: &AssignableTopics) -> BTreeMap<MemberId, TopicIdPartitionSet> {
    let mut order: Vec<&Subscriber> = members.iter().collect();
    order.sort_by_key(|member| (member.instance.is_none(), member.instance.clone(), member.id.clone()));

    let mut assignment: BTreeMap<MemberId, TopicIdPartitionSet> =
        members.iter().map(|member| (member.id.clone(), TopicIdPartitionSet::new())).collect();
    let subscribed: BTreeSet<TopicId> =
        members.iter().flat_map(|member| member.topics.iter().copied()).collect();

    for topic in subscribed {
        let subscribers: Vec<&&Subscriber> =
            order.iter().filter(|member| member.topics.contains(&topic)).collect();
        let partitions: Vec<TopicIdPartition> = all_of(topic, topics).collect();
        let least = partitions.len() / subscribers.len();
        let more = partitions.len() % subscribers.len();
        let mut rest = partitions.into_iter();
        for (at, subscriber) in subscribers.iter().enumerate() {
            let share = least + usize::from(at < more);
            assignment.entry(subscriber.id.clone()).or_default().extend(rest.by_ref().take(share));
        }
    }
    assignment
}

fn uniform(members: &[Subscriber], topics: &AssignableTopics) -> BTreeMap<MemberId, TopicIdPartitionSet> {
    let subscribed: BTreeSet<TopicId> =
        members.iter().flat_map(|member| member.topics.iter().copied()).collect();
    let mut free: TopicIdPartitionSet = subscribed.iter().flat_map(|topic| all_of(*topic, topics)).collect();

    // Each member keeps the partitions that it still subscribes to.
    let mut assignment: BTreeMap<MemberId, TopicIdPartitionSet> = BTreeMap::new();
    for member in members {
        let kept = member.previous.iter().filter(|topic_partition| {
            member.topics.contains(&topic_partition.0) && free.contains(topic_partition)
        });
        let kept: TopicIdPartitionSet = kept.copied().collect();
        for topic_partition in &kept {
            free.remove(topic_partition);
        }
        assignment.insert(member.id.clone(), kept);
    }

    if members.iter().all(|member| member.topics == subscribed) {
        homogeneous(members.len(), &mut assignment, free);
    } else {
        heterogeneous(members, &mut assignment, free);
    }
    assignment
}

/// Completes the `uniform` assignment for `count` members with equal subscriptions, so that their partition
/// counts differ by at most one. `free` has the partitions that `assignment` doesn't include yet.
fn homogeneous(
    count: usize,
    assignment: &mut BTreeMap<MemberId, TopicIdPartitionSet>,
    mut free: TopicIdPartitionSet,
) {
    if count == 0 {
        return;
    }

    let total = free.len() + assignment.values().map(BTreeSet::len).sum::<usize>();
    let least = total / count;
    let more = total % count;

    // If the partitions don't divide evenly, the members that already have the most get the extra partitions,
    // so that fewer partitions move.
    let mut order: Vec<MemberId> = assignment.keys().cloned().collect();
    order.sort_by_key(|id| std::cmp::Reverse(assignment[id].len()));
    let shares: Vec<(MemberId, usize)> =
        order.into_iter().enumerate().map(|(at, id)| (id, least + usize::from(at < more))).collect();

    for (id, share) in &shares {
        let owned = assignment.get_mut(id).expect("every member has an entry");
        while owned.len() > *share {
            free.extend(owned.pop_last());
        }
    }

    // Fill each member up to its share from the unassigned partitions in `free`. There are exactly enough:
    // the shares add up to the number of partitions, and no member is above its share any more.
    for (id, share) in &shares {
        let owned = assignment.get_mut(id).expect("every member has an entry");
        while owned.len() < *share {
            owned.extend(free.pop_first());
        }
    }
}

/// Completes the `uniform` assignment for members with differing subscriptions. Each unassigned partition in
/// `free` goes to its least loaded subscriber. Then partitions move as long as that improves the balance.
fn heterogeneous(
    members: &[Subscriber],
    assignment: &mut BTreeMap<MemberId, TopicIdPartitionSet>,
    free: TopicIdPartitionSet,
) {
    let subscribers = |topic: TopicId| members.iter().filter(move |member| member.topics.contains(&topic));
    let least_loaded = |topic: TopicId, assignment: &BTreeMap<MemberId, TopicIdPartitionSet>| {
        subscribers(topic).map(|member| &member.id).min_by_key(|id| assignment[*id].len()).cloned()
    };

    let mut order: Vec<TopicIdPartition> = free.into_iter().collect();
    // Assign partitions with the fewest subscribers first, so that the remaining partitions can even out the
    // load.
    order.sort_by_key(|topic_partition| (subscribers(topic_partition.0).count(), *topic_partition));
    for topic_partition in order {
        if let Some(id) = least_loaded(topic_partition.0, assignment) {
            assignment.entry(id).or_default().insert(topic_partition);
        }
    }

    for _ in 0..BALANCE_ROUNDS {
        let mut moved = false;
        let assigned: Vec<(MemberId, TopicIdPartition)> = assignment
            .iter()
            .flat_map(|(id, owned)| owned.iter().map(|topic_partition| (id.clone(), *topic_partition)))
            .collect();
        for (from, topic_partition) in assigned {
            let Some(to) = least_loaded(topic_partition.0, assignment) else { continue };
            if assignment[&to].len() + 1 < assignment[&from].len() {
                assignment.entry(from).or_default().remove(&topic_partition);
                assignment.entry(to).or_default().insert(topic_partition);
                moved = true;
            }
        }
        if !moved {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn topic(n: u8) -> TopicId {
        TopicId::from_bytes([n; 16])
    }

    fn topics(counts: &[i32]) -> AssignableTopics {
        AssignableTopics::new(counts.iter().enumerate().map(|(n, count)| {
            let n = u8::try_from(n).expect("few");
            (TopicName::new(format!("t{n}")), topic(n), *count)
        }))
    }

    fn subscriber(n: usize, subscribed: &[u8], previous: TopicIdPartitionSet) -> Subscriber {
        let topics = subscribed.iter().map(|n| topic(*n)).collect();
        Subscriber { id: MemberId::new(format!("m{n:03}")), instance: None, topics, previous }
    }

    fn assert_complete(
        assignment: &BTreeMap<MemberId, TopicIdPartitionSet>,
        members: &[Subscriber],
        topics: &AssignableTopics,
    ) {
        let mut seen = TopicIdPartitionSet::new();
        for member in members {
            for topic_partition in &assignment[&member.id] {
                assert!(
                    member.topics.contains(&topic_partition.0),
                    "{} is assigned a topic that it doesn't subscribe to",
                    member.id
                );
                assert!(seen.insert(*topic_partition), "{topic_partition:?} is assigned twice");
            }
        }
        let subscribed: BTreeSet<TopicId> = members.iter().flat_map(|member| member.topics.clone()).collect();
        let all: TopicIdPartitionSet = subscribed.iter().flat_map(|id| all_of(*id, topics)).collect();
        assert_eq!(seen, all, "every partition is assigned");
    }

    #[test]
    fn range_assigns_ranges_and_the_first_members_one_more() {
        let topics = topics(&[7, 7]);
        let members: Vec<_> = (0..3).map(|n| subscriber(n, &[0, 1], TopicIdPartitionSet::new())).collect();
        let assignment = Assignor::Range.assign(&members, &topics);
        assert_complete(&assignment, &members, &topics);
        let of = |n: usize| {
            assignment[&members[n].id]
                .iter()
                .map(|topic_partition| topic_partition.1.raw())
                .collect::<Vec<_>>()
        };
        assert_eq!((of(0), of(1), of(2)), (vec![0, 1, 2, 0, 1, 2], vec![3, 4, 3, 4], vec![5, 6, 5, 6]));
    }

    #[test]
    fn a_hundred_partitions_over_seven_differ_by_one_at_most() {
        let topics = topics(&[100]);
        let members: Vec<_> = (0..7).map(|n| subscriber(n, &[0], TopicIdPartitionSet::new())).collect();
        let sizes: BTreeSet<usize> =
            Assignor::Uniform.assign(&members, &topics).values().map(BTreeSet::len).collect();
        assert_eq!(sizes, BTreeSet::from([14, 15]));
    }

    proptest! {
        #[test]
        fn every_partition_is_assigned_to_exactly_one_subscriber(
            counts in prop::collection::vec(0..12i32, 1..4),
            subscriptions in prop::collection::vec(prop::collection::vec(any::<bool>(), 3), 1..7),
            range in any::<bool>(),
        ) {
            let topics = topics(&counts);
            let assignor = if range { Assignor::Range } else { Assignor::Uniform };
            let subscribed = |subscription: &Vec<bool>| -> Vec<u8> {
                (0..u8::try_from(counts.len()).expect("few")).filter(|n| subscription[usize::from(*n)]).collect()
            };
            let members: Vec<_> =
                subscriptions.iter().enumerate().map(|(n, subscription)| subscriber(n, &subscribed(subscription), TopicIdPartitionSet::new())).collect();
            let assignment = assignor.assign(&members, &topics);
            assert_complete(&assignment, &members, &topics);
            // Running the assignor again on its own result moves no partition.
            let again: Vec<_> = members
                .iter()
                .map(|member| Subscriber { previous: assignment[&member.id].clone(), ..member.clone() })
                .collect();
            prop_assert_eq!(assignor.assign(&again, &topics), assignment);
        }

        #[test]
        fn uniform_moves_no_more_than_balance_needs(count in 1..40i32, before in 1..9usize, after in 1..9usize) {
            let topics = topics(&[count]);
            let old: Vec<_> = (0..before).map(|n| subscriber(n, &[0], TopicIdPartitionSet::new())).collect();
            let assignment = Assignor::Uniform.assign(&old, &topics);
            let previous = |n: usize| assignment.get(&MemberId::new(format!("m{n:03}"))).cloned().unwrap_or_default();
            let new: Vec<_> = (0..after).map(|n| subscriber(n, &[0], previous(n))).collect();
            let next = Assignor::Uniform.assign(&new, &topics);
            assert_complete(&next, &new, &topics);
            let sizes: Vec<usize> = next.values().map(BTreeSet::len).collect();
            let (least, most) = (sizes.iter().min().expect("some"), sizes.iter().max().expect("some"));
            prop_assert!(most - least <= 1);
            for member in &new {
                // A member that stays in the group keeps as many of its previous partitions as its new
                // partition count allows.
                let kept = next[&member.id].intersection(&member.previous).count();
                prop_assert!(kept == member.previous.len().min(next[&member.id].len()));
            }
        }
    }
}
