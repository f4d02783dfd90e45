//! Replaces the replicas that are lost or on retiring brokers, and fits default topics to the number of
//! brokers.

use crate::cluster::BrokerState;
use crate::draft::{Draft, Node, Slot};
use crate::plan::{Cause, Reason};
use crate::{limits, safety, space, successor};

/// Takes the brokers that can't finish their copies out of the balancer's own moves, and puts back the
/// replicas that they were to replace. If a move is still needed, its stage plans it again.
pub fn withdraw_from_gone_targets(draft: &mut Draft<'_>) {
    for slot in 0..draft.slots.len() {
        let partition = draft.slots[slot].partition;
        let Some(reason) = partition.reason else { continue };
        if !partition.is_well_formed() {
            continue;
        }
        if partition.leader.is_none() {
            draft.block(slot, reason, Cause::NoLeader, None);
            continue;
        }

        for broker in &partition.adding {
            let node = draft.node_of(*broker);
            // Only a replica that is not in sync is dropped, so no acknowledged record depends on it.
            if is_gone(draft, slot, node) && !partition.isr.contains(broker) {
                withdraw(draft, slot, node);
            }
        }
    }
}

/// A broker that is merely absent is not gone: it keeps what it has copied, and goes on when it returns.
fn is_gone(draft: &Draft<'_>, slot: usize, index: usize) -> bool {
    let node = &draft.nodes[index];
    draft.slots[slot].has_lost(node)
        || is_retiring(node)
        || !draft.is_fit(slot, index)
        || space::is_running_out(node)
}

fn withdraw(draft: &mut Draft<'_>, slot: usize, gone: usize) {
    let known = &draft.slots[slot];
    let removed = known.partition.removing.iter().map(|broker| draft.node_of(*broker));
    let predecessor =
        removed.filter(|node| !known.target.contains(node)).min_by_key(|node| is_gone(draft, slot, *node));

    match predecessor {
        Some(predecessor) => draft.replace(slot, gone, predecessor, Reason::TargetGone),
        None => draft.change(slot, Reason::TargetGone, |target| target.retain(|node| *node != gone)),
    }
}

pub fn is_retiring(node: &Node) -> bool {
    node.state == BrokerState::Retiring
}

/// Finds a successor for each replica that `must_go` selects.
pub fn vacate(draft: &mut Draft<'_>, reason: Reason, must_go: impl Fn(&Slot<'_>, &Node) -> bool) {
    let is_leaving =
        |draft: &Draft<'_>, slot: usize, node: usize| must_go(&draft.slots[slot], &draft.nodes[node]);
    let is_affected =
        |slot: &usize| draft.slots[*slot].target.iter().any(|node| is_leaving(draft, *slot, *node));
    let mut affected: Vec<usize> = (0..draft.slots.len()).filter(is_affected).collect();
    // The partitions that are closest to losing records go first.
    affected.sort_by_key(|slot| draft.slots[*slot].partition.isr.len());

    for slot in affected {
        let mut members = draft.slots[slot].target.clone();
        members.sort_by_key(|node| !is_leaving(draft, slot, *node));

        for node in members {
            // A partition that moves anyway sheds its lost replicas too.
            let known = &draft.slots[slot];
            let is_shed = known.has_lost(&draft.nodes[node]) && known.reason == Some(reason);

            // A new target would drop an added replica at once, although it is in sync. It moves on when the
            // reassignment in progress has completed.
            if (is_shed || is_leaving(draft, slot, node)) && !known.has_arrived_at(draft.nodes[node].id) {
                replace_or_drop(draft, slot, node, reason);
            }
        }
    }
}

fn replace_or_drop(draft: &mut Draft<'_>, slot: usize, leaving: usize, reason: Reason) {
    let lacks_leader = draft.hindrance(slot, reason) == Some(Cause::NoLeader);
    if !lacks_leader && is_one_too_many(draft, slot, leaving, reason) {
        // The reassignment completes only once a remaining replica is in sync, and leads.
        draft.change(slot, reason, |target| target.retain(|node| *node != leaving));
    } else {
        add_replica(draft, slot, Some(leaving), reason);
    }
}

/// Whether the topic has as many replicas as there are brokers, and an operator takes this broker away.
fn is_one_too_many(draft: &Draft<'_>, slot: usize, leaving: usize, reason: Reason) -> bool {
    let known = &draft.slots[slot];
    let is_still_growing =
        draft.cluster.topics[known.topic].grows_to.is_some_and(|most| known.target.len() < most);
    if !is_still_growing || !is_retiring(&draft.nodes[leaving]) {
        return false;
    }

    let stays = |member: &usize| {
        let node = &draft.nodes[*member];
        node.is_live() && !is_retiring(node) && !known.has_lost(node)
    };
    known.target.iter().any(stays)
        && successor::for_repair(draft, slot, Some(leaving), reason) == Err(Cause::TooFewBrokers)
}

/// Gives the topics that took the default replication factor a replica on each broker, up to their limit.
pub fn grow(draft: &mut Draft<'_>) {
    for slot in 0..draft.slots.len() {
        let known = &draft.slots[slot];
        let Some(most) = draft.cluster.topics[known.topic].grows_to else { continue };
        let is_moved_by_user = known.partition.is_reassigning() && known.partition.reason.is_none();
        if known.target.len() >= most || is_moved_by_user || !known.partition.is_well_formed() {
            continue;
        }

        let counts = |node: &usize| {
            if known.target.contains(node) {
                !is_retiring(&draft.nodes[*node])
            } else {
                draft.is_available(*node) && draft.is_fit(slot, *node)
            }
        };
        let factor = (0..draft.nodes.len()).filter(counts).count().min(most);

        // With `min.insync.replicas=2`, a second replica is needed for writes, and a third is not.
        let grown = draft.attempt(
            slot,
            |draft| widen(draft, slot, factor, Reason::Growth),
            |draft| safety::check_survival(draft, slot, &draft.slots[slot].target, Reason::Growth),
        );
        if let Err(cause) = grown {
            draft.block(slot, Reason::Growth, cause, None);
        }
    }
}

/// Adds replicas until the partition has `factor`.
pub fn widen(draft: &mut Draft<'_>, slot: usize, factor: usize, reason: Reason) {
    while draft.slots[slot].target.len() < factor {
        if !add_replica(draft, slot, None, reason) {
            return;
        }
    }
}

/// Gives the partition one more replica, in place of the one on `replaced` if any. Returns whether it did.
fn add_replica(draft: &mut Draft<'_>, slot: usize, replaced: Option<usize>, reason: Reason) -> bool {
    let chosen: Result<usize, Cause> = match draft.hindrance(slot, reason) {
        Some(cause) => Err(cause),
        None => successor::for_repair(draft, slot, replaced, reason),
    };
    let node = match chosen {
        Ok(node) => node,
        Err(cause) => {
            draft.block(slot, reason, cause, replaced);
            return false;
        }
    };

    // The replica waits for its best broker. From any other it would soon move again.
    if !limits::admits(draft, slot, node, reason) {
        draft.mark_due(reason);
        return false;
    }

    match replaced {
        Some(replaced) => draft.replace(slot, replaced, node, reason),
        None => draft.change(slot, reason, |target| target.push(node)),
    }
    true
}
