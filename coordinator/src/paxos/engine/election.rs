//! Leader election: pre-vote (`Canvass`), phase 1a, and backoff.
//!
//! `Follower -> PreCandidate -> Candidate -> Leader`. Timeouts, pre-votes and backoff serve only liveness;
//! safety rests on ballots, promises and the rule that a new leader re-proposes the values reported to it
//! (P2c of "Paxos Made Simple"). A candidate's own promise is durable before its prepare is sent, so that no
//! ballot is used with two values, even across a crash.

use std::time::Duration;

use super::leader::PaxosLeaderState;
use super::{PaxosEngine, Phase, Step};
use crate::paxos::acceptor::PrepareDecision;
use crate::paxos::ballot::{Ballot, ServerId, Slot};
use crate::paxos::event::{LeaderView, LedgerWriteId};
use crate::paxos::message::{PaxosMessage, Promise};
use crate::paxos::monotonic_time::MonotonicTime;
use crate::paxos::outbox::HeldOutput;
use crate::paxos::quorum::VoteTally;
use crate::paxos::value_choice::Promises;

/// The base of the random backoff, which doubles with each failed candidacy.
const BACKOFF: Duration = Duration::from_millis(50);
const BACKOFF_LIMIT: Duration = Duration::from_secs(2);
/// The number of doublings after which the backoff reaches `BACKOFF_LIMIT`.
const DOUBLINGS_LIMIT: u32 = 6;

/// An election waits for disk writes that take up to this long, instead of starting over.
const WRITE_TIME_MAX: Duration = Duration::from_secs(10);
/// A large promise (phase 1b) is sent as several messages. An election waits this long for the next of them.
const PART_TIME_MAX: Duration = Duration::from_secs(2);

/// A candidate's state during Paxos phase 1: the promises received so far, and its timers.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Candidacy {
    promises: Promises,
    /// The ballot of the leader that is transferring its leadership to this candidate, or `Ballot::NONE`.
    released: Ballot,
    resend_at: MonotonicTime,
    until: MonotonicTime,
}

impl PaxosEngine {
    /// The ballot at which this server leads, or is running for election; `None` on a follower.
    pub(super) fn own_ballot(&self) -> Option<Ballot> {
        match &self.state {
            Phase::Follower => None,
            Phase::PreCandidate { ballot, .. } => Some(*ballot),
            Phase::Candidate(candidacy) => Some(candidacy.promises.ballot()),
            Phase::Leader(leading) => Some(leading.proposer.ballot()),
        }
    }

    pub(super) fn state_deadline(&self) -> MonotonicTime {
        match &self.state {
            Phase::Follower | Phase::PreCandidate { .. } => self.election_at,
            Phase::Candidate(candidacy) => candidacy.resend_at.min(candidacy.until),
            Phase::Leader(leading) => leading.deadline(&self.options),
        }
    }

    /// Whether this server may become leader: it is a voter with a tree in some membership that governs the
    /// slots after its commit index.
    pub(super) fn is_eligible(&self) -> bool {
        self.configs.open(self.learner.chosen_upto()).any(|config| config.may_lead(self.identity.server))
    }

    /// Restarts the election timer with a random timeout.
    pub(super) fn await_leader(&mut self, step: &Step<'_>) {
        let timeout = self.rng.span(self.options.election_min, self.options.election_max);
        self.election_at = step.at().after(timeout + self.stalls.stretch(step.at(), &self.options));
        self.stall_postponed = false;
    }

    /// After granting a pre-vote, postpones this server's own candidacy. Otherwise the two candidates would
    /// preempt each other while they wait for their disks. The other server may never get the response, so
    /// this happens only once until this server runs for election or hears a leader.
    pub(super) fn defer(&mut self, step: &Step<'_>) {
        if matches!(self.state, Phase::Follower) && !self.deferred {
            let timeout = self.rng.span(self.options.election_min, self.options.election_max);
            self.election_at = self.election_at.max(step.at().after(timeout));
            self.deferred = true;
        }
    }

    /// Handles a pause of this process. Heartbeats may be waiting unread, so the election is postponed, but
    /// only once: a machine that pauses all the time must still run for election.
    pub(super) fn stalled(&mut self, step: &Step<'_>, span: Duration) {
        self.stalls.note(step.at(), span);
        let soon = step.at().after(self.options.heartbeat);
        if matches!(self.state, Phase::Follower) && self.election_at < soon && !self.stall_postponed {
            self.election_at = soon;
            self.stall_postponed = true;
        }
    }

    /// Handles the completion of the writes up to `ticket`. If a write was slow during an election, the other
    /// servers' disks may be slow too, so the election waits longer for their promises.
    pub(super) fn persisted(&mut self, step: &Step<'_>, ticket: LedgerWriteId) {
        let took = self.outbox.oldest().map_or(Duration::ZERO, |since| step.at().since(since));
        self.outbox.persisted(ticket);

        let is_slow = self.view.leader.is_none() && (self.options.resend..WRITE_TIME_MAX).contains(&took);
        self.promises_due = if is_slow { step.at().after(took * 3) } else { MonotonicTime::ZERO };
    }

    /// A large promise is sent as several messages (parts). If `promise`, which was just sent or received, is
    /// not the last part, extends the election's deadline.
    pub(super) fn await_parts(&mut self, now: MonotonicTime, promise: &Promise) {
        if promise.part.saturating_add(1) < promise.parts {
            self.promises_due = self.promises_due.max(now.after(PART_TIME_MAX));
        }
    }

    /// Whether an election is waiting for slow disks or links. Another election would only add to their load.
    fn awaits_promises(&self, now: MonotonicTime) -> bool {
        let is_writing = self.outbox.oldest().is_some_and(|since| now < since.after(WRITE_TIME_MAX));
        self.view.leader.is_none() && (is_writing || now < self.promises_due)
    }

    /// Handles the election timeout: starts a pre-vote if this server may lead, and otherwise asks the
    /// members for newly chosen values. Keeps waiting if a running election is only slow.
    pub(super) fn election_due(&mut self, step: &mut Step<'_>) {
        if self.awaits_promises(step.at()) {
            self.await_leader(step);
            return;
        }

        self.state = Phase::Follower;
        self.clear_leader(step);
        self.await_leader(step);
        self.deferred = false;

        if self.is_eligible() {
            self.canvass(step);
        } else if self.receiving_until() <= step.at() {
            // This server can't lead, so it asks all members for chosen values, but only while no large
            // response is arriving, or each member would send the same values again.
            self.probe_all(step);
        }
    }

    /// Handles a broken connection to a peer. If the peer is the leader, the election is brought forward to
    /// the end of its lease.
    pub(super) fn unreachable(&mut self, step: &mut Step<'_>, server: ServerId) {
        self.receiving.take_if(|(source, _)| *source == server);

        let following = matches!(self.state, Phase::Follower);
        if following && self.view.leader == server && self.is_eligible() {
            let jitter = self.rng.span(Duration::ZERO, self.options.heartbeat);
            let soon = step.at().max(self.grant.until()).after(jitter);
            self.election_at = self.election_at.min(soon);
        }
    }

    pub(super) fn clear_leader(&mut self, step: &mut Step<'_>) {
        self.set_view(step, LeaderView::default());
    }

    fn next_ballot(&self) -> Ballot {
        self.seen.max(self.acceptor.promised()).next_for(self.identity.server)
    }

    /// Sends a pre-vote request to all voters. It changes no acceptor's state.
    fn canvass(&mut self, step: &mut Step<'_>) {
        let ballot = self.next_ballot();
        assert_eq!(ballot.owner(), self.identity.server, "I3: no two servers share a ballot");
        if self.grant.left(ballot, step.at()) > Duration::ZERO {
            // This server has granted a lease to another leader, and so must support no candidate until the
            // lease ends, not even itself. Retry then.
            let jitter = self.rng.span(Duration::ZERO, self.options.heartbeat);
            self.election_at = self.grant.until().after(jitter);
            return;
        }

        let mut pre_votes = VoteTally::new();
        pre_votes.add(self.identity.server);
        self.state = Phase::PreCandidate { ballot, pre_votes, since: step.at() };

        let chosen_upto = self.learner.chosen_upto();
        for voter in self.other_voters() {
            self.addressing.send(step.actions, voter, PaxosMessage::Canvass { ballot, chosen_upto });
        }
        self.prepare_if_canvass_won(step);
    }

    pub(super) fn on_canvass_ok(&mut self, step: &mut Step<'_>, from: ServerId, granted: Ballot) {
        if let Phase::PreCandidate { ballot, pre_votes, since } = &mut self.state
            && *ballot == granted
        {
            pre_votes.add(from);
            let since = *since;
            self.sample_round_trip(since, step.at(), 1);
            self.prepare_if_canvass_won(step);
        }
    }

    pub(super) fn on_canvass_no(
        &mut self,
        step: &mut Step<'_>,
        from: ServerId,
        promised: Ballot,
        chosen_upto: Slot,
    ) {
        self.see(promised);
        if chosen_upto > self.learner.chosen_upto() {
            self.fetch_chosen(step, from, chosen_upto);
        }
    }

    fn prepare_if_canvass_won(&mut self, step: &mut Step<'_>) {
        let voters = self.configs.at(self.learner.chosen_upto().next()).voters();
        if let Phase::PreCandidate { pre_votes, .. } = &self.state
            && pre_votes.is_majority_of(&voters)
        {
            self.prepare(step, Ballot::NONE);
        }
    }

    /// Sends phase 1a for the first open slot and all later slots. `released` is the ballot of the leader
    /// that is transferring its leadership to this server, if any.
    pub(super) fn prepare(&mut self, step: &mut Step<'_>, released: Ballot) {
        let ballot = self.next_ballot();
        let is_blocked_by_lease = self.grant.left(ballot, step.at()) > Duration::ZERO;
        if is_blocked_by_lease {
            self.state = Phase::Follower;
            return;
        }

        let own_decision = self.acceptor.prepare(ballot);
        if own_decision != PrepareDecision::Promised {
            self.state = Phase::Follower;
            return;
        }

        self.see(ballot);
        self.clear_leader(step);
        self.outbox.promise(ballot);

        let from = self.learner.chosen_upto().next();
        for voter in self.other_voters() {
            let message = PaxosMessage::Prepare { ballot, from_slot: from, released };
            self.hold_promise(HeldOutput::Send(self.addressing.envelope(voter, message)));
        }
        assert!(self.outbox.is_dirty(), "I9: a candidacy waits for the write of its own promise");
        self.outbox.hold(HeldOutput::OwnPromise(ballot));

        let timeout = self.rng.span(self.options.election_min, self.options.election_max);
        self.state = Phase::Candidate(Candidacy {
            promises: Promises::new(ballot, from, self.mutations),
            released,
            resend_at: step.at().after(self.options.resend),
            until: step.at().after(timeout),
        });
    }

    /// Resends the prepare, or gives up the candidacy at its deadline.
    pub(super) fn tick_candidate(&mut self, step: &mut Step<'_>) {
        let others = self.other_voters();
        let awaits_promises = self.awaits_promises(step.at());
        let Phase::Candidate(candidacy) = &mut self.state else { return };

        if candidacy.until <= step.at() {
            if !awaits_promises {
                self.fail(step);
                return;
            }
            candidacy.until = step.at().after(self.options.resend);
        }

        if candidacy.resend_at > step.at() {
            return;
        }
        candidacy.resend_at = step.at().after(self.options.resend);

        let promises = &candidacy.promises;
        // No prepare may be sent before this server's own promise is durable.
        if !promises.has(self.identity.server) {
            return;
        }

        for voter in others.into_iter().filter(|other| !promises.has(*other)) {
            let ballot = promises.ballot();
            let from_slot = promises.from();
            let message = PaxosMessage::Prepare { ballot, from_slot, released: candidacy.released };
            self.addressing.send(step.actions, voter, message);
        }
    }

    /// Counts this server's own promise towards its candidacy, now that the promise is durable.
    pub(super) fn own_promise(&mut self, step: &mut Step<'_>, ballot: Ballot) {
        let from = match &self.state {
            Phase::Candidate(candidacy) => candidacy.promises.from(),
            _ => return,
        };
        for part in self.promise_parts(ballot, from) {
            self.on_promise(step, self.identity.server, part);
        }
    }

    /// Handles phase 1b. With a majority this server leads.
    pub(super) fn on_promise(&mut self, step: &mut Step<'_>, from: ServerId, promise: Promise) {
        if from != self.identity.server && self.own_ballot() == Some(promise.ballot) {
            self.await_parts(step.at(), &promise);
        }

        match &mut self.state {
            Phase::Candidate(candidacy) if candidacy.promises.ballot() == promise.ballot => {
                candidacy.promises.add(from, promise);
                let voters = self.configs.at(candidacy.promises.from()).voters();
                if candidacy.promises.is_majority_of(&voters) && candidacy.promises.has(self.identity.server)
                {
                    self.become_leader(step);
                }
            }
            Phase::Leader(leading) if leading.proposer.ballot() == promise.ballot => {
                leading.proposer.add_promise(from, promise);
            }
            _ => {}
        }
    }

    /// Begins phase 2, once a majority of the voters of the first slot after the commit index has promised.
    ///
    /// A former leader may still believe that it leads, which is safe: every majority of those voters now has
    /// a member that rejects lower ballots, and that has reported its earlier votes. The proposer checks slot
    /// by slot that the promises suffice, and proposes the values that the promises require
    /// (`Promises::find`).
    fn become_leader(&mut self, step: &mut Step<'_>) {
        let Phase::Candidate(candidacy) = std::mem::replace(&mut self.state, Phase::Follower) else {
            return;
        };
        let ballot = candidacy.promises.ballot();
        assert_eq!(ballot.owner(), self.identity.server, "I3: a server leads at its own ballots only");
        assert!(ballot <= self.acceptor.promised(), "I3: a leader has promised its own ballot");
        assert!(candidacy.promises.has(ballot.owner()), "I3: a ballot is durable before it is used");

        self.failures = 0;
        self.fetch = None;
        self.silences.resume(step.at());

        let by_transfer = !candidacy.released.is_none();
        let leading =
            PaxosLeaderState::new(candidacy.promises, by_transfer, step.at(), &self.options, self.mutations);
        self.state = Phase::Leader(Box::new(leading));
        self.set_view(step, LeaderView { leader: self.identity.server, ballot, leading: false });

        self.begin_round(step);
        self.touch_again(step);
    }

    /// A prepare or a proposal was rejected.
    pub(super) fn on_reject(
        &mut self,
        step: &mut Step<'_>,
        from: ServerId,
        ballot: Ballot,
        promised: Ballot,
        chosen_upto: Slot,
    ) {
        self.see(promised);
        let leading = self.is_leader();
        if !leading && chosen_upto > self.learner.chosen_upto() {
            self.fetch_chosen(step, from, chosen_upto);
        }

        if promised > ballot && self.own_ballot() == Some(ballot) {
            self.fail(step);
            // Another server is a candidate, and an immediate retry would only preempt that server.
            let timeout = self.rng.span(self.options.election_min, self.options.election_max);
            self.election_at = self.election_at.max(step.at().after(timeout));
        }

        self.step_down_if_behind(step, from, chosen_upto);
    }

    /// Steps down to catch up if `from` has a higher commit index (`theirs`), and this leader has too few
    /// usable promises to propose in its next slot. Such a leader can't proceed: its own votes may be lost,
    /// and the other servers are too far ahead to report their votes.
    pub(super) fn step_down_if_behind(&mut self, step: &mut Step<'_>, from: ServerId, theirs: Slot) {
        let Phase::Leader(leading) = &self.state else { return };
        if theirs > self.learner.chosen_upto() && leading.proposer.lacks_promises(&self.configs) {
            self.step_down(step);
            self.fetch_chosen(step, from, theirs);
        }
    }

    /// This candidacy or leadership has failed. A random, growing backoff separates duelling candidates.
    fn fail(&mut self, step: &mut Step<'_>) {
        self.step_down(step);
        self.failures += 1;
        let limit = (BACKOFF * (1 << self.failures.min(DOUBLINGS_LIMIT))).min(BACKOFF_LIMIT);
        let wait = self.rng.span(Duration::ZERO, limit);
        self.election_at = step.at().max(self.grant.until()).after(wait);
    }

    /// Ends this server's leadership or candidacy.
    pub(super) fn step_down(&mut self, step: &mut Step<'_>) {
        let state = std::mem::replace(&mut self.state, Phase::Follower);
        if let Phase::Leader(leading) = state {
            self.clear_leader(step);
            leading.abandon(step.actions, &self.addressing);
        }
        self.await_leader(step);
    }

    /// The other voters of all memberships that govern the slots after this server's commit index.
    pub(super) fn other_voters(&self) -> Vec<ServerId> {
        let open = self.configs.open(self.learner.chosen_upto());
        let mut voters: std::collections::BTreeSet<ServerId> =
            open.flat_map(|config| config.voters()).collect();
        voters.remove(&self.identity.server);
        voters.into_iter().collect()
    }
}
