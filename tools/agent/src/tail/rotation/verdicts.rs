//! Takes the census of the files that a search has not matched with the log's state, and carries out the
//! verdicts. Pure.

use std::io;
use std::time::Duration;

use super::{Candidate, Search};
use crate::file_identity::{Disk, FileStat, Fingerprint, Span, has_compressed_name};
use crate::input::select;
use crate::tail::census::{self, Contents, Entry, Loss, State, Verdict};
use crate::tail::log::{Archived, FileState, Generation, Role};
use crate::tail::succession::succeeds;
use crate::tail::survey::{Sibling, Survey, family_of};

/// A file for the census.
pub struct Listed {
    pub entry: Entry,
    pub found: Found,
}

/// How far the search has got with a listed file.
pub enum Found {
    Examined(Candidate),
    /// A sibling that is old, another log's or packed, with enough of a fingerprint to recognise it again.
    Unexamined(Fingerprint),
    Unreadable(io::Error),
    Distant,
}

impl Listed {
    pub fn of_sibling(sibling: &Sibling, found: Found) -> Self {
        let contents = match &found {
            _ if sibling.is_foreign => Contents::OfOtherLog,
            Found::Unexamined(print) if print.is_packed => Contents::Packed,
            _ if sibling.is_awaited => Contents::Own,
            Found::Unreadable(error) if error.kind() != io::ErrorKind::InvalidData => Contents::Denied,
            _ => Contents::Unknown,
        };
        Self { entry: Entry { at: sibling.at.clone(), name: sibling.census_name(), contents }, found }
    }
}

impl Search<'_> {
    /// Queues the files that are to be read, in the listing's order. The other siblings go to the archive,
    /// so that later searches know them.
    pub(super) fn take_census(
        &mut self,
        listing: Vec<Listed>,
        state: State,
        survey: &Survey,
    ) -> io::Result<()> {
        let gone_last = self.gone_last(&listing, survey);
        let has_unseen_successor = gone_last.as_ref().is_some_and(|last| self.has_unseen_successor(last));
        let state = State { is_last_gone: gone_last.is_some(), has_unseen_successor, ..state };
        let census = census::take(listing.iter().map(|listed| &listed.entry), &state);
        if census.has_gap
            && let Some(last) = gone_last
        {
            self.findings.losses.push(Loss::of_gap_after(&last));
        }

        let known_count = self.log.cursor.files.len();
        for (Listed { entry, found }, verdict) in listing.into_iter().zip(census.verdicts) {
            // Of two copies of an unseen file, only one is read.
            if let Found::Examined(candidate) = &found
                && self.log.cursor.files.len() > known_count
                && self.archive_if_copy(candidate)
            {
                continue;
            }

            if verdict == Verdict::Lost {
                self.findings.losses.push(entry.loss());
            }
            if verdict == Verdict::Reading {
                self.queue(entry.at, found)?;
            } else {
                self.pass_over(entry.at, found);
            }
        }
        Ok(())
    }

    /// The last file with lines that was known before this search, if it has neither a name nor a copy now. A
    /// file with lines that can't be read any more is left out, since it is a loss by itself.
    fn gone_last(&mut self, listing: &[Listed], survey: &Survey) -> Option<FileStat> {
        // The run before a reload has seen later files than its saved cursor has.
        if !self.before.sightings.is_empty() {
            return None;
        }

        let Some(live) = self.before.cursor.live().filter(|file| !file.print.is_blank()) else {
            // A file that can't be compared may be one of the known ones.
            let is_comparable = listing.iter().all(|listed| !matches!(listed.found, Found::Unreadable(_)));
            return if is_comparable { self.gone_last_rotated() } else { None };
        };
        let last = self.log.cursor.files.iter().find(|file| file.serial == live.serial)?;
        let is_settled = live.is_finished || last.print.is_packed;
        if is_settled || !is_nameless(last, self.disk) || last.copies(&self.log.archive).next().is_some() {
            return None;
        }

        let has_copy = survey.files().any(|file| last.print.matches(file, self.disk));
        (!has_copy).then(|| last.at.clone())
    }

    /// The newest rotated file of a log whose path was empty or absent, if all of those files have gone in a
    /// stop or a stall.
    fn gone_last_rotated(&mut self) -> Option<FileStat> {
        let is_own = |old: &&Archived| old.role != Role::Foreign && !old.absent;
        let was_away = self.before.is_restored || self.stall_end.is_some();
        if !was_away || self.log.archive.iter().any(|old| is_own(&old)) {
            return None;
        }

        let mut rotated = self.log.cursor.files.iter().filter(|file| file.state != FileState::Live);
        if !rotated.all(|file| is_nameless(file, self.disk)) {
            return None;
        }

        // A file that still has the log's path was deleted, and not rotated.
        let archived = self.before.archive.iter().filter(is_own).map(|old| &old.at);
        let draining = self.before.cursor.files.iter().filter(|file| file.state == FileState::Rotated);
        let known = archived.chain(draining.map(|file| &file.at)).filter(|at| at.path != self.log.path);
        known.max_by_key(|at| at.mtime).cloned()
    }

    /// Whether a file that succeeds `last` was begun in a stall, at the log's path or at a new path of its
    /// family. After a stop, a file that has gone unfinished is a loss without that.
    fn has_unseen_successor(&mut self, last: &FileStat) -> bool {
        let Some(stall_end) = self.stall_end else { return false };
        let is_successor =
            |next: &FileStat| succeeds(next, last) && Duration::from_nanos(next.id.birth) <= stall_end;
        if self.live.is_some_and(|(live, _)| is_successor(live)) {
            return true;
        }

        let mut paths = family_of(&self.log.path, "", self.disk);
        paths.retain(|path| {
            !self.logs.contains_key(path)
                && !has_compressed_name(path)
                && select(self.inputs, path).input().is_some()
        });
        paths.iter().any(|path| self.disk.stat(path).is_ok_and(|next| is_successor(&next)))
    }

    fn queue(&mut self, at: FileStat, found: Found) -> io::Result<()> {
        let print = match found {
            Found::Examined(Candidate { whole, .. }) => Fingerprint { mark: Span::default(), ..whole },
            Found::Unexamined(_) | Found::Distant => Fingerprint::take(&at, 0, self.disk)?,
            Found::Unreadable(error) => {
                self.log.archive.push(Archived::awaited(at.clone()));
                self.findings.unreadable.push((at, error));
                return Ok(());
            }
        };
        self.log.cursor.add(at, print, FileState::Rotated, self.now);
        Ok(())
    }

    fn pass_over(&mut self, at: FileStat, found: Found) {
        match found {
            Found::Examined(Candidate { whole: print, .. }) | Found::Unexamined(print) => {
                self.archive(at, print, Role::Foreign)
            }
            // The file may be the copy of the missing one.
            Found::Unreadable(error) if self.log.misses_file() => self.findings.unreadable.push((at, error)),
            Found::Unreadable(_) | Found::Distant => {}
        }
    }
}

/// Whether a generation's file has no name any more, and that costs none of its own lines.
fn is_nameless(file: &Generation, disk: &mut dyn Disk) -> bool {
    match file.state {
        FileState::Live => false,
        // A file that only its descriptor reaches keeps its last path.
        FileState::Rotated => !disk.stat(&file.at.path).is_ok_and(|there| there.id.is(file.at.id)),
        FileState::Missing => file.is_read(),
    }
}
