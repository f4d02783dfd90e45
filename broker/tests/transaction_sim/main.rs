//! Copy jobs of both transaction protocols on three brokers, in virtual time. The coordinators, the
//! partitions' producer state, the verification guards and the pending offsets are the production code.
//!
//! | file | job |
//! |---|---|
//! | `world` | time, tasks, and a network that loses and delays messages |
//! | `broker` | a coordinator's shell, and a registry that loses responses |
//! | `partition`, `group` | the participants |
//! | `job`, `connection` | the clients |
//! | `faults` | crashes, pauses, moves and zombies |
//! | `history` | the invariants |
//!
//! `LOGGOS_TRANSACTION_SEEDS` sets the number of seeds, and `LOGGOS_TRANSACTION_SEED` replays one.

mod broker;
mod connection;
mod faults;
mod group;
mod history;
mod job;
mod partition;
mod world;

use std::collections::BTreeSet;

use history::{History, Invariant};
use world::World;

/// A deliberate bug, planted in the shell around the production code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    RespondBeforeDurable,
    WriteWithoutVersion,
    RespondFromCache,
    OneBumpAtInit,
    LateEndTxnAccepted,
    CloseOfConnectionIgnored,
    OnlyLowerOffsetsHeld,
    MarkerWithoutNumber,
    MarkerAcknowledgedBeforeReplicated,
    NextTransactionBeforeAllMarkers,
    NoScanAfterTakeover,
    NoVerification,
    NoPartitionGuard,
    GroupGuardNotCancelled,
    OffsetsCommittedBeforeDecision,
}

fn run(seed: u64, bug: Option<Bug>) -> History {
    World::simulate(seed, bug, faults::scenario)
}

fn variable(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

#[test]
fn every_record_is_copied_exactly_once() {
    let only = variable("LOGGOS_TRANSACTION_SEED");
    let mut seen = BTreeSet::new();
    for seed in only.map_or(0..variable("LOGGOS_TRANSACTION_SEEDS").unwrap_or(30), |seed| seed..seed + 1) {
        let history = run(seed, None);
        assert!(history.violations.is_empty(), "LOGGOS_TRANSACTION_SEED={seed}: {:?}", history.violations);
        seen.extend(history.seen);
    }
    for rare in [
        "conflict",
        "lost write response",
        "timeout",
        "fenced",
        "new producer id",
        "repeated marker",
        "truncation",
        "unstable",
        "late offset",
    ] {
        assert!(only.is_some() || seen.contains(rare), "no run had this: {rare}");
    }
}

#[test]
fn every_planted_bug_breaks_its_invariant() {
    let expected = [
        (Bug::RespondBeforeDurable, Invariant::MarkerHasDurableDecision),
        (Bug::WriteWithoutVersion, Invariant::FencedEpochStaysFenced),
        (Bug::RespondFromCache, Invariant::NoWriteAfterItsMarker),
        (Bug::OneBumpAtInit, Invariant::OneProducerPerEpoch),
        (Bug::LateEndTxnAccepted, Invariant::VisibleOnlyAfterCommit),
        (Bug::CloseOfConnectionIgnored, Invariant::VisibleOnlyAfterCommit),
        (Bug::OnlyLowerOffsetsHeld, Invariant::NoOffsetOfAnotherTransaction),
        (Bug::MarkerWithoutNumber, Invariant::VisibleOnlyAfterCommit),
        (Bug::MarkerAcknowledgedBeforeReplicated, Invariant::ExactlyOnce),
        (Bug::NextTransactionBeforeAllMarkers, Invariant::ExactlyOnce),
        (Bug::NoScanAfterTakeover, Invariant::EverythingBecomesStable),
        (Bug::NoVerification, Invariant::NoWriteAfterItsMarker),
        (Bug::NoPartitionGuard, Invariant::NoWriteAfterItsMarker),
        (Bug::GroupGuardNotCancelled, Invariant::NoWriteAfterItsMarker),
        (Bug::OffsetsCommittedBeforeDecision, Invariant::ExactlyOnce),
    ];
    let is_caught = |(bug, invariant): &(Bug, Invariant)| {
        let seed = (0..300).find(|seed| run(*seed, Some(*bug)).violations.contains_key(invariant));
        println!("{bug:?} breaks {invariant:?} with seed {seed:?}");
        seed.is_some()
    };
    let missed: Vec<_> = expected.into_iter().filter(|pair| !is_caught(pair)).collect();
    assert!(missed.is_empty(), "{missed:?}");
}
