//! The syntax of a client's configuration file: Java's properties, librdkafka's `key=value`, or environment
//! variables. Pure.
//!
//! The dialects differ in backslashes, which are escapes only for Java. The keys determine the dialect.

use std::collections::BTreeMap;

use zeroize::Zeroizing;

use crate::password::Password;
use crate::text::{self, TextError};

/// Keys that Java's clients don't have.
const LIBRDKAFKA_KEYS: [&str; 6] = [
    "sasl.mechanisms",
    "sasl.password",
    "sasl.oauthbearer.client.secret",
    "ssl.ca.location",
    "ssl.key.location",
    "ssl.key.pem",
];

/// Why a file holds no properties. No text quotes a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PropertiesError {
    /// It is no text.
    #[error(transparent)]
    Text(#[from] TextError),
    /// It is JSON, XML or PEM.
    #[error("expected lines such as security.protocol=SASL_SSL")]
    OtherFormat,
    /// The line with this number has a malformed escape.
    #[error(r"line {0}: \u needs four hex digits; write a backslash as \\")]
    Escape(usize),
}

/// Settings by their dotted, lower-case names. As in Java, the last of two equal keys counts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Properties(BTreeMap<String, Password>);

impl Properties {
    /// Parses a file's content.
    ///
    /// # Errors
    /// It is not such a file.
    pub fn parse(bytes: &[u8]) -> Result<Self, PropertiesError> {
        let text = Zeroizing::new(text::decode_properties(bytes)?);
        if text.trim_start().starts_with(['{', '<']) || text.trim_start().starts_with("-----BEGIN") {
            return Err(PropertiesError::OtherFormat);
        }

        let is_librdkafka =
            text.lines().any(|line| LIBRDKAFKA_KEYS.contains(&normalize(split(line).0).as_str()));
        let mut properties = Self::default();
        let mut lines = (1..).zip(text.lines().map(str::trim));
        while let Some((number, line)) = lines.next() {
            if line.is_empty() || line.starts_with(['#', '!', ';', '[']) {
                continue;
            }

            let (written_key, first) = split(line);
            let key = normalize(written_key);
            let is_variable = written_key.contains('_');
            let has_escapes =
                !is_variable && (!is_librdkafka || key == "sasl.jaas.config" || key.ends_with(".pem"));

            let mut value = Zeroizing::new(first.to_owned());
            join_continuation(&mut value, has_escapes, &mut lines);
            if has_escapes {
                value = Zeroizing::new(unescape(&value).ok_or(PropertiesError::Escape(number))?);
            }

            // Java and librdkafka take quotes as part of a password.
            let keeps_quotes = !is_variable && (key.ends_with("password") || key.ends_with("secret"));
            properties.set(&key, if keeps_quotes { &value } else { unquote(&value) });
        }
        Ok(properties)
    }

    /// Sets one property.
    pub fn set(&mut self, key: &str, value: &str) {
        self.0.insert(normalize(key), value.into());
    }

    /// A value, which may be empty.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(Password::expose)
    }

    /// The first value that is not empty, of keys that mean the same.
    pub fn any(&self, keys: &[&str]) -> Option<&str> {
        keys.iter().filter_map(|key| self.get(key)).find(|value| !value.is_empty())
    }

    /// The keys that have a value.
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter(|(_, value)| !value.expose().is_empty()).map(|(key, _)| key.as_str())
    }
}

/// A key and its value, as they stand in a file.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry {
    /// Where the key is, counted from 1.
    pub line: usize,
    /// The key, as the file spells it.
    pub key: String,
    /// The value, without the white space around it.
    pub value: Password,
}

/// The entries of a file exactly as Java reads it. A server's file must not be read more leniently than
/// that, since a guess could swallow the line of a security setting.
///
/// # Errors
/// It is not such a file.
pub fn java_entries(bytes: &[u8]) -> Result<Vec<Entry>, PropertiesError> {
    let text = Zeroizing::new(text::decode_properties(bytes)?);
    let mut lines = (1..).zip(text.lines().map(str::trim_start));
    let mut entries = Vec::new();
    while let Some((line, mut last)) = lines.next() {
        if last.is_empty() || last.starts_with(['#', '!']) {
            continue;
        }

        let mut whole = Zeroizing::new(last.to_owned());
        while is_continued(last) {
            whole.pop();
            last = lines.next().map_or("", |(_, next)| next);
            whole.push_str(last);
        }

        let (key, value) = split(&whole);
        let (key, value) = unescape(key).zip(unescape(value)).ok_or(PropertiesError::Escape(line))?;
        entries.push(Entry { line, key, value: Zeroizing::new(value).trim().into() });
    }
    Ok(entries)
}

fn is_continued(line: &str) -> bool {
    line.bytes().rev().take_while(|byte| *byte == b'\\').count() % 2 == 1
}

/// A value as a Java properties file has it: ASCII, with one continued line for each of its own.
pub fn escape(value: &str) -> String {
    let escape = |unit: u16| match u8::try_from(unit) {
        Ok(b'\\') => r"\\".to_owned(),
        Ok(b'\n') => "\\n\\\n  ".to_owned(),
        Ok(printable @ b' '..=b'~') => char::from(printable).to_string(),
        _ => format!("\\u{unit:04x}"),
    };
    value.trim().encode_utf16().map(escape).collect()
}

/// `KAFKA_SASL_MECHANISM` is `sasl.mechanism`.
fn normalize(key: &str) -> String {
    let key = unquote(key).to_lowercase().replace(['_', '-'], ".");
    key.trim_prefix("kafka.").to_owned()
}

fn split(line: &str) -> (&str, &str) {
    let line = line.trim_start().trim_start_matches("export ");
    let end = line.find(|next: char| next == '=' || next == ':' || next.is_whitespace());
    let (key, rest) = line.split_at(end.unwrap_or(line.len()));
    (key, rest.trim_start().strip_prefix(['=', ':']).unwrap_or(rest).trim_start())
}

/// Appends the lines that continue a value: after a backslash, or as the rest of pasted PEM.
fn join_continuation<'a>(
    value: &mut String,
    has_escapes: bool,
    lines: &mut (impl Iterator<Item = (usize, &'a str)> + Clone),
) {
    let mut in_pem = false;
    let mut start = 0;
    loop {
        let last = &value[start..];
        let begin = last.rfind("-----BEGIN ");
        let end = last.rfind("-----END ");
        // The positions are equal only if the line has neither marker. Otherwise the later marker decides.
        if begin != end {
            in_pem = begin > end;
        }

        if has_escapes && is_continued(last) {
            value.pop();
        } else if !in_pem && !lines.clone().next().is_some_and(|(_, next)| next.starts_with("-----BEGIN ")) {
            return;
        }

        let Some((_, line)) = lines.next() else { return };
        start = value.len();
        value.push_str(line);
    }
}

fn unescape(value: &str) -> Option<String> {
    let mut rest = value.encode_utf16();
    let mut units = Zeroizing::new(Vec::new());
    while let Some(unit) = rest.next() {
        let escaped = if unit == u16::from(b'\\') { rest.next() } else { None };
        units.push(match escaped.map(u8::try_from) {
            Some(Ok(b'n')) => b'\n'.into(),
            Some(Ok(b'r')) => b'\r'.into(),
            Some(Ok(b't')) => b'\t'.into(),
            Some(Ok(b'f')) => 0x0c,
            Some(Ok(b'u')) => {
                let digits = [rest.next()?, rest.next()?, rest.next()?, rest.next()?];
                u16::from_str_radix(&String::from_utf16_lossy(&digits), 16).ok()?
            }
            _ => escaped.unwrap_or(unit),
        });
    }
    Some(String::from_utf16_lossy(&units))
}

pub(super) fn unquote(text: &str) -> &str {
    let inside = |quote| text.strip_circumfix(quote, quote);
    inside('"').or_else(|| inside('\'')).unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Properties {
        Properties::parse(text.as_bytes()).expect(text)
    }

    #[test]
    fn spellings_and_encodings_read_alike() {
        let expected = parse("sasl.mechanism=PLAIN\nclient.id=zoë");
        for text in [
            "\u{feff}sasl.mechanism = PLAIN \r\n\r\n  client.id:zoë\r\n",
            "# a comment \\\nSasl.Mechanism PLAIN\rclient.id=z\\ \n   o\\u00eb",
            "export KAFKA_SASL_MECHANISM='PLAIN'\nCLIENT_ID=\"zoë\"",
        ] {
            let marked = format!("\u{feff}{text}");
            let utf16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
            assert_eq!(parse(text), expected, "{text}");
            assert_eq!(Properties::parse(&utf16).as_ref(), Ok(&expected), "{text}");
        }
        assert_eq!(Properties::parse(b"sasl.mechanism=PLAIN\nclient.id=zo\xeb"), Ok(expected));
    }

    #[test]
    fn a_password_for_librdkafka_is_literal() {
        for password in [r"a\nb\", "\"quoted\"", "c8@i9$CW #x", "=a;b,c:"] {
            assert_eq!(parse(&format!("sasl.password={password}\na=b")).get("sasl.password"), Some(password));
        }
    }

    #[test]
    fn pasted_pem_needs_no_backslashes() {
        let block = "-----BEGIN X-----\nQQ==\n-----END X-----\n";
        let properties = parse(&format!("ssl.ca.pem={block}{block}a=b"));
        assert_eq!(properties.get("ssl.ca.pem"), Some(block.repeat(2).replace('\n', "").as_str()));
        assert_eq!(properties.get("a"), Some("b"));
    }

    #[test]
    fn java_entries_keep_their_spelling_and_only_a_final_backslash_continues() {
        let text = "# a \\\nA_b-\\\n  c = 'x',\\\r\n  \\u00fc\\:1\nd:C\\\\\ne f\\ \ng=\\";
        let entries = java_entries(text.as_bytes()).expect("valid");
        let found: Vec<_> = entries.iter().map(|one| (one.line, &*one.key, one.value.expose())).collect();
        assert_eq!(found, [(2, "A_b-c", "'x',ü:1"), (5, "d", "C\\"), (6, "e", "f"), (7, "g", "")]);
    }

    proptest::proptest! {
        #[test]
        fn an_escaped_value_is_read_back(value in r#"[u=:#\\"ü😀\n\t]*"#) {
            let properties = parse(&format!("ssl.key.password={}\na=b", escape(&value)));
            assert_eq!(properties.get("ssl.key.password"), Some(value.trim()));
        }
    }
}
