//! Finding batches in a segment by offset and by time, with its index, and making that anew where it can't be believed.
//!
//! A batch whose header names no greatest time is of the time in its records (`Batch::greatest_time`): so are the times
//! in the index, and those that retention goes by. An older version looked at headers alone; what it wrote is looked
//! through once, when a time is asked for or retention comes by. Called by `segment`, `reader`, `times` and `restore`.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use loggos_protocol::batch::{Batch, BatchHeader, Decompressed, HEADER_LEN};
use loggos_protocol::ids::{Offset, Timestamp};
use loggos_storage::disk::DiskFile;

use super::Segment;
use crate::index::{Index, IndexEntry, is_before};

/// How much is read at once while looking for a batch.
const WALK_BYTES: usize = 32 << 10;

/// A segment's index and timestamps.
#[derive(Debug)]
pub(crate) struct Indexed {
    pub index: Index,
    /// Bytes since the last entry.
    since_entry: u64,
    /// The time of the first batch that has one.
    pub first_timestamp: Option<Timestamp>,
    /// The greatest time of all records, or `NONE`.
    pub max_timestamp: Timestamp,
    /// Whether these times and the index's are those of the records.
    pub is_timed: bool,
    /// When the first and the last batch were appended, as far as the file tells.
    pub begun: Timestamp,
    pub changed: Timestamp,
    /// Counts how often the segment was cut.
    pub cuts: u64,
    /// Keeps the file open once compaction replaces the segment. Its paths are no longer its own then.
    pub retired: Option<Arc<dyn DiskFile>>,
}

/// A batch's place in a segment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Placed {
    pub position: u64,
    pub header: BatchHeader,
}

impl Placed {
    /// Where the next batch begins.
    pub(crate) const fn end(&self) -> u64 {
        self.position + self.header.total_len() as u64
    }
}

impl Indexed {
    /// Nothing is known yet; the index file is at `path`.
    pub(crate) const fn new(path: PathBuf) -> Self {
        Self {
            index: Index::new(path),
            since_entry: 0,
            first_timestamp: None,
            max_timestamp: Timestamp::NONE,
            is_timed: true,
            begun: Timestamp::NONE,
            changed: Timestamp::NONE,
            cuts: 0,
            retired: None,
        }
    }

    /// Brings index and times along for a batch whose records' greatest time is `time`, in the segment of `base`.
    pub(crate) fn note(&mut self, base: Offset, placed: &Placed, time: Timestamp, every: u64) {
        let Placed { position, header } = placed;
        if *position == 0 || self.since_entry >= every {
            let relative = header.base_offset.raw().wrapping_sub(base.raw());
            if let (Ok(relative), Ok(position)) = (u32::try_from(relative), u32::try_from(*position)) {
                let max_before = if position == 0 { i64::MIN } else { self.max_timestamp.raw() };
                self.index.push(IndexEntry { relative, position, max_before });
                self.since_entry = 0;
            }
        }
        self.since_entry += header.total_len() as u64;
        self.note_time(time);
    }

    /// Brings the times alone along.
    pub(crate) fn note_time(&mut self, time: Timestamp) {
        if time.raw() >= 0 {
            self.max_timestamp = self.max_timestamp.max(time);
            self.first_timestamp.get_or_insert(time);
        }
    }
}

impl Segment {
    /// The place of the batch that holds `offset`, or of the first one behind it.
    pub(crate) fn find(&self, offset: Offset, end: u64, every: u64) -> io::Result<Option<Placed>> {
        let from = self.hint(every, self.is_upto(offset))?;
        self.first_where(u64::from(from.position), end, |placed| Ok(placed.header.last_offset() >= offset))
    }

    /// The same, passing over batches without a record from `offset` on.
    pub(crate) fn find_records(&self, offset: Offset, every: u64) -> io::Result<Option<Placed>> {
        let from = self.hint(every, self.is_upto(offset))?;
        self.first_where(u64::from(from.position), self.len(), |placed| {
            let header = &placed.header;
            // The length confirms the count, whose checksum isn't read here.
            if header.last_offset() < offset || (header.record_count == 0 && header.total_len() == HEADER_LEN)
            {
                return Ok(false);
            }
            if header.base_offset >= offset || !header.is_sparse() {
                return Ok(true);
            }
            let Ok(batch) = Decompressed::new(&self.batch_at(placed)?) else { return Ok(true) };
            Ok(!batch.records().all(|record| record.is_ok_and(|record| record.offset < offset)))
        })
    }

    /// The first batch that ends at or behind byte `end`.
    pub(crate) fn find_ending_at(&self, end: u64, every: u64) -> io::Result<Option<Placed>> {
        let from = self.hint(every, |entry| u64::from(entry.position) < end)?;
        self.first_where(from.position.into(), self.len(), |placed| Ok(placed.end() >= end))
    }

    /// The place of the first batch from position `from` on with a record at or after `time`, and one at or behind
    /// `start`; they needn't be the same.
    pub(crate) fn find_time(
        &self,
        (time, start): (Timestamp, Offset),
        from: u64,
        every: u64,
    ) -> io::Result<Option<Placed>> {
        let by_time = self.hint(every, is_before(time))?.position;
        let by_offset = if start > self.base { self.hint(every, self.is_upto(start))?.position } else { 0 };
        let from = from.max(by_time.max(by_offset).into());
        self.first_where(from, self.len(), |placed| {
            Ok(placed.header.last_offset() >= start && self.time_of(placed)? >= time)
        })
    }

    /// The greatest time of the records in `start..upto`, or `NONE`.
    pub(crate) fn greatest_time(&self, start: Offset, upto: Offset, every: u64) -> io::Result<Timestamp> {
        let (from, mut greatest) = if start <= self.base {
            let from = self.hint(every, self.is_upto(upto))?;
            (from, Timestamp::new(from.max_before))
        } else {
            (self.hint(every, self.is_upto(start))?, Timestamp::NONE)
        };
        self.first_where(from.position.into(), self.len(), |placed| {
            let header = &placed.header;
            if header.last_offset() < start || header.base_offset >= upto {
                return Ok(header.base_offset >= upto);
            }
            if header.base_offset >= start && header.next_offset() <= upto {
                greatest = greatest.max(self.time_of(placed)?);
                return Ok(false);
            }
            // The batch's remaining records may be older than its deleted ones.
            let batch = self.batch_at(placed)?;
            for record in loggos_protocol::batch::records(&batch).map_err(damaged)? {
                let record = record.map_err(damaged)?;
                if record.offset >= start && record.offset < upto {
                    greatest = greatest.max(record.timestamp);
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
        mut is_it: impl FnMut(&Placed) -> io::Result<bool>,
    ) -> io::Result<Option<Placed>> {
        let mut found = Ok(None);
        let stopped = self.walk(from, end, &mut |placed| {
            found = is_it(&placed).map(|is_it| is_it.then_some(placed));
            matches!(found, Ok(None))
        })?;
        let found = found?;
        // Whole batches fill a segment, unless it was cut meanwhile.
        if found.is_none() && stopped < end && end <= self.len() {
            return Err(damaged("a batch reaches beyond its segment"));
        }
        Ok(found)
    }

    /// Whether the last batch, or a known hole, ends with the file and with offset `end`.
    pub(crate) fn ends_at(&self, end: Offset, every: u64) -> io::Result<bool> {
        let len = self.len();
        if self.holes().last().is_some_and(|hole| hole.bytes.end == len && hole.offsets.end == end) {
            return Ok(true);
        }
        let last = self.find_ending_at(len, every)?;
        Ok(self.follows(last.map_or(self.base, |last| last.header.next_offset()), end))
    }

    /// From where to walk. An index that can't be read, or points at another batch, is made anew.
    fn hint(&self, every: u64, before: impl Fn(&IndexEntry) -> bool) -> io::Result<IndexEntry> {
        let look = || {
            let found = self.index.lock().index.last_where(self.disk(), self.len(), &before)?;
            let Some(entry) = found.filter(|entry| entry.position > 0) else {
                return Ok(found.unwrap_or_default());
            };
            let mut head = [0; HEADER_LEN];
            let read = self.file()?.read_exact_at(&mut head, entry.position.into());
            // Where the segment itself is damaged, the walk tells.
            let base =
                read.ok().and_then(|()| BatchHeader::decode(&head).ok()).map(|header| header.base_offset);
            let fits = base.is_none_or(|base| base == self.base.plus(entry.relative.into()));
            if fits { Ok(entry) } else { Err(damaged("it points at another batch")) }
        };
        look().or_else(|error: io::Error| {
            let path = self.index_path.display();
            tracing::warn!(%error, %path, "an index is corrupt or unreadable; rebuilding it from its segment");
            match self.rebuild(every, true) {
                Ok(()) => look(),
                // Batches before the damage are found without an index.
                Err(error) if is_damage(&error) => Ok(IndexEntry::default()),
                Err(error) => Err(error),
            }
        })
    }

    /// Visits the headers of the whole batches in `from..end` until `visit` says false; gives where it stopped.
    /// Known holes are passed over. Something that can't be a header, or doesn't continue the offsets, is `InvalidData`.
    pub(crate) fn walk(&self, from: u64, end: u64, visit: &mut dyn FnMut(Placed) -> bool) -> io::Result<u64> {
        let file = self.file()?;
        let mut buffer = vec![0; WALK_BYTES.min((end.saturating_sub(from)) as usize).max(HEADER_LEN)];
        let (mut at, mut start, mut held) = (from, from, 0usize);
        let mut holes = self.holes().into_iter().skip_while(|hole| hole.bytes.start < from).peekable();
        let mut expected = (from == 0).then_some(self.base);
        loop {
            while let Some(hole) = holes.next_if(|hole| hole.bytes.start == at) {
                (at, expected) = (hole.bytes.end.min(end), Some(hole.offsets.end));
            }
            if at + HEADER_LEN as u64 > end {
                break;
            }
            let within = (at - start) as usize;
            if at < start || within + HEADER_LEN > held {
                (start, held) = (at, 0);
                let wanted = buffer.len().min((end - at) as usize);
                while held < wanted {
                    match file.read_at(&mut buffer[held..wanted], start + held as u64) {
                        Ok(0) => break,
                        Ok(read) => held += read,
                        Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                        // The wanted batch may lie before the unreadable range.
                        Err(_) if held >= HEADER_LEN => break,
                        Err(error) => return Err(error),
                    }
                }
                if held < HEADER_LEN {
                    break;
                }
                continue;
            }
            let header = BatchHeader::decode(&buffer[within..held]).map_err(damaged)?;
            if expected.is_some_and(|expected| !self.follows(expected, header.base_offset)) {
                return Err(damaged("a batch doesn't continue the offsets"));
            }
            expected = Some(header.next_offset());
            let placed = Placed { position: at, header };
            if placed.end() > end || !visit(placed) {
                break;
            }
            at = placed.end();
        }
        Ok(at)
    }

    /// All of a batch.
    pub(crate) fn batch_at(&self, placed: &Placed) -> io::Result<Batch> {
        let mut bytes = vec![0; placed.header.total_len()];
        self.file()?.read_exact_at(&mut bytes, placed.position)?;
        let batch = Batch::from_bytes(&bytes.into()).map_err(damaged)?;
        batch.check_crc().map_err(damaged)?;
        Ok(batch)
    }

    /// The greatest time of a batch's records; it is read only where its header leaves that out.
    fn time_of(&self, placed: &Placed) -> io::Result<Timestamp> {
        if placed.header.has_max_timestamp() || placed.header.record_count == 0 {
            return Ok(placed.header.max_timestamp);
        }
        // Records that nobody can unpack have no time.
        Ok(self.batch_at(placed)?.greatest_time().unwrap_or(Timestamp::NONE))
    }

    /// Makes the index of a segment that is going to grow anew from the batches in the file, and learns their times.
    pub(crate) fn rebuild_index(&self, every: u64) -> io::Result<()> {
        self.rebuild(every, false)
    }

    /// The same, beside appends; it's closed again if it was and `stays_sealed`.
    pub(crate) fn rebuild(&self, every: u64, stays_sealed: bool) -> io::Result<()> {
        let cuts = self.index.lock().cuts;
        let mut fresh = Indexed::new(self.index_path.clone());
        let walked = self.index_from(0, &mut fresh, every)?;
        // Index the batches appended meanwhile.
        let mut known = self.index.lock();
        if known.retired.is_some() {
            return Ok(());
        }
        if known.cuts == cuts {
            self.index_from(walked, &mut fresh, every)?;
        } else {
            fresh = Indexed::new(self.index_path.clone());
            self.index_from(0, &mut fresh, every)?;
        }
        if self.disk().exists(&self.index_path)? {
            self.disk().remove_file(&self.index_path)?;
        }
        (fresh.begun, fresh.changed, fresh.cuts) = (known.begun, known.changed, known.cuts);
        let seals = stays_sealed && known.index.is_sealed();
        *known = fresh;
        if seals && let Err(error) = known.index.seal(self.disk(), self.len()) {
            tracing::warn!(%error, path = %self.index_path.display(), "can't write an index; keeping it in memory");
        }
        Ok(())
    }

    fn index_from(&self, from: u64, fresh: &mut Indexed, every: u64) -> io::Result<u64> {
        let mut failed = Ok(());
        let walked = self.walk(from, self.len(), &mut |placed| {
            match self.time_of(&placed) {
                Ok(time) => fresh.note(self.base, &placed, time, every),
                Err(error) => failed = Err(error),
            }
            failed.is_ok()
        })?;
        failed.map(|()| walked)
    }

    /// Scans the batches of which an older version read only the headers. Unreadable ones count as being as
    /// old as the file.
    pub(crate) fn learn_times(&self, every: u64) {
        if self.index.lock().is_timed {
            return;
        }
        if let Err(error) = self.rebuild(every, true) {
            tracing::warn!(%error, path = %self.path().display(), "can't read a segment's timestamps; using the file's modification time");
            let mut known = self.index.lock();
            let changed = known.changed;
            known.note_time(changed);
            known.is_timed = true;
        }
    }

    /// Uses the index file of a segment that is going to grow, or makes it anew.
    pub(crate) fn reopen_index(&self, every: u64) -> io::Result<()> {
        let loaded = Index::load(self.disk(), &self.index_path, self.len());
        let Some(index) = loaded.filter(|index| index.count() > 0) else { return self.rebuild_index(every) };
        let Ok(last) = index.last(self.disk()) else { return self.rebuild_index(every) };
        let last = last.unwrap_or_default();
        // The entries are a hint: the last one must point at the batch that it names.
        let mut fits = false;
        let mut behind = Vec::new();
        let mut failed = Ok(());
        let walked = self.walk(u64::from(last.position), self.len(), &mut |placed| {
            if placed.position == u64::from(last.position) {
                fits = placed.header.base_offset == self.base.plus(last.relative.into());
            }
            match self.time_of(&placed) {
                Ok(time) => behind.push((placed, time)),
                Err(error) => failed = Err(error),
            }
            failed.is_ok() && fits
        });
        match walked.and(failed) {
            Ok(()) => {}
            // An index of what was here before a cut points into the middle of a batch.
            Err(error) if error.kind() == io::ErrorKind::InvalidData => fits = false,
            Err(error) => return Err(error),
        }
        if !fits {
            return self.rebuild_index(every);
        }
        let mut known = self.index.lock();
        known.index = index;
        known.since_entry = every;
        // A new entry holds the greatest time before its batch, and recovery has noted later batches already.
        let noted = known.max_timestamp;
        known.max_timestamp = Timestamp::new(last.max_before).max(Timestamp::NONE);
        let mut behind = behind.into_iter();
        if let Some((_, time)) = behind.next() {
            // The last entry's own batch.
            known.note_time(time);
        }
        for (placed, time) in behind {
            known.note(self.base, &placed, time, every);
        }
        known.max_timestamp = known.max_timestamp.max(noted);
        Ok(())
    }
}

fn damaged(why: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

/// Whether an error says that bytes in the file aren't what was written, or can't be had any more.
pub(crate) fn is_damage(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::InvalidData || loggos_storage::disk::is_unreadable(error)
}
