//! Local copies of parts from tiered storage. A copy is a segment without a log, so its slices are sent like
//! those of any segment. The file is never synced, and the index is only in memory.
//!
//! A part is a run of one partition's batches in tiered storage. The object store keeps the original, so a
//! lost or corrupt copy costs only a download. A file that can't be removed is removed at the next start.

use std::fmt;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use loggos_protocol::batch::{BatchHeader, HEADER_LEN};
use loggos_protocol::ids::{Offset, Timestamp};
use loggos_storage::contention::Bulk;
use loggos_storage::disk::{DiskFile, OpenMode};

use super::LARGE_BATCH_BYTES;
use super::timestamp_lookup::record_at;
use crate::files::open_files::{OpenFiles, SegmentFile};
use crate::files::removal::{self, DeletionReason};
use crate::segment::read_positions::LayoutVersion;
use crate::segment::{BatchPosition, EmptyPairs, Segment, SegmentIndexState};
use crate::{AbortedTransaction, LogDir, LogError, LogSlice, TimedOffset};

/// The cache's subdirectory of the log directory. No replica can have this name, since it has no partition
/// number.
const DIRECTORY: &str = "cache";
/// The bytes between two entries in the in-memory index of a file that was downloaded from tiered storage.
/// With this interval, the index of 4 GiB of batches takes 4 MiB, and a lookup takes one read.
const INDEX_INTERVAL: u64 = 16 << 10;
/// Writes of downloaded bytes to a cache file end at multiples of this size, except for the last write. The
/// kernel can then use large pages, and needn't zero any part of them.
const WRITE_ALIGNMENT: u64 = 128 << 10;
const VERIFY_BYTES: u64 = 256 << 10;

/// Creates the local cache files for parts, which are runs of batches downloaded from tiered storage. The
/// cache directory is created with the first file.
pub struct PartFiles {
    files: Arc<OpenFiles>,
    dir: PathBuf,
    next_number: AtomicU64,
}

fn is_cache_file(name: &str) -> bool {
    name.strip_suffix(".part").is_some_and(|number| number.parse::<u64>().is_ok())
}

impl PartFiles {
    /// Opens the cache, and removes the files that an earlier process has left. Waits for the disk.
    pub fn new(log_dir: &LogDir) -> Self {
        let files = Arc::clone(log_dir.files());
        let dir = log_dir.path().join(DIRECTORY);
        if files.disk().exists(&dir).unwrap_or(false)
            && let Err(error) = removal::remove_own_directory(
                files.disk().as_ref(),
                &dir,
                is_cache_file,
                DeletionReason::HeldByTier,
            )
        {
            tracing::warn!(%error, dir = %dir.display(), "can't empty the cache of the tier");
        }
        Self { files, dir, next_number: AtomicU64::new(0) }
    }

    /// Begins the local copy of a part (a run of batches in tiered storage) of `len` bytes. Waits for the
    /// disk, unless the copy is kept `in_memory`.
    ///
    /// # Errors
    /// Any error of the disk.
    pub fn create(&self, len: u64, in_memory: bool) -> io::Result<PartWriter> {
        let path = self.dir.join(format!("{}.part", self.next_number.fetch_add(1, Ordering::Relaxed)));
        let mut writer = PartWriter {
            files: Arc::clone(&self.files),
            indexed: SegmentIndexState::new(path.with_extension("index")),
            path,
            file: None,
            memory: Vec::new(),
            len,
            written: 0,
            next_batch: 0,
            header: Vec::new(),
            offsets: None,
            empty_pairs: EmptyPairs::default(),
            has_times: true,
        };

        if in_memory {
            writer.memory.try_reserve_exact(len as usize)?;
        } else {
            let disk = self.files.disk();
            disk.create_dir_all(&self.dir)?;
            let file =
                disk.open(&writer.path, OpenMode { create: true, truncate: true, ..OpenMode::default() })?;
            // Preallocate the file, so that a full disk shows now. Otherwise the kernel's later writeback
            // could fail, and with it the next sync of the whole file system, which the logs rely on for
            // durability.
            writer.file.insert(file).reserve(0, len)?;
        }
        Ok(writer)
    }
}

/// Writes and indexes the batches of a part (a run of batches in tiered storage) as they are downloaded.
/// Dropping an unfinished writer removes the file.
pub struct PartWriter {
    files: Arc<OpenFiles>,
    path: PathBuf,
    file: Option<Arc<dyn DiskFile>>,
    /// The downloaded bytes that are not written to the file yet, or all downloaded bytes if there is no
    /// file.
    memory: Vec<u8>,
    len: u64,
    written: u64,
    next_batch: u64,
    /// The bytes of the next batch's header that have arrived so far.
    header: Vec<u8>,
    offsets: Option<Range<Offset>>,
    indexed: SegmentIndexState,
    empty_pairs: EmptyPairs,
    /// Whether every batch header so far has the batch's maximum timestamp.
    has_times: bool,
}

impl PartWriter {
    /// Adds the next downloaded `bytes` to the local copy, and indexes the batch headers among them.
    ///
    /// # Errors
    /// Any error of the disk.
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let end = self.written + bytes.len() as u64;
        let mut unwritten = bytes;
        let aligned_end = if end < self.len { end - end % WRITE_ALIGNMENT } else { end };
        if let Some(file) = &self.file
            && aligned_end > self.written
        {
            let (aligned, rest) = bytes.split_at((aligned_end - self.written) as usize);
            let position = self.written - self.memory.len() as u64;
            file.write_all_at(&[IoSlice::new(&self.memory), IoSlice::new(aligned)], position)?;
            self.memory.clear();
            unwritten = rest;
        }
        self.memory.extend_from_slice(unwritten);

        // Collect and index the batch headers in `bytes`. A header may span several calls. An invalid header
        // stops the indexing for good, so that `finish` finds the copy incomplete and returns `None`.
        while self.header.len() < HEADER_LEN
            && let at = self.next_batch + self.header.len() as u64 - self.written
            && at < bytes.len() as u64
        {
            let rest = &bytes[at as usize..];
            self.header.extend_from_slice(&rest[..rest.len().min(HEADER_LEN - self.header.len())]);
            if self.header.len() == HEADER_LEN
                && let Ok(header) = BatchHeader::decode(&self.header)
            {
                self.note(&BatchPosition { position: self.next_batch, header });
            }
        }

        self.written += bytes.len() as u64;
        Ok(())
    }

    fn note(&mut self, located: &BatchPosition) {
        let header = &located.header;
        let offsets = self.offsets.get_or_insert(header.base_offset..header.base_offset);
        if header.base_offset != offsets.end {
            return;
        }

        offsets.end = header
            .base_offset
            .raw()
            .checked_add(i64::from(header.last_offset_delta) + 1)
            .map_or(offsets.end, Offset::new);
        self.indexed.note(offsets.start, located, header.max_timestamp, INDEX_INTERVAL);
        self.empty_pairs.note(located);
        self.has_times &= header.has_max_timestamp() || header.record_count == 0;

        self.next_batch = located.end();
        self.header.clear();
    }

    /// Completes the local copy of a part (a run of batches in tiered storage), whose aborted transactions
    /// are `aborted`. `crc` is the CRC-32 of the written bytes. Returns `None` unless those bytes are whole
    /// batches that end at offset `end`.
    pub fn finish(
        mut self,
        crc: u32,
        end: Offset,
        aborted: Vec<AbortedTransaction>,
    ) -> Option<Arc<CachedPart>> {
        let offsets = self.offsets.take()?;
        let is_complete = offsets.end == end && self.next_batch == self.written && self.written == self.len;
        if !is_complete {
            return None;
        }

        let file = SegmentFile::new(Arc::clone(&self.files), self.path.clone(), self.written);
        let is_on_disk = self.file.take().is_some();
        if !is_on_disk {
            file.hold(Arc::new(MemoryFile(std::mem::take(&mut self.memory))));
        }

        let segment = Segment::over(&self.files, offsets.start, file);
        std::mem::swap(&mut *segment.index.lock(), &mut self.indexed);
        std::mem::swap(&mut *segment.empty_pairs.lock(), &mut self.empty_pairs);
        let mut is_bad = false;
        if !self.has_times {
            is_bad = segment.rebuild_index(INDEX_INTERVAL).is_err();
        }
        let is_bad = AtomicBool::new(is_bad);
        Some(Arc::new(CachedPart { segment: Arc::new(segment), end, aborted, crc, is_on_disk, is_bad }))
    }
}

impl Drop for PartWriter {
    fn drop(&mut self) {
        if self.file.is_some() {
            let _ =
                removal::remove_records(self.files.disk().as_ref(), &self.path, DeletionReason::HeldByTier);
        }
    }
}

/// A complete local copy of a part, which is a run of one partition's batches in tiered storage. Any read
/// error marks the copy as [bad](CachedPart::is_bad).
#[derive(Debug)]
pub struct CachedPart {
    segment: Arc<Segment>,
    end: Offset,
    /// The part's aborted transactions, in the order of their first offsets.
    aborted: Vec<AbortedTransaction>,
    crc: u32,
    is_on_disk: bool,
    is_bad: AtomicBool,
}

impl CachedPart {
    /// Whether the file is missing, unreadable or corrupt, so that the part has to be downloaded again.
    pub fn is_bad(&self) -> bool {
        self.is_bad.load(Ordering::Relaxed)
    }

    /// Removes the part's file. Existing slices stay readable. Waits for the disk.
    pub fn remove(&self) {
        if self.is_on_disk {
            let _ =
                removal::remove_records(self.segment.disk(), self.segment.path(), DeletionReason::HeldByTier);
        }
    }

    /// Writes the file's dirty pages to the disk in throttled steps, so that the kernel doesn't later write
    /// them all at once and delay producers. Stops when the device is no longer throttled for the sake of
    /// producers. Waits for the disk.
    pub fn write_out_within_budget(&self) {
        let device = self.segment.device();
        let len = self.segment.len();
        let mut position = 0;
        // No producer's acknowledgement waits for this cache file, so these writes are throttled in the class
        // of background reads (`Bulk::Read`), not in that of appends.
        while self.is_on_disk && position < len && device.limits(Bulk::Read) {
            // Opening fails if the cache has just evicted this file. Nothing needs writing then.
            let Ok(file) = self.segment.file() else { return };
            let step = device.begin_step(Bulk::Read, (len - position) as usize);
            position += step.bytes() as u64;
            if let Err(error) = file.write_out(position) {
                self.failed(error);
                return;
            }
        }
    }

    /// Skips offsets whose records compaction has removed. Finds the first batch with a record at or after
    /// `from`, and returns `from` or that batch's base offset, whichever is greater.
    ///
    /// # Errors
    /// `Io`.
    pub fn next_with_records(&self, from: Offset) -> Result<Option<Offset>, LogError> {
        let found = self.segment.find_records(from, INDEX_INTERVAL).map_err(|error| self.failed(error))?;
        Ok(found.map(|found| found.header.base_offset.max(from)))
    }

    /// Reads `offsets`, as [`crate::Log::read`] does. Also returns whether the slice has all requested
    /// offsets that lie in this cached part (a run of batches from tiered storage). The slice's `has_more` is
    /// always true.
    ///
    /// # Errors
    /// `Io`.
    pub fn read(
        self: &Arc<Self>,
        offsets: Range<Offset>,
        (max_bytes, at_least_one): (usize, bool),
    ) -> Result<Option<(LogSlice, bool)>, LogError> {
        let segment = &self.segment;
        let failed = |error| self.failed(error);
        let find = |offset| {
            let found = segment.find(offset, segment.len(), INDEX_INTERVAL).map_err(failed)?;
            found.ok_or_else(|| failed(io::ErrorKind::UnexpectedEof.into()))
        };

        let first = find(offsets.start)?;
        let position = first.position;
        let first_len = first.header.total_len() as u64;
        if first_len > max_bytes as u64 && !at_least_one {
            return Ok(None);
        }

        let readable = if offsets.end < self.end { find(offsets.end)?.position } else { segment.len() };
        let mut end = readable.min(position.saturating_add(max_bytes as u64)).max(first.end());

        // Clients discard a partial last batch. With large batches, sending it costs more than the lookup
        // that leaves it out.
        if first_len >= LARGE_BATCH_BYTES && first.end() < end && end < readable {
            let last = segment.find_ending_at(end, INDEX_INTERVAL).map_err(failed)?;
            if let Some(last) = last
                && last.end() > end
            {
                end = last.position.max(first.end());
            }
        }

        let slice = LogSlice {
            file: segment.file().map_err(failed)?,
            position,
            len: (end - position) as usize,
            segment: Arc::clone(segment),
            log: Weak::new(),
            layout: LayoutVersion::default(),
            base: first.header.base_offset,
            upto: offsets.end,
            has_more: true,
            starts_sparse: first.header.is_sparse(),
            avoids_empty_pairs: false,
            first_len,
            part: Some(Arc::clone(self)),
            prefetched: None,
        };
        Ok(Some((slice, end >= readable)))
    }

    /// The aborted transactions that overlap `slice`, which was read from this part starting at offset
    /// `from`.
    pub fn aborted_in(&self, slice: &LogSlice, from: Offset) -> Vec<AbortedTransaction> {
        if self.aborted.is_empty() {
            return Vec::new();
        }
        let offsets = from..slice.end_offset(INDEX_INTERVAL).unwrap_or(self.end);
        self.aborted.iter().filter(|aborted| aborted.overlaps(&offsets)).copied().collect()
    }

    /// The first record from offset `start` on whose timestamp is at or after `time`. Waits for the disk.
    ///
    /// # Errors
    /// `Io`, and `Corrupt` for records that can't be decoded, which another download wouldn't fix.
    pub fn offset_at(&self, time: Timestamp, start: Offset) -> Result<Option<TimedOffset>, LogError> {
        let segment = &self.segment;
        let mut from = 0;
        while let Some(located) =
            segment.find_time(time, start, from, INDEX_INTERVAL).map_err(|error| self.failed(error))?
        {
            match record_at(segment, &located, time, start) {
                Ok(None) => from = located.end(),
                Ok(found) => return Ok(found),
                Err(error) => return self.verify().and(Err(error)),
            }
        }
        Ok(None)
    }

    /// The maximum timestamp of the records in `offsets`, or `NONE`. Waits for the disk.
    ///
    /// # Errors
    /// `Io`.
    pub fn greatest_time(&self, offsets: Range<Offset>) -> Result<Timestamp, LogError> {
        self.segment
            .greatest_time(offsets.start, offsets.end, INDEX_INTERVAL)
            .map_err(|error| self.failed(error))
    }

    /// Reads the whole file and verifies its checksum. Called when the file has left the page cache, so that
    /// its bytes come from the disk. This also brings the file back into the page cache. Waits for the disk.
    pub(crate) fn verify(&self) -> Result<(), LogError> {
        let len = self.segment.len();
        let failed = |error| self.failed(error);
        let file = self.segment.file().map_err(failed)?;

        let mut crc = crc32fast::Hasher::new();
        let mut buffer = vec![0; VERIFY_BYTES.min(len) as usize];
        for position in (0..len).step_by(VERIFY_BYTES as usize) {
            let step = &mut buffer[..VERIFY_BYTES.min(len - position) as usize];
            file.read_exact_at(step, position).map_err(failed)?;
            crc.update(step);
        }

        if crc.finalize() != self.crc {
            return Err(failed(io::Error::new(io::ErrorKind::InvalidData, "checksum mismatch")));
        }
        self.segment.unchecked.lock().note(0, len);
        Ok(())
    }

    fn failed(&self, error: io::Error) -> LogError {
        let path = self.segment.path();
        if !self.is_bad.swap(true, Ordering::Relaxed) {
            tracing::warn!(%error, path = %path.display(), "can't read a cached part; downloading it again");
        }
        LogError::io("read", path, error)
    }
}

/// Holds a part's batches in memory while the disk can't take them.
struct MemoryFile(Vec<u8>);

impl fmt::Debug for MemoryFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MemoryFile({} bytes)", self.0.len())
    }
}

impl DiskFile for MemoryFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.0.len() as u64)
    }

    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        io::Read::read(&mut self.0.get(position as usize..).unwrap_or_default(), buffer)
    }

    fn write_all_at(&self, _: &[IoSlice<'_>], _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn reserve(&self, _: u64, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn sync_data(&self) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn is_cached(&self, _: u64, _: u64) -> Option<bool> {
        Some(true)
    }

    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        None
    }
}
