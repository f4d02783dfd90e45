//! A record's value carries its id, so that it can be recognised in a response and on a disk.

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
    pub padding: usize,
    /// The id and epoch of an idempotent producer.
    pub producer: Option<(i64, i16)>,
    pub transaction: Option<TransactionId>,
    /// The offset that a mirror has given it.
    pub given_offset: Option<i64>,
}

impl Sent {
    /// The label stands twice, because the end of a page may divide one.
    pub fn value(&self) -> Vec<u8> {
        let label = [*MARK, self.id.to_be_bytes()].concat();
        [vec![b'a' + (self.id % 26) as u8; self.padding], label.repeat(2)].concat()
    }

    pub fn id_in(value: &[u8]) -> RecordId {
        RecordId::from_be_bytes(*value.last_chunk().expect("a value that was sent"))
    }
}

pub fn ids_in(bytes: &[u8]) -> impl Iterator<Item = RecordId> {
    let labels =
        memchr::memmem::find_iter(bytes, MARK).filter_map(|start| bytes.get(start..start + LABEL_BYTES));
    labels.map(Sent::id_in)
}
