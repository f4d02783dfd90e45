//! The numbers of Paxos: server ids, ballots, slots, incarnations and ensemble ids.
//!
//! Source: Lamport, "Paxos Made Simple" (2001), section 2.2. A *ballot* is the paper's proposal number, and a
//! *slot* its instance.

use std::fmt;

/// The id of one data directory in an ensemble. It is assigned through the log and never reused (invariant
/// I12); `0` means none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ServerId(u16);

impl ServerId {
    pub const NONE: Self = Self(0);
    /// The first server of every ensemble.
    pub const FIRST: Self = Self(1);

    pub const fn new(raw: u16) -> Self {
        Self(raw)
    }

    pub const fn raw(self) -> u16 {
        self.0
    }

    pub const fn is_none(self) -> bool {
        self.0 == 0
    }

    /// The id assigned after this one.
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl fmt::Display for ServerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A Paxos proposal number: `round << 16 | owner`, compared as an integer. The owner is the proposer's server
/// id. It is part of the number, so that two proposers can never issue the same number.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ballot(u64);

impl Ballot {
    /// Below every real ballot.
    pub const NONE: Self = Self(0);

    pub const fn of(round: u64, owner: ServerId) -> Self {
        Self(round << 16 | owner.0 as u64)
    }

    pub const fn from_raw(raw: u64) -> Self {
        Self(raw)
    }

    pub const fn raw(self) -> u64 {
        self.0
    }

    pub const fn round(self) -> u64 {
        self.0 >> 16
    }

    /// The only server that may issue proposals with this ballot.
    pub const fn owner(self) -> ServerId {
        ServerId((self.0 & 0xffff) as u16)
    }

    pub const fn is_none(self) -> bool {
        self.0 == 0
    }

    /// The lowest ballot of `owner` above this one.
    pub const fn next_for(self, owner: ServerId) -> Self {
        Self::of(self.round() + 1, owner)
    }
}

impl fmt::Display for Ballot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.round(), self.owner())
    }
}

impl fmt::Debug for Ballot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

/// A position in the replicated log, whose value one instance of Paxos decides. The first slot is 1.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Slot(u64);

impl Slot {
    /// Before the first slot: nothing chosen yet.
    pub const ZERO: Self = Self(0);
    pub const FIRST: Self = Self(1);
    /// Above every slot.
    pub const MAX: Self = Self(u64::MAX);

    pub const fn new(raw: u64) -> Self {
        Self(raw)
    }

    pub const fn raw(self) -> u64 {
        self.0
    }

    /// The next slot; saturates at the maximum.
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// The slot `count` further on; saturates at the maximum.
    pub const fn plus(self, count: u64) -> Self {
        Self(self.0.saturating_add(count))
    }

    /// The slot `count` back; saturates at 0.
    pub const fn minus(self, count: u64) -> Self {
        Self(self.0.saturating_sub(count))
    }

    /// How many slots lie in `(earlier, self]`; 0 if `earlier` is not earlier.
    pub const fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Debug for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "s{}", self.0)
    }
}

/// The slots from `first` to `last`, both included.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SlotRange {
    pub first: Slot,
    pub last: Slot,
}

impl SlotRange {
    /// Folds ascending slots into ranges, the form in which `Accepted` reports them.
    pub fn collect(slots: impl IntoIterator<Item = Slot>) -> Vec<Self> {
        let mut ranges: Vec<Self> = Vec::new();
        for slot in slots {
            match ranges.last_mut() {
                Some(range) if range.last.next() == slot => range.last = slot,
                Some(range) if range.first <= slot && slot <= range.last => {}
                _ => ranges.push(Self { first: slot, last: slot }),
            }
        }
        ranges
    }

    pub fn contains(self, slot: Slot) -> bool {
        self.first <= slot && slot <= self.last
    }
}

/// One run of a server's process. It is incremented durably at every start, so that messages to or from an
/// earlier run are recognised. `0` means unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Incarnation(u64);

impl Incarnation {
    /// Not known yet.
    pub const UNKNOWN: Self = Self(0);

    pub const fn new(raw: u64) -> Self {
        Self(raw)
    }

    pub const fn raw(self) -> u64 {
        self.0
    }

    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The random id of an ensemble. Frames of another ensemble are dropped.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EnsembleId(u128);

impl EnsembleId {
    /// No ensemble yet: an empty directory.
    pub const NONE: Self = Self(0);

    pub const fn new(raw: u128) -> Self {
        Self(raw)
    }

    pub const fn raw(self) -> u128 {
        self.0
    }

    /// The id for the ensemble that `loggos coordinator recover` creates from this ensemble. The upper 64
    /// bits stay, the next 32 bits count the recoveries, and the lowest bits are random, so that two
    /// recoveries of the same ensemble get different ids.
    pub const fn successor(self, random: u32) -> Self {
        let generation = self.generation().wrapping_add(1);
        Self(self.0 >> 64 << 64 | (generation as u128) << 32 | random as u128 | 1)
    }

    /// Whether `loggos coordinator recover` has made this ensemble from the ensemble `earlier`, in one
    /// recovery or several.
    pub const fn succeeds(self, earlier: Self) -> bool {
        self.0 >> 64 == earlier.0 >> 64
            && self.generation().wrapping_sub(earlier.generation()).cast_signed() > 0
    }

    const fn generation(self) -> u32 {
        (self.0 >> 32) as u32
    }
}

impl fmt::Display for EnsembleId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for EnsembleId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recovered_ensemble_succeeds_its_ancestors_only() {
        for old in [EnsembleId::new(7 << 64 | 5), EnsembleId::new(u128::MAX)] {
            let new = old.successor(2);
            let sibling = old.successor(4);
            assert!(new.succeeds(old) && new.successor(2).succeeds(old));
            assert!(!old.succeeds(new) && !old.succeeds(old) && !new.succeeds(EnsembleId::new(8 << 64)));
            assert!(new != sibling && !new.succeeds(sibling));
        }
    }

    #[test]
    fn ballots_order_by_round_and_then_by_owner() {
        let one = ServerId::new(1);
        let two = ServerId::new(2);
        assert!(Ballot::of(1, two) > Ballot::of(1, one));
        assert!(Ballot::of(2, one) > Ballot::of(1, two));
        assert_eq!(Ballot::of(7, two).owner(), two);
        assert_eq!(Ballot::of(7, two).round(), 7);
        assert!(Ballot::of(7, two).next_for(one) > Ballot::of(7, two));
        assert_eq!(Ballot::NONE.owner(), ServerId::NONE);
    }

    #[test]
    fn ascending_slots_fold_into_ranges() {
        let ranges = SlotRange::collect([1, 2, 3, 5, 5, 6, 9].map(Slot::new));
        let pairs: Vec<_> = ranges.iter().map(|r| (r.first.raw(), r.last.raw())).collect();
        assert_eq!(pairs, vec![(1, 3), (5, 6), (9, 9)]);
        assert!(ranges[0].contains(Slot::new(2)) && !ranges[0].contains(Slot::new(4)));
    }
}
