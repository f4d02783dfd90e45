//! The index of a log's aborted transactions, in the order of their markers. Recent entries are in memory.
//! Older entries are in immutable files, of which only the offset ranges are in memory. Pure.

use std::ops::Range;

use loggos_protocol::ids::{Offset, ProducerId};
use serde::{Deserialize, Serialize};

/// The entries per index file. Unit tests use a small value, to reach several files with few transactions.
const FILE_ENTRIES: usize = if cfg!(test) { 4 } else { 2048 };

/// The part of an aborted transaction that lies in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AbortedTransaction {
    pub producer_id: ProducerId,
    pub first_offset: Offset,
    pub last_offset: Offset,
}

impl AbortedTransaction {
    /// Whether any offset from the transaction's first record to its marker is in `range`.
    pub fn overlaps(&self, range: &Range<Offset>) -> bool {
        self.first_offset < range.end && self.last_offset >= range.start
    }
}

/// Identifies an immutable file of producer state in a log's directory, by its number and the checksum of its
/// content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProducerFileId {
    pub number: u64,
    pub crc: u32,
}

/// A file of the index, and the offsets that its transactions span.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AbortedFile {
    pub id: ProducerFileId,
    pub span: Range<Offset>,
}

/// A log's aborted transactions, in the order of their markers: first `files`, then `recent`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AbortedIndex {
    pub files: Vec<AbortedFile>,
    pub recent: Vec<AbortedTransaction>,
    /// Entries whose marker is before this offset are ignored, even if a file still has them.
    pub start: Offset,
}

impl AbortedIndex {
    pub const fn is_empty(&self) -> bool {
        self.files.is_empty() && self.recent.is_empty()
    }

    /// The entries in memory that overlap `range`.
    pub fn recent_in(&self, range: &Range<Offset>) -> impl Iterator<Item = AbortedTransaction> {
        self.recent[self.count_before(range.start)..].iter().filter(|entry| entry.overlaps(range)).copied()
    }

    /// The files that may have entries that overlap `range`.
    pub fn files_in(&self, range: &Range<Offset>) -> impl Iterator<Item = ProducerFileId> {
        let first = self.files.partition_point(|file| file.span.end <= range.start);
        self.files[first..].iter().filter(|file| file.span.start < range.end).map(|file| file.id)
    }

    /// Drops the in-memory entries whose marker is at or after `end`. The files stay: they hold only
    /// replicated markers, and truncating such a marker triggers a rebuild of the whole producer state.
    pub(super) fn truncate(&mut self, end: Offset) {
        self.recent.truncate(self.count_before(end));
        self.start = self.start.min(end);
    }

    /// Advances the index's start to `offset`. Returns whether that may have dropped entries.
    pub(super) fn remove_before(&mut self, offset: Offset) -> bool {
        let changes = offset > self.start && !self.is_empty();
        self.start = self.start.max(offset);
        self.files.retain(|file| file.span.end > offset);
        self.recent.drain(..self.count_before(offset));
        changes
    }

    pub(super) fn to_spill(&self, before: Offset) -> Option<&[AbortedTransaction]> {
        self.recent[..self.count_before(before)].get(..FILE_ENTRIES)
    }

    /// Replaces the in-memory entries of [`Self::to_spill`] by the file that now holds them.
    pub(super) fn spilled(&mut self, id: ProducerFileId) {
        debug_assert!(self.files.last().is_none_or(|last| last.id.number < id.number), "files are in order");
        let end = self.recent[FILE_ENTRIES - 1].last_offset.next();
        let start = self.recent.drain(..FILE_ENTRIES).map(|entry| entry.first_offset).fold(end, Offset::min);
        self.recent.shrink_to(FILE_ENTRIES);
        self.files.push(AbortedFile { id, span: start..end });
    }

    fn count_before(&self, offset: Offset) -> usize {
        self.recent.partition_point(|entry| entry.last_offset < offset)
    }
}
