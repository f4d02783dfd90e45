//! Records as JSON and form fields. Bytes are text where they read as text, and base64 otherwise, so
//! that nothing is lost: null differs from empty, and headers keep their order and their duplicates. Pure.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use loggos_client::Uncommitted;
use loggos_protocol::batch::{Record, RecordHeader};
use loggos_protocol::ids::{PartitionId, TopicName};
use serde_json::{Value, json};

/// Bytes on a line of a hex dump.
const DUMP_WIDTH: usize = 16;

/// The text of `bytes`, if they are UTF-8 without control characters.
pub fn readable(bytes: &[u8]) -> Option<&str> {
    str::from_utf8(bytes)
        .ok()
        .filter(|text| !text.contains(|c: char| c.is_control() && !"\t\r\n".contains(c)))
}

/// Four or eight bytes that are not text, as the big-endian integer that Kafka's serializers write.
pub fn integer(bytes: &[u8]) -> Option<i64> {
    let number = match bytes.len() {
        4 => i64::from(i32::from_be_bytes(bytes.try_into().ok()?)),
        8 => i64::from_be_bytes(bytes.try_into().ok()?),
        _ => return None,
    };
    if readable(bytes).is_some() { None } else { Some(number) }
}

/// A key or a value as a string.
pub struct Encoded {
    /// `text`, `base64` or `null`.
    pub encoding: &'static str,
    /// `None` for null.
    pub text: Option<String>,
}

impl Encoded {
    /// Encodes bytes. Text with one of `unsafe_chars` becomes base64 too.
    pub fn new(bytes: Option<&[u8]>, unsafe_chars: &[char]) -> Self {
        let Some(bytes) = bytes else { return Self { encoding: "null", text: None } };
        match readable(bytes) {
            Some(text) if !text.contains(unsafe_chars) => {
                Self { encoding: "text", text: Some(text.to_owned()) }
            }
            _ => Self::base64(bytes),
        }
    }

    pub(crate) fn base64(bytes: &[u8]) -> Self {
        Self { encoding: "base64", text: Some(BASE64.encode(bytes)) }
    }
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("it is not base64 ({0})")]
    Base64(#[from] base64::DecodeError),
    #[error("it has content, but its encoding is null")]
    NullWithContent,
    #[error("its encoding must be text, base64 or null")]
    UnknownEncoding,
}

/// The reverse of [`Encoded::new`].
pub fn decode(text: &str, encoding: &str) -> Result<Option<Bytes>, DecodeError> {
    match encoding {
        "text" => Ok(Some(text.to_owned().into())),
        "base64" => Ok(Some(BASE64.decode(text.replace(char::is_whitespace, ""))?.into())),
        "null" if text.is_empty() => Ok(None),
        "null" => Err(DecodeError::NullWithContent),
        _ => Err(DecodeError::UnknownEncoding),
    }
}

/// One line for each header: `name: text`, `name:: base64`, or `name` for null.
pub fn header_lines(headers: &[RecordHeader]) -> String {
    let line = |header: &RecordHeader| match Encoded::new(header.value.as_deref(), &['\r', '\n']) {
        Encoded { text: None, .. } => format!("{}\n", header.key_text()),
        Encoded { text: Some(text), encoding: "text" } => format!("{}: {text}\n", header.key_text()),
        Encoded { text: Some(text), .. } => format!("{}:: {text}\n", header.key_text()),
    };
    headers.iter().map(line).collect()
}

/// The reverse of [`header_lines`].
pub fn parse_header_lines(text: &str) -> Result<Vec<RecordHeader>, DecodeError> {
    let header = |line: &str| {
        let (name, value) = match line.split_once(": ").or_else(|| line.split_once(':')) {
            None => (line, None),
            Some((name, value)) => match name.strip_suffix(':') {
                Some(name) => (name, decode(value, "base64")?),
                None => (name, decode(value, "text")?),
            },
        };
        Ok(RecordHeader { key: name.to_owned().into(), value })
    };
    text.lines().filter(|line| !line.trim().is_empty()).map(header).collect()
}

pub(crate) fn headers_json(record: &Record) -> Value {
    let header = |header: &RecordHeader| {
        let value = Encoded::new(header.value.as_deref(), &[]);
        json!({ "key": header.key_text(), "value": value.text, "encoding": value.encoding })
    };
    record.headers.iter().map(header).collect()
}

/// A record as JSON. A value that is JSON itself stays a string, so that no reader rounds its numbers.
pub fn to_json(
    topic: &TopicName,
    partition: PartitionId,
    record: &Record,
    uncommitted: Option<Uncommitted>,
) -> Value {
    let [key, value] = [&record.key, &record.value].map(|bytes| Encoded::new(bytes.as_deref(), &[]));
    let mut object = json!({
        "partition": partition,
        "offset": record.offset,
        "timestamp": record.timestamp,
        "key": key.text,
        "key_encoding": key.encoding,
        "value": value.text,
        "value_encoding": value.encoding,
        "headers": headers_json(record),
        "topic": topic,
    });
    if let Some(uncommitted) = uncommitted {
        object["transaction"] = uncommitted.name().into();
    }
    object
}

/// `00 ff 10`.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().join(" ")
}

/// Lines of position, bytes and ASCII.
pub fn hex_dump(bytes: &[u8]) -> String {
    let line = |(index, chunk): (usize, &[u8])| {
        let ascii: String =
            chunk.iter().map(|byte| if byte.is_ascii_graphic() { char::from(*byte) } else { '.' }).collect();
        format!("{:06x}  {:width$} {ascii}\n", index * DUMP_WIDTH, hex(chunk), width = 3 * DUMP_WIDTH)
    };
    bytes.chunks(DUMP_WIDTH).enumerate().map(line).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn values_and_headers_survive_a_form(value in prop::option::of("[a: \r\n\0é]{0,6}")) {
            let value = value.map(Bytes::from);
            let encoded = Encoded::new(value.as_deref(), &['\r']);
            prop_assert_eq!(decode(&encoded.text.unwrap_or_default(), encoded.encoding), Ok(value.clone()));
            let headers = vec![RecordHeader { key: "twice".into(), value }; 2];
            prop_assert_eq!(parse_header_lines(&header_lines(&headers)), Ok(headers));
        }
    }
}
