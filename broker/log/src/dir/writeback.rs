//! Decides how many writebacks and checkpoint syncs run concurrently, and tracks whether they make progress.
//!
//! One operation at a time delays the journal's writes least. More run concurrently only as the work falls
//! behind.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use loggos_sync::{Instant, Mutex};

use super::LogDirState;
use super::checkpointing::JOURNAL_USED_MAX;
use crate::LogError;
use crate::files::parallel;

const DEPTH_MAX: usize = 32;
/// Checkpoint I/O gets more concurrent as the journal fills: from its minimum when the used share is
/// [`JOURNAL_USED_MAX`], to its maximum when the share is this much higher. The maximum is thus reached
/// before the journal slows producers.
const RAMP: f64 = 0.06;
/// When dirty segment pages are written ahead of a checkpoint, one more log is written concurrently for every
/// this many logs that wait their turn.
const WAITING_LOGS_PER_WRITEBACK: usize = 16;
/// Limits concurrent writebacks and syncs to one per this many of the log directory's file descriptors,
/// because each may open a file or two.
const OPEN_FILES_PER_OPERATION: usize = 16;

/// Counts the finished writebacks and syncs that bring the next checkpoint nearer, so that a slow checkpoint
/// isn't mistaken for a stalled disk.
#[derive(Default)]
pub(super) struct WritebackProgress {
    steps: AtomicU64,
    /// Whether the last checkpoint has failed. Checkpoints that keep failing release no journal space, so
    /// their writes and syncs aren't counted in `steps`.
    has_failed: AtomicBool,
}

impl WritebackProgress {
    pub(super) fn steps(&self) -> u64 {
        self.steps.load(Ordering::Relaxed)
    }

    pub(super) fn step(&self) {
        if !self.has_failed.load(Ordering::Relaxed) {
            self.steps.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(super) fn note_checkpoint(&self, result: &Result<(), LogError>) {
        self.has_failed.store(result.is_err(), Ordering::Relaxed);
    }
}

impl LogDirState {
    /// For about `time`, writes out the dirty segment pages of the logs that are queued for that, so that the
    /// next checkpoint has little left to write.
    pub(super) fn write_back(&self, time: Duration) {
        let began = Instant::now();
        let depth = || self.depth(1 + self.commit.waiting_writebacks() / WAITING_LOGS_PER_WRITEBACK);

        parallel::overlap(depth, || {
            let Some(log) = self.commit.next_writeback() else { return false };
            log.write_back();
            self.progress.step();
            began.elapsed() < time && !self.needs_checkpoint()
        });
    }

    /// Calls `work`, which waits for the disk, on each item, with several calls in flight. `Ok` means that
    /// every call has succeeded.
    ///
    /// The work is part of a checkpoint, so the journal is told how soon it can expect free space. That
    /// estimate assumes `later_passes` more passes over `items`, as slow as this pass.
    pub(super) fn for_each_overlapped<T: Sync>(
        &self,
        items: &[T],
        later_passes: usize,
        work: impl Fn(&T) -> Result<(), LogError> + Sync,
    ) -> Result<(), LogError> {
        let began = Instant::now();
        let rest = Mutex::new(items.iter());
        let errors = Mutex::new(Vec::new());

        let step = || {
            let Some(item) = rest.lock().next() else { return false };
            match work(item) {
                Ok(()) => self.progress.step(),
                Err(error) => errors.lock().push(error),
            }

            let unbegun = rest.lock().len();
            let time_each = began.elapsed() / (items.len() - unbegun) as u32;
            let calls_left = unbegun + later_passes * items.len();
            self.commit.journal().expect_release_in(time_each * calls_left as u32);
            errors.lock().is_empty()
        };
        parallel::overlap(|| self.depth(1), step);

        // Return the most severe error: the kernel reports a failed write only once, so no lesser error may
        // hide that failure.
        let worst = errors.lock().drain(..).max_by_key(LogError::takes_offline);
        worst.map_or(Ok(()), Err)
    }

    /// How many writebacks or syncs may run concurrently now: `least`, or more as the journal fills and a
    /// checkpoint gets urgent. The limit on open files caps the result.
    fn depth(&self, least: usize) -> usize {
        if self.options.inline {
            return 1;
        }

        let wanted = if self.commit.journal().waits_for_space() {
            DEPTH_MAX
        } else {
            let urgency = ((self.journal_used() - JOURNAL_USED_MAX) / RAMP).clamp(0.0, 1.0);
            least.max((urgency * DEPTH_MAX as f64) as usize)
        };
        wanted.min(self.files.limit() / OPEN_FILES_PER_OPERATION).clamp(1, DEPTH_MAX)
    }
}
