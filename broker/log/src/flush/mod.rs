//! Makes appends durable for all logs of a log directory: the journal's entries and group commit, and the
//! segment syncs that bypass the journal (write-path.md).

pub(super) mod backlog_credit;
pub(super) mod group_commit;
pub(super) mod journal_entry;
mod journal_erasure;
pub(super) mod journal_reservation;
mod maintenance_signal;
mod round_pacing;
mod sync_pool;
