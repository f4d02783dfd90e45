//! Parses what container runtimes write around each line: the CRI format and Docker's `json-file`. Pure.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Format;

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

/// One line of a runtime's file.
pub struct Entry {
    pub envelope: Envelope,
    pub text: Bytes,
    /// Whether the program's line ends here.
    pub is_final: bool,
}

pub fn detect(line: &Bytes) -> Format {
    [Format::Cri, Format::Docker]
        .into_iter()
        .find(|format| parse(*format, line).is_some())
        .unwrap_or(Format::Plain)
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
    let time = fields.next().filter(|time| {
        matches!(time, [b'0'..=b'9', _, _, _, b'-', _, _, b'-', _, _, b'T', _, _, b':', rest @ ..] if rest.len() < 32)
    })?;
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

/// A JSON object whose `log` ends in a newline unless it is partial.
fn docker(line: &[u8]) -> Option<Entry> {
    // An object with other fields is a program's own JSON, and unwrapping would drop them.
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Line {
        log: String,
        stream: Stream,
        time: String,
        attrs: Option<serde_json::Value>,
    }
    let Line { mut log, stream, time, attrs } = serde_json::from_slice(line).ok()?;
    let is_final = log.ends_with('\n');
    if let Some(text) = log.strip_suffix('\n') {
        log.truncate(text.trim_end_matches('\r').len());
    }
    let envelope = Envelope { stream, time, attrs: attrs.map(|attrs| attrs.to_string()) };
    Some(Entry { envelope, text: log.into(), is_final })
}
