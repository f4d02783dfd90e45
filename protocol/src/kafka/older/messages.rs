//! Turns stored batches into a message set of format 0 or 1.
//!
//! The messages are uncompressed, so a set can end at any record, and no client needs a codec. Headers and
//! transaction markers are left out, since these formats have neither.

use bytes::Bytes;

use crate::batch::legacy::Message;
use crate::batch::{
    Attributes, Batch, BatchError, Compression, DEFAULT_RECORDS_LIMIT, RecordStream, TimestampType, compress,
    split,
};
use crate::ids::Offset;

/// What becomes of a set's first message if it exceeds the client's limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Oversized {
    /// It is cut at the limit, by which the client knows that it must ask for more.
    Cut,
    /// It is sent all the same (KIP-74).
    Whole,
    /// It waits for a later response.
    Deferred,
}

/// One partition's messages in a response.
#[derive(Debug)]
pub(super) struct MessageSet {
    pub magic: u8,
    /// The client's limit.
    pub max_bytes: usize,
    /// The broker's limit, which applies from the second message on.
    pub share: usize,
    pub oversized: Oversized,
    pub bytes: Vec<u8>,
}

impl MessageSet {
    /// Adds the records from the offset `from` on that fit. If `stored` has no such record, returns the
    /// offset at which to look for one. After an error, the set has the records before it.
    pub fn fill(&mut self, stored: Bytes, from: Offset) -> Result<Option<Offset>, BatchError> {
        // Messages are larger than their records. Growing step by step would copy them twice.
        self.bytes.reserve(self.max_bytes.min(self.share).min(2 * stored.len()));

        let mut next = from;
        for batch in split(stored) {
            let batch = batch?;
            // The messages get new checksums, which must not hide corruption.
            batch.check_crc()?;
            if !batch.header.is_control() && !self.add_batch(&batch, from)? {
                return Ok(None);
            }

            let last = batch.header.base_offset.raw().saturating_add(batch.header.last_offset_delta.into());
            next = next.max(Offset::new(last.saturating_add(1)));
        }
        Ok((self.bytes.is_empty() && next > from).then_some(next))
    }

    /// Returns whether there was room for all its records.
    fn add_batch(&mut self, batch: &Batch, from: Offset) -> Result<bool, BatchError> {
        let header = &batch.header;
        if header.record_count == 0 {
            return Ok(true);
        }

        let timestamp_type = header.timestamp_type();
        let append_time = (timestamp_type == TimestampType::LogAppendTime).then_some(header.max_timestamp);
        let mut attributes = Attributes::default();
        if self.magic > 0 {
            attributes = attributes.with_timestamp_type(timestamp_type);
        }

        let is_compressed = header.compression()? != Compression::None;
        let mut records = RecordStream::new(batch, DEFAULT_RECORDS_LIMIT)?;
        while let Some(record) = records.next_record()? {
            if record.offset < from {
                continue;
            }

            let message = Message {
                offset: record.offset.raw(),
                magic: self.magic,
                attributes,
                timestamp: append_time.unwrap_or(record.created()),
                key: record.key,
                value: record.value(),
            };
            let is_first = self.bytes.is_empty();
            let limit = if is_first { self.max_bytes } else { self.max_bytes.min(self.share) };
            if self.bytes.len() + message.encoded_len() > limit {
                if is_first {
                    self.add_oversized(&message, is_compressed);
                }
                return Ok(false);
            }
            message.put(&mut self.bytes);
        }
        Ok(true)
    }

    fn add_oversized(&mut self, message: &Message<'_>, was_compressed: bool) {
        match self.oversized {
            Oversized::Whole => message.put(&mut self.bytes),
            Oversized::Deferred => {}
            Oversized::Cut => {
                // Kafka keeps a record compressed, so it may fit the same limit there.
                if was_compressed && Compression::Gzip.is_available() {
                    put_compressed(message, &mut self.bytes);
                } else {
                    message.put(&mut self.bytes);
                }
                self.bytes.truncate(self.max_bytes);
                self.bytes.shrink_to_fit();
            }
        }
    }
}

/// Writes one message inside another with gzip, the codec that every client has.
fn put_compressed(message: &Message<'_>, out: &mut Vec<u8>) {
    // An inner offset is relative in format 1.
    let offset = if message.magic == 0 { message.offset } else { 0 };
    let mut plain = Vec::with_capacity(message.encoded_len());
    Message { offset, ..*message }.put(&mut plain);

    let packed = compress(Compression::Gzip, None, plain);
    let attributes = message.attributes.with_compression(Compression::Gzip);
    Message { attributes, key: None, value: Some(&packed), ..*message }.put(out);
}
