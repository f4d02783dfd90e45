//! The state machine of a streams group. As in a consumer group (KIP-848), members reconcile independently
//! with a target assignment, and every change is persisted before its response.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use loggos_protocol::ids::{Generation, MemberId, TopicName};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::group_names::GroupState;
use loggos_protocol::kafka::messages::streams_group_heartbeat_response::EndpointToPartitions;

use super::STREAMS;
use super::assignor::{TaskAssignment, TaskCandidate, TaskId, TaskRole, assign};
use super::layout::{ConfiguredTopology, TopologyNotReady};
use super::member::StreamsMember;
use super::record::HeldTask;
use super::topology::{Topology, inputs};
use crate::group::TopicNamePartition;
use crate::group::assignor::AssignableTopics;
use crate::group::config::GroupConfig;
use crate::group::event::{CallingMember, GroupAction, GroupEvent, GroupReply, MemberInfo, next_epoch};
use crate::group::member_table::MemberTable;
use crate::group::record::{HeadRecord, Kind, MemberRecord};
use crate::group::static_members::{StaticMembers, check_instance, release_instance};

/// The state machine of one streams group (KIP-1071), whose Kafka Streams tasks the broker assigns. Holds the
/// group's topology, epoch and members, and which members have each task.
#[derive(Clone, Debug)]
pub struct StreamsGroupState {
    pub(super) epoch: i32,
    pub(super) topology: Arc<Topology>,
    pub(super) layout: Result<ConfiguredTopology, TopologyNotReady>,
    /// The cluster's topics, and the number of standby replicas, from which `layout` and the target
    /// assignment were last computed. A change of either causes a new computation.
    topics: Arc<AssignableTopics>,
    standbys: usize,
    pub(crate) members: MemberTable<StreamsMember>,
    pub(super) static_members: StaticMembers,
    /// Whether a member was removed since the last assignment.
    has_lost_member: bool,
    /// The members that hold each task, in any role.
    holders: BTreeMap<TaskId, BTreeSet<MemberId>>,
    /// When the first assignment will be computed. Set only during `streams.initial.rebalance.delay.ms`,
    /// while a formerly empty group waits for more members.
    pub(super) delayed_until: Option<Instant>,
    /// The member that has requested the shutdown of the whole application, if any. Cleared once all members
    /// have left.
    pub(super) shutdown_by: Option<MemberId>,
    /// The cached result of [`StreamsGroupState::endpoints`]: the endpoint information epoch, and the
    /// partitions that each endpoint serves for interactive queries.
    pub(super) endpoints: Option<(i32, Vec<EndpointToPartitions>)>,
    is_topology_dirty: bool,
}

impl StreamsGroupState {
    /// An empty group, whose topology isn't stored yet.
    pub(crate) fn new(config: &GroupConfig, epoch: i32, topology: Arc<Topology>) -> Self {
        Self {
            epoch,
            layout: ConfiguredTopology::new(&topology, &config.topics),
            topology,
            topics: Arc::clone(&config.topics),
            standbys: config.streams.standbys,
            members: MemberTable::default(),
            static_members: StaticMembers::new(),
            has_lost_member: false,
            holders: BTreeMap::new(),
            delayed_until: None,
            shutdown_by: None,
            endpoints: None,

            is_topology_dirty: true,
        }
    }

    /// Restores a group from its own stored record (`head`), its topology and its members' records. Every
    /// member gets a full session timeout.
    pub fn restore(
        config: &GroupConfig,
        head: &HeadRecord,
        topology: Topology,
        members: Vec<MemberRecord>,
        now: Instant,
    ) -> Self {
        let mut state = Self::new(config, head.generation.raw(), Arc::new(topology));
        state.is_topology_dirty = false;

        for mut record in members {
            let id = record.id.clone();
            let mut stored = record.streams.take().unwrap_or_default();
            stored.held.retain(|task, _| task.subtopology < state.topology.subtopologies.len());

            // Raise the group epoch to the member's if that is higher. A change that is too large for one
            // write stores the members first and the group's own record last, and may have been interrupted
            // in between.
            state.epoch = state.epoch.max(stored.epoch);
            state.insert_member(id, StreamsMember::new(MemberInfo::from_record(record), stored, now));
        }

        state.assign();
        if !state.members.values().all(StreamsMember::is_reconciled) {
            state.bump_epoch();
        }
        state
    }

    pub(crate) fn head(&self) -> HeadRecord {
        let mut head = HeadRecord::new(Kind::Streams, Generation::new(self.epoch));
        STREAMS.clone_into(&mut head.protocol_type);
        head
    }

    /// The encoded topology, if it is new and so the next registry write must include it. Later calls return
    /// `None`.
    pub fn take_new_topology(&mut self) -> Option<Bytes> {
        let was_dirty = std::mem::take(&mut self.is_topology_dirty);
        was_dirty.then(|| self.topology.stored.clone())
    }

    /// Handles one event, and appends the resulting actions.
    pub(crate) fn step(
        &mut self,
        now: Instant,
        config: &GroupConfig,
        event: GroupEvent,
        actions: &mut Vec<GroupAction>,
    ) {
        self.refresh(now, config);

        let reply = match event {
            GroupEvent::StreamsHeartbeat(beat, request) => Some(GroupAction::Reply(
                request,
                GroupReply::StreamsHeartbeat(self.heartbeat(now, config, *beat)),
            )),
            // LeaveGroup lets an operator remove a dead member before its session expires.
            GroupEvent::Leave(identities, request) => {
                let results = identities.into_iter().map(|identity| {
                    let code = match identity.resolve(&self.static_members) {
                        Ok(id) => {
                            let was_member = self.remove_member(&id);
                            if was_member { ErrorCode::NONE } else { ErrorCode::UNKNOWN_MEMBER_ID }
                        }
                        Err(code) => code,
                    };
                    (identity, code)
                });
                Some(GroupAction::Reply(request, GroupReply::Left(results.collect())))
            }
            GroupEvent::Tick => {
                for id in self.members.expired(now) {
                    self.remove_member(&id);
                }
                None
            }
            event => event.rejected(STREAMS),
        };

        // Once all members have left, forget any request to shut the application down. Static members stay in
        // the group while they restart, and would otherwise be told to shut down again, forever.
        if self.have_all_left() {
            self.shutdown_by = None;
        }
        if self.has_lost_member {
            self.bump_epoch();
        }
        if self.members.has_changes() {
            actions.push(GroupAction::Persist(self.members.take_change(self.head(), |id, member| {
                MemberRecord {
                    streams: Some(member.stored.clone()),
                    ..member.info.clone().into_record(id.clone(), std::iter::empty(), "static")
                }
            })));
        }
        actions.extend(reply);
    }

    /// Computes a new target assignment if the initial rebalance delay has ended, or the topology's topics or
    /// the number of standby replicas have changed.
    fn refresh(&mut self, now: Instant, config: &GroupConfig) {
        let mut is_stale = self.delayed_until.take_if(|until| *until <= now).is_some();
        is_stale |= self.standbys != config.streams.standbys;
        self.standbys = config.streams.standbys;

        if !Arc::ptr_eq(&self.topics, &config.topics) {
            self.topics = Arc::clone(&config.topics);
            let layout = ConfiguredTopology::new(&self.topology, &self.topics);
            is_stale |= layout != self.layout;
            self.layout = layout;
            self.endpoints = None;
        }

        if is_stale && !self.members.is_empty() {
            self.bump_epoch();
        }
    }

    /// Bumps the group epoch and computes a new target assignment.
    pub(super) fn bump_epoch(&mut self) {
        self.epoch = next_epoch(self.epoch);
        self.members.is_head_dirty = true;
        self.has_lost_member = false;
        self.assign();
    }

    fn assign(&mut self) {
        let mut targets = Vec::new();
        if self.delayed_until.is_none()
            && let Ok(layout) = &self.layout
        {
            // For the assignor, a task that a member is revoking counts as that member's standby, because the
            // member still has the task's state.
            let role = |held: &HeldTask| if held.revoking { TaskRole::Standby } else { held.role };
            let candidates = self.members.values().map(|StreamsMember { stored, .. }| -> TaskCandidate<'_> {
                (
                    stored.process.as_str(),
                    stored.held.iter().map(|(task, held)| (*task, role(held))).collect(),
                )
            });
            targets = assign(&candidates.collect::<Vec<_>>(), &layout.tasks, self.standbys);
        }

        let mut targets = targets.into_iter();
        for member in self.members.values_mut() {
            member.target = targets.next().unwrap_or_default();
        }
    }

    /// Whether the group is empty, apart from static members that have left temporarily.
    pub(super) fn have_all_left(&self) -> bool {
        self.members.values().all(StreamsMember::is_away)
    }

    /// Inserts a member with its instance id and the tasks that it holds.
    pub(super) fn insert_member(&mut self, id: MemberId, member: StreamsMember) {
        if let Some(instance) = &member.info.instance {
            self.static_members.insert(instance.clone(), id.clone());
        }
        for task in member.stored.held.keys() {
            self.holders.entry(*task).or_default().insert(id.clone());
        }
        self.members.insert(id, member);
    }

    /// Removes a member without causing a new assignment: the reverse of [`Self::insert_member`].
    fn take_member(&mut self, id: &MemberId) -> Option<StreamsMember> {
        let member = self.members.remove(id)?;
        release_instance(&mut self.static_members, id, member.info.instance.as_deref());
        self.release(id, member.stored.held.keys().copied());
        self.endpoints = None;
        Some(member)
    }

    /// Removes a member and releases its tasks. `step` then bumps the epoch once for all removed members.
    pub(super) fn remove_member(&mut self, id: &MemberId) -> bool {
        if self.take_member(id).is_none() {
            return false;
        }

        self.has_lost_member = true;
        if self.members.is_empty() {
            self.shutdown_by = None;
            self.delayed_until = None;
        }
        true
    }

    /// Gives the tasks of the static member `old`, which has left temporarily, to `successor`, which joins
    /// with the same instance id. The handover is safe, because the old member closed its tasks before
    /// leaving, and its member id is unknown from now on.
    pub(super) fn replace_member(&mut self, old: &MemberId, id: MemberId, mut successor: StreamsMember) {
        let old = self.take_member(old).expect("an instance id belongs to a member");
        assert!(old.is_away(), "a running member's tasks were taken over");
        let has_moved = old.stored.process != successor.stored.process;

        // Drop the tasks that another thread of the successor's process holds, since threads share a state
        // directory.
        let mut held = old.stored.held;
        held.retain(|task, held| !self.is_blocked(&id, *task, held.role, &successor.stored.process));
        successor.stored.held = held;
        successor.target = old.target;
        self.insert_member(id, successor);

        // If the static member has restarted with another process id, compute a new assignment: where standby
        // tasks may run depends on the members' processes.
        if has_moved {
            self.bump_epoch();
        }
    }

    /// Removes all members, which must have left, and starts over with another topology.
    pub(super) fn replace_topology(&mut self, config: &GroupConfig, topology: Arc<Topology>) {
        assert!(self.have_all_left(), "the topology changes under a running member");
        let mut empty = Self::new(config, self.epoch, topology);

        // Mark the old members dirty, so that the next write deletes their records.
        empty.members.dirty.extend(self.members.keys().chain(&self.members.dirty).cloned());
        *self = empty;
    }

    /// Whether the member `id`, which runs in `process`, can't get `task` in `role` yet. That is so while
    /// another member of the same process has the task, or, for the active role, while any other member runs
    /// it as active.
    fn is_blocked(&self, id: &MemberId, task: TaskId, role: TaskRole, process: &str) -> bool {
        let mut others = self.holders.get(&task).into_iter().flatten().filter(|holder| *holder != id);
        others.any(|other| self.members[other].blocks(task, role, process))
    }

    pub(super) fn release(&mut self, id: &MemberId, tasks: impl IntoIterator<Item = TaskId>) {
        for task in tasks {
            self.holders.entry(task).or_default().remove(id);
        }
    }

    /// Moves a member towards its target assignment. `owned` has the tasks that the member reports, if any.
    pub(super) fn reconcile(&mut self, now: Instant, id: &MemberId, owned: Option<&TaskAssignment>) {
        let Some(member) = self.members.get_mut(id) else { return };
        let released = member.revoke(now, owned);
        self.release(id, released);

        let member = &self.members[id];
        // A member gets neither the new epoch nor new tasks until it has released its revoked tasks.
        if member.revoke_deadline.is_some() {
            return;
        }

        let is_granted = |&(task, role): &(TaskId, TaskRole)| {
            member.stored.held.get(&task).is_none_or(|held| held.role != role)
                && !self.is_blocked(id, task, role, &member.stored.process)
        };
        let granted: Vec<_> =
            member.target.iter().map(|(task, role)| (*task, *role)).filter(is_granted).collect();

        let stored = &mut self.members.get_mut(id).expect("it is a member").stored;
        if stored.epoch != self.epoch {
            stored.previous_epoch = stored.epoch;
            stored.epoch = self.epoch;
        }
        for (task, role) in granted {
            stored.held.insert(task, HeldTask { role, since: self.epoch, revoking: false });
            self.holders.entry(task).or_default().insert(id.clone());
        }
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.members.next_deadline().into_iter().chain(self.delayed_until).min()
    }

    /// The state's name as Kafka's tools show it.
    pub(crate) fn phase(&self) -> &'static str {
        let is_current = |member: &StreamsMember| member.stored.epoch == self.epoch && member.is_reconciled();
        match self.layout {
            _ if self.members.is_empty() => GroupState::Empty.name(),
            Err(_) => GroupState::NotReady.name(),
            Ok(_) if self.delayed_until.is_some() => GroupState::Assigning.name(),
            Ok(_) if self.members.values().all(is_current) => GroupState::Stable.name(),
            Ok(_) => GroupState::Reconciling.name(),
        }
    }

    /// The topics that the members read; none in an empty group, so that its offsets can expire.
    pub(crate) fn subscribed_topics(&self) -> BTreeSet<TopicName> {
        if self.members.is_empty() {
            return BTreeSet::new();
        }
        self.topology.inputs().map(TopicName::new).collect()
    }

    /// Validates the member epoch of an offset commit. A negative epoch means an admin tool, which may commit
    /// while the group is empty.
    pub(crate) fn may_commit(&self, caller: &CallingMember) -> ErrorCode {
        if caller.generation.raw() < 0 && self.members.is_empty() {
            return ErrorCode::NONE;
        }

        let is_fenced =
            check_instance(&self.static_members, &caller.member, caller.instance.as_deref()).is_err();
        if is_fenced && self.members.contains_key(&caller.member) {
            return ErrorCode::FENCED_INSTANCE_ID;
        }
        self.may_fetch(&caller.member, caller.generation.raw())
    }

    /// Validates the member of an OffsetFetch.
    pub(crate) fn may_fetch(&self, member: &MemberId, epoch: i32) -> ErrorCode {
        match self.members.get(member) {
            None => ErrorCode::UNKNOWN_MEMBER_ID,
            Some(member) if member.stored.epoch != epoch => ErrorCode::STALE_MEMBER_EPOCH,
            Some(_) => ErrorCode::NONE,
        }
    }

    /// Whether a commit with a stale member epoch is still valid for this partition: the member has run the
    /// active task that reads the partition ever since that epoch (as in KIP-1251).
    pub(crate) fn has_held(&self, caller: &CallingMember, (topic, partition): &TopicNamePartition) -> bool {
        let Some(StreamsMember { stored, .. }) = self.members.get(&caller.member) else { return false };
        stored.held.iter().any(|(task, held)| {
            (task.partition, held.role) == (partition.raw(), TaskRole::Active)
                && (held.since..stored.epoch).contains(&caller.generation.raw())
                && inputs(&self.topology.subtopologies[task.subtopology]).any(|name| name == topic.as_str())
        })
    }
}
