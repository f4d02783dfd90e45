//! Joins fragments into lines and lines into records, within the size limit. A container's stdout and stderr
//! are interleaved in one file, so each is assembled separately. Pure.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::container::{self, Envelope, Stream};
use super::{Flag, Format, Fragment, LongLines, Record, Records, Rules};

/// The unfinished records of one log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Assembler {
    detected: Format,
    /// Set while a runtime's line comes in several fragments: its envelope, and whether it is final.
    #[serde(skip_serializing_if = "Option::is_none")]
    entry: Option<(Box<Envelope>, bool)>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    streams: Vec<Buffer>,
}

/// The unfinished text of one stream.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Buffer {
    stream: Option<Stream>,
    /// A line that has no end yet.
    line: Option<Draft>,
    /// Why a part of the present line has been passed on already.
    #[serde(rename = "cut")]
    split: Option<SplitReason>,
    /// Whole lines of a record that may go on.
    record: Option<Draft>,
    #[serde(skip)]
    grown: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum SplitReason {
    TooLong,
    TimedOut,
}

/// A record that can still grow.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Draft {
    #[serde(with = "super::base64_text")]
    text: Vec<u8>,
    offset: u64,
    flag: Option<Flag>,
    envelope: Option<Box<Envelope>>,
}

impl From<Record> for Draft {
    fn from(Record { text, offset, flag, envelope }: Record) -> Self {
        Self { text: text.to_vec(), offset, flag, envelope }
    }
}

impl From<Draft> for Record {
    fn from(Draft { text, offset, flag, envelope }: Draft) -> Self {
        Self { text: text.into(), offset, flag, envelope }
    }
}

impl Assembler {
    pub fn push(&mut self, rules: &Rules, now: Duration, fragment: Fragment, out: &mut Records) {
        let Fragment { mut text, offset, ends_line } = fragment;
        // Each file of a plain log is examined anew: the line that decided may have been the rest of a
        // runtime's.
        let is_undecided = self.detected == Format::Auto || (offset == 0 && self.detected == Format::Plain);
        if is_undecided {
            self.detected = if text.is_empty() { Format::Auto } else { container::detect(&text) };
        }
        let format = if rules.format == Format::Auto { self.detected } else { rules.format };

        let entry = self.entry.take().or_else(|| {
            let entry = container::parse(format, &text)?;
            text = entry.text;
            Some((Box::new(entry.envelope), entry.is_final))
        });
        if !ends_line {
            self.entry.clone_from(&entry);
        }

        let ends_line = ends_line && entry.as_ref().is_none_or(|(_, is_final)| *is_final);
        let part = Record { text, offset, flag: None, envelope: entry.map(|(envelope, _)| envelope) };
        if ends_line && self.streams.is_empty() && rules.multiline.is_none() && part.text.len() <= rules.limit
        {
            out.list.push(part);
            return;
        }

        let stream = part.envelope.as_ref().map(|envelope| envelope.stream);
        let at = self.streams.iter().position(|buffer| buffer.stream == stream).unwrap_or_else(|| {
            self.streams.push(Buffer { stream, ..Buffer::default() });
            self.streams.len() - 1
        });
        self.streams[at].grown = now;
        self.streams[at].push(rules, part, ends_line, out);
        self.streams.retain(Buffer::is_in_use);
    }

    /// Passes on the line that the last fragment left open.
    pub fn flush_line(&mut self, rules: &Rules, out: &mut Records) {
        let stream = self.entry.as_ref().map(|(envelope, _)| envelope.stream);
        if let Some(buffer) = self.streams.iter_mut().find(|buffer| buffer.stream == stream) {
            buffer.flush_line(rules, out);
        }
    }

    /// The next fragment comes from another file, so it doesn't continue the last one.
    pub fn next_file(&mut self, rules: &Rules, out: &mut Records) {
        self.flush_line(rules, out);
        let stream = self.entry.take().map(|(envelope, _)| envelope.stream);
        for buffer in &mut self.streams {
            if buffer.stream == stream {
                buffer.split = None;
            }
        }
    }

    /// Passes on what has waited long enough; everything if `now` is `Duration::MAX`.
    pub fn expire(&mut self, rules: &Rules, now: Duration, out: &mut Records) {
        for buffer in &mut self.streams {
            if now >= buffer.grown.saturating_add(rules.newline_wait.unwrap_or(Duration::MAX)) {
                buffer.flush_line(rules, out);
            }
            let awaits_line = buffer.line.is_some() && rules.newline_wait.is_some();
            if !awaits_line && now >= buffer.grown.saturating_add(rules.multiline_wait) {
                buffer.flush_record(out);
            }
        }
        self.streams.retain(Buffer::is_in_use);
        self.streams.shrink_to_fit();
    }

    /// Passes on the records that wait for another line.
    pub fn flush_records(&mut self, out: &mut Records) {
        self.streams.iter_mut().for_each(|buffer| buffer.flush_record(out));
    }

    pub fn holds_line(&self) -> bool {
        self.streams.iter().any(|buffer| buffer.line.is_some())
    }

    pub fn holds_record(&self) -> bool {
        self.streams.iter().any(|buffer| buffer.record.is_some())
    }
}

impl Buffer {
    const fn is_in_use(&self) -> bool {
        self.line.is_some() || self.split.is_some() || self.record.is_some()
    }

    fn push(&mut self, rules: &Rules, part: Record, ends_line: bool, out: &mut Records) {
        // The other policies drop the rest of a line that was too long.
        if self.split != Some(SplitReason::TooLong) || rules.long_lines == LongLines::Split {
            match &mut self.line {
                Some(line) => line.text.extend_from_slice(&part.text),
                None => self.line = Some(Draft { flag: self.split.map(|_| Flag::Piece), ..part.into() }),
            }
            self.enforce_limit(rules, out);
        }

        if ends_line {
            match (self.line.take(), self.split.take()) {
                (Some(line), None) => self.add_line(rules, line, out),
                (Some(rest), Some(_)) if !rest.text.is_empty() => {
                    self.flush_record(out);
                    out.list.push(rest.into());
                }
                _ => {}
            }
        }
    }

    fn enforce_limit(&mut self, rules: &Rules, out: &mut Records) {
        let Some(line) = self.line.take_if(|line| line.text.len() > rules.limit) else { return };
        self.flush_record(out);
        if self.split != Some(SplitReason::TooLong) {
            out.too_long += 1;
        }
        self.split = Some(SplitReason::TooLong);

        let mut rest = Record::from(line);
        match rules.long_lines {
            LongLines::Skip => {}
            LongLines::Truncate => {
                rest.text.truncate(char_boundary(&rest.text, rules.limit));
                out.list.push(Record { flag: Some(Flag::Truncated), ..rest });
            }
            LongLines::Split => {
                rest.flag = Some(Flag::Piece);
                while rest.text.len() > rules.limit {
                    let length = char_boundary(&rest.text, rules.limit);
                    out.list.push(Record { text: rest.text.split_to(length), ..rest.clone() });
                    rest.offset = rest.offset.saturating_add(length as u64);
                }
                self.line = Some(rest.into());
            }
        }
    }

    fn add_line(&mut self, rules: &Rules, mut line: Draft, out: &mut Records) {
        let continues = rules.multiline.as_ref().is_some_and(|first| !first.is_match(&line.text));
        if continues && let Some(record) = &mut self.record {
            // The newline between them takes one byte of the limit.
            if record.text.len() + line.text.len() < rules.limit {
                record.text.push(b'\n');
                record.text.extend_from_slice(&line.text);
                record.flag = record.flag.or(line.flag);
                return;
            }
            record.flag = Some(Flag::Piece);
            line.flag = Some(Flag::Piece);
        }

        self.flush_record(out);
        self.record = Some(line);
        if rules.multiline.is_none() {
            self.flush_record(out);
        }
    }

    fn flush_line(&mut self, rules: &Rules, out: &mut Records) {
        if let Some(mut line) = self.line.take().filter(|line| !line.text.is_empty()) {
            line.flag.get_or_insert(Flag::Unterminated);
            self.split.get_or_insert(SplitReason::TimedOut);
            self.add_line(rules, line, out);
        }
    }

    fn flush_record(&mut self, out: &mut Records) {
        out.list.extend(self.record.take().map(Record::from));
    }
}

/// The last offset up to `limit` that isn't inside a UTF-8 character. `text` is longer than `limit`.
fn char_boundary(text: &[u8], limit: usize) -> usize {
    (1..=limit).rev().take(4).find(|at| text[*at] & 0xc0 != 0x80).unwrap_or(limit)
}
