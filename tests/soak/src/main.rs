//! The runner of `make soak` and `make chaos`. It shares a time budget among tests, and gives each turn fresh
//! seeds. docs/internals/testing.md has its variables.
//!
//! | file | job |
//! |---|---|
//! | `catalog` | the tests, and their shares of the time |
//! | `options` | the variables of `make` |
//! | `build` | their binaries, from Cargo |
//! | `turn` | one process of one test |
//! | `tally` | whose turn is next, and the report |

mod build;
mod catalog;
mod options;
mod tally;
mod turn;

use std::hash::{BuildHasher, RandomState};
use std::io;
use std::process::ExitCode;
use std::sync::Mutex;
use std::time::Instant;

use loggos_seeds::{FRESH_SEEDS, kept};
// Named only for the features that it selects.
#[cfg(test)]
use loggos_shared_build as _;

use build::Executable;
use catalog::{Entry, Kind};
use options::Options;
use tally::Tally;
use turn::Failure;

/// So many of a failure's last lines are printed.
const LINES_SHOWN: usize = 30;

fn main() -> ExitCode {
    // For `make every-chaos`.
    if std::env::args().nth(1).as_deref() == Some("chaos-names") {
        catalog::CHAOS.iter().for_each(|entry| println!("{}", entry.name));
        return ExitCode::SUCCESS;
    }

    match Options::from_env().and_then(|options| run(&options)) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("soak: {error}");
            ExitCode::from(2)
        }
    }
}

fn fresh_seed() -> u64 {
    FRESH_SEEDS.start + RandomState::new().hash_one(()) % (FRESH_SEEDS.end - FRESH_SEEDS.start)
}

/// Returns whether all seeds have passed.
fn run(options: &Options) -> io::Result<bool> {
    let executables = build::all(&options.entries, &options.profile)?;
    if let Some(seed) = options.seed {
        return turn::replay(options.entries[0], &executables[0], seed);
    }

    println!("{}: {:.0?} with JOBS={}", options.target, options.budget, options.jobs);
    let began = Instant::now();
    let tally = Mutex::new(Tally::new(&options.entries, fresh_seed));
    std::thread::scope(|scope| {
        let work = || take_turns(options, &executables, &tally, began + options.budget);
        let workers: Vec<_> = (0..options.jobs).map(|_| scope.spawn(work)).collect();
        workers.into_iter().try_for_each(|worker| worker.join().expect("no worker panics"))
    })?;

    let tally = tally.into_inner().expect("no worker panics");
    println!("{tally}");
    for (entry, seed) in tally.failures() {
        println!("FAILED: {}", options.replay_command(entry, seed));
    }
    let failed = tally.failures().count();
    println!(
        "{}: {} and {failed} failed in {:.0?}",
        options.target,
        tally.describe_passed(),
        began.elapsed()
    );
    Ok(failed == 0 && tally.passed() > 0)
}

fn take_turns(
    options: &Options,
    executables: &[Executable],
    tally: &Mutex<Tally>,
    deadline: Instant,
) -> io::Result<()> {
    let tally = || tally.lock().expect("no worker panics");
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        let Some(index) = tally().begin_turn(left) else { return Ok(()) };
        let entry = options.entries[index];

        let outcome = turn::take(entry, &executables[index], fresh_seed(), deadline)?;

        // The lock also keeps the lines of two failures apart.
        let mut tally = tally();
        tally.end_turn(index, &outcome);
        if let Some(failure) = &outcome.failure {
            report_failure(options, entry, failure, &outcome.progress.output)?;
        }
    }
}

fn report_failure(options: &Options, entry: &Entry, failure: &Failure, output: &[String]) -> io::Result<()> {
    println!("\n{} {}:", entry.name, if failure.is_hang { "hangs" } else { "fails" });
    for line in &output[output.len().saturating_sub(LINES_SHOWN)..] {
        println!("  {line}");
    }
    println!("its output is in {}", failure.log.display());

    if entry.kind == Kind::Simulation {
        kept::add(entry.test, failure.seed)?;
        println!("its seed is now in {}; commit that with the fix", kept::PATH);
    }
    println!("replay with: {}", options.replay_command(entry, failure.seed));
    Ok(())
}
