//! Whether the other disks could take a broker's replicas if it were lost.

use loggos_protocol::ids::BrokerId;

use crate::cluster::{BrokerState, Cluster};
use crate::draft::{Draft, Mode, Node};
use crate::space;

/// The brokers whose replicas an automatic repair could not all rebuild, for lack of space.
pub fn unabsorbed_brokers(cluster: &Cluster) -> Vec<BrokerId> {
    let draft = Draft::new(cluster, Mode::Forecast);
    let is_unabsorbed = |lost: &usize| draft.nodes[*lost].is_live() && !is_absorbed(&draft, *lost);
    (0..draft.nodes.len()).filter(is_unabsorbed).map(|node| draft.nodes[node].id).collect()
}

/// Puts each replica of `lost` on the disk with the most room, the largest replica first.
fn is_absorbed(draft: &Draft<'_>, lost: usize) -> bool {
    let takes_replicas = |node: &Node| node.is_live() && node.state != BrokerState::Retiring;
    let room_of = |node: &Node| if takes_replicas(node) { space::room_for_repairs(node) } else { None };
    let mut rooms: Vec<Option<u64>> = draft.nodes.iter().map(room_of).collect();
    rooms[lost] = None;

    if rooms.iter().flatten().all(|room| *room >= draft.nodes[lost].load.bytes) {
        return true;
    }

    // A sole copy has no source to be rebuilt from.
    let is_rebuilt = |slot: &usize| {
        let target = &draft.slots[*slot].target;
        target.len() > 1 && target.contains(&lost)
    };
    let mut slots: Vec<usize> = (0..draft.slots.len()).filter(is_rebuilt).collect();
    slots.sort_by_key(|slot| std::cmp::Reverse(draft.slots[*slot].bytes));

    for slot in slots {
        let known = &draft.slots[slot];
        let may_take = |node: usize| !known.target.contains(&node) && draft.is_fit(slot, node);
        let candidates = rooms.iter_mut().enumerate().filter(|(node, _)| may_take(*node));

        // Without a candidate, brokers are lacking, and not space.
        let Some(room) = candidates.filter_map(|(_, room)| room.as_mut()).max() else { continue };
        match room.checked_sub(known.bytes) {
            Some(left) => *room = left,
            None => return false,
        }
    }
    true
}
