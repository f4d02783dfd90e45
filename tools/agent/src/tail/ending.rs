//! What the end of a run waits for, and what it leaves. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::Tail;
use super::log::{FileState, Log};
use crate::file_identity::Disk;
use crate::unread::Reason;

impl<D: Disk> Tail<D> {
    /// Whether lines that exist now will be read only once their file, or an older one, is identified.
    pub fn awaits_files(&self) -> bool {
        let mut files = self.polled_logs().flat_map(|log| &log.cursor.files);
        self.unlocated().next().is_some() || files.any(|file| file.is_due())
    }

    /// Whether a line that hasn't grown since `grown_by` will be sent without its end after a wait.
    pub fn awaits_newline(&self, grown_by: Duration) -> bool {
        self.polled_logs()
            .any(|log| log.awaits_newline() && log.cursor.files.iter().all(|file| file.grown <= grown_by))
    }

    /// Whether a multi-line record that had begun at `begun_by` will be sent by `deadline`, unless it grows.
    pub fn awaits_record(&self, begun_by: Duration, deadline: Duration) -> bool {
        self.polled_logs().any(|log| {
            let Some(input) = &log.input else { return false };
            let awaits_line = log.holds_line() && input.rules.record_awaits_line(Duration::ZERO);
            !awaits_line && log.cursor.assembler.ends_record_by(&input.rules, begun_by, deadline)
        })
    }

    /// The bytes that files were seen to have after their positions. A compressed file counts with its size.
    pub fn unread_bytes(&self) -> u64 {
        let files = self.followed_logs().flat_map(|log| &log.cursor.files);
        let unread = files.filter(|file| file.state != FileState::Missing && !file.at_end);
        let rests = unread.map(|file| {
            let read = if file.at.is_compressed() { 0 } else { file.print.position() };
            file.at.len.saturating_sub(read)
        });

        let awaited = self.followed_logs().flat_map(|log| &log.archive).filter(|old| old.is_awaited);
        rests.chain(awaited.map(|old| old.at.len)).sum()
    }

    /// The length of the unfinished lines, and of the unfinished records that had begun at `begun_by`.
    pub fn held_bytes(&self, begun_by: Duration) -> u64 {
        let held = self.followed_logs().map(|log| {
            let lines: usize = log.cursor.files.iter().map(|file| file.framer.pending_bytes()).sum();
            (lines + log.cursor.assembler.held_bytes(begun_by)) as u64
        });
        held.sum()
    }

    /// The files whose last line no timeout sends, and which so waits for a later run.
    pub fn unfinished_files(&self) -> BTreeSet<&Arc<str>> {
        let mut paths = BTreeSet::new();
        for log in self.followed_logs().filter(|log| log.holds_line() && !log.awaits_newline()) {
            let files = log.cursor.files.iter().filter(|file| file.awaits_newline());
            paths.extend(files.map(|file| &file.at.path));
            if log.cursor.assembler.holds_line() {
                paths.insert(&log.path);
            }
        }
        paths
    }

    /// The paths that may have unread lines in files that aren't identified yet. A log that has failed is
    /// reported as such.
    pub fn unlocated(&self) -> impl Iterator<Item = &Arc<str>> {
        let searching = self.followed_logs().filter(|log| log.is_searching() && !log.has_failed);
        self.held.keys().chain(searching.map(|log| &log.path))
    }

    /// Reports the paths whose files are still not identified, so that a run which gives up on them fails.
    pub fn report_unlocated(&mut self) {
        let paths = Vec::from_iter(self.unlocated().cloned());
        for path in &paths {
            self.report(path, Reason::Unreadable, "it kept changing, or being rotated".to_owned());
        }
    }

    fn polled_logs(&self) -> impl Iterator<Item = &Log> {
        let logs = self.polled.iter().filter_map(|path| self.logs.get(path));
        logs.map(Box::as_ref).filter(|log| !log.has_failed)
    }

    fn followed_logs(&self) -> impl Iterator<Item = &Log> {
        self.logs.values().map(Box::as_ref).filter(|log| log.input.is_some())
    }
}
