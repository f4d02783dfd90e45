//! Evens out the numbers of replicas, to within 10 % of the mean or within one.

use std::collections::BTreeMap;

use super::candidates::{Candidates, Miss};
use super::{Band, available};
use crate::draft::{Draft, Mode};
use crate::limits;
use crate::plan::Reason;

const REASON: Reason = Reason::EvenReplicas;

/// How well a partition suits a move. The least is best, and earlier fields weigh more.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Cost {
    /// False if this plan copies the replica anyway, and only its destination changes.
    adds_copy: bool,
    crowds_topic: bool,
    /// How far its size is from the one that evens out the bytes too.
    size_error: u64,
    /// How many more replicas of its topic the target has than the source.
    topic_surplus: i32,
}

/// Returns whether anything moved.
pub fn even_out(draft: &mut Draft<'_>) -> bool {
    let mut nodes = available(draft);
    let counts = nodes.iter().map(|node| draft.nodes[*node].load.replicas);
    let is_exact = draft.mode == Mode::Command;
    let band = Band::around_mean(counts, |mean| if is_exact { 0.0 } else { (mean / 10.0).max(1.0) });

    let mut candidates = None;
    let mut misses: BTreeMap<(usize, usize), Miss> = BTreeMap::new();
    let mut has_moved = false;
    while let Some((from, to)) = widest_pair(draft, &mut nodes, band, &misses) {
        let candidates = candidates.get_or_insert_with(|| Candidates::new(draft));

        // The stage waits for this pair rather than serve a closer one, which might have to give back.
        match candidates.best(draft, from, to, |slot| Some(cost(draft, slot, from, to))) {
            Ok(slot) if limits::admits(draft, slot, to, REASON) => {
                candidates.shift(draft, slot, from, to, REASON);
                has_moved = true;
            }
            Ok(_) => {
                draft.mark_due(REASON);
                return has_moved;
            }
            Err(miss) if miss.passes_soon() => {
                miss.report(draft, REASON, to);
                return has_moved;
            }
            Err(miss) => {
                misses.insert((from, to), miss);
            }
        }
    }

    for ((from, to), miss) in misses {
        if band.calls_for_move(draft.nodes[from].load.replicas, draft.nodes[to].load.replicas) {
            miss.report(draft, REASON, to);
        }
    }
    has_moved
}

/// The fullest source for the emptiest target, among the pairs that call for a move and have not missed.
fn widest_pair(
    draft: &Draft<'_>,
    nodes: &mut [usize],
    band: Band,
    misses: &BTreeMap<(usize, usize), Miss>,
) -> Option<(usize, usize)> {
    nodes.sort_by_key(|index| {
        let node = &draft.nodes[*index];
        (node.load.replicas, node.background.replicas, node.load.bytes, *index)
    });

    let count = |node: usize| draft.nodes[node].load.replicas;
    for &to in nodes.iter() {
        let mut sources = nodes.iter().rev().take_while(|from| band.calls_for_move(count(**from), count(to)));
        if let Some(&from) = sources.find(|from| !misses.contains_key(&(**from, to))) {
            return Some((from, to));
        }
    }
    None
}

fn cost(draft: &Draft<'_>, slot: usize, from: usize, to: usize) -> Cost {
    let slot = &draft.slots[slot];
    let source = &draft.nodes[from];
    let target = &draft.nodes[to];

    // Moves of this size close the gap in bytes at the same pace as the gap in replicas.
    let replica_gap = (source.load.replicas - target.load.replicas) as u64;
    let ideal_bytes = source.load.bytes.saturating_sub(target.load.bytes) / replica_gap;

    let of_topic = |node| i32::from(draft.share(slot.topic, node).replicas);
    let topic_surplus = of_topic(to) - of_topic(from);
    Cost {
        adds_copy: slot.is_held_by(source.id) && !slot.is_held_by(target.id),
        crowds_topic: topic_surplus >= 0,
        size_error: slot.bytes.abs_diff(ideal_bytes),
        topic_surplus,
    }
}
