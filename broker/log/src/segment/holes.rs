//! Holes, which are the ranges of a segment whose batches are corrupt or missing, and the scanner that finds
//! the intact batches around them.
//!
//! Offsets are contiguous in every log, even a compacted log, so a batch that doesn't continue the offsets is
//! corrupt.

use std::io;
use std::ops::Range;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use loggos_protocol::batch::{Batch, BatchHeader, HEADER_LEN};
use loggos_protocol::ids::Offset;
use loggos_storage::disk::{read_lossy, read_lossy_once};

use super::Segment;
use crate::LogError;

/// How many bytes the scanner reads at once.
const READ_BYTES: usize = 256 << 10;

/// A range of offsets without an intact batch, and the range of the file where those batches should be.
/// Either range can be empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Hole {
    pub offsets: Range<Offset>,
    pub bytes: Range<u64>,
}

impl Segment {
    /// The segment's known holes (ranges of corrupt or missing batches), in order.
    pub(crate) fn holes(&self) -> Vec<Hole> {
        self.holes.lock().clone()
    }

    /// Allows offset gaps below the log start offset `start`, where earlier versions of Loggos left gaps when
    /// they truncated.
    pub(crate) fn allow_gaps_before(&self, start: Offset) {
        self.gaps_before.fetch_max(start.raw(), Ordering::Relaxed);
    }

    /// Whether a batch may begin at offset `found` if the previous batch ends at `expected`.
    pub(crate) fn follows(&self, expected: Offset, found: Offset) -> bool {
        found == expected || (expected < found && found.raw() <= self.gaps_before.load(Ordering::Relaxed))
    }
}

/// Reads a segment's batches and verifies their checksums. Bytes that are unreadable or missing from the file
/// are read as zeros.
pub(crate) struct SegmentScanner<'a> {
    segment: &'a Segment,
    len: u64,
    buffer: Bytes,
    buffer_position: u64,
    /// Whether a failed read is retried. Retries stop after the first range that stays unreadable, so that a
    /// scan sits through the pauses between retries only once.
    retries: bool,
    has_failed_read: bool,
}

impl<'a> SegmentScanner<'a> {
    /// A scanner of the segment's first `len` bytes.
    pub(crate) const fn new(segment: &'a Segment, len: u64) -> Self {
        Self { segment, len, buffer: Bytes::new(), buffer_position: 0, retries: true, has_failed_read: false }
    }

    /// Like [`SegmentScanner::new`], but without retries. For finding and rereading corrupt ranges (holes),
    /// where the caller has its own back-off.
    pub(crate) fn without_retries(segment: &'a Segment, len: u64) -> Self {
        Self { retries: false, ..Self::new(segment, len) }
    }

    /// Whether zeros have stood in for bytes that the disk couldn't read.
    pub(crate) const fn has_failed_read(&self) -> bool {
        self.has_failed_read
    }

    /// Scans the whole segment, which should hold the offsets up to `end`, and returns the holes: the ranges
    /// of corrupt or missing batches. A batch for which `has_right_epoch` is false counts as corrupt.
    pub(crate) fn find_holes(
        mut self,
        end: Offset,
        has_right_epoch: impl Fn(&BatchHeader) -> bool,
    ) -> io::Result<Vec<Hole>> {
        let (segment, len) = (self.segment, self.len);
        let mut holes: Vec<Hole> = Vec::new();
        let mut add = |offsets: Range<Offset>, bytes: Range<u64>| match holes.last_mut() {
            _ if bytes.is_empty() && segment.follows(offsets.start, offsets.end) => {}
            Some(last) if last.bytes.end == bytes.start => {
                last.offsets.end = offsets.end;
                last.bytes.end = bytes.end;
            }
            _ => holes.push(Hole { offsets, bytes }),
        };

        let mut position = 0;
        let mut expected = segment.base;
        while expected < end
            && let Some((at, batch)) = self.next_intact(position, expected..end)?
        {
            let header = &batch.header;
            debug_assert!(at >= position && header.base_offset >= expected, "a survey moves forward");
            add(expected..header.base_offset, position..at);
            position = at + batch.len() as u64;
            expected = header.next_offset();
            if !has_right_epoch(header) {
                add(header.base_offset..expected, at..position);
            }
        }
        add(expected..end.max(expected), position..len);

        debug_assert!(holes.is_sorted_by(|a, b| a.bytes.end < b.bytes.start), "holes are apart and in order");
        debug_assert!(holes.last().is_none_or(|last| last.bytes.end <= len), "holes lie within the segment");
        Ok(holes)
    }

    /// Reads the `count` bytes at `position` into `buffer`, unless they are there already, and returns their
    /// range within `buffer`. `None` if they reach beyond the end of the scanned bytes.
    fn load(&mut self, position: u64, count: usize) -> io::Result<Option<Range<usize>>> {
        let end = position + count as u64;
        if end > self.len {
            return Ok(None);
        }

        if position < self.buffer_position || end > self.buffer_position + self.buffer.len() as u64 {
            let mut bytes = vec![0; count.max(READ_BYTES).min((self.len - position) as usize)];
            let file = self.segment.file()?;
            let read = if self.retries { read_lossy } else { read_lossy_once };
            let unreadable = match read(file.as_ref(), &mut bytes, position) {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                    let available = (file.len()?.saturating_sub(position) as usize).min(bytes.len());
                    read(file.as_ref(), &mut bytes[..available], position)?
                }
                outcome => outcome?,
            };
            if !unreadable.is_empty() {
                self.retries = false;
                self.has_failed_read = true;
            }

            self.buffer = bytes.into();
            self.buffer_position = position;
        }

        let at = (position - self.buffer_position) as usize;
        debug_assert!(at + count <= self.buffer.len(), "the buffer has the requested bytes");
        Ok(Some(at..at + count))
    }

    /// The `count` bytes at `position`, if they are within the segment.
    pub(crate) fn bytes(&mut self, position: u64, count: usize) -> io::Result<Option<Bytes>> {
        Ok(self.load(position, count)?.map(|range| self.buffer.slice(range)))
    }

    /// The batch header at `position`, if the bytes there decode as a header.
    pub(crate) fn header_at(&mut self, position: u64) -> io::Result<Option<BatchHeader>> {
        let range = self.load(position, HEADER_LEN)?;
        Ok(range.and_then(|range| BatchHeader::decode(&self.buffer[range]).ok()))
    }

    /// The batch at `position`, if the batch is complete and its checksum matches.
    pub(crate) fn batch_at(&mut self, position: u64) -> io::Result<Option<Batch>> {
        let Some(header) = self.header_at(position)? else { return Ok(None) };
        let bytes = self.bytes(position, header.total_len())?;
        let batch = bytes.map(|bytes| Batch { header, payload: bytes.slice(HEADER_LEN..) });
        Ok(batch.filter(|batch| batch.check_crc().is_ok()))
    }

    /// The batch at `position`. Returns `Corrupt` unless the batch is intact and continues the segment at
    /// offset `expected`.
    pub(crate) fn following(
        &mut self,
        position: u64,
        expected: Offset,
        failed: impl Fn(io::Error) -> LogError,
    ) -> Result<Batch, LogError> {
        let segment = self.segment;
        let batch = self.batch_at(position).map_err(failed)?;
        let batch = batch.filter(|batch| segment.follows(expected, batch.header.base_offset));
        batch.ok_or_else(|| LogError::Corrupt { path: segment.path().to_owned(), position })
    }

    /// The first intact batch from file position `position` on, and the batch's position. `offsets` are the
    /// offsets that the rest of the segment should have. The batch begins at the first of those offsets, or,
    /// if corrupt bytes had to be skipped, lies anywhere within them.
    pub(crate) fn next_intact(
        &mut self,
        position: u64,
        offsets: Range<Offset>,
    ) -> io::Result<Option<(u64, Batch)>> {
        let segment = self.segment;
        let here = self.batch_at(position)?;
        if let Some(batch) = here
            && segment.follows(offsets.start, batch.header.base_offset)
        {
            return Ok(Some((position, batch)));
        }

        // Look for the next intact batch where the corrupt batch's length field points, before searching byte
        // by byte. Such a search could mistake a batch inside a record's value for a real one.
        let following_at = self.header_at(position)?.map(|header| position + header.total_len() as u64);
        for at in [position].into_iter().chain(following_at).chain(position + 1..self.len) {
            let Some(header) = self.header_at(at)? else { continue };
            let next = header.next_offset();
            let end = at + header.total_len() as u64;
            if !(offsets.contains(&header.base_offset) && header.base_offset < next && next <= offsets.end) {
                continue;
            }

            // A candidate's checksum doesn't cover its base offset. So accept the candidate only if the
            // following batch's base offset continues it.
            let is_confirmed = match self.header_at(end)? {
                Some(following) => following.base_offset == next,
                // The candidate is the segment's last batch, so no following header can confirm its base
                // offset. Accept it if it comes after skipped corrupt bytes. If it is right at `position`,
                // its unexpected base offset may itself be the corruption, so its offsets must end exactly at
                // `offsets.end`.
                None if end == self.len => at > position || next == offsets.end,
                None => Some(at) == following_at,
            };
            if is_confirmed && let Some(batch) = self.batch_at(at)? {
                return Ok(Some((at, batch)));
            }
        }
        Ok(None)
    }
}
