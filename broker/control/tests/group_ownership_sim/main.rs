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
//!
//! `LOGGOS_OWNERSHIP_SEEDS` sets the number of seeds, and `LOGGOS_OWNERSHIP_SEED` replays one.

mod member;
mod registry;
mod scheduler;
mod world;

use std::collections::BTreeSet;

use loggos_protocol::kafka::ErrorCode;
use world::{Faults, History};

fn runs(faults: Faults) -> impl Iterator<Item = (u64, History)> {
    let variable = |name| std::env::var(name).ok()?.parse().ok();
    let all = 0..variable("LOGGOS_OWNERSHIP_SEEDS").unwrap_or(16);
    variable("LOGGOS_OWNERSHIP_SEED").map_or(all, |seed| seed..seed + 1).map(move |seed| {
        let history = world::run(seed, faults);
        assert!(history.violations.is_empty(), "LOGGOS_OWNERSHIP_SEED={seed}: {:?}", history.violations);
        (seed, history)
    })
}

#[test]
fn commits_that_race_with_rebalances_cause_no_other_errors() {
    let ordinary =
        [ErrorCode::ILLEGAL_GENERATION, ErrorCode::REBALANCE_IN_PROGRESS].map(ErrorCode::raw).into();
    let mut crossings = 0;
    for (seed, history) in runs(Faults::None) {
        assert!(history.errors.is_subset(&ordinary), "LOGGOS_OWNERSHIP_SEED={seed}: {:?}", history.errors);
        assert!(
            history.commits > 20 && history.generations.len() > 5,
            "LOGGOS_OWNERSHIP_SEED={seed}: stalled"
        );
        crossings += history.fenced_writes;
    }
    assert!(crossings > 0, "no commit crossed a rebalance");
}

#[test]
fn rival_brokers_and_lost_responses_lose_no_commit_and_repeat_no_generation() {
    let (mut errors, mut commits) = (BTreeSet::new(), 0);
    for (_, history) in runs(Faults::All) {
        errors.extend(history.errors);
        commits += history.commits;
    }
    assert!(
        commits > 0 && errors.contains(&ErrorCode::NOT_COORDINATOR.raw()),
        "{commits} commits, {errors:?}"
    );
}
