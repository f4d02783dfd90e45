//! Assigns the replicas of new partitions through the planner, or validates a user's manual assignment. Pure.

use std::collections::{BTreeMap, BTreeSet};

use loggos_planner::{BrokerState, Load};
use loggos_protocol::ids::{BrokerId, PartitionId};

use crate::metadata::{ClusterView, PlacementEligibility};

/// The live brokers that a new topic may be placed on. A broker that lacks a listener which most brokers have
/// is excluded, unless it already has replicas: then a rolling restart is probably adding that listener.
pub(super) fn takers(view: &ClusterView) -> BTreeSet<BrokerId> {
    let unfit = PlacementEligibility::new(view).unfit_for_new_topics();
    view.staying_brokers().filter(|id| !unfit.contains(id) || view.replica_counts.contains_key(id)).collect()
}

/// Places the replicas of new partitions on the least loaded brokers. Besides the replicas in the metadata,
/// it counts its own placements that the metadata doesn't show yet, so that topics created in quick
/// succession are spread too.
#[derive(Debug, Default)]
pub struct ReplicaPlacer {
    view_version: u64,
    loads: BTreeMap<BrokerId, Load>,
}

impl ReplicaPlacer {
    /// Places `count` more partitions of a topic whose existing partitions have the preferred leaders `had`.
    /// `None` if fewer than `factor` of the `candidates` take replicas.
    pub fn place(
        &mut self,
        view: &ClusterView,
        candidates: &BTreeSet<BrokerId>,
        had: &[BrokerId],
        count: i32,
        factor: usize,
    ) -> Option<BTreeMap<PartitionId, Vec<BrokerId>>> {
        if self.view_version != view.version {
            let loads = view.replica_counts.iter().map(|(id, counts)| {
                (*id, Load { replicas: counts.all, leaders: counts.preferred, ..Load::default() })
            });
            self.loads = loads.collect();
            self.view_version = view.version;
        }

        let mut brokers = view.live_brokers_for_planner();
        brokers.retain(|id, broker| candidates.contains(id) && broker.state != BrokerState::Retiring);
        // A broker with a bad network link or a missing listener should lead no new partition. Present it to
        // the planner as `Drained`, so that it gets replicas only as a last resort, and no leaders.
        for id in PlacementEligibility::new(view).unfit_to_lead_new_partitions() {
            brokers.entry(id).and_modify(|broker| broker.state = BrokerState::Drained);
        }

        loggos_planner::place(&brokers, &mut self.loads, had, count, factor)
    }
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

/// Validates manual replica lists. Each must have `factor` replicas, or without `factor` as many as the first
/// list.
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

/// Validates a new topic's manual assignment, whose partitions must be numbered from 0 without gaps or
/// duplicates.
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

#[cfg(test)]
mod tests {
    use loggos_protocol::ids::{BrokerEpoch, TopicId, TopicName};

    use super::*;
    use crate::metadata::{BrokerView, PartitionView, TopicView};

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
    fn new_partitions_avoid_a_disk_that_the_controller_has_found_nearly_full() {
        let brokers = (1..=3).map(|id| (BrokerId::new(id), BrokerView::in_epoch(BrokerEpoch::new(1))));
        let mut view = ClusterView { version: 1, brokers: brokers.collect(), ..ClusterView::default() };
        let disk = loggos_planner::Disk { total_bytes: 1_000, available_bytes: 100 };
        view.broker_states.nearly_full_disks.insert(BrokerId::new(2), disk);

        let placed =
            ReplicaPlacer::default().place(&view, &takers(&view), &[], 6, 2).expect("enough brokers");
        assert!(placed.values().flatten().all(|broker| broker.raw() != 2), "{placed:?}");
    }

    #[test]
    fn topics_count_before_a_view_shows_them_and_once_when_it_does() {
        let broker = BrokerView::in_epoch(BrokerEpoch::new(1));
        let brokers = (1..=3).map(|id| (BrokerId::new(id), broker.clone())).collect();
        let mut view = ClusterView { version: 1, brokers, ..ClusterView::default() };
        let mut placer = ReplicaPlacer::default();
        let mut next_leader = |view: &ClusterView| {
            placer.place(view, &takers(view), &[], 1, 2).expect("enough brokers")[&PartitionId::new(0)][0]
                .raw()
        };

        let leaders: Vec<i32> = (0..30).map(|_| next_leader(&view)).collect();
        assert_eq!(leaders, [1, 2, 3].repeat(10));

        let partition = PartitionView { replicas: vec![BrokerId::new(1)], ..PartitionView::default() };
        let topic = TopicView {
            name: TopicName::new("seen"),
            id: TopicId::NONE,
            configs: BTreeMap::new(),
            partitions: vec![(PartitionId::new(0), partition)].into(),
            placement: Default::default(),
            version: 1,
        };
        view.set_topic(&topic.name.clone(), Some(topic));
        view.version = 2;
        assert_eq!([next_leader(&view), next_leader(&view), next_leader(&view)], [2, 3, 1]);
    }
}
