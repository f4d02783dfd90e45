//! The leader's automatic membership changes, and the reasons why a member has no vote. The rules are in
//! `automatic_changes`.
//!
//! Timeouts decide only which change is proposed. The change then runs like an operator's change: one at a
//! time, only if a majority of the new voters is live, and chosen through the log. So a voter that is wrongly
//! considered dead loses its vote, but the ensemble loses nothing that was chosen.

use std::collections::BTreeMap;
use std::time::Duration;

use super::leader::PaxosLeaderState;
use super::{PaxosEngine, Phase, Step};
use crate::paxos::automatic_changes::{MembershipHealth, automatic_change, is_growth_harmful};
use crate::paxos::ballot::{Ballot, ServerId};
use crate::paxos::membership::{ChangeError, MembershipChange, VoteProvenance, apply_change};
use crate::paxos::monotonic_time::MonotonicTime;

/// Why the leader does not give a member a vote.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PromotionBlocker {
    #[error("it does not respond to the leader")]
    Silent,
    #[error("it is {slots} slots behind the leader")]
    Lagging { slots: u64 },
    #[error("{0}")]
    Rejected(ChangeError),
    #[error("it is a spare: no voter is to be replaced by it, and voters are added in pairs up to --grow-to")]
    Spare,
    #[error(
        "with the spares' votes, the loss of their zone would stop the coordinator; add a server in another \
         zone, or accept that with `loggos coordinator add`"
    )]
    ZoneWouldBeFatal,
    #[error("an operator has removed it; `loggos coordinator add` or `replace` gives it a vote")]
    Dismissed,
}

impl PaxosEngine {
    /// Starts the membership change that the leader makes by itself, if one is due: growing from 1 to 3 to 5
    /// voters, moving votes to spread them over zones, or replacing a voter that is long dead or whose
    /// address a new server has taken.
    pub(super) fn change_automatically(&mut self, step: &mut Step<'_>) {
        let Phase::Leader(leading) = &self.state else { return };
        let Some(health) = self.health_for_changes(leading, step.at()) else { return };
        if let Some(change) = automatic_change(self.configs.latest().1, &health) {
            // Ignore a rejection: the change is tried again at the next heartbeat, and `not_promoted` reports
            // the reason.
            let _ = self.begin_change(step.at(), None, &change);
        }
    }

    /// The members without a vote, each with the reason. Empty unless this server leads.
    pub fn not_promoted(&self, now: MonotonicTime) -> BTreeMap<ServerId, PromotionBlocker> {
        let Phase::Leader(leading) = &self.state else { return BTreeMap::new() };
        let responding = self.members_within(now, u64::MAX);
        let caught_up = self.members_within(now, self.options.window);

        let (_, latest) = self.configs.latest();
        let health = self.health_for_changes(leading, now);
        let due = health.as_ref().and_then(|health| automatic_change(latest, health));
        let is_withheld = health.as_ref().is_some_and(|health| is_growth_harmful(latest, health));
        let promotes =
            |change: &MembershipChange, id| apply_change(latest, change).is_ok_and(|next| next.is_voter(id));

        let reason = |id: ServerId| match &due {
            _ if !responding.contains(&id) => Some(PromotionBlocker::Silent),
            _ if !caught_up.contains(&id) => {
                leading.members.get(&id).map(|member| PromotionBlocker::Lagging { slots: member.lag })
            }
            Some(change) if promotes(change, id) => {
                self.check_change(now, change).err().map(PromotionBlocker::Rejected)
            }
            _ if is_withheld => Some(PromotionBlocker::ZoneWouldBeFatal),
            _ => Some(PromotionBlocker::Spare),
        };

        let spares = latest.members.iter().filter(|member| !member.role.votes());
        spares
            .filter_map(|member| match member.standing {
                VoteProvenance::Dismissed => Some((member.id, PromotionBlocker::Dismissed)),
                _ => Some((member.id, reason(member.id)?)),
            })
            .collect()
    }

    /// For how long each member has not responded.
    pub fn silences(&self) -> BTreeMap<ServerId, Duration> {
        let members = self.configs.latest().1.members.iter();
        members.map(|member| (member.id, self.silences.of(member.id))).collect()
    }

    /// Adopts the members' downtimes that the leader at `ballot` has counted. If this server leads next, it
    /// continues that count, so that elections don't keep postponing the replacement of a dead voter.
    pub(super) fn on_silences(&mut self, ballot: Ballot, silences: BTreeMap<ServerId, Duration>) {
        if ballot == self.view.ballot && !self.is_leader() {
            self.silences.adopt(silences);
        }
    }

    /// The members' health as input for automatic changes; `None` if no automatic change is possible.
    fn health_for_changes(&self, leading: &PaxosLeaderState, now: MonotonicTime) -> Option<MembershipHealth> {
        let (_, latest) = self.configs.latest();
        // If every member votes, there is nobody to promote, so the only possible change is a demotion. That
        // is made only to balance zones, so without zones nothing can change.
        let is_fixed = latest.members.iter().all(|member| member.role.votes() && member.zone.is_empty());
        if !self.options.auto_promote || is_fixed {
            return None;
        }

        // A former leader's count of downtime may be outdated, so every member first gets time to respond to
        // this leader.
        let has_listened = now.since(leading.since) >= self.options.election_max;
        let silent = |id: ServerId| if has_listened { self.silences.of(id) } else { Duration::ZERO };
        let replace_after = self.options.replace_after;
        let mut dead = latest.voters();
        dead.retain(|id| *id != self.identity.server && silent(*id) >= replace_after);

        // To replace a dead voter, wait for the non-voter in the best zone if it was heard recently, since it
        // may still catch up. After twice `replace_after` the wait ends: `catching_up` is then empty, and the
        // best non-voter that has caught up gets the vote.
        let is_urgent = dead.iter().any(|id| silent(*id) >= replace_after * 2);
        let everyone = latest.members.iter().map(|member| member.id);
        let catching_up = everyone.filter(|id| !is_urgent && silent(*id) < replace_after).collect();
        let caught_up = self.members_within(now, self.options.window);
        Some(MembershipHealth {
            leader: self.identity.server,
            caught_up,
            dead,
            catching_up,
            grows_to: self.options.grows_to,
        })
    }
}
