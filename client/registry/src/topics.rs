//! Topics: their partitions' replicas and states, their configs; brokers' configs too.

use std::collections::{BTreeMap, BTreeSet};

use loggos_protocol::ids::{BrokerId, LeaderEpoch, PartitionId, TopicId, TopicName, Zxid};
use loggos_protocol::registry::path;
use loggos_protocol::registry::record::{
    ConfigChangeRecord, ConfigRecord, PartitionState, Record, TopicRecord,
};

use super::states::check_identity;
use super::{Fence, NewState, Op, Registry, RegistryError, record_of};

/// Nodes that one change makes or removes at most: an ensemble's requests are bounded.
const OPS_MAX: usize = 500;
/// A larger node leaves no room for so many in its request.
const SHARED_BYTES_MAX: usize = 750 << 10;
/// An announced change of a config is kept for so long: 15 minutes, as by Kafka.
const CHANGE_KEPT_MS: i64 = 15 * 60 * 1000;
/// Old announcements that one change removes at most.
const CHANGES_FORGOTTEN: usize = 100;
/// States that one question asks for.
const STATES_READ: usize = 500;

/// A topic that is to be made.
#[derive(Clone, Debug)]
pub struct NewTopic {
    /// Its name.
    pub name: TopicName,
    /// Its identity.
    pub id: TopicId,
    /// The replicas of each partition, the first one leading.
    pub replicas: BTreeMap<PartitionId, Vec<BrokerId>>,
    /// Its configs.
    pub configs: BTreeMap<String, String>,
}

/// A topic as it stands in the registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredTopic {
    /// Its identity.
    pub id: TopicId,
    /// Its partitions.
    pub partitions: BTreeMap<PartitionId, StoredPartition>,
    /// Its configs.
    pub configs: BTreeMap<String, String>,
    /// The version of its node.
    pub version: i32,
}

/// A partition as it stands in the registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredPartition {
    /// Its replicas.
    pub replicas: Vec<BrokerId>,
    /// Those of them that a reassignment under way adds.
    pub adding: Vec<BrokerId>,
    /// Those that it takes away in the end.
    pub removing: Vec<BrokerId>,
    /// Its state; none before a controller has seen it.
    pub state: Option<StoredState>,
}

/// A partition's state as it stands in the registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredState {
    /// The state.
    pub state: PartitionState,
    /// The version of its node.
    pub version: i32,
    /// The transaction that wrote it. A broker that registered later has not led in this epoch.
    pub written: Zxid,
}

/// Where a partition's replicas are, and where a reassignment is taking them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assignment {
    /// All replicas, the preferred leader first.
    pub replicas: Vec<BrokerId>,
    /// Those of them that are being added.
    pub adding: Vec<BrokerId>,
    /// Those that go in the end.
    pub removing: Vec<BrokerId>,
}

impl Registry {
    /// The names of all topics.
    ///
    /// # Errors
    /// Those of the session.
    pub async fn topic_names(&self) -> Result<Vec<TopicName>, RegistryError> {
        Ok(self.session().children(path::TOPICS).await?.into_iter().map(TopicName::new).collect())
    }

    /// A topic, if there is one.
    ///
    /// # Errors
    /// Those of the session.
    pub async fn topic(&self, name: &TopicName) -> Result<Option<StoredTopic>, RegistryError> {
        let Some((record, node)) = self.record::<TopicRecord>(&path::topic(name)).await? else {
            return Ok(None);
        };
        let configs = self.record::<ConfigRecord>(&path::topic_config(name)).await?;
        let asked: Vec<(TopicName, PartitionId)> =
            record.partitions.keys().map(|partition| (name.clone(), *partition)).collect();
        let states = self.states(&asked).await?;
        let mut partitions = BTreeMap::new();
        for ((partition, replicas), state) in record.partitions.clone().into_iter().zip(states) {
            let of = |lists: &BTreeMap<PartitionId, Vec<BrokerId>>| {
                lists.get(&partition).cloned().unwrap_or_default()
            };
            let (adding, removing) = (of(&record.adding_replicas), of(&record.removing_replicas));
            partitions.insert(partition, StoredPartition { replicas, adding, removing, state });
        }
        Ok(Some(StoredTopic {
            id: record.id().unwrap_or_default(),
            partitions,
            configs: configs.map(|(record, _)| record.config).unwrap_or_default(),
            version: node.version,
        }))
    }

    /// A topic's identity and its partitions' numbers alone, if there is such a topic.
    ///
    /// # Errors
    /// Those of the session.
    pub async fn topic_partitions(
        &self,
        name: &TopicName,
    ) -> Result<Option<(TopicId, BTreeSet<PartitionId>)>, RegistryError> {
        let found: Option<(TopicRecord, _)> = self.record(&path::topic(name)).await?;
        Ok(found
            .map(|(record, _)| (record.id().unwrap_or_default(), record.partitions.into_keys().collect())))
    }

    /// Makes a topic with its partitions' first states: seen as a whole or not at all, unless it has hundreds of
    /// partitions; then its states come first, and it is seen when they all stand.
    ///
    /// # Errors
    /// `Exists`; those of the session.
    pub async fn create_topic(&self, topic: &NewTopic, fence: &Fence) -> Result<(), RegistryError> {
        let record = TopicRecord::new(topic.id, topic.replicas.clone()).to_bytes();
        let config = ConfigRecord::new(topic.configs.clone()).to_bytes();
        let config_path = path::topic_config(&topic.name);
        // An earlier topic of this name, or a write in advance, may have left this node.
        let has_config = self.session().get(&config_path).await?.is_some();
        let config = if has_config {
            Op::Set { path: config_path, data: config, version: None }
        } else {
            Op::create(config_path, config)
        };
        let mut ops = vec![
            config,
            Op::create(path::topic(&topic.name), Vec::new()),
            Op::create(path::identity(&topic.name, topic.id), Vec::new()),
            Op::create(path::partitions(&topic.name), Vec::new()),
        ];
        for (partition, replicas) in &topic.replicas {
            ops.extend(partition_ops(&topic.name, *partition, replicas, fence));
        }
        ops.push(Op::Set { path: path::topic(&topic.name), data: record, version: Some(0) });
        self.in_steps(&[fence.check()], &ops).await.map_err(already)
    }

    /// Adds partitions to a topic.
    ///
    /// # Errors
    /// `Absent`, `Conflict`; those of the session.
    pub async fn add_partitions(
        &self,
        name: &TopicName,
        added: &BTreeMap<PartitionId, Vec<BrokerId>>,
        fence: &Fence,
    ) -> Result<(), RegistryError> {
        let found: Option<(TopicRecord, _)> = self.record(&path::topic(name)).await?;
        let (record, node) = found.ok_or(RegistryError::Absent)?;
        let mut record = record;
        record.partitions.extend(added.clone());
        let guards = [fence.check(), check_identity(name, record.id().unwrap_or_default())];
        let mut ops = Vec::new();
        for (partition, replicas) in added {
            ops.extend(partition_ops(name, *partition, replicas, fence));
        }
        let data = record.to_bytes();
        ops.push(Op::Set { path: path::topic(name), data, version: Some(node.version) });
        self.in_steps(&guards, &ops).await
    }

    /// Does `ops` in the fewest changes that the bound allows, each behind the guards.
    async fn in_steps(&self, guards: &[Op], ops: &[Op]) -> Result<(), RegistryError> {
        // The last is the topic's node, which may need a whole request.
        let is_large = matches!(ops.last(), Some(Op::Set { data, .. }) if data.len() > SHARED_BYTES_MAX);
        let (small, large) = ops.split_at(ops.len() - usize::from(is_large));
        for chunk in small.chunks(OPS_MAX).chain(large.chunks(1)) {
            self.session().multi(&[guards, chunk].concat()).await?;
        }
        Ok(())
    }

    /// Marks a topic for deletion, by id or by name alone. The controller carries the deletion out. No mark stands
    /// without a topic, and so none hits a later topic of that name.
    ///
    /// # Errors
    /// `Absent`; those of the session.
    pub async fn mark_deleted(&self, name: &TopicName, id: Option<TopicId>) -> Result<(), RegistryError> {
        let any = || Op::Check { path: path::topic(name), version: -1 };
        self.mark(name, id.map_or_else(any, |id| check_identity(name, id))).await
    }

    async fn mark(&self, name: &TopicName, condition: Op) -> Result<(), RegistryError> {
        match self.session().multi(&[condition, Op::create(path::deletion(name), Vec::new())]).await {
            Err(error) if !matches!(error.root(), RegistryError::Exists) => Err(error),
            _ => Ok(()),
        }
    }

    /// The topics that are to go.
    ///
    /// # Errors
    /// Those of the session.
    pub async fn marked_deleted(&self) -> Result<Vec<TopicName>, RegistryError> {
        Ok(self.session().children(path::DELETE_TOPICS).await?.into_iter().map(TopicName::new).collect())
    }

    /// Removes a marked topic, and the mark with the last of it. Many may do it at once, and again after a failure
    /// half-way: each change needs the mark, so that nobody who comes late hits a new topic of that name.
    ///
    /// # Errors
    /// `Conflict` when somebody else is at it too or there is a newer controller; those of the session.
    pub async fn delete_topic(&self, name: &TopicName, fence: &Fence) -> Result<(), RegistryError> {
        // A server that is behind would leave out what it doesn't know of yet.
        self.session().sync().await?;
        let names = self.session().children(&path::partitions(name)).await?;
        let partitions = names.iter().filter_map(|name| name.parse().ok()).map(PartitionId::new);
        let paths: Vec<String> =
            partitions.flat_map(|id| [path::state(name, id), path::partition(name, id)]).collect();
        let mut steps: Vec<Vec<String>> = paths.chunks(OPS_MAX).map(<[String]>::to_vec).collect();
        let mut last = steps.pop().unwrap_or_default();
        let topic = path::topic(name);
        let parts = self.session().children(&topic).await?;
        last.extend(parts.iter().map(|part| format!("{topic}/{part}")));
        last.extend([topic, path::topic_config(name)]);
        let mark = path::deletion(name);
        let marked = steps.into_iter().map(|step| (Op::Check { path: mark.clone(), version: -1 }, step));
        let unmarked = (Op::Delete { path: mark.clone(), version: None }, last);
        for (needs_mark, step) in marked.chain([unmarked]) {
            let found = self.session().get_many(&step).await?;
            let there = step.into_iter().zip(found).filter(|(_, node)| node.is_some());
            let deletions = there.map(|(path, _)| Op::Delete { path, version: None });
            let ops: Vec<Op> = [needs_mark, fence.check()].into_iter().chain(deletions).collect();
            match self.session().multi(&ops).await {
                Ok(_) => {}
                // Somebody else has seen it through.
                Err(RegistryError::Refused { part: 0, .. }) => return Ok(()),
                Err(RegistryError::Refused { .. }) => return Err(RegistryError::Conflict),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Removes what an attempt to make a topic has left. An attempt that is still running can no longer finish.
    ///
    /// # Errors
    /// `Conflict` when it was finished meanwhile, else as `delete_topic`.
    pub async fn delete_unfinished(&self, name: &TopicName, fence: &Fence) -> Result<(), RegistryError> {
        // Making a topic ends with a change of its node's first version.
        let end = Op::Set { path: path::topic(name), data: Vec::new(), version: Some(0) };
        match self.mark(name, end).await {
            Err(error) if matches!(error.root(), RegistryError::Absent) => Ok(()),
            marked => {
                marked?;
                self.delete_topic(name, fence).await
            }
        }
    }

    /// Changes where a topic's partitions are, and their states with it, if nothing of it has changed since: all of it
    /// or none. Where it is longer than one change may be, the states come first and the topic last.
    ///
    /// # Errors
    /// `Conflict` and `Refused` when somebody else was faster; those of the session.
    pub async fn reassign(
        &self,
        (name, id, version): (&TopicName, TopicId, i32),
        changed: &BTreeMap<PartitionId, Assignment>,
        states: &[NewState],
        fence: &Fence,
    ) -> Result<(), RegistryError> {
        let found: Option<(TopicRecord, _)> = self.record(&path::topic(name)).await?;
        let (mut record, node) = found.ok_or(RegistryError::Absent)?;
        if node.version != version {
            return Err(RegistryError::Conflict);
        }
        for (partition, assignment) in changed {
            record.partitions.insert(*partition, assignment.replicas.clone());
            let keep = |lists: &mut BTreeMap<PartitionId, Vec<BrokerId>>, list: &Vec<BrokerId>| {
                if list.is_empty() {
                    lists.remove(partition);
                } else {
                    lists.insert(*partition, list.clone());
                }
            };
            keep(&mut record.adding_replicas, &assignment.adding);
            keep(&mut record.removing_replicas, &assignment.removing);
        }
        let topic = Op::Set { path: path::topic(name), data: record.to_bytes(), version: Some(version) };
        let ops: Vec<Op> = states.iter().map(NewState::op).chain([topic]).collect();
        self.in_steps(&[fence.check(), check_identity(name, id)], &ops).await
    }

    /// Partitions' states, of each that has one, in the order in which they were asked for.
    ///
    /// # Errors
    /// Those of the session.
    pub async fn states(
        &self,
        asked: &[(TopicName, PartitionId)],
    ) -> Result<Vec<Option<StoredState>>, RegistryError> {
        let mut states = Vec::with_capacity(asked.len());
        for chunk in asked.chunks(STATES_READ) {
            let paths: Vec<String> = chunk.iter().map(|(name, id)| path::state(name, *id)).collect();
            for node in self.session().get_many(&paths).await? {
                let state: Option<(PartitionState, _)> = record_of(node)?;
                states.push(state.map(|(state, node)| StoredState {
                    state,
                    version: node.version,
                    written: node.modified,
                }));
            }
        }
        Ok(states)
    }

    /// A topic's configs with their node's version.
    ///
    /// # Errors
    /// Those of the session.
    pub async fn configs_at(
        &self,
        path: &str,
    ) -> Result<(BTreeMap<String, String>, Option<i32>), RegistryError> {
        let found: Option<(ConfigRecord, _)> = self.record(path).await?;
        Ok(found.map(|(record, node)| (record.config, Some(node.version))).unwrap_or_default())
    }

    /// Sets configs if their node still has this version, and announces the change.
    ///
    /// # Errors
    /// `Conflict` when somebody else was faster; those of the session.
    pub async fn set_configs(
        &self,
        path: &str,
        configs: &BTreeMap<String, String>,
        version: Option<i32>,
    ) -> Result<(), RegistryError> {
        let data = ConfigRecord::new(configs.clone()).to_bytes();
        let path = path.to_owned();
        let op = match version {
            Some(_) => Op::Set { path: path.clone(), data, version },
            None => Op::create(path.clone(), data),
        };
        match self.session().multi(&[op]).await {
            Ok(_) => {}
            Err(error) if matches!(error.root(), RegistryError::Exists | RegistryError::Conflict) => {
                return Err(RegistryError::Conflict);
            }
            Err(error) => return Err(error),
        }
        let entity = path.trim_start_matches("/config/").to_owned();
        let change = ConfigChangeRecord::new(entity).to_bytes();
        // Kafka's own tools look here; our brokers watch the node itself.
        self.session().create_numbered(&format!("{}/config_change_", path::CONFIG_CHANGES), &change).await?;
        if let Err(error) = self.forget_old_changes(path::CONFIG_CHANGES).await {
            // The next change finds them.
            tracing::debug!(%error, "old config changes are not removed yet");
        }
        Ok(())
    }

    /// Removes the announcements that everybody has seen, as Kafka's brokers do in ZooKeeper mode: nobody else would, and
    /// in the end there would be more of them than ZooKeeper's tools can list.
    pub(crate) async fn forget_old_changes(&self, parent: &str) -> Result<(), RegistryError> {
        let session = self.session();
        // Their numbers have leading zeros.
        let names = session.children(parent).await?;
        let Some((newest, others)) = names.split_last() else { return Ok(()) };
        let path = |name: &String| format!("{parent}/{name}");
        // By the ensemble's clock, whatever ours says.
        let Some(now) = session.created_at(&path(newest)).await? else { return Ok(()) };
        for name in others.iter().take(CHANGES_FORGOTTEN) {
            match session.created_at(&path(name)).await? {
                Some(made) if now.raw() - made.raw() < CHANGE_KEPT_MS => break,
                _ => session.delete(&path(name)).await?,
            }
        }
        Ok(())
    }

    /// Brokers' configs: those of all brokers under `None`.
    ///
    /// # Errors
    /// Those of the session.
    pub async fn broker_configs(
        &self,
    ) -> Result<BTreeMap<Option<BrokerId>, BTreeMap<String, String>>, RegistryError> {
        let mut all = BTreeMap::new();
        for name in self.session().children(path::BROKER_CONFIGS).await? {
            let id = if name == path::ALL_BROKERS { None } else { name.parse().ok().map(BrokerId::new) };
            if id.is_none() && name != path::ALL_BROKERS {
                continue;
            }
            let (configs, _) = self.configs_at(&path::broker_config(id)).await?;
            all.insert(id, configs);
        }
        Ok(all)
    }
}

fn partition_ops(name: &TopicName, partition: PartitionId, replicas: &[BrokerId], fence: &Fence) -> [Op; 2] {
    let leader = replicas.first().copied().unwrap_or(BrokerId::NONE);
    let state = PartitionState::new(leader, LeaderEpoch::new(0), fence.epoch, replicas.to_vec());
    [
        Op::create(path::partition(name, partition), Vec::new()),
        Op::create(path::state(name, partition), state.to_bytes()),
    ]
}

fn already(error: RegistryError) -> RegistryError {
    if matches!(error.root(), RegistryError::Exists) { RegistryError::Exists } else { error }
}
