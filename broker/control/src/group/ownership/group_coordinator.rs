//! The group coordinator. A broker takes over (claims) each of its groups in the registry, the cluster's
//! metadata in ZooKeeper, and loads the group's state. Each change is persisted in the registry before any
//! client sees it.
//!
//! Each group has its own lock, held while its state machine handles an event and the change is written, so
//! no group waits for another.
//!
//! Two brokers with different metadata may both believe that they coordinate a group. A claim raises the
//! version of the group's znode before it reads the members and offsets, and writes are conditional on that
//! version. So the earlier coordinator can persist nothing more, and the later coordinator loads everything
//! that was persisted. The claim of a new group writes nothing: only one broker can create its znode.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use loggos_protocol::ids::{BrokerId, GroupId, Timestamp, Zxid};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::registry::group::OffsetRecord;
use loggos_protocol::registry::record::{Record, RecordError};
use loggos_registry::clock;
use loggos_registry::{Claim, GroupNodes, GroupStore};
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use super::empty_groups::{EmptyGroupIndex, UnloadedGroup};
use super::liveness::{CoordinatorLeaseCheck, HasLease};
use super::routing::coordinator_of;
use super::slot::{GroupSlot, SlotGuard};
use crate::group::activity::GroupActivity;
use crate::group::assignor::AssignableTopics;
use crate::group::config::{GroupConfig, config_of};
use crate::group::event::{GroupAction, GroupEvent, GroupReply, GroupRequestId};
use crate::group::machine::GroupStateMachine;
use crate::group::offsets::committed::{OffsetCache, OffsetsByPartition};
use crate::group::offsets::committer::OffsetCommitter;
use crate::group::offsets::former::{self, OffsetChangeCause};
use crate::group::offsets::guards::CommitGuards;
use crate::group::offsets::resets::PausedOffsetResets;
use crate::group::offsets::standalone_consumers::StandaloneConsumers;
use crate::group::record::{HeadRecord, Kind, MemberRecord};
use crate::group::share_membership::nodes::ShareNodes;
use crate::group::streams::{StreamsGroupState, Topology};
use crate::group::usage_by_user::{GroupCreator, GroupUsage, UsageByUser};
use crate::metadata::{ClusterView, Metadata};
use crate::quarantine::{Quarantine, QuarantineSubject};
use crate::timers::Timers;
use loggos_config::BrokerConfig;
use loggos_config::offset_usage::GroupFootprint;
use loggos_config::offsets_limit::AvailableMemory;

pub use crate::group::errors::code_of;

/// The longest that a request such as JoinGroup waits for its group's response. It is meant to cover the
/// longest rebalance timeout that a client uses.
const MAX_WAIT: Duration = Duration::from_secs(30 * 60);
/// How long after a request the background timer looks at the request's group, to find its next deadline or
/// drop it from memory. All requests within that time share one such check.
pub(super) const VISIT_DELAY: Duration = Duration::from_millis(50);
/// How long a standalone consumer counts as running after a commit.
pub(super) const IN_USE: Duration = Duration::from_secs(60);
/// The longest group id, in bytes: Kafka's limit for a string. The id is part of a registry path, and the
/// registry disconnects a broker whose request is too large.
pub const GROUP_ID_MAX: usize = i16::MAX as usize;

pub type CurrentConfigs = Box<dyn Fn() -> Arc<BrokerConfig> + Send + Sync>;

/// The in-memory state of a group that this broker has taken over as its coordinator.
pub struct Group {
    pub machine: GroupStateMachine,
    pub(crate) responders: HashMap<GroupRequestId, oneshot::Sender<Result<GroupReply, ErrorCode>>>,
    pub nodes: GroupNodes,
    pub committed: Arc<OffsetCache>,
    pub(crate) guards: CommitGuards,
    pub(super) outsiders: StandaloneConsumers,
    pub(super) resets: PausedOffsetResets,
    /// The registry transaction that wrote the group's configs last, when this broker first saw the group's
    /// current pause. Partitions that were created later were created during the pause.
    pub(super) pause_start: Option<Zxid>,
    /// The group's own record (without members) as last stored in the registry, including the time when the
    /// group became empty.
    pub(crate) head: HeadRecord,
    /// Whether the stored record had no `empty_since`, as after an import or a restore from backup.
    /// `head.empty_since` is then only the time at which this broker loaded the group.
    pub(super) is_empty_since_assumed: bool,
    /// When to log the next warning about members that delay a rebalance.
    pub report_at: Option<Instant>,
    pub(crate) activity: GroupActivity,
    /// For a share group, the cache of which share partitions have znodes in the registry; `None` until it is
    /// loaded.
    pub(crate) shares: Option<ShareNodes>,
    /// The group stays in memory at least until this time, even without members.
    pub(super) in_use_until: Instant,
    /// Whether a request has already scheduled the background timer's next check of this group, so that
    /// further requests need not.
    pub(super) is_visit_due: bool,
    /// Counters that identify the ZooKeeper connection, and the session, in which this broker took the group
    /// over.
    pub(super) connection: u64,
    pub(super) session: u64,
    pub(super) loaded_at: Instant,
}

impl Group {
    /// Whether a request still uses the group, or a member is about to join.
    pub(super) fn is_busy(&self) -> bool {
        // A request that waits for the registry has released the group's lock, but still has a reference to
        // the offset cache. That request would fail if the group were dropped from memory.
        Arc::strong_count(&self.committed) > 1 || self.machine.next_deadline().is_some()
    }

    /// When the group last had a member or a commit; `None` unless the group is stored and empty.
    pub(super) fn last_use(&self) -> Option<Timestamp> {
        let since = self.head.empty_since?;
        if !self.nodes.exist() || !self.machine.is_empty() {
            return None;
        }

        let mut last_use = (!self.is_empty_since_assumed).then_some(since);
        self.committed.for_each(|_, record| last_use = last_use.max(Some(record.timestamp)));
        Some(last_use.unwrap_or(since))
    }

    /// Keeps a group without members in memory for at least `IN_USE` from now, because a client is committing
    /// offsets for it.
    pub(crate) fn mark_in_use(&mut self) {
        self.in_use_until = self.in_use_until.max(Instant::now() + IN_USE);
    }

    /// Whether the group has no members, and a client that is still connected has recently committed for it.
    pub(super) fn has_standalone_consumer(&self) -> bool {
        self.machine.is_empty() && self.outsiders.are_running(Instant::now(), IN_USE)
    }

    /// Records `user`, the sender of a request, as the group's creator, unless the group is already stored in
    /// the registry. The group's offsets count towards that user's usage.
    pub(crate) fn note_creator(&mut self, user: &GroupCreator) {
        if self.nodes.exist() {
            return;
        }

        self.head.creator = user.clone();
        self.committed.set_creator(user);
        if let Some(shares) = &mut self.shares {
            shares.holding.set_user(user);
        }
    }

    /// Whether the group has no state at all, in memory or in the registry.
    pub(crate) fn is_unused(&self) -> bool {
        !self.nodes.exist() && self.responders.is_empty() && self.machine.is_untouched()
    }
}

impl Drop for Group {
    /// Invalidates the offset cache, which fails the commits that are queued but not written yet. The next
    /// broker to load the group, even this broker, continues from what the registry has.
    fn drop(&mut self) {
        self.committed.invalidate();
    }
}

/// A loaded group, with its lock held.
pub(crate) struct LockedGroup {
    guard: SlotGuard<Group>,
}

impl std::ops::Deref for LockedGroup {
    type Target = Group;

    fn deref(&self) -> &Group {
        self.guard.as_ref().expect("a locked group is loaded")
    }
}

impl std::ops::DerefMut for LockedGroup {
    fn deref_mut(&mut self) -> &mut Group {
        self.guard.as_mut().expect("a locked group is loaded")
    }
}

impl LockedGroup {
    /// Drops the group from memory, because that state may differ from the registry. The next request loads
    /// the group again.
    pub(crate) fn unload(mut self) {
        *self.guard = None;
    }
}

/// This broker's group coordinator: serves the requests of all groups that the broker coordinates.
pub struct GroupCoordinator {
    me: BrokerId,
    pub store: GroupStore,
    pub metadata: Metadata,
    pub configs: CurrentConfigs,
    /// Catches panics, and blocks for a while a group whose state keeps causing them. The transaction
    /// coordinator and the delivery of records to share groups use the same instance.
    pub quarantine: Arc<Quarantine>,
    /// The groups that are fully in memory, each behind its own lock. A task that needs both this mutex and
    /// `inventory` must lock this one first.
    pub(super) slots: Mutex<HashMap<GroupId, GroupSlot<Group>>>,
    pub(super) inventory: Mutex<EmptyGroupIndex>,
    /// A cache for `sampled_ids`, which picks the groups whose lag is measured: when it last listed the
    /// registry's groups, and those of them that had no summary in `inventory`.
    pub(super) listed: Mutex<(Instant, Vec<GroupId>)>,
    /// The cached topics for the groups' state machines, with the metadata view that they were built from.
    topics: Mutex<(Arc<ClusterView>, Arc<AssignableTopics>)>,
    pub(crate) committer: Arc<OffsetCommitter>,
    pub(crate) liveness: CoordinatorLeaseCheck,
    sessions: watch::Receiver<u64>,
    pub(super) timers: Timers<GroupId>,
    /// The committed offsets and the share partitions in the groups that are fully in memory, by the user
    /// who created each group. To avoid deadlocks, take no other lock while holding either mutex.
    pub(super) loaded_offsets: Arc<Mutex<UsageByUser>>,
    pub(crate) loaded_shares: Arc<Mutex<UsageByUser>>,
    pub(super) memory: Mutex<AvailableMemory>,
    next: AtomicU64,
}

impl GroupCoordinator {
    /// Creates a group coordinator that has loaded no group yet.
    pub fn new(
        me: BrokerId,
        store: GroupStore,
        metadata: Metadata,
        configs: CurrentConfigs,
        has_lease: HasLease,
    ) -> Self {
        Self {
            me,
            committer: Arc::new(OffsetCommitter::new(store.clone())),
            liveness: CoordinatorLeaseCheck::new(store.clone(), has_lease),
            sessions: store.session().generation(),
            store,
            metadata,
            configs,
            quarantine: Arc::default(),
            slots: Mutex::default(),
            topics: Mutex::default(),
            inventory: Mutex::default(),
            listed: Mutex::new((Instant::now(), Vec::new())),
            timers: Timers::default(),
            loaded_offsets: Arc::default(),
            loaded_shares: Arc::default(),
            memory: Mutex::default(),
            next: AtomicU64::new(0),
        }
    }

    pub fn with_quarantine(self, quarantine: Quarantine) -> Self {
        Self { quarantine: Arc::new(quarantine), ..self }
    }

    /// Whether this broker coordinates the group.
    pub fn coordinates(&self, id: &GroupId) -> bool {
        let view = self.metadata.view();
        coordinator_of(view.group_coordinators(), id.as_str()) == Some(self.me)
    }

    /// A group's own configs, with the broker's defaults filled in. Works on any broker, not only the group's
    /// coordinator.
    pub fn group_config(&self, id: &GroupId) -> Arc<loggos_config::GroupConfig> {
        self.metadata.view().group_config(id, &(self.configs)())
    }

    /// The current configs and topics, as input to a group's state machine.
    pub fn config(&self, id: &GroupId) -> GroupConfig {
        let is_paused = self.metadata.view().group_paused_until(id, clock::now).is_some();
        config_of(&(self.configs)(), &self.group_config(id), self.topics(), is_paused)
    }

    /// The current topics. The `Arc` is replaced only when a topic's id or partition count changes.
    pub(super) fn topics(&self) -> Arc<AssignableTopics> {
        let (known, topics) = &mut *self.topics.lock();
        let view = self.metadata.view();
        if !Arc::ptr_eq(known, &view) {
            for change in view.topic_changes(known) {
                let [before, after] = [change.before, change.after].map(|topic| {
                    topic.map(|topic| (topic.id, i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX)))
                });
                if before != after {
                    Arc::make_mut(topics).set(change.name, after);
                }
            }
            *known = view;
        }
        Arc::clone(topics)
    }

    /// Calls `read` on the summary that is kept of an empty group after its full state was dropped from
    /// memory. Returns `None` if there is no summary, or it is from an earlier ZooKeeper session and so may
    /// be outdated.
    pub(super) fn with_summary<T>(&self, id: &GroupId, read: impl FnOnce(&UnloadedGroup) -> T) -> Option<T> {
        let session = self.session();
        self.inventory.lock().get(id).filter(|summary| summary.session == session).map(read)
    }

    pub(super) fn session(&self) -> u64 {
        *self.sessions.borrow()
    }

    /// Fails unless this broker is the group's coordinator, and the ZooKeeper ensemble has recently confirmed
    /// this broker's session (its lease).
    pub(super) async fn check_coordinator(&self, id: &GroupId) -> Result<(), ErrorCode> {
        if id.as_str().len() > GROUP_ID_MAX {
            return Err(ErrorCode::INVALID_GROUP_ID);
        }
        self.liveness.ensure().await?;
        if self.coordinates(id) { Ok(()) } else { Err(ErrorCode::NOT_COORDINATOR) }
    }

    fn slot(&self, id: &GroupId) -> GroupSlot<Group> {
        let new = || {
            self.timers.schedule(id, VISIT_DELAY);
            GroupSlot::new(id.clone(), Arc::clone(&self.quarantine))
        };
        self.slots.lock().entry(id.clone()).or_insert_with(new).clone()
    }

    /// Locks the group, loading it from the registry if necessary. Fails as
    /// [`GroupCoordinator::check_coordinator`] does, and with `COORDINATOR_LOAD_IN_PROGRESS` while the group
    /// is quarantined (blocked after repeated panics).
    pub(crate) async fn lock_group(&self, id: &GroupId) -> Result<LockedGroup, ErrorCode> {
        self.check_coordinator(id).await?;
        let guard = self.slot(id).lock().await;
        self.quarantine.catch_async(self.load(id, guard)).await?
    }

    async fn load(&self, id: &GroupId, mut guard: SlotGuard<Group>) -> Result<LockedGroup, ErrorCode> {
        let was_visit_due = match guard.as_mut() {
            Some(group) => std::mem::replace(&mut group.is_visit_due, true),
            None => false,
        };
        if !was_visit_due {
            self.timers.schedule(id, VISIT_DELAY);
        }

        let session = self.session();
        if guard.as_ref().is_some_and(|group| group.committed.is_invalid() || group.session != session) {
            *guard = None;
        }

        if guard.is_none() {
            if self.quarantine.contains(&QuarantineSubject::Group(id.clone()), Instant::now()) {
                return Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
            }

            let connection = self.store.session().connection();
            // Take the group over and load it. The future of `claim` is large, so box it, or it would enlarge
            // the future of every request.
            *guard = Some(Box::pin(self.claim(id, session, connection)).await?);
            if self.store.session().connection() != connection {
                // The ZooKeeper connection changed while the group was loaded, so discard the result. The new
                // server may lag behind the write that fenced the previous coordinator, and have returned
                // outdated members or offsets.
                *guard = None;
                return Err(ErrorCode::COORDINATOR_NOT_AVAILABLE);
            }
        }

        // The group may have moved to another broker while this request waited.
        if !self.coordinates(id) {
            *guard = None;
            return Err(ErrorCode::NOT_COORDINATOR);
        }
        Ok(LockedGroup { guard })
    }

    /// Takes the group over: raises its znode's version, which fences the previous coordinator, and loads its
    /// state. `session` and `connection` identify this broker's current ZooKeeper session and connection.
    async fn claim(&self, id: &GroupId, session: u64, connection: u64) -> Result<Group, ErrorCode> {
        // If this broker has merely dropped the idle group from memory, `resume_group` reloads it without a
        // write. That is safe only on the same ZooKeeper connection as before: another server may lack this
        // broker's last writes.
        let claim = match self.with_summary(id, |summary| (summary.version, summary.connection)) {
            Some((version, known)) if known == connection => self.store.resume_group(id, version).await,
            _ => self.store.claim_group(id).await,
        };
        let claim = claim.map_err(|error| code_of(&error))?;

        let config = self.config(id);
        let summary = self.inventory.lock().take(id);
        let (mut nodes, head, offsets, topics) = match claim {
            Claim::New(nodes) => (nodes, Vec::new(), OffsetsByPartition::new(), BTreeSet::new()),
            Claim::Ours { nodes, head, offsets, topics } => {
                let read = offsets.into_iter();
                let read =
                    read.filter_map(|(partition, bytes)| Some((partition, OffsetRecord::read(&bytes)?)));
                (nodes, head, read.collect(), topics)
            }
            Claim::Theirs => {
                tracing::info!(group = %id, "group is run by its members, not by the broker");
                return Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
            }
        };
        let head = (!head.is_empty()).then(|| HeadRecord::from_bytes(&head));
        let head = head.transpose().map_err(|error| corrupt(id, &error))?;

        let creator = head.as_ref().map(|head| head.creator.clone()).unwrap_or_default();
        let holding = GroupUsage::new(&self.loaded_offsets, creator);
        let footprint = GroupFootprint::new(id);
        let committed = Arc::new(OffsetCache::new(nodes.fence(), footprint, offsets, topics, holding));

        let mut is_empty_since_assumed = false;
        let (machine, head) = if let Some(mut head) = head {
            // An empty group that was imported from another cluster has no `empty_since`. Count from when
            // this broker first loaded the group, so that its members have a whole offset retention period to
            // return.
            if nodes.members().is_empty() {
                is_empty_since_assumed = head.empty_since.is_none();
                head.empty_since
                    .get_or_insert_with(|| summary.map_or_else(clock::now, |summary| summary.empty_since));
            }
            (self.restore(id, &config, &head, &mut nodes).await?, head)
        } else {
            let machine = GroupStateMachine::new(&config);
            let head = machine.head();
            (machine, head)
        };

        tracing::debug!(group = %id, generation = %head.generation, "group claimed");
        let resets = assumed_resets(&machine, &committed, config.is_paused);
        Ok(Group {
            machine,
            resets,
            pause_start: None,
            responders: HashMap::new(),
            nodes,
            committed,
            guards: CommitGuards::default(),
            outsiders: StandaloneConsumers::default(),
            head,
            is_empty_since_assumed,
            report_at: None,
            activity: GroupActivity::default(),
            shares: None,
            in_use_until: Instant::now(),
            loaded_at: Instant::now(),
            is_visit_due: true,
            connection,
            session,
        })
    }

    /// Rebuilds a group's state machine from the group's registry nodes.
    async fn restore(
        &self,
        id: &GroupId,
        config: &GroupConfig,
        head: &HeadRecord,
        nodes: &mut GroupNodes,
    ) -> Result<GroupStateMachine, ErrorCode> {
        self.quarantine.fail_point("group-load");
        let members = nodes.members().values().map(|bytes| MemberRecord::from_bytes(bytes));
        let members = members.collect::<Result<Vec<_>, _>>().map_err(|error| corrupt(id, &error))?;
        if head.kind == Kind::Streams
            && let Some(bytes) = self.store.load_topology(nodes).await.map_err(|error| code_of(&error))?
        {
            let topology = Topology::from_stored(bytes.into())
                .map_err(|(_, reason)| corrupt(id, &RecordError { what: "a topology", reason }))?;
            let state = StreamsGroupState::restore(config, head, topology, members, Instant::now());
            return Ok(GroupStateMachine::Streams(state));
        }
        Ok(GroupStateMachine::restore(config, head.clone(), members, Instant::now()))
    }

    /// Passes a request to its group's state machine, and waits for the response. `user` is the sender, and
    /// `event` builds the state machine's event from the id that the request is given.
    ///
    /// # Errors
    /// `NOT_COORDINATOR`, `COORDINATOR_NOT_AVAILABLE`, `INVALID_GROUP_ID`, and `INCONSISTENT_GROUP_PROTOCOL`
    /// for a member-run group; `COORDINATOR_LOAD_IN_PROGRESS` for a quarantined group.
    pub async fn request(
        &self,
        id: &GroupId,
        user: &GroupCreator,
        event: impl FnOnce(GroupRequestId) -> GroupEvent,
    ) -> Result<GroupReply, ErrorCode> {
        if id.as_str().is_empty() {
            return Err(ErrorCode::INVALID_GROUP_ID);
        }

        let mut group = self.lock_group(id).await?;
        group.note_creator(user);

        let request = GroupRequestId(self.next.fetch_add(1, Ordering::Relaxed));
        let (sender, receiver) = oneshot::channel();
        group.responders.insert(request, sender);
        self.quarantine.catch_async(self.perform(id, group, event(request))).await?;

        match tokio::time::timeout(MAX_WAIT, receiver).await {
            Ok(Ok(reply)) => reply,
            _ => Err(ErrorCode::COORDINATOR_NOT_AVAILABLE),
        }
    }

    /// Passes an event to a group's state machine, and performs the resulting actions in order. If a write
    /// fails, all waiting requests fail and the group is reloaded, so no member has an assignment that the
    /// next coordinator doesn't know.
    pub(crate) async fn perform(&self, id: &GroupId, mut group: LockedGroup, event: GroupEvent) {
        let mut actions = Vec::new();
        let config = self.config(id);
        let Group { machine, activity, .. } = &mut *group;
        let now = Instant::now();
        let mut may_have_new_partitions = matches!(event, GroupEvent::Topics(_));
        activity.before(machine, &event, now, clock::now());
        machine.step(now, &config, event, &mut actions);
        self.quarantine.fail_point("group-step");
        if let Some(soon) = group.machine.new_members_due() {
            self.timers.schedule(id, soon - now);
        }

        for action in actions {
            match action {
                GroupAction::Persist(change) => {
                    may_have_new_partitions = true;
                    if let Err(error) = self.persist(&mut group, change).await {
                        tracing::warn!(group = %id, %error, "can't persist a group's state; reloading it from the registry");
                        if error.is_permanent() {
                            for (_, sender) in group.responders.drain() {
                                let _ = sender.send(Err(ErrorCode::UNKNOWN_SERVER_ERROR));
                            }
                        }
                        group.unload();
                        return;
                    }
                }
                GroupAction::Reply(request, reply) => {
                    if let Some(sender) = group.responders.remove(&request) {
                        // The waiting request may have been cancelled.
                        let _ = sender.send(Ok(reply));
                    }
                }
            }
        }

        if may_have_new_partitions {
            // A failure loses nothing, because each OffsetFetch makes the same attempt before it responds.
            let _ = self.commit_added_partitions(id, &mut group).await;
        }
    }

    /// Deletes a group that has neither members nor commits in flight.
    pub(crate) async fn delete_locked(&self, id: &GroupId, mut group: LockedGroup) -> Result<(), ErrorCode> {
        // Invalidate the offset cache first, which forces a reload of the group. If this request is cancelled
        // during the deletion, the state in memory is then not used again.
        group.committed.invalidate();
        let deleted = self.store.delete_group(&mut group.nodes).await;
        self.inventory.lock().remove(id);
        group.unload();
        deleted.map_err(|error| code_of(&error))
    }

    /// Deletes a group without loading it, if the group is quarantined (blocked after repeated panics).
    /// Returns whether the group was deleted. Members don't prevent the deletion: in a quarantined group they
    /// can neither leave nor expire, so the group would never become empty.
    pub(crate) async fn delete_if_quarantined(&self, id: &GroupId) -> Result<bool, ErrorCode> {
        self.check_coordinator(id).await?;
        // Hold the group's lock until the deletion is done. Otherwise a request could load the group
        // meanwhile, if its quarantine (the block after repeated panics) ends.
        let _guard = self.slot(id).lock().await;
        let subject = QuarantineSubject::Group(id.clone());
        if !self.quarantine.contains(&subject, Instant::now()) {
            return Ok(false);
        }

        // Raise the version of the group's znode, as in a takeover. That fences any write still in flight
        // from before the panic that dropped the group from memory.
        let claim = self.store.claim_group(id).await.map_err(|error| code_of(&error))?;
        if let Claim::Ours { offsets, .. } = &claim {
            let records = offsets
                .iter()
                .filter_map(|(partition, bytes)| Some((partition.clone(), OffsetRecord::read(bytes)?)));
            former::log_records(id, OffsetChangeCause::Deletion, records);
        }

        let (Claim::New(mut nodes) | Claim::Ours { mut nodes, .. }) = claim else { return Ok(false) };
        self.store.delete_group(&mut nodes).await.map_err(|error| code_of(&error))?;

        self.inventory.lock().remove(id);
        self.quarantine.release(&subject);
        tracing::warn!(group = %id, "deleted a quarantined group, with its members and offsets");
        Ok(true)
    }
}

/// The offset resets to protect from stale commits, in a group that was just loaded. An operator may have
/// reset offsets while the group was paused, but which offsets is not stored. So for a paused group, assume
/// that every offset was reset.
fn assumed_resets(
    machine: &GroupStateMachine,
    committed: &OffsetCache,
    is_paused: bool,
) -> PausedOffsetResets {
    let mut resets = PausedOffsetResets::default();
    let may_be_reset = machine.may_withhold() || (is_paused && machine.is_empty());
    if !may_be_reset {
        return resets;
    }

    committed.for_each(|partition, _| resets.note_reset(partition.clone(), None));
    // Treat each partition that has an owner as if that member had already fetched the reset offset. It may
    // have sent its OffsetFetch to the previous coordinator, and would not send another.
    for partition in machine.owners().keys() {
        resets.note_fetch(partition);
    }
    resets
}

fn corrupt(id: &GroupId, error: &RecordError) -> ErrorCode {
    tracing::error!(group = %id, %error, "a group's record in the registry is corrupt; delete its node to reset the group");
    ErrorCode::UNKNOWN_SERVER_ERROR
}
