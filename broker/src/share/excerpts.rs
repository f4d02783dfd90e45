//! Re-encodes the acquired records of a large batch, so that a member that takes one record doesn't receive
//! a thousand. This is the one exception to docs/decisions/0003.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use loggos_protocol::batch::{
    Batch, BatchBuilder, BatchHeader, BatchOptions, Record, RecordHeader, RecordView, TimestampType,
    records_within,
};
use loggos_share::Offsets;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use super::PartitionKey;
use crate::log::LogSlice;
use crate::partition::Partition;

/// Smaller batches are always sent whole.
const LARGE_BATCH_BYTES: usize = 64 << 10;
const CACHE_BYTES: usize = 32 << 20;
const CACHE_TIME: Duration = Duration::from_secs(5);
/// A batch that expands by more than this is sent whole.
const EXPANSION_MAX: usize = 12;
/// So is one whose records have more headers than this on average.
const HEADERS_PER_RECORD: usize = 16;
const RECORD_BYTES: usize = size_of::<Record>() + HEADERS_PER_RECORD * size_of::<RecordHeader>();

/// The records that are to be sent of a batch.
pub(super) struct Excerpt {
    header: BatchHeader,
    ranges: Vec<Offsets>,
    records: usize,
}

impl Excerpt {
    /// `None` if the whole batch is to be sent: it is small, or a quarter of it is acquired.
    pub fn of(header: BatchHeader, acquired: impl Iterator<Item = Offsets>) -> Option<Self> {
        let ranges: Vec<_> = (header.total_len() > LARGE_BATCH_BYTES).then(|| acquired.collect())?;
        let records: i64 = ranges.iter().map(|range| range.end - range.start).sum();
        (records * 4 < header.record_count.into()).then_some(Self {
            header,
            ranges,
            records: records as usize,
        })
    }

    pub const fn estimated_len(&self) -> usize {
        self.header.total_len().div_ceil(self.header.record_count as usize) * self.records
    }
}

struct Cached {
    partition: PartitionKey,
    header: BatchHeader,
    bytes: usize,
    since: Instant,
    /// Members that miss at the same time share one decoding.
    records: Arc<OnceCell<Option<Vec<Record>>>>,
}

/// Decoded batches, oldest first.
#[derive(Default)]
pub(super) struct Excerpts(Mutex<VecDeque<Cached>>);

impl Excerpts {
    /// A batch with only the excerpt's records; `None` if the whole batch, `slice`, must be sent after all.
    pub async fn encode(&self, partition: &Partition, slice: &LogSlice, excerpt: &Excerpt) -> Option<Bytes> {
        let header = excerpt.header;
        let limit = slice.len() * if header.attributes.codec() == 0 { 1 } else { EXPANSION_MAX };
        let bytes = limit + header.record_count as usize * RECORD_BYTES;
        let cached = self.entry((partition.topic_id(), partition.id()), header, bytes)?;
        let decode = || {
            let slice = slice.clone();
            let decoded = tokio::task::spawn_blocking(move || {
                let batch = Batch::from_bytes(&slice.read().ok()?).ok()?;
                // The new checksum must not hide a corruption.
                batch.check_crc().ok()?;
                let mut headers = header.record_count as usize * HEADERS_PER_RECORD;
                let within_limit = |record: Record| {
                    headers = headers.checked_sub(record.headers.len())?;
                    Some(record)
                };
                records_within(&batch, limit)
                    .ok()?
                    .map_while(Result::ok)
                    .map(within_limit)
                    .collect::<Option<Vec<_>>>()
                    .filter(|records| records.len() == header.record_count as usize)
            });
            async { decoded.await.ok().flatten() }
        };
        let records = cached.get_or_init(decode).await.as_ref()?;
        let (mut builder, mut next) = (BatchBuilder::new(BatchOptions::default()), header.base_offset.raw());
        for range in &excerpt.ranges {
            let first = records.partition_point(|record| record.offset.raw() < range.start);
            for record in records[first..].iter().take_while(|record| record.offset.raw() < range.end) {
                builder.skip(i32::try_from(record.offset.raw() - next).ok().filter(|gap| *gap >= 0)?);
                let (key, value) = (record.key.as_deref(), record.value.as_deref());
                builder.push(&RecordView {
                    timestamp: record.timestamp,
                    key,
                    value,
                    headers: &record.headers,
                });
                next = record.offset.raw() + 1;
            }
        }
        let mut batch = (!builder.is_empty()).then(|| builder.build())?;
        (batch.header.base_offset, batch.header.leader_epoch) = (header.base_offset, header.leader_epoch);
        if matches!(header.timestamp_type(), TimestampType::LogAppendTime) {
            batch.restamp_append_time(header.max_timestamp);
        }
        Some(batch.to_bytes())
    }

    fn entry(
        &self,
        partition: PartitionKey,
        header: BatchHeader,
        bytes: usize,
    ) -> Option<Arc<OnceCell<Option<Vec<Record>>>>> {
        let mut cache = self.0.lock();
        if let Some(cached) =
            cache.iter().rfind(|cached| (cached.partition, cached.header) == (partition, header))
        {
            return Some(Arc::clone(&cached.records));
        }
        let left = CACHE_BYTES.checked_sub(bytes)?;
        while cache.iter().map(|cached| cached.bytes).sum::<usize>() > left {
            cache.pop_front();
        }
        let records = Arc::default();
        cache.push_back(Cached {
            partition,
            header,
            bytes,
            since: Instant::now(),
            records: Arc::clone(&records),
        });
        Some(records)
    }

    /// Drops the old batches, and returns when to do that again.
    pub fn expire(&self) -> Option<Duration> {
        let mut cache = self.0.lock();
        cache.retain(|cached| cached.since.elapsed() < CACHE_TIME);
        cache.front().map(|oldest| CACHE_TIME.saturating_sub(oldest.since.elapsed()))
    }
}
