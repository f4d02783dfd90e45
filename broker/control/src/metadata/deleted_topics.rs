//! The ids of deleted topics. A broker that has missed a deletion can't tell it from an older registry, and
//! keeps the records as strays. These ids are its evidence.
//!
//! An id is in one of [`SHARDS`] children of [`ROOT`], so that a deletion rewrites only a small node. Each
//! has one id per line, the newest first. So has the root, in which brokers of 0.4.0 record their deletions.

use std::collections::BTreeSet;

use loggos_boxed::boxed;
use loggos_protocol::ids::{TopicId, TopicName};
use loggos_protocol::registry::path;
use loggos_registry::{Fence, Op, Registry, RegistryError};

const ROOT: &str = "/cluster/deleted_topics";
const SHARDS: u8 = 64;
/// How many ids a shard keeps.
const KEPT: usize = 256;
const ATTEMPTS: usize = 10;

fn parse(data: &[u8]) -> Vec<TopicId> {
    String::from_utf8_lossy(data).lines().filter_map(TopicId::parse).collect()
}

fn shard_of(id: TopicId) -> String {
    format!("{ROOT}/{}", id.to_bytes()[15] % SHARDS)
}

/// Those of `ids` whose topics a user has deleted.
#[boxed]
pub async fn deleted_among(
    registry: &Registry,
    ids: &BTreeSet<TopicId>,
) -> Result<BTreeSet<TopicId>, RegistryError> {
    if ids.is_empty() {
        return Ok(BTreeSet::new());
    }

    let paths: BTreeSet<_> = ids.iter().copied().map(shard_of).chain([ROOT.to_owned()]).collect();
    let nodes = registry.session().get_many(&Vec::from_iter(paths)).await?;
    let recorded = nodes.into_iter().flatten().flat_map(|node| parse(&node.data));
    Ok(recorded.filter(|id| ids.contains(id)).collect())
}

/// Records the deletion of a marked topic, and then removes its nodes and its mark. So no broker can find the
/// topic gone, and its id unrecorded.
///
/// # Errors
/// As [`Registry::delete_topic`].
pub(crate) async fn complete_deletion(
    registry: &Registry,
    name: &TopicName,
    fence: &Fence,
) -> Result<(), RegistryError> {
    // A topic that has one id before and after its name is found marked is the marked one.
    registry.session().sync().await?;
    if let Some(id) = id_of(registry, name).await?
        && registry.session().get(&path::deletion(name)).await?.is_some()
        && id_of(registry, name).await? == Some(id)
    {
        match record_deletion(registry, id).await {
            Err(error) if error.retriable() || matches!(error, RegistryError::Conflict) => return Err(error),
            // A registry that is full must still be freed.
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
        // No broker serves such a topic, and it must still be deleted.
        Err(RegistryError::Malformed(_)) => Ok(None),
        read => Ok(read?.map(|(id, _)| id)),
    }
}

/// Adds a topic whose deletion is decided.
///
/// An entry lets brokers delete records, so the topic must have been marked first. It names the topic by id,
/// which a new topic of the same name doesn't share. An entry that is missing, or that newer ones have pushed
/// out, only leaves strays for an operator to drop.
async fn record_deletion(registry: &Registry, id: TopicId) -> Result<(), RegistryError> {
    let session = registry.session();
    let shard = shard_of(id);
    for _ in 0..ATTEMPTS {
        let node = session.get_latest(&shard).await?;
        let earlier = node.as_ref().map(|node| parse(&node.data)).unwrap_or_default();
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
            // Another deletion came between.
            Err(RegistryError::Refused { .. }) => {}
            written => return written.map(drop),
        }
    }
    Err(RegistryError::Conflict)
}
