//! The rebalance of a classic group: JoinGroup, the choice of a protocol, and SyncGroup.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bytes::Bytes;
use loggos_protocol::ids::{Generation, MemberId};
use loggos_protocol::kafka::consumer_protocol;
use loggos_protocol::kafka::error_code::ErrorCode;

use super::member::ClassicMember;
use super::state::{ClassicGroupState, ClassicPhase};
use crate::group::event::{
    GroupAction, GroupReply, GroupRequestId, JoinGroupParams, JoinGroupResult, MemberInfo, SyncGroupParams,
};
use crate::group::record::{CONSUMER, GroupRecordChange};

/// How long a rebalance waits for a client that has received `MEMBER_ID_REQUIRED`. The client rejoins with
/// its new id within a round trip, or has discarded the id. The id itself stays valid for a whole session.
const PENDING_WAIT: Duration = Duration::from_secs(3);

impl ClassicGroupState {
    pub fn join(
        &mut self,
        now: Instant,
        join: JoinGroupParams,
        request: GroupRequestId,
        actions: &mut Vec<GroupAction>,
    ) {
        let timeout = join.info.session_timeout;
        if timeout < self.limits.session_min || timeout > self.limits.session_max {
            reject(request, ErrorCode::INVALID_SESSION_TIMEOUT, join.member, actions);
            return;
        }
        if !self.supports_protocols(&join) {
            reject(request, ErrorCode::INCONSISTENT_GROUP_PROTOCOL, join.member, actions);
            return;
        }

        match join.member.clone() {
            None => self.join_new(now, join, request, actions),
            Some(id) => self.join_known(now, id, join, request, actions),
        }
    }

    /// Handles a JoinGroup without a member id. The sender replaces the static member that has its instance
    /// id, or gets `MEMBER_ID_REQUIRED` with an id to retry with, or is added to the group at once.
    fn join_new(
        &mut self,
        now: Instant,
        join: JoinGroupParams,
        request: GroupRequestId,
        actions: &mut Vec<GroupAction>,
    ) {
        let current_id =
            join.info.instance.as_ref().and_then(|instance| self.static_members.get(instance).cloned());
        if let Some(old) = current_id {
            self.replace_static(now, old, join, request, actions);
            return;
        }

        if self.members.len() + self.pending.len() >= self.limits.members {
            reject(request, ErrorCode::GROUP_MAX_SIZE_REACHED, None, actions);
            return;
        }

        if join.require_known_member_id && join.info.instance.is_none() {
            self.pending.insert(join.new_member_id.clone(), now + join.info.session_timeout);
            self.pending_deadline = Some(now + PENDING_WAIT);
            reject(request, ErrorCode::MEMBER_ID_REQUIRED, Some(join.new_member_id), actions);
            return;
        }

        self.add_member(now, join.new_member_id.clone(), join, request, actions);
    }

    fn join_known(
        &mut self,
        now: Instant,
        id: MemberId,
        join: JoinGroupParams,
        request: GroupRequestId,
        actions: &mut Vec<GroupAction>,
    ) {
        // Add a client that returns with the member id it got with `MEMBER_ID_REQUIRED`. Only dynamic members
        // get such an id. Accepting it together with an instance id would let the client steal a static
        // member's instance id.
        if join.info.instance.is_none() && self.pending.contains_key(&id) {
            self.pending.remove(&id);
            self.add_member(now, id, join, request, actions);
            return;
        }

        let code = self.check_member(&id, join.info.instance.as_deref());
        if code != ErrorCode::NONE {
            reject(request, code, Some(id), actions);
            return;
        }

        let unchanged = self.members.get(&id).is_some_and(|member| same_protocols(&member.info, &join.info));
        let is_leader = self.leader.as_ref() == Some(&id);
        // If the member's protocols are unchanged, assume that its last JoinGroup response was lost, and
        // repeat that response. The exception is a leader that rejoins a stable group: it wants a rebalance.
        match self.phase {
            ClassicPhase::CompletingRebalance if unchanged => {
                self.repeat_join(now, &id, request, false, actions)
            }
            ClassicPhase::Stable if unchanged && !is_leader => {
                self.repeat_join(now, &id, request, false, actions)
            }
            _ => self.rejoin(now, &id, join, request, actions),
        }
    }

    fn add_member(
        &mut self,
        now: Instant,
        id: MemberId,
        join: JoinGroupParams,
        request: GroupRequestId,
        actions: &mut Vec<GroupAction>,
    ) {
        let mut member = ClassicMember::new(id.clone(), join.info, now);
        member.joining = Some(request);
        if let Some(instance) = &member.info.instance {
            self.static_members.insert(instance.clone(), id.clone());
        }
        self.dirty.insert(id.clone());
        self.members.insert(id, member);
        // Overwriting the group's protocol type is safe: `supports_protocols` has checked that the new member
        // has the type of the other members, and an empty group may change its type.
        self.protocol_type = Some(join.protocol_type);

        self.begin_rebalance(now, actions);
        self.complete_join_if_ready(now, actions);
    }

    fn rejoin(
        &mut self,
        now: Instant,
        id: &MemberId,
        join: JoinGroupParams,
        request: GroupRequestId,
        actions: &mut Vec<GroupAction>,
    ) {
        self.dirty.insert(id.clone());
        if let Some(member) = self.members.get_mut(id) {
            if let Some(earlier) = member.joining.replace(request) {
                // The member has sent JoinGroup again, so fail its earlier JoinGroup, which was still
                // waiting.
                actions.push(GroupAction::Reply(
                    earlier,
                    GroupReply::NotJoined(ErrorCode::REBALANCE_IN_PROGRESS, Some(id.clone())),
                ));
            }
            // The request may omit the instance id. Keep the member's instance id, since `static_members`
            // still maps that id to this member.
            member.info = MemberInfo { instance: member.info.instance.take(), ..join.info };
            member.touch(now);
        }

        self.begin_rebalance(now, actions);
        self.complete_join_if_ready(now, actions);
    }

    /// Handles the JoinGroup of a restarted static member, which gets a new member id. Its `old` member id is
    /// fenced. If nothing else has changed, there is no rebalance (KIP-345, KIP-814).
    fn replace_static(
        &mut self,
        now: Instant,
        old: MemberId,
        join: JoinGroupParams,
        request: GroupRequestId,
        actions: &mut Vec<GroupAction>,
    ) {
        let Some(mut member) = self.members.remove(&old) else { return };
        if let Some(earlier) = member.joining.take() {
            actions.push(GroupAction::Reply(
                earlier,
                GroupReply::NotJoined(ErrorCode::FENCED_INSTANCE_ID, Some(old.clone())),
            ));
        }
        if let Some(earlier) = member.syncing.take() {
            actions.push(GroupAction::Reply(earlier, GroupReply::NotSynced(ErrorCode::FENCED_INSTANCE_ID)));
        }

        let id = join.new_member_id.clone();
        let unchanged = self.protocol.as_ref().is_some_and(|protocol| {
            let offered_now = join.info.protocols.iter().find(|offered| &offered.name == protocol);
            offered_now
                .is_some_and(|offered| !self.topics_differ(&member.metadata(protocol), &offered.metadata))
        });

        let was_leader = self.leader.as_ref() == Some(&old);
        if was_leader {
            self.leader = Some(id.clone());
        }

        member.id = id.clone();
        member.info = join.info.clone();
        member.touch(now);
        if let Some(instance) = &member.info.instance {
            self.static_members.insert(instance.clone(), id.clone());
        }
        self.members.insert(id.clone(), member);
        self.dirty.extend([old.clone(), id.clone()]);

        if self.phase == ClassicPhase::Stable && unchanged && self.protocol == Some(self.choose_protocol()) {
            actions.push(GroupAction::Persist(self.change()));
            // Tell a restarted leader to skip the assignment, if its client supports that (KIP-814).
            // Otherwise `repeat_join` hides from the client that it is the leader.
            let skip_assignment = was_leader && join.supports_skipping_assignment;
            self.repeat_join(now, &id, request, skip_assignment, actions);
            return;
        }

        self.rejoin(now, &id, join, request, actions);
    }

    /// Whether a consumer's old and new subscription name different topics. The other fields of a
    /// subscription (generation, owned partitions, user data) are ignored, because they change with every
    /// restart.
    fn topics_differ(&self, before: &Bytes, now: &Bytes) -> bool {
        let topics =
            |bytes| consumer_protocol::subscription(bytes).map(|parsed| BTreeSet::from_iter(parsed.topics));
        self.protocol_type() == Some(CONSUMER) && topics(before) != topics(now)
    }

    /// Answers a JoinGroup with the current generation, without a rebalance.
    fn repeat_join(
        &mut self,
        now: Instant,
        id: &MemberId,
        request: GroupRequestId,
        skip_assignment: bool,
        actions: &mut Vec<GroupAction>,
    ) {
        self.touch(now, id);
        let mut joined = self.joined(id);
        let leads_again = self.phase == ClassicPhase::CompletingRebalance || skip_assignment;
        if self.leader.as_ref() == Some(id) && !leads_again {
            // Hide from this member that it is the leader. Otherwise its client would compute a new
            // assignment, although the group isn't rebalancing.
            joined.leader = MemberId::from("");
            joined.members.clear();
        }

        joined.skip_assignment = skip_assignment;
        actions.push(GroupAction::Reply(request, GroupReply::Joined(joined)));
    }

    pub(crate) fn begin_rebalance(&mut self, now: Instant, actions: &mut Vec<GroupAction>) {
        if self.phase == ClassicPhase::PreparingRebalance {
            if let Some(limit) = self.initial_limit {
                // During `group.initial.rebalance.delay.ms`, each new member restarts the delay, up to
                // `limit`. So members that start together share one rebalance.
                self.phase_deadline = Some((now + self.limits.initial_delay).min(limit));
            }
            return;
        }

        for member in self.members.values_mut() {
            member.synced = false;
            if let Some(request) = member.syncing.take() {
                actions.push(GroupAction::Reply(
                    request,
                    GroupReply::NotSynced(ErrorCode::REBALANCE_IN_PROGRESS),
                ));
            }
        }

        let timeout = self.rebalance_timeout();
        if self.phase == ClassicPhase::Empty && !self.limits.initial_delay.is_zero() {
            self.initial_limit = Some(now + timeout);
            self.phase_deadline = Some(now + self.limits.initial_delay.min(timeout));
        } else {
            self.initial_limit = None;
            self.phase_deadline = Some(now + timeout);
        }
        self.phase = ClassicPhase::PreparingRebalance;
    }

    /// The longest rebalance timeout of any member.
    pub(super) fn rebalance_timeout(&self) -> Duration {
        self.members.values().map(|member| member.info.rebalance_timeout).max().unwrap_or_default()
    }

    pub(crate) fn complete_join_if_ready(&mut self, now: Instant, actions: &mut Vec<GroupAction>) {
        let waits =
            self.initial_limit.is_some() || (!self.pending.is_empty() && self.pending_deadline.is_some());
        let all_joined = self.members.values().all(|member| member.joining.is_some());
        if self.phase == ClassicPhase::PreparingRebalance && all_joined && !waits {
            self.complete_join(now, actions);
        }
    }

    /// Handles the timeout of a rebalance phase, by removing the members that are late.
    pub(crate) fn end_phase(&mut self, now: Instant, actions: &mut Vec<GroupAction>) {
        match self.phase {
            ClassicPhase::PreparingRebalance => {
                self.initial_limit = None;
                let absent =
                    self.members.values().filter(|member| member.joining.is_none() && !member.is_static());
                let absent: Vec<MemberId> = absent.map(|member| member.id.clone()).collect();
                for id in &absent {
                    self.remove(id, actions);
                }

                if self.members.values().any(|member| member.joining.is_some()) || self.members.is_empty() {
                    self.complete_join(now, actions);
                } else {
                    // No member has rejoined, and all remaining members are static. Keep waiting until they
                    // rejoin or their sessions expire.
                    self.phase_deadline = Some(now + self.rebalance_timeout());
                }
            }
            ClassicPhase::CompletingRebalance => {
                let unsynced =
                    self.members.values().filter(|member| !member.synced && member.syncing.is_none());
                let unsynced: Vec<MemberId> = unsynced.map(|member| member.id.clone()).collect();
                for id in &unsynced {
                    self.remove(id, actions);
                }

                self.phase_deadline = None;
                self.after_removal(now, actions);
            }
            ClassicPhase::Empty | ClassicPhase::Stable => self.phase_deadline = None,
        }
    }

    /// Starts a generation of the members that have joined, and of static members whose sessions are alive.
    fn complete_join(&mut self, now: Instant, actions: &mut Vec<GroupAction>) {
        self.generation = Generation::new(self.generation.raw().wrapping_add(1).max(1));
        self.phase_deadline = None;
        self.initial_limit = None;
        if self.members.is_empty() {
            self.become_empty(actions);
            return;
        }

        let leader_stays = self
            .leader
            .as_ref()
            .and_then(|id| self.members.get(id))
            .is_some_and(|leader| leader.joining.is_some());
        if !leader_stays {
            self.leader =
                self.members.values().find(|member| member.joining.is_some()).map(|member| member.id.clone());
        }

        self.protocol = Some(self.choose_protocol());
        self.phase = ClassicPhase::CompletingRebalance;
        self.phase_deadline = Some(now + self.rebalance_timeout());

        // Persist before responding, so that the next coordinator never reuses the generation id.
        actions.push(GroupAction::Persist(GroupRecordChange { head: self.head(), members: BTreeMap::new() }));

        let ids: Vec<MemberId> = self.members.keys().cloned().collect();
        for id in ids {
            let joined = self.joined(&id);
            let Some(member) = self.members.get_mut(&id) else { continue };
            member.synced = false;
            if let Some(request) = member.joining.take() {
                member.touch(now);
                actions.push(GroupAction::Reply(request, GroupReply::Joined(joined)));
            }
        }
    }

    fn become_empty(&mut self, actions: &mut Vec<GroupAction>) {
        self.phase = ClassicPhase::Empty;
        self.protocol = None;
        self.has_user_data = false;
        self.leader = None;
        actions.push(GroupAction::Persist(self.change()));
    }

    /// After members were removed: starts a rebalance, or completes the rebalance that waited for them.
    pub(crate) fn after_removal(&mut self, now: Instant, actions: &mut Vec<GroupAction>) {
        match self.phase {
            ClassicPhase::Stable | ClassicPhase::CompletingRebalance => {
                self.begin_rebalance(now, actions);
                self.complete_join_if_ready(now, actions);
            }
            ClassicPhase::PreparingRebalance => self.complete_join_if_ready(now, actions),
            ClassicPhase::Empty => {}
        }
    }

    /// Whether a joining member has the group's protocol type, and offers at least one protocol that all
    /// other members support.
    fn supports_protocols(&self, join: &JoinGroupParams) -> bool {
        let offered = &join.info.protocols;
        if join.protocol_type.is_empty() || offered.is_empty() {
            return false;
        }

        let others: Vec<&ClassicMember> =
            self.members.values().filter(|member| Some(&member.id) != join.member.as_ref()).collect();
        if others.is_empty() {
            return true;
        }

        let same_type = self.protocol_type.as_deref().is_none_or(|kind| kind == join.protocol_type);
        same_type
            && offered.iter().any(|mine| {
                others
                    .iter()
                    .all(|member| member.info.protocols.iter().any(|theirs| theirs.name == mine.name))
            })
    }

    /// Chooses the group's protocol. Each member votes for its most preferred protocol that all members
    /// support, and a tie goes to the alphabetically first name.
    fn choose_protocol(&self) -> String {
        let mut shared: Vec<String> = Vec::new();
        if let Some(first) = self.members.values().next() {
            shared.extend(first.info.protocols.iter().map(|offered| offered.name.clone()));
        }
        shared.retain(|name| {
            self.members
                .values()
                .all(|member| member.info.protocols.iter().any(|offered| &offered.name == name))
        });

        let votes =
            |name: &String| self.members.values().filter(|member| member.vote(&shared) == Some(name)).count();
        let best = shared.iter().max_by(|a, b| votes(a).cmp(&votes(b)).then(b.cmp(a)));
        best.cloned().expect("a member that shares no protocol is rejected")
    }

    fn joined(&self, id: &MemberId) -> JoinGroupResult {
        let leader = self.leader.clone().unwrap_or_else(|| MemberId::from(""));
        let protocol = self.protocol.clone().unwrap_or_default();
        let members = if &leader == id {
            let each = |member: &ClassicMember| {
                (member.id.clone(), member.info.instance.clone(), member.metadata(&protocol))
            };
            self.members.values().map(each).collect()
        } else {
            Vec::new()
        };

        JoinGroupResult {
            generation: self.generation,
            member: id.clone(),
            leader,
            protocol_type: self.protocol_type.clone().unwrap_or_default(),
            protocol,
            members,
            skip_assignment: false,
        }
    }

    pub fn sync(
        &mut self,
        now: Instant,
        sync: SyncGroupParams,
        request: GroupRequestId,
        actions: &mut Vec<GroupAction>,
    ) {
        let code = match self.check(&sync.caller) {
            ErrorCode::NONE if !self.matches_protocol(&sync) => ErrorCode::INCONSISTENT_GROUP_PROTOCOL,
            ErrorCode::NONE if self.phase == ClassicPhase::PreparingRebalance => {
                ErrorCode::REBALANCE_IN_PROGRESS
            }
            ErrorCode::NONE if self.phase == ClassicPhase::Empty => ErrorCode::UNKNOWN_MEMBER_ID,
            code => code,
        };
        if code != ErrorCode::NONE {
            actions.push(GroupAction::Reply(request, GroupReply::NotSynced(code)));
            return;
        }

        let id = sync.caller.member.clone();
        self.touch(now, &id);
        if self.phase == ClassicPhase::Stable {
            if let Some(member) = self.members.get_mut(&id) {
                member.synced = true;
            }
            let reply = self.synced(&id);
            actions.push(GroupAction::Reply(request, reply));
            return;
        }

        if let Some(member) = self.members.get_mut(&id) {
            member.synced = true;
            if let Some(earlier) = member.syncing.replace(request) {
                actions.push(GroupAction::Reply(
                    earlier,
                    GroupReply::NotSynced(ErrorCode::REBALANCE_IN_PROGRESS),
                ));
            }
        }

        if self.leader.as_ref() == Some(&id) {
            self.assign(now, sync, actions);
        }
    }

    /// Persists the leader's assignment, then responds to the waiting members.
    fn assign(&mut self, now: Instant, sync: SyncGroupParams, actions: &mut Vec<GroupAction>) {
        for member in self.members.values_mut() {
            member.assignment.clear();
        }
        self.dirty.extend(self.members.keys().cloned());
        for (id, assignment) in sync.assignments {
            if let Some(member) = self.members.get_mut(&id) {
                member.assignment = assignment;
            }
        }
        self.has_user_data = self.members.values().any(ClassicMember::has_user_data);
        self.withhold_if_paused();

        self.phase = ClassicPhase::Stable;
        self.phase_deadline = None;
        actions.push(GroupAction::Persist(self.change()));

        let mut syncing: Vec<(MemberId, GroupRequestId)> = Vec::new();
        for member in self.members.values_mut() {
            if let Some(request) = member.syncing.take() {
                member.touch(now);
                syncing.push((member.id.clone(), request));
            }
        }
        for (id, request) in syncing {
            let reply = self.synced(&id);
            actions.push(GroupAction::Reply(request, reply));
        }
    }

    fn synced(&self, id: &MemberId) -> GroupReply {
        let assignment = self.members.get(id).map(|member| member.assignment.clone()).unwrap_or_default();
        GroupReply::Synced(
            self.protocol_type.clone().unwrap_or_default(),
            self.protocol.clone().unwrap_or_default(),
            assignment,
        )
    }

    fn matches_protocol(&self, sync: &SyncGroupParams) -> bool {
        let same = |mine: &Option<String>, theirs: &Option<String>| theirs.is_none() || mine == theirs;
        same(&self.protocol_type, &sync.protocol.0) && same(&self.protocol, &sync.protocol.1)
    }
}

fn same_protocols(before: &MemberInfo, now: &MemberInfo) -> bool {
    before.protocols == now.protocols
}

fn reject(
    request: GroupRequestId,
    code: ErrorCode,
    member: Option<MemberId>,
    actions: &mut Vec<GroupAction>,
) {
    actions.push(GroupAction::Reply(request, GroupReply::NotJoined(code, member)));
}
