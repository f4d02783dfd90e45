//! Membership changes on the leader.
//!
//! One change is made at a time. A membership chosen in slot `i` governs from slot `i + alpha` on, and an
//! idle leader fills the slots between with no-ops. Before the leader proposes in a slot of the new
//! membership, it needs promises from that membership's majority. Until the change is complete, the lease and
//! reads need majorities of both memberships.
//!
//! A change is complete when the new voters would know after a crash that the new membership governs. Only
//! then may the former voters be stopped. A server stores its commit index only with its next vote, so the
//! leader adds no-ops.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{PaxosEngine, Phase, Step};
use crate::paxos::ballot::{ServerId, Slot};
use crate::paxos::event::{ChangeError, MembershipChangeId, PaxosAction, PaxosActions};
use crate::paxos::membership::{
    EnsembleConfig, EnsembleRole, MembershipChange, apply_change, has_live_majority,
};
use crate::paxos::message::PaxosMessage;
use crate::paxos::monotonic_time::MonotonicTime;
use crate::paxos::planted_bugs::PlantedBug;
use crate::paxos::spare_eviction::{self, SILENCE_MIN};
use crate::paxos::value::SlotValue;

/// A membership change that this leader has begun.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct PendingMembershipChange {
    /// The request; `None` for an automatic change.
    id: Option<MembershipChangeId>,
    config: Arc<EnsembleConfig>,
    /// The slot of the latest no-op that the leader proposes to complete the change; 0 before the first. A
    /// voter stores its commit index only with a vote, so the no-op makes the voters store that the new
    /// membership is in force.
    flush_slot: Slot,
}

impl PendingMembershipChange {
    /// Reports an unknown outcome to the requester, because the leadership has ended.
    pub fn abandon(self, actions: &mut PaxosActions) {
        if let Some(id) = self.id {
            actions.push(PaxosAction::Reconfigured { id, outcome: Err(ChangeError::Unknown) });
        }
    }
}

impl PaxosEngine {
    pub(super) fn reconfigure(
        &mut self,
        step: &mut Step<'_>,
        id: MembershipChangeId,
        change: &MembershipChange,
    ) {
        match self.begin_change(step.at(), Some(id), change) {
            Ok(true) => {}
            Ok(false) => step.act(PaxosAction::Reconfigured { id, outcome: Ok(()) }),
            Err(error) => step.act(PaxosAction::Reconfigured { id, outcome: Err(error) }),
        }
    }

    /// Begins a change; false if there is nothing to change or to wait for.
    pub(super) fn begin_change(
        &mut self,
        now: MonotonicTime,
        id: Option<MembershipChangeId>,
        change: &MembershipChange,
    ) -> Result<bool, ChangeError> {
        let next = self.check_change(now, change)?;
        if next.is_none() && (self.is_changing() || self.is_membership_durable(now)) {
            return Ok(false);
        }

        let Phase::Leader(leading) = &mut self.state else { unreachable!("only a leader passes the check") };
        let config = match next {
            Some(mut config) => {
                let (_, before) = self.configs.latest();
                match id {
                    Some(_) => config.record_requested_change(before),
                    None => config.record_automatic_change(before),
                }
                spare_eviction::pass_on_records(before, change, &mut config);

                let config = Arc::new(config);
                leading.proposer.enqueue_config(config.clone());
                config
            }
            // The membership is already as requested, but a former leader may not have completed the change,
            // so wait until the change is durable.
            None => self.configs.latest().1.clone(),
        };
        leading.change = Some(PendingMembershipChange { id, config, flush_slot: Slot::ZERO });
        Ok(true)
    }

    /// Checks that a change may begin now, and returns the resulting membership; `None` if nothing would
    /// change.
    pub(super) fn check_change(
        &self,
        now: MonotonicTime,
        change: &MembershipChange,
    ) -> Result<Option<EnsembleConfig>, ChangeError> {
        if !matches!(&self.state, Phase::Leader(leading) if leading.started && leading.transfer.is_none()) {
            return Err(ChangeError::NotLeader { leader: self.view.leader });
        }

        let (_, latest) = self.configs.latest();
        if let MembershipChange::Join { member } = change
            && member.token != 0
            && latest.members.iter().any(|known| known.token == member.token)
        {
            // This join request repeats one that has succeeded.
            return Ok(None);
        }
        if self.is_changing() {
            return Err(ChangeError::InProgress);
        }

        let mut config = match change {
            MembershipChange::Join { member } => {
                let silent = self.silences.witnessed_for(SILENCE_MIN.max(self.options.election_max));
                spare_eviction::admit(latest, member, &silent)?
            }
            _ => apply_change(latest, change)?,
        };
        if config == **latest {
            return Ok(None);
        }
        if !has_live_majority(&config, &self.live_members(now)) {
            return Err(ChangeError::NoQuorum);
        }

        if self.mutations.has(PlantedBug::ServerIdReused) {
            config = EnsembleConfig::founding(config.members);
        }
        Ok(Some(config))
    }

    /// Whether this server knows of a membership change in progress.
    pub fn is_changing(&self) -> bool {
        let begun = match &self.state {
            Phase::Leader(leading) => leading.change.is_some() || leading.proposer.has_config(),
            _ => false,
        };
        begun || self.configs.pending(self.learner.chosen_upto())
    }

    /// The members that respond to this leader, and either lag by at most `PaxosOptions::alpha` slots or
    /// reach each commit index within an election timeout. Includes the leader.
    pub fn live_members(&self, now: MonotonicTime) -> BTreeSet<ServerId> {
        self.members_within(now, self.options.alpha)
    }

    /// The members that respond to this leader, and either lag by at most `lag` slots or reach each commit
    /// index within an election timeout. Includes the leader.
    pub fn members_within(&self, now: MonotonicTime, lag: u64) -> BTreeSet<ServerId> {
        let Phase::Leader(leading) = &self.state else { return BTreeSet::new() };
        let (_, latest) = self.configs.latest();
        let stateless = |id: ServerId| latest.role(id).is_some_and(|role| !role.holds_state());
        let responding = leading.members.iter().filter(|(id, member)| {
            let is_close = stateless(**id) || member.keeps_pace || member.lag <= lag;
            member.heard.after(self.options.election_max) > now && is_close
        });
        responding.map(|(id, _)| *id).chain([self.identity.server]).collect()
    }

    /// The slot up to which an idle leader proposes no-ops, so that a membership change takes effect.
    pub(super) fn push_upto(&self) -> Slot {
        let (slot, _) = self.configs.latest();
        if self.configs.pending(self.learner.chosen_upto()) {
            return self.configs.governs_from(slot);
        }

        let Phase::Leader(leading) = &self.state else { return Slot::ZERO };
        leading.change.as_ref().map_or(Slot::ZERO, |change| change.flush_slot)
    }

    /// Whether the latest membership could elect a leader without the previous membership, even after a power
    /// cut.
    fn is_membership_durable(&self, now: MonotonicTime) -> bool {
        let (slot, latest) = self.configs.latest();
        if slot == Slot::ZERO {
            return true;
        }

        let knows = |id: &ServerId| self.known_by(*id) >= self.configs.governs_from(slot);
        let mut counted: BTreeSet<ServerId> = latest.voters().into_iter().filter(knows).collect();

        // A witness has no log and can't lead, but votes for whichever other voter runs for election. So a
        // witness counts towards the new majority only if every responding voter with a log knows the new
        // membership.
        let responding = self.members_within(now, u64::MAX);
        if responding.iter().filter(|id| latest.may_lead(**id)).all(knows) {
            counted.extend(responding.iter().filter(|id| latest.role(**id) == Some(EnsembleRole::Witness)));
        }
        has_live_majority(latest, &counted)
    }

    /// Has the leader propose another no-op while a membership change isn't durable yet. A voter stores its
    /// commit index only with a vote, and a lagging voter may have stored too low an index with the last
    /// no-op.
    pub(super) fn flush_change_again(&mut self) {
        if let Phase::Leader(leading) = &mut self.state
            && let Some(change) = &mut leading.change
            && change.config == *self.configs.latest().1
        {
            change.flush_slot = self.learner.chosen_upto().next();
        }
    }

    /// Completes a pending change if it has become durable, and hands over the leadership if this leader was
    /// removed. Called when the commit index rises here or on a member.
    pub(super) fn advance_change(&mut self, step: &mut Step<'_>) {
        if self.configs.pending(self.learner.chosen_upto()) {
            return;
        }

        let (slot, latest) = self.configs.latest();
        let is_durable = self.is_changing() && self.is_membership_durable(step.at());
        let Phase::Leader(leading) = &mut self.state else { return };
        if let Some(change) = &mut leading.change
            && change.config == *latest
        {
            if !is_durable {
                // The new membership isn't durable on its voters yet, so propose a no-op, with which they
                // store it as in force. Even a leader that the change removes keeps leading until then. That
                // is safe, since only the new voters' votes count.
                change.flush_slot = change.flush_slot.max(self.configs.governs_from(slot).next());
                return;
            }
            if let Some(id) = change.id {
                step.act(PaxosAction::Reconfigured { id, outcome: Ok(()) });
            }
            leading.change = None;
        }

        let removed = !latest.may_lead(self.identity.server);
        if removed && leading.started && leading.transfer.is_none() {
            self.transfer(step, None);
            if matches!(&self.state, Phase::Leader(leading) if leading.transfer.is_none()) {
                self.step_down(step);
            }
        }
    }

    /// Sends the latest membership to the member `to`, if that is a witness and its own latest membership is
    /// from the older slot `config_slot`. A witness applies no log, so it can't learn memberships from there.
    pub(super) fn inform_witness(&mut self, step: &mut Step<'_>, to: ServerId, config_slot: Slot) {
        let (slot, latest) = self.configs.latest();
        if slot > config_slot && latest.role(to).is_some_and(|role| !role.holds_state()) {
            let values = vec![SlotValue::Config { config: latest.clone(), time: step.now.wall }];
            let chosen_upto = self.learner.chosen_upto();
            self.addressing.send(step.actions, to, PaxosMessage::Chosen { first: slot, values, chosen_upto });
        }
    }

    /// Whether this server's log hasn't reached the membership that admitted it yet. The memberships that it
    /// knows are then outdated, and their members may all be gone.
    fn is_before_entry(&self) -> bool {
        self.configs.latest().1.next_id <= self.identity.server
    }

    /// The servers from which chosen values can be fetched.
    pub(super) fn sources(&self) -> BTreeSet<ServerId> {
        if self.is_before_entry() {
            return self.entry.members.iter().map(|member| member.id).collect();
        }
        self.configs.everyone(self.learner.chosen_upto())
    }

    /// Emits `PaxosAction::Peers` if the set of servers to connect to has changed. That set has the members
    /// of the latest membership, and of earlier memberships that still govern a slot.
    pub(super) fn report_peers(&mut self, step: &mut Step<'_>) {
        let (_, latest) = self.configs.latest();
        let mut peers = latest.as_ref().clone();
        for config in self.configs.open(self.learner.chosen_upto()) {
            let gone = config.members.iter().filter(|member| latest.member(member.id).is_none());
            peers.members.extend(gone.cloned());
        }
        if self.is_before_entry() {
            peers.members.retain(|member| self.entry.member(member.id).is_none());
            peers.members.extend(self.entry.members.iter().cloned());
        }

        peers.members.sort();
        peers.members.dedup_by_key(|member| member.id);
        if peers != self.reported_peers {
            self.reported_peers = peers.clone();
            step.act(PaxosAction::Peers(peers));
        }
    }
}
