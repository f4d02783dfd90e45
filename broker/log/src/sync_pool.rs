//! The threads that sync the segments of logs which bypass the journal, and the bound on the bytes that wait
//! for them.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use futures::channel::oneshot;
use loggos_sync::thread::{self, JoinHandle};
use loggos_sync::{Condvar, Instant, Mutex};

use crate::{Log, LogError};

loggos_metrics::declare! {
    SEGMENT_SYNC_SECONDS: Histogram(Seconds) = "loggos_segment_sync_seconds",
        "The duration of one write and sync that bypasses the journal";
}

/// Syncs in flight. Each takes 2 MiB for its direct writes, and more were no faster (docs/decisions/0026).
pub(super) const THREADS: usize = 3;
/// Producers wait while more bytes than this wait for a sync.
const BACKLOG_BYTES_MAX: usize = 16 << 20;

/// A queue of logs, each in it at most once.
#[derive(Default)]
pub(super) struct SyncPool {
    state: Mutex<SyncQueue>,
    requested: Condvar,
    backlog: AtomicUsize,
}

#[derive(Default)]
struct SyncQueue {
    queue: VecDeque<Arc<Log>>,
    threads: Vec<JoinHandle<()>>,
    /// How many syncs the threads have begun, and the numbers of those that have not returned.
    begun: u64,
    running: BTreeSet<u64>,
    /// Without threads: the sync whose second half is the next step.
    unfinished: Option<(Arc<Log>, Result<(), LogError>)>,
    /// Woken by being dropped.
    capacity_waiters: Vec<oneshot::Sender<()>>,
    is_closed: bool,
}

impl SyncPool {
    /// A pool without threads is driven by [`SyncPool::step`].
    pub(super) fn start(threads: usize) -> io::Result<Arc<Self>> {
        let pool = Arc::new(Self::default());
        for _ in 0..threads {
            let worker = Arc::clone(&pool);
            let spawned = thread::Builder::new().name("log-sync".to_owned()).spawn(move || worker.run());
            let thread = spawned.inspect_err(|_| pool.close())?;
            pool.state.lock().threads.push(thread);
        }
        Ok(pool)
    }

    /// Queues a sync; false when the pool is closed.
    pub(super) fn request(&self, log: &Weak<Log>) -> bool {
        let mut state = self.state.lock();
        if state.is_closed {
            return false;
        }
        let Some(log) = log.upgrade() else { return false };

        debug_assert!(!state.queue.iter().any(|other| Arc::ptr_eq(other, &log)), "a log is queued once");
        state.queue.push_back(log);
        drop(state);
        self.requested.notify_one();
        true
    }

    fn run(&self) {
        let times = SEGMENT_SYNC_SECONDS.handle();
        loop {
            let mut state = self.state.lock();
            self.requested.wait_while(&mut state, |state| state.queue.is_empty() && !state.is_closed);
            let Some(log) = state.queue.pop_front() else { return };
            state.begun += 1;
            let number = state.begun;
            state.running.insert(number);
            assert!(state.running.len() <= THREADS, "each thread runs one sync");
            drop(state);

            let began = Instant::now();
            let synced = log.sync_held();
            log.finish_sync(synced);
            times.record(began.elapsed());
            self.state.lock().running.remove(&number);
        }
    }

    /// The number of the oldest sync that is running. It stays the same for as long as the disk stalls.
    pub(super) fn waits_at(&self) -> Option<u64> {
        self.state.lock().running.first().copied()
    }

    /// Does half of a sync, so that a simulation can put anything in between; false when there is nothing to
    /// do.
    pub(super) fn step(&self) -> bool {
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

    /// Notes that one log's waiting bytes have changed.
    pub(super) fn change_backlog(&self, before: usize, after: usize) {
        debug_assert!(self.backlog.load(Ordering::Acquire) >= before, "the backlog has each log's share");
        if after > before {
            self.backlog.fetch_add(after - before, Ordering::AcqRel);
        } else if after < before {
            let was_over_bound = self.backlog.fetch_sub(before - after, Ordering::AcqRel) > BACKLOG_BYTES_MAX;
            if was_over_bound && self.has_capacity() {
                self.state.lock().capacity_waiters.clear();
            }
        }
    }

    pub(super) fn has_capacity(&self) -> bool {
        self.backlog.load(Ordering::Acquire) <= BACKLOG_BYTES_MAX
    }

    /// Returns when the backlog has been below its bound.
    pub(super) async fn wait_for_capacity(&self) {
        if self.has_capacity() {
            return;
        }

        let (wake, woken) = oneshot::channel();
        self.state.lock().capacity_waiters.push(wake);
        // The backlog may have shrunk before the waiter was listed, and then nobody would wake it.
        if !self.has_capacity() {
            let _ = woken.await;
        }
    }

    /// Finishes the queued syncs and ends the threads.
    pub(super) fn close(&self) {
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
