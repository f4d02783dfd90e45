//! Splits decoded values into Parquet's leaf columns. A cell's definition level says how much of its path is
//! present, and its repetition level in which list it begins a new item.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::sync::Arc;

use bytes::Bytes;
use loggos_schema::{Partial, Value};
use parquet::basic::{LogicalType, Repetition, TimeUnit, Type as Physical};
use parquet::column::writer::ColumnWriter;
use parquet::data_type::ByteArray;
use parquet::errors::ParquetError;
use parquet::file::writer::SerializedRowGroupWriter;
use parquet::schema::types::{SchemaDescriptor, Type, TypePtr};

use crate::column_tree::{Column, Kind, Leaf, Members, PRECISION, Plan, Step};
use crate::memory::CHUNK_CELLS;

/// Cells of one key or value. A null in a list takes no byte of a record, but a cell in each leaf below it.
const ROW_CELLS: usize = 4_000_000;
/// DuckDB fails a query that compares a date with a timestamp, unless microseconds can express that date.
const DAYS_MAX: u32 = 100_000_000;

#[derive(Debug, thiserror::Error)]
#[error("it would fill more than {ROW_CELLS} cells")]
struct TooLarge;

/// The key or value that is being split.
struct Row {
    cells_left: usize,
    /// The first reason why the columns lack some of it.
    skipped: Option<String>,
    /// Whether a time has lost its nanoseconds, which is no error.
    is_rounded: bool,
}

impl Row {
    fn skip(&mut self, value: &Value<'_>) {
        self.skipped.get_or_insert_with(|| {
            let text = value.to_string();
            format!("{text:.100} does not fit the type of its column")
        });
    }
}

/// The columns of keys or of values in a row group: the typed ones, the schema id, the bytes and the error.
pub struct Typed {
    pub fields: Vec<TypePtr>,
    leaves: Vec<Cells>,
}

#[derive(Default)]
struct Cells {
    definitions: Vec<i16>,
    repetitions: Vec<i16>,
    /// For each present cell: the number or its bits, or where its bytes end.
    numbers: Vec<i64>,
    bytes: Vec<u8>,
    /// The lengths of the levels, the numbers and the bytes after the last whole row.
    whole: (usize, usize, usize),
}

#[derive(Clone, Copy, Default)]
struct Level {
    definition: i16,
    repetition: i16,
    /// The lists that enclose it.
    lists: i16,
}

impl Typed {
    pub fn new(part: &str, columns: &[Column]) -> Result<Self, ParquetError> {
        let typed = columns.iter().map(|column| field(&column.name, &column.kind));
        let own = [("schema_id", Leaf::Int), ("bytes", Leaf::Bytes), ("error", Leaf::Text)];
        let own = own.map(|(name, leaf)| field(&format!("{part}_{name}"), &Kind::Leaf(leaf)));
        let fields: Vec<_> = typed.chain(own).collect::<Result<_, _>>()?;
        let all = SchemaDescriptor::new(Arc::new(
            Type::group_type_builder(part).with_fields(fields.clone()).build()?,
        ));
        Ok(Self { fields, leaves: (0..all.num_columns()).map(|_| Cells::default()).collect() })
    }

    /// Adds a row, with its `bytes` unless the columns hold all of it. Returns the memory that it takes, and
    /// whether it has an error.
    pub fn push(
        &mut self,
        id: Option<i32>,
        plans: &[Plan],
        decoded: Partial<'_>,
        bytes: Option<&[u8]>,
    ) -> (usize, bool) {
        let mut row = Row { cells_left: ROW_CELLS, skipped: decoded.skipped, is_rounded: false };
        let mut rest = &mut self.leaves[..];
        let value = &decoded.value;
        let outcome = plans.iter().try_for_each(|plan| {
            let leaves = rest.split_off_mut(..plan.leaves).expect("the plan is of these columns");
            shred(plan, value, leaves, Level::default(), &mut row)
        });
        if let Err(error) = outcome {
            self.leaves.iter_mut().for_each(Cells::roll_back);
            return (self.push_bytes(id, bytes, Some(&error.to_string())), true);
        }

        let error = row.skipped.as_deref();
        let original = if error.is_some() || row.is_rounded { bytes } else { None };
        (self.end_row(id, original, error), error.is_some())
    }

    /// Adds a row whose typed columns are null.
    pub fn push_bytes(&mut self, id: Option<i32>, bytes: Option<&[u8]>, error: Option<&str>) -> usize {
        // The last three leaves are the schema id, the bytes and the error.
        let typed = self.leaves.len() - 3;
        self.leaves[..typed].iter_mut().for_each(|cells| cells.push(0, 0, None));
        self.end_row(id, bytes, error)
    }

    fn end_row(&mut self, id: Option<i32>, bytes: Option<&[u8]>, error: Option<&str>) -> usize {
        let [ids, originals, errors] = self.leaves.last_chunk_mut().expect("they are always there");
        ids.push(id.is_some().into(), 0, id.map(i64::from));
        for (cells, bytes) in [(originals, bytes), (errors, error.map(str::as_bytes))] {
            let end = bytes.map(|bytes| cells.append(bytes));
            cells.push(end.is_some().into(), 0, end);
        }
        self.leaves.iter_mut().map(Cells::end_row).sum()
    }

    /// Writes the rows and forgets them.
    pub fn write(&mut self, group: &mut SerializedRowGroupWriter<'_, File>) -> Result<(), ParquetError> {
        for cells in &mut self.leaves {
            let Cells { definitions, repetitions, numbers, bytes, .. } = std::mem::take(cells);
            let bytes = Bytes::from(bytes);
            let mut start = 0;
            let mut slice_to = |end: i64| {
                ByteArray::from(bytes.slice(std::mem::replace(&mut start, end as usize)..end as usize))
            };
            let mut numbers = numbers.into_iter();

            let mut column =
                group.next_column()?.ok_or(ParquetError::General("a column is missing".into()))?;
            let mut levels = 0..0;
            while levels.end < definitions.len() {
                levels = levels.end..chunk_end(&repetitions, levels.end);
                let definitions = &definitions[levels.clone()];
                let repetitions = &repetitions[levels.clone()];

                // Only a level that is fully defined has a value.
                macro_rules! put {
                    ($writer:expr, $values:expr) => {{
                        let defined = $writer.get_descriptor().max_def_level();
                        let count = definitions.iter().filter(|level| **level == defined).count();
                        let values: Vec<_> = $values.take(count).collect();
                        $writer.write_batch(&values, Some(definitions), Some(repetitions))
                    }};
                }
                let numbers = numbers.by_ref();
                match column.untyped() {
                    ColumnWriter::BoolColumnWriter(writer) => put!(writer, numbers.map(|bit| bit != 0)),
                    ColumnWriter::Int32ColumnWriter(writer) => put!(writer, numbers.map(|days| days as i32)),
                    ColumnWriter::Int64ColumnWriter(writer) => put!(writer, numbers),
                    ColumnWriter::DoubleColumnWriter(writer) => {
                        put!(writer, numbers.map(|bits| f64::from_bits(bits as u64)))
                    }
                    ColumnWriter::ByteArrayColumnWriter(writer) => put!(writer, numbers.map(&mut slice_to)),
                    ColumnWriter::FixedLenByteArrayColumnWriter(writer) => {
                        put!(writer, numbers.map(&mut slice_to).map(Into::into))
                    }
                    _ => unreachable!("no leaf has another type"),
                }?;
            }
            column.close()?;
        }
        Ok(())
    }
}

/// Where the chunk of levels from `start` on ends: with a whole row.
fn chunk_end(repetitions: &[i16], start: usize) -> usize {
    let next_row = (start + CHUNK_CELLS..repetitions.len()).find(|index| repetitions[*index] == 0);
    next_row.unwrap_or(repetitions.len())
}

impl Cells {
    fn push(&mut self, definition: i16, repetition: i16, number: Option<i64>) {
        self.definitions.push(definition);
        self.repetitions.push(repetition);
        self.numbers.extend(number);
    }

    fn append(&mut self, bytes: &[u8]) -> i64 {
        self.bytes.extend_from_slice(bytes);
        self.bytes.len() as i64
    }

    fn end_row(&mut self) -> usize {
        let size = |(levels, numbers, bytes)| 4 * levels + 8 * numbers + bytes;
        let whole = (self.definitions.len(), self.numbers.len(), self.bytes.len());
        let row_bytes = size(whole) - size(self.whole);
        self.whole = whole;
        row_bytes
    }

    fn roll_back(&mut self) {
        self.definitions.truncate(self.whole.0);
        self.repetitions.truncate(self.whole.0);
        self.numbers.truncate(self.whole.1);
        self.bytes.truncate(self.whole.2);
    }

    /// The cell's number; `None` if the value is not of this type.
    fn convert(&mut self, leaf: Leaf, value: &Value<'_>) -> Option<i64> {
        let bits = |number: f64| number.to_bits() as i64;
        Some(match (leaf, value) {
            (Leaf::Bool, Value::Bool(value)) => (*value).into(),
            (Leaf::Int, Value::Int(number)) => *number,
            (Leaf::Time, Value::Time(nanos)) => nanos / 1_000,
            (Leaf::Int, Value::Unsigned(number)) => (*number).try_into().ok()?,
            (Leaf::Int, Value::Number(text)) => {
                let (whole, fraction) = text.split_once('.')?;
                if fraction.bytes().any(|digit| digit != b'0') {
                    return None;
                }
                whole.parse().ok()?
            }
            (Leaf::Unsigned, Value::Unsigned(number)) => *number as i64,
            (Leaf::Unsigned, Value::Int(number @ 0..)) => *number,
            (Leaf::Float, Value::Double(number)) => bits(*number),
            (Leaf::Float, Value::Float(number)) => bits((*number).into()),
            (Leaf::Float, Value::Int(number)) if number.unsigned_abs() <= 1 << f64::MANTISSA_DIGITS => {
                bits(*number as f64)
            }
            (Leaf::Float, Value::Int(number)) => bits(double(&number.to_string())?),
            (Leaf::Float, Value::Number(text)) => bits(double(text)?),
            (Leaf::Date, Value::Date(days)) if days.unsigned_abs() <= DAYS_MAX => (*days).into(),
            (Leaf::Timestamp { .. }, Value::Timestamp { seconds, nanos, .. }) => {
                seconds.checked_mul(1_000_000)?.checked_add((nanos / 1_000).into())?
            }
            (Leaf::Text, Value::Text(text)) => self.append(text.as_bytes()),
            (Leaf::Bytes, Value::Bytes(bytes)) => self.append(bytes),
            (Leaf::Decimal { scale }, Value::Decimal { unscaled, scale: own }) if scale == *own => {
                // The bytes are a big-endian two's complement, so a negative number starts from all ones.
                let sign = -i128::from(unscaled.first().is_some_and(|&byte| byte >= 0x80));
                let number = unscaled
                    .iter()
                    .try_fold(sign, |sum, &byte| Some(sum.checked_mul(256)? | i128::from(byte)))?;
                if number.unsigned_abs() >= 10u128.pow(PRECISION) {
                    return None;
                }
                self.append(&number.to_be_bytes())
            }
            (Leaf::Json, _) => {
                write!(self.bytes, "{value}").ok()?;
                self.bytes.len() as i64
            }
            _ => return None,
        })
    }
}

/// A JSON number. An integer may be an id, so it must be a double's exact or shortest digits.
fn double(text: &str) -> Option<f64> {
    let number = text.parse().ok().filter(|number: &f64| number.is_finite())?;
    (text.contains(['.', 'e', 'E']) || text == number.to_string() || text == format!("{number:.0}"))
        .then_some(number)
}

/// Ends the path here in every leaf.
fn put_nulls(leaves: &mut [Cells], at: Level, row: &mut Row) -> Result<(), TooLarge> {
    row.cells_left = row.cells_left.checked_sub(leaves.len()).ok_or(TooLarge)?;
    leaves.iter_mut().for_each(|cells| cells.push(at.definition, at.repetition, None));
    Ok(())
}

fn shred(
    plan: &Plan,
    value: &Value<'_>,
    leaves: &mut [Cells],
    at: Level,
    row: &mut Row,
) -> Result<(), TooLarge> {
    let present = Level { definition: at.definition + 1, ..at };
    // In the schema that `field` builds, an item lies two levels deeper: an optional group, and a repeated
    // one.
    let item = |index| Level {
        definition: at.definition + 2,
        repetition: if index == 0 { at.repetition } else { at.lists + 1 },
        lists: at.lists + 1,
    };

    match (&plan.step, value) {
        (Step::Absent, _) | (_, Value::Null) => put_nulls(leaves, at, row),
        (Step::Leaf(leaf), _) => {
            let Some(number) = leaves[0].convert(*leaf, value) else {
                row.skip(value);
                return put_nulls(leaves, at, row);
            };
            row.is_rounded |= match value {
                Value::Time(nanos) => nanos % 1_000 != 0,
                Value::Timestamp { nanos, .. } => nanos % 1_000 != 0,
                _ => false,
            };
            leaves[0].push(present.definition, at.repetition, Some(number));
            Ok(())
        }
        (Step::List(_), Value::List(items)) if items.is_empty() => put_nulls(leaves, present, row),
        (Step::Map(_), Value::Object(entries)) if entries.is_empty() => put_nulls(leaves, present, row),
        (Step::List(plan), Value::List(items)) => items
            .iter()
            .enumerate()
            .try_for_each(|(index, value)| shred(plan, value, leaves, item(index), row)),
        (Step::Map(plan), Value::Object(entries)) => {
            // DuckDB refuses a file in which a map has a key twice.
            let unique: BTreeMap<&str, _> = entries.iter().map(|(key, value)| (&**key, value)).collect();
            if unique.len() < entries.len() {
                row.skip(value);
            }
            unique.into_iter().enumerate().try_for_each(|(index, (key, value))| {
                let at = item(index);
                let end = leaves[0].append(key.as_bytes());
                leaves[0].push(at.definition, at.repetition, Some(end));
                shred(plan, value, &mut leaves[1..], at, row)
            })
        }
        (Step::Struct(members), Value::Object(entries)) => {
            shred_members(members, entries.iter().map(|(name, value)| (&**name, value)), leaves, present, row)
        }
        (Step::Struct(members), Value::Branch(name, value)) => {
            shred_members(members, std::iter::once((*name, &**value)), leaves, present, row)
        }
        _ => {
            row.skip(value);
            put_nulls(leaves, at, row)
        }
    }
}

fn shred_members<'a>(
    members: &Members,
    entries: impl Iterator<Item = (&'a str, &'a Value<'a>)>,
    mut leaves: &mut [Cells],
    at: Level,
    row: &mut Row,
) -> Result<(), TooLarge> {
    let mut values = vec![&Value::Null; members.columns.len()];
    let mut others = Vec::new();
    for (position, (name, value)) in entries.enumerate() {
        let in_order = members.fields.get(position).filter(|(expected, _)| expected == name);
        match in_order.map(|(_, column)| column).or_else(|| members.by_name.get(name)) {
            Some(&column) => match std::mem::replace(&mut values[column], value) {
                Value::Null => {}
                earlier => row.skip(earlier),
            },
            None => others.push((name.into(), value.clone())),
        }
    }

    let others = (!others.is_empty()).then_some(Value::Object(others));
    if let Some(others) = &others {
        match members.additional {
            Some(column) => values[column] = others,
            None => row.skip(others),
        }
    }

    members.columns.iter().zip(values).try_for_each(|(plan, value)| {
        shred(
            plan,
            value,
            leaves.split_off_mut(..plan.leaves).expect("the plan is of these columns"),
            at,
            row,
        )
    })
}

fn field(name: &str, kind: &Kind) -> Result<TypePtr, ParquetError> {
    let group = |name, repetition, logical, fields| {
        let builder = Type::group_type_builder(name).with_repetition(repetition).with_logical_type(logical);
        builder.with_fields(fields).build().map(Arc::new)
    };
    let (logical, fields) = match kind {
        Kind::Leaf(leaf) => return primitive(name, *leaf, Repetition::OPTIONAL),
        Kind::List(items) => (
            Some(LogicalType::List),
            vec![group("list", Repetition::REPEATED, None, vec![field("element", items)?])?],
        ),
        Kind::Map(values) => {
            let entry = vec![primitive("key", Leaf::Text, Repetition::REQUIRED)?, field("value", values)?];
            (Some(LogicalType::Map), vec![group("key_value", Repetition::REPEATED, None, entry)?])
        }
        Kind::Struct(members) => {
            (None, members.iter().map(|member| field(&member.name, &member.kind)).collect::<Result<_, _>>()?)
        }
    };
    group(name, Repetition::OPTIONAL, logical, fields)
}

fn primitive(name: &str, leaf: Leaf, repetition: Repetition) -> Result<TypePtr, ParquetError> {
    let of = |physical, logical| Type::primitive_type_builder(name, physical).with_logical_type(logical);
    let builder = match leaf {
        Leaf::Bool => of(Physical::BOOLEAN, None),
        Leaf::Int => of(Physical::INT64, None),
        Leaf::Unsigned => of(Physical::INT64, Some(LogicalType::integer(64, false))),
        Leaf::Float => of(Physical::DOUBLE, None),
        Leaf::Text | Leaf::Json => of(Physical::BYTE_ARRAY, Some(LogicalType::String)),
        Leaf::Bytes => of(Physical::BYTE_ARRAY, None),
        Leaf::Decimal { scale } => {
            let scale = scale as i32;
            let precision = PRECISION as i32;
            let builder = of(Physical::FIXED_LEN_BYTE_ARRAY, Some(LogicalType::decimal(scale, precision)));
            builder.with_length(16).with_precision(precision).with_scale(scale)
        }
        Leaf::Date => of(Physical::INT32, Some(LogicalType::Date)),
        Leaf::Time => of(Physical::INT64, Some(LogicalType::time(false, TimeUnit::MICROS))),
        Leaf::Timestamp { utc } => of(Physical::INT64, Some(LogicalType::timestamp(utc, TimeUnit::MICROS))),
    };
    builder.with_repetition(repetition).build().map(Arc::new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_absurd_date_does_not_fit() {
        let fits = |days| Cells::default().convert(Leaf::Date, &Value::Date(days)).is_some();
        assert_eq!([i32::MIN, -719_162, 2_932_897, i32::MAX].map(fits), [false, true, true, false]);
    }

    #[test]
    fn an_integer_is_not_rounded_into_a_float_column() {
        let fits = |json| Cells::default().convert(Leaf::Float, &Value::from_json(json).unwrap()).is_some();
        for json in ["-7", "0.1", "1e30", "1152921504606846976", "1152921504606847000"] {
            assert!(fits(json), "{json}");
        }
        for json in ["9007199254740993", "-9007199254740993", "18446744073709551615", "1e999"] {
            assert!(!fits(json), "{json}");
        }
    }
}
