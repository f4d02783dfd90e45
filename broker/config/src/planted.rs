//! Deliberate bugs in the code that ships. A simulation that misses one proves little, so
//! `tests/server-sim/` or `broker/tests/cluster_sim/` must find each. A build without debug assertions has
//! none of them.
//!
//! `LOGGOS_PLANTED_BUG` plants one in a process, and [`with`] in a thread.

use std::cell::Cell;
use std::sync::LazyLock;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    // Requests.
    /// A batch above a consumer's limit is never served.
    WithholdsLargeBatches,
    /// A producer's batch overtakes one that was refused.
    IgnoresRefusedBatches,

    // Replication.
    ExposesUnflushedRecords,
    IgnoresMinInSync,
    IgnoresDivergence,
    /// A follower continues its log across a removed tombstone or marker.
    ContinuesAcrossRemovals,
    /// A leader counts records that it has only sent to a follower.
    CountsSentRecords,
    /// A follower reports its log end as its flushed end.
    ReportsUnflushedRecords,

    // Elections and leases.
    KeepsEpochAfterRestart,
    ElectsUncleanly,
    /// A broker passes for the one that has a partition's awaited directory.
    ElectsOnAnyDirectory,
    ForgetsEligibleReplicas,
    LeaseNeverEnds,
    /// A leader without a lease stops, although its followers still fetch.
    IgnoresFollowersWithoutLease,

    // Disks and clocks.
    /// A broker stays in the ISRs although its directory was replaced.
    TrustsAnyDirectory,
    /// A copy of a directory in use passes for the original.
    TrustsCopies,
    TrustsCorruptLogs,
    StaysWithSickDisk,
    TrustsOwnClock,

    // Tiered storage.
    EvictsBeforeCommit,
    /// A new leader serves a log that ends before the tier does.
    TrustsShortLog,
    /// A deposed leader can move a head.
    CommitsUnfenced,
    CommitsFailedUploads,
    UploadsWithoutTimeout,
    ForgetsEvictedProducers,
    ExpiresEarly,
    /// A read from the tier lists no aborted transactions.
    ServesColdAborted,
    /// DeleteRecords doesn't move the head.
    DeletesOnlyLocally,

    // Snapshots, restores and garbage collection.
    CollectsRunningUploads,
    CollectsKeptSnapshots,
    CollectsForks,
    LeavesOrphans,
    /// This is an order of requests, so its switch is in the cluster simulation's round.
    ReadsTransactionsAfterTails,
    /// A restore keeps transactions that were committed after its snapshot.
    RestoresWholeTails,
    RestoresWithoutClaim,

    // Queues.
    /// A broker's clean stop uses up delivery attempts.
    CountsOwnStop,
    /// A leader does nothing for a share group without members.
    NeverSweeps,
    /// Retention doesn't wait for share groups.
    IgnoresHolds,
    ConfirmsUnsentLetters,
    ForgetsPendingLetters,
    /// A group with order by key takes every record for one without a key.
    IgnoresKeys,
    /// A member of such a group gets records whose locks a new leader won't know.
    SendsUnstoredLocks,
    /// It gets whole batches, of which it may have acquired one record.
    SendsWholeBatches,
    /// An excerpt lacks an acquired record, and is sent all the same.
    SendsWrongExcerpts,
}

static IN_PROCESS: LazyLock<Option<String>> = LazyLock::new(|| std::env::var("LOGGOS_PLANTED_BUG").ok());

thread_local! {
    static IN_THREAD: Cell<Option<Bug>> = const { Cell::new(None) };
}

impl Bug {
    /// Whether this thread or this process has the bug.
    #[inline(always)]
    pub fn is_planted(self) -> bool {
        cfg!(debug_assertions) && self.is_selected()
    }

    fn is_selected(self) -> bool {
        IN_THREAD.get() == Some(self) || IN_PROCESS.as_ref().is_some_and(|name| *name == format!("{self:?}"))
    }
}

/// Runs `work` with `bug` as this thread's bug. The previous one returns afterwards, also after a panic.
pub fn with<T>(bug: Option<Bug>, work: impl FnOnce() -> T) -> T {
    struct Restore(Option<Bug>);

    impl Drop for Restore {
        fn drop(&mut self) {
            IN_THREAD.set(self.0);
        }
    }

    let _restore = Restore(IN_THREAD.replace(bug));
    work()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bug_lasts_only_for_its_work_and_needs_debug_assertions() {
        with(Some(Bug::TrustsCopies), || {
            assert!(!with(None, || Bug::TrustsCopies.is_planted()));
            assert!(!Bug::NeverSweeps.is_planted());
            assert_eq!(Bug::TrustsCopies.is_planted(), cfg!(debug_assertions));
        });
        assert!(!Bug::TrustsCopies.is_planted());
    }
}
