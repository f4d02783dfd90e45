//! The state machine of a streams group. As in a consumer group (KIP-848), members reconcile independently
//! with a target assignment, and every change is persisted before its response.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use loggos_protocol::ids::{Generation, MemberId, TopicName};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::kafka::messages::streams_group::EndpointToPartitions;

use super::STREAMS;
use super::assignor::{Candidate, Role, TaskId, Tasks, assign};
use super::layout::{Layout, NotReady};
use super::member::StreamsMember;
use super::record::Held;
use super::topology::{Topology, inputs};
use crate::group::TopicNamePartition;
use crate::group::assignor::Topics;
use crate::group::config::GroupConfig;
use crate::group::event::{Action, Caller, Event, MemberInfo, Reply, next_epoch};
use crate::group::record::{HeadRecord, Kind, MemberRecord};
use crate::group::roster::Roster;

#[derive(Clone, Debug)]
pub struct StreamsState {
    pub(super) epoch: i32,
    pub(super) topology: Arc<Topology>,
    pub(super) layout: Result<Layout, NotReady>,
    /// The topics and the number of standbys that the layout and the target assignment are for.
    topics: Arc<Topics>,
    standbys: usize,
    pub(crate) members: Roster<StreamsMember>,
    /// The members that hold each task, in any role.
    holders: BTreeMap<TaskId, BTreeSet<MemberId>>,
    /// When the first assignment is due, while the group waits for more members.
    pub(super) delayed_until: Option<Instant>,
    /// The member that has requested the application's shutdown, until the group is empty.
    pub(super) shutdown_by: Option<MemberId>,
    /// A cache of [`StreamsState::endpoints`].
    pub(super) endpoints: Option<(i32, Vec<EndpointToPartitions>)>,
    is_topology_dirty: bool,
}

impl StreamsState {
    /// An empty group, whose topology isn't stored yet.
    pub(crate) fn new(config: &GroupConfig, epoch: i32, topology: Arc<Topology>) -> Self {
        Self {
            epoch,
            layout: Layout::new(&topology, &config.topics),
            topology,
            topics: Arc::clone(&config.topics),
            standbys: config.streams.standbys,
            members: Roster::default(),
            holders: BTreeMap::new(),
            delayed_until: None,
            shutdown_by: None,
            endpoints: None,

            is_topology_dirty: true,
        }
    }

    /// Restores a group from its stored records; every session starts afresh.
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
            for task in stored.held.keys() {
                state.holders.entry(*task).or_default().insert(id.clone());
            }

            // A change that is too large for one write stores the group's own record last.
            state.epoch = state.epoch.max(stored.epoch);
            state.members.insert(id, StreamsMember::new(MemberInfo::from_record(record), stored, now));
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

    /// The topology's stored form, if the next write must include it.
    pub fn take_new_topology(&mut self) -> Option<Bytes> {
        let was_dirty = std::mem::take(&mut self.is_topology_dirty);
        was_dirty.then(|| self.topology.stored.clone())
    }

    /// Handles one event, and appends the resulting actions.
    pub(crate) fn step(
        &mut self,
        now: Instant,
        config: &GroupConfig,
        event: Event,
        actions: &mut Vec<Action>,
    ) {
        self.refresh(now, config);

        let reply = match event {
            Event::StreamsHeartbeat(beat, request) => {
                Some(Action::Reply(request, Reply::StreamsHeartbeat(self.heartbeat(now, config, *beat))))
            }
            // This lets an operator remove a dead member before its session expires.
            Event::Leave(identities, request) => {
                let results = identities.into_iter().map(|identity| {
                    let was_member = self.remove_member(&MemberId::new(identity.member.as_str()));
                    (identity, if was_member { ErrorCode::NONE } else { ErrorCode::UNKNOWN_MEMBER_ID })
                });
                Some(Action::Reply(request, Reply::Left(results.collect())))
            }
            Event::Tick => {
                for id in self.members.expired(now) {
                    self.remove_member(&id);
                }
                None
            }
            event => event.rejected(STREAMS),
        };

        if self.members.has_departures() {
            self.bump_epoch();
        }
        if self.members.has_changes() {
            actions.push(Action::Persist(self.members.take_change(self.head(), |id, member| MemberRecord {
                streams: Some(member.stored.clone()),
                ..member.info.clone().into_record(id.clone(), std::iter::empty(), "static")
            })));
        }
        actions.extend(reply);
    }

    /// Assigns again if the initial delay has ended, or the topics or the number of standbys have changed.
    fn refresh(&mut self, now: Instant, config: &GroupConfig) {
        let mut is_stale = self.delayed_until.take_if(|until| *until <= now).is_some();
        is_stale |= self.standbys != config.streams.standbys;
        self.standbys = config.streams.standbys;

        if !Arc::ptr_eq(&self.topics, &config.topics) {
            self.topics = Arc::clone(&config.topics);
            let layout = Layout::new(&self.topology, &self.topics);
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
        self.assign();
    }

    fn assign(&mut self) {
        let mut targets = Vec::new();
        if self.delayed_until.is_none()
            && let Ok(layout) = &self.layout
        {
            // The member that is revoking a task still has its state, like a standby.
            let role = |held: &Held| if held.revoking { Role::Standby } else { held.role };
            let candidates = self.members.values().map(|StreamsMember { stored, .. }| -> Candidate<'_> {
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

    /// Removes a member and releases its tasks. The step then bumps the epoch, once for all that it removed.
    pub(super) fn remove_member(&mut self, id: &MemberId) -> bool {
        let Some(member) = self.members.remove(id) else { return false };
        self.release(id, member.stored.held.into_keys());
        self.endpoints = None;
        if self.members.is_empty() {
            self.shutdown_by = None;
            self.delayed_until = None;
        }
        true
    }

    fn release(&mut self, id: &MemberId, tasks: impl IntoIterator<Item = TaskId>) {
        for task in tasks {
            self.holders.entry(task).or_default().remove(id);
        }
    }

    /// Moves a member towards its target assignment. `owned` is what it reports, if it does.
    pub(super) fn reconcile(&mut self, now: Instant, id: &MemberId, owned: Option<&Tasks>) {
        let Some(member) = self.members.get_mut(id) else { return };
        let released = member.revoke(now, owned);
        self.release(id, released);

        let member = &self.members[id];
        // A member gets neither the new epoch nor new tasks until it has released the revoked ones.
        if member.revoke_deadline.is_some() {
            return;
        }

        let is_granted = |&(task, role): &(TaskId, Role)| {
            let mut others = self.holders.get(&task).into_iter().flatten().filter(|holder| *holder != id);
            member.stored.held.get(&task).is_none_or(|held| held.role != role)
                && !others.any(|other| self.members[other].blocks(task, role, &member.stored.process))
        };
        let granted: Vec<_> =
            member.target.iter().map(|(task, role)| (*task, *role)).filter(is_granted).collect();

        let stored = &mut self.members.get_mut(id).expect("it is a member").stored;
        if stored.epoch != self.epoch {
            stored.previous_epoch = stored.epoch;
            stored.epoch = self.epoch;
        }
        for (task, role) in granted {
            stored.held.insert(task, Held { role, since: self.epoch, revoking: false });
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
            _ if self.members.is_empty() => "Empty",
            Err(_) => "NotReady",
            Ok(_) if self.delayed_until.is_some() => "Assigning",
            Ok(_) if self.members.values().all(is_current) => "Stable",
            Ok(_) => "Reconciling",
        }
    }

    /// The topics that the members read; none in an empty group, so that its offsets can expire.
    pub(crate) fn subscribed_topics(&self) -> BTreeSet<TopicName> {
        if self.members.is_empty() {
            return BTreeSet::new();
        }
        self.topology.inputs().map(TopicName::new).collect()
    }

    /// Validates a commit's member epoch. One below 0 is a tool's, which may commit while the group is empty.
    pub(crate) fn may_commit(&self, caller: &Caller) -> ErrorCode {
        if caller.generation.raw() < 0 && self.members.is_empty() {
            return ErrorCode::NONE;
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

    /// Whether the caller has run the task that reads a partition ever since the caller's older epoch.
    pub(crate) fn has_held(&self, caller: &Caller, (topic, partition): &TopicNamePartition) -> bool {
        let Some(StreamsMember { stored, .. }) = self.members.get(&caller.member) else { return false };
        stored.held.iter().any(|(task, held)| {
            (task.partition, held.role) == (partition.raw(), Role::Active)
                && (held.since..stored.epoch).contains(&caller.generation.raw())
                && inputs(&self.topology.subtopologies[task.subtopology]).any(|name| name == topic.as_str())
        })
    }
}
