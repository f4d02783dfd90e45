//! Plans compaction: when and how far a log is cleaned, when its active segment is rolled for that, and which
//! segments are merged. Pure.

use loggos_protocol::ids::{Offset, Timestamp};
use serde::{Deserialize, Serialize};

use crate::TopicConfig;
use crate::policy::SegmentSummary;

/// How far a log has been compacted. The checkpoint stores this state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CompactionProgress {
    /// The first dirty offset. Before this offset there are no aborted records, and no key occurs twice.
    pub first_dirty: Offset,
    /// The earliest time at which a tombstone or marker before `first_dirty` can be removed.
    pub next_horizon: Option<Timestamp>,
    /// Whether the last compaction pass ended early because its map from keys to offsets was full. The next
    /// pass is then due whatever the dirty ratio is.
    pub has_backlog: bool,
    pub last_cleaned: Option<Timestamp>,
    /// Before this offset, compaction may have removed records that later records with the same key
    /// supersede. The offset is made durable before the compaction pass that removes those records.
    #[serde(default)]
    pub cleaned_before: Offset,
    /// Before this offset, tombstones and transaction markers may have been removed, in this log or in the
    /// log that it was replicated from. The offset is made durable before the compaction pass that removes
    /// them.
    #[serde(default)]
    pub removed_before: Offset,
}

impl CompactionProgress {
    pub(crate) fn is_initial(&self) -> bool {
        *self == Self::default()
    }

    /// Handles a truncation to `end`, after which records from `end` on are dirty again. If the log start
    /// offset `start` is at `end` too, the log is empty, and no compacted records are left.
    ///
    /// Otherwise `cleaned_before` stays, even beyond `end`. A value beyond the log end tells
    /// `is_truncated_into_cleaned` that compaction may have removed a key's older records, and the truncation
    /// the key's latest record.
    pub(crate) fn truncate(&mut self, end: Offset, start: Offset) {
        self.first_dirty = self.first_dirty.min(end);
        self.removed_before = self.removed_before.min(end);
        if end <= start {
            self.cleaned_before = Offset::ZERO;
            self.removed_before = Offset::ZERO;
        }
    }

    /// Records that a batch from the leader, which ends before offset `next`, has offsets without a record.
    /// The leader's compaction may have removed tombstones or a transaction marker from that batch.
    pub(crate) fn copied_sparse(&mut self, next: Offset) {
        self.removed_before = self.removed_before.max(next);
    }
}

/// The partition's replication state, which limits what the cleaner may do.
#[derive(Clone, Copy, Debug)]
pub struct CleaningBounds {
    /// The last stable offset. Records from this offset on are not removed, and don't supersede older
    /// records.
    pub stable: Offset,
    /// Whether every replica has the tombstones and markers before `stable`, so that they may be removed.
    pub fully_replicated: bool,
    pub now: Timestamp,
}

/// A compaction pass that is due.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct CompactionPlan {
    /// The pass cleans the log before this offset.
    pub upto: Offset,
    /// The priority of this pass among all logs: the dirty ratio, plus 1 if `max.compaction.lag.ms` is
    /// exceeded.
    pub urgency: f64,
}

/// A snapshot of a compacted log's segments and progress, from which a pass is planned.
#[derive(Clone, Debug)]
pub(super) struct CompactionPlanner {
    /// All of the log's segments. The last is the active segment.
    pub segments: Vec<SegmentSummary>,
    pub progress: CompactionProgress,
    pub config: TopicConfig,
}

impl CompactionPlanner {
    /// Splits the segments into those that are entirely clean, and the dirty rest.
    fn split(&self) -> (&[SegmentSummary], &[SegmentSummary]) {
        let begun = self.segments.partition_point(|segment| segment.base <= self.progress.first_dirty);
        self.segments.split_at(begun.saturating_sub(1))
    }

    pub(super) fn dirty_bytes(&self) -> u64 {
        bytes(self.split().1)
    }

    pub(super) fn dirty_since(&self) -> Option<Timestamp> {
        self.split().1.iter().filter(|segment| segment.len > 0).map(oldest).min()
    }

    /// The pass that is due among the sealed segments before `limit`, if any.
    pub(super) fn plan(&self, bounds: CleaningBounds, limit: Offset) -> Option<CompactionPlan> {
        let CleaningBounds { stable, fully_replicated, now } = bounds;
        let limit = limit.min(stable);
        let (clean, dirty) = self.split();
        let is_cleanable = |pair: &&[SegmentSummary]| {
            pair[1].base <= limit && age(newest(&pair[0]), now) >= self.config.min_compaction_lag_ms
        };
        let (cleanable, rest) = dirty.split_at(dirty.windows(2).take_while(is_cleanable).count());
        let upto = rest.first()?.base;

        let ratio = dirty_ratio(clean, cleanable);
        debug_assert!((0.0..=1.0).contains(&ratio), "an overdue log is more urgent than any other");
        let is_overdue = cleanable.iter().any(|segment| self.is_overdue(segment, now));
        let is_due =
            is_overdue || self.progress.has_backlog || ratio >= self.config.min_cleanable_dirty_ratio;
        if is_due && !cleanable.is_empty() {
            return Some(CompactionPlan { upto, urgency: ratio + f64::from(u8::from(is_overdue)) });
        }

        // A pass that only removes expired tombstones leaves the dirty part alone: cleaning that part would
        // set new delete horizons, which would cause ever more passes.
        let has_expired = self.progress.next_horizon.is_some_and(|horizon| horizon <= now);
        let upto = dirty.first()?.base;
        (has_expired && fully_replicated && upto <= limit).then_some(CompactionPlan { upto, urgency: 0.0 })
    }

    /// Whether to roll the active segment so that its records can be compacted, even if nothing more is
    /// appended. Only the topic's configs bring that forward, since consumers that fall behind rely on
    /// finding every change in the active segment, as in Kafka.
    pub(super) fn must_roll(&self, segment_ms: i64, now: Timestamp) -> bool {
        let Some(active) = self.segments.last().filter(|active| active.len > 0) else { return false };
        age(active.begun, now) >= segment_ms || self.is_overdue(active, now)
    }

    fn is_overdue(&self, segment: &SegmentSummary, now: Timestamp) -> bool {
        age(oldest(segment), now) >= self.config.max_compaction_lag_ms
    }
}

/// Whether compaction may merge the segment `next`, which ends at offset `end`, into the same output segment
/// as the preceding segments, which `merged` sums up.
pub(super) fn may_merge(
    merged: &SegmentSummary,
    next: &SegmentSummary,
    end: Offset,
    config: &TopicConfig,
) -> bool {
    // Retention deletes whole segments, so old records would never expire if they kept being merged with new
    // records.
    let span = merged.first_timestamp.map_or(0, |first| age(first, newest(next)));
    let delays_retention = config.cleanup_policy.delete
        && config.retention_ms.is_some_and(|retention| span > retention.min(config.segment_ms));
    // An index entry holds an offset relative to the segment's base in 32 bits.
    (merged.len == 0 || merged.len + next.len <= config.segment_bytes)
        && end.raw() - merged.base.raw() <= i64::from(u32::MAX)
        && !delays_retention
}

fn bytes(segments: &[SegmentSummary]) -> u64 {
    segments.iter().map(|segment| segment.len).sum()
}

fn dirty_ratio(clean: &[SegmentSummary], dirty: &[SegmentSummary]) -> f64 {
    bytes(dirty) as f64 / (bytes(clean) + bytes(dirty)).max(1) as f64
}

fn age(time: Timestamp, now: Timestamp) -> i64 {
    now.raw().saturating_sub(time.raw()).max(0)
}

/// The timestamp of a segment's oldest record. Here and in [`newest`], a timestamp is capped at the time of
/// the append, so that timestamps in the future don't block the cleaner.
fn oldest(segment: &SegmentSummary) -> Timestamp {
    segment.first_timestamp.map_or(segment.begun, |first| first.min(segment.begun))
}

fn newest(segment: &SegmentSummary) -> Timestamp {
    segment.newest().map_or(segment.changed, |newest| newest.min(segment.changed))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: Offset = Offset::new(i64::MAX);

    /// A planner for a log of four segments, each of 1 MiB and 10 offsets, with the timestamps 0, 100, 200
    /// and 300.
    fn planner(first_dirty: i64) -> CompactionPlanner {
        let segment = |n: i64| {
            let time = Timestamp::new(n * 100);
            SegmentSummary {
                base: Offset::new(n * 10),
                len: 1 << 20,
                first_timestamp: Some(time),
                max_timestamp: Some(time),
                begun: time,
                changed: time,
            }
        };
        let progress =
            CompactionProgress { first_dirty: Offset::new(first_dirty), ..CompactionProgress::default() };
        CompactionPlanner {
            segments: (0..4).map(segment).collect(),
            progress,
            config: TopicConfig::default(),
        }
    }

    fn upto(planner: &CompactionPlanner, stable: i64, now: i64) -> Option<i64> {
        let bounds =
            CleaningBounds { stable: Offset::new(stable), fully_replicated: true, now: Timestamp::new(now) };
        planner.plan(bounds, ALL).map(|plan| plan.upto.raw())
    }

    #[test]
    fn a_pass_ends_before_active_unstable_and_young_segments() {
        let mut log = planner(0);
        assert_eq!(
            [upto(&log, 40, 300), upto(&log, 29, 300), upto(&log, 9, 300)],
            [Some(30), Some(20), None]
        );
        log.config.min_compaction_lag_ms = 250;
        assert_eq!(upto(&log, 40, 300), Some(10));
        log.segments[0].max_timestamp = Some(Timestamp::new(i64::MAX));
        assert_eq!(upto(&log, 40, 300), Some(10), "a future timestamp blocks nothing");
    }

    #[test]
    fn below_the_dirty_ratio_a_horizon_or_the_maximum_lag_causes_a_pass() {
        let mut log = planner(20);
        log.progress.next_horizon = Some(Timestamp::new(500));
        log.config.max_compaction_lag_ms = 400;
        assert_eq!([499, 500, 600].map(|now| upto(&log, 40, now)), [None, Some(20), Some(30)]);
    }

    #[test]
    fn an_idle_active_segment_is_closed_only_by_its_age_or_the_maximum_lag() {
        let rolls = |log: &CompactionPlanner, segment_ms, age: i64| {
            log.must_roll(segment_ms, Timestamp::new(300 + age))
        };
        let mut dirty = planner(0);
        assert!(!rolls(&dirty, i64::MAX, 86_400_000));
        assert!(!rolls(&dirty, 50, 49) && rolls(&dirty, 50, 50));
        dirty.config.max_compaction_lag_ms = 7;
        assert!(!rolls(&dirty, i64::MAX, 6) && rolls(&dirty, i64::MAX, 7));
    }

    #[test]
    fn merging_does_not_keep_records_from_expiring() {
        let segments = planner(0).segments;
        let merges = |next: usize, expires| {
            let config = TopicConfig {
                retention_ms: Some(150),
                cleanup_policy: crate::CleanupPolicy { compact: false, delete: expires },
                ..TopicConfig::default()
            };
            may_merge(&segments[0], &segments[next], Offset::new(30), &config)
        };
        assert!(merges(1, true) && !merges(2, true) && merges(2, false));
    }
}
