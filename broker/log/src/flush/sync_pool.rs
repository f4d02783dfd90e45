//! The thread pool that syncs the segments of logs which bypass the journal, and the limit on the bytes that
//! wait for those syncs.
//!
//! A *bypass* has two halves. `sync_held` makes a log's waiting batches durable in their segments.
//! `finish_sync` then journals references to the batches, which acknowledges them, or handles the sync's
//! error. So the pool only has to run both halves, in that order, for each queued log. A *window* is the
//! number of bytes in flight that keeps the disk busy.
//!
//! A sync normally begins at once. While the disk's bandwidth is scarce, the logs are synced in *rounds*
//! instead. Small batches add up between two rounds, and the syncs of a round share the file system's commit
//! and one write of the journal (write-path.md).

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use futures::channel::oneshot;
use loggos_storage::contention::Bulk;
use loggos_storage::sizing::WINDOW_BYTES_MIN;
use loggos_sync::thread::{self, JoinHandle};
use loggos_sync::{Condvar, Instant, Mutex, MutexGuard, unlocked};

use super::FlushTarget;
use super::round_pacing::RoundPacing;
use crate::LogError;
use crate::files::parallel::WAITING_STACK_BYTES;
use crate::files::throughput::DiskThroughput;

loggos_metrics::declare! {
    SEGMENT_SYNC_SECONDS: Histogram(Seconds) = "loggos_segment_sync_seconds",
        "The duration of one write and sync that bypasses the journal";
}

/// The bounds of the limit on concurrent segment syncs. When logs are synced together in a round, the limit
/// is always `DEPTH_MAX`.
const DEPTH_MIN: usize = 3;
const DEPTH_MAX: usize = 16;
/// One concurrent sync is allowed per this many bytes of the window, which is the amount of data in flight
/// that keeps the disk busy. Each sync takes 2 MiB of memory for its direct I/O writes.
const WINDOW_BYTES_PER_SYNC: usize = 4 << 20;
/// Producers wait while the bytes that await a sync exceed this multiple of the window, which is the amount
/// of data in flight that keeps the disk busy.
const BACKLOG_WINDOWS_MAX: usize = 2;

/// A log whose segment sync has returned, and the sync's result. `finish_sync` has yet to acknowledge the
/// log's batches.
type SyncedLog = (Arc<dyn FlushTarget>, Result<(), LogError>);

/// Syncs the segments of queued logs on its own threads. Each log is in the queue at most once.
pub(crate) struct SyncPool {
    throughput: Arc<DiskThroughput>,
    is_inline: bool,
    state: Mutex<SyncQueue>,
    requested: Condvar,
    backlog: AtomicUsize,
    sync_seconds: loggos_metrics::Histogram,
}

#[derive(Default)]
struct SyncQueue {
    queue: VecDeque<Arc<dyn FlushTarget>>,
    round: Option<SyncRound>,
    pacing: RoundPacing,
    /// Whether a thread is waiting for the time at which the next round (a group of logs that are synced
    /// together) may begin.
    has_timer: bool,
    /// The pool's threads, which are started as they are needed.
    threads: Vec<JoinHandle<()>>,
    /// How many operations the threads have begun. `running` has the numbers of the operations that have not
    /// returned.
    begun: u64,
    running: BTreeSet<u64>,
    /// Only in a pool without threads (simulations): the log that `step` has just synced, with the result.
    /// The next `step` calls `finish_sync` on that log.
    unfinished: Option<SyncedLog>,
    /// The producers that wait for the unsynced bytes to drop below their limit. Dropping a sender wakes its
    /// producer.
    capacity_waiters: Vec<oneshot::Sender<()>>,
    is_closed: bool,
}

/// A round: a group of logs that are synced together, so that they share one file system commit and one
/// journal write. Each list has the logs at one stage of the round.
#[derive(Default)]
struct SyncRound {
    size: usize,
    /// Used only while the device throttles bulk writes: the logs whose dirty pages have yet to be written to
    /// the disk before any sync begins. `written` has the logs for which that is done.
    unwritten: Vec<Arc<dyn FlushTarget>>,
    written: Vec<Arc<dyn FlushTarget>>,
    /// The logs whose sync may begin. `synced` has the logs whose sync has returned.
    ready: Vec<Arc<dyn FlushTarget>>,
    synced: Vec<SyncedLog>,
}

/// The held lock on the pool's queue.
type SyncQueueGuard<'a> = MutexGuard<'a, SyncQueue>;

impl SyncPool {
    /// Starts the pool. With `is_inline` (simulations), the pool has no threads, and the caller runs the
    /// syncs by calling [`SyncPool::step`].
    pub(crate) fn start(throughput: Arc<DiskThroughput>, is_inline: bool) -> io::Result<Arc<Self>> {
        let pool = Arc::new(Self {
            throughput,
            is_inline,
            state: Mutex::default(),
            requested: Condvar::new(),
            backlog: AtomicUsize::new(0),
            sync_seconds: SEGMENT_SYNC_SECONDS.handle(),
        });
        pool.grow_to(&mut pool.state.lock(), 1)?;
        Ok(pool)
    }

    fn grow_to(self: &Arc<Self>, state: &mut SyncQueue, threads: usize) -> io::Result<()> {
        while state.threads.len() < threads && !self.is_inline && !state.is_closed {
            let pool = Arc::clone(self);
            let builder = thread::Builder::new().name("log-sync".to_owned()).stack_size(WAITING_STACK_BYTES);
            state.threads.push(builder.spawn(move || pool.run())?);
        }
        Ok(())
    }

    /// How many syncs may run at once while logs are synced individually, and not together in a round.
    fn depth(&self) -> usize {
        let window_bytes = self.throughput.window_bytes();
        // Allow fewer than `DEPTH_MIN` concurrent syncs if `window_bytes` is below its usual minimum. That
        // happens when several log directories share little memory, and can't each afford the buffers for so
        // many syncs.
        let least = (DEPTH_MIN * window_bytes / WINDOW_BYTES_MIN).clamp(1, DEPTH_MIN);
        (window_bytes / WINDOW_BYTES_PER_SYNC).clamp(least, DEPTH_MAX)
    }

    /// Queues a sync of the log's segments. Returns false if the pool is closed or the log is gone.
    pub(crate) fn request(self: &Arc<Self>, log: Weak<dyn FlushTarget>) -> bool {
        let mut state = self.state.lock();
        if state.is_closed {
            return false;
        }
        let Some(log) = log.upgrade() else { return false };

        debug_assert!(!state.queue.iter().any(|other| Arc::ptr_eq(other, &log)), "a log is queued once");
        state.queue.push_back(log);
        // No thread needs waking if a round (a group of logs synced together) is running or is being waited
        // for. The thread that ends the round, or waits for it, looks at the queue next.
        if state.has_timer || state.round.is_some() {
            return true;
        }

        // If a thread can't start, the others do its share.
        let threads = (state.running.len() + state.queue.len()).min(self.depth());
        let _ = self.grow_to(&mut state, threads);
        drop(state);
        self.requested.notify_one();
        true
    }

    fn run(self: &Arc<Self>) {
        let state = &mut self.state.lock();
        loop {
            if let Some(log) = state.round.as_mut().and_then(|round| round.unwritten.pop()) {
                self.write_out_in_round(state, log);
                continue;
            }
            if let Some(log) = state.round.as_mut().and_then(|round| round.ready.pop()) {
                self.sync_in_round(state, log);
                continue;
            }
            // Exiting is safe: the thread that begins a round (a group of logs synced together) doesn't get
            // here while logs of that round are left, and `close` syncs the logs that are still queued.
            if state.is_closed {
                return;
            }

            let is_busy = state.round.is_some() || state.has_timer || state.running.len() >= self.depth();
            if is_busy || state.queue.is_empty() {
                self.requested.wait(state);
            } else if self.throughput.is_bandwidth_scarce() {
                self.begin_round(state);
            } else {
                self.sync_alone(state);
            }
        }
    }

    fn sync_alone(&self, state: &mut SyncQueueGuard<'_>) {
        let Some(log) = state.queue.pop_front() else { return };
        // Wake another thread for the remaining logs: `request` wakes no thread for a log that is queued
        // while a round of syncs is running.
        if !state.queue.is_empty() {
            self.requested.notify_one();
        }
        watched(state, move || log.finish_sync(self.timed_sync(&*log)));
    }

    /// Begins a round, in which all queued logs are synced together. If the round isn't due yet, only waits
    /// briefly and returns, so that the caller tries again.
    fn begin_round(self: &Arc<Self>, state: &mut SyncQueueGuard<'_>) {
        let backlog = self.backlog.load(Ordering::Acquire);
        if let Some(due) = state.pacing.delayed_until(state.queue.len(), backlog, Instant::now()) {
            state.has_timer = true;
            self.requested.wait_until(state, due);
            state.has_timer = false;
            return;
        }

        let logs: Vec<_> = state.queue.drain(..).collect();
        let size = logs.len();
        state.round = Some(SyncRound { size, ..SyncRound::default() });

        // Start all logs' writes before the first sync. That sync's file system commit then also covers the
        // other files' new lengths.
        let round = if logs.first().is_some_and(|log| log.device().limits(Bulk::Write)) {
            SyncRound { size, unwritten: logs, ..SyncRound::default() }
        } else {
            for log in &logs {
                watched(state, || log.start_writeback());
            }
            SyncRound { size, ready: logs, ..SyncRound::default() }
        };

        state.round = Some(round);
        let _ = self.grow_to(state, size.min(DEPTH_MAX));
        self.requested.notify_all();
    }

    /// Writes the dirty pages of one log in the current round of syncs to the disk. The thread that finishes
    /// the round's last log lets the syncs of all its logs begin.
    fn write_out_in_round(&self, state: &mut SyncQueueGuard<'_>, log: Arc<dyn FlushTarget>) {
        watched(state, || {
            let began = Instant::now();
            log.write_out_held_ahead();
            self.throughput.note_sync(began.elapsed());
        });

        let round = state.round.as_mut().expect("a round lasts until all its syncs have returned");
        round.written.push(log);
        if round.written.len() == round.size {
            round.ready = std::mem::take(&mut round.written);
            self.requested.notify_all();
        }
    }

    /// Syncs one log of the current round (a group of logs synced together). The thread that finishes the
    /// last log calls `finish_sync` for all logs, so that one journal write can acknowledge them all.
    fn sync_in_round(&self, state: &mut SyncQueueGuard<'_>, log: Arc<dyn FlushTarget>) {
        let result = watched(state, || self.timed_sync(&*log));
        let round = state.round.as_mut().expect("a round lasts until all its syncs have returned");
        round.synced.push((log, result));
        if round.synced.len() < round.size {
            return;
        }

        let synced = std::mem::take(&mut round.synced);
        let backlog = self.backlog.load(Ordering::Acquire);

        watched(state, move || {
            for (log, result) in synced {
                log.finish_sync(result);
            }
        });
        state.round = None;
        state.pacing.note_end(backlog, Instant::now());
    }

    fn timed_sync(&self, log: &dyn FlushTarget) -> Result<(), LogError> {
        let began = Instant::now();
        let result = log.sync_held();

        let took = began.elapsed();
        self.sync_seconds.record(took);
        self.throughput.note_sync(took);
        result
    }

    /// The number of the oldest running sync. The number stays the same while the disk stalls, which is how a
    /// stall is detected.
    pub(crate) fn waits_at(&self) -> Option<u64> {
        self.state.lock().running.first().copied()
    }

    /// Runs one step on the calling thread: either `sync_held` for the next queued log, or `finish_sync` for
    /// the log that the previous call has synced. So a simulation can put any event between the two. Returns
    /// false if there is nothing to do.
    pub(crate) fn step(&self) -> bool {
        let mut state = self.state.lock();
        if let Some((log, synced)) = state.unfinished.take() {
            drop(state);
            log.finish_sync(synced);
            return true;
        }

        let Some(log) = state.queue.pop_front() else { return false };
        drop(state);
        let synced = log.sync_held();
        self.state.lock().unfinished = Some((log, synced));
        true
    }

    /// Updates the total of the bytes that wait for a sync, because one log's share has changed from `before`
    /// to `after`. Wakes the waiting producers if the total has dropped to its limit.
    pub(crate) fn change_backlog(&self, before: usize, after: usize) {
        debug_assert!(self.backlog.load(Ordering::Acquire) >= before, "the backlog has each log's share");
        if after > before {
            self.backlog.fetch_add(after - before, Ordering::AcqRel);
        } else if after < before {
            self.backlog.fetch_sub(before - after, Ordering::AcqRel);
            if self.has_capacity() {
                self.state.lock().capacity_waiters.clear();
            }
        }
    }

    #[inline]
    pub(super) fn has_capacity(&self) -> bool {
        self.backlog.load(Ordering::Acquire) <= BACKLOG_WINDOWS_MAX * self.throughput.window_bytes()
    }

    /// Waits until the total of the bytes that await a sync is within its limit.
    pub(super) async fn wait_for_capacity(&self) {
        if self.has_capacity() {
            return;
        }

        let (wake, woken) = oneshot::channel();
        self.state.lock().capacity_waiters.push(wake);
        // Check again: the unsynced bytes may have dropped below the limit before this waiter was added to
        // the list, and then nobody would wake the waiter.
        if !self.has_capacity() {
            let _ = woken.await;
        }
    }

    /// Finishes the queued syncs and ends the threads.
    pub(crate) fn close(&self) {
        let threads = {
            let mut state = self.state.lock();
            state.is_closed = true;
            std::mem::take(&mut state.threads)
        };

        self.requested.notify_all();
        for thread in threads {
            let _ = thread.join();
        }
        while self.step() {}
    }
}

/// Runs `operation` without the pool's lock, and lists the operation for [`SyncPool::waits_at`] meanwhile.
fn watched<T>(state: &mut SyncQueueGuard<'_>, operation: impl FnOnce() -> T) -> T {
    state.begun += 1;
    let number = state.begun;
    state.running.insert(number);
    assert!(state.running.len() <= DEPTH_MAX, "each thread runs one operation");

    let result = unlocked(state, operation);
    state.running.remove(&number);
    result
}
