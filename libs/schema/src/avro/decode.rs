//! From Avro's binary encoding to a value, by the writer's schema.

use super::encode::Encoder;
use super::model::{Kind, Logical, Type, Types, has_several_types};
use crate::error::DecodeError;
use crate::framing::{Guid, read_zigzag};
use crate::limits::Budget;
use crate::number::{DECIMAL_MAX, fits_precision};
use crate::value::{Partial, Value};

/// About 250,000 years around 1970, which can be printed.
const SECONDS: std::ops::Range<i64> = -8_000_000_000_000..8_000_000_000_000;

pub fn decode<'a>(types: &'a Types, bytes: &'a [u8]) -> Result<Partial<'a>, DecodeError> {
    let mut decoder = Decoder {
        types,
        rest: bytes,
        budget: Budget::default(),
        encoder: Encoder::new(types),
        skipped: None,
    };

    // Confluent's serializers write a schema of bytes alone without the length.
    let value = match types.root.kind {
        Kind::Bytes => decoder.bytes(&types.root, bytes.len())?,
        _ => decoder.value(&types.root, 0)?,
    };

    if decoder.rest.is_empty() {
        Ok(Partial { value, skipped: decoder.skipped })
    } else {
        Err(DecodeError::TrailingBytes(decoder.rest.len()))
    }
}

struct Decoder<'a> {
    types: &'a Types,
    rest: &'a [u8],
    budget: Budget,
    /// It tells which branches of unions are ambiguous.
    encoder: Encoder<'a>,
    skipped: Option<String>,
}

#[cold]
fn invalid(what: &str, number: impl std::fmt::Display) -> DecodeError {
    DecodeError::Invalid(format!("{number} is not a valid {what}"))
}

impl<'a> Decoder<'a> {
    fn value(&mut self, of: &'a Type, depth: usize) -> Result<Value<'a>, DecodeError> {
        let of = self.types.resolve(of);
        if !matches!(of.kind, Kind::Union(_)) {
            self.budget.value(depth)?;
        }

        Ok(match &of.kind {
            Kind::Null | Kind::Named(_) => Value::Null,
            Kind::Boolean => match self.array()? {
                [byte @ (0 | 1)] => Value::Bool(byte == 1),
                [byte] => return Err(invalid("boolean", byte)),
            },
            Kind::Int | Kind::Long => match read_zigzag(&mut self.rest)? {
                number if of.kind == Kind::Int && i32::try_from(number).is_err() => {
                    return Err(invalid("int", number));
                }
                number => integer(of.logical, number),
            },
            Kind::Float => Value::Float(f32::from_le_bytes(self.array()?)),
            Kind::Double => Value::Double(f64::from_le_bytes(self.array()?)),
            Kind::Bytes => self.length().and_then(|length| self.bytes(of, length))?,
            Kind::Fixed(size) => self.bytes(of, *size)?,
            Kind::String => Value::Text(self.text()?.into()),
            Kind::Enum { symbols, .. } => {
                let symbol = self.choice(symbols, "index of a symbol")?;
                self.budget.bytes(symbol.len())?;
                Value::Text(symbol.into())
            }
            Kind::Array(items) => Value::List(self.blocks(|decoder| decoder.value(items, depth + 1))?),
            Kind::Map(values) => Value::Object(
                self.blocks(|decoder| Ok((decoder.text()?.into(), decoder.value(values, depth + 1)?)))?,
            ),
            Kind::Record { fields, .. } => {
                let mut entries = Vec::with_capacity(fields.len().min(256));
                for field in fields {
                    self.budget.bytes(field.name.len())?;
                    entries.push((field.name.as_str().into(), self.value(&field.of, depth + 1)?));
                }

                match (of.logical, &entries[..]) {
                    (
                        Some(Logical::VariableDecimal),
                        [(_, Value::Int(scale @ 0..)), (_, Value::Bytes(unscaled))],
                    ) if unscaled.len().max(*scale as usize) <= DECIMAL_MAX => {
                        self.budget.bytes(*scale as usize + 2 * unscaled.len())?;
                        Value::Decimal { unscaled: unscaled.clone(), scale: *scale as u32 }
                    }
                    _ => Value::Object(entries),
                }
            }
            Kind::Union(branches) => {
                let branch = self.types.resolve(self.choice(branches, "index of a union's branch")?);
                let value = self.value(branch, depth)?;
                if branch.is_null() || !has_several_types(branches) {
                    value
                } else if self.encoder.is_ambiguous(branches, branch, &value) {
                    self.budget.bytes(branch.full_name().len())?;
                    Value::Object(vec![(branch.full_name().into(), value)])
                } else {
                    Value::Branch(branch.full_name(), Box::new(value))
                }
            }
        })
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let (bytes, rest) = self.rest.split_first_chunk().ok_or(DecodeError::Truncated)?;
        self.rest = rest;
        Ok(*bytes)
    }

    fn length(&mut self) -> Result<usize, DecodeError> {
        let length = read_zigzag(&mut self.rest)?;
        usize::try_from(length).map_err(|_| invalid("length", length))
    }

    fn take(&mut self, length: usize) -> Result<&'a [u8], DecodeError> {
        let bytes = self.rest.split_off(..length).ok_or(DecodeError::Truncated)?;
        self.budget.bytes(length)?;
        Ok(bytes)
    }

    fn text(&mut self) -> Result<&'a str, DecodeError> {
        let bytes = self.length().and_then(|length| self.take(length))?;
        str::from_utf8(bytes).map_err(|_| DecodeError::Invalid("a string is not UTF-8".into()))
    }

    fn bytes(&mut self, of: &Type, length: usize) -> Result<Value<'a>, DecodeError> {
        let bytes = self.take(length)?;
        Ok(match (of.logical, bytes.try_into()) {
            (Some(Logical::Decimal { .. }), _) if length > DECIMAL_MAX => {
                return Err(invalid("length of a decimal", length));
            }
            (Some(Logical::Decimal { precision, .. }), _) if !fits_precision(bytes, precision) => {
                self.skipped.get_or_insert_with(|| {
                    format!("a decimal has more than the {precision} digits of its type")
                });
                Value::Null
            }
            (Some(Logical::Decimal { scale, .. }), _) => {
                self.budget.bytes(scale as usize + 2 * length)?;
                Value::Decimal { unscaled: bytes.into(), scale }
            }
            (Some(Logical::Uuid), Ok(bytes)) => Value::Text(Guid(bytes).to_string().into()),
            _ => Value::Bytes(bytes.into()),
        })
    }

    fn choice<T>(&mut self, among: &'a [T], what: &str) -> Result<&'a T, DecodeError> {
        let index = read_zigzag(&mut self.rest)?;
        usize::try_from(index).ok().and_then(|index| among.get(index)).ok_or_else(|| invalid(what, index))
    }

    /// Reads the items of an array or a map. The blocks' counts are not trusted for allocation.
    fn blocks<T>(
        &mut self,
        item: impl Fn(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Vec<T>, DecodeError> {
        let mut items = Vec::new();
        loop {
            let count = read_zigzag(&mut self.rest)?;
            if count == 0 {
                return Ok(items);
            }
            if count < 0 {
                // The block's size in bytes, for readers that skip it.
                self.length()?;
            }

            for _ in 0..count.unsigned_abs() {
                items.push(item(self)?);
            }
        }
    }
}

/// What no clock or calendar has stays a number.
fn integer(logical: Option<Logical>, number: i64) -> Value<'static> {
    match logical {
        Some(Logical::Date) => Value::Date(number as i32),
        Some(Logical::Time { per_second }) if (0..86_400 * per_second).contains(&number) => {
            Value::Time(number * (1_000_000_000 / per_second))
        }
        Some(Logical::Timestamp { per_second, utc }) if SECONDS.contains(&(number / per_second)) => {
            let nanos = number.rem_euclid(per_second) * (1_000_000_000 / per_second);
            Value::Timestamp { seconds: number.div_euclid(per_second), nanos: nanos as u32, utc }
        }
        _ => Value::Int(number),
    }
}
