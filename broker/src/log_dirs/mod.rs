//! A running broker's log directories, each with its own health and backpressure (decision 0078).
//! `placement` decides which of them has a replica.

pub(crate) mod placement;
pub(crate) mod relief;
pub(crate) mod write_windows;

use std::collections::BTreeSet;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use loggos_budget::Budget;
use loggos_protocol::ids::{PartitionId, TopicId};
use loggos_protocol::kafka::disk_health::{DiskHealth, DiskState};
use loggos_storage::space::{DiskSpace, disk_space};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::config::BrokerConfig;
use crate::log::{AppendBackpressure, Log, LogDir};

/// Identifies a replica on this broker by its topic id and partition.
pub type ReplicaKey = (TopicId, PartitionId);

/// How often a waiting task checks whether its disk hangs.
const HANG_CHECK_INTERVAL: Duration = Duration::from_millis(100);
const CROWDED_PAUSE: Duration = Duration::from_millis(1);

/// An open log directory with its health and backpressure. Dereferences to the [`LogDir`] that holds its
/// logs.
pub struct OnlineDirectory {
    /// The directory's position among the open directories. The index is not stable across restarts.
    pub index: usize,
    /// The absolute path, by which tools and metrics name the directory.
    pub name: String,
    logs: Arc<LogDir>,
    pub(crate) health: watch::Sender<DiskHealth>,
    /// How many of the directory's logs still have corrupt or missing offsets after the last attempt to
    /// repair them.
    pub(crate) corrupt_logs: AtomicUsize,
    space: Mutex<Option<DiskSpace>>,
    backpressure: AppendBackpressure,
    /// Produce requests that backpressure delays wait for this lock, which is fair and so keeps them in
    /// order. `queued_bytes` is their total size.
    queue: tokio::sync::Mutex<()>,
    queued_bytes: AtomicUsize,
    /// The logs that are not recovered yet after the start, and that a client's request has asked for. They
    /// are recovered before the others.
    requested_logs: Mutex<BTreeSet<ReplicaKey>>,
}

/// A configured log directory that could not be opened at startup.
#[derive(Clone, Debug)]
pub struct OfflineDirectory {
    pub path: PathBuf,
    pub cause: String,
}

/// All configured log directories of a broker, open and offline.
pub struct LogDirs {
    /// The open directories; never empty.
    pub open: Vec<Arc<OnlineDirectory>>,
    pub offline: Vec<OfflineDirectory>,
    /// Whether the broker has or had several log directories. If so, the replicas were spread over them, so
    /// that finding one directory intact doesn't prove that the broker still has all its replicas.
    pub is_shared: bool,
}

impl Deref for OnlineDirectory {
    type Target = LogDir;

    fn deref(&self) -> &LogDir {
        &self.logs
    }
}

impl OnlineDirectory {
    pub fn state(&self) -> DiskState {
        self.health.borrow().state
    }

    /// The file system's total and free space. With several log directories, this is the last background
    /// measurement, so the call can't hang.
    pub fn space(&self) -> Option<DiskSpace> {
        if self.isolation().is_enabled() { *self.space.lock() } else { disk_space(self.path()).ok() }
    }

    /// Measures the file system's space for [`OnlineDirectory::space`]. Blocks on the disk.
    pub(crate) fn measure_space(&self) {
        let space = disk_space(self.path()).ok();
        *self.space.lock() = space;
    }

    /// If this directory has the log `key` but hasn't recovered it yet, has the background recovery take that
    /// log first. Never blocks on the disk.
    pub(crate) fn request_recovery(&self, key: ReplicaKey) {
        if self.is_deferred(key.0, key.1) {
            self.requested_logs.lock().insert(key);
        }
    }

    /// Takes up to `count` of the logs that `request_recovery` has queued, in order of topic id and
    /// partition.
    pub(crate) fn take_requested_logs(&self, count: usize) -> Vec<ReplicaKey> {
        let mut requested = self.requested_logs.lock();
        std::iter::from_fn(|| requested.pop_first()).take(count).collect()
    }

    pub fn is_cordoned(&self, configs: &BrokerConfig) -> bool {
        configs.cordoned_log_dirs.iter().any(|name| name == "*" || is_named(self.name.as_ref(), name))
    }

    /// Awaits `work` on this disk for a task that also serves other directories. Returns `None` once the disk
    /// hangs, and doesn't poll `work` at all if the disk hangs already.
    pub(crate) async fn unless_hung<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        if !self.isolation().is_enabled() {
            return Some(work.await);
        }

        while !self.isolation().is_hung() {
            if let Ok(done) = tokio::time::timeout(HANG_CHECK_INTERVAL, &mut work).await {
                return Some(done);
            }
        }
        None
    }

    /// Whether an append may proceed without waiting for the disk.
    #[inline]
    pub(crate) fn has_capacity(&self) -> bool {
        self.backpressure.has_capacity() && !self.isolation().is_crowded()
    }

    /// Whether a [small append](Log::is_small_append) may proceed without waiting for the disk. Unlike
    /// `has_capacity`, this applies only the journal's (write-ahead log's) backpressure.
    pub(crate) fn has_journal_capacity(&self) -> bool {
        self.backpressure.has_journal_capacity() && !self.isolation().is_crowded()
    }

    /// Delays a Produce request of `bytes` while the disk lags. Returns `false` if the request's batches for
    /// this directory must be rejected, so that a faulty disk doesn't tie up the connection and the request
    /// memory that other directories need.
    pub(crate) async fn admit(&self, bytes: usize) -> bool {
        // Admit one request at a time, so that each request sees the backlog that the previous request has
        // added.
        let mut waiting = pin!(async {
            let _turn = self.queue.lock().await;
            self.backpressure.wait().await;
            while self.isolation().is_crowded() {
                tokio::time::sleep(CROWDED_PAUSE).await;
            }
        });
        if !self.isolation().is_enabled() {
            waiting.await;
            return true;
        }

        self.queued_bytes.fetch_add(bytes, Ordering::Relaxed);
        let _queued = QueuedBytesGuard { total: &self.queued_bytes, bytes };
        loop {
            // Reject the request if the disk hangs, or is unhealthy and its waiting requests take over half
            // of the memory budget. A healthy disk that is merely saturated drains its queue, so its
            // producers are only delayed, never rejected.
            let takes_too_much = self.state() != DiskState::Healthy
                && self.queued_bytes.load(Ordering::Relaxed) > Budget::of_process().limit() / 2;
            if self.isolation().is_hung() || takes_too_much {
                return false;
            }
            if tokio::time::timeout(HANG_CHECK_INTERVAL, &mut waiting).await.is_ok() {
                return true;
            }
        }
    }
}

/// Subtracts a delayed request's bytes from its directory's `queued_bytes` on drop.
struct QueuedBytesGuard<'a> {
    total: &'a AtomicUsize,
    bytes: usize,
}

impl Drop for QueuedBytesGuard<'_> {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl LogDirs {
    pub fn new(open: Vec<Arc<LogDir>>, offline: Vec<OfflineDirectory>, is_shared: bool) -> Self {
        assert!(!open.is_empty(), "a broker has a log directory");
        let directory = |(index, logs): (usize, Arc<LogDir>)| OnlineDirectory {
            index,
            name: name_of(logs.path()),
            health: watch::Sender::default(),
            corrupt_logs: AtomicUsize::new(0),
            space: Mutex::default(),
            backpressure: logs.backpressure(),
            queue: tokio::sync::Mutex::default(),
            queued_bytes: AtomicUsize::new(0),
            requested_logs: Mutex::default(),
            logs,
        };

        let dirs = Self {
            open: open.into_iter().enumerate().map(directory).map(Arc::new).collect(),
            offline,
            is_shared,
        };
        if dirs.are_several() {
            for dir in &dirs.open {
                dir.isolation().enable();
                dir.measure_space();
            }
        }
        dirs
    }

    /// Whether more than one log directory is open.
    #[inline]
    pub const fn are_several(&self) -> bool {
        self.open.len() > 1
    }

    pub fn of(&self, log: &Log) -> &Arc<OnlineDirectory> {
        self.open.iter().find(|dir| dir.owns(log)).expect("each log is in an open directory")
    }

    /// The absolute paths of all configured log directories, open and offline.
    pub fn names(&self) -> Vec<String> {
        let offline = self.offline.iter().map(|dir| name_of(&dir.path));
        self.open.iter().map(|dir| dir.name.clone()).chain(offline).collect()
    }

    /// The entries of `cordoned.log.dirs` that match no listed directory.
    pub(crate) fn unknown_among(&self, cordoned: &[String]) -> Vec<String> {
        let names = self.names();
        let is_known = |entry: &str| entry == "*" || names.iter().any(|name| is_named(name.as_ref(), entry));
        cordoned.iter().filter(|entry| !is_known(entry)).cloned().collect()
    }

    /// Logs the entries of `cordoned.log.dirs` that match no directory. They are not an error, because a
    /// cluster-wide value may name another broker's directory.
    pub(crate) fn warn_of_unknown(&self, cordoned: &[String]) {
        for entry in self.unknown_among(cordoned) {
            let log_dirs = self.names().join(",");
            tracing::warn!(%entry, %log_dirs, "an entry of cordoned.log.dirs matches no log directory");
        }
    }

    pub fn deferred_count(&self) -> usize {
        self.open.iter().map(|dir| dir.deferred_count()).sum()
    }

    /// The most bytes of requests that a connection may have in flight: enough to keep each disk busy.
    #[inline]
    pub(crate) fn connection_bytes_max(&self) -> usize {
        self.open.iter().map(|dir| dir.backpressure.connection_bytes_max()).sum()
    }

    /// Divides a limit of open segment files among the directories.
    pub(crate) fn limit_open_files(&self, limit: usize) {
        // With several directories, skip those that are unhealthy. Lowering the limit closes files, which may
        // block on a faulty disk and delay the other directories.
        for dir in self.open.iter().filter(|dir| !self.are_several() || dir.state() == DiskState::Healthy) {
            dir.limit_open_files(limit / self.open.len());
        }
    }
}

impl From<Arc<LogDir>> for LogDirs {
    fn from(only: Arc<LogDir>) -> Self {
        Self::new(vec![only], Vec::new(), false)
    }
}

pub(crate) fn name_of(path: &Path) -> String {
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    absolute.components().collect::<PathBuf>().display().to_string()
}

/// Whether `name`, as a user gives it, refers to the log directory at `path`. The name of a data directory,
/// as in Kafka's `log.dirs`, refers to its subdirectory `broker/`.
pub(crate) fn is_named(path: &Path, name: &str) -> bool {
    path == Path::new(name) || path == Path::new(name).join("broker")
}

/// Ranks disk states from healthy (0) to the worst fault.
pub(crate) const fn severity(state: DiskState) -> u8 {
    match state {
        DiskState::Healthy => 0,
        DiskState::Slow => 1,
        DiskState::Full => 2,
        DiskState::Hung => 3,
        _ => 4,
    }
}
