//! Remembers the file positions at which a log's readers will continue, so that their next reads need no
//! index lookup. Pure.
//!
//! The positions are kept only in memory with the open log, so no position outlives the file that it
//! describes.

use std::collections::VecDeque;

use loggos_protocol::batch::BatchHeader;
use loggos_protocol::ids::Offset;

use crate::segment::BatchPosition;

/// The most positions per log. Each reader has one position. Beyond the limit the oldest position is dropped,
/// and its reader uses the index.
const POSITIONS_MAX: usize = 64;

/// Counts the changes that move or remove a log's batches, such as truncation and compaction. A reader notes
/// this version before it looks up a file position. The position is cached only if the version is still the
/// same, so an outdated position is never remembered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LayoutVersion(u64);

#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchLocation {
    pub base: Offset,
    pub next: Offset,
    pub segment: Offset,
    pub position: u64,
    pub len: u64,
    pub is_sparse: bool,
}

impl BatchLocation {
    pub(crate) const fn new(header: &BatchHeader, segment: Offset, position: u64) -> Self {
        let base = header.base_offset;
        let next = header.next_offset();
        let len = header.total_len() as u64;
        Self { base, next, segment, position, len, is_sparse: header.is_sparse() }
    }
}

/// The file position in a segment at which the records below offset `upto` end.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadableEnd {
    pub segment: Offset,
    pub upto: Offset,
    pub position: u64,
}

#[derive(Debug, Default)]
pub(crate) struct ReadPositions {
    version: LayoutVersion,
    /// The batches that readers will want next, oldest entry first.
    next_batches: VecDeque<BatchLocation>,
    end: Option<ReadableEnd>,
}

impl ReadPositions {
    pub(crate) const fn version(&self) -> LayoutVersion {
        self.version
    }

    /// Forgets all positions, and raises the version, so that positions which reads in progress report later
    /// are ignored too.
    pub(crate) fn invalidate(&mut self) {
        *self = Self { version: LayoutVersion(self.version.0 + 1), ..Self::default() };
    }

    pub(crate) fn remember(&mut self, version: LayoutVersion, batch: BatchLocation) {
        if version != self.version {
            return;
        }

        if self.next_batches.len() == POSITIONS_MAX {
            self.next_batches.pop_front();
        }
        self.next_batches.push_back(batch);
    }

    /// Takes the remembered position of the batch that begins at `offset`. A position is used only once, so a
    /// retried fetch reads the header again.
    pub(crate) fn take(&mut self, offset: Offset) -> Option<BatchLocation> {
        let at = self.next_batches.iter().rposition(|batch| batch.base == offset)?;
        self.next_batches.remove(at)
    }

    pub(crate) fn remember_end(&mut self, version: LayoutVersion, end: ReadableEnd) {
        if version == self.version {
            self.end = Some(end);
        }
    }

    /// The remembered file position in `segment` at which the records below `upto` end.
    pub(crate) fn end(&self, segment: Offset, upto: Offset) -> Option<u64> {
        self.end.filter(|end| end.segment == segment && end.upto == upto).map(|end| end.position)
    }
}

/// The batch with which a reader continues after a read of `len` bytes from the file position `position`: the
/// first batch that those bytes don't contain completely. `bytes` are those `len` bytes, plus the length of
/// one batch header. `None` unless that batch continues the offsets of a complete batch before it.
pub(crate) fn batch_after(bytes: &[u8], len: usize, position: u64) -> Option<BatchPosition> {
    let mut at = 0;
    let mut expected = None;
    loop {
        let header = BatchHeader::decode(bytes.get(at..)?).ok()?;
        let next = header.base_offset.raw().checked_add(i64::from(header.last_offset_delta) + 1)?;
        if at + header.total_len() > len {
            let batch = BatchPosition { position: position + at as u64, header };
            return (expected == Some(header.base_offset)).then_some(batch);
        }

        at += header.total_len();
        expected = Some(Offset::new(next));
    }
}

#[cfg(test)]
mod tests {
    use loggos_protocol::batch::{Batch, HEADER_LEN};
    use loggos_protocol::ids::LeaderEpoch;
    use proptest::prelude::*;

    use super::*;

    fn batch(base: i64) -> Batch {
        Batch::placeholder(Offset::new(base), 0, LeaderEpoch::new(0))
    }

    proptest! {
        #[test]
        fn a_reader_continues_after_its_last_whole_batch(
            len in HEADER_LEN..5 * HEADER_LEN,
            gap in 1..9usize,
        ) {
            let bases = (0..7).filter(|base| *base != gap);
            let bytes: Vec<u8> = bases.flat_map(|base| batch(base as i64).to_bytes()).collect();
            let whole = len / HEADER_LEN;

            let found = batch_after(&bytes[..len + HEADER_LEN], len, 100);
            let expected = (whole != gap).then_some(100 + (whole * HEADER_LEN) as u64);
            prop_assert_eq!(found.map(|found| found.position), expected);
        }

        #[test]
        fn no_position_survives_a_change_of_the_layout(
            steps in prop::collection::vec((0..4u8, 0..3i64), 0..40)
        ) {
            let mut positions = ReadPositions::default();
            let mut reader = positions.version();
            for (step, base) in steps {
                let offset = Offset::new(base);
                // This test stores the `LayoutVersion` that the reader saw as each batch's file position. A
                // returned position that differs from the current version is therefore outdated.
                match step {
                    0 => positions.invalidate(),
                    1 => reader = positions.version(),
                    2 => {
                        let segment = Offset::ZERO;
                        let position = reader.0;
                        let location = BatchLocation::new(&batch(base).header, segment, position);
                        positions.remember(reader, location);
                        positions.remember_end(reader, ReadableEnd { segment, upto: offset, position });
                    }
                    _ => {
                        let current = positions.version().0;
                        let found = positions.take(offset).map(|found| (found.base, found.position));
                        prop_assert!(found.is_none_or(|found| found == (offset, current)));
                        prop_assert!(positions.end(Offset::ZERO, offset).is_none_or(|end| end == current));
                    }
                }
            }
        }
    }
}
