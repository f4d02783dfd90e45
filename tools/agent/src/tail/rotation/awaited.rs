//! Keeps the rotated files that can't be read yet. Pure.
//!
//! Such a file is *awaited*: the archive lists it, so that newer files need not wait, and each search tries
//! it again. Whether it was at the log's path is decided when it is first found, since the files that show
//! that move on. It is lost if it goes before it was read.

use std::io;

use super::Search;
use crate::file_identity::{FileStat, Fingerprint, HEAD_LIMIT, NANOS_PER_SECOND};
use crate::tail::log::{Archived, FileState, Generation};
use crate::tail::survey::Sibling;

/// Whether `archive` has the time of `original`, as gzip gives it. Some compressors round it down to the
/// second.
fn has_time_of(archive: &FileStat, original: &FileStat) -> bool {
    let rounded = original.mtime - original.mtime % NANOS_PER_SECOND;
    archive.is_compressed() && [original.mtime, rounded].contains(&archive.mtime)
}

impl Search<'_> {
    /// Takes the fingerprint of a generation that has left the path without one. If that file has data and
    /// has never been readable, it is awaited instead, and the caller drops the generation as `Missing`.
    pub(super) fn settle_blank(&mut self, file: &mut Generation) {
        let was_denied = if file.state == FileState::Rotated {
            let print = Fingerprint::take(&file.at, 0, self.disk);
            let is_denied =
                print.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied);
            file.print = print.unwrap_or_default();
            is_denied
        } else {
            // No search of a new log has got this far. The census reports the file of a restored one.
            self.log.cursor.cutoff.is_some() && !self.log.is_restored && !file.at_end
        };

        if was_denied && file.at.len > 0 {
            file.state = FileState::Missing;
            self.log.archive.push(Archived::awaited(file.at.clone()));
        }
    }

    /// Takes the awaited files out of the archive, and marks them among the siblings, also after compression.
    pub(super) fn find_awaited(&mut self, siblings: &mut [Sibling]) {
        let awaited = Vec::from_iter(self.log.archive.extract_if(.., |old| old.is_awaited));
        // The file at the path is listed too, or it could go unnoticed before it is ever seen rotated.
        self.log.archive.extend(self.denied.filter(|file| file.len > 0).cloned().map(Archived::awaited));

        for Archived { at, .. } in awaited {
            if self.is_at_path(&at)
                || self.denied.is_some_and(|file| file.id.is(at.id))
                || self.log.reads(at.id)
            {
                continue;
            }

            let is_repacked = |file: &FileStat| {
                (file.mtime == at.mtime || has_time_of(file, &at))
                    && self.log.archive.iter().all(|old| old.at.id != file.id)
            };
            let same = siblings.iter().position(|sibling| sibling.at.id.is(at.id));
            let found = same.or_else(|| siblings.iter().position(|sibling| is_repacked(&sibling.at)));
            match found {
                Some(index) => siblings[index].is_awaited = true,
                None => self.findings.vanished.push(at),
            }
        }
    }

    /// Decides about a sibling that can't be read. It is reported only if the log needs it.
    pub(super) fn defer(&mut self, sibling: Sibling, error: io::Error, vanished: &mut Vec<Archived>) {
        let at = &sibling.at;
        let is_incomplete = error.kind() == io::ErrorKind::InvalidData;
        if !sibling.is_awaited {
            if let Some(index) = vanished.iter().position(|old| !old.absent && has_time_of(at, &old.at)) {
                self.keep(vanished.remove(index), sibling.at);
                return;
            }
            if error.kind() == io::ErrorKind::NotFound || self.is_unreadable_copy(at, vanished) {
                return;
            }
        }

        // A file with a wrong mode may have been passed over by a release that kept no list of those.
        let live = self.log.cursor.live();
        let is_older = !is_incomplete && live.is_some_and(|file| at.id.birth < file.at.id.birth);
        let is_awaited = self.is_unseen_generation(&sibling) || (is_older && self.is_new_rotated(&sibling));
        if is_awaited {
            self.log.archive.push(Archived::awaited(at.clone()));
        }

        // It may also be the copy of a missing generation.
        if is_awaited || self.log.cursor.files.iter().any(|file| file.state == FileState::Missing) {
            self.findings.unreadable.push((sibling.at, error));
        }
    }

    /// Whether an archive is, or is becoming, the copy of a file that the log reads or has just finished.
    fn is_unreadable_copy(&mut self, archive: &FileStat, vanished: &[Archived]) -> bool {
        let found = self.log.cursor.files.iter().filter(|file| file.state != FileState::Missing);
        let finished = self.log.archive.iter().chain(vanished).filter(|old| !old.absent);
        let mut known =
            found.map(|file| (&file.at, &file.print)).chain(finished.map(|old| (&old.at, &old.print)));

        // A head that is shorter than the limit may be a banner.
        let start =
            Fingerprint::take(archive, 0, self.disk).ok().filter(|start| start.head.len() == HEAD_LIMIT);
        known.any(|(at, print)| match start {
            Some(start) => start.head == print.head,
            None => has_time_of(archive, at) && at.id != archive.id,
        })
    }
}
