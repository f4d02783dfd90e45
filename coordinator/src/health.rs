//! The ensemble's health as its leader sees it, and whether a server may be stopped without losing the
//! quorum. Pure.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::paxos::quorum::majority;

/// The leader's report on the members' health. Other versions read the report, so a new field needs a
/// default.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnsembleHealth {
    pub members: Vec<MemberHealth>,
    /// Whether a change of the members is in progress.
    pub reconfiguring: bool,
}

/// A member as the leader sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberHealth {
    pub server: u16,
    pub votes: bool,
    /// Whether the member responds and has caught up.
    pub in_sync: bool,
    /// For how long the member has not responded to this leader or its predecessors.
    pub silent_ms: u64,
    /// The time since the member was last known to have caught up.
    pub behind_ms: u64,
    /// The number of committed log slots that the member lacks; `None` for a witness (a voter that keeps no
    /// log), or before the member has responded to this leader.
    pub lag_slots: Option<u64>,
}

impl fmt::Display for MemberHealth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let silent_seconds = self.silent_ms / 1000;
        match self.lag_slots {
            _ if self.in_sync => write!(f, "in sync"),
            Some(slots @ 1..) if silent_seconds == 0 => write!(f, "{slots} slots behind"),
            _ => write!(f, "silent for {silent_seconds} s"),
        }
    }
}

/// Why stopping a server may cost the ensemble its quorum.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QuorumRisk {
    #[error(
        "the quorum is unknown: this server has no leader, or the leader's version does not report on its members"
    )]
    Unknown,
    #[error("a change of the coordinator's members is in progress")]
    Reconfiguring,
    #[error(
        "the coordinator would lose its quorum: it needs {needed} of its voters in sync, and would have {left}"
    )]
    TooFewVoters {
        needed: usize,
        left: usize,
        /// The other voters that are silent or behind.
        out_of_sync: Vec<u16>,
    },
    /// The ensemble has too few voters to spare any. All other voters are in sync, so waiting doesn't help.
    #[error("the coordinator would lose its quorum: it needs every voter, having only {voters}")]
    NeedsEveryVoter { voters: usize },
}

impl EnsembleHealth {
    pub fn member(&self, server: u16) -> Option<&MemberHealth> {
        self.members.iter().find(|member| member.server == server)
    }

    /// Checks that a majority without `server` is in sync, and has responded within `heard_within`.
    pub fn check_stop(&self, server: u16, heard_within: Duration) -> Result<(), QuorumRisk> {
        if self.reconfiguring {
            return Err(QuorumRisk::Reconfiguring);
        }

        let voters = self.members.iter().filter(|member| member.votes);
        let needed = majority(voters.clone().count());
        let (left, out_of_sync): (Vec<_>, Vec<_>) = voters
            .filter(|voter| voter.server != server)
            .partition(|voter| voter.in_sync && Duration::from_millis(voter.silent_ms) < heard_within);
        if left.len() >= needed {
            return Ok(());
        }

        if out_of_sync.is_empty() {
            return Err(QuorumRisk::NeedsEveryVoter { voters: left.len() + 1 });
        }

        let out_of_sync = out_of_sync.iter().map(|voter| voter.server).collect();
        Err(QuorumRisk::TooFewVoters { needed, left: left.len(), out_of_sync })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_voter_of_one_or_two_is_needed_for_good_once_the_other_is_in_sync() {
        let check = |in_sync: &[bool]| {
            let members = in_sync.iter().zip(1..).map(|(&in_sync, server)| MemberHealth {
                server,
                votes: true,
                in_sync,
                silent_ms: 0,
                behind_ms: 0,
                lag_slots: None,
            });
            EnsembleHealth { members: members.collect(), reconfiguring: false }.check_stop(1, Duration::MAX)
        };

        assert_eq!(check(&[true]), Err(QuorumRisk::NeedsEveryVoter { voters: 1 }));
        assert_eq!(check(&[true, true]), Err(QuorumRisk::NeedsEveryVoter { voters: 2 }));
        assert!(matches!(check(&[true, false]), Err(QuorumRisk::TooFewVoters { .. })));
        assert!(matches!(check(&[true, true, false]), Err(QuorumRisk::TooFewVoters { .. })));
    }

    proptest! {
        #[test]
        fn stopping_every_server_that_may_stop_leaves_exactly_a_majority(
            drawn in prop::collection::vec((any::<bool>(), prop::bool::weighted(0.8), 0..120u64), 1..9),
        ) {
            let members = drawn.into_iter().zip(1..).map(|((votes, in_sync, silent_ms), server)| {
                MemberHealth { server, votes, in_sync, silent_ms, behind_ms: silent_ms, lag_slots: None }
            });
            let mut health = EnsembleHealth { members: members.collect(), reconfiguring: false };
            let working = |health: &EnsembleHealth| {
                health.members.iter().filter(|one| one.votes && one.in_sync && one.silent_ms < 100).count()
            };
            let before = working(&health);

            for at in 0..health.members.len() {
                if health.check_stop(health.members[at].server, Duration::from_millis(100)).is_ok() {
                    health.members[at].in_sync = false;
                }
            }

            let voters = health.members.iter().filter(|member| member.votes).count();
            prop_assert_eq!(working(&health), before.min(voters / 2 + 1));
        }
    }
}
