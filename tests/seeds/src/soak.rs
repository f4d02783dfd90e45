//! A simulation's side of `make soak`: for one turn it runs the runner's seeds, and reports on stderr.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

/// The first seed of a turn.
pub const FIRST_SEED_VARIABLE: &str = "LOGGOS_SOAK_FROM";
/// After so many milliseconds a turn begins no further seed.
pub const TURN_MS_VARIABLE: &str = "LOGGOS_SOAK_MS";

const BEGAN: &str = "soak: began ";
const PASSED: &str = "soak: passed";
const REACHED: &str = "soak: reached ";

static FIRST_SEED: LazyLock<Option<u64>> = LazyLock::new(|| crate::number(FIRST_SEED_VARIABLE));

/// Tells the runner how often a fault or a rare branch was reached. A count of 0 lists it all the same.
pub fn reached(name: impl Display, count: u64) {
    if FIRST_SEED.is_some() {
        let line = format!("{REACHED}{count} {name}\n");
        eprint!("{line}");
    }
}

/// Under the runner, takes a turn and ends the process: the rest of a test is about its own seeds.
pub(crate) fn take_turn_if_asked(simulate: &mut dyn FnMut(u64)) {
    let Some(first) = *FIRST_SEED else { return };
    let deadline = Instant::now() + Duration::from_millis(crate::number(TURN_MS_VARIABLE).unwrap_or(0));

    for seed in first.. {
        // Announced first, so that an abort or a hang has a seed too.
        eprintln!("{BEGAN}{seed}");
        simulate(seed);
        eprintln!("{PASSED}");

        if Instant::now() >= deadline {
            std::process::exit(0);
        }
    }
}

/// What a turn has reported.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Progress {
    pub passed: u64,
    /// The seed that began and did not pass.
    pub unfinished: Option<u64>,
    pub reached: BTreeMap<String, u64>,
    /// The other output since the last seed began.
    pub output: Vec<String>,
}

impl Progress {
    pub fn parse(output: &str) -> Self {
        let mut progress = Self::default();
        for line in output.lines() {
            // The harness may have left the test's name at the start of the line.
            let after = |mark: &str| Some(line.split_once(mark)?.1);

            if let Some(seed) = after(BEGAN) {
                progress.unfinished = seed.parse().ok();
                progress.output.clear();
            } else if after(PASSED).is_some() {
                progress.unfinished = None;
                progress.passed += 1;
            } else if let Some((count, name)) = after(REACHED).and_then(|rest| rest.split_once(' ')) {
                *progress.reached.entry(name.to_owned()).or_default() += count.parse().unwrap_or(0);
            } else {
                progress.output.push(line.to_owned());
            }
        }
        progress
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_belongs_to_the_last_seed_that_began() {
        let output = format!("test a ... {BEGAN}7\nfine\n{REACHED}2 power cut\n{PASSED}\n{BEGAN}8\npanicked");
        let reached = [("power cut".to_owned(), 2)].into();
        let expected = Progress { passed: 1, unfinished: Some(8), reached, output: vec!["panicked".into()] };
        assert_eq!(Progress::parse(&output), expected);
    }
}
