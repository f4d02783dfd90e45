//! Moves replicas off disks that are above 80 %.

use std::collections::BTreeSet;

use crate::draft::{Draft, Node};
use crate::plan::{Cause, Reason};
use crate::{limits, repair, space, successor};

const REASON: Reason = Reason::FullDisk;
/// A partition below this fraction of the disk, or below [`USEFUL_BYTES_MIN`], relieves nothing.
const USEFUL_FRACTION: u64 = 100_000;
const USEFUL_BYTES_MIN: u64 = 64 << 10;

/// What an attempt to relieve a disk may give up.
#[derive(Clone, Copy)]
struct Concessions {
    pin: bool,
    rack: bool,
    /// A disk that has filled since a move must not overflow to keep that move.
    undo: bool,
}

const ATTEMPTS: [Concessions; 5] = [
    Concessions { pin: false, rack: false, undo: false },
    Concessions { pin: true, rack: false, undo: false },
    Concessions { pin: false, rack: true, undo: false },
    Concessions { pin: true, rack: true, undo: false },
    Concessions { pin: true, rack: true, undo: true },
];

pub fn relieve(draft: &mut Draft<'_>) {
    let mut full: Vec<usize> =
        (0..draft.nodes.len()).filter(|node| excess(&draft.nodes[*node]) > 0).collect();
    full.sort_by_key(|node| draft.nodes[*node].disk.map(|disk| disk.available_bytes));

    for node in full {
        relieve_broker(draft, node);
    }
}

/// The bytes that must leave the broker, beyond those that are leaving already.
fn excess(node: &Node) -> u64 {
    let Some(disk) = node.disk else { return 0 };

    if !node.is_live() || repair::is_retiring(node) || disk.is_negligible(node.load.bytes) {
        return 0;
    }
    disk.excess_bytes().saturating_sub(node.leaving_bytes)
}

fn relieve_broker(draft: &mut Draft<'_>, node: usize) {
    let total_bytes = draft.nodes[node].disk.map_or(0, |disk| disk.total_bytes);
    let useful_bytes = USEFUL_BYTES_MIN.max(total_bytes / USEFUL_FRACTION);
    let is_useful = |slot: &usize| {
        let slot = &draft.slots[*slot];
        slot.target.contains(&node) && slot.is_held_by(draft.nodes[node].id) && slot.bytes >= useful_bytes
    };
    let useful: Vec<usize> = (0..draft.slots.len()).filter(is_useful).collect();
    let Some(&example) = useful.first() else { return };

    let lacks_report = |other| draft.is_available(other) && draft.nodes[other].disk.is_none();
    let mut cause = if (0..draft.nodes.len()).any(lacks_report) { Cause::NoReport } else { Cause::NoSpace };

    let has_room =
        |other| draft.is_available(other) && space::check_ample(draft, other, useful_bytes).is_ok();
    if (0..draft.nodes.len()).any(has_room) {
        for concessions in ATTEMPTS {
            match attempt(draft, node, &useful, concessions) {
                Ok(()) => return,
                Err(other) => cause = cause.or_milder(other),
            }
        }
    }
    draft.block(example, REASON, cause, Some(node));
}

/// Moves partitions off `node`. It succeeds if that suffices, or must continue in a later round.
fn attempt(
    draft: &mut Draft<'_>,
    node: usize,
    useful: &[usize],
    concessions: Concessions,
) -> Result<(), Cause> {
    let is_candidate = |slot: &&usize| {
        let known = &draft.slots[**slot];
        let may_move = draft.hindrance(**slot, REASON).is_none();
        may_move && known.target.contains(&node) && (concessions.pin || !known.partition.is_pinned)
    };
    let mut by_size: BTreeSet<(u64, usize)> =
        useful.iter().filter(is_candidate).map(|slot| (draft.slots[*slot].bytes, *slot)).collect();

    let mut must_wait = false;
    let mut cause = Cause::NoSpace;
    loop {
        let excess = excess(&draft.nodes[node]);
        if excess == 0 {
            return Ok(());
        }

        // The smallest partition that suffices, or else the largest. So none of them would fit back.
        let Some(&(bytes, slot)) = by_size.range((excess, 0)..).next().or(by_size.last()) else { break };
        by_size.remove(&(bytes, slot));

        let suits = |to| concessions.rack || !draft.loses_rack(slot, node, to);
        let to = match successor::with_ample_room(draft, slot, node, REASON, concessions.undo, suits) {
            Ok(to) => to,
            Err(Cause::WouldExpose) => {
                cause = Cause::WouldExpose;
                continue;
            }
            Err(_) => continue,
        };

        if draft.slots[slot].partition.is_reassigning() {
            must_wait = true;
        } else if limits::admits(draft, slot, to, REASON) {
            draft.replace(slot, node, to, REASON);
        } else {
            must_wait = true;
            break;
        }
    }

    if !must_wait {
        return Err(cause);
    }
    draft.mark_due(REASON);
    Ok(())
}
