//! The committed records of one partition.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::time::Duration;

use super::PartitionId;
use super::key_order::KeyOrder;
use super::record::{RecordId, Sent};
use crate::kernel::agenda::Host;
use crate::plan::{Cleanup, TopicPlan};

/// How far the time on which the servers agree may be ahead of the clients'.
const CLOCK_SKEW: Duration = Duration::from_millis(50);

pub struct History {
    pub topic: TopicPlan,
    /// Whether a fault has happened that the topic's config doesn't claim to survive.
    pub is_void: bool,
    /// The highest offset that DeleteRecords has asked for.
    pub requested_start: i64,
    /// The highest that it has confirmed while all replicas were in sync. Later replicas copy from those.
    confirmed_start: i64,
    /// The highest that it has confirmed while each of these replicas was in sync.
    confirmed_starts: BTreeMap<Host, i64>,
    /// The first record that was made after the partition had grown to three replicas.
    pub(super) grown_before: Option<RecordId>,
    /// The offsets that a fetch of a compacted partition has skipped, each with the time of the first.
    pub(super) removed: BTreeMap<i64, Duration>,
    /// The offsets whose acceptance by the share group is confirmed.
    pub accepted: BTreeSet<i64>,
    /// The offsets whose rejection, or release at the last attempt, is confirmed.
    pub given_up: BTreeSet<i64>,
    pub key_order: KeyOrder,
    /// The offsets that a mirror has sent without a record.
    pub sent_gaps: BTreeSet<i64>,
    delivered: BTreeSet<i64>,
    /// Offsets that were committed when a leader reported its epoch to end before them, with that epoch.
    after_epochs: Vec<(Range<i64>, i32)>,
    number: i32,
    by_offset: BTreeMap<i64, Sent>,
    /// The records that were acknowledged with `acks=1` since the last fault, by their offsets.
    leaders_records: BTreeMap<i64, RecordId>,
    /// The offsets of each idempotent producer's records.
    by_producer: BTreeMap<(i64, i16), BTreeMap<RecordId, i64>>,
}

impl fmt::Display for History {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}-{}", self.topic.name, self.number)
    }
}

impl History {
    pub fn new(topic: TopicPlan, number: i32) -> Self {
        Self {
            topic,
            is_void: false,
            requested_start: 0,
            confirmed_start: 0,
            confirmed_starts: BTreeMap::new(),
            grown_before: None,
            removed: BTreeMap::new(),
            accepted: BTreeSet::new(),
            given_up: BTreeSet::new(),
            key_order: KeyOrder::default(),
            sent_gaps: BTreeSet::new(),
            delivered: BTreeSet::new(),
            after_epochs: Vec::new(),
            number,
            by_offset: BTreeMap::new(),
            leaders_records: BTreeMap::new(),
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

    pub(super) fn records_after(&self, offset: i64) -> impl Iterator<Item = (&i64, &Sent)> {
        self.by_offset.range(offset + 1..)
    }

    pub(super) fn record_ids(&self) -> impl Iterator<Item = RecordId> {
        self.by_offset.values().map(|record| record.id)
    }

    pub(super) fn has_record(&self, id: RecordId) -> bool {
        self.by_offset.values().any(|record| record.id == id)
    }

    pub(super) fn min_in_sync_for(&self, id: RecordId) -> usize {
        if self.grown_before.is_some_and(|first| id >= first) { 2 } else { self.topic.min_in_sync }
    }

    /// DeleteRecords has succeeded while these replicas were in sync.
    pub fn confirm_start(&mut self, offset: i64, in_sync: &BTreeSet<Host>, is_everywhere: bool) {
        if is_everywhere {
            self.confirmed_start = offset;
        }
        self.confirmed_starts.extend(in_sync.iter().map(|host| (*host, offset)));
    }

    /// A replica may now be copied from one that has missed a deletion.
    pub fn forget_start_on(&mut self, host: Host) {
        self.confirmed_starts.remove(&host);
    }

    /// The lowest log start that a leader may report.
    pub fn start_on(&self, leader: Host) -> i64 {
        self.confirmed_start.max(self.confirmed_starts.get(&leader).copied().unwrap_or(0))
    }

    pub fn may_be_deleted(&self, offset: i64) -> bool {
        offset < self.requested_start || self.topic.cleanup == Cleanup::BySize
    }

    /// Whether the log may begin after this offset. Retention by time deletes no record before it is due.
    pub fn may_be_gone(&self, offset: i64, now: Duration) -> bool {
        if self.topic.cleanup == Cleanup::ByTime {
            return self
                .by_offset
                .range(..=offset)
                .all(|(_, record)| self.has_outlived_retention(record, now));
        }
        self.may_be_deleted(offset)
    }

    pub(super) fn has_outlived_retention(&self, record: &Sent, now: Duration) -> bool {
        record.made_at + self.topic.retention <= now + CLOCK_SKEW
    }

    /// Whether a new replica may have missed all batches of a producer, and so its sequence.
    pub fn may_forget_producers(&self) -> bool {
        self.may_be_deleted(0) || self.topic.cleanup == Cleanup::ByTime
    }

    /// A record is not committed yet, but no other may get its offset until the next fault.
    pub(super) fn insert_leaders_record(&mut self, offset: i64, id: RecordId) {
        self.check_leaders_record(offset, id);
        self.leaders_records.insert(offset, id);

        if let Some(committed) = self.record_at(offset) {
            self.check_leaders_record(offset, committed.id);
        }
    }

    pub(super) fn forget_leaders_records(&mut self) {
        self.leaders_records.clear();
    }

    fn check_leaders_record(&self, offset: i64, id: RecordId) {
        let Some(acknowledged) = self.leaders_records.get(&offset) else { return };
        assert!(
            *acknowledged == id,
            "{self}: acks=1 has lost a record without a fault: {acknowledged} and {id} are at {offset}"
        );
    }

    pub fn insert(&mut self, offset: i64, record: Sent) {
        let id = record.id;
        self.check_leaders_record(offset, id);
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

    /// A consumer has found no record at these offsets. [`super::Oracle::check_removals`] judges them later.
    pub fn note_gap(&mut self, gap: Range<i64>, now: Duration) {
        let is_mirrored_gap = |offset| self.sent_gaps.contains(&offset) && self.record_at(offset).is_none();
        if gap.clone().all(is_mirrored_gap) {
            return;
        }

        assert_eq!(self.topic.cleanup, Cleanup::Compaction, "{self}: a fetch has skipped offsets {gap:?}");
        for offset in gap {
            self.removed.entry(offset).or_insert(now);
        }
    }

    pub fn removed_tombstones(&self) -> usize {
        self.removed.keys().filter(|offset| self.record_at(**offset).is_some_and(Sent::is_tombstone)).count()
    }
}
