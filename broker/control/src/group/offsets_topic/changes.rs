//! Watches all groups in the registry (the cluster's metadata in ZooKeeper), whichever brokers coordinate
//! them, and yields the records that bring `__consumer_offsets` up to date. Only a key and a hash are kept
//! per offset, and no values. So an offset that changes several times before its znode is read yields one
//! record.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::{FutureExt, StreamExt, TryStreamExt};
use loggos_boxed::boxed;
use loggos_protocol::ids::{GroupId, PartitionId, TopicId, TopicName};
use loggos_protocol::kafka::consumer_protocol::write_assignment;
use loggos_protocol::registry::group::{GroupMark, OffsetRecord, RunBy};
use loggos_protocol::registry::path;
use loggos_protocol::registry::record::Record;
use loggos_registry::{Registry, RegistryError, TreeWatch};

use super::layout::{self, OffsetsTopicKey};
use crate::group::member_run;
use crate::group::record::{HeadRecord, Kind, MemberRecord};
use crate::metadata::ClusterView;

/// The most offset znodes that are read from the registry in one batch.
const OFFSET_READS: usize = 128;
/// The most znodes of a group's members that are read from the registry concurrently.
const MEMBER_READS: usize = 16;
/// How often all groups are read again from an external ZooKeeper that lacks persistent watches.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// A record for `__consumer_offsets`: its key, and its value unless the record is a tombstone.
pub type OffsetsTopicRecord = (Vec<u8>, Option<Vec<u8>>);

/// What `__consumer_offsets` contains so far: the hash of each key's last value. The hash is `None` for a key
/// whose znode exists but has no value in the topic, such as an offset whose transaction hasn't committed.
#[derive(Debug, Default)]
pub struct OffsetsTopicContents(BTreeMap<OffsetsTopicKey, Option<u64>>);

impl OffsetsTopicContents {
    /// Updates the hashes with the next record read from `__consumer_offsets`. Ignores a record whose key
    /// Loggos doesn't write: clients could produce to a topic of this name before the name was reserved.
    pub fn replay(&mut self, key: &[u8], value: Option<&[u8]>) {
        let Some(key) = OffsetsTopicKey::decode(key) else { return };
        if let Some(value) = value {
            self.0.insert(key, Some(hash(value)));
        } else {
            self.0.remove(&key);
        }
    }
}

/// The registry's current state for one key of `__consumer_offsets`.
enum RegistryValue {
    Absent,
    /// The znode exists, but gets no value in `__consumer_offsets`. It is an offset whose transaction hasn't
    /// committed, an offset of a deleted topic, a share group, or a group without a protocol type.
    Hidden,
    /// The group is rebalancing. As in Kafka, the topic keeps the group's last complete generation.
    Rebalancing,
    Value(Vec<u8>),
}

/// Watches the registry's groups, and yields the records that `__consumer_offsets` lacks.
pub struct OffsetsTopicFeed {
    registry: Registry,
    watch: TreeWatch,
    /// Whether the watch on the groups' znodes has ended, so that changes may have been missed.
    is_lost: bool,
    written: OffsetsTopicContents,
    /// The keys that may have changed, and must be read from the registry again.
    stale: BTreeSet<OffsetsTopicKey>,
    view: Arc<ClusterView>,
    listed_at: Instant,
}

impl OffsetsTopicFeed {
    /// Starts watching the groups. `written` is what `__consumer_offsets` already contains. Every key is
    /// first compared with the registry once, to find what has changed since.
    #[boxed]
    pub async fn start(
        registry: Registry,
        view: Arc<ClusterView>,
        written: OffsetsTopicContents,
    ) -> Result<Self, RegistryError> {
        let watch = registry.session().watch_tree(path::GROUPS).await?;
        let stale = BTreeSet::new();
        let listed_at = Instant::now();
        let mut changes = Self { registry, watch, is_lost: false, written, stale, view, listed_at };
        changes.list().await?;
        Ok(changes)
    }

    /// Waits for a change in the registry. Cancel-safe.
    pub async fn changed(&mut self) {
        let path = self.watch.changed().await;
        self.note(path);
    }

    /// Notes which offsets and groups have changed in the registry, for `next_records`. With `is_exact`, this
    /// includes every change that the registry acknowledged before this call.
    #[boxed]
    pub async fn collect(&mut self, view: Arc<ClusterView>, is_exact: bool) -> Result<(), RegistryError> {
        if is_exact {
            // ZooKeeper delivers the watch events of earlier writes before the response to `sync`.
            self.registry.session().sync().await?;
        }

        while !self.is_lost && !self.watch.is_polling() {
            let Some(path) = tokio::task::coop::unconstrained(self.watch.changed()).now_or_never() else {
                break;
            };
            self.note(path);
        }

        if self.is_lost {
            self.watch = self.registry.session().watch_tree(path::GROUPS).await?;
        }
        if self.is_lost
            || (self.watch.is_polling() && (is_exact || self.listed_at.elapsed() >= POLL_INTERVAL))
        {
            self.list().await?;
        }

        let before = std::mem::replace(&mut self.view, view);
        if before.version != self.view.version && before.names != self.view.names {
            // Check again the offsets of topics that were deleted or recreated. They must get tombstones in
            // `__consumer_offsets` now, although their znodes are removed only later.
            let id = |view: &ClusterView, topic: &TopicName| view.topics.get(topic).map(|known| known.id);
            let is_affected = |key: &&OffsetsTopicKey| matches!(key, OffsetsTopicKey::Offset(_, topic, _) if id(&before, topic) != id(&self.view, topic));
            let affected: Vec<OffsetsTopicKey> = self.written.0.keys().filter(is_affected).cloned().collect();
            self.stale.extend(affected);
        }
        Ok(())
    }

    /// The next batch of records to append to `__consumer_offsets`, which may be empty; `None` once all
    /// changes found by `collect` are handled. If the append fails, the caller must read the topic again and
    /// start a new feed.
    #[boxed]
    pub async fn next_records(&mut self) -> Result<Option<Vec<OffsetsTopicRecord>>, RegistryError> {
        // Read the first keys of `stale` from the registry: a batch of offsets, which sort first, or else one
        // group. `found` gets their values in the same order. The keys leave `stale` only after the reads, so
        // a failed read loses no key.
        let offsets = self.stale.iter().take(OFFSET_READS).map_while(|key| match key {
            OffsetsTopicKey::Offset(group, topic, partition) => Some(path::offset(group, topic, *partition)),
            OffsetsTopicKey::Group(_) => None,
        });
        let paths: Vec<String> = offsets.collect();

        let found = match self.stale.first().cloned() {
            None => return Ok(None),
            Some(OffsetsTopicKey::Group(group)) => {
                vec![read_group(&self.registry, &self.view, &group).await?]
            }
            Some(OffsetsTopicKey::Offset(..)) => {
                let nodes = self.registry.session().get_many(&paths).await?;
                let found = self.stale.iter().zip(nodes).map(|(key, node)| {
                    node.map_or(RegistryValue::Absent, |node| offset_of(&self.view, key, &node.data))
                });
                found.collect()
            }
        };

        let mut records = Vec::new();
        for found in found {
            let Some(key) = self.stale.pop_first() else { break };
            records.extend(self.apply(key, found));
        }
        Ok(Some(records))
    }

    fn apply(&mut self, key: OffsetsTopicKey, found: RegistryValue) -> Option<OffsetsTopicRecord> {
        let bytes = key.encode()?;
        let written = &mut self.written.0;
        let (before, value) = match found {
            RegistryValue::Rebalancing => return None,
            RegistryValue::Absent => (written.remove(&key), None),
            RegistryValue::Hidden => (written.insert(key, None), None),
            RegistryValue::Value(value) => (written.insert(key, Some(hash(&value))), Some(value)),
        };
        (before.flatten() != value.as_deref().map(hash)).then_some((bytes, value))
    }

    fn note(&mut self, path: Option<String>) {
        match path {
            Some(path) => self.stale.extend(key_of(&path)),
            // `None` normally means that the watch has ended, and changes may be missed. But with a ZooKeeper
            // that lacks persistent watches, the watch is only a timer, and returns `None` after each
            // interval.
            None => self.is_lost = !self.watch.is_polling(),
        }
    }

    /// Marks every key for a new comparison with the registry: all keys in `__consumer_offsets`, and all
    /// groups and offsets that the registry has.
    async fn list(&mut self) -> Result<(), RegistryError> {
        let session = self.registry.session();
        session.sync().await?;

        self.stale.extend(self.written.0.keys().cloned());
        for group in self.registry.groups().group_ids().await? {
            for topic in session.children(&path::offsets(&group)).await? {
                let parent = path::topic_offsets(&group, &TopicName::new(topic));
                let partitions = session.children(&parent).await?;
                self.stale.extend(partitions.iter().filter_map(|name| key_of(&format!("{parent}/{name}"))));
            }
            self.stale.insert(OffsetsTopicKey::Group(group));
        }

        self.is_lost = false;
        self.listed_at = Instant::now();
        Ok(())
    }
}

fn hash(value: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// The `__consumer_offsets` key whose value depends on the znode at the path `node`, if any.
fn key_of(node: &str) -> Option<OffsetsTopicKey> {
    let mut names = node.strip_prefix(path::GROUPS)?.strip_prefix('/')?.split('/');
    let group = path::group_of(names.next()?)?;
    match names.next() {
        Some("offsets") => {}
        Some("shares") => return None,
        _ => return Some(OffsetsTopicKey::Group(group)),
    }

    let topic = TopicName::new(names.next()?);
    Some(OffsetsTopicKey::Offset(group, topic, PartitionId::new(names.next()?.parse().ok()?)))
}

fn offset_of(view: &ClusterView, key: &OffsetsTopicKey, data: &[u8]) -> RegistryValue {
    let OffsetsTopicKey::Offset(_, topic, _) = key else { return RegistryValue::Hidden };
    let is_current =
        |record: &OffsetRecord| view.topics.get(topic).is_some_and(|topic| record.is_of(topic.id));
    let record = OffsetRecord::read(data).filter(|record| record.is_committed() && is_current(record));
    record.map_or(RegistryValue::Hidden, |record| RegistryValue::Value(layout::offset_value(&record)))
}

/// Reads a consumer group of any type and encodes it as a classic group, the only type that lag monitors
/// read.
async fn read_group(
    registry: &Registry,
    view: &ClusterView,
    group: &GroupId,
) -> Result<RegistryValue, RegistryError> {
    let session = registry.session();
    let Some(node) = session.get(&path::group(group)).await? else { return Ok(RegistryValue::Absent) };
    let (head, mut members) = match HeadRecord::from_bytes(&node.data) {
        _ if GroupMark::from_bytes(&node.data).is_ok_and(|mark| mark.run_by == RunBy::Members) => {
            member_run::records(&registry.groups().see_group(group).await?)
        }
        // A share group has no committed offsets, and a lag monitor would mistake it for a stalled group.
        Ok(head) if head.kind == Kind::Share => return Ok(RegistryValue::Hidden),
        Ok(head) if head.rebalancing => return Ok(RegistryValue::Rebalancing),
        Ok(head) if !head.protocol_type.is_empty() => (head, read_members(registry, group).await?),
        _ => return Ok(RegistryValue::Hidden),
    };

    for member in &mut members {
        let Some(part) = &member.reconciling else { continue };
        let named = part.assigned.iter().filter_map(|(id, partitions)| {
            Some((view.names.get(&TopicId::parse(id)?)?.clone(), partitions.clone()))
        });
        member.assignment = write_assignment(&named.collect());
    }

    Ok(layout::group_value(&head, &members).map_or(RegistryValue::Hidden, RegistryValue::Value))
}

async fn read_members(registry: &Registry, group: &GroupId) -> Result<Vec<MemberRecord>, RegistryError> {
    let parent = path::members(group);
    let names = registry.session().children(&parent).await?;
    let paths: Vec<String> = names.iter().map(|name| format!("{parent}/{name}")).collect();
    let reads = paths.into_iter().map(|path| async move { registry.session().get(&path).await });
    let nodes: Vec<_> = futures::stream::iter(reads).buffered(MEMBER_READS).try_collect().await?;
    Ok(nodes.iter().flatten().filter_map(|node| MemberRecord::from_bytes(&node.data).ok()).collect())
}
