//! Log compaction: closed (sealed) segments are rewritten with the latest record of each key (decision 0020).
//!
//! | file | job |
//! |---|---|
//! | `mod` | the steps of a cleaning, and how it is kept apart from truncation, retention and readers |
//! | `offset_map` | the latest offset of each key |
//! | `filter` | what remains of a batch (pure) |
//! | `pass`, `output` | reading the old segments, writing the new ones |
//! | `erasure` | removing deleted records from the first segment |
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

use loggos_protocol::ids::Offset;

use crate::compaction_plan::{CleaningBounds, CompactionProgress};
use crate::compaction_state::CheckpointedCompaction;
use crate::{Log, LogError};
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

/// Rewrites a log's closed segments without their obsolete or deleted records.
pub struct LogCleaner<'a> {
    log: &'a Log,
}

impl Log {
    pub const fn cleaner(&self) -> LogCleaner<'_> {
        LogCleaner { log: self }
    }
}

impl LogCleaner<'_> {
    /// Rolls the active segment if compaction needs that. If a compaction pass is due, requests the
    /// checkpoint that must precede the pass, and returns the pass's urgency, where higher is more urgent.
    /// Waits for the disk.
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

        // Raise `cleaned_before` to the offset up to which the coming pass may remove records. The requested
        // checkpoint makes that offset durable before the pass removes anything, so that it is known after a
        // crash which offsets may be compacted.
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
            // The log was truncated, closed or shortened by retention during the pass, which explains the
            // error. Treat the pass as cancelled.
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

    /// Stores a finished compaction pass's `progress`, and removes the transactions whose aborted records the
    /// pass has dropped from the index of aborted transactions. Does nothing if the log was truncated since
    /// its truncation counter was `truncated_at`.
    fn record_pass(&self, progress: CompactionProgress, truncated_at: u64) {
        let mut writer = self.log.writer.lock();
        if self.log.compaction.check_cleanable(truncated_at).is_ok() {
            self.log.producers.lock().remove_aborted_before(progress.first_dirty);
            // Keep the log's current `cleaned_before` and `removed_before` (how far records and tombstones
            // may have been removed). `progress` has their values from when the pass began, and fetching
            // compacted batches from the leader may have raised them since.
            let CompactionProgress { cleaned_before, removed_before, .. } = self.log.compaction.progress();
            self.log.compaction.restore(CompactionProgress { cleaned_before, removed_before, ..progress });
            writer.changes += 1;
        }
    }
}
