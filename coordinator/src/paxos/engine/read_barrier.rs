//! Read barriers: up to where must a read have applied that is to see all that was acknowledged before it
//! began.
//!
//! On the leader: at once while its lease holds, else after a round of heartbeats *begun after the read* has
//! been acknowledged by majorities. Elsewhere: ask the leader, then wait until that much is applied. Many
//! reads share one round and one question.

use std::collections::BTreeMap;

use super::addressing::Addressing;
use super::{Engine, State, Step};
use crate::paxos::ballot::{ServerId, Slot};
use crate::paxos::event::{Action, Actions, ReadId};
use crate::paxos::message::Message;
use crate::paxos::moment::Moment;

/// Reads waiting in one place, above which further ones are refused.
const READS_LIMIT: usize = 65_536;
/// How often a question is asked before its reads are refused.
const TRIES_LIMIT: u32 = 5;

/// The origin of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Reader {
    Here(ReadId),
    There { server: ServerId, id: u64 },
}

/// Reads at a leader that wait for a round.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Barriers {
    waiting: Vec<Reader>,
    /// The round under way, the slot noted when it began, and those who wait for it.
    asked: Option<(u64, Slot, Vec<Reader>)>,
}

impl Barriers {
    /// Leadership is over.
    pub fn abandon(self, actions: &mut Actions, addressing: &Addressing) {
        let asked = self.asked.map(|(_, _, readers)| readers).unwrap_or_default();
        for reader in asked.into_iter().chain(self.waiting) {
            refuse(reader, actions, addressing);
        }
    }
}

/// Reads at a follower.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct FollowerReads {
    last: u64,
    waiting: Vec<ReadId>,
    asked: Option<ReadIndexRequest>,
    /// Answered: to be served once so much is applied.
    answered: BTreeMap<Slot, Vec<ReadId>>,
}

/// A question to the leader.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct ReadIndexRequest {
    id: u64,
    reads: Vec<ReadId>,
    first_sent: Moment,
    sent: Moment,
    tries: u32,
}

impl Engine {
    /// A client of this server wants to read.
    pub(super) fn read(&mut self, step: &mut Step<'_>, id: ReadId) {
        if self.is_leader() {
            self.admit_reader(step, Reader::Here(id));
        } else if self.view.leader.is_none() || self.is_witness() || self.reads.waiting.len() >= READS_LIMIT {
            step.act(Action::ReadRejected(id));
        } else {
            self.reads.waiting.push(id);
            self.request_read_index(step);
        }
    }

    /// Another server asks on behalf of its clients.
    pub(super) fn on_read_index(&mut self, step: &mut Step<'_>, from: ServerId, id: u64) {
        let reader = Reader::There { server: from, id };
        if let State::Leader(leading) = &mut self.state {
            leading.announcements.wait(from, step.at(), &self.options);
            self.admit_reader(step, reader);
        } else {
            refuse(reader, step.actions, &self.addressing);
        }
    }

    fn admit_reader(&mut self, step: &mut Step<'_>, reader: Reader) {
        let State::Leader(leading) = &mut self.state else { return };
        let lease = leading.lease_until(&self.configs, &self.learner, &self.options);
        if leading.started && self.options.lease_reads && step.at() < lease {
            answer(reader, self.learner.chosen_upto(), step.actions, &self.addressing);
        } else if leading.barriers.waiting.len() >= READS_LIMIT {
            refuse(reader, step.actions, &self.addressing);
        } else {
            leading.barriers.waiting.push(reader);
            self.advance_barriers(step);
        }
    }

    /// Reads at this leader that wait for a majority's word. Another server's question is one, however many
    /// reads it is for.
    pub fn reads_waiting(&self) -> usize {
        let State::Leader(leading) = &self.state else { return 0 };
        let asked = leading.barriers.asked.as_ref().map_or(0, |(_, _, readers)| readers.len());
        leading.barriers.waiting.len() + asked
    }

    /// Answers readers whose round is confirmed, and begins a round for those that came meanwhile.
    pub(super) fn advance_barriers(&mut self, step: &mut Step<'_>) {
        let State::Leader(leading) = &mut self.state else { return };
        let confirmed = leading.tenure.confirmed_round(self.configs.open(self.learner.chosen_upto()));
        let barriers = &mut leading.barriers;
        if let Some((_, slot, readers)) = barriers.asked.take_if(|(round, _, _)| *round <= confirmed) {
            assert!(slot <= self.learner.chosen_upto(), "I16: a leader has applied its read index");
            for reader in readers {
                answer(reader, slot, step.actions, &self.addressing);
            }
        }
        if leading.started && barriers.asked.is_none() && !barriers.waiting.is_empty() {
            // Before the own `LeaderStart` is applied the end of the chosen prefix is not known.
            let readers = std::mem::take(&mut barriers.waiting);
            barriers.asked = Some((leading.tenure.round() + 1, self.learner.chosen_upto(), readers));
            self.begin_round(step);
        }
    }

    /// Asks the leader for all reads that wait, one question at a time.
    fn request_read_index(&mut self, step: &mut Step<'_>) {
        let reads = &mut self.reads;
        if reads.asked.is_some() || reads.waiting.is_empty() {
            return;
        }
        reads.last += 1;
        let (id, waiting) = (reads.last, std::mem::take(&mut reads.waiting));
        reads.asked =
            Some(ReadIndexRequest { id, reads: waiting, first_sent: step.at(), sent: step.at(), tries: 0 });
        self.addressing.send(step.actions, self.view.leader, Message::ReadIndex { id });
    }

    pub(super) fn on_read_index_ok(&mut self, step: &mut Step<'_>, id: u64, slot: Slot) {
        let Some(request) = self.reads.asked.take_if(|request| request.id == id) else { return };
        // One trip to the leader, and the leader's round.
        self.sample_round_trip(request.first_sent, step.at(), 2);
        self.reads.answered.entry(slot).or_default().extend(request.reads);
        self.release_reads(step, self.learner.chosen_upto());
        self.request_read_index(step);
    }

    pub(super) fn on_read_index_no(&mut self, step: &mut Step<'_>, id: u64) {
        let Some(request) = self.reads.asked.take_if(|request| request.id == id) else { return };
        for read in request.reads {
            step.act(Action::ReadRejected(read));
        }
        self.request_read_index(step);
    }

    /// So much is applied here.
    pub(super) fn release_reads(&mut self, step: &mut Step<'_>, upto: Slot) {
        while let Some(entry) = self.reads.answered.first_entry()
            && *entry.key() <= upto
        {
            for read in entry.remove() {
                step.act(Action::ReadReady(read));
            }
        }
    }

    /// The leader changed: what was asked of the old one can't be answered.
    pub(super) fn refuse_reads(&mut self, step: &mut Step<'_>) {
        let reads = std::mem::take(&mut self.reads);
        self.reads.last = reads.last;
        let asked = reads.asked.map(|request| request.reads).unwrap_or_default();
        let answered = reads.answered.into_values().flatten();
        for read in asked.into_iter().chain(reads.waiting).chain(answered) {
            step.act(Action::ReadRejected(read));
        }
    }

    /// Time has passed: the question or its answer may be lost.
    pub(super) fn retry_read_index(&mut self, step: &mut Step<'_>) {
        let deadline = self.read_index_deadline();
        let leader = self.view.leader;
        let Some(request) = &mut self.reads.asked else { return };
        if deadline > step.at() {
            return;
        }
        request.tries += 1;
        request.sent = step.at();
        let id = request.id;
        if request.tries > TRIES_LIMIT {
            self.on_read_index_no(step, id);
        } else {
            self.addressing.send(step.actions, leader, Message::ReadIndex { id });
        }
    }

    pub(super) fn read_index_deadline(&self) -> Moment {
        self.reads.asked.as_ref().map_or(Moment::NEVER, |request| request.sent.after(self.options.resend))
    }
}

fn answer(reader: Reader, slot: Slot, actions: &mut Actions, addressing: &Addressing) {
    match reader {
        // A leader has applied all that it knows to be chosen.
        Reader::Here(id) => actions.push(Action::ReadReady(id)),
        Reader::There { server, id } => addressing.send(actions, server, Message::ReadIndexOk { id, slot }),
    }
}

fn refuse(reader: Reader, actions: &mut Actions, addressing: &Addressing) {
    match reader {
        Reader::Here(id) => actions.push(Action::ReadRejected(id)),
        Reader::There { server, id } => addressing.send(actions, server, Message::ReadIndexNo { id }),
    }
}
