//! The segments of one log, by base offset: rolling, removing and replacing them, and finding a batch.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use loggos_protocol::ids::Offset;
use loggos_sync::{Mutex, MutexGuard, RwLock, RwLockReadGuard};

use crate::files::removal::DeletionReason;
use crate::flush::group_commit::GroupCommitter;
use crate::policy::{RollParams, SegmentSummary};
use crate::segment::position_cache::BatchPositionCache;
use crate::segment::read_positions::{BatchLocation, LayoutVersion, ReadableEnd};
use crate::segment::{Hole, Segment, is_corruption, swap};
use crate::{LogCore, LogError, TopicConfig, policy};

/// A log's segments, in order of their base offsets. Lock order: the log's writer, `swap`, `list`, `tail`.
pub struct LogSegments {
    pub(super) core: Arc<LogCore>,
    commit: Arc<GroupCommitter>,
    /// The last segment is the active segment.
    list: RwLock<Vec<Arc<Segment>>>,
    pub(super) tail: Mutex<BatchPositionCache>,
    /// Locked while segment files are replaced by a compacted or repaired file. The value is a replacement
    /// that was committed by renaming the new file to `.swap`, but then failed to complete. `lock_files`
    /// retries it.
    swap: Mutex<Option<SegmentSwap>>,
}

/// Consecutive segments, and the compacted or repaired segment that replaces them.
pub(super) struct SegmentSwap {
    pub old: Vec<Arc<Segment>>,
    pub new: Arc<Segment>,
    pub offsets: Range<Offset>,
}

/// Where a truncation cuts a log: the new log end offset, the last segment's base offset, and that segment's
/// new length.
#[derive(Clone, Copy)]
pub(super) struct TruncationPoint {
    pub end: Offset,
    pub segment: Offset,
    pub position: u64,
}

impl LogSegments {
    pub(super) fn new(core: &Arc<LogCore>, commit: &Arc<GroupCommitter>) -> Self {
        Self {
            core: Arc::clone(core),
            commit: Arc::clone(commit),
            list: RwLock::default(),
            tail: Mutex::default(),
            swap: Mutex::default(),
        }
    }

    pub(super) fn restore(&self, segments: Vec<Arc<Segment>>) {
        *self.list.write() = segments;
    }

    #[inline]
    pub(super) fn read(&self) -> RwLockReadGuard<'_, Vec<Arc<Segment>>> {
        self.list.read()
    }

    pub(super) fn size(&self) -> u64 {
        self.read().iter().map(|segment| segment.len()).sum()
    }

    /// False once `segment` was removed or replaced.
    pub(super) fn contains(&self, segment: &Arc<Segment>) -> bool {
        self.read().iter().any(|listed| Arc::ptr_eq(listed, segment))
    }

    fn create(&self, base: Offset) -> Result<Arc<Segment>, LogError> {
        if self.core.lacks_directory() {
            return Err(self.commit.full_error());
        }

        let made = Segment::create(&self.core.files, &self.core.dir, base);
        made.map(Arc::new).map_err(|error| LogError::io("make a segment in", &self.core.dir, error))
    }

    /// Begins a new segment at the log end, unless the active segment is empty. The caller holds the writer's
    /// lock.
    pub(super) fn roll(&self) -> Result<(), LogError> {
        if let Some(active) = self.active().filter(|active| active.len() > 0) {
            debug_assert!(active.base <= self.core.end(), "a new segment follows the active one");
            active.seal().map_err(|error| LogError::io("close", active.path(), error))?;
            let segment = self.create(self.core.end())?;
            self.list.write().push(segment);
        }
        Ok(())
    }

    /// Inserts an empty segment that marks `offsets` as missing (a hole), until a repair fills them. `note`
    /// is called with the previous segment's base offset before any checkpoint can see the new segment.
    pub(super) fn insert_hole(
        &self,
        offsets: Range<Offset>,
        note: impl FnOnce(Offset),
    ) -> Result<(), LogError> {
        assert!(!offsets.is_empty(), "a segment is inserted only for missing offsets");
        let segment = self.create(offsets.start)?;
        segment.holes.lock().push(Hole { offsets, bytes: 0..0 });

        let mut segments = self.list.write();
        let at = segments.partition_point(|other| other.base < segment.base);
        segments.insert(at, segment);
        note(segments[at - 1].base);
        Ok(())
    }

    pub(super) fn facts(&self) -> Vec<SegmentSummary> {
        self.read().iter().map(|segment| segment.facts()).collect()
    }

    #[inline]
    pub(super) fn active(&self) -> Option<Arc<Segment>> {
        self.read().last().cloned()
    }

    /// The active segment's base offset. All segments before that offset are closed.
    pub fn active_base(&self) -> Offset {
        self.read().last().map_or_else(|| self.core.end(), |active| active.base)
    }

    /// The segments with bytes that no sync has covered, oldest first.
    pub(super) fn dirty(&self) -> Vec<Arc<Segment>> {
        self.read().iter().filter(|segment| segment.is_dirty()).cloned().collect()
    }

    /// Whether a full disk has dropped written bytes of a segment, in a log that has not failed.
    pub(super) fn has_lost(&self) -> bool {
        self.core.failure().is_none() && self.read().iter().any(|segment| segment.lost_from().is_some())
    }

    pub(super) fn base_after(&self, segment: &Segment) -> Option<Offset> {
        let segments = self.read();
        let at = segments.partition_point(|other| other.base <= segment.base);
        segments.get(at).map(|next| next.base)
    }

    /// The base offset of the first segment, if it may have records from before the log start.
    pub fn partly_deleted_segment(&self) -> Option<Offset> {
        let start = self.core.start();
        let segments = self.read();
        let first = segments.first().filter(|first| first.len() > 0 && first.base < start)?;
        (first.erased_before.load(Ordering::Relaxed) < start.raw()).then_some(first.base)
    }

    /// The segment to which a batch is appended: the active segment, or a new segment if a roll is due.
    #[inline]
    pub(super) fn segment_for(
        &self,
        batch: RollParams,
        base: Offset,
        config: &TopicConfig,
    ) -> Result<Arc<Segment>, LogError> {
        match self.active() {
            Some(active)
                if !policy::must_roll(active.facts(), batch, config)
                    && (active.len() > 0 || active.base == base) =>
            {
                Ok(active)
            }
            active => self.roll_at(base, active),
        }
    }

    /// Closes the `active` segment, and begins a new segment at `base`.
    #[cold]
    fn roll_at(&self, base: Offset, active: Option<Arc<Segment>>) -> Result<Arc<Segment>, LogError> {
        if let Some(active) = &active
            && active.len() > 0
        {
            let sealed = self.core.files.blocking(|| active.seal());
            sealed.map_err(|error| LogError::io("close", active.path(), error))?;
        }

        let segment = self.core.files.blocking(|| self.create(base))?;
        let mut segments = self.list.write();
        // A truncation or restart may have left an empty last segment whose base offset isn't `base`.
        // Removing that segment loses no record.
        if let Some(empty) = segments.pop_if(|last| last.len() == 0 && last.base != base) {
            let _ = empty.remove(DeletionReason::Empty);
        }
        segments.retain(|known| known.base != base);
        debug_assert!(segments.last().is_none_or(|last| last.base < base), "base offsets ascend");
        segments.push(Arc::clone(&segment));
        Ok(segment)
    }

    /// Removes the segments that lie entirely before `offset`.
    ///
    /// Callers pass a log start offset that is durable, so neither a reader nor recovery needs these records.
    /// A segment is removed only if its successor begins at or before `offset`, so the active segment always
    /// stays.
    pub(super) fn drop_before(&self, offset: Offset) -> Result<(), LogError> {
        let _files = self.lock_files()?;
        // Remove nothing from a closed log. Deleting a log closes it and then takes `lock_files`. After that,
        // the segments' paths may belong to a new topic of the same name.
        if self.core.is_closed() {
            return Ok(());
        }

        let gone: Vec<Arc<Segment>> = {
            let mut segments = self.list.write();
            let count = segments.windows(2).take_while(|pair| pair[1].base <= offset).count();
            segments.drain(..count).collect()
        };

        for segment in gone {
            segment
                .remove(DeletionReason::BeforeLogStart)
                .map_err(|error| LogError::io("remove", segment.path(), error))?;
        }
        Ok(())
    }

    /// Truncates the segment files. The journal already has the truncation, so a replay completes it after a
    /// crash.
    pub(super) fn truncate(&self, point: TruncationPoint) -> Result<(), LogError> {
        let TruncationPoint { end, segment, position } = point;
        let interval = self.core.index_interval();
        let mut segments = self.list.write();
        while let Some(gone) = segments.pop_if(|other| other.base > segment) {
            gone.remove(DeletionReason::Truncated)
                .map_err(|error| LogError::io("remove", gone.path(), error))?;
        }

        if let Some(active) = segments.last() {
            debug_assert!(active.base <= end, "no segment begins after the new log end");
            active.neighbours_changed();
            active
                .truncate_and_reindex(position, interval)
                .map_err(|error| LogError::io("truncate", active.path(), error))?;
        }

        self.tail.lock().clear();
        self.core.truncated(end);
        Ok(())
    }

    /// Keeps compaction and repair from replacing segment files (a swap) until the guard is dropped. Waits
    /// for a swap in progress, and first completes a swap that failed halfway.
    pub(super) fn lock_files(&self) -> Result<MutexGuard<'_, Option<SegmentSwap>>, LogError> {
        let mut pending = self.swap.lock();
        if let Some(swap) = pending.as_ref()
            && !self.core.is_closed()
        {
            self.complete_swap(swap)?;
            *pending = None;
        }
        Ok(pending)
    }

    /// Replaces the old segments of `swap` by the durable file at `cleaned`, which compaction or repair has
    /// written. `pending` is the guard of [`LogSegments::lock_files`], and holds the swap if it fails
    /// halfway.
    pub(super) fn replace(
        &self,
        pending: &mut Option<SegmentSwap>,
        cleaned: &Path,
        swap: SegmentSwap,
    ) -> Result<(), LogError> {
        assert_eq!(swap.old[0].base, swap.offsets.start, "a swap begins with its first segment");
        assert_eq!(swap.new.base, swap.offsets.start, "a replacement keeps the base offset");
        debug_assert!(pending.is_none(), "one swap is completed before the next");
        debug_assert_eq!(swap.new.synced_len(), swap.new.len(), "a replacement is durable before its swap");
        // Give up if retention has meanwhile removed any of the segments to be replaced. Retention removes
        // segments from the front, so checking the first is enough. The caller has ruled out a truncation.
        if !self.contains(&swap.old[0]) {
            return Err(LogError::Closed);
        }

        let detached = swap.old.iter().try_for_each(|segment| segment.detach());
        let name = swap::path(&self.core.dir, &swap.offsets);
        if let Err(error) = detached.and_then(|()| self.core.disk().rename(cleaned, &name)) {
            for segment in &swap.old {
                segment.reinstate();
            }
            return Err(LogError::io("replace segments by", cleaned, error));
        }

        // The rename above has committed the replacement. Store it in `pending` first, so that `lock_files`
        // tries again if removing the old segments fails.
        self.complete_swap(pending.insert(swap))?;
        *pending = None;
        Ok(())
    }

    fn complete_swap(&self, swap: &SegmentSwap) -> Result<(), LogError> {
        swap::complete(self.core.disk(), &self.core.dir, &swap.offsets)
            .map_err(|error| LogError::io("replace segments in", &self.core.dir, error))?;
        if let Err(error) = swap.new.seal() {
            tracing::warn!(%error, log = %self.core.id, "can't write a cleaned segment's index; keeping it in memory");
        }

        let mut segments = self.list.write();
        let first = segments.partition_point(|segment| segment.base < swap.offsets.start);
        let replaced = segments[first..].iter().map(Arc::as_ptr).take(swap.old.len());
        debug_assert!(replaced.eq(swap.old.iter().map(Arc::as_ptr)), "a swap replaces what was read");
        debug_assert!(first + swap.old.len() < segments.len(), "the active segment is never replaced");
        segments.splice(first..first + swap.old.len(), [Arc::clone(&swap.new)]);
        self.tail.lock().remove_before(swap.offsets.end);
        self.commit.erasure.request();
        Ok(())
    }

    /// Finds the batch that contains `offset`: from a reader's remembered position, from the positions of the
    /// last batches, or else from the index. `None` at the log end.
    pub(super) fn locate(&self, offset: Offset) -> Result<Option<(Arc<Segment>, BatchLocation)>, LogError> {
        // Read the log end first: all records below that offset are then certainly in the segments.
        let end = self.core.end();
        // Lock the segment list before the cached positions, because compaction replaces a segment and its
        // cached positions together.
        let segments = self.read();
        let known = {
            let mut tail = self.tail.lock();
            tail.readers.take(offset).filter(|batch| batch.next <= end).or_else(|| tail.find(offset))
        };
        if let Some(batch) = known {
            debug_assert!(
                (batch.base..batch.next).contains(&offset),
                "the tail finds the batch of an offset"
            );
            let at = segments.binary_search_by_key(&batch.segment, |segment| segment.base);
            return Ok(at.ok().map(|at| (Arc::clone(&segments[at]), batch)));
        }

        if offset >= end {
            return Ok(None);
        }
        let at = segments.partition_point(|segment| segment.base <= offset).saturating_sub(1);
        let Some(segment) = segments.get(at).cloned() else { return Ok(None) };
        drop(segments);

        if let Some(hole) = segment.holes.lock().iter().find(|hole| hole.offsets.contains(&offset)) {
            return Err(LogError::Missing { first: hole.offsets.start, next: hole.offsets.end });
        }

        let found = segment.find(offset, segment.len(), self.core.index_interval());
        match found.map_err(|error| scan_error(&segment, error))? {
            Some(located) if located.header.base_offset <= offset => {
                let batch = BatchLocation::new(&located.header, segment.base, located.position);
                Ok(Some((segment, batch)))
            }
            // A concurrent truncation or retention has removed the offset.
            _ if offset >= self.core.end() || offset < self.core.start() => Ok(None),
            _ => Err(corrupt(&segment, segment.len())),
        }
    }

    /// The file position in `segment` at which the records below `upto` end. `next` is the following
    /// segment's base offset.
    pub(super) fn end_of_readable(
        &self,
        segment: &Segment,
        next: Option<Offset>,
        upto: Offset,
        layout: LayoutVersion,
    ) -> Result<u64, LogError> {
        // Read the log end first: all records below that offset are then certainly within the length that is
        // read next.
        let log_end = self.core.end();
        let len = segment.len();
        if next.is_some_and(|next| next <= upto) {
            return Ok(len);
        }

        let known = {
            let tail = self.tail.lock();
            tail.limit(segment.base, upto).or_else(|| tail.readers.end(segment.base, upto))
        };
        if let Some(limit) = known {
            return Ok(limit);
        }

        let interval = self.core.index_interval();
        let first_beyond = segment.find(upto, len, interval).map_err(|error| scan_error(segment, error))?;
        let position = first_beyond.map_or(len, |located| located.position);
        if upto <= log_end {
            let end = ReadableEnd { segment: segment.base, upto, position };
            self.tail.lock().readers.remember_end(layout, end);
        }
        Ok(position)
    }

    /// Skips offsets whose records compaction has removed. Returns the first offset from `from` on that
    /// either lies in a batch with a record at or after that offset, or is lost to corruption, so that a read
    /// reports the loss.
    pub(super) fn next_with_records(&self, mut from: Offset) -> Result<Option<Offset>, LogError> {
        let interval = self.core.index_interval();
        loop {
            let (segment, next) = {
                let segments = self.read();
                let at = segments.partition_point(|segment| segment.base <= from).saturating_sub(1);
                (segments.get(at).cloned(), segments.get(at + 1).map(|next| next.base))
            };
            let Some(segment) = segment else { return Ok(None) };

            let failed = |error| scan_error(&segment, error);
            let records =
                segment.find_records(from, interval).map_err(failed)?.map(|found| found.header.base_offset);
            let holes = segment.holes().into_iter().map(|hole| hole.offsets);
            let hole = holes.filter(|hole| !hole.is_empty() && hole.end > from).map(|hole| hole.start);
            match (hole.chain(records).min(), next) {
                (Some(found), _) => return Ok(Some(found.max(from))),
                (None, Some(next)) if segment.ends_at(next, interval).map_err(failed)? => from = next,
                (None, Some(_)) => return Err(corrupt(&segment, segment.len())),
                (None, None) => return Ok(None),
            }
        }
    }

    /// The truncation point just before the batch that contains `offset`. If a range of corrupt or missing
    /// batches contains `offset` or ends there, the point lies before that whole range.
    pub(super) fn truncation_point(&self, offset: Offset) -> Result<TruncationPoint, LogError> {
        let interval = self.core.index_interval();
        let start = self.core.start();
        let last = self.read().iter().rfind(|segment| segment.base <= offset).cloned();
        let Some(last) = last else {
            return Ok(TruncationPoint { end: offset, segment: offset, position: 0 });
        };

        let hole =
            last.holes().into_iter().find(|hole| (hole.offsets.start..=hole.offsets.end).contains(&offset));
        let (end, position) = if offset <= start.max(last.base) {
            (offset, 0)
        } else if let Some(hole) = hole {
            (hole.offsets.start, hole.bytes.start)
        } else {
            let found = last.find(offset, last.len(), interval).map_err(|error| scan_error(&last, error));
            let missing = || LogError::Corrupt { path: last.path().to_owned(), position: last.len() };
            let located = found?.ok_or_else(missing)?;
            (located.header.base_offset, located.position)
        };

        // A truncation never goes below the log start, because those offsets were assigned once and must not
        // be assigned again.
        let position = if end <= start { 0 } else { position };
        Ok(TruncationPoint { end: end.max(start), segment: last.base, position })
    }
}

/// Classifies an error from reading a segment's headers.
pub(super) fn scan_error(segment: &Segment, error: io::Error) -> LogError {
    if is_corruption(&error) {
        tracing::debug!(%error, path = %segment.path().display(), "can't walk a segment");
        return corrupt(segment, 0);
    }
    LogError::io("read", segment.path(), error)
}

/// The error for bytes that fail their checks. If a full disk has dropped bytes of the segment, the error is
/// `Full` instead of `Corrupt`, because the journal will restore those bytes.
pub(super) fn corrupt(segment: &Segment, position: u64) -> LogError {
    let path = segment.path().to_owned();
    if segment.lost_from().is_some() { LogError::Full { path } } else { LogError::Corrupt { path, position } }
}
