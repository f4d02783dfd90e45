//! Loads one log during recovery: its state from the checkpoint, the replay of its journal entries, and the
//! intact batches after those (rules 6 and 7 of write-path.md). Corruption becomes holes, and never shortens
//! the log (decision 0028).
//!
//! A *hole* is a range of offsets whose batches are corrupt or missing. A repair fetches those batches from
//! another replica. The journal has either a batch's bytes, or a *reference* to a batch that was synced in
//! its segment.

mod finish;

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use loggos_protocol::batch::{Batch, BatchHeader};
use loggos_protocol::ids::{LeaderEpoch, Offset, Timestamp};
use loggos_storage::disk::is_full;
use loggos_storage::journal::Lsn;

use crate::compaction_plan::CompactionProgress;
use crate::epochs::LeaderEpochCache;
use crate::files::open_files::OpenFiles;
use crate::files::removal::DeletionReason;
use crate::flush::journal_entry::LogChange;
use crate::integrity::KnownCorruption;
use crate::producers::{ProducerFileId, ProducerStateManager};
use crate::segment::{Segment, SegmentScanner};
use crate::{LogError, LogId, TopicConfig};

const UNLIMITED: Offset = Offset::new(i64::MAX);
/// The topic configs that all logs have until the broker has read the cluster's metadata.
static CONFIG: LazyLock<Arc<TopicConfig>> = LazyLock::new(Arc::default);

/// The state of one log while recovery loads it and replays its journal entries.
pub(crate) struct LogLoader {
    pub(crate) id: LogId,
    pub(crate) dir: PathBuf,
    pub(crate) segments: Vec<Arc<Segment>>,
    pub(crate) start: Offset,
    /// The end offset of the records that are known to be flushed.
    pub(crate) end: Offset,
    /// Journal entries before this position are applied already.
    pub(crate) since: Lsn,
    pub(crate) compaction: CompactionProgress,
    /// The segment and position of `end`.
    pub(crate) location: (Offset, u64),
    pub(crate) epochs: LeaderEpochCache,
    pub(crate) acks_one_epoch: Option<LeaderEpoch>,
    pub(crate) acks_one_end: Option<Offset>,
    pub(crate) producers: ProducerStateManager,
    /// The producer state lacks the batches before this offset.
    pub(crate) producers_from: Offset,
    pub(crate) producer_snapshot: Option<ProducerFileId>,
    /// Bytes that the checkpoint or a journal reference lists, but that the segments lack. The bytes are
    /// lost, unless the journal shows their removal.
    pub(crate) missing: Vec<MissingBytes>,
    /// The base offset of each closed segment in the checkpoint, with its length if that is recorded.
    pub(crate) closed: BTreeMap<Offset, Option<u64>>,
    pub(crate) integrity: KnownCorruption,
    /// Whether a journal entry didn't match the log, so that the later entries can't be used.
    pub(super) has_diverged: bool,
    /// Whether all of the log's files are scanned, because no checkpoint describes the log.
    pub(super) is_adopted: bool,
    pub(crate) failure: Option<LogError>,
    /// Whether a failure kept some of the log's journal entries from being replayed.
    pub(super) is_incomplete: bool,
    /// Whether a full disk has kept the log's directory from being created. The log's segments then have no
    /// files.
    pub(crate) lacks_directory: bool,
    /// The value of `integrity.certain_end` in the checkpoint.
    pub(super) recorded_certain_end: Option<Offset>,
    /// Whether a scan of the segments has added batches that the journal lacks.
    pub(super) has_scanned: bool,
    /// The log's journal entries that are read and not replayed yet.
    pub(crate) pending: Vec<LogChange>,
}

/// The end of a segment that the checkpoint or the journal lists, but that the segment's file lacks.
pub(crate) struct MissingBytes {
    pub(crate) segment: Offset,
    /// The position of the first missing byte.
    pub(crate) from: u64,
    /// The offset up to which the missing bytes should reach.
    pub(crate) upto: Offset,
}

impl LogLoader {
    /// A log whose segment files are known, but whose batches have not been read yet.
    pub(crate) fn new(
        id: LogId,
        dir: PathBuf,
        segments: Vec<Arc<Segment>>,
        start: Offset,
        since: Lsn,
    ) -> Self {
        Self {
            id,
            dir,
            segments,
            start,
            end: start,
            since,
            compaction: CompactionProgress::default(),
            location: (start, 0),
            epochs: LeaderEpochCache::default(),
            acks_one_epoch: None,
            acks_one_end: None,
            producers: ProducerStateManager::default(),
            producers_from: start,
            producer_snapshot: None,
            missing: Vec::new(),
            closed: BTreeMap::new(),
            integrity: KnownCorruption::default(),
            has_diverged: false,
            is_adopted: false,
            failure: None,
            is_incomplete: false,
            lacks_directory: false,
            recorded_certain_end: None,
            has_scanned: false,
            pending: Vec::new(),
        }
    }

    /// Whether the segments can hold acknowledged batches that neither the checkpoint nor the journal knows.
    const fn is_suspect(&self) -> bool {
        self.integrity.certain_end.is_some()
    }

    /// Whether a full disk has postponed the creation of the log's directory, or writes to its segments.
    pub(crate) fn has_postponed(&self) -> bool {
        self.lacks_directory || self.segments.iter().any(|segment| segment.has_postponed())
    }

    /// Whether recovery has met corruption that needs a checkpoint before the log is served: only a
    /// checkpoint can record the corruption, or a repair needs files whose writes are postponed.
    pub(super) fn has_unrecorded_corruption(&self) -> bool {
        self.has_diverged
            || self.integrity.certain_end != self.recorded_certain_end
            || (!self.integrity.is_sound() && self.has_postponed())
    }

    /// Marks the log as suspect, because its journal entries may be lost from this point on.
    pub(super) fn suspect(&mut self) {
        self.integrity.suspect_from(if self.is_adopted { self.start } else { self.end });
    }

    /// Recovers the contiguous batches of a log that no checkpoint describes. Later scans of this log
    /// continue past corruption.
    pub(crate) fn adopt(&mut self, now: Timestamp) -> Result<(), LogError> {
        self.is_adopted = true;
        self.scan(None, now)?;
        self.integrity.is_start_unknown = true;
        // Mark the log as suspect only after the scan, which would otherwise skip gaps that the journal may
        // still fill.
        self.integrity.suspect_from(UNLIMITED);
        Ok(())
    }

    fn failed(&self, what: &'static str) -> impl Fn(io::Error) -> LogError + use<> {
        let dir = self.dir.clone();
        move |error| LogError::io(what, &dir, error)
    }

    /// Replays an append by rewriting the batch at its position. A batch that the log already has is skipped.
    pub(crate) fn append(
        &mut self,
        files: &Arc<OpenFiles>,
        location: (Offset, u64),
        bytes: &Bytes,
        now: Timestamp,
    ) -> Result<(), LogError> {
        let Ok(batch) = Batch::from_bytes(bytes) else {
            self.diverge();
            return Ok(());
        };
        if self.is_next(&batch.header, location, now)? {
            self.restore(files, location, bytes)?;
            self.note(&batch, location, batch.greatest_time().unwrap_or(Timestamp::NONE), now);
        }
        Ok(())
    }

    /// Rewrites a part of a batch at its position.
    pub(super) fn fragment(
        &mut self,
        files: &Arc<OpenFiles>,
        location: (Offset, u64),
        bytes: &[u8],
    ) -> Result<(), LogError> {
        if location < self.location { Ok(()) } else { self.restore(files, location, bytes) }
    }

    /// Replays a reference to a batch that is already in its segment. Like checkpointed data, the batch is
    /// verified at its first read.
    pub(super) fn reference(
        &mut self,
        location: (Offset, u64),
        header: BatchHeader,
        time: Timestamp,
        now: Timestamp,
    ) -> Result<(), LogError> {
        if !self.is_next(&header, location, now)? {
            return Ok(());
        }

        self.note(&Batch { header, payload: Bytes::new() }, location, time, now);
        let file_len = self.segment(location.0).map_or(0, |segment| segment.len());
        if file_len < self.location.1 {
            self.missing.push(MissingBytes {
                segment: location.0,
                from: file_len.max(location.1),
                upto: self.end,
            });
        }
        Ok(())
    }

    /// Whether a journalled batch continues the log. Returns false if the log already has the batch, or the
    /// batch doesn't match the segments.
    fn is_next(
        &mut self,
        header: &BatchHeader,
        location: (Offset, u64),
        now: Timestamp,
    ) -> Result<bool, LogError> {
        if header.next_offset() <= self.end {
            return Ok(false);
        }

        // A corrupt journal has gaps, as does a journal of format 1. Look for the batches of a gap in the
        // segments.
        self.scan(Some(header.base_offset), now)?;
        if header.base_offset != self.end {
            self.suspect();
            self.scan(Some(header.base_offset), now)?;
        }

        if self.is_suspect()
            && (header.base_offset < self.end || (location < self.location && self.location.1 > 0))
        {
            self.diverge();
            return Ok(false);
        }
        if header.base_offset > self.end {
            self.integrity.reported.insert(location.0);
        }
        Ok(true)
    }

    /// Ends the replay of this log's batches and truncations. The journal no longer matches the segments, so
    /// the replay could overwrite intact batches. `finish` scans for those batches instead, and the log stays
    /// suspect.
    fn diverge(&mut self) {
        self.suspect();
        self.has_diverged = true;
    }

    /// Advances the log end to `offset`, and leaves the skipped offsets as a hole.
    fn skip_to(&mut self, offset: Offset) {
        self.integrity.reported.extend([self.location.0, self.end]);
        self.integrity.is_producer_state_partial = true;
        self.end = offset;
    }

    fn segment(&self, base: Offset) -> Option<&Arc<Segment>> {
        self.segments.binary_search_by_key(&base, |segment| segment.base).ok().map(|at| &self.segments[at])
    }

    /// Rewrites journalled bytes in their segment. A write that a full disk refuses is postponed.
    fn restore(
        &mut self,
        files: &Arc<OpenFiles>,
        (base, position): (Offset, u64),
        bytes: &[u8],
    ) -> Result<(), LogError> {
        let at = self.segments.partition_point(|segment| segment.base < base);
        if self.segment(base).is_none() {
            let made = self.create_segment(files, base).map_err(self.failed("make a segment in"))?;
            self.segments.insert(at, Arc::new(made));
        }

        self.segments[at].restore_or_postpone(position, bytes).map_err(self.failed("restore"))
    }

    fn create_segment(&self, files: &Arc<OpenFiles>, base: Offset) -> io::Result<Segment> {
        if self.lacks_directory {
            return Ok(Segment::without_file(files, &self.dir, base));
        }

        let made = match Segment::create(files, &self.dir, base) {
            Err(error) if is_full(&error) => return Ok(Segment::without_file(files, &self.dir, base)),
            made => made?,
        };
        // Remove any old index, which a truncated segment with this base offset may have left behind.
        made.remove_index()?;
        Ok(made)
    }

    /// Records a batch at `location`, whose maximum timestamp is `time`.
    fn note(&mut self, batch: &Batch, location: (Offset, u64), time: Timestamp, now: Timestamp) {
        let header = &batch.header;
        // The checkpoint lacks this timestamp if the segment was created, or has grown, since the checkpoint.
        if let Some(segment) = self.segment(location.0) {
            segment.index.lock().note_time(time);
        }

        if header.base_offset > self.end {
            self.skip_to(header.base_offset);
        }

        // The leader epoch of the offsets in a hole is known only if the epoch is the same on both sides of
        // the hole.
        if self.integrity.is_producer_state_partial && self.epochs.latest() != Some(header.leader_epoch) {
            self.epochs.inexact_before(header.base_offset);
        }
        self.epochs.appended(header);
        if header.is_sparse() {
            self.compaction.copied_sparse(header.next_offset());
        }
        self.producers.appended(batch, now);

        self.end = header.next_offset();
        self.location = (location.0, location.1 + header.total_len() as u64);
    }

    /// Replays a truncation, after which the log ended at offset `end`, at the segment and position in
    /// `location`.
    pub(crate) fn truncate(
        &mut self,
        end: Offset,
        location: (Offset, u64),
        now: Timestamp,
    ) -> Result<(), LogError> {
        let failed = self.failed("truncate");
        if let Some(active) = self.remove_after(location.0, DeletionReason::Truncated).map_err(&failed)? {
            // Truncate even if the file is already short enough: a killed process leaves its truncation only
            // in the page cache, so the next checkpoint has to sync it again.
            active.truncate(active.len().min(location.1)).map_err(&failed)?;
            // A crash can undo the removal of the old index. That index's positions may fit the batches that
            // follow, but its timestamps would mislead a lookup.
            active.remove_index().map_err(&failed)?;
        }

        // A log that never flushes has no journal entries for the batches before the truncation, so scan for
        // them. Those batches may also be lost.
        self.scan(Some(end), now)?;
        if self.end < end {
            return Ok(());
        }

        self.compaction.truncate(end, self.start);
        // Missing bytes beyond the truncation point aren't lost: the truncation may have reached the disk
        // before the crash.
        self.missing.retain(|missing| (missing.segment, missing.from) < location);
        for missing in &mut self.missing {
            missing.upto = missing.upto.min(end);
        }
        self.closed.retain(|base, _| *base < location.0);

        self.start = self.start.min(end);
        self.epochs.truncate(end);
        self.producers.truncate(end);
        self.end = end;
        self.location = location;
        Ok(())
    }

    /// Replays a move of the log start offset, and removes the segments before the new start.
    pub(super) fn start_at(&mut self, offset: Offset, now: Timestamp) -> Result<(), LogError> {
        let failed = self.failed("remove a segment of");
        self.start = self.start.max(offset);
        let removed = self.segments.windows(2).take_while(|pair| pair[1].base <= offset).count();
        for segment in self.segments.drain(..removed) {
            segment.remove(DeletionReason::BeforeLogStart).map_err(&failed)?;
        }

        // A log that never flushes has no journal entries for the batches around its new start offset, so
        // scan for them.
        let first = self.segments.first().map(|first| first.base);
        if let Some(base) = first
            && self.end < base
            && base <= offset
        {
            self.begin_at(base);
        }

        self.scan(Some(offset), now)?;
        let has_unread = self.segments.last().is_some_and(|last| (last.base, last.len()) > self.location);
        if offset > self.end && self.is_suspect() && has_unread {
            self.skip_to(offset);
        } else if offset > self.end {
            // Keep the later segments. A later entry may move the log start into them, and that deletion then
            // explains why `offset` is missing. Otherwise those segments don't continue the log, and `finish`
            // removes them.
            let unusable = self.segments.partition_point(|segment| segment.base <= offset);
            for segment in self.segments.drain(..unusable) {
                segment.remove(DeletionReason::BeforeLogStart).map_err(&failed)?;
            }
            self.begin_at(offset);
        }

        self.epochs.start_from(offset);
        Ok(())
    }

    /// Discards the state from before the segment with this base offset.
    fn begin_at(&mut self, base: Offset) {
        self.end = base;
        self.location = (base, 0);
        self.producers_from = base;
        self.epochs = LeaderEpochCache::default();
        self.producers = ProducerStateManager::default();
    }

    /// Recovers the intact batches after the known log end, up to `upto`. The first other bytes count as a
    /// torn write and end the scan, unless the log is suspect.
    fn scan(&mut self, upto: Option<Offset>, now: Timestamp) -> Result<(), LogError> {
        let failed = self.failed("scan");
        let upto = upto.unwrap_or(UNLIMITED);
        while self.end < upto {
            let base = self.location.0;
            let next = self.segments.iter().map(|next| next.base).find(|next| *next > base);
            if let Some(segment) = self.segment(base).cloned() {
                let mut scanner = SegmentScanner::new(&segment, segment.len());
                while self.end < upto {
                    if self.is_adopted && Some(self.end) == next && segment.may_end_at(self.location.1) {
                        // An imported segment shares its file with Kafka, which may have appended to it.
                        // The rest of the file is Kafka's.
                        segment.end_at(self.location.1);
                        break;
                    }

                    let found = if self.is_suspect() {
                        scanner
                            .next_intact(self.location.1, self.end..next.unwrap_or(UNLIMITED))
                            .map_err(&failed)?
                    } else {
                        match scanner.batch_at(self.location.1).map_err(&failed)? {
                            Some(batch) if batch.header.base_offset == self.end => {
                                Some((self.location.1, batch))
                            }
                            _ => None,
                        }
                    };
                    let Some((position, batch)) = found else { break };
                    if batch.header.base_offset >= upto {
                        break;
                    }

                    if position > self.location.1 {
                        self.integrity.reported.insert(base);
                    }
                    self.has_scanned = true;
                    if !self.is_adopted {
                        // Write the batch again: it may be only in the page cache, on pages that no sync
                        // would write.
                        segment.restore_scanned(position, &batch.to_bytes()).map_err(&failed)?;
                    }
                    let time = batch.greatest_time().unwrap_or(Timestamp::NONE);
                    self.note(&batch, (base, position), time, now);
                }

                if self.end >= upto || (self.location.1 < segment.len() && !self.is_suspect()) {
                    break;
                }
            }

            // A segment's file name is its base offset, which shows that all earlier offsets were assigned.
            match next {
                Some(next) if next == self.end => {}
                Some(next) if self.is_suspect() && (self.end..=upto).contains(&next) => self.skip_to(next),
                _ => break,
            }
            self.location = (self.end, 0);
        }
        Ok(())
    }

    /// Removes the segments after the segment with this base offset, and returns that segment.
    fn remove_after(&mut self, base: Offset, evidence: DeletionReason) -> io::Result<Option<&Arc<Segment>>> {
        while let Some(removed) = self.segments.pop_if(|segment| segment.base > base) {
            removed.remove(evidence)?;
        }
        Ok(self.segment(base))
    }
}
