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
//! `LOGGOS_SEEDS` sets the number of seeds, and `LOGGOS_SEED` replays one.

mod broker;
mod connection;
mod faults;
mod group;
mod history;
mod job;
mod partition;
mod world;

use std::collections::BTreeSet;
use std::ops::Range;

use history::{History, Invariant};
use loggos_seeds::{Seeds, assert_bugs_are_caught};
use world::World;

/// The seeds of `make test`.
const SLICE: u64 = 8;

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

fn seeds() -> Seeds {
    Seeds::first(30)
}

/// Returns the rare events that occurred.
fn simulate(chosen: Range<u64>) -> BTreeSet<&'static str> {
    let runs = seeds().run(chosen, |seed| {
        let history = run(seed, None);
        assert!(history.violations.is_empty(), "{:?}", history.violations);
        history.seen.iter().for_each(|name| loggos_seeds::reached(name, 1));
        history.seen
    });
    runs.into_iter().flatten().collect()
}

#[test]
fn every_record_is_copied_exactly_once() {
    simulate(seeds().slice(SLICE));
}

#[test]
fn every_record_is_copied_exactly_once_with_many_seeds() {
    let seen = simulate(seeds().after_slice(SLICE));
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
        assert!(!seeds().has_defaults() || seen.contains(rare), "no run had this: {rare}");
    }
}

#[test]
fn every_planted_bug_breaks_its_invariant() {
    let expected = [
        (Bug::RespondBeforeDurable, Invariant::MarkerHasDurableDecision, 0),
        (Bug::WriteWithoutVersion, Invariant::FencedEpochStaysFenced, 0),
        (Bug::RespondFromCache, Invariant::NoWriteAfterItsMarker, 7),
        (Bug::OneBumpAtInit, Invariant::OneProducerPerEpoch, 0),
        (Bug::LateEndTxnAccepted, Invariant::VisibleOnlyAfterCommit, 0),
        (Bug::CloseOfConnectionIgnored, Invariant::VisibleOnlyAfterCommit, 9),
        (Bug::OnlyLowerOffsetsHeld, Invariant::NoOffsetOfAnotherTransaction, 71),
        (Bug::MarkerWithoutNumber, Invariant::VisibleOnlyAfterCommit, 1),
        (Bug::MarkerAcknowledgedBeforeReplicated, Invariant::ExactlyOnce, 0),
        (Bug::NextTransactionBeforeAllMarkers, Invariant::ExactlyOnce, 0),
        (Bug::NoScanAfterTakeover, Invariant::EverythingBecomesStable, 0),
        (Bug::NoVerification, Invariant::NoWriteAfterItsMarker, 5),
        (Bug::NoPartitionGuard, Invariant::NoWriteAfterItsMarker, 15),
        (Bug::GroupGuardNotCancelled, Invariant::NoWriteAfterItsMarker, 2),
        (Bug::OffsetsCommittedBeforeDecision, Invariant::ExactlyOnce, 0),
    ];
    let breaks = |bug, invariant, seed| run(seed, Some(bug)).violations.contains_key(&invariant);
    assert_bugs_are_caught(&expected, |_| 0..300, breaks);
}
