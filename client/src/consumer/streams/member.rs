//! The task of a member of a member-run group: it performs the actions that `rebalance` decides.
//!
//! It does one thing at a time, so a commit never overtakes a revocation, and a command waits for the current
//! step.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use loggos_boxed::boxed;
use loggos_protocol::ids::{LeaderEpoch, MemberId, TopicId, TopicName, TopicPartition};
use loggos_protocol::registry::group::{ConsumerRecord, OffsetRecord};
use loggos_protocol::registry::path;
use loggos_registry::clock::now;
use loggos_registry::{Membership, Registry};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::assignment::{Registries, Subscription, ThreadId};
use super::rebalance::{Action, Claims, Event, Rebalance};
use super::stream::MessageStream;
use super::watches::Watches;
use crate::config::StreamsConfig;
use crate::consumer::error::ConsumerError;
use crate::consumer::mailbox::{Reply, commit_timer};
use crate::consumer::prefetch::{Chunks, Cursor, Offsets, Positions, Prefetch};
use crate::simple::OffsetSpec;

/// The delay that coalesces a burst of changes.
const COALESCE_DELAY: Duration = Duration::from_millis(20);
/// How long a step may take to look up offsets.
const OFFSETS_DEADLINE: Duration = Duration::from_secs(5);
/// Concurrent reads of members' nodes.
const READS: usize = 64;
/// How long an owner's node is waited for before the claim is tried again.
const OWNER_DEADLINE: Duration = Duration::from_secs(60);

/// A command from the connector.
#[derive(Debug)]
pub enum Command {
    /// Read a topic with this many streams.
    Subscribe(TopicName, usize, Reply<Vec<MessageStream>>),
    /// Commit the chosen offsets, or else the processed ones.
    Commit(Option<Offsets>, Reply<()>),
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
}

/// The task's state.
pub struct Member {
    config: StreamsConfig,
    registry: Registry,
    prefetch: Arc<Prefetch>,
    machine: Rebalance,
    member: Membership,
    actions: VecDeque<Action>,
    subscription: Subscription,
    queues: BTreeMap<(TopicName, usize), Chunks>,
    /// Cached subscriptions. An entry is dropped when its node changes.
    known: BTreeMap<MemberId, Subscription>,
    topics: BTreeMap<TopicName, TopicId>,
    /// Uncommitted offsets of revoked partitions.
    revoked: Positions,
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
            backoff: config.rebalance_backoff,
            attempts: config.rebalance_attempts,
            recheck: config.session_timeout.saturating_mul(5),
        };
        Self {
            machine: Rebalance::new(member.consumer.clone(), timing),
            config,
            registry,
            prefetch,
            member,
            actions: VecDeque::new(),
            subscription: Subscription::new(),
            queues: BTreeMap::new(),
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
        let mut commits = commit_timer(self.config.group.auto_commit);
        loop {
            while !sessions.has_changed().unwrap_or(true) {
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
                _ = commits.tick() => {
                    if let Err(error) = self.commit(None).await {
                        tracing::warn!(%error, group = %self.member.group, "failed to commit offsets; the next commit includes them");
                    }
                }
                () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {
                    self.step(Event::Tick);
                }
            }
        }
        for queue in self.queues.values() {
            queue.close();
        }
    }

    fn step(&mut self, event: Event) {
        let mut actions = Vec::new();
        self.machine.step(std::time::Instant::now(), event, &mut actions);
        self.actions.extend(actions);
        let status =
            Status { partitions: self.machine.reading().clone(), is_stable: self.machine.is_stable() };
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
        self.waiting.abort_all();
        self.known.clear();
        if !self.subscription.is_empty() {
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
                            path::member_of(name).map(|member| self.known.remove(&member));
                        }
                        None if path == members => self.known.clear(),
                        None => {}
                    }
                }
            }
        }
        // Leaders may have moved.
        self.prefetch.wake();
        self.step(Event::Changed);
    }

    async fn handle(&mut self, command: Command) {
        match command {
            Command::Subscribe(topic, count, reply) => drop(reply.send(self.subscribe(topic, count))),
            Command::Commit(chosen, reply) => drop(reply.send(self.commit(chosen).await)),
            Command::Rewind(partitions, spec, reply) => {
                drop(reply.send(self.rewind(partitions, spec).await));
            }
            Command::Close => self.step(Event::Leave),
        }
    }

    fn subscribe(&mut self, topic: TopicName, count: usize) -> Result<Vec<MessageStream>, ConsumerError> {
        if count == 0 {
            return Err(ConsumerError::Invalid("at least one stream is needed".to_owned()));
        }
        if self.subscription.contains_key(&topic) {
            return Err(ConsumerError::Invalid(format!("topic '{topic}' has its streams already")));
        }
        let first = self.subscription.is_empty();
        self.subscription.insert(topic.clone(), count);
        let streams = (0..count).map(|number| {
            let receiver = self.prefetch.receiver();
            self.queues.insert((topic.clone(), number), Arc::clone(&receiver.queue));
            MessageStream::new(receiver)
        });
        let streams = streams.collect();
        let me = self.member.consumer.clone();
        self.step(if first { Event::Session(me) } else { Event::Resubscribed });
        Ok(streams)
    }

    async fn perform(&mut self, action: Action) -> Option<Event> {
        tracing::debug!(group = %self.member.group, member = %self.member.consumer, ?action, "rebalancing");
        let done = match action {
            Action::Register => self.register().await.map(|()| Event::Registered),
            Action::Read => self.read().await.map(Event::Read),
            Action::Revoke(partitions) => self.revoke(&partitions).await.map(|()| Event::Revoked),
            Action::Abandon(partitions) => {
                self.revoked.retain(|partition, _| !partitions.contains(partition));
                self.prefetch.revoke(&partitions);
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
        Some(done.unwrap_or_else(|error| {
            tracing::debug!(%error, group = %self.member.group, "a step of the rebalance failed");
            Event::Failed
        }))
    }

    async fn register(&mut self) -> Result<(), ConsumerError> {
        let group = &self.member.group;
        // A former id left in this session would be assigned partitions that no member reads.
        while let Some(consumer) = self.former.last().cloned() {
            self.registry.deregister_consumer(&Membership { group: group.clone(), consumer }).await?;
            self.former.pop();
        }
        let session = self.registry.session();
        self.watches.watch(session, &path::members(group), false).await?;
        self.watches.watch(session, path::BROKER_IDS, false).await?;
        for topic in self.subscription.keys() {
            self.watches.watch(session, &path::topic(topic), true).await?;
        }
        let topics = self.subscription.iter();
        let topics =
            topics.map(|(topic, count)| (topic.to_string(), i32::try_from(*count).unwrap_or(i32::MAX)));
        let record = ConsumerRecord::new(topics.collect(), "static", now().raw());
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
        self.topics.clear();
        for topic in self.subscription.keys() {
            let Some((id, partitions)) = self.registry.topic_partitions(topic).await? else { continue };
            self.topics.insert(topic.clone(), id);
            topics.insert(topic.clone(), partitions);
        }
        Ok(Registries { consumers: self.known.clone(), topics })
    }

    /// Stops reading at once, then commits the offsets, then releases the partitions.
    async fn revoke(&mut self, partitions: &BTreeSet<TopicPartition>) -> Result<(), ConsumerError> {
        self.revoked.extend(self.prefetch.revoke(partitions));
        self.write_offsets(&self.revoked).await?;
        // Never commit these again: after the release, the next owner may have advanced.
        self.revoked.clear();
        Ok(self.registry.release(&self.member, partitions).await?)
    }

    async fn claim(&mut self, claims: Claims) -> Result<BTreeSet<TopicPartition>, ConsumerError> {
        let threads = claims.into_iter().map(|(partition, stream)| {
            (partition, ThreadId::new(&self.member.consumer, stream).as_str().to_owned())
        });
        let threads: BTreeMap<TopicPartition, String> = threads.collect();
        let claimed = self.registry.claim(&self.member, &threads).await?;
        self.waiting.abort_all();
        if let Some(partition) = threads.keys().find(|partition| !claimed.contains(*partition)) {
            let owner = path::owner(&self.member.group, &partition.topic, partition.partition);
            let (registry, changed) = (self.registry.clone(), self.watches.notifier());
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
        let mut records = self.registry.committed_of(&self.member.group, claims.keys()).await?;
        records
            .retain(|partition, record| self.topics.get(&partition.topic).is_none_or(|id| record.is_of(*id)));
        let committed: Offsets = records.into_iter().map(|(at, record)| (at, record.offset)).collect();
        let partitions = claims.keys().cloned().collect();
        let starts = self.prefetch.start_offsets(partitions, &committed, OFFSETS_DEADLINE).await?;
        // A new start offset is committed at once: if this member dies, the next owner skips nothing.
        let new = starts.iter().filter(|(partition, _)| !committed.contains_key(partition));
        let new = new.filter_map(|(at, start)| Some((at.clone(), ((*start)?, LeaderEpoch::NONE)))).collect();
        self.write_offsets(&new).await?;
        for (partition, start) in &starts {
            if let Some(queue) = self.queues.get(&(partition.topic.clone(), claims[partition])) {
                self.prefetch.assign(Cursor::new(partition.clone(), Arc::clone(queue), *start, *start));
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
        cursors.iter().for_each(|cursor| cursor.seek(offsets[&cursor.partition]));
        self.prefetch.wake();
        // The next rebalance would undo a rewind that is not committed.
        self.commit(None).await?;
        Ok(offsets)
    }

    async fn commit(&self, chosen: Option<Offsets>) -> Result<(), ConsumerError> {
        let positions = self.prefetch.to_commit(chosen)?;
        self.write_offsets(&positions).await?;
        self.prefetch.mark_committed(&positions);
        Ok(())
    }

    /// Writes offsets to the registry, except those of deleted topics.
    async fn write_offsets(&self, positions: &Positions) -> Result<(), ConsumerError> {
        let records = positions.iter().filter_map(|(partition, at)| {
            let topic = *self.topics.get(&partition.topic)?;
            Some((partition.clone(), OffsetRecord::new(topic, *at, String::new(), now())))
        });
        let records = records.collect();
        Ok(self.registry.commit_as(&self.member, &records).await?)
    }
}

/// `<group>_<client>-<ms>-<8 hex>`, as Kafka 0.8's; a new one for each session.
fn fresh_id(config: &StreamsConfig) -> MemberId {
    let (group, client) = (&config.group.group, &config.group.fetch.cluster.client_id);
    MemberId::new(format!("{group}_{client}-{}-{:08x}", now().raw(), rand::random::<u32>()))
}
