//! Deliberate bugs. Each must break its invariant with its seed, or the simulation proves nothing.

use loggos_config::planted::{self, Bug};
use loggos_seeds::assert_bugs_are_caught;

use crate::invariant::Invariant;
use crate::plan::Plan;
use crate::world::World;
use crate::{FIRST_TIERED, WRONG_CLOCK_SEEDS};

/// So many seeds of its scenario are searched when a bug's seed no longer catches it.
const SEARCHED_SEEDS: usize = 400;

const BUGS: &[(Bug, Invariant, u64)] = &[
    (Bug::ExposesUnflushedRecords, Invariant::CandidatesHaveAllAcknowledged, 4),
    (Bug::IgnoresDivergence, Invariant::RecordsNeverChange, 148),
    (Bug::KeepsEpochAfterRestart, Invariant::OneLeaderPerEpoch, 8),
    (Bug::ElectsUncleanly, Invariant::CandidatesHaveAllAcknowledged, 0),
    (Bug::TrustsAnyDirectory, Invariant::CandidatesHaveAllAcknowledged, 0),
    (Bug::TrustsCopies, Invariant::CandidatesHaveAllAcknowledged, 4),
    (Bug::ElectsOnAnyDirectory, Invariant::CandidatesHaveAllAcknowledged, 0),
    (Bug::LeaseNeverEnds, Invariant::NoAcknowledgementAfterExpiry, 280),
    (Bug::IgnoresMinInSync, Invariant::AcknowledgedByMinInSync, 12),
    (Bug::ForgetsEligibleReplicas, Invariant::WritesContinue, 125),
    (Bug::IgnoresFollowersWithoutLease, Invariant::WritesContinue, 17),
    (Bug::StaysWithSickDisk, Invariant::WritesContinue, 26),
    (Bug::TrustsCorruptLogs, Invariant::ClusterHeals, 171),
    (Bug::ContinuesAcrossRemovals, Invariant::OnlyCommittedIsVisible, 112),
    (Bug::CountsSentRecords, Invariant::CandidatesHaveAllAcknowledged, 0),
    (Bug::ReportsUnflushedRecords, Invariant::AcknowledgedByMinInSync, 36),
    (Bug::TrustsOwnClock, Invariant::OnlyDueRecordsExpire, 1_000_000_001),
];

const TIER_BUGS: &[(Bug, Invariant, u64)] = &[
    (Bug::EvictsBeforeCommit, Invariant::OnlyTieredIsEvicted, 10_000_000_020),
    (Bug::TrustsShortLog, Invariant::LogStartFollowsDeletions, 10_000_000_060),
    (Bug::CommitsUnfenced, Invariant::OnlyLeaderMovesHead, 10_000_000_098),
    (Bug::CommitsFailedUploads, Invariant::ReachableObjectsExist, 10_000_000_021),
    (Bug::ForgetsEvictedProducers, Invariant::RetriesAreRecognised, 10_000_000_090),
    (Bug::ServesColdAborted, Invariant::OnlyCommittedIsVisible, 10_000_000_039),
    (Bug::ExpiresEarly, Invariant::OnlyDueRecordsExpire, 10_000_000_069),
    (Bug::DeletesOnlyLocally, Invariant::LogStartFollowsDeletions, 10_000_000_007),
    (Bug::UploadsWithoutTimeout, Invariant::ClusterHeals, 10_000_000_015),
    (Bug::CollectsRunningUploads, Invariant::ReachableObjectsExist, 10_000_000_003),
    (Bug::CollectsKeptSnapshots, Invariant::ReachableObjectsExist, 10_000_000_003),
    (Bug::LeavesOrphans, Invariant::OrphansAreCollected, 10_000_000_002),
    (Bug::ReadsTransactionsAfterTails, Invariant::RestoreIsExact, 10_000_000_003),
    (Bug::RestoresWholeTails, Invariant::RestoreIsExact, 10_000_000_003),
    (Bug::CollectsForks, Invariant::ReachableObjectsExist, 10_000_000_007),
    (Bug::RestoresWithoutClaim, Invariant::ReachableObjectsExist, 10_000_000_050),
    (Bug::TrustsOwnClock, Invariant::OnlyDueRecordsExpire, 20_000_000_018),
];

fn same_scenario(pinned: u64) -> impl Iterator<Item = u64> {
    let firsts = WRONG_CLOCK_SEEDS.map(|seeds| seeds.start).into_iter().chain([FIRST_TIERED]);
    let first = firsts.filter(|first| *first <= pinned).max().unwrap_or(0);
    (first..).filter(move |seed| Plan::of(*seed).scenario == Plan::of(pinned).scenario).take(SEARCHED_SEEDS)
}

fn breaks(bug: Bug, invariant: Invariant, seed: u64) -> bool {
    let mut world = World::new(seed);
    world.has_direct_reads = false;
    invariant.is_broken_by(|| planted::with(Some(bug), || world.run()))
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "planted bugs need debug assertions")]
fn every_deliberate_bug_is_found() {
    assert_bugs_are_caught(BUGS, same_scenario, breaks);
}

mod system_tests {
    use super::*;

    #[test]
    #[cfg_attr(not(debug_assertions), ignore = "planted bugs need debug assertions")]
    fn every_deliberate_bug_of_tiering_is_found() {
        assert_bugs_are_caught(TIER_BUGS, same_scenario, breaks);
    }
}
