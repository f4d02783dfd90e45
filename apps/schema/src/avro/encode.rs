//! From JSON to Avro's binary encoding.

use std::borrow::Cow;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use chrono::{DateTime, FixedOffset, NaiveDate, NaiveDateTime, NaiveTime, Timelike};

use super::model::{Kind, Logical, Type, Types};
use crate::error::EncodeError;
use crate::framing::{Guid, read_zigzag, write_zigzag};
use crate::limits::Budget;
use crate::options::JsonEncoding;
use crate::value::{Value, negate};

#[derive(Clone, Copy, PartialEq)]
enum Spelling {
    Plain,
    Avro,
    /// A field's default: Avro's, but unions are not wrapped.
    Default,
}

pub fn encode(types: &Types, json: &Value<'_>, encoding: JsonEncoding) -> Result<Vec<u8>, EncodeError> {
    let spelling = if encoding == JsonEncoding::Plain { Spelling::Plain } else { Spelling::Avro };
    let mut encoder = Encoder { types, out: Vec::new(), budget: Budget::default() };
    encoder.value(&types.root, json, spelling, 0).map_err(|error| within(error, || "$".into()))?;
    if types.root.kind == Kind::Bytes {
        // Confluent's serializers write a schema of bytes alone without the length.
        let mut rest = &encoder.out[..];
        read_zigzag(&mut rest)?;
        return Ok(rest.to_vec());
    }
    Ok(encoder.out)
}

struct Encoder<'a> {
    types: &'a Types,
    out: Vec<u8>,
    /// It also counts the branches of unions that are tried in vain.
    budget: Budget,
}

fn mismatch(problem: impl Into<String>) -> EncodeError {
    EncodeError::Mismatch { path: String::new(), problem: problem.into() }
}

fn within(mut error: EncodeError, step: impl FnOnce() -> String) -> EncodeError {
    if let EncodeError::Mismatch { path, .. } = &mut error {
        path.insert_str(0, &step());
    }
    error
}

impl Encoder<'_> {
    fn value(
        &mut self,
        of: &Type,
        json: &Value<'_>,
        spelling: Spelling,
        depth: usize,
    ) -> Result<(), EncodeError> {
        let of = self.types.resolve(of);
        self.budget.value(depth)?;
        if let Value::Text(text) | Value::Number(text) = json
            && !matches!(of.kind, Kind::Union(_))
        {
            self.budget.bytes(text.len())?;
        }
        match (&of.kind, json) {
            (Kind::Union(branches), _) => return self.union(branches, json, spelling, depth),
            (Kind::Array(of), Value::List(items)) => {
                self.begin_block(items.len());
                for (index, item) in items.iter().enumerate() {
                    self.value(of, item, spelling, depth + 1)
                        .map_err(|error| within(error, || format!("[{index}]")))?;
                }
                self.out.push(0);
            }
            (Kind::Map(of), Value::Object(entries)) => {
                self.begin_block(entries.len());
                for (key, value) in entries {
                    self.write_sized(key.as_bytes());
                    self.member(key, of, value, spelling, depth)?;
                }
                self.out.push(0);
            }
            (Kind::Record { fields, positions, .. }, Value::Object(entries)) => {
                self.budget.bytes(fields.len())?;
                let mut given = vec![None; fields.len()];
                for (key, value) in entries {
                    self.budget.bytes(1 + key.len())?;
                    let position = positions.get(&**key);
                    given[*position.ok_or_else(|| mismatch(format!("the schema has no field '{key}'")))?] =
                        Some(value);
                }
                for (field, given) in fields.iter().zip(given) {
                    match (given, &field.default) {
                        (Some(value), _) => self.member(&field.name, &field.of, value, spelling, depth)?,
                        (_, Some(value)) => {
                            self.member(&field.name, &field.of, value, Spelling::Default, depth)?
                        }
                        _ => {
                            self.budget.bytes(field.name.len())?;
                            return Err(mismatch(format!("the field '{}' is missing", field.name)));
                        }
                    }
                }
            }
            _ => self.scalar(of, json, spelling).ok_or_else(|| mismatch(expectation(of, spelling)))?,
        }
        Ok(())
    }

    fn member(
        &mut self,
        name: &str,
        of: &Type,
        json: &Value<'_>,
        spelling: Spelling,
        depth: usize,
    ) -> Result<(), EncodeError> {
        self.budget.bytes(name.len())?;
        self.value(of, json, spelling, depth + 1).map_err(|error| within(error, || format!(".{name}")))
    }

    fn union(
        &mut self,
        branches: &[Type],
        json: &Value<'_>,
        spelling: Spelling,
        depth: usize,
    ) -> Result<(), EncodeError> {
        self.budget.bytes(branches.len())?;
        let (name, json) = match (spelling, json) {
            (Spelling::Avro, Value::Object(entries)) if entries.len() == 1 => {
                (Some(&entries[0].0), &entries[0].1)
            }
            (Spelling::Avro, json) if *json != Value::Null => {
                return Err(mismatch("expected null, or an object with the name of a union's branch"));
            }
            _ => (None, json),
        };
        let types = self.types;
        let mut candidates: Vec<_> = (0..)
            .zip(branches.iter().map(|branch| types.resolve(branch)))
            .filter(|(_, of)| {
                name.map_or(of.is_null() == (*json == Value::Null), |name| of.full_name() == name)
            })
            .collect();
        if spelling == Spelling::Plain {
            // Types that would round a number, or take text for base64, come last.
            candidates.sort_by_key(|(_, of)| match of.kind {
                Kind::Float => 2,
                Kind::Double | Kind::Bytes | Kind::Fixed(_) => 1,
                _ => 0,
            });
        }
        let (start, mut deepest) = (self.out.len(), None::<(String, String)>);
        for (index, of) in candidates {
            write_zigzag(index, &mut self.out);
            match self.value(of, json, spelling, depth) {
                Err(EncodeError::Mismatch { path, problem }) => {
                    self.out.truncate(start);
                    deepest =
                        deepest.filter(|(known, _)| known.len() >= path.len()).or(Some((path, problem)));
                }
                outcome => return outcome,
            }
        }
        let (path, problem) =
            deepest.unwrap_or_else(|| (String::new(), "the union has no such branch".into()));
        Err(EncodeError::Mismatch { path, problem })
    }

    fn scalar(&mut self, of: &Type, json: &Value<'_>, spelling: Spelling) -> Option<()> {
        let logical = of.logical.filter(|_| spelling == Spelling::Plain);
        match (&of.kind, json) {
            (Kind::Null, Value::Null) => {}
            (Kind::Boolean, Value::Bool(value)) => self.out.push((*value).into()),
            (Kind::Int | Kind::Long, _) => {
                let number = match json {
                    Value::Int(number) => *number,
                    _ => time(logical?, json.as_str()?)?,
                };
                (of.kind == Kind::Long || i32::try_from(number).is_ok())
                    .then(|| write_zigzag(number, &mut self.out))?;
            }
            (Kind::Float, _) => self.out.extend(float::<f32>(json)?.to_le_bytes()),
            (Kind::Double, _) => self.out.extend(float::<f64>(json)?.to_le_bytes()),
            (Kind::String, Value::Text(text)) => self.write_sized(text.as_bytes()),
            (Kind::Enum { positions, .. }, Value::Text(text)) => {
                write_zigzag(*positions.get(&**text)? as i64, &mut self.out);
            }
            (Kind::Bytes | Kind::Fixed(_), _) => {
                let size = if let Kind::Fixed(size) = of.kind { Some(size) } else { None };
                let bytes = match logical {
                    Some(Logical::Decimal { precision, scale }) => {
                        let bytes = unscaled(&number_text(json)?, precision, scale, size)?;
                        self.budget.bytes(8 * bytes.len()).ok().map(|()| bytes)?
                    }
                    Some(_) => Guid::parse(json.as_str()?)?.0.to_vec(),
                    None if spelling == Spelling::Plain => STANDARD.decode(json.as_str()?).ok()?,
                    None => {
                        json.as_str()?.chars().map(|latin| latin.try_into().ok()).collect::<Option<_>>()?
                    }
                };
                match size {
                    None => self.write_sized(&bytes),
                    Some(size) => (size == bytes.len()).then(|| self.out.extend(bytes))?,
                }
            }
            _ => return None,
        }
        Some(())
    }

    fn begin_block(&mut self, count: usize) {
        if count > 0 {
            write_zigzag(count as i64, &mut self.out);
        }
    }

    fn write_sized(&mut self, bytes: &[u8]) {
        write_zigzag(bytes.len() as i64, &mut self.out);
        self.out.extend_from_slice(bytes);
    }
}

fn expectation(of: &Type, spelling: Spelling) -> String {
    let bytes = if spelling == Spelling::Plain { "bytes in base64" } else { "bytes as Latin-1 text" };
    let expected = match (of.logical.filter(|_| spelling == Spelling::Plain), &of.kind) {
        (Some(Logical::Decimal { precision, scale }), _) => {
            &format!("a number of up to {precision} digits, {scale} of them after the point")
        }
        (Some(Logical::Uuid), _) => "a UUID",
        (Some(Logical::Date), _) => "a date like \"2026-01-31\"",
        (Some(Logical::Time { per_second }), _) => &format!("a time like \"12:00:00\", to 1/{per_second} s"),
        (Some(Logical::Timestamp { per_second, utc }), _) => {
            &format!("a time like \"2026-01-31T12:00:00{}\", to 1/{per_second} s", if utc { "Z" } else { "" })
        }
        (_, Kind::Int) => "an integer of 32 bits",
        (_, Kind::Long) => "an integer of 64 bits",
        (_, Kind::Bytes) => bytes,
        (_, Kind::Fixed(size)) => &format!("{size} {bytes}"),
        (_, Kind::Enum { .. }) => "a symbol of the enum",
        (_, Kind::Record { .. } | Kind::Map(_)) => "an object",
        (_, Kind::Array(_)) => "an array",
        (_, Kind::Null) => "null",
        _ => &format!("a {}", of.keyword()),
    };
    format!("expected {expected}")
}

fn number_text<'a>(json: &'a Value<'_>) -> Option<Cow<'a, str>> {
    match json {
        Value::Int(number) => Some(number.to_string().into()),
        Value::Number(text) | Value::Text(text) => Some(Cow::Borrowed(text)),
        _ => None,
    }
}

/// Only what JSON has no number for may be text. A number beyond the type's range is refused.
fn float<T: std::str::FromStr + Into<f64> + Copy>(json: &Value<'_>) -> Option<T> {
    let text = number_text(json)?;
    let is_word = ["NaN", "Infinity", "-Infinity"].contains(&&*text);
    let number: T = text.parse().ok().filter(|_| is_word == json.as_str().is_some())?;
    (is_word || number.into().is_finite()).then_some(number)
}

/// Nothing is rounded: text that is more precise than the type is refused.
fn time(logical: Logical, text: &str) -> Option<i64> {
    let (seconds, nanos, per_second) = match logical {
        Logical::Date => return Some(text.parse::<NaiveDate>().ok()?.to_epoch_days().into()),
        Logical::Time { per_second } => {
            let time: NaiveTime = text.parse().ok()?;
            (time.num_seconds_from_midnight().into(), time.nanosecond(), per_second)
        }
        Logical::Timestamp { per_second, utc } => {
            let time = match utc {
                true => text.parse::<DateTime<FixedOffset>>().ok()?.to_utc(),
                false => text.parse::<NaiveDateTime>().ok()?.and_utc(),
            };
            (time.timestamp(), time.nanosecond(), per_second)
        }
        _ => return None,
    };
    let units = (i128::from(seconds) * 1_000_000_000 + i128::from(nanos)) * i128::from(per_second);
    i64::try_from(units / 1_000_000_000).ok().filter(|_| units % 1_000_000_000 == 0)
}

/// A decimal's two's complement, in `size` bytes or as few as possible. Nothing is rounded.
fn unscaled(text: &str, precision: u32, scale: u32, size: Option<usize>) -> Option<Vec<u8>> {
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let magnitude = mantissa.strip_prefix('-');
    let unsigned = magnitude.unwrap_or(mantissa);
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    let all = [whole, fraction].concat();
    let significant = all.trim_end_matches('0');
    let shift = i64::from(exponent.parse::<i32>().ok()?) + i64::from(scale) + whole.len() as i64;
    let digits = significant.trim_start_matches('0');
    let zeros = if digits.is_empty() { 0 } else { usize::try_from(shift - significant.len() as i64).ok()? };
    if whole.is_empty() || digits.len() + zeros > precision as usize || size.is_some_and(|size| size > 512) {
        return None;
    }
    let mut bytes = vec![0u8; size.unwrap_or((digits.len() + zeros) / 2 + 1)];
    for digit in digits.chars().chain(std::iter::repeat_n('0', zeros)) {
        let mut carry = digit.to_digit(10)?;
        for byte in bytes.iter_mut().rev() {
            carry += u32::from(*byte) * 10;
            (*byte, carry) = (carry as u8, carry >> 8);
        }
    }
    if magnitude.is_some() {
        negate(&mut bytes);
    }
    let only_signs =
        bytes.windows(2).take_while(|pair| matches!(pair, [0, 0..=0x7f] | [0xff, 0x80..=0xff])).count();
    Some(if size.is_some() { bytes } else { bytes.split_off(only_signs) })
}
