//! A log directory's files, below the level of segments: their names, the cache of open files, syncs and
//! deletion, and the measurement and isolation of the disk.
//!
//! | file | job |
//! |---|---|
//! | `file_names` | the names of the files in a log directory |
//! | `open_files`, `file_system_sync` | the segments' files, of which a bounded number is open; one sync for all files |
//! | `removal`, `deletion_reason` | the only code that deletes files, and the checked reasons that it requires |
//! | `stray_tracker` | strays: records that are not served, but are kept for lack of such a reason |
//! | `replay_fence` | the journal position before which nothing is replayed |
//! | `throughput`, `bottleneck` | what the disk sustains, and whether it lacks bandwidth or operations |
//! | `bulkhead` | keeps a hung disk from blocking the threads of other log directories |
//! | `parallel` | runs file operations on several threads |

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
