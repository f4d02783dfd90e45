//! The values that both halves return.

use std::ffi::CStr;

/// A file system that doesn't keep what is flushed to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Volatile {
    Tmpfs,
    Ramfs,
    /// A container's own file system.
    Overlay,
}

/// What a process may use. `None` stands for no limit, or an unknown one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The most to which it can raise its limit of open files.
    pub descriptors: Option<u64>,
    /// The lowest limit of its control group and that group's ancestors, in bytes.
    pub memory_bytes: Option<u64>,
}

/// The texts of Linux's `/proc` files of these names. A file that a container hides is empty.
#[derive(Clone, Debug)]
pub struct Statistics {
    pub stat: String,
    pub loadavg: String,
    pub meminfo: String,
    pub net_dev: String,
    pub diskstats: String,
}

/// A directory that is being watched. Two paths of one directory get the same value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Watch(pub(crate) i32);

/// A notification about watched directories.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event<'a> {
    /// Notifications were lost, so anything may have changed.
    Overflow,
    /// The directory itself was deleted, or its permissions changed.
    Directory(Watch),
    /// The entry of this name changed.
    Entry(Watch, &'a CStr, Change),
}

/// What happened to a directory's entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    Added,
    Removed,
    Modified,
}
