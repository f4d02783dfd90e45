//! A leader's one pass over the records of a produced batch (decision 0003). It finds what would stop a
//! consumer, corrects the greatest timestamp, and changes the codec if the topic has its own.
//!
//! Nothing is allocated for a record, and a record of any size passes through the decoder's one chunk. The
//! entry point isn't generic, so that the loop is compiled in this crate's single codegen unit.

use std::ops::RangeInclusive;

use super::codec::{CompressionSetting, PayloadWriter, compress_slice};
use super::decoder::Decoder;
use super::{Batch, BatchError, BatchHeader, Compression, HEADER_LEN, TimestampType, varint};
use crate::coding::{VARINT_BYTES, VARLONG_BYTES};
use crate::ids::Timestamp;

/// A large chunk is recompressed in such pieces, so that a result that is too large is noticed early.
const PIECE_BYTES: usize = 1 << 20;

/// What a topic requires of a batch's records.
#[derive(Clone, Debug)]
pub struct RecordRules {
    /// Whether each record needs a key.
    pub needs_keys: bool,
    /// The timestamps that a record may have, besides none.
    pub times: RangeInclusive<i64>,
    /// The most bytes that the records of a compressed batch may decompress to.
    pub decompressed_bytes_max: usize,
    /// The topic's `compression.type`; `None` for `producer`.
    pub compression: Option<CompressionSetting>,
    /// The largest batch that a change of the codec may yield, header included.
    pub batch_bytes_max: usize,
}

impl RecordRules {
    /// Rules that any well-formed records of up to `decompressed_bytes_max` keep.
    pub const fn lenient(decompressed_bytes_max: usize) -> Self {
        Self {
            needs_keys: false,
            times: i64::MIN..=i64::MAX,
            decompressed_bytes_max,
            compression: None,
            batch_bytes_max: usize::MAX,
        }
    }
}

/// A rule that a well-formed record can break. A record that breaks both counts as one without a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordFault {
    /// It lacks the key that the topic needs.
    NoKey,
    /// It has this timestamp, which is out of range.
    Timestamp(Timestamp),
}

/// Reads every record of a batch that has passed [`validate`](super::validate), and reports each that breaks
/// the rules to `on_fault`, with its index. Makes `batch` what is to be stored, and returns the bytes of its
/// records without compression.
///
/// # Errors
/// `Record` if lengths, the count, offsets or headers are wrong; `Decompress` and `Bomb`; `TooLarge` if the
/// batch is so in the topic's codec.
pub fn walk(
    batch: &mut Batch,
    rules: &RecordRules,
    on_fault: &mut dyn FnMut(i32, RecordFault),
) -> Result<usize, BatchError> {
    let codec = batch.header.compression()?;
    let target = rules.compression.filter(|target| target.codec != codec);
    let mut walker = RecordWalker::new(&batch.header, rules, on_fault);

    let (record_bytes, payload) = if codec == Compression::None {
        walker.walk_plain(&batch.payload)?;
        let payload = target.map(|target| compress_plain(&batch.payload, target, rules)).transpose()?;
        (batch.payload.len(), payload)
    } else {
        let mut chunks = RecordChunks {
            decoder: Decoder::for_producer(codec, &batch.payload, rules.decompressed_bytes_max)?,
            writer: target.map(PayloadWriter::new),
            batch_bytes_max: rules.batch_bytes_max,
        };
        walker.walk_chunks(&mut chunks)?;
        (chunks.decoder.total(), chunks.writer.map(PayloadWriter::finish))
    };

    let greatest_time = Timestamp::new(walker.greatest_time);
    let is_changed = payload.is_some() || greatest_time != batch.header.max_timestamp;
    batch.header.max_timestamp = greatest_time;

    if let Some((target, mut payload)) = target.zip(payload) {
        check_size(payload.len(), rules.batch_bytes_max)?;
        payload.shrink_to_fit();
        batch.payload = payload.into();
        batch.header.attributes = batch.header.attributes.with_compression(target.codec);
    }
    if is_changed {
        batch.seal();
    }
    Ok(record_bytes)
}

fn compress_plain(
    records: &[u8],
    target: CompressionSetting,
    rules: &RecordRules,
) -> Result<Vec<u8>, BatchError> {
    // No reader would decompress more.
    if records.len() > rules.decompressed_bytes_max {
        return Err(BatchError::Bomb { limit: rules.decompressed_bytes_max });
    }
    Ok(compress_slice(target.codec, target.level, records))
}

const fn check_size(payload_len: usize, limit: usize) -> Result<(), BatchError> {
    let length = HEADER_LEN + payload_len;
    if length > limit { Err(BatchError::TooLarge { length, limit }) } else { Ok(()) }
}

/// What a walk knows of the records so far.
struct RecordWalker<'a> {
    record_count: i32,
    /// A consumer sees the time `base_time + (delta & delta_mask)`. With `LogAppendTime` the mask is 0.
    base_time: i64,
    delta_mask: i64,
    needs_keys: bool,
    earliest_time: i64,
    latest_time: i64,
    on_fault: &'a mut dyn FnMut(i32, RecordFault),
    /// The index of the next record.
    index: i32,
    greatest_time: i64,
}

impl<'a> RecordWalker<'a> {
    fn new(header: &BatchHeader, rules: &RecordRules, on_fault: &'a mut dyn FnMut(i32, RecordFault)) -> Self {
        let (base_time, delta_mask) = match header.timestamp_type() {
            TimestampType::CreateTime => (header.base_timestamp.raw(), !0),
            TimestampType::LogAppendTime => (header.max_timestamp.raw(), 0),
        };
        Self {
            record_count: header.record_count,
            base_time,
            delta_mask,
            needs_keys: rules.needs_keys,
            earliest_time: *rules.times.start(),
            latest_time: *rules.times.end(),
            on_fault,
            index: 0,
            greatest_time: Timestamp::NONE.raw(),
        }
    }

    fn walk_plain(&mut self, records: &[u8]) -> Result<(), BatchError> {
        if self.walk_whole_records(records)? < records.len() {
            return Err(self.malformed());
        }
        self.check_count()
    }

    fn walk_chunks(&mut self, chunks: &mut RecordChunks<'_>) -> Result<(), BatchError> {
        while chunks.fill()? {
            let walked = self.walk_whole_records(chunks.decoder.unread())?;
            chunks.decoder.consume(walked);

            if !chunks.decoder.unread().is_empty() {
                self.walk_split_record(chunks)?;
            }
        }
        self.check_count()
    }

    /// Walks the records that lie wholly in `chunk`, and returns their bytes.
    fn walk_whole_records(&mut self, chunk: &[u8]) -> Result<usize, BatchError> {
        let mut rest = chunk;
        loop {
            let mut after = rest;
            let record = after.unsigned().and_then(|length| after.split_off(..usize::try_from(length).ok()?));
            let Some(mut record) = record else { return Ok(chunk.len() - rest.len()) };

            self.note(record.fields())?;
            rest = after;
        }
    }

    /// Walks a record that reaches beyond the current chunk.
    fn walk_split_record(&mut self, chunks: &mut RecordChunks<'_>) -> Result<(), BatchError> {
        let mut record = SplitRecord { chunks, left: u64::MAX, error: None };
        let fields = record.unsigned().filter(|length| *length <= i32::MAX as u64).and_then(|length| {
            record.left = length;
            record.fields()
        });

        match record.error {
            Some(error) => Err(error),
            None => self.note(fields),
        }
    }

    /// Takes the next record's fields; `None` for a malformed record.
    #[inline(always)]
    fn note(&mut self, fields: Option<RecordFields>) -> Result<(), BatchError> {
        let Some(fields) = fields else { return Err(self.malformed()) };
        if fields.offset_delta != self.index as u64 {
            return Err(self.malformed());
        }

        let time = self.base_time.wrapping_add(fields.timestamp_delta & self.delta_mask);
        self.greatest_time = self.greatest_time.max(time);

        if !fields.has_key && self.needs_keys {
            self.report(RecordFault::NoKey);
        } else if (time < self.earliest_time || time > self.latest_time) && time != Timestamp::NONE.raw() {
            self.report(RecordFault::Timestamp(Timestamp::new(time)));
        }

        self.index += 1;
        Ok(())
    }

    #[cold]
    fn report(&mut self, fault: RecordFault) {
        (self.on_fault)(self.index, fault);
    }

    fn check_count(&self) -> Result<(), BatchError> {
        if self.index == self.record_count { Ok(()) } else { Err(self.malformed()) }
    }

    /// Names the next record, or the first that the header doesn't count.
    #[cold]
    fn malformed(&self) -> BatchError {
        BatchError::Record { index: self.index.min(self.record_count) }
    }
}

/// What the rules need of a record.
#[derive(Clone, Copy)]
struct RecordFields {
    timestamp_delta: i64,
    offset_delta: u64,
    has_key: bool,
}

/// The result of [`RecordBytes::unsigned`] for -1, the length of null.
const NULL: u64 = 1 << 63;

/// The bytes of one record. Each method returns `None` if they end early, or have what Java or librdkafka
/// can't read.
trait RecordBytes {
    fn is_at_end(&self) -> bool;
    fn skip(&mut self, bytes: u64) -> Option<()>;
    /// A varint of up to `BYTES` bytes, still in its zigzag form.
    fn zigzag<const BYTES: usize>(&mut self) -> Option<u64>;

    /// A varint that must not be negative. Its sign moves from the lowest bit to the highest, so a negative
    /// number exceeds any length, count or offset, and needs no check of its own.
    #[inline(always)]
    fn unsigned(&mut self) -> Option<u64> {
        // Java fails on a sixth byte, even if the value is small.
        Some(self.zigzag::<VARINT_BYTES>()?.rotate_right(1))
    }

    /// Skips a length and so many bytes. Returns false for null.
    #[inline(always)]
    fn skip_nullable(&mut self) -> Option<bool> {
        let length = self.unsigned()?;
        if length == NULL {
            return Some(false);
        }

        self.skip(length)?;
        Some(true)
    }

    /// Reads all that follows the record's length.
    #[inline(always)]
    fn fields(&mut self) -> Option<RecordFields> {
        // The record's attributes have no meaning yet.
        self.skip(1)?;
        let timestamp_delta = varint::unzigzag(self.zigzag::<VARLONG_BYTES>()?);
        let offset_delta = self.unsigned()?;
        let has_key = self.skip_nullable()?;
        let _has_value = self.skip_nullable()?;

        // Each header takes bytes, so a count that is too large ends with the record.
        for _ in 0..self.unsigned()? {
            let name_len = self.unsigned()?;
            self.skip(name_len)?;
            self.skip_nullable()?;
        }
        self.is_at_end().then_some(RecordFields { timestamp_delta, offset_delta, has_key })
    }
}

impl RecordBytes for &[u8] {
    #[inline(always)]
    fn is_at_end(&self) -> bool {
        self.is_empty()
    }

    #[inline(always)]
    fn skip(&mut self, bytes: u64) -> Option<()> {
        *self = self.get(usize::try_from(bytes).ok()?..)?;
        Some(())
    }

    #[inline(always)]
    fn zigzag<const BYTES: usize>(&mut self) -> Option<u64> {
        varint::take_zigzag::<BYTES>(self)
    }
}

/// The decompressed chunks of a batch. Each also goes to the writer of the topic's codec, if there is one.
struct RecordChunks<'a> {
    decoder: Decoder<'a>,
    writer: Option<PayloadWriter>,
    batch_bytes_max: usize,
}

impl RecordChunks<'_> {
    /// Sees to it that the decoder has unread bytes. Returns false at the stream's end.
    fn fill(&mut self) -> Result<bool, BatchError> {
        if !self.decoder.unread().is_empty() {
            return Ok(true);
        }
        if !self.decoder.next_chunk()? {
            return Ok(false);
        }

        if let Some(writer) = &mut self.writer {
            for piece in self.decoder.unread().chunks(PIECE_BYTES) {
                writer.write(piece);
                check_size(writer.packed_len(), self.batch_bytes_max)?;
            }
        }
        Ok(true)
    }
}

/// A record that is read across chunks.
struct SplitRecord<'a, 'b> {
    chunks: &'a mut RecordChunks<'b>,
    /// The bytes until its end.
    left: u64,
    /// Why the next chunk couldn't be had.
    error: Option<BatchError>,
}

impl SplitRecord<'_, '_> {
    /// The unread bytes of the current chunk or else of the next; at least one.
    fn unread(&mut self) -> Option<&[u8]> {
        match self.chunks.fill() {
            Ok(true) => Some(self.chunks.decoder.unread()),
            Ok(false) => None,
            Err(error) => {
                self.error = Some(error);
                None
            }
        }
    }
}

impl RecordBytes for SplitRecord<'_, '_> {
    fn is_at_end(&self) -> bool {
        self.left == 0
    }

    fn skip(&mut self, bytes: u64) -> Option<()> {
        self.left = self.left.checked_sub(bytes)?;

        let mut bytes = usize::try_from(bytes).ok()?;
        while bytes > 0 {
            let count = self.unread()?.len().min(bytes);
            self.chunks.decoder.consume(count);
            bytes -= count;
        }
        Some(())
    }

    fn zigzag<const BYTES: usize>(&mut self) -> Option<u64> {
        let mut encoded = [0; BYTES];
        for byte in &mut encoded {
            *byte = *self.unread()?.first()?;
            self.skip(1)?;

            let is_last = *byte < 0x80;
            if is_last {
                break;
            }
        }
        varint::take_zigzag::<BYTES>(&mut &encoded[..])
    }
}

#[cfg(test)]
mod tests;
