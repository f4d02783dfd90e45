//! The positions of a log's last batches, and of those that its readers will want next. Pure.

use std::collections::VecDeque;

use loggos_protocol::batch::BatchHeader;
use loggos_protocol::ids::Offset;

use crate::read_positions::{BatchLocation, ReadPositions};

/// The last batches whose positions are kept in memory, so that a reader near the end needs no index.
const TAIL_BATCHES: usize = 128;

/// The positions of the last batches.
///
/// They have no gaps and reach to the log end: the writer pushes a batch before it publishes the new end, and
/// a truncation clears them.
#[derive(Debug, Default)]
pub(super) struct Tail {
    batches: VecDeque<BatchLocation>,
    /// Whatever outdates a position of the tail invalidates these too.
    pub readers: ReadPositions,
}

impl Tail {
    pub(super) fn push(&mut self, header: &BatchHeader, segment: Offset, position: u64) {
        debug_assert!(
            self.batches.back().is_none_or(|last| last.next == header.base_offset),
            "the tail has no gaps"
        );
        assert!(self.batches.len() <= TAIL_BATCHES, "the tail is bounded");
        if self.batches.len() == TAIL_BATCHES {
            self.batches.pop_front();
        }
        self.batches.push_back(BatchLocation::new(header, segment, position));
    }

    pub(super) fn remove_before(&mut self, offset: Offset) {
        self.batches.retain(|batch| batch.base >= offset);
        self.readers.invalidate();
    }

    pub(super) fn clear(&mut self) {
        self.batches.clear();
        self.readers.invalidate();
    }

    /// The batch with the record at `offset`, or the first one after it.
    pub(super) fn find(&self, offset: Offset) -> Option<BatchLocation> {
        if offset < self.batches.front()?.base {
            return None;
        }

        let at = self.batches.partition_point(|batch| batch.next <= offset);
        self.batches.get(at).copied()
    }

    /// Where in `segment` the bytes before `upto` end, if the tail knows.
    pub(super) fn limit(&self, segment: Offset, upto: Offset) -> Option<u64> {
        if upto < self.batches.front()?.base {
            return None;
        }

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
