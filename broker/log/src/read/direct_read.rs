//! Direct I/O for consumers that lag. The first consumer of a backlog that is not in the page cache reads by
//! direct I/O into reused memory, which costs less than filling the cache and evicts nothing (decision 0043).
//! Later consumers fill the cache.
//!
//! A direct read is only a read-ahead. After any failure the fetch takes the ordinary path, which reports
//! corruption.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use loggos_protocol::batch;
use loggos_storage::buffer::Buffer;
use loggos_storage::contention::Device;
use loggos_storage::disk::{DIRECT_ALIGNMENT, OpenMode};

use super::LARGE_BATCH_BYTES;
use crate::{LogSlice, ReadAhead};

/// The most memory that all direct reads of the process may hold, from the read until the bytes are sent.
const MEMORY_BYTES_MAX: usize = 12 << 20;
/// The smallest read that uses direct I/O. For smaller reads, the page cache with the kernel's read-ahead
/// needs fewer requests to the disk.
const SLICE_BYTES_MIN: usize = 256 << 10;
/// To tell whether a consumer's data is in the page cache, the byte this far ahead of the consumer is tested.
/// That is beyond what the kernel's read-ahead has cached for this consumer.
const PROBE_DISTANCE: u64 = 8 << 20;

static MEMORY_BYTES: AtomicUsize = AtomicUsize::new(0);

/// A reservation of this many bytes out of [`MEMORY_BYTES_MAX`], the limit for all direct I/O reads. Dropping
/// the value returns the bytes.
#[derive(Debug)]
struct DirectReadMemory(usize);

impl DirectReadMemory {
    fn new(bytes: usize) -> Option<Self> {
        let add = |used: usize| used.checked_add(bytes).filter(|sum| *sum <= MEMORY_BYTES_MAX);
        MEMORY_BYTES.try_update(Ordering::Relaxed, Ordering::Relaxed, add).ok()?;
        Some(Self(bytes))
    }
}

impl Drop for DirectReadMemory {
    fn drop(&mut self) {
        MEMORY_BYTES.fetch_sub(self.0, Ordering::Relaxed);
    }
}

/// The buffer of a direct read, which keeps its memory reserved until the bytes are dropped.
struct DirectReadBuffer {
    buffer: Buffer,
    _reservation: DirectReadMemory,
}

impl AsRef<[u8]> for DirectReadBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.buffer
    }
}

/// A read-ahead by direct I/O, whose memory is reserved.
#[derive(Debug)]
pub struct DirectRead(LogSlice, DirectReadMemory);

/// Batches that were read ahead with direct I/O and verified. They are kept in memory for the consumer's next
/// fetch, which is expected to begin with the first of these batches.
#[derive(Debug)]
pub struct PrefetchedBatches {
    slice: LogSlice,
    bytes: Bytes,
    /// The segment's count of truncations before the read. If the count has changed since, `bytes` may be
    /// outdated and are not used.
    truncations: u64,
}

impl ReadAhead {
    pub fn device(&self) -> Device {
        self.0.segment.device()
    }

    /// Turns this read-ahead into a direct I/O read, if the range is large, is not in the page cache, and
    /// memory is available. `previous` is the slice that the consumer has just fetched: if that was read
    /// directly, the page cache isn't tested again.
    pub fn direct(&self, previous: &LogSlice) -> Option<DirectRead> {
        let LogSlice { segment, file, position, len, .. } = &self.0;
        let probe = position + PROBE_DISTANCE;
        let is_cold = || segment.is_synced_at(probe) && file.is_cached(probe, 1) == Some(false);
        let is_better = *len >= SLICE_BYTES_MIN
            && *position < segment.len()
            && (previous.prefetched.is_some() || is_cold());
        if !is_better {
            return None;
        }

        // Only the first consumer to get this far uses direct I/O. Later consumers fill the page cache.
        let furthest = segment.read_directly_at.fetch_max(*position, Ordering::Relaxed);
        if furthest >= *position {
            return None;
        }
        DirectRead::of(&self.0)
    }
}

impl DirectRead {
    pub fn device(&self) -> Device {
        self.0.segment.device()
    }

    /// A direct read of the slice's bytes, if memory is available.
    pub fn of(slice: &LogSlice) -> Option<Self> {
        DirectReadMemory::new(slice.len).map(|memory| Self(slice.clone(), memory))
    }

    /// Performs the read, and waits for the disk. If the read fails, for example without support for direct
    /// I/O, the bytes are read into the page cache instead.
    pub fn run(self) -> Option<PrefetchedBatches> {
        let fallback = ReadAhead(self.0.clone());
        let prefetched = self.read();
        if prefetched.is_none() {
            fallback.run();
        }
        prefetched
    }

    fn read(self) -> Option<PrefetchedBatches> {
        let Self(LogSlice { segment, log, position, len, upto, .. }, reservation) = self;
        let log = log.upgrade()?;
        let truncations = segment.index.lock().truncations;

        // Find the batches to read. These index and header lookups go through the page cache, so the next
        // fetch will find the same pages cached for its own lookups.
        let first = segment.find_ending_at(position + 1, log.core.index_interval()).ok()??;
        let mut slice = log.read(first.header.base_offset, upto, (len, false)).ok()??;
        if slice.first_len >= LARGE_BATCH_BYTES {
            log.drop_partial_batch(&mut slice);
        }

        let mode = OpenMode { read_only: true, direct: true, ..OpenMode::default() };
        let file = segment.disk().open(segment.path(), mode).ok()?;
        // If compaction has replaced the segment, the path that was just opened is the replacement's file.
        let is_current = Arc::ptr_eq(&slice.segment, &segment) && segment.index.lock().detached.is_none();
        if !is_current || !segment.is_synced_at(slice.position + slice.len as u64 - 1) {
            return None;
        }

        let start = slice.position as usize % DIRECT_ALIGNMENT;
        let mut buffer = Buffer::new((start + slice.len).next_multiple_of(DIRECT_ALIGNMENT)).ok()?;
        let read = file.read_at(&mut buffer, slice.position - start as u64).ok()?;

        let epochs = log.epochs();
        let mut next = slice.base;
        let mut end = start;
        for view in batch::scan(buffer.get(start..read.min(start + slice.len))?).map_while(Result::ok) {
            // Stop at an empty batch, and leave it to `LogSlice::check`. That function records where empty
            // batches are, because some clients can't parse two in a row.
            let is_usual = view.header.base_offset == next && view.header.record_count > 0;
            if !is_usual || view.check_crc().is_err() || !epochs.admits(&view.header) {
                break;
            }
            next = view.header.next_offset();
            end += view.bytes.len();
        }

        let bytes =
            Bytes::from_owner(DirectReadBuffer { buffer, _reservation: reservation }).slice(start..end);
        (end > start).then_some(PrefetchedBatches { slice, bytes, truncations })
    }
}

impl LogSlice {
    /// Takes the slice's bytes from a direct read, if that read was for this position and is still current.
    /// The slice then ends no later than the prefetched bytes.
    pub fn adopt(&mut self, PrefetchedBatches { slice, bytes, truncations }: PrefetchedBatches) {
        if Arc::ptr_eq(&self.segment, &slice.segment)
            && self.position == slice.position
            && self.segment.index.lock().truncations == truncations
        {
            self.has_more = self.has_more || bytes.len() < self.len;
            self.len = self.len.min(bytes.len());
            self.prefetched = Some(bytes);
        }
    }

    /// The slice's bytes, if they were already read with direct I/O and verified.
    pub fn prefetched(&self) -> Option<Bytes> {
        self.prefetched.as_ref().map(|bytes| bytes.slice(..self.len))
    }
}
