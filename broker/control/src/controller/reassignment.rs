//! Partition reassignment (KIP-455): the replicas are first the old and new ones together, and the new ones
//! alone once they are all in sync. The topic's node holds all state, so any controller can resume or cancel
//! it. Pure.

use std::collections::BTreeMap;

use loggos_protocol::ids::{BrokerId, PartitionId};
use loggos_protocol::registry::placement::PlacementNotes;
use loggos_registry::Assignment;

use super::election::{self, Elected, NotElected};
use crate::metadata::{PartitionView, TopicView};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    pub assignment: Assignment,
    pub state: Option<Elected>,
}

impl Step {
    /// Whether `partition` has this step's assignment.
    pub fn is_applied_to(&self, partition: &PartitionView) -> bool {
        let Assignment { replicas, adding, removing } = &self.assignment;
        partition.replicas == *replicas && partition.adding == *adding && partition.removing == *removing
    }
}

/// The steps of one topic's partitions, with the notes that the topic has after them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicSteps {
    pub steps: BTreeMap<PartitionId, Step>,
    pub notes: PlacementNotes,
}

impl TopicSteps {
    /// No steps yet.
    pub fn new(topic: &TopicView) -> Self {
        Self { steps: BTreeMap::new(), notes: topic.placement.clone() }
    }
}

/// The replicas from before the reassignment in progress.
fn original(partition: &PartitionView) -> Vec<BrokerId> {
    partition.replicas.iter().copied().filter(|replica| !partition.adding.contains(replica)).collect()
}

/// Starts a reassignment to `target`, or redirects the one in progress.
///
/// # Errors
///
/// Every in-sync replica was added by an earlier reassignment and is not in `target`.
pub fn begin(
    partition: &PartitionView,
    target: &[BrokerId],
    is_alive: impl Fn(BrokerId) -> bool,
) -> Result<Step, NotElected> {
    let before = original(partition);
    let adding: Vec<BrokerId> = target.iter().copied().filter(|broker| !before.contains(broker)).collect();
    let removing: Vec<BrokerId> = before.iter().copied().filter(|broker| !target.contains(broker)).collect();
    let replicas: Vec<BrokerId> = target.iter().chain(&removing).copied().collect();

    // With brokers of an older version, a removed replica may have returned to the ISR. It has deleted its
    // log, and must not become electable by being added again.
    let staying: Vec<BrokerId> =
        replicas.iter().copied().filter(|broker| partition.replicas.contains(broker)).collect();
    let state = election::keep_only(partition, &staying, is_alive)?;
    Ok(Step { assignment: Assignment { replicas, adding, removing }, state })
}

/// Completes a reassignment once all target replicas are in sync.
///
/// The other replicas can go then: each target is in the ISR, and so has every committed record.
pub fn complete(partition: &PartitionView, is_alive: impl Fn(BrokerId) -> bool) -> Option<Step> {
    let target = partition.target();
    let is_ready = !target.is_empty() && target.iter().all(|broker| partition.isr.contains(broker));
    // Without a live target replica the partition would go offline.
    let may_lead = target.iter().any(|broker| is_alive(*broker));
    if !partition.is_reassigning() || !is_ready || !may_lead {
        return None;
    }

    let state = election::keep_only(partition, &target, is_alive).ok()?;
    Some(Step { assignment: Assignment { replicas: target, ..Assignment::default() }, state })
}

/// Cancels a reassignment, and restores the original replicas.
///
/// # Errors
///
/// None of them is in sync.
pub fn cancel(partition: &PartitionView, is_alive: impl Fn(BrokerId) -> bool) -> Result<Step, NotElected> {
    if !partition.is_reassigning() {
        return Err(NotElected::NotNeeded);
    }

    let replicas = original(partition);
    let state = election::keep_only(partition, &replicas, is_alive)?;
    Ok(Step { assignment: Assignment { replicas, ..Assignment::default() }, state })
}

#[cfg(test)]
mod tests {
    use super::*;
    use loggos_protocol::ids::LeaderEpoch;
    use proptest::prelude::*;

    fn ids(raw: &[i32]) -> Vec<BrokerId> {
        raw.iter().copied().map(BrokerId::new).collect()
    }

    #[test]
    fn an_added_replica_is_neither_in_sync_nor_eligible() {
        let in_isr = partition(&[3, 2], 2, &[3, 2, 1]);
        let mut in_elr = partition(&[3, 2], 2, &[2]);
        in_elr.elr.replicas = ids(&[1]);

        for stale in [in_isr, in_elr] {
            let step = begin(&stale, &ids(&[1, 2, 3]), |_| true).expect("a step");
            let state = step.state.expect("a new state");
            assert!(!state.isr.contains(&BrokerId::new(1)) && state.elr.replicas.is_empty());
        }
    }

    fn partition(replicas: &[i32], leader: i32, isr: &[i32]) -> PartitionView {
        PartitionView {
            replicas: ids(replicas),
            leader: BrokerId::new(leader),
            leader_epoch: LeaderEpoch::new(5),
            isr: ids(isr),
            state_version: Some(3),
            ..PartitionView::default()
        }
    }

    fn apply(partition: &mut PartitionView, step: Step) {
        partition.replicas = step.assignment.replicas;
        partition.adding = step.assignment.adding;
        partition.removing = step.assignment.removing;
        if let Some(state) = step.state {
            partition.leader = state.leader;
            partition.leader_epoch = state.leader_epoch;
            partition.isr = state.isr;
        }
    }

    #[test]
    fn a_partition_moves_in_two_steps() {
        let mut moving = partition(&[1, 2, 3], 1, &[1, 2, 3]);
        let step = begin(&moving, &ids(&[3, 4, 5]), |_| true).expect("in sync");
        assert_eq!(step.state, None);
        apply(&mut moving, step);
        assert_eq!(moving.replicas, ids(&[3, 4, 5, 1, 2]));
        assert_eq!((moving.adding.clone(), moving.removing.clone()), (ids(&[4, 5]), ids(&[1, 2])));
        assert_eq!(complete(&moving, |_| true), None);
        moving.isr = ids(&[3, 4, 5, 1]);
        let step = complete(&moving, |_| true).expect("all new ones are in sync");
        apply(&mut moving, step);
        assert_eq!((moving.replicas.clone(), moving.leader.raw()), (ids(&[3, 4, 5]), 3));
        assert_eq!((moving.isr.clone(), moving.leader_epoch.raw()), (ids(&[3, 4, 5]), 6));
        assert!(!moving.is_reassigning());
    }

    #[test]
    fn a_move_that_is_given_up_leaves_what_was_there() {
        let mut moving = partition(&[1, 2], 1, &[1, 2]);
        let step = begin(&moving, &ids(&[3, 4]), |_| true).expect("in sync");
        apply(&mut moving, step);
        moving.isr = ids(&[1, 2, 3]);
        let step = cancel(&moving, |_| true).expect("in sync");
        apply(&mut moving, step);
        assert_eq!((moving.replicas.clone(), moving.isr.clone()), (ids(&[1, 2]), ids(&[1, 2])));
        assert_eq!(cancel(&moving, |_| true), Err(NotElected::NotNeeded));
    }

    proptest! {
        #[test]
        fn any_reassignments_keep_an_in_sync_leader_and_reach_the_last_target(
            targets in proptest::collection::vec(proptest::sample::subsequence(vec![1, 2, 3, 4, 5, 6], 1..4), 1..5),
            synced in proptest::collection::vec(any::<bool>(), 32),
        ) {
            let mut moving = partition(&[1, 2, 3], 1, &[1, 2, 3]);
            let mut synced = synced.into_iter().cycle();
            for target in &targets {
                let before = original(&moving);
                let Ok(step) = begin(&moving, &ids(target), |_| true) else { continue };
                apply(&mut moving, step);
                prop_assert_eq!(original(&moving).len(), before.len(), "the way back stays open");
                prop_assert!(moving.isr.contains(&moving.leader));
                for broker in moving.replicas.clone() {
                    if !moving.isr.contains(&broker) && synced.next() == Some(true) {
                        moving.isr.push(broker);
                    }
                }
            }
            moving.isr = moving.replicas.clone();
            let target_replicas = moving.target();
            if let Some(step) = complete(&moving, |_| true) {
                apply(&mut moving, step);
            }
            prop_assert_eq!(&moving.replicas, &target_replicas);
            prop_assert!(moving.isr.contains(&moving.leader) && !moving.is_reassigning());
        }
    }
}
