//! Reads manifests and parts from a store, with a bounded cache of pages.
//!
//! A *part* is an object with a range of a partition's batches. A *manifest* is a tree of *pages* that lists
//! the parts in offset order: an entry of level 0 is a part, and a higher one is a page. A partition's *head*
//! points to the *root* page, and holds the log start offset. Entries that end by that offset are skipped,
//! because their objects may be deleted. A head's `gaps` are the losses that a restore or a fork accepted.
//!
//! Objects are immutable, and a [`Location`] includes the checksum of its bytes, so a cached page is never
//! stale. What `salvage` finds in place of a lost page is cached apart, so it never passes for that page.

mod salvage;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use loggos_protocol::ids::Offset;
use parking_lot::Mutex;

use crate::part::Body;
use crate::store::{Retrying, Store};
use crate::{Entry, Head, Location, Page, TierError};

/// The encoded bytes of the cached pages, which take less in memory.
const CACHE_BYTES: u64 = 8 << 20;

/// What a store holds of all partitions.
#[derive(Debug)]
pub struct History {
    store: Arc<dyn Store>,
    cache: Arc<Mutex<PageCache>>,
    /// For each lost page, the earlier root from which readers rebuild it. That root may be a guess.
    salvaged: Mutex<PageCache>,
    /// For each lost page, the root just before it, if no failed upload can have written that root. Garbage
    /// collection uses only these, because a wrong guess would delete committed parts.
    unrivalled: Mutex<PageCache>,
    /// The locations that `check` has found intact, so that a search for losses downloads each only once.
    checked: Mutex<BTreeSet<Location>>,
    /// Whether the store is known to be the one to which the heads refer.
    is_right_store: Arc<AtomicBool>,
}

/// Two generations approximate LRU: a hit moves a page to the young one, and a full young one gets old.
#[derive(Debug, Default)]
struct PageCache {
    young: BTreeMap<Location, Arc<Page>>,
    young_bytes: u64,
    old: BTreeMap<Location, Arc<Page>>,
}

impl PageCache {
    fn get(&mut self, location: &Location) -> Option<Arc<Page>> {
        if let Some(page) = self.old.remove(location) {
            self.insert(*location, page);
        }
        self.young.get(location).cloned()
    }

    fn insert(&mut self, location: Location, page: Arc<Page>) {
        if self.young_bytes + location.len > CACHE_BYTES / 2 {
            self.old = std::mem::take(&mut self.young);
            self.young_bytes = 0;
        }
        self.young_bytes += location.len;
        self.young.insert(location, page);
    }
}

impl History {
    pub fn new(store: Arc<dyn Store>) -> Self {
        Self {
            store,
            cache: Arc::default(),
            salvaged: Mutex::default(),
            unrivalled: Mutex::default(),
            checked: Mutex::default(),
            is_right_store: Arc::new(AtomicBool::new(true)),
        }
    }

    /// A history that shares this one's store and cache, and retries failed requests.
    #[must_use]
    pub fn retrying(&self) -> Self {
        Self {
            cache: Arc::clone(&self.cache),
            is_right_store: Arc::clone(&self.is_right_store),
            ..Self::new(Arc::new(Retrying::new(Arc::clone(&self.store))))
        }
    }

    /// Sets whether the store is known to be the right one. Under a mistyped URL every object is missing,
    /// and none of them is lost.
    pub fn set_right_store(&self, is_right: bool) {
        self.is_right_store.store(is_right, Ordering::Relaxed);
    }

    pub fn store(&self) -> &Arc<dyn Store> {
        &self.store
    }

    /// A page, if it needs no request.
    pub fn cached(&self, location: &Location) -> Option<Arc<Page>> {
        self.cache.lock().get(location)
    }

    /// Caches a page that the caller has uploaded.
    pub fn remember(&self, location: Location, page: Page) {
        self.cache.lock().insert(location, Arc::new(page));
    }

    pub fn page(&self, location: &Location) -> Result<Arc<Page>, TierError> {
        if let Some(page) = self.cached(location) {
            return Ok(page);
        }

        let page = Page::decode(&self.bytes(location)?);
        let page = Arc::new(page.ok_or_else(|| TierError::Corrupt(location.part.to_string()))?);
        self.cache.lock().insert(*location, Arc::clone(&page));
        Ok(page)
    }

    /// The checked bytes at a location.
    pub fn bytes(&self, location: &Location) -> Result<Bytes, TierError> {
        let name = location.part.to_string();
        let bytes = self.store.get(&name, Some(location.range()))?;
        if crc32fast::hash(&bytes) == location.crc { Ok(bytes) } else { Err(TierError::Corrupt(name)) }
    }

    /// Checks the bytes at a location without holding them, unless it has found them intact before.
    pub(crate) fn check(&self, location: &Location) -> Result<(), TierError> {
        if self.checked.lock().contains(location) {
            return Ok(());
        }

        let name = location.part.to_string();
        let mut crc = crc32fast::Hasher::new();
        self.store.read(&name, Some(location.range()), &mut |chunk| {
            crc.update(chunk);
            ControlFlow::Continue(())
        })?;
        if crc.finalize() != location.crc {
            return Err(TierError::Corrupt(name));
        }

        self.checked.lock().insert(*location);
        Ok(())
    }

    /// A head's root, or what is left of it. It is empty for an empty head.
    pub fn root(&self, head: &Head) -> Result<Arc<Page>, TierError> {
        head.entry().map_or_else(|| Ok(Arc::default()), |root| self.page_of(head, &root))
    }

    /// A part's content, in memory.
    pub fn body(&self, part: &Entry) -> Result<Body, TierError> {
        let name = part.location.part.to_string();
        let bytes = self.store.get(&name, Some(part.location.range()))?;
        Body::decode(part, bytes).ok_or(TierError::Corrupt(name))
    }

    /// Visits a head's entries that end after its start, in the order of their offsets, until `visit` breaks.
    /// A page is read and visited within if `visit` returns `Continue(true)` for it.
    pub fn walk<T>(
        &self,
        head: &Head,
        visit: impl FnMut(&Entry) -> ControlFlow<T, bool>,
    ) -> Result<Option<T>, TierError> {
        Self::walk_pages(head, |entry| self.page_of(head, entry), visit)
    }

    /// As [`History::walk`], with the pages that `page` gives.
    pub fn walk_pages<T, E>(
        head: &Head,
        page: impl Fn(&Entry) -> Result<Arc<Page>, E>,
        mut visit: impl FnMut(&Entry) -> ControlFlow<T, bool>,
    ) -> Result<Option<T>, E> {
        // A former root, or one that stands in for a page, may list more than its entry covers.
        // Child pages are clipped to the parent's range, which passes that limit down the tree. A part is
        // read whole, so it keeps its range. The order is reversed because `pending` is a stack.
        let children = |parent: &Entry| {
            let page = page(parent)?;
            let within =
                page.entries.iter().filter(|child| child.start < parent.end && child.end > parent.start);
            let clipped = within.rev().map(|child| match child.level {
                0 => *child,
                _ => Entry { start: child.start.max(parent.start), end: child.end.min(parent.end), ..*child },
            });
            Ok(Vec::from_iter(clipped))
        };

        let Some(root) = head.entry() else { return Ok(None) };
        let mut pending = children(&root)?;
        while let Some(entry) = pending.pop() {
            if entry.end <= head.start {
                continue;
            }
            match visit(&entry) {
                ControlFlow::Break(found) => return Ok(Some(found)),
                ControlFlow::Continue(true) if entry.level > 0 => {
                    pending.extend(children(&entry)?);
                }
                ControlFlow::Continue(_) => {}
            }
        }
        Ok(None)
    }

    /// The parts that end after `offset`, with an entry for each range that only a lost page lists.
    pub(crate) fn leaves(&self, head: &Head, offset: Offset) -> Result<Vec<Entry>, TierError> {
        let mut leaves = Vec::new();
        // Salvage disguises an accepted gap as a part, for readers to skip. With `gaps` cleared, every range
        // that only a lost page lists has the level `Entry::LOST`, so the caller can tell it from a part.
        self.walk::<()>(&Head { gaps: None, ..head.starting_at(offset) }, |entry| {
            if !entry.is_page() {
                leaves.push(*entry);
            }
            ControlFlow::Continue(entry.is_page())
        })?;
        Ok(leaves)
    }

    /// The part with `offset` and the next ones, `count` at most.
    pub fn parts_from(&self, head: &Head, offset: Offset, count: usize) -> Result<Vec<Entry>, TierError> {
        let mut parts = Vec::new();
        self.walk(head, |entry| {
            if entry.level == 0 && entry.end > offset {
                parts.push(*entry);
            }
            if parts.len() >= count {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(entry.end > offset)
            }
        })?;
        Ok(parts)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::sync::atomic::Ordering;

    use loggos_log::AbortedTransaction;
    use loggos_protocol::batch::{BatchBuilder, BatchOptions, RecordView};
    use loggos_protocol::ids::{LeaderEpoch, PartitionId, ProducerId, Timestamp, TopicId};
    use loggos_protocol::registry::record::Record;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::PartName;
    use crate::part::Builder;
    use crate::store_sim::MemoryStore;

    /// A batch of one record, whose timestamp is ten times its offset.
    pub(crate) fn batch(offset: Offset) -> Vec<u8> {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        let timestamp = Timestamp::new(offset.raw() * 10);
        builder.push(&RecordView { timestamp, key: None, value: Some(b"value"), headers: &[] });
        let mut batch = builder.build();
        batch.header.base_offset = offset;
        batch.header.leader_epoch = LeaderEpoch::new(offset.raw() as i32 / 7);
        batch.to_bytes().to_vec()
    }

    pub(crate) fn builder() -> Builder {
        let topic_id = TopicId::from_bytes([7; 16]);
        let partition = PartitionId::new(3);
        Builder {
            topic_id,
            partition,
            writer: (1, LeaderEpoch::new(2)),
            head: Head::default(),
            root: Page::default(),
        }
    }

    /// Uploads a part of `records` batches, and returns its body.
    pub(crate) fn upload(builder: &mut Builder, store: &MemoryStore, records: i64) -> Body {
        let first = builder.head.end;
        let batches: Vec<u8> = (0..records).flat_map(|at| batch(first.plus(at))).collect();
        let aborted = vec![AbortedTransaction {
            producer_id: ProducerId::new(9),
            first_offset: first,
            last_offset: first.plus(records),
        }];
        let built =
            builder.push(batches.clone(), aborted.clone(), None, u64::MAX, Timestamp::NONE).expect("next");
        assert_eq!(PartName::parse(&built.name.to_string()), Some(built.name));
        assert_eq!(Head::from_bytes(&built.head.to_bytes()).ok(), Some(built.head));
        store.put(&built.name.to_string(), built.content).expect("stored");
        Body { batches: batches.into(), aborted }
    }

    #[test]
    fn a_manifest_finds_every_live_part_without_the_expired_ones() {
        for seed in 0..30 {
            let mut random = StdRng::seed_from_u64(seed);
            let store = Arc::new(MemoryStore::default());
            let mut builder = builder();
            let mut live = Vec::new();
            for _ in 0..60 {
                let body = upload(&mut builder, &store, random.random_range(1..4));
                live.push((builder.head, body));
                if random.random_ratio(1, 12) {
                    builder.head =
                        builder.head.starting_at(builder.head.start.plus(random.random_range(0..25)));
                    for (gone, _) in live.extract_if(.., |(head, _)| head.end <= builder.head.start) {
                        store.delete(&[gone.root.expect("a root").part.to_string()]).expect("deleted");
                    }
                    builder.root =
                        Page::clone(&History::new(store.clone()).root(&builder.head).expect("a root"));
                }
                let history = History::new(store.clone());
                let parts = history.parts_from(&builder.head, Offset::ZERO, usize::MAX).expect("parts");
                let bodies: Vec<_> = parts.iter().map(|part| history.body(part).expect("a body")).collect();
                assert!(bodies.iter().eq(live.iter().map(|(_, body)| body)), "seed {seed}");
            }
        }
    }

    #[test]
    fn a_seek_reads_one_page_per_level() {
        let store = Arc::new(MemoryStore::default());
        let mut builder = builder();
        (0..80).for_each(|_| drop(upload(&mut builder, &store, 1)));
        let found = History::new(store.clone()).parts_from(&builder.head, Offset::new(13), 1).expect("parts");
        assert_eq!((found[0].start, store.reads.load(Ordering::Relaxed)), (Offset::new(13), 4));
        assert_eq!(builder.root.epochs[2], (LeaderEpoch::new(2), Offset::new(14)));
    }

    #[test]
    fn every_flipped_bit_and_every_truncation_is_noticed() {
        let store = Arc::new(MemoryStore::default());
        let mut builder = builder();
        upload(&mut builder, &store, 2);
        let (name, intact) = store.objects.lock().pop_first().expect("a part");
        for at in 0..intact.len() {
            let mut flipped = intact.to_vec();
            flipped[at] ^= 1 << (at % 8);
            for content in [flipped.into(), intact.slice(..at)] {
                store.put(&name, content).expect("stored");
                let history = History::new(store.clone());
                let read = history
                    .parts_from(&builder.head, Offset::ZERO, 1)
                    .and_then(|parts| history.body(&parts[0]));
                assert!(read.is_err_and(|error| error.is_data_loss()), "byte {at}");
            }
        }
    }

    #[test]
    fn batches_that_do_not_continue_the_head_make_no_part() {
        let first = batch(Offset::ZERO);
        let gap = [first.clone(), batch(Offset::new(2))].concat();
        for batches in [Vec::new(), batch(Offset::new(1)), gap, first[..first.len() - 1].to_vec()] {
            assert!(builder().push(batches, Vec::new(), None, 0, Timestamp::NONE).is_none());
        }
    }
}
