//! Evens out the bytes of brokers that are far apart, without making their numbers of replicas less even.

use std::collections::BTreeSet;

use super::available;
use super::candidates::{Candidates, Miss, scramble};
use crate::draft::Draft;
use crate::limits;
use crate::plan::{Cause, Reason};
use crate::space::GIB;

const REASON: Reason = Reason::EvenBytes;
/// Two brokers are far apart if their gap exceeds both of these. Sizes swing by whole segments as logs roll
/// and expire, and that must move nothing.
const GAP_BYTES_MIN: u64 = 10 * GIB;
const GAP_PERCENT_OF_MEAN: u64 = 50;
/// An exchange that shifts less is not worth its reassignments.
const SHIFT_BYTES_MIN: u64 = 64 << 20;
/// The partition that goes in return is nearly empty by comparison. A larger one may be the very one that
/// evening out the replicas has just brought.
const SHIFT_PER_RETURNED_BYTE: u64 = 16;

/// A large partition for the lighter broker, and a small one in return if the counts need it.
struct Exchange {
    large: usize,
    small: Option<usize>,
}

pub fn even_out(draft: &mut Draft<'_>) {
    // A missing size would make its brokers look light, and lower the mean.
    if draft.slots.iter().any(|slot| slot.partition.bytes.is_none()) {
        return;
    }

    let mut nodes = available(draft);
    let total = nodes.iter().map(|node| draft.nodes[*node].load.bytes).fold(0, u64::saturating_add);
    let mean = total / nodes.len().max(1) as u64;
    let gap_max = GAP_BYTES_MIN.max(mean / 100 * GAP_PERCENT_OF_MEAN);

    let mut candidates = None;
    let mut missed = BTreeSet::new();
    while let Some((heavy, light)) = widest_pair(draft, &mut nodes, gap_max, &missed) {
        let candidates = candidates.get_or_insert_with(|| Candidates::new(draft));
        let Exchange { large, small } = match find_exchange(draft, candidates, heavy, light) {
            Ok(exchange) => exchange,
            Err(miss) if miss.passes_soon() => {
                miss.report(draft, REASON, light);
                return;
            }
            Err(miss) => {
                // Uneven bytes are common and harmless. Only what `--execute` would change is worth a word.
                if matches!(miss, Miss::Blocked { cause: Cause::WouldUndo | Cause::WouldExpose, .. }) {
                    miss.report(draft, REASON, light);
                }
                missed.insert((heavy, light));
                continue;
            }
        };

        let is_admitted = limits::admits(draft, large, light, REASON)
            && small.is_none_or(|small| limits::admits(draft, small, heavy, REASON));
        if !is_admitted {
            draft.mark_due(REASON);
            return;
        }

        candidates.shift(draft, large, heavy, light, REASON);
        if let Some(small) = small {
            candidates.shift(draft, small, light, heavy, REASON);
        }
    }
}

/// The heaviest source for the lightest target, among the pairs that are far apart and have not missed.
fn widest_pair(
    draft: &Draft<'_>,
    nodes: &mut [usize],
    gap_max: u64,
    missed: &BTreeSet<(usize, usize)>,
) -> Option<(usize, usize)> {
    let bytes = |node: usize| draft.nodes[node].load.bytes;
    nodes.sort_by_key(|node| (bytes(*node), *node));

    for &light in nodes.iter() {
        let is_far = |heavy: &&usize| bytes(**heavy).saturating_sub(bytes(light)) > gap_max;
        let mut sources = nodes.iter().rev().take_while(is_far);
        if let Some(&heavy) = sources.find(|heavy| !missed.contains(&(**heavy, light))) {
            return Some((heavy, light));
        }
    }
    None
}

/// Each partition has its own order of the brokers, and this stage moves it only along that order. So it has
/// no exchange to take back when a restart has erased the memory of recent moves.
fn is_forward(slot: usize, from: usize, to: usize) -> bool {
    let rank = |node: usize| scramble(scramble(slot + 1).wrapping_mul(node + 1));
    rank(from) < rank(to)
}

fn find_exchange(
    draft: &Draft<'_>,
    candidates: &Candidates,
    heavy: usize,
    light: usize,
) -> Result<Exchange, Miss> {
    let heavy_load = draft.nodes[heavy].load;
    let light_load = draft.nodes[light].load;
    let gap = heavy_load.bytes - light_load.bytes;

    let mut small = None;
    if heavy_load.replicas <= light_load.replicas {
        let size = |slot| is_forward(slot, light, heavy).then(|| draft.slots[slot].bytes);
        small = Some(candidates.best(draft, light, heavy, size)?);
    }
    let small_bytes = small.map_or(0, |slot| draft.slots[slot].bytes);

    // A shift of half the gap closes it. One of nearly the whole gap would only swap the brokers' roles.
    let worthwhile = SHIFT_BYTES_MIN.max(small_bytes * SHIFT_PER_RETURNED_BYTE)..=gap / 4 * 3;
    let large = candidates.best(draft, heavy, light, |slot| {
        let shift = draft.slots[slot].bytes.checked_sub(small_bytes)?;
        let suits = worthwhile.contains(&shift) && is_forward(slot, heavy, light);
        suits.then(|| shift.abs_diff(gap / 2))
    })?;
    Ok(Exchange { large, small })
}
