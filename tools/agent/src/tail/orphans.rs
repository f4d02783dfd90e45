//! Brings an *orphan* to the census: a compressed or rotated file that no log has. Pure.
//!
//! A program without a fixed name for its log begins a new file, and the last one is compressed, renamed or
//! moved. So a whole file can come and be rotated while the agent is stopped or stalls. The selected path at
//! which the orphan was written is its *origin*, and the orphan is read as a rotated file of the log there.

use std::sync::Arc;
use std::time::Duration;

use super::census::{self, Contents, Entry, Name, State, Verdict};
use super::log::{Archived, Cursor, FileState, Log, Saved};
use super::names::{Family, origins, without_stamps};
use super::survey::has_rotated_name;
use super::{Change, Save, Tail};
use crate::file_identity::{Disk, FileId, FileStat, name_before_compression};
use crate::input::{Input, Selection, select};
use crate::pattern::{join, split};
use crate::scans::Cutoffs;
use crate::unread::Reason;

/// An archive that was written within this time is left alone, since its compressor may not have ended.
pub const SETTLE_WAIT: Duration = Duration::from_secs(1);
/// A file that is dated further ahead shows a slow clock, by which any old file would seem new.
const CLOCK_SKEW_LIMIT: Duration = Duration::from_secs(3_600);

struct Origin {
    path: Arc<str>,
    input: Arc<Input>,
    /// The orphan may as well be of another input's path, with other secrets to mask.
    is_ambiguous: bool,
}

/// The path of a file before its compression, if it is compressed.
fn plain_path(file: &FileStat) -> &str {
    name_before_compression(&file.path).unwrap_or(&file.path)
}

/// Whether a file is compressed in a format that the agent can't read.
fn is_unsupported(file: &FileStat) -> bool {
    plain_path(file) != &*file.path && !file.is_compressed()
}

impl<D: Disk> Tail<D> {
    /// Takes the census of a file that is compressed or unselected, if that file is new and has an origin.
    pub(super) fn notice_orphan(&mut self, file: &FileStat) {
        self.held.remove(&file.path);
        let may_be_new = self.cutoffs.values().any(|scan| census::is_since(file, scan.cutoff(&file.path)));
        if file.len == 0 || !may_be_new || self.classified_orphans.get(&file.path) == Some(file) {
            return;
        }

        let plain = plain_path(file);
        let Some(origin) = self.origin_of(plain) else { return };
        let Some(cutoff) = self.cutoff_for(file, &origin) else { return };
        if !census::is_since(file, cutoff) {
            self.classified_orphans.insert(Arc::clone(&file.path), file.clone());
            return;
        }
        if self.has_other_rules(plain, &origin.input) || self.has_other_rules(&origin.path, &origin.input) {
            return;
        }

        // A file is followed as long as it exists, and its log then finds the rotated and compressed forms.
        let mut earlier_paths = [&*origin.path, plain].into_iter().filter(|path| **path != *file.path);
        if earlier_paths.any(|path| self.disk.stat(&path.into()).is_ok()) {
            return;
        }

        let name = self.orphan_name(file, &origin, cutoff);
        let mut entry = Entry { at: file.clone(), name, contents: Contents::Unknown };
        let verdict_by_name = entry.verdict(&State::default());
        if verdict_by_name != Verdict::BeforeStart {
            let Some(contents) = self.examine_orphan(file, &origin, verdict_by_name) else {
                self.held.insert(Arc::clone(&file.path), self.now);
                return;
            };
            entry.contents = contents;
        }

        match entry.verdict(&State::default()) {
            Verdict::Reading => self.await_orphan(self.log_at(&origin, cutoff), file),
            Verdict::Lost => self.report_losses(&origin.path, [entry.loss()]),
            Verdict::Excluded => self.report(&file.path, Reason::ExcludedOrphan, String::new()),
            Verdict::Finished | Verdict::BeforeStart | Verdict::OtherLogs => {}
        }
        self.classified_orphans.insert(Arc::clone(&file.path), entry.at);
    }

    /// The origin of a file whose path before any compression is `plain`. A rotated name of a known log has
    /// none, since that log's own search lists the file.
    fn origin_of(&self, plain: &str) -> Option<Origin> {
        let (directory, name) = split(plain);

        // Anybody may make a copy with a number in its name, and other programs may rotate into the same
        // directory. So a path that the file has not had just before its compression needs a known family.
        let selected = |path: String| {
            let input = select(&self.inputs, &path).input()?;
            (path == plain || self.families.contains_key(&Family::of(&path))).then_some((input, path))
        };

        let mut found = Vec::new();
        if !matches!(select(&self.inputs, plain), Selection::Excluded) {
            found.extend(without_stamps(name).find_map(|name| selected(join(directory, name))));
        }

        let rotates_here = |input: &Input| input.rotated_to.iter().any(|to| to == directory);
        if found.is_empty() && self.inputs.iter().any(|input| rotates_here(input)) {
            let paths = without_stamps(name)
                .flat_map(|name| self.rotating_directories.iter().map(move |from| join(from, name)));
            found.extend(paths.filter_map(selected).filter(|(input, _)| rotates_here(input)));
        }

        if found.iter().any(|(_, path)| path != plain && self.follows(path)) {
            return None;
        }
        let (input, path) = found.first()?;

        // `old/app.1.log` may be a rotated file of `app.log`, whose own input doesn't look there.
        let namesakes = if split(path).0 == directory { Vec::new() } else { self.namesakes_of(path) };
        let of_namesakes = namesakes.iter().filter_map(|(log, _)| self.logs[log].input.as_ref());
        let is_ambiguous =
            found.iter().map(|(other, _)| other).chain(of_namesakes).any(|other| !Arc::ptr_eq(other, input));
        Some(Origin { path: path.as_str().into(), input: Arc::clone(input), is_ambiguous })
    }

    /// The time from which the origin's input wants an orphan: the pattern's last scan, or later.
    fn cutoff_for(&self, file: &FileStat, Origin { path, input, .. }: &Origin) -> Option<u64> {
        let patterns = input.selector.patterns.iter().filter(|pattern| pattern.matches(path));
        let scans = patterns.filter_map(|pattern| self.cutoffs.get(pattern.text()));
        let mut cutoff = scans.map(|scan| scan.cutoff(path).min(scan.cutoff(&file.path))).max()?;
        if input.from_end {
            cutoff = cutoff.max(nanos(self.selected_since(path)));
        }
        if let Some(limit) = input.ignore_older {
            cutoff = cutoff.max(nanos(self.time_of_day.saturating_sub(limit)));
        }

        // An unsupported format can't be compared, so only an archive from a stop counts. A running agent has
        // seen the plain file, and may have forgotten it since.
        if is_unsupported(file) {
            return self.first_scan.is_some().then(|| cutoff.max(self.unseen_since));
        }
        Some(cutoff)
    }

    fn orphan_name(&self, file: &FileStat, origin: &Origin, cutoff: u64) -> Name {
        if origin.is_ambiguous {
            return Name::Distant;
        }

        let selector = &origin.input.selector;
        let is_of_log = self.logs.get(&origin.path).is_some_and(|log| !log.has_only_excluded_archives());
        Name::Orphan {
            cutoff,
            latest: nanos(self.time_of_day + CLOCK_SKEW_LIMIT),
            is_supported: !is_unsupported(file),
            is_excluded: !is_of_log && (selector.excludes(&file.path) || selector.excludes(plain_path(file))),
            has_known_family: self.families.contains_key(&Family::of(&origin.path)),
        }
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

    /// Compares an orphan with the files of all logs. Returns `None` if that has to wait.
    fn examine_orphan(&mut self, file: &FileStat, origin: &Origin, by_name: Verdict) -> Option<Contents> {
        if file.is_compressed() && self.was_written_within(file, SETTLE_WAIT) {
            return None;
        }
        if self.owners().owner(file, "").is_some() {
            return Some(Contents::OfOtherLog);
        }

        let plain = plain_path(file);
        let mut related = Vec::from_iter(self.namesakes_of(plain).into_iter().map(|(path, _)| path));
        related.extend(self.follows(&origin.path).then(|| Arc::clone(&origin.path)));
        if is_unsupported(file) {
            let is_known = !related.is_empty()
                || self.logs.values().any(|log| log.owned().any(|(at, _)| *at.path == *plain));
            return Some(if is_known { Contents::OfOtherLog } else { Contents::Unknown });
        }

        // A log that has the file as a sibling reads it in order, and under its lines' former id.
        for path in &related {
            self.locate(path);
            self.enqueue(path);
        }
        let mut logs = related.iter().filter_map(|path| self.logs.get(path));
        if logs.clone().any(|log| log.is_stale && !log.has_failed) {
            return None;
        }
        if logs.any(|log| log.accounts_for(file)) {
            return Some(Contents::OfOtherLog);
        }

        if let Some((path, original)) = self.owners().original(file) {
            self.resume_in_copy(&path, original, file);
            return Some(Contents::OfOtherLog);
        }

        // The rest can't change that verdict, and a database's dump would take long to decompress.
        if by_name == Verdict::Excluded {
            return Some(Contents::Unknown);
        }
        let log = self.log_at(origin, u64::MAX);
        Some(self.owners().contents(file, &log, &[], &[]))
    }

    /// A copy of the origin's log, or a new log without files, which reads its rotated ones from `cutoff` on.
    fn log_at(&self, Origin { path, input, .. }: &Origin, cutoff: u64) -> Box<Log> {
        self.logs.get(path).cloned().unwrap_or_else(|| {
            let cursor = Cursor { cutoff: Some(cutoff), ..Cursor::default() };
            let saved = Saved { cursor, ..Saved::default() };
            Box::new(Log::new(Arc::clone(path), Some(Arc::clone(input)), saved))
        })
    }

    /// Lets a log go on in the copy of its file `original`, if it is missing that file.
    fn resume_in_copy(&mut self, path: &Arc<str>, original: FileId, copy: &FileStat) {
        self.locate(path);
        let Some(mut log) = self.logs.get(path).cloned() else { return };
        let is_missing = |id: FileId, state: FileState| id == original && state == FileState::Missing;
        if let Some(file) = log.cursor.files.iter_mut().find(|file| is_missing(file.at.id, file.state)) {
            file.move_to(copy, FileState::Rotated, self.now);
            self.replace(log);
        }
        self.enqueue(path);
    }

    /// Gives the orphan to `log`, whose search then queues it.
    fn await_orphan(&mut self, mut log: Box<Log>, file: &FileStat) {
        let path = Arc::clone(&log.path);
        let is_new = !self.follows(&path);
        log.archive.retain(|old| old.at.id != file.id);
        log.archive.push(Archived::awaited(file.clone()));
        self.replace(log);
        self.locate(&path);
        self.enqueue(&path);

        // A later run would take the orphan for an old one, so a new log must not wait for its topic.
        if is_new {
            self.changes.remove(&path);
            self.output_state(path, Change::Archive, Save::AtOnce);
        }
    }

    /// Sets the time before which no orphan is read, for each pattern.
    pub fn set_cutoffs(&mut self, cutoffs: Cutoffs) {
        self.cutoffs = cutoffs;
    }

    pub(super) fn was_written_within(&self, file: &FileStat, time: Duration) -> bool {
        self.time_of_day.abs_diff(Duration::from_nanos(file.mtime)) < time
    }
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}
