//! The census of a log's directories: a survey and the state of the logs go in, and each file comes out with
//! its [`Standing`]. All losses of files are decided here. Pure.
//!
//! A search (`rotation`) gives each *sibling* its place in the log's cursor or archive. The census accounts
//! for the rest: the *distant* files of the survey, the archives that no log knows, and the files that the
//! state names and that have gone. A file that is not proved to need no reading is read if its name allows
//! that, and is otherwise lost.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use super::log::{FileState, Generation, Log};
use super::names::origins;
use super::shortened::is_same_after_boot;
use super::survey::{Locations, Survey, has_rotated_name, is_surveyed};
use crate::file_identity::{
    Disk, FileId, FileStat, Fingerprint, GenerationId, NANOS_PER_SECOND, uncompressed_name,
};
use crate::input::{Input, Selection, select};
use crate::pattern::{join, split};
use crate::scans::Cutoffs;

/// What a file is to a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// The log reads it, or has to.
    Reading,
    /// The log has read it, or has another copy of its lines.
    Finished,
    /// It was written before the log was followed, or an earlier census has counted it.
    BeforeStart,
    /// Another log reads it, or has to.
    OtherLogs,
    /// It has lines that no log will read.
    Lost,
}

/// A file whose lines may be missing.
#[derive(Debug)]
pub struct Loss {
    /// It is the same whenever the loss is found. A file that was last seen empty has none.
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
}

impl Loss {
    /// The loss of a generation that its log gives up. There is none if the agent has seen its end.
    pub fn of_generation(file: &Generation) -> Option<Self> {
        let is_whole = file.at_end || file.is_finished || file.is_superseded;
        (!is_whole).then(|| Self { id: file.print.generation, cause: Cause::Gone(file.print.position()) })
    }

    /// The loss of a file of the log at `path`, of which nothing was read.
    fn of_file(path: &str, file: &FileStat, cause: fn(FileStat) -> Cause) -> Self {
        Self { id: Some(GenerationId::new(None, path, file, Default::default())), cause: cause(file.clone()) }
    }
}

/// The state of all logs, and the disk on which fingerprints are compared.
pub struct Census<'a> {
    pub logs: &'a BTreeMap<Arc<str>, Box<Log>>,
    /// Logs by the inode numbers of their files.
    pub owners: &'a BTreeSet<(u64, Arc<str>)>,
    pub inputs: &'a [Arc<Input>],
    /// For each pattern, the time before which no unknown archive is read.
    pub cutoffs: &'a Cutoffs,
    pub disk: &'a mut dyn Disk,
}

impl Census<'_> {
    /// What `file` is to `log`, which has seen all its files that were written until `seen_until`.
    pub fn standing(&mut self, file: &FileStat, log: &Log, seen_until: u64) -> Standing {
        if log.reads(file.id) || log.awaits(file.id) {
            return Standing::Reading;
        }
        if log.has_archived(file) {
            return Standing::Finished;
        }
        if file.mtime <= seen_until {
            return Standing::BeforeStart;
        }
        if self.is_of_other_log(file, &log.path) {
            return Standing::OtherLogs;
        }

        // A file that can't be read may have lines all the same.
        let has_unseen_lines = has_unseen_lines(file, log, self.disk).unwrap_or(true);
        self.disk.close(file.id);
        if !has_unseen_lines {
            return Standing::Finished;
        }

        match uncompressed_name(&file.path).filter(|plain| self.input_of_archive(file, plain).is_some()) {
            Some(plain) if plain == &*log.path => Standing::Reading,
            Some(_) => Standing::OtherLogs,
            None => Standing::Lost,
        }
    }

    /// The losses that a search has found. `log` is its result, and has not replaced the log's former state
    /// yet. `vanished` are the files that it has awaited in vain.
    pub fn losses(&mut self, log: &Log, survey: &Survey, vanished: &[FileStat]) -> Vec<Loss> {
        let Some(before) = self.logs.get(&log.path) else { return Vec::new() };
        let mut losses = Vec::new();

        if let Some(seen_until) = seen_until(before, log, &survey.locations) {
            for file in &survey.distant {
                if self.standing(file, log, seen_until) == Standing::Lost {
                    losses.push(Loss::of_file(&log.path, file, Cause::Skipped));
                }
            }
        }

        // A newer rotated file shows where the blank one has gone. That one is read, or is skipped.
        if let Some(blank) = vanished_blank(before, log)
            && survey.files().all(|file| file.mtime.saturating_add(NANOS_PER_SECOND) <= blank.at.mtime)
        {
            losses.push(Loss { id: None, cause: Cause::Gone(0) });
        }

        losses.extend(vanished.iter().map(|file| Loss::of_file(&log.path, file, Cause::NeverReadable)));
        losses.extend(log.sightings.iter().map(|gone| Loss { id: Some(gone.id), cause: Cause::Gone(0) }));
        losses
    }

    /// The input that selects `plain`, the name that `archive` had before its compression, unless the archive
    /// is from before that pattern's cutoff, or is of a file with other rules.
    pub fn input_of_archive(&mut self, archive: &FileStat, plain: &str) -> Option<Arc<Input>> {
        let input = select(self.inputs, plain).input()?;
        let patterns = input.selector.patterns.iter().filter(|pattern| pattern.matches(plain));
        let cutoff = *patterns.filter_map(|pattern| self.cutoffs.get(pattern.text())).max()?;

        // Some compressors round the time down to the second.
        let rounding = if archive.mtime.is_multiple_of(NANOS_PER_SECOND) { NANOS_PER_SECOND - 1 } else { 0 };
        let is_written_since = archive.mtime.saturating_add(rounding) >= cutoff;
        let is_born_since = archive.id.birth == 0 || archive.id.birth >= cutoff;
        (is_written_since && is_born_since && !self.has_other_rules(plain, &input)).then_some(input)
    }

    /// Whether `plain` is a rotated name of a file that is excluded, or that another input than `input`
    /// follows in the directory above. A program may compress straight from that file, so that `plain` has
    /// never existed, and the user has had no reason to exclude or mask it.
    fn has_other_rules(&mut self, plain: &str, input: &Arc<Input>) -> bool {
        let (directory, name) = split(plain);
        let above = split(directory).0;
        origins(name).filter(|origin| has_rotated_name(origin, name)).any(|origin| {
            let beside = Arc::from(join(directory, &origin));
            let in_above = join(above, &origin);
            let is_excluded = |path: &str| matches!(select(self.inputs, path), Selection::Excluded);
            let other_input = self.logs.get(in_above.as_str()).and_then(|log| log.input.as_ref());
            let is_of_above =
                is_excluded(&in_above) || other_input.is_some_and(|other| !Arc::ptr_eq(other, input));

            // The rotated files in a subdirectory with a file of that name are of that one.
            is_excluded(&beside) || (is_of_above && above != directory && self.disk.stat(&beside).is_err())
        })
    }

    /// The loss of an archive in a format that the agent can't read. Its contents can't be compared, so there
    /// is none if any log has had a file of its `plain` name.
    pub fn loss_of_unsupported(&self, archive: &FileStat, plain: &str) -> Option<Loss> {
        let is_known = self.logs.values().any(|log| log.owned().any(|(at, _)| *at.path == *plain));
        (!is_known).then(|| Loss::of_file(plain, archive, Cause::Skipped))
    }

    /// Whether a log other than `except` has this very file, or has had it before its compression.
    pub fn is_of_other_log(&mut self, file: &FileStat, except: &str) -> bool {
        if self.owner(file, except).is_some() {
            return true;
        }

        let plain = uncompressed_name(&file.path).filter(|plain| *plain != except);
        let Some(log) = plain.and_then(|plain| self.logs.get(plain)) else { return false };
        if log.has_archived(file) || log.awaits(file.id) {
            return true;
        }

        // A short fingerprint may be of a banner, so it counts only for the file that has had the plain name.
        let is_original = |at: &FileStat, print: &Fingerprint| {
            print.is_distinctive() || (!print.is_blank() && at.path == log.path && log.has_generation(at.id))
        };
        let is_copy = log.owned().any(|(at, print)| is_original(at, print) && print.matches(file, self.disk));
        self.disk.close(file.id);
        is_copy
    }

    /// The log, other than `except`, that reads or has read this very file, and the identity it has recorded.
    pub fn owner(&mut self, at: &FileStat, except: &str) -> Option<(Arc<str>, FileId)> {
        let entries =
            self.owners.range((at.id.ino, Arc::default())..).take_while(|(ino, _)| *ino == at.id.ino);
        let mut logs =
            entries.filter(|(_, path)| **path != *except).filter_map(|(_, path)| self.logs.get(path));
        logs.find_map(|log| {
            let (known, print) = log
                .owned()
                .find(|(known, _)| known.id.is(at.id) && known.is_compressed() == at.is_compressed())?;
            // Inodes are reused, so the identity needs a second sign.
            let is_confirmed = (known.len == at.len && known.mtime == at.mtime)
                || self.disk.stat(&log.path).is_ok_and(|there| there.id == at.id)
                || print.matches(at, self.disk);
            if !log.reads(at.id) {
                self.disk.close(at.id);
            }
            is_confirmed.then(|| (Arc::clone(&log.path), known.id))
        })
    }

    /// The log of whose file `archive` is a copy under an unrelated name, and the identity it has recorded.
    /// This looks at all logs.
    pub fn original(&mut self, archive: &FileStat) -> Option<(Arc<str>, FileId)> {
        let first = Fingerprint::take(archive, 0, self.disk).map(|print| print.first).ok();
        let original = self.logs.values().find_map(|log| {
            if log.has_archived(archive) {
                return Some((Arc::clone(&log.path), archive.id));
            }

            let (known, _) = log.owned().find(|(known, print)| {
                let is_plausible = print.is_distinctive() || known.mtime == archive.mtime;
                first == Some(print.first) && is_plausible && print.matches(archive, self.disk)
            })?;
            Some((Arc::clone(&log.path), known.id))
        });
        self.disk.close(archive.id);
        original
    }
}

/// Whether the distant files matter for a search that has led from `before` to `after`.
pub fn needs_distant(before: &Log, after: &Log, locations: &Locations) -> bool {
    after.cursor.files.iter().any(|file| file.state == FileState::Missing)
        || seen_until(before, after, locations).is_some()
        || vanished_blank(before, after).is_some()
}

/// Where the newest file that was known `before` is now, unless it is missing or still at the log's path.
pub fn last_file_now(before: &Log, after: &Log) -> Option<Arc<str>> {
    let at = match before.cursor.files.last() {
        Some(last) => {
            let file = after.cursor.files.iter().find(|file| file.serial == last.serial)?;
            (file.state == FileState::Rotated).then_some(&file.at)?
        }
        None => before.owned().next()?.0,
    };
    (at.path != after.path).then(|| Arc::clone(&at.path))
}

/// The time up to which the log's files were known `before`, if newer ones may have been rotated out of
/// sight.
fn seen_until(before: &Log, after: &Log, locations: &Locations) -> Option<u64> {
    // Where the last file has gone, the others have gone too. If that is among the siblings, they are found.
    if last_file_now(before, after).is_some_and(|path| is_surveyed(&path, locations)) {
        return None;
    }

    let last_written = before.owned().map(|(at, _)| at.mtime).max()?;
    match before.cursor.cutoff {
        // The log is new.
        Some(cutoff) if !before.is_restored => {
            (before.is_from_first_scan && last_written > cutoff).then_some(cutoff)
        }
        _ => may_have_rotated(before, after).then_some(last_written),
    }
}

/// Whether files may have left the log's path between two of its states.
fn may_have_rotated(before: &Log, after: &Log) -> bool {
    let Some(old) = before.cursor.live() else { return after.cursor.live().is_some() };
    match after.cursor.live() {
        // A file that was empty, or had only its banner, shows no trace of a truncation.
        Some(live) if live.serial == old.serial => !old.print.is_distinctive() && live.at != old.at,
        _ => true,
    }
}

/// The file that was empty and unfinished at the last stop, if it has gone. It has no fingerprint to search
/// for, but may have got lines before it went.
fn vanished_blank<'a>(before: &'a Log, after: &Log) -> Option<&'a Generation> {
    // A sighting shows that the file has got lines, and is a loss by itself.
    if !before.is_restored || !before.sightings.is_empty() {
        return None;
    }

    let blank = before.cursor.live().filter(|file| file.print.is_blank() && !file.is_finished)?;
    let is_found = after.awaits(blank.at.id)
        || after.cursor.files.iter().any(|file| is_same_after_boot(blank.at.id, file.at.id));
    (!is_found).then_some(blank)
}

/// Whether a file has data, and is no copy of a file that the log reads, has read, or reports as gone.
fn has_unseen_lines(file: &FileStat, log: &Log, disk: &mut dyn Disk) -> io::Result<bool> {
    let whole = Fingerprint::take(file, disk.length(file)?, disk)?;
    let is_known = whole.is_blank()
        || log.cursor.files.iter().any(|own| own.state != FileState::Missing && whole.matches(&own.at, disk))
        || log.owned().any(|(_, print)| print.position() == whole.position() && print.matches(file, disk))
        || log.sightings.iter().any(|gone| gone.head.is_in(file, disk).unwrap_or(false));
    Ok(!is_known)
}
