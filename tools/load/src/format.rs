//! Encodes records for a file: JSON lines, values alone, or Parquet (`columns`).

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufWriter, Write};

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use clap::ValueEnum;
use loggos_protocol::batch::Record;
use loggos_protocol::ids::TopicPartition;
use loggos_runtime::record_json::{Decoded, Line};
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Map, Value, json};

use crate::column_tree::{PARTS, Tree};
use crate::columns::Columns;
use crate::layout::TextColumns;
use crate::row::{BOTH, Row};
use crate::row_counts::{Decoding, RowCounts};

/// A file format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// Columns offset, timestamp, key, value, headers
    Parquet,
    /// An object a line: partition, offset, timestamp, key, value, headers
    Jsonl,
    /// The lines of `loggos consume --json`, in which binary data is {"hex": "..."}
    ConsumeJson,
    /// The value and a newline
    Raw,
}

impl Format {
    pub const fn extension(self) -> &'static str {
        match self {
            Self::Parquet => "parquet",
            Self::Jsonl => "jsonl",
            Self::ConsumeJson => "json",
            Self::Raw => "raw",
        }
    }
}

/// Writes one file.
pub enum Encoder {
    Parquet(Box<Columns>),
    /// JSON lines or raw values, with their partition.
    Lines(Format, TopicPartition, BufWriter<File>),
}

impl Encoder {
    pub fn begin(
        format: Format,
        text: Option<TextColumns>,
        tree: Option<&Tree>,
        file: File,
        partition: &TopicPartition,
    ) -> io::Result<Self> {
        match format {
            Format::Parquet => Ok(Self::Parquet(Box::new(Columns::begin(file, text, tree)?))),
            _ => Ok(Self::Lines(format, partition.clone(), BufWriter::with_capacity(256 * 1024, file))),
        }
    }

    pub fn write(&mut self, row: Row, counts: &mut RowCounts) -> io::Result<()> {
        let (format, id, file) = match self {
            Self::Parquet(columns) => return columns.write(row, counts),
            Self::Lines(format, id, file) => (*format, &*id, file),
        };

        let Row { record, parts } = &row;
        let decoded = [0, 1].map(|index| parts.as_ref()?[index].to_json(BOTH[index], record));
        match (format, &decoded) {
            (Format::Raw, _) => file.write_all(record.value.as_deref().unwrap_or_default())?,
            (Format::ConsumeJson, [key, value]) => {
                let line = Line::new(id.topic.as_str(), id.partition, record, None);
                serde_json::to_writer(&mut *file, &line.with_decoded(key.as_ref(), value.as_ref()))?;
            }
            (_, [None, None]) => serde_json::to_writer(&mut *file, &object(id.partition.raw(), record))?,
            _ => serde_json::to_writer(
                &mut *file,
                &with_decoded(object(id.partition.raw(), record), record, &decoded)?,
            )?,
        }
        file.write_all(b"\n")?;

        if let Some(parts) = parts {
            counts.count([0, 1].map(|index| match &decoded[index] {
                None => Decoding::NotNeeded,
                Some(Decoded::Json { skipped, .. }) => parts[index].decoded(skipped.is_some()),
                Some(Decoded::Failed(_)) => Decoding::Failed,
            }));
        }
        Ok(())
    }

    /// Ends the content; the file isn't synced.
    pub fn finish(self) -> io::Result<File> {
        match self {
            Self::Parquet(columns) => columns.finish(),
            Self::Lines(_, _, file) => file.into_inner().map_err(io::IntoInnerError::into_error),
        }
    }
}

/// Text as it is; bytes that aren't text in base64, under another name.
fn put(object: &mut Map<String, Value>, name: &str, bytes: Option<&Bytes>) {
    match bytes.map(|bytes| std::str::from_utf8(bytes).map_err(|_| BASE64.encode(bytes))) {
        None => object.insert(name.to_owned(), Value::Null),
        Some(Ok(text)) => object.insert(name.to_owned(), text.into()),
        Some(Err(encoded)) => object.insert(format!("{name}_base64"), encoded.into()),
    };
}

fn object(partition: i32, record: &Record) -> Map<String, Value> {
    let mut object = Map::new();
    object.insert("partition".to_owned(), json!(partition));
    object.insert("offset".to_owned(), json!(record.offset.raw()));
    object.insert("timestamp".to_owned(), json!(record.timestamp.raw()));
    put(&mut object, "key", record.key.as_ref());
    put(&mut object, "value", record.value.as_ref());
    let headers = record.headers.iter().map(|header| {
        let mut object = Map::new();
        put(&mut object, "key", Some(&header.key));
        put(&mut object, "value", header.value.as_ref());
        Value::Object(object)
    });
    object.insert("headers".to_owned(), headers.collect());
    object
}

/// Decoded JSON stays text, since `serde_json` would round its numbers and sort its fields.
fn with_decoded(
    object: Map<String, Value>,
    record: &Record,
    decoded: &[Option<Decoded>; 2],
) -> serde_json::Result<BTreeMap<String, Box<RawValue>>> {
    let raw = object.into_iter().map(|(name, value)| Ok((name, to_raw_value(&value)?)));
    let mut line = raw.collect::<serde_json::Result<BTreeMap<_, _>>>()?;
    for ((name, part), decoded) in PARTS.into_iter().zip(BOTH).zip(decoded) {
        match decoded {
            Some(Decoded::Json { schema_id, json, message, skipped }) => {
                if let Some(message) = message {
                    line.insert(format!("{name}_message"), to_raw_value(message)?);
                }
                if let Some(reason) = skipped {
                    let bytes = BTreeMap::from([("hex", part.data(record).map(hex::encode))]);
                    line.insert(format!("{name}_bytes"), to_raw_value(&bytes)?);
                    line.insert(format!("{name}_error"), to_raw_value(reason)?);
                }
                line.remove(&format!("{name}_base64"));
                line.insert(name.to_owned(), json.clone());
                line.insert(format!("{name}_schema_id"), to_raw_value(schema_id)?);
            }
            Some(Decoded::Failed(reason)) => {
                line.insert(format!("{name}_error"), to_raw_value(reason)?);
            }
            None => {}
        }
    }
    Ok(line)
}

#[cfg(test)]
mod tests {
    use loggos_protocol::batch::RecordHeader;
    use loggos_protocol::ids::{Offset, Timestamp};
    use loggos_runtime::record_json;

    use super::*;

    #[test]
    fn jsonl_keeps_a_header_name_that_is_not_utf8() {
        let header = |name: &'static [u8]| RecordHeader { key: Bytes::from_static(name), value: None };
        let headers = vec![header(b"text"), header(b"\xff")];
        let record =
            Record { offset: Offset::ZERO, timestamp: Timestamp::new(0), key: None, value: None, headers };

        let line = Value::Object(object(0, &record));
        assert_eq!(line["headers"][0]["key"], "text");
        assert_eq!(line["headers"][1]["key_base64"], "/w==");

        let parsed = record_json::parse(&serde_json::to_vec(&line).unwrap()).unwrap();
        assert_eq!(parsed.message.headers, record.headers);
    }
}
