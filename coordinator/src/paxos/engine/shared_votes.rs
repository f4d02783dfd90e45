//! Lets a follower commit in one round trip if it forms a majority with its leader, as with three voters.
//!
//! While a follower's clients wait for a slot, the leader *shares* its own durable vote with that follower,
//! as an ordinary `Accepted`. Together with the follower's durable vote at the same ballot, the slot is
//! chosen by the paper's definition. The follower applies the slot without waiting for the commit index.
//!
//! So a client may see a slot before the leader knows that the slot is chosen. Whatever the leader decides
//! from its own commit index must allow for the slots whose votes it has shared: the read index, the expiry
//! of sessions, and the memberships whose majorities it relies on.
//!
//! Released versions ignore a vote for another server's ballot, and wait for the commit index.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::{PaxosEngine, Phase, Step, StepResult};
use crate::paxos::ballot::{Ballot, ServerId, Slot, SlotRange};
use crate::paxos::membership::EnsembleConfig;
use crate::paxos::message::PaxosMessage;
use crate::paxos::monotonic_time::MonotonicTime;
use crate::paxos::planted_bugs::PlantedBug;
use crate::paxos::proposer::Proposer;
use crate::paxos::quorum::VoteTally;

/// Tracks which of its own votes a leader has sent to followers. Empty while no follower's client waits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct SharedVotes {
    followers: BTreeMap<ServerId, WaitingFollower>,
    /// The slots above the leader's commit index up to which the leader has sent its own votes to a follower,
    /// each with the time of sending; ascending. A follower may already know these slots as chosen.
    ahead: VecDeque<(Slot, MonotonicTime)>,
}

/// A follower whose clients wait for a slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct WaitingFollower {
    /// The position of the follower's last forwarded entry in the leader's count of queued entries; `None`
    /// once that entry is proposed in a slot.
    queued_entry: Option<u64>,
    /// The highest slot that the follower's clients wait for, apart from the future slot of `queued_entry`.
    awaited: Slot,
    /// The slot up to which the leader has told this follower of its own durable votes.
    shared: Slot,
}

impl SharedVotes {
    /// Records that clients of `follower` wait for `slot`.
    pub fn await_slot(&mut self, follower: ServerId, slot: Slot) {
        let waiting = self.followers.entry(follower).or_default();
        waiting.awaited = waiting.awaited.max(slot);
    }

    /// The highest slot that any follower can know as chosen: the last slot for which the leader has sent a
    /// follower its own vote, or the commit index `chosen_upto` if that is higher.
    pub fn learnable_upto(&self, chosen_upto: Slot) -> Slot {
        self.ahead.back().map_or(chosen_upto, |(slot, _)| chosen_upto.max(*slot))
    }

    /// Notes the slots in which the followers' forwarded entries were proposed. Then drops the followers and
    /// sent votes that concern only slots up to the commit index `chosen_upto`.
    fn update(&mut self, proposer: &Proposer, chosen_upto: Slot) {
        for waiting in self.followers.values_mut() {
            if let Some(entry) = waiting.queued_entry {
                waiting.awaited = proposer.last_proposed();
                waiting.queued_entry = (entry > proposer.assigned()).then_some(entry);
            }
        }

        self.followers.retain(|_, waiting| waiting.queued_entry.is_some() || waiting.awaited > chosen_upto);
        self.ahead.retain(|(slot, _)| *slot > chosen_upto);
    }

    /// The followers that must now be told of the leader's own votes, each with the last slot to tell it of,
    /// which is at most `limit`. Records those votes as sent.
    fn take_due(&mut self, limit: Slot, chosen_upto: Slot, now: MonotonicTime) -> Vec<(ServerId, Slot)> {
        let mut due = Vec::new();
        for (follower, waiting) in &mut self.followers {
            let upto = waiting.awaited.min(limit);
            if upto > waiting.shared.max(chosen_upto) {
                waiting.shared = upto;
                due.push((*follower, upto));
            }
        }

        if let Some(highest) = due.iter().map(|(_, upto)| *upto).max()
            && highest > self.learnable_upto(chosen_upto)
        {
            self.ahead.push_back((highest, now));
        }
        due
    }
}

impl PaxosEngine {
    /// Whether this server and `other` are a majority of the voters in every membership that governs the
    /// slots after the commit index.
    pub(super) fn is_majority_with(&self, other: ServerId) -> bool {
        let mut open = self.configs.open(self.learner.chosen_upto());
        open.all(|config| are_majority([self.identity.server, other], config))
    }

    /// Notes that the leader has just queued entries that `follower` has forwarded. If the two servers form a
    /// majority, the leader will send the follower its own votes for those entries, so that the follower can
    /// commit them sooner.
    pub(super) fn await_forwarded(&mut self, follower: ServerId) {
        let is_useful = self.is_majority_with(follower) || self.mutations.has(PlantedBug::AnyPairChooses);
        if is_useful && let Phase::Leader(leading) = &mut self.state {
            let waiting = leading.shared_votes.followers.entry(follower).or_default();
            waiting.queued_entry = Some(leading.proposer.enqueued());
        }
    }

    /// At the end of a step, sends the leader's durable votes to the followers that wait for them. They are
    /// never sent again, because the commit index follows anyway.
    pub(super) fn share_votes(&mut self, step: &mut Step<'_>) {
        let Phase::Leader(leading) = &mut self.state else { return };
        let chosen_upto = self.learner.chosen_upto();
        leading.shared_votes.update(&leading.proposer, chosen_upto);

        // Find the slot up to which the leader's own votes are durable. A leader votes for each of its
        // proposals in slot order, so that is the slot before its oldest vote that is still being written.
        let durable_upto = match self.outbox.oldest_vote() {
            Some(pending) => pending.minus(1),
            None => leading.proposer.last_proposed(),
        };
        // The follower may commit the slots whose votes it is sent. Stop early enough that the leader knows
        // the membership of the slot after those, which it does up to `alpha` slots beyond its commit index.
        // Otherwise voters that the leader's lease and reads don't count could elect a successor.
        let known_upto = chosen_upto.plus(self.options.alpha).minus(1);

        let ballot = leading.proposer.ballot();
        let limit = durable_upto.min(known_upto);
        for (follower, last) in leading.shared_votes.take_due(limit, chosen_upto, step.at()) {
            let slots = vec![SlotRange { first: chosen_upto.next(), last }];
            self.addressing.send(step.actions, follower, PaxosMessage::Accepted { ballot, slots });
        }
    }

    /// For how long a follower may have known a chosen slot that this leader has not applied; zero on a
    /// follower. The leader's state has every write that was acknowledged longer ago than this.
    pub fn lag_behind_followers(&self, now: MonotonicTime) -> Duration {
        let Phase::Leader(leading) = &self.state else { return Duration::ZERO };
        leading.shared_votes.ahead.front().map_or(Duration::ZERO, |(_, since)| now.since(*since))
    }

    /// Records that the leader at `ballot` has durable votes in `slots`, and so for all its earlier proposals
    /// too.
    pub(super) fn on_shared_votes(&mut self, ballot: Ballot, slots: &[SlotRange]) {
        if let Some(range) = slots.last() {
            self.leader_votes = self.leader_votes.max((ballot, range.last));
        }
    }

    /// On a follower that forms a majority with its leader, applies the slots in which both have a durable
    /// vote, without waiting for the leader's commit index.
    ///
    /// Applying a slot acknowledges clients' writes. That is safe, because the leader's and this follower's
    /// votes are durable and at the same ballot, and the two servers are a majority of the slot's voters. So
    /// every later phase 1 finds the value, even if the leader has been deposed by now.
    pub(super) fn learn_from_shared_votes(&mut self, step: &mut Step<'_>) -> StepResult {
        let (ballot, upto) = self.leader_votes;
        if ballot != self.view.ballot || self.is_witness() {
            return Ok(());
        }

        let pair = [self.identity.server, ballot.owner()];
        // Apply one slot at a time, because a slot's membership is known only from the slots before it.
        while self.learner.chosen_upto() < upto {
            let slot = self.learner.chosen_upto().next();
            let Some(value) = self.acceptor.confirmed_by(slot, ballot) else { break };

            let is_durable =
                !self.outbox.holds_vote(slot) || self.mutations.has(PlantedBug::OwnVoteCountsEarly);
            let is_majority =
                are_majority(pair, self.configs.at(slot)) || self.mutations.has(PlantedBug::AnyPairChooses);
            if !is_durable || !is_majority {
                break;
            }

            self.learner.learn(slot, value.clone(), ballot)?;
            self.deliver(step)?;
        }
        Ok(())
    }
}

fn are_majority(pair: [ServerId; 2], config: &EnsembleConfig) -> bool {
    let mut tally = VoteTally::new();
    for server in pair {
        tally.add(server);
    }
    tally.is_majority_of(config.voter_ids())
}
