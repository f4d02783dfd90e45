//! Finds the log that has a file or its lines, by inode and by fingerprint. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use super::census::Contents;
use super::log::{Archived, FileState, Log, Role};
use crate::file_identity::{Disk, FileId, FileStat, Fingerprint, uncompressed_name};

/// The state of all logs, and the disk on which fingerprints are compared.
pub struct Owners<'a> {
    pub logs: &'a BTreeMap<Arc<str>, Box<Log>>,
    /// Logs by the inode numbers of their files.
    pub inodes: &'a BTreeSet<(u64, Arc<str>)>,
    pub disk: &'a mut dyn Disk,
}

impl Owners<'_> {
    /// What the fingerprints show about a file that is no sibling of `log`, which is about to read `queued`.
    /// A running search holds the log's archive entries without a file apart, as `vanished`.
    pub fn contents(
        &mut self,
        file: &FileStat,
        log: &Log,
        vanished: &[Archived],
        queued: &[FileStat],
    ) -> Contents {
        if self.is_of_other_log(file, &log.path) {
            return Contents::OfOtherLog;
        }

        // A file that can't be read may have lines all the same.
        let contents = self.compare(file, log, vanished, queued).unwrap_or(Contents::Unknown);
        self.disk.close(file.id);
        contents
    }

    fn compare(
        &mut self,
        file: &FileStat,
        log: &Log,
        vanished: &[Archived],
        queued: &[FileStat],
    ) -> io::Result<Contents> {
        let disk = &mut *self.disk;
        if Fingerprint::take(file, 0, disk)?.is_packed {
            return Ok(Contents::Packed);
        }

        let whole = Fingerprint::take(file, disk.length(file)?, disk)?;
        let found = log.cursor.files.iter().filter(|own| own.state != FileState::Missing);
        let gone = vanished.iter().filter(|old| old.role == Role::Read).map(|old| &old.print);
        let mut read = log.owned().map(|(_, print)| print).chain(gone);
        let is_known = whole.is_blank()
            || found.map(|own| &own.at).chain(queued).any(|own| whole.matches(own, disk))
            || read.any(|print| print.position() == whole.position() && print.matches(file, disk));
        Ok(if is_known { Contents::Known } else { Contents::Unknown })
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
        let others = logs_with_inode(self.inodes, at.id.ino).filter(|path| ***path != *except);
        let mut logs = others.filter_map(|path| self.logs.get(path));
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

/// The logs that have, or have had, a file with this inode number.
pub fn logs_with_inode(inodes: &BTreeSet<(u64, Arc<str>)>, inode: u64) -> impl Iterator<Item = &Arc<str>> {
    let entries = inodes.range((inode, Arc::default())..).take_while(move |(other, _)| *other == inode);
    entries.map(|(_, path)| path)
}
