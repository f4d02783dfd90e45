//! One segment: the file of the batches from one base offset on, and its index. A batch's position plus its
//! length is the next batch's position.
//!
//! Only the log's writer writes it; any thread may read it, up to its published length.

mod cleaned;
mod holes;
mod lookup;
mod postponed;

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

pub(super) use crate::file_names::{INDEX_SUFFIX, LOG_SUFFIX};
use crate::file_system_sync::FileSystemSync;
use crate::index::Index;
use crate::open_files::{OpenFiles, SegmentFile, Unsynced};
use crate::policy::SegmentFacts;
use crate::removal::{self, Evidence};
use crate::throughput::ByteCount;
pub(super) use cleaned::EmptyPairs;
pub(super) use holes::{Hole, Scanner};
pub(super) use lookup::{BatchPosition, Indexed, is_corruption};

/// Space is reserved ahead in steps of a segment's own size, between these bounds, so that a full disk shows
/// at the append and a small log stays small.
const RESERVE_MIN: u64 = 4 << 10;
const RESERVE_MAX: u64 = 4 << 20;
/// The index interval if the index has to be rebuilt when its segment is closed.
const INDEX_EVERY: u64 = 4096;

/// The space that a segment of `len` bytes reserves ahead.
pub(super) fn reserve_step(len: u64, segment_bytes: u64) -> u64 {
    len.clamp(RESERVE_MIN, RESERVE_MAX).min(segment_bytes.saturating_sub(len))
}

pub(super) struct Segment {
    pub base: Offset,
    file: Arc<SegmentFile>,
    postponed: postponed::Postponed,
    pub(super) index_path: PathBuf,
    /// Whether the start has listed its directory without an index file, and so needn't look for one.
    pub lacked_index_file: bool,
    reserved: AtomicU64,
    /// Counts its creation and the removals of later segments; and how many of these are durable.
    name_changes: AtomicU32,
    name_changes_synced: AtomicU32,
    pub(super) index: Mutex<Indexed>,
    /// The bytes that come from the disk, and are checked at their first read.
    pub unchecked: Mutex<Unchecked>,
    pub empty_pairs: Mutex<EmptyPairs>,
    /// What a survey has found corrupt or missing, in order. Lookups and reads skip it.
    pub holes: Mutex<Vec<Hole>>,
    gaps_before: AtomicI64,
    /// Whether a long walk has had the index rebuilt.
    is_reindexed: AtomicBool,
    /// Whether a probe has found some of its bytes cached, which shows that its file system answers probes.
    pub answers_probes: AtomicBool,
    /// The furthest position at which a consumer has read around the page cache.
    pub read_directly_at: AtomicU64,
    /// The segment is known to have no records before this offset.
    pub erased_before: AtomicI64,
}

/// Which of the bytes that come from the disk were checked.
#[derive(Clone, Debug, Default)]
pub(super) struct Unchecked {
    /// Bytes from here on were written by this process, through the page cache.
    pub end: u64,
    /// Ranges before `end` that were checked, disjoint and ascending.
    pub checked: Vec<(u64, u64)>,
}

impl Unchecked {
    /// Whether all of `from..to` may be sent.
    pub(super) fn covers(&self, from: u64, to: u64) -> bool {
        let to = to.min(self.end);
        from >= to || self.checked.iter().any(|(start, end)| *start <= from && to <= *end)
    }

    /// The first unchecked position from `from` on.
    pub(super) fn first_from(&self, from: u64) -> Option<u64> {
        let checked = self.checked.iter().find(|(start, end)| (*start..*end).contains(&from));
        let first = checked.map_or(from, |(_, end)| *end);
        (first < self.end).then_some(first)
    }

    /// Marks `from..to` as unchecked.
    pub(super) fn invalidate(&mut self, from: u64, to: u64) {
        if self.end < to {
            // The bytes in between were written by this process.
            self.note(self.end, to);
            self.end = to;
        }

        let apart = |(start, end): (u64, u64)| [(start, end.min(from)), (start.max(to), end)];
        self.checked = self.checked.drain(..).flat_map(apart).filter(|(start, end)| start < end).collect();
        debug_assert!(from >= to || !self.covers(from, to), "suspect bytes are checked before they are sent");
    }

    /// Notes that `from..to` was checked.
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

/// What a sync of the file system covers of a segment.
#[derive(Clone, Copy)]
pub(super) struct SharedSync {
    bytes: Unsynced,
    name_changes: u32,
}

/// A batch to append, and how.
#[derive(Clone, Copy, Debug)]
pub(super) struct Piece<'a> {
    pub batch: &'a Batch,
    /// Whether it waits in memory for the next sync, which writes it by direct I/O.
    pub is_direct: bool,
    /// The greatest time of its records, or `NONE`.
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

    /// An existing segment, as its directory lists it. Its index is checked at its first use; that of the
    /// active one is reopened or rebuilt.
    pub(super) fn open(files: &Arc<OpenFiles>, dir: &Path, base: Offset, found: &DirEntry) -> Self {
        let mut segment = Self::bare(files, dir, base, found.len);
        segment.name_changes = AtomicU32::new(0);
        // An earlier process may have reserved more, which the roll has to give back.
        segment.reserved = AtomicU64::new(found.len);
        segment.unchecked.get_mut().end = found.len;

        let known = segment.index.get_mut();
        known.index = Index::trust_sealed(segment.index_path.clone());
        let modified = Timestamp::new(found.modified);
        known.begun = modified;
        known.changed = modified;
        segment
    }

    /// A segment whose files aren't touched yet.
    pub(super) fn bare(files: &Arc<OpenFiles>, dir: &Path, base: Offset, len: u64) -> Self {
        let index_path = dir.join(file_name(base, INDEX_SUFFIX));
        let path = dir.join(file_name(base, LOG_SUFFIX));
        Self {
            base,
            file: SegmentFile::new(Arc::clone(files), path, len),
            postponed: postponed::Postponed::default(),
            reserved: AtomicU64::new(0),
            name_changes: AtomicU32::new(1),
            name_changes_synced: AtomicU32::new(0),
            index: Mutex::new(Indexed::new(index_path.clone())),
            index_path,
            lacked_index_file: false,
            unchecked: Mutex::new(Unchecked::default()),
            empty_pairs: Mutex::default(),
            holes: Mutex::default(),
            gaps_before: AtomicI64::new(0),
            is_reindexed: AtomicBool::new(false),
            answers_probes: AtomicBool::new(false),
            read_directly_at: AtomicU64::new(0),
            erased_before: AtomicI64::new(0),
        }
    }

    /// A segment over a file that another has written, and that no log has.
    pub(super) fn over(files: &Arc<OpenFiles>, base: Offset, file: Arc<SegmentFile>) -> Self {
        let bare = Self::bare(files, file.path().parent().unwrap_or(file.path()), base, 0);
        Self { file, ..bare }
    }

    pub(super) fn path(&self) -> &Path {
        self.file.path()
    }

    pub(super) fn len(&self) -> u64 {
        self.file.len()
    }

    pub(super) fn device(&self) -> Device {
        self.file.device()
    }

    pub(super) fn disk(&self) -> &dyn Disk {
        self.file.disk().as_ref()
    }

    /// As [`OpenFiles::blocking`].
    pub(super) fn blocking<T>(&self, work: impl FnOnce() -> T) -> T {
        self.file.blocking(work)
    }

    /// Fills `buffer` from the segment's open `file`. Only a miss of the page cache is blocking work.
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

    /// Whether its file, which must have been read, may go on after `len` because it was imported.
    ///
    /// Either it is still shared with Kafka, or its index has a seal for exactly this length.
    pub(super) fn may_end_at(&self, len: u64) -> bool {
        let mut index = Index::trust_sealed(self.index_path.clone());
        len < self.len() && (self.file.is_shared() || index.last_where(self.disk(), len, |_| false).is_ok())
    }

    /// Replaces a shared file by a copy.
    pub(super) fn unshare(&self) -> io::Result<()> {
        self.file.open_to_write().map(drop)
    }

    /// Sets where the segment ends in its file, to which Kafka may have appended. The file stays as it is.
    pub(super) fn end_at(&self, len: u64) {
        self.file.set_synced(len);
        self.reserved.store(0, Ordering::Relaxed);
    }

    /// Replaces a file that was removed from outside by an empty one.
    pub(super) fn create_if_removed(&self) -> io::Result<()> {
        if self.lacks_file() {
            return Ok(());
        }

        match self.file.open() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => self.file.create(),
            opened => opened.map(drop),
        }
    }

    /// Appends one batch, header and payload side by side, at the end. On an error the file is as it was.
    pub(super) fn append(&self, piece: Piece<'_>, now: Timestamp, interval: u64) -> io::Result<u64> {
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

        if piece.is_direct {
            file.enqueue([Bytes::copy_from_slice(&header), payload.clone()], position);
            // Readers will get it from the disk, though its first and last page are cached.
            self.unchecked.lock().end = position + len;
        } else if let Err(error) = self.file.write_batch(&file, &header, payload, position) {
            if self.file.is_unsynced() {
                // Some file systems report an earlier write's failure at a later write, and only once.
                self.file.invalidate(&error);
            }
            // A partial write must not be taken for a batch later.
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

        // Under the lock, so that an index rebuild sees a batch in both file and index, or in neither.
        self.file.appended(position + len);
        Ok(position)
    }

    /// Reserves space for `bytes` more, if there is any. An append that has to reserve waits for a direct
    /// write in flight.
    pub(super) fn reserve_ahead(&self, bytes: u64, segment_bytes: u64) {
        if let Ok(file) = self.file()
            && !self.file.is_shared()
        {
            let _ = self.reserve(file.as_ref(), segment_bytes.min(self.len() + bytes), segment_bytes);
        }
    }

    /// Moves the appends that wait for a direct write into the page cache.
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
            // There may still be space for this one alone.
            file.reserve(from, needed - from)?;
            self.reserved.store(needed, Ordering::Relaxed);
        } else {
            self.reserved.store(from + step, Ordering::Relaxed);
        }
        Ok(())
    }

    pub(super) fn facts(&self) -> SegmentFacts {
        let known = self.index.lock();
        SegmentFacts {
            base: self.base,
            len: self.len(),
            first_timestamp: known.first_timestamp,
            max_timestamp: known.is_timed.then_some(known.max_timestamp),
            begun: known.begun,
            changed: known.changed,
        }
    }

    /// Sets what a checkpoint remembers of the times; `is_timed` is whether they are the records'.
    pub(super) fn set_times(&self, first: Option<Timestamp>, max: Timestamp, is_timed: bool) {
        let mut known = self.index.lock();
        known.first_timestamp = first.filter(|first| first.raw() >= 0);
        known.max_timestamp = max;
        known.is_timed = is_timed;
    }

    /// Makes the segment final: nothing is appended any more. This needs no space, because only a closed
    /// segment can be deleted. An index that a full disk refuses stays in memory, and a start rebuilds it.
    pub(super) fn seal(&self) -> io::Result<()> {
        if self.has_postponed() {
            return Ok(());
        }

        let file = self.file()?;
        self.file.check()?;
        self.drain()?;
        let reserved = self.reserved.swap(0, Ordering::Relaxed);
        if reserved > 0 && !self.file.is_shared() {
            // Gives back what was reserved beyond the end.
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

    /// Writes the index entries that only memory has, and all else that isn't on the disk, and waits for it:
    /// everything but the sync. Returns how many of its bytes that were.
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
        // The first entry only points at the start, so a small segment needs no file.
        if index.count() <= 1 {
            return Ok(());
        }
        match index.store(self.disk()) {
            // The index stays in memory until there is space for it.
            Err(error) if !is_full(&error) => Err(error),
            _ => Ok(()),
        }
    }

    /// Before a sync of the file system: what that will cover. `None` if it needs a sync of its own.
    pub(super) fn begin_shared_sync(&self, file_system: &FileSystemSync) -> Option<SharedSync> {
        if self.has_postponed() || !self.file.is_covered_by(file_system) {
            return None;
        }

        self.store_index().ok()?;
        let bytes = self.file.begin_shared_sync()?;
        Some(SharedSync { bytes, name_changes: self.name_changes.load(Ordering::Acquire) })
    }

    /// Notes that a sync of the file system has succeeded; false if the segment still needs one of its own.
    pub(super) fn end_shared_sync(&self, SharedSync { bytes, name_changes }: SharedSync) -> bool {
        debug_assert!(name_changes <= self.name_changes.load(Ordering::Acquire), "a sync covers the past");
        self.name_changes_synced.fetch_max(name_changes, Ordering::AcqRel);
        self.file.end_shared_sync(bytes)
    }

    /// Makes the bytes durable that its file was closed with, or else marks them as lost.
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

    /// Notes that the names in its directory changed.
    pub(super) fn neighbours_changed(&self) {
        self.name_changes.fetch_add(1, Ordering::AcqRel);
    }

    /// Makes its bytes and its name durable. Returns whether that took a sync of its directory.
    pub(super) fn sync(&self) -> io::Result<bool> {
        self.check_complete()?;
        self.sync_written()
    }

    /// As [`Segment::sync`], without the postponed writes.
    pub(super) fn sync_written(&self) -> io::Result<bool> {
        self.file.sync()?;

        // Read before the sync, which may miss a later change.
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

    /// Writes a replayed batch, even if it seems to be there: the page cache may hold what never reached the
    /// disk, and the next sync would succeed without writing it.
    pub(super) fn restore(&self, position: u64, bytes: &[u8]) -> io::Result<()> {
        // The file stays open until it counts as unsynced.
        let file = self.file.open_to_write()?;
        file.write_all_at(&[IoSlice::new(bytes)], position)?;
        self.file.written_again(position, position + bytes.len() as u64);
        Ok(())
    }

    /// The position from which a full disk may have dropped bytes, if it has.
    pub(super) fn lost_from(&self) -> Option<u64> {
        self.file.lost_from()
    }

    /// Rewrites what may be lost and wasn't `restored`, from the page cache. Returns the first position that
    /// the cache lacks.
    pub(super) fn refill(&self, restored: &Unchecked) -> io::Result<Option<u64>> {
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
            // Lookups walk from the start until a survey has found the corruption.
            Err(error) if is_corruption(&error) => {
                self.index.lock().index = Index::new(self.index_path.clone());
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

    /// Removes an index file that may describe truncated batches. The next sync makes that durable.
    pub(super) fn remove_index(&self) -> io::Result<()> {
        self.neighbours_changed();
        removal::remove_metadata(self.disk(), &self.index_path)
    }

    /// Removes its files. Readers that have them open can continue.
    pub(super) fn remove(&self, evidence: Evidence) -> io::Result<()> {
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
