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
    /// The journal position up to which the log's files and state already reflect the journal's entries.
    pub(crate) since: Lsn,
    pub(crate) compaction: CompactionProgress,
    /// Where the offset `end` lies on disk: the base offset of the segment, and the byte position in it.
    pub(crate) location: (Offset, u64),
    pub(crate) epochs: LeaderEpochCache,
    pub(crate) acks_one_epoch: Option<LeaderEpoch>,
    pub(crate) acks_one_end: Option<Offset>,
    pub(crate) producers: ProducerStateManager,
    /// The offset from which `producers` was built. It doesn't reflect the batches before this offset.
    pub(crate) producers_from: Offset,
    pub(crate) producer_snapshot: Option<ProducerFileId>,
    /// Bytes that the segments should have, according to the checkpoint or the journal, but lack. They are
    /// lost, unless a later journal entry shows that they were truncated or deleted.
    pub(crate) missing: Vec<MissingBytes>,
    /// The base offset of each closed segment in the checkpoint, with its length if that is recorded.
    pub(crate) closed: BTreeMap<Offset, Option<u64>>,
    pub(crate) integrity: KnownCorruption,
    /// Whether a journal entry didn't match the log, so that the later entries can't be used.
    pub(super) has_diverged: bool,
    /// Whether no checkpoint describes the log, so that its state comes from a scan of all its segments.
    pub(super) is_adopted: bool,
    pub(crate) failure: Option<LogError>,
    /// Whether a failure kept some of the log's journal entries from being replayed.
    pub(super) is_incomplete: bool,
    /// Whether a full disk has kept the log's directory from being created. The log's segments then have no
    /// files.
    pub(crate) lacks_directory: bool,
    /// The offset from which the checkpoint marked the log's records as uncertain (`integrity.certain_end`),
    /// if any. Kept to tell whether recovery has changed that mark.
    pub(super) recorded_certain_end: Option<Offset>,
    /// Whether a scan of the segments has added batches that the journal lacks.
    pub(super) has_scanned: bool,
    /// The log's journal entries that are read and not replayed yet.
    pub(crate) pending: Vec<LogChange>,
}

/// The last bytes of a segment, which its file lacks although the checkpoint or the journal says that they
/// were written.
pub(crate) struct MissingBytes {
    pub(crate) segment: Offset,
    /// The position of the first missing byte.
    pub(crate) from: u64,
    /// The offset after the last record that the missing bytes held.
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

    /// Whether the log must not be served before a new checkpoint, even on a full disk. That is so if
    /// recovery has found new corruption, which only a checkpoint can record, or if the log needs a repair
    /// while some of its writes still wait for disk space.
    pub(super) fn has_unrecorded_corruption(&self) -> bool {
        self.has_diverged
            || self.integrity.certain_end != self.recorded_certain_end
            || (!self.integrity.is_sound() && self.has_postponed())
    }

    /// Marks the log as suspect: journal entries may be lost, so its records from the current end on are
    /// uncertain until they are compared with the leader's. If no checkpoint describes the log, all its
    /// records are uncertain.
    pub(super) fn suspect(&mut self) {
        self.integrity.suspect_from(if self.is_adopted { self.start } else { self.end });
    }

    /// Recovers a log that no checkpoint describes, by scanning its batches up to the first gap or
    /// corruption. Then marks the log as suspect (possibly incomplete), which makes later scans continue past
    /// corruption.
    pub(crate) fn adopt(&mut self, now: Timestamp) -> Result<(), LogError> {
        self.is_adopted = true;
        self.scan(None, now)?;
        self.integrity.is_start_unknown = true;
        // Mark the log as suspect (possibly incomplete) only after the scan above. The scan of a suspect log
        // skips over gaps, and the journal's replay may still fill these gaps.
        self.integrity.suspect_from(UNLIMITED);
        Ok(())
    }

    fn failed(&self, what: &'static str) -> impl Fn(io::Error) -> LogError + use<> {
        let dir = self.dir.clone();
        move |error| LogError::io(what, &dir, error)
    }

    /// Replays a journalled append by writing the batch `bytes` at `location`, a segment's base offset and a
    /// byte position. A batch that the log already has is skipped.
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

    /// Replays a journal entry that holds only a part of a large batch, by writing `bytes` at `location`, a
    /// segment's base offset and a byte position. Skipped if the log already reaches past that location.
    pub(super) fn fragment(
        &mut self,
        files: &Arc<OpenFiles>,
        location: (Offset, u64),
        bytes: &[u8],
    ) -> Result<(), LogError> {
        if location < self.location { Ok(()) } else { self.restore(files, location, bytes) }
    }

    /// Replays a journal entry that has only a batch's `header`, because the batch was synced directly in its
    /// segment, at `location` (base offset and byte position). Like checkpointed data, the batch is verified
    /// only at its first read.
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

        // If this batch begins after the log end, look in the segments for the batches in between. A corrupt
        // journal has such gaps, as does a journal in the old format 1.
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

    /// Stops replaying this log's appends and truncations, because a journal entry doesn't match the
    /// segments, and later entries could overwrite intact batches. `finish` scans the segments for those
    /// batches instead. The log is marked as suspect (possibly incomplete).
    fn diverge(&mut self) {
        self.suspect();
        self.has_diverged = true;
    }

    /// Advances the log end to `offset`, and marks the skipped offsets as missing, so that a repair fetches
    /// them from another replica.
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

    /// Advances the log's end, epochs and producer state past `batch`. `location` is the batch's segment (by
    /// base offset) and byte position, and `time` is its maximum timestamp.
    fn note(&mut self, batch: &Batch, location: (Offset, u64), time: Timestamp, now: Timestamp) {
        let header = &batch.header;
        // Raise the segment's maximum timestamp to the batch's. The value from the checkpoint doesn't cover
        // batches that were appended since.
        if let Some(segment) = self.segment(location.0) {
            segment.index.lock().note_time(time);
        }

        if header.base_offset > self.end {
            self.skip_to(header.base_offset);
        }

        // If recovery has skipped corrupt or missing offsets, and this batch has a new leader epoch, that
        // epoch may have begun among the skipped offsets. So mark the epochs before this batch as inexact.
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

    /// Replays a truncation, after which the log ended at offset `end`. `location` is the same point on disk:
    /// a segment's base offset, and a byte position.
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
            // Remove the segment's index, which a crash may have brought back from before the truncation. Its
            // positions may fit the batches that were appended since, but its timestamps would mislead a
            // lookup.
            active.remove_index().map_err(&failed)?;
        }

        // Scan the segments up to the truncation point, because a topic that is configured never to flush has
        // no journal entries for its batches. If those batches are lost, the log ends earlier, and nothing is
        // left to truncate.
        self.scan(Some(end), now)?;
        if self.end < end {
            return Ok(());
        }

        self.compaction.truncate(end, self.start);
        // Forget the `missing` bytes that lie beyond the truncation point. They aren't lost: the files lack
        // them because this truncation reached the disk before the crash.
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

        // Scan the segments up to the new start offset, beginning at the first remaining segment if the log
        // end is before it. A topic that is configured never to flush has no journal entries for those
        // batches.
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
            // The batches up to the new start `offset` weren't found, so restart the log empty at `offset`.
            // Keep the segments that begin after `offset`: a later journal entry may move the log start into
            // them, which would explain the gap as a deletion. Otherwise they don't continue the log, and
            // `finish` removes them.
            let unusable = self.segments.partition_point(|segment| segment.base <= offset);
            for segment in self.segments.drain(..unusable) {
                segment.remove(DeletionReason::BeforeLogStart).map_err(&failed)?;
            }
            self.begin_at(offset);
        }

        self.epochs.start_from(offset);
        Ok(())
    }

    /// Restarts the recovered log at the segment with this `base` offset, and forgets the leader epochs and
    /// producer state from before it.
    fn begin_at(&mut self, base: Offset) {
        self.end = base;
        self.location = (base, 0);
        self.producers_from = base;
        self.epochs = LeaderEpochCache::default();
        self.producers = ProducerStateManager::default();
    }

    /// Advances the log end over the intact batches that follow it in the segments, up to offset `upto`.
    /// Bytes that aren't the next intact batch count as a torn write, and end the scan. If journal entries
    /// may be lost (the log is suspect), the scan searches on past such bytes.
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
                        // The next segment begins at this offset, so ignore the rest of this file. An
                        // imported segment is a hard link to Kafka's file, and Kafka may have appended to it
                        // since.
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
                        // Write the batch again, so that the next sync makes it durable. It may be only in
                        // the page cache, on pages that a failed writeback has marked clean, and that no sync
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

            // Continue in the next segment if it begins at the log end. If journal entries may be lost (the
            // log is suspect), also skip a gap before it: its file name proves that all earlier offsets were
            // assigned.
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
