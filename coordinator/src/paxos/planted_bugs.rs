//! Deliberately planted bugs, which test the tests. A simulator or model checker that misses such a bug
//! proves nothing, so `tests/sim/mutants.rs` and `tests/model_checking.rs` enable each bug and require that
//! it is caught.
//!
//! In a release build without the feature `mutants`, [`PlantedBugs`] has no state and every check is false at
//! compile time.

/// A deliberate bug in Paxos, which the simulator or the model checker must catch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum PlantedBug {
    /// A promise is sent before it is on disk.
    PromiseNotDurable,
    /// A vote is sent before it is on disk.
    VoteNotDurable,
    /// A promise made by accepting is written in the vote's record only, not in the ledger's file `promise`.
    PromiseInRecordOnly,
    /// The commit index is applied to values that were accepted at an older ballot.
    CommitIndexIgnoresBallot,
    /// A new leader re-proposes the value of the lowest ballot that the promises report, instead of the
    /// highest.
    RecoveryPicksLowest,
    /// An acceptor that may have lost votes reports that it accepted nothing.
    CorruptionCountsAsEmpty,
    /// A server that has lost its disk votes again under its old id once it has seen one more slot chosen.
    RejoinAfterOneInstance,
    /// A leader proposes under a new membership without its majority's promises.
    NoPhaseOneAtNewVoters,
    /// The lease is counted from the receipt of the acknowledgement.
    LeaseFromReceipt,
    /// A restarted acceptor ignores that it may have granted a lease.
    NoWaitAfterRestart,
    /// The lease is still used after a transfer has begun.
    LeaseKeptDuringTransfer,
    /// An acceptor accepts proposals below its promise.
    AcceptBelowPromise,
    /// The next id is one above the highest member's, so that a removed server's id is assigned again.
    ServerIdReused,
    /// A follower adds its own vote to the leader's before it is on disk.
    OwnVoteCountsEarly,
    /// A follower's vote and the leader's choose a value, however many voters there are.
    AnyPairChooses,
    /// The read index is the leader's commit index, although a follower that was sent the leader's own votes
    /// may have committed further slots.
    ReadIndexOmitsSharedVotes,
    /// The leader confirms a read without a round of heartbeats on any member's `ReadIndex` request, even if
    /// that member and the leader are no majority.
    AnyMemberConfirmsRead,
}

impl PlantedBug {
    pub const ALL: [Self; 17] = [
        Self::PromiseNotDurable,
        Self::VoteNotDurable,
        Self::PromiseInRecordOnly,
        Self::CommitIndexIgnoresBallot,
        Self::RecoveryPicksLowest,
        Self::CorruptionCountsAsEmpty,
        Self::RejoinAfterOneInstance,
        Self::NoPhaseOneAtNewVoters,
        Self::LeaseFromReceipt,
        Self::NoWaitAfterRestart,
        Self::LeaseKeptDuringTransfer,
        Self::AcceptBelowPromise,
        Self::ServerIdReused,
        Self::OwnVoteCountsEarly,
        Self::AnyPairChooses,
        Self::ReadIndexOmitsSharedVotes,
        Self::AnyMemberConfirmsRead,
    ];
}

/// The planted bug that is enabled in one engine, if any.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct PlantedBugs {
    #[cfg(any(debug_assertions, feature = "mutants"))]
    planted: Option<PlantedBug>,
}

impl PlantedBugs {
    /// No bug.
    pub const NONE: Self = Self {
        #[cfg(any(debug_assertions, feature = "mutants"))]
        planted: None,
    };

    /// Enables one bug.
    #[cfg(any(debug_assertions, feature = "mutants"))]
    pub const fn only(mutation: PlantedBug) -> Self {
        Self { planted: Some(mutation) }
    }

    #[cfg(any(debug_assertions, feature = "mutants"))]
    pub fn has(self, mutation: PlantedBug) -> bool {
        self.planted == Some(mutation)
    }

    #[cfg(not(any(debug_assertions, feature = "mutants")))]
    pub const fn has(self, _mutation: PlantedBug) -> bool {
        false
    }
}
