//! The conditions of a record search. They are data, not scripts, and take time linear in a record's size.
//! Each matches what the console shows: decoded text and records, and integers. Pure.

use loggos_protocol::batch::{Record, RecordHeader};
use loggos_protocol::ids::Timestamp;
use regex::bytes::Regex;

use crate::condition::{Condition, SyntaxError};
use crate::encoding;
use crate::escapes::{self, Escapes};

/// Conditions that a record must all meet.
#[derive(Debug, Default)]
pub struct Filter {
    pub key: Option<Exact>,
    pub header: Option<Header>,
    /// Text to find in the key, the value or a header's value.
    pub text: Option<Text>,
    /// A condition on a value that is JSON, or an integer.
    pub condition: Option<Condition>,
    /// The earliest time.
    pub since: Option<Timestamp>,
    /// The latest time.
    pub until: Option<Timestamp>,
}

impl Filter {
    /// Whether every record matches.
    pub fn is_empty(&self) -> bool {
        let has_time = self.since.is_some() || self.until.is_some();
        !has_time && self.header.is_none() && !self.reads_key() && !self.reads_value()
    }

    /// Whether decoding a record's key can change the outcome.
    pub fn reads_key(&self) -> bool {
        self.key.is_some() || self.text.is_some()
    }

    /// Whether decoding a record's value can change the outcome.
    pub fn reads_value(&self) -> bool {
        self.text.is_some() || self.condition.is_some()
    }

    pub fn covers_time(&self, time: Timestamp) -> bool {
        self.since.is_none_or(|since| time >= since) && self.until.is_none_or(|until| time <= until)
    }

    /// `decoded` has the key and the value as JSON, where a schema has decoded them.
    pub fn matches(&self, record: &Record, decoded: [Option<&[u8]>; 2]) -> bool {
        let [key, value] = decoded;
        let value = value.or(record.value.as_deref());
        let keys = [key, record.key.as_deref()];

        self.covers_time(record.timestamp)
            && self.key.as_ref().is_none_or(|key| keys.iter().flatten().any(|own| key.matches(own)))
            && self.header.as_ref().is_none_or(|header| record.headers.iter().any(|own| header.matches(own)))
            && self.text.as_ref().is_none_or(|text| {
                let headers = record.headers.iter().map(|header| header.value.as_deref());
                keys.into_iter().chain([value]).chain(headers).flatten().any(|part| text.is_in(part))
            })
            && self.condition.as_ref().is_none_or(|condition| {
                let value = value.unwrap_or_default();
                match encoding::integer(value) {
                    Some(integer) => condition.holds(integer.to_string().as_bytes()),
                    None => condition.holds(value),
                }
            })
    }
}

/// A whole key or header value: text, a JSON string, a big-endian integer, or bytes as `0x00ff`.
#[derive(Debug)]
pub struct Exact {
    /// The bytes that the text may stand for.
    pub(super) forms: Vec<Vec<u8>>,
}

impl Exact {
    pub fn new(text: &str) -> Self {
        let integer = text.parse::<i64>().ok().filter(|integer| integer.to_string() == text);
        let forms = [
            Some(text.as_bytes().to_vec()),
            Some(format!("\"{text}\"").into_bytes()),
            integer.map(|integer| integer.to_be_bytes().to_vec()),
            integer
                .and_then(|integer| i32::try_from(integer).ok())
                .map(|integer| integer.to_be_bytes().to_vec()),
            text.strip_prefix("0x").and_then(|digits| hex::decode(digits.replace(' ', "")).ok()),
        ];
        Self { forms: forms.into_iter().flatten().collect() }
    }

    fn matches(&self, bytes: &[u8]) -> bool {
        let is_equal = |bytes: &[u8]| self.forms.iter().any(|form| form == bytes);
        // Only JSON has escapes: `a\/b` and `a/b` are two keys.
        if matches!(bytes, [b'"' | b'{' | b'[', ..]) {
            escapes::any_reading(bytes, is_equal)
        } else {
            is_equal(bytes)
        }
    }
}

/// `name`, `name:value` or `name=value`.
#[derive(Debug)]
pub struct Header {
    text: String,
    /// A name may contain the separators, so each has its name's length and the value after it.
    values: Vec<(usize, Exact)>,
}

impl Header {
    pub fn new(text: &str) -> Self {
        const SEPARATORS_MAX: usize = 16;
        let separators = text.match_indices([':', '=']).take(SEPARATORS_MAX);
        let values =
            separators.map(|(at, _)| (text[..at].trim_end().len(), Exact::new(text[at + 1..].trim_ascii())));
        Self { text: text.to_owned(), values: values.collect() }
    }

    fn matches(&self, header: &RecordHeader) -> bool {
        let has_value = |(name_len, expected): &(usize, Exact)| {
            if *name_len != header.key.len() {
                return false;
            }
            let value = header.value.as_deref();
            value.is_some_and(|value| expected.matches(value) || expected.matches(value.trim_ascii()))
        };

        self.text.as_bytes().starts_with(&header.key)
            && (self.text.len() == header.key.len() || self.values.iter().any(has_value))
    }
}

/// Text to be found in either case.
#[derive(Debug)]
pub struct Text {
    pattern: Regex,
    /// Without one of these, decoding can't add a match.
    escapes: Escapes,
    is_number: bool,
}

impl Text {
    pub fn new(text: &str) -> Result<Self, SyntaxError> {
        let mut pattern = format!("(?i){}", regex::escape(text));
        let decoded = escapes::decode(text);
        // Text that was copied from a page has some escapes, and a record may have others.
        if text.contains("\\\"") || text.contains("\\u") || (text.contains('\\') && !text.is_ascii()) {
            pattern = format!("{pattern}|{}", regex::escape(&decoded));
        }

        let pattern = Regex::new(&pattern).map_err(|_| SyntaxError::TooLong)?;
        let escapes = Escapes::of(&format!("{text}{decoded}"));
        Ok(Self { pattern, escapes, is_number: text.parse::<i64>().is_ok() })
    }

    fn is_in(&self, bytes: &[u8]) -> bool {
        let integer =
            || encoding::integer(bytes).is_some_and(|own| self.pattern.is_match(own.to_string().as_bytes()));
        self.pattern.is_match(bytes)
            || (self.escapes.occur_in(bytes)
                && escapes::any_reading(bytes, |bytes| self.pattern.is_match(bytes)))
            || (self.is_number && integer())
    }
}

#[cfg(test)]
mod tests {
    use loggos_protocol::ids::Offset;

    use super::*;

    #[test]
    fn text_is_found_however_json_escapes_it() {
        let is_in = |text: &str, value: &str| Text::new(text).unwrap().is_in(value.as_bytes());
        for (text, value) in [
            ("kÖln", r#"{"city": "K\u00f6ln"}"#),
            ("a😀", r#"["a\uD83D\uDE00"]"#),
            ("/cart/items", r#""\/cart\/items""#),
            ("a=<b>", r#""a\u003d\u003cb\u003e""#),
            ("say \"hi\"", r#""say \"hi\"""#),
            (r"C:\new", r#""C:\\new""#),
            (r"K\u00f6ln", r#""K\u00F6ln""#),
            (r#"ö \"x"#, r#""\u00f6 \"x""#),
            ("Köln", r#"{"inner": "{\"city\": \"K\\u00f6ln\"}"}"#),
            ("Jo", r#""\u006A\u006f""#),
            ("a\nb", r#""a\nb""#),
            ("4711", "\0\0\x12\x67"),
        ] {
            assert!(is_in(text, value), "{text} in {value}");
        }
        assert!(!is_in("Köln", r#""K\\u00f6ln""#) && !is_in("4712", "\0\0\x12\x67"));
    }

    #[test]
    fn a_key_or_a_header_matches_in_each_of_its_forms() {
        let matches = |text: &str, bytes: &'static [u8]| {
            let headers = vec![RecordHeader { key: "a:b".into(), value: Some(bytes.into()) }];
            let offset = Offset::ZERO;
            let timestamp = Timestamp::new(0);
            let record = Record { offset, timestamp, key: Some(bytes.into()), value: None, headers };
            let by_key =
                Filter { key: Some(Exact::new(text)), ..Filter::default() }.matches(&record, [None, None]);
            let header = Some(Header::new(&format!("a:b: {text}")));
            assert_eq!(
                Filter { header, ..Filter::default() }.matches(&record, [None, None]),
                by_key,
                "{text}"
            );
            by_key
        };
        assert!(matches("10", b"10") && matches("10", b"\0\0\0\n") && matches("10", b"\0\0\0\0\0\0\0\n"));
        assert!(matches("-1", &[0xff; 4]) && matches("0x00 ff", &[0, 0xff]) && matches("ö", br#""\u00f6""#));
        assert!(!matches("010", b"\0\0\0\n") && !matches("1", b"10") && !matches("a/b", br"a\/b"));
    }
}
