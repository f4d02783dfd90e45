//! A classic consumer group as one pure machine: `step(now, Event, &mut Vec<Action>)`. Members join, the group waits for
//! all of them, its leader hands out assignments, silence removes. Source: KIP-62, KIP-134, KIP-345, KIP-394,
//! KIP-559, KIP-814, and what Kafka's own coordinator answers in each state.
//!
//! The shell (`group`) performs actions in order; what follows an [`Action::Persist`] is done only once the record
//! is in the registry, so that a member never holds an assignment that the group's next broker doesn't know.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use loggos_protocol::ids::{Generation, MemberId, TopicName};
use loggos_protocol::kafka::consumer_protocol;
use loggos_protocol::kafka::error_code::ErrorCode;

use super::member::Member;
use crate::group::event::{Action, Caller, Event, Leaver, MemberInfo, Reply, Waiting, unknown};
use crate::group::record::{CONSUMER, Change, HeadRecord, Kind, MemberRecord};
use crate::group::setting::Limits;

/// Where a group is in its life.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// No members; offsets may be kept.
    Empty,
    /// Waiting for members to join.
    PreparingRebalance,
    /// Waiting for the leader's assignments.
    CompletingRebalance,
    /// Everybody has an assignment.
    Stable,
}

impl Phase {
    /// The state's name as Kafka's tools show it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::PreparingRebalance => "PreparingRebalance",
            Self::CompletingRebalance => "CompletingRebalance",
            Self::Stable => "Stable",
        }
    }
}

/// One classic group.
#[derive(Clone, Debug)]
pub struct State {
    pub(crate) limits: Limits,
    pub(crate) phase: Phase,
    pub(crate) generation: Generation,
    pub(crate) protocol_type: Option<String>,
    pub(crate) protocol: Option<String>,
    pub(crate) leader: Option<MemberId>,
    pub(crate) members: BTreeMap<MemberId, Member>,
    /// Static names and who bears them now.
    pub(crate) statics: BTreeMap<String, MemberId>,
    /// Ids given out that haven't come back yet (KIP-394), and until when they are good.
    pub(crate) pending: BTreeMap<MemberId, Instant>,
    /// Until when a rebalance waits for them.
    pub(crate) pending_deadline: Option<Instant>,
    /// When the current phase ends by itself.
    pub(crate) phase_deadline: Option<Instant>,
    /// An empty group's first rebalance may wait no longer than this for stragglers.
    pub(crate) initial_limit: Option<Instant>,
    /// Members with changes that aren't in the registry yet.
    pub(crate) dirty: BTreeSet<MemberId>,
}

impl State {
    /// A group without members.
    pub fn new(limits: Limits) -> Self {
        Self {
            limits,
            phase: Phase::Empty,
            generation: Generation::new(0),
            protocol_type: None,
            protocol: None,
            leader: None,
            members: BTreeMap::new(),
            statics: BTreeMap::new(),
            pending: BTreeMap::new(),
            pending_deadline: None,
            phase_deadline: None,
            initial_limit: None,
            dirty: BTreeSet::new(),
        }
    }

    /// A group as its last broker left it, every member with a whole session before it must be heard. A rebalance
    /// that was under way goes on with a newer generation: what the members were told of the last one is void.
    pub fn restore(limits: Limits, head: HeadRecord, members: Vec<MemberRecord>, now: Instant) -> Self {
        let mut state = Self::new(limits);
        state.generation = head.generation;
        state.protocol_type = Some(head.protocol_type).filter(|kind| !kind.is_empty());
        state.protocol = head.protocol;
        state.leader = head.leader;
        for kept in members {
            if kept.reconciling.is_some() {
                // The group was about to follow the other protocol: a change too large for one piece that was not written
                // to its end. The member was never told that it is in.
                state.dirty.insert(kept.id);
                continue;
            }
            let assignment = kept.assignment.clone();
            let mut member = Member::new(kept.id.clone(), MemberInfo::from_record(kept), now);
            member.assignment = assignment;
            member.synced = true;
            if let Some(instance) = &member.info.instance {
                state.statics.insert(instance.clone(), member.id.clone());
            }
            state.members.insert(member.id.clone(), member);
        }
        state.leader = state.leader.take().filter(|id| state.members.contains_key(id));
        state.phase = match (state.members.is_empty(), head.rebalancing || state.protocol.is_none()) {
            (true, _) => Phase::Empty,
            (false, false) => Phase::Stable,
            (false, true) => {
                state.phase_deadline = Some(now + state.rebalance_timeout());
                Phase::PreparingRebalance
            }
        };
        state
    }

    /// Takes one event and says what must be done.
    pub fn step(&mut self, now: Instant, event: Event, actions: &mut Vec<Action>) {
        match event {
            Event::Join(join, waiting) => self.join(now, join, waiting, actions),
            Event::Sync(sync, waiting) => self.sync(now, sync, waiting, actions),
            Event::Heartbeat(caller, waiting) => {
                let code = self.heartbeat(now, &caller);
                actions.push(Action::Reply(waiting, Reply::Heartbeat(code)));
            }
            Event::Leave(leavers, waiting) => self.leave(now, leavers, waiting, actions),
            Event::Tick => self.tick(now, actions),
            // Members of this protocol see to their topics themselves.
            Event::Topics(_) => {}
            Event::ConsumerHeartbeat(beat, waiting) => {
                actions.push(Action::Reply(waiting, Reply::ConsumerHeartbeat(Err(unknown(&beat.member)))));
            }
        }
        self.assert_whole();
    }

    /// When [`Event::Tick`] is due next.
    pub fn next_deadline(&self) -> Option<Instant> {
        let silent =
            self.members.values().filter(|member| member.joining.is_none() && member.syncing.is_none());
        let sessions = silent.map(|member| member.deadline);
        sessions
            .chain(self.pending.values().copied())
            .chain(self.pending_deadline)
            .chain(self.phase_deadline)
            .min()
    }

    /// Where the group is in its life.
    pub fn phase(&self) -> Phase {
        self.phase
    }

    /// The current generation.
    pub fn generation(&self) -> Generation {
        self.generation
    }

    /// The protocol type, if anybody ever joined.
    pub fn protocol_type(&self) -> Option<&str> {
        self.protocol_type.as_deref()
    }

    /// The strategy in force.
    pub fn protocol(&self) -> Option<&str> {
        self.protocol.as_deref()
    }

    /// Its members, by id.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.members.values()
    }

    /// Whether a commit by `caller` is the current generation's. A generation below 0 is a consumer without a
    /// group, which may commit while nobody else is there.
    pub fn may_commit(&mut self, now: Instant, caller: &Caller) -> ErrorCode {
        if caller.generation.raw() < 0 && self.phase == Phase::Empty {
            return ErrorCode::NONE;
        }
        match self.check(caller) {
            ErrorCode::NONE if self.phase == Phase::CompletingRebalance => ErrorCode::REBALANCE_IN_PROGRESS,
            ErrorCode::NONE => {
                self.touch(now, &caller.member);
                ErrorCode::NONE
            }
            refusal => refusal,
        }
    }

    /// Whether nobody has ever joined, and nobody is about to.
    pub fn is_untouched(&self) -> bool {
        self.generation.raw() == 0 && self.members.is_empty() && self.pending.is_empty()
    }

    /// Its members as the registry keeps them.
    pub fn records(&self) -> impl Iterator<Item = MemberRecord> {
        self.members.values().map(MemberRecord::of)
    }

    /// Topics that somebody reads; `None` when members are there that don't say.
    pub fn topics_read(&self) -> Option<BTreeSet<TopicName>> {
        let mut topics = BTreeSet::new();
        for member in self.members.values() {
            if self.protocol_type.as_deref() != Some(CONSUMER) {
                return None;
            }
            for offered in &member.info.protocols {
                topics.extend(consumer_protocol::subscription(&offered.metadata)?.topics);
            }
        }
        Some(topics)
    }

    /// The group's own record for the registry.
    pub fn head(&self) -> HeadRecord {
        let mut head = HeadRecord::new(Kind::Classic, self.generation);
        head.rebalancing = matches!(self.phase, Phase::PreparingRebalance | Phase::CompletingRebalance);
        head.protocol_type = self.protocol_type.clone().unwrap_or_default();
        head.protocol.clone_from(&self.protocol);
        head.leader.clone_from(&self.leader);
        head
    }

    /// The change to persist with a generation's assignments, or when the group becomes empty.
    pub(crate) fn change(&mut self) -> Change {
        let dirty = std::mem::take(&mut self.dirty);
        let members = dirty.into_iter().map(|id| {
            let record = self.members.get(&id).map(MemberRecord::of);
            (id, record)
        });
        let members = members.collect();
        Change { head: self.head(), members }
    }

    fn heartbeat(&mut self, now: Instant, caller: &Caller) -> ErrorCode {
        match self.check(caller) {
            ErrorCode::NONE => {
                self.touch(now, &caller.member);
                match self.phase {
                    Phase::PreparingRebalance => ErrorCode::REBALANCE_IN_PROGRESS,
                    Phase::CompletingRebalance | Phase::Stable => ErrorCode::NONE,
                    Phase::Empty => ErrorCode::UNKNOWN_MEMBER_ID,
                }
            }
            refusal => refusal,
        }
    }

    /// Whether the caller is a member, under its own name, in this generation.
    pub(crate) fn check(&self, caller: &Caller) -> ErrorCode {
        match self.check_member(&caller.member, caller.instance.as_deref()) {
            ErrorCode::NONE if caller.generation != self.generation => ErrorCode::ILLEGAL_GENERATION,
            code => code,
        }
    }

    /// Whether the caller is a member, and a static name is still its own.
    pub(crate) fn check_member(&self, member: &MemberId, instance: Option<&str>) -> ErrorCode {
        if let Some(instance) = instance {
            return match self.statics.get(instance) {
                Some(bearer) if bearer == member => ErrorCode::NONE,
                Some(_) => ErrorCode::FENCED_INSTANCE_ID,
                None => ErrorCode::UNKNOWN_MEMBER_ID,
            };
        }
        if self.members.contains_key(member) { ErrorCode::NONE } else { ErrorCode::UNKNOWN_MEMBER_ID }
    }

    pub(crate) fn touch(&mut self, now: Instant, member: &MemberId) {
        if let Some(member) = self.members.get_mut(member) {
            member.touch(now);
        }
    }

    fn leave(&mut self, now: Instant, leavers: Vec<Leaver>, waiting: Waiting, actions: &mut Vec<Action>) {
        let mut answers = Vec::with_capacity(leavers.len());
        let mut changed = false;
        for leaver in leavers {
            let code = self.leave_one(&leaver, actions);
            changed |= code == ErrorCode::NONE;
            answers.push((leaver, code));
        }
        actions.push(Action::Reply(waiting, Reply::Left(answers)));
        if changed {
            self.after_removal(now, actions);
        }
    }

    fn leave_one(&mut self, leaver: &Leaver, actions: &mut Vec<Action>) -> ErrorCode {
        let id = match leaver.resolve(&self.statics) {
            Ok(id) => id,
            Err(code) => return code,
        };
        if self.pending.remove(&id).is_some() {
            return ErrorCode::NONE;
        }
        if self.remove(&id, actions) { ErrorCode::NONE } else { ErrorCode::UNKNOWN_MEMBER_ID }
    }

    fn tick(&mut self, now: Instant, actions: &mut Vec<Action>) {
        self.pending.retain(|_, deadline| *deadline > now);
        self.pending_deadline.take_if(|deadline| *deadline <= now);
        let silent: Vec<MemberId> = self
            .members
            .values()
            .filter(|member| member.is_expired(now))
            .map(|member| member.id.clone())
            .collect();
        for id in &silent {
            self.remove(id, actions);
        }
        if !silent.is_empty() {
            self.after_removal(now, actions);
        }
        if self.phase_deadline.is_some_and(|deadline| deadline <= now) {
            self.end_phase(now, actions);
        }
        self.complete_join_if_ready(now, actions);
    }

    /// Takes a member out and answers what it waits for.
    pub(crate) fn remove(&mut self, id: &MemberId, actions: &mut Vec<Action>) -> bool {
        let Some(member) = self.members.remove(id) else { return false };
        self.dirty.insert(id.clone());
        if let Some(instance) = &member.info.instance {
            self.statics.remove(instance);
        }
        if let Some(waiting) = member.joining {
            actions.push(Action::Reply(waiting, Reply::NotJoined(ErrorCode::UNKNOWN_MEMBER_ID, None)));
        }
        if let Some(waiting) = member.syncing {
            actions.push(Action::Reply(waiting, Reply::NotSynced(ErrorCode::UNKNOWN_MEMBER_ID)));
        }
        if self.leader.as_ref() == Some(id) {
            self.leader = None;
        }
        true
    }

    /// Facts that hold between any two events; a violation is a bug of ours.
    fn assert_whole(&self) {
        for (instance, id) in &self.statics {
            assert!(self.members.contains_key(id), "static name {instance} is borne by nobody");
        }
        if self.phase == Phase::Empty {
            assert!(self.members.is_empty(), "an empty group has members");
        }
        if matches!(self.phase, Phase::Stable | Phase::CompletingRebalance) {
            assert!(self.protocol.is_some(), "a generation without a protocol");
            assert!(
                self.members.values().all(|member| member.joining.is_none()),
                "a join outlived its rebalance"
            );
        }
        if self.phase == Phase::Stable {
            assert!(
                self.members.values().all(|member| member.syncing.is_none()),
                "a sync outlived its generation"
            );
        }
    }
}
