//! The offset map: the latest offset of each key in the dirty part of a log.
//!
//! Keys are stored as 128-bit SipHash digests under a secret that is drawn for each pass. A collision would
//! remove a record, so producers must not be able to construct one.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hash, Hasher};
use std::ops::Range;

use loggos_protocol::batch::{Batch, BatchError, BatchHeader, DEFAULT_RECORDS_LIMIT, RecordStream};
use loggos_protocol::ids::Offset;
use siphasher::sip128::SipHasher13;

/// The size of one slot in the hash table: digest, relative offset and control byte.
const SLOT_BYTES: usize = 16 + 4 + 1;

#[derive(Clone, Copy, PartialEq, Eq)]
struct Digest([u8; 16]);

impl Hash for Digest {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write(&self.0);
    }
}

/// Uses a digest's first bytes as its hash.
#[derive(Default)]
struct DigestPrefixHasher(u64);

impl Hasher for DigestPrefixHasher {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = u64::from_ne_bytes(bytes.first_chunk().copied().unwrap_or_default());
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// The latest offset of each key in a run of batches. The table grows on demand.
pub(super) struct OffsetMap {
    hasher: SipHasher13,
    capacity: usize,
    /// The offsets of the batches that were added.
    range: Option<Range<Offset>>,
    /// Each key's latest offset, relative to the start of `range`.
    latest: HashMap<Digest, u32, BuildHasherDefault<DigestPrefixHasher>>,
    /// Whether `range` has records that lack a key or can't be decoded.
    has_unmapped: bool,
}

impl OffsetMap {
    /// A map whose table takes at most `bytes`, unless a single batch needs more.
    pub(super) fn new(bytes: usize, secret: [u8; 16]) -> Self {
        // The table has a power of two of slots, and fills seven eighths of them.
        let capacity = (1 << (bytes / SLOT_BYTES).max(8).ilog2()) / 8 * 7;
        let hasher = SipHasher13::new_with_key(&secret);
        Self { hasher, capacity, range: None, latest: HashMap::default(), has_unmapped: false }
    }

    /// Whether the next batch fits into the map. The first batch always fits, so that every pass makes
    /// progress.
    pub(super) fn has_capacity_for(&self, header: &BatchHeader) -> bool {
        self.range.as_ref().is_none_or(|range| {
            self.latest.len() + header.record_count.unsigned_abs() as usize <= self.capacity
                && header.last_offset().raw() - range.start.raw() <= i64::from(u32::MAX)
        })
    }

    /// Adds the next batch of committed records, for which there must be capacity.
    pub(super) fn add(&mut self, batch: &Batch) {
        debug_assert!(self.has_capacity_for(&batch.header), "the offset map is bounded");
        debug_assert!(!batch.header.is_control(), "a marker supersedes no record");

        let start = self.range.as_ref().map_or(batch.header.base_offset, |range| range.start);
        self.range = Some(start..batch.header.next_offset());

        let keys = self.keys_of(batch, start);
        self.has_unmapped |=
            !keys.as_ref().is_ok_and(|keys| keys.len() == batch.header.record_count as usize);
        for (digest, offset) in keys.unwrap_or_default() {
            self.latest.insert(digest, offset);
        }
    }

    /// The digests of a batch's keys, with their offsets relative to `start`. All keys are collected before
    /// any is added to the map, because a record of an undecodable batch must not supersede another record.
    fn keys_of(&self, batch: &Batch, start: Offset) -> Result<Vec<(Digest, u32)>, BatchError> {
        let mut records = RecordStream::keys(batch, DEFAULT_RECORDS_LIMIT)?;
        let mut keys = Vec::new();
        while let Some(record) = records.next_record()? {
            if let Some(key) = record.key {
                keys.push((self.digest(key), (record.offset.raw() - start.raw()) as u32));
            }
        }
        Ok(keys)
    }

    fn digest(&self, key: &[u8]) -> Digest {
        Digest(self.hasher.hash(key).as_bytes())
    }

    pub(super) fn finish(self) -> LatestOffsets {
        let mut sorted: Vec<u32> = self.latest.values().copied().collect();
        sorted.sort_unstable();
        LatestOffsets { range: self.range.clone().unwrap_or_default(), map: self, sorted }
    }
}

/// A finished offset map, which tells whether a record is superseded by a later one with its key. For a
/// record within the mapped `range`, that is a search for its offset among the latest offsets (`sorted`), so
/// that its key needn't be hashed again.
pub(super) struct LatestOffsets {
    map: OffsetMap,
    range: Range<Offset>,
    sorted: Vec<u32>,
}

impl LatestOffsets {
    /// Whether a later record has the key of the committed record at `offset`.
    ///
    /// If `offset` is within the mapped `range`, the record's batch must have been added and decoded, or all
    /// its records would seem superseded. `CompactionFilter` keeps an undecodable batch whatever this
    /// returns.
    pub(super) fn is_superseded(&self, key: &[u8], offset: Offset) -> bool {
        if self.range.contains(&offset) {
            return !self.has_latest_in(offset, offset);
        }
        offset < self.range.start && self.map.latest.contains_key(&self.map.digest(key))
    }

    /// Whether all records of a committed batch are known to be superseded, without decompressing it.
    pub(super) fn is_batch_superseded(&self, header: &BatchHeader) -> bool {
        !self.map.has_unmapped
            && self.range.contains(&header.base_offset)
            && !self.has_latest_in(header.base_offset, header.last_offset())
    }

    fn has_latest_in(&self, first: Offset, last: Offset) -> bool {
        let absolute = |relative: &u32| self.range.start.plus(i64::from(*relative));
        let at = self.sorted.partition_point(|relative| absolute(relative) < first);
        self.sorted.get(at).is_some_and(|relative| absolute(relative) <= last)
    }
}
