//! Takes the census of a compressed file that has appeared. Pure.
//!
//! A program without a fixed name for its log begins a new file, and compresses the last one. So a whole file
//! can come and be compressed while the agent is stopped, and no log has it as a sibling. Such an archive is
//! read as the log of its plain name, by the input that selects that name.

use std::sync::Arc;
use std::time::Duration;

use super::census::Standing;
use super::log::{Archived, Cursor, FileState, Log, Saved};
use super::{Change, Save, Tail};
use crate::file_identity::{Disk, FileId, FileStat, name_before_compression};
use crate::input::Input;
use crate::scans::Cutoffs;

/// An archive that was written within this time is left alone, since its compressor may not have ended.
pub const SETTLE_WAIT: Duration = Duration::from_secs(1);
/// An archive that is dated further ahead shows a slow clock, by which any old archive would seem new.
const CLOCK_SKEW_LIMIT: Duration = Duration::from_secs(3_600);

impl<D: Disk> Tail<D> {
    /// Accounts for a file, if it is compressed, new, and has a plain name that an input selects.
    pub(super) fn notice_archive(&mut self, archive: &FileStat) {
        let Some(plain) = name_before_compression(&archive.path) else { return };
        self.held.remove(&archive.path);
        if archive.len == 0 || self.classified_archives.get(&archive.path) == Some(archive) {
            return;
        }

        let Some(input) = self.census().input_of_archive(archive, plain) else { return };
        let plain = Arc::from(plain);
        let written = Duration::from_nanos(archive.mtime);
        let age = self.time_of_day.saturating_sub(written);
        let is_unwanted = written > self.time_of_day + CLOCK_SKEW_LIMIT
            || (input.from_end && self.is_newly_selected(&plain))
            || input.ignore_older.is_some_and(|limit| age > limit);
        if !is_unwanted {
            // The plain file is followed as long as it exists, and its log then finds the archive.
            if self.disk.stat(&plain).is_ok() {
                return;
            }
            let may_grow = archive.is_compressed() && self.was_written_within(archive, SETTLE_WAIT);
            if may_grow || !self.classify_archive(archive, plain, input) {
                self.held.insert(Arc::clone(&archive.path), self.now);
                return;
            }
        }
        self.classified_archives.insert(Arc::clone(&archive.path), archive.clone());
    }

    /// Acts on the archive's standing. Returns false if that can't be told yet.
    fn classify_archive(&mut self, archive: &FileStat, plain: Arc<str>, input: Arc<Input>) -> bool {
        if self.census().owner(archive, "").is_some() {
            return true;
        }

        // A log that has the archive as a sibling reads it in order, and under its lines' former id.
        let mut related = Vec::from_iter(self.namesakes_of(&plain).into_iter().map(|(path, _)| path));
        related.extend(self.logs.contains_key(&plain).then(|| Arc::clone(&plain)));
        if !archive.is_compressed() {
            // A running agent has seen the plain file, and may have forgotten it since.
            let is_from_stop = self.first_scan.is_some() && archive.mtime >= self.unseen_since;
            if is_from_stop && related.is_empty() {
                let loss = self.census().loss_of_unsupported(archive, &plain);
                self.report_losses(&plain, loss);
            }
            return true;
        }
        for path in &related {
            self.locate(path);
            self.enqueue(path);
        }

        let mut logs = related.iter().filter_map(|path| self.logs.get(path));
        if logs.clone().any(|log| log.is_stale && !log.has_failed) {
            return false;
        }
        if logs.any(|log| log.reads(archive.id) || log.awaits(archive.id) || log.has_archived(archive)) {
            return true;
        }
        if let Some((path, original)) = self.census().original(archive) {
            self.resume_in_archive(&path, original, archive);
            return true;
        }

        // This cutoff leaves the other rotated files of a new log to their own census.
        let cursor = Cursor { cutoff: Some(u64::MAX), ..Cursor::default() };
        let new =
            || Box::new(Log::new(Arc::clone(&plain), Some(input), Saved { cursor, ..Saved::default() }));
        let log = self.logs.get(&plain).cloned().unwrap_or_else(new);
        if self.census().standing(archive, &log, 0) == Standing::Reading {
            self.await_archive(log, archive);
        }
        true
    }

    /// Lets a log go on in the copy of its file `original`, if it is missing that file.
    fn resume_in_archive(&mut self, path: &Arc<str>, original: FileId, archive: &FileStat) {
        self.locate(path);
        let Some(mut log) = self.logs.get(path).cloned() else { return };
        let is_missing = |id: FileId, state: FileState| id == original && state == FileState::Missing;
        if let Some(file) = log.cursor.files.iter_mut().find(|file| is_missing(file.at.id, file.state)) {
            file.move_to(archive, FileState::Rotated, self.now);
            self.replace(log);
        }
        self.enqueue(path);
    }

    /// Gives the archive to `log`, whose search then queues it.
    fn await_archive(&mut self, mut log: Box<Log>, archive: &FileStat) {
        let path = Arc::clone(&log.path);
        let is_new = !self.logs.contains_key(&path);
        log.archive.retain(|old| old.at.id != archive.id);
        log.archive.push(Archived::awaited(archive.clone()));
        self.replace(log);
        self.locate(&path);
        self.enqueue(&path);

        // A later run would take the archive for an old one, so a new log must not wait for its topic.
        if is_new {
            self.changes.remove(&path);
            self.output_state(path, Change::Archive, Save::AtOnce);
        }
    }

    /// Sets the time before which no unknown archive is read, for each pattern.
    pub fn set_cutoffs(&mut self, cutoffs: Cutoffs) {
        self.cutoffs = cutoffs;
    }

    pub(super) fn was_written_within(&self, file: &FileStat, time: Duration) -> bool {
        self.time_of_day.abs_diff(Duration::from_nanos(file.mtime)) < time
    }
}
