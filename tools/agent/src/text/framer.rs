//! Finds the line ends in the bytes of one file and converts the lines to UTF-8. Lines are found before they
//! are converted, so offsets are those of the file. Pure.

use bytes::{Buf, Bytes};
use serde::{Deserialize, Serialize};

use super::Fragment;

/// A line without an end is passed on in fragments from this size on. Docker's longest line fits.
const FRAGMENT_LIMIT: usize = 128 * 1024;
/// Bytes that must look like ASCII in UTF-16 for a file without a byte-order mark to count as such.
const SAMPLE: usize = 8;
const UTF8_BOM: &[u8] = b"\xef\xbb\xbf";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Encoding {
    /// The first bytes decide.
    #[default]
    #[serde(rename = "auto")]
    Auto,
    /// Bytes are passed on unchanged, valid or not.
    #[serde(rename = "utf-8")]
    Utf8,
    #[serde(rename = "utf-16le")]
    Utf16Le,
    #[serde(rename = "utf-16be")]
    Utf16Be,
    #[serde(rename = "utf-32le")]
    Utf32Le,
    #[serde(rename = "utf-32be")]
    Utf32Be,
    #[serde(rename = "latin1")]
    Latin1,
}

impl Encoding {
    fn detect(head: &[u8]) -> Self {
        let has_zeros_at =
            |parity| head.len() >= SAMPLE && (0..SAMPLE).all(|at| (head[at] == 0) == (at % 2 == parity));
        match head {
            [0xff, 0xfe, 0, 0, ..] => Self::Utf32Le,
            [0, 0, 0xfe, 0xff, ..] | [0xfe, 0xff, 0, 0, ..] => Self::Utf32Be,
            [0xff, 0xfe, ..] => Self::Utf16Le,
            [0xfe, 0xff, ..] => Self::Utf16Be,
            _ if has_zeros_at(1) => Self::Utf16Le,
            _ if has_zeros_at(0) => Self::Utf16Be,
            _ => Self::Utf8,
        }
    }

    const fn width(self) -> usize {
        match self {
            Self::Auto | Self::Utf8 | Self::Latin1 => 1,
            Self::Utf16Le | Self::Utf16Be => 2,
            Self::Utf32Le | Self::Utf32Be => 4,
        }
    }

    fn units(self, bytes: &[u8]) -> impl DoubleEndedIterator<Item = u32> {
        let shift = |unit: u32, byte: &u8| unit << 8 | u32::from(*byte);
        bytes.chunks_exact(self.width()).map(move |unit| match self {
            Self::Utf16Be | Self::Utf32Be => unit.iter().fold(0, shift),
            _ => unit.iter().rev().fold(0, shift),
        })
    }

    fn find(self, ascii: u8, bytes: &[u8]) -> Option<usize> {
        match self.width() {
            1 => memchr::memchr(ascii, bytes),
            width => self.units(bytes).position(|unit| unit == u32::from(ascii)).map(|at| at * width),
        }
    }

    fn decode(self, bytes: Bytes) -> Bytes {
        let valid = |char: Option<char>| char.unwrap_or(char::REPLACEMENT_CHARACTER);
        let text: String = match self {
            Self::Auto | Self::Utf8 => return bytes,
            Self::Utf16Le | Self::Utf16Be => char::decode_utf16(self.units(&bytes).map(|unit| unit as u16))
                .map(Result::ok)
                .map(valid)
                .collect(),
            _ => self.units(&bytes).map(char::from_u32).map(valid).collect(),
        };
        text.into()
    }
}

/// The unfinished line of one file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Framer {
    encoding: Encoding,
    /// The file has line feeds, so a lone CR is text and ends no line.
    has_lf: bool,
    /// The last byte was a CR that ended a line.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    after_cr: bool,
    #[serde(with = "super::base64_text", skip_serializing_if = "Vec::is_empty")]
    pending: Vec<u8>,
}

impl Framer {
    /// Sets the encoding: the configured one, or else the one that the file's first bytes show.
    pub fn prepare(&mut self, configured: Encoding, head: &[u8]) {
        self.encoding = if configured == Encoding::Auto { Encoding::detect(head) } else { configured };
    }

    /// Bytes per code unit.
    pub const fn width(&self) -> u64 {
        self.encoding.width() as u64
    }

    pub fn is_pending(&self) -> bool {
        self.pending_bytes() > 0
    }

    /// The length of the unfinished line.
    pub fn pending_bytes(&self) -> usize {
        self.complete_length(&self.pending)
    }

    /// Takes the bytes at `position`.
    pub fn push(&mut self, position: u64, bytes: &[u8], mut emit: impl FnMut(Fragment)) {
        let encoding = self.encoding;
        let width = self.encoding.width();
        let end = position + bytes.len() as u64;
        let offset_of = |rest: &Bytes| end.saturating_sub(rest.len() as u64);
        let mut rest = Bytes::from([&self.pending, bytes].concat());
        // Code units begin at multiples of their width in the file. The rest of a unit is skipped.
        let misaligned = offset_of(&rest).next_multiple_of(width as u64) - offset_of(&rest);
        rest.advance(rest.len().min(misaligned as usize));

        // A CR ends a line only until the file's first LF is seen.
        self.has_lf = self.has_lf || encoding.find(b'\n', &rest).is_some();
        while let Some(at) = encoding.find(if self.has_lf { b'\n' } else { b'\r' }, &rest) {
            let offset = offset_of(&rest);
            let line = rest.split_to(at);
            rest.advance(width);
            // A read has ended between the CR and the LF of the first CRLF, and the CR has ended that line.
            let completes_crlf = self.after_cr && self.has_lf && at == 0;
            self.after_cr = !self.has_lf;
            if !completes_crlf {
                emit(self.fragment(line, offset, true));
            }
        }

        if rest.len() >= FRAGMENT_LIMIT {
            let offset = offset_of(&rest);
            let part = rest.split_to(self.complete_length(&rest));
            self.after_cr = false;
            emit(self.fragment(part, offset, false));
        }
        self.pending = rest.to_vec();
    }

    /// Gives up the unfinished line, which ends at `position`.
    pub fn flush(&mut self, position: u64) -> Option<Fragment> {
        let offset = position.saturating_sub(self.pending.len() as u64);
        let rest = self.pending.split_off(self.complete_length(&self.pending));
        let line = std::mem::replace(&mut self.pending, rest);
        if !line.is_empty() {
            self.after_cr = false;
        }

        let fragment = self.fragment(line.into(), offset, false);
        if fragment.text.is_empty() { None } else { Some(fragment) }
    }

    /// The length of `bytes` without an end that depends on what follows: half a unit, a high surrogate, or a
    /// CR.
    fn complete_length(&self, bytes: &[u8]) -> usize {
        let width = self.encoding.width();
        let is_open = matches!(self.encoding.units(bytes).next_back(), Some(0x0d | 0xd800..0xdc00));
        (bytes.len() / width - usize::from(is_open)) * width
    }

    fn fragment(&self, mut bytes: Bytes, offset: u64, ends_line: bool) -> Fragment {
        // Leading zeros are no text, but a hole or space that the writer has preallocated.
        let zeros = self.encoding.units(&bytes).take_while(|unit| *unit == 0).count() * self.encoding.width();
        bytes.advance(zeros);

        let mut text = self.encoding.decode(bytes);
        // Some loggers write a byte-order mark each time they open the file.
        if text.starts_with(UTF8_BOM) {
            text.advance(UTF8_BOM.len());
        }
        while ends_line && text.ends_with(b"\r") {
            text.truncate(text.len() - 1);
        }
        let is_transcoded = !matches!(self.encoding, Encoding::Auto | Encoding::Utf8);
        Fragment { text, offset: offset + zeros as u64, ends_line, is_transcoded }
    }
}
