//! The znodes that store a share group's state in each partition (its share partitions). The group
//! coordinator creates and deletes the znodes, and caches which exist. The partition leaders write their
//! values.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use loggos_config::offset_usage::{GroupFootprint, OffsetUsage};
use loggos_protocol::ids::{GroupId, PartitionId, TopicId, TopicName};
use loggos_protocol::registry::path;
use loggos_protocol::registry::record::Record;
use loggos_registry::{GroupNodes, GroupStore, Op, RegistryError};
use serde::{Deserialize, Serialize};

use crate::group::assignor::{AssignableTopics, TopicIdPartition};
use crate::group::usage_by_user::GroupUsage;
use crate::metadata::DeletedTopics;

/// The share partition nodes to create, each with its initial value.
///
/// An empty value leaves the start offset to the first fetch, which applies `share.auto.offset.reset`.
pub(super) type NewNodes = BTreeMap<TopicIdPartition, Vec<u8>>;

/// The value of the registry node that is the parent of one topic's share partitions.
#[derive(Debug, Serialize, Deserialize)]
struct ShareTopicRecord {
    version: i32,
    topic: TopicName,
    /// How many partitions the topic had when the group began to use it. In partitions added later, the group
    /// starts at offset 0.
    partitions: i32,
}

impl Record for ShareTopicRecord {
    const WHAT: &'static str = "a share group's topic";
}

/// The value of the registry node that is the parent of a share group's topics. Older releases, in which
/// share groups never expired, left this node empty.
#[derive(Debug, Serialize, Deserialize)]
struct SharesRecord {
    version: i32,
    /// The topics that were deleted while the group used them, oldest first. If such a topic is recreated,
    /// the group starts at offset 0 in it.
    deleted: Vec<TopicName>,
}

impl Record for SharesRecord {
    const WHAT: &'static str = "a share group's deleted topics";
}

const DELETED_MAX: usize = 256;

struct ShareTopic {
    /// The name of the znode that is the parent of the group's share partitions in this topic.
    node: String,
    record: ShareTopicRecord,
    partitions: BTreeSet<PartitionId>,
}

pub(crate) struct ShareNodes {
    group: GroupId,
    topics: BTreeMap<TopicId, ShareTopic>,
    /// Whether the parent znode of the group's topics has an empty value. That marks a group from an older
    /// release, in which share groups never expired.
    pub(super) lacks_record: bool,
    deleted: Vec<TopicName>,
    /// Counts the group's share partitions towards this broker's limit.
    pub(crate) holding: GroupUsage,
    /// The cluster's topics as they were when this group's znodes and assignments were last brought up to
    /// date. While the topics stay the same, no update is needed.
    pub(super) synced_with: Option<Arc<AssignableTopics>>,
    /// Whether new partitions stay unassigned because `loggos.group.offsets.max` is reached.
    pub(super) is_blocked: bool,
}

impl ShareNodes {
    pub(super) async fn load(
        store: &GroupStore,
        group: &GroupId,
        holding: GroupUsage,
    ) -> Result<Self, RegistryError> {
        let parent = store.session().get(&path::shares(group)).await?;
        let lacks_record = parent.as_ref().is_some_and(|node| node.data.is_empty());
        let record = parent.and_then(|node| SharesRecord::from_bytes(&node.data).ok());
        let mut nodes = Self {
            lacks_record,
            deleted: record.map(|record| record.deleted).unwrap_or_default(),
            group: group.clone(),
            topics: BTreeMap::new(),
            holding,
            synced_with: None,
            is_blocked: false,
        };

        for node in store.session().children(&path::shares(group)).await? {
            let Some(id) = path::share_topic_of(&node) else { continue };
            let path = path::share_topic(group, &node);
            let (stored, names) =
                futures::try_join!(store.session().get(&path), store.session().children(&path))?;
            let record = ShareTopicRecord::from_bytes(&stored.ok_or(RegistryError::Absent)?.data)?;
            let partitions: BTreeSet<PartitionId> =
                names.iter().filter_map(|name| name.parse().ok()).map(PartitionId::new).collect();

            nodes.topics.insert(id, ShareTopic { node, record, partitions });
        }

        nodes.recount();
        Ok(nodes)
    }

    /// Each topic that the group uses, deleted ones included.
    pub(crate) fn topic_names(&self) -> impl Iterator<Item = &TopicName> {
        self.topics.values().map(|known| &known.record.topic).chain(&self.deleted)
    }

    /// What the `new` znodes would add to the group's usage.
    pub(super) fn growth(&self, new: &NewNodes) -> OffsetUsage {
        let mut growth = self.usage_with(new);
        growth -= self.usage_with(&NewNodes::new());
        growth
    }

    fn usage_with(&self, new: &NewNodes) -> OffsetUsage {
        let topics = BTreeSet::from_iter(self.topics.keys().chain(new.keys().map(|(topic, _)| topic)));
        let existing: usize = self.topics.values().map(|known| known.partitions.len()).sum();
        GroupFootprint::new(&self.group).share_group(topics.len(), existing + new.len())
    }

    fn recount(&mut self) {
        let usage = self.usage_with(&NewNodes::new());
        self.holding.set(usage);
    }

    /// The path of a partition's node, if it has one.
    pub(super) fn path(&self, (topic, partition): TopicIdPartition) -> Option<String> {
        let known = self.topics.get(&topic).filter(|known| known.partitions.contains(&partition))?;
        Some(path::share_partition(&self.group, &known.node, partition))
    }

    /// All partitions that have a node, each with the node's path.
    pub(super) fn paths(&self) -> BTreeMap<TopicIdPartition, String> {
        let all = self
            .topics
            .iter()
            .flat_map(|(id, known)| known.partitions.iter().map(|partition| (*id, *partition)));
        all.filter_map(|partition| Some((partition, self.path(partition)?))).collect()
    }

    /// The topics with the partitions that may be assigned to members. A partition needs its znode first, so
    /// each topic's partition count is cut off at the first partition without a znode.
    pub(super) fn assignable(&self, topics: &AssignableTopics) -> AssignableTopics {
        AssignableTopics::new(self.topics.iter().filter_map(|(id, known)| {
            let has_node = |partition: &i32| known.partitions.contains(&PartitionId::new(*partition));
            Some((
                topics.name(*id)?.clone(),
                *id,
                (0..topics.partitions(*id)).take_while(has_node).count() as i32,
            ))
        }))
    }

    /// The share partition znodes that the topics `names` still lack, each with its initial value. A
    /// partition created after the group subscribed gets `at_zero`, the encoded state whose start offset is
    /// zero. An older partition gets an empty value. For a topic with no znodes yet, `is_awaited` says
    /// whether the topic was created after the subscription.
    pub(super) fn missing(
        &self,
        names: &BTreeSet<TopicName>,
        topics: &AssignableTopics,
        is_awaited: bool,
        at_zero: &[u8],
    ) -> NewNodes {
        let mut missing = NewNodes::new();
        for id in names.iter().filter_map(|name| topics.id(name)) {
            let known = self.topics.get(&id);
            let count = topics.partitions(id);
            let older = known.map_or(if is_awaited { 0 } else { count }, |known| known.record.partitions);
            for partition in (0..count).map(PartitionId::new) {
                if known.is_none_or(|known| !known.partitions.contains(&partition)) {
                    let value = if partition.raw() < older { Vec::new() } else { at_zero.to_vec() };
                    missing.insert((id, partition), value);
                }
            }
        }
        missing
    }

    /// The znodes to create for partitions that were added to the group's topics, or belong to a recreated
    /// topic. Each gets the value `at_zero`, the encoded state that starts at offset 0.
    pub(super) fn gained(&self, topics: &AssignableTopics, at_zero: &[u8]) -> NewNodes {
        let mut gained = self.missing(&self.topic_names().cloned().collect(), topics, true, at_zero);
        // Keep only the new partitions. `missing` gives an empty value to the partitions that existed before
        // the group began to use the topic.
        gained.retain(|_, value| !value.is_empty());
        gained
    }

    /// Updates the stored list of topics that were deleted while the group used them: appends `added`, and
    /// removes topics that were recreated and have znodes again. The write fails if another broker has taken
    /// the group over.
    pub(super) async fn update_deleted(
        &mut self,
        store: &GroupStore,
        claimed: &GroupNodes,
        added: Option<TopicName>,
    ) -> Result<(), RegistryError> {
        let is_absent = |name: &&TopicName| self.topics.values().all(|known| known.record.topic != **name);
        let mut deleted = Vec::from_iter(self.deleted.iter().filter(is_absent).cloned().chain(added));
        deleted.drain(..deleted.len().saturating_sub(DELETED_MAX));

        let lacked_record = std::mem::take(&mut self.lacks_record);
        if !lacked_record && deleted == self.deleted {
            return Ok(());
        }

        self.deleted.clone_from(&deleted);
        let data = SharesRecord { version: 1, deleted }.to_bytes();
        store.write_fenced(claimed, &[Op::Set { path: path::shares(&self.group), data, version: None }]).await
    }

    /// Creates the share partition znodes in `new`, with their parents. `is_awaited` says whether topics that
    /// have no znodes yet were created after the group subscribed. After an error, the caller must discard
    /// `self`, which may list znodes that don't exist.
    pub(super) async fn create(
        &mut self,
        store: &GroupStore,
        claimed: &GroupNodes,
        new: NewNodes,
        topics: &AssignableTopics,
        is_awaited: bool,
    ) -> Result<(), RegistryError> {
        if new.is_empty() {
            return Ok(());
        }

        let mut ops = Vec::new();
        if self.topics.is_empty() && store.session().get(&path::shares(&self.group)).await?.is_none() {
            ops.push(Op::create(
                path::shares(&self.group),
                SharesRecord { version: 1, deleted: Vec::new() }.to_bytes(),
            ));
        }

        for ((id, partition), value) in new {
            let Some(topic) = topics.name(id) else { continue };
            let known = self.topics.entry(id).or_insert_with(|| {
                let partitions = if is_awaited { 0 } else { topics.partitions(id) };
                let record = ShareTopicRecord { version: 1, topic: topic.clone(), partitions };

                // Give the topic's znode a random suffix. A znode that is deleted and recreated at the same
                // path repeats its version numbers. A partition leader that still has the deleted state could
                // then pass the version check, and write that state back.
                let node = path::share_topic_name(id, rand::random());
                ops.push(Op::create(path::share_topic(&self.group, &node), record.to_bytes()));
                ShareTopic { node, record, partitions: BTreeSet::new() }
            });
            known.partitions.insert(partition);
            ops.push(Op::create(path::share_partition(&self.group, &known.node, partition), value));
        }

        self.recount();
        store.write_fenced(claimed, &ops).await
    }

    /// Deletes a topic's share partition nodes. Returns whether the topic had any.
    pub(super) async fn delete(
        &mut self,
        store: &GroupStore,
        claimed: &GroupNodes,
        topic: TopicId,
    ) -> Result<bool, RegistryError> {
        let Some(known) = self.topics.remove(&topic) else { return Ok(false) };
        self.recount();
        store.delete_subtree(claimed, &path::share_topic(&self.group, &known.node)).await?;
        Ok(true)
    }

    /// Deletes the share partition znodes of topics that the registry lists as deleted. That a topic is
    /// missing from `topics` is no proof: this broker's metadata may be older than a new topic, and a topic
    /// that has vanished without a recorded deletion may return.
    pub(super) async fn purge(
        &mut self,
        store: &GroupStore,
        claimed: &GroupNodes,
        topics: &AssignableTopics,
        deleted: &DeletedTopics,
    ) -> Result<(), RegistryError> {
        let unknown: BTreeSet<TopicId> =
            self.topics.keys().copied().filter(|id| topics.name(*id).is_none()).collect();

        for id in deleted.among(store.session(), &unknown).await?.into_keys() {
            let Some(name) = self.topics.get(&id).map(|known| known.record.topic.clone()) else { continue };

            // Store the topic's name in the list of deleted topics before deleting its znodes. Even after a
            // crash in between, the group then starts at offset 0 if the topic is recreated.
            self.update_deleted(store, claimed, Some(name.clone())).await?;
            self.delete(store, claimed, id).await?;
            tracing::info!(group = %self.group, topic = %name, "the share partitions of a deleted topic are removed");
        }
        Ok(())
    }
}
