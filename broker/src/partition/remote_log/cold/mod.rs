//! Reads from remote storage (*cold reads*): a leader serves the offsets between the log start and its local
//! log start from a cache of downloaded parts.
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

/// The most parts without any record that one read skips.
const SKIPPED_PARTS_MAX: usize = 4;
const WARNING_INTERVAL_MS: i64 = 30_000;

/// A manifest's entry for a part, ordered by its offsets.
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
    /// The manifest's creation time, so that no part is served after a rewrite has replaced the manifest.
    manifest: Timestamp,
    /// A part's first offset, by which the cache finds the part without the manifest.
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

    /// The cached or requested parts that begin at or before `offset`, in descending order.
    fn known_parts<'c>(&self, cache: &'c PartCache, offset: Offset) -> impl Iterator<Item = Part> + use<'c> {
        // A query sorts after every part.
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
    /// Also `KAFKA_STORAGE_ERROR`, if the part is missing or corrupt, or after 30 s of an outage.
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

    /// Completes a pending `read` with a diverging epoch, or with the first records from its offset on.
    fn complete(
        &self,
        partition: &Arc<Partition>,
        request: ReadRequest,
        current_epoch: LeaderEpoch,
        read: &mut LogReadResult,
    ) -> Result<(), RemoteReadError> {
        if request.last_epoch != LeaderEpoch::NONE && request.offset > read.log_start {
            let (epoch, end) = self.epoch_end(partition, request.last_epoch)?;
            // Unlike `divergence::validate`, this serves a lower epoch that ends exactly at the fetch offset.
            // Only consumers get here, and they would continue at that offset anyway.
            if end < request.offset || (epoch < request.last_epoch && end > request.offset) {
                read.diverging = Some((epoch, end));
                read.is_pending = false;
                return Ok(());
            }
        }

        // If a log start offset has moved since the local read, the repeated read finds the records or the
        // error.
        let evicted = EvictedRange::of(partition).filter(|evicted| request.offset >= evicted.head.start);
        let evicted = evicted.ok_or(RemoteReadError::Pending)?;
        let mut from = request.offset;
        // Skip parts without records, as `Log::read_records` does: some clients stall on a response without a
        // record.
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

        // No record is near. The empty batches at the requested offset still let the consumer advance.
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

        // `None` means that the first batch doesn't fit into this response, so the fetch has to repeat the
        // read.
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

    /// Requests the parts after `part`: the more of the preceding parts are still cached, the more are
    /// requested. So a seek downloads only what it needs, and read-ahead shrinks when the cache is short of
    /// space.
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
            // Don't count `part` itself.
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
        // No part has the offset if retention has deleted it meanwhile.
        found
            .entries
            .first()
            .filter(|entry| entry.start <= offset)
            .map(Part::from)
            .ok_or(RemoteReadError::Pending)
    }

    /// The part that contains `offset`, if that part is cached.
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

    /// Runs `read` on a cached part. A part whose cached file turns out corrupt is downloaded again.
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
                // This read has found the file to be bad.
                Err(_) => {}
            }
        }

        // Discard only a corrupt copy: another reader may have downloaded a good copy meanwhile.
        let is_bad = |value: &Value| value.part().is_some_and(|cached| cached.is_bad());
        self.with_cache(|cache| cache.discard(&evicted.key(Item::Part(part)), is_bad, clock::moment()));
        Err(RemoteReadError::Pending)
    }

    /// Reads from a part and releases it, for a reader that needs the part only once.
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

    /// Returns the cached value of `item`, or else requests its download. `distance` is the number of parts
    /// that the reader will read first.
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

    /// Waits until a read or a job has made a new plan worthwhile.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    /// The time until a plan is due even without a change; `None` while the cache is empty.
    pub fn next_plan(&self) -> Option<Duration> {
        self.cache.lock().next_plan()
    }
}
