//! Decides which log reads a file. A file can appear under several selected names, through links, renames and
//! copies; only one log reads it. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::log::{Log, Role};
use super::names::{RotatedName, Stamp, origins};
use super::{Change, Tail};
use crate::file_identity::{Disk, FileId, FileStat, Fingerprint, is_read_error, uncompressed_name};
use crate::input::Input;
use crate::pattern::{join, split};
use crate::text::Framer;
use crate::unread::Reason;

/// How long a file that looks like a copy of a log waits for that log's truncation.
const COPY_WAIT: Duration = Duration::from_secs(3);
/// It waits another second for each so many bytes, since copying takes time.
const COPY_RATE: u64 = 4 << 20;
/// Departed logs with the same first line that a new file is compared with.
const COMPARISON_LIMIT: usize = 16;

/// The ownership of a file that has appeared at a selected path.
pub enum Claim {
    /// No log knows it.
    Free,
    /// It is another log's, or may turn out to be.
    Taken,
    /// It was moved here, and its former log has given up this read state.
    Moved(Fingerprint, Framer),
}

impl<D: Disk> Tail<D> {
    /// Decides which log owns the file `at`, which `input` has found.
    pub(super) fn claim(&mut self, at: &FileStat, input: &Arc<Input>) -> Claim {
        let held_since = self.held.remove(&at.path);
        let owner = self.owner(at, &at.path);
        if owner.is_none() && self.is_rotated_copy(at, held_since) {
            return Claim::Taken;
        }

        let Some((path, id)) = owner.or_else(|| self.departed_original(at)) else { return Claim::Free };
        let Some(log) = self.logs.get_mut(&path) else { return Claim::Free };
        if let Some(owner_input) = &log.input {
            let there = self.disk.stat(&path).ok();
            if there.as_ref().is_some_and(|there| there.id == at.id) {
                self.report(&at.path, Reason::Duplicate, format!("it is read as {path}"));
                self.polled.insert(path);
                return Claim::Taken;
            }

            let base = split(&path).1;
            let name = split(&at.path).1;
            let is_draining = log.cursor.files.iter().any(|file| file.at.id == id);
            // A rotated file stays with its log, which reads it before the newer ones. Without a rotated
            // name, a file that is still being read stays if it has a successor, or if another input would
            // send its rest by other rules.
            let is_rotated = (base != name && RotatedName::parse(base, name).is_some())
                || (is_draining && (there.is_some() || !Arc::ptr_eq(owner_input, input)));
            if is_rotated && id.is(at.id) {
                self.update_rotated_path(&path, at);
                return Claim::Taken;
            }
        }

        // The former log gives the file up.
        let claim = if let Some(index) = log.cursor.files.iter().rposition(|file| file.at.id == id) {
            let file = log.cursor.files.remove(index);
            Claim::Moved(file.print, file.framer)
        } else if let Some(index) = log.archive.iter().rposition(|old| old.at.id == id) {
            Claim::Moved(log.archive.remove(index).print, Framer::default())
        } else {
            Claim::Free
        };
        self.inodes.remove(&(id.ino, Arc::clone(&path)));
        self.disk.close(id);
        self.note(&path, Change::Archive);
        self.polled.insert(path);
        claim
    }

    /// Updates the path of one of a log's rotated files, and queues the log if anything changed.
    pub(super) fn update_rotated_path(&mut self, path: &Arc<str>, at: &FileStat) {
        let Some(log) = self.logs.get_mut(path).filter(|log| log.input.is_some()) else { return };
        let mut has_changed = false;
        for file in log.cursor.files.iter_mut().filter(|file| file.at.id.is(at.id)) {
            if file.at.is_compressed() == at.is_compressed()
                && !self.disk.stat(&file.at.path).is_ok_and(|there| there.id == at.id)
            {
                file.at.path = Arc::clone(&at.path);
                has_changed = true;
            }
        }
        for old in log.archive.iter_mut().filter(|old| old.at.id.is(at.id)) {
            has_changed |= old.at.len != at.len;
            old.at.path = Arc::clone(&at.path);
        }

        if has_changed {
            log.is_stale = true;
            self.enqueue(path);
        }
    }

    /// Whether the file belongs to one of the logs from whose names its name is derived.
    fn is_rotated_copy(&mut self, at: &FileStat, held_since: Option<Duration>) -> bool {
        for (path, name) in self.origins_of(&at.path) {
            // It may be a copy that has just begun. It has no line to miss, and is noticed again when it
            // grows.
            let first_data = self.disk.next_data(at, 0);
            self.disk.close(at.id);
            if matches!(first_data, Ok(None)) {
                return true;
            }

            let role = |log: &Log| {
                let old = log.archive.iter().find(|old| old.at.id == at.id && !old.absent);
                old.filter(|old| old.at.len == at.len).map(|old| old.role)
            };
            if self.logs.get(&path).is_some_and(|log| role(log).is_none()) {
                self.locate(&path);
                self.enqueue(&path);
            }

            let Some(log) = self.logs.get(&path) else { continue };
            if log.reads(at.id) || log.awaits(at.id) || role(log) == Some(Role::Read) {
                return true;
            }
            // Under a name such as `app.log.1`, a copy is one for good. Under another it may be a log of its
            // own that begins alike, so it is held only until the original should have been truncated.
            let is_copy = matches!(role(log), Some(Role::CopyOf(_)));
            if is_copy && !name.scheme.infix && name.scheme.stamp != Stamp::Other {
                self.report(&at.path, Reason::Duplicate, format!("it is a copy of {path}"));
                return true;
            }

            // The wait begins once the log's files have been located, which a failing disk only delays.
            let will_be_located =
                if log.has_failed { first_data.as_ref().is_err_and(is_read_error) } else { log.is_stale };
            let since = if will_be_located { self.now } else { held_since.unwrap_or(self.now) };
            if (is_copy || role(log).is_none())
                && self.now < since + COPY_WAIT + Duration::from_secs(at.len / COPY_RATE)
            {
                self.held.insert(Arc::clone(&at.path), since);
                return true;
            }
        }
        false
    }

    /// The logs for which `path` is the path of a rotated file.
    pub(super) fn origins_of(&self, path: &str) -> Vec<(Arc<str>, RotatedName)> {
        let mut origins = self.namesakes_of(path);
        // `app-1.log` may be the log of another instance, until `app.log` is seen to rotate that way.
        origins.retain(|(log, name)| {
            name.scheme.stamp != Stamp::Instance || self.logs[log].cursor.scheme == Some(name.scheme)
        });
        origins
    }

    /// The logs from whose names `path` may be derived.
    pub(super) fn namesakes_of(&self, path: &str) -> Vec<(Arc<str>, RotatedName)> {
        let (directory, name) = split(path);
        let mut logs: Vec<_> =
            origins(name).filter_map(|origin| self.logs.get(&*join(directory, &origin))).collect();
        let rotates_here = |input: &Arc<Input>| input.rotated_to.iter().any(|to| to == directory);
        if self.inputs.iter().any(rotates_here) {
            logs.extend(self.logs.values().filter(|log| log.input.as_ref().is_some_and(rotates_here)));
        }

        let followed = logs.into_iter().filter(|log| log.input.is_some() && split(&log.path).1 != name);
        let named = followed
            .filter_map(|log| Some((Arc::clone(&log.path), RotatedName::parse(split(&log.path).1, name)?)));
        named.collect()
    }

    /// The log that has left its path and whose file `at` is a copy of, as after a move to another device.
    fn departed_original(&mut self, at: &FileStat) -> Option<(Arc<str>, FileId)> {
        if self.departed.is_empty() {
            return None;
        }
        let first = Fingerprint::take(at, 0, &mut self.disk).ok().filter(|print| !print.is_blank())?.first;
        let entries = self.departed.range((first, Arc::default())..).take_while(|(line, _)| *line == first);
        entries.take(COMPARISON_LIMIT).filter(|(_, path)| *path != at.path).find_map(|(_, path)| {
            let (known, print) = self.logs.get(path)?.owned().next()?;
            let is_plausible = print.is_distinctive() || known.mtime == at.mtime;
            (is_plausible && print.matches(at, &mut self.disk)).then(|| (Arc::clone(path), known.id))
        })
    }

    /// Whether a log other than `except` has this very file, or has had it before its compression.
    pub(super) fn is_of_other_log(&mut self, file: &FileStat, except: &str) -> bool {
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
        let is_copy =
            log.owned().any(|(at, print)| is_original(at, print) && print.matches(file, &mut self.disk));
        self.disk.close(file.id);
        is_copy
    }

    /// The log, other than `except`, that reads or has read this very file, and the identity it has recorded.
    pub(super) fn owner(&mut self, at: &FileStat, except: &str) -> Option<(Arc<str>, FileId)> {
        let others = logs_with_inode(&self.inodes, at.id.ino).filter(|path| ***path != *except);
        let mut logs = others.filter_map(|path| self.logs.get(path));
        logs.find_map(|log| {
            let (known, print) = log
                .owned()
                .find(|(known, _)| known.id.is(at.id) && known.is_compressed() == at.is_compressed())?;
            // Inodes are reused, so the identity needs a second sign.
            let is_confirmed = (known.len == at.len && known.mtime == at.mtime)
                || self.disk.stat(&log.path).is_ok_and(|there| there.id == at.id)
                || print.matches(at, &mut self.disk);
            if !log.reads(at.id) {
                self.disk.close(at.id);
            }
            is_confirmed.then(|| (Arc::clone(&log.path), known.id))
        })
    }

    /// The log of whose file `archive` is a copy under an unrelated name. This looks at all logs.
    pub(super) fn original(&mut self, archive: &FileStat) -> Option<Arc<str>> {
        let first = Fingerprint::take(archive, 0, &mut self.disk).map(|print| print.first).ok();
        let mut is_original = |(known, print): (&FileStat, &Fingerprint)| {
            let is_plausible = print.is_distinctive() || known.mtime == archive.mtime;
            first == Some(print.first) && is_plausible && print.matches(archive, &mut self.disk)
        };
        let original =
            self.logs.values().find(|log| log.has_archived(archive) || log.owned().any(&mut is_original));
        self.disk.close(archive.id);
        original.map(|log| Arc::clone(&log.path))
    }

    /// Enters a log into the indexes, or takes it out of them before it changes.
    pub(super) fn index(&mut self, path: &str, is_present: bool) {
        fn set<T: Ord>(index: &mut BTreeSet<T>, entry: T, is_present: bool) {
            if is_present {
                index.insert(entry)
            } else {
                index.remove(&entry)
            };
        }

        let Some(log) = self.logs.get(path) else { return };
        for (at, _) in log.owned() {
            set(&mut self.inodes, (at.id.ino, Arc::clone(&log.path)), is_present);
        }
        if let Some(target) = &log.cursor.target {
            set(&mut self.links, (Arc::clone(target), Arc::clone(&log.path)), is_present);
        }
        let has_departed = log.cursor.live().is_none() || log.input.is_none();
        if has_departed && let Some((_, print)) = log.owned().next() {
            set(&mut self.departed, (print.first, Arc::clone(&log.path)), is_present);
        }
    }
}

/// The logs that have, or have had, a file with this inode number.
pub fn logs_with_inode(inodes: &BTreeSet<(u64, Arc<str>)>, inode: u64) -> impl Iterator<Item = &Arc<str>> {
    let entries = inodes.range((inode, Arc::default())..).take_while(move |(other, _)| *other == inode);
    entries.map(|(_, path)| path)
}
