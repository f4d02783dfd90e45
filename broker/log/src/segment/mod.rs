//! A log segment: the file that holds the batches from one base offset on, and the segment's index. The
//! batches lie back to back in the file.
//!
//! Only the log's writer writes to a segment. Any thread may read the segment up to its published length.
//!
//! | file | job |
//! |---|---|
//! | `index`, `lookup` | the sparse index, and finding a batch with it |
//! | `position_cache`, `read_positions` | the positions of the last batches; where readers will continue |
//! | `postponed` | writes of a journal replay that wait in memory because the disk is full |
//! | `checksums`, `holes` | verifying what comes from the disk; scanning around corrupt bytes |
//! | `cleaned`, `swap` | what compaction needs of a segment; replacing segment files by a rewritten file |

pub(super) mod checksums;
mod cleaned;
mod holes;
pub(super) mod index;
mod lookup;
pub(super) mod position_cache;
mod postponed;
pub(super) mod read_positions;
pub(super) mod swap;

use std::fmt;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64, Ordering};

use bytes::Bytes;
use loggos_protocol::batch::Batch;
use loggos_protocol::ids::{Offset, Timestamp};
use loggos_storage::contention::Device;
use loggos_storage::disk::{DirEntry, Disk, DiskFile, is_full, is_out_of_descriptors};
use loggos_sync::Mutex;

pub(super) use crate::files::file_names::{INDEX_SUFFIX, LOG_SUFFIX};
use crate::files::file_system_sync::FileSystemSync;
use crate::files::open_files::{FileSyncPoint, OpenFiles, SegmentFile};
use crate::files::removal::{self, DeletionReason};
use crate::files::throughput::ByteCount;
use crate::policy::SegmentSummary;
pub(super) use cleaned::EmptyPairs;
pub(super) use holes::{Hole, SegmentScanner};
use index::SegmentIndex;
pub(super) use lookup::{BatchPosition, SegmentIndexState, is_corruption};

/// A segment preallocates disk space in steps of its own current size, within these bounds. So a full disk
/// fails the append instead of a later sync, and a small log stays small.
const RESERVE_MIN: u64 = 4 << 10;
const RESERVE_MAX: u64 = 4 << 20;
/// The index interval, in bytes, for an index that has to be rebuilt when its segment is sealed.
const INDEX_EVERY: u64 = 4096;

/// The disk space that a segment of `len` bytes preallocates at once.
pub(super) fn reserve_step(len: u64, segment_bytes: u64) -> u64 {
    len.clamp(RESERVE_MIN, RESERVE_MAX).min(segment_bytes.saturating_sub(len))
}

pub(super) struct Segment {
    pub base: Offset,
    file: Arc<SegmentFile>,
    postponed: postponed::PostponedWrites,
    pub(super) index_path: PathBuf,
    /// Whether recovery found no index file when it listed the directory, so that the index is built without
    /// first trying to open that file.
    pub lacked_index_file: bool,
    reserved: AtomicU64,
    /// Counts the changes to the directory that this segment's sync must make durable: its own creation, and
    /// removals of later segments. `name_changes_synced` counts the changes that are durable.
    name_changes: AtomicU32,
    name_changes_synced: AtomicU32,
    pub(super) index: Mutex<SegmentIndexState>,
    /// Which bytes of the segment may have come from the disk, and so need their checksums verified before
    /// they are sent.
    pub unchecked: Mutex<UncheckedRanges>,
    pub empty_pairs: Mutex<EmptyPairs>,
    /// The corrupt or missing ranges that a scan has found, in order. Lookups and reads skip these ranges.
    pub holes: Mutex<Vec<Hole>>,
    gaps_before: AtomicI64,
    /// Whether the index was already rebuilt because a lookup had to scan far beyond an index entry. That is
    /// done at most once.
    is_reindexed: AtomicBool,
    /// Whether a test for cached bytes (a read that refuses to wait for the disk) has ever succeeded on this
    /// segment, which shows that the file system supports such tests.
    pub answers_probes: AtomicBool,
    /// The furthest position at which a consumer has read with direct I/O.
    pub read_directly_at: AtomicU64,
    /// The segment is known to have no records before this offset. Used to tell whether deleted records,
    /// which lie before the log start offset, still have to be erased from the file.
    pub erased_before: AtomicI64,
}

/// Tracks which bytes of a segment need their checksums verified before they are sent.
#[derive(Clone, Debug, Default)]
pub(super) struct UncheckedRanges {
    /// The bytes from this file position on need no verification, because this process wrote them through the
    /// page cache.
    pub end: u64,
    /// The ranges before `end` that were verified, disjoint and ascending.
    pub checked: Vec<(u64, u64)>,
}

impl UncheckedRanges {
    /// Whether all of `from..to` may be sent without verification.
    pub(super) fn covers(&self, from: u64, to: u64) -> bool {
        let to = to.min(self.end);
        from >= to || self.checked.iter().any(|(start, end)| *start <= from && to <= *end)
    }

    /// The first file position from `from` on whose checksum still needs verifying, if there is one.
    pub(super) fn first_from(&self, from: u64) -> Option<u64> {
        let checked = self.checked.iter().find(|(start, end)| (*start..*end).contains(&from));
        let first = checked.map_or(from, |(_, end)| *end);
        (first < self.end).then_some(first)
    }

    /// Marks the bytes `from..to` as needing their checksums verified before they are sent.
    pub(super) fn invalidate(&mut self, from: u64, to: u64) {
        if self.end < to {
            // Moving `end` up would make the bytes from the old `end` to `to` count as unverified. This
            // process wrote those bytes, so list them as verified first. `from..to` is taken out below.
            self.note(self.end, to);
            self.end = to;
        }

        let apart = |(start, end): (u64, u64)| [(start, end.min(from)), (start.max(to), end)];
        self.checked = self.checked.drain(..).flat_map(apart).filter(|(start, end)| start < end).collect();
        debug_assert!(from >= to || !self.covers(from, to), "suspect bytes are checked before they are sent");
    }

    /// Records that the checksums of the bytes `from..to` were verified.
    pub(super) fn note(&mut self, from: u64, to: u64) {
        let mut merged = (from, to);
        self.checked.retain(|(start, end)| {
            let apart = *end < merged.0 || *start > merged.1;
            if !apart {
                merged = (merged.0.min(*start), merged.1.max(*end));
            }
            apart
        });
        self.checked.push(merged);
        self.checked.sort_unstable();
        debug_assert!(self.covers(from, to), "bytes are checked once");
    }
}

/// A segment's state from just before a sync of the whole file system, which that sync makes durable.
#[derive(Clone, Copy)]
pub(super) struct SharedSync {
    bytes: FileSyncPoint,
    name_changes: u32,
}

/// When and how an appended batch is written to its segment's file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum WriteMode {
    /// To the page cache, before the append returns.
    #[default]
    Immediate,
    /// To the page cache, together with later batches, if the segment's write buffer has room.
    Buffered,
    /// By direct I/O, as part of the next sync.
    Direct,
}

/// A batch to append to a segment, with the options for the write.
#[derive(Clone, Copy, Debug)]
pub(super) struct BatchToAppend<'a> {
    pub batch: &'a Batch,
    pub mode: WriteMode,
    /// The maximum timestamp of the batch's records, or `NONE`.
    pub time: Timestamp,
    /// The size at which the segment rolls.
    pub segment_bytes: u64,
}

pub(super) fn file_name(base: Offset, suffix: &str) -> String {
    format!("{:020}{suffix}", base.raw())
}

impl Segment {
    pub(super) fn create(files: &Arc<OpenFiles>, dir: &Path, base: Offset) -> io::Result<Self> {
        let segment = Self::bare(files, dir, base, 0);
        segment.file.create()?;
        Ok(segment)
    }

    /// Opens an existing segment from its directory entry. The index is checked at its first use. For the
    /// active segment, the caller reopens or rebuilds the index.
    pub(super) fn open(files: &Arc<OpenFiles>, dir: &Path, base: Offset, found: &DirEntry) -> Self {
        let mut segment = Self::bare(files, dir, base, found.len);
        segment.name_changes = AtomicU32::new(0);
        // An earlier process may have preallocated space beyond the file's end. Set `reserved` to a nonzero
        // value, which makes `seal` release such space when the segment is rolled.
        segment.reserved = AtomicU64::new(found.len);
        segment.unchecked.get_mut().end = found.len;

        let known = segment.index.get_mut();
        known.index = SegmentIndex::trust_sealed(segment.index_path.clone());
        let modified = Timestamp::new(found.modified);
        known.begun = modified;
        known.changed = modified;
        segment
    }

    /// A segment in memory only: none of its files is opened or created yet.
    pub(super) fn bare(files: &Arc<OpenFiles>, dir: &Path, base: Offset, len: u64) -> Self {
        let index_path = dir.join(file_name(base, INDEX_SUFFIX));
        let path = dir.join(file_name(base, LOG_SUFFIX));
        Self {
            base,
            file: SegmentFile::new(Arc::clone(files), path, len),
            postponed: postponed::PostponedWrites::default(),
            reserved: AtomicU64::new(0),
            name_changes: AtomicU32::new(1),
            name_changes_synced: AtomicU32::new(0),
            index: Mutex::new(SegmentIndexState::new(index_path.clone())),
            index_path,
            lacked_index_file: false,
            unchecked: Mutex::new(UncheckedRanges::default()),
            empty_pairs: Mutex::default(),
            holes: Mutex::default(),
            gaps_before: AtomicI64::new(0),
            is_reindexed: AtomicBool::new(false),
            answers_probes: AtomicBool::new(false),
            read_directly_at: AtomicU64::new(0),
            erased_before: AtomicI64::new(0),
        }
    }

    /// A segment that belongs to no log, over a file that the caller has written.
    pub(super) fn over(files: &Arc<OpenFiles>, base: Offset, file: Arc<SegmentFile>) -> Self {
        let bare = Self::bare(files, file.path().parent().unwrap_or(file.path()), base, 0);
        Self { file, ..bare }
    }

    pub(super) fn path(&self) -> &Path {
        self.file.path()
    }

    #[inline]
    pub(super) fn len(&self) -> u64 {
        self.file.len()
    }

    pub(super) fn device(&self) -> Device {
        self.file.device()
    }

    pub(super) fn disk(&self) -> &dyn Disk {
        self.file.disk().as_ref()
    }

    /// Runs `work`, which waits for the disk, without stalling the thread's other async tasks. See
    /// [`OpenFiles::blocking`].
    pub(super) fn blocking<T>(&self, work: impl FnOnce() -> T) -> T {
        self.file.blocking(work)
    }

    /// Fills `buffer` from the segment's open `file`. Tries the page cache first, and only after a miss goes
    /// through `blocking`, which keeps the thread's other async tasks running.
    pub(super) fn read_exact_at(
        &self,
        file: &dyn DiskFile,
        buffer: &mut [u8],
        position: u64,
    ) -> io::Result<()> {
        if file.read_if_cached(buffer, position) == Some(true) {
            return Ok(());
        }
        self.blocking(|| file.read_exact_at(buffer, position))
    }

    /// Whether it is legitimate that the segment ends at `len` although its file is longer. Kafka may have
    /// appended to a hard-linked file after its import. The file must have been opened before, so that
    /// `is_shared` is known.
    ///
    /// True if the file is still shared with Kafka, or if the index file's trailer records exactly this
    /// segment length.
    pub(super) fn may_end_at(&self, len: u64) -> bool {
        let mut index = SegmentIndex::trust_sealed(self.index_path.clone());
        len < self.len() && (self.file.is_shared() || index.last_where(self.disk(), len, |_| false).is_ok())
    }

    /// If the file was imported as a hard link and is still shared with Kafka, replaces it by a private copy.
    pub(super) fn unshare(&self) -> io::Result<()> {
        self.file.open_to_write().map(drop)
    }

    /// Sets where the segment ends in its file, to which Kafka may have appended since the import. The file
    /// is not changed.
    pub(super) fn end_at(&self, len: u64) {
        self.file.set_synced(len);
        self.reserved.store(0, Ordering::Relaxed);
    }

    /// Creates an empty file if the segment's file was deleted from outside the broker.
    pub(super) fn create_if_removed(&self) -> io::Result<()> {
        if self.lacks_file() {
            return Ok(());
        }

        match self.file.open() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => self.file.create(),
            opened => opened.map(drop),
        }
    }

    /// Appends one batch to the file, and returns the batch's position. After an error the file is unchanged.
    #[inline(always)]
    pub(super) fn append(&self, piece: BatchToAppend<'_>, now: Timestamp, interval: u64) -> io::Result<u64> {
        debug_assert!(!self.has_postponed(), "a log with postponed writes takes no appends");
        self.file.check()?;
        let file = self.file.open_to_write()?;
        let position = self.len();
        let len = piece.batch.len() as u64;
        let header = piece.batch.header.encode();
        let payload = &piece.batch.payload;
        debug_assert_eq!(
            len,
            piece.batch.header.total_len() as u64,
            "a header gives the next batch's position"
        );

        if position + len > self.reserved.load(Ordering::Relaxed) {
            self.file.after_direct_write(&file, || {
                self.reserve(file.as_ref(), position + len, piece.segment_bytes)
            })?;
        }

        let is_buffered =
            piece.mode == WriteMode::Buffered && self.file.buffer(&file, &[&header, payload])?;
        if piece.mode == WriteMode::Direct {
            file.enqueue([Bytes::copy_from_slice(&header), payload.clone()], position);
            // Mark the batch as needing a checksum verification. Direct I/O bypasses the page cache, so
            // readers will get the batch from the disk. They couldn't detect that, because the batch's first
            // and last page are cached.
            self.unchecked.lock().end = position + len;
        } else if !is_buffered && let Err(error) = self.file.write_batch(&file, &header, payload, position) {
            if self.file.is_unsynced() {
                // Treat all unsynced bytes of the file as possibly lost. This error may belong to an earlier
                // write: some file systems report a write's failure at a later write, and only once.
                self.file.invalidate(&error);
            }
            // Cut off whatever the failed write has left, so that those bytes are never taken for a batch.
            file.set_len(position)?;
            return Err(error);
        }

        let located = BatchPosition { position, header: piece.batch.header };
        self.note_if_empty(&located);
        let mut known = self.index.lock();
        debug_assert!(known.detached.is_none(), "nothing is appended to a replaced segment");
        debug_assert_eq!(self.len(), position, "a segment has one writer");
        known.note(self.base, &located, piece.time, interval);
        known.changed = now;
        if position == 0 {
            known.begun = now;
        }

        // The new length is published under the index lock, so that an index rebuild sees a batch in both the
        // file and the index, or in neither.
        self.file.appended(position + len);
        Ok(position)
    }

    /// Preallocates `bytes` more if the disk has space. Called before a direct I/O write, so that appends
    /// during that write needn't preallocate, which would wait for the write to finish.
    pub(super) fn reserve_ahead(&self, bytes: u64, segment_bytes: u64) {
        if let Ok(file) = self.file()
            && !self.file.is_shared()
        {
            let _ = self.reserve(file.as_ref(), segment_bytes.min(self.len() + bytes), segment_bytes);
        }
    }

    /// Writes the write buffer to the page cache, if the buffer has bytes from before `end`.
    pub(super) fn write_buffer_before(&self, end: u64) -> io::Result<()> {
        self.file.write_buffer_before(end)
    }

    /// Moves the appends that wait in memory into the page cache.
    pub(super) fn drain(&self) -> io::Result<()> {
        self.file.drain()
    }

    fn reserve(&self, file: &dyn DiskFile, needed: u64, segment_bytes: u64) -> io::Result<()> {
        let from = self.reserved.load(Ordering::Relaxed).max(self.len());
        if needed <= from {
            return Ok(());
        }

        let step = reserve_step(from, segment_bytes).max(needed - from);
        if file.reserve(from, step).is_err() {
            // Preallocating a whole step has failed, but the disk may still have space for just the bytes of
            // this append.
            file.reserve(from, needed - from)?;
            self.reserved.store(needed, Ordering::Relaxed);
        } else {
            self.reserved.store(from + step, Ordering::Relaxed);
        }
        Ok(())
    }

    #[inline]
    pub(super) fn facts(&self) -> SegmentSummary {
        let known = self.index.lock();
        SegmentSummary {
            base: self.base,
            len: self.len(),
            first_timestamp: known.first_timestamp,
            max_timestamp: known.is_timed.then_some(known.max_timestamp),
            begun: known.begun,
            changed: known.changed,
        }
    }

    /// Restores the segment's timestamps from a checkpoint. `is_timed` is whether they come from the records,
    /// and not only from the batch headers.
    pub(super) fn set_times(&self, first: Option<Timestamp>, max: Timestamp, is_timed: bool) {
        let mut known = self.index.lock();
        known.first_timestamp = first.filter(|first| first.raw() >= 0);
        known.max_timestamp = max;
        known.is_timed = is_timed;
    }

    /// Seals the segment, so that nothing more is appended. Sealing must work on a full disk, because only a
    /// sealed segment can be deleted. An index that a full disk refuses stays in memory, and is rebuilt after
    /// a restart.
    pub(super) fn seal(&self) -> io::Result<()> {
        if self.has_postponed() {
            return Ok(());
        }

        let file = self.file()?;
        self.file.check()?;
        self.drain()?;
        let reserved = self.reserved.swap(0, Ordering::Relaxed);
        if reserved > 0 && !self.file.is_shared() {
            // Release the space that was preallocated beyond the end.
            file.set_len(self.len())?;
        }

        let sealed = self.index.lock().index.seal(self.disk(), self.len());
        match sealed {
            Err(error) if is_full(&error) => Ok(()),
            Err(error) if !is_out_of_descriptors(&error) => {
                let path = self.index_path.display();
                tracing::warn!(%error, %path, "can't seal an index; rebuilding it from its segment");
                self.rebuild_index(INDEX_EVERY)?;
                self.index.lock().index.seal(self.disk(), self.len())
            }
            sealed => sealed,
        }
    }

    /// Writes the in-memory index entries and the segment's dirty pages to disk, and waits, but doesn't sync.
    /// Returns how many bytes of the segment were written.
    pub(super) fn write_out(&self) -> io::Result<u64> {
        self.check_complete()?;
        self.store_index()?;
        self.file.write_out()
    }

    pub(super) fn write_out_in_steps(&self, on_step: &dyn Fn(u64)) -> io::Result<()> {
        self.file.write_out_in_steps(on_step)
    }

    pub(super) fn write_out_within_budget(&self) -> io::Result<()> {
        self.file.write_out_within_budget()
    }

    fn store_index(&self) -> io::Result<()> {
        let index = &mut self.index.lock().index;
        // The first index entry only points at the segment's start, so a small segment needs no index file.
        if index.count() <= 1 {
            return Ok(());
        }
        match index.store(self.disk()) {
            // Ignore a full disk: the index entries stay in memory until there is space for them.
            Err(error) if !is_full(&error) => Err(error),
            _ => Ok(()),
        }
    }

    /// Prepares for a sync of the file system, and returns the state that the sync will cover. `None` if the
    /// segment needs its own sync.
    pub(super) fn begin_shared_sync(&self, file_system: &FileSystemSync) -> Option<SharedSync> {
        if self.has_postponed() || !self.file.is_covered_by(file_system) {
            return None;
        }

        self.store_index().ok()?;
        let bytes = self.file.begin_shared_sync()?;
        Some(SharedSync { bytes, name_changes: self.name_changes.load(Ordering::Acquire) })
    }

    /// Records that a sync of the whole file system has succeeded. The argument is the result of
    /// `begin_shared_sync`. Returns false if the segment still needs its own sync.
    pub(super) fn end_shared_sync(&self, SharedSync { bytes, name_changes }: SharedSync) -> bool {
        debug_assert!(name_changes <= self.name_changes.load(Ordering::Acquire), "a sync covers the past");
        self.name_changes_synced.fetch_max(name_changes, Ordering::AcqRel);
        self.file.end_shared_sync(bytes)
    }

    /// If the cache of open files has closed this segment's file with unsynced bytes, makes those bytes
    /// durable by a sync of the file system. If that fails, marks the bytes as lost.
    pub(super) fn sync_while_closed(&self) {
        let _ = self.file.sync_while_closed();
    }

    fn is_named(&self) -> bool {
        self.name_changes_synced.load(Ordering::Acquire) == self.name_changes.load(Ordering::Acquire)
    }

    /// Whether the byte at `position` is synced, so that the page cache may drop it.
    pub(super) fn is_synced_at(&self, position: u64) -> bool {
        position < self.file.synced_len() && !self.has_postponed()
    }

    pub(super) fn synced_len(&self) -> u64 {
        self.file.synced_len()
    }

    pub(super) fn is_dirty(&self) -> bool {
        !self.is_named() || self.file.is_unsynced() || self.has_postponed()
    }

    pub(super) fn start_writeback(&self) {
        self.file.start_writeback();
    }

    pub(super) fn write_back(&self, written: &ByteCount) -> io::Result<bool> {
        self.file.write_back(written)
    }

    /// Records that files in the segment's directory were added or removed, so that the next sync also syncs
    /// the directory.
    pub(super) fn neighbours_changed(&self) {
        self.name_changes.fetch_add(1, Ordering::AcqRel);
    }

    /// Makes the segment's bytes and its directory entry durable. Returns whether the directory had to be
    /// synced.
    pub(super) fn sync(&self) -> io::Result<bool> {
        self.check_complete()?;
        self.sync_written()
    }

    /// Like [`Segment::sync`], but succeeds even if bytes from a journal replay still wait in memory because
    /// the disk is full.
    pub(super) fn sync_written(&self) -> io::Result<bool> {
        self.file.sync()?;

        // Read the count of directory changes before syncing the directory. A change during the sync may not
        // be durable, and must not be recorded as synced.
        let name_changes = self.name_changes.load(Ordering::Acquire);
        let is_named = self.is_named();
        if !is_named {
            if let Some(dir) = self.path().parent() {
                self.disk().sync_dir(dir)?;
            }
            self.name_changes_synced.fetch_max(name_changes, Ordering::AcqRel);
        }
        Ok(!is_named)
    }

    /// Writes a batch from the journal, even if the file seems to have the batch: the page cache may hold
    /// bytes that never reached the disk, and the next sync would succeed without writing them.
    pub(super) fn restore(&self, position: u64, bytes: &[u8]) -> io::Result<()> {
        // Keep the handle until the file is marked as unsynced, so that the file isn't closed without a sync.
        let file = self.file.open_to_write()?;
        file.write_all_at(&[IoSlice::new(bytes)], position)?;
        self.file.written_again(position, position + bytes.len() as u64);
        Ok(())
    }

    /// If a full disk has failed a write, the position from which bytes may have been dropped.
    pub(super) fn lost_from(&self) -> Option<u64> {
        self.file.lost_from()
    }

    /// Writes again the unsynced batches that a full disk may have dropped, taking their bytes from the page
    /// cache. Skips the ranges in `restored`, which the caller has already rewritten. Returns the file
    /// position of the first batch that is no longer intact, if any.
    pub(super) fn refill(&self, restored: &UncheckedRanges) -> io::Result<Option<u64>> {
        let Some(from) = self.lost_from() else { return Ok(None) };
        let mut at = from;
        let mut failed = Ok(());
        let walked = self.walk(from, self.len(), &mut |located| {
            let rewritten = match self.batch_at(&located) {
                Ok(_) if restored.covers(located.position, located.end()) => Ok(()),
                Ok(batch) => self.restore(located.position, &batch.to_bytes()),
                Err(error) => Err(error),
            };
            match rewritten {
                Ok(()) => at = located.end(),
                Err(error) => failed = Err(error),
            }
            failed.is_ok()
        });

        match walked.and(failed) {
            Err(error) if !is_corruption(&error) => return Err(error),
            _ => {}
        }

        self.unchecked.lock().invalidate(from, self.len());
        self.file.refilled();
        Ok((at < self.len()).then_some(at))
    }

    /// Truncates the file at `position`, and rebuilds the index.
    pub(super) fn truncate_and_reindex(&self, position: u64, interval: u64) -> io::Result<()> {
        self.truncate(position)?;
        match self.rebuild_index(interval) {
            // The remaining batches are corrupt, so leave the index empty. Lookups then read from the
            // segment's start, until a repair scan has located the corruption.
            Err(error) if is_corruption(&error) => {
                self.index.lock().index = SegmentIndex::new(self.index_path.clone());
                Ok(())
            }
            rebuilt => rebuilt,
        }
    }

    /// Truncates the file at `position`, without updating the index.
    pub(super) fn truncate(&self, position: u64) -> io::Result<()> {
        self.index.lock().truncations += 1;
        self.truncate_bytes(position)?;

        self.empty_pairs.lock().truncate(position);
        self.holes.lock().retain(|hole| hole.bytes.start < position);
        self.reserved.store(0, Ordering::Relaxed);
        let mut unchecked = self.unchecked.lock();
        unchecked.end = unchecked.end.min(position);
        Ok(())
    }

    /// Removes an index file that may describe truncated batches. The segment's next sync makes the removal
    /// durable.
    pub(super) fn remove_index(&self) -> io::Result<()> {
        self.neighbours_changed();
        removal::remove_metadata(self.disk(), &self.index_path)
    }

    /// Removes the segment's files. Readers that have the files open can continue.
    pub(super) fn remove(&self, evidence: DeletionReason) -> io::Result<()> {
        if self.lacks_file() {
            return Ok(());
        }

        removal::remove_records(self.disk(), self.path(), evidence)?;
        removal::remove_metadata(self.disk(), &self.index_path)
    }
}

impl fmt::Debug for Segment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Segment")
            .field("path", &self.path())
            .field("len", &self.len())
            .finish_non_exhaustive()
    }
}
