//! Starts a log, locates its files after a change, and removes it when they have gone. Pure.
//!
//! A *log* is a followed path, with the files that have been at it. Its *siblings* are the files whose names
//! may be rotated ones of it. It reads no *foreign* sibling, and none that was last written before its
//! *cutoff*, which it has only until its siblings are first listed. A *stale* log reads nothing until its
//! files have been located, so a search that fails only delays it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use super::census::Loss;
use super::log::{Cursor, FileState, Log, Saved, Sighting};
use super::names::Stamp;
use super::owners::logs_with_inode;
use super::ownership::Claim;
use super::rotation::{Findings, Search};
use super::survey::Survey;
use super::{Change, Output, Save, Tail, denied, inherited, shortened, sightings};
use crate::file_identity::{
    COMPRESSION_MAGIC_LIMIT, Disk, FileId, FileStat, Fingerprint, has_compression_magic, uncompressed_name,
};
use crate::input::Input;
use crate::pattern::split;
use crate::unread::Reason;

/// A log whose files were deleted is removed after this time.
const DELETED_RETENTION: Duration = Duration::from_secs(60);
/// A log whose directory has gone too is removed after this time, since its volume may only be unmounted.
const UNMOUNTED_RETENTION: Duration = Duration::from_secs(24 * 3_600);
/// A log keeps this many of its unread rotated files open, so that they can still be read after a deletion.
/// An open file keeps its disk space, so without a limit a long outage would undo rotation and fill the disk.
const OPEN_ROTATED_LIMIT: usize = 8;

/// The result of a search during which no file has moved. Both kinds have the sightings to be saved.
enum Searched {
    Complete(Findings, Vec<Sighting>),
    /// The search must be repeated when an archive has stopped growing. The files that it has seen may go
    /// before that.
    Postponed(Vec<Sighting>),
}

impl<D: Disk> Tail<D> {
    /// Starts a log for the file at a selected path, unless the file is another log's.
    pub(super) fn start_log(&mut self, at: &FileStat, input: Arc<Input>) -> io::Result<()> {
        // This cutoff leaves all rotated files unread. Only a log that is read from its start lowers it.
        let mut cursor = Cursor { cutoff: Some(u64::MAX), ..Cursor::default() };
        let claim = self.claim(at, &input);
        let is_unread = matches!(claim, Claim::Free);
        match claim {
            Claim::Taken => return Ok(()),
            Claim::Moved(print, framer) => {
                cursor.add(at.clone(), print, FileState::Live, self.now).framer = framer
            }
            Claim::Free => {
                let mut magic = [0; COMPRESSION_MAGIC_LIMIT];
                if self.disk.read(at, 0, &mut magic).is_ok_and(|count| has_compression_magic(&magic[..count]))
                {
                    self.disk.close(at.id);
                    self.report(&at.path, Reason::Compressed, String::new());
                    return Ok(());
                }

                let age = self.time_of_day.saturating_sub(Duration::from_nanos(at.mtime));
                cursor.too_old = at.len > 0 && input.ignore_older.is_some_and(|limit| age > limit);
                if cursor.too_old || (input.from_end && self.is_newly_selected(&at.path)) {
                    let print = Fingerprint::take(at, at.len, &mut self.disk)?;
                    cursor.add(at.clone(), print, FileState::Live, self.now);
                } else {
                    cursor.add(at.clone(), Fingerprint::default(), FileState::Live, self.now);
                    cursor.cutoff = Some(self.unseen_since);
                }
            }
        }

        let mut log =
            Log::new(Arc::clone(&at.path), Some(Arc::clone(&input)), Saved { cursor, ..Saved::default() });
        log.is_from_first_scan = self.first_scan.is_some();
        self.logs.insert(Arc::clone(&at.path), Box::new(log));
        self.index(&at.path, true);
        self.note(&at.path, Change::Cursor);
        self.locate(&at.path);

        // Where a log begins must not wait for its topic. A later run would take the log for a new one, and
        // skip what was written or rotated in between.
        if is_unread && let Some((path, change)) = self.changes.remove_entry(&at.path) {
            self.output_state(path, change, Save::AtOnce);
        }

        self.read_on(&at.path, input);
        Ok(())
    }

    /// Whether this run's first scan is finding a path that no earlier run would have followed.
    pub(super) fn is_newly_selected(&self, path: &str) -> bool {
        self.first_scan.as_ref().is_some_and(|earlier| !earlier.iter().any(|selector| selector.selects(path)))
    }

    /// Ends the run's first scan.
    pub fn end_first_scan(&mut self) {
        self.ended_first_scan = self.first_scan.take().map(|earlier| (earlier, self.time_of_day));
        self.queue_succeeded();
    }

    /// The time of day from which `from = "end"` lets files be read that were written at `path`.
    pub(super) fn selected_since(&self, path: &str) -> Duration {
        match &self.ended_first_scan {
            Some((earlier, end)) if !earlier.iter().any(|selector| selector.selects(path)) => *end,
            _ if self.is_newly_selected(path) => Duration::MAX,
            _ => Duration::ZERO,
        }
    }

    /// Finds out where a log's files are. If they moved during the search, the log stays stale and is
    /// searched again.
    pub(super) fn locate(&mut self, path: &Arc<str>) {
        let Some(input) = self.logs.get(path).and_then(|log| log.input.clone()) else { return };
        let seen = self.disk.stat(path);
        let at_path = seen.as_ref().ok().cloned();
        let seen_id = at_path.as_ref().map(|at| at.id);
        let mut denied = None;
        let live = match seen.and_then(|at| self.claim_live(at, &input)) {
            Ok(live) => live,
            Err(error) => {
                self.report_error(path, &error);
                let Some(log) = self.logs.get_mut(path) else { return };
                let is_gone = matches!(
                    error.kind(),
                    io::ErrorKind::NotFound
                        | io::ErrorKind::NotADirectory
                        | io::ErrorKind::IsADirectory
                        | io::ErrorKind::InvalidInput
                );
                // A file that can't be read at present keeps its position.
                if log.cursor.live().is_some_and(|file| seen_id.map_or(!is_gone, |id| id.is(file.at.id))) {
                    log.is_stale = is_gone;
                    log.has_failed = true;
                    return;
                }
                denied = at_path.filter(|at| !is_gone && !log.reads(at.id));
                None
            }
        };

        let Some(before) = self.logs.get_mut(path) else { return };
        before.is_stale = true;
        before.has_failed = false;
        let mut log = before.clone();
        let mut touched: Vec<FileId> = log.owned().map(|(at, _)| at.id).collect();
        touched.extend(live.as_ref().map(|(at, _)| at.id));
        touched.extend(log.inherited.iter().map(|file| file.at.id));
        match self.search(&mut log, live.as_ref(), denied.as_ref(), seen_id, &mut touched) {
            Some(Searched::Complete(findings, sightings)) => self.accept(log, findings, sightings),
            Some(Searched::Postponed(sightings)) => {
                self.save_sightings(path, &sightings);
                if let Some(log) = self.logs.get_mut(path) {
                    log.add_sightings(sightings);
                }
            }
            None => {}
        }

        if let Some(log) = self.logs.get(path) {
            for id in touched {
                // After a failed search, the next one needs the inherited files.
                if !log.reads(id) && log.inherited.iter().all(|file| file.at.id != id) {
                    self.disk.close(id);
                }
            }
            for file in log.unread_rotated().skip(OPEN_ROTATED_LIMIT) {
                self.disk.close(file.at.id);
            }
        }
    }

    /// Replaces a log by the result of its search.
    fn accept(&mut self, mut log: Box<Log>, findings: Findings, sightings: Vec<Sighting>) {
        let path = &Arc::clone(&log.path);
        if findings.truncated {
            self.output.push(Output::Truncated(Arc::clone(path)));
        }
        if findings.shortened {
            self.output.push(Output::Shortened(Arc::clone(path)));
        }
        self.set_unreadable(path, &findings.unreadable);
        self.save_sightings(path, &sightings);
        self.report_losses(path, findings.losses);

        // A newer cursor ends the saved sightings, so that their loss is not reported again.
        if !std::mem::take(&mut log.sightings).is_empty() {
            self.note(path, Change::Cursor);
        }
        // The saved state may know an awaited file only by such a sighting.
        if log.is_restored && log.archive.iter().any(|old| old.is_awaited) {
            self.note(path, Change::Archive);
        }
        log.is_restored = false;
        self.replace(log);
    }

    fn save_sightings(&mut self, path: &Arc<str>, sightings: &[Sighting]) {
        self.output.extend(sightings.iter().map(|new| Output::Sighting(Arc::clone(path), new.clone())));
    }

    /// The file at a log's path with its fingerprint at its end, unless it is another log's.
    fn claim_live(
        &mut self,
        at: FileStat,
        input: &Arc<Input>,
    ) -> io::Result<Option<(FileStat, Fingerprint)>> {
        if self.logs.get(&at.path).is_some_and(|log| !log.reads(at.id)) {
            match (self.claim(&at, input), self.logs.get_mut(&at.path)) {
                (Claim::Taken, _) => return Ok(None),
                (Claim::Moved(print, framer), Some(log)) => {
                    log.cursor.add(at.clone(), print, FileState::Rotated, self.now).framer = framer;
                }
                _ => {}
            }
        }
        let whole = Fingerprint::take(&at, at.len, &mut self.disk)?;
        Ok(Some((at, whole)))
    }

    /// Runs a search on a copy of a log, and identifies the new generations. Returns `None` if files were
    /// rotated meanwhile.
    fn search(
        &mut self,
        log: &mut Log,
        live: Option<&(FileStat, Fingerprint)>,
        denied: Option<&FileStat>,
        seen: Option<FileId>,
        touched: &mut Vec<FileId>,
    ) -> Option<Searched> {
        let target = self.disk.link_target(&log.path);
        let scheme = log.cursor.scheme;
        let mut survey = Survey::take(log, target.as_deref(), &self.inputs, &mut self.disk);
        let is_new = log.cursor.cutoff.is_some() && log.cursor.live().is_some();
        let may_be_no_log = live.is_none() && log.has_only_excluded_archives();
        for sibling in &mut survey.siblings {
            // If `app.log.2` is followed too, `app.log.2.gz` may hold any file of `app.log`.
            let has_no_stamp = uncompressed_name(&sibling.at.path) == Some(&log.path);
            if has_no_stamp && !self.origins_of(&log.path).is_empty() {
                sibling.name.scheme.stamp = Stamp::Other;
            }

            // A new log leaves a sibling that an input selects to be followed as a log of its own. The next
            // `dump.sql.gz` is left to be an orphan, for which the exclusion wins.
            sibling.is_foreign = (is_new && sibling.is_selected)
                || (may_be_no_log && has_no_stamp && log.excludes(&sibling.at))
                || self.owners().is_of_other_log(&sibling.at, &log.path);
            if !sibling.is_foreign {
                touched.push(sibling.at.id);
            }
        }

        let saved_order = if log.inherited.is_empty() { Vec::new() } else { inherited::saved_order(log) };
        let unchecked = log.cursor.files.iter().filter(|file| log.is_restored || file.denial.is_some());
        let unchecked = Vec::from_iter(unchecked.cloned());
        let follows_crash = self.follows_crash && log.is_restored;
        let stall_end = self.stall_end();
        let before = self.logs.get(&log.path)?;
        let search = Search {
            log,
            before,
            logs: &self.logs,
            inodes: &self.inodes,
            inputs: &self.inputs,
            disk: &mut self.disk,
            now: self.now,
            idle_after: if stall_end.is_some() { Duration::MAX } else { self.idle_after },
            stall_end,
            follows_crash,
            live,
            denied,
            findings: Findings::default(),
        };
        let outcome = search.run(&mut survey);

        // Another log may need its descriptor after the file's deletion.
        let distant = survey.distant.iter().map(|file| file.id);
        touched.extend(distant.filter(|id| logs_with_inode(&self.inodes, id.ino).next().is_none()));

        let mut findings = outcome.ok()?;
        if target.is_some() || seen.is_some() {
            log.cursor.target = target.map(Arc::from);
        }

        // Only the first search can give a shortened or a sighted file its former id, and a growing archive
        // may hold that file.
        let seeks_file = (follows_crash && log.misses_file()) || !log.sightings.is_empty();
        let must_wait = seeks_file && findings.unreadable.iter().any(|(at, error)| self.may_grow(at, error));

        let disk = &mut self.disk;
        let of_shortened = shortened::keep_ids(log, &unchecked, follows_crash, disk);
        findings.shortened = !of_shortened.is_empty();
        let mut sightings = sightings::identify(log, disk);
        sightings.extend(sightings::of_awaited(before, log, disk));
        inherited::resume(log, &saved_order, disk, self.now);
        denied::mark(log, follows_crash, self.now);

        // The findings count only if no file was renamed, and the live file was neither replaced nor
        // truncated. A blank file has no fingerprint to show that, so it must be unchanged.
        let is_stable = survey.is_confirmed(&log.path, &self.inputs, disk)
            && disk.stat(&log.path).ok().map(|at| at.id) == seen
            && live.is_none_or(|(at, whole)| match whole.is_blank() {
                true => disk.restat(at).is_ok_and(|now| now == *at),
                false => whole.position() == at.len && whole.matches(at, disk),
            });
        // This scheme makes more names count as siblings.
        log.is_stale =
            log.cursor.scheme != scheme && log.cursor.scheme.is_some_and(|new| new.stamp == Stamp::Instance);
        if !is_stable {
            return None;
        }
        if must_wait {
            return Some(Searched::Postponed(sightings));
        }

        findings.losses.extend(Loss::of_unlisted(before, log, survey.files(), &findings.vanished));
        Some(Searched::Complete(findings, [of_shortened, sightings].concat()))
    }

    pub(super) fn replace(&mut self, mut log: Box<Log>) {
        log.archive.shrink_to_fit();
        let path = Arc::clone(&log.path);
        match self.logs.get(&path) {
            Some(before) if before.archive != log.archive => self.note(&path, Change::Archive),
            Some(before) if before.cursor != log.cursor => self.note(&path, Change::Cursor),
            _ => {}
        }
        self.index(&path, false);
        self.logs.insert(Arc::clone(&path), log);
        self.index(&path, true);
        self.join_family(&path);
    }

    /// Removes the logs whose files have been gone for long enough.
    pub fn expire_deleted(&mut self) {
        let log_count = self.logs.len();
        let idle = self.logs.values().filter(|log| log.cursor.files.is_empty() || log.input.is_none());
        let paths: Vec<_> = idle.map(|log| Arc::clone(&log.path)).collect();
        for path in paths {
            self.turn(&path);
            if self.polled.contains(&path) {
                continue;
            }
            let Some(log) = self.logs.get_mut(&path) else { continue };

            let mut known =
                log.archive.iter().map(|old| &old.at).chain(log.cursor.files.iter().map(|file| &file.at));
            if known.any(|at| self.disk.stat(&at.path).is_ok_and(|there| there.id.is(at.id))) {
                log.cursor.gone_since = None;
                continue;
            }

            // An unmounted volume leaves no directory, or an empty one on another device. Removing a log
            // deletes only its positions, so files that return later count as new.
            let device = self.disk.device(split(&path).0);
            let is_mounted = log.owned().all(|(at, _)| Some(at.id.dev) == device);
            let retention = if is_mounted { DELETED_RETENTION } else { UNMOUNTED_RETENTION };
            let today = self.time_of_day.as_secs();
            match log.cursor.gone_since.and_then(|since| today.checked_sub(since)) {
                Some(age) if age < retention.as_secs() => {}
                Some(_) => {
                    self.index(&path, false);
                    self.logs.remove(&path);
                    self.note(&path, Change::Archive);
                }
                None => {
                    log.cursor.gone_since = Some(today);
                    self.note(&path, Change::Cursor);
                }
            }
        }
        self.departed.retain(|(_, path)| self.logs.contains_key(path));
        if self.logs.len() < log_count {
            self.prune_families();
        }
    }
}
