//! This broker's cache of a group's committed offsets: the offsets in the registry, and the commits that are
//! queued or being written. Request handlers share the cache with the task that writes the commits, which
//! doesn't take the group's lock.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use loggos_protocol::facts::{Commit, Pace};
use loggos_protocol::ids::{PartitionId, TopicName, TransactionalId};
use loggos_protocol::registry::group::{OffsetRecord, TransactionKey};
use loggos_registry::GroupFence;
use parking_lot::Mutex;

use crate::group::TopicNamePartition;
use crate::group::usage_by_user::{GroupCreator, GroupUsage};
use crate::metadata::ClusterView;

/// A commit that repeats the stored offset is written only if the stored record is older than this age.
const REFRESH_AFTER_MS: i64 = 60 * 60 * 1000;

/// A group's offset records, by topic partition.
pub type OffsetsByPartition = BTreeMap<TopicNamePartition, OffsetRecord>;

/// Whether the offset's topic exists, and has not been recreated since the commit.
pub(crate) fn is_current(view: &ClusterView, partition: &TopicNamePartition, record: &OffsetRecord) -> bool {
    view.topics.get(&partition.0).is_some_and(|topic| record.is_of(topic.id))
}

/// One group's cached offsets, with the version of the group's znode. Offset writes are conditional on that
/// version, so they fail once another broker has taken the group over.
#[derive(Debug)]
pub struct OffsetCache {
    /// The version of the group's znode, as this broker knows it. Offset writes are conditional on this
    /// version. A new group coordinator raises the version, and so fences the previous coordinator's writes.
    pub fence: GroupFence,
    /// Locked while this broker writes the group's znode. That write raises the znode's version, so the
    /// cached version in `fence` is out of date until the response arrives.
    pub changing: Arc<tokio::sync::Mutex<()>>,
    cache: Mutex<Cache>,
    in_flight: AtomicUsize,
    /// Whether the registry may differ from this cache, so that the group must be reloaded.
    invalid: AtomicBool,
}

#[derive(Debug, Default)]
struct Cache {
    offsets: OffsetsByPartition,
    /// Counts `offsets` towards this broker's limit of committed offsets.
    holding: GroupUsage,
    /// When each offset last changed, and how fast it advances. A record's own timestamp can't tell, because
    /// a repeated commit of the same offset renews the timestamp.
    progress: BTreeMap<TopicNamePartition, (Commit, Pace)>,
    topics: BTreeSet<TopicName>,
    /// For each partition, the latest commit that is queued but not yet written to the registry; `None` for a
    /// deletion.
    accepted: BTreeMap<TopicNamePartition, Option<OffsetRecord>>,
}

impl Cache {
    fn latest(&self, partition: &TopicNamePartition) -> Option<&OffsetRecord> {
        match self.accepted.get(partition) {
            Some(accepted) => accepted.as_ref(),
            None => self.offsets.get(partition),
        }
    }
}

/// Counts one offset of a group as queued or being written, until the guard is dropped.
#[derive(Debug)]
pub(crate) struct InFlightGuard(Arc<OffsetCache>);

impl Cache {
    fn commit(&self, partition: &TopicNamePartition, record: &OffsetRecord) -> Commit {
        self.progress
            .get(partition)
            .map_or(Commit::new(record.offset, record.timestamp), |(commit, _)| *commit)
    }

    /// Caches a durable offset record.
    fn store(&mut self, partition: &TopicNamePartition, new: OffsetRecord) {
        let Some(stored) = self.offsets.get_mut(partition) else {
            self.topics.insert(partition.0.clone());
            self.offsets.insert(partition.clone(), new);
            self.holding.add(1);
            return;
        };

        let first = (Commit::new(stored.offset, stored.timestamp), Pace::default());
        let (commit, pace) = self.progress.entry(partition.clone()).or_insert(first);
        let before = *commit;
        commit.update(new.offset, new.timestamp);
        pace.update(before, *commit);
        *stored = new;
    }
}

impl InFlightGuard {
    pub fn new(committed: &Arc<OffsetCache>) -> Self {
        committed.in_flight.fetch_add(1, Ordering::AcqRel);
        Self(Arc::clone(committed))
    }
}

impl Clone for InFlightGuard {
    fn clone(&self) -> Self {
        Self::new(&self.0)
    }
}

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        self.0.in_flight.fetch_sub(1, Ordering::AcqRel);
    }
}

impl std::ops::Deref for InFlightGuard {
    type Target = OffsetCache;

    fn deref(&self) -> &OffsetCache {
        &self.0
    }
}

impl OffsetCache {
    pub(crate) fn new(
        fence: GroupFence,
        offsets: OffsetsByPartition,
        topics: BTreeSet<TopicName>,
        mut holding: GroupUsage,
    ) -> Self {
        holding.add(offsets.len());
        Self {
            fence,
            changing: Arc::default(),
            cache: Mutex::new(Cache { offsets, holding, topics, ..Cache::default() }),
            in_flight: AtomicUsize::new(0),
            invalid: AtomicBool::new(false),
        }
    }

    /// Counts the group's offsets as those of `user`, who created the group. At the broker's limit of
    /// committed offsets, the user with the most offsets is rejected first.
    pub(crate) fn set_creator(&self, user: &GroupCreator) {
        self.cache.lock().holding.set_user(user);
    }

    /// The offset records that are durable in the registry.
    pub fn offsets(&self) -> OffsetsByPartition {
        self.cache.lock().offsets.clone()
    }

    /// The durable records of these partitions.
    pub(crate) fn offsets_of(&self, partitions: &[TopicNamePartition]) -> OffsetsByPartition {
        let cache = self.cache.lock();
        let found = partitions.iter().filter_map(|partition| cache.offsets.get_key_value(partition));
        found.map(|(partition, record)| (partition.clone(), record.clone())).collect()
    }

    /// Visits each offset record that is durable in the registry.
    pub(crate) fn for_each(&self, mut visit: impl FnMut(&TopicNamePartition, &OffsetRecord)) {
        for (partition, record) in &self.cache.lock().offsets {
            visit(partition, record);
        }
    }

    /// The committed offsets that pass `filter`, each with the time when the offset last changed.
    pub fn commits(
        &self,
        filter: impl Fn(&TopicNamePartition, &OffsetRecord) -> bool,
    ) -> Vec<(TopicNamePartition, Commit)> {
        let cache = self.cache.lock();
        let offsets = cache
            .offsets
            .iter()
            .filter(|(partition, record)| record.is_committed() && filter(partition, record));
        offsets.map(|(partition, record)| (partition.clone(), cache.commit(partition, record))).collect()
    }

    /// How fast each partition's committed offset has advanced since the group was loaded.
    pub fn paces(&self) -> Vec<(TopicNamePartition, Pace)> {
        self.cache.lock().progress.iter().map(|(partition, (_, pace))| (partition.clone(), *pace)).collect()
    }

    /// The number of offset records that are durable in the registry.
    pub fn len(&self) -> usize {
        self.cache.lock().offsets.len()
    }

    /// Removes from a commit's `offsets` those that equal the stored offsets, and so need no write. An offset
    /// stays if its stored record is older than `REFRESH_AFTER_MS`, so that the timestamp is renewed.
    pub(crate) fn drop_unchanged(&self, offsets: &mut OffsetsByPartition) {
        // Drop nothing while other commits are being written: the stored offsets may be about to change.
        if !self.is_idle() {
            return;
        }

        let cache = self.cache.lock();
        offsets.retain(|partition, record| {
            cache.offsets.get(partition).is_none_or(|stored| {
                !stored.says_the_same(record)
                    || record.timestamp.raw() - stored.timestamp.raw() > REFRESH_AFTER_MS
            })
        });
    }

    /// Whether the registry has a znode with the group's offset for this partition.
    pub fn contains(&self, partition: &TopicNamePartition) -> bool {
        self.cache.lock().offsets.contains_key(partition)
    }

    /// Whether the registry has the group's znode for this topic, which is the parent of the znodes with the
    /// group's offsets in the topic.
    pub(crate) fn has_topic(&self, topic: &TopicName) -> bool {
        self.cache.lock().topics.contains(topic)
    }

    /// Records a commit, or with `None` a deletion, that is queued but not written yet.
    pub fn accept(&self, partition: &TopicNamePartition, value: Option<&OffsetRecord>) {
        self.cache.lock().accepted.insert(partition.clone(), value.cloned());
    }

    /// The offset record that a partition will have once all queued commits and deletions are written.
    pub fn latest(&self, partition: &TopicNamePartition) -> Option<OffsetRecord> {
        self.cache.lock().latest(partition).cloned()
    }

    /// The partitions for which the transaction `key` has sent an offset that still awaits the transaction's
    /// end. Includes offsets that are queued and not written yet.
    pub(crate) fn pending_of(&self, key: TransactionKey) -> BTreeSet<TopicNamePartition> {
        let cache = self.cache.lock();
        let accepted =
            cache.accepted.iter().filter_map(|(partition, record)| Some((partition, record.as_ref()?)));
        let found = cache
            .offsets
            .iter()
            .chain(accepted)
            .filter(|(_, record)| record.pending().iter().any(|one| one.key == key));
        found.map(|(partition, _)| partition.clone()).collect()
    }

    /// The transactional ids with offsets in this group that still await their transaction's end. Includes
    /// offsets that are queued and not written yet.
    pub(crate) fn pending_transactions(&self) -> BTreeSet<TransactionalId> {
        let cache = self.cache.lock();
        let records = cache.offsets.values().chain(cache.accepted.values().flatten());
        records.flat_map(OffsetRecord::pending).map(|one| one.transactional_id.clone()).collect()
    }

    /// The offset records that these partitions will have once all queued commits and deletions are written.
    pub(crate) fn latest_of<'a>(
        &self,
        partitions: impl Iterator<Item = &'a TopicNamePartition>,
    ) -> OffsetsByPartition {
        let cache = self.cache.lock();
        partitions
            .filter_map(|partition| Some((partition.clone(), cache.latest(partition)?.clone())))
            .collect()
    }

    /// Whether the partition's stored record has an offset of the transaction `key` that still awaits the
    /// transaction's end.
    pub(crate) fn is_pending(&self, partition: &TopicNamePartition, key: TransactionKey) -> bool {
        self.cache
            .lock()
            .offsets
            .get(partition)
            .is_some_and(|record| record.pending().iter().any(|one| one.key == key))
    }

    /// Whether committing `offsets` would move any partition back, below the last offset that was accepted
    /// for it.
    pub(crate) fn would_rewind(&self, offsets: &OffsetsByPartition) -> bool {
        let cache = self.cache.lock();
        offsets.iter().any(|(partition, record)| {
            cache.latest(partition).is_some_and(|latest| latest.last_accepted() > record.offset)
        })
    }

    /// Updates the cache after a partition's commit, or with `None` its deletion, has become durable. Returns
    /// whether a deletion has left the group without offsets in that topic.
    pub fn written(&self, partition: &TopicNamePartition, value: Option<OffsetRecord>) -> bool {
        let mut cache = self.cache.lock();
        // Remove the partition's queued value only if it is the value that was just written. A different
        // value is from a later commit, which is still to be written.
        if let Entry::Occupied(accepted) = cache.accepted.entry(partition.clone())
            && *accepted.get() == value
        {
            accepted.remove();
        }

        match value {
            Some(value) => {
                cache.store(partition, value);
                false
            }
            None => {
                cache.progress.remove(partition);
                if cache.offsets.remove(partition).is_some() {
                    cache.holding.subtract(1);
                }

                let first = (partition.0.clone(), PartitionId::new(i32::MIN));
                cache.offsets.range(first..).next().is_none_or(|((topic, _), _)| *topic != partition.0)
            }
        }
    }

    /// Records that the registry node for a topic's offsets was deleted.
    pub(crate) fn dropped(&self, topic: &TopicName) {
        self.cache.lock().topics.remove(topic);
    }

    pub fn invalidate(&self) {
        self.invalid.store(true, Ordering::Release);
    }

    pub(crate) fn is_invalid(&self) -> bool {
        self.invalid.load(Ordering::Acquire)
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.in_flight.load(Ordering::Acquire) == 0
    }
}
