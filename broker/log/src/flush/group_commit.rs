//! Group commit for all logs of a log directory: the journal, the segment syncs that bypass the journal, and
//! the logs that wait for a timed flush.

use std::collections::{BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use loggos_protocol::ids::Timestamp;
use loggos_storage::contention::Bulk;
use loggos_storage::journal::{AppendListener, AppendMark, EntrySink, Journal, JournalError, Lsn};
use loggos_storage::reserve::Reserve;
use loggos_sync::{Instant, Mutex};

use super::FlushTarget;
use super::journal_entry::{REFERENCE_BYTES, ReplicaIncarnation, UnjournalledBatch};
use super::journal_erasure::JournalErasure;
use super::maintenance_signal::MaintenanceSignal;
use super::producer_growth::ProducerGrowth;
use super::sync_pool::SyncPool;
use crate::files::stray_tracker::StrayTracker;
use crate::files::throughput::DiskThroughput;
use crate::{JournalMode, LogCore, LogDirOptions, LogError, LogId};

loggos_metrics::declare! {
    FLUSHED_BYTES_TOTAL: Counter(Bytes) = "loggos_flushed_bytes_total",
        "Bytes flushed through the journal, and by syncs that bypass it";
    JOURNAL_BYPASS_THRESHOLD_BYTES: Gauge(Bytes) = "loggos_journal_bypass_threshold_bytes",
        "The backlog from which a log bypasses the journal";
    JOURNAL_ENTRIES: Histogram(Count) = "loggos_journal_entries",
        "Entries in one write of the commit journal";
    JOURNAL_WRITE_SECONDS: Histogram(Seconds) = "loggos_journal_write_seconds",
        "The duration of one flushed write of the commit journal";
}

/// A log with at least this many unflushed bytes syncs its segment instead of copying the bytes to the
/// journal. At about this size, writing the bytes a second time into the journal costs as much as a separate
/// sync of the segment.
const BYPASS_BYTES: usize = 256 << 10;

/// Makes the appends of all logs in a log directory durable, and holds the write state that those logs share.
pub(crate) struct GroupCommitter {
    /// The log directory.
    path: PathBuf,
    pub is_inline: bool,
    opened_at: Instant,
    journal: Journal,
    pub reserve: Reserve,
    syncs: Arc<SyncPool>,
    /// A log with at least this many unflushed bytes syncs its segment instead of copying the bytes to the
    /// journal.
    pub bypass_threshold: usize,
    pub throughput: Arc<DiskThroughput>,
    pub producer_growth: Arc<ProducerGrowth>,
    pub erasure: JournalErasure,
    pub keeping: StrayTracker,
    /// The replay fence: recovery never applies a journal entry before this position to the segments.
    fence: Mutex<Lsn>,
    /// The bytes that were flushed by segment syncs, without a copy in the journal, since the last
    /// checkpoint.
    bypassed: AtomicUsize,
    journalled_total: loggos_metrics::Counter,
    bypassed_total: loggos_metrics::Counter,
    /// For each kind of bulk work, the time of the last append for which it was throttled.
    limited_at: [AtomicI64; 2],
    /// The logs with unflushed records, which `tick` flushes once their `flush.ms` has passed.
    watched: Mutex<Vec<Weak<dyn FlushTarget>>>,
    /// The logs whose dirty pages are to be written to the disk in the background. A log is in this list at
    /// most once, as in `watched`.
    dirty: Mutex<VecDeque<Weak<dyn FlushTarget>>>,
    failed: OnceLock<LogError>,
    /// Whether a write found the disk full, and no check of the free space has succeeded since.
    is_full: AtomicBool,
    /// Whether a log waits for a checkpoint.
    wants_checkpoint: AtomicBool,
    /// Whether a checkpoint is to be written without the usual pause, because a follower can't fetch again
    /// until a checkpoint has flushed its log.
    wants_urgent_checkpoint: AtomicBool,
    /// The logs that need a repair. A log may stay listed for a while after its repair.
    pub to_repair: Mutex<BTreeSet<ReplicaIncarnation>>,
    pub activity: MaintenanceSignal,
}

/// Tells producers' connections whether a log directory can take more appends, and lets them wait until it
/// can.
pub struct AppendBackpressure(pub(crate) Arc<GroupCommitter>);

impl AppendBackpressure {
    /// The most bytes of requests that a connection may have in flight. A faster disk needs more.
    #[inline]
    pub fn connection_bytes_max(&self) -> usize {
        self.0.throughput.window_bytes()
    }

    /// Whether an append can proceed without waiting. An append to a full disk doesn't wait, but is refused
    /// at once.
    #[inline]
    pub fn has_capacity(&self) -> bool {
        self.0.syncs.has_capacity() && self.has_journal_capacity()
    }

    /// Whether the journal's queue has room, which is all that a [small append](crate::Log::is_small_append)
    /// waits for. Also true on a full disk, where the append is refused at once.
    #[inline]
    pub fn has_journal_capacity(&self) -> bool {
        self.0.journal.has_capacity() || self.0.is_full()
    }

    /// Waits until the queue of segment syncs has room, and then until the journal's queue has room. Other
    /// appends may have filled either queue again by the time this returns.
    pub async fn wait(&self) {
        self.0.syncs.wait_for_capacity().await;
        if !self.has_journal_capacity() {
            let (wake, woken) = futures::channel::oneshot::channel::<()>();
            self.0.journal.on_capacity(Box::new(move || drop(wake)));
            let _ = woken.await;
        }
    }
}

impl GroupCommitter {
    pub(crate) fn new(
        path: &Path,
        journal: Journal,
        is_journal_shared: bool,
        reserve: Reserve,
        fence: Lsn,
        options: &LogDirOptions,
    ) -> Result<Self, LogError> {
        let throughput = observe(&journal, is_journal_shared, options);
        let syncs = SyncPool::start(Arc::clone(&throughput), options.inline)
            .map_err(|error| LogError::io("start a thread for", Path::new("syncs"), error))?;

        let default_threshold = if options.inline { usize::MAX } else { BYPASS_BYTES };
        let bypass_threshold = match options.journal {
            JournalMode::None => 0,
            JournalMode::Journal => options.bypass_bytes.unwrap_or(default_threshold),
        };
        JOURNAL_BYPASS_THRESHOLD_BYTES.set(bypass_threshold as f64);

        Ok(Self {
            path: path.to_owned(),
            is_inline: options.inline,
            opened_at: Instant::now(),
            journal,
            reserve,
            syncs,
            bypass_threshold,
            throughput,
            producer_growth: Arc::default(),
            erasure: JournalErasure::default(),
            keeping: StrayTracker::default(),
            fence: Mutex::new(fence),
            bypassed: AtomicUsize::new(0),
            journalled_total: FLUSHED_BYTES_TOTAL.with([("route", "journal")]),
            bypassed_total: FLUSHED_BYTES_TOTAL.with([("route", "bypass")]),
            limited_at: [i64::MIN; 2].map(AtomicI64::new),
            watched: Mutex::default(),
            dirty: Mutex::default(),
            failed: OnceLock::new(),
            is_full: AtomicBool::new(false),
            wants_checkpoint: AtomicBool::new(false),
            wants_urgent_checkpoint: AtomicBool::new(false),
            to_repair: Mutex::default(),
            activity: MaintenanceSignal::default(),
        })
    }

    /// The time since the log directory was opened. The clock stands still in inline mode (no background
    /// threads, for simulations), so that seeded tests are deterministic.
    pub(crate) fn now(&self) -> Duration {
        if self.is_inline { Duration::ZERO } else { self.opened_at.elapsed() }
    }

    pub(crate) fn want_checkpoint(&self) {
        self.wants_checkpoint.store(true, Ordering::Release);
        self.activity.note();
    }

    pub(crate) fn take_checkpoint_request(&self) -> bool {
        self.wants_checkpoint.swap(false, Ordering::AcqRel)
    }

    /// Requests a checkpoint that skips the usual pause after the previous checkpoint. Only rare events may
    /// call this.
    pub(crate) fn want_urgent_checkpoint(&self) {
        self.wants_urgent_checkpoint.store(true, Ordering::Release);
        self.activity.note();
    }

    pub(crate) fn take_urgent_checkpoint_request(&self) -> bool {
        self.wants_urgent_checkpoint.swap(false, Ordering::AcqRel)
    }

    pub(crate) const fn journal(&self) -> &Journal {
        &self.journal
    }

    pub(crate) fn syncs(&self) -> &Arc<SyncPool> {
        &self.syncs
    }

    /// Whether a log may flush by syncing its segments, instead of copying its batches to the journal.
    /// `reset_at` is the journal position of the log's creation or last truncation. If the answer is no,
    /// requests the checkpoint that will allow it.
    ///
    /// Replaying that creation or truncation after a crash discards all later batches, and only those with a
    /// copy in the journal come back. So a checkpoint must first have moved the start of replay past
    /// `reset_at`.
    pub(crate) fn may_bypass(&self, reset_at: Lsn) -> bool {
        let is_checkpointed = self.is_checkpointed(reset_at);
        if !is_checkpointed {
            self.want_checkpoint();
        }
        is_checkpointed
    }

    pub(crate) fn is_checkpointed(&self, lsn: Lsn) -> bool {
        *self.fence.lock() >= lsn
    }

    /// Notes that a checkpoint at the journal position `lsn` is durable, as is the fence file that keeps
    /// recovery from replaying earlier entries.
    pub(crate) fn checkpointed(&self, lsn: Lsn) {
        debug_assert!(lsn <= self.journal.durable_end(), "a checkpoint names a durable position");
        debug_assert!(lsn <= self.journal.released(), "the fence follows the checkpoint");
        *self.fence.lock() = lsn;
        self.bypassed.store(0, Ordering::Relaxed);
    }

    pub(crate) fn bypassed_bytes(&self) -> usize {
        self.bypassed.load(Ordering::Relaxed)
    }

    /// Throttles bulk work on the journal's device, for the sake of an append at the time `appended_at`. The
    /// batches of a request have the same time, so the device reads its clock once for them.
    #[inline]
    pub(crate) fn limit_bulk_work(&self, kind: Bulk, appended_at: Timestamp) {
        let limited_at = &self.limited_at[kind as usize];
        if limited_at.load(Ordering::Relaxed) != appended_at.raw() {
            limited_at.store(appended_at.raw(), Ordering::Relaxed);
            self.journal.device().limit(kind);
        }
    }

    /// Copies `batches`, which have so many `bytes`, into the journal. The batches count as flushed when the
    /// journal's write returns.
    #[inline]
    pub(crate) fn journal_batches(&self, core: &Arc<LogCore>, batches: &[UnjournalledBatch], bytes: usize) {
        self.journalled_total.increment(bytes as u64);
        self.throughput.counts.journalled.add(bytes as u64);
        self.append(core, batches, bytes, UnjournalledBatch::push_copy);
    }

    /// Journals references (position and header, without the records) to `batches`, which have so many
    /// `bytes` and are already durable in their segments. The batches count as flushed when the journal's
    /// write returns.
    pub(crate) fn journal_references(
        &self,
        core: &Arc<LogCore>,
        batches: &[UnjournalledBatch],
        bytes: usize,
    ) {
        self.bypassed_total.increment(bytes as u64);
        self.throughput.counts.bypassed.add(bytes as u64);
        self.bypassed.fetch_add(bytes, Ordering::Relaxed);
        self.append(core, batches, batches.len() * REFERENCE_BYTES, UnjournalledBatch::push_reference);
    }

    /// Queues the entries that `push` makes of one log's `batches`. When all entries are durable, the log is
    /// flushed up to the last batch's end, which acknowledges the records. Until then, `backlog` bytes are
    /// added to the log's `journal_backlog`.
    #[inline]
    fn append(
        &self,
        core: &Arc<LogCore>,
        batches: &[UnjournalledBatch],
        backlog: usize,
        push: impl Fn(&UnjournalledBatch, &mut EntrySink<'_>, &LogId) -> Result<(), JournalError>,
    ) {
        let Some(last) = batches.last() else { return };
        let end = last.batch.header.next_offset();
        debug_assert!(backlog > 0, "the backlog shows whether a log has entries in the queue");
        debug_assert!(end <= core.end(), "a batch is in its segment before it is journalled");

        // Fail the log if the log directory has had a disk error outside the journal. A failure of the
        // journal itself needs no check here, because the journal then rejects the append.
        if let Some(error) = self.failed.get() {
            core.fail(error);
            return;
        }

        core.journal_backlog.fetch_add(backlog, Ordering::Relaxed);
        self.activity.note();

        let listener = Arc::clone(core) as Arc<dyn AppendListener>;
        let mark = AppendMark { end: end.raw(), bytes: backlog };
        self.journal.append_cumulative(listener, mark, |sink| {
            batches.iter().try_for_each(|batch| push(batch, sink, &core.id))
        });
    }

    pub(crate) fn watch(&self, log: Weak<dyn FlushTarget>) {
        self.watched.lock().push(log);
        self.activity.note();
    }

    /// Starts the flushes that `flush.ms` has made due. Returns whether any log still waits for such a flush.
    pub(crate) fn tick(&self) -> bool {
        let mut waiting = std::mem::take(&mut *self.watched.lock());
        waiting.retain(|log| log.upgrade().is_some_and(|log| log.tick()));

        let mut watched = self.watched.lock();
        watched.append(&mut waiting);
        !watched.is_empty()
    }

    /// Queues `log` for a writeback, because the log has enough dirty pages.
    pub(crate) fn want_writeback(&self, log: Weak<dyn FlushTarget>) {
        self.dirty.lock().push_back(log);
        self.activity.note();
    }

    pub(crate) fn waiting_writebacks(&self) -> usize {
        self.dirty.lock().len()
    }

    /// The log that has waited longest for a writeback.
    pub(crate) fn next_writeback(&self) -> Option<Arc<dyn FlushTarget>> {
        std::iter::from_fn(|| self.dirty.lock().pop_front()).find_map(|log| log.upgrade())
    }

    /// Records whether a write error means that the disk has failed or is full. After a disk failure, nothing
    /// more is written.
    pub(crate) fn note(&self, error: &LogError) {
        if error.takes_offline() {
            self.failed.get_or_init(|| error.clone());
        } else if matches!(error, LogError::Full { .. }) {
            self.is_full.store(true, Ordering::Release);
            self.journal.dismiss_capacity_waiters();
        }
    }

    /// Records that the disk is no longer full: the reserve file (space set aside for emergencies) is back at
    /// its whole size, and there is free space beyond that.
    pub(crate) fn note_space(&self) {
        self.is_full.store(false, Ordering::Release);
    }

    #[inline]
    pub(crate) fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Acquire)
    }

    /// Refuses new records and logs while the disk is full. They would use up the emergency space that
    /// shrinking the reserve file has freed. They would also fill the journal, which only a checkpoint
    /// empties, and a checkpoint may fail on a full disk.
    #[inline]
    pub(crate) fn check_space(&self) -> Result<(), LogError> {
        if self.is_full() { Err(self.full_error()) } else { Ok(()) }
    }

    pub(crate) fn full_error(&self) -> LogError {
        LogError::Full { path: self.path.clone() }
    }

    pub(crate) fn failure(&self) -> Option<LogError> {
        self.failed.get().cloned().or_else(|| self.journal.failure().map(LogError::from))
    }

    /// Finishes the queued work and stops the threads.
    pub(crate) fn close(&self) {
        // Close the pool of segment syncs before the journal, because each finished sync still appends an
        // entry to the journal.
        self.syncs.close();
        self.journal.close();
    }
}

impl Drop for GroupCommitter {
    fn drop(&mut self) {
        self.close();
    }
}

/// Feeds the journal's writes to the metrics and to a new throughput measurement, which is returned.
fn observe(journal: &Journal, is_journal_shared: bool, options: &LogDirOptions) -> Arc<DiskThroughput> {
    let is_measured = options.bypass_bytes.is_none() && !options.inline;
    let throughput = Arc::new(if is_measured {
        DiskThroughput::new(is_journal_shared, options.window_bytes_max)
    } else {
        DiskThroughput::assumed(options.is_bandwidth_scarce)
    });

    let sizes = JOURNAL_ENTRIES.handle();
    let times = JOURNAL_WRITE_SECONDS.handle();
    let measurement = Arc::clone(&throughput);
    journal.observe(Box::new(move |write| {
        sizes.record(write.entries as f64);
        times.record(write.took);
        if is_measured {
            measurement.note_journal_write(write, Instant::now());
        }
    }));
    throughput
}
