//! Cluster-wide decisions: topic creation and deletion, and leader election. Any broker writes an admin
//! request to the registry, and the controller does the rest, also through the registry alone.
//!
//! | File | Job |
//! |---|---|
//! | `mod` | [`Admin`]: requests on topics and producer ids |
//! | `configs` | Changes of configs, and the checks across their keys |
//! | `moves` | Requested elections, reassignments and controlled shutdown |
//! | `declared_topics` | The topics that wait for a server's `--apply` file, and aren't auto-created |
//! | `defaults` | A new topic's defaults |
//! | `tiering` | Which topics may be tiered, and which are by default |
//! | `upgrade` | What waits until all brokers support it |
//! | `schemas` | What protects a writable `_schemas` (pure) |
//! | `active` | The controller's loop |
//! | `failover` | When other work must wait for elections (pure) |
//! | `handovers` | The deadline of a leader's handover (pure) |
//! | `states` | The partition states that elections lead to (pure) |
//! | `unclean`, `log_ends` | Who wins an unclean election (pure); requests the log ends that decide it |
//! | `placement`, `election`, `reassignment`, `balance`, `durability` | Replica assignment and leaders (pure) |

mod active;
mod balance;
mod configs;
mod declared_topics;
mod defaults;
mod durability;
pub mod election;
mod failover;
mod handovers;
mod log_ends;
mod moves;
mod placement;
pub mod reassignment;
pub mod schemas;
pub mod states;
mod tiering;
pub mod unclean;
mod upgrade;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use loggos_boxed::boxed;
use loggos_protocol::ids::{
    BrokerId, LeaderEpoch, PartitionId, ProducerId, TOPIC_NAME_LIMIT, TopicId, TopicName,
};
use loggos_protocol::internal::METADATA_TOPIC;
use loggos_protocol::kafka::ErrorCode;
use loggos_protocol::registry::placement::PlacementNotes;
use loggos_registry::{NewTopic, Op, Registry, RegistryError};
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::features::IGNORES_CASE;
use crate::group::offsets_topic;
use crate::metadata::{ClusterView, Metadata, PlacementEligibility, TopicView, complete_deletion};
use loggos_config::change::{Change, ConfigResourceType};
use loggos_config::{BrokerConfig, ChangeError, Configs, layers};
use placement::ReplicaPlacer;
use tiering::check_tier_store;

pub use active::Controller;
pub use configs::ConfigEntity;
pub use declared_topics::DeclaredTopics;
pub use failover::{FailoverProgress, MANY_PARTITIONS};
pub use log_ends::LogDirsSource;
pub use moves::{ReassignmentOptions, ReassignmentTarget, TopicPartition};
pub use upgrade::FeatureError;

/// How many producer ids a broker reserves in the registry at a time.
const PRODUCER_ID_BLOCK: i64 = 1000;
/// How often to try a write that conflicts with concurrent writes.
const ATTEMPTS: usize = 10;
/// The pause before retrying a write whose connection was lost.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How long a write may take to appear in this broker's view.
const VIEW_TIMEOUT: Duration = Duration::from_secs(2);
/// The most partitions of one topic.
const PARTITIONS_MAX: i32 = 100_000;
/// The most bytes of a topic's replica lists. The lists are stored in one node, and the coordinator accepts
/// only requests below 1 MiB.
const ASSIGNMENT_BYTES_MAX: usize = 1_000_000;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct AdminError {
    pub code: ErrorCode,
    pub message: String,
}

impl AdminError {
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }
}

impl From<RegistryError> for AdminError {
    fn from(error: RegistryError) -> Self {
        let code = match error.root() {
            RegistryError::Exists => ErrorCode::TOPIC_ALREADY_EXISTS,
            RegistryError::Absent => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
            error if error.retriable() => ErrorCode::REQUEST_TIMED_OUT,
            _ => ErrorCode::UNKNOWN_SERVER_ERROR,
        };
        Self::new(code, error.to_string())
    }
}

impl From<ChangeError> for AdminError {
    fn from(error: ChangeError) -> Self {
        Self::new(error.code(), error.to_string())
    }
}

impl From<schemas::SchemasError> for AdminError {
    fn from(error: schemas::SchemasError) -> Self {
        Self::new(error.code(), error.to_string())
    }
}

/// The replica assignment of a new topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TopicPlacement {
    /// The broker assigns the replicas.
    Automatic {
        /// The number of partitions; -1 for the broker's default.
        partitions: i32,
        /// The replication factor; -1 for the broker's default.
        factor: i16,
    },
    /// The request lists each partition's replicas.
    Explicit(Vec<(PartitionId, Vec<BrokerId>)>),
}

#[derive(Clone, Debug)]
pub struct TopicSpec {
    pub name: TopicName,
    pub placement: TopicPlacement,
    pub configs: Configs,
    /// Whether this is an internal topic of Loggos, which ignores `default.replication.factor` and gets as
    /// many replicas as the cluster allows, up to three.
    pub is_internal: bool,
}

impl TopicSpec {
    /// A topic with one partition and the default replication factor.
    pub fn single_partition(name: TopicName, configs: &[(&str, &str)], is_internal: bool) -> Self {
        let configs = configs.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect();
        Self {
            name,
            placement: TopicPlacement::Automatic { partitions: 1, factor: -1 },
            configs,
            is_internal,
        }
    }
}

/// A topic that [`Admin::check_topic`] has validated.
#[derive(Clone, Debug)]
pub struct CheckedTopic {
    pub topic: NewTopic,
    pub notes: PlacementNotes,
}

#[derive(Clone)]
pub struct Admin {
    me: BrokerId,
    registry: Registry,
    metadata: Metadata,
    producer_ids: Arc<Mutex<std::ops::Range<i64>>>,
    placer: Arc<parking_lot::Mutex<ReplicaPlacer>>,
    /// The configs that the broker was started with. The next field is the time of that start.
    start: Arc<Configs>,
    started: Instant,
    declared_topics: DeclaredTopics,
}

impl Admin {
    pub fn new(me: BrokerId, registry: Registry, metadata: Metadata, start: Configs) -> Self {
        let start = Arc::new(start);
        let started = Instant::now();
        Self {
            me,
            registry,
            metadata,
            producer_ids: Arc::default(),
            placer: Arc::default(),
            start,
            started,
            declared_topics: DeclaredTopics::default(),
        }
    }

    /// This broker's configs in `view`.
    pub fn broker_config(&self, view: &ClusterView) -> BrokerConfig {
        view.broker_config(self.me, &self.start)
    }

    /// Validates a requested topic and fills in the defaults, without creating it.
    #[boxed]
    pub async fn check_topic(&self, spec: &TopicSpec) -> Result<CheckedTopic, AdminError> {
        let view = self.metadata.view();
        let name = spec.name.as_str();
        check_topic_name(name)?;
        if name == METADATA_TOPIC {
            let message = format!("Creation of internal topic {name} is prohibited.");
            return Err(AdminError::new(ErrorCode::INVALID_REQUEST, message));
        }

        let is_reserved = name == offsets_topic::TOPIC && !spec.is_internal;
        if is_reserved || view.topics.contains_key(&spec.name) || view.deletions.contains(&spec.name) {
            return Err(AdminError::new(
                ErrorCode::TOPIC_ALREADY_EXISTS,
                format!("Topic '{name}' already exists."),
            ));
        }
        if !spec.is_internal
            && let Some(other) = view.colliding_topic(name)
        {
            let message = format!("Topic '{name}' collides with existing topic: {other}");
            return Err(AdminError::new(ErrorCode::INVALID_TOPIC_EXCEPTION, message));
        }
        if !spec.is_internal {
            self.check_case(&view, name).await?;
        }

        let overrides = &spec.configs;
        let (spec, view) = self.with_defaults(spec).await?;
        let given = spec.configs.iter().map(|(key, value)| (key.as_str(), Change::Set(value)));
        let mut configs = ConfigResourceType::Topic.change(Configs::new(), given)?;
        self.tier_by_default(&spec.name, &spec.placement, &mut configs).await?;

        let partitions = match &spec.placement {
            TopicPlacement::Automatic { partitions, .. } => usize::try_from(*partitions).unwrap_or(0),
            TopicPlacement::Explicit(assigned) => assigned.len(),
        };
        self.check_topic_configs(&spec.name, partitions, &Configs::new(), &mut configs).await?;
        layers::mark_overrides(&mut configs, |name| overrides.contains_key(name));

        let replicas = assign_replicas(&view, &mut self.placer.lock(), &spec.placement, &configs)?;
        check_assignment_size(&replicas, ErrorCode::INVALID_PARTITIONS)?;

        let mut notes = PlacementNotes::default();
        if matches!(spec.placement, TopicPlacement::Explicit(_)) {
            for partition in replicas.keys() {
                notes.pinned.set(*partition, true);
            }
        }
        let id = TopicId::new(uuid::Uuid::new_v4());
        Ok(CheckedTopic { topic: NewTopic { name: spec.name.clone(), id, replicas, configs }, notes })
    }

    /// Rejects a topic name that differs from an existing name only in case, if any broker's file system
    /// ignores case. Every broker counts, because a reassignment can bring the two topics together on that
    /// broker.
    async fn check_case(&self, view: &ClusterView, name: &str) -> Result<(), AdminError> {
        let ignoring = view.brokers.iter().find(|(_, broker)| broker.features.contains(IGNORES_CASE));
        let Some((broker, _)) = ignoring else { return Ok(()) };

        // List the topics from the registry, because the cached metadata may lack a topic that the same
        // CreateTopics request has just created.
        let topics = self.registry.topic_names().await?;
        let collides =
            |other: &&TopicName| other.as_str() != name && other.as_str().eq_ignore_ascii_case(name);
        let Some(other) = topics.iter().find(collides) else { return Ok(()) };

        let message = format!(
            "Topic '{name}' collides with existing topic: {other}. The file system of broker {broker} ignores case."
        );
        Err(AdminError::new(ErrorCode::INVALID_TOPIC_EXCEPTION, message))
    }

    /// Creates a validated topic. Also checks the outcome of an attempt whose response was lost, and removes
    /// the remains of an interrupted creation.
    ///
    /// # Errors
    ///
    /// `TOPIC_ALREADY_EXISTS` after a concurrent creation; errors of the registry.
    #[boxed]
    pub async fn create_topic(&self, topic: &CheckedTopic) -> Result<(), AdminError> {
        self.create_topic_in(topic, LeaderEpoch::new(0), &[]).await
    }

    /// Returns a topic that the broker itself writes to, and creates the topic if it is missing. `None` if
    /// the topic is not in the view after `timeout`.
    #[boxed]
    pub async fn ensure_topic(
        &self,
        spec: &TopicSpec,
        timeout: Duration,
    ) -> Result<Option<Arc<TopicView>>, AdminError> {
        let exists = |view: &ClusterView| view.topics.contains_key(&spec.name);
        if !exists(&self.metadata.view()) {
            let checked = self.check_auto_created_topic(spec).await?;
            self.create_topic(&checked).await?;
        }

        let view = self.metadata.wait_for(timeout, exists).await;
        Ok(view.and_then(|view| view.topics.get(&spec.name).cloned()))
    }

    /// Creates a validated topic whose first leaders have the leader epoch `epoch`, if the registry `checks`
    /// hold.
    #[boxed]
    pub async fn create_topic_in(
        &self,
        topic: &CheckedTopic,
        epoch: LeaderEpoch,
        checks: &[Op],
    ) -> Result<(), AdminError> {
        let mut last_error =
            AdminError::new(ErrorCode::NOT_CONTROLLER, "controllers are being elected; try again");
        for _ in 0..ATTEMPTS {
            match self.try_to_create(topic, epoch, checks).await {
                // Retry after a conflict: the controller epoch has changed, or another broker is still
                // removing an earlier topic of this name.
                Err(error) if matches!(error.root(), RegistryError::Conflict) => {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                Err(error) if error.retriable() => {
                    last_error = error.into();
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                other => return other.map_err(AdminError::from),
            }
        }
        Err(last_error)
    }

    async fn try_to_create(
        &self,
        CheckedTopic { topic, notes }: &CheckedTopic,
        epoch: LeaderEpoch,
        checks: &[Op],
    ) -> Result<(), RegistryError> {
        let fence = self.registry.current_fence().await?;
        match self.registry.create_topic_with_notes(topic, notes, epoch, checks, &fence).await {
            Err(RegistryError::Exists) => match self.registry.topic_partitions(&topic.name).await? {
                // The existing topic has the id that this request chose, so an earlier attempt succeeded and
                // only its response was lost.
                Some((id, _)) if id == topic.id => Ok(()),
                Some(_) => Err(RegistryError::Exists),
                None => {
                    // The topic's node exists but is empty, because a creation writes that node's data last
                    // and has not finished. Delete the remains, and create the topic again. That is safe: no
                    // broker serves an unfinished topic, and the deletion fails if the other creation has
                    // finished meanwhile.
                    self.registry.delete_unfinished(&topic.name, &fence).await?;
                    self.registry.create_topic_with_notes(topic, notes, epoch, checks, &fence).await
                }
            },
            other => other,
        }
    }

    /// Deletes the topic `name`. With `id`, only if the topic has that id.
    ///
    /// One write decides the deletion: it creates a deletion marker in the registry, on condition that the
    /// topic exists (with `id`). All that follows is cleanup, which the controller repeats until the marker
    /// is gone. So success may be reported while nodes remain, and a later error undoes nothing.
    ///
    /// The cleanup can't hit a new topic of this name. Each of its writes requires the marker. The last write
    /// removes the marker together with the topic's node, and only then can the name be used again.
    #[boxed]
    pub async fn delete_topic(&self, name: &TopicName, id: Option<TopicId>) -> Result<(), AdminError> {
        self.registry.mark_deleted(name, id).await?;

        for _ in 0..ATTEMPTS {
            let fence = self.registry.current_fence().await?;
            match complete_deletion(&self.registry, name, &fence).await {
                // The controller is deleting the topic too, or a new controller was elected.
                Err(RegistryError::Conflict) => tokio::time::sleep(RETRY_PAUSE).await,
                other => return other.map_err(AdminError::from),
            }
        }
        // The topic is marked for deletion, so the controller will finish the cleanup.
        Ok(())
    }

    /// Adds partitions, so that the topic has `total`.
    #[boxed]
    pub async fn create_partitions(
        &self,
        name: &TopicName,
        total: i32,
        assigned: Option<Vec<Vec<BrokerId>>>,
        validate_only: bool,
    ) -> Result<(), AdminError> {
        if name.as_str() == offsets_topic::TOPIC {
            let message = "The number of partitions for the offsets topic cannot be changed.";
            return Err(AdminError::new(ErrorCode::INVALID_TOPIC_EXCEPTION, message));
        }

        let view = self.metadata.view();
        let unknown = || {
            AdminError::new(
                ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
                "This server does not host this topic-partition.",
            )
        };
        let topic = view.topics.get(name).ok_or_else(unknown)?;
        schemas::check_unprotected(&topic.configs)?;

        let had = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
        let rejected = |message: String| Err(AdminError::new(ErrorCode::INVALID_PARTITIONS, message));
        if total == had {
            return rejected(format!("Topic already has {had} partition(s)."));
        }
        if total < had {
            return rejected(format!(
                "The topic {name} currently has {had} partition(s); {total} would not be an increase."
            ));
        }
        if total > PARTITIONS_MAX {
            return rejected(format!("A topic may have {PARTITIONS_MAX} partitions, not {total}."));
        }

        let added = total - had;
        let factor = topic.partitions.values().next().map_or(1, |partition| partition.target().len());
        let are_pinned = assigned.is_some();
        let added = match assigned {
            None => assign_added(&view, &mut self.placer.lock(), topic, added, factor)?,
            Some(lists) if i32::try_from(lists.len()).ok() == Some(added) => {
                placement::check(&lists, Some(factor), |broker| view.brokers.contains_key(broker))
                    .map_err(unassignable)?;
                check_not_retiring(&view, lists.iter().flatten())?;
                check_tier_store(&view, &topic.configs, lists.iter().flatten())?;
                (had..total).map(PartitionId::new).zip(lists).collect()
            }
            Some(lists) => {
                return Err(unassignable(placement::AssignmentError::Count { added, given: lists.len() }));
            }
        };

        let lists = topic
            .partitions
            .iter()
            .flat_map(|(id, known)| [&known.replicas, &known.adding, &known.removing].map(|list| (id, list)));
        check_assignment_size(lists.chain(&added), ErrorCode::INVALID_PARTITIONS)?;
        if validate_only {
            return Ok(());
        }

        let fence = self.registry.current_fence().await?;
        match self.registry.add_placed_partitions(name, &added, are_pinned, &fence).await {
            Err(error) if matches!(error.root(), RegistryError::Conflict | RegistryError::Exists) => {
                Err(AdminError::new(ErrorCode::INVALID_PARTITIONS, "The topic was changed concurrently."))
            }
            other => other.map_err(AdminError::from),
        }
    }

    /// A producer id that was never assigned before.
    #[boxed]
    pub async fn next_producer_id(&self) -> Result<ProducerId, AdminError> {
        let mut ids = self.producer_ids.lock().await;
        if ids.is_empty() {
            let start = self.registry.take_producer_ids(self.me, PRODUCER_ID_BLOCK).await?;
            *ids = start..start + PRODUCER_ID_BLOCK;
        }

        let exhausted = || AdminError::new(ErrorCode::UNKNOWN_SERVER_ERROR, "there are no producer ids left");
        ids.next().map(ProducerId::new).ok_or_else(exhausted)
    }
}

/// Fails with Kafka's message for a name that no topic can have.
pub fn check_topic_name(name: &str) -> Result<(), AdminError> {
    if let Some(problem) = name_error(name) {
        let message = format!("Topic name is invalid: {problem}");
        return Err(AdminError::new(ErrorCode::INVALID_TOPIC_EXCEPTION, message));
    }
    Ok(())
}

/// The reason why a topic name is invalid, if it is.
fn name_error(name: &str) -> Option<String> {
    match name {
        _ if TopicName::is_valid(name) => None,
        "" => Some("the empty string is not allowed".to_owned()),
        "." | ".." => Some(format!("'{name}' is not allowed")),
        _ if name.len() > TOPIC_NAME_LIMIT => {
            Some(format!("the length of '{name}' is longer than the max allowed length {TOPIC_NAME_LIMIT}"))
        }
        _ => Some(format!(
            "'{name}' contains one or more characters other than ASCII alphanumerics, '.', '_' and '-'"
        )),
    }
}

/// Rejects replica lists that don't fit into their topic's node, where each list is encoded as
/// `"7":[1,2,3],`.
fn check_assignment_size<'a>(
    lists: impl IntoIterator<Item = (&'a PartitionId, &'a Vec<BrokerId>)>,
    code: ErrorCode,
) -> Result<(), AdminError> {
    let digits = |number: i32| number.checked_ilog10().unwrap_or(0) as usize + 1;
    let sizes = lists.into_iter().filter(|(_, list)| !list.is_empty()).map(|(id, list)| {
        r#""":[]"#.len()
            + digits(id.raw())
            + list.iter().map(|broker| digits(broker.raw()) + 1).sum::<usize>()
    });
    let bytes: usize = sizes.sum();
    if bytes <= ASSIGNMENT_BYTES_MAX {
        return Ok(());
    }

    let message = format!(
        "The topic's replica assignment would take {bytes} bytes, and the limit is {ASSIGNMENT_BYTES_MAX}. Spread the \
         partitions over several topics, or reassign fewer at a time."
    );
    Err(AdminError::new(code, message))
}

/// Rejects new replicas on a broker that is being decommissioned (retiring). Its machine may be shut down at
/// any time once it has no replicas.
fn check_not_retiring<'a>(
    view: &ClusterView,
    brokers: impl IntoIterator<Item = &'a BrokerId>,
) -> Result<(), AdminError> {
    let Some(broker) = brokers.into_iter().find(|broker| view.is_retiring(**broker)) else { return Ok(()) };
    let message = format!("Broker {broker} is retiring, and takes no new replica.");
    Err(AdminError::new(ErrorCode::INVALID_REPLICA_ASSIGNMENT, message))
}

fn too_few(view: &ClusterView, candidates: &BTreeSet<BrokerId>, factor: usize) -> AdminError {
    let mut message = format!(
        "Unable to replicate the partition {factor} time(s): The target replication factor of {factor} cannot be \
         reached because only {} broker(s) are registered.",
        candidates.len()
    );
    if let Some(unfit) = view.staying_brokers().find(|id| !candidates.contains(id)) {
        message += &format!(" Broker {unfit} doesn't count, because it lacks a listener or the tier.");
    }
    AdminError::new(ErrorCode::INVALID_REPLICATION_FACTOR, message)
}

fn unassignable(error: placement::AssignmentError) -> AdminError {
    AdminError::new(ErrorCode::INVALID_REPLICA_ASSIGNMENT, error.to_string())
}

fn assign_replicas(
    view: &ClusterView,
    placer: &mut ReplicaPlacer,
    assignment: &TopicPlacement,
    configs: &Configs,
) -> Result<BTreeMap<PartitionId, Vec<BrokerId>>, AdminError> {
    match assignment {
        TopicPlacement::Automatic { partitions, factor } => {
            let factor = usize::try_from(*factor).ok().filter(|factor| *factor > 0).ok_or_else(|| {
                let message = "Replication factor must be larger than 0, or -1 to use the default value.";
                AdminError::new(ErrorCode::INVALID_REPLICATION_FACTOR, message)
            })?;

            let partitions = *partitions;
            if !(1..=PARTITIONS_MAX).contains(&partitions) {
                let message = if partitions < 1 {
                    "Number of partitions was set to an invalid non-positive value.".to_owned()
                } else {
                    format!("A topic may have {PARTITIONS_MAX} partitions, not {partitions}.")
                };
                return Err(AdminError::new(ErrorCode::INVALID_PARTITIONS, message));
            }

            let mut candidates = placement::takers(view);
            candidates.retain(|broker| check_tier_store(view, configs, [broker]).is_ok());
            placer
                .place(view, &candidates, &[], partitions, factor)
                .ok_or_else(|| too_few(view, &candidates, factor))
        }
        TopicPlacement::Explicit(assigned) => {
            let brokers = assigned.iter().flat_map(|(_, replicas)| replicas);
            check_not_retiring(view, brokers.clone())?;
            check_tier_store(view, configs, brokers)?;
            placement::numbered(assigned, |broker| view.brokers.contains_key(broker)).map_err(unassignable)
        }
    }
}

/// Chooses the replica lists for `added` new partitions of an existing topic.
fn assign_added(
    view: &ClusterView,
    placer: &mut ReplicaPlacer,
    topic: &TopicView,
    added: i32,
    factor: usize,
) -> Result<BTreeMap<PartitionId, Vec<BrokerId>>, AdminError> {
    let first = topic.partitions.values().map(|partition| partition.replicas.first());
    let leaders: Vec<BrokerId> = first.map(|leader| leader.copied().unwrap_or(BrokerId::NONE)).collect();

    // Exclude the brokers that are unfit for this topic, as for lack of a listener, unless they already host
    // the topic. If one of the topic's brokers lacks tiered storage, all other brokers count as unfit, and
    // without this exception no partition could be added.
    let unfit = &PlacementEligibility::new(view).unfit_for(topic) - &topic.holders();
    let candidates: BTreeSet<BrokerId> = view.staying_brokers().filter(|id| !unfit.contains(id)).collect();
    let live = factor.min(candidates.len());
    let lists = placer.place(view, &candidates, &leaders, added, live);
    let mut lists = lists.ok_or_else(|| too_few(view, &candidates, factor))?;

    // If there are too few live brokers, fill up the replica lists with the topic's stopped brokers.
    let replicas = topic.partitions.values().take(1).flat_map(|partition| &partition.replicas);
    let is_stopped = |id: &BrokerId| !view.brokers.contains_key(id) && !view.is_retiring(*id);
    let stopped = Vec::from_iter(replicas.copied().filter(is_stopped).take(factor - live));
    for list in lists.values_mut() {
        list.extend(&stopped);
    }
    Ok(lists)
}
