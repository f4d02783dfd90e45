//! Reads the registry for a round and for garbage collection, through an ordinary session. A walk is not
//! atomic, so its order matters.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, TryStreamExt};
use loggos_boxed::boxed;
use loggos_config::keys::topic::remote_storage_enable;
use loggos_protocol::ids::{PartitionId, TopicId, TopicName};
use loggos_protocol::registry::path::{self, DELETE_TOPICS, GROUPS, PRODUCER_IDS, TOPICS, TRANSACTIONS};
use loggos_protocol::registry::record::{ConfigRecord, PartitionState, Record, TopicRecord};
use loggos_registry::{RegistryError, Session, Znode, clock};

use crate::Head;
use crate::heads::{self, HEADS};
use crate::round::{Draft, PartitionKey};
use crate::snapshot::{Inexact, Nodes, RETENTION_KEYS, Snapshot, TopicSnapshot};

/// The subtrees that need no order among each other. Nodes of other ZooKeeper clients are in no snapshot.
const SETTINGS: [&str; 6] =
    ["/cluster", "/config", "/controller_epoch", "/delegation_token", "/kafka-acl", "/kafka-acl-extended"];
/// The nodes of one request, and the requests for children at once.
const READ_BATCH: usize = 500;
const LISTINGS: usize = 32;
/// What one multiRead may hold: paths within the frame limit, and data that may double before the limit of a
/// response.
const PATH_BYTES_MAX: usize = 900 << 10;
const DATA_BYTES_MAX: usize = 2 << 20;
/// The bytes of an operation beside its path, and of a result beside its data.
const OVERHEAD: (usize, usize) = (16, 96);
/// A read is repeated so often while the registry changes under it.
const ATTEMPTS: usize = 5;

type Tree = BTreeMap<String, Znode>;

/// Reads what a snapshot has of the registry: topics and configs, then heads, then transactions and groups
/// as of one time, then the partition states.
#[boxed]
pub async fn draft(session: &Session) -> Result<Draft, RegistryError> {
    let connection = session.connection();
    session.sync().await?;

    let earlier = topics(session).await?;
    let mut tree = read(session, &SETTINGS).await?;
    let heads = heads_of(&read(session, &[HEADS]).await?)?;
    let mut draft = Draft::default();
    let (groups, mut reason) = transactions_and_groups(session).await?;
    draft.snapshot.header.time = clock::now();
    let last_change = groups.iter().filter(|(path, _)| path.starts_with(TRANSACTIONS));
    let last_change = last_change.map(|(_, node)| node.modified).max();

    // A deletion may end or begin while the topics are read, so the marks are listed before and after.
    let mut deleted = session.children(DELETE_TOPICS).await?;
    tree.extend(groups.into_iter().chain(read(session, &["/brokers", PRODUCER_IDS]).await?));
    deleted.extend(session.children(DELETE_TOPICS).await?);

    // A new connection may be with a server that lags.
    if session.connection() != connection {
        return Err(RegistryError::Lost);
    }

    for (name, node) in tree.iter().filter_map(|(path, node)| Some((topic_name(path)?, node))) {
        if node.data.is_empty() || deleted.iter().any(|marked| marked == name.as_str()) {
            continue;
        }
        let record = TopicRecord::from_bytes(&node.data)?;
        let id = record.id().unwrap_or_default();
        // A topic that is newer than the walk is left out, since its config and heads may have been missed.
        if earlier.get(&name) != Some(&id) {
            if last_change > Some(node.created) {
                reason =
                    Some(format!("topic {name} was created during the round, and transactions may use it"));
            }
            continue;
        }

        let config = tree.get(&path::topic_config(&name)).map(|node| ConfigRecord::from_bytes(&node.data));
        let mut configs = config.transpose()?.map(|record| record.config).unwrap_or_default();
        let is_tiered = remote_storage_enable.is_enabled(&configs);
        configs.retain(|key, _| RETENTION_KEYS.contains(&key.as_str()));

        let mut states = BTreeMap::new();
        for partition in record.partitions.into_keys() {
            let state = tree.get(&path::state(&name, partition));
            let state = state.map(|node| PartitionState::from_bytes(&node.data)).transpose()?;
            states.insert(partition, state);
        }

        let topic = TopicSnapshot { id, is_tiered, retention: configs, ..TopicSnapshot::default() };
        draft.add_topic(name, topic, &heads, states);
    }

    draft.snapshot.inexact.extend(reason.map(|reason| Inexact { reason, ..Inexact::default() }));
    draft.nodes = tree.into_iter().map(|(path, node)| (path, node.data)).collect();
    draft.remove_nodes_of_absent_topics();
    Ok(draft)
}

/// Notes when each tiered topic was created. Only a topic that the `previous` snapshot lacks costs a request.
#[boxed]
pub async fn add_creation_times(
    session: &Session,
    snapshot: &mut Snapshot,
    previous: &Snapshot,
) -> Result<(), RegistryError> {
    let mut lookups = Vec::new();
    for (name, topic) in snapshot.topics.iter_mut().filter(|(_, topic)| topic.is_tiered) {
        topic.created =
            previous.topics.get(name).filter(|old| old.id == topic.id).and_then(|old| old.created);
        if topic.created.is_none() {
            lookups.push(async move {
                topic.created = session.created_at(&path::topic(name)).await?;
                Ok(())
            });
        }
    }

    futures::stream::iter(lookups).buffer_unordered(LISTINGS).try_collect().await
}

/// The latest nodes of the transactions.
#[boxed]
pub async fn transactions(session: &Session) -> Result<Nodes, RegistryError> {
    session.sync().await?;
    Ok(read(session, &[TRANSACTIONS]).await?.into_iter().map(|(path, node)| (path, node.data)).collect())
}

/// The ids of the topics whose creation has finished.
#[boxed]
pub async fn topics(session: &Session) -> Result<BTreeMap<TopicName, TopicId>, RegistryError> {
    let paths = session.children(TOPICS).await?.iter().map(|name| format!("{TOPICS}/{name}")).collect();
    let mut ids = BTreeMap::new();
    for (path, node) in get(session, paths).await?.into_iter().filter(|(_, node)| !node.data.is_empty()) {
        let id = TopicRecord::from_bytes(&node.data)?.id().unwrap_or_default();
        if let Some(name) = topic_name(&path) {
            ids.insert(name, id);
        }
    }
    Ok(ids)
}

/// All heads. A fork may copy a head that moves before it is read, so they are listed until none is new.
#[boxed]
pub async fn all_heads(session: &Session) -> Result<BTreeMap<PartitionKey, Head>, RegistryError> {
    session.sync().await?;
    let mut tree = read(session, &[HEADS]).await?;
    for _ in 0..ATTEMPTS {
        let mut paths = children(session, children(session, vec![HEADS.to_owned()]).await?).await?;
        paths.retain(|path| !tree.contains_key(path));
        if paths.is_empty() {
            return heads_of(&tree);
        }
        tree.extend(get(session, paths).await?);
    }
    Err(RegistryError::Conflict)
}

/// Deletes the heads of a topic that is gone.
#[boxed]
pub async fn remove_heads(session: &Session, topic_id: TopicId) -> Result<(), RegistryError> {
    let paths = children(session, vec![heads::topic_path(topic_id)]).await?;
    let deletions = futures::stream::iter(paths).map(|path| async move { session.delete(&path).await });
    deletions.buffer_unordered(LISTINGS).try_collect::<()>().await?;
    session.delete(&heads::topic_path(topic_id)).await
}

fn heads_of(tree: &Tree) -> Result<BTreeMap<PartitionKey, Head>, RegistryError> {
    let key = |path: &str| match segments(path)[..] {
        [_, _, id, partition] => Some((TopicId::parse(id)?, PartitionId::new(partition.parse().ok()?))),
        _ => None,
    };
    let nodes = tree.iter().filter_map(|(path, node)| Some((key(path)?, node)));
    nodes.map(|(key, node)| Ok((key, Head::from_bytes(&node.data)?))).collect()
}

/// The transactions and the offsets as they were at one time, or else the reason why not. That holds if no
/// transaction changes between two reads. Otherwise the nodes that changed last are read in one request, and
/// a second read shows that no other has changed or appeared.
async fn transactions_and_groups(session: &Session) -> Result<(Tree, Option<String>), RegistryError> {
    let mut transactions = read(session, &[TRANSACTIONS]).await?;
    let mut groups = read(session, &[GROUPS]).await?;

    for attempt in 0..=ATTEMPTS {
        let is_atomic = attempt > 0 && session.reads_many_atomically();
        let busy = if is_atomic { last_changed(transactions.iter().chain(&groups)) } else { Vec::new() };
        let at_once = if busy.is_empty() { Vec::new() } else { session.get_many(&busy).await? };

        let later_transactions = read(session, &[TRANSACTIONS]).await?;
        // `groups` was read between these two equal reads, so no transaction was decided meanwhile.
        if later_transactions == transactions {
            transactions.append(&mut groups);
            return Ok((transactions, None));
        }

        let later_groups = read(session, &[GROUPS]).await?;
        let is_busy: BTreeSet<_> = busy.iter().collect();
        if is_same_except(&transactions, &later_transactions, &is_busy)
            && is_same_except(&groups, &later_groups, &is_busy)
        {
            transactions.append(&mut groups);
            for (path, node) in busy.into_iter().zip(at_once) {
                transactions.remove(&path);
                if let Some(node) = node {
                    transactions.insert(path, node);
                }
            }
            return Ok((transactions, None));
        }

        transactions = later_transactions;
        groups = later_groups;
    }

    let reason = if session.reads_many_atomically() {
        "more transactions and offsets change at once than one request can read"
    } else {
        "transactions changed while they were read, and this ZooKeeper has no multiRead"
    };
    transactions.append(&mut groups);
    Ok((transactions, Some(reason.to_owned())))
}

/// Whether a transaction may change the node.
fn is_transactional(path: &str) -> bool {
    matches!(segments(path)[..], ["transactions", _, _] | ["consumers", _, "offsets", _, _])
}

/// The paths of the transactional nodes that changed last, as many as one request can read.
fn last_changed<'a>(nodes: impl Iterator<Item = (&'a String, &'a Znode)>) -> Vec<String> {
    let mut nodes: Vec<_> = nodes.filter(|(path, _)| is_transactional(path)).collect();
    nodes.sort_by_key(|(_, node)| Reverse(node.modified));

    let mut path_bytes = 0;
    let mut data_bytes = 0;
    let fitting = nodes.into_iter().take_while(|(path, node)| {
        path_bytes += path.len() + OVERHEAD.0;
        data_bytes += node.data.len() + OVERHEAD.1;
        path_bytes <= PATH_BYTES_MAX && data_bytes <= DATA_BYTES_MAX
    });
    fitting.map(|(path, _)| path.clone()).collect()
}

fn is_same_except(earlier: &Tree, later: &Tree, busy: &BTreeSet<&String>) -> bool {
    let mut paths = earlier.keys().chain(later.keys());
    paths.all(|path| earlier.get(path) == later.get(path) || busy.contains(path) || !is_transactional(path))
}

/// The persistent nodes of subtrees, a level at a time.
async fn read(session: &Session, roots: &[&str]) -> Result<Tree, RegistryError> {
    let mut tree = Tree::new();
    let mut level = roots.iter().map(|root| (*root).to_owned()).collect::<Vec<_>>();
    while !level.is_empty() {
        let nodes = get(session, std::mem::take(&mut level)).await?;
        let mut parents = Vec::new();
        for path in nodes.keys() {
            match segments(path)[..] {
                ["brokers", "topics", _, "partitions", _] => level.push(format!("{path}/state")),
                // Leaves, and the parents of what only a running cluster needs.
                ["brokers", "topics", _, "partitions", _, _]
                | ["consumers", _, _, _, _, ..]
                | ["consumers", _, "ids", _]
                | ["consumers", _, "pieces"]
                | ["transactions", _, _]
                | ["tier", "heads", _, _]
                | ["config", "topics", _]
                | ["config", "changes"]
                | ["cluster", "client_reports" | "expired_share_groups"] => {}
                _ => parents.push(path.clone()),
            }
        }

        for child in children(session, parents).await? {
            // A share partition's state and its base are neighbours, so one request usually reads both. If
            // they don't match, a restore takes the base alone or else starts from offset 0, which skips no
            // record.
            let is_share = matches!(segments(&child)[..], ["consumers", _, "shares", _, _]);
            let base = is_share.then(|| path::share_base(&child));
            level.extend(std::iter::once(child).chain(base));
        }
        tree.extend(nodes);
    }
    Ok(tree)
}

/// The nodes at `paths` that exist and are persistent.
async fn get(session: &Session, paths: Vec<String>) -> Result<Tree, RegistryError> {
    let mut tree = Tree::new();
    let mut batches = paths.chunks(READ_BATCH).collect::<Vec<_>>();
    while let Some(batch) = batches.pop() {
        let fits = batch.iter().map(|path| path.len() + OVERHEAD.0).sum::<usize>() <= PATH_BYTES_MAX;
        let nodes = if fits || batch.len() == 1 { Some(session.get_many(batch).await) } else { None };
        match nodes {
            // The request or its response is too large.
            None
            | Some(Err(
                RegistryError::TooLarge { .. }
                | RegistryError::InvalidRequest { .. }
                | RegistryError::Other { .. },
            )) if batch.len() > 1 => {
                batches.extend(batch.chunks(batch.len().div_ceil(2)));
            }
            nodes => {
                let found = batch.iter().zip(nodes.transpose()?.unwrap_or_default());
                let found = found.filter_map(|(path, node)| Some((path.clone(), node?)));
                tree.extend(found.filter(|(_, node)| node.owner == 0));
            }
        }
    }
    Ok(tree)
}

async fn children(session: &Session, parents: Vec<String>) -> Result<Vec<String>, RegistryError> {
    let listings = futures::stream::iter(parents).map(|parent| async move {
        let names = session.children(&parent).await?;
        Ok::<Vec<String>, RegistryError>(names.iter().map(|name| format!("{parent}/{name}")).collect())
    });
    listings.buffer_unordered(LISTINGS).try_concat().await
}

fn segments(path: &str) -> Vec<&str> {
    path.split('/').skip(1).collect()
}

fn topic_name(path: &str) -> Option<TopicName> {
    let name = path.strip_prefix(TOPICS)?.strip_prefix('/')?;
    (!name.contains('/')).then(|| TopicName::new(name))
}
