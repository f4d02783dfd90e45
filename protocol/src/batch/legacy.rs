//! Reads message formats 0 and 1, which Kafka before 4.0 serves as they were stored.
//!
//! A message is an offset, a length, a CRC-32, the magic, attributes, in format 1 a timestamp, a key and a
//! value. The value of a compressed one holds further messages, whose offsets are relative in format 1
//! (KIP-31).

use bytes::{Buf, Bytes};

use super::header::MAGIC_AT;
use super::{
    Attributes, Batch, BatchBuilder, BatchError, BatchOptions, Compression, DEFAULT_RECORDS_LIMIT,
    LENGTH_PREFIX, RecordView, TimestampType, decompress,
};
use crate::ids::{Offset, Timestamp};

/// The position of the header checksum in an LZ4 frame without a content size.
const LZ4_CHECKSUM_AT: usize = 6;
const MALFORMED: BatchError = BatchError::Record { index: 0 };

/// As [`split`](super::split), and each message of format 0 or 1 becomes a batch in its codec.
///
/// # Errors
/// As [`Batch::from_bytes`]; for an old message also `Crc`, `Record` and the errors of [`decompress`].
pub fn split_any_format(mut bytes: Bytes) -> Result<Vec<Batch>, BatchError> {
    let mut batches = Vec::new();
    loop {
        let batch = match Batch::from_bytes(&bytes) {
            Ok(batch) => {
                bytes.advance(batch.len());
                Ok(batch)
            }
            Err(BatchError::Magic { magic: 0 | 1 }) => Message::take(&mut bytes).and_then(Message::upgrade),
            Err(error) => Err(error),
        };
        match batch {
            Ok(batch) => batches.push(batch),
            Err(BatchError::Cut { .. }) => return Ok(batches),
            Err(error) => return Err(error),
        }
    }
}

struct Message {
    offset: i64,
    magic: u8,
    attributes: Attributes,
    timestamp: Timestamp,
    key: Option<Bytes>,
    value: Option<Bytes>,
}

impl Message {
    fn take(bytes: &mut Bytes) -> Result<Self, BatchError> {
        let available = bytes.len();
        let mut prefix = bytes.get(..=MAGIC_AT).ok_or(BatchError::Cut { needed: MAGIC_AT + 1, available })?;
        let offset = prefix.get_i64();
        let length = prefix.get_i32();
        let expected = prefix.get_u32();
        let needed = usize::try_from(length).map_or(0, |length| LENGTH_PREFIX + length);
        if needed <= MAGIC_AT {
            return Err(BatchError::Length { length });
        }
        if needed > available {
            return Err(BatchError::Cut { needed, available });
        }

        let body = bytes.split_to(needed).slice(MAGIC_AT..);
        let found = crc_fast::crc32_iso_hdlc(&body);
        if found != expected {
            return Err(BatchError::Crc { expected, found });
        }
        Self::decode(offset, body).ok_or(MALFORMED)
    }

    fn decode(offset: i64, mut body: Bytes) -> Option<Self> {
        let magic = body.try_get_u8().ok().filter(|magic| *magic <= 1)?;
        let attributes = Attributes::new(body.try_get_u8().ok()?.into());
        let timestamp = if magic == 0 { Timestamp::NONE } else { Timestamp::new(body.try_get_i64().ok()?) };

        let mut field = || match usize::try_from(body.try_get_i32().ok()?) {
            Ok(length) if length > body.len() => None,
            Ok(length) => Some(Some(body.split_to(length))),
            // A negative length is null.
            Err(_) => Some(None),
        };
        Some(Self { offset, magic, attributes, timestamp, key: field()?, value: field()? })
    }

    fn upgrade(self) -> Result<Batch, BatchError> {
        let codec = self.attributes.codec();
        let compression = Compression::from_code(codec).ok_or(BatchError::Codec { codec })?;
        let append_time =
            (self.attributes.timestamp_type() == TimestampType::LogAppendTime).then_some(self.timestamp);
        let messages = if compression == Compression::None { vec![self] } else { self.inner(compression)? };
        let base = messages.first().ok_or(MALFORMED)?.offset;

        let mut builder = BatchBuilder::new(BatchOptions { compression, ..BatchOptions::default() });
        let mut next = 0;
        for Self { offset, timestamp, key, value, .. } in &messages {
            let delta = offset.checked_sub(base).and_then(|delta| i32::try_from(delta).ok());
            let delta = delta.filter(|delta| (next..i32::MAX).contains(delta)).ok_or(MALFORMED)?;
            builder.skip(delta - next);
            let key = key.as_deref();
            let value = value.as_deref();
            builder.push(&RecordView { timestamp: *timestamp, key, value, headers: &[] });
            next = delta + 1;
        }

        let mut batch = builder.build();
        batch.header.base_offset = Offset::new(base);
        if let Some(time) = append_time {
            batch.restamp_append_time(time);
        }
        Ok(batch)
    }

    /// The messages inside a compressed one, with their absolute offsets.
    fn inner(&self, codec: Compression) -> Result<Vec<Self>, BatchError> {
        let mut plain = self.decompressed(codec)?;
        let mut messages = Vec::new();
        while !plain.is_empty() {
            // A truncated inner message must not pass for the end of a fetch.
            messages.push(Self::take(&mut plain).map_err(|_| MALFORMED)?);
        }

        if self.magic == 1 {
            let base = self.offset.wrapping_sub(messages.last().ok_or(MALFORMED)?.offset);
            for message in &mut messages {
                message.offset = message.offset.wrapping_add(base);
            }
        }
        Ok(messages)
    }

    fn decompressed(&self, codec: Compression) -> Result<Bytes, BatchError> {
        let packed = self.value.as_ref().ok_or(MALFORMED)?;
        let plain = decompress(codec, packed, DEFAULT_RECORDS_LIMIT);
        if !matches!((&plain, codec, self.magic), (Err(BatchError::Decompress), Compression::Lz4, 0)) {
            return plain;
        }

        // Format 0 has a wrong checksum in the frame's header (KIP-57). It is one byte, so the right one is
        // found by trying.
        let with_checksum = |checksum| {
            let mut frame = packed.to_vec();
            *frame.get_mut(LZ4_CHECKSUM_AT)? = checksum;
            decompress(codec, &frame.into(), DEFAULT_RECORDS_LIMIT).ok()
        };
        (0..=u8::MAX).find_map(with_checksum).ok_or(BatchError::Decompress)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::codec::compress;
    use super::*;
    use crate::batch::records;

    fn sealed(offset: i64, body: &[u8]) -> Vec<u8> {
        let length = body.len() as i32 + 4;
        let crc = crc_fast::crc32_iso_hdlc(body);
        [&offset.to_be_bytes()[..], &length.to_be_bytes(), &crc.to_be_bytes(), body].concat()
    }

    fn message(offset: i64, magic: u8, codec: Compression, value: &[u8]) -> Vec<u8> {
        let time = &7i64.to_be_bytes()[..usize::from(magic) * 8];
        let length = (value.len() as i32).to_be_bytes();
        sealed(offset, &[&[magic, codec.code()][..], time, &[0xff; 4], &length, value].concat())
    }

    #[test]
    fn old_messages_keep_their_offsets_times_and_codecs() {
        for (magic, first, time) in [(0, 11, -1), (1, 0, 7)] {
            for codec in [Compression::Gzip, Compression::Snappy, Compression::Lz4] {
                let plain = |offset, value: &[u8]| message(offset, magic, Compression::None, value);
                let mut packed = compress(codec, None, [plain(first, b"b"), plain(first + 2, b"c")].concat());
                packed[LZ4_CHECKSUM_AT] ^= u8::from(magic == 0 && codec == Compression::Lz4);
                let truncated = plain(14, b"d")[..20].to_vec();
                let fetched = [plain(10, b"a"), message(13, magic, codec, &packed), truncated].concat();
                let batches = split_any_format(fetched.into()).unwrap();
                assert_eq!(batches[1].header.compression(), Ok(codec));
                let found = batches.iter().flat_map(|batch| records(batch).unwrap().map(Result::unwrap));
                let found = found.map(|one| (one.offset.raw(), one.timestamp.raw(), one.value.unwrap()[0]));
                assert_eq!(Vec::from_iter(found), [(10, time, b'a'), (11, time, b'b'), (13, time, b'c')]);
            }
        }
    }

    #[test]
    fn a_flipped_bit_is_an_error() {
        let mut bytes = message(0, 1, Compression::None, b"a");
        *bytes.last_mut().unwrap() ^= 1;
        assert!(matches!(split_any_format(bytes.into()), Err(BatchError::Crc { .. })));
    }

    proptest! {
        #[test]
        fn no_message_panics(offset: i64, body in prop::collection::vec(prop_oneof![0..4u8, Just(255)], 0..40)) {
            let _ = split_any_format(sealed(offset, &body).into());
        }
    }
}
