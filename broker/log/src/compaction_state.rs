//! A log's compaction state: how far the log is compacted, and which segments a pass may replace. Appends,
//! truncations and checkpoints update the state, and `compaction` runs the passes.

use std::path::Path;
use std::sync::Arc;

use loggos_protocol::ids::Offset;
use loggos_protocol::kafka::compaction::CompactionStatus;
use loggos_storage::journal::Lsn;
use loggos_sync::Mutex;

use crate::compaction_plan::{CompactionPlanner, CompactionProgress};
use crate::files::replay_fence;
use crate::segment_list::{LogSegments, SegmentSwap};
use crate::{CapturedLogState, LogCore, LogError, LogWriter, TopicConfig};

/// A log's compaction state. Lock order: `rewriting`, the log's writer, the log's segments, `state`.
pub struct LogCompaction {
    core: Arc<LogCore>,
    segments: Arc<LogSegments>,
    /// Held by a compaction pass or a repair, because both write the same temporary files.
    pub(super) rewriting: Mutex<()>,
    pub(super) state: Mutex<CleaningState>,
}

#[derive(Clone, Copy, Default)]
pub(super) struct CleaningState {
    pub(super) progress: CompactionProgress,
    pub(super) checkpointed: CheckpointedCompaction,
    /// The value of the counter `LogWriter::changes` at the log's last truncation. A compaction pass or a
    /// checkpoint that began at a lower value is outdated.
    pub(super) truncated_at: u64,
    /// The value of the counter `LogWriter::changes` when the log cleaner last requested a checkpoint. A
    /// checkpoint that captured the log at this value or later fulfils the request.
    pub(super) requested_at: u64,
    /// Whether this follower has appended a batch from which the leader's compaction had removed records,
    /// since the leader last sent its high watermark.
    has_copied_sparse: bool,
    /// The offset up to which the leader may have compacted the batches that this log has replicated.
    leader_cleaned_before: Offset,
}

/// The log's state in the last durable checkpoint, as far as compaction needs it.
#[derive(Clone, Copy, Default)]
pub(super) struct CheckpointedCompaction {
    changes: u64,
    /// The active segment's base offset in that checkpoint. Crash recovery relies on no file position in
    /// earlier segments, so compaction may rewrite those segments.
    pub(super) sealed_before: Offset,
    journal: Lsn,
    pub(super) progress: CompactionProgress,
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

    /// Notes that a checkpoint with the log's state `recorded` has become durable. Compaction may now rewrite
    /// the segments that were sealed in that state.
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

    pub(super) fn planner(&self) -> Option<CompactionPlanner> {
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

    /// Whether compaction may have removed tombstones or transaction markers at or after `offset`. A replica
    /// that has the records before `offset`, and fetched the rest from this log, would then miss those
    /// deletions and transaction outcomes.
    pub fn has_removed_from(&self, offset: Offset) -> bool {
        offset < self.progress().removed_before && self.is_compacted()
    }

    /// Whether compaction may have cleaned the log beyond `offset`. Only committed records are compacted, so
    /// the record at `offset` was then committed.
    pub fn has_cleaned_from(&self, offset: Offset) -> bool {
        offset < self.progress().cleaned_before
    }

    /// Whether the log was truncated into its compacted range. Compaction may have removed a key's older
    /// records, and the truncation the key's latest record. The key then has no record left, so the log must
    /// be replicated anew.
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

        // This follower has copied a batch that the leader had compacted. The records that supersede the
        // removed records can be anywhere below the leader's high watermark. So advance `cleaned_before`
        // towards that high watermark as the log grows: a truncation below it could leave a key without any
        // record.
        if state.has_copied_sparse {
            state.has_copied_sparse = false;
            state.leader_cleaned_before = high_watermark;
        }
        let copied = state.leader_cleaned_before.min(self.core.end());
        state.progress.cleaned_before = state.progress.cleaned_before.max(copied);
    }

    /// Whether the checkpoint that `LogCleaner::prepare_cleaning` requested is still to come.
    pub fn awaits_checkpoint(&self) -> bool {
        let state = self.state.lock();
        state.checkpointed.changes < state.requested_at && !self.core.is_closed()
    }

    /// Fails if a running pass must stop: the log was closed or truncated, or is no longer compacted.
    /// `truncated_at` is the value from the start of the pass.
    pub(super) fn check_cleanable(&self, truncated_at: u64) -> Result<(), LogError> {
        self.check_not_truncated(truncated_at)?;
        if self.core.config().cleanup_policy.compact { Ok(()) } else { Err(LogError::Closed) }
    }

    /// Fails if the log was closed, or was truncated since `truncated_at` was read.
    pub(super) fn check_not_truncated(&self, truncated_at: u64) -> Result<(), LogError> {
        self.core.check()?;
        if self.state.lock().truncated_at == truncated_at { Ok(()) } else { Err(LogError::Closed) }
    }

    /// Prepares for replacing the segments before `end` by rewritten files. Writes the replay fence, a file
    /// which keeps recovery from applying old journal entries to those segments. Returns the current
    /// `truncated_at`, from which `commit_swap` detects a truncation in between.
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

    /// Replaces the old segments of `swap` by the compacted file at `cleaned`, which must be durable. Fails
    /// if the log was closed, or was truncated since the compaction pass read `truncated_at`.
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
