//! Kafka's record batch of message format 2: the unit that is produced, stored, replicated and fetched.
//!
//! | file | job |
//! |---|---|
//! | `header` | the 61 bytes in front |
//! | `scan` | walking many batches |
//! | `validate` | the checks that a produced or replicated batch must pass |
//! | `walk` | a leader's pass over the records of a produced batch |
//! | `builder` | records into one batch |
//! | `records` | one batch into records |
//! | `stream` | one batch into records while it is decompressed, in bounded memory |
//! | `marker` | the control batch that ends a transaction |
//! | `rewrite` | a stored batch with fewer records |
//! | `legacy` | message formats 0 and 1 |
//! | `codec`, `decoder` | compressing and decompressing with the four codecs |
//! | `gzip_header`, `lz4_frame` | the header of gzip's members; the frame around LZ4's blocks |
//! | `spares` | the codecs' memory between batches |
//! | `error` | why a batch is corrupt or invalid |
//!
//! The broker's hot path is `validate` and `walk`, then setting two fields of the header. A payload is a
//! slice of what the socket gave, unless its topic has another codec.

mod builder;
mod codec;
mod crc;
mod decoder;
mod error;
mod gzip_header;
mod header;
pub(crate) mod legacy;
mod lz4_frame;
mod marker;
mod records;
mod rewrite;
mod scan;
mod spares;
mod stream;
mod validate;
mod varint;
mod walk;

use bytes::Bytes;

pub use builder::{BatchBuilder, BatchOptions, BatchProducer, RecordView};
pub use codec::CompressionSetting;
pub(crate) use codec::compress;
pub use decoder::decompress;
pub use error::{BatchError, InvalidBatch};
pub use header::{
    Attributes, BatchHeader, CRC_START, Compression, HEADER_LEN, LENGTH_PREFIX, MAGIC, TimestampType,
};
pub use legacy::split_any_format;
pub use marker::Marker;
pub use records::{DEFAULT_RECORDS_LIMIT, Record, RecordHeader, Records, records, records_within};
pub use rewrite::{Decompressed, RawRecord};
pub use scan::{BatchView, Scan, Split, scan, split};
pub use stream::RecordStream;
pub use validate::{Limits, validate, validate_replicated};
pub use walk::{RecordFault, RecordRules, walk};

use crate::ids::{ProducerEpoch, ProducerId, Sequence, Timestamp};

/// One batch: the decoded header, which the broker stamps, and the payload, which is never changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    /// The decoded header. Call [`Batch::seal`] after changing a field that the CRC covers.
    pub header: BatchHeader,
    /// The records as they came, compressed or not: everything after the first [`HEADER_LEN`] bytes.
    pub payload: Bytes,
}

impl Batch {
    /// Takes the batch that `bytes` begin with, and nothing after it. The CRC isn't checked.
    ///
    /// # Errors
    /// As [`BatchHeader::decode`], and `Cut` when `bytes` end before the batch does.
    pub fn from_bytes(bytes: &Bytes) -> Result<Self, BatchError> {
        let header = BatchHeader::decode(bytes)?;
        let needed = header.total_len();
        if bytes.len() < needed {
            return Err(BatchError::Cut { needed, available: bytes.len() });
        }
        Ok(Self { header, payload: bytes.slice(HEADER_LEN..needed) })
    }

    /// Bytes of the whole batch, header included.
    #[allow(clippy::len_without_is_empty)]
    #[inline]
    pub const fn len(&self) -> usize {
        HEADER_LEN + self.payload.len()
    }

    /// Compares the CRC in the header with the bytes.
    ///
    /// # Errors
    /// `Crc` when they differ.
    pub fn check_crc(&self) -> Result<(), BatchError> {
        let expected = self.header.crc;
        let found = self.header.checksum(&self.payload);
        if expected == found { Ok(()) } else { Err(BatchError::Crc { expected, found }) }
    }

    /// Sets the length and the CRC from the fields and the payload.
    pub fn seal(&mut self) {
        self.header.batch_length = i32::try_from(self.len() - LENGTH_PREFIX)
            .expect("a batch is shorter than a frame, so than 2 GiB");
        self.header.crc = self.header.checksum(&self.payload);
    }

    /// Gives all records the time of the append, for `message.timestamp.type=LogAppendTime`, and recomputes
    /// the CRC. The records' own bytes are unchanged, because readers use the max timestamp instead.
    pub fn restamp_append_time(&mut self, now: Timestamp) {
        self.header.attributes = self.header.attributes.with_timestamp_type(TimestampType::LogAppendTime);
        self.header.max_timestamp = now;
        self.seal();
    }

    /// The greatest time of the records, `NONE` where none has one: what the header says, or what the records
    /// say where the header leaves it out. Only then are they decompressed.
    ///
    /// # Errors
    /// As [`records`].
    pub fn greatest_time(&self) -> Result<Timestamp, BatchError> {
        if self.header.has_max_timestamp() {
            return Ok(self.header.max_timestamp);
        }
        self.timestamps()?.try_fold(Timestamp::NONE, |greatest, record| Ok(greatest.max(record?.1)))
    }

    /// Sets the header's max timestamp from the records if the client omitted it, and recomputes the
    /// CRC.
    ///
    /// # Errors
    /// As [`records`].
    pub fn complete_times(&mut self) -> Result<(), BatchError> {
        let greatest = self.greatest_time()?;
        if greatest != self.header.max_timestamp {
            self.header.max_timestamp = greatest;
            self.seal();
        }
        Ok(())
    }

    /// Gives the batch another producer identity, which a client does when it must number its unsent batches
    /// anew, and computes the CRC anew.
    pub fn restamp_producer(&mut self, id: ProducerId, epoch: ProducerEpoch, base_sequence: Sequence) {
        self.header.producer_id = id;
        self.header.producer_epoch = epoch;
        self.header.base_sequence = base_sequence;
        self.seal();
    }

    /// Copies the batch into one buffer. The broker avoids this by writing header and payload separately.
    pub fn to_bytes(&self) -> Bytes {
        let mut whole = Vec::with_capacity(self.len());
        whole.extend_from_slice(&self.header.encode());
        whole.extend_from_slice(&self.payload);
        whole.into()
    }
}
