//! Replaces the replicas of lost and retiring brokers, and adds those that young topics lack.

use crate::cluster::{BrokerState, Presence};
use crate::draft::{Draft, Node};
use crate::plan::{Cause, Reason};
use crate::{limits, space, successor};

/// Takes the brokers that can't finish their copies out of the balancer's own moves, and puts back the
/// replicas that they were to replace. If a move is still needed, its stage plans it again.
pub fn withdraw_from_gone_targets(draft: &mut Draft<'_>) {
    for slot in 0..draft.slots.len() {
        let partition = draft.slots[slot].partition;
        let Some(reason) = partition.reason else { continue };
        if partition.leader.is_none() {
            draft.block(slot, reason, Cause::NoLeader, None);
            continue;
        }

        for broker in &partition.adding {
            let node = draft.node_of(*broker);
            // Only a replica that is not in sync is dropped, so no acknowledged record depends on it.
            if is_gone(&draft.nodes[node]) && !partition.isr.contains(broker) {
                withdraw(draft, slot, node);
            }
        }
    }
}

fn is_gone(node: &Node) -> bool {
    !node.is_live() || node.state == BrokerState::Retiring || space::is_running_out(node)
}

fn withdraw(draft: &mut Draft<'_>, slot: usize, gone: usize) {
    let known = &draft.slots[slot];
    let removed = known.partition.removing.iter().map(|broker| draft.node_of(*broker));
    let predecessor =
        removed.filter(|node| !known.target.contains(node)).min_by_key(|node| is_gone(&draft.nodes[*node]));

    match predecessor {
        Some(predecessor) => draft.replace(slot, gone, predecessor, Reason::TargetGone),
        None => draft.change(slot, Reason::TargetGone, |target| target.retain(|node| *node != gone)),
    }
}

pub fn is_lost(node: &Node) -> bool {
    node.presence == Presence::Lost
}

pub fn is_retiring(node: &Node) -> bool {
    node.state == BrokerState::Retiring
}

/// Finds a successor for each replica on the brokers that `must_go` selects.
pub fn vacate(draft: &mut Draft<'_>, reason: Reason, must_go: impl Fn(&Node) -> bool) {
    let leaving: Vec<bool> = draft.nodes.iter().map(must_go).collect();
    let is_affected = |slot: &usize| draft.slots[*slot].target.iter().any(|node| leaving[*node]);
    let mut affected: Vec<usize> = (0..draft.slots.len()).filter(is_affected).collect();
    // The partitions that are closest to losing records go first.
    affected.sort_by_key(|slot| draft.slots[*slot].partition.isr.len());

    for slot in affected {
        let mut members = draft.slots[slot].target.clone();
        members.sort_by_key(|node| !leaving[*node]);

        for node in members {
            // A reassignment whose target has a lost broker would never complete, so that replica goes too.
            let is_leaving =
                leaving[node] || (is_lost(&draft.nodes[node]) && draft.slots[slot].reason == Some(reason));

            // A new target would drop an added replica at once, although it is in sync. It moves on when the
            // reassignment in progress has completed.
            if is_leaving && !draft.slots[slot].has_arrived_at(draft.nodes[node].id) {
                add_replica(draft, slot, Some(node), reason);
            }
        }
    }
}

/// Adds replicas to the topics that were created when there were too few brokers.
pub fn grow(draft: &mut Draft<'_>) {
    let takes_replicas =
        |node: &&Node| node.is_live() && matches!(node.state, BrokerState::Active | BrokerState::Drained);
    let brokers = draft.nodes.iter().filter(takes_replicas).count();

    for slot in 0..draft.slots.len() {
        let known = &draft.slots[slot];
        let Some(factor) = draft.cluster.topics[known.topic].grows_to else { continue };
        let is_moved_by_user = known.partition.is_reassigning() && known.partition.reason.is_none();
        if factor <= brokers && !is_moved_by_user {
            widen(draft, slot, factor, Reason::Growth);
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
        None => successor::for_repair(draft, slot, replaced),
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
