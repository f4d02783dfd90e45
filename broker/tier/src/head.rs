//! A partition's head: the only mutable state of its tier. Pure.

use std::ops::Range;

use loggos_protocol::ids::{LeaderEpoch, Offset, Timestamp};
use loggos_protocol::registry::record::Record;
use loggos_protocol::tiering::SnapshotFacts;
use serde::{Deserialize, Serialize};

use crate::{Entry, Location, PartName, Stamp};

/// A head has a fixed size, so the closest of any more gaps share a range.
const GAPS_MAX: usize = 4;

/// The losses that a restore or a fork has accepted: so many `offsets` within the `ranges`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gaps {
    ranges: [(Offset, Offset); GAPS_MAX],
    pub offsets: i64,
}

impl Gaps {
    /// `None` without any of the ordered `losses`.
    pub fn of(losses: &[Range<Offset>]) -> Option<Self> {
        // The indexes of the losses that begin a range: those furthest from their predecessors.
        let mut firsts = Vec::from_iter(1..losses.len());
        firsts.sort_by_key(|at| losses[at - 1].end.raw() - losses[*at].start.raw());
        firsts.truncate(GAPS_MAX - 1);
        firsts.extend([0, losses.len()]);
        firsts.sort_unstable();

        let mut ranges = [(Offset::ZERO, Offset::ZERO); GAPS_MAX];
        for (range, bounds) in ranges.iter_mut().zip(firsts.windows(2)) {
            let run = &losses[bounds[0]..bounds[1]];
            *range = (run.first()?.start, run.last()?.end);
        }

        let offsets = losses.iter().map(|loss| loss.end.raw() - loss.start.raw()).sum();
        Some(Self { ranges, offsets })
    }

    /// Whether its ranges have only accepted losses.
    pub fn is_exact(&self) -> bool {
        self.ranges.iter().map(|(start, end)| end.raw() - start.raw()).sum::<i64>() == self.offsets
    }
}

/// The tier has the offsets `start..end`. The default is the head of a partition without a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// The partition's log start offset.
    pub start: Offset,
    /// The tiered end.
    pub end: Offset,
    /// A leader has gone on without the records before it, so their transactions may have lost their markers.
    #[serde(default)]
    pub evicted_end: Offset,
    /// The leader epoch of the last batch.
    pub last_epoch: LeaderEpoch,
    /// The bytes of the batches in the head's parts. After DeleteRecords it is too high until the next
    /// retention check.
    pub bytes: u64,
    /// The time that retention goes by for the first part; `NONE` if the manifest has to be read for it.
    pub oldest: Timestamp,
    /// The latest time that retention goes by for any part, or a later one.
    pub newest: Timestamp,
    /// When the manifest's first part was uploaded. Every copy of a head keeps it, because garbage collection
    /// compares only those of one partition number that agree in it.
    pub written: Timestamp,
    /// The stamp of the partition's last committed part. It never falls.
    pub stamp: Stamp,
    /// The manifest's root; `None` exactly if the range is empty.
    pub root: Option<Location>,
    /// The last part of another topic or generation, which no listing finds if its successor is lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<PartName>,
    /// Readers skip the lost parts in these ranges.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gaps: Option<Gaps>,
    /// The offset of the last DeleteRecords, by which a round tells that from retention.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deleted_end: Option<Offset>,
    /// The pinned snapshot that precedes that DeleteRecords. With it, a later leader can name the undo to a
    /// client that has lost its response and retries.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deleted_after: Option<SnapshotFacts>,
    /// After a read-only restore, a leader loads the snapshot's tail up to this offset into its log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tail_end: Option<Offset>,
    /// The log start when a leader found no node and began this head, unless that was offset 0. By it a round
    /// notices that an earlier head was removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_start: Option<Offset>,
}

impl Record for Head {
    const WHAT: &'static str = "a tier head";
}

impl Head {
    /// The head without the offsets before `start`. Beyond the tiered end, a new manifest begins.
    #[must_use]
    pub fn starting_at(self, start: Offset) -> Self {
        if start <= self.start {
            self
        } else if start >= self.end {
            self.emptied(start)
        } else {
            Self { start, oldest: Timestamp::NONE, ..self }
        }
    }

    /// The head after DeleteRecords.
    #[must_use]
    pub fn deleting_before(self, offset: Offset) -> Self {
        Self { deleted_end: self.deleted_end.max(Some(offset)), ..self.starting_at(offset) }
    }

    /// Whether readers skip the part that ends at `end`, if it is lost.
    pub fn skips(&self, end: Offset) -> bool {
        self.gaps.is_some_and(|gaps| gaps.ranges.iter().any(|range| range.0 < end && end <= range.1))
    }

    /// The entry that stands for its whole manifest.
    pub fn entry(&self) -> Option<Entry> {
        let Self { end, bytes, newest, origin, .. } = *self;
        let level = Entry::ROOT;
        let location = self.root?;
        Some(Entry {
            level,
            location,
            start: Offset::ZERO,
            end,
            bytes,
            max_timestamp: newest,
            newest,
            origin,
        })
    }

    /// Repeats on this head what retention made of `before`, a predecessor; `None` if that no longer fits.
    pub fn expired_like(self, before: &Self, expired: Self) -> Option<Self> {
        if self == *before {
            return Some(expired);
        }
        // An upload came between, which must not keep a busy partition from ever expiring.
        (expired.start > self.start).then(|| self.starting_at(expired.start))
    }

    /// The head of an empty manifest that begins at `start`.
    #[must_use]
    pub fn emptied(self, start: Offset) -> Self {
        let is_first = self == Self::default() && start > Offset::ZERO;
        let first_start = if is_first { Some(start) } else { self.first_start };

        let Self { stamp, deleted_end, deleted_after, .. } = self;
        Self { start, end: start, stamp, deleted_end, deleted_after, first_start, ..Self::default() }
    }
}
