//! Read barriers, which make `sync` linearizable. The *read index* is the slot that must be applied before a
//! read sees all writes that were acknowledged before the read began.
//!
//! The leader confirms the read index once majorities have acknowledged a round of heartbeats *begun after
//! the read*. A follower requests the index from the leader, and waits until it has applied that slot. Many
//! reads share one round and one request.
//!
//! An acknowledged round of heartbeats shows that a majority had promised no higher ballot when the read
//! began, so that no successor had acknowledged a write. A follower's request shows the same for that
//! follower. So if leader and follower are a majority, the leader responds without a round.
//!
//! The leader's lease does not replace the round of heartbeats that confirms a read. Brokers rely on a `sync`
//! for a while, even after this server has stepped down, so the next leader must be able to bound the time of
//! the last `sync` (`driver/sessions`). For that bound, the majority that confirms a read refuses other
//! candidates for a whole lease afterwards, with or without a round.

use std::collections::BTreeMap;

use super::addressing::EnvelopeAddressing;
use super::{PaxosEngine, Phase, Step};
use crate::paxos::ballot::{ServerId, Slot};
use crate::paxos::event::{PaxosAction, PaxosActions, ReadId};
use crate::paxos::message::{EXTENDS_GRANT, PaxosMessage};
use crate::paxos::monotonic_time::MonotonicTime;
use crate::paxos::planted_bugs::PlantedBug;

/// The most reads in one queue. Further ones are rejected.
const READS_LIMIT: usize = 65_536;
/// How often a `ReadIndex` request is retried before its reads are rejected.
const TRIES_LIMIT: u32 = 5;

/// Who waits for a read index: a client of this server, or a follower that has sent a `ReadIndex` request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum ReadOrigin {
    Local(ReadId),
    Remote { server: ServerId, id: u64 },
}

/// The reads on a leader that wait for a heartbeat round to confirm their read index.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct LeaderReadBarriers {
    waiting: Vec<ReadOrigin>,
    /// The reads that wait for the heartbeat round in flight: the round's number, the read index when the
    /// round began, and the readers.
    in_flight: Option<(u64, Slot, Vec<ReadOrigin>)>,
}

impl LeaderReadBarriers {
    /// Rejects all reads, because the leadership has ended.
    pub fn abandon(self, actions: &mut PaxosActions, addressing: &EnvelopeAddressing) {
        let in_flight = self.in_flight.map(|(_, _, readers)| readers).unwrap_or_default();
        for reader in in_flight.into_iter().chain(self.waiting) {
            reject(reader, actions, addressing);
        }
    }
}

/// The read barriers of this server's clients. On a leader, the reads wait in [`LeaderReadBarriers`] until
/// they have their read index.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct LocalReads {
    last: u64,
    waiting: Vec<ReadId>,
    in_flight: Option<ReadIndexRequest>,
    /// Reads by their read index. They are served once that slot is applied.
    indexed: BTreeMap<Slot, Vec<ReadId>>,
}

/// A `ReadIndex` request in flight to the leader, and the reads that share it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct ReadIndexRequest {
    id: u64,
    reads: Vec<ReadId>,
    first_sent: MonotonicTime,
    sent: MonotonicTime,
    tries: u32,
}

impl PaxosEngine {
    /// Begins a read barrier (a `sync`) for a client of this server. The barrier completes once this server
    /// has applied all writes that were acknowledged before now.
    pub(super) fn read(&mut self, step: &mut Step<'_>, id: ReadId) {
        if self.is_leader() {
            self.admit_reader(step, ReadOrigin::Local(id));
        } else if self.view.leader.is_none() || self.is_witness() || self.reads.waiting.len() >= READS_LIMIT {
            step.act(PaxosAction::ReadRejected(id));
        } else {
            self.reads.waiting.push(id);
            self.request_read_index(step);
        }
    }

    /// Handles a follower's `ReadIndex` request.
    pub(super) fn on_read_index(&mut self, step: &mut Step<'_>, from: ServerId, id: u64) {
        let reader = ReadOrigin::Remote { server: from, id };
        let is_majority =
            self.is_majority_with(from) || self.mutations.has(PlantedBug::AnyMemberConfirmsRead);
        let is_confirmed = is_majority && id & EXTENDS_GRANT != 0;
        let read_index = self.read_index();
        let Phase::Leader(leading) = &mut self.state else {
            reject(reader, step.actions, &self.addressing);
            return;
        };

        leading.announcements.wait(from, step.at(), &self.options);
        if is_confirmed && let Some(slot) = read_index {
            // The leader and this follower are a majority, so the read is confirmed without heartbeats. The
            // leader counts itself in that majority, so it must refuse other candidates for a whole lease
            // from now, as after a round of heartbeats.
            if !leading.leader_lease.is_given_up() {
                self.grant.extend(leading.proposer.ballot(), step.at(), &self.options);
            }

            leading.shared_votes.await_slot(from, slot);
            self.respond(step, reader, slot);
        } else {
            self.admit_reader(step, reader);
        }
    }

    /// The read index: the slot that a linearizable read must wait for. It is the highest slot that any
    /// server can have applied, provided that this server still leads. `None` until this leader's first own
    /// entry (`LeaderStart`) is applied.
    fn read_index(&self) -> Option<Slot> {
        let Phase::Leader(leading) = &self.state else { return None };
        if !leading.started {
            return None;
        }

        let chosen_upto = self.learner.chosen_upto();
        if self.mutations.has(PlantedBug::ReadIndexOmitsSharedVotes) {
            return Some(chosen_upto);
        }
        Some(leading.shared_votes.learnable_upto(chosen_upto))
    }

    /// Gives a reader its read index, which a majority has confirmed.
    fn respond(&mut self, step: &mut Step<'_>, reader: ReadOrigin, slot: Slot) {
        match reader {
            ReadOrigin::Local(id) if slot <= self.learner.chosen_upto() => {
                step.act(PaxosAction::ReadReady(id))
            }
            ReadOrigin::Local(id) => self.reads.indexed.entry(slot).or_default().push(id),
            ReadOrigin::Remote { server, id } => {
                self.addressing.send(step.actions, server, PaxosMessage::ReadIndexOk { id, slot });
            }
        }
    }

    fn admit_reader(&mut self, step: &mut Step<'_>, reader: ReadOrigin) {
        let Phase::Leader(leading) = &mut self.state else { return };
        if leading.barriers.waiting.len() >= READS_LIMIT {
            reject(reader, step.actions, &self.addressing);
        } else {
            leading.barriers.waiting.push(reader);
            self.advance_barriers(step);
        }
    }

    /// The number of reads (`sync`s) on this leader that wait for a majority to acknowledge a round of
    /// heartbeats. A follower's `ReadIndex` request counts as one read.
    pub fn reads_waiting(&self) -> usize {
        let Phase::Leader(leading) = &self.state else { return 0 };
        let in_flight = leading.barriers.in_flight.as_ref().map_or(0, |(_, _, readers)| readers.len());
        leading.barriers.waiting.len() + in_flight
    }

    /// Sends the read index to the readers whose round of heartbeats a majority has acknowledged. Then begins
    /// a new round for the reads that have arrived meanwhile.
    pub(super) fn advance_barriers(&mut self, step: &mut Step<'_>) {
        let Phase::Leader(leading) = &mut self.state else { return };
        let confirmed = leading.leader_lease.confirmed_round(self.configs.open(self.learner.chosen_upto()));
        assert!(confirmed <= leading.leader_lease.round(), "I16: a read waits for a later round");

        let finished = leading.barriers.in_flight.take_if(|(round, _, _)| *round <= confirmed);
        if let Some((_, slot, readers)) = finished {
            assert!(leading.started, "I16: a leader serves reads after its `LeaderStart`");
            for reader in readers {
                self.respond(step, reader, slot);
            }
        }

        let Some(read_index) = self.read_index() else { return };
        let Phase::Leader(leading) = &mut self.state else { return };
        let barriers = &mut leading.barriers;
        if barriers.in_flight.is_none() && !barriers.waiting.is_empty() {
            let readers = std::mem::take(&mut barriers.waiting);
            barriers.in_flight = Some((leading.leader_lease.round() + 1, read_index, readers));
            self.begin_round(step);
        }
    }

    /// Requests the read index for all waiting reads. One request is in flight at a time.
    ///
    /// A new read never joins the request in flight, whose index may date from before the read began.
    ///
    /// The leader counts a `ReadIndex` request as this server's confirmation of its leadership. That is safe,
    /// because a server that promises a higher ballot stops following, and a server's own ballots only rise.
    fn request_read_index(&mut self, step: &mut Step<'_>) {
        let reads = &mut self.reads;
        if reads.in_flight.is_some() || reads.waiting.is_empty() {
            return;
        }

        assert!(reads.waiting.len() <= READS_LIMIT, "waiting reads are bounded");
        assert!(self.acceptor.promised() <= self.view.ballot, "I16: a request confirms its leader");
        reads.last += 1;
        let id = reads.last | EXTENDS_GRANT;
        let waiting = std::mem::take(&mut reads.waiting);
        reads.in_flight =
            Some(ReadIndexRequest { id, reads: waiting, first_sent: step.at(), sent: step.at(), tries: 0 });
        self.addressing.send(step.actions, self.view.leader, PaxosMessage::ReadIndex { id });
    }

    pub(super) fn on_read_index_ok(&mut self, step: &mut Step<'_>, id: u64, slot: Slot) {
        let Some(request) = self.reads.in_flight.take_if(|request| request.id == id) else { return };
        // Sample the round-trip time. The `ReadIndex` request took one round trip, and a second if the leader
        // had to confirm the read with a round of heartbeats.
        let trips = if self.is_majority_with(self.view.leader) { 1 } else { 2 };
        self.sample_round_trip(request.first_sent, step.at(), trips);

        // The leader may have counted the `ReadIndex` request in place of a heartbeat acknowledgement. So
        // extend the lease granted to the leader, as a heartbeat would have done.
        self.grant.extend(self.view.ballot, step.at(), &self.options);

        self.reads.indexed.entry(slot).or_default().extend(request.reads);
        self.release_reads(step, self.learner.chosen_upto());
        self.request_read_index(step);
    }

    pub(super) fn on_read_index_no(&mut self, step: &mut Step<'_>, id: u64) {
        let Some(request) = self.reads.in_flight.take_if(|request| request.id == id) else { return };
        for read in request.reads {
            step.act(PaxosAction::ReadRejected(read));
        }
        self.request_read_index(step);
    }

    /// Completes the reads whose read index is at most `upto`, the last applied slot.
    pub(super) fn release_reads(&mut self, step: &mut Step<'_>, upto: Slot) {
        while let Some(entry) = self.reads.indexed.first_entry()
            && *entry.key() <= upto
        {
            for read in entry.remove() {
                step.act(PaxosAction::ReadReady(read));
            }
        }
    }

    /// Rejects all reads, because the leader has changed.
    pub(super) fn reject_reads(&mut self, step: &mut Step<'_>) {
        let reads = std::mem::take(&mut self.reads);
        // Ids keep rising, so that a late response matches no new request.
        self.reads.last = reads.last;
        let in_flight = reads.in_flight.map(|request| request.reads).unwrap_or_default();
        let indexed = reads.indexed.into_values().flatten();
        for read in in_flight.into_iter().chain(reads.waiting).chain(indexed) {
            step.act(PaxosAction::ReadRejected(read));
        }
    }

    /// Retries an overdue `ReadIndex` request, since the request or its response may be lost.
    pub(super) fn retry_read_index(&mut self, step: &mut Step<'_>) {
        let deadline = self.read_index_deadline();
        let leader = self.view.leader;
        let Some(request) = &mut self.reads.in_flight else { return };
        if deadline > step.at() {
            return;
        }

        request.tries += 1;
        request.sent = step.at();
        let id = request.id;
        if request.tries > TRIES_LIMIT {
            self.on_read_index_no(step, id);
        } else {
            self.addressing.send(step.actions, leader, PaxosMessage::ReadIndex { id });
        }
    }

    pub(super) fn read_index_deadline(&self) -> MonotonicTime {
        self.reads
            .in_flight
            .as_ref()
            .map_or(MonotonicTime::NEVER, |request| request.sent.after(self.options.resend))
    }
}

fn reject(reader: ReadOrigin, actions: &mut PaxosActions, addressing: &EnvelopeAddressing) {
    match reader {
        ReadOrigin::Local(id) => actions.push(PaxosAction::ReadRejected(id)),
        ReadOrigin::Remote { server, id } => {
            addressing.send(actions, server, PaxosMessage::ReadIndexNo { id })
        }
    }
}
