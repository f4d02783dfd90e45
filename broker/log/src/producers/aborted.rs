//! The index of a log's aborted transactions, in the order of their markers. The recent ones are in memory.
//! Older ones are in immutable files, of which only the offset ranges are in memory. Pure.

use std::ops::Range;

use loggos_protocol::ids::{Offset, ProducerId};
use serde::{Deserialize, Serialize};

/// Entries per file. Unit tests reach several files with few transactions.
const FILE_ENTRIES: usize = if cfg!(test) { 4 } else { 2048 };

/// The part of an aborted transaction that lies in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AbortedTransaction {
    pub producer_id: ProducerId,
    pub first_offset: Offset,
    pub last_offset: Offset,
}

impl AbortedTransaction {
    /// Whether any offset from its first record to its marker is in `range`.
    pub fn overlaps(&self, range: &Range<Offset>) -> bool {
        self.first_offset < range.end && self.last_offset >= range.start
    }
}

/// Identifies an immutable file in a log's directory, and its content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileId {
    pub number: u64,
    pub crc: u32,
}

/// A file of the index, and the offsets that its transactions span.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AbortedFile {
    pub id: FileId,
    pub span: Range<Offset>,
}

/// A log's aborted transactions, in the order of their markers: first `files`, then `recent`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AbortedIndex {
    pub files: Vec<AbortedFile>,
    pub recent: Vec<AbortedTransaction>,
    /// Entries with a marker before this offset are void, even if a file still has them.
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
    pub fn files_in(&self, range: &Range<Offset>) -> impl Iterator<Item = FileId> {
        let first = self.files.partition_point(|file| file.span.end <= range.start);
        self.files[first..].iter().filter(|file| file.span.start < range.end).map(|file| file.id)
    }

    /// Drops the entries with a marker from `end` on. Files stay: they hold only replicated markers, and a
    /// truncation of one of those has the whole producer state rebuilt.
    pub(super) fn truncate(&mut self, end: Offset) {
        self.recent.truncate(self.count_before(end));
        self.start = self.start.min(end);
    }

    /// Moves the start; whether that may have dropped entries.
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

    /// Replaces the entries of [`Self::to_spill`] by their file.
    pub(super) fn spilled(&mut self, id: FileId) {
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
