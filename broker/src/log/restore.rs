//! One log on its way through a start: what the checkpoint says of it, batches put back where they were, changes done
//! again, and the tail behind them kept as far as it is whole (rules 6 and 7 of docs/decisions/0006).
//!
//! Called by `recovery` alone.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use loggos_protocol::batch::{self, Batch, BatchHeader, HEADER_LEN};
use loggos_protocol::ids::{Offset, Timestamp};
use loggos_storage::journal::Lsn;

use super::commit::Commit;
use super::compaction::Progress;
use super::epochs::Epochs;
use super::open_files::OpenFiles;
use super::producer_files::ProducerFiles;
use super::producers::{FileId, Producers};
use super::reader::walked;
use super::segment::is_damage;
use super::segment::{LOG_SUFFIX, Segment, file_name};
use super::{Log, LogConfig, LogError, LogId, swap};

/// A larger batch is not believed while a tail is scanned.
const BATCH_BYTES_MAX: u64 = 1 << 30;

/// One log being recovered.
pub(super) struct Recovering {
    pub(super) id: LogId,
    pub(super) dir: PathBuf,
    pub(super) segments: Vec<Arc<Segment>>,
    pub(super) start: Offset,
    /// The end of what is known to be flushed, and its place.
    pub(super) end: Offset,
    /// Journal entries before this position are applied already.
    pub(super) since: Lsn,
    pub(super) compaction: Progress,
    pub(super) place: (Offset, u64),
    pub(super) epochs: Epochs,
    pub(super) producers: Producers,
    pub(super) producer_snapshot: Option<FileId>,
    /// Bytes that the checkpoint or a reference promises and the segments lack: lost, unless the journal says that they went.
    pub(super) missing: Vec<Missing>,
    /// Whether all of its files are scanned, as no checkpoint describes it.
    pub(super) is_adopted: bool,
    pub(super) failure: Option<LogError>,
    /// Whether the journal holds more of it than could be done since.
    pub(super) is_behind: bool,
}

pub(super) struct Missing {
    pub(super) segment: Offset,
    /// The first missing byte.
    pub(super) from: u64,
    /// The offset that the promise reaches to.
    pub(super) upto: Offset,
}

/// The segments in a replica's folder, rising.
pub(super) fn open_segments(files: &Arc<OpenFiles>, dir: &Path) -> io::Result<Vec<Arc<Segment>>> {
    let entries = swap::recover(files.disk().as_ref(), dir)?;
    let mut segments = Vec::new();
    for entry in entries.iter().filter(|entry| !entry.is_dir) {
        let base = entry.name.strip_suffix(LOG_SUFFIX).and_then(|base| base.parse().ok());
        let Some(base) = base.map(Offset::new).filter(|base| file_name(*base, LOG_SUFFIX) == entry.name)
        else {
            continue;
        };
        segments.push(Arc::new(Segment::open(files, dir, base, entry)));
    }
    segments.sort_by_key(|segment| segment.base);
    Ok(segments)
}

impl Recovering {
    fn failed(&self, what: &'static str) -> impl Fn(io::Error) -> LogError + use<> {
        let dir = self.dir.clone();
        move |error| LogError::io(what, &dir, error)
    }

    /// Puts a batch where it was. A batch that the log has already is skipped.
    pub(super) fn append(
        &mut self,
        files: &Arc<OpenFiles>,
        place: (Offset, u64),
        bytes: &Bytes,
        now: Timestamp,
    ) -> Result<(), LogError> {
        let batch = Batch::from_bytes(bytes).map_err(|_| self.corrupt(place))?;
        if self.is_next(&batch.header, place, now)? {
            self.write(files, place, bytes)?;
            self.note(&batch, place, batch.greatest_time().unwrap_or(Timestamp::NONE), now);
        }
        Ok(())
    }

    /// Puts a part of a batch where it was.
    pub(super) fn fragment(
        &mut self,
        files: &Arc<OpenFiles>,
        place: (Offset, u64),
        bytes: &[u8],
    ) -> Result<(), LogError> {
        if place < self.place { Ok(()) } else { self.write(files, place, bytes) }
    }

    /// Takes up a batch that stands in its segment. Like checkpointed data, it is checked at its first read.
    pub(super) fn reference(
        &mut self,
        place: (Offset, u64),
        header: BatchHeader,
        time: Timestamp,
        now: Timestamp,
    ) -> Result<(), LogError> {
        if !self.is_next(&header, place, now)? {
            return Ok(());
        }
        self.note(&Batch { header, payload: Bytes::new() }, place, time, now);
        let held = self.segment(place.0).map_or(0, |segment| segment.len());
        if held < self.place.1 {
            self.missing.push(Missing { segment: place.0, from: held.max(place.1), upto: self.end });
        }
        Ok(())
    }

    /// Whether a journalled batch continues the log; false if the log has it already.
    fn is_next(
        &mut self,
        header: &BatchHeader,
        place: (Offset, u64),
        now: Timestamp,
    ) -> Result<bool, LogError> {
        if header.next_offset() <= self.end {
            return Ok(false);
        }
        // A corrupt journal has gaps, as has one of format 1. Their batches must be intact in the segments.
        self.scan(Some(header.base_offset), now)?;
        if header.base_offset == self.end { Ok(true) } else { Err(self.corrupt(place)) }
    }

    fn corrupt(&self, (base, position): (Offset, u64)) -> LogError {
        LogError::Corrupt { path: self.dir.join(file_name(base, LOG_SUFFIX)), position }
    }

    fn segment(&self, base: Offset) -> Option<&Arc<Segment>> {
        self.segments.binary_search_by_key(&base, |segment| segment.base).ok().map(|at| &self.segments[at])
    }

    fn write(
        &mut self,
        files: &Arc<OpenFiles>,
        (base, position): (Offset, u64),
        bytes: &[u8],
    ) -> Result<(), LogError> {
        let at = self.segments.partition_point(|segment| segment.base < base);
        if self.segment(base).is_none() {
            let made = Segment::create(files, &self.dir, base).map_err(self.failed("make a segment in"))?;
            self.segments.insert(at, Arc::new(made));
        }
        self.segments[at].restore(position, bytes).map_err(self.failed("restore"))
    }

    /// Takes up a batch that stands at `place`, and whose records' greatest time is `time`.
    fn note(&mut self, batch: &Batch, place: (Offset, u64), time: Timestamp, now: Timestamp) {
        let header = &batch.header;
        // Of a segment that the checkpoint doesn't know, or that has grown since.
        if let Some(segment) = self.segment(place.0) {
            segment.index.lock().note_time(time);
        }
        self.epochs.assign(header.leader_epoch, header.base_offset);
        self.producers.appended(batch, now);
        self.end = header.next_offset();
        self.place = (place.0, place.1 + header.total_len() as u64);
    }

    pub(super) fn truncate(
        &mut self,
        end: Offset,
        place: (Offset, u64),
        now: Timestamp,
    ) -> Result<(), LogError> {
        self.cut_at(place).map_err(self.failed("truncate"))?;
        // A log that never flushes has no entries for the batches before the cut, and may have lost them.
        self.scan(Some(end), now)?;
        if self.end < end {
            return Ok(());
        }
        self.compaction.truncate(end);
        // The missing bytes were truncated since: that may have reached the disk before the crash.
        self.missing.retain(|missing| (missing.segment, missing.from) < place);
        self.missing.iter_mut().for_each(|missing| missing.upto = missing.upto.min(end));
        self.epochs.truncate(end);
        self.producers.truncate(end);
        (self.end, self.place) = (end, place);
        Ok(())
    }

    pub(super) fn start_at(&mut self, offset: Offset, now: Timestamp) -> Result<(), LogError> {
        let failed = self.failed("remove a segment of");
        self.start = self.start.max(offset);
        let gone = self.segments.windows(2).take_while(|pair| pair[1].base <= offset).count();
        for segment in self.segments.drain(..gone) {
            segment.remove().map_err(&failed)?;
        }
        // A log that never flushes has no entries for the batches around its new start.
        let first = self.segments.first().map(|first| first.base);
        if let Some(base) = first.filter(|base| self.end < *base && *base <= offset) {
            self.begin_at(base);
        }
        self.scan(Some(offset), now)?;
        if offset > self.end {
            for segment in self.segments.drain(..) {
                segment.remove().map_err(&failed)?;
            }
            self.begin_at(offset);
        }
        self.epochs.start_from(offset);
        Ok(())
    }

    /// Forgets everything before the segment with this base offset.
    fn begin_at(&mut self, base: Offset) {
        (self.end, self.place) = (base, (base, 0));
        (self.epochs, self.producers) = (Epochs::default(), Producers::default());
    }

    /// Takes up the whole batches behind the known end, until `upto` or until something isn't whole; gives where
    /// that is, if there are bytes.
    fn scan(&mut self, upto: Option<Offset>, now: Timestamp) -> Result<Option<(PathBuf, u64)>, LogError> {
        let failed = self.failed("scan");
        loop {
            if upto.is_some_and(|upto| self.end >= upto) {
                return Ok(None);
            }
            let (base, mut position) = self.place;
            let Some(segment) = self.segment(base).cloned() else {
                // Nothing yet: a first segment begins at the end.
                match self.segments.iter().find(|segment| segment.base == self.end && self.end != base) {
                    Some(next) => self.place = (next.base, 0),
                    None => return Ok(None),
                }
                continue;
            };
            while let Some(bytes) = whole_batch(&segment, position).map_err(&failed)? {
                let Ok(batch) = Batch::from_bytes(&bytes) else { break };
                if batch.header.base_offset != self.end || upto.is_some_and(|upto| self.end >= upto) {
                    break;
                }
                if !self.is_adopted {
                    // It may stand in the page cache alone, and no sync would write it.
                    segment.restore(position, &bytes).map_err(&failed)?;
                }
                self.note(&batch, (base, position), batch.greatest_time().unwrap_or(Timestamp::NONE), now);
                position = self.place.1;
            }
            if upto.is_some_and(|upto| self.end >= upto) {
                return Ok(None);
            }
            if position < segment.len() {
                return Ok(Some((segment.path().to_owned(), position)));
            }
            match self.segments.iter().find(|next| next.base > base) {
                Some(next) if next.base == self.end => self.place = (next.base, 0),
                Some(next) => return Ok(Some((next.path().to_owned(), 0))),
                None => return Ok(None),
            }
        }
    }

    /// Keeps what is whole behind the flushed end and cuts the rest; gives where it cut.
    pub(super) fn keep_whole_tail(&mut self, now: Timestamp) -> Result<Option<(PathBuf, u64)>, LogError> {
        let failed = self.failed("cut the tail of");
        let start = self.start;
        // Deleted segments may reappear, because their removal isn't synced.
        let gone = self.segments.windows(2).take_while(|pair| pair[1].base <= start).count();
        for segment in self.segments.drain(..gone) {
            segment.remove().map_err(&failed)?;
        }
        let cut = self.scan(None, now)?;
        self.cut_at(self.place).map_err(&failed)?;
        Ok(cut)
    }

    /// Takes away the files' bytes from this place on.
    fn cut_at(&mut self, (base, position): (Offset, u64)) -> io::Result<()> {
        while let Some(gone) = self.segments.pop_if(|segment| segment.base > base) {
            gone.remove()?;
        }
        if let Some(active) = self.segments.last()
            && active.base == base
            && active.len() > position
        {
            active.shorten(position)?;
        }
        Ok(())
    }

    pub(super) fn into_log(self, files: &Arc<OpenFiles>, commit: &Arc<Commit>) -> Arc<Log> {
        let config = LogConfig::default();
        let mut failure = self.failure;
        if failure.is_none()
            && let Some(active) = self.segments.last()
            && let Err(error) = active.reopen_index(config.index_interval_bytes)
        {
            failure = Some(walked(active, error));
        }
        let log = Log::assemble(self.id, self.dir, Arc::clone(files), Arc::clone(commit), config);
        *log.segments.write() = self.segments;
        *log.producers.lock() = self.producers;
        *log.producer_files.lock() = ProducerFiles::new(self.producer_snapshot);
        log.compaction.restore(self.compaction);
        log.core.start.store(self.start.raw(), Ordering::Release);
        log.core.end.store(self.end.raw(), Ordering::Release);
        log.core.flushed.store(self.end.raw(), Ordering::Release);
        {
            let mut writer = log.writer.lock();
            writer.epochs = self.epochs;
            writer.changes += 1;
        }
        if let Some(failure) = failure {
            tracing::error!(error = %failure, log = %log.id(), "a log is damaged and stays closed; a corrupt log is repaired if another replica is in sync");
            *log.core.failed.lock() = Some(failure);
        }
        log
    }
}

/// The batch at `position`, if all of it is there, can be read, and its checksum fits.
fn whole_batch(segment: &Segment, position: u64) -> io::Result<Option<Bytes>> {
    let len = segment.len();
    if position + HEADER_LEN as u64 > len {
        return Ok(None);
    }
    let file = segment.file()?;
    let read = |len| {
        let mut bytes = vec![0; len];
        match file.read_exact_at(&mut bytes, position) {
            Err(error) if is_damage(&error) => Ok(None),
            read => read.map(|()| Some(bytes)),
        }
    };
    let Some(header) = read(HEADER_LEN)?.and_then(|head| BatchHeader::decode(&head).ok()) else {
        return Ok(None);
    };
    let total = header.total_len();
    if total as u64 > BATCH_BYTES_MAX || position + total as u64 > len {
        return Ok(None);
    }
    let Some(bytes) = read(total)? else { return Ok(None) };
    let whole =
        batch::scan(&bytes).next().is_some_and(|view| view.is_ok_and(|view| view.check_crc().is_ok()));
    Ok(whole.then(|| bytes.into()))
}
