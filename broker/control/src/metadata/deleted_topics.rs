//! Proof that topics were deleted on purpose.
//!
//! A topic that is missing from the registry may have been removed by hand, or the registry may have been
//! restored from an older backup. So a topic's records, tiered history and committed offsets are deleted only
//! with a [`Deletion`]: the topic's id is recorded in the registry, or this broker has seen its deletion
//! mark.
//!
//! An id is stored in one of [`SHARDS`] children of [`ROOT`], so that a deletion rewrites only a small node.
//! Each child has one id per line, the newest first. Brokers of release 0.4.0 record their deletions in the
//! root itself, in the same format.

use std::collections::{BTreeMap, BTreeSet};

use loggos_boxed::boxed;
use loggos_protocol::ids::{TopicId, TopicName};
use loggos_protocol::registry::deletion::Deletion;
use loggos_protocol::registry::path;
use loggos_registry::{Fence, GroupSession, Op, Registry, RegistryError};

const ROOT: &str = "/cluster/deleted_topics";
const SHARDS: u8 = 64;
/// How many ids a shard keeps.
const KEPT: usize = 256;
const ATTEMPTS: usize = 10;

fn shard_of(id: TopicId) -> String {
    format!("{ROOT}/{}", id.to_bytes()[15] % SHARDS)
}

/// The latest topic deletions that this broker has witnessed. Clones are cheap, since they share structure.
#[derive(Clone, Debug, Default)]
pub struct DeletedTopics {
    by_id: imbl::OrdMap<TopicId, Deletion>,
    /// The topic names whose most recent topic is among the deletions.
    names: imbl::OrdSet<TopicName>,
    /// The deletions, oldest first, so that the oldest can be forgotten.
    order: imbl::Vector<(TopicId, Option<TopicName>)>,
}

impl DeletedTopics {
    pub fn get(&self, id: TopicId) -> Option<Deletion> {
        self.by_id.get(&id).copied()
    }

    /// Whether the most recent topic of this name was deleted. For data that records no topic id.
    pub fn has_name(&self, name: &TopicName) -> bool {
        self.names.contains(name)
    }

    /// The deletions among `ids` that this broker has witnessed, or that the registry has recorded.
    #[boxed]
    pub async fn among(
        &self,
        session: &dyn GroupSession,
        ids: &BTreeSet<TopicId>,
    ) -> Result<BTreeMap<TopicId, Deletion>, RegistryError> {
        let mut found: BTreeMap<_, _> = ids.iter().filter_map(|id| Some((*id, self.get(*id)?))).collect();
        if found.len() == ids.len() {
            return Ok(found);
        }

        let paths: BTreeSet<_> = ids.iter().copied().map(shard_of).chain([ROOT.to_owned()]).collect();
        let reads = Vec::from_iter(paths.iter().map(|path| session.get(path)));
        let nodes = futures::future::try_join_all(reads).await?;
        for deletion in nodes.into_iter().flatten().flat_map(|node| Deletion::recorded_in(&node.data)) {
            if ids.contains(&deletion.topic_id()) {
                found.insert(deletion.topic_id(), deletion);
            }
        }
        Ok(found)
    }

    pub(super) fn insert(&mut self, deletion: Deletion, freed_name: Option<TopicName>) {
        self.by_id.insert(deletion.topic_id(), deletion);
        self.names.extend(freed_name.clone());
        self.order.push_back((deletion.topic_id(), freed_name));

        if self.order.len() > usize::from(SHARDS) * KEPT
            && let Some((id, name)) = self.order.pop_front()
        {
            self.by_id.remove(&id);
            if let Some(name) = name {
                self.names.remove(&name);
            }
        }
    }

    /// Forgets earlier deletions of a topic that exists now, so that they can't delete its data.
    pub(super) fn forget(&mut self, name: &TopicName, id: TopicId) {
        self.by_id.remove(&id);
        self.names.remove(name);
    }
}

/// Records the deletion of a marked topic, and then removes its nodes and its mark. So no broker can find the
/// topic gone while its id is not yet recorded.
///
/// # Errors
/// As [`Registry::delete_topic`].
pub(crate) async fn complete_deletion(
    registry: &Registry,
    name: &TopicName,
    fence: &Fence,
) -> Result<(), RegistryError> {
    // Read the topic's id before and after checking the mark. If both ids agree, the mark belongs to that
    // topic.
    registry.session().sync().await?;
    if let Some(id) = id_of(registry, name).await?
        && registry.session().get(&path::deletion(name)).await?.is_some()
        && id_of(registry, name).await? == Some(id)
    {
        match record_deletion(registry, id).await {
            Err(error) if error.retriable() || matches!(error, RegistryError::Conflict) => return Err(error),
            // Delete the topic anyway, since a full registry must still be freed. The running brokers have
            // seen the mark.
            Err(error) => {
                tracing::warn!(topic = %name, %error, "can't record a deletion; absent brokers keep the records as strays")
            }
            Ok(()) => {}
        }
    }
    registry.delete_topic(name, fence).await
}

async fn id_of(registry: &Registry, name: &TopicName) -> Result<Option<TopicId>, RegistryError> {
    match registry.topic_partitions(name).await {
        // No broker serves a topic with a malformed node, but the topic must still be deletable.
        Err(RegistryError::Malformed(_)) => Ok(None),
        read => Ok(read?.map(|(id, _)| id)),
    }
}

/// Records the id of a topic whose deletion is decided.
///
/// An entry lets brokers delete records, so the topic must have been marked first. An entry names the topic
/// by id, which a new topic of the same name doesn't share. An entry that is missing, or that newer entries
/// have pushed out, only leaves strays for an operator to drop.
async fn record_deletion(registry: &Registry, id: TopicId) -> Result<(), RegistryError> {
    let session = registry.session();
    let shard = shard_of(id);
    for _ in 0..ATTEMPTS {
        let node = session.get_latest(&shard).await?;
        let recorded = node.iter().flat_map(|node| Deletion::recorded_in(&node.data));
        let earlier: Vec<TopicId> = recorded.map(Deletion::topic_id).collect();
        if earlier.contains(&id) {
            return Ok(());
        }

        let lines: Vec<_> = std::iter::once(id).chain(earlier).take(KEPT).map(|id| id.to_string()).collect();
        let data = lines.join("\n").into_bytes();
        let write = match node {
            Some(node) => Op::Set { path: shard.clone(), data, version: Some(node.version) },
            None => {
                session.create_if_absent(ROOT, b"").await?;
                Op::create(&shard, data)
            }
        };

        match session.multi(&[write]).await {
            // Another deletion has written the shard meanwhile, so try again.
            Err(RegistryError::Refused { .. }) => {}
            written => return written.map(drop),
        }
    }
    Err(RegistryError::Conflict)
}
