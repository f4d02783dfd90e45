//! Lookups in a segment by offset and by timestamp, and the rebuilding of its index.
//!
//! If a batch's header has no maximum timestamp, the index and retention use the maximum of the batch's
//! records (`Batch::greatest_time`). An older version of Loggos used only the headers, so its segments are
//! scanned once, at the first lookup by timestamp or retention check.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use loggos_protocol::batch::{Batch, BatchHeader, HEADER_LEN};
use loggos_protocol::ids::{Offset, Timestamp};
use loggos_storage::disk::DiskFile;

use super::Segment;
use super::index::{IndexEntry, NotCached, SegmentIndex, is_before};
use crate::files::removal::remove_metadata;
use crate::policy::SegmentSummary;

/// How many bytes `walk`, which visits consecutive batch headers, reads at once among small batches. For the
/// first batch, and after a large batch, it reads only one header.
const WALK_BYTES: usize = 32 << 10;
/// The size of the first read with which `walk`, which visits consecutive batch headers, fetches several
/// small batches. This covers the default `index.interval.bytes`, so most lookups need no further read.
const WALK_BYTES_MIN: usize = (4 << 10) + HEADER_LEN;
/// A lookup that has to scan this many bytes more than `index.interval.bytes` triggers a rebuild of the
/// index. That happens in segments imported from Kafka, which have few index entries.
const WALK_BYTES_MAX: u64 = 1 << 20;

/// A segment's index and timestamps.
#[derive(Debug)]
pub(crate) struct SegmentIndexState {
    pub index: SegmentIndex,
    /// The bytes appended since the last index entry.
    since_entry: u64,
    /// The maximum timestamp of the first batch that has a timestamp.
    pub first_timestamp: Option<Timestamp>,
    /// The maximum timestamp of all records in the segment, or `NONE`.
    pub max_timestamp: Timestamp,
    /// Whether the timestamps here and in the index come from the records. False if an older version of
    /// Loggos took them from the batch headers alone, which may lack the maximum timestamp.
    pub is_timed: bool,
    /// When the first batch (`begun`) and the last batch (`changed`) were appended. After a restart, both are
    /// the file's modification time.
    pub begun: Timestamp,
    pub changed: Timestamp,
    /// How often the segment was truncated.
    pub truncations: u64,
    /// Keeps the file open for readers once compaction has replaced the segment, and the segment's paths
    /// belong to the replacement.
    pub detached: Option<Arc<dyn DiskFile>>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchPosition {
    pub position: u64,
    pub header: BatchHeader,
}

impl BatchPosition {
    /// Where the next batch begins.
    pub(crate) const fn end(&self) -> u64 {
        self.position + self.header.total_len() as u64
    }
}

impl SegmentIndexState {
    /// An empty index without timestamps, whose file is at `path`.
    pub(crate) const fn new(path: PathBuf) -> Self {
        Self {
            index: SegmentIndex::new(path),
            since_entry: 0,
            first_timestamp: None,
            max_timestamp: Timestamp::NONE,
            is_timed: true,
            begun: Timestamp::NONE,
            changed: Timestamp::NONE,
            truncations: 0,
            detached: None,
        }
    }

    /// Updates the index and the timestamps for a batch with the maximum timestamp `time`. `base` is the
    /// segment's base offset.
    #[inline]
    pub(crate) fn note(&mut self, base: Offset, located: &BatchPosition, time: Timestamp, interval: u64) {
        let BatchPosition { position, header } = located;
        if *position == 0 || self.since_entry >= interval {
            let relative = header.base_offset.raw().wrapping_sub(base.raw());
            if let Ok(relative) = u32::try_from(relative)
                && let Ok(position) = u32::try_from(*position)
            {
                let max_before = if position == 0 { i64::MIN } else { self.max_timestamp.raw() };
                self.index.push(IndexEntry { relative, position, max_before });
                self.since_entry = 0;
            }
        }

        self.since_entry += header.total_len() as u64;
        self.note_time(time);
    }

    /// Replaces the index and the record timestamps by those that a scan has found.
    fn replace_by(&mut self, fresh: Self) {
        *self = Self { begun: self.begun, changed: self.changed, truncations: self.truncations, ..fresh };
    }

    /// Updates the segment's first and maximum timestamps, without adding an index entry.
    #[inline]
    pub(crate) fn note_time(&mut self, time: Timestamp) {
        if time.raw() >= 0 {
            self.max_timestamp = self.max_timestamp.max(time);
            self.first_timestamp.get_or_insert(time);
        }
    }
}

impl Segment {
    /// The batch that contains `offset`, or else the first batch after that offset, searching up to the file
    /// position `end`. `interval` is `index.interval.bytes`, in case the index has to be rebuilt.
    pub(crate) fn find(&self, offset: Offset, end: u64, interval: u64) -> io::Result<Option<BatchPosition>> {
        let from = self.hint(interval, self.is_upto(offset))?;
        let from = u64::from(from.position);
        let found = self.first_where(from, end, |located| Ok(located.header.last_offset() >= offset))?;

        let was_long_walk =
            found.is_some_and(|found| found.position - from > interval.saturating_add(WALK_BYTES_MAX));
        if was_long_walk && self.index.lock().index.is_sealed() {
            let was_reindexed = self.is_reindexed.swap(true, Ordering::Relaxed);
            if !was_reindexed && let Err(error) = self.blocking(|| self.rebuild(interval, true)) {
                tracing::debug!(%error, path = %self.index_path.display(), "can't rebuild a sparse index");
            }
        }
        Ok(found)
    }

    /// Like [`Segment::find`], but skips batches without a record from `offset` on.
    pub(crate) fn find_records(&self, offset: Offset, interval: u64) -> io::Result<Option<BatchPosition>> {
        let from = self.hint(interval, self.is_upto(offset))?;
        self.first_where(u64::from(from.position), self.len(), |located| {
            let header = &located.header;
            // Skip batches that end before `offset`, and empty batches. The checksum isn't verified here, so
            // a record count of zero is trusted only if the batch is no longer than its header.
            if header.last_offset() < offset || (header.record_count == 0 && header.total_len() == HEADER_LEN)
            {
                return Ok(false);
            }
            if header.base_offset >= offset || !header.is_sparse() {
                return Ok(true);
            }

            let batch = self.batch_at(located)?;
            let Ok(mut records) = batch.timestamps() else { return Ok(true) };
            Ok(!records.all(|record| record.is_ok_and(|(found, _)| found < offset)))
        })
    }

    /// The first batch that ends at or after byte `end`.
    pub(crate) fn find_ending_at(&self, end: u64, interval: u64) -> io::Result<Option<BatchPosition>> {
        let from = self.hint(interval, |entry| u64::from(entry.position) < end)?;
        self.first_where(from.position.into(), self.len(), |located| Ok(located.end() >= end))
    }

    /// The first batch from position `from` on that has both a record with a timestamp at or after `time`,
    /// and a record at or after offset `start`. The two records may differ.
    pub(crate) fn find_time(
        &self,
        time: Timestamp,
        start: Offset,
        from: u64,
        interval: u64,
    ) -> io::Result<Option<BatchPosition>> {
        let by_time = self.hint(interval, is_before(time))?.position;
        let by_offset =
            if start > self.base { self.hint(interval, self.is_upto(start))?.position } else { 0 };
        let from = from.max(by_time.max(by_offset).into());
        self.first_where(from, self.len(), |located| {
            Ok(located.header.last_offset() >= start && self.time_of(located)? >= time)
        })
    }

    /// The maximum timestamp of the records with offsets in `start..upto`, or `NONE`.
    pub(crate) fn greatest_time(&self, start: Offset, upto: Offset, interval: u64) -> io::Result<Timestamp> {
        // An index entry's `max_before` is the maximum timestamp of all earlier batches in the segment. If
        // none of those is below `start`, use that value and scan only from the entry near `upto`. Otherwise
        // scan from `start`.
        let (from, mut greatest) = if start <= self.base {
            let from = self.hint(interval, self.is_upto(upto))?;
            (from, Timestamp::new(from.max_before))
        } else {
            (self.hint(interval, self.is_upto(start))?, Timestamp::NONE)
        };

        self.first_where(from.position.into(), self.len(), |located| {
            let header = &located.header;
            if header.last_offset() < start || header.base_offset >= upto {
                return Ok(header.base_offset >= upto);
            }
            if header.base_offset >= start && header.next_offset() <= upto {
                greatest = greatest.max(self.time_of(located)?);
                return Ok(false);
            }

            // The batch is only partly in the range, and its maximum timestamp may belong to a record
            // outside. So read the records.
            let batch = self.batch_at(located)?;
            for record in batch.timestamps().map_err(corrupt)? {
                let (offset, timestamp) = record.map_err(corrupt)?;
                if offset >= start && offset < upto {
                    greatest = greatest.max(timestamp);
                }
            }
            Ok(header.next_offset() >= upto)
        })?;
        Ok(greatest.max(Timestamp::NONE))
    }

    /// Whether an index entry's batch begins at `offset` or before it.
    fn is_upto(&self, offset: Offset) -> impl Fn(&IndexEntry) -> bool + use<> {
        let relative = (offset.raw() - self.base.raw()).clamp(0, i64::from(u32::MAX));
        move |entry| i64::from(entry.relative) <= relative
    }

    fn first_where(
        &self,
        from: u64,
        end: u64,
        mut is_match: impl FnMut(&BatchPosition) -> io::Result<bool>,
    ) -> io::Result<Option<BatchPosition>> {
        let mut found = Ok(None);
        let stopped = self.walk(from, end, &mut |located| {
            found = is_match(&located).map(|is_match| is_match.then_some(located));
            matches!(found, Ok(None))
        })?;
        let found = found?;

        // A segment consists of whole batches, so stopping early means corruption, unless the segment was
        // truncated meanwhile.
        if found.is_none() && stopped < end && end <= self.len() {
            return Err(corrupt("a batch reaches beyond its segment"));
        }
        Ok(found)
    }

    /// Whether the segment's offsets end at `end`: either its last batch ends there, or a known corrupt range
    /// (hole) reaches both the end of the file and that offset.
    pub(crate) fn ends_at(&self, end: Offset, interval: u64) -> io::Result<bool> {
        let len = self.len();
        if self.holes().last().is_some_and(|hole| hole.bytes.end == len && hole.offsets.end == end) {
            return Ok(true);
        }
        let last = self.find_ending_at(len, interval)?;
        Ok(self.follows(last.map_or(self.base, |last| last.header.next_offset()), end))
    }

    /// The index entry from which a lookup starts to scan. An index that is unreadable, or points at the
    /// wrong batch, is rebuilt.
    fn hint(&self, interval: u64, before: impl Fn(&IndexEntry) -> bool) -> io::Result<IndexEntry> {
        let lookup = || {
            let found = self.search_index(&before)?;
            let Some(entry) = found.filter(|entry| entry.position > 0) else {
                return Ok(found.unwrap_or_default());
            };

            let mut head = [0; HEADER_LEN];
            let read = self.read_exact_at(self.file()?.as_ref(), &mut head, entry.position.into());
            // Check that the index entry points at the batch that it names. After a crash, an index file from
            // before a truncation can reappear, and point into the middle of a batch.
            let is_named = |header: BatchHeader| header.base_offset == self.base.plus(entry.relative.into());
            // If the segment itself can't be read, don't blame the index: keep the entry, and the caller's
            // scan of the segment reports the error.
            let fits = read.is_err() || BatchHeader::decode(&head).is_ok_and(is_named);
            if fits { Ok(entry) } else { Err(corrupt("it points at another batch")) }
        };

        lookup().or_else(|error: io::Error| {
            let path = self.index_path.display();
            // A crash can come between the roll of a segment and the writing of its index.
            if error.kind() == io::ErrorKind::NotFound {
                tracing::info!(%path, "a segment has no index; building it");
            } else {
                tracing::warn!(%error, %path, "an index is corrupt or unreadable; rebuilding it from its segment");
            }

            match self.blocking(|| self.rebuild(interval, true)) {
                Ok(()) => lookup(),
                // The segment is corrupt, so no index can be built. Let the lookup scan from the segment's
                // start, which still finds the batches before the corruption.
                Err(error) if is_corruption(&error) => Ok(IndexEntry::default()),
                Err(error) => Err(error),
            }
        })
    }

    /// The last index entry for which `before` is true, as [`SegmentIndex::last_where`]. Searches the cached
    /// pages first, and goes through `blocking` only if the search has to wait for the disk.
    fn search_index(&self, before: impl Fn(&IndexEntry) -> bool) -> io::Result<Option<IndexEntry>> {
        let cached = self.index.lock().index.last_where_if_cached(self.disk(), &before);
        cached.or_else(|NotCached| {
            self.blocking(|| {
                // Appends need the index lock, so avoid waiting for the disk under that lock: first search a
                // copy of the index without the lock, only to load the file's pages into the page cache. That
                // result is discarded, because the index file may be replaced meanwhile.
                let stored = self.index.lock().index.stored_if_active();
                if let Some(mut stored) = stored {
                    let _ = stored.last_where(self.disk(), self.len(), &before);
                }
                self.index.lock().index.last_where(self.disk(), self.len(), &before)
            })
        })
    }

    /// Visits the headers of the whole batches in `from..end` until `visit` returns false, and returns the
    /// position where the walk stopped. Known corrupt ranges (holes) are skipped. A header that is invalid,
    /// or doesn't continue the offsets, fails with `InvalidData`.
    pub(crate) fn walk(
        &self,
        from: u64,
        end: u64,
        visit: &mut dyn FnMut(BatchPosition) -> bool,
    ) -> io::Result<u64> {
        let file = self.file()?;
        let mut buffer = Vec::new();
        let mut step = HEADER_LEN;
        let mut at = from;
        let mut start = from;
        let mut buffered = 0usize;
        let mut holes = self.holes().into_iter().skip_while(|hole| hole.bytes.start < from).peekable();
        let mut expected = (from == 0).then_some(self.base);

        loop {
            while let Some(hole) = holes.next_if(|hole| hole.bytes.start == at) {
                at = hole.bytes.end.min(end);
                expected = Some(hole.offsets.end);
            }
            if at + HEADER_LEN as u64 > end {
                break;
            }

            let within = (at - start) as usize;
            if at < start || within + HEADER_LEN > buffered {
                start = at;
                let needed = step.min((end - at) as usize);
                buffer.resize(needed, 0);
                buffered = if file.read_if_cached(&mut buffer, start) == Some(true) { needed } else { 0 };
                while buffered < needed {
                    match self.blocking(|| file.read_at(&mut buffer[buffered..], start + buffered as u64)) {
                        Ok(0) => break,
                        Ok(read) => buffered += read,
                        Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                        // The read has failed partway, but at least one header is in the buffer. Continue
                        // with those bytes, because the batch that the caller wants may lie before the
                        // unreadable range.
                        Err(_) if buffered >= HEADER_LEN => break,
                        Err(error) => return Err(error),
                    }
                }
                if buffered < HEADER_LEN {
                    break;
                }
                continue;
            }

            let header = BatchHeader::decode(&buffer[within..buffered]).map_err(corrupt)?;
            if expected.is_some_and(|expected| !self.follows(expected, header.base_offset)) {
                return Err(corrupt("a batch doesn't continue the offsets"));
            }
            expected = Some(header.next_offset());

            let located = BatchPosition { position: at, header };
            if located.end() > end || !visit(located) {
                break;
            }
            at = located.end();
            let among_small = if buffered > HEADER_LEN { WALK_BYTES } else { WALK_BYTES_MIN };
            step = if header.total_len() < WALK_BYTES { among_small } else { HEADER_LEN };
        }
        Ok(at)
    }

    /// Reads a whole batch, and verifies its checksum.
    pub(crate) fn batch_at(&self, located: &BatchPosition) -> io::Result<Batch> {
        let mut bytes = vec![0; located.header.total_len()];
        self.read_exact_at(self.file()?.as_ref(), &mut bytes, located.position)?;
        let batch = Batch::from_bytes(&bytes.into()).map_err(corrupt)?;
        batch.check_crc().map_err(corrupt)?;
        Ok(batch)
    }

    /// The maximum timestamp of a batch's records. The records are read only if the header lacks that
    /// timestamp.
    fn time_of(&self, located: &BatchPosition) -> io::Result<Timestamp> {
        if located.header.has_max_timestamp() || located.header.record_count == 0 {
            return Ok(located.header.max_timestamp);
        }
        // A batch whose records can't be decoded counts as having no timestamp.
        Ok(self.batch_at(located)?.greatest_time().unwrap_or(Timestamp::NONE))
    }

    /// Rebuilds the index and the times of an active segment from its batches.
    pub(crate) fn rebuild_index(&self, interval: u64) -> io::Result<()> {
        self.rebuild(interval, false)
    }

    /// Rebuilds the index while appends continue. With `stays_sealed`, an index that was sealed is sealed
    /// again afterwards.
    pub(crate) fn rebuild(&self, interval: u64, stays_sealed: bool) -> io::Result<()> {
        let truncations = self.index.lock().truncations;
        let mut fresh = SegmentIndexState::new(self.index_path.clone());
        let walked = self.index_from(0, &mut fresh, interval)?;

        // The scan above ran without the index lock. Now take the lock, and index the batches that were
        // appended meanwhile, or start over if the segment was truncated.
        let mut known = self.index.lock();
        if known.detached.is_some() {
            return Ok(());
        }
        if known.truncations == truncations {
            self.index_from(walked, &mut fresh, interval)?;
        } else {
            fresh = SegmentIndexState::new(self.index_path.clone());
            self.index_from(0, &mut fresh, interval)?;
        }

        if self.disk().exists(&self.index_path)? {
            remove_metadata(self.disk(), &self.index_path)?;
        }
        let seals = stays_sealed && known.index.is_sealed();
        known.replace_by(fresh);
        if seals && let Err(error) = known.index.seal(self.disk(), self.len()) {
            tracing::warn!(%error, path = %self.index_path.display(), "can't write an index; keeping it in memory");
        }
        Ok(())
    }

    fn index_from(&self, from: u64, fresh: &mut SegmentIndexState, interval: u64) -> io::Result<u64> {
        let mut failed = Ok(());
        let walked = self.walk(from, self.len(), &mut |located| {
            match self.time_of(&located) {
                Ok(time) => fresh.note(self.base, &located, time, interval),
                Err(error) => failed = Err(error),
            }
            failed.is_ok()
        })?;
        failed.map(|()| walked)
    }

    /// Finds the record timestamps of a segment for which an older version read only the batch headers. If
    /// the scan fails, the records count as being as old as the file.
    pub(crate) fn learn_times(&self, interval: u64) {
        if self.index.lock().is_timed {
            return;
        }

        if let Err(error) = self.rebuild(interval, true) {
            tracing::warn!(%error, path = %self.path().display(), "can't read a segment's timestamps; using the file's modification time");
            let mut known = self.index.lock();
            let changed = known.changed;
            known.note_time(changed);
            known.is_timed = true;
        }
    }

    /// Sets the append times to `now` if the segment has bytes but no such times, because recovery has
    /// recreated its missing file. Otherwise retention would treat the segment as expired, and move the log
    /// start past its lost records, which would then be deleted when their directory is back.
    pub(crate) fn date_if_recreated(&self, now: Timestamp) {
        let mut known = self.index.lock();
        if known.changed == Timestamp::NONE && self.len() > 0 {
            known.begun = now;
            known.changed = now;
        }
    }

    /// Restores the maximum timestamp from `before` after a rebuild of the index, if the segment has corrupt
    /// ranges (holes), which the rebuild skips. Those ranges may hold the segment's newest records, which
    /// retention must not delete early. The old timestamp may come from a corrupt header, so it is capped at
    /// the time of the last append.
    pub(crate) fn keep_time_of_holes(&self, before: &SegmentSummary) {
        if !self.holes().is_empty()
            && let Some(newest) = before.max_timestamp
        {
            self.index.lock().note_time(newest.min(before.changed));
        }
    }

    /// Loads the index file of an active segment, or rebuilds it.
    pub(crate) fn reopen_index(&self, interval: u64) -> io::Result<()> {
        if self.lacked_index_file {
            let mut fresh = SegmentIndexState::new(self.index_path.clone());
            self.index_from(0, &mut fresh, interval)?;
            self.index.lock().replace_by(fresh);
            return Ok(());
        }

        let loaded = SegmentIndex::load(self.disk(), &self.index_path, self.len());
        let Some(index) = loaded.filter(|index| index.count() > 0) else {
            return self.rebuild_index(interval);
        };
        let Ok(last) = index.last(self.disk()) else { return self.rebuild_index(interval) };
        let last = last.unwrap_or_default();

        // The index file is not trusted: its last entry must point at the batch that the entry names.
        let mut fits = false;
        let mut unindexed = Vec::new();
        let mut failed = Ok(());
        let walked = self.walk(u64::from(last.position), self.len(), &mut |located| {
            if located.position == u64::from(last.position) {
                fits = located.header.base_offset == self.base.plus(last.relative.into());
            }
            match self.time_of(&located) {
                Ok(time) => unindexed.push((located, time)),
                Err(error) => failed = Err(error),
            }
            failed.is_ok() && fits
        });

        match walked.and(failed) {
            Ok(()) => {}
            // An invalid header means that the index entry points into the middle of a batch, as in an index
            // file from before a truncation. The index is then rebuilt.
            Err(error) if error.kind() == io::ErrorKind::InvalidData => fits = false,
            Err(error) => return Err(error),
        }
        if !fits {
            return self.rebuild_index(interval);
        }

        let mut known = self.index.lock();
        known.index = index;
        known.since_entry = interval;

        // Each new index entry stores `max_timestamp` as the maximum of the batches before it. But recovery
        // has already set `max_timestamp` for the whole segment. So lower it to the last stored entry's value
        // while indexing, and restore it afterwards.
        let noted = known.max_timestamp;
        known.max_timestamp = Timestamp::new(last.max_before).max(Timestamp::NONE);
        let mut unindexed = unindexed.into_iter();
        if let Some((_, time)) = unindexed.next() {
            // The first batch in `unindexed` is the one that the last stored index entry points at. It needs
            // no new entry, so only its timestamp is noted.
            known.note_time(time);
        }
        for (located, time) in unindexed {
            known.note(self.base, &located, time, interval);
        }
        known.max_timestamp = known.max_timestamp.max(noted);
        Ok(())
    }
}

fn corrupt(why: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

/// Whether an error means that bytes in the file are corrupt or unreadable.
pub(crate) fn is_corruption(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::InvalidData || loggos_storage::disk::is_unreadable(error)
}
