//! Reads a batch's records one at a time and without copying: keys and values share the memory of the batch,
//! or of its decompressed payload.

use std::borrow::Cow;

use bytes::Bytes;

use super::BatchError;
use super::decoder::decompress;
use super::header::TimestampType;
use super::{Batch, varint};
use crate::ids::{Offset, Timestamp};

/// The default limit on a batch's decompressed size: Kafka's largest request, 100 MiB.
pub const DEFAULT_RECORDS_LIMIT: usize = 100 * 1024 * 1024;

/// A record's header: a name, which may occur several times, and a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordHeader {
    /// The name; UTF-8 by convention, which is not checked.
    pub key: Bytes,
    /// The value.
    pub value: Option<Bytes>,
}

impl RecordHeader {
    /// The name as text, with replacement characters where it isn't UTF-8.
    pub fn key_text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.key)
    }
}

/// One record as a consumer sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The record's offset in the partition.
    pub offset: Offset,
    /// When it was made, or appended where the topic says `LogAppendTime`.
    pub timestamp: Timestamp,
    /// The key.
    pub key: Option<Bytes>,
    /// The value; `None` is a tombstone.
    pub value: Option<Bytes>,
    /// The headers in order.
    pub headers: Vec<RecordHeader>,
}

impl Record {
    /// The memory that it takes, which for a short line with headers is several times its payload.
    #[inline]
    pub fn memory_bytes(&self) -> usize {
        let length = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
        let header = |header: &RecordHeader| size_of_val(header) + header.key.len() + length(&header.value);
        let headers: usize = self.headers.iter().map(header).sum();
        size_of::<Self>() + length(&self.key) + length(&self.value) + headers
    }

    /// A copy that doesn't keep its whole batch or fetch response in memory.
    #[must_use]
    pub fn detached(&self) -> Self {
        let copy = |bytes: &Option<Bytes>| bytes.as_deref().map(Bytes::copy_from_slice);
        let header = |header: &RecordHeader| RecordHeader {
            key: Bytes::copy_from_slice(&header.key),
            value: copy(&header.value),
        };
        let headers = self.headers.iter().map(header).collect();
        Self { key: copy(&self.key), value: copy(&self.value), headers, ..*self }
    }
}

/// The records of `batch`, decompressed into at most [`DEFAULT_RECORDS_LIMIT`] bytes.
///
/// # Errors
/// `Codec`, `Decompress` and `Bomb` at once; `Record` from the iterator, which ends with it. The CRC isn't
/// checked.
pub fn records(batch: &Batch) -> Result<Records, BatchError> {
    records_within(batch, DEFAULT_RECORDS_LIMIT)
}

/// The records of `batch`, decompressed into at most `limit` bytes; errors as [`records`].
pub fn records_within(batch: &Batch, limit: usize) -> Result<Records, BatchError> {
    let header = &batch.header;
    let data = decompress(header.compression()?, &batch.payload, limit)?;
    let append_time = match header.timestamp_type() {
        TimestampType::CreateTime => None,
        TimestampType::LogAppendTime => Some(header.max_timestamp),
    };
    Ok(Records {
        data,
        position: 0,
        index: 0,
        count: header.record_count,
        base_offset: header.base_offset,
        base_timestamp: header.base_timestamp,
        append_time,
    })
}

/// The iterator of [`records`].
#[derive(Clone, Debug)]
pub struct Records {
    data: Bytes,
    position: usize,
    index: i32,
    count: i32,
    base_offset: Offset,
    base_timestamp: Timestamp,
    append_time: Option<Timestamp>,
}

impl Iterator for Records {
    type Item = Result<Record, BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.index >= self.count {
            // Bytes after the last record mean that the count is wrong, and records would be lost silently.
            let leftover = self.position < self.data.len() && self.index == self.count;
            if leftover {
                return Some(Err(self.fail()));
            }
            return None;
        }

        match self.read() {
            Some(record) => {
                self.index += 1;
                Some(Ok(record))
            }
            None => Some(Err(self.fail())),
        }
    }
}

impl Records {
    /// How many records the header promises beyond those already given.
    pub const fn remaining(&self) -> i32 {
        let remaining = self.count.saturating_sub(self.index);
        if remaining < 0 { 0 } else { remaining }
    }

    /// Finds the error that the iterator would end with, without making any record.
    ///
    /// # Errors
    /// `Record`.
    pub fn check(&self) -> Result<(), BatchError> {
        let mut rest = &self.data[self.position..];
        for index in self.index..self.count {
            skip_record(&mut rest).ok_or(BatchError::Record { index })?;
        }

        let leftover = !rest.is_empty() && self.index <= self.count;
        if leftover { Err(BatchError::Record { index: self.count }) } else { Ok(()) }
    }

    fn fail(&mut self) -> BatchError {
        let index = self.index;
        self.index = 0;
        self.count = 0;
        self.position = self.data.len();
        BatchError::Record { index }
    }

    fn read(&mut self) -> Option<Record> {
        let mut rest = &self.data[self.position..];
        let length = usize::try_from(varint::take_i32(&mut rest)?).ok()?;
        let mut fields = rest.get(..length)?;
        let end = self.data.len() - rest.len() + length;

        let (_attributes, after) = fields.split_first()?;
        fields = after;
        let timestamp_delta = varint::take(&mut fields)?;
        let offset_delta = varint::take_i32(&mut fields)?;
        let key = self.take_bytes(&mut fields)?;
        let value = self.take_bytes(&mut fields)?;
        let headers = self.take_headers(&mut fields)?;
        if !fields.is_empty() {
            return None;
        }

        self.position = end;
        let created = Timestamp::new(self.base_timestamp.raw().wrapping_add(timestamp_delta));
        Some(Record {
            offset: Offset::new(self.base_offset.raw().wrapping_add(i64::from(offset_delta))),
            timestamp: self.append_time.unwrap_or(created),
            key,
            value,
            headers,
        })
    }

    fn take_headers(&self, fields: &mut &[u8]) -> Option<Vec<RecordHeader>> {
        let count = usize::try_from(varint::take_i32(fields)?).ok()?;
        // A header takes at least two bytes, so a larger count is rejected before memory is reserved.
        if count > fields.len() / 2 {
            return None;
        }

        let mut headers = Vec::with_capacity(count);
        for _ in 0..count {
            let key = self.take_bytes(fields)??;
            headers.push(RecordHeader { key, value: self.take_bytes(fields)? });
        }
        Some(headers)
    }

    fn take_bytes(&self, fields: &mut &[u8]) -> Option<Option<Bytes>> {
        Some(take_nullable(fields)?.map(|bytes| self.data.slice_ref(bytes)))
    }
}

/// Takes a length and so many bytes.
#[inline]
fn take_nullable<'a>(fields: &mut &'a [u8]) -> Option<Option<&'a [u8]>> {
    let length = varint::take_i32(fields)?;
    if length < 0 {
        // Null is -1, but the Java client accepts any negative length, and so must a reader of logs.
        return Some(None);
    }

    fields.split_off(..length as usize).map(Some)
}

/// Passes over a record; `None` where [`Records`] fails.
fn skip_record(rest: &mut &[u8]) -> Option<()> {
    let (_attributes, mut fields) = take_nullable(rest)??.split_first()?;
    let _timestamp_delta = varint::take(&mut fields)?;
    let _offset_delta = varint::take_i32(&mut fields)?;
    let _key = take_nullable(&mut fields)?;
    let _value = take_nullable(&mut fields)?;

    for _ in 0..u32::try_from(varint::take_i32(&mut fields)?).ok()? {
        let _name = take_nullable(&mut fields)??;
        let _value = take_nullable(&mut fields)?;
    }
    fields.is_empty().then_some(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::batch::{BatchBuilder, BatchOptions, RecordView};

    proptest! {
        #[test]
        fn the_check_finds_what_the_iterator_does(
            changes in prop::collection::vec((0..36_usize, 0..20_u8), 0..3), count in -1..5,
        ) {
            let mut builder = BatchBuilder::new(BatchOptions::default());
            let headers = &[RecordHeader { key: "h".into(), value: None }];
            for _ in 0..3 {
                let timestamp = Timestamp::NONE;
                builder.push(&RecordView { timestamp, key: Some(b"k"), value: Some(b"v"), headers });
            }

            let mut batch = builder.build();
            let mut plain = batch.payload.to_vec();
            changes.into_iter().for_each(|(at, byte)| plain[at] = byte);
            batch.payload = plain.into();
            batch.header.record_count = count;

            let mut all = records(&batch).expect("no codec");
            let checked = all.check();
            prop_assert_eq!(checked, all.try_for_each(|record| record.map(drop)));
        }
    }
}
