//! A partition's manifest: a tree of pages in the trailers of its parts, so that it costs no request of its
//! own. A page lies in the last part that it covers, and so lasts as long as any of its data. Pure.

use std::ops::Range;

use loggos_protocol::ids::{LeaderEpoch, Offset, Timestamp};
use serde::{Deserialize, Serialize};

use crate::PartName;

/// So many entries of one level become a page. Three levels of 64 cover 2 TiB.
const FAN_OUT: usize = if cfg!(test) { 3 } else { 64 };

/// Checksummed bytes in a part.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Location {
    pub part: PartName,
    pub position: u64,
    pub len: u64,
    /// The CRC-32 of the bytes.
    pub crc: u32,
}

impl Location {
    pub const fn range(&self) -> Range<u64> {
        self.position..self.position.saturating_add(self.len)
    }
}

/// A part's body at level 0, and above that a page with entries of the level below.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub level: u8,
    #[serde(flatten)]
    pub location: Location,
    /// The first offset that the entry covers. The first batch may begin earlier.
    pub start: Offset,
    /// The offset after its last batch.
    pub end: Offset,
    /// The bytes of its batches.
    pub bytes: u64,
    /// The greatest timestamp of its records, or `NONE`.
    pub max_timestamp: Timestamp,
    /// The time that retention goes by: `max_timestamp`, or the upload's for records without timestamps.
    pub newest: Timestamp,
    /// Of a page: the [`Head::origin`](crate::Head::origin) of its time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<PartName>,
}

impl Entry {
    /// The level of a root. A later root has such an entry if it couldn't read its predecessor.
    pub(crate) const ROOT: u8 = 100;
    /// The level of the offsets that only a lost page lists. It is never stored.
    pub(crate) const LOST: u8 = u8::MAX;

    /// Whether it has entries that can be read or salvaged.
    pub const fn is_page(&self) -> bool {
        self.level > 0 && self.level != Self::LOST
    }
}

/// Entries in the order of their offsets. In a root the levels fall; in any other page they are equal.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    pub entries: Vec<Entry>,
    /// In a root, each leader epoch with its first offset.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub epochs: Vec<(LeaderEpoch, Offset)>,
    /// In a root, the producer state that the batches before the tiered end have left.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub producers: Option<Location>,
}

impl Page {
    /// Adds a part to a root. `write` stores each page that this fills.
    pub(crate) fn push(
        &mut self,
        part: Entry,
        origin: Option<PartName>,
        mut write: impl FnMut(&Self) -> Location,
    ) {
        assert!(self.entries.last().is_none_or(|last| last.end == part.start), "a gap in a manifest");
        self.entries.push(part);

        while let Some(at) = self.entries.len().checked_sub(FAN_OUT)
            && let first = self.entries[at]
            && self.entries[at..].iter().all(|entry| entry.level == first.level)
        {
            let page = Self { entries: self.entries.split_off(at), ..Self::default() };
            let covered = page.entries[1..].iter().fold(first, |all, entry| Entry {
                end: entry.end,
                bytes: all.bytes + entry.bytes,
                max_timestamp: all.max_timestamp.max(entry.max_timestamp),
                newest: all.newest.max(entry.newest),
                ..all
            });
            self.entries.push(Entry { level: first.level + 1, location: write(&page), origin, ..covered });
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a page has only lists, text and numbers")
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }
}
