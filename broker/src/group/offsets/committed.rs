//! This broker's cache of a group's committed offsets: those in the registry, and the commits in flight.
//! Shared by the group's requests and by the committer, which doesn't wait for the group's own lock.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use loggos_protocol::facts::Commit;
use loggos_protocol::ids::TopicName;
use loggos_protocol::registry::group::{OffsetRecord, TransactionKey};
use loggos_registry::{GroupFence, Place};
use parking_lot::Mutex;

/// Committed offsets by partition.
pub type Offsets = BTreeMap<Place, OffsetRecord>;

/// A group's offsets.
#[derive(Debug)]
pub(crate) struct Committed {
    /// The version that commits must find.
    pub fence: GroupFence,
    /// Locked while this broker changes the group's node, because `fence` is then behind the registry for a moment.
    pub changing: Arc<tokio::sync::Mutex<()>>,
    kept: Mutex<Kept>,
    /// Counts the offsets of all groups of this broker.
    held: Arc<AtomicUsize>,
    /// Offsets that are on their way.
    under_way: AtomicUsize,
    /// Whether what stands in the registry may differ from this: it is to be read again.
    unsure: AtomicBool,
}

#[derive(Debug, Default)]
struct Kept {
    offsets: Offsets,
    /// Since when offsets have stood. A record's own time is renewed when the same offset is written again.
    progress: BTreeMap<Place, Commit>,
    topics: BTreeSet<TopicName>,
    /// The latest accepted changes that aren't written yet; `None` for a deletion.
    coming: BTreeMap<Place, Option<OffsetRecord>>,
}

impl Kept {
    fn latest(&self, place: &Place) -> Option<&OffsetRecord> {
        self.coming.get(place).map_or_else(|| self.offsets.get(place), Option::as_ref)
    }
}

/// A guard that counts one offset as in flight until it is dropped.
#[derive(Debug)]
pub(crate) struct Expecting(Arc<Committed>);

impl Kept {
    fn commit(&self, place: &Place, record: &OffsetRecord) -> Commit {
        self.progress.get(place).copied().unwrap_or(Commit::new(record.offset, record.timestamp))
    }

    /// Returns whether it is the partition's first record.
    fn store(&mut self, place: &Place, new: OffsetRecord) -> bool {
        let (offset, timestamp) = (new.offset, new.timestamp);
        let Some(old) = self.offsets.insert(place.clone(), new) else { return true };
        let progress = self.progress.entry(place.clone()).or_insert(Commit::new(old.offset, old.timestamp));
        progress.update(offset, timestamp);
        false
    }
}

impl Expecting {
    pub(crate) fn new(committed: &Arc<Committed>) -> Self {
        committed.under_way.fetch_add(1, Ordering::AcqRel);
        Self(Arc::clone(committed))
    }
}

impl Clone for Expecting {
    fn clone(&self) -> Self {
        Self::new(&self.0)
    }
}

impl Drop for Expecting {
    fn drop(&mut self) {
        self.0.under_way.fetch_sub(1, Ordering::AcqRel);
    }
}

impl std::ops::Deref for Expecting {
    type Target = Committed;

    fn deref(&self) -> &Committed {
        &self.0
    }
}

impl Committed {
    pub(crate) fn new(
        fence: GroupFence,
        offsets: Offsets,
        topics: BTreeSet<TopicName>,
        held: Arc<AtomicUsize>,
    ) -> Self {
        held.fetch_add(offsets.len(), Ordering::Relaxed);
        Self {
            fence,
            changing: Arc::default(),
            held,
            kept: Mutex::new(Kept { offsets, topics, ..Kept::default() }),
            under_way: AtomicUsize::new(0),
            unsure: AtomicBool::new(false),
        }
    }

    /// All that stands in the registry.
    pub(crate) fn offsets(&self) -> Offsets {
        self.kept.lock().offsets.clone()
    }

    /// The committed offsets that are `wanted`, with their progress.
    pub(crate) fn commits(&self, wanted: impl Fn(&Place, &OffsetRecord) -> bool) -> Vec<(Place, Commit)> {
        let kept = self.kept.lock();
        let offsets =
            kept.offsets.iter().filter(|(place, record)| record.is_committed() && wanted(place, record));
        offsets.map(|(place, record)| (place.clone(), kept.commit(place, record))).collect()
    }

    /// How many offsets stand there.
    pub(crate) fn len(&self) -> usize {
        self.kept.lock().offsets.len()
    }

    /// One of them.
    pub(crate) fn get(&self, place: &Place) -> Option<OffsetRecord> {
        self.kept.lock().offsets.get(place).cloned()
    }

    /// Whether a partition has a node.
    pub(crate) fn contains(&self, place: &Place) -> bool {
        self.kept.lock().offsets.contains_key(place)
    }

    /// Whether a topic has a node for its offsets.
    pub(crate) fn has_topic(&self, topic: &TopicName) -> bool {
        self.kept.lock().topics.contains(topic)
    }

    /// Records that a commit or a deletion was accepted.
    pub(crate) fn expect(&self, place: &Place, value: Option<&OffsetRecord>) {
        self.kept.lock().coming.insert(place.clone(), value.cloned());
    }

    /// A partition's record once all accepted changes are written.
    pub(crate) fn latest(&self, place: &Place) -> Option<OffsetRecord> {
        self.kept.lock().latest(place).cloned()
    }

    /// The partitions in which a transaction has a pending offset, written or accepted.
    pub(crate) fn pending_of(&self, key: TransactionKey) -> BTreeSet<Place> {
        let kept = self.kept.lock();
        let coming = kept.coming.iter().filter_map(|(place, record)| Some((place, record.as_ref()?)));
        let found = kept
            .offsets
            .iter()
            .chain(coming)
            .filter(|(_, record)| record.pending().iter().any(|one| one.key == key));
        found.map(|(place, _)| place.clone()).collect()
    }

    /// Whether the registry has a pending offset of this transaction for a partition.
    pub(crate) fn is_pending(&self, place: &Place, key: TransactionKey) -> bool {
        self.kept
            .lock()
            .offsets
            .get(place)
            .is_some_and(|record| record.pending().iter().any(|one| one.key == key))
    }

    /// Whether any of these is lower than the offset accepted last.
    pub(crate) fn would_go_back(&self, offsets: &Offsets) -> bool {
        let kept = self.kept.lock();
        offsets.iter().any(|(place, record)| {
            kept.latest(place).is_some_and(|latest| latest.last_accepted() > record.offset)
        })
    }

    /// A commit was written, or a deletion: whether it was the topic's last offset.
    pub(crate) fn written(&self, place: &Place, value: Option<OffsetRecord>) -> bool {
        let mut kept = self.kept.lock();
        if let Entry::Occupied(coming) = kept.coming.entry(place.clone())
            && *coming.get() == value
        {
            coming.remove();
        }
        match value {
            Some(value) => {
                kept.topics.insert(place.0.clone());
                if kept.store(place, value) {
                    self.held.fetch_add(1, Ordering::Relaxed);
                }
                false
            }
            None => {
                kept.progress.remove(place);
                if kept.offsets.remove(place).is_some() {
                    self.held.fetch_sub(1, Ordering::Relaxed);
                }
                !kept.offsets.keys().any(|(topic, _)| *topic == place.0)
            }
        }
    }

    /// A topic's node has gone.
    pub(crate) fn dropped(&self, topic: &TopicName) {
        self.kept.lock().topics.remove(topic);
    }

    pub(crate) fn doubt(&self) {
        self.unsure.store(true, Ordering::Release);
    }

    pub(crate) fn is_unsure(&self) -> bool {
        self.unsure.load(Ordering::Acquire)
    }

    /// Whether nothing is on its way.
    pub(crate) fn is_quiet(&self) -> bool {
        self.under_way.load(Ordering::Acquire) == 0
    }
}

impl Drop for Committed {
    fn drop(&mut self) {
        self.held.fetch_sub(self.kept.lock().offsets.len(), Ordering::Relaxed);
    }
}
