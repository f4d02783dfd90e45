//! Turns bytes into records, in two stages. A [`Framer`] belongs to one file: it finds line ends and converts
//! to UTF-8. An [`Assembler`] belongs to one log and so spans rotations: it unwraps container formats, joins
//! partial lines and multi-line records, and applies the size limit and the filter. Pure.
//!
//! Both are saved with the read position, including the text they hold, so a restart neither splits nor
//! repeats a record.

mod assembler;
mod container;
mod framer;
#[cfg(test)]
mod tests;

use std::time::Duration;

use bytes::Bytes;
use regex::bytes::Regex;
use serde::{Deserialize, Serialize};

pub use self::assembler::Assembler;
pub use self::container::{AttributeMasker, Envelope};
pub use self::framer::{Encoding, Framer};
use crate::file_identity::GenerationId;
use crate::filter::Filter;

/// How long a writer is expected to take for the rest of a line.
pub const NEWLINE_WAIT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Format {
    /// A file's first two lines that aren't empty decide.
    #[default]
    Auto,
    /// Lines without a container's envelope.
    Plain,
    /// The format of containerd and CRI-O.
    Cri,
    /// Docker's `json-file`.
    Docker,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LongLines {
    /// It is sent in pieces.
    #[default]
    Split,
    /// Its beginning is sent.
    Truncate,
    /// It is only counted.
    Skip,
}

#[derive(Clone, Debug)]
pub struct Rules {
    pub format: Format,
    /// Matches the first line of a record; without it each line is a record.
    pub multiline: Option<Regex>,
    /// How long a record waits for another line.
    pub multiline_wait: Duration,
    /// How long a line waits for its end; without it, until its file is finished.
    pub newline_wait: Option<Duration>,
    /// The longest text of a record.
    pub limit: usize,
    pub long_lines: LongLines,
    pub filter: Filter,
}

impl Rules {
    /// The rules of sockets and stdin: each line is a record, and one beyond `limit` goes in pieces.
    pub const fn for_streams(limit: usize, filter: Filter) -> Self {
        Self {
            format: Format::Plain,
            multiline: None,
            multiline_wait: Duration::ZERO,
            newline_wait: None,
            limit,
            long_lines: LongLines::Split,
            filter,
        }
    }

    /// Whether a multi-line record waits for an unfinished line that hasn't grown for `idle`, and may
    /// continue the record. A mask may span both, so the record waits even if no timeout ends the line.
    pub fn record_awaits_line(&self, idle: Duration) -> bool {
        self.newline_wait.is_some() || (self.filter.has_masks() && idle < NEWLINE_WAIT)
    }
}

/// Why a record isn't simply one or more whole lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Flag {
    /// It is a part of something longer.
    Piece,
    /// The rest of the line was dropped.
    Truncated,
    /// Its newline didn't come in time.
    Unterminated,
}

impl Flag {
    /// The name of the header that says so.
    pub const fn header(self) -> &'static str {
        match self {
            Self::Piece => "piece",
            Self::Truncated => "truncated",
            Self::Unterminated => "unterminated",
        }
    }
}

/// The text of one record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The text, without its last line end.
    pub text: Bytes,
    /// Where it begins in its file.
    pub offset: u64,
    /// The generation of the file in which it begins; streams have none.
    pub generation: Option<GenerationId>,
    /// Set unless it consists of whole lines.
    pub flag: Option<Flag>,
    /// The container runtime's metadata of its first line.
    pub envelope: Option<Box<Envelope>>,
}

#[derive(Debug, Default)]
pub struct Records {
    pub list: Vec<Record>,
    /// How many lines were longer than the limit.
    pub too_long: u64,
    /// How many records the filter has dropped.
    pub filtered: u64,
}

impl Records {
    /// Adds a record with its text masked, or only counts it if it is dropped.
    fn add(&mut self, record: Record, is_dropped: bool, filter: &Filter) {
        if is_dropped {
            self.filtered += 1;
        } else {
            self.list.push(Record { text: filter.mask(record.text), ..record });
        }
    }
}

/// A line or a part of one, between the two stages.
#[derive(Debug)]
pub struct Fragment {
    text: Bytes,
    offset: u64,
    ends_line: bool,
    /// Whether the file has this text in another encoding than UTF-8.
    is_transcoded: bool,
}

/// Saves bytes as Base64.
mod base64_text {
    use base64::prelude::{BASE64_STANDARD, Engine};
    use serde::{Deserialize, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(bytes: &[u8], to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&BASE64_STANDARD.encode(bytes))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u8>, D::Error> {
        BASE64_STANDARD.decode(String::deserialize(from)?).map_err(serde::de::Error::custom)
    }
}
