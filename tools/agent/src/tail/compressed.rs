//! Brings a compressed file that has appeared to the census. Pure.
//!
//! A program without a fixed name for its log begins a new file, and compresses the last one. So a whole file
//! can come and be compressed while the agent is stopped, and no log has it as a sibling. Such an archive is
//! read as the log of its plain name, by the input that selects that name.

use std::sync::Arc;
use std::time::Duration;

use super::census::{self, Contents, Entry, Loss, Name, State, Verdict};
use super::log::{Archived, Cursor, FileState, Log, Saved};
use super::names::origins;
use super::survey::has_rotated_name;
use super::{Change, Save, Tail};
use crate::file_identity::{Disk, FileId, FileStat, name_before_compression};
use crate::input::{Input, Selection, select};
use crate::pattern::{join, split};
use crate::scans::Cutoffs;

/// An archive that was written within this time is left alone, since its compressor may not have ended.
pub const SETTLE_WAIT: Duration = Duration::from_secs(1);
/// An archive that is dated further ahead shows a slow clock, by which any old archive would seem new.
const CLOCK_SKEW_LIMIT: Duration = Duration::from_secs(3_600);

impl<D: Disk> Tail<D> {
    /// Takes the census of a file, if it is compressed, new, and has a plain name that an input selects.
    pub(super) fn notice_archive(&mut self, archive: &FileStat) {
        let Some(plain) = name_before_compression(&archive.path) else { return };
        self.held.remove(&archive.path);
        if archive.len == 0 || self.classified_archives.get(&archive.path) == Some(archive) {
            return;
        }

        let Some(input) = select(&self.inputs, plain).input() else { return };
        let patterns = input.selector.patterns.iter().filter(|pattern| pattern.matches(plain));
        let scans = patterns.filter_map(|pattern| self.cutoffs.get(pattern.text()));
        let Some(cutoff) = scans.map(|scan| scan.cutoff(plain)).max() else { return };
        if !census::is_since(archive, cutoff) || self.has_other_rules(plain, &input) {
            return;
        }

        let plain = Arc::from(plain);
        let name = self.archive_name(archive, &plain, &input, cutoff);
        let mut entry = Entry { at: archive.clone(), name, contents: Contents::Unknown };
        if entry.verdict(&State::default()) != Verdict::BeforeStart {
            // The plain file is followed as long as it exists, and its log then finds the archive.
            if self.disk.stat(&plain).is_ok() {
                return;
            }
            let Some(contents) = self.examine_archive(archive, &plain, &input) else {
                self.held.insert(Arc::clone(&archive.path), self.now);
                return;
            };
            entry.contents = contents;
        }

        match entry.verdict(&State::default()) {
            Verdict::Reading => self.await_archive(self.log_at(&plain, &input), archive),
            Verdict::Lost => self.report_losses(&plain, [Loss::of_listed(archive)]),
            Verdict::Finished | Verdict::BeforeStart | Verdict::OtherLogs => {}
        }
        self.classified_archives.insert(Arc::clone(&archive.path), entry.at);
    }

    /// The name of an archive for the census, with the pattern's `cutoff` raised as far as `input` asks.
    fn archive_name(&self, archive: &FileStat, plain: &str, input: &Input, mut cutoff: u64) -> Name {
        let nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        if let Some(limit) = input.ignore_older {
            cutoff = cutoff.max(nanos(self.time_of_day.saturating_sub(limit)));
        }
        if input.from_end && self.is_newly_selected(plain) {
            cutoff = u64::MAX;
        }

        // An unsupported format can't be compared, so only an archive from a stop counts. A running agent has
        // seen the plain file, and may have forgotten it since.
        if !archive.is_compressed() {
            cutoff = if self.first_scan.is_some() { cutoff.max(self.unseen_since) } else { u64::MAX };
        }
        Name::Archive { cutoff, latest: nanos(self.time_of_day + CLOCK_SKEW_LIMIT) }
    }

    /// Whether `plain` is a rotated name of a file that is excluded, or that another input than `input`
    /// follows in the directory above. A program may compress straight from that file, so that `plain` has
    /// never existed, and the user has had no reason to exclude or mask it.
    fn has_other_rules(&mut self, plain: &str, input: &Arc<Input>) -> bool {
        let (directory, name) = split(plain);
        let above = split(directory).0;
        origins(name).filter(|origin| has_rotated_name(origin, name)).any(|origin| {
            let beside = Arc::from(join(directory, &origin));
            let in_above = join(above, &origin);
            let is_excluded = |path: &str| matches!(select(&self.inputs, path), Selection::Excluded);
            let other_input = self.logs.get(in_above.as_str()).and_then(|log| log.input.as_ref());
            let is_of_above =
                is_excluded(&in_above) || other_input.is_some_and(|other| !Arc::ptr_eq(other, input));

            // The rotated files in a subdirectory with a file of that name are of that one.
            is_excluded(&beside) || (is_of_above && above != directory && self.disk.stat(&beside).is_err())
        })
    }

    /// Compares an archive with the files of all logs. Returns `None` if that has to wait.
    fn examine_archive(
        &mut self,
        archive: &FileStat,
        plain: &Arc<str>,
        input: &Arc<Input>,
    ) -> Option<Contents> {
        if archive.is_compressed() && self.was_written_within(archive, SETTLE_WAIT) {
            return None;
        }
        if self.owners().owner(archive, "").is_some() {
            return Some(Contents::OfOtherLog);
        }

        let mut related = Vec::from_iter(self.namesakes_of(plain).into_iter().map(|(path, _)| path));
        related.extend(self.logs.contains_key(plain).then(|| Arc::clone(plain)));
        if !archive.is_compressed() {
            let is_known = !related.is_empty()
                || self.logs.values().any(|log| log.owned().any(|(at, _)| at.path == *plain));
            return Some(if is_known { Contents::OfOtherLog } else { Contents::Unknown });
        }

        // A log that has the archive as a sibling reads it in order, and under its lines' former id.
        for path in &related {
            self.locate(path);
            self.enqueue(path);
        }
        let mut logs = related.iter().filter_map(|path| self.logs.get(path));
        if logs.clone().any(|log| log.is_stale && !log.has_failed) {
            return None;
        }
        if logs.any(|log| log.accounts_for(archive)) {
            return Some(Contents::OfOtherLog);
        }

        if let Some((path, original)) = self.owners().original(archive) {
            self.resume_in_archive(&path, original, archive);
            return Some(Contents::OfOtherLog);
        }
        let log = self.log_at(plain, input);
        Some(self.owners().contents(archive, &log, &[], &[]))
    }

    /// A copy of the log at `path`, or a new log without files.
    fn log_at(&self, path: &Arc<str>, input: &Arc<Input>) -> Box<Log> {
        self.logs.get(path).cloned().unwrap_or_else(|| {
            // This cutoff leaves the other rotated files of a new log to their own census.
            let cursor = Cursor { cutoff: Some(u64::MAX), ..Cursor::default() };
            Box::new(Log::new(
                Arc::clone(path),
                Some(Arc::clone(input)),
                Saved { cursor, ..Saved::default() },
            ))
        })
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
