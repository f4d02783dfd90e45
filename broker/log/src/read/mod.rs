//! Reads from a log. A read returns a slice of a segment file without reading the bytes. Readers never wait
//! for the writer, except briefly for the lock on the cached batch positions.
//!
//! Bytes that were written before the broker started, were written by direct I/O, or have left the page cache
//! have their checksums verified at the next read. Corrupt data is reported and never sent.
//!
//! | file | job |
//! |---|---|
//! | `slice_batches` | the batches of a slice |
//! | `timestamp_lookup` | lookups by timestamp |
//! | `direct_read` | direct I/O reads for the first consumer of records that have left the page cache |
//! | `cached_part` | local copies of batches from tiered storage, which are read like segments |

pub(super) mod cached_part;
pub(super) mod direct_read;
mod slice_batches;
pub(super) mod timestamp_lookup;

use std::io;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use loggos_protocol::batch::HEADER_LEN;
use loggos_protocol::ids::Offset;
use loggos_protocol::kafka::fetch_response::Records;
use loggos_storage::contention::{Bulk, STEP_BYTES};
use loggos_storage::disk::DiskFile;

use crate::segment::Segment;
use crate::segment::checksums::{BatchCheck, ChecksumVerifier};
use crate::segment::read_positions::{BatchLocation, LayoutVersion, batch_after};
use crate::segment::{BatchPosition, EmptyPairs};
use crate::segment_list::corrupt;
use crate::{CachedPart, Log, LogError};

/// From this batch size on, sending a partial batch costs more than the index lookup that avoids it.
pub(super) const LARGE_BATCH_BYTES: u64 = 64 << 10;
/// A read-ahead below this size is not worth a switch to another thread, nor a probe of the page cache.
const READ_AHEAD_BYTES_MIN: usize = 32 << 10;

/// A range of a segment file that starts with a batch. Its last batch may be partial.
#[derive(Clone, Debug)]
pub struct LogSlice {
    pub(super) file: Arc<dyn DiskFile>,
    pub(super) position: u64,
    pub(super) len: usize,
    pub(super) segment: Arc<Segment>,
    pub(super) log: Weak<Log>,
    /// The log's count of changes that move or remove batches, such as truncations, from before the slice was
    /// looked up. A file position from this slice is cached only if the count is still the same.
    pub(super) layout: LayoutVersion,
    /// The base offset of the slice's first batch.
    pub(super) base: Offset,
    /// The offset limit that the caller gave to the read, such as the high watermark. The slice has no batch
    /// at or after this offset.
    pub(super) upto: Offset,
    pub(super) has_more: bool,
    /// Whether the first batch has offsets without a record, as after compaction.
    pub(super) starts_sparse: bool,
    pub(super) avoids_empty_pairs: bool,
    /// The size of the first batch, in bytes.
    pub(super) first_len: u64,
    /// Set if the slice is read from a local copy of batches that were downloaded from tiered storage. The
    /// slice then belongs to no log.
    pub(super) part: Option<Arc<CachedPart>>,
    /// The slice's verified bytes, and maybe following bytes, if they were read with direct I/O.
    pub(super) prefetched: Option<Bytes>,
}

/// The bytes after a slice, which its consumer will fetch next.
#[derive(Debug)]
pub struct ReadAhead(pub(super) LogSlice);

impl ReadAhead {
    /// Brings the bytes into the page cache and verifies their checksums. Waits for the disk. An error is
    /// ignored here, and reported by the fetch that reaches the same bytes.
    pub fn run(self) {
        let LogSlice { segment, log, position, len, .. } = self.0;
        let Some(log) = log.upgrade() else { return };
        let from = segment.unchecked.lock().first_from(position).unwrap_or(position);
        if let Ok(Some(last)) = segment.find_ending_at(from, log.core.index_interval()) {
            let from = last.header.next_offset().max(log.log_start());
            if let Ok(Some(mut slice)) = log.read(from, log.flushed_end(), (len, true)) {
                let _ = slice.verify();
            }
        }
    }
}

impl Records for LogSlice {
    #[inline]
    fn len(&self) -> usize {
        Self::len(self)
    }
}

impl LogSlice {
    #[inline]
    pub fn file(&self) -> &Arc<dyn DiskFile> {
        &self.file
    }

    /// Where the slice begins in its file, in bytes.
    #[inline]
    pub const fn position(&self) -> u64 {
        self.position
    }

    /// The slice's length in bytes.
    #[inline]
    pub const fn len(&self) -> usize {
        self.len
    }

    #[inline]
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Whether readable records follow the slice, because the slice ends at the byte limit or at the end of a
    /// segment.
    #[inline]
    pub const fn has_more(&self) -> bool {
        self.has_more
    }

    /// The offset after the slice's last batch, which may be partial. `None` if the slice reaches the read's
    /// offset limit (`has_more` is false), or the index lookup fails. `interval` is `index.interval.bytes`.
    pub(super) fn end_offset(&self, interval: u64) -> Option<Offset> {
        if !self.has_more {
            return None;
        }
        let end = self.position + self.len as u64;
        Some(self.segment.find_ending_at(end, interval).ok()??.header.next_offset())
    }

    /// The file's name, for messages.
    pub fn path(&self) -> &Path {
        self.segment.path()
    }

    /// Reads the bytes, for callers that can't use `sendfile`.
    pub fn read(&self) -> io::Result<Bytes> {
        let mut bytes = Vec::new();
        if !self.copy_if_cached(&mut bytes) {
            bytes.resize(self.len, 0);
            self.segment.blocking(|| self.file.read_exact_at(&mut bytes, self.position))?;
        }
        Ok(bytes.into())
    }

    /// Moves the slice's bytes from the segment's write buffer to the page cache, where `sendfile` finds
    /// them. After an error the bytes can still be read, and the log's next append or checkpoint reports the
    /// error.
    pub fn write_buffered(&self) {
        let _ = self.segment.write_buffer_before(self.position + self.len as u64);
    }

    /// Fills `buffer` from `position` of the slice's file on. Waits for the disk.
    ///
    /// # Errors
    /// Any error of the disk. The slice is then [invalidated](Self::invalidate), so that the next fetch
    /// locates the corruption.
    pub fn read_exact_at(&self, buffer: &mut [u8], position: u64) -> io::Result<()> {
        self.segment.blocking(|| self.file.read_exact_at(buffer, position)).inspect_err(|_| self.invalidate())
    }

    /// Whether the file system can't tell if a read would wait for the disk, for example because it lacks
    /// `RWF_NOWAIT`.
    pub fn is_cache_unknown(&self) -> bool {
        if self.prefetched.is_some() || self.segment.answers_probes.load(Ordering::Relaxed) {
            return false;
        }

        let is_cached = self.file.is_cached(self.position, 1);
        // Remember that the file system can tell whether bytes are cached. Only the answer "cached" proves
        // that: bytes that this process still buffers in memory are reported as not cached on any file
        // system.
        if is_cached == Some(true) {
            self.segment.answers_probes.store(true, Ordering::Relaxed);
        }
        is_cached.is_none()
    }

    /// Appends the bytes to `buffer`, and returns whether they could be read. Waits for the disk.
    pub fn copy(&self, buffer: &mut Vec<u8>) -> bool {
        self.copy_with(buffer, |bytes| {
            self.segment.blocking(|| self.file.read_exact_at(bytes, self.position)).is_ok()
        })
    }

    /// Appends the bytes to `buffer` unless that would wait for the disk, and returns whether it did.
    pub fn copy_if_cached(&self, buffer: &mut Vec<u8>) -> bool {
        let segment = &self.segment;
        let end = self.position + self.len as u64;
        self.copy_with(buffer, |bytes| {
            let has_next = bytes.len() > self.len;
            let is_cached = self.file.read_if_cached(bytes, self.position);
            if is_cached == Some(false) && has_next && segment.is_synced_at(end) {
                // This cache miss has started the kernel's read-ahead, so the bytes after the slice will soon
                // be in the page cache and look trustworthy, although they come from the disk. Mark them now
                // as needing a checksum verification.
                segment.unchecked.lock().invalidate(end, segment.len().max(end));
            }
            is_cached == Some(true)
        })
    }

    /// Appends the slice's bytes to `buffer`, using `read` to fill a buffer from the slice's position on. The
    /// same read also gets the next batch's header, so that the log can remember where this reader will
    /// continue.
    fn copy_with(&self, buffer: &mut Vec<u8>, read: impl FnOnce(&mut [u8]) -> bool) -> bool {
        let end = self.position + self.len as u64;
        let has_next = self.has_more && end + HEADER_LEN as u64 <= self.segment.len();
        let start = buffer.len();
        buffer.resize(start + self.len + if has_next { HEADER_LEN } else { 0 }, 0);

        if !read(&mut buffer[start..]) {
            buffer.truncate(start);
            return false;
        }

        if has_next && let Some(next) = batch_after(&buffer[start..], self.len, self.position) {
            self.remember_next(&next);
        }
        buffer.truncate(start + self.len);
        true
    }

    /// Caches the file position of the batch `next`, with which this slice's reader will continue, so that
    /// the next fetch needs no index lookup.
    fn remember_next(&self, next: &BatchPosition) {
        let segment = &self.segment;
        let batch = BatchLocation::new(&next.header, segment.base, next.position);
        // Cache the position only if the batch's header is plausible and the segment has no known corrupt
        // range. Only a full lookup handles corruption.
        let is_regular =
            batch.base < batch.next && next.end() <= segment.len() && segment.holes.lock().is_empty();
        if is_regular && let Some(log) = self.log.upgrade() {
            log.segments.tail.lock().readers.remember(self.layout, batch);
        }
    }

    /// Whether the slice's bytes were written or verified since the broker started.
    fn was_checked(&self) -> bool {
        let end = self.position + self.len as u64;

        // Bytes from `lost_from` on don't count as verified, because a full disk may have dropped them after
        // they were written.
        self.segment.lost_from().is_none_or(|lost| lost >= end)
            && self.segment.unchecked.lock().covers(self.position, end)
    }

    /// Whether the slice's bytes were written or verified since the broker started, and have stayed in the
    /// page cache.
    pub fn is_checked(&self) -> bool {
        if !self.was_checked() {
            return false;
        }

        let segment = &self.segment;
        let end = self.position + self.len as u64;
        // Synced bytes may have left the page cache, so test whether they are still there. Test the slice's
        // last page too, if that is synced, because the lookup of the first batch may just have read the
        // first page back in.
        let probed = if segment.is_synced_at(end.saturating_sub(1)) { self.len as u64 } else { 1 };
        if segment.is_synced_at(self.position) && self.file.is_cached(self.position, probed) == Some(false) {
            // The slice has left the page cache, so its checksums must be verified again. Mark the rest of
            // the segment too: the kernel's read-ahead is about to load those bytes from the disk, after
            // which they would look cached.
            segment.unchecked.lock().invalidate(self.position, segment.len().max(end));
            return false;
        }
        true
    }

    /// If more records follow the slice, shortens the slice to what is worth sending now: only bytes that are
    /// already verified, and no partial large batch. Returns whether the slice [is
    /// checked](LogSlice::is_checked).
    pub fn trim(&mut self) -> bool {
        if self.prefetched.is_some() {
            return true;
        }

        let lengths = self.first_len..self.len as u64;
        let first_unchecked =
            if self.has_more { self.segment.unchecked.lock().first_from(self.position) } else { None };
        let checked_len = first_unchecked.map(|end| end - self.position).filter(|len| lengths.contains(len));
        if let Some(len) = checked_len {
            self.len = len as usize;
        }

        if !self.is_checked() {
            return false;
        }

        if checked_len.is_none()
            && self.first_len >= LARGE_BATCH_BYTES
            && let Some(log) = self.log.upgrade()
        {
            log.drop_partial_batch(self);
        }
        // Since the slice was made, a background read-ahead may have found two consecutive empty batches in
        // it, which kafka-go can't parse. If the reader has asked for that, end the slice before them.
        self.end_before_empty_pair();
        true
    }

    /// A background read of the `bytes` that follow this slice, for the consumer's next fetch. `None` if no
    /// records follow, or if they are already verified and cached.
    pub fn read_ahead(&self, bytes: usize) -> Option<ReadAhead> {
        if !self.has_more || self.part.is_some() {
            return None;
        }

        let position = self.position + self.len as u64;
        let in_segment = self.segment.len().saturating_sub(position).min(bytes as u64) as usize;
        let next = Self { position, len: in_segment, prefetched: None, ..self.clone() };
        let is_ready = || if bytes < READ_AHEAD_BYTES_MIN { next.was_checked() } else { next.is_checked() };
        if in_segment > 0 && is_ready() {
            return None;
        }

        // While the device throttles bulk reads, the kernel's own read-ahead is off. Then read at least
        // `STEP_BYTES` at once, because smaller reads would waste I/O operations.
        let least = if self.segment.device().limits(Bulk::Read) { STEP_BYTES } else { READ_AHEAD_BYTES_MIN };
        Some(ReadAhead(Self { len: bytes.max(least), ..next }))
    }

    /// Marks these bytes to be checked before they are sent again, because the disk couldn't read them.
    pub fn invalidate(&self) {
        self.segment.unchecked.lock().invalidate(self.position, self.position + self.len as u64);
    }

    /// Reads the slice's bytes and verifies their checksums, offsets and leader epochs. Shortens the slice to
    /// end with its last intact batch. Waits for the disk.
    ///
    /// # Errors
    /// `Corrupt` if the slice's first batch is corrupt.
    pub fn check(&mut self) -> Result<(), LogError> {
        match &self.part {
            Some(part) => part.verify()?,
            None => self.verify().map(drop)?,
        }
        self.end_before_empty_pair();
        Ok(())
    }

    /// Checks as [`LogSlice::check`] does, and returns the offset after the last intact batch.
    pub(super) fn verify(&mut self) -> Result<Offset, LogError> {
        let log = self.log.upgrade().ok_or(LogError::Closed)?;
        let epochs = log.epochs();
        let range = self.position..self.position + self.len as u64;
        let mut checksums = ChecksumVerifier::new(self.file.as_ref(), self.segment.path(), range);

        let mut intact = 0;
        let mut next = self.base;
        let mut empty_pairs = EmptyPairs::default();
        let is_corrupt = loop {
            let checked = checksums.next_batch().map_err(|error| LogError::io("read", self.path(), error));
            match checked.inspect_err(|error| log.integrity.report(error))? {
                BatchCheck::Intact(header)
                    if epochs.admits(&header) && self.segment.follows(next, header.base_offset) =>
                {
                    empty_pairs.note(&BatchPosition { position: self.position + intact as u64, header });
                    intact += header.total_len();
                    next = header.next_offset();
                }
                checked => break checked != BatchCheck::End,
            }
        };

        debug_assert!(intact <= self.len, "a check never extends a slice");
        let end = self.position + intact as u64;
        self.segment.empty_pairs.lock().merge(empty_pairs, end);
        self.segment.unchecked.lock().note(self.position, end);

        if is_corrupt || intact == 0 {
            self.segment.unchecked.lock().invalidate(end, self.position + self.len as u64);
            let error = corrupt(&self.segment, end);
            log.integrity.report(&error);
            if intact == 0 {
                return Err(error);
            }
        }

        self.has_more = self.has_more || intact < self.len;
        self.len = intact;
        Ok(next)
    }

    /// Ends the slice before any two consecutive empty batches, including pairs that a later check finds.
    ///
    /// kafka-go can't parse such a pair. The slice keeps its first batch, so its reader still advances.
    pub fn avoid_empty_pairs(&mut self) {
        self.avoids_empty_pairs = true;
        self.end_before_empty_pair();
    }

    fn end_before_empty_pair(&mut self) {
        let pair = self.segment.empty_pairs.lock().first_after(self.position);
        if self.avoids_empty_pairs
            && let Some(end) = pair
            && end < self.position + self.len as u64
        {
            debug_assert!(end > self.position, "a slice keeps its first batch");
            self.len = (end - self.position) as usize;
            self.has_more = true;
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadLimit {
    /// The read returns no batch at or after this offset.
    pub upto: Offset,
    /// The most bytes that the read returns.
    pub max_bytes: usize,
    /// Whether the first batch is returned as a whole even if it exceeds `max_bytes`.
    pub at_least_one: bool,
}

impl Log {
    /// Ends a slice before its last batch if that batch is partial. This costs an index lookup, so ordinary
    /// reads leave the partial batch for the client to discard.
    pub fn drop_partial_batch(&self, slice: &mut LogSlice) {
        let end = slice.position + slice.len as u64;
        if slice.has_more
            && let Ok(Some(last)) = slice.segment.find_ending_at(end, self.core.index_interval())
            && last.end() > end
            && last.position > slice.position
        {
            slice.len = (last.position - slice.position) as usize;
            slice.remember_next(&last);
        }
    }

    /// The offset after a slice that was read up to the log end; `None` if the slice ends within a batch.
    pub fn offset_after(&self, slice: &LogSlice) -> Option<Offset> {
        if !slice.has_more {
            return Some(slice.upto);
        }

        let end = slice.position + slice.len as u64;
        let last = slice.segment.find_ending_at(end, self.core.index_interval()).ok()??;
        (last.end() == end).then(|| last.header.next_offset())
    }

    /// A slice that starts with the batch containing offset `from`, or `None` if no batch fits within the
    /// limits.
    ///
    /// `limit` is the most bytes to return, and whether to return a first batch that exceeds them.
    ///
    /// Before it sends the bytes, the caller must verify their checksums with `check`, unless `is_checked` is
    /// true.
    ///
    /// # Errors
    /// `OutOfRange` before the log start and after the log end, `Missing` for offsets lost to corruption,
    /// `Corrupt`, and disk errors.
    pub fn read(
        &self,
        from: Offset,
        upto: Offset,
        limit: (usize, bool),
    ) -> Result<Option<LogSlice>, LogError> {
        let limit = ReadLimit { upto, max_bytes: limit.0, at_least_one: limit.1 };
        self.slice(from, limit).inspect_err(|error| self.integrity.report(error))
    }

    fn slice(&self, from: Offset, limit: ReadLimit) -> Result<Option<LogSlice>, LogError> {
        let upto = limit.upto;
        let start = self.log_start();
        let end = self.log_end();
        if from < start || from > end {
            return Err(LogError::OutOfRange { offset: from, start, end });
        }
        if from >= upto || (limit.max_bytes == 0 && !limit.at_least_one) {
            return Ok(None);
        }

        let layout = self.segments.tail.lock().readers.version();
        let Some((segment, first)) = self.segments.locate(from)? else { return Ok(None) };
        let BatchLocation { base, position, len: first_len, is_sparse: starts_sparse, .. } = first;
        if base >= upto {
            return Ok(None);
        }

        let next = self.segments.base_after(&segment);
        let hole = segment.holes.lock().iter().map(|hole| hole.bytes.start).find(|start| *start > position);
        let readable = self.segments.end_of_readable(&segment, next, upto, layout)?;
        let end = hole.map_or(readable, |hole| hole.min(readable));
        let available = end.saturating_sub(position).min(limit.max_bytes as u64);
        let len = if available >= first_len {
            available
        } else if limit.at_least_one {
            first_len
        } else {
            return Ok(None);
        };
        debug_assert!(base <= from, "a read skips no record");
        debug_assert!(len >= first_len, "a slice begins with a whole batch");
        debug_assert!(len <= first_len.max(limit.max_bytes as u64), "only the first batch exceeds the limit");

        let file = segment.file().map_err(|error| LogError::io("open", segment.path(), error))?;
        let has_more = position + len < readable || next.is_some_and(|next| next < upto);
        Ok(Some(LogSlice {
            file,
            position,
            len: len as usize,
            segment,
            log: self.me.clone(),
            layout,
            base,
            upto,
            has_more,
            starts_sparse,
            avoids_empty_pairs: false,
            first_len,
            part: None,
            prefetched: None,
        }))
    }

    /// Like [`Log::read`], for a consumer. Some clients stall on a response that has no record at or after
    /// `from`. So the slice skips to the next batch with such a record, if there is such a batch before
    /// `upto`.
    ///
    /// # Errors
    /// As [`Log::read`].
    pub fn read_records(
        &self,
        from: Offset,
        upto: Offset,
        limit: (usize, bool),
    ) -> Result<Option<LogSlice>, LogError> {
        let found = self.read(from, upto, limit)?;
        if !found.as_ref().is_some_and(|slice| slice.starts_sparse) {
            return Ok(found);
        }

        match self.segments.next_with_records(from).inspect_err(|error| self.integrity.report(error))? {
            Some(next) if next < upto => {
                debug_assert!(next >= from, "a consumer never gets an earlier batch");
                self.read(next, upto, limit)
            }
            _ => Ok(found),
        }
    }

    /// The bytes from the batch with `offset` to the log end. May wait for the disk.
    ///
    /// # Errors
    /// As [`Log::read`].
    pub fn bytes_from(&self, offset: Offset) -> Result<u64, LogError> {
        let Some(slice) = self.read(offset, self.log_end(), (1, true))? else { return Ok(0) };
        let segments = self.segments.read();
        let at = segments.partition_point(|segment| segment.base <= offset).saturating_sub(1);
        let bytes: u64 = segments[at..].iter().map(|segment| segment.len()).sum();
        Ok(bytes.saturating_sub(slice.position()))
    }
}

impl LogSlice {
    /// Runs `read`, which reads this slice's file and may wait for the disk, without stalling the thread's
    /// other async tasks. Meanwhile the call counts towards the limit on calls that wait for this disk
    /// (`DiskBulkhead::is_saturated`).
    pub fn read_isolated<T>(&self, read: impl FnOnce() -> T) -> T {
        self.segment.blocking(read)
    }
}
