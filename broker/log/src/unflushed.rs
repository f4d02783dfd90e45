//! How appended batches become durable (write-path.md). There are three routes:
//!
//! | route | for | the journal gets |
//! |---|---|---|
//! | journal | small appends | the batches |
//! | bypass | many unflushed bytes, or fewer if disk bandwidth is scarce | only the batches' positions and headers, after a sync of the segments |
//! | checkpoint | topics that never flush | nothing |
//!
//! A log uses one route at a time, and holds later batches back meanwhile. So the log's journal entries have
//! no gaps, and replay never has to scan a segment for batches between two entries.

use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use loggos_protocol::batch::Batch;
use loggos_protocol::ids::{Offset, Timestamp};
use loggos_storage::contention::{Bulk, Device};
use loggos_storage::journal::{Lsn, wake_deferred};
use loggos_sync::Instant;

use crate::flush::FlushTarget;
use crate::flush::backlog_credit::{BACKLOGGED_FROM, BacklogCredit};
use crate::flush::journal_entry::UnjournalledBatch;
use crate::policy::FlushPolicy;
use crate::segment::{Segment, WriteMode};
use crate::{CapturedLogState, Log, LogError, TopicConfig};

/// A log with more unflushed bytes than this starts a flush, whatever `flush.messages` and `flush.ms` say.
const HELD_BYTES_MAX: usize = 4 << 20;
/// A log keeps the memory for so many held batches between flushes.
const HELD_BATCHES_KEPT: usize = 4;
/// Once a log has journalled this many bytes, its dirty pages are written back ahead of the next checkpoint.
const WRITEBACK_BYTES: usize = loggos_storage::contention::STEP_BYTES;
/// After a fetch, this many appended bytes go through the page cache, so that the next fetches needn't read
/// the disk.
const CACHED_AFTER_FETCH: usize = 256 << 20;
/// Before a direct I/O write, the segment preallocates this many times the write's size, up to
/// `RESERVED_BYTES_MAX`.
const RESERVED_WRITES: usize = 4;
const RESERVED_BYTES_MAX: usize = 16 << 20;
/// The interval at which the segments' write buffers, which join small appends into one write, are written
/// out and freed. A log whose appends are further apart than this uses no buffer, because no two appends
/// would share it.
pub(super) const BUFFER_LIFETIME: Duration = Duration::from_millis(100);

/// A log's appended batches that have not been handed to the journal yet, and the state of their flush.
#[derive(Debug, Default)]
pub(super) struct UnflushedBatches {
    held: Vec<UnjournalledBatch>,
    bytes: usize,
    /// The number of records for which no flush was requested yet. `since` is when the first of them was
    /// appended.
    records: u64,
    since: Option<Instant>,
    /// Whether a flush was requested and has not begun.
    is_due: bool,
    /// Whether the log is in the `GroupCommitter`'s list of logs that wait for `flush.ms` to make a flush
    /// due.
    is_watched: bool,
    /// The bytes that were copied to the journal since the segments' dirty pages were last written back to
    /// the disk.
    dirty_bytes: usize,
    backlog_credit: BacklogCredit,
    sync: SegmentSync,
    /// Set if some batches got no journal entry, for example because the topic never flushes: the end offset
    /// of those batches. Only a checkpoint can make them durable, and until then no later batch is
    /// journalled.
    gap: Option<Offset>,
    /// How the current append is written to its segment.
    pub write_mode: WriteMode,
    appended_at: Option<Timestamp>,
    /// Whether the active segment may have batches that wait for a direct write.
    has_direct_writes: bool,
    /// This log's current share of the bytes that wait for segment syncs. `SyncPool` keeps the total, and
    /// makes producers wait when it is too high.
    charged: usize,
    /// The journal position of the log's creation or last truncation. Replaying either entry discards all
    /// later bytes in the segments, so no batch may be flushed by a segment sync alone, without a copy in the
    /// journal, until a checkpoint has passed this position.
    pub reset_at: Lsn,
}

/// The state of the segment sync that makes a log's batches durable without copying them to the journal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum SegmentSync {
    #[default]
    Idle,
    Queued,
    /// A sync is running, and will make this many batches at the front of `UnflushedBatches::held` durable.
    Running(usize),
}

impl UnflushedBatches {
    pub(super) fn new(reset_at: Lsn) -> Self {
        Self { reset_at, ..Self::default() }
    }

    #[inline]
    fn waited(&self) -> Duration {
        self.since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Removes all batches that wait for a flush. That includes those for which a segment sync is
    /// running, so `finish_sync` will acknowledge none.
    #[inline]
    fn clear(&mut self) {
        self.check_invariants();
        self.bytes = 0;
        self.records = 0;
        self.is_due = false;
        if let SegmentSync::Running(covered) = &mut self.sync {
            *covered = 0;
        }
        self.held.clear();
        self.held.shrink_to(HELD_BATCHES_KEPT);
    }

    /// Drops the batches that wait for a flush, which end at offset `end`, without journalling them. They are
    /// in their segments, and the next checkpoint's sync makes them durable.
    fn leave_to_checkpoint(&mut self, end: Offset) {
        debug_assert!(self.gap <= Some(end), "only a truncation lowers the end of a gap");
        self.clear();
        self.gap = Some(end);
    }

    /// Notes that a truncation or a restart of the log, which was journalled at the position `lsn`, has set
    /// the log end offset to `end`.
    pub(super) fn reset(&mut self, log: &Log, lsn: Lsn, end: Offset) {
        assert!(self.held.is_empty(), "no batch is journalled after its truncation");
        debug_assert!(lsn > self.reset_at, "truncations are journalled in order");
        self.reset_at = lsn;
        log.core.is_reset_in_journal.store(true, Ordering::Release);

        if self.gap.is_some() {
            self.gap = Some(end);
            // The log has batches without journal entries, and after the truncation only a checkpoint can
            // flush them or make them visible. A follower doesn't fetch until then, so no append would
            // request that checkpoint, and the partition would stall.
            log.commit.want_urgent_checkpoint();
        }
    }

    /// Decides how the next `bytes` are written to their segment: at once, through a write buffer, or by
    /// direct I/O. `config` must have been read under the writer's lock. Otherwise it could predate a config
    /// change that forbids keeping batches only in memory, and for which [`Self::cancel_write_behind`] has
    /// already run.
    #[inline]
    pub(super) fn plan_append(&mut self, log: &Log, bytes: usize, config: &TopicConfig, now: Timestamp) {
        if bytes >= BACKLOGGED_FROM {
            // The request's earlier, small batches needn't wait for this copy.
            wake_deferred();
        }

        let spend = |credit: usize| (credit > 0).then(|| credit.saturating_sub(bytes));
        let is_read = log.cache_credit.try_update(Ordering::Relaxed, Ordering::Relaxed, spend).is_ok();
        let pause_ms = self.appended_at.replace(now).map(|last| now.raw().abs_diff(last.raw()));

        self.write_mode = if !config.flushes_each_append() {
            // These records aren't flushed at once, so write them to the page cache now instead of buffering
            // them. They then survive a kill of the process.
            WriteMode::Immediate
        } else if !is_read
            && log.commit.throughput.is_fast()
            && (self.sync != SegmentSync::Idle || self.may_bypass(log, bytes))
        {
            WriteMode::Direct
        } else if pause_ms.is_some_and(|ms| u128::from(ms) < BUFFER_LIFETIME.as_millis()) {
            WriteMode::Buffered
        } else {
            WriteMode::Immediate
        };
        self.has_direct_writes |= self.write_mode == WriteMode::Direct;
    }

    /// Writes the batches that are only in this process's memory to the page cache, so that they survive a
    /// kill. Batches that were waiting for a direct I/O write are also copied to the journal.
    pub(super) fn cancel_write_behind(&mut self, log: &Log) {
        if self.write_mode == WriteMode::Direct {
            self.journal_held(log);
        }
        log.drain_active();
    }

    /// The bytes that wait for a flush, here or in the journal's queue.
    #[inline]
    fn backlog(&self, log: &Log) -> usize {
        log.core.journal_backlog.load(Ordering::Relaxed) + self.bytes
    }

    #[inline]
    fn may_bypass(&self, log: &Log, more_bytes: usize) -> bool {
        self.may_bypass_with(self.backlog_credit, log, more_bytes)
    }

    #[inline]
    fn may_bypass_with(&self, credit: BacklogCredit, log: &Log, more_bytes: usize) -> bool {
        let commit = &log.commit;
        let is_large = self.backlog(log) + more_bytes >= commit.bypass_threshold;
        let saves_bandwidth = credit.is_left() && commit.throughput.is_bandwidth_scarce();
        (is_large || saves_bandwidth) && self.gap.is_none() && commit.may_bypass(self.reset_at)
    }

    /// Remembers a batch that was just appended to its segment, until a flush hands it to the journal. If the
    /// topic never flushes, the batch is left to the next checkpoint instead.
    #[inline]
    pub(super) fn hold(&mut self, log: &Log, written: UnjournalledBatch, config: &TopicConfig) {
        let header = &written.batch.header;
        debug_assert!(self.gap <= Some(header.base_offset), "held batches follow a gap");
        if config.never_flushes() && log.exposes_appended(config) {
            self.leave_to_checkpoint(header.next_offset());
            return;
        }

        if self.records == 0 {
            self.since = if config.flushes_each_append() { None } else { Some(Instant::now()) };
        }
        // Count at least one record. A batch that compaction has emptied must be flushed too, and a count of
        // zero would start no flush.
        self.records += u64::try_from(header.record_count).unwrap_or(0).max(1);
        self.bytes += written.batch.len();

        self.backlog_credit.note_append(written.batch.len(), self.backlog(log), || log.commit.now());
        self.held.push(written);
    }

    #[inline(always)]
    pub(super) fn flush_if_due(&mut self, log: &Log, config: &TopicConfig) {
        if self.records == 0 {
            return;
        }

        if config.exposes_appended() && !log.exposes_appended(config) {
            // The topic exposes records before their flush. But until the next checkpoint, a journal replay
            // would repeat the log's creation or truncation, and discard unflushed records. So request that
            // checkpoint, and flush every append until then.
            log.commit.want_checkpoint();
            self.start_flush(log);
        } else if config.flush_due(self.records, self.waited()) || self.bytes > HELD_BYTES_MAX {
            self.start_flush(log);
        } else if config.flush_ms != i64::MAX && !self.is_watched {
            self.is_watched = true;
            log.commit.watch(log.me.clone());
        }
    }

    /// Starts flushing the waiting batches, either by a sync of their segments or by copying them to the
    /// journal. If earlier batches still wait for a sync or for a checkpoint, the flush is only marked as
    /// due.
    fn start_flush(&mut self, log: &Log) {
        self.records = 0;
        self.is_due = !self.held.is_empty();

        if self.gap.is_some() {
            if self.bytes > HELD_BYTES_MAX {
                self.leave_to_checkpoint(log.log_end());
            }
            log.commit.want_checkpoint();
        } else if self.is_due && self.sync == SegmentSync::Idle {
            if self.may_bypass(log, 0) && log.commit.syncs().request(log.me.clone()) {
                self.sync = SegmentSync::Queued;
                // A log with few unflushed bytes makes small, latency-sensitive appends, so throttle bulk
                // reads on its device. With `loggos.journal=none`, even such appends are flushed by a segment
                // sync, and so get here.
                if !self.backlog_credit.is_left() {
                    log.device().limit(Bulk::Read);
                }
            } else {
                self.journal_held(log);
            }
        }

        debug_assert!(
            !self.is_due || self.gap.is_some() || self.sync != SegmentSync::Idle,
            "no flush is lost"
        );
        self.charge(log);
    }

    /// Copies the batches that wait for a flush to the journal's queue at once, so that the log's next entry,
    /// such as a truncation, can't overtake them. If earlier batches wait for a checkpoint, these are left to
    /// that checkpoint too.
    pub(super) fn journal_held(&mut self, log: &Log) {
        if self.held.is_empty() {
            return;
        }
        if self.gap.is_some() {
            self.leave_to_checkpoint(log.log_end());
            log.commit.want_checkpoint();
            return;
        }

        // Write batches that were queued for direct I/O to the page cache instead. The segment sync that
        // would have written them won't come now, so they would stay in memory without a bound.
        if std::mem::take(&mut self.has_direct_writes) {
            log.drain_active();
        }

        // Count the bytes that this busy log could have flushed by a segment sync instead. The count decides
        // whether the disk tries bypassing the journal. A new or just truncated log can't bypass the journal
        // before a checkpoint, so its bytes are left out.
        if self.backlog_credit.is_left() && log.commit.is_checkpointed(self.reset_at) {
            log.commit.throughput.counts.backlogged.add(self.bytes as u64);
        }
        self.limit_bulk_work(log);
        self.note_dirty(log, self.bytes);
        log.commit.journal_batches(&log.core, &self.held, self.bytes);
        self.clear();
    }

    /// Throttles background I/O on the journal's device, so that journal writes don't queue behind it. Large
    /// segment writes are throttled only if this log makes small appends: a log with many unflushed bytes
    /// needs bandwidth, not low latency.
    #[inline]
    fn limit_bulk_work(&self, log: &Log) {
        let Some(appended_at) = self.appended_at else { return };
        log.commit.limit_bulk_work(Bulk::Read, appended_at);
        if !self.backlog_credit.is_left() {
            log.commit.limit_bulk_work(Bulk::Write, appended_at);
        }
    }

    #[inline(always)]
    fn note_dirty(&mut self, log: &Log, bytes: usize) {
        let was_due = self.dirty_bytes >= WRITEBACK_BYTES;
        self.dirty_bytes += bytes;
        if !was_due && self.dirty_bytes >= WRITEBACK_BYTES {
            log.commit.want_writeback(log.me.clone());
        }
    }

    #[inline(always)]
    fn charge(&mut self, log: &Log) {
        let bytes = if self.sync == SegmentSync::Idle { 0 } else { self.bytes };
        if bytes != self.charged {
            log.commit.syncs().change_backlog(self.charged, bytes);
            self.charged = bytes;
        }
    }

    fn check_invariants(&self) {
        let batches = || self.held.iter().map(|written| &written.batch);
        debug_assert_eq!(self.bytes, batches().map(Batch::len).sum::<usize>(), "held bytes are counted");
        debug_assert!(
            batches().is_sorted_by(|a, b| a.header.next_offset() == b.header.base_offset),
            "the journal gets batches without gaps"
        );
        debug_assert!(!self.held.is_empty() || (self.records == 0 && !self.is_due), "only held batches wait");
        if let SegmentSync::Running(covered) = self.sync {
            debug_assert!(covered <= self.held.len(), "a sync covers only held batches");
        }
    }
}

impl Log {
    /// Notes that a consumer or follower reads this log, so that the next appends go through the page cache
    /// instead of direct I/O.
    #[inline]
    pub fn note_fetch(&self) {
        self.cache_credit.store(CACHED_AFTER_FETCH, Ordering::Relaxed);
    }

    /// Whether records may be acknowledged and read before their flush. `loggos.expose=appended` promises
    /// that such records survive a kill of the process. Replaying the log's creation or last truncation from
    /// the journal would discard them, so the config takes effect only after a checkpoint has passed that
    /// entry.
    #[inline]
    pub fn exposes_appended(&self, config: &TopicConfig) -> bool {
        config.exposes_appended() && self.may_expose_appended()
    }

    /// Whether `loggos.expose=appended` would be in effect; see [`Log::exposes_appended`].
    #[inline]
    pub fn may_expose_appended(&self) -> bool {
        !self.core.is_reset_in_journal.load(Ordering::Acquire)
    }

    /// Starts flushing everything now.
    pub fn flush(&self) {
        self.writer.lock().unflushed.start_flush(self);
    }

    /// Starts flushing now, because a request waits for the log's last records. `flush.messages` and
    /// `flush.ms` apply only to records that no request waits for. The caller may be a network thread.
    #[inline]
    pub fn flush_for_waiter(&self) {
        if !self.core.postpones_exposure() {
            return;
        }

        self.write_isolated(|| {
            let unflushed = &mut self.writer.lock().unflushed;
            if unflushed.records > 0 {
                unflushed.start_flush(self);
            }
        });
    }

    /// Whether an append of `bytes` is small and would go straight to the journal. Such an append adds
    /// nothing to the bytes that wait for segment syncs, and so needn't wait when those are at their limit.
    /// Never blocks.
    pub fn is_small_append(&self, bytes: usize) -> bool {
        if bytes >= BACKLOGGED_FROM {
            return false;
        }

        let Some(writer) = self.writer.try_lock() else { return false };
        let unflushed = &writer.unflushed;

        // `backlog_credit` says whether the log counts as busy enough for its own segment sync, and is
        // updated only by appends. So it may be outdated: work on a copy that is updated as this append would
        // update it.
        let mut credit = unflushed.backlog_credit;
        credit.note_append(bytes, unflushed.backlog(self) + bytes, || self.commit.now());

        unflushed.sync == SegmentSync::Idle && !unflushed.may_bypass_with(credit, self, bytes)
    }

    /// While the device throttles bulk writes for the sake of small appends, writes the batches that wait for
    /// a sync to the disk in small steps, so that those appends don't wait behind one large write. Makes
    /// nothing durable.
    fn write_out_held(&self) -> Result<(), LogError> {
        if !self.device().limits(Bulk::Write) {
            return Ok(());
        }

        let first_segment = self.writer.lock().unflushed.held.first().map(|first| first.segment);
        for segment in first_segment.map(|first| self.segments_from(first)).unwrap_or_default() {
            segment.write_out_within_budget().map_err(|error| LogError::io("sync", segment.path(), error))?;
        }
        Ok(())
    }

    /// Moves the appends that wait in memory to the page cache.
    fn drain_active(&self) {
        if let Some(active) = self.segments.active()
            && let Err(error) = active.drain()
        {
            self.note_failure(&LogError::io("append to", active.path(), error));
        }
    }

    fn segments_from(&self, base: Offset) -> Vec<Arc<Segment>> {
        let segments = self.segments.read();
        segments[segments.partition_point(|segment| segment.base < base)..].to_vec()
    }

    /// Handles a write error. The log directory goes offline, unless the error is only a lack of disk space
    /// or file descriptors.
    pub(super) fn note_failure(&self, error: &LogError) {
        self.commit.note(error);
        if error.takes_offline() {
            self.core.fail(error);
        } else if self.segments.has_lost() {
            self.commit.want_checkpoint();
        }
    }

    /// Notes that a checkpoint with the log's state `recorded` has become durable. That flushes the records
    /// up to the recorded end offset, and starts any flush that had to wait for the checkpoint.
    pub(super) fn checkpointed(&self, recorded: &CapturedLogState) {
        let mut writer = self.writer.lock();
        writer.awaits_checkpoint = false;

        let unflushed = &mut writer.unflushed;
        // Count the checkpoint's records as flushed only if the log wasn't truncated after the checkpoint
        // captured its state. After a truncation, the same offsets may belong to other records, which are not
        // flushed yet.
        if recorded.record.since >= unflushed.reset_at && self.failure().is_none() {
            self.core.is_reset_in_journal.store(false, Ordering::Release);
            self.core.advance(recorded.record.end);
            if unflushed.gap.is_some_and(|gap| gap <= recorded.record.end) {
                unflushed.gap = None;
            }
        }

        if unflushed.is_due {
            unflushed.start_flush(self);
        }
    }
}

impl FlushTarget for Log {
    fn device(&self) -> Device {
        Self::device(self)
    }

    fn tick(&self) -> bool {
        let config = self.config();
        let unflushed = &mut self.writer.lock().unflushed;
        if unflushed.records > 0 && config.flush_due(unflushed.records, unflushed.waited()) {
            unflushed.start_flush(self);
        }
        unflushed.is_watched = unflushed.records > 0;
        unflushed.is_watched
    }

    fn write_back(&self) {
        self.writer.lock().unflushed.dirty_bytes = 0;
        for segment in self.segments.dirty() {
            match segment.write_back(&self.commit.throughput.counts.written_back) {
                Ok(false) => {}
                Ok(true) => {
                    self.writer.lock().unflushed.note_dirty(self, WRITEBACK_BYTES);
                    return;
                }
                Err(error) => self.note_failure(&LogError::io("write back", segment.path(), error)),
            }
        }
    }

    fn start_writeback(&self) {
        if let Some(active) = self.segments.active() {
            active.start_writeback();
        }
    }

    /// Writes the batches that wait for a sync to the disk ahead of that sync, by [`Log::write_out_held`].
    /// The file remembers a write error, so the following sync fails too and acknowledges nothing.
    fn write_out_held_ahead(&self) {
        if let Err(error) = self.write_out_held() {
            self.note_failure(&error);
        }
    }

    fn sync_held(&self) -> Result<(), LogError> {
        // Write the dirty pages in throttled steps before deciding which batches this sync covers. That can
        // take a while, and the sync then also covers the batches that are appended meanwhile.
        self.write_out_held()?;

        let first_segment = {
            let unflushed = &mut self.writer.lock().unflushed;
            assert_eq!(unflushed.sync, SegmentSync::Queued, "a log has one bypass at a time");
            // Check again that a segment sync alone may flush the batches. Since the sync was queued, the log
            // may have been truncated, or may have got batches that only a checkpoint can flush.
            let is_allowed = unflushed.gap.is_none() && self.commit.is_checkpointed(unflushed.reset_at);
            if !is_allowed {
                return Ok(());
            }
            let Some(first) = unflushed.held.first() else { return Ok(()) };
            let first_segment = first.segment;

            unflushed.sync = SegmentSync::Running(unflushed.held.len());
            unflushed.records = 0;
            unflushed.is_due = false;
            if let Some(active) = self.segments.active()
                && unflushed.write_mode == WriteMode::Direct
            {
                let bytes = (unflushed.bytes * RESERVED_WRITES).min(RESERVED_BYTES_MAX);
                active.reserve_ahead(bytes as u64, self.config().segment_bytes);
            }
            first_segment
        };

        for segment in self.segments_from(first_segment) {
            segment.sync().map_err(|error| LogError::io("sync", segment.path(), error))?;
        }
        Ok(())
    }

    /// The step after `sync_held`: journals a reference (position and header) for each synced batch, and
    /// starts the next flush.
    ///
    /// A reference acknowledges its batch without a copy in the journal. So only the batches that were
    /// waiting when the sync began get a reference. If those batches were removed during the sync, `clear`
    /// has set the count in `SegmentSync::Running` to zero.
    fn finish_sync(&self, synced: Result<(), LogError>) {
        let unflushed = &mut self.writer.lock().unflushed;
        assert_ne!(unflushed.sync, SegmentSync::Idle, "only its own thread ends a bypass");
        unflushed.check_invariants();

        match (synced, std::mem::take(&mut unflushed.sync)) {
            (Ok(()), SegmentSync::Running(covered)) => {
                debug_assert!(covered == 0 || unflushed.gap.is_none(), "no reference overtakes a gap");
                unflushed.backlog_credit.note_sync(unflushed.bytes, || self.commit.now());

                let durable = &unflushed.held[..covered];
                let bytes = durable.iter().map(|written| written.batch.len()).sum();
                self.commit.journal_references(&self.core, durable, bytes);
                unflushed.bytes -= bytes;
                unflushed.held = unflushed.held.split_off(covered);
            }
            (Ok(()), _) => {}
            // The sync found no file because the log was deleted, with its directory. That is no disk
            // failure, so just drop the waiting batches.
            (Err(LogError::Io { source, .. }), _)
                if self.is_closed() && source.kind() == ErrorKind::NotFound =>
            {
                unflushed.clear();
            }
            (Err(error), _) => {
                self.note_failure(&error);
                // The segment sync has failed, so copy the batches to the journal instead, which needs no new
                // disk space. If a full disk has dropped the segment's bytes, a checkpoint later restores
                // them from the journal.
                unflushed.journal_held(self);
            }
        }

        if unflushed.is_due {
            unflushed.start_flush(self);
        }
        unflushed.charge(self);
    }
}
