//! Finds each generation of a log in the listing: first by identity, then by contents. Pure.

use std::io;
use std::time::Duration;

use super::{Candidate, Search};
use crate::file_identity::{FileStat, Fingerprint, HEAD_LIMIT, Span, is_read_error};
use crate::tail::listing::{Numbering, Sibling, sort_oldest_first};
use crate::tail::log::{Archived, FileState, Generation, Role};
use crate::tail::names::Stamp;

impl Search<'_> {
    /// Extends the live generation's fingerprint over the first bytes that this search saw. A banner alone
    /// would still match after a truncation before the next read, and the lines in the copy would be skipped.
    pub(super) fn extend_live_head(&mut self) {
        if let Some((_, whole)) = self.listing.live.as_ref()
            && let Some(file) = self.log.cursor.files.last_mut()
            && file.state == FileState::Live
            && whole.head.start() == file.print.head.start()
            && whole.head.len() > file.print.head.len()
        {
            file.print = Fingerprint { mark: file.print.mark, generation: file.print.generation, ..*whole };
        }
    }

    /// Finds each generation at the path, under another name, or behind its open descriptor.
    pub(super) fn locate_by_identity(&mut self) -> io::Result<()> {
        let mut files = std::mem::take(&mut self.log.cursor.files);
        let mut has_live = false;
        for file in files.iter_mut().rev() {
            // Without a birth time, the inode of an unread file that has left the path may be another file's
            // by now.
            let may_be_reused =
                file.at.id.birth == 0 && file.state != FileState::Live && file.print.position() == 0;
            let found = match self.listing.live.as_ref().filter(|(live, _)| live.id.is(file.at.id)) {
                Some(_) if may_be_reused => None,
                Some((live, _)) if !has_live && file.print.is_in(live, self.contents)? => {
                    has_live = true;
                    Some((live.clone(), FileState::Live))
                }
                // The inode is still at the path, but no longer holds this generation.
                Some((live, _)) => {
                    // A busy file may have got further lines between the last read and the truncation.
                    let quiet_for = Duration::from_nanos(live.mtime.saturating_sub(file.at.mtime));
                    if quiet_for < self.run.idle_after {
                        file.at_end = false;
                    }
                    file.truncate(self.run.now);
                    self.findings.truncated = true;
                    None
                }
                None if file.is_truncated() => None,
                None => self.find_renamed(file),
            };
            let (at, state) = found.unwrap_or_else(|| (file.at.clone(), FileState::Missing));
            file.move_to(&at, state, self.run.now);
            if file.print.is_blank() && state != FileState::Live {
                self.settle_blank(file);
            }
        }

        // If a file that was empty has gone, whatever it held later is found as an unseen generation.
        files.retain(|file| file.state != FileState::Missing || !file.print.is_blank());
        files.sort_by_key(|file| file.state == FileState::Live);
        self.log.cursor.files = files;
        Ok(())
    }

    /// The file that has a generation's identity and contents, away from the log's path. If the disk fails to
    /// show the contents, the generation is missing, and its file is awaited.
    fn find_renamed(&mut self, file: &Generation) -> Option<(FileStat, FileState)> {
        let siblings = &self.listing.siblings;
        let id = file.at.id;
        // Without a birth time the inode may have been reused, which a short fingerprint can't show. The
        // order of names can. The inode may have been freed if the file was rotated unseen or compressed.
        let is_ambiguous = file.print.may_miss_inode_reuse(id)
            && siblings.iter().any(|sibling| {
                sibling.at.id == id && sibling.at.len > file.at.len && self.has_rotated_name(sibling)
            });
        if is_ambiguous {
            let may_be_freed = file.state == FileState::Live
                || file.has_compressed_copy(&self.log.archive)
                || self.has_copy_among(&file.at, &file.print, &self.newly_compressed(siblings));
            if may_be_freed {
                return None;
            }
        }

        let at = self.listing.find(id)?.clone();
        if at.is_compressed() != file.at.is_compressed() {
            return None;
        }
        let is_unchanged = at.is_compressed() && at.len == file.at.len && at.mtime == file.at.mtime;
        if is_unchanged {
            return Some((at, FileState::Rotated));
        }

        match file.print.is_in(&at, self.contents) {
            Ok(true) => Some((at, FileState::Rotated)),
            Err(error) if is_read_error(&error) => {
                if self.listing.files().any(|listed| *listed == at) {
                    self.log.archive.push(Archived::awaited(at.clone()));
                }
                Some((at, FileState::Missing))
            }
            Ok(false) | Err(_) => None,
        }
    }

    /// Takes out the copies of rotated generations, so that a newer one with the same banner isn't located in
    /// them.
    pub(super) fn set_copies_aside(&mut self, candidates: &mut Vec<Candidate>) {
        for candidate in std::mem::take(candidates) {
            let original = self.original_of(&candidate);
            let files = &self.log.cursor.files;
            let is_sought = files.iter().any(|file| {
                file.state == FileState::Missing
                    && file.at.len == candidate.whole.position()
                    && file.print.head == candidate.whole.head
            });
            let is_of_rotated = original.is_some_and(|index| files[index].state == FileState::Rotated);
            if is_sought || !is_of_rotated || !self.archive_if_copy(&candidate) {
                candidates.push(candidate);
            }
        }
    }

    /// A file of which only a banner was read looks intact after a truncation. Its copy shows otherwise.
    pub(super) fn detect_hidden_truncation(&mut self, candidates: &[Candidate]) -> bool {
        let is_short = |file: &&Generation| !file.print.is_blank() && !file.print.is_distinctive();
        let Some(file) = self.log.cursor.live().filter(is_short).cloned() else { return false };
        let is_truncated = candidates.iter().any(|Candidate { sibling, whole, .. }| {
            self.has_rotated_name(sibling)
                && file.print.matches(&sibling.at, self.contents)
                && !whole.matches(&file.at, self.contents)
        });
        if is_truncated && let Some(live) = self.log.cursor.files.last_mut() {
            live.truncate(self.run.now);
            self.findings.truncated = true;
        }
        is_truncated
    }

    /// Finds the missing generations in copies: beside the log, or at its path.
    pub(super) fn locate_by_contents(&mut self, candidates: &mut Vec<Candidate>) {
        let mut index = 0;
        while let Some(mut file) = self.log.cursor.files.get(index).cloned() {
            index += 1;
            if file.state != FileState::Missing {
                continue;
            }

            let at_path = self.replacement(&file.at, &file.print, file.moved < self.run.now);
            let end = self.first_copy_of_newer(index - 1, candidates).unwrap_or(candidates.len());
            let copy = candidates[..end].iter().position(|Candidate { sibling, whole, .. }| {
                let may_be_copy = match sibling.distant {
                    // A short fingerprint may be of a banner. The copy is then the oldest file written since.
                    Some(distant) => {
                        (distant.is_named_alike || file.print.head.len() == HEAD_LIMIT)
                            && sibling.at.is_written_since(file.at.mtime)
                    }
                    None => {
                        sibling.name.scheme.stamp != Stamp::Instance
                            || sibling.at.is_compressed()
                            || file.is_truncated()
                    }
                };
                let is_plausible = file.print.is_distinctive() || may_be_copy;
                if !is_plausible || !file.print.matches(&sibling.at, self.contents) {
                    return false;
                }

                // If the file at the path has all that this copy has, the generation goes on there.
                let continues_at_path = at_path
                    .as_ref()
                    .is_some_and(|live| file.print.is_distinctive() && whole.matches(live, self.contents));
                !continues_at_path
            });

            if copy.is_none()
                && let Some(live) = at_path
            {
                file.move_to(&live, FileState::Live, self.run.now);
                index -= 1;
                let files = &mut self.log.cursor.files;
                files.remove(index);
                // No position is lost: `replacement` has checked that the live generation is unread.
                files.retain(|other| other.state != FileState::Live);
                files.push(file);
                continue;
            }

            let found = copy.or_else(|| candidates.iter().position(|copy| self.is_short_copy(&file, copy)));
            if let Some(found) = found {
                let Candidate { sibling, whole, .. } = candidates.remove(found);
                // A copy that ends before the position has no unread line, so reading resumes at its end.
                let mark =
                    if whole.position() < file.print.position() { whole.mark } else { file.print.mark };
                file.print = Fingerprint { mark, generation: file.print.generation, ..whole };
                file.move_to(&sibling.at, FileState::Rotated, self.run.now);
                // The copy's end is seen here, and a paused log may get no turn before the copy goes too.
                file.is_finished = whole.position() == file.print.position();
                self.log.cursor.files[index - 1] = file;
            }
        }
    }

    /// The first candidate that a newer missing generation matches with more bytes than the one at `index`
    /// could. That candidate and those after it share at most a banner with the older generation.
    fn first_copy_of_newer(&mut self, index: usize, candidates: &[Candidate]) -> Option<usize> {
        let (file, newer) = self.log.cursor.files[index..].split_first()?;
        candidates.iter().position(|candidate| {
            newer.iter().any(|newer| {
                newer.state == FileState::Missing
                    && newer.print.head.len() > file.print.head.len()
                    && file.print.matches(&candidate.sibling.at, self.contents)
                    && newer.print.matches(&candidate.sibling.at, self.contents)
            })
        })
    }

    /// The file at the path, if it is a copy of `old` and nothing has been read from it. A short file that
    /// was deleted and then written again is new, even with the same lines.
    fn replacement(&mut self, old: &FileStat, print: &Fingerprint, was_gone: bool) -> Option<FileStat> {
        let (live, _) = self.listing.live.as_ref()?;
        let is_unread = self.log.cursor.live().is_none_or(|file| file.print.position() == 0);
        let is_recreated = live.id.ino == old.id.ino
            && live.id.dev == old.id.dev
            && !live.id.is(old.id)
            && live.len == old.len;
        let is_plausible = print.is_distinctive() || live.mtime == old.mtime || !(was_gone || is_recreated);
        (is_unread && is_plausible && !print.is_blank() && print.matches(live, self.contents))
            .then(|| live.clone())
    }

    /// Whether this is the file's copy, made before the last lines that were read from the file itself.
    fn is_short_copy(&mut self, file: &Generation, copy: &Candidate) -> bool {
        let print = file.print;
        // It may as well be the copy of a shortened file, whose last lines were written after the boot.
        if self.run.follows_crash && print.head.len() == HEAD_LIMIT && copy.whole.head == print.head {
            return false;
        }

        let length = copy.whole.position();
        let start = if length < print.head.end() { print.first } else { print.head };
        (file.is_truncated() || copy.copy_of == Some(file.serial))
            && copy.sibling.distant.is_none()
            && length < print.position().max(print.head.end())
            && start.is_in(&copy.sibling.at, self.contents).unwrap_or(false)
    }

    /// Gives the file at the path a generation: that of a file it replaces, or a new one.
    pub(super) fn adopt_live(&mut self, vanished: &mut Vec<Archived>, has_rotated: bool) {
        let Some((live, whole)) = self.listing.live.as_ref() else { return };
        if self.log.cursor.live().is_some_and(|file| !file.print.is_blank()) {
            return;
        }

        // A file that a copy was renamed over is still open, but has no name of its own. An editor keeps it
        // as `NAME~`.
        let previous = self.log.cursor.files.iter().rfind(|file| file.state != FileState::Live).cloned();
        let replaced = previous.filter(|file| {
            file.state == FileState::Rotated
                && *file.at.path.trim_end_matches('~') == *self.log.path
                && self.replacement(&file.at, &file.print, has_rotated || file.moved < self.run.now).is_some()
                && Fingerprint::take(&file.at, file.at.len, self.contents)
                    .is_ok_and(|all| all.matches(live, self.contents))
        });
        if replaced.is_some() {
            self.log.cursor.files.retain(|file| file.state != FileState::Live);
        }

        // A file that was read and has come back keeps its position. Any other is read from its start.
        let returned = vanished.iter().rposition(|old| {
            old.role == Role::Read
                && self.replacement(&old.at, &old.print, has_rotated || !old.at.id.is(live.id)).is_some()
        });
        let print = match returned {
            Some(index) => vanished.remove(index).print,
            None => Fingerprint { mark: Span::default(), ..*whole },
        };
        match self.log.cursor.files.last_mut() {
            Some(file) if replaced.is_some() => file.move_to(live, FileState::Live, self.run.now),
            Some(file) if file.state == FileState::Live => {
                file.print = print;
                file.at_end = false;
            }
            _ => {
                let newest = self.log.cursor.files.last();
                let is_reused = self.findings.truncated && newest.is_some_and(Generation::is_truncated);
                let file = self.log.cursor.add(live.clone(), print, FileState::Live, self.run.now);
                file.reused_at = is_reused.then_some(live.mtime);
            }
        }
    }

    /// The rotated files that come before any missing one, oldest first: all that were read, and the
    /// generations that `include` accepts.
    pub(super) fn rotated_siblings(
        &self,
        include: impl Fn(&Generation) -> bool,
    ) -> impl Iterator<Item = &Sibling> {
        let siblings = &self.listing.siblings;
        let read = self.log.archive.iter().filter(|old| old.role == Role::Read).map(|old| old.at.id);
        let rotated = self
            .log
            .cursor
            .files
            .iter()
            .take_while(|file| file.state == FileState::Rotated)
            .filter(move |file| include(file))
            .map(|file| file.at.id);
        read.chain(rotated).filter_map(|id| siblings.iter().find(|sibling| sibling.at.id == id))
    }

    /// Sorts oldest first, with the distant files last. Their names show no order.
    pub(super) fn sort(&self, candidates: &mut [Candidate]) {
        candidates.sort_by_key(|Candidate { sibling, .. }| {
            sibling.distant.map(|_| (sibling.at.mtime, sibling.at.id.birth))
        });

        let near = candidates.partition_point(|candidate| candidate.sibling.distant.is_none());
        sort_oldest_first(&mut candidates[..near], |candidate| &candidate.sibling, self.numbering());
    }

    /// Moves each file that this search has queued ahead of the known generations with newer names. Those
    /// keep their order, and no position changes.
    ///
    /// A queued file can be older than a known one if it was last seen empty, or held only a banner and
    /// passed for a copy.
    pub(super) fn order_queued(&mut self, numbering: Numbering) {
        let known = Vec::from_iter(self.before.cursor.files.iter().map(|file| file.serial));
        let may_be_newer = |file: &Generation| known.iter().skip(1).any(|serial| *serial == file.serial);

        for index in 0..self.log.cursor.files.len() {
            let files = &self.log.cursor.files;
            if files[index].state != FileState::Rotated || known.contains(&files[index].serial) {
                continue;
            }

            let Some(queued) = self.sibling_of(&files[index]) else { continue };
            let is_newer = |other: &Sibling| {
                let mut pair = [other, queued];
                sort_oldest_first(&mut pair, |sibling| sibling, numbering);
                pair[0].at.id == queued.at.id
            };
            let first_newer = files[..index]
                .iter()
                .position(|file| may_be_newer(file) && self.sibling_of(file).is_some_and(is_newer));
            if let Some(first_newer) = first_newer {
                self.log.cursor.files[first_newer..=index].rotate_right(1);
            }
        }
    }

    /// The sibling whose name shows a generation's age: its file, or a copy if that is deleted and open.
    fn sibling_of(&self, file: &Generation) -> Option<&Sibling> {
        let mut ids = std::iter::once(file.at.id).chain(file.copies(&self.log.archive).map(|copy| copy.id));
        ids.find_map(|id| self.listing.siblings.iter().find(|sibling| sibling.at.id == id))
    }

    /// Archives a candidate that is the copy of a generation. Returns whether it is one.
    pub(super) fn archive_if_copy(&mut self, candidate: &Candidate) -> bool {
        let Candidate { sibling, whole, copy_of } = candidate;
        let Some(index) = self.original_of(candidate) else {
            // An earlier search may have taken it for a copy of a generation that has been read as far.
            let original = self.log.cursor.files.iter().find(|file| Some(file.serial) == *copy_of);
            let Some(file) = original.filter(|file| whole.position() <= file.print.position()) else {
                return false;
            };
            self.archive(sibling.at.clone(), *whole, Role::CopyOf(file.serial));
            return true;
        };

        let file = &mut self.log.cursor.files[index];
        let role = Role::CopyOf(file.serial);
        if file.state == FileState::Rotated && !file.at.is_compressed() && whole.position() > file.at.len {
            // Of two copies, the longer one is read.
            let shorter = file.at.clone();
            file.move_to(&sibling.at, FileState::Rotated, self.run.now);
            let print = Fingerprint::take(&shorter, shorter.len, self.contents).unwrap_or_default();
            self.archive(shorter, print, role);
        } else {
            self.archive(sibling.at.clone(), *whole, role);
        }
        true
    }

    /// The index of the generation that a candidate is a copy of, by preference one of the same length.
    /// Among equal generations, one without a copy comes first: each needs its own once its file has gone.
    fn original_of(&mut self, candidate: &Candidate) -> Option<usize> {
        let files = &self.log.cursor.files;
        let mut indexes: Vec<_> = (0..files.len()).collect();
        indexes.sort_by_key(|index| {
            let file = &files[*index];
            let has_copy = file.copies(&self.log.archive).next().is_some();
            (file.state == FileState::Live, file.at.len != candidate.whole.position(), has_copy)
        });
        indexes.into_iter().find(|index| self.is_copy(*index, candidate))
    }

    /// Whether a candidate is a copy of the generation at `index`. Short files need more evidence than equal
    /// bytes.
    fn is_copy(&mut self, index: usize, Candidate { sibling, whole, .. }: &Candidate) -> bool {
        let file = &self.log.cursor.files[index];
        let is_plausible = match file.state {
            FileState::Missing => return false,
            _ if whole.is_distinctive()
                || sibling.distant.is_some()
                || matches!(sibling.name.scheme.stamp, Stamp::Backup | Stamp::Other) =>
            {
                true
            }
            FileState::Live => {
                let is_older = sibling.at.id.birth != 0 && sibling.at.id.birth <= file.at.id.birth;
                let is_same_file = self.before.cursor.live().is_some_and(|old| self.is_at_path(&old.at));
                file.print.position() > 0 || !(sibling.at.is_compressed() || (is_older && !is_same_file))
            }
            FileState::Rotated => {
                (sibling.at.is_compressed() || sibling.at.len == file.at.len)
                    && self.listing.named(&file.at).is_none()
            }
        };

        // Either the generation's file has all of the candidate, or the candidate has all that was read.
        (is_plausible && whole.matches(&file.at, self.contents))
            || (file.print.is_distinctive() && file.print.matches(&sibling.at, self.contents))
    }

    pub(super) fn archive(&mut self, at: FileStat, print: Fingerprint, role: Role) {
        self.log.archive.push(Archived::new(at, print, role));
    }
}
