//! Log compaction: sealed segments are rewritten with the latest record of each key (decision 0020).
//!
//! | file | job |
//! |---|---|
//! | `mod` | the steps of a cleaning, and how it is kept apart from truncation, retention and readers |
//! | `compaction_plan` | when and how far to clean (pure) |
//! | `offset_map` | the latest offset of each key |
//! | `filter` | what remains of a batch (pure) |
//! | `pass`, `output` | reading the old segments, writing the new ones |
//!
//! A cleaning is [`LogCleaner::prepare_cleaning`], a checkpoint and [`LogCleaner::clean`]. Appends and reads
//! continue throughout. One cleaning runs at a time.
//!
//! A swap replaces segments by their cleaned file. `lock_files` first completes a swap that has failed
//! halfway, which is why its guard is sometimes dropped at once. A checkpoint records only the logs that have
//! changed, so a step that must be recorded increments the writer's `changes`.

mod erasure;
mod filter;
mod offset_map;
mod output;
mod pass;

use std::path::Path;
use std::sync::Arc;

use loggos_protocol::ids::Offset;
use loggos_protocol::kafka::compaction::CompactionStatus;
use loggos_storage::journal::Lsn;
use loggos_sync::Mutex;

pub use crate::compaction_plan::CleaningBounds;
use crate::compaction_plan::CompactionPlanner;
pub(super) use crate::compaction_plan::CompactionProgress;
use crate::files::replay_fence;
use crate::segment_list::{LogSegments, SegmentSwap};
use crate::{CapturedLogState, Log, LogCore, LogError, LogWriter, TopicConfig};
pub(super) use output::CleanedSegmentWriter;
use pass::CompactionPass;

const UNLIMITED: Offset = Offset::new(i64::MAX);

pub struct CleanerResources<'a> {
    /// The most memory for the offset map, in bytes.
    pub offset_map_bytes: usize,
    /// Random bytes that key the offset map's hash.
    pub hash_secret: [u8; 16],
    /// A throttle that is called with the size of each read, without any lock held. The throttle may sleep.
    pub throttle: &'a mut dyn FnMut(usize),
}

/// The result of one compaction pass.
#[derive(Clone, Copy, Debug)]
pub struct CleanerStats {
    /// The total size of the segments that the pass replaced.
    pub bytes_before: u64,
    /// The total size of the segments that the pass wrote.
    pub bytes_after: u64,
    progress: CompactionProgress,
}

impl CleanerStats {
    /// Whether the offset map was full, so that another pass is due at once.
    pub const fn has_backlog(&self) -> bool {
        self.progress.has_backlog
    }
}

/// A log's compaction state. Lock order: `rewriting`, the log's writer, the log's segments, `state`.
pub struct LogCompaction {
    core: Arc<LogCore>,
    segments: Arc<LogSegments>,
    /// Held by a compaction pass or a repair, because both write the same temporary files.
    pub(super) rewriting: Mutex<()>,
    state: Mutex<CleaningState>,
}

#[derive(Clone, Copy, Default)]
struct CleaningState {
    progress: CompactionProgress,
    checkpointed: CheckpointedCompaction,
    /// The writer's change count at the last truncation. A truncation invalidates earlier passes and
    /// checkpoints.
    truncated_at: u64,
    /// The writer's change count when the cleaner last requested a checkpoint.
    requested_at: u64,
    /// Whether a batch with removed records was replicated since the leader last sent its high watermark.
    has_copied_sparse: bool,
    /// The offset up to which the leader may have compacted the batches that this log has replicated.
    leader_cleaned_before: Offset,
}

/// The log's state in the last durable checkpoint, as far as compaction needs it.
#[derive(Clone, Copy, Default)]
struct CheckpointedCompaction {
    changes: u64,
    /// Recovery uses no file position in the segments before this offset, so those segments can be rewritten.
    sealed_before: Offset,
    journal: Lsn,
    progress: CompactionProgress,
}

impl LogCompaction {
    pub(super) fn new(core: &Arc<LogCore>, segments: &Arc<LogSegments>) -> Self {
        Self {
            core: Arc::clone(core),
            segments: Arc::clone(segments),
            rewriting: Mutex::default(),
            state: Mutex::default(),
        }
    }

    pub(super) fn progress(&self) -> CompactionProgress {
        self.state.lock().progress
    }

    /// A number that changes with each truncation.
    pub(super) fn truncated_at(&self) -> u64 {
        self.state.lock().truncated_at
    }

    pub(super) fn restore(&self, progress: CompactionProgress) {
        self.state.lock().progress = progress;
    }

    pub(super) fn truncated(&self, end: Offset, start: Offset) {
        let mut state = self.state.lock();
        state.progress.truncate(end, start);
        state.leader_cleaned_before = state.leader_cleaned_before.min(end);
    }

    pub(super) fn copied_sparse(&self, next: Offset) {
        let mut state = self.state.lock();
        state.progress.copied_sparse(next);
        state.has_copied_sparse = true;
    }

    /// Notes that a checkpoint has become durable.
    pub(super) fn checkpointed(&self, recorded: &CapturedLogState) {
        let mut state = self.state.lock();
        let record = &recorded.record;
        // Ignore a state that was captured before the last truncation: it may list a segment as sealed that
        // is now active again.
        if recorded.changes >= state.truncated_at {
            debug_assert!(recorded.changes >= state.checkpointed.changes, "checkpoints complete in order");
            debug_assert!(record.since >= state.checkpointed.journal, "the replay fence never moves back");
            state.checkpointed = CheckpointedCompaction {
                changes: recorded.changes,
                sealed_before: record.active,
                journal: record.since,
                progress: record.compaction,
            };
        }
    }

    fn planner(&self) -> Option<CompactionPlanner> {
        let config = self.core.config();
        if !config.cleanup_policy.compact {
            return None;
        }
        let segments = self.segments.facts();
        Some(CompactionPlanner { segments, progress: self.progress(), config: TopicConfig::clone(&config) })
    }

    /// How far the log is compacted. `None` if `cleanup.policy` doesn't include `compact`.
    pub fn status(&self) -> Option<CompactionStatus> {
        let planner = self.planner()?;
        Some(CompactionStatus {
            first_dirty: planner.progress.first_dirty.max(self.core.start()),
            bytes: self.segments.size(),
            dirty_bytes: planner.dirty_bytes(),
            dirty_since: planner.dirty_since(),
            last_cleaned: planner.progress.last_cleaned,
            ..CompactionStatus::default()
        })
    }

    /// Whether the log is or was compacted, so that its replicas can differ.
    pub fn is_compacted(&self) -> bool {
        let progress = self.progress();
        self.core.config().cleanup_policy.compact
            || progress.last_cleaned.is_some()
            || progress.cleaned_before > Offset::ZERO
    }

    /// Whether tombstones or markers may have been removed from `offset` on. A replica that has the records
    /// before `offset` could miss them if it continued from this log.
    pub fn has_removed_from(&self, offset: Offset) -> bool {
        offset < self.progress().removed_before && self.is_compacted()
    }

    /// Whether compaction may have passed `offset`, which shows that the record at that offset was committed.
    pub fn has_cleaned_from(&self, offset: Offset) -> bool {
        offset < self.progress().cleaned_before
    }

    /// Whether a truncation has removed records that had superseded earlier, now compacted records. Their
    /// keys may have no record left, so the log must be replicated anew.
    pub fn is_truncated_into_cleaned(&self) -> bool {
        let end = self.core.end();
        self.core.start() < end && self.has_cleaned_from(end)
    }

    /// Records the leader's high watermark, which bounds how far the leader has compacted the batches that
    /// this log has replicated.
    pub fn leader_cleans_before(&self, high_watermark: Offset) {
        if !self.core.config().cleanup_policy.compact {
            return;
        }

        let mut state = self.state.lock();

        // The leader may have removed a sparse batch's missing records in favour of later records anywhere
        // below its high watermark. As this log replicates those later records, they count as compacted here
        // too: truncating them would leave their keys without a record.
        if state.has_copied_sparse {
            state.has_copied_sparse = false;
            state.leader_cleaned_before = high_watermark;
        }
        let copied = state.leader_cleaned_before.min(self.core.end());
        state.progress.cleaned_before = state.progress.cleaned_before.max(copied);
    }

    /// Whether the checkpoint that [`LogCleaner::prepare_cleaning`] requested is still to come.
    pub fn awaits_checkpoint(&self) -> bool {
        let state = self.state.lock();
        state.checkpointed.changes < state.requested_at && !self.core.is_closed()
    }

    /// Fails if a running pass must stop: the log was closed or truncated, or is no longer compacted.
    /// `truncated_at` is the value from the start of the pass.
    fn check_cleanable(&self, truncated_at: u64) -> Result<(), LogError> {
        self.check_not_truncated(truncated_at)?;
        if self.core.config().cleanup_policy.compact { Ok(()) } else { Err(LogError::Closed) }
    }

    /// Fails if the log was closed, or was truncated since `truncated_at` was read.
    pub(super) fn check_not_truncated(&self, truncated_at: u64) -> Result<(), LogError> {
        self.core.check()?;
        if self.state.lock().truncated_at == truncated_at { Ok(()) } else { Err(LogError::Closed) }
    }

    /// Writes the replay fence, so that no journal replay touches the segments before `end` and they can be
    /// swapped. Returns the current `truncated_at` for the swap.
    pub(super) fn allow_swap_before(&self, end: Offset) -> Result<u64, LogError> {
        let CleaningState { checkpointed, truncated_at, .. } = *self.state.lock();
        if checkpointed.sealed_before < end {
            return Err(LogError::Closed);
        }

        replay_fence::write(self.core.disk(), &self.core.dir, checkpointed.journal)
            .map_err(|error| LogError::io("write the replay fence in", &self.core.dir, error))?;
        Ok(truncated_at)
    }

    /// Cancels the running compaction pass before a truncation. No segment is then replaced until after the
    /// next checkpoint.
    pub(super) fn cancel_cleaning(&self, writer: &mut LogWriter) -> Result<(), LogError> {
        let _files = self.segments.lock_files()?;
        writer.changes += 1;

        let mut state = self.state.lock();
        assert!(writer.changes > state.truncated_at, "each truncation has its own number");
        assert!(writer.changes > state.checkpointed.changes, "no earlier checkpoint allows a swap");
        state.truncated_at = writer.changes;
        state.checkpointed = CheckpointedCompaction::default();
        Ok(())
    }

    /// Replaces segments by the durable file `cleaned`, unless they have changed since the pass began.
    pub(super) fn commit_swap(
        &self,
        cleaned: &Path,
        swap: SegmentSwap,
        truncated_at: u64,
    ) -> Result<(), LogError> {
        let mut pending = self.segments.lock_files()?;
        self.check_not_truncated(truncated_at)?;
        self.segments.replace(&mut pending, cleaned, swap)
    }
}

/// Rewrites a log's closed segments without their obsolete or deleted records.
pub struct LogCleaner<'a> {
    pub(super) log: &'a Log,
}

impl LogCleaner<'_> {
    /// Rolls the active segment if compaction needs that. If a pass is due, requests the checkpoint that must
    /// precede the pass, and returns the pass's urgency, where higher is more urgent. Waits for the disk.
    pub fn prepare_cleaning(&self, bounds: CleaningBounds) -> Result<Option<f64>, LogError> {
        let log = self.log;
        log.core.check()?;
        drop(log.segments.lock_files()?);

        if log
            .compaction
            .planner()
            .is_some_and(|planner| planner.must_roll(log.config().segment_ms, bounds.now))
        {
            log.close_active(UNLIMITED)?;
        }
        let Some(plan) = log.compaction.planner().and_then(|planner| planner.plan(bounds, UNLIMITED)) else {
            return Ok(None);
        };

        let mut writer = log.writer.lock();
        writer.changes += 1;
        let mut state = log.compaction.state.lock();
        state.requested_at = writer.changes;

        // Record how far the pass will reach. The checkpoint makes that offset durable before the pass
        // removes anything.
        let progress = &mut state.progress;
        progress.cleaned_before = progress.cleaned_before.max(plan.upto.min(log.log_end()));
        if bounds.fully_replicated && progress.next_horizon.is_some_and(|horizon| horizon <= bounds.now) {
            progress.removed_before = progress.removed_before.max(progress.first_dirty);
        }

        log.commit.want_checkpoint();
        Ok(Some(plan.urgency))
    }

    /// Runs a compaction pass. Returns `None` if no pass is due, or if a truncation, retention or a new
    /// `cleanup.policy` cancelled the pass. Waits for the disk.
    ///
    /// # Errors
    /// `Full`, `Corrupt` and `Io`. The log stays complete and usable.
    pub fn clean(
        &self,
        bounds: CleaningBounds,
        resources: CleanerResources<'_>,
    ) -> Result<Option<CleanerStats>, LogError> {
        let log = self.log;
        let Some(_rewriting) = log.compaction.rewriting.try_lock() else { return Ok(None) };
        if let Some(hole) = log.integrity.holes().first() {
            return Err(LogError::Missing { first: hole.start, next: hole.end });
        }
        drop(log.segments.lock_files()?);

        let state = *log.compaction.state.lock();
        let start = log.log_start();
        let Some(planner) = log.compaction.planner() else { return Ok(None) };
        let CheckpointedCompaction { sealed_before, progress, .. } = state.checkpointed;
        let Some(plan) = planner.plan(bounds, sealed_before.min(progress.cleaned_before)) else {
            return Ok(None);
        };
        assert!(plan.upto <= bounds.stable, "only committed and decided records are cleaned");
        assert!(plan.upto <= sealed_before, "no replay touches a cleaned segment");
        assert!(plan.upto <= progress.cleaned_before, "a pass's reach is durable before it begins");

        let mut pass = CompactionPass { log, state, config: planner.config, bounds, resources };
        match pass.run(plan.upto) {
            Err(LogError::Closed) => Ok(None),
            // The files were truncated or removed during the pass.
            Err(_) if log.compaction.check_cleanable(state.truncated_at).is_err() => Ok(None),
            Err(LogError::Io { .. }) if log.log_start() != start => Ok(None),
            Err(error) => {
                log.integrity.report(&error);
                Err(error)
            }
            Ok(cleaned) => {
                self.record_pass(cleaned.progress, state.truncated_at);
                Ok(Some(cleaned))
            }
        }
    }

    /// Records a pass's progress, and removes the aborted transactions that the pass has cleaned from the
    /// aborted index.
    fn record_pass(&self, progress: CompactionProgress, truncated_at: u64) {
        let mut writer = self.log.writer.lock();
        if self.log.compaction.check_cleanable(truncated_at).is_ok() {
            self.log.producers.lock().remove_aborted_before(progress.first_dirty);
            // Keep the current values of these two offsets: the pass copied them when it began, and a
            // follower's fetches may have raised them since.
            let CompactionProgress { cleaned_before, removed_before, .. } = self.log.compaction.progress();
            self.log.compaction.restore(CompactionProgress { cleaned_before, removed_before, ..progress });
            writer.changes += 1;
        }
    }
}
