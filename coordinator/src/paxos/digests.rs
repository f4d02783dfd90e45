//! Checks that the servers' states are equal. Each server reports the digest of its state at certain slots,
//! and the leader compares the digests for the same slot. Pure.
//!
//! State machines that apply the same values are equal, unless a server has a bug, faulty RAM or another
//! version of the rules. A server that differs from the majority of full voters (the voters that hold a tree)
//! must stop, because its responses may be wrong. If no majority agrees, the difference is only logged.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::ballot::{ServerId, Slot};
use super::quorum::majority;

/// How many of its own digests a server keeps. The majority's digest, which the leader sends, may be for an
/// earlier slot.
const OWN_KEPT: usize = 8;
/// For how many slots a leader keeps the digests (hashes of the tree) that the members have reported.
const SLOTS_KEPT: usize = 8;

/// A hash of a server's tree after a slot was applied. The servers compare these to detect diverged trees.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct StateDigest {
    /// The slot; 0 for no digest at all.
    pub slot: Slot,
    pub value: u64,
}

/// Recent digests (hashes of the tree) of this server and of its peers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct DigestTracker {
    own: VecDeque<StateDigest>,
    reported: BTreeMap<Slot, BTreeMap<ServerId, u64>>,
    /// The last slot for which `dispute` has reported that no majority of the servers' digests agrees.
    disputed: Slot,
}

impl DigestTracker {
    /// Records a digest (hash) of this server's own tree, unless a digest for the same or a later slot is
    /// recorded.
    pub fn note(&mut self, digest: StateDigest) {
        if self.newest().slot < digest.slot {
            self.own.push_back(digest);
            if self.own.len() > OWN_KEPT {
                self.own.pop_front();
            }
            debug_assert!(self.own.iter().is_sorted_by(|a, b| a.slot < b.slot), "a slot has one digest");
        }
    }

    /// The newest digest (hash) of this server's own tree; one with slot 0 if there is none yet.
    pub fn newest(&self) -> StateDigest {
        self.own.back().copied().unwrap_or_default()
    }

    /// Whether this server's digest differs from `verdict`, the majority's digest for the same slot.
    pub fn contradicts(&self, verdict: StateDigest) -> bool {
        self.own.iter().any(|own| own.slot == verdict.slot && own.value != verdict.value)
    }

    /// Records a digest (hash) of the tree that `server` has reported.
    pub fn record(&mut self, server: ServerId, digest: StateDigest) {
        if digest.slot == Slot::ZERO {
            return;
        }

        self.reported.entry(digest.slot).or_default().insert(server, digest.value);
        while self.reported.len() > SLOTS_KEPT {
            self.reported.pop_first();
        }
    }

    /// The newest digest of the tree on which a majority of `full`, the voters that hold a tree, agrees; a
    /// digest with slot 0 if there is none.
    pub fn verdict(&self, full: &BTreeSet<ServerId>) -> StateDigest {
        let agreed = |(slot, reported): (&Slot, &BTreeMap<ServerId, u64>)| {
            let (value, votes) = counted(reported, full).max_by_key(|(_, votes)| *votes)?;
            (votes >= majority(full.len())).then_some(StateDigest { slot: *slot, value })
        };
        self.reported.iter().rev().find_map(agreed).unwrap_or_default()
    }

    /// A slot for which the reported digests of the tree differ so much that no majority of `full`, the
    /// voters with a tree, can agree any more. Each such slot is returned once.
    pub fn dispute(&mut self, full: &BTreeSet<ServerId>) -> Option<Slot> {
        let is_disputed = |reported: &BTreeMap<ServerId, u64>| {
            let heard: usize = counted(reported, full).map(|(_, votes)| votes).sum();
            let largest_group = counted(reported, full).map(|(_, votes)| votes).max().unwrap_or(0);
            let unheard = full.len().saturating_sub(heard);
            largest_group + unheard < majority(full.len())
        };

        let after = self.disputed;
        let slot = self
            .reported
            .iter()
            .find(|(slot, reported)| **slot > after && is_disputed(reported))
            .map(|(slot, _)| *slot)?;
        self.disputed = slot;
        Some(slot)
    }
}

/// Each distinct digest in `reported`, with the number of servers in `full` (the voters that hold a tree)
/// that have reported it.
fn counted<'a>(
    reported: &'a BTreeMap<ServerId, u64>,
    full: &'a BTreeSet<ServerId>,
) -> impl Iterator<Item = (u64, usize)> + 'a {
    let mut counts: BTreeMap<u64, usize> = BTreeMap::new();
    for (_, value) in reported.iter().filter(|(server, _)| full.contains(server)) {
        *counts.entry(*value).or_default() += 1;
    }
    counts.into_iter()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn full(count: u16) -> BTreeSet<ServerId> {
        (1..=count).map(ServerId::new).collect()
    }

    fn reported(values: &[(u16, u64)]) -> DigestTracker {
        let mut digests = DigestTracker::default();
        for (server, value) in values {
            digests.record(ServerId::new(*server), StateDigest { slot: Slot::new(8), value: *value });
        }
        digests
    }

    #[test]
    fn the_majority_is_right_and_the_other_one_contradicts() {
        let digests = reported(&[(1, 5), (2, 5), (3, 6), (9, 6), (10, 6)]);
        let verdict = digests.verdict(&full(3));
        assert_eq!(verdict, StateDigest { slot: Slot::new(8), value: 5 }, "learners don't count");
        let mut third = DigestTracker::default();
        third.note(StateDigest { slot: Slot::new(8), value: 6 });
        third.note(StateDigest { slot: Slot::new(16), value: 7 });
        assert!(third.contradicts(verdict));
        assert!(
            !third.contradicts(StateDigest { slot: Slot::new(9), value: 5 }),
            "of that slot it says nothing"
        );
        assert!(!third.contradicts(StateDigest::default()));
    }

    #[test]
    fn two_that_differ_are_a_dispute() {
        let mut digests = reported(&[(1, 5)]);
        assert_eq!(digests.dispute(&full(2)), None, "the other one hasn't said");
        digests.record(ServerId::new(2), StateDigest { slot: Slot::new(8), value: 6 });
        assert_eq!(digests.verdict(&full(2)), StateDigest::default());
        assert_eq!(digests.dispute(&full(2)), Some(Slot::new(8)));
        assert_eq!(digests.dispute(&full(2)), None, "it was said");
    }

    proptest! {
        /// A minority of servers with a wrong digest of the tree never determines the digest that counts as
        /// agreed, and never causes a report that no majority agrees.
        #[test]
        fn a_minority_never_decides(count in 1u16..8, wrong in prop::collection::vec(1u64..4, 0..4)) {
            let wrong = &wrong[..wrong.len().min(usize::from(count) - majority(usize::from(count)))];
            let mut digests = DigestTracker::default();
            for server in 1..=count {
                let value = wrong.get(usize::from(server) - 1).map_or(7, |value| 10 + value);
                digests.record(ServerId::new(server), StateDigest { slot: Slot::new(8), value });
                let verdict = digests.verdict(&full(count));
                prop_assert!(verdict.slot == Slot::ZERO || verdict.value == 7);
                prop_assert_eq!(digests.dispute(&full(count)), None);
            }
            prop_assert_eq!(digests.verdict(&full(count)).value, 7);
        }
    }
}
