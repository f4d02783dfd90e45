//! Reads a log's files in the order in which they were written, and archives those that are finished. Pure.
//!
//! A *log* is a followed path, with the files that rotation has made of it. Each file has a fingerprint,
//! `print`, with checksums of its first bytes (the *head*) and of the last bytes read (the *mark*). The read
//! position is the mark's end, so setting the mark advances it.
//!
//! A chunk counts only if the file still matches both checksums. So a file that was truncated and has grown
//! again is not read on from its old position: the outcome is `Changed`, and the log's files are searched
//! for again. A compressed file is written once, so only its head is checked, once in each run.

use std::io;
use std::time::Duration;

use super::log::{Archived, Cursor, FileState, Generation, Role};
use super::losses::Loss;
use crate::file_identity::{self, Disk, HEAD_LIMIT, Span, trim_zeros};
use crate::input::Input;
use crate::text::{Assembler, Format, Framer, Records};

/// How long a missing file is searched for.
const MISSING_WAIT: Duration = Duration::from_secs(2);
/// How long a missing file is searched for while a copy of it seems to be growing at the path.
const REWRITE_WAIT: Duration = Duration::from_secs(60);
/// This many zero bytes in a row are a hole or preallocated space, and no text.
const ZERO_RUN: usize = 8;
/// A file's format is looked for in at most this many bytes that were read before.
const EXAMINATION_LIMIT: u64 = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    More,
    /// Everything has been read.
    CaughtUp,
    /// Newer files wait for an older one.
    Blocked,
    /// A file isn't where or what it was.
    Changed,
}

/// One turn of one log.
pub struct Turn<'a> {
    pub cursor: &'a mut Cursor,
    pub input: &'a Input,
    pub disk: &'a mut dyn Disk,
    pub now: Duration,
    pub records: Records,
    pub bytes: u64,
}

impl Turn<'_> {
    /// Reads one chunk from the oldest file that has one.
    pub fn read(&mut self, buffer: &mut [u8]) -> io::Result<Outcome> {
        // Lengths are taken newest first, and nothing beyond them is read. So the last lines that a writer
        // adds to an old file are always read before its first lines in the new one.
        for file in self.cursor.files.iter_mut().rev() {
            if file.state == FileState::Rotated && !file.at.is_compressed() {
                // Trying the path first keeps idle rotated files from taking the descriptors of growing ones.
                let named = self.disk.stat(&file.at.path).ok().filter(|at| *at == file.at);
                let Some(at) = named.or_else(|| self.disk.restat(&file.at).ok()) else {
                    return Ok(Outcome::Changed);
                };

                // Only a search can tell late lines from a new file on a reused inode. It clears `at_end`, so
                // a file that keeps growing is still read.
                if file.at_end && at.len > file.at.len && file.print.may_miss_inode_reuse(at.id) {
                    return Ok(Outcome::Changed);
                }
                file.move_to(&at, FileState::Rotated, self.now);
            }
        }

        let count = self.cursor.files.len();
        for index in 0..count {
            let file = &self.cursor.files[index];
            if file.denial.is_some() {
                if !file.is_read() {
                    self.note_gap(index);
                }
                continue;
            }
            if file.state == FileState::Missing {
                if self.delays_newer(file) {
                    return Ok(Outcome::Blocked);
                }
                continue;
            }
            if !self.cursor.files[index].at_end {
                if !self.read_chunk(index, buffer)? {
                    return Ok(Outcome::Changed);
                }
                if !self.cursor.files[index].at_end {
                    return Ok(Outcome::More);
                }
            }

            let file = &self.cursor.files[index];
            // A compressed file can't grow, so its last line is complete. In another rotated file the writer
            // may yet end the line, and newer files wait a while for that to keep the order.
            if file.framer.is_pending() {
                let wait = self.input.rules.newline_wait;
                if file.at.is_compressed() || wait.is_some_and(|wait| self.now >= file.grown + wait) {
                    self.flush_line(index);
                } else if index + 1 < count && self.now < file.moved + wait.unwrap_or_default() + MISSING_WAIT
                {
                    return Ok(Outcome::Blocked);
                }
            }

            if std::mem::take(&mut self.cursor.files[index].precedes_gap) {
                self.cursor.assembler.end_before_gap(&self.input.rules, &mut self.records);
            }
        }

        let delays_records = |file: &Generation| {
            file.awaits_newline() && self.input.rules.record_awaits_line(self.now.saturating_sub(file.grown))
        };
        if !self.cursor.files.iter().any(delays_records) {
            self.cursor.assembler.expire(&self.input.rules, self.now, &mut self.records);
        }
        Ok(Outcome::CaughtUp)
    }

    /// Whether newer files must wait for a missing one. A cleanup deletes finished files all the time, and
    /// each reload would begin the wait anew.
    fn delays_newer(&self, missing: &Generation) -> bool {
        let may_be_rewritten = self
            .cursor
            .live()
            .is_some_and(|live| live.print.position() == 0 && live.print.first == missing.print.first);
        !missing.is_finished || missing.framer.is_pending() || missing.precedes_gap || may_be_rewritten
    }

    /// Returns false if the file no longer matches its fingerprint.
    fn read_chunk(&mut self, index: usize, buffer: &mut [u8]) -> io::Result<bool> {
        let file = &mut self.cursor.files[index];
        if file.print.is_blank() {
            // A search takes the fingerprint first, because the file may have been copied and truncated since
            // it was empty.
            file.at_end = file.at.len == 0 || self.disk.next_data(&file.at, 0)?.is_none();
            return Ok(file.at_end);
        }

        let position = file.print.position();
        let is_compressed = file.at.is_compressed();
        // The mark is read in the same call as the chunk, so no truncation can come between them.
        let overlap = if is_compressed { 0 } else { file.print.mark.len() };
        let start = position - overlap as u64;
        let left = if is_compressed { u64::MAX } else { file.at.len.saturating_sub(start) };
        let length = left.min(buffer.len() as u64) as usize;
        if is_compressed && !file.is_head_checked && !check_head(file, self.input, self.disk)? {
            return Ok(false);
        }

        let count = self.disk.read(&file.at, start, &mut buffer[..length])?;
        let is_intact = is_compressed
            || (file.at.len >= position
                && file.print.mark.begins(&buffer[..count])
                && check_head(file, self.input, self.disk)?);
        if !is_intact {
            return Ok(false);
        }

        // Every byte that is sent passes here, so no way of finding a file can ship a tar file. An earlier
        // release may have saved an unfinished line of it.
        if file.print.is_packed {
            file.framer = Framer::default();
            file.at_end = true;
            return Ok(true);
        }

        let is_plain_by_first_line = self.input.rules.format == Format::Auto
            && self.cursor.reading == file.serial
            && self.cursor.assembler.is_plain_by_first_line();
        if is_plain_by_first_line && count > overlap {
            self.cursor.assembler.adopt_format(&examine_start(file, self.input, self.disk)?);
        }

        file.at_end = count < buffer.len();
        let mut bytes = &buffer[overlap..count];
        // The position stays before a final run of zeros, which a writer that preallocates will overwrite.
        let data = trim_zeros(bytes).len();
        if bytes.len() - data >= ZERO_RUN {
            if data == 0 {
                skip_hole(file, self.disk)?;
                return Ok(true);
            }
            let end = (position + data as u64).next_multiple_of(file.framer.width());
            bytes = &bytes[..(end - position) as usize];
        }

        if is_compressed && file.at_end {
            self.disk.close(file.at.id);
        }
        if !bytes.is_empty() {
            file.print.mark = Span::before(position + bytes.len() as u64, &buffer[..overlap + bytes.len()]);
            file.grown = self.now;
            self.bytes += bytes.len() as u64;
            self.switch_to(index);
            let Cursor { files, assembler, .. } = self.cursor;
            files[index].framer.push(position, bytes, |fragment| {
                assembler.push(&self.input.rules, self.now, fragment, &mut self.records);
            });
        }
        Ok(true)
    }

    fn switch_to(&mut self, index: usize) {
        let Generation { serial, print, .. } = self.cursor.files[index];
        self.cursor.assembler.generation = print.generation;
        if self.cursor.reading != serial {
            self.cursor.reading = serial;
            self.cursor.assembler.next_file(&self.input.rules, &mut self.records);
        }
    }

    /// Sends a file's last line without its newline.
    fn flush_line(&mut self, index: usize) {
        let file = &mut self.cursor.files[index];
        let grown = file.grown;
        if let Some(fragment) = file.framer.flush(file.print.position()) {
            self.switch_to(index);
            self.cursor.assembler.push(&self.input.rules, grown, fragment, &mut self.records);
            self.cursor.assembler.flush_line(&self.input.rules, &mut self.records);
        }
    }

    /// Lines of this file are lost or come late. A runtime's partial line or a multi-line record that is open
    /// at the gap must end there, or it would be joined with the first line after the gap.
    fn note_gap(&mut self, index: usize) {
        let Cursor { files, assembler, reading, .. } = self.cursor;
        let (earlier, later) = files.split_at_mut(index);
        let has_passed_gap = later[1..].iter().any(|file| file.serial == *reading);
        if has_passed_gap {
            return;
        }

        let mut readable = earlier.iter_mut().filter(|file| file.denial.is_none());
        match readable.rfind(|file| !file.is_read() || file.framer.is_pending()) {
            Some(unread) => unread.precedes_gap = true,
            None => assembler.end_before_gap(&self.input.rules, &mut self.records),
        }
    }

    /// Removes a file that is finished or can't be found. Returns its archive entry, and its loss if lines
    /// may be missing. Without `rotated_wait`, only a missing file is removed.
    pub fn take_finished(
        &mut self,
        rotated_wait: Option<Duration>,
        archive: &[Archived],
    ) -> Option<(Archived, Option<Loss>)> {
        let mut files = self.cursor.files.iter();
        let index = files.position(|file| match file.state {
            FileState::Live => false,
            // Its archive entry keeps the position, so lines that come later still are read from there.
            FileState::Rotated => {
                let is_quiet = rotated_wait.is_some_and(|wait| self.now >= file.moved.max(file.grown) + wait);
                file.at_end
                    && is_quiet
                    && (!file.framer.is_pending() || self.input.rules.newline_wait.is_none())
            }
            FileState::Missing if file.is_superseded => true,
            FileState::Missing if file.denial.is_some() => false,
            FileState::Missing => {
                // A shorter, growing file with this head may be a copy that has yet to reach the position.
                let is_rewritten = self.cursor.live().is_some_and(|live| {
                    live.print.head == file.print.head
                        && live.at.len < file.print.position()
                        && self.now < live.grown + MISSING_WAIT
                });
                self.now >= file.moved + if is_rewritten { REWRITE_WAIT } else { MISSING_WAIT }
            }
        })?;

        self.flush_line(index);
        let file = &self.cursor.files[index];
        let loss = Loss::of_generation(file);
        if !file.is_read() || file.precedes_gap {
            self.note_gap(index);
        }

        let was_compressed = self.cursor.files[index].has_compressed_copy(archive);
        let Generation { at, print, state, .. } = self.cursor.files.remove(index);
        if self.cursor.files.is_empty() && self.input.rules.newline_wait.is_none() {
            self.cursor.assembler.expire(&self.input.rules, Duration::MAX, &mut self.records);
        }

        // Compression deletes a file, which frees its inode. Until a search has seen the copy, the entry must
        // not be absent: the copy of a short file would be taken for a new generation.
        let absent = state == FileState::Missing || (was_compressed && !at.is_compressed());
        Some((Archived { absent, ..Archived::new(at, print, Role::Read) }, loss))
    }
}

/// Checks the file's first bytes, extends the fingerprint over new ones, and takes the encoding from them.
fn check_head(file: &mut Generation, input: &Input, disk: &mut dyn Disk) -> io::Result<bool> {
    let start = file.print.head.start();
    let head = file_identity::read(disk, &file.at, start, HEAD_LIMIT)?;
    let is_intact = file.print.head.begins(&head);
    if is_intact {
        // Bytes past the known length may follow a truncation that a banner hides. With them, the fingerprint
        // would no longer match the copy that has the unread lines.
        let end = if file.at.is_compressed() { u64::MAX } else { file.at.len.max(file.print.head.end()) };
        let known = (end - start).min(head.len() as u64) as usize;
        file.print.set_head(start, &head[..known]);
        file.framer.prepare(input.encoding, &head);
        file.is_head_checked = true;
    }
    Ok(is_intact)
}

/// Reads a file's first lines again, at most up to its position. Returns an assembler that has seen them.
fn examine_start(file: &Generation, input: &Input, disk: &mut dyn Disk) -> io::Result<Assembler> {
    let start = file.print.head.start();
    let end = file.print.position().min(start + EXAMINATION_LIMIT);
    let mut framer = Framer::default();
    let mut assembler = Assembler::default();

    for position in (start..end).step_by(HEAD_LIMIT) {
        let bytes = file_identity::read(disk, &file.at, position, HEAD_LIMIT.min((end - position) as usize))?;
        if position == start {
            framer.prepare(input.encoding, &bytes);
        }

        let mut sent_before = Records::default();
        framer.push(position, &bytes, |fragment| {
            assembler.push(&input.rules, Duration::ZERO, fragment, &mut sent_before);
        });
        if !assembler.is_undecided() {
            break;
        }
    }
    Ok(assembler)
}

/// Moves the position to the data after a run of zeros. It stays before zeros at the end, which may yet be
/// overwritten.
fn skip_hole(file: &mut Generation, disk: &mut dyn Disk) -> io::Result<()> {
    let position = file.print.position();
    // The second search sees what a writer has filled in since the first.
    let data = match disk.next_data(&file.at, position)? {
        Some(_) => disk.next_data(&file.at, position)?,
        None => None,
    };
    let data = data.filter(|data| file.at.is_compressed() || *data < file.at.len);
    file.at_end = data.is_none();
    if let Some(end) = data.map(|data| data - data % file.framer.width()).filter(|end| *end > position) {
        file.print.mark = Span::before(end, &[0]);
    }
    Ok(())
}
