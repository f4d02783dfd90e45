//! The records of a row group, copied into one buffer. Pure.
//!
//! A `Record` takes several times the payload of a short line, and keeps its whole batch in memory.

use std::ops::Range;

use bytes::{Bytes, BytesMut};
use loggos_protocol::batch::Record;

/// Marks the end of a cell that is null. No row group reaches this size, since no batch does.
const NULL: u32 = 1 << 31;

/// Records that are being collected.
#[derive(Default)]
pub struct Packer {
    heads: Vec<Head>,
    /// Where each cell ends in `bytes`. A record's cells are its key, its value, and each header's name and
    /// value.
    ends: Vec<u32>,
    bytes: BytesMut,
}

/// What a record has besides its cells.
struct Head {
    offset: i64,
    timestamp: i64,
    first_cell: u32,
    header_count: u32,
    is_text: bool,
}

/// The collected records.
pub struct Packed<'a> {
    heads: &'a [Head],
    ends: &'a [u32],
    bytes: Bytes,
}

/// One of them.
#[derive(Clone, Copy)]
pub struct PackedRecord<'a> {
    head: &'a Head,
    packed: &'a Packed<'a>,
}

/// One of a record's cells. Headers are counted from 0.
#[derive(Clone, Copy)]
pub enum Cell {
    Key,
    Value,
    HeaderName(usize),
    HeaderValue(usize),
}

fn position(length: usize) -> u32 {
    assert!(length < NULL as usize, "a row group ends long before 2 GiB");
    length as u32
}

impl Packer {
    pub fn push(&mut self, record: &Record) {
        let first_cell = position(self.ends.len());
        let mut is_text = self.push_cell(record.key.as_ref());
        is_text &= self.push_cell(record.value.as_ref());
        for header in &record.headers {
            is_text &= self.push_cell(Some(&header.key));
            is_text &= self.push_cell(header.value.as_ref());
        }

        self.heads.push(Head {
            offset: record.offset.raw(),
            timestamp: record.timestamp.raw(),
            first_cell,
            header_count: position(record.headers.len()),
            is_text,
        });
    }

    /// Returns whether the cell is null or UTF-8.
    fn push_cell(&mut self, cell: Option<&Bytes>) -> bool {
        let Some(bytes) = cell else {
            self.ends.push(position(self.bytes.len()) | NULL);
            return true;
        };

        self.bytes.extend_from_slice(bytes);
        self.ends.push(position(self.bytes.len()));
        std::str::from_utf8(bytes).is_ok()
    }

    pub const fn is_empty(&self) -> bool {
        self.heads.is_empty()
    }

    pub fn memory_bytes(&self) -> usize {
        size_of_val(self.heads.as_slice()) + size_of_val(self.ends.as_slice()) + self.bytes.len()
    }

    /// Shows the records to `read`, and then forgets them. The buffers serve the next ones.
    pub fn drain<T>(&mut self, read: impl FnOnce(&Packed<'_>) -> T) -> T {
        let bytes = std::mem::take(&mut self.bytes).freeze();
        let packed = Packed { heads: &self.heads, ends: &self.ends, bytes };
        let result = read(&packed);

        self.bytes = packed.bytes.try_into_mut().unwrap_or_default();
        self.bytes.clear();
        self.heads.clear();
        self.ends.clear();
        result
    }
}

impl Packed<'_> {
    pub fn records(&self) -> impl Iterator<Item = PackedRecord<'_>> {
        self.heads.iter().map(|head| PackedRecord { head, packed: self })
    }
}

impl<'a> PackedRecord<'a> {
    pub const fn offset(self) -> i64 {
        self.head.offset
    }

    pub const fn timestamp(self) -> i64 {
        self.head.timestamp
    }

    pub const fn header_count(self) -> usize {
        self.head.header_count as usize
    }

    /// Whether all its cells are null or UTF-8.
    pub const fn is_text(self) -> bool {
        self.head.is_text
    }

    /// A cell's bytes, which share the buffer; `None` if it is null.
    pub fn get(self, cell: Cell) -> Option<Bytes> {
        Some(self.packed.bytes.slice(self.range(cell)?))
    }

    pub fn has_same_header_names(self, other: Self) -> bool {
        let name = |record: Self, index| -> Option<&'a [u8]> {
            Some(&record.packed.bytes[record.range(Cell::HeaderName(index))?])
        };
        self.header_count() == other.header_count()
            && (0..self.header_count()).all(|index| name(self, index) == name(other, index))
    }

    fn range(self, cell: Cell) -> Option<Range<usize>> {
        let within = match cell {
            Cell::Key => 0,
            Cell::Value => 1,
            Cell::HeaderName(index) => 2 + 2 * index,
            Cell::HeaderValue(index) => 3 + 2 * index,
        };
        assert!(within < 2 + 2 * self.header_count(), "the record has this header");

        let index = self.head.first_cell as usize + within;
        let end = self.packed.ends[index];
        if end & NULL != 0 {
            return None;
        }
        let start = if index == 0 { 0 } else { self.packed.ends[index - 1] & !NULL };
        Some(start as usize..end as usize)
    }
}

#[cfg(test)]
mod tests {
    use loggos_protocol::batch::RecordHeader;
    use loggos_protocol::ids::{Offset, Timestamp};
    use proptest::collection::vec;
    use proptest::option;
    use proptest::prelude::*;

    use super::*;

    fn record() -> impl Strategy<Value = Record> {
        let bytes = || vec(any::<u8>(), 0..4).prop_map(Bytes::from);
        let header = (bytes(), option::of(bytes())).prop_map(|(key, value)| RecordHeader { key, value });
        let fields = (any::<(i64, i64)>(), option::of(bytes()), option::of(bytes()), vec(header, 0..3));
        fields.prop_map(|((offset, timestamp), key, value, headers)| Record {
            offset: Offset::new(offset),
            timestamp: Timestamp::new(timestamp),
            key,
            value,
            headers,
        })
    }

    fn unpacked(record: PackedRecord<'_>) -> Record {
        let header = |index| RecordHeader {
            key: record.get(Cell::HeaderName(index)).unwrap(),
            value: record.get(Cell::HeaderValue(index)),
        };
        Record {
            offset: Offset::new(record.offset()),
            timestamp: Timestamp::new(record.timestamp()),
            key: record.get(Cell::Key),
            value: record.get(Cell::Value),
            headers: (0..record.header_count()).map(header).collect(),
        }
    }

    proptest! {
        #[test]
        fn each_row_group_gives_its_own_records_back(groups in vec(vec(record(), 0..6), 1..4)) {
            let mut packer = Packer::default();
            for group in groups {
                group.iter().for_each(|record| packer.push(record));
                let found: Vec<Record> = packer.drain(|packed| packed.records().map(unpacked).collect());
                prop_assert_eq!(found, group);
                prop_assert_eq!(packer.memory_bytes(), 0);
            }
        }
    }
}
