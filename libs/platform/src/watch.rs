//! Notifications of changes in directories: inotify. Without it, [`open`] fails and the caller polls.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

pub use crate::types::{Change, Event, Watch};

in_both_halves! { watch:
    /// A new queue of notifications. `Unsupported` where the platform has none.
    pub fn open() -> io::Result<OwnedFd>;

    /// Watches a directory. `StorageFull` at the system's limit of watches.
    pub fn add(queue: &OwnedFd, dir: &Path) -> io::Result<Watch>;

    /// Ends a watch, unless it has ended with its directory.
    pub fn remove(queue: &OwnedFd, watch: Watch);

    /// Takes the queued notifications, or a bounded number of them, without waiting.
    pub fn read(queue: &OwnedFd, on_event: &mut dyn FnMut(Event<'_>));

    /// Whether the directory's file system notifies of every write, which a network file system doesn't.
    pub fn sees_every_write(dir: &Path) -> bool;
}
