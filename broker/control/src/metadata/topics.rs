//! Reads the changes of topics into a view.
//!
//! No view may have a partition state that is newer than the partition's replica list, which is in the
//! topic's node. With that state's version, a leader could return a removed replica to the ISR, although that
//! replica deletes its log. An older state is harmless: a watch event will update it, and any write based on
//! the old version fails.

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

/// A topic of the last view, whose unchanged partitions need no read.
pub(super) struct KnownTopic {
    topic: Arc<TopicView>,
    changed_states: BTreeSet<PartitionId>,
}

impl KnownTopic {
    /// Whether a partition has the same replicas as in the last view, and no change of its state is reported.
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

/// Reads `changes` into `view`, which must have the current marks for deletion.
pub(super) async fn read(
    registry: &Registry,
    view: &mut ClusterView,
    TopicChanges { nodes, whole, states }: TopicChanges,
) -> Result<(), RegistryError> {
    // A wide topic is deleted in many writes, so it is read only after the last, which removes the mark.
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

/// Reads partitions' states into `view`. Returns the partitions that were skipped because their topic has
/// changed too, and must be read together with their states.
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
            // The state node is newer than the node that the view has read, so it may belong to a recreated
            // topic.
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

/// Reads a topic's replicas and configs, and the states that are not `known`.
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
