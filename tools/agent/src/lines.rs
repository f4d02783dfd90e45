//! Splits the bytes of a socket or of stdin into records, by the same rules as the text of files. Pure.

use std::time::Duration;

use crate::text::{Assembler, Encoding, Framer, Records, Rules};

/// The unfinished line of one stream.
#[derive(Debug, Default)]
pub struct Lines {
    framer: Framer,
    assembler: Assembler,
    position: u64,
}

impl Lines {
    /// Takes the result of a read; no bytes mean the end of the stream.
    pub fn push(&mut self, rules: &Rules, bytes: &[u8]) -> Records {
        if self.position == 0 {
            self.framer.prepare(Encoding::Auto, bytes);
        }

        let mut records = Records::default();
        let mut take = |fragment| self.assembler.push(rules, Duration::ZERO, fragment, &mut records);
        self.framer.push(self.position, bytes, &mut take);
        self.position += bytes.len() as u64;

        if bytes.is_empty() {
            if let Some(fragment) = self.framer.flush(self.position) {
                take(fragment);
            }
            self.assembler.expire(rules, Duration::MAX, &mut records);
        }
        records
    }

    /// Whether a line waits for its end.
    pub fn is_pending(&self) -> bool {
        self.framer.is_pending() || self.assembler.holds_line()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::filter::Filter;

    #[test]
    fn a_stream_ends_with_its_last_line() {
        let rules = Rules::for_streams(4, Filter::default());
        let mut lines = Lines::default();
        let records = ["\u{feff}a\r\nbcd", "ef\ng", ""]
            .into_iter()
            .flat_map(|text| lines.push(&rules, text.as_bytes()).list);
        assert_eq!(records.map(|record| record.text).collect::<Vec<_>>(), ["a", "bcde", "f", "g"]);
    }
}
