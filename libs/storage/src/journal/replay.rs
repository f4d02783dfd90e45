//! Replays the journal from a position: intact groups in order, corruption where it is found, and the end at
//! which writing resumes. A crash may leave any of the groups in flight torn, and later ones intact; none of
//! those was acknowledged, so the journal ends before them. A group is missing by corruption if a later one
//! began after its acknowledgement.
//!
//! A *group* is the entries of one write, and names its predecessor. `from` is the end of the *released*
//! groups, which are durable elsewhere. A *ring* is a journal of bounded size, and a *chain* one that grows.
//! Both reuse released files, whose old groups are skipped because their numbers are lower.

use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::block::{self, Found, SECTOR};
use super::content::Content;
use super::files::Files;
use super::{JournalError, Lsn, number};
use crate::disk::DIRECT_ALIGNMENT;

/// An item of a replay; they come in order.
#[derive(Debug)]
pub enum Replayed {
    /// A group that was written: all its entries.
    Group {
        end: Lsn,
        /// Head and body of each entry as one piece.
        entries: Vec<Bytes>,
    },
    /// Acknowledged entries that can't be read; which ones is unknown.
    Corruption {
        path: PathBuf,
        /// Where in the file it begins, in bytes.
        position: u64,
    },
}

/// Where a journal ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct End {
    /// The last whole group, and where the next may begin.
    pub last: Lsn,
    /// Where that group begins, if it was replayed.
    pub last_start: Option<u64>,
    /// The highest group number seen on any sector: new ones are above it.
    pub highest: u64,
}

pub(super) fn replay(
    files: &Files,
    from: Option<Lsn>,
    visit: &mut dyn FnMut(Replayed),
) -> Result<End, JournalError> {
    let file_bytes = files.file_bytes() as u64;
    let first = files.numbers().first().copied().unwrap_or_default();
    let last = from.unwrap_or(Lsn { group: 0, position: first * file_bytes });
    // A chain that was never released begins with its first group; a ring may have been written over.
    let known = from.is_some() || files.is_chain();
    let mut scan = Scan::new(files.id(), last, known, visit);

    // In a ring, the file with the last released group stays until all of it is released.
    let within = (last.position % file_bytes) as usize;
    let anchor = if within == 0 || files.is_chain() { None } else { Some(last.position / file_bytes) };
    if let Some(number) = anchor
        && !files.numbers().contains(&number)
    {
        (scan.visit)(Replayed::Corruption { path: files.path(number), position: 0 });
    }

    // Every file up to the recorded newest one must exist, and have its full length.
    let newest = files.newest()?;
    let mut expected = last.position / file_bytes;
    let lost = |number| Replayed::Corruption { path: files.path(number), position: 0 };
    for &number in files.numbers() {
        let start = number * file_bytes;
        if start + file_bytes <= scan.last.position {
            continue;
        }

        if expected < number && Some(expected) <= newest {
            (scan.visit)(lost(expected));
        }
        expected = number + 1;

        let content = files.read(number)?;
        // Without this, an emptied file would pass for one in which nothing more was written.
        let last_released_page =
            || content.bytes.get(within.saturating_sub(DIRECT_ALIGNMENT)..within).unwrap_or_default();
        let is_released = |sector| block::sector_number(sector, files.id()) == Some(last.group);
        if anchor == Some(number) && !block::sectors(last_released_page()).any(is_released) {
            (scan.visit)(Replayed::Corruption { path: files.path(number), position: within as u64 });
        }

        scan.file(&content, start, &files.path(number));
        if Some(number) <= newest && (content.bytes.len() as u64) < file_bytes {
            (scan.visit)(Replayed::Corruption {
                path: files.path(number),
                position: content.bytes.len() as u64,
            });
        }
    }

    // A chain has a file from its first start on, and only then a release position.
    if Some(expected) <= newest || (files.is_chain() && from.is_some() && files.numbers().is_empty()) {
        (scan.visit)(lost(expected));
    }
    if let Some(Suspect { path, position, certain: true }) = scan.suspect.take() {
        (scan.visit)(Replayed::Corruption { path, position });
    }
    Ok(End { last: scan.last, last_start: scan.last_start, highest: scan.highest })
}

/// A position without the expected group: the torn end, the unused end of a file, or corruption.
struct Suspect {
    path: PathBuf,
    position: u64,
    /// Whether it is certainly corruption. Otherwise a later group that doesn't follow the last one proves
    /// it.
    certain: bool,
}

/// An intact group.
struct Intact {
    previous: u64,
    start: u64,
    end: Lsn,
    entries: Vec<Bytes>,
}

pub(super) struct Scan<'a> {
    journal_id: u32,
    last: Lsn,
    last_start: Option<u64>,
    highest: u64,
    /// Whether `last.group` is really the group before: not so at the beginning of a replay of a whole ring.
    known: bool,
    /// Whether a group counts as corrupt if only the heads of its sectors are, although its entries can be
    /// read.
    pub is_strict: bool,
    suspect: Option<Suspect>,
    /// The groups after the suspect that may have overtaken it. They count only if it proves to be
    /// corruption.
    overtaking: Vec<Intact>,
    visit: &'a mut dyn FnMut(Replayed),
}

impl<'a> Scan<'a> {
    /// Starts after `last`; `known` is whether its group is really the previous one.
    pub(super) fn new(journal_id: u32, last: Lsn, known: bool, visit: &'a mut dyn FnMut(Replayed)) -> Self {
        let highest = last.group;
        let overtaking = Vec::new();
        Self {
            journal_id,
            last,
            last_start: None,
            highest,
            known,
            is_strict: false,
            suspect: None,
            overtaking,
            visit,
        }
    }

    /// The end of the last intact group.
    pub(super) const fn end(&self) -> Lsn {
        self.last
    }

    /// Reads one file from where the last group ended, or from its beginning.
    pub(super) fn file(&mut self, content: &Content, start: u64, path: &Path) {
        let bytes = &content.bytes[..];
        let mut at = self.last.position.saturating_sub(start) as usize;
        while at + SECTOR <= bytes.len() {
            let rest = &bytes[at..];
            let position = start + at as u64;
            match self.group_at(rest, position) {
                Some((previous, Found::Group { number, disk_len, entries })) => {
                    let end = Lsn { group: number, position: position + disk_len as u64 };
                    self.take(Intact { previous, start: position, end, entries }, path, at as u64);
                    at += disk_len;
                }
                _ => {
                    // The next group follows the last one, or else starts a later file.
                    if self.suspect.is_none() || at == 0 {
                        let found = block::decode(rest, self.journal_id, self.last, position);
                        let certain = match found {
                            Found::Corrupt { .. } => true,
                            _ if block::rules_out_torn_write(rest, self.journal_id, self.last) => true,
                            // Unreadable sectors must not be mistaken for unwritten ones.
                            Found::Torn { .. } => content.is_unreadable(at..bytes.len()),
                            _ => content.is_unreadable(at..at + DIRECT_ALIGNMENT),
                        };
                        if self.suspect.as_ref().is_none_or(|earlier| certain && !earlier.certain) {
                            self.suspect =
                                Some(Suspect { path: path.to_owned(), position: at as u64, certain });
                        }
                    }

                    self.note_highest(rest);
                    at += DIRECT_ALIGNMENT;
                }
            }
        }
    }

    /// Replays the group at `position` of a file, unless it may have overtaken a torn one.
    fn take(&mut self, group: Intact, path: &Path, position: u64) {
        self.highest = self.highest.max(group.end.group);

        let suspect = self.suspect.take();
        if self.known && group.previous != self.last.group {
            let suspect = suspect.unwrap_or(Suspect { path: path.to_owned(), position, certain: false });
            if !suspect.certain && number::may_overtake(group.end.group, self.last.group) {
                self.suspect = Some(suspect);
                self.overtaking.push(group);
                return;
            }
            (self.visit)(Replayed::Corruption { path: suspect.path, position: suspect.position });
        }

        // Only its own predecessors count: other groups may have been dropped by an earlier replay.
        let mut previous = group.previous;
        let mut groups = vec![group];
        for earlier in self.overtaking.drain(..).rev() {
            if earlier.end.group == previous {
                previous = earlier.previous;
                groups.push(earlier);
            }
        }

        for Intact { start, end, entries, .. } in groups.into_iter().rev() {
            self.last = end;
            self.last_start = Some(start);
            self.known = true;
            (self.visit)(Replayed::Group { end, entries });
        }
    }

    /// The intact group that begins here and is newer than the last one, whatever its predecessor.
    fn group_at(&self, rest: &[u8], position: u64) -> Option<(u64, Found)> {
        self.intact_group_at(rest, position).or_else(|| {
            let (previous, found) = block::decode_by_checksum(rest, self.journal_id, self.last, position)?;
            let Found::Group { number, disk_len, .. } = found else { return None };

            // The last group before a crash can be complete but for its padding.
            let is_own = |sector| block::sector_number(sector, self.journal_id) == Some(number);
            let sectors = || block::sectors(&rest[..disk_len]);
            let is_torn = !sectors().all(is_own)
                && sectors().all(|sector| is_own(sector) || block::is_older(sector, self.journal_id, number));
            (is_torn || !self.is_strict).then_some((previous, found))
        })
    }

    fn intact_group_at(&self, rest: &[u8], position: u64) -> Option<(u64, Found)> {
        if block::sector_number(rest, self.journal_id)? <= self.last.group {
            return None;
        }

        let previous = block::previous_of(rest).filter(|previous| *previous >= self.last.group)?;
        let found = block::decode(rest, self.journal_id, Lsn { group: previous, position }, position);
        matches!(found, Found::Group { .. }).then_some((previous, found))
    }

    /// Notes the numbers in a page that begins no intact group. New groups must get higher ones, or the
    /// sectors that a torn write has left could pass for theirs.
    fn note_highest(&mut self, rest: &[u8]) {
        for sector in block::sectors(rest).take(DIRECT_ALIGNMENT / SECTOR) {
            if let Some(number) = block::sector_number(sector, self.journal_id) {
                self.highest = self.highest.max(number);
            }
        }
    }
}
