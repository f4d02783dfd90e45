//! Parses what container runtimes write around each line: the CRI format and Docker's `json-file`. Pure.

use bytes::Bytes;
use memchr::memmem;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::Format;
use crate::filter::{Filter, MASK_BYTE};

/// No runtime writes a longer time, stream and tags before a line's text.
const CRI_ENVELOPE_LIMIT: usize = 128;
/// How a runtime's time begins, with 0 for any digit.
const TIME_PATTERN: &[u8] = b"0000-00-00T00:00:00";

/// Which output of a container a line came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Stream {
    Stdout,
    Stderr,
}

/// A container runtime's metadata of a line.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Envelope {
    pub(super) stream: Stream,
    time: String,
    /// Docker's labels and variables, as JSON.
    attrs: Option<String>,
}

impl Envelope {
    /// The record headers that carry it.
    pub fn headers(self) -> impl Iterator<Item = (&'static str, Bytes)> {
        let stream = if self.stream == Stream::Stdout { "stdout" } else { "stderr" };
        let attrs = self.attrs.map(|attrs| ("container-attrs", attrs.into()));
        [("stream", stream.into()), ("container-time", self.time.into())].into_iter().chain(attrs)
    }
}

/// Masks Docker's attributes. All lines of a container have the same ones, so the last result is kept.
pub struct AttributeMasker<'a> {
    filter: &'a Filter,
    last_unmasked: String,
    last_masked: String,
}

impl<'a> AttributeMasker<'a> {
    pub const fn new(filter: &'a Filter) -> Self {
        Self { filter, last_unmasked: String::new(), last_masked: String::new() }
    }

    pub fn mask(&mut self, envelope: &mut Envelope) {
        let Some(attrs) = &mut envelope.attrs else { return };
        if !self.filter.has_masks() {
            return;
        }

        if *attrs != self.last_unmasked {
            let mut parsed: Value = serde_json::from_str(attrs).unwrap_or_default();
            mask_attribute("", &mut parsed, self.filter);
            self.last_masked = parsed.to_string();
            self.last_unmasked.clone_from(attrs);
        }
        attrs.clone_from(&self.last_masked);
    }
}

/// Masks each text by itself, so that the attributes stay JSON and patterns see no escapes.
fn mask_attribute(name: &str, value: &mut Value, filter: &Filter) {
    match value {
        Value::String(text) => *text = filter.mask_attribute(name, text),
        Value::Object(fields) => {
            fields.iter_mut().for_each(|(name, field)| mask_attribute(name, field, filter));
        }
        Value::Array(items) => items.iter_mut().for_each(|item| mask_attribute(name, item, filter)),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

/// One line of a runtime's file.
pub struct Entry {
    pub envelope: Envelope,
    pub text: Bytes,
    /// Whether the program's line ends here.
    pub is_final: bool,
}

/// The format in which a line is an entry, if there is one.
pub fn detect(line: &Bytes) -> Option<Format> {
    [Format::Cri, Format::Docker].into_iter().find(|format| parse(*format, line).is_some())
}

/// Parses a line; `None` if it isn't in that format.
pub fn parse(format: Format, line: &Bytes) -> Option<Entry> {
    match format {
        Format::Auto | Format::Plain => None,
        Format::Cri => cri(line),
        Format::Docker => docker(line),
    }
}

/// `TIME STREAM TAGS TEXT`, where the first tag is `P` (partial) or `F` (final).
fn cri(line: &Bytes) -> Option<Entry> {
    let mut fields = line.splitn(4, |byte| *byte == b' ');
    let time = fields.next().filter(|time| is_cri_time(time))?;
    let stream = match fields.next()? {
        b"stdout" => Stream::Stdout,
        b"stderr" => Stream::Stderr,
        _ => return None,
    };
    let is_final = match fields.next()? {
        [b'F'] | [b'F', b':', ..] => true,
        [b'P'] | [b'P', b':', ..] => false,
        _ => return None,
    };
    let envelope = Envelope { stream, time: str::from_utf8(time).ok()?.to_owned(), attrs: None };
    Some(Entry { envelope, text: line.slice_ref(fields.next().unwrap_or_default()), is_final })
}

const fn is_cri_time(time: &[u8]) -> bool {
    matches!(time, [b'0'..=b'9', _, _, _, b'-', _, _, b'-', _, _, b'T', _, _, b':', rest @ ..] if rest.len() < 32)
}

fn begins_like_time(text: &[u8]) -> bool {
    text.iter().zip(TIME_PATTERN).all(|(byte, expected)| match expected {
        b'0' => byte.is_ascii_digit(),
        _ => byte == expected,
    })
}

/// Whether `start` may be a CRI line that ends within its envelope, and so has no text of the program yet.
pub fn is_partial_cri_envelope(start: &Bytes) -> bool {
    if start.is_empty() || start.len() > CRI_ENVELOPE_LIMIT {
        return false;
    }

    let streams: [&[u8]; 2] = [b"stdout", b"stderr"];
    match Vec::from_iter(start.split(|byte| *byte == b' '))[..] {
        [time] => begins_like_time(time),
        [time, stream] => is_cri_time(time) && streams.iter().any(|name| name.starts_with(stream)),
        [time, stream, []] => is_cri_time(time) && streams.contains(&stream),
        [_, _, _] => cri(start).is_some(),
        _ => false,
    }
}

/// A JSON object whose `log` ends in a newline unless it is partial.
fn docker(line: &[u8]) -> Option<Entry> {
    // An object with other fields is a program's own JSON, and unwrapping would drop them.
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Line {
        log: String,
        stream: Stream,
        time: String,
        attrs: Option<Value>,
    }
    let Line { mut log, stream, time, attrs } = serde_json::from_slice(line).ok()?;
    let is_final = log.ends_with('\n');
    if let Some(text) = log.strip_suffix('\n') {
        log.truncate(text.trim_end_matches('\r').len());
    }
    let envelope = Envelope { stream, time, attrs: attrs.map(|attrs| attrs.to_string()) };
    Some(Entry { envelope, text: log.into(), is_final })
}

/// Masks a line that doesn't parse, if it seems to hold a torn or trimmed entry of Docker's. Such a line is
/// sent as it is, and JSON's escapes would hide its secrets from the masks.
pub fn mask_damaged_entry(line: Bytes, filter: &Filter) -> Bytes {
    let has_key = |key: &str| memmem::find(&line, key.as_bytes()).is_some();
    if !filter.has_masks() || !(has_key(r#""log":"#) || has_key(r#""stream":"#)) {
        return line;
    }

    // For each byte of the text, the bytes of the line that stand for it.
    let mut text = Vec::new();
    let mut sources = Vec::new();
    let mut at = 0;
    while at < line.len() {
        let start = at;
        if let Some((character, length)) = json_escape(&line[at..]) {
            text.extend_from_slice(character.as_bytes());
            at += length;
        } else {
            text.push(line[at]);
            at += 1;
        }
        sources.resize(text.len(), start..at);
    }

    let masked_as_is = filter.mask(line.clone());
    let mut masked = masked_as_is.to_vec();
    for (byte, source) in filter.mask(text.into()).into_iter().zip(sources) {
        if byte == MASK_BYTE {
            masked[source].fill(MASK_BYTE);
        }
    }

    // Unless the escapes hide a secret, the other patterns get to see the original text, as for any line.
    if masked_as_is == masked { line } else { masked.into() }
}

/// The character of the escape with which `text` begins, and the length of that escape.
fn json_escape(text: &[u8]) -> Option<(String, usize)> {
    let length = match text {
        [b'\\', b'u', ..] => 6,
        [b'\\', ..] => 2,
        _ => return None,
    };
    let quoted = [b"\"", text.get(..length)?, b"\""].concat();
    Some((serde_json::from_slice(&quoted).ok()?, length))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_attribute_is_masked_by_its_value_or_by_its_name_and_stays_json() {
        let masks = [r"password=(?<secret>\S+)", r"^\d{4}$", r#""KEY":"(?<secret>[^"]*)""#].map(String::from);
        let filter = Filter::new(&[], &masks).unwrap();
        let mut masker = AttributeMasker::new(&filter);

        for (attrs, masked) in [
            (
                json!({"URL": "db?password=a\"b", "tag": "web"}),
                json!({"URL": "db?password=***", "tag": "web"}),
            ),
            (json!({"password": "ab", "PIN": "1234"}), json!({"password": "**", "PIN": "****"})),
            (json!({"KEY": "abc"}), json!({"KEY": "***"})),
            (json!({"KEY": "abc"}), json!({"KEY": "***"})),
        ] {
            let line = json!({"log": "a\n", "stream": "stdout", "time": "t", "attrs": attrs}).to_string();
            let mut envelope = docker(line.as_bytes()).unwrap().envelope;
            masker.mask(&mut envelope);
            assert_eq!(envelope.attrs, Some(masked.to_string()));
        }
    }
}
