//! Reads the batches in Kafka's segments. After a crash, the last segment may end in a torn batch. Any other
//! bytes that aren't an intact batch are an error, except for the zeros of a preallocated file.

use std::collections::VecDeque;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use loggos_protocol::batch::{Batch, BatchHeader, HEADER_LEN, LENGTH_PREFIX, MAGIC, records};
use loggos_protocol::ids::Offset;
use loggos_storage::disk::{Disk, DiskFile};

use super::error::LogImportError;
use super::formats::OFFSET_MAX;
use super::source::{self, KafkaSegmentFile};
use crate::segment::LOG_SUFFIX;

/// The range of read sizes. Reads start small, because a caller may want only one batch header, and double up
/// to the end of this range.
const READ_BYTES: Range<usize> = 8 << 10..512 << 10;
/// Below this batch size, reading through the batches is faster than seeking from header to header.
const SKIPPED_BYTES_MIN: usize = 128 << 10;
/// The length of the prefix that all of Kafka's message formats share: offset, length, checksum or leader
/// epoch, and magic.
const PREFIX_LEN: usize = 17;

/// A Kafka partition's segments, as Kafka's next start would leave them: the `.swap` files of an interrupted
/// compaction replace the segments that they cover.
pub(super) fn segments(disk: &dyn Disk, dir: &Path) -> Result<Vec<KafkaSegmentFile>, LogImportError> {
    let entries = source::entries(disk, dir)?;
    let mut segments = source::files(disk, dir, &entries, LOG_SUFFIX)?;

    // Kafka's cleaner renames its `.cleaned` files to `.swap` from the last to the first. So if a `.cleaned`
    // file is left, the `.swap` files from its offset on are an incomplete set, and are ignored.
    let unfinished = entries.iter().find_map(|entry| source::offset_of(entry, ".log.cleaned"));
    let swaps = source::files(disk, dir, &entries, ".log.swap")?;
    for swap in swaps.into_iter().filter(|swap| unfinished.is_none_or(|from| swap.base < from)) {
        let mut reader = KafkaSegmentReader::open(disk, &swap, None, false)?;
        while reader.next()?.is_some() {}
        segments.retain(|old| old.base != swap.base && !(swap.base..reader.offset).contains(&old.base));
        segments.push(swap);
    }

    segments.sort_by_key(|segment| segment.base);
    Ok(segments)
}

/// Whether the segment at index `at` may end in a partly written batch: Kafka didn't shut down cleanly
/// (`is_clean`), and all later segments are empty.
pub(super) fn may_be_torn(segments: &[KafkaSegmentFile], at: usize, is_clean: bool) -> bool {
    !is_clean && segments[at + 1..].iter().all(|later| later.len == 0)
}

/// Reads the batches of one of Kafka's segments in order.
#[derive(Debug)]
pub(super) struct KafkaSegmentReader {
    segment: KafkaSegmentFile,
    file: Arc<dyn DiskFile>,
    /// The file position at which the next batch begins. `offset` is the lowest offset that this batch can
    /// have.
    pub position: u64,
    pub offset: Offset,
    /// The offset that no batch of this segment may reach beyond.
    limit: Offset,
    may_be_torn: bool,
    /// The length of the partly written batch at the end of the file, once the reader has found one.
    pub torn_bytes: u64,
    buffer: Bytes,
    buffer_position: u64,
    read_bytes: usize,
}

impl KafkaSegmentReader {
    /// Opens `segment` for reading. `next` is the base offset of the following segment.
    pub(super) fn open(
        disk: &dyn Disk,
        segment: &KafkaSegmentFile,
        next: Option<Offset>,
        may_be_torn: bool,
    ) -> Result<Self, LogImportError> {
        let file = disk
            .open(&segment.path, source::read_only())
            .map_err(LogImportError::io("read", &segment.path))?;
        Ok(Self {
            segment: segment.clone(),
            file,
            position: 0,
            offset: segment.base,
            // A segment spans at most 2^31 offsets, because Kafka's indexes store an offset relative to the
            // base offset in 31 bits.
            limit: next.unwrap_or(OFFSET_MAX).min(segment.base.plus(1 << 31)),
            may_be_torn,
            torn_bytes: 0,
            buffer: Bytes::new(),
            buffer_position: 0,
            read_bytes: READ_BYTES.start,
        })
    }

    /// Continues reading at the batch that begins at `position`.
    pub(super) const fn seek(&mut self, position: u64) {
        self.position = position;
        self.offset = self.segment.base;
        self.read_bytes = READ_BYTES.start;
    }

    /// The `count` bytes at `position`, as far as the file has them.
    fn bytes(&mut self, position: u64, count: usize) -> Result<Bytes, LogImportError> {
        let left = self.segment.len.saturating_sub(position) as usize;
        let count = count.min(left);
        if position < self.buffer_position
            || position + count as u64 > self.buffer_position + self.buffer.len() as u64
        {
            let mut bytes = vec![0; count.max(self.read_bytes).min(left)];
            self.file
                .read_exact_at(&mut bytes, position)
                .map_err(LogImportError::io("read", &self.segment.path))?;
            self.buffer = bytes.into();
            self.buffer_position = position;
            self.read_bytes = READ_BYTES.end.min(self.read_bytes * 2);
        }

        let at = (position - self.buffer_position) as usize;
        Ok(self.buffer.slice(at..at + count))
    }

    /// The batch header at `position`, if the batch lies within the file and within the segment's offsets.
    fn header_at(&mut self, position: u64) -> Result<Option<BatchHeader>, LogImportError> {
        Ok(BatchHeader::decode(&self.bytes(position, HEADER_LEN)?).ok().filter(|header| {
            position + header.total_len() as u64 <= self.segment.len
                && (self.offset..self.limit).contains(&header.base_offset)
                && header.last_offset_delta >= 0
                && header.next_offset() <= self.limit
        }))
    }

    fn batch_at(&mut self, position: u64) -> Result<Option<Batch>, LogImportError> {
        let Some(header) = self.header_at(position)? else { return Ok(None) };
        let payload = self.bytes(position, header.total_len())?.slice(HEADER_LEN..);
        Ok(Some(Batch { header, payload }).filter(|batch| batch.check_crc().is_ok()))
    }

    /// Skips a batch without reading its records, and returns its header. `None` at the end of the file, and
    /// at invalid bytes.
    pub(super) fn skip(&mut self) -> Result<Option<BatchHeader>, LogImportError> {
        let Some(header) = self.header_at(self.position)? else { return Ok(None) };
        self.pass(&header);
        Ok(Some(header))
    }

    /// Whether offsets are missing between two batches of the segment. Only headers are read, so corruption
    /// isn't detected here, but when the imported log is first fetched.
    pub(super) fn has_gaps(mut self) -> Result<bool, LogImportError> {
        // Kafka's cleaner drops records without a key, so a segment with such a record was never compacted.
        let first = self.batch_at(0)?.and_then(|batch| records(&batch).ok()?.next()?.ok());
        if first.is_some_and(|record| record.key.is_none()) {
            return Ok(false);
        }

        loop {
            let expected = self.offset;
            let Some(header) = self.skip()? else { return Ok(false) };
            if header.base_offset != expected {
                return Ok(true);
            }
            if header.total_len() >= SKIPPED_BYTES_MIN {
                self.read_bytes = HEADER_LEN;
            }
        }
    }

    const fn pass(&mut self, header: &BatchHeader) {
        self.position += header.total_len() as u64;
        self.offset = header.next_offset();
    }

    pub(super) fn next(&mut self) -> Result<Option<Batch>, LogImportError> {
        if self.position >= self.segment.len {
            return Ok(None);
        }

        match self.batch_at(self.position)? {
            Some(batch) => {
                self.pass(&batch.header);
                Ok(Some(batch))
            }
            None => self.check_rest().map(|()| None),
        }
    }

    /// Checks the rest of the file, which doesn't begin with an intact batch. Fails unless those bytes can
    /// safely be left out.
    fn check_rest(&mut self) -> Result<(), LogImportError> {
        let path = self.segment.path.clone();
        let position = self.position;
        let left = self.segment.len - self.position;
        let head = self.bytes(position, HEADER_LEN)?;

        let mut is_followed = false;
        if let Some(mut prefix) = head.get(..PREFIX_LEN) {
            let offset = Offset::new(prefix.get_i64());
            let len = u64::from(prefix.get_u32()) + LENGTH_PREFIX as u64;
            let crc = prefix.get_u32();
            let magic = prefix.get_i8();
            if (PREFIX_LEN as u64..=left).contains(&len) {
                let is_other_format = match magic {
                    MAGIC => false,
                    0 | 1 => crc32fast::hash(&self.bytes(position, len as usize)?[PREFIX_LEN - 1..]) == crc,
                    _ => offset == self.offset,
                };
                if is_other_format {
                    return Err(LogImportError::MessageFormat { path, magic, offset });
                }
                is_followed = self.batch_at(position + len)?.is_some();
            }
        }

        // Accept the broken bytes as a torn write only if no intact batch follows them. An intact batch after
        // them shows corruption instead.
        if self.may_be_torn && !is_followed {
            self.torn_bytes = if head.iter().all(|byte| *byte == 0) { 0 } else { left };
            return Ok(());
        }

        // Only the zeros of a preallocated file may remain.
        for at in (position..self.segment.len).step_by(READ_BYTES.end) {
            if self.bytes(at, READ_BYTES.end)?.iter().any(|byte| *byte != 0) {
                return Err(LogImportError::CorruptSegment { path, position, offset: self.offset });
            }
        }
        Ok(())
    }
}

/// Iterates over the batches in Kafka's files in order, including control batches, and verifies their
/// checksums. The iteration ends at a torn tail, and after the first error.
#[derive(Debug)]
pub struct KafkaBatches<'a> {
    disk: &'a dyn Disk,
    /// The unread segments, each with the next segment's base offset, and whether it may end in a torn batch.
    rest: VecDeque<(KafkaSegmentFile, Option<Offset>, bool)>,
    reader: Option<KafkaSegmentReader>,
    from: Offset,
}

impl<'a> KafkaBatches<'a> {
    /// The batches of a partition directory that end after offset `from`.
    ///
    /// # Errors
    /// Any error of the disk.
    pub fn of_dir(disk: &'a dyn Disk, dir: &Path, from: Offset) -> Result<Self, LogImportError> {
        let segments = segments(disk, dir)?;
        let is_clean = source::is_clean(disk, dir)?;
        let rest = segments.iter().enumerate().map(|(at, segment)| {
            (
                segment.clone(),
                segments.get(at + 1).map(|next| next.base),
                may_be_torn(&segments, at, is_clean),
            )
        });
        let rest = rest.filter(|(_, next, _)| next.is_none_or(|next| next > from)).collect();
        Ok(Self { disk, rest, reader: None, from })
    }

    /// The batches of one file that must be complete, such as a KRaft snapshot.
    ///
    /// # Errors
    /// Any error of the disk.
    pub fn of_file(disk: &'a dyn Disk, path: &Path) -> Result<Self, LogImportError> {
        let len = disk
            .open(path, source::read_only())
            .and_then(|file| file.len())
            .map_err(LogImportError::io("read", path))?;
        let file = KafkaSegmentFile { base: Offset::ZERO, path: path.to_owned(), len, modified: 0 };
        Ok(Self { disk, rest: [(file, None, false)].into(), reader: None, from: Offset::ZERO })
    }

    fn read(&mut self) -> Result<Option<Batch>, LogImportError> {
        loop {
            match self.reader.as_mut().map_or(Ok(None), KafkaSegmentReader::next)? {
                Some(batch) if batch.header.next_offset() > self.from => return Ok(Some(batch)),
                Some(_) => {}
                None => {
                    self.reader = None;
                    let Some((segment, next, may_be_torn)) = self.rest.pop_front() else { return Ok(None) };
                    self.reader = Some(KafkaSegmentReader::open(self.disk, &segment, next, may_be_torn)?);
                }
            }
        }
    }
}

impl Iterator for KafkaBatches<'_> {
    type Item = Result<Batch, LogImportError>;

    fn next(&mut self) -> Option<Self::Item> {
        let read = self.read();
        if read.is_err() {
            self.rest = VecDeque::new();
            self.reader = None;
        }
        read.transpose()
    }
}
