//! One share partition under changing leaders, in virtual time. The state machine, its stored form and the
//! recognition of repeated writes are the production code.
//!
//! | file | job |
//! |---|---|
//! | `world` | the log, a registry that loses, delays and repeats, and the faults |
//! | `leader` | a leader's shell around the state machine, and its members |
//! | `model` | the same rules with one entry per offset |
//!
//! `LOGGOS_SHARE_SEEDS` sets the number of seeds, and `LOGGOS_SHARE_SEED` replays one.

mod leader;
mod model;
mod world;

use std::collections::BTreeSet;

use world::World;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Invariant {
    /// In one claim a record has at most one holder, and only its acknowledgements apply.
    OneHolder,
    /// A confirmed accept or reject is not delivered again, except after a reset, redrive or truncation.
    ConfirmedStaysFinished,
    /// Once faults end, every record is finished for a reason.
    AllFinish,
    /// No count exceeds the limit. Deliveries exceed it by at most the number of new claims.
    DeliveryLimit,
    /// A rejected or exhausted record has a letter before it is archived, and no other has one.
    Letters,
    /// With a steady clock, no retry precedes its due time.
    BackOff,
    /// Only committed records are delivered.
    OnlyCommitted,
    /// A replaced leader changes nothing. The stored state and its lag are the model's.
    StoredState,
}

/// A deliberate bug, planted in the shell around the production code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    LocksByWallClock,
    ConfirmBeforeDurable,
    ClaimIgnoresTruncation,
    ClaimForgetsCounts,
    ArchiveWithoutConfirmation,
    ClaimForgetsDueTimes,
    AbortedNotSkipped,
    WriteWithoutVersion,
}

fn variable(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

#[test]
fn no_invariant_breaks() {
    let only = variable("LOGGOS_SHARE_SEED");
    let mut seen = BTreeSet::new();
    for seed in only.map_or(0..variable("LOGGOS_SHARE_SEEDS").unwrap_or(16), |seed| seed..seed + 1) {
        let world = World::simulate(seed, None);
        assert!(world.violations.is_empty(), "LOGGOS_SHARE_SEED={seed}: {:?}", world.violations);
        seen.extend(world.seen);
    }
    for rare in [
        "base",
        "changes to a base",
        "recognised",
        "fenced",
        "truncated",
        "redriven",
        "expired",
        "waiting full",
    ] {
        assert!(only.is_some() || seen.contains(rare), "no run had this: {rare}");
    }
}

#[test]
fn each_deliberate_bug_breaks_its_invariant() {
    for (bug, invariant) in [
        (Bug::LocksByWallClock, Invariant::OneHolder),
        (Bug::ConfirmBeforeDurable, Invariant::ConfirmedStaysFinished),
        (Bug::ClaimIgnoresTruncation, Invariant::AllFinish),
        (Bug::ClaimForgetsCounts, Invariant::DeliveryLimit),
        (Bug::ArchiveWithoutConfirmation, Invariant::Letters),
        (Bug::ClaimForgetsDueTimes, Invariant::BackOff),
        (Bug::AbortedNotSkipped, Invariant::OnlyCommitted),
        (Bug::WriteWithoutVersion, Invariant::StoredState),
    ] {
        let is_found =
            (0..200).any(|seed| World::simulate(seed, Some(bug)).violations.contains_key(&invariant));
        assert!(is_found, "{bug:?} doesn't break {invariant:?}");
    }
}
