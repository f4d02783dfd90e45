//! The membership changes that a leader makes automatically: replacing a lost voter, and growing the
//! ensemble. Pure.
//!
//! A caught-up server without a vote is a spare. It replaces the voter whose address it has, since that
//! voter's disk is gone, or one that has been silent for too long. Two spares grow 1 voter to 3, and 3 to 5;
//! a spare and an aspirant grow 1 voter to 2 and a witness. A spare in the lost server's zone is preferred,
//! then one in the zone with the fewest voters, so that no zone gets a majority. The leader waits for the
//! best spare while that only lags.

use std::collections::BTreeSet;

use super::ballot::ServerId;
use super::membership::{Change, Config, Member, Standing};

/// The members' health, from which a leader decides on automatic changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Health {
    /// Members that respond and, if they hold the state, have nearly caught up.
    pub caught_up: BTreeSet<ServerId>,
    /// Voters silent for longer than `replace_after`.
    pub dead: BTreeSet<ServerId>,
    /// Members that were heard recently, and so may catch up soon. Empty once a dead voter has waited long
    /// enough.
    pub catching_up: BTreeSet<ServerId>,
    /// The number of voters to which the ensemble grows. Further servers stay spares.
    pub grows_to: usize,
}

/// The automatic change that is due, if any.
pub fn automatic_change(config: &Config, health: &Health) -> Option<Change> {
    let planner = Planner { config, health };
    let replaced = planner.replacement_at_same_address().or_else(|| planner.replacement());
    let voters = match replaced {
        Some((old, new)) => {
            assert!(health.caught_up.contains(&new), "only a server that has caught up replaces a voter");
            let mut voters = config.voters();
            voters.remove(&old);
            voters.insert(new);
            voters
        }
        None => planner.grown()?,
    };
    debug_assert!(voters.len() >= config.voters().len(), "no automatic change shrinks the ensemble");
    Some(Change::Voters(voters))
}

struct Planner<'a> {
    config: &'a Config,
    health: &'a Health,
}

impl<'a> Planner<'a> {
    fn voters(&self) -> impl Iterator<Item = &'a Member> {
        self.config.members.iter().filter(|member| member.role.votes())
    }

    /// The members without a vote that may get one.
    fn spares(&self, with_state: bool) -> impl Iterator<Item = &'a Member> {
        let members = self.config.members.iter().filter(|member| member.standing != Standing::Dismissed);
        members.filter(move |member| !member.role.votes() && member.role.holds_state() == with_state)
    }

    /// The spares that have caught up.
    fn ready(&self, with_state: bool) -> impl Iterator<Item = &'a Member> {
        self.spares(with_state).filter(|member| self.health.caught_up.contains(&member.id))
    }

    /// The number of voters in a zone, not counting `without`.
    fn voters_in_zone(&self, zone: &str, without: ServerId) -> usize {
        self.voters().filter(|member| member.zone == zone && member.id != without).count()
    }

    /// The replacement of a voter by a new server that has come up at its address.
    fn replacement_at_same_address(&self) -> Option<(ServerId, ServerId)> {
        self.voters().find_map(|old| {
            let new = self.ready(old.role.holds_state()).find(|new| new.peer == old.peer)?;
            Some((old.id, new.id))
        })
    }

    /// The replacement of a voter that has been dead for too long.
    fn replacement(&self) -> Option<(ServerId, ServerId)> {
        self.voters().filter(|old| self.health.dead.contains(&old.id)).find_map(|old| {
            let rank = |new: &&Member| (new.zone != old.zone, self.voters_in_zone(&new.zone, old.id), new.id);
            let Health { caught_up, catching_up, .. } = self.health;
            let spares = self.spares(old.role.holds_state());
            let best = spares
                .filter(|new| caught_up.contains(&new.id) || catching_up.contains(&new.id))
                .min_by_key(rank)?;
            caught_up.contains(&best.id).then_some((old.id, best.id))
        })
    }

    /// The voters after adding two, if the ensemble may grow.
    fn grown(&self) -> Option<BTreeSet<ServerId>> {
        let mut voters = self.config.voters();
        let rank = |new: &&Member| (self.voters_in_zone(&new.zone, ServerId::NONE), new.id);
        let first = self.ready(true).min_by_key(rank)?;
        let second = if self.config.members.iter().all(|member| member.role.holds_state()) {
            let others = self.ready(true).filter(|member| member.id != first.id);
            // The first one counts as a voter already.
            others.min_by_key(|new| (rank(new).0 + usize::from(new.zone == first.zone), new.id))?
        } else {
            // A witness is added to an ensemble of one voter only: such an ensemble is meant to stay small.
            if voters.len() != 1 {
                return None;
            }
            self.ready(false).next()?
        };

        if voters.len() + 2 > self.health.grows_to {
            return None;
        }
        voters.extend([first.id, second.id]);
        Some(voters)
    }
}

#[cfg(test)]
mod tests {
    use super::super::membership::{Role, apply_change};
    use super::*;
    use proptest::prelude::*;

    fn member(id: u16, role: Role, zone: &str) -> Member {
        let client = if role.holds_state() { format!("host{id}:2181") } else { String::new() };
        let peer = format!("host{id}:2888");
        let zone = zone.to_owned();
        Member {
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

    fn voters(members: Vec<Member>, caught_up: &[u16], dead: &[u16]) -> Option<BTreeSet<ServerId>> {
        let health = Health { caught_up: ids(caught_up), dead: ids(dead), grows_to: 5, ..Health::default() };
        match automatic_change(&Config::founding(members), &health)? {
            Change::Voters(voters) => Some(voters),
            other => panic!("{other:?}"),
        }
    }

    fn three(zones: [&str; 3]) -> Vec<Member> {
        zones.iter().enumerate().map(|(at, zone)| member(at as u16 + 1, Role::Voter, zone)).collect()
    }

    #[test]
    fn a_spare_in_the_dead_servers_zone_comes_first() {
        let mut members = three(["a", "b", "c"]);
        members.extend([member(4, Role::Learner, "a"), member(5, Role::Learner, "b")]);
        assert_eq!(voters(members.clone(), &[4, 5], &[2]), Some(ids(&[1, 3, 5])));
        assert_eq!(voters(members.clone(), &[4], &[2]), Some(ids(&[1, 3, 4])), "better than none");
        assert_eq!(voters(members, &[], &[2]), None, "no spare is ready");
    }

    #[test]
    fn the_best_placed_spare_is_waited_for_while_it_lags() {
        let mut members = three(["a", "b", "c"]);
        members.extend([member(4, Role::Learner, "a"), member(5, Role::Learner, "b")]);
        let config = Config::founding(members);
        let health = |caught_up: &[u16], catching_up: &[u16]| {
            let caught_up = ids(caught_up);
            let dead = ids(&[2]);
            let catching_up = ids(catching_up);
            automatic_change(&config, &Health { caught_up, dead, catching_up, grows_to: 3 })
        };
        assert_eq!(health(&[4], &[4, 5]), None);
        assert_eq!(health(&[5], &[4, 5]), Some(Change::Voters(ids(&[1, 3, 5]))), "a worse one isn't");
        assert_eq!(health(&[4], &[]), Some(Change::Voters(ids(&[1, 3, 4]))));
    }

    #[test]
    fn otherwise_the_spare_in_the_zone_with_the_fewest_voters_is_taken() {
        let mut members = three(["a", "a", "b"]);
        members.extend([member(4, Role::Learner, "a"), member(5, Role::Learner, "c")]);
        assert_eq!(voters(members, &[4, 5], &[3]), Some(ids(&[1, 2, 5])));
    }

    #[test]
    fn a_server_at_a_voters_address_replaces_it_whatever_the_zones() {
        let mut members = three(["a", "b", "c"]);
        let new = Member { peer: "host2:2888".to_owned(), ..member(4, Role::Learner, "c") };
        members.extend([new, member(5, Role::Learner, "b")]);
        assert_eq!(voters(members, &[4, 5], &[]), Some(ids(&[1, 3, 4])));
    }

    #[test]
    fn a_server_that_an_operator_removed_is_no_spare() {
        let mut members = three(["", "", ""]);
        members.push(Member { standing: Standing::Dismissed, ..member(4, Role::Learner, "") });
        members.push(member(5, Role::Learner, ""));
        assert_eq!(voters(members.clone(), &[4], &[3]), None);
        assert_eq!(voters(members, &[4, 5], &[]), None);
    }

    #[test]
    fn a_witness_is_replaced_by_an_aspirant_and_a_full_voter_by_a_learner() {
        let mut members = vec![
            member(1, Role::Voter, ""),
            member(2, Role::Voter, ""),
            member(3, Role::Witness, ""),
            member(4, Role::Learner, ""),
            member(5, Role::Aspirant, ""),
        ];
        assert_eq!(voters(members.clone(), &[4, 5], &[3]), Some(ids(&[1, 2, 5])));
        assert_eq!(voters(members.clone(), &[4, 5], &[2]), Some(ids(&[1, 3, 4])));
        assert_eq!(voters(members.clone(), &[4], &[3]), None);
        members.push(member(6, Role::Learner, ""));
        assert_eq!(
            voters(members, &[4, 5, 6], &[]),
            None,
            "an ensemble with a witness doesn't grow by itself"
        );
    }

    #[test]
    fn one_grows_to_three_and_to_five_or_to_two_and_a_witness() {
        let mut members = vec![member(1, Role::Voter, "a")];
        members.extend([4, 5, 6].map(|id| member(id, Role::Learner, if id == 5 { "b" } else { "a" })));
        assert_eq!(voters(members.clone(), &[4, 5, 6], &[]), Some(ids(&[1, 4, 5])));
        assert_eq!(voters(members.clone(), &[6], &[]), None);
        members.push(member(7, Role::Aspirant, ""));
        assert_eq!(voters(members, &[4, 5, 7], &[]), Some(ids(&[1, 5, 7])));
        let mut members = three(["", "", ""]);
        members.extend([member(4, Role::Learner, ""), member(5, Role::Learner, "")]);
        assert_eq!(voters(members, &[4, 5], &[]), Some(ids(&[1, 2, 3, 4, 5])));
    }

    fn any_members() -> impl Strategy<Value = (Vec<Member>, Vec<u16>, Vec<u16>)> {
        let role =
            prop_oneof![Just(Role::Voter), Just(Role::Learner), Just(Role::Witness), Just(Role::Aspirant)];
        let some = || prop::collection::vec(1u16..9, 0..8);
        let members = prop::collection::vec((role, "[abc]?"), 1..9).prop_map(|drawn| {
            let number = |(at, (role, zone)): (usize, (Role, String))| member(at as u16 + 1, role, &zone);
            drawn.into_iter().enumerate().map(number).collect()
        });
        (members, some(), some())
    }

    proptest! {
        /// Every automatic change is valid, and promotes only servers that are ready.
        #[test]
        fn automatic_changes_are_valid_and_promote_only_ready_servers((members, caught_up, dead) in any_members()) {
            let Some(voters) = voters(members.clone(), &caught_up, &dead) else { return Ok(()) };
            let config = Config::founding(members);
            let new: Vec<ServerId> = voters.difference(&config.voters()).copied().collect();
            prop_assert!(!new.is_empty() && new.iter().all(|id| ids(&caught_up).contains(id)));
            let gone: Vec<ServerId> = config.voters().difference(&voters).copied().collect();
            prop_assert!(gone.len() <= 1);
            if let Ok(next) = apply_change(&config, &Change::Voters(voters)) {
                let full = |config: &Config| config.members.iter().filter(|m| m.role == Role::Voter).count();
                prop_assert!(full(&next) >= full(&config));
                for member in &next.members {
                    let before = config.role(member.id).map(Role::holds_state);
                    prop_assert_eq!(before, Some(member.role.holds_state()));
                }
            }
        }

        /// No ready spare would have served the zones better.
        #[test]
        fn no_spare_in_a_better_zone_is_passed_over((members, caught_up, dead) in any_members()) {
            let config = Config::founding(members);
            let health = Health { caught_up: ids(&caught_up), dead: ids(&dead), grows_to: 5, ..Health::default() };
            let planner = Planner { config: &config, health: &health };
            let Some((old, new)) = planner.replacement() else { return Ok(()) };
            let (old, new) = (config.member(old).unwrap(), config.member(new).unwrap());
            for other in planner.ready(old.role.holds_state()) {
                let rank = |member: &Member| (member.zone != old.zone, planner.voters_in_zone(&member.zone, old.id));
                prop_assert!(rank(new) <= rank(other));
            }
        }
    }
}
