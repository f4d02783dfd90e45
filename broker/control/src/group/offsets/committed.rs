//! This broker's cache of a group's committed offsets: the offsets in the registry, and the commits that are
//! queued or being written. Request handlers share the cache with the task that writes the commits, which
//! doesn't take the group's lock.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use loggos_config::offset_usage::{GroupFootprint, OffsetUsage};
use loggos_protocol::facts::{Commit, Pace};
use loggos_protocol::ids::{TopicName, TransactionalId};
use loggos_protocol::registry::group::{OffsetRecord, TransactionKey};
use loggos_registry::GroupFence;
use parking_lot::Mutex;

use super::slots::OffsetSlots;
pub use super::slots::OffsetsByPartition;
use crate::group::TopicNamePartition;
use crate::group::usage_by_user::{GroupCreator, GroupUsage};
use crate::metadata::ClusterView;

/// A commit that repeats the stored offset is written only if the stored record is older than this age.
const REFRESH_AFTER_MS: i64 = 60 * 60 * 1000;

/// The offsets of one commit, which name each partition once.
pub type OffsetList = Vec<(TopicNamePartition, OffsetRecord)>;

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

#[derive(Debug)]
struct Cache {
    slots: OffsetSlots,
    /// Counts the slots' usage towards this broker's limit of committed offsets.
    holding: GroupUsage,
}

/// Counts one offset of a group as queued or being written, until the guard is dropped.
#[derive(Debug)]
pub(crate) struct InFlightGuard(Arc<OffsetCache>);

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
        footprint: GroupFootprint,
        offsets: OffsetsByPartition,
        topics: BTreeSet<TopicName>,
        mut holding: GroupUsage,
    ) -> Self {
        let slots = OffsetSlots::new(footprint, offsets, topics);
        holding.set(slots.usage());
        Self {
            fence,
            changing: Arc::default(),
            cache: Mutex::new(Cache { slots, holding }),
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
        let cache = self.cache.lock();
        cache.slots.iter().filter_map(|(partition, slot)| Some((partition, slot.stored.clone()?))).collect()
    }

    /// The durable records of these partitions.
    pub(crate) fn offsets_of(&self, partitions: &[TopicNamePartition]) -> OffsetsByPartition {
        let cache = self.cache.lock();
        let found = |partition: &TopicNamePartition| {
            Some((partition.clone(), cache.slots.stored(partition)?.clone()))
        };
        partitions.iter().filter_map(found).collect()
    }

    /// Visits each offset record that is durable in the registry.
    pub(crate) fn for_each(&self, mut visit: impl FnMut(&TopicNamePartition, &OffsetRecord)) {
        for (partition, slot) in self.cache.lock().slots.iter() {
            if let Some(record) = &slot.stored {
                visit(&partition, record);
            }
        }
    }

    /// The committed offsets that pass `filter`, each with the time when the offset last changed.
    pub fn commits(
        &self,
        filter: impl Fn(&TopicNamePartition, &OffsetRecord) -> bool,
    ) -> Vec<(TopicNamePartition, Commit)> {
        let cache = self.cache.lock();
        let commits = cache.slots.iter().filter_map(|(partition, slot)| {
            let record = slot.stored.as_ref().filter(|one| one.is_committed() && filter(&partition, one))?;
            let first = Commit::new(record.offset, record.timestamp);
            Some((partition, slot.progress.map_or(first, |(commit, _)| commit)))
        });
        commits.collect()
    }

    /// How fast each partition's committed offset has advanced since the group was loaded.
    pub fn paces(&self) -> Vec<(TopicNamePartition, Pace)> {
        let cache = self.cache.lock();
        cache.slots.iter().filter_map(|(partition, slot)| Some((partition, slot.progress?.1))).collect()
    }

    /// The number of offset records that are durable in the registry.
    pub fn len(&self) -> usize {
        self.cache.lock().slots.stored_count()
    }

    /// What the offsets count towards the broker's limit, once all queued changes are written.
    pub(crate) fn usage(&self) -> OffsetUsage {
        self.cache.lock().slots.usage()
    }

    /// What the new partitions among `offsets` would add to [`Self::usage`].
    pub(crate) fn growth(&self, offsets: &OffsetList) -> OffsetUsage {
        self.cache.lock().slots.growth(offsets)
    }

    /// Removes from a commit's `offsets` those that equal the stored offsets, and so need no write. An offset
    /// stays if its stored record is older than `REFRESH_AFTER_MS`, so that the timestamp is renewed.
    pub(crate) fn drop_unchanged(&self, offsets: &mut OffsetList) {
        // Drop nothing while other commits are being written: the stored offsets may be about to change.
        if !self.is_idle() {
            return;
        }

        let cache = self.cache.lock();
        offsets.retain(|(partition, record)| {
            cache.slots.stored(partition).is_none_or(|stored| {
                !stored.says_the_same(record)
                    || record.timestamp.raw() - stored.timestamp.raw() > REFRESH_AFTER_MS
            })
        });
    }

    /// Whether the registry has a znode with the group's offset for this partition.
    pub fn contains(&self, partition: &TopicNamePartition) -> bool {
        self.cache.lock().slots.stored(partition).is_some()
    }

    /// Whether the registry has the group's znode for this topic, which is the parent of the znodes with the
    /// group's offsets in the topic.
    pub(crate) fn has_topic(&self, topic: &TopicName) -> bool {
        self.cache.lock().slots.has_topic_node(topic)
    }

    /// As [`OffsetSlots::accept`]. From now on the change counts towards the broker's limit.
    pub(super) fn accept(
        &self,
        partition: &TopicNamePartition,
        value: Option<&OffsetRecord>,
        waiting: Range<u64>,
    ) -> u64 {
        let Cache { slots, holding } = &mut *self.cache.lock();
        let position = slots.accept(partition, value, waiting);
        holding.set(slots.usage());
        position
    }

    /// The offset record that a partition will have once all queued commits and deletions are written.
    pub fn latest(&self, partition: &TopicNamePartition) -> Option<OffsetRecord> {
        self.cache.lock().slots.latest(partition).cloned()
    }

    /// The partitions for which the transaction `key` has sent an offset that still awaits the transaction's
    /// end. Includes offsets that are queued and not written yet.
    pub(crate) fn pending_of(&self, key: TransactionKey) -> BTreeSet<TopicNamePartition> {
        let cache = self.cache.lock();
        let found = cache.slots.iter().filter(|(_, slot)| slot.pending().any(|one| one.key == key));
        found.map(|(partition, _)| partition).collect()
    }

    /// The transactional ids with offsets in this group that still await their transaction's end. Includes
    /// offsets that are queued and not written yet.
    pub(crate) fn pending_transactions(&self) -> BTreeSet<TransactionalId> {
        let cache = self.cache.lock();
        let pending = cache.slots.iter().flat_map(|(_, slot)| slot.pending());
        pending.map(|one| one.transactional_id.clone()).collect()
    }

    /// The offset records that these partitions will have once all queued commits and deletions are written.
    pub(crate) fn latest_of<'a>(
        &self,
        partitions: impl Iterator<Item = &'a TopicNamePartition>,
    ) -> OffsetsByPartition {
        let cache = self.cache.lock();
        partitions
            .filter_map(|partition| Some((partition.clone(), cache.slots.latest(partition)?.clone())))
            .collect()
    }

    /// Whether the partition's stored record has an offset of the transaction `key` that still awaits the
    /// transaction's end.
    pub(crate) fn is_pending(&self, partition: &TopicNamePartition, key: TransactionKey) -> bool {
        let cache = self.cache.lock();
        cache.slots.stored(partition).is_some_and(|record| record.pending().iter().any(|one| one.key == key))
    }

    /// Whether committing `offsets` would move any partition back, below the last offset that was accepted
    /// for it.
    pub(crate) fn would_rewind(&self, offsets: &OffsetList) -> bool {
        let cache = self.cache.lock();
        offsets.iter().any(|(partition, record)| {
            cache.slots.latest(partition).is_some_and(|latest| latest.last_accepted() > record.offset)
        })
    }

    /// Updates the cache after the change at `position` in the queue has become durable: a partition's
    /// commit, or with `None` its deletion. Returns whether a deletion has left the group without offsets in
    /// that topic.
    pub(super) fn written(
        &self,
        partition: &TopicNamePartition,
        position: u64,
        value: Option<OffsetRecord>,
    ) -> bool {
        let slots = &mut self.cache.lock().slots;
        let is_deletion = value.is_none();
        slots.written(partition, position, value);
        is_deletion && !slots.has_stored_in(&partition.0)
    }

    /// Records that the registry node for a topic's offsets was deleted.
    pub(crate) fn dropped(&self, topic: &TopicName) {
        self.cache.lock().slots.topic_node_deleted(topic);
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
