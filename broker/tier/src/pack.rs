//! Packs and tails, which put the records that aren't tiered yet into a snapshot.
//!
//! The tier stores a partition's batches in objects called *parts*, and its *head* says which offsets those
//! cover. Each *round* makes a snapshot of the registry with all heads, from which a cluster can be restored.
//!
//! A partition's *tail* is what a snapshot has after its head. A *pack* holds pieces of the tails that one
//! broker leads, so that quiet partitions share a request. Only a restore reads packs.
//!
//! A round reuses the ranges that earlier ones have packed, while uploads move the head on. So a range may
//! begin with batches that a part has too, and the reader skips those.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;

use bytes::Bytes;
use loggos_protocol::batch::{self, Batch};
use loggos_protocol::ids::{BrokerId, LeaderEpoch, Offset};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::loss::{self, Loss};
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
    /// The CRC-32 of the batches.
    pub crc: u32,
    pub start: Offset,
    pub end: Offset,
}

impl PackRange {
    /// Reads the range's bytes, and checks them.
    pub fn read(&self, store: &dyn Store) -> Result<Bytes, TierError> {
        let name = self.pack.to_string();
        let bytes = store.get(&name, Some(self.position..self.position.saturating_add(self.len)))?;
        let is_intact = bytes.len() as u64 == self.len && crc32fast::hash(&bytes) == self.crc;
        if is_intact { Ok(bytes) } else { Err(TierError::Corrupt(name)) }
    }
}

/// The packs in a store, with their lengths.
pub fn list(store: &dyn Store) -> Result<BTreeMap<PackName, u64>, TierError> {
    let mut packs = BTreeMap::new();
    store.list(PACKS, &mut |object| {
        if let Some(pack) = PackName::parse(&object.name) {
            packs.insert(pack, object.len);
        }
    })?;
    Ok(packs)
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

    /// Adds batches to the current pack. Their range exists once a later [`Packer::flush`] has succeeded.
    pub fn push(&mut self, batches: &[u8], offsets: Range<Offset>) -> Result<PackRange, TierError> {
        if self.content.len() + batches.len() > PACK_BYTES {
            self.flush()?;
        }

        let position = self.content.len() as u64;
        let len = batches.len() as u64;
        let crc = crc32fast::hash(batches);
        self.content.extend_from_slice(batches);
        Ok(PackRange { pack: self.name, position, len, crc, start: offsets.start, end: offsets.end })
    }

    pub fn flush(&mut self) -> Result<(), TierError> {
        if !self.content.is_empty() {
            let name = self.name.to_string();
            // A failed upload may still arrive, so its name is never used again. The caller must then discard
            // the ranges that it got for this pack.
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
        // Ranges that don't continue the head would leave a gap.
        if ranges.first().is_none_or(|first| first.start > tiered_end) {
            return tiered_end;
        }

        // A range is packed again only if it grows by at least half, which bounds how often a byte is copied.
        let mut bytes = if ranges.len() >= RANGES_MAX { new_bytes } else { 0 };
        while let [earlier @ .., last] = ranges
            && last.len <= 2 * bytes
            && bytes + last.len <= PACK_BYTES as u64
        {
            ranges = earlier;
            bytes += last.len;
        }
        ranges.last().map_or(tiered_end, |last| last.end)
    }

    /// Whether a [`list`] has all of its ranges.
    pub fn is_within(&self, packs: &BTreeMap<PackName, u64>) -> bool {
        self.packs.iter().all(|range| {
            packs.get(&range.pack).is_some_and(|len| range.position.saturating_add(range.len) <= *len)
        })
    }

    /// The batches after `head`, with placeholders for the losses. They have valid checksums, and no gap or
    /// overlap; only the first may begin before the head's end.
    pub fn read(&self, head: &Head, history: &History) -> Result<(Vec<Batch>, Vec<Loss>), TierError> {
        let parts = self.parts.map(|later| history.leaves(&later, head.end)).transpose()?;
        let parts = parts.into_iter().flatten().map(|part| {
            (part.location.part.to_string(), part.end, history.body(&part).map(|body| body.batches))
        });
        let packs = self
            .packs
            .iter()
            .map(|range| (range.pack.to_string(), range.end, range.read(history.store().as_ref())));

        let mut batches = Vec::<Batch>::new();
        let mut losses = Vec::new();
        let mut next = head.end;
        for (name, end, read) in parts.chain(packs) {
            let start = next;
            match read.and_then(|bytes| continuation(&bytes, &mut next).ok_or(TierError::Corrupt(name))) {
                Ok(rest) => batches.extend(batch::split(rest).map_while(Result::ok)),
                Err(error) if error.is_data_loss() => {
                    next = end.max(start);
                    losses.extend(drop_undecided(&mut batches));
                    let epoch = batches.last().map_or(head.last_epoch, |last| last.header.leader_epoch);
                    batches.extend(loss::placeholders(start..next, epoch.max(LeaderEpoch::new(0))));
                    losses.push(Loss { offsets: start..next, cause: error.to_string() });
                }
                Err(error) => return Err(error),
            }
        }

        if next == self.end {
            Ok((batches, losses))
        } else {
            Err(TierError::Corrupt(format!("{PACKS}/ at offset {next}")))
        }
    }
}

/// Empties the transactions that are open before a loss, since a later marker may be that of another.
fn drop_undecided(batches: &mut [Batch]) -> Vec<Loss> {
    let mut decided = BTreeSet::new();
    let mut losses = Vec::new();
    for batch in batches.iter_mut().rev() {
        let header = batch.header;
        if header.is_control() {
            decided.insert(header.producer_id);
        } else if header.is_transactional() && !decided.contains(&header.producer_id) {
            *batch = Batch::placeholder(header.base_offset, header.last_offset_delta, header.leader_epoch);
            let cause = "the outcome of their transaction is lost".to_owned();
            losses.push(Loss { offsets: header.base_offset..header.next_offset(), cause });
        }
    }
    losses.reverse();
    losses
}

/// The batches that end after `next`, which moves behind them; `None` if one is corrupt or missing.
fn continuation(batches: &Bytes, next: &mut Offset) -> Option<Bytes> {
    let mut skipped = 0;
    let mut len = 0;
    for view in batch::scan(batches) {
        let view = view.ok()?;
        if view.check_crc().is_err() || view.header.base_offset > *next {
            return None;
        }

        len += view.bytes.len();
        if view.header.next_offset() <= *next {
            skipped = len;
        }
        *next = view.header.next_offset().max(*next);
    }
    (len == batches.len()).then(|| batches.slice(skipped..))
}
