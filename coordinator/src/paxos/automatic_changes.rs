//! The membership changes that a leader makes automatically, and the rule that they all obey. Pure.
//!
//! A caught-up server without a vote is a *spare*. [`choose_voters`] picks the servers for each change:
//!
//! - A spare replaces the voter whose address it has, since that voter's disk is gone, or a voter that has
//!   been silent for too long. If the best spare is alive but lags, the leader waits for it.
//! - Two spares grow 1 voter to 3, and 3 to 5. A spare and an aspirant grow 1 voter to 2 and a witness.
//! - If the loss of one zone would end the quorum, the leader moves the votes that leaders have assigned to
//!   other zones, provided that this removes the risk.
//!
//! The rule: after a change, the ensemble survives each loss of a server or a zone that it survived before.
//! So no vote moves back and forth: after votes were moved, the loss of any zone is survived, and only a lost
//! voter can undo that.

use std::collections::BTreeSet;

use super::ballot::ServerId;
use super::membership::{EnsembleConfig, EnsembleMember, EnsembleRole, MembershipChange, VoteProvenance};
use super::quorum::majority;
use super::voters::{VoterCandidate, choose_voters, share_zone};

/// The fewest voters with which an ensemble survives the failure of one.
pub const SAFE_VOTERS_MIN: usize = 3;

/// The members' health, from which a leader decides on automatic changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MembershipHealth {
    pub leader: ServerId,
    /// Members that respond and, unless they are witnesses without a tree, have nearly caught up.
    pub caught_up: BTreeSet<ServerId>,
    /// Voters silent for longer than `replace_after`.
    pub dead: BTreeSet<ServerId>,
    /// Members that were heard recently, and so may catch up soon. Empty once the replacement of a dead voter
    /// has waited long enough for them.
    pub catching_up: BTreeSet<ServerId>,
    /// The number of voters to which the ensemble grows. Further servers stay spares. With 0, the operator
    /// decides who votes, and the leader only replaces lost voters.
    pub grows_to: usize,
}

/// The automatic change that is due, if any.
pub fn automatic_change(config: &EnsembleConfig, health: &MembershipHealth) -> Option<MembershipChange> {
    let planner = Planner { config, health };
    let grown = planner.grown();

    // Among the plans that add or move votes, prefer one whose quorum survives the loss of any zone, even if
    // another plan has more voters. The replacement of a lost voter comes before both.
    let larger_first = grown.clone().into_iter().chain(planner.spreads());
    let zone_proof = larger_first.filter(|plan| planner.survives_every_zone(&plan.voters));
    let replacement = planner.replacement_at_same_address().or_else(|| planner.replacement());
    let mut plans = replacement.into_iter().chain(zone_proof).chain(grown);
    let plan = plans.find(|plan| planner.is_harmless(plan))?;

    let mut promoted = plan.voters.iter().filter(|id| !config.is_voter(**id));
    assert!(promoted.all(|id| health.caught_up.contains(id)), "only a server that has caught up gets a vote");
    Some(plan.into_change(config))
}

/// Whether the leader could add two voters, but doesn't: the grown ensemble would not survive the loss of a
/// zone that the present ensemble survives.
pub fn is_growth_harmful(config: &EnsembleConfig, health: &MembershipHealth) -> bool {
    let planner = Planner { config, health };
    planner.grown().is_some_and(|plan| !planner.is_harmless(&plan))
}

/// The voters after a change.
#[derive(Clone)]
struct VoterPlan {
    voters: BTreeSet<ServerId>,
    /// The lost voter, which leaves the ensemble. Other members that lose their vote stay as non-voters.
    replaced: Option<ServerId>,
}

impl VoterPlan {
    fn into_change(self, config: &EnsembleConfig) -> MembershipChange {
        if self.replaced.is_some() || self.voters.is_superset(&config.voters()) {
            return MembershipChange::Voters(self.voters);
        }

        let role =
            |member: &EnsembleMember| match (member.role.holds_state(), self.voters.contains(&member.id)) {
                (true, true) => EnsembleRole::Voter,
                (true, false) => EnsembleRole::Learner,
                (false, true) => EnsembleRole::Witness,
                (false, false) => EnsembleRole::Aspirant,
            };
        MembershipChange::Roles(config.members.iter().map(|member| (member.id, role(member))).collect())
    }
}

struct Planner<'a> {
    config: &'a EnsembleConfig,
    health: &'a MembershipHealth,
}

impl<'a> Planner<'a> {
    fn voters(&self) -> impl Iterator<Item = &'a EnsembleMember> {
        self.config.members.iter().filter(|member| member.role.votes())
    }

    /// The non-voters that may be promoted: learners (which hold the tree) if `with_state`, otherwise
    /// aspirants (future witnesses, which hold no tree).
    fn spares(&self, with_state: bool) -> impl Iterator<Item = &'a EnsembleMember> {
        let members =
            self.config.members.iter().filter(|member| member.standing != VoteProvenance::Dismissed);
        members.filter(move |member| !member.role.votes() && member.role.holds_state() == with_state)
    }

    /// The non-voters that may be promoted and have caught up: those that hold the tree if `with_state`,
    /// otherwise the future witnesses.
    fn ready(&self, with_state: bool) -> impl Iterator<Item = &'a EnsembleMember> {
        self.spares(with_state).filter(|member| self.health.caught_up.contains(&member.id))
    }

    /// The best `seats` voters: all of `kept`, and the rest from `others`.
    fn choose(
        &self,
        kept: &BTreeSet<ServerId>,
        others: impl Iterator<Item = &'a EnsembleMember>,
        seats: usize,
    ) -> Option<BTreeSet<ServerId>> {
        // Mark no candidate as out of sync: the callers pass only servers that have caught up, or that the
        // leader is willing to wait for.
        let candidate = |member: &'a EnsembleMember| VoterCandidate {
            id: member.id,
            role: member.role,
            zone: &member.zone,
            leads: member.id == self.health.leader,
            is_out_of_sync: false,
            is_retiring: false,
        };

        let kept = self.config.members.iter().filter(|member| kept.contains(&member.id));
        choose_voters(&Vec::from_iter(kept.map(candidate)), &Vec::from_iter(others.map(candidate)), seats)
    }

    /// The plan that replaces the voter `old` by the best of the non-voters in `spares`; `None` if there is
    /// none, or the best hasn't caught up yet.
    fn replacing(
        &self,
        old: &EnsembleMember,
        spares: impl Iterator<Item = &'a EnsembleMember>,
    ) -> Option<VoterPlan> {
        let mut kept = self.config.voters();
        kept.remove(&old.id);

        let voters = self.choose(&kept, spares, kept.len() + 1)?;
        let is_ready = voters.difference(&kept).all(|id| self.health.caught_up.contains(id));
        is_ready.then_some(VoterPlan { voters, replaced: Some(old.id) })
    }

    /// The replacement of a voter by a new server that has come up at its address.
    fn replacement_at_same_address(&self) -> Option<VoterPlan> {
        self.voters().find_map(|old| {
            let new = self.ready(old.role.holds_state()).find(|new| new.peer == old.peer)?;
            self.replacing(old, [new].into_iter())
        })
    }

    /// The replacement of a voter that has been dead for too long.
    fn replacement(&self) -> Option<VoterPlan> {
        let MembershipHealth { caught_up, catching_up, dead, .. } = self.health;
        self.voters().filter(|old| dead.contains(&old.id)).find_map(|old| {
            let spares = self.spares(old.role.holds_state());
            self.replacing(
                old,
                spares.filter(|new| caught_up.contains(&new.id) || catching_up.contains(&new.id)),
            )
        })
    }

    /// The plan that adds two voters, if the ensemble may grow.
    fn grown(&self) -> Option<VoterPlan> {
        let present = self.config.voters();
        let seats = present.len() + 2;
        if seats > self.health.grows_to {
            return None;
        }

        let voters = if self.config.members.iter().all(|member| member.role.holds_state()) {
            self.choose(&present, self.ready(true), seats)?
        } else if present.len() == 1 {
            let full_voters = self.choose(&present, self.ready(true), seats - 1)?;
            self.choose(&full_voters, self.ready(false), seats)?
        } else {
            // Don't grow an ensemble that has several voters and a witness (a member without a tree). A
            // witness only completes a single voter to three, because an ensemble with a witness is meant to
            // stay small.
            return None;
        };
        Some(VoterPlan { voters, replaced: None })
    }

    /// Plans that spread the votes over more zones, if the loss of a zone would end the quorum: the best
    /// voters for each ensemble size, from the present size down.
    ///
    /// Only a voter that a leader has promoted automatically can lose its vote to another server. The
    /// ensemble's first voters, and those that an operator has chosen, keep theirs. No vote moves while a
    /// voter is down, or a restart would cost that voter its vote.
    fn spreads(&self) -> Vec<VoterPlan> {
        let present = self.config.voters();
        let may_move = self.health.grows_to > 0 && present.is_subset(&self.health.caught_up);
        if !may_move || self.survives_every_zone(&present) {
            return Vec::new();
        }

        let mut plans = Vec::new();
        for seats in (SAFE_VOTERS_MIN..=present.len()).rev().step_by(2) {
            // Plan separately for the servers with a tree and for the witnesses, which have none. A vote
            // moves only to a non-voter of the same kind.
            for with_state in [true, false] {
                let (movable, kept): (Vec<&EnsembleMember>, Vec<&EnsembleMember>) =
                    self.voters().partition(|voter| {
                        voter.standing.is_leaders_choice() && voter.role.holds_state() == with_state
                    });
                let kept: BTreeSet<ServerId> = kept.iter().map(|voter| voter.id).collect();

                let voters = self.choose(&kept, movable.into_iter().chain(self.ready(with_state)), seats);
                plans.extend(voters.map(|voters| VoterPlan { voters, replaced: None }));
            }
        }
        plans
    }

    fn everyone(&self) -> BTreeSet<ServerId> {
        self.config.members.iter().map(|member| member.id).collect()
    }

    /// The members, grouped by zone.
    fn zones(&self) -> BTreeSet<BTreeSet<ServerId>> {
        let members = &self.config.members;
        let zone_of = |member: &EnsembleMember| -> BTreeSet<ServerId> {
            let neighbors = members.iter().filter(|other| share_zone(&other.zone, &member.zone));
            neighbors.map(|other| other.id).chain([member.id]).collect()
        };
        members.iter().map(zone_of).collect()
    }

    fn survives_every_zone(&self, voters: &BTreeSet<ServerId>) -> bool {
        let everyone = self.everyone();
        self.zones().iter().all(|zone| survives(voters, &everyone, zone))
    }

    /// Checks the module's rule: the planned voters must survive each loss of a server or a zone that the
    /// present voters survive.
    ///
    /// The rule must hold with the servers that work now, and also once all but the replaced voter are back.
    /// Otherwise a voter's restart would let a harmful change through. A plan is a single change, during
    /// which the majorities of both memberships are needed, so the rule also holds during the change.
    fn is_harmless(&self, plan: &VoterPlan) -> bool {
        let present = self.config.voters();
        let mut losses = self.zones();
        losses.extend(self.config.members.iter().map(|member| BTreeSet::from([member.id])));

        [self.health.caught_up.clone(), self.everyone()].into_iter().all(|mut working| {
            working.retain(|id| Some(*id) != plan.replaced);
            let mut survived = losses.iter().filter(|lost| survives(&present, &working, lost));
            survived.all(|lost| survives(&plan.voters, &working, lost))
        })
    }
}

/// Whether a majority of `voters` is left among the `working` servers without the `lost` ones.
fn survives(voters: &BTreeSet<ServerId>, working: &BTreeSet<ServerId>, lost: &BTreeSet<ServerId>) -> bool {
    voters.intersection(working).filter(|id| !lost.contains(*id)).count() >= majority(voters.len())
}

#[cfg(test)]
mod tests {
    use super::super::membership::apply_change;
    use super::*;
    use proptest::prelude::*;

    fn member(id: u16, role: EnsembleRole, zone: &str) -> EnsembleMember {
        let client = if role.holds_state() { format!("host{id}:2181") } else { String::new() };
        let peer = format!("host{id}:2888");
        let zone = zone.to_owned();
        EnsembleMember {
            id: ServerId::new(id),
            role,
            peer,
            bulk_port: 3888,
            client,
            zone,
            token: 0,
            standing: Default::default(),
        }
    }

    fn ids(numbers: &[u16]) -> BTreeSet<ServerId> {
        numbers.iter().map(|number| ServerId::new(*number)).collect()
    }

    fn voters(members: Vec<EnsembleMember>, caught_up: &[u16], dead: &[u16]) -> Option<BTreeSet<ServerId>> {
        let health = MembershipHealth {
            caught_up: ids(caught_up),
            dead: ids(dead),
            grows_to: 5,
            ..MembershipHealth::default()
        };
        match automatic_change(&EnsembleConfig::founding(members), &health)? {
            MembershipChange::Voters(voters) => Some(voters),
            other => panic!("{other:?}"),
        }
    }

    fn three(zones: [&str; 3]) -> Vec<EnsembleMember> {
        zones.iter().enumerate().map(|(at, zone)| member(at as u16 + 1, EnsembleRole::Voter, zone)).collect()
    }

    #[test]
    fn a_spare_in_the_dead_servers_zone_comes_first() {
        let mut members = three(["a", "b", "c"]);
        members.extend([member(4, EnsembleRole::Learner, "a"), member(5, EnsembleRole::Learner, "b")]);
        assert_eq!(voters(members.clone(), &[4, 5], &[2]), Some(ids(&[1, 3, 5])));
        assert_eq!(voters(members.clone(), &[4], &[2]), Some(ids(&[1, 3, 4])), "better than none");
        assert_eq!(voters(members, &[], &[2]), None, "no spare is ready");
    }

    #[test]
    fn the_best_placed_spare_is_waited_for_while_it_lags() {
        let mut members = three(["a", "b", "c"]);
        members.extend([member(4, EnsembleRole::Learner, "a"), member(5, EnsembleRole::Learner, "b")]);
        let config = EnsembleConfig::founding(members);
        let health = |caught_up: &[u16], catching_up: &[u16]| {
            let caught_up = ids(caught_up);
            let dead = ids(&[2]);
            let catching_up = ids(catching_up);
            automatic_change(
                &config,
                &MembershipHealth {
                    caught_up,
                    dead,
                    catching_up,
                    grows_to: 3,
                    ..MembershipHealth::default()
                },
            )
        };
        assert_eq!(health(&[4], &[4, 5]), None);
        assert_eq!(
            health(&[5], &[4, 5]),
            Some(MembershipChange::Voters(ids(&[1, 3, 5]))),
            "a worse one isn't"
        );
        assert_eq!(health(&[4], &[]), Some(MembershipChange::Voters(ids(&[1, 3, 4]))));
    }

    #[test]
    fn otherwise_the_spare_in_the_zone_with_the_fewest_voters_is_taken() {
        let mut members = three(["a", "a", "b"]);
        members.extend([member(4, EnsembleRole::Learner, "a"), member(5, EnsembleRole::Learner, "c")]);
        assert_eq!(voters(members, &[4, 5], &[3]), Some(ids(&[1, 2, 5])));
    }

    #[test]
    fn a_server_at_a_voters_address_replaces_it_whatever_the_zones() {
        let mut members = three(["a", "b", "c"]);
        let new = EnsembleMember { peer: "host2:2888".to_owned(), ..member(4, EnsembleRole::Learner, "c") };
        members.extend([new, member(5, EnsembleRole::Learner, "b")]);
        assert_eq!(voters(members, &[4, 5], &[]), Some(ids(&[1, 3, 4])));
    }

    #[test]
    fn a_server_that_an_operator_removed_is_no_spare() {
        let mut members = three(["", "", ""]);
        members.push(EnsembleMember {
            standing: VoteProvenance::Dismissed,
            ..member(4, EnsembleRole::Learner, "")
        });
        members.push(member(5, EnsembleRole::Learner, ""));
        assert_eq!(voters(members.clone(), &[4], &[3]), None);
        assert_eq!(voters(members, &[4, 5], &[]), None);
    }

    #[test]
    fn a_witness_is_replaced_by_an_aspirant_and_a_full_voter_by_a_learner() {
        let mut members = vec![
            member(1, EnsembleRole::Voter, ""),
            member(2, EnsembleRole::Voter, ""),
            member(3, EnsembleRole::Witness, ""),
            member(4, EnsembleRole::Learner, ""),
            member(5, EnsembleRole::Aspirant, ""),
        ];
        assert_eq!(voters(members.clone(), &[4, 5], &[3]), Some(ids(&[1, 2, 5])));
        assert_eq!(voters(members.clone(), &[4, 5], &[2]), Some(ids(&[1, 3, 4])));
        assert_eq!(voters(members.clone(), &[4], &[3]), None);
        members.push(member(6, EnsembleRole::Learner, ""));
        assert_eq!(
            voters(members, &[4, 5, 6], &[]),
            None,
            "an ensemble with a witness doesn't grow by itself"
        );
    }

    #[test]
    fn one_grows_to_three_and_to_five_or_to_two_and_a_witness() {
        let mut members = vec![member(1, EnsembleRole::Voter, "a")];
        members
            .extend([4, 5, 6].map(|id| member(id, EnsembleRole::Learner, if id == 5 { "b" } else { "a" })));
        assert_eq!(voters(members.clone(), &[4, 5, 6], &[]), Some(ids(&[1, 4, 5])));
        assert_eq!(voters(members.clone(), &[6], &[]), None);
        members.push(member(7, EnsembleRole::Aspirant, ""));
        assert_eq!(voters(members, &[4, 5, 7], &[]), Some(ids(&[1, 5, 7])));
        let mut members = three(["", "", ""]);
        members.extend([member(4, EnsembleRole::Learner, ""), member(5, EnsembleRole::Learner, "")]);
        assert_eq!(voters(members, &[4, 5], &[]), Some(ids(&[1, 2, 3, 4, 5])));
    }

    /// A membership with one voter per character of `voting`, then one learner per character of `spare`. Each
    /// character is that server's zone, and `-` stands for no zone.
    fn ensemble(voting: &str, spare: &str) -> EnsembleConfig {
        let voters = voting.chars().map(|zone| (EnsembleRole::Voter, zone));
        let drawn = voters.chain(spare.chars().map(|zone| (EnsembleRole::Learner, zone)));
        let members = (1u16..)
            .zip(drawn)
            .map(|(id, (role, zone))| member(id, role, &zone.to_string().replace('-', "")));
        EnsembleConfig::founding(members.collect())
    }

    /// Health in which all members work, except the `away` members. Those also listed in `dead` have been
    /// away for long enough to be replaced.
    fn health(config: &EnsembleConfig, away: &[u16], dead: &[u16]) -> MembershipHealth {
        let everyone = config.members.iter().map(|member| member.id);
        let caught_up = everyone.filter(|id| !away.contains(&id.raw())).collect();
        let dead = ids(dead).intersection(&ids(away)).copied().collect();
        MembershipHealth { caught_up, dead, grows_to: 5, ..MembershipHealth::default() }
    }

    /// The membership after the change that is due, as the leader records it.
    fn next(config: &EnsembleConfig, health: &MembershipHealth) -> Option<EnsembleConfig> {
        let mut next = apply_change(config, &automatic_change(config, health)?).unwrap();
        next.record_automatic_change(config);
        Some(next)
    }

    fn settled(mut config: EnsembleConfig) -> EnsembleConfig {
        for _ in 0..8 {
            let Some(next) = next(&config, &health(&config, &[], &[])) else { return config };
            config = next;
        }
        panic!("the changes don't end: {config:?}");
    }

    fn joined(config: &EnsembleConfig, zone: &str) -> EnsembleConfig {
        let member = member(config.next_id.raw(), EnsembleRole::Learner, zone);
        settled(apply_change(config, &MembershipChange::Join { member }).unwrap())
    }

    fn requested(config: &EnsembleConfig, add: &[u16], remove: &[u16]) -> EnsembleConfig {
        let mut next =
            apply_change(config, &MembershipChange::Amend { add: ids(add), remove: ids(remove) }).unwrap();
        next.record_requested_change(config);
        next
    }

    #[test]
    fn growth_gives_no_zone_the_majority_even_while_a_voter_restarts() {
        let config = ensemble("abc", "aa");
        for away in [&[][..], &[2]] {
            let health = health(&config, away, &[]);
            assert_eq!(automatic_change(&config, &health), None);
            assert!(is_growth_harmful(&config, &health));
        }

        assert_eq!(joined(&config, "b").voters(), ids(&[1, 2, 3, 4, 6]));
        assert_eq!(settled(ensemble("abc", "--")).voters().len(), 5);
        assert_eq!(settled(ensemble("a", "bb")).voters(), ids(&[1]));
        assert_eq!(settled(ensemble("a", "bba")).voters(), ids(&[1, 2, 4]));
    }

    #[test]
    fn a_zone_that_returns_gets_its_vote_back_and_the_stand_in_is_a_spare_again() {
        let config = ensemble("abc", "a");
        let replaced = next(&config, &health(&config, &[2], &[2])).unwrap();
        assert_eq!(replaced.voters(), ids(&[1, 3, 4]));

        let returned = joined(&replaced, "b");
        assert_eq!(returned.voters(), ids(&[1, 3, 5]));
        assert_eq!(returned.role(ServerId::new(4)), Some(EnsembleRole::Learner));
    }

    #[test]
    fn five_voters_become_three_if_only_those_survive_every_zone() {
        let grown = settled(ensemble("a", "aaaa"));
        let two_zones = joined(&grown, "b");
        assert_eq!(two_zones.voters(), grown.voters(), "no move would gain anything");
        assert_eq!(joined(&two_zones, "c").voters(), ids(&[1, 6, 7]));
    }

    #[test]
    fn the_votes_of_founders_and_those_that_an_operator_chose_stay() {
        assert_eq!(settled(ensemble("aaabc", "b")).voters(), ids(&[1, 2, 3, 4, 5]));

        let grown = joined(&joined(&settled(ensemble("b", "ac")), "a"), "a");
        let added = requested(&grown, &[4, 5], &[]);
        assert_eq!(joined(&added, "c").voters(), added.voters());

        let swapped = requested(&ensemble("abc", "a"), &[4], &[2]);
        assert_eq!(joined(&swapped, "b").voters(), swapped.voters());
    }

    /// Generates valid memberships, in which some voters are marked as promoted automatically by a leader.
    fn any_config() -> impl Strategy<Value = EnsembleConfig> {
        let spare = (prop::bool::weighted(0.9), prop::bool::weighted(0.1));
        let drawn = prop::collection::vec(("[aabc]?", any::<bool>(), spare), 1..10);
        (drawn, 0..3usize, 0..4usize).prop_map(|(drawn, pairs, witnesses)| {
            let pairs = pairs.min((drawn.len() - 1) / 2);
            let witnesses = witnesses.saturating_sub(1).min(pairs);

            let members = drawn.into_iter().enumerate().map(|(at, (zone, is_promoted, spare))| {
                let (holds_state, is_dismissed) = spare;
                let votes = at <= 2 * pairs;
                let role = match votes {
                    true if at < witnesses => EnsembleRole::Witness,
                    true => EnsembleRole::Voter,
                    false if holds_state => EnsembleRole::Learner,
                    false => EnsembleRole::Aspirant,
                };
                let standing = match votes {
                    true if is_promoted => VoteProvenance::Promoted,
                    false if is_dismissed => VoteProvenance::Dismissed,
                    _ => VoteProvenance::Ordinary,
                };
                EnsembleMember { standing, ..member(at as u16 + 1, role, &zone) }
            });
            EnsembleConfig::founding(members.collect())
        })
    }

    /// The zones and servers whose loss leaves a majority of the voters of `config`, if `away` are down too.
    fn survived(config: &EnsembleConfig, away: &[u16]) -> BTreeSet<String> {
        let servers = (1..10).map(|id| format!("host{id}:2888"));
        let losses = ["a", "b", "c"].map(str::to_owned).into_iter().chain(servers);
        let is_survived = |lost: &String| {
            let working =
                config.members.iter().filter(|one| one.role.votes() && !away.contains(&one.id.raw()));
            2 * working.filter(|one| one.zone != *lost && one.peer != *lost).count() > config.voters().len()
        };
        losses.filter(is_survived).collect()
    }

    fn some_ids() -> impl Strategy<Value = Vec<u16>> {
        prop::collection::vec(1u16..10, 0..4)
    }

    proptest! {
        /// After each automatic change, the ensemble must survive every loss of a server or zone that it
        /// survived before. Also checks that the changes are valid, respect the operator's choices, and come
        /// to an end.
        #[test]
        fn each_change_keeps_every_loss_survived(start in any_config(), away in some_ids(), dead in some_ids()) {
            let mut config = start;
            let mut seen = vec![config.voters()];
            let dead = [&dead[..], &away[..away.len() / 2]].concat();
            let health = health(&config, &away, &dead);

            while let Some(after) = next(&config, &health) {
                let removed = config.members.iter().map(|one| one.id).filter(|id| after.has_removed(*id));
                let removed: Vec<u16> = removed.map(ServerId::raw).collect();
                prop_assert!(removed.len() <= 1 && ids(&removed).is_subset(&health.dead));
                prop_assert!(survived(&config, &away).is_subset(&survived(&after, &away)));
                prop_assert!(survived(&config, &removed).is_subset(&survived(&after, &removed)));

                for member in &after.members {
                    let before = config.member(member.id).unwrap();
                    if member.role.votes() {
                        prop_assert!(before.standing != VoteProvenance::Dismissed);
                    } else if before.role.votes() {
                        prop_assert!(before.standing.is_leaders_choice());
                    }
                }

                prop_assert!(!seen.contains(&after.voters()), "the voters return to an earlier set");
                seen.push(after.voters());
                config = after;
            }
        }

        /// The outcome must not depend on the order in which the servers have joined.
        #[test]
        fn servers_in_three_zones_come_to_survive_the_loss_of_each(zones in prop::collection::vec("[aabc]", 0..8)) {
            let config = zones.iter().fold(ensemble("a", ""), |config, zone| joined(&config, zone));
            let has = |zone: &str| zones.iter().any(|one| one == zone);
            if has("b") && has("c") {
                let survived = survived(&config, &[]);
                prop_assert!(["a", "b", "c"].iter().all(|zone| survived.contains(*zone)));
            }
        }

        #[test]
        fn a_restart_moves_no_vote(start in any_config(), away in some_ids()) {
            let config = settled(start);
            let after = next(&config, &health(&config, &away, &[]));
            prop_assert!(after.is_none_or(|after| after.voters().is_superset(&config.voters())));
        }

        #[test]
        fn without_zones_no_growth_is_withheld_and_no_vote_moves(start in any_config(), away in some_ids()) {
            let mut config = start;
            config.members.iter_mut().for_each(|member| member.zone.clear());
            let health = health(&config, &away, &[]);

            prop_assert!(!is_growth_harmful(&config, &health));
            let moves_votes = matches!(automatic_change(&config, &health), Some(MembershipChange::Roles(_)));
            prop_assert!(!moves_votes);
        }
    }
}
