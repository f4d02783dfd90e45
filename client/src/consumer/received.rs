//! A record as a consumer delivers it.

use bytes::Bytes;
use loggos_protocol::batch::{Record, RecordHeader};
use loggos_protocol::ids::{Offset, Timestamp, TopicPartition};

/// A message as a consumer gets it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Received {
    /// The partition that the record is from.
    pub partition: TopicPartition,
    /// The record: offset, time, key, value, headers.
    pub record: Record,
}

impl Received {
    /// The bytes that were sent; empty for a tombstone.
    pub fn payload(&self) -> &[u8] {
        self.record.value.as_deref().unwrap_or_default()
    }

    /// The value, which shares the memory of what was fetched; `None` is a tombstone.
    pub const fn value(&self) -> Option<&Bytes> {
        self.record.value.as_ref()
    }

    /// The key.
    pub const fn key(&self) -> Option<&Bytes> {
        self.record.key.as_ref()
    }

    /// The headers in order.
    pub fn headers(&self) -> &[RecordHeader] {
        &self.record.headers
    }

    /// The record's offset in its partition.
    pub const fn offset(&self) -> Offset {
        self.record.offset
    }

    /// The record's create time, or its log append time if the topic is configured so.
    pub const fn timestamp(&self) -> Timestamp {
        self.record.timestamp
    }
}
