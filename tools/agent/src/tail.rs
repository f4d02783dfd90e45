//! Follows logs through rotation. A *log* is a selected path with the input that found it; its *generations*
//! are the files that have been at that path, which are read oldest first. Decision 0016 gives the reasons.
//! Pure.
//!
//! | file | what it does |
//! |---|---|
//! | `log` | the state of one log |
//! | `names`, `listing` | which files may be a log's |
//! | `census` | which of them are read, finished or lost |
//! | `locating` | starts and removes logs, and applies each census |
//! | `losses` | the kinds of loss |
//! | `sightings` | the id of each generation |
//! | `orphans` | which log's census gets a rotated file that no log lists |
//! | `unreadable` | rotated files that can't be read yet |
//! | `denied` | generations whose files can't be opened or read at present |
//! | `succession` | which files are finished, and so are no loss when they go |
//! | `shortened` | files whose end a power cut has removed |
//! | `ownership` | which log has a file or its lines |
//! | `turns`, `reading` | reads in order, and archives finished files |
//! | `ending` | what the end of a run waits for, and what it leaves |
//!
//! The caller says which paths may have changed; other logs cost no time. The file system is reached through
//! [`Disk`] and the time is passed in, so the tests run all of this on a simulation.

mod census;
mod denied;
mod ending;
mod listing;
mod locating;
mod log;
mod losses;
mod names;
mod orphans;
mod ownership;
mod reading;
mod shortened;
mod sightings;
mod succession;
mod turns;
mod unreadable;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::ids::TopicName;

pub use self::log::{Archived, Cursor, Inherited, Saved, Sighting};
use self::log::{FileState, Log};
pub use self::losses::{Cause, Loss};
use self::names::Family;
use self::unreadable::Unreadable;
use crate::file_identity::{Disk, FileStat, Span, has_compressed_name};
use crate::input::{Input, Selection, Selector, select};
use crate::scans::Cutoffs;
use crate::text::Records;
use crate::unread::Reason;

/// Bytes read from one log before the next has its turn.
const CHUNK: usize = 64 * 1024;
/// The default of [`Tail::idle_after`].
const IDLE_AFTER: Duration = Duration::from_secs(2);

/// When a log's state may be saved.
#[derive(Clone, Debug)]
pub enum Save {
    /// Now, since it has passed no record.
    AtOnce,
    /// When the earlier records of this topic are delivered.
    After(TopicName),
}

/// Results for the caller to send, save or report, in this order.
#[derive(Debug)]
pub enum Output {
    /// Records of a log.
    Records {
        path: Arc<str>,
        input: Arc<Input>,
        records: Records,
        /// The bytes that were read for them.
        bytes: u64,
        /// How long ago their file was rotated; zero for the file at the path.
        waited: Duration,
    },
    /// A log's new generation, which must be saved before its records are sent.
    Sighting(Arc<str>, Sighting),
    /// A log's cursor; `None` if the log was removed.
    Cursor(Arc<str>, Option<Cursor>, Save),
    /// A log's archive.
    Archive(Arc<str>, Vec<Archived>, Save),
    /// A path isn't read, with the reason and details.
    Unread(Arc<str>, Reason, String),
    /// A path that couldn't be read is readable again.
    Resolved(Arc<str>),
    /// The file at this path was truncated.
    Truncated(Arc<str>),
    /// Lines of a file of this log may be missing.
    Lost(Arc<str>, Loss),
    /// A power cut has shortened a file of this log, which is read again.
    Shortened(Arc<str>),
}

/// How much of a log's state has to be saved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Change {
    Cursor,
    /// The archive and the cursor.
    Archive,
}

/// All logs.
pub struct Tail<D> {
    pub disk: D,
    /// Set during a run's first scan, to the patterns of all earlier runs. `from = "end"` applies to the
    /// files that this scan finds and none of those patterns selects.
    pub first_scan: Option<Vec<Selector>>,
    /// The rotated files of a new log are read if they were written after this time, in nanoseconds.
    pub unseen_since: u64,
    /// The saved state is of a run that ended without a clean shutdown.
    pub follows_crash: bool,
    /// A file that is truncated without a copy counts as lost, unless it wasn't written for this long before.
    pub idle_after: Duration,
    /// When the caller last came late to look for changes. It has seen no file be idle before that.
    stalled_until: Option<Duration>,
    /// The time of day of the last look before that stall, in nanoseconds.
    stalled_since: u64,
    /// What `first_scan` was, and the time of day at which that scan ended.
    ended_first_scan: Option<(Vec<Selector>, Duration)>,
    /// For each pattern, the time before which no orphan is read.
    cutoffs: Cutoffs,
    inputs: Vec<Arc<Input>>,
    rotated_wait: Duration,
    logs: BTreeMap<Arc<str>, Box<Log>>,
    /// Logs by the inode numbers of their files.
    inodes: BTreeSet<(u64, Arc<str>)>,
    /// Logs by the targets of their symbolic links.
    links: BTreeSet<(Arc<str>, Arc<str>)>,
    /// Logs without a file at their path, by their first line.
    departed: BTreeSet<(Span, Arc<str>)>,
    /// Logs that have more to read, each at most once.
    queue: VecDeque<Arc<str>>,
    /// The topics whose logs aren't read, each with the logs that return to `queue` when it resumes.
    paused: BTreeMap<TopicName, Vec<Arc<str>>>,
    /// Logs that get a turn at the next poll.
    polled: BTreeSet<Arc<str>>,
    /// Paths that may hold a copy of a log or an incomplete archive, and since when.
    held: BTreeMap<Arc<str>, Duration>,
    /// When the newest file of each family was begun.
    families: BTreeMap<Family, u64>,
    /// The directories of the logs whose inputs have a `rotated-to`.
    rotating_directories: BTreeSet<Arc<str>>,
    /// The siblings that logs need and can't read.
    unreadable: BTreeMap<Arc<str>, Unreadable>,
    /// The orphans from after a pattern's last scan that have had their census.
    classified_orphans: BTreeMap<Arc<str>, FileStat>,
    changes: BTreeMap<Arc<str>, Change>,
    output: Vec<Output>,
    buffer: Vec<u8>,
    now: Duration,
    time_of_day: Duration,
}

impl<D: Disk> Tail<D> {
    /// A tail that resumes from saved state. Saved logs are queued, so they come before any new path.
    pub fn new(
        disk: D,
        inputs: Vec<Arc<Input>>,
        rotated_wait: Duration,
        saved: BTreeMap<Arc<str>, Saved>,
    ) -> Self {
        let mut tail = Self {
            disk,
            first_scan: None,
            unseen_since: u64::MAX,
            follows_crash: false,
            idle_after: IDLE_AFTER,
            stalled_until: None,
            stalled_since: 0,
            ended_first_scan: None,
            cutoffs: Cutoffs::new(),
            inputs,
            rotated_wait,
            logs: BTreeMap::new(),
            inodes: BTreeSet::new(),
            links: BTreeSet::new(),
            departed: BTreeSet::new(),
            queue: VecDeque::new(),
            paused: BTreeMap::new(),
            polled: BTreeSet::new(),
            held: BTreeMap::new(),
            families: BTreeMap::new(),
            unreadable: BTreeMap::new(),
            rotating_directories: BTreeSet::new(),
            classified_orphans: BTreeMap::new(),
            changes: BTreeMap::new(),
            output: Vec::new(),
            buffer: vec![0; CHUNK],
            now: Duration::ZERO,
            time_of_day: Duration::ZERO,
        };

        for (path, saved) in saved {
            let input = select(&tail.inputs, &path).input();
            let log = Log { is_restored: true, ..Log::new(Arc::clone(&path), input, saved) };
            tail.logs.insert(Arc::clone(&path), Box::new(log));
            tail.index(&path, true);
            tail.join_family(&path);
            tail.enqueue(&path);
        }
        tail
    }

    /// Sets the monotonic time since the start, and the time of day. The latter only decides about ages.
    pub const fn set_time(&mut self, now: Duration, time_of_day: Duration) {
        self.now = now;
        self.time_of_day = time_of_day;
    }

    /// Notes that the caller has not looked for changes from the time of day `since`, in nanoseconds, to the
    /// monotonic time `until`. Stalls in close succession count as a single stall.
    pub fn note_stall(&mut self, since: u64, until: Duration) {
        if self.stall_end().is_none() {
            self.stalled_since = since;
        }
        self.stalled_until = Some(until);
    }

    /// Checks a path that may have appeared, changed or gone.
    pub fn notice(&mut self, path: &Arc<str>) {
        let links = self.links.range((Arc::clone(path), Arc::default())..).take_while(|(to, _)| to == path);
        let links: Vec<_> = links.map(|(_, link)| Arc::clone(link)).collect();
        for link in &links {
            self.revisit(link);
        }

        if let Some(log) = self.logs.get(path).filter(|log| log.input.is_some()) {
            let path = Arc::clone(&log.path);
            if log.is_queued {
                self.revisit(&path);
            } else {
                self.turn(&path);
            }
            return;
        }

        if self.retry_unreadable(path) {
            return;
        }

        let seen = self.disk.stat(path);
        let selection = select(&self.inputs, path);
        match &seen {
            Ok(_) if matches!(selection, Selection::By(_)) && !has_compressed_name(path) => {}
            Ok(at) => self.notice_orphan(at),
            Err(_) => _ = self.classified_orphans.remove(path),
        }
        if seen.is_ok() && self.unreadable.contains_key(path) {
            return;
        }

        match (selection, seen) {
            (Selection::By(_), Ok(_)) if has_compressed_name(path) => {
                self.report(path, Reason::Compressed, String::new())
            }
            (Selection::By(input), seen) => {
                if let Err(error) = seen.and_then(|at| self.start_log(&at, input)) {
                    self.held.remove(path);
                    self.report_error(path, &error);
                }
            }
            (selection, Ok(at)) => {
                if let Some((owner, _)) = self.owner(&at, path)
                    && links.is_empty()
                {
                    self.update_rotated_path(&owner, &at);
                    self.output.push(Output::Resolved(Arc::clone(path)));
                } else if matches!(selection, Selection::Excluded) {
                    self.report(path, Reason::Excluded, String::new());
                }
            }
            (_, Err(error)) if error.kind() == io::ErrorKind::IsADirectory => {}
            (_, Err(_)) => self.output.push(Output::Resolved(Arc::clone(path))),
        }
    }

    /// Queues the logs that wait for a time or follow rotated files.
    pub fn poll(&mut self) {
        for path in &std::mem::take(&mut self.polled) {
            self.revisit(path);
        }
    }

    /// Queues a log. One that is queued already may wait long for its turn, so its files are located now, or
    /// some could come and go unseen.
    fn revisit(&mut self, path: &Arc<str>) {
        if self.logs.get(path).is_some_and(|log| !log.is_queued) {
            self.enqueue(path);
        } else if let Some(input) = self.input_of(path) {
            let seen = self.disk.stat(path).ok();
            self.locate_if_moved(path, seen);
            self.archive_missing(path, input);
        }
    }

    /// The paths that can't be judged yet. They must be noticed again at each poll.
    pub fn held(&mut self) -> Vec<Arc<str>> {
        self.held.retain(|path, _| self.disk.stat(path).is_ok());
        self.held.keys().cloned().collect()
    }

    /// Gives the next queued log its turn; false if there is none.
    pub fn step(&mut self) -> bool {
        let Some(path) = self.queue.pop_front() else { return false };
        if let Some(log) = self.logs.get_mut(&path) {
            log.is_queued = false;
            self.turn(&path);
        }
        true
    }

    /// Stops or resumes reading the logs of a topic. Their files are still located meanwhile.
    pub fn set_paused(&mut self, topic: &TopicName, is_paused: bool) {
        if is_paused {
            self.paused.entry(topic.clone()).or_default();
        } else if let Some(waiting) = self.paused.remove(topic) {
            self.queue.extend(waiting);
        }
    }

    /// Whether no log waits for its turn, and no topic is paused.
    pub fn is_idle(&self) -> bool {
        self.queue.is_empty() && self.paused.is_empty()
    }

    pub fn follows(&self, path: &str) -> bool {
        self.logs.contains_key(path)
    }

    pub fn log_count(&self) -> usize {
        self.logs.len()
    }

    /// Where each generation is, with the path of its log.
    pub fn generations(&self) -> impl Iterator<Item = (&Arc<str>, Inherited)> {
        self.logs.iter().flat_map(|(path, log)| {
            let found = log.cursor.files.iter().filter(|file| file.state != FileState::Missing);
            found.filter_map(move |file| {
                Some((path, Inherited { id: file.print.generation?, at: file.at.clone() }))
            })
        })
    }

    /// Tells a saved generation in which open file it was before a reload, since that file may have no name
    /// any more. The position stays the saved one, so no line is skipped. Returns false if no log needs the
    /// file.
    pub fn inherit(&mut self, path: &str, Inherited { id, at }: Inherited) -> bool {
        let Some(log) = self.logs.get_mut(path).filter(|log| log.input.is_some()) else { return false };
        let Some(file) = log.cursor.files.iter_mut().find(|file| file.print.generation == Some(id)) else {
            return false;
        };

        // The first census needs the saved time, to tell which files were rotated since.
        let state = if file.state == FileState::Live { FileState::Live } else { FileState::Rotated };
        file.move_to(&FileStat { len: file.at.len, mtime: file.at.mtime, ..at }, state, self.now);
        true
    }

    /// Sends the multi-line records that wait for another line.
    pub fn flush_records(&mut self) {
        for path in std::mem::take(&mut self.polled) {
            let Some(log) = self.logs.get_mut(&path) else { continue };
            let Some(input) = log.input.clone() else { continue };
            let mut records = Records::default();
            log.cursor.assembler.flush_records(&input.rules, &mut records);
            self.note(&path, Change::Cursor);
            self.output.push(Output::Records { path, input, records, bytes: 0, waited: Duration::ZERO });
        }
    }

    /// Takes the records and reports so far, followed by the state of each log that has changed. So a cursor
    /// comes after all the records that it has passed.
    pub fn take_output(&mut self) -> Vec<Output> {
        for (path, change) in std::mem::take(&mut self.changes) {
            // A removed log has no input any more, but its last records may still wait.
            let input = match self.logs.get(&path) {
                Some(log) => log.input.clone(),
                None => select(&self.inputs, &path).input(),
            };
            let save = input.map_or(Save::AtOnce, |input| Save::After(input.topic.clone()));
            self.output_state(path, change, save);
        }
        std::mem::take(&mut self.output)
    }

    fn output_state(&mut self, path: Arc<str>, change: Change, save: Save) {
        let log = self.logs.get(&path);
        if change == Change::Archive {
            let archive = log.map(|log| log.archive.clone()).unwrap_or_default();
            self.output.push(Output::Archive(Arc::clone(&path), archive, save.clone()));
        }
        self.output.push(Output::Cursor(path, log.map(|log| log.cursor.clone()), save));
    }

    fn enqueue(&mut self, path: &str) {
        let Some(log) = self.logs.get_mut(path).filter(|log| !log.is_queued) else { return };
        log.is_queued = true;
        // A decompressor takes memory and can't be reopened cheaply, so its file is read without giving way.
        let next = log.cursor.files.iter().find(|file| file.is_due());
        if next.is_some_and(|file| file.at.is_compressed()) {
            self.queue.push_front(Arc::clone(&log.path));
        } else {
            self.queue.push_back(Arc::clone(&log.path));
        }
    }

    fn note(&mut self, path: &Arc<str>, change: Change) {
        let noted = self.changes.entry(Arc::clone(path)).or_insert(change);
        *noted = change.max(*noted);
    }

    /// The time of day at which a stall ended, if the caller has just come late to look for changes.
    fn stall_end(&self) -> Option<Duration> {
        let end = self.stalled_until.filter(|end| self.now < *end + self.idle_after)?;
        Some((self.time_of_day + end).saturating_sub(self.now))
    }

    fn report_losses(&mut self, path: &Arc<str>, losses: impl IntoIterator<Item = Loss>) {
        self.output.extend(losses.into_iter().map(|loss| Output::Lost(Arc::clone(path), loss)));
    }

    fn report(&mut self, path: &Arc<str>, reason: Reason, detail: String) {
        self.output.push(Output::Unread(Arc::clone(path), reason, detail));
    }

    fn report_error(&mut self, path: &Arc<str>, error: &io::Error) {
        use io::ErrorKind::{InvalidInput, IsADirectory, NotADirectory, NotFound};
        match (error.kind(), self.disk.link_target(path)) {
            (NotFound, Some(target)) => {
                self.report(path, Reason::Absent, format!("it is a link to {target}"))
            }
            (NotFound | NotADirectory, _) => self.output.push(Output::Resolved(Arc::clone(path))),
            // `directories` reports a directory that can't be listed.
            (IsADirectory, _) => {}
            (InvalidInput, _) => {
                self.report(path, Reason::NotAFile, "it is a pipe, socket or device".to_owned())
            }
            _ => self.report(path, Reason::Unreadable, error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests;
