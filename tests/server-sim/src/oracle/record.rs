//! A record carries its id, so that it can be recognised in a response and on a disk.

use std::time::Duration;

use loggos_protocol::batch::{Record, RecordHeader};

use super::{PartitionId, TransactionId};

const MARK: &[u8; 8] = b"<record>";
const LABEL_BYTES: usize = MARK.len() + size_of::<RecordId>();

/// Ids rise in the order in which records are made.
pub type RecordId = usize;

#[derive(Clone, Copy, Debug)]
pub struct Sent {
    pub id: RecordId,
    pub partition: PartitionId,
    pub key: u8,
    /// The bytes of its value before the label; `None` in a tombstone.
    pub padding: Option<usize>,
    /// Its timestamp, since the start of the run.
    pub made_at: Duration,
    /// Compression hides the label, so the oracle can't tell which disks have the record.
    pub is_compressed: bool,
    /// The id and epoch of an idempotent producer.
    pub producer: Option<(i64, i16)>,
    pub transaction: Option<TransactionId>,
    /// The offset that a mirror has given it.
    pub given_offset: Option<i64>,
}

impl Sent {
    pub const fn is_tombstone(&self) -> bool {
        self.padding.is_none()
    }

    /// The label stands twice, because the end of a page may divide one.
    fn labels(&self) -> Vec<u8> {
        [*MARK, self.id.to_be_bytes()].concat().repeat(2)
    }

    pub fn value(&self) -> Option<Vec<u8>> {
        let mut value = vec![b'a' + (self.id % 26) as u8; self.padding?];
        value.extend(self.labels());
        Some(value)
    }

    /// A tombstone has its label in a header.
    pub fn headers(&self) -> Vec<RecordHeader> {
        if !self.is_tombstone() {
            return Vec::new();
        }
        vec![RecordHeader { key: "label".into(), value: Some(self.labels().into()) }]
    }

    pub fn id_of(record: &Record) -> RecordId {
        let labelled = record.value.as_ref().or_else(|| record.headers.first()?.value.as_ref());
        id_in(labelled.expect("a record that was sent"))
    }

    /// Whether a fetched record has this key and value.
    pub fn matches(&self, record: &Record) -> bool {
        record.key.as_deref() == Some(&[self.key]) && record.value.as_deref() == self.value().as_deref()
    }
}

fn id_in(labelled: &[u8]) -> RecordId {
    RecordId::from_be_bytes(*labelled.last_chunk().expect("a value that was sent"))
}

/// How many of these bytes are the padding of values, at least. Only a padding is a long run of one letter.
pub fn padding_in(bytes: &[u8]) -> usize {
    const RUN: usize = 32;
    let is_padding = |run: &&[u8; RUN]| run[0].is_ascii_lowercase() && **run == [run[0]; RUN];
    bytes.as_chunks().0.iter().filter(is_padding).count() * RUN
}

pub fn ids_in(bytes: &[u8]) -> impl Iterator<Item = RecordId> {
    let labels =
        memchr::memmem::find_iter(bytes, MARK).filter_map(|start| bytes.get(start..start + LABEL_BYTES));
    labels.map(id_in)
}
