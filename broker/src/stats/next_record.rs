//! Finds the next record that a consumer at a given offset will get. That record's age is the consumer's lag
//! in seconds.

use std::collections::HashMap;

use loggos_protocol::batch::{Batch, BatchHeader, HEADER_LEN, TimestampType};
use loggos_protocol::facts::{ITEMS_MAX, NextRecord};
use loggos_protocol::ids::{LeaderEpoch, Offset, PartitionId, Timestamp, TopicId};
use parking_lot::Mutex;

use crate::log::{Log, LogSlice};
use crate::partition::Partition;

/// The most control, aborted or empty batches that a search skips before it gives up.
const SKIPPED_MAX: usize = 64;
/// If a batch's timestamps span less than this, its records aren't decoded: the header's maximum timestamp is
/// precise enough to compute a consumer's lag.
const PRECISION_MS: i64 = 500;

/// The cache key of a record. The key includes the leader epoch, so that it can't refer to a different record
/// after a truncation.
type NextRecordKey = (TopicId, PartitionId, LeaderEpoch, Offset);

/// Finds the record that a consumer gets next, whose timestamp gives the lag in seconds. Caches those
/// timestamps: the lag of an idle group is measured at the same offsets again and again, and reopening old
/// segments each time would evict the open files of busy partitions.
#[derive(Default)]
pub(super) struct NextRecords {
    /// The cached timestamps in two generations: those used since the last call of `age`, and those used only
    /// in the period before, which the next call drops.
    times: Mutex<[HashMap<NextRecordKey, Timestamp>; 2]>,
}

impl NextRecords {
    /// The first record at or after `from`. Blocks on the disk.
    pub(super) fn find(&self, partition: &Partition, from: Offset) -> NextRecord {
        let log = partition.log();
        let end = partition.high_watermark();
        let from = from.max(log.log_start());
        // Cache only a record below the high watermark that neither compaction nor a repair can remove.
        let is_lasting =
            from < end && !log.config().cleanup_policy.compact && !log.integrity().needs_repair();
        let epoch = if is_lasting { log.epoch_of(from) } else { None };
        let position = epoch.map(|epoch| (partition.topic_id(), partition.id(), epoch, from));
        if let Some(timestamp) = position.and_then(|position| self.recall(position)) {
            return NextRecord::Found { offset: from, timestamp };
        }

        let Some((next, is_final)) = search(log, from, end) else { return NextRecord::Unknown };
        if let (Some(position), NextRecord::Found { offset, timestamp }) = (position, next)
            && is_final
            && offset == from
            && let [recent, _] = &mut *self.times.lock()
            && recent.len() < ITEMS_MAX
        {
            recent.insert(position, timestamp);
        }
        next
    }

    fn recall(&self, position: NextRecordKey) -> Option<Timestamp> {
        let [recent, older] = &mut *self.times.lock();
        if recent.len() < ITEMS_MAX {
            recent.extend(older.remove_entry(&position));
        }
        recent.get(&position).or_else(|| older.get(&position)).copied()
    }

    /// Evicts the cached timestamps that were not used since the last call.
    pub(super) fn age(&self) {
        let [recent, older] = &mut *self.times.lock();
        *older = std::mem::take(recent);
    }
}

/// Finds the first record from offset `from` up to `end` that a consumer would get. The flag says whether the
/// answer may be cached. It is false for a transactional record, whose transaction might still abort. `None`
/// if the search fails or gives up.
fn search(log: &Log, mut from: Offset, end: Offset) -> Option<(NextRecord, bool)> {
    for _ in 0..SKIPPED_MAX {
        let Some(slice) = log.read(from, end, (1, true)).ok()? else {
            return Some((NextRecord::None, false));
        };
        let mut bytes = [0; HEADER_LEN];
        slice.file().read_exact_at(&mut bytes, slice.position()).ok()?;
        let header = BatchHeader::decode(&bytes).ok()?;
        if !header.is_control() && !is_aborted(log, &header) {
            match within(&slice, &header, from)? {
                NextRecord::None => {}
                found => return Some((found, !header.is_transactional())),
            }
        }
        from = header.next_offset();
    }
    None
}

fn is_aborted(log: &Log, header: &BatchHeader) -> bool {
    let overlapping = || {
        log.producer_store()
            .aborted_transactions(header.base_offset..header.next_offset())
            .unwrap_or_default()
    };
    header.is_transactional() && overlapping().iter().any(|aborted| aborted.producer_id == header.producer_id)
}

fn within(slice: &LogSlice, header: &BatchHeader, from: Offset) -> Option<NextRecord> {
    let spread = header.max_timestamp.raw().saturating_sub(header.base_timestamp.raw());
    let has_one_time =
        header.timestamp_type() == TimestampType::LogAppendTime || (0..PRECISION_MS).contains(&spread);
    let has_no_gaps = header.last_offset_delta.checked_add(1) == Some(header.record_count);
    if has_one_time && has_no_gaps {
        return Some(NextRecord::Found {
            offset: from.max(header.base_offset),
            timestamp: header.max_timestamp,
        });
    }

    for record in Batch::from_bytes(&slice.read().ok()?).ok()?.timestamps().ok()? {
        let (offset, timestamp) = record.ok()?;
        if offset >= from {
            return Some(NextRecord::Found { offset, timestamp });
        }
    }
    Some(NextRecord::None)
}
