//! The same random operations on a server of ours and on a real ZooKeeper: results, stats, errors, events and
//! their order must be equal, but for what docs/reference/zookeeper-compatibility.md lists as deliberate.
//!
//! `LOGGOS_DIFFERENTIAL_SEEDS=N` runs N seeds, or a range `A..B`;
//! `LOGGOS_DIFFERENTIAL_SEED=S` runs that one alone, and prints every step. Skipped where there is no Java or
//! no ZooKeeper.

mod operations;
mod world;

use loggos_harness::zookeeper::{SUPER_DIGEST, ZooKeeper};
use loggos_seeds::{Seeds, sized};
use operations::{Operations, Step};
use world::World;

use crate::support::Server;

/// Steps of one run.
const STEPS: usize = 60;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_operations_give_what_a_real_zookeeper_gives() {
    let Some(zookeeper) = ZooKeeper::start_pinned() else { return };
    let ours = Server::start_of_our_own(|options| {
        options.super_digest = Some(SUPER_DIGEST.to_owned());
        options.unused_check = std::time::Duration::from_secs(86_400);
        options.enforce_quota = true;
    })
    .await;
    let seeds = Seeds::from_env("LOGGOS_DIFFERENTIAL_SEED", "LOGGOS_DIFFERENTIAL_SEEDS", sized(20, 60));
    let mut different = Vec::new();
    for seed in seeds.all() {
        if let Err(difference) = run(seed, ours.address(), &zookeeper.address()).await {
            eprintln!("seed {seed}: {difference}\nagain: LOGGOS_DIFFERENTIAL_SEED={seed}");
            different.push(seed);
        }
    }
    assert!(different.is_empty(), "seeds that differ: {different:?}");
}

/// The first step whose results differ between the two servers.
#[derive(Debug, thiserror::Error)]
#[error("{}", report(*number, step, ours, theirs))]
struct Difference {
    number: usize,
    step: Step,
    ours: Vec<String>,
    theirs: Vec<String>,
}

/// One seed on both servers, up to the first difference.
async fn run(seed: u64, ours: &str, zookeeper: &str) -> Result<(), Difference> {
    let mut operations = Operations::new(seed);
    let (mut left, mut right) = (World::begin(ours).await, World::begin(zookeeper).await);
    let result = compare(&mut operations, &mut left, &mut right).await;
    left.end().await;
    right.end().await;
    result
}

#[expect(clippy::print_stderr, reason = "a replayed seed shows each step")]
async fn compare(operations: &mut Operations, left: &mut World, right: &mut World) -> Result<(), Difference> {
    // A single seed prints every step.
    let is_verbose = std::env::var_os("LOGGOS_DIFFERENTIAL_SEED").is_some();
    for number in 0..STEPS {
        let step = if number == 0 { operations.first() } else { operations.next() };
        let (mine, theirs) = (left.step(&step).await, right.step(&step).await);
        if mine != theirs {
            return Err(Difference { number, step, ours: mine, theirs });
        }
        operations.learn(&mine);
        if is_verbose {
            eprintln!("{}", report(number, &step, &mine, &theirs).trim_end());
        }
    }
    Ok(())
}

/// The lines that differ, and the step that made them.
fn report(number: usize, step: &Step, mine: &[String], theirs: &[String]) -> String {
    let mut text = format!("step {number}: {step:?}\n");
    for at in 0..mine.len().max(theirs.len()) {
        let (mine, theirs) = (mine.get(at), theirs.get(at));
        if mine == theirs {
            text += &format!("   both: {}\n", mine.map_or("", String::as_str));
        } else {
            let shown = |line: Option<&String>| line.map_or("(nothing)", String::as_str).to_owned();
            text += &format!("   ours: {}\n zookee: {}\n", shown(mine), shown(theirs));
        }
    }
    text
}
