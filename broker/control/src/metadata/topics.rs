//! Rereads changed topics and partition states into the metadata view.
//!
//! A view must never combine a partition's state with an older replica list, which is stored in the topic's
//! node. A leader would then have the state's current version, so its conditional write would succeed, and it
//! could add to the ISR a replica that a reassignment has removed and that deletes its log. A state that is
//! older than the replica list is harmless: a watch event will update it, and any write based on the old
//! version fails.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::{StreamExt, TryStreamExt};
use loggos_protocol::ids::{PartitionId, TopicId, TopicName};
use loggos_registry::{Registry, RegistryError, StoredPartition};

use super::changes::TopicChanges;
use super::{ClusterView, PartitionView, TopicView};

/// How many topics are read concurrently.
const TOPIC_READS: usize = 4;
/// How many topics' node versions are checked concurrently.
const VERSION_READS: usize = 64;

/// A topic as the previous metadata view has it, with the partitions whose state has changed since. The
/// states of the other partitions need not be read again.
pub(super) struct KnownTopic {
    topic: Arc<TopicView>,
    changed_states: BTreeSet<PartitionId>,
}

impl KnownTopic {
    /// Whether the cached state of partition `id` is still valid: the topic id and the replica lists just
    /// read (`stored`) equal the cached ones, and no watch event has named the partition's state.
    fn has(&self, topic_id: TopicId, id: PartitionId, stored: &StoredPartition) -> bool {
        let is_alike = |known: &PartitionView| {
            known.replicas == stored.replicas
                && known.adding == stored.adding
                && known.removing == stored.removing
        };
        self.topic.id == topic_id
            && !self.changed_states.contains(&id)
            && self.topic.partitions.get(&id).is_some_and(is_alike)
    }
}

/// Rereads the changed topics and partition states into `view`. `view.deletions`, the topics that are marked
/// for deletion, must already be up to date.
pub(super) async fn read(
    registry: &Registry,
    view: &mut ClusterView,
    TopicChanges { nodes, whole, states }: TopicChanges,
) -> Result<(), RegistryError> {
    // Don't reread a known topic while it is marked for deletion. A topic with many partitions is deleted in
    // many writes, each of which would cause a read. The topic is read after the last write, which removes
    // the deletion marker.
    let is_due = |view: &ClusterView, name: &TopicName| {
        !view.deletions.contains(name) || !view.topics.contains_key(name)
    };
    let names = nodes.union(&whole).filter(|name| is_due(view, name));
    let mut topics: BTreeMap<TopicName, BTreeSet<PartitionId>> =
        names.map(|name| (name.clone(), BTreeSet::new())).collect();

    // If a topic is read anyway, read its changed states together with it.
    let (mut with_topic, alone): (Vec<_>, Vec<_>) =
        states.into_iter().partition(|(name, _)| topics.contains_key(name));
    let outdated = read_states(registry, view, alone).await?;
    with_topic.extend(outdated.into_iter().filter(|(name, _)| is_due(view, name)));
    for (name, partition) in with_topic {
        topics.entry(name).or_default().insert(partition);
    }

    let mut due = Vec::new();
    for (name, changed_states) in topics {
        let topic = if whole.contains(&name) { None } else { view.topics.get(&name).cloned() };
        due.push((name, topic.map(|topic| KnownTopic { topic, changed_states })));
    }

    let reads = due.into_iter().map(|(name, known)| async move {
        read_topic(registry, &name, known.as_ref()).await.map(|topic| (name, topic))
    });
    let mut reads = futures::stream::iter(reads).buffer_unordered(TOPIC_READS);
    while let Some((name, topic)) = reads.try_next().await? {
        view.set_topic(&name, topic);
    }
    Ok(())
}

/// Reads the states of `partitions` into `view`. Skips and returns the partitions whose topic has also
/// changed (reassigned or recreated), so that the caller reads the topic and these states together.
async fn read_states(
    registry: &Registry,
    view: &mut ClusterView,
    partitions: Vec<(TopicName, PartitionId)>,
) -> Result<Vec<(TopicName, PartitionId)>, RegistryError> {
    let states = registry.states_with_creation(&partitions).await?;

    let mut outdated = BTreeSet::new();
    let mut versions_to_check = BTreeMap::new();
    for ((name, id), found) in partitions.iter().zip(&states) {
        let Some((stored, created)) = found else { continue };
        let Some(topic) = view.topics.get(name) else { continue };
        let Some(known) = topic.partitions.get(id) else { continue };

        if *created > known.state_written {
            // The state node was created after the last write that the view knows of, so the topic may have
            // been deleted and recreated. Reread the whole topic.
            outdated.insert(name.clone());
        } else if known.may_be_reassigned_in(stored) && !view.deletions.contains(name) {
            versions_to_check.insert(name.clone(), topic.version);
        }
    }

    let checks = versions_to_check.into_iter().map(|(name, version)| async move {
        registry.topic_version(&name).await.map(|current| (name, current == Some(version)))
    });
    let mut checks = futures::stream::iter(checks).buffer_unordered(VERSION_READS);
    while let Some((name, is_current)) = checks.try_next().await? {
        if !is_current {
            outdated.insert(name);
        }
    }

    let mut current = Vec::with_capacity(partitions.len());
    let mut left_out = Vec::new();
    for (partition, found) in partitions.into_iter().zip(states) {
        if outdated.contains(&partition.0) {
            left_out.push(partition);
        } else {
            current.push((partition, found.map(|(stored, _)| stored)));
        }
    }
    view.set_states(current);
    Ok(left_out)
}

/// Reads a topic's replicas, configs and partition states. States that are still valid in `known`, the
/// previous view's copy of the topic, are reused and not read.
pub(super) async fn read_topic(
    registry: &Registry,
    name: &TopicName,
    known: Option<&KnownTopic>,
) -> Result<Option<TopicView>, RegistryError> {
    let is_known = |topic_id: TopicId, id: PartitionId, partition: &StoredPartition| {
        known.is_some_and(|known| known.has(topic_id, id, partition))
    };
    let found = registry.topic_without_known_states(name, &is_known).await?;
    let Some((stored, placement)) = found else { return Ok(None) };

    // Share the unchanged partitions with the last view, which also makes comparing the two views cheap.
    let mut partitions = known.map(|known| known.topic.partitions.clone()).unwrap_or_default();
    let gone = Vec::from_iter(partitions.keys().copied().filter(|id| !stored.partitions.contains_key(id)));
    for id in gone {
        partitions.remove(&id);
    }
    for (id, partition) in stored.partitions {
        if !is_known(stored.id, id, &partition) {
            partitions.insert(id, partition_view(partition));
        }
    }

    Ok(Some(TopicView {
        name: name.clone(),
        id: stored.id,
        configs: stored.configs,
        partitions,
        placement,
        version: stored.version,
    }))
}

fn partition_view(StoredPartition { replicas, adding, removing, state }: StoredPartition) -> PartitionView {
    let mut view = PartitionView { replicas, adding, removing, ..PartitionView::default() };
    if let Some(state) = state {
        view.set_state(state);
    }
    view
}
