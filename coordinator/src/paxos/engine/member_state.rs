//! The leader's view of each member, from which all health checks derive.

use std::time::Duration;

use super::{PaxosEngine, Phase};
use crate::paxos::membership::EnsembleMember;
use crate::paxos::monotonic_time::MonotonicTime;

/// Whether a member responds to the leader and keeps up with the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberSyncState {
    /// For how long the member has not responded to this leader or its predecessors.
    pub silent_for: Duration,
    /// The time since the member was last known to have caught up.
    pub behind_for: Duration,
    /// The number of chosen slots that the member lacks; `None` if it is a witness without a log, or has not
    /// responded to this leader.
    pub lag: Option<u64>,
    /// Whether the member has responded and been caught up within an election timeout. A lag in slots can't
    /// show this, because a slot may hold a byte or a megabyte.
    pub in_sync: bool,
}

impl PaxosEngine {
    /// The state of `member`; `None` unless this server leads.
    pub fn member_state(&self, member: &EnsembleMember, now: MonotonicTime) -> Option<MemberSyncState> {
        let Phase::Leader(leading) = &self.state else { return None };
        if member.id == self.identity.server {
            return Some(MemberSyncState {
                silent_for: Duration::ZERO,
                behind_for: Duration::ZERO,
                lag: Some(0),
                in_sync: true,
            });
        }

        let Some(progress) = leading.members.get(&member.id) else {
            let silent_for = self.silences.of(member.id);
            return Some(MemberSyncState { silent_for, behind_for: silent_for, lag: None, in_sync: false });
        };

        let holds_state = member.role.holds_state();
        let caught_up_at = if holds_state { progress.caught_up_at } else { Some(progress.heard) };
        let behind_for = now.since(caught_up_at.unwrap_or(progress.first_heard));
        Some(MemberSyncState {
            silent_for: now.since(progress.heard),
            behind_for,
            lag: holds_state.then(|| self.learner.chosen_upto().since(progress.applied)),
            in_sync: caught_up_at.is_some() && behind_for < self.options.election_max,
        })
    }
}
