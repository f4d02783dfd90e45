//! Splits the bytes of a socket or of stdin into records, by the same rules as the text of files. Pure.

use std::time::Duration;

use crate::text::{Assembler, Encoding, Format, Framer, LongLines, Record, Records, Rules};

/// The unfinished line of one stream.
#[derive(Debug)]
pub struct Lines {
    rules: Rules,
    framer: Framer,
    assembler: Assembler,
    position: u64,
}

impl Lines {
    /// Lines longer than `limit` go in pieces.
    pub fn new(limit: usize) -> Self {
        let format = Format::Plain;
        let long_lines = LongLines::Split;
        let rules = Rules {
            format,
            multiline: None,
            multiline_wait: Duration::ZERO,
            newline_wait: None,
            limit,
            long_lines,
        };
        Self { rules, framer: Framer::default(), assembler: Assembler::default(), position: 0 }
    }

    /// Takes the result of a read; no bytes mean the end of the stream.
    pub fn push(&mut self, bytes: &[u8]) -> Vec<Record> {
        if self.position == 0 {
            self.framer.prepare(Encoding::Auto, bytes);
        }

        let mut records = Records::default();
        let mut take = |fragment| self.assembler.push(&self.rules, Duration::ZERO, fragment, &mut records);
        self.framer.push(self.position, bytes, &mut take);
        self.position += bytes.len() as u64;

        if bytes.is_empty() {
            if let Some(fragment) = self.framer.flush(self.position) {
                take(fragment);
            }
            self.assembler.expire(&self.rules, Duration::MAX, &mut records);
        }
        records.list
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_ends_with_its_last_line() {
        let mut lines = Lines::new(4);
        let records =
            ["\u{feff}a\r\nbcd", "ef\ng", ""].into_iter().flat_map(|text| lines.push(text.as_bytes()));
        assert_eq!(records.map(|record| record.text).collect::<Vec<_>>(), ["a", "bcde", "f", "g"]);
    }
}
