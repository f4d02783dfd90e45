//! Finds a partition that can move from one broker to another.

use crate::draft::Draft;
use crate::plan::{Cause, Reason};
use crate::safety;

/// The candidates that a search compares, times the cluster's partitions. It bounds the time of a plan.
const COMPARISONS: usize = 800_000;

/// Why no partition can move between two brokers.
#[derive(Clone, Copy, Debug)]
pub enum Miss {
    /// The target has them all, or they would lose a rack.
    NoneSuits,
    /// A partition can move once its reassignment has completed.
    InFlight,
    Blocked {
        slot: usize,
        cause: Cause,
    },
}

/// The partitions of each broker, in a scrambled order, so that any stretch is a fair sample of the topics.
pub struct Candidates {
    by_node: Vec<Vec<usize>>,
    sample_size: usize,
}

/// A number that looks random, and is the same in every round.
pub fn scramble(number: usize) -> usize {
    ((number as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32) as usize
}

/// The draft's partitions in a scrambled order.
pub fn scrambled_slots(draft: &Draft<'_>) -> Vec<usize> {
    let mut slots: Vec<usize> = (0..draft.slots.len()).collect();
    slots.sort_unstable_by_key(|slot| scramble(*slot));
    slots
}

/// How many candidates a search compares.
pub fn sample_size(draft: &Draft<'_>) -> usize {
    (COMPARISONS / draft.slots.len().max(1)).max(8)
}

impl Candidates {
    pub fn new(draft: &Draft<'_>) -> Self {
        let mut by_node = vec![Vec::new(); draft.nodes.len()];
        for slot in scrambled_slots(draft) {
            for node in &draft.slots[slot].target {
                by_node[*node].push(slot);
            }
        }
        Self { by_node, sample_size: sample_size(draft) }
    }

    /// The partition with the least `cost` in a sample of those that can move from `from` to `to`. A cost of
    /// `None` rules a partition out.
    pub fn best<C: Ord>(
        &self,
        draft: &Draft<'_>,
        from: usize,
        to: usize,
        cost: impl Fn(usize) -> Option<C>,
    ) -> Result<usize, Miss> {
        // The start varies with the load, or the poor candidates would gather in the sample.
        let slots = &self.by_node[from];
        let start = scramble(draft.nodes[from].load.replicas) % slots.len().max(1);

        let mut best: Option<(C, usize)> = None;
        let mut miss = Miss::NoneSuits;
        let mut compared = 0;
        for &slot in slots[start..].iter().chain(&slots[..start]) {
            let target = &draft.slots[slot].target;
            if !target.contains(&from) || target.contains(&to) || draft.loses_rack(slot, from, to) {
                continue;
            }
            let Some(cost) = cost(slot) else { continue };
            if let Err(other) = check(draft, slot, from, to) {
                miss = miss.or_milder(other);
                continue;
            }

            if best.as_ref().is_none_or(|(least, _)| cost < *least) {
                best = Some((cost, slot));
            }
            compared += 1;
            if compared == self.sample_size {
                break;
            }
        }
        best.map(|(_, slot)| slot).ok_or(miss)
    }

    /// Moves a replica in the draft. Its entry for `from` stays, and searches skip it.
    pub fn shift(&mut self, draft: &mut Draft<'_>, slot: usize, from: usize, to: usize, reason: Reason) {
        draft.replace(slot, from, to, reason);
        self.by_node[to].push(slot);
    }
}

fn check(draft: &Draft<'_>, slot: usize, from: usize, to: usize) -> Result<(), Miss> {
    let known = &draft.slots[slot];
    if let Some(cause) = draft.hindrance(slot, Reason::EvenReplicas) {
        return Err(Miss::Blocked { slot, cause });
    }
    safety::check_copy(draft, slot, Some(from), to, Reason::EvenReplicas)
        .map_err(|cause| Miss::Blocked { slot, cause })?;
    if draft.would_undo(slot, to) {
        return Err(Miss::Blocked { slot, cause: Cause::WouldUndo });
    }

    if known.partition.is_reassigning() { Err(Miss::InFlight) } else { Ok(()) }
}

impl Miss {
    pub fn passes_soon(self) -> bool {
        match self {
            Self::NoneSuits => false,
            Self::InFlight => true,
            Self::Blocked { cause, .. } => cause.passes_soon(),
        }
    }

    fn or_milder(self, other: Self) -> Self {
        match (self, other) {
            (Self::InFlight, _) | (_, Self::NoneSuits) => self,
            (Self::Blocked { cause, .. }, Self::Blocked { cause: new, .. })
                if cause.or_milder(new) == cause =>
            {
                self
            }
            _ => other,
        }
    }

    /// Notes in the draft that a move to `to` is due and can't be made.
    pub fn report(self, draft: &mut Draft<'_>, reason: Reason, to: usize) {
        match self {
            Self::NoneSuits => {}
            Self::InFlight => draft.mark_due(reason),
            Self::Blocked { slot, cause } => draft.block(slot, reason, cause, Some(to)),
        }
    }
}
