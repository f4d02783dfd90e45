//! Reads from remote storage (*cold reads*): a leader serves the offsets between the log start and its local
//! log start from a cache of downloaded parts. A *part* is an object in the store with a range of the log,
//! and the *manifest* is the index of a partition's parts.
//!
//! | file | job |
//! |---|---|
//! | `mod` | [`ColdReads`]: reads for consumers, and read-ahead |
//! | `lookups` | lookups by leader epoch and by time |
//! | `cache` | what is downloaded and evicted, and when (pure) |
//! | `query` | lookups in a manifest (pure) |
//! | `download` | the [`CacheJob`]s, which wait for the store |
//!
//! No read blocks on the object store. A read that needs a download is *pending*, and its caller repeats the
//! read. A background task calls [`ColdReads::plan`] and runs the jobs.

mod cache;
mod download;
mod lookups;
mod query;
#[cfg(test)]
mod tests;

use std::sync::{Arc, Weak};
use std::time::Duration;

use loggos_protocol::ids::{LeaderEpoch, Offset, PartitionId, Timestamp, TopicId};
use loggos_protocol::kafka::ErrorCode;
use loggos_registry::clock;
use loggos_registry::lease::Moment;
use loggos_tier::{Entry, Head, History, Location, Page};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::log::{CachedPart, LogDir, LogError, PartFiles};
use crate::partition::{LogReadResult, Partition, ReadRequest, code_of};
use crate::planted::Bug;
use cache::{CacheDemand, DownloadCache};
use download::CacheJobKind;
use query::{AHEAD_PARTS_MAX, ManifestQuery};

pub use cache::{CacheLimits, REQUESTS_MAX, RemoteReadError};
pub use download::CacheJob;

loggos_metrics::declare! {
    TIER_CACHE_HITS_TOTAL: Counter(Count) = "loggos_tier_cache_hits_total",
        "Reads before the local start that found their part in the cache";
    TIER_CACHE_MISSES_TOTAL: Counter(Count) = "loggos_tier_cache_misses_total",
        "Reads before the local start that had to wait for the object store";
    TIER_CACHE_BYTES: Gauge(Bytes) = "loggos_tier_cache_bytes",
        "Bytes of the parts that are cached or being downloaded";
}

/// The most remote objects that one read skips because they hold only empty batches.
const SKIPPED_PARTS_MAX: usize = 4;
const WARNING_INTERVAL_MS: i64 = 30_000;

/// An object in remote storage with the batches of the offsets `start..end`. Sorts by offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Part {
    start: Offset,
    end: Offset,
    bytes: u64,
    location: Location,
}

impl From<&Entry> for Part {
    fn from(entry: &Entry) -> Self {
        Self { start: entry.start, end: entry.end, bytes: entry.bytes, location: entry.location }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Item {
    Part(Part),
    Query(ManifestQuery),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    partition: (TopicId, PartitionId),
    /// When the partition's manifest (the index of its remote objects) was created. Uploading the log anew
    /// creates a new manifest, so the objects that were cached before no longer match any key.
    manifest: Timestamp,
    /// The first offset of the cached object, or -1 for a lookup. Keys sort by this offset, so the object for
    /// an offset can be found in the cache without reading the remote index.
    position: Offset,
    item: Item,
}

#[derive(Clone)]
enum Value {
    Part(Arc<CachedPart>),
    Found(Arc<Page>),
}

impl Value {
    const fn part(&self) -> Option<&Arc<CachedPart>> {
        match self {
            Self::Part(part) => Some(part),
            Self::Found(_) => None,
        }
    }
}

/// The offsets `head.start..upto` of a partition, which only remote storage has.
struct EvictedRange<'a> {
    partition: &'a Arc<Partition>,
    head: Head,
    upto: Offset,
}

impl<'a> EvictedRange<'a> {
    fn of(partition: &'a Arc<Partition>) -> Option<Self> {
        partition.remote.evicted().map(|(head, upto)| Self { partition, head, upto })
    }

    fn key(&self, item: Item) -> Key {
        let position = match item {
            Item::Part(part) => part.start,
            Item::Query(_) => Offset::new(-1),
        };
        Key {
            partition: (self.partition.topic_id(), self.partition.id()),
            manifest: self.head.written,
            position,
            item,
        }
    }

    /// The partition's remote objects (parts) that are cached or requested, and begin at or before `offset`,
    /// in descending order.
    fn known_parts<'c>(&self, cache: &'c PartCache, offset: Offset) -> impl Iterator<Item = Part> + use<'c> {
        // Both bounds of the key range use `Item::Query`, which sorts after every `Item::Part` of the same
        // position. So the range includes a part that begins exactly at `offset`.
        let first = self.key(Item::Query(ManifestQuery::Parts(offset)));
        cache.keys(first..Key { position: offset.max(Offset::ZERO), ..first }).rev().map_while(
            |key| match key.item {
                Item::Part(part) => Some(part),
                Item::Query(_) => None,
            },
        )
    }

    fn known_part(&self, cache: &PartCache, offset: Offset) -> Option<Part> {
        self.known_parts(cache, offset).next().filter(|part| part.end > offset)
    }
}

type PartCache = DownloadCache<Key, Weak<Partition>, Value>;

/// Serves a broker's reads from remote storage, through one cache for all partitions.
pub struct ColdReads {
    history: Arc<History>,
    files: PartFiles,
    cache: Mutex<PartCache>,
    changed: Notify,
    warned: Mutex<Option<Moment>>,
}

impl ColdReads {
    /// Creates the cache in `dir`, deleting the files of any earlier cache. Waits for the disk.
    pub fn new(history: Arc<History>, dir: &LogDir) -> Arc<Self> {
        let files = PartFiles::new(dir);
        let cache = Mutex::new(DownloadCache::new(clock::moment()));
        Arc::new(Self { history, files, cache, changed: Notify::new(), warned: Mutex::default() })
    }

    /// As [`Partition::read`], from the local log or remote storage. A read that [is
    /// pending](LogReadResult::is_pending) must be repeated within seconds to keep its place in the download
    /// queue.
    ///
    /// # Errors
    /// Also `KAFKA_STORAGE_ERROR`, if the remote object is missing or corrupt, or after 30 s of an outage.
    pub fn read(
        &self,
        partition: &Arc<Partition>,
        request: ReadRequest,
        current_epoch: LeaderEpoch,
    ) -> Result<LogReadResult, ErrorCode> {
        let mut read = partition.read(request, current_epoch)?;
        if read.is_pending {
            match self.complete(partition, request, current_epoch, &mut read) {
                Ok(()) => TIER_CACHE_HITS_TOTAL.increment(1),
                Err(RemoteReadError::Pending) => TIER_CACHE_MISSES_TOTAL.increment(1),
                Err(RemoteReadError::Failed(code)) => {
                    // Warn here, because a hanging download logs nothing itself.
                    if code == ErrorCode::KAFKA_STORAGE_ERROR && self.may_warn() {
                        let topic = partition.topic();
                        let id = partition.id();
                        tracing::warn!(%topic, partition = %id, "the object store doesn't deliver a part; its consumers get {code} and retry");
                    }
                    return Err(code);
                }
            }
        }
        Ok(read)
    }

    /// Completes `read`, which the local log could not serve, from remote storage. Fills in the diverging
    /// epoch if the consumer's position diverges, and otherwise the first records from the fetch offset on.
    fn complete(
        &self,
        partition: &Arc<Partition>,
        request: ReadRequest,
        current_epoch: LeaderEpoch,
        read: &mut LogReadResult,
    ) -> Result<(), RemoteReadError> {
        if request.last_epoch != LeaderEpoch::NONE && request.offset > read.log_start {
            let (epoch, end) = self.epoch_end(partition, request.last_epoch)?;
            // Report a divergence. Unlike in `divergence::validate`, there is none if the log lacks the
            // requested epoch, but the preceding epoch ends exactly at the fetch offset. Only consumers get
            // here, and they would continue at that offset anyway.
            if end < request.offset || (epoch < request.last_epoch && end > request.offset) {
                read.diverging = Some((epoch, end));
                read.is_pending = false;
                return Ok(());
            }
        }

        // A log start offset may have moved since the local read, so that the offset is no longer in the
        // remote-only range. Return `Pending` then: the caller's next read finds the records or the error.
        let evicted = EvictedRange::of(partition).filter(|evicted| request.offset >= evicted.head.start);
        let evicted = evicted.ok_or(RemoteReadError::Pending)?;
        let mut from = request.offset;
        // Skip remote objects that hold only empty batches, as `Log::read_records` does locally: some clients
        // stall on a response without a record.
        for _ in 0..SKIPPED_PARTS_MAX {
            if from >= evicted.upto {
                let local = ReadRequest { offset: from, last_epoch: LeaderEpoch::NONE, ..request };
                let local = partition.read(local, current_epoch)?;
                if local.slice.is_none() && request.offset < evicted.upto {
                    break;
                }
                *read = local;
                return Ok(());
            }

            let part = self.part_with(&evicted, from)?;
            let next = self.with_part(&evicted, part, |cached| cached.next_with_records(from))?;
            if let Some(next) = next.filter(|next| *next < evicted.upto) {
                return self.slice(&evicted, part, ReadRequest { offset: next, ..request }, read);
            }
            self.release(&evicted, part);
            from = part.end.min(evicted.upto);
        }

        // No record was found within `SKIPPED_PARTS_MAX` objects. Return the empty batches at the requested
        // offset, which still let the consumer advance.
        self.slice(&evicted, self.part_with(&evicted, request.offset)?, request, read)
    }

    fn slice(
        &self,
        evicted: &EvictedRange<'_>,
        part: Part,
        request: ReadRequest,
        read: &mut LogReadResult,
    ) -> Result<(), RemoteReadError> {
        let from = request.offset;
        let limit = (request.max_bytes, request.at_least_one);
        let found = self.with_part(evicted, part, |cached| {
            let Some((slice, is_last)) = cached.read(from..evicted.upto, limit)? else { return Ok(None) };
            let lists_aborted = request.read_committed && !Bug::ServesColdAborted.is_planted();
            let aborted = if lists_aborted { cached.aborted_in(&slice, from) } else { Vec::new() };
            Ok(Some((slice, aborted, is_last)))
        })?;

        // `found` is `None` if the first batch doesn't fit into this response. The read then stays pending,
        // and the fetch repeats it.
        if let Some((slice, aborted, is_last)) = found {
            let is_half_read = slice.position() + slice.len() as u64 >= part.bytes / 2;
            read.slice = Some(slice);
            read.aborted = aborted;
            read.is_pending = false;
            self.read_ahead(evicted, part, is_half_read);
            if is_last {
                self.release(evicted, part);
            }
        }
        Ok(())
    }

    /// Requests the download of the remote objects after `part`. The more of the objects just before `part`
    /// are still cached, the more are requested. So a sequential reader gets read-ahead, a seek downloads
    /// only what it needs, and read-ahead shrinks when the cache is short of space.
    fn read_ahead(&self, evicted: &EvictedRange<'_>, part: Part, is_half_read: bool) {
        let behind = self.with_cache(|cache| {
            let mut start = part.end;
            let mut adjoining: usize = 0;
            for known in evicted.known_parts(cache, part.start).take(3) {
                if known.end != start {
                    break;
                }
                start = known.start;
                adjoining += 1;
            }
            // The count is of the objects before `part`, so subtract `part` itself.
            adjoining.saturating_sub(1)
        });
        let count = match behind {
            0 if is_half_read => 2,
            0 => 0,
            1 => AHEAD_PARTS_MAX / 2,
            _ => AHEAD_PARTS_MAX,
        };

        let mut next = part.end;
        let mut listed = Arc::<Page>::default();
        for distance in 1..=count {
            let in_list =
                |listed: &Page| listed.entries.iter().find(|entry| entry.start == next).map(Part::from);
            let mut part =
                self.with_cache(|cache| evicted.known_part(cache, next)).or_else(|| in_list(&listed));
            if part.is_none() && next < evicted.upto {
                listed = self.query(evicted, ManifestQuery::Parts(next), distance).unwrap_or_default();
                part = in_list(&listed);
            }

            let Some(part) = part else { return };
            if next >= evicted.upto {
                return;
            }
            let _ = self.want(evicted, Item::Part(part), distance);
            next = part.end;
        }
    }

    fn part_with(&self, evicted: &EvictedRange<'_>, offset: Offset) -> Result<Part, RemoteReadError> {
        if let Some(part) = self.with_cache(|cache| evicted.known_part(cache, offset)) {
            return Ok(part);
        }

        let found = self.query(evicted, ManifestQuery::Parts(offset), 0)?;
        // The lookup finds no object with `offset` if retention has deleted that offset meanwhile. `Pending`
        // makes the caller repeat the read.
        found
            .entries
            .first()
            .filter(|entry| entry.start <= offset)
            .map(Part::from)
            .ok_or(RemoteReadError::Pending)
    }

    /// The cached copy of the remote log object that contains `offset`, if there is one.
    fn cached(&self, evicted: &EvictedRange<'_>, offset: Offset) -> Option<Arc<CachedPart>> {
        let cache = self.cache.lock();
        cache.peek(&evicted.key(Item::Part(evicted.known_part(&cache, offset)?)))?.part().cloned()
    }

    fn query(
        &self,
        evicted: &EvictedRange<'_>,
        query: ManifestQuery,
        distance: usize,
    ) -> Result<Arc<Page>, RemoteReadError> {
        if let Ok(found) = query.run(&evicted.head, |entry| self.history.cached(&entry.location).ok_or(())) {
            return Ok(Arc::new(found));
        }
        match self.want(evicted, Item::Query(query), distance)? {
            Value::Found(found) => Ok(found),
            Value::Part(_) => unreachable!("a query gives no part"),
        }
    }

    /// Runs `read` on the cached copy of the remote object `part`, or else requests its download and returns
    /// `Pending`. A cached file that turns out corrupt is downloaded again.
    fn with_part<T>(
        &self,
        evicted: &EvictedRange<'_>,
        part: Part,
        read: impl FnOnce(&Arc<CachedPart>) -> Result<T, LogError>,
    ) -> Result<T, RemoteReadError> {
        let value = self.want(evicted, Item::Part(part), 0)?;
        let cached = value.part().expect("a part's value is a part");
        if !cached.is_bad() {
            match read(cached) {
                Ok(found) => return Ok(found),
                Err(error) if !cached.is_bad() => return Err(code_of(&error).into()),
                // This read has found the cached file corrupt. Continue below, to download the file again.
                Err(_) => {}
            }
        }

        // Discard only a corrupt copy: another reader may have downloaded a good copy meanwhile.
        let is_bad = |value: &Value| value.part().is_some_and(|cached| cached.is_bad());
        self.with_cache(|cache| cache.discard(&evicted.key(Item::Part(part)), is_bad, clock::moment()));
        Err(RemoteReadError::Pending)
    }

    /// Runs `read` on the cached copy of the remote object `part`, and then marks the copy as evictable. For
    /// lookups, which need the object only once.
    fn search<T>(
        &self,
        evicted: &EvictedRange<'_>,
        part: Part,
        read: impl FnOnce(&Arc<CachedPart>) -> Result<T, LogError>,
    ) -> Result<T, RemoteReadError> {
        let found = self.with_part(evicted, part, read)?;
        self.release(evicted, part);
        Ok(found)
    }

    fn release(&self, evicted: &EvictedRange<'_>, part: Part) {
        self.with_cache(|cache| cache.release(&evicted.key(Item::Part(part))));
    }

    /// Returns the cached value of `item`, or else requests its download. `distance` is the number of remote
    /// objects that the reader will read before `item`, so above 0 the request is read-ahead.
    fn want(
        &self,
        evicted: &EvictedRange<'_>,
        item: Item,
        distance: usize,
    ) -> Result<Value, RemoteReadError> {
        let bytes = if let Item::Part(part) = item { part.bytes.max(1) } else { 0 };
        let key = evicted.key(item);
        let reader = Arc::downgrade(evicted.partition);
        self.with_cache(|cache| cache.want(key, CacheDemand { bytes, distance }, reader, clock::moment()))
    }

    fn with_cache<T>(&self, change: impl FnOnce(&mut PartCache) -> T) -> T {
        let mut cache = self.cache.lock();
        let result = change(&mut cache);
        if std::mem::take(&mut cache.has_changed) {
            self.changed.notify_one();
        }
        result
    }

    /// Rate-limits warnings: returns true at most once per `WARNING_INTERVAL_MS`.
    fn may_warn(&self) -> bool {
        let mut warned = self.warned.lock();
        let now = clock::moment();
        if warned.is_some_and(|last| now.since(last) < WARNING_INTERVAL_MS) {
            return false;
        }

        *warned = Some(now);
        true
    }

    /// The downloads and removals that are due. The caller must run every job.
    pub fn plan(self: &Arc<Self>, limits: CacheLimits) -> Vec<CacheJob> {
        let mut cache = self.cache.lock();
        let (evicted, starts) = cache.plan(limits, clock::moment());
        TIER_CACHE_BYTES.set(cache.bytes() as f64);
        let removal = (!evicted.is_empty()).then_some(CacheJobKind::Remove(evicted));
        let downloads = starts.into_iter().map(|start| CacheJobKind::Download(Arc::clone(self), start));
        removal.into_iter().chain(downloads).map(CacheJob).collect()
    }

    /// Waits until a read or a finished job has changed the cache, so that `plan` should be called again.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    /// The time until `plan` must be called again even without a change; `None` while the cache is empty.
    pub fn next_plan(&self) -> Option<Duration> {
        self.cache.lock().next_plan()
    }
}
