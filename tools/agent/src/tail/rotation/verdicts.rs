//! Takes the census of the files that a search has not matched with the log's state, and carries out the
//! verdicts. Pure.

use std::io;

use super::{Candidate, Search};
use crate::file_identity::{FileStat, Fingerprint, Span};
use crate::tail::census::{self, Contents, Entry, Loss, State, Verdict};
use crate::tail::log::{Archived, FileState, Role};
use crate::tail::survey::{Sibling, Survey};

/// A file for the census.
pub struct Listed {
    pub entry: Entry,
    pub found: Found,
}

/// How far the search has got with a listed file.
pub enum Found {
    Examined(Candidate),
    /// A sibling that is old, another log's or packed, with a fingerprint that is enough to recognise it again.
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
        let gone_last = self.gone_last(survey);
        let state = State { is_last_gone: gone_last.is_some(), ..state };
        let census = census::take(listing.iter().map(|listed| &listed.entry), &state);
        match gone_last {
            Some(last) if census.has_gap => self.findings.losses.push(Loss::of_gap_after(&last)),
            _ => self.findings.gone_last = gone_last,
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

    /// The file that was at the log's path before this search, if it has neither a name nor a copy now. A
    /// file with lines that can't be read any more is left out, since it is a loss by itself.
    fn gone_last(&mut self, survey: &Survey) -> Option<FileStat> {
        // The run before a reload has seen later files than its saved cursor has.
        if !self.before.sightings.is_empty() {
            return None;
        }

        let serial = self.before.cursor.live().filter(|file| !file.is_finished)?.serial;
        let last = self.log.cursor.files.iter().find(|file| file.serial == serial)?;
        let is_nameless = match last.state {
            FileState::Live => false,
            // A file that only its descriptor reaches keeps its last path.
            FileState::Rotated => last.at.path == self.log.path,
            FileState::Missing => last.is_read(),
        };
        if !is_nameless || last.print.is_blank() || last.copies(&self.log.archive).next().is_some() {
            return None;
        }

        let has_copy = survey.files().any(|file| last.print.matches(file, self.disk));
        (!has_copy).then(|| last.at.clone())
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
