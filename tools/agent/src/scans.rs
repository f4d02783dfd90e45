//! When each pattern's directories were last seen in full. A rotated file that no log knows is read only if
//! it is from after that time. Pure.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// The last scan of each pattern.
pub type Cutoffs = BTreeMap<String, Scan>;

/// Times of day, in nanoseconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scan {
    /// No cutoff lies before this, or one run with a slow clock would ship a directory's history.
    first: u64,
    last: u64,
    /// The directories that the last scan could not list, each with its own cutoff. They must not hold back
    /// the others, whose archives would be sent again once their logs have forgotten them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    unlisted: BTreeMap<String, u64>,
}

impl Scan {
    pub const fn first_at(time: u64) -> Self {
        Self { first: time, last: time, unlisted: BTreeMap::new() }
    }

    /// The time up to which the archives at `path` have been seen.
    pub fn cutoff(&self, path: &str) -> u64 {
        let above = path.match_indices('/').map(|(at, _)| &path[..=at]);
        above.filter_map(|directory| self.unlisted.get(directory).copied()).min().unwrap_or(self.last)
    }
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
            self.scans.insert(pattern.to_owned(), Scan::first_at(last_run));
            self.new.insert(pattern.to_owned());
        }
    }

    /// Whether a pattern was added, and has had no scan.
    pub fn has_new(&self) -> bool {
        !self.new.is_empty()
    }

    /// Notes a scan at `time`. It counts for the new patterns, and for those that have found their files: the
    /// directory of another one may only be unmounted.
    ///
    /// `found` has each pattern with the directories that it could not list, which end in a slash.
    pub fn advance<'a>(&mut self, time: u64, found: impl Iterator<Item = (&'a str, Vec<String>)>) {
        let mut patterns = BTreeMap::new();
        patterns.extend(std::mem::take(&mut self.new).into_iter().map(|pattern| (pattern, Vec::new())));
        patterns.extend(found.map(|(pattern, unlisted)| (pattern.to_owned(), unlisted)));

        for (pattern, unlisted) in patterns {
            let Some(scan) = self.scans.get_mut(&pattern) else { continue };
            let cutoffs = Vec::from_iter(unlisted.iter().map(|directory| scan.cutoff(directory)));
            scan.unlisted = unlisted.into_iter().zip(cutoffs).collect();
            scan.last = time.max(scan.first);
        }
    }

    pub fn cutoffs(&self) -> Cutoffs {
        self.scans.clone()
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
            scans.advance(time, [(found, Vec::new())].into_iter());
            assert_eq!(Vec::from_iter(scans.cutoffs().values().map(|scan| scan.cutoff("a.gz"))), expected);
        }
    }

    #[test]
    fn a_directory_that_is_not_listed_holds_back_only_its_own_cutoff() {
        let mut scans = Scans::default();
        scans.add("a", 10);
        let steps: [(u64, &[&str], [u64; 3]); 4] = [
            (20, &["/log/b/"], [20, 10, 10]),
            (30, &["/log/b/"], [30, 10, 10]),
            (40, &["/log/b/c/"], [40, 40, 10]),
            (50, &[], [50, 50, 50]),
        ];
        for (time, unlisted, expected) in steps {
            let unlisted = Vec::from_iter(unlisted.iter().map(ToString::to_string));
            scans.advance(time, [("a", unlisted)].into_iter());
            let paths = ["/log/bc/1.gz", "/log/b/1.gz", "/log/b/c/d/1.gz"];
            assert_eq!(paths.map(|path| scans.cutoffs()["a"].cutoff(path)), expected);
        }
    }
}
