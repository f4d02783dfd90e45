//! The task of a member of a member-run group: it performs the actions that `rebalance` decides.
//!
//! It does one thing at a time, so a commit never overtakes a revocation, and a command waits for the current
//! step. A revoked partition is released once its own stream has been polled, while the rebalance goes on.
//!
//! The *baseline* is each topic's partition count when the group subscribed. With the reset policy `Latest`,
//! a partition beyond it starts at its beginning, because all its records are newer than the subscription.
//! Members pass it on in the metadata of the committed offset of each topic's first partition, its *keeper*.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use loggos_boxed::boxed;
use loggos_protocol::ids::{MemberId, TopicId, TopicName, TopicPartition};
use loggos_protocol::registry::group::{ConsumerRecord, OffsetRecord};
use loggos_protocol::registry::path;
use loggos_registry::clock::now;
use loggos_registry::{Membership, Registry};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::assignment::{Registries, Subscription, ThreadId};
use super::readers::Readers;
use super::rebalance::{Action, Claims, Event, Rebalance};
use super::stream::MessageStream;
use super::watches::Watches;
use crate::config::{OffsetReset, StreamsConfig};
use crate::consumer::error::ConsumerError;
use crate::consumer::mailbox::{Reply, next_commit};
use crate::consumer::prefetch::{
    Baseline, Chunks, Cursor, CursorState, Offsets, Position, Positions, Prefetch, uncommitted,
};
use crate::deadline::{bounded, deadline_after};
use crate::simple::OffsetSpec;

/// The delay that coalesces a burst of changes.
const COALESCE_DELAY: Duration = Duration::from_millis(20);
/// How long a step may take to look up offsets.
const OFFSETS_DEADLINE: Duration = Duration::from_secs(5);
/// Concurrent reads of members' nodes.
const READS: usize = 64;
/// How long an owner's node is waited for before the claim is tried again.
const OWNER_DEADLINE: Duration = Duration::from_secs(60);
/// How often the streams are checked for readers that hang.
const REVIEW_INTERVAL: Duration = Duration::from_secs(1);
/// How long a revoked partition waits for a poll before a warning.
const SLOW_RELEASE: Duration = Duration::from_secs(10);

/// A command from the connector.
#[derive(Debug)]
pub enum Command {
    /// Read a topic with this many streams.
    Subscribe(TopicName, usize, Reply<Vec<MessageStream>>),
    /// Commit the stored positions of these cursors.
    Commit(Vec<Arc<Cursor>>, Reply<()>),
    /// Seek in these partitions.
    Rewind(Vec<TopicPartition>, OffsetSpec, Reply<Offsets>),
    /// Leave the group.
    Close,
}

/// The member's state as the connector sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// The partitions that are read, each with the number of its stream.
    pub partitions: BTreeMap<TopicPartition, usize>,
    /// Whether the assignment is stable, as far as this member knows.
    pub is_stable: bool,
    /// Whether a rebalance may bring partitions without waiting for this member's application.
    pub is_acquiring: bool,
}

/// The task's state.
pub struct Member {
    config: StreamsConfig,
    registry: Registry,
    prefetch: Arc<Prefetch>,
    machine: Rebalance,
    member: Membership,
    actions: VecDeque<Action>,
    readers: Readers,
    /// Topics whose streams have got other numbers. All their partitions are revoked and claimed anew.
    renumbered: BTreeSet<TopicName>,
    baseline: Baseline,
    /// The task that renews the lease of the current session.
    lease: JoinSet<()>,
    is_closing: bool,
    /// Failed steps since the group was last balanced.
    failures: u32,
    /// Cached subscriptions. An entry is dropped when its node changes.
    known: BTreeMap<MemberId, Subscription>,
    topics: BTreeMap<TopicName, TopicId>,
    /// Revoked partitions until they are released, each with when to warn of the delay.
    revoked: BTreeMap<TopicPartition, Option<Instant>>,
    watches: Watches,
    /// The member ids of earlier sessions. A racing call may have registered one in the newer session.
    former: Vec<MemberId>,
    /// Waits for other members to release our partitions.
    waiting: JoinSet<()>,
    status: watch::Sender<Status>,
}

impl Member {
    /// A member that reads nothing yet.
    pub fn new(
        config: StreamsConfig,
        registry: Registry,
        prefetch: Arc<Prefetch>,
        status: watch::Sender<Status>,
    ) -> Self {
        let member = Membership { group: config.group.group.clone(), consumer: fresh_id(&config) };
        let timing = super::rebalance::Timing {
            backoff: bounded(config.rebalance_backoff),
            attempts: config.rebalance_attempts,
            recheck: bounded(config.session_timeout) * 5,
        };
        Self {
            machine: Rebalance::new(member.consumer.clone(), timing),
            config,
            registry,
            prefetch,
            member,
            actions: VecDeque::new(),
            readers: Readers::default(),
            renumbered: BTreeSet::new(),
            baseline: Baseline::default(),
            lease: JoinSet::new(),
            is_closing: false,
            failures: 0,
            known: BTreeMap::new(),
            topics: BTreeMap::new(),
            revoked: BTreeMap::new(),
            watches: Watches::new(),
            former: Vec::new(),
            waiting: JoinSet::new(),
            status,
        }
    }

    /// Runs until the member has left, or its connector is dropped.
    #[boxed]
    pub async fn run(mut self, mut commands: mpsc::Receiver<Command>) {
        let mut sessions = self.registry.generation();
        sessions.mark_unchanged();
        let mut commit_at = next_commit(self.config.group.auto_commit);
        let mut review_at = Instant::now();

        loop {
            // The actions were decided for the current session. After a change, `begin_session` comes first.
            while !sessions.has_changed().unwrap_or(true) && !self.awaits_release() {
                let Some(action) = self.actions.pop_front() else { break };
                if let Some(event) = self.perform(action).await {
                    self.step(event);
                }
            }
            if self.machine.is_gone() {
                break;
            }

            let deadline = self.machine.next_deadline().map(Instant::from_std);
            tokio::select! {
                biased;
                changed = sessions.changed() => match changed {
                    Ok(()) => self.begin_session(),
                    Err(_) => break,
                },
                command = commands.recv() => match command {
                    Some(command) => self.handle(command).await,
                    None => break,
                },
                () = self.watches.changed() => self.apply_changes().await,
                () = self.prefetch.finished.notified() => self.continue_release().await,
                () = sleep_until(review_at), if !self.readers.is_empty() => {
                    self.continue_release().await;
                    review_at = deadline_after(REVIEW_INTERVAL);
                    self.review_readers();
                }
                () = sleep_until(commit_at) => {
                    let committed = self.commit(&self.prefetch.cursors()).await;
                    commit_at = next_commit(self.config.group.auto_commit);
                    if let Err(error) = committed {
                        tracing::warn!(%error, group = %self.member.group, "failed to commit offsets; the next commit includes them");
                    }
                }
                () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {
                    self.step(Event::Tick);
                }
            }
        }

        self.prefetch.close();
    }

    /// Only a registered member can commit and release.
    fn awaits_release(&self) -> bool {
        matches!(self.actions.front(), Some(Action::Deregister)) && !self.revoked.is_empty()
    }

    fn revoked_cursors(&self) -> impl Iterator<Item = Arc<Cursor>> {
        self.revoked.keys().filter_map(|partition| self.prefetch.cursor(partition).ok())
    }

    fn review_readers(&mut self) {
        let hung = self.config.group.rebalance_timeout.max(REVIEW_INTERVAL);
        let session = self.config.session_timeout;
        // A program may drop its streams before its last commit.
        let dropped = if self.config.group.auto_commit.is_some() { hung.min(session) } else { hung };

        let changed = self.readers.review(|queue: &Chunks| if queue.is_closed() { dropped } else { hung });
        if !changed.is_empty() {
            self.renumbered.extend(changed);
            self.step(Event::Resubscribed);
        }
    }

    fn step(&mut self, event: Event) {
        let mut actions = Vec::new();
        self.machine.step(std::time::Instant::now(), event, &mut actions);
        for action in &actions {
            if let Action::Revoke(partitions) = action {
                for partition in partitions {
                    self.revoked.entry(partition.clone()).or_insert(Some(deadline_after(SLOW_RELEASE)));
                }
                self.revoked_cursors().for_each(|cursor| cursor.enter(CursorState::Revoking));
            }
        }
        self.actions.extend(actions);

        let reading = self.machine.reading().iter();
        let partitions =
            reading.filter_map(|(at, number)| Some((at.clone(), self.readers.get(&at.topic, *number)?.0)));
        let is_stable = self.machine.is_stable() && self.renumbered.is_empty();
        let is_acquiring =
            !is_stable && !self.revoked_cursors().any(|cursor| cursor.progress().is_processing);
        let status = Status { partitions: partitions.collect(), is_stable, is_acquiring };
        if is_stable {
            self.failures = 0;
        }

        self.status.send_if_modified(|known| {
            let modified = *known != status;
            *known = status;
            modified
        });
    }

    /// The old session's ephemeral nodes are gone, so the member takes a new id.
    fn begin_session(&mut self) {
        self.actions.retain(|action| matches!(action, Action::Abandon(_)));
        let former = std::mem::replace(&mut self.member.consumer, fresh_id(&self.config));
        self.former.push(former);

        self.watches.clear();
        self.lease = JoinSet::new();
        self.abandon(&self.revoked.keys().cloned().collect());
        self.waiting.abort_all();
        self.known.clear();

        if !self.readers.is_empty() {
            self.step(Event::Session(self.member.consumer.clone()));
        }
    }

    async fn apply_changes(&mut self) {
        sleep(COALESCE_DELAY).await;

        let members = path::members(&self.member.group);
        match self.watches.take() {
            None => self.known.clear(),
            Some(paths) => {
                for path in paths {
                    let name = path.strip_prefix(&members).and_then(|rest| rest.strip_prefix('/'));
                    match name {
                        Some(name) => {
                            if let Some(member) = path::member_of(name) {
                                self.known.remove(&member);
                            }
                        }
                        None if path == members => self.known.clear(),
                        None => {}
                    }
                }
            }
        }

        self.step(Event::Changed);
    }

    async fn handle(&mut self, command: Command) {
        match command {
            Command::Subscribe(topic, count, reply) => drop(reply.send(self.subscribe(topic, count))),
            Command::Commit(cursors, reply) => drop(reply.send(self.commit(&cursors).await)),
            Command::Rewind(partitions, spec, reply) => {
                drop(reply.send(self.rewind(partitions, spec).await));
            }
            Command::Close => {
                self.is_closing = true;
                self.continue_release().await;
                self.step(Event::Leave);
            }
        }
    }

    fn subscribe(&mut self, topic: TopicName, count: usize) -> Result<Vec<MessageStream>, ConsumerError> {
        if count == 0 {
            return Err(ConsumerError::Invalid("at least one stream is needed".to_owned()));
        }
        if self.readers.topics().any(|known| *known == topic) {
            return Err(ConsumerError::Invalid(format!("topic '{topic}' has its streams already")));
        }

        let first = self.readers.is_empty();
        let receivers: Vec<_> = (0..count).map(|_| self.prefetch.receiver()).collect();
        self.readers.add(topic, receivers.iter().map(|receiver| Arc::clone(&receiver.queue)).collect());
        let streams = receivers.into_iter().map(MessageStream::new).collect();

        let me = self.member.consumer.clone();
        self.step(if first { Event::Session(me) } else { Event::Resubscribed });
        Ok(streams)
    }

    async fn perform(&mut self, action: Action) -> Option<Event> {
        tracing::debug!(group = %self.member.group, member = %self.member.consumer, ?action, "rebalancing");
        let done = match action {
            Action::Register => self.register().await.map(|()| Event::Registered),
            Action::Read => self.read().await.map(Event::Read),
            Action::Revoke(_) => self.release().await.map(|_| Event::Revoked),
            Action::Abandon(partitions) => {
                self.abandon(&partitions);
                return None;
            }
            Action::Claim(claims) => self.claim(claims).await.map(Event::Claimed),
            Action::Begin(claims) => self.begin(claims).await.map(Event::Begun),
            Action::WarnCrowded(topic, streams, partitions) => {
                tracing::warn!(
                    group = %self.member.group, %topic, streams, partitions,
                    "more streams read the topic than it has partitions; some stay idle until partitions are added"
                );
                return None;
            }
            Action::WarnContended(partitions) => {
                let partitions: Vec<String> = partitions.iter().map(ToString::to_string).collect();
                tracing::warn!(
                    group = %self.member.group, partitions = partitions.join(" "),
                    "other consumers have not released these partitions; retrying the claim"
                );
                return None;
            }
            Action::Deregister => {
                let done = self.registry.deregister_consumer(&self.member).await;
                done.map(|()| Event::Deregistered).map_err(ConsumerError::from)
            }
        };

        let error = match done {
            Ok(event) => return Some(event),
            Err(error) => error,
        };
        self.failures = self.failures.saturating_add(1);
        if self.failures == self.config.rebalance_attempts.max(1) {
            tracing::warn!(%error, group = %self.member.group, "the rebalance keeps failing; retrying");
        } else {
            tracing::debug!(%error, group = %self.member.group, "a step of the rebalance failed");
        }
        Some(Event::Failed)
    }

    fn abandon(&mut self, partitions: &BTreeSet<TopicPartition>) {
        self.revoked.retain(|partition, _| !partitions.contains(partition));
        self.prefetch.remove(partitions, CursorState::Lost);
    }

    async fn register(&mut self) -> Result<(), ConsumerError> {
        let group = &self.member.group;
        // A former id left in this session would be assigned partitions that no member reads.
        while let Some(consumer) = self.former.last().cloned() {
            self.registry.deregister_consumer(&Membership { group: group.clone(), consumer }).await?;
            self.former.pop();
        }

        let session = self.registry.session();
        if self.lease.is_empty() {
            // The partitions of the previous session are abandoned by now, so the lease can't cover them.
            self.lease.spawn(super::lease::renew(session.clone(), session.id(), Arc::clone(&self.prefetch)));
        }

        self.watches.watch(session, &path::members(group), false).await?;
        self.watches.watch(session, path::BROKER_IDS, false).await?;
        for topic in self.readers.topics() {
            self.watches.watch(session, &path::topic(topic), true).await?;
        }

        let topics = self.readers.subscription().into_iter();
        let topics =
            topics.map(|(topic, count)| (topic.to_string(), i32::try_from(count).unwrap_or(i32::MAX)));
        let record = ConsumerRecord::new(topics.collect(), "static", now().raw());
        self.known.remove(&self.member.consumer);
        Ok(self.registry.register_consumer(&self.member, &record).await?)
    }

    async fn read(&mut self) -> Result<Registries, ConsumerError> {
        // Writes made before the change that woke us must be visible.
        self.registry.session().sync().await?;
        let ids = self.registry.consumer_ids(&self.member.group).await?;
        self.known.retain(|id, _| ids.contains(id));

        let unknown: Vec<MemberId> = ids.into_iter().filter(|id| !self.known.contains_key(id)).collect();
        let reads = unknown.into_iter().map(|id| async {
            let found = self.registry.consumer(&self.member.group, &id).await;
            (id, found)
        });
        let found: Vec<_> = futures::stream::iter(reads).buffer_unordered(READS).collect().await;
        for (id, record) in found {
            let Some(record) = record? else { continue };
            let topics = record.subscription.iter();
            let topics = topics.map(|(topic, count)| {
                (TopicName::from(topic.as_str()), usize::try_from(*count).unwrap_or(0))
            });
            self.known.insert(id, topics.collect());
        }

        let mut topics = BTreeMap::new();
        let mut ids = BTreeMap::new();
        let owned = self.prefetch.assignment();
        self.renumbered.retain(|topic| owned.keys().any(|partition| partition.topic == *topic));
        for topic in self.readers.topics() {
            let found = self.registry.topic_partitions(topic).await?;
            let (id, count) = found.as_ref().map_or((TopicId::NONE, 0), |(id, all)| (*id, all.len()));
            let is_first = self.baseline.observe(topic, id, count);
            let Some((id, partitions)) = found else {
                if is_first {
                    tracing::warn!(group = %self.member.group, %topic, "a subscribed topic does not exist; waiting until it is created");
                }
                continue;
            };
            ids.insert(topic.clone(), id);
            // Leaving a topic out makes the rebalance revoke all its partitions.
            if !self.renumbered.contains(topic) {
                topics.insert(topic.clone(), partitions);
            }
        }

        self.topics = ids;
        Ok(Registries { consumers: self.known.clone(), topics })
    }

    /// Commits and releases the revoked partitions whose messages are not being processed. Returns whether
    /// there were any.
    async fn release(&mut self) -> Result<bool, ConsumerError> {
        let mut partitions: BTreeSet<_> = self.revoked.keys().cloned().collect();
        let mut cursors = Vec::new();
        let mut lost = Vec::new();
        for cursor in self.revoked_cursors() {
            // A dropped or hung stream is not waited for. Only its stored position is committed, so the next
            // owner repeats the rest.
            if cursor.queue.is_closed()
                || cursor.queue.unattended_for() >= self.config.group.rebalance_timeout
            {
                lost.push(cursor.partition.clone());
            } else if !self.is_closing && cursor.progress().is_processing {
                partitions.remove(&cursor.partition);
                continue;
            }
            cursors.push(cursor);
        }
        if partitions.is_empty() {
            return Ok(false);
        }

        self.commit(&cursors).await?;
        // Never commit these again: after the release, the next owner may have advanced.
        self.prefetch.remove(&lost, CursorState::Lost);
        self.prefetch.remove(&partitions, CursorState::Closed);

        // `read` leaves a renumbered topic out until its cursors are gone, so it has to run again.
        if !self.renumbered.is_empty() {
            self.step(Event::Changed);
        }

        self.registry.release(&self.member, &partitions).await?;
        self.revoked.retain(|partition, _| !partitions.contains(partition));
        Ok(true)
    }

    async fn continue_release(&mut self) {
        let released = self.release().await;

        let mut overdue = Vec::new();
        for (partition, warn_at) in &mut self.revoked {
            if warn_at.is_some_and(|at| at <= Instant::now()) {
                *warn_at = None;
                overdue.push(partition.to_string());
            }
        }
        let partitions = overdue.join(" ");
        if !partitions.is_empty() {
            let cause = released
                .as_ref()
                .err()
                .map_or("their streams are not polled".to_owned(), ToString::to_string);
            tracing::warn!(group = %self.member.group, partitions, cause, "revoked partitions are not released yet");
        }

        if matches!(released, Ok(true)) {
            self.step(Event::Changed);
        }
    }

    async fn claim(&mut self, mut claims: Claims) -> Result<BTreeSet<TopicPartition>, ConsumerError> {
        // Another stream of this member may still work on a revoked partition.
        claims.retain(|partition, _| !self.revoked.contains_key(partition));
        let threads = claims.into_iter().map(|(partition, stream)| {
            (partition, ThreadId::new(&self.member.consumer, stream).as_str().to_owned())
        });
        let threads: BTreeMap<TopicPartition, String> = threads.collect();
        let claimed = self.registry.claim(&self.member, &threads).await?;

        self.waiting.abort_all();
        if let Some(partition) = threads.keys().find(|partition| !claimed.contains(*partition)) {
            let owner = path::owner(&self.member.group, &partition.topic, partition.partition);
            let registry = self.registry.clone();
            let changed = self.watches.notifier();
            self.waiting.spawn(async move {
                if registry.session().wait_gone(&owner, OWNER_DEADLINE).await.is_ok() {
                    changed.notify(owner);
                }
            });
        }
        Ok(claimed)
    }

    /// Starts reading the claimed partitions whose start offsets can be found, and returns them.
    async fn begin(&mut self, claims: Claims) -> Result<Claims, ConsumerError> {
        // The offsets are read after the claim, so they include the last owner's commit before its release.
        let mut wanted = Baseline::keepers(claims.keys());
        wanted.extend(claims.keys().cloned());
        let mut records = self.registry.committed_of(&self.member.group, &wanted).await?;
        records
            .retain(|partition, record| self.topics.get(&partition.topic).is_none_or(|id| record.is_of(*id)));
        for (at, record) in &records {
            self.baseline.inherit(&at.topic, &record.metadata);
        }

        let position = |record: &OffsetRecord| Position {
            topic: TopicId::NONE,
            epoch: record.leader_epoch,
            offset: record.offset,
        };
        let committed: Positions =
            records.iter().map(|(at, record)| (at.clone(), position(record))).collect();
        let partitions =
            claims.keys().filter_map(|at| Some((at.clone(), *self.topics.get(&at.topic)?))).collect();
        let starts =
            self.prefetch.start_positions(&partitions, &committed, &self.baseline, OFFSETS_DEADLINE).await?;

        // A new start offset or baseline is committed at once, so that the next owner skips nothing.
        let mut new = starts.clone();
        new.retain(|partition, start| {
            let own = self.metadata(partition, start.topic);
            start.is_set()
                && records.get(partition).is_none_or(|record| own.is_some_and(|own| own != record.metadata))
        });
        self.write_offsets(&new).await?;

        for (partition, start) in &starts {
            if let Some((_, queue)) = self.readers.get(&partition.topic, claims[partition]) {
                let cursor = self.prefetch.assign(partition.clone(), queue, *start, true);
                cursor.enter(CursorState::Reading);
            }
        }
        Ok(claims.into_iter().filter(|(partition, _)| starts.contains_key(partition)).collect())
    }

    async fn rewind(
        &self,
        partitions: Vec<TopicPartition>,
        spec: OffsetSpec,
    ) -> Result<Offsets, ConsumerError> {
        let cursors = partitions.iter().map(|at| self.prefetch.cursor(at)).collect::<Result<Vec<_>, _>>()?;
        let mut offsets = Offsets::new();
        for (partition, offset) in self.prefetch.consumer.offsets_of(partitions, spec, OFFSETS_DEADLINE).await
        {
            offsets.insert(partition, offset?);
        }

        for cursor in &cursors {
            cursor.seek(offsets[&cursor.partition]);
        }
        // The next rebalance would undo a rewind that is not committed.
        let stored = self.prefetch.store_offsets(&offsets)?;
        self.commit(&stored).await?;
        Ok(offsets)
    }

    async fn commit(&self, cursors: &[Arc<Cursor>]) -> Result<(), ConsumerError> {
        if cursors.iter().any(|cursor| cursor.progress().is_lost()) {
            return Err(ConsumerError::Fenced { group: self.member.group.clone() });
        }

        let positions = uncommitted(cursors);
        let written = self.write_offsets(&positions).await;
        self.prefetch.record_commit(&positions, written.is_ok());
        written
    }

    fn metadata(&self, partition: &TopicPartition, topic: TopicId) -> Option<String> {
        if self.config.group.reset != OffsetReset::Latest {
            return None;
        }
        self.baseline.metadata(partition, topic)
    }

    /// Writes offsets to the registry, except those of deleted topics.
    /// It can't overwrite a later owner's: `commit_as` checks in the same write that this member is still
    /// registered, and `release` closes a cursor before it gives up the partition.
    async fn write_offsets(&self, positions: &Positions) -> Result<(), ConsumerError> {
        let records = positions.iter().filter_map(|(partition, at)| {
            let topic =
                *self.topics.get(&partition.topic).filter(|id| [at.topic, TopicId::NONE].contains(id))?;
            let metadata = self.metadata(partition, topic).unwrap_or_default();
            Some((partition.clone(), OffsetRecord::new(topic, (at.offset, at.epoch), metadata, now())))
        });
        let records = records.collect();
        Ok(self.registry.commit_as(&self.member, &records).await?)
    }
}

/// `<group>_<client>-<ms>-<8 hex>`, as Kafka 0.8's; a new one for each session.
fn fresh_id(config: &StreamsConfig) -> MemberId {
    let group = &config.group.group;
    let client = &config.group.fetch.cluster.client_id;
    MemberId::new(format!("{group}_{client}-{}-{:08x}", now().raw(), rand::random::<u32>()))
}
