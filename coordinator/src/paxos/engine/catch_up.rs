//! Catch-up: a server that lacks chosen values fetches them from a peer, a range of slots at a time.

use std::time::Duration;

use super::{PaxosEngine, Phase, Step, StepResult};
use crate::paxos::ballot::{Ballot, ServerId, Slot};
use crate::paxos::event::LedgerRecord;
use crate::paxos::membership::EnsembleRole;
use crate::paxos::message::PaxosMessage;
use crate::paxos::monotonic_time::MonotonicTime;
use crate::paxos::value::SlotValue;

/// The approximate bytes of values in one response.
const RESPONSE_BYTES: usize = 1 << 20;
/// The fetch timeout, in multiples of `PaxosOptions::resend`. After a timeout another server is tried.
const TIMEOUT_RESENDS: u32 = 4;
/// A peer that has begun to send a large catch-up response may pause for this long, as TCP does on a slow
/// link with losses, before the request is retried.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// After this many failed attempts, a fetch of missing values is abandoned. The leader's next commit index
/// starts a new fetch.
const TRIES_LIMIT: u32 = 6;

/// A fetch of chosen values that is in progress.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct CatchUpFetch {
    source: ServerId,
    /// The slot to catch up to: all slots up to here are known to be chosen.
    upto: Slot,
    /// A server known to have the values up to `upto`, to be asked next if `source` doesn't have them all.
    next_source: Option<ServerId>,
    sent: MonotonicTime,
    tries: u32,
}

impl PaxosEngine {
    /// Fetches the missing values up to `upto`, which are chosen and known to `source`.
    pub(super) fn fetch_chosen(&mut self, step: &mut Step<'_>, source: ServerId, upto: Slot) {
        if self.is_witness() || self.download.is_some() {
            return;
        }

        if let Some(fetch) = &mut self.fetch {
            if upto > fetch.upto {
                fetch.upto = upto;
                fetch.next_source = Some(source);
            }
            return;
        }

        let is_far_behind = upto.since(self.learner.chosen_upto()) > self.options.alpha;
        let first = if is_far_behind { self.another_source(source, false) } else { source };
        let next_source = (first != source).then_some(source);
        self.fetch = Some(CatchUpFetch { source: first, upto, next_source, sent: step.at(), tries: 0 });
        self.send_fetch(step, first);
    }

    fn send_fetch(&self, step: &mut Step<'_>, source: ServerId) {
        let from = self.learner.chosen_upto().next();
        self.addressing.send(step.actions, source, PaxosMessage::FetchChosen { from });
    }

    /// Picks a random member to fetch from, sparing the busy leader; `fallback` if there is none. A first
    /// attempt picks only a member that responds. A retry picks any member except `fallback`, which has just
    /// timed out.
    fn another_source(&mut self, fallback: ServerId, is_retry: bool) -> ServerId {
        let mut everyone = self.sources();
        everyone.retain(|id| if is_retry { *id != fallback } else { self.responsive.contains(id) });
        let holds = |id: ServerId| self.reported_peers.role(id).is_none_or(EnsembleRole::holds_state);
        let fits = |id: &ServerId| *id != self.identity.server && *id != self.view.leader && holds(*id);
        let others: Vec<ServerId> = everyone.into_iter().filter(fits).collect();

        let drawn = self.rng.below(others.len() as u64) as usize;
        others.get(drawn).copied().unwrap_or(fallback)
    }

    /// If this server is fetching missing values from the peer `restarted`, sends the request again. A
    /// restarted server drops requests that were addressed to its previous run.
    pub(super) fn fetch_again(&self, step: &mut Step<'_>, restarted: ServerId) {
        if self.fetch.as_ref().is_some_and(|fetch| fetch.source == restarted) {
            self.send_fetch(step, restarted);
        }
    }

    /// Asks every other member for the chosen values that this server lacks. The request also tells the
    /// members this server's incarnation (count of starts), which their messages must name.
    pub(super) fn probe_all(&mut self, step: &mut Step<'_>) {
        for member in self.sources() {
            if member != self.identity.server {
                self.probe(step, member);
            }
        }
    }

    /// Asks `server` for the chosen values that this server lacks. The request also tells `server` this
    /// server's incarnation (count of starts), which its messages must name.
    pub(super) fn probe(&self, step: &mut Step<'_>, server: ServerId) {
        // A witness keeps no log and needs no values. It asks from the highest slot on, so that the request
        // only announces its incarnation.
        let from = if self.is_witness() { Slot::MAX } else { self.learner.chosen_upto().next() };
        self.addressing.send(step.actions, server, PaxosMessage::FetchChosen { from });
    }

    /// Handles a catch-up request from the server `from`, which lacks the chosen values from slot `first` on.
    /// Sends those values, or offers a snapshot if they have left the log.
    pub(super) fn on_fetch(&mut self, step: &mut Step<'_>, from: ServerId, first: Slot) {
        if self.is_witness() {
            return;
        }

        let chosen_upto = self.learner.chosen_upto();
        if first <= self.learner.floor() {
            self.offer_snapshot(step, from);
            return;
        }

        let values = self.learner.values_from(first, RESPONSE_BYTES);
        self.addressing.send(step.actions, from, PaxosMessage::Chosen { first, values, chosen_upto });
    }

    pub(super) fn on_chosen(
        &mut self,
        step: &mut Step<'_>,
        from: ServerId,
        first: Slot,
        values: Vec<SlotValue>,
        chosen_upto: Slot,
    ) -> StepResult {
        if self.is_witness() {
            self.learn_memberships(step, first, &values);
            return Ok(());
        }

        let before = self.learner.chosen_upto();
        if first <= before.next() {
            let mut slot = first;
            for value in values {
                self.learn_elsewhere(step, slot, value)?;
                slot = slot.next();
            }
            self.deliver(step)?;
            self.confirm(step)?;
        }

        self.fetched(step, from, before, chosen_upto);
        Ok(())
    }

    /// Learns a chosen value from another server's log. A leader that proposed a different value steps down.
    ///
    /// If such a leader stayed, its commit index would make followers treat their votes for its own value as
    /// chosen.
    fn learn_elsewhere(&mut self, step: &mut Step<'_>, slot: Slot, value: SlotValue) -> StepResult {
        let is_new = slot > self.learner.chosen_upto() && self.learner.value(slot).is_none();
        // Write the chosen value to disk, unless this server's stored vote has the same value. The vote isn't
        // enough if corruption may have destroyed a later vote of this server in the slot, because other
        // servers may rely on the lost vote.
        let certain = slot < self.acceptor.certain_below();
        let voted = certain && self.acceptor.accepted(slot).is_some_and(|(_, known)| *known == value);
        if is_new && !voted {
            self.outbox.record(LedgerRecord::Learned { slot, value: value.clone() });
        }

        if let Phase::Leader(leading) = &mut self.state {
            let matches_proposal = leading.proposer.learned(slot, &value);
            if !matches_proposal {
                self.step_down(step);
            }
        }
        self.learner.learn(slot, value, Ballot::NONE)
    }

    /// On a witness, which keeps no log, adopts the new memberships among the chosen `values` (for the slots
    /// from `first` on), and ignores the other values.
    fn learn_memberships(&mut self, step: &mut Step<'_>, first: Slot, values: &[SlotValue]) {
        let mut slot = first;
        for value in values {
            if let Some(config) = value.config()
                && slot > self.configs.latest().0
            {
                self.configs.push(slot, config.clone());
                self.addressing.config_slot = slot;
                self.report_peers(step);
            }
            slot = slot.next();
        }
    }

    /// Continues or ends the fetch after a response. `before` is this server's commit index before the
    /// response, and `theirs` is the sender's commit index.
    fn fetched(&mut self, step: &mut Step<'_>, from: ServerId, before: Slot, theirs: Slot) {
        let now_at = self.learner.chosen_upto();
        let leads = self.is_leader();
        let Some(fetch) = &mut self.fetch else {
            if theirs > now_at {
                self.fetch_chosen(step, from, theirs);
            }
            return;
        };

        fetch.upto = fetch.upto.max(theirs);
        if fetch.upto <= now_at || leads {
            self.fetch = None;
        } else if now_at > before && theirs > now_at {
            fetch.source = from;
            fetch.sent = step.at();
            fetch.tries = 0;
            self.send_fetch(step, from);
        } else if from == fetch.source && theirs <= now_at {
            // The server that was asked has no further values, so ask `next_source`, or end the fetch. Either
            // that server lags, or it sent its response before further slots were chosen, and a newer commit
            // index arrived first over the other connection.
            let Some(next) = fetch.next_source.take() else {
                self.fetch = None;
                return;
            };
            fetch.source = next;
            fetch.sent = step.at();
            fetch.tries = 0;
            self.send_fetch(step, next);
        }
    }

    /// A part of a large response has arrived from `source`.
    pub(super) fn on_receiving(&mut self, step: &Step<'_>, source: ServerId) {
        self.receiving = Some((source, step.at().after(SILENCE_MAX)));
    }

    /// Until when more of a large response is expected. A retry before then would only compete with the
    /// response for the link.
    pub(super) fn receiving_until(&self) -> MonotonicTime {
        self.receiving.map_or(MonotonicTime::ZERO, |(_, until)| until)
    }

    /// Retries an overdue fetch: the response may be lost, or its sender dead.
    pub(super) fn retry_fetch(&mut self, step: &mut Step<'_>) {
        if self.fetch_deadline() > step.at() {
            return;
        }

        let Some(mut fetch) = self.fetch.take() else { return };
        self.responsive.remove(&fetch.source);
        fetch.tries += 1;
        if fetch.tries > TRIES_LIMIT || fetch.upto <= self.learner.chosen_upto() {
            return;
        }

        let leader = self.view.leader;
        let leader_next = fetch.tries % 2 == 1 && !leader.is_none() && leader != self.identity.server;
        fetch.source = if leader_next { leader } else { self.another_source(fetch.source, true) };
        fetch.sent = step.at();
        self.send_fetch(step, fetch.source);
        self.fetch = Some(fetch);
    }

    pub(super) fn fetch_deadline(&self) -> MonotonicTime {
        self.fetch.as_ref().map_or(MonotonicTime::NEVER, |fetch| {
            fetch.sent.after(self.options.resend * TIMEOUT_RESENDS).max(self.receiving_until())
        })
    }
}
