//! Leadership transfer. A leader gives way for a clean stop, a slow disk, its own removal, or at an operator's request.
//!
//! It stops using its lease for good at this ballot, admits nothing new, waits until the target has all that was
//! proposed, and tells it to stand. The target's prepare says who released it, so that acceptors need not wait for
//! the old lease to end.

use super::{Engine, State, Step};
use crate::paxos::ballot::{Ballot, ServerId};
use crate::paxos::message::Message;
use crate::paxos::moment::Moment;

/// A hand-over under way.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Transfer {
    target: ServerId,
    until: Moment,
    /// When the target may be told, again.
    tell_at: Moment,
}

impl Transfer {
    /// When it has failed.
    pub fn until(&self) -> Moment {
        self.until
    }
}

impl Engine {
    /// Hands leadership over, to `target` or to the member that is best prepared. Nothing happens elsewhere than on
    /// the leader, or if nobody can take it.
    pub(super) fn transfer(&mut self, step: &mut Step<'_>, target: Option<ServerId>) {
        let Some(target) = target.or_else(|| self.best_successor(step.at())) else { return };
        let eligible = self.configs.latest().1.may_lead(target) && target != self.identity.server;
        let State::Leader(leading) = &mut self.state else { return };
        if !eligible || leading.transfer.is_some() {
            return;
        }
        leading.tenure.give_up();
        let until = step.at().after(self.options.election_max * 2);
        leading.transfer = Some(Transfer { target, until, tell_at: step.at() });
        self.begin_round(step);
        self.advance_transfer(step);
    }

    /// The full voter that has answered lately and applied most.
    fn best_successor(&self, now: Moment) -> Option<ServerId> {
        let State::Leader(leading) = &self.state else { return None };
        let (_, config) = self.configs.latest();
        let lately = |heard: Moment| heard.after(self.options.election_min) > now;
        let fit = leading.members.iter().filter(|(id, member)| config.may_lead(**id) && lately(member.heard));
        fit.max_by_key(|(id, member)| (member.applied, std::cmp::Reverse(**id))).map(|(id, _)| *id)
    }

    /// Tells the target to stand once it has everything; gives up after a while.
    pub(super) fn advance_transfer(&mut self, step: &mut Step<'_>) {
        let State::Leader(leading) = &mut self.state else { return };
        let Some(transfer) = &mut leading.transfer else { return };
        let ballot = leading.proposer.ballot();
        if transfer.until <= step.at() {
            return self.abort_transfer(step);
        }
        let applied = leading.members.get(&transfer.target).map(|member| member.applied);
        let ready = leading.proposer.is_quiet() && applied >= Some(self.learner.chosen_upto());
        if ready && transfer.tell_at <= step.at() {
            transfer.tell_at = step.at().after(self.options.resend);
            let target = transfer.target;
            self.addressing.send(step.actions, target, Message::TransferNow { ballot });
        }
    }

    /// The target did not take over. The lease can't be had back at this ballot, so stand at a new one.
    fn abort_transfer(&mut self, step: &mut Step<'_>) {
        self.step_down(step);
        if self.configs.latest().1.may_lead(self.identity.server) {
            self.prepare(step, Ballot::NONE);
        }
    }

    /// The leader asks this server to take over.
    pub(super) fn on_transfer_now(&mut self, step: &mut Step<'_>, from: ServerId, ballot: Ballot) {
        let leads = ballot.owner() == from && self.view.ballot == ballot;
        if leads && matches!(self.state, State::Follower) && self.is_eligible() {
            self.grant.release(ballot);
            self.prepare(step, ballot);
        }
    }

    /// A leader whose own disk stalls while the others go on hands over (grey failure). If theirs are as slow, it stays.
    pub(super) fn watch_disk(&mut self, step: &mut Step<'_>) {
        let (State::Leader(leading), Some(since)) = (&mut self.state, self.outbox.oldest()) else { return };
        let mut due = since.after(self.options.disk_stall);
        if let Some(slot) = self.outbox.oldest_vote() {
            if slot > self.learner.chosen_upto() {
                return;
            }
            leading.chosen_without.take_if(|(known, _)| *known != slot);
            let (_, chosen_at) = *leading.chosen_without.get_or_insert((slot, step.at()));
            // An equally slow write takes twice as long if it waits behind another.
            due = due.max(chosen_at.after(chosen_at.since(since) * 2));
        }
        if due <= step.at() {
            self.transfer(step, None);
        }
    }
}
