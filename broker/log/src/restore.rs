//! The recovery of one log: its state from the checkpoint, the replay of its batches and changes, and the
//! intact part of the tail after them (rules 6 and 7 of docs/decisions/0006). Corruption becomes holes, and
//! never shortens the log (docs/decisions/0028).

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use loggos_protocol::batch::{Batch, BatchHeader};
use loggos_protocol::ids::{Offset, Timestamp};
use loggos_storage::disk::{DirEntry, is_full};
use loggos_storage::journal::Lsn;

use crate::commit::Commit;
use crate::compaction::Progress;
use crate::entry::Change;
use crate::epochs::Epochs;
use crate::integrity::{Integrity, log_holes};
use crate::open_files::OpenFiles;
use crate::producer_store;
use crate::producers::{FileId, Producers};
use crate::segment::{Hole, INDEX_SUFFIX, LOG_SUFFIX, Scanner, Segment, file_name, is_corruption};
use crate::{Log, LogError, LogId, TopicConfig, aside, swap};

const UNLIMITED: Offset = Offset::new(i64::MAX);
/// What all logs have until the metadata is read.
static CONFIG: LazyLock<Arc<TopicConfig>> = LazyLock::new(Arc::default);

pub(super) struct Recovering {
    pub(super) id: LogId,
    pub(super) dir: PathBuf,
    pub(super) segments: Vec<Arc<Segment>>,
    pub(super) start: Offset,
    /// The end of what is known to be flushed.
    pub(super) end: Offset,
    /// Journal entries before this position are applied already.
    pub(super) since: Lsn,
    pub(super) compaction: Progress,
    /// The segment and position of `end`.
    pub(super) location: (Offset, u64),
    pub(super) epochs: Epochs,
    pub(super) producers: Producers,
    /// The producer state lacks the batches before it.
    pub(super) producers_from: Offset,
    pub(super) producer_snapshot: Option<FileId>,
    /// Bytes that the checkpoint or a reference promises and the segments lack: lost, unless the journal
    /// shows their removal.
    pub(super) missing: Vec<Missing>,
    /// The base offset of each closed segment in the checkpoint, with its length if that is recorded.
    pub(super) closed: BTreeMap<Offset, Option<u64>>,
    pub(super) integrity: Integrity,
    /// Whether a journal entry didn't fit the log, so that the later ones are of no use.
    pub(super) has_diverged: bool,
    /// Whether all of its files are scanned, as no checkpoint describes it.
    pub(super) is_adopted: bool,
    pub(super) failure: Option<LogError>,
    /// Whether a failure kept some of its journal entries from being replayed.
    pub(super) is_incomplete: bool,
    /// Whether it has taken batches from its segments that the journal lacks.
    pub(super) has_scanned: bool,
    /// Its journal entries that are read and not replayed yet.
    pub(super) pending: Vec<Change>,
}

pub(super) struct Missing {
    pub(super) segment: Offset,
    /// The first missing byte.
    pub(super) from: u64,
    /// The offset that the promise reaches to.
    pub(super) upto: Offset,
}

/// The segments in a replica's directory, by base offset.
pub(super) fn open_segments(files: &Arc<OpenFiles>, dir: &Path) -> io::Result<Vec<Arc<Segment>>> {
    Ok(segments_among(files, dir, &swap::recover(files.disk().as_ref(), dir)?))
}

pub(super) fn segments_among(files: &Arc<OpenFiles>, dir: &Path, entries: &[DirEntry]) -> Vec<Arc<Segment>> {
    let mut segments = Vec::new();
    for entry in entries.iter().filter(|entry| !entry.is_dir) {
        let Some(base) = swap::base_of(&entry.name, LOG_SUFFIX) else { continue };
        let mut segment = Segment::open(files, dir, base, entry);
        let index = file_name(base, INDEX_SUFFIX);
        segment.lacked_index_file = entries.binary_search_by(|entry| entry.name.cmp(&index)).is_err();
        segments.push(Arc::new(segment));
    }
    segments.sort_by_key(|segment| segment.base);
    segments
}

impl Recovering {
    /// A log of which only the segments are known, and nothing in them yet.
    pub(super) fn new(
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
            compaction: Progress::default(),
            location: (start, 0),
            epochs: Epochs::default(),
            producers: Producers::default(),
            producers_from: start,
            producer_snapshot: None,
            missing: Vec::new(),
            closed: BTreeMap::new(),
            integrity: Integrity::default(),
            has_diverged: false,
            is_adopted: false,
            failure: None,
            is_incomplete: false,
            has_scanned: false,
            pending: Vec::new(),
        }
    }

    /// Whether the segments can hold acknowledged batches that neither the checkpoint nor the journal knows.
    const fn is_suspect(&self) -> bool {
        self.integrity.certain_end.is_some()
    }

    /// Notes that journal entries of this log may be lost here.
    pub(super) fn suspect(&mut self) {
        self.integrity.suspect_from(if self.is_adopted { self.start } else { self.end });
    }

    /// Recovers the contiguous batches of a log that no checkpoint describes. Later scans continue after
    /// corruption.
    pub(super) fn adopt(&mut self, now: Timestamp) -> Result<(), LogError> {
        self.is_adopted = true;
        self.scan(None, now)?;
        self.integrity.is_start_unknown = true;
        self.integrity.suspect_from(UNLIMITED);
        Ok(())
    }

    fn failed(&self, what: &'static str) -> impl Fn(io::Error) -> LogError + use<> {
        let dir = self.dir.clone();
        move |error| LogError::io(what, &dir, error)
    }

    /// Rewrites a batch at its position. A batch that the log has already is skipped.
    pub(super) fn append(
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
            self.write(files, location.0, location.1, bytes)?;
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
        if location < self.location { Ok(()) } else { self.write(files, location.0, location.1, bytes) }
    }

    /// Recovers a batch that its segment has. Like checkpointed data, it is checked at its first read.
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
            self.missing.push(Missing {
                segment: location.0,
                from: file_len.max(location.1),
                upto: self.end,
            });
        }
        Ok(())
    }

    /// Whether a journalled batch continues the log; false if the log has it already.
    fn is_next(
        &mut self,
        header: &BatchHeader,
        location: (Offset, u64),
        now: Timestamp,
    ) -> Result<bool, LogError> {
        if header.next_offset() <= self.end {
            return Ok(false);
        }
        // A corrupt journal has gaps, as has one of format 1. Their batches are looked for in the segments.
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

    fn diverge(&mut self) {
        self.suspect();
        self.has_diverged = true;
    }

    /// Leaves a hole from the end up to `offset`.
    fn skip_to(&mut self, offset: Offset) {
        self.integrity.reported.extend([self.location.0, self.end]);
        self.integrity.is_producer_state_partial = true;
        self.end = offset;
    }

    fn segment(&self, base: Offset) -> Option<&Arc<Segment>> {
        self.segments.binary_search_by_key(&base, |segment| segment.base).ok().map(|at| &self.segments[at])
    }

    fn write(
        &mut self,
        files: &Arc<OpenFiles>,
        base: Offset,
        position: u64,
        bytes: &[u8],
    ) -> Result<(), LogError> {
        let at = self.segments.partition_point(|segment| segment.base < base);
        if self.segment(base).is_none() {
            let made = Segment::create(files, &self.dir, base).map_err(self.failed("make a segment in"))?;
            self.segments.insert(at, Arc::new(made));
        }
        self.segments[at].restore(position, bytes).map_err(self.failed("restore"))
    }

    /// Records a batch at `location`, whose maximum timestamp is `time`.
    fn note(&mut self, batch: &Batch, location: (Offset, u64), time: Timestamp, now: Timestamp) {
        let header = &batch.header;
        // Of a segment that the checkpoint doesn't know, or that has grown since.
        if let Some(segment) = self.segment(location.0) {
            segment.index.lock().note_time(time);
        }
        if header.base_offset > self.end {
            self.skip_to(header.base_offset);
        }
        // Which epoch the offsets in a hole had is known only if it is the same on both sides.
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

    pub(super) fn truncate(
        &mut self,
        end: Offset,
        location: (Offset, u64),
        now: Timestamp,
    ) -> Result<(), LogError> {
        let failed = self.failed("truncate");
        if let Some(active) = self.remove_after(location.0).map_err(&failed)? {
            // Even if it is short enough: a killed process leaves its truncation in the page cache, so the
            // next checkpoint has to sync it again.
            active.truncate(active.len().min(location.1)).map_err(&failed)?;
        }
        // A log that never flushes has no entries for the batches before the truncation, and may have lost
        // them.
        self.scan(Some(end), now)?;
        if self.end < end {
            return Ok(());
        }
        self.compaction.truncate(end, self.start);
        // The missing bytes were truncated since: that may have reached the disk before the crash.
        self.missing.retain(|missing| (missing.segment, missing.from) < location);
        self.missing.iter_mut().for_each(|missing| missing.upto = missing.upto.min(end));
        self.closed.retain(|base, _| *base < location.0);
        self.start = self.start.min(end);
        self.epochs.truncate(end);
        self.producers.truncate(end);
        (self.end, self.location) = (end, location);
        Ok(())
    }

    pub(super) fn start_at(&mut self, offset: Offset, now: Timestamp) -> Result<(), LogError> {
        let failed = self.failed("remove a segment of");
        self.start = self.start.max(offset);
        let removed = self.segments.windows(2).take_while(|pair| pair[1].base <= offset).count();
        for segment in self.segments.drain(..removed) {
            segment.remove().map_err(&failed)?;
        }
        // A log that never flushes has no entries for the batches around its new start.
        let first = self.segments.first().map(|first| first.base);
        if let Some(base) = first.filter(|base| self.end < *base && *base <= offset) {
            self.begin_at(base);
        }
        self.scan(Some(offset), now)?;
        let has_unread = self.segments.last().is_some_and(|last| (last.base, last.len()) > self.location);
        if offset > self.end && self.is_suspect() && has_unread {
            self.skip_to(offset);
        } else if offset > self.end {
            for segment in self.segments.drain(..) {
                segment.remove().map_err(&failed)?;
            }
            self.begin_at(offset);
        }
        self.epochs.start_from(offset);
        Ok(())
    }

    /// Discards the state from before the segment with this base offset.
    fn begin_at(&mut self, base: Offset) {
        (self.end, self.location, self.producers_from) = (base, (base, 0), base);
        (self.epochs, self.producers) = (Epochs::default(), Producers::default());
    }

    /// Recovers the intact batches after the known end, until `upto`. Anything else ends the scan as a torn
    /// tail, unless the log is suspect.
    fn scan(&mut self, upto: Option<Offset>, now: Timestamp) -> Result<(), LogError> {
        let (failed, upto) = (self.failed("scan"), upto.unwrap_or(UNLIMITED));
        while self.end < upto {
            let base = self.location.0;
            let next = self.segments.iter().map(|next| next.base).find(|next| *next > base);
            if let Some(segment) = self.segment(base).cloned() {
                let mut scanner = Scanner::new(&segment, segment.len());
                while self.end < upto {
                    if self.is_adopted && Some(self.end) == next && segment.may_end_at(self.location.1) {
                        // The rest of the file is Kafka's.
                        segment.end_at(self.location.1);
                        break;
                    }
                    let found = if self.is_suspect() {
                        scanner.next_intact(self.location.1, self.end..next.unwrap_or(UNLIMITED))
                    } else {
                        let here = scanner.batch_at(self.location.1);
                        here.map(|here| here.filter(|batch| batch.header.base_offset == self.end))
                            .map(|here| here.map(|batch| (self.location.1, batch)))
                    };
                    let found = found.map_err(&failed)?.filter(|(_, batch)| batch.header.base_offset < upto);
                    let Some((position, batch)) = found else { break };
                    if position > self.location.1 {
                        self.integrity.reported.insert(base);
                    }
                    self.has_scanned = true;
                    if !self.is_adopted {
                        // It may be in the page cache alone, and no sync would write it.
                        segment.restore(position, &batch.to_bytes()).map_err(&failed)?;
                    }
                    self.note(
                        &batch,
                        (base, position),
                        batch.greatest_time().unwrap_or(Timestamp::NONE),
                        now,
                    );
                }
                if self.end >= upto || (self.location.1 < segment.len() && !self.is_suspect()) {
                    break;
                }
            }
            // A segment's name shows that the offsets before it were assigned.
            match next
                .filter(|next| *next == self.end || (self.is_suspect() && (self.end..=upto).contains(next)))
            {
                Some(next) if next > self.end => self.skip_to(next),
                Some(_) => {}
                None => break,
            }
            self.location = (self.end, 0);
        }
        Ok(())
    }

    /// Ends the replay: keeps what is intact after the flushed end, truncates the rest, and finds the holes.
    /// Returns whether a file or the producer state has changed.
    pub(super) fn finish(&mut self, files: &Arc<OpenFiles>, now: Timestamp) -> Result<bool, LogError> {
        assert!(self.pending.is_empty(), "the journal is replayed before the tail is scanned");
        assert!(self.failure.is_none(), "a log whose replay failed is not served");
        let (failed, start) = (self.failed("recover"), self.start);
        // Deleted segments may reappear, because their removal isn't synced.
        let removed = self.segments.windows(2).take_while(|pair| pair[1].base <= start).count();
        for segment in self.segments.drain(..removed) {
            segment.remove().map_err(&failed)?;
        }
        self.scan(None, now)?;
        if self.is_suspect() {
            self.keep_corrupt_tail(now)?;
        }
        let mut has_changed =
            self.segments.last().is_some_and(|last| (last.base, last.len()) > self.location);
        let (base, len) = self.location;
        if let Some(active) = self.remove_after(base).map_err(&failed)?.filter(|active| active.len() > len) {
            active.truncate(len).map_err(&failed)?;
        }
        has_changed |= self.roll_if_emptied(files).map_err(&failed)?;
        self.segments.iter().for_each(|segment| segment.allow_gaps_before(start));
        has_changed |= self.replace_lost_files(files)?;
        self.compare_with_checkpoint().map_err(&failed)?;
        let interval = CONFIG.index_interval_bytes;
        if let Some(active) = self.segments.last() {
            match active.reopen_index(interval) {
                Err(error) if is_corruption(&error) => drop(self.integrity.reported.insert(active.base)),
                reopened => reopened.map_err(&failed)?,
            }
        }
        self.survey(interval).map_err(&failed)?;
        if self.producers.needs_rebuild() {
            let mut corrupt = Vec::new();
            self.producers = producer_store::rebuild(&self.segments, start, now, &mut corrupt)?;
            self.producers_from = start;
            self.integrity.is_producer_state_partial = !corrupt.is_empty();
            self.integrity.reported.extend(corrupt);
            self.survey(interval).map_err(&failed)?;
            has_changed = true;
        }
        if start < self.end && self.end < self.compaction.cleaned_before {
            // The crash came between a truncation and the emptying that it needs.
            self.integrity.suspect_from(start);
        }
        assert!(start <= self.end, "{}: the log start is after the recovered end", self.id);
        Ok(has_changed)
    }

    /// Replaces the segments of a log without records by an empty one; whether it did. A crash can lose the
    /// roll before retention's last deletion, and the replay then recreates only a part of that segment.
    fn roll_if_emptied(&mut self, files: &Arc<OpenFiles>) -> io::Result<bool> {
        if self.start < self.end || self.segments.last().is_none_or(|last| last.base >= self.start) {
            return Ok(false);
        }
        // Its name records the end offset once more, but a full disk must not keep the log from being served.
        let empty = match Segment::create(files, &self.dir, self.start) {
            Err(error) if is_full(&error) => Vec::new(),
            created => vec![Arc::new(created?)],
        };
        self.location = (self.start, 0);
        for segment in std::mem::replace(&mut self.segments, empty) {
            self.integrity.with_holes.remove(&segment.base);
            segment.remove()?;
        }
        Ok(true)
    }

    /// Keeps the offsets of the corrupt batches at the end, as far as their headers show them, and puts the
    /// rest aside.
    fn keep_corrupt_tail(&mut self, now: Timestamp) -> Result<(), LogError> {
        assert!(self.is_suspect(), "the torn tail of a sound log is truncated");
        if let Some(segment) = self.segment(self.location.0).cloned() {
            let mut scanner = Scanner::new(&segment, segment.len());
            while let Some(header) = scanner.header_at(self.location.1).map_err(self.failed("scan"))?
                && header.base_offset == self.end
                && (0..header.batch_length).contains(&header.last_offset_delta)
                && self.location.1 + header.total_len() as u64 <= segment.len()
            {
                self.skip_to(header.next_offset());
                self.location.1 += header.total_len() as u64;
            }
        }
        for segment in self.segments.iter().filter(|segment| segment.base >= self.location.0) {
            let (first, position) =
                if segment.base == self.location.0 { (self.end, self.location.1) } else { (segment.base, 0) };
            let rest = Hole { offsets: first..first, bytes: position..segment.len() };
            aside::keep_hole(&self.dir, segment, &rest, now)?;
        }
        Ok(())
    }

    /// Recreates a lost first segment, and a lost active one at its promised length; whether it did.
    fn replace_lost_files(&mut self, files: &Arc<OpenFiles>) -> Result<bool, LogError> {
        let (start, (active, len)) = (self.start, self.location);
        let lost = self.missing.iter().filter(|missing| missing.upto > start);
        self.integrity.reported.extend(lost.map(|missing| missing.segment.max(start)));
        let before = (self.segments.len(), self.segments.last().map(|last| last.len()));
        match self.segment(active).map(|segment| segment.len()) {
            Some(file_len) if file_len >= len => {}
            None if start == self.end => {}
            // Zeros keep the positions of later batches what the journal says.
            _ if len > 0 => self.write(files, active, len - 1, &[0])?,
            _ => self.write(files, active, 0, &[])?,
        }
        if start < self.end && self.segments.first().is_some_and(|first| first.base > start) {
            self.write(files, start, 0, &[])?;
            self.integrity.reported.insert(start);
        }
        let has_changed = before != (self.segments.len(), self.segments.last().map(|last| last.len()));
        if has_changed {
            self.integrity.reported.insert(active);
        }
        Ok(has_changed)
    }

    /// Reports the closed segments that are shorter than in the checkpoint, or lack their successor.
    /// Compaction changes both.
    fn compare_with_checkpoint(&mut self) -> io::Result<()> {
        for pair in self.segments.windows(2) {
            let mut listed = self.closed.range(pair[0].base..pair[1].base);
            let Some((base, len)) = listed.next() else { continue };
            let (file_len, interval) = (pair[0].len(), CONFIG.index_interval_bytes);
            let len = len.unwrap_or(file_len);
            if *base == pair[0].base && listed.next().is_none() && len <= file_len {
                if len == file_len {
                    continue;
                }
                // Kafka appends to an imported segment when it starts again.
                pair[0].end_at(len);
                if pair[0].ends_at(pair[1].base, interval).unwrap_or(false) {
                    continue;
                }
                pair[0].end_at(file_len);
                // The lookup may have indexed the shorter file. The next one reports what fails here.
                let _ = pair[0].rebuild(interval, true);
            }
            match pair[0].ends_at(pair[1].base, interval) {
                Ok(true) => {}
                Err(error) if !is_corruption(&error) => return Err(error),
                _ => drop(self.integrity.reported.insert(pair[0].base)),
            }
        }
        Ok(())
    }

    /// Finds the holes of the reported segments, and of those that had some before.
    fn survey(&mut self, interval: u64) -> io::Result<()> {
        let reported = std::mem::take(&mut self.integrity.reported);
        for (at, segment) in self.segments.iter().enumerate() {
            let next = self.segments.get(at + 1).map(|next| next.base);
            let had_holes = self.integrity.with_holes.remove(&segment.base);
            if !had_holes && reported.range(segment.base..next.unwrap_or(UNLIMITED)).next().is_none() {
                continue;
            }
            let holes = segment
                .find_holes(segment.len(), next.unwrap_or(self.end), |header| self.epochs.admits(header))?;
            if holes != segment.holes() {
                log_holes(&self.id, segment, &holes);
            }
            self.integrity.with_holes.extend((!holes.is_empty()).then_some(segment.base));
            *segment.holes.lock() = holes;
            segment.rebuild(interval, next.is_some())?;
        }
        Ok(())
    }

    /// Removes the segments after the one with this base offset, and returns that one.
    fn remove_after(&mut self, base: Offset) -> io::Result<Option<&Arc<Segment>>> {
        while let Some(removed) = self.segments.pop_if(|segment| segment.base > base) {
            removed.remove()?;
        }
        Ok(self.segment(base))
    }

    pub(super) fn into_log(self, files: &Arc<OpenFiles>, commit: &Arc<Commit>) -> Arc<Log> {
        debug_assert!(self.segments.is_sorted_by(|a, b| a.base < b.base), "recovery orders the segments");
        assert!(!self.producers.needs_rebuild(), "recovery completes the producer state");
        assert!(self.integrity.reported.is_empty(), "recovery surveys every reported segment");
        assert!(!self.has_diverged || self.is_suspect(), "a log that skipped journal entries is suspect");
        let log =
            Log::assemble(self.id, self.dir, Arc::clone(files), Arc::clone(commit), Arc::clone(&CONFIG));
        *log.integrity.lock() = self.integrity;
        log.integrity.request_repair();
        log.segments.restore(self.segments);
        log.producers.restore(self.producers, self.producers_from, self.producer_snapshot);
        log.compaction.restore(self.compaction);
        log.core.reset(self.start..self.end);
        {
            let mut writer = log.writer.lock();
            writer.epochs = self.epochs;
            writer.changes += 1;
        }
        log
    }
}
