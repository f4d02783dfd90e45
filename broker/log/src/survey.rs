//! Finds the holes of reported segments, and the part of a suspect log that is uncertain.
//!
//! A segment is *reported* when a read finds corruption in it, and its *holes* are the offsets without an
//! intact batch. A log is *suspect* if recovery may have missed some of its journal entries. It may then lack
//! its end, or still have records that were truncated.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use loggos_protocol::ids::{Offset, Timestamp};

use crate::integrity::log_holes;
use crate::segment::{Scanner, Segment};
use crate::{LogError, Repairer};

/// What a suspect log must discard before it can be compared with its leader's by their last epochs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Uncertain {
    Nothing,
    /// The records from this offset on: a truncation among them may have been lost.
    From(Offset),
    /// Everything, because the leader has records before its first segment.
    Start,
}

impl Repairer<'_> {
    /// Reads the reported segments and records their holes. Waits for the disk.
    ///
    /// # Errors
    /// The disk's; `Full` while a full disk has lost bytes that the journal will restore.
    pub fn survey(&self) -> Result<(), LogError> {
        let _surveying = self.log.integrity.surveying.lock();
        loop {
            let Some(offset) = self.log.integrity.lock().reported.first().copied() else { return Ok(()) };
            if self.survey_segment(offset)? {
                self.log.integrity.lock().reported.remove(&offset);
            }
        }
    }

    /// False if the segment was truncated or replaced meanwhile.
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

        // The scan runs without the locks. Appends only add after `len`, and its result is dropped below if
        // the segment was truncated or replaced.
        segment.allow_gaps_before(log.log_start());

        // The broker keeps its leaderships until all surveys have ended, so none waits for a retry.
        let holes = Scanner::without_retries(&segment, len).find_holes(end, |header| epochs.admits(header));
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
            // A lookup that the tail answers would not notice the holes.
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

    /// Rebuilds an index, which may be what was corrupt, point into a hole, or lack the batches of a former
    /// one. A read error is returned, so that the segment stays reported until the index is complete.
    fn reindex(&self, segment: &Segment) -> io::Result<()> {
        let before = segment.facts();
        match segment.rebuild(self.log.core.index_interval(), true) {
            Err(error) if error.kind() != io::ErrorKind::InvalidData => return Err(error),
            _ => {}
        }

        segment.keep_time_of_holes(&before);
        Ok(())
    }

    /// What of a suspect log can't be compared with a leader's log that starts at `leader_start`.
    pub fn uncertain(&self, leader_start: Offset) -> Uncertain {
        let log = self.log;
        let integrity = log.integrity.lock().clone();
        let start = log.log_start();

        // Without a checkpoint, recovery takes the first segment's base for the log start, although earlier
        // segments may be lost. A start inside that segment was set by a deletion, and so is real.
        let starts_with_segment = log.segments.read().first().is_none_or(|first| first.base >= start);
        if integrity.is_start_unknown && leader_start < start && starts_with_segment {
            return Uncertain::Start;
        }
        if log.compaction.is_truncated_into_cleaned() {
            return Uncertain::From(start);
        }

        // One leader writes each offset once, so only records of two epochs can be mixed up.
        match integrity.certain_end.map(|end| end.max(start)).filter(|end| *end < log.log_end()) {
            Some(end) if !log.writer.lock().epochs.is_one_epoch_from(end) => Uncertain::From(end),
            _ => Uncertain::Nothing,
        }
    }

    /// Ends the suspicion: the log was compared with its leader's, or is the best that there is.
    pub fn trust(&self) {
        let mut writer = self.log.writer.lock();
        let mut integrity = self.log.integrity.lock();
        integrity.is_start_unknown = false;
        if integrity.certain_end.take().is_some() {
            writer.changes += 1;
            self.log.commit.want_checkpoint();
        }
    }

    /// Removes the holes that are gone, and completes the producer state once all are. Waits for the disk.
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
