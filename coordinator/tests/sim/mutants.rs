//! Deliberate bugs (`paxos::planted_bugs`). Each must violate its rule with its seed, or the simulation
//! proves nothing.

use std::time::Duration;

use loggos_coordinator::paxos::planted_bugs::{PlantedBug, PlantedBugs};
use loggos_seeds::assert_bugs_are_caught;
use rand::SeedableRng;
use rand::rngs::SmallRng;

use crate::catching;
use crate::plan::{Fault, Plan, SECOND};
use crate::world::World;

/// So many seeds are searched when a bug's seed no longer catches it.
const SEARCHED_SEEDS: u64 = 200;

const BUGS: &[(PlantedBug, &str, u64)] = &[
    (PlantedBug::PromiseNotDurable, "I9", 0),
    (PlantedBug::VoteNotDurable, "I9", 0),
    (PlantedBug::PromiseInRecordOnly, "I2", 0),
    (PlantedBug::CommitIndexIgnoresBallot, "I10", 2),
    (PlantedBug::RecoveryPicksLowest, "I4", 2),
    (PlantedBug::CorruptionCountsAsEmpty, "I13", 40),
    (PlantedBug::RejoinAfterOneInstance, "I1", 0),
    (PlantedBug::NoPhaseOneAtNewVoters, "I4", 10),
    (PlantedBug::LeaseFromReceipt, "I14", 5),
    (PlantedBug::NoWaitAfterRestart, "I15", 2),
    (PlantedBug::LeaseKeptDuringTransfer, "I14", 7),
    (PlantedBug::AcceptBelowPromise, "I2", 5),
    (PlantedBug::ServerIdReused, "I12", 2),
    (PlantedBug::OwnVoteCountsEarly, "I8", 0),
    (PlantedBug::AnyPairChooses, "I8", 1),
    (PlantedBug::ReadIndexOmitsSharedVotes, "I16", 0),
    (PlantedBug::AnyMemberConfirmsRead, "I16", 0),
];

/// Makes the faults that a bug needs more frequent.
fn provoke(plan: &mut Plan, mutation: PlantedBug) {
    let more: &[Fault] = match mutation {
        PlantedBug::RecoveryPicksLowest => &[Fault::DropProposals],
        PlantedBug::CorruptionCountsAsEmpty => &[Fault::BitRot, Fault::DropProposals],
        PlantedBug::RejoinAfterOneInstance => &[Fault::DiskLoss],
        PlantedBug::NoPhaseOneAtNewVoters => &[Fault::Spare, Fault::Reconfigure, Fault::DropProposals],
        PlantedBug::ServerIdReused => &[Fault::Spare, Fault::Reconfigure],
        PlantedBug::LeaseFromReceipt => &[Fault::Pause],
        PlantedBug::LeaseKeptDuringTransfer => &[Fault::Transfer],
        PlantedBug::ReadIndexOmitsSharedVotes => &[Fault::PartitionOneWay],
        PlantedBug::AnyMemberConfirmsRead => &[Fault::PartitionFully],
        _ => &[Fault::Crash],
    };
    plan.faults.extend(more.iter().map(|fault| (*fault, 15)));
    if mutation == PlantedBug::LeaseFromReceipt {
        // Acknowledgements that wait while the leader is paused are sent in time, and received late.
        plan.conditions.long = 0.0;
        plan.gap = 1_000_000;
        // A leader trusts no lease of a server whose clock it has seen drift or jump.
        plan.drift_ppm = plan.drift_ppm.min(2_000);
        plan.faults.retain(|(fault, _)| *fault != Fault::ClockJump);
    }
    if mutation == PlantedBug::AnyMemberConfirmsRead {
        // A leader must keep one of four followers, while the other three elect its successor.
        plan.founders = 5;
        plan.witness = false;
        plan.spares = 0;
        plan.readers = 10;
        plan.gap = 2 * SECOND;
        // A leader without a majority stays for this long.
        plan.options.election_max = Duration::from_millis(1500);
        plan.faults.retain(|(fault, _)| *fault == Fault::PartitionFully);
    }
}

fn breaks(mutation: PlantedBug, rule: &str, seed: u64) -> bool {
    let mut plan = Plan::draw(&mut SmallRng::seed_from_u64(seed), PlantedBugs::only(mutation));
    provoke(&mut plan, mutation);
    let mut world = World::new(plan, seed, false);
    let outcome = catching(&mut world, |world| world.run_until(world.plan.duration));
    outcome.is_err_and(|broken| broken.rule.split(' ').next() == Some(rule))
}

#[test]
fn every_deliberate_bug_is_caught() {
    for mutation in PlantedBug::ALL {
        assert!(BUGS.iter().any(|(bug, ..)| *bug == mutation), "{mutation:?} has no rule and no seed");
    }
    assert_bugs_are_caught(BUGS, |_| 0..SEARCHED_SEEDS, breaks);
}
