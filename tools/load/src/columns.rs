//! Writes records as the columns of a Parquet file.
//!
//! A text column has a `_bytes` column beside it, which is filled only where the text isn't exact. So a
//! record that isn't UTF-8 neither changes the schema nor loses a byte.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use loggos_protocol::batch::Record;
use loggos_protocol::ids::Timestamp;
use parquet::basic::Compression;
use parquet::data_type::{ByteArray, ByteArrayType, Int64Type};
use parquet::errors::ParquetError;
use parquet::file::properties::WriterProperties;
use parquet::file::writer::{SerializedColumnWriter, SerializedFileWriter, SerializedRowGroupWriter};
use parquet::schema::parser::parse_message_type;
use parquet::schema::types::Type;

use crate::column_tree::{PARTS, Tree};
use crate::layout::{READABLE_MS, TextColumns};
use crate::memory::{CHUNK_BYTES, CHUNK_CELLS, DICTIONARY_BYTES, ROW_GROUP_BYTES};
use crate::packed::{Cell, Packed, PackedRecord, Packer};
use crate::row::{BOTH, Row};
use crate::row_counts::{Decoding, RowCounts};
use crate::typed::Typed;

/// parquet-java ignores the statistics of a file whose creator isn't `NAME version VERSION`.
const CREATED_BY: &str = concat!("loggos version ", env!("CARGO_PKG_VERSION"));

type Group<'a> = SerializedRowGroupWriter<'a, File>;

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
    rows: Packer,
    /// The memory of the rows in `typed`.
    typed_bytes: usize,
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
            .set_dictionary_page_size_limit(DICTIONARY_BYTES)
            .set_created_by(CREATED_BY.to_owned())
            .build();
        let file = SerializedFileWriter::new(file, schema, Arc::new(properties)).map_err(io::Error::other)?;
        Ok(Self { file, rows: Packer::default(), typed_bytes: 0, text, typed })
    }

    pub fn write(&mut self, Row { mut record, parts }: Row, counts: &mut RowCounts) -> io::Result<()> {
        let mut decodings = [Decoding::NotNeeded; 2];
        for (index, (found, columns)) in parts.iter().flatten().zip(&mut self.typed).enumerate() {
            let (size, decoding) = found.push(BOTH[index], &record, columns);
            self.typed_bytes += size;
            decodings[index] = decoding;
        }
        counts.count(decodings);

        let millis = record.timestamp.raw();
        if !READABLE_MS.contains(&millis) {
            record.timestamp = Timestamp::new(millis.clamp(*READABLE_MS.start(), *READABLE_MS.end()));
            counts.clamped += 1;
        }

        if self.typed.is_empty() {
            self.rows.push(&record);
        } else {
            self.rows.push(&Record { key: None, value: None, ..record });
        }
        if self.rows.memory_bytes() + self.typed_bytes >= ROW_GROUP_BYTES {
            self.end_group()?;
        }
        Ok(())
    }

    /// Writes what is left, and the footer.
    pub fn finish(mut self) -> io::Result<File> {
        self.end_group()?;
        self.file.into_inner().map_err(io::Error::other)
    }

    fn end_group(&mut self) -> io::Result<()> {
        self.typed_bytes = 0;
        if self.rows.is_empty() {
            return Ok(());
        }

        let mut group = self.file.next_row_group().map_err(io::Error::other)?;
        let written = self.rows.drain(|rows| put(&mut group, rows, self.text, &mut self.typed));
        written.and_then(|()| group.close()).map_err(io::Error::other)?;
        Ok(())
    }
}

fn put(
    group: &mut Group<'_>,
    rows: &Packed<'_>,
    layout: Option<TextColumns>,
    typed: &mut [Typed],
) -> Result<(), ParquetError> {
    put_numbers(group, rows.records().map(PackedRecord::offset))?;
    put_numbers(group, rows.records().map(PackedRecord::timestamp))?;

    let text = layout.unwrap_or_default();
    if typed.is_empty() {
        put_cells(group, rows.records().map(|row| content(row, Cell::Key, text.key)))?;
        put_cells(group, rows.records().map(|row| content(row, Cell::Value, text.value)))?;
    }
    typed.iter_mut().try_for_each(|part| part.write(group))?;

    put_headers(group, rows, Headers::All, text.headers)?;
    if layout.is_some() {
        put_headers(group, rows, Headers::LastOfEachName, true)?;
    }

    if text.key {
        put_cells(group, rows.records().map(|row| binary(row, Cell::Key)))?;
    }
    if text.value {
        put_cells(group, rows.records().map(|row| binary(row, Cell::Value)))?;
    }
    if text.headers {
        put_headers(group, rows, Headers::AllIfAnyIsBinary, false)?;
    }
    Ok(())
}

/// The cell, if it isn't UTF-8.
fn binary(row: PackedRecord<'_>, cell: Cell) -> Option<Bytes> {
    if row.is_text() {
        return None;
    }
    row.get(cell).filter(|bytes| std::str::from_utf8(bytes).is_err())
}

/// The cell. As text, it has U+FFFD for what isn't UTF-8.
fn content(row: PackedRecord<'_>, cell: Cell, as_text: bool) -> Option<Bytes> {
    if as_text && let Some(bytes) = binary(row, cell) {
        return Some(String::from_utf8_lossy(&bytes).into_owned().into());
    }
    row.get(cell)
}

/// The headers that a list or map has.
#[derive(Clone, Copy)]
enum Headers {
    All,
    /// In the order of their names. The last value wins, as with Kafka's `lastHeader`.
    LastOfEachName,
    AllIfAnyIsBinary,
}

impl Headers {
    /// Replaces the `indexes` of the `previous` row's headers with those of `row`.
    fn select<'a>(self, row: PackedRecord<'a>, previous: Option<PackedRecord<'a>>, indexes: &mut Vec<usize>) {
        let all = 0..row.header_count();
        match self {
            Self::All => {
                indexes.clear();
                indexes.extend(all);
            }
            // Neighbours mostly have the same names, and sorting them is dearer than writing them.
            Self::LastOfEachName if previous.is_some_and(|previous| previous.has_same_header_names(row)) => {}
            Self::LastOfEachName => {
                let named = all.map(|index| (content(row, Cell::HeaderName(index), true), index));
                *indexes = BTreeMap::from_iter(named).into_values().collect();
            }
            Self::AllIfAnyIsBinary => {
                indexes.clear();
                if !row.is_text() && all.clone().any(|index| binary(row, Cell::HeaderValue(index)).is_some())
                {
                    indexes.extend(all);
                }
            }
        }
    }
}

fn put_numbers(group: &mut Group<'_>, numbers: impl Iterator<Item = i64>) -> Result<(), ParquetError> {
    let mut column = group.next_column()?.ok_or_else(missing)?;
    column.typed::<Int64Type>().write_batch(&Vec::from_iter(numbers), None, None)?;
    column.close()
}

fn put_cells(group: &mut Group<'_>, cells: impl Iterator<Item = Option<Bytes>>) -> Result<(), ParquetError> {
    let mut leaf = Leaf::next_of(group)?;
    for cell in cells {
        leaf.push(i16::from(cell.is_some()), cell);
        leaf.end_row()?;
    }
    leaf.close()
}

/// Writes a list or map: the leaf of its names, and then that of its values. The repetition level marks where
/// a row's list begins, the definition level how much of it is present.
fn put_headers(
    group: &mut Group<'_>,
    rows: &Packed<'_>,
    headers: Headers,
    has_text_values: bool,
) -> Result<(), ParquetError> {
    for is_name in [true, false] {
        let mut leaf = Leaf::next_of(group)?;
        let mut indexes = Vec::new();
        let mut previous = None;
        for row in rows.records() {
            headers.select(row, previous, &mut indexes);
            previous = Some(row);

            if indexes.is_empty() {
                leaf.repetitions.push(0);
                leaf.push(0, None);
            }
            for &index in &indexes {
                leaf.repetitions.push(i16::from(index != indexes[0]));
                if is_name {
                    leaf.push(1, content(row, Cell::HeaderName(index), true));
                } else {
                    let value = content(row, Cell::HeaderValue(index), has_text_values);
                    leaf.push(1 + i16::from(value.is_some()), value);
                }
            }
            leaf.end_row()?;
        }
        leaf.close()?;
    }
    Ok(())
}

/// A column of bytes that is being written, and its next chunk.
struct Leaf<'a> {
    column: SerializedColumnWriter<'a>,
    cells: Vec<ByteArray>,
    bytes: usize,
    definitions: Vec<i16>,
    /// Empty outside a list.
    repetitions: Vec<i16>,
}

impl<'a> Leaf<'a> {
    fn next_of(group: &'a mut Group<'_>) -> Result<Self, ParquetError> {
        let column = group.next_column()?.ok_or_else(missing)?;
        Ok(Self { column, cells: Vec::new(), bytes: 0, definitions: Vec::new(), repetitions: Vec::new() })
    }

    fn push(&mut self, definition: i16, cell: Option<Bytes>) {
        self.definitions.push(definition);
        if let Some(cell) = cell {
            self.bytes += cell.len();
            self.cells.push(cell.into());
        }
    }

    /// A chunk must end with a whole row.
    fn end_row(&mut self) -> Result<(), ParquetError> {
        if self.definitions.len() >= CHUNK_CELLS || self.bytes >= CHUNK_BYTES {
            self.write_chunk()?;
        }
        Ok(())
    }

    fn write_chunk(&mut self) -> Result<(), ParquetError> {
        let repetitions = Some(self.repetitions.as_slice()).filter(|levels| !levels.is_empty());
        self.column.typed::<ByteArrayType>().write_batch(
            &self.cells,
            Some(&self.definitions),
            repetitions,
        )?;

        self.cells.clear();
        self.bytes = 0;
        self.definitions.clear();
        self.repetitions.clear();
        Ok(())
    }

    fn close(mut self) -> Result<(), ParquetError> {
        if !self.definitions.is_empty() {
            self.write_chunk()?;
        }
        self.column.close()
    }
}

fn missing() -> ParquetError {
    ParquetError::General("the schema has one column more than is written".to_owned())
}
