//! The members that a group waits for or is about to remove, and why. Pure.

use std::fmt;
use std::time::Instant;

use loggos_protocol::ids::MemberId;

use super::classic::member::ClassicMember;
use super::classic::state::{ClassicGroupState, ClassicPhase};
use super::consumer::member::{ConsumerMember, ConsumerMemberState};
use super::event::MemberInfo;
use super::machine::GroupStateMachine;
use super::member_table::ExpiringMember;

/// The step of the group protocol that a late member has missed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MissedStep {
    Heartbeat,
    Join,
    Assignment,
    Revocation,
}

impl fmt::Display for MissedStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Heartbeat => {
                "sent no heartbeat within its session timeout: its process has ended without closing the consumer, stands \
                 still, or can't reach this broker"
            }
            Self::Join => {
                "has not joined the rebalance: it has ended, or is busy between two polls; poll more often (max.poll.records), \
                 or bound the wait by max.poll.interval.ms and session.timeout.ms"
            }
            Self::Assignment => "leads the group and has not sent the assignments: see that client's log for its assignor",
            Self::Revocation => {
                "has not given up its revoked partitions: it has ended, or is busy between two polls; poll more often \
                 (max.poll.records), or bound the wait by max.poll.interval.ms"
            }
        })
    }
}

/// A member that delays a rebalance, or whose session has expired.
pub(super) struct LateMember<'a> {
    pub member: &'a MemberId,
    pub info: &'a MemberInfo,
    pub omission: MissedStep,
    /// When the group removes the member, unless the member responds first.
    pub until: Instant,
}

impl GroupStateMachine {
    /// The members that delay a rebalance, and those whose session has expired.
    pub(super) fn delays(&self, now: Instant) -> Vec<LateMember<'_>> {
        match self {
            Self::Classic(state) => {
                state.members().filter_map(|member| classic(state, member, now)).collect()
            }
            Self::Consumer(state) => state.members().filter_map(|member| consumer(member, now)).collect(),
            Self::Share(state) => {
                let expired = state.members.values().filter(|member| member.deadline <= now);
                let delays = expired.map(|member| LateMember {
                    member: &member.id,
                    info: &member.profile.info,
                    omission: MissedStep::Heartbeat,
                    until: member.deadline,
                });
                delays.collect()
            }
            Self::Streams(state) => {
                let late = state
                    .members
                    .iter()
                    .filter(|(_, one)| one.deadline <= now || one.revoke_deadline.is_some());
                late.map(|(member, one)| LateMember {
                    member,
                    info: &one.info,
                    omission: if one.deadline <= now {
                        MissedStep::Heartbeat
                    } else {
                        MissedStep::Revocation
                    },
                    until: one.first_deadline(),
                })
                .collect()
            }
        }
    }
}

fn classic<'a>(state: &ClassicGroupState, member: &'a ClassicMember, now: Instant) -> Option<LateMember<'a>> {
    let omission = match state.phase {
        _ if member.is_expired(now) => MissedStep::Heartbeat,
        ClassicPhase::PreparingRebalance if member.joining.is_none() => MissedStep::Join,
        ClassicPhase::CompletingRebalance if state.leader.as_ref() == Some(&member.id) => {
            MissedStep::Assignment
        }
        _ => return None,
    };
    let until = state.phase_deadline.map_or(member.deadline, |deadline| deadline.min(member.deadline));
    Some(LateMember { member: &member.id, info: &member.info, omission, until })
}

fn consumer(member: &ConsumerMember, now: Instant) -> Option<LateMember<'_>> {
    let omission = match member.progress {
        _ if member.deadline <= now => MissedStep::Heartbeat,
        ConsumerMemberState::Revoking => MissedStep::Revocation,
        _ if member.is_expired(now) => MissedStep::Join,
        _ => return None,
    };
    Some(LateMember {
        member: &member.id,
        info: &member.profile.info,
        omission,
        until: member.first_deadline(),
    })
}
