//! A partition's log. A record is *flushed* once the directory's commit journal holds it, or
//! refers to it in a synced segment (docs/decisions/0006 and 0026); a crash may lose any other.
//!
//! | file | job |
//! |---|---|
//! | `lib` | [`Log`], the writer: append, roll |
//! | `progress`, `flush` | how far it is flushed, and by which route |
//! | `break_even`, `sync_pool` | when appends bypass the journal, and the threads that sync them |
//! | `truncation` | truncation at the end |
//! | `retention`, `eviction` | expired and deleted records at the start; those that the tier has |
//! | `compaction`, `swap`, `replay_fence` | keeping the latest record of each key; replacing segment files |
//! | `erasure`, `journal_erasure` | removing deleted records from the first segment, and from the journal |
//! | `aside` | copies of truncated records |
//! | `scrub`, `integrity`, `repair` | scanning for corruption; what is known of it; filling holes |
//! | `reader`, `checksums` | reads, which return slices of files; checking what comes from the disk |
//! | `cached_part` | local copies of the tier's parts, which are read like segments |
//! | `times` | lookups by timestamp |
//! | `segment`, `index` | one base offset: its batches, finding them, its sparse index |
//! | `open_files`, `file_system_sync` | the segments' files, of which a bounded number is open; one sync for all |
//! | `direct_read` | the first read of a backlog, around the page cache |
//! | `policy`, `producers`, `epochs` | pure rules: when to roll, flush, expire; sequences and transactions; leader epochs |
//! | `transactions`, `producer_store` | markers and committed reads; producer state on disk |
//! | `producer_limit` | the bound on the producer state of all logs |
//! | `entry`, `commit`, `checkpoint` | journal entries, their commit, and the checkpoint that releases them |
//! | `dir`, `replica_dir` | the log directory, and the directories of its replicas |
//! | `activity` | wakes the maintenance thread of an idle directory |
//! | `recovery`, `restore`, `parallel` | recovery of the directory, and of one log; its threads |
//! | `import` | a log directory out of Kafka's partition directories |
//!
//! Synchronous: no tokio, no socket.

mod activity;
mod aside;
mod break_even;
mod cached_part;
mod checkpoint;
mod checksums;
mod commit;
mod compaction;
mod dir;
mod direct_read;
mod entry;
mod epochs;
mod erasure;
mod error;
mod eviction;
mod file_system_sync;
mod flush;
pub mod import;
mod index;
mod integrity;
mod journal_erasure;
mod log_core;
mod open_files;
mod parallel;
mod policy;
mod producer_limit;
mod producer_store;
mod producers;
mod reader;
mod recovery;
mod repair;
mod replay_fence;
mod replica_dir;
mod restore;
mod retention;
mod scrub;
mod segment;
mod slice_batches;
mod swap;
mod sync_pool;
mod times;
#[cfg(test)]
mod transaction_tests;
mod transactions;
mod truncation;

use std::fmt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use loggos_protocol::batch::Batch;
use loggos_protocol::ids::{LeaderEpoch, Offset, PartitionId, Sequence, Timestamp, TopicId, TopicName};
use parking_lot::{Mutex, RwLock};

pub use cached_part::{CachedPart, PartFiles, PartWriter};
pub use commit::{Backpressure, JournalMode};
pub use compaction::{Cleaned, CleanerResources, CleaningBounds};
pub use dir::{DiskStatus, LogDir, LogDirOptions, ScrubPosition};
pub use direct_read::{DirectRead, Prefetched};
pub use epochs::Epochs;
pub use error::LogError;
pub use integrity::Uncertain;
pub use loggos_config::{CleanupPolicy, Expose, TopicConfig};
pub use open_files::RunBlocking;
pub use policy::LocalRetention;
pub use producer_limit::{ProducerCensus, ProducerGrowth, ReplicaProgress, limit_producers};
pub use producers::precedes;
pub use producers::{
    AbortedTransaction, BatchMetadata, LastMarker, MarkerSource, MarkerVerdict, OpenTransaction,
    ProducerState, Producers, SequenceError, Verdict,
};
pub use reader::{LogSlice, ReadAhead};
pub use repair::Supply;
pub use scrub::Scrubbed;
pub use times::TimedOffset;

use checkpoint::LogRecord;
use commit::Commit;
use compaction::Compaction;
use entry::{Replica, Written};
use flush::Unflushed;
use integrity::Integrity;
use log_core::Core;
use open_files::OpenFiles;
use policy::BatchFacts;
use producer_store::ProducerFiles;
use reader::Tail;
use segment::{Piece, Segment};

/// Identifies a log: a topic partition, and the incarnation of its replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogId {
    pub topic_id: TopicId,
    pub topic: TopicName,
    pub partition: PartitionId,
    /// Assigned when the replica is created.
    pub incarnation: u64,
}

impl LogId {
    fn replica(&self) -> Replica {
        Replica { topic_id: self.topic_id, partition: self.partition, incarnation: self.incarnation }
    }
}

impl fmt::Display for LogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic, self.partition)
    }
}

/// Notified of a log's progress on the journal's thread, so it must not block.
pub trait LogListener: Send + Sync {
    /// Everything before `end` is flushed.
    fn flushed(&self, end: Offset);
    /// Nothing more will be flushed.
    fn failed(&self, error: &LogError);
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Appended {
    pub base_offset: Offset,
    /// The offset after the last record: once the log is flushed up to it, so is the batch.
    pub end: Offset,
    /// Whether the batch had been appended before.
    pub duplicate: bool,
}

/// A log's state as a checkpoint captured it.
#[derive(Clone)]
struct Recorded {
    record: LogRecord,
    /// How often it had changed by then.
    changes: u64,
}

impl Recorded {
    /// Differs if there is something to write.
    const fn version(&self) -> (u64, Option<producers::FileId>) {
        (self.changes, self.record.producer_snapshot)
    }
}

/// The end of a log, and what is known of its records.
struct Writer {
    epochs: Epochs,
    unflushed: Unflushed,
    /// How often anything has changed that a checkpoint holds.
    changes: u64,
}

pub struct Log {
    core: Arc<Core>,
    dir: PathBuf,
    files: Arc<OpenFiles>,
    commit: Arc<Commit>,
    me: Weak<Self>,
    config: RwLock<Arc<TopicConfig>>,
    writer: Mutex<Writer>,
    /// Apart from the writer, so that readers never wait for the disk. Locked last.
    producers: Mutex<Producers>,
    /// The producer state lacks the batches before this offset. Changed under the writer's lock.
    producers_from: AtomicI64,
    producer_files: Mutex<ProducerFiles>,
    segments: RwLock<Vec<Arc<Segment>>>,
    tail: Mutex<Tail>,
    /// How many more appended bytes go through the page cache for the sake of readers.
    cache_credit: AtomicUsize,
    compaction: Compaction,
    integrity: Mutex<Integrity>,
    /// Held during a survey, so that readers that hit the same corruption share one.
    surveying: Mutex<()>,
}

/// Who has sent a batch.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    Producer,
    Leader,
}

impl Log {
    /// An empty log; recovery sets what it found.
    fn assemble(
        id: LogId,
        dir: PathBuf,
        files: Arc<OpenFiles>,
        commit: Arc<Commit>,
        config: Arc<TopicConfig>,
    ) -> Arc<Self> {
        let core = Core::new(id);
        let writer = Writer {
            epochs: Epochs::default(),
            unflushed: Unflushed::new(commit.journal().durable_end()),
            changes: 0,
        };
        Arc::new_cyclic(|me| Self {
            core: Arc::new(core),
            dir,
            files,
            commit,
            me: me.clone(),
            config: RwLock::new(config),
            writer: Mutex::new(writer),
            producers: Mutex::default(),
            producers_from: AtomicI64::new(0),
            producer_files: Mutex::default(),
            segments: RwLock::new(Vec::new()),
            tail: Mutex::new(Tail::default()),
            cache_credit: AtomicUsize::new(0),
            compaction: Compaction::default(),
            integrity: Mutex::default(),
            surveying: Mutex::default(),
        })
    }

    #[inline]
    pub fn id(&self) -> &LogId {
        &self.core.id
    }

    /// The first offset that can be read.
    #[inline]
    pub fn log_start(&self) -> Offset {
        Offset::new(self.core.start.load(Ordering::Acquire))
    }

    /// The offset that the next record gets.
    #[inline]
    pub fn log_end(&self) -> Offset {
        self.core.end()
    }

    /// Everything before it survives a crash of the machine.
    #[inline]
    pub fn flushed_end(&self) -> Offset {
        Offset::new(self.core.flushed.load(Ordering::Acquire))
    }

    /// Bytes of all its segments.
    pub fn size(&self) -> u64 {
        self.segments.read().iter().map(|segment| segment.len()).sum()
    }

    /// Why it can't be written, if so.
    pub fn failure(&self) -> Option<LogError> {
        self.core.failed.lock().clone()
    }

    pub fn listen(&self, listener: Arc<dyn LogListener>) {
        let _ = self.core.listener.set(listener);
    }

    #[inline]
    pub fn config(&self) -> Arc<TopicConfig> {
        Arc::clone(&self.config.read())
    }

    /// Sets the configs; they hold from the next append on.
    pub fn set_config(&self, config: impl Into<Arc<TopicConfig>>) {
        let config = config.into();
        let before = std::mem::replace(&mut *self.config.write(), Arc::clone(&config));
        let flush_policy =
            |config: &TopicConfig| (config.flush_messages, config.flush_ms, config.loggos_expose);
        if flush_policy(&before) != flush_policy(&config) {
            // The new policy may have no timer for the records that wait.
            self.flush();
        }
    }

    /// The largest leader epoch not above `epoch` that this log knows, and where it ends (KIP-101).
    pub fn epoch_end(&self, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        self.writer.lock().epochs.end_of(epoch, self.log_end())
    }

    pub fn epoch_of(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.writer.lock().epochs.of(offset)
    }

    pub fn latest_epoch(&self) -> Option<LeaderEpoch> {
        self.writer.lock().epochs.latest()
    }

    /// Whether it takes no appends any more.
    #[inline]
    pub fn is_closed(&self) -> bool {
        self.core.closed.load(Ordering::Acquire)
    }

    /// Notes the epoch of a new leader before its first append.
    pub fn begin_epoch(&self, epoch: LeaderEpoch) {
        let mut writer = self.writer.lock();
        writer.epochs.assign(epoch, self.log_end());
        writer.changes += 1;
    }

    /// Removes an epoch without records, so that fetches name that of the last record. Skipped while the
    /// writer waits for the disk, because the next leader has it truncated too.
    pub fn end_epoch(&self) {
        let Some(mut writer) = self.writer.try_lock() else { return };
        let latest = writer.epochs.latest();
        writer.epochs.truncate(self.log_end());
        writer.changes += u64::from(writer.epochs.latest() != latest);
    }

    /// Appends a producer's batch as the leader of `epoch`: stamps its offsets and its epoch, and hands it to
    /// the disk. It is flushed when [`LogListener::flushed`] reaches [`Appended::end`].
    ///
    /// # Errors
    /// `Sequence`, `OffsetNotGiven`, `NotNext`, `Full`, `Closed`, and errors that take the directory offline.
    #[inline]
    pub fn append_as_leader(
        &self,
        batch: Batch,
        epoch: LeaderEpoch,
        now: Timestamp,
    ) -> Result<Appended, LogError> {
        self.append_after(None, batch, epoch, now)
    }

    /// The same, provided that the log has the producer's batch that begins at `predecessor`.
    ///
    /// # Errors
    /// As [`Log::append_as_leader`]; [`SequenceError::Overtaking`] when it hasn't.
    pub fn append_after(
        &self,
        predecessor: Option<Sequence>,
        batch: Batch,
        epoch: LeaderEpoch,
        now: Timestamp,
    ) -> Result<Appended, LogError> {
        let config = self.config();
        let mut writer = self.writer.lock();
        self.core.check()?;
        if let Some(missing) = predecessor.filter(|first| !self.producers.lock().has(&batch.header, *first)) {
            return Err(SequenceError::Overtaking { missing }.into());
        }
        if let Verdict::Duplicate(known) = self.producers.lock().check(&batch.header)? {
            let end = known.last_offset.next();
            return Ok(Appended { base_offset: known.base_offset, end, duplicate: true });
        }
        let (next, given) = (self.log_end(), batch.header.base_offset);
        match (config.offsets_given(), batch.header.has_given_offset()) {
            (true, false) => Err(LogError::OffsetNotGiven),
            // A late batch of a mirror must not get into a copy that has been opened.
            (is_copy, true) if !is_copy || given != next => Err(LogError::NotNext { next, given }),
            _ => self.append_at_end(&mut writer, batch, epoch, &config, now),
        }
    }

    /// Gives a batch its offsets and its leader epoch, and writes it.
    fn append_at_end(
        &self,
        writer: &mut Writer,
        mut batch: Batch,
        epoch: LeaderEpoch,
        config: &TopicConfig,
        now: Timestamp,
    ) -> Result<Appended, LogError> {
        batch.header.base_offset = self.log_end();
        batch.header.leader_epoch = epoch;
        self.plan_append(&mut writer.unflushed, batch.len(), config);
        self.write(writer, &batch, Origin::Producer, config, now)?;
        self.flush_if_due(writer, config);
        Ok(Appended {
            base_offset: batch.header.base_offset,
            end: batch.header.next_offset(),
            duplicate: false,
        })
    }

    /// Appends what a leader sent, as it is; batches that the log has already are left out.
    ///
    /// # Errors
    /// `Gap`, and as [`Log::append_as_leader`].
    pub fn append_as_follower(&self, batches: &[Batch], now: Timestamp) -> Result<(), LogError> {
        let config = self.config();
        let mut writer = self.writer.lock();
        self.core.check()?;
        self.plan_append(&mut writer.unflushed, batches.iter().map(Batch::len).sum(), &config);
        let written = batches.iter().try_for_each(|batch| self.follow(&mut writer, batch, &config, now));
        // Flush after a partial write on a full disk too: a follower fetches no more until then.
        self.flush_if_due(&mut writer, &config);
        written
    }

    /// Writes a batch of the leader's, unless it is here.
    fn follow(
        &self,
        writer: &mut Writer,
        batch: &Batch,
        config: &TopicConfig,
        now: Timestamp,
    ) -> Result<(), LogError> {
        let (expected, found) = (self.log_end(), batch.header.base_offset);
        if batch.header.next_offset() <= expected {
            return Ok(());
        }
        // Replicas merge removed batches differently, and a log can start inside a batch.
        if found < expected
            && (batch.header.record_count == 0 || expected == self.log_start())
            && let Some(rest) = batch.starting_at(expected)
        {
            return self.write(writer, &rest, Origin::Leader, config, now);
        }
        if found != expected {
            return Err(LogError::Gap { expected, found });
        }
        self.write(writer, batch, Origin::Leader, config, now)
    }

    fn write(
        &self,
        writer: &mut Writer,
        batch: &Batch,
        origin: Origin,
        config: &TopicConfig,
        now: Timestamp,
    ) -> Result<(), LogError> {
        let header = &batch.header;
        assert_eq!(header.base_offset, self.log_end(), "{}: a batch doesn't continue the log", self.id());
        // Validation completes a producer's header, but a leader of an older version replicates headers
        // without the maximum timestamp. Undecodable records have none.
        let time = if header.has_max_timestamp() || origin == Origin::Producer {
            header.max_timestamp
        } else {
            batch.greatest_time().unwrap_or(Timestamp::NONE)
        };
        let last_offset = header.last_offset();
        let facts = BatchFacts { len: batch.len() as u64, last_offset, timestamp: time, now };
        let failed = |error: &LogError| self.note_failure(error);
        let segment = self.segment_for(facts, header.base_offset, config).inspect_err(failed)?;
        let piece =
            Piece { batch, time, is_direct: writer.unflushed.is_direct, segment_bytes: config.segment_bytes };
        let appended = segment.append(piece, now, config.index_interval_bytes);
        let position =
            appended.map_err(|error| LogError::io("append to", segment.path(), error)).inspect_err(failed)?;
        writer.epochs.appended(header);
        self.update_producers(batch, now);
        // A mirror's gaps are the same in every replica. Counting them would make a follower that is joining
        // the ISR empty its log.
        if header.is_sparse() && origin == Origin::Leader {
            self.compaction.copied_sparse(header.next_offset());
        }
        writer.changes += 1;
        self.tail.lock().push(header, segment.base, position);
        let written = Written { segment: segment.base, position, batch: batch.clone(), time };
        Self::hold(&mut writer.unflushed, written, config);
        self.core.end.store(header.next_offset().raw(), Ordering::Release);
        Ok(())
    }

    /// The segment that a batch goes to: the active one, or a new one.
    fn segment_for(
        &self,
        batch: BatchFacts,
        base: Offset,
        config: &TopicConfig,
    ) -> Result<Arc<Segment>, LogError> {
        let active = self.segments.read().last().cloned();
        if let Some(active) = &active
            && !policy::must_roll(active.facts(), batch, config)
            && (active.len() > 0 || active.base == base)
        {
            return Ok(Arc::clone(active));
        }
        if let Some(active) = &active
            && active.len() > 0
        {
            let sealed = self.files.blocking(|| active.seal());
            sealed.map_err(|error| LogError::io("close", active.path(), error))?;
        }
        let made = self.files.blocking(|| Segment::create(&self.files, &self.dir, base));
        let segment = Arc::new(made.map_err(|error| LogError::io("make a segment in", &self.dir, error))?);
        let mut segments = self.segments.write();
        if let Some(empty) = segments.pop_if(|last| last.len() == 0 && last.base != base) {
            let _ = empty.remove();
        }
        segments.retain(|known| known.base != base);
        segments.push(Arc::clone(&segment));
        Ok(segment)
    }

    /// This log's checkpoint record; the caller must sync everything before its end.
    fn record(&self) -> Recorded {
        let writer = self.writer.lock();
        let segments = self.segments.read();
        let active = segments.last();
        let facts: Vec<_> = segments.iter().map(|segment| segment.facts()).collect();
        let id = &self.core.id;
        let (producers, producer_snapshot) = self.producer_files.lock().record(&mut self.producers.lock());
        let record = LogRecord {
            topic: id.topic.as_str().to_owned(),
            topic_id: id.topic_id.to_string(),
            partition: id.partition,
            incarnation: id.incarnation,
            start: self.log_start(),
            end: self.log_end(),
            since: self.commit.journal().durable_end(),
            active: active.map_or(self.log_end(), |active| active.base),
            active_len: active.map_or(0, |active| active.len()),
            compaction: self.compaction.progress(),
            times: facts
                .iter()
                .map(|facts| {
                    (facts.base, facts.first_timestamp, facts.max_timestamp.unwrap_or(Timestamp::NONE))
                })
                .collect(),
            untimed: Some(
                facts.iter().filter(|facts| facts.max_timestamp.is_none()).map(|facts| facts.base).collect(),
            ),
            lengths: facts.iter().map(|facts| facts.len).collect(),
            epochs: writer.epochs.pairs().to_vec(),
            exact_epochs_from: Some(writer.epochs.exact_from()),
            integrity: self.integrity.lock().clone(),
            producers,
            producer_snapshot,
            producers_from: self.producers_from(),
        };
        assert!(
            record.start <= record.end && record.active <= record.end,
            "{}: the log start or the active segment is after the log end",
            self.id()
        );
        Recorded { record, changes: writer.changes }
    }

    /// Rejects all later writes.
    fn close(&self) {
        self.core.closed.store(true, Ordering::Release);
    }
}

impl fmt::Debug for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Log").field("id", &self.core.id).field("end", &self.log_end()).finish_non_exhaustive()
    }
}
