//! Reads from a log: they return slices of segment files, without reading the bytes. Readers never wait for
//! the writer, but for a moment at the tail's lock.
//!
//! Bytes from before this start are checked once, at their first read: corrupt data is reported and never
//! sent. Called by `partition`.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use loggos_protocol::batch::{self, BatchHeader};
use loggos_protocol::ids::Offset;
use loggos_storage::disk::{self, DiskFile};

use super::segment::Segment;
use super::segment::{EmptyPairs, Placed, is_damage};
use super::{Log, LogError};

/// Batches at the end whose places are kept in memory: a reader near the end needs no index.
const TAIL_BATCHES: usize = 128;

/// The places of the last batches.
#[derive(Debug, Default)]
pub(super) struct Tail {
    batches: VecDeque<BatchPlace>,
}

#[derive(Clone, Copy, Debug)]
struct BatchPlace {
    base: Offset,
    next: Offset,
    segment: Offset,
    position: u64,
    len: u64,
    is_sparse: bool,
}

impl BatchPlace {
    const fn new(header: &BatchHeader, segment: Offset, position: u64) -> Self {
        let (base, next, len) = (header.base_offset, header.next_offset(), header.total_len() as u64);
        Self { base, next, segment, position, len, is_sparse: header.is_sparse() }
    }
}

impl Tail {
    pub(super) fn push(&mut self, header: &BatchHeader, segment: Offset, position: u64) {
        if self.batches.len() == TAIL_BATCHES {
            self.batches.pop_front();
        }
        self.batches.push_back(BatchPlace::new(header, segment, position));
    }

    pub(super) fn forget_before(&mut self, offset: Offset) {
        self.batches.retain(|batch| batch.base >= offset);
    }

    pub(super) fn clear(&mut self) {
        self.batches.clear();
    }

    /// The batch with the record at `offset`, or the first one behind it.
    fn find(&self, offset: Offset) -> Option<BatchPlace> {
        self.batches.front().filter(|first| first.base <= offset)?;
        let at = self.batches.partition_point(|batch| batch.next <= offset);
        self.batches.get(at).copied()
    }

    /// Where in segment `base` the bytes before `upto` end, if the tail knows.
    fn limit(&self, segment: Offset, upto: Offset) -> Option<u64> {
        self.batches.front().filter(|first| first.base <= upto)?;
        let at = self.batches.partition_point(|batch| batch.base < upto);
        match self.batches.get(at) {
            Some(batch) if batch.segment == segment => Some(batch.position),
            // The segment ends before `upto`: at the end of its last batch.
            _ => {
                let last = self.batches.range(..at).rev().find(|batch| batch.segment == segment)?;
                Some(last.position + last.len)
            }
        }
    }
}

/// A range of a segment file: whole batches from its first byte on, the last one perhaps cut.
#[derive(Clone, Debug)]
pub struct LogSlice {
    file: Arc<dyn DiskFile>,
    position: u64,
    len: usize,
    segment: Arc<Segment>,
    has_more: bool,
    /// Whether its first batch has offsets without a record.
    starts_sparse: bool,
    is_for_consumer: bool,
}

impl LogSlice {
    /// The file.
    pub fn file(&self) -> &Arc<dyn DiskFile> {
        &self.file
    }

    /// Where the range begins in it, in bytes.
    pub const fn position(&self) -> u64 {
        self.position
    }

    /// Its bytes.
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Whether it has no bytes.
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Whether it ends at a limit of bytes or at the end of a segment, with readable records behind it.
    pub const fn has_more(&self) -> bool {
        self.has_more
    }

    /// The offset behind its last batch, if it ends before the read's limit and the segment can tell.
    pub(super) fn end_offset(&self, every: u64) -> Option<Offset> {
        let end = self.has_more.then_some(self.position + self.len as u64)?;
        Some(self.segment.find_ending_at(end, every).ok()??.header.next_offset())
    }

    /// The file's name, for messages.
    pub fn path(&self) -> &Path {
        self.segment.path()
    }

    /// Reads the bytes: for those who can't have the kernel send them.
    ///
    /// # Errors
    /// The disk's.
    pub fn read(&self) -> io::Result<Bytes> {
        let mut bytes = vec![0; self.len];
        self.file.read_exact_at(&mut bytes, self.position)?;
        Ok(bytes.into())
    }

    /// Whether these bytes were written or checked since the start.
    pub fn is_checked(&self) -> bool {
        self.segment.unchecked.lock().covers(self.position, self.position + self.len as u64)
    }

    /// Reads the bytes, with zeros in place of what the disk can't read: their checksums tell.
    ///
    /// # Errors
    /// Any other of the disk's.
    pub(super) fn read_past_damage(&self) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; self.len];
        let unreadable = disk::read_past_damage(self.file.as_ref(), &mut bytes, self.position)?;
        if let Some(first) = unreadable.first() {
            let position = self.position + first.start as u64;
            tracing::error!(path = %self.path().display(), position, "disk read error in a segment; treating the range as corrupt");
        }
        Ok(bytes)
    }

    /// Has these bytes checked again before they are sent next: the disk couldn't read them.
    pub fn doubt(&self) {
        self.segment.unchecked.lock().doubt(self.position, self.position + self.len as u64);
    }

    /// Reads and checks the bytes; cuts the slice before what is damaged. Waits for the disk.
    ///
    /// # Errors
    /// `Corrupt` when its first batch is damaged.
    pub fn check(&mut self) -> Result<(), LogError> {
        let path = self.path().to_owned();
        let bytes = self.read_past_damage().map_err(|error| LogError::io("read", &path, error))?;
        let mut whole = 0;
        let mut damaged = None;
        let mut empty_pairs = EmptyPairs::default();
        for view in batch::scan(&bytes) {
            match view.and_then(|view| view.check_crc().map(|()| view)) {
                Ok(view) => {
                    empty_pairs.note(&Placed { position: self.position + whole as u64, header: view.header });
                    whole += view.bytes.len();
                }
                Err(error) => {
                    damaged = Some(error);
                    break;
                }
            }
        }
        self.segment.empty_pairs.lock().merge(empty_pairs, self.position + whole as u64);
        self.end_before_empty_pair();
        self.segment.unchecked.lock().note(self.position, self.position + whole as u64);
        let Some(error) = damaged else { return Ok(()) };
        let position = self.position + whole as u64;
        tracing::error!(%error, path = %path.display(), position, "a segment is damaged; its corrupt batches are not served");
        if whole == 0 {
            return Err(LogError::Corrupt { path, position });
        }
        self.len = self.len.min(whole);
        Ok(())
    }

    fn end_before_empty_pair(&mut self) {
        let pair = self.segment.empty_pairs.lock().first_after(self.position);
        if let Some(end) = pair.filter(|end| self.is_for_consumer && *end < self.position + self.len as u64) {
            (self.len, self.has_more) = ((end - self.position) as usize, true);
        }
    }
}

/// How much a read may give.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadLimit {
    /// Nothing at or behind this offset.
    pub upto: Offset,
    /// At most so many bytes.
    pub max_bytes: usize,
    /// But the first batch as a whole in any case.
    pub at_least_one: bool,
}

impl Log {
    /// Ends a slice before its last batch if that is cut. Costs an index lookup, so ordinary reads leave it to the client.
    pub fn drop_partial_batch(&self, slice: &mut LogSlice) {
        let end = slice.position + slice.len as u64;
        if slice.has_more
            && let Ok(Some(last)) = slice.segment.find_ending_at(end, self.config().index_interval_bytes)
            && last.end() > end
            && last.position > slice.position
        {
            slice.len = (last.position - slice.position) as usize;
        }
    }

    /// The bytes from the batch with the record at `from` on; `None` when there are none within the limit.
    ///
    /// # Errors
    /// `OutOfRange` before the log start and behind the log end; the disk's.
    pub fn read(
        &self,
        from: Offset,
        upto: Offset,
        limit: (usize, bool),
    ) -> Result<Option<LogSlice>, LogError> {
        let limit = ReadLimit { upto, max_bytes: limit.0, at_least_one: limit.1 };
        let (start, end) = (self.log_start(), self.log_end());
        if from < start || from > end {
            return Err(LogError::OutOfRange { offset: from, start, end });
        }
        if from >= upto || (limit.max_bytes == 0 && !limit.at_least_one) {
            return Ok(None);
        }
        if self.is_damaged()
            && let Some(failure) = self.failure()
        {
            return Err(failure);
        }
        let Some((segment, first)) = self.locate(from)? else { return Ok(None) };
        let BatchPlace { base, position, len: first_len, is_sparse: starts_sparse, .. } = first;
        if base >= upto {
            return Ok(None);
        }
        let next = self.base_after(&segment);
        let end = self.end_of_readable(&segment, next, upto)?;
        let wanted = end.saturating_sub(position).min(limit.max_bytes as u64);
        let len = if wanted >= first_len {
            wanted
        } else if limit.at_least_one {
            first_len
        } else {
            return Ok(None);
        };
        let file = segment.file().map_err(|error| LogError::io("open", segment.path(), error))?;
        let has_more = position + len < end || next.is_some_and(|next| next < upto);
        Ok(Some(LogSlice {
            file,
            position,
            len: len as usize,
            segment,
            has_more,
            starts_sparse,
            is_for_consumer: false,
        }))
    }

    /// The same for a consumer. Some clients stall on a response without a record from `from` on, so the
    /// slice starts with the next batch that has one, if there is one before `upto`.
    ///
    /// # Errors
    /// As [`Log::read`].
    pub fn read_records(
        &self,
        from: Offset,
        upto: Offset,
        limit: (usize, bool),
    ) -> Result<Option<LogSlice>, LogError> {
        let mut found = self.read(from, upto, limit)?;
        if found.as_ref().is_some_and(|slice| slice.starts_sparse)
            && let Some(next) = self.next_with_records(from)?.filter(|next| *next < upto)
        {
            found = self.read(next, upto, limit)?;
        }
        if let Some(slice) = &mut found {
            slice.is_for_consumer = true;
            slice.end_before_empty_pair();
        }
        Ok(found)
    }

    /// The first offset from `from` on whose batch has such a record.
    fn next_with_records(&self, mut from: Offset) -> Result<Option<Offset>, LogError> {
        let every = self.config().index_interval_bytes;
        loop {
            let (segment, next) = {
                let segments = self.segments.read();
                let at = segments.partition_point(|segment| segment.base <= from).saturating_sub(1);
                (segments.get(at).cloned(), segments.get(at + 1).map(|next| next.base))
            };
            let Some(segment) = segment else { return Ok(None) };
            match (segment.find_records(from, every).map_err(|error| walked(&segment, error))?, next) {
                (Some(placed), _) => return Ok(Some(placed.header.base_offset.max(from))),
                (None, Some(next)) => from = next,
                (None, None) => return Ok(None),
            }
        }
    }

    /// The batch with the record at `offset`, or the first one behind it: from the tail, or else through the index.
    fn locate(&self, offset: Offset) -> Result<Option<(Arc<Segment>, BatchPlace)>, LogError> {
        // Locked first: compaction replaces a segment and its entries in the tail together.
        let segments = self.segments.read();
        if let Some(batch) = self.tail.lock().find(offset) {
            let at = segments.binary_search_by_key(&batch.segment, |segment| segment.base);
            return Ok(at.ok().map(|at| (Arc::clone(&segments[at]), batch)));
        }
        drop(segments);
        Ok(self.find(offset)?.map(|(segment, placed)| {
            let batch = BatchPlace::new(&placed.header, segment.base, placed.position);
            (segment, batch)
        }))
    }

    /// The segment and place of the batch with the record at `offset`, or of the first one behind it.
    fn find(&self, offset: Offset) -> Result<Option<(Arc<Segment>, Placed)>, LogError> {
        let every = self.config().index_interval_bytes;
        let segments: Vec<Arc<Segment>> = {
            let segments = self.segments.read();
            let at = segments.partition_point(|segment| segment.base <= offset).saturating_sub(1);
            // The record may have been in a hole at the end of its segment.
            segments.iter().skip(at).take(2).cloned().collect()
        };
        for segment in segments {
            let len = segment.len();
            if let Some(placed) = segment.find(offset, len, every).map_err(|error| walked(&segment, error))? {
                return Ok(Some((segment, placed)));
            }
        }
        Ok(None)
    }

    /// Where the segment behind this one begins.
    fn base_after(&self, segment: &Segment) -> Option<Offset> {
        let segments = self.segments.read();
        let at = segments.partition_point(|other| other.base <= segment.base);
        segments.get(at).map(|next| next.base)
    }

    /// Where in `segment`, whose successor begins at `next`, the bytes before `upto` end.
    fn end_of_readable(
        &self,
        segment: &Segment,
        next: Option<Offset>,
        upto: Offset,
    ) -> Result<u64, LogError> {
        let len = segment.len();
        if next.is_some_and(|next| next <= upto) {
            return Ok(len);
        }
        if let Some(limit) = self.tail.lock().limit(segment.base, upto) {
            return Ok(limit);
        }
        let every = self.config().index_interval_bytes;
        let first_beyond = segment.find(upto, len, every).map_err(|error| walked(segment, error))?;
        Ok(first_beyond.map_or(len, |placed| placed.position))
    }
}

/// Classifies an error from reading a segment's headers.
pub(super) fn walked(segment: &Segment, error: io::Error) -> LogError {
    if is_damage(&error) {
        let path: PathBuf = segment.path().to_owned();
        tracing::error!(%error, path = %path.display(), "a segment is damaged; its corrupt batches are not served");
        return LogError::Corrupt { path, position: 0 };
    }
    LogError::io("read", segment.path(), error)
}
