//! Makes appends durable for all logs of a log directory: the journal's entries and group commit, and the
//! segment syncs that bypass the journal (write-path.md).
//!
//! | file | job |
//! |---|---|
//! | `producer_growth` | wakes the task that limits producer states |
//! | `journal_entry`, `group_commit` | journal entries, and their commit for all logs |
//! | `journal_reservation` | the lock order, and how a change gets room in the journal |
//! | `journal_erasure` | removes deleted records from the journal |
//! | `backlog_credit` | whether a log counts as backlogged |
//! | `sync_pool`, `round_pacing` | the threads that sync appends which bypass the journal; when their next round may begin |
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

/// A log as the group committer and the sync pool see it. Both queue logs, and call back on their own
/// threads.
pub(crate) trait FlushTarget: Send + Sync {
    /// The device that holds the log's segments.
    fn device(&self) -> Device;

    /// Starts a timed flush if one is due. Returns whether records still wait for a timed flush.
    fn tick(&self) -> bool;

    /// Writes back the dirty pages of the log's segments. Waits for the disk.
    fn write_back(&self);

    /// Starts writing the active segment's dirty pages, without waiting for the disk.
    fn start_writeback(&self);

    /// Writes the log's waiting batches to the disk ahead of a sync. Makes nothing durable.
    fn write_out_held_ahead(&self);

    /// The first half of a bypass: makes the waiting batches durable in their segments.
    fn sync_held(&self) -> Result<(), LogError>;

    /// The second half of a bypass: acknowledges the synced batches, or handles the sync's error.
    fn finish_sync(&self, synced: Result<(), LogError>);
}
