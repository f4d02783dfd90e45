//! Takes the census of the files that a search has not matched with the log's state, and carries out the
//! verdicts. Pure.

use std::io;

use super::{Candidate, Search};
use crate::file_identity::{FileStat, Fingerprint, Span};
use crate::tail::census::{self, Contents, Entry, Loss, State, Verdict};
use crate::tail::log::{Archived, FileState, Role};
use crate::tail::survey::Sibling;

/// A file for the census.
pub struct Listed {
    pub entry: Entry,
    pub found: Found,
}

/// How far the search has got with a listed file.
pub enum Found {
    Examined(Candidate),
    /// A sibling that is old or another log's, with a fingerprint that is enough to recognise it again.
    Unexamined(Fingerprint),
    Unreadable(io::Error),
    Distant,
}

impl Listed {
    pub fn of_sibling(sibling: &Sibling, found: Found) -> Self {
        let contents = match &found {
            _ if sibling.is_foreign => Contents::OfOtherLog,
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
    pub(super) fn take_census(&mut self, listing: Vec<Listed>, state: &State) -> io::Result<()> {
        let verdicts = census::take(listing.iter().map(|listed| &listed.entry), state);
        let known_count = self.log.cursor.files.len();

        for (Listed { entry: Entry { at, .. }, found }, verdict) in listing.into_iter().zip(verdicts) {
            // Of two copies of an unseen file, only one is read.
            if let Found::Examined(candidate) = &found
                && self.log.cursor.files.len() > known_count
                && self.archive_if_copy(candidate)
            {
                continue;
            }

            if verdict == Verdict::Lost {
                self.findings.losses.push(Loss::of_listed(&at));
            }
            if verdict == Verdict::Reading {
                self.queue(at, found)?;
            } else {
                self.pass_over(at, found);
            }
        }
        Ok(())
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
