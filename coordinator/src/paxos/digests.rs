//! Whether the servers' states are equal: each says the digest of its state at certain slots, and the leader compares
//! those of one slot.
//!
//! State machines that apply the same values are equal, unless one has an error, a bad memory chip, or another version
//! of the rules. A server that differs from the majority of full voters must stop, because its answers may be wrong.
//! Where no majority agrees nobody can say who is wrong, and only that is told. Pure; called by `engine`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::ballot::{ServerId, Slot};
use super::quorum::majority;

/// Own digests that are remembered: a leader's verdict speaks of a slot of a while ago.
const OWN_KEPT: usize = 8;
/// Slots of which a leader remembers what the others said.
const SLOTS_KEPT: usize = 8;

/// The digest of the state after a slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Digest {
    /// The slot; 0 for no digest at all.
    pub slot: Slot,
    /// The digest.
    pub value: u64,
}

/// Recent digests of this server and of its peers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Digests {
    own: VecDeque<Digest>,
    told: BTreeMap<Slot, BTreeMap<ServerId, u64>>,
    /// The last slot of which it was told that nobody knows who is right.
    disputed: Slot,
}

impl Digests {
    /// This server's state was like this.
    pub fn note(&mut self, digest: Digest) {
        if self.newest().slot < digest.slot {
            self.own.push_back(digest);
            if self.own.len() > OWN_KEPT {
                self.own.pop_front();
            }
        }
    }

    /// The newest of this server.
    pub fn newest(&self) -> Digest {
        self.own.back().copied().unwrap_or_default()
    }

    /// Whether this server's state was another one than `verdict` says.
    pub fn contradicts(&self, verdict: Digest) -> bool {
        self.own.iter().any(|own| own.slot == verdict.slot && own.value != verdict.value)
    }

    /// `server` says so.
    pub fn tell(&mut self, server: ServerId, digest: Digest) {
        if digest.slot == Slot::ZERO {
            return;
        }
        self.told.entry(digest.slot).or_default().insert(server, digest.value);
        while self.told.len() > SLOTS_KEPT {
            self.told.pop_first();
        }
    }

    /// The newest digest on which a majority of the full voters agrees.
    pub fn verdict(&self, full: &BTreeSet<ServerId>) -> Digest {
        let agreed = |(slot, told): (&Slot, &BTreeMap<ServerId, u64>)| {
            let (value, votes) = counted(told, full).max_by_key(|(_, votes)| *votes)?;
            (votes >= majority(full.len())).then_some(Digest { slot: *slot, value })
        };
        self.told.iter().rev().find_map(agreed).unwrap_or_default()
    }

    /// A slot on which no majority will ever agree; each is named once.
    pub fn dispute(&mut self, full: &BTreeSet<ServerId>) -> Option<Slot> {
        let hopeless = |told: &BTreeMap<ServerId, u64>| {
            let heard: usize = counted(told, full).map(|(_, votes)| votes).sum();
            let most = counted(told, full).map(|(_, votes)| votes).max().unwrap_or(0);
            most + full.len().saturating_sub(heard) < majority(full.len())
        };
        let after = self.disputed;
        let slot =
            self.told.iter().find(|(slot, told)| **slot > after && hopeless(told)).map(|(slot, _)| *slot)?;
        self.disputed = slot;
        Some(slot)
    }
}

/// Each digest that full voters told, and how many of them.
fn counted<'a>(
    told: &'a BTreeMap<ServerId, u64>,
    full: &'a BTreeSet<ServerId>,
) -> impl Iterator<Item = (u64, usize)> + 'a {
    let mut counts: BTreeMap<u64, usize> = BTreeMap::new();
    for (_, value) in told.iter().filter(|(server, _)| full.contains(server)) {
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

    fn told(values: &[(u16, u64)]) -> Digests {
        let mut digests = Digests::default();
        for (server, value) in values {
            digests.tell(ServerId::new(*server), Digest { slot: Slot::new(8), value: *value });
        }
        digests
    }

    #[test]
    fn the_majority_is_right_and_the_other_one_contradicts() {
        let digests = told(&[(1, 5), (2, 5), (3, 6), (9, 6), (10, 6)]);
        let verdict = digests.verdict(&full(3));
        assert_eq!(verdict, Digest { slot: Slot::new(8), value: 5 }, "learners don't count");
        let mut third = Digests::default();
        third.note(Digest { slot: Slot::new(8), value: 6 });
        third.note(Digest { slot: Slot::new(16), value: 7 });
        assert!(third.contradicts(verdict));
        assert!(!third.contradicts(Digest { slot: Slot::new(9), value: 5 }), "of that slot it says nothing");
        assert!(!third.contradicts(Digest::default()));
    }

    #[test]
    fn of_two_that_differ_nobody_knows_who_is_right() {
        let mut digests = told(&[(1, 5)]);
        assert_eq!(digests.dispute(&full(2)), None, "the other one hasn't said");
        digests.tell(ServerId::new(2), Digest { slot: Slot::new(8), value: 6 });
        assert_eq!(digests.verdict(&full(2)), Digest::default());
        assert_eq!(digests.dispute(&full(2)), Some(Slot::new(8)));
        assert_eq!(digests.dispute(&full(2)), None, "it was said");
    }

    proptest! {
        /// A minority that differs never gets the verdict, whatever it says, and equal states are never disputed.
        #[test]
        fn a_minority_never_decides(count in 1u16..8, wrong in prop::collection::vec(1u64..4, 0..4)) {
            let wrong = &wrong[..wrong.len().min(usize::from(count) - majority(usize::from(count)))];
            let mut digests = Digests::default();
            for server in 1..=count {
                let value = wrong.get(usize::from(server) - 1).map_or(7, |value| 10 + value);
                digests.tell(ServerId::new(server), Digest { slot: Slot::new(8), value });
                let verdict = digests.verdict(&full(count));
                prop_assert!(verdict.slot == Slot::ZERO || verdict.value == 7);
                prop_assert_eq!(digests.dispute(&full(count)), None);
            }
            prop_assert_eq!(digests.verdict(&full(count)).value, 7);
        }
    }
}
