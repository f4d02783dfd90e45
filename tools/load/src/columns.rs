//! Writes records as the columns of a Parquet file.
//!
//! A text column has a `_bytes` column beside it, which is filled only where the text isn't exact. So a
//! record that isn't UTF-8 neither changes the schema nor loses a byte.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use loggos_protocol::batch::{Record, RecordHeader};
use parquet::basic::Compression;
use parquet::data_type::{ByteArray, ByteArrayType, Int64Type};
use parquet::errors::ParquetError;
use parquet::file::properties::WriterProperties;
use parquet::file::writer::{SerializedFileWriter, SerializedRowGroupWriter};
use parquet::schema::parser::parse_message_type;
use parquet::schema::types::Type;

use crate::column_tree::{PARTS, Tree};
use crate::file_limits::weight;
use crate::layout::TextColumns;
use crate::row::{BOTH, Row};
use crate::typed::Typed;

/// Records in a row group: what is held in memory, and what a reader takes at once.
const ROW_GROUP: usize = 200_000;
/// The bytes of keys, values and headers at which a row group ends.
const ROW_GROUP_BYTES: u64 = 16 * 1024 * 1024;
/// parquet-java ignores the statistics of a file whose creator isn't `NAME version VERSION`.
const CREATED_BY: &str = concat!("loggos version ", env!("CARGO_PKG_VERSION"));

type Group<'a> = SerializedRowGroupWriter<'a, File>;
type Pair = (Bytes, Option<Bytes>);

/// The columns, in the order in which `put` writes them. The partition is not among them: it is in the path,
/// where readers of Hive's layout expect it.
fn schema(layout: Option<TextColumns>) -> String {
    let text = layout.unwrap_or_default();
    let cell = |name: &str, text: bool| {
        format!("OPTIONAL BYTE_ARRAY {name}{};", if text { " (STRING)" } else { "" })
    };
    let pair = |text| format!("{{ REQUIRED BYTE_ARRAY key (STRING); {} }}", cell("value", text));
    let list = |name: &str, text| {
        format!(
            "REQUIRED GROUP {name} (LIST) {{ REPEATED GROUP list {{ REQUIRED GROUP element {} }} }}",
            pair(text)
        )
    };

    let columns = [
        Some("REQUIRED INT64 offset; REQUIRED INT64 timestamp (TIMESTAMP(MILLIS, true));".to_owned()),
        Some(cell("key", text.key)),
        Some(cell("value", text.value)),
        Some(list("headers", text.headers)),
        layout.map(|_| {
            format!("REQUIRED GROUP header_map (MAP) {{ REPEATED GROUP key_value {} }}", pair(true))
        }),
        text.key.then(|| cell("key_bytes", false)),
        text.value.then(|| cell("value_bytes", false)),
        text.headers.then(|| list("headers_bytes", false)),
    ];
    format!("message record {{ {} }}", columns.map(Option::unwrap_or_default).join(" "))
}

/// A file being written, and the rows of its next row group.
pub struct Columns {
    file: SerializedFileWriter<File>,
    rows: Vec<Record>,
    bytes: u64,
    text: Option<TextColumns>,
    /// With `--decode` they replace the columns of keys and values.
    typed: Vec<Typed>,
}

impl Columns {
    pub fn begin(file: File, mut text: Option<TextColumns>, tree: Option<&Tree>) -> io::Result<Self> {
        let parts = tree.iter().flat_map(|tree| PARTS.iter().zip(&tree.parts));
        let typed: Vec<_> = parts
            .map(|(part, columns)| Typed::new(part, columns))
            .collect::<Result<_, _>>()
            .map_err(io::Error::other)?;

        if tree.is_some() {
            text = text.map(|text| TextColumns { key: false, value: false, ..text });
        }
        let mut fields = parse_message_type(&schema(text)).map_err(io::Error::other)?.get_fields().to_vec();
        if tree.is_some() {
            // These two fields are `key` and `value`.
            fields.splice(2..4, typed.iter().flat_map(|part| part.fields.clone()));
        }
        let schema = Arc::new(
            Type::group_type_builder("record").with_fields(fields).build().map_err(io::Error::other)?,
        );

        let properties = WriterProperties::builder()
            .set_compression(Compression::SNAPPY)
            .set_created_by(CREATED_BY.to_owned())
            .build();
        let file = SerializedFileWriter::new(file, schema, Arc::new(properties)).map_err(io::Error::other)?;
        Ok(Self { file, rows: Vec::new(), bytes: 0, text, typed })
    }

    /// Returns whether the key or the value could not be decoded.
    pub fn write(&mut self, Row { record, parts }: Row) -> io::Result<bool> {
        let mut has_failed = false;
        for ((found, part), columns) in parts.iter().flatten().zip(BOTH).zip(&mut self.typed) {
            let (size, failed) = found.push(part, &record, columns);
            self.bytes += size as u64;
            has_failed |= failed;
        }

        self.bytes += weight(&record);
        self.rows.push(record);
        if self.rows.len() >= ROW_GROUP || self.bytes >= ROW_GROUP_BYTES {
            self.end_group()?;
        }
        Ok(has_failed)
    }

    /// Writes what is left, and the footer.
    pub fn finish(mut self) -> io::Result<File> {
        self.end_group()?;
        self.file.into_inner().map_err(io::Error::other)
    }

    fn end_group(&mut self) -> io::Result<()> {
        let rows = std::mem::take(&mut self.rows);
        self.bytes = 0;
        if rows.is_empty() {
            return Ok(());
        }

        let mut group = self.file.next_row_group().map_err(io::Error::other)?;
        put(&mut group, &rows, self.text, &mut self.typed)
            .and_then(|()| group.close())
            .map_err(io::Error::other)?;
        Ok(())
    }
}

fn put(
    group: &mut Group<'_>,
    rows: &[Record],
    layout: Option<TextColumns>,
    typed: &mut [Typed],
) -> Result<(), ParquetError> {
    let offsets: Vec<i64> = rows.iter().map(|row| row.offset.raw()).collect();
    let times: Vec<i64> = rows.iter().map(|row| row.timestamp.raw()).collect();
    for numbers in [offsets, times] {
        let mut column = group.next_column()?.ok_or_else(missing)?;
        column.typed::<Int64Type>().write_batch(&numbers, None, None)?;
        column.close()?;
    }

    let text = layout.unwrap_or_default();
    if typed.is_empty() {
        put_cells(group, rows.iter().map(|row| cell(row.key.as_ref(), text.key)))?;
        put_cells(group, rows.iter().map(|row| cell(row.value.as_ref(), text.value)))?;
    }
    typed.iter_mut().try_for_each(|part| part.write(group))?;

    put_lists(group, rows.iter().map(|row| pairs(&row.headers, text.headers)))?;
    if layout.is_some() {
        // A map has each name once; the last value wins, as with Kafka's `lastHeader`.
        put_lists(group, rows.iter().map(|row| pairs(&row.headers, true).collect::<BTreeMap<_, _>>()))?;
    }

    if text.key {
        put_cells(group, rows.iter().map(|row| row.key.clone().filter(is_binary)))?;
    }
    if text.value {
        put_cells(group, rows.iter().map(|row| row.value.clone().filter(is_binary)))?;
    }
    if text.headers {
        let has_binary =
            |row: &Record| row.headers.iter().filter_map(|header| header.value.as_ref()).any(is_binary);
        put_lists(
            group,
            rows.iter().map(|row| pairs(if has_binary(row) { &row.headers } else { &[] }, false)),
        )?;
    }
    Ok(())
}

fn is_binary(bytes: &Bytes) -> bool {
    std::str::from_utf8(bytes).is_err()
}

/// The bytes as valid UTF-8, with U+FFFD for what isn't.
fn lossy(bytes: &Bytes) -> Bytes {
    if is_binary(bytes) { String::from_utf8_lossy(bytes).into_owned().into() } else { bytes.clone() }
}

fn cell(bytes: Option<&Bytes>, text: bool) -> Option<Bytes> {
    if text { bytes.map(lossy) } else { bytes.cloned() }
}

fn pairs(headers: &[RecordHeader], text: bool) -> impl Iterator<Item = Pair> {
    headers.iter().map(move |header| (lossy(&header.key), cell(header.value.as_ref(), text)))
}

fn put_cells(group: &mut Group<'_>, cells: impl Iterator<Item = Option<Bytes>>) -> Result<(), ParquetError> {
    let mut levels = Vec::new();
    let mut present = Vec::new();
    for cell in cells {
        levels.push(i16::from(cell.is_some()));
        present.extend(cell.map(ByteArray::from));
    }
    put_bytes(group, &present, &levels, None)
}

/// Writes a list or map. The repetition level marks where a row's list begins, the definition level how much
/// of it is present.
fn put_lists(
    group: &mut Group<'_>,
    rows: impl Iterator<Item = impl IntoIterator<Item = Pair>>,
) -> Result<(), ParquetError> {
    let mut repetitions = Vec::new();
    let mut key_levels = Vec::new();
    let mut value_levels = Vec::new();
    let mut keys: Vec<ByteArray> = Vec::new();
    let mut values: Vec<ByteArray> = Vec::new();
    for row in rows {
        let mut row = row.into_iter().peekable();
        if row.peek().is_none() {
            repetitions.push(0);
            key_levels.push(0);
            value_levels.push(0);
        }
        for (at, (key, value)) in row.enumerate() {
            repetitions.push(i16::from(at > 0));
            key_levels.push(1);
            keys.push(key.into());
            value_levels.push(1 + i16::from(value.is_some()));
            values.extend(value.map(ByteArray::from));
        }
    }

    put_bytes(group, &keys, &key_levels, Some(&repetitions))?;
    put_bytes(group, &values, &value_levels, Some(&repetitions))
}

fn put_bytes(
    group: &mut Group<'_>,
    cells: &[ByteArray],
    definitions: &[i16],
    repetitions: Option<&[i16]>,
) -> Result<(), ParquetError> {
    let mut column = group.next_column()?.ok_or_else(missing)?;
    column.typed::<ByteArrayType>().write_batch(cells, Some(definitions), repetitions)?;
    column.close()?;
    Ok(())
}

fn missing() -> ParquetError {
    ParquetError::General("the schema has one column more than is written".to_owned())
}
