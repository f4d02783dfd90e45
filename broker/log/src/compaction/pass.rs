//! One compaction pass over a log: builds the offset map from the dirty segments, then rewrites all segments
//! from the log start.
//!
//! Segments are replaced oldest first. So wherever a pass stops, no tombstone or marker has been removed
//! before the records that it applies to.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use bytes::BytesMut;
use loggos_protocol::batch::{Batch, BatchHeader, HEADER_LEN};
use loggos_protocol::ids::{Offset, Timestamp};

use super::filter::{BatchRetention, CompactionFilter, InvisibleBatches, TombstoneExpiry};
use super::offset_map::OffsetMap;
use super::output::CleanedSegmentWriter;
use super::{CleanerResources, CleanerStats};
use crate::TopicConfig;
use crate::compaction_plan::{self, CleaningBounds, CompactionProgress};
use crate::compaction_state::CleaningState;
use crate::segment::Segment;
use crate::segment_list::{SegmentSwap, scan_error};
use crate::{Log, LogError};

/// How many bytes are read at once.
const READ_BYTES: usize = 256 << 10;
/// The most segments that are merged into one segment. The limit exists because all of them are open while
/// the new file replaces them.
const MERGED_MAX: usize = 64;

/// A closed segment to compact, and its `end`, which is the base offset of the next segment.
struct SourceSegment {
    segment: Arc<Segment>,
    end: Offset,
}

type Visitor<'a> = dyn FnMut(&Batch) -> Result<ControlFlow<()>, LogError> + 'a;

/// One running compaction pass over a log.
pub(super) struct CompactionPass<'a, 'r> {
    pub log: &'a Log,
    /// The log's state when the pass began.
    pub state: CleaningState,
    pub config: TopicConfig,
    pub bounds: CleaningBounds,
    pub resources: CleanerResources<'r>,
}

impl CompactionPass<'_, '_> {
    /// Compacts the log up to the offset `planned`, or less far if the offset map fills up.
    pub(super) fn run(&mut self, planned: Offset) -> Result<CleanerStats, LogError> {
        let log = self.log;
        let before = self.state.progress;
        let invisible = self.invisible(planned)?;
        let (map, upto) = self.map_keys(before.first_dirty..planned, &invisible)?;
        let mut filter =
            CompactionFilter::new(map.finish(), invisible, log.producers.last_batches(), self.expiry());

        // Before any segment is replaced, write the log's replay fence, a file that keeps recovery from
        // replaying older journal entries. Those entries name positions in the old files, and would corrupt
        // the new ones.
        log.compaction.allow_swap_before(upto)?;
        let sources = self.sources(&(Offset::ZERO..upto));
        let mut rest = &sources[..];
        let mut bytes_after = 0;
        while !rest.is_empty() {
            bytes_after += self.replace_some(&mut rest, &mut filter, upto)?;
        }

        let progress = CompactionProgress {
            first_dirty: upto,
            next_horizon: filter.next_horizon,
            has_backlog: upto < planned,
            last_cleaned: Some(self.bounds.now),
            ..before
        };
        let bytes_before = sources.iter().map(|source| source.segment.len()).sum();
        Ok(CleanerStats { bytes_before, bytes_after, progress })
    }

    fn invisible(&self, upto: Offset) -> Result<InvisibleBatches, LogError> {
        let log_start = self.log.log_start();
        let aborted = self.log.producers.aborted_transactions(log_start..upto)?.into_iter();
        let aborted = aborted.map(|one| ((one.producer_id, one.first_offset), one.last_offset)).collect();
        // Read the log start again, after the aborted transactions. The index drops an aborted transaction
        // once the log start passes it, so each aborted batch is either listed in `aborted` or before this
        // log start.
        Ok(InvisibleBatches { log_start: self.log.log_start(), aborted })
    }

    fn expiry(&self) -> TombstoneExpiry {
        // Remove tombstones and markers only before the offset that the last checkpoint allows. An abort
        // marker must outlive its entry in the index of aborted transactions, and until a checkpoint, a crash
        // can bring a removed entry back.
        let checkpointed = self
            .log
            .producers
            .abort_markers_removable_before()
            .min(self.state.checkpointed.progress.removed_before);
        TombstoneExpiry {
            now: self.bounds.now,
            delete_retention_ms: self.config.delete_retention_ms,
            first_dirty: self.state.progress.first_dirty,
            removable_before: if self.bounds.fully_replicated { checkpointed } else { Offset::ZERO },
            last_visible: self.bounds.stable.plus(-1),
        }
    }

    /// The closed segments that overlap `offsets`.
    fn sources(&self, offsets: &Range<Offset>) -> Vec<SourceSegment> {
        let segments = self.log.segments.read();
        let pairs =
            segments.windows(2).filter(|pair| pair[0].base < offsets.end && pair[1].base > offsets.start);
        pairs.map(|pair| SourceSegment { segment: Arc::clone(&pair[0]), end: pair[1].base }).collect()
    }

    /// Builds the offset map from the `dirty` offsets until the map is full. Returns the map and the offset
    /// that it reaches.
    fn map_keys(
        &mut self,
        dirty: Range<Offset>,
        invisible: &InvisibleBatches,
    ) -> Result<(OffsetMap, Offset), LogError> {
        let mut map = OffsetMap::new(self.resources.offset_map_bytes, self.resources.hash_secret);
        let mut upto = dirty.end;
        for source in self.sources(&dirty) {
            self.scan(&source, &mut |batch| {
                let header = &batch.header;
                if header.last_offset() < dirty.start || header.is_control() || invisible.contains(header) {
                    return Ok(ControlFlow::Continue(()));
                }
                if !map.has_capacity_for(header) {
                    upto = header.base_offset;
                    return Ok(ControlFlow::Break(()));
                }

                map.add(batch);
                Ok(ControlFlow::Continue(()))
            })?;
            if upto < dirty.end {
                break;
            }
        }
        Ok((map, upto))
    }

    /// Compacts as many segments from the front of `sources` as fit into one segment, replaces them by that
    /// segment, and advances `sources` past them. Batches from offset `upto` on are copied unchanged. Returns
    /// the new segment's size.
    fn replace_some(
        &mut self,
        sources: &mut &[SourceSegment],
        filter: &mut CompactionFilter,
        upto: Offset,
    ) -> Result<u64, LogError> {
        let log = self.log;
        let config = self.log.config();
        let base = sources[0].segment.base;
        let failed = |error| LogError::io("write a cleaned segment in", &log.core.dir, error);
        let mut output = CleanedSegmentWriter::create(log, base).map_err(failed)?;
        let mut swap = SegmentSwap { old: Vec::new(), new: Arc::clone(&output.segment), offsets: base..base };
        let mut changed = Timestamp::NONE;

        for source in sources.iter().take(MERGED_MAX) {
            let facts = source.segment.facts();
            if !swap.old.is_empty()
                && !compaction_plan::may_merge(&output.facts(), &facts, source.end, &config)
            {
                break;
            }

            self.scan(source, &mut |batch| {
                let verdict =
                    if batch.header.base_offset < upto { filter.judge(batch) } else { BatchRetention::Keep };
                match verdict {
                    BatchRetention::Keep => output.keep(batch).map_err(failed)?,
                    BatchRetention::Replace(rewritten) => output.keep(&rewritten).map_err(failed)?,
                    BatchRetention::Remove => output.remove(&batch.header),
                }
                Ok(ControlFlow::Continue(()))
            })?;

            assert_eq!(source.segment.base, swap.offsets.end, "only neighbouring segments are merged");
            swap.old.push(Arc::clone(&source.segment));
            swap.offsets.end = source.end;
            changed = changed.max(facts.changed);
        }

        assert!(!swap.old.is_empty(), "every step of a pass replaces a segment");
        *sources = &sources[swap.old.len()..];

        output.finish(changed).map_err(failed)?;
        log.compaction.check_cleanable(self.state.truncated_at)?;
        log.compaction.commit_swap(&output.path, swap, self.state.truncated_at)?;
        Ok(output.segment.len())
    }

    /// Calls `visit` on each batch of a segment. Checksums and offsets are verified first, so that compaction
    /// never rewrites a corrupt batch with a valid checksum.
    fn scan(&mut self, source: &SourceSegment, visit: &mut Visitor<'_>) -> Result<(), LogError> {
        let segment = source.segment.as_ref();
        let corrupt = |position| LogError::Corrupt { path: segment.path().to_owned(), position };
        let mut buffer = BytesMut::new();
        let mut position = 0;
        let mut next = segment.base;
        let epochs = self.log.epochs();

        while position < segment.len() {
            self.fill(&mut buffer, segment, position, HEADER_LEN)?;
            let header = BatchHeader::decode(&buffer).map_err(|_| corrupt(position))?;
            self.fill(&mut buffer, segment, position, header.total_len())?;
            let batch =
                Batch { header, payload: buffer.split_to(header.total_len()).freeze().slice(HEADER_LEN..) };
            debug_assert_eq!(batch.len(), header.total_len(), "a batch is judged as a whole");

            if !segment.follows(next, header.base_offset)
                || !epochs.admits(&header)
                || batch.check_crc().is_err()
            {
                return Err(corrupt(position));
            }

            if visit(&batch)?.is_break() {
                return Ok(());
            }
            position += batch.len() as u64;
            next = header.next_offset();
        }

        if segment.follows(next, source.end) { Ok(()) } else { Err(corrupt(position)) }
    }

    /// Reads until `buffer`, which begins at `position` of `segment`, has `needed` bytes.
    fn fill(
        &mut self,
        buffer: &mut BytesMut,
        segment: &Segment,
        position: u64,
        needed: usize,
    ) -> Result<(), LogError> {
        let buffered = buffer.len();
        let left = segment.len().saturating_sub(position) as usize;
        if buffered >= needed {
            return Ok(());
        }
        self.log.compaction.check_cleanable(self.state.truncated_at)?;
        if needed > left {
            return Err(LogError::Corrupt { path: segment.path().to_owned(), position });
        }

        buffer.resize(needed.max(READ_BYTES).min(left), 0);
        let read = segment
            .file()
            .and_then(|file| file.read_exact_at(&mut buffer[buffered..], position + buffered as u64));
        (self.resources.throttle)(buffer.len() - buffered);
        read.map_err(|error| scan_error(segment, error))
    }
}
