//! A share partition's node, and what clients know of its records. Each record that a write finishes must be
//! one that a member finished, one with a whole letter, or one that its broker has already counted as lost.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use loggos_broker::log::{ProducerStateManager, SequenceCheck};
use loggos_protocol::batch::{Batch, records};
use loggos_protocol::ids::Offset;
use loggos_share::{BaseChange, OFFSET_MAX, Offsets, Stored, Write};

use super::order::Order;
use crate::invariant::{Invariant, ensure};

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
    /// The producers of the dead-letter topic, and the offsets that its letters name.
    target: ProducerStateManager,
    letters: BTreeSet<i64>,
    /// `None` in a group without order by key.
    pub order: Option<Order>,
}

pub fn raw(offsets: &Offsets) -> std::ops::Range<i64> {
    offsets.start.raw()..offsets.end.raw()
}

impl Books {
    pub fn new() -> Self {
        Self { node: Stored::starting_at(Offset::ZERO).encode(), ..Self::default() }
    }

    pub fn stored(&self) -> Stored {
        Stored::decode(&self.node, self.base.as_deref()).unwrap().unwrap()
    }

    fn unfinished(&self) -> BTreeSet<i64> {
        let stored = self.stored();
        let ranges =
            stored.runs.into_iter().map(|run| run.offsets).chain(std::iter::once(stored.end..OFFSET_MAX));
        ranges.flat_map(|range| self.records.range(raw(&range))).map(|(offset, _)| *offset).collect()
    }

    pub fn is_settled(&self) -> bool {
        self.unfinished().is_empty()
    }

    /// The dead-letter topic receives a batch. Returns whether it is new.
    pub fn append_letters(&mut self, batch: &Batch) -> bool {
        if !matches!(
            Invariant::LettersAreUnique.require(self.target.check(&batch.header)),
            SequenceCheck::Append
        ) {
            return false;
        }
        self.target.appended(batch, batch.header.max_timestamp);
        for letter in records(batch).unwrap().map(Result::unwrap) {
            let header = letter.headers.iter().find(|header| header.key == "__dlq.errors.offset").unwrap();
            let offset = std::str::from_utf8(header.value.as_ref().unwrap()).unwrap().parse().unwrap();
            ensure!(LettersAreUnique, self.letters.insert(offset), "{offset} has a second letter");
            let is_whole = letter.value.is_some()
                && self.records.get(&offset).is_none_or(|value| *value == letter.value);
            self.explained.extend(is_whole.then_some(offset));
        }
        true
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

        // With order the locks are short, and one that expires uses an attempt too.
        if self.order.is_none() {
            for run in self.stored().runs {
                let has_failed = |offset| self.failures.get(&offset).copied().unwrap_or(0) >= run.count;
                ensure!(OnlyFailuresUseAttempts, raw(&run.offsets).all(has_failed), "{run:?}");
            }
        }
        before.difference(&after).filter(|offset| !self.explained.contains(offset)).count() as u64
    }
}
