//! Joins fragments into lines and lines into records, within the size limit. A container's stdout and stderr
//! are interleaved in one file, so each is assembled separately. Pure.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::container::{self, Envelope, Stream};
use super::{Flag, Format, Fragment, LongLines, Record, Records, Rules};
use crate::file_identity::GenerationId;

/// How many of a file's lines may show its format. The first may be a torn or trimmed entry.
const DECIDING_LINES: u8 = 2;

/// The unfinished records of one log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Assembler {
    /// The generation that the next fragments come from.
    #[serde(skip)]
    pub generation: Option<GenerationId>,
    /// The format of the last entry among the deciding lines of the log's files, or `Auto` if there was none.
    /// Only releases up to 0.9.0 saved `Plain`, by the first line alone.
    detected: Format,
    /// How many deciding lines of the present file have passed.
    #[serde(rename = "examined")]
    examined_lines: u8,
    /// Set while a runtime's line comes in several fragments: its envelope, and whether it is final.
    #[serde(skip_serializing_if = "Option::is_none")]
    entry: Option<(Box<Envelope>, bool)>,
    /// A fragment that seems to end within a CRI envelope, and waits for the rest of its line. An envelope
    /// has no text of the program, so the end of the file drops the fragment. Text that only resembles the
    /// beginning of a time, such as `42` without a newline, is dropped too.
    #[serde(rename = "partial-envelope", with = "super::base64_text", skip_serializing_if = "Vec::is_empty")]
    partial_envelope: Vec<u8>,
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
    /// The piece before `record`, if that continues a record beyond the limit. It waits so that a mask can
    /// span both.
    #[serde(skip_serializing_if = "Option::is_none")]
    previous: Option<Draft>,
    /// Whether the filter drops the present record. Its beginning decides for all its pieces.
    #[serde(rename = "dropped", skip_serializing_if = "Option::is_none")]
    is_dropped: Option<bool>,
    /// The unmasked parts of the present line that were passed on after a timeout, if there is a filter.
    #[serde(default, with = "super::base64_text", skip_serializing_if = "Vec::is_empty")]
    sent: Vec<u8>,
    /// Whether the file has `line` in another encoding than UTF-8.
    #[serde(default, rename = "transcoded", skip_serializing_if = "std::ops::Not::not")]
    is_transcoded: bool,
    #[serde(skip)]
    grown: Duration,
    /// When the first line of `record` was read.
    #[serde(skip)]
    begun: Duration,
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
    generation: Option<GenerationId>,
    flag: Option<Flag>,
    envelope: Option<Box<Envelope>>,
}

impl From<Record> for Draft {
    fn from(Record { text, offset, generation, flag, envelope }: Record) -> Self {
        Self { text: text.to_vec(), offset, generation, flag, envelope }
    }
}

impl From<Draft> for Record {
    fn from(Draft { text, offset, generation, flag, envelope }: Draft) -> Self {
        Self { text: text.into(), offset, generation, flag, envelope }
    }
}

impl Assembler {
    pub fn push(&mut self, rules: &Rules, now: Duration, fragment: Fragment, out: &mut Records) {
        let Fragment { mut text, mut offset, ends_line, is_transcoded } = fragment;
        if !self.partial_envelope.is_empty() {
            let front = std::mem::take(&mut self.partial_envelope);
            offset = offset.saturating_sub(front.len() as u64);
            text = [&front[..], &text[..]].concat().into();
        }

        let is_deciding = rules.format == Format::Auto && self.is_undecided();
        if is_deciding {
            self.examine(&text, ends_line);
        }
        let format = if rules.format == Format::Auto { self.detected } else { rules.format };

        let may_be_envelope = !ends_line && format == Format::Cri && self.entry.is_none();
        if may_be_envelope && container::is_partial_cri_envelope(&text) {
            self.partial_envelope = text.to_vec();
            return;
        }

        let entry = self.entry.take().or_else(|| {
            let entry = container::parse(format, &text)?;
            text = entry.text;
            Some((Box::new(entry.envelope), entry.is_final))
        });
        if !ends_line {
            self.entry.clone_from(&entry);
        }
        if entry.is_none() && (is_deciding || format == Format::Docker) {
            text = container::mask_damaged_entry(text, &rules.filter);
        }

        let ends_line = ends_line && entry.as_ref().is_none_or(|(_, is_final)| *is_final);
        let envelope = entry.map(|(envelope, _)| envelope);
        let part = Record { text, offset, generation: self.generation, flag: None, envelope };
        if ends_line && self.streams.is_empty() && rules.multiline.is_none() && part.text.len() <= rules.limit
        {
            let is_dropped = rules.filter.drops(&part.text);
            out.add(part, is_dropped, &rules.filter);
            return;
        }

        let stream = part.envelope.as_ref().map(|envelope| envelope.stream);
        let at = self.streams.iter().position(|buffer| buffer.stream == stream).unwrap_or_else(|| {
            self.streams.push(Buffer { stream, ..Buffer::default() });
            self.streams.len() - 1
        });
        self.streams[at].grown = now;
        self.streams[at].is_transcoded = is_transcoded;
        self.streams[at].push(rules, part, ends_line, out);
        self.streams.retain(Buffer::is_in_use);
    }

    /// Whether the next line may still change the format of the present file.
    pub const fn is_undecided(&self) -> bool {
        self.examined_lines < DECIDING_LINES
    }

    /// Whether an earlier release has taken the present file for plain, which its second line may disprove.
    pub fn is_plain_by_first_line(&self) -> bool {
        self.detected == Format::Plain
    }

    /// Takes over the format that `other` has found in the first lines of the present file.
    pub const fn adopt_format(&mut self, other: &Self) {
        self.detected = other.detected;
        self.examined_lines = other.examined_lines;
    }

    /// Looks for an entry in a fragment of a deciding line.
    fn examine(&mut self, text: &Bytes, ends_line: bool) {
        if text.is_empty() || self.entry.is_some() {
            return;
        }

        // A line that comes in parts doesn't count, since it may be an entry although no part of it parses.
        let continues_line = |buffer: &Buffer| buffer.stream.is_none() && buffer.is_within_line();
        if let Some(format) = container::detect(text) {
            self.detected = format;
            self.examined_lines = DECIDING_LINES;
        } else if ends_line && !self.streams.iter().any(continues_line) {
            self.examined_lines += 1;
        }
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
        self.partial_envelope = Vec::new();

        self.examined_lines = 0;
        if self.is_plain_by_first_line() {
            self.detected = Format::Auto;
        }

        let stream = self.entry.take().map(|(envelope, _)| envelope.stream);
        for buffer in &mut self.streams {
            if buffer.stream == stream {
                buffer.split = None;
                buffer.sent = Vec::new();
            }
        }
    }

    /// Lines are missing before the next fragment, so it continues no line and no record.
    pub fn end_before_gap(&mut self, rules: &Rules, out: &mut Records) {
        self.expire(rules, Duration::MAX, out);
        self.entry = None;
        self.partial_envelope = Vec::new();
        self.streams.clear();
    }

    /// Passes on what has waited long enough; everything if `now` is `Duration::MAX`.
    pub fn expire(&mut self, rules: &Rules, now: Duration, out: &mut Records) {
        for buffer in &mut self.streams {
            if now >= buffer.grown.saturating_add(rules.newline_wait.unwrap_or(Duration::MAX)) {
                buffer.flush_line(rules, out);
            }
            let awaits_line =
                buffer.line.is_some() && rules.record_awaits_line(now.saturating_sub(buffer.grown));
            if !awaits_line && now >= buffer.grown.saturating_add(rules.multiline_wait) {
                buffer.flush_record(rules, out);
            }
        }
        self.streams.retain(Buffer::is_in_use);
        self.streams.shrink_to_fit();
    }

    /// Passes on the records that wait for another line.
    pub fn flush_records(&mut self, rules: &Rules, out: &mut Records) {
        self.streams.iter_mut().for_each(|buffer| buffer.flush_record(rules, out));
    }

    pub fn holds_line(&self) -> bool {
        self.streams.iter().any(|buffer| buffer.line.is_some())
    }

    pub fn holds_record(&self) -> bool {
        self.streams.iter().any(|buffer| buffer.record.is_some())
    }

    /// Whether a record that had begun at `begun_by` will be passed on by `deadline`, unless it grows.
    pub fn ends_record_by(&self, rules: &Rules, begun_by: Duration, deadline: Duration) -> bool {
        self.streams.iter().any(|buffer| {
            buffer.record.is_some()
                && buffer.begun <= begun_by
                && buffer.grown.saturating_add(rules.multiline_wait) <= deadline
        })
    }

    /// The length of the unfinished lines, and of the unfinished records that had begun at `begun_by`.
    pub fn held_bytes(&self, begun_by: Duration) -> usize {
        let length = |draft: &Option<Draft>| draft.as_ref().map_or(0, |draft| draft.text.len());
        let mut bytes = 0;
        for buffer in &self.streams {
            bytes += length(&buffer.line);
            if buffer.begun <= begun_by {
                bytes += length(&buffer.previous) + length(&buffer.record);
            }
        }
        bytes
    }
}

impl Buffer {
    const fn is_within_line(&self) -> bool {
        self.line.is_some() || self.split.is_some()
    }

    const fn is_in_use(&self) -> bool {
        self.is_within_line() || self.record.is_some()
    }

    fn push(&mut self, rules: &Rules, part: Record, ends_line: bool, out: &mut Records) {
        // The other policies drop the rest of a line that was too long.
        if self.split != Some(SplitReason::TooLong) || rules.long_lines == LongLines::Split {
            match &mut self.line {
                Some(line) => line.text.extend_from_slice(&part.text),
                None => self.line = Some(Draft { flag: self.split.map(|_| Flag::Piece), ..part.into() }),
            }
            self.enforce_limit(rules, ends_line, out);
        }

        if ends_line {
            match (self.line.take(), self.split.take()) {
                (Some(line), None) => self.add_line(rules, line, out),
                (Some(mut rest), Some(_)) if !rest.text.is_empty() => {
                    self.flush_record(rules, out);
                    self.filter_with_sent(rules, &mut rest.text);
                    self.emit(rules, rest.into(), out);
                }
                _ => {}
            }
            self.sent = Vec::new();
        }
    }

    /// Applies `long_lines` to a line beyond the limit. Unless it `is_complete`, its last bytes wait, since a
    /// pattern may match them together with what follows.
    fn enforce_limit(&mut self, rules: &Rules, is_complete: bool, out: &mut Records) {
        let lookahead = if is_complete { 0 } else { rules.filter.lookahead() };
        let Some(mut line) = self.line.take_if(|line| line.text.len() > rules.limit + lookahead) else {
            return;
        };
        self.flush_record(rules, out);

        if self.split.is_none() {
            self.is_dropped = Some(rules.filter.drops(&line.text));
        }
        self.filter_with_sent(rules, &mut line.text);
        self.sent = Vec::new();
        let known = line.text.len() - lookahead;
        rules.filter.mask_before(&mut line.text, known);

        if self.split != Some(SplitReason::TooLong) {
            out.too_long += 1;
        }
        self.split = Some(SplitReason::TooLong);

        let mut rest = Record::from(line);
        match rules.long_lines {
            LongLines::Skip => {}
            LongLines::Truncate => {
                rest.text.truncate(char_boundary(&rest.text, rules.limit));
                self.emit(rules, Record { flag: Some(Flag::Truncated), ..rest }, out);
            }
            LongLines::Split => {
                rest.flag = Some(Flag::Piece);
                while rest.text.len() > rules.limit + lookahead {
                    let length = char_boundary(&rest.text, rules.limit);
                    self.emit(rules, Record { text: rest.text.split_to(length), ..rest.clone() }, out);
                    rest.offset = rest.offset.saturating_add(self.least_bytes_in_file(length));
                }
                self.line = Some(rest.into());
            }
        }
    }

    /// How far a piece of this length moves the offset. An offset identifies a record, so a piece's must not
    /// reach the next line's. UTF-8 takes at most twice the bytes of another encoding.
    fn least_bytes_in_file(&self, length: usize) -> u64 {
        let bytes = if self.is_transcoded { (length / 2).max(1) } else { length };
        bytes as u64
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

            if rules.filter.has_masks() {
                self.flush_previous(rules, out);
                self.previous = self.record.replace(line);
                return;
            }
        }

        self.flush_record(rules, out);
        if line.flag != Some(Flag::Piece) {
            self.is_dropped = None;
        }
        self.record = Some(line);
        self.begun = self.grown;
        if rules.multiline.is_none() {
            self.flush_record(rules, out);
        }
    }

    fn flush_line(&mut self, rules: &Rules, out: &mut Records) {
        // A match may begin in a piece that the limit splits off now.
        let unmasked = match &self.line {
            Some(line) if !rules.filter.is_empty() => line.text.clone(),
            _ => Vec::new(),
        };

        self.enforce_limit(rules, true, out);
        if let Some(mut line) = self.line.take().filter(|line| !line.text.is_empty()) {
            self.filter_with_sent(rules, &mut line.text);
            self.sent.extend(unmasked);
            self.sent.drain(..self.sent.len().saturating_sub(rules.limit + rules.filter.lookahead()));

            line.flag.get_or_insert(Flag::Unterminated);
            self.split.get_or_insert(SplitReason::TimedOut);
            self.add_line(rules, line, out);
        }
    }

    /// Filters the `rest` of a line together with the parts that a timeout has passed on. A program that
    /// buffers its output can pause anywhere, also within a secret.
    fn filter_with_sent(&mut self, rules: &Rules, rest: &mut [u8]) {
        if self.sent.is_empty() {
            return;
        }

        let mut line = [&self.sent[..], rest].concat();
        // A multi-line record was judged by more than this line.
        if rules.multiline.is_none() {
            self.is_dropped = Some(rules.filter.drops(&line));
        }

        let length = line.len();
        rules.filter.mask_before(&mut line, length);
        rest.copy_from_slice(&line[self.sent.len()..]);
    }

    /// Passes on the waiting piece, and masks the matches that reach from it into the next one.
    fn flush_previous(&mut self, rules: &Rules, out: &mut Records) {
        let Some(mut piece) = self.previous.take() else { return };
        self.is_dropped.get_or_insert_with(|| rules.filter.drops(&piece.text));

        if let Some(next) = &mut self.record {
            let length = piece.text.len();
            let mut both = [&piece.text[..], &next.text[..]].join(&b'\n');
            rules.filter.mask_before(&mut both, length + 1);
            piece.text.copy_from_slice(&both[..length]);
            next.text.copy_from_slice(&both[length + 1..]);
        }
        self.emit(rules, piece.into(), out);
    }

    fn flush_record(&mut self, rules: &Rules, out: &mut Records) {
        self.flush_previous(rules, out);
        if let Some(record) = self.record.take() {
            self.emit(rules, record.into(), out);
        }
    }

    fn emit(&mut self, rules: &Rules, record: Record, out: &mut Records) {
        let is_dropped = *self.is_dropped.get_or_insert_with(|| rules.filter.drops(&record.text));
        out.add(record, is_dropped, &rules.filter);
    }
}

/// The last offset up to `limit` that isn't inside a UTF-8 character. `text` is longer than `limit`.
fn char_boundary(text: &[u8], limit: usize) -> usize {
    (1..=limit).rev().take(4).find(|at| text[*at] & 0xc0 != 0x80).unwrap_or(limit)
}
