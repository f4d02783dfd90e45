//! Removes the renamed directories of deleted replicas on a separate thread, because a removal can take
//! minutes. The next start removes the directories that are left when the broker stops.

use std::path::PathBuf;
use std::sync::Arc;

use loggos_storage::disk::Disk;
use loggos_sync::{Mutex, thread};

use crate::files::removal::{self, DeletionReason};
use crate::flush::journal_entry::ReplicaIncarnation;

/// Removes the directories of deleted replicas in the background.
pub(super) struct DirectoryRemover {
    disk: Arc<dyn Disk>,
    /// The directories that wait for removal. `None` while no thread runs.
    queue: Mutex<Option<Vec<PathBuf>>>,
    /// Directories whose removal failed, and is retried after each checkpoint.
    pub(super) failed: Mutex<Vec<PathBuf>>,
    /// The directories of deleted replicas that are still at the replica's path, because renaming them
    /// failed.
    pub(super) unrenamed: Mutex<Vec<(PathBuf, ReplicaIncarnation)>>,
}

impl DirectoryRemover {
    pub(super) fn new(disk: Arc<dyn Disk>) -> Arc<Self> {
        Arc::new(Self {
            disk,
            queue: Mutex::default(),
            failed: Mutex::default(),
            unrenamed: Mutex::default(),
        })
    }

    /// Queues `paths` for removal. Waits for the disk only if `is_inline` is set, or no thread can be
    /// started.
    ///
    /// The removal is safe because the journal already has these deletions. The paths end in `.deleted`,
    /// which no replica's path does, so a new topic of the same name is never affected.
    pub(super) fn remove(self: &Arc<Self>, paths: Vec<PathBuf>, is_inline: bool) {
        match &mut *self.queue.lock() {
            Some(queue) => {
                queue.extend(paths);
                return;
            }
            idle => *idle = Some(paths),
        }

        let thread = thread::Builder::new().name("log-deletion".to_owned());
        let remover = Arc::clone(self);
        if is_inline || thread.spawn(move || remover.run()).is_err() {
            self.run();
        }
    }

    fn run(&self) {
        while let Some(path) = self.next() {
            if removal::remove_replica(self.disk.as_ref(), &path, DeletionReason::Decided).is_err() {
                self.failed.lock().push(path);
            }
        }
    }

    fn next(&self) -> Option<PathBuf> {
        let mut queue = self.queue.lock();
        let path = queue.as_mut()?.pop();
        if path.is_none() {
            // This thread is about to end, so the next removal must start a new thread.
            *queue = None;
        }
        path
    }
}
