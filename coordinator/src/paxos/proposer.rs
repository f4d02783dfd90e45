//! The proposer: phase 1 once per leadership, and phase 2 pipelined in a window of slots.
//!
//! The proposer first proposes, slot by slot, the values that the promises of phase 1 require (rule P2c of
//! "Paxos Made Simple"), then a `LeaderStart` entry that marks the start of its leadership, and then clients'
//! entries. It does no I/O: the engine sends the proposals, and passes the durable votes back.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;

use super::ballot::{Ballot, ServerId, Slot, SlotRange};
use super::event::PaxosOptions;
use super::learner::Learner;
use super::membership::{ConfigHistory, EnsembleConfig};
use super::monotonic_time::{ClockReadings, MonotonicTime};
use super::planted_bugs::{PlantedBug, PlantedBugs};
use super::quorum::VoteTally;
use super::value::SlotValue;
use super::value_choice::{Promises, ValueConstraint};

/// A proposal that is not known to be chosen yet.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct InFlightProposal {
    value: SlotValue,
    /// The approximate size of the value.
    bytes: usize,
    votes: VoteTally,
    sent: MonotonicTime,
}

/// Entries waiting for a slot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Queue {
    entries: VecDeque<Bytes>,
    bytes: usize,
}

impl Queue {
    fn push(&mut self, entry: Bytes) {
        self.bytes += entry.len();
        self.entries.push_back(entry);
    }

    /// Whether a whole batch is waiting.
    fn fills_batch(&self, options: &PaxosOptions) -> bool {
        self.entries.len() >= options.batch_entries || self.bytes >= options.batch_bytes
    }

    /// The entries of the next batch: at least one, if there is any.
    fn take_batch(&mut self, options: &PaxosOptions) -> Vec<Bytes> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while let Some(entry) = self.entries.front() {
            let full = batch.len() >= options.batch_entries || bytes + entry.len() > options.batch_bytes;
            if full && !batch.is_empty() {
                break;
            }
            bytes += entry.len();
            batch.extend(self.entries.pop_front());
        }

        self.bytes -= bytes;
        assert!(self.bytes == 0 || !self.entries.is_empty(), "an empty queue counts no bytes");
        batch
    }
}

/// The engine state that the proposer reads to pick its next proposal.
pub(super) struct ProposalContext<'a> {
    /// The chosen values.
    pub learner: &'a Learner,
    /// The voters of each slot.
    pub configs: &'a ConfigHistory,
    pub options: &'a PaxosOptions,
    /// Whether this server's own disk is idle, so that a batch would not wait for it.
    pub disk_free: bool,
    /// Whether new entries must wait, during a leadership transfer.
    pub paused: bool,
    /// If idle, the proposer fills the slots up to here with no-ops, which brings a membership into force.
    pub push_upto: Slot,
}

/// The Multi-Paxos proposer of one leadership: the proposals at one ballot.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Proposer {
    ballot: Ballot,
    promises: Promises,
    /// The next slot to be proposed.
    next: Slot,
    in_flight: BTreeMap<Slot, InFlightProposal>,
    queue: Queue,
    /// The number of clients' entries that were taken from the queue and proposed in a slot at this ballot.
    assigned: u64,
    /// A membership to be proposed before the queued entries.
    config: Option<Arc<EnsembleConfig>>,
    /// The slot of this leader's first own entry, `LeaderStart`; 0 until that is proposed.
    start: Slot,
    mutations: PlantedBugs,
}

impl Proposer {
    /// A proposer whose phase 1 has succeeded for the first slot after the commit index.
    pub fn new(ballot: Ballot, promises: Promises, mutations: PlantedBugs) -> Self {
        assert_eq!(ballot, promises.ballot(), "I4: a proposer relies on promises for its own ballot");
        let next = promises.from();
        Self {
            ballot,
            promises,
            next,
            in_flight: BTreeMap::new(),
            queue: Queue::default(),
            assigned: 0,
            config: None,
            start: Slot::ZERO,
            mutations,
        }
    }

    pub fn ballot(&self) -> Ballot {
        self.ballot
    }

    pub fn promises(&self) -> &Promises {
        &self.promises
    }

    /// Adds an acceptor's promise, or a part of it.
    pub fn add_promise(&mut self, server: ServerId, promise: super::message::Promise) {
        self.promises.add(server, promise);
    }

    /// The highest slot proposed; 0 until this leader's first own entry, `LeaderStart`, is proposed.
    pub fn last_proposed(&self) -> Slot {
        if self.start == Slot::ZERO { Slot::ZERO } else { self.next.minus(1) }
    }

    /// The slot of this leader's first own entry, `LeaderStart`; 0 until that is proposed.
    pub fn start(&self) -> Slot {
        self.start
    }

    /// Queues entries. Those beyond the limit are dropped.
    pub fn enqueue(&mut self, entries: impl IntoIterator<Item = Bytes>, options: &PaxosOptions) {
        for entry in entries {
            if self.queue.entries.len() >= options.queue_entries {
                return;
            }
            self.queue.push(entry);
        }
    }

    /// The number of entries queued at this ballot so far.
    pub fn enqueued(&self) -> u64 {
        self.assigned + self.queue.entries.len() as u64
    }

    /// The number of entries that have got a slot at this ballot.
    pub fn assigned(&self) -> u64 {
        self.assigned
    }

    /// Queues a membership, which is proposed before the queued entries.
    pub fn enqueue_config(&mut self, config: Arc<EnsembleConfig>) {
        self.config = Some(config);
    }

    /// Whether a membership is queued or in flight.
    pub fn has_config(&self) -> bool {
        self.config.is_some() || self.in_flight.values().any(|proposal| proposal.value.config().is_some())
    }

    /// Whether no proposal is in flight.
    pub fn is_quiet(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// The next proposal, if one can be made now. The proposal is recorded as sent.
    pub(super) fn next_proposal(
        &mut self,
        now: ClockReadings,
        view: &ProposalContext<'_>,
    ) -> Option<(Slot, SlotValue)> {
        self.next = self.next.max(view.learner.chosen_upto().next());
        while view.learner.value(self.next).is_some() {
            self.next = self.next.next();
        }

        let slot = self.next;
        // Propose at most `window` slots beyond the commit index, and never more than `alpha`. A membership
        // takes effect `alpha` slots after it is chosen, so the voters of later slots aren't known yet.
        if slot.since(view.learner.chosen_upto()) > view.options.window.min(view.options.alpha) {
            return None;
        }
        if self.bytes_in_flight() >= view.options.window_bytes {
            return None;
        }

        assert!(slot >= self.promises.from(), "I4: phase 1 covers every proposed slot");
        let value = match self.promises.find(slot, view.configs.at(slot).voter_ids()) {
            ValueConstraint::Unknown => return None,
            ValueConstraint::Bound(value) => value,
            // Fill a free slot below the last reported vote with a no-op. This leader's first own entry,
            // `LeaderStart`, must follow every value that may be chosen, since reads are served once that
            // entry is applied.
            ValueConstraint::Free if slot <= self.promises.highest_reported() => SlotValue::Noop,
            ValueConstraint::Free => self.own_value(slot, now, view)?,
        };

        self.next = slot.next();
        let proposal = InFlightProposal {
            value: value.clone(),
            bytes: value.weight(),
            votes: VoteTally::new(),
            sent: now.at,
        };
        let earlier = self.in_flight.insert(slot, proposal);
        // A slot is proposed only once per ballot. The exception is `Slot::MAX`, since slot numbers stop
        // rising there.
        assert!(earlier.is_none() || slot == Slot::MAX, "I3: a ballot proposes once per slot");
        Some((slot, value))
    }

    /// The value for a slot that no earlier ballot constrains.
    fn own_value(&mut self, slot: Slot, now: ClockReadings, view: &ProposalContext<'_>) -> Option<SlotValue> {
        debug_assert!(slot > self.promises.highest_reported(), "I4: new values follow all reported ones");
        let time = now.wall;
        if self.start == Slot::ZERO {
            self.start = slot;
            return Some(SlotValue::LeaderStart { ballot: self.ballot, time });
        }
        if let Some(config) = self.config.take() {
            return Some(SlotValue::Config { config, time });
        }
        if self.queue.entries.is_empty() && slot <= view.push_upto {
            return Some(SlotValue::Noop);
        }

        // A proposal has a fixed cost on every server, whatever its size. So a further proposal waits until
        // as many entries are queued as are in flight. Under load a few large proposals then carry all
        // entries, and a slow link still fills within a round trip.
        let is_worth_a_slot = view.disk_free && self.queue.entries.len() as u64 >= self.entries_in_flight();
        let is_batch_due =
            is_worth_a_slot || self.in_flight.is_empty() || self.queue.fills_batch(view.options);
        if view.paused || !is_batch_due || self.queue.entries.is_empty() {
            return None;
        }

        let batch = self.queue.take_batch(view.options);
        assert!(!batch.is_empty(), "no slot is spent on an empty batch");
        assert!(batch.len() <= view.options.batch_entries.max(1), "a batch is bounded");
        self.assigned += batch.len() as u64;
        Some(SlotValue::batch(time, batch))
    }

    /// Whether `server` has promised, but may have lost its vote in the next slot to corruption.
    pub fn was_uncertain(&self, server: ServerId) -> bool {
        self.promises.is_uncertain(server, self.next)
    }

    /// How many entries are in proposals that aren't chosen yet.
    fn entries_in_flight(&self) -> u64 {
        self.in_flight.values().map(|proposal| proposal.value.entry_count()).sum()
    }

    /// The bytes of the proposals that aren't chosen yet.
    fn bytes_in_flight(&self) -> usize {
        self.in_flight.values().map(|proposal| proposal.bytes).sum()
    }

    /// Whether the next slot can't be proposed yet, because too few of its voters have given a promise that
    /// vouches for their vote in that slot.
    pub fn lacks_promises(&self, configs: &ConfigHistory) -> bool {
        self.promises.find(self.next, configs.at(self.next).voter_ids()) == ValueConstraint::Unknown
    }

    /// Counts the durable votes of `server` at this ballot. Returns the values that they have chosen.
    pub fn vote(
        &mut self,
        server: ServerId,
        slots: &[SlotRange],
        configs: &ConfigHistory,
    ) -> Vec<(Slot, SlotValue)> {
        let mut chosen = Vec::new();
        for range in slots.iter().filter(|range| range.first <= range.last) {
            for (slot, proposal) in self.in_flight.range_mut(range.first..=range.last) {
                proposal.votes.add(server);
                if proposal.votes.is_majority_of(configs.at(*slot).voter_ids()) {
                    chosen.push((*slot, proposal.value.clone()));
                }
            }
        }

        for (slot, _) in &chosen {
            self.in_flight.remove(slot);
        }
        chosen
    }

    /// Handles a chosen value that was learned from another server. Returns false if this proposer proposed a
    /// different value: a higher ballot has then taken over, and nothing more may be announced at this
    /// ballot.
    pub fn learned(&mut self, slot: Slot, value: &SlotValue) -> bool {
        let proposed_another = self.in_flight.get(&slot).is_some_and(|proposal| proposal.value != *value);
        if proposed_another && !self.mutations.has(PlantedBug::CommitIndexIgnoresBallot) {
            return false;
        }

        self.in_flight.remove(&slot);
        true
    }

    /// Drops the promises' reports and the proposals in flight for the slots up to `chosen_upto`, which are
    /// chosen.
    pub fn chosen(&mut self, chosen_upto: Slot) {
        self.promises.prune_below(chosen_upto.next());
        self.in_flight = self.in_flight.split_off(&chosen_upto.next());
    }

    /// The overdue proposals, once for each voter that has not voted. They count as sent again.
    pub fn overdue(
        &mut self,
        now: MonotonicTime,
        options: &PaxosOptions,
        configs: &ConfigHistory,
    ) -> Vec<(ServerId, Slot, SlotValue)> {
        let mut again = Vec::new();
        for (slot, proposal) in &mut self.in_flight {
            if proposal.sent.after(options.resend) > now {
                continue;
            }

            proposal.sent = now;
            for voter in configs.at(*slot).voters() {
                if !proposal.votes.has(voter) {
                    again.push((voter, *slot, proposal.value.clone()));
                }
            }
        }
        again
    }

    /// When the oldest proposal in flight is due to be sent again.
    pub fn next_resend(&self, options: &PaxosOptions) -> MonotonicTime {
        self.in_flight
            .values()
            .map(|proposal| proposal.sent.after(options.resend))
            .min()
            .unwrap_or(MonotonicTime::NEVER)
    }

    pub(super) fn check_invariants(&self, chosen_upto: Slot) {
        debug_assert!(self.start <= self.next, "`LeaderStart` is among the proposed slots");
        debug_assert!(self.assigned == 0 || self.start != Slot::ZERO, "entries follow `LeaderStart`");
        if let Some((first, last)) = self.in_flight.keys().next().zip(self.in_flight.keys().next_back()) {
            debug_assert!(*first >= chosen_upto.next(), "only open slots are in flight");
            debug_assert!(last.next() <= self.next, "I3: a slot in flight is not proposed again");
        }
    }
}
