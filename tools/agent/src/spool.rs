//! The disk buffer for a topic's records that can't be sent now: a bounded queue of segment files. `topics`
//! opens the spools of all topics, and divides the space among them.
//!
//! A file holds frames, which `frame` describes. A corrupt frame is skipped; a corrupt length ends its file.
//! Searching on for a frame could mistake a record's content for one.

mod frame;
pub mod topics;

use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use loggos_client::Message;
use loggos_protocol::ids::TopicName;
use serde::{Deserialize, Serialize};

pub use self::frame::Frame;
use crate::config::WhenFull;
use crate::routing::Routing;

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

/// How much of the spool's limit an append may fill.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Share {
    /// Half, and it evicts nothing. This leaves room for records that exist nowhere else.
    Half,
    /// All; beyond it, `when-full` applies.
    All,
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
    /// How far records were delivered at the last `release`.
    delivered: Cursor,
    /// Bytes at the end of the newest file that are not synced.
    unsynced: u64,
    /// Whether a sync of them has failed. Linux then marks their pages clean, so they must be written again.
    sync_failed: bool,
    dropped: u64,
    /// How often reading has skipped corruption since `take_corruptions`.
    corruptions: u64,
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
            is_evicting: false,
            evicted: Vec::new(),
            refused_bytes: [0; 2],
        };

        // A crash can tear only the newest segment, since `roll` syncs the others. Corruption in those is
        // skipped when they are read, so a start needn't read them.
        let newest = numbers.last().copied();
        for number in numbers {
            let file = OpenOptions::new().read(true).append(true).open(spool.path(number))?;
            let len = if Some(number) == newest {
                truncate_to_intact(&file, number)?
            } else {
                file.metadata()?.len()
            };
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

    /// Whether the last append within `share` had no room, and still has none.
    pub fn is_full(&self, share: Share) -> bool {
        let refused_bytes = self.refused_bytes[share as usize];
        refused_bytes > 0 && !self.has_room(refused_bytes, share)
    }

    fn has_room(&self, frame_bytes: u64, share: Share) -> bool {
        let bytes = self.bytes();
        match share {
            Share::Half => bytes + frame_bytes <= self.max_bytes / 2,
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

    /// How often reading has skipped corruption since the last call. Each time loses at least one record.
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
            tracing::warn!(%topic, records, in_memory, "the spool is full; its oldest records are dropped");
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
                tracing::error!(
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

/// The first intact frame from a position on, and the position after it. Counts the corrupt frames before it.
fn read_frame(segment: &Segment, at: Cursor, corruptions: &mut u64) -> io::Result<Option<(Frame, Cursor)>> {
    let mut at = at.at;
    while let Some(body) = read_body(&segment.file, at)? {
        let next = Cursor { file: segment.number, at: at + PREFIX + body.len() as u64 };
        if let Some(frame) = frame::decode(&body) {
            return Ok(Some((frame, next)));
        }

        tracing::error!(file = segment.number, at, "skipping a corrupt frame of a spool file");
        *corruptions += 1;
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

/// Truncates a file after its last intact frame. Returns the new length.
///
/// That deletes nothing that could be delivered: reading follows the same lengths, and finds no frame there.
fn truncate_to_intact(file: &File, number: u64) -> io::Result<u64> {
    let mut at = 0;
    let mut intact_end = 0;
    while let Some(body) = read_body(file, at)? {
        at += PREFIX + body.len() as u64;
        if frame::is_intact(&body) {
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

    use loggos_protocol::ids::Timestamp;

    use super::*;

    impl Spool {
        /// Appends one record.
        pub(super) fn push(&mut self, topic: &TopicName, message: &Message) -> io::Result<bool> {
            self.append(topic, Routing::Key, &[message], Share::All)
        }
    }

    fn message(n: u64) -> Message {
        Message::of(format!("record {n} {}", "x".repeat(900)))
            .with_header("host", "h")
            .with_timestamp(Timestamp::new(5))
    }

    fn fill(spool: &mut Spool, numbers: std::ops::Range<u64>) -> u64 {
        let topic = TopicName::from("t");
        numbers.filter(|n| spool.push(&topic, &message(*n)).expect("a writable disk")).count() as u64
    }

    fn drain(spool: &mut Spool) -> Vec<Message> {
        let mut all = Vec::new();
        while let Some((Frame { topic, messages, .. }, _)) = spool.next().expect("a readable disk") {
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
        let (first, after_first) = spool.next().expect("readable").expect("there");
        assert_eq!(first.messages, [message(0)]);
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
        assert!(spool.is_full(Share::All));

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
        assert_eq!(spool.take_corruptions(), 1);
        assert_eq!(drain(&mut open(Cursor::default())), expected);
    }

    #[test]
    fn a_start_leaves_older_segments_unread_and_their_corruption_is_skipped_later() {
        let dir = tempfile::tempdir().expect("a directory");
        let open = || Spool::open(dir.path(), 1 << 20, WhenFull::Block, Cursor::default()).expect("a spool");
        let mut spool = open();
        fill(&mut spool, 0..2);
        corrupt(&spool, spool.end());
        spool.roll().expect("writable");
        fill(&mut spool, 2..3);

        let mut reopened = open();
        assert_eq!(reopened.bytes(), spool.bytes());
        assert_eq!(drain(&mut reopened), [0, 2].map(message));
    }

    #[test]
    fn appends_within_half_evict_nothing_and_keep_their_routing() {
        let topic = TopicName::from("t");
        for when_full in [WhenFull::Block, WhenFull::DropOldest] {
            let dir = tempfile::tempdir().expect("a directory");
            let mut spool = Spool::open(dir.path(), 10_000, when_full, Cursor::default()).expect("a spool");
            while spool.append(&topic, Routing::HostAndKey, &[&message(0)], Share::Half).expect("writable") {}
            assert!((45..=50).contains(&spool.used_percent()));
            assert!(spool.bytes() <= 5_000 && spool.is_full(Share::Half) && !spool.is_full(Share::All));
            assert_eq!((fill(&mut spool, 0..1), spool.dropped()), (1, 0));

            let frames = std::iter::from_fn(|| spool.next().expect("readable"));
            let mut routings = Vec::from_iter(frames.map(|(frame, _)| frame.routing));
            routings.dedup();
            assert_eq!(routings, [Routing::HostAndKey, Routing::Key]);
        }
    }

    #[test]
    fn evicted_records_in_flight_count_as_dropped_unless_they_are_delivered() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut spool =
            Spool::open(dir.path(), 1 << 20, WhenFull::DropOldest, Cursor::default()).expect("a spool");
        fill(&mut spool, 0..5);
        let (_, delivered) = spool.next().expect("readable").expect("there");
        spool.next().expect("readable").expect("there");

        spool.set_limit(spool.bytes());
        fill(&mut spool, 5..6);
        assert!(spool.is_evicting());
        assert_eq!(spool.dropped(), 3);
        assert_eq!(spool.drop_evicted(delivered), 1);
        assert_eq!(spool.dropped(), 4);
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
            let taken = (0..1_000).filter(|n| spool.push(&topic, &random(*n)).expect("writable")).count();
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
