//! Members rebalance and commit at two brokers, whose ownership tables, committers and registry access are
//! the production code. A seed decides the order in which requests, registry operations and their responses
//! take effect. No time passes.
//!
//! | file | job |
//! |---|---|
//! | `scheduler` | the tasks, and their order |
//! | `registry` | a tree of nodes, and sessions that may lose responses |
//! | `world` | the brokers, the faults and the invariants |
//! | `member` | the clients |
//! | `flood` | new groups of several shapes at the default limit of offsets, across restarts |
//! | `large_member` | a crash at every write of a member that takes several nodes |
//!
//! `LOGGOS_SEEDS` sets the number of seeds, and `LOGGOS_SEED` replays one.

mod flood;
mod large_member;
mod member;
mod registry;
mod scheduler;
mod world;

use std::collections::BTreeSet;

use loggos_protocol::kafka::ErrorCode;
use loggos_seeds::Seeds;
use world::{Faults, History};

fn runs(faults: Faults, check: impl Fn(&History)) -> Vec<History> {
    let seeds = Seeds::first(16);
    seeds.run(seeds.all(), |seed| {
        let history = world::run(seed, faults);
        assert!(history.violations.is_empty(), "{:?}", history.violations);
        check(&history);
        history
    })
}

#[test]
fn commits_that_race_with_rebalances_cause_no_other_errors() {
    let ordinary =
        [ErrorCode::ILLEGAL_GENERATION, ErrorCode::REBALANCE_IN_PROGRESS].map(ErrorCode::raw).into();
    let histories = runs(Faults::None, |history| {
        assert!(history.errors.is_subset(&ordinary), "{:?}", history.errors);
        assert!(history.commits > 20 && history.generations.len() > 5, "stalled");
    });
    assert!(histories.iter().any(|history| history.fenced_writes > 0), "no commit crossed a rebalance");
}

#[test]
fn rival_brokers_and_lost_responses_lose_no_commit_and_repeat_no_generation() {
    let (mut errors, mut commits) = (BTreeSet::new(), 0);
    for history in runs(Faults::All, |_| {}) {
        errors.extend(history.errors);
        commits += history.commits;
    }
    assert!(
        commits > 0 && errors.contains(&ErrorCode::NOT_COORDINATOR.raw()),
        "{commits} commits, {errors:?}"
    );
}

/// A printed seed is worthless if the order of a hash map or a real clock changes its run.
#[test]
fn a_seed_always_gives_the_same_run() {
    let run = |seed| {
        let History { commits, fenced_writes, generations, errors, .. } = world::run(seed, Faults::All);
        (commits, fenced_writes, generations, errors)
    };
    (0..4).for_each(|seed| assert_eq!(run(seed), run(seed), "seed {seed}"));
}
