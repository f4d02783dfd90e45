//! How far a log is flushed, and what makes it so: the journal's write of what was appended, or a sync of its segments
//! where the journal hasn't all of it.
//!
//! Called by `log` after an append, by `commit` and its journal's thread, and by `dir` for its checkpoints.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, OnceLock};

use loggos_protocol::batch::BatchHeader;
use loggos_protocol::ids::{Offset, Timestamp};
use loggos_storage::journal;
use parking_lot::Mutex;

use super::segment::Segment;
use super::{Log, LogConfig, LogError, LogId, LogListener, Writer};

/// Bytes that a log with a lazy flush policy holds back for the journal; beyond it, its segment is synced instead.
const HELD_BYTES_MAX: usize = 4 << 20;

/// The part of a log that the journal's callbacks need.
pub(super) struct Core {
    pub(super) id: LogId,
    pub(super) start: AtomicI64,
    pub(super) end: AtomicI64,
    pub(super) flushed: AtomicI64,
    /// A sync under way: what the journal says of later bytes counts when it's done.
    pub(super) syncing: Mutex<Syncing>,
    pub(super) listener: OnceLock<Arc<dyn LogListener>>,
    pub(super) failed: Mutex<Option<LogError>>,
    pub(super) closed: AtomicBool,
}

#[derive(Default)]
pub(super) struct Syncing {
    pub(super) upto: Option<Offset>,
    pub(super) deferred: Option<Offset>,
}

impl Core {
    pub(super) fn new(id: LogId) -> Self {
        Self {
            id,
            start: AtomicI64::new(0),
            end: AtomicI64::new(0),
            flushed: AtomicI64::new(0),
            syncing: Mutex::new(Syncing::default()),
            listener: OnceLock::new(),
            failed: Mutex::new(None),
            closed: AtomicBool::new(false),
        }
    }

    pub(super) fn end(&self) -> Offset {
        Offset::new(self.end.load(Ordering::Acquire))
    }

    /// The journal has everything before `end`.
    pub(super) fn journalled(&self, end: Offset) {
        let mut syncing = self.syncing.lock();
        if syncing.upto.is_some() {
            syncing.deferred = syncing.deferred.max(Some(end));
            return;
        }
        drop(syncing);
        self.advance(end);
    }

    /// The segments are durable before `end`.
    pub(super) fn synced(&self, end: Offset) {
        let mut syncing = self.syncing.lock();
        let mut reached = end;
        if syncing.upto.is_none_or(|upto| upto <= end) {
            syncing.upto = None;
            reached = reached.max(syncing.deferred.take().unwrap_or(end));
        }
        drop(syncing);
        self.advance(reached);
    }

    pub(super) fn advance(&self, end: Offset) {
        if self.flushed.fetch_max(end.raw(), Ordering::AcqRel) < end.raw()
            && let Some(listener) = self.listener.get()
        {
            listener.flushed(end);
        }
    }

    pub(super) fn fail(&self, error: &LogError) {
        let first = self.failed.lock().replace(error.clone()).is_none();
        if first {
            tracing::error!(%error, log = %self.id, "a log failed and refuses writes; check the disk and restart the broker");
            if let Some(listener) = self.listener.get() {
                listener.failed(error);
            }
        }
    }

    pub(super) fn check(&self) -> Result<(), LogError> {
        if self.closed.load(Ordering::Acquire) {
            return Err(LogError::Closed);
        }
        self.failed.lock().clone().map_or(Ok(()), Err)
    }
}

impl Log {
    /// Whether flushing is left to the checkpoints: there is no sense in holding anything back.
    pub(super) const fn is_lazy(&self, config: &LogConfig) -> bool {
        config.flush_messages >= i64::MAX as u64 && config.flush_ms == i64::MAX
    }

    pub(super) fn hold(
        &self,
        writer: &mut Writer,
        header: &BatchHeader,
        entry: journal::Entry,
        now: Timestamp,
    ) {
        if writer.held_records == 0 {
            writer.held_since = now;
        }
        // A batch that compaction has emptied must be flushed too.
        writer.held_records += u64::try_from(header.record_count).unwrap_or(0).max(1);
        writer.held_bytes += entry.head.len() + entry.body.len();
        writer.held.push(entry);
        if writer.held_bytes > HELD_BYTES_MAX {
            writer.held = Vec::new();
            writer.held_bytes = 0;
            writer.unjournalled = true;
        }
    }

    pub(super) fn flush_if_due(&self, writer: &mut Writer, config: &LogConfig, now: Timestamp) {
        if writer.held_records == 0 {
            return;
        }
        if config.flush_due(writer.held_records, writer.held_since, now) {
            self.flush_held(writer);
        } else if config.flush_ms != i64::MAX {
            self.commit.watch(self.me.clone());
        }
    }

    /// Sends what is held back on its way to the disk.
    pub(super) fn flush_held(&self, writer: &mut Writer) {
        let end = self.log_end();
        let entries = std::mem::take(&mut writer.held);
        (writer.held_bytes, writer.held_records) = (0, 0);
        let journalled = !writer.unjournalled && self.commit.append(entries, &self.core, end);
        if !journalled {
            // The journal hasn't all of it: only a sync of the segments can vouch for the whole.
            writer.unjournalled = false;
            self.core.syncing.lock().upto = Some(end);
            self.commit.sync(self.me.clone(), end);
        }
    }

    /// Sends everything on its way to the disk now.
    pub fn flush(&self) {
        let mut writer = self.writer.lock();
        if writer.held_records > 0 || writer.unjournalled {
            self.flush_held(&mut writer);
        }
    }

    /// Flushes if it has waited for long enough; says whether it still waits.
    pub(super) fn tick(&self, now: Timestamp) -> bool {
        let config = self.config();
        let mut writer = self.writer.lock();
        if writer.held_records == 0 {
            return false;
        }
        if config.flush_in(writer.held_since, now).is_some_and(|left| left.is_zero()) {
            self.flush_held(&mut writer);
        }
        writer.held_records > 0
    }

    /// Makes all that is in the segments durable, and says so.
    pub(super) fn sync(&self, end: Offset) {
        let dirty = self.dirty_segments();
        for segment in dirty {
            if let Err(error) = segment.sync() {
                let error = LogError::io("sync", segment.path(), error);
                if !error.takes_offline() {
                    // The next checkpoint writes again what the full disk lost, and says then how far the log is flushed.
                    tracing::warn!(%error, log = %self.id(), "can't flush a log; retrying at the next checkpoint");
                    self.commit.want_checkpoint();
                    return;
                }
                self.commit.fail(&error);
                self.core.fail(&error);
                return;
            }
        }
        self.core.synced(end);
    }

    /// Has the system begin to write what was appended, where that is at least so many bytes.
    pub(super) fn write_back(&self, at_least: u64) {
        for segment in self.dirty_segments() {
            segment.write_back(at_least);
        }
    }

    /// Whether a full disk has lost something of it.
    pub(super) fn has_lost(&self) -> bool {
        self.failure().is_none() && self.segments.read().iter().any(|segment| segment.lost_from().is_some())
    }

    /// The segments with bytes that no sync has covered, oldest first.
    pub(super) fn dirty_segments(&self) -> Vec<Arc<Segment>> {
        self.segments.read().iter().filter(|segment| segment.is_dirty()).cloned().collect()
    }
}
