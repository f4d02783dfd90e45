//! Evens out the preferred leaders by reordering replica lists, which copies nothing.
//!
//! A busy broker may share no partition with an idle one. Then a chain of brokers between them each hand on
//! one leadership, and only the two ends change their counts.

use std::cmp::Reverse;
use std::collections::VecDeque;

use super::candidates::{sample_size, scrambled_slots};
use super::{Band, available};
use crate::draft::{Draft, Mode};
use crate::limits::REORDERS;
use crate::plan::Reason;

const REASON: Reason = Reason::EvenLeaders;

/// For each leader and each other broker, the partitions that the leader could hand to it.
struct Handovers(Vec<Vec<Vec<usize>>>);

pub fn even_out(draft: &mut Draft<'_>) {
    let mut nodes = available(draft);
    let counts = nodes.iter().map(|node| draft.nodes[*node].load.leaders);
    let is_exact = draft.mode == Mode::Command;
    let band = Band::around_mean(counts.clone(), |mean| if is_exact { 0.0 } else { mean / 10.0 });
    if !band.calls_for_move(counts.clone().max().unwrap_or(0), counts.min().unwrap_or(0)) {
        return;
    }

    let mut handovers = Handovers::new(draft);
    let mut reorders = 0;
    while draft.mode != Mode::Round || reorders < REORDERS {
        nodes.sort_by_key(|index| {
            let node = &draft.nodes[*index];
            (Reverse(node.load.leaders), Reverse(node.background.leaders), *index)
        });
        let Some(chain) = nodes.iter().find_map(|busy| handovers.chain(draft, &nodes, *busy, band)) else {
            return;
        };

        // From the idle end, so that no partition is handed on twice.
        for pair in chain.windows(2) {
            handovers.hand_over(draft, pair[1], pair[0]);
            reorders += 1;
        }
    }
}

impl Handovers {
    fn new(draft: &Draft<'_>) -> Self {
        let mut handovers = Self(vec![vec![Vec::new(); draft.nodes.len()]; draft.nodes.len()]);
        for slot in scrambled_slots(draft) {
            if draft.hindrance(slot, REASON).is_none() && !draft.slots[slot].partition.is_reassigning() {
                handovers.offer(draft, slot);
            }
        }
        handovers
    }

    /// Lists the partition under its preferred leader, for each follower that could lead it.
    fn offer(&mut self, draft: &Draft<'_>, slot: usize) {
        let known = &draft.slots[slot];
        let Some((&leader, followers)) = known.target.split_first() else { return };

        for &follower in followers {
            // The balancer elects the new first replica at once, which is safe only if that is in sync. A
            // command elects nobody.
            let is_in_sync = known.partition.isr.contains(&draft.nodes[follower].id);
            if draft.is_available(follower) && (is_in_sync || draft.mode == Mode::Command) {
                self.0[leader][follower].push(slot);
            }
        }
    }

    /// Whether `from` can hand a partition to `to`. It drops the last entries if others lead them by now.
    fn has_any(&mut self, draft: &Draft<'_>, from: usize, to: usize) -> bool {
        let slots = &mut self.0[from][to];
        while slots.last().is_some_and(|slot| draft.slots[*slot].target[0] != from) {
            slots.pop();
        }
        !slots.is_empty()
    }

    /// The shortest chain from the idlest broker that `busy` can reach back to `busy`, if that calls for a
    /// move. `nodes` is sorted with the idlest last.
    fn chain(&mut self, draft: &Draft<'_>, nodes: &[usize], busy: usize, band: Band) -> Option<Vec<usize>> {
        let count = |node: usize| draft.nodes[node].load.leaders;
        let idlest = *nodes.last()?;
        if !band.calls_for_move(count(busy), count(idlest)) {
            return None;
        }

        // A breadth-first search, which ends early if it reaches the idlest of all.
        let mut giver_of: Vec<Option<usize>> = vec![None; draft.nodes.len()];
        let mut queue = VecDeque::from([busy]);
        while giver_of[idlest].is_none()
            && let Some(giver) = queue.pop_front()
        {
            for &taker in nodes.iter().rev() {
                if taker != busy && giver_of[taker].is_none() && self.has_any(draft, giver, taker) {
                    giver_of[taker] = Some(giver);
                    queue.push_back(taker);
                }
            }
        }

        let idle = *nodes.iter().rev().find(|node| giver_of[**node].is_some())?;
        if !band.calls_for_move(count(busy), count(idle)) {
            return None;
        }
        Some(std::iter::successors(Some(idle), |node| giver_of[*node]).collect())
    }

    /// Makes `to` the preferred leader of a partition of the topic in which `from` is furthest ahead.
    fn hand_over(&mut self, draft: &mut Draft<'_>, from: usize, to: usize) {
        let lead = |slot: &usize| {
            let of_topic = |node| i32::from(draft.share(draft.slots[*slot].topic, node).leaders);
            of_topic(from) - of_topic(to)
        };
        let sample = self.0[from][to].iter().rev().take(sample_size(draft)).copied();
        let slot = sample
            .filter(|slot| draft.slots[*slot].target[0] == from)
            .max_by_key(lead)
            .expect("the chain has checked the last entry");

        let position = draft.slots[slot].position_of(to).expect("it was offered to a follower");
        draft.change(slot, REASON, |target| target[..=position].rotate_right(1));

        let entries = &mut self.0[from][to];
        if let Some(entry) = entries.iter().rposition(|other| *other == slot) {
            entries.swap_remove(entry);
        }
        self.offer(draft, slot);
    }
}
