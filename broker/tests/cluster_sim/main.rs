//! A cluster's data path in one thread and in virtual time. Each broker is the production `Table` over a real
//! `LogDir` on a simulated disk, with its journal, checkpoints, recovery, replication, elections, compaction
//! and producer state. Only the coordinator, the network and the tasks that drive that code are modelled.
//!
//! | file | job |
//! |---|---|
//! | `world` | time, events, the network, and the course of a run |
//! | `registry` | the coordinator: sessions, registrations and versioned states |
//! | `process` | a broker's start, registration and background tasks |
//! | `disk_health` | its watch over its disk |
//! | `replication` | fetch sessions between brokers |
//! | `clients`, `direct_reads` | producers and consumers |
//! | `faults`, `directories`, `corruption` | what goes wrong |
//! | `oracle` | what must hold |
//! | `tier` | tiered storage, with faults and an oracle of its own |
//!
//! `LOGGOS_REPLICA_SEED` replays one seed with a trace. `LOGGOS_REPLICA_SEEDS` is a number of seeds, or a
//! range `A..B`, and `LOGGOS_REPLICA_SCENARIO` keeps to one [`Scenario`].

#![expect(clippy::print_stderr, reason = "the line that replays a failure is for whoever runs it")]
#![allow(clippy::unwrap_used, reason = "a panic fails the seed")]

mod clients;
mod corruption;
mod direct_reads;
mod directories;
mod disk_health;
mod faults;
mod oracle;
mod process;
mod registry;
mod replication;
mod tier;
mod world;

use std::ops::Range;
use std::panic::catch_unwind;

use faults::Scenario;
use world::{Counts, World};

/// The seeds of `make test`.
const SEEDS: u64 = 80;
/// Seeds that have found bugs. `make test` runs them too.
const FOUND: &[u64] = &[1028, 1883, 2407, 2703, 5384, 5927, 12636, 19480, 26316, 32499, 39139, 4_294_967_325];
/// From this seed on, the topic is a mirror's copy. `make test` runs a few of them.
const COPY_SEEDS: Range<u64> = 1 << 32..(1 << 32) + 12;
/// From this seed on, the topic is tiered. A run from seed 0 has three of these for every eight others.
const FIRST_TIERED: u64 = 10_000_000_000;
/// A deliberate bug that so many seeds of its scenario don't find counts as missed.
const BUG_SEEDS: usize = 400;

/// A deliberate bug around the production code, which the oracle must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bug {
    ExposesUnflushedRecords,
    IgnoresDivergence,
    KeepsEpochAfterRestart,
    ElectsUncleanly,
    TrustsAnyDirectory,
    TrustsCopies,
    ElectsOnAnyDirectory,
    LeaseNeverEnds,
    IgnoresMinInSync,
    ForgetsEligibleReplicas,
    IgnoresFollowersWithoutLease,
    StaysWithSickDisk,
    TrustsCorruptLogs,
    ContinuesAcrossRemovals,
    CountsSentRecords,
    ReportsUnflushedRecords,
    EvictsBeforeCommit,
    TrustsShortLog,
    CommitsUnfenced,
    CommitsFailedUploads,
    ForgetsEvictedProducers,
    ExpiresEarly,
    ServesColdAborted,
    DeletesOnlyLocally,
    UploadsWithoutTimeout,
    CollectsRunningUploads,
    CollectsKeptSnapshots,
    LeavesOrphans,
    ReadsTransactionsAfterTails,
    RestoresWholeTails,
    CollectsForks,
    RestoresWithoutClaim,
}

const BUGS: &[(Bug, Scenario)] = &[
    (Bug::ExposesUnflushedRecords, Scenario::Storm),
    (Bug::IgnoresDivergence, Scenario::Storm),
    (Bug::KeepsEpochAfterRestart, Scenario::Storm),
    (Bug::ElectsUncleanly, Scenario::Storm),
    (Bug::TrustsAnyDirectory, Scenario::Storm),
    (Bug::TrustsCopies, Scenario::Storm),
    (Bug::ElectsOnAnyDirectory, Scenario::Storm),
    (Bug::LeaseNeverEnds, Scenario::Storm),
    (Bug::IgnoresMinInSync, Scenario::Storm),
    (Bug::ForgetsEligibleReplicas, Scenario::Network),
    (Bug::IgnoresFollowersWithoutLease, Scenario::Network),
    (Bug::StaysWithSickDisk, Scenario::SickDisk),
    (Bug::TrustsCorruptLogs, Scenario::Corruption),
    (Bug::ContinuesAcrossRemovals, Scenario::Storm),
    (Bug::CountsSentRecords, Scenario::Storm),
    (Bug::ReportsUnflushedRecords, Scenario::Storm),
];

const TIER_BUGS: &[(Bug, Scenario)] = &[
    (Bug::EvictsBeforeCommit, Scenario::Storm),
    (Bug::TrustsShortLog, Scenario::Unclean),
    (Bug::CommitsUnfenced, Scenario::Storm),
    (Bug::CommitsFailedUploads, Scenario::Network),
    (Bug::ForgetsEvictedProducers, Scenario::Unclean),
    (Bug::ServesColdAborted, Scenario::Network),
    (Bug::ExpiresEarly, Scenario::Network),
    (Bug::DeletesOnlyLocally, Scenario::Reconfiguration),
    (Bug::UploadsWithoutTimeout, Scenario::Network),
    (Bug::CollectsRunningUploads, Scenario::Network),
    (Bug::CollectsKeptSnapshots, Scenario::Network),
    (Bug::LeavesOrphans, Scenario::Storm),
    (Bug::ReadsTransactionsAfterTails, Scenario::Network),
    (Bug::RestoresWholeTails, Scenario::Network),
    (Bug::CollectsForks, Scenario::Reconfiguration),
    (Bug::RestoresWithoutClaim, Scenario::Storm),
];

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

fn seeds() -> Range<u64> {
    let number = |text: &str| text.parse().expect("a number");
    variable("LOGGOS_REPLICA_SEEDS").map_or(0..SEEDS, |text| match text.split_once("..") {
        Some((first, end)) => number(first)..number(end),
        None => 0..number(&text),
    })
}

#[test]
fn acknowledged_records_stay_and_one_faulty_server_stops_nothing() {
    if let Some(seed) = variable("LOGGOS_REPLICA_SEED") {
        World::new(seed.parse().expect("a number"), None).tracing().run();
        return;
    }
    let only = variable("LOGGOS_REPLICA_SCENARIO");
    let is_chosen =
        |seed: &u64| only.as_ref().is_none_or(|only| format!("{:?}", Scenario::of(*seed)) == *only);
    let (mut counts, mut failed) = (Counts::new(), Vec::new());
    let tiered = FIRST_TIERED..FIRST_TIERED + seeds().end * 3 / 8;
    let fixed = FOUND.iter().copied().chain(COPY_SEEDS).chain(tiered).take_while(|_| seeds().start == 0);
    for seed in seeds().chain(fixed).filter(is_chosen) {
        match catch_unwind(|| World::new(seed, None).run()) {
            Ok(run) => run.into_iter().for_each(|(name, count)| *counts.entry(name).or_default() += count),
            Err(_) => {
                eprintln!("{:?} fails: LOGGOS_REPLICA_SEED={seed}", Scenario::of(seed));
                failed.push(seed);
            }
        }
    }
    eprintln!("{counts:?}");
    assert!(failed.is_empty(), "failed seeds: {failed:?}");
    if only.is_none() && seeds().start == 0 && seeds().end >= SEEDS {
        // A simulation in which nothing happens finds nothing.
        let missing: Vec<_> = world::EXPECTED.iter().filter(|name| !counts.contains_key(*name)).collect();
        assert!(missing.is_empty(), "never happened: {missing:?}");
    }
}

fn assert_found(bugs: &[(Bug, Scenario)], first_seed: u64) {
    if variable("LOGGOS_REPLICA_SEED").is_some() {
        return;
    }
    let is_found = |(bug, scenario): &&(Bug, Scenario)| {
        let mut seeds = (first_seed..).filter(|seed| Scenario::of(*seed) == *scenario).take(BUG_SEEDS);
        let found = seeds.find(|seed| catch_unwind(|| World::new(*seed, Some(*bug)).run()).is_err());
        eprintln!("{bug:?}: {found:?}");
        found.is_some()
    };
    let missed: Vec<_> = bugs.iter().filter(|bug| !is_found(bug)).collect();
    assert!(missed.is_empty(), "bugs that no seed finds: {missed:?}");
}

#[test]
fn every_deliberate_bug_is_found() {
    assert_found(BUGS, 0);
}

#[test]
fn every_deliberate_bug_of_tiering_is_found() {
    assert_found(TIER_BUGS, FIRST_TIERED);
}
