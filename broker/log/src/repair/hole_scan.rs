//! Scans corrupt segments for their holes, and finds the records of a suspect log that can't be trusted.
//!
//! A segment is *reported* when a read finds corruption in it, and its *holes* are the offsets without an
//! intact batch. A log is *suspect* if recovery may have missed some of its journal entries. A suspect log
//! may lack its last records, or still have records that were truncated.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use loggos_protocol::ids::{Offset, Timestamp};

use crate::integrity::log_holes;
use crate::segment::{Segment, SegmentScanner};
use crate::{LogError, LogRepairer};

/// The records that a log must discard if recovery may have missed some of its journal entries. Only then can
/// the usual comparison of leader epochs find where the log diverges from its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UncertainRecords {
    Nothing,
    /// Discard the records from this offset on, because the journal may have lost a truncation among them.
    From(Offset),
    /// Discard all records and fetch from the leader's log start, because the leader has records before this
    /// log's first segment, which this log may have lost.
    Start,
}

impl LogRepairer<'_> {
    /// Scans the segments that were reported as corrupt, and records their holes (the offsets without an
    /// intact batch). Waits for the disk.
    ///
    /// # Errors
    /// Disk errors, and `Full` while a full disk has dropped bytes that the journal will restore.
    pub fn survey(&self) -> Result<(), LogError> {
        let _surveying = self.log.integrity.surveying.lock();
        loop {
            let Some(offset) = self.log.integrity.lock().reported.first().copied() else { return Ok(()) };
            if self.survey_segment(offset)? {
                self.log.integrity.lock().reported.remove(&offset);
            }
        }
    }

    /// Scans the segment that contains `offset`, and records which of its offsets have no intact batch.
    /// Returns false if the segment was truncated or replaced meanwhile, so that the scan must be repeated.
    fn survey_segment(&self, offset: Offset) -> Result<bool, LogError> {
        let log = self.log;
        let writer = log.writer.lock();
        let files = log.segments.lock_files()?;
        let segments = log.segments.read();
        let Some(at) = segments.partition_point(|segment| segment.base <= offset).checked_sub(1) else {
            return Ok(true);
        };
        let segment = Arc::clone(&segments[at]);
        let epochs = writer.epochs.clone();
        let end = segments.get(at + 1).map_or(log.log_end(), |next| next.base);
        let len = segment.len();
        let truncations = segment.index.lock().truncations;
        drop(segments);

        log.core.check()?;
        let failed = |error| LogError::io("read", segment.path(), error);
        segment.create_if_removed().map_err(failed)?;
        drop(files);
        drop(writer);

        // The scan runs without the locks. That is safe, because appends only add bytes after `len`, and the
        // scan's result is dropped below if the segment was truncated or replaced.
        segment.allow_gaps_before(log.log_start());

        // Scan without waiting to retry failed reads. A broker with a corrupt log hands over its leaderships
        // only once all scans have ended, so a scan must be quick.
        let holes =
            SegmentScanner::without_retries(&segment, len).find_holes(end, |header| epochs.admits(header));
        if segment.lost_from().is_some() {
            return Err(LogError::Full { path: segment.path().to_owned() });
        }

        let mut writer = log.writer.lock();
        let is_listed = log.segments.contains(&segment);
        if !is_listed || segment.index.lock().truncations != truncations {
            return Ok(false);
        }

        let holes = holes.map_err(failed)?;
        if holes != segment.holes() {
            if holes.is_empty() {
                let path = segment.path().display();
                tracing::warn!(log = %log.core.id, %path, "a segment that had holes is intact again; check the disk");
            }
            log_holes(&log.core.id, &segment, &holes);
            log.integrity.lock().with_holes.insert(segment.base);
            *segment.holes.lock() = holes;
            // Clear the cache of recent batch positions, because a read that is served from it wouldn't
            // notice that its batches are now known to be corrupt.
            log.segments.tail.lock().clear();
            writer.changes += 1;
            log.commit.want_checkpoint();
        }
        drop(writer);

        let _files = log.segments.lock_files()?;
        if log.segments.contains(&segment) {
            self.reindex(&segment).map_err(failed)?;
        }
        Ok(true)
    }

    /// Rebuilds a segment's index after a scan for corruption. The old index may itself be corrupt, may point
    /// at corrupt batches, or may lack batches that are readable again. A read error is returned, so that the
    /// segment stays queued for a scan until its index is complete.
    fn reindex(&self, segment: &Segment) -> io::Result<()> {
        let before = segment.facts();
        match segment.rebuild(self.log.core.index_interval(), true) {
            Err(error) if error.kind() != io::ErrorKind::InvalidData => return Err(error),
            _ => {}
        }

        segment.keep_time_of_holes(&before);
        Ok(())
    }

    /// The records that this log must discard before it is compared with its leader, if recovery may have
    /// missed some of its journal entries. `leader_start` is the leader's log start offset.
    pub fn uncertain(&self, leader_start: Offset) -> UncertainRecords {
        let log = self.log;
        let integrity = log.integrity.lock().clone();
        let start = log.log_start();

        // Check whether the log may have lost its first segments. Without a checkpoint, recovery takes the
        // first remaining segment's base offset as the log start (`is_start_unknown`), so an earlier start on
        // the leader suggests a loss. A start offset inside that segment was set by a deletion, and so is
        // real.
        let starts_with_segment = log.segments.read().first().is_none_or(|first| first.base >= start);
        if integrity.is_start_unknown && leader_start < start && starts_with_segment {
            return UncertainRecords::Start;
        }
        if log.compaction.is_truncated_into_cleaned() {
            return UncertainRecords::From(start);
        }

        // From `certain_end` on, the journal may have lost a truncation, so truncated records may be mixed
        // with their replacements. Keep those records anyway if they all have one leader epoch: a leader
        // writes each offset only once, so such a mix always has several epochs.
        match integrity.certain_end.map(|end| end.max(start)).filter(|end| *end < log.log_end()) {
            Some(end) if !log.writer.lock().epochs.is_one_epoch_from(end) => UncertainRecords::From(end),
            _ => UncertainRecords::Nothing,
        }
    }

    /// Clears the mark that the log may lack acknowledged records or hold truncated ones (that it is
    /// suspect). Called once the log was compared with the leader's, or is the best replica available.
    pub fn trust(&self) {
        let mut writer = self.log.writer.lock();
        let mut integrity = self.log.integrity.lock();
        integrity.is_start_unknown = false;
        if integrity.certain_end.take().is_some() {
            writer.changes += 1;
            self.log.commit.want_checkpoint();
        }
    }

    /// Updates the log's list of segments with holes (offsets without an intact batch) after a repair. Once
    /// no hole remains, rebuilds the producer state if holes had left it incomplete. Waits for the disk.
    pub(super) fn refresh_integrity(&self, now: Timestamp) -> Result<(), LogError> {
        let log = self.log;
        let mut writer = log.writer.lock();
        let with_holes: BTreeSet<_> =
            log.integrity.segments_with_holes().iter().map(|segment| segment.base).collect();
        log.integrity.retain_schedules(&with_holes);

        let before = log.integrity.lock().clone();
        if with_holes.is_empty() && before.is_producer_state_partial {
            writer.rebuild_producers(log, now)?;
        }

        let mut integrity = log.integrity.lock();
        integrity.with_holes = with_holes;
        if *integrity != before {
            writer.changes += 1;
            log.commit.want_checkpoint();
        }
        Ok(())
    }
}
