//! The census of a directory: a listing and the saved state go in, and each file comes out with one
//! [`Verdict`]. No other module decides that a file is read, passed over or lost. Pure.
//!
//! The caller has compared the files with the saved fingerprints, and lists the result as [`Contents`]. A
//! file with unknown lines is read if its [`Name`] allows that, and is otherwise lost, unless its times show
//! that it is old or has never been at the log's path.
//!
//! No verdict depends on another file's entry. So a census lists only the files that a change concerns: those
//! of one log that its cursor and archive don't have yet, or a new orphan. The rest keep their verdicts, and
//! a rotation costs the same however many logs share the directory.

use super::log::{Generation, Log};
use super::names::{Scheme, Stamp};
use super::shortened::is_same_after_boot;
use crate::file_identity::{FileStat, GenerationId, NANOS_PER_SECOND};

/// A file of the listing.
#[derive(Clone, Debug)]
pub struct Entry {
    pub at: FileStat,
    pub name: Name,
    pub contents: Contents,
}

/// How a file's path relates to the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Name {
    /// Derived from the log's name, beside the log or in `rotated-to`. If an input selects the path, the file
    /// may be a log of its own.
    Sibling { scheme: Scheme, is_selected: bool },
    /// In a subdirectory that `rotated-to` doesn't name, or of the family to which the log's last file went.
    /// Such a file may as well be another program's.
    Distant,
    /// The compressed or rotated form of a path that an input selects.
    Orphan {
        /// The input wants what was written from `cutoff` to `latest`.
        cutoff: u64,
        latest: u64,
        /// The file is plain, or the agent can decompress it.
        is_supported: bool,
        /// The input excludes the file's plain or compressed name, and no log is at the selected path.
        is_excluded: bool,
        /// A log's name differs from the selected path only in numbers and dates.
        has_known_family: bool,
    },
}

/// What the saved fingerprints show about a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Contents {
    /// The log awaits the file, or has sent lines of it.
    Own,
    /// The file is empty, or the log has its lines in another file.
    Known,
    OfOtherLog,
    /// The file is a tar file or compressed under a plain name, and so is no log's.
    Packed,
    /// Nothing: the file has other lines, is an incomplete archive, or was not examined.
    Unknown,
    /// The file can't be opened.
    Denied,
}

/// What the saved state says about a log's unknown files. Times are in nanoseconds.
#[derive(Clone, Copy, Debug, Default)]
pub struct State {
    /// How the last rotated file was named.
    pub scheme: Option<Scheme>,
    /// Siblings that were last written before this time are older than the log.
    pub cutoff: Option<u64>,
    /// The birth time of the file at the log's path, once lines have been read from that file.
    pub live_birth: Option<u64>,
    /// Distant files that were last written until this time are older than the log, or have been counted.
    pub seen_until: u64,
    /// The last known file with lines has gone, and has left no copy.
    pub is_last_gone: bool,
    /// A stall has just ended, in which a newer file was begun at the log's path or in its family.
    pub has_unseen_successor: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The log reads the file, or will once that is possible.
    Reading,
    Finished,
    BeforeStart,
    OtherLogs,
    /// The user's exclusion wins, and nothing shows that the file is a log's.
    Excluded,
    /// The file has lines that no log will read.
    Lost,
}

#[derive(Debug)]
pub struct Census {
    /// The verdict of each file, in the listing's order.
    pub verdicts: Vec<Verdict>,
    /// Files may have come and gone unseen. A rotator deletes the oldest file first, so only a known file
    /// that is still there shows that all later ones are listed.
    pub has_gap: bool,
}

pub fn take<'a>(listing: impl IntoIterator<Item = &'a Entry>, state: &State) -> Census {
    let mut census =
        Census { verdicts: Vec::new(), has_gap: state.is_last_gone && state.has_unseen_successor };
    for entry in listing {
        let verdict = entry.verdict(state);
        let is_unseen = verdict == Verdict::Reading && entry.contents != Contents::Own;
        census.has_gap |= is_unseen && state.is_last_gone;
        census.verdicts.push(verdict);
    }
    census
}

impl Entry {
    /// The verdict by what is known so far. Only a file that would be read or lost is worth examining.
    pub fn verdict(&self, state: &State) -> Verdict {
        match self.contents {
            Contents::Own => return Verdict::Reading,
            Contents::Known => return Verdict::Finished,
            Contents::OfOtherLog => return Verdict::OtherLogs,
            Contents::Packed if self.name.is_excluded() => return Verdict::Excluded,
            Contents::Packed => return Verdict::OtherLogs,
            Contents::Unknown | Contents::Denied => {}
        }

        if self.is_old(state) {
            return Verdict::BeforeStart;
        }
        match self.name {
            Name::Sibling { .. } if self.was_at_path(state) => Verdict::Reading,
            Name::Sibling { .. } => Verdict::OtherLogs,
            Name::Orphan { is_excluded: false, is_supported: true, .. } => Verdict::Reading,
            Name::Orphan { is_excluded: true, has_known_family: false, .. } => Verdict::Excluded,
            Name::Orphan { .. } | Name::Distant => Verdict::Lost,
        }
    }

    /// The loss of a file with the verdict [`Verdict::Lost`].
    pub fn loss(&self) -> Loss {
        Loss::of_unread(&self.at, if self.name.is_excluded() { Cause::Excluded } else { Cause::Skipped })
    }

    fn is_old(&self, state: &State) -> bool {
        match self.name {
            Name::Sibling { .. } => state.cutoff.is_some_and(|cutoff| self.at.mtime < cutoff),
            Name::Distant => self.at.mtime <= state.seen_until,
            Name::Orphan { cutoff, latest, .. } => !is_since(&self.at, cutoff) || self.at.mtime > latest,
        }
    }

    /// Whether a sibling has been at the log's path.
    fn was_at_path(&self, state: &State) -> bool {
        // A file created after the one that is being read at the path can't have been there. A file with a
        // wrong mode may be much older: releases up to 0.7.0 kept no list of those.
        let precedes_live = state.live_birth.is_none_or(|birth| {
            self.at.id.birth < birth && (self.at.mtime >= birth || self.contents == Contents::Denied)
        });
        precedes_live && self.name.is_rotated(&self.at, state.scheme)
    }
}

impl Name {
    const fn is_excluded(self) -> bool {
        matches!(self, Self::Orphan { is_excluded: true, .. })
    }

    /// Whether this name of `file` is evidence enough of a rotation. `known` is how the log's last rotated
    /// file was named.
    pub fn is_rotated(self, file: &FileStat, known: Option<Scheme>) -> bool {
        let Self::Sibling { scheme, is_selected } = self else { return false };
        match scheme.stamp {
            Stamp::Other => false,
            _ if known == Some(scheme) => true,
            Stamp::Instance => known.is_none() && file.is_compressed(),
            _ => !scheme.infix || (known.is_none() && !is_selected),
        }
    }
}

impl State {
    pub fn new(log: &Log, seen_until: u64) -> Self {
        let live = log.cursor.live().filter(|file| file.print.position() > 0);
        Self {
            scheme: log.cursor.scheme,
            cutoff: log.cursor.cutoff,
            live_birth: live.map(|file| file.at.id.birth),
            seen_until,
            is_last_gone: false,
            has_unseen_successor: false,
        }
    }
}

/// Whether a file was created and written at `cutoff` or later.
pub const fn is_since(file: &FileStat, cutoff: u64) -> bool {
    // Some compressors round the time down to the second.
    let rounding = if file.mtime.is_multiple_of(NANOS_PER_SECOND) { NANOS_PER_SECOND - 1 } else { 0 };
    file.mtime.saturating_add(rounding) >= cutoff && (file.id.birth == 0 || file.id.birth >= cutoff)
}

/// A file whose lines may be missing.
#[derive(Debug)]
pub struct Loss {
    /// It is the same whenever the loss is found, and by whichever log. A file that was last seen empty has
    /// none.
    pub id: Option<GenerationId>,
    pub cause: Cause,
}

#[derive(Debug)]
pub enum Cause {
    /// The file has gone, and may have had lines after this position.
    Gone(u64),
    /// The file has gone before it could be opened or decompressed.
    NeverReadable(FileStat),
    /// The file was rotated unseen, and neither its name nor a fingerprint allows reading it.
    Skipped(FileStat),
    /// The file was rotated unseen, to a name that is excluded.
    Excluded(FileStat),
    /// Files may have come and gone unseen, after the last known one.
    Gap,
}

impl Loss {
    /// The loss of the unseen files that may have followed `last`. They count as one.
    pub fn of_gap_after(last: &FileStat) -> Self {
        Self { id: Some(GenerationId::new(None, &last.path, last, Default::default())), cause: Cause::Gap }
    }

    /// The loss of a generation that its log gives up. There is none if the agent has seen its end.
    pub fn of_generation(file: &Generation) -> Option<Self> {
        let is_whole = file.is_read() || file.is_superseded || file.print.is_packed;
        (!is_whole).then(|| Self { id: file.print.generation, cause: Cause::Gone(file.print.position()) })
    }

    /// The losses of the files without a position that the state names, and that a search from `before` to
    /// `after` has not found. The search has `listed` some files, and awaited others `in_vain`.
    pub fn of_unlisted<'a>(
        before: &Log,
        after: &Log,
        mut listed: impl Iterator<Item = &'a FileStat>,
        in_vain: &[FileStat],
    ) -> Vec<Self> {
        let mut losses = Vec::new();

        // A newer rotated file shows where the blank one has gone. That file has its own verdict.
        if let Some(blank) = vanished_blank(before, after)
            && listed.all(|file| file.mtime.saturating_add(NANOS_PER_SECOND) <= blank.at.mtime)
        {
            losses.push(Self { id: None, cause: Cause::Gone(0) });
        }

        // A sighting or a generation shows that an awaited file has been readable, and stands for that file.
        let was_readable = |file: &FileStat| {
            before.sightings.iter().any(|seen| seen.file == file.id)
                || before.cursor.files.iter().any(|known| known.stands_for(file))
        };
        let unread = in_vain.iter().filter(|file| !was_readable(file));
        losses.extend(unread.map(|file| Self::of_unread(file, Cause::NeverReadable)));
        losses.extend(after.sightings.iter().map(|gone| Self { id: Some(gone.id), cause: Cause::Gone(0) }));
        losses
    }

    fn of_unread(file: &FileStat, cause: fn(FileStat) -> Cause) -> Self {
        Self { id: Some(GenerationId::new(None, "", file, Default::default())), cause: cause(file.clone()) }
    }
}

/// The file that was empty and unfinished at the last stop, if it has gone. It has no fingerprint to search
/// for, but may have got lines before it went.
pub fn vanished_blank<'a>(before: &'a Log, after: &Log) -> Option<&'a Generation> {
    // A sighting shows that the file has got lines, and is a loss by itself.
    if !before.is_restored || !before.sightings.is_empty() {
        return None;
    }

    let blank = before.cursor.live().filter(|file| file.print.is_blank() && !file.is_finished)?;
    let is_found = after.awaits(blank.at.id)
        || after.cursor.files.iter().any(|file| is_same_after_boot(blank.at.id, file.at.id));
    (!is_found).then_some(blank)
}

#[cfg(test)]
mod tests;
