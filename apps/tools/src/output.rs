//! Prints consumed records on stdout, as text or as JSON.

use std::io::{self, BufWriter, Write};

use bytes::Bytes;
use clap::ValueEnum;
use loggos_protocol::batch::{Record, RecordHeader};
use loggos_protocol::ids::PartitionId;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde::Serialize;
use serde::ser::SerializeTuple;

use crate::Failure;

const OUTPUT_BUFFER: usize = 256 * 1024;

/// The output format of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// The value and a newline
    Raw,
    /// An object: partition, offset, timestamp, key, value, headers
    Json,
}

/// Whether stdout still has a reader. A closed pipe only fails the next write, which may never come.
fn has_reader() -> bool {
    let stdout = io::stdout();
    let mut polled = [PollFd::new(&stdout, PollFlags::empty())];
    let now = Timespec { tv_sec: 0, tv_nsec: 0 };
    poll(&mut polled, Some(&now)).is_err() || !polled[0].revents().contains(PollFlags::ERR)
}

pub struct Output {
    out: BufWriter<io::Stdout>,
    format: Format,
    left: u64,
}

impl Output {
    pub fn new(format: Format, max: Option<u64>) -> Self {
        let out = BufWriter::with_capacity(OUTPUT_BUFFER, io::stdout());
        Self { out, format, left: max.unwrap_or(u64::MAX) }
    }

    /// Whether `--max` records are printed.
    pub const fn is_full(&self) -> bool {
        self.left == 0
    }

    /// Prints a record, unless enough are printed.
    pub fn print(&mut self, partition: PartitionId, record: &Record) -> Result<(), Failure> {
        if self.is_full() {
            return Ok(());
        }
        self.left -= 1;
        match self.format {
            Format::Raw => self.out.write_all(record.value.as_deref().unwrap_or_default())?,
            Format::Json => {
                let line = Line::of(partition, record);
                // Only the write can fail here.
                serde_json::to_writer(&mut self.out, &line).map_err(io::Error::from)?;
            }
        }
        Ok(self.out.write_all(b"\n")?)
    }

    /// Flushes stdout, and checks that it still has a reader.
    pub fn flush(&mut self) -> Result<(), Failure> {
        self.out.flush()?;
        if has_reader() { Ok(()) } else { Err(Failure::BrokenPipe) }
    }
}

/// A record as a JSON object.
#[derive(Serialize)]
struct Line<'a> {
    partition: i32,
    offset: i64,
    timestamp: i64,
    key: Option<Text<'a>>,
    value: Option<Text<'a>>,
    headers: Vec<Header<'a>>,
}

impl<'a> Line<'a> {
    fn of(partition: PartitionId, record: &'a Record) -> Self {
        Self {
            partition: partition.raw(),
            offset: record.offset.raw(),
            timestamp: record.timestamp.raw(),
            key: record.key.as_ref().map(Text),
            value: record.value.as_ref().map(Text),
            headers: record.headers.iter().map(Header).collect(),
        }
    }
}

/// Bytes as a string, or as `{"hex": "..."}` where they are no UTF-8: nothing is lost.
struct Text<'a>(&'a Bytes);

impl Serialize for Text<'_> {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match std::str::from_utf8(self.0) {
            Ok(text) => serializer.serialize_str(text),
            Err(_) => {
                let hex: String = self.0.iter().map(|byte| format!("{byte:02x}")).collect();
                serializer.collect_map([("hex", hex)])
            }
        }
    }
}

/// A header as `[key, value]`: keys may occur several times.
struct Header<'a>(&'a RecordHeader);

impl Serialize for Header<'_> {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut pair = serializer.serialize_tuple(2)?;
        pair.serialize_element(&Text(&self.0.key))?;
        pair.serialize_element(&self.0.value.as_ref().map(Text))?;
        pair.end()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use loggos_protocol::ids::{Offset, Timestamp};

    #[test]
    fn a_record_is_one_object_in_a_fixed_order() {
        let header = RecordHeader { key: "h".into(), value: None };
        let record = Record {
            offset: Offset::new(3),
            timestamp: Timestamp::new(9),
            key: Some(Bytes::from_static(&[0xff, 0x00])),
            value: Some("a \"b\"".into()),
            headers: vec![header.clone(), header],
        };
        let line = serde_json::to_string(&Line::of(PartitionId::new(1), &record)).expect("JSON");
        let expected = r#"{"partition":1,"offset":3,"timestamp":9,"key":{"hex":"ff00"},"value":"a \"b\"","headers":[["h",null],["h",null]]}"#;
        assert_eq!(line, expected);
    }
}
