//! Spreads each partition over as many racks as possible.

use crate::draft::Draft;
use crate::plan::{Cause, Reason};
use crate::{limits, successor};

const REASON: Reason = Reason::Racks;

pub fn spread(draft: &mut Draft<'_>) {
    for slot in 0..draft.slots.len() {
        while gain_rack(draft, slot) {}
    }
}

/// The partition's replica on the busiest broker among those that share a rack with another replica.
fn most_dispensable(draft: &Draft<'_>, slot: usize) -> Option<usize> {
    let target = draft.slots[slot].target.iter().copied();
    let doubled = target.filter(|node| draft.has_rack_mate(slot, *node, Some(*node)));

    // Bytes break a tie, or evening them out would copy the partition back to the broker that it has left.
    doubled.max_by_key(|node| {
        let load = draft.nodes[*node].load;
        (load.replicas, load.bytes)
    })
}

/// Moves one replica to a rack that has none. Returns whether it did.
fn gain_rack(draft: &mut Draft<'_>, slot: usize) -> bool {
    let Some(from) = most_dispensable(draft, slot) else { return false };
    if draft.slots[slot].partition.is_reassigning() {
        return false;
    }

    // Only a disk with ample room gets the replica. Otherwise it would move back to relieve that disk.
    let gains_rack = |to| !draft.has_rack_mate(slot, to, None);
    let chosen = successor::with_ample_room(draft, slot, from, REASON, false, gains_rack);
    match (chosen, draft.hindrance(slot, REASON)) {
        // Every rack has a replica already.
        (Err(Cause::TooFewBrokers), _) => {}
        (_, Some(cause)) | (Err(cause), None) => draft.block(slot, REASON, cause, None),
        (Ok(to), None) if limits::admits(draft, slot, to, REASON) => {
            draft.replace(slot, from, to, REASON);
            return true;
        }
        (Ok(_), None) => draft.mark_due(REASON),
    }
    false
}
