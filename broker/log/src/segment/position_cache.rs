//! Caches the file positions of a log's last batches, and of the batches that readers will fetch next. Pure.

use std::collections::VecDeque;

use loggos_protocol::batch::BatchHeader;
use loggos_protocol::ids::Offset;

use super::read_positions::{BatchLocation, ReadPositions};

/// How many of a log's last batches have their position in memory, so that a fetch near the log end needs no
/// index lookup.
const TAIL_BATCHES: usize = 128;

/// The file positions of a log's last batches.
///
/// The cached batches have no gaps and reach to the log end: the writer pushes a batch before it publishes
/// the new end offset, and a truncation clears the cache.
#[derive(Debug, Default)]
pub(crate) struct BatchPositionCache {
    batches: VecDeque<BatchLocation>,
    /// The positions of the batches that readers will fetch next. Every change that outdates a position in
    /// `batches` invalidates these positions too.
    pub readers: ReadPositions,
}

impl BatchPositionCache {
    #[inline]
    pub(crate) fn push(&mut self, header: &BatchHeader, segment: Offset, position: u64) {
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

    pub(crate) fn remove_before(&mut self, offset: Offset) {
        self.batches.retain(|batch| batch.base >= offset);
        self.readers.invalidate();
    }

    pub(crate) fn clear(&mut self) {
        self.batches.clear();
        self.readers.invalidate();
    }

    /// The cached batch that contains `offset`, or else the first batch after that offset. `None` if `offset`
    /// is outside the cached batches.
    pub(crate) fn find(&self, offset: Offset) -> Option<BatchLocation> {
        if offset < self.batches.front()?.base {
            return None;
        }

        let at = self.batches.partition_point(|batch| batch.next <= offset);
        self.batches.get(at).copied()
    }

    /// The position in `segment` at which the records below `upto` end, if the cached batches show it.
    pub(crate) fn limit(&self, segment: Offset, upto: Offset) -> Option<u64> {
        if upto < self.batches.front()?.base {
            return None;
        }

        let at = self.batches.partition_point(|batch| batch.base < upto);
        match self.batches.get(at) {
            Some(batch) if batch.segment == segment => Some(batch.position),
            // The whole segment lies below `upto`, so the limit is the end of the segment's last batch.
            _ => {
                let last = self.batches.range(..at).rev().find(|batch| batch.segment == segment)?;
                Some(last.position + last.len)
            }
        }
    }
}
