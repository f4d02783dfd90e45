//! Syncs of the log directory's whole file system, each of which replaces the syncs of thousands of files
//! (write-path.md). The syncs are numbered, so that one sync serves all callers that wait for it.
//!
//! The kernel reports a failed write only once, and doesn't say which file was affected. So after a failure
//! no sync of the file system is trusted again, and files are synced one by one.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use loggos_storage::disk::FileSystem;
use loggos_sync::Mutex;

pub(crate) struct FileSystemSync {
    file_system: Box<dyn FileSystem>,
    begun: AtomicU64,
    completed: AtomicU64,
    has_failed: AtomicBool,
    running: Mutex<()>,
}

impl FileSystemSync {
    pub(crate) fn new(file_system: Box<dyn FileSystem>) -> Self {
        Self {
            file_system,
            begun: AtomicU64::new(0),
            completed: AtomicU64::new(0),
            has_failed: AtomicBool::new(false),
            running: Mutex::new(()),
        }
    }

    /// Whether a sync of this file system can make the file or directory at `path` durable: `path` is on this
    /// file system, and no such sync has failed.
    pub(crate) fn covers(&self, path: &Path) -> bool {
        !self.has_failed() && self.file_system.contains(path)
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::SeqCst)
    }

    pub(crate) fn is_running(&self) -> bool {
        self.running.is_locked()
    }

    /// The number of the first sync that covers everything written so far.
    ///
    /// A sync that is already running may have missed the latest writes, and so doesn't count.
    pub(crate) fn next(&self) -> u64 {
        self.begun.load(Ordering::SeqCst) + 1
    }

    /// Runs the sync with this number, unless that sync is already complete. Returns false if the writes
    /// before the sync may be lost.
    ///
    /// `number` comes from `next`, so any sync that begins in this call has at least that number. Number 0 is
    /// always complete.
    pub(crate) fn complete(&self, number: u64) -> bool {
        let is_complete = || self.completed.load(Ordering::SeqCst) >= number;
        if is_complete() {
            return true;
        }

        let _running = self.running.lock();
        if !is_complete() && !self.has_failed() {
            let begun = self.begun.fetch_add(1, Ordering::SeqCst) + 1;
            match self.file_system.sync() {
                Ok(()) => self.completed.store(begun, Ordering::SeqCst),
                Err(error) => {
                    tracing::error!(%error, "a write to the log directory's file system failed; rewriting recent records and syncing each file by itself; check the disk");
                    self.has_failed.store(true, Ordering::SeqCst);
                }
            }
        }
        is_complete()
    }
}
