//! Exhaustive search over small ensembles, with `stateright`.
//!
//! Five models: choosing (three acceptors, two proposers, one or two slots, a network that loses, doubles and
//! reorders, crashes, corruption), a change of membership, five acceptors of which one loses its disk,
//! leases, and a follower that forms a majority with its leader. The acceptors are whole engines, the
//! proposers use the real promises, findings, tallies and membership histories. In the last model the leaders
//! are whole engines too.
//!
//! Invariants I1 to I13 are properties of the first three, I14 and I15 of the fourth, I8 and I16 of the last;
//! a test shows of each that it can fail. The simulation checks the invariants that these models can't
//! express, in `tests/sim/invariants/`:
//! - I8, that nothing is applied out of order (here one slot is announced): `applied_is_chosen.rs`
//! - I11, that memberships stand alpha slots apart (here one is chosen): `memberships_agree.rs`
//! - I12, that no identity is given out again (here no server joins): `identities_are_new.rs`
//! - I17 to I23 speak of states and sessions: `mod.rs` lists them
//!
//! mutants-covered: sixteen of `paxos::planted_bugs::PlantedBug`. Each is switched on below and found by the
//! checker: PromiseNotDurable, VoteNotDurable, PromiseInRecordOnly, CommitIndexIgnoresBallot,
//! RecoveryPicksLowest, CorruptionCountsAsEmpty, RejoinAfterOneInstance, NoPhaseOneAtNewVoters,
//! LeaseFromReceipt, NoWaitAfterRestart, LeaseKeptDuringTransfer, AcceptBelowPromise, OwnVoteCountsEarly,
//! AnyPairChooses, ReadIndexOmitsSharedVotes, AnyMemberConfirmsRead. ServerIdReused needs a leader that lets
//! servers in: `tests/sim/mutants.rs`.

// Most tests plant a bug, which takes one of these.
#![cfg(any(debug_assertions, feature = "mutants"))]

mod acceptors;
mod ensemble;
mod leases;
mod moments;
mod pairs;
mod properties;
mod script;
mod state;

use bytes::Bytes;
use ensemble::{Ensemble, Step};
use leases::{I14, I15, Leases};
use loggos_coordinator::paxos::event::LedgerRecord;
use loggos_coordinator::paxos::membership::EnsembleRole;
use loggos_coordinator::paxos::planted_bugs::{PlantedBug, PlantedBugs};
use loggos_coordinator::paxos::value::SlotValue;
use loggos_protocol::ids::Timestamp;
use pairs::{AHEAD, DEPOSED, I16, Pairs, SERVED, WRITTEN};
use properties::{
    CHOSEN, HOLE_FILLED, I1, I2, I3, I4, I5, I6, I7, I8, I9, I10, I11, I12, I13, MEMBERSHIP, SURVIVES,
};
use script::Scene;
use stateright::{Checker, Expectation, HasDiscoveries, Model};

/// More states than any of these models has. One that outgrows it is no longer exhaustive, and fails.
const STATES_LIMIT: usize = 400_000;

/// Visits every state, and requires all invariants to hold and all of `sometimes` to happen.
fn holds<M: Model + Send + Sync + 'static>(model: M, sometimes: &[&'static str])
where
    M::State: std::hash::Hash + Send + Sync + std::fmt::Debug + Clone + PartialEq,
    M::Action: std::fmt::Debug + Clone + PartialEq,
{
    let checker = model
        .checker()
        .target_state_count(STATES_LIMIT)
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_bfs()
        .join();
    for (name, path) in checker.discoveries() {
        let property = checker.model().property(name);
        assert!(property.expectation == Expectation::Sometimes, "{name}: {:?}", path.into_actions());
    }
    for name in sometimes {
        assert!(checker.discovery(name).is_some(), "never: {name}");
    }
    assert!(checker.state_count() < STATES_LIMIT, "the search hit its limit");
}

/// Searches until each property of `broken` is violated.
fn caught<M: Model + Send + Sync + 'static>(model: M, broken: &[&'static str])
where
    M::State: std::hash::Hash + Send + Sync + std::fmt::Debug + Clone + PartialEq,
    M::Action: std::fmt::Debug + Clone + PartialEq,
{
    let checker = model
        .checker()
        .target_state_count(STATES_LIMIT)
        .finish_when(HasDiscoveries::AllOf(broken.iter().copied().collect()))
        .spawn_bfs()
        .join();
    for name in broken {
        assert!(checker.discovery(name).is_some(), "the deliberate bug was not noticed: {name}");
    }
}

fn planted(mutation: PlantedBug) -> PlantedBugs {
    PlantedBugs::only(mutation)
}

/// A leader that all acceptors have promised, and a challenger.
fn led() -> Ensemble {
    Ensemble { led: 1, ..Ensemble::new(3) }
}

#[test]
fn a_leader_and_a_challenger_over_a_network_that_doubles() {
    holds(Ensemble { duplicates: 1, ..led() }, &[CHOSEN, SURVIVES]);
}

#[test]
fn without_p1a_two_values_are_chosen() {
    caught(Ensemble { mutations: planted(PlantedBug::AcceptBelowPromise), ..led() }, &[I2, I5, I6]);
}

#[test]
fn what_is_announced_as_chosen_is_applied_only_where_it_was_accepted_at_that_ballot() {
    let ensemble = Ensemble { announces: Some(1), ..led() };
    holds(ensemble.clone(), &[CHOSEN, SURVIVES]);
    caught(Ensemble { mutations: planted(PlantedBug::CommitIndexIgnoresBallot), ..ensemble }, &[I8, I10]);
}

#[test]
fn two_slots_are_proposed_at_once_and_a_hole_is_filled() {
    let script = vec![
        Scene::Step(Step::Propose(0, 1)),
        Scene::Deliver(0, 1, "Accept"),
        Scene::LoseMessages,
        Scene::Step(Step::Propose(0, 2)),
        Scene::Deliver(0, 2, "Accept"),
    ];
    holds(Ensemble { slots: 2, script, ..led() }, &[CHOSEN, SURVIVES, HOLE_FILLED]);
}

#[test]
fn crashes_at_every_write_lose_nothing_that_has_left() {
    let ensemble = Ensemble { slow_disks: true, crashes: 1, ..led() };
    holds(ensemble.clone(), &[CHOSEN, SURVIVES]);
    caught(Ensemble { mutations: planted(PlantedBug::PromiseNotDurable), ..ensemble.clone() }, &[I1, I9]);
    caught(Ensemble { mutations: planted(PlantedBug::VoteNotDurable), ..ensemble }, &[I5, I6, I9]);
}

#[test]
fn corrupt_votes_are_never_counted_as_none() {
    let ensemble = Ensemble { corruption: true, crashes: 1, ..led() };
    holds(ensemble.clone(), &[CHOSEN, SURVIVES]);
    caught(
        Ensemble { mutations: planted(PlantedBug::CorruptionCountsAsEmpty), ..ensemble.clone() },
        &[I4, I5, I6, I13],
    );
    caught(Ensemble { mutations: planted(PlantedBug::PromiseInRecordOnly), ..ensemble }, &[I1, I9]);
}

/// No deliberate bug invents a value, but a disk that returns another value than was written would.
#[test]
fn a_value_that_was_never_proposed_is_noticed() {
    let script = vec![Scene::Step(Step::Propose(0, 1)), Scene::Deliver(0, 1, "Accept"), Scene::LoseMessages];
    let model = Ensemble { script, ..led() };
    let mut state = model.init_states().remove(0);
    assert_eq!(model.broken(&state), [""; 0]);
    state.acceptor(1).change(|acceptor| {
        let [LedgerRecord::Accepted { value, .. }] = &mut acceptor.disk.records[..] else {
            panic!("one vote")
        };
        *value = SlotValue::batch(Timestamp::default(), vec![Bytes::from_static(b"rot")]);
    });
    assert_eq!(model.broken(&state), [I3]);
    let mut script = vec![
        Scene::Step(Step::Crash { acceptor: 1, corrupt_above: None }),
        Scene::Step(Step::Prepare(1)),
        Scene::Deliver(1, 1, "Prepare"),
        Scene::Deliver(1, 2, "Prepare"),
        Scene::Step(Step::Propose(1, 1)),
    ];
    script.extend([1, 2].map(|to| Scene::Deliver(1, to, "Accept")));
    assert_eq!(model.broken(&model.play(state, &script)), [I3, I4, I7]);
}

/// Server 1 has accepted ballot 1's value, 2 and 3 are about to accept ballot 2's, and ballot 3 comes.
#[test]
fn recovery_takes_the_value_of_the_highest_ballot() {
    let script = vec![
        Scene::Step(Step::Propose(0, 1)),
        Scene::Deliver(0, 1, "Accept"),
        Scene::LoseMessages,
        Scene::Step(Step::Prepare(1)),
        Scene::Deliver(1, 2, "Prepare"),
        Scene::Deliver(1, 3, "Prepare"),
        Scene::Step(Step::Propose(1, 1)),
    ];
    let ensemble = Ensemble { rounds: vec![1, 2, 3], script, ..led() };
    holds(ensemble.clone(), &[CHOSEN, SURVIVES]);
    caught(Ensemble { mutations: planted(PlantedBug::RecoveryPicksLowest), ..ensemble }, &[I4, I5, I6]);
}

/// Voters 1, 2, 3 become 1, 2, 4, two slots after the first proposer has had that chosen.
fn changing() -> Ensemble {
    Ensemble { led: 1, slots: 3, alpha: 2, window: 2, next_config: Some(vec![1, 2, 4]), ..Ensemble::new(4) }
}

/// The leader at ballot 1 has had the change chosen; the challenger has promises of 1 and 3 alone, of whom
/// only 1 votes in slot 3; server 2 hears nothing of it for now.
#[test]
fn a_new_membership_needs_promises_of_its_own_majority() {
    let mut script = Vec::new();
    for slot in [1, 2] {
        script.push(Scene::Step(Step::Propose(0, slot)));
        script.extend([1, 2, 3].map(|to| Scene::Deliver(0, to, "Accept")));
    }
    script.push(Scene::Step(Step::Prepare(1)));
    script.extend([1, 3].map(|to| Scene::Deliver(1, to, "Prepare")));
    script.push(Scene::LoseTo(2));
    script.push(Scene::Step(Step::Propose(1, 1)));
    script.extend([1, 3].map(|to| Scene::Deliver(1, to, "Accept")));
    script.push(Scene::LoseTo(2));
    script.push(Scene::Step(Step::Propose(0, 3)));
    let ensemble = Ensemble { script, ..changing() };
    holds(ensemble.clone(), &[CHOSEN, SURVIVES, MEMBERSHIP]);
    caught(Ensemble { mutations: planted(PlantedBug::NoPhaseOneAtNewVoters), ..ensemble }, &[I4, I5, I6]);
}

/// A leader that proposes more than alpha slots beyond its chosen prefix misses a membership change.
#[test]
fn a_window_wider_than_alpha_outruns_a_change_of_membership() {
    let mut script = vec![Scene::Step(Step::Propose(0, 1))];
    script.extend([1, 2, 3].map(|to| Scene::Deliver(0, to, "Accept")));
    script.push(Scene::Step(Step::Prepare(1)));
    script.extend([1, 2].map(|to| Scene::Deliver(1, to, "Prepare")));
    script.extend([1, 2, 3].map(|slot| Scene::Step(Step::Propose(1, slot))));
    let model = Ensemble { window: 3, script, ..changing() };
    assert_eq!(model.broken(&model.init_states()[0]), [I11]);
}

/// With servers L R X Y Z as 1 to 5: L leads at ballot 5, X and R promise 6, R loses its disk, an instance
/// completes with L Y Z.
fn an_instance_completes_without_the_server_that_lost_its_disk() -> Vec<Scene> {
    let mut script = vec![
        Scene::Step(Step::Prepare(1)),
        Scene::Deliver(1, 3, "Prepare"),
        Scene::Deliver(1, 2, "Prepare"),
        Scene::Step(Step::LoseDisk(2)),
        Scene::Step(Step::Propose(0, 1)),
    ];
    script.extend([1, 4, 5].map(|to| Scene::Deliver(0, to, "Accept")));
    script
}

fn five() -> Ensemble {
    Ensemble { rounds: vec![5, 6], led: 1, slots: 2, disk_loss: true, crashes: 1, ..Ensemble::new(5) }
}

/// The shortcut of Paxos Made Live: a server that has lost its disk votes again once it has seen one instance
/// that began after its rebuild. With promises that span instances that is unsafe, as this trace shows.
#[test]
fn one_instance_is_not_enough_to_vote_again() {
    let model = Ensemble { mutations: planted(PlantedBug::RejoinAfterOneInstance), ..five() };
    let mut script = an_instance_completes_without_the_server_that_lost_its_disk();
    // R votes again; L gets its value chosen in the second slot with L R Z.
    script.push(Scene::Step(Step::Rejoin(2)));
    script.push(Scene::Step(Step::Propose(0, 2)));
    script.extend([1, 2, 5].map(|to| Scene::Deliver(0, to, "Accept")));
    // Y promises 6. X has promises of X, the old R, and Y, sees the slot free, and has its own value chosen.
    script.push(Scene::Deliver(1, 4, "Prepare"));
    script.push(Scene::Step(Step::Propose(1, 1)));
    script.push(Scene::Step(Step::Propose(1, 2)));
    let before = model.play(model.init_states().remove(0), &script);
    assert_eq!(model.broken(&before), [I4, I6, I12]);
    let after = [3, 4, 5].map(|to| Scene::Deliver(1, to, "Accept"));
    let after = model.play(before, &after);
    assert_eq!(model.broken(&after), [I4, I5, I6, I12]);
}

#[test]
fn the_checker_finds_that_one_instance_is_not_enough() {
    let mut script = an_instance_completes_without_the_server_that_lost_its_disk();
    script.extend([1, 3, 5].map(Scene::LoseTo));
    script.push(Scene::Step(Step::Propose(0, 2)));
    let ensemble = Ensemble { script, ..five() };
    caught(Ensemble { mutations: planted(PlantedBug::RejoinAfterOneInstance), ..ensemble }, &[I6, I12]);
}

/// The rule instead: a server that has lost its disk never votes under its old id.
#[test]
fn without_the_lost_servers_vote_nothing_is_lost() {
    let mut script = an_instance_completes_without_the_server_that_lost_its_disk();
    script.push(Scene::LoseMessages);
    script.push(Scene::Step(Step::Propose(0, 2)));
    holds(Ensemble { script, ..five() }, &[CHOSEN]);
}

#[test]
fn a_pair_chooses_a_value_once_both_votes_are_durable() {
    let pairs = Pairs { slow_disks: true, ..Pairs::new() };
    holds(pairs.clone(), &[AHEAD, SERVED]);
    caught(Pairs { mutations: planted(PlantedBug::OwnVoteCountsEarly), ..pairs.clone() }, &[I8]);
    caught(Pairs { mutations: planted(PlantedBug::VoteNotDurable), ..pairs }, &[I8]);
}

#[test]
fn what_a_pair_has_chosen_is_read_at_the_other_servers() {
    for reader in [1, 3] {
        let pairs = Pairs { reader: Some(reader), ..Pairs::new() };
        holds(pairs.clone(), &[AHEAD, SERVED]);
        caught(Pairs { mutations: planted(PlantedBug::ReadIndexOmitsSharedVotes), ..pairs }, &[I16]);
    }
}

#[test]
fn a_pair_beside_a_witness_is_a_majority() {
    let roles = vec![EnsembleRole::Voter, EnsembleRole::Voter, EnsembleRole::Witness];
    holds(Pairs { roles, reader: Some(1), ..Pairs::new() }, &[AHEAD, SERVED]);
}

#[test]
fn a_pair_of_five_voters_is_no_majority() {
    let pairs = Pairs { roles: vec![EnsembleRole::Voter; 5], cut: vec![(1, 4), (1, 5)], ..Pairs::new() };
    holds(pairs.clone(), &[WRITTEN, SERVED]);
    caught(Pairs { mutations: planted(PlantedBug::AnyPairChooses), ..pairs }, &[I8]);
}

/// Servers 2 and 3 may elect server 3, of which server 1 hears only through server 2.
#[test]
fn a_pair_with_a_deposed_leader_loses_no_write_and_serves_no_stale_read() {
    let pairs = Pairs { challenger: Some(3), cut: vec![(1, 3)], ..Pairs::new() };
    holds(Pairs { reader: None, ..pairs.clone() }, &[AHEAD, DEPOSED]);
    holds(Pairs { writer: None, ..pairs }, &[SERVED, DEPOSED]);
}

#[test]
fn a_pair_with_a_learner_confirms_no_read() {
    let pairs = Pairs {
        roles: vec![EnsembleRole::Voter, EnsembleRole::Voter, EnsembleRole::Voter, EnsembleRole::Learner],
        writer: None,
        reader: Some(4),
        challenger: Some(3),
        cut: vec![(1, 3), (3, 4)],
        ..Pairs::new()
    };
    holds(pairs.clone(), &[SERVED, DEPOSED]);
    caught(Pairs { mutations: planted(PlantedBug::AnyMemberConfirmsRead), ..pairs }, &[I16]);
}

#[test]
fn a_lease_keeps_others_from_being_elected() {
    let leases = Leases { mutations: PlantedBugs::NONE, rate_tenths: 11 };
    let sometimes =
        ["the lease holds", "the lease ends and another is elected", "leadership is handed over at once"];
    holds(leases, &sometimes);
}

#[test]
fn leases_used_wrongly_are_caught() {
    let leases = |mutation| Leases { mutations: planted(mutation), rate_tenths: 11 };
    caught(leases(PlantedBug::LeaseFromReceipt), &[I14]);
    caught(leases(PlantedBug::NoWaitAfterRestart), &[I14, I15]);
    caught(leases(PlantedBug::LeaseKeptDuringTransfer), &[I14]);
}

/// Outside the bound on clock rates a lease protects nothing: the model would see it.
#[test]
fn clocks_beyond_the_bound_break_the_lease() {
    caught(Leases { mutations: PlantedBugs::NONE, rate_tenths: 40 }, &[I14]);
}
