//! Decodes and caches record batches, so that a share fetch can send only the records that it has acquired,
//! instead of the whole batch.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use loggos_protocol::batch::{Batch, BatchHeader, Record, RecordHeader, RecordStream};
use loggos_protocol::ids::Offset;
use loggos_share::Offsets;

use super::SharePartitionKey;
use crate::log::LogSlice;

/// Decoded batches are kept for the next fetches up to this size and this age, and then decoded again.
pub(super) const CACHE_BYTES: usize = 32 << 20;
const CACHE_TIME: Duration = Duration::from_secs(5);
/// If a record has more headers than this, its batch is not decoded. The member then gets the whole batch,
/// instead of only its acquired records.
const HEADERS_MAX: usize = 1000;
/// A large batch is cached in pieces (windows) of about this many decoded bytes, so that it never has to be
/// in memory whole.
const WINDOW_BYTES: usize = 4 << 20;
/// The approximate memory overhead of one cache entry, apart from its decoded records.
const ENTRY_BYTES: usize = 384;

/// Identifies a batch in the cache, with the size limit for decoding. The checksum distinguishes the batch
/// from its compacted version.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct DecodedBatchKey {
    partition: SharePartitionKey,
    base_offset: Offset,
    next_offset: Offset,
    crc: u32,
    decompressed_max: usize,
    /// Whether the batch is decoded only to find the offsets that have no record. The result then has no
    /// records, and covers the whole batch in one cache entry.
    is_only_gaps: bool,
}

impl DecodedBatchKey {
    pub fn new(partition: SharePartitionKey, header: &BatchHeader, decompressed_max: usize) -> Self {
        let BatchHeader { base_offset, crc, .. } = *header;
        Self {
            partition,
            base_offset,
            next_offset: header.next_offset(),
            crc,
            decompressed_max,
            is_only_gaps: false,
        }
    }

    pub const fn only_gaps(self) -> Self {
        Self { is_only_gaps: true, ..self }
    }
}

/// The decoded records of a range of one batch.
pub(super) struct DecodedWindow {
    pub offsets: Offsets,
    bytes: usize,
    /// `None` if the records can't be decoded within the limits.
    records: Option<Vec<Record>>,
    /// The offsets that have no record in the batch, as after compaction.
    gaps: Vec<Offsets>,
}

impl DecodedWindow {
    /// Decodes the part (window) of the batch in `slice` that contains `offset`. Blocks on disk I/O.
    ///
    /// A batch is always cut at the same boundaries, counted from its start. So cached windows never overlap,
    /// although key-ordered delivery asks for records in any order.
    pub fn decode(source: DecodedBatchKey, slice: &LogSlice, offset: Offset) -> Self {
        Self::try_decode(source, slice, offset)
            .unwrap_or_else(|| Self { records: None, ..Self::empty(source.base_offset..source.next_offset) })
    }

    const fn empty(offsets: Offsets) -> Self {
        Self { offsets, bytes: ENTRY_BYTES, records: Some(Vec::new()), gaps: Vec::new() }
    }

    fn try_decode(source: DecodedBatchKey, slice: &LogSlice, offset: Offset) -> Option<Self> {
        let batch = Batch::from_bytes(&slice.read().ok()?).ok()?;
        // Verify the batch's checksum. Its records are later copied into a batch with a new checksum, which
        // would hide a corruption.
        batch.check_crc().ok()?;

        let open = if source.is_only_gaps { RecordStream::keys } else { RecordStream::new };
        let mut stream = open(&batch, source.decompressed_max).ok()?;
        let mut window = Self::empty(source.base_offset..source.next_offset);
        let mut next = source.base_offset;
        while let Some(raw) = stream.next_record().ok()? {
            window.add_gap(next..raw.offset);
            next = raw.offset.next();
            if source.is_only_gaps {
                continue;
            }

            if window.bytes >= WINDOW_BYTES {
                if raw.offset > offset {
                    window.offsets.end = raw.offset;
                    return Some(window);
                }
                window = Self::empty(raw.offset..source.next_offset);
            }

            let [key, value] = [raw.key, raw.value()].map(|bytes| bytes.map(Bytes::copy_from_slice));
            let headers = raw.headers(HEADERS_MAX)?;
            let len = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
            let each = headers.iter().map(|one| size_of::<RecordHeader>() + one.key.len() + len(&one.value));
            window.bytes += size_of::<Record>() + len(&key) + len(&value) + each.sum::<usize>();
            let record = Record { offset: raw.offset, timestamp: raw.created(), key, value, headers };
            window.records.as_mut()?.push(record);
        }

        window.add_gap(next..source.next_offset);
        Some(window)
    }

    fn add_gap(&mut self, gap: Offsets) {
        if !gap.is_empty() {
            self.bytes += size_of::<Offsets>();
            self.gaps.push(gap);
        }
    }

    /// The decoded records whose offsets are in `range`; `None` if the batch couldn't be decoded.
    pub fn records_in(&self, range: &Offsets) -> Option<&[Record]> {
        let records = self.records.as_ref()?;
        let position = |offset| records.partition_point(|record| record.offset < offset);
        records.get(position(range.start)..position(range.end))
    }

    /// The offsets without a record, in ascending order. Empty if the decoding failed.
    pub fn gaps(&self) -> &[Offsets] {
        &self.gaps
    }

    /// The ranges of offsets without a record, as after compaction, that overlap `range`.
    pub fn gaps_in(&self, range: &Offsets) -> impl Iterator<Item = Offsets> {
        let first = self.gaps.partition_point(|gap| gap.end <= range.start);
        self.gaps[first..].iter().take_while(|gap| gap.start < range.end).cloned()
    }
}

/// The cache key of a decoded part (window) of a batch: the batch, and the part's first offset.
type WindowKey = (DecodedBatchKey, Offset);

/// A cache of recently decoded records, in parts (windows) of batches. Limited by total size and by age.
#[derive(Default)]
pub(super) struct DecodedBatchCache {
    windows: BTreeMap<WindowKey, Arc<DecodedWindow>>,
    /// The key of each cache entry with the time when it was decoded, oldest first.
    ages: VecDeque<(Instant, WindowKey)>,
    bytes: usize,
}

impl DecodedBatchCache {
    pub fn get(&self, source: DecodedBatchKey, offset: Offset) -> Option<Arc<DecodedWindow>> {
        let (_, window) = self.windows.range((source, Offset::ZERO)..=(source, offset)).next_back()?;
        window.offsets.contains(&offset).then(|| Arc::clone(window))
    }

    pub fn insert(&mut self, source: DecodedBatchKey, window: Arc<DecodedWindow>) {
        let key = (source, window.offsets.start);
        if let Entry::Vacant(entry) = self.windows.entry(key) {
            self.bytes += window.bytes;
            self.ages.push_back((Instant::now(), key));
            entry.insert(window);
        }

        while self.bytes > CACHE_BYTES {
            self.remove_oldest();
        }
    }

    /// Drops the cache entries that are older than `CACHE_TIME`. Returns the time until the next entry
    /// expires, or `None` if the cache is empty.
    pub fn expire(&mut self) -> Option<Duration> {
        loop {
            let (decoded_at, _) = self.ages.front()?;
            match CACHE_TIME.checked_sub(decoded_at.elapsed()) {
                Some(left) if !left.is_zero() => return Some(left),
                _ => self.remove_oldest(),
            }
        }
    }

    fn remove_oldest(&mut self) {
        let oldest = self.ages.pop_front().and_then(|(_, key)| self.windows.remove(&key));
        self.bytes -= oldest.expect("each window has an age, and takes bytes").bytes;
    }
}
