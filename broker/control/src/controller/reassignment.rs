//! Partition reassignment (KIP-455). A partition first has the old and the new replicas together, and only
//! the new replicas once the added replicas are in sync. The topic's node holds all state, so any controller
//! can resume or cancel a reassignment. No step removes a live leader: the leader hands the partition over
//! first. Pure.

use std::collections::BTreeMap;

use loggos_protocol::ids::{BrokerId, PartitionId};
use loggos_protocol::registry::placement::PlacementNotes;
use loggos_registry::Assignment;

use super::election::{self, ElectionError, LeaderAndIsr};
use crate::metadata::{PartitionView, TopicView};

/// One registry write of a reassignment: the partition's next replica lists, and its new state if needed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReassignmentStep {
    pub assignment: Assignment,
    pub state: Option<LeaderAndIsr>,
}

impl ReassignmentStep {
    /// Whether `partition` has this step's assignment.
    pub fn is_applied_to(&self, partition: &PartitionView) -> bool {
        let Assignment { replicas, adding, removing } = &self.assignment;
        partition.replicas == *replicas && partition.adding == *adding && partition.removing == *removing
    }

    /// Whether the step carries out the request: it begins a reassignment to `target`, or with `None` cancels
    /// a reassignment. If not, the request would remove the leader, and this step only transfers the
    /// leadership first.
    pub fn fulfils(&self, target: Option<&[BrokerId]>) -> bool {
        let Assignment { replicas, adding, removing } = &self.assignment;
        match target {
            Some(target) => replicas.iter().filter(|replica| !removing.contains(replica)).eq(target),
            None => adding.is_empty() && removing.is_empty(),
        }
    }
}

/// The reassignment steps of one topic's partitions, which are written together. `notes` is the balancer's
/// data about the topic after these steps: the partitions that it must not move, the throttle, and the
/// reasons for its own moves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicSteps {
    pub steps: BTreeMap<PartitionId, ReassignmentStep>,
    pub notes: PlacementNotes,
}

impl TopicSteps {
    /// An empty set of steps, which leaves the topic's `PlacementNotes` (the balancer's data about the topic)
    /// as they are.
    pub fn new(topic: &TopicView) -> Self {
        Self { steps: BTreeMap::new(), notes: topic.placement.clone() }
    }
}

/// The replicas from before the reassignment in progress.
fn original(partition: &PartitionView) -> Vec<BrokerId> {
    partition.replicas.iter().copied().filter(|replica| !partition.adding.contains(replica)).collect()
}

/// Whether the partition has a live leader that is not among `kept`.
fn drops_leader(partition: &PartitionView, kept: &[BrokerId], is_alive: impl Fn(BrokerId) -> bool) -> bool {
    partition.leader != BrokerId::NONE && is_alive(partition.leader) && !kept.contains(&partition.leader)
}

/// The step that sets the replica lists to `assignment`, and keeps only `kept` in the ISR.
///
/// A live leader may be the only replica with some acknowledged records. So if the leader is not in `kept`,
/// the step leaves the replica lists unchanged and only transfers the leadership to a replica in `kept`. The
/// caller then tries again.
fn step_to(
    partition: &PartitionView,
    assignment: Assignment,
    kept: &[BrokerId],
    is_alive: impl Fn(BrokerId) -> bool,
) -> Result<ReassignmentStep, ElectionError> {
    if !drops_leader(partition, kept, &is_alive) {
        return Ok(ReassignmentStep { assignment, state: election::keep_only(partition, kept, is_alive)? });
    }

    let may_lead = |broker: BrokerId| kept.contains(&broker) && is_alive(broker);
    let state = if partition.successor.is_some_and(may_lead) {
        // The partition's state already names a suitable successor to the leader, so no new state is needed.
        None
    } else {
        Some(election::hand_over(partition, may_lead).ok_or(ElectionError::NoneEligible)?)
    };

    let PartitionView { replicas, adding, removing, .. } = partition.clone();
    Ok(ReassignmentStep { assignment: Assignment { replicas, adding, removing }, state })
}

/// The step that starts a reassignment to `target`, or changes the target of the reassignment in progress. If
/// that would drop the live leader, the step only transfers the leadership, which
/// [`ReassignmentStep::fulfils`] detects.
///
/// # Errors
///
/// Every replica that could lead was added by an earlier reassignment and is not in `target`.
pub fn begin(
    partition: &PartitionView,
    target: &[BrokerId],
    is_alive: impl Fn(BrokerId) -> bool,
) -> Result<ReassignmentStep, ElectionError> {
    let before = original(partition);
    let adding: Vec<BrokerId> = target.iter().copied().filter(|broker| !before.contains(broker)).collect();
    let removing: Vec<BrokerId> = before.iter().copied().filter(|broker| !target.contains(broker)).collect();
    let replicas: Vec<BrokerId> = target.iter().chain(&removing).copied().collect();
    assert!(
        before.iter().all(|broker| replicas.contains(broker)),
        "a move drops a replica before it has copied"
    );
    assert!(adding.iter().all(|broker| !removing.contains(broker)), "a replica is both added and removed");

    // Keep in the ISR and the ELR only brokers that are replicas already. A leader of an older release may
    // have put a replica back into the ISR after a reassignment removed it. That replica has deleted its log,
    // and must not become electable when it is added again.
    let staying: Vec<BrokerId> =
        replicas.iter().copied().filter(|broker| partition.replicas.contains(broker)).collect();
    step_to(partition, Assignment { replicas, adding, removing }, &staying, is_alive)
}

/// Whether a reassignment can now remove its old replicas: all added replicas are in sync, and the removal
/// doesn't leave fewer in-sync replicas than the partition would have without the reassignment. So the target
/// may keep a replica that is stopped or behind, but not in place of an in-sync replica.
pub fn is_ready(partition: &PartitionView, min_in_sync: usize, is_alive: impl Fn(BrokerId) -> bool) -> bool {
    if !partition.is_reassigning() || !partition.adding.iter().all(|added| partition.isr.contains(added)) {
        return false;
    }

    let in_sync = |replicas: &[BrokerId]| {
        replicas.iter().filter(|replica| partition.isr.contains(replica) && is_alive(**replica)).count()
    };
    let target = partition.target();
    let without_move = in_sync(&original(partition));
    let for_writes = min_in_sync.min(in_sync(&partition.replicas));

    // The target needs as many live in-sync replicas as the original replicas have, and enough for
    // `min.insync.replicas` if that is met now. The number is capped at the target's size, for a lowered
    // replication factor, and is at least one, for the leader.
    let needed = without_move.max(for_writes).min(target.len()).max(1);
    in_sync(&target) >= needed
}

/// The step that completes a reassignment by removing the old replicas. `None` unless the reassignment
/// [`is_ready`], or while a live leader is among the replicas to remove.
///
/// The removal loses no record. A replica of the target is in the ISR, and so has every committed record. And
/// a live leader stays, with the `acks=1` records that only it may have.
pub fn complete(
    partition: &PartitionView,
    min_in_sync: usize,
    is_alive: impl Fn(BrokerId) -> bool,
) -> Option<ReassignmentStep> {
    let target = partition.target();
    if !is_ready(partition, min_in_sync, &is_alive) || drops_leader(partition, &target, &is_alive) {
        return None;
    }

    assert!(
        target.iter().any(|broker| partition.isr.contains(broker) && is_alive(*broker)),
        "a move ends without a live replica that has every committed record"
    );

    let state = election::keep_only(partition, &target, is_alive).ok()?;
    Some(ReassignmentStep { assignment: Assignment { replicas: target, ..Assignment::default() }, state })
}

/// The step that cancels a reassignment, and restores the original replicas. If that would drop the live
/// leader, the step only transfers the leadership, which [`ReassignmentStep::fulfils`] detects.
///
/// # Errors
///
/// No original replica is in sync, or none can take over from a live leader.
pub fn cancel(
    partition: &PartitionView,
    is_alive: impl Fn(BrokerId) -> bool,
) -> Result<ReassignmentStep, ElectionError> {
    if !partition.is_reassigning() {
        return Err(ElectionError::NotNeeded);
    }

    let replicas = original(partition);
    let assignment = Assignment { replicas: replicas.clone(), ..Assignment::default() };
    step_to(partition, assignment, &replicas, is_alive)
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

    fn apply(partition: &mut PartitionView, step: ReassignmentStep) {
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
        assert_eq!(complete(&moving, 1, |_| true), None);
        moving.isr = ids(&[3, 4, 5, 1]);
        assert_eq!(complete(&moving, 1, |_| true), None, "the leader has to hand over first");
        moving.leader = BrokerId::new(3);
        let step = complete(&moving, 1, |_| true).expect("all new ones are in sync");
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
        assert_eq!(cancel(&moving, |_| true), Err(ElectionError::NotNeeded));
    }

    #[test]
    fn an_added_leader_hands_over_before_a_cancellation_or_a_redirection_drops_it() {
        let mut moving = partition(&[2, 3, 1], 2, &[2, 1]);
        moving.adding = ids(&[2, 3]);
        moving.removing = ids(&[1]);
        let target = ids(&[4]);

        let cancelled = cancel(&moving, |_| true).expect("in sync");
        assert_eq!(begin(&moving, &target, |_| true).as_ref(), Ok(&cancelled));
        assert!(cancelled.is_applied_to(&moving));
        assert!(!cancelled.fulfils(None) && !cancelled.fulfils(Some(&target)));
        assert_eq!(cancel(&moving, |broker| broker.raw() != 1), Err(ElectionError::NoneEligible));

        let announced = PartitionView { successor: Some(BrokerId::new(1)), ..moving.clone() };
        assert_eq!(cancel(&announced, |_| true).map(|step| step.state), Ok(None));

        apply(&mut moving, cancelled);
        assert_eq!((moving.leader.raw(), moving.isr.clone()), (1, ids(&[2, 1])));
        assert!(cancel(&moving, |_| true).expect("in sync").fulfils(None));
        assert!(begin(&moving, &target, |_| true).expect("in sync").fulfils(Some(&target)));
    }

    #[test]
    fn a_move_keeps_a_stopped_replica_but_never_in_place_of_one_in_sync() {
        let is_ready_with = |target: &[i32], isr: &[i32], min_in_sync| {
            let mut moving = partition(&[1, 2, 3], 1, &[1]);
            let step = begin(&moving, &ids(target), |_| true).expect("in sync");
            apply(&mut moving, step);
            moving.isr = ids(isr);
            is_ready(&moving, min_in_sync, |_| true)
        };

        assert!(is_ready_with(&[1, 2, 4], &[1, 4], 3), "one of two stopped replicas is replaced");
        assert!(is_ready_with(&[1, 2, 3, 4], &[1, 3, 4], 2), "one is added during an outage");
        assert!(is_ready_with(&[1, 2, 4], &[1, 3, 4], 2), "as many are in sync as before");
        assert!(!is_ready_with(&[1, 2, 4], &[1, 2, 3], 2), "the added one is behind");
        assert!(is_ready_with(&[4, 2, 3], &[1, 4], 1));
        assert!(!is_ready_with(&[4, 2, 3], &[1, 4], 2), "writes would stop");
        assert!(is_ready_with(&[1, 2], &[1, 2, 3], 3), "the factor is lowered");
        assert!(!is_ready_with(&[1, 2], &[1, 3], 1), "a stopped replica would stay in place of broker 3");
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
            moving.leader = target_replicas[0];
            if let Some(step) = complete(&moving, 1, |_| true) {
                apply(&mut moving, step);
            }
            prop_assert_eq!(&moving.replicas, &target_replicas);
            prop_assert!(moving.isr.contains(&moving.leader) && !moving.is_reassigning());
        }
    }
}
