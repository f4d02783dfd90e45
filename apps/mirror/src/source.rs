//! Mirrors one source: discovers its topics and partitions, divides them among mirrors, and copies group
//! offsets. It keeps no state, because the target's end offsets show the progress.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use loggos_client::admin::{ConfigOwner, NewTopic};
use loggos_client::cluster::TopicMetadata;
use loggos_client::group_admin::{CommittedOffsets, OffsetAndMetadata};
use loggos_client::{
    Admin, ClientError, Cluster, ConsumerConfig, Isolation, Membership, OffsetSpec, Producer, ProducerConfig,
    Security, SimpleConsumer,
};
use loggos_protocol::ids::{Offset, TopicName, TopicPartition};
use loggos_protocol::kafka::{ApiKey, ErrorCode};
use loggos_runtime::share::Share;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::copier::{Copier, NewPartition, PartitionCopy, TargetRules};
use crate::error::{MirrorError, SessionError, SourceError, TopicDeleted};
use crate::groups::Groups;
use crate::plan::{GIVEN, ORIGINS_GROUP, Origin, Selection};
use crate::recreated::{OnRecreated, Recreated, TopicIds, is_gone};
use crate::status::Status;

/// How often topics, groups and origins are refreshed.
const REFRESH: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_secs(1);
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);
/// With `--once`, attempts that copy nothing for so long end the run.
const ONCE_TIMEOUT: Duration = Duration::from_secs(15);

/// A source cluster and its settings.
#[derive(Debug)]
pub struct Source {
    /// Its name in the status.
    pub name: String,
    pub selection: Selection,
    /// The groups whose offsets are mirrored.
    pub groups: Option<regex::Regex>,
    /// Which partitions, if there are several mirrors with fixed shares.
    pub share: Option<Share>,
    /// The group of the target in which several mirrors divide the partitions.
    pub member_group: Option<String>,
    /// Whether to end when everything that was there has been mirrored.
    pub once: bool,
    /// The policy for a topic that was deleted and created again.
    pub on_recreated: OnRecreated,
    pub from: SimpleConsumer,
    /// How the target is written to.
    pub to: ProducerConfig,
    pub to_security: Security,
    pub status: Arc<Status>,
}

struct Session<'a> {
    source: &'a Source,
    member: Option<&'a Membership>,
    copier: Copier,
    /// Topics that are left alone because they have come from the target.
    looped: Vec<TopicName>,
    /// With `once`: the offsets up to which other mirrors must copy their partitions.
    goals: BTreeMap<TopicPartition, Offset>,
    /// Partitions of topics that were created again, with their end and the explanation. Outlives the
    /// session.
    paused: &'a mut BTreeMap<TopicPartition, (Offset, Recreated)>,
    /// Whether the session has worked for a whole `REFRESH`.
    healthy: bool,
}

impl Source {
    /// Mirrors until it is stopped, or with `once` to the end.
    pub async fn run(self, stop: watch::Receiver<bool>) -> Result<(), MirrorError> {
        let target = || Cluster::with_security(self.to.cluster.clone(), self.to_security.clone());
        let join = |group: &String| Membership::new(target(), group.as_str());
        let member = self.member_group.as_ref().map(join);
        let outcome = self.sessions(member.as_ref(), &stop).await;
        if let Some(member) = member {
            // If this fails, the group notices by the session timeout.
            let _ = timeout(LEAVE_TIMEOUT, member.leave()).await;
        }
        outcome.map_err(|source| MirrorError::Source { name: self.name.clone(), source: source.into() })
    }

    async fn sessions(
        &self,
        member: Option<&Membership>,
        stop: &watch::Receiver<bool>,
    ) -> Result<(), SourceError> {
        let mut paused = BTreeMap::new();
        // Since when attempts have failed, and the error that was logged last.
        let mut failing: Option<(Instant, String)> = None;
        while !*stop.borrow() {
            let producer = Producer::with_security(self.to.clone(), self.to_security.clone());
            let copier = Copier::new(self.from.clone(), producer);
            let (looped, goals) = (Vec::new(), BTreeMap::new());
            let mut session =
                Session { source: self, member, copier, looped, goals, paused: &mut paused, healthy: false };
            let outcome = session.run(stop.clone()).await;
            let flushed = session.copier.flush().await;
            if session.healthy || session.copier.has_copied {
                failing = None;
            }
            match outcome.and(flushed) {
                Ok(()) => {
                    let left_out = paused.values().next().filter(|_| self.once);
                    return left_out.map_or(Ok(()), |(_, why)| Err(SourceError::Recreated(why.clone())));
                }
                Err(SessionError::Deleted(what)) => tracing::warn!(source = self.name, "{what}"),
                Err(SessionError::Fatal(error)) => return Err(error),
                Err(SessionError::Retriable(error)) => {
                    let (since, logged) = failing.get_or_insert_with(|| (Instant::now(), String::new()));
                    if self.once && (error.is_login_failure() || since.elapsed() >= ONCE_TIMEOUT) {
                        return Err(SourceError::Client(error));
                    }
                    if std::mem::replace(logged, error.to_string()) != *logged {
                        tracing::warn!(source = self.name, %error, "mirroring failed and is retried every second");
                    }
                }
            }
            sleep(PAUSE).await;
        }
        Ok(())
    }
}

impl Session<'_> {
    async fn run(&mut self, mut stop: watch::Receiver<bool>) -> Result<(), SessionError> {
        let mut assigned = self.member.map(Membership::watch);
        self.discover().await?;
        if !self
            .source
            .from
            .cluster()
            .known()
            .topics
            .keys()
            .any(|topic| self.source.selection.target(topic).is_some())
        {
            tracing::warn!(
                source = self.source.name,
                "no topic matches the pattern yet; it must match whole names"
            );
        }
        let mut refreshed = Instant::now();
        loop {
            tokio::select! {
                copied = self.copier.copy() => copied?,
                _ = stop.wait_for(|stop| *stop) => return Ok(()),
            }
            let copied =
                self.copier.progress().map(|(source_tp, mirrored, end)| (source_tp, mirrored, end, None));
            let paused = self
                .paused
                .iter()
                .map(|(source_tp, (end, why))| (source_tp, Offset::ZERO, *end, Some(why.to_string())));
            self.source.status.show(&self.source.name, copied.chain(paused));
            let moved = assigned.as_mut().is_some_and(|assigned| assigned.has_changed().unwrap_or(true));
            if let Some(assigned) = assigned.as_mut().filter(|_| moved) {
                let kept = assigned.borrow_and_update().clone();
                self.sync_group_offsets().await?;
                self.copier.release(&kept).await?;
            }
            let due = refreshed.elapsed() >= REFRESH;
            let ended = self.source.once && self.copier.are_done() && (due || self.member.is_none());
            if ended || due || moved {
                self.sync_group_offsets().await?;
                if ended && self.others_are_done().await? {
                    return Ok(());
                }
                self.discover().await?;
                refreshed = Instant::now();
                self.healthy |= due;
            }
        }
    }

    /// Whether the other mirrors' partitions are copied too, so that none is left over if its mirror dies.
    async fn others_are_done(&self) -> Result<bool, ClientError> {
        let ours = self.copier.targets();
        for (target, goal) in self.goals.iter().filter(|(target, _)| !ours.contains(target)) {
            if self.copier.target.offset(target, OffsetSpec::Latest).await? < *goal {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Finds topics and partitions that are not mirrored yet, and starts those that are assigned to this
    /// mirror.
    async fn discover(&mut self) -> Result<(), SessionError> {
        let source = self.source;
        let from = Admin::new(source.from.cluster().clone());
        let to = Admin::new(self.copier.producer.cluster().clone());
        let topics = from.list_topics().await?;
        let in_target = to.list_topics().await?;
        let target_cluster_id = to.describe_cluster().await?.cluster_id;
        let origins = self.origins(source.from.cluster()).await?;
        let copies = self.origins(self.copier.producer.cluster()).await?;
        self.paused.retain(|source_tp, _| topics.contains_key(&source_tp.topic));
        let (mut fresh, mut targets) = (Vec::new(), BTreeSet::new());
        let assigned = self.member.map(Membership::assigned);
        for (topic, metadata) in &topics {
            let Some(target) = source.selection.target(topic).filter(|_| !metadata.internal) else {
                continue;
            };
            if origins.get(topic).is_some_and(|origin| origin.has_passed(&target_cluster_id)) {
                if !self.looped.contains(topic) {
                    tracing::info!(%topic, "left alone: the topic has come from the target and would loop");
                    self.looped.push(topic.clone());
                }
                continue;
            }
            if let Some((origin, copy)) = copies.get(&target).zip(in_target.get(&target))
                && origin.ids.is_recreated(metadata, copy)
            {
                self.handle_recreated(topic, metadata, &target, origin).await?;
                continue;
            }
            self.paused.retain(|source_tp, _| source_tp.topic != *topic);
            let partition_count = metadata.partitions.len();
            match in_target.get(&target) {
                None => create(&from, &to, topic, &target, partition_count).await?,
                Some(known) if known.partitions.len() < partition_count => {
                    to.create_partitions(&target, i32::try_from(partition_count).unwrap_or(i32::MAX)).await?;
                }
                Some(_) => {}
            }
            targets.insert(target.clone());
            let mut rules = None;
            for partition in metadata.partitions.keys() {
                let source_tp = TopicPartition { topic: topic.clone(), partition: *partition };
                let target = TopicPartition { topic: target.clone(), partition: *partition };
                if source.once && self.member.is_some() && !self.goals.contains_key(&target) {
                    self.goals
                        .insert(target.clone(), source.from.offset(&source_tp, OffsetSpec::Latest).await?);
                }
                let is_assigned = source.share.is_none_or(|share| share.has(topic, *partition))
                    && assigned.as_ref().is_none_or(|assigned| assigned.contains(&target));
                if !is_assigned || self.copier.has(&source_tp) {
                    continue;
                }
                let rules = match rules {
                    Some(rules) => rules,
                    None => *rules.insert(target_rules(&to, &target.topic).await?),
                };
                let ids = TopicIds::of(metadata, &self.copier.producer.cluster().topic(&target.topic).await?);
                fresh.push(NewPartition { source_tp, target, ids, rules });
            }
        }
        if !fresh.is_empty() {
            self.copier.begin(fresh).await?;
            // The ids are stored before the first record, so that a mirror that is killed now has left them.
            self.store_origins().await?;
        }
        if let Some(member) = self.member {
            member.subscribe(targets).await?;
            member.hold(self.copier.targets()).await?;
        }
        Ok(())
    }

    /// Applies `--on-recreated` to a topic whose copy in the target is of another topic by that name.
    async fn handle_recreated(
        &mut self,
        topic: &TopicName,
        metadata: &TopicMetadata,
        target: &TopicName,
        origin: &Origin,
    ) -> Result<(), SessionError> {
        let source = self.source;
        let same_cluster = origin.clusters.last() == source.from.cluster().known().cluster_id.as_ref();
        let why = Recreated { topic: topic.clone(), target: target.clone(), same_cluster };
        match source.on_recreated {
            OnRecreated::Stop => return Err(SessionError::Fatal(SourceError::Recreated(why))),
            // A mistyped --from must not delete the copies of another source.
            OnRecreated::Replace if same_cluster => {
                Admin::new(self.copier.producer.cluster().clone()).delete_topic(target).await?;
                return Err(SessionError::Deleted(TopicDeleted::Replaced(topic.clone())));
            }
            OnRecreated::Pause | OnRecreated::Replace => {}
        }
        if !self.paused.keys().any(|source_tp| source_tp.topic == *topic) {
            tracing::error!(source = source.name, "{why}");
        }
        for partition in metadata.partitions.keys() {
            let source_tp = TopicPartition { topic: topic.clone(), partition: *partition };
            let end = source.from.offset(&source_tp, OffsetSpec::Latest).await?;
            self.paused.insert(source_tp, (end, why.clone()));
        }
        Ok(())
    }

    /// Ends the session if a topic that it copies was deleted on either side.
    async fn check_topics(&self) -> Result<(), SessionError> {
        self.copier.check_sources(self.copier.iter().map(|(source_tp, _)| source_tp).collect()).await?;
        let in_target = self.copier.producer.cluster().refresh_all().await?;
        for (_, PartitionCopy { target, ids, .. }) in self.copier.iter() {
            if is_gone(ids.target.as_deref(), in_target.topics.get(&target.topic)) {
                return Err(SessionError::Deleted(TopicDeleted::InTarget(target.topic.clone())));
            }
        }
        Ok(())
    }

    /// Where topics of a cluster have come from.
    async fn origins(&self, cluster: &Cluster) -> Result<BTreeMap<TopicName, Origin>, ClientError> {
        let kept = Groups::of(cluster.clone()).committed(ORIGINS_GROUP).await?;
        let origin = |(source_tp, committed): (TopicPartition, OffsetAndMetadata)| {
            Origin::parse(&committed.metadata).map(|origin| (source_tp.topic, origin))
        };
        Ok(kept.into_iter().filter_map(origin).collect())
    }

    /// Records in the target where its topics have come from.
    async fn store_origins(&self) -> Result<(), SessionError> {
        let source = self.source;
        let source_cluster_id =
            Admin::new(source.from.cluster().clone()).describe_cluster().await?.cluster_id;
        let to = Groups::of(self.copier.producer.cluster().clone());
        let earlier = self.origins(source.from.cluster()).await?;
        let origin = |(source_tp, copy): (&TopicPartition, &PartitionCopy)| {
            let origin =
                earlier.get(&source_tp.topic).cloned().unwrap_or_default().through(&source_cluster_id);
            let metadata = serde_json::to_string(&Origin { ids: copy.ids.clone(), ..origin }).ok()?;
            Some((copy.target.clone(), OffsetAndMetadata { offset: copy.acknowledged, metadata }))
        };
        let origins: CommittedOffsets = self.copier.iter().filter_map(origin).collect();
        if !origins.is_empty() {
            to.commit(ORIGINS_GROUP, &origins).await?;
        }
        Ok(())
    }

    /// Mirrors the offsets of groups, and renews the origins.
    async fn sync_group_offsets(&self) -> Result<(), SessionError> {
        self.check_topics().await?;
        self.store_origins().await?;
        let (source, to) = (self.source, Groups::of(self.copier.producer.cluster().clone()));
        let Some(pattern) = &source.groups else { return Ok(()) };
        let from = Groups::of(source.from.cluster().clone());
        for group in from.list().await?.iter().filter(|group| pattern.is_match(group)) {
            if group == ORIGINS_GROUP || source.member_group.as_ref() == Some(group) {
                continue;
            }
            let in_source = from.committed(group).await?;
            let in_target = to.committed(group).await?;
            let translated = self.copier.translated(&in_source, &in_target);
            if !translated.is_empty() && !to.commit(group, &translated).await? {
                tracing::debug!(group, "has members in the target and keeps its own offsets");
            }
        }
        Ok(())
    }
}

async fn target_rules(to: &Admin, target: &TopicName) -> Result<TargetRules, ClientError> {
    let configs = to.describe_configs(&ConfigOwner::Topic(target.clone())).await?;
    let value = |name: &str| configs.iter().find(|config| config.name == name)?.value.as_deref();
    let given_offsets = value(GIVEN.0) == Some(GIVEN.1);
    // Loggos 0.1.0 rejects gaps, and is the only version without this API.
    let is_current = to.cluster().any().await?.version_of(ApiKey::DescribeProducers).is_some();
    Ok(TargetRules {
        given_offsets,
        takes_gaps: given_offsets && is_current,
        compacted: value("cleanup.policy").is_some_and(|policy| policy.contains("compact")),
    })
}

/// Creates a target topic; where the target supports it, one that accepts records only at given offsets.
async fn create(
    from: &Admin,
    to: &Admin,
    topic: &TopicName,
    target: &TopicName,
    partitions: usize,
) -> Result<(), SessionError> {
    let configs = from.describe_configs(&ConfigOwner::Topic(topic.clone())).await?;
    let is_mirrored = |name: &str| loggos_config::topic_key(name).is_some_and(|key| key.is_mirrored);
    let own = configs.into_iter().filter(|config| config.is_own && is_mirrored(&config.name));
    let mut new = NewTopic {
        name: target.clone(),
        partitions: i32::try_from(partitions).ok(),
        replication_factor: None,
        configs: own.filter_map(|config| Some((config.name, config.value?))).collect(),
    };
    let plain = new.configs.clone();
    new.configs.insert(GIVEN.0.to_owned(), GIVEN.1.to_owned());
    let mut created = to.create_topic(&new).await;
    if created.as_ref().err().and_then(ClientError::code) == Some(ErrorCode::INVALID_CONFIG) {
        // Apache Kafka does not know this config.
        new.configs = plain;
        created = to.create_topic(&new).await;
    }
    match created {
        Ok(()) => tracing::info!(%topic, %target, partitions, "created the target topic"),
        // Another mirror was quicker.
        Err(error) if error.code() == Some(ErrorCode::TOPIC_ALREADY_EXISTS) => {}
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

/// How a source is read: committed records only.
pub fn reading(mut config: ConsumerConfig) -> ConsumerConfig {
    config.isolation = Isolation::ReadCommitted;
    config
}
