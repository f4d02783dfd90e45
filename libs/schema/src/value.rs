//! Decoded data, and the plain JSON that it prints as.

use std::borrow::Cow;
use std::fmt::{self, Write};

use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD;
use chrono::{DateTime, NaiveDate, NaiveTime, SecondsFormat};

use crate::error::DecodeError;
use crate::limits::ENTRY_BYTES;
use crate::number::decimal_text;

/// As much of a record as could be decoded.
#[derive(Debug)]
pub struct Partial<'a> {
    pub value: Value<'a>,
    /// The first reason why `value` does not stand for the record, whose bytes must then be kept.
    pub skipped: Option<String>,
}

impl<'a> Partial<'a> {
    pub fn complete(self) -> Result<Value<'a>, DecodeError> {
        match self.skipped {
            None => Ok(self.value),
            Some(reason) => Err(DecodeError::Invalid(reason)),
        }
    }
}

/// Decoded data, which borrows from the schema and the payload. `Display` prints one line of JSON.
#[derive(Clone, Debug, PartialEq)]
pub enum Value<'a> {
    Null,
    Bool(bool),
    Int(i64),
    Unsigned(u64),
    Float(f32),
    Double(f64),
    /// A JSON number that is not an `Int`, exactly as it was written.
    Number(Cow<'a, str>),
    Text(Cow<'a, str>),
    Bytes(Cow<'a, [u8]>),
    /// `unscaled` is big-endian two's complement. Decoders bound its length and `scale`.
    Decimal {
        unscaled: Cow<'a, [u8]>,
        scale: u32,
    },
    /// Days since 1970.
    Date(i32),
    /// Nanoseconds since midnight.
    Time(i64),
    /// Since 1970; without `utc`, on a local clock.
    Timestamp {
        seconds: i64,
        nanos: u32,
        utc: bool,
    },
    List(Vec<Value<'a>>),
    /// The fields of a record or the entries of a map, in order.
    Object(Vec<(Cow<'a, str>, Value<'a>)>),
    /// A branch of a union of several types, which its content identifies. It prints as that content; an
    /// ambiguous branch is an `Object` with its name as the only key.
    Branch(&'a str, Box<Value<'a>>),
}

impl<'a> Value<'a> {
    /// An object's last entry with this name.
    pub fn get(&self, name: &str) -> Option<&Value<'a>> {
        let Self::Object(entries) = self else { return None };
        entries.iter().rev().find(|(key, _)| key == name).map(|(_, value)| value)
    }

    /// Roughly, the bytes that it takes if it owns its texts.
    pub(crate) fn memory(&self) -> usize {
        2 * size_of::<Self>()
            + match self {
                Self::Number(text) | Self::Text(text) => text.len(),
                Self::List(items) => items.iter().map(Self::memory).sum(),
                Self::Object(entries) => {
                    entries.iter().map(|(key, value)| ENTRY_BYTES + key.len() + value.memory()).sum()
                }
                _ => 0,
            }
    }

    pub fn as_str(&self) -> Option<&str> {
        if let Self::Text(text) = self { Some(text) } else { None }
    }
}

impl fmt::Display for Value<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Null => out.write_str("null"),
            Self::Bool(value) => write!(out, "{value}"),
            Self::Int(value) => write!(out, "{value}"),
            Self::Unsigned(value) => write!(out, "{value}"),
            Self::Float(value) if value.is_finite() => write!(out, "{value:?}"),
            Self::Float(value) => Self::Double((*value).into()).fmt(out),
            Self::Double(value) if value.is_finite() => write!(out, "{value:?}"),
            Self::Double(value) if value.is_nan() => out.write_str("\"NaN\""),
            Self::Double(value) => out.write_str(if *value > 0.0 { "\"Infinity\"" } else { "\"-Infinity\"" }),
            Self::Number(text) => out.write_str(text),
            Self::Text(text) => write_quoted(text, out),
            Self::Bytes(bytes) => write!(out, "\"{}\"", Base64Display::new(bytes, &STANDARD)),
            Self::Decimal { unscaled, scale } => out.write_str(&decimal_text(unscaled, *scale as usize)),
            // What no calendar or clock has stays a number.
            Self::Date(days) => match NaiveDate::from_epoch_days(*days) {
                Some(date) => write!(out, "\"{date}\""),
                None => write!(out, "{days}"),
            },
            Self::Time(nanos) => match time_of_day(*nanos) {
                Some(time) => write!(out, "\"{time}\""),
                None => write!(out, "{nanos}"),
            },
            Self::Timestamp { seconds, nanos, utc } => match DateTime::from_timestamp(*seconds, *nanos) {
                Some(time) => {
                    let text = time.to_rfc3339_opts(SecondsFormat::AutoSi, true);
                    write!(out, "\"{}\"", if *utc { &text } else { text.trim_end_matches('Z') })
                }
                None => write!(out, "{seconds}"),
            },
            Self::List(items) => {
                out.write_char('[')?;
                for (index, item) in items.iter().enumerate() {
                    out.write_str(if index > 0 { "," } else { "" })?;
                    item.fmt(out)?;
                }
                out.write_char(']')
            }
            Self::Object(entries) => {
                out.write_char('{')?;
                for (index, (key, value)) in entries.iter().enumerate() {
                    out.write_str(if index > 0 { "," } else { "" })?;
                    write_quoted(key, out)?;
                    out.write_char(':')?;
                    value.fmt(out)?;
                }
                out.write_char('}')
            }
            Self::Branch(_, value) => value.fmt(out),
        }
    }
}

fn time_of_day(nanos: i64) -> Option<NaiveTime> {
    let seconds = u32::try_from(nanos.div_euclid(1_000_000_000)).ok()?;
    NaiveTime::from_num_seconds_from_midnight_opt(seconds, nanos.rem_euclid(1_000_000_000) as u32)
}

/// Escapes as Jackson does, since GUIDs are computed from such text.
fn write_quoted(text: &str, out: &mut impl Write) -> fmt::Result {
    out.write_char('"')?;
    let mut rest = text;
    while let Some(at) = rest.bytes().position(|byte| byte < b' ' || byte == b'"' || byte == b'\\') {
        out.write_str(&rest[..at])?;
        let byte = rest.as_bytes()[at];
        match b"\"\\\n\r\t\x08\x0c".iter().position(|&known| known == byte) {
            Some(index) => write!(out, "\\{}", char::from(b"\"\\nrtbf"[index]))?,
            None => write!(out, "\\u{byte:04X}")?,
        }
        rest = &rest[at + 1..];
    }
    out.write_str(rest)?;
    out.write_char('"')
}
