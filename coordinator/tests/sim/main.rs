//! The ensemble in virtual time: whole ensembles of engines with real state machines, simulated disks, links
//! and clocks, and clients; everything fails at its own rate, every rule is looked at after every step, and
//! at the end the ensemble must live.
//!
//! | file | job |
//! |---|---|
//! | `plan` | the parameters drawn from a seed: shape, options, rates |
//! | `world` | the queue of events; servers, disks and links |
//! | `server`, `disk`, `clocks`, `network` | one server, its disk, its clocks, the links |
//! | `bandwidth`, `narrow_links` | the queues of links with a bandwidth; bursts of large entries on them |
//! | `replica`, `host` | the state machine with its seals; connections, watches, touches, session clocks |
//! | `faults` | fault injection, and the operator |
//! | `workload` | clients and their history |
//! | `facts`, `judge`, `invariants/`, `violation` | the global view, its checker, the rules and their errors |
//! | `history`, `reference`, `linearizability` | the clients' history: against the log, and as a black box |
//! | `liveness/` | conditions to be reached once the faults end |
//! | `coverage` | how often what happened |
//! | `mutants` | deliberate bugs, and which rule finds each |
//!
//! One seed is one run: `LOGGOS_SEED=n` replays it, `LOGGOS_PAXOS_TRACE=1` prints every step of it,
//! `LOGGOS_SEEDS=n` runs that many.

#![allow(clippy::print_stderr, reason = "failures and traces are printed")]

mod bandwidth;
mod clocks;
mod coverage;
mod disk;
mod facts;
mod faults;
mod history;
mod host;
mod invariants;
mod judge;
mod linearizability;
mod liveness;
#[cfg(any(debug_assertions, feature = "mutants"))]
mod mutants;
mod narrow_links;
mod network;
mod plan;
mod reference;
mod replica;
mod server;
mod violation;
mod workload;
mod world;

use std::ops::Range;
use std::panic::AssertUnwindSafe;

use loggos_coordinator::paxos::planted_bugs::PlantedBugs;
use loggos_seeds::{FRESH_SEEDS, Seeds, sized};
use rand::SeedableRng;
use rand::rngs::SmallRng;

use coverage::Coverage;
use invariants::Broken;
use plan::{Fault, Plan};
use world::World;

/// The seeds of `make test`.
const SLICE: u64 = 8;
/// From this seed on, round trips are 80, 150 or 300 ms. The last outlasts a lease.
const DISTANT: u64 = 1 << 32;
/// From this seed on, servers are near, and links carry 10, 30 or 100 Mbit/s and bursts of large entries.
const NARROW: u64 = 1 << 33;
/// Seeds that once found a bug. They always run.
const KEPT: &[u64] = &[
    67, 81, 169, 324, 463, 513, 800, 1028, 1133, 2226, 2418, 2648, 4377, 4703, 7182, 9457, 10725, 12230,
    13098, 14476,
];

/// The links between the servers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Links {
    Near,
    Distant,
    Narrow,
}

impl Links {
    fn of(seed: u64) -> Self {
        if seed >= FRESH_SEEDS.start {
            return match seed % 16 {
                0 => Self::Narrow,
                1 | 2 => Self::Distant,
                _ => Self::Near,
            };
        }
        match seed {
            NARROW.. => Self::Narrow,
            DISTANT.. => Self::Distant,
            _ => Self::Near,
        }
    }
}

/// A panic is a broken rule as well.
fn catching(world: &mut World, run: fn(&mut World) -> Result<(), Broken>) -> Result<(), Broken> {
    std::panic::catch_unwind(AssertUnwindSafe(|| run(world)))
        .unwrap_or_else(|_| Err(Broken { rule: "nothing panics", detail: "see above".to_owned() }))
}

/// Runs one seed to its end.
fn run(seed: u64, trace: bool) -> (Coverage, Result<(), Broken>) {
    let mut plan = Plan::draw(&mut SmallRng::seed_from_u64(seed), PlantedBugs::NONE);
    let links = Links::of(seed);
    if links == Links::Narrow {
        plan.conditions.megabits = Some([10, 30, 100][seed as usize % 3]);
        plan.options.window_bytes = 500_000;
        plan.faults.push((Fault::Burst, 15));
    } else if links == Links::Distant {
        plan.conditions.distance = [40_000, 75_000, 150_000][seed as usize % 3];
        // Elections take longer, and something must happen between them.
        (plan.gap, plan.duration) = (plan.gap * 3, plan.duration * 2);
        // With a few entries per round trip, clients time out and reconnect faster than they are served.
        plan.options.batch_entries *= 32;
        // A snapshot travels at one chunk per round trip, and has to arrive before the next one is taken.
        plan.chunk *= 16;
    }
    let mut world = World::new(plan, seed, trace);
    world.judge.say(|| format!("{:?}", world.plan));
    let outcome = catching(&mut world, |world| {
        world.run_until(world.plan.duration)?;
        world.check_liveness()?;
        let broken = |rule| move |violation| Broken::new(rule, &violation);
        history::check(&world.judge.facts, &world.workload.history)
            .map_err(broken("replies are as the log says"))?;
        linearizability::check(&world.workload.history).map_err(broken("registers are linearizable"))?;
        Ok(())
    });
    (world.judge.coverage, outcome)
}

/// So many seeds have every rare event.
const FULL_SEEDS: u64 = 128;

fn seeds() -> Seeds {
    Seeds::first(sized(24, FULL_SEEDS))
}

/// One for every eight other seeds.
fn distant_seeds(near: Range<u64>) -> impl Iterator<Item = u64> {
    (near.start / 8..near.end / 8).map(|seed| DISTANT + seed).filter(|_| !seeds().is_replay())
}

/// Runs the seeds, and returns the sum of what happened.
fn simulate(chosen: impl Iterator<Item = u64>) -> Coverage {
    let (trace, mut sum) = (std::env::var_os("LOGGOS_PAXOS_TRACE").is_some(), Coverage::default());
    seeds().run(chosen, |seed| {
        let (coverage, outcome) = run(seed, trace);
        outcome.unwrap_or_else(|broken| panic!("{}: {}", broken.rule, broken.detail));
        coverage.report();
        sum.add(&coverage);
    });
    eprintln!("{sum}");
    sum
}

#[test]
fn every_invariant_holds_and_the_ensemble_is_live() {
    simulate(seeds().slice(SLICE).chain(distant_seeds(seeds().slice(SLICE))));
}

/// The seeds after the slice, for two tests that run side by side.
fn halves() -> [Range<u64>; 2] {
    let Range { start, end } = seeds().after_slice(SLICE);
    [start..start.midpoint(end), start.midpoint(end)..end]
}

#[test]
fn every_invariant_holds_with_many_seeds() {
    let [first, _] = halves();
    simulate(first);
}

#[test]
fn every_invariant_holds_and_every_fault_occurs_with_many_seeds() {
    let [_, second] = halves();
    let missing = simulate(second).missing();
    let is_full_size = seeds().has_defaults() && seeds().all().end >= FULL_SEEDS;
    assert!(missing.is_empty() || !is_full_size, "never happened: {missing:?}");
}

#[test]
fn every_invariant_holds_between_distant_servers_with_many_seeds() {
    simulate(distant_seeds(seeds().after_slice(SLICE)));
}

#[test]
fn every_invariant_holds_on_narrow_links_with_many_seeds() {
    simulate(distant_seeds(seeds().after_slice(SLICE)).step_by(4).map(|seed| seed - DISTANT + NARROW));
}

mod system_tests {
    use super::*;

    #[test]
    fn seeds_that_have_found_bugs() {
        simulate(KEPT.iter().copied().filter(|_| !seeds().is_replay()));
    }

    /// A pinned or printed seed is worthless if the order of a hash map or a real clock changes its run.
    #[test]
    fn a_seed_always_gives_the_same_run() {
        assert_eq!(run(0, false).0.to_string(), run(0, false).0.to_string());
    }
}
