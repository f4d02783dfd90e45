//! A partition's log on disk. A record is *flushed* once the log directory's commit journal holds the record,
//! or a reference to the record in a synced segment (write-path.md). A crash may lose all other records.
//!
//! The folders import each other without a cycle. The components of a log lie below [`Log`], and don't know
//! it:
//!
//! | module | job |
//! |---|---|
//! | `error`, `options` | errors; what a log directory is opened with |
//! | `policy`, `epochs`, `compaction_plan` | pure rules: when to roll, flush and expire; leader epochs; when and how far to compact |
//! | `files` | file names, open files, syncs and deletion; measuring the disk, and isolating a hung disk |
//! | `segment` | the batches from one base offset on, and their index |
//! | `log_core` | the offsets, configs and health that a log's components share |
//! | `flush` | group commit through the journal, and the syncs that bypass the journal |
//! | `segment_list` | [`LogSegments`]: a log's segments in order |
//! | `producers`, `producer_store` | sequence numbers, producer epochs and transactions (pure); their snapshots on disk |
//! | `integrity` | what is known of a log's corruption |
//! | `checkpoint`, `replica_dir` | the checkpoint, which releases the journal; a replica's directory |
//!
//! These are the log itself:
//!
//! | module | job |
//! |---|---|
//! | `lib`, `writer` | [`Log`], and its appends |
//! | `unflushed` | chooses the route by which appended batches are flushed |
//! | `truncation`, `retention` | truncation at the end; expired, deleted and tiered records at the start |
//! | `transactions` | transaction markers, and reads of committed records |
//! | `compaction_state` | how far the log is compacted, and which segments a pass may replace |
//! | `acks_one` | which records may have been acknowledged without replication |
//! | `producer_limit` | the bound on the producer state of all logs |
//! | `deletion_checks`, `stray` | the checks that allow a log's deletion; the logs that are kept without such a reason |
//!
//! These work on whole logs:
//!
//! | module | job |
//! |---|---|
//! | `compaction` | keeps the latest record of each key, and erases deleted records |
//! | `recovery` | recovers a log directory and its logs at startup |
//! | `dir` | [`LogDir`]: the replicas of one disk, their journal and their checkpoints |
//! | `import` | builds a log directory from Kafka's partition directories |
//! | `read` | reads, which return slices of files, and lookups by timestamp |
//! | `repair` | scans for corruption, and fills holes |
//!
//! Synchronous: no tokio, no socket.

mod acks_one;
mod checkpoint;
mod compaction;
mod compaction_plan;
mod compaction_state;
mod deletion_checks;
mod dir;
mod epochs;
mod error;
mod files;
mod flush;
pub mod import;
mod integrity;
mod log_core;
mod options;
mod policy;
mod producer_limit;
mod producer_store;
mod producers;
mod read;
mod recovery;
mod repair;
mod replica_dir;
mod retention;
mod segment;
mod segment_list;
mod stray;
#[cfg(test)]
mod transaction_tests;
mod transactions;
mod truncation;
mod unflushed;
mod writer;

use std::fmt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use loggos_protocol::batch::Batch;
use loggos_protocol::ids::{LeaderEpoch, Offset, PartitionId, Timestamp, TopicId, TopicName};
use loggos_storage::contention::Device;

pub use compaction::{CleanerResources, CleanerStats, LogCleaner};
pub use compaction_plan::CleaningBounds;
pub use compaction_state::LogCompaction;
pub use deletion_checks::ReplicaUnassignment;
pub use dir::{
    CompleteCopy, DiskStatus, FutureLog, LeaderRead, LogDir, MismatchedJournal, ScrubPosition,
    StrayComparison,
};
pub use epochs::LeaderEpochCache;
pub use error::{LogError, SequenceError};
pub use files::bulkhead::DiskBulkhead;
pub use files::deletion_reason::DeletionReason;
pub use files::open_files::RunBlocking;
pub use files::removal::remove_metadata;
pub use files::stray_tracker::StrayOrigin;
pub use flush::group_commit::AppendBackpressure;
pub use flush::producer_growth::ProducerGrowth;
pub use integrity::LogIntegrity;
pub use loggos_config::{CleanupPolicy, Expose, TopicConfig};
pub use loggos_storage::journal::with_one_wakeup;
pub use options::{JournalGrowth, JournalMode, LogDirOptions};
pub use policy::LocalRetention;
pub use producer_limit::{ProducerEvictionStats, ReplicaProgress, limit_producers};
pub use producer_store::ProducerStore;
pub use producers::precedes;
pub use producers::{
    AbortedTransaction, BatchMetadata, LastMarker, MarkerCheck, MarkerSource, OpenTransaction, ProducerState,
    ProducerStateManager, SequenceCheck,
};
pub use read::cached_part::{CachedPart, PartFiles, PartWriter};
pub use read::direct_read::{DirectRead, PrefetchedBatches};
pub use read::timestamp_lookup::TimedOffset;
pub use read::{LogSlice, ReadAhead};
pub use recovery::inventory;
pub use repair::hole_scan::UncertainRecords;
pub use repair::scrub::ScrubResult;
pub use repair::{BatchSupplier, LogRepairer};
pub use retention::LogRetention;
pub use segment_list::LogSegments;
pub use stray::{EPOCH_GAP, Stray, StrayKind};

use checkpoint::LogCheckpoint;
use files::open_files::OpenFiles;
use flush::group_commit::GroupCommitter;
use flush::journal_entry::ReplicaIncarnation;
use flush::journal_reservation::CheckpointLock;
use log_core::LogCore;
use unflushed::UnflushedBatches;
use writer::LogWriter;

/// The file in which a broker records its last start and clean stop on a log directory (the directory's
/// *age*). Without this file, the broker can't tell how recent the directory's data is.
pub const AGE_FILE: &str = "age.json";

/// Identifies a log: a topic partition, and a number (`incarnation`) that tells this replica from earlier,
/// deleted replicas of that partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogId {
    pub topic_id: TopicId,
    pub topic: TopicName,
    pub partition: PartitionId,
    /// Assigned when the replica is created, to tell it from earlier replicas of the same partition.
    pub incarnation: u64,
}

impl LogId {
    fn replica(&self) -> ReplicaIncarnation {
        ReplicaIncarnation {
            topic_id: self.topic_id,
            partition: self.partition,
            incarnation: self.incarnation,
        }
    }
}

impl fmt::Display for LogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic, self.partition)
    }
}

/// Is told when a log's flushed end (the offset below which records are durable) advances, or the log fails.
/// The calls come on the journal's thread, so a listener must not block.
pub trait LogListener: Send + Sync {
    /// Everything before `end` is flushed.
    fn flushed(&self, end: Offset);
    /// The log has failed, so no more records will be flushed.
    fn failed(&self, error: &LogError);
}

/// The offsets that a batch got from the leader's append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogAppendInfo {
    pub base_offset: Offset,
    /// The offset after the batch's last record. The batch is durable once the flushed end reaches this
    /// offset.
    pub end: Offset,
    /// Whether the batch is an idempotent producer's retry of a batch that the log already has.
    pub duplicate: bool,
}

/// A log's state as a checkpoint captured it.
#[derive(Clone)]
struct CapturedLogState {
    record: LogCheckpoint,
    /// The value of `LogWriter::changes`, which counts the changes to the log's state, at the time of the
    /// capture.
    changes: u64,
}

impl CapturedLogState {
    /// A value that changes whenever the log's state does: the change counter, and the id of the producer
    /// snapshot. If the value differs from that at the last checkpoint, the log's state has to be written
    /// again.
    const fn version(&self) -> (u64, Option<producers::ProducerFileId>) {
        (self.changes, self.record.producer_snapshot)
    }
}

/// A partition's log, which appends, reads and truncates record batches. Each component has its own state and
/// locks. [`LogRetention`], [`LogCleaner`] and [`LogRepairer`] are the jobs that change several components.
pub struct Log {
    core: Arc<LogCore>,
    commit: Arc<GroupCommitter>,
    me: Weak<Self>,
    writer: CheckpointLock<LogWriter>,
    segments: Arc<LogSegments>,
    producers: ProducerStore,
    compaction: LogCompaction,
    integrity: LogIntegrity,
    /// How many more appended bytes go through the page cache instead of direct I/O, because the log was
    /// fetched from recently.
    cache_credit: AtomicUsize,
}

impl Log {
    /// Builds an empty log. Recovery then fills in the segments and offsets that are on disk.
    fn assemble(
        id: LogId,
        dir: PathBuf,
        files: Arc<OpenFiles>,
        commit: Arc<GroupCommitter>,
        config: Arc<TopicConfig>,
    ) -> Arc<Self> {
        let core = Arc::new(LogCore::new(id, dir, files, config));
        let segments = Arc::new(LogSegments::new(&core, &commit));
        // `reset_at` must be a journal position at or after the entry of the log's creation or last
        // truncation. All those entries are durable by now, so the journal's durable end is such a position.
        let reset_at = commit.journal().durable_end();
        core.is_reset_in_journal.store(!commit.is_checkpointed(reset_at), Ordering::Release);
        let unflushed = UnflushedBatches::new(reset_at);
        Arc::new_cyclic(|me| Self {
            me: me.clone(),
            writer: CheckpointLock::new(LogWriter {
                epochs: LeaderEpochCache::default(),
                unflushed,
                changes: 0,
                awaits_checkpoint: false,
            }),
            producers: ProducerStore::new(&core, &commit),
            compaction: LogCompaction::new(&core, &segments),
            integrity: LogIntegrity::new(&core, &segments, &commit),
            cache_credit: AtomicUsize::new(0),
            core,
            commit,
            segments,
        })
    }

    #[inline]
    pub fn segments(&self) -> &LogSegments {
        &self.segments
    }

    #[inline]
    pub fn compaction(&self) -> &LogCompaction {
        &self.compaction
    }

    #[inline]
    pub fn integrity(&self) -> &LogIntegrity {
        &self.integrity
    }

    #[inline]
    pub fn producer_store(&self) -> &ProducerStore {
        &self.producers
    }

    pub const fn retention(&self) -> LogRetention<'_> {
        LogRetention { log: self }
    }

    #[inline]
    pub fn id(&self) -> &LogId {
        &self.core.id
    }

    /// The device that holds the log's segments. The device's load paces background work on the segments.
    #[inline]
    pub fn device(&self) -> Device {
        self.core.files.device
    }

    /// The first offset that can be read.
    #[inline]
    pub fn log_start(&self) -> Offset {
        self.core.start()
    }

    /// The offset that the next record gets.
    #[inline]
    pub fn log_end(&self) -> Offset {
        self.core.end()
    }

    /// The offset below which all records survive a crash of the machine.
    #[inline]
    pub fn flushed_end(&self) -> Offset {
        self.core.flushed()
    }

    /// The total size of the log's segments, in bytes.
    pub fn size(&self) -> u64 {
        self.segments.size()
    }

    /// The most disk space that the log, or a copy of the log, preallocates beyond its size.
    pub fn reserved_bytes_max(&self) -> u64 {
        let active_len = self.segments.read().last().map(|active| active.len());
        match active_len {
            None | Some(0) => 0,
            Some(len) => segment::reserve_step(len, self.config().segment_bytes),
        }
    }

    /// The error that has made the log reject writes, if any.
    pub fn failure(&self) -> Option<LogError> {
        self.core.failure()
    }

    #[inline]
    pub fn has_failed(&self) -> bool {
        self.core.has_failed()
    }

    pub fn listen(&self, listener: Arc<dyn LogListener>) {
        let _ = self.core.listener.set(listener);
    }

    #[inline]
    pub fn config(&self) -> Arc<TopicConfig> {
        self.core.config()
    }

    /// Sets the topic configs, which apply from the next append on.
    pub fn set_config(&self, config: impl Into<Arc<TopicConfig>>) {
        let config = config.into();
        let before = self.core.replace_config(Arc::clone(&config));
        if config.exposes_appended() && !before.exposes_appended() {
            // The new config exposes records before their flush, and promises that they survive a kill of the
            // process. So write the batches that are still buffered in memory to the page cache or the
            // journal.
            self.writer.lock().unflushed.cancel_write_behind(self);
        }

        let flush_policy =
            |config: &TopicConfig| (config.flush_messages, config.flush_ms, config.loggos_expose);
        if flush_policy(&before) != flush_policy(&config) {
            // Flush the waiting records now, because under the new flush policy there may be no timer that
            // would flush them.
            self.flush();
        }
    }

    /// The largest leader epoch of this log that is not above `epoch`, and that epoch's end offset (KIP-101).
    pub fn epoch_end(&self, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        self.inspect_writer().epochs.end_of(epoch, self.log_end())
    }

    pub fn epoch_of(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.inspect_writer().epochs.of(offset)
    }

    pub fn latest_epoch(&self) -> Option<LeaderEpoch> {
        self.inspect_writer().epochs.latest()
    }

    /// Whether the log is closed, and so rejects appends.
    #[inline]
    pub fn is_closed(&self) -> bool {
        self.core.is_closed()
    }

    /// Notes the epoch of a new leader before its first append.
    pub fn begin_epoch(&self, epoch: LeaderEpoch) {
        let mut writer = self.writer.lock();
        writer.epochs.assign(epoch, self.log_end());
        debug_assert!(epoch.raw() < 0 || writer.epochs.latest() >= Some(epoch), "a leader knows its epoch");
        writer.changes += 1;
    }

    /// Removes a last leader epoch that has no records, so that this replica's fetches name the epoch of its
    /// last record. Does nothing while the writer is locked, for example waiting for the disk. That is safe,
    /// because the next leader makes this replica truncate the epoch anyway.
    pub fn end_epoch(&self) {
        let Some(mut writer) = self.writer.try_lock() else { return };
        let latest = writer.epochs.latest();
        writer.epochs.truncate(self.log_end());
        if writer.epochs.latest() != latest {
            writer.changes += 1;
        }
    }

    /// Appends a producer's batch as the leader of `epoch`: assigns the batch's offsets and leader epoch, and
    /// writes the batch. The batch is durable when [`LogListener::flushed`] reaches [`LogAppendInfo::end`].
    ///
    /// # Errors
    /// `Sequence`, `OffsetNotGiven`, `NotNext`, `Full`, `Closed`, and errors that take the directory offline.
    pub fn append_as_leader(
        &self,
        batch: Batch,
        epoch: LeaderEpoch,
        now: Timestamp,
    ) -> Result<LogAppendInfo, LogError> {
        let mut writer = self.writer.lock();
        let config = self.config();
        self.core.check()?;

        if batch.header.has_producer()
            && let SequenceCheck::Duplicate(known) = self.producers.lock().check(&batch.header)?
        {
            let end = known.last_offset.next();
            return Ok(LogAppendInfo { base_offset: known.base_offset, end, duplicate: true });
        }

        let next = self.log_end();
        let given = batch.header.base_offset;
        match (config.offsets_given(), batch.header.has_given_offset()) {
            (true, false) => Err(LogError::OffsetNotGiven),
            // A batch that a mirror copies from another cluster brings its own offset. Reject such a batch
            // unless it continues the log, and the topic still accepts given offsets (`is_copy`) instead of
            // ordinary producers.
            (is_copy, true) if !is_copy || given != next => Err(LogError::NotNext { next, given }),
            _ => writer.append_at_end(self, batch, epoch, &config, now),
        }
    }

    /// Appends batches that were fetched from the leader, unchanged. Batches that the log already has are
    /// skipped.
    ///
    /// # Errors
    /// `Gap`, and as [`Log::append_as_leader`].
    pub fn append_as_follower(&self, batches: &[Batch], now: Timestamp) -> Result<(), LogError> {
        let mut writer = self.writer.lock();
        let config = self.config();
        self.core.check()?;

        writer.unflushed.plan_append(self, batches.iter().map(Batch::len).sum(), &config, now);
        let written = batches.iter().try_for_each(|batch| writer.follow(self, batch, &config, now));
        // Flush even if a full disk has stopped the write halfway: a follower doesn't fetch again until its
        // appended batches are flushed.
        writer.unflushed.flush_if_due(self, &config);
        written
    }

    /// Locks the writer, for a caller that may be an async network thread. If the broker has several log
    /// directories, the thread's other tasks keep running while it waits for the lock.
    fn inspect_writer(&self) -> flush::journal_reservation::CheckpointGuard<'_, LogWriter> {
        self.lock_isolated(|| self.writer.try_lock(), || self.writer.lock())
    }

    /// A copy of the leader epoch cache, so that checks which wait for the disk needn't hold the writer's
    /// lock.
    fn epochs(&self) -> LeaderEpochCache {
        self.writer.lock().epochs.clone()
    }

    /// Rolls the active segment, and returns the new segment's base offset. Does nothing if the log has grown
    /// beyond `upto`, which can only be checked reliably under the writer's lock.
    fn close_active(&self, upto: Offset) -> Result<Option<Offset>, LogError> {
        let _writer = self.writer.lock();
        let end = self.log_end();
        if end > upto {
            return Ok(None);
        }

        // Only a closed segment can be deleted to free space, and the new segment needs a directory entry. So
        // on a full disk, the roll may use the space that the reserve file has set aside.
        self.commit.reserve.spend_on(|| self.segments.roll())?;
        Ok(Some(end))
    }
}

impl fmt::Debug for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Log").field("id", &self.core.id).field("end", &self.log_end()).finish_non_exhaustive()
    }
}

impl Log {
    /// The guard that keeps a hung disk under this log's directory from blocking threads that other log
    /// directories need.
    #[inline]
    pub fn isolation(&self) -> &DiskBulkhead {
        &self.core.files.isolation
    }

    /// Runs a write to this log. If the broker has several log directories, the calling thread's other async
    /// tasks move to another thread meanwhile, so that a hung disk doesn't stall them.
    #[inline(always)]
    pub fn write_isolated<T>(&self, write: impl FnOnce() -> T) -> T {
        let isolation = self.isolation();
        if !isolation.is_enabled() {
            return write();
        }

        let _writing = isolation.count_writer();
        self.core.files.blocking(write)
    }

    /// Takes a lock that a write to this log may hold for as long as the disk hangs. `try_lock` and `lock`
    /// are that lock's two methods. If the broker has several log directories and the lock is busy, the
    /// calling thread's other async tasks move to another thread during the wait.
    #[inline]
    pub fn lock_isolated<G>(&self, try_lock: impl FnOnce() -> Option<G>, lock: impl FnOnce() -> G) -> G {
        if !self.isolation().is_enabled() {
            return lock();
        }
        try_lock().unwrap_or_else(|| self.core.files.blocking(lock))
    }
}
