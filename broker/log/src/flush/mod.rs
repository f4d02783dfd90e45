//! Makes appends durable for all logs of a log directory: the journal's entries and group commit, and the
//! segment syncs that bypass the journal (write-path.md).
//!
//! | file | job |
//! |---|---|
//! | `producer_growth` | wakes the task that limits producer states |
//! | `journal_entry`, `group_commit` | journal entries, and their commit for all logs |
//! | `journal_reservation` | the lock order, and how a change gets room in the journal |
//! | `journal_erasure` | removes deleted records from the journal |
//! | `backlog_credit` | whether a log has enough unflushed bytes to be worth its own segment sync |
//! | `sync_pool`, `round_pacing` | the threads that sync appends which bypass the journal; when the next group of syncs may begin |
//! | `maintenance_signal` | wakes the maintenance thread of an idle log directory |

pub(super) mod backlog_credit;
pub(super) mod group_commit;
pub(super) mod journal_entry;
mod journal_erasure;
pub(super) mod journal_reservation;
mod maintenance_signal;
pub(super) mod producer_growth;
mod round_pacing;
mod sync_pool;

use loggos_storage::contention::Device;

use crate::LogError;

/// The operations that `GroupCommitter` and `SyncPool` need from a log. Both keep queues of logs, and call
/// these methods on background threads.
pub(crate) trait FlushTarget: Send + Sync {
    /// The device that holds the log's segments.
    fn device(&self) -> Device;

    /// Starts a flush if `flush.ms` has made one due. Returns whether records still wait for such a flush.
    fn tick(&self) -> bool;

    /// Writes back the dirty pages of the log's segments. Waits for the disk.
    fn write_back(&self);

    /// Starts writing the active segment's dirty pages, without waiting for the disk.
    fn start_writeback(&self);

    /// Writes the log's waiting batches to the disk ahead of a sync. Makes nothing durable.
    fn write_out_held_ahead(&self);

    /// The first step of a flush that bypasses the journal: syncs the segments that hold the log's unflushed
    /// batches. `finish_sync` is the second step.
    fn sync_held(&self) -> Result<(), LogError>;

    /// The second step of a flush that bypasses the journal, given the result of `sync_held`: journals the
    /// positions of the synced batches, which acknowledges them, or handles the sync's error.
    fn finish_sync(&self, synced: Result<(), LogError>);
}
