//! Deliberate bugs (`paxos::mutation`). Each must violate its rule with its seed, or the simulation proves
//! nothing.

use std::time::Duration;

use loggos_coordinator::paxos::mutation::{Mutation, Mutations};
use loggos_seeds::assert_bugs_are_caught;
use rand::SeedableRng;
use rand::rngs::SmallRng;

use crate::catching;
use crate::plan::{Fault, Plan, SECOND};
use crate::world::World;

/// So many seeds are searched when a bug's seed no longer catches it.
const SEARCHED_SEEDS: u64 = 200;

const BUGS: &[(Mutation, &str, u64)] = &[
    (Mutation::PromiseNotDurable, "I9", 0),
    (Mutation::VoteNotDurable, "I9", 0),
    (Mutation::PromiseInRecordOnly, "I2", 0),
    (Mutation::CommitIndexIgnoresBallot, "I10", 2),
    (Mutation::RecoveryPicksLowest, "I4", 2),
    (Mutation::CorruptionCountsAsEmpty, "I13", 40),
    (Mutation::RejoinAfterOneInstance, "I1", 0),
    (Mutation::NoPhaseOneAtNewVoters, "I4", 10),
    (Mutation::LeaseFromReceipt, "I14", 5),
    (Mutation::NoWaitAfterRestart, "I15", 2),
    (Mutation::LeaseKeptDuringTransfer, "I14", 7),
    (Mutation::AcceptBelowPromise, "I2", 5),
    (Mutation::ServerIdReused, "I12", 2),
    (Mutation::OwnVoteCountsEarly, "I8", 0),
    (Mutation::AnyPairChooses, "I8", 1),
    (Mutation::ReadIndexOmitsSharedVotes, "I16", 0),
    (Mutation::AnyMemberConfirmsRead, "I16", 0),
];

/// Makes the faults that a bug needs more frequent.
fn provoke(plan: &mut Plan, mutation: Mutation) {
    let more: &[Fault] = match mutation {
        Mutation::RecoveryPicksLowest => &[Fault::DropProposals],
        Mutation::CorruptionCountsAsEmpty => &[Fault::BitRot, Fault::DropProposals],
        Mutation::RejoinAfterOneInstance => &[Fault::DiskLoss],
        Mutation::NoPhaseOneAtNewVoters => &[Fault::Spare, Fault::Reconfigure, Fault::DropProposals],
        Mutation::ServerIdReused => &[Fault::Spare, Fault::Reconfigure],
        Mutation::LeaseFromReceipt => &[Fault::Pause],
        Mutation::LeaseKeptDuringTransfer => &[Fault::Transfer],
        Mutation::ReadIndexOmitsSharedVotes => &[Fault::PartitionOneWay],
        Mutation::AnyMemberConfirmsRead => &[Fault::PartitionFully],
        _ => &[Fault::Crash],
    };
    plan.faults.extend(more.iter().map(|fault| (*fault, 15)));
    if mutation == Mutation::LeaseFromReceipt {
        // Acknowledgements that wait while the leader is paused are sent in time, and received late.
        plan.conditions.long = 0.0;
        plan.gap = 1_000_000;
        // A leader trusts no lease of a server whose clock it has seen drift or jump.
        plan.drift_ppm = plan.drift_ppm.min(2_000);
        plan.faults.retain(|(fault, _)| *fault != Fault::ClockJump);
    }
    if mutation == Mutation::AnyMemberConfirmsRead {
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

fn breaks(mutation: Mutation, rule: &str, seed: u64) -> bool {
    let mut plan = Plan::draw(&mut SmallRng::seed_from_u64(seed), Mutations::only(mutation));
    provoke(&mut plan, mutation);
    let mut world = World::new(plan, seed, false);
    let outcome = catching(&mut world, |world| world.run_until(world.plan.duration));
    outcome.is_err_and(|broken| broken.rule.split(' ').next() == Some(rule))
}

#[test]
fn every_deliberate_bug_is_caught() {
    for mutation in Mutation::ALL {
        assert!(BUGS.iter().any(|(bug, ..)| *bug == mutation), "{mutation:?} has no rule and no seed");
    }
    assert_bugs_are_caught(BUGS, |_| 0..SEARCHED_SEEDS, breaks);
}
