//! A log's identity, configs, offsets and failure state. The log's components, its readers and the journal's
//! thread share this state without locking the writer.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicI64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use loggos_protocol::ids::{LeaderEpoch, Offset};
use loggos_storage::disk::Disk;
use loggos_storage::journal::{AppendListener, AppendMark, JournalError, Order};
use loggos_sync::RwLock;

use crate::files::open_files::OpenFiles;
use crate::policy::FlushPolicy;
use crate::{LogError, LogId, LogListener, TopicConfig};

/// The state of a log that is read without the writer's lock. Invariant: log start offset <= flushed end <=
/// log end offset.
pub(super) struct LogCore {
    pub(super) id: LogId,
    pub(super) dir: PathBuf,
    pub(super) files: Arc<OpenFiles>,
    config: RwLock<Arc<TopicConfig>>,
    /// Derived from `config`, so that a waiting produce needn't lock that.
    postpones_exposure: AtomicBool,
    start: AtomicI64,
    end: AtomicI64,
    flushed: AtomicI64,
    /// The bytes that this log has queued for a journal write: whole batches, and entries that only refer to
    /// batches in synced segments.
    pub(super) journal_backlog: AtomicUsize,
    /// Whether a journal replay after a crash would still include the entry of the log's creation or last
    /// truncation. Replaying either entry discards all later bytes in the segments, so a batch then survives
    /// a kill of the process only if the journal has a copy.
    pub(super) is_reset_in_journal: AtomicBool,
    pub(super) acks_one: AcksOneMarks,
    pub(super) listener: OnceLock<Arc<dyn LogListener>>,
    failed: OnceLock<LogError>,
    closed: AtomicBool,
    frozen: AtomicBool,
    lacks_directory: AtomicBool,
}

impl LogCore {
    pub(super) fn new(id: LogId, dir: PathBuf, files: Arc<OpenFiles>, config: Arc<TopicConfig>) -> Self {
        Self {
            id,
            dir,
            files,
            postpones_exposure: AtomicBool::new(config.postpones_exposure()),
            config: RwLock::new(config),
            start: AtomicI64::new(0),
            end: AtomicI64::new(0),
            flushed: AtomicI64::new(0),
            journal_backlog: AtomicUsize::new(0),
            is_reset_in_journal: AtomicBool::new(false),
            acks_one: AcksOneMarks::new(),
            listener: OnceLock::new(),
            failed: OnceLock::new(),
            closed: AtomicBool::new(false),
            frozen: AtomicBool::new(false),
            lacks_directory: AtomicBool::new(false),
        }
    }

    pub(super) fn disk(&self) -> &dyn Disk {
        self.files.disk().as_ref()
    }

    #[inline]
    pub(super) fn config(&self) -> Arc<TopicConfig> {
        Arc::clone(&self.config.read())
    }

    /// Whether the topic configs let records stay invisible until `flush.messages` or `flush.ms` makes their
    /// flush due.
    #[inline]
    pub(super) fn postpones_exposure(&self) -> bool {
        self.postpones_exposure.load(Ordering::Acquire)
    }

    pub(super) fn replace_config(&self, config: Arc<TopicConfig>) -> Arc<TopicConfig> {
        let mut current = self.config.write();
        // Set the flag under the lock, so that an append which has read the new configs sees the flag too.
        self.postpones_exposure.store(config.postpones_exposure(), Ordering::Release);
        std::mem::replace(&mut current, config)
    }

    pub(super) fn index_interval(&self) -> u64 {
        self.config.read().index_interval_bytes
    }

    #[inline]
    pub(super) fn start(&self) -> Offset {
        Offset::new(self.start.load(Ordering::Acquire))
    }

    #[inline]
    pub(super) fn flushed(&self) -> Offset {
        Offset::new(self.flushed.load(Ordering::Acquire))
    }

    #[inline]
    pub(super) fn end(&self) -> Offset {
        Offset::new(self.end.load(Ordering::Acquire))
    }

    /// Whether a change such as a truncation goes to the front or the back of the journal's queue, given that
    /// the change must follow this log's earlier entries. The caller holds the writer's lock, so that no
    /// entry is added meanwhile.
    ///
    /// If this log has nothing in the queue, all its entries are durable, so the change may overtake the
    /// other logs' entries.
    pub(super) fn order_after_entries(&self) -> Order {
        if self.journal_backlog.load(Ordering::Relaxed) == 0 { Order::First } else { Order::Last }
    }

    /// Sets the log's start and end offsets to `offsets`, and counts all records as flushed.
    pub(super) fn reset(&self, offsets: Range<Offset>) {
        assert!(offsets.start <= offsets.end, "a log starts at or before its end");
        self.start.store(offsets.start.raw(), Ordering::Release);
        self.end.store(offsets.end.raw(), Ordering::Release);
        self.flushed.store(offsets.end.raw(), Ordering::Release);
    }

    #[inline]
    pub(super) fn appended(&self, end: Offset) {
        debug_assert!(end > self.end(), "an append takes at least one offset");
        self.end.store(end.raw(), Ordering::Release);
    }

    pub(super) fn move_start(&self, start: Offset) {
        assert!(start > self.start(), "retention only raises the log start");
        assert!(start <= self.end(), "the log start stays within the log");
        // Count the records before `start` as flushed first, so that the log start offset never exceeds the
        // flushed offset.
        self.advance(start);
        self.start.store(start.raw(), Ordering::Release);
    }

    /// Lowers the log start offset to at most `end`, before a truncation to `end`.
    pub(super) fn lower_start(&self, end: Offset) {
        self.start.fetch_min(end.raw(), Ordering::AcqRel);
    }

    pub(super) fn truncated(&self, end: Offset) {
        assert!(self.start() <= end, "the log start is lowered before the end");
        self.end.store(end.raw(), Ordering::Release);
        self.flushed.fetch_min(end.raw(), Ordering::AcqRel);
    }

    /// Records that all offsets below `end` are flushed, and tells the listener if the flushed end has
    /// advanced.
    ///
    /// This acknowledges records. That is safe, because callers have made the records durable through the
    /// journal or a checkpoint, or have journalled their deletion. Calls may come out of order, so the
    /// highest offset counts.
    #[inline]
    pub(super) fn advance(&self, end: Offset) {
        debug_assert!(end <= self.end(), "only appended records are flushed");
        let flushed_before = self.flushed.fetch_max(end.raw(), Ordering::AcqRel);
        if flushed_before < end.raw()
            && let Some(listener) = self.listener.get()
        {
            listener.flushed(end);
        }
    }

    pub(super) fn fail(&self, error: &LogError) {
        let is_first = self.failed.set(error.clone()).is_ok();
        if is_first {
            tracing::error!(%error, log = %self.id, "a log failed and rejects writes until it is recovered; check the disk");
            if let Some(listener) = self.listener.get() {
                listener.failed(error);
            }
        }
    }

    #[inline]
    pub(super) fn has_failed(&self) -> bool {
        self.failed.get().is_some()
    }

    pub(super) fn failure(&self) -> Option<LogError> {
        self.failed.get().cloned()
    }

    /// Rejects all later writes.
    pub(super) fn close(&self) {
        self.closed.store(true, Ordering::Release);
    }

    #[inline]
    pub(super) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// A frozen log rejects changes as a closed log does, while the replica is being moved to another log
    /// directory.
    pub(super) fn set_frozen(&self, is_frozen: bool) {
        self.frozen.store(is_frozen, Ordering::Release);
    }

    /// Whether a full disk has kept the log's recovery from creating `dir`. Any files at that path then don't
    /// belong to this log.
    pub(super) fn lacks_directory(&self) -> bool {
        self.lacks_directory.load(Ordering::Acquire)
    }

    pub(super) fn set_lacks_directory(&self, lacks_directory: bool) {
        self.lacks_directory.store(lacks_directory, Ordering::Release);
    }

    #[inline]
    pub(super) fn check(&self) -> Result<(), LogError> {
        if self.is_closed() || self.frozen.load(Ordering::Acquire) {
            return Err(LogError::Closed);
        }
        self.failed.get().map_or(Ok(()), |error| Err(error.clone()))
    }
}

impl AppendListener for LogCore {
    fn durable(&self, mark: AppendMark) {
        let backlog = self.journal_backlog.fetch_sub(mark.bytes, Ordering::Relaxed);
        assert!(backlog >= mark.bytes, "journalled bytes leave the backlog once");
        self.advance(Offset::new(mark.end));
    }

    fn failed(&self, error: JournalError) {
        self.fail(&error.into());
    }
}

/// Which records this replica may have acknowledged with `acks=1`: the last leader epoch with such a batch,
/// and the offset from which there is no such record. Each is -1 if it is absent. A checkpoint stores them as
/// `acks_one_epoch` and `acks_one_end`.
pub(crate) struct AcksOneMarks {
    epoch: AtomicI32,
    end: AtomicI64,
}

impl AcksOneMarks {
    pub const fn new() -> Self {
        Self { epoch: AtomicI32::new(-1), end: AtomicI64::new(-1) }
    }

    pub fn set(&self, epoch: Option<LeaderEpoch>, end: Option<Offset>) {
        self.epoch.store(epoch.map_or(-1, LeaderEpoch::raw), Ordering::Relaxed);
        self.end.store(end.map_or(-1, Offset::raw), Ordering::Relaxed);
    }

    pub fn set_end(&self, end: Offset) {
        self.end.store(end.raw(), Ordering::Relaxed);
    }

    pub fn epoch(&self) -> Option<LeaderEpoch> {
        let epoch = self.epoch.load(Ordering::Relaxed);
        (epoch >= 0).then_some(LeaderEpoch::new(epoch))
    }

    pub fn end(&self) -> Option<Offset> {
        let end = self.end.load(Ordering::Relaxed);
        (end >= 0).then_some(Offset::new(end))
    }
}
