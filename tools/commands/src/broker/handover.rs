//! How a server leaves the ensemble, so that an odd number of voters with a working majority remains. Pure.
//!
//! A *spare* is a member without a vote: a learner or an aspirant.

use std::collections::BTreeSet;

use loggos_coordinator::EnsembleHealth;
use loggos_coordinator::paxos::automatic_changes::SAFE_VOTERS_MIN;
use loggos_coordinator::paxos::ballot::ServerId;
use loggos_coordinator::paxos::membership::EnsembleRole;
use loggos_coordinator::paxos::voters::{VoterCandidate, choose_voters};
use loggos_protocol::ids::BrokerId;
use serde::Deserialize;

/// The part of `/commands/status` that describes the members.
#[derive(Debug, Deserialize)]
pub struct Membership {
    /// The server that responded.
    pub server: u16,
    /// The name of its mode, as text because a newer server may have further modes.
    pub mode: String,
    pub reconfiguring: bool,
    pub members: Vec<Member>,
    pub health: Option<EnsembleHealth>,
}

#[derive(Debug, Deserialize)]
pub struct Member {
    pub server: u16,
    pub role: EnsembleRole,
    pub leader: bool,
    pub zone: String,
    pub broker: Option<BrokerId>,
    /// An operator has removed its former id, so it gets no vote unless one asks for that.
    #[serde(default)]
    pub dismissed: bool,
}

/// One change of the membership, which also removes the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Handover {
    /// It has no vote.
    Remove,
    /// This spare gets its vote.
    Promote(u16),
    /// There is no spare, so this voter becomes a learner.
    Demote(u16),
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("the coordinator has no leader, or its leader does not report on the members")]
    UnknownHealth,
    #[error(
        "no spare can take its vote, and the other voters would survive no failure; first start another server \
         with --join, or a witness"
    )]
    NoSuccessor,
    #[error(
        "only {in_sync} of the {voters} remaining voters would be in sync; see `loggos coordinator members`"
    )]
    NoMajority { in_sync: usize, voters: usize },
}

impl Member {
    const fn votes(&self) -> bool {
        self.role.votes()
    }
}

impl Membership {
    /// The server that runs `broker`.
    pub fn server_of(&self, broker: BrokerId) -> Option<&Member> {
        self.members.iter().find(|member| member.broker == Some(broker))
    }

    fn is_in_sync(&self, member: &Member) -> bool {
        self.health.as_ref().and_then(|health| health.member(member.server)).is_some_and(|one| one.in_sync)
    }

    fn candidate<'a>(&self, member: &'a Member, retiring: &BTreeSet<BrokerId>) -> VoterCandidate<'a> {
        VoterCandidate {
            id: ServerId::new(member.server),
            role: member.role,
            zone: &member.zone,
            leads: member.leader,
            is_out_of_sync: !self.is_in_sync(member),
            is_retiring: member.broker.is_some_and(|broker| retiring.contains(&broker)),
        }
    }

    /// The change that removes `leaving`. The servers of `retiring` brokers are about to leave too.
    pub fn plan(&self, leaving: &Member, retiring: &BTreeSet<BrokerId>) -> Result<Handover, Refusal> {
        if !leaving.votes() {
            return Ok(Handover::Remove);
        }
        if self.health.is_none() {
            return Err(Refusal::UnknownHealth);
        }

        let others = self.members.iter().filter(|member| member.server != leaving.server);
        let eligible = others.filter(|member| member.votes() || !member.dismissed);
        let (voters, mut spares): (Vec<VoterCandidate<'_>>, Vec<VoterCandidate<'_>>) =
            eligible.map(|member| self.candidate(member, retiring)).partition(|one| one.role.votes());
        spares.retain(|spare| !spare.is_out_of_sync && !spare.is_retiring);

        let chosen = match choose_voters(&voters, &spares, voters.len() + 1) {
            Some(chosen) => chosen,
            None if voters.len() < SAFE_VOTERS_MIN => return Err(Refusal::NoSuccessor),
            None => {
                let odd_seats = voters.len() - usize::from(voters.len().is_multiple_of(2));
                choose_voters(&[], &voters, odd_seats).ok_or(Refusal::NoSuccessor)?
            }
        };

        let remaining = voters.iter().chain(&spares).filter(|one| chosen.contains(&one.id));
        let in_sync = remaining.filter(|voter| !voter.is_out_of_sync).count();
        if in_sync <= chosen.len() / 2 {
            return Err(Refusal::NoMajority { in_sync, voters: chosen.len() });
        }

        let promoted = spares.iter().find(|spare| chosen.contains(&spare.id));
        let demoted = voters.iter().find(|voter| !chosen.contains(&voter.id));
        Ok(match (promoted, demoted) {
            (Some(spare), _) => Handover::Promote(spare.id.raw()),
            (None, Some(voter)) => Handover::Demote(voter.id.raw()),
            (None, None) => Handover::Remove,
        })
    }
}

#[cfg(test)]
mod tests {
    use loggos_coordinator::MemberHealth;
    use proptest::prelude::*;

    use super::EnsembleRole::{Aspirant, Learner, Voter, Witness};
    use super::*;

    /// Servers from 1 on, each with the broker of the same id. Server 2 leads.
    fn membership(roles: &[EnsembleRole], silent: &[u16]) -> Membership {
        let member = |(server, role): (u16, &EnsembleRole)| Member {
            server,
            role: *role,
            leader: server == 2,
            zone: String::new(),
            broker: Some(BrokerId::new(server.into())),
            dismissed: false,
        };
        let members: Vec<Member> = (1..).zip(roles).map(member).collect();
        let report = |member: &Member| MemberHealth {
            server: member.server,
            votes: member.votes(),
            in_sync: !silent.contains(&member.server),
            silent_ms: 0,
            behind_ms: 0,
            lag_slots: None,
        };
        let health = EnsembleHealth { members: members.iter().map(report).collect(), reconfiguring: false };
        Membership {
            server: 2,
            mode: "leader".to_owned(),
            reconfiguring: false,
            members,
            health: Some(health),
        }
    }

    fn first_leaves(roles: &[EnsembleRole], silent: &[u16]) -> Result<Handover, Refusal> {
        let membership = membership(roles, silent);
        membership.plan(&membership.members[0], &BTreeSet::new())
    }

    #[test]
    fn a_vote_goes_to_a_spare_in_sync() {
        assert_eq!(first_leaves(&[Learner, Voter], &[]), Ok(Handover::Remove));
        assert_eq!(first_leaves(&[Voter, Learner], &[]), Ok(Handover::Promote(2)));
        assert_eq!(first_leaves(&[Voter, Voter, Voter, Learner, Learner], &[1, 4]), Ok(Handover::Promote(5)));
        assert_eq!(first_leaves(&[Voter, Voter, Voter, Aspirant], &[]), Ok(Handover::Promote(4)));

        let four = membership(&[Voter, Voter, Voter, Learner], &[]);
        assert_eq!(
            four.plan(&four.members[0], &BTreeSet::from([BrokerId::new(4)])),
            Err(Refusal::NoSuccessor)
        );
    }

    #[test]
    fn five_voters_become_three_and_three_stay() {
        assert_eq!(first_leaves(&[Voter; 5], &[1]), Ok(Handover::Demote(5)));
        assert_eq!(first_leaves(&[Voter; 5], &[3]), Ok(Handover::Demote(3)));
        assert_eq!(first_leaves(&[Voter; 4], &[]), Ok(Handover::Remove));
        assert_eq!(first_leaves(&[Voter; 4], &[3, 4]), Err(Refusal::NoMajority { in_sync: 1, voters: 3 }));
        assert_eq!(first_leaves(&[Voter; 3], &[]), Err(Refusal::NoSuccessor));
        assert_eq!(first_leaves(&[Voter], &[]), Err(Refusal::NoSuccessor));
    }

    #[test]
    fn the_remaining_votes_are_spread_over_zones() {
        let first_leaves_zones = |roles: &[EnsembleRole], zones: &str| {
            let mut membership = membership(roles, &[]);
            for (member, zone) in membership.members.iter_mut().zip(zones.chars()) {
                member.zone = zone.to_string();
            }
            membership.plan(&membership.members[0], &BTreeSet::new())
        };

        assert_eq!(
            first_leaves_zones(&[Voter, Voter, Voter, Learner, Learner], "abcba"),
            Ok(Handover::Promote(5))
        );
        assert_eq!(first_leaves_zones(&[Voter; 5], "abbac"), Ok(Handover::Demote(3)));
    }

    proptest! {
        #[test]
        fn a_handover_leaves_an_ensemble_that_the_leader_accepts(
            others in prop::collection::vec(prop::sample::select(vec![Voter, Voter, Learner, Witness, Aspirant]), 0..8),
            silent in prop::collection::vec(1..9u16, 0..3),
        ) {
            let roles = [&[Voter][..], &others[..]].concat();
            let number_of = |role| roles.iter().filter(|other| **other == role).count();
            let before = number_of(Voter) + number_of(Witness);
            if number_of(Voter) <= number_of(Witness) {
                return Ok(());
            }
            let Ok(handover) = first_leaves(&roles, &silent) else { return Ok(()) };

            let all = membership(&roles, &silent);
            let votes = |member: &&Member| match handover {
                Handover::Promote(server) if server == member.server => true,
                Handover::Demote(server) if server == member.server => false,
                _ => member.votes(),
            };
            let voters: Vec<&Member> = all.members[1..].iter().filter(votes).collect();
            let full = voters.iter().filter(|voter| matches!(voter.role, Voter | Learner)).count();
            let in_sync = voters.iter().filter(|voter| all.is_in_sync(voter)).count();

            prop_assert!(voters.len() == before || (voters.len() % 2 == 1 && voters.len() >= SAFE_VOTERS_MIN));
            prop_assert!(2 * full > voters.len() && 2 * in_sync > voters.len());
        }
    }
}
