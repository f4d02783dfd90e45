//! Tells how a log's rotator counts. logrotate shifts its files, so that the highest number is the oldest.
//! Others count up, and the JVM begins again after its last number, so that only times show the order. Pure.

use std::collections::{BTreeMap, BTreeSet};

use super::Search;
use crate::tail::listing::{Numbering, Sibling};
use crate::tail::log::{Archived, Role};

impl Search<'_> {
    pub(super) fn numbering(&self) -> Numbering {
        // These were written before all unseen generations. Of the known ones, that is certain only for the
        // oldest.
        let oldest = self.before.cursor.files.first().map(|file| file.serial);
        let older = self.rotated_siblings(move |file| Some(file.serial) == oldest);
        let older = Vec::from_iter(older.filter(|sibling| sibling.name.counter().is_some()));

        if self.is_ring(&older) && !self.has_shifted() {
            return Numbering::Ring;
        }
        Numbering::Linear { older: older.iter().filter_map(|sibling| sibling.name.counter()).max() }
    }

    /// Whether the numbers rise with the files' times, from the last of the `older` files on, and begin
    /// again at most once. Times from before a known file show a clock that was set back, and prove nothing.
    fn is_ring(&self, older: &[&Sibling]) -> bool {
        let is_done = |old: &&Archived| !old.is_awaited && !matches!(old.role, Role::CopyOf(_));
        let archived = self.log.archive.iter().filter(is_done).map(|old| old.at.id);
        let known = BTreeSet::from_iter(archived.chain(older.iter().map(|sibling| sibling.at.id)));
        let mut newer = Vec::from_iter(self.listing.siblings.iter().filter(|sibling| {
            let may_be_read = !sibling.is_foreign && (sibling.at.len > 0 || self.log.reads(sibling.at.id));
            may_be_read && sibling.name.counter().is_some() && !known.contains(&sibling.at.id)
        }));
        newer.sort_by_key(|sibling| sibling.times());

        let last_older = older.iter().copied().max_by_key(|sibling| sibling.times());
        if last_older.is_none() && newer.first().is_some_and(|first| self.precedes_known_files(first)) {
            return false;
        }

        let files = Vec::from_iter(last_older.into_iter().chain(newer));
        let successors = files.iter().cycle().skip(1);
        let wraps = files.iter().zip(successors).filter(|(a, b)| a.name.counter() >= b.name.counter());
        wraps.count() == 1 && files.is_sorted_by(|a, b| a.times() < b.times())
    }

    /// Whether a sibling was last written before the oldest generation was. A new log knows only its newest.
    fn precedes_known_files(&self, sibling: &Sibling) -> bool {
        let oldest = self.before.cursor.files.first().map(|file| file.at.mtime);
        let known_time = oldest.or_else(|| self.before.last_written());
        self.before.cursor.cutoff.is_none() && known_time.is_some_and(|at| !sibling.at.is_written_since(at))
    }

    /// Whether a rotated file has got another name since the last census, which never happens in a ring.
    fn has_shifted(&self) -> bool {
        let rotated = self.before.archive.iter().map(|old| &old.at).filter(|at| at.path != self.log.path);
        let paths = BTreeMap::from_iter(rotated.map(|at| ((at.id, at.mtime), &at.path)));
        let mut listed = self.listing.siblings.iter().map(|sibling| &sibling.at);
        listed.any(|at| paths.get(&(at.id, at.mtime)).is_some_and(|path| **path != at.path))
    }
}
