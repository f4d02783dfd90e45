//! Starts a log, locates its files after a change, and removes it when they have gone. Pure.
//!
//! A *log* is a followed path, with the files that have been at it. Its *siblings* are the files whose names
//! may be rotated ones of it. It reads no *foreign* sibling, and none that was last written before its
//! *cutoff*, which it has only until its siblings are first listed. A *stale* log reads nothing until its
//! files have been located, so a search that fails only delays it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use super::census::{self, Circumstances, Findings};
use super::listing::{DistantFile, Listing, Reach, Sibling, family_of};
use super::log::{Cursor, FileState, Log, Saved, Sighting};
use super::names::Stamp;
use super::ownership::{Claim, logs_with_inode};
use super::{CHUNK, Change, Output, Save, Tail};
use crate::file_identity::{
    self, COMPRESSION_MAGIC_LIMIT, Disk, FileId, FileStat, Fingerprint, has_compressed_name,
    has_compression_magic, uncompressed_name,
};
use crate::input::{Input, select};
use crate::pattern::split;
use crate::text::Framer;
use crate::unread::Reason;

/// A log whose files were deleted is removed after this time.
const DELETED_RETENTION: Duration = Duration::from_secs(60);
/// A log whose directory has gone too is removed after this time, since its volume may only be unmounted.
const UNMOUNTED_RETENTION: Duration = Duration::from_secs(24 * 3_600);
/// A log keeps this many of its unread rotated files open, so that they can still be read after a deletion.
/// An open file keeps its disk space, so without a limit a long outage would undo rotation and fill the disk.
const OPEN_ROTATED_LIMIT: usize = 8;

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
                    let framer = self.framer_at_end(at, &print, &input)?;
                    cursor.add(at.clone(), print, FileState::Live, self.now).framer = framer;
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

    /// The framer for a file that is read from its end. With masks it holds the file's unfinished line, since
    /// no mask would match a secret in the rest of that line alone.
    fn framer_at_end(&mut self, at: &FileStat, print: &Fingerprint, input: &Input) -> io::Result<Framer> {
        let mut framer = Framer::default();
        if !input.rules.filter.has_masks() || print.is_blank() || print.is_packed {
            return Ok(framer);
        }

        let head = file_identity::read(&mut self.disk, at, print.head.start(), print.head.len())?;
        framer.prepare(input.encoding, &head);

        let start = at.len.saturating_sub(CHUNK as u64);
        let last = file_identity::read(&mut self.disk, at, start, (at.len - start) as usize)?;
        // A file that ends in zeros has space that is preallocated, and no line that goes on at its end.
        if !last.ends_with(&[0; 4]) {
            framer.push(start, &last, drop);
        }
        Ok(framer)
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
        self.locate_with(path, None);
    }

    /// As `locate`, with an orphan added to the listing.
    pub(super) fn locate_with(&mut self, path: &Arc<str>, orphan: Option<(FileStat, DistantFile)>) {
        let Some(input) = self.logs.get(path).and_then(|log| log.input.clone()) else { return };
        let seen = self.disk.stat(path);
        let at_path = seen.as_ref().ok().cloned();
        let seen_id = at_path.as_ref().map(|at| at.id);
        let mut listing = Listing::default();
        listing.id_at_path = seen_id;
        match seen.and_then(|at| self.claim_live(at, &input)) {
            Ok(live) => listing.live = live,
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
                listing.denied = at_path.filter(|at| !is_gone && !log.reads(at.id));
            }
        }

        let Some(before) = self.logs.get_mut(path) else { return };
        before.is_stale = true;
        before.has_failed = false;
        let mut touched: Vec<FileId> = before.owned().map(|(at, _)| at.id).collect();
        if let Some((log, findings)) = self.take_census(path, &mut listing, orphan) {
            self.accept(log, findings);
        }

        touched.extend(listing.live.iter().map(|(at, _)| at.id));
        touched.extend(listing.siblings.iter().filter(|file| !file.is_foreign).map(|file| file.at.id));
        // Another log may need its descriptor after the file's deletion.
        let distant = listing.distant.iter().map(|file| file.at.id);
        touched.extend(distant.filter(|id| logs_with_inode(&self.inodes, id.ino).next().is_none()));

        if let Some(log) = self.logs.get(path) {
            for id in touched {
                if !log.reads(id) {
                    self.disk.close(id);
                }
            }
            for file in log.unread_rotated().skip(OPEN_ROTATED_LIMIT) {
                self.disk.close(file.at.id);
            }
        }
    }

    /// Replaces a log by the result of its census.
    fn accept(&mut self, log: Box<Log>, findings: Findings) {
        let path = &Arc::clone(&log.path);
        let is_first = self.logs[path].is_restored;

        // A growing archive may hold a missing file, which only the first census can recognise if a power cut
        // has shortened it. So that census is repeated later. The other files may go before that.
        let may_grow = findings.unreadable.iter().any(|(at, error)| self.may_grow(at, error));
        if is_first && log.misses_file() && may_grow {
            self.save_sightings(path, &findings.sightings);
            if let Some(before) = self.logs.get_mut(path) {
                for sighting in findings.sightings {
                    before.restore(sighting);
                }
            }
            return;
        }

        if findings.truncated {
            self.output.push(Output::Truncated(Arc::clone(path)));
        }
        if !findings.shortened.is_empty() {
            self.output.push(Output::Shortened(Arc::clone(path)));
        }
        for excluded in &findings.excluded {
            self.report(excluded, Reason::ExcludedOrphan, String::new());
        }
        self.set_unreadable(path, &findings.unreadable);
        self.save_sightings(path, &findings.shortened);
        self.save_sightings(path, &findings.sightings);
        self.report_losses(path, findings.losses);

        // The saved state may know an awaited file only by a sighting, which the next cursor ends.
        if is_first && log.archive.iter().any(|old| old.is_awaited) {
            self.note(path, Change::Archive);
        }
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

    /// Lists a log's files and takes their census. Returns `None` if files were rotated meanwhile.
    pub(super) fn take_census(
        &mut self,
        path: &str,
        listing: &mut Listing,
        orphan: Option<(FileStat, DistantFile)>,
    ) -> Option<(Box<Log>, Findings)> {
        let log = self.logs.get(path)?;
        let stall_end = self.stall_end();
        let run = Circumstances {
            now: self.now,
            idle_after: if stall_end.is_some() { Duration::MAX } else { self.idle_after },
            stall_end,
            follows_crash: self.follows_crash && log.is_restored,
            has_known_family: self.families.contains_key(&log.family),
        };

        let is_new = log.cursor.cutoff.is_some() && log.cursor.live().is_some();
        listing.list_near(log, &self.inputs, &mut self.disk);
        for sibling in &mut listing.siblings {
            // If `app.log.2` is followed too, `app.log.2.gz` may hold any file of `app.log`.
            if uncompressed_name(&sibling.at.path) == Some(path) && !self.origins_of(path).is_empty() {
                sibling.name.scheme.stamp = Stamp::Other;
            }

            // A new log leaves a sibling that an input selects to be followed as a log of its own.
            sibling.is_foreign = (is_new && sibling.is_selected) || self.is_of_other_log(&sibling.at, path);
        }
        if let Some((at, distant)) = orphan {
            listing.add_distant(vec![Sibling::from_distant(at, distant, false)]);
        }

        // Distant files are listed only on demand, which keeps an ordinary rotation cheap.
        let mut census = census::take(&self.logs[path], listing, &mut self.disk, run).ok()?;
        if let Some(reach) = census.1.reach.take()
            && self.widen(path, listing, reach)
        {
            census = census::take(&self.logs[path], listing, &mut self.disk, run).ok()?;
        }
        listing.is_confirmed(&self.logs[path], &self.inputs, &mut self.disk).then_some(census)
    }

    /// Adds the files within `reach` to a log's listing. Returns false if there are none.
    fn widen(&mut self, path: &str, listing: &mut Listing, reach: Reach) -> bool {
        if reach.seeks_successor && !self.has_successor_from_before_stall(path) {
            let is_unfollowed = |other: &Arc<str>| {
                !self.logs.contains_key(other)
                    && !has_compressed_name(other)
                    && select(&self.inputs, other).input().is_some()
            };
            let paths = family_of(path, "", &mut self.disk).into_iter().filter(is_unfollowed);
            listing.unfollowed = paths.filter_map(|other| self.disk.stat(&other).ok()).collect();
        }

        let files = listing.list_distant(&self.logs[path], reach, &self.inputs, &mut self.disk);
        let has_grown = !files.is_empty() || !listing.unfollowed.is_empty();
        let mut added = Vec::new();
        for (at, distant) in files {
            let is_foreign = distant.is_new
                && (self.is_of_other_log(&at, path)
                    || (listing.former_target.is_some() && self.has_selected_origin(&at, path)));
            added.push(Sibling::from_distant(at, distant, is_foreign));
        }
        listing.add_distant(added);
        has_grown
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
