//! A group's recent rebalances and departed members, which show operators why the group is stuck. Kept in
//! memory only. Pure.

use std::collections::VecDeque;
use std::time::Instant;

use loggos_protocol::facts::{Awaited, ClientName, Departure, GroupFacts};
use loggos_protocol::ids::{MemberId, Timestamp};
use loggos_protocol::sentences::{REBALANCE_TIMEOUT_EXPIRED, SESSION_TIMEOUT_EXPIRED};

use super::delays::MissedStep;
use super::event::GroupEvent;
use super::machine::GroupStateMachine;

/// How many of a group's most recently departed members are remembered.
const DEPARTURES_MAX: usize = 5;
/// How many characters of a client's reason for leaving are kept, as in Kafka.
const REASON_MAX: usize = 255;

/// A group's rebalances and departed members since this broker loaded the group as its coordinator.
#[derive(Debug, Default)]
pub(crate) struct GroupActivity {
    rebalances: u64,
    rebalanced_at: Option<Timestamp>,
    consuming_since: Option<Timestamp>,
    departures: VecDeque<Departure>,
    waiting_since: Option<Instant>,
}

impl GroupActivity {
    /// Records a departure for each member that `event` is about to remove. Call this before `machine`
    /// handles the event. `now` and `at` are the same moment on the monotonic clock and the wall clock.
    pub(super) fn before(
        &mut self,
        machine: &GroupStateMachine,
        event: &GroupEvent,
        now: Instant,
        at: Timestamp,
    ) {
        match event {
            GroupEvent::Leave(identities, _) => {
                for identity in identities {
                    self.depart(machine, &MemberId::new(identity.member.as_str()), "", at);
                }
            }
            GroupEvent::ConsumerHeartbeat(beat, _) if beat.epoch < 0 => {
                self.depart(machine, &beat.member, "", at)
            }
            GroupEvent::StreamsHeartbeat(beat, _) if beat.request.member_epoch < 0 => {
                self.depart(machine, &beat.member, "", at);
            }
            GroupEvent::Tick => {
                for delay in machine.delays(now).iter().filter(|delay| delay.until <= now) {
                    let reason = match delay.omission {
                        MissedStep::Heartbeat => SESSION_TIMEOUT_EXPIRED,
                        _ => REBALANCE_TIMEOUT_EXPIRED,
                    };
                    self.depart(machine, delay.member, reason, at);
                }
            }
            _ => {}
        }
    }

    pub(super) fn depart(
        &mut self,
        machine: &GroupStateMachine,
        member: &MemberId,
        reason: &str,
        at: Timestamp,
    ) {
        let info = match machine {
            GroupStateMachine::Classic(state) => state.members.get(member).map(|one| &one.info),
            GroupStateMachine::Streams(state) => state.members.get(member).map(|one| &one.info),
            GroupStateMachine::Consumer(state) => state.members.get(member).map(|one| &one.profile.info),
            GroupStateMachine::Share(state) => state.members.get(member).map(|one| &one.profile.info),
        };
        let Some(info) = info else { return };

        if self.departures.len() == DEPARTURES_MAX {
            self.departures.pop_front();
        }
        self.departures.push_back(Departure {
            at,
            member: member.to_string(),
            client: ClientName::new(&info.client_id, &info.client_host),
            reason: reason.to_owned(),
        });
    }

    /// Sets the reason of the member's last recorded departure to the `reason` that the client sent
    /// (KIP-800).
    pub(super) fn explain(&mut self, member: &str, reason: &str) {
        if let Some(departure) = self.departures.iter_mut().rfind(|one| one.member == member) {
            departure.reason = reason.chars().filter(|c| !c.is_control()).take(REASON_MAX).collect();
        }
    }

    /// Counts a rebalance, which started a new generation at the time `at`.
    pub(super) fn rebalanced(&mut self, at: Timestamp) {
        self.rebalances += 1;
        self.rebalanced_at = Some(at);
        self.consuming_since.get_or_insert(at);
    }

    /// Notes that no member gets partitions, because the group is empty or paused.
    pub(super) const fn stop_consuming(&mut self) {
        self.consuming_since = None;
    }

    /// Records whether the group is waiting for a late member. If so, keeps the time at which the wait began.
    pub(super) fn set_waiting(&mut self, is_waiting: bool, now: Instant) {
        self.waiting_since = is_waiting.then(|| self.waiting_since.unwrap_or(now));
    }

    /// Reports the group's rebalances and departures to the console. `now` and `at` are the same moment on
    /// the monotonic clock and the wall clock.
    pub(super) fn facts(&self, machine: &GroupStateMachine, now: Instant, at: Timestamp) -> GroupFacts {
        let delay = machine.delays(now).into_iter().min_by_key(|delay| delay.until);
        let awaited = delay.zip(self.waiting_since).map(|(delay, since)| Awaited {
            member: delay.member.to_string(),
            client: ClientName::new(&delay.info.client_id, &delay.info.client_host),
            task: String::from(match delay.omission {
                MissedStep::Heartbeat | MissedStep::Join => "rejoin",
                MissedStep::Assignment => "send the assignments",
                MissedStep::Revocation => "give up its revoked partitions",
            }),
            since: Timestamp::new(at.raw() - now.duration_since(since).as_millis() as i64),
            until: Timestamp::new(at.raw() + delay.until.duration_since(now).as_millis() as i64),
        });

        GroupFacts {
            rebalances: self.rebalances,
            rebalanced_at: self.rebalanced_at,
            consuming_since: self.consuming_since,
            departures: self.departures.iter().cloned().collect(),
            awaited,
            ..GroupFacts::default()
        }
    }
}
