//! Re-encodes the acquired records of a batch, so that a member that takes one record doesn't receive a
//! thousand. This is the one exception to decision 0003.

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

use super::decoded::{CACHE_BYTES, Cache, Source, Window};
use crate::log::LogSlice;
use crate::partition::Partition;
use crate::planted::Bug;

/// Smaller batches are sent whole, unless they are acquired sparsely.
const LARGE_BATCH_BYTES: usize = 64 << 10;
/// So is a batch that expands by more than this.
const EXPANSION_MAX: usize = 12;
/// The batches that are decoded at the same time.
const DECODERS: usize = 2;

/// The records that are to be sent of a batch.
pub(super) struct Excerpt {
    header: BatchHeader,
    ranges: Vec<Offsets>,
    records: usize,
    /// The batch is sent whole if it takes more than this when it is decompressed.
    decompressed_max: usize,
}

impl Excerpt {
    /// `None` if the whole batch is to be sent: it is small, or a quarter of it is acquired.
    ///
    /// With order by key, each batch goes out in many fetches, and so `is_sparse` cuts any that isn't
    /// acquired whole.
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

/// Whether `excerpt`, read as a client reads it, has exactly the `acquired` offsets outside the `gaps` of its
/// source. Both lists ascend.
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

pub(super) struct Excerpts {
    cache: Mutex<Cache>,
    pub decoders: Arc<Semaphore>,
}

impl Default for Excerpts {
    fn default() -> Self {
        Self { cache: Mutex::default(), decoders: Arc::new(Semaphore::new(DECODERS)) }
    }
}

impl Excerpts {
    /// A batch with only the excerpt's records; `None` if the whole batch, `slice`, must be sent after all.
    pub async fn encode(&self, partition: &Partition, slice: &LogSlice, excerpt: &Excerpt) -> Option<Bytes> {
        let header = excerpt.header;
        let source = Source::new((partition.topic_id(), partition.id()), &header, excerpt.decompressed_max);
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

        // A client acknowledges an acquired offset that the response lacks as a gap, which finishes it. The
        // whole batch can't lack one. A release would use up attempts, if the next excerpt were as wrong.
        if !is_wrong && !has_exactly(&batch, &excerpt.ranges, &gaps) {
            tracing::error!(topic = %partition.topic(), partition = %partition.id(), offset = %header.base_offset, "an excerpt of a batch differs from the acquired records; sending the whole batch");
            return None;
        }
        Some(batch.to_bytes())
    }

    /// A window with all gaps of a batch, `slice`, and none of its records.
    pub async fn decode_gaps(
        &self,
        partition: &Partition,
        slice: &LogSlice,
        header: &BatchHeader,
    ) -> Option<Arc<Window>> {
        let source = Source::new((partition.topic_id(), partition.id()), header, DEFAULT_RECORDS_LIMIT);
        self.window(source.only_gaps(), slice, header.base_offset).await
    }

    /// The window that has `offset`.
    async fn window(&self, source: Source, slice: &LogSlice, offset: Offset) -> Option<Arc<Window>> {
        let cached = || self.cache.lock().get(source, offset);
        if let Some(window) = cached() {
            return Some(window);
        }

        let permit = Arc::clone(&self.decoders).acquire_owned().await;
        // Another member may have decoded it meanwhile.
        if let Some(window) = cached() {
            return Some(window);
        }

        let slice = slice.clone();
        let decoding = tokio::task::spawn_blocking(move || (Window::decode(source, &slice, offset), permit));
        let (window, _permit) = decoding.await.ok()?;

        let window = Arc::new(window);
        self.cache.lock().insert(source, Arc::clone(&window));
        Some(window)
    }

    /// Drops the old batches, and returns when to do that again.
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
