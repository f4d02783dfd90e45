//! Decides about each file that matches neither a generation nor the archive. Such a file is read if its name
//! allows that, and is otherwise lost, unless it is old or has never been at the log's path. Pure.

use std::io;
use std::time::Duration;

use super::{Candidate, Search};
use crate::file_identity::{FileStat, Fingerprint, HEAD_LIMIT, Span};
use crate::tail::denied::may_hide_copy;
use crate::tail::listing::Sibling;
use crate::tail::log::{Archived, FileState, Generation, Role};
use crate::tail::losses::{Cause, Loss};
use crate::tail::names::Stamp;
use crate::tail::succession::succeeds;

pub struct UnknownFile {
    pub sibling: Sibling,
    pub examination: Examination,
}

pub enum Examination {
    Complete(Candidate),
    /// The file is old, excluded, another log's or packed. The fingerprint is enough to recognise it again.
    Skipped(Fingerprint),
    Failed(io::Error),
}

impl From<Candidate> for UnknownFile {
    fn from(candidate: Candidate) -> Self {
        Self { sibling: candidate.sibling.clone(), examination: Examination::Complete(candidate) }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum FileVerdict {
    /// The log reads the file, or will once that is possible.
    Read,
    PassedOver,
    Excluded,
    /// The file has lines that no log will read.
    Lost,
}

impl Search<'_> {
    /// Queues the files that are to be read, in their order, and counts the lost ones.
    pub(super) fn judge(&mut self, mut unknown: Vec<UnknownFile>) -> io::Result<()> {
        let gone_last = self.gone_last(&unknown);
        self.findings.reach = self.reach(gone_last.is_some());

        let may_have_copy = gone_last.as_ref().is_some_and(|last| {
            unknown.iter().any(|file| match &file.examination {
                Examination::Failed(error) => may_hide_copy(&file.sibling.at, error, last),
                Examination::Complete(_) | Examination::Skipped(_) => false,
            })
        });

        let known_count = self.log.cursor.files.len();
        let mut has_unseen = gone_last.as_ref().is_some_and(|last| self.has_unseen_successor(last));
        unknown.sort_by_key(|file| file.sibling.distant.is_some());
        for file in unknown {
            // Of two copies of an unseen file, only one is read.
            if let Examination::Complete(candidate) = &file.examination
                && self.log.cursor.files.len() > known_count
                && self.archive_if_copy(candidate)
            {
                continue;
            }

            let mut verdict = self.verdict(&file);
            has_unseen |= verdict == FileVerdict::Read && !file.sibling.is_awaited;
            if file.sibling.distant.is_some() && self.is_shortened(&file) {
                verdict = FileVerdict::Read;
            }
            self.carry_out(verdict, file)?;
        }

        // A rotator deletes the oldest file first, so only a known file that is still there shows that all
        // later ones are listed.
        let Some(last) = gone_last else { return Ok(()) };
        if !has_unseen {
            return Ok(());
        }

        if !may_have_copy {
            self.findings.losses.push(Loss::of_gap_after(&last));
        } else if let Some(file) = self.log.cursor.files.iter_mut().find(|file| file.at == last) {
            // A missing file with an unseen end is a loss by itself, unless a later census finds it.
            file.at_end = false;
        }
        Ok(())
    }

    fn verdict(&self, UnknownFile { sibling, examination }: &UnknownFile) -> FileVerdict {
        let is_packed = matches!(examination, Examination::Skipped(print) if print.is_packed);
        let is_denied =
            matches!(examination, Examination::Failed(error) if error.kind() != io::ErrorKind::InvalidData);
        let is_missed = match sibling.distant {
            _ if sibling.is_foreign => false,
            _ if sibling.is_awaited => true,
            Some(distant) => distant.is_new,
            None => self.was_at_path(sibling, is_denied),
        };

        if !is_missed {
            FileVerdict::PassedOver
        } else if self.is_excluded(&sibling.at) {
            self.verdict_on_excluded(is_packed)
        } else if is_packed {
            FileVerdict::PassedOver
        } else if sibling.distant.is_some() && !sibling.is_awaited {
            FileVerdict::Lost
        } else {
            FileVerdict::Read
        }
    }

    const fn verdict_on_excluded(&self, is_packed: bool) -> FileVerdict {
        if self.run.has_known_family && !is_packed { FileVerdict::Lost } else { FileVerdict::Excluded }
    }

    pub(super) fn is_excluded(&self, file: &FileStat) -> bool {
        self.is_guess && self.log.excludes(file)
    }

    /// Gives up the excluded archives that were begun on a guess, as release 0.8.0 did.
    pub(super) fn stop_reading_excluded(&mut self) {
        self.is_guess = self.listing.live.is_none() && self.log.is_guess();
        if !self.is_guess {
            return;
        }

        for file in std::mem::take(&mut self.log.cursor.files) {
            if !file.is_read() {
                self.log.cursor.assembler = Default::default();
                self.report(self.verdict_on_excluded(file.print.is_packed), &file.at);
            }
            self.archive(file.at, file.print, Role::Read);
        }
    }

    /// Whether a sibling has been at the log's path since the log began.
    fn was_at_path(&self, sibling: &Sibling, is_denied: bool) -> bool {
        let at = &sibling.at;
        let is_old = self.log.cursor.cutoff.is_some_and(|cutoff| at.mtime < cutoff);

        // A file created after the one that is being read at the path can't have been there. A file with a
        // wrong mode may be much older: releases up to 0.7.0 kept no list of those.
        let live = self.log.cursor.live().filter(|live| live.print.position() > 0);
        let precedes_live = live
            .is_none_or(|live| at.id.birth < live.at.id.birth && (at.mtime >= live.at.id.birth || is_denied));
        !is_old && precedes_live && self.has_rotated_name(sibling)
    }

    /// Whether a sibling's name is evidence enough of a rotation.
    pub(super) fn has_rotated_name(&self, sibling: &Sibling) -> bool {
        let known = self.log.cursor.scheme;
        let scheme = sibling.name.scheme;
        match scheme.stamp {
            _ if sibling.distant.is_some() => false,
            Stamp::Other => false,
            _ if known == Some(scheme) => true,
            Stamp::Instance => known.is_none() && sibling.at.is_compressed(),
            _ => !scheme.infix || (known.is_none() && !sibling.is_selected),
        }
    }

    /// Whether a file is what a power cut has left of a missing generation.
    fn is_shortened(&self, file: &UnknownFile) -> bool {
        let Examination::Complete(Candidate { whole, .. }) = &file.examination else { return false };
        let mut alike = self.log.cursor.files.iter().filter(|old| old.print.head == whole.head);
        let may_be_shortened = |id| self.run.follows_crash || self.log.shortened.contains(&id);

        // A shorter head may be a banner.
        whole.head.len() == HEAD_LIMIT
            && alike.clone().all(|old| old.state == FileState::Missing)
            && alike.any(|old| old.print.generation.is_some_and(may_be_shortened))
    }

    fn carry_out(&mut self, verdict: FileVerdict, file: UnknownFile) -> io::Result<()> {
        let Sibling { at, distant, .. } = file.sibling;
        self.report(verdict, &at);
        match (verdict, file.examination) {
            (FileVerdict::Read, Examination::Complete(Candidate { whole, .. })) => {
                let start = Fingerprint { mark: Span::default(), ..whole };
                self.log.cursor.add(at, start, FileState::Rotated, self.run.now);
            }
            (FileVerdict::Read, Examination::Skipped(_)) => {
                let start = Fingerprint::take(&at, 0, self.contents)?;
                self.log.cursor.add(at, start, FileState::Rotated, self.run.now);
            }
            (FileVerdict::Read, Examination::Failed(error)) => {
                self.log.archive.push(Archived::awaited(at.clone()));
                self.findings.unreadable.push((at, error));
            }
            // A distant file is not always listed, so its time shows whether it has been counted.
            _ if distant.is_some() => {}
            (_, Examination::Complete(Candidate { whole: print, .. }) | Examination::Skipped(print)) => {
                self.archive(at, print, Role::Foreign)
            }
            // The file may be the copy of the missing one.
            (_, Examination::Failed(error)) if self.log.misses_file() => {
                self.findings.unreadable.push((at, error))
            }
            (_, Examination::Failed(_)) => {}
        }
        Ok(())
    }

    fn report(&mut self, verdict: FileVerdict, file: &FileStat) {
        match verdict {
            FileVerdict::Read | FileVerdict::PassedOver => {}
            FileVerdict::Excluded => self.findings.excluded.push(file.path.clone()),
            FileVerdict::Lost => {
                let cause = if self.is_excluded(file) { Cause::Excluded } else { Cause::Skipped };
                self.findings.losses.push(Loss::of_unread(file, cause));
            }
        }
    }

    /// The last file with lines that was known before this census, if it has neither a name nor a copy now. A
    /// file with lines that can't be read any more is left out, since it is a loss by itself.
    fn gone_last(&mut self, unknown: &[UnknownFile]) -> Option<FileStat> {
        let Some(live) = self.before.cursor.live().filter(|file| !file.print.is_blank()) else {
            // A file that can't be compared may be one of the known ones.
            let is_comparable =
                unknown.iter().all(|file| !matches!(file.examination, Examination::Failed(_)));
            return if is_comparable { self.gone_last_rotated() } else { None };
        };
        let last = self.log.cursor.files.iter().find(|file| file.serial == live.serial)?;
        let is_settled = live.is_finished || last.print.is_packed;
        if is_settled || !self.is_nameless(last) || last.copies(&self.log.archive).next().is_some() {
            return None;
        }

        let has_copy = self.listing.files().any(|file| last.print.matches(file, self.contents));
        (!has_copy).then(|| last.at.clone())
    }

    /// The newest rotated file of a log whose path was empty or absent, if all of those files have gone in a
    /// stop or a stall.
    fn gone_last_rotated(&self) -> Option<FileStat> {
        let is_own = |old: &&Archived| old.role != Role::Foreign && !old.absent;
        let was_away = self.before.is_restored || self.run.stall_end.is_some();
        if !was_away || self.log.archive.iter().any(|old| is_own(&old)) {
            return None;
        }

        let mut rotated = self.log.cursor.files.iter().filter(|file| file.state != FileState::Live);
        if !rotated.all(|file| self.is_nameless(file)) {
            return None;
        }

        // A file that still has the log's path was deleted, and not rotated.
        let archived = self.before.archive.iter().filter(is_own).map(|old| &old.at);
        let draining = self.before.cursor.files.iter().filter(|file| file.state == FileState::Rotated);
        let known = archived.chain(draining.map(|file| &file.at)).filter(|at| at.path != self.log.path);
        let last = known.max_by_key(|at| at.mtime)?;

        // A newer file that was never readable is the last one, and is still there or a loss by itself.
        let was_readable = |at: &FileStat| self.before.cursor.files.iter().any(|file| file.stands_for(at));
        let mut awaited = self.before.archive.iter().filter(|old| old.is_awaited).map(|old| &old.at);
        let has_newer = awaited.any(|at| at.mtime >= last.mtime && !was_readable(at));
        (!has_newer).then(|| last.clone())
    }

    /// Whether a file that succeeds `last` was begun in a stall, at the log's path or at a new path of its
    /// family. After a stop, a file that has gone unfinished is a loss without that.
    fn has_unseen_successor(&self, last: &FileStat) -> bool {
        let Some(stall_end) = self.run.stall_end else { return false };
        let mut newer = self.listing.live.iter().map(|(live, _)| live).chain(&self.listing.unfollowed);
        newer.any(|next| succeeds(next, last) && Duration::from_nanos(next.id.birth) <= stall_end)
    }

    /// Whether a generation's file has no name any more, and that costs none of its own lines.
    fn is_nameless(&self, file: &Generation) -> bool {
        match file.state {
            FileState::Live => false,
            FileState::Rotated => self.listing.named(&file.at).is_none(),
            FileState::Missing => file.is_read(),
        }
    }
}
