//! A partition's head: the only mutable state of its tier. Pure.

use loggos_protocol::ids::{LeaderEpoch, Offset, Timestamp};
use loggos_protocol::registry::record::Record;
use serde::{Deserialize, Serialize};

use crate::{Location, Stamp};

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
    /// The bytes of the batches in its parts. After DeleteRecords it is too high until the next retention
    /// check.
    pub bytes: u64,
    /// The time that retention goes by for the first part; `NONE` if the manifest has to be read for it.
    pub oldest: Timestamp,
    /// No part has a later such time.
    pub newest: Timestamp,
    /// When the manifest's first part was uploaded. Every copy of a head keeps it, because garbage collection
    /// compares only those of one partition number that agree in it.
    pub written: Timestamp,
    /// The stamp of the partition's last committed part. It never falls.
    pub stamp: Stamp,
    /// The manifest's root; `None` exactly if the range is empty.
    pub root: Option<Location>,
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
        Self { start, end: start, stamp: self.stamp, ..Self::default() }
    }
}
