//! A log directory's files, below the level of segments: their names, the cache of open files, syncs and
//! deletion, and the measurement and isolation of the disk.

mod bottleneck;
pub(super) mod bulkhead;
pub(super) mod deletion_reason;
pub(super) mod file_names;
pub(super) mod file_system_sync;
pub(super) mod open_files;
pub(super) mod parallel;
pub(super) mod removal;
pub(super) mod replay_fence;
pub(super) mod stray_tracker;
pub(super) mod throughput;
