//! The policy of the cache for reads from remote storage. A *part* is an object in the store with a range of
//! a partition's batches. The policy decides which part is downloaded next, and which is evicted. Pure.
//!
//! Readers poll for the parts that they want, and are served in the order of their first poll. A part stays
//! cached until read. So if there are more readers than the cache can serve, readers take turns, and no part
//! is downloaded twice.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeBounds;
use std::time::Duration;

use loggos_protocol::kafka::ErrorCode;
use loggos_registry::lease::Moment;
use loggos_tier::part::PART_BYTES;

/// The most concurrent requests to the object store. Each failure halves the limit, down to the minimum.
pub const REQUESTS_MAX: usize = 32;
const REQUESTS_MIN: usize = 2;
/// A part (a remote log object) that no reader has asked for during this time loses its place in the download
/// queue or, if already cached, may be evicted.
const IDLE_MS: i64 = 10_000;
/// How long a slow reader can keep a downloaded part (a remote log object) in the cache while other readers
/// wait for room.
const HOLD_MS: i64 = 30_000;
/// How long unused entries stay cached. The first value is for a downloaded log object (a part), the second
/// for the result of a lookup in the index of those objects (the manifest).
const KEEP_MS: (i64, i64) = (300_000, 60_000);
/// A reader gets an error after waiting this long for a failing object store.
const OUTAGE_MS: i64 = 30_000;
const REQUEST_TIMEOUT_MS: i64 = 60_000;
/// The first and the longest pause before a failed download is retried. The pause doubles with each failure.
const BACKOFF_MS: (i64, i64) = (100, 5_000);
/// After a write to the cache's disk has failed, downloads are cached in memory for a while. The values are
/// the size of that memory cache in bytes, and for how many milliseconds it is used.
const MEMORY: (u64, i64) = (2 * (PART_BYTES as u64 + (64 << 10)), 10_000);
/// The most bytes of read-ahead, which is also limited to half of the cache.
const AHEAD_BYTES_MAX: u64 = 512 << 20;
/// The most bytes kept of downloaded objects that a single reader has finished reading, as when one consumer
/// replays a topic. With this limit, such files are usually deleted before the kernel writes them to the
/// disk, which would slow down producers.
const READ_ONCE_BYTES_MAX: u64 = 128 << 20;
/// The most parts (remote log objects) in the cache. Each counts as at least the cache's size divided by this
/// number, which bounds the memory for tracking small parts.
const PARTS_MAX: u64 = 2048;
const SLOTS_MAX: usize = 1 << 16;
/// How often `plan`, which starts downloads, runs while a download is queued. Unused download quota
/// accumulates for two such intervals at most.
const PLAN_INTERVAL: Duration = Duration::from_millis(100);

/// Why a read or lookup in remote storage has no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RemoteReadError {
    /// A download is needed first. The partition's fetches are woken when the download has finished.
    Pending,
    Failed(ErrorCode),
}

impl From<ErrorCode> for RemoteReadError {
    fn from(code: ErrorCode) -> Self {
        Self::Failed(code)
    }
}

#[derive(Clone, Copy, Debug)]
pub struct CacheLimits {
    /// The size of the cache. A single downloaded object is always admitted, even if it is larger.
    pub bytes: u64,
    pub bytes_per_second: f64,
}

/// Why a download from the object store has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DownloadFailure {
    /// The store is unavailable or throttles.
    Store,
    /// The object is missing or corrupt.
    Lost,
    Disk,
    /// The download is no longer needed: the partition's remote log was rewritten or trimmed, or the replica
    /// is gone.
    Outdated,
}

/// A reader's request for a part (a remote log object), or for a lookup in the manifest (the index of a
/// partition's parts).
#[derive(Clone, Copy, Debug)]
pub(super) struct CacheDemand {
    /// The size of the object to download, or 0 for a lookup in the index of the objects.
    pub bytes: u64,
    /// How many other objects the reader will read before this object. 0 means that the reader waits now, and
    /// more means read-ahead.
    pub distance: usize,
}

impl CacheDemand {
    /// The bytes that this download counts for in a cache of `capacity` bytes. A small object counts as at
    /// least `capacity / PARTS_MAX`, and an index lookup as 0.
    fn size(self, capacity: u64) -> u64 {
        if self.bytes == 0 { 0 } else { self.bytes.max(capacity / PARTS_MAX) }
    }
}

/// A download that `DownloadCache::plan` has marked as running, and that its caller must carry out.
#[derive(Debug)]
pub(super) struct DownloadStart<K, R> {
    pub key: K,
    pub reader: R,
    pub attempt: u64,
    pub in_memory: bool,
}

enum Download<T> {
    Queued,
    Running { attempt: u64, since: Moment },
    Ready(T),
}

/// A cached or requested value, with the state of its download.
struct CacheSlot<R, T> {
    reader: R,
    state: Download<T>,
    demand: CacheDemand,
    /// The slot's position in the download queue; lower tickets are served first.
    ticket: u64,
    wanted: Moment,
    /// When a reader began to wait for this value or, once the value is cached, began to read it.
    since: Moment,
    /// Whether the latest reader has finished reading the cached object.
    is_read: bool,
    /// How many readers have finished reading the cached object.
    readers: u32,
    failures: u32,
    retry_at: Moment,
    is_lost: bool,
    in_memory: bool,
}

/// Why a downloaded object may be evicted from the cache. Earlier variants are evicted first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Evictable {
    ReadOnce,
    Unused,
    /// A slow reader has been reading the object for over `HOLD_MS`. The object is evicted only for a waiting
    /// reader, not for read-ahead.
    HeldTooLong,
}

/// A cached object that may be evicted. The sort order is the order of eviction.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Victim<K> {
    evictable: Evictable,
    wanted: Moment,
    key: K,
    size: u64,
}

fn evictable_bytes<K>(victims: &VecDeque<Victim<K>>, upto: Evictable) -> u64 {
    victims.iter().take_while(|victim| victim.evictable <= upto).map(|victim| victim.size).sum()
}

impl<R, T> CacheSlot<R, T> {
    fn evictable(&self, now: Moment) -> Option<Evictable> {
        if !matches!(self.state, Download::Ready(_)) || self.demand.bytes == 0 {
            None
        } else if self.is_read && self.readers == 1 {
            Some(Evictable::ReadOnce)
        } else if self.is_read || now.since(self.wanted) >= IDLE_MS {
            Some(Evictable::Unused)
        } else {
            (now.since(self.since) >= HOLD_MS).then_some(Evictable::HeldTooLong)
        }
    }

    fn back_off(&mut self, attempt: u64, now: Moment) {
        let pause =
            if self.is_lost { BACKOFF_MS.1 } else { BACKOFF_MS.1.min(BACKOFF_MS.0 << self.failures.min(16)) };
        // Hashing the attempt gives a jitter that a simulation can repeat.
        let jitter = 0.5 + (attempt.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56) as f64 / 256.0;
        self.retry_at = now.plus(Duration::from_millis(pause as u64).mul_f64(jitter));
        self.state = Download::Queued;
        self.failures = self.failures.saturating_add(1);
    }
}

/// The download queue and cache: values `T` by key `K`, each with a reader `R` to wake after the download.
pub(super) struct DownloadCache<K, R, T> {
    slots: BTreeMap<K, CacheSlot<R, T>>,
    /// The values that were evicted from the cache. The next call of `plan` returns them, so that their files
    /// are deleted.
    evicted: Vec<T>,
    /// A counter that numbers both the places in the download queue (tickets) and the download attempts.
    counter: u64,
    requests_max: usize,
    /// Whether the store has failed the last request.
    is_failing: bool,
    disk_failed: Option<Moment>,
    /// The bytes that the download quota still allows, and the time of its last refill.
    quota: (f64, Moment),
    /// Whether something has changed since the last call of `plan`, so that another call may start a
    /// download.
    pub has_changed: bool,
}

impl<K: Copy + Ord, R: Clone, T: Clone> DownloadCache<K, R, T> {
    pub(super) const fn new(now: Moment) -> Self {
        Self {
            slots: BTreeMap::new(),
            evicted: Vec::new(),
            counter: 0,
            requests_max: REQUESTS_MAX,
            is_failing: false,
            disk_failed: None,
            quota: (0.0, now),
            has_changed: false,
        }
    }

    /// The keys that are cached or wanted.
    pub(super) fn keys(&self, range: impl RangeBounds<K>) -> impl DoubleEndedIterator<Item = &K> {
        self.slots.range(range).map(|(key, _)| key)
    }

    /// Returns a cached value, without marking it as used or requesting a download.
    pub(super) fn peek(&self, key: &K) -> Option<T> {
        match &self.slots.get(key)?.state {
            Download::Ready(value) => Some(value.clone()),
            _ => None,
        }
    }

    /// Returns a cached value, or else queues its download. Readers must keep polling to keep their place.
    pub(super) fn want(
        &mut self,
        key: K,
        demand: CacheDemand,
        reader: R,
        now: Moment,
    ) -> Result<T, RemoteReadError> {
        if self.slots.len() >= SLOTS_MAX && !self.slots.contains_key(&key) {
            return Err(RemoteReadError::Pending);
        }

        self.counter += 1;
        let slot = self.slots.entry(key).or_insert_with(|| CacheSlot {
            reader: reader.clone(),
            state: Download::Queued,
            demand,
            ticket: self.counter,
            wanted: now,
            since: now,
            is_read: false,
            readers: 0,
            failures: 0,
            retry_at: now,
            is_lost: false,
            in_memory: false,
        });

        let is_reached = demand.distance == 0 && slot.demand.distance > 0;
        if is_reached || slot.is_read || now.since(slot.wanted) >= IDLE_MS {
            slot.ticket = self.counter;
            slot.since = now;
        }
        slot.demand.distance = slot.demand.distance.min(demand.distance);
        slot.reader = reader;
        slot.wanted = now;
        slot.is_read = false;

        let hangs = match &slot.state {
            Download::Ready(value) => {
                // If the reader has just reached an object that was read ahead, the read-ahead budget has
                // room again, so ask for a new `plan`.
                self.has_changed |= is_reached;
                return Ok(value.clone());
            }
            Download::Running { since, .. } => now.since(*since) >= OUTAGE_MS,
            Download::Queued => false,
        };
        self.has_changed |= slot.ticket == self.counter;
        let is_outage = now.since(slot.since) >= OUTAGE_MS && (hangs || slot.failures > 0 || self.is_failing);
        Err(if slot.is_lost || is_outage {
            ErrorCode::KAFKA_STORAGE_ERROR.into()
        } else {
            RemoteReadError::Pending
        })
    }

    /// Notes that a reader has finished reading a cached object, which may now be evicted.
    pub(super) fn release(&mut self, key: &K) {
        if let Some(slot) = self.slots.get_mut(key).filter(|slot| matches!(slot.state, Download::Ready(_))) {
            slot.is_read = true;
            slot.readers = slot.readers.saturating_add(1);
            self.has_changed = true;
        }
    }

    /// Discards a cached value if `is_bad`, and queues its download again. Returns whether the value was
    /// discarded.
    pub(super) fn discard(&mut self, key: &K, is_bad: impl FnOnce(&T) -> bool, now: Moment) -> bool {
        let Some(slot) = self.slots.get_mut(key) else { return false };
        let Download::Ready(value) = &slot.state else { return false };
        if !is_bad(value) {
            return false;
        }

        self.evicted.push(value.clone());
        if slot.failures > 0 {
            self.disk_failed = Some(now);
        }
        slot.back_off(self.counter, now);
        self.has_changed = true;
        true
    }

    /// Notes that a download has got more bytes, so that it doesn't time out.
    pub(super) fn note_progress(&mut self, key: &K, now: Moment) {
        if let Some(CacheSlot { state: Download::Running { since, .. }, .. }) = self.slots.get_mut(key) {
            *since = now;
        }
    }

    /// Notes the end of a download.
    pub(super) fn finish(&mut self, key: &K, attempt: u64, result: Result<T, DownloadFailure>, now: Moment) {
        self.has_changed = true;
        let is_awaited = |slot: &&mut CacheSlot<R, T>| matches!(slot.state, Download::Running { attempt: running, .. } if running == attempt);
        let Some(slot) = self.slots.get_mut(key).filter(is_awaited) else {
            self.evicted.extend(result.ok());
            return;
        };

        match result {
            Ok(value) => {
                slot.state = Download::Ready(value);
                slot.wanted = now;
                slot.since = now;
                slot.is_lost = false;
                self.requests_max = (self.requests_max + 1).min(REQUESTS_MAX);
                self.is_failing = false;
            }
            Err(DownloadFailure::Store) => {
                slot.back_off(attempt, now);
                self.requests_max = (self.requests_max / 2).max(REQUESTS_MIN);
                self.is_failing = true;
            }
            Err(DownloadFailure::Lost) => {
                slot.is_lost = true;
                slot.back_off(attempt, now);
            }
            Err(DownloadFailure::Disk) if slot.in_memory => slot.back_off(attempt, now),
            Err(DownloadFailure::Disk) => {
                slot.state = Download::Queued;
                self.disk_failed = Some(now);
            }
            Err(DownloadFailure::Outdated) => drop(self.slots.remove(key)),
        }
    }

    /// The time until `plan` must be called again even if nothing happens; `None` if the cache is empty.
    pub(super) fn next_plan(&self) -> Option<Duration> {
        let waits = self.slots.values().any(|slot| matches!(slot.state, Download::Queued));
        let pause = if waits { PLAN_INTERVAL } else { Duration::from_millis(IDLE_MS as u64) };
        (!self.slots.is_empty() || !self.evicted.is_empty()).then_some(pause)
    }

    /// The bytes of the objects that are cached or being downloaded.
    pub(super) fn bytes(&self) -> u64 {
        self.slots
            .values()
            .filter(|slot| !matches!(slot.state, Download::Queued))
            .map(|slot| slot.demand.bytes)
            .sum()
    }

    /// Decides what to evict and what to download next. Returns the evicted values, whose files the caller
    /// must delete, and the downloads that the caller must run.
    pub(super) fn plan(&mut self, limits: CacheLimits, now: Moment) -> (Vec<T>, Vec<DownloadStart<K, R>>) {
        let in_memory = self.disk_failed.is_some_and(|failed| now.since(failed) < MEMORY.1);
        let capacity = if in_memory { MEMORY.0 } else { limits.bytes };
        self.expire(in_memory, now);
        self.refill_quota(limits.bytes_per_second, now);

        let mut queue = Vec::new();
        let mut victims = Vec::new();
        let mut running = 0;
        let mut used = 0;
        let mut ahead = 0;
        for (key, slot) in &self.slots {
            running += usize::from(matches!(slot.state, Download::Running { .. }));
            if matches!(slot.state, Download::Queued) {
                if slot.retry_at <= now {
                    queue.push((slot.demand.distance, slot.ticket, *key));
                }
            } else if slot.in_memory == in_memory {
                let size = slot.demand.size(capacity);
                let evictable = slot.evictable(now);
                let wanted = slot.wanted;
                used += size;
                if slot.demand.distance > 0 && evictable != Some(Evictable::Unused) {
                    ahead += size;
                }
                victims.extend(evictable.map(|evictable| Victim { evictable, wanted, key: *key, size }));
            }
        }

        queue.sort_unstable();
        victims.sort_unstable();
        let mut victims = VecDeque::from(victims);
        let mut read_once = evictable_bytes(&victims, Evictable::ReadOnce);
        while (read_once > READ_ONCE_BYTES_MAX || used > capacity)
            && let Some(victim) = victims.pop_front_if(|victim| victim.evictable <= Evictable::Unused)
        {
            read_once = read_once.saturating_sub(victim.size);
            used -= victim.size;
            self.evict(&victim.key);
        }

        let mut starts = Vec::new();
        let mut is_blocked = false;
        for (distance, _, key) in queue {
            // Read-ahead (`distance > 0`) may not use the last eighth of the concurrent requests, which is
            // reserved for waiting readers.
            let reserved = if distance > 0 { self.requests_max / 8 } else { 0 };
            if running >= self.requests_max - reserved {
                break;
            }

            let demand = self.slots[&key].demand;
            let size = demand.size(capacity);
            if size > 0 {
                // Once a download must wait for cache space or quota, all objects behind it in the queue wait
                // too. Otherwise smaller objects could starve a large object.
                is_blocked = is_blocked || self.quota.0 < 0.0 || {
                    let upto = if distance > 0 { Evictable::Unused } else { Evictable::HeldTooLong };
                    let held = used - evictable_bytes(&victims, upto);
                    match distance {
                        0 => held > 0 && held + size > capacity,
                        _ => held + size > capacity || ahead + size > AHEAD_BYTES_MAX.min(capacity / 2),
                    }
                };
                if is_blocked {
                    continue;
                }

                while used + size > capacity
                    && let Some(victim) = victims.pop_front()
                {
                    used -= victim.size;
                    self.evict(&victim.key);
                }
                used += size;
                ahead += if distance > 0 { size } else { 0 };
                self.quota.0 -= demand.bytes as f64;
            }

            running += 1;
            starts.extend(self.start(key, in_memory, now));
        }

        self.has_changed = false;
        (std::mem::take(&mut self.evicted), starts)
    }

    fn start(&mut self, key: K, in_memory: bool, now: Moment) -> Option<DownloadStart<K, R>> {
        let slot = self.slots.get_mut(&key)?;
        self.counter += 1;
        slot.state = Download::Running { attempt: self.counter, since: now };
        slot.in_memory = in_memory;
        Some(DownloadStart { key, reader: slot.reader.clone(), attempt: self.counter, in_memory })
    }

    fn refill_quota(&mut self, bytes_per_second: f64, now: Moment) {
        let earned = now.since(self.quota.1).max(0) as f64 / 1000.0 * bytes_per_second;
        let saved_max = 2.0 * PLAN_INTERVAL.as_secs_f64() * bytes_per_second;
        self.quota = ((self.quota.0 + earned).min(saved_max), now);
    }

    /// Times out downloads, and evicts the entries that are no longer wanted. After a disk failure, evicts
    /// all objects that are not in use.
    fn expire(&mut self, in_memory: bool, now: Moment) {
        let mut expired = Vec::new();
        let mut timed_out = Vec::new();
        for (key, slot) in &self.slots {
            let idle = now.since(slot.wanted);
            let is_expired = match slot.state {
                Download::Queued => idle >= IDLE_MS,
                Download::Running { attempt, since } => {
                    if now.since(since) >= REQUEST_TIMEOUT_MS {
                        timed_out.push((*key, attempt));
                    }
                    false
                }
                Download::Ready(_) if slot.demand.bytes == 0 => idle >= KEEP_MS.1,
                Download::Ready(_) => {
                    idle >= KEEP_MS.0 || (slot.in_memory != in_memory && slot.evictable(now).is_some())
                }
            };
            if is_expired {
                expired.push(*key);
            }
        }

        expired.iter().for_each(|key| self.evict(key));
        timed_out
            .iter()
            .for_each(|(key, attempt)| self.finish(key, *attempt, Err(DownloadFailure::Store), now));
    }

    fn evict(&mut self, key: &K) {
        if let Some(CacheSlot { state: Download::Ready(value), .. }) = self.slots.remove(key) {
            self.evicted.push(value);
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    const PART: u64 = 8 << 20;
    const FAILED: Result<(), RemoteReadError> = Err(RemoteReadError::Failed(ErrorCode::KAFKA_STORAGE_ERROR));

    /// Drives a cache with a fake clock. Each cache key is a reader's number, and the number of an object
    /// that this reader reads.
    struct Driver {
        cache: DownloadCache<(usize, usize), (), ()>,
        limits: CacheLimits,
        now: i64,
    }

    impl Driver {
        fn new(parts: u64) -> Self {
            let limits = CacheLimits { bytes: parts * PART, bytes_per_second: i64::MAX as f64 };
            Self { cache: DownloadCache::new(Moment::new(0)), limits, now: 0 }
        }

        fn want(&mut self, key: (usize, usize), distance: usize) -> Result<(), RemoteReadError> {
            self.cache.want(key, CacheDemand { bytes: PART, distance }, (), Moment::new(self.now))
        }

        fn plan_after(&mut self, ms: i64) -> Vec<DownloadStart<(usize, usize), ()>> {
            self.now += ms;
            self.cache.plan(self.limits, Moment::new(self.now)).1
        }

        fn finish(
            &mut self,
            starts: Vec<DownloadStart<(usize, usize), ()>>,
            result: Result<(), DownloadFailure>,
        ) -> usize {
            for start in &starts {
                self.cache.finish(&start.key, start.attempt, result, Moment::new(self.now));
            }
            starts.len()
        }

        fn step(&mut self, ms: i64, result: Result<(), DownloadFailure>) -> usize {
            let starts = self.plan_after(ms);
            self.finish(starts, result)
        }
    }

    #[test]
    fn more_readers_than_the_cache_holds_take_turns_and_download_each_part_once() {
        const PARTS: usize = 6;
        for seed in 0..40 {
            let mut random = StdRng::seed_from_u64(seed);
            let readers = random.random_range(1..80);
            let mut driver = Driver::new(random.random_range(1..40));
            let mut positions = vec![0; readers];
            let mut running = Vec::new();
            let mut downloads = 0;
            while positions.iter().any(|position| *position < PARTS) {
                assert!(driver.now < 600_000, "seed {seed}: {positions:?}");
                for (reader, position) in positions.iter_mut().enumerate().filter(|(_, at)| **at < PARTS) {
                    let result = driver.want((reader, *position), 0);
                    assert_ne!(result, FAILED, "seed {seed}: waiting for a turn is no error");
                    if result.is_ok() {
                        for ahead in *position + 1..PARTS.min(*position + 3) {
                            let _ = driver.want((reader, ahead), ahead - *position);
                        }
                        if random.random_ratio(1, 3) {
                            driver.cache.release(&(reader, *position));
                            *position += 1;
                        }
                    }
                }
                running.extend(driver.plan_after(5));
                assert!(
                    running.len() <= REQUESTS_MAX && driver.cache.bytes() <= driver.limits.bytes,
                    "seed {seed}"
                );
                let done = running.extract_if(.., |_| random.random_ratio(1, 2)).collect();
                downloads += driver.finish(done, Ok(()));
            }
            assert_eq!(downloads, readers * PARTS, "seed {seed}");
        }
    }

    #[test]
    fn a_reader_that_never_ends_its_part_does_not_starve_another() {
        let mut driver = Driver::new(1);
        let _ = driver.want((0, 0), 0);
        driver.step(1, Ok(()));
        while driver.want((1, 0), 0).is_err() {
            let _ = driver.want((0, 0), 0);
            driver.step(1000, Ok(()));
            assert!(driver.now <= HOLD_MS + 2000);
        }
    }

    #[test]
    fn an_outage_is_an_error_only_after_30_s_with_few_requests_and_ends_with_the_store() {
        let mut driver = Driver::new(100);
        let mut requests = 0;
        while driver.now < OUTAGE_MS {
            (0..50).for_each(|reader| assert_eq!(driver.want((reader, 0), 0), Err(RemoteReadError::Pending)));
            let started = driver.step(100, Err(DownloadFailure::Store));
            assert!(started <= if requests == 0 { REQUESTS_MAX } else { REQUESTS_MIN });
            requests += started;
        }
        assert_eq!(driver.want((49, 0), 0), FAILED);
        while driver.want((49, 0), 0).is_err() {
            driver.step(100, Ok(()));
            assert!(driver.now < OUTAGE_MS + 2 * BACKOFF_MS.1);
        }
    }

    #[test]
    fn a_download_that_hangs_is_repeated_and_its_late_result_is_removed() {
        let mut driver = Driver::new(4);
        let _ = driver.want((0, 0), 0);
        let hung = driver.plan_after(1);
        while driver.step(1000, Ok(())) == 0 {
            assert_eq!(driver.want((0, 0), 0) == FAILED, driver.now >= OUTAGE_MS);
            assert!(driver.now < REQUEST_TIMEOUT_MS + 3000);
        }
        driver.finish(hung, Ok(()));
        assert_eq!((driver.want((0, 0), 0), driver.cache.evicted.len()), (Ok(()), 1));
    }

    #[test]
    fn a_slow_download_is_not_repeated() {
        let mut driver = Driver::new(4);
        let _ = driver.want((0, 0), 0);
        driver.plan_after(1);
        while driver.now < 2 * REQUEST_TIMEOUT_MS {
            driver.cache.note_progress(&(0, 0), Moment::new(driver.now));
            assert_eq!(
                (driver.want((0, 0), 0), driver.step(1000, Ok(()))),
                (Err(RemoteReadError::Pending), 0)
            );
        }
    }

    #[test]
    fn downloads_keep_to_the_quota() {
        let mut driver = Driver::new(1000);
        let mut downloads = 0;
        driver.limits.bytes_per_second = 2.0 * PART as f64;
        while driver.now < 10_000 {
            (0..100).for_each(|reader| assert_ne!(driver.want((reader, 0), 0), FAILED));
            downloads += driver.step(100, Ok(()));
        }
        assert!((19..=21).contains(&downloads), "{downloads}");
    }

    #[test]
    fn a_full_disk_leaves_two_parts_in_memory() {
        let mut driver = Driver::new(100);
        (0..5).for_each(|reader| assert_ne!(driver.want((reader, 0), 0), FAILED));
        driver.step(1, Err(DownloadFailure::Disk));
        let starts = driver.plan_after(1);
        assert_eq!(starts.iter().map(|start| start.in_memory).collect::<Vec<_>>(), [true, true]);
    }

    #[test]
    fn an_endless_replay_keeps_a_fixed_amount_and_an_idle_cache_nothing() {
        let mut driver = Driver::new(512);
        for part in 0..1000 {
            let _ = driver.want((0, part), 0);
            driver.step(1, Ok(()));
            driver.cache.release(&(0, part));
            assert!(driver.cache.bytes() <= READ_ONCE_BYTES_MAX + PART);
        }
        driver.plan_after(KEEP_MS.0);
        assert_eq!(driver.cache.next_plan(), None);
    }
}
