//! Garbage collection of the object store. After each backup snapshot the controller reads what is still in
//! use, and the collection then runs concurrently with later snapshots.
//!
//! A *round* takes a backup snapshot of the cluster. A partition's *head* is the registry's pointer to its
//! *parts*, the objects with its tiered records. The *roots* are the heads and the kept snapshots. The
//! collector keeps only objects that a root reaches, so no root may be missed. The roots are therefore
//! discarded if another round has begun, or if the session has reconnected, possibly to a lagging server.

use std::collections::{BTreeMap, BTreeSet, btree_map};

use loggos_protocol::ids::{PartitionId, TopicId};
use loggos_registry::{RegistryError, Session, clock};
use loggos_tier::catalog::{self, Catalog, Collection, ROUND};
use loggos_tier::collect::{Collector, Outcome, Roots};
use loggos_tier::round::PartitionKey;
use loggos_tier::snapshot::Snapshot;
use loggos_tier::{Head, heads, walk};
use tokio::task::JoinHandle;

use super::BackupTasks;
use crate::tasks;

loggos_metrics::declare! {
    TIER_COLLECTED_OBJECTS_TOTAL: Counter(Count) = "loggos_tier_collected_objects_total",
        "Objects that garbage collection has deleted from the tier while this broker was the controller";
}

/// Forking a topic first writes the new topic's heads (its registry nodes that point to remote objects), and
/// then creates the topic. A fork counts as abandoned if its topic doesn't exist this long after the heads
/// were written.
const FORK_MAX_MS: i64 = 3_600_000;
/// The most topics that the tier's status names as gone from the registry without a recorded deletion.
const VANISHED_MAX: usize = 5;

type Heads = BTreeMap<PartitionKey, Head>;

/// Why the registry has heads (the nodes that point to a partition's remote objects) for a topic that doesn't
/// exist. The reason decides whether those heads are removed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OrphanHeadsKind {
    /// The nodes may be removed: their topic was deleted, the fork that was to create the topic was
    /// abandoned, or an operator has allowed the removal.
    GivenUp,
    /// The nodes are kept, because they were written for a forked topic that is still being created.
    Forking,
    /// The nodes are kept, because their topic is gone without a recorded deletion, and may return.
    Vanished,
}

/// The result of a *round*, in which the controller takes one backup snapshot. No snapshot upload is still
/// pending.
pub(super) struct CompletedRound {
    pub snapshot: Snapshot,
    pub catalog: Catalog,
    /// The version in which this snapshot round left the registry node `ROUND`. A different version later
    /// shows that another round has begun.
    pub fence: i32,
    pub is_written: bool,
}

/// The controller's state of the object store's garbage collection, kept from one backup snapshot to the
/// next.
#[derive(Default)]
pub(super) struct GarbageCollection {
    pub is_scan_requested: bool,
    collector: Collector,
    running: Option<JoinHandle<(Collector, Outcome)>>,
    /// Whether the last garbage collection is believed to have left no garbage, so that the next can be
    /// skipped.
    is_clean: bool,
    /// Some of the topics that are gone from the registry without a recorded deletion. Their remote objects
    /// are kept.
    pub vanished: Vec<TopicId>,
    /// The heads (pointers to a partition's remote objects) that were removed from the registry. The next
    /// collection deletes those objects.
    removed: Vec<(PartitionKey, Head)>,
}

impl GarbageCollection {
    /// The outcome of a collection that has just ended.
    pub(super) async fn take_outcome(&mut self) -> Option<Outcome> {
        let (collector, outcome) = self.running.take_if(|running| running.is_finished())?.await.ok()?;
        TIER_COLLECTED_OBJECTS_TOTAL.increment(outcome.deleted);
        self.collector = collector;
        self.is_clean = self.is_clean && !outcome.has_more;
        Some(outcome)
    }

    /// Drops the collector's state when this broker is no longer the controller.
    pub(super) fn forget(&mut self) {
        *self = Self { running: self.running.take(), ..Self::default() };
    }
}

/// Records a garbage collection's `outcome` in `collection`, a section of the backup's status, and logs a new
/// error. `vanished` are topics that are gone without a recorded deletion.
pub(super) fn record(collection: &mut Collection, outcome: Outcome, vanished: &[TopicId]) {
    if collection.obstacle.is_none()
        && let Some(error) = &outcome.obstacle
    {
        tracing::warn!(%error, "garbage collection leaves objects in the tier");
    }

    let time = Some(clock::now());
    *collection = Collection {
        time,
        deleted: outcome.deleted,
        missing: outcome.missing.map_or(collection.missing, |count| time.zip((count > 0).then_some(count))),
        scanned: if outcome.has_scanned { time } else { collection.scanned },
        obstacle: outcome.obstacle.map(|error| error.to_string()),
        vanished: vanished.iter().map(ToString::to_string).collect(),
    };
}

impl BackupTasks {
    pub(super) async fn begin_collection(&self, collecting: &mut GarbageCollection, round: CompletedRound) {
        collecting.is_clean &= !round.is_written;

        let Ok(status) = catalog::status(&self.tier.registry).await else { return };
        let interval = self.tier.table.configs().loggos_tier_orphan_scan_interval;
        let since = status.collection.scanned.map(|time| clock::now().raw().abs_diff(time.raw()));
        let scans =
            collecting.is_scan_requested || since.is_none_or(|ms| u128::from(ms) >= interval.as_millis());
        if collecting.running.is_some() || (collecting.is_clean && !scans) {
            return;
        }

        let roots = match self.roots(collecting, round).await {
            Ok(roots) => roots,
            Err(error) => {
                tracing::info!(%error, "garbage collection waits for the next round");
                return;
            }
        };

        let history = self.tier.history.retrying();
        let is_owner = self.is_owner();
        let mut collector = std::mem::take(&mut collecting.collector);
        // Skip later collections until a new snapshot is written, unless a topic is gone without a recorded
        // deletion. An operator may allow the removal of that topic's objects at any time, and no new
        // snapshot would signal that.
        collecting.is_clean = collecting.vanished.is_empty();
        collecting.is_scan_requested = false;
        collecting.running = Some(tasks::spawn_blocking(move || {
            let outcome = collector.collect(&history, &roots, scans, &is_owner);
            (collector, outcome)
        }));
    }

    /// Reads the roots of the garbage collection: the kept snapshots, and the heads (the registry nodes that
    /// point to each partition's remote objects). First removes the heads of deleted topics and of abandoned
    /// forks.
    async fn roots(
        &self,
        collecting: &mut GarbageCollection,
        round: CompletedRound,
    ) -> Result<Roots, RegistryError> {
        let session = self.tier.registry.session();
        let connection = session.connection();
        // List the topic ids under `HEADS`, including ids without any partition node. Forking a topic creates
        // such an empty node for the id in the names of its new objects, to protect them until the new
        // topic's partitions point to them.
        let names = session.latest_children(heads::HEADS).await?;
        let (mut heads, mut topics) = heads_and_topics(session).await?;

        let ids = names.iter().filter_map(|name| TopicId::parse(name));
        let (live, topicless): (BTreeSet<_>, BTreeSet<_>) = ids.partition(|id| topics.contains(id));
        note_created(session, live.into_iter().filter(|id| !has_uploaded(&heads, *id)).collect()).await?;

        let view = self.metadata.view();
        let deleted = view.deleted.among(session, &topicless).await?;
        let mut spared = Vec::new();
        let mut vanished = Vec::new();
        let mut has_removed = false;
        for id in topicless {
            let fate = if deleted.contains_key(&id) {
                OrphanHeadsKind::GivenUp
            } else {
                fate_without_deletion(session, id, has_uploaded(&heads, id)).await?
            };

            if fate == OrphanHeadsKind::GivenUp && session.connection() == connection {
                walk::remove_heads(session, id).await?;
                collecting.removed.extend(heads_of(&heads, id).map(|(key, head)| (*key, *head)));
                has_removed = true;
            } else {
                spared.push(id);
            }
            if fate == OrphanHeadsKind::Vanished && vanished.len() < VANISHED_MAX {
                vanished.push(id);
            }
        }
        collecting.vanished = vanished;

        // Read the partitions' pointers to their objects (heads) again. A fork may have copied a head between
        // the first read and its removal, and the copy's objects must be kept.
        if has_removed {
            (heads, topics) = heads_and_topics(session).await?;
        }

        topics.extend(spared);

        // Give up if another controller has begun a snapshot, or the session has reconnected. That snapshot
        // could refer to objects that the partitions no longer point to, and that this collection would
        // delete.
        let fence = session.get_latest(ROUND).await?.map(|node| node.version);
        if fence != Some(round.fence) || session.connection() != connection {
            return Err(RegistryError::Conflict);
        }

        let removed = std::mem::take(&mut collecting.removed);
        Ok(Roots { removed, heads, topics, ..Roots::of_round(round.catalog.newest, &round.snapshot) })
    }
}

fn heads_of(heads: &Heads, id: TopicId) -> btree_map::Range<'_, PartitionKey, Head> {
    heads.range((id, PartitionId::new(0))..=(id, PartitionId::new(i32::MAX)))
}

/// Whether any partition of the topic `id` points to a remote object that is named with that id. Only a
/// leader uploads under the topic's own id, so such an object proves that the topic was created.
fn has_uploaded(heads: &Heads, id: TopicId) -> bool {
    heads_of(heads, id).any(|(_, head)| head.root.is_some_and(|root| root.part.topic_id == id))
}

/// Marks these topics' nodes under `HEADS` as belonging to a topic that was created. If such a topic later
/// goes missing, it isn't mistaken for an unfinished fork, whose nodes are removed.
async fn note_created(session: &Session, ids: Vec<TopicId>) -> Result<(), RegistryError> {
    for chunk in ids.chunks(heads::READ_BATCH) {
        let paths: Vec<String> = chunk.iter().copied().map(heads::topic_path).collect();
        let nodes = session.get_many(&paths).await?;
        for (path, node) in paths.iter().zip(nodes) {
            if node.is_some_and(|node| node.data != heads::CREATED) {
                session.set(path, heads::CREATED, None).await?;
            }
        }
    }
    Ok(())
}

/// Decides what happens to the heads (pointers to remote objects) of a topic that is missing without a
/// recorded deletion. The heads of a fork that never created its topic may be removed, because they are only
/// copies. A fork that is merely slower than `FORK_MAX_MS` then fails safely, since its topic is created only
/// if the parent node of its heads still exists.
async fn fate_without_deletion(
    session: &Session,
    id: TopicId,
    has_uploaded: bool,
) -> Result<OrphanHeadsKind, RegistryError> {
    let path = heads::topic_path(id);
    let note = session.get(&path).await?.map(|node| node.data).unwrap_or_default();
    if note.trim_ascii() == heads::GIVEN_UP {
        return Ok(OrphanHeadsKind::GivenUp);
    }
    if has_uploaded || !note.is_empty() {
        return Ok(OrphanHeadsKind::Vanished);
    }

    let created = session.created_at(&path).await?;
    let is_abandoned =
        created.zip(clock::confirmed()).is_some_and(|(time, now)| now.raw() - time.raw() > FORK_MAX_MS);
    Ok(if is_abandoned { OrphanHeadsKind::GivenUp } else { OrphanHeadsKind::Forking })
}

async fn heads_and_topics(session: &Session) -> Result<(Heads, BTreeSet<TopicId>), RegistryError> {
    let heads = walk::all_heads(session).await?;
    Ok((heads, walk::topics(session).await?.into_values().collect()))
}
