//! Chooses the voters so that they are spread over zones, for the leader's automatic changes and for a
//! server's retirement. Pure.
//!
//! A server without a zone counts as a zone of its own.

use std::collections::BTreeSet;

use super::ballot::ServerId;
use super::membership::EnsembleRole;

/// A server that has a vote, or may get one.
#[derive(Clone, Copy, Debug)]
pub struct VoterCandidate<'a> {
    pub id: ServerId,
    /// The server's present role.
    pub role: EnsembleRole,
    pub zone: &'a str,
    pub leads: bool,
    pub is_out_of_sync: bool,
    /// Whether the server is about to leave the ensemble.
    pub is_retiring: bool,
}

/// Whether two servers name the same zone, and so are lost together.
pub fn share_zone(one: &str, other: &str) -> bool {
    !one.is_empty() && one == other
}

/// The best set of `seats` voters: all of `kept`, and the rest from `others`. `None` if no such set has more
/// voters with a tree than witnesses, which have none.
pub fn choose_voters<'a>(
    kept: &[VoterCandidate<'a>],
    others: &[VoterCandidate<'a>],
    seats: usize,
) -> Option<BTreeSet<ServerId>> {
    let witnesses =
        |voters: &[VoterCandidate<'a>]| voters.iter().filter(|one| !one.role.holds_state()).count();

    let mut chosen = kept.to_vec();
    while chosen.len() < seats {
        let admits_witness = 2 * (witnesses(&chosen) + 1) < seats;
        let unchosen = others.iter().filter(|other| chosen.iter().all(|voter| voter.id != other.id));
        let admitted = unchosen.filter(|other| other.role.holds_state() || admits_witness);
        let best = *admitted.min_by_key(|other| rank(other, &chosen))?;
        chosen.push(best);
    }

    if chosen.len() > seats || 2 * witnesses(&chosen) >= seats {
        return None;
    }
    Some(chosen.iter().map(|voter| voter.id).collect())
}

/// A candidate's rank for the next vote. The fields are compared in order, and the lowest rank wins.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_out_of_sync: bool,
    is_retiring: bool,
    is_stateless: bool,
    votes_in_zone: usize,
    /// Whether the candidate has no vote now. Among otherwise equal candidates a current voter wins, so that
    /// nothing changes without a gain.
    is_spare: bool,
    /// How many non-voters in the candidate's zone this change promotes already. Two new votes in one zone
    /// can make that zone's loss end the quorum, while one new vote in each of two zones can't.
    new_votes_in_zone: usize,
    follows: bool,
    id: ServerId,
}

fn rank(candidate: &VoterCandidate<'_>, chosen: &[VoterCandidate<'_>]) -> Rank {
    let in_zone = || chosen.iter().filter(|voter| share_zone(voter.zone, candidate.zone));
    Rank {
        is_out_of_sync: candidate.is_out_of_sync,
        is_retiring: candidate.is_retiring,
        is_stateless: !candidate.role.holds_state(),
        votes_in_zone: in_zone().count(),
        is_spare: !candidate.role.votes(),
        new_votes_in_zone: in_zone().filter(|voter| !voter.role.votes()).count(),
        follows: !candidate.leads,
        id: candidate.id,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn no_other_choice_has_fewer_votes_in_its_largest_zone(
            zones in prop::collection::vec("[abc]?", 1..9),
            kept in 0..4usize,
            seats in 1..8usize,
        ) {
            let all: Vec<VoterCandidate<'_>> = (1u16..).zip(&zones).map(|(id, zone)| VoterCandidate {
                id: ServerId::new(id),
                role: EnsembleRole::Learner,
                zone,
                leads: false,
                is_out_of_sync: false,
                is_retiring: false,
            }).collect();
            let (kept, others) = all.split_at(kept.min(all.len()));

            let largest_zone = |voters: &BTreeSet<ServerId>| {
                let votes = |zone: &str| all.iter().filter(|one| one.zone == zone && voters.contains(&one.id)).count();
                votes("a").max(votes("b")).max(votes("c")).max(1)
            };
            let subsets = (0..1u32 << others.len()).map(|mask| {
                let taken = others.iter().enumerate().filter(|(at, _)| (mask >> at) & 1 == 1);
                taken.map(|(_, one)| one).chain(kept).map(|one| one.id).collect::<BTreeSet<ServerId>>()
            });
            let best = subsets.filter(|voters| voters.len() == seats).map(|voters| largest_zone(&voters)).min();

            prop_assert_eq!(choose_voters(kept, others, seats).map(|voters| largest_zone(&voters)), best);
        }
    }
}
