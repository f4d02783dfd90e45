//! The groups that this broker runs: which those are follows from the live brokers alone, so that nothing says it but
//! the view. A group is claimed in the registry and read from it, moved by its machine, and kept there before anybody
//! hears of what changed.
//!
//! Each group has a lock of its own, held while its machine moves and while that is written; no group waits for
//! another's. Called by the group handlers of the api.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use loggos_protocol::ids::{BrokerId, GroupId, MemberId};
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::registry::group::OffsetRecord;
use loggos_protocol::registry::record::Record;
use loggos_registry::clock;
use loggos_registry::{Claim, GroupChange, GroupNodes, GroupStore, Place, RegistryError};
use parking_lot::Mutex;
use tokio::sync::{OwnedMutexGuard, oneshot, watch};

use super::liveness::{LeaseInForce, Liveness};
use super::runner::runner;
use crate::config::BrokerConfig;
use crate::group::activity::Activity;
use crate::group::assignor::Topics;
use crate::group::event::{Action, Event, Reply, Waiting};
use crate::group::machine::Machine;
use crate::group::member_run;
use crate::group::offsets::committed::{Committed, Offsets};
use crate::group::offsets::committer::Committer;
use crate::group::offsets::guards::CommitGuards;
use crate::group::record::{Change, HeadRecord, Kind, MemberRecord};
use crate::group::setting::{Setting, setting_of};
use crate::metadata::Metadata;

/// No request waits longer for its group than this: the longest rebalance that a client may ask for.
const MAX_WAIT: Duration = Duration::from_secs(30 * 60);

/// Gives the configs in force.
pub type ConfigsInForce = Box<dyn Fn() -> Arc<BrokerConfig> + Send + Sync>;

/// One group in this broker's care.
pub(crate) struct Group {
    pub(crate) machine: Machine,
    pub(crate) answers: HashMap<Waiting, oneshot::Sender<Reply>>,
    pub(crate) nodes: GroupNodes,
    pub(crate) committed: Arc<Committed>,
    pub(crate) guards: CommitGuards,
    /// The group's record, which says since when it is empty.
    pub(crate) head: HeadRecord,
    /// When the log says next whom it waits for, while it does.
    pub(crate) report_at: Option<Instant>,
    pub(crate) activity: Activity,
    /// The session in which it was claimed.
    session: u64,
}

impl Group {
    /// Whether there is anything to know of it.
    pub(crate) fn is_void(&self) -> bool {
        !self.nodes.exist() && self.answers.is_empty() && self.machine.is_untouched()
    }
}

impl Drop for Group {
    /// Fails accepted commits that aren't written yet: the next broker to claim the group, even this one,
    /// continues from the registry.
    fn drop(&mut self) {
        self.committed.doubt();
    }
}

/// A place for a group: empty until it is claimed, and again when it isn't ours any more. There is one for a group as
/// long as anybody holds it, so that a group is never claimed twice at a time by one broker.
pub(crate) type Cell = Arc<tokio::sync::Mutex<Option<Group>>>;

/// A group that a request works with.
pub(crate) struct Entered {
    guard: OwnedMutexGuard<Option<Group>>,
}

impl std::ops::Deref for Entered {
    type Target = Group;

    fn deref(&self) -> &Group {
        self.guard.as_ref().expect("who enters finds a group")
    }
}

impl std::ops::DerefMut for Entered {
    fn deref_mut(&mut self) -> &mut Group {
        self.guard.as_mut().expect("who enters finds a group")
    }
}

impl Entered {
    /// Lets the group go: what stands in the registry may be something else.
    pub(crate) fn forget(mut self) {
        *self.guard = None;
    }
}

/// A change that is being written. If that fails, or its request is cancelled, the group is reloaded from the registry.
struct Unconfirmed<'a>(Option<&'a Committed>);

impl Unconfirmed<'_> {
    fn confirm(mut self) {
        self.0 = None;
    }
}

impl Drop for Unconfirmed<'_> {
    fn drop(&mut self) {
        self.0.inspect(|committed| committed.doubt());
    }
}

/// A group as it is.
pub struct Described {
    /// Whether anybody has ever used it.
    pub exists: bool,
    /// Its machine.
    pub machine: Machine,
}

/// The groups.
pub struct Groups {
    me: BrokerId,
    pub(crate) store: GroupStore,
    pub(crate) metadata: Metadata,
    pub(crate) configs: ConfigsInForce,
    pub(crate) cells: Mutex<HashMap<GroupId, Cell>>,
    /// Topics as machines know them, and the view that they are of.
    topics: Mutex<(u64, Arc<Topics>)>,
    pub(crate) committer: Arc<Committer>,
    pub(crate) liveness: Liveness,
    sessions: watch::Receiver<u64>,
    /// When groups are to be looked at sooner than at the next turn.
    pub(crate) look_at: watch::Sender<Instant>,
    /// Offsets in the registry for this broker's groups.
    pub(crate) held: Arc<AtomicUsize>,
    next: AtomicU64,
}

pub(crate) fn code_of(error: &RegistryError) -> ErrorCode {
    tracing::warn!(%error, "can't access a group's state in the registry; clients are told to retry");
    ErrorCode::COORDINATOR_NOT_AVAILABLE
}

impl Groups {
    /// No groups yet.
    pub fn new(
        me: BrokerId,
        store: GroupStore,
        metadata: Metadata,
        configs: ConfigsInForce,
        holds: LeaseInForce,
    ) -> Self {
        Self {
            me,
            committer: Arc::new(Committer::new(store.clone())),
            liveness: Liveness::new(store.clone(), holds),
            sessions: store.session().generation(),
            store,
            metadata,
            configs,
            cells: Mutex::default(),
            topics: Mutex::default(),
            look_at: watch::Sender::new(Instant::now()),
            held: Arc::default(),
            next: AtomicU64::new(0),
        }
    }

    /// Whether this broker runs the group.
    pub(crate) fn runs(&self, id: &GroupId) -> bool {
        runner(self.metadata.view().brokers.keys().copied(), id.as_str()) == Some(self.me)
    }

    /// The current configs and topics, for the machines.
    pub(crate) fn setting(&self) -> Setting {
        let view = self.metadata.view();
        let topics = {
            let mut known = self.topics.lock();
            if known.0 != view.version {
                let each = view.topics.values().map(|topic| {
                    let count = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
                    (topic.name.clone(), topic.id, count)
                });
                let topics = Topics::new(each);
                // Most views differ in something else.
                if topics != *known.1 {
                    known.1 = Arc::new(topics);
                }
                known.0 = view.version;
            }
            Arc::clone(&known.1)
        };
        setting_of(&(self.configs)(), topics)
    }

    fn session(&self) -> u64 {
        *self.sessions.borrow()
    }

    /// The group, if this broker runs it and is sure that it does.
    pub(crate) async fn enter(&self, id: &GroupId) -> Result<Entered, ErrorCode> {
        self.liveness.ensure().await?;
        if !self.runs(id) {
            return Err(ErrorCode::NOT_COORDINATOR);
        }
        let cell = Arc::clone(self.cells.lock().entry(id.clone()).or_default());
        let mut guard = cell.lock_owned().await;
        let session = self.session();
        if guard.as_ref().is_some_and(|group| group.committed.is_unsure() || group.session != session) {
            *guard = None;
        }
        if guard.is_none() {
            let connection = self.store.session().connection();
            // Boxed, so that the future of every request doesn't carry its state.
            *guard = Some(Box::pin(self.claim(id, session)).await?);
            if self.store.session().connection() != connection {
                // The last read may predate our claim.
                *guard = None;
                return Err(ErrorCode::COORDINATOR_NOT_AVAILABLE);
            }
        }
        // It may have become another's while we waited.
        if !self.runs(id) {
            *guard = None;
            return Err(ErrorCode::NOT_COORDINATOR);
        }
        Ok(Entered { guard })
    }

    /// Takes the group over, with all that the registry has of it.
    async fn claim(&self, id: &GroupId, session: u64) -> Result<Group, ErrorCode> {
        let setting = self.setting();
        let claim = self.store.claim_group(id).await.map_err(|error| code_of(&error))?;
        let (nodes, head, offsets, topics) = match claim {
            Claim::New(nodes) => (nodes, Vec::new(), Offsets::new(), BTreeSet::new()),
            Claim::Ours { nodes, head, offsets, topics } => {
                let read = offsets.into_iter();
                let read = read.filter_map(|(place, bytes)| Some((place, OffsetRecord::read(&bytes)?)));
                (nodes, head, read.collect(), topics)
            }
            Claim::Theirs => {
                tracing::info!(group = %id, "group is run by its members, not by the broker");
                return Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL);
            }
        };
        let committed = Arc::new(Committed::new(nodes.fence(), offsets, topics, Arc::clone(&self.held)));
        let malformed = |error| {
            tracing::error!(group = %id, %error, "a group's record in the registry is corrupt; delete its node to reset the group");
            ErrorCode::UNKNOWN_SERVER_ERROR
        };
        let (machine, head) = if head.is_empty() {
            let machine = Machine::new(&setting);
            let head = machine.head();
            (machine, head)
        } else {
            let head = HeadRecord::from_bytes(&head).map_err(malformed)?;
            let members = nodes.members().values().map(|bytes| MemberRecord::from_bytes(bytes));
            let members = members.collect::<Result<Vec<_>, _>>().map_err(malformed)?;
            (Machine::restore(&setting, head.clone(), members, Instant::now()), head)
        };
        tracing::debug!(group = %id, generation = %head.generation, "group claimed");
        Ok(Group {
            machine,
            answers: HashMap::new(),
            nodes,
            committed,
            guards: CommitGuards::default(),
            head,
            report_at: None,
            activity: Activity::default(),
            session,
        })
    }

    /// Takes an event that is answered, now or when the group is ready.
    ///
    /// # Errors
    /// `NOT_COORDINATOR`, `COORDINATOR_NOT_AVAILABLE`, `INVALID_GROUP_ID`, and `INCONSISTENT_GROUP_PROTOCOL` for a
    /// group that its members run.
    pub async fn ask(&self, id: &GroupId, event: impl FnOnce(Waiting) -> Event) -> Result<Reply, ErrorCode> {
        if id.as_str().is_empty() {
            return Err(ErrorCode::INVALID_GROUP_ID);
        }
        let group = self.enter(id).await?;
        let waiting = Waiting(self.next.fetch_add(1, Ordering::Relaxed));
        let answer = self.step(id, group, event, waiting).await;
        match tokio::time::timeout(MAX_WAIT, answer).await {
            Ok(Ok(reply)) => Ok(reply),
            _ => Err(ErrorCode::COORDINATOR_NOT_AVAILABLE),
        }
    }

    async fn step(
        &self,
        id: &GroupId,
        mut group: Entered,
        event: impl FnOnce(Waiting) -> Event,
        waiting: Waiting,
    ) -> oneshot::Receiver<Reply> {
        let (tell, answer) = oneshot::channel();
        group.answers.insert(waiting, tell);
        self.perform(id, group, event(waiting)).await;
        answer
    }

    /// Moves a group and does what its machine says, in order. Where the registry can't keep a change, all that wait
    /// are turned away, and the group is read anew: nobody holds what the next broker wouldn't know.
    pub(crate) async fn perform(&self, id: &GroupId, mut group: Entered, event: Event) {
        let mut actions = Vec::new();
        let setting = self.setting();
        let (Group { machine, activity, .. }, now) = (&mut *group, Instant::now());
        activity.before(machine, &event, now, clock::now());
        machine.step(now, &setting, event, &mut actions);
        if let Some(soon) = group.machine.welcomes_at() {
            self.look_at.send_replace(soon);
        }
        for action in actions {
            match action {
                Action::Persist(change) => {
                    if let Err(error) = self.keep(&mut group, change).await {
                        tracing::warn!(group = %id, %error, "can't persist a group's state; reloading it from the registry");
                        group.forget();
                        return;
                    }
                }
                Action::Reply(waiting, reply) => {
                    if let Some(tell) = group.answers.remove(&waiting) {
                        // The receiver may be gone.
                        let _ = tell.send(reply);
                    }
                }
            }
        }
    }

    /// Writes a change: the group's head, its members, and who holds what.
    pub(crate) async fn keep(&self, group: &mut Group, mut change: Change) -> Result<(), RegistryError> {
        let is_empty = group.machine.is_empty();
        change.head.empty_since = is_empty.then(|| group.head.empty_since.unwrap_or_else(clock::now));
        let owners = if change.head.rebalancing { BTreeMap::new() } else { new_owners(group, &change) };
        let members =
            change.members.into_iter().map(|(id, record)| (id, record.map(|record| record.to_bytes())));
        let change_of_nodes =
            GroupChange { head: change.head.to_bytes(), members: members.collect(), owners };
        let committed = Arc::clone(&group.committed);
        let unconfirmed = Unconfirmed(Some(&committed));
        let _changing = committed.changing.lock().await;
        self.store.keep_group(&mut group.nodes, &change_of_nodes).await?;
        unconfirmed.confirm();
        if change.head.generation != group.head.generation {
            group.activity.rebalanced(clock::now());
        }
        group.head = change.head;
        Ok(())
    }

    /// A group as it is.
    ///
    /// # Errors
    /// As [`Groups::ask`].
    pub async fn describe(&self, id: &GroupId) -> Result<Described, ErrorCode> {
        let group = match self.enter(id).await {
            Ok(group) => group,
            Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL) => {
                let seen = self.store.see_group(id).await.map_err(|error| code_of(&error))?;
                return Ok(Described {
                    exists: true,
                    machine: member_run::shown(&self.setting(), &seen, Instant::now()),
                });
            }
            Err(code) => return Err(code),
        };
        Ok(Described {
            exists: group.nodes.exist() || !group.machine.is_untouched(),
            machine: group.machine.clone(),
        })
    }

    /// The groups that this broker runs.
    ///
    /// # Errors
    /// The registry's.
    pub async fn ids(&self) -> Result<Vec<GroupId>, ErrorCode> {
        self.liveness.ensure().await?;
        let mut all: BTreeSet<GroupId> = self.cells.lock().keys().cloned().collect();
        all.extend(self.store.group_ids().await.map_err(|error| code_of(&error))?);
        Ok(all.into_iter().filter(|id| self.runs(id)).collect())
    }
}

/// The changes of partition ownership. In a consumer group only members that change are looked at: there may
/// be thousands, each with a change of its own.
fn new_owners(group: &Group, change: &Change) -> BTreeMap<Place, Option<MemberId>> {
    let mut owners: BTreeMap<Place, Option<MemberId>> = BTreeMap::new();
    let is_old = change.head.kind == Kind::Consumer && group.head.kind == Kind::Consumer;
    match group.nodes.held_by(change.members.keys()).filter(|_| is_old) {
        Some(held) => {
            owners.extend(held.map(|place| (place.clone(), None)));
            let now = group.machine.holders_among(change.members.keys());
            owners.extend(now.into_iter().map(|(place, id)| (place, Some(id))));
        }
        // Everything that somebody holds now, and no longer what nobody does.
        None => {
            owners.extend(group.nodes.owned().map(|place| (place.clone(), None)));
            owners.extend(group.machine.holders().into_iter().map(|(place, id)| (place, Some(id))));
        }
    }
    owners
}
