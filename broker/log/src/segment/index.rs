//! A segment's sparse index, with one entry per `index.interval.bytes` of log. The index maps offsets and
//! timestamps to file positions. It is only a hint that can always be rebuilt from the segment, and its file
//! is checked before use.
//!
//! ```text
//! entry (16 bytes)   offset minus base u32 | position u32 | greatest time of what lies before i64
//! seal  (16 bytes)   magic u32 | entries u32 | crc32 of the entries u32 | length of the segment u32
//! ```
//! An active segment's index file grows at each checkpoint, by writes without a sync. A sealed segment's file
//! is compared with its seal at first use. Both kinds are searched by reads instead of a memory mapping,
//! because a failed read is an error that can be handled by rebuilding the index.

use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Buf;
use loggos_protocol::ids::Timestamp;
use loggos_storage::contention;
use loggos_storage::disk::{Disk, DiskFile, OpenMode};

/// The size of an index entry in bytes, which is also the size of the seal: the trailer with a checksum that
/// ends the index file of a closed segment.
pub(super) const ENTRY: usize = 16;
/// Once a binary search has narrowed the candidates down to this many entries, it reads them all at once.
const ENTRIES_PER_READ: usize = 256;
const SEAL_MAGIC: u32 = 0x4c47_4958;

/// A position in a segment from which a search can start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct IndexEntry {
    /// A batch's base offset minus the segment's.
    pub relative: u32,
    /// The byte position in the segment file of the batch whose offset is `relative`.
    pub position: u32,
    /// The maximum timestamp of all earlier batches in the segment, or `i64::MIN`.
    pub max_before: i64,
}

impl IndexEntry {
    fn encode(self) -> [u8; ENTRY] {
        let mut bytes = [0; ENTRY];
        bytes[..4].copy_from_slice(&self.relative.to_be_bytes());
        bytes[4..8].copy_from_slice(&self.position.to_be_bytes());
        bytes[8..].copy_from_slice(&self.max_before.to_be_bytes());
        bytes
    }

    fn decode(entry: &[u8; ENTRY]) -> Self {
        let mut bytes = entry.as_slice();
        Self { relative: bytes.get_u32(), position: bytes.get_u32(), max_before: bytes.get_i64() }
    }
}

/// The error of an index search that must not block: the index file isn't cached, so the search would have to
/// wait for the disk.
pub(super) struct NotCached;

/// A segment's sparse index. The older entries are in its file, and the newest are only in memory.
#[derive(Debug)]
pub(crate) struct SegmentIndex {
    path: PathBuf,
    /// How many entries the index file holds. The file is opened for each use, and never kept open.
    stored: usize,
    sealed: bool,
    /// Whether the index file of a closed segment was verified against its seal (the trailer with the
    /// checksum) since the broker started.
    checked: bool,
    /// The entries that follow those in the file, and are only in memory.
    tail: Vec<IndexEntry>,
}

impl SegmentIndex {
    /// An empty index, whose file is created when there is something to store.
    pub(crate) const fn new(path: PathBuf) -> Self {
        Self { path, stored: 0, sealed: false, checked: false, tail: Vec::new() }
    }

    /// Loads an active segment's index file, if it is valid: its entries rise and lie before `len`.
    pub(crate) fn load(disk: &dyn Disk, path: &Path, len: u64) -> Option<Self> {
        let file = disk.open(path, OpenMode::default()).ok()?;
        let mut bytes = vec![0; usize::try_from(file.len().ok()?).ok()?];
        read_from_start(file.as_ref(), &mut bytes).ok()?;

        let whole = bytes.len() / ENTRY * ENTRY;
        if !is_ascending(&bytes[..whole], len) {
            return None;
        }
        Some(Self { stored: whole / ENTRY, ..Self::new(path.to_owned()) })
    }

    /// The index of a sealed segment, whose file is checked at its first use.
    pub(super) fn trust_sealed(path: PathBuf) -> Self {
        Self { sealed: true, ..Self::new(path) }
    }

    pub(crate) fn push(&mut self, entry: IndexEntry) {
        self.tail.push(entry);
    }

    pub(crate) fn last(&self, disk: &dyn Disk) -> io::Result<Option<IndexEntry>> {
        match self.tail.last() {
            Some(last) => Ok(Some(*last)),
            None if self.stored == 0 => Ok(None),
            None => stored_entry(self.open(disk)?.as_ref(), self.stored - 1).map(Some),
        }
    }

    fn open(&self, disk: &dyn Disk) -> io::Result<Arc<dyn DiskFile>> {
        disk.open(&self.path, OpenMode::default())
    }

    /// The last entry for which `before` is true. `before` must be true for a prefix of the entries. `len` is
    /// the segment's length, which must match the length in the seal (the trailer of a closed segment's index
    /// file).
    ///
    /// # Errors
    /// Disk errors, and `InvalidData` if the seal doesn't match. The index must then be rebuilt.
    pub(super) fn last_where(
        &mut self,
        disk: &dyn Disk,
        len: u64,
        before: impl Fn(&IndexEntry) -> bool,
    ) -> io::Result<Option<IndexEntry>> {
        if !self.needs_file(&before) {
            return Ok(self.search_tail(before));
        }

        let file = self.open(disk)?;
        if self.needs_check() {
            self.stored = sealed_entries(file.as_ref(), len)?;
            self.checked = true;
        }
        self.search_file(|bytes, position| file.read_exact_at(bytes, position), before)
    }

    /// As [`SegmentIndex::last_where`], without waiting for the disk.
    pub(super) fn last_where_if_cached(
        &self,
        disk: &dyn Disk,
        before: impl Fn(&IndexEntry) -> bool,
    ) -> Result<Option<IndexEntry>, NotCached> {
        if !self.needs_file(&before) {
            return Ok(self.search_tail(before));
        }
        if self.needs_check() {
            return Err(NotCached);
        }

        let file = disk.open_if_cached(&self.path).ok_or(NotCached)?;
        let read = |bytes: &mut [u8], position| match file.read_if_cached(bytes, position) {
            Some(true) => Ok(()),
            Some(false) | None => Err(NotCached),
        };
        self.search_file(read, before)
    }

    /// A copy of this index with only the entries that are in its file, which can be searched without the
    /// index's lock. `None` if the segment is sealed (closed).
    pub(super) fn stored_if_active(&self) -> Option<Self> {
        (!self.sealed).then(|| Self { stored: self.stored, ..Self::new(self.path.clone()) })
    }

    const fn needs_check(&self) -> bool {
        self.sealed && !self.checked
    }

    fn needs_file(&self, before: impl Fn(&IndexEntry) -> bool) -> bool {
        !self.tail.first().is_some_and(before) && (self.stored > 0 || self.needs_check())
    }

    fn search_tail(&self, before: impl Fn(&IndexEntry) -> bool) -> Option<IndexEntry> {
        self.tail[..self.tail.partition_point(before)].last().copied()
    }

    fn search_file<E>(
        &self,
        read: impl Fn(&mut [u8], u64) -> Result<(), E>,
        before: impl Fn(&IndexEntry) -> bool,
    ) -> Result<Option<IndexEntry>, E> {
        debug_assert!(!self.needs_check(), "a sealed file is checked before it is searched");
        let mut low = 0;
        let mut high = self.stored;
        while high - low > ENTRIES_PER_READ {
            let middle = low.midpoint(high);
            let mut entry = [0; ENTRY];
            read(&mut entry, (middle * ENTRY) as u64)?;
            if before(&IndexEntry::decode(&entry)) { low = middle } else { high = middle }
        }

        let entries = &mut [[0; ENTRY]; ENTRIES_PER_READ][..high - low];
        read(entries.as_flattened_mut(), (low * ENTRY) as u64)?;
        let count = entries.partition_point(|entry| before(&IndexEntry::decode(entry)));
        Ok(entries[..count].last().map(IndexEntry::decode))
    }

    /// Writes the in-memory entries to the file, without a sync: an index that a crash loses is rebuilt.
    pub(crate) fn store(&mut self, disk: &dyn Disk) -> io::Result<()> {
        if self.sealed || self.tail.is_empty() {
            return Ok(());
        }

        let mode = OpenMode { create: true, truncate: self.stored == 0, ..OpenMode::default() };
        let file = disk.open(&self.path, mode)?;
        let bytes: Vec<u8> = self.tail.iter().flat_map(|entry| entry.encode()).collect();
        file.write_all_at(&[IoSlice::new(&bytes)], (self.stored * ENTRY) as u64)?;

        self.stored += self.tail.len();
        self.tail = Vec::new();
        Ok(())
    }

    /// Writes all entries to the index file, and appends the seal: a trailer with the entries' count and
    /// checksum, and the segment's length `len`. For a segment that won't grow any more.
    pub(crate) fn seal(&mut self, disk: &dyn Disk, len: u64) -> io::Result<()> {
        if self.sealed {
            return Ok(());
        }

        self.store(disk)?;
        assert!(self.tail.is_empty(), "the seal covers every entry");
        let mode = OpenMode { create: true, truncate: self.stored == 0, ..OpenMode::default() };
        let file = disk.open(&self.path, mode)?;
        let mut bytes = vec![0; self.stored * ENTRY];
        read_from_start(file.as_ref(), &mut bytes)?;

        let seal = [
            SEAL_MAGIC.to_be_bytes(),
            u32::try_from(self.stored).unwrap_or(u32::MAX).to_be_bytes(),
            crc32fast::hash(&bytes).to_be_bytes(),
            // The trailer includes the segment's length, so that an index file from before a truncation of
            // the segment is recognised as outdated.
            (len as u32).to_be_bytes(),
        ]
        .concat();
        file.write_all_at(&[IoSlice::new(&seal)], bytes.len() as u64)?;
        file.set_len((bytes.len() + seal.len()) as u64)?;

        self.sealed = true;
        self.checked = true;
        Ok(())
    }

    /// Moves the file's entries into memory, so that the file is not used again. If the file is unreadable,
    /// its entries are left out.
    pub(crate) fn detach(&mut self, disk: &dyn Disk, len: u64) {
        let read = |file: Arc<dyn DiskFile>| {
            let stored = if self.needs_check() { sealed_entries(file.as_ref(), len)? } else { self.stored };
            let mut bytes = vec![0; stored * ENTRY];
            read_from_start(file.as_ref(), &mut bytes).map(|()| bytes)
        };
        let bytes = self.open(disk).and_then(read).unwrap_or_default();

        self.tail.splice(..0, bytes.as_chunks().0.iter().map(IndexEntry::decode));
        self.stored = 0;
        self.sealed = true;
        self.checked = true;
    }

    /// The entries that were not written to the index file yet.
    pub(crate) fn into_unstored(self) -> Vec<IndexEntry> {
        self.tail
    }

    pub(crate) const fn is_sealed(&self) -> bool {
        self.sealed
    }

    pub(crate) fn count(&self) -> usize {
        self.stored + self.tail.len()
    }
}

/// Reads many index entries. Requests wait for the index's lock meanwhile, so this read is never throttled as
/// background I/O.
fn read_from_start(file: &dyn DiskFile, bytes: &mut [u8]) -> io::Result<()> {
    contention::in_foreground(|| file.read_exact_at(bytes, 0))
}

fn stored_entry(file: &dyn DiskFile, at: usize) -> io::Result<IndexEntry> {
    let mut bytes = [0; ENTRY];
    file.read_exact_at(&mut bytes, (at * ENTRY) as u64)?;
    Ok(IndexEntry::decode(&bytes))
}

/// The number of entries in a closed segment's index file. Fails with `InvalidData` unless the file's seal
/// (its trailer) matches the entries' count and checksum, and the segment's length `len`.
fn sealed_entries(file: &dyn DiskFile, len: u64) -> io::Result<usize> {
    let mut bytes = vec![0; file.len()? as usize];
    read_from_start(file, &mut bytes)?;

    let corrupt = || io::Error::new(io::ErrorKind::InvalidData, "an index file is corrupt");
    let at = bytes.len().checked_sub(ENTRY).ok_or_else(corrupt)?;
    let (entries, seal) = bytes.split_at(at);
    let word = |at: usize| u32::from_be_bytes([seal[at], seal[at + 1], seal[at + 2], seal[at + 3]]);
    let fits = word(0) == SEAL_MAGIC && word(4) as usize * ENTRY == entries.len() && word(12) == len as u32;
    let is_intact = fits && word(8) == crc32fast::hash(entries);
    if is_intact { Ok(entries.len() / ENTRY) } else { Err(corrupt()) }
}

fn is_ascending(entries: &[u8], len: u64) -> bool {
    let mut last: Option<IndexEntry> = None;
    for entry in entries.as_chunks().0.iter().map(IndexEntry::decode) {
        let follows = last.is_none_or(|last| {
            entry.relative > last.relative
                && entry.position > last.position
                && entry.max_before >= last.max_before
        });
        if !follows || u64::from(entry.position) >= len {
            return false;
        }
        last = Some(entry);
    }
    true
}

/// The search predicate for a timestamp: true for an entry whose earlier batches are all older than `time`.
pub(super) fn is_before(time: Timestamp) -> impl Fn(&IndexEntry) -> bool {
    move |entry| entry.max_before < time.raw()
}
