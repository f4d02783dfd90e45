//! Removes the renamed directories of deleted replicas on a thread of its own, because that can take minutes.
//! The next start removes those that a stop leaves.

use std::path::PathBuf;
use std::sync::Arc;

use loggos_storage::disk::Disk;
use loggos_sync::{Mutex, thread};

use crate::entry::Replica;
use crate::removal::{self, Evidence};

pub(super) struct Remover {
    disk: Arc<dyn Disk>,
    /// `None` while no thread runs.
    queue: Mutex<Option<Vec<PathBuf>>>,
    /// Directories whose removal failed, and is retried after each checkpoint.
    pub(super) failed: Mutex<Vec<PathBuf>>,
    /// Those that still have their replica's path, because their renaming failed.
    pub(super) unrenamed: Mutex<Vec<(PathBuf, Replica)>>,
}

impl Remover {
    pub(super) fn new(disk: Arc<dyn Disk>) -> Arc<Self> {
        Arc::new(Self {
            disk,
            queue: Mutex::default(),
            failed: Mutex::default(),
            unrenamed: Mutex::default(),
        })
    }

    /// Waits for the disk only if it `is_inline`, or no thread can be started.
    ///
    /// The journal has these deletions already. The paths end in `.deleted`, which no replica's does, so a
    /// new topic of the same name is out of reach.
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
            if removal::remove_replica(self.disk.as_ref(), &path, Evidence::Decided).is_err() {
                self.failed.lock().push(path);
            }
        }
    }

    fn next(&self) -> Option<PathBuf> {
        let mut queue = self.queue.lock();
        let path = queue.as_mut()?.pop();
        if path.is_none() {
            // The thread ends, so the next removal starts another.
            *queue = None;
        }
        path
    }
}
