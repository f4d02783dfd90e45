//! A share partition's node, and what clients know of its records. Each record that a write finishes must be
//! one that a member finished, one with a whole letter, or one that its broker has already counted as lost.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use loggos_protocol::ids::Offset;
use loggos_share::{BaseChange, Stored, Write};

use crate::invariant::ensure;

#[derive(Default)]
pub struct Books {
    pub version: i32,
    node: Vec<u8>,
    pub base: Option<Vec<u8>>,
    /// The values of the committed records before `read_end`.
    pub records: BTreeMap<i64, Option<Bytes>>,
    pub read_end: Offset,
    /// Accepted, rejected without a dead-letter topic, or copied into a letter.
    pub explained: BTreeSet<i64>,
    /// How often members have failed at each record.
    pub failures: BTreeMap<i64, u16>,
}

impl Books {
    pub fn new() -> Self {
        Self { node: Stored::starting_at(0).encode(), ..Self::default() }
    }

    pub fn stored(&self) -> Stored {
        Stored::decode(&self.node, self.base.as_deref()).unwrap().unwrap()
    }

    fn unfinished(&self) -> BTreeSet<i64> {
        let stored = self.stored();
        let ranges =
            stored.runs.into_iter().map(|run| run.offsets).chain(std::iter::once(stored.end..i64::MAX));
        ranges.flat_map(|range| self.records.range(range)).map(|(offset, _)| *offset).collect()
    }

    pub fn is_settled(&self) -> bool {
        self.unfinished().is_empty()
    }

    /// Applies a write, and returns how many records it loses.
    pub fn apply(&mut self, write: &Write) -> u64 {
        let before = self.unfinished();
        (self.version, self.node) = (self.version + 1, write.node.clone());
        match &write.base {
            BaseChange::Create(base) | BaseChange::Set(base) => self.base = Some(base.clone()),
            BaseChange::Delete => self.base = None,
            BaseChange::None => {}
        }
        let after = self.unfinished();
        ensure!(FinishedStaysFinished, after.is_subset(&before), "{:?} are open again", &after - &before);
        for run in self.stored().runs {
            let has_failed = |offset| self.failures.get(&offset).copied().unwrap_or(0) >= run.count;
            ensure!(OnlyFailuresUseAttempts, run.offsets.clone().all(has_failed), "{run:?}");
        }
        before.difference(&after).filter(|offset| !self.explained.contains(offset)).count() as u64
    }
}
