//! The rules for rolling a segment, for retention and for flushing. Pure.

use std::time::Duration;

use loggos_config::TopicConfig;
use loggos_protocol::ids::{Offset, Timestamp};

/// When a topic's configs make a flush due.
pub(super) trait FlushPolicy {
    /// Whether a flush is due for this many unflushed `records`, the oldest of which has `waited` this long.
    fn flush_due(&self, records: u64, waited: Duration) -> bool;
    /// Whether the configs never make a flush due, so that records become durable only at the log directory's
    /// periodic checkpoints.
    fn never_flushes(&self) -> bool;
    /// Whether each append is flushed at once, and is not visible to readers before its flush.
    fn flushes_each_append(&self) -> bool;
    /// Whether records may stay invisible to readers until `flush.messages` or `flush.ms` makes their flush
    /// due.
    fn postpones_exposure(&self) -> bool;
}

impl FlushPolicy for TopicConfig {
    #[inline]
    fn flush_due(&self, records: u64, waited: Duration) -> bool {
        self.flushes_each_append()
            || records >= self.flush_messages
            || waited >= Duration::from_millis(self.flush_ms.unsigned_abs())
    }

    #[inline]
    fn never_flushes(&self) -> bool {
        self.flush_messages >= i64::MAX as u64 && self.flush_ms == i64::MAX && self.exposes_appended()
    }

    #[inline]
    fn flushes_each_append(&self) -> bool {
        // If records are visible only after their flush, and `flush.ms` is unset (`i64::MAX`), flush each
        // append whatever `flush.messages` says. Otherwise the last records with `acks=0` might never reach
        // that count, and stay invisible for ever.
        (self.flush_messages <= 1 || matches!(self.flush_ms, 0 | i64::MAX)) && !self.exposes_appended()
    }

    #[inline]
    fn postpones_exposure(&self) -> bool {
        !self.flushes_each_append() && !self.exposes_appended()
    }
}

/// A segment's size and timestamps, from which rolling, retention and compaction are decided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SegmentSummary {
    pub base: Offset,
    /// The segment's length in bytes.
    pub len: u64,
    /// The maximum timestamp of the segment's first batch that has a timestamp.
    pub first_timestamp: Option<Timestamp>,
    /// The maximum timestamp of the segment's records. `NONE` if no record has a timestamp, and `None` while
    /// the maximum isn't known.
    pub max_timestamp: Option<Timestamp>,
    /// When the segment's first batch was appended. After a restart, this is the file's modification time.
    pub begun: Timestamp,
    /// When the segment's last batch was appended. After a restart, this is the file's modification time.
    pub changed: Timestamp,
}

impl SegmentSummary {
    /// The timestamp that retention uses. If no record has a timestamp, that is the time of the last append.
    pub(super) fn newest(&self) -> Option<Timestamp> {
        self.max_timestamp.map(|max| if max.raw() >= 0 { max } else { self.changed })
    }
}

/// Whether the active segment is to be closed before `batch` is appended.
#[inline]
pub(super) fn must_roll(active: SegmentSummary, batch: RollParams, config: &TopicConfig) -> bool {
    if active.len == 0 {
        return false;
    }

    let age = match active.first_timestamp {
        // As in Kafka, the segment's age is the new batch's timestamp minus the first batch's. If the new
        // batch has no timestamp, that age is unknown, and causes no roll.
        Some(_) if batch.timestamp.raw() < 0 => 0,
        Some(first) => batch.timestamp.raw().saturating_sub(first.raw()),
        None => batch.now.raw().saturating_sub(active.begun.raw()),
    };
    let relative = batch.last_offset.raw() - active.base.raw();
    // An index entry holds a position and a relative offset in 32 bits each.
    active.len + batch.len > config.segment_bytes.min(u64::from(u32::MAX))
        || age >= config.segment_ms
        || relative > i64::from(u32::MAX)
}

/// The properties of a batch that decide whether the active segment must roll.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RollParams {
    /// The batch's length in bytes.
    pub len: u64,
    pub last_offset: Offset,
    /// The maximum timestamp of the batch's records, or `NONE`.
    pub timestamp: Timestamp,
    /// The time of the append.
    pub now: Timestamp,
}

/// How many of the oldest segments have expired by `retention.ms` or `retention.bytes`. No segment with
/// records from offset `upto` on counts. The active segment, which is the last, counts only if it is not
/// empty. An empty segment then replaces it.
///
/// The active segment's end offset is unknown here, so `LogRetention::expired_before` compares that offset
/// with `upto`.
pub(super) fn expired(
    segments: &[SegmentSummary],
    upto: Offset,
    config: &TopicConfig,
    now: Timestamp,
) -> usize {
    if !config.cleanup_policy.delete {
        return 0;
    }

    let mut excess = match config.retention_bytes {
        Some(limit) => segments.iter().map(|segment| segment.len).sum::<u64>().saturating_sub(limit),
        None => 0,
    };
    let mut count = 0;
    for (index, segment) in segments.iter().enumerate() {
        // Stop at a segment that reaches beyond `upto`, the end of what consumers can see. A segment doesn't
        // expire before consumers have been able to read all its records.
        let end = segments.get(index + 1).map_or(Offset::new(i64::MAX), |next| next.base);
        let is_active = index + 1 == segments.len();
        if !is_active && end > upto {
            break;
        }
        if segment.len == 0 {
            // A closed segment is empty only if its records were lost. Their age is unknown, so the segment
            // expires only together with the next segment.
            continue;
        }

        let age = segment.newest().map(|newest| now.raw().saturating_sub(newest.raw()));
        let is_old = age.zip(config.retention_ms).is_some_and(|(age, limit)| age > limit);
        let is_excess = excess >= segment.len;
        if !is_old && !is_excess {
            break;
        }

        excess = excess.saturating_sub(segment.len);
        count = index + 1;
    }
    count
}

/// How much of a tiered log stays on the local disk. `None` is unlimited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocalRetention {
    pub ms: Option<i64>,
    pub bytes: Option<u64>,
}

/// (bytes, milliseconds): local retention rolls an active segment for its size only above this size, and for
/// its age only from this age on. Each roll costs a sync, so very low limits must not cause constant rolls.
const EVICTED_MIN: (u64, i64) = (1 << 20, 1_000);

impl LocalRetention {
    /// A topic's local retention. In the topic configs, -2 stands for `retention.ms` or `retention.bytes`.
    pub fn of(config: &TopicConfig) -> Self {
        let ms = config.local_retention_ms;
        let bytes = config.local_retention_bytes;
        Self {
            ms: if ms == -2 { config.retention_ms } else { (ms >= 0).then_some(ms) },
            bytes: if bytes == -2 { config.retention_bytes } else { u64::try_from(bytes).ok() },
        }
    }

    /// Whether to roll the active segment of a tiered log, so that `local.retention.ms` and
    /// `local.retention.bytes` hold whatever `segment.bytes` is. The segment also rolls if it begins before
    /// the log start offset `start`. That happens on a follower, because replicas roll at different offsets.
    pub(super) fn must_roll(&self, active: &SegmentSummary, start: Offset, now: Timestamp) -> bool {
        let age = now.raw().saturating_sub(active.begun.raw());
        let is_old = self.ms.is_some_and(|limit| age > limit) || active.base < start;
        let is_large = self.bytes.is_some_and(|limit| active.len > (limit / 4).max(EVICTED_MIN.0));
        active.len > 0 && (is_large || (is_old && age >= EVICTED_MIN.1))
    }

    /// The offset before which local segments may be deleted: the end of the oldest closed segments that
    /// exceed the local retention time or size, and that lie before `upto`. `None` if there is no such
    /// segment.
    pub(super) fn evictable_before(
        &self,
        segments: &[SegmentSummary],
        upto: Offset,
        now: Timestamp,
    ) -> Option<Offset> {
        let mut bytes: u64 = segments.iter().map(|segment| segment.len).sum();
        let mut evictable_end = None;
        for pair in segments.windows(2) {
            let segment = &pair[0];
            let end = pair[1].base;
            // A record timestamp in the future must not keep a segment on disk that tiered storage already
            // has.
            let newest = segment.newest().map_or(segment.changed, |newest| newest.min(segment.changed));
            let is_old = self.ms.is_some_and(|limit| now.raw().saturating_sub(newest.raw()) > limit);
            let is_excess = self.bytes.is_some_and(|limit| bytes > limit);
            if end > upto || !(is_old || is_excess) {
                break;
            }

            bytes -= segment.len;
            evictable_end = Some(end);
        }
        evictable_end
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn segments(lens_and_times: &[(u64, i64)]) -> Vec<SegmentSummary> {
        let facts = |(index, (len, time)): (usize, &(u64, i64))| SegmentSummary {
            base: Offset::new(index as i64 * 10),
            len: *len,
            first_timestamp: Some(Timestamp::new(*time)).filter(|time| time.raw() >= 0),
            max_timestamp: Some(Timestamp::new(*time)),
            begun: BEGUN,
            changed: CHANGED,
        };
        lens_and_times.iter().enumerate().map(facts).collect()
    }

    const BEGUN: Timestamp = Timestamp::new(1000);
    const CHANGED: Timestamp = Timestamp::new(1020);
    const ALL: Offset = Offset::new(i64::MAX);

    #[test]
    fn the_oldest_go_by_time_and_by_size_and_never_out_of_order() {
        let config = TopicConfig { retention_ms: Some(100), retention_bytes: None, ..TopicConfig::default() };
        let by_time = segments(&[(5, 0), (5, 50), (5, 10), (5, 200)]);
        assert_eq!(expired(&by_time, ALL, &config, Timestamp::new(120)), 1);
        assert_eq!(expired(&by_time, ALL, &config, Timestamp::new(151)), 3);
        assert_eq!(expired(&by_time, Offset::new(15), &config, Timestamp::new(151)), 1);
        assert_eq!(expired(&by_time, ALL, &config, Timestamp::new(1000)), 4);
        let config = TopicConfig { retention_ms: None, retention_bytes: Some(12), ..TopicConfig::default() };
        let by_size = segments(&[(5, 0), (5, 0), (5, 0), (5, 0)]);
        assert_eq!(expired(&by_size, ALL, &config, Timestamp::new(0)), 1);
        let compacted = TopicConfig {
            cleanup_policy: crate::CleanupPolicy { compact: false, delete: false },
            ..config.clone()
        };
        assert_eq!(expired(&by_size, ALL, &compacted, Timestamp::new(0)), 0);
        let nothing = TopicConfig { retention_bytes: Some(0), ..config.clone() };
        assert_eq!(expired(&by_size, ALL, &nothing, Timestamp::new(0)), 4, "the active one is excess too");
        let little = TopicConfig { retention_bytes: Some(1), ..config };
        assert_eq!(expired(&by_size, ALL, &little, Timestamp::new(0)), 3);
    }

    #[test]
    fn records_without_a_time_are_as_old_as_their_file() {
        let config = TopicConfig { retention_ms: Some(100), segment_ms: 50, ..TopicConfig::default() };
        let mut timeless = segments(&[(5, -1), (5, -1)]);
        assert_eq!(expired(&timeless, ALL, &config, Timestamp::new(1120)), 0);
        assert_eq!(expired(&timeless, ALL, &config, Timestamp::new(1121)), 2);
        timeless[0].max_timestamp = None;
        assert_eq!(expired(&timeless, ALL, &config, Timestamp::new(9999)), 0, "what isn't known yet stays");
        let batch = |timestamp, now| RollParams {
            len: 1,
            last_offset: Offset::new(11),
            timestamp: Timestamp::new(timestamp),
            now: Timestamp::new(now),
        };
        assert!(
            !must_roll(timeless[1], batch(-1, 1049), &config),
            "a segment of its own for each is no help"
        );
        assert!(must_roll(timeless[1], batch(-1, 1050), &config));
        let timed = segments(&[(5, 10)])[0];
        assert!(!must_roll(timed, batch(-1, 9999), &config), "a batch without a time shows no age");
    }

    #[test]
    fn a_segment_is_closed_when_the_next_batch_would_not_fit_or_it_is_old() {
        let config = TopicConfig { segment_bytes: 100, segment_ms: 50, ..TopicConfig::default() };
        let active = segments(&[(90, 10)])[0];
        let batch = |len, timestamp| RollParams {
            len,
            last_offset: Offset::new(5),
            timestamp: Timestamp::new(timestamp),
            now: Timestamp::new(0),
        };
        assert!(!must_roll(active, batch(10, 20), &config));
        assert!(must_roll(active, batch(11, 20), &config));
        assert!(must_roll(active, batch(1, 60), &config));
        assert!(!must_roll(segments(&[(0, 10)])[0], batch(1000, 60), &config));
    }

    #[test]
    fn a_count_without_a_time_delays_only_a_flush_that_nobody_waits_for() {
        for flush_messages in [10_000, i64::MAX as u64] {
            let waited_for = TopicConfig { flush_messages, ..TopicConfig::default() };
            assert!(waited_for.flush_due(1, Duration::ZERO) && !waited_for.never_flushes());
            let exposed = TopicConfig { loggos_expose: loggos_config::Expose::Appended, ..waited_for };
            assert!(!exposed.flush_due(1, Duration::ZERO));
            assert_eq!(exposed.never_flushes(), flush_messages > 10_000);
        }
    }

    #[test]
    fn a_flush_is_due_by_count_or_by_time() {
        let config = TopicConfig { flush_messages: 10, flush_ms: 500, ..TopicConfig::default() };
        let waited = Duration::from_millis;
        assert!(!config.flush_due(9, waited(499)));
        assert!(config.flush_due(10, waited(0)));
        assert!(config.flush_due(1, waited(500)));
    }
}
