//! The format of a log's entries in the commit journal: appends, and every other change to which bytes belong
//! to the log (rule 1 of write-path.md). Each entry names its replica by topic id, partition and incarnation,
//! so that a deleted replica's records never reappear under a reused topic name.
//!
//! ```text
//! kind u8 | topic id 16 | partition i32 | incarnation u64 | a i64 | b u64 | then, for an append: the batch
//! ```
//! For an append, `a` is the segment's base offset and `b` the position in the file. A truncation gives its
//! truncation point in the same way, followed by the new log end offset. For a moved log start, `a` is the
//! new offset. A reference is an append with the batch's header and maximum timestamp (i64) in place of the
//! batch. A fragment is an append of a part of a batch.

use bytes::{Buf, Bytes};
use loggos_protocol::batch::{Batch, BatchHeader, HEADER_LEN};
use loggos_protocol::coding::BufExt;
use loggos_protocol::ids::{Offset, PartitionId, Timestamp, TopicId};
use loggos_storage::journal::{self, EntrySink, JournalError};

use crate::LogId;

/// The size of an entry's fixed header, which precedes the batch.
const HEAD: usize = 1 + 16 + 4 + 8 + 8 + 8;
/// The size of a `Reference` entry.
pub(super) const REFERENCE_BYTES: usize = HEAD + HEADER_LEN + 8;
/// A larger batch is split into `Fragment` entries of this size, which is well below the size of the smallest
/// journal file.
const FRAGMENT_BYTES: usize = 256 << 10;

const APPEND: u8 = 1;
const TRUNCATE: u8 = 2;
const LOG_START: u8 = 3;
const CREATE: u8 = 4;
const DELETE: u8 = 5;
const REFERENCE: u8 = 6;
const FRAGMENT: u8 = 7;

/// A change to a log, as one journal entry records it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LogChange {
    /// A batch was written at this position.
    Append {
        segment: Offset,
        position: u64,
        /// The batch as it is stored.
        batch: Bytes,
    },
    /// A batch is at this position of the segment, but this entry has only the batch's header. Replay needs
    /// no more: either the segment was synced, or earlier `Fragment` entries hold the batch's bytes.
    Reference {
        segment: Offset,
        position: u64,
        /// The batch's header, with its length and checksum.
        header: BatchHeader,
        /// The maximum timestamp of the batch's records.
        time: Timestamp,
    },
    /// A part of a batch that is too large for one entry was written at this position.
    Fragment {
        segment: Offset,
        position: u64,
        bytes: Bytes,
    },
    /// The log was truncated at this position.
    Truncate {
        /// The log end offset after the truncation.
        end: Offset,
        /// The base offset of the last segment after the truncation.
        segment: Offset,
        /// The last segment's length after the truncation.
        position: u64,
    },
    /// The log start moved to this offset.
    LogStart(Offset),
    /// The log was created, for the topic of this name.
    Create(String),
    Delete,
}

/// A batch that was appended to a segment, and is yet to be journalled.
#[derive(Debug)]
pub(crate) struct UnjournalledBatch {
    pub segment: Offset,
    pub position: u64,
    pub batch: Batch,
    /// The maximum timestamp of the batch's records.
    pub time: Timestamp,
}

impl UnjournalledBatch {
    /// Queues the journal entries from which replay can restore this batch.
    #[inline]
    pub(super) fn push_copy(&self, sink: &mut EntrySink<'_>, id: &LogId) -> Result<(), JournalError> {
        if self.batch.payload.len() <= FRAGMENT_BYTES {
            self.push_append(sink, id)
        } else {
            self.push_fragments(sink, id)
        }
    }

    #[inline(always)]
    fn push_append(&self, sink: &mut EntrySink<'_>, id: &LogId) -> Result<(), JournalError> {
        let mut both_heads = [0; HEAD + HEADER_LEN];
        both_heads[..HEAD].copy_from_slice(&head(APPEND, id, self.segment, self.position));
        both_heads[HEAD..].copy_from_slice(&self.batch.header.encode());
        sink.push(&both_heads, &self.batch.payload)
    }

    fn push_fragments(&self, sink: &mut EntrySink<'_>, id: &LogId) -> Result<(), JournalError> {
        let payload = &self.batch.payload;
        let header = Bytes::copy_from_slice(&self.batch.header.encode());
        let parts = payload.chunks(FRAGMENT_BYTES).map(|part| payload.slice_ref(part));

        let mut position = self.position;
        for bytes in [header].into_iter().chain(parts) {
            sink.push(&head(FRAGMENT, id, self.segment, position), &bytes)?;
            position += bytes.len() as u64;
        }
        debug_assert_eq!(position, self.position + self.batch.len() as u64, "the fragments cover the batch");

        // Replaying a `Fragment` entry only writes bytes into the segment file. The `Reference` entry makes
        // replay add the batch to the log, and so must follow all fragments.
        self.push_reference(sink, id)
    }

    /// Queues the journal entry that has only this batch's position and header. For a batch whose bytes are
    /// already durable, in its segment or in earlier `Fragment` entries.
    pub(super) fn push_reference(&self, sink: &mut EntrySink<'_>, id: &LogId) -> Result<(), JournalError> {
        if self.batch.header.is_control() {
            // A transaction marker is journalled whole, because only its record says whether the transaction
            // commits or aborts.
            return self.push_append(sink, id);
        }

        let Self { segment, position, time, .. } = *self;
        let entry = change(id, &LogChange::Reference { segment, position, header: self.batch.header, time });
        sink.push(&entry.head, &entry.body)
    }
}

pub(crate) fn change(id: &LogId, change: &LogChange) -> journal::Entry {
    let entry = |kind, a, b, body| journal::Entry { head: head(kind, id, a, b).to_vec(), body };
    match change {
        LogChange::Append { segment, position, batch } => entry(APPEND, *segment, *position, batch.clone()),
        LogChange::Fragment { segment, position, bytes } => {
            entry(FRAGMENT, *segment, *position, bytes.clone())
        }
        LogChange::Reference { segment, position, header, time } => {
            let head = head(REFERENCE, id, *segment, *position);
            let head = [&head[..], &header.encode(), &time.raw().to_be_bytes()].concat();
            journal::Entry { head, body: Bytes::new() }
        }
        LogChange::Truncate { end, segment, position } => {
            entry(TRUNCATE, *segment, *position, Bytes::copy_from_slice(&end.raw().to_be_bytes()))
        }
        LogChange::LogStart(offset) => entry(LOG_START, *offset, 0, Bytes::new()),
        LogChange::Create(topic) => entry(CREATE, Offset::ZERO, 0, Bytes::from(topic.clone())),
        LogChange::Delete => entry(DELETE, Offset::ZERO, 0, Bytes::new()),
    }
}

#[inline]
fn head(kind: u8, id: &LogId, a: Offset, b: u64) -> [u8; HEAD] {
    let mut bytes = [kind; HEAD];
    bytes[1..17].copy_from_slice(&id.topic_id.to_bytes());
    bytes[17..21].copy_from_slice(&id.partition.raw().to_be_bytes());
    bytes[21..29].copy_from_slice(&id.incarnation.to_be_bytes());
    bytes[29..37].copy_from_slice(&a.raw().to_be_bytes());
    bytes[37..].copy_from_slice(&b.to_be_bytes());

    debug_assert!(!is_newer(&bytes), "this version replays every kind that it writes");
    bytes
}

/// Identifies a partition's replica, in journal entries and in the log directory. A replica that is deleted
/// and created again gets another `incarnation` number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ReplicaIncarnation {
    pub topic_id: TopicId,
    pub partition: PartitionId,
    /// Distinguishes replicas of the same partition over time.
    pub incarnation: u64,
}

impl ReplicaIncarnation {
    /// All incarnations of a topic partition.
    pub(crate) const fn all_of(topic_id: TopicId, partition: PartitionId) -> std::ops::RangeInclusive<Self> {
        Self { topic_id, partition, incarnation: 0 }..=Self { topic_id, partition, incarnation: u64::MAX }
    }
}

/// Whether an entry is of a kind that a later version has added.
pub(crate) fn is_newer(bytes: &[u8]) -> bool {
    bytes.first().is_some_and(|kind| *kind > FRAGMENT)
}

/// Decodes a journal entry. Returns `None` for bytes that no version of Loggos writes.
pub(crate) fn decode(bytes: &Bytes) -> Option<(ReplicaIncarnation, LogChange)> {
    let mut head = &bytes[..];
    let kind = head.try_get_u8().ok()?;
    let topic_id = TopicId::from_bytes(head.try_get_array().ok()?);
    let partition = PartitionId::new(head.try_get_i32().ok()?);
    let incarnation = head.try_get_u64().ok()?;
    let a = Offset::new(head.try_get_i64().ok()?);
    let b = head.try_get_u64().ok()?;
    let rest = bytes.slice(HEAD..);

    let change = match kind {
        APPEND => LogChange::Append { segment: a, position: b, batch: rest },
        FRAGMENT => LogChange::Fragment { segment: a, position: b, bytes: rest },
        REFERENCE => {
            let (header, time) = rest.split_last_chunk()?;
            let header = BatchHeader::decode(header).ok()?;
            let time = Timestamp::new(i64::from_be_bytes(*time));
            LogChange::Reference { segment: a, position: b, header, time }
        }
        TRUNCATE => {
            let end = Offset::new(i64::from_be_bytes(rest.as_ref().try_into().ok()?));
            LogChange::Truncate { end, segment: a, position: b }
        }
        LOG_START => LogChange::LogStart(a),
        CREATE => LogChange::Create(String::from_utf8(rest.to_vec()).ok()?),
        DELETE => LogChange::Delete,
        _ => return None,
    };
    Some((ReplicaIncarnation { topic_id, partition, incarnation }, change))
}

#[cfg(test)]
mod tests {
    use super::*;
    use loggos_protocol::batch::{BatchBuilder, BatchOptions, RecordView};
    use proptest::prelude::*;

    fn id() -> LogId {
        LogId {
            topic_id: TopicId::from_bytes([7; 16]),
            topic: "t".into(),
            partition: PartitionId::new(3),
            incarnation: 9,
        }
    }

    #[test]
    fn every_change_reads_back() {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.push(&RecordView { key: None, value: None, headers: &[], timestamp: Timestamp::new(8) });
        let header = builder.build().header;
        let changes = [
            LogChange::Append { segment: Offset::new(5), position: 77, batch: Bytes::from_static(b"batch") },
            LogChange::Truncate { end: Offset::new(4), segment: Offset::new(2), position: 90 },
            LogChange::Fragment { segment: Offset::new(5), position: 78, bytes: Bytes::from_static(b"at") },
            LogChange::Reference { segment: Offset::new(5), position: 77, header, time: Timestamp::new(8) },
            LogChange::LogStart(Offset::new(2)),
            LogChange::Create("orders".to_owned()),
            LogChange::Delete,
        ];
        for expected in changes {
            let entry = change(&id(), &expected);
            let bytes = Bytes::from([&entry.head[..], &entry.body].concat());
            let (replica, found) = decode(&bytes).expect("ours");
            assert_eq!((replica, found), (id().replica(), expected));
        }
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_without_harm(bytes in proptest::collection::vec(any::<u8>(), 0..130)) {
            decode(&Bytes::from(bytes));
        }
    }
}
