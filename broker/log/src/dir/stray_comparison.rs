//! Compares a stray replica with its partition's leader, batch by batch, and drops it if the replicas in sync
//! hold its records.
//!
//! A log that has a batch has the same history before it. So the stray's last batches are enough, unless the
//! leader is the only replica in sync: its earlier records may be corrupt.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use loggos_protocol::batch::{self, BatchHeader};
use loggos_protocol::ids::{LeaderEpoch, Offset};

use super::LogDir;
use crate::removal::Evidence;
use crate::restore::segments_among;
use crate::segment::{Scanner, Segment};
use crate::stray::{Note, Stray};
use crate::{LogError, aside, swap};

/// How much of a stray's end is compared, and the most that may go to `aside/` as a truncation.
const END_BYTES: u64 = 16 << 20;

/// What the leader has from an offset on.
#[derive(Clone, Debug)]
pub struct LeaderRead {
    /// Neither the leader nor the tier has the offsets before it.
    pub log_start: Offset,
    /// The replicas in sync have the offsets before it.
    pub high_watermark: Offset,
    /// Empty if the offset is out of the leader's range.
    pub records: Bytes,
}

pub struct Comparison<'a> {
    pub is_leader_alone: bool,
    /// Whether the cleaner rewrites the topic's batches, and so changes their checksums.
    pub is_compacted: bool,
    /// The leader epoch that the partition's last unclean election has begun.
    pub unclean_epoch: Option<LeaderEpoch>,
    /// Reads from the leader; `None` if that fails.
    pub read: &'a mut dyn FnMut(Offset) -> Option<LeaderRead>,
}

/// What the leader shows of one batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Found {
    Same,
    /// Retention or compaction has taken it.
    Removed,
    Missing,
}

/// A segment, by its index, and a position in it.
type Position = (usize, u64);

impl LogDir {
    /// Drops a stray replica whose records the leader has, and returns whether it did. An end that the leader
    /// lacks is kept as a truncation, as it would be in a follower. Waits for the disk and for the leader.
    ///
    /// # Errors
    /// The disk's.
    pub fn drop_if_held(&self, stray: &Stray, comparison: Comparison<'_>) -> Result<bool, LogError> {
        let Some(id) = &stray.id else { return Ok(false) };
        let disk = self.inner.disk.as_ref();
        let failed = |error| LogError::io("compare", &stray.path, error);

        let entries = disk.list(&stray.path).map_err(failed)?;
        if entries.iter().any(|entry| swap::offsets_of(&entry.name).is_some()) {
            // Its segments are incomplete without the swap, which only an adoption finishes.
            return Ok(false);
        }
        let segments = segments_among(&self.inner.files, &stray.path, &entries);

        let record = Note::read(disk, &stray.path).and_then(|note| note.record);
        let own_start = record.as_ref().map(|record| record.start);
        let mut leader = Leader {
            // On an older registry the leader may have another history, whose retention says nothing here.
            // Only a note rules that out.
            trusts_removals: own_start.is_some() && !stray.origin.is_registry_behind,
            has_common_batch: false,
            own_start: own_start.unwrap_or(Offset::ZERO),
            comparison,
            log_start: Offset::ZERO,
            high_watermark: Offset::ZERO,
            headers: VecDeque::new(),
        };
        let Some((held_end, next_offset)) = leader.holds_until(&segments).map_err(failed)? else {
            return Ok(false);
        };

        let rest = bytes_after(&segments, held_end);
        let is_followers_end = leader.trusts_removals && leader.has_common_batch && rest <= END_BYTES;
        if rest > 0 && !is_followers_end {
            return Ok(false);
        }
        if rest > 0 {
            let (first, position) = held_end;
            let now = (self.inner.clock)();
            let unclean_epoch = leader.comparison.unclean_epoch;
            let is_acknowledged =
                record.is_some_and(|record| record.was_acknowledged(next_offset, unclean_epoch));
            let note = Note { origin: stray.origin.clone(), is_acknowledged, record: None };
            let end = (&*segments[first], &segments[first + 1..]);
            let kept = aside::keep_end(self.path(), id, end, (position, next_offset), &note, now);
            self.inner.commit.keeping.announce_truncation(kept.map_err(failed)?);
        }

        self.drop_stray(stray, Evidence::HeldByReplicas)?;
        Ok(true)
    }
}

fn bytes_after(segments: &[Arc<Segment>], (first, position): Position) -> u64 {
    segments[first..].iter().map(|segment| segment.len()).sum::<u64>().saturating_sub(position)
}

struct Leader<'a> {
    comparison: Comparison<'a>,
    trusts_removals: bool,
    /// Whether it was shown to have, or to have had, one of the stray's batches.
    has_common_batch: bool,
    /// The stray's records before it were deleted while it was a log.
    own_start: Offset,
    log_start: Offset,
    high_watermark: Offset,
    /// The rest of the last response.
    headers: VecDeque<BatchHeader>,
}

impl Leader<'_> {
    /// The position and the offset before which the leader has the stray's records; `None` if that is shown
    /// of none, or the leader doesn't respond.
    fn holds_until(&mut self, segments: &[Arc<Segment>]) -> io::Result<Option<(Position, Offset)>> {
        let compared_bytes = if self.comparison.is_leader_alone { u64::MAX } else { END_BYTES };
        let mut remaining = bytes_after(segments, (0, 0));
        let mut held = None;

        for (index, segment) in segments.iter().enumerate() {
            let after_segment = remaining - segment.len();
            if after_segment >= compared_bytes {
                remaining = after_segment;
                continue;
            }

            let mut scanner = Scanner::new(segment, segment.len());
            let mut position = 0;
            while position < segment.len() {
                let header = scanner.header_at(position)?;
                if scanner.has_failed_read() {
                    return Ok(None);
                }
                let Some(header) = header else { return Ok(held) };
                position += header.total_len() as u64;
                if position > segment.len() {
                    return Ok(held);
                }
                if remaining - position >= compared_bytes {
                    continue;
                }

                if header.next_offset() > self.own_start {
                    match self.find(&header) {
                        None => return Ok(None),
                        Some(Found::Missing) => return Ok(held),
                        Some(Found::Removed) if !self.trusts_removals => continue,
                        Some(Found::Same | Found::Removed) => self.has_common_batch = true,
                    }
                }
                held = Some(((index, position), header.next_offset()));
            }
            remaining = after_segment;
        }
        Ok(held)
    }

    /// `None` if the leader doesn't respond.
    fn find(&mut self, own: &BatchHeader) -> Option<Found> {
        let offset = own.last_offset();
        while self.headers.pop_front_if(|theirs| theirs.last_offset() < offset).is_some() {}
        if self.headers.is_empty() && offset >= self.log_start {
            let read = (self.comparison.read)(offset)?;
            self.log_start = read.log_start;
            self.high_watermark = read.high_watermark;

            let intact =
                batch::scan(&read.records).map_while(Result::ok).take_while(|one| one.check_crc().is_ok());
            self.headers = intact.map(|one| one.header).filter(|one| one.last_offset() >= offset).collect();
        }
        if offset < self.log_start {
            return Some(Found::Removed);
        }

        let Some(theirs) = self.headers.front() else { return Some(Found::Missing) };
        if theirs.base_offset > offset || theirs.leader_epoch != own.leader_epoch {
            return Some(Found::Missing);
        }
        if offset >= self.high_watermark {
            // The other replicas in sync may have it soon.
            return None;
        }

        let is_same = theirs.base_offset == own.base_offset && theirs.crc == own.crc;
        Some(match (is_same, self.comparison.is_compacted) {
            (true, _) => Found::Same,
            // One leader writes each offset of an epoch once, so the cleaner has made one of the other.
            (false, true) => Found::Removed,
            (false, false) => Found::Missing,
        })
    }
}
