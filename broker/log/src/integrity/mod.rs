//! Tracks the known corruption of a log (decision 0028).
//!
//! | State | Means | Ends with |
//! |---|---|---|
//! | Reported | A read or a check failed in a segment | `LogRepairer::survey`, which finds the holes, or that there are none |
//! | Hole | These offsets are missing; the log around them is served | A reread that finds them intact, `LogRepairer::repair`, a truncation or retention |
//! | Suspect | The journal or the checkpoint was corrupt, so the log may be shorter than it was | `LogRepairer::trust` |
//!
//! The checkpoint stores all three.

mod schedule;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::sync::Arc;

use loggos_protocol::ids::Offset;
use loggos_sync::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use crate::flush::group_commit::GroupCommitter;
use crate::segment::{Hole, Segment, is_corruption};
use crate::segment_list::LogSegments;
use crate::{LogCore, LogError, LogId};
use schedule::RereadSchedule;

/// The known corruption of one log, as the checkpoint stores it. No other lock is taken while this state is
/// locked.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct KnownCorruption {
    /// The segments in which a read or a check has failed, each named by one of its offsets. These segments
    /// have to be scanned for corrupt or missing batches.
    pub reported: BTreeSet<Offset>,
    /// The base offsets of the segments in which a scan has found holes (corrupt or missing batches).
    pub with_holes: BTreeSet<Offset>,
    /// Set if the log may have lost its last records: the offset up to which the log's history is certain.
    pub certain_end: Option<Offset>,
    /// Whether the stored log start offset was lost, so that recovery used the base offset of the first
    /// segment that it found. Earlier segments may be missing.
    pub is_start_unknown: bool,
    /// Whether the producer state is incomplete, because it was rebuilt while some batches were corrupt or
    /// missing.
    pub is_producer_state_partial: bool,
}

impl KnownCorruption {
    pub(super) fn is_sound(&self) -> bool {
        *self == Self::default()
    }

    /// Notes that the log's history is certain only before offset `end`, because journal entries for later
    /// offsets may be lost.
    pub(super) fn suspect_from(&mut self, end: Offset) {
        self.certain_end = Some(self.certain_end.map_or(end, |known| known.min(end)));
    }
}

/// Collects the reports of corruption in one log, and requests its repair.
pub struct LogIntegrity {
    core: Arc<LogCore>,
    segments: Arc<LogSegments>,
    commit: Arc<GroupCommitter>,
    known: Mutex<KnownCorruption>,
    /// Held during a scan for holes (corrupt or missing batches), so that readers that hit the same
    /// corruption share one scan.
    pub(super) surveying: Mutex<()>,
    /// For each segment with holes (corrupt or unreadable ranges), by base offset: when to read those ranges
    /// again, in case the error was transient. No other lock is taken while this lock is held.
    schedules: Mutex<BTreeMap<Offset, RereadSchedule>>,
}

impl LogIntegrity {
    pub(super) fn new(
        core: &Arc<LogCore>,
        segments: &Arc<LogSegments>,
        commit: &Arc<GroupCommitter>,
    ) -> Self {
        let core = Arc::clone(core);
        let segments = Arc::clone(segments);
        let commit = Arc::clone(commit);
        Self {
            core,
            segments,
            commit,
            known: Mutex::default(),
            surveying: Mutex::default(),
            schedules: Mutex::default(),
        }
    }

    #[inline]
    pub(super) fn lock(&self) -> MutexGuard<'_, KnownCorruption> {
        self.known.lock()
    }

    /// Whether the log may have lost its last records, has corrupt or missing batches, or has a segment that
    /// must be scanned for such batches.
    pub fn needs_repair(&self) -> bool {
        !self.lock().is_sound()
    }

    /// Whether the log lacks records, or may lack some. Its replica must not be elected leader while there is
    /// another candidate.
    pub fn is_corrupt(&self) -> bool {
        self.is_suspect() || !self.holes().is_empty()
    }

    /// Whether the log may have lost its last records, because the journal or the checkpoint was corrupt.
    #[inline]
    pub fn is_suspect(&self) -> bool {
        self.lock().certain_end.is_some()
    }

    #[inline]
    pub fn needs_survey(&self) -> bool {
        !self.lock().reported.is_empty()
    }

    /// The offsets that are known to be corrupt or missing.
    pub fn holes(&self) -> Vec<Range<Offset>> {
        let start = self.core.start();
        let mut all = Vec::<Range<Offset>>::new();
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
        let bases = self.lock().with_holes.clone();
        let segments = self.segments.read();
        let find = |base| segments.binary_search_by_key(&base, |segment| segment.base).ok();
        let found = bases.into_iter().filter_map(find).map(|at| Arc::clone(&segments[at]));
        found.filter(|segment| !segment.holes().is_empty()).collect()
    }

    /// Calls `work` with the schedule for rereading the corrupt or unreadable ranges (holes) of `segment`.
    /// The schedule restarts if the holes have changed.
    pub(super) fn with_schedule<T>(
        &self,
        segment: &Segment,
        work: impl FnOnce(&mut RereadSchedule) -> T,
    ) -> T {
        let holes = segment.holes();
        let mut schedules = self.schedules.lock();
        let schedule = schedules.entry(segment.base).or_default();
        schedule.update(holes);
        work(schedule)
    }

    /// Drops the schedules for rereading corrupt ranges, for all segments whose base offset is not in
    /// `bases`.
    pub(super) fn retain_schedules(&self, bases: &BTreeSet<Offset>) {
        self.schedules.lock().retain(|base, _| bases.contains(base));
    }

    /// Schedules a scan for corrupt or missing batches if `error` may mean that a segment is corrupt. Only
    /// the scan can tell, because truncation and retention cause such errors too.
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
        self.lock().reported.extend(base);
        self.request_repair();
    }

    /// Queues the log for repair if it needs one. Must be called after each change that can make an intact
    /// log need a repair.
    pub(super) fn request_repair(&self) {
        if self.needs_repair() {
            self.commit.to_repair.lock().insert(self.core.id.replica());
        }
    }
}

/// Writes an error message for each hole (range of corrupt or missing batches) in a segment.
pub(super) fn log_holes(log: &LogId, segment: &Segment, holes: &[Hole]) {
    for hole in holes {
        let first = hole.offsets.start;
        let next = hole.offsets.end;
        let position = hole.bytes.start;
        tracing::error!(
            %log, %first, %next, path = %segment.path().display(), position,
            "a segment is corrupt: the offsets from first up to next are missing, and are repaired if another replica has them"
        );
    }
}
