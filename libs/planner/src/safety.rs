//! The rule for every copy: its broker is fit for the topic, and has the space. And after a move that nobody
//! has asked for, the partition survives each loss of a broker or a rack that it survived before.
//!
//! A partition *survives* a loss with its records if one copy is left, and with its writes if
//! `min.insync.replicas` are.

use crate::cluster::BrokerState;
use crate::draft::{Draft, Members};
use crate::plan::{Cause, Reason};
use crate::space;

/// What may fail.
#[derive(Clone, Copy)]
enum Loss {
    Broker(usize),
    Rack(usize),
    /// An absent broker has no registration, and so may be in any rack.
    RackWithAbsentBrokers(usize),
}

/// Checks a copy of the partition to `to`, in place of the replica on `replaced` if any. A copy that replaces
/// nothing is judged by [`check_survival`] once all are chosen.
pub fn check_copy(
    draft: &Draft<'_>,
    slot: usize,
    replaced: Option<usize>,
    to: usize,
    reason: Reason,
) -> Result<(), Cause> {
    if !draft.is_fit(slot, to) {
        return Err(Cause::Unfit);
    }

    // An operator has asked to empty a retiring broker, also if its replicas have timed out.
    let is_retirement = reason == Reason::LostReplica
        && replaced.is_some_and(|node| draft.nodes[node].state == BrokerState::Retiring);
    check_space(draft, slot, to, if is_retirement { Reason::Retirement } else { reason })?;

    let Some(replaced) = replaced else { return Ok(()) };
    let replace = |member: &usize| if *member == replaced { to } else { *member };
    let target: Members = draft.slots[slot].target.iter().map(replace).collect();
    check_survival(draft, slot, &target, reason)
}

fn check_space(draft: &Draft<'_>, slot: usize, to: usize, reason: Reason) -> Result<(), Cause> {
    let known = &draft.slots[slot];
    let is_repair = matches!(reason, Reason::LostReplica | Reason::Growth);
    if !is_repair && !matches!(reason, Reason::Retirement | Reason::Requested) {
        return space::check_ample(draft, to, known.bytes);
    }
    if known.is_held_by(draft.nodes[to].id) {
        return Ok(());
    }
    space::room(draft, to, known.bytes)?;

    // A further copy is not worth a full disk, on which the writes of other partitions would fail.
    // Growth restores nothing that was lost, so it is never urgent.
    let can_wait = reason == Reason::Growth || has_enough_copies(draft, slot);
    let is_unasked = draft.is_automatic() || draft.cluster.is_request_old;
    let is_limited = is_repair && is_unasked && can_wait;
    if is_limited && space::room_for_repairs(&draft.nodes[to]).is_some_and(|room| room < known.bytes) {
        return Err(Cause::RepairLimit);
    }
    Ok(())
}

/// Whether the partition has two copies and its `min.insync.replicas`, with those that are being made.
fn has_enough_copies(draft: &Draft<'_>, slot: usize) -> bool {
    let known = &draft.slots[slot];
    let is_being_made = |member: &&usize| {
        let node = &draft.nodes[**member];
        let is_new = !known.is_held_by(node.id) && !known.has_arrived_at(node.id);
        is_new && node.is_live() && !known.has_lost(node)
    };

    let copies = known.partition.isr.len() + known.target.iter().filter(is_being_made).count();
    copies >= draft.cluster.topics[known.topic].min_in_sync.max(2)
}

/// Checks that the partition survives on `target` all that it survives now.
pub fn check_survival(draft: &Draft<'_>, slot: usize, target: &[usize], reason: Reason) -> Result<(), Cause> {
    if !draft.is_automatic() {
        return Ok(());
    }

    let known = &draft.slots[slot];
    let is_users_move = known.partition.reason.is_none();
    let origin = if is_users_move { known.partition.target() } else { known.partition.origin() };
    let origin: Members = origin.iter().map(|broker| draft.node_of(*broker)).collect();
    let before = lasting(draft, slot, &origin);
    let after = lasting(draft, slot, target);

    let is_evening_out = (Reason::Racks..=Reason::EvenBytes).contains(&reason);
    if is_evening_out && origin.len() == 1 {
        return Err(Cause::WouldExpose);
    }

    // A topic that needs each of its replicas doesn't survive the loss of any broker that has one.
    let is_needed_already =
        |node: &usize| before.contains(node) || draft.share(known.topic, *node).replicas > 0;
    let stays_among_its_brokers = target.len() == origin.len() && after.iter().all(is_needed_already);

    for needed in [1, draft.cluster.topics[known.topic].min_in_sync] {
        if stays_among_its_brokers && needed >= origin.len() {
            continue;
        }

        let is_newly_fatal = |loss: Loss| {
            let survived = left_after(draft, &before, loss) >= needed.min(origin.len());
            survived && left_after(draft, &after, loss) < needed.min(target.len())
        };
        if before.iter().chain(&after).flat_map(|node| losses_of(draft, *node)).any(is_newly_fatal) {
            return Err(Cause::WouldExpose);
        }
    }
    Ok(())
}

/// The replicas that the partition can count on.
fn lasting(draft: &Draft<'_>, slot: usize, members: &[usize]) -> Members {
    let lasts = |member: &usize| {
        let node = &draft.nodes[*member];
        !draft.slots[slot].has_lost(node) && node.state != BrokerState::Retiring
    };
    members.iter().copied().filter(lasts).collect()
}

/// The losses that would take `node` with them.
fn losses_of(draft: &Draft<'_>, node: usize) -> impl Iterator<Item = Loss> + use<> {
    let rack = draft.nodes[node].rack;
    let with_absent = draft.has_racks.then_some(Loss::RackWithAbsentBrokers(rack));
    [Loss::Broker(node), Loss::Rack(rack)].into_iter().chain(with_absent)
}

fn left_after(draft: &Draft<'_>, members: &[usize], loss: Loss) -> usize {
    let is_left = |member: &&usize| {
        let node = &draft.nodes[**member];
        match loss {
            Loss::Broker(lost) => **member != lost,
            Loss::Rack(lost) => node.rack != lost,
            Loss::RackWithAbsentBrokers(lost) => node.rack != lost && node.is_live(),
        }
    };
    members.iter().filter(is_left).count()
}
