//! Re-encodes the acquired records of a large batch, so that a member that takes one record doesn't receive
//! a thousand. This is the one exception to decision 0003.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use loggos_protocol::batch::{
    Batch, BatchBuilder, BatchHeader, BatchOptions, Record, RecordHeader, RecordStream, RecordView,
    TimestampType,
};
use loggos_protocol::ids::Offset;
use loggos_share::Offsets;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::PartitionKey;
use crate::log::LogSlice;
use crate::partition::Partition;

/// Smaller batches are always sent whole.
const LARGE_BATCH_BYTES: usize = 64 << 10;
/// Decoded batches are kept for the next fetches up to this size and this age, and then decoded again.
const CACHE_BYTES: usize = 32 << 20;
const CACHE_TIME: Duration = Duration::from_secs(5);
/// A batch that expands by more than this is sent whole.
const EXPANSION_MAX: usize = 12;
/// A batch is sent whole if a record has more headers than this.
const HEADERS_MAX: usize = 1000;
/// A batch is decompressed as a stream, and so much of it is kept from the first acquired record on.
const WINDOW_BYTES: usize = 4 << 20;
/// The batches that are decoded at the same time.
const DECODERS: usize = 2;

/// The records that are to be sent of a batch.
pub(super) struct Excerpt {
    header: BatchHeader,
    ranges: Vec<Offsets>,
    records: usize,
}

impl Excerpt {
    /// `None` if the whole batch is to be sent: it is small, or a quarter of it is acquired.
    pub fn of(header: BatchHeader, acquired: impl Iterator<Item = Offsets>) -> Option<Self> {
        if header.total_len() <= LARGE_BATCH_BYTES {
            return None;
        }

        let ranges: Vec<_> = acquired.collect();
        let records: i64 = ranges.iter().map(loggos_share::len).sum();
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

/// A decoded part of a batch.
struct Window {
    partition: PartitionKey,
    header: BatchHeader,
    offsets: Offsets,
    bytes: usize,
    since: Instant,
    /// `None` if they can't be decoded within the limits.
    records: Option<Vec<Record>>,
}

impl Window {
    /// Decodes its records, and ends it where it is full. Waits for the disk.
    fn decode(&mut self, slice: &LogSlice) -> Option<Vec<Record>> {
        let batch = Batch::from_bytes(&slice.read().ok()?).ok()?;
        // The new checksum must not hide a corruption.
        batch.check_crc().ok()?;

        let mut stream = RecordStream::new(&batch, CACHE_BYTES.min(batch.len() * EXPANSION_MAX)).ok()?;
        let mut records = Vec::new();
        while let Some(raw) = stream.next_record().ok()? {
            if self.bytes >= WINDOW_BYTES {
                self.offsets.end = raw.offset;
                break;
            }
            if raw.offset >= self.offsets.start {
                let [key, value] = [raw.key, raw.value()].map(|bytes| bytes.map(Bytes::copy_from_slice));
                let headers = raw.headers(HEADERS_MAX)?;
                let len = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
                let each =
                    headers.iter().map(|one| size_of::<RecordHeader>() + one.key.len() + len(&one.value));
                self.bytes += size_of::<Record>() + len(&key) + len(&value) + each.sum::<usize>();
                records.push(Record { offset: raw.offset, timestamp: raw.created(), key, value, headers });
            }
        }
        Some(records)
    }
}

pub(super) struct Excerpts {
    /// Oldest first.
    cache: Mutex<VecDeque<Arc<Window>>>,
    decoders: Arc<Semaphore>,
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
        let mut builder = BatchBuilder::new(BatchOptions::default());
        let mut next = header.base_offset;
        for mut range in excerpt.ranges.clone() {
            while !range.is_empty() {
                let window =
                    self.window((partition.topic_id(), partition.id()), header, slice, range.start).await?;
                let records = window.records.as_ref()?;
                let first = records.partition_point(|record| record.offset < range.start);
                for record in records[first..].iter().take_while(|record| record.offset < range.end) {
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
        Some(batch.to_bytes())
    }

    /// The window that has `offset`.
    async fn window(
        &self,
        partition: PartitionKey,
        header: BatchHeader,
        slice: &LogSlice,
        offset: Offset,
    ) -> Option<Arc<Window>> {
        let has_it = |one: &&Arc<Window>| {
            (one.partition, one.header) == (partition, header) && one.offsets.contains(&offset)
        };
        let cached = || self.cache.lock().iter().rfind(has_it).cloned();
        if let Some(window) = cached() {
            return Some(window);
        }

        let permit = Arc::clone(&self.decoders).acquire_owned().await;
        let slice = slice.clone();
        // Another member may have decoded it meanwhile.
        if let Some(window) = cached() {
            return Some(window);
        }

        let decoding = tokio::task::spawn_blocking(move || {
            let offsets = offset..header.next_offset();
            let mut window = Window {
                partition,
                header,
                offsets,
                bytes: size_of::<Window>(),
                since: Instant::now(),
                records: None,
            };
            window.records = window.decode(&slice);
            (Arc::new(window), permit)
        });
        let (window, _permit) = decoding.await.ok()?;

        let mut cache = self.cache.lock();
        cache.push_back(Arc::clone(&window));
        while cache.iter().map(|cached| cached.bytes).sum::<usize>() > CACHE_BYTES {
            cache.pop_front();
        }
        Some(window)
    }

    /// Drops the old batches, and returns when to do that again.
    pub fn expire(&self) -> Option<Duration> {
        let mut cache = self.cache.lock();
        cache.retain(|cached| cached.since.elapsed() < CACHE_TIME);
        cache.front().map(|oldest| CACHE_TIME.saturating_sub(oldest.since.elapsed()))
    }
}
