//! Shares the time among the entries, and adds up what they report. Pure.
//!
//! Real servers get three quarters of the time, however many other entries there are and however long their
//! turns take. Within each of the two parts, the weights decide.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use crate::catalog::{Entry, Kind};
use crate::turn::Outcome;

/// Real servers get so many times the time of all other entries.
const SERVER_TIME_FACTOR: u32 = 3;

pub struct Tally(Vec<Row>);

struct Row {
    entry: &'static Entry,
    /// A random part of a turn, so that budgets too short for all entries leave out other ones each time.
    handicap: Duration,
    /// The time of its turns, of which running ones count as planned.
    charged: Duration,
    cpu_time: Duration,
    passed: u64,
    failed: Vec<u64>,
    reached: BTreeMap<String, u64>,
}

impl Row {
    fn may_begin(&self, left: Duration) -> bool {
        let fits = match self.entry.kind {
            Kind::Round { .. } => self.entry.kind.turn() <= left,
            Kind::Simulation | Kind::Properties => !left.is_zero(),
        };
        // More seeds would mostly find the same bug again.
        fits && self.failed.is_empty()
    }
}

impl Tally {
    pub fn new(entries: &[&'static Entry], random: fn() -> u64) -> Self {
        let row = |&entry: &&'static Entry| Row {
            entry,
            handicap: entry.kind.turn() * (random() % 1000) as u32 / 1000,
            charged: Duration::ZERO,
            cpu_time: Duration::ZERO,
            passed: 0,
            failed: Vec::new(),
            reached: BTreeMap::new(),
        };
        Self(entries.iter().map(row).collect())
    }

    /// The index of the entry that is furthest behind its share, if any fits into the time that is `left`.
    pub fn begin_turn(&mut self, left: Duration) -> Option<usize> {
        let servers_are_due = self.charged(true) <= self.charged(false) * SERVER_TIME_FACTOR;
        let rank = |row: &Row| {
            let must_wait = row.entry.has_real_servers() != servers_are_due;
            (must_wait, (row.handicap + row.charged) / row.entry.weight)
        };

        let candidates = self.0.iter_mut().enumerate().filter(|(_, row)| row.may_begin(left));
        let (index, row) = candidates.min_by_key(|(_, row)| rank(row))?;
        row.charged += row.entry.kind.turn();
        Some(index)
    }

    /// The time of the entries with real servers, or of those without.
    fn charged(&self, has_real_servers: bool) -> Duration {
        let rows = self.0.iter().filter(|row| row.entry.has_real_servers() == has_real_servers);
        rows.map(|row| row.charged).sum()
    }

    pub fn end_turn(&mut self, index: usize, outcome: &Outcome) {
        let row = &mut self.0[index];
        row.charged = row.charged - row.entry.kind.turn() + outcome.elapsed;
        row.cpu_time += outcome.cpu_time;
        row.passed += outcome.progress.passed;
        row.failed.extend(outcome.failure.as_ref().map(|failure| failure.seed));
        for (name, count) in &outcome.progress.reached {
            *row.reached.entry(name.clone()).or_default() += count;
        }
    }

    pub fn passed(&self) -> u64 {
        self.0.iter().map(|row| row.passed).sum()
    }

    /// The passed seeds, and those of real servers among them if any were to run.
    pub fn describe_passed(&self) -> String {
        let servers = self.0.iter().filter(|row| row.entry.has_real_servers());
        match servers.map(|row| row.passed).reduce(|sum, passed| sum + passed) {
            Some(on_servers) => format!("{} seeds passed ({on_servers} on real servers)", self.passed()),
            None => format!("{} seeds passed", self.passed()),
        }
    }

    pub fn failures(&self) -> impl Iterator<Item = (&'static Entry, u64)> {
        self.0.iter().flat_map(|row| row.failed.iter().map(|seed| (row.entry, *seed)))
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for row in self.0.iter().filter(|row| !row.reached.is_empty()) {
            writeln!(f, "\n{} reached, rarest first:", row.entry.name)?;
            let mut counts: Vec<_> = row.reached.iter().map(|(name, count)| (count, name)).collect();
            counts.sort();
            for line in counts.chunks(3) {
                let cells: Vec<_> =
                    line.iter().map(|(count, name)| format!("{count:>9} {name:<32}")).collect();
                writeln!(f, "{}", cells.concat().trim_end())?;
            }
        }

        writeln!(f, "\n{:<24}{:>10}{:>10}{:>18}", "", "seeds", "CPU s", "seeds per CPU s")?;
        for row in &self.0 {
            let seconds = row.cpu_time.as_secs_f64();
            let rate = if seconds > 0.0 { row.passed as f64 / seconds } else { 0.0 };
            writeln!(f, "{:<24}{:>10}{seconds:>10.1}{rate:>18.2}", row.entry.name, row.passed)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod system_tests {
    use super::*;
    use crate::catalog::{CHAOS, SOAK};
    use crate::turn::Failure;

    /// Takes turns of 1 to 9 s, with one seed each, until `budget` seconds are spent. Returns each entry's.
    fn spend(tally: &mut Tally, budget: u32) -> Vec<u32> {
        let mut seconds = vec![0; tally.0.len()];
        while seconds.iter().sum::<u32>() < budget {
            let index = tally.begin_turn(Duration::MAX).unwrap();
            let took = 9 - index as u32 % 9;
            let mut outcome = Outcome { elapsed: Duration::from_secs(took.into()), ..Outcome::default() };
            outcome.progress.passed = 1;
            tally.end_turn(index, &outcome);
            seconds[index] += took;
        }
        seconds
    }

    #[test]
    fn real_servers_get_three_quarters_of_a_short_or_a_long_soak() {
        for budget in [600, 2_400, 20_000] {
            let seconds = spend(&mut Tally::new(&Vec::from_iter(SOAK), || 500), budget);
            let of_servers = SOAK.iter().zip(seconds).filter(|(entry, _)| entry.name.starts_with("servers"));
            let of_servers: u32 = of_servers.map(|(_, seconds)| seconds).sum();
            assert!((of_servers * 100 / budget).abs_diff(75) <= 2, "{of_servers} of {budget} s");
        }
    }

    #[test]
    fn each_part_is_shared_by_weight_however_long_the_turns_are() {
        let seconds = spend(&mut Tally::new(&Vec::from_iter(SOAK), || 0), 200_000);
        for has_real_servers in [true, false] {
            let part =
                SOAK.iter().zip(&seconds).filter(|(entry, _)| entry.has_real_servers() == has_real_servers);
            let per_weight = Vec::from_iter(part.map(|(entry, seconds)| seconds / entry.weight));
            assert!(per_weight.iter().all(|one| one.abs_diff(per_weight[0]) <= 9), "{per_weight:?}");
        }
    }

    #[test]
    fn the_seeds_of_real_servers_are_named_if_any_were_to_run() {
        let named = |name: &str| SOAK.iter().find(|entry| entry.name == name).expect("an entry");
        let servers = named("servers");
        let cluster = named("cluster");
        for (entries, expected) in [
            (&[servers, cluster][..], "4 seeds passed (3 on real servers)"),
            (&[servers], "4 seeds passed (4 on real servers)"),
            (&[cluster], "4 seeds passed"),
        ] {
            let mut tally = Tally::new(entries, || 0);
            spend(&mut tally, 35);
            assert_eq!(tally.describe_passed(), expected);
        }
    }

    #[test]
    fn no_round_begins_without_time_to_end_or_after_a_failure() {
        let mut tally = Tally::new(&[&CHAOS[0]], || 0);
        assert_eq!(tally.begin_turn(CHAOS[0].kind.turn() / 2), None);
        assert_eq!(tally.begin_turn(CHAOS[0].kind.turn()), Some(0));

        let failure = Some(Failure { seed: 7, is_hang: false, log: "log".into() });
        tally.end_turn(0, &Outcome { failure, ..Outcome::default() });
        assert_eq!(tally.begin_turn(Duration::MAX), None);
    }
}
