//! Forks a topic from a backup snapshot. The snapshot's untiered records are uploaded as new remote objects.
//! Those objects are named with a random topic id, and garbage collection keeps them while that id has a
//! registry node under `HEADS`.
//!
//! A *fork* is a new topic that shares another topic's tiered records. A partition's *head* is the registry's
//! pointer to its *parts*, the objects with its tiered records. The *tail* is the snapshot's records after
//! the parts.

use std::sync::Arc;

use loggos_protocol::acl::Operation::{Alter, Delete, Read};
use loggos_protocol::acl::Resource;
use loggos_protocol::ids::{Offset, Timestamp, TopicId, TopicName, TopicPartition};
use loggos_protocol::registry::path;
use loggos_protocol::registry::record::{ConfigRecord, Record, TopicRecord};
use loggos_registry::{NewTopic, Op, Registry};
use loggos_tier::catalog::{self, CATALOG, ROUND};
use loggos_tier::decisions::Decisions;
use loggos_tier::loss::UNKNOWN_END;
use loggos_tier::retention::keep_retention;
use loggos_tier::snapshot::{self, Header, Nodes, PartitionSnapshot, PinCause, SnapshotError, Summary};
use loggos_tier::store::{Retrying, Store};
use loggos_tier::tails::{Conversion, Converter};
use loggos_tier::{deleters, heads, unsaved};
use tokio::time::timeout_at;

use super::positions::retain_positions;
use super::{ForkError, ForkOrigin, ForkSource, ForkedHead, Forker};
use crate::config::TopicConfig;
use crate::controller::AdminError;
use crate::security::ClientAccess;

/// The most bytes of a snapshot's untiered records that are in memory at once, while they are converted to
/// remote log objects.
const TAIL_BYTES_MAX: u32 = 16 << 20;

/// Selects the backup snapshots from which a topic may be forked. Of those that have a topic of the requested
/// name, the newest is used.
#[derive(Clone, Copy)]
pub(super) enum SnapshotSelector {
    UpTo(Timestamp),
    /// Only the snapshot of exactly this time. The command that is printed for undoing a deletion names such
    /// a time.
    At(Timestamp),
    /// Snapshots of a deleted topic, and not of the `live` topic of that name, which a producer may have
    /// created again.
    Deleted {
        live: Option<TopicId>,
    },
}

/// A topic's contents in the snapshot from which the topic is forked.
pub(super) struct TopicInSnapshot {
    /// The snapshot's summary, in which `is_exact` (no committed record is missing) is about this topic
    /// alone.
    pub summary: Summary,
    /// The last snapshot of an earlier topic with the same name. Only an undelete looks for that snapshot.
    pub predecessor: Option<Summary>,
    /// Each partition's snapshot, with the source's end offset at that time, if known.
    partitions: Vec<(PartitionSnapshot, Option<Offset>)>,
    pub decisions: Arc<Decisions>,
    /// The snapshot's nodes with the groups' offsets and share partitions in this topic.
    pub positions: Nodes,
    is_partial: bool,
    /// Whether the new topic is created to undo a deletion. If so, the fork fails rather than leave out
    /// deleted records that the client may not read.
    is_undo: bool,
    /// Whether the client's rights on the topic's name cover the snapshot's records that were deleted since.
    may_undelete: bool,
}

/// What is needed to check that garbage collection hasn't deleted the objects for a new forked topic, up to
/// the moment when the topic's partitions point to those objects.
pub(super) struct ForkPartsGuard {
    snapshot: u64,
    parts_id: TopicId,
    /// The version of the registry node `ROUND` before the upload; each snapshot changes that version. A
    /// cluster that was just restored has no such node.
    round: Option<i32>,
}

impl ForkPartsGuard {
    /// The registry checks for the write that points the forked topic's partitions to their objects. The
    /// first check is that the list of snapshots is unchanged, so that the source snapshot and its objects
    /// are still kept. The second is that the newly uploaded objects are still protected from garbage
    /// collection.
    pub(super) async fn checks(&self, registry: &Registry) -> Result<Vec<Op>, AdminError> {
        let (catalog, version) = catalog::read(registry).await?;
        if !catalog.newest.kept.iter().any(|kept| kept.number == self.snapshot) {
            return Err(ForkError::Overtaken.into());
        }

        let of_parts = match catalog.newest.owner {
            Some(_) => Op::Check { path: heads::topic_path(self.parts_id), version: -1 },
            // A controller of release 0.2.0 (which records no `owner`) protects the new objects only until
            // its next snapshot, so check that no snapshot has begun.
            None => Op::Check { path: ROUND.to_owned(), version: self.round.ok_or(ForkError::Overtaken)? },
        };
        Ok(vec![
            Op::Check { path: CATALOG.to_owned(), version: version.ok_or(ForkError::Overtaken)? },
            of_parts,
        ])
    }
}

/// The last of the `earlier` snapshots in which this name belongs to another topic than `id`. Such a snapshot
/// was kept (pinned) because of that topic's deletion. The result is only a hint for the user, so an
/// unreadable snapshot is skipped.
fn predecessor(store: &dyn Store, earlier: &[Summary], name: &TopicName, id: TopicId) -> Option<Summary> {
    let is_pinned = |summary: &Summary| summary.pin.is_some_and(|pin| pin.cause >= PinCause::TopicDeletion);
    let has_other = |summary: &Summary| {
        snapshot::load(store, summary.number).is_ok_and(|snapshot| {
            snapshot.topics.get(name).is_some_and(|topic| topic.is_tiered && topic.id != id)
        })
    };
    earlier.iter().copied().rfind(|summary| is_pinned(summary) && has_other(summary))
}

/// Whether the store's newest snapshot no longer lists snapshot `number` among the snapshots to keep. That
/// snapshot may then have been garbage-collected.
fn is_dropped(store: &dyn Store, number: u64) -> bool {
    snapshot::newest_header(store).is_ok_and(|newest| {
        newest.is_some_and(|newest| {
            newest.number > number && newest.kept.iter().all(|kept| kept.number != number)
        })
    })
}

/// Whether a client may get the records of `topic` that were deleted after the snapshot with these `nodes`.
/// The snapshot's own ACLs count too, since the topic may have been emptied and given to another team.
fn may_undelete(access: &ClientAccess, topic: &TopicName, nodes: &Nodes) -> bool {
    let topic = Resource::topic(topic.as_str());
    access.allows(Alter, Resource::CLUSTER)
        || ([Delete, Alter].into_iter().any(|operation| access.allows(operation, topic))
            && access.was_granted_any(nodes, &[Read, Delete, Alter], topic))
}

impl Forker<'_> {
    /// Finds the topic in the newest snapshot that has the topic and matches `choice`.
    pub(super) async fn in_snapshot(
        &self,
        name: TopicName,
        choice: SnapshotSelector,
        is_partial: bool,
    ) -> Result<ForkSource, AdminError> {
        let newest = catalog::read(self.registry()).await?.0.newest;
        let kept = newest.kept.clone();
        let store = Retrying::new(Arc::clone(self.reporter.tier.history.store()));
        let credentials = self.trust.credentials();
        let wanted = name.clone();
        let access = self.access.clone();
        let defaults = self.reporter.tier.table.configs();

        let search = move || -> Result<Option<ForkSource>, SnapshotError> {
            for (index, summary) in kept.iter().copied().enumerate().rev() {
                let is_candidate = match choice {
                    SnapshotSelector::UpTo(at) => summary.time <= at,
                    SnapshotSelector::At(at) => summary.time == at,
                    SnapshotSelector::Deleted { .. } => true,
                };
                if !is_candidate {
                    continue;
                }

                // Skip a snapshot that is missing because it has expired since the list of snapshots was
                // read.
                let snapshot = match snapshot::load(&store, summary.number) {
                    Err(error) if error.is_data_loss() && is_dropped(&store, summary.number) => continue,
                    loaded => loaded?,
                };
                let topic = snapshot.topics.get(&wanted);
                let Some(topic) = topic.filter(|topic| topic.is_tiered) else { continue };
                if matches!(choice, SnapshotSelector::Deleted { live } if live == Some(topic.id)) {
                    continue;
                }

                let secret = credentials.as_ref().map(|credentials| credentials.secret());
                let mut nodes = snapshot::load_nodes(&store, summary.number, secret)?;
                let node = |path: String| nodes.get(&path).map_or(&[][..], Vec::as_slice);

                // Fall back to an older snapshot if one of the topic's registry nodes in this snapshot can't
                // be decoded. The fork's report names the snapshot that was used.
                let Ok(record) = TopicRecord::from_bytes(node(path::topic(&wanted))) else { continue };
                let Ok(mut configs) = ConfigRecord::from_bytes(node(path::topic_config(&wanted))) else {
                    continue;
                };
                let Ok(decisions) = Decisions::of(&snapshot, &nodes) else { continue };
                keep_retention(&mut configs.config, &topic.retention, &defaults);

                let short = |id| {
                    snapshot.inexact.iter().find(|one| {
                        one.partition.as_ref().is_some_and(|(name, other)| (name, *other) == (&wanted, id))
                    })
                };
                let partitions = Vec::from_iter(topic.partitions.iter().map(|(id, old)| {
                    let end = short(*id)
                        .and_then(|one| snapshot.shortfall(one))
                        .map_or(old.tail.end, |loss| loss.offsets.end);
                    (old.clone(), (end != UNKNOWN_END).then_some(end))
                }));
                let is_exact = snapshot
                    .inexact
                    .iter()
                    .all(|one| one.partition.as_ref().is_some_and(|(name, _)| *name != wanted));

                let predecessor = match choice {
                    SnapshotSelector::UpTo(_) | SnapshotSelector::At(_) => None,
                    SnapshotSelector::Deleted { .. } => {
                        predecessor(&store, &kept[..index], &wanted, topic.id)
                    }
                };

                let may_undelete = may_undelete(&access, &wanted, &nodes);
                retain_positions(&mut nodes, &wanted, topic.id);
                return Ok(Some(ForkSource {
                    name: wanted,
                    id: topic.id,
                    configs: configs.config,
                    replication_factor: record.partitions.values().map(Vec::len).min().unwrap_or(1),
                    leader_epoch: topic
                        .partitions
                        .values()
                        .map(|one| one.leader_epoch)
                        .max()
                        .unwrap_or_default(),
                    partitions: topic.partitions.keys().copied().collect(),
                    snapshot: Some(TopicInSnapshot {
                        summary: Summary { is_exact, ..summary },
                        predecessor,
                        partitions,
                        is_partial,
                        is_undo: !matches!(choice, SnapshotSelector::UpTo(_)),
                        may_undelete,
                        decisions: Arc::new(decisions),
                        positions: nodes,
                    }),
                }));
            }
            Ok(None)
        };

        let found = match timeout_at(self.deadline, tokio::task::spawn_blocking(search)).await {
            Ok(Ok(found)) => found.map_err(|error| ForkError::Store(error.to_string()))?,
            _ => return Err(ForkError::Timeout.into()),
        };
        let absent = match choice {
            SnapshotSelector::UpTo(_) => ForkError::NoSnapshot(name),
            SnapshotSelector::At(_) => ForkError::NoExactSnapshot(name),
            SnapshotSelector::Deleted { .. } => ForkError::NoDeleted(name),
        };
        let mut source = found.ok_or(absent)?;
        self.authorize_deleted_topic(&source).await?;

        match choice {
            SnapshotSelector::UpTo(_) => {}
            SnapshotSelector::At(_) => self.add_deleted_ends(&mut source).await?,
            SnapshotSelector::Deleted { .. } => self.check_is_of_deletion(&mut source, &newest).await?,
        }
        Ok(source)
    }

    /// Refuses a source that is a deleted topic, unless the client has deleted it, or may alter the cluster.
    /// Rights on the name don't suffice, because the name may have passed to another team.
    async fn authorize_deleted_topic(&self, source: &ForkSource) -> Result<(), AdminError> {
        if self.access.allows(Alter, Resource::CLUSTER)
            || self.live_id(&source.name).await? == Some(source.id)
        {
            return Ok(());
        }

        let principal = self.access.principal().to_string();
        let is_deleter = deleters::read(self.registry()).await?.has_deleted(&principal, source.id);
        if is_deleter && source.snapshot.as_ref().is_some_and(|kept| kept.may_undelete) {
            Ok(())
        } else {
            Err(ForkError::DeletedTopic(source.name.clone()).into())
        }
    }

    /// Marks the snapshot as incomplete if it is used to undo a DeleteRecords that also deleted records newer
    /// than the snapshot. That happens when the fresh snapshot before the DeleteRecords failed, and this
    /// older snapshot was named instead.
    async fn add_deleted_ends(&self, source: &mut ForkSource) -> Result<(), AdminError> {
        let keys = Vec::from_iter(source.partitions.iter().map(|id| (source.id, *id)));
        let live = heads::read(self.registry(), &keys).await?;
        let Some(kept) = &mut source.snapshot else { return Ok(()) };

        for ((old, end), stored) in kept.partitions.iter_mut().zip(live) {
            let is_undo = stored.head.deleted_after.is_some_and(|undo| undo.number == kept.summary.number);
            if is_undo && stored.head.deleted_end > Some(old.tail.end) {
                *end = stored.head.deleted_end;
                kept.summary.is_exact = false;
            }
        }
        Ok(())
    }

    /// Refuses an undelete from a snapshot that is older than the one taken for the topic's deletion, since
    /// the result would look complete but lack records. If a leader may have accepted records after the
    /// deletion's snapshot, marks the source's end offsets as unknown.
    async fn check_is_of_deletion(&self, source: &mut ForkSource, newest: &Header) -> Result<(), AdminError> {
        let Some(TopicInSnapshot { summary, partitions, .. }) = &mut source.snapshot else { return Ok(()) };
        let unsaved = unsaved::read(self.registry()).await?;
        let only_older = |why| ForkError::OnlyOlder { topic: source.name.clone(), why, older: summary.time };
        if unsaved.includes(&source.name, source.id, summary.number) {
            return Err(only_older("could not be taken").into());
        }
        if !newest.is_of_deletion(summary, &source.name) {
            return Err(only_older("is no longer kept").into());
        }

        if unsaved.is_unconfirmed(source.id) {
            summary.is_exact = false;
            for (_, end) in partitions {
                *end = None;
            }
        }
        Ok(())
    }

    /// Uploads the snapshot's untiered records as remote log objects, and writes the new topic's heads (the
    /// registry nodes that point to each partition's objects).
    pub(super) async fn copy_snapshot(
        &self,
        topic: &NewTopic,
        source: &ForkSource,
        kept: &TopicInSnapshot,
    ) -> Result<Vec<ForkedHead>, AdminError> {
        let session = self.registry().session();
        let starts = if kept.may_undelete { Vec::new() } else { self.live_starts(source).await? };
        let mut partitions = kept.partitions.iter().zip(&starts);
        let omits_deleted = partitions.any(|((old, _), start)| old.tail.end.min(*start) > old.head.start);
        if kept.is_undo && omits_deleted {
            return Err(ForkError::Deleted(source.name.clone()).into());
        }

        let round = session.get_latest(ROUND).await?.map(|node| node.version);
        let parts_id = TopicId::from_bytes(rand::random());
        session.create_path(&heads::topic_path(parts_id)).await?;

        let copy = async {
            let mut shares = self.convert(topic, source, kept, parts_id).await?;
            for (share, start) in shares.iter_mut().zip(starts) {
                let start = start.min(share.head.end);
                share.omits_deleted = start > share.head.start;
                share.head = share.head.starting_at(start);
            }
            let guard = ForkPartsGuard { snapshot: kept.summary.number, parts_id, round };
            self.copy_heads(topic.id, source, &ForkOrigin::Converted(shares, guard)).await
        };
        let copied = copy.await;

        // Delete the temporary node that protected the new objects from garbage collection. The new topic's
        // partitions point to the objects now, and after a failure the objects are garbage.
        let _ = session.delete(&heads::topic_path(parts_id)).await;
        copied
    }

    /// The current log start offset of each source partition. The records before it are deleted.
    async fn live_starts(&self, source: &ForkSource) -> Result<Vec<Offset>, AdminError> {
        let keys = Vec::from_iter(source.partitions.iter().map(|id| (source.id, *id)));
        let heads = heads::read(self.registry(), &keys).await?;
        // Check that the source topic still exists, after reading its start offsets. A deleted topic loses
        // the nodes that hold them, and would seem to start at 0.
        if !self.live(source.name.clone()).await.is_ok_and(|live| live.id == source.id) {
            return Err(ForkError::Deleted(source.name.clone()).into());
        }
        Ok(heads.iter().map(|stored| stored.head.start).collect())
    }

    async fn convert(
        &self,
        topic: &NewTopic,
        source: &ForkSource,
        kept: &TopicInSnapshot,
        topic_id: TopicId,
    ) -> Result<Vec<ForkedHead>, ForkError> {
        let tier = &self.reporter.tier;
        let writer = (tier.generation().ok_or(ForkError::NotOwner)?, source.leader_epoch);
        let is_compacted = TopicConfig::new(&topic.configs, &tier.table.configs()).cleanup_policy.compact;
        let conversions =
            Vec::from_iter(source.partitions.iter().zip(&kept.partitions).map(|(id, (old, _))| {
                let partition = TopicPartition::new(source.name.clone(), *id);
                Conversion {
                    partition,
                    old: old.clone(),
                    topic_id,
                    writer,
                    reads_all: is_compacted && kept.is_partial,
                }
            }));

        let history = Arc::new(tier.history.retrying());
        let decisions = Arc::clone(&kept.decisions);
        let converter = Converter { history, decisions, is_read_only: false };
        let converted = timeout_at(self.deadline, converter.convert_all(conversions, TAIL_BYTES_MAX)).await;
        let converted = converted
            .map_err(|_| ForkError::Timeout)?
            .map_err(|(_, error)| ForkError::Store(error.to_string()))?;

        let mut losses = converted
            .iter()
            .zip(&source.partitions)
            .flat_map(|(one, id)| one.losses.iter().map(move |loss| format!("{}-{id}, {loss}", source.name)));
        if let Some(first) = losses.next()
            && !kept.is_partial
        {
            return Err(ForkError::Lost(1 + losses.count(), first));
        }

        Ok(converted
            .iter()
            .zip(&kept.partitions)
            .map(|(one, (_, end))| ForkedHead { head: one.head, source_end: *end, omits_deleted: false })
            .collect())
    }
}
