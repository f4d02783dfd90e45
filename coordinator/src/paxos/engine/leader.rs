//! The leader: proposes (phase 2a), counts votes, and tracks the progress of its followers.
//!
//! A slot is *open* until it and all earlier slots are known to be chosen. A *witness* votes, but keeps no
//! log. An *uncertain* voter may have lost votes to corruption, so its promise can't show that a slot is
//! free.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::addressing::EnvelopeAddressing;
use super::commit_index::CommitAnnouncements;
use super::keep_alive::TouchRegistry;
use super::read_barrier::LeaderReadBarriers;
use super::reconfiguration::PendingMembershipChange;
use super::shared_votes::SharedVotes;
use super::transfer::LeadershipTransfer;
use super::{PaxosEngine, Phase, Step, StepResult};
use crate::paxos::ballot::{Ballot, ServerId, Slot, SlotRange};
use crate::paxos::event::{LeaderView, PaxosActions, PaxosOptions};
use crate::paxos::learner::Learner;
use crate::paxos::lease::LeaderLease;
use crate::paxos::membership::{ConfigHistory, EnsembleConfig, EnsembleRole};
use crate::paxos::message::{HeartbeatAck, PaxosMessage};
use crate::paxos::monotonic_time::MonotonicTime;
use crate::paxos::planted_bugs::PlantedBugs;
use crate::paxos::proposer::{ProposalContext, Proposer};
use crate::paxos::value::SlotValue;
use crate::paxos::value_choice::Promises;

/// The leader's record of another member's replication progress.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct MemberProgress {
    /// The slot up to which the member has applied the chosen values, and has them on disk.
    pub applied: Slot,
    /// The commit index that the member has stored on disk, and so would still know after a crash.
    known: Slot,
    /// The member's lag in slots at its last acknowledgement.
    pub lag: u64,
    /// The leader's commit index at an earlier acknowledgement, and the deadline for the member to reach that
    /// slot.
    goal: Option<(Slot, MonotonicTime)>,
    /// Whether the member has reached an earlier commit index of the leader (its last `goal`) within an
    /// election timeout. The lag alone can't show that the member keeps up, since under load a learner always
    /// lacks the newest slots.
    pub keeps_pace: bool,
    /// When the member first acknowledged a heartbeat of this leader.
    pub first_heard: MonotonicTime,
    /// When the member last acknowledged a heartbeat.
    pub heard: MonotonicTime,
    /// When the member last acknowledged a heartbeat while it was caught up.
    pub caught_up_at: Option<MonotonicTime>,
}

impl MemberProgress {
    fn update(&mut self, ack: &HeartbeatAck, chosen_upto: Slot, now: MonotonicTime, options: &PaxosOptions) {
        self.applied = self.applied.max(ack.applied_upto);
        self.known = self.known.max(ack.known_upto);
        self.lag = chosen_upto.since(self.applied);
        self.heard = now;

        let goal = self.goal.filter(|(_, deadline)| now < *deadline);
        if goal.is_none_or(|(slot, _)| slot <= self.applied) {
            self.keeps_pace = goal.is_some();
            self.goal = Some((chosen_upto, now.after(options.election_max)));
        }

        if self.lag == 0 || self.keeps_pace {
            self.caught_up_at = Some(now);
        }
    }
}

/// The state that a server has only while it leads at one ballot.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct PaxosLeaderState {
    pub proposer: Proposer,
    pub leader_lease: LeaderLease,
    /// Whether this leader's first own entry (`LeaderStart`) is applied. From then on the leader has applied
    /// all that earlier leaders got chosen, and may serve reads.
    pub started: bool,
    pub members: BTreeMap<ServerId, MemberProgress>,
    pub keep_alives: TouchRegistry,
    pub barriers: LeaderReadBarriers,
    pub transfer: Option<LeadershipTransfer>,
    /// A slot that was chosen before the leader's own vote was durable, and when that was noticed. Used to
    /// detect that the leader's disk is slower than the others.
    pub chosen_without: Option<(Slot, MonotonicTime)>,
    pub change: Option<PendingMembershipChange>,
    /// When this leadership began.
    pub since: MonotonicTime,
    /// Whether this leadership began by a transfer, rather than after the former leader was silent for a
    /// lease.
    pub by_transfer: bool,
    /// When the next periodic heartbeat round is due. The extra rounds that confirm reads don't postpone it,
    /// or steady reads would keep the checks in `tick_leader` from ever running.
    heartbeat_at: MonotonicTime,
    pub announcements: CommitAnnouncements,
    pub shared_votes: SharedVotes,
    prepare_at: MonotonicTime,
    /// When a majority last voted for a proposal of this leader.
    chosen_at: MonotonicTime,
}

impl PaxosLeaderState {
    /// The state of a leader whose phase 1 has just succeeded.
    pub fn new(
        promises: Promises,
        by_transfer: bool,
        now: MonotonicTime,
        options: &PaxosOptions,
        mutations: PlantedBugs,
    ) -> Self {
        Self {
            proposer: Proposer::new(promises.ballot(), promises, mutations),
            leader_lease: LeaderLease::new(now, mutations),
            started: false,
            members: BTreeMap::new(),
            keep_alives: TouchRegistry::default(),
            barriers: LeaderReadBarriers::default(),
            transfer: None,
            chosen_without: None,
            change: None,
            since: now,
            by_transfer,
            heartbeat_at: now.after(options.heartbeat),
            announcements: CommitAnnouncements::new(),
            shared_votes: SharedVotes::default(),
            prepare_at: now,
            chosen_at: now,
        }
    }

    /// Until when this leader may rely on its lease.
    pub fn lease_until(
        &self,
        configs: &ConfigHistory,
        learner: &Learner,
        options: &PaxosOptions,
    ) -> MonotonicTime {
        self.leader_lease.lease_until(configs.open(learner.chosen_upto()), options)
    }

    /// Drops the state of a member that has restarted.
    pub fn reset(&mut self, server: ServerId) {
        self.leader_lease.reset(server);
        self.members.remove(&server);
        self.keep_alives.reset(server);
    }

    pub fn deadline(&self, options: &PaxosOptions) -> MonotonicTime {
        let transfer = self.transfer.as_ref().map_or(MonotonicTime::NEVER, LeadershipTransfer::until);
        self.heartbeat_at.min(self.proposer.next_resend(options)).min(transfer).min(self.announcements.due())
    }

    /// Fails the reads and the membership change that were waiting for this leader.
    pub fn abandon(self, actions: &mut PaxosActions, addressing: &EnvelopeAddressing) {
        self.barriers.abandon(actions, addressing);
        if let Some(change) = self.change {
            change.abandon(actions);
        }
    }
}

impl PaxosEngine {
    /// Queues entries on the leader, or forwards them to it.
    pub(super) fn propose(&mut self, step: &mut Step<'_>, entries: Vec<Bytes>) {
        if let Phase::Leader(leading) = &mut self.state {
            leading.proposer.enqueue(entries, &self.options);
        } else if !self.view.leader.is_none() && !self.is_witness() {
            self.forward(step, entries);
        }
    }

    /// Forwards clients' log entries to the leader, split into messages of at most `batch_entries` entries
    /// and `batch_bytes` bytes.
    fn forward(&mut self, step: &mut Step<'_>, entries: Vec<Bytes>) {
        let mut piece = Vec::new();
        let mut bytes = 0;
        for entry in entries {
            let full =
                piece.len() == self.options.batch_entries || bytes + entry.len() > self.options.batch_bytes;
            if full && !piece.is_empty() {
                let entries = std::mem::take(&mut piece);
                self.addressing.send(step.actions, self.view.leader, PaxosMessage::Forward { entries });
                bytes = 0;
            }
            bytes += entry.len();
            piece.push(entry);
        }

        if !piece.is_empty() {
            self.addressing.send(step.actions, self.view.leader, PaxosMessage::Forward { entries: piece });
        }
    }

    /// Queues the entries that a follower has forwarded. A server that no longer leads drops them, because
    /// the follower retries.
    pub(super) fn on_forward(&mut self, step: &Step<'_>, from: ServerId, entries: Vec<Bytes>) {
        if let Phase::Leader(leading) = &mut self.state {
            leading.announcements.wait(from, step.at(), &self.options);
            leading.proposer.enqueue(entries, &self.options);
            self.await_forwarded(from);
        }
    }

    /// Phase 2a: sends new proposals to the voters, until none is ready or the limit of slots and bytes in
    /// flight (the window) is reached.
    pub(super) fn fill_window(&mut self, step: &mut Step<'_>) -> StepResult {
        loop {
            let push_upto = self.push_upto();
            let Phase::Leader(leading) = &mut self.state else { return Ok(()) };
            let view = ProposalContext {
                learner: &self.learner,
                configs: &self.configs,
                options: &self.options,
                disk_free: self.outbox.is_idle(),
                paused: leading.transfer.is_some(),
                push_upto,
            };
            let Some((slot, value)) = leading.proposer.next_proposal(step.now, &view) else { return Ok(()) };
            let ballot = leading.proposer.ballot();
            let ahead = slot.since(self.learner.chosen_upto());
            assert!(ahead <= self.options.alpha, "I11: the membership of a proposed slot is known");

            leading.announcements.sent_to_all(self.learner.chosen_upto());
            for voter in self.acceptors_of(slot, step.at()) {
                self.send_accept(step, voter, ballot, slot, value.clone());
            }

            let has_voted = self.vote(ballot, slot, &value)?;
            if !has_voted {
                // This server has promised a higher ballot meanwhile.
                self.step_down(step);
            }
        }
    }

    fn send_accept(
        &mut self,
        step: &mut Step<'_>,
        to: ServerId,
        ballot: Ballot,
        slot: Slot,
        value: SlotValue,
    ) {
        assert_eq!(ballot.owner(), self.identity.server, "I3: only its owner proposes at a ballot");
        assert_ne!(to, self.identity.server, "a leader votes without a message");
        if let Phase::Leader(leading) = &mut self.state {
            leading.announcements.sent_to(to, self.learner.chosen_upto());
        }
        let chosen_upto = self.chosen_for(to);
        self.addressing.send(step.actions, to, PaxosMessage::Accept { ballot, slot, value, chosen_upto });
    }

    /// The recipients of a proposal: the voters of the slot's membership. A witness (a voter without a tree)
    /// is included only while a voter with a tree isn't responding (Cheap Paxos' auxiliary acceptor).
    fn acceptors_of(&self, slot: Slot, now: MonotonicTime) -> Vec<ServerId> {
        let config = self.configs.at(slot);
        let Phase::Leader(leading) = &self.state else { return Vec::new() };
        let timeout = self.options.heartbeat * 3;
        let responds =
            |id: ServerId| leading.members.get(&id).is_some_and(|member| member.heard.after(timeout) > now);
        let others = config.members.iter().filter(|member| member.id != self.identity.server);
        let all_respond = others
            .clone()
            .filter(|member| member.role == EnsembleRole::Voter)
            .all(|member| responds(member.id));

        others
            .filter(|member| match member.role {
                EnsembleRole::Voter => true,
                EnsembleRole::Witness => !all_respond,
                EnsembleRole::Learner | EnsembleRole::Aspirant => false,
            })
            .map(|member| member.id)
            .collect()
    }

    /// The commit index to send to `to`. A witness (a voter without a log) deletes its votes up to the index
    /// that it gets, so it is sent the lowest index that any voter with a tree has stored.
    pub(super) fn chosen_for(&self, to: ServerId) -> Slot {
        let chosen_upto = self.learner.chosen_upto();
        let stateless =
            |config: &std::sync::Arc<EnsembleConfig>| config.role(to).is_some_and(|role| !role.holds_state());
        if self.configs.open(chosen_upto).any(stateless) { self.known_by_all() } else { chosen_upto }
    }

    /// The lowest commit index that any voter with a tree has stored on disk, among the memberships that
    /// govern the next slots. No such voter will send a prepare for the slots up to there, so a witness (a
    /// voter without a tree) may delete its votes in them.
    fn known_by_all(&self) -> Slot {
        let chosen_upto = self.learner.chosen_upto();
        let open = self.configs.open(chosen_upto);
        let full =
            open.flat_map(|config| config.members.iter().filter(|member| member.role == EnsembleRole::Voter));
        full.map(|member| self.known_by(member.id)).min().unwrap_or(Slot::ZERO)
    }

    /// The commit index that the member `id` has stored on disk, and so would know after a crash, as far as
    /// this leader has heard.
    pub(super) fn known_by(&self, id: ServerId) -> Slot {
        let Phase::Leader(leading) = &self.state else { return Slot::ZERO };
        if id == self.identity.server {
            return self.outbox.known_upto();
        }
        leading.members.get(&id).map_or(Slot::ZERO, |member| member.known)
    }

    /// Phase 2b: counts durable votes, this server's own or another's.
    pub(super) fn count_votes(
        &mut self,
        step: &mut Step<'_>,
        from: ServerId,
        ballot: Ballot,
        slots: &[SlotRange],
    ) -> StepResult {
        let Phase::Leader(leading) = &mut self.state else { return Ok(()) };
        if leading.proposer.ballot() != ballot {
            return Ok(());
        }

        let chosen = leading.proposer.vote(from, slots, &self.configs);
        if chosen.is_empty() {
            return Ok(());
        }

        leading.chosen_at = step.at();
        for (slot, value) in chosen {
            self.learner.learn(slot, value, ballot)?;
        }
        self.deliver(step)
    }

    /// Called when the commit index has risen to `upto`. On the leader, continues what was waiting for that:
    /// the start of the leadership, session keep-alives, reads, a membership change and a leadership
    /// transfer.
    pub(super) fn on_prefix_grown(&mut self, step: &mut Step<'_>, upto: Slot) {
        let Phase::Leader(leading) = &mut self.state else { return };
        leading.proposer.chosen(upto);

        // `LeaderStart` is this leader's first own value, proposed after all values that an earlier leader
        // may have had chosen. Once `LeaderStart` and all earlier slots are chosen, every acknowledged write
        // is applied here.
        let start = leading.proposer.start();
        if !leading.started && start != Slot::ZERO && start <= upto {
            leading.started = true;
            let ballot = leading.proposer.ballot();
            self.set_view(step, LeaderView { leader: self.identity.server, ballot, leading: true });
        }

        self.register_own_touches(step);
        self.advance_barriers(step);
        self.advance_change(step);
        self.advance_transfer(step);
    }

    /// Handles the leader's timers.
    pub(super) fn tick_leader(&mut self, step: &mut Step<'_>) -> StepResult {
        let Phase::Leader(leading) = &mut self.state else { return Ok(()) };
        if leading.heartbeat_at <= step.at() {
            leading.heartbeat_at = step.at().after(self.options.heartbeat);
            let confirmed = leading.leader_lease.confirmed_at(self.configs.open(self.learner.chosen_upto()));
            let timeout = self.options.election_max + self.stalls.stretch(step.at(), &self.options);
            // Votes also show that a majority is reachable, which matters because a leader that is busy with
            // large values sends its heartbeats late. But votes extend no lease, and confirm no read.
            if confirmed.max(leading.chosen_at).after(timeout) <= step.at() {
                // Without a majority for this long, another server may be leading already.
                self.step_down(step);
                return Ok(());
            }

            self.silences.count(self.configs.latest().1, self.identity.server, step.at());
            self.begin_round(step);
            self.request_promises(step);
            self.watch_disk(step);
            self.flush_change_again();
            self.change_automatically(step);
        }

        self.resend_proposals(step);
        self.advance_transfer(step);
        Ok(())
    }

    /// Resends overdue proposals to the voters that have not voted.
    fn resend_proposals(&mut self, step: &mut Step<'_>) {
        let Phase::Leader(leading) = &mut self.state else { return };
        let ballot = leading.proposer.ballot();
        for (voter, slot, value) in leading.proposer.overdue(step.at(), &self.options, &self.configs) {
            if voter != self.identity.server {
                self.send_accept(step, voter, ballot, slot, value);
            }
        }
    }

    /// Resends the prepare if the next proposal lacks promises. The prepare goes to voters that haven't
    /// promised, such as those of a new membership, and to voters whose promise said that corruption may have
    /// destroyed their votes, including this server.
    fn request_promises(&mut self, step: &mut Step<'_>) {
        let others = self.other_voters();
        let Phase::Leader(leading) = &mut self.state else { return };
        let proposer = &leading.proposer;
        if leading.prepare_at > step.at() || !proposer.lacks_promises(&self.configs) {
            return;
        }

        let ballot = proposer.ballot();
        let from_slot = self.learner.chosen_upto().next();
        let helps = |voter: &ServerId| !proposer.promises().has(*voter) || proposer.was_uncertain(*voter);
        for voter in others.into_iter().filter(helps) {
            let message = PaxosMessage::Prepare { ballot, from_slot, released: Ballot::NONE };
            self.addressing.send(step.actions, voter, message);
        }

        let renews_own_promise = helps(&self.identity.server) && !self.acceptor.is_uncertain();
        leading.prepare_at = step.at().after(self.options.resend);
        if renews_own_promise {
            for part in self.promise_parts(ballot, from_slot) {
                self.on_promise(step, self.identity.server, part);
            }
        }
    }

    /// Handles a member's acknowledgement of a heartbeat.
    pub(super) fn on_heartbeat_ack(
        &mut self,
        step: &mut Step<'_>,
        from: ServerId,
        ack: HeartbeatAck,
        config_slot: Slot,
    ) -> StepResult {
        let Phase::Leader(leading) = &mut self.state else { return Ok(()) };
        if leading.proposer.ballot() != ack.ballot {
            return Ok(());
        }

        let confirmed_at = |leader_lease: &LeaderLease| {
            leader_lease.confirmed_at(self.configs.open(self.learner.chosen_upto()))
        };
        let before = confirmed_at(&leading.leader_lease);
        leading.leader_lease.acknowledge(from, ack.round, step.at());
        let confirmed = confirmed_at(&leading.leader_lease);
        leading.leader_lease.sample_clock(from, ack.round, ack.clock, step.at(), &self.options);

        let progress = leading
            .members
            .entry(from)
            .or_insert(MemberProgress { first_heard: step.at(), ..MemberProgress::default() });
        progress.update(&ack, self.learner.chosen_upto(), step.at(), &self.options);
        self.silences.end(from);
        if confirmed > before {
            self.sample_round_trip(confirmed, step.at(), 1);
        }

        let has_new_touches = self.touched(step, from, ack.touches, ack.payload);
        if has_new_touches {
            // The follower's clients get no response to their pings until a heartbeat confirms these session
            // keep-alives, so send one now. Followers limit how often they send a new batch, which bounds
            // these heartbeats.
            self.send_heartbeat(step, from);
        }

        self.inform_witness(step, from, config_slot);
        self.advance_barriers(step);
        self.advance_change(step);
        self.advance_transfer(step);
        self.step_down_if_behind(step, from, ack.applied_upto);
        self.on_digest_of(step, from, ack.digest)
    }
}
