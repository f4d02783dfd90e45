//! From JSON to Avro's binary encoding.

use std::borrow::Cow;
use std::ptr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use chrono::{DateTime, FixedOffset, NaiveDate, NaiveDateTime, NaiveTime, Timelike};

use super::model::{Kind, Logical, Type, Types, has_several_types};
use crate::error::EncodeError;
use crate::framing::{Guid, read_zigzag, write_zigzag};
use crate::limits::Budget;
use crate::number::{self, DECIMAL_MAX, Decimal, fits_precision};
use crate::options::JsonEncoding;
use crate::value::Value;

type Entries<'a> = [(Cow<'a, str>, Value<'a>)];

#[derive(Clone, Copy, PartialEq)]
enum Spelling {
    Plain,
    Avro,
    /// A field's default: Avro's, but unions are not wrapped.
    Default,
}

pub fn encode(types: &Types, json: &Value<'_>, encoding: JsonEncoding) -> Result<Vec<u8>, EncodeError> {
    let spelling = if encoding == JsonEncoding::Plain { Spelling::Plain } else { Spelling::Avro };
    let mut encoder = Encoder::new(types);
    encoder.value(&types.root, json, spelling, 0).map_err(|error| within(error, || "$".into()))?;

    if types.root.kind == Kind::Bytes {
        // Confluent's serializers write a schema of bytes alone without the length.
        let mut rest = &encoder.out[..];
        read_zigzag(&mut rest)?;
        return Ok(rest.to_vec());
    }
    Ok(encoder.out)
}

pub struct Encoder<'a> {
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

/// Of the branches that take a scalar without a name, the first of the lowest rank gets it. Types that would
/// round a number, take text for base64, or take `1.0` for an integer come last.
fn rank(of: &Type, json: &Value<'_>) -> u8 {
    match of.kind {
        Kind::Int | Kind::Long if matches!(json, Value::Number(_)) => 3,
        Kind::Float => 2,
        Kind::Double | Kind::Bytes | Kind::Fixed(_) | Kind::Record { .. } | Kind::Map(_) => 1,
        _ => 0,
    }
}

impl<'a> Encoder<'a> {
    pub fn new(types: &'a Types) -> Self {
        Self { types, out: Vec::new(), budget: Budget::default() }
    }

    /// Whether a decoded value, printed without the name of its `own` branch, might be encoded as another.
    /// Once the budget is spent it says yes, which is always safe.
    pub fn is_ambiguous(&mut self, branches: &[Type], own: &Type, value: &Value<'_>) -> bool {
        let types = self.types;
        let mut all = branches.iter().map(|branch| types.resolve(branch));
        match value {
            Value::Bool(_) | Value::List(_) => false,
            // It stands for a value that the decoder has skipped.
            Value::Null => true,
            _ if self.budget.bytes(branches.len()).is_err() => true,
            Value::Object(entries) => {
                self.names_branch(branches, entries)
                    || all.any(|other| !ptr::eq(other, own) && self.takes_keys(other, entries))
            }
            Value::Int(_) | Value::Number(_) | Value::Text(_) => {
                let mut is_later = false;
                let bytes = value.as_str().map_or(0, str::len);
                self.out.clear();
                // Only a branch that `union` tries before `own` can take the value: one of a lower rank, or
                // an earlier one of equal rank. `scalar` also fails on a spent budget, hence the last check.
                all.any(|other| {
                    is_later |= ptr::eq(other, own);
                    (rank(other, value), is_later) < (rank(own, value), true)
                        && (self.budget.bytes(bytes).is_err()
                            || self.scalar(other, value, Spelling::Plain).is_some()
                            || self.budget.bytes(0).is_err())
                })
            }
            _ => Value::from_json(&value.to_string())
                .map_or(true, |json| self.is_ambiguous(branches, own, &json)),
        }
    }

    /// Whether an object in plain JSON stands for a branch with its name.
    fn names_branch(&self, branches: &[Type], entries: &Entries<'_>) -> bool {
        let [(key, _)] = entries else { return false };
        has_several_types(branches) && branches.iter().any(|of| self.types.resolve(of).full_name() == key)
    }

    /// False if an object can't be of this type, whatever its values are.
    fn takes_keys(&mut self, of: &Type, entries: &Entries<'_>) -> bool {
        let Kind::Record { fields, positions, .. } = &of.kind else { return matches!(of.kind, Kind::Map(_)) };
        if self.budget.bytes(fields.len() + entries.len()).is_err() {
            return true;
        }

        let mut required_given = 0;
        for (key, _) in entries {
            let Some(&position) = positions.get(&**key) else { return false };
            required_given += usize::from(fields[position].default.is_none());
        }
        required_given >= fields.iter().filter(|field| field.default.is_none()).count()
    }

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
                    let position =
                        position.ok_or_else(|| mismatch(format!("the schema has no field '{key}'")))?;
                    if given[*position].replace(value).is_some() {
                        return Err(mismatch(format!("the field '{key}' is given twice")));
                    }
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
            (Spelling::Plain, Value::Object(entries)) if self.names_branch(branches, entries) => {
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
            candidates.sort_by_key(|(_, of)| rank(of, json));
        }

        let mut chosen: Option<&str> = None;
        let mut deepest = None::<(String, String)>;
        for (index, of) in candidates {
            if chosen.is_some()
                && let Value::Object(entries) = json
                && !self.takes_keys(of, entries)
            {
                continue;
            }

            let start = self.out.len();
            write_zigzag(index, &mut self.out);
            match self.value(of, json, spelling, depth) {
                Err(EncodeError::Mismatch { path, problem }) => {
                    self.out.truncate(start);
                    if deepest.as_ref().is_none_or(|(known, _)| known.len() < path.len()) {
                        deepest = Some((path, problem));
                    }
                }
                // An object must fit only one branch, so the others are tried too. Each that fails truncates
                // only its own bytes.
                Ok(()) if spelling == Spelling::Plain && matches!(json, Value::Object(_)) => {
                    if let Some(first) = chosen.replace(of.full_name()) {
                        return Err(EncodeError::Ambiguous(first.to_owned(), of.full_name().to_owned()));
                    }
                }
                outcome => return outcome,
            }
        }

        if chosen.is_some() {
            return Ok(());
        }
        let (path, problem) =
            deepest.unwrap_or_else(|| (String::new(), "the union has no such branch".into()));
        Err(EncodeError::Mismatch { path, problem })
    }

    fn scalar(&mut self, of: &Type, json: &Value<'_>, spelling: Spelling) -> Option<()> {
        let logical = if spelling == Spelling::Plain { of.logical } else { None };
        match (&of.kind, json) {
            (Kind::Null, Value::Null) => {}
            (Kind::Boolean, Value::Bool(value)) => self.out.push((*value).into()),
            (Kind::Int | Kind::Long, _) => {
                let number = match json {
                    Value::Int(number) => *number,
                    Value::Number(text) => number::integer(text)?,
                    _ => time(logical?, json.as_str()?)?,
                };
                if of.kind == Kind::Int && i32::try_from(number).is_err() {
                    return None;
                }
                write_zigzag(number, &mut self.out);
            }
            (Kind::Float, _) => self.out.extend(float::<f32>(json)?.to_le_bytes()),
            (Kind::Double, _) => self.out.extend(float::<f64>(json)?.to_le_bytes()),
            (Kind::String, Value::Text(text)) => self.write_sized(text.as_bytes()),
            (Kind::Enum { positions, .. }, Value::Text(text)) => {
                write_zigzag(*positions.get(&**text)? as i64, &mut self.out);
            }
            (Kind::Record { .. }, Value::Int(_) | Value::Number(_))
                if of.logical == Some(Logical::VariableDecimal) =>
            {
                let decimal = Decimal::parse(&number_text(json)?)?;
                self.budget.bytes(4 * decimal.precision()).ok()?;
                write_zigzag(decimal.scale.into(), &mut self.out);
                self.write_sized(&decimal.unscaled(None));
            }
            (Kind::Bytes | Kind::Fixed(_), _) => {
                let size = if let Kind::Fixed(size) = of.kind { Some(size) } else { None };
                let bytes = match (of.logical, json) {
                    // Far more often than bytes, "19.99" is a number in quotes.
                    (Some(Logical::Decimal { .. }), Value::Text(text))
                        if spelling == Spelling::Avro && is_fraction(text) =>
                    {
                        return None;
                    }
                    (_, Value::Text(text)) if spelling != Spelling::Plain => {
                        let bytes: Vec<u8> =
                            text.chars().map(|latin| latin.try_into().ok()).collect::<Option<_>>()?;
                        match of.logical {
                            Some(Logical::Decimal { precision, .. })
                                if !fits_precision(&bytes, precision) =>
                            {
                                return None;
                            }
                            _ => bytes,
                        }
                    }
                    (Some(Logical::Decimal { precision, scale }), _) if size <= Some(DECIMAL_MAX) => {
                        let bytes =
                            Decimal::parse(&number_text(json)?)?.rescaled(precision, scale)?.unscaled(size);
                        self.budget.bytes(8 * bytes.len()).ok()?;
                        bytes
                    }
                    (Some(Logical::Uuid), Value::Text(text)) => Guid::parse(text)?.0.to_vec(),
                    (None, Value::Text(text)) => STANDARD.decode(&**text).ok()?,
                    _ => return None,
                };

                match size {
                    None => self.write_sized(&bytes),
                    Some(size) if size == bytes.len() => self.out.extend(bytes),
                    Some(_) => return None,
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
    let logical = of
        .logical
        .filter(|logical| spelling == Spelling::Plain || matches!(logical, Logical::Decimal { .. }));
    let text = if spelling == Spelling::Plain { "" } else { ", without quotes" };

    let expected = match (logical, &of.kind) {
        (Some(Logical::VariableDecimal), _) => "a number",
        (Some(Logical::Decimal { precision, scale }), _) => {
            &format!("a number of up to {precision} digits, {scale} of them after the point{text}")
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

fn is_fraction(text: &str) -> bool {
    let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    text.trim_start_matches('-')
        .split_once('.')
        .is_some_and(|(whole, fraction)| is_digits(whole) && is_digits(fraction))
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
    if is_word != json.as_str().is_some() {
        return None;
    }

    let number: T = text.parse().ok()?;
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
            let time = if utc {
                text.parse::<DateTime<FixedOffset>>().ok()?.to_utc()
            } else {
                text.parse::<NaiveDateTime>().ok()?.and_utc()
            };
            (time.timestamp(), time.nanosecond(), per_second)
        }
        _ => return None,
    };

    let units = (i128::from(seconds) * 1_000_000_000 + i128::from(nanos)) * i128::from(per_second);
    if units % 1_000_000_000 != 0 {
        return None;
    }
    i64::try_from(units / 1_000_000_000).ok()
}
