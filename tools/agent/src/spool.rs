//! The disk buffer for a topic's records that can't be sent now: a bounded queue of segment files.
//!
//! | file | job |
//! |---|---|
//! | `frame` | encodes and decodes a batch of records |
//! | `segment` | reads the frames of one file, past corruption |
//! | `topics` | opens the spools of all topics, and divides the space among them |

mod frame;
mod segment;
pub mod topics;

use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use loggos_client::Message;
use loggos_protocol::ids::TopicName;

pub use self::frame::Frame;
pub use self::segment::Cursor;
use self::segment::{Segment, read_frame, truncate_to_intact};
use crate::config::WhenFull;
use crate::loss::log_loss;
use crate::routing::Routing;

/// Segments hold lines of logs that other users may not read.
const MODE: u32 = 0o600;
/// The spool has about this many segments, so that dropping the oldest drops little.
const FILES: u64 = 16;
/// The bounds of the size at which a segment is rolled.
const FILE_BYTES: (u64, u64) = (64 * 1024, 16 * 1024 * 1024);

/// How much of the spool's limit an append may fill.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Share {
    /// At most half, and it evicts nothing. This leaves room for records that exist nowhere else.
    Half,
    /// All; beyond it, `when-full` applies.
    All,
}

#[derive(Debug)]
pub struct Spool {
    dir: PathBuf,
    max_bytes: u64,
    /// The limit of appends within [`Share::Half`].
    backlog_max_bytes: u64,
    file_bytes: u64,
    when_full: WhenFull,
    segments: VecDeque<Segment>,
    next_number: u64,
    read: Cursor,
    /// How far records were delivered at the last `release`.
    delivered: Cursor,
    /// Bytes at the end of the newest file that are not synced.
    unsynced: u64,
    /// Whether a sync of them has failed. Linux then marks their pages clean, so they must be written again.
    sync_failed: bool,
    dropped: u64,
    /// The fewest records that corruption has cost since `take_corruptions`.
    corruptions: u64,
    /// Whether `open` has cut undelivered bytes off the newest segment.
    was_cut: bool,
    is_evicting: bool,
    /// The frames of dropped segments that were read and aren't delivered: the end of each, and the number of
    /// its records. Only the sender's memory has them.
    evicted: Vec<(Cursor, u64)>,
    /// For each [`Share`], the size of the frame that the last append had no room for; 0 if it had.
    refused_bytes: [u64; 2],
}

impl Spool {
    /// Opens the spool, whose directory the first append creates. Everything before `delivered` was delivered
    /// by an earlier run.
    pub fn open(dir: &Path, max_bytes: u64, when_full: WhenFull, delivered: Cursor) -> io::Result<Self> {
        let mut numbers: Vec<u64> =
            names_in(dir)?.iter().filter_map(|name| name.strip_suffix(".spool")?.parse().ok()).collect();
        numbers.sort_unstable();

        let mut spool = Self {
            dir: dir.to_owned(),
            max_bytes,
            backlog_max_bytes: max_bytes / 2,
            file_bytes: (max_bytes / FILES).clamp(FILE_BYTES.0, FILE_BYTES.1),
            when_full,
            segments: VecDeque::new(),
            // Beyond the cursor's segment even if that is deleted, or new records would count as delivered.
            next_number: numbers.last().map_or(0, |last| last + 1).max(delivered.file + 1),
            read: delivered,
            delivered,
            unsynced: 0,
            sync_failed: false,
            dropped: 0,
            corruptions: 0,
            was_cut: false,
            is_evicting: false,
            evicted: Vec::new(),
            refused_bytes: [0; 2],
        };

        // A crash can tear only the newest segment, since `roll` syncs the others. Corruption in those is
        // skipped when they are read, so a start needn't read them.
        let newest = numbers.last().copied();
        for number in numbers {
            let file = OpenOptions::new().read(true).append(true).open(spool.path(number))?;
            let mut len = file.metadata()?.len();
            let start = delivered.max(Cursor { file: number, at: 0 });
            // Corruption among the delivered frames costs nothing, since no read begins before the cursor.
            if Some(number) == newest && start.file == number && start.at < len {
                let cut = truncate_to_intact(&file, number, start.at)?;
                len -= cut.bytes;
                spool.corruptions += cut.records;
                spool.was_cut = cut.bytes > 0;
            }
            spool.segments.push_back(Segment { number, len, file });
        }
        spool.release(delivered)?;

        // Records that were appended before the cursor would count as delivered.
        if spool.end() < delivered {
            spool.roll()?;
        }
        Ok(spool)
    }

    /// Counts the frame at which `open` has cut the spool. Call it only after a clean stop: a crash tears a
    /// frame that was never synced, and whose lines are read again if they are of files.
    pub fn count_cut(&mut self) {
        self.corruptions += u64::from(std::mem::take(&mut self.was_cut));
    }

    fn path(&self, number: u64) -> PathBuf {
        self.dir.join(format!("{number:020}.spool"))
    }

    /// Where the next record is written.
    pub fn end(&self) -> Cursor {
        self.segments.back().map_or(Cursor { file: self.next_number, at: 0 }, |last| Cursor {
            file: last.number,
            at: last.len,
        })
    }

    /// Where the next record is read; the spool's end if all were read, whichever segment held the last one.
    pub fn read(&self) -> Cursor {
        match self.unread() {
            Some(segment) if segment.number > self.read.file => Cursor { file: segment.number, at: 0 },
            Some(_) => self.read,
            None => self.read.max(self.end()),
        }
    }

    /// The first segment with unread records.
    fn unread(&self) -> Option<&Segment> {
        let Cursor { file, at } = self.read;
        let read = |segment: &Segment| if segment.number == file { at } else { 0 };
        self.segments.iter().find(|segment| segment.number >= file && segment.len > read(segment))
    }

    /// Skips to a later position.
    pub fn skip_to(&mut self, position: Cursor) {
        self.read = self.read.max(position);
    }

    /// Whether something hasn't been read yet.
    pub fn has_more(&self) -> bool {
        self.unread().is_some()
    }

    pub fn bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.len).sum()
    }

    /// The bytes that were not delivered at the last `release`.
    pub fn undelivered_bytes(&self) -> u64 {
        let Cursor { file, at } = self.delivered;
        let undelivered =
            |segment: &Segment| segment.len.saturating_sub(if segment.number == file { at } else { 0 });
        self.segments.iter().filter(|segment| segment.number >= file).map(undelivered).sum()
    }

    /// Sets the size that appends may not exceed.
    pub const fn set_limit(&mut self, max_bytes: u64) {
        self.max_bytes = max_bytes;
    }

    /// Sets the size that appends within [`Share::Half`] may not exceed.
    pub const fn set_backlog_limit(&mut self, max_bytes: u64) {
        self.backlog_max_bytes = max_bytes;
    }

    /// Whether the last append within `share` had no room, and still has none.
    pub fn is_full(&self, share: Share) -> bool {
        let refused_bytes = self.refused_bytes[share as usize];
        refused_bytes > 0 && !self.has_room(refused_bytes, share)
    }

    fn has_room(&self, frame_bytes: u64, share: Share) -> bool {
        let bytes = self.bytes();
        match share {
            Share::Half => bytes + frame_bytes <= self.backlog_max_bytes,
            // An empty spool has room for any frame.
            Share::All => bytes == 0 || bytes + frame_bytes <= self.max_bytes,
        }
    }

    /// Whether records have been dropped for newer ones, and deliveries have freed no segment since.
    pub const fn is_evicting(&self) -> bool {
        self.is_evicting
    }

    /// How much of its limit the spool takes.
    pub fn used_percent(&self) -> u64 {
        (self.bytes().saturating_mul(100) / self.max_bytes.max(1)).min(100)
    }

    /// Records that were dropped for newer ones since the start.
    pub const fn dropped(&self) -> u64 {
        self.dropped
    }

    /// The fewest records that corruption has cost since the last call. A corrupt frame counts as one.
    pub fn take_corruptions(&mut self) -> u64 {
        std::mem::take(&mut self.corruptions)
    }

    /// Counts as dropped the undelivered records of dropped segments, which a shutdown loses. Returns their
    /// number.
    pub fn drop_evicted(&mut self, delivered: Cursor) -> u64 {
        let records: u64 =
            self.evicted.drain(..).filter(|(end, _)| *end > delivered).map(|(_, count)| count).sum();
        self.dropped += records;
        records
    }

    /// Appends records of one topic. Returns `false` if they don't fit into `share`.
    pub fn append(
        &mut self,
        topic: &TopicName,
        routing: Routing,
        messages: &[&Message],
        share: Share,
    ) -> io::Result<bool> {
        if self.sync_failed {
            self.sync()?;
        }

        let frame = frame::encode(topic, routing, messages);
        let bytes = frame.len() as u64;
        while !self.has_room(bytes, share) {
            if share == Share::Half || self.when_full == WhenFull::Block {
                self.refused_bytes[share as usize] = bytes;
                return Ok(false);
            }
            self.drop_oldest(topic)?;
        }
        self.refused_bytes[share as usize] = 0;

        if self.segments.back().is_none_or(|last| last.len >= self.file_bytes) {
            self.roll()?;
        }
        let last = self.segments.back_mut().expect("begun just now");
        if let Err(error) = last.file.write_all(&frame) {
            // A partial frame must not precede whole ones.
            last.file.set_len(last.len)?;
            return Err(error);
        }
        last.len += bytes;
        self.unsynced += bytes;
        Ok(true)
    }

    fn roll(&mut self) -> io::Result<()> {
        // Earlier files must be durable before a new one begins.
        self.sync()?;

        if self.segments.is_empty() {
            self.create_directory()?;
        }

        let number = self.next_number;
        let file =
            OpenOptions::new().read(true).append(true).create_new(true).mode(MODE).open(self.path(number))?;
        if let Err(error) = File::open(&self.dir).and_then(|dir| dir.sync_all()) {
            fs::remove_file(self.path(number))?;
            return Err(error);
        }
        self.next_number += 1;
        self.segments.push_back(Segment { number, len: 0, file });
        Ok(())
    }

    /// Creates the spool's directory and the one above it, and makes both names durable.
    fn create_directory(&self) -> io::Result<()> {
        fs::create_dir_all(&self.dir)?;
        for above in ["..", "../.."] {
            File::open(self.dir.join(above))?.sync_all()?;
        }
        Ok(())
    }

    /// Deletes the oldest segment, delivered or not, and counts its unread records. Only the user's choice of
    /// `WhenFull::DropOldest` leads here.
    fn drop_oldest(&mut self, topic: &TopicName) -> io::Result<()> {
        let Some(oldest) = self.segments.front() else { return Ok(()) };
        let mut records: u64 = 0;
        let mut in_memory: u64 = 0;
        if oldest.number >= self.delivered.file {
            let mut at = self.delivered.max(Cursor { file: oldest.number, at: 0 });
            while let Some((frame, end)) = read_frame(oldest, at, &mut self.corruptions)? {
                let count = frame.messages.len() as u64;
                if end > self.read {
                    records += count;
                } else {
                    in_memory += count;
                    self.evicted.push((end, count));
                }
                at = end;
            }
        }

        // The log line precedes the deletion, so that a kill can't hide the loss.
        if records + in_memory > 0 {
            log_loss!(WARN, %topic, records, in_memory, "the spool is full; its oldest records are dropped");
            loggos_runtime::log_queue::wait_for_reserved();
            self.dropped += records;
            self.is_evicting = true;
        }

        let number = oldest.number;
        self.segments.pop_front();
        fs::remove_file(self.path(number))?;
        let next = self.segments.front().map_or(self.next_number, |segment| segment.number);
        self.read = self.read.max(Cursor { file: next, at: 0 });
        Ok(())
    }

    /// The next records, and the position after them.
    pub fn next(&mut self) -> io::Result<Option<(Frame, Cursor)>> {
        loop {
            let Some(segment) = self.segments.iter().find(|segment| segment.number >= self.read.file) else {
                return Ok(None);
            };
            if segment.number > self.read.file {
                self.read = Cursor { file: segment.number, at: 0 };
            }

            if self.read.at < segment.len {
                if let Some(found) = read_frame(segment, self.read, &mut self.corruptions)? {
                    self.read = found.1;
                    return Ok(Some(found));
                }
                log_loss!(
                    ERROR,
                    file = segment.number,
                    at = self.read.at,
                    "a spool file is corrupt; skipping the rest of it"
                );
                self.corruptions += 1;
                self.read.at = segment.len;
            }

            if self.segments.back().is_none_or(|last| last.number == self.read.file) {
                return Ok(None);
            }
            self.read = Cursor { file: self.read.file + 1, at: 0 };
        }
    }

    /// Makes durable what was appended.
    pub fn sync(&mut self) -> io::Result<()> {
        if self.unsynced > 0
            && let Some(last) = self.segments.back()
        {
            if self.sync_failed {
                let from = last.len - self.unsynced;
                let mut tail = vec![0; self.unsynced as usize];
                last.file.read_exact_at(&mut tail, from)?;
                OpenOptions::new().write(true).open(self.path(last.number))?.write_all_at(&tail, from)?;
            }
            if let Err(error) = last.file.sync_data() {
                self.sync_failed = true;
                return Err(error);
            }
        }

        self.unsynced = 0;
        self.sync_failed = false;
        Ok(())
    }

    /// Deletes the segments whose records are all delivered.
    ///
    /// The cursor advances only when the brokers have acknowledged, or rejected for good, all that was sent
    /// before it. It need not be saved yet: with an older one, reading begins at the first remaining segment.
    pub fn release(&mut self, delivered: Cursor) -> io::Result<()> {
        self.delivered = delivered;
        self.evicted.retain(|(end, _)| *end > delivered);

        while let Some(oldest) = self.segments.front() {
            let is_delivered = oldest.number < delivered.file
                || (oldest.number == delivered.file && delivered.at >= oldest.len);
            let may_grow =
                self.segments.len() == 1 && oldest.len < self.file_bytes && !self.is_full(Share::All);
            if !is_delivered || may_grow {
                break;
            }

            let number = oldest.number;
            self.segments.pop_front();
            fs::remove_file(self.path(number))?;
            self.is_evicting = false;
        }

        if delivered >= self.end() {
            self.is_evicting = false;
        }
        Ok(())
    }
}

/// The names in a directory; none if it doesn't exist.
fn names_in(dir: &Path) -> io::Result<Vec<String>> {
    match fs::read_dir(dir) {
        Ok(entries) => entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests;
