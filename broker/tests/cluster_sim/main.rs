//! A cluster's data path in one thread and in virtual time. Each broker is the production `ReplicaManager`
//! over a real `LogDir` on a simulated disk, with its journal, checkpoints, recovery, replication, elections,
//! compaction and producer state. It decides by the functions that the real tasks call. The coordinator, the
//! network, the timers and the order of each task's requests are modelled.
//!
//! | file | job |
//! |---|---|
//! | `plan` | the kind of topic, the configs and the faults that a seed draws |
//! | `world` | time, events, the network, and the course of a run |
//! | `registry` | the coordinator: sessions, registrations and versioned states |
//! | `process` | a broker's start, registration and background tasks |
//! | `disk_health` | its watch over its disk |
//! | `replication` | fetch sessions between brokers |
//! | `clients`, `direct_reads` | producers and consumers |
//! | `transient_topics` | other topics, which come and go |
//! | `faults`, `directories`, `corruption`, `clocks` | what goes wrong |
//! | `oracle`, `invariant` | what must hold, and its names |
//! | `queue` | a share group on the topic, with seeds and an oracle of its own |
//! | `planted` | the invariant that each deliberate bug must break |
//! | `tier` | tiered storage, with faults and an oracle of its own |
//!
//! `LOGGOS_SEED` replays one seed with a trace. `LOGGOS_SEEDS` is a number of seeds, or a
//! range `A..B`, and `LOGGOS_REPLICA_SCENARIO` keeps to one [`faults::Scenario`].

#![expect(clippy::print_stderr, reason = "the line that replays a failure is for whoever runs it")]
#![allow(clippy::unwrap_used, reason = "a panic fails the seed")]

mod clients;
mod clocks;
mod corruption;
mod direct_reads;
mod directories;
mod disk_health;
mod faults;
mod invariant;
mod oracle;
mod plan;
mod planted;
mod process;
mod queue;
mod registry;
mod replication;
mod tier;
mod transient_topics;
mod world;

use std::ops::Range;

use faults::Scenario;
use loggos_seeds::{FRESH_SEEDS, Seeds, reached, sized};
use plan::Plan;
use world::{Counts, Event, World};

/// The seeds of plain topics, copies and tiered topics in `make test`: each scenario at least once.
const SLICE: (u64, usize, usize) = (8, 4, 6);
/// Seeds that have found bugs.
const FOUND: &[u64] = &[1028, 1883, 2407, 2703, 5384, 5927, 12636, 19480, 26316, 32499, 39139, 4_294_967_325];
/// From this seed on, the topic is a mirror's copy. A few of them run.
const COPY_SEEDS: Range<u64> = 1 << 32..(1 << 32) + 12;
/// From this seed on, the topic is tiered. A run from seed 0 has three of these for every eight others.
const FIRST_TIERED: u64 = 10_000_000_000;
/// In these seeds, of plain and of tiered topics, one broker's clock is wrong too.
const WRONG_CLOCK_SEEDS: [Range<u64>; 2] = [1_000_000_000..2_000_000_000, 20_000_000_000..30_000_000_000];

/// So many seeds have every rare event.
const FULL_SEEDS: u64 = 80;

fn seeds() -> Seeds {
    Seeds::first(sized(12, FULL_SEEDS))
}

fn is_full_size() -> bool {
    seeds().all().end >= FULL_SEEDS
}

/// The events that a test may expect if its seeds grow with [`seeds`]: none in a smaller run.
fn at_full_size<'a>(events: &'a [&'a str]) -> &'a [&'a str] {
    if is_full_size() { events } else { &[] }
}

/// Seeds that only a run from seed 0 has.
fn from_zero(more: impl IntoIterator<Item = u64>) -> impl Iterator<Item = u64> {
    let is_from_zero = !seeds().is_replay() && seeds().all().start == 0;
    more.into_iter().take_while(move |_| is_from_zero)
}

fn tiered_seeds() -> impl Iterator<Item = u64> {
    let count = (seeds().all().end * 3 / 8) as usize;
    from_zero((FIRST_TIERED..).take(count.max(SLICE.2)))
}

/// Runs the seeds. Each of `expected` must happen: a simulation in which nothing happens finds nothing.
fn simulate(chosen: impl Iterator<Item = u64>, expected: &[&str]) {
    let (seeds, only) = (seeds(), std::env::var("LOGGOS_REPLICA_SCENARIO").ok());
    let is_chosen =
        |seed: &u64| only.as_ref().is_none_or(|only| format!("{:?}", Plan::of(*seed).scenario) == *only);
    let runs = seeds.run(chosen.filter(is_chosen), |seed| {
        let world = World::new(seed);
        let counts = if seeds.is_replay() { world.tracing().run() } else { world.run() };
        world::EXPECTED.iter().for_each(|name| reached(name, 0));
        counts.iter().for_each(|(name, count)| reached(name, *count));
        counts
    });
    let mut counts = Counts::new();
    runs.into_iter().flatten().for_each(|(name, count)| *counts.entry(name).or_default() += count);
    eprintln!("{counts:?}");
    if only.is_none() && seeds.has_defaults() {
        let missing: Vec<_> = expected.iter().filter(|name| !counts.contains_key(**name)).collect();
        assert!(missing.is_empty(), "never happened: {missing:?}");
    }
}

#[test]
fn acknowledged_records_stay_and_one_faulty_server_stops_nothing() {
    let (plain, copies, tiered) = SLICE;
    let others = from_zero(COPY_SEEDS).take(copies).chain(tiered_seeds().take(tiered));
    simulate(seeds().slice(plain).chain(others), &[]);
}

/// At its full size it repeats the slice, which alone has some of the rare events.
#[test]
fn acknowledged_records_stay_and_every_fault_occurs_with_many_seeds() {
    if !seeds().is_replay() {
        let (plain, copies, tiered) = if is_full_size() { (0, 0, 0) } else { SLICE };
        let more_copies = if is_full_size() { usize::MAX } else { 2 };
        let others = from_zero(COPY_SEEDS).skip(copies).take(more_copies).chain(tiered_seeds().skip(tiered));
        simulate(seeds().after_slice(plain).chain(others), at_full_size(world::EXPECTED));
    }
}

#[test]
fn drawn_configs_and_faults_lose_nothing_with_many_seeds() {
    simulate(from_zero(FRESH_SEEDS.take(sized(4, 8))), &["topic deleted"]);
}

#[test]
fn a_lone_broker_keeps_its_leader_epochs_only_over_clean_stops() {
    let runs = seeds().run(from_zero(FRESH_SEEDS.take(sized(2, 6))), |seed| {
        let world = World::planned(Plan::lone(seed));
        if seeds().is_replay() { world.tracing().run() } else { world.run() }
    });
    for counts in runs {
        assert!(counts.contains_key("leader epochs kept"), "{counts:?}");
    }
}

fn wrong_clock_seeds(each: usize) -> impl Iterator<Item = u64> {
    from_zero(WRONG_CLOCK_SEEDS.into_iter().flat_map(move |seeds| seeds.take(each)))
}

#[test]
fn a_wrong_clock_loses_nothing_with_many_seeds() {
    let each = (seeds().all().end / 6) as usize;
    simulate(wrong_clock_seeds(each), at_full_size(&["expiry suspended", "expired beside a wrong clock"]));
}

mod system_tests {
    use super::*;

    #[test]
    fn a_wrong_clock_loses_nothing() {
        // In these, a broker stamps producers or a part by a clock that is behind, before its first survey.
        let found = from_zero([20_000_000_045, 20_000_000_062, 20_000_000_089, 20_000_003_684]);
        simulate(wrong_clock_seeds(sized(0, 2)).chain(found), &[]);
    }

    #[test]
    fn a_fenced_topics_last_snapshot_has_every_acknowledged_record() {
        // In the other scenarios acknowledged records may be lost, or the topic may not be tiered.
        let keeps_records = |seed: &u64| {
            matches!(Plan::of(*seed).scenario, Scenario::Storm | Scenario::Network | Scenario::SickDisk)
        };
        let count = seeds().all().end as usize / 2;
        let runs =
            seeds().run(from_zero((FIRST_TIERED..).filter(keeps_records).take(count.max(6))), |seed| {
                let mut world = World::new(seed);
                world.after(world.plan.scenario.calm_ms(), Event::Deletion);
                world.run()
            });

        for event in ["deletion confirmed", "deletion unconfirmed", "marker passed a fence"] {
            assert!(
                runs.is_empty() || runs.iter().any(|counts| counts.contains_key(event)),
                "never: {event}"
            );
        }
    }

    #[test]
    fn seeds_that_have_found_bugs() {
        simulate(from_zero(FOUND.iter().copied()), &[]);
    }
}

/// A pinned or printed seed is worthless if the order of a hash map or a real clock changes its run.
#[test]
fn a_seed_gives_the_same_trace_twice() {
    seeds().run([FRESH_SEEDS.start, FIRST_TIERED + 2], |seed| {
        let [first, second] = [(); 2].map(|()| World::new(seed).run_for_trace());
        for (first, second) in first.iter().zip(&second) {
            assert_eq!(first, second);
        }
        assert_eq!(first.len(), second.len());
    });
}
