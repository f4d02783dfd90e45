//! Detects diverged state machines: members send their digests to the leader, which returns the majority's
//! digest (see `digests`). A server whose digest differs from the majority's stops.

use std::collections::BTreeSet;

use super::{PaxosEngine, Step, StepResult};
use crate::paxos::ballot::ServerId;
use crate::paxos::digests::StateDigest;
use crate::paxos::event::{PaxosAction, SafetyViolation};
use crate::paxos::membership::EnsembleRole;

impl PaxosEngine {
    /// Handles the digest (hash) of this server's own tree after a slot, which was computed in the
    /// background.
    pub(super) fn on_digest(&mut self, step: &mut Step<'_>, digest: StateDigest) -> StepResult {
        self.digests.note(digest);
        self.on_digest_of(step, self.identity.server, digest)
    }

    /// Records the digest (hash) of the tree that the member `from` has reported. A leader then compares the
    /// members' digests, and fails if its own differs from the majority's.
    pub(super) fn on_digest_of(
        &mut self,
        step: &mut Step<'_>,
        from: ServerId,
        digest: StateDigest,
    ) -> StepResult {
        self.digests.record(from, digest);
        if !self.is_leader() {
            return Ok(());
        }

        let full = self.full_voters();
        if let Some(slot) = self.digests.dispute(&full) {
            step.act(PaxosAction::StatesDiffer { slot });
        }
        self.on_verdict(self.digests.verdict(&full))
    }

    /// Compares the digest (hash) of this server's tree with `verdict`, the majority's digest for the same
    /// slot.
    ///
    /// # Errors
    /// [`SafetyViolation::StateDiffers`] if the digests differ.
    pub(super) fn on_verdict(&mut self, verdict: StateDigest) -> StepResult {
        if self.digests.contradicts(verdict) {
            return Err(SafetyViolation::StateDiffers { slot: verdict.slot });
        }
        Ok(())
    }

    /// The newest digest (hash) of the tree on which a majority of the voters with a tree agrees. Heartbeats
    /// carry it, so that each member can check its own digest.
    pub(super) fn verdict(&self) -> StateDigest {
        self.digests.verdict(&self.full_voters())
    }

    fn full_voters(&self) -> BTreeSet<ServerId> {
        let (_, latest) = self.configs.latest();
        latest
            .members
            .iter()
            .filter(|member| member.role == EnsembleRole::Voter)
            .map(|member| member.id)
            .collect()
    }
}
