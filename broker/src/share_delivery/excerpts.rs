//! Re-encodes the acquired records of a batch as a smaller batch, an *excerpt*, so that a member that
//! acquires one record doesn't receive a thousand. This is the only exception to the rule that the broker
//! sends batches as they are stored (decision 0003).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use loggos_protocol::batch::{
    Batch, BatchBuilder, BatchHeader, BatchOptions, DEFAULT_RECORDS_LIMIT, RecordView, TimestampType,
};
use loggos_protocol::ids::Offset;
use loggos_share::Offsets;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::decoded::{CACHE_BYTES, DecodedBatchCache, DecodedBatchKey, DecodedWindow};
use crate::log::LogSlice;
use crate::partition::Partition;
use crate::planted::Bug;

/// A batch up to this size is sent whole, even if the member has acquired only some of its records.
/// Key-ordered groups are exempt, and get only their acquired records.
const LARGE_BATCH_BYTES: usize = 64 << 10;
/// A batch that decompresses to more than this multiple of its size is sent whole, instead of being cut down
/// to the acquired records. Key-ordered groups are exempt from this limit.
const EXPANSION_MAX: usize = 12;
/// The most batches that are decoded concurrently.
const DECODERS: usize = 2;

/// The acquired records of a batch, which are sent instead of the whole batch.
pub(super) struct BatchExcerpt {
    header: BatchHeader,
    ranges: Vec<Offsets>,
    records: usize,
    /// The batch is sent whole if its decompressed size exceeds this limit.
    decompressed_max: usize,
}

impl BatchExcerpt {
    /// Plans to send only the `acquired` records of a batch. Returns `None` if the whole batch is to be sent:
    /// the batch is small, or at least a quarter of it is acquired.
    ///
    /// `is_sparse` is set for key-ordered groups, which take a batch's records in many separate fetches. Then
    /// every partly acquired batch is cut down, whatever its size.
    pub fn of(header: BatchHeader, acquired: impl Iterator<Item = Offsets>, is_sparse: bool) -> Option<Self> {
        if !is_sparse && header.total_len() <= LARGE_BATCH_BYTES {
            return None;
        }

        let ranges: Vec<_> = acquired.collect();
        let records: i64 = ranges.iter().map(loggos_share::len).sum();
        let all = i64::from(header.record_count);
        let (is_cut, decompressed_max) = if is_sparse {
            (records < all, DEFAULT_RECORDS_LIMIT)
        } else {
            (records * 4 < all, CACHE_BYTES.min(header.total_len() * EXPANSION_MAX))
        };
        is_cut.then_some(Self { header, ranges, records: records as usize, decompressed_max })
    }

    pub const fn estimated_len(&self) -> usize {
        self.header.total_len().div_ceil(self.header.record_count as usize) * self.records
    }
}

/// Whether the re-encoded batch `excerpt`, read as a client would, has exactly the `acquired` offsets, apart
/// from `gaps`, the offsets that have no record in the original batch. Both lists are ascending.
fn has_exactly(excerpt: &Batch, acquired: &[Offsets], gaps: &[Offsets]) -> bool {
    let is_gap = |offset: &Offset| {
        let first = gaps.partition_point(|gap| gap.end <= *offset);
        gaps.get(first).is_some_and(|gap| gap.contains(offset))
    };
    let acquired = acquired.iter().flat_map(|range| range.start.raw()..range.end.raw()).map(Offset::new);
    let expected = acquired.filter(|offset| !is_gap(offset)).map(Some);

    let Ok(records) = excerpt.timestamps() else { return false };
    records.map(|record| record.ok().map(|(offset, _)| offset)).eq(expected)
}

/// Builds excerpts: batches that have only the records that a member has acquired from a stored batch. Caches
/// the decoded batches for later fetches.
pub(super) struct ExcerptEncoder {
    cache: Mutex<DecodedBatchCache>,
    pub decoders: Arc<Semaphore>,
}

impl Default for ExcerptEncoder {
    fn default() -> Self {
        Self { cache: Mutex::default(), decoders: Arc::new(Semaphore::new(DECODERS)) }
    }
}

impl ExcerptEncoder {
    /// Encodes a new batch with only the acquired records, which `excerpt` lists, of the stored batch in
    /// `slice`. Returns `None` if the whole stored batch must be sent after all.
    pub async fn encode(
        &self,
        partition: &Partition,
        slice: &LogSlice,
        excerpt: &BatchExcerpt,
    ) -> Option<Bytes> {
        let header = excerpt.header;
        let source =
            DecodedBatchKey::new((partition.topic_id(), partition.id()), &header, excerpt.decompressed_max);
        let is_wrong = Bug::SendsWrongExcerpts.is_planted();

        let mut builder = BatchBuilder::new(BatchOptions::default());
        let mut gaps = Vec::new();
        let mut next = header.base_offset;
        for mut range in excerpt.ranges.clone() {
            while !range.is_empty() {
                let window = self.window(source, slice, range.start).await?;
                for record in window.records_in(&range)? {
                    if is_wrong && !builder.is_empty() {
                        continue;
                    }

                    let gap = i32::try_from(record.offset.raw() - next.raw()).ok().filter(|gap| *gap >= 0)?;
                    builder.skip(gap);

                    let key = record.key.as_deref();
                    let value = record.value.as_deref();
                    let view =
                        RecordView { timestamp: record.timestamp, key, value, headers: &record.headers };
                    if builder.len() + builder.record_len(&view) >= slice.len() {
                        return None;
                    }
                    builder.push(&view);
                    next = record.offset.next();
                }

                gaps.extend(window.gaps_in(&range));
                range.start = window.offsets.end;
            }
        }
        if builder.is_empty() {
            return None;
        }

        let mut batch = builder.build();
        batch.header.base_offset = header.base_offset;
        batch.header.leader_epoch = header.leader_epoch;
        if matches!(header.timestamp_type(), TimestampType::LogAppendTime) {
            batch.restamp_append_time(header.max_timestamp);
        }

        // Check that the new batch has every acquired record. A client acknowledges a missing offset as a
        // gap, and that record would never be delivered. On a mismatch, send the whole stored batch.
        // Releasing the records instead would use up their delivery attempts if the next encoding were wrong
        // too.
        if !is_wrong && !has_exactly(&batch, &excerpt.ranges, &gaps) {
            tracing::error!(topic = %partition.topic(), partition = %partition.id(), offset = %header.base_offset, "an excerpt of a batch differs from the acquired records; sending the whole batch");
            return None;
        }
        Some(batch.to_bytes())
    }

    /// Finds the offsets that have no record in the batch in `slice`, as after compaction. The result has
    /// only those gaps, and no records.
    pub async fn decode_gaps(
        &self,
        partition: &Partition,
        slice: &LogSlice,
        header: &BatchHeader,
    ) -> Option<Arc<DecodedWindow>> {
        let source =
            DecodedBatchKey::new((partition.topic_id(), partition.id()), header, DEFAULT_RECORDS_LIMIT);
        self.window(source.only_gaps(), slice, header.base_offset).await
    }

    /// The decoded part (window) of the batch in `slice` that contains `offset`, from the cache if possible.
    async fn window(
        &self,
        source: DecodedBatchKey,
        slice: &LogSlice,
        offset: Offset,
    ) -> Option<Arc<DecodedWindow>> {
        let cached = || self.cache.lock().get(source, offset);
        if let Some(window) = cached() {
            return Some(window);
        }

        let permit = Arc::clone(&self.decoders).acquire_owned().await;
        // Look in the cache again: while this fetch waited for a permit, another fetch may have decoded the
        // same records.
        if let Some(window) = cached() {
            return Some(window);
        }

        let slice = slice.clone();
        let decoding =
            tokio::task::spawn_blocking(move || (DecodedWindow::decode(source, &slice, offset), permit));
        let (window, _permit) = decoding.await.ok()?;

        let window = Arc::new(window);
        self.cache.lock().insert(source, Arc::clone(&window));
        Some(window)
    }

    /// Drops the expired batches from the cache, and returns the time until the next batch expires.
    pub fn expire(&self) -> Option<Duration> {
        self.cache.lock().expire()
    }
}

#[cfg(test)]
mod tests {
    use loggos_protocol::ids::Timestamp;

    use super::*;

    fn range(raw: std::ops::Range<i64>) -> Offsets {
        Offset::new(raw.start)..Offset::new(raw.end)
    }

    fn batch_at(offsets: &[i32]) -> Batch {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        let mut next = 0;
        for &offset in offsets {
            builder.skip(offset - next);
            builder.push(&RecordView { timestamp: Timestamp::new(0), key: None, value: None, headers: &[] });
            next = offset + 1;
        }
        builder.build()
    }

    #[test]
    fn an_excerpt_passes_only_with_each_acquired_record_and_no_other() {
        let acquired = [range(1..3), range(5..9)];
        let gaps = [range(6..7), range(7..8)];
        assert!(has_exactly(&batch_at(&[1, 2, 5, 8]), &acquired, &gaps));
        assert!(!has_exactly(&batch_at(&[1, 2, 5, 8]), &acquired, &[]));
        for wrong in [&[2, 5, 8][..], &[1, 2, 5], &[1, 2, 4, 8], &[1, 2, 3, 5, 8], &[1, 2, 5, 8, 9]] {
            assert!(!has_exactly(&batch_at(wrong), &acquired, &gaps), "{wrong:?}");
        }
    }
}
