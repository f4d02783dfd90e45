//! The committed records of one partition.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;

use super::PartitionId;
use super::record::{RecordId, Sent};
use crate::plan::{Cleanup, TopicPlan};

pub struct History {
    pub topic: TopicPlan,
    /// Whether a fault has happened that the topic's config doesn't claim to survive.
    pub is_void: bool,
    /// The highest offsets that DeleteRecords has asked for, and confirmed.
    pub requested_start: i64,
    pub confirmed_start: i64,
    /// The offsets whose acceptance by the share group is confirmed.
    pub accepted: BTreeSet<i64>,
    /// The offsets whose rejection, or release at the last attempt, is confirmed.
    pub given_up: BTreeSet<i64>,
    /// The offsets that a mirror has sent without a record.
    pub sent_gaps: BTreeSet<i64>,
    delivered: BTreeSet<i64>,
    /// Offsets that were committed when a leader reported its epoch to end before them, with that epoch.
    after_epochs: Vec<(Range<i64>, i32)>,
    number: i32,
    by_offset: BTreeMap<i64, Sent>,
    /// The offsets of each idempotent producer's records.
    by_producer: BTreeMap<(i64, i16), BTreeMap<RecordId, i64>>,
}

impl fmt::Display for History {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}-{}", self.topic.name, self.number)
    }
}

impl History {
    pub const fn new(topic: TopicPlan, number: i32) -> Self {
        Self {
            topic,
            is_void: false,
            requested_start: 0,
            confirmed_start: 0,
            accepted: BTreeSet::new(),
            given_up: BTreeSet::new(),
            sent_gaps: BTreeSet::new(),
            delivered: BTreeSet::new(),
            after_epochs: Vec::new(),
            number,
            by_offset: BTreeMap::new(),
            by_producer: BTreeMap::new(),
        }
    }

    pub(super) fn move_to(&mut self, topic: &TopicPlan, partition: PartitionId) {
        self.topic = topic.clone();
        for record in self.by_offset.values_mut() {
            record.partition = partition;
        }
    }

    /// The offset after the last committed record.
    pub fn end(&self) -> i64 {
        self.by_offset.last_key_value().map_or(0, |(offset, _)| offset + 1)
    }

    pub fn record_at(&self, offset: i64) -> Option<&Sent> {
        self.by_offset.get(&offset)
    }

    pub fn may_be_deleted(&self, offset: i64) -> bool {
        offset < self.requested_start || self.topic.cleanup == Cleanup::BySize
    }

    /// Whether a new replica may have missed all batches of a producer, and so its sequence.
    pub fn may_forget_producers(&self) -> bool {
        self.may_be_deleted(0)
    }

    pub fn insert(&mut self, offset: i64, record: Sent) {
        let id = record.id;
        if self.topic.is_copy {
            assert_eq!(record.given_offset, Some(offset), "{self}: record {id} is not at a given offset");
        }

        if let Some(earlier) = self.by_offset.insert(offset, record) {
            assert_eq!(earlier.id, id, "{self}: the record at offset {offset} has changed");
            return;
        }

        let Some(producer) = record.producer else { return };
        if self.may_forget_producers() {
            return;
        }
        let offsets = self.by_producer.entry(producer).or_default();
        let duplicate = offsets.insert(id, offset);
        let is_in_order = offsets.range(..id).next_back().is_none_or(|(_, before)| *before < offset)
            && offsets.range(id + 1..).next().is_none_or(|(_, after)| offset < *after);

        assert_eq!(duplicate, None, "{self}: record {id} is also at offset {offset}");
        assert!(is_in_order, "{self}: record {id} at offset {offset} is out of its producer's order");
    }

    /// A leader has reported that its `epoch` ends at `end`, when all before `committed` was committed. That
    /// is right only if a successor has written the records in between, which their next fetch shows.
    pub fn epoch_ends(&mut self, epoch: i32, end: i64, committed: i64) {
        if end < committed {
            self.after_epochs.push((end..committed, epoch));
        }
    }

    /// A consumer has fetched the record at `offset` in a batch of this leader epoch.
    pub fn check_epoch(&self, offset: i64, epoch: i32) {
        for (offsets, ended) in self.after_epochs.iter().filter(|(offsets, _)| offsets.contains(&offset)) {
            assert!(epoch > *ended, "{self}: the end of epoch {ended} had gone back before {offsets:?}");
        }
    }

    /// A member of the share group has acquired a record.
    pub fn deliver(&mut self, offset: i64) {
        assert!(
            !self.accepted.contains(&offset),
            "{self}: offset {offset} is delivered after its acceptance"
        );
        assert!(!self.given_up.contains(&offset), "{self}: offset {offset} is delivered, but was given up");
        self.delivered.insert(offset);
    }

    pub fn is_all_delivered(&self) -> bool {
        self.by_offset.keys().all(|offset| self.delivered.contains(offset) || self.may_be_deleted(*offset))
    }

    /// A consumer has found no record at these offsets. `all` are the records that were ever sent.
    pub fn check_gap(&self, gap: Range<i64>, all: &[Sent], may_be_aborted: impl Fn(&Sent) -> bool) {
        let is_mirrored_gap = |offset| self.sent_gaps.contains(&offset) && self.record_at(offset).is_none();
        if gap.clone().all(is_mirrored_gap) {
            return;
        }

        assert_eq!(self.topic.cleanup, Cleanup::Compaction, "{self}: a fetch has skipped offsets {gap:?}");

        for (offset, missing) in self.by_offset.range(gap) {
            let is_older =
                |other: &Sent| self.by_offset.range(..=offset).any(|(_, older)| older.id == other.id);
            let mut rivals =
                all.iter().filter(|other| (other.partition, other.key) == (missing.partition, missing.key));
            let may_be_superseded = rivals.any(|other| !is_older(other));
            assert!(
                may_be_superseded || may_be_aborted(missing),
                "{self}: compaction has removed the last record of its key, at offset {offset}"
            );
        }
    }
}
