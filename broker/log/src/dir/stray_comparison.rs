//! Compares a stray replica (one that is kept on disk but no longer served) with its partition's leader,
//! batch by batch, and deletes the stray if the in-sync replicas hold its records.
//!
//! Two logs that have the same batch have the same history before that batch. So comparing the stray's last
//! batches is enough, unless the leader is the only in-sync replica: the leader's earlier records may then be
//! corrupt, without another copy.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use loggos_protocol::batch::{self, BatchHeader};
use loggos_protocol::ids::{LeaderEpoch, Offset};

use super::LogDir;
use crate::LogError;
use crate::files::removal::DeletionReason;
use crate::recovery::segment_files::segments_among;
use crate::recovery::truncated_copies;
use crate::segment::{Segment, SegmentScanner, swap};
use crate::stray::{Stray, StrayMetadata};

/// How many bytes at the end of an unserved replica are compared with the leader. Also the most bytes that
/// the leader may lack: those are saved in `aside/`, like truncated records, before the replica is deleted.
const END_BYTES: u64 = 16 << 20;

/// The leader's response to a read from some offset on.
#[derive(Clone, Debug)]
pub struct LeaderRead {
    /// The log start offset. Neither the leader nor tiered storage has earlier offsets.
    pub log_start: Offset,
    /// The high watermark. The in-sync replicas have all earlier offsets.
    pub high_watermark: Offset,
    /// The leader's batches. Empty if the offset is out of the leader's range.
    pub records: Bytes,
}

/// What is needed to compare a stray replica (one that is kept on disk but no longer served) with its
/// partition's leader.
pub struct StrayComparison<'a> {
    pub is_leader_alone: bool,
    /// Whether the cleaner rewrites the topic's batches, and so changes their checksums.
    pub is_compacted: bool,
    /// The leader epoch that began with the partition's last unclean election.
    pub unclean_epoch: Option<LeaderEpoch>,
    /// Reads from the leader at an offset. Returns `None` if the read fails.
    pub read: &'a mut dyn FnMut(Offset) -> Option<LeaderRead>,
}

/// The result of looking on the leader for one batch of a local replica that is no longer served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BatchOnLeader {
    Same,
    /// Retention or compaction has removed or rewritten the batch.
    Removed,
    Missing,
}

/// A segment's index in the list of segments, and a byte position in that segment.
type Position = (usize, u64);

impl LogDir {
    /// Deletes `stray`, a replica that is no longer served, if the leader has its records, and returns
    /// whether it was deleted. If the leader lacks only some records at the end, those are first saved in
    /// `aside/`, as a follower saves the records that it truncates. Waits for the disk and for the leader.
    ///
    /// # Errors
    /// Any error of the disk.
    pub fn drop_if_held(&self, stray: &Stray, comparison: StrayComparison<'_>) -> Result<bool, LogError> {
        let Some(id) = &stray.id else { return Ok(false) };
        let disk = self.inner.disk.as_ref();
        let failed = |error| LogError::io("compare", &stray.path, error);

        let entries = disk.list(&stray.path).map_err(failed)?;
        if entries.iter().any(|entry| swap::offsets_of(&entry.name).is_some()) {
            // Compaction or repair was interrupted while it replaced segment files, so the segments are
            // incomplete and can't be compared. Keep the replica: only reopening it as a log
            // (`LogDir::adopt`) finishes the replacement.
            return Ok(false);
        }
        let segments = segments_among(&self.inner.files, &stray.path, &entries);

        let record = StrayMetadata::read(disk, &stray.path).and_then(|note| note.record);
        let own_start = record.as_ref().map(|record| record.start);
        let mut leader = LeaderComparer {
            // Whether a batch that the leader's retention or compaction has removed counts as one that the
            // leader had. If the cluster ran on outdated metadata (the registry), the leader's log may have
            // another history. Only the replica's `stray.json` can rule that out.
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
            let note = StrayMetadata { origin: stray.origin.clone(), is_acknowledged, record: None };
            let end = (&*segments[first], &segments[first + 1..]);
            let kept = truncated_copies::keep_end(self.path(), id, end, (position, next_offset), &note, now);
            self.inner.commit.keeping.announce_truncation(kept.map_err(failed)?);
        }

        self.drop_stray(stray, DeletionReason::HeldByReplicas)?;
        Ok(true)
    }
}

fn bytes_after(segments: &[Arc<Segment>], (first, position): Position) -> u64 {
    segments[first..].iter().map(|segment| segment.len()).sum::<u64>().saturating_sub(position)
}

/// Reads the leader's batches, and compares them in order with those of a stray, a local replica that is no
/// longer served.
struct LeaderComparer<'a> {
    comparison: StrayComparison<'a>,
    trusts_removals: bool,
    /// Whether the leader has one of the local replica's batches, or had it before retention or compaction.
    has_common_batch: bool,
    /// The log start offset of the local, unserved replica. Earlier records were deleted while it was still
    /// served, and so aren't compared.
    own_start: Offset,
    log_start: Offset,
    high_watermark: Offset,
    /// The headers from the leader's last response that are not compared yet.
    headers: VecDeque<BatchHeader>,
}

impl LeaderComparer<'_> {
    /// How far the leader has the records of the local `segments`: the position after the last such batch,
    /// and the next offset. `None` if no batch was found on the leader, or the leader doesn't respond.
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

            let mut scanner = SegmentScanner::new(segment, segment.len());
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
                        Some(BatchOnLeader::Missing) => return Ok(held),
                        Some(BatchOnLeader::Removed) if !self.trusts_removals => continue,
                        Some(BatchOnLeader::Same | BatchOnLeader::Removed) => self.has_common_batch = true,
                    }
                }
                held = Some(((index, position), header.next_offset()));
            }
            remaining = after_segment;
        }
        Ok(held)
    }

    /// Looks on the leader for `own`, a batch of the local replica. `None` if the leader doesn't respond, or
    /// hasn't committed the batch yet.
    fn find(&mut self, own: &BatchHeader) -> Option<BatchOnLeader> {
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
            return Some(BatchOnLeader::Removed);
        }

        let Some(theirs) = self.headers.front() else { return Some(BatchOnLeader::Missing) };
        if theirs.base_offset > offset || theirs.leader_epoch != own.leader_epoch {
            return Some(BatchOnLeader::Missing);
        }
        if offset >= self.high_watermark {
            // The batch isn't committed yet, so the other in-sync replicas may lack it. Give no answer now;
            // they may have it by the next comparison.
            return None;
        }

        let is_same = theirs.base_offset == own.base_offset && theirs.crc == own.crc;
        Some(match (is_same, self.comparison.is_compacted) {
            (true, _) => BatchOnLeader::Same,
            // A leader writes each offset of an epoch only once, so the batches differ only because one was
            // compacted.
            (false, true) => BatchOnLeader::Removed,
            (false, false) => BatchOnLeader::Missing,
        })
    }
}
