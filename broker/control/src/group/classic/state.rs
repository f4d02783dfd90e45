//! The state machine of a classic group: members join, the leader assigns, and expired members are removed.
//! It follows KIP-62, KIP-134, KIP-345, KIP-394, KIP-559, KIP-814, and the responses of Kafka's coordinator
//! in each state. Pure.
//!
//! An action after a [`GroupAction::Persist`] is performed only once the record is in the registry, so a
//! member never has an assignment that the next coordinator doesn't know.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use loggos_protocol::ids::{Generation, MemberId, TopicName};
use loggos_protocol::kafka::consumer_protocol;
use loggos_protocol::kafka::error_code::ErrorCode;
use loggos_protocol::kafka::group_names::GroupState;

use super::member::ClassicMember;
use crate::group::config::ClassicLimits;
use crate::group::event::{
    CallingMember, GroupAction, GroupEvent, GroupReply, GroupRequestId, MemberIdentity, MemberInfo, unknown,
};
use crate::group::record::{CONSUMER, GroupRecordChange, HeadRecord, Kind, MemberRecord, PauseStage};

/// The state of a classic group, as in Kafka's `ClassicGroupState`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClassicPhase {
    /// The group has no members, but may still have committed offsets.
    Empty,
    /// Waiting for members to join.
    PreparingRebalance,
    /// Waiting for the leader's assignments.
    CompletingRebalance,
    /// Every member has an assignment.
    Stable,
}

impl ClassicPhase {
    /// The state's name as Kafka's tools show it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Empty => GroupState::Empty.name(),
            Self::PreparingRebalance => GroupState::PreparingRebalance.name(),
            Self::CompletingRebalance => GroupState::CompletingRebalance.name(),
            Self::Stable => GroupState::Stable.name(),
        }
    }
}

/// The state machine of one classic group, whose leader (a client) assigns the partitions. Holds the group's
/// members, generation and rebalance phase.
#[derive(Clone, Debug)]
pub struct ClassicGroupState {
    pub limits: ClassicLimits,
    pub phase: ClassicPhase,
    pub generation: Generation,
    pub protocol_type: Option<String>,
    pub protocol: Option<String>,
    pub leader: Option<MemberId>,
    pub members: BTreeMap<MemberId, ClassicMember>,
    /// Each static member's current member id, by its `group.instance.id`.
    pub(crate) static_members: BTreeMap<String, MemberId>,
    /// Member ids that were handed out but haven't joined yet (KIP-394), each with its expiry time.
    pub pending: BTreeMap<MemberId, Instant>,
    /// Until when a rebalance waits for the clients in `pending` to join with their new member ids.
    pub(crate) pending_deadline: Option<Instant>,
    /// When the current step of a rebalance (waiting for JoinGroup, or for SyncGroup) times out.
    pub(crate) phase_deadline: Option<Instant>,
    /// Set during the first rebalance of an empty group. Each joining member extends
    /// `group.initial.rebalance.delay.ms`, but not beyond this time.
    pub(crate) initial_limit: Option<Instant>,
    /// Members with changes that aren't in the registry yet.
    pub(crate) dirty: BTreeSet<MemberId>,
    /// Whether an operator has paused the group. If so, the leader's next assignments are replaced with empty
    /// assignments.
    pub(crate) is_paused: bool,
    /// How far the members had got in giving up their partitions for an operator's pause, when the group last
    /// distributed assignments.
    pub(crate) pause: PauseStage,
    /// Whether the leader's last assignments carry the assignor's user data besides the partitions.
    pub(crate) has_user_data: bool,
}

impl ClassicGroupState {
    pub fn new(limits: ClassicLimits) -> Self {
        Self {
            limits,
            phase: ClassicPhase::Empty,
            generation: Generation::new(0),
            protocol_type: None,
            protocol: None,
            leader: None,
            members: BTreeMap::new(),
            static_members: BTreeMap::new(),
            pending: BTreeMap::new(),
            pending_deadline: None,
            phase_deadline: None,
            initial_limit: None,
            dirty: BTreeSet::new(),
            is_paused: false,
            pause: PauseStage::Running,
            has_user_data: false,
        }
    }

    /// Restores a group from its own stored record (`head`) and its members' records. Every member gets a
    /// full session timeout. An interrupted rebalance is repeated and ends in a newer generation, so the
    /// JoinGroup responses of the interrupted generation become invalid.
    pub fn restore(
        limits: ClassicLimits,
        head: HeadRecord,
        members: Vec<MemberRecord>,
        now: Instant,
    ) -> Self {
        let mut state = Self::new(limits);
        state.generation = head.generation;
        state.protocol_type = Some(head.protocol_type).filter(|kind| !kind.is_empty());
        state.protocol = head.protocol;
        state.leader = head.leader;
        state.pause = head.pause;

        for record in members {
            if record.reconciling.is_some() || record.streams.is_some() {
                // This is the record of a KIP-848 or streams member, left by a conversion of the group's type
                // that was interrupted between its writes. The member never got a response, so skip the
                // record, and mark it dirty so that the next write deletes it.
                state.dirty.insert(record.id);
                continue;
            }

            let assignment = record.assignment.clone();
            let mut member = ClassicMember::new(record.id.clone(), MemberInfo::from_record(record), now);
            member.assignment = assignment;
            member.synced = true;
            if let Some(instance) = &member.info.instance {
                state.static_members.insert(instance.clone(), member.id.clone());
            }
            state.members.insert(member.id.clone(), member);
        }

        // A group coordinator of release 0.6.0 didn't store `has_user_data`, so also look for user data in
        // the members' assignments.
        state.has_user_data = head.has_user_data || state.members.values().any(ClassicMember::has_user_data);
        state.leader = state.leader.take().filter(|id| state.members.contains_key(id));
        state.phase = match (state.members.is_empty(), head.rebalancing || state.protocol.is_none()) {
            (true, _) => ClassicPhase::Empty,
            (false, false) => ClassicPhase::Stable,
            (false, true) => {
                state.phase_deadline = Some(now + state.rebalance_timeout());
                ClassicPhase::PreparingRebalance
            }
        };
        state
    }

    /// Handles one event, and appends the resulting actions.
    pub fn step(&mut self, now: Instant, event: GroupEvent, actions: &mut Vec<GroupAction>) {
        match event {
            GroupEvent::Join(join, request) => self.join(now, join, request, actions),
            GroupEvent::Sync(sync, request) => self.sync(now, sync, request, actions),
            GroupEvent::Heartbeat(caller, request) => {
                let code = self.heartbeat(now, &caller);
                actions.push(GroupAction::Reply(request, GroupReply::Heartbeat(code)));
            }
            GroupEvent::Leave(identities, request) => self.leave(now, identities, request, actions),
            GroupEvent::Tick => self.tick(now, actions),
            // Classic members detect topic changes themselves, through Metadata requests.
            GroupEvent::Topics(_) => {}
            GroupEvent::ConsumerHeartbeat(beat, request) => {
                actions.push(GroupAction::Reply(
                    request,
                    GroupReply::ConsumerHeartbeat(Err(unknown(&beat.member))),
                ));
            }
            event => actions.extend(event.rejected("classic")),
        }

        self.assert_invariants();
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        let idle =
            self.members.values().filter(|member| member.joining.is_none() && member.syncing.is_none());
        let sessions = idle.map(|member| member.deadline);
        sessions
            .chain(self.pending.values().copied())
            .chain(self.pending_deadline)
            .chain(self.phase_deadline)
            .min()
    }

    pub fn phase(&self) -> ClassicPhase {
        self.phase
    }

    pub fn generation(&self) -> Generation {
        self.generation
    }

    /// The protocol type, if a member has ever joined.
    pub fn protocol_type(&self) -> Option<&str> {
        self.protocol_type.as_deref()
    }

    /// The chosen assignment strategy.
    pub fn protocol(&self) -> Option<&str> {
        self.protocol.as_deref()
    }

    pub fn members(&self) -> impl Iterator<Item = &ClassicMember> {
        self.members.values()
    }

    /// Validates the member and generation of an offset commit. A negative generation means a standalone
    /// consumer, which may commit while the group is empty.
    pub fn may_commit(&mut self, now: Instant, caller: &CallingMember) -> ErrorCode {
        if caller.generation.raw() < 0 && self.phase == ClassicPhase::Empty {
            return ErrorCode::NONE;
        }

        match self.check(caller) {
            ErrorCode::NONE if self.phase == ClassicPhase::CompletingRebalance => {
                ErrorCode::REBALANCE_IN_PROGRESS
            }
            ErrorCode::NONE => {
                self.touch(now, &caller.member);
                ErrorCode::NONE
            }
            code => code,
        }
    }

    /// Whether the group is brand new: no member has ever joined, and no client has been given a member id to
    /// join with.
    pub fn is_untouched(&self) -> bool {
        self.generation.raw() == 0 && self.members.is_empty() && self.pending.is_empty()
    }

    /// The members' records for the registry.
    pub fn records(&self) -> impl Iterator<Item = MemberRecord> {
        self.members.values().map(MemberRecord::of)
    }

    /// The subscribed topics; `None` if some member's subscription is unknown.
    pub fn subscribed_topics(&self) -> Option<BTreeSet<TopicName>> {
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

    pub fn head(&self) -> HeadRecord {
        let mut head = HeadRecord::new(Kind::Classic, self.generation);
        head.rebalancing =
            matches!(self.phase, ClassicPhase::PreparingRebalance | ClassicPhase::CompletingRebalance);
        head.protocol_type = self.protocol_type.clone().unwrap_or_default();
        head.protocol.clone_from(&self.protocol);
        head.leader.clone_from(&self.leader);
        head.pause = self.pause;
        head.has_user_data = self.has_user_data;
        head
    }

    /// Takes what must be written to the registry: the group's own record, and the members that have changed
    /// or left since the last call. Used when a generation gets its assignments, or the group becomes empty.
    pub fn change(&mut self) -> GroupRecordChange {
        let dirty = std::mem::take(&mut self.dirty);
        let members = dirty.into_iter().map(|id| {
            let record = self.members.get(&id).map(MemberRecord::of);
            (id, record)
        });
        let members = members.collect();
        GroupRecordChange { head: self.head(), members }
    }

    fn heartbeat(&mut self, now: Instant, caller: &CallingMember) -> ErrorCode {
        match self.check(caller) {
            ErrorCode::NONE => {
                self.touch(now, &caller.member);
                match self.phase {
                    ClassicPhase::PreparingRebalance => ErrorCode::REBALANCE_IN_PROGRESS,
                    ClassicPhase::CompletingRebalance | ClassicPhase::Stable => ErrorCode::NONE,
                    ClassicPhase::Empty => ErrorCode::UNKNOWN_MEMBER_ID,
                }
            }
            code => code,
        }
    }

    /// Validates the caller's member id, instance id and generation.
    pub fn check(&self, caller: &CallingMember) -> ErrorCode {
        match self.check_member(&caller.member, caller.instance.as_deref()) {
            ErrorCode::NONE if caller.generation != self.generation => ErrorCode::ILLEGAL_GENERATION,
            code => code,
        }
    }

    /// Validates the caller's member id and instance id.
    pub(crate) fn check_member(&self, member: &MemberId, instance: Option<&str>) -> ErrorCode {
        if let Some(instance) = instance {
            return match self.static_members.get(instance) {
                Some(current_id) if current_id == member => ErrorCode::NONE,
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

    fn leave(
        &mut self,
        now: Instant,
        identities: Vec<MemberIdentity>,
        request: GroupRequestId,
        actions: &mut Vec<GroupAction>,
    ) {
        let mut results = Vec::with_capacity(identities.len());
        let mut changed = false;
        for identity in identities {
            let code = self.leave_one(&identity, actions);
            changed |= code == ErrorCode::NONE;
            results.push((identity, code));
        }

        actions.push(GroupAction::Reply(request, GroupReply::Left(results)));
        if changed {
            self.after_removal(now, actions);
        }
    }

    fn leave_one(&mut self, identity: &MemberIdentity, actions: &mut Vec<GroupAction>) -> ErrorCode {
        let id = match identity.resolve(&self.static_members) {
            Ok(id) => id,
            Err(code) => return code,
        };

        if self.pending.remove(&id).is_some() {
            return ErrorCode::NONE;
        }
        if self.remove(&id, actions) { ErrorCode::NONE } else { ErrorCode::UNKNOWN_MEMBER_ID }
    }

    fn tick(&mut self, now: Instant, actions: &mut Vec<GroupAction>) {
        self.pending.retain(|_, deadline| *deadline > now);
        self.pending_deadline.take_if(|deadline| *deadline <= now);

        let expired: Vec<MemberId> = self
            .members
            .values()
            .filter(|member| member.is_expired(now))
            .map(|member| member.id.clone())
            .collect();
        for id in &expired {
            self.remove(id, actions);
        }
        if !expired.is_empty() {
            self.after_removal(now, actions);
        }

        if self.phase_deadline.is_some_and(|deadline| deadline <= now) {
            self.end_phase(now, actions);
        }
        self.complete_join_if_ready(now, actions);
    }

    /// Removes a member, and fails its waiting requests.
    pub fn remove(&mut self, id: &MemberId, actions: &mut Vec<GroupAction>) -> bool {
        let Some(member) = self.members.remove(id) else { return false };
        self.dirty.insert(id.clone());
        if let Some(instance) = &member.info.instance {
            self.static_members.remove(instance);
        }

        if let Some(request) = member.joining {
            actions
                .push(GroupAction::Reply(request, GroupReply::NotJoined(ErrorCode::UNKNOWN_MEMBER_ID, None)));
        }
        if let Some(request) = member.syncing {
            actions.push(GroupAction::Reply(request, GroupReply::NotSynced(ErrorCode::UNKNOWN_MEMBER_ID)));
        }

        if self.leader.as_ref() == Some(id) {
            self.leader = None;
        }
        true
    }

    /// Asserts the invariants that hold between any two events.
    fn assert_invariants(&self) {
        for (instance, id) in &self.static_members {
            assert!(self.members.contains_key(id), "instance id {instance} has no member");
        }
        if self.phase == ClassicPhase::Empty {
            assert!(self.members.is_empty(), "an empty group has members");
        }
        if matches!(self.phase, ClassicPhase::Stable | ClassicPhase::CompletingRebalance) {
            assert!(self.protocol.is_some(), "a generation without a protocol");
            assert!(
                self.members.values().all(|member| member.joining.is_none()),
                "a join outlived its rebalance"
            );
        }
        if self.phase == ClassicPhase::Stable {
            assert!(
                self.members.values().all(|member| member.syncing.is_none()),
                "a sync outlived its generation"
            );
        }
    }
}
