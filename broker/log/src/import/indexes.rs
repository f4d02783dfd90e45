//! Derives a closed Kafka segment's *outline* (its offsets, timestamps and index entries) from Kafka's
//! indexes, and confirms the result with a few reads of the segment.
//!
//! ```text
//! .index      last offset of an append, minus the base u32 | position of the append u32
//! .timeindex  greatest time so far i64                     | offset of that record, minus the base u32
//! ```
//! Kafka adds to `.index` after every few KiB of appends. Kafka adds to `.timeindex` at the same appends, and
//! once more when it closes the segment, but only if the maximum timestamp has risen. So the last time entry
//! up to an indexed offset has the maximum timestamp up to that offset, and the very last entry has the
//! segment's maximum.
//!
//! Neither file has a checksum, so no offset or position is copied from them. The files only say where to
//! read batch headers: our index entries and the segment's end offset come from those headers. Timestamps are
//! trusted if they ascend, and no header that was read exceeds the maximum. After any disagreement there is
//! no outline, and `log_scan` reads the whole partition instead. `log_scan` also looks for missing offsets
//! between the batches that are read here.

use std::io;
use std::sync::Arc;

use bytes::Buf;
use loggos_protocol::batch::BatchHeader;
use loggos_protocol::ids::{Offset, Timestamp};
use loggos_storage::disk::{Disk, DiskFile};

use super::batches::KafkaSegmentReader;
use super::source::{self, KafkaSegmentFile};
use crate::segment::index::IndexEntry;

/// Only a sample of Kafka's index entries is imported: the last one, and those at this many bytes before the
/// segment's end, at twice that distance, at four times, and so on. They are densest near the end, because
/// consumers mostly continue there.
const LAST_STEP: u64 = 16 << 10;

/// A segment's offsets, length, timestamps and index entries, which is all that a log needs to serve the
/// segment.
#[derive(Clone, Debug)]
pub(super) struct SegmentOutline {
    pub base: Offset,
    pub end: Offset,
    pub len: u64,
    pub entries: Vec<IndexEntry>,
    pub first_timestamp: Option<Timestamp>,
    pub max_timestamp: Timestamp,
}

impl SegmentOutline {
    pub(super) const fn empty(base: Offset) -> Self {
        Self {
            base,
            end: base,
            len: 0,
            entries: Vec::new(),
            first_timestamp: None,
            max_timestamp: Timestamp::NONE,
        }
    }
}

/// One of Kafka's index files, whose entries have `N` bytes.
struct KafkaIndexFile<const N: usize> {
    file: Arc<dyn DiskFile>,
    count: u64,
}

impl<const N: usize> KafkaIndexFile<N> {
    fn open(disk: &dyn Disk, segment: &KafkaSegmentFile, extension: &str) -> io::Result<Self> {
        let file = disk.open(&segment.path.with_extension(extension), source::read_only())?;
        let len = file.len()?;
        let table = Self { file, count: len / N as u64 };

        // Reject an index that ends in zeros. Kafka preallocates its index files and trims them when it
        // closes the segment, so such an index wasn't closed properly.
        let is_padded = table.count > 1 && table.entry(table.count - 1)? == [0; N];
        if is_padded || !len.is_multiple_of(N as u64) {
            Err(io::ErrorKind::InvalidData.into())
        } else {
            Ok(table)
        }
    }

    fn entry(&self, at: u64) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.file.read_exact_at(&mut bytes, at * N as u64)?;
        Ok(bytes)
    }

    /// The last entry whose final `u32` is at most `key`. That field is a file position in `.index`, and a
    /// relative offset in `.timeindex`. It ascends in both, so this is a binary search.
    fn last_upto(&self, key: u64) -> io::Result<Option<[u8; N]>> {
        let mut low = 0;
        let mut high = self.count;
        let mut found = None;

        while low < high {
            let middle = low.midpoint(high);
            let entry = self.entry(middle)?;
            if u64::from((&entry[N - 4..]).get_u32()) <= key {
                low = middle + 1;
                found = Some(entry);
            } else {
                high = middle;
            }
        }
        Ok(found)
    }
}

/// Derives a segment's offsets, timestamps and index entries from Kafka's indexes, and also returns the batch
/// headers that were read to confirm them. `None` if an index is missing or doesn't match, if offsets are
/// missing, or if a read fails. The caller then reads the whole segment, which finds out why.
pub(super) fn outline(
    disk: &dyn Disk,
    segment: &KafkaSegmentFile,
) -> Option<(SegmentOutline, Vec<BatchHeader>)> {
    let base = segment.base;
    let len = segment.len;
    let mut outline = SegmentOutline { len, ..SegmentOutline::empty(base) };
    if len == 0 {
        return Some((outline, Vec::new()));
    }

    let positions = KafkaIndexFile::<8>::open(disk, segment, "index").ok()?;
    let times = KafkaIndexFile::<12>::open(disk, segment, "timeindex").ok()?;
    outline.max_timestamp = Timestamp::new(greatest_time_upto(&times, u64::MAX)?.max(-1));

    // The first batch needs no index: it is at position 0, and must have the offset in the file's name.
    let mut reader = KafkaSegmentReader::open(disk, segment, None, false).ok()?;
    let first = next_header(&mut reader, Some(base))?;
    if first.max_timestamp.raw() >= 0 {
        outline.first_timestamp = Some(first.max_timestamp);
    }
    outline.entries.push(IndexEntry { relative: 0, position: 0, max_before: i64::MIN });
    let mut headers = vec![first];

    // Sample the entries of Kafka's offset index from front to back, halving the distance in bytes to the
    // segment's end each time. The distance 0 finds Kafka's last entry.
    let distances = (0..u32::BITS).rev().map(|doublings| LAST_STEP << doublings);
    for distance in distances.filter(|distance| *distance < len).chain([0]) {
        let Some(kafka_entry) = positions.last_upto(len - distance).ok()? else { continue };
        let append_last_relative = (&kafka_entry[..4]).get_u32();
        let append_position = u64::from((&kafka_entry[4..]).get_u32());
        if append_position < reader.position {
            // Skip this index entry: it points to a batch that was already read for an earlier entry.
            continue;
        }

        // An entry of Kafka's index covers one append, which may have several batches, and Kafka's timestamp
        // includes that append. An entry of Loggos's index needs the maximum timestamp before its batch. So
        // make the entry for the batch after the append, and find that batch by skipping the append's
        // batches. The first of those has an unknown offset, and each later one must continue its
        // predecessor.
        reader.seek(append_position);
        let append_end = base.plus(i64::from(append_last_relative) + 1);
        let mut expected_offset = None;
        while reader.offset < append_end {
            let header = next_header(&mut reader, expected_offset)?;
            expected_offset = Some(header.next_offset());
            headers.push(header);
        }

        let max_before = greatest_time_upto(&times, append_last_relative.into())?;
        let relative = append_last_relative.checked_add(1)?;
        let position = u32::try_from(reader.position).ok()?;
        let previous = outline.entries.last()?;
        let is_ascending = previous.relative < relative && previous.max_before <= max_before;
        if reader.offset != append_end || !is_ascending {
            // Kafka's indexes disagree with the segment, or with themselves.
            return None;
        }

        // Add an index entry for the batch after the ones just skipped, unless the segment ends here.
        if reader.position < len {
            outline.entries.push(IndexEntry { relative, position, max_before });
        }
    }

    // The batches after Kafka's last entry give the end offset. They must end exactly where the file does.
    while reader.position < len {
        let expected_offset = reader.offset;
        headers.push(next_header(&mut reader, Some(expected_offset))?);
    }
    outline.end = reader.offset;

    // Give up if a batch has fewer records than offsets (`is_sparse`): it was compacted, so whole batches may
    // be missing too. Also give up if a batch's timestamp is above the time index's maximum, because that
    // index is then incomplete.
    let fits = |header: &BatchHeader| !header.is_sparse() && header.max_timestamp <= outline.max_timestamp;
    if !headers.iter().all(fits) {
        return None;
    }
    Some((outline, headers))
}

/// The maximum timestamp that Kafka's time index has up to the offset `relative`, or -1 if the index has
/// none. `None` if a read fails.
fn greatest_time_upto(times: &KafkaIndexFile<12>, relative: u64) -> Option<i64> {
    let entry = times.last_upto(relative).ok()?;
    Some(entry.map_or(-1, |entry| (&entry[..]).get_i64()))
}

/// Skips the reader's next batch, and returns its header. `None` if the header is unreadable or invalid, or
/// if the batch doesn't begin at the `expected` offset.
fn next_header(reader: &mut KafkaSegmentReader, expected: Option<Offset>) -> Option<BatchHeader> {
    let header = reader.skip().ok()??;
    if expected.is_some_and(|expected| header.base_offset != expected) {
        return None;
    }
    Some(header)
}
