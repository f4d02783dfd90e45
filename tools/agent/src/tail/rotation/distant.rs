//! Lists and examines the *distant* files of a log, once files may have been rotated out of sight. Pure.
//!
//! A distant file may as well be another program's. So the log reads it only if a saved fingerprint shows
//! that the log has had the file.

use std::sync::Arc;

use super::Search;
use super::verdicts::{Found, Listed};
use crate::file_identity::{FileId, FileStat, HEAD_LIMIT, Span, uncompressed_name};
use crate::input::select;
use crate::pattern::{join, split};
use crate::tail::census::{Contents, Entry, Name, State, Verdict, vanished_blank};
use crate::tail::log::{Archived, FileState, Log};
use crate::tail::names::{Family, without_stamps};
use crate::tail::owners::Owners;
use crate::tail::shortened::{is_same_after_boot, may_be_shortened};
use crate::tail::survey::{Survey, is_surveyed};

impl Search<'_> {
    /// Adds the distant files to the listing, if they matter. Returns the state for the census.
    pub(super) fn list_distant(
        &mut self,
        survey: &mut Survey,
        vanished: &[Archived],
        listing: &mut Vec<Listed>,
    ) -> State {
        let seen_until = seen_until(self.before, self.log, survey);
        let state = State::new(self.log, seen_until.unwrap_or(u64::MAX));
        if seen_until.is_none() && !self.log.misses_file() && vanished_blank(self.before, self.log).is_none()
        {
            return state;
        }

        let relative = survey.former_target.clone().or_else(|| last_file_now(self.before, self.log));
        survey.extend(&self.log.path, relative, self.inputs, self.disk);
        self.resume_in_copies(survey);

        // A sibling such as `app.log.web.1` is distant too, if the log's last file has got such a name.
        let sibling_count = listing.len();
        for at in survey.distant.iter().filter(|at| !self.log.accounts_for(at)) {
            match listing[..sibling_count].iter_mut().find(|sibling| sibling.entry.at.path == at.path) {
                Some(sibling) => sibling.entry.name = Name::Distant,
                None => {
                    let entry = Entry { at: at.clone(), name: Name::Distant, contents: Contents::Unknown };
                    listing.push(Listed { entry, found: Found::Distant });
                }
            }
        }

        let mut entries = Vec::from_iter(listing.iter_mut().map(|listed| &mut listed.entry));
        let to_be_read = entries.iter().filter(|entry| entry.verdict(&state) == Verdict::Reading);
        let mut queued = Vec::from_iter(to_be_read.map(|entry| entry.at.clone()));
        entries.retain(|entry| entry.name == Name::Distant);
        self.find_begun(&mut entries, &mut queued, survey);

        for entry in entries.iter_mut().filter(|entry| entry.verdict(&state) == Verdict::Lost) {
            if survey.former_target.is_some() && self.has_selected_origin(&entry.at) {
                entry.contents = Contents::OfOtherLog;
            }
        }

        let mut owners = Owners { logs: self.logs, inodes: self.inodes, disk: self.disk };
        for entry in entries.into_iter().filter(|entry| entry.verdict(&state) == Verdict::Lost) {
            // A file that was open before a reload is resumed after this search, or is reported by its id.
            let is_inherited = self.log.inherited.iter().any(|file| file.at.id == entry.at.id);
            entry.contents = if is_inherited {
                Contents::Known
            } else {
                owners.contents(&entry.at, self.log, vanished, &queued)
            };
        }
        state
    }

    /// Whether a file that the log's link has passed over is read anyway: as a log of its own, or as the
    /// orphan of one.
    fn has_selected_origin(&mut self, file: &FileStat) -> bool {
        // A link's target is a canonical path, and a pattern may spell the directory in another way.
        let beside = Arc::from(join(split(&self.log.path).0, split(&file.path).1));
        let is_beside = self.disk.stat(&beside).is_ok_and(|there| there.id == file.id);
        let path: &str = if is_beside { &beside } else { &file.path };
        let plain = uncompressed_name(path).unwrap_or(path);

        let (directory, name) = split(plain);
        without_stamps(name).map(|name| join(directory, name)).any(|origin| {
            let Some(input) = select(self.inputs, &origin).input() else { return false };
            let family = Family::of(&origin);
            let is_known = origin == plain || self.logs.values().any(|log| log.family == family);
            is_known
                && *origin != *self.log.path
                && !input.selector.excludes(path)
                && !input.selector.excludes(plain)
        })
    }

    /// Lets the missing generations go on in their copies.
    fn resume_in_copies(&mut self, survey: &Survey) {
        let unread = survey.distant.iter().filter(|file| !self.log.reads(file.id));
        let mut copies = Vec::from_iter(unread.filter(|file| survey.has_rotated_name(file)));

        for file in self.log.cursor.files.iter_mut().filter(|file| file.state == FileState::Missing) {
            // A short fingerprint may be of a banner. The copy is then the oldest file written since.
            let is_copy = |copy: &&FileStat| {
                (file.print.is_distinctive() || copy.mtime >= file.at.mtime)
                    && file.print.matches(copy, self.disk)
            };
            if let Some(index) = copies.iter().position(is_copy) {
                file.move_to(copies.remove(index), FileState::Rotated, self.now);
            }
        }
    }

    /// Finds the files of which an earlier run has sent lines without leaving a usable position, and adds
    /// them to `queued`. They are read again from their start, under their former ids.
    fn find_begun(&mut self, entries: &mut [&mut Entry], queued: &mut Vec<FileStat>, survey: &Survey) {
        let last_written = last_written(self.before).unwrap_or(0);
        for (id, head) in self.begun_files(queued) {
            let is_same_file = |at: &FileStat| at.id.birth != 0 && is_same_after_boot(id, at.id);
            let found = entries.iter_mut().find(|entry| {
                entry.contents == Contents::Unknown
                    && (is_same_file(&entry.at) || entry.at.mtime >= last_written)
                    && head.is_in(&entry.at, self.disk).unwrap_or(false)
            });
            let Some(entry) = found else { continue };

            // A short head may be a banner, and needs a second sign. Without one, the file's sighting reports
            // the loss.
            if head.len() == HEAD_LIMIT || is_same_file(&entry.at) || survey.has_rotated_name(&entry.at) {
                entry.contents = Contents::Own;
                queued.push(entry.at.clone());
            } else {
                entry.contents = Contents::Known;
            }
        }
    }

    /// The identities and first bytes of the generations that a power cut may have shortened, and of those
    /// with only a sighting, unless the log has such a file already or among `queued`.
    fn begun_files(&mut self, queued: &[FileStat]) -> Vec<(FileId, Span)> {
        let log = &*self.log;
        let shortened = log.cursor.files.iter().filter(|file| {
            file.state == FileState::Missing
                && file.print.head.len() == HEAD_LIMIT
                && file
                    .print
                    .generation
                    .is_some_and(|id| may_be_shortened(id, self.follows_crash, &log.sightings))
        });
        let sighted = log.sightings.iter().filter(|sighting| !log.has_id(sighting.id));
        let mut begun = Vec::from_iter(shortened.map(|file| (file.at.id, file.print.head)));
        begun.extend(sighted.map(|sighting| (sighting.file, sighting.head)));

        let found = log.cursor.files.iter().filter(|file| file.state != FileState::Missing);
        let near = Vec::from_iter(found.map(|file| &file.at).chain(queued));
        begun.retain(|(_, head)| !near.iter().any(|file| head.is_in(file, self.disk).unwrap_or(false)));
        begun
    }
}

fn last_written(log: &Log) -> Option<u64> {
    log.owned().map(|(at, _)| at.mtime).max()
}

/// Where the newest file that was known `before` is now, unless it is missing or still at the log's path.
fn last_file_now(before: &Log, after: &Log) -> Option<Arc<str>> {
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
fn seen_until(before: &Log, after: &Log, survey: &Survey) -> Option<u64> {
    // Where the last file has gone, the others have gone too. If that is among the siblings, they are found.
    // The files that a link has passed over had other names from the start, and so are no siblings.
    let is_among_siblings =
        last_file_now(before, after).is_some_and(|path| is_surveyed(&path, &survey.locations));
    if is_among_siblings && survey.former_target.is_none() {
        return None;
    }

    let last_written = last_written(before)?;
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
