//! Deliberate bugs (`paxos::mutation`). Each must violate a rule within a bounded number of seeds, or the
//! simulation proves nothing.

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use loggos_coordinator::paxos::mutation::{Mutation, Mutations};
use rand::SeedableRng;
use rand::rngs::SmallRng;

use crate::plan::{Fault, Plan};
use crate::world::World;
use crate::{THREADS, catching, number};

/// The number of seeds within which a bug must be found.
const SEEDS: u64 = 200;

/// The rules that each bug may violate. A violation of another says nothing about this bug.
fn rules(mutation: Mutation) -> &'static [&'static str] {
    match mutation {
        Mutation::PromiseNotDurable => &["I9 ", "I1 "],
        Mutation::VoteNotDurable => &["I9 ", "I8 "],
        Mutation::PromiseInRecordOnly => &["I2 ", "I9 "],
        Mutation::CommitIndexIgnoresBallot => &["I8 ", "I10 "],
        Mutation::RecoveryPicksLowest => &["I4 ", "I5 ", "I6 "],
        Mutation::CorruptionCountsAsEmpty => &["I13 ", "I4 "],
        Mutation::RejoinAfterOneInstance => &["I12 ", "I9 ", "I1 "],
        Mutation::NoPhaseOneAtNewVoters => &["I4 "],
        Mutation::LeaseFromReceipt => &["I14 ", "I16 "],
        Mutation::NoWaitAfterRestart => &["I15 ", "I14 "],
        Mutation::LeaseKeptDuringTransfer => &["I14 ", "I16 "],
        Mutation::AcceptBelowPromise => &["I2 "],
        Mutation::ServerIdReused => &["I12 "],
    }
}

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
}

/// The first seed in which the bug violates one of its rules.
fn catch(mutation: Mutation, seeds: u64) -> Option<(u64, &'static str)> {
    (0..seeds).find_map(|seed| {
        let mut plan = Plan::draw(&mut SmallRng::seed_from_u64(seed), Mutations::only(mutation));
        provoke(&mut plan, mutation);
        let mut world = World::new(plan, seed, false);
        let broken = catching(&mut world, |world| world.run_until(world.plan.duration)).err()?;
        rules(mutation).iter().any(|rule| broken.rule.starts_with(rule)).then_some((seed, broken.rule))
    })
}

#[test]
fn every_deliberate_bug_is_caught() {
    let seeds = number("LOGGOS_PAXOS_SEEDS").unwrap_or(SEEDS);
    let (next, missed) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    std::thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| {
                while let Some(mutation) = Mutation::ALL.get(next.fetch_add(1, Ordering::Relaxed)) {
                    match catch(*mutation, seeds) {
                        Some((seed, rule)) => eprintln!("{mutation:?}: seed {seed}, {rule}"),
                        None => missed.lock().expect("no thread panics with it").push(*mutation),
                    }
                }
            });
        }
    });
    let missed = missed.into_inner().expect("no thread panics with it");
    assert!(missed.is_empty(), "never caught: {missed:?}");
}
