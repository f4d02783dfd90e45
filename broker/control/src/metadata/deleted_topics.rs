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
/// How many deleted topics' ids each of the `SHARDS` registry nodes keeps. Older ids are dropped.
const KEPT: usize = 256;
const ATTEMPTS: usize = 10;

fn shard_of(id: TopicId) -> String {
    format!("{ROOT}/{}", id.to_bytes()[15] % SHARDS)
}

/// The latest topic deletions that this broker has witnessed. Clones are cheap, since they share structure.
#[derive(Clone, Debug, Default)]
pub struct DeletedTopics {
    by_id: imbl::OrdMap<TopicId, Deletion>,
    /// The names of deleted topics, except names that a newer topic has taken since.
    names: imbl::OrdSet<TopicName>,
    /// The deletions, oldest first, so that the oldest can be forgotten.
    order: imbl::Vector<(TopicId, Option<TopicName>)>,
}

impl DeletedTopics {
    pub fn get(&self, id: TopicId) -> Option<Deletion> {
        self.by_id.get(&id).copied()
    }

    /// Whether the latest topic with this name is known to have been deleted. Serves to clean up data that
    /// names its topic but doesn't record the topic id.
    pub fn has_name(&self, name: &TopicName) -> bool {
        self.names.contains(name)
    }

    /// Finds out which of the topics `ids` were provably deleted: this broker has seen the deletion, or the
    /// registry's list of deleted topics has the id.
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

    /// Forgets the deletions with this name or id, because such a topic exists again (recreated or restored).
    /// Otherwise the old deletion could cause the new topic's data to be deleted.
    pub(super) fn forget(&mut self, name: &TopicName, id: TopicId) {
        self.by_id.remove(&id);
        self.names.remove(name);
    }
}

/// Completes the deletion of a topic that has a deletion marker. First adds the topic's id to the registry's
/// list of deleted topics, and then removes the topic's nodes and the marker. In this order, a broker that
/// finds the topic gone also finds the proof that it may delete the topic's data.
///
/// # Errors
///
/// As [`Registry::delete_topic`].
pub(crate) async fn complete_deletion(
    registry: &Registry,
    name: &TopicName,
    fence: &Fence,
) -> Result<(), RegistryError> {
    // The deletion marker names the topic only by name. Read the topic's id before and after checking that
    // the marker exists. If the id is the same, the topic wasn't recreated in between, so the marker is for
    // that id.
    registry.session().sync().await?;
    if let Some(id) = id_of(registry, name).await?
        && registry.session().get(&path::deletion(name)).await?.is_some()
        && id_of(registry, name).await? == Some(id)
    {
        match record_deletion(registry, id).await {
            Err(error) if error.retriable() || matches!(error, RegistryError::Conflict) => return Err(error),
            // The id can't be recorded, probably because the registry is full. Delete the topic anyway, since
            // that frees space. Running brokers have seen the deletion marker, and still delete their data.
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

/// Adds `id` to the registry's list of deleted topics.
///
/// An entry lets brokers delete the topic's records, so the topic must already have a deletion marker, or be
/// known never to exist. A new topic of the same name is safe, because it has another id. If an entry is
/// missing, or newer entries have pushed it out, brokers merely keep the topic's logs unserved until an
/// operator drops them.
pub async fn record_deletion(registry: &Registry, id: TopicId) -> Result<(), RegistryError> {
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
            // A concurrent deletion has changed this node of deleted ids since it was read, so read it again
            // and retry.
            Err(RegistryError::Refused { .. }) => {}
            written => return written.map(drop),
        }
    }
    Err(RegistryError::Conflict)
}
