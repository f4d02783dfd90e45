//! Leadership transfer, for a clean stop, a slow disk, the leader's removal, or at an operator's request.
//!
//! The leader stops using its lease at this ballot, proposes nothing new, waits until the target has all that
//! was proposed, and sends it `TransferNow`. The target's prepare names the old leader's ballot as
//! `released`, so that acceptors need not wait for the old lease to end.

use super::{PaxosEngine, Phase, Step};
use crate::paxos::ballot::{Ballot, ServerId};
use crate::paxos::message::PaxosMessage;
use crate::paxos::monotonic_time::MonotonicTime;

/// A transfer in progress.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct LeadershipTransfer {
    target: ServerId,
    until: MonotonicTime,
    /// When `TransferNow` may be sent next.
    send_at: MonotonicTime,
}

impl LeadershipTransfer {
    pub fn until(&self) -> MonotonicTime {
        self.until
    }
}

impl PaxosEngine {
    /// Transfers the leadership to `target`, or to the most up-to-date member. Does nothing on a follower, or
    /// if no member is eligible.
    pub(super) fn transfer(&mut self, step: &mut Step<'_>, target: Option<ServerId>) {
        let Some(target) = target.or_else(|| self.best_successor(step.at())) else { return };
        let eligible = self.configs.latest().1.may_lead(target) && target != self.identity.server;
        let Phase::Leader(leading) = &mut self.state else { return };
        if !eligible || leading.transfer.is_some() {
            return;
        }

        leading.leader_lease.give_up();
        let until = step.at().after(self.options.election_max * 2);
        leading.transfer = Some(LeadershipTransfer { target, until, send_at: step.at() });
        self.begin_round(step);
        self.advance_transfer(step);
    }

    /// The best target for a leadership transfer: of the voters with a tree that have responded recently, the
    /// one that has applied the most slots.
    fn best_successor(&self, now: MonotonicTime) -> Option<ServerId> {
        let Phase::Leader(leading) = &self.state else { return None };
        let (_, config) = self.configs.latest();
        let lately = |heard: MonotonicTime| heard.after(self.options.election_min) > now;
        let fit = leading.members.iter().filter(|(id, member)| config.may_lead(**id) && lately(member.heard));
        fit.max_by_key(|(id, member)| (member.applied, std::cmp::Reverse(**id))).map(|(id, _)| *id)
    }

    /// Sends `TransferNow` once the target has caught up, or aborts at the deadline.
    pub(super) fn advance_transfer(&mut self, step: &mut Step<'_>) {
        let Phase::Leader(leading) = &mut self.state else { return };
        let Some(transfer) = &mut leading.transfer else { return };
        let ballot = leading.proposer.ballot();
        if transfer.until <= step.at() {
            self.abort_transfer(step);
            return;
        }

        let applied = leading.members.get(&transfer.target).map(|member| member.applied);
        let ready = leading.proposer.is_quiet() && applied >= Some(self.learner.chosen_upto());
        if ready && transfer.send_at <= step.at() {
            transfer.send_at = step.at().after(self.options.resend);
            let target = transfer.target;
            self.addressing.send(step.actions, target, PaxosMessage::TransferNow { ballot });
        }
    }

    /// Ends a transfer whose target did not take over. The lease can't be regained at this ballot, so this
    /// server prepares a new ballot.
    fn abort_transfer(&mut self, step: &mut Step<'_>) {
        self.step_down(step);
        if self.configs.latest().1.may_lead(self.identity.server) {
            self.prepare(step, Ballot::NONE);
        }
    }

    /// Handles the leader's request to take over.
    pub(super) fn on_transfer_now(&mut self, step: &mut Step<'_>, from: ServerId, ballot: Ballot) {
        let is_from_leader = ballot.owner() == from && self.view.ballot == ballot;
        if is_from_leader && matches!(self.state, Phase::Follower) && self.is_eligible() {
            self.grant.release(ballot);
            self.prepare(step, ballot);
        }
    }

    /// Transfers the leadership if the leader's own disk stalls while the other voters continue (a grey
    /// failure). If their disks are as slow, the leader stays.
    pub(super) fn watch_disk(&mut self, step: &mut Step<'_>) {
        let Phase::Leader(leading) = &mut self.state else { return };
        let Some(since) = self.outbox.oldest() else { return };

        let mut due = since.after(self.options.disk_stall);
        if let Some(slot) = self.outbox.oldest_vote() {
            // The leader's vote is still being written, but the slot isn't chosen by the other voters either.
            // So their disks are no faster, and the leader stays.
            if slot > self.learner.chosen_upto() {
                return;
            }
            leading.chosen_without.take_if(|(known, _)| *known != slot);
            let (_, chosen_at) = *leading.chosen_without.get_or_insert((slot, step.at()));
            // Before handing over the leadership, give the leader's disk twice the time that the other voters
            // took, on top of that time. Even an equally fast disk needs that long if the write waits behind
            // another.
            due = due.max(chosen_at.after(chosen_at.since(since) * 2));
        }

        if due <= step.at() {
            self.transfer(step, None);
        }
    }
}
