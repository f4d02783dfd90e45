//! Keeps the rotated files that can't be read yet. Pure.
//!
//! Such a file is *awaited*: the archive lists it, so that newer files need not wait, and each search tries
//! it again. The census decides only once whether the file was at the log's path, since the files that show
//! that move on. It is lost if it goes before it was read.

use std::io;

use super::Search;
use crate::file_identity::{FileStat, Fingerprint, HEAD_LIMIT, NANOS_PER_SECOND};
use crate::tail::listing::Sibling;
use crate::tail::log::{Archived, FileState, Generation};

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
            let print = Fingerprint::take(&file.at, 0, self.contents);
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
    /// Returns those that have gone.
    pub(super) fn find_awaited(&mut self, siblings: &mut [Sibling]) -> Vec<FileStat> {
        let mut gone = Vec::new();
        let awaited = Vec::from_iter(self.log.archive.extract_if(.., |old| old.is_awaited));
        // The file at the path is listed too, or it could go unnoticed before it is ever seen rotated.
        self.log
            .archive
            .extend(self.listing.denied.as_ref().filter(|file| file.len > 0).cloned().map(Archived::awaited));

        for Archived { at, .. } in awaited {
            if self.is_at_path(&at)
                || self.listing.denied.as_ref().is_some_and(|file| file.id.is(at.id))
                || self.log.reads(at.id)
            {
                continue;
            }

            let is_repacked = |file: &FileStat| {
                (file.mtime == at.mtime || has_time_of(file, &at))
                    && self.log.archive.iter().all(|old| old.at.id != file.id)
            };
            let same = siblings.iter().position(|sibling| sibling.at.id.is(at.id));
            let found = same.or_else(|| {
                siblings.iter().position(|sibling| sibling.distant.is_none() && is_repacked(&sibling.at))
            });
            match found {
                Some(index) => siblings[index].is_awaited = true,
                None => gone.push(at),
            }
        }

        gone.retain(|at| !self.mark_grown_archive(at, siblings));
        gone
    }

    /// Marks the archive of an awaited file that was at the log's path a moment ago, and may have been
    /// written since. Returns whether there is one.
    fn mark_grown_archive(&self, awaited: &FileStat, siblings: &mut [Sibling]) -> bool {
        let was_away = self.before.is_restored || self.run.stall_end.is_some();
        if was_away || awaited.path != self.log.path {
            return false;
        }

        let new_archives = siblings.iter_mut().filter(|sibling| {
            let is_new = !sibling.is_awaited && self.log.archive.iter().all(|old| old.at.id != sibling.at.id);
            is_new
                && sibling.distant.is_none()
                && sibling.at.is_compressed()
                && sibling.at.is_written_since(awaited.mtime)
        });
        let Some(archive) = new_archives.min_by_key(|sibling| sibling.times()) else { return false };
        archive.is_awaited = true;
        true
    }

    /// Whether a sibling that can't be read has gone, or is a known file in a new form. An archived file goes
    /// back to the archive.
    pub(super) fn explains_unreadable(
        &mut self,
        sibling: &Sibling,
        error: &io::Error,
        vanished: &mut Vec<Archived>,
    ) -> bool {
        if sibling.is_awaited {
            return false;
        }

        let at = &sibling.at;
        if let Some(index) = vanished.iter().position(|old| !old.absent && has_time_of(at, &old.at)) {
            self.keep(vanished.remove(index), at.clone());
            return true;
        }
        error.kind() == io::ErrorKind::NotFound || self.is_unreadable_copy(at, error, vanished)
    }

    /// Whether an archive is, or is becoming, the copy of a file that the log reads or has just finished.
    fn is_unreadable_copy(&mut self, archive: &FileStat, error: &io::Error, vanished: &[Archived]) -> bool {
        let found = self.log.cursor.files.iter().filter(|file| file.state != FileState::Missing);
        let finished = self.log.archive.iter().chain(vanished).filter(|old| !old.absent);
        let mut known =
            found.map(|file| (&file.at, &file.print)).chain(finished.map(|old| (&old.at, &old.print)));

        // A head that is shorter than the limit may be a banner.
        let start =
            Fingerprint::take(archive, 0, self.contents).ok().filter(|start| start.head.len() == HEAD_LIMIT);

        // A compressor sets the time last. Until then the archive has the time of its last write, which a
        // busy log shares if both are written in one tick of the kernel's clock.
        let is_incomplete = error.kind() == io::ErrorKind::InvalidData;
        known.any(|(at, print)| match start {
            Some(start) => start.head == print.head,
            None => !is_incomplete && has_time_of(archive, at) && at.id != archive.id,
        })
    }
}
