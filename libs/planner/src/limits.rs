//! Keeps the moves in flight few, so that clients keep their share of the disks and the network.

use crate::draft::{Draft, Mode};
use crate::plan::Reason;
use crate::space::{self, GIB, Room};

pub const COPIES_PER_BROKER: usize = 8;
pub const COPIES_IN_ALL: usize = 64;
/// A larger partition is copied alone.
pub const BYTES_PER_BROKER: u64 = GIB;
/// Changes of the preferred leader in one round.
pub const REORDERS: usize = 256;

/// Whether a copy of the partition to `node` may begin now.
pub fn admits(draft: &Draft<'_>, slot: usize, node: usize, reason: Reason) -> bool {
    let slot = &draft.slots[slot];
    if draft.mode != Mode::Round || slot.is_held_by(draft.nodes[node].id) {
        return true;
    }

    let to_broker = draft.nodes[node].traffic.ahead_of(reason);
    if to_broker.count >= COPIES_PER_BROKER || draft.traffic.ahead_of(reason).count >= COPIES_IN_ALL {
        return false;
    }
    if to_broker.count > 0 && to_broker.bytes.saturating_add(slot.bytes) > BYTES_PER_BROKER {
        return false;
    }

    // Brokers on one machine may report the same free space. So a copy to a tight disk waits until it also
    // fits beside the copies in flight to those brokers.
    space::room(draft, node, slot.bytes) == Ok(Room::Ample) || space::fits_if_shared(draft, node, slot.bytes)
}
