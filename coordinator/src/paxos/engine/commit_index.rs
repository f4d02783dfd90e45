//! Heartbeats, and the announcement of the commit index.
//!
//! A separate announcement per slot would double the messages of a lone write, so the index travels with the
//! next proposal or heartbeat. If no proposal follows, the index is sent at once to members whose clients are
//! waiting, and after `PaxosOptions::announce_after` to the other members.

use std::collections::BTreeMap;

use super::{PaxosEngine, Phase, Step};
use crate::paxos::ballot::{ServerId, Slot};
use crate::paxos::event::PaxosOptions;
use crate::paxos::message::{Heartbeat, PaxosMessage};
use crate::paxos::monotonic_time::MonotonicTime;

/// After a member has forwarded a client's request, the member gets each new commit index at once, for this
/// many heartbeat intervals.
const WAITING_ROUNDS: u32 = 20;

/// The commit index as announced to each member.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct CommitAnnouncements {
    /// The highest commit index that was sent to all members, with a proposal or with heartbeats.
    announced: Slot,
    /// When a higher commit index must be sent in a heartbeat of its own, if no proposal carries it first.
    due: MonotonicTime,
    members: BTreeMap<ServerId, Recipient>,
}

/// The commit index that the leader last sent to one member, and whether that member needs the next index at
/// once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Recipient {
    announced: Slot,
    /// Until when the member's clients are assumed to be waiting for the commit index.
    waits_until: MonotonicTime,
}

impl CommitAnnouncements {
    pub fn new() -> Self {
        Self { announced: Slot::ZERO, due: MonotonicTime::NEVER, members: BTreeMap::new() }
    }

    /// When the next separate announcement is due.
    pub fn due(&self) -> MonotonicTime {
        self.due
    }

    /// Records that clients of `server` wait for a slot.
    pub fn wait(&mut self, server: ServerId, now: MonotonicTime, options: &PaxosOptions) {
        self.members.entry(server).or_default().waits_until = now.after(options.heartbeat * WAITING_ROUNDS);
    }

    /// Records that a message to `server` announces `upto`.
    pub fn sent_to(&mut self, server: ServerId, upto: Slot) {
        self.members.entry(server).or_default().announced = upto;
    }

    /// Records that messages to all members announce `upto`.
    pub fn sent_to_all(&mut self, upto: Slot) {
        self.announced = self.announced.max(upto);
        self.due = MonotonicTime::NEVER;
    }

    /// The members that must be sent the commit index `upto` now.
    fn recipients_due(&mut self, upto: Slot, now: MonotonicTime, options: &PaxosOptions) -> Vec<ServerId> {
        let mut is_due = false;
        if self.announced < upto {
            self.due = self.due.min(now.after(options.announce_after));
            is_due = self.due <= now;
            if is_due {
                self.sent_to_all(upto);
            }
        }

        let behind = self.members.iter().filter(|(_, member)| member.announced < upto);
        behind.filter(|(_, member)| is_due || member.waits_until > now).map(|(server, _)| *server).collect()
    }
}

impl PaxosEngine {
    /// At the end of an engine step, sends the leader's new commit index in a heartbeat to the members that
    /// need it now, unless a proposal has carried that index already.
    pub(super) fn announce(&mut self, step: &mut Step<'_>) {
        let chosen_upto = self.learner.chosen_upto();
        let Phase::Leader(leading) = &mut self.state else { return };
        if leading.transfer.is_some() && leading.announcements.announced < chosen_upto {
            // During a leadership transfer, announce the commit index with a new round of heartbeats. The
            // transfer waits for the target's progress, which members report only when they acknowledge a new
            // round.
            self.begin_round(step);
            return;
        }

        for server in leading.announcements.recipients_due(chosen_upto, step.now.at, &self.options) {
            self.send_heartbeat(step, server);
        }
    }

    /// Sends a round of heartbeats to every member. The acknowledgements extend the lease and confirm reads.
    pub(super) fn begin_round(&mut self, step: &mut Step<'_>) {
        let Phase::Leader(leading) = &mut self.state else { return };
        let round = leading.leader_lease.begin_round(step.at());
        leading.leader_lease.acknowledge(self.identity.server, round, step.at());
        let ballot = leading.proposer.ballot();
        // The leader has just counted itself towards the lease's majority, so it must refuse other candidates
        // like any acceptor that grants the lease.
        if !leading.leader_lease.is_given_up() {
            self.grant.extend(ballot, step.at(), &self.options);
        }

        let chosen_upto = self.learner.chosen_upto();
        leading.announcements.sent_to_all(chosen_upto);
        // Send no further commit indexes to servers that are no longer members. A removed server must stop
        // hearing a leader, because only a server without a leader polls its peers, and so learns that its
        // removal is complete.
        let everyone = self.configs.everyone(chosen_upto);
        leading.announcements.members.retain(|server, _| everyone.contains(server));

        let last_proposed = leading.proposer.last_proposed();
        self.end_uncertainty(ballot, last_proposed);

        for member in everyone {
            if member != self.identity.server {
                self.send_heartbeat(step, member);
            }
        }

        self.register_own_touches(step);
        self.advance_barriers(step);
    }

    /// Sends `member` a heartbeat with the current commit index. The heartbeat has the number of the latest
    /// round of heartbeats, and begins no new round.
    pub(super) fn send_heartbeat(&mut self, step: &mut Step<'_>, member: ServerId) {
        let touches = self.registered_touches(step, member);
        let chosen_upto = self.learner.chosen_upto();
        let Phase::Leader(leading) = &mut self.state else { return };
        leading.announcements.sent_to(member, chosen_upto);

        let ballot = leading.proposer.ballot();
        let last_proposed = leading.proposer.last_proposed();
        let round = leading.leader_lease.round();
        let released = leading.leader_lease.is_given_up();
        let heartbeat = Heartbeat {
            ballot,
            chosen_upto: self.chosen_for(member),
            round,
            last_proposed,
            touches,
            released,
            clock: step.at(),
            verdict: self.verdict(),
        };
        self.addressing.send(step.actions, member, PaxosMessage::Heartbeat(heartbeat));
    }
}
