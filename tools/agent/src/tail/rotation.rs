//! Works out what has happened to a log's files, by matching what is known against what a survey found: first
//! by identity, then by contents. The files that match nothing go to the census. Pure.
//!
//! A *generation* is what the log's path held between two rotations. Its *fingerprint* is its read position,
//! with the file's first bytes and the bytes before that position. A *sibling* is a file whose name may be a
//! rotated one of the log, and the *archive* lists the siblings that need no reading.
//!
//! A search changes no file. It could skip lines by giving a position to the wrong file, and repeat lines by
//! taking a copy for a new generation. These rules guard against both:
//!
//! - A position follows contents. An inode alone proves nothing, since files are truncated and inodes reused,
//!   so a generation's fingerprint must match too. An unchanged compressed file is spared that check, and a
//!   copy that ends before the position is known by its first bytes.
//! - A sibling goes to the census only after it has matched neither the archive nor a generation.
//! - A generation with data that isn't found stays as `Missing`. Newer files wait until it is found, or until
//!   `Turn::take_finished` gives it up, which reports a loss unless it was read to its known end. The module
//!   `denied` exempts a generation whose file may not be opened.
//! - Files may move during a search. So `Tail::locate` runs it on a copy of the log's state, and keeps the
//!   result only if a second survey agrees with the first.
//!
//! Equal bytes count as proof only if a fingerprint is *distinctive*: long enough not to be a banner with
//! which every file begins. For a shorter one, names, lengths and times decide, and they can mislead.

mod archive;
mod awaited;
mod distant;
mod verdicts;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use self::verdicts::{Found, Listed};
use super::census::Loss;
use super::log::{Archived, FileState, Generation, Log, Role};
use super::names::{RotatedName, Stamp};
use super::survey::{Sibling, Survey, sort_oldest_first};
use crate::file_identity::{Disk, FileStat, Fingerprint, HEAD_LIMIT, Span};
use crate::input::Input;

/// Archive entries that are kept although their files weren't found, in case they come back.
const ABSENT_LIMIT: usize = 8;

/// A sibling that its identity doesn't explain.
pub struct Candidate {
    sibling: Sibling,
    /// The fingerprint at the sibling's end.
    whole: Fingerprint,
    /// The generation that an earlier search found it to be a copy of.
    copy_of: Option<u32>,
}

#[derive(Default)]
pub struct Findings {
    pub truncated: bool,
    /// The path holds the same file as before, truncated or not.
    is_same_file: bool,
    /// The serial numbers of the generations that were known before the search, oldest first.
    known: Vec<u32>,
    /// A power cut has shortened one of its files.
    pub shortened: bool,
    /// The siblings that the log needs and can't read.
    pub unreadable: Vec<(FileStat, io::Error)>,
    /// The awaited files that have gone.
    pub vanished: Vec<FileStat>,
    pub losses: Vec<Loss>,
}

/// One search for the files of a log.
pub struct Search<'a> {
    /// A copy of `before`, which the search changes.
    pub log: &'a mut Log,
    pub before: &'a Log,
    /// All logs, and their index by inode numbers.
    pub logs: &'a BTreeMap<Arc<str>, Box<Log>>,
    pub inodes: &'a BTreeSet<(u64, Arc<str>)>,
    pub inputs: &'a [Arc<Input>],
    pub disk: &'a mut dyn Disk,
    pub now: Duration,
    /// A file that wasn't written for this long before its truncation counts as idle.
    pub idle_after: Duration,
    /// The time of day at which a stall has just ended.
    pub stall_end: Option<Duration>,
    /// This is the log's first search after an unclean stop.
    pub follows_crash: bool,
    /// The file at the log's path, with its fingerprint at its end.
    pub live: Option<&'a (FileStat, Fingerprint)>,
    /// The file at the log's path, if it can't be read.
    pub denied: Option<&'a FileStat>,
    pub findings: Findings,
}

impl Search<'_> {
    /// Brings the log's files and archive up to date. After an error the log is incomplete, and the caller
    /// must discard it.
    pub fn run(mut self, survey: &mut Survey) -> io::Result<Findings> {
        self.findings.is_same_file = self.log.cursor.live().is_some_and(|file| self.is_at_path(&file.at));
        self.findings.known = self.log.cursor.files.iter().map(|file| file.serial).collect();
        self.locate_by_identity(survey)?;

        // The siblings that neither a generation nor the archive explains become candidates.
        let all = &survey.siblings;
        let mut siblings = all.clone();
        siblings.retain(|sibling| {
            sibling.at.len > 0 && !self.is_at_path(&sibling.at) && !self.log.reads(sibling.at.id)
        });
        self.find_awaited(&mut siblings);
        let mut vanished = self.match_archive(&mut siblings);
        let mut listing = Vec::new();
        let mut candidates = self.examine(siblings, &mut vanished, &mut listing);
        self.sort(&mut candidates, all);
        let has_rotated = candidates.iter().any(|candidate| self.has_rotated_name(&candidate.sibling));

        // Missing generations choose first, or their copies would be queued and read from the start.
        self.set_copies_aside(&mut candidates);
        self.locate_by_contents(&mut candidates);
        if self.detect_hidden_truncation(&candidates) {
            self.locate_by_contents(&mut candidates);
        }
        self.adopt_live(&mut vanished, has_rotated);

        // The remaining candidates go oldest first, which is the order in which queued ones are read.
        self.log.cursor.scheme =
            self.rotated_names(all, |_| true).last().map(|name| name.scheme).or(self.log.cursor.scheme);
        self.sort(&mut candidates, all);
        let older = self.older_counter(all);
        for candidate in candidates {
            if !self.archive_if_copy(&candidate) {
                listing.push(Listed::of_sibling(&candidate.sibling.clone(), Found::Examined(candidate)));
            }
        }

        let state = self.list_distant(survey, &vanished, &mut listing);
        self.take_census(listing, state, survey)?;
        self.order_queued(&survey.siblings, older);
        self.extend_live_head();

        // If nothing at all is there, the volume may only be unmounted.
        if self.live.is_some() || !survey.siblings.is_empty() {
            vanished.drain(..vanished.len().saturating_sub(ABSENT_LIMIT));
            self.log.cursor.cutoff = None;
        }
        self.log.archive.splice(..0, vanished.into_iter().map(|old| Archived { absent: true, ..old }));
        Ok(self.findings)
    }

    /// Extends the live generation's fingerprint over the first bytes that this search saw. A banner alone
    /// would still match after a truncation before the next read, and the lines in the copy would be skipped.
    fn extend_live_head(&mut self) {
        if let Some((_, whole)) = self.live
            && let Some(file) = self.log.cursor.files.last_mut()
            && file.state == FileState::Live
            && whole.head.start() == file.print.head.start()
            && whole.head.len() > file.print.head.len()
        {
            file.print = Fingerprint { mark: file.print.mark, generation: file.print.generation, ..*whole };
        }
    }

    fn is_at_path(&self, file: &FileStat) -> bool {
        self.live.is_some_and(|(live, _)| live.id.is(file.id))
    }

    /// Finds each generation at the path, under another name, or behind its open descriptor.
    fn locate_by_identity(&mut self, survey: &Survey) -> io::Result<()> {
        let mut files = std::mem::take(&mut self.log.cursor.files);
        let mut has_live = false;
        for file in files.iter_mut().rev() {
            // Without a birth time, the inode of an unread file that has left the path may be another file's
            // by now.
            let may_be_reused =
                file.at.id.birth == 0 && file.state != FileState::Live && file.print.position() == 0;
            let found = match self.live.filter(|(live, _)| live.id.is(file.at.id)) {
                Some(_) if may_be_reused => None,
                Some((live, _)) if !has_live && file.print.is_in(live, self.disk)? => {
                    has_live = true;
                    Some((live.clone(), FileState::Live))
                }
                // The inode is still at the path, but no longer holds this generation.
                Some((live, _)) => {
                    // A busy file may have got further lines between the last read and the truncation.
                    let quiet_for = Duration::from_nanos(live.mtime.saturating_sub(file.at.mtime));
                    if quiet_for < self.idle_after {
                        file.at_end = false;
                    }
                    file.truncate(self.now);
                    self.findings.truncated = true;
                    None
                }
                None if file.is_truncated() => None,
                None => self.find_renamed(file, survey).map(|at| (at, FileState::Rotated)),
            };
            let (at, state) = found.unwrap_or_else(|| (file.at.clone(), FileState::Missing));
            file.move_to(&at, state, self.now);
            if file.print.is_blank() && state != FileState::Live {
                self.settle_blank(file);
            }
        }

        // If a file that was empty has gone, whatever it held later is found as an unseen generation.
        files.retain(|file| file.state != FileState::Missing || !file.print.is_blank());
        files.sort_by_key(|file| file.state == FileState::Live);
        self.log.cursor.files = files;
        Ok(())
    }

    /// The file that has a generation's identity and contents, away from the log's path.
    fn find_renamed(&mut self, file: &Generation, survey: &Survey) -> Option<FileStat> {
        let Survey { siblings, locations, .. } = survey;
        let id = file.at.id;
        let named = siblings.iter().find(|sibling| sibling.at.id.is(id)).map(|sibling| sibling.at.clone());
        // Without a birth time the inode may have been reused, which a short fingerprint can't show. The
        // order of names can. The inode may have been freed if the file was rotated unseen or compressed.
        let is_ambiguous = file.print.may_miss_inode_reuse(id)
            && siblings.iter().any(|sibling| {
                sibling.at.id == id && sibling.at.len > file.at.len && self.has_rotated_name(sibling)
            });
        if is_ambiguous {
            let may_be_freed = file.state == FileState::Live
                || file.has_compressed_copy(&self.log.archive)
                || self.has_copy_among(&file.at, &file.print, &self.newly_compressed(siblings));
            if may_be_freed {
                return None;
            }
        }

        let at = named
            .or_else(|| self.disk.stat(&file.at.path).ok().filter(|at| at.id.is(id)))
            .or_else(|| locations.iter().find_map(|(directory, _)| self.disk.find(directory, id)))
            .or_else(|| self.disk.restat(&file.at).ok())?;
        if at.is_compressed() != file.at.is_compressed() {
            return None;
        }
        let is_unchanged = at.is_compressed() && at.len == file.at.len && at.mtime == file.at.mtime;
        (is_unchanged || file.print.matches(&at, self.disk)).then_some(at)
    }

    /// Takes out the copies of rotated generations, so that a newer one with the same banner isn't located in
    /// them.
    fn set_copies_aside(&mut self, candidates: &mut Vec<Candidate>) {
        for candidate in std::mem::take(candidates) {
            let original = self.original_of(&candidate);
            let files = &self.log.cursor.files;
            let is_sought = files.iter().any(|file| {
                file.state == FileState::Missing
                    && file.at.len == candidate.whole.position()
                    && file.print.head == candidate.whole.head
            });
            let is_of_rotated = original.is_some_and(|index| files[index].state == FileState::Rotated);
            if is_sought || !is_of_rotated || !self.archive_if_copy(&candidate) {
                candidates.push(candidate);
            }
        }
    }

    /// A file of which only a banner was read looks intact after a truncation. Its copy shows otherwise.
    fn detect_hidden_truncation(&mut self, candidates: &[Candidate]) -> bool {
        let is_short = |file: &&Generation| !file.print.is_blank() && !file.print.is_distinctive();
        let Some(file) = self.log.cursor.live().filter(is_short).cloned() else { return false };
        let is_truncated = candidates.iter().any(|Candidate { sibling, whole, .. }| {
            self.has_rotated_name(sibling)
                && file.print.matches(&sibling.at, self.disk)
                && !whole.matches(&file.at, self.disk)
        });
        if is_truncated && let Some(live) = self.log.cursor.files.last_mut() {
            live.truncate(self.now);
            self.findings.truncated = true;
        }
        is_truncated
    }

    /// Finds the missing generations in copies: beside the log, or at its path.
    fn locate_by_contents(&mut self, candidates: &mut Vec<Candidate>) {
        let mut index = 0;
        while let Some(mut file) = self.log.cursor.files.get(index).cloned() {
            index += 1;
            if file.state != FileState::Missing {
                continue;
            }

            let at_path = self.replacement(&file.at, &file.print, file.moved < self.now);
            let end = self.first_copy_of_newer(index - 1, candidates).unwrap_or(candidates.len());
            let copy = candidates[..end].iter().position(|Candidate { sibling, whole, .. }| {
                let is_plausible = file.print.is_distinctive()
                    || sibling.name.scheme.stamp != Stamp::Instance
                    || sibling.at.is_compressed()
                    || file.is_truncated();
                if !is_plausible || !file.print.matches(&sibling.at, self.disk) {
                    return false;
                }

                // If the file at the path has all that this copy has, the generation goes on there.
                let continues_at_path = at_path
                    .as_ref()
                    .is_some_and(|live| file.print.is_distinctive() && whole.matches(live, self.disk));
                !continues_at_path
            });

            if copy.is_none()
                && let Some(live) = at_path
            {
                file.move_to(&live, FileState::Live, self.now);
                index -= 1;
                let files = &mut self.log.cursor.files;
                files.remove(index);
                // No position is lost: `replacement` has checked that the live generation is unread.
                files.retain(|other| other.state != FileState::Live);
                files.push(file);
                continue;
            }

            let found = copy.or_else(|| candidates.iter().position(|copy| self.is_short_copy(&file, copy)));
            if let Some(found) = found {
                let Candidate { sibling, whole, .. } = candidates.remove(found);
                // A copy that ends before the position has no unread line, so reading resumes at its end.
                let mark =
                    if whole.position() < file.print.position() { whole.mark } else { file.print.mark };
                file.print = Fingerprint { mark, generation: file.print.generation, ..whole };
                file.move_to(&sibling.at, FileState::Rotated, self.now);
                // The copy's end is seen here, and a paused log may get no turn before the copy goes too.
                file.is_finished = whole.position() == file.print.position();
                self.log.cursor.files[index - 1] = file;
            }
        }
    }

    /// The first candidate that a newer missing generation matches with more bytes than the one at `index`
    /// could. That candidate and those after it share at most a banner with the older generation.
    fn first_copy_of_newer(&mut self, index: usize, candidates: &[Candidate]) -> Option<usize> {
        let (file, newer) = self.log.cursor.files[index..].split_first()?;
        candidates.iter().position(|candidate| {
            newer.iter().any(|newer| {
                newer.state == FileState::Missing
                    && newer.print.head.len() > file.print.head.len()
                    && file.print.matches(&candidate.sibling.at, self.disk)
                    && newer.print.matches(&candidate.sibling.at, self.disk)
            })
        })
    }

    /// The file at the path, if it is a copy of `old` and nothing has been read from it. A short file that
    /// was deleted and then written again is new, even with the same lines.
    fn replacement(&mut self, old: &FileStat, print: &Fingerprint, was_gone: bool) -> Option<FileStat> {
        let (live, _) = self.live?;
        let is_unread = self.log.cursor.live().is_none_or(|file| file.print.position() == 0);
        let is_recreated = live.id.ino == old.id.ino
            && live.id.dev == old.id.dev
            && !live.id.is(old.id)
            && live.len == old.len;
        let is_plausible = print.is_distinctive() || live.mtime == old.mtime || !(was_gone || is_recreated);
        (is_unread && is_plausible && !print.is_blank() && print.matches(live, self.disk))
            .then(|| live.clone())
    }

    /// Whether this is the file's copy, made before the last lines that were read from the file itself.
    fn is_short_copy(&mut self, file: &Generation, copy: &Candidate) -> bool {
        let print = file.print;
        // It may as well be the copy of a shortened file, whose last lines were written after the boot.
        if self.follows_crash && print.head.len() == HEAD_LIMIT && copy.whole.head == print.head {
            return false;
        }

        let length = copy.whole.position();
        let start = if length < print.head.end() { print.first } else { print.head };
        (file.is_truncated() || copy.copy_of == Some(file.serial))
            && length < print.position().max(print.head.end())
            && start.is_in(&copy.sibling.at, self.disk).unwrap_or(false)
    }

    /// Gives the file at the path a generation: that of a file it replaces, or a new one.
    fn adopt_live(&mut self, vanished: &mut Vec<Archived>, has_rotated: bool) {
        let Some((live, whole)) = self.live else { return };
        if self.log.cursor.live().is_some_and(|file| !file.print.is_blank()) {
            return;
        }

        // A file that a copy was renamed over is still open, but has no name of its own. An editor keeps it
        // as `NAME~`.
        let previous = self.log.cursor.files.iter().rfind(|file| file.state != FileState::Live).cloned();
        let replaced = previous.filter(|file| {
            file.state == FileState::Rotated
                && *file.at.path.trim_end_matches('~') == *self.log.path
                && self.replacement(&file.at, &file.print, has_rotated || file.moved < self.now).is_some()
                && Fingerprint::take(&file.at, file.at.len, self.disk)
                    .is_ok_and(|all| all.matches(live, self.disk))
        });
        if replaced.is_some() {
            self.log.cursor.files.retain(|file| file.state != FileState::Live);
        }

        // A file that was read and has come back keeps its position. Any other is read from its start.
        let returned = vanished.iter().rposition(|old| {
            old.role == Role::Read
                && self.replacement(&old.at, &old.print, has_rotated || !old.at.id.is(live.id)).is_some()
        });
        let print = match returned {
            Some(index) => vanished.remove(index).print,
            None => Fingerprint { mark: Span::default(), ..*whole },
        };
        match self.log.cursor.files.last_mut() {
            Some(file) if replaced.is_some() => file.move_to(live, FileState::Live, self.now),
            Some(file) if file.state == FileState::Live => {
                file.print = print;
                file.at_end = false;
            }
            _ => {
                let newest = self.log.cursor.files.last();
                let is_reused = self.findings.truncated && newest.is_some_and(Generation::is_truncated);
                let file = self.log.cursor.add(live.clone(), print, FileState::Live, self.now);
                file.reused_at = is_reused.then_some(live.mtime);
            }
        }
    }

    /// The present names of the rotated files that come before any missing one, oldest first: all that
    /// were read, and the generations that `include` accepts.
    fn rotated_names<'s>(
        &self,
        siblings: &'s [Sibling],
        include: impl Fn(&Generation) -> bool,
    ) -> impl Iterator<Item = &'s RotatedName> {
        let read = self.log.archive.iter().filter(|old| old.role == Role::Read).map(|old| old.at.id);
        let rotated = self
            .log
            .cursor
            .files
            .iter()
            .take_while(|file| file.state == FileState::Rotated)
            .filter(move |file| include(file))
            .map(|file| file.at.id);
        read.chain(rotated).filter_map(|id| Some(&siblings.iter().find(|sibling| sibling.at.id == id)?.name))
    }

    fn sort(&self, candidates: &mut [Candidate], siblings: &[Sibling]) {
        sort_oldest_first(candidates, |candidate| &candidate.sibling, self.older_counter(siblings));
    }

    /// The counter of a file that was written before all unseen generations. Of the known generations, that
    /// is certain only for the oldest.
    fn older_counter(&self, siblings: &[Sibling]) -> Option<u64> {
        let oldest = self.findings.known.first().copied();
        let names = self.rotated_names(siblings, move |file| Some(file.serial) == oldest);
        names.filter_map(RotatedName::counter).max()
    }

    /// Moves each file that this search has queued ahead of the known generations with newer names. Those
    /// keep their order, and no position changes.
    ///
    /// A queued file can be older than a known one if it was last seen empty, or held only a banner and
    /// passed for a copy.
    fn order_queued(&mut self, siblings: &[Sibling], older: Option<u64>) {
        let known = &self.findings.known;
        let may_be_newer = |file: &Generation| known.iter().skip(1).any(|serial| *serial == file.serial);

        for index in 0..self.log.cursor.files.len() {
            let files = &self.log.cursor.files;
            if files[index].state != FileState::Rotated || known.contains(&files[index].serial) {
                continue;
            }

            let Some(queued) = self.sibling_of(&files[index], siblings) else { continue };
            let is_newer = |other: &Sibling| {
                let mut pair = [other, queued];
                sort_oldest_first(&mut pair, |sibling| sibling, older);
                pair[0].at.id == queued.at.id
            };
            let first_newer = files[..index]
                .iter()
                .position(|file| may_be_newer(file) && self.sibling_of(file, siblings).is_some_and(is_newer));
            if let Some(first_newer) = first_newer {
                self.log.cursor.files[first_newer..=index].rotate_right(1);
            }
        }
    }

    /// The sibling whose name shows a generation's age: its file, or a copy if that is deleted and open.
    fn sibling_of<'s>(&self, file: &Generation, siblings: &'s [Sibling]) -> Option<&'s Sibling> {
        let mut ids = std::iter::once(file.at.id).chain(file.copies(&self.log.archive).map(|copy| copy.id));
        ids.find_map(|id| siblings.iter().find(|sibling| sibling.at.id == id))
    }

    fn has_rotated_name(&self, sibling: &Sibling) -> bool {
        sibling.census_name().is_rotated(&sibling.at, self.log.cursor.scheme)
    }

    /// Archives a candidate that is the copy of a generation. Returns whether it is one.
    fn archive_if_copy(&mut self, candidate: &Candidate) -> bool {
        let Candidate { sibling, whole, copy_of } = candidate;
        let Some(index) = self.original_of(candidate) else {
            // An earlier search may have taken it for a copy of a generation that has been read as far.
            let original = self.log.cursor.files.iter().find(|file| Some(file.serial) == *copy_of);
            let Some(file) = original.filter(|file| whole.position() <= file.print.position()) else {
                return false;
            };
            self.archive(sibling.at.clone(), *whole, Role::CopyOf(file.serial));
            return true;
        };

        let file = &mut self.log.cursor.files[index];
        let role = Role::CopyOf(file.serial);
        if file.state == FileState::Rotated && !file.at.is_compressed() && whole.position() > file.at.len {
            // Of two copies, the longer one is read.
            let shorter = file.at.clone();
            file.move_to(&sibling.at, FileState::Rotated, self.now);
            let print = Fingerprint::take(&shorter, shorter.len, self.disk).unwrap_or_default();
            self.archive(shorter, print, role);
        } else {
            self.archive(sibling.at.clone(), *whole, role);
        }
        true
    }

    /// The index of the generation that a candidate is a copy of, by preference one of the same length.
    /// Among equal generations, one without a copy comes first: each needs its own once its file has gone.
    fn original_of(&mut self, candidate: &Candidate) -> Option<usize> {
        let files = &self.log.cursor.files;
        let mut indexes: Vec<_> = (0..files.len()).collect();
        indexes.sort_by_key(|index| {
            let file = &files[*index];
            let has_copy = file.copies(&self.log.archive).next().is_some();
            (file.state == FileState::Live, file.at.len != candidate.whole.position(), has_copy)
        });
        indexes.into_iter().find(|index| self.is_copy(*index, candidate))
    }

    /// Whether a candidate is a copy of the generation at `index`. Short files need more evidence than equal
    /// bytes.
    fn is_copy(&mut self, index: usize, Candidate { sibling, whole, .. }: &Candidate) -> bool {
        let file = &self.log.cursor.files[index];
        let is_plausible = match file.state {
            FileState::Missing => return false,
            _ if whole.is_distinctive()
                || matches!(sibling.name.scheme.stamp, Stamp::Backup | Stamp::Other) =>
            {
                true
            }
            FileState::Live => {
                let is_older = sibling.at.id.birth != 0 && sibling.at.id.birth <= file.at.id.birth;
                file.print.position() > 0
                    || !(sibling.at.is_compressed() || (is_older && !self.findings.is_same_file))
            }
            FileState::Rotated => {
                (sibling.at.is_compressed() || sibling.at.len == file.at.len)
                    && !self.disk.stat(&file.at.path).is_ok_and(|at| at.id == file.at.id)
            }
        };

        // Either the generation's file has all of the candidate, or the candidate has all that was read.
        (is_plausible && whole.matches(&file.at, self.disk))
            || (file.print.is_distinctive() && file.print.matches(&sibling.at, self.disk))
    }

    fn archive(&mut self, at: FileStat, print: Fingerprint, role: Role) {
        self.log.archive.push(Archived::new(at, print, role));
    }
}
