//! The state of one log: the files that are being read under one path, and those that need no reading. Pure.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::names::{Family, Scheme};
use crate::file_identity::{FileId, FileStat, Fingerprint, GenerationId, Span, name_before_compression};
use crate::input::Input;
use crate::text::{Assembler, Framer};

/// An inode number that no file has.
const NO_INODE: u64 = u64::MAX;
/// Archive entries that are kept although their files weren't found, in case they come back.
pub const ABSENT_LIMIT: usize = 8;

/// A followed path and the files that have been at it.
#[derive(Clone, Debug)]
pub struct Log {
    /// The path that its records carry.
    pub path: Arc<str>,
    /// The family of that path.
    pub family: Family,
    /// The input that found it; `None` for a saved log that no input selects any more.
    pub input: Option<Arc<Input>>,
    pub cursor: Cursor,
    pub archive: Vec<Archived>,
    /// The generations that an earlier run has found shortened since its last saved cursor, until the first
    /// census.
    pub shortened: Vec<GenerationId>,
    /// It comes from the saved state, and has had no search yet.
    pub is_restored: bool,
    /// This run's first scan has started it, so it may have begun while no agent ran.
    pub is_from_first_scan: bool,
    /// Its files must be located again before anything is read.
    pub is_stale: bool,
    /// It is in the queue of logs that have more to read, or waits for its paused topic.
    pub is_queued: bool,
    /// The last attempt to read it failed.
    pub has_failed: bool,
}

/// The part of a log's state that changes as it is read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Cursor {
    /// Oldest first. Only the last can be live.
    pub(super) files: Vec<Generation>,
    pub(super) assembler: Assembler,
    /// The highest serial number given to a file.
    pub(super) serial: u32,
    /// The serial number of the file that was read last.
    pub(super) reading: u32,
    /// The last id given to a generation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) last_id: Option<GenerationId>,
    /// Where the path leads, if it is a symbolic link.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) target: Option<Arc<str>>,
    /// How the last rotated file was named.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) scheme: Option<Scheme>,
    /// Set until the archive has been listed: rotated files last written before this time aren't read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) cutoff: Option<u64>,
    /// The time of day, in seconds, since which none of its files exists.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) gone_since: Option<u64>,
    /// Its contents were skipped for their age, and it hasn't grown since.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) too_old: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FileState {
    /// At the log's path.
    Live,
    /// Under another name, or deleted and still open.
    Rotated,
    /// Not found. Newer files wait while it is searched for, unless it is finished or has a [`Denial`].
    Missing,
}

/// A missing generation's file seems to be there, but can't be opened or read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Denial {
    /// The file has not been readable since an unclean stop, so a power cut may have shortened it.
    pub follows_crash: bool,
}

/// The content of a log's path between two rotations.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Generation {
    pub serial: u32,
    pub at: FileStat,
    pub print: Fingerprint,
    #[serde(rename = "place")]
    pub state: FileState,
    pub framer: Framer,
    /// A file that followed it was lost.
    #[serde(default, rename = "precedes-gap", skip_serializing_if = "std::ops::Not::not")]
    pub precedes_gap: bool,
    /// The agent has seen its end after it was rotated, deleted or succeeded, and it hasn't changed since.
    #[serde(default, rename = "finished", skip_serializing_if = "std::ops::Not::not")]
    pub is_finished: bool,
    /// Set only while the generation is missing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub denial: Option<Denial>,
    /// Its file was emptied for it without a copy, as in a ring of names. This was the file's time when the
    /// agent saw that.
    #[serde(default, rename = "reused-at", skip_serializing_if = "Option::is_none")]
    pub reused_at: Option<u64>,
    /// When its `state` last changed.
    #[serde(skip)]
    pub moved: Duration,
    /// When it last grew.
    #[serde(skip)]
    pub grown: Duration,
    /// This run has read it to the end that `at` shows.
    #[serde(skip)]
    pub at_end: bool,
    /// This run has looked at its first bytes, which show its encoding and whether it is packed.
    #[serde(skip)]
    pub is_head_checked: bool,
    /// It is missing because a power cut has shortened its file, which a newer generation reads again.
    #[serde(skip)]
    pub is_superseded: bool,
}

/// A file beside the log that needs no reading. A rotated file that isn't among these is new, whatever the
/// clock says.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Archived {
    pub(super) at: FileStat,
    /// The fingerprint at the file's end, or at its start for a compressed file that was never read.
    pub(super) print: Fingerprint,
    pub(super) role: Role,
    /// The last search didn't find it.
    pub(super) absent: bool,
    /// It does need reading, and can't be read yet. Releases up to 0.7.0 see only its role, which is
    /// `Foreign`.
    #[serde(default, rename = "awaited", skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_awaited: bool,
}

impl Archived {
    pub(super) const fn new(at: FileStat, print: Fingerprint, role: Role) -> Self {
        Self { at, print, role, absent: false, is_awaited: false }
    }

    pub(super) fn awaited(at: FileStat) -> Self {
        Self { is_awaited: true, ..Self::new(at, Fingerprint::default(), Role::Foreign) }
    }
}

/// Why a file needs no reading.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// It was read. If it grows, reading goes on.
    Read,
    /// It is a copy of the generation with this serial number.
    CopyOf(u32),
    /// It was there before the log was followed, or it belongs to another log.
    Foreign,
}

/// A generation as it was when it got its id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sighting {
    pub(super) id: GenerationId,
    pub(super) file: FileId,
    /// The first line.
    pub(super) first: Span,
    /// The first bytes.
    pub(super) head: Span,
    /// Set instead of those bytes if the file couldn't be read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) awaited: Option<FileStat>,
}

impl Sighting {
    pub(super) const fn new(id: GenerationId, file: &Generation) -> Self {
        Self { id, file: file.at.id, first: file.print.first, head: file.print.head, awaited: None }
    }
}

/// The file in which a generation was before a reload.
#[derive(Clone, Debug)]
pub struct Inherited {
    pub(super) id: GenerationId,
    pub at: FileStat,
}

/// A log as an earlier run saved it.
#[derive(Clone, Debug, Default)]
pub struct Saved {
    pub cursor: Cursor,
    /// The files that need no reading.
    pub archive: Vec<Archived>,
    /// The generations that are newer than the cursor, oldest first.
    pub sightings: Vec<Sighting>,
}

impl Saved {
    /// Adds a file from the positions of the first release, which kept no list of rotated files. Call it
    /// oldest first.
    pub fn import(&mut self, at: FileStat, print: Fingerprint, is_done: bool) {
        if self.cursor.files.is_empty() {
            self.cursor.cutoff = Some(at.mtime);
        }
        if is_done {
            self.archive.push(Archived::new(at, print, Role::Read));
        } else {
            self.cursor.add(at, print, FileState::Rotated, Duration::ZERO);
        }
    }
}

impl Cursor {
    /// Frees the spare capacity that deserializing leaves, which adds up over many logs.
    pub fn shrink(self) -> Self {
        Self { files: self.files.clone(), ..self }
    }

    /// The file at the log's path.
    pub(super) fn live(&self) -> Option<&Generation> {
        self.files.last().filter(|file| file.state == FileState::Live)
    }

    /// Adds a file after all rotated ones.
    pub(super) fn add(
        &mut self,
        at: FileStat,
        print: Fingerprint,
        state: FileState,
        now: Duration,
    ) -> &mut Generation {
        self.serial = self.serial.wrapping_add(1);
        let serial = self.serial;
        let framer = Framer::default();
        let index = self.files.len() - usize::from(self.live().is_some());
        self.files.reserve_exact(1);
        self.files.insert(
            index,
            Generation {
                serial,
                at,
                print,
                state,
                framer,
                precedes_gap: false,
                is_finished: false,
                denial: None,
                reused_at: None,
                moved: now,
                grown: now,
                at_end: false,
                is_head_checked: false,
                is_superseded: false,
            },
        );
        &mut self.files[index]
    }
}

impl Generation {
    /// Records that the file at the path no longer holds this generation, and so isn't identified with it any
    /// more.
    pub const fn truncate(&mut self, now: Duration) {
        self.at.id = FileId { ino: NO_INODE, ..self.at.id };
        self.state = FileState::Missing;
        self.moved = now;
    }

    /// Whether it is missing because of a truncation.
    pub const fn is_truncated(&self) -> bool {
        self.at.id.ino == NO_INODE
    }

    /// Whether this run or an earlier one has read the file to its end, and the file hasn't changed since.
    pub const fn is_read(&self) -> bool {
        self.at_end || self.is_finished
    }

    /// Whether more of the file may be read now, or once a search has found it.
    pub const fn is_due(&self) -> bool {
        !self.at_end && self.denial.is_none()
    }

    /// Whether the verdict on this generation covers every line of `file`. A generation that was read is no
    /// loss, so it can't stand for a file that has grown since.
    pub fn stands_for(&self, file: &FileStat) -> bool {
        let hides_lines = self.is_read() && file.len > self.at.len;
        self.at.id == file.id && !self.print.is_blank() && !hides_lines
    }

    pub fn was_denied_since_crash(&self) -> bool {
        self.denial.is_some_and(|denial| denial.follows_crash)
    }

    /// Whether the file's last line waits for an end. The unfinished line of a denied file is kept until that
    /// file is read on.
    pub fn awaits_newline(&self) -> bool {
        self.framer.is_pending() && self.denial.is_none()
    }

    /// Its copies in a log's archive.
    pub fn copies<'a>(&self, archive: &'a [Archived]) -> impl Iterator<Item = &'a FileStat> {
        archive.iter().filter(|old| old.role == Role::CopyOf(self.serial)).map(|old| &old.at)
    }

    /// Whether a log's archive has a compressed copy of it. Compression deletes a file, and frees its inode.
    pub fn has_compressed_copy(&self, archive: &[Archived]) -> bool {
        self.copies(archive).any(FileStat::is_compressed)
    }

    pub fn move_to(&mut self, at: &FileStat, state: FileState, now: Duration) {
        let is_unchanged = self.at.id == at.id && self.at.len == at.len && self.at.mtime == at.mtime;
        self.at_end &= is_unchanged;
        self.is_finished &= is_unchanged;
        self.at.clone_from(at);
        if self.state != state {
            self.state = state;
            self.moved = now;
            self.denial = None;
        }
    }
}

impl Log {
    /// A log whose files are yet to be located.
    pub fn new(path: Arc<str>, input: Option<Arc<Input>>, saved: Saved) -> Self {
        let Saved { mut cursor, archive, sightings } = saved;

        // A compressed file can't grow, and finding its end again would mean decompressing it.
        for file in &mut cursor.files {
            file.at_end |= file.is_finished && file.at.is_compressed();
        }

        let mut log = Self {
            family: Family::of(&path),
            path,
            input,
            cursor,
            archive,
            shortened: Vec::new(),
            is_restored: false,
            is_from_first_scan: false,
            is_stale: true,
            is_queued: false,
            has_failed: false,
        };
        for sighting in sightings {
            log.restore(sighting);
        }
        log
    }

    /// Brings the state up to date with a sighting that is newer than the cursor. The file is then an unread
    /// generation or an awaited file like any other.
    pub fn restore(&mut self, sighting: Sighting) {
        let Sighting { id, file: file_id, first, head, awaited } = sighting;
        if let Some(at) = awaited {
            if self.archive.iter().all(|old| old.at.id != at.id) {
                self.archive.push(Archived::awaited(at));
            }
            return;
        }

        // New ids follow those of the earlier run, or they could repeat one.
        self.cursor.last_id = Some(id);
        if self.has_id(id) {
            self.shortened.push(id);
            return;
        }

        // Releases before 0.6.0 saved positions without ids. Such a generation keeps its position.
        let is_sighted = |file: &&mut Generation| {
            let lacks_id = file.print.generation.is_none() && !file.print.is_blank() && !file.print.is_packed;
            lacks_id && (file.at.id == file_id || file.print.first == first)
        };
        if let Some(file) = self.cursor.files.iter_mut().find(is_sighted) {
            file.print.generation = Some(id);
            return;
        }

        // The file's time is unknown. An early one hides no file that was rotated out of sight.
        let mtime = self.last_written().unwrap_or(0);
        let at = FileStat { path: Arc::clone(&self.path), id: file_id, len: 0, mtime };
        let print = Fingerprint { first, head, generation: Some(id), ..Fingerprint::default() };

        // A rotated file that has become readable is older than the live one.
        let awaited = self.archive.extract_if(.., |old| old.is_awaited && old.at.id == file_id).last();
        if let Some(rotated) = awaited.filter(|old| old.at.path != self.path) {
            self.cursor.add(FileStat { mtime, ..rotated.at }, print, FileState::Rotated, Duration::ZERO);
            return;
        }

        // An empty rotated file keeps its place. The file at the path may have been copied since.
        let files = &mut self.cursor.files;
        let blank = files.iter().position(|file| file.at.id == file_id && file.print.is_blank());
        if let Some(index) = blank.filter(|index| files[*index].at.path != self.path) {
            files[index].print = print;
            return;
        }

        let blank = blank.map(|index| files.remove(index));
        for older in files.iter_mut() {
            if older.at.id == file_id {
                older.truncate(Duration::ZERO);
            } else if older.state == FileState::Live {
                older.state = FileState::Rotated;
            }
        }
        match blank {
            Some(blank) => {
                files.push(Generation { print, state: FileState::Live, is_finished: false, ..blank })
            }
            None => _ = self.cursor.add(at, print, FileState::Live, Duration::ZERO),
        }
    }

    /// The files that this log reads or has read, newest first.
    pub fn owned(&self) -> impl Iterator<Item = (&FileStat, &Fingerprint)> {
        let read = self.archive.iter().filter(|old| old.role == Role::Read).map(|old| (&old.at, &old.print));
        read.chain(self.cursor.files.iter().map(|file| (&file.at, &file.print))).rev()
    }

    /// When the newest of those files was last written.
    pub fn last_written(&self) -> Option<u64> {
        self.owned().map(|(at, _)| at.mtime).max()
    }

    /// Whether nothing shows that its path is a log's: it has had no file, or has begun each in an excluded
    /// archive. Release 0.8.0 saved such a log for an excluded dump.
    pub fn is_guess(&self) -> bool {
        let mut awaited = self.archive.iter().filter(|old| old.is_awaited);
        if !self.owned().all(|(file, _)| file.is_compressed() && self.excludes(file))
            || !awaited.all(|old| self.excludes(&old.at))
        {
            return false;
        }

        // An id is derived from the previous id and the file in which its generation was first seen. A full
        // archive has forgotten the id before its oldest one.
        let is_begun_there = |file: &FileStat, print: &Fingerprint| {
            let mut previous = self.owned().map(|(_, other)| other.generation).chain([None]);
            previous.any(|id| print.generation == Some(GenerationId::new(id, &self.path, file, print.first)))
        };
        let count = self.owned().count();
        let begun_there = self.owned().filter(|(file, print)| is_begun_there(file, print)).count();

        // The serial number also counts a file that was seen empty at the path, and has left no other trace.
        let ever_begun = self.cursor.serial as usize;
        let is_full = self.archive.iter().filter(|old| old.absent).count() >= ABSENT_LIMIT;
        if is_full && ever_begun > count { begun_there + 1 >= count } else { begun_there >= ever_begun }
    }

    /// Whether its input excludes the name of a file, with or without its compression.
    pub fn excludes(&self, file: &FileStat) -> bool {
        let mut paths = std::iter::once(&*file.path).chain(name_before_compression(&file.path));
        self.input.as_ref().is_some_and(|input| paths.any(|path| input.selector.excludes(path)))
    }

    /// The rotated files that aren't read to their end, oldest first.
    pub fn unread_rotated(&self) -> impl Iterator<Item = &Generation> {
        self.cursor.files.iter().filter(|file| file.state == FileState::Rotated && !file.is_read())
    }

    /// Whether it is reading a file.
    pub fn reads(&self, id: FileId) -> bool {
        self.cursor.files.iter().any(|file| file.state != FileState::Missing && file.at.id.is(id))
    }

    /// Whether it is reading a file, or is missing it.
    pub fn has_generation(&self, id: FileId) -> bool {
        self.cursor.files.iter().any(|file| file.at.id == id)
    }

    /// Whether it will read a file once that can be read.
    pub fn awaits(&self, id: FileId) -> bool {
        self.archive.iter().any(|old| old.is_awaited && old.at.id.is(id))
    }

    /// Whether it has read a file as it is now, or knows it to be a copy.
    pub fn has_archived(&self, file: &FileStat) -> bool {
        let mut own = self.archive.iter().filter(|old| old.role != Role::Foreign);
        own.any(|old| old.at.id.is(file.id) && old.at.len == file.len && old.at.mtime == file.mtime)
    }

    /// Whether it reads a file, awaits it, or has archived it.
    pub fn accounts_for(&self, file: &FileStat) -> bool {
        self.reads(file.id) || self.awaits(file.id) || self.has_archived(file)
    }

    /// Whether a file that it reads or has read has this id.
    pub fn has_id(&self, id: GenerationId) -> bool {
        self.owned().any(|(_, print)| print.generation == Some(id))
    }

    /// Whether a generation's file has to be searched for.
    pub fn misses_file(&self) -> bool {
        self.cursor.files.iter().any(|file| file.state == FileState::Missing && file.denial.is_none())
    }

    /// Whether a line waits for its end.
    pub fn holds_line(&self) -> bool {
        self.cursor.assembler.holds_line() || self.cursor.files.iter().any(Generation::awaits_newline)
    }

    /// Whether a line waits for its end, and will be sent without it after a time.
    pub fn awaits_newline(&self) -> bool {
        self.input.as_ref().is_some_and(|input| input.rules.newline_wait.is_some()) && self.holds_line()
    }

    /// Whether a file is yet to be located.
    pub fn is_searching(&self) -> bool {
        self.is_stale || self.misses_file()
    }

    /// Whether something will happen to it even if its path doesn't change.
    pub fn needs_polling(&self) -> bool {
        self.is_stale
            || self.awaits_newline()
            || self.cursor.assembler.holds_record()
            || self.cursor.files.iter().any(|file| file.state != FileState::Live && file.denial.is_none())
    }
}
