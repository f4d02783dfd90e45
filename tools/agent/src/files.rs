//! The thread that follows files. It notifies the [`Tail`] of changed paths, and turns its output into
//! batches for each topic. While a topic takes none, its files are located but not read.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use loggos_runtime::options;

use crate::checkpoints::{Checkpoint, ReadProgress, Restored, last_written};
use crate::config::Config;
use crate::directories::nanoseconds;
use crate::discovery::Discovery;
use crate::error::AgentError;
use crate::file_identity::has_compressed_name;
use crate::file_system::FileSystem;
use crate::handover::{Giver, Taker};
use crate::input::{self, Input, Patterns};
use crate::item::Stamp;
use crate::leftover::Leftover;
use crate::loss::log_loss;
use crate::outbox::{Outbox, PAUSE_AFTER, Stopped};
use crate::scans::Scans;
use crate::status::{Status, add, set};
use crate::tail::{Cause, Loss, Output, Save, Tail};
use crate::text::{AttributeMasker, LongLines, Record, Records};
use crate::unread::Reason;

/// Paths a second that are checked although inotify hasn't reported them.
const WATCHED_SWEEP_RATE: usize = 500;
/// Paths a second that are checked in directories where inotify doesn't work.
const UNWATCHED_SWEEP_RATE: u64 = 10_000;
/// How often the positions of deleted files are expired.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(30);
/// `--once` waits at most so long for files that keep moving or lines without an end.
const ONCE_TIMEOUT: Duration = Duration::from_secs(60);
/// A shutdown waits for a multi-line record whose `multiline-wait-ms` ends within this time. It ends no
/// record early, so that a mask still spans a restart.
const FINISH_RECORD_WAIT: Duration = Duration::from_secs(2);
/// How often files are polled during a shutdown.
const FINISH_POLL: Duration = Duration::from_millis(50);
/// When the search for changed paths is this late, reading no longer waits for a slow topic. Otherwise many
/// busy files would delay the search for so long that files could come and go unseen.
const DISCOVERY_DELAY_LIMIT: Duration = Duration::from_secs(2);
/// When that search is this late, a file that seems idle may have been written and truncated unseen.
const STALL_AFTER: Duration = Duration::from_secs(1);
/// Truncations and long lines are each logged at most once in this time.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// How to run.
#[derive(Debug)]
pub struct Run {
    /// End when everything that is there has been read.
    pub once: bool,
    /// The last process has ended without a clean shutdown, perhaps by a power cut.
    pub follows_crash: bool,
    pub signals: Arc<Signals>,
    /// How many files may be open.
    pub descriptors: usize,
}

/// What the pipeline tells the thread, which it then unparks.
#[derive(Debug, Default)]
pub struct Signals {
    /// Read what has been written so far, and end.
    pub finish: AtomicBool,
    /// End at once.
    pub stop: AtomicBool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    Follow,
    Once,
    /// A shutdown began at this time since the start.
    Finish(Duration),
}

pub struct Follower {
    mode: Mode,
    /// When a run that is to end had first read everything, as a time since the start.
    caught_up_at: Option<Duration>,
    tail: Tail<FileSystem>,
    discovery: Discovery,
    /// Changed paths that the tail has not seen yet.
    changed: VecDeque<Arc<str>>,
    discovered_at: Instant,
    /// The time of day at which that search began, in nanoseconds.
    scanned_at: u64,
    scans: Scans,
    /// The version of the last checkpoint when `scans` was saved.
    scans_version: u64,
    /// The patterns of this run and all earlier ones, unless they are saved already.
    unsaved_patterns: Option<BTreeSet<Patterns>>,
    outbox: Outbox,
    version: u64,
    host: String,
    status: Arc<Status>,
    run: Run,
    poll_ms: u64,
    started: Instant,
    polls: Interval,
    sweeps: Interval,
    cleanups: Interval,
    truncation_log: Interval,
    long_line_log: Interval,
}

/// Something that is due at once, and then again after each period.
struct Interval {
    period: Duration,
    next: Instant,
}

impl Interval {
    fn new(period: Duration) -> Self {
        Self { period, next: Instant::now() }
    }

    fn tick(&mut self) -> bool {
        let now = Instant::now();
        let is_due = now >= self.next;
        if is_due {
            self.next = now + self.period;
        }
        is_due
    }
}

impl Follower {
    /// Compiles the patterns and restores the saved logs.
    pub fn new(
        config: &Config,
        host: &str,
        restored: Restored,
        outbox: Outbox,
        status: Arc<Status>,
        run: Run,
    ) -> Result<Self, AgentError> {
        let inputs = input::compile(config)?;
        let discovery = Discovery::new(&inputs, &config.state_dir, Arc::clone(&status));
        let rotated_wait = Duration::from_millis(config.rotated_wait_ms);
        let mut tail = Tail::new(FileSystem::new(run.descriptors), inputs, rotated_wait, restored.logs);
        tail.unseen_since =
            nanoseconds(Ok(last_written(&config.state_dir).unwrap_or_else(|_| SystemTime::now())));
        let mut scans = restored.scans;
        for pattern in config.files.iter().flat_map(|files| &files.paths) {
            scans.add(pattern, tail.unseen_since);
        }
        tail.set_cutoffs(scans.cutoffs());
        tail.follows_crash = run.follows_crash;
        // The agent sees a write up to one poll late.
        tail.idle_after += Duration::from_millis(config.poll_ms);

        // A release that saved no patterns is taken to have had the present ones, which skips no file.
        let present: BTreeSet<_> = config.files.iter().map(Patterns::of).collect();
        let earlier = match &restored.patterns {
            Some(saved) => saved,
            None if restored.has_scanned => &present,
            None => &BTreeSet::new(),
        };
        tail.first_scan = Some(earlier.iter().map(Patterns::compile).collect::<Result<_, _>>()?);
        let unsaved_patterns = Some(earlier | &present).filter(|all| restored.patterns.as_ref() != Some(all));

        Ok(Self {
            mode: if run.once { Mode::Once } else { Mode::Follow },
            caught_up_at: None,
            tail,
            discovery,
            changed: VecDeque::new(),
            discovered_at: Instant::now(),
            scanned_at: 0,
            scans,
            scans_version: restored.version,
            unsaved_patterns,
            outbox,
            version: restored.version,
            host: host.to_owned(),
            status,
            run,
            poll_ms: config.poll_ms,
            started: Instant::now(),
            polls: Interval::new(Duration::from_millis(config.poll_ms)),
            sweeps: Interval::new(Duration::from_secs(1)),
            cleanups: Interval::new(CLEANUP_INTERVAL),
            truncation_log: Interval::new(LOG_INTERVAL),
            long_line_log: Interval::new(LOG_INTERVAL),
        })
    }

    /// Follows until it is stopped, or with `--once` until everything has been read. Returns what it has not
    /// handed to the sender.
    pub fn run(mut self, predecessor: Option<Taker>, successor: Giver) -> Leftover {
        if let Some(predecessor) = predecessor {
            predecessor.take(&mut self.tail);
        }

        let (Ok(()) | Err(Stopped)) = self.follow();
        successor.give(&self.tail);

        let unchecked_paths = self.changed.len() + self.tail.unlocated().count();
        Leftover {
            source_bytes: self.tail.unread_bytes() + self.outbox.unsent_bytes(),
            unfinished_bytes: self.tail.held_bytes(self.caught_up_at.unwrap_or(Duration::MAX)),
            spool_bytes: 0,
            unread_inputs: Vec::from_iter((unchecked_paths > 0).then(|| format!("{unchecked_paths} paths"))),
        }
    }

    fn follow(&mut self) -> Result<(), Stopped> {
        if self.scans.has_new() {
            self.save_scans();
        }

        self.collect_output()?;
        // Saved logs find their files first, so that no moved file is taken for a new one.
        for _ in 0..self.tail.log_count() {
            self.tail.step();
            self.collect_output()?;
        }

        self.discover();
        loop {
            if self.must_begin_finish() {
                self.begin_finish();
            }

            let path = self.changed.pop_front();
            if let Some(path) = &path {
                self.tail.notice(path);
            }
            let is_busy = self.tail.step() || path.is_some();
            self.collect_output()?;
            if self.changed.is_empty() && self.tail.first_scan.is_some() {
                self.end_first_scan();
            }

            if !is_busy && self.tail.is_idle() && self.has_reached_end() {
                if self.mode == Mode::Once {
                    self.tail.expire_deleted();
                    self.tail.report_unlocated();
                    self.tail.flush_records();
                    self.collect_output()?;
                    self.report_unfinished_lines();
                }
                self.end_scan();
                return self.send_rest();
            }

            if !is_busy {
                self.send()?;
                // A signal unparks this thread, but a wait in `send` may have used that up.
                if !self.must_begin_finish() {
                    std::thread::park_timeout(self.polls.next.saturating_duration_since(Instant::now()));
                }
            }
            if self.polls.tick() {
                self.poll()?;
            }
        }
    }

    /// Names each file whose last line `--once` leaves unsent, since there may be no later run.
    fn report_unfinished_lines(&self) {
        for path in self.tail.unfinished_files() {
            log_loss!(
                WARN,
                path = &**path,
                "the file's unfinished line is kept until a later run finds its newline; to send it as it is, \
                 which can expose a part of a secret, set newline-wait-ms above 0"
            );
        }
    }

    fn must_begin_finish(&self) -> bool {
        !matches!(self.mode, Mode::Finish(_)) && self.run.signals.finish.load(Ordering::Acquire)
    }

    /// Queues every path one last time. Those with a known change come first, since the time may run out.
    fn begin_finish(&mut self) {
        self.mode = Mode::Finish(self.started.elapsed());
        self.caught_up_at = None;
        self.polls = Interval::new(FINISH_POLL);

        self.tail.disk.next_poll();
        self.tail.poll();
        self.discover();
        self.tail.disk.directories.sweep_all();
        self.discover();
    }

    /// Whether the run is to end, and no line is worth a wait. Call it when all files are read.
    fn has_reached_end(&mut self) -> bool {
        if self.mode == Mode::Follow {
            return false;
        }

        let now = self.started.elapsed();
        let caught_up_at = *self.caught_up_at.get_or_insert(now);
        if let Mode::Finish(began) = self.mode {
            return !self.tail.awaits_files()
                && !self.tail.awaits_record(caught_up_at, began + FINISH_RECORD_WAIT);
        }

        let is_waiting = self.tail.awaits_files() || self.tail.awaits_newline(caught_up_at);
        !is_waiting || now > caught_up_at + ONCE_TIMEOUT
    }

    /// Saves the patterns, after the cursors of all files that the first scan found. If the agent is killed
    /// before that, `from = "end"` still applies to the files without a cursor.
    fn end_first_scan(&mut self) {
        self.tail.end_first_scan();
        if let Some(patterns) = self.unsaved_patterns.take() {
            self.checkpoint(Arc::default(), &ReadProgress::Patterns(patterns), Save::AtOnce);
            // Releases up to 0.5.0 know only this mark.
            self.checkpoint(Arc::default(), &ReadProgress::Scanned, Save::AtOnce);
        }
    }

    /// Saves the time of the last search, after the cursors of the logs that it has started. The next run
    /// reads no archive from before that time, so call it only when the tail has seen all changed paths.
    fn end_scan(&mut self) {
        if !self.tail.held().is_empty() {
            return;
        }

        // The tail stays one step behind, since the sweep of a directory without inotify takes time.
        self.tail.set_cutoffs(self.scans.cutoffs());
        self.scans.advance(self.scanned_at, self.discovery.matched_patterns());
        self.save_scans();
    }

    fn save_scans(&mut self) {
        self.scans_version = self.version;
        self.outbox.add_scans(self.scans.clone());
    }

    /// Waits until every topic has taken its last batch.
    fn send_rest(&mut self) -> Result<(), Stopped> {
        self.send()?;
        while self.outbox.topics().any(|(_, is_paused)| is_paused) {
            std::thread::park_timeout(self.polls.period.min(FINISH_POLL));
            self.send()?;
        }
        Ok(())
    }

    fn poll(&mut self) -> Result<(), Stopped> {
        self.collect_output()?;
        self.send()?;
        self.tail.poll();
        // The search waits until the tail has seen every path in the queue, which is thereby bounded.
        if !self.changed.is_empty() {
            return Ok(());
        }

        self.tail.disk.next_poll();
        if self.mode == Mode::Follow {
            if self.cleanups.tick() {
                // An idle agent writes nothing.
                if self.scans_version != self.version || self.scans.has_new() {
                    self.end_scan();
                }
                self.tail.expire_deleted();
            }
            let directories = &mut self.tail.disk.directories;
            directories.sweep(false, (UNWATCHED_SWEEP_RATE * self.poll_ms / 1_000) as usize);
            if self.sweeps.tick() {
                directories.sweep(true, WATCHED_SWEEP_RATE);
            }
            self.discover();
        }
        self.changed.extend(self.tail.held());
        Ok(())
    }

    /// Collects the changed paths. Those of known logs come first, since new paths may hold their files.
    /// Archives come last, since they may be rotated files of new logs.
    fn discover(&mut self) {
        if self.discovered_at.elapsed() > Duration::from_millis(self.poll_ms) + STALL_AFTER {
            self.tail.note_stall(self.scanned_at, self.started.elapsed());
        }

        self.scanned_at = nanoseconds(Ok(SystemTime::now()));
        let changed = self.discovery.changed(&mut self.tail.disk.directories);
        let (known, new): (Vec<_>, _) = changed.into_iter().partition(|path| self.tail.follows(path));
        let (archives, plain): (Vec<_>, _) = new.into_iter().partition(|path| has_compressed_name(path));
        self.changed.extend(known.into_iter().chain(plain).chain(archives));
        self.discovered_at = Instant::now();
    }

    /// Takes the tail's output, sends the batch if it is full, and updates the tail's clock.
    fn collect_output(&mut self) -> Result<(), Stopped> {
        for output in self.tail.take_output() {
            match output {
                Output::Records { path, input, records, bytes, waited } => {
                    self.add_records(&path, &input, records, bytes, waited)
                }
                Output::Sighting(path, sighting) => {
                    self.checkpoint(path, &ReadProgress::Sighting(sighting), Save::AtOnce)
                }
                Output::Cursor(path, cursor, save) => {
                    self.checkpoint(path, &ReadProgress::Cursor(cursor), save)
                }
                Output::Archive(path, archive, save) => {
                    self.checkpoint(path, &ReadProgress::Archive(archive), save)
                }
                Output::Unread(path, reason, detail) => {
                    self.status.unread.resolve(&path, Some(reason));
                    self.status.unread.report(&path, reason, &detail);
                }
                Output::Resolved(path) => self.status.unread.resolve(&path, None),
                Output::Truncated(path) => {
                    add(&self.status.files_truncated, 1);
                    if self.truncation_log.tick() {
                        tracing::info!(
                            path = &*path,
                            "the file was truncated; its copy, if there is one, is read first"
                        );
                    }
                }
                Output::Lost(path, loss) => self.report_loss(&path, loss),
                Output::Shortened(path) => tracing::info!(
                    path = &*path,
                    "the file lacks its end after an unclean stop; it is sent again under the same file-id"
                ),
            }
        }

        if self.outbox.is_due() {
            self.send()?;
        }
        self.tail.set_time(self.started.elapsed(), UNIX_EPOCH.elapsed().unwrap_or_default());
        if self.run.signals.stop.load(Ordering::Acquire) { Err(Stopped) } else { Ok(()) }
    }

    /// Counts and logs a lost file, unless this process has done so before.
    fn report_loss(&self, path: &Arc<str>, Loss { id, cause }: Loss) {
        // A reload has copied the counters by now, and saves no further cursor. So its thread finds the loss.
        let is_replaced = self.mode == Mode::Follow && self.run.signals.stop.load(Ordering::Acquire);
        if is_replaced || !self.status.count_lost_file(id) {
            return;
        }

        let (reason, detail) = match cause {
            Cause::Gone(position) => {
                let file = id.map_or_else(|| "it".to_owned(), |id| format!("file-id {id}"));
                (Reason::Lost, format!("{file} was read up to byte {position}"))
            }
            Cause::NeverReadable(file) => {
                (Reason::Lost, format!("{} had {} bytes, and could never be read", file.path, file.len))
            }
            Cause::Skipped(file) => (Reason::Skipped, format!("{} has {} bytes", file.path, file.len)),
            Cause::Excluded(file) => {
                (Reason::SkippedAsExcluded, format!("{} has {} bytes", file.path, file.len))
            }
            Cause::Gap => (Reason::Lost, "files may have come and gone between two looks".to_owned()),
        };
        self.status.unread.report_loss(path, reason, &detail);
    }

    fn add_records(&mut self, path: &str, input: &Input, records: Records, bytes: u64, waited: Duration) {
        add(&self.status.records_read, records.list.len() as u64 + records.filtered);
        add(&self.status.records_filtered, records.filtered);
        add(&self.status.bytes_read, bytes);
        add(&self.status.lines_too_long, records.too_long);
        if records.too_long > 0 && self.long_line_log.tick() {
            let action = input.rules.long_lines;
            let message = "a line is longer than max-record-bytes; lines_too_long counts such lines";
            if action == LongLines::Split {
                tracing::warn!(path, ?action, "{message}");
            } else {
                log_loss!(WARN, path, ?action, "{message}");
            }
        }

        let stamp = Stamp::new(input.topic.clone(), &self.host, path, input.key, &input.headers);
        let mut stamper = stamp.at(options::now());
        // The records of a chunk mostly share their generation, and so its header.
        let mut last_generation = None;
        let mut id_header = None;
        let mut masker = AttributeMasker::new(&input.rules.filter);
        let items = records.list.into_iter().map(|Record { text, offset, generation, flag, envelope }| {
            if generation != last_generation {
                last_generation = generation;
                id_header = generation.map(|id| ("file-id", Bytes::from(id.to_string())));
            }

            let flag = flag.map(|flag| (flag.header(), Bytes::from_static(b"1")));
            let id = id_header.clone().into_iter();
            match envelope {
                None => stamper.item(text, offset, id.chain(flag)),
                Some(mut envelope) => {
                    masker.mask(&mut envelope);
                    stamper.item(text, offset, id.chain(envelope.headers()).chain(flag))
                }
            }
        });
        self.outbox.add_records(&input.topic, items, bytes, waited);
    }

    fn checkpoint(&mut self, path: Arc<str>, state: &ReadProgress, save: Save) {
        self.version += 1;
        self.outbox.add_checkpoint(Checkpoint::new(self.version, path, state), save);
    }

    fn send(&mut self) -> Result<(), Stopped> {
        let (failed, skipped) = self.status.unread.counts();
        set(&self.status.files_failing, failed);
        set(&self.status.files_skipped, skipped);
        set(&self.status.files_followed, self.tail.log_count() as u64);
        set(&self.status.open_files, self.tail.disk.open_count() as u64);

        // The first scan is late from its start: retention may be about to delete the files of a stop, and
        // each reload begins that scan anew.
        let is_discovery_late = self.tail.first_scan.is_some()
            || self.discovered_at.elapsed() > self.polls.period + DISCOVERY_DELAY_LIMIT;
        let must_not_wait = self.mode == Mode::Follow && is_discovery_late;
        self.outbox.send(if must_not_wait { Duration::ZERO } else { PAUSE_AFTER })?;
        for (topic, is_paused) in self.outbox.topics() {
            self.tail.set_paused(topic, is_paused);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::io::Write;

    use flate2::Compression;
    use flate2::write::GzEncoder;
    use tokio::sync::mpsc;

    use super::*;
    use crate::config::Files;
    use crate::position::Update;

    const BUSY_LOGS: usize = 40;

    #[test]
    fn a_slow_topic_does_not_keep_the_first_scan_from_an_archive() {
        // Each busy log fills a batch, and comes before the archive in the scan.
        let dir = tempfile::tempdir().unwrap();
        for number in 0..BUSY_LOGS {
            fs::write(dir.path().join(format!("app{number}.log")), format!("{number:999}\n").repeat(40))
                .unwrap();
        }
        let archive = File::create(dir.path().join("hour-5.log.gz")).unwrap();
        let mut archive = GzEncoder::new(archive, Compression::fast());
        archive.write_all(b"written during the stop\n").unwrap();
        archive.finish().unwrap().set_modified(SystemTime::now() - Duration::from_secs(60)).unwrap();

        // With so long a poll, the search is never late.
        let pattern = format!("{}/*.log", dir.path().display());
        let files = vec![Files::with_paths(vec![pattern.clone()])];
        let config = Config { files, state_dir: dir.path().into(), poll_ms: 60_000, ..Config::default() };
        let mut restored = Restored::default();
        restored.scans.add(&pattern, 0);

        let (batches_to, mut batches) = mpsc::channel(1);
        let (checkpoints_to, mut checkpoints) = mpsc::channel(1_024);
        let outbox = Outbox::new([(config.topic_of(None), batches_to)].into_iter(), checkpoints_to);
        let signals = Arc::new(Signals::default());
        let run = Run { once: false, follows_crash: false, signals: Arc::clone(&signals), descriptors: 100 };
        let mut follower = Follower::new(&config, "host", restored, outbox, Arc::default(), run).unwrap();
        let thread = std::thread::spawn(move || follower.follow());

        // The topic takes each batch just soon enough not to be paused for its slowness.
        let is_archive_saved = (0..BUSY_LOGS / 2).any(|_| {
            std::thread::sleep(PAUSE_AFTER / 2);
            let _ = batches.try_recv();
            let mut updates = std::iter::from_fn(|| checkpoints.try_recv().ok()).flatten();
            updates.any(
                |update| matches!(update, Update::Checkpoint(saved) if saved.key().1.ends_with("hour-5.log")),
            )
        });

        signals.stop.store(true, Ordering::Release);
        thread.thread().unpark();
        let _ = thread.join().unwrap();
        assert!(is_archive_saved, "the archive has waited for the lines of other logs");
    }
}
