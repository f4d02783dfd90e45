//! Splits the input of `produce` into lines, in bounded memory. Pure.
//!
//! A byte-order mark is dropped, and UTF-16 after one becomes UTF-8. Lines end with LF or CR LF, or with CR
//! in a text that has no LF. Other bytes pass unchanged.

use bytes::{Buf, Bytes, BytesMut};
use encoding_rs::{Decoder, Encoding, UTF_8};

const UTF_8_MARK: &[u8] = b"\xef\xbb\xbf";
const UTF_32_MARKS: [&[u8]; 2] = [b"\xff\xfe\0\0", b"\0\0\xfe\xff"];
/// The length of the longest byte-order mark.
const MARK_BYTES: usize = 4;

#[derive(Debug, PartialEq, Eq)]
pub enum Line {
    /// The line's bytes, without the line end.
    Text(Bytes),
    /// The line was over the limit and is discarded.
    TooLong,
}

#[derive(Debug, thiserror::Error)]
#[error("it is UTF-32; convert it to UTF-8, or send its bytes with --raw")]
pub struct Utf32Input;

pub struct Splitter {
    limit: usize,
    /// Split at LF only, and convert nothing.
    raw: bool,
    /// Whether the beginning has been checked for a byte-order mark.
    sniffed: bool,
    utf16: Option<Decoder>,
    /// The line delimiter, once it is known.
    delimiter: Option<u8>,
    pending: BytesMut,
    /// Bytes at the front of `pending` that hold no delimiter.
    searched: usize,
    /// Whether the front of the current line was discarded.
    overflowed: bool,
    /// Whether invalid UTF-16 was replaced by U+FFFD.
    pub lossy: bool,
}

impl Splitter {
    /// For lines of at most `limit` bytes.
    pub fn new(limit: usize, raw: bool) -> Self {
        let pending = BytesMut::new();
        let delimiter = raw.then_some(b'\n');
        Self {
            limit,
            raw,
            sniffed: raw,
            utf16: None,
            delimiter,
            pending,
            searched: 0,
            overflowed: false,
            lossy: false,
        }
    }

    /// Takes the next bytes, or none at the end, and returns the lines that they complete.
    pub fn push(&mut self, bytes: &[u8]) -> Result<Vec<Line>, Utf32Input> {
        let ended = bytes.is_empty();
        let mut lines = Vec::new();
        self.append(bytes, ended);

        if !self.sniffed {
            // A short first line that is typed at a terminal doesn't wait for more.
            if self.pending.len() < MARK_BYTES && !ended && !self.pending.contains(&b'\n') {
                return Ok(lines);
            }
            self.sniff(ended)?;
        }

        self.split(&mut lines);

        // If no LF has come by the end of the input or within the limit, CR may be what ends the lines.
        let is_over = |pending: &[u8], limit| pending.trim_suffix(b"\r").len() > limit;
        if self.delimiter.is_none() && (ended || is_over(&self.pending, self.limit)) {
            let is_cr_text = self.pending.contains(&b'\r') && !self.pending.contains(&0);
            self.delimiter = Some(if is_cr_text { b'\r' } else { b'\n' });
            self.searched = 0;
            self.split(&mut lines);
        }

        if is_over(&self.pending, self.limit) {
            self.pending.clear();
            self.overflowed = true;
            self.searched = 0;
        }

        if ended && (self.overflowed || !self.pending.is_empty()) {
            lines.push(self.take(self.pending.len()));
        }
        Ok(lines)
    }

    fn sniff(&mut self, ended: bool) -> Result<(), Utf32Input> {
        self.sniffed = true;
        if UTF_32_MARKS.iter().any(|mark| self.pending.starts_with(mark)) {
            return Err(Utf32Input);
        }

        if let Some((encoding, length)) = Encoding::for_bom(&self.pending) {
            self.utf16 = (encoding != UTF_8).then(|| encoding.new_decoder_without_bom_handling());
            let front = self.pending.split();
            self.append(&front[length..], ended);
        }
        Ok(())
    }

    fn append(&mut self, bytes: &[u8], ended: bool) {
        let Some(decoder) = &mut self.utf16 else {
            self.pending.extend_from_slice(bytes);
            return;
        };

        let mut text =
            String::with_capacity(decoder.max_utf8_buffer_length(bytes.len()).expect("a small chunk"));
        let (_, _, has_replaced) = decoder.decode_to_string(bytes, &mut text, ended);
        self.lossy |= has_replaced;
        self.pending.extend_from_slice(text.as_bytes());
    }

    fn split(&mut self, lines: &mut Vec<Line>) {
        let delimiter = self.delimiter.unwrap_or(b'\n');
        while let Some(at) =
            self.pending[self.searched..].iter().position(|byte| [delimiter, b'\n'].contains(byte))
        {
            let end = self.searched + at;
            // The first LF ends the assumption that CR alone ends lines.
            let found = self.pending[end];
            lines.push(self.take(end));
            self.pending.advance(1);
            self.delimiter = Some(found);
            self.searched = 0;
            if found != delimiter {
                self.split(lines);
                return;
            }
        }
        self.searched = self.pending.len();
    }

    fn take(&mut self, length: usize) -> Line {
        let mut text = self.pending.split_to(length).freeze();
        if !self.raw {
            if text.ends_with(b"\r") {
                text.truncate(text.len() - 1);
            }
            // Concatenated files have a mark each.
            if text.starts_with(UTF_8_MARK) {
                text.advance(UTF_8_MARK.len());
            }
        }

        let has_overflowed = std::mem::take(&mut self.overflowed);
        if has_overflowed || text.len() > self.limit { Line::TooLong } else { Line::Text(text) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const LIMIT: usize = 16;

    fn split(input: &[u8], chunk: usize, raw: bool) -> Vec<Line> {
        let mut splitter = Splitter::new(LIMIT, raw);
        input
            .chunks(chunk)
            .chain([&[][..]])
            .flat_map(|bytes| splitter.push(bytes).unwrap_or_default())
            .collect()
    }

    #[test]
    fn a_lone_cr_stays_in_its_line_and_raw_changes_nothing() {
        let text = |text: &'static str| Line::Text(text.into());
        assert_eq!(split(b"a\rb\r\nlast", 1, false), [text("a\rb"), text("last")]);
        assert_eq!(split("\u{feff}a\r\n".as_bytes(), 1, true), [text("\u{feff}a\r")]);
    }

    proptest! {
        #[test]
        fn every_encoding_and_line_end_gives_the_same_lines(
            rest in proptest::collection::vec("[aü😀\u{a0d}]{0,12}", 0..8),
            end in "\n|\r\n|\r",
            chunk in 1..40usize,
        ) {
            let lines = [vec!["first".to_owned()], rest].concat();
            let plain = lines.join(&end) + &end;
            let marked = format!("\u{feff}{plain}");
            let line = |text: String| if text.len() > LIMIT { Line::TooLong } else { Line::Text(text.into()) };
            let expected: Vec<Line> = lines.into_iter().map(line).collect();
            let utf16 = |order: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(order).collect::<Vec<u8>>();
            for input in [utf16(u16::to_le_bytes), utf16(u16::to_be_bytes), marked.clone().into(), plain.into()] {
                prop_assert_eq!(&split(&input, chunk, false), &expected);
            }
        }

        #[test]
        fn no_bytes_panic(bytes in any::<Vec<u8>>(), chunk in 1..40usize) {
            split(&bytes, chunk, false);
            split(&[b"\xff\xfe", &bytes[..]].concat(), chunk, false);
        }
    }
}
