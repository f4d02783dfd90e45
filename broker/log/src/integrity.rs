//! What is known of a log's corruption (docs/decisions/0028).
//!
//! | State | Means | Ends with |
//! |---|---|---|
//! | Reported | A read or a check failed in a segment | [`Log::survey`], which finds the holes, or that there are none |
//! | Hole | These offsets are missing; the log around them is served | [`Log::repair`], a truncation or retention |
//! | Suspect | The journal or the checkpoint was corrupt, so the log may be shorter than it was | [`Log::trust`] |
//!
//! The checkpoint stores all three.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use loggos_protocol::ids::{Offset, Timestamp};
use serde::{Deserialize, Serialize};

use crate::segment::{Hole, Segment, is_corruption};
use crate::{Log, LogError, LogId};

/// A log's integrity. Its lock is taken last.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Integrity {
    /// An offset in each segment that has to be surveyed.
    pub reported: BTreeSet<Offset>,
    /// The base offsets of the segments in which a survey found holes.
    pub with_holes: BTreeSet<Offset>,
    /// In a suspect log, the offset up to which its history is certain.
    pub certain_end: Option<Offset>,
    /// Whether the log start was taken from the first segment, although earlier ones may be lost.
    pub is_start_unknown: bool,
    /// Whether the producer state lacks the batches of a hole.
    pub is_producer_state_partial: bool,
}

impl Integrity {
    pub(super) fn is_sound(&self) -> bool {
        *self == Self::default()
    }

    /// Notes that journal entries may be lost from `end` on.
    pub(super) fn suspect_from(&mut self, end: Offset) {
        self.certain_end = Some(self.certain_end.map_or(end, |known| known.min(end)));
    }
}

/// What a suspect log must discard before it can be compared with its leader's by their last epochs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Uncertain {
    Nothing,
    /// The records from this offset on: a truncation among them may have been lost.
    From(Offset),
    /// Everything, because the leader has records before its first segment.
    Start,
}

impl Log {
    /// Whether it is suspect, has holes, or has a segment to survey.
    pub fn needs_repair(&self) -> bool {
        !self.integrity.lock().is_sound()
    }

    /// Whether it is known to lack records, or may. Its replica must not be elected while there is another
    /// candidate.
    pub fn is_corrupt(&self) -> bool {
        self.is_suspect() || !self.holes().is_empty()
    }

    /// Whether it may have lost its end.
    #[inline]
    pub fn is_suspect(&self) -> bool {
        self.integrity.lock().certain_end.is_some()
    }

    #[inline]
    pub fn needs_survey(&self) -> bool {
        !self.integrity.lock().reported.is_empty()
    }

    /// The offsets that are known to be corrupt or missing.
    pub fn holes(&self) -> Vec<Range<Offset>> {
        let (start, mut all) = (self.log_start(), Vec::<Range<Offset>>::new());
        for hole in self.segments_with_holes().iter().flat_map(|segment| segment.holes()) {
            let offsets = hole.offsets.start.max(start)..hole.offsets.end;
            match all.last_mut() {
                _ if offsets.is_empty() => {}
                Some(last) if last.end == offsets.start => last.end = offsets.end,
                _ => all.push(offsets),
            }
        }
        all
    }

    pub(super) fn segments_with_holes(&self) -> Vec<Arc<Segment>> {
        let bases = self.integrity.lock().with_holes.clone();
        let segments = self.segments.read();
        let find = |base| segments.binary_search_by_key(&base, |segment| segment.base).ok();
        let found = bases.into_iter().filter_map(find).map(|at| Arc::clone(&segments[at]));
        found.filter(|segment| !segment.holes().is_empty()).collect()
    }

    /// Schedules a survey of a segment if `error` may mean that it is corrupt. Truncation and retention cause
    /// such errors too.
    pub(super) fn report(&self, error: &LogError) {
        use io::ErrorKind::{NotFound, UnexpectedEof};
        let path = match error {
            LogError::Corrupt { path, .. } => path,
            LogError::Io { path, source, .. }
                if is_corruption(source) || matches!(source.kind(), NotFound | UnexpectedEof) =>
            {
                path
            }
            _ => return,
        };
        let base = self.segments.read().iter().find(|segment| segment.path() == path).map(|found| found.base);
        self.integrity.lock().reported.extend(base);
        self.request_repair();
    }

    /// Must follow each change that can make a sound log need a repair.
    pub(super) fn request_repair(&self) {
        if self.needs_repair() {
            self.commit.to_repair.lock().insert(self.id().replica());
        }
    }

    /// Reads the reported segments and records their holes. Waits for the disk.
    ///
    /// # Errors
    /// The disk's; `Full` while a full disk has lost bytes that the journal will restore.
    pub fn survey(&self) -> Result<(), LogError> {
        let _surveying = self.surveying.lock();
        loop {
            let Some(offset) = self.integrity.lock().reported.first().copied() else { return Ok(()) };
            if self.survey_segment(offset)? {
                self.integrity.lock().reported.remove(&offset);
            }
        }
    }

    /// False if the segment was truncated or replaced meanwhile.
    fn survey_segment(&self, offset: Offset) -> Result<bool, LogError> {
        let writer = self.writer.lock();
        let files = self.lock_segment_files()?;
        let segments = self.segments.read();
        let Some(at) = segments.partition_point(|segment| segment.base <= offset).checked_sub(1) else {
            return Ok(true);
        };
        let (segment, epochs) = (Arc::clone(&segments[at]), writer.epochs.clone());
        let end = segments.get(at + 1).map_or(self.log_end(), |next| next.base);
        let (len, truncations) = (segment.len(), segment.index.lock().truncations);
        drop(segments);
        self.core.check()?;
        let failed = |error| LogError::io("read", segment.path(), error);
        segment.create_if_removed().map_err(failed)?;
        drop((files, writer));

        segment.allow_gaps_before(self.log_start());
        let holes = segment.find_holes(len, end, |header| epochs.admits(header));
        if segment.lost_from().is_some() {
            return Err(LogError::Full { path: segment.path().to_owned() });
        }
        let mut writer = self.writer.lock();
        let is_listed = self.segments.read().iter().any(|listed| Arc::ptr_eq(listed, &segment));
        if !is_listed || segment.index.lock().truncations != truncations {
            return Ok(false);
        }
        let holes = holes.map_err(failed)?;
        if holes != segment.holes() {
            log_holes(&self.core.id, &segment, &holes);
            self.integrity.lock().with_holes.insert(segment.base);
            *segment.holes.lock() = holes;
            self.tail.lock().clear();
            writer.changes += 1;
            self.commit.want_checkpoint();
        }
        drop(writer);
        let _files = self.lock_segment_files()?;
        if self.segments.read().iter().any(|listed| Arc::ptr_eq(listed, &segment)) {
            // The index may be what was corrupt, or may point into a hole.
            match segment.rebuild(self.config().index_interval_bytes, true) {
                Err(error) if !is_corruption(&error) => return Err(failed(error)),
                _ => {}
            }
        }
        Ok(true)
    }

    /// What of a suspect log can't be compared with a leader's log that starts at `leader_start`.
    pub fn uncertain(&self, leader_start: Offset) -> Uncertain {
        let (integrity, start) = (self.integrity.lock().clone(), self.log_start());
        let starts_with_segment = self.segments.read().first().is_none_or(|first| first.base >= start);
        if integrity.is_start_unknown && leader_start < start && starts_with_segment {
            return Uncertain::Start;
        }
        if self.is_truncated_into_cleaned() {
            return Uncertain::From(start);
        }
        // One leader writes each offset once, so only records of two epochs can be mixed up.
        match integrity.certain_end.map(|end| end.max(start)).filter(|end| *end < self.log_end()) {
            Some(end) if !self.writer.lock().epochs.is_one_epoch_from(end) => Uncertain::From(end),
            _ => Uncertain::Nothing,
        }
    }

    /// Ends the suspicion: the log was compared with its leader's, or is the best that there is.
    pub fn trust(&self) {
        let mut writer = self.writer.lock();
        let mut integrity = self.integrity.lock();
        integrity.is_start_unknown = false;
        if integrity.certain_end.take().is_some() {
            writer.changes += 1;
            self.commit.want_checkpoint();
        }
    }

    /// Removes the holes that are gone, and completes the producer state once all are. Waits for the disk.
    pub(super) fn refresh_integrity(&self, now: Timestamp) -> Result<(), LogError> {
        let mut writer = self.writer.lock();
        let with_holes: BTreeSet<_> = self.segments_with_holes().iter().map(|segment| segment.base).collect();
        let before = self.integrity.lock().clone();
        if with_holes.is_empty() && before.is_producer_state_partial {
            self.rebuild_producers(&mut writer, now)?;
        }
        let mut integrity = self.integrity.lock();
        integrity.with_holes = with_holes;
        if *integrity != before {
            writer.changes += 1;
            self.commit.want_checkpoint();
        }
        Ok(())
    }
}

/// Logs the holes of a segment.
pub(super) fn log_holes(log: &LogId, segment: &Segment, holes: &[Hole]) {
    for hole in holes {
        let (first, next, position) = (hole.offsets.start, hole.offsets.end, hole.bytes.start);
        tracing::error!(
            %log, %first, %next, path = %segment.path().display(), position,
            "a segment is corrupt: the offsets from first up to next are missing, and are repaired if another replica has them"
        );
    }
}
