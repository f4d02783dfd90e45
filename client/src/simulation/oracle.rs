//! What the applications have seen, and the rules that it must satisfy. Every record's value is a unique id.

use std::collections::{BTreeMap, BTreeSet};

use super::log::{Key, Log};
use crate::{ClientError, RecordMeta};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Invariant {
    /// A record is processed only after those before it.
    NothingSkipped,
    /// An offset is committed only after its records were processed.
    CommitFollowsProcessing,
    /// Only the owner gets a partition's records, and it releases none that it is processing.
    OneOwner,
    /// An acknowledged record was written there, a definitely failed one nowhere, and none twice.
    Truthful,
    /// Once the faults end, every partition that is not paused is read to its end.
    Progress,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Audience {
    Group,
    Reader,
}

#[derive(Debug, Default)]
pub struct Oracle {
    /// The first broken rule.
    pub violation: Option<(Invariant, String)>,
    /// Everywhere that each record was ever written.
    pub appended: BTreeMap<u64, Vec<(Key, i64)>>,
    pub results: BTreeMap<u64, Result<RecordMeta, ClientError>>,
    /// The partitions of the records that each client has between two polls.
    pub processing: BTreeMap<String, BTreeSet<Key>>,
    pub processed: BTreeSet<(Audience, u64)>,
}

impl Oracle {
    pub fn require(&mut self, holds: bool, invariant: Invariant, details: impl FnOnce() -> String) {
        if !holds {
            self.violation.get_or_insert_with(|| (invariant, details()));
        }
    }

    /// The offset of the first record that `audience` has not processed.
    pub fn frontier(&self, audience: Audience, log: &Log) -> i64 {
        log.ids.iter().take_while(|id| self.processed.contains(&(audience, **id))).count() as i64
    }

    /// The partition of a delivered record, unless a retry has written it to a recreated topic as well.
    pub fn key_of(&self, id: u64) -> Option<Key> {
        let places = &self.appended[&id];
        Some(places[0].0).filter(|first| places.iter().all(|(key, _)| key == first))
    }

    pub fn process(&mut self, audience: Audience, id: u64, offset: i64, log: Option<&Log>) {
        if let Some(log) =
            log.filter(|log| log.ids.get(offset as usize) == Some(&id) && self.appended[&id].len() == 1)
        {
            let frontier = self.frontier(audience, log);
            self.require(offset <= frontier, Invariant::NothingSkipped, || {
                format!("{audience:?} skips {frontier}..{offset}")
            });
        }
        self.processed.insert((audience, id));
    }

    pub fn commit(&mut self, log: &Log, offset: i64, epoch: i32) {
        // The next owner goes back to the end of the committed epoch.
        let valid =
            if epoch < 0 { offset } else { offset.min(log.epoch_end(epoch).map_or(0, |(_, end)| end)) };
        let frontier = self.frontier(Audience::Group, log);
        self.require(valid <= frontier, Invariant::CommitFollowsProcessing, || {
            format!("{offset} in epoch {epoch} is beyond {frontier}")
        });
    }

    pub fn check_results(&mut self, logs: &[Log]) {
        for (id, result) in self.results.clone() {
            let places = self.appended.get(&id).cloned().unwrap_or_default();
            let is_true = match &result {
                Ok(meta) => places.iter().any(|((_, index), offset)| {
                    (*index, *offset) == (meta.partition.raw(), meta.offset.raw())
                }),
                Err(error) => places.is_empty() || error.outcome_unknown(),
            };
            let copies = logs.iter().flat_map(|log| &log.ids).filter(|other| **other == id).count();
            self.require(is_true && copies <= 1, Invariant::Truthful, || {
                format!("record {id} at {places:?}: {result:?}")
            });
        }
    }
}
