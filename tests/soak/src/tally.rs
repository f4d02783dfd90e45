//! Shares the time among the entries by their weights, and adds up what they report. Pure.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use crate::catalog::{Entry, Kind};
use crate::turn::Outcome;

pub struct Tally(Vec<Row>);

struct Row {
    entry: &'static Entry,
    /// The time of its turns, of which running ones count as planned. It starts at a random part of a turn,
    /// so that budgets too short for all entries don't always leave out the same ones.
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
            charged: entry.kind.turn() * (random() % 1000) as u32 / 1000,
            cpu_time: Duration::ZERO,
            passed: 0,
            failed: Vec::new(),
            reached: BTreeMap::new(),
        };
        Self(entries.iter().map(row).collect())
    }

    /// The index of the entry that is furthest behind its share, if any fits into the time that is `left`.
    pub fn begin_turn(&mut self, left: Duration) -> Option<usize> {
        let candidates = self.0.iter_mut().enumerate().filter(|(_, row)| row.may_begin(left));
        let (index, row) = candidates.min_by_key(|(_, row)| row.charged / row.entry.weight)?;
        row.charged += row.entry.kind.turn();
        Some(index)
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

    #[test]
    fn time_is_shared_by_weight_however_long_the_turns_are() {
        let mut tally = Tally::new(&Vec::from_iter(SOAK), || 0);
        let mut seconds = vec![0; SOAK.len()];
        while seconds[0] < 100 * SOAK[0].weight {
            let index = tally.begin_turn(Duration::MAX).unwrap();
            let took = 1 + index as u32 % 5;
            tally.end_turn(
                index,
                &Outcome { elapsed: Duration::from_secs(took.into()), ..Outcome::default() },
            );
            seconds[index] += took;
        }
        assert!(SOAK.iter().zip(seconds).all(|(entry, seconds)| (seconds / entry.weight).abs_diff(100) <= 5));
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
