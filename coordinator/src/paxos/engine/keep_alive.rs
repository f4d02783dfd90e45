//! Session keep-alives ("touches") on their way to the leader, and its confirmation that it has registered them.
//!
//! The confirmation guarantees the sessions a full time-out. So the leader gives it only under a valid lease, when no
//! other server can be timing them. And a server passes it on only after applying all entries that the leader had
//! queued when the touches arrived, because one of those may expire a session.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Engine, State, Step};
use crate::paxos::ballot::{Ballot, ServerId, Slot};
use crate::paxos::event::Action;

/// Of the sessions that are connected here.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Touches {
    /// The newest batch that hasn't been registered by a leader yet.
    pending: Option<(u64, Bytes)>,
    /// A leader has registered a batch; it counts once so much is applied here.
    registered: Option<(Ballot, u64, Slot)>,
    /// The last batch that the shell was told of.
    told: u64,
}

impl Touches {
    /// The batch that the leader at `ballot` hasn't registered yet.
    pub fn unheard_by(&self, ballot: Ballot) -> Option<&(u64, Bytes)> {
        let is_heard = |batch| self.registered.is_some_and(|(by, upto, _)| by == ballot && upto >= batch);
        self.pending.as_ref().filter(|(batch, _)| !is_heard(*batch))
    }
}

/// A leader's record of one server's batches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Batches {
    newest: u64,
    /// A batch that will be registered as soon as all entries up to the number behind it have their slots.
    next: Option<(u64, u64)>,
    registered: u64,
}

/// A leader's record of all servers' batches, including its own.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct KeepAlives(BTreeMap<ServerId, Batches>);

impl KeepAlives {
    /// A server begins a new life, and to count anew.
    pub fn forget(&mut self, server: ServerId) {
        self.0.remove(&server);
    }

    /// A batch has come in. False if it had before.
    fn hear(&mut self, server: ServerId, batch: u64, asked: u64) -> bool {
        let heard = self.0.entry(server).or_default();
        let is_new = batch > heard.newest;
        if is_new {
            heard.newest = batch;
            // One that waits already isn't put off by those that follow.
            heard.next.get_or_insert((batch, asked));
        }
        is_new
    }

    /// Whether a batch of `server` isn't registered yet.
    fn waits(&self, server: ServerId) -> bool {
        self.0.get(&server).is_some_and(|heard| heard.next.is_some())
    }

    /// The last batch that is registered, when `placed` of the entries asked for, of `asked`, have their slots; `None` if
    /// nothing may be registered now.
    fn register(&mut self, server: ServerId, placed: Option<u64>, asked: u64) -> u64 {
        let Some(heard) = self.0.get_mut(&server) else { return 0 };
        if let Some((batch, _)) =
            heard.next.take_if(|(_, behind)| placed.is_some_and(|placed| *behind <= placed))
        {
            heard.registered = batch;
            heard.next = (heard.newest > batch).then_some((heard.newest, asked));
        }
        heard.registered
    }
}

impl Engine {
    /// Sessions were heard of here: the leader is told at once, and again with every sign of life until it has it.
    pub(super) fn touch(&mut self, step: &mut Step<'_>, batch: u64, payload: Bytes) {
        self.touches.pending = Some((batch, payload.clone()));
        if self.is_leader() {
            self.touched(step, self.identity.server, batch, payload);
            self.register_own_touches(step);
        } else if !self.view.leader.is_none() && self.answered.0 == self.view.ballot {
            let ack = self.heartbeat_ack(step);
            self.addressing.send(step.actions, self.view.leader, ack);
        }
    }

    /// This server leads from now on: nobody else will register what is pending.
    pub(super) fn touch_again(&mut self, step: &mut Step<'_>) {
        if let Some((batch, payload)) = self.touches.pending.take() {
            self.touch(step, batch, payload);
        }
    }

    /// This server leads, and hears of sessions that are connected at `from`. False if it had before.
    pub(super) fn touched(
        &mut self,
        step: &mut Step<'_>,
        from: ServerId,
        batch: u64,
        payload: Bytes,
    ) -> bool {
        let State::Leader(leading) = &mut self.state else { return false };
        let is_new = leading.keep_alives.hear(from, batch, leading.proposer.asked());
        if is_new {
            step.act(Action::Touched { from, payload });
        }
        is_new
    }

    /// The last batch of `server` that this leader has registered.
    pub(super) fn registered_touches(&mut self, step: &Step<'_>, server: ServerId) -> u64 {
        let State::Leader(leading) = &mut self.state else { return 0 };
        // Before the own `LeaderStart` is applied, ends that a former leader decided may still come.
        let may_register = leading.started
            && leading.keep_alives.waits(server)
            && step.at() < leading.lease_until(&self.configs, &self.learner, &self.options);
        let (placed, asked) = (leading.proposer.placed(), leading.proposer.asked());
        leading.keep_alives.register(server, may_register.then_some(placed), asked)
    }

    /// Clients of a leader wait like those of others.
    pub(super) fn register_own_touches(&mut self, step: &mut Step<'_>) {
        if self.touches.pending.is_none() {
            return;
        }
        let batch = self.registered_touches(step, self.identity.server);
        if let State::Leader(leading) = &self.state {
            let (ballot, last_proposed) = (leading.proposer.ballot(), leading.proposer.last_proposed());
            self.touches_registered(step, (ballot, batch, last_proposed));
        }
    }

    /// The leader at a ballot has the batches up to one; it had proposed up to a slot by then.
    pub(super) fn touches_registered(&mut self, step: &mut Step<'_>, word: (Ballot, u64, Slot)) {
        let (ballot, batch, _) = word;
        let waits = self.touches.registered.is_some_and(|(by, _, _)| by == ballot);
        if batch > self.touches.told && !waits {
            self.touches.registered = Some(word);
        }
        self.touches_applied(step);
    }

    /// The prefix has grown, or may have.
    pub(super) fn touches_applied(&mut self, step: &mut Step<'_>) {
        let chosen_upto = self.learner.chosen_upto();
        if let Some((_, batch, _)) = self.touches.registered.take_if(|(_, _, slot)| *slot <= chosen_upto) {
            self.touches.told = batch;
            self.touches.pending.take_if(|(pending, _)| *pending <= batch);
            step.act(Action::TouchesRegistered { batch });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_is_registered_behind_all_that_was_asked_for_before_it() {
        let server = ServerId::new(2);
        let mut keep_alives = KeepAlives::default();
        assert!(keep_alives.hear(server, 1, 10));
        assert!(!keep_alives.hear(server, 1, 10), "it was heard");
        assert_eq!(keep_alives.register(server, None, 10), 0);
        assert_eq!(keep_alives.register(server, Some(9), 10), 0);
        assert_eq!(keep_alives.register(server, Some(10), 10), 1);
    }

    #[test]
    fn nothing_is_registered_that_may_not_be_though_nothing_was_asked_for() {
        let server = ServerId::new(2);
        let mut keep_alives = KeepAlives::default();
        keep_alives.hear(server, 1, 0);
        assert_eq!(keep_alives.register(server, None, 0), 0);
        assert_eq!(keep_alives.register(server, Some(0), 0), 1);
    }

    #[test]
    fn further_batches_do_not_put_off_the_one_that_waits() {
        let server = ServerId::new(2);
        let mut keep_alives = KeepAlives::default();
        for batch in 1..=20 {
            keep_alives.hear(server, batch, 10 * batch);
        }
        assert_eq!(keep_alives.register(server, Some(10), 200), 1);
        assert_eq!(keep_alives.register(server, Some(199), 210), 1, "the newest came behind 200");
        assert_eq!(keep_alives.register(server, Some(200), 210), 20);
    }
}
