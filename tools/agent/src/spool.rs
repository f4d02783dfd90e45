//! The disk buffer for a topic's records that can't be sent now: a bounded queue of segment files. `topics`
//! opens the spools of all topics, and divides the space among them.
//!
//! A file holds frames: length (4 bytes, big-endian), length of the topic's name (2), the name, and a v2
//! record batch, whose CRC shows whether it is intact. A corrupt frame is skipped; a corrupt length ends its
//! file. Searching on for a frame could mistake a record's content for one.

pub mod topics;

use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use loggos_client::Message;
use loggos_protocol::batch::{Batch, BatchBuilder, BatchOptions, Compression, RecordView, records};
use loggos_protocol::ids::{Timestamp, TopicName};
use serde::{Deserialize, Serialize};

use crate::config::WhenFull;

/// The largest valid frame length.
const FRAME_LIMIT: usize = 128 * 1024 * 1024;
const PREFIX: u64 = 4;
/// Segments hold lines of logs that other users may not read.
const MODE: u32 = 0o600;
/// The spool has about this many segments, so that dropping the oldest drops little.
const FILES: u64 = 16;
/// The bounds of the size at which a segment is rolled.
const FILE_BYTES: (u64, u64) = (64 * 1024, 16 * 1024 * 1024);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Cursor {
    file: u64,
    at: u64,
}

#[derive(Debug)]
struct Segment {
    number: u64,
    len: u64,
    file: File,
}

#[derive(Debug)]
pub struct Spool {
    dir: PathBuf,
    max_bytes: u64,
    file_bytes: u64,
    when_full: WhenFull,
    segments: VecDeque<Segment>,
    next_number: u64,
    read: Cursor,
    /// Bytes at the end of the newest file that are not synced.
    unsynced: u64,
    /// Whether a sync of them has failed. Linux then marks their pages clean, so they must be written again.
    sync_failed: bool,
    dropped: u64,
    /// The size of the frame that the last append had no room for; 0 if it had.
    refused_bytes: u64,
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
            file_bytes: (max_bytes / FILES).clamp(FILE_BYTES.0, FILE_BYTES.1),
            when_full,
            segments: VecDeque::new(),
            // Beyond the cursor's segment even if that is deleted, or new records would count as delivered.
            next_number: numbers.last().map_or(0, |last| last + 1).max(delivered.file + 1),
            read: delivered,
            unsynced: 0,
            sync_failed: false,
            dropped: 0,
            refused_bytes: 0,
        };

        for number in numbers {
            let file = OpenOptions::new().read(true).append(true).open(spool.path(number))?;
            let len = truncate_to_intact(&file, number)?;
            spool.segments.push_back(Segment { number, len, file });
        }
        spool.release(delivered)?;

        // Records that were appended before the cursor would count as delivered.
        if spool.end() < delivered {
            spool.roll()?;
        }
        Ok(spool)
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

    /// Sets the size that appends may not exceed.
    pub const fn set_limit(&mut self, max_bytes: u64) {
        self.max_bytes = max_bytes;
    }

    /// Whether the last append had no room, and still has none.
    pub fn is_full(&self) -> bool {
        self.refused_bytes > 0 && !self.has_room(self.refused_bytes)
    }

    /// An empty spool has room for any frame.
    fn has_room(&self, frame_bytes: u64) -> bool {
        self.bytes() == 0 || self.bytes() + frame_bytes <= self.max_bytes
    }

    /// Records that were dropped for newer ones since the start.
    pub const fn dropped(&self) -> u64 {
        self.dropped
    }

    /// Appends records of one topic. Returns `false` if the spool is full.
    pub fn append(&mut self, topic: &TopicName, messages: &[&Message]) -> io::Result<bool> {
        if self.sync_failed {
            self.sync()?;
        }

        let frame = encode(topic, messages);
        let bytes = frame.len() as u64;
        while !self.has_room(bytes) {
            if self.when_full == WhenFull::Block {
                self.refused_bytes = bytes;
                return Ok(false);
            }
            self.drop_oldest()?;
        }
        self.refused_bytes = 0;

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
    fn drop_oldest(&mut self) -> io::Result<()> {
        let Some(oldest) = self.segments.front() else { return Ok(()) };
        let from = if oldest.number == self.read.file { self.read.at } else { 0 };
        if oldest.number >= self.read.file {
            let mut at = Cursor { file: oldest.number, at: from };
            while let Some((_, messages, next)) = read_frame(oldest, at)? {
                self.dropped += messages.len() as u64;
                at = next;
            }
        }

        let number = oldest.number;
        self.segments.pop_front();
        fs::remove_file(self.path(number))?;
        let next = self.segments.front().map_or(self.next_number, |segment| segment.number);
        self.read = self.read.max(Cursor { file: next, at: 0 });
        Ok(())
    }

    /// The next records, and the position after them.
    pub fn next(&mut self) -> io::Result<Option<(TopicName, Vec<Message>, Cursor)>> {
        loop {
            let Some(segment) = self.segments.iter().find(|segment| segment.number >= self.read.file) else {
                return Ok(None);
            };
            if segment.number > self.read.file {
                self.read = Cursor { file: segment.number, at: 0 };
            }

            if self.read.at < segment.len {
                if let Some(found) = read_frame(segment, self.read)? {
                    self.read = found.2;
                    return Ok(Some(found));
                }
                tracing::error!(
                    file = segment.number,
                    at = self.read.at,
                    "a spool file is corrupt; skipping the rest of it"
                );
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
        while let Some(oldest) = self.segments.front() {
            let is_delivered = oldest.number < delivered.file
                || (oldest.number == delivered.file && delivered.at >= oldest.len);
            let may_grow = self.segments.len() == 1 && oldest.len < self.file_bytes && !self.is_full();
            if !is_delivered || may_grow {
                break;
            }

            let number = oldest.number;
            self.segments.pop_front();
            fs::remove_file(self.path(number))?;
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

fn encode(topic: &TopicName, messages: &[&Message]) -> Vec<u8> {
    let mut batch =
        BatchBuilder::new(BatchOptions { compression: Compression::Lz4, ..BatchOptions::default() });
    for message in messages {
        batch.push(&RecordView {
            timestamp: message.timestamp.unwrap_or(Timestamp::NONE),
            key: message.key.as_deref(),
            value: message.value.as_deref(),
            headers: &message.headers,
        });
    }
    let mut batch = batch.build();
    batch.seal();
    let batch = batch.to_bytes();

    let name = topic.as_str().as_bytes();
    let length = u32::try_from(2 + name.len() + batch.len()).expect("a frame is a few lines");
    let mut frame = Vec::with_capacity(length as usize + 4);
    frame.extend_from_slice(&length.to_be_bytes());
    frame.extend_from_slice(&u16::try_from(name.len()).expect("a topic's name is short").to_be_bytes());
    frame.extend_from_slice(name);
    frame.extend_from_slice(&batch);
    frame
}

/// The first intact frame from a position on.
fn read_frame(segment: &Segment, at: Cursor) -> io::Result<Option<(TopicName, Vec<Message>, Cursor)>> {
    let mut at = at.at;
    while let Some(body) = read_body(&segment.file, at)? {
        let next = Cursor { file: segment.number, at: at + PREFIX + body.len() as u64 };
        if let Some((topic, messages)) = decode(body) {
            return Ok(Some((topic, messages, next)));
        }

        tracing::error!(file = segment.number, at, "skipping a corrupt frame of a spool file");
        at = next.at;
    }
    Ok(None)
}

fn read_body(file: &File, at: u64) -> io::Result<Option<Bytes>> {
    let mut prefix = [0; PREFIX as usize];
    match file.read_exact_at(&mut prefix, at) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        Err(error) => return Err(error),
    }

    let length = u32::from_be_bytes(prefix) as usize;
    if length == 0 || length > FRAME_LIMIT || file.metadata()?.len() < at + PREFIX + length as u64 {
        return Ok(None);
    }
    let mut body = vec![0; length];
    file.read_exact_at(&mut body, at + PREFIX)?;
    Ok(Some(body.into()))
}

fn decode(body: Bytes) -> Option<(TopicName, Vec<Message>)> {
    let length = usize::from(u16::from_be_bytes(body.get(..2)?.try_into().ok()?));
    let name = std::str::from_utf8(body.get(2..2 + length)?).ok().filter(|name| TopicName::is_valid(name))?;
    let batch = Batch::from_bytes(&body.slice(2 + length..)).ok()?;
    batch.check_crc().ok()?;

    let mut messages = Vec::new();
    for record in records(&batch).ok()? {
        let record = record.ok()?;
        let key = record.key;
        let value = record.value;
        let headers = record.headers;
        messages.push(Message { key, value, headers, timestamp: Some(record.timestamp) });
    }
    Some((TopicName::new(name), messages))
}

/// Truncates a file after its last intact frame. Returns the new length.
///
/// That deletes nothing that could be delivered: reading follows the same lengths, and finds no frame there.
fn truncate_to_intact(file: &File, number: u64) -> io::Result<u64> {
    let mut at = 0;
    let mut intact_end = 0;
    while let Some(body) = read_body(file, at)? {
        at += PREFIX + body.len() as u64;
        if decode(body).is_some() {
            intact_end = at;
        }
    }

    let bytes = file.metadata()?.len().saturating_sub(intact_end);
    if bytes > 0 {
        tracing::warn!(file = number, bytes, "truncating the torn or corrupt end of a spool file");
        file.set_len(intact_end)?;
    }
    Ok(intact_end)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn message(n: u64) -> Message {
        Message::of(format!("record {n} {}", "x".repeat(900)))
            .with_header("host", "h")
            .with_timestamp(Timestamp::new(5))
    }

    fn fill(spool: &mut Spool, numbers: std::ops::Range<u64>) -> u64 {
        let topic = TopicName::from("t");
        numbers.filter(|n| spool.append(&topic, &[&message(*n)]).expect("a writable disk")).count() as u64
    }

    fn drain(spool: &mut Spool) -> Vec<Message> {
        let mut all = Vec::new();
        while let Some((topic, messages, _)) = spool.next().expect("a readable disk") {
            assert_eq!(topic.as_str(), "t");
            all.extend(messages);
        }
        all
    }

    #[test]
    fn what_goes_in_comes_out_in_order_after_a_restart_too() {
        let dir = tempfile::tempdir().expect("a directory");
        let open = |delivered| Spool::open(dir.path(), 1 << 20, WhenFull::Block, delivered).expect("a spool");
        let mut spool = open(Cursor::default());
        assert_eq!(fill(&mut spool, 0..100), 100);
        let (_, first, after_first) = spool.next().expect("readable").expect("there");
        assert_eq!(first, [message(0)]);
        drop(spool);
        let mut spool = open(after_first);
        fill(&mut spool, 100..120);
        let expected: Vec<Message> = (1..120).map(message).collect();
        assert_eq!(drain(&mut spool), expected);
        assert!(!spool.has_more());
        let end = spool.read();
        spool.release(end).expect("removable");
        assert!(open(end).next().expect("readable").is_none());
    }

    #[test]
    fn delivered_records_make_room_even_in_a_segment_that_could_grow() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut spool =
            Spool::open(dir.path(), 1 << 20, WhenFull::Block, Cursor::default()).expect("a spool");
        fill(&mut spool, 0..1);
        spool.set_limit(spool.bytes());
        assert_eq!(fill(&mut spool, 1..2), 0);
        assert!(spool.is_full());

        drain(&mut spool);
        spool.release(spool.read()).expect("removable");
        assert_eq!(fill(&mut spool, 1..2), 1);
        assert_eq!(drain(&mut spool), [message(1)]);
    }

    #[test]
    fn only_its_owner_can_read_a_segment() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut spool =
            Spool::open(dir.path(), 1 << 20, WhenFull::Block, Cursor::default()).expect("a spool");
        fill(&mut spool, 0..1);

        let segment = fs::metadata(spool.path(spool.end().file)).expect("a segment");
        assert_eq!(segment.permissions().mode() & 0o077, 0);
    }

    #[test]
    fn what_follows_the_end_can_be_skipped_whether_its_file_was_there_or_not() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut spool =
            Spool::open(dir.path(), 1 << 20, WhenFull::Block, Cursor::default()).expect("a spool");
        for round in 0..2_000 {
            let from = spool.end();
            fill(&mut spool, round..round + 1);
            assert!(spool.read() >= from, "round {round}: {:?} is before {from:?}", spool.read());
            spool.skip_to(spool.end());
            assert!(!spool.has_more());
            spool.release(spool.end()).expect("removable");
        }
        assert!(spool.end().file > 2, "files have come and gone");
    }

    #[test]
    fn a_torn_frame_is_dropped_and_the_next_one_follows() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut spool =
            Spool::open(dir.path(), 1 << 20, WhenFull::Block, Cursor::default()).expect("a spool");
        fill(&mut spool, 0..10);
        let path = spool.path(spool.end().file);
        drop(spool);
        let file = OpenOptions::new().write(true).open(&path).expect("there");
        file.set_len(file.metadata().expect("there").len() - 3).expect("truncated");
        let mut spool =
            Spool::open(dir.path(), 1 << 20, WhenFull::Block, Cursor::default()).expect("a spool");
        fill(&mut spool, 10..11);
        let expected: Vec<Message> = (0..9).chain(10..11).map(message).collect();
        assert_eq!(drain(&mut spool), expected);
    }

    /// Inverts the last byte of the frame that ends at `end`.
    fn corrupt(spool: &Spool, end: Cursor) {
        let path = spool.path(end.file);
        let mut bytes = fs::read(&path).expect("readable");
        bytes[end.at as usize - 1] ^= 0xff;
        fs::write(&path, bytes).expect("writable");
    }

    #[test]
    fn a_corrupt_frame_loses_only_its_own_records() {
        let dir = tempfile::tempdir().expect("a directory");
        let open = |delivered| Spool::open(dir.path(), 1 << 20, WhenFull::Block, delivered).expect("a spool");
        let mut spool = open(Cursor::default());
        fill(&mut spool, 0..2);
        corrupt(&spool, spool.end());
        fill(&mut spool, 2..4);

        let expected = [0, 2, 3].map(message);
        assert_eq!(drain(&mut spool), expected);
        assert_eq!(drain(&mut open(Cursor::default())), expected);
    }

    #[test]
    fn new_records_are_read_after_a_truncation_before_the_cursor() {
        let dir = tempfile::tempdir().expect("a directory");
        let open = |delivered| Spool::open(dir.path(), 1 << 20, WhenFull::Block, delivered).expect("a spool");
        let mut spool = open(Cursor::default());
        fill(&mut spool, 0..2);
        corrupt(&spool, spool.end());

        let mut spool = open(spool.end());
        fill(&mut spool, 2..3);
        assert_eq!(drain(&mut spool), [message(2)]);
    }

    #[test]
    fn a_full_spool_rejects_or_drops_the_oldest_and_counts_them() {
        let random = |n: u64| {
            // Text that compresses badly.
            let text: String = (0..200u64)
                .map(|i| format!("{:x}", (n * 7_919 + i).wrapping_mul(0x9E37_79B9_7F4A_7C15)))
                .collect();
            Message::of(text).with_timestamp(Timestamp::new(n as i64))
        };
        let topic = TopicName::from("t");
        for when_full in [WhenFull::Block, WhenFull::DropOldest] {
            let dir = tempfile::tempdir().expect("a directory");
            let mut spool = Spool::open(dir.path(), 1 << 20, when_full, Cursor::default()).expect("a spool");
            let taken =
                (0..1_000).filter(|n| spool.append(&topic, &[&random(*n)]).expect("writable")).count();
            let left = drain(&mut spool);
            assert!(spool.bytes() <= 1 << 20);
            match when_full {
                WhenFull::Block => {
                    assert!(taken < 1_000 && left.len() == taken && spool.dropped() == 0);
                    assert_eq!(left[0], random(0));
                }
                WhenFull::DropOldest => {
                    assert_eq!(taken, 1_000);
                    assert_eq!(left.len() as u64 + spool.dropped(), 1_000);
                    assert_eq!(*left.last().expect("some"), random(999));
                }
            }
        }
    }
}
