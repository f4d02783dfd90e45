//! Packs and tails. A partition's *tail* is what a snapshot has after its head. A *pack* holds pieces of the
//! tails that one broker leads, so that quiet partitions share a request. Only a restore reads packs.

use std::fmt;
use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use loggos_protocol::batch;
use loggos_protocol::ids::{BrokerId, LeaderEpoch, Offset};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::store::Store;
use crate::{Head, History, TierError};

/// The directory of all packs.
pub const PACKS: &str = "packs";
/// The most bytes in a pack. A larger batch goes alone.
pub const PACK_BYTES: usize = 8 << 20;
/// From so many ranges on, the last ones of a tail are packed again as one.
const RANGES_MAX: usize = 10;

/// `packs/<snapshot number>-<broker>-<random>`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PackName {
    /// The snapshot that it was written for.
    pub number: u64,
    pub broker: BrokerId,
    pub random: u64,
}

impl PackName {
    /// Reads what `Display` writes.
    pub fn parse(text: &str) -> Option<Self> {
        let mut fields = text.strip_prefix(PACKS)?.strip_prefix('/')?.splitn(3, '-');
        let name = Self {
            number: fields.next()?.parse().ok()?,
            broker: BrokerId::new(fields.next()?.parse().ok()?),
            random: u64::from_str_radix(fields.next()?, 16).ok()?,
        };
        (name.to_string() == text).then_some(name)
    }
}

impl fmt::Display for PackName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PACKS}/{}-{}-{:016x}", self.number, self.broker, self.random)
    }
}

impl Serialize for PackName {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for PackName {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::parse(&String::deserialize(deserializer)?).ok_or_else(|| de::Error::custom("not a pack's name"))
    }
}

/// Whole batches of one partition in a pack, with the offsets `start..end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackRange {
    pub pack: PackName,
    pub position: u64,
    pub len: u64,
    /// Their CRC-32.
    pub crc: u32,
    pub start: Offset,
    pub end: Offset,
}

impl PackRange {
    /// Its checked bytes.
    pub fn read(&self, store: &dyn Store) -> Result<Bytes, TierError> {
        let name = self.pack.to_string();
        let bytes = store.get(&name, Some(self.position..self.position.saturating_add(self.len)))?;
        let is_intact = bytes.len() as u64 == self.len && crc32fast::hash(&bytes) == self.crc;
        if is_intact { Ok(bytes) } else { Err(TierError::Corrupt(name)) }
    }
}

/// Fills and uploads one broker's packs of a round, with one in memory.
pub struct Packer<'a> {
    store: &'a dyn Store,
    name: PackName,
    content: Vec<u8>,
}

impl<'a> Packer<'a> {
    /// `name` is that of the first pack.
    pub fn new(store: &'a dyn Store, name: PackName) -> Self {
        Self { store, name, content: Vec::new() }
    }

    /// The range exists once a later [`Packer::flush`] has succeeded.
    pub fn push(&mut self, batches: &[u8], offsets: Range<Offset>) -> Result<PackRange, TierError> {
        if self.content.len() + batches.len() > PACK_BYTES {
            self.flush()?;
        }
        let (position, len, crc) =
            (self.content.len() as u64, batches.len() as u64, crc32fast::hash(batches));
        self.content.extend_from_slice(batches);
        Ok(PackRange { pack: self.name, position, len, crc, start: offsets.start, end: offsets.end })
    }

    pub fn flush(&mut self) -> Result<(), TierError> {
        if !self.content.is_empty() {
            let name = self.name.to_string();
            self.name.random = self.name.random.wrapping_add(1);
            self.store.put(&name, std::mem::take(&mut self.content).into())?;
        }
        Ok(())
    }
}

/// The offsets from a head's end up to `end`: first in parts, then in packs. Its sources may overlap.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tail {
    /// The leader's head, if parts were committed during the round.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parts: Option<Head>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub packs: Vec<PackRange>,
    /// The leader's high watermark, unless the snapshot is inexact. Never before the head's end.
    pub end: Offset,
    /// The leader epoch of the last batch in `packs`.
    pub last_epoch: LeaderEpoch,
    /// Where the tail ended in the snapshot before, between the head's end and `end`. The markers before it
    /// were written before this snapshot's transactions were read.
    pub previous_end: Offset,
}

impl Tail {
    /// No records after `head`.
    pub fn empty(head: &Head) -> Self {
        Self { end: head.end, previous_end: head.end, last_epoch: head.last_epoch, ..Self::default() }
    }

    /// The offset from which the next round packs, if it has `new_bytes` after this tail. A quiet partition
    /// would gain a range each round, so its small last ones are packed again.
    pub fn reusable_end(&self, tiered_end: Offset, new_bytes: u64) -> Offset {
        let mut ranges = &self.packs[self.packs.partition_point(|range| range.end <= tiered_end)..];
        if ranges.first().is_none_or(|first| first.start > tiered_end) {
            return tiered_end;
        }
        let mut bytes = if ranges.len() >= RANGES_MAX { new_bytes } else { 0 };
        while let [earlier @ .., last] = ranges
            && last.len <= 2 * bytes
            && bytes + last.len <= PACK_BYTES as u64
        {
            (ranges, bytes) = (earlier, bytes + last.len);
        }
        ranges.last().map_or(tiered_end, |last| last.end)
    }

    /// Visits the batches after `head` in order, a part or a range at a time, until `visit` breaks. They have
    /// valid checksums, and no gap or overlap; only the first may begin before the head's end.
    pub fn read(
        &self,
        head: &Head,
        history: &History,
        mut visit: impl FnMut(Bytes) -> ControlFlow<()>,
    ) -> Result<(), TierError> {
        let parts = self.parts.map(|later| history.parts_from(&later, head.end, usize::MAX)).transpose()?;
        let parts = parts
            .into_iter()
            .flatten()
            .map(|part| history.body(&part).map(|body| (part.location.part.to_string(), body.batches)));
        let packs = self.packs.iter().map(|range| {
            range.read(history.store().as_ref()).map(|batches| (range.pack.to_string(), batches))
        });
        let mut next = head.end;
        for source in parts.chain(packs) {
            let (name, batches) = source?;
            let rest = continuation(&batches, &mut next).ok_or(TierError::Corrupt(name))?;
            if !rest.is_empty() && visit(rest).is_break() {
                return Ok(());
            }
        }
        if next == self.end { Ok(()) } else { Err(TierError::Corrupt(format!("{PACKS}/ at offset {next}"))) }
    }
}

/// The batches that end after `next`, which moves behind them; `None` if one is corrupt or missing.
fn continuation(batches: &Bytes, next: &mut Offset) -> Option<Bytes> {
    let (mut skipped, mut len) = (0, 0);
    for view in batch::scan(batches) {
        let view = view.ok().filter(|view| view.check_crc().is_ok() && view.header.base_offset <= *next)?;
        len += view.bytes.len();
        if view.header.next_offset() <= *next {
            skipped = len;
        }
        *next = view.header.next_offset().max(*next);
    }
    (len == batches.len()).then(|| batches.slice(skipped..))
}
