//! Output templates with the fields of kcat and rpk, and the backslash escapes of options. Pure.

use std::io::{self, Write};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use loggos_inspect::model::humanize;
use loggos_protocol::batch::Record;
use loggos_protocol::ids::TopicPartition;

/// Reads `\t`, `\n`, `\r`, `\0`, `\\` and `\xNN`. Any other backslash stays.
pub fn unescape(mut text: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    while let Some((before, rest)) = text.split_once('\\') {
        let digits = rest.get(1..3).filter(|digits| !digits.starts_with('+'));
        let (byte, length) =
            match (rest.bytes().next(), digits.and_then(|two| u8::from_str_radix(two, 16).ok())) {
                (Some(b't'), _) => (b'\t', 1),
                (Some(b'n'), _) => (b'\n', 1),
                (Some(b'r'), _) => (b'\r', 1),
                (Some(b'0'), _) => (0, 1),
                (Some(b'\\'), _) => (b'\\', 1),
                (Some(b'x'), Some(byte)) => (byte, 3),
                _ => (b'\\', 0),
            };

        bytes.extend(before.bytes().chain([byte]));
        text = &rest[length..];
    }
    bytes.extend(text.bytes());
    bytes
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Field {
    Key,
    Value,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Encoding {
    Raw,
    Hex,
    Base64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Piece {
    Text(Vec<u8>),
    Topic,
    Partition,
    Offset,
    Millis,
    Date,
    Bytes(Field, Encoding),
    Length(Field),
    HeaderCount,
    /// A template for each header, and what stands between two.
    Headers(Template, &'static str),
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum TemplateError {
    #[error(
        "'%{0}' is no field; there are %t %p %o %k %s %v %K %S %V %h %H %T %d, %k{{hex}}, %s{{base64}}, \
         %T{{iso}}, %h{{%k=%v }}, %{{ and %%"
    )]
    Unknown(String),
    #[error("a {{ after a field has no }}; write a brace there as %{{")]
    Unclosed,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Template(Vec<Piece>);

impl Template {
    pub fn parse(mut text: &str) -> Result<Self, TemplateError> {
        let mut pieces = Vec::new();
        while let Some((before, rest)) = text.split_once('%') {
            if !before.is_empty() {
                pieces.push(Piece::Text(unescape(before)));
            }

            let (name, rest) = rest.split_at(rest.chars().next().map_or(0, char::len_utf8));
            let (modifier, after_field) =
                if ["%", "{", "}"].contains(&name) { ("", rest) } else { split_modifier(rest)? };
            pieces.push(piece(name, modifier)?);
            text = after_field;
        }

        pieces.push(Piece::Text(unescape(text)));
        Ok(Self(pieces))
    }

    /// The value and a newline, after the key and a separator if there is one.
    pub fn line(key_separator: Option<&str>) -> Self {
        let key =
            key_separator.map(|text| [Piece::Bytes(Field::Key, Encoding::Raw), Piece::Text(unescape(text))]);
        let value = [Piece::Bytes(Field::Value, Encoding::Raw), Piece::Text(vec![b'\n'])];
        Self(key.into_iter().flatten().chain(value).collect())
    }

    pub fn has_key(&self) -> bool {
        self.0.iter().any(|piece| matches!(piece, Piece::Bytes(Field::Key, _)))
    }

    /// Whether it prints the value's bytes as they are.
    pub fn has_raw_value(&self) -> bool {
        self.0.contains(&Piece::Bytes(Field::Value, Encoding::Raw))
    }

    /// Writes a record, with `null` for what is null. `%k` and `%s` stand for `pair`: the key and the value
    /// of the record, or of one of its headers.
    pub fn write_pair(
        &self,
        out: &mut impl Write,
        id: &TopicPartition,
        record: &Record,
        pair: [Option<&Bytes>; 2],
        null: &str,
    ) -> io::Result<()> {
        self.0.iter().try_for_each(|piece| match piece {
            Piece::Text(text) => out.write_all(text),
            Piece::Topic => write!(out, "{}", id.topic),
            Piece::Partition => write!(out, "{}", id.partition),
            Piece::Offset => write!(out, "{}", record.offset),
            Piece::Millis => write!(out, "{}", record.timestamp),
            Piece::Date => write!(out, "{}", humanize::time(record.timestamp, "%Y-%m-%dT%H:%M:%S%.3fZ")),
            Piece::Bytes(field, encoding) => match (pair[*field as usize], encoding) {
                (None, _) => out.write_all(null.as_bytes()),
                (Some(bytes), Encoding::Raw) => out.write_all(bytes),
                (Some(bytes), Encoding::Hex) => out.write_all(hex::encode(bytes).as_bytes()),
                (Some(bytes), Encoding::Base64) => out.write_all(BASE64.encode(bytes).as_bytes()),
            },
            Piece::Length(field) => {
                write!(out, "{}", pair[*field as usize].map_or(-1, |bytes| bytes.len() as i64))
            }
            Piece::HeaderCount => write!(out, "{}", record.headers.len()),
            Piece::Headers(each, between) => {
                record.headers.iter().enumerate().try_for_each(|(index, header)| {
                    if index > 0 {
                        out.write_all(between.as_bytes())?;
                    }
                    // kcat's list shows a null header as NULL.
                    let null = if between.is_empty() { null } else { "NULL" };
                    each.write_pair(out, id, record, [Some(&header.key), header.value.as_ref()], null)
                })
            }
        })
    }
}

/// Splits `{modifier}rest`. Modifiers nest, as in `%h{%v{hex}}`.
fn split_modifier(text: &str) -> Result<(&str, &str), TemplateError> {
    let Some(text) = text.strip_prefix('{') else { return Ok(("", text)) };
    let mut depth = 1;
    let mut is_escaped = false;
    let end = text.find(|character| {
        if !is_escaped {
            depth += i32::from(character == '{') - i32::from(character == '}');
        }
        is_escaped = !is_escaped && character == '%';
        depth == 0
    });
    end.map(|end| (&text[..end], &text[end + 1..])).ok_or(TemplateError::Unclosed)
}

fn piece(name: &str, modifier: &str) -> Result<Piece, TemplateError> {
    let field = if name.eq_ignore_ascii_case("k") { Field::Key } else { Field::Value };
    Ok(match (name, modifier) {
        ("%" | "{" | "}", _) => Piece::Text(name.into()),
        ("t", "") => Piece::Topic,
        ("p", "") => Piece::Partition,
        ("o", "") => Piece::Offset,
        ("T" | "d", "") => Piece::Millis,
        ("T" | "d", "iso") => Piece::Date,
        ("k" | "s" | "v", "") => Piece::Bytes(field, Encoding::Raw),
        ("k" | "s" | "v", "hex") => Piece::Bytes(field, Encoding::Hex),
        ("k" | "s" | "v", "base64") => Piece::Bytes(field, Encoding::Base64),
        ("K" | "S" | "V", "") => Piece::Length(field),
        ("H", "") => Piece::HeaderCount,
        ("h", "") => Piece::Headers(Template::parse("%k=%v")?, ","),
        ("h", each) if !each.contains("%h") => Piece::Headers(Template::parse(each)?, ""),
        (_, "") => return Err(TemplateError::Unknown(name.to_owned())),
        _ => return Err(TemplateError::Unknown(format!("{name}{{{modifier}}}"))),
    })
}

#[cfg(test)]
mod tests {
    use loggos_protocol::batch::RecordHeader;
    use loggos_protocol::ids::{Offset, PartitionId, Timestamp};

    use super::*;

    #[test]
    fn escapes_are_read_and_other_backslashes_stay() {
        assert_eq!(unescape(r"\t\x1fé\\t\|\xé\"), "\t\x1fé\\t\\|\\xé\\".as_bytes());
    }

    #[test]
    fn the_fields_of_kcat_and_rpk_are_filled_in() {
        let header = |value| RecordHeader { key: "h".into(), value };
        let record = Record {
            offset: Offset::new(3),
            timestamp: Timestamp::new(1500),
            key: None,
            value: Some("ab".into()),
            headers: vec![header(Some("1".into())), header(None)],
        };
        for (text, expected) in [
            (r"%t[%p]@%o %T\n", "t[1]@3 1500\n"),
            ("%k %K %s %S %v{hex} %s{base64}", "- -1 ab 2 6162 YWI="),
            ("%h %H %h{%k:%v{hex}%}}", "h=1,h=NULL 2 h:31}h:-}"),
            (r#"{"at":"%d{iso}","o":%o} 100%%"#, r#"{"at":"1970-01-01T00:00:01.500Z","o":3} 100%"#),
        ] {
            let mut out = Vec::new();
            let id = TopicPartition::new("t", PartitionId::new(1));
            Template::parse(text)
                .unwrap()
                .write_pair(&mut out, &id, &record, [None, record.value.as_ref()], "-")
                .unwrap();
            assert_eq!(String::from_utf8(out).unwrap(), expected);
        }
        for bad in ["%", "%é", "%z", "%s{json}", "%s{hex", "%h{%h}"] {
            assert!(Template::parse(bad).is_err(), "{bad}");
        }
    }
}
