//! Majorities. Any two majorities of one membership share a server: the fact on which all of Paxos rests.

use std::collections::BTreeSet;

use super::ballot::ServerId;

/// How many of `voters` make a majority.
pub const fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

/// The votes for one proposal or pre-vote. Only the votes of the membership's voters count (invariant I12).
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct VoteTally {
    votes: BTreeSet<ServerId>,
}

impl VoteTally {
    pub fn new() -> Self {
        Self::default()
    }

    /// Counts a vote; a second one of the same server changes nothing.
    pub fn add(&mut self, server: ServerId) {
        self.votes.insert(server);
    }

    pub fn has(&self, server: ServerId) -> bool {
        self.votes.contains(&server)
    }

    pub fn is_majority_of<'a>(&self, voters: impl IntoIterator<Item = &'a ServerId> + Clone) -> bool {
        let votes = voters.clone().into_iter().filter(|voter| self.has(**voter)).count();
        votes >= majority(voters.into_iter().count())
    }
}

/// The highest value that a majority of `voters` has `reached`, such as a lease's end or an acknowledged
/// round.
pub fn reached_by_majority<'a, T: Ord + Copy>(
    voters: impl IntoIterator<Item = &'a ServerId> + Clone,
    reached: impl Fn(ServerId) -> Option<T>,
) -> Option<T> {
    let count = voters.clone().into_iter().count();
    let mut values: Vec<T> = voters.into_iter().filter_map(|voter| reached(*voter)).collect();
    let needed = majority(count);
    if values.len() < needed {
        return None;
    }

    debug_assert!(2 * needed > count, "any two majorities intersect");
    values.sort_unstable_by(|a, b| b.cmp(a));
    Some(values[needed - 1])
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn servers(ids: &[u16]) -> BTreeSet<ServerId> {
        ids.iter().copied().map(ServerId::new).collect()
    }

    #[test]
    fn votes_of_non_members_do_not_count() {
        let voters = servers(&[1, 2, 3]);
        let mut tally = VoteTally::new();
        tally.add(ServerId::new(1));
        tally.add(ServerId::new(9));
        assert!(!tally.is_majority_of(&voters));
        tally.add(ServerId::new(2));
        assert!(tally.is_majority_of(&voters));
    }

    #[test]
    fn the_majority_value_is_the_one_that_enough_voters_reach() {
        let voters = servers(&[1, 2, 3]);
        let reached = |s: ServerId| Some(u64::from(s.raw()) * 10);
        assert_eq!(reached_by_majority(&voters, reached), Some(20));
        assert_eq!(reached_by_majority(&voters, |s| (s.raw() == 1).then_some(5)), None);
        assert_eq!(reached_by_majority(&servers(&[]), reached), None);
    }

    proptest! {
        #[test]
        fn any_two_majorities_share_a_server(n in 1usize..9, a in any::<u16>(), b in any::<u16>()) {
            let pick = |bits: u16| (0..n as u16).filter(|i| bits >> i & 1 == 1).collect::<BTreeSet<_>>();
            let (a, b) = (pick(a), pick(b));
            if a.len() >= majority(n) && b.len() >= majority(n) {
                prop_assert!(a.intersection(&b).next().is_some());
            }
        }
    }
}
