//! A segment's support for compaction: replacing the segment while it is being read, and tracking consecutive
//! batches without records.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::sync::atomic::Ordering;

use loggos_protocol::ids::Timestamp;

use super::{BatchPosition, Segment};

/// The positions of two consecutive empty batches, among the bytes that were written or verified since the
/// broker started. kafka-go can't parse such a pair, so a response in the Fetch versions that kafka-go uses
/// ends before the pair.
#[derive(Debug, Default)]
pub(crate) struct EmptyPairs {
    /// The byte range in the segment file of the last batch without records that `note` has seen.
    last: Option<Range<u64>>,
    /// The file position of the first batch of each pair of consecutive batches without records.
    positions: BTreeSet<u64>,
}

impl EmptyPairs {
    /// Records a pair if this batch has no records and directly follows another such batch. Batches must be
    /// passed in file order.
    pub(crate) fn note(&mut self, located: &BatchPosition) {
        if located.header.record_count == 0 {
            let previous = self.last.replace(located.position..located.end());
            if let Some(previous) = previous
                && previous.end == located.position
            {
                self.positions.insert(previous.start);
            }
        }
    }

    /// Adds the pairs of consecutive empty batches that `checked` has found while a range of the file was
    /// verified. `end` is the position at which that range ends. An empty batch at the range's end may be
    /// followed by another empty batch, and so counts as a pair too.
    pub(crate) fn merge(&mut self, checked: Self, end: u64) {
        self.positions.extend(checked.positions);
        if let Some(last) = checked.last
            && last.end == end
        {
            self.positions.insert(last.start);
        }
    }

    pub(crate) fn first_after(&self, position: u64) -> Option<u64> {
        self.positions.range(position + 1..).next().copied()
    }

    pub(super) fn truncate(&mut self, len: u64) {
        self.positions.retain(|position| *position < len);
        self.last.take_if(|bytes| bytes.end > len);
    }
}

impl Segment {
    /// Remembers a batch that is being written if it has no records, to detect two such batches in a row,
    /// which kafka-go can't parse.
    #[inline]
    pub(crate) fn note_if_empty(&self, located: &BatchPosition) {
        if located.header.record_count == 0 {
            self.empty_pairs.lock().note(located);
        }
    }

    /// Records that the log cleaner has written and synced this segment's `len` bytes, in a temporary file
    /// that will be renamed to the segment's path. `changed` counts as the time of the segment's appends.
    pub(crate) fn set_written(&self, len: u64, changed: Timestamp) {
        assert_eq!(self.len(), 0, "a replacement is written once");
        self.file.set_synced(len);
        self.name_changes.store(0, Ordering::Release);
        let mut known = self.index.lock();
        known.begun = changed;
        known.changed = changed;
    }

    /// Makes the segment independent of its paths, which a compacted segment is about to take over: the file
    /// stays open, and the index moves into memory.
    pub(crate) fn detach(&self) -> io::Result<()> {
        let file = self.file()?;
        let mut known = self.index.lock();
        known.index.detach(self.disk(), self.len());
        known.detached = Some(file);
        Ok(())
    }

    /// Undoes [`Segment::detach`] when the compacted file has failed to replace this segment, so that the
    /// segment's paths are still its own.
    pub(crate) fn reinstate(&self) {
        self.index.lock().detached = None;
    }
}
