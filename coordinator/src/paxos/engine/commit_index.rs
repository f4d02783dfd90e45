//! Heartbeats, and the announcement of the commit index.
//!
//! A separate announcement per slot would double the messages of a lone write, so the index travels with the next
//! proposal or heartbeat. Without one, it is sent at once to members whose clients wait, and a moment later to others.

use std::collections::BTreeMap;

use super::{Engine, State, Step};
use crate::paxos::ballot::{ServerId, Slot};
use crate::paxos::event::Options;
use crate::paxos::message::{Heartbeat, Message};
use crate::paxos::moment::Moment;

/// A server whose clients asked for something is told at once for so many heartbeats.
const WAITING_ROUNDS: u32 = 20;

/// The commit index as announced to each member.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Announcements {
    /// All of them, by a proposal or a round.
    told: Slot,
    /// When what is chosen beyond it is told without either.
    due: Moment,
    members: BTreeMap<ServerId, Recipient>,
}

/// One member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Recipient {
    told: Slot,
    /// Its clients are taken to wait for something until then.
    waits_until: Moment,
}

impl Announcements {
    pub fn new() -> Self {
        Self { told: Slot::ZERO, due: Moment::NEVER, members: BTreeMap::new() }
    }

    /// When something is to be told, though nothing else happens.
    pub fn due(&self) -> Moment {
        self.due
    }

    /// Clients of `server` wait for something that may just have been proposed.
    pub fn wait(&mut self, server: ServerId, now: Moment, options: &Options) {
        self.members.entry(server).or_default().waits_until = now.after(options.heartbeat * WAITING_ROUNDS);
    }

    /// A message to `server` says that `upto` is chosen.
    pub fn tell(&mut self, server: ServerId, upto: Slot) {
        self.members.entry(server).or_default().told = upto;
    }

    /// So do messages to all.
    pub fn tell_all(&mut self, upto: Slot) {
        self.told = self.told.max(upto);
        self.due = Moment::NEVER;
    }

    /// The members that are due to hear that `upto` is chosen.
    fn recipients_due(&mut self, upto: Slot, now: Moment, options: &Options) -> Vec<ServerId> {
        let mut is_due = false;
        if self.told < upto {
            self.due = self.due.min(now.after(options.announce_after));
            is_due = self.due <= now;
            if is_due {
                self.tell_all(upto);
            }
        }
        let behind = self.members.iter().filter(|(_, member)| member.told < upto);
        behind.filter(|(_, member)| is_due || member.waits_until > now).map(|(server, _)| *server).collect()
    }
}

impl Engine {
    /// The end of a step: what was chosen in it, or a moment ago, is told where no proposal has said so.
    pub(super) fn announce(&mut self, step: &mut Step<'_>) {
        let chosen_upto = self.learner.chosen_upto();
        let State::Leader(leading) = &mut self.state else { return };
        if leading.transfer.is_some() && leading.announcements.told < chosen_upto {
            // A new round is answered by how far they are, which the hand-over waits for.
            return self.begin_round(step);
        }
        for server in leading.announcements.recipients_due(chosen_upto, step.now.at, &self.options) {
            self.send_heartbeat(step, server);
        }
    }

    /// A round of heartbeats to every member; its acknowledgements extend the lease and confirm reads.
    pub(super) fn begin_round(&mut self, step: &mut Step<'_>) {
        let State::Leader(leading) = &mut self.state else { return };
        let round = leading.tenure.begin_round(step.at());
        leading.tenure.acknowledge(self.identity.server, round, step.at());
        leading.heartbeat_at = step.at().after(self.options.heartbeat);
        let ballot = leading.proposer.ballot();
        if !leading.tenure.is_given_up() {
            self.grant.extend(ballot, step.at(), &self.options);
        }
        let chosen_upto = self.learner.chosen_upto();
        leading.announcements.tell_all(chosen_upto);
        let last_proposed = leading.proposer.last_proposed();
        self.end_uncertainty(ballot, last_proposed);
        for member in self.configs.everyone(chosen_upto) {
            if member != self.identity.server {
                self.send_heartbeat(step, member);
            }
        }
        self.register_own_touches(step);
        self.advance_barriers(step);
    }

    /// One member hears of the round that is under way, and of how far things are.
    pub(super) fn send_heartbeat(&mut self, step: &mut Step<'_>, member: ServerId) {
        let touches = self.registered_touches(step, member);
        let chosen_upto = self.learner.chosen_upto();
        let State::Leader(leading) = &mut self.state else { return };
        leading.announcements.tell(member, chosen_upto);
        let (ballot, last_proposed) = (leading.proposer.ballot(), leading.proposer.last_proposed());
        let (round, released) = (leading.tenure.round(), leading.tenure.is_given_up());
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
        self.addressing.send(step.actions, member, Message::Heartbeat(heartbeat));
    }
}
