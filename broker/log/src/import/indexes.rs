//! What Kafka's indexes say of a segment that it has closed, confirmed by a few reads of the segment.
//!
//! ```text
//! .index      last offset of an append, minus the base u32 | position of the append u32
//! .timeindex  greatest time so far i64                     | offset of that record, minus the base u32
//! ```
//! Kafka adds to both at the same appends, and to the second once more when it closes the segment.

use std::io;
use std::sync::Arc;

use bytes::Buf;
use loggos_protocol::batch::BatchHeader;
use loggos_protocol::ids::{Offset, Timestamp};
use loggos_storage::disk::{Disk, DiskFile};

use super::batches::Reader;
use super::source::{self, SegmentFile};
use crate::index::IndexEntry;

/// The distance of the last entry from the segment's end. It doubles from each entry to the one before,
/// because consumers continue near the end.
const LAST_STEP: u64 = 16 << 10;

/// What a log knows of a segment's content.
#[derive(Clone, Debug)]
pub(super) struct Outline {
    pub base: Offset,
    pub end: Offset,
    pub len: u64,
    pub entries: Vec<IndexEntry>,
    pub first_timestamp: Option<Timestamp>,
    pub max_timestamp: Timestamp,
}

impl Outline {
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

/// A file of entries with `N` bytes.
struct Table<const N: usize> {
    file: Arc<dyn DiskFile>,
    count: u64,
}

impl<const N: usize> Table<N> {
    fn open(disk: &dyn Disk, segment: &SegmentFile, extension: &str) -> io::Result<Self> {
        let file = disk.open(&segment.path.with_extension(extension), source::read_only())?;
        let len = file.len()?;
        let table = Self { file, count: len / N as u64 };
        // Kafka preallocates both files, and trims them when it closes the segment.
        let is_padded = table.count > 1 && table.entry(table.count - 1)? == [0; N];
        if is_padded || !len.is_multiple_of(N as u64) {
            Err(io::ErrorKind::InvalidData.into())
        } else {
            Ok(table)
        }
    }

    fn entry(&self, at: u64) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.file.read_exact_at(&mut bytes, at * N as u64).map(|()| bytes)
    }

    /// The last entry that ends with a `u32` of at most `key`.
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

/// Outlines a segment, and returns the headers that it has read. `None` if an index is missing or doesn't
/// fit, if offsets are missing, or if a read fails: a scan then finds out why.
pub(super) fn outline(disk: &dyn Disk, segment: &SegmentFile) -> Option<(Outline, Vec<BatchHeader>)> {
    let base = segment.base;
    let len = segment.len;
    let mut outline = Outline { len, ..Outline::empty(base) };
    if len == 0 {
        return Some((outline, Vec::new()));
    }
    let positions = Table::<8>::open(disk, segment, "index").ok()?;
    let times = Table::<12>::open(disk, segment, "timeindex").ok()?;
    let time_upto =
        |relative: u64| Some(times.last_upto(relative).ok()?.map_or(-1, |entry| (&entry[..]).get_i64()));
    outline.max_timestamp = Timestamp::new(time_upto(u64::MAX)?.max(-1));
    let mut reader = Reader::open(disk, segment, None, false).ok()?;
    let first = reader.skip().ok()?.filter(|first| first.base_offset == base)?;
    outline.first_timestamp = Some(first.max_timestamp).filter(|time| time.raw() >= 0);
    outline.entries.push(IndexEntry { relative: 0, position: 0, max_before: i64::MIN });
    let mut seen = vec![first];
    let steps = (0..u32::BITS).rev().map(|doublings| LAST_STEP << doublings).filter(|step| *step < len);
    for step in steps.chain([0]) {
        let Some(entry) = positions.last_upto(len - step).ok()? else { continue };
        let relative = (&entry[..4]).get_u32();
        let position = u64::from((&entry[4..]).get_u32());
        if position < reader.position {
            continue;
        }
        // The greatest time is known after the append, and not before it.
        reader.seek(position);
        let after = base.plus(i64::from(relative) + 1);
        let mut next = None;
        while reader.offset < after {
            let header =
                reader.skip().ok()?.filter(|header| next.is_none_or(|next| next == header.base_offset))?;
            next = Some(header.next_offset());
            seen.push(header);
        }
        let max_before = time_upto(relative.into())?;
        let relative = relative.checked_add(1)?;
        let position = u32::try_from(reader.position).ok()?;
        let last = outline.entries.last()?;
        (reader.offset == after && last.relative < relative && last.max_before <= max_before).then_some(())?;
        if reader.position < len {
            outline.entries.push(IndexEntry { relative, position, max_before });
        }
    }
    while reader.position < len {
        let next = reader.offset;
        seen.push(reader.skip().ok()?.filter(|header| header.base_offset == next)?);
    }
    outline.end = reader.offset;
    let fits = |header: &BatchHeader| !header.is_sparse() && header.max_timestamp <= outline.max_timestamp;
    seen.iter().all(fits).then_some((outline, seen))
}
