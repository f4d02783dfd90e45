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

/// The records that a suspect log must discard before the usual comparison of leader epochs can find where it
/// diverges from its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UncertainRecords {
    Nothing,
    /// The records from this offset on, because the journal may have lost a truncation among them.
    From(Offset),
    /// All records, because the leader has records before this log's first segment.
    Start,
}

impl LogRepairer<'_> {
    /// Scans the segments that were reported as corrupt, and records their holes. Waits for the disk.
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

    /// Scans the segment that contains `offset`. Returns false if the segment was truncated or replaced
    /// meanwhile.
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

        // The broker keeps its leaderships until all scans have ended, so a scan doesn't wait to retry a
        // failed read.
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
            // Clear the cached batch positions, because a lookup from that cache would not notice the holes.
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

    /// Rebuilds a segment's index after a scan. The index may itself be the corruption, may point into a
    /// hole, or may lack the batches of a former hole. A read error is returned, so that the segment stays
    /// reported until the index is complete.
    fn reindex(&self, segment: &Segment) -> io::Result<()> {
        let before = segment.facts();
        match segment.rebuild(self.log.core.index_interval(), true) {
            Err(error) if error.kind() != io::ErrorKind::InvalidData => return Err(error),
            _ => {}
        }

        segment.keep_time_of_holes(&before);
        Ok(())
    }

    /// The records of a suspect log that can't be compared with a leader's log whose start offset is
    /// `leader_start`.
    pub fn uncertain(&self, leader_start: Offset) -> UncertainRecords {
        let log = self.log;
        let integrity = log.integrity.lock().clone();
        let start = log.log_start();

        // Without a checkpoint, recovery uses the first segment's base offset as the log start, although
        // earlier segments may be lost. A start offset inside that segment was set by a deletion, and so is
        // real.
        let starts_with_segment = log.segments.read().first().is_none_or(|first| first.base >= start);
        if integrity.is_start_unknown && leader_start < start && starts_with_segment {
            return UncertainRecords::Start;
        }
        if log.compaction.is_truncated_into_cleaned() {
            return UncertainRecords::From(start);
        }

        // A leader writes each offset only once, so a lost truncation can only mix up records of different
        // leader epochs.
        match integrity.certain_end.map(|end| end.max(start)).filter(|end| *end < log.log_end()) {
            Some(end) if !log.writer.lock().epochs.is_one_epoch_from(end) => UncertainRecords::From(end),
            _ => UncertainRecords::Nothing,
        }
    }

    /// Marks the log as no longer suspect, because it was compared with the leader's log, or is the best
    /// replica available.
    pub fn trust(&self) {
        let mut writer = self.log.writer.lock();
        let mut integrity = self.log.integrity.lock();
        integrity.is_start_unknown = false;
        if integrity.certain_end.take().is_some() {
            writer.changes += 1;
            self.log.commit.want_checkpoint();
        }
    }

    /// Forgets the holes that are gone, and rebuilds incomplete producer state once no hole remains. Waits
    /// for the disk.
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
