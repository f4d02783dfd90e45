//! Recognises the siblings that need no reading: files in a log's archive, also after compression or a
//! restore. Pure.
//!
//! A *sibling* is a file whose name may be a rotated one of the log. The *archive* lists those that were
//! read, are copies, or are not this log's to read. A fingerprint (`print`) is a position, with checksums of
//! the file's first bytes and of those before the position. It is *distinctive* if the position lies too far
//! in for a shared banner to explain a match.
//!
//! Entries are matched by inode first. Those that have *vanished* are then matched by contents, each to one
//! sibling at most. Other siblings with data become candidates for reading, unless they are another log's or
//! older than the `cutoff`, before which a new log reads no rotated files.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use super::verdicts::{Found, Listed};
use super::{Candidate, Search};
use crate::file_identity::{FileStat, Fingerprint, NANOS_PER_SECOND};
use crate::tail::log::{Archived, FileState, Role};
use crate::tail::survey::Sibling;

/// From this size on, a compressed file is recognised by its first bytes and its time, without decompressing
/// it all.
const LARGE: u64 = 16 << 20;

impl Search<'_> {
    /// Removes the siblings that the archive knows by identity. Returns the entries that weren't found.
    pub(super) fn match_archive(&mut self, siblings: &mut Vec<Sibling>) -> Vec<Archived> {
        let compressed = self.newly_compressed(siblings);
        let key = |at: &FileStat| (at.id.dev, at.id.ino);
        let mut unknown: BTreeMap<_, _> =
            siblings.drain(..).map(|sibling| (key(&sibling.at), sibling)).collect();
        let mut vanished = Vec::new();
        for old in std::mem::take(&mut self.log.archive) {
            let at = match unknown.get(&key(&old.at)) {
                Some(sibling) => Some(sibling.at.clone()),
                None if old.role == Role::Read => self.disk.stat(&old.at.path).ok(),
                None => None,
            };

            let is_unchanged = |at: &FileStat| at.len == old.at.len && at.mtime == old.at.mtime;
            let at = at.filter(|at| at.id.is(old.at.id) && !self.is_at_path(at) && !self.log.reads(at.id));
            let at = at.filter(|at| match old.role {
                Role::CopyOf(serial) => is_unchanged(at) && !self.may_need_copy(serial),
                _ if is_unchanged(at) => true,
                // A short fingerprint can't show that an inode without a birth time hasn't been reused.
                _ if old.print.may_miss_inode_reuse(at.id)
                    && (old.absent
                        || old.print.is_blank()
                        || at.is_compressed()
                        || self.has_copy_among(&old.at, &old.print, &compressed)) =>
                {
                    false
                }
                _ => old.print.matches(at, self.disk),
            });

            match at {
                Some(at) => {
                    unknown.remove(&key(&at));
                    self.keep(old, at);
                }
                None => vanished.push(old),
            }
        }

        siblings.extend(unknown.into_values());
        vanished
    }

    /// The compressed siblings that the archive doesn't list.
    pub(super) fn newly_compressed(&self, siblings: &[Sibling]) -> Vec<FileStat> {
        let known: BTreeSet<_> = self.log.archive.iter().map(|old| (old.at.id, old.at.mtime)).collect();
        let files = siblings.iter().map(|sibling| &sibling.at);
        files.filter(|at| at.is_compressed() && !known.contains(&(at.id, at.mtime))).cloned().collect()
    }

    /// Whether one of `files` matches the fingerprint of `old`, and ends no later than `old` did.
    pub(super) fn has_copy_among(&mut self, old: &FileStat, print: &Fingerprint, files: &[FileStat]) -> bool {
        files.iter().any(|file| {
            let is_copy =
                print.matches(file, self.disk) && matches!(self.disk.read(file, old.len, &mut [0]), Ok(0));
            self.disk.close(file.id);
            is_copy
        })
    }

    /// Whether a generation is missing, or is so short that it may have been truncated without a trace.
    fn may_need_copy(&self, serial: u32) -> bool {
        self.log.cursor.files.iter().filter(|file| file.serial == serial).any(|file| {
            file.state == FileState::Missing
                || (file.state == FileState::Live && !file.print.is_distinctive())
        })
    }

    /// Keeps an archive entry whose file is now `at`, or reads on if it has grown.
    pub(super) fn keep(&mut self, mut old: Archived, at: FileStat) {
        let has_grown =
            !at.is_compressed() && at.len > old.print.position() && (old.absent || at.len != old.at.len);
        if has_grown && old.role == Role::Read {
            self.log.cursor.add(at, old.print, FileState::Rotated, self.now);
            return;
        }
        if has_grown {
            old.print = Fingerprint::take(&at, at.len, self.disk).unwrap_or(old.print);
        }
        self.log.archive.push(Archived { at, absent: false, ..old });
    }

    /// Reads the unknown siblings. Those that are archived files in a new form go back to the archive, and
    /// those that can't or needn't be read go to `listing`.
    pub(super) fn examine(
        &mut self,
        siblings: Vec<Sibling>,
        vanished: &mut Vec<Archived>,
        listing: &mut Vec<Listed>,
    ) -> Vec<Candidate> {
        let mut candidates = Vec::new();
        for sibling in siblings {
            let at = &sibling.at;
            // Some compressors round the time down to the second.
            let is_old = !sibling.is_awaited
                && self.log.cursor.cutoff.is_some_and(|cutoff| at.mtime < cutoff - cutoff % NANOS_PER_SECOND);
            if sibling.is_foreign || (is_old && (at.is_compressed() || vanished.is_empty())) {
                let end = if at.is_compressed() { 0 } else { at.len };
                let print = Fingerprint::take(at, end, self.disk).unwrap_or_default();
                listing.push(Listed::of_sibling(&sibling, Found::Unexamined(print)));
            } else {
                match self.examine_one(sibling.clone(), vanished) {
                    Ok(Some(Candidate { whole, .. })) if whole.is_packed => {
                        listing.push(Listed::of_sibling(&sibling, Found::Unexamined(whole)))
                    }
                    Ok(candidate) => candidates.extend(candidate),
                    Err(error) if self.explains_unreadable(&sibling, &error, vanished) => {}
                    Err(error) => listing.push(Listed::of_sibling(&sibling, Found::Unreadable(error))),
                }
            }
            self.disk.close(at.id);
        }
        candidates
    }

    fn examine_one(
        &mut self,
        sibling: Sibling,
        vanished: &mut Vec<Archived>,
    ) -> io::Result<Option<Candidate>> {
        let at = sibling.at.clone();
        let same = vanished.iter().position(|old| self.is_repacked(&old.at, &old.print, &at));
        if let Some(index) = same.filter(|index| !matches!(vanished[*index].role, Role::CopyOf(_))) {
            self.keep(vanished.remove(index), at);
            return Ok(None);
        }

        let whole = Fingerprint::take(&at, self.disk.length(&at)?, self.disk)?;
        // A wrong match would skip this file's lines. A distinctive fingerprint of a file that was read is
        // proof enough. Any other entry must have the same length, and a short one that was absent also the
        // same time.
        let same = vanished.iter().position(|old| {
            let is_as_long = old.print.position() == whole.position();
            let is_plausible = match old.role {
                Role::Read if old.print.is_distinctive() => true,
                _ => is_as_long && (!old.absent || old.print.is_distinctive() || old.at.mtime == at.mtime),
            };
            is_plausible && old.print.matches(&at, self.disk)
        });

        let mut copy_of = None;
        if let Some(index) = same {
            let old = vanished.remove(index);
            match old.role {
                Role::CopyOf(serial) if self.may_need_copy(serial) => copy_of = Some(serial),
                Role::Read if whole.position() > old.print.position() => {
                    self.log.cursor.add(at, old.print, FileState::Rotated, self.now);
                    return Ok(None);
                }
                _ => {
                    self.keep(old, at);
                    return Ok(None);
                }
            }
        }
        Ok((!whole.is_blank()).then_some(Candidate { sibling, whole, copy_of }))
    }

    /// Whether `new` is `old` compressed, decompressed or restored, where comparing their ends is impossible
    /// or slow.
    fn is_repacked(&mut self, old: &FileStat, print: &Fingerprint, new: &FileStat) -> bool {
        let is_plausible = if old.is_compressed() && print.position() == 0 {
            old.mtime == new.mtime || old.len == new.len
        } else {
            new.is_compressed()
                && print.position() >= LARGE
                && old.mtime / NANOS_PER_SECOND == new.mtime / NANOS_PER_SECOND
        };
        is_plausible && !print.is_blank() && print.head.is_in(new, self.disk).unwrap_or(false)
    }
}
