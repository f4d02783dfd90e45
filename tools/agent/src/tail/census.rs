//! The census: from a log's state and the listing of its files to what is read, finished and lost. Pure:
//! [`take`] compares the contents of listed files, and can't look for others.
//!
//! A *generation* is what the log's path held between two rotations. Its *fingerprint* is its read position,
//! with the file's first bytes and the bytes before that position. The *archive* lists the siblings that need
//! no reading.
//!
//! | file | what it does |
//! |---|---|
//! | `generations` | finds each generation, by identity and then by contents |
//! | `archive` | recognises the files that need no reading |
//! | `awaited` | keeps the files that can't be read yet |
//! | `numbering` | tells how the rotator counts |
//! | `verdicts` | reads, passes over or counts each file that matches nothing |
//! | `reach` | tells when files may have been rotated out of sight |
//!
//! A census could skip lines by giving a position to the wrong file, and repeat lines by taking a copy for a
//! new generation. These rules guard against both:
//!
//! - A position follows contents. An inode alone proves nothing, since files are truncated and inodes reused,
//!   so a generation's fingerprint must match too. An unchanged compressed file is spared that check, and a
//!   copy that ends before the position is known by its first bytes.
//! - A file gets a verdict only after it has matched neither the archive nor a generation.
//! - A generation with data that isn't found stays as `Missing`. Newer files wait until it is found, or until
//!   `Turn::take_finished` gives it up, which reports a loss unless it was read to its known end. The module
//!   `denied` exempts a generation whose file can't be opened or read.
//! - Files may move meanwhile. So the caller keeps the result only if a second listing agrees with the first.
//!
//! Equal bytes count as proof only if a fingerprint is *distinctive*: long enough not to be a banner with
//! which every file begins. For a shorter one, names, lengths and times decide, and they can mislead.

mod archive;
mod awaited;
mod generations;
mod numbering;
mod reach;
mod verdicts;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use super::listing::{Listing, Reach, Sibling};
use super::log::{ABSENT_LIMIT, Archived, Log, Sighting};
use super::losses::Loss;
use super::names::Stamp;
use super::{denied, shortened, sightings};
use crate::file_identity::{FileContents, FileStat, Fingerprint};

/// What a census needs to know of the agent's run.
#[derive(Clone, Copy)]
pub struct Circumstances {
    pub now: Duration,
    /// A file that wasn't written for this long before its truncation counts as idle.
    pub idle_after: Duration,
    /// The time of day at which a stall has just ended.
    pub stall_end: Option<Duration>,
    /// This is the log's first census after an unclean stop.
    pub follows_crash: bool,
    /// A known log's name differs from this log's only in numbers and dates.
    pub has_known_family: bool,
}

/// What a census has found, beside the log's new state.
#[derive(Default)]
pub struct Findings {
    pub losses: Vec<Loss>,
    /// The files that aren't read because the user's exclusion wins, and nothing shows that they are a log's.
    pub excluded: Vec<Arc<str>>,
    /// The siblings that the log needs and can't read.
    pub unreadable: Vec<(FileStat, io::Error)>,
    pub truncated: bool,
    /// The sightings of new generations, and of files that are awaited from now on.
    pub sightings: Vec<Sighting>,
    /// The sightings of the files that a power cut has shortened.
    pub shortened: Vec<Sighting>,
    /// Set if files may have been rotated out of sight, so that the census needs a wider listing.
    pub reach: Option<Reach>,
}

/// A sibling that its identity doesn't explain.
struct Candidate {
    sibling: Sibling,
    /// The fingerprint at the sibling's end.
    whole: Fingerprint,
    /// The generation that an earlier census found it to be a copy of.
    copy_of: Option<u32>,
}

/// A census in progress.
struct Search<'a> {
    /// A copy of `before`, which the search changes.
    log: &'a mut Log,
    before: &'a Log,
    listing: &'a Listing,
    contents: &'a mut dyn FileContents,
    run: Circumstances,
    /// Nothing shows that the path is a log's, so an exclusion wins over a rotated name.
    is_guess: bool,
    findings: Findings,
}

/// Returns the log's new state: its generations are read, oldest first, and its archive is finished.
pub fn take(
    before: &Log,
    listing: &Listing,
    contents: &mut dyn FileContents,
    run: Circumstances,
) -> io::Result<(Box<Log>, Findings)> {
    let mut log = Box::new(before.clone());
    let is_guess = listing.live.is_none() && before.is_guess();
    let mut search =
        Search { log: &mut log, before, listing, contents, run, is_guess, findings: Findings::default() };

    let awaited_in_vain = search.place_files()?;
    search.stop_reading_excluded();
    let mut findings = search.findings;

    findings.shortened = shortened::keep_ids(before, &mut log, run.follows_crash, contents);
    findings.sightings = sightings::identify(&mut log);
    findings.sightings.extend(sightings::of_awaited(before, &log, contents));
    denied::mark(&mut log, &findings.unreadable, run.follows_crash, run.now);
    findings.losses.extend(Loss::of_unlisted(before, &log, listing.files(), &awaited_in_vain));

    if listing.target.is_some() || listing.id_at_path.is_some() {
        log.cursor.target.clone_from(&listing.target);
    }
    // This scheme makes more names count as siblings.
    let has_new_scheme = log.cursor.scheme != before.cursor.scheme;
    log.is_stale = has_new_scheme && log.cursor.scheme.is_some_and(|new| new.stamp == Stamp::Instance);
    log.shortened.clear();
    log.is_restored = false;
    Ok((log, findings))
}

impl Search<'_> {
    /// Gives each listed file its place in the log, or a verdict. Returns the awaited files that have gone.
    fn place_files(&mut self) -> io::Result<Vec<FileStat>> {
        let Listing { live, siblings: near, distant, .. } = self.listing;
        self.locate_by_identity()?;

        // The files that neither a generation nor the archive explains become candidates.
        let is_unread = |sibling: &&Sibling| {
            sibling.at.len > 0 && !self.is_at_path(&sibling.at) && !self.log.reads(sibling.at.id)
        };
        let mut siblings = Vec::from_iter(near.iter().chain(distant).filter(is_unread).cloned());
        let awaited_in_vain = self.find_awaited(&mut siblings);
        let mut vanished = self.match_archive(&mut siblings);
        let (mut candidates, mut unknown) = self.examine(siblings, &mut vanished);
        self.sort(&mut candidates);
        let has_rotated = candidates.iter().any(|candidate| self.has_rotated_name(&candidate.sibling));

        // Missing generations choose first, or their copies would be queued and read from the start.
        self.set_copies_aside(&mut candidates);
        self.locate_by_contents(&mut candidates);
        if self.detect_hidden_truncation(&candidates) {
            self.locate_by_contents(&mut candidates);
        }
        self.adopt_live(&mut vanished, has_rotated);

        // The remaining candidates go oldest first, which is the order in which queued ones are read.
        let last_scheme = self.rotated_siblings(|_| true).last().map(|sibling| sibling.name.scheme);
        self.log.cursor.scheme = last_scheme.or(self.log.cursor.scheme);
        self.sort(&mut candidates);
        let numbering = self.numbering();
        for candidate in candidates {
            if !self.archive_if_copy(&candidate) {
                unknown.push(candidate.into());
            }
        }

        self.judge(unknown)?;
        self.order_queued(numbering);
        self.extend_live_head();

        // If nothing at all is there, the volume may only be unmounted.
        if live.is_some() || !near.is_empty() {
            vanished.drain(..vanished.len().saturating_sub(ABSENT_LIMIT));
            self.log.cursor.cutoff = None;
        }
        self.log.archive.splice(..0, vanished.into_iter().map(|old| Archived { absent: true, ..old }));
        Ok(awaited_in_vain)
    }

    fn is_at_path(&self, file: &FileStat) -> bool {
        self.listing.live.as_ref().is_some_and(|(live, _)| live.id.is(file.id))
    }
}
