//! The seeds of simulations and of generated test data: which ones run, and how a failure is replayed.

pub mod kept;
pub mod soak;

use std::fmt::Debug;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};

pub use soak::reached;

/// The seeds that a soak draws from. A simulation may give lower seeds a fixed meaning, so that pinned ones
/// keep their course when these get a new fault or config.
pub const FRESH_SEEDS: Range<u64> = 1_000_000_000_000..9_000_000_000_000;
/// The one seed that a simulation replays.
pub const REPLAY_VARIABLE: &str = "LOGGOS_SEED";

/// The seeds of one simulation.
#[derive(Clone, Debug)]
pub struct Seeds {
    replay_variable: &'static str,
    range: Range<u64>,
    default_count: u64,
    is_replay: bool,
}

impl Seeds {
    /// The first `count` seeds, unless `LOGGOS_SEED` or `LOGGOS_SEEDS` chooses others.
    pub fn first(count: u64) -> Self {
        Self::from_env(REPLAY_VARIABLE, "LOGGOS_SEEDS", count)
    }

    /// The one seed in `replay_variable`; or the count or range `A..B` in `count_variable`; or the first
    /// `default_count` seeds.
    pub fn from_env(replay_variable: &'static str, count_variable: &str, default_count: u64) -> Self {
        let replayed = number(replay_variable);
        let range = match (replayed, std::env::var(count_variable)) {
            (Some(seed), _) => seed..seed + 1,
            (None, Ok(text)) => parse_range(&text).unwrap_or_else(|| panic!("{count_variable}={text}")),
            (None, Err(_)) => 0..default_count,
        };
        Self { replay_variable, range, default_count, is_replay: replayed.is_some() }
    }

    pub fn all(&self) -> Range<u64> {
        self.range.clone()
    }

    /// The first `count` seeds, for `make test`.
    pub fn slice(&self, count: u64) -> Range<u64> {
        self.range.start..self.range.end.min(self.range.start + count)
    }

    /// The other seeds, for a test with `many_seeds` in its name.
    pub fn after_slice(&self, count: u64) -> Range<u64> {
        self.slice(count).end..self.range.end
    }

    pub const fn is_replay(&self) -> bool {
        self.is_replay
    }

    /// Whether all default seeds run, so that each rare event must occur.
    pub const fn has_defaults(&self) -> bool {
        !self.is_replay && self.range.start == 0 && self.range.end >= self.default_count
    }

    /// Simulates each seed and the test's [`kept`] ones, and then fails if any has panicked. In a [`soak`] it
    /// simulates the runner's seeds instead, and doesn't return.
    #[track_caller]
    pub fn run<T>(&self, seeds: impl IntoIterator<Item = u64>, mut simulate: impl FnMut(u64) -> T) -> Vec<T> {
        soak::take_turn_if_asked(&mut |seed| drop(simulate(seed)));

        let kept = if self.is_replay { Vec::new() } else { kept::of_current_test() };
        let (mut results, mut failed) = (Vec::new(), Vec::new());
        for seed in seeds.into_iter().chain(kept) {
            match catch_unwind(AssertUnwindSafe(|| simulate(seed))) {
                Ok(result) => results.push(result),
                Err(_) => {
                    eprintln!("replay with {}={seed}", self.replay_variable);
                    failed.push(seed);
                }
            }
        }
        assert!(failed.is_empty(), "failed with {} in {failed:?}", self.replay_variable);
        results
    }
}

fn parse_range(text: &str) -> Option<Range<u64>> {
    let (start, end) = text.split_once("..").unwrap_or(("0", text));
    Some(start.parse().ok()?..end.parse().ok()?)
}

/// Asserts that each planted bug breaks its invariant with its pinned seed. If it doesn't, the failure names
/// the first of `candidates(pinned seed)` that does.
#[track_caller]
pub fn assert_bugs_are_caught<B: Copy + Debug, I: Copy + Debug, C: Iterator<Item = u64>>(
    bugs: &[(B, I, u64)],
    candidates: impl Fn(u64) -> C,
    breaks: impl Fn(B, I, u64) -> bool,
) {
    let mut missed = Vec::new();
    for &(bug, invariant, pinned) in bugs {
        let is_caught = |seed: &u64| catch_unwind(AssertUnwindSafe(|| breaks(bug, invariant, *seed)));
        if !is_caught(&pinned).unwrap_or(false) {
            let found = candidates(pinned).find(|seed| is_caught(seed).unwrap_or(false));
            let advice = found.map_or("nor with another".to_owned(), |seed| format!("pin seed {seed}"));
            missed.push(format!("{bug:?} doesn't break {invariant:?} with seed {pinned}; {advice}"));
        }
    }
    assert!(missed.is_empty(), "{}", missed.join("\n"));
}

/// The seed of the property tests, which `.cargo/config.toml` fixes and the environment may override.
pub fn base_seed() -> u64 {
    number("PROPTEST_RNG_SEED").unwrap_or(1)
}

/// A seed for generated data, derived from [`base_seed`]. Generators that must differ name different streams.
pub fn data_seed(stream: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    (base_seed(), stream).hash(&mut hasher);
    hasher.finish()
}

/// The size of a costly test: small in the gate, and full in `make full-size`. Both must reach every
/// assertion.
pub fn sized<T>(gate: T, full: T) -> T {
    match std::env::var("LOGGOS_FULL_SIZE").as_deref() {
        Ok("true") => full,
        Ok("false") | Err(_) => gate,
        Ok(text) => panic!("LOGGOS_FULL_SIZE={text} is neither true nor false"),
    }
}

/// The number in an environment variable. A typing error fails the test, rather than running the default.
pub fn number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable}={text} is not a number")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seeds(text: &str) -> Seeds {
        let range = parse_range(text).unwrap();
        Seeds { replay_variable: "SEED", range, default_count: 20, is_replay: false }
    }

    #[test]
    fn the_slice_and_the_rest_add_up() {
        for (text, has_defaults) in [("0", false), ("3", false), ("20", true), ("5..50", false)] {
            let seeds = seeds(text);
            assert!(seeds.slice(8).chain(seeds.after_slice(8)).eq(seeds.all()), "{text}");
            assert_eq!(seeds.has_defaults(), has_defaults, "{text}");
        }
    }

    #[test]
    #[should_panic = "failed with SEED in [1, 3]"]
    fn a_failure_names_every_failed_seed() {
        seeds("4").run(0..4, |seed| assert_eq!(seed % 2, 0));
    }

    #[test]
    #[should_panic = "'b' doesn't break 'i' with seed 0; pin seed 2"]
    fn another_panic_catches_no_bug() {
        assert_bugs_are_caught(&[('b', 'i', 0)], |_| 0..9, |_, _, seed| 4 / seed == 2);
    }
}
