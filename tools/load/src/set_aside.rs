//! The files that a rewind has taken out of the output, and when each may be deleted. Pure.
//!
//! Nothing holds retention back during a reload, so an old file can become the last copy of its records. It
//! is therefore only renamed at first, and deleted once new files are committed for all its offsets. If
//! retention may have taken one of those offsets first, the file is *stranded*: it stays for the user.
//!
//! The names are the only stored state. A run can't tell which offsets before the log start an earlier run
//! has skipped, so it begins by stranding the files that hold any of them.

use std::collections::BTreeSet;
use std::ops::Range;

use loggos_protocol::ids::Offset;

use crate::manifest::Span;

/// Hides a file from the readers that skip names with `_`, such as Spark and pyarrow.
const PREFIX: &str = "_";
/// Hides a file from the readers that go by extension, such as DuckDB.
const SUFFIX: &str = ".rewound";

/// The name of a visible file after it is set aside. It stays in its directory.
pub fn hidden_name(visible: &str) -> String {
    let (directory, file) = split_directory(visible);
    format!("{directory}{PREFIX}{file}{SUFFIX}")
}

/// The name that a file had before it was set aside; `None` for all other files.
pub fn visible_name(hidden: &str) -> Option<String> {
    let (directory, file) = split_directory(hidden);
    let file = file.strip_circumfix(PREFIX, SUFFIX)?;
    Some(format!("{directory}{file}"))
}

fn split_directory(name: &str) -> (&str, &str) {
    name.split_at(name.rfind('/').map_or(0, |slash| slash + 1))
}

/// The files that are set aside and wait for the reload, with their hidden names.
#[derive(Debug, Default)]
pub struct SetAside(BTreeSet<(Span, String)>);

impl SetAside {
    pub fn insert(&mut self, span: Span, hidden_name: String) {
        self.0.insert((span, hidden_name));
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Takes out the files that hold any of the `expired` offsets, so that they are never deleted.
    pub fn strand(&mut self, expired: Range<Offset>) -> Vec<String> {
        self.take(|span| span.first < expired.end && expired.start < span.next)
    }

    /// Takes out the files that may be deleted, now that the manifest's offset is `committed`.
    pub fn take_reloaded(&mut self, committed: Offset) -> Vec<String> {
        self.take(|span| span.next <= committed)
    }

    fn take(&mut self, is_taken: impl Fn(Span) -> bool) -> Vec<String> {
        let mut names = Vec::new();
        self.0.retain(|(span, name)| {
            if is_taken(*span) {
                names.push(name.clone());
                return false;
            }
            true
        });
        names
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    const END: i64 = 20;

    /// The offsets of the records in each file.
    type Files = BTreeMap<Span, Vec<i64>>;

    /// A model of `drain` and its store. `manifest_tests` has the steps within a commit.
    #[derive(Default)]
    struct World {
        visible: Files,
        hidden: Files,
        next: i64,
        turn: u64,
        log_start: i64,
        /// How far retention advances before each step. The run crashes when none is left.
        steps: Vec<i64>,
    }

    impl World {
        fn step(&mut self) -> Option<()> {
            self.log_start = END.min(self.log_start + self.steps.pop()?);
            Some(())
        }

        fn run(&mut self, rewinds: bool, file_length: i64) -> Option<()> {
            if rewinds {
                self.next = 0;
            }
            for (span, records) in self.visible.clone() {
                if span.next.raw() > self.next {
                    self.step()?;
                    self.hidden.insert(span, records);
                    self.step()?;
                    self.visible.remove(&span);
                }
            }

            let mut waiting = SetAside::default();
            for span in self.hidden.keys() {
                waiting.insert(*span, span.name("raw"));
            }
            waiting.strand(Offset::ZERO..Offset::new(self.log_start));

            loop {
                for name in waiting.take_reloaded(Offset::new(self.next)) {
                    self.step()?;
                    self.hidden.remove(&Span::parse(&name, "raw").expect("a span"));
                }
                if self.next == END {
                    return Some(());
                }
                self.load_file(&mut waiting, END.min(self.next + file_length))?;
            }
        }

        fn load_file(&mut self, waiting: &mut SetAside, next: i64) -> Option<()> {
            let mut records = Vec::new();
            for offset in self.next..next {
                self.step()?;
                if offset < self.log_start {
                    waiting.strand(Offset::new(offset)..Offset::new(self.log_start));
                } else {
                    records.push(offset);
                }
            }

            self.step()?;
            self.turn += 1;
            self.visible.insert(Span::try_from((self.next, next, self.turn)).expect("a span"), records);
            self.next = next;
            Some(())
        }

        fn finish(&mut self) {
            self.steps = vec![0; 1_000];
            self.run(false, 4).expect("enough steps");
        }
    }

    proptest! {
        #[test]
        fn no_crash_or_retention_during_a_rewind_loses_a_record(
            retention in prop::collection::vec(prop_oneof![30 => Just(0i64), 1 => 1i64..9], 60),
            runs in prop::collection::vec((any::<bool>(), 1i64..9), 1..4),
        ) {
            for crash_at in 0..=retention.len() {
                let mut world = World::default();
                world.finish();
                for (rewinds, file_length) in &runs {
                    world.steps = retention[..crash_at].to_vec();
                    world.run(*rewinds, *file_length);
                }
                world.finish();

                let stored = world.visible.values().chain(world.hidden.values()).flatten().copied();
                prop_assert_eq!(BTreeSet::from_iter(stored), BTreeSet::from_iter(0..END));
                prop_assert!(world.hidden.keys().all(|span| span.first.raw() < world.log_start));
            }
        }
    }

    #[test]
    fn a_hidden_name_is_read_back() {
        for visible in ["1-2-3.raw", "date=2026-01-31/hour=09/1-2-3.raw"] {
            let hidden = hidden_name(visible);
            assert!(hidden.ends_with("_1-2-3.raw.rewound"));
            assert_eq!(visible_name(&hidden).as_deref(), Some(visible));
            assert_eq!(visible_name(visible), None);
        }
    }
}
