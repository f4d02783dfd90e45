//! When each pattern's directories were last seen in full. An archive that no log knows is read only if it is
//! from after that time. Pure.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// Each pattern with a time of day in nanoseconds.
pub type Cutoffs = BTreeMap<String, u64>;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Scan {
    /// No cutoff lies before this, or one run with a slow clock would ship a directory's history.
    first: u64,
    last: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Scans {
    /// The patterns of earlier runs stay, so that a run with a mistyped one hides nothing.
    scans: BTreeMap<String, Scan>,
    /// The patterns that this run has added, until their first scan.
    #[serde(skip)]
    new: BTreeSet<String>,
}

impl Scans {
    /// Adds a pattern with the time of the last run, unless it is known. An idle run leaves a scan, but no
    /// checkpoint.
    pub fn add(&mut self, pattern: &str, last_checkpoint: u64) {
        if !self.scans.contains_key(pattern) {
            let last_run = self.scans.values().map(|scan| scan.last).fold(last_checkpoint, u64::max);
            self.scans.insert(pattern.to_owned(), Scan { first: last_run, last: last_run });
            self.new.insert(pattern.to_owned());
        }
    }

    /// Whether a pattern was added, and has had no scan.
    pub fn has_new(&self) -> bool {
        !self.new.is_empty()
    }

    /// Notes a scan at `time`. It counts for the new patterns, and for those that have found their files: the
    /// directory of another one may only be unmounted.
    pub fn advance<'a>(&mut self, time: u64, found: impl Iterator<Item = &'a str>) {
        let mut patterns = std::mem::take(&mut self.new);
        patterns.extend(found.map(str::to_owned));
        for (pattern, scan) in &mut self.scans {
            if patterns.contains(pattern) {
                scan.last = time.max(scan.first);
            }
        }
    }

    pub fn cutoffs(&self) -> Cutoffs {
        self.scans.iter().map(|(pattern, scan)| (pattern.clone(), scan.last)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cutoff_moves_only_with_a_match_and_never_before_the_first_run() {
        let mut scans = Scans::default();
        scans.add("a", 10);
        scans.add("b", 10);
        for (time, found, expected) in [(20, "a", [20, 20]), (30, "a", [30, 20]), (5, "b", [30, 10])] {
            scans.advance(time, [found].into_iter());
            assert_eq!(Vec::from_iter(scans.cutoffs().into_values()), expected);
        }
    }
}
