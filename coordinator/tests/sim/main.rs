//! The ensemble in virtual time: whole ensembles of engines with real state machines, simulated disks, links
//! and clocks, and clients; everything fails at its own rate, every rule is looked at after every step, and
//! at the end the ensemble must live.
//!
//! | file | job |
//! |---|---|
//! | `plan` | the parameters drawn from a seed: shape, options, rates |
//! | `world` | the queue of events; servers, disks and links |
//! | `server`, `disk`, `clocks`, `network` | one server, its disk, its clocks, the links |
//! | `replica`, `host` | the state machine with its seals; connections, watches, touches, session clocks |
//! | `faults` | fault injection, and the operator |
//! | `workload` | clients and their history |
//! | `facts`, `judge`, `invariants/`, `violation` | the global view, its checker, the rules and their errors |
//! | `history`, `reference`, `linearizability` | the clients' history: against the log, and as a black box |
//! | `liveness/` | conditions to be reached once the faults end |
//! | `coverage` | how often what happened |
//! | `mutants` | deliberate bugs, and which rule finds each |
//!
//! One seed is one run: `LOGGOS_PAXOS_SEED=n` replays it, `LOGGOS_PAXOS_TRACE=1` prints every step of it,
//! `LOGGOS_PAXOS_SEEDS=n` runs that many.

#![allow(clippy::print_stderr, reason = "failures and traces are printed")]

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
mod mutants;
mod network;
mod plan;
mod reference;
mod replica;
mod server;
mod violation;
mod workload;
mod world;

use std::panic::AssertUnwindSafe;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use loggos_coordinator::paxos::mutation::Mutations;
use rand::SeedableRng;
use rand::rngs::SmallRng;

use coverage::Coverage;
use invariants::Broken;
use plan::Plan;
use world::World;

/// Seeds of the slice that every change runs.
const SLICE: u64 = 128;
/// From this seed on, round trips are 80, 150 or 300 ms. The last outlasts a lease.
const DISTANT: u64 = 1 << 32;
/// Threads that share the seeds.
const THREADS: usize = 2;
/// Seeds that once found a bug. They always run.
const KEPT: &[u64] = &[
    67, 81, 169, 324, 463, 513, 800, 1028, 1133, 2226, 2418, 2648, 4377, 4703, 7182, 9457, 10725, 12230,
    13098, 14476,
];

/// A panic is a broken rule as well.
fn catching(world: &mut World, run: fn(&mut World) -> Result<(), Broken>) -> Result<(), Broken> {
    std::panic::catch_unwind(AssertUnwindSafe(|| run(world)))
        .unwrap_or_else(|_| Err(Broken { rule: "nothing panics", detail: "see above".to_owned() }))
}

/// Runs one seed to its end.
fn run(seed: u64, trace: bool) -> (Coverage, Result<(), Broken>) {
    let mut plan = Plan::draw(&mut SmallRng::seed_from_u64(seed), Mutations::NONE);
    if seed >= DISTANT {
        plan.conditions.distance = [40_000, 75_000, 150_000][seed as usize % 3];
        // Elections take longer, and something must happen between them.
        (plan.gap, plan.duration) = (plan.gap * 3, plan.duration * 2);
    }
    let mut world = World::new(plan, seed, trace);
    world.judge.say(|| format!("{:?}", world.plan));
    let outcome = catching(&mut world, |world| {
        world.run_until(world.plan.duration)?;
        world.check_liveness()?;
        let broken = |rule| move |violation| Broken::new(rule, &violation);
        history::check(&world.judge.facts, &world.workload.history)
            .map_err(broken("replies are as the log says"))?;
        let trusted = world.judge.facts.reads_trusted();
        linearizability::check(&world.workload.history, trusted)
            .map_err(broken("registers are linearizable"))?;
        Ok(())
    });
    (world.judge.coverage, outcome)
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|text| text.parse().ok())
}

/// Runs many seeds on a few threads; the sum of what happened, and the failures.
fn run_all(seeds: &[u64], trace: bool) -> (Coverage, Vec<(u64, Broken)>) {
    let next = AtomicU64::new(0);
    let sum = Mutex::new((Coverage::default(), Vec::new()));
    std::thread::scope(|scope| {
        for _ in 0..THREADS.min(seeds.len()) {
            scope.spawn(|| {
                while let Some(seed) = seeds.get(next.fetch_add(1, Ordering::Relaxed) as usize) {
                    let (coverage, outcome) = run(*seed, trace);
                    let mut sum = sum.lock().expect("no thread panics with it");
                    sum.0.add(&coverage);
                    if let Err(broken) = outcome {
                        eprintln!("seed {seed}: {}: {}", broken.rule, broken.detail);
                        eprintln!(
                            "replay: LOGGOS_PAXOS_SEED={seed} cargo test -p loggos-coordinator --test sim"
                        );
                        sum.1.push((*seed, broken));
                    }
                }
            });
        }
    });
    sum.into_inner().expect("no thread panics with it")
}

#[test]
fn every_invariant_holds_and_the_ensemble_is_live() {
    let one = number("LOGGOS_PAXOS_SEED");
    let seeds: Vec<u64> = match one {
        Some(seed) => vec![seed],
        None => {
            let count = number("LOGGOS_PAXOS_SEEDS").unwrap_or(SLICE);
            KEPT.iter().copied().chain(0..count).chain(DISTANT..DISTANT + count / 8).collect()
        }
    };
    let trace = std::env::var_os("LOGGOS_PAXOS_TRACE").is_some();
    let (coverage, failures) = run_all(&seeds, trace);
    eprintln!("{} seeds\n{coverage}", seeds.len());
    assert!(
        failures.is_empty(),
        "failing seeds: {:?}",
        failures.iter().map(|(s, b)| (s, b.rule)).collect::<Vec<_>>()
    );
    if one.is_none() {
        assert!(coverage.missing().is_empty(), "never happened: {:?}", coverage.missing());
    }
}
