//! Writes a plan to the new cluster's registry. Each step keeps what it finds, so that all can be repeated.

use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use loggos_protocol::ids::{BrokerId, LeaderEpoch};
use loggos_registry::{NewTopic, Op, Registry, RegistryError, clock};
use loggos_tier::snapshot::Nodes;

use super::plan::{self, Plan};

/// The operations and the bytes of one request; a larger node goes alone.
const BATCH_OPS_MAX: usize = 1000;
const BATCH_BYTES_MAX: usize = 512 << 10;
const TOPICS_AT_ONCE: usize = 32;
const ATTEMPTS: usize = 20;
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Topics come late: once one exists, it has its ACLs, its records and its groups' offsets.
pub async fn write(
    registry: &Registry,
    plan: &Plan,
    heads: Nodes,
    offsets: Nodes,
    generation: u32,
) -> Result<(), RegistryError> {
    let keep = |_: &str, _: &[u8], found: &[u8]| found.to_vec();
    // Groups are held until their topics exist, or brokers would delete their offsets.
    let held = plan::held_group();
    let groups = plan.groups.keys().map(|path| (path.clone(), held.clone()));
    write_nodes(registry, groups.chain(offsets).chain(heads).collect(), keep).await?;
    write_nodes(registry, plan.settings.clone(), plan::merge).await?;

    // Skips the producer ids that the old cluster may have given out. Restored batches carry them, so a new
    // producer with such an id could have its records taken for duplicates.
    let count = plan.decisions.records().len() as i64;
    let first = retry(async || {
        let next = registry.take_producer_ids(BrokerId::NONE, 1).await?;
        let gap = plan.first_producer_id.saturating_sub(next).max(1);
        Ok(registry.take_producer_ids(BrokerId::NONE, gap + count).await? + gap)
    });
    let transactions = plan.transactions(first.await?, clock::now());
    if count > 0 {
        retry(async || registry.enable_transactions().await).await?;
    }
    write_nodes(registry, transactions, keep).await?;

    let topics = futures::stream::iter(plan.topics.values()).map(|topic| {
        retry(async move || create_topic(registry, &topic.new, plan.epoch(topic, generation).next()).await)
    });
    topics.buffer_unordered(TOPICS_AT_ONCE).try_collect::<()>().await?;

    let release = |_: &str, head: &[u8], found: &[u8]| if found == held { head } else { found }.to_vec();
    write_nodes(registry, plan.groups.clone(), release).await
}

/// Repeats a step after a lost connection or a concurrent change.
pub async fn retry<T>(step: impl AsyncFn() -> Result<T, RegistryError>) -> Result<T, RegistryError> {
    let is_race =
        |error: &RegistryError| matches!(error.root(), RegistryError::Exists | RegistryError::Conflict);
    for _ in 1..ATTEMPTS {
        match step().await {
            Err(error) if error.retriable() || is_race(&error) => tokio::time::sleep(RETRY_PAUSE).await,
            done => return done,
        }
    }
    step().await
}

/// Creates nodes and their parents. `merge` gets the path, the data and the found data of one that exists.
pub async fn write_nodes(
    registry: &Registry,
    mut nodes: Nodes,
    merge: impl Fn(&str, &[u8], &[u8]) -> Vec<u8>,
) -> Result<(), RegistryError> {
    let parents = nodes.keys().flat_map(|path| path.match_indices('/').skip(1).map(|(end, _)| &path[..end]));
    let parents: Nodes = parents.map(|parent| (parent.to_owned(), Vec::new())).collect();
    nodes = parents.into_iter().chain(nodes).collect();

    let mut nodes = nodes.into_iter().peekable();
    while nodes.peek().is_some() {
        let mut paths = Vec::new();
        let mut values = Vec::new();
        let mut bytes = 0;
        while let Some((path, data)) = nodes.next_if(|(path, data)| {
            bytes += path.len() + data.len();
            paths.is_empty() || (paths.len() < BATCH_OPS_MAX && bytes <= BATCH_BYTES_MAX)
        }) {
            paths.push(path);
            values.push(data);
        }

        retry(async || {
            registry.session().sync().await?;
            let found = registry.session().get_many(&paths).await?;
            let ops = paths.iter().zip(&values).zip(found).filter_map(|((path, data), found)| {
                let Some(found) = found else { return Some(Op::create(path, data.clone())) };
                let data = if found.data.is_empty() { data.clone() } else { merge(path, data, &found.data) };
                (data != found.data).then(|| Op::Set {
                    path: path.clone(),
                    data,
                    version: Some(found.version),
                })
            });
            let ops: Vec<_> = ops.collect();
            if ops.is_empty() { Ok(()) } else { registry.session().multi(&ops).await.map(drop) }
        })
        .await?;
    }
    Ok(())
}

async fn create_topic(
    registry: &Registry,
    topic: &NewTopic,
    epoch: LeaderEpoch,
) -> Result<(), RegistryError> {
    let fence = registry.current_fence().await?;
    match registry.create_topic_in(topic, epoch, &[], &fence).await {
        Err(RegistryError::Exists) => match registry.topic_partitions(&topic.name).await? {
            Some((id, _)) if id == topic.id => Ok(()),
            Some(_) => {
                let reason = format!(
                    "a client has created topic {}; stop the client and delete the topic",
                    topic.name
                );
                Err(RegistryError::Other { reason })
            }
            None => {
                // The nodes are those of an unfinished creation, so the topic has no records. The deletion
                // fails if that creation finishes first.
                registry.delete_unfinished(&topic.name, &fence).await?;
                // The caller retries after a conflict.
                Err(RegistryError::Conflict)
            }
        },
        created => created,
    }
}
