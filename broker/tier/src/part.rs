//! A part: whole batches as the log has them, then the aborted transactions that overlap them (together its
//! *body*), then producer state, the manifest's new pages and its root. Pure.

use bytes::{Buf, Bytes};
use loggos_log::{AbortedTransaction, LeaderEpochCache};
use loggos_protocol::batch;
use loggos_protocol::ids::{LeaderEpoch, Offset, PartitionId, ProducerId, Timestamp, TopicId};

use crate::{Entry, Head, Location, Page, PartBuffer, PartName, Stamp};

/// The most bytes of batches in a part. A larger batch goes alone.
pub const PART_BYTES: usize = 8 << 20;
/// An aborted transaction is three big-endian `i64`: its producer id, its first offset and its marker's.
const ABORTED_BYTES: usize = 24;

/// A part's checked content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Body {
    pub batches: Bytes,
    /// The aborted transactions that overlap the batches, in the order of their first offsets.
    pub aborted: Vec<AbortedTransaction>,
}

impl Body {
    /// Splits the bytes at a part's location; `None` if they are corrupt.
    pub fn decode(entry: &Entry, mut bytes: Bytes) -> Option<Self> {
        if bytes.len() as u64 != entry.location.len || crc32fast::hash(&bytes) != entry.location.crc {
            return None;
        }

        let aborted = decode_aborted(bytes.get(usize::try_from(entry.bytes).ok()?..)?)?;
        bytes.truncate(entry.bytes as usize);
        Some(Self { batches: bytes, aborted })
    }
}

/// Reads what follows a body's batches.
pub fn decode_aborted(bytes: &[u8]) -> Option<Vec<AbortedTransaction>> {
    let (entries, []) = bytes.as_chunks::<ABORTED_BYTES>() else { return None };

    let decode = |mut bytes: &[u8]| AbortedTransaction {
        producer_id: ProducerId::new(bytes.get_i64()),
        first_offset: Offset::new(bytes.get_i64()),
        last_offset: Offset::new(bytes.get_i64()),
    };
    Some(entries.iter().map(|entry| decode(entry)).collect())
}

/// Builds a partition's next parts. Each continues the one before, so they can be uploaded in parallel and
/// any prefix of them can be committed.
#[derive(Clone, Debug)]
pub struct Builder {
    pub topic_id: TopicId,
    pub partition: PartitionId,
    /// The owner's generation and the writer's leader epoch, for the stamps.
    pub writer: (u32, LeaderEpoch),
    /// The head after the last part.
    pub head: Head,
    /// The root page of that head.
    pub root: Page,
}

/// A part that is yet to be uploaded.
#[derive(Clone, Debug)]
pub struct Built {
    pub name: PartName,
    pub content: Bytes,
    /// The head that ends with this part.
    pub head: Head,
    pub root: Page,
}

impl Builder {
    /// Makes the next part out of whole batches with valid checksums; `None` unless they continue the head.
    /// `producers` is a copy of the producer state at the part's end.
    pub fn push(
        &mut self,
        batches: impl Into<PartBuffer>,
        mut aborted: Vec<AbortedTransaction>,
        producers: Option<Vec<u8>>,
        random: u64,
        now: Timestamp,
    ) -> Option<Built> {
        let batches: PartBuffer = batches.into();
        let Self { topic_id, partition, writer: (generation, leader_epoch), head, .. } = *self;
        let mut epochs = LeaderEpochCache::new(self.root.epochs.iter().copied());
        let mut end = head.end;
        let mut last_epoch = head.last_epoch;
        let mut max_timestamp = Timestamp::NONE;
        let mut bytes = 0;

        for view in batch::scan(&batches) {
            let view = view.ok()?;
            let header = view.header;
            // The first batch may begin before the head's end, as after DeleteRecords into the middle of it.
            let is_next = header.base_offset == end || (bytes == 0 && header.base_offset < end);
            if !is_next || header.next_offset() <= end {
                return None;
            }

            epochs.assign(header.leader_epoch, end);
            end = header.next_offset();
            last_epoch = header.leader_epoch;
            max_timestamp = max_timestamp.max(greatest_time(&view));
            bytes += view.bytes.len();
        }
        if bytes == 0 || bytes != batches.len() {
            return None;
        }

        let stamp = Stamp { generation, leader_epoch, sequence: head.stamp.sequence + 1 };
        let name = PartName { topic_id, partition, stamp, random };
        let before = self.root.entries.last().map(|last| last.location.part);
        // Salvage lists only parts of one lineage, so the first part of a fork or a restore names the one
        // before it.
        let origin = before.filter(|before| before.lineage() != name.lineage()).or(head.origin);

        let mut content = batches;
        aborted.sort_unstable_by_key(|aborted| aborted.first_offset);
        for aborted in aborted {
            content.append(&aborted.producer_id.raw().to_be_bytes());
            content.append(&aborted.first_offset.raw().to_be_bytes());
            content.append(&aborted.last_offset.raw().to_be_bytes());
        }
        let location = located(name, 0, &content);
        let bytes = bytes as u64;

        self.root.producers = producers.as_ref().map(|copy| located(name, location.len, copy));
        content.append(&producers.unwrap_or_default());

        let newest = if max_timestamp.raw() >= 0 { max_timestamp } else { now };
        let mut write = |page: &Page| {
            let position = content.len() as u64;
            let encoded = page.encode();
            content.append(&encoded);
            located(name, position, &encoded)
        };

        // Only the new root drops the expired entries. Snapshots and forks keep their own, earlier roots.
        self.root.entries.retain(|entry| entry.end > head.start);
        let entry =
            Entry { level: 0, location, start: head.end, end, bytes, max_timestamp, newest, origin: None };
        self.root.push(entry, origin, &mut write);
        epochs.start_from(head.start);
        self.root.epochs = epochs.pairs().to_vec();

        // Garbage collection identifies a manifest by `written`, so only its first part sets that.
        let (oldest, written) = if head.root.is_some() { (head.oldest, head.written) } else { (newest, now) };
        let root = Some(write(&self.root));
        self.head = Head {
            end,
            last_epoch,
            bytes: head.bytes + bytes,
            oldest,
            newest: head.newest.max(newest),
            written,
            stamp,
            root,
            origin,
            ..head
        };
        Some(Built { name, content: content.into(), head: self.head, root: self.root.clone() })
    }
}

/// A batch's greatest timestamp, which an old leader may have left out of its header.
fn greatest_time(view: &batch::BatchView<'_>) -> Timestamp {
    if view.header.has_max_timestamp() {
        return view.header.max_timestamp;
    }
    let batch = batch::Batch::from_bytes(&Bytes::copy_from_slice(view.bytes));
    batch.and_then(|batch| batch.greatest_time()).unwrap_or(Timestamp::NONE)
}

fn located(part: PartName, position: u64, bytes: &[u8]) -> Location {
    Location { part, position, len: bytes.len() as u64, crc: crc32fast::hash(bytes) }
}
